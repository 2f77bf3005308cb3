//! Applies the log's entries at startup, before Raft runs. Pure.

use raft::{
    RawNode,
    eraftpb::{ConfChangeV2, ConfState, Entry},
    storage::MemStorage,
};

use super::{
    entry::{self, EntryPayload},
    logger::logger,
};
use crate::{
    Error,
    command::Proposal,
    mvcc::{Change, Limits, Members, Position, State},
};

pub struct Replayer {
    limits: Limits,
    /// When the newest applied entry was proposed.
    pub log_time: u64,
}

impl Replayer {
    pub fn new(limits: Limits) -> Replayer {
        Replayer { limits, log_time: 0 }
    }

    /// Applies an entry, and returns the changes that this trims from the history.
    pub fn apply(&mut self, state: &mut State, entry: &Entry) -> Result<Vec<Change>, Error> {
        let position = Position { index: entry.index, term: entry.term };
        match entry::decode(entry)? {
            EntryPayload::Empty => state.skip(position),
            EntryPayload::ConfChange(change) => state.set_members(position, change_members(state.members(), &change)?),
            EntryPayload::Proposal(Proposal { proposed_at, command }) => {
                self.log_time = self.log_time.max(proposed_at);
                // A command that fails here also failed originally.
                let _ = state.apply(position, self.log_time, &command);
            }
        }
        let needs_trim = state.needs_trim(&self.limits, self.log_time);
        Ok(if needs_trim { state.trim(&self.limits, self.log_time) } else { Vec::new() })
    }
}

/// raft-rs computes a configuration only within a node, so this creates one that never runs.
fn change_members(members: &Members, change: &ConfChangeV2) -> Result<Members, Error> {
    let storage = MemStorage::new_with_conf_state(ConfState::from(members));
    RawNode::new(&raft::Config::new(1), storage, &logger())
        .and_then(|mut node| node.apply_conf_change(change))
        .map(Members::from)
        .map_err(|error| Error::raft(&error))
}
