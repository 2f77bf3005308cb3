//! Checks that a server could use a snapshot, without starting one or loading its store.

use std::{
    io::{self, Read},
    path::Path,
};

use kinds::status::Status;
use store::KeyValue;

use super::snapshot::Snapshot;
use crate::{
    pki,
    storage::{codec, encryption, keys},
    util::data_dir::ENCRYPTION_KEY,
};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Keys(#[from] crate::error::Error),
    #[error(transparent)]
    Encryption(#[from] Status),
    #[error(transparent)]
    Snapshot(#[from] io::Error),
    #[error("{key:?} cannot be decrypted or decoded")]
    Object { key: String },
}

/// Checks the keys that were restored into `data_dir`, and decrypts and decodes the objects of `archive` one at a time.
/// Returns their number. `head` is from [`Snapshot::read_head`] of the same archive.
pub fn check_restored(data_dir: &Path, head: &Snapshot, archive: impl Read) -> Result<usize, Error> {
    pki::check_keys(data_dir)?;
    let state = head.store.state();
    let key_file = head.keys.file(ENCRYPTION_KEY).unwrap_or_default();
    // A snapshot may have no encryption at rest.
    let is_encrypted = state.get(keys::ENCRYPTION.as_bytes()).is_some();
    let decrypt = is_encrypted.then(|| encryption::decryptor(key_file, &state)).transpose()?;
    let is_readable = |kv: &KeyValue| {
        let plain = match &decrypt {
            Some(decrypt) => decrypt(kv).ok(),
            None => Some(kv.value.clone()),
        };
        plain.is_some_and(|plain| codec::decode(&plain, kv.mod_revision).is_ok())
    };
    let mut objects = 0;
    let mut unreadable = None;
    Snapshot::read_filtered(archive, |kv| {
        if unreadable.is_none() && kv.key.starts_with(keys::REGISTRY.as_bytes()) {
            objects += 1;
            if !is_readable(kv) {
                unreadable = Some(String::from_utf8_lossy(&kv.key).into_owned());
            }
        }
        false
    })?;
    match unreadable {
        Some(key) => Err(Error::Object { key }),
        None => Ok(objects),
    }
}
