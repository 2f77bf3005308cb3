//! The scheduler's main loop. One task owns the snapshot and the queue.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use client::{
    Cache, CacheUpdate, Change, CheckedCache, Client, Heartbeat, Key, Object, Subscription,
    events::EventNote,
    object,
    watchdog::{self, Gauge},
};
use futures_util::FutureExt;
use k8s_openapi::api::{
    core::v1::{Namespace, Node},
    policy::v1::PodDisruptionBudget,
};
use shared::{
    port_grant::{SYSTEM_NAMESPACE, allows_shared_ports, reservations},
    storage::{self, claim_ref},
    views::pod::Pod,
};
use tokio::task::JoinSet;

use crate::{
    cycle::{Cursor, Decision, decide},
    dra::{self, DraManager},
    events::Reporter,
    filter::RequeueOn,
    metrics::Attempt,
    node_info::NodeFacts,
    nominated::Nominated,
    pod_info::{PodInfo, needs_scheduling, scheduler_name},
    prefilter::PreFilterError,
    profile::{self, Profiles},
    queue::{PendingCounts, SchedulingQueue},
    reserved_ports,
    selected_node::{self, RETRY_DELAY},
    snapshot::{SchedulingImpact, Snapshot},
    volume_binding::{ClaimBinding, VolumeCaches},
};

mod nomination;

/// Enough to keep the datastore's write batches full. With more, pods would only wait longer between their decision
/// and their binding.
const MAX_CONCURRENT_BINDINGS: usize = 128;

/// Scheduling decisions between two polls for changes.
const DECISION_BATCH: usize = 64;
/// Pod or node changes handled between two batches of decisions: a few milliseconds' worth.
const CHANGE_BATCH: usize = 1_024;

/// How long a device that failed to bind is excluded, so that the pod can find another and the driver can report the
/// problem.
const DEVICE_COOLDOWN: Duration = Duration::from_secs(30);

/// Schedules the pods that name one of these profiles, until dropped.
pub async fn run(client: Client, profiles: Profiles) {
    if profiles.named(profile::DEFAULT_SCHEDULER_NAME).is_none() {
        tracing::warn!(
            "no scheduler profile is named {}: pods without another schedulerName stay pending",
            profile::DEFAULT_SCHEDULER_NAME
        );
    }
    let heartbeat = client.watchdog().register("scheduler", watchdog::CONTROLLER_STALL_TIMEOUT);
    // A restart rebuilds all state from the caches.
    client::supervise(&heartbeat, || schedule(client.clone(), profiles.clone(), &heartbeat)).await;
}

/// The `scheduler_pending_pods` gauges, with kube-scheduler's queue names.
struct PendingGauges {
    active: Gauge,
    backoff: Gauge,
    unschedulable: Gauge,
}

impl PendingGauges {
    fn new(client: &Client) -> PendingGauges {
        let gauge = |queue| client.watchdog().gauge("scheduler_pending_pods", ("queue", queue));
        PendingGauges { active: gauge("active"), backoff: gauge("backoff"), unschedulable: gauge("unschedulable") }
    }

    fn update(&self, counts: &PendingCounts) {
        self.active.store(counts.ready as i64, Ordering::Relaxed);
        self.backoff.store(counts.retrying as i64, Ordering::Relaxed);
        self.unschedulable.store(counts.parked as i64, Ordering::Relaxed);
    }
}

