//! Encryption at rest, with envelope encryption. Only this module sees ciphertext.
//!
//! - [`EncryptedStore`] wraps the store, and `snapshot` reads plaintext from it
//! - `envelope`: the format of an encrypted value
//! - `key_ring`: the stored data keys; `key_file`: the key encryption key (KEK)
//! - [`rotate`]: key rotation and re-encryption; `status`: its progress
//!
//! Invariant: the key record at a revision has every key that values at that revision use. An encrypted write is
//! guarded by the record's revision, so it cannot land with a retired key.
//!
//! Invariant: the KEK never leaves its file and this process's memory.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use api::meta::time;
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use kinds::{catalog::built_in, status::Status};
use parking_lot::{Mutex, RwLock};
use store::{Compare, KeyValue, LeaseId, Op, Revision, Snapshot, Store, Txn, TxnResult, Watcher};
use tokio::sync::Notify;

use crate::{
    error::{Error, store_failure},
    storage::keys,
    util::{self, clock, data_dir},
};

mod envelope;
mod key_file;
mod key_ring;
pub mod rotate;
mod snapshot;
mod status;

pub use snapshot::PlainSnapshot;

use envelope::{Form, KEY_LEN, Key, KeyId};
use key_ring::{KeyMaterial, Record};

/// A key is rotated automatically after this many revisions. Random 96-bit nonces are safe for 2^32 encryptions per key
/// (collision chance 2^-32); half of that leaves room for writes that lost a conflict.
const MAX_WRITES_PER_KEY: u64 = 1 << 31;

/// The store, with transparent encryption of the configured resources.
pub struct EncryptedStore {
    store: Store,
    key_file: PathBuf,
    /// The KEK, once its file exists.
    kek: OnceLock<Key>,
    /// The resources to encrypt, such as `secrets` or `deployments.apps`. Only built-in ones are accepted.
    resources: BTreeSet<String>,
    keyring: RwLock<Arc<Keyring>>,
    decrypt_cache: DecryptCache,
    /// Wakes the rotation task when the primary key has reached its usage limit.
    rotation_due: Notify,
    /// The last rotation error, for the status.
    last_error: Mutex<Option<String>>,
}

/// The key record at a revision, with the unwrapped keys. Empty at revision 0.
#[derive(Default)]
struct Keyring {
    revision: Revision,
    record: Record,
    /// Includes retired keys, which older revisions may need.
    keys: BTreeMap<KeyId, Arc<Key>>,
}

/// A value ready to be stored.
pub struct Sealed {
    pub value: Bytes,
    /// For an encrypted value, the condition that the key record is unchanged. The transaction must include it.
    pub guard: Option<Compare>,
}

impl EncryptedStore {
    /// Decryption works at once if the key file exists, and otherwise after [`EncryptedStore::initialize`].
    pub fn new(store: Store, data_dir: &Path, encrypt: &[String]) -> Result<Self, Error> {
        let kek = OnceLock::new();
        if let Some(key) = key_file::read(data_dir)? {
            kek.get_or_init(|| Key::new(&key));
        }
        Ok(Self {
            store,
            key_file: data_dir.join(data_dir::ENCRYPTION_KEY),
            kek,
            resources: resources(encrypt)?,
            keyring: RwLock::default(),
            decrypt_cache: DecryptCache::default(),
            rotation_due: Notify::new(),
            last_error: Mutex::new(None),
        })
    }

    /// Creates the keys if there are none. Call once this replica has caught up.
    pub async fn initialize(&self, data_dir: &Path) -> Result<(), Error> {
        let record_key = keys::ENCRYPTION.as_bytes();
        let snapshot = self.store.snapshot();
        if snapshot.get(record_key).is_none() {
            let kek = match self.kek.get() {
                Some(kek) => kek,
                None => {
                    let key = key_file::generate(data_dir)?;
                    self.kek.get_or_init(|| Key::new(&key))
                }
            };
            create_first_key(&self.store, &snapshot, kek).await?;
        }
        let snapshot = self.store.snapshot();
        if snapshot.get(record_key).is_none() {
            return Err(retryable("the record has not been replicated to this server yet".into()));
        }
        self.check_key()
    }

    /// Fails if this replica has keys that the key file does not decrypt.
    pub fn check_key(&self) -> Result<(), Error> {
        let snapshot = self.store.snapshot();
        let Some(kv) = snapshot.get(keys::ENCRYPTION.as_bytes()) else { return Ok(()) };
        let kek = self.kek.get().ok_or_else(|| Error::MissingEncryptionKey { path: self.key_file.clone() })?;
        let record = parse_record(kv).map_err(|detail| Error::Encryption { problem: detail })?;
        if record.unwrap(kek).is_none() {
            let detail = "is not the key that encrypted the keys in the store";
            return Err(Error::EncryptionKey { path: self.key_file.clone(), problem: detail });
        }
        Ok(())
    }

