//! The eviction manager: publishes the pressure conditions, and picks one pod at a time for eviction.

use std::time::{Duration, Instant};

use client::{events::EventNote, object};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::{
    ActivePod, Condition, Config, Eviction, PodUsage, Pressure, Stats,
    pressure::{Assessment, History},
    victim,
};

/// The interval of checks while no threshold is near, as in the kubelet.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The interval near a threshold, and during an eviction.
pub const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the next eviction waits for the teardown of the last victim, after its grace period.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long eviction waits for the teardown of any other pod. Its cgroup is removed before its tmpfs volumes, so for a
/// moment it holds memory that no pod is seen to use.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long eviction for disk space or inodes waits for unused images to be removed, which needs the list of pods from
/// an API server.
const IMAGE_GC_TIMEOUT: Duration = Duration::from_secs(30);
/// How long it waits for pods to be measured again. Pods with many files can keep some measurement running for ever.
const REMEASUREMENT_TIMEOUT: Duration = Duration::from_secs(60);

pub struct EvictionManager {
    config: Config,
    node_name: String,
    stats: Box<dyn Stats>,
    state: Mutex<State>,
    pressure: watch::Sender<Pressure>,
    image_gc_request: Notify,
}

#[derive(Default)]
struct State {
    history: History,
    /// The result of the last attempt to set the ceiling: the limits of the cgroup that holds all pods.
    ceiling: Option<Result<(), String>>,
    /// The UID of the last victim, and until when its teardown is awaited.
    last_victim: Option<(String, Instant)>,
    /// Until when the removal of unused images is awaited. Set for as long as a disk eviction is due.
    image_gc_deadline: Option<Instant>,
    /// Since when a disk eviction has been due.
    disk_due_since: Option<Instant>,
}

/// What the pod manager does after a check.
#[derive(Debug, Default)]
pub struct Plan {
    /// The UID of a pod to evict.
    pub evict: Option<(String, Eviction)>,
    /// Whether the disk usage of all pods must be measured.
    pub measure_disk_usage: bool,
    /// Events about the Node.
    pub events: Vec<EventNote>,
    pub next_check: Duration,
}

impl EvictionManager {
    pub fn new(config: Config, node_name: String, stats: Box<dyn Stats>) -> EvictionManager {
        EvictionManager {
            config,
            node_name,
            stats,
            state: Mutex::default(),
            pressure: watch::Sender::default(),
            image_gc_request: Notify::new(),
        }
    }

    pub fn node_name(&self) -> &str {
        &self.node_name
    }

    /// Watches the pressure conditions.
    pub fn pressure(&self) -> watch::Receiver<Pressure> {
        self.pressure.subscribe()
    }

    /// Whether a threshold for disk space or inodes was met, and past its grace period, at the last check.
    pub fn is_disk_low(&self) -> bool {
        self.state.lock().image_gc_deadline.is_some()
    }

    /// Waits until the disk becomes low.
    pub async fn image_gc_requested(&self) {
        self.image_gc_request.notified().await;
    }

    /// Reports that no more images can be removed, so that pods are evicted if the disk is still low.
    pub fn finish_image_gc(&self, now: Instant) {
        if let Some(deadline) = &mut self.state.lock().image_gc_deadline {
            *deadline = now.min(*deadline);
        }
    }

