//! The store's public API.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    io,
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use ::raft::eraftpb::Message;
use bytes::Bytes;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot, watch};

use crate::{
    Config, Error, KeyValue, LeaseId, LeaseInfo, MemberChange, Membership, PeerMessageError, PeerTransport, Priority,
    Revision, Snapshot, Txn, TxnResult, Watcher,
    clock::unix_millis,
    command::{self, Command, Proposal},
    disk::{Disk, RealDisk, memory::MemoryDisk},
    disk_full::{self, ReserveSpace},
    external::{self, Datastore, DatastoreStatus},
    input::{Input, ProposalRequest, Waiter},
    log::disk_error,
    members,
    mvcc::{ApplyError, CommandOutput, StateImage},
    peer_message::{self, EncodingTransport, NoPeers, Transport},
    queue::Queue,
    quota::{
        LEASE_BYTES, Quota, QuotaUsage,
        alarm::{self, QuotaDecision},
    },
    raft::{self, LogSizes, MAX_UNCOMMITTED_BYTES, MemberHandles, MemberParts, Runner},
    shared::Shared,
    snapshot::SnapshotReceiver,
    txn_validation::check,
};

/// The largest accepted transaction, including keys and values.
const MAX_TXN_BYTES: usize = 8 << 20;

/// The store's status, for metrics and diagnostics.
#[derive(Debug, Clone, Default)]
pub struct Status {
    pub revision: Revision,
    /// The oldest revision that can be read.
    pub oldest_revision: Revision,
    pub keys: usize,
    pub applied_index: u64,
    pub term: u64,
    pub member_id: u64,
    /// 0 if there is no leader.
    pub leader_id: u64,
    pub history_bytes: usize,
    /// The size of keys, values and leases, and its quota.
    pub bytes: u64,
    pub quota_bytes: u64,
    pub log_bytes: u64,
    /// The disk has no space for the log, which is using its reserve.
    pub is_disk_full: bool,
    /// The number of distinct watched ranges.
    pub watched_ranges: usize,
}

/// A handle to the store. The store stops when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Store {
    shared: Arc<Shared>,
    inbox: Arc<Inbox>,
    backend: Backend,
    /// `None` with an external etcd.
    receiver: Option<Arc<SnapshotReceiver>>,
    /// If set, inputs notify this instead of waking the runner, so that the caller's thread drives the store.
    inline_notify: Option<Arc<Notify>>,
    /// Bounds the proposals in flight, in units of `PERMIT_BYTES`.
    permits: Arc<Semaphore>,
    member_id: u64,
    quota: Quota,
    segment_bytes: u64,
    /// `None` for an in-memory store.
    dir: Option<Arc<Path>>,
}

/// What consumes the inbox and maintains the shared state.
#[derive(Debug, Clone)]
enum Backend {
    Embedded(Arc<Runner>),
    External(Arc<external::Backend>),
}

/// Stops the store when the last handle is dropped.
#[derive(Debug)]
struct Inbox(Arc<Queue<Input>>);

impl Drop for Inbox {
    fn drop(&mut self) {
        self.0.push(Input::Stop(None));
    }
}

impl Store {
    /// Opens or creates a single-member store in `config.dir`. Returns once it can serve.
    pub async fn open(config: Config) -> Result<Store, Error> {
        Store::open_with_transport(config, Box::new(NoPeers)).await
    }

    /// Opens a member of a cluster of any size. A member with peers serves once it knows a leader, which
    /// [`Store::read_barrier`] waits for.
    pub async fn open_in_cluster(config: Config, peers: Arc<dyn PeerTransport>) -> Result<Store, Error> {
        Store::open_with_transport(config, Box::new(EncodingTransport(peers))).await
    }

