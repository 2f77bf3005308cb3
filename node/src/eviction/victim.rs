//! Picks the pod to evict for a threshold, in the kubelet's order. Pure.

use std::{cmp::Reverse, sync::Arc, time::Instant};

use client::object;
use host::{shutdown::CRITICAL_PRIORITY, util::pod_object::is_static};
use k8s_openapi::api::core::v1::Pod;
use shared::resources::Resources;

use super::{Condition, Config, Resource, Signal, allocatable::quantity, pressure::MetThreshold};
use crate::pod::plan::termination::grace_period;

/// The status reason of an evicted pod.
pub const EVICTED: &str = "Evicted";

/// A request to a pod's worker to stop the pod for good.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    /// The reason and message of the pod's status and of its event.
    pub reason: &'static str,
    pub message: String,
    pub grace_seconds: i64,
    /// Whether the pod gives way to the node's needs, as opposed to exceeding its own limits.
    pub is_disruption: bool,
    /// The `eviction_signal` in metrics. A preemption has none.
    pub signal: Option<&'static str>,
}

impl Eviction {
    /// Evicts a pod that exceeds its own limits.
    pub fn immediate(signal: &'static str, message: String) -> Eviction {
        Eviction { reason: EVICTED, message, grace_seconds: 0, is_disruption: false, signal: Some(signal) }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PodUsage {
    pub memory_bytes: u64,
    pub pids: u64,
    pub disk_bytes: u64,
    pub inodes: u64,
}

/// A pod that is not torn down. It may be terminating.
#[derive(Clone, Debug)]
pub struct ActivePod {
    pub pod: Arc<Pod>,
    pub usage: PodUsage,
    pub is_evicted: bool,
    /// Its disk usage is being measured, or is not known yet.
    pub is_measuring: bool,
    /// When its last container had exited, and its teardown began.
    pub stopped_at: Option<Instant>,
}

impl ActivePod {
    fn used(&self, signal: Signal) -> u64 {
        match signal {
            Signal::MemoryAvailable => self.usage.memory_bytes,
            Signal::PidAvailable => self.usage.pids,
            Signal::NodeFsAvailable | Signal::ImageFsAvailable => self.usage.disk_bytes,
            Signal::NodeFsInodesFree | Signal::ImageFsInodesFree => self.usage.inodes,
        }
    }

    /// `None` for a resource that pods cannot request.
    fn requested(&self, signal: Signal) -> Option<u64> {
        let requests = Resources::of_full_pod(&self.pod);
        match signal {
            Signal::MemoryAvailable => u64::try_from(requests.memory).ok(),
            Signal::NodeFsAvailable | Signal::ImageFsAvailable => u64::try_from(requests.ephemeral_storage).ok(),
            Signal::PidAvailable | Signal::NodeFsInodesFree | Signal::ImageFsInodesFree => None,
        }
    }
}

/// Whether a pod is exempt from node-pressure eviction and admission: it is static or system-critical.
pub fn is_critical(pod: &Pod) -> bool {
    is_static(pod) || has_critical_priority(pod)
}

/// Whether a pod is never evicted. The agent deletes a pod that has the mirror pod annotation but no file, and such a
/// pod must not stay exempt through a grace period of its own choosing.
fn is_exempt(pod: &Pod) -> bool {
    if object::is_deleting(pod) { has_critical_priority(pod) } else { is_critical(pod) }
}

/// Whether a pod may preempt others and exceed its storage limits. Being static is not enough: any user can set the
/// mirror pod annotation, while a ResourceQuota can restrict priority classes.
pub fn has_critical_priority(pod: &Pod) -> bool {
    priority(pod) >= CRITICAL_PRIORITY
}

/// Picks a pod that uses the starved resource: over its request first, then the lowest priority, then the furthest
/// over its request.
pub fn select<'a>(met: &MetThreshold, pods: &'a [ActivePod]) -> Option<&'a ActivePod> {
    let signal = met.signal;
    let evictable = pods.iter().filter(|it| !it.is_evicted && !is_exempt(&it.pod));
    if Condition::of(signal) == Condition::Disk && evictable.clone().any(|pod| pod.is_measuring) {
        return None;
    }
    let candidates = evictable.filter(|it| it.used(signal) > 0);
    if signal != Signal::MemoryAvailable {
        let add = |sum: u64, pod: &ActivePod| sum.saturating_add(pod.used(signal));
        // Count what evicted pods still hold as freed already: removing many files takes long.
        let being_freed = pods.iter().filter(|pod| pod.is_evicted).fold(0, add);
        let shortfall = met.threshold.saturating_sub(met.available).saturating_sub(being_freed);
        // If all pods together use less, something else on the host fills the disk or takes the PIDs.
        let can_reclaim = shortfall > 0 && candidates.clone().fold(0, add) >= shortfall;
        if !can_reclaim {
            return None;
        }
    }
    candidates.max_by_key(|it| {
        let excess = i128::from(it.used(signal)) - i128::from(it.requested(signal).unwrap_or(0));
        (excess > 0, Reverse(priority(&it.pod)), excess)
    })
}

