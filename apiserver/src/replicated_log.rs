//! A bounded log of records, which each server keeps in a directory and copies from its peers, outside Raft. The
//! history and the trash have one each. See `docs/design/history.md`.
//!
//! - `record`: the format, and cursors
//! - `log`, `retention`: the segment files, and what is dropped from them
//! - `segment`, `snapshot`: read them in blocks
//! - `replication`: copies records between servers

pub mod log;
pub mod record;
pub mod replication;
mod retention;
mod segment;
pub mod snapshot;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use kinds::status::Status;
use tokio::{
    sync::{Mutex, OnceCell, Semaphore, watch},
    time::sleep,
};
use utils::spawn_blocking;

use self::{
    log::Log,
    record::{Class, Cursor, Record},
    replication::Replication,
    snapshot::Snapshot,
};
use crate::{history::capture::namespace_uid, storage::Storage, util::clock};

/// Each scan takes a core.
const MAX_CONCURRENT_SCANS: usize = 2;
/// Each removal of expired records rewrites a segment, so they are rare.
const SWEEPS_PER_MAX_AGE: u32 = 8;
const MIN_SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Enough for NTP to correct the clock after a boot.
const FIRST_SWEEP_DELAY: Duration = Duration::from_secs(3600);

/// What differs between the logs.
pub trait Policy: Clone + Send + Sync + 'static {
    /// Names the directory, and the log in messages.
    const NAME: &'static str;
    const REPLICATION_PATH: &'static str;
    /// A peer gets this much per request, and up to one record more.
    const PAGE_BYTES: usize;
    /// Whether the records are the only copy of users' data. Then appends wait for the disk, and no restore of the
    /// store removes a record.
    const IS_DURABLE: bool;

    fn may_store(&self, record: &Record<'_>) -> bool;

    /// Sees each record before it is stored. Returns whether `may_store` now refuses more records than before.
    fn observe(&mut self, _record: &Record<'_>) -> bool {
        false
    }

    /// The size that the records so far call for. It raises the log's limit.
    fn needed_bytes(&self) -> usize {
        0
    }

    fn classifier(_log: &Snapshot) -> io::Result<Classifier> {
        Ok(Box::new(|record| record.header.class))
    }
}

/// Returns the class in which a compaction counts a record.
pub type Classifier = Box<dyn Fn(&Record<'_>) -> Class>;

pub struct ReplicatedLog<P> {
    pub dir: PathBuf,
    max_bytes: usize,
    /// The policy before it has observed any record.
    policy: P,
    storage: Arc<Storage>,
    /// Opened on first use, and used only on blocking threads.
    log: OnceCell<Arc<Mutex<Log<P>>>>,
    /// The size of the segments.
    pub bytes: watch::Sender<usize>,
    /// Covers the purges that this server has seen.
    pub purges: watch::Sender<Cursor>,
    scans: Arc<Semaphore>,
    pub replication: Replication,
}

impl<P: Policy> ReplicatedLog<P> {
    pub fn new(data_dir: &Path, max_bytes: usize, policy: P, storage: Arc<Storage>) -> Self {
        ReplicatedLog {
            dir: data_dir.join(P::NAME),
            max_bytes,
            policy,
            storage,
            log: OnceCell::new(),
            bytes: watch::Sender::new(0),
            purges: watch::Sender::default(),
            scans: Arc::new(Semaphore::new(MAX_CONCURRENT_SCANS)),
            replication: Replication::default(),
        }
    }

    /// Runs `task` on a blocking thread. It goes on if the caller is cancelled.
    pub async fn with<T: Send + 'static>(
        &self,
        task: impl FnOnce(&mut Log<P>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let mut log = self.log.get_or_try_init(|| self.open()).await?.clone().lock_owned().await;
        let bytes = self.bytes.clone();
        let purges = self.purges.clone();
        Self::blocking(move || {
            let result = task(&mut log);
            bytes.send_replace(log.bytes());
            if !purges.borrow().covers(&log.purges) {
                purges.send_replace(log.purges.clone());
            }
            result
        })
        .await
    }

    /// Runs `task` on a snapshot of the log, so that it delays no append.
    pub async fn scan<T: Send + 'static>(
        &self,
        task: impl FnOnce(&Arc<Snapshot>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let permit = self.scans.clone().acquire_owned().await.map_err(Status::internal)?;
        let snapshot = Arc::new(self.with(|log| log.snapshot()).await?);
        Self::blocking(move || {
            // The scan goes on if the client disconnects.
            let _permit = permit;
            task(&snapshot)
        })
        .await
    }

    /// Removes the records that are older than `max_age` by the wall clock, while polled. Not for a durable log.
    pub async fn remove_expired(&self, max_age: Duration) {
        let interval = (max_age / SWEEPS_PER_MAX_AGE).max(MIN_SWEEP_INTERVAL);
        let mut delay = interval.min(FIRST_SWEEP_DELAY);
        loop {
            // A clock that jumps ahead counts only once it has stayed there for a whole delay.
            let before = clock::seconds();
            sleep(delay).await;
            let cutoff = trusted_time(before, delay, clock::seconds()).saturating_sub_unsigned(max_age.as_secs());
            if let Err(error) = self.with(move |log| log.expire_before(cutoff)).await {
                tracing::warn!(error = error.message, "failed to remove expired records from the {}", P::NAME);
            }
            delay = interval;
        }
    }

    /// Removes the files of a log that is not in use.
    pub async fn remove(&self) -> Result<(), Status> {
        let dir = self.dir.clone();
        Self::blocking(move || log::remove(&dir)).await
    }

    /// The UID of `kube-system`.
    fn cluster(&self) -> Result<String, Status> {
        let uid = namespace_uid(&self.storage.store.snapshot(), "kube-system");
        uid.ok_or_else(|| Status::service_unavailable("the server is starting").retry_after(1))
    }

    async fn open(&self) -> Result<Arc<Mutex<Log<P>>>, Status> {
        // The other logs drop the records beyond the store's revision, so that must be the latest.
        if !P::IS_DURABLE {
            self.storage.read_barrier().await?;
        }
        let config = log::Config { dir: self.dir.clone(), cluster: self.cluster()?, max_bytes: self.max_bytes };
        let policy = self.policy.clone();
        let revision = self.storage.store.snapshot().revision();
        Ok(Arc::new(Self::blocking(move || Log::open(config, policy, revision)).await?.into()))
    }

    async fn blocking<T: Send + 'static>(task: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Status> {
        let result = spawn_blocking(task).await.map_err(Status::internal)?;
        result.map_err(|error| Status::internal(format!("cannot access the {} files: {error}", P::NAME)))
    }
}

/// Returns `now`, less any jump ahead since the wall clock showed `before`.
fn trusted_time(before: i64, elapsed: Duration, now: i64) -> i64 {
    before.saturating_add_unsigned(elapsed.as_secs()).min(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jump_of_the_clock_ages_no_record() {
        let times = [1060, 9_000_000, 0].map(|now| trusted_time(1000, Duration::from_secs(60), now));
        assert_eq!(times, [1060, 1060, 0]);
    }
}