    /// Checks the thresholds. The caller fills in the disk usage of `pods`; their memory and PID usage is read here,
    /// and only if a pod must be evicted.
    pub fn check(&self, mut pods: Vec<ActivePod>, now: Instant) -> Plan {
        let mut state = self.state.lock();
        let ceiling_event = self.ensure_ceiling(&mut state);
        let is_stopping = |uid: &str| pods.iter().any(|it| it.is_evicted && object::uid(&*it.pod) == uid);
        state.last_victim.take_if(|(uid, deadline)| now >= *deadline || !is_stopping(uid));
        let mut assessment = state.history.assess(&self.config, &self.stats.observe(), now);
        let is_tearing_down = pods.iter().filter_map(|pod| pod.stopped_at).any(|at| now < at + TEARDOWN_TIMEOUT);
        let may_evict = state.last_victim.is_none() && !is_tearing_down;
        if may_evict && assessment.due.iter().any(|met| Condition::of(met.signal) != Condition::Disk) {
            for ActivePod { pod, usage, .. } in &mut pods {
                let PodUsage { memory_bytes, pids, .. } = self.stats.pod_usage(object::uid(&**pod));
                (usage.memory_bytes, usage.pids) = (memory_bytes, pids);
            }
            // The OOM killer may have ended the pressure meanwhile. The ranking would then lack the pod that caused it.
            assessment = state.history.assess(&self.config, &self.stats.observe(), now);
        }
        let Assessment { pressure, due, is_disk_low, is_near_threshold } = assessment;
        let mut plan = Plan { measure_disk_usage: is_disk_low, events: self.publish(pressure), ..Plan::default() };
        plan.events.extend(ceiling_event);
        let is_disk_due = due.iter().any(|met| Condition::of(met.signal) == Condition::Disk);
        if is_disk_due && state.image_gc_deadline.is_none() {
            self.image_gc_request.notify_one();
        }
        state.image_gc_deadline = is_disk_due.then(|| state.image_gc_deadline.unwrap_or(now + IMAGE_GC_TIMEOUT));
        let awaits_image_gc = state.image_gc_deadline.is_some_and(|deadline| now < deadline);
        state.disk_due_since = is_disk_due.then(|| state.disk_due_since.unwrap_or(now));
        if state.disk_due_since.is_some_and(|since| now >= since + REMEASUREMENT_TIMEOUT) {
            // Rank by the last result. A pod that has none may be the cause, so eviction still waits for it.
            for pod in pods.iter_mut().filter(|pod| pod.usage.inodes > 0) {
                pod.is_measuring = false;
            }
        }
        let mut due =
            due.iter().filter(|met| may_evict && !(awaits_image_gc && Condition::of(met.signal) == Condition::Disk));
        if let Some((met, victim)) = due.find_map(|met| Some((met, victim::select(met, &pods)?))) {
            let (uid, eviction) = (object::uid(&*victim.pod).to_owned(), victim::eviction(&self.config, met, victim));
            tracing::warn!(pod = %client::Key::of(&*victim.pod), cause = eviction.message.trim_end(), "evicting pod");
            let message = format!("Attempting to reclaim {}", met.signal.resource());
            plan.events.push(EventNote::warning("EvictionThresholdMet", message));
            let grace_period = Duration::from_secs(eviction.grace_seconds.unsigned_abs());
            state.last_victim = Some((uid.clone(), now + grace_period + CLEANUP_TIMEOUT));
            plan.evict = Some((uid, eviction));
        }
        let is_waiting =
            state.last_victim.is_some() || awaits_image_gc || is_disk_low && pods.iter().any(|pod| pod.is_measuring);
        plan.next_check = if is_near_threshold || is_waiting { MIN_CHECK_INTERVAL } else { IDLE_CHECK_INTERVAL };
        plan
    }

    /// The memory ceiling is not set below the current usage. Eviction lowers that, so a later attempt succeeds.
    fn ensure_ceiling(&self, state: &mut State) -> Option<EventNote> {
        if state.ceiling == Some(Ok(())) {
            return None;
        }
        let result = self.stats.set_ceiling().map_err(|error| error.to_string());
        if let Err(error) = &result
            && state.ceiling.as_ref() != Some(&result)
        {
            tracing::warn!(error, "failed to limit the cgroup of all pods; retrying");
        }
        let is_set = result.is_ok();
        state.ceiling = Some(result);
        is_set.then(|| EventNote::normal("NodeAllocatableEnforced", "Updated Node Allocatable limit across pods"))
    }

