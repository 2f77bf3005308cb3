//! Join tokens: those of the cluster's two `secrets`, and the `records` of those that an administrator has created.
//!
//! Invariant: the store holds no token, only digests, and the nonces from which servers derive a replaced secret with
//! the CA's key.
//! Invariant: a token that has been ended is refused because of the trust state, which survives a restore.

use api::cluster_api::{RemovedToken, TokenList, TokenRole};
use axum::body::Body;
use http::{Response, StatusCode};
use kinds::status::{Reason, Status};

use crate::{app::App, pki::token_files::ROLES, response, util::clock};

mod records;
mod secrets;

pub use records::{create, creation_revision};
pub use secrets::{current, end_all, given_flags, rotate, run};

pub enum Verdict {
    Valid(TokenRole),
    Expired,
    Unknown,
}

/// Checks a token that is not derived from a shared secret.
pub async fn check(app: &App, presented: &str) -> Result<Verdict, Status> {
    let pki = current(app).await?;
    let of_role = |role| Some((role, pki.join_secrets.of(role).expiry_of(role, presented)?));
    let found = match ROLES.into_iter().find_map(of_role) {
        Some(found) => Some(found),
        // A stored token's ID may be all digits, like the expiry of a derived one.
        None => records::find(&app.storage, &pki, presented)?.map(|(record, _)| (record.role, record.expires)),
    };
    Ok(match found {
        Some((role, expires)) if clock::seconds() < expires => Verdict::Valid(role),
        Some(_) => Verdict::Expired,
        None => Verdict::Unknown,
    })
}

/// Fails unless the token joins agents.
pub async fn authenticate_agent(app: &App, presented: &str) -> Result<(), Status> {
    let message = match check(app, presented).await? {
        Verdict::Valid(TokenRole::Agent) => return Ok(()),
        Verdict::Valid(TokenRole::Server) => {
            "the join token is a server token: an agent needs the one that `minik8s token` prints on a server"
        }
        Verdict::Expired => "the join token has expired: `minik8s token` prints another on a server",
        Verdict::Unknown => return Err(invalid_token()),
    };
    Err(Status::new(Reason::Unauthorized, message))
}

pub fn invalid_token() -> Status {
    Status::new(Reason::Unauthorized, "the join token is wrong: take the one that `minik8s token` prints on the server")
}

/// Lists all that a machine can join this server with, without the secrets.
pub async fn list(app: &App) -> Result<Response<Body>, Status> {
    let pki = current(app).await?;
    let now = clock::seconds();
    let mut tokens = records::describe_all(&app.storage, &pki.state.tokens, now)?;
    tokens.extend(secrets::describe_all(&pki.join_secrets, now));
    response::message(StatusCode::OK, &TokenList { tokens })
}

/// Ends a token that [`list`] shows. Joined machines are unaffected.
pub async fn remove(app: &App, id: &str) -> Result<Response<Body>, Status> {
    let pki = current(app).await?;
    if secrets::describe_all(&pki.join_secrets, clock::seconds()).iter().any(|token| token.id == id) {
        secrets::end(app, id).await?;
    } else {
        secrets::update(app, |_, tokens| records::end(&app.storage, tokens, id)).await?;
    }
    tracing::info!(id, "revoked a join token");
    response::message(StatusCode::OK, &RemovedToken { id: id.to_owned() })
}
