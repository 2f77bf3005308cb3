//! Reports the nodes that this node avoids on its Node, for `minik8s doctor`.

use std::time::Duration;

use api::well_known::AVOIDED_NODES_ANNOTATION;
use client::{Client, object};
use k8s_openapi::api::core::v1::Node;
use shared::avoided_nodes::AvoidedNodes;
use tokio::{sync::watch, time::sleep};
use utils::Backoff;

use crate::podnet;

/// An isolated node avoids all others.
const MAX_REPORTED_NODES: usize = 16;

/// All nodes see the same failure, and watch each other's updates. In a large cluster, this delay lets a dead node
/// become NotReady first, which leaves nothing to report.
const DELAY_PER_NODE: Duration = Duration::from_millis(500);

const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Runs until dropped.
pub async fn report(client: Client, node_name: String, mut avoided: watch::Receiver<AvoidedNodes>) {
    let nodes = client.cache::<Node>();
    nodes.synced().await;
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    loop {
        let mut changes = nodes.subscribe();
        let value = annotation(&avoided.borrow_and_update());
        let node = nodes.get("", &node_name);
        if node.is_none_or(|node| object::annotation(&*node, AVOIDED_NODES_ANNOTATION) == value.as_deref()) {
            backoff.reset();
            tokio::select! {
                update = changes.next() => if update.is_none() { return },
                changed = avoided.changed() => if changed.is_err() { return },
            }
            continue;
        }
        drop(changes);
        sleep(DELAY_PER_NODE * nodes.len() as u32).await;
        let value = annotation(&avoided.borrow());
        if let Some(node) = nodes.get("", &node_name)
            && let Err(error) = podnet::annotate(&client, &node, AVOIDED_NODES_ANNOTATION, value.as_deref()).await
        {
            tracing::debug!(%error, "failed to report the avoided nodes; retrying");
            backoff.sleep().await;
        }
    }
}

fn annotation(avoided: &AvoidedNodes) -> Option<String> {
    let names: Vec<&str> = avoided.iter().take(MAX_REPORTED_NODES).collect();
    (!names.is_empty()).then(|| names.join(","))
}
