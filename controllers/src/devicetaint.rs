//! Device taint eviction (DRA): evicts pods whose devices are tainted by a driver or a DeviceTaintRule. Pure.

pub mod controller;

use std::{sync::Arc, time::Duration};

use client::object;
use jiff::Timestamp;
use k8s_openapi::{
    api::resource::v1::{DeviceTaint, DeviceTaintRule, DeviceToleration, ResourceSlice},
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};
use serde_json::json;
use shared::{resource_claim::eviction_time, views::pod::Pod};

use crate::{
    framework::{
        plan::{ObjectRef, Plan, Step, Subresource, Write},
        pod_util::{self, remaining},
    },
    node::{
        NO_EXECUTE,
        taint_eviction::{DEVICE_EVICTOR, evict, is_evicted},
    },
};

/// The DeviceTaintRule condition type.
const EVICTION_IN_PROGRESS: &str = "EvictionInProgress";
/// Minimum interval between status updates of a rule.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// A taint on one of a pod's devices, with the claim's tolerations for that device.
#[derive(Clone, Debug)]
pub struct AppliedTaint {
    pub taint: DeviceTaint,
    pub tolerations: Vec<DeviceToleration>,
}

/// Evicts a pod when a device taint requires it. `tolerationSeconds` counts from when the taint was added or from
/// `started`, the start of this controller, whichever is later: a driver could not remove a taint while no server was
/// running.
pub fn plan(pod: &Pod, taints: &[AppliedTaint], started: Timestamp, now: Timestamp) -> Plan {
    if object::is_deleting(pod) || pod_util::is_finished(pod) || pod_util::node(pod).is_empty() {
        return Plan::nothing();
    }
    let eviction_time_of = |AppliedTaint { taint, tolerations }: &AppliedTaint| {
        let time_added = taint.time_added.as_ref().map(|added| Time(added.0.max(started)));
        eviction_time(&DeviceTaint { time_added, ..taint.clone() }, tolerations, now)
    };
    let Some(evict_at) = taints.iter().filter_map(eviction_time_of).min() else {
        return Plan::nothing();
    };
    match Duration::try_from(evict_at.duration_since(now)).ok().filter(|delay| !delay.is_zero()) {
        Some(delay) => Plan::nothing().requeue_after(Some(delay)),
        None => evict(pod, &DEVICE_EVICTOR, now),
    }
}

/// Returns the taints that the driver publishes for a device of a pod on `node`. Ignores other nodes' slices, so that a
/// node cannot taint another's devices.
pub fn published_taints(slices: &[Arc<ResourceSlice>], node: &str, device: &str) -> Vec<DeviceTaint> {
    let mut taints = Vec::new();
    // `None` selects the slices that name no node. Each of the two groups has its own newest pool generation.
    for slice_node in [Some(node), None] {
        let node_slices = || {
            slices.iter().filter(|item| item.spec.node_name.as_deref().filter(|name| !name.is_empty()) == slice_node)
        };
        let newest = node_slices().map(|slice| slice.spec.pool.generation).max();
        let current = node_slices().filter(|slice| Some(slice.spec.pool.generation) == newest);
        let devices = current.flat_map(|slice| slice.spec.devices.iter().flatten()).filter(|item| item.name == device);
        taints.extend(devices.flat_map(|device| device.taints.iter().flatten()).cloned());
    }
    taints
}

/// The observed state of one DeviceTaintRule.
pub struct RuleInput<'a> {
    pub rule: &'a DeviceTaintRule,
    /// The pods that the rule evicts, or would evict with `NoExecute`.
    pub pods: &'a [Arc<Pod>],
    /// How many devices in ResourceSlices the rule selects.
    pub published: usize,
    /// How many devices allocated to claims the rule selects.
    pub allocated: usize,
    pub now: Timestamp,
}

