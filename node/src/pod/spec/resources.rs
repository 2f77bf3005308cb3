//! Converts requests and limits to cgroup settings and OOM scores. Pure.

use std::collections::BTreeMap;

use api::{
    meta::quantity,
    pod::is_sidecar,
    scheduling::pod_requests::{ContainerAmounts, pod_total},
};
use host::hugepages;
use k8s_openapi::{
    api::core::v1::{Container, Pod, PodSpec, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};
use runtime::{Qos, Resources};
use shared::resources::{self, Resources as Amounts};

use crate::{eviction::is_critical, podenv::ephemeral_containers};

/// Microseconds of one CPU accounting period.
const CPU_PERIOD_MICROS: u64 = 100_000;
/// The kernel refuses smaller quotas.
const MIN_CPU_QUOTA_MICROS: i64 = 1_000;
/// The priority class of pods that a node cannot work without.
const NODE_CRITICAL: &str = "system-node-critical";
/// The kubelet's OOM scores. Burstable containers lie between the two.
const GUARANTEED_OOM_SCORE: i32 = -997;
const BEST_EFFORT_OOM_SCORE: i32 = 1000;

/// Returns the QoS class that the API server assigned.
pub fn qos_of(pod: &Pod) -> Qos {
    match pod.status.as_ref().and_then(|status| status.qos_class.as_deref()) {
        Some("Guaranteed") => Qos::Guaranteed,
        Some("Burstable") => Qos::Burstable,
        _ => Qos::BestEffort,
    }
}

/// Returns a container's cgroup limits. It inherits pod-level limits, because programs read only their own cgroup.
pub fn container_cgroup(pod: &Pod, container: &Container) -> Resources {
    let (resources, pod_level) = (container.resources.as_ref(), pod.spec.as_ref().and_then(|s| s.resources.as_ref()));
    let limit = |name: &str| limit(resources, name).or_else(|| limit(pod_level, name));
    Resources {
        cpu_shares: Some(Resources::cpu_shares_for(
            request(resources, "cpu").or_else(|| limit("cpu")).as_ref().map(quantity::milli).unwrap_or(0),
        )),
        cpu_quota: limit("cpu").as_ref().map(quantity::milli).map(cpu_quota_for),
        cpu_period: Some(CPU_PERIOD_MICROS),
        memory_limit: limit("memory").as_ref().map(quantity::units),
        pids_limit: None,
        hugepages: huge_pages(limits(pod_level)).chain(huge_pages(limits(resources))).collect(),
        swappable_request: swappable_request(pod, container),
    }
}

/// Returns the memory request of a container that may swap: one in a Burstable pod that is not critical, whose request
/// is not also its limit.
fn swappable_request(pod: &Pod, container: &Container) -> Option<u64> {
    let (request, limit) = (requests(container.resources.as_ref()).memory, limits(container.resources.as_ref()).memory);
    let may_swap = qos_of(pod) == Qos::Burstable && !is_critical(pod) && request > 0 && request != limit;
    u64::try_from(request).ok().filter(|_| may_swap)
}

/// Returns the huge pages among the amounts, as (page size, bytes).
fn huge_pages(amounts: Amounts) -> impl Iterator<Item = (u64, u64)> {
    amounts.extended.into_iter().filter_map(|(name, bytes)| hugepages::page_size(&name).zip(u64::try_from(bytes).ok()))
}

/// Returns a container's resources, including inherited pod-level limits.
pub fn effective_resources(spec: &PodSpec, container: &Container) -> ResourceRequirements {
    let mut resources = container.resources.clone().unwrap_or_default();
    for name in ["cpu", "memory"] {
        if let Some(max) = limit(spec.resources.as_ref(), name)
            && limit(container.resources.as_ref(), name).is_none()
        {
            resources.limits.get_or_insert_default().insert(name.to_owned(), max);
        }
    }
    resources
}

/// Compares resources by value, ignoring notation.
pub fn same_resources<'a>(left: Option<&'a ResourceRequirements>, right: Option<&'a ResourceRequirements>) -> bool {
    let read = |resources: Option<&'a ResourceRequirements>| -> [BTreeMap<&'a str, quantity::Quantity>; 2] {
        let lists =
            resources.map_or([None, None], |resources| [resources.requests.as_ref(), resources.limits.as_ref()]);
        lists.map(|list| {
            list.into_iter().flatten().map(|(name, amount)| (name.as_str(), resources::parse(amount))).collect()
        })
    };
    left == right || read(left) == read(right)
}

