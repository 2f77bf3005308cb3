//! Picks the pods that make room for a critical pod which bypassed the scheduler. Pure.

use k8s_openapi::api::core::v1::Pod;
use runtime::Qos;

use super::{
    admission::{NodeCapacity, active_spec},
    plan::termination::grace_period,
    spec::qos_of,
};
use crate::eviction::{Eviction, has_critical_priority, priority};

/// The status reason of a preempted pod.
const PREEMPTING: &str = "Preempting";

/// Returns the pods to stop so that `pod` fits. There are none if it is not critical, or if stopping pods cannot help.
///
/// A pod of a higher QoS class is picked only for what all pods of the lower classes cannot free.
pub fn victims<'a>(pod: &Pod, capacity: &NodeCapacity, admitted: impl Iterator<Item = &'a Pod>) -> Vec<&'a Pod> {
    if !has_critical_priority(pod) || capacity.has_port_conflict(pod) {
        return Vec::new();
    }
    let mut candidates: Vec<Candidate> = admitted
        .filter(|other| active_spec(other).is_some() && priority(other) < priority(pod))
        .map(|pod| Candidate { pod, requests: capacity.demands(pod).map(|demand| demand.requested).collect() })
        .collect();
    // Of two equally useful pods, the smaller one is picked.
    candidates.sort_by_cached_key(|candidate| {
        let requests = shared::resources::Resources::of_full_pod(candidate.pod);
        (requests.memory, requests.milli_cpu)
    });
    let shortfall: Vec<i64> = capacity.demands(pod).map(|demand| demand.shortfall()).collect();
    let mut picked: Vec<Candidate> = Vec::new();
    for class in [Qos::Guaranteed, Qos::Burstable, Qos::BestEffort] {
        let mut of_class: Vec<Candidate> = candidates.extract_if(.., |it| qos_of(it.pod) == class).collect();
        let mut missing = candidates.iter().chain(&picked).fold(shortfall.clone(), |rest, it| it.leaves(&rest));
        while missing.iter().any(|amount| *amount > 0) {
            let distances = of_class.iter().map(|it| it.distance(&missing)).enumerate();
            let Some((index, _)) = distances.min_by(|a, b| a.1.total_cmp(&b.1)) else { return Vec::new() };
            missing = of_class[index].leaves(&missing);
            picked.push(of_class.remove(index));
        }
    }
    picked.into_iter().map(|candidate| candidate.pod).collect()
}

/// A victim gets its whole grace period.
pub fn eviction(victim: &Pod) -> Eviction {
    let message = "Preempted in order to admit critical pod".to_owned();
    Eviction {
        reason: PREEMPTING,
        message,
        grace_seconds: grace_period(victim).as_secs(),
        is_disruption: true,
        signal: None,
    }
}

struct Candidate<'a> {
    pod: &'a Pod,
    /// In the order of [`NodeCapacity::demands`].
    requests: Vec<i64>,
}

impl Candidate<'_> {
    /// Returns what is still missing once this pod has stopped.
    fn leaves(&self, missing: &[i64]) -> Vec<i64> {
        missing.iter().zip(&self.requests).map(|(missing, freed)| missing.saturating_sub(*freed).max(0)).collect()
    }

    /// Zero if this pod alone frees all that is missing.
    fn distance(&self, missing: &[i64]) -> f64 {
        let fractions =
            self.leaves(missing).into_iter().zip(missing).map(|(left, all)| left as f64 / (*all).max(1) as f64);
        fractions.map(|fraction| fraction * fraction).sum()
    }
}

#[cfg(test)]
mod tests {
    use host::shutdown::CRITICAL_PRIORITY;
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn picks_few_small_pods_of_low_qos_classes() {
        let pod = |name: &str, cpus: i64, qos: &str, priority: i32| -> Pod {
            let containers = json!([{"name": "c", "resources": {"requests": {"cpu": cpus.to_string()}}}]);
            let spec = json!({"containers": containers, "priority": priority});
            from_value(json!({"metadata": {"name": name}, "spec": spec, "status": {"qosClass": qos}})).expect("a pod")
        };
        let admitted = [
            pod("idle", 0, "BestEffort", 0),
            pod("large", 2, "Burstable", 0),
            pod("small", 1, "Burstable", 0),
            pod("guaranteed", 4, "Guaranteed", 0),
            pod("critical", 3, "Burstable", CRITICAL_PRIORITY),
        ];
        for (cpus, priority, expected) in [
            (0, CRITICAL_PRIORITY, "idle"),
            (1, CRITICAL_PRIORITY, "small"),
            (2, CRITICAL_PRIORITY, "large"),
            (3, CRITICAL_PRIORITY, "large small"),
            (5, CRITICAL_PRIORITY, "guaranteed small"),
            (8, CRITICAL_PRIORITY, ""),
            (3, CRITICAL_PRIORITY + 1000, "critical"),
            (1, 1000, ""),
        ] {
            let mut capacity = NodeCapacity::new(&from_value(json!({"cpu": "10", "pods": "5"})).expect("amounts"));
            admitted.iter().for_each(|pod| capacity.add_pod(pod));
            let victims = victims(&pod("new", cpus, "Burstable", priority), &capacity, admitted.iter());
            let names: Vec<&str> = victims.into_iter().map(client::object::name).collect();
            assert_eq!(names.join(" "), expected, "{cpus} CPUs at priority {priority}");
        }
    }
}
