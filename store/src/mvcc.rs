//! The MVCC state machine: maps (state, entry) to (new state, result, events), with no clock, disk or task. Pure.
//!
//! The state is the current map and a bounded history of the changes that led to it. An older map is rebuilt by undoing
//! history. Changes trimmed from the history advance the `Base`, the oldest state that can be rebuilt. Checkpoints and
//! snapshots are taken of the base, so a restart replays the history too, and watches can resume across it.
//!
//! Invariant: base + history = map, revision and leases.
//!
//! Invariant: the history has every revision after `base.revision`. They are consecutive, except in a mirror of an
//! external etcd.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use crate::{
    Batch, Event, LeaseId, LeaseInfo, MEMBERS, Revision, Snapshot, TxnResult,
    command::Command,
    map::Map,
    quota::{LEASE_BYTES, Size, alarm::ALARMS},
    types::prefix_end,
};

/// The revision of an empty store. Not 0, which means "any" to clients.
pub const FIRST_REVISION: Revision = 1;

/// A position in the Raft log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub index: u64,
    pub term: u64,
}

/// Raft's configuration state (`ConfState`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    pub voters_outgoing: Vec<u64>,
    pub learners_next: Vec<u64>,
    pub auto_leave: bool,
}

/// The history limits. Whichever is reached first applies.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub revisions: usize,
    pub age_ms: u64,
    pub bytes: usize,
}

impl Limits {
    /// Keeps no history.
    pub const NONE: Limits = Limits { revisions: 0, age_ms: u64::MAX / 2, bytes: 0 };
}

/// Everything one entry changed.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    pub position: Position,
    /// The revision after it.
    pub revision: Revision,
    pub timestamp_ms: u64,
    /// The events, or `None` if no key changed.
    pub batch: Option<Arc<Batch>>,
    pub lease: Option<LeaseChange>,
    /// The new membership, if it changed. Boxed, because it is rare and large.
    pub members: Option<Box<Members>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseChange {
    Granted { id: LeaseId, ttl_ms: u64 },
    Revoked { id: LeaseId },
}

/// The state just before the history, without its keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Base {
    pub position: Position,
    pub revision: Revision,
    pub members: Members,
    /// Time to live of every lease, in milliseconds.
    pub leases: BTreeMap<LeaseId, u64>,
}

/// The base and its keys: the contents of a checkpoint or snapshot.
#[derive(Debug, Clone, Default)]
pub struct StateImage {
    pub base: Base,
    pub map: Map,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandOutput {
    Txn(TxnResult),
    Lease { id: LeaseId, ttl_ms: u64 },
    Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplyError {
    LeaseNotFound(LeaseId),
    LeaseExists(LeaseId),
    KeyNotFound,
    Compacted { requested: Revision, oldest: Revision },
    Future { requested: Revision, current: Revision },
}

/// The outcome of applying a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    pub result: Result<CommandOutput, ApplyError>,
    /// The events for watchers.
    pub batch: Option<Arc<Batch>>,
}

impl Applied {
    fn without_events(result: CommandOutput) -> Applied {
        Applied { result: Ok(result), batch: None }
    }

