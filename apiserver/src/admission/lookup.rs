//! Reads the objects that admission plugins consult, through the parse cache, since many writes share them.

use std::sync::Arc;

use kinds::{catalog::core, status::Status};
use serde_json::Value;
use store::KeyValue;

use crate::{
    registry::change::Change,
    request::options::ReadConsistency,
    storage::{Storage, encryption::PlainSnapshot, keys},
};

/// Returns the namespace of the object being written; null if it is missing.
pub fn namespace(storage: &Storage, change: &Change<'_>) -> Result<Arc<Value>, Status> {
    let name = &change.write.target.namespace;
    let namespace = match &change.namespace_kv {
        Some(kv) => parsed(storage, kv)?,
        None => get_cached(storage, change.state, &keys::object(core("namespaces"), "", name))?.unwrap_or_default(),
    };
    // They hold restrictions, such as the Pod Security level.
    for field in ["labels", "annotations"] {
        let entries = &namespace["metadata"][field];
        if !entries.is_null() && !entries.as_object().is_some_and(|entries| entries.values().all(Value::is_string)) {
            return Err(Status::internal(format!("the {field} of the stored namespace {name:?} cannot be read")));
        }
    }
    Ok(namespace)
}

pub fn get_cached(storage: &Storage, snapshot: &PlainSnapshot<'_>, key: &[u8]) -> Result<Option<Arc<Value>>, Status> {
    snapshot.get(key)?.map(|kv| parsed(storage, &kv)).transpose()
}

pub fn parsed(storage: &Storage, kv: &KeyValue) -> Result<Arc<Value>, Status> {
    let found = Some(storage.parse_cache.of(kv)).filter(|found| !found.is_null());
    found.ok_or_else(|| {
        Status::internal(format!("failed to decode the stored object {}", String::from_utf8_lossy(&kv.key)))
    })
}

/// Gets an object, retrying with a consistent read in case the local replica lags.
pub async fn get_latest(storage: &Storage, key: &[u8]) -> Result<Option<Arc<Value>>, Status> {
    match get_cached(storage, &storage.store.snapshot(), key)? {
        Some(found) => Ok(Some(found)),
        None => get_cached(storage, &storage.snapshot(ReadConsistency::Latest).await?, key),
    }
}
