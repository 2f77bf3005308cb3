//! Simulated clients that write, read and watch at random, and record the responses.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use fastrand::Rng;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::{
    faults::InjectedBug,
    simulation::{MS, SECOND, SimEvent, Simulation, Summary, Time},
};
use crate::{
    Batch, Compare, Error, KeyValue, LeaseId, Op, Revision, Txn, TxnResult, WatchError, Watcher,
    command::{self, Command, Proposal},
    input::{Input, ProposalRequest, Waiter},
    mvcc::CommandOutput,
    shared::Shared,
};

const KEYS: u64 = 5;

/// A logical timestamp: the number of earlier invocations and responses.
pub type Moment = u64;

/// One client operation.
#[derive(Debug)]
pub struct Record {
    pub started: Moment,
    pub operation: Operation,
    /// `None` while the response is pending, or if it was lost.
    pub outcome: Option<(Moment, Outcome)>,
}

#[derive(Debug)]
pub enum Operation {
    Txn(Txn),
    Read {
        linearizable: bool,
    },
    /// Lease operations and compactions, which change no key directly.
    Other,
}

#[derive(Debug)]
pub enum Outcome {
    Txn(TxnResult),
    Seen {
        revision: Revision,
        items: Vec<Arc<KeyValue>>,
    },
    /// The store reported that nothing was written.
    Refused,
    Done,
}

/// What one watcher received since it started.
#[derive(Debug)]
pub struct WatchLog {
    /// The start revision.
    pub from: Revision,
    pub received: Vec<WatchItem>,
}

#[derive(Debug)]
pub enum WatchItem {
    Batch(Arc<Batch>),
    /// All events up to this revision were delivered.
    Progress(Revision),
}

pub struct Clients {
    clients: Vec<Client>,
    watchers: Vec<WatcherState>,
    history: Vec<Record>,
    logs: Vec<WatchLog>,
    moment: Moment,
    /// The number of values generated so far.
    values: u64,
    newest_acknowledged: Revision,
}

#[derive(Default)]
struct Client {
    running: Option<InFlightRequest>,
    /// When it acts again.
    due: Time,
    /// Each key's mod revision at this client's last read.
    seen: BTreeMap<Bytes, Revision>,
    lease: Option<LeaseId>,
}

struct InFlightRequest {
    /// An index into the history.
    record: usize,
    shared: Arc<Shared>,
    pending: Pending,
}

enum Pending {
    Proposal(oneshot::Receiver<Result<CommandOutput, Error>>),
    Confirmation(oneshot::Receiver<Result<(), Error>>),
}

#[derive(Default)]
struct WatcherState {
    /// The member's ID and incarnation, and the watcher on it.
    watcher: Option<(u64, u64, Watcher)>,
    /// An index into the watch logs. `None` before the first poll and after events were lost, which starts a new log.
    log: Option<usize>,
    /// The next revision that the watcher expects.
    next: Revision,
}

impl Clients {
    pub fn new(rng: &mut Rng) -> Clients {
        let count = rng.usize(2..9);
        Clients {
            clients: (0..count).map(|_| Client { due: SECOND, ..Client::default() }).collect(),
            // An empty store is at revision 1, so the first event has revision 2.
            watchers: (0..3).map(|_| WatcherState { next: 2, ..WatcherState::default() }).collect(),
            history: Vec::new(),
            logs: Vec::new(),
            moment: 0,
            values: 0,
            newest_acknowledged: 1,
        }
    }

    pub fn count(&self) -> usize {
        self.clients.len()
    }

    pub fn watchers(&self) -> usize {
        self.watchers.len()
    }

    pub fn history(&self) -> &[Record] {
        &self.history
    }

    pub fn watches(&self) -> &[WatchLog] {
        &self.logs
    }

