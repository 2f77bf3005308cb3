//! Node lifecycle: a node that stops renewing its Lease is marked `Unknown` and tainted, and its pods become not ready.
//! The taints are removed when it recovers. The kubelet reports all other status.

use std::{sync::Arc, time::Duration};

use client::Object;
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        coordination::v1::Lease,
        core::v1::{Node, NodeCondition, PodCondition, Taint},
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use serde_json::json;
use shared::views::pod::Pod;

use super::{
    CONDITION_TAINTS, NO_EXECUTE, NO_SCHEDULE, NOT_READY_TAINT, UNREACHABLE_TAINT, UNSCHEDULABLE_TAINT, condition,
    condition_taints, readiness, taints, zones::EvictionDecision,
};
use crate::{
    NODE_MONITOR_GRACE,
    framework::{
        plan::{EventNote, ObjectRef, Plan, Step, Subresource, Write, reference},
        pod_util::{self, remaining},
    },
};

/// The longest Lease duration that is honored.
const MAX_LEASE_DURATION: Duration = Duration::from_secs(3600);

/// Recheck interval while eviction is withheld, which depends on the labels and Leases of all other nodes.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The conditions that become `Unknown` on an unresponsive node.
const MONITORED_CONDITIONS: &[&str] = &["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// Returns a node's grace period: `base`, plus the time by which its Lease duration exceeds [`NODE_MONITOR_GRACE`],
/// because a node with a long Lease renews it less often.
pub fn grace(base: Duration, lease: Option<&Lease>) -> Duration {
    let lease_duration = lease.and_then(|lease| u64::try_from(lease.spec.as_ref()?.lease_duration_seconds?).ok());
    let lease_duration = Duration::from_secs(lease_duration.unwrap_or_default()).min(MAX_LEASE_DURATION);
    base + lease_duration.saturating_sub(NODE_MONITOR_GRACE)
}

pub struct Input<'a> {
    pub node: &'a Node,
    /// When this process last saw a heartbeat, by its own clock. Never before this process started, so that a control
    /// plane outage is not blamed on nodes.
    pub last_heartbeat: Timestamp,
    pub grace: Duration,
    /// The zone's eviction decision if the node is down.
    pub eviction: EvictionDecision,
    /// The node's pods. Only needed once it is unresponsive.
    pub pods: &'a [Arc<Pod>],
    pub now: Timestamp,
}

pub fn plan(input: &Input<'_>) -> Plan {
    let node = input.node;
    let grace_left = remaining(input.last_heartbeat, input.grace, input.now);
    let is_unresponsive = grace_left.is_none();
    if is_unresponsive && (readiness(node) != "Unknown" || condition(node, "Ready").is_none()) {
        // The other writes need the resource version that this one produces. They follow in the reconcile that it
        // triggers.
        return Plan::nothing().then(Step::parallel(vec![mark_unknown(node, input.now)]));
    }
    let pods = input.pods.iter().filter(|p| is_unresponsive && pod_util::is_ready(p));
    let mut writes: Vec<Write> = pods.map(|p| mark_pod_not_ready(p, input.now)).collect();
    // Leave a node without a `Ready` condition alone, to avoid conflicting with the client that is creating it.
    if condition(node, "Ready").is_some() {
        writes.extend(sync_taints(input, readiness(node)));
    }
    let delay = match input.eviction {
        EvictionDecision::Now => None,
        EvictionDecision::In(delay) => Some(delay),
        EvictionDecision::ZoneUnhealthy | EvictionDecision::ClusterDown => Some(RECHECK_INTERVAL),
    };
    Plan::nothing().then(Step::parallel(writes)).requeue_after(grace_left).requeue_after(delay)
}

