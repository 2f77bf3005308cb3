//! Replaces and ends the secrets with which machines join. Each change is one of the trust state, from which
//! `server::cert_rotation` writes the files.

use std::{sync::Arc, time::Duration};

use api::{
    cluster_api::{RotatedToken, TokenInfo, TokenList, TokenRole, paths},
    meta::time,
    release_0_3_0,
};
use axum::body::Body;
use bytes::Bytes;
use http::{Method, Response, StatusCode};
use kinds::status::{Reason, Status};
use store::{Op, WatchError};

use crate::{
    app::App,
    cluster::raft_transport,
    pki::{
        NEVER, Pki, Replacement, TokenState,
        token_files::{self, JoinSecrets, ROLES},
    },
    response,
    storage::{encryption::EncryptedStore, keys},
    trust,
    util::{clock, data_dir::SERVER_TOKEN, random},
};

/// The IDs under which the shared secrets are listed. Those of the other two are the names of their token files.
const SHARED_SERVER_ID: &str = "shared-server";
const SHARED_AGENT_ID: &str = "shared-agent";
/// Concurrent changes of the trust state settle within a few rounds.
const MAX_ATTEMPTS: usize = 8;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns this server's secrets, once they reflect every change that was made through any server.
pub async fn current(app: &App) -> Result<Arc<Pki>, Status> {
    app.storage.read_barrier().await?;
    let (pki, store) = (app.pki(), &app.storage.store);
    let mut tokens = pki.state.tokens.clone();
    tokens.merge(&trust::stored(store)?.0.tokens);
    adopt_rotation(store, &mut tokens)?;
    if tokens == pki.state.tokens || !app.trust.is_managed {
        return Ok(pki);
    }
    update(app, |_, tokens| adopt_rotation(store, tokens).map(|()| Vec::new())).await
}

/// Commits a change along with the operations that it returns, and waits until this server has applied it.
pub async fn update(
    app: &App,
    change: impl Fn(&Pki, &mut TokenState) -> Result<Vec<Op>, Status>,
) -> Result<Arc<Pki>, Status> {
    let mut attempts = 1;
    loop {
        let (pki, revision) = trust::settled(&app.trust, &app.storage).await?;
        let mut state = pki.state.clone();
        let ops = change(&pki, &mut state.tokens)?;
        if ops.is_empty() && state == pki.state {
            return Ok(pki);
        }
        match trust::commit(&app.storage, state, revision, ops).await {
            Ok(()) => return Ok(trust::settled(&app.trust, &app.storage).await?.0),
            Err(status) if status.reason == Reason::TooManyRequests && attempts < MAX_ATTEMPTS => attempts += 1,
            Err(status) => return Err(status),
        }
    }
}

pub fn describe_all(secrets: &JoinSecrets, now: i64) -> Vec<TokenInfo> {
    let describe = |id: &str, role: TokenRole, expires: i64, note: &str| TokenInfo {
        id: id.to_owned(),
        role,
        expires: time::rfc3339(expires),
        permanent: expires == NEVER,
        note: note.to_owned(),
        ..TokenInfo::default()
    };
    let mut tokens = Vec::new();
    for role in ROLES {
        let (secret, name) = (secrets.of(role), token_files::file_name(role));
        let note = if role == TokenRole::Agent && secrets.is_from_flag {
            "the secret of --token".to_owned()
        } else if secret.is_seed {
            format!("the file {name} on each server, renewed daily")
        } else {
            format!("the file {name} on each server")
        };
        tokens.push(describe(name, role, secret.file_expiry(now), &note));
    }
    if secrets.shared.agent.is_some() {
        tokens.push(describe(SHARED_AGENT_ID, TokenRole::Agent, NEVER, "the secret of --agent-token"));
    }
    if secrets.shared.server.is_some() {
        tokens.push(describe(SHARED_SERVER_ID, TokenRole::Server, NEVER, "the secret of --token; joins agents too"));
    }
    tokens
}

