//! The status of encryption at rest.

use std::collections::BTreeMap;

use api::cluster_api::{EncryptionKey, EncryptionPhase, EncryptionStatus};
use kinds::status::Status;

use super::{
    EncryptedStore,
    envelope::{self, Form},
    key_ring::{DataKey, Phase},
    rotate,
};

impl EncryptedStore {
    /// The values per key are counted by scanning the store on each call, so the counts cannot drift.
    pub fn describe(&self) -> Result<EncryptionStatus, Status> {
        let snapshot = self.store.snapshot();
        let ring = self.keyring(&snapshot)?;
        let configured: Vec<String> = self.resources.iter().cloned().collect();
        let (phase, target_resources) = match &ring.record.phase {
            Phase::Settled => (EncryptionPhase::Settled, &configured),
            Phase::Rewriting { resources } => (EncryptionPhase::Rewriting, resources),
            Phase::Retiring { .. } => (EncryptionPhase::Retiring, &configured),
        };
        let mut value_counts: BTreeMap<envelope::KeyId, usize> = BTreeMap::new();
        for kv in rotate::registry(&snapshot) {
            match envelope::form(&kv.value) {
                Form::Sealed { id, .. } => *value_counts.entry(id).or_default() += 1,
                Form::Plain | Form::Unsupported => {}
            }
        }
        let key = |key: &DataKey| EncryptionKey {
            id: key.id,
            created: key.created.clone(),
            values: value_counts.get(&key.id).copied().unwrap_or(0),
        };
        let remaining = rotate::outdated(&snapshot, &ring, target_resources).count();
        let last_error = self.last_error.lock().clone();
        Ok(EncryptionStatus {
            resources: configured,
            phase,
            primary: ring.record.primary,
            keys: ring.record.keys.iter().map(key).collect(),
            remaining,
            last_error,
        })
    }
}
