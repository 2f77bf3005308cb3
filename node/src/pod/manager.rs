//! The pod manager: runs a worker for each pod bound to this node, and for checkpointed pods while the API server is
//! unreachable, and cleans up orphans. After a reboot, a checkpointed pod starts only once an API server has listed it,
//! unless it is a static pod.
//!
//! Workers see pods with their allocated resources ([`allocation`]). The manager also drives [`crate::eviction`].
//!
//! Invariant: one worker per UID. A pod re-created under the same name has two workers for a while; the new one waits
//! for the old.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use client::{Cache, CacheUpdate, Heartbeat, Key, Object, object};
use futures_util::FutureExt;
use host::{
    lsm::SecurityModules,
    util::{blocking::in_place, crashes::CrashLog},
};
use k8s_openapi::api::core::v1::Pod;
use netdata::{Cidr, Dual};
use runtime::{RuntimeChange, RuntimeEvent, SandboxState};
use tokio::{
    sync::{broadcast, watch},
    task::{AbortHandle, Id, JoinSet},
    time::{Instant, MissedTickBehavior},
};
use utils::{Backoff, with_causes};

use super::{
    actions, admission,
    admission::{NodeCapacity, PodRejection},
    allocation,
    allocation::PodAllocation,
    checkpoint, crash_backoff,
    inputs::{self, Inputs},
    own_node::OwnNode,
    preemption,
    restore::RuntimePod,
    source_poll,
    state_update::REFRESH_INTERVAL,
    token_renewal, worker,
    worker::{DesiredPod, Footprint, Handle, Signals, WorkerSeed},
};
use crate::{
    context::Context,
    eviction::{self, ActivePod, PodUsage},
    logs::symlinks,
    plugins::devices::health::may_use_devices,
    podenv::ephemeral_containers,
};

/// Long, because startup inspects every sandbox.
pub const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(300);
/// An orphan's CSI and DRA drivers may return at any time, so its removal is never given up.
const ORPHAN_RETRY_MIN: Duration = Duration::from_secs(10);
const ORPHAN_RETRY_MAX: Duration = Duration::from_secs(120);
/// How long a pod waits for a deleted predecessor, whose volumes may hang, and for preempted pods.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Manager {
    context: Arc<Context>,
    pods: Arc<Cache<Pod>>,
    node: OwnNode,
    /// By pod UID.
    workers: HashMap<String, Handle>,
    tasks: JoinSet<()>,
    uid_by_task: HashMap<Id, String>,
    /// By pod UID. A snapshot restore can bring an orphan back.
    orphan_removals: HashMap<String, AbortHandle>,
    /// The latest replacement of all pods' tokens.
    token_renewal: Option<AbortHandle>,
    /// Whether an API server has listed this node's pods.
    synced: bool,
    /// Whether the last pass over all pods found a resize, which a change to any pod may make room for.
    has_resizes: bool,
    crashes: Arc<CrashLog>,
}

impl Manager {
    pub fn new(context: Arc<Context>, pods: Arc<Cache<Pod>>, node: OwnNode) -> Manager {
        Manager {
            crashes: Arc::new(in_place(|| CrashLog::open(&context.paths.agent_dir().join("crashes")))),
            context,
            pods,
            node,
            workers: HashMap::new(),
            tasks: JoinSet::new(),
            uid_by_task: HashMap::new(),
            orphan_removals: HashMap::new(),
            token_renewal: None,
            synced: false,
            has_resizes: false,
        }
    }

