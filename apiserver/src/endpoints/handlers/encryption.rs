//! Handlers for `minik8s encryption status` and `rotate`.

use api::cluster_api::paths;
use axum::body::Body;
use bytes::Bytes;
use http::{Method, Response, StatusCode};
use kinds::status::Status;

use crate::{
    cluster::{ClusterState, members::forward_to_leader},
    response,
    storage::Storage,
};

/// Reports the leader's view, since it does the re-encryption.
pub async fn status(storage: &Storage, cluster: &ClusterState) -> Result<Response<Body>, Status> {
    if let Some(forwarded) = forward_to_leader(cluster, Method::GET, paths::ENCRYPTION, Bytes::new()).await? {
        return Ok(response::bytes(StatusCode::OK, "application/json", forwarded));
    }
    storage.read_barrier().await?;
    response::message(StatusCode::OK, &storage.store.describe()?)
}

/// Returns once the new key is active; re-encryption continues in the background.
pub async fn rotate(storage: &Storage, cluster: &ClusterState) -> Result<Response<Body>, Status> {
    if let Some(forwarded) = forward_to_leader(cluster, Method::POST, paths::ROTATE_ENCRYPTION, Bytes::new()).await? {
        return Ok(response::bytes(StatusCode::OK, "application/json", forwarded));
    }
    storage.read_barrier().await?;
    storage.store.rotate().await?;
    response::message(StatusCode::OK, &storage.store.describe()?)
}
