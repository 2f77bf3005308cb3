//! Reports the progress of a rotation of all credentials, and takes its steps on request.
//!
//! - `refusals`: what the cluster does not hand out meanwhile
//! - `objects`: the API objects that hold credentials
//! - `unattended`: the steps that the leader takes if the command has stopped
//!
//! A step does its work first and is stored last. All of that work can be repeated, so a crash loses nothing.

pub mod objects;
pub mod refusals;
pub mod unattended;

use std::{collections::BTreeSet, sync::Arc};

use api::{
    cluster_api::{Certificate, CredentialStatus, CredentialStep, Pending, RotateRequest, Step},
    util::hollow,
};
use axum::body::Body;
use http::{Request, Response, StatusCode};
use kinds::{catalog::core, status::Status};
use serde_json::json;
use store::Revision;

use self::objects::TokenSecrets;
use super::{commit, confirmations, conflict, inventory, revocation::MAX_REVOKED, settled};
use crate::{
    app::App,
    authn::pod_tokens,
    cluster::{
        encryption_key::{self, Progress},
        join_tokens,
    },
    pki::{Pki, SERVER_CLIENT_USER, TrustState},
    request::body,
    response,
    storage::{Storage, keys},
    util::clock,
};

pub async fn status(app: &App) -> Result<Response<Body>, Status> {
    let (pki, _) = settled(&app.trust, &app.storage).await?;
    let rotation = &pki.state.credential_rotation;
    let users = match rotation.step() {
        CredentialStep::Done => users_of(&pki, &revocable(&app.storage, &pki)?),
        _ => rotation.users.clone(),
    };
    let status = CredentialStatus {
        version: pki.state.version,
        rotations: rotation.begun(),
        step: rotation.step(),
        ca_step: pki.state.step(),
        pending: pending(app, &pki)?,
        nodes_without_secret: nodes_without_secret(&app.storage),
        users,
        token_flags: join_tokens::given_flags(app).into_iter().map(str::to_owned).collect(),
    };
    response::message(StatusCode::OK, &status)
}

/// Finishes the current step and stores the next, or begins a rotation. Responds with 429 while it has to wait.
pub async fn step(app: &App, request: Request<Body>) -> Result<Response<Body>, Status> {
    let request: RotateRequest = body::read_message(request).await?;
    if request.abort {
        return Err(Status::bad_request("a rotation of all credentials cannot be aborted"));
    }
    let step = take_step(app, &request).await?;
    response::message(StatusCode::OK, &json!({"step": step}))
}

/// Returns the step that the rotation has reached.
async fn take_step(app: &App, request: &RotateRequest) -> Result<CredentialStep, Status> {
    let (pki, revision) = settled(&app.trust, &app.storage).await?;
    if request.version != pki.state.version {
        return Err(conflict());
    }
    if pki.state.credential_rotation.in_progress() {
        // That includes one which began earlier, and whose CA may have leaked too.
        if pki.state.step() != Step::Done {
            return Err(waiting_for("the CA rotation"));
        }
        let mut pending = pending(app, &pki)?;
        pending.waive(request);
        if let Some(pending) = pending.describe() {
            return Err(waiting_for(&pending));
        }
    }
    let (mut state, revision) = finish_step(app, &pki, revision).await?;
    state.credential_rotation.advance();
    let step = state.credential_rotation.step();
    // Before the commit, which may close this request's own connection.
    tracing::info!(?step, "the rotation of all credentials is taking its next step");
    commit(&app.storage, state, revision, Vec::new()).await?;
    Ok(step)
}

