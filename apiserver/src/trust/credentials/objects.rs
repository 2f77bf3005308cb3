//! Ends and replaces the credentials in API objects.
//!
//! These writes go straight to the store. No webhook, finalizer or `immutable` may keep a leaked credential alive, and
//! the trash must not keep it either.

use std::collections::HashSet;

use api::{
    json::{items, non_empty_str, str_field},
    meta,
    well_known::{LEGACY_TOKEN_TYPE, SERVICE_ACCOUNT_NAME_ANNOTATION, SERVICE_ACCOUNT_UID_ANNOTATION},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use kinds::{
    catalog::{built_in, core},
    status::Status,
};
use serde_json::Value;
use store::{Compare, Op, Txn};

use crate::{
    app::App,
    authn::{bootstrap_token, jwt::Jwt},
    pki::Signer,
    registry::token_secret::Issuer,
    storage::{Storage, codec, keys},
    util::clock,
};

/// Retries on write conflicts.
const MAX_ATTEMPTS: usize = 8;

/// Which token Secrets get a new token.
#[derive(Clone, Copy)]
pub enum TokenSecrets {
    /// Those that a pod mounts, unless the active key has signed their token.
    Mounted,
    /// Those that have no token, or one of a key that is no longer accepted.
    Invalid,
}

/// Deletes the bootstrap tokens, and the CertificateSigningRequests that are approved but not signed.
pub async fn delete_credentials(storage: &Storage) -> Result<(), Status> {
    let secrets = keys::collection(core("secrets"), bootstrap_token::NAMESPACE);
    let mut doomed = find(storage, &secrets, |secret| secret["type"] == bootstrap_token::SECRET_TYPE);
    let requests = built_in().by_plural("certificates.k8s.io", "v1", "certificatesigningrequests");
    let requests = keys::collection(requests.expect("CertificateSigningRequests are built in"), "");
    doomed.extend(find(storage, &requests, awaits_signing));
    for key in doomed {
        let txn = Txn { then: vec![Op::Delete { start: key, end: None }], ..Txn::default() };
        storage.store.txn(txn).await.map_err(|error| storage.failure(error))?;
    }
    Ok(())
}

pub async fn renew_token_secrets(app: &App, selection: TokenSecrets) -> Result<(), Status> {
    let secrets = keys::collection(core("secrets"), "");
    let mut selected = find(&app.storage, &secrets, |secret| secret["type"] == LEGACY_TOKEN_TYPE);
    if matches!(selection, TokenSecrets::Mounted) {
        let mounted = mounted_secrets(&app.storage);
        selected.retain(|key| mounted.contains(key));
    }
    for key in selected {
        renew(app, &key, selection).await?;
    }
    Ok(())
}

async fn renew(app: &App, key: &Bytes, selection: TokenSecrets) -> Result<(), Status> {
    for _ in 0..MAX_ATTEMPTS {
        let Some(txn) = plan_renewal(app, key, selection)? else { return Ok(()) };
        if app.storage.store.txn(txn).await.map_err(|error| app.storage.failure(error))?.succeeded {
            return Ok(());
        }
    }
    let (namespace, name) = keys::names(core("secrets"), key);
    Err(Status::too_many_requests(format!("the Secret {namespace}/{name} is being modified concurrently"), 1))
}

fn plan_renewal(app: &App, key: &Bytes, selection: TokenSecrets) -> Result<Option<Txn>, Status> {
    let (snapshot, ring, now) = (app.storage.store.snapshot(), app.authn.signing_keys.ring()?, clock::seconds());
    let Some(kv) = snapshot.get(key)? else { return Ok(None) };
    let mut secret: Value = serde_json::from_slice(&kv.value).map_err(Status::internal)?;
    let token = BASE64_STANDARD.decode(str_field(&secret["data"], "token")).unwrap_or_default();
    let token = String::from_utf8_lossy(&token);
    // A token that is not bound to this Secret was put there by the user, and may be another cluster's.
    let is_outdated = |jwt: Jwt<'_>| {
        let is_current = match selection {
            TokenSecrets::Mounted => str_field(&jwt.header, "kid") == ring.signer(now).id(),
            TokenSecrets::Invalid => ring.verify(&jwt),
        };
        !is_current && jwt.claims["kubernetes.io"]["secret"]["uid"] == meta::uid(&secret)
    };
    if !token.is_empty() && !Jwt::read(&token).is_some_and(is_outdated) {
        return Ok(None);
    }
    let name = meta::annotation(&secret, SERVICE_ACCOUNT_NAME_ANNOTATION).unwrap_or_default();
    let Some(account) = app.storage.find(core("serviceaccounts"), meta::namespace(&secret), name)? else {
        return Ok(None);
    };
    // A new account of the same name does not inherit the Secret.
    if meta::annotation(&secret, SERVICE_ACCOUNT_UID_ANNOTATION).is_some_and(|uid| uid != meta::uid(&account)) {
        return Ok(None);
    }
    let pki = app.pki();
    let issuer = Issuer { key: ring.signer(now), options: &app.authn.tokens, ca_pem: &pki.ca_pem };
    issuer.fill(&mut secret, meta::uid(&account), now);
    let sealed = snapshot.seal(key, &codec::encode(&secret))?;
    let mut compare = vec![Compare::ModRevision { key: key.clone(), equals: kv.mod_revision }, ring.guard()];
    compare.extend(sealed.guard);
    let then = vec![Op::Put { key: key.clone(), value: sealed.value, lease: kv.lease }];
    Ok(Some(Txn { compare, then, otherwise: Vec::new() }))
}

/// Returns the keys of the matching objects. One that cannot be decrypted gives no access.
fn find(storage: &Storage, range: &keys::Range, is_match: fn(&Value) -> bool) -> Vec<Bytes> {
    let snapshot = storage.store.snapshot();
    let mut found = Vec::new();
    for kv in snapshot.range(&range.start, &range.end).flatten() {
        if serde_json::from_slice::<Value>(&kv.value).is_ok_and(|object| is_match(&object)) {
            found.push(Bytes::copy_from_slice(&kv.key));
        }
    }
    found
}

/// The keys of the Secrets in pods' volumes.
fn mounted_secrets(storage: &Storage) -> HashSet<Bytes> {
    let (snapshot, pods) = (storage.store.snapshot(), keys::collection(core("pods"), ""));
    let mut mounted = HashSet::new();
    for kv in snapshot.range(&pods.start, &pods.end).flatten() {
        let pod = storage.parse_cache.of(&kv);
        for volume in items(&pod["spec"], "volumes") {
            let projected = items(&volume["projected"], "sources").iter().map(|source| &source["secret"]["name"]);
            let names = projected.chain([&volume["secret"]["secretName"]]).filter_map(Value::as_str);
            mounted.extend(names.map(|name| keys::object(core("secrets"), meta::namespace(&pod), name)));
        }
    }
    mounted
}

/// Whether the next write of a request's approval would get it a certificate from a built-in signer.
fn awaits_signing(request: &Value) -> bool {
    let has_condition = |kind: &str| items(&request["status"], "conditions").iter().any(|it| it["type"] == kind);
    Signer::named(str_field(&request["spec"], "signerName")).is_some()
        && non_empty_str(&request["status"], "certificate").is_none()
        && has_condition("Approved")
        && !has_condition("Failed")
}
