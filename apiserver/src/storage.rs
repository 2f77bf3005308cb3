//! How objects are keyed, encoded, encrypted and read in the store.

pub mod codec;
pub mod encryption;
pub mod index;
pub mod keys;
pub mod leader_fence;
pub mod predicate;
pub mod quota;
pub mod read;
pub mod select;
mod selector_index;

use std::sync::Arc;

use crate::{
    registry::conflict_queue::ConflictQueue,
    storage::{
        codec::ParseCache, encryption::EncryptedStore, quota::QuotaGate, read::SharedLeases,
        selector_index::SelectorIndexes,
    },
};

/// The store, with the state that reads and writes of objects share. Its methods are in [`read`] and [`select`].
pub struct Storage {
    pub store: Arc<EncryptedStore>,
    pub parse_cache: ParseCache,
    pub conflict_queue: ConflictQueue,
    pub quota: QuotaGate,
    leases: SharedLeases,
    selector_indexes: SelectorIndexes,
}

impl Storage {
    pub fn new(store: Arc<EncryptedStore>) -> Storage {
        Storage {
            store,
            parse_cache: ParseCache::default(),
            conflict_queue: ConflictQueue::default(),
            quota: QuotaGate::default(),
            leases: SharedLeases::default(),
            selector_indexes: SelectorIndexes::default(),
        }
    }
}