/// Replaces a secret, and returns the new content of its token file. Joined machines are unaffected.
pub async fn rotate(app: &App, role: TokenRole) -> Result<Response<Body>, Status> {
    match role {
        TokenRole::Agent if app.pki().join_secrets.is_from_flag => {
            return Err(Status::bad_request(
                "this server was started with --token, which fixes the join token: restart it with another token, or \
                 end this one with `minik8s token rm token`",
            ));
        }
        TokenRole::Agent => {}
        TokenRole::Server => check_servers(app).await?,
    }
    let pki = update(app, |pki, tokens| {
        let (nonce, now) = (random::bytes::<16>(), clock::seconds());
        // Programs that were written for permanent tokens go on getting them, until the user ends one.
        let is_seed = !pki.join_secrets.are_permanent();
        let revision = app.storage.store.snapshot().revision();
        tokens.replace(role, Replacement { is_seed, revision, ..Replacement::seed(nonce) }, now);
        if is_seed || role == TokenRole::Server {
            return Ok(Vec::new());
        }
        // For servers of 0.3.0. See `api::release_0_3_0`.
        Ok(vec![Op::Put { key: keys::JOIN_TOKEN_ROTATION.into(), value: hex::encode(nonce).into(), lease: None }])
    })
    .await?;
    tracing::info!(role = role.name(), "the join token has been rotated");
    let token = pki.join_secrets.of(role).file_token(role, clock::seconds());
    response::message(StatusCode::OK, &RotatedToken { token })
}

/// Ends a secret by the ID that [`describe_all`] gives it. A token file then has tokens of a new seed.
pub async fn end(app: &App, id: &str) -> Result<(), Status> {
    check_servers(app).await?;
    let change = |pki: &Pki, tokens: &mut TokenState| -> Result<Vec<Op>, Status> {
        let secrets = &pki.join_secrets;
        let role = token_files::role_of_file(id);
        if let Some(role) = role {
            tokens.replace(role, Replacement::seed(random::bytes()), clock::seconds());
        }
        let given = match id {
            SHARED_SERVER_ID => secrets.shared.server.as_ref(),
            SHARED_AGENT_ID => secrets.shared.agent.as_ref(),
            _ => (role == Some(TokenRole::Agent) && secrets.is_from_flag).then_some(&secrets.agent.secret),
        };
        if let Some(secret) = given {
            tokens.refuse(secret);
        }
        Ok(Vec::new())
    };
    update(app, change).await.map(drop)
}

/// Ends every token and secret after a leak. Changes only `tokens`, which the caller commits.
pub async fn end_all(app: &App, tokens: &mut TokenState) -> Result<(), Status> {
    check_servers(app).await?;
    tokens.replace_after_leak(random::bytes(), clock::seconds());
    refuse_given(&app.pki(), tokens);
    Ok(())
}

/// The flags with which the user has given this server a secret, whether it has been ended or not.
pub fn given_flags(app: &App) -> Vec<&'static str> {
    app.pki().join_secrets.given.iter().map(|(flag, _)| *flag).collect()
}

