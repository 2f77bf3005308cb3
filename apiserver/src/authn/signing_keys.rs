//! Service account signing keys and their rotation. One key signs. Older keys stay until their tokens expire, and the
//! next key is published before it signs.
//!
//! The first key is a file on every server. Later keys are in the store (see `key_ring`), wrapped by the key encryption
//! key.
//!
//! Invariant: a key is stored before it signs, so a server that meets an unknown key finds it there.
//!
//! Invariant: a key that the trust state lists as revoked is in no [`KeyRing`], whatever the stored record says.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{
    cluster_api::{SigningKey, SigningStatus},
    json::str_field,
    meta::{self, time},
    well_known::LEGACY_TOKEN_TYPE,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use kinds::{
    catalog::core,
    status::{Reason, Status},
};
use parking_lot::RwLock;
use serde_json::Value;
use store::{Compare, Membership, Op, Revision, Txn, WatchError};

use crate::{
    authn::jwt::Jwt,
    error::store_failure,
    pki::{Pki, TokenKey},
    storage::{Storage, encryption::EncryptedStore, keys},
    trust,
    util::clock,
};

pub mod key_ring;

use key_ring::{Entry, MAX_KEYS, PUBLISH_LEAD, Record};

/// Retries on write conflicts.
const MAX_ATTEMPTS: usize = 8;
/// Poll instead of sleeping until a key is due, because the wall clock may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// While no key can sign.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub struct SigningKeys {
    store: Arc<EncryptedStore>,
    /// The cluster's first key, which is a file.
    first: Arc<TokenKey>,
    /// The version of this server's trust file at the start. A store that etcd's tools have restored is behind it.
    initial_trust_version: u64,
    cached: RwLock<Arc<KeyRing>>,
}

/// The signing keys at a store revision. Revision 0 means that no record is stored yet, so the only key is the
/// cluster's first, from its file.
pub struct KeyRing {
    revision: Revision,
    /// The revision of the trust state that `revoked` includes.
    trust_revision: Revision,
    revoked: BTreeSet<String>,
    /// Without the revoked keys.
    record: Record,
    // Invariant: the record's keys with their IDs, in order; only the file key, unless revoked, if there is no record.
    signing_keys: Vec<(String, Arc<TokenKey>)>,
}

impl KeyRing {
    pub fn of(first: &Arc<TokenKey>) -> KeyRing {
        KeyRing::without_record(first, BTreeSet::new())
    }

    fn without_record(first: &Arc<TokenKey>, revoked: BTreeSet<String>) -> KeyRing {
        let mut signing_keys = vec![(first.id(), Arc::clone(first))];
        signing_keys.retain(|(id, _)| !revoked.contains(id));
        KeyRing { revision: 0, trust_revision: 0, revoked, record: Record::default(), signing_keys }
    }

    fn lacks_signer(&self) -> bool {
        self.revision != 0 && self.record.lacks_signer()
    }

    /// Returns the active signing key.
    pub fn signer(&self, now: i64) -> &TokenKey {
        &self.signing_keys[self.record.signer_index(now)].1
    }

    /// Returns the active key's ID, unless it is the key with which the cluster was created.
    pub fn announced_id(&self, now: i64) -> Option<&str> {
        let index = self.record.signer_index(now);
        let (entry, (id, _)) = (self.record.keys.get(index)?, self.signing_keys.get(index)?);
        // The first key's file may have been generated again.
        (entry.wrapped.is_some() || entry.id != *id).then_some(id.as_str())
    }

    /// Returns when a scheduled key replaces the active one.
    pub fn signs_until(&self, now: i64) -> Option<i64> {
        self.record.keys.get(self.record.signer_index(now))?.replaced
    }

    fn get(&self, id: &str) -> Option<&Arc<TokenKey>> {
        self.signing_keys.iter().find(|(key_id, _)| key_id == id).map(|(_, key)| key)
    }

    /// Verifies a token with the key that its `kid` names.
    pub fn verify(&self, token: &Jwt<'_>) -> bool {
        let key = self.get(str_field(&token.header, "kid"));
        key.is_some_and(|key| key.verify(token.message, &token.signature))
    }

    /// Returns the public keys as JWKs, newest first.
    pub fn to_json(&self) -> Vec<Value> {
        self.signing_keys.iter().rev().map(|(_, key)| key.to_json()).collect()
    }

