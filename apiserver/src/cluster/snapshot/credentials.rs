//! The part of a snapshot that says which credentials are valid. It is a small snapshot itself.

use std::io::{self, Read};

use kinds::status::Status;
use store::{Export, KeyValue};

use super::Snapshot;
use crate::{
    pki::TrustState,
    storage::{encryption::unwrap_with_key_file, keys},
    trust,
    util::data_dir::ENCRYPTION_KEY,
};

const RECORDS: [&str; 4] = [keys::ENCRYPTION, keys::TRUST_STATE, keys::TOKEN_KEYS, keys::JOIN_TOKEN_ROTATION];
const PREFIXES: [&str; 2] = [keys::TOKENS, keys::CERTIFICATES];
/// No rotation replaces the first of these. `minik8s server generate-keys` may, but never the second.
const IDENTIFYING_FILES: [&str; 2] = ["tls/service-account.key", ENCRYPTION_KEY];

impl Snapshot {
    /// Verifies an archive, and keeps only its [credentials](Snapshot::credentials).
    pub fn read_credentials(archive: impl Read) -> io::Result<Snapshot> {
        Snapshot::read_filtered(archive, is_credential)
    }

    /// Returns the key files, the trust state, the signing keys, the join tokens and the known certificates.
    pub fn credentials(&self) -> Snapshot {
        Snapshot { store: credential_records(&self.store), keys: self.keys.clone() }
    }

    /// Increases with each revocation, and is 0 until the first.
    pub fn trust_version(&self) -> Result<u64, Status> {
        Ok(trust_state(&self.store, self.keys.file(ENCRYPTION_KEY))?.version)
    }

    /// Judged by a secret key, which no outsider can copy. A copy beside its original is another cluster.
    pub fn is_of_same_cluster(&self, other: &Snapshot) -> bool {
        let is_shared = |name: &str| self.keys.file(name).is_some_and(|key| other.keys.file(name) == Some(key));
        IDENTIFYING_FILES.into_iter().any(is_shared)
            && self.store.state().copy_since() == other.store.state().copy_since()
    }
}

/// The store of [`Snapshot::credentials`]. It shares no memory with `store`.
pub fn credential_records(store: &Export) -> Export {
    store.filtered(is_credential)
}

/// Reads the trust state of a closed store, with the content of its key file.
pub fn trust_state(store: &Export, key: Option<&[u8]>) -> Result<TrustState, Status> {
    let state = store.state();
    let Some(kv) = state.get(keys::TRUST_STATE.as_bytes()) else { return Ok(TrustState::default()) };
    let wrapped = String::from_utf8_lossy(&kv.value);
    let json = key.and_then(|key| unwrap_with_key_file(key, trust::RECORD_NAME, &wrapped));
    // The parser's message could quote a key.
    json.and_then(|json| serde_json::from_slice(&json).ok())
        .ok_or_else(|| Status::internal(format!("{} is damaged, or a newer release wrote it", keys::TRUST_STATE)))
}

fn is_credential(kv: &KeyValue) -> bool {
    RECORDS.iter().any(|record| kv.key == record.as_bytes())
        || PREFIXES.iter().any(|prefix| kv.key.starts_with(prefix.as_bytes()))
        || Export::is_lineage_key(&kv.key)
}
