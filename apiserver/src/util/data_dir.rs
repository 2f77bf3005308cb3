//! Files in the data directory. Writes go to a temporary file that is synced and renamed, so a power cut leaves the old
//! or the new content.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use utils::AtomicFile;

use crate::{error::Error, pki::JoinSecret};

/// The files that all servers of a cluster share, and that only servers receive, by their names in snapshots and join
/// responses. [`shared_path`] finds them in a data directory.
pub const SHARED_FILES: [&str; 6] =
    ["tls/ca.crt", "tls/ca.key", "tls/service-account.key", ENCRYPTION_KEY, JOIN_TOKEN, SERVER_TOKEN];
/// The agents' secret, and the file with its token. A server's copy is stale if it was down during a rotation.
pub const JOIN_TOKEN: &str = "token";
/// The servers' secret, and the file with its token.
pub const SERVER_TOKEN: &str = "server-token";
/// The key encryption key.
pub const ENCRYPTION_KEY: &str = "tls/encryption.key";

/// Where a server writes one of the [`SHARED_FILES`], relative to its data directory.
pub fn stored_name(name: &str) -> &str {
    match name {
        JOIN_TOKEN => "tls/token.key",
        SERVER_TOKEN => "tls/server-token.key",
        name => name,
    }
}

/// Where one of the [`SHARED_FILES`] is read. A token file that has a permanent token wins over the stored secret,
/// because an earlier release keeps the secret only there.
pub fn shared_path(data_dir: &Path, name: &str) -> PathBuf {
    let (path, stored) = (data_dir.join(name), data_dir.join(stored_name(name)));
    if path == stored {
        return path;
    }
    match fs::read_to_string(&path) {
        Ok(text) if JoinSecret::parse(&text).is_some() => path,
        // A derived token.
        Ok(text) if text.starts_with("m8s1.") => stored,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => stored,
        _ if stored.exists() => stored,
        // The reader reports what is wrong with it.
        _ => path,
    }
}

/// Reads the [`SHARED_FILES`].
pub fn shared_files(data_dir: &Path) -> Result<BTreeMap<String, String>, Error> {
    let read_entry = |name: &str| {
        let path = shared_path(data_dir, name);
        let missing = || Error::Damaged { path: path.clone(), problem: "it is missing".into() };
        Ok((name.to_owned(), read(&path)?.ok_or_else(missing)?))
    };
    SHARED_FILES.into_iter().map(read_entry).collect()
}

/// Creates a directory and its parents with mode 0700.
pub fn create_dir(path: &Path) -> Result<(), Error> {
    let to_error = |source| Error::File { action: "create the directory", path: path.to_owned(), source };
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(to_error)
}

/// Reads a file, or returns `None` if it does not exist.
pub fn read(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(Error::File { action: "read", path: path.to_owned(), source }),
    }
}

/// Like [`read`], for a file that the server can write again: one that is not text counts as missing.
pub fn read_replaceable(path: &Path) -> Result<Option<String>, Error> {
    match read(path) {
        Err(Error::File { source, .. }) if source.kind() == std::io::ErrorKind::InvalidData => Ok(None),
        result => result,
    }
}

/// Like [`write`], unless the content is unchanged.
pub fn write_if_changed(path: &Path, content: &[u8]) -> Result<(), Error> {
    if read_replaceable(path)?.is_some_and(|old| old.as_bytes() == content) {
        return Ok(());
    }
    write(path, content)
}

/// Atomically writes a file with mode 0600. Its directory must exist.
pub fn write(path: &Path, content: &[u8]) -> Result<(), Error> {
    AtomicFile::new(path).write(content).map_err(|source| Error::File {
        action: "write",
        path: path.to_owned(),
        source,
    })
}