    /// A transaction condition that the keys are unchanged.
    pub fn guard(&self) -> Compare {
        Compare::ModRevision { key: record_key(), equals: self.revision }
    }
}

impl SigningKeys {
    pub fn new(store: Arc<EncryptedStore>, pki: &Pki) -> SigningKeys {
        let first = pki.service_account_key.clone();
        let cached = RwLock::new(Arc::new(KeyRing::without_record(&first, pki.state.revoked_signing_keys.clone())));
        SigningKeys { store, first, initial_trust_version: pki.state.version, cached }
    }

    /// Returns the keys from the local replica. There is at least one.
    pub fn ring(&self) -> Result<Arc<KeyRing>, Status> {
        let ring = self.load()?;
        if ring.signing_keys.is_empty() {
            return Err(Status::service_unavailable("the revoked signing key has not been replaced yet").retry_after(1));
        }
        Ok(ring)
    }

    /// Like [`SigningKeys::ring`], also if all keys are revoked.
    fn load(&self) -> Result<Arc<KeyRing>, Status> {
        let cached = self.cached.read().clone();
        let snapshot = self.store.raw().snapshot();
        let revision_of = |key: &str| snapshot.get(key.as_bytes()).map_or(0, |kv| kv.mod_revision);
        if revision_of(keys::TOKEN_KEYS) <= cached.revision && revision_of(keys::TRUST_STATE) <= cached.trust_revision {
            return Ok(cached);
        }
        let mut revoked = cached.revoked.clone();
        let mut trust_revision = cached.trust_revision;
        // A later release may have written a state that this one cannot read.
        if let Ok((state, revision)) = trust::stored(&self.store) {
            revoked.extend(state.revoked_signing_keys);
            trust_revision = revision;
        }
        let Some(kv) = snapshot.get(keys::TOKEN_KEYS.as_bytes()) else {
            return Ok(self.cache(KeyRing { trust_revision, ..KeyRing::without_record(&self.first, revoked) }));
        };
        let corrupt = |detail: &dyn std::fmt::Display| Status::internal(format!("{}: {detail}", keys::TOKEN_KEYS));
        let mut record: Record = serde_json::from_slice(&kv.value).map_err(|error| corrupt(&error))?;
        record.keys.retain(|key| !revoked.contains(&key.id));
        let unwrap_key = |entry: &Entry| {
            let key = match (&entry.wrapped, cached.get(&entry.id)) {
                (None, _) => Arc::clone(&self.first),
                (Some(_), Some(key)) => Arc::clone(key),
                (Some(wrapped), None) => {
                    let der = self.store.unwrap_secret(&snapshot, &associated_data(&entry.id), wrapped)?;
                    Arc::new(TokenKey::from_der(&der).map_err(|error| corrupt(&error))?)
                }
            };
            Ok::<_, Status>((key.id(), key))
        };
        let signing_keys = record.keys.iter().map(unwrap_key).collect::<Result<Vec<_>, _>>()?;
        Ok(self.cache(KeyRing { revision: kv.mod_revision, trust_revision, revoked, record, signing_keys }))
    }

    /// Returns the newer of `loaded` and the cached ring.
    fn cache(&self, loaded: KeyRing) -> Arc<KeyRing> {
        let mut current = self.cached.write();
        if current.revision <= loaded.revision && current.trust_revision <= loaded.trust_revision {
            *current = Arc::new(loaded);
        }
        current.clone()
    }

    /// Returns the keys, with a consistent read if `id` is unknown: a peer may have just created it.
    pub async fn ring_with_key(&self, id: &str) -> Result<Arc<KeyRing>, Status> {
        let ring = self.ring()?;
        if ring.get(id).is_some() {
            return Ok(ring);
        }
        self.store.read_barrier().await.map_err(store_failure)?;
        self.ring()
    }

    /// Returns the keys for signing a token that expires at `end`, after recording that the active key must be kept
    /// until then. Short-lived tokens need no such record.
    pub async fn ring_valid_until(&self, end: i64, now: i64) -> Result<Arc<KeyRing>, Status> {
        for _ in 0..MAX_ATTEMPTS {
            let ring = self.ring()?;
            let Some(record) = ring.record.extended_until(end, now) else { return Ok(ring) };
            if self.replace(&ring, &record).await? {
                return Ok(ring);
            }
        }
        Err(conflict_error())
    }

