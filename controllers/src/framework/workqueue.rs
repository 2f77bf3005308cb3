//! A deduplicating work queue with backoff and delayed requeues. The caller supplies the time. Pure.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap, VecDeque},
    time::Duration,
};

use client::Key;
use jiff::Timestamp;
use utils::backoff::exponential;

/// A stale cache catches up within this many retries. Further conflicts have another cause, such as an unrelated object
/// with the same name.
const MAX_STALE_RETRIES: u32 = 6;
/// Doubles with each consecutive failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
/// Long enough to make permanent failures cheap, short enough to notice an external fix.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// Capacity that an empty queue retains. At startup it holds every object at once.
pub(super) const RETAINED_CAPACITY: usize = 1024;

/// The result of a reconcile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing to do until something changes or `after` elapses.
    Done { after: Option<Duration> },
    /// A concurrent write made the observed state stale.
    Stale,
    /// A request failed.
    Failed(String),
}

/// A key handed to a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkItem {
    pub key: Key,
    /// Why the key was enqueued, for logs.
    pub reason: &'static str,
    /// The error of the last reconcile, if it failed.
    pub failure: Option<String>,
}

#[derive(Default)]
struct Entry {
    /// Why the key was enqueued. `Some` while it waits for a reconcile.
    reason: Option<&'static str>,
    running: bool,
    /// Consecutive reconciles that failed or were stale. Determines the backoff.
    failures: u32,
    failure: Option<String>,
    /// When to enqueue the key again, after a backoff or a requeue delay.
    due: Option<Timestamp>,
}

/// Invariant: a key is either waiting or running, at most once, so the queue is no longer than the number of objects.
#[derive(Default)]
pub struct WorkQueue {
    entries: HashMap<Key, Entry>,
    waiting: VecDeque<Key>,
    /// May hold obsolete deadlines. The entry's `due` is authoritative.
    deadlines: BinaryHeap<Reverse<(Timestamp, Key)>>,
}

impl WorkQueue {
    /// Enqueues a key. A running key is processed again afterwards.
    pub fn enqueue(&mut self, key: Key, reason: &'static str) {
        let entry = self.entries.entry(key.clone()).or_default();
        if entry.reason.is_none() {
            entry.reason = Some(reason);
            if !entry.running {
                self.waiting.push_back(key);
            }
        }
    }

    /// Returns the number of waiting keys.
    pub fn depth(&self) -> usize {
        self.waiting.len()
    }

    pub fn take(&mut self) -> Option<WorkItem> {
        let key = self.waiting.pop_front()?;
        let entry = self.entries.entry(key.clone()).or_default();
        entry.running = true;
        entry.due = None;
        let reason = entry.reason.take().unwrap_or_default();
        Some(WorkItem { key, reason, failure: entry.failure.clone() })
    }

    pub fn done(&mut self, key: Key, outcome: Outcome, now: Timestamp) {
        let Some(entry) = self.entries.get_mut(&key) else { return };
        entry.running = false;
        let after = match outcome {
            Outcome::Done { after } => {
                (entry.failures, entry.failure) = (0, None);
                after
            }
            Outcome::Stale => {
                entry.failures += 1;
                if entry.failures > MAX_STALE_RETRIES {
                    entry.failure.get_or_insert_with(|| {
                        "repeated conflicts: the name is taken, or another client keeps updating the object".to_owned()
                    });
                }
                Some(backoff_delay(entry.failures))
            }
            Outcome::Failed(text) => {
                entry.failures += 1;
                entry.failure = Some(text);
                Some(backoff_delay(entry.failures))
            }
        };
        if entry.reason.is_some() {
            self.waiting.push_back(key);
        } else if let Some(due) = after.map(|after| saturating_add(now, after)) {
            entry.due = Some(due);
            self.deadlines.push(Reverse((due, key)));
        } else if entry.failures == 0 {
            self.entries.remove(&key);
        }
        if self.entries.is_empty() {
            self.entries.shrink_to(RETAINED_CAPACITY);
            self.waiting.shrink_to(RETAINED_CAPACITY);
        }
    }

