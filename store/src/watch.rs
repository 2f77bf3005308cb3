//! Dispatches events to watchers.
//!
//! Watchers of the same range share a `RangeGroup`, a bounded ring of pointers to that range's batches. An event is
//! filtered and pushed once per range, and a watcher is only a cursor. A watcher that falls behind the ring reads from
//! the history, and fails as slow if it falls behind that too. Watchers therefore buffer nothing.
//!
//! Invariant: a group's ring holds every batch of its range in `floor + 1 ..= WatchHub::dispatched`.
//!
//! Invariant: batches reach a group in revision order.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    ops::Bound,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    Batch, Revision, WatchError,
    shared::Shared,
    types::{in_range, prefix_end},
};

/// Batches kept per group before watchers must read the history: a few tenths of a second at full write speed, and 8 KB
/// of pointers.
const RING_CAPACITY: usize = 1024;

/// The events of one range, shared by its watchers.
#[derive(Debug)]
pub struct RangeGroup {
    start: Bytes,
    end: Bytes,
    ring: Mutex<Ring>,
    changed: Notify,
    closed: AtomicBool,
}

#[derive(Debug, Default)]
struct Ring {
    /// Everything of this range after `floor` is in `batches`.
    floor: Revision,
    batches: VecDeque<Arc<Batch>>,
}

/// The result of looking up a cursor in a group.
#[derive(Debug, PartialEq)]
pub enum Lookup {
    Batch(Arc<Batch>),
    /// The range has no events after the cursor, up to the current revision `up_to`.
    CaughtUp {
        up_to: Revision,
    },
    /// The cursor is older than the ring. Read the history instead.
    TooOld,
    Closed,
}

impl RangeGroup {
    /// Returns the first batch after `cursor`.
    pub fn after(&self, cursor: Revision, hub: &WatchHub) -> Lookup {
        // Load this before locking the ring, so that everything up to it has been pushed.
        let up_to = hub.dispatched.load(Ordering::Acquire);
        let ring = self.ring.lock();
        if cursor < ring.floor {
            return Lookup::TooOld;
        }
        let next = ring.batches.partition_point(|batch| batch.revision <= cursor);
        match ring.batches.get(next) {
            Some(batch) => Lookup::Batch(batch.clone()),
            None if self.closed.load(Ordering::Acquire) => Lookup::Closed,
            None => Lookup::CaughtUp { up_to },
        }
    }

    /// Resolves at the next wakeup. Create it before checking the ring, so that no push is missed.
    pub fn changed(&self) -> tokio::sync::futures::Notified<'_> {
        self.changed.notified()
    }

    /// Returns the events of `batch` in this range, without copying if that is all of them.
    pub fn filter(&self, batch: &Arc<Batch>) -> Option<Arc<Batch>> {
        let matching = batch.events.iter().filter(|event| in_range(&event.kv.key, &self.start, &self.end));
        match matching.clone().count() {
            0 => None,
            count if count == batch.events.len() => Some(batch.clone()),
            _ => Some(Arc::new(Batch { revision: batch.revision, events: matching.cloned().collect() })),
        }
    }

    fn push(&self, batch: Arc<Batch>) {
        let mut ring = self.ring.lock();
        if ring.batches.len() == RING_CAPACITY
            && let Some(oldest) = ring.batches.pop_front()
        {
            ring.floor = oldest.revision;
        }
        ring.batches.push_back(batch);
    }

    /// Drops batches that have left the history, so that an idle group does not pin old values.
    fn expire(&self, up_to: Revision) {
        let mut ring = self.ring.lock();
        while let Some(oldest) = ring.batches.front().filter(|batch| batch.revision <= up_to) {
            // Raise the floor only to the dropped batch, so that an idle watcher's old cursor stays valid.
            ring.floor = oldest.revision;
            ring.batches.pop_front();
        }
    }
}

/// All groups, indexed by key range.
#[derive(Debug, Default)]
pub struct WatchHub {
    index: Mutex<Index>,
    /// Everything up to this revision has been pushed to every group.
    dispatched: AtomicU64,
    /// Everything up to this revision has been dropped from every group.
    expired: AtomicU64,
}

/// Groups with new events. Waking a thousand watchers takes time, so the caller chooses when.
#[must_use]
pub struct Wakeups(Vec<Arc<RangeGroup>>);

impl Wakeups {
    pub fn wake(self) {
        for group in self.0 {
            group.changed.notify_waiters();
        }
    }
}

#[derive(Debug, Default)]
struct Index {
    /// Single-key ranges.
    keys: HashMap<Bytes, Weak<RangeGroup>>,
    /// Prefix ranges, by prefix.
    prefixes: BTreeMap<Bytes, Weak<RangeGroup>>,
    /// All other ranges. They are rare, and scanned linearly.
    others: Vec<Weak<RangeGroup>>,
    /// Makes watches that start after shutdown end too.
    closed: bool,
}

