//! Learns the resources of a CRD that was just created.

use api::{
    json::{items, str_field},
    meta,
};
use reporting::{Cause, Context, Error, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;

/// Returns the cluster with the CRD's resources, if it has any. The error is temporary until they are served.
pub async fn discover(cluster: &Cluster, crd: &Value) -> Result<Option<Cluster>> {
    let current = cluster.get(crd).await?.unwrap_or_default();
    let is_established = |condition: &Value| condition["type"] == "Established" && condition["status"] == "True";
    let name = meta::name(crd);
    let pending =
        || Cause::Temporary(format!("CustomResourceDefinition {name} is not established: see its conditions"));
    ensure!(items(&current["status"], "conditions").iter().any(is_established), pending());
    let mut updated = None;
    for version in items(&crd["spec"], "versions").iter().filter(|version| version["served"] == true) {
        let api_version = api::resource::api_version(str_field(&crd["spec"], "group"), str_field(version, "name"));
        let next = updated.as_ref().unwrap_or(cluster).rediscover(&api_version).await;
        let next = next.with_context(pending).map_err(Error::into_temporary)?;
        let instance = json!({"apiVersion": api_version, "kind": crd["spec"]["names"]["kind"]});
        ensure!(next.resource(&instance).is_ok(), pending());
        updated = Some(next);
    }
    Ok(updated)
}