    /// Enqueues every key whose deadline has passed.
    pub fn wake(&mut self, now: Timestamp) {
        while let Some(Reverse((due, key))) = self.deadlines.pop() {
            if self.entries.get(&key).and_then(|e| e.due) != Some(due) {
                continue;
            }
            if due > now {
                self.deadlines.push(Reverse((due, key)));
                return;
            }
            if let Some(entry) = self.entries.get_mut(&key) {
                entry.due = None;
            }
            self.enqueue(key, "requeue delay elapsed");
        }
    }

    /// When [`WorkQueue::wake`] has something to do.
    pub fn next_deadline(&mut self) -> Option<Timestamp> {
        while let Some(Reverse((due, key))) = self.deadlines.peek() {
            if self.entries.get(key).and_then(|e| e.due) == Some(*due) {
                return Some(*due);
            }
            self.deadlines.pop();
        }
        None
    }
}

fn backoff_delay(failures: u32) -> Duration {
    exponential(INITIAL_BACKOFF, failures.saturating_sub(1), MAX_BACKOFF)
}

fn saturating_add(now: Timestamp, after: Duration) -> Timestamp {
    let after = jiff::SignedDuration::try_from(after).unwrap_or(jiff::SignedDuration::MAX);
    now.checked_add(after).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    fn key(name: &str) -> Key {
        Key::new("x", name)
    }

    const DONE: Outcome = Outcome::Done { after: None };

    #[test]
    fn deduplicates_waiting_and_running_keys() {
        let mut queue = WorkQueue::default();
        queue.enqueue(key("a"), "one");
        queue.enqueue(key("a"), "two");
        queue.enqueue(key("b"), "three");
        assert_eq!(queue.take().map(|t| (t.key, t.reason)), Some((key("a"), "one")));
        queue.enqueue(key("a"), "meanwhile");
        assert_eq!(queue.take().map(|t| t.key), Some(key("b")));
        assert_eq!(queue.take(), None, "key a is still running");
        queue.done(key("a"), DONE, at(0));
        assert_eq!(queue.take().map(|t| (t.key, t.reason)), Some((key("a"), "meanwhile")));
        queue.done(key("a"), DONE, at(0));
        queue.done(key("b"), DONE, at(0));
        assert!(queue.take().is_none() && queue.entries.is_empty());
    }

    #[test]
    fn failures_back_off_and_keep_error() {
        let mut queue = WorkQueue::default();
        queue.enqueue(key("a"), "new");
        let mut waits = Vec::new();
        let mut now = at(0);
        for i in 0..16 {
            let item = queue.take().expect("a work item");
            assert_eq!(item.failure.as_deref(), (i > 0).then_some("refused"));
            queue.done(item.key, Outcome::Failed("refused".into()), now);
            assert_eq!(queue.take(), None);
            let due = queue.next_deadline().expect("a deadline");
            waits.push(due.duration_since(now).as_millis());
            now = due;
            queue.wake(now);
        }
        assert_eq!(waits[..4], [5, 10, 20, 40]);
        assert_eq!(waits[15], 60_000);
        let item = queue.take().expect("a work item");
        queue.done(item.key, DONE, now);
        assert!(queue.entries.is_empty());
    }

    #[test]
    fn repeated_conflicts_become_failure() {
        let mut queue = WorkQueue::default();
        for i in 0..9 {
            queue.enqueue(key("a"), "again");
            let item = queue.take().expect("a work item");
            assert_eq!(item.failure.is_some(), i > MAX_STALE_RETRIES, "{i}");
            queue.done(item.key, Outcome::Stale, at(0));
        }
    }

    #[test]
    fn early_reconcile_cancels_deadline() {
        let mut queue = WorkQueue::default();
        queue.enqueue(key("a"), "new");
        queue.take();
        queue.done(key("a"), Outcome::Done { after: Some(Duration::from_secs(10)) }, at(0));
        assert_eq!(queue.next_deadline(), Some(at(10)));
        queue.enqueue(key("a"), "changed");
        queue.take();
        assert_eq!(queue.next_deadline(), None);
        queue.done(key("a"), Outcome::Done { after: Some(Duration::from_secs(30)) }, at(5));
        queue.wake(at(34));
        assert_eq!(queue.take(), None);
        queue.wake(at(35));
        assert_eq!(queue.take().map(|t| t.reason), Some("requeue delay elapsed"));
    }
}
