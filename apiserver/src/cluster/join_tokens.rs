//! Join tokens: the permanent, rotatable one in `<data-dir>/token`, one-day tokens derived from it for display, and
//! expiring tokens created by an administrator.
//!
//! Invariant: the store holds no token secret, only digests and the latest rotation nonce, from which servers derive
//! the secret with the CA key.

use std::time::Duration;

use api::{
    cluster_api::{CreateTokenRequest, CreatedToken, RemovedToken, RotatedToken, TokenInfo, TokenList},
    meta::time,
};
use axum::body::Body;
use http::{Request, Response, StatusCode};
use kinds::status::{Reason, Status};
use ring::hmac;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use store::{Compare, Op, Revision, Txn, WatchError};

use crate::{
    cluster::ClusterState,
    pki::{self, JoinToken, Pki, same_secret},
    request::body,
    response,
    storage::{Storage, encryption::EncryptedStore, keys},
    trust::Trust,
    util::{self, clock},
};

/// The limit on stored expiring tokens. It stops a runaway script from filling the store.
const MAX_TOKENS: usize = 1000;
const MAX_TTL_SECONDS: i64 = 365 * 24 * 3600;
/// An expired token stays listed for at least this long. After that, creating another token deletes it.
const EXPIRED_RETENTION_SECONDS: i64 = 24 * 3600;
/// Displayed tokens are short-lived, because they end up in shell histories, chats and logs.
const DISPLAYED_TOKEN_TTL_SECONDS: i64 = 24 * 3600;
const MAX_NOTE_BYTES: usize = 256;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A stored expiring token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The digest of its secret, in hexadecimal.
    secret: String,
    /// Unix seconds, like `expires`.
    created: i64,
    expires: i64,
    note: String,
}

/// Returns the current permanent token.
pub fn permanent_token(store: &EncryptedStore, pki: &Pki) -> Result<JoinToken, Status> {
    if pki.token_from_flag {
        return Ok(pki.join_token.clone());
    }
    match store.snapshot().get(keys::JOIN_TOKEN_ROTATION.as_bytes())? {
        Some(kv) => Ok(pki.rotated(&String::from_utf8_lossy(&kv.value))),
        None => Ok(pki.join_token.clone()),
    }
}

/// Derives a one-day token from the permanent one.
pub fn derive_for_one_day(permanent: &str) -> String {
    derive_expiring(permanent, clock::seconds() + DISPLAYED_TOKEN_TTL_SECONDS)
}

/// Derives `m8s1.<sha256 of the CA>.<expiry in Unix seconds>.<secret>`. It is recomputed instead of stored, so rotation
/// revokes it too.
fn derive_expiring(permanent: &str, expiry: i64) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, permanent.as_bytes());
    let secret = hex::encode(&hmac::sign(&key, &expiry.to_be_bytes()).as_ref()[..16]);
    let cluster = permanent.rsplit_once('.').map_or(permanent, |(cluster, _)| cluster);
    format!("{cluster}.{expiry}.{secret}")
}

/// Checks an agent's join token.
pub async fn authenticate(storage: &Storage, pki: &Pki, presented: &str) -> Result<(), Status> {
    // Catch up with the leader first, so that a token revoked through another server is rejected here too.
    storage.read_barrier().await?;
    let (permanent, now) = (permanent_token(&storage.store, pki)?, clock::seconds());
    if same_secret(presented, &permanent.to_string()) {
        return Ok(());
    }
    let Some((id, secret)) = id_and_secret(presented, &permanent.ca_hash) else { return Err(invalid_token()) };
    // A derived token has its expiry in place of an ID. A stored token's ID may be all digits too, so fall through.
    if let Ok(expiry) = id.parse()
        && same_secret(presented, &derive_expiring(&permanent.to_string(), expiry))
    {
        return if now < expiry { Ok(()) } else { Err(expired()) };
    }
    let snapshot = storage.store.snapshot();
    let Some(kv) = snapshot.get(&keys::token(id))? else { return Err(invalid_token()) };
    let record: Record = serde_json::from_slice(&kv.value).map_err(Status::internal)?;
    if !same_secret(&digest(secret), &record.secret) {
        return Err(invalid_token());
    }
    if now < record.expires { Ok(()) } else { Err(expired()) }
}

/// Returns the revision at which `token create` stored a token; `None` for any other token. Ignores its expiry.
pub fn creation_revision(storage: &Storage, pki: &Pki, presented: &str) -> Result<Option<Revision>, Status> {
    let Some((id, secret)) = id_and_secret(presented, &pki.join_token.ca_hash) else { return Ok(None) };
    let snapshot = storage.store.snapshot();
    let Some(kv) = snapshot.get(&keys::token(id))? else { return Ok(None) };
    let record: Record = serde_json::from_slice(&kv.value).map_err(Status::internal)?;
    Ok(same_secret(&digest(secret), &record.secret).then_some(kv.create_revision))
}

