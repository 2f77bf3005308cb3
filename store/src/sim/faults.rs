//! Random faults, and deliberate bugs that test the simulation itself.

use raft::eraftpb::{Message, MessageType};

use tokio::sync::oneshot;

use super::simulation::{MS, SECOND, SimEvent, SimMember, Simulation, Time};
use crate::{MemberChange, disk::memory::MemoryDisk, input::Input, queue::Queue, raft::writer, snapshot};

/// Member IDs are below this.
const MAX_MEMBERS: u64 = 12;

/// A deliberate bug, injected at an interface so that the store's code is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedBug {
    /// The disk reports syncs without persisting.
    SkipSyncs,
    /// The log reports a batch as durable before it is written.
    AcknowledgeBeforeSync,
    /// The leader receives a forged acknowledgement from a follower.
    AcknowledgeBeforeQuorum,
    /// Reads are not confirmed by a majority.
    ReadWithoutConfirming,
    /// The network delivers proposals twice.
    RepeatProposals,
    /// A snapshot in transit contains a deleted key.
    DropDeleteInSnapshot,
    /// A watcher occasionally misses a batch.
    SkipWatchedBatch,
    /// A voter restarts with an empty disk.
    ForgetEverything,
}

impl InjectedBug {
    pub const ALL: [InjectedBug; 8] = [
        InjectedBug::SkipSyncs,
        InjectedBug::AcknowledgeBeforeSync,
        InjectedBug::AcknowledgeBeforeQuorum,
        InjectedBug::ReadWithoutConfirming,
        InjectedBug::RepeatProposals,
        InjectedBug::DropDeleteInSnapshot,
        InjectedBug::SkipWatchedBatch,
        InjectedBug::ForgetEverything,
    ];
}

/// Reports log writes as persisted before they run.
pub fn acknowledge_early(jobs: &mut [writer::Job], inbox: &Queue<Input>) {
    for job in jobs {
        if let writer::Job::Write { number, messages, .. } = job {
            inbox.push(Input::Persisted { number: *number, messages: std::mem::take(messages) });
        }
    }
}

/// A fault to heal after a delay.
#[derive(Debug)]
pub enum Heal {
    Links(Vec<(u64, u64)>),
    Network,
    /// The slow disk of the member with this ID.
    Disk(u64),
}

impl Simulation {
    /// Injects a fault and schedules the next.
    pub fn fault(&mut self) {
        let ids: Vec<u64> = self.sim_members.keys().copied().collect();
        let id = ids[self.rng.usize(..ids.len())];
        let duration = 50 * MS + self.rng.u64(..4 * SECOND);
        match self.rng.u64(..16) {
            0 | 1 => self.power_cut(id),
            2 => self.kill(id),
            3 => ids.iter().for_each(|&id| self.power_cut(id)),
            4 => {
                // A symmetric partition.
                let split = self.rng.u64(..1 << MAX_MEMBERS);
                let in_first_half = |id: u64| split >> id & 1 == 1;
                let links = pairs(&ids).filter(|&(from, to)| in_first_half(from) != in_first_half(to)).collect();
                self.cut_links(links, duration);
            }
            5 => {
                // One direction only.
                let links = pairs(&ids).filter(|&(from, _)| from == id).collect();
                self.cut_links(links, duration);
            }
            6 => {
                // A ring: some members reach each other only through a third.
                let next = |id: u64| id % ids.len() as u64 + 1;
                let links = pairs(&ids).filter(|&(from, to)| next(from) != to && next(to) != from).collect();
                self.cut_links(links, duration);
            }
            7 => {
                self.loss_percent = self.rng.u64(..60);
                self.duplicate_percent = self.rng.u64(..30);
                self.max_delay = 5 * MS + self.rng.u64(..300 * MS);
                self.schedule(duration, SimEvent::Heal(Heal::Network));
            }
            8 => {
                let until = self.now + duration;
                if let Some(slot) = self.sim_members.get_mut(&id) {
                    slot.paused_until = until;
                }
            }
            9 => {
                let delay = 10 * MS + self.rng.u64(..600 * MS);
                if let Some(slot) = self.sim_members.get_mut(&id) {
                    slot.disk_delay = delay;
                }
                self.schedule(duration, SimEvent::Heal(Heal::Disk(id)));
            }
            10 => {
                let operations = self.rng.u64(..30);
                if self.sim_members[&id].process.is_some() {
                    self.sim_members[&id].disk.fail_after(operations);
                }
            }
            11 | 12 => self.change_members(),
            13 | 14 => self.scrub(id),
            _ => {
                let hours = self.rng.i64(-2..=2);
                if let Some(slot) = self.sim_members.get_mut(&id) {
                    slot.clock_skew_ms = hours * 3_600_000 + hours;
                }
            }
        }
        let pause = 100 * MS + self.rng.u64(..3 * SECOND);
        self.schedule(pause, SimEvent::Fault);
    }

    /// Starts a scrub, and sometimes fails the disk during it.
    fn scrub(&mut self, id: u64) {
        let Some(live) = &self.sim_members[&id].process else { return };
        live.inbox.push(Input::Scrub);
        if self.rng.bool() {
            self.sim_members[&id].disk.fail_after(self.rng.u64(..30));
        }
        self.wake(id);
    }