    /// Publishes the conditions, and returns an event for each that has changed.
    fn publish(&self, pressure: Pressure) -> Vec<EventNote> {
        let mut events = Vec::new();
        self.pressure.send_if_modified(|published| {
            for condition in published.0.symmetric_difference(&pressure.0) {
                let (_, reason) = condition.reasons(pressure.has(*condition));
                events.push(EventNote::normal(reason, format!("Node {} status is now: {reason}", self.node_name)));
            }
            *published = pressure;
            !events.is_empty()
        });
        events
    }
}

#[cfg(test)]
mod tests {
    use std::{io, sync::Arc};

    use super::{
        super::{Observation, Scope, Signal, victim::tests::pod},
        *,
    };

    const MIB: u64 = 1 << 20;

    /// A host on which every pod uses a MiB per character of its UID.
    #[derive(Clone, Default)]
    struct FakeStats(Arc<Mutex<FakeHost>>);

    #[derive(Default)]
    struct FakeHost {
        /// The available memory in successive observations. The last value stays.
        available_mib: Vec<u64>,
        /// Of 1000. If it is set, memory is not observed.
        free_inodes: Option<u64>,
        /// How many attempts to set the ceiling fail, and how many were made.
        ceiling_faults: u32,
        ceiling_attempts: u32,
    }

    impl Stats for FakeStats {
        fn observe(&self) -> Vec<Observation> {
            if let Some(available) = self.0.lock().free_inodes {
                return vec![Observation {
                    signal: Signal::NodeFsInodesFree,
                    scope: Scope::Node,
                    available,
                    capacity: 1000,
                }];
            }
            let values = &mut self.0.lock().available_mib;
            let mib = if values.len() > 1 { Some(values.remove(0)) } else { values.first().copied() };
            let (signal, scope, capacity) = (Signal::MemoryAvailable, Scope::Pods, 1000 * MIB);
            mib.map(|mib| Observation { signal, scope, available: mib * MIB, capacity }).into_iter().collect()
        }

        fn pod_usage(&self, uid: &str) -> PodUsage {
            PodUsage { memory_bytes: uid.len() as u64 * MIB, ..PodUsage::default() }
        }

        fn set_ceiling(&self) -> io::Result<()> {
            let mut host = self.0.lock();
            host.ceiling_attempts += 1;
            if host.ceiling_attempts > host.ceiling_faults { Ok(()) } else { Err(io::ErrorKind::ResourceBusy.into()) }
        }
    }

    impl EvictionManager {
        /// A manager on a host without pressure.
        pub(crate) fn idle() -> EvictionManager {
            manager(FakeHost::default()).0
        }
    }

    fn manager(host: FakeHost) -> (EvictionManager, FakeStats) {
        let stats = FakeStats(Arc::new(Mutex::new(host)));
        (EvictionManager::new(Config::default(), "n1".to_owned(), Box::new(stats.clone())), stats)
    }

    /// Parses pod names. `!` marks an evicted pod.
    fn pods(names: &str) -> Vec<ActivePod> {
        let parse =
            |name: &str| ActivePod { is_evicted: name.ends_with('!'), ..pod(name.trim_end_matches('!'), 0, 0, 0) };
        names.split(' ').map(parse).collect()
    }