/// Sets the node's conditions to `Unknown`.
fn mark_unknown(node: &Node, now: Timestamp) -> Write {
    let old = node.status.as_ref().and_then(|s| s.conditions.clone()).unwrap_or_default();
    let mut conditions = old.clone();
    for kind in MONITORED_CONDITIONS {
        let never_reported = !conditions.iter().any(|c| c.type_ == *kind);
        if never_reported {
            conditions.push(NodeCondition { type_: (*kind).to_owned(), ..NodeCondition::default() });
        }
        for c in conditions.iter_mut().filter(|c| c.type_ == *kind && c.status != "Unknown") {
            let (reason, message) = if never_reported {
                ("NodeStatusNeverUpdated", "Kubelet never posted node status.")
            } else {
                ("NodeStatusUnknown", "Kubelet stopped posting node status.")
            };
            c.status = "Unknown".to_owned();
            c.reason = Some(reason.to_owned());
            c.message = Some(message.to_owned());
            c.last_transition_time = Some(Time(now));
        }
    }
    let patch = json!({
        "metadata": { "resourceVersion": node.metadata.resource_version },
        "status": { "conditions": conditions },
    });
    let name = client::object::name(node);
    let event = EventNote::normal("NodeNotReady", format!("Node {name} status is now: NodeNotReady"));
    Write::merge(ObjectRef::of(node), Subresource::Status, patch).with_events(reference(node), Some(event), None)
}

/// Marks a pod not ready, because its node cannot, so that Services stop routing to it.
fn mark_pod_not_ready(pod: &Pod, now: Timestamp) -> Write {
    let mut conditions = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default().to_vec();
    for c in conditions.iter_mut().filter(|c: &&mut PodCondition| c.type_ == "Ready") {
        c.status = "False".to_owned();
        c.reason = Some("NodeNotReady".to_owned());
        c.last_transition_time = Some(Time(now));
    }
    let patch = json!({
        "metadata": { "resourceVersion": pod.meta().resource_version },
        "status": { "conditions": conditions },
    });
    let event = EventNote::warning("NodeNotReady", "Node is not ready");
    Write::merge(ObjectRef::of(pod), Subresource::Status, patch).with_events(reference(pod), Some(event), None)
}