    /// Opens a store that keeps its keys in an external etcd, and only its identity in `config.dir`. A first start
    /// creates the cluster there, with the contents of a store that [`crate::restore`] has left in the directory, if
    /// any. Later starts wait for etcd without a time limit.
    pub async fn open_external(config: Config, datastore: Datastore) -> Result<Store, Error> {
        crate::finish_replacement(&config.dir)?;
        datastore.validate()?;
        let attached = external::attach(&config, &datastore).await?;
        let backend = external::Backend::start(&config, datastore, attached)?;
        let store = Store {
            shared: backend.shared.clone(),
            inbox: Arc::new(Inbox(backend.inbox.clone())),
            member_id: backend.member_id,
            backend: Backend::External(backend),
            receiver: None,
            inline_notify: None,
            permits: Arc::new(Semaphore::new(total_permits())),
            quota: config.quota,
            segment_bytes: 0,
            dir: Some(config.dir.into()),
        };
        let (mut membership, stopped) = (store.membership(), store.stopped());
        tokio::select! {
            _ = membership.wait_for(|membership| membership.leader_id != 0) => Ok(store),
            error = stopped => Err(error),
        }
    }

    /// Describes the external etcd. Returns `None` for the embedded store.
    pub fn datastore(&self) -> Option<DatastoreStatus> {
        match &self.backend {
            Backend::Embedded(_) => None,
            Backend::External(backend) => Some(backend.status()),
        }
    }

    async fn open_with_transport(config: Config, transport: Box<dyn Transport>) -> Result<Store, Error> {
        crate::finish_replacement(&config.dir)?;
        external::require_embedded(&config.dir)?;
        RealDisk.create_dir_all(&config.dir).map_err(disk_error("create", &config.dir))?;
        // A member that joined does not bootstrap a cluster.
        let joined = members::joined_member_id(&config.dir)?;
        let store = Store::open_with(MemberParts {
            member_id: joined.unwrap_or(config.member_id),
            voters: if joined.is_some() { Vec::new() } else { vec![config.member_id] },
            limits: config.limits(),
            disk: Arc::new(RealDisk),
            log_dir: config.dir.join("log"),
            snapshot_dir: config.dir.join("snapshot"),
            checkpoint: Some(config.dir.join("checkpoint")),
            lock: Some(config.dir.join("lock")),
            transport,
            sizes: LogSizes::default(),
        })
        .await?;
        store.shared.epoch.store(members::read_epoch(&config.dir)?, Ordering::Release);
        Ok(Store { quota: config.quota, dir: Some(config.dir.into()), ..store })
    }

    /// Opens an in-memory store, for tests. Ignores `config.dir`.
    pub async fn in_memory(config: Config) -> Result<Store, Error> {
        let disk = Arc::new(MemoryDisk::default());
        let store = Store::open_with(MemberParts::on_disk(config.member_id, config.limits(), disk)).await?;
        Ok(Store { quota: config.quota, ..store })
    }

    pub(crate) async fn open_with(parts: MemberParts) -> Result<Store, Error> {
        let (member_id, segment_bytes) = (parts.member_id, parts.sizes.segment_bytes);
        // Reading the disk blocks.
        let started = utils::spawn_blocking(move || raft::start(parts)).await;
        let (MemberHandles { shared, inbox, receiver, ready }, runner) =
            started.map_err(|error| Error::Fatal { reason: error.to_string() })??;
        let permits = Arc::new(Semaphore::new(total_permits()));
        let inbox = Arc::new(Inbox(inbox));
        let store = Store {
            shared,
            inbox,
            backend: Backend::Embedded(runner),
            receiver: Some(receiver),
            inline_notify: None,
            permits,
            member_id,
            quota: Quota::new(None),
            segment_bytes,
            dir: None,
        };
        match ready.await {
            Ok(()) => Ok(store),
            Err(_) => Err(store.shared.check_open().err().unwrap_or(Error::Closed)),
        }
    }

    /// Returns a handle for use on one thread, and a future that processes that handle's requests on the same thread
    /// while it is polled. This saves the two thread wakeups of a handoff to the runner and back, which take as long as
    /// a write to a fast disk.
    pub(crate) fn on_this_thread(&self) -> (Store, impl Future<Output = Infallible> + Send + use<>) {
        let (inline_notify, backend) = (Arc::new(Notify::new()), self.backend.clone());
        let is_inline = matches!(backend, Backend::Embedded(_));
        let store = Store { inline_notify: is_inline.then(|| inline_notify.clone()), ..self.clone() };
        let work = async move {
            let Backend::Embedded(runner) = backend else { std::future::pending::<Infallible>().await };
            let mut next_wait = None;
            loop {
                match next_wait {
                    None => inline_notify.notified().await,
                    Some(wait) => drop(tokio::time::timeout(wait, inline_notify.notified()).await),
                }
                next_wait = runner.drive_inline().await;
            }
        };
        (store, work)
    }

