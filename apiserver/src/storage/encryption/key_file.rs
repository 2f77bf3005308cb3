//! The file with the key-encryption key.

use std::path::Path;

use base64::{Engine, prelude::BASE64_STANDARD};

use super::envelope::KEY_LEN;
use crate::{
    error::Error,
    util::{
        self,
        data_dir::{self, ENCRYPTION_KEY},
    },
};

/// Reads [`ENCRYPTION_KEY`], if it exists.
pub fn read(data_dir: &Path) -> Result<Option<[u8; KEY_LEN]>, Error> {
    let path = data_dir.join(ENCRYPTION_KEY);
    let Some(text) = data_dir::read(&path)? else { return Ok(None) };
    match parse(text.as_bytes()) {
        Some(key) => Ok(Some(key)),
        None => Err(Error::EncryptionKey { path, problem: "holds no key" }),
    }
}

pub fn parse(content: &[u8]) -> Option<[u8; KEY_LEN]> {
    BASE64_STANDARD.decode(content.trim_ascii()).ok()?.try_into().ok()
}

/// Generates [`ENCRYPTION_KEY`]. The caller ensures that nothing is encrypted yet.
pub fn generate(data_dir: &Path) -> Result<[u8; KEY_LEN], Error> {
    let key = util::random::bytes();
    data_dir::write(&data_dir.join(ENCRYPTION_KEY), format!("{}\n", BASE64_STANDARD.encode(key)).as_bytes())?;
    Ok(key)
}