/// Records what only this server can tell about the secrets, until the store closes.
pub async fn run(app: Arc<App>) {
    let range = keys::Range::key(keys::JOIN_TOKEN_ROTATION.into());
    let mut applied = app.trust.pki.subscribe();
    let mut seen_leaks = None;
    loop {
        // Watch before reading, so that no change is missed.
        let Ok(mut watcher) = app.storage.store.watch(range.start.clone(), range.end.clone(), 0) else { return };
        applied.mark_unchanged();
        if let Err(status) = reconcile(&app, &mut seen_leaks).await {
            tracing::debug!(error = status.message, "failed to update the state of the join tokens; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        }
        tokio::select! {
            event = watcher.next() => if let Err(WatchError::Closed) = event { return },
            _ = applied.changed() => {}
        }
    }
}

async fn reconcile(app: &App, seen_leaks: &mut Option<u64>) -> Result<(), Status> {
    let leaks = current(app).await?.state.tokens.leaks();
    // The flags of a server that starts after a leak may have been changed since.
    let has_leaked = *seen_leaks.get_or_insert(leaks) < leaks;
    update(app, |pki, tokens| {
        if has_leaked {
            refuse_given(pki, tokens);
            return Ok(Vec::new());
        }
        Ok(forget_rotation(&app.storage.store, pki, tokens))
    })
    .await?;
    *seen_leaks = Some(leaks);
    Ok(())
}

fn refuse_given(pki: &Pki, tokens: &mut TokenState) {
    for (_, secret) in &pki.join_secrets.given {
        tokens.refuse(secret);
    }
}

/// Drops the latest replacement of the agents' secret when the server runs with `--token`. Otherwise the next start
/// without the flag would return to it. A server with peers keeps it, because their secret still derives from it.
fn forget_rotation(store: &EncryptedStore, pki: &Pki, tokens: &mut TokenState) -> Vec<Op> {
    let has_nonce = tokens.replacement(TokenRole::Agent).is_some_and(|it| it.nonce.is_some());
    if !has_nonce || !pki.join_secrets.is_from_flag || store.raw().membership().borrow().ids().count() != 1 {
        return Vec::new();
    }
    let by_flag = Replacement { revision: store.snapshot().revision(), ..Replacement::default() };
    tokens.replace(TokenRole::Agent, by_flag, clock::seconds());
    vec![Op::Delete { start: keys::JOIN_TOKEN_ROTATION.into(), end: None }]
}

/// Takes over a rotation of the permanent agent token that an earlier release has stored outside the trust state.
fn adopt_rotation(store: &EncryptedStore, tokens: &mut TokenState) -> Result<(), Status> {
    let snapshot = store.snapshot();
    let Some(kv) = snapshot.get(keys::JOIN_TOKEN_ROTATION.as_bytes())? else { return Ok(()) };
    let (nonce, revision) = (Some(String::from_utf8_lossy(&kv.value).into_owned()), kv.mod_revision);
    let latest = tokens.replacement(TokenRole::Agent);
    if latest.is_none_or(|latest| !latest.is_seed && latest.revision < revision && latest.nonce != nonce) {
        tokens.replace(TokenRole::Agent, Replacement { nonce, revision, ..Replacement::default() }, clock::seconds());
    }
    Ok(())
}

/// Fails if a server may go on accepting a secret that the trust state ends. 0.3.0 cannot start with a seed, so only
/// a cluster with permanent tokens can have such a server. It lists no token file. See `api::release_0_3_0`.
async fn check_servers(app: &App) -> Result<(), Status> {
    if !app.pki().join_secrets.are_permanent() {
        return Ok(());
    }
    app.storage.read_barrier().await?;
    let store = app.storage.store.raw();
    let own_id = store.status().member_id;
    let members = store.snapshot().members();
    for (id, member) in members {
        if id == own_id || member.removed {
            continue;
        }
        let url = member.peer_urls.first().map_or("", String::as_str);
        let response = raft_transport::call_peer(&app.cluster, url, Method::GET, paths::TOKENS, Bytes::new()).await;
        let problem = match response.map(|bytes| serde_json::from_slice::<TokenList>(&bytes).unwrap_or_default()) {
            Ok(list) if list.tokens.iter().any(|token| token.id == SERVER_TOKEN) => continue,
            Ok(_) => "it does: upgrade it first".to_owned(),
            Err(status) => format!("it does not respond ({}): start or remove it first", status.message),
        };
        return Err(Status::bad_request(format!(
            "the server {:?} would go on accepting the old token if it runs minik8s {}, and {problem}",
            member.name,
            release_0_3_0::VERSION
        )));
    }
    Ok(())
}
