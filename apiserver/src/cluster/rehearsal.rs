//! Checks that a server could use a restored data directory, without starting one.

use std::path::Path;

use store::Store;

use crate::{
    pki,
    storage::{codec, encryption::EncryptedStore, keys},
};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Keys(#[from] crate::Error),
    #[error("{key:?} cannot be decrypted or decoded")]
    Object { key: String },
}

/// Checks the keys, and decrypts and decodes every object. Returns their number.
pub fn check_restored(data_dir: &Path, store: &Store) -> Result<usize, Error> {
    pki::check_keys(data_dir)?;
    let encrypted = EncryptedStore::new(store.clone(), data_dir, &[])?;
    encrypted.check_key()?;
    let plain = encrypted.snapshot();
    let registry = keys::Range::prefix(keys::REGISTRY.into());
    for stored in store.snapshot().range(&registry.start..&registry.end) {
        let decrypted = plain.get(&stored.key).ok().flatten();
        if decrypted.is_none_or(|kv| codec::decode(&kv.value, kv.mod_revision).is_err()) {
            return Err(Error::Object { key: String::from_utf8_lossy(&stored.key).into_owned() });
        }
    }
    Ok(plain.count(&registry.start, &registry.end))
}
