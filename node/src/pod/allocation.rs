//! Admits in-place pod resizes. A resize that does not fit is deferred and retried whenever the node changes. Pure.
//!
//! Workers see a pod with its allocated resources, plus a `PodResizePending` condition if it is waiting.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use client::object;
use host::util::pod_object::containers;
use k8s_openapi::{
    api::core::v1::{Container, Pod, PodCondition},
    apimachinery::pkg::api::resource::Quantity,
};
use shared::resources::Resources;

use super::{admission::NodeCapacity, spec::same_resources};

/// The condition of a pod with a deferred resize.
pub const RESIZE_PENDING: &str = "PodResizePending";
/// Its reason. The API server rejects infeasible resizes.
pub const DEFERRED: &str = "Deferred";

/// A pod on the node.
#[derive(Clone, Debug)]
pub struct PodAllocation {
    /// As in the API.
    pub desired: Arc<Pod>,
    /// With its allocated resources.
    pub allocated: Arc<Pod>,
}

/// Updates each `allocated` pod from its `desired` one, but keeps the allocated resources. Returns the indexes of the
/// pods whose desired resources differ, which need a resize.
pub fn refresh(allocations: &mut [PodAllocation]) -> Vec<usize> {
    let mut resizing = Vec::new();
    for (index, PodAllocation { desired, allocated }) in allocations.iter_mut().enumerate() {
        let is_allocated = Arc::ptr_eq(desired, allocated) || has_same_resources(desired, allocated);
        if !is_allocated {
            resizing.push(index);
            *allocated = Arc::new(with_resources(desired, allocated));
        } else if object::revision(&**desired) != object::revision(&**allocated)
            || resize_pending_condition(allocated).is_some()
        {
            *allocated = with_pending(desired, None);
        }
    }
    resizing
}

/// Allocates the resizes that fit, in priority order.
pub fn admit_resizes(
    allocations: &mut [PodAllocation],
    mut resizing: Vec<usize>,
    allocatable: &BTreeMap<String, Quantity>,
) {
    resizing.sort_by_key(|index| rank(&allocations[*index]));
    for index in resizing {
        let allocation = &allocations[index];
        let find_shortage = || {
            let mut capacity = NodeCapacity::new(allocatable);
            let others = allocations.iter().enumerate().filter(|(other, _)| *other != index);
            others.for_each(|(_, other)| capacity.add_pod(&other.allocated));
            capacity.shortage(&allocation.desired)
        };
        // Shrinking always fits.
        let allocated = match grows(allocation).then(find_shortage).flatten() {
            Some((_, message)) => with_pending(&allocation.allocated, Some(deferred_condition(message))),
            None => with_pending(&allocation.desired, None),
        };
        allocations[index].allocated = allocated;
    }
}

/// Orders resizes: shrinks first, then by priority, Guaranteed QoS, and time waited.
fn rank(allocation: &PodAllocation) -> impl Ord + use<> {
    let pod = &allocation.desired;
    let priority = pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
    let class = pod.status.as_ref().and_then(|status| status.qos_class.as_deref());
    let since = resize_pending_condition(pod)
        .and_then(|condition| condition.last_transition_time.as_ref())
        .map(|since| since.0);
    let wait_order = (since.is_none(), since, pod.metadata.uid.clone());
    (grows(allocation), Reverse(priority), class != Some("Guaranteed"), wait_order)
}

fn grows(allocation: &PodAllocation) -> bool {
    let requests = |pod: &Pod| pod.spec.as_ref().map(|spec| Resources::of_spec(spec, Resources::default()));
    let [desired, allocated] =
        [&allocation.desired, &allocation.allocated].map(|pod| requests(pod).unwrap_or_default());
    allocated.is_less_than(&desired)
}

fn deferred_condition(message: String) -> PodCondition {
    PodCondition {
        type_: RESIZE_PENDING.to_owned(),
        status: "True".to_owned(),
        reason: Some(DEFERRED.to_owned()),
        message: Some(message),
        ..PodCondition::default()
    }
}