fn expired() -> Status {
    Status::new(Reason::Unauthorized, "the join token has expired: `minik8s token` prints another on a server")
}

/// Splits `m8s1.<sha256 of the CA>.<id>.<secret>` into ID and secret.
fn id_and_secret<'a>(token: &'a str, ca_hash: &str) -> Option<(&'a str, &'a str)> {
    token.strip_prefix("m8s1.")?.strip_prefix(ca_hash)?.strip_prefix('.')?.split_once('.')
}

fn digest(secret: &str) -> String {
    hex::encode(Sha256::digest(secret.as_bytes()))
}

pub fn invalid_token() -> Status {
    Status::new(Reason::Unauthorized, "the join token is wrong: take the one that `minik8s token` prints on the server")
}

/// Creates an expiring token. Its secret appears only in this response.
pub async fn create(
    cluster: &ClusterState,
    trust: &Trust,
    storage: &Storage,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let bytes = body::read(request.into_body()).await?;
    let CreateTokenRequest { ttl_seconds, note } =
        serde_json::from_slice(&bytes).map_err(|e| Status::bad_request(format!("invalid token request: {e}")))?;
    if !(1..=MAX_TTL_SECONDS).contains(&ttl_seconds) {
        return Err(Status::bad_request("the token's TTL must be between one second and one year"));
    }
    if note.len() > MAX_NOTE_BYTES || note.chars().any(char::is_control) {
        return Err(Status::bad_request(format!(
            "the token's note must be a single line of at most {MAX_NOTE_BYTES} bytes"
        )));
    }
    storage.read_barrier().await?;
    let now = clock::seconds();
    let existing = list_records(&storage.store)?;
    let mut txn = Txn::default();
    for (id, _) in existing.iter().filter(|(_, record)| record.expires + EXPIRED_RETENTION_SECONDS <= now) {
        txn.then.push(Op::Delete { start: keys::token(id), end: None });
    }
    // The tokens that this transaction deletes do not count towards the limit.
    if existing.len() >= MAX_TOKENS + txn.then.len() {
        let message = format!("there are {} tokens already: remove some with `minik8s token rm`", existing.len());
        return Err(Status::new(Reason::Forbidden, message));
    }
    let (id, secret) = (hex::encode(util::random::bytes::<3>()), hex::encode(util::random::bytes::<16>()));
    let record = Record { secret: digest(&secret), created: now, expires: now + ttl_seconds, note };
    let key = keys::token(&id);
    txn.compare.push(Compare::ModRevision { key: key.clone(), equals: 0 });
    let value = serde_json::to_vec(&record).map_err(Status::internal)?;
    txn.then.push(Op::Put { key, value: value.into(), lease: None });
    if !storage.store.txn(txn).await.map_err(|error| storage.failure(error))?.succeeded {
        return Err(Status::too_many_requests("the generated token ID is already in use, please try again", 1));
    }
    tracing::info!(token = id, "created a join token");
    let token = format!("m8s1.{}.{id}.{secret}", trust.pki().join_token.ca_hash);
    let body = CreatedToken { info: describe(&id, &record, now), token, server: cluster.join_url() };
    response::message(StatusCode::CREATED, &body)
}

fn list_records(store: &EncryptedStore) -> Result<Vec<(String, Record)>, Status> {
    let range = keys::Range::prefix(keys::TOKENS.to_owned());
    let snapshot = store.snapshot();
    let tokens = snapshot.range(&range.start, &range.end).map(|kv| {
        let kv = kv?;
        let id = String::from_utf8_lossy(&kv.key[range.start.len()..]).into_owned();
        Ok((id, serde_json::from_slice(&kv.value).map_err(Status::internal)?))
    });
    tokens.collect()
}

fn describe(id: &str, record: &Record, now: i64) -> TokenInfo {
    TokenInfo {
        id: id.to_owned(),
        created: time::rfc3339(record.created),
        expires: time::rfc3339(record.expires),
        expired: record.expires <= now,
        note: record.note.clone(),
    }
}

/// Lists expiring tokens without their secrets.
pub async fn list(storage: &Storage) -> Result<Response<Body>, Status> {
    storage.read_barrier().await?;
    let now = clock::seconds();
    let tokens = list_records(&storage.store)?.iter().map(|(id, record)| describe(id, record, now)).collect();
    response::message(StatusCode::OK, &TokenList { tokens })
}

