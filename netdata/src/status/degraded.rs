//! Reports the failures that leave the node Ready in the condition `NetworkDegraded`. A healthy Node lacks it.

use std::time::Duration;

use api::conditions;
use client::{Client, Patch};
use k8s_openapi::{
    api::core::v1::{Node, NodeCondition},
    apimachinery::pkg::apis::meta::v1::Time,
    jiff::Timestamp,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::NetworkHealth;

const CONDITION: &str = "NetworkDegraded";

/// Outlasts a transient failure, and limits the rate of writes and retries.
const DELAY: Duration = Duration::from_secs(10);
/// A new agent has seen a lasting failure again by then.
const START_DELAY: Duration = Duration::from_secs(35);

/// Runs until dropped.
pub async fn report(client: Client, node_name: String, health: NetworkHealth) {
    let nodes = client.cache::<Node>();
    nodes.synced().await;
    let mut failures = health.failures.subscribe();
    let pending_patch = || status_patch(&*nodes.get("", &node_name)?, health.degraded_message(), Timestamp::now());
    if health.degraded_message().is_none() && pending_patch().is_some() {
        sleep(START_DELAY).await;
    }
    loop {
        let mut changes = nodes.subscribe();
        failures.mark_unchanged();
        if pending_patch().is_none() {
            tokio::select! {
                update = changes.next() => if update.is_none() { return },
                changed = failures.changed() => if changed.is_err() { return },
            }
            continue;
        }
        drop(changes);
        sleep(DELAY).await;
        if let Some(patch) = pending_patch()
            && let Err(error) = client.patch_status::<Node>("", &node_name, &Patch::Strategic(patch)).await
        {
            tracing::debug!(%error, "failed to update the condition {CONDITION}; retrying");
        }
    }
}

/// Returns the patch that gives the condition this message, or removes it, unless the Node is up to date.
fn status_patch(node: &Node, message: Option<String>, now: Timestamp) -> Option<Value> {
    let existing = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let old = conditions::find(existing, CONDITION);
    if old.and_then(|old| old.message.as_ref()) == message.as_ref() {
        return None;
    }
    let condition = match message {
        None => json!({"type": CONDITION, "$patch": "delete"}),
        Some(message) => {
            let new = NodeCondition {
                type_: CONDITION.to_owned(),
                status: conditions::status(true).to_owned(),
                reason: Some("NetworkComponentFailing".to_owned()),
                message: Some(message),
                last_heartbeat_time: Some(Time(now)),
                last_transition_time: Some(Time(now)),
            };
            json!(conditions::keep_transition_time(new, old))
        }
    };
    Some(json!({"status": {"conditions": [condition]}}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{error::Error, status::NetworkComponent};

    #[test]
    fn condition_exists_while_a_component_fails_that_leaves_the_node_ready() {
        let health = NetworkHealth::default();
        let patch = |node: &Node| status_patch(node, health.degraded_message(), Timestamp::UNIX_EPOCH);
        health.record(NetworkComponent::Rules, &Err(Error::Stopped));
        assert_eq!(patch(&Node::default()), None);
        for component in [NetworkComponent::Encryption, NetworkComponent::DnsConfig] {
            health.record(component, &Err(Error::Conflict("the cause".to_owned())));
            let written = patch(&Node::default()).unwrap();
            let condition = &written["status"]["conditions"][0];
            assert_eq!(condition["status"], "True");
            assert_eq!(condition["message"], format!("{} are failing: the cause", component.name()));
            let node: Node = serde_json::from_value(written).unwrap();
            assert_eq!(patch(&node), None);
            health.record(component, &Ok(()));
            assert_eq!(patch(&node).unwrap()["status"]["conditions"][0]["$patch"], "delete");
        }
    }
}
