//! The stored tokens, which `minik8s token create` makes: `m8s1.<sha256 of the CA>.<id>.<secret>`.

use std::collections::BTreeSet;

use api::{
    cluster_api::{CreateTokenRequest, CreatedToken, TokenInfo, TokenRole},
    meta::time,
};
use axum::body::Body;
use http::{Request, Response, StatusCode};
use kinds::status::{Reason, Status};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use store::{Compare, Op, Revision, Txn};

use super::current;
use crate::{
    app::App,
    pki::{NEVER, Pki, TokenState, same_secret},
    request::body,
    response,
    storage::{Storage, keys},
    util::{self, clock},
};

/// The limit on stored tokens. It stops a runaway script from filling the store.
const MAX_TOKENS: usize = 1000;
const MAX_TTL_SECONDS: i64 = 365 * 24 * 3600;
/// An expired token stays listed for at least this long. After that, creating another token deletes it.
const EXPIRED_RETENTION_SECONDS: i64 = 24 * 3600;
const MAX_NOTE_BYTES: usize = 256;

#[derive(Serialize, Deserialize)]
pub struct Record {
    /// The digest of its secret, in hexadecimal.
    secret: String,
    /// Unix seconds, like `expires`.
    created: i64,
    pub expires: i64,
    note: String,
    /// A release that does not know this field takes every token for an agent's.
    #[serde(default)]
    pub role: TokenRole,
    /// See [`TokenState::epoch`].
    #[serde(default)]
    epoch: i64,
}

/// Returns the record of a token that has not been ended, and the revision of its creation. Ignores its expiry.
pub fn find(storage: &Storage, pki: &Pki, presented: &str) -> Result<Option<(Record, Revision)>, Status> {
    let Some((id, secret)) = id_and_secret(presented, &pki.join_secrets.agent.ca_hash) else { return Ok(None) };
    let snapshot = storage.store.snapshot();
    let Some(kv) = snapshot.get(&keys::token(id))? else { return Ok(None) };
    let record: Record = serde_json::from_slice(&kv.value).map_err(Status::internal)?;
    let is_valid = same_secret(&digest(secret), &record.secret) && !pki.state.tokens.has_ended(id, record.epoch);
    Ok(is_valid.then_some((record, kv.create_revision)))
}

/// Returns the revision at which `token create` stored a token; `None` for any other token. Ignores its expiry.
pub fn creation_revision(storage: &Storage, pki: &Pki, presented: &str) -> Result<Option<Revision>, Status> {
    Ok(find(storage, pki, presented)?.map(|(_, revision)| revision))
}

/// Creates a token. Its secret appears only in this response.
pub async fn create(app: &App, request: Request<Body>) -> Result<Response<Body>, Status> {
    let bytes = body::read(request.into_body()).await?;
    let CreateTokenRequest { ttl_seconds, note, role } =
        serde_json::from_slice(&bytes).map_err(|e| Status::bad_request(format!("invalid token request: {e}")))?;
    if !(0..=MAX_TTL_SECONDS).contains(&ttl_seconds) {
        return Err(Status::bad_request(
            "the token's TTL must be between one second and one year, or 0 for a permanent token",
        ));
    }
    if note.len() > MAX_NOTE_BYTES || note.chars().any(char::is_control) {
        return Err(Status::bad_request(format!(
            "the token's note must be a single line of at most {MAX_NOTE_BYTES} bytes"
        )));
    }
    let pki = current(app).await?;
    let (storage, tokens, now) = (&app.storage, &pki.state.tokens, clock::seconds());
    let existing = list(storage)?;
    let mut txn = Txn::default();
    for (id, record) in &existing {
        if record.expires + EXPIRED_RETENTION_SECONDS <= now || tokens.has_ended(id, record.epoch) {
            txn.then.push(Op::Delete { start: keys::token(id), end: None });
        }
    }
    // The tokens that this transaction deletes do not count towards the limit.
    if existing.len() >= MAX_TOKENS + txn.then.len() {
        let message = format!("there are {} tokens already: remove some with `minik8s token rm`", existing.len());
        return Err(Status::new(Reason::Forbidden, message));
    }
    let (id, secret) = (hex::encode(util::random::bytes::<3>()), hex::encode(util::random::bytes::<16>()));
    let expires = if ttl_seconds == 0 { NEVER } else { now + ttl_seconds };
    let record = Record { secret: digest(&secret), created: now, expires, note, role, epoch: tokens.epoch() };
    let key = keys::token(&id);
    txn.compare.push(Compare::ModRevision { key: key.clone(), equals: 0 });
    let value = serde_json::to_vec(&record).map_err(Status::internal)?;
    txn.then.push(Op::Put { key, value: value.into(), lease: None });
    if tokens.has_ended(&id, record.epoch)
        || !storage.store.txn(txn).await.map_err(|error| storage.failure(error))?.succeeded
    {
        return Err(Status::too_many_requests("the generated token ID is already in use, please try again", 1));
    }
    tracing::info!(id, role = role.name(), "created a join token");
    let token = format!("m8s1.{}.{id}.{secret}", pki.join_secrets.agent.ca_hash);
    let body = CreatedToken { info: describe(&id, &record, now), token, server: app.cluster.join_url() };
    response::message(StatusCode::CREATED, &body)
}

/// Records the end of a token, and returns the deletion of its record.
pub fn end(storage: &Storage, tokens: &mut TokenState, id: &str) -> Result<Vec<Op>, Status> {
    let mut remaining: BTreeSet<String> = list_valid(storage, tokens)?.into_iter().map(|(id, _)| id).collect();
    if !remaining.remove(id) {
        let message = format!("there is no token {id:?}: `minik8s token ls` lists the tokens");
        return Err(Status::new(Reason::NotFound, message));
    }
    tokens.end(id, remaining, clock::seconds());
    Ok(vec![Op::Delete { start: keys::token(id), end: None }])
}

pub fn describe_all(storage: &Storage, tokens: &TokenState, now: i64) -> Result<Vec<TokenInfo>, Status> {
    Ok(list_valid(storage, tokens)?.iter().map(|(id, record)| describe(id, record, now)).collect())
}

/// Omits the ended tokens that a restore has brought back.
fn list_valid(storage: &Storage, tokens: &TokenState) -> Result<Vec<(String, Record)>, Status> {
    let mut records = list(storage)?;
    records.retain(|(id, record)| !tokens.has_ended(id, record.epoch));
    Ok(records)
}

fn list(storage: &Storage) -> Result<Vec<(String, Record)>, Status> {
    let range = keys::Range::prefix(keys::TOKENS.to_owned());
    let snapshot = storage.store.snapshot();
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
        role: record.role,
        created: time::rfc3339(record.created),
        expires: time::rfc3339(record.expires),
        expired: record.expires <= now,
        permanent: record.expires == NEVER,
        note: record.note.clone(),
    }
}

fn id_and_secret<'a>(token: &'a str, ca_hash: &str) -> Option<(&'a str, &'a str)> {
    token.strip_prefix("m8s1.")?.strip_prefix(ca_hash)?.strip_prefix('.')?.split_once('.')
}

fn digest(secret: &str) -> String {
    hex::encode(Sha256::digest(secret.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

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
