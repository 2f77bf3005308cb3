//! Follows the log's records at startup, and passes each entry on as soon as a later record shows that it is committed.
//! So only the entries that could still be overwritten are in memory, however long the log is. Pure.

use std::{collections::VecDeque, path::Path};

use raft::eraftpb::{Entry, HardState};

use super::{Origin, Recovered, ReplayStart, frame::OwnedRecord, segment::SegmentScan};
use crate::Error;

pub struct Replay<'a> {
    dir: &'a Path,
    from: ReplayStart,
    on_committed: &'a mut dyn FnMut(Entry) -> Result<(), Error>,
    hard_state: HardState,
    /// The index of the last entry that was passed on, or else of the start position.
    passed_on: u64,
    /// Invariant: the first one's index is `passed_on + 1`, and the indexes have no gap.
    pending: VecDeque<Entry>,
    /// The index at which the log ends so far, once an entry or a reset was read.
    last_index: Option<u64>,
    /// Whether the log has an entry of another term at the start position.
    has_diverged: bool,
}

impl<'a> Replay<'a> {
    pub fn new(
        dir: &'a Path,
        from: ReplayStart,
        on_committed: &'a mut dyn FnMut(Entry) -> Result<(), Error>,
    ) -> Replay<'a> {
        Replay {
            dir,
            from,
            on_committed,
            hard_state: HardState::default(),
            passed_on: from.position.index,
            pending: VecDeque::new(),
            last_index: None,
            has_diverged: false,
        }
    }

    pub fn add(&mut self, record: OwnedRecord) -> Result<(), Error> {
        match record {
            OwnedRecord::HardState(hard_state) => {
                let is_committed = |entry: &mut Entry| entry.index <= hard_state.commit && !self.has_diverged;
                while let Some(entry) = self.pending.pop_front_if(is_committed) {
                    self.passed_on = entry.index;
                    (self.on_committed)(entry)?;
                }
                self.hard_state = hard_state;
            }
            OwnedRecord::Reset(position) => {
                self.truncate(position.index + 1)?;
                self.pending.clear();
                self.last_index = Some(position.index);
                self.has_diverged = false;
            }
            OwnedRecord::Entry(entry) => {
                if let Some(last) = self.last_index.filter(|&last| entry.index > last + 1) {
                    return Err(self.corrupt(format!("entry {} follows entry {last}", entry.index)));
                }
                self.truncate(entry.index)?;
                self.last_index = Some(entry.index);
                let position = self.from.position;
                if entry.index > position.index {
                    // The entry at the position may be in a segment that was skipped, but terms never decrease.
                    self.has_diverged |= entry.term < position.term;
                    self.pending.push_back(entry);
                } else {
                    self.has_diverged = entry.index == position.index && entry.term != position.term;
                }
            }
        }
        Ok(())
    }

    /// Returns what remains after the last record, and whether the start position supersedes the whole log.
    pub fn finish(mut self, scan: &SegmentScan) -> Result<(Recovered, bool), Error> {
        let position = self.from.position;
        // The segments that were read may have no entry at all.
        let before_segment = scan.segments.last().map_or(0, |segment| segment.first_index.saturating_sub(1));
        let last = self.last_index.unwrap_or(before_segment);
        if last > self.passed_on + self.pending.len() as u64 {
            return Err(self.begins_too_late(last + 1));
        }
        let is_superseded = last < position.index || self.has_diverged;
        if is_superseded {
            if self.from.origin == Origin::Checkpoint {
                let reason = format!("the log ends at entry {last}, but the state is at entry {}", position.index);
                return Err(self.corrupt(reason));
            }
            // A crash came between saving the snapshot and resetting the log.
            self.pending.clear();
        }
        // Everything in the state was committed, even if the commit index was not persisted in time.
        let mut hard_state = self.hard_state;
        hard_state.commit = hard_state.commit.max(self.passed_on);
        hard_state.term = hard_state.term.max(position.term);
        Ok((Recovered { hard_state, entries: self.pending.into(), torn_bytes: scan.torn_bytes }, is_superseded))
    }

    /// Drops the entries from `index` on, where the log continues.
    fn truncate(&mut self, index: u64) -> Result<(), Error> {
        if index > self.passed_on + self.pending.len() as u64 + 1 {
            return Err(self.begins_too_late(index));
        }
        if index <= self.passed_on && self.passed_on > self.from.position.index {
            return Err(self.corrupt(format!("entry {index} is overwritten after its commit")));
        }
        self.pending.truncate(index.saturating_sub(self.passed_on + 1) as usize);
        Ok(())
    }

    fn begins_too_late(&self, index: u64) -> Error {
        let position = self.from.position;
        self.corrupt(format!("the log begins at entry {index}, but the state is at entry {}", position.index))
    }

    fn corrupt(&self, reason: String) -> Error {
        Error::Corrupt { path: self.dir.to_owned(), offset: 0, reason }
    }
}
