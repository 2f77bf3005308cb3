//! The simulation's event loop: runs the next due event and schedules its consequences.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use fastrand::Rng;
use parking_lot::Mutex;
use raft::eraftpb::{Message, MessageType};

use super::{
    check::{self, Archive},
    clients::Clients,
    faults::InjectedBug,
};
use crate::{
    Error, Revision,
    disk::memory::MemoryDisk,
    input::Input,
    mvcc::{Limits, Members, State},
    peer_message::{OutgoingSnapshot, Transport},
    queue::Queue,
    raft::{
        LogSizes, MemberParts,
        checkpointer::{self, Checkpointer},
        driver::{Driver, Now, StepOutcome},
        startup::{Member, assemble},
        writer::{self, Writer},
    },
    shared::Shared,
    snapshot::SnapshotReceiver,
};

/// Microseconds since the start of the simulation.
pub type Time = u64;
pub const MS: Time = 1000;
pub const SECOND: Time = 1000 * MS;
/// How long clients and faults are active, and how long the cluster then has to converge.
const FAULT_PHASE: Time = 40 * SECOND;
const CONVERGENCE_TIMEOUT: Time = 60 * SECOND;
/// The Unix time at the start.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// The parameters of a run, derived from its seed.
pub struct Plan {
    pub seed: u64,
    pub members: u64,
    pub injected_bug: Option<InjectedBug>,
}

impl Plan {
    pub fn of(seed: u64, injected_bug: Option<InjectedBug>) -> Plan {
        // The arbitrary constant makes this choice independent of the run's own random numbers.
        let members = [1, 3, 3, 3, 5][Rng::with_seed(seed ^ 0xd1ce).usize(..5)];
        Plan { seed, members, injected_bug }
    }
}

/// Statistics of a run, to show that it exercised the store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    pub acknowledged_txns: u64,
    pub unknown_outcomes: u64,
    pub reads: u64,
    pub revisions: u64,
    pub watched_batches: u64,
    pub crashes: u64,
    pub leaders: u64,
    pub snapshots: u64,
    pub scrubs: u64,
    pub membership_changes: u64,
}

impl Summary {
    pub fn add(&mut self, other: &Summary) {
        self.acknowledged_txns += other.acknowledged_txns;
        self.unknown_outcomes += other.unknown_outcomes;
        self.reads += other.reads;
        self.revisions += other.revisions;
        self.watched_batches += other.watched_batches;
        self.crashes += other.crashes;
        self.leaders += other.leaders;
        self.snapshots += other.snapshots;
        self.scrubs += other.scrubs;
        self.membership_changes += other.membership_changes;
    }
}

#[derive(Debug)]
pub enum SimEvent {
    Start(u64),
    Step {
        id: u64,
        incarnation: u64,
    },
    /// The disk has completed the jobs of the log writer (`Written`) or the checkpointer (`Checkpointed`).
    Written {
        id: u64,
        incarnation: u64,
    },
    Checkpointed {
        id: u64,
        incarnation: u64,
    },
    Deliver(Box<Message>),
    Client(usize),
    Watcher(usize),
    Fault,
    Heal(super::faults::Heal),
}

/// One member: its disk, and its process if it is running.
pub struct SimMember {
    /// Whether it is an initial member. Others are added later.
    founder: bool,
    pub disk: MemoryDisk,
    pub process: Option<Process>,
    /// Counts the member's starts, so that events scheduled for an earlier process are ignored.
    pub incarnation: u64,
    /// The process is suspended until this time, as by a signal or a hypervisor.
    pub paused_until: Time,
    pub disk_delay: Time,
    pub clock_skew_ms: i64,
}

impl SimMember {
    pub fn new(founder: bool) -> SimMember {
        SimMember {
            founder,
            disk: MemoryDisk::default(),
            process: None,
            incarnation: 0,
            paused_until: 0,
            disk_delay: MS,
            clock_skew_ms: 0,
        }
    }
}

pub struct Process {
    pub driver: Driver,
    pub writer: Writer,
    pub checkpointer: Checkpointer,
    pub inbox: Arc<Queue<Input>>,
    pub shared: Arc<Shared>,
    receiver: Arc<SnapshotReceiver>,
    started: Time,
    next_step: Time,
    /// The jobs in progress on the disk.
    pub writing: Option<Vec<writer::Job>>,
    pub checkpointing: Option<Vec<checkpointer::Job>>,
    /// The revision up to which this member's events have been archived.
    archived: Revision,
    /// The last term in which this process was seen to lead.
    term: u64,
}

