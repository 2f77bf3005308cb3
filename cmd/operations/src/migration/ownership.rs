//! Gives a copy the owner references and the field managers of its original. Without its fields, the next server-side
//! apply by Helm or a GitOps controller would conflict with the copy's creator.

use api::{json::items, meta};
use reporting::Result;
use serde_json::{Value, json};

use crate::cluster::Cluster;

/// Returns an object's `managedFields`, without those of the status and of the manager that creates the copy.
pub fn managers(original: &Value, creator: &str) -> Vec<Value> {
    let mut managers = items(&original["metadata"], "managedFields").to_vec();
    managers.retain(|entry| entry["subresource"] != "status" && entry["manager"] != creator);
    managers
}

/// Whether `creator` has created this copy, and was interrupted before [`restore`].
pub fn is_unfinished(copy: &Value, creator: &str) -> bool {
    items(&copy["metadata"], "managedFields").iter().any(|entry| entry["manager"] == creator)
}

pub async fn restore(cluster: &Cluster, copy: &Value, references: &[Value], managers: &[Value]) -> Result<()> {
    let mut owners = Vec::new();
    for reference in references.iter().filter(|reference| cluster.resource(reference).is_ok()) {
        let metadata = json!({"namespace": meta::namespace(copy), "name": reference["name"]});
        let owner = json!({"apiVersion": reference["apiVersion"], "kind": reference["kind"], "metadata": metadata});
        // With a missing or terminating owner, the garbage collector would delete the copy.
        if let Some(owner) = cluster.get(&owner).await?.filter(|it| meta::deletion_timestamp(it).is_none()) {
            let mut reference = reference.clone();
            reference["uid"] = meta::uid(&owner).into();
            owners.push(reference);
        }
    }
    // An empty list would leave the managers as they are. One empty entry clears them.
    let managers = if managers.is_empty() { json!([{}]) } else { json!(managers) };
    let mut patch = json!({"metadata": {"managedFields": managers}});
    if !owners.is_empty() {
        meta::set(&mut patch, "ownerReferences", owners);
    }
    cluster.merge_patch(copy, &patch).await
}
