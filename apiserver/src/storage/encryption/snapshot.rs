//! A store snapshot that decrypts on read and encrypts values for writing.

use std::{borrow::Cow, iter, sync::Arc};

use bytes::Bytes;
use kinds::status::Status;
use store::{Compare, KeyValue, Revision, Snapshot};

use super::{
    EncryptedStore, Sealed,
    envelope::{self, Form},
};
use crate::{storage::keys, util};

/// How many values a range checks for encryption at once. Batching lets the CPU overlap their cache misses.
const BATCH_SIZE: usize = 64;

pub struct PlainSnapshot<'a> {
    store: &'a EncryptedStore,
    snapshot: Snapshot,
}

impl<'a> PlainSnapshot<'a> {
    pub(super) fn new(store: &'a EncryptedStore, snapshot: Snapshot) -> Self {
        Self { store, snapshot }
    }

    pub fn revision(&self) -> Revision {
        self.snapshot.revision()
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.snapshot.get(key).is_some()
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, Arc<KeyValue>>>, Status> {
        self.snapshot.get(key).map(|kv| self.store.decrypt(kv)).transpose()
    }

    /// Returns the entry as it is stored, without decrypting it. It may also be plaintext.
    pub fn sealed(&self, key: &[u8]) -> Option<&Arc<KeyValue>> {
        self.snapshot.get(key)
    }

    /// Like [`PlainSnapshot::sealed`], for a range.
    pub fn sealed_range(&self, range: &keys::Range) -> impl Iterator<Item = &Arc<KeyValue>> {
        self.snapshot.range(&range.start[..]..&range.end[..])
    }

    /// Iterates over `start..end`, yielding an error for each undecryptable value.
    pub fn range(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = Result<Cow<'_, Arc<KeyValue>>, Status>> {
        let mut stored = self.snapshot.range(start..end);
        let next_batch = move || {
            let batch: Vec<_> = stored.by_ref().take(BATCH_SIZE).collect();
            let are_plain = batch.iter().all(|kv| matches!(envelope::form(&kv.value), Form::Plain));
            let plain = move |kv| if are_plain { Ok(Cow::Borrowed(kv)) } else { self.store.decrypt(kv) };
            (!batch.is_empty()).then(|| batch.into_iter().map(plain))
        };
        iter::from_fn(next_batch).flatten()
    }

    pub fn has_at_least(&self, start: &[u8], end: &[u8], count: usize) -> bool {
        self.snapshot.range(start..end).take(count).count() == count
    }

    pub fn count(&self, start: &[u8], end: &[u8]) -> usize {
        self.snapshot.count(start, end)
    }

    /// Whether a stored value already has the form that a write would give it.
    pub fn is_current(&self, key: &[u8]) -> Result<bool, Status> {
        let Some(kv) = self.snapshot.get(key) else { return Ok(true) };
        let encrypts = self.store.encrypts(keys::resource(key));
        match envelope::form(&kv.value) {
            Form::Plain => Ok(!encrypts),
            Form::Sealed { id, .. } => Ok(encrypts && self.store.keyring(&self.snapshot)?.record.primary == id),
            Form::Unsupported => Ok(false),
        }
    }

    /// Encrypts a value if its resource is configured for it.
    pub fn seal(&self, key: &Bytes, value: &Bytes) -> Result<Sealed, Status> {
        match self.store.encrypts(keys::resource(key)) {
            true => self.encrypt(key, value),
            false => Ok(Sealed { value: value.clone(), guard: None }),
        }
    }

    pub(super) fn encrypt(&self, key: &Bytes, value: &Bytes) -> Result<Sealed, Status> {
        let ring = self.store.keyring(&self.snapshot)?;
        if ring.is_exhausted(self.revision()) {
            self.store.rotation_due.notify_one();
        }
        let id = ring.record.primary;
        let Some(primary) = ring.keys.get(&id) else {
            return Err(Status::internal(format!("{} has no key {id}", keys::ENCRYPTION)));
        };
        let value = envelope::seal(id, primary, util::random::bytes(), key, value);
        let record_key = Bytes::from_static(keys::ENCRYPTION.as_bytes());
        Ok(Sealed { value, guard: Some(Compare::ModRevision { key: record_key, equals: ring.revision }) })
    }
}
