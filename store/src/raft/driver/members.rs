//! Membership changes and leadership transfer.

use std::time::Duration;

use raft::{
    StateRole,
    eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType},
};
use tokio::sync::oneshot;

use super::{
    CONTEXT_BYTES, Driver, INACTIVE_AFTER, MAX_PROMOTION_LAG, SLOW_DISK_COOLDOWN, SLOW_DISK_THRESHOLD, put_context,
};
use crate::{
    Error, MemberChange, Membership,
    input::Waiter,
    mvcc::{CommandOutput, Members},
    raft::entry::parse,
};

impl Driver {
    /// Whether this member is the only one, learners included.
    pub fn is_single(&self) -> bool {
        let mut members = self.node.raft.prs().iter();
        members.next().is_some_and(|(&id, _)| id == self.node.raft.id) && members.next().is_none()
    }

    /// Transfers leadership to the most up-to-date active voter, which avoids waiting for an election timeout.
    pub(super) fn transfer_leadership(&mut self) {
        if self.role != StateRole::Leader {
            return;
        }
        let raft = &self.node.raft;
        let voters = self.shared.state().members().voters.clone();
        let others = voters.into_iter().filter(|&id| id != raft.id);
        let active_voters =
            others.filter_map(|id| Some((raft.prs().get(id)?, id))).filter(|(progress, _)| progress.recent_active);
        if let Some((_, next)) = active_voters.max_by_key(|(progress, _)| progress.matched) {
            self.node.transfer_leader(next);
        }
    }

    /// Proposes a membership change. Only the leader can, and only one at a time.
    pub(super) fn change_membership(
        &mut self,
        change: MemberChange,
        reply_to: oneshot::Sender<Result<CommandOutput, Error>>,
    ) {
        let waiter = Waiter { operation: "membership change", reply_to, permit: None };
        let number = self.proposals.add(self.now(), waiter);
        if let Err(error) = self.propose_change(number, change) {
            self.proposals.complete(number, Err(error));
        }
    }

    fn propose_change(&mut self, number: u64, change: MemberChange) -> Result<(), Error> {
        // Reject the change here if this member is not the leader or another change is pending. With one pending,
        // raft-rs would silently replace the new change with an empty entry.
        if self.role != StateRole::Leader || self.node.raft.has_pending_conf() {
            return Err(Error::Unavailable);
        }
        let members = self.shared.state().members().clone();
        let reject = |reason: String| Err(Error::InvalidChange { reason });
        let (id, kind) = match change {
            MemberChange::AddLearner(id) if members.voters.contains(&id) || members.learners.contains(&id) => {
                return reject(format!("member {id} is already in the cluster"));
            }
            MemberChange::AddLearner(id) => (id, ConfChangeType::AddLearnerNode),
            MemberChange::Promote(id) if !members.learners.contains(&id) => {
                return reject(format!("member {id} is not a learner"));
            }
            MemberChange::Promote(id) => {
                let log = &self.node.raft.raft_log;
                let matched = self.node.raft.prs().get(id).map_or(0, |progress| progress.matched);
                // A learner that has acknowledged nothing may not be running.
                if matched == 0 || matched + MAX_PROMOTION_LAG < log.committed {
                    return reject(format!("member {id} has {matched} of {} log entries so far", log.committed));
                }
                (id, ConfChangeType::AddNode)
            }
            MemberChange::Remove(id) if members.voters[..] == [id] => {
                return reject(format!("member {id} is the last voter"));
            }
            MemberChange::Remove(id) if !members.voters.contains(&id) && !members.learners.contains(&id) => {
                return reject(format!("member {id} is not in the cluster"));
            }
            MemberChange::Remove(id) if id == self.node.raft.id => {
                // A removed leader could keep leading. Transfer leadership, so that the next leader removes this
                // member.
                self.transfer_leadership();
                return Err(Error::Unavailable);
            }
            MemberChange::Remove(id) if self.would_lose_quorum(&members, id) => {
                return reject(format!(
                    "removing member {id} would lose quorum: too many of the remaining voters are unreachable"
                ));
            }
            MemberChange::Remove(id) => (id, ConfChangeType::RemoveNode),
        };
        let single = ConfChangeSingle { change_type: kind, node_id: id, ..ConfChangeSingle::default() };
        let change = ConfChangeV2 { changes: vec![single].into(), ..ConfChangeV2::default() };
        let mut context = Vec::with_capacity(CONTEXT_BYTES);
        put_context(&mut context, self.node.raft.id, number);
        self.node.propose_conf_change(context, change).map_err(|_| Error::Unavailable)
    }