    /// Returns the applied state. Copies only a pointer.
    pub fn snapshot(&self) -> Snapshot {
        self.shared.state().snapshot()
    }

    pub(crate) fn image(&self) -> StateImage {
        let mut image = self.shared.state().image();
        external::keys::remove_bookkeeping(&mut image.map);
        image
    }

    /// Returns the state at `revision`.
    pub fn snapshot_at(&self, revision: Revision) -> Result<Snapshot, Error> {
        let image = self.shared.state().deferred_image_at(revision).map_err(Error::from)?;
        Ok(Snapshot { map: image.build().map, revision })
    }

    /// Returns the keys in `start..end` that changed after revision `after` and up to `until`, each with the record that
    /// it had at `after`.
    pub fn changed_keys(
        &self,
        start: &[u8],
        end: &[u8],
        after: Revision,
        until: Revision,
    ) -> Result<BTreeMap<Bytes, Option<Arc<KeyValue>>>, Error> {
        let mut changed = BTreeMap::new();
        if after >= until {
            return Ok(changed);
        }
        let batches: Vec<_> = {
            let state = self.shared.state();
            state.check_readable(after)?;
            state.check_readable(until)?;
            state.batches_after(after).take_while(|batch| batch.revision <= until).cloned().collect()
        };
        for event in batches.iter().flat_map(|batch| &batch.events) {
            if (start..end).contains(&&event.kv.key[..]) {
                changed.entry(event.kv.key.clone()).or_insert_with(|| event.previous.clone());
            }
        }
        Ok(changed)
    }

    /// Whether this member is the only one and the leader, and so has applied every acknowledged write.
    pub fn is_sole_leader(&self) -> bool {
        self.shared.gauges.is_sole_leader()
    }

    /// Waits until [`Store::snapshot`] includes every write that any member acknowledged before this call (a
    /// linearizable read).
    pub async fn read_barrier(&self) -> Result<(), Error> {
        // A sole leader has applied everything that it acknowledged.
        if self.is_sole_leader() {
            return Ok(());
        }
        self.shared.check_open()?;
        let (reader, confirmed) = oneshot::channel();
        self.enqueue(Input::Read(reader));
        confirmed.await.unwrap_or(Err(Error::Closed))
    }

    /// Proposes a transaction immediately, and resolves when it is durable and applied. Not an `async fn`, whose future
    /// would hold the whole transaction while it waits.
    ///
    /// As in etcd, a put that exceeds the quota raises the NOSPACE alarm, and none is accepted while that is raised.
    pub fn txn(&self, txn: Txn) -> impl Future<Output = Result<TxnResult, Error>> + Send {
        let decision = self.check_quota(|| alarm::max_added_bytes(&txn));
        self.start_txn(txn, Priority::Normal, decision)
    }

    /// [`Store::txn`] for a caller that applies the [quota](Store::quota_usage) itself. It neither raises nor obeys the
    /// alarm. A transaction that adds nothing always has [`Priority::Cleanup`].
    pub fn txn_with_priority(
        &self,
        txn: Txn,
        priority: Priority,
    ) -> impl Future<Output = Result<TxnResult, Error>> + Send {
        let clears_alarm = self.shared.gauges.is_alarmed()
            && self.check_quota(|| alarm::max_added_bytes(&txn)) == QuotaDecision::Clear;
        self.start_txn(txn, priority, if clears_alarm { QuotaDecision::Clear } else { QuotaDecision::Proceed })
    }