/// Returns the eviction of a pod that [`select`] has picked, worded as by the kubelet.
pub fn eviction(config: &Config, met: &MetThreshold, victim: &ActivePod) -> Eviction {
    let (resource, requested) = (met.signal.resource(), victim.requested(met.signal));
    // What a pod can request is measured in bytes.
    let show = |amount: u64| requested.map_or_else(|| amount.to_string(), |_| quantity(Resource::Memory, amount).0);
    let (threshold, available, used) = (show(met.threshold), show(met.available), victim.used(met.signal));
    let mut message =
        format!("The node was low on resource: {resource}. Threshold quantity: {threshold}, available: {available}. ");
    if let Some(requested) = requested.filter(|requested| used > *requested) {
        let (name, used, requested) = (object::name(&*victim.pod), show(used), show(requested));
        message +=
            &format!("Pod {name} was using {used}, request is {requested}, has larger consumption of {resource}. ");
    }
    let own_grace_seconds = grace_period(&victim.pod).as_secs();
    let grace_seconds = match config.max_pod_grace_seconds {
        _ if !met.is_soft => 0,
        ..0 => own_grace_seconds,
        max => own_grace_seconds.min(max),
    };
    Eviction { reason: EVICTED, message, grace_seconds, is_disruption: true, signal: Some(met.signal.name()) }
}

pub fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

#[cfg(test)]
pub(super) mod tests {
    use api::well_known::MIRROR_POD_ANNOTATION;
    use serde_json::json;

    use super::*;

