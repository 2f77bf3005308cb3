//! Node controllers. Pure, except for `controller`.
//!
//! - [`lifecycle`]: marks an unresponsive node `Unknown` and taints it until it recovers
//! - [`zones`]: rate-limits evictions per zone, and stops them in a large outage
//! - [`taint_eviction`]: evicts pods from a `NoExecute`-tainted node when their tolerations expire
//! - [`ipam`]: allocates pod CIDRs
//! - [`mirror_pods`]: keeps static pods running when a live node's object is deleted
//! - [`pod_gc`]: deletes orphaned and excess terminated pods

pub(crate) mod controller;
pub mod ipam;
pub mod lifecycle;
pub mod mirror_pods;
pub mod pod_gc;
pub mod taint_eviction;
pub mod zones;

use api::well_known::{
    DISK_PRESSURE_TAINT, MEMORY_PRESSURE_TAINT, NETWORK_UNAVAILABLE_TAINT, PID_PRESSURE_TAINT, UNSCHEDULABLE_TAINT,
};
pub use api::{
    scheduling::taint::NO_EXECUTE,
    well_known::{NOT_READY_TAINT, UNREACHABLE_TAINT},
};
use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};

/// Node conditions and the `NoSchedule` taints that they cause.
const CONDITION_TAINTS: [(&str, &str); 4] = [
    ("MemoryPressure", MEMORY_PRESSURE_TAINT),
    ("DiskPressure", DISK_PRESSURE_TAINT),
    ("PIDPressure", PID_PRESSURE_TAINT),
    ("NetworkUnavailable", NETWORK_UNAVAILABLE_TAINT),
];
/// Set by an administrator to confirm that an unresponsive node is shut down.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

const NO_SCHEDULE: &str = "NoSchedule";

pub fn condition<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|c| c.type_ == kind)
}

/// The status of the `Ready` condition; `Unknown` where there is none yet.
pub fn readiness(node: &Node) -> &str {
    condition(node, "Ready").map_or("Unknown", |c| c.status.as_str())
}

pub fn taints(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|s| s.taints.as_deref()).unwrap_or_default()
}

/// Returns the `NoSchedule` taints that a node should have, other than those for readiness.
pub fn condition_taints(node: &Node) -> Vec<&'static str> {
    let is_true = |kind: &str| condition(node, kind).is_some_and(|condition| condition.status == "True");
    let by_condition = CONDITION_TAINTS.iter().filter(|(kind, _)| is_true(kind)).map(|(_, taint)| *taint);
    let is_cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
    by_condition.chain(is_cordoned.then_some(UNSCHEDULABLE_TAINT)).collect()
}

/// Returns whether a node is not ready and has the out-of-service taint.
pub fn is_out_of_service(node: &Node) -> bool {
    readiness(node) != "True" && taints(node).iter().any(|taint| taint.key == OUT_OF_SERVICE)
}

/// Returns the node's not-ready or unreachable `NoExecute` taint.
pub fn eviction_taint(node: &Node) -> Option<&Taint> {
    taints(node).iter().find(|t| t.effect == NO_EXECUTE && (t.key == NOT_READY_TAINT || t.key == UNREACHABLE_TAINT))
}

pub fn no_execute_taints(node: &Node) -> Vec<&Taint> {
    taints(node).iter().filter(|t| t.effect == NO_EXECUTE).collect()
}