    fn start_txn(
        &self,
        txn: Txn,
        priority: Priority,
        decision: QuotaDecision,
    ) -> impl Future<Output = Result<TxnResult, Error>> + Send {
        let submission = match self.write_refusal() {
            Some(reason) => Err(Error::WritesRefused { reason }),
            None => self.submit_txn(txn, priority, decision),
        };
        async move {
            let output = match submission? {
                Submission::InFlight(receiver) => self.await_result(receiver).await?,
                // Boxed, because this path is rare and its future large.
                Submission::Deferred(decision, encoded) => Box::pin(self.propose_deferred(decision, encoded)).await?,
            };
            match output {
                CommandOutput::Txn(result) => Ok(result),
                CommandOutput::Lease { .. } | CommandOutput::Done => {
                    unreachable!("a transaction yields a transaction result")
                }
            }
        }
    }

    /// Proposes a transaction immediately, unless it must first wait for the quota or for permits.
    fn submit_txn(&self, txn: Txn, priority: Priority, decision: QuotaDecision) -> Result<Submission, Error> {
        check(&txn)?;
        self.shared.check_open()?;
        let on_full_disk = self
            .reserve()
            .map(|space| (space, if alarm::max_added_bytes(&txn) == 0 { Priority::Cleanup } else { priority }));
        let encoded = encode("transaction", Command::Txn(txn))?;
        if let Some((space, priority)) = on_full_disk {
            check_reserve(space, priority, &encoded)?;
        }
        match self.permits.clone().try_acquire_many_owned(encoded.permits) {
            Ok(permit) if decision == QuotaDecision::Proceed => Ok(Submission::InFlight(self.send(encoded, permit))),
            Ok(_) | Err(_) => Ok(Submission::Deferred(decision, encoded)),
        }
    }

    async fn propose_deferred(
        &self,
        decision: QuotaDecision,
        encoded: EncodedProposal,
    ) -> Result<CommandOutput, Error> {
        self.enforce_quota(decision).await?;
        self.propose_encoded(encoded).await
    }

    /// Raises or clears the alarm as decided, and rejects the proposal if the store is full.
    async fn enforce_quota(&self, decision: QuotaDecision) -> Result<(), Error> {
        let usage = self.quota_usage();
        let (bytes, quota) = (usage.used_bytes(), usage.quota.limit_bytes());
        match decision {
            QuotaDecision::Proceed => Ok(()),
            QuotaDecision::Refuse => Err(usage.no_space()),
            QuotaDecision::Raise => {
                tracing::error!(bytes, quota, "the store is full: etcd clients can only delete");
                self.propose("alarm", Command::Txn(alarm::raise(self.member_id))).await?;
                Err(usage.no_space())
            }
            QuotaDecision::Clear => {
                tracing::info!(bytes, quota, "the store is below its quota again");
                self.propose("alarm disarm", Command::Txn(alarm::clear())).await.map(drop)
            }
        }
    }

    /// Returns what is left of the log's reserve (its preallocated spare segments) while a full disk restricts writes.
    /// Only a sole voter restricts them: in a larger cluster, rejecting one server's clients would stop controllers
    /// and heartbeats for which the other servers have space.
    fn reserve(&self) -> Option<ReserveSpace> {
        let remaining = self.shared.gauges.reserve_remaining()?;
        let in_flight = ((total_permits() - self.permits.available_permits()) * PERMIT_BYTES) as u64;
        let is_sole_voter = self.shared.membership.borrow().voters[..] == [self.member_id];
        is_sole_voter
            .then(|| ReserveSpace { remaining: remaining.saturating_sub(in_flight), segment_bytes: self.segment_bytes })
    }

    /// Whether the disk of a single member hangs. Among several members, such a one fails its reads.
    pub fn is_log_stalled(&self) -> bool {
        self.shared.gauges.inline_write_start.read().is_some_and(|start| start.elapsed() > LOG_STALL_TIMEOUT)
    }

    /// Fails this member's transactions with `reason`, or accepts them again.
    pub fn refuse_writes(&self, reason: Option<String>) {
        *self.shared.write_refusal.write() = reason;
    }

    pub fn write_refusal(&self) -> Option<String> {
        self.shared.write_refusal.read().clone()
    }