impl WatchHub {
    pub fn new(revision: Revision) -> WatchHub {
        WatchHub { dispatched: AtomicU64::new(revision), ..WatchHub::default() }
    }

    pub fn expired(&self) -> Revision {
        self.expired.load(Ordering::Relaxed)
    }

    /// Returns the group of a range, creating it if needed.
    pub fn group(&self, start: &Bytes, end: &Bytes) -> Arc<RangeGroup> {
        let mut index = self.index.lock();
        // `dispatch` cannot run while the index is locked, so a new ring will receive every batch after `floor`.
        let floor = self.dispatched.load(Ordering::Acquire);
        let closed = index.closed;
        let new_group = || {
            Arc::new(RangeGroup {
                start: start.clone(),
                end: end.clone(),
                ring: Mutex::new(Ring { floor, batches: VecDeque::new() }),
                changed: Notify::new(),
                closed: AtomicBool::new(closed),
            })
        };
        let is_key = end.len() == start.len() + 1 && end.starts_with(start) && end.last() == Some(&0);
        let slot = if is_key {
            index.keys.entry(start.clone()).or_default()
        } else if prefix_end(start) == *end {
            index.prefixes.entry(start.clone()).or_default()
        } else {
            index.others.retain(|group| group.strong_count() > 0);
            let existing = index.others.iter().filter_map(Weak::upgrade);
            if let Some(group) = existing.into_iter().find(|group| group.start == *start && group.end == *end) {
                return group;
            }
            let group = new_group();
            index.others.push(Arc::downgrade(&group));
            return group;
        };
        slot.upgrade().unwrap_or_else(|| {
            let group = new_group();
            *slot = Arc::downgrade(&group);
            group
        })
    }

    /// Pushes batches to the matching groups, in order. The caller wakes their watchers with the result.
    pub fn dispatch(&self, batches: &[Arc<Batch>]) -> Wakeups {
        let mut wakeups = Wakeups(Vec::new());
        let Some(last) = batches.last() else { return wakeups };
        let mut index = self.index.lock();
        for batch in batches {
            let mut groups: Vec<Arc<RangeGroup>> = Vec::new();
            for event in &batch.events {
                index.find(&event.kv.key, &mut groups);
            }
            for group in groups {
                if let Some(matching) = group.filter(batch) {
                    group.push(matching);
                }
                if !wakeups.0.iter().any(|existing| Arc::ptr_eq(existing, &group)) {
                    wakeups.0.push(group);
                }
            }
        }
        self.dispatched.store(last.revision, Ordering::Release);
        wakeups
    }

    /// Drops the batches that have left the history.
    pub fn expire(&self, up_to: Revision) {
        self.expired.store(up_to, Ordering::Relaxed);
        self.index.lock().for_each_group(|group| group.expire(up_to));
    }

    /// Restarts at `revision` after a snapshot is installed. The events in between are unknown, so all rings are
    /// cleared.
    pub fn reset(&self, revision: Revision) {
        let mut index = self.index.lock();
        self.dispatched.store(revision, Ordering::Release);
        index.for_each_group(|group| {
            let mut ring = group.ring.lock();
            ring.batches.clear();
            ring.floor = revision;
            drop(ring);
            group.changed.notify_waiters();
        });
    }

    /// Ends every watcher once it has received the remaining events.
    pub fn close(&self) {
        let mut index = self.index.lock();
        index.closed = true;
        index.for_each_group(|group| {
            group.closed.store(true, Ordering::Release);
            group.changed.notify_waiters();
        });
    }

    /// Returns the number of watched ranges.
    pub fn ranges(&self) -> usize {
        let mut count = 0;
        self.index.lock().for_each_group(|_| count += 1);
        count
    }
}

impl Index {
    /// Collects the distinct groups whose range contains `key`, and prunes dead ones.
    fn find(&mut self, key: &Bytes, found: &mut Vec<Arc<RangeGroup>>) {
        let mut add = |group: Arc<RangeGroup>| {
            if !found.iter().any(|existing| Arc::ptr_eq(existing, &group)) {
                found.push(group);
            }
        };
        if let Some(group) = self.keys.get(key) {
            match group.upgrade() {
                Some(group) => add(group),
                None => drop(self.keys.remove(key)),
            }
        }
        // Find all watched prefixes of `key`, longest first, without scanning the map. Take the greatest entry up to
        // `bound`. If it is a prefix of `key`, continue with shorter ones. If not, any remaining match is a prefix of
        // the bytes that the two have in common, so those become the new bound.
        let mut bound = Some(key.clone());
        while let Some(upper) = bound.take() {
            let below = (Bound::Unbounded, Bound::Included(&upper));
            let Some((prefix, group)) = self.prefixes.range::<Bytes, _>(below).next_back() else { break };
            let common = prefix.iter().zip(key.iter()).take_while(|(a, b)| a == b).count();
            if common < prefix.len() {
                bound = Some(key.slice(..common));
                continue;
            }
            bound = common.checked_sub(1).map(|shorter| key.slice(..shorter));
            let group = group.upgrade();
            match group {
                Some(group) => add(group),
                None => {
                    let prefix = prefix.clone();
                    self.prefixes.remove(&prefix);
                }
            }
        }
        for group in self.others.iter().filter_map(Weak::upgrade) {
            if in_range(key, &group.start, &group.end) {
                add(group);
            }
        }
    }

