//! Proves to joining machines that this server knows its shared secrets, and checks the tokens derived from them.
//!
//! Invariant: each secret is derived at most once per server start and CA, however many clients ask or disconnect.

use axum::body::Body;
use futures_util::future::join_all;
use http::{HeaderValue, Response, StatusCode};
use kinds::status::Status;

use crate::{
    cluster::{ClusterState, join_tokens},
    pki::same_secret,
    request::query::Query,
    response,
    storage::Storage,
    trust::Trust,
};

pub mod proof;
pub mod verifiers;

use proof::{BoundSecret, PROOF_HEADER, PROOF_PARAMETER, TOKEN_ID};
use verifiers::Derivations;

/// What a token may join as.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Agent,
    /// A server or an agent.
    Server,
}

/// Serves `/cacerts`, with proofs if the client asks for them.
pub async fn ca_certificate(
    cluster: &ClusterState,
    trust: &Trust,
    storage: &Storage,
    query: &Query,
) -> Result<Response<Body>, Status> {
    let mut response = response::bytes(StatusCode::OK, "application/x-pem-file", trust.pki().ca_pem.clone());
    if query.get(PROOF_PARAMETER).is_some() {
        let secrets = accepted(cluster, trust, storage).await?;
        let proofs: Vec<String> = secrets.into_iter().map(|(_, secret)| secret.proof).collect();
        let proofs = HeaderValue::from_str(&proofs.join(",")).map_err(Status::internal)?;
        response.headers_mut().insert(PROOF_HEADER, proofs);
    }
    Ok(response)
}

/// Returns the role of a token that is derived from one of this server's shared secrets.
pub async fn role(
    cluster: &ClusterState,
    trust: &Trust,
    storage: &Storage,
    token: Option<&str>,
) -> Result<Option<Role>, Status> {
    let Some(token) = token.filter(|token| token.split('.').nth(2) == Some(TOKEN_ID)) else { return Ok(None) };
    // Catch up with the leader first, so that a rotation through another server takes effect here too.
    storage.read_barrier().await?;
    let secrets = accepted(cluster, trust, storage).await?;
    Ok(secrets.into_iter().find(|(_, secret)| same_secret(token, &secret.token)).map(|(role, _)| role))
}

/// The agents' secrets come first, so that a secret with both roles has the lesser one.
async fn accepted(
    cluster: &ClusterState,
    trust: &Trust,
    storage: &Storage,
) -> Result<Vec<(Role, BoundSecret)>, Status> {
    let pki = trust.pki();
    let Derivations { join_token, server, agent, permanent } = cluster.shared_secrets.bound_to(&pki);
    let is_current = join_tokens::permanent_token(&storage.store, &pki)? == join_token;
    let derivations = [is_current.then_some(permanent), agent, server].map(|it| async move { it?.await });
    let secrets = [Role::Agent, Role::Agent, Role::Server].into_iter().zip(join_all(derivations).await);
    Ok(secrets.filter_map(|(role, secret)| Some((role, secret?))).collect())
}
