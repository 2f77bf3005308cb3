//! Owns the Raft node: handles inputs and Readies (here), applies entries (`apply`), changes membership (`members`),
//! installs snapshots (`install`) and removes old values from the disk (`scrub`).
//!
//! It is deterministic. The time and the seed are arguments, so the same code runs under `runner` and in the simulator.
//!
//! A Ready is raft-rs's numbered batch of pending work: entries to persist, messages to send and entries to apply.

mod apply;
mod install;
mod members;
mod revert;
mod scrub;

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::{BufMut, BytesMut};
use raft::{
    RawNode, SnapshotStatus, SoftState, StateRole,
    eraftpb::{Entry, HardState, Message, MessageType},
};
use tokio::sync::oneshot;

use self::scrub::Scrub;
use super::{
    checkpointer,
    pending::{Proposals, Readers},
    storage::RaftStorage,
    tuning::{ELECTION_TICKS, LogSizes, TICK},
    writer,
};
use crate::{
    Error, LeaseId,
    command::{self, Command, Proposal},
    input::{Input, ProposalRequest, StopReply, Waiter},
    lease::LeaseClock,
    log::LogBatch,
    mvcc::Limits,
    peer_message::{OutgoingSnapshot, Transport},
    queue::Queue,
    shared::{Role, Shared},
    snapshot::ReceivedSnapshot,
};

/// The most leases revoked per tick.
const MAX_REVOCATIONS_PER_TICK: usize = 64;
/// The delay before retrying a lease revocation that was not applied.
const LEASE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// A single member has no elections, and ticks only for leases and timeouts.
const SINGLE_MEMBER_TICK: Duration = Duration::from_millis(500);
/// A learner that lags by at most this many entries may be promoted.
const MAX_PROMOTION_LAG: u64 = 1000;
/// A leader whose log write takes longer than this transfers leadership.
const SLOW_DISK_THRESHOLD: Duration = Duration::from_secs(1);
/// The minimum time between such transfers. If all disks are slow, leadership would otherwise rotate to no benefit.
const SLOW_DISK_COOLDOWN: Duration = Duration::from_secs(10);
/// A member that is silent for this long counts as inactive.
const INACTIVE_AFTER: Duration = Duration::from_secs(3);
/// The longest delay before followers learn a new commit index, unless the next append carries it sooner.
const COMMIT_NOTIFY_DELAY: Duration = Duration::from_millis(1);
/// How often a full disk is checked for free space: each check tries to allocate a segment.
const REFILL_INTERVAL: Duration = Duration::from_secs(2);
/// The delay after a snapshot found no space: each attempt encodes the whole state.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long shutdown waits for proposals in flight.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The time of a step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time since this member started.
    pub since_start: Duration,
    /// Milliseconds of unix time, which may jump.
    pub unix_ms: u64,
}

/// The outcome of a step.
#[derive(Debug, PartialEq, Eq)]
pub enum StepOutcome {
    /// Run the next step after this delay, or when inputs arrive.
    Wait(Duration),
    /// A requested shutdown is complete.
    Stopped,
}

pub struct DriverParts {
    pub node: RawNode<RaftStorage>,
    pub shared: Arc<Shared>,
    /// The driver's own inbox, for completion reports.
    pub inbox: Arc<Queue<Input>>,
    /// The log writer's queue. The driver's caller must wake the writer.
    pub log: Arc<Queue<writer::Job>>,
    pub checkpointer: checkpointer::Handle,
    pub transport: Box<dyn Transport>,
    pub limits: Limits,
    pub sizes: LogSizes,
    /// Signalled when `Store::open` may return. A sole voter signals once it leads; a member with peers signals at
    /// once.
    pub opened: oneshot::Sender<()>,
    /// Unique per member and process. It randomizes election timeouts and numbers proposals.
    pub seed: u64,
    /// When the newest applied entry was proposed.
    pub log_time: u64,
}