/// Reports a rule's eviction progress, or what it would evict.
pub fn plan_rule(input: &RuleInput<'_>) -> Plan {
    let rule = input.rule;
    let mut conditions = rule.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    let old =
        conditions.iter().position(|item| item.type_ == EVICTION_IN_PROGRESS).map(|index| conditions.remove(index));
    let current = old.as_ref().filter(|old| old.observed_generation == rule.metadata.generation);
    let previous_reason = current.map_or("", |old| &old.reason);
    let active = input.pods.iter().filter(|pod| pod_util::is_active(pod));
    let mut namespaces: Vec<&str> = active.map(|pod| object::namespace(&**pod)).collect();
    let count = namespaces.len();
    namespaces.sort_unstable();
    namespaces.dedup();
    let (reason, message) = match &*rule.spec.taint.effect {
        NO_EXECUTE if count > 0 => {
            ("PodsPendingEviction", format!("{count} pods need to be evicted in {} namespaces.", namespaces.len()))
        }
        NO_EXECUTE => {
            let has_started = matches!(previous_reason, "PodsPendingEviction" | "Completed")
                || input.pods.iter().any(|pod| is_evicted(pod, &DEVICE_EVICTOR));
            (if has_started { "Completed" } else { "NotStarted" }, String::new())
        }
        // With the effect `None`, the status is a dry run that is computed only once per generation.
        "None" if previous_reason == "NoEffect" => return Plan::nothing(),
        "None" => {
            let RuleInput { published, allocated, .. } = input;
            let dry_run_summary = format!(
                "With the effect {NO_EXECUTE}, {count} pods in {} namespaces would be evicted",
                namespaces.len()
            );
            (
                "NoEffect",
                format!(
                    "{published} published and {allocated} allocated devices selected. {dry_run_summary}, as of now."
                ),
            )
        }
        _ => ("OtherEffect", format!("Pods are evicted only with the effect {NO_EXECUTE}.")),
    };
    let status = if reason == "PodsPendingEviction" { "True" } else { "False" };
    if current.is_some_and(|old| (&*old.status, &*old.reason, &*old.message) == (status, reason, &*message)) {
        return Plan::nothing();
    }
    // Every write below resets `lastTransitionTime`, so it is also the time of the last update.
    if let Some(delay) = current.and_then(|old| remaining(old.last_transition_time.0, STATUS_INTERVAL, input.now)) {
        return Plan::nothing().requeue_after(Some(delay));
    }
    conditions.push(Condition {
        type_: EVICTION_IN_PROGRESS.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message,
        observed_generation: rule.metadata.generation,
        last_transition_time: Time(input.now),
    });
    let version = &rule.metadata.resource_version;
    let patch = json!({"metadata": {"resourceVersion": version}, "status": {"conditions": conditions}});
    Plan::nothing().then(Step::parallel(vec![Write::merge(ObjectRef::of(rule), Subresource::Status, patch)]))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value};

    use super::*;
    use crate::testing::{at, running, time};

    #[test]
    fn evicts_pod_when_toleration_expires() {
        // An expectation is the number of plan steps (2 for an eviction) and the requeue delay.
        let wait = |seconds| (0, Some(Duration::from_secs(seconds)));
        let tolerate = |seconds: Value| json!({"key": "k", "operator": "Exists", "tolerationSeconds": seconds});
        for (effect, tolerations, expected) in [
            ("NoExecute", json!([]), (2, None)),
            ("NoSchedule", json!([]), (0, None)),
            ("NoExecute", json!([tolerate(Value::Null)]), (0, None)),
            ("NoExecute", json!([tolerate(json!(60)), tolerate(json!(20))]), wait(10)),
            ("NoExecute", json!([tolerate(json!(5))]), (2, None)),
            ("NoExecute", json!([{"key": "other", "operator": "Exists"}]), (2, None)),
        ] {
            let taint = from_value(json!({"key": "k", "effect": effect, "timeAdded": time(100)})).expect("a taint");
            let applied = AppliedTaint { taint, tolerations: from_value(tolerations.clone()).expect("tolerations") };
            let plan = plan(&running("p", "n", Some(1)), &[applied], at(0), at(110));
            assert_eq!((plan.steps.len(), plan.after), expected, "{effect} {tolerations}");
        }
    }

    #[test]
    fn ignores_taints_from_other_nodes() {
        let slice = |node: Value, generation: i64, key: &str| {
            let devices = json!([{"name": "0", "taints": [{"key": key, "effect": "NoExecute"}]}]);
            let pool = json!({"name": "p", "generation": generation, "resourceSliceCount": 1});
            let spec = json!({"driver": "d", "nodeName": node, "pool": pool, "devices": devices});
            Arc::new(from_value::<ResourceSlice>(json!({"metadata": {"name": key}, "spec": spec})).expect("a slice"))
        };
        let slices = [slice(json!("n"), 1, "old"), slice(json!("n"), 2, "new"), slice(json!("m"), 9, "foreign")];
        let keys =
            |node: &str| published_taints(&slices, node, "0").into_iter().map(|taint| taint.key).collect::<Vec<_>>();
        assert_eq!((keys("n"), keys("m"), keys("o")), (vec!["new".into()], vec!["foreign".into()], vec![]));
    }

    #[test]
    fn rule_status_reports_progress() {
        let reason_for = |effect: &str, previous_reason: Value, pods: &[Arc<Pod>]| {
            let spec = json!({"deviceSelector": {}, "taint": {"key": "k", "effect": effect}});
            let mut conditions = Vec::new();
            if let Some(reason) = previous_reason.as_str() {
                conditions
                    .push(json!({"type": EVICTION_IN_PROGRESS, "status": "False", "reason": reason, "message": "",
                    "observedGeneration": 1, "lastTransitionTime": time(5)}));
            }
            let rule =
                json!({"metadata": {"name": "r", "generation": 1}, "spec": spec, "status": {"conditions": conditions}});
            let rule = from_value(rule).expect("a rule");
            let plan = plan_rule(&RuleInput { rule: &rule, pods, published: 2, allocated: 1, now: at(100) });
            let patch = plan.writes().next().map(|write| match &write.action {
                crate::framework::plan::Action::Merge { patch, .. } => {
                    patch["status"]["conditions"][0]["reason"].clone()
                }
                other => panic!("{other:?}"),
            });
            patch.unwrap_or_default()
        };
        let pods = [Arc::new(running("p", "n", Some(1)))];
        let mut terminated = running("p", "n", None);
        terminated.status.get_or_insert_default().phase = Some("Succeeded".to_owned());
        assert_eq!(reason_for("NoExecute", Value::Null, &[]), "NotStarted");
        assert_eq!(reason_for("NoExecute", Value::Null, &pods), "PodsPendingEviction");
        assert_eq!(reason_for("NoExecute", json!("PodsPendingEviction"), &[]), "Completed");
        assert_eq!(reason_for("NoExecute", json!("PodsPendingEviction"), &[Arc::new(terminated)]), "Completed");
        assert_eq!(reason_for("None", Value::Null, &pods), "NoEffect");
        assert_eq!(reason_for("None", json!("NoEffect"), &[]), Value::Null);
        assert_eq!(reason_for("NoSchedule", Value::Null, &pods), "OtherEffect");
    }

    #[test]
    fn tolerations_count_from_the_controller_start_at_the_earliest() {
        let taint = from_value(json!({"key": "k", "effect": "NoExecute", "timeAdded": time(100)})).expect("a taint");
        let tolerations = json!([{"key": "k", "operator": "Exists", "tolerationSeconds": 30}]);
        let applied = AppliedTaint { taint, tolerations: from_value(tolerations).expect("tolerations") };
        let plan = plan(&running("p", "n", Some(1)), &[applied], at(1000), at(1010));
        assert_eq!((plan.steps.len(), plan.after), (0, Some(Duration::from_secs(20))));
    }
}