async fn schedule(client: Client, profiles: Profiles, heartbeat: &Heartbeat) {
    let pending = PendingGauges::new(&client);
    let caches = Caches::of(&client);
    let (mut pod_changes, mut node_changes) = (caches.pods.subscribe(), caches.nodes.subscribe());
    let mut namespace_changes = caches.namespaces.subscribe();
    let (mut claim_changes, mut volume_changes) =
        (caches.volumes.claims.subscribe(), caches.volumes.volumes.subscribe());
    let (mut class_changes, mut driver_changes) =
        (caches.volumes.classes.subscribe(), caches.volumes.drivers.subscribe());
    let (mut csi_node_changes, mut capacity_changes) =
        (caches.volumes.csi_nodes.subscribe(), caches.volumes.capacities.subscribe());
    let mut attachment_changes = caches.volumes.attachments.subscribe();
    // The caches report their own sync delays.
    let synced = async { tokio::join!(caches.pods.synced(), caches.nodes.synced(), caches.namespaces.synced()) };
    heartbeat.while_waiting(synced).await;
    // Few pods need the other caches. Such pods are parked until those caches have synced.
    let secondary_caches = [
        caches.volumes.claims.informer(),
        caches.volumes.volumes.informer(),
        caches.volumes.classes.informer(),
        caches.volumes.drivers.informer(),
        caches.volumes.csi_nodes.informer(),
        caches.volumes.capacities.informer(),
        caches.volumes.attachments.informer(),
        caches.budgets.informer(),
    ];
    let mut pending_syncs: JoinSet<()> =
        secondary_caches.into_iter().cloned().map(|cache| async move { cache.synced().await }).collect();

    let reporter = Reporter::default();
    let mut reports = JoinSet::new();
    reports.spawn(reporter.clone().write(client.clone()));

    let mut scheduler = Scheduler::new(client, caches, reporter, profiles);
    scheduler.resync();
    loop {
        heartbeat.beat();
        pending.update(&scheduler.queue.counts());
        scheduler.schedule_batch();
        let due = scheduler.queue.flush_backoff(now());
        tokio::select! {
            biased;
            Some(update) = namespace_changes.next() => scheduler.namespace_update(update),
            Some(update) = node_changes.next() => {
                with_queued(update, &mut node_changes).for_each(|update| scheduler.node_update(update));
            }
            Some(update) = claim_changes.next() => scheduler.queue.wake_on_volume_claim(update.change().map(|claim_change| &claim_change.key)),
            Some(update) = volume_changes.next() => {
                let volume = update.change().and_then(|change| change.new.as_ref());
                scheduler.queue.wake_on_volume_claim(volume.and_then(|volume| claim_ref(volume)).as_ref());
            }
            Some(_) = class_changes.next() => scheduler.queue.wake_on_volume_claim(None),
            Some(_) = driver_changes.next() => scheduler.queue.wake_on_volume_claim(None),
            Some(_) = csi_node_changes.next() => scheduler.queue.wake_on_volume_claim(None),
            Some(_) = capacity_changes.next() => scheduler.queue.wake_on_volume_claim(None),
            // A deleted attachment frees a volume slot.
            Some(update) = attachment_changes.next() => if update.change().is_none_or(|change| change.new.is_none()) {
                scheduler.queue.wake_on_volume_claim(None);
            },
            Some(_) = pending_syncs.join_next() => scheduler.queue.wake(),
            Some(claim) = scheduler.devices.changes.recv() => scheduler.queue.wake_on_resource_claim(claim.as_ref()),
            Some(update) = pod_changes.next() => {
                with_queued(update, &mut pod_changes).for_each(|update| scheduler.pod_update(update));
            }
            Some(result) = scheduler.bindings.join_next() => scheduler.finish_binding(result),
            Some(result) = scheduler.evictions.join_next() => if !matches!(result, Ok(true)) { scheduler.resync() },
            Some(result) = scheduler.claim_writes.join_next() => if !matches!(result, Ok(true)) {
                scheduler.queue.wake_on_volume_claim(None);
                scheduler.queue.wake_on_resource_claim(None);
            },
            () = std::future::ready(()), if scheduler.can_schedule() => tokio::task::yield_now().await,
            () = tokio::time::sleep_until(due.map_or_else(next_heartbeat, |due| due.min(next_heartbeat())).into()) => {}
        }
    }
}

/// Returns a change and those already queued behind it, so that the pods that they wake are retried only once.
fn with_queued<T: Object>(
    first: CacheUpdate<T>,
    changes: &mut Subscription<T>,
) -> impl Iterator<Item = CacheUpdate<T>> {
    let queued = std::iter::from_fn(|| changes.next().now_or_never().flatten());
    [first].into_iter().chain(queued).take(CHANGE_BATCH)
}

fn next_heartbeat() -> Instant {
    now() + watchdog::HEARTBEAT_INTERVAL
}