pub struct Driver {
    node: RawNode<RaftStorage>,
    pub(super) shared: Arc<Shared>,
    inbox: Arc<Queue<Input>>,
    log: Arc<Queue<writer::Job>>,
    checkpointer: checkpointer::Handle,
    transport: Box<dyn Transport>,
    limits: Limits,
    sizes: LogSizes,
    opened: Option<oneshot::Sender<()>>,
    seed: u64,

    proposals: Proposals,
    readers: Readers,
    leases: LeaseClock,
    now: Now,
    next_tick: Duration,
    /// The number of elections started, so that each uses a different timeout.
    elections: u64,
    leader: u64,
    role: StateRole,
    applied_index: u64,
    /// Committed and not yet applied, in order.
    committed_entries: VecDeque<Entry>,
    /// On the leader: the commit index last sent to followers.
    notified_commit: u64,
    /// When to broadcast a newer commit index.
    notify_at: Option<Duration>,
    /// Whether an entry proposed by a follower was just applied. That follower is waiting, so the commit index is
    /// broadcast without delay.
    commit_is_awaited: bool,
    /// On the leader: when each other member was last active.
    last_active: HashMap<u64, Duration>,
    /// When leadership was last transferred because of a slow disk.
    last_slow_transfer: Option<Duration>,
    /// The numbers of the Readies being persisted, with their start times. The oldest one's age reveals a slow disk.
    writes_in_flight: VecDeque<(u64, Duration)>,
    /// Hard states being persisted, by Ready number, and the durable one.
    pending_hard_states: VecDeque<(u64, HardState)>,
    durable_hard_state: HardState,
    /// When the newest applied entry was proposed.
    log_time: u64,
    /// The log's size after the last compaction, and the size of the snapshot written for that compaction.
    log_bytes_compacted: u64,
    snapshot_bytes: u64,
    snapshot_in_progress: bool,
    scrub: Scrub,
    /// The snapshot that Raft has accepted, until the next Ready installs it.
    received_snapshot: Option<ReceivedSnapshot>,
    /// The earliest times for the next snapshot, and for the next attempt to refill the log's reserve.
    next_snapshot: Duration,
    next_refill: Duration,
    /// Once a shutdown is requested: when that was, and where to report its completion.
    stop: Option<(Duration, Option<StopReply>)>,
}

impl Driver {
    pub fn new(parts: DriverParts) -> Driver {
        let DriverParts { node, shared, inbox, log, checkpointer, transport, limits, sizes, opened, seed, log_time } =
            parts;
        let applied = node.raft.raft_log.applied;
        let durable = node.store().hard_state.clone();
        Driver {
            node,
            shared,
            inbox,
            log,
            checkpointer,
            transport,
            limits,
            sizes,
            opened: Some(opened),
            seed,
            proposals: Proposals::new(seed),
            readers: Readers::new(seed),
            leases: LeaseClock::default(),
            now: Now::default(),
            next_tick: TICK,
            elections: 0,
            leader: 0,
            role: StateRole::Follower,
            applied_index: applied,
            committed_entries: VecDeque::new(),
            notified_commit: 0,
            notify_at: None,
            commit_is_awaited: false,
            last_active: HashMap::new(),
            last_slow_transfer: None,
            writes_in_flight: VecDeque::new(),
            pending_hard_states: VecDeque::new(),
            durable_hard_state: durable,
            log_time,
            log_bytes_compacted: 0,
            snapshot_bytes: 0,
            snapshot_in_progress: false,
            scrub: Scrub::default(),
            received_snapshot: None,
            next_snapshot: Duration::ZERO,
            next_refill: Duration::ZERO,
            stop: None,
        }
    }

    /// Prepares for the first step.
    pub fn start(&mut self) -> Result<(), Error> {
        let voters = &self.shared.state().members().voters.clone();
        if voters[..] == [self.node.raft.id] {
            // The only voter need not wait for an election timeout.
            self.node.campaign().map_err(|error| Error::raft(&error))?;
        } else if let Some(opened) = self.opened.take() {
            let _ = opened.send(());
        }
        Ok(())
    }

