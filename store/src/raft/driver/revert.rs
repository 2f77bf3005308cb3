//! Detects that a disk was reverted to an earlier state. Raft assumes that this never happens, and raft-rs panics.

use raft::{
    INVALID_ID, StateRole,
    eraftpb::{Message, MessageType},
};

use super::Driver;
use crate::Error;

const DIVERGED_MESSAGE: &str = "this server has committed writes that the cluster's leader lacks, which happens when \
    servers are reverted to an earlier state. To keep this server's data, stop the others and run `minik8s server \
    recover` here. To keep theirs, run `minik8s server reset` here, and start this server with --join and --token";

impl Driver {
    /// Passes a peer's message to Raft, unless it contradicts this member's log.
    pub(super) fn receive(&mut self, message: Message) -> Result<(), Error> {
        if self.is_fenced() {
            return Ok(());
        }
        let has_diverged = self.replaces_committed_entry(&message);
        // A member that was reverted to before the others joined has elected itself, and so has diverged too.
        if self.refers_to_lost_entry(&message) || (has_diverged && self.is_single()) {
            self.shared.fenced.send_replace(true);
        } else if has_diverged {
            return Err(Error::Fatal { reason: DIVERGED_MESSAGE.to_owned() });
        } else if let Err(error) = self.node.step(message) {
            // A stale or invalid message is harmless here.
            tracing::debug!(%error, "Raft rejected a message");
        }
        Ok(())
    }

    /// See [`crate::Store::fence`].
    pub fn is_fenced(&self) -> bool {
        *self.shared.fenced.borrow()
    }

    /// Makes a fenced member a follower without a leader, so that it accepts no proposals and no reads.
    pub(super) fn enforce_fence(&mut self) {
        if self.is_fenced() && self.node.raft.leader_id != INVALID_ID {
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, INVALID_ID);
        }
    }

    /// Whether the message proves that this member's log was once longer.
    fn refers_to_lost_entry(&self, message: &Message) -> bool {
        let raft = &self.node.raft;
        let is_from_follower = raft.state == StateRole::Leader && message.term == raft.term;
        let index = match message.get_msg_type() {
            // The leader limits this index to what the recipient has acknowledged.
            MessageType::MsgHeartbeat if message.term >= raft.term => message.commit,
            MessageType::MsgAppendResponse if is_from_follower && !message.reject => message.index,
            _ => return false,
        };
        index > raft.raft_log.last_index()
    }

    /// Whether the leader has another entry at an index that this member has committed.
    fn replaces_committed_entry(&self, message: &Message) -> bool {
        let log = &self.node.raft.raft_log;
        if message.get_msg_type() != MessageType::MsgAppend || message.term < self.node.raft.term {
            return false;
        }
        let known_term = |index: u64| log.term(index).ok().filter(|term| *term != 0);
        let conflicts = |(index, term): (u64, u64)| match known_term(index) {
            Some(local_term) => term != 0 && term != local_term,
            // The entry is compacted, but terms never decrease along a log.
            None => known_term(log.committed).is_some_and(|committed_term| term > committed_term),
        };
        let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
        let positions = std::iter::once((message.index, message.log_term)).chain(entries);
        positions.take_while(|(index, _)| *index <= log.committed).any(conflicts)
    }
}
