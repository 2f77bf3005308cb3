//! The records that the key encryption key wraps, and how each is wrapped with another key.

use bytes::Bytes;
use kinds::status::Status;
use serde_json::Value;
use store::{Compare, Export, KeyValue, Op, Snapshot, Txn};

use super::{envelope::Key, key_file, parse_record, unwrap_with, wrap_with};
use crate::{authn::signing_keys, cluster::settings, storage::keys, trust, util};

/// Every record that the key wraps. One that is missing here becomes unreadable when the key is replaced.
const RECORDS: [(&str, Layout); 4] = [
    (keys::ENCRYPTION, Layout::DataKeys),
    (keys::TOKEN_KEYS, Layout::SigningKeys),
    (keys::TRUST_STATE, Layout::Whole(trust::RECORD_NAME)),
    (keys::SETTINGS, Layout::Whole(settings::WRAP_NAME)),
];

/// Which parts of a record are wrapped.
#[derive(Clone, Copy)]
enum Layout {
    DataKeys,
    SigningKeys,
    /// The whole value, bound to this name.
    Whole(&'static str),
}

pub(super) struct Rewrap {
    pub from: Key,
    pub to: Key,
    /// The rotation of all credentials that this belongs to, if any.
    pub rotation: Option<u64>,
}

impl Rewrap {
    /// Builds the transaction, which commits only if no record has been changed or created since `snapshot`.
    pub fn txn(&self, snapshot: &Snapshot) -> Result<Txn, Status> {
        let mut txn = Txn::default();
        for (name, layout) in RECORDS {
            let key = Bytes::from_static(name.as_bytes());
            let stored = snapshot.get(name.as_bytes());
            txn.compare.push(Compare::ModRevision { key: key.clone(), equals: stored.map_or(0, |kv| kv.mod_revision) });
            if let Some(kv) = stored {
                txn.then.push(Op::Put { key, value: self.record(kv, layout)?.into(), lease: None });
            }
        }
        Ok(txn)
    }

    fn record(&self, kv: &KeyValue, layout: Layout) -> Result<Vec<u8>, Status> {
        match layout {
            Layout::DataKeys => {
                let ring = parse_record(kv).map_err(Status::internal)?;
                let wrong_key = || Status::internal("the key encryption key does not decrypt the store's data keys");
                let mut ring = ring.rewrapped(&self.from, &self.to, util::random::bytes).ok_or_else(wrong_key)?;
                ring.credential_rotation = self.rotation.or(ring.credential_rotation);
                serde_json::to_vec(&ring).map_err(Status::internal)
            }
            Layout::SigningKeys => {
                let damaged = |error: serde_json::Error| Status::internal(format!("{}: {error}", keys::TOKEN_KEYS));
                let mut record: Value = serde_json::from_slice(&kv.value).map_err(damaged)?;
                for entry in record.get_mut("keys").and_then(Value::as_array_mut).into_iter().flatten() {
                    let (Some(id), Some(wrapped)) = (entry["id"].as_str(), entry["wrapped"].as_str()) else { continue };
                    let rewrapped = self.secret(&signing_keys::associated_data(id), wrapped);
                    entry["wrapped"] = rewrapped.into();
                }
                serde_json::to_vec(&record).map_err(Status::internal)
            }
            Layout::Whole(name) => Ok(self.secret(name, &String::from_utf8_lossy(&kv.value)).into_bytes()),
        }
    }

    /// A damaged secret stays as it is, since no key opens it.
    fn secret(&self, name: &str, wrapped: &str) -> String {
        match unwrap_with(&self.from, name, wrapped) {
            Some(secret) => wrap_with(&self.to, name, &secret),
            None => wrapped.to_owned(),
        }
    }
}

/// Wraps the records of an exported store with another key, and makes its data key due for rotation. `from` and `to`
/// are the contents of key files. Does nothing if the keys are equal.
pub fn rewrap_store(store: &mut Export, from: &[u8], to: &[u8]) -> Result<(), Status> {
    let (Some(from), Some(to)) = (key_file::parse(from), key_file::parse(to)) else {
        return Err(Status::internal("the key encryption key is damaged"));
    };
    if from == to {
        return Ok(());
    }
    let txn = Rewrap { from: Key::new(&from), to: Key::new(&to), rotation: None }.txn(&store.state())?;
    for op in txn.then {
        if let Op::Put { key, value, .. } = op {
            store.insert(&key, &value);
        }
    }
    Ok(())
}