/// The pod's cgroup. Its CPU shares follow from the requests that the scheduler reserves. It has a limit where the pod
/// names one, or where every container does.
pub fn pod_cgroup(spec: &PodSpec) -> Resources {
    let (pod_limits, summed_limits) = (limits(spec.resources.as_ref()), container_limits(spec));
    let overhead = Amounts::parse(spec.overhead.as_ref());
    let pod_limit = |amount: fn(&Amounts) -> i64| {
        let is_limited = |container: &Container| amount(&limits(container.resources.as_ref())) > 0;
        let all_are_limited = regular_containers(spec).chain(spec.init_containers.iter().flatten()).all(is_limited);
        let limit = [Some(amount(&pod_limits)), all_are_limited.then(|| amount(&summed_limits))];
        limit.into_iter().flatten().find(|limit| *limit > 0).map(|limit| limit.saturating_add(amount(&overhead)))
    };
    let requested = Amounts::of_spec(spec, Amounts::default());
    Resources {
        cpu_shares: Some(Resources::cpu_shares_for(requested.milli_cpu)),
        cpu_quota: pod_limit(|amounts: &Amounts| amounts.milli_cpu).map(cpu_quota_for),
        cpu_period: Some(CPU_PERIOD_MICROS),
        memory_limit: pod_limit(|amounts: &Amounts| amounts.memory),
        hugepages: huge_pages(requested).collect(),
        ..Resources::default()
    }
}

/// The limits of the containers that run at the same time, added up.
pub fn container_limits(spec: &PodSpec) -> Amounts {
    aggregate(spec, limits)
}

/// Returns `oom_score_adj`: the larger the share of node memory requested, the lower.
pub(super) fn oom_score(pod: &Pod, container: &Container, node_memory_bytes: i64) -> i32 {
    let Some(spec) = &pod.spec else { return BEST_EFFORT_OOM_SCORE };
    match qos_of(pod) {
        _ if spec.priority_class_name.as_deref() == Some(NODE_CRITICAL) => GUARANTEED_OOM_SCORE,
        Qos::Guaranteed => GUARANTEED_OOM_SCORE,
        Qos::BestEffort => BEST_EFFORT_OOM_SCORE,
        Qos::Burstable => {
            let memory = |container: &Container| requests(container.resources.as_ref()).memory;
            let is_init = spec.init_containers.iter().flatten().any(|init| init.name == container.name);
            // A sidecar is not killed before the containers that it serves.
            let floor = regular_containers(spec).map(memory).min().filter(|_| is_init && restarts_always(container));
            let requested = memory(container).max(floor.unwrap_or(0)).saturating_add(pod_memory_share(spec));
            let score = 1000 - i128::from(requested) * 1000 / i128::from(node_memory_bytes.max(1));
            // Stay above a Guaranteed pod that uses all memory, and below BestEffort.
            i32::try_from(score.clamp(3, 999)).unwrap_or(999)
        }
    }
}

/// Converts millicores to microseconds per [`CPU_PERIOD_MICROS`].
fn cpu_quota_for(millis: i64) -> i64 {
    millis.saturating_mul(100).max(MIN_CPU_QUOTA_MICROS)
}

/// A missing request defaults to the limit.
fn request(resources: Option<&ResourceRequirements>, name: &str) -> Option<Quantity> {
    let resources = resources?;
    let lookup = |map: &Option<BTreeMap<String, Quantity>>| map.as_ref()?.get(name).cloned();
    lookup(&resources.requests).or_else(|| lookup(&resources.limits))
}

/// A limit of zero is no limit.
fn limit(resources: Option<&ResourceRequirements>, name: &str) -> Option<Quantity> {
    resources?.limits.as_ref()?.get(name).filter(|limit| quantity::milli(limit) > 0).cloned()
}

fn limits(resources: Option<&ResourceRequirements>) -> Amounts {
    Amounts::parse(resources.and_then(|resources| resources.limits.as_ref()))
}

fn requests(resources: Option<&ResourceRequirements>) -> Amounts {
    Amounts::parse(resources.and_then(|resources| resources.requests.as_ref()))
}

/// The most that a pod's containers take at a time, without pod-level resources and overhead.
fn aggregate(spec: &PodSpec, amounts: fn(Option<&ResourceRequirements>) -> Amounts) -> Amounts {
    let share =
        |c: &Container| ContainerAmounts { amounts: amounts(c.resources.as_ref()), is_sidecar: restarts_always(c) };
    let none = Amounts::default();
    pod_total(spec.init_containers.iter().flatten().map(share), regular_containers(spec).map(share), &none, &none)
}