    fn for_each_group(&mut self, mut visit: impl FnMut(&RangeGroup)) {
        self.keys.retain(|_, group| group.strong_count() > 0);
        self.prefixes.retain(|_, group| group.strong_count() > 0);
        self.others.retain(|group| group.strong_count() > 0);
        for group in self.keys.values().chain(self.prefixes.values()).chain(&self.others) {
            if let Some(group) = group.upgrade() {
                visit(&group);
            }
        }
    }
}

/// Delivers the events of one range in order, each once unless `seek` rewinds. Dropping it ends the watch.
#[derive(Debug)]
pub struct Watcher {
    shared: Arc<Shared>,
    group: Arc<RangeGroup>,
    /// Everything up to this revision was delivered or is outside the range.
    cursor: Revision,
    /// The last delivered revision, or 0. Once it is set, lost events count as `Slow` instead of `Compacted`.
    delivered: Revision,
}

impl Watcher {
    pub(crate) fn new(shared: Arc<Shared>, start: &Bytes, end: &Bytes, from: Revision) -> Watcher {
        let group = shared.hub.group(start, end);
        Watcher { shared, group, cursor: from.saturating_sub(1), delivered: 0 }
    }

    /// Waits for the next batch. Cancel-safe.
    pub async fn next(&mut self) -> Result<Arc<Batch>, WatchError> {
        loop {
            let group = self.group.clone();
            let changed = group.changed();
            tokio::pin!(changed);
            // Register before checking, so that a concurrent push wakes this task.
            changed.as_mut().enable();
            if let Some(batch) = self.try_next()? {
                return Ok(batch);
            }
            changed.await;
        }
    }

    /// Returns the next batch without waiting.
    pub fn try_next(&mut self) -> Result<Option<Arc<Batch>>, WatchError> {
        loop {
            match self.group.after(self.cursor, &self.shared.hub) {
                Lookup::Batch(batch) => return Ok(Some(self.deliver(batch))),
                Lookup::CaughtUp { up_to } => {
                    // The cursor may be ahead, because a watch can start at a future revision.
                    self.cursor = self.cursor.max(up_to);
                    return Ok(None);
                }
                Lookup::Closed => return Err(WatchError::Closed),
                Lookup::TooOld => {
                    if let Some(batch) = self.read_history()? {
                        return Ok(Some(self.deliver(batch)));
                    }
                }
            }
        }
    }

    /// Returns the revision after which delivery continues.
    pub fn cursor(&self) -> Revision {
        self.cursor
    }

    /// Moves the cursor, so that delivery continues after this revision. Moving it back repeats batches. Moving it
    /// forward skips batches, for a caller that got them from another watcher.
    pub fn seek(&mut self, cursor: Revision) {
        self.cursor = cursor;
        self.delivered = self.delivered.min(cursor);
    }

    /// Returns the revision up to which all events in the range were delivered.
    pub fn progress(&self) -> Revision {
        match self.group.after(self.cursor, &self.shared.hub) {
            Lookup::CaughtUp { up_to } => up_to.max(self.delivered),
            Lookup::Batch(_) | Lookup::TooOld => self.cursor,
            Lookup::Closed => self.delivered,
        }
    }

    fn deliver(&mut self, batch: Arc<Batch>) -> Arc<Batch> {
        self.cursor = batch.revision;
        self.delivered = batch.revision;
        batch
    }

    /// Returns the first matching batch after the cursor from the history. If there is none, moves the cursor to the
    /// current revision.
    fn read_history(&mut self) -> Result<Option<Arc<Batch>>, WatchError> {
        let state = self.shared.state();
        if self.cursor + 1 < state.oldest_event() {
            let (delivered, oldest) = (self.cursor, state.oldest_event() - 1);
            return Err(match self.delivered > 0 {
                true => WatchError::Slow { delivered },
                false => WatchError::Compacted { delivered, compacted_through: oldest },
            });
        }
        let found = state.batches_after(self.cursor).find_map(|batch| self.group.filter(batch));
        if found.is_none() {
            self.cursor = state.revision();
        }
        Ok(found)
    }
}