    /// The underlying store, for membership and snapshots. Values may be encrypted.
    pub fn raw(&self) -> &Store {
        &self.store
    }

    pub fn snapshot(&self) -> PlainSnapshot<'_> {
        PlainSnapshot::new(self, self.store.snapshot())
    }

    pub fn snapshot_at(&self, revision: Revision) -> Result<PlainSnapshot<'_>, store::Error> {
        Ok(PlainSnapshot::new(self, self.store.snapshot_at(revision)?))
    }

    /// Event values must be decrypted with [`EncryptedStore::decrypt_cached`].
    pub fn watch(&self, start: Bytes, end: Bytes, from: Revision) -> Result<Watcher, store::Error> {
        self.store.watch(start, end, from)
    }

    pub async fn read_barrier(&self) -> Result<(), store::Error> {
        self.store.read_barrier().await
    }

    /// Values must come from [`PlainSnapshot::seal`]. The [quota](super::quota) is the caller's to apply: the server's
    /// own records are written also when the store is full.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResult, store::Error> {
        self.txn_with_priority(txn, store::Priority::Normal).await
    }

    pub async fn txn_with_priority(&self, txn: Txn, priority: store::Priority) -> Result<TxnResult, store::Error> {
        self.store.txn_with_priority(txn, priority).await
    }

    pub async fn lease_grant(&self, ttl: Duration) -> Result<LeaseId, store::Error> {
        self.store.lease_grant_beyond_quota(ttl).await
    }

    /// Decrypts a value, or returns it if it is plaintext.
    pub fn decrypt<'a>(&self, kv: &'a Arc<KeyValue>) -> Result<Cow<'a, Arc<KeyValue>>, Status> {
        let (id, sealed) = match envelope::form(&kv.value) {
            Form::Plain => return Ok(Cow::Borrowed(kv)),
            Form::Sealed { id, sealed } => (id, sealed),
            Form::Unsupported => return Err(unreadable(&kv.key, "it is truncated, or was written by a later version")),
        };
        let Some(key) = self.key(id)? else {
            return Err(unreadable(&kv.key, &format!("there is no key {id} in this cluster")));
        };
        let Some(plain) = key.decrypt(&kv.key, sealed) else {
            return Err(unreadable(&kv.key, "it has been tampered with, or was written under another name"));
        };
        Ok(Cow::Owned(Arc::new(KeyValue { value: plain.into(), ..KeyValue::clone(kv) })))
    }

    /// Decrypts a batch of values. The caller bounds its size.
    pub fn decrypt_all(&self, entries: &[Arc<KeyValue>]) -> Result<Vec<Arc<KeyValue>>, Status> {
        let mut plain = Vec::with_capacity(entries.len());
        for kv in entries {
            plain.push(self.decrypt(kv)?.into_owned());
        }
        Ok(plain)
    }

    /// Decrypts through a cache, for values that many watches read at once.
    pub fn decrypt_cached<'a>(&self, kv: &'a Arc<KeyValue>) -> Result<Cow<'a, Arc<KeyValue>>, Status> {
        match envelope::form(&kv.value) {
            Form::Plain => Ok(Cow::Borrowed(kv)),
            Form::Sealed { .. } | Form::Unsupported => {
                self.decrypt_cache.get(kv, || Ok(self.decrypt(kv)?.into_owned()))
            }
        }
    }

    /// Looks up a data key, reloading the record if a peer has just created it.
    fn key(&self, id: KeyId) -> Result<Option<Arc<Key>>, Status> {
        if let Some(key) = self.cached_keyring().keys.get(&id) {
            return Ok(Some(key.clone()));
        }
        Ok(self.keyring(&self.store.snapshot())?.keys.get(&id).cloned())
    }

    fn cached_keyring(&self) -> Arc<Keyring> {
        self.keyring.read().clone()
    }

    /// Returns the keys as of a snapshot or later.
    fn keyring(&self, snapshot: &Snapshot) -> Result<Arc<Keyring>, Status> {
        let cached = self.cached_keyring();
        let missing = || match cached.revision {
            0 => starting(),
            _ => Status::internal(format!("the store has lost {}: restore a snapshot", keys::ENCRYPTION)),
        };
        let kv = snapshot.get(keys::ENCRYPTION.as_bytes()).ok_or_else(missing)?;
        if cached.revision >= kv.mod_revision {
            return Ok(cached);
        }
        let record = parse_record(kv).map_err(Status::internal)?;
        let wrong_kek = || Status::internal(format!("{} cannot decrypt {}", self.key_file.display(), keys::ENCRYPTION));
        let unwrapped = record.unwrap(self.kek()?).ok_or_else(wrong_kek)?;
        let mut keys = cached.keys.clone();
        keys.extend(unwrapped.into_iter().map(|(id, key)| (id, Arc::new(key))));
        let loaded = Arc::new(Keyring { revision: kv.mod_revision, record, keys });
        let mut current = self.keyring.write();
        if current.revision < loaded.revision {
            *current = loaded;
        }
        Ok(current.clone())
    }

    /// Encrypts a secret with the KEK, bound to `name`.
    pub fn wrap(&self, name: &str, secret: &[u8]) -> Result<String, Status> {
        let mut wrapped = Vec::new();
        self.kek()?.encrypt(&mut wrapped, util::random::bytes(), name.as_bytes(), secret);
        Ok(BASE64_STANDARD.encode(wrapped))
    }

    /// Reverses [`EncryptedStore::wrap`].
    pub fn unwrap_secret(&self, name: &str, wrapped: &str) -> Result<Vec<u8>, Status> {
        let secret = unwrap_with(self.kek()?, name, wrapped);
        secret.ok_or_else(|| Status::internal(format!("{} cannot decrypt the {name}", self.key_file.display())))
    }

    fn kek(&self) -> Result<&Key, Status> {
        self.kek.get().ok_or_else(starting)
    }

    pub fn encrypted_resources(&self) -> &BTreeSet<String> {
        &self.resources
    }

    fn encrypts(&self, resource: &str) -> bool {
        self.resources.contains(resource)
    }

    /// Replaces the record of `ring`. Returns false on conflict.
    async fn replace(&self, ring: &Keyring, record: &Record) -> Result<bool, Status> {
        self.store.txn(put(record, ring.revision)).await.map(|result| result.succeeded).map_err(store_failure)
    }
}