/// The containers that are neither init containers nor ephemeral ones.
fn regular_containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.containers.iter().filter(|container| ephemeral_containers::find(spec, &container.name).is_none())
}

/// An init container that always restarts is a sidecar.
fn restarts_always(container: &Container) -> bool {
    is_sidecar(container.restart_policy.as_deref())
}

/// Returns each container's share of the memory requested only at pod level.
fn pod_memory_share(spec: &PodSpec) -> i64 {
    let pod_only_memory =
        requests(spec.resources.as_ref()).memory.saturating_sub(aggregate(spec, requests).memory).max(0);
    let count = regular_containers(spec).count() + spec.init_containers.as_ref().map_or(0, Vec::len);
    pod_only_memory / i64::try_from(count).unwrap_or(i64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use host::shutdown::CRITICAL_PRIORITY;
    use serde_json::json;

    use super::*;
    use crate::pod::spec::tests::build_specs;

    #[test]
    fn resources_become_cgroup_values() {
        let (sandbox, container) =
            build_specs(json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": {
            "containers": [{"name": "c", "resources": {
                "limits": {"cpu": "500m", "memory": "256Mi"}, "requests": {"cpu": "250m", "memory": "128Mi"},
            }}],
            "initContainers": [{"name": "i", "resources": {"limits": {"cpu": "1", "memory": "64Mi"}}}],
        }, "status": {"qosClass": "Burstable"}}));
        let expected = Resources {
            cpu_shares: Some(256),
            cpu_quota: Some(50_000),
            cpu_period: Some(100_000),
            memory_limit: Some(256 << 20),
            ..Resources::default()
        };
        assert_eq!(container.resources, Resources { swappable_request: Some(128 << 20), ..expected.clone() });
        assert_eq!(sandbox.resources, Resources { cpu_quota: Some(100_000), ..expected });
        assert_eq!((sandbox.qos, container.oom_score_adj), (Qos::Burstable, Some(875)));
    }

    #[test]
    fn applies_pod_level_limits() {
        let (sandbox, container) = build_specs(json!({"metadata": {"name": "p"}, "spec": {
            "resources": {"limits": {"cpu": "1", "memory": "512Mi"}, "requests": {"cpu": "500m", "memory": "512Mi"}},
            "containers": [{"name": "c", "resources": {"limits": {"cpu": "200m", "memory": "0"}}}, {"name": "d"}],
        }, "status": {"qosClass": "Burstable"}}));
        let expected = Resources {
            cpu_shares: Some(512),
            cpu_quota: Some(100_000),
            cpu_period: Some(100_000),
            memory_limit: Some(512 << 20),
            ..Resources::default()
        };
        assert_eq!(sandbox.resources, expected);
        let expected_container = Resources { cpu_shares: Some(204), cpu_quota: Some(20_000), ..expected };
        assert_eq!(container.resources, expected_container);
        assert_eq!(container.oom_score_adj, Some(750), "half of the pod-level request");
    }

    #[test]
    fn huge_pages_become_limits() {
        let both = |amounts: serde_json::Value| json!({"requests": amounts, "limits": amounts});
        let main = json!({"name": "c", "resources": both(json!({"hugepages-2Mi": "4Mi", "example.org/gpu": "1"}))});
        let other = json!({"name": "d", "resources": both(json!({"hugepages-2Mi": "2Mi"}))});
        let (sandbox, container) = build_specs(json!({"spec": {"containers": [main, other]}}));
        assert_eq!(container.resources.hugepages, BTreeMap::from([(2 << 20, 4 << 20)]));
        assert_eq!(sandbox.resources.hugepages, BTreeMap::from([(2 << 20, 6 << 20)]));

        let pod_level = both(json!({"hugepages-2Mi": "8Mi", "hugepages-1Gi": "1Gi"}));
        let (sandbox, container) = build_specs(json!({"spec": {"containers": [main], "resources": pod_level}}));
        assert_eq!(container.resources.hugepages, BTreeMap::from([(2 << 20, 4 << 20), (1 << 30, 1 << 30)]));
        assert_eq!(sandbox.resources.hugepages, BTreeMap::from([(2 << 20, 8 << 20), (1 << 30, 1 << 30)]));
    }

    #[test]
    fn only_burstable_containers_with_headroom_may_swap() {
        let request = json!({"requests": {"memory": "100"}});
        let limited = |limit: &str| json!({"requests": {"memory": "100"}, "limits": {"memory": limit}});
        let mirror = json!({"kubernetes.io/config.mirror": "hash"});
        for (qos, resources, priority, annotations, expected) in [
            ("Burstable", request.clone(), 0, json!({}), Some(100)),
            ("Burstable", limited("200"), 0, json!({}), Some(100)),
            ("Burstable", limited("100"), 0, json!({}), None),
            ("Burstable", json!({"requests": {"cpu": "1"}}), 0, json!({}), None),
            ("Burstable", request.clone(), CRITICAL_PRIORITY, json!({}), None),
            ("Burstable", request.clone(), 0, mirror, None),
            ("Guaranteed", request.clone(), 0, json!({}), None),
        ] {
            let pod = json!({"metadata": {"annotations": annotations}, "status": {"qosClass": qos},
                "spec": {"priority": priority, "containers": [{"name": "c", "resources": resources}]}});
            assert_eq!(build_specs(pod.clone()).1.resources.swappable_request, expected, "{pod}");
        }
    }

    #[test]
    fn compares_resources_by_value() {
        let read =
            |value: serde_json::Value| -> ResourceRequirements { serde_json::from_value(value).expect("resources") };
        let left = read(json!({"requests": {"cpu": "1", "memory": "500Mi"}}));
        for (other, expected) in [
            (json!({"requests": {"cpu": "1000m", "memory": "524288k"}, "limits": {}}), true),
            (json!({"requests": {"cpu": "1", "memory": "500M"}}), false),
            (json!({"requests": {"cpu": "1", "memory": "500Mi"}, "limits": {"cpu": "1"}}), false),
        ] {
            assert_eq!(same_resources(Some(&left), Some(&read(other.clone()))), expected, "{other}");
        }
        assert!(same_resources(None, Some(&ResourceRequirements::default())) && !same_resources(None, Some(&left)));
    }

    #[test]
    fn pod_cgroup_counts_sidecars_init_containers_and_overhead() {
        let resources = |cpu: &str| {
            let amounts = json!({"cpu": cpu, "memory": "100"});
            json!({"requests": amounts, "limits": amounts})
        };
        let sidecar = json!({"name": "s", "restartPolicy": "Always", "resources": resources("2")});
        let init = json!({"name": "i", "resources": resources("3")});
        for (mut spec, millis, memory) in [
            (json!({"initContainers": [sidecar]}), 2100, 200),
            (json!({"initContainers": [init]}), 3000, 100),
            (json!({"initContainers": [sidecar, init]}), 5000, 200),
            (json!({"overhead": {"cpu": "250m", "memory": "20"}}), 350, 120),
            (json!({"overhead": {"cpu": "250m", "memory": "20"}, "resources": resources("1")}), 1250, 120),
        ] {
            spec["containers"] = json!([{"name": "c", "resources": resources("100m")}]);
            let cgroup = pod_cgroup(&serde_json::from_value(spec.clone()).expect("a spec"));
            let expected = (Some(Resources::cpu_shares_for(millis)), Some(millis * 100), Some(memory));
            assert_eq!((cgroup.cpu_shares, cgroup.cpu_quota, cgroup.memory_limit), expected, "{spec}");
        }
        let unlimited = json!({"containers": [{"name": "c"}], "overhead": {"cpu": "1", "memory": "20"}});
        let cgroup = pod_cgroup(&serde_json::from_value(unlimited).expect("a spec"));
        assert_eq!((cgroup.cpu_quota, cgroup.memory_limit), (None, None));
    }

    #[test]
    fn oom_score_follows_the_kubelet() {
        let memory_request = |memory: &str| json!({"requests": {"memory": memory}});
        let main = json!([{"name": "c", "resources": memory_request("256Mi")}]);
        let sidecar = json!([{"name": "first", "restartPolicy": "Always"}]);
        for (spec, qos, expected) in [
            (json!({"containers": [{"name": "c"}], "priorityClassName": "system-node-critical"}), "BestEffort", -997),
            (
                json!({"containers": [{"name": "c"}], "priorityClassName": "system-cluster-critical"}),
                "BestEffort",
                1000,
            ),
            (json!({"containers": main, "initContainers": sidecar}), "Burstable", 750),
            (json!({"containers": main, "initContainers": [{"name": "first"}]}), "Burstable", 999),
            (
                json!({"containers": main, "initContainers": [{"name": "first"}], "resources": memory_request("512Mi")}),
                "Burstable",
                875,
            ),
        ] {
            let pod: Pod = serde_json::from_value(json!({"spec": spec, "status": {"qosClass": qos}})).expect("a pod");
            // The init container if there is one: `containers` lists those last.
            let last = pod.spec.iter().flat_map(host::util::pod_object::containers).last().expect("a container");
            assert_eq!(oom_score(&pod, last, 1 << 30), expected, "{spec}");
        }
    }
}