pub struct Simulation {
    pub plan: Plan,
    pub rng: Rng,
    pub now: Time,
    /// By due time, then by the order of scheduling, which `scheduled` counts.
    event_queue: BTreeMap<(Time, u64), SimEvent>,
    scheduled: u64,
    pub sim_members: BTreeMap<u64, SimMember>,
    outbox: Arc<Mutex<Vec<Message>>>,
    /// Links (from, to) that drop all messages.
    pub broken_links: BTreeSet<(u64, u64)>,
    /// Percentages of messages.
    pub loss_percent: u64,
    pub duplicate_percent: u64,
    pub max_delay: Time,
    /// The events of every revision that any member has applied, against which members and clients are checked.
    pub archive: Archive,
    /// The state's digest by log index, from the first member that reached it.
    digests: HashMap<u64, u64>,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The highest log index that any member has applied, and the membership at that index.
    pub members: (u64, Members),
    /// The highest member ID so far. IDs are never reused.
    pub newest_id: u64,
    /// Every ID that has been a voter or a learner.
    ever_members: BTreeSet<u64>,
    pub clients: Clients,
    pub summary: Summary,
}

/// A member's simulated transport.
struct SimTransport(Arc<Mutex<Vec<Message>>>);

impl Transport for SimTransport {
    fn send(&mut self, message: Message) {
        self.0.lock().push(message);
    }

    fn send_snapshot(&mut self, snapshot: OutgoingSnapshot) {
        self.send(snapshot.into_message());
    }
}

impl Simulation {
    pub fn new(plan: Plan) -> Simulation {
        let mut rng = Rng::with_seed(plan.seed);
        let slots = (1..=plan.members).map(|id| (id, SimMember::new(true))).collect();
        let (loss_percent, duplicate_percent) = (rng.u64(..3) * rng.u64(..10), rng.u64(..2) * rng.u64(..10));
        Simulation {
            clients: Clients::new(&mut rng),
            rng,
            now: 0,
            event_queue: BTreeMap::new(),
            scheduled: 0,
            sim_members: slots,
            outbox: Arc::default(),
            broken_links: BTreeSet::new(),
            loss_percent,
            duplicate_percent,
            max_delay: 5 * MS,
            archive: Archive::default(),
            digests: HashMap::new(),
            leaders: BTreeMap::new(),
            members: (0, Members::default()),
            newest_id: plan.members,
            ever_members: BTreeSet::new(),
            summary: Summary::default(),
            plan,
        }
    }

    pub fn run(mut self) -> Result<Summary, String> {
        for id in 1..=self.plan.members {
            self.schedule(0, SimEvent::Start(id));
        }
        for client in 0..self.clients.count() {
            self.schedule(SECOND, SimEvent::Client(client));
        }
        for watcher in 0..self.clients.watchers() {
            self.schedule(SECOND, SimEvent::Watcher(watcher));
        }
        self.schedule(2 * SECOND, SimEvent::Fault);
        while self.now < FAULT_PHASE {
            self.step()?;
        }
        self.heal_all();
        let deadline = self.now + CONVERGENCE_TIMEOUT;
        while !self.has_converged() {
            if self.now > deadline {
                return Err(format!("the cluster did not converge: {}", self.describe()));
            }
            self.step()?;
        }
        // Keep only current members: a watcher on one that was removed or never added could wait forever.
        let members = &self.members.1;
        self.sim_members.retain(|id, _| members.voters.contains(id) || members.learners.contains(id));
        self.finish_watchers()?;
        self.summary.revisions = self.archive.newest();
        self.summary.leaders = self.leaders.len() as u64;
        self.clients.count_into(&mut self.summary);
        check::history(&self.archive, self.clients.history())?;
        check::watches(&self.archive, self.clients.watches())?;
        Ok(self.summary)
    }

    pub fn schedule(&mut self, delay: Time, event: SimEvent) {
        self.scheduled += 1;
        self.event_queue.insert((self.now + delay, self.scheduled), event);
    }