/// The main loop starts once pods, nodes and namespaces have synced. The others are `CheckedCache`s, whose reads fail
/// until they have synced.
struct Caches {
    pods: Arc<Cache<Pod>>,
    nodes: Arc<Cache<Node>>,
    /// Affinity terms can select pods by namespace labels.
    namespaces: Arc<Cache<Namespace>>,
    volumes: VolumeCaches,
    budgets: CheckedCache<PodDisruptionBudget>,
}

impl Caches {
    #[expect(clippy::disallowed_methods, reason = "the main loop waits for the unchecked caches")]
    fn of(client: &Client) -> Caches {
        let volumes = VolumeCaches {
            claims: client.checked_cache(),
            volumes: client.checked_cache(),
            classes: client.checked_cache(),
            drivers: client.checked_cache(),
            csi_nodes: client.checked_cache(),
            capacities: client.checked_cache(),
            attachments: client.checked_cache(),
        };
        storage::add_volume_index(&volumes.volumes);
        Caches {
            pods: client.cache(),
            nodes: client.cache(),
            namespaces: client.cache(),
            volumes,
            budgets: client.checked_cache(),
        }
    }
}

struct Scheduler {
    client: Client,
    caches: Caches,
    reporter: Reporter,
    profiles: Profiles,
    snapshot: Snapshot,
    queue: SchedulingQueue,
    devices: DraManager,
    cursor: Cursor,
    // Invariant: a pod is in `assumed` from the decision until the cache shows its node or the binding failed, and
    // while it is there it counts on its node in the snapshot.
    assumed: HashMap<Key, PodInfo>,
    bindings: JoinSet<Binding>,
    /// Held by each binding that waits for devices. That can take minutes and must not count against the binding limit.
    device_waiters: Arc<()>,
    /// Claim writes. Each returns whether it succeeded; if not, pods that wait for claims or devices are retried.
    claim_writes: JoinSet<bool>,
    nominated: Nominated,
    /// Evictions of preemption victims. Each returns whether all of its writes succeeded; if not, the state is rebuilt.
    evictions: JoinSet<bool>,
    /// The UID of each pending pod and the last message reported for it, to avoid repeating it.
    last_messages: HashMap<Key, (String, String)>,
}

struct Binding {
    pod: PodInfo,
    result: Result<(), BindError>,
}

enum BindError {
    Api(client::Error),
    /// A binding condition of its devices failed or timed out.
    DevicesNotReady(dra::BindingFailure),
}

impl Scheduler {
    fn new(client: Client, caches: Caches, reporter: Reporter, profiles: Profiles) -> Scheduler {
        Scheduler {
            devices: DraManager::new(client.clone()),
            client,
            caches,
            reporter,
            profiles,
            snapshot: Snapshot::default(),
            queue: SchedulingQueue::default(),
            cursor: Cursor::default(),
            assumed: HashMap::new(),
            bindings: JoinSet::new(),
            device_waiters: Arc::default(),
            claim_writes: JoinSet::new(),
            nominated: Nominated::default(),
            evictions: JoinSet::new(),
            last_messages: HashMap::new(),
        }
    }

    fn can_schedule(&self) -> bool {
        // One reference is the scheduler's own.
        let waiting = Arc::strong_count(&self.device_waiters) - 1;
        self.queue.has_ready() && self.bindings.len().saturating_sub(waiting) < MAX_CONCURRENT_BINDINGS
    }

