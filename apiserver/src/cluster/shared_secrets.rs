//! Proves to joining machines that this server knows its shared secrets, and checks the tokens derived from them.
//!
//! Invariant: each secret is derived at most once per server start and CA, however many clients ask or disconnect.

use api::cluster_api::TokenRole;
use axum::body::Body;
use futures_util::future::join_all;
use http::{HeaderValue, Response, StatusCode};
use kinds::status::Status;

use crate::{
    app::App,
    cluster::join_tokens,
    pki::{Pki, same_secret},
    request::query::Query,
    response,
};

pub mod proof;
pub mod verifiers;

use proof::{BoundSecret, PROOF_HEADER, PROOF_PARAMETER, TOKEN_ID};

/// Serves `/cacerts`, with proofs if the client asks for them.
pub async fn ca_certificate(app: &App, query: &Query) -> Result<Response<Body>, Status> {
    let pki = app.pki();
    let mut response = response::bytes(StatusCode::OK, "application/x-pem-file", pki.ca_pem.clone());
    if query.get(PROOF_PARAMETER).is_some() {
        let proofs: Vec<String> = accepted(app, &pki).await.into_iter().map(|(_, secret)| secret.proof).collect();
        let proofs = HeaderValue::from_str(&proofs.join(",")).map_err(Status::internal)?;
        response.headers_mut().insert(PROOF_HEADER, proofs);
    }
    Ok(response)
}

/// Returns the role of a token that is derived from one of this server's shared secrets. The servers' secret joins
/// agents too.
pub async fn role(app: &App, token: Option<&str>) -> Result<Option<TokenRole>, Status> {
    let Some(token) = token.filter(|token| token.split('.').nth(2) == Some(TOKEN_ID)) else { return Ok(None) };
    let pki = join_tokens::current(app).await?;
    let secrets = accepted(app, &pki).await;
    Ok(secrets.into_iter().find(|(_, secret)| same_secret(token, &secret.token)).map(|(role, _)| role))
}

async fn accepted(app: &App, pki: &Pki) -> Vec<(TokenRole, BoundSecret)> {
    let verifiers = app.cluster.shared_secrets.of(&pki.join_secrets);
    let derivations: Vec<_> = verifiers.iter().map(|verifier| verifier.derivation.clone()).collect();
    let secrets = join_all(derivations).await;
    verifiers.into_iter().zip(secrets).filter_map(|(verifier, secret)| Some((verifier.role, secret?))).collect()
}
