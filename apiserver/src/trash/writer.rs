//! Stores records in batches: concurrent deletions share one `fsync`, and one request to each peer.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use kinds::status::Status;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    time::timeout,
};
use utils::memory;

use super::{
    record::{Draft, Entry},
    setting,
};
use crate::{
    app::App,
    replicated_log::{
        record::{Class, Position},
        replication::{self, Batch, Outcome, WaitFor},
    },
    util::{
        clock::{self, LogThrottle},
        random,
    },
};

/// Further deletions wait. While the disk stalls, their objects are not kept.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// A batch has this much, and up to one record more. So most are small enough for a push.
const BATCH_BYTES: u32 = 512 << 10;
/// What a record takes besides its object.
const RECORD_OVERHEAD_BYTES: usize = 1 << 10;
/// After this long without a finished batch, no deletion waits any more, until one finishes.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_secs(300);

pub struct Writer {
    /// Bounded by `space`.
    sender: mpsc::UnboundedSender<Queued>,
    receiver: tokio::sync::Mutex<mpsc::UnboundedReceiver<Queued>>,
    space: Arc<Semaphore>,
    /// Set to false after each batch.
    is_stalled: watch::Sender<bool>,
    failures: Mutex<Failures>,
}

struct Queued {
    draft: Draft,
    stored: oneshot::Sender<Result<Outcome, Status>>,
    _space: OwnedSemaphorePermit,
}

#[derive(Default)]
struct Failures {
    last_time: Option<i64>,
    log_throttle: LogThrottle,
}

impl Writer {
    pub fn new() -> Writer {
        let (sender, receiver) = mpsc::unbounded_channel();
        Writer {
            sender,
            receiver: receiver.into(),
            space: Arc::new(Semaphore::new(memory::fit(MAX_QUEUED_BYTES))),
            is_stalled: watch::Sender::new(false),
            failures: Mutex::default(),
        }
    }

    /// Returns once the record is on this server's disk, with the outcome of its replication. If the disk stalls, fails
    /// and leaves the record in the queue, provided that it has room.
    pub async fn store(&self, draft: Draft) -> Result<Outcome, Status> {
        let stalled = || Status::service_unavailable("the server's disk is too slow");
        let mut is_stalled = self.is_stalled.subscribe();
        if *is_stalled.borrow_and_update() {
            self.queue(draft);
            return Err(stalled());
        }
        let mut stored = pin!(async {
            let space = self.space.clone().acquire_many_owned(size(&draft)).await.map_err(Status::internal)?;
            self.send(draft, space).await.map_err(|_| Status::service_unavailable("the server is stopping"))?
        });
        while !*is_stalled.borrow_and_update() {
            tokio::select! {
                biased;
                result = &mut stored => return result,
                changed = timeout(STALL_TIMEOUT, is_stalled.changed()) => if changed.is_err() {
                    self.is_stalled.send_replace(true);
                },
            }
        }
        Err(stalled())
    }

    /// Queues a record, unless the queue is full.
    pub fn queue(&self, draft: Draft) {
        if let Ok(space) = self.space.clone().try_acquire_many_owned(size(&draft)) {
            drop(self.send(draft, space));
        }
    }

    pub fn report_failure(&self, error: &Status) {
        let mut failures = self.failures.lock();
        failures.last_time = Some(clock::seconds());
        if failures.log_throttle.is_due(LOG_INTERVAL) {
            tracing::warn!(error = error.message, "failed to keep a deleted object in the trash");
        }
    }

    /// When an object could last not be stored before its deletion.
    pub fn last_failure(&self) -> Option<i64> {
        self.failures.lock().last_time
    }

    pub async fn run(&self, app: &Arc<App>) {
        let mut receiver = self.receiver.lock().await;
        let mut last = Position { origin: random::number(), sequence: 0 };
        while let Some(first) = receiver.recv().await {
            let mut bytes = size(&first.draft);
            let mut queued = vec![first];
            while bytes < BATCH_BYTES
                && let Ok(next) = receiver.try_recv()
            {
                bytes += size(&next.draft);
                queued.push(next);
            }
            let batch = encode(app, &mut queued, last).await;
            last = batch.last;
            let has_purge = queued.iter().any(|queued| queued.draft.class == Class::Purge);
            let result = store(app, &batch, if has_purge { WaitFor::All } else { WaitFor::Majority }).await;
            for Queued { stored, .. } in queued {
                // The request may have been cancelled.
                let _ = stored.send(result.clone());
            }
            self.is_stalled.send_replace(false);
        }
    }

    fn send(&self, draft: Draft, space: OwnedSemaphorePermit) -> oneshot::Receiver<Result<Outcome, Status>> {
        let (stored, receiver) = oneshot::channel();
        // The receiver lives as long as the sender.
        let _ = self.sender.send(Queued { draft, stored, _space: space });
        receiver
    }
}

fn size(draft: &Draft) -> u32 {
    (draft.sealed.len() + RECORD_OVERHEAD_BYTES).min(memory::fit(MAX_QUEUED_BYTES)) as u32
}

/// Numbers the records. Their revisions never go back, even if the store's do, so that a purge covers exactly the
/// records before it.
async fn encode(app: &App, queued: &mut [Queued], after: Position) -> Batch {
    let mut highest = app.trash.log.with(|log| Ok(log.policy.highest_revision)).await.unwrap_or(0);
    let is_off = setting::max_age(app, &app.storage.store.snapshot()).is_zero();
    let now = clock::seconds();
    let mut lines = Vec::new();
    let mut last = after;
    let size = app.storage.store.raw().quota_usage().size;
    for Queued { draft, .. } in queued {
        if let Entry::Deletion(deletion) = &mut draft.entry {
            deletion.store_bytes = size.bytes + size.overhead_bytes;
        }
        draft.revision = match draft.entry {
            Entry::Deletion(_) | Entry::Retraction { .. } if is_off => continue,
            Entry::Deletion(_) | Entry::Retraction { .. } => draft.revision.max(highest),
            // The trash is on again, and what was deleted since then stays.
            Entry::PurgeAll if !is_off => draft.revision,
            Entry::PurgeAll | Entry::Purge(_) => draft.revision.max(highest + 1),
        };
        highest = highest.max(draft.revision);
        last.sequence += 1;
        draft.encode(last, now, &mut lines);
        draft.sealed = String::new();
    }
    Batch { after, last, lines: Bytes::from(lines) }
}

/// The peers get the batch even if this server's disk is full.
async fn store(app: &Arc<App>, batch: &Batch, wait_for: WaitFor) -> Result<Outcome, Status> {
    let log = &app.trash.log;
    let lines = batch.lines.clone();
    let (appended, outcome) =
        tokio::join!(log.with(move |log| log.append(&lines)), replication::push(app, log, batch, wait_for));
    // For the peers that the push has missed.
    log.replication.wake();
    appended.map(|()| outcome)
}