    fn schedule_batch(&mut self) {
        for _ in 0..DECISION_BATCH {
            if !self.can_schedule() {
                return;
            }
            let Some(mut pod) = self.queue.pop() else { return };
            let _span = tracing::debug_span!("cycle", pod = %pod.key).entered();
            let started = now();
            let attempt = Attempt { started, waited: self.queue.record_attempt(&pod.key, started) };
            match self.check_reserved_ports(&mut pod).and_then(|()| self.resolve_claims(&mut pod)) {
                Ok(()) => {}
                Err(PreFilterError::Unschedulable(message)) => {
                    attempt.unschedulable(now());
                    self.reject_everywhere(pod, &message);
                    continue;
                }
                Err(PreFilterError::StaleClaim(claim)) => {
                    self.queue.park(&pod.key, RequeueOn::NodeOrPodChange);
                    let client = self.client.clone();
                    self.spawn_release(async move { dra::delete_stale_claim(&client, pod.as_claimant(), claim).await });
                    continue;
                }
                Err(PreFilterError::NotSynced(_) | PreFilterError::ClaimPending) => {
                    self.queue.park(&pod.key, RequeueOn::NodeOrPodChange);
                    continue;
                }
            }
            pod.node = self.nominated.node(&self.snapshot, &pod.key).map(str::to_owned);
            self.snapshot.track_constraints(&pod);
            let decision = self
                .nominated
                .with_view_for(&mut self.snapshot, &pod, |snapshot| decide(snapshot, &pod, &mut self.cursor));
            attempt.decided(now());
            match decision {
                Decision::Node(node) if pod.volumes.as_ref().is_none_or(|volumes| volumes.are_bound()) => {
                    self.bind(pod, node, attempt);
                }
                Decision::Node(node) => self.select_node_for_claims(pod, node),
                Decision::Unschedulable(message, requeue_on) => {
                    self.release_devices(&pod);
                    let tried_preemption = self.preempt(&pod, requeue_on);
                    self.unschedulable(pod, message, requeue_on);
                    attempt.unschedulable(now());
                    if tried_preemption {
                        // Preemption is slow with many pods, so handle pending changes first.
                        return;
                    }
                }
            }
        }
    }

    fn check_reserved_ports(&self, pod: &mut PodInfo) -> Result<(), PreFilterError> {
        let namespace = |name: &str| self.caches.namespaces.get("", name);
        if pod.host_ports.is_empty() || namespace(&pod.key.namespace).is_some_and(|it| allows_shared_ports(&it)) {
            return Ok(());
        }
        pod.avoids_program_ports = true;
        let reserved = namespace(SYSTEM_NAMESPACE).map(|it| reservations::recorded(&it)).unwrap_or_default();
        reserved_ports::check(pod, &reserved)
    }

    /// Looks up the volumes and devices that a pod claims, for the filters.
    fn resolve_claims(&mut self, pod: &mut PodInfo) -> Result<(), PreFilterError> {
        if !pod.volume_claims.is_empty() {
            let is_node = |name: &str| self.caches.nodes.get("", name).is_some();
            let others = self.snapshot.pods().filter(|other| other.key != pod.key);
            pod.volumes = Some(Arc::new(self.caches.volumes.resolve(pod, is_node, others)?));
        }
        if pod.may_need_dra() {
            pod.devices = Some(self.devices.resolve(pod.as_claimant(), pod.object.get())?);
        }
        Ok(())
    }

    fn bind(&mut self, mut pod: PodInfo, node: String, attempt: Attempt) {
        tracing::debug!(%node, "bind");
        let allocations = match self.allocate_devices(&pod, &node) {
            Ok(allocations) => allocations,
            Err(message) => {
                attempt.unschedulable(now());
                return self.reject_everywhere(pod, &message);
            }
        };
        let extended_claim = pod
            .devices
            .as_ref()
            .and_then(|state| state.extended.on_node(&self.facts_of(&node)?.allocatable).pod_status());
        if let Some(status) = &extended_claim {
            pod.device_claims
                .push(dra::PodClaim { name: Some(status.resource_claim_name.clone()), is_generated: false });
        }
        (pod.node, pod.devices, pod.volumes) = (Some(node.clone()), None, None);
        pod.avoids_program_ports = false;
        self.clear_nomination(&pod.key, Some(&node));
        self.place(pod.clone());
        self.assumed.insert(pod.key.clone(), pod.clone());
        let (client, reporter, waiting) =
            (self.client.clone(), self.reporter.clone(), Arc::downgrade(&self.device_waiters));
        self.bindings.spawn(async move {
            if let Err(error) = dra::reserve_claims(&client, pod.as_claimant(), &allocations).await {
                attempt.failed(now());
                // A ResourceQuota or an admission policy may refuse the claim.
                if extended_claim.is_some() && !error.is_transient() && !error.is_conflict() {
                    reporter.unschedulable(pod.clone(), format!("create claim for extended resources: {error}"));
                }
                return Binding { pod, result: Err(BindError::Api(error)) };
            }
            if dra::has_binding_conditions(&allocations) {
                let description = format!("waiting for binding conditions for device on node {node}");
                reporter.record(pod.clone(), EventNote::normal("BindingConditionsPending", description));
            }
            // Stop assuming the allocations: the claim cache now shows them.
            drop(allocations);
            let waiter = waiting.upgrade();
            let ready = dra::wait_until_ready(&client, pod.as_claimant()).await;
            drop(waiter);
            let bind = async {
                ready.map_err(BindError::DevicesNotReady)?;
                if let Some(status) = &extended_claim {
                    dra::record_extended_claim(&client, pod.as_claimant(), status).await.map_err(BindError::Api)?;
                }
                client.bind(&pod.key, &pod.uid, &node).await.map_err(BindError::Api)
            };
            let result = bind.await;
            match result {
                Ok(()) => attempt.scheduled(now()),
                Err(_) => attempt.failed(now()),
            }
            Binding { pod, result }
        });
    }

