//! Compares the versions of the Secrets that a node's ingress has loaded, without decrypting any.

use api::cluster_api::ingress_secrets::{CheckRequest, CheckResponse, MAX_SECRETS};
use axum::body::Body;
use http::{Request, Response, StatusCode};
use kinds::{catalog::core, status::Status};

use crate::{
    authz::{Authorization, node::relations, node_graph::ReferencedObject},
    request::body,
    response,
    storage::{Storage, keys},
};

/// A Secret that the ingress may not read is never reported as unchanged, so a node learns nothing about it.
pub async fn check(authz: &Authorization, storage: &Storage, request: Request<Body>) -> Result<Response<Body>, Status> {
    let CheckRequest { secrets } = body::read_message(request).await?;
    if secrets.len() > MAX_SECRETS {
        return Err(Status::bad_request(format!("a request may name at most {MAX_SECRETS} Secrets")));
    }
    storage.read_barrier().await?;
    let objects = Vec::from_iter(secrets.iter().map(|it| ReferencedObject::secret(&it.namespace, &it.name)));
    let readable = relations::are_proxy_secrets(authz, &objects).await?;
    let snapshot = storage.store.raw().snapshot();
    let mut unchanged = Vec::new();
    for (position, secret) in secrets.iter().enumerate().filter(|(position, _)| readable[*position]) {
        let stored = snapshot.get(&keys::object(core("secrets"), &secret.namespace, &secret.name));
        if stored.is_some_and(|stored| stored.mod_revision.to_string() == secret.resource_version) {
            unchanged.push(position);
        }
    }
    response::message(StatusCode::OK, &CheckResponse { unchanged })
}
