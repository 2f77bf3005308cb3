//! Checks the volumes that nodes report against what the servers know. Pure.
//!
//! A node can report anything, and a restore acts with the administrator's rights.

use api::{
    json::str_field,
    meta,
    well_known::{LOCAL_PROVISIONER, PROVISIONED_BY_ANNOTATION},
};
use node::volumes::trash::protocol::Entry;
use serde_json::{Value, json};

use super::{
    contents::{Contents, TrashedVolume},
    target::is_kind,
};
use crate::{
    backup::manifest::{CLAIM, VOLUME},
    cluster::reference,
    local_volume::{local_handle, node_of},
};

/// Adds the reported volumes, each with a PersistentVolume that its node has not written.
///
/// `records` are the PersistentVolumes of the servers: the deleted ones in their order, then the existing ones.
pub fn accept(contents: &mut Contents, reported: Vec<TrashedVolume>, records: &[Value]) {
    for mut volume in reported {
        if let Some(template) = template(contents, &volume, records) {
            volume.entry.volume = template;
            contents.volumes.push(volume);
        } else {
            let TrashedVolume { node, entry: Entry { namespace, claim, .. } } = &volume;
            contents.warnings.push(format!(
                "ignoring a volume of the claim {namespace}/{claim} on node {node}: the servers' records contradict it"
            ));
            contents.rejected.push(volume);
        }
    }
    let disputes = Vec::from_iter(contents.volumes.iter().map(|volume| dispute(contents, volume)));
    for (volume, dispute) in contents.volumes.iter_mut().zip(disputes) {
        volume.entry.unavailable = dispute.or(volume.entry.unavailable.take());
    }
}

/// Returns `None` if the servers contradict the node.
fn template(contents: &Contents, TrashedVolume { node, entry }: &TrashedVolume, records: &[Value]) -> Option<Value> {
    let is_same = |record: &Value| {
        let holder = &record["spec"]["claimRef"];
        local_handle(record).is_some()
            && node_of(record) == node
            && str_field(holder, "uid") == entry.claim_uid
            && str_field(holder, "namespace") == entry.namespace
            && str_field(holder, "name") == entry.claim
    };
    // A claim whose volume was moved has earlier records on other nodes.
    let latest = records.iter().rfind(|record| record["spec"]["claimRef"]["uid"] == entry.claim_uid.as_str());
    let claim = contents.objects.iter().find(|object| object.uid == entry.claim_uid);
    let is_claim =
        claim.is_none_or(|it| is_kind(it, CLAIM) && it.namespace == entry.namespace && it.name == entry.claim);
    if !is_claim || !latest.is_none_or(is_same) {
        return None;
    }
    match records.iter().rfind(|record| meta::uid(record) == meta::uid(&entry.volume)) {
        Some(record) => is_same(record).then(|| record.clone()),
        None => Some(local_volume(entry)),
    }
}

/// Takes only harmless fields from the node. Has no UID, so that it stands for no object on the servers.
fn local_volume(entry: &Entry) -> Value {
    let spec = &entry.volume["spec"];
    let mut volume = reference(VOLUME, "", meta::name(&entry.volume));
    meta::set_annotation(&mut volume, PROVISIONED_BY_ANNOTATION, LOCAL_PROVISIONER);
    volume["spec"] = json!({
        "accessModes": spec["accessModes"],
        "capacity": {"storage": spec["capacity"]["storage"]},
        "csi": {"driver": LOCAL_PROVISIONER, "volumeHandle": entry.handle},
        "persistentVolumeReclaimPolicy": "Delete",
        "storageClassName": spec["storageClassName"],
    });
    volume
}

/// Returns why a volume is not restored, if another node reports its claim and the servers cannot decide.
fn dispute(contents: &Contents, volume: &TrashedVolume) -> Option<String> {
    let TrashedVolume { node, entry } = volume;
    if volume.is_recorded() || entry.claim_uid.is_empty() {
        return None;
    }
    // Without the claim's own record, its UID is the node's word too.
    let is_known = contents.objects.iter().any(|object| object.uid == entry.claim_uid);
    let is_same_claim = |other: &Entry| {
        other.claim_uid == entry.claim_uid
            || !is_known && other.namespace == entry.namespace && other.claim == entry.claim
    };
    let other = contents.volumes.iter().find(|other| other.node != *node && is_same_claim(&other.entry))?;
    Some(format!("node {} reports this claim too, and the servers have no record of which node had it", other.node))
}
