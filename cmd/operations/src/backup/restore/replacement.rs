//! Replaces a PersistentVolume with one of the same name, to change its immutable fields.
//!
//! A ConfigMap holds the new volume until that is created, so that a later run finishes an interrupted replacement.

use api::{
    json::{items, str_field},
    meta,
};
use reporting::{Context, Reporter, Result, ensure};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::{
    backup::manifest::VOLUME,
    cluster::{Cluster, reference},
    local_volume::local_handle,
};

const RECORD_LABEL: &str = "backup.minik8s.io/volume-replacement";
const RECORD_NAMESPACE: &str = "kube-system";

/// The claim is Lost for a moment, and then binds again. `old_copy` is created only once the old volume is gone.
pub async fn replace(cluster: &Cluster, old_uid: &str, volume: &Value, old_copy: Option<&Value>) -> Result<()> {
    let mut record = record(old_uid, volume);
    if let Some(old_copy) = old_copy {
        record["data"]["oldCopy"] = old_copy.to_string().into();
    }
    ensure!(cluster.create(&record).await?, "another restore is moving its volume");
    let name = meta::name(volume);
    let request = cluster.admin.request(Method::DELETE, &format!("/api/v1/persistentvolumes/{name}"));
    let request = request.json(&json!({"preconditions": {"uid": old_uid}}));
    ignore_not_found(request.fetch(&format!("delete the volume {name}")).await.map(drop))?;
    finish(cluster, &record).await
}

/// Returns the records of interrupted replacements.
pub async fn unfinished(cluster: &Cluster) -> Result<Vec<Value>> {
    let path = format!("/api/v1/namespaces/{RECORD_NAMESPACE}/configmaps?labelSelector={RECORD_LABEL}%3Dtrue");
    let records: Value = cluster.admin.request_json(Method::GET, &path, "list ConfigMaps").await?;
    Ok(items(&records, "items").to_vec())
}

pub async fn resume(cluster: &Cluster, reporter: &Reporter) -> Result<()> {
    for record in unfinished(cluster).await? {
        reporter.record_change();
        let name = meta::name(&record);
        let failed = || format!("cannot create the volume in the ConfigMap {RECORD_NAMESPACE}/{name}");
        finish(cluster, &record).await.with_context(failed)?;
    }
    Ok(())
}

/// Deletes an object of the core group at once, if it exists.
pub async fn delete(cluster: &Cluster, object: &str) -> Result<()> {
    let path = format!("/api/v1/{object}?gracePeriodSeconds=0");
    ignore_not_found(cluster.admin.fetch(Method::DELETE, &path, &format!("delete {object}")).await.map(drop))
}

/// Only deletes the record if the old volume was never deleted, or is already replaced.
async fn finish(cluster: &Cluster, record: &Value) -> Result<()> {
    let volume = recorded_volume(record, "volume")?;
    let old_uid = str_field(&record["data"], "oldUID");
    let current = cluster.get(&volume).await?;
    if current.is_none_or(|it| meta::uid(&it) == old_uid && meta::deletion_timestamp(&it).is_some()) {
        ignore_not_found(cluster.merge_patch(&volume, &json!({"metadata": {"finalizers": null}})).await)?;
        if record["data"].get("oldCopy").is_some() {
            cluster.create(&recorded_volume(record, "oldCopy")?).await?;
        }
        ensure!(cluster.create(&volume).await?, "the volume {} is still being deleted", meta::name(&volume));
    }
    delete(cluster, &format!("namespaces/{RECORD_NAMESPACE}/configmaps/{}", meta::name(record))).await
}

fn record(old_uid: &str, volume: &Value) -> Value {
    let mut record = reference("ConfigMap", RECORD_NAMESPACE, &format!("minik8s-restore-{old_uid}"));
    record["metadata"]["labels"] = json!({RECORD_LABEL: "true"});
    record["data"] = json!({"oldUID": old_uid, "volume": volume.to_string()});
    record
}

/// Accepts only a local volume, since the object is created with an administrator's permissions.
fn recorded_volume(record: &Value, key: &str) -> Result<Value> {
    let volume: Value = serde_json::from_str(str_field(&record["data"], key)).unwrap_or_default();
    let is_local = volume["apiVersion"] == "v1" && volume["kind"] == VOLUME && local_handle(&volume).is_some();
    ensure!(is_local, "it is not a PersistentVolume of the local provisioner: delete the ConfigMap");
    Ok(volume)
}

fn ignore_not_found(result: Result<()>) -> Result<()> {
    result.or_else(|error| if error.status() == Some(StatusCode::NOT_FOUND) { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::restore::placement::volume_on;

    #[test]
    fn record_yields_only_a_local_volume() {
        let template = json!({"spec": {"csi": {"driver": "local.minik8s.io"}}});
        let mut volume = volume_on(&reference("Node", "", "n"), &template, "v", None);
        assert_eq!(recorded_volume(&record("u", &volume), "volume").expect("valid"), volume);
        volume["kind"] = "Pod".into();
        assert!(recorded_volume(&record("u", &volume), "volume").is_err());
    }
}
