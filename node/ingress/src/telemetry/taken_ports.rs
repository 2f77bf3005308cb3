//! Annotates the Node with what it cannot listen on. Controllers do not publish its address for a port that is taken at
//! a node IP, and the doctor also reports the other addresses.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use client::{Client, Patch, object};
use ingress_config::{ADDRESSES_TAKEN_ANNOTATION, PORTS_TAKEN_ANNOTATION};
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use tokio::time::timeout;

/// Route updates wait for the write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Keeps the annotation short on a machine with many addresses.
const MAX_ADDRESSES: usize = 16;

pub fn is_annotated(node: &Node) -> bool {
    [PORTS_TAKEN_ANNOTATION, ADDRESSES_TAKEN_ANNOTATION].iter().any(|name| object::annotation(node, name).is_some())
}

/// Updates the annotations if they differ. After a failure they still differ, so the next call tries again.
pub async fn annotate(client: &Client, node: &Node, ports: &BTreeSet<u16>, addresses: &BTreeSet<SocketAddr>) {
    let addresses = join(addresses.iter().filter(|address| !ports.contains(&address.port())).take(MAX_ADDRESSES));
    let ports = join(ports.iter());
    if object::annotation(node, PORTS_TAKEN_ANNOTATION) == ports.as_deref()
        && object::annotation(node, ADDRESSES_TAKEN_ANNOTATION) == addresses.as_deref()
    {
        return;
    }
    let annotations = json!({PORTS_TAKEN_ANNOTATION: ports, ADDRESSES_TAKEN_ANNOTATION: addresses});
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    if let Ok(Err(error)) = timeout(WRITE_TIMEOUT, client.patch::<Node>("", object::name(node), &patch)).await {
        tracing::debug!(%error, "failed to annotate the node with its taken ports");
    }
}

fn join(items: impl Iterator<Item = impl ToString>) -> Option<String> {
    let items: Vec<String> = items.map(|item| item.to_string()).collect();
    (!items.is_empty()).then(|| items.join(","))
}
