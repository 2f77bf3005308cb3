//! The status of encryption at rest.

use std::collections::BTreeMap;

use kinds::status::Status;
use serde_json::{Value, json};

use super::{
    EncryptedStore,
    envelope::{self, Form},
    key_ring::Phase,
    rotate,
};

impl EncryptedStore {
    /// Returns the status as JSON. The values per key are counted by scanning the store on each call, so the counts
    /// cannot drift.
    pub fn describe(&self) -> Result<Value, Status> {
        let snapshot = self.store.snapshot();
        let ring = self.keyring(&snapshot)?;
        let configured: Vec<String> = self.resources.iter().cloned().collect();
        let (phase, target_resources) = match &ring.record.phase {
            Phase::Settled => ("Settled", &configured),
            Phase::Rewriting { resources } => ("Rewriting", resources),
            Phase::Retiring { .. } => ("Retiring", &configured),
        };
        let mut value_counts: BTreeMap<envelope::KeyId, usize> = BTreeMap::new();
        for kv in rotate::registry(&snapshot) {
            match envelope::form(&kv.value) {
                Form::Sealed { id, .. } => *value_counts.entry(id).or_default() += 1,
                Form::Plain | Form::Unsupported => {}
            }
        }
        let key = |key: &super::key_ring::DataKey| json!({"id": key.id, "created": key.created, "values": value_counts.get(&key.id).unwrap_or(&0)});
        let remaining = rotate::outdated(&snapshot, &ring, target_resources).count();
        let last_error = self.last_error.lock().clone();
        Ok(json!({
            "resources": configured,
            "phase": phase,
            "primary": ring.record.primary,
            "keys": ring.record.keys.iter().map(key).collect::<Vec<_>>(),
            "remaining": remaining,
            "lastError": last_error,
            // The same values under their deprecated names. `minik8s check` still reads `left`.
            "left": remaining,
            "trouble": last_error,
        }))
    }
}