/// Returns the pod's `PodResizePending` condition.
pub fn resize_pending_condition(pod: &Pod) -> Option<&PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == RESIZE_PENDING)
}

/// Returns the pod with its pending condition set or cleared.
fn with_pending(pod: &Arc<Pod>, pending_condition: Option<PodCondition>) -> Arc<Pod> {
    if resize_pending_condition(pod) == pending_condition.as_ref() {
        return Arc::clone(pod);
    }
    let mut pod = Pod::clone(pod);
    let conditions = pod.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|condition| condition.type_ != RESIZE_PENDING);
    conditions.extend(pending_condition);
    Arc::new(pod)
}

/// Whether two versions of a pod have the same resources.
pub fn has_same_resources(left: &Pod, right: &Pod) -> bool {
    let (Some(left), Some(right)) = (&left.spec, &right.spec) else { return true };
    let same_name = |container: &Container| containers(right).find(|other| other.name == container.name);
    let mut pairs = containers(left).filter_map(|container| Some((container, same_name(container)?)));
    same_resources(left.resources.as_ref(), right.resources.as_ref())
        && pairs.all(|(left, other)| same_resources(left.resources.as_ref(), other.resources.as_ref()))
}

/// A pod with the resources of another version of it.
fn with_resources(pod: &Pod, source: &Pod) -> Pod {
    let mut pod = pod.clone();
    if let (Some(spec), Some(source)) = (&mut pod.spec, &source.spec) {
        spec.resources.clone_from(&source.resources);
        for container in spec.init_containers.iter_mut().flatten().chain(&mut spec.containers) {
            if let Some(source_container) =
                containers(source).find(|source_container| source_container.name == container.name)
            {
                container.resources.clone_from(&source_container.resources);
            }
        }
    }
    pod
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    struct ResizeCase {
        name: &'static str,
        /// `allocated` and `desired` are CPU requests, in cores.
        allocated: i64,
        desired: i64,
        priority: i32,
        class: &'static str,
        /// When its resize was deferred.
        since: Option<&'static str>,
    }

    const BASE_CASE: ResizeCase =
        ResizeCase { name: "", allocated: 1, desired: 1, priority: 0, class: "Burstable", since: None };

    fn pod_allocation(case: &ResizeCase) -> PodAllocation {
        let conditions =
            case.since.map(|at| json!([{"type": RESIZE_PENDING, "status": "True", "lastTransitionTime": at}]));
        let pod = |cpus: i64, version: &str, conditions: &Option<Value>| -> Arc<Pod> {
            let container = json!({"name": "c", "resources": {"requests": {"cpu": cpus.to_string()}}});
            let pod = json!({"metadata": {"name": case.name, "uid": case.name, "resourceVersion": version},
                "spec": {"containers": [container], "priority": case.priority},
                "status": {"qosClass": case.class, "conditions": conditions}});
            Arc::new(serde_json::from_value(pod).expect("a pod"))
        };
        PodAllocation { desired: pod(case.desired, "2", &conditions), allocated: pod(case.allocated, "1", &None) }
    }

    /// Admits resizes on a node with `cpus` CPUs, and returns each pod's name and allocated CPU request. `?` marks a
    /// deferred resize: `a1? b2` means that `a` has 1 CPU and is waiting, and `b` has 2.
    fn admit_and_summarize(cpus: i64, allocations: &mut [PodAllocation]) -> String {
        let allocatable =
            [("cpu".to_owned(), Quantity(cpus.to_string())), ("pods".to_owned(), Quantity("9".to_owned()))];
        let resizing = refresh(allocations);
        admit_resizes(allocations, resizing, &allocatable.into());
        let show = |PodAllocation { allocated, .. }: &PodAllocation| {
            let cpu =
                &allocated.spec.as_ref().expect("a spec").containers[0].resources.as_ref().expect("resources").requests;
            let marker = if resize_pending_condition(allocated).is_some() { "?" } else { "" };
            format!("{}{}{marker}", object::name(&**allocated), cpu.as_ref().expect("requests")["cpu"].0)
        };
        allocations.iter().map(show).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn defers_resize_until_it_fits() {
        let mut allocations = [
            ResizeCase { name: "a", desired: 3, ..BASE_CASE },
            ResizeCase { name: "b", allocated: 2, desired: 2, ..BASE_CASE },
        ]
        .map(|case| pod_allocation(&case));
        assert_eq!(admit_and_summarize(4, &mut allocations), "a1? b2");
        let message =
            resize_pending_condition(&allocations[0].allocated).and_then(|condition| condition.message.as_deref());
        assert_eq!(message, Some("Node didn't have enough resource: cpu, requested: 3000, used: 2000, capacity: 4000"));
        let before = Arc::clone(&allocations[0].allocated);
        assert_eq!(
            (admit_and_summarize(4, &mut allocations), &*allocations[0].allocated),
            ("a1? b2".to_owned(), &*before),
            "an unchanged deferral does not change the pod"
        );

        // The other pod shrinks, which counts once its status reports it.
        let mut smaller = Pod::clone(&allocations[1].desired);
        let container = &mut smaller.spec.as_mut().expect("a spec").containers[0];
        container.resources = serde_json::from_value(json!({"requests": {"cpu": "1000m"}})).expect("resources");
        smaller.metadata.resource_version = Some("3".to_owned());
        let status = smaller.status.as_mut().expect("a status");
        status.resources = serde_json::from_value(json!({"requests": {"cpu": "2"}})).expect("resources");
        allocations[1].desired = Arc::new(smaller.clone());
        assert_eq!(admit_and_summarize(4, &mut allocations), "a1? b1000m");
        smaller.status.as_mut().expect("a status").resources = None;
        smaller.metadata.resource_version = Some("4".to_owned());
        allocations[1].desired = Arc::new(smaller);
        assert_eq!(admit_and_summarize(4, &mut allocations), "a3 b1000m");

        allocations[0].desired = pod_allocation(&ResizeCase { name: "a", desired: 9, ..BASE_CASE }).desired;
        assert_eq!(admit_and_summarize(4, &mut allocations), "a3? b1000m");
        allocations[0].desired = pod_allocation(&ResizeCase { name: "a", desired: 3, ..BASE_CASE }).desired;
        assert_eq!(admit_and_summarize(4, &mut allocations), "a3 b1000m", "a reverted resize is not pending");
    }

    #[test]
    fn orders_resizes_by_priority_and_wait_time() {
        let grows = ResizeCase { desired: 2, ..BASE_CASE };
        let table = [
            ([ResizeCase { name: "a", ..grows }, ResizeCase { name: "b", priority: 1, ..grows }], "a1? b2"),
            ([ResizeCase { name: "a", ..grows }, ResizeCase { name: "b", class: "Guaranteed", ..grows }], "a1? b2"),
            (
                [
                    ResizeCase { name: "a", ..grows },
                    ResizeCase { name: "b", since: Some("2026-01-01T00:00:00Z"), ..grows },
                ],
                "a1? b2",
            ),
            ([ResizeCase { name: "a", ..grows }, ResizeCase { name: "b", ..grows }], "a2 b1?"),
            // Freed resources are available at once, since no status says they are still held.
            (
                [
                    ResizeCase { name: "a", priority: 1, ..grows },
                    ResizeCase { name: "b", allocated: 2, desired: 1, ..BASE_CASE },
                ],
                "a2 b1",
            ),
        ];
        for (case, expected) in table {
            let mut allocations = case.map(|case| pod_allocation(&case));
            assert_eq!(admit_and_summarize(3, &mut allocations), expected);
        }
    }
}