    /// Runs until dropped. Workers stop with it, but pods keep running and are restored on the next run.
    pub async fn run(mut self, heartbeat: Arc<Heartbeat>) {
        let mut events = self.context.runtime.events();
        // The first check limits the cgroup of all pods and sets the pressure conditions, before any pod starts.
        let mut checked_at = Instant::now();
        let mut next_check = checked_at + self.check_pressure();
        let orphans = self.restore().await;
        let pods = Arc::clone(&self.pods);
        let mut changes = pods.subscribe();
        let mut pod_cidrs = self.context.network.pod_cidrs();
        let mut plugin_changes = self.context.devices.changes();
        let mut health_changes = self.context.devices.dra.drivers.health.subscribe();
        let mut signing_key = self.context.signing_key.subscribe();
        if signing_key.borrow().is_some() {
            self.renew_tokens();
        }
        let volume_stats = Arc::clone(&self.context.volume_stats);
        let mut initial_sync = std::pin::pin!(pods.synced());
        let mut source_polls = tokio::time::interval(REFRESH_INTERVAL.unsigned_abs());
        source_polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            heartbeat.beat();
            tokio::select! {
                () = tokio::time::sleep_until(next_check) => {
                    checked_at = Instant::now();
                    next_check = checked_at + self.check_pressure();
                }
                evictions = volume_stats.stopped_writers.next_evictions() => {
                    evictions.into_iter().for_each(|(uid, request)| self.evict(&uid, request));
                }
                Ok(()) = plugin_changes.changed() => self.wake_device_users(),
                Ok(()) = health_changes.changed() => self.wake_device_users(),
                Ok(()) = signing_key.changed() => self.renew_tokens(),
                _ = source_polls.tick() => {
                    self.poll_sources();
                    self.repeat_lost_confirmation();
                }
                () = &mut initial_sync, if !self.synced => {
                    self.synced = true;
                    self.reconcile();
                    self.remove_orphans(&orphans);
                }
                update = changes.next() => match update {
                    Some(update) if self.synced => {
                        if let CacheUpdate::Change(change) = &update
                            && let Some((handle, pod)) = self.independent_update(&change.key)
                        {
                            handle.update(&pod);
                            continue;
                        }
                        // One pass over the cache covers the queued changes too.
                        changes.skip();
                        self.reconcile();
                    }
                    Some(_) => {}
                    None => return,
                },
                event = events.recv() => match event {
                    Ok(event) => {
                        self.forward_event(&event);
                        // Check for pressure soon after an exit, which may be an OOM kill. That frees none of the pod's
                        // tmpfs volumes, so without an eviction the OOM killer would take other pods next.
                        if matches!(event.change, RuntimeChange::Exited { .. }) {
                            next_check = next_check.min(checked_at + eviction::MIN_CHECK_INTERVAL);
                        }
                    }
                    Err(broadcast::error::RecvError::Lagged(_)) => {
                        self.workers.values().for_each(|handle| handle.signals.wake.notify_one());
                    }
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                // The node's pod CIDR changed, so existing pod IPs may be unroutable.
                Ok(()) = pod_cidrs.changed() => self.on_pod_cidr_change(*pod_cidrs.borrow_and_update()),
                Some(joined) = self.tasks.join_next_with_id() => self.on_worker_exit(joined),
            }
        }
    }

    /// Starts workers for checkpointed pods. Returns the UIDs of orphans: sandboxes and pod directories without a
    /// readable checkpoint.
    async fn restore(&mut self) -> BTreeSet<String> {
        let sandboxes = match self.context.runtime.sandboxes().await {
            Ok(sandboxes) => sandboxes,
            Err(error) => {
                tracing::error!(error = with_causes(&error), "failed to list pod sandboxes");
                Vec::new()
            }
        };
        let alive: BTreeMap<String, bool> =
            sandboxes.into_iter().map(|s| (s.uid, s.state == SandboxState::Ready)).collect();
        let saved = in_place(|| checkpoint::load_all(&self.context.paths.pods())).unwrap_or_else(|error| {
            tracing::error!(%error, "failed to read pod checkpoints");
            Vec::new()
        });
        in_place(|| symlinks::remove_dangling(&self.context.paths, None));
        let mut orphans: BTreeSet<String> =
            alive.keys().cloned().chain(self.context.drivers.records.pod_uids()).collect();
        let mut seeds = Vec::new();
        for (dir, pod) in saved {
            let uid = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let Some(pod) = pod else {
                orphans.insert(uid);
                continue;
            };
            let containers = self.context.runtime.status(&uid).await;
            let is_sandbox_alive = alive.get(&uid) == Some(&true) && containers.is_ok();
            let containers = containers.unwrap_or_default();
            for container in &containers {
                // The previous agent may have died before it made the `/var/log/containers` symlink.
                if let Err(error) = in_place(|| symlinks::link(&self.context.paths, &pod, &container.id)) {
                    tracing::warn!(container = %container.id, %error, "failed to create the container log symlink");
                }
            }
            let inputs = inputs::directory(&self.context, &pod).and_then(|dir| in_place(|| Inputs::load(&dir)));
            if !containers.is_empty() || inputs.is_some() || self.context.drivers.records.is_mounted(&uid) {
                let was_set_up = |name: &str| inputs.as_ref().is_none_or(|saved| saved.volume_path(name).is_some());
                self.context.claim_users.adopt(&pod, was_set_up);
            }
            let found = Some(RuntimePod { is_sandbox_alive, containers });
            orphans.remove(&uid);
            let pod = Arc::new(pod);
            let seed = WorkerSeed { pod: Arc::clone(&pod), started_from: Some(pod), runtime_pod: found };
            seeds.push((uid, seed));
        }
        // Only now are the users of all claims known.
        for (uid, seed) in seeds {
            self.start(uid, seed, None);
        }
        orphans
    }