    /// Whether removing `id` would leave the active voters without a quorum.
    fn would_lose_quorum(&self, members: &Members, id: u64) -> bool {
        let remaining: Vec<u64> = members.voters.iter().copied().filter(|&voter| voter != id).collect();
        let is_available = |voter: &&u64| **voter == self.node.raft.id || self.is_active(**voter);
        members.voters.contains(&id) && remaining.iter().filter(is_available).count() * 2 <= remaining.len()
    }

    /// Whether a member was active recently.
    fn is_active(&self, id: u64) -> bool {
        self.last_active.get(&id).is_some_and(|last_active| *last_active + INACTIVE_AFTER > self.now())
    }

    /// On the leader, records which members are active, and transfers leadership if the local disk is slow.
    pub(super) fn check_leader_health(&mut self, now: Duration) {
        if self.role != StateRole::Leader {
            self.last_active.clear();
            return;
        }
        let raft = &self.node.raft;
        for (&id, _) in raft.prs().iter().filter(|(id, progress)| **id != raft.id && progress.recent_active) {
            self.last_active.insert(id, now);
        }
        let slow = self.writes_in_flight.front().is_some_and(|(_, since)| *since + SLOW_DISK_THRESHOLD < now);
        let cooled_down = self.last_slow_transfer.is_none_or(|last| last + SLOW_DISK_COOLDOWN < now);
        if slow && cooled_down && raft.lead_transferee.is_none() && self.stop.is_none() {
            tracing::warn!("disk is slow; transferring leadership");
            self.last_slow_transfer = Some(now);
            self.transfer_leadership();
        }
    }

    /// Publishes the current membership to subscribers.
    pub(super) fn publish_membership(&self) {
        let state = self.shared.state();
        let Members { voters, learners, .. } = state.members();
        let active = || voters.iter().chain(learners).copied().filter(|&id| self.is_active(id));
        self.shared.membership.send_if_modified(|published| {
            // This runs on every step and rarely changes anything, so compare before copying.
            let is_unchanged = published.leader_id == self.leader
                && published.voters == *voters
                && published.learners == *learners
                && active().eq(published.active.iter().copied());
            if !is_unchanged {
                *published = Membership {
                    member_id: self.node.raft.id,
                    leader_id: self.leader,
                    voters: voters.clone(),
                    learners: learners.clone(),
                    active: active().collect(),
                };
            }
            !is_unchanged
        });
    }

    /// Whether `entry` removes this leader before a quorum of the others knows that it is committed. Once it is applied
    /// this member stops telling them, and without its vote they could not elect a new leader.
    pub(super) fn must_delay_own_removal(&self, entry: &Entry) -> bool {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader || entry.entry_type != EntryType::EntryConfChangeV2 {
            return false;
        }
        let removes_self =
            |change: &ConfChangeSingle| change.node_id == raft.id && change.change_type == ConfChangeType::RemoveNode;
        if !parse::<ConfChangeV2>(&entry.data).is_ok_and(|change| change.changes.iter().any(removes_self)) {
            return false;
        }
        let voters = raft.prs().conf().voters().ids();
        let others: Vec<u64> = voters.iter().filter(|&id| id != raft.id).collect();
        let knows_commit = |id: &&u64| raft.prs().get(**id).is_some_and(|other| other.committed_index >= entry.index);
        others.iter().filter(knows_commit).count() * 2 <= others.len()
    }

    pub(super) fn apply_conf_change(&mut self, change: &ConfChangeV2) -> Result<Members, Error> {
        let members = self.node.apply_conf_change(change).map(Members::from).map_err(|error| Error::raft(&error))?;
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Leader && raft.prs().get(raft.id).is_none() {
            // An earlier leader proposed removing this member. Step down: raft-rs would keep it leading, and panic when
            // it looks up its own progress.
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
        Ok(members)
    }
}