    /// Handles new inputs and everything that is due at `now`.
    pub fn step(&mut self, now: Now, inputs: Vec<Input>) -> Result<StepOutcome, Error> {
        self.now = now;
        self.take_inputs(inputs)?;
        self.enforce_fence();
        if self.now() >= self.next_tick {
            self.tick();
        }
        self.handle_ready()?;
        if self.notify_commit() {
            self.handle_ready()?;
        }
        self.advance_scrub();
        if self.may_stop() {
            return Ok(StepOutcome::Stopped);
        }
        let due = [self.notify_at, self.readers.due()].into_iter().flatten().fold(self.next_tick, Duration::min);
        Ok(StepOutcome::Wait(due.saturating_sub(self.now())))
    }

    /// Fails all waiting requests and stops the other threads.
    pub fn shut_down(&mut self, error: &Error) {
        self.shared.close(error.clone());
        self.proposals.fail_all(|_| error.clone());
        self.readers.fail_all(error);
        self.log.push(writer::Job::Stop);
        match error {
            Error::Closed => self.checkpointer.stop(self.shared.state().base().clone()),
            _ => self.checkpointer.abandon(),
        }
    }

    pub fn is_leader(&self) -> bool {
        self.role == StateRole::Leader
    }

    /// Takes the channel on which to report that shutdown is complete.
    pub fn take_stop_reply(&mut self) -> Option<StopReply> {
        self.stop.take().and_then(|(_, done)| done)
    }

    fn now(&self) -> Duration {
        self.now.since_start
    }

    /// Whether a received snapshot is still being persisted. Raft must not campaign meanwhile: it would scan the
    /// discarded log for unapplied membership changes.
    fn is_installing(&self) -> bool {
        let log = &self.node.raft.raft_log;
        log.applied + 1 < log.first_index()
    }

    fn may_snapshot(&self) -> bool {
        !self.snapshot_in_progress && self.now() >= self.next_snapshot
    }

    /// Whether a requested shutdown can complete now. If so, also queues the final log write.
    fn may_stop(&mut self) -> bool {
        let Some((stop_requested_at, _)) = &self.stop else { return false };
        let busy = !self.proposals.is_empty() || self.node.raft.lead_transferee.is_some();
        if busy && self.now() < *stop_requested_at + STOP_TIMEOUT {
            return false;
        }
        // The commit index is normally persisted only with other writes. Persist it for the next start.
        let batch = LogBatch { hard_state: Some(self.node.raft.hard_state()), ..LogBatch::default() };
        // This write belongs to no Ready, hence number 0.
        self.log.push(writer::Job::Write { number: 0, write: batch, messages: Vec::new(), snapshot: None });
        true
    }

