//! Fills a new store without the log and the history of a running one.

use std::sync::Arc;

use bytes::Bytes;

use super::Export;
use crate::KeyValue;

impl Export {
    /// Creates a key, at a revision of its own.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) {
        let image = &mut self.0;
        image.base.revision += 1;
        image.map.insert(Arc::new(KeyValue {
            key: Bytes::copy_from_slice(key),
            value: Bytes::copy_from_slice(value),
            create_revision: image.base.revision,
            mod_revision: image.base.revision,
            version: 1,
            lease: None,
        }));
    }
}