    pub fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.running.is_none())
    }

    pub fn newest_acknowledged(&self) -> Revision {
        self.newest_acknowledged
    }

    pub fn count_into(&self, summary: &mut Summary) {
        for record in &self.history {
            match &record.outcome {
                Some((_, Outcome::Txn(_))) => summary.acknowledged_txns += 1,
                Some((_, Outcome::Seen { .. })) => summary.reads += 1,
                Some((_, Outcome::Refused | Outcome::Done)) => {}
                None => summary.unknown_outcomes += 1,
            }
        }
        let batches = self.logs.iter().flat_map(|log| &log.received).filter(|item| matches!(item, WatchItem::Batch(_)));
        summary.watched_batches += batches.count() as u64;
    }

    fn begin(&mut self, operation: Operation) -> usize {
        self.moment += 1;
        self.history.push(Record { started: self.moment, operation, outcome: None });
        self.history.len() - 1
    }

    fn end(&mut self, record: usize, outcome: Outcome) {
        self.moment += 1;
        if let Outcome::Txn(TxnResult { revision, .. }) = &outcome {
            self.newest_acknowledged = self.newest_acknowledged.max(*revision);
        }
        self.history[record].outcome = Some((self.moment, outcome));
    }

    fn value(&mut self) -> Bytes {
        self.values += 1;
        // Values are unique, so that a read identifies its write. Some are long.
        let length = if self.values.is_multiple_of(17) { 900 } else { 6 };
        format!("{:0length$}", self.values).into()
    }

    /// Generates a typical transaction.
    fn txn(&mut self, index: usize, rng: &mut Rng) -> Txn {
        let key = |rng: &mut Rng| Bytes::from(format!("k{}", rng.u64(..KEYS)));
        let put = |key, value, lease| Op::Put { key, value, lease };
        let (first, second) = (key(rng), key(rng));
        let seen = self.clients[index].seen.get(&first).copied().unwrap_or(0);
        let compare = Compare::ModRevision { key: first.clone(), equals: seen };
        let mut txn = Txn::default();
        match rng.u64(..10) {
            0..=2 => txn.then.push(put(first, self.value(), None)),
            3 => txn.then.push(put(first, self.value(), self.clients[index].lease)),
            4 => txn.then.push(Op::Delete { start: first, end: None }),
            5 => txn.then.push(Op::Delete { start: first, end: Some(Bytes::from_static(b"k4")) }),
            6 | 7 => {
                txn.compare.push(compare);
                txn.then.push(put(first.clone(), self.value(), None));
                txn.otherwise.push(Op::Range { start: first, end: None });
            }
            8 => {
                txn.compare.push(compare);
                txn.then.push(Op::Delete { start: first, end: None });
                txn.otherwise.push(Op::Range { start: Bytes::from_static(b"k"), end: Some(Bytes::from_static(b"l")) });
            }
            _ => {
                txn.then.push(put(first.clone(), self.value(), None));
                if first != second {
                    txn.then.push(put(second, self.value(), None));
                }
                txn.then.push(Op::Range { start: Bytes::from_static(b"k"), end: Some(Bytes::from_static(b"l")) });
            }
        }
        txn
    }
}