/// Syncs the taints derived from the node's conditions, and leaves all others alone.
fn sync_taints(input: &Input<'_>, ready: &str) -> Option<Write> {
    let node = input.node;
    let taint_key = match ready {
        "True" => None,
        "False" => Some(NOT_READY_TAINT),
        _ => Some(UNREACHABLE_TAINT),
    };
    let existing = taints(node);
    let is_condition_taint =
        |key: &str| key == UNSCHEDULABLE_TAINT || CONDITION_TAINTS.iter().any(|(_, taint)| *taint == key);
    let is_managed = |t: &Taint| {
        t.key == NOT_READY_TAINT || t.key == UNREACHABLE_TAINT || t.effect == NO_SCHEDULE && is_condition_taint(&t.key)
    };
    // Keep an existing taint's `timeAdded`, from which tolerations count.
    let existing_or_new = |key: &str, effect: &str| {
        let new =
            || Taint { key: key.to_owned(), effect: effect.to_owned(), time_added: Some(Time(input.now)), value: None };
        existing.iter().find(|t| t.key == key && t.effect == effect).cloned().unwrap_or_else(new)
    };
    let mut desired: Vec<Taint> = existing.iter().filter(|t| !is_managed(t)).cloned().collect();
    for effect in [NO_SCHEDULE, NO_EXECUTE] {
        let Some(key) = taint_key else { continue };
        if effect == NO_SCHEDULE || input.eviction == EvictionDecision::Now {
            desired.push(existing_or_new(key, effect));
        }
    }
    desired.extend(condition_taints(node).into_iter().map(|key| existing_or_new(key, NO_SCHEDULE)));
    let same = existing.len() == desired.len() && existing.iter().all(|t| desired.contains(t));
    let patch = json!({
        "metadata": { "resourceVersion": node.metadata.resource_version },
        "spec": { "taints": if desired.is_empty() { serde_json::Value::Null } else { json!(desired) } },
    });
    (!same).then(|| Write::merge(ObjectRef::of(node), Subresource::Main, patch))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::{
        coordination::v1::LeaseSpec,
        core::v1::{NodeSpec, NodeStatus},
    };
    use serde_json::Value;

    use super::*;
    use crate::{
        framework::plan::Action,
        testing::{at, meta, running, time},
    };

    const GRACE: Duration = Duration::from_secs(40);

    fn node(ready: &str, taints: &[(&str, &str)]) -> Node {
        let taints = taints.iter().map(|(key, effect)| Taint {
            key: (*key).into(),
            effect: (*effect).into(),
            time_added: Some(time(7)),
            value: None,
        });
        let ready = NodeCondition { type_: "Ready".into(), status: ready.into(), ..NodeCondition::default() };
        Node {
            metadata: meta("n"),
            spec: Some(NodeSpec { taints: Some(taints.collect()), ..NodeSpec::default() }),
            status: Some(NodeStatus { conditions: Some(vec![ready]), ..NodeStatus::default() }),
        }
    }

    #[test]
    fn long_lease_extends_grace_period() {
        for (seconds, grace) in
            [(None, 40), (Some(-1), 40), (Some(15), 40), (Some(40), 40), (Some(400), 400), (Some(1 << 30), 3600)]
        {
            let spec = LeaseSpec { lease_duration_seconds: seconds, ..LeaseSpec::default() };
            let lease = Lease { spec: Some(spec), ..Lease::default() };
            assert_eq!(super::grace(GRACE, Some(&lease)), Duration::from_secs(grace), "{seconds:?}");
        }
        assert_eq!(super::grace(GRACE, None), GRACE);
    }

    #[test]
    fn shortest_grace_period_covers_two_renewals() {
        // An agent's Lease lasts four renewal intervals.
        for (lease_seconds, grace) in [(40, 20), (44, 24), (400, 380)] {
            let spec = LeaseSpec { lease_duration_seconds: Some(lease_seconds), ..LeaseSpec::default() };
            let lease = Lease { spec: Some(spec), ..Lease::default() };
            assert_eq!(super::grace(crate::MIN_NODE_MONITOR_GRACE, Some(&lease)), Duration::from_secs(grace));
        }
    }

    /// Plans at second 1000, so a `last_heartbeat` of 960 or earlier has used up `GRACE`.
    fn run(node: &Node, last_heartbeat: i64, eviction: EvictionDecision, pods: &[Arc<Pod>]) -> Plan {
        plan(&Input { node, last_heartbeat: at(last_heartbeat), grace: GRACE, eviction, pods, now: at(1000) })
    }

    /// Returns the subresource, object name and patch of each write.
    fn patches(plan: &Plan) -> Vec<(Subresource, String, Value)> {
        let merges = plan.writes().map(|w| match &w.action {
            Action::Merge { target, subresource, patch } => (*subresource, target.name.clone(), patch.clone()),
            other => panic!("a patch: {other:?}"),
        });
        merges.collect()
    }

    fn taint_keys(patch: &Value) -> Vec<String> {
        let taints = patch["spec"]["taints"].as_array().cloned().unwrap_or_default();
        taints
            .iter()
            .map(|t| format!("{}:{}", t["key"].as_str().expect("a key"), t["effect"].as_str().expect("an effect")))
            .collect()
    }

    #[test]
    fn requeues_healthy_node_at_end_of_grace() {
        let plan = run(&node("True", &[]), 990, EvictionDecision::Now, &[]);
        assert_eq!(plan, Plan::nothing().requeue_after(Some(Duration::from_secs(30))));
    }

    /// A client that creates a Node and then updates its status would conflict with a write in between.
    #[test]
    fn ignores_node_without_status() {
        let mut new = node("True", &[]);
        new.status = None;
        let plan = run(&new, 990, EvictionDecision::Now, &[]);
        assert_eq!(plan, Plan::nothing().requeue_after(Some(Duration::from_secs(30))));
        let plan = run(&node("True", &[]), 990, EvictionDecision::Now, &[]);
        assert_eq!(plan.steps, vec![], "nothing to undo once it reports");
        let status_patches = patches(&run(&new, 900, EvictionDecision::Now, &[]));
        assert_eq!(status_patches[0].2["status"]["conditions"][0]["reason"], "NodeStatusNeverUpdated");
    }

    #[test]
    fn marks_unresponsive_node_and_its_pods() {
        let pods = [Arc::new(running("a", "n", Some(1))), Arc::new(running("b", "n", None))];
        let status_patches = patches(&run(&node("True", &[]), 960, EvictionDecision::Now, &pods));
        assert_eq!(status_patches.len(), 1, "{status_patches:?}");
        assert_eq!(status_patches[0].2["status"]["conditions"][0]["reason"], "NodeStatusUnknown");
        assert_eq!(status_patches[0].2["status"]["conditions"][1]["reason"], "NodeStatusNeverUpdated");
        let plan = run(&node("Unknown", &[]), 960, EvictionDecision::Now, &pods);
        let patches = patches(&plan);
        assert_eq!(patches.len(), 2, "{patches:?}");
        assert_eq!((patches[0].1.as_str(), &patches[0].2["status"]["conditions"][0]["status"]), ("a", &json!("False")));
        assert_eq!(
            taint_keys(&patches[1].2),
            [format!("{UNREACHABLE_TAINT}:NoSchedule"), format!("{UNREACHABLE_TAINT}:NoExecute")]
        );
        assert_eq!(plan.after, None);
    }

    #[test]
    fn taints_follow_readiness() {
        let both = |key| [(key, "NoSchedule"), (key, "NoExecute")];
        let foreign = ("gpu", "NoSchedule");
        let cases: [(Node, EvictionDecision, Option<Vec<&str>>); 8] = [
            (node("False", &[]), EvictionDecision::Now, Some(vec!["not-ready:NoSchedule", "not-ready:NoExecute"])),
            (node("True", &both(NOT_READY_TAINT)), EvictionDecision::Now, Some(vec![])),
            (node("True", &[foreign]), EvictionDecision::Now, None),
            (node("True", &[foreign, both(UNREACHABLE_TAINT)[0]]), EvictionDecision::Now, Some(vec!["gpu:NoSchedule"])),
            (
                node("False", &both(UNREACHABLE_TAINT)),
                EvictionDecision::Now,
                Some(vec!["not-ready:NoSchedule", "not-ready:NoExecute"]),
            ),
            (node("False", &[]), EvictionDecision::ClusterDown, Some(vec!["not-ready:NoSchedule"])),
            (node("False", &both(NOT_READY_TAINT)), EvictionDecision::ClusterDown, Some(vec!["not-ready:NoSchedule"])),
            (node("False", &[]), EvictionDecision::ZoneUnhealthy, Some(vec!["not-ready:NoSchedule"])),
        ];
        for (i, (node, eviction, desired)) in cases.into_iter().enumerate() {
            let patches = patches(&run(&node, 990, eviction, &[]));
            let keys = patches.first().map(|p| taint_keys(&p.2));
            let keys = keys.map(|k| k.iter().map(|t| t.replace("node.kubernetes.io/", "")).collect::<Vec<_>>());
            assert_eq!(keys, desired.map(|w| w.iter().map(|t| (*t).to_owned()).collect()), "case {i}");
        }
    }

    #[test]
    fn conditions_and_cordon_add_noschedule_taints() {
        let reconcile = |conditions: &[(&str, &str)], unschedulable: bool, taints: &[(&str, &str)]| {
            let mut node = node("True", taints);
            let list = conditions.iter().map(|(kind, status)| NodeCondition {
                type_: (*kind).into(),
                status: (*status).into(),
                ..NodeCondition::default()
            });
            node.status.get_or_insert_default().conditions.get_or_insert_default().extend(list);
            node.spec.get_or_insert_default().unschedulable = Some(unschedulable);
            patches(&run(&node, 990, EvictionDecision::Now, &[])).first().map(|patch| taint_keys(&patch.2).join(" "))
        };
        let (disk, other) = (CONDITION_TAINTS[1].1, ("gpu", "NoSchedule"));
        let taint = |key: &str| format!("{key}:NoSchedule");
        assert_eq!(reconcile(&[("DiskPressure", "True"), ("PIDPressure", "False")], false, &[]), Some(taint(disk)));
        assert_eq!(reconcile(&[("DiskPressure", "True")], false, &[(disk, "NoSchedule")]), None);
        assert_eq!(reconcile(&[], false, &[(disk, "NoSchedule"), other]), Some(taint("gpu")));
        assert_eq!(reconcile(&[], true, &[]), Some(taint(UNSCHEDULABLE_TAINT)));
        assert_eq!(reconcile(&[], false, &[(UNSCHEDULABLE_TAINT, "NoSchedule")]), Some(String::new()));
    }

    #[test]
    fn requeues_rate_limited_node() {
        assert_eq!(run(&node("Unknown", &[]), 900, EvictionDecision::ZoneUnhealthy, &[]).after, Some(RECHECK_INTERVAL));
        let delay = Duration::from_secs(7);
        let plan = run(&node("Unknown", &[]), 900, EvictionDecision::In(delay), &[]);
        assert_eq!(
            (taint_keys(&patches(&plan)[0].2), plan.after),
            (vec![format!("{UNREACHABLE_TAINT}:NoSchedule")], Some(delay))
        );
    }
}
