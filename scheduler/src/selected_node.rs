//! Sets the `selected-node` annotation on claims, for `WaitForFirstConsumer` binding.

use std::{collections::BTreeMap, time::Duration};

use client::{Client, Key, Patch};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::json;
use shared::storage::SELECTED_NODE_ANNOTATION;

/// The delay after a failed claim update or eviction.
pub const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Selects a node for claims that are still at these resource versions. Returns whether all were updated.
///
/// Pods that share claims can be scheduled before the cache shows the first choice, so this stops at the first changed
/// claim. All callers use the same order, so the one that wins the first claim wins all of them.
pub async fn select(client: Client, claims: BTreeMap<Key, Option<String>>, node: String) -> bool {
    for (key, version) in claims {
        let patch = Patch::Merge(
            json!({"metadata": {"resourceVersion": version, "annotations": {SELECTED_NODE_ANNOTATION: node}}}),
        );
        match client.patch::<PersistentVolumeClaim>(&key.namespace, &key.name, &patch).await {
            Ok(_) => {}
            Err(error) => {
                if !error.is_conflict() {
                    tracing::warn!(claim = %key, %error, "failed to set the selected node of a claim; retrying");
                }
                tokio::time::sleep(RETRY_DELAY).await;
                return false;
            }
        }
    }
    true
}