    /// A pod that requests and uses the same amounts of every resource. Its UID is its name.
    pub(in crate::eviction) fn pod(name: &str, priority: i32, requested: u64, used: u64) -> ActivePod {
        let requests = json!({"memory": requested.to_string(), "ephemeral-storage": requested.to_string()});
        let containers = json!([{"name": "c", "resources": {"requests": requests}}]);
        // The init container's requests do not add to those of the others.
        let spec = json!({"priority": priority, "containers": containers, "initContainers": containers});
        let annotations = (name == "static").then(|| json!({MIRROR_POD_ANNOTATION: "hash"}));
        let metadata = json!({"name": name, "uid": name, "annotations": annotations});
        let pod = Arc::new(serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a pod"));
        let usage = PodUsage { memory_bytes: used, pids: used, disk_bytes: used, inodes: used };
        ActivePod { pod, usage, is_evicted: false, is_measuring: false, stopped_at: None }
    }

    fn met(signal: Signal, shortfall: u64) -> MetThreshold {
        MetThreshold { signal, is_soft: false, threshold: 1 << 20, available: (1 << 20) - shortfall }
    }

    fn selected(met: &MetThreshold, pods: &[ActivePod]) -> Option<String> {
        select(met, pods).and_then(|victim| victim.pod.metadata.name.clone())
    }

    #[test]
    fn ranks_by_request_priority_and_usage() {
        let by_request = "far-over barely-over important-over guaranteed idle-guaranteed";
        let by_usage = "guaranteed barely-over far-over idle-guaranteed important-over";
        for (signal, expected) in [
            (Signal::MemoryAvailable, by_request),
            (Signal::NodeFsAvailable, by_request),
            (Signal::PidAvailable, by_usage),
            (Signal::NodeFsInodesFree, by_usage),
        ] {
            let mut pods = vec![
                pod("guaranteed", 0, 900, 900),
                pod("idle-guaranteed", 0, 900, 10),
                pod("barely-over", 0, 400, 500),
                pod("far-over", 0, 0, 200),
                pod("important-over", 5, 0, 5000),
                pod("not-started", -1, 0, 0),
                pod("critical", CRITICAL_PRIORITY, 0, 9000),
                pod("static", 0, 0, 9000),
            ];
            let mut order = Vec::new();
            while let Some(name) = selected(&met(signal, 1), &pods) {
                pods.retain(|active| object::name(&*active.pod) != name);
                order.push(name);
            }
            assert_eq!(order.join(" "), expected, "{signal:?}");
        }
    }

    #[test]
    fn evicts_for_disk_only_if_that_helps() {
        let (small, large) = (|| pod("small", 0, 0, 100), || pod("large", 0, 0, 200));
        let evicted = || ActivePod { is_evicted: true, ..large() };
        for (case, pods, shortfall, expected) in [
            ("enough", [small(), large()], 300, Some("large")),
            ("not enough", [small(), large()], 301, None),
            ("filled by a critical pod", [small(), pod("critical", CRITICAL_PRIORITY, 0, 9000)], 101, None),
            ("being freed", [small(), evicted()], 200, None),
            ("partly being freed", [small(), evicted()], 201, Some("small")),
            ("being measured", [small(), ActivePod { is_measuring: true, ..large() }], 1, None),
            ("not measured yet", [small(), ActivePod { is_measuring: true, ..pod("new", 0, 0, 0) }], 1, None),
        ] {
            assert_eq!(selected(&met(Signal::NodeFsAvailable, shortfall), &pods).as_deref(), expected, "{case}");
        }
        assert!(select(&met(Signal::MemoryAvailable, 301), &[small(), large()]).is_some());
    }

    #[test]
    fn evicts_for_pids_only_if_that_helps() {
        let pods = [pod("small", 0, 0, 100), ActivePod { is_measuring: true, ..pod("large", 0, 0, 200) }];
        assert_eq!(selected(&met(Signal::PidAvailable, 300), &pods).as_deref(), Some("large"));
        assert_eq!(selected(&met(Signal::PidAvailable, 301), &pods), None);
    }

    #[test]
    fn node_pressure_is_a_disruption() {
        assert!(eviction(&Config::default(), &met(Signal::MemoryAvailable, 1), &pod("p", 0, 0, 1)).is_disruption);
    }

    #[test]
    fn message_names_the_threshold_and_the_excess() {
        let message = |signal, used| eviction(&Config::default(), &met(signal, 1024), &pod("p", 0, 2048, used)).message;
        let memory = "The node was low on resource: memory. Threshold quantity: 1Mi, available: 1023Ki. ";
        let excess = "Pod p was using 5Ki, request is 2Ki, has larger consumption of memory. ";
        assert_eq!(message(Signal::MemoryAvailable, 2048), memory);
        assert_eq!(message(Signal::MemoryAvailable, 5200), format!("{memory}{excess}"));
        let pids = "The node was low on resource: pids. Threshold quantity: 1048576, available: 1047552. ";
        assert_eq!(message(Signal::PidAvailable, 5200), pids);
    }

    #[test]
    fn only_soft_evictions_have_a_grace_period() {
        // The pod's own grace period is 30 seconds.
        for (is_soft, max_pod_grace_seconds, expected) in
            [(false, 20, 0), (true, 0, 0), (true, 20, 20), (true, 60, 30), (true, -1, 30)]
        {
            let config = Config { max_pod_grace_seconds, ..Config::default() };
            let met = MetThreshold { is_soft, ..met(Signal::MemoryAvailable, 1) };
            assert_eq!(eviction(&config, &met, &pod("p", 0, 0, 1)).grace_seconds, expected, "{max_pod_grace_seconds}");
        }
    }

    #[test]
    fn mirror_pod_annotation_does_not_exempt_a_terminating_pod() {
        let mut pods = [pod("bystander", 0, 0, 1), pod("static", 0, 0, 9000)];
        let deleted_at = serde_json::from_value(json!("2026-01-01T00:00:00Z")).expect("a time");
        Arc::make_mut(&mut pods[1].pod).metadata.deletion_timestamp = deleted_at;
        assert_eq!(selected(&met(Signal::MemoryAvailable, 1), &pods).as_deref(), Some("static"));
    }
}
