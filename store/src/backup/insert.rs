//! Fills or changes a closed store, without the log and the history of a running one.

use std::sync::Arc;

use bytes::Bytes;

use super::{Export, generation::COPY};
use crate::{KeyValue, map::Map, members::GENERATION, mvcc::StateImage};

impl Export {
    /// Whether [`Export::summary`] reads a key, which a filter must then keep.
    pub fn is_lineage_key(key: &[u8]) -> bool {
        key == GENERATION || key == COPY
    }

    /// Returns the same state with only the records that `keep` accepts. They share no memory with this one.
    pub fn filtered(&self, mut keep: impl FnMut(&KeyValue) -> bool) -> Export {
        let mut map = Map::default();
        for kv in self.0.map.values().filter(|kv| keep(kv)) {
            let key = Bytes::copy_from_slice(&kv.key);
            let value = Bytes::copy_from_slice(&kv.value);
            map.insert(Arc::new(KeyValue { key, value, ..KeyValue::clone(kv) }));
        }
        Export(StateImage { base: self.0.base.clone(), map })
    }

    /// Creates or replaces a key at the current revision. It keeps its lease.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        let image = &mut self.0;
        let before = image.map.get(key).cloned();
        image.map.insert(Arc::new(KeyValue {
            key: Bytes::copy_from_slice(key),
            value: Bytes::copy_from_slice(value),
            create_revision: before.as_ref().map_or(image.base.revision, |kv| kv.create_revision),
            mod_revision: image.base.revision,
            version: before.as_ref().map_or(1, |kv| kv.version + 1),
            lease: before.and_then(|kv| kv.lease),
        }));
    }

    pub fn remove(&mut self, key: &[u8]) {
        self.0.map.remove(key);
    }

    /// Creates a key, at a revision of its own.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.0.base.revision += 1;
        self.put(key, value);
    }
}