    #[test]
    fn evicts_one_pod_at_a_time() {
        let ((manager, stats), start) = (manager(FakeHost::default()), Instant::now());
        // (seconds elapsed, MiB available, pods, victim, events, seconds to the next check)
        for (second, available, names, victim, events, next_check) in [
            (0, 500, "a bb ccc dddd", None, "NodeAllocatableEnforced", 10),
            (10, 150, "a bb ccc dddd", None, "", 1),
            (11, 50, "a bb ccc dddd", Some("dddd"), "NodeHasInsufficientMemory EvictionThresholdMet", 1),
            (12, 50, "a bb ccc dddd!", None, "", 1),
            (13, 50, "a bb ccc", Some("ccc"), "EvictionThresholdMet", 1),
            // Its teardown hangs.
            (42, 50, "a bb ccc!", None, "", 1),
            (43, 50, "a bb ccc!", Some("bb"), "EvictionThresholdMet", 1),
            (44, 500, "a ccc!", None, "", 10),
            (343, 500, "a", None, "NodeHasSufficientMemory", 10),
        ] {
            stats.0.lock().available_mib = vec![available];
            let plan = manager.check(pods(names), start + Duration::from_secs(second));
            let reasons = plan.events.iter().map(|note| note.reason).collect::<Vec<_>>().join(" ");
            let evicted = plan.evict.as_ref().map(|(uid, _)| uid.as_str());
            assert_eq!((evicted, &*reasons, plan.next_check.as_secs()), (victim, events, next_check), "at {second} s");
            assert_eq!(manager.pressure().borrow().has(Condition::Memory), (11..343).contains(&second));
        }
    }

    #[test]
    fn evicts_no_pod_if_the_pressure_ends_during_the_check() {
        let (manager, _) = manager(FakeHost { available_mib: vec![50, 500], ..FakeHost::default() });
        assert_eq!(manager.check(pods("bystander"), Instant::now()).evict, None);
    }

    #[test]
    fn waits_briefly_for_a_pod_that_is_being_torn_down() {
        let ((manager, _), start) =
            (manager(FakeHost { available_mib: vec![50], ..FakeHost::default() }), Instant::now());
        let pods = vec![pod("bystander", 0, 0, 0), ActivePod { stopped_at: Some(start), ..pod("done", 0, 0, 0) }];
        assert_eq!(manager.check(pods.clone(), start).evict, None);
        assert!(manager.check(pods, start + TEARDOWN_TIMEOUT).evict.is_some());
    }

    #[test]
    fn disk_eviction_waits_for_image_gc() {
        let ((manager, stats), start) = (manager(FakeHost::default()), Instant::now());
        // (seconds elapsed, whether image GC has just finished, free inodes, whether a pod is evicted)
        for (second, has_finished, free_inodes, evicts) in [
            (0, false, 10, false),
            (1, true, 500, false),
            (10, false, 10, false),
            (11, true, 10, true),
            (12, false, 500, false),
            // Image GC hangs.
            (20, false, 10, false),
            (49, false, 10, false),
            (50, false, 10, true),
        ] {
            let now = start + Duration::from_secs(second);
            stats.0.lock().free_inodes = Some(free_inodes);
            if has_finished {
                manager.finish_image_gc(now);
            }
            let plan = manager.check(vec![pod("p", 0, 0, 100)], now);
            assert_eq!((plan.evict.is_some(), manager.is_disk_low()), (evicts, free_inodes == 10), "at {second} s");
        }
    }

    #[test]
    fn sets_the_ceiling_until_it_succeeds() {
        let (manager, stats) = manager(FakeHost { ceiling_faults: 2, ..FakeHost::default() });
        (0..5).for_each(|_| drop(manager.check(Vec::new(), Instant::now())));
        assert_eq!(stats.0.lock().ceiling_attempts, 3);
    }

    #[test]
    fn endless_measurements_do_not_prevent_disk_eviction() {
        let (manager, _) = manager(FakeHost { free_inodes: Some(10), ..FakeHost::default() });
        let start = Instant::now();
        // (seconds elapsed, inodes in the last measurement of the slow pod, whether a pod is evicted)
        for (second, inodes, evicts) in [(0, 900, false), (59, 900, false), (60, 0, false), (61, 900, true)] {
            let pods = vec![pod("other", 0, 0, 100), ActivePod { is_measuring: true, ..pod("slow", 0, 0, inodes) }];
            let plan = manager.check(pods, start + Duration::from_secs(second));
            assert_eq!(plan.evict.map(|(uid, _)| uid).as_deref(), evicts.then_some("slow"), "at {second} s");
        }
    }
}
