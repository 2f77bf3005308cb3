//! History: who changed which fields, and Events beyond their TTL. See `docs/design/history.md`.
//!
//! - `capture`, `diff`: what a write leaves in the history
//! - `record`, `log`, `retention`: the format, the segment files, and what is dropped from them
//! - `replication`: copies records between servers
//! - `timeline`, `filter`, `visibility`, `owners`: queries
//! - `nodes`: the history that nodes keep
//!
//! Invariant: no write waits for the history, or fails because of it.

mod capture;
mod diff;
mod filter;
mod log;
pub mod nodes;
mod owners;
mod record;
pub mod replication;
mod retention;
pub mod timeline;
mod visibility;

use std::{
    io, mem,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use kinds::status::Status;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OnceCell, Semaphore},
    task::spawn_blocking,
    time::{sleep, timeout},
};

use self::{capture::Captured, log::Log, record::Position, replication::Replication};
use crate::{
    app::App,
    registry::change::Change,
    storage::Storage,
    util::{
        clock::{self, LogThrottle},
        random,
    },
};

/// The least time between two appends, unless a batch fills up or is read.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
const BATCH_BYTES: usize = 256 << 10;
/// Further records are dropped while the disk stalls. This holds about 15,000.
const MAX_QUEUED_BYTES: usize = 8 << 20;
/// A stalled disk must not delay a shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Each scan takes a core, and the memory of one segment.
const MAX_CONCURRENT_SCANS: usize = 2;
/// Each removal of expired records rewrites a segment, so they are rare. Queries skip expired records meanwhile.
const SWEEPS_PER_MAX_AGE: u32 = 8;
/// Enough for NTP to correct the clock after a boot.
const FIRST_SWEEP_DELAY: Duration = Duration::from_secs(3600);
const LOG_INTERVAL: Duration = Duration::from_secs(300);

/// The bounds of a server's history. If either is zero, as by default, the history is off.
#[derive(Clone, Copy, Debug, Default)]
pub struct HistoryOptions {
    pub max_bytes: usize,
    pub max_age: Duration,
}

pub struct History {
    options: HistoryOptions,
    dir: PathBuf,
    storage: Arc<Storage>,
    queue: Mutex<Queue>,
    batch_started: Notify,
    batch_full: Notify,
    /// Opened once the replica has caught up, and used only on blocking threads.
    log: OnceCell<Arc<tokio::sync::Mutex<Log>>>,
    scans: Arc<Semaphore>,
    replication: Replication,
}

/// This server's records that are not in the log yet.
struct Queue {
    lines: Vec<u8>,
    last: Position,
    /// When records were last dropped because they could not be written.
    dropped_at: Option<i64>,
    log_throttle: LogThrottle,
}

impl Queue {
    fn report_drop(&mut self, error: &dyn std::fmt::Display) {
        self.dropped_at = Some(clock::seconds());
        if self.log_throttle.is_due(LOG_INTERVAL) {
            tracing::warn!(%error, "failed to write the history; dropping entries");
        }
    }
}

impl History {
    pub fn new(options: HistoryOptions, data_dir: &Path, storage: Arc<Storage>) -> Arc<History> {
        let last = Position { origin: random::number(), sequence: 0 };
        Arc::new(History {
            options,
            dir: data_dir.join("history"),
            storage,
            queue: Mutex::new(Queue {
                lines: Vec::new(),
                last,
                dropped_at: None,
                log_throttle: LogThrottle::default(),
            }),
            batch_started: Notify::new(),
            batch_full: Notify::new(),
            log: OnceCell::new(),
            scans: Arc::new(Semaphore::new(MAX_CONCURRENT_SCANS)),
            replication: Replication::default(),
        })
    }

    /// Describes a write that is about to be committed, if it belongs in the history. Boxed, because every write's
    /// future holds the result.
    pub fn capture(&self, change: &Change<'_>) -> Option<Box<Captured>> {
        if !self.is_enabled() {
            return None;
        }
        capture::capture(change, self.storage.store.encrypted_resources()).map(Box::new)
    }

    /// Queues a write that was committed at `revision`.
    pub fn record(&self, captured: Captured, revision: u64) {
        let now = clock::seconds();
        let mut queue = self.queue.lock();
        let queued_bytes = queue.lines.len();
        if queued_bytes >= MAX_QUEUED_BYTES {
            return queue.report_drop(&"the queue is full");
        }
        queue.last.sequence += 1;
        captured.encode(queue.last, revision, now, &mut queue.lines);
        drop(queue);
        match queued_bytes {
            0 => self.batch_started.notify_one(),
            BATCH_BYTES.. => self.batch_full.notify_one(),
            _ => {}
        }
    }

