//! The kubelet's events for changes of the Node's conditions. Pure.

use client::events::EventNote;
use k8s_openapi::api::core::v1::NodeStatus;

use crate::eviction::Condition;

/// Returns the events for a status update. The eviction manager records the start and end of pressure itself.
pub fn transitions(node: &str, old: &NodeStatus, new: &NodeStatus) -> Vec<EventNote> {
    let change = |kind: &str| (is_true(old, kind), is_true(new, kind));
    let without_pressure = Condition::ALL.into_iter().filter(|kind| change(kind.name()) == (None, Some(false)));
    let readiness = match change("Ready") {
        (None | Some(false), Some(true)) => Some("NodeReady"),
        (Some(true), Some(false)) => Some("NodeNotReady"),
        _ => None,
    };
    let reasons = without_pressure.map(|kind| kind.reasons(false).1).chain(readiness);
    reasons.map(|reason| EventNote::normal(reason, format!("Node {node} status is now: {reason}"))).collect()
}

/// Returns `None` for a condition that is missing or `Unknown`.
fn is_true(status: &NodeStatus, kind: &str) -> Option<bool> {
    let condition = status.conditions.iter().flatten().find(|condition| condition.type_ == kind)?;
    (condition.status != "Unknown").then_some(condition.status == "True")
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn records_only_transitions() {
        for (kind, old, new, expected) in [
            ("Ready", "Unknown", "True", "NodeReady"),
            ("Ready", "False", "True", "NodeReady"),
            ("Ready", "True", "False", "NodeNotReady"),
            ("Ready", "True", "True", ""),
            ("Ready", "Unknown", "False", ""),
            ("DiskPressure", "Unknown", "False", "NodeHasNoDiskPressure"),
            ("DiskPressure", "True", "False", ""),
        ] {
            let status = |value: &str| -> NodeStatus {
                from_value(json!({"conditions": [{"type": kind, "status": value}]})).expect("a status")
            };
            let reasons: String = transitions("a", &status(old), &status(new)).iter().map(|note| note.reason).collect();
            assert_eq!(reasons, expected, "{kind}: {old} to {new}");
        }
    }
}
