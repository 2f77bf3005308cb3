//! The `Storage` that raft-rs reads: the newest log entries, in memory. Older entries are on disk only for restarts; a
//! follower that needs them gets a snapshot.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use raft::{
    GetEntriesContext, RaftState, Storage, StorageError,
    eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata},
    util::limit_size,
};

use crate::{
    mvcc::{Position, StateImage},
    shared::Shared,
};

/// Limits the outgoing snapshots whose data is held. Raft sends a snapshot right after requesting it.
const MAX_OUTGOING_SNAPSHOTS: usize = 2;

pub struct RaftStorage {
    pub hard_state: HardState,
    /// The entry before the first one kept.
    compacted: Position,
    /// Invariant: the first one's index is `compacted.index + 1`, and the indexes have no gap.
    entries: VecDeque<Entry>,
    /// The size of `entries`.
    bytes: usize,
    shared: Arc<Shared>,
    /// The data of snapshots that are about to be sent to followers, by log index. Raft holds only their metadata.
    outgoing_snapshots: RefCell<BTreeMap<u64, StateImage>>,
}

impl RaftStorage {
    /// Creates an empty log at the state's position.
    pub fn new(shared: Arc<Shared>) -> RaftStorage {
        let compacted = shared.state().position();
        RaftStorage {
            hard_state: HardState::default(),
            compacted,
            entries: VecDeque::new(),
            bytes: 0,
            shared,
            outgoing_snapshots: RefCell::default(),
        }
    }

    pub fn append(&mut self, new: &[Entry]) {
        let Some(first) = new.first() else { return };
        // New entries overwrite existing ones from the same index on.
        for overwritten in self.entries.drain((first.index - self.compacted.index - 1) as usize..) {
            self.bytes -= size_of_entry(&overwritten);
        }
        self.bytes += new.iter().map(size_of_entry).sum::<usize>();
        self.entries.extend(new.iter().cloned());
    }

    /// Resets the log to a snapshot's position.
    pub fn install(&mut self, position: Position) {
        self.entries.clear();
        self.bytes = 0;
        self.compacted = position;
    }

    /// Drops applied entries, except for the last `keep` bytes, which serve followers that lag slightly.
    pub fn compact(&mut self, applied: u64, keep: usize) {
        while self.bytes > keep && self.compacted.index < applied {
            let Some(entry) = self.entries.pop_front() else { return };
            self.bytes -= size_of_entry(&entry);
            self.compacted = Position { index: entry.index, term: entry.term };
        }
    }

    /// Drops the data of outgoing snapshots once they are all handed to the transport.
    pub fn clear_outgoing_snapshots(&mut self) {
        self.outgoing_snapshots.get_mut().clear();
    }

    /// Returns the data of an outgoing snapshot, or `None` if newer ones have replaced it.
    pub fn outgoing_snapshot(&self, index: u64) -> Option<StateImage> {
        self.outgoing_snapshots.borrow().get(&index).cloned()
    }

    fn last(&self) -> u64 {
        self.compacted.index + self.entries.len() as u64
    }
}

/// Estimates an entry's size in memory.
fn size_of_entry(entry: &Entry) -> usize {
    const OVERHEAD: usize = 128;
    OVERHEAD + entry.data.len()
}

impl Storage for RaftStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), ConfState::from(self.shared.state().members())))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.compacted.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        assert!(high <= self.last() + 1, "entries up to {high} requested from a log that ends at {}", self.last());
        let offset_of = |index: u64| (index - self.compacted.index - 1) as usize;
        let mut entries: Vec<Entry> = self.entries.range(offset_of(low)..offset_of(high)).cloned().collect();
        limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.compacted.index {
            return Ok(self.compacted.term);
        }
        if index < self.compacted.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let entry = self.entries.get((index - self.compacted.index - 1) as usize);
        entry.map(|entry| entry.term).ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.compacted.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns the metadata of the applied state. Its data is in [`RaftStorage::outgoing_snapshot`].
    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let data = self.shared.state().image();
        let Position { index, term } = data.base.position;
        if index < request_index {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let mut metadata = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
        metadata.set_conf_state(ConfState::from(&data.base.members));
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(metadata);
        let mut outgoing_snapshots = self.outgoing_snapshots.borrow_mut();
        outgoing_snapshots.insert(index, data);
        // An old snapshot's data keeps overwritten values in memory.
        while outgoing_snapshots.len() > MAX_OUTGOING_SNAPSHOTS {
            outgoing_snapshots.pop_first();
        }
        Ok(snapshot)
    }
}
