//! Applies committed entries, replies to their proposers, and trims the history.

use std::sync::Arc;

use raft::{
    StateRole,
    eraftpb::{Entry, EntryType},
};

use super::Driver;
use crate::{
    Batch, Error, Revision,
    command::{Command, Proposal},
    mvcc::{Applied, ApplyError, Change, CommandOutput, DeferredImage, Members, Position, State},
    raft::entry::{self, EntryPayload},
};

/// The log is compacted only after it has grown by this multiple of the last snapshot's size, because compaction writes
/// the whole state. Replaying that much log takes a few tenths of a second for a state that fits in memory comfortably.
const COMPACTION_RATIO: u64 = 4;

impl Driver {
    /// Applies committed entries, stopping at a membership change whose commit index is not durable yet, or
    /// that [`Driver::must_delay_own_removal`] holds back.
    ///
    /// If a change were applied before its commit index is durable and the member restarted, the member would vote by
    /// the old configuration. A former single member would elect itself while the others continue without it.
    pub(super) fn apply_committed(&mut self) -> Result<(), Error> {
        let is_undurable_conf_change =
            |entry: &Entry| entry.entry_type != EntryType::EntryNormal && entry.index > self.durable_hard_state.commit;
        let must_wait = |entry: &Entry| is_undurable_conf_change(entry) || self.must_delay_own_removal(entry);
        let count = self.committed_entries.iter().position(must_wait).unwrap_or(self.committed_entries.len());
        let entries = self.committed_entries.drain(..count).collect();
        self.apply(entries)
    }