    /// Whether the disk has no space for the log, which is then using its reserve.
    pub fn is_disk_full(&self) -> bool {
        self.shared.gauges.reserve_remaining().is_some()
    }

    /// Returns this member's own quota.
    pub fn configured_quota(&self) -> Quota {
        self.quota
    }

    /// Returns the store's size and the quota that is in force. Takes no lock.
    pub fn quota_usage(&self) -> QuotaUsage {
        let gauges = &self.shared.gauges;
        let quota = match (self.quota, gauges.smallest_memory_bytes()) {
            (Quota::Memory(own), Some(smallest)) => Quota::Memory(own.min(smallest)),
            (quota, _) => quota,
        };
        QuotaUsage { size: gauges.size(), quota }
    }

    /// Checks a proposal that adds at most `added_bytes()` against the quota.
    fn check_quota(&self, added_bytes: impl FnOnce() -> usize) -> QuotaDecision {
        let usage = self.quota_usage();
        let alarmed = self.shared.gauges.is_alarmed();
        // Far from the quota, there is no need to count the bytes.
        if !alarmed && usage.used_bytes() + MAX_TXN_BYTES <= usage.quota.limit_bytes() {
            return QuotaDecision::Proceed;
        }
        alarm::decide(usage, alarmed, added_bytes())
    }

    /// Returns the members that have raised the NOSPACE alarm.
    pub fn alarms(&self) -> Vec<u64> {
        alarm::alarms(&self.snapshot())
    }

    /// Watches `start..end` (an empty `end` is no bound) for events with `mod_revision >= from`. `from` may lie in
    /// the future; 0 means from now on.
    pub fn watch(&self, start: Bytes, end: Bytes, from: Revision) -> Result<Watcher, Error> {
        let (revision, oldest) = {
            let state = self.shared.state();
            (state.revision(), state.oldest_event())
        };
        let from = if from == 0 { revision + 1 } else { from };
        if from < oldest {
            return Err(Error::Compacted { requested: from, oldest });
        }
        Ok(Watcher::new(self.shared.clone(), &start, &end, from))
    }