    /// Starts workers for new pods, rejecting those that do not fit or that the node's pressure keeps out.
    fn start_new(&mut self, mut new_pods: Vec<(String, Arc<Pod>)>, allocations: &mut Vec<PodAllocation>) {
        if new_pods.is_empty() {
            return;
        }
        // Admit in creation order.
        new_pods.sort_by_key(|(uid, pod)| (pod.meta().creation_timestamp.as_ref().map(|at| at.0), uid.clone()));
        let mut capacity = self.capacity(allocations);
        let pressure = self.context.eviction.pressure().borrow().clone();
        for (uid, pod) in new_pods {
            if self.preempt_for(&pod, &capacity, allocations) {
                capacity = self.capacity(allocations);
            }
            let rejection = pressure.rejection(&pod).or_else(|| capacity.rejection(&pod));
            if rejection.is_none() {
                capacity.add_pod(&pod);
                allocations.push(PodAllocation { desired: Arc::clone(&pod), allocated: Arc::clone(&pod) });
            }
            self.start(
                uid,
                WorkerSeed { pod, started_from: None, runtime_pod: Some(RuntimePod::default()) },
                rejection,
            );
        }
    }

    /// The pods whose requests count at admission. An evicted or preempted pod has given them up.
    fn admitted<'a>(&self, allocations: &'a [PodAllocation]) -> impl Iterator<Item = &'a Pod> {
        let pods = allocations.iter().map(|allocation| &*allocation.allocated);
        pods.filter(|pod| !self.workers.get(object::uid(*pod)).is_some_and(is_evicted))
    }

    fn capacity(&self, allocations: &[PodAllocation]) -> NodeCapacity {
        let mut capacity = NodeCapacity::new(&self.context.node.allocatable);
        self.admitted(allocations).for_each(|pod| capacity.add_pod(pod));
        capacity
    }

    /// Preempts pods for a critical pod that lacks nothing but resources. Returns whether it did.
    fn preempt_for(&self, pod: &Pod, capacity: &NodeCapacity, allocations: &[PodAllocation]) -> bool {
        if capacity.shortage(pod).is_none()
            || pod.metadata.deletion_timestamp.is_some()
            || self.node.may_reject(pod)
            || admission::rejection(pod, &self.context.sysctls, SecurityModules::detect()).is_some()
        {
            return false;
        }
        let victims = preemption::victims(pod, capacity, self.admitted(allocations));
        for victim in &victims {
            if let Some(Handle { signals, .. }) = self.workers.get(object::uid(*victim)) {
                let _ = signals.eviction.set(preemption::eviction(victim));
                signals.wake.notify_one();
            }
        }
        !victims.is_empty()
    }

    fn start(&mut self, uid: String, seed: WorkerSeed, rejection: Option<PodRejection>) {
        if let Some(removal) = self.orphan_removals.remove(&uid) {
            removal.abort();
        }
        let (desired, receiver) = watch::channel(DesiredPod { pod: Arc::clone(&seed.pod), is_gone: false });
        let rejection = rejection.map_or_else(OnceLock::new, OnceLock::from);
        let signals = Arc::new(Signals { rejection, unconfirmed: AtomicBool::new(!self.synced), ..Signals::default() });
        let (context, node, worker_signals) = (Arc::clone(&self.context), self.node.clone(), Arc::clone(&signals));
        let predecessors = if seed.started_from.is_none() { self.predecessors(&seed.pod) } else { Vec::new() };
        // The resources that a new pod was admitted for may still be in use by an evicted or preempted pod.
        let evicted = self.workers.values().filter(|handle| seed.started_from.is_none() && is_evicted(handle));
        let evicted: Vec<_> = evicted.map(|handle| handle.signals.stopped.subscribe()).collect();
        let backoff = crash_backoff::wait(Arc::clone(&self.crashes), Arc::clone(&context), receiver.clone());
        let work = async move {
            let predecessors_done = async move {
                for mut stopped in evicted {
                    let _ = stopped.wait_for(|stopped| *stopped).await;
                }
                for worker in predecessors {
                    worker.closed().await;
                }
            };
            let _ = tokio::time::timeout(PREDECESSOR_TIMEOUT, predecessors_done).await;
            if seed.started_from.is_none()
                && let Some(rejection) = node.rejection(&context.client, &seed.pod).boxed().await
            {
                let _ = worker_signals.rejection.set(rejection);
            }
            worker::run(context, seed, receiver, worker_signals).boxed().await;
        };
        let task = self.tasks.spawn(backoff.then(|scope| scope.attach(work.boxed())));
        self.uid_by_task.insert(task.id(), uid.clone());
        self.workers.insert(uid, Handle { desired, signals });
    }

    /// Returns the workers of deleted but still running pods that this one replaces, as after a force deletion or
    /// snapshot restore. Each channel closes when its worker ends.
    fn predecessors(&self, pod: &Pod) -> Vec<watch::Sender<DesiredPod>> {
        let is_predecessor = |desired: &DesiredPod| desired.is_gone && replaces(pod, &desired.pod);
        self.workers
            .values()
            .map(|handle| &handle.desired)
            .filter(|desired| is_predecessor(&desired.borrow()))
            .cloned()
            .collect()
    }

    /// Returns a changed pod and its worker, if the change needs no admission and affects no other pod.
    fn independent_update(&self, key: &Key) -> Option<(&Handle, Arc<Pod>)> {
        let pod = ephemeral_containers::merged(self.pods.by_key(key)?);
        let handle = self.workers.get(object::uid(&*pod))?;
        let desired = handle.desired.borrow();
        let is_independent = !self.has_resizes
            && !desired.is_gone
            && allocation::has_same_resources(&pod, &desired.pod)
            && allocation::resize_pending_condition(&pod).is_none();
        is_independent.then_some((handle, pod))
    }

    /// Sends each worker its desired state, deleted pods first.
    fn reconcile(&mut self) {
        let listed: HashMap<String, Arc<Pod>> = self
            .pods
            .list()
            .into_iter()
            .filter_map(|pod| Some((pod.meta().uid.clone()?, ephemeral_containers::merged(pod))))
            .collect();
        // A pod whose object no longer decodes still exists and keeps running as last seen.
        let unreadable: BTreeSet<String> = self.pods.undecodable().into_iter().map(|found| found.uid).collect();
        let gone = |uid: &String| !listed.contains_key(uid) && !unreadable.contains(uid);
        for (uid, handle) in self.workers.iter().filter(|(uid, _)| gone(uid)) {
            if handle.desired.send_if_modified(|desired| !std::mem::replace(&mut desired.is_gone, true)) {
                tracing::debug!(uid, "the pod's object is gone");
            }
        }
        let (mut allocations, mut new) = (Vec::new(), Vec::new());
        for (uid, pod) in &listed {
            match self.workers.get(uid) {
                None => new.push((uid.clone(), Arc::clone(pod))),
                // A rejected pod uses no resources.
                Some(handle) if handle.signals.rejection.get().is_some() => handle.update(pod),
                Some(handle) => {
                    let DesiredPod { pod: allocated, is_gone } = &*handle.desired.borrow();
                    if !is_gone {
                        allocations.push(PodAllocation { desired: Arc::clone(pod), allocated: Arc::clone(allocated) });
                    }
                }
            }
        }
        let resizing = allocation::refresh(&mut allocations);
        self.has_resizes = !resizing.is_empty();
        self.start_new(new, &mut allocations);
        allocation::admit_resizes(&mut allocations, resizing, &self.context.node.allocatable);
        for PodAllocation { allocated, .. } in &allocations {
            if let Some(handle) = allocated.metadata.uid.as_ref().and_then(|uid| self.workers.get(uid)) {
                handle.update(allocated);
            }
        }
        for (_, Handle { signals, .. }) in self.workers.iter().filter(|(uid, _)| !gone(uid)) {
            if signals.unconfirmed.swap(false, Ordering::AcqRel) {
                signals.wake.notify_one();
            }
        }
    }

    /// Their status shows the health of their devices.
    fn wake_device_users(&self) {
        for handle in self.workers.values().filter(|handle| may_use_devices(&handle.desired.borrow().pod)) {
            handle.signals.wake.notify_one();
        }
    }

    fn poll_sources(&mut self) {
        let workers = self.workers.values().map(|handle| Arc::clone(&handle.signals)).collect();
        let poll = source_poll::poll(Arc::clone(&self.context), workers, jiff::Timestamp::now());
        // The next poll replaces one that a slow server holds up.
        self.tasks.spawn(tokio::time::timeout(REFRESH_INTERVAL.unsigned_abs(), poll).map(drop));
    }

    /// Replaces all pods' tokens with those of the announced signing key.
    fn renew_tokens(&mut self) {
        let workers = self.workers.values().map(|handle| Arc::clone(&handle.signals)).collect();
        let key_id = self.context.signing_key.borrow().clone();
        let renewal = token_renewal::renew(self.context.client.clone(), Arc::clone(&self.node.nodes), workers, key_id);
        if let Some(previous) = self.token_renewal.replace(self.tasks.spawn(renewal)) {
            previous.abort();
        }
    }

    /// A Node that is restored or registered again loses the confirmation of the signing key.
    fn repeat_lost_confirmation(&mut self) {
        let is_confirmed = token_renewal::is_confirmed(&self.node.nodes, self.context.signing_key.borrow().as_deref());
        if !is_confirmed && self.token_renewal.as_ref().is_none_or(AbortHandle::is_finished) {
            self.renew_tokens();
        }
    }

    /// Removes pods that have neither an object nor a checkpoint.
    fn remove_orphans(&mut self, orphans: &BTreeSet<String>) {
        for orphan in orphans.iter().filter(|uid| !self.workers.contains_key(*uid)) {
            let uid = orphan.clone();
            tracing::info!(uid, "removing orphaned pod");
            let context = Arc::clone(&self.context);
            let removal = self.tasks.spawn(async move {
                let mut backoff = Backoff::new(ORPHAN_RETRY_MIN, ORPHAN_RETRY_MAX);
                while let Err(error) = remove_orphan(&context, &uid).await {
                    tracing::warn!(uid, error, "failed to remove orphaned pod; retrying");
                    backoff.sleep().await;
                }
            });
            self.orphan_removals.insert(orphan.clone(), removal);
        }
    }

    /// Has workers recheck their sandboxes if the pod IP is unknown or outside the node's pod CIDRs.
    fn on_pod_cidr_change(&self, pod_cidrs: Option<Dual<Cidr>>) {
        let Some(pod_cidrs) = pod_cidrs else { return };
        let has_ip_in_cidrs = |pod: &Pod| {
            let ip = pod.status.as_ref().and_then(|status| status.pod_ip.as_deref()?.parse::<std::net::IpAddr>().ok());
            ip.is_some_and(|ip| pod_cidrs.iter().any(|cidr| cidr.contains(ip)))
        };
        for handle in self.workers.values().filter(|handle| !has_ip_in_cidrs(&handle.desired.borrow().pod)) {
            handle.signals.check_sandbox.store(true, Ordering::Release);
            handle.signals.wake.notify_one();
        }
    }

    /// Runs the eviction manager's check and carries out its plan. Returns the time until the next check.
    fn check_pressure(&self) -> Duration {
        let Context { eviction, events, .. } = &*self.context;
        let active_pod = |Handle { desired, signals }: &Handle| {
            let Footprint { disk, is_measuring, stopped_at, is_torn_down } = *signals.footprint.lock();
            (!is_torn_down).then(|| ActivePod {
                pod: Arc::clone(&desired.borrow().pod),
                usage: PodUsage { disk_bytes: disk.bytes, inodes: disk.inodes, ..PodUsage::default() },
                is_evicted: signals.eviction.get().is_some(),
                is_measuring,
                stopped_at,
            })
        };
        let plan = eviction.check(self.workers.values().filter_map(active_pod).collect(), Instant::now().into_std());
        for Handle { signals, .. } in self.workers.values() {
            if signals.disk_pressure.swap(plan.measure_disk_usage, Ordering::AcqRel) != plan.measure_disk_usage {
                signals.wake.notify_one();
            }
        }
        if let Some((uid, request)) = plan.evict {
            self.evict(&uid, request);
        }
        plan.events.into_iter().for_each(|note| events.node(eviction.node_name(), note));
        plan.next_check
    }

    fn evict(&self, uid: &str, request: eviction::Eviction) {
        if let Some(Handle { signals, .. }) = self.workers.get(uid) {
            let _ = signals.eviction.set(request);
            signals.wake.notify_one();
        }
    }

    fn forward_event(&self, event: &RuntimeEvent) {
        let Some(handle) = self.workers.get(&event.pod_uid) else { return };
        if matches!(event.change, RuntimeChange::ShimLost) {
            handle.signals.check_sandbox.store(true, Ordering::Release);
        }
        handle.signals.wake.notify_one();
    }

    fn on_worker_exit(&mut self, joined: Result<(Id, ()), tokio::task::JoinError>) {
        let id = match &joined {
            Ok((id, ())) => *id,
            Err(error) => error.id(),
        };
        let Some(uid) = self.uid_by_task.remove(&id) else { return };
        let handle = self.workers.remove(&uid);
        if let (Err(error), Some(handle)) = (joined, handle) {
            tracing::error!(uid, %error, "pod worker crashed; restarting it");
            // Restart even if the object is gone, or nothing would stop its containers.
            let pod = Arc::clone(&handle.desired.borrow().pod);
            let rejection = handle.signals.rejection.get().cloned();
            self.start(uid, WorkerSeed { started_from: Some(Arc::clone(&pod)), pod, runtime_pod: None }, rejection);
        }
        if self.synced {
            self.reconcile();
        }
    }
}