    /// Writes the queued records.
    pub async fn close(self: &Arc<Self>) {
        if self.is_enabled() && !matches!(timeout(CLOSE_TIMEOUT, self.flush()).await, Ok(Ok(()))) {
            tracing::warn!("failed to write the last entries of the history");
        }
    }

    fn is_enabled(&self) -> bool {
        self.options.max_bytes > 0 && !self.options.max_age.is_zero()
    }

    /// The time of the oldest records that have not expired at `now`.
    fn cutoff(&self, now: i64) -> i64 {
        now.saturating_sub_unsigned(self.options.max_age.as_secs())
    }

    async fn flush(self: &Arc<Self>) -> Result<(), Status> {
        self.with_log(|_| Ok(())).await
    }

    /// Appends the queued records, and then runs `task`, on a blocking thread.
    async fn with_log<T: Send + 'static>(
        self: &Arc<Self>,
        task: impl FnOnce(&mut Log) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let mut log = self.log.get_or_try_init(|| self.open()).await?.clone().lock_owned().await;
        let history = self.clone();
        blocking(move || {
            let lines = mem::take(&mut history.queue.lock().lines);
            if let Err(error) = log.append(&lines) {
                history.queue.lock().report_drop(&error);
            }
            task(&mut log)
        })
        .await
    }

    /// Runs `task` on a snapshot of the log, so that it delays no append.
    async fn scan<T: Send + 'static>(
        self: &Arc<Self>,
        task: impl FnOnce(&log::Snapshot) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let permit = self.scans.clone().acquire_owned().await.map_err(Status::internal)?;
        let snapshot = self.with_log(|log| log.snapshot()).await?;
        blocking(move || {
            // The scan goes on if the client disconnects.
            let _permit = permit;
            task(&snapshot)
        })
        .await
    }

    async fn open(&self) -> Result<Arc<tokio::sync::Mutex<Log>>, Status> {
        self.storage.read_barrier().await?;
        let state = self.storage.store.snapshot();
        let cluster = capture::namespace_uid(&state, "kube-system");
        let config = log::Config {
            dir: self.dir.clone(),
            cluster: cluster.ok_or_else(|| Status::service_unavailable("the server is starting").retry_after(1))?,
            max_bytes: self.options.max_bytes,
            encrypted: self.storage.store.encrypted_resources().clone(),
        };
        let revision = state.revision();
        Ok(Arc::new(blocking(move || Log::open(config, revision)).await?.into()))
    }

    async fn flush_batches(self: &Arc<Self>) {
        let mut log_throttle = LogThrottle::default();
        loop {
            while let Err(error) = self.flush().await {
                if log_throttle.is_due(LOG_INTERVAL) {
                    tracing::warn!(error = error.message, dir = %self.dir.display(), "failed to open the history");
                }
                sleep(FLUSH_INTERVAL).await;
            }
            self.replication.wake();
            let _ = timeout(FLUSH_INTERVAL, self.batch_full.notified()).await;
            self.batch_started.notified().await;
        }
    }

    async fn remove_expired(self: &Arc<Self>) {
        let interval = (self.options.max_age / SWEEPS_PER_MAX_AGE).max(FLUSH_INTERVAL);
        let mut delay = interval.min(FIRST_SWEEP_DELAY);
        loop {
            // A clock that jumps ahead counts only once it has stayed there for a whole delay.
            let expected = clock::seconds().saturating_add_unsigned(delay.as_secs());
            sleep(delay).await;
            let cutoff = self.cutoff(expected.min(clock::seconds()));
            if let Err(error) = self.with_log(move |log| log.expire(cutoff)).await {
                tracing::warn!(error = error.message, "failed to remove expired history");
            }
            delay = interval;
        }
    }
}

/// Writes, replicates and expires the history. If it is off, removes what was kept.
pub async fn run(app: Arc<App>) {
    let history = &app.history;
    if history.is_enabled() {
        tokio::join!(history.flush_batches(), history.remove_expired(), replication::run(&app));
    } else {
        let dir = history.dir.clone();
        if let Err(error) = blocking(move || log::remove(&dir)).await {
            tracing::warn!(error = error.message, dir = %history.dir.display(), "failed to remove the history");
        }
    }
}

async fn blocking<T: Send + 'static>(task: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Status> {
    let result = spawn_blocking(task).await.map_err(Status::internal)?;
    result.map_err(|error| Status::internal(format!("cannot access the history files: {error}")))
}