    /// Stores the first key's record in a new cluster. Call once this replica has caught up.
    pub async fn initialize(&self, now: i64) -> Result<(), Status> {
        let snapshot = self.store.raw().snapshot();
        let registry = keys::Range::prefix(keys::REGISTRY.to_owned());
        let is_new_cluster = snapshot.range(&registry.start..&registry.end).next().is_none();
        if is_new_cluster { self.record_first_key(now, 0).await } else { Ok(()) }
    }

    /// Stores the record of the first key, whose tokens expire by `latest_expiration`, unless there is a record.
    pub async fn record_first_key(&self, now: i64, latest_expiration: i64) -> Result<(), Status> {
        if self.store.raw().snapshot().get(keys::TOKEN_KEYS.as_bytes()).is_some() {
            return Ok(());
        }
        let record = Record::first(self.first.id(), now, latest_expiration);
        // Losing the race to a peer is fine.
        self.replace(&KeyRing::of(&self.first), &record).await.map(drop)
    }

    /// Adds a key that signs from `from` on.
    pub async fn rotate(&self, now: i64, from: i64) -> Result<(), Status> {
        for _ in 0..MAX_ATTEMPTS {
            let ring = self.load()?;
            if ring.revision == 0 {
                return Err(Status::service_unavailable("the server is starting").retry_after(1));
            }
            let der = TokenKey::new_der();
            let id = TokenKey::from_der(&der).map_err(Status::internal)?.id();
            let wrapped = self.store.wrap(&associated_data(&id), &der)?;
            let Some(record) = ring.record.rotated(Entry::new(id.clone(), wrapped, now), from) else {
                let message = format!("{MAX_KEYS} keys may still be in use; remove one with `minik8s signing forget`");
                return Err(Status::new(Reason::Conflict, message));
            };
            if self.replace(&ring, &record).await? {
                tracing::info!(key = id, from = time::rfc3339(from), "rotated the service account signing key");
                return Ok(());
            }
        }
        Err(conflict_error())
    }

    /// Revokes a retired key, which invalidates its tokens.
    pub async fn forget(&self, id: &str, now: i64) -> Result<(), Status> {
        for _ in 0..MAX_ATTEMPTS {
            let ring = self.ring()?;
            match ring.record.keys.iter().position(|key| key.id == id) {
                None => {
                    let message = format!("there is no key {id:?}: `minik8s signing status` lists the keys");
                    return Err(Status::new(Reason::NotFound, message));
                }
                Some(index) if index >= ring.record.signer_index(now) => {
                    let message =
                        "this key is the active or next signing key; replace it first with `minik8s signing rotate`";
                    return Err(Status::bad_request(message));
                }
                Some(_) => {}
            }
            if self.revoke(&ring, &ring.record.without(&[id.to_owned()])).await? {
                return Ok(());
            }
        }
        Err(conflict_error())
    }

    /// Revokes every key but the one that signs at `now`, also a scheduled one. Returns their IDs.
    pub async fn revoke_all_but_active(&self, storage: &Storage, now: i64) -> Result<Vec<String>, Status> {
        for _ in 0..MAX_ATTEMPTS {
            storage.read_barrier().await?;
            let ring = self.ring()?;
            let record = ring.record.only_signer(now);
            let ids = ring.record.ids_missing_from(&record);
            if ids.is_empty() || self.revoke(&ring, &record).await? {
                return Ok(ids);
            }
        }
        Err(conflict_error())
    }

    /// Rotates the key when it is due or revoked, and revokes expired keys.
    pub async fn reconcile(&self, now: i64) -> Result<(), Status> {
        let ring = self.load()?;
        if ring.lacks_signer() {
            self.rotate(now, now).await?;
        } else if ring.record.is_due(now) {
            self.rotate(now, now + PUBLISH_LEAD).await?;
        }
        let ring = self.ring()?;
        let mut expired_ids: Vec<String> = ring.record.expired(now).map(|key| key.id.clone()).collect();
        if expired_ids.is_empty() {
            return Ok(());
        }
        let needed = self.token_secrets_by_key()?;
        expired_ids.retain(|id| !needed.contains_key(id));
        if !expired_ids.is_empty() && self.revoke(&ring, &ring.record.without(&expired_ids)).await? {
            tracing::info!(keys = expired_ids.join(","), "removed expired service account signing keys");
        }
        Ok(())
    }

