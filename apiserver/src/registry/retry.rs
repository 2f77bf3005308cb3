//! Optimistic concurrency retries for one write.
//!
//! This replica may lag. A commit is safe regardless, because its transaction checks that what was read is unchanged. A
//! rejection or a no-op commits nothing and gets no such check, so it is final only if the replica had caught up after
//! the request arrived. Otherwise the write is attempted again after a read barrier.

use kinds::{kind::Kind, status::Status};

use crate::{registry::conflict_queue::ConflictGuard, storage::Storage};

/// Each lost attempt means that another write succeeded.
const MAX_ATTEMPTS: usize = 32;
/// With fewer attempts left than this, new writers must queue.
const CONTENDED_BELOW: usize = MAX_ATTEMPTS - 4;

/// The result of one attempt.
pub enum Step<T> {
    Written(T),
    /// A no-op on the state that was read.
    Unchanged(T),
    /// A concurrent write won.
    Conflict,
}

pub enum AttemptError {
    /// Rejected on the state that was read, which may be stale.
    ByState(Status),
    /// Not retryable, since the write may have happened.
    Final(Status),
}

impl From<Status> for AttemptError {
    fn from(status: Status) -> AttemptError {
        AttemptError::ByState(status)
    }
}

pub struct Attempts<'a> {
    storage: &'a Storage,
    namespace: &'a str,
    /// This writer's turn in the conflict queue; `None` until it has queued, or if queueing timed out.
    guard: Option<ConflictGuard<'a>>,
    freshness: Freshness,
    remaining: usize,
}

/// The freshness of the state that was read.
#[derive(Clone, Copy)]
enum Freshness {
    MaybeStale,
    /// Includes every write acknowledged by any server before the request arrived.
    Current,
}

impl<'a> Attempts<'a> {
    pub fn new(storage: &'a Storage, namespace: &'a str) -> Attempts<'a> {
        let freshness = if storage.store.raw().is_sole_leader() { Freshness::Current } else { Freshness::MaybeStale };
        Attempts { storage, namespace, guard: None, freshness, remaining: MAX_ATTEMPTS }
    }

    /// Waits for this writer's turn if the namespace is contended. Returns false once no attempts remain.
    pub async fn next(&mut self) -> bool {
        if self.guard.is_none() && self.storage.conflict_queue.is_contended(self.namespace) {
            self.guard = self.storage.conflict_queue.acquire(self.namespace).await;
        }
        let remaining_after = self.remaining.checked_sub(1);
        self.remaining = remaining_after.unwrap_or(0);
        remaining_after.is_some()
    }

    /// Returns the final result, or `None` to retry.
    pub async fn evaluate<T>(&mut self, attempt: Result<Step<T>, AttemptError>) -> Option<Result<T, Status>> {
        match (attempt, self.freshness) {
            (Ok(Step::Written(result)), _) | (Ok(Step::Unchanged(result)), Freshness::Current) => Some(Ok(result)),
            (Err(AttemptError::Final(status)), _) | (Err(AttemptError::ByState(status)), Freshness::Current) => {
                Some(Err(status))
            }
            // After a conflict, take a turn in the conflict queue before retrying. If this writer has its turn and
            // still keeps losing, make new writers queue too.
            (Ok(Step::Conflict), _) => {
                match &self.guard {
                    None => self.guard = self.storage.conflict_queue.acquire(self.namespace).await,
                    Some(guard) if self.remaining < CONTENDED_BELOW => guard.mark_contended(),
                    Some(_) => {}
                }
                None
            }
            (Ok(Step::Unchanged(_)) | Err(AttemptError::ByState(_)), Freshness::MaybeStale) => {
                self.freshness = Freshness::Current;
                self.storage.read_barrier().await.err().map(Err)
            }
        }
    }
}

pub fn too_busy(kind: &Kind) -> Status {
    let message = format!("too many concurrent writes to these {}, please try again", kind.resource());
    Status::too_many_requests(message, 1)
}