    fn step(&mut self) -> Result<(), String> {
        let ((time, _), event) = self.event_queue.pop_first().ok_or("the event queue is empty")?;
        self.now = time;
        match event {
            SimEvent::Start(id) => self.start(id),
            SimEvent::Step { id, incarnation } => self.step_member(id, incarnation),
            SimEvent::Written { id, incarnation } => {
                if let Some(live) = self.live(id, incarnation)
                    && let Some(jobs) = live.writing.take()
                {
                    let _ = live.writer.process(jobs);
                    self.wake(id);
                }
                Ok(())
            }
            SimEvent::Checkpointed { id, incarnation } => {
                if let Some(live) = self.live(id, incarnation)
                    && let Some(jobs) = live.checkpointing.take()
                {
                    self.summary.snapshots +=
                        jobs.iter().filter(|job| matches!(job, checkpointer::Job::Snapshot { .. })).count() as u64;
                    self.summary.scrubs +=
                        jobs.iter().filter(|job| matches!(job, checkpointer::Job::Scrub(_))).count() as u64;
                    if let Some(live) = self.live(id, incarnation) {
                        let _ = live.checkpointer.process(jobs);
                    }
                    self.wake(id);
                }
                Ok(())
            }
            SimEvent::Deliver(message) => {
                let to = message.to;
                if !self.broken_links.contains(&(message.from, to))
                    && let Some(live) = self.sim_members.get_mut(&to).and_then(|slot| slot.process.as_mut())
                    // A failing disk loses a snapshot.
                    && let Ok(input) = live.receiver.input_for(*message)
                {
                    live.inbox.push(input);
                    self.wake(to);
                }
                Ok(())
            }
            SimEvent::Client(client) => {
                if self.now < FAULT_PHASE {
                    self.client(client);
                }
                Ok(())
            }
            SimEvent::Watcher(watcher) => self.watch(watcher),
            SimEvent::Fault => {
                if self.now < FAULT_PHASE {
                    self.fault();
                }
                Ok(())
            }
            SimEvent::Heal(heal) => {
                self.heal(heal);
                Ok(())
            }
        }
    }

    fn live(&mut self, id: u64, incarnation: u64) -> Option<&mut Process> {
        self.sim_members.get_mut(&id).filter(|slot| slot.incarnation == incarnation)?.process.as_mut()
    }

    fn start(&mut self, id: u64) -> Result<(), String> {
        let seed = self.rng.u64(..u64::MAX >> 16) << 8 | id;
        let (members, now, outbox) = (self.plan.members, self.now, self.outbox.clone());
        let Some(slot) = self.sim_members.get_mut(&id).filter(|slot| slot.process.is_none()) else { return Ok(()) };
        let limits = Limits { revisions: 40, age_ms: u64::MAX / 8, bytes: 1 << 20 };
        let parts = MemberParts {
            voters: if slot.founder { (1..=members).collect() } else { Vec::new() },
            transport: Box::new(SimTransport(outbox)),
            sizes: LogSizes {
                segment_bytes: 16 << 10,
                compact_after_bytes: 16 << 10,
                tail_bytes: 6 << 10,
                spare_segments: 1,
            },
            ..MemberParts::on_disk(id, limits, Arc::new(slot.disk.clone()))
        };
        let Member { mut driver, writer, checkpointer, started } = match assemble(parts, seed) {
            Ok(member) => member,
            Err(Error::Disk { .. }) if slot.disk.is_failing() => {
                self.power_cut(id);
                return Ok(());
            }
            Err(error) => return Err(format!("member {id} cannot start: {error}")),
        };
        driver.start().map_err(|error| format!("member {id} cannot start its driver: {error}"))?;
        let archived = started.shared.state().oldest();
        slot.incarnation += 1;
        slot.process = Some(Process {
            driver,
            writer,
            checkpointer,
            inbox: started.inbox,
            shared: started.shared,
            receiver: started.receiver,
            started: now,
            next_step: now,
            writing: None,
            checkpointing: None,
            archived,
            term: 0,
        });
        let incarnation = slot.incarnation;
        self.schedule(0, SimEvent::Step { id, incarnation });
        Ok(())
    }

    /// Schedules a step because the member has new input.
    pub fn wake(&mut self, id: u64) {
        let now = self.now;
        let Some(slot) = self.sim_members.get_mut(&id) else { return };
        let incarnation = slot.incarnation;
        let Some(live) = slot.process.as_mut().filter(|live| live.next_step > now) else { return };
        live.next_step = now;
        self.schedule(0, SimEvent::Step { id, incarnation });
    }