    /// Allocates a pod's devices on its node. They count as taken until the returned value is dropped.
    fn allocate_devices(&mut self, pod: &PodInfo, node: &str) -> Result<Arc<Vec<dra::ClaimAllocation>>, String> {
        let Some(claim_state) = &pod.devices else { return Ok(Arc::default()) };
        let allocations = claim_state.allocations(&pod.uid, self.facts_of(node).ok_or("the node is gone")?);
        Ok(self.devices.assume(allocations.map_err(|error| error.to_string())?))
    }

    fn facts_of(&self, node: &str) -> Option<&NodeFacts> {
        self.snapshot.slots()[self.snapshot.slot_of(node)?].facts.as_ref()
    }

    /// Releases the devices of a pod that fits on none of their nodes, so that it can get others.
    fn release_devices(&mut self, pod: &PodInfo) {
        let claims = pod.devices.as_ref().map(|claim_state| claim_state.deallocatable(&pod.uid)).unwrap_or_default();
        if !claims.is_empty() {
            tracing::info!(pod = %pod.key, "releasing devices: the pod fits on none of their nodes");
            let (client, uid) = (self.client.clone(), pod.uid.clone());
            self.spawn_release(async move { dra::release_claims(&client, &uid, &claims).await });
        }
    }

    fn spawn_release(&mut self, release: impl Future<Output = client::Result<()>> + Send + 'static) {
        self.claim_writes.spawn(async move {
            let released = release.await;
            if let Err(error) = &released {
                tracing::debug!(%error, "failed to release devices; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            released.is_ok()
        });
    }

    /// Sets the selected node on a pod's unbound claims. Once they are bound, only that node is feasible.
    fn select_node_for_claims(&mut self, pod: PodInfo, node: String) {
        self.clear_nomination(&pod.key, Some(&node));
        self.queue.park(&pod.key, RequeueOn::NodeOrPodChange);
        let volumes = pod.volumes.iter().flat_map(|volumes| &volumes.claims);
        let unbound = pod.volume_claims.iter().zip(volumes).filter_map(|(claim, claim_state)| match claim_state {
            ClaimBinding::Unbound(unbound) => {
                Some((Key::new(&pod.key.namespace, claim), unbound.resource_version.clone()))
            }
            ClaimBinding::Bound(_) | ClaimBinding::Provisioning(_) => None,
        });
        self.claim_writes.spawn(selected_node::select(self.client.clone(), unbound.collect(), node.clone()));
        // Reserve its capacity in the meantime.
        self.nominated.nominate(&mut self.snapshot, PodInfo { node: Some(node), ..pod });
    }

    /// Adds a pod to the snapshot and wakes the pods that may have waited for it.
    fn place(&mut self, mut pod: PodInfo) {
        let (namespaces, before) = (self.snapshot.namespaces(), self.snapshot.pod(&pod.key));
        // Keep a preemption victim marked as terminating. Its `DisruptionTarget` condition is written before it is
        // deleted, and if that update cleared the mark, more victims would be chosen.
        pod.terminating |= before.is_some_and(|before| before.terminating && before.uid == pod.uid);
        match before {
            None => self.queue.wake_constrained(|waiting| waiting.is_helped_by(&pod, namespaces)),
            // A downward resize can help any pod.
            Some(before) if pod.requests.is_less_than(&before.requests) => self.queue.wake(),
            Some(before) if (before.object.labels(), before.terminating) == (pod.object.labels(), pod.terminating) => {}
            // Changed labels or termination can affect inter-pod constraints.
            Some(_) => self.queue.wake_constrained(|_| true),
        }
        self.snapshot.set_pod(pod);
    }

    /// Marks a pod unschedulable for a reason that applies to all nodes.
    fn reject_everywhere(&mut self, pod: PodInfo, message: &str) {
        let nodes = self.caches.nodes.len();
        self.unschedulable(pod, format!("0/{nodes} nodes are available: {message}."), RequeueOn::NodeOrPodChange);
    }

    fn unschedulable(&mut self, pod: PodInfo, message: String, requeue_on: RequeueOn) {
        tracing::debug!(%message, "unschedulable");
        self.queue.park(&pod.key, requeue_on);
        if self.last_messages.get(&pod.key).is_none_or(|(uid, last)| *uid != pod.uid || *last != message) {
            self.last_messages.insert(pod.key.clone(), (pod.uid.clone(), message.clone()));
            self.reporter.unschedulable(pod, message);
        }
    }

    fn finish_binding(&mut self, joined: Result<Binding, tokio::task::JoinError>) {
        // It is unknown which binding panicked, so forget all. Those that succeed will show up in the cache.
        let Ok(Binding { pod, result }) = joined else {
            self.assumed.clear();
            return self.resync();
        };
        let node = pod.node.clone().unwrap_or_default();
        match result {
            Ok(()) => self.reporter.bound(pod, &node),
            Err(bind_error) => {
                match bind_error {
                    BindError::Api(error) => tracing::debug!(pod = %pod.key, %node, %error, "failed to bind pod"),
                    BindError::DevicesNotReady(dra::BindingFailure { message, devices }) => {
                        // The report below overwrites the pod's condition, so forget the last message. Otherwise a
                        // repeat of it would not be reported.
                        self.last_messages.remove(&pod.key);
                        self.reporter.unschedulable(pod.clone(), message);
                        let excluded = self.devices.exclude(devices);
                        self.claim_writes.spawn(async move {
                            tokio::time::sleep(DEVICE_COOLDOWN).await;
                            drop(excluded);
                            // `false` makes the main loop wake the pods that wait for devices.
                            false
                        });
                    }
                }
                // The devices assumed for this pod are free again, so retry the pods that have ResourceClaims.
                self.queue.wake_on_resource_claim(None);
                // A new pod with the same name may already be assumed.
                if self.assumed.get(&pod.key).is_some_and(|assumed| assumed.uid != pod.uid) {
                    return;
                }
                if self.assumed.remove(&pod.key).is_some() {
                    self.remove_from_snapshot(&pod.key);
                }
                // If the pod was deleted, the cache event will remove it from the queue.
                self.queue.retry(&pod.key, now());
            }
        }
    }

    fn node_update(&mut self, update: CacheUpdate<Node>) {
        let CacheUpdate::Change(change) = update else { return self.resync() };
        let Change { key, new, .. } = &*change;
        let relevant = match new {
            Some(node) => {
                self.snapshot.set_images(node);
                self.snapshot.set_node(NodeFacts::observed(node))
            }
            None => {
                self.snapshot.remove_node(&key.name);
                // Retry unschedulable pods, because their messages include the node count.
                SchedulingImpact::Relevant
            }
        };
        if relevant == SchedulingImpact::Relevant {
            self.queue.wake();
        }
    }

    fn namespace_update(&mut self, update: CacheUpdate<Namespace>) {
        let CacheUpdate::Change(change) = update else { return self.resync() };
        let labels = change.new.as_ref().map(|namespace| namespace.metadata.labels.clone().unwrap_or_default());
        if self.snapshot.set_namespace(&change.key.name, labels) == SchedulingImpact::Relevant {
            self.queue.wake();
        } else if change.key.name == SYSTEM_NAMESPACE || change.new.as_deref().is_some_and(allows_shared_ports) {
            self.queue.wake_with_host_ports();
        }
    }

    fn pod_update(&mut self, update: CacheUpdate<Pod>) {
        let CacheUpdate::Change(change) = update else { return self.resync() };
        match &change.new {
            Some(pod) => self.observe(pod),
            None => self.remove_pod(&change.key),
        }
    }

    fn observe(&mut self, pod: &Arc<Pod>) {
        if pod.is_terminal() {
            return self.remove_pod(&Key::of(&**pod));
        }
        let info = PodInfo::new(pod);
        // After a relist, a pod that was deleted and recreated arrives as one update.
        if self.snapshot.pod(&info.key).is_some_and(|placed| placed.uid != info.uid) {
            self.remove_pod(&info.key);
        }
        let profile = self.profiles.named(scheduler_name(pod));
        if info.node.is_some() {
            // Binding may have copied the node's topology labels to the pod. If so, treat it as a new pod, so that
            // `place` wakes only the pods that it may help.
            if self.assumed.remove(&info.key).is_some_and(|assumed| assumed.object.labels() != info.object.labels()) {
                self.snapshot.remove_pod(&info.key);
            }
            self.last_messages.remove(&info.key);
            self.queue.forget(&info.key);
            self.clear_nomination(&info.key, info.node.as_deref());
            self.place(info);
        } else if !needs_scheduling(pod) || profile.is_none() {
            self.remove_pod(&info.key);
        } else if self.assumed.get(&info.key).is_none_or(|assumed| assumed.uid != info.uid) {
            self.queue.upsert(PodInfo { profile: profile.cloned(), ..info });
        }
    }

    fn remove_pod(&mut self, key: &Key) {
        self.assumed.remove(key);
        self.nominated.forget(key);
        self.last_messages.remove(key);
        self.queue.forget(key);
        self.remove_from_snapshot(key);
    }

    /// Rebuilds all state from the caches, keeping only operations in flight.
    fn resync(&mut self) {
        let nominations: Vec<PodInfo> =
            self.nominated.keys().filter_map(|key| self.snapshot.pod(key).cloned()).collect();
        (self.snapshot, self.nominated) = Default::default();
        for namespace in self.caches.namespaces.list() {
            let labels = namespace.metadata.labels.clone().unwrap_or_default();
            self.snapshot.set_namespace(object::name(&*namespace), Some(labels));
        }
        for node in self.caches.nodes.list() {
            self.snapshot.set_images(&node);
            self.snapshot.set_node(NodeFacts::observed(&node));
        }
        let pods = self.caches.pods.list();
        let exists = |key: &Key| self.caches.pods.by_key(key).is_some_and(|pod| !object::is_deleting(&*pod));
        self.assumed.retain(|key, _| exists(key));
        self.last_messages.retain(|key, _| exists(key));
        // Keep assumed pods queued, because their binding may still fail. `observe` below queues the others again.
        self.queue.retain(|key| self.assumed.contains_key(key));
        for pod in nominations.into_iter().filter(|pod| exists(&pod.key)) {
            self.nominated.nominate(&mut self.snapshot, pod);
        }
        for info in self.assumed.values() {
            self.snapshot.set_pod(info.clone());
        }
        for pod in pods {
            let nominated = pod.status.as_ref().and_then(|status| status.nominated_node_name.clone());
            // Restore nominations from preemption. An assumed pod already counts on its node.
            if let Some(node) =
                nominated.filter(|node| !node.is_empty() && self.snapshot.pod(&Key::of(&*pod)).is_none())
            {
                self.nominated.nominate(&mut self.snapshot, PodInfo { node: Some(node), ..PodInfo::new(&pod) });
            }
            self.observe(&pod);
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the main loop is the only source of time")]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests;
