//! In-place pod resize: computes the cgroup changes for newly allocated resources, and their events. Pure.

use std::collections::BTreeMap;

use api::{
    meta::quantity,
    pod::is_sidecar,
    scheduling::pod_requests::{ContainerAmounts, pod_total},
};
use client::events::EventNote;
use host::{cgroup::Usage, util::pod_object::is_terminal};
use k8s_openapi::{
    api::core::v1::{Container, Pod, PodCondition, PodSpec, PodStatus, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};
use runtime::Resources;
use serde_json::{Value, json};
use shared::resources;

use super::{
    allocation::{DEFERRED, RESIZE_PENDING},
    containers::{PodContainer, Role, pod_containers},
    spec::{self, effective_resources, same_resources},
    state::{ContainerView, PodState},
};

/// The condition of a pod whose allocated resources are not applied yet.
pub const RESIZE_IN_PROGRESS: &str = "PodResizeInProgress";
/// Its reason when applying them fails.
pub const RESIZE_ERROR_REASON: &str = "Error";

/// New limits for a pod and for those containers that need no restart.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PodResize {
    pub containers: Vec<ContainerResize>,
    pub pod: Resources,
    /// Memory limits that decrease: the container (`None` for the pod) and the new limit in bytes.
    pub lowered_memory: Vec<(Option<String>, i64)>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ContainerResize {
    pub container: String,
    pub attempt: u32,
    pub limits: Resources,
    /// The requests and limits that `limits` derives from.
    pub resources: ResourceRequirements,
}

/// Returns the change to apply now, if any.
pub fn next_change(pod: &Pod, state: &PodState) -> Option<PodResize> {
    let (pod_spec, current_cgroup) = (pod.spec.as_ref()?, state.cgroup.as_ref()?);
    let mut change = PodResize { pod: spec::pod_cgroup(pod_spec), ..PodResize::default() };
    for pod_container in pod_containers(pod) {
        let view = state.view(pod_container.name());
        if requires_restart(pod, pod_container, &view) {
            // Do not lower the pod's limits until this container has restarted.
            change.pod = larger(current_cgroup, &change.pod);
        } else if is_resized(pod, pod_container, &view) {
            let container = pod_container.name().to_owned();
            let (limits, resources) =
                (spec::container_cgroup(pod, pod_container.spec), effective_resources(pod_spec, pod_container.spec));
            let before = view
                .applied_resources
                .as_ref()
                .and_then(|current| current.limits.as_ref()?.get("memory"))
                .map(quantity::units);
            let limit = lowered(before, limits.memory_limit);
            change.lowered_memory.extend(limit.map(|limit| (Some(container.clone()), limit)));
            change.containers.push(ContainerResize { container, attempt: view.attempt, limits, resources });
        }
    }
    change
        .lowered_memory
        .extend(lowered(current_cgroup.memory_limit, change.pod.memory_limit).map(|limit| (None, limit)));
    (!change.containers.is_empty() || change.pod != *current_cgroup).then_some(change)
}

/// Whether a resize is in progress.
pub fn is_in_progress(pod: &Pod, state: &PodState) -> bool {
    pod_containers(pod)
        .into_iter()
        .any(|pod_container| is_resized(pod, pod_container, &state.view(pod_container.name())))
        || next_change(pod, state).is_some()
}

/// Whether a running container's resources differ from its allocation.
fn is_resized(pod: &Pod, pod_container: PodContainer<'_>, view: &ContainerView) -> bool {
    let differs = |spec: &PodSpec| {
        !same_resources(view.applied_resources.as_ref(), Some(&effective_resources(spec, pod_container.spec)))
    };
    pod_container.role != Role::Ephemeral && view.running() && pod.spec.as_ref().is_some_and(differs)
}

/// Whether the resize policy of a changed resource requires a restart.
pub fn requires_restart(pod: &Pod, pod_container: PodContainer<'_>, view: &ContainerView) -> bool {
    let Some(spec) = pod.spec.as_ref().filter(|_| is_resized(pod, pod_container, view)) else { return false };
    let (applied, desired) =
        (view.applied_resources.clone().unwrap_or_default(), effective_resources(spec, pod_container.spec));
    let request_and_limit = |current: &ResourceRequirements, name: &str| {
        [&current.requests, &current.limits].map(|list| list.as_ref()?.get(name).map(resources::parse))
    };
    let mut policies = pod_container.spec.resize_policy.iter().flatten();
    policies.any(|policy| {
        let name = &policy.resource_name;
        policy.restart_policy == "RestartContainer"
            && request_and_limit(&applied, name) != request_and_limit(&desired, name)
    })
}

/// Returns the new limit if it is lower than the old one, or if there was no limit before.
fn lowered(before: Option<i64>, after: Option<i64>) -> Option<i64> {
    after.filter(|after| before.is_none_or(|before| *after < before))
}

/// Returns the larger of each limit.
fn larger(left: &Resources, right: &Resources) -> Resources {
    // Unlimited is the largest.
    fn max_limit<T: Ord>(left: Option<T>, right: Option<T>) -> Option<T> {
        Some(left?.max(right?))
    }
    Resources {
        cpu_shares: max_limit(left.cpu_shares, right.cpu_shares),
        cpu_quota: max_limit(left.cpu_quota, right.cpu_quota),
        memory_limit: max_limit(left.memory_limit, right.memory_limit),
        ..right.clone()
    }
}

/// Returns an error if a new memory limit is not above current usage, which would cause an OOM kill.
pub fn memory_conflict(change: &PodResize, used: &[(String, Usage)]) -> Option<String> {
    let memory_conflict = |(container, limit): &(Option<String>, i64)| {
        let relevant = used.iter().filter(|(name, _)| container.as_ref().is_none_or(|container| container == name));
        let used: u64 = relevant.map(|(_, usage)| usage.working_set_bytes).sum();
        let container = container.as_ref().map_or("pod".to_owned(), |name| format!("container {name:?}"));
        let fits = i64::try_from(used).is_ok_and(|used| used < *limit);
        (!fits).then(|| format!("attempting to set {container} memory limit ({limit}) below current usage ({used})"))
    };
    let conflicts: Vec<String> = change.lowered_memory.iter().filter_map(memory_conflict).collect();
    (!conflicts.is_empty()).then(|| format!("cannot decrease memory limits: {}", conflicts.join(", ")))
}

/// Returns the pod's total allocated resources, without overhead.
pub fn allocated(spec: &PodSpec) -> ResourceRequirements {
    type Amounts = BTreeMap<String, quantity::Quantity>;
    type ListSelector = fn(&ResourceRequirements) -> Option<&BTreeMap<String, Quantity>>;
    let read = |current: Option<&ResourceRequirements>, select: ListSelector| -> Amounts {
        let list = current.and_then(select).into_iter().flatten();
        list.map(|(name, amount)| (name.clone(), resources::parse(amount))).collect()
    };
    let total = |select: ListSelector| {
        let share = |container: &Container| ContainerAmounts {
            amounts: read(container.resources.as_ref(), select),
            is_sidecar: is_sidecar(container.restart_policy.as_deref()),
        };
        let init = spec.init_containers.iter().flatten().map(share);
        let none = Amounts::new();
        let mut amounts = pod_total(init, spec.containers.iter().map(share), &none, &none);
        amounts.extend(read(spec.resources.as_ref(), select));
        let amounts = amounts.into_iter().map(|(name, amount)| (name, Quantity(amount.to_string())));
        Some(amounts.collect::<BTreeMap<_, _>>()).filter(|amounts| !amounts.is_empty())
    };
    ResourceRequirements {
        requests: total(|current| current.requests.as_ref()),
        limits: total(|current| current.limits.as_ref()),
        ..ResourceRequirements::default()
    }
}

/// Returns a container's applied resources, keeping only the limits that its spec names.
pub fn reported_resources(current: &ResourceRequirements, allocated: &ResourceRequirements) -> ResourceRequirements {
    let mut out = current.clone();
    if let Some(limits) = &mut out.limits {
        limits.retain(|name, _| allocated.limits.as_ref().is_some_and(|named| named.contains_key(name)));
    }
    out.limits = out.limits.filter(|limits| !limits.is_empty());
    out
}

/// Returns the resize events for a status transition.
pub fn resize_events(pod: &Pod, before: &PodStatus, after: &PodStatus) -> Vec<EventNote> {
    let find = |status: &PodStatus, kind: &str| -> Option<PodCondition> {
        status.conditions.iter().flatten().find(|condition| condition.type_ == kind).cloned()
    };
    let detail = |condition: &PodCondition| condition.message.clone().unwrap_or_default();
    let mut notes = Vec::new();
    let deferred_generation = find(before, RESIZE_PENDING).map(|condition| condition.observed_generation);
    if let Some(pending) =
        find(after, RESIZE_PENDING).filter(|condition| deferred_generation != Some(condition.observed_generation))
    {
        let message = summary(pod, &format!("Pod resize {DEFERRED}"), &detail(&pending));
        notes.push(EventNote::warning("ResizeDeferred", message));
    }
    let has_failed = |condition: &PodCondition| condition.reason.as_deref() == Some(RESIZE_ERROR_REASON);
    match (find(before, RESIZE_IN_PROGRESS), find(after, RESIZE_IN_PROGRESS)) {
        (None, Some(_)) => notes.push(EventNote::normal("ResizeStarted", summary(pod, "Pod resize started", ""))),
        (Some(before), Some(after)) if has_failed(&after) && !has_failed(&before) => {
            notes.push(EventNote::warning("ResizeError", summary(pod, "Pod resize error", &detail(&after))));
        }
        (Some(_), None) if !is_terminal(after) => {
            notes.push(EventNote::normal("ResizeCompleted", summary(pod, "Pod resize completed", "")));
        }
        _ => {}
    }
    notes
}

/// Builds an event message with the pod's resources as machine-readable JSON.
fn summary(pod: &Pod, message: &str, error: &str) -> String {
    let show = |container: &Container| json!({"name": container.name, "resources": container.resources.clone().unwrap_or_default()});
    let spec = pod.spec.clone().unwrap_or_default();
    let mut details = json!({"generation": pod.metadata.generation.unwrap_or_default()});
    for (list, containers) in
        [("initContainers", spec.init_containers.unwrap_or_default()), ("containers", spec.containers)]
    {
        if !containers.is_empty() {
            details[list] = containers.iter().map(show).collect::<Vec<Value>>().into();
        }
    }
    if !error.is_empty() {
        details["error"] = error.into();
    }
    format!("{message}: {details}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::state::ContainerRunState;

    fn pod(pod_resources: Value, containers: &[(&str, Value)]) -> Pod {
        let policy = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
        let container =
            |(name, resources): &(&str, Value)| json!({"name": name, "resources": resources, "resizePolicy": policy});
        let containers: Vec<Value> = containers.iter().map(container).collect();
        serde_json::from_value(
            json!({"metadata": {"generation": 2}, "spec": {"resources": pod_resources, "containers": containers}}),
        )
        .expect("a pod")
    }

    /// Returns a state in which all containers run with their allocated resources.
    fn pod_state(pod: &Pod) -> PodState {
        let spec = pod.spec.as_ref().expect("a spec");
        let mut pod_state = PodState { cgroup: Some(spec::pod_cgroup(spec)), ..PodState::default() };
        for container in &spec.containers {
            let view = pod_state.view_mut(&container.name);
            view.run_state = ContainerRunState::Running { id: "i".to_owned(), started_at: jiff::Timestamp::UNIX_EPOCH };
            view.applied_resources = Some(effective_resources(spec, container));
        }
        pod_state
    }

    fn limits(cpu: &str, memory: &str) -> Value {
        json!({"limits": {"cpu": cpu, "memory": memory}})
    }

    #[test]
    fn computes_changed_limits() {
        let before = pod(Value::Null, &[("a", limits("1", "1Gi")), ("b", limits("1", "1Gi"))]);
        let pod_state = pod_state(&before);
        assert_eq!(next_change(&before, &pod_state), None);
        let summarize = |after: &Pod| {
            let change = next_change(after, &pod_state).expect("a change");
            let names: Vec<String> = change.containers.into_iter().map(|container| container.container).collect();
            (
                names.join(" "),
                change.pod.cpu_quota,
                change.pod.memory_limit.map(|bytes| bytes >> 20),
                change.lowered_memory,
            )
        };
        let pod_limit = |limit: i64| (None, limit << 20);
        // Expected: (containers resized in place, the pod's CPU quota, its memory limit in MiB, lowered memory limits).
        for (a, b, expected) in [
            (limits("1", "2Gi"), limits("1000m", "1024Mi"), ("a", 200_000, 3072, vec![])),
            (
                limits("1", "512Mi"),
                limits("1", "1Gi"),
                ("a", 200_000, 1536, vec![(Some("a".to_owned()), 512 << 20), pod_limit(1536)]),
            ),
            // A CPU change restarts `a`; until then the pod's limits cover both sizes.
            (limits("2", "1Gi"), limits("1", "1Gi"), ("", 300_000, 2048, vec![])),
        ] {
            let (names, quota, memory, lowered_memory) = expected;
            let after = pod(Value::Null, &[("a", a), ("b", b)]);
            assert_eq!(summarize(&after), (names.to_owned(), Some(quota), Some(memory), lowered_memory));
        }
        let lower_cpu = pod(Value::Null, &[("a", limits("500m", "1Gi")), ("b", limits("1", "1Gi"))]);
        assert_eq!(next_change(&lower_cpu, &pod_state), None, "nothing to apply before the container has restarted");
        assert!(
            is_in_progress(&lower_cpu, &pod_state)
                && requires_restart(&lower_cpu, pod_containers(&lower_cpu)[0], &pod_state.view("a"))
        );
    }

    #[test]
    fn containers_inherit_pod_limit() {
        let before = pod(limits("2", "1Gi"), &[("a", json!({})), ("b", limits("1", "512Mi"))]);
        let after = pod(limits("2", "2Gi"), &[("a", json!({})), ("b", limits("1", "512Mi"))]);
        let change = next_change(&after, &pod_state(&before)).expect("a change");
        let names: Vec<&str> = change.containers.iter().map(|container| container.container.as_str()).collect();
        assert_eq!((names, change.pod.memory_limit), (vec!["a"], Some(2 << 30)));
        let spec = after.spec.as_ref().expect("a spec");
        assert_eq!(reported_resources(&change.containers[0].resources, &ResourceRequirements::default()).limits, None);
        let allocated = serde_json::to_value(allocated(spec)).expect("JSON");
        assert_eq!(allocated, json!({"limits": {"cpu": "2", "memory": "2Gi"}}));
    }

    #[test]
    fn rejects_memory_limit_below_usage() {
        let usage = |memory| Usage { working_set_bytes: memory, ..Usage::default() };
        let used = [("a".to_owned(), usage(100)), ("b".to_owned(), usage(50))];
        let lowered_memory = vec![(Some("a".to_owned()), 100), (Some("b".to_owned()), 100), (None, 151)];
        let detail = "cannot decrease memory limits: attempting to set container \"a\" memory limit (100) below current usage (100)";
        assert_eq!(
            memory_conflict(&PodResize { lowered_memory, ..PodResize::default() }, &used).as_deref(),
            Some(detail)
        );
        assert_eq!(memory_conflict(&PodResize::default(), &used), None);
    }

    #[test]
    fn records_each_resize_event_once() {
        let pod = pod(Value::Null, &[("a", json!({"requests": {"cpu": "1"}}))]);
        let status = |conditions: Value| -> PodStatus {
            serde_json::from_value(json!({"conditions": conditions})).expect("a status")
        };
        let condition = |kind: &str, reason: &str, generation: i64| json!({"type": kind, "status": "True", "reason": reason, "message": "why", "observedGeneration": generation});
        let steps = [
            (json!([condition(RESIZE_PENDING, DEFERRED, 2)]), vec!["ResizeDeferred"]),
            (json!([condition(RESIZE_PENDING, DEFERRED, 2)]), vec![]),
            (json!([condition(RESIZE_IN_PROGRESS, "", 2)]), vec!["ResizeStarted"]),
            (json!([condition(RESIZE_IN_PROGRESS, RESIZE_ERROR_REASON, 2)]), vec!["ResizeError"]),
            (
                json!([condition(RESIZE_IN_PROGRESS, RESIZE_ERROR_REASON, 2), condition(RESIZE_PENDING, DEFERRED, 3)]),
                vec!["ResizeDeferred"],
            ),
            (json!([]), vec!["ResizeCompleted"]),
        ];
        let mut before = PodStatus::default();
        for (conditions, expected) in steps {
            let after = status(conditions);
            let reasons: Vec<&str> = resize_events(&pod, &before, &after).iter().map(|note| note.reason).collect();
            assert_eq!(reasons, expected, "{:?}", after.conditions);
            before = after;
        }
        let message = summary(&pod, "Pod resize error", "why");
        let details: Value = serde_json::from_str(message.trim_start_matches("Pod resize error: ")).expect("JSON");
        let container = json!({"name": "a", "resources": {"requests": {"cpu": "1"}}});
        assert_eq!(details, json!({"generation": 2, "error": "why", "containers": [container]}));
    }
}
