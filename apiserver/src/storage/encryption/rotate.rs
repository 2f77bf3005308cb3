//! Key rotation: adds a key, re-encrypts values, and retires old keys.
//!
//! All progress is in the record and the values, so any server can resume, also after a restart. The leader does the
//! work; two at once are harmless.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, future::join_all};
use kinds::status::{Reason, Status};
use store::{Compare, KeyValue, Op, Revision, Snapshot, Txn};
use tokio::time::sleep;

use super::{
    EncryptedStore, Keyring, Sealed,
    envelope::{self, Form, Key},
    key_material,
    key_ring::{MAX_KEYS, Phase},
};
use crate::{error::store_failure, storage::keys, util};

/// Enough to share an fsync, few enough not to slow other writes.
const REWRITE_CONCURRENCY: usize = 16;
/// A value that is being rewritten is in memory several times.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Retries on conflicts. The winner has usually re-encrypted the value already.
const MAX_ATTEMPTS: usize = 32;
/// The pause after a failed step. Long, because the usual cause is an undecryptable value, which keeps failing until it
/// is deleted.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// How long watches and paged lists may still read revisions with old keys. A busy store compacts them after five
/// minutes.
const HISTORY_RETENTION: Duration = Duration::from_secs(15 * 60);

/// What the rotation task waits for.
enum Wait {
    /// Nothing to do until the key record or the membership changes, or the primary key reaches its usage limit.
    NextRotation,
    Retry,
    /// Compaction up to this revision.
    Compaction(Revision),
}

/// Runs rotations until the store closes.
pub async fn run(encrypted_store: Arc<EncryptedStore>) {
    let record_range = keys::Range::key(Bytes::from_static(keys::ENCRYPTION.as_bytes()));
    let mut membership = encrypted_store.store.membership();
    loop {
        membership.mark_unchanged();
        // Watch before reading, so that no change is missed.
        let Ok(mut changes) = encrypted_store.store.watch(record_range.start.clone(), record_range.end.clone(), 0)
        else {
            return;
        };
        if let Err(status) = encrypted_store.settle_kek().await {
            tracing::warn!(error = status.message, "failed to update the key encryption key's files");
        }
        let step = match encrypted_store.store.read_barrier().await {
            Ok(()) => encrypted_store.step().await,
            // No leader, which is logged elsewhere. An election wakes this loop.
            Err(_) => Ok(Wait::Retry),
        };
        if encrypted_store.store.stopped().now_or_never().is_some() {
            return;
        }
        encrypted_store.record_error(step.as_ref().err());
        let wait = step.unwrap_or(Wait::Retry);
        let pause = match wait {
            Wait::NextRotation => Duration::MAX,
            Wait::Retry => RETRY_INTERVAL,
            Wait::Compaction(_) => HISTORY_RETENTION,
        };
        tokio::select! {
            change = changes.next() => if let Err(store::WatchError::Closed) = change { return },
            () = encrypted_store.rotation_due.notified() => {}
            changed = membership.changed() => if changed.is_err() { return },
            () = sleep(pause) => if let Wait::Compaction(after) = wait {
                // An idle store does not compact itself. A failure is retried after the same delay.
                let _ = encrypted_store.store.compact(after).await;
            }
        }
    }
}

impl EncryptedStore {
    /// Adds a new primary key and starts re-encryption.
    pub async fn rotate(&self) -> Result<(), Status> {
        for _ in 0..MAX_ATTEMPTS {
            let snapshot = self.store.snapshot();
            let ring = self.keyring(&snapshot)?;
            let key = util::random::bytes();
            let resources = self.resources.iter().cloned().collect();
            let rotated =
                ring.record.rotated(&Key::new(&ring.kek), &key_material(&key, snapshot.revision()), resources);
            let Some(rotated) = rotated else {
                let message = format!(
                    "a rotation is in progress, or {MAX_KEYS} keys are waiting to be retired: see `minik8s encryption status`"
                );
                return Err(Status::new(Reason::Conflict, message));
            };
            if self.replace(&ring, &rotated).await? {
                tracing::info!(key = rotated.primary, "rotated the encryption key");
                return Ok(());
            }
        }
        Err(Status::too_many_requests("the encryption keys are being changed concurrently, please try again", 1))
    }