    /// Asks the leader to add, promote or remove a member.
    fn change_members(&mut self) {
        // Removed members may still be running. Stop them only once the remaining members know of the removal, because
        // until then an election may need them.
        if self.quorum_knows_membership() {
            for id in self.removed() {
                self.sim_members.remove(&id);
            }
        }
        let leader = self.sim_members.iter().find_map(|(&id, slot)| {
            let live = slot.process.as_ref().filter(|live| live.shared.gauges.leader() == id)?;
            let members = live.shared.state().members().clone();
            Some((id, live.inbox.clone(), members))
        });
        let Some((leader, inbox, members)) = leader else { return };
        let change = match (members.learners.first(), self.rng.u64(..4)) {
            (Some(&learner), 0) => MemberChange::Remove(learner),
            (Some(&learner), _) => MemberChange::Promote(learner),
            (None, 0 | 1) if members.voters.len() < 5 && self.newest_id + 1 < MAX_MEMBERS => {
                self.newest_id += 1;
                self.sim_members.insert(self.newest_id, SimMember::new(false));
                self.schedule(0, SimEvent::Start(self.newest_id));
                MemberChange::AddLearner(self.newest_id)
            }
            (None, _) if members.voters.len() > 1 => {
                MemberChange::Remove(members.voters[self.rng.usize(..members.voters.len())])
            }
            (None, _) => return,
        };
        self.summary.membership_changes += 1;
        // The outcome is observed in the state.
        let (reply, _) = oneshot::channel();
        inbox.push(Input::Change { change, reply_to: reply });
        self.wake(leader);
    }

    fn cut_links(&mut self, links: Vec<(u64, u64)>, duration: Time) {
        self.broken_links.extend(links.iter().copied());
        self.schedule(duration, SimEvent::Heal(Heal::Links(links)));
    }

    pub fn heal(&mut self, heal: Heal) {
        match heal {
            Heal::Links(links) => self.broken_links.retain(|link| !links.contains(link)),
            Heal::Network => (self.loss_percent, self.duplicate_percent, self.max_delay) = (0, 0, 5 * MS),
            Heal::Disk(id) => self.sim_members.get_mut(&id).into_iter().for_each(|slot| slot.disk_delay = MS),
        }
    }

    /// Heals all faults and starts all members.
    pub fn heal_all(&mut self) {
        self.broken_links.clear();
        self.heal(Heal::Network);
        let ids: Vec<u64> = self.sim_members.keys().copied().collect();
        for id in ids {
            self.heal(Heal::Disk(id));
            self.sim_members.get_mut(&id).into_iter().for_each(|slot| slot.paused_until = 0);
            if self.sim_members[&id].disk.is_failing() {
                self.power_cut(id);
            }
            self.schedule(0, SimEvent::Start(id));
            self.wake(id);
        }
    }

    /// Cuts the power, possibly during a write, and schedules a restart.
    pub fn power_cut(&mut self, id: u64) {
        let (seed, operations_until_failure) = (self.rng.u64(..1 << 48), self.rng.u64(..8));
        let Some(slot) = self.sim_members.get_mut(&id) else { return };
        if let Some(mut live) = slot.process.take() {
            slot.disk.fail_after(operations_until_failure);
            if let Some(jobs) = live.writing.take() {
                let _ = live.writer.process(jobs);
            }
            if let Some(jobs) = live.checkpointing.take() {
                let _ = live.checkpointer.process(jobs);
            }
        }
        slot.disk = slot.disk.after_power_cut(seed);
        match self.plan.injected_bug {
            Some(InjectedBug::SkipSyncs) => slot.disk.ignore_syncs(),
            Some(InjectedBug::ForgetEverything) => slot.disk = MemoryDisk::default(),
            _ => {}
        }
        self.restart(id);
    }

    /// Kills the process. Its writes survive, synced or not.
    fn kill(&mut self, id: u64) {
        if let Some(slot) = self.sim_members.get_mut(&id) {
            slot.process = None;
        }
        self.restart(id);
    }

    fn restart(&mut self, id: u64) {
        self.summary.crashes += 1;
        let pause = MS + self.rng.u64(..3 * SECOND);
        self.schedule(pause, SimEvent::Start(id));
    }

    /// Applies the injected bug to a message.
    pub fn tamper(&mut self, message: &mut Message) {
        match (self.plan.injected_bug, message.get_msg_type()) {
            (Some(InjectedBug::AcknowledgeBeforeQuorum), MessageType::MsgAppend) if !message.entries.is_empty() => {
                let mut reply =
                    Message { from: message.to, to: message.from, term: message.term, ..Message::default() };
                reply.set_msg_type(MessageType::MsgAppendResponse);
                reply.index = message.index + message.entries.len() as u64;
                self.schedule(100, SimEvent::Deliver(Box::new(reply)));
            }
            (Some(InjectedBug::DropDeleteInSnapshot), MessageType::MsgSnapshot) => {
                let Some(deleted) = self.archive.last_deleted() else { return };
                let Ok(mut image) = snapshot::decode(&message.get_snapshot().data) else { return };
                if deleted.mod_revision <= image.base.revision && !image.map.contains(&deleted.key) {
                    image.map.insert(deleted.clone());
                    message.mut_snapshot().data = snapshot::encode(&image).into();
                }
            }
            _ => {}
        }
    }
}

fn pairs(ids: &[u64]) -> impl Iterator<Item = (u64, u64)> + use<'_> {
    ids.iter().flat_map(|&from| ids.iter().map(move |&to| (from, to))).filter(|(from, to)| from != to)
}