fn is_evicted(handle: &Handle) -> bool {
    handle.signals.eviction.get().is_some()
}

/// Whether two pods share a name or a PVC. Two databases on the same files would corrupt them.
fn replaces(new: &Pod, old: &Pod) -> bool {
    fn claims(pod: &Pod) -> impl Iterator<Item = &String> {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        volumes.filter_map(|volume| Some(&volume.persistent_volume_claim.as_ref()?.claim_name))
    }
    new.metadata.namespace == old.metadata.namespace
        && (new.metadata.name == old.metadata.name || claims(new).any(|claim| claims(old).any(|other| other == claim)))
}

async fn remove_orphan(context: &Context, uid: &str) -> Result<(), String> {
    actions::release(context, uid, &Signals::default()).await?;
    let dir = context.paths.pod(uid).map_err(|error| error.to_string())?;
    let paths = context.paths.clone();
    let remove = move || {
        host::mounts::unmount_below(&dir)?;
        crate::volumes::lost_and_found::rescue(&paths, &dir, None)?;
        crate::volumes::remove(&dir)
    };
    let files = utils::spawn_blocking(remove).await;
    files.map_err(|error| error.to_string())?.map_err(|error| format!("remove its files: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_replaces_one_with_same_name_or_claim() {
        let pod = |[namespace, name, claim]: [&str; 3]| -> Pod {
            let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
            let pod = json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"containers": [], "volumes": volumes}});
            serde_json::from_value(pod).expect("a pod")
        };
        // Each pod is [namespace, name, claim].
        for (new, expected) in [
            (["a", "db", "other"], true),
            (["a", "other", "data"], true),
            (["a", "other", "other"], false),
            (["b", "db", "data"], false),
        ] {
            assert_eq!(replaces(&pod(new), &pod(["a", "db", "data"])), expected, "{new:?}");
        }
    }
}