    /// Wakes the rotation task.
    #[cfg(test)]
    pub fn wake_rotation(&self) {
        self.rotation_due.notify_one();
    }

    fn record_error(&self, failure: Option<&Status>) {
        if let Some(failure) = failure {
            tracing::error!(error = %failure.message, "encryption key rotation failed; retrying in {} s", RETRY_INTERVAL.as_secs());
        }
        let mut last_error = self.last_error.lock();
        *last_error = failure.map(|status| status.message.clone());
    }

    /// Performs the next step of the current phase.
    async fn step(&self) -> Result<Wait, Status> {
        // A snapshot that lived through the rewrite would keep every old value in memory.
        let ring = self.keyring(&self.store.snapshot())?;
        let revision = self.store.snapshot().revision();
        let is_leader = self.store.membership().borrow().is_leader();
        let is_due = is_leader && ring.record.is_primary_exposed() && ring.record.keys.len() < MAX_KEYS;
        match &ring.record.phase {
            Phase::Settled | Phase::Retiring { .. } if is_due => {
                self.rotate().await?;
                Ok(Wait::NextRotation)
            }
            // Any server may trigger this, since it may be the only writer.
            Phase::Settled if ring.is_exhausted(revision) => {
                self.rotate().await?;
                Ok(Wait::NextRotation)
            }
            Phase::Settled => Ok(Wait::NextRotation),
            Phase::Rewriting { .. } | Phase::Retiring { .. } if !is_leader => Ok(Wait::NextRotation),
            Phase::Rewriting { resources } => {
                self.rewrite(&ring, resources).await?;
                Ok(Wait::NextRotation)
            }
            Phase::Retiring { after } if self.store.status().oldest_revision < *after => Ok(Wait::Compaction(*after)),
            Phase::Retiring { .. } => {
                self.replace(&ring, &ring.record.retired()).await?;
                Ok(Wait::NextRotation)
            }
        }
    }

    /// Rewrites every value that is not yet encrypted with the primary key, or, outside `resources`, not yet plaintext.
    async fn rewrite(&self, ring: &Keyring, resources: &[String]) -> Result<(), Status> {
        let batches = batches(outdated(&self.store.snapshot(), ring, resources));
        let mut failures = 0;
        let mut first_failure = None;
        for batch in &batches {
            let results = join_all(batch.iter().map(|key| self.rewrite_one(ring, resources, key))).await;
            for failure in results.into_iter().filter_map(Result::err) {
                failures += 1;
                first_failure.get_or_insert(failure);
            }
        }
        if let Some(mut first) = first_failure {
            let total: usize = batches.iter().map(Vec::len).sum();
            first.message = format!("{failures} of {total} values could not be re-encrypted: {}", first.message);
            return Err(first);
        }
        let snapshot = self.store.snapshot();
        // No write can use an old key since the rotation, so this check is final.
        if registry(&snapshot).any(|kv| uses_old_key(kv, ring)) {
            return Err(Status::internal("values with old keys are left"));
        }
        self.replace(ring, &ring.record.rewritten(snapshot.revision())).await?;
        Ok(())
    }

    async fn rewrite_one(&self, ring: &Keyring, resources: &[String], key: &Bytes) -> Result<(), Status> {
        for _ in 0..MAX_ATTEMPTS {
            let view = self.snapshot();
            let Some(sealed) = view.sealed(key) else { return Ok(()) };
            if !is_outdated(sealed, ring, resources) {
                return Ok(());
            }
            let plain = self.decrypt(sealed)?;
            let Sealed { value, guard } = match should_encrypt(key, resources) {
                true => view.encrypt(key, &plain.value)?,
                false => Sealed { value: plain.value.clone(), guard: None },
            };
            let mut txn = Txn::default();
            txn.compare.push(Compare::ModRevision { key: key.clone(), equals: sealed.mod_revision });
            txn.compare.extend(guard);
            txn.then.push(Op::Put { key: key.clone(), value, lease: sealed.lease });
            if self.txn(txn).await.map_err(store_failure)?.succeeded {
                return Ok(());
            }
        }
        Err(Status::too_many_requests(format!("{} is being modified concurrently", String::from_utf8_lossy(key)), 1))
    }
}