    fn take_inputs(&mut self, inputs: Vec<Input>) -> Result<(), Error> {
        let (mut proposed, mut failed) = (Vec::new(), Ok(()));
        for input in inputs {
            match input {
                Input::Propose(proposal) => proposed.push(proposal),
                Input::Change { change, reply_to } => self.change_membership(change, reply_to),
                Input::StepDown(None) => self.transfer_leadership(),
                Input::StepDown(Some(next)) => self.node.transfer_leader(next),
                Input::Read(reader) => self.readers.add(self.now(), reader),
                Input::Message(message)
                    if self.is_installing() && message.get_msg_type() == MessageType::MsgTimeoutNow =>
                {
                    tracing::debug!("ignoring leadership transfer while a snapshot is being persisted");
                }
                Input::Message(message) => {
                    if failed.is_ok() {
                        failed = self.receive(*message);
                    }
                }
                Input::Snapshot { message, snapshot } => {
                    if failed.is_ok() {
                        failed = self.receive_snapshot(*message, *snapshot);
                    }
                }
                Input::Scrub => self.scrub.is_requested = true,
                Input::Rotated { last_index } => self.scrub.on_rotated(last_index),
                Input::SnapshotSent { to, delivered } => {
                    let status = if delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                    self.node.report_snapshot(to, status);
                }
                Input::Persisted { number, messages } => {
                    while self.writes_in_flight.front().is_some_and(|(written, _)| *written <= number) {
                        self.writes_in_flight.pop_front();
                    }
                    while self.pending_hard_states.front().is_some_and(|(written, _)| *written <= number) {
                        self.durable_hard_state =
                            self.pending_hard_states.pop_front().map_or_else(HardState::default, |(_, state)| state);
                    }
                    self.node.on_persist_ready(number);
                    self.send(messages);
                }
                Input::Purged { index, snapshot_bytes } => {
                    tracing::debug!(index, snapshot_bytes, "wrote a snapshot and compacted the log");
                    self.snapshot_in_progress = false;
                    self.snapshot_bytes = snapshot_bytes;
                    self.scrub.on_snapshot_written(self.now(), snapshot_bytes);
                    self.log_bytes_compacted = self.shared.gauges.log_size();
                }
                Input::SnapshotPostponed => {
                    self.snapshot_in_progress = false;
                    self.scrub.on_snapshot_postponed();
                    self.next_snapshot = self.now() + SNAPSHOT_RETRY_DELAY;
                }
                // Fail after the loop, so that the other inputs in this batch also get a response.
                Input::Failed(error) => failed = Err(error),
                Input::Stop(done) => {
                    let now = self.now();
                    self.shared.close(Error::Closed);
                    self.transfer_leadership();
                    match &mut self.stop {
                        None => self.stop = Some((now, done)),
                        Some((_, first)) if first.is_none() => *first = done,
                        Some(_) => drop(done.map(|done| done.send(Ok(())))),
                    }
                }
            }
        }
        self.propose(proposed);
        if let Some(round) = self.readers.start_round(self.now()) {
            // The context is this member's ID followed by the round's number, eight bytes each.
            let mut request_context = self.node.raft.id.to_le_bytes().to_vec();
            request_context.extend_from_slice(&round.to_le_bytes());
            self.node.read_index(request_context);
        }
        failed
    }