    /// Applies entries, dispatches their events, replies to their proposers and wakes the watchers.
    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        let Some(last) = entries.last().map(|entry| entry.index) else { return Ok(()) };
        // Decode before locking the state, to block readers as briefly as possible.
        let mut decoded = Vec::with_capacity(entries.len());
        for entry in entries {
            decoded.push(self.decode(entry)?);
        }
        let mut replies = Vec::with_capacity(decoded.len());
        let mut batches: Vec<Arc<Batch>> = Vec::with_capacity(decoded.len());
        let now = self.now().as_millis() as u64;
        let shared = self.shared.clone();
        let mut state = shared.state_mut();
        for Decoded { position, id, payload } in decoded {
            match payload {
                Payload::Empty => state.skip(position),
                Payload::Members(members) => {
                    state.set_members(position, members);
                    replies.extend(id.map(|id| (id, Ok(CommandOutput::Done))));
                }
                Payload::Proposal(Proposal { proposed_at: log_time, command }) => {
                    // Keep the history's time monotonic if a clock is set back.
                    self.log_time = self.log_time.max(log_time);
                    let Applied { result, batch } = state.apply(position, self.log_time, &command);
                    self.track_lease(&command, &result, now);
                    replies.extend(id.map(|id| (id, result)));
                    batches.extend(batch);
                }
            }
        }
        let trimmed = self.trim(&mut state, self.log_time);
        self.shared.gauges.set_usage(&state);
        drop(state);
        self.applied_index = last;
        self.notify_checkpointer(&trimmed.changes, trimmed.base);
        let wakeups = self.shared.hub.dispatch(&batches);
        for (id, result) in replies {
            self.proposals.complete(id, result.map_err(Error::from));
        }
        wakeups.wake();
        self.expire_events(trimmed.expired_revision);
        Ok(())
    }

    fn decode(&mut self, entry: Entry) -> Result<Decoded, Error> {
        let position = Position { index: entry.index, term: entry.term };
        let payload = match entry::decode(&entry)? {
            EntryPayload::Empty => Payload::Empty,
            EntryPayload::Proposal(proposal) => Payload::Proposal(proposal),
            EntryPayload::ConfChange(change) => Payload::Members(self.apply_conf_change(&change)?),
        };
        // See `CONTEXT_BYTES` for the layout.
        let proposer = entry.context.get(..8);
        let is_local = proposer == Some(&self.node.raft.id.to_le_bytes()[..]);
        self.commit_is_awaited |= proposer.is_some() && !is_local;
        let id = entry.context.get(8..16).filter(|_| is_local).and_then(|bytes| bytes.try_into().ok());
        Ok(Decoded { position, id: id.map(u64::from_le_bytes), payload })
    }

    fn track_lease(&mut self, command: &Command, result: &Result<CommandOutput, ApplyError>, now: u64) {
        if self.role != StateRole::Leader {
            return;
        }
        match (command, result) {
            (Command::LeaseGrant { .. } | Command::LeaseKeepAlive { .. }, Ok(CommandOutput::Lease { id, ttl_ms })) => {
                self.leases.set(*id, now.saturating_add(*ttl_ms));
            }
            (Command::LeaseRevoke { id }, _) => self.leases.remove(*id),
            (
                Command::LeaseGrant { .. } | Command::LeaseKeepAlive { .. },
                Ok(CommandOutput::Txn(_) | CommandOutput::Done) | Err(_),
            )
            | (Command::Txn(_) | Command::Compact { .. }, _) => {}
        }
    }

    /// Restarts every lease's TTL. Called on becoming the leader.
    pub(super) fn start_leases(&mut self) {
        let now = self.now().as_millis() as u64;
        for (id, ttl_ms) in self.shared.state().leases() {
            self.leases.set(id, now.saturating_add(ttl_ms));
        }
    }

    /// Trims the history by age, even when there are no writes.
    pub(super) fn trim_by_age(&mut self) {
        let log_time = self.log_time.max(self.now.unix_ms);
        if !self.shared.state().needs_trim(&self.limits, log_time) {
            return;
        }
        let shared = self.shared.clone();
        let mut state = shared.state_mut();
        let trimmed = self.trim(&mut state, log_time);
        self.shared.gauges.set_usage(&state);
        drop(state);
        self.notify_checkpointer(&trimmed.changes, trimmed.base);
        self.expire_events(trimmed.expired_revision);
    }

    /// Trims the history to its limits at `log_time`.
    fn trim(&self, state: &mut State, log_time: u64) -> Trimmed {
        let mut trimmed = Trimmed::default();
        if state.needs_trim(&self.limits, log_time) {
            trimmed.changes = state.trim(&self.limits, log_time);
            let log_growth = self.shared.gauges.log_size().saturating_sub(self.log_bytes_compacted);
            let may_start = self.may_snapshot() && state.base().position.index >= self.scrub.index;
            let due =
                may_start && log_growth > self.sizes.compact_after_bytes.max(COMPACTION_RATIO * self.snapshot_bytes);
            trimmed.base = due.then(|| state.deferred_base_image());
        }
        trimmed.expired_revision = state.oldest_event() - 1;
        trimmed
    }

    /// Passes trimmed changes to the checkpointer, and starts a snapshot if one is due.
    fn notify_checkpointer(&mut self, changes: &[Change], base: Option<DeferredImage>) {
        self.checkpointer.record_trimmed(changes);
        if let Some(base) = base {
            self.snapshot_in_progress = true;
            self.checkpointer.snapshot(base, self.log_time);
        }
    }

    /// Tells the watch hub that events up to this revision are gone.
    fn expire_events(&self, expired_revision: Revision) {
        if expired_revision > self.shared.hub.expired() {
            self.shared.hub.expire(expired_revision);
        }
    }
}

#[derive(Default)]
struct Trimmed {
    changes: Vec<Change>,
    expired_revision: Revision,
    /// The state just before the remaining history, if a snapshot of it is due.
    base: Option<DeferredImage>,
}

struct Decoded {
    position: Position,
    /// The proposal number, if this member proposed the entry.
    id: Option<u64>,
    payload: Payload,
}

enum Payload {
    Empty,
    Proposal(Proposal),
    Members(Members),
}