/// Groups the keys of the values that are rewritten together. Copies them, since a key may share its value's memory.
fn batches<'a>(values: impl Iterator<Item = &'a Arc<KeyValue>>) -> Vec<Vec<Bytes>> {
    let mut batches: Vec<Vec<Bytes>> = Vec::new();
    let mut batch_bytes = 0;
    for kv in values {
        let key = Bytes::copy_from_slice(&kv.key);
        batch_bytes += kv.value.len();
        match batches.last_mut() {
            Some(batch) if batch.len() < REWRITE_CONCURRENCY && batch_bytes <= MAX_BATCH_BYTES => batch.push(key),
            _ => {
                batches.push(vec![key]);
                batch_bytes = kv.value.len();
            }
        }
    }
    batches
}

/// Returns the raw values of all API objects.
pub(super) fn registry(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<KeyValue>> {
    let range = keys::Range::prefix(keys::REGISTRY.into());
    snapshot.range(&range.start..&range.end)
}

/// Returns the values that need rewriting.
pub(super) fn outdated<'a>(
    snapshot: &'a Snapshot,
    ring: &'a Keyring,
    resources: &'a [String],
) -> impl Iterator<Item = &'a Arc<KeyValue>> {
    registry(snapshot).filter(|kv| is_outdated(kv, ring, resources))
}

fn should_encrypt(key: &[u8], resources: &[String]) -> bool {
    let resource = keys::resource(key);
    resources.iter().any(|configured| configured == resource)
}

fn is_outdated(kv: &KeyValue, ring: &Keyring, resources: &[String]) -> bool {
    match envelope::form(&kv.value) {
        Form::Plain => should_encrypt(&kv.key, resources),
        Form::Sealed { id, .. } => id != ring.record.primary || !should_encrypt(&kv.key, resources),
        Form::Unsupported => true,
    }
}

fn uses_old_key(kv: &KeyValue, ring: &Keyring) -> bool {
    match envelope::form(&kv.value) {
        Form::Plain | Form::Unsupported => false,
        Form::Sealed { id, .. } => ring.record.is_old(id),
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, pin::pin};

    use store::Store;

    use super::*;

    #[tokio::test]
    async fn rewrite_frees_old_values_as_it_goes() {
        const SECRETS: usize = 20 * REWRITE_CONCURRENCY;
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("tls")).unwrap();
        let store = Store::in_memory(store::Config { history_revisions: 1, ..store::Config::new("") }).await.unwrap();
        let encrypted = EncryptedStore::new(store.clone(), dir.path(), &["secrets".to_owned()]).unwrap();
        encrypted.initialize(dir.path()).await.unwrap();
        for index in 0..SECRETS {
            let key = format!("{}secrets/default/{index}", keys::REGISTRY).into();
            let put = Op::Put { key, value: Bytes::from_static(b"{}"), lease: None };
            store.txn(Txn { then: vec![put], ..Txn::default() }).await.unwrap();
        }
        encrypted.rotate().await.unwrap();
        let old_values = Vec::from_iter(registry(&store.snapshot()).map(Arc::downgrade));
        let mut step = pin!(encrypted.step());
        let mut fewest_kept = SECRETS;
        let counting = poll_fn(|cx| {
            fewest_kept = fewest_kept.min(old_values.iter().filter(|value| value.strong_count() > 0).count());
            step.as_mut().poll(cx)
        });
        assert!(counting.await.is_ok());
        assert!(fewest_kept < SECRETS / 2, "{fewest_kept}");
    }

    #[test]
    fn batches_are_bounded_by_bytes_and_keep_no_value() {
        let value = |bytes: usize| {
            let buffer = Bytes::from(vec![0; 1 + bytes]);
            let (key, value) = (buffer.slice(..1), buffer.slice(1..));
            Arc::new(KeyValue { key, value, create_revision: 1, mod_revision: 1, version: 1, lease: None })
        };
        for (bytes, count, expected) in
            [(10, 20, vec![16, 4]), (400 << 10, 5, vec![2, 2, 1]), (MAX_BATCH_BYTES + 1, 2, vec![1, 1])]
        {
            let values = vec![value(bytes); count];
            let batches = batches(values.iter());
            assert_eq!(Vec::from_iter(batches.iter().map(Vec::len)), expected);
            assert!(batches.iter().flatten().all(|key| key.as_ptr() != values[0].key.as_ptr()));
        }
    }
}
