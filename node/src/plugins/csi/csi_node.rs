//! Writes the drivers to the CSINode, and their topology and node IDs to the Node.

use std::collections::{BTreeMap, BTreeSet};

use client::{Client, Patch, object};
use k8s_openapi::api::{
    core::v1::Node,
    storage::v1::{CSINode, CSINodeDriver, VolumeNodeResources},
};
use serde_json::json;
use utils::with_causes;

use crate::plugins::messages::csi::NodeGetInfoResponse;

/// Some drivers read their node ID here, and not in the CSINode.
const NODE_ID_ANNOTATION: &str = "csi.volume.kubernetes.io/nodeid";

/// By driver name.
pub type NodeInfos = BTreeMap<String, NodeGetInfoResponse>;

/// Adds one driver at a time, so that one which the API server refuses keeps no other out.
pub async fn update(client: &Client, name: &str, drivers: &NodeInfos) -> client::Result<()> {
    let node: Node = client.get("", name).await?;
    let mut entries = match client.get::<CSINode>("", name).await {
        Ok(csi_node) => csi_node.spec.drivers,
        Err(error) if error.is_not_found() => {
            let mut csi_node = CSINode::default();
            csi_node.metadata.name = Some(name.to_owned());
            client.create(&csi_node).await?.spec.drivers
        }
        Err(error) => return Err(error),
    };
    // An entry's node ID and topology keys are immutable.
    entries.retain(|entry| drivers.get(&entry.name).is_some_and(|info| has_same_identity(entry, info)));
    set_entries(client, &node, &entries).await?;
    for (driver, info) in drivers {
        match install(client, &node, &entries, driver, info).await {
            Ok(installed) => entries = installed,
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => tracing::warn!(driver, error = with_causes(&error), "failed to add a driver to the CSINode"),
        }
    }
    let ids: BTreeMap<_, _> = entries.iter().map(|entry| (&entry.name, &entry.node_id)).collect();
    let ids = (!ids.is_empty()).then(|| json!(ids).to_string());
    if object::annotation(&node, NODE_ID_ANNOTATION) != ids.as_deref() {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {NODE_ID_ANNOTATION: ids}}}));
        client.patch::<Node>("", name, &patch).await?;
    }
    Ok(())
}

/// Returns the new entries.
async fn install(
    client: &Client,
    node: &Node,
    entries: &[CSINodeDriver],
    driver: &str,
    info: &NodeGetInfoResponse,
) -> client::Result<Vec<CSINodeDriver>> {
    let labels = topology(info);
    if labels.iter().any(|(key, value)| object::label(node, key) != Some(value)) {
        client.patch::<Node>("", object::name(node), &Patch::Merge(json!({"metadata": {"labels": labels}}))).await?;
    }
    let count = i32::try_from(info.max_volumes_per_node).unwrap_or(i32::MAX);
    let mut installed: Vec<_> = entries.iter().filter(|entry| entry.name != driver).cloned().collect();
    installed.push(CSINodeDriver {
        name: driver.to_owned(),
        node_id: info.node_id.clone(),
        topology_keys: Some(labels.into_keys().collect()),
        allocatable: (count > 0).then_some(VolumeNodeResources { count: Some(count) }),
    });
    installed.sort_by(|a, b| a.name.cmp(&b.name));
    if installed != entries {
        set_entries(client, node, &installed).await?;
    }
    Ok(installed)
}

async fn set_entries(client: &Client, node: &Node, entries: &[CSINodeDriver]) -> client::Result<()> {
    // If the Node has been recreated, the garbage collector would delete a CSINode that the old one owns.
    let metadata = json!({"ownerReferences": [object::owner_reference(node)]});
    let patch = Patch::Merge(json!({"metadata": metadata, "spec": {"drivers": entries}}));
    client.patch::<CSINode>("", object::name(node), &patch).await.map(drop)
}

fn has_same_identity(entry: &CSINodeDriver, info: &NodeGetInfoResponse) -> bool {
    let keys: BTreeSet<&String> = entry.topology_keys.iter().flatten().collect();
    entry.node_id == info.node_id && topology(info).keys().eq(keys)
}

fn topology(info: &NodeGetInfoResponse) -> BTreeMap<String, String> {
    info.accessible_topology.clone().unwrap_or_default().segments
}
