//! Proves to joining machines that this server knows its shared secrets, and checks the tokens derived from them.
//!
//! Invariant: each secret is derived at most once per server start and CA, however many clients ask or disconnect.

use axum::body::Body;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared, join_all},
};
use http::{HeaderValue, Response, StatusCode};
use kinds::status::Status;
use parking_lot::Mutex;

use crate::{
    app::App,
    cluster::join_tokens,
    pki::{JoinToken, Pki, same_secret},
    request::query::Query,
    response,
};

pub mod proof;

use proof::{BoundSecret, PROOF_HEADER, PROOF_PARAMETER, SharedSecrets, TOKEN_ID};

/// What a token may join as.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Agent,
    /// A server or an agent.
    Server,
}

/// Runs when it is first awaited, so that it does not slow down a start. `None` if the runtime is shutting down.
type Derivation = Shared<BoxFuture<'static, Option<BoundSecret>>>;

pub struct Verifiers {
    secrets: SharedSecrets,
    current: Mutex<Derivations>,
}

impl Verifiers {
    pub fn new(secrets: &SharedSecrets, pki: &Pki) -> Self {
        Self { secrets: secrets.clone(), current: Mutex::new(Derivations::new(secrets, pki)) }
    }

    fn bound_to(&self, pki: &Pki) -> Derivations {
        let mut current = self.current.lock();
        if current.join_token.ca_hash != pki.join_token.ca_hash {
            *current = Derivations::new(&self.secrets, pki);
        }
        current.clone()
    }
}

/// The secrets, bound to one CA.
#[derive(Clone)]
struct Derivations {
    /// The permanent agent token when this server started, or switched to that CA.
    join_token: JoinToken,
    server: Option<Derivation>,
    agent: Option<Derivation>,
    /// The secret part of `join_token`.
    permanent: Derivation,
}

impl Derivations {
    fn new(secrets: &SharedSecrets, pki: &Pki) -> Derivations {
        let derivation = |secret: &String| {
            let (secret, ca_hash) = (secret.clone(), pki.join_token.ca_hash.clone());
            let derive = move || BoundSecret::derive(&secret, &ca_hash);
            async move { tokio::task::spawn_blocking(derive).await.ok() }.boxed().shared()
        };
        Derivations {
            join_token: pki.join_token.clone(),
            server: secrets.server.as_ref().map(derivation),
            agent: secrets.agent.as_ref().map(derivation),
            permanent: derivation(&pki.join_token.secret),
        }
    }
}

/// Serves `/cacerts`, with proofs if the client asks for them.
pub async fn ca_certificate(app: &App, query: &Query) -> Result<Response<Body>, Status> {
    let mut response = response::bytes(StatusCode::OK, "application/x-pem-file", app.pki().ca_pem.clone());
    if query.get(PROOF_PARAMETER).is_some() {
        let proofs: Vec<String> = accepted(app).await?.into_iter().map(|(_, secret)| secret.proof).collect();
        let proofs = HeaderValue::from_str(&proofs.join(",")).map_err(Status::internal)?;
        response.headers_mut().insert(PROOF_HEADER, proofs);
    }
    Ok(response)
}

/// Returns the role of a token that is derived from one of this server's shared secrets.
pub async fn role(app: &App, token: Option<&str>) -> Result<Option<Role>, Status> {
    let Some(token) = token.filter(|token| token.split('.').nth(2) == Some(TOKEN_ID)) else { return Ok(None) };
    // Catch up with the leader first, so that a rotation through another server takes effect here too.
    app.storage.read_barrier().await?;
    Ok(accepted(app).await?.into_iter().find(|(_, secret)| same_secret(token, &secret.token)).map(|(role, _)| role))
}

/// The agents' secrets come first, so that a secret with both roles has the lesser one.
async fn accepted(app: &App) -> Result<Vec<(Role, BoundSecret)>, Status> {
    let pki = app.pki();
    let Derivations { join_token, server, agent, permanent } = app.cluster.shared_secrets.bound_to(&pki);
    let is_current = join_tokens::permanent_token(&app.storage.store, &pki)? == join_token;
    let derivations = [is_current.then_some(permanent), agent, server].map(|it| async move { it?.await });
    let secrets = [Role::Agent, Role::Agent, Role::Server].into_iter().zip(join_all(derivations).await);
    Ok(secrets.filter_map(|(role, secret)| Some((role, secret?))).collect())
}
