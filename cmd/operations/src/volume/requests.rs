//! The API requests of a move.

use std::time::Duration;

use admin_client::AdminClient;
use api::json::items_mut;
use reporting::Result;
use reqwest::{Method, StatusCode, header::CONTENT_TYPE};
use serde_json::Value;

use super::state::ClusterState;

/// Lets a renewal that hangs be repeated before the record expires.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
const WORKLOADS: [&str; 7] = [
    "/api/v1/replicationcontrollers",
    "/apis/apps/v1/daemonsets",
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/replicasets",
    "/apis/apps/v1/statefulsets",
    "/apis/batch/v1/cronjobs",
    "/apis/batch/v1/jobs",
];

impl ClusterState {
    pub async fn read(admin: &AdminClient) -> Result<ClusterState> {
        let mut workloads = Vec::new();
        for path in WORKLOADS {
            workloads.extend(list(admin, path).await?);
        }
        Ok(ClusterState {
            nodes: list(admin, "/api/v1/nodes").await?,
            namespaces: list(admin, "/api/v1/namespaces").await?,
            pods: list(admin, "/api/v1/pods").await?,
            volumes: list(admin, "/api/v1/persistentvolumes").await?,
            claims: list(admin, "/api/v1/persistentvolumeclaims").await?,
            workloads,
            budgets: list(admin, "/apis/policy/v1/poddisruptionbudgets").await?,
        })
    }
}

pub async fn list(admin: &AdminClient, path: &str) -> Result<Vec<Value>> {
    let body = admin.request(Method::GET, path).timeout(LIST_TIMEOUT).fetch(&format!("list {path}")).await?;
    let mut list: Value = serde_json::from_slice(&body)?;
    Ok(items_mut(&mut list, "items").iter_mut().map(Value::take).collect())
}

pub async fn get(admin: &AdminClient, path: &str) -> Result<Option<Value>> {
    match admin.request(Method::GET, path).timeout(REQUEST_TIMEOUT).fetch(&format!("get {path}")).await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
        body => Ok(Some(serde_json::from_slice(&body?)?)),
    }
}

pub async fn merge_patch(admin: &AdminClient, path: &str, patch: &Value) -> Result<()> {
    let request = admin.request(Method::PATCH, path).header(CONTENT_TYPE, "application/merge-patch+json");
    request.body(patch.to_string()).timeout(REQUEST_TIMEOUT).fetch(&format!("update {path}")).await.map(drop)
}

pub fn volume_path(volume: &Value) -> String {
    format!("/api/v1/persistentvolumes/{}", api::meta::name(volume))
}
