//! Hollow nodes, as in Kubemark: one agent simulates thousands of nodes that run no containers, for scale tests.
//!
//! They are named `hollow-0.NAME`, `hollow-1.NAME` and so on, where NAME is the agent's. The first one's certificate
//! may act for all of them. No certificate is issued for the other names, and any other node's certificate acts only
//! for itself.

use serde_json::Value;

use crate::{json::str_field, meta, pod::is_terminal_phase};

/// Labels hollow nodes with their agent's name. The same key is also a field selector on pods, which selects those that
/// the agent must start or stop: see [`pending_agent`].
pub const HOLLOW_AGENT_LABEL: &str = "minik8s.io/hollow";

/// A pod annotation: on a hollow node its containers exit at once with this code.
pub const EXIT_CODE_ANNOTATION: &str = "minik8s.io/hollow-exit-code";

pub fn name(agent: &str, number: usize) -> String {
    format!("hollow-{number}.{agent}")
}

/// Splits a hollow node's name into its number and its agent's name.
pub fn parse_name(node: &str) -> Option<(usize, &str)> {
    let (number, agent) = node.strip_prefix("hollow-")?.split_once('.')?;
    let number = number.parse().ok()?;
    (name(agent, number) == node).then_some((number, agent))
}

/// Returns the agent's name if this is its first hollow node.
pub fn agent_of_first_node(node: &str) -> Option<&str> {
    parse_name(node).filter(|(number, _)| *number == 0).map(|(_, agent)| agent)
}

/// Returns whether `node`'s certificate may act for the node `other`.
pub fn may_act_for(node: &str, other: &str) -> bool {
    node == other
        || agent_of_first_node(node)
            .is_some_and(|agent| parse_name(other).is_some_and(|(_, other_agent)| other_agent == agent))
}

/// Returns the agent that must start or stop a pod. Running pods need nothing, so the agent does not watch them.
pub fn pending_agent(pod: &Value) -> Option<&str> {
    let (_, agent) = parse_name(str_field(pod.get("spec")?, "nodeName"))?;
    let phase = pod.get("status").map_or("", |status| str_field(status, "phase"));
    let has_started = phase == "Running" || is_terminal_phase(phase);
    (!has_started || meta::deletion_timestamp(pod).is_some()).then_some(agent)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn first_node_acts_for_all() {
        for (node, other, allowed) in [
            ("a", "a", true),
            ("a", "b", false),
            ("a", "hollow-0.a", false),
            ("hollow-0.a", "hollow-0.a", true),
            ("hollow-0.a", "hollow-17.a", true),
            ("hollow-0.a.b", "hollow-1.a.b", true),
            ("hollow-0.a", "hollow-1.b", false),
            ("hollow-0.a", "a", false),
            ("hollow-0.a", "hollow-01.a", false),
            ("hollow-0.a", "hollow-+1.a", false),
            ("hollow-0.a", "hollow-x.a", false),
            ("hollow-1.a", "hollow-2.a", false),
            ("hollow-0", "hollow-1", false),
        ] {
            assert_eq!(may_act_for(node, other), allowed, "{node} {other}");
        }
    }

    #[test]
    fn selects_pods_needing_the_agent() {
        for (node, phase, is_deleting, agent) in [
            ("hollow-3.a", "Pending", false, Some("a")),
            ("hollow-3.a", "", false, Some("a")),
            ("hollow-3.a", "Running", false, None),
            ("hollow-3.a", "Running", true, Some("a")),
            ("hollow-3.a", "Succeeded", true, Some("a")),
            ("a", "Pending", false, None),
            ("", "Pending", true, None),
        ] {
            let mut pod = json!({"metadata": {}, "spec": {"nodeName": node}, "status": {"phase": phase}});
            if is_deleting {
                pod["metadata"]["deletionTimestamp"] = "2030-01-01T00:00:00Z".into();
            }
            assert_eq!(pending_agent(&pod), agent, "{pod}");
        }
        assert_eq!(pending_agent(&Value::Null), None);
    }
}
