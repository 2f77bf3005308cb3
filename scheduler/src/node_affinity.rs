//! Node selectors, node affinity and taint toleration. Pure.

use api::scheduling::taint::tolerates;
use k8s_openapi::api::core::v1::Taint;

use crate::{node_info::NodeFacts, pod_info::PodInfo};

/// Whether the pod's node selector and required node affinity allow the node.
pub fn selects(pod: &PodInfo, facts: &NodeFacts) -> bool {
    facts
        .as_affinity_node()
        .satisfies(pod.node_selector.iter().map(|(key, value)| (key, value)), pod.node_affinity.as_ref())
}

/// The first taint that keeps the pod off the node.
pub fn untolerated<'a>(pod: &PodInfo, facts: &'a NodeFacts) -> Option<&'a Taint> {
    let mut hard = facts.taints.iter().filter(|t| t.effect == "NoSchedule" || t.effect == "NoExecute");
    hard.find(|taint| !pod.tolerations.iter().any(|t| tolerates(t, taint)))
}