    /// Discards the revisions before `revision`.
    pub async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.propose("compaction", Command::Compact { revision }).await.map(drop)
    }

    /// Has this member remove the values that were deleted or overwritten so far from its log, snapshot and checkpoint.
    /// That happens in the background, and at most once a minute. Watches can then no longer resume across a restart
    /// from an earlier revision. Does nothing with an external etcd.
    pub fn scrub(&self) {
        self.inbox.0.push(Input::Scrub);
    }

    /// Grants a lease. Its keys are deleted once it has not been kept alive for `ttl`.
    pub async fn lease_grant(&self, ttl: Duration) -> Result<LeaseId, Error> {
        self.grant(None, ttl, LEASE_BYTES).await
    }

    /// [`Store::lease_grant`] for a caller that applies the quota itself.
    pub async fn lease_grant_beyond_quota(&self, ttl: Duration) -> Result<LeaseId, Error> {
        self.grant(None, ttl, 0).await
    }

    /// Grants a lease with a given ID, which must not be in use.
    pub async fn lease_grant_as(&self, id: LeaseId, ttl: Duration) -> Result<LeaseId, Error> {
        self.grant(Some(id), ttl, LEASE_BYTES).await
    }

    async fn grant(&self, id: Option<LeaseId>, ttl: Duration, charged_bytes: usize) -> Result<LeaseId, Error> {
        if self.reserve().is_some() {
            return Err(Error::DiskFull);
        }
        self.enforce_quota(self.check_quota(|| charged_bytes)).await?;
        match self.propose("lease grant", Command::LeaseGrant { id, ttl }).await? {
            CommandOutput::Lease { id, .. } => Ok(id),
            CommandOutput::Txn(_) | CommandOutput::Done => unreachable!("a grant yields a lease"),
        }
    }

    /// Renews a lease and returns its TTL.
    pub async fn lease_keep_alive(&self, id: LeaseId) -> Result<Duration, Error> {
        match self.propose("lease keep-alive", Command::LeaseKeepAlive { id }).await? {
            CommandOutput::Lease { ttl_ms, .. } => Ok(Duration::from_millis(ttl_ms)),
            CommandOutput::Txn(_) | CommandOutput::Done => unreachable!("a keep-alive yields a lease"),
        }
    }

    /// Returns a lease from this member's state.
    pub fn lease(&self, id: LeaseId) -> Option<LeaseInfo> {
        self.shared.state().lease(id, unix_millis())
    }

    /// Returns the lease IDs in this member's state, sorted.
    pub fn leases(&self) -> Vec<LeaseId> {
        self.shared.state().leases().map(|(id, _)| id).collect()
    }

    /// Revokes a lease and deletes its keys.
    pub async fn lease_revoke(&self, id: LeaseId) -> Result<(), Error> {
        self.propose("lease revoke", Command::LeaseRevoke { id }).await.map(drop)
    }

    /// Changes the membership, which only the leader can do. Returns once the change is applied.
    pub async fn change_members(&self, change: MemberChange) -> Result<(), Error> {
        self.shared.check_open()?;
        let (reply_to, receiver) = oneshot::channel();
        self.inbox.0.push(Input::Change { change, reply_to });
        receiver.await.unwrap_or(Err(Error::Closed)).map(drop)
    }

    /// Transfers leadership if this member leads and another voter is active. Waits up to two seconds.
    pub async fn step_down(&self) {
        let has_active_voter = {
            let membership = self.shared.membership.borrow();
            membership.is_leader() && membership.active.iter().any(|id| membership.voters.contains(id))
        };
        if has_active_voter {
            // If the transfer fails, the others hold an election.
            self.transfer_and_wait(None, |membership| membership.leader_id != 0 && !membership.is_leader()).await;
        }
    }

    /// Transfers leadership to a given member. Returns whether that succeeded within two seconds.
    pub async fn transfer_leadership_to(&self, next: u64) -> bool {
        self.transfer_and_wait(Some(next), move |membership| membership.leader_id == next).await
    }

    async fn transfer_and_wait(&self, next: Option<u64>, done: impl FnMut(&Membership) -> bool) -> bool {
        let mut membership = self.membership();
        self.inbox.0.push(Input::StepDown(next));
        tokio::time::timeout(TRANSFER_TIMEOUT, membership.wait_for(done)).await.is_ok_and(|result| result.is_ok())
    }

    /// Flushes and stops. Acknowledged writes are durable without this, but it speeds up the next start.
    pub async fn shutdown(&self) -> Result<(), Error> {
        let (done, stopped) = oneshot::channel();
        self.inbox.0.push(Input::Stop(Some(done)));
        match tokio::time::timeout(SHUTDOWN_TIMEOUT, stopped).await {
            // A store that has already stopped drops the channel.
            Ok(Ok(Ok(())) | Err(_)) => {}
            Ok(Ok(result)) => return result,
            Err(_) => {
                let reason = format!("shutdown timed out after {SHUTDOWN_TIMEOUT:?}: the disk is not responding");
                return Err(Error::Fatal { reason });
            }
        }
        // `Closed` is the expected result.
        self.shared.check_open().or_else(|error| if matches!(error, Error::Fatal { .. }) { Err(error) } else { Ok(()) })
    }

    /// Resolves when the store has stopped: with `Closed` after a shutdown, or `Fatal` if the process must exit.
    pub fn stopped(&self) -> impl Future<Output = Error> + Send + use<> {
        let mut stop_reason = self.shared.subscribe_stop();
        async move {
            let ended = stop_reason.wait_for(Option::is_some).await;
            ended.ok().and_then(|stop_reason| stop_reason.clone()).unwrap_or(Error::Closed)
        }
    }

    pub fn status(&self) -> Status {
        let state = self.shared.state();
        Status {
            revision: state.revision(),
            oldest_revision: state.oldest(),
            applied_index: state.position().index,
            history_bytes: state.history_bytes(),
            keys: state.snapshot().len(),
            bytes: state.size().bytes as u64,
            quota_bytes: self.quota_usage().quota.limit_bytes() as u64,
            member_id: self.member_id,
            leader_id: self.shared.gauges.leader(),
            term: self.shared.gauges.term(),
            log_bytes: self.shared.gauges.log_size(),
            is_disk_full: self.is_disk_full(),
            watched_ranges: self.shared.hub.ranges(),
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.shared.state().revision()
    }

    /// The oldest revision that can be read.
    pub(crate) fn oldest_revision(&self) -> Revision {
        self.shared.state().oldest()
    }

    /// Returns the latest explicitly requested compaction revision.
    pub(crate) fn compact_revision(&self) -> Option<Revision> {
        self.shared.state().requested_compaction()
    }

    pub(crate) fn member_id(&self) -> u64 {
        self.member_id
    }

    /// Returns the leader's ID, or 0 if there is none.
    pub(crate) fn leader(&self) -> u64 {
        self.shared.gauges.leader()
    }

    pub(crate) fn term(&self) -> u64 {
        self.shared.gauges.term()
    }

    /// Subscribes to the membership and the leader.
    pub fn membership(&self) -> watch::Receiver<Membership> {
        self.shared.membership.subscribe()
    }

    /// Handles an encoded Raft message from member `from`.
    pub fn receive(&self, from: u64, message: &Bytes) -> Result<(), PeerMessageError> {
        let message = peer_message::read_message(from, message)?;
        if self.is_recipient(&message) {
            self.enqueue(Input::Message(Box::new(message)));
        }
        Ok(())
    }

    /// Reads the bytes of a [`crate::OutgoingSnapshot`] to disk, and hands it to Raft if it is valid. Blocks.
    pub fn receive_snapshot(&self, from: u64, mut input: impl io::Read) -> io::Result<()> {
        let message = peer_message::read_snapshot_message(from, &mut input)?;
        let Some(receiver) = self.receiver.as_ref().filter(|_| self.is_recipient(&message)) else {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the snapshot is for another member"));
        };
        self.enqueue(receiver.receive(message, input)?);
        Ok(())
    }

    /// A message with another ID was meant for an earlier member at the same address.
    fn is_recipient(&self, message: &Message) -> bool {
        message.to == self.member_id
    }

    /// Returns the [epoch](crate::MemberInfo::epoch) on this member's disk.
    pub fn epoch(&self) -> u64 {
        self.shared.epoch.load(Ordering::Acquire)
    }

    /// Writes this member's epoch durably.
    pub async fn set_epoch(&self, epoch: u64) -> Result<(), Error> {
        self.shared.check_open()?;
        if let Some(dir) = self.dir.clone().filter(|_| epoch != self.epoch()) {
            let written = utils::spawn_blocking(move || members::write_epoch(&dir, epoch)).await;
            written.map_err(|_| Error::Closed)??;
        }
        self.shared.epoch.store(epoch, Ordering::Release);
        Ok(())
    }

    /// Withdraws this member from Raft, because it may have lost entries or votes. It no longer leads, votes or
    /// acknowledges. The store does this itself when a peer's message proves such a loss.
    pub fn fence(&self) {
        self.shared.fenced.send_replace(true);
        self.inbox.0.interrupt();
    }

    /// Subscribes to whether this member is [fenced](Store::fence).
    pub fn fenced(&self) -> watch::Receiver<bool> {
        self.shared.fenced.subscribe()
    }

    /// Stops the store because this member was removed from the cluster.
    pub fn leave(&self, reason: String) {
        if let Some(dir) = &self.dir {
            members::mark_removed(dir);
        }
        self.fail(reason);
    }

    /// Stops the store with a fatal error that the caller detected.
    pub fn fail(&self, reason: String) {
        self.inbox.0.push(Input::Failed(Error::Fatal { reason }));
    }

    /// Returns the driver's inbox, for delivering messages.
    #[cfg(test)]
    pub(crate) fn inbox(&self) -> Arc<Queue<Input>> {
        self.inbox.0.clone()
    }

    #[cfg(test)]
    pub(crate) fn receiver(&self) -> Arc<SnapshotReceiver> {
        self.receiver.clone().expect("an embedded store")
    }

    /// Proposes without checking the quota, and with [`Priority::Cleanup`] on a full disk.
    async fn propose(&self, operation: &'static str, command: Command) -> Result<CommandOutput, Error> {
        self.shared.check_open()?;
        let encoded = encode(operation, command)?;
        if let Some(space) = self.reserve() {
            check_reserve(space, Priority::Cleanup, &encoded)?;
        }
        self.propose_encoded(encoded).await
    }

    async fn propose_encoded(&self, encoded: EncodedProposal) -> Result<CommandOutput, Error> {
        let permit = self.permits.clone().acquire_many_owned(encoded.permits).await.map_err(|_| Error::Closed)?;
        self.await_result(self.send(encoded, permit)).await
    }

    fn send(
        &self,
        EncodedProposal { data, operation, .. }: EncodedProposal,
        permit: OwnedSemaphorePermit,
    ) -> ResultReceiver {
        let (reply_to, receiver) = oneshot::channel();
        let waiter = Waiter { operation, reply_to, permit: Some(permit) };
        self.enqueue(Input::Propose(ProposalRequest { data, waiter }));
        receiver
    }

    fn enqueue(&self, input: Input) {
        match &self.inline_notify {
            None => self.inbox.0.push(input),
            Some(inline_notify) => {
                self.inbox.0.push_without_wake(input);
                inline_notify.notify_one();
            }
        }
    }

    async fn await_result(&self, receiver: ResultReceiver) -> Result<CommandOutput, Error> {
        receiver.await.unwrap_or_else(|_| Err(self.shared.check_open().err().unwrap_or(Error::Closed)))
    }
}