/// Does what must precede the next step, once all machines have confirmed the current one. Returns the state to store
/// with the next step, and the revision that it replaces.
async fn finish_step(app: &App, pki: &Pki, revision: Revision) -> Result<(TrustState, Revision), Status> {
    let mut state = pki.state.clone();
    match state.credential_rotation.step() {
        // None of these needs a replacement first. And snapshots, which will hold the new keys, must not be sealed with
        // the old server token.
        CredentialStep::Done => {
            let certificates = revocable(&app.storage, pki)?;
            state.credential_rotation.users = users_of(pki, &certificates);
            state.revoked.extend(certificates.into_iter().map(|it| (it.serial, it.expires)));
            join_tokens::end_all(app, &mut state.tokens).await?;
            Ok((state, revision))
        }
        // No server hands out its keys any more, so new ones can be made.
        CredentialStep::Revoke => {
            objects::delete_credentials(&app.storage).await?;
            Ok((state, revision))
        }
        // The old key encryption key must never wrap the new CA's key.
        CredentialStep::Encryption => {
            match encryption_key::replace(app, state.credential_rotation.begun()).await? {
                Progress::AwaitsServers(servers) => {
                    return Err(waiting_for(&format!("the new encryption key to reach {}", servers.join(", "))));
                }
                Progress::Rewriting { remaining } => {
                    return Err(waiting_for(&format!("{remaining} objects to be encrypted with the new key")));
                }
                Progress::Done => {}
            }
            let (pki, revision) = reread(app, &state).await?;
            Ok((pki.begin_rotation(clock::seconds()).map_err(Status::internal)?, revision))
        }
        // Only nodes that the new CA has certified get tokens now. The token Secrets that no pod mounts wait, because
        // the holder of an old token can still read them.
        CredentialStep::Ca => {
            let now = clock::seconds();
            app.authn.signing_keys.rotate(now, now).await?;
            objects::renew_token_secrets(app, TokenSecrets::Mounted).await?;
            Ok((state, revision))
        }
        // The nodes have replaced their pods' tokens, and the caller has left the pods time to read them.
        CredentialStep::Signing => {
            // The newest key stays, even if this server's clock is behind that of the one that made it.
            app.authn.signing_keys.revoke_all_but_active(&app.storage, i64::MAX).await?;
            let (pki, revision) = reread(app, &state).await?;
            Ok((pki.state.clone(), revision))
        }
        // No credential from before works, so nothing can read or undo this.
        CredentialStep::Tokens => {
            objects::delete_credentials(&app.storage).await?;
            objects::renew_token_secrets(app, TokenSecrets::Invalid).await?;
            join_tokens::end_all(app, &mut state.tokens).await?;
            Ok((state, revision))
        }
    }
}

/// For work that writes the trust record itself. Fails if another request has taken the step meanwhile.
async fn reread(app: &App, before: &TrustState) -> Result<(Arc<Pki>, Revision), Status> {
    let (pki, revision) = settled(&app.trust, &app.storage).await?;
    if pki.state.credential_rotation == before.credential_rotation { Ok((pki, revision)) } else { Err(conflict()) }
}

fn pending(app: &App, pki: &Pki) -> Result<Pending, Status> {
    let mut pending = confirmations::pending(&app.storage);
    if pki.state.credential_rotation.step() == CredentialStep::Signing {
        pending.nodes.extend(pod_tokens::pending_nodes(app)?);
        pending.nodes.sort();
        pending.nodes.dedup();
    }
    Ok(pending)
}

fn waiting_for(subject: &str) -> Status {
    Status::too_many_requests(format!("the rotation is waiting for {subject}"), 1)
}

/// The valid certificates that the machines do not need to reach each other. A server replaces its admin's at once.
/// Those that are unknown, or beyond the limit, end with the CA.
fn revocable(storage: &Storage, pki: &Pki) -> Result<Vec<Certificate>, Status> {
    let mut certificates = inventory::list(storage, pki)?;
    certificates.retain(|it| !it.revoked && it.user != SERVER_CLIENT_USER && !it.user.starts_with("system:node:"));
    certificates.truncate(MAX_REVOKED.saturating_sub(pki.state.revoked.len()));
    Ok(certificates)
}

/// Leaves out the users whose certificates the servers issue by themselves.
fn users_of(pki: &Pki, certificates: &[Certificate]) -> BTreeSet<String> {
    let own: Vec<Certificate> = pki.own_clients.iter().filter_map(|pem| pki.describe_client_pem(pem)).collect();
    let users = certificates.iter().map(|it| it.user.clone());
    users.filter(|user| own.iter().all(|it| it.user != *user)).collect()
}

fn nodes_without_secret(storage: &Storage) -> Vec<String> {
    let (snapshot, nodes) = (storage.store.snapshot(), core("nodes"));
    let range = keys::collection(nodes, "");
    let mut names = Vec::new();
    for kv in snapshot.sealed_range(&range) {
        let (_, name) = keys::names(nodes, &kv.key);
        let has_certificate = hollow::parse_name(name).is_none_or(|(number, _)| number == 0);
        if has_certificate && !snapshot.contains(&keys::node_claim(name)) {
            names.push(name.to_owned());
        }
    }
    names
}
