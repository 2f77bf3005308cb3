//! Reads the objects that admission plugins consult, through the parse cache, since many writes share them.

use std::sync::Arc;

use api::{catalog::core, meta::status::Status};
use serde_json::Value;
use store::KeyValue;

use crate::{
    app::App,
    registry::change::Change,
    request::options::ReadConsistency,
    storage::{encryption::PlainSnapshot, keys},
};

/// Returns the namespace of the object being written; null if it is missing.
pub fn namespace(app: &App, change: &Change<'_>) -> Result<Arc<Value>, Status> {
    if let Some(kv) = &change.namespace_kv {
        return parsed(app, kv);
    }
    let key = keys::object(core("namespaces"), "", &change.write.target.namespace);
    Ok(get_cached(app, change.state, &key)?.unwrap_or_default())
}

pub fn get_cached(app: &App, snapshot: &PlainSnapshot<'_>, key: &[u8]) -> Result<Option<Arc<Value>>, Status> {
    snapshot.get(key)?.map(|kv| parsed(app, &kv)).transpose()
}

fn parsed(app: &App, kv: &KeyValue) -> Result<Arc<Value>, Status> {
    let found = Some(app.parsed.of(kv)).filter(|found| !found.is_null());
    found.ok_or_else(|| Status::internal("failed to decode an object that the pod references"))
}

/// Gets an object, retrying with a consistent read in case the local replica lags.
pub async fn get_latest(app: &App, key: &[u8]) -> Result<Option<Arc<Value>>, Status> {
    match get_cached(app, &app.store.snapshot(), key)? {
        Some(found) => Ok(Some(found)),
        None => get_cached(app, &app.snapshot(ReadConsistency::Latest).await?, key),
    }
}