    /// Lists legacy token Secrets by signing key ID.
    fn token_secrets_by_key(&self) -> Result<BTreeMap<String, Vec<String>>, Status> {
        let (secrets, snapshot) = (core("secrets"), self.store.snapshot());
        let (range, mut found) = (keys::collection(secrets, ""), BTreeMap::<String, Vec<String>>::new());
        for kv in snapshot.range(&range.start, &range.end) {
            // Fail on an unreadable Secret: it might need any key.
            let kv = kv?;
            let secret: Value = serde_json::from_slice(&kv.value).map_err(Status::internal)?;
            if let Some(key) = signing_key_id(&secret) {
                let name = format!("{}/{}", meta::namespace(&secret), meta::name(&secret));
                found.entry(key).or_default().push(name);
            }
        }
        Ok(found)
    }

    /// Reports key status, newest first.
    pub fn describe(&self, now: i64) -> Result<SigningStatus, Status> {
        let ring = self.ring()?;
        let secrets = self.token_secrets_by_key()?;
        let signer = ring.record.signer_index(now);
        let key = |(index, key): (usize, &Entry)| SigningKey {
            id: key.id.clone(),
            signs: index == signer,
            created: time::rfc3339(key.created),
            replaced: key.replaced.map(time::rfc3339),
            ends: key.removable_at().map(time::rfc3339),
            secrets: secrets.get(&key.id).cloned().unwrap_or_default(),
        };
        Ok(SigningStatus { keys: ring.record.keys.iter().enumerate().rev().map(key).collect() })
    }

    /// Replaces the record of `ring`. Returns false on conflict.
    async fn replace(&self, ring: &KeyRing, record: &Record) -> Result<bool, Status> {
        self.store.txn(replacement(ring, record)?).await.map(|result| result.succeeded).map_err(store_failure)
    }

    /// Like [`SigningKeys::replace`], and records the keys that `record` lacks as revoked.
    async fn revoke(&self, ring: &KeyRing, record: &Record) -> Result<bool, Status> {
        let (mut state, revision) = trust::stored(&self.store)?;
        // The next version would displace the newer state of the trust file.
        if state.version < self.initial_trust_version {
            return Err(Status::service_unavailable("the server is starting").retry_after(1));
        }
        state.revoked_signing_keys.extend(ring.record.ids_missing_from(record));
        trust::try_commit(&self.store, state, revision, replacement(ring, record)?).await
    }
}

/// Reconciles the keys while this server leads, until the store closes.
pub async fn run(signing: Arc<SigningKeys>) {
    let mut membership = signing.store.raw().membership();
    let trust_state = keys::Range::key(keys::TRUST_STATE.into());
    while membership.wait_for(Membership::is_leader).await.is_ok() {
        // A server that rejoins may bring the revocation of the active key.
        let Ok(mut revocations) = signing.store.watch(trust_state.start.clone(), trust_state.end.clone(), 0) else {
            return;
        };
        if let Err(status) = signing.reconcile(clock::seconds()).await {
            tracing::warn!(error = status.message, "failed to reconcile service account signing keys");
        }
        let pause = if signing.load().is_ok_and(|ring| ring.lacks_signer()) { RETRY_INTERVAL } else { CHECK_INTERVAL };
        if let Ok(Err(WatchError::Closed)) = tokio::time::timeout(pause, revocations.next()).await {
            return;
        }
    }
}

fn replacement(ring: &KeyRing, record: &Record) -> Result<Txn, Status> {
    let value = serde_json::to_vec(record).map_err(Status::internal)?.into();
    let then = vec![Op::Put { key: record_key(), value, lease: None }];
    Ok(Txn { compare: vec![ring.guard()], then, otherwise: Vec::new() })
}

fn record_key() -> Bytes {
    Bytes::from_static(keys::TOKEN_KEYS.as_bytes())
}

/// The associated data that binds a wrapped key to its ID.
pub fn associated_data(id: &str) -> String {
    format!("minik8s token key {id}")
}

/// Returns the ID of the key that signed a token Secret.
pub fn signing_key_id(secret: &Value) -> Option<String> {
    if str_field(secret, "type") != LEGACY_TOKEN_TYPE {
        return None;
    }
    let token = BASE64_STANDARD.decode(str_field(&secret["data"], "token")).ok()?;
    let token = Jwt::read(std::str::from_utf8(&token).ok()?)?;
    token.header["kid"].as_str().map(str::to_owned)
}

fn conflict_error() -> Status {
    Status::too_many_requests("the signing keys are being changed concurrently, please try again", 1)
}