    fn rejected(error: ApplyError) -> Applied {
        Applied { result: Err(error), batch: None }
    }
}

#[derive(Debug, Default)]
struct Lease {
    ttl_ms: u64,
    /// The time of the last grant or keep-alive, or 0 if the lease came from an image and has not been renewed since.
    renewed_at: u64,
    keys: BTreeSet<Bytes>,
}

#[derive(Debug)]
pub struct State {
    map: Map,
    /// The size of all keys and values.
    size: Size,
    revision: Revision,
    position: Position,
    members: Members,
    leases: BTreeMap<LeaseId, Lease>,
    base: Base,
    history: VecDeque<Change>,
    history_bytes: usize,
    /// Older revisions cannot be read, even if the history still has them.
    oldest_readable: Revision,
    /// The latest explicitly requested compaction. It cannot be requested again.
    requested_compaction: Option<Revision>,
}

impl State {
    /// Creates the state of an image, with an empty history.
    pub fn new(image: StateImage) -> State {
        let StateImage { mut base, map } = image;
        base.revision = base.revision.max(FIRST_REVISION);
        let mut leases: BTreeMap<LeaseId, Lease> =
            base.leases.iter().map(|(&id, &ttl_ms)| (id, Lease { ttl_ms, ..Lease::default() })).collect();
        for kv in map.values() {
            if let Some(lease) = kv.lease.and_then(|id| leases.get_mut(&id)) {
                lease.keys.insert(kv.key.clone());
            }
        }
        State {
            size: map.values().map(|kv| Size::of(kv)).sum(),
            map,
            revision: base.revision,
            position: base.position,
            members: base.members.clone(),
            leases,
            oldest_readable: base.revision,
            requested_compaction: None,
            base,
            history: VecDeque::new(),
            history_bytes: 0,
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        Snapshot { map: self.map.clone(), revision: self.revision }
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    pub fn position(&self) -> Position {
        self.position
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    pub fn base(&self) -> &Base {
        &self.base
    }

    /// The oldest revision that can be read.
    pub fn oldest(&self) -> Revision {
        self.oldest_readable
    }

    /// Returns the oldest revision whose events are available. After an explicit compaction this includes the
    /// compaction revision, so that a watch from it sees deletions there.
    pub fn oldest_event(&self) -> Revision {
        self.oldest_readable.max(self.base.revision + 1)
    }

    /// Returns the latest explicitly requested compaction revision.
    pub fn requested_compaction(&self) -> Option<Revision> {
        self.requested_compaction
    }

    /// Whether any member has raised an alarm.
    pub fn is_alarmed(&self) -> bool {
        self.map.range(ALARMS, &prefix_end(ALARMS)).next().is_some()
    }

    /// Returns the size that counts against the quota.
    pub fn size(&self) -> Size {
        self.size + Size { bytes: self.leases.len() * LEASE_BYTES, overhead_bytes: 0 }
    }

    /// Returns a number that changes whenever a member's record does.
    pub fn members_version(&self) -> u64 {
        self.map.range(MEMBERS, &prefix_end(MEMBERS)).fold(0, |sum, kv| sum.wrapping_add(kv.mod_revision))
    }

    pub fn history_bytes(&self) -> usize {
        self.history_bytes
    }

    pub fn leases(&self) -> impl Iterator<Item = (LeaseId, u64)> {
        self.leases.iter().map(|(&id, lease)| (id, lease.ttl_ms))
    }

    /// Returns a lease as of `now`, in Unix milliseconds.
    pub fn lease(&self, id: LeaseId, now: u64) -> Option<LeaseInfo> {
        let lease = self.leases.get(&id)?;
        let elapsed = if lease.renewed_at == 0 { 0 } else { now.saturating_sub(lease.renewed_at) };
        Some(LeaseInfo {
            id,
            ttl: Duration::from_millis(lease.ttl_ms),
            remaining: Duration::from_millis(lease.ttl_ms.saturating_sub(elapsed)),
            keys: lease.keys.iter().cloned().collect(),
        })
    }

    /// Checks that `revision` is neither compacted nor in the future.
    pub fn check_readable(&self, revision: Revision) -> Result<(), ApplyError> {
        if revision > self.revision {
            Err(ApplyError::Future { requested: revision, current: self.revision })
        } else if revision < self.oldest_readable {
            Err(ApplyError::Compacted { requested: revision, oldest: self.oldest_readable })
        } else {
            Ok(())
        }
    }

    /// The batches after `revision`, oldest first.
    pub fn batches_after(&self, revision: Revision) -> impl Iterator<Item = &Arc<Batch>> {
        let start = self.history.partition_point(|change| change.revision <= revision);
        self.history.range(start..).filter_map(|change| change.batch.as_ref())
    }

    /// Applies a committed command.
    pub fn apply(&mut self, position: Position, timestamp_ms: u64, command: &Command) -> Applied {
        self.position = position;
        match command {
            Command::Txn(txn) => self.apply_txn(position, timestamp_ms, txn),
            Command::LeaseGrant { id, ttl } => self.grant(position, timestamp_ms, *id, ttl.as_millis() as u64),
            // The leader tracks expiry itself. This time is only for reporting the remaining TTL.
            Command::LeaseKeepAlive { id } => match self.leases.get_mut(id) {
                Some(lease) => {
                    lease.renewed_at = timestamp_ms;
                    Applied::without_events(CommandOutput::Lease { id: *id, ttl_ms: lease.ttl_ms })
                }
                None => Applied::rejected(ApplyError::LeaseNotFound(*id)),
            },
            Command::LeaseRevoke { id } => self.revoke(position, timestamp_ms, *id),
            Command::Compact { revision } => self.compact(*revision),
        }
    }

    fn grant(&mut self, position: Position, timestamp_ms: u64, id: Option<LeaseId>, ttl_ms: u64) -> Applied {
        let id = match id {
            Some(id) if self.leases.contains_key(&id) => return Applied::rejected(ApplyError::LeaseExists(id)),
            Some(id) => id,
            // Use the entry's log index as the ID, or the next free number if a client has already chosen that ID
            // explicitly.
            None => (position.index..).map(LeaseId).find(|id| !self.leases.contains_key(id)).unwrap_or(LeaseId(1)),
        };
        self.leases.insert(id, Lease { ttl_ms, renewed_at: timestamp_ms, keys: BTreeSet::new() });
        self.record(Change {
            position,
            revision: self.revision,
            timestamp_ms,
            batch: None,
            lease: Some(LeaseChange::Granted { id, ttl_ms }),
            members: None,
        });
        Applied::without_events(CommandOutput::Lease { id, ttl_ms })
    }

    /// Fails only for a future revision, or one at or below an earlier explicit compaction. Automatic trimming does not
    /// count as a compaction.
    pub fn check_compaction(&self, revision: Revision) -> Result<(), ApplyError> {
        if revision > self.revision {
            return Err(ApplyError::Future { requested: revision, current: self.revision });
        }
        if self.requested_compaction.is_some_and(|requested_compaction| revision <= requested_compaction) {
            return Err(ApplyError::Compacted { requested: revision, oldest: self.oldest_readable });
        }
        Ok(())
    }

    /// Compacts up to `revision`.
    fn compact(&mut self, revision: Revision) -> Applied {
        if let Err(error) = self.check_compaction(revision) {
            return Applied::rejected(error);
        }
        self.requested_compaction = Some(revision);
        self.oldest_readable = self.oldest_readable.max(revision);
        Applied::without_events(CommandOutput::Done)
    }

    /// Applies a membership change.
    pub fn set_members(&mut self, position: Position, members: Members) {
        self.position = position;
        self.members = members.clone();
        // It has no timestamp, so it takes the previous change's. That neither extends nor shortens the history.
        let timestamp_ms = self.history.back().map_or(0, |change| change.timestamp_ms);
        let members = Some(Box::new(members));
        self.record(Change { position, revision: self.revision, timestamp_ms, batch: None, lease: None, members });
    }

    /// Advances past an entry without a command, such as a new leader's first.
    pub fn skip(&mut self, position: Position) {
        self.position = position;
    }

    fn record(&mut self, change: Change) {
        self.history_bytes += size_of_change(&change);
        self.history.push_back(change);
    }

    fn revoke(&mut self, position: Position, timestamp_ms: u64, id: LeaseId) -> Applied {
        let Some(lease) = self.leases.remove(&id) else { return Applied::rejected(ApplyError::LeaseNotFound(id)) };
        let (revision, mut events) = (self.revision + 1, Vec::new());
        for key in &lease.keys {
            if let Some(kv) = self.map.get(key).cloned() {
                self.delete(&kv, revision, &mut events);
            }
        }
        let batch = self.commit(position, timestamp_ms, events, Some(LeaseChange::Revoked { id }));
        Applied { result: Ok(CommandOutput::Done), batch }
    }

    /// Increments the revision if there are events, and records any change in the history.
    fn commit(
        &mut self,
        position: Position,
        timestamp_ms: u64,
        events: Vec<Event>,
        lease: Option<LeaseChange>,
    ) -> Option<Arc<Batch>> {
        let batch = (!events.is_empty()).then(|| {
            self.revision += 1;
            Arc::new(Batch { revision: self.revision, events })
        });
        if batch.is_some() || lease.is_some() {
            self.record(Change {
                position,
                revision: self.revision,
                timestamp_ms,
                batch: batch.clone(),
                lease,
                members: None,
            });
        }
        batch
    }

    /// Whether the history exceeds a limit by enough to be worth trimming at time `now`.
    pub fn needs_trim(&self, limits: &Limits, now: u64) -> bool {
        // An eighth of slack batches many changes into one trim.
        let slack = |limit: usize| limit + limit / 8;
        let is_too_old =
            self.history.front().is_some_and(|front| front.timestamp_ms + limits.age_ms + limits.age_ms / 8 < now);
        self.history.len() > slack(limits.revisions) || self.history_bytes > slack(limits.bytes) || is_too_old
            // Compacted revisions can be dropped too.
            || self.oldest_readable > self.base.revision + 1
    }

    /// Trims the history to the limits and advances the base. Returns the removed changes, oldest first.
    pub fn trim(&mut self, limits: &Limits, now: u64) -> Vec<Change> {
        let mut trimmed = Vec::new();
        while let Some(front) = self.history.front() {
            let compacted = front.revision < self.oldest_readable;
            let exceeds_limit = self.history.len() > limits.revisions
                || self.history_bytes > limits.bytes
                || front.timestamp_ms + limits.age_ms < now;
            if !compacted && !exceeds_limit {
                break;
            }
            let Some(change) = self.history.pop_front() else { break };
            self.history_bytes -= size_of_change(&change);
            advance(&mut self.base, &change);
            trimmed.push(change);
        }
        self.oldest_readable = self.oldest_readable.max(self.base.revision);
        trimmed
    }

    /// Captures what is needed to rebuild the base image. This is cheap: the rebuilding happens later, in
    /// [`DeferredImage::build`].
    pub fn deferred_base_image(&self) -> DeferredImage {
        DeferredImage {
            base: self.base.clone(),
            map: self.map.clone(),
            batches: self.history.iter().filter_map(|change| change.batch.clone()).collect(),
        }
    }

    /// Returns the image of the current state.
    pub fn image(&self) -> StateImage {
        let base = Base {
            position: self.position,
            revision: self.revision,
            members: self.members.clone(),
            leases: self.leases().collect(),
        };
        StateImage { base, map: self.map.clone() }
    }

    /// Captures what is needed to rebuild the map at `revision`.
    pub fn deferred_image_at(&self, revision: Revision) -> Result<DeferredImage, ApplyError> {
        self.check_readable(revision)?;
        Ok(DeferredImage {
            base: Base { revision, ..Base::default() },
            map: self.map.clone(),
            batches: self.batches_after(revision).cloned().collect(),
        })
    }
}

/// The inputs for rebuilding an older map. It holds only pointers, so it is captured under the lock and evaluated
/// outside.
pub struct DeferredImage {
    base: Base,
    map: Map,
    batches: Vec<Arc<Batch>>,
}

impl DeferredImage {
    pub fn build(self) -> StateImage {
        let DeferredImage { base, mut map, batches } = self;
        for event in batches.iter().rev().flat_map(|batch| batch.events.iter().rev()) {
            match &event.previous {
                Some(previous) => map.insert(previous.clone()),
                None => map.remove(&event.kv.key),
            };
        }
        StateImage { base, map }
    }
}

/// Applies a change to the base's position, revision, leases and members.
fn advance(base: &mut Base, change: &Change) {
    base.position = change.position;
    base.revision = change.revision;
    match change.lease {
        Some(LeaseChange::Granted { id, ttl_ms }) => {
            base.leases.insert(id, ttl_ms);
        }
        Some(LeaseChange::Revoked { id }) => {
            base.leases.remove(&id);
        }
        None => {}
    }
    if let Some(members) = &change.members {
        base.members = Members::clone(members);
    }
}

/// Estimates the memory that a change keeps alive.
fn size_of_change(change: &Change) -> usize {
    const OVERHEAD: usize = 256;
    let events = change.batch.as_ref().map_or(&[][..], |batch| &batch.events);
    // A small value may have replaced a large one.
    let size_of_event = |event: &Event| {
        let previous_len = event.previous.as_ref().map_or(0, |previous| previous.value.len());
        event.kv.key.len() + event.kv.value.len().max(previous_len)
    };
    OVERHEAD + events.iter().map(size_of_event).sum::<usize>()
}

mod mirrored;
mod txn;

pub use mirrored::MirroredEvent;

#[cfg(test)]
mod tests;
