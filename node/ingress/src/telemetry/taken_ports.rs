//! Annotates the Node with the ports that it cannot listen on, so that controllers do not publish its address for them.

use std::{collections::BTreeSet, time::Duration};

use client::{Client, Patch, object};
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use shared::ingress::{PORTS_TAKEN_ANNOTATION, taken_ports};
use tokio::time::timeout;

/// Route updates wait for the write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Updates the annotation if it differs. After a failure it still differs, so the next call tries again.
pub async fn annotate(client: &Client, node: &Node, ports: &BTreeSet<u16>) {
    if taken_ports(node) == *ports {
        return;
    }
    let value = (!ports.is_empty()).then(|| ports.iter().map(u16::to_string).collect::<Vec<_>>().join(","));
    let patch = Patch::Merge(json!({"metadata": {"annotations": {PORTS_TAKEN_ANNOTATION: value}}}));
    if let Ok(Err(error)) = timeout(WRITE_TIMEOUT, client.patch::<Node>("", object::name(node), &patch)).await {
        tracing::debug!(%error, "failed to annotate the node with its taken ports");
    }
}