impl Simulation {
    /// Runs a client: abandons a request that has timed out, and starts a new one.
    pub fn client(&mut self, index: usize) {
        if self.clients.clients[index].due != self.now {
            return;
        }
        self.clients.clients[index].running = None;
        let alive: Vec<u64> =
            self.sim_members.iter().filter(|(_, slot)| slot.process.is_some()).map(|(&id, _)| id).collect();
        let timeout = 200 * MS + self.rng.u64(..4 * SECOND);
        self.schedule_client(index, timeout);
        if alive.is_empty() {
            return;
        }
        let id = alive[self.rng.usize(..alive.len())];
        let Some(live) = self.sim_members[&id].process.as_ref() else { return };
        let (shared, inbox) = (live.shared.clone(), live.inbox.clone());
        match self.rng.u64(..20) {
            0..=3 => {
                let record = self.clients.begin(Operation::Read { linearizable: true });
                let skips_confirmation = self.plan.injected_bug == Some(InjectedBug::ReadWithoutConfirming);
                if shared.gauges.is_sole_leader() || skips_confirmation {
                    return self.complete_read(index, record, &shared);
                }
                let (reader, confirmed) = oneshot::channel();
                inbox.push(Input::Read(reader));
                self.clients.clients[index].running =
                    Some(InFlightRequest { record, shared, pending: Pending::Confirmation(confirmed) });
            }
            4 => {
                let record = self.clients.begin(Operation::Read { linearizable: false });
                return self.complete_read(index, record, &shared);
            }
            choice => {
                let (operation, command) = self.command(index, choice);
                let record = self.clients.begin(operation);
                let data = command::encode(&Proposal { proposed_at: self.now / 1000, command });
                let (reply, receiver) = oneshot::channel();
                inbox.push(Input::Propose(ProposalRequest {
                    data,
                    waiter: Waiter { operation: "simulated", reply_to: reply, permit: None },
                }));
                self.clients.clients[index].running =
                    Some(InFlightRequest { record, shared, pending: Pending::Proposal(receiver) });
            }
        }
        self.wake(id);
    }

    /// Picks a proposal. `choice` is random in 5..20: 5 and 6 are lease commands, 7 compacts, others are transactions.
    fn command(&mut self, index: usize, choice: u64) -> (Operation, Command) {
        let lease = self.clients.clients[index].lease;
        let command = match (choice, lease) {
            (5, None) => Command::LeaseGrant { id: None, ttl: Duration::from_millis(self.rng.u64(200..5200)) },
            (5, Some(id)) => Command::LeaseKeepAlive { id },
            (6, Some(id)) => Command::LeaseRevoke { id },
            (7, _) => Command::Compact { revision: self.archive.newest().saturating_sub(self.rng.u64(..60)) },
            _ => {
                let txn = self.clients.txn(index, &mut self.rng);
                return (Operation::Txn(txn.clone()), Command::Txn(txn));
            }
        };
        (Operation::Other, command)
    }

    fn schedule_client(&mut self, index: usize, delay: Time) {
        self.clients.clients[index].due = self.now + delay;
        self.schedule(delay, SimEvent::Client(index));
    }

    /// Completes a read with the member's current state.
    fn complete_read(&mut self, index: usize, record: usize, shared: &Shared) {
        let snapshot = shared.state().snapshot();
        let items: Vec<Arc<KeyValue>> = snapshot.range(b""..b"").cloned().collect();
        self.clients.clients[index].seen = items.iter().map(|kv| (kv.key.clone(), kv.mod_revision)).collect();
        self.clients.end(record, Outcome::Seen { revision: snapshot.revision(), items });
        self.schedule_after_think_time(index);
    }

    fn schedule_after_think_time(&mut self, index: usize) {
        let pause = 1 + self.rng.u64(..150 * MS);
        self.schedule_client(index, pause);
    }

    /// Collects the responses that have arrived.
    pub fn collect_responses(&mut self) {
        for index in 0..self.clients.count() {
            let Some(InFlightRequest { record, shared, mut pending }) = self.clients.clients[index].running.take()
            else {
                continue;
            };
            // `None`: still pending. `Some(None)`: finished with an unknown outcome.
            let outcome = match &mut pending {
                Pending::Proposal(reply) => match reply.try_recv() {
                    Err(TryRecvError::Empty) => None,
                    Ok(Ok(CommandOutput::Txn(result))) => Some(Some(Outcome::Txn(result))),
                    Ok(Ok(CommandOutput::Lease { id, .. })) => {
                        self.clients.clients[index].lease = Some(id);
                        Some(Some(Outcome::Done))
                    }
                    Ok(Ok(CommandOutput::Done)) => Some(Some(Outcome::Done)),
                    Ok(Err(Error::LeaseNotFound { .. })) => {
                        self.clients.clients[index].lease = None;
                        Some(Some(Outcome::Refused))
                    }
                    Ok(Err(Error::Unavailable | Error::Compacted { .. } | Error::Future { .. })) => {
                        Some(Some(Outcome::Refused))
                    }
                    // The outcome is unknown: it may have been applied, or may be later.
                    Ok(Err(_)) | Err(TryRecvError::Closed) => Some(None),
                },
                Pending::Confirmation(confirmed) => match confirmed.try_recv() {
                    Err(TryRecvError::Empty) => None,
                    Ok(Ok(())) => {
                        self.complete_read(index, record, &shared);
                        continue;
                    }
                    Ok(Err(_)) | Err(TryRecvError::Closed) => Some(None),
                },
            };
            match outcome {
                None => self.clients.clients[index].running = Some(InFlightRequest { record, shared, pending }),
                Some(definite) => {
                    if let Some(outcome) = definite {
                        self.clients.end(record, outcome);
                    }
                    self.schedule_after_think_time(index);
                }
            }
        }
    }