impl Keyring {
    /// Whether the primary key has reached its usage limit.
    fn is_exhausted(&self, revision: Revision) -> bool {
        self.record.primary().is_some_and(|key| revision.saturating_sub(key.since) > MAX_WRITES_PER_KEY)
    }
}

/// The data keys of a closed store, as its key file encrypts them. Shares no memory with the store.
pub struct WrappedKeys(Option<Record>);

impl WrappedKeys {
    pub fn of(store: &Snapshot) -> WrappedKeys {
        WrappedKeys(store.get(keys::ENCRYPTION.as_bytes()).and_then(|kv| parse_record(kv).ok()))
    }

    /// Whether the content of a key file decrypts them. Returns `None` if either has no key.
    pub fn opens_with(&self, content: &[u8]) -> Option<bool> {
        Some(self.0.as_ref()?.unwrap(&Key::new(&key_file::parse(content)?)).is_some())
    }
}

/// Returns a function that decrypts the values of a closed store, with the content of its key file.
pub fn decryptor(
    content: &[u8],
    store: &Snapshot,
) -> Result<impl Fn(&KeyValue) -> Result<Bytes, Status> + use<>, Status> {
    let data_keys = || WrappedKeys::of(store).0?.unwrap(&Key::new(&key_file::parse(content)?));
    let data_keys = data_keys().ok_or_else(|| Status::internal("the key file does not decrypt the store's keys"))?;
    Ok(move |kv: &KeyValue| {
        let value = match envelope::form(&kv.value) {
            Form::Plain => Some(kv.value.clone()),
            Form::Sealed { id, sealed } => {
                data_keys.get(&id).and_then(|key| key.decrypt(&kv.key, sealed)).map(Bytes::from)
            }
            Form::Unsupported => None,
        };
        value.ok_or_else(|| unreadable(&kv.key, "it is damaged, or its key is lost"))
    })
}

/// Like [`EncryptedStore::unwrap_secret`], for a closed store, with the content of its key file.
pub fn unwrap_with_key_file(content: &[u8], name: &str, wrapped: &str) -> Option<Vec<u8>> {
    unwrap_with(&Key::new(&key_file::parse(content)?), name, wrapped)
}

fn unwrap_with(kek: &Key, name: &str, wrapped: &str) -> Option<Vec<u8>> {
    kek.decrypt(name.as_bytes(), &BASE64_STANDARD.decode(wrapped).ok()?)
}

fn parse_record(kv: &KeyValue) -> Result<Record, String> {
    serde_json::from_slice(&kv.value).map_err(|error| format!("{}: {error}", keys::ENCRYPTION))
}