    fn step_member(&mut self, id: u64, incarnation: u64) -> Result<(), String> {
        let now = self.now;
        let Some(slot) = self.sim_members.get_mut(&id).filter(|slot| slot.incarnation == incarnation) else {
            return Ok(());
        };
        let Some(live) = slot.process.as_mut().filter(|live| live.next_step == now) else { return Ok(()) };
        if slot.paused_until > now {
            live.next_step = slot.paused_until;
            let pause = slot.paused_until - now;
            self.schedule(pause, SimEvent::Step { id, incarnation });
            return Ok(());
        }
        let time = Now {
            since_start: Duration::from_micros(now - live.started),
            unix_ms: (EPOCH_MS + now / 1000).saturating_add_signed(slot.clock_skew_ms),
        };
        let inputs = live.inbox.take(Duration::ZERO);
        match live.driver.step(time, inputs) {
            Ok(_) if live.driver.is_fenced() => return Err(format!("member {id} lost acknowledged entries")),
            Ok(StepOutcome::Wait(wait)) => {
                let wait = wait.as_micros() as Time + 1;
                live.next_step = now + wait;
                self.schedule(wait, SimEvent::Step { id, incarnation });
            }
            Ok(StepOutcome::Stopped) => return Err(format!("member {id} stopped unexpectedly")),
            Err(error) => return self.handle_exit(id, &error),
        }
        self.start_disk_jobs(id, incarnation);
        self.archive(id)?;
        self.collect_responses();
        self.send();
        Ok(())
    }

    /// Handles a member's exit. Only a disk failure is a valid reason.
    fn handle_exit(&mut self, id: u64, error: &Error) -> Result<(), String> {
        if !matches!(error, Error::Disk { .. }) {
            return Err(format!("member {id} ended: {error}"));
        }
        self.send();
        self.power_cut(id);
        Ok(())
    }

    /// Starts the disk jobs that the driver has queued.
    fn start_disk_jobs(&mut self, id: u64, incarnation: u64) {
        let acknowledges_early = self.plan.injected_bug == Some(InjectedBug::AcknowledgeBeforeSync);
        let Some(slot) = self.sim_members.get_mut(&id) else { return };
        let delay = slot.disk_delay / 2 + self.rng.u64(..slot.disk_delay + 1);
        let Some(live) = slot.process.as_mut() else { return };
        let (mut has_log_jobs, mut has_checkpoint_jobs) = (false, false);
        if live.writing.is_none() {
            let mut jobs = live.writer.jobs.take(Duration::ZERO);
            has_log_jobs = !jobs.is_empty();
            if acknowledges_early {
                super::faults::acknowledge_early(&mut jobs, &live.inbox);
            }
            live.writing = has_log_jobs.then_some(jobs);
        }
        if live.checkpointing.is_none() {
            let jobs = live.checkpointer.jobs.take(Duration::ZERO);
            has_checkpoint_jobs = !jobs.is_empty();
            live.checkpointing = has_checkpoint_jobs.then_some(jobs);
        }
        if has_log_jobs {
            self.schedule(delay, SimEvent::Written { id, incarnation });
        }
        if has_checkpoint_jobs {
            self.schedule(2 * delay, SimEvent::Checkpointed { id, incarnation });
        }
        if acknowledges_early && has_log_jobs {
            self.wake(id);
        }
    }

    fn send(&mut self) {
        let messages = std::mem::take(&mut *self.outbox.lock());
        for mut message in messages {
            self.tamper(&mut message);
            if self.rng.u64(..100) < self.loss_percent {
                continue;
            }
            // Never duplicate a forwarded proposal: the real transport does not.
            let duplicate_percent = match (message.get_msg_type(), self.plan.injected_bug) {
                (MessageType::MsgPropose, Some(InjectedBug::RepeatProposals)) => 50,
                (MessageType::MsgPropose, _) => 0,
                _ => self.duplicate_percent,
            };
            if self.rng.u64(..100) < duplicate_percent {
                let delay = self.delay();
                self.schedule(delay, SimEvent::Deliver(Box::new(message.clone())));
            }
            let delay = self.delay();
            self.schedule(delay, SimEvent::Deliver(Box::new(message)));
        }
    }

    /// Returns a message delay. A few messages are very late, which reorders them.
    fn delay(&mut self) -> Time {
        let late = self.rng.u64(..20) == 0;
        100 + self.rng.u64(..if late { 20 * self.max_delay } else { self.max_delay })
    }