    /// Proposes all queued proposals as one message, so that they share an append and a sync.
    fn propose(&mut self, proposed: Vec<ProposalRequest>) {
        if proposed.is_empty() {
            return;
        }
        let now = self.now();
        let first = self.proposals.next_number();
        let mut entries = Vec::with_capacity(proposed.len());
        let mut contexts = BytesMut::with_capacity(proposed.len() * CONTEXT_BYTES);
        for ProposalRequest { data, waiter } in proposed {
            put_context(&mut contexts, self.node.raft.id, self.proposals.add(now, waiter));
            entries.push(Entry { data, ..Entry::default() });
        }
        let mut contexts = contexts.freeze();
        for entry in &mut entries {
            entry.context = contexts.split_to(CONTEXT_BYTES);
        }
        let mut message = Message { from: self.node.raft.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(entries.into());
        if self.node.raft.step(message).is_err() {
            for number in first..self.proposals.next_number() {
                self.proposals.complete(number, Err(Error::Unavailable));
            }
        } else if self.node.raft.state == StateRole::Leader {
            // The append carries the current commit index.
            self.notified_commit = self.node.raft.raft_log.committed;
        }
    }

    /// Broadcasts the commit index if no append has carried it in time. Followers respond to every message, so always
    /// sending it would double the cost of a single write. Returns whether there are messages to send.
    fn notify_commit(&mut self) -> bool {
        let (committed, now) = (self.node.raft.raft_log.committed, self.now());
        debug_assert!(self.notified_commit <= committed, "the notified index must be committed");
        let awaited = std::mem::take(&mut self.commit_is_awaited);
        if self.role != StateRole::Leader || self.is_single() || committed <= self.notified_commit {
            self.notify_at = None;
            return false;
        }
        let deadline = *self.notify_at.get_or_insert(now + COMMIT_NOTIFY_DELAY);
        if now < deadline && !awaited {
            return false;
        }
        self.node.raft.bcast_append();
        (self.notified_commit, self.notify_at) = (committed, None);
        true
    }

    fn tick(&mut self) {
        let now = self.now();
        let is_sole_leader = self.shared.gauges.is_sole_leader();
        // Skip missed ticks: time in which this thread did not run is no evidence of a dead leader.
        self.next_tick = now + if is_sole_leader { SINGLE_MEMBER_TICK } else { TICK };
        if !is_sole_leader && !self.is_installing() && !self.is_fenced() {
            // Override raft-rs's random timeout with one derived from the seed. It changes with each term and election,
            // so that a tie between two members does not persist.
            let random = mix(self.seed ^ self.node.raft.term.rotate_left(32) ^ self.elections);
            self.node.raft.set_randomized_election_timeout(ELECTION_TICKS + (random % ELECTION_TICKS as u64) as usize);
            let may_campaign = self.node.raft.promotable() && self.node.raft.state != StateRole::Leader;
            if self.node.tick() && may_campaign {
                self.elections += 1;
            }
        }
        self.proposals.expire(now);
        self.readers.expire(now);
        self.check_leader_health(now);
        self.trim_by_age();
        // The gauge is set only while the log's reserve of spare segments is incomplete.
        if now >= self.next_refill && self.shared.gauges.reserve_remaining().is_some() {
            self.next_refill = now + REFILL_INTERVAL;
            self.log.push_without_wake(writer::Job::RefillReserve);
        }
        if self.role == StateRole::Leader && self.stop.is_none() {
            let (now, retry_after) = (now.as_millis() as u64, LEASE_RETRY_DELAY.as_millis() as u64);
            let expired = self.leases.expired(now, MAX_REVOCATIONS_PER_TICK, retry_after);
            let timestamp_ms = self.now.unix_ms;
            let revocations = expired.into_iter().map(|id| revocation(id, timestamp_ms)).collect();
            self.propose(revocations);
        }
    }

    fn send(&mut self, messages: Vec<Message>) {
        let mut sent_snapshot = false;
        for message in messages {
            if message.get_msg_type() != MessageType::MsgSnapshot {
                self.transport.send(message);
                continue;
            }
            sent_snapshot = true;
            // Raft pauses replication to the member until the snapshot's outcome is reported.
            match self.node.store().outgoing_snapshot(message.get_snapshot().get_metadata().index) {
                Some(image) => {
                    self.transport.send_snapshot(OutgoingSnapshot::new(message, image, self.inbox.clone()));
                }
                None => self.node.report_snapshot(message.to, SnapshotStatus::Failure),
            }
        }
        if sent_snapshot {
            self.node.mut_store().clear_outgoing_snapshots();
        }
    }

    /// Handles all Readies in the order that safety requires. A leader may send messages before its own sync, other
    /// members only after. Entries must be readable before Raft is told that they are being persisted.
    fn handle_ready(&mut self) -> Result<(), Error> {
        self.apply_committed()?;
        while self.node.has_ready() {
            let mut ready = self.node.ready();
            let became_leader = ready.ss().map(|state| self.update_role(state)).unwrap_or(false);
            let messages = ready.take_messages();
            let mut batch = LogBatch::default();
            let mut received = None;
            if !ready.snapshot().is_empty() {
                let (position, file) = self.install()?;
                batch.reset = Some(position);
                received = Some(file);
            }
            for state in ready.take_read_states() {
                // Skip the member ID; the round's number follows it.
                let context = state.request_ctx.get(8..16).and_then(|bytes| bytes.try_into().ok());
                if let Some(context) = context {
                    self.readers.confirm(u64::from_le_bytes(context), state.index);
                }
            }
            self.committed_entries.extend(ready.take_committed_entries());
            self.apply_committed()?;
            if became_leader {
                self.start_leases();
            }
            batch.entries = ready.take_entries();
            self.node.mut_store().append(&batch.entries);
            if let Some(hard_state) = ready.hs() {
                self.node.mut_store().hard_state = hard_state.clone();
            }
            let number = ready.number();
            // Committed entries remain only if a membership change waits, usually for a durable commit index.
            if ready.must_sync() || !self.committed_entries.is_empty() {
                batch.hard_state = Some(self.node.store().hard_state.clone());
                self.pending_hard_states.push_back((number, self.node.store().hard_state.clone()));
            }
            let mut persisted_messages = ready.take_persisted_messages();
            // A leader may send before its own write is durable, but only once its term is: until then, hold the
            // messages back. Otherwise a sole voter could restart, lead the same term again, and send different entries
            // at the same indexes.
            let messages = if self.durable_hard_state.term < self.node.raft.term {
                persisted_messages.extend(messages);
                Vec::new()
            } else {
                messages
            };
            let needs_write = !persisted_messages.is_empty() || batch != LogBatch::default();
            self.node.advance_append_async(ready);
            // Send first, because replication takes longer than the local write.
            self.send(messages);
            if needs_write {
                self.writes_in_flight.push_back((number, self.now()));
                self.log.push_without_wake(writer::Job::Write {
                    number,
                    write: batch,
                    messages: persisted_messages,
                    snapshot: received,
                });
            }
        }
        self.after_readies();
        Ok(())
    }

    fn after_readies(&mut self) {
        let log = &self.node.raft.raft_log;
        let applied = self.applied_index.min(log.persisted).min(log.committed);
        if applied > log.applied {
            self.node.advance_apply_to(applied);
            let keep = if self.node.raft.prs().iter().count() == 1 { 0 } else { self.sizes.tail_bytes };
            self.node.mut_store().compact(applied, keep);
        }
        let raft = &self.node.raft;
        let is_leader = raft.state == StateRole::Leader && raft.apply_to_current_term();
        // A member with only learners as peers is not single: learners do not vote, but they need retransmissions.
        let single = self.is_single();
        let is_sole_leader = is_leader && single && self.applied_index >= raft.raft_log.committed;
        self.shared.gauges.set_role(Role { leader: self.leader, term: raft.term, is_sole_leader });
        self.publish_membership();
        // Let `Store::open` return once this member is the sole leader, or once replaying its log reveals peers. With
        // peers it must not wait for an election.
        if (is_sole_leader || !single)
            && let Some(opened) = self.opened.take()
        {
            let _ = opened.send(());
        }
        self.readers.applied(self.applied_index);
    }

    /// Records a role change. Returns whether this member just became the leader.
    fn update_role(&mut self, state: &SoftState) -> bool {
        let was_leading = self.role == StateRole::Leader;
        if self.leader != 0 && self.leader != state.leader_id {
            // Pending proposals may have been lost with the old leader.
            self.proposals.fail_all(|operation| Error::LeaderChanged { operation });
        }
        self.leader = state.leader_id;
        self.role = state.raft_state;
        if self.role != StateRole::Leader {
            self.leases.clear();
        }
        !was_leading && self.role == StateRole::Leader
    }
}

fn revocation(id: LeaseId, timestamp_ms: u64) -> ProposalRequest {
    let data = command::encode(&Proposal { proposed_at: timestamp_ms, command: Command::LeaseRevoke { id } });
    let (reply_to, _) = oneshot::channel();
    ProposalRequest { data, waiter: Waiter { operation: "lease revoke", reply_to, permit: None } }
}

/// An entry's context is the proposer's member ID and proposal number, which identify the waiting caller.
const CONTEXT_BYTES: usize = 16;

fn put_context(out: &mut impl BufMut, member: u64, number: u64) {
    out.put_u64_le(member);
    out.put_u64_le(number);
}

/// Mixes the bits of a number (SplitMix64-style).
fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed ^ (mixed >> 31)
}