    /// Polls a watcher and schedules the next poll.
    pub fn watch(&mut self, index: usize) -> Result<(), String> {
        let pause = 1 + self.rng.u64(..400 * MS);
        self.schedule(pause, SimEvent::Watcher(index));
        self.poll_watcher(index)
    }

    fn poll_watcher(&mut self, index: usize) -> Result<(), String> {
        let alive: Vec<(u64, u64)> = self
            .sim_members
            .iter()
            .filter(|(_, slot)| slot.process.is_some())
            .map(|(&id, slot)| (id, slot.incarnation))
            .collect();
        let watcher_state = &mut self.clients.watchers[index];
        watcher_state.watcher.take_if(|(id, incarnation, _)| !alive.contains(&(*id, *incarnation)));
        if watcher_state.watcher.is_none() {
            let Some(&(id, incarnation)) = self.rng.choice(&alive) else {
                return Ok(());
            };
            let Some(live) = self.sim_members[&id].process.as_ref() else { return Ok(()) };
            let oldest = live.shared.state().oldest_event();
            if watcher_state.next < oldest {
                (watcher_state.next, watcher_state.log) = (oldest, None);
            }
            let watcher = Watcher::new(live.shared.clone(), &Bytes::new(), &Bytes::new(), watcher_state.next);
            watcher_state.watcher = Some((id, incarnation, watcher));
        }
        let logs = &mut self.clients.logs;
        let log = *watcher_state.log.get_or_insert_with(|| {
            logs.push(WatchLog { from: watcher_state.next, received: Vec::new() });
            logs.len() - 1
        });
        let Some((_, _, watcher)) = watcher_state.watcher.as_mut() else { return Ok(()) };
        loop {
            match watcher.try_next() {
                Ok(Some(batch)) => {
                    watcher_state.next = batch.revision + 1;
                    if self.plan.injected_bug != Some(InjectedBug::SkipWatchedBatch) || self.rng.u64(..50) > 0 {
                        logs[log].received.push(WatchItem::Batch(batch));
                    }
                }
                Ok(None) => {
                    let progress = watcher.progress();
                    logs[log].received.push(WatchItem::Progress(progress));
                    watcher_state.next = watcher_state.next.max(progress + 1);
                    return Ok(());
                }
                Err(error) => {
                    watcher_state.watcher = None;
                    if matches!(error, WatchError::Slow { .. } | WatchError::Compacted { .. }) {
                        watcher_state.log = None;
                    }
                    return Ok(());
                }
            }
        }
    }

    /// Checks that every watcher eventually receives all events.
    pub fn finish_watchers(&mut self) -> Result<(), String> {
        for index in 0..self.clients.watchers() {
            // Poll twice: the first poll may end the watch with an error, and the second then restarts it. The
            // restarted watch cannot fail, because the store no longer changes.
            self.poll_watcher(index)?;
            self.poll_watcher(index)?;
            let (next_revision, newest) = (self.clients.watchers[index].next, self.archive.newest());
            if next_revision <= newest {
                return Err(format!("watcher {index} waits for revision {next_revision}, and the newest is {newest}"));
            }
        }
        Ok(())
    }
}
