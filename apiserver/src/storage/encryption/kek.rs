//! This server's part in replacing the key encryption key. [`crate::cluster::encryption_key`] drives it.
//!
//! Invariant: a key is staged for one revision of the key ring, and can replace only that revision. So once the ring
//! has changed, either a staged key wraps it, or none ever will.

use std::{collections::BTreeMap, sync::Arc};

use kinds::status::{Reason, Status};
use store::{Compare, Revision};
use utils::{spawn_blocking, with_causes};

use super::{
    EncryptedStore,
    envelope::Key,
    key_file::{self, FORMER_KEYS, KeyFiles, RawKey},
    key_ring::Phase,
    rewrap::Rewrap,
};
use crate::{error::store_failure, util::data_dir::ENCRYPTION_KEY};

/// What the key ring says about the key encryption key.
pub struct KekStatus {
    /// The ring's revision.
    pub revision: Revision,
    /// The latest rotation of all credentials that has replaced the key.
    pub credential_rotation: Option<u64>,
    /// Whether a value may still be encrypted with a data key that a former key wrapped.
    pub is_rewriting: bool,
}

impl EncryptedStore {
    pub fn kek_status(&self) -> Result<KekStatus, Status> {
        let ring = self.keyring(&self.store.snapshot())?;
        Ok(KekStatus {
            revision: ring.revision,
            credential_rotation: ring.record.credential_rotation,
            is_rewriting: ring.record.is_primary_exposed() || matches!(ring.record.phase, Phase::Rewriting { .. }),
        })
    }

    /// Brings the key files up to date with the local replica.
    pub async fn settle_kek(self: &Arc<Self>) -> Result<(), Status> {
        if self.files.read().staged.is_empty() {
            return Ok(());
        }
        let store = Arc::clone(self);
        spawn_blocking(move || store.update_files(|files, _| Ok(files))).await.map_err(Status::internal)?
    }

    /// Stores a key durably, so that it may replace the one of the key ring at `revision`. Call after a read barrier.
    pub async fn stage_kek(self: &Arc<Self>, key: RawKey, revision: Revision) -> Result<(), Status> {
        let store = Arc::clone(self);
        let stage = move |files: KeyFiles, current_revision: Revision| {
            let staged = files.with_staged(&key, revision).filter(|_| current_revision == revision);
            staged.ok_or_else(|| Status::new(Reason::Conflict, "the encryption keys are being changed concurrently"))
        };
        spawn_blocking(move || store.update_files(stage)).await.map_err(Status::internal)?
    }

    /// Wraps all records with a key that every server has staged for `revision`. Returns false if the key ring has
    /// changed since, or `guard` does not hold.
    pub async fn switch_kek(
        &self,
        key: &RawKey,
        revision: Revision,
        credential_rotation: u64,
        guard: Compare,
    ) -> Result<bool, Status> {
        let mut txn = {
            let snapshot = self.store.snapshot();
            let ring = self.keyring(&snapshot)?;
            if ring.revision != revision {
                return Ok(false);
            }
            Rewrap { from: Key::new(&ring.kek), to: Key::new(key), rotation: Some(credential_rotation) }
                .txn(&snapshot)?
        };
        txn.compare.push(guard);
        self.store.txn(txn).await.map(|result| result.succeeded).map_err(store_failure)
    }

    /// Makes all servers drop the keys that are staged for `revision`, by writing the key ring again.
    pub async fn discard_staged_keks(&self, revision: Revision) -> Result<(), Status> {
        let ring = self.keyring(&self.store.snapshot())?;
        if ring.revision == revision {
            self.replace(&ring, &ring.record).await?;
        }
        Ok(())
    }

    /// Puts the key of the latest revision into the files of a join response, and optionally the former keys.
    pub fn update_join_files(&self, files: &mut BTreeMap<String, String>, with_former: bool) -> Result<(), Status> {
        let key = self.keyring(&self.store.snapshot())?.kek;
        if files.get(ENCRYPTION_KEY).and_then(|text| key_file::parse(text.as_bytes())) != Some(key) {
            files.insert(ENCRYPTION_KEY.to_owned(), key_file::encode(&key));
        }
        let former = self.files.read().clone().with_current(&key).former_text();
        if with_former && !former.is_empty() {
            files.insert(FORMER_KEYS.to_owned(), former);
        }
        Ok(())
    }

    /// Settles the files, and applies `change`, which gets the key ring's revision. Blocks on the disk.
    pub(super) fn update_files(
        &self,
        change: impl FnOnce(KeyFiles, Revision) -> Result<KeyFiles, Status>,
    ) -> Result<(), Status> {
        let _writing = self.writing_files.lock();
        let ring = self.keyring(&self.store.snapshot())?;
        let key = ring.kek;
        let old = self.files.read().clone();
        let new = change(old.clone().settled(&key, ring.revision), ring.revision)?;
        new.save(&old, &self.data_dir).map_err(|error| Status::internal(with_causes(&error)))?;
        if new.current != old.current {
            tracing::info!("switched to the new key encryption key");
        }
        *self.files.write() = new;
        Ok(())
    }
}