    /// Archives what a member has applied, and compares it with other members at the same index.
    fn archive(&mut self, id: u64) -> Result<(), String> {
        let Some(live) = self.sim_members.get_mut(&id).and_then(|slot| slot.process.as_mut()) else { return Ok(()) };
        let state = live.shared.state();
        live.archived = live.archived.max(state.oldest());
        for batch in state.batches_after(live.archived) {
            self.archive.add(batch).map_err(|violation| format!("member {id}: {violation}"))?;
        }
        if state.revision() < live.archived {
            return Err(format!("member {id} went back from revision {} to {}", live.archived, state.revision()));
        }
        live.archived = state.revision();
        let (index, digest) = (state.position().index, digest(&state));
        if index > self.members.0 {
            self.members = (index, state.members().clone());
            self.ever_members.extend(state.members().voters.iter().chain(&state.members().learners));
        }
        drop(state);
        if let Some(other) = self.digests.insert(index, digest)
            && other != digest
        {
            return Err(format!("member {id} diverged from another member at index {index}"));
        }
        let (leader, term) = (live.shared.gauges.leader(), live.shared.gauges.term());
        if leader == id && term != live.term {
            live.term = term;
            // A single member may win the same term twice if it crashed before persisting it.
            if let Some(other) = self.leaders.insert(term, id).filter(|&other| other != id) {
                return Err(format!("term {term} has two leaders, {other} and {id}"));
            }
        }
        Ok(())
    }

    /// Returns the removed members.
    pub fn removed(&self) -> Vec<u64> {
        let members = &self.members.1;
        let is_removed = |id: &&u64| !members.voters.contains(id) && !members.learners.contains(id);
        self.ever_members.iter().filter(is_removed).copied().collect()
    }

    /// Whether a quorum of voters has reached the highest applied index, and so knows the latest membership.
    pub fn quorum_knows_membership(&self) -> bool {
        let (index, members) = &self.members;
        let has_applied = |id: &&u64| {
            let live = self.sim_members.get(id).and_then(|slot| slot.process.as_ref());
            live.is_some_and(|live| live.shared.state().position().index >= *index)
        };
        members.voters.iter().filter(has_applied).count() * 2 > members.voters.len()
    }

    fn has_converged(&mut self) -> bool {
        self.collect_responses();
        let members = &self.members.1;
        let mut positions = members.voters.iter().chain(&members.learners).map(|id| {
            let live = self.sim_members.get(id)?.process.as_ref()?;
            let idle = live.writing.is_none() && live.checkpointing.is_none();
            let (position, revision) = (live.shared.state().position(), live.shared.state().revision());
            idle.then(|| (position, revision, live.shared.gauges.leader()))
        });
        let first = positions.next().flatten();
        // The members must have every revision that any of them ever applied.
        first.is_some_and(|(_, revision, leader)| leader != 0 && revision == self.archive.newest())
            && positions.all(|other_position| other_position == first)
            && self.clients.are_idle()
            && self.archive.newest() >= self.clients.newest_acknowledged()
    }

    fn describe(&self) -> String {
        let slots = self.sim_members.iter().map(|(id, slot)| match &slot.process {
            Some(live) => format!(
                "{id}: {:?}, revision {}, leader {}, writing: {}, checkpointing: {}",
                live.shared.state().position(),
                live.shared.state().revision(),
                live.shared.gauges.leader(),
                live.writing.is_some(),
                live.checkpointing.is_some()
            ),
            None => format!("{id}: down"),
        });
        let (members, newest) = (&self.members.1, self.archive.newest());
        let idle = self.clients.are_idle();
        format!("{}; {members:?}; newest revision {newest}, clients idle: {idle}", slots.collect::<Vec<_>>().join("; "))
    }
}

/// Hashes the parts of the state that must be identical on all members.
fn digest(state: &State) -> u64 {
    let mut crc = crc32fast::Hasher::new();
    let mut sum = state.revision().wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for kv in state.snapshot().range(b""..b"") {
        crc.update(&kv.key);
        crc.update(&kv.value);
        for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease.map_or(0, |lease| lease.0)] {
            sum = (sum ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            sum ^= sum >> 29;
        }
    }
    for (id, ttl) in state.leases() {
        sum = (sum ^ id.0 ^ ttl.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
    sum ^ u64::from(crc.finalize())
}