/// Revokes a token. Joined nodes are unaffected.
pub async fn remove(storage: &Storage, id: &str) -> Result<Response<Body>, Status> {
    let key = keys::token(id);
    storage.read_barrier().await?;
    if storage.store.snapshot().get(&key)?.is_none() {
        return Err(Status::new(
            Reason::NotFound,
            format!("there is no token {id:?}: `minik8s token ls` lists the tokens"),
        ));
    }
    let then = vec![Op::Delete { start: key, end: None }];
    storage.store.txn(Txn { then, ..Txn::default() }).await.map_err(|error| storage.failure(error))?;
    response::message(StatusCode::OK, &RemovedToken { id: id.to_owned() })
}

/// Rotates the permanent token. Joined nodes are unaffected.
pub async fn rotate(cluster: &ClusterState, trust: &Trust, storage: &Storage) -> Result<Response<Body>, Status> {
    if trust.pki().token_from_flag {
        return Err(Status::bad_request(
            "this server was started with --token, which fixes the join token: restart it with another token, or without the flag",
        ));
    }
    let rotation = hex::encode(util::random::bytes::<16>());
    let then = vec![Op::Put { key: keys::JOIN_TOKEN_ROTATION.into(), value: rotation.clone().into(), lease: None }];
    storage.store.txn(Txn { then, ..Txn::default() }).await.map_err(|error| storage.failure(error))?;
    let token = trust.pki().rotated(&rotation);
    // Write the token file now, because local clients read it as soon as this request returns. Other servers update
    // theirs in [`sync_token_file`].
    pki::write_token(&cluster.data_dir, &token).map_err(Status::internal)?;
    tracing::info!("the join token has been rotated");
    response::message(StatusCode::OK, &RotatedToken { token: token.to_string() })
}

/// Deletes the stored rotation nonce when the server runs with `--token`. Otherwise the next start without the flag
/// would return to the token rotated earlier. A server with peers keeps the nonce, because their token still
/// derives from it.
async fn forget_rotation(store: &EncryptedStore) {
    let delete = Op::Delete { start: keys::JOIN_TOKEN_ROTATION.into(), end: None };
    while store.raw().membership().borrow().ids().count() == 1
        && let Err(error) = store.txn(Txn { then: vec![delete.clone()], ..Txn::default() }).await
    {
        tracing::debug!(%error, "failed to delete the previous join token; retrying");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Keeps the token file in sync with the store until shutdown.
pub async fn sync_token_file(cluster: &ClusterState, trust: &Trust, storage: &Storage) {
    if trust.pki().token_from_flag {
        return forget_rotation(&storage.store).await;
    }
    let range = keys::Range::key(keys::JOIN_TOKEN_ROTATION.into());
    let mut certificates = trust.pki.subscribe();
    loop {
        // Watch before reading, so that no change is missed.
        let Ok(mut watcher) = storage.store.watch(range.start.clone(), range.end.clone(), 0) else { return };
        let written = permanent_token(&storage.store, &trust.pki()).map_err(|status| status.message);
        let written = written.and_then(|token| pki::write_token(&cluster.data_dir, &token).map_err(|e| e.to_string()));
        if let Err(error) = written {
            tracing::warn!(error, "failed to write the rotated join token; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        }
        tokio::select! {
            event = watcher.next() => if let Err(WatchError::Closed) = event { return },
            // The token derives from the CA.
            _ = certificates.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiring_token_derives_from_permanent_one() {
        let token = derive_expiring("m8s1.ab.s3cret", 1_900_000_000);
        assert!(token.starts_with("m8s1.ab.1900000000.") && !token.contains("s3cret"), "{token}");
        assert_eq!(token, derive_expiring("m8s1.ab.s3cret", 1_900_000_000));
        let secret_of = |token: String| token.rsplit('.').next().map(str::to_owned);
        assert_ne!(secret_of(token.clone()), secret_of(derive_expiring("m8s1.ab.s3cret", 1_900_000_001)));
        assert_ne!(secret_of(token), secret_of(derive_expiring("m8s1.ab.rotated", 1_900_000_000)));
    }

    #[test]
    fn parses_token_id_and_secret() {
        for (token, want) in [
            ("m8s1.ab.c1.s3cret", Some(("c1", "s3cret"))),
            ("m8s1.ab.s3cret", None),
            ("m8s1.cd.c1.s3cret", None),
            ("m8s2.ab.c1.s3cret", None),
            ("", None),
        ] {
            assert_eq!(id_and_secret(token, "ab"), want, "{token}");
        }
    }
}
