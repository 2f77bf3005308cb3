//! Raft consensus on top of raft-rs. The driver runs on the caller's thread or on its own, alongside a log writer and a
//! checkpointer thread.
//!
//! Modules, in reading order: `tuning` (settings), `driver` (the deterministic core), `runner` (its clock and thread),
//! `pending` (waiting proposals and reads), `storage` (the in-memory log), `writer` (log appends), `checkpointer`
//! (checkpoints and snapshots), `startup` and `replay` (recovery from disk), `entry` (decoding).

pub mod checkpointer;
pub mod driver;
mod entry;
mod logger;
mod pending;
mod replay;
mod runner;
pub mod startup;
mod storage;
mod thread;
mod tuning;
pub mod writer;

use raft::eraftpb::ConfState;

pub use self::{
    runner::Runner,
    startup::{MemberHandles, MemberParts, lock, read_offline, start},
    tuning::{LogSizes, MAX_UNCOMMITTED_BYTES},
};
use crate::mvcc::Members;

impl From<&Members> for ConfState {
    fn from(members: &Members) -> ConfState {
        ConfState {
            voters: members.voters.clone(),
            learners: members.learners.clone(),
            voters_outgoing: members.voters_outgoing.clone(),
            learners_next: members.learners_next.clone(),
            auto_leave: members.auto_leave,
            ..ConfState::default()
        }
    }
}

impl From<ConfState> for Members {
    fn from(state: ConfState) -> Members {
        let ConfState { voters, learners, voters_outgoing, learners_next, auto_leave, .. } = state;
        Members { voters, learners, voters_outgoing, learners_next, auto_leave }
    }
}