/// Builds a write of the record, guarded by its revision.
fn put(record: &Record, revision: Revision) -> Txn {
    let key = Bytes::from_static(keys::ENCRYPTION.as_bytes());
    let value = serde_json::to_vec(record).expect("a record is plain data").into();
    Txn {
        compare: vec![Compare::ModRevision { key: key.clone(), equals: revision }],
        then: vec![Op::Put { key, value, lease: None }],
        otherwise: Vec::new(),
    }
}

/// Creates the first data key. Losing the race to a peer is fine.
async fn create_first_key(store: &Store, snapshot: &Snapshot, kek: &Key) -> Result<(), Error> {
    // Refuse if encrypted values exist: the key record was lost, and a new first key would reuse the ID of a key that
    // encrypted them.
    let registry = keys::Range::prefix(keys::REGISTRY.into());
    let mut values = snapshot.range(&registry.start..&registry.end);
    if let Some(kv) = values.find(|kv| envelope::form(&kv.value) != Form::Plain) {
        let key = String::from_utf8_lossy(&kv.key);
        let detail = format!("{} is gone, and {key} is encrypted; restore a snapshot", keys::ENCRYPTION);
        return Err(Error::Encryption { problem: detail });
    }
    let key = util::random::bytes();
    let record = Record::first(kek, &key_material(&key, snapshot.revision()));
    let written = store.txn(put(&record, 0)).await;
    written.map(drop).map_err(|error| retryable(error.to_string()))
}

/// An error that bootstrap retries in a multi-server cluster.
fn retryable(detail: String) -> Error {
    Error::Bootstrap { object: keys::ENCRYPTION.into(), problem: detail }
}

fn key_material(key: &[u8; KEY_LEN], since: Revision) -> KeyMaterial<'_> {
    KeyMaterial { key, nonce: util::random::bytes(), created: time::rfc3339(clock::seconds()), since }
}

/// Validates the `--encrypt` resources, ignoring empty names.
pub fn resources(encrypt: &[String]) -> Result<BTreeSet<String>, Error> {
    let resolve = |name: &String| {
        let kind = built_in().iter().find(|kind| kind.resource() == *name);
        let detail = "there is no such resource: name it as in secrets, configmaps or deployments.apps";
        kind.map(|kind| kind.stored().resource()).ok_or_else(|| Error::Flag {
            flag: "encrypt",
            value: name.clone(),
            problem: detail,
        })
    };
    encrypt.iter().filter(|name| !name.is_empty()).map(resolve).collect()
}

fn starting() -> Status {
    Status::service_unavailable("the server is starting").retry_after(1)
}

fn unreadable(key: &[u8], detail: &str) -> Status {
    let path = String::from_utf8_lossy(key);
    let path = path.strip_prefix(keys::REGISTRY).unwrap_or(&path);
    let (resource, name) = path.split_once('/').unwrap_or(("object", path));
    Status::internal(format!("{resource} {name:?} cannot be decrypted: {detail}; delete it by name to discard it"))
}

/// Recently decrypted values, direct-mapped by revision.
struct DecryptCache {
    slots: Vec<Mutex<Option<Pair>>>,
}

struct Pair {
    /// Held so that its address stays a unique identity.
    sealed: Arc<KeyValue>,
    plain: Arc<KeyValue>,
}

/// More than the Secret events in flight.
const CACHE_SLOTS: usize = 64;
/// Larger values are not cached, which bounds the cache at 4 MiB, or less on a small machine.
const MAX_CACHED_VALUE_BYTES: usize = 64 << 10;

impl Default for DecryptCache {
    fn default() -> Self {
        Self { slots: (0..CACHE_SLOTS).map(|_| Mutex::new(None)).collect() }
    }
}

impl DecryptCache {
    fn get<'a>(
        &self,
        kv: &Arc<KeyValue>,
        open: impl FnOnce() -> Result<Arc<KeyValue>, Status>,
    ) -> Result<Cow<'a, Arc<KeyValue>>, Status> {
        let slot = &self.slots[kv.mod_revision as usize % CACHE_SLOTS];
        if let Some(pair) = slot.lock().as_ref()
            && Arc::ptr_eq(&pair.sealed, kv)
        {
            return Ok(Cow::Owned(pair.plain.clone()));
        }
        let plain = open()?;
        if plain.value.len() <= utils::memory::fit(MAX_CACHED_VALUE_BYTES) {
            let pair = Pair { sealed: kv.clone(), plain: plain.clone() };
            *slot.lock() = Some(pair);
        }
        Ok(Cow::Owned(plain))
    }
}