type ResultReceiver = oneshot::Receiver<Result<CommandOutput, Error>>;

/// An encoded proposal.
struct EncodedProposal {
    data: Bytes,
    operation: &'static str,
    /// The permits that it holds while in flight.
    permits: u32,
}

enum Submission {
    InFlight(ResultReceiver),
    /// It must first wait for an alarm change or for permits.
    Deferred(QuotaDecision, EncodedProposal),
}

fn encode(operation: &'static str, command: Command) -> Result<EncodedProposal, Error> {
    let bytes = command::size_hint(&command);
    if bytes > MAX_TXN_BYTES {
        return Err(Error::TooLarge { bytes, limit: MAX_TXN_BYTES });
    }
    let data = command::encode(&Proposal { proposed_at: unix_millis(), command });
    Ok(EncodedProposal { data, operation, permits: 1 + (bytes / PERMIT_BYTES) as u32 })
}

fn check_reserve(space: ReserveSpace, priority: Priority, encoded: &EncodedProposal) -> Result<(), Error> {
    let bytes = u64::from(encoded.permits) * PERMIT_BYTES as u64;
    if disk_full::admits(space, priority, bytes) { Ok(()) } else { Err(Error::DiskFull) }
}

/// Longer than all shutdown steps together. Reached only if the disk hangs during the driver's own write.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);
/// A leadership transfer takes one or two round trips.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than the kernel's 30 s before it resets a SCSI or USB device.
const LOG_STALL_TIMEOUT: Duration = Duration::from_secs(45);

/// The proposal bytes that one permit covers.
const PERMIT_BYTES: usize = 1 << 10;

/// At most three quarters of Raft's limit on uncommitted bytes, so that Raft does not reject admitted proposals. The
/// log copies a batch to write it, so a small machine admits less, though always the largest transaction.
fn total_permits() -> usize {
    (utils::memory::fit(MAX_UNCOMMITTED_BYTES as usize / 4 * 3) / PERMIT_BYTES).max(MAX_TXN_BYTES / PERMIT_BYTES + 1)
}

impl From<ApplyError> for Error {
    fn from(error: ApplyError) -> Error {
        match error {
            ApplyError::LeaseNotFound(id) => Error::LeaseNotFound { id },
            ApplyError::LeaseExists(id) => Error::LeaseExists { id },
            ApplyError::KeyNotFound => Error::KeyNotFound,
            ApplyError::Compacted { requested, oldest } => Error::Compacted { requested, oldest },
            ApplyError::Future { requested, current } => Error::Future { requested, current },
        }
    }
}
