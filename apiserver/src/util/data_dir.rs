//! Files in the data directory. Writes go to a temporary file that is synced and renamed, so a power cut leaves the old
//! or the new content.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, OpenOptions},
    io::Write,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
};

use crate::error::Error;

/// The files that all servers of a cluster share, and that only servers receive.
pub const SHARED_FILES: [&str; 6] =
    ["tls/ca.crt", "tls/ca.key", "tls/service-account.key", ENCRYPTION_KEY, JOIN_TOKEN, SERVER_TOKEN];
/// The token with which agents join. A server's copy may be stale, if the token was rotated while that server was down.
pub const JOIN_TOKEN: &str = "token";
/// The token with which additional servers join.
pub const SERVER_TOKEN: &str = "server-token";
/// The key encryption key.
pub const ENCRYPTION_KEY: &str = "tls/encryption.key";

/// Reads the [`SHARED_FILES`].
pub fn shared_files(data_dir: &Path) -> Result<BTreeMap<String, String>, Error> {
    let read_entry = |name: &str| {
        let path = data_dir.join(name);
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

/// Like [`write`], unless the content is unchanged.
pub fn write_if_changed(path: &Path, content: &[u8]) -> Result<(), Error> {
    if read(path)?.is_some_and(|old| old.as_bytes() == content) {
        return Ok(());
    }
    write(path, content)
}

/// Like [`write_private`], with an actionable error.
pub fn write(path: &Path, content: &[u8]) -> Result<(), Error> {
    write_private(path, content).map_err(|source| Error::File { action: "write", path: path.to_owned(), source })
}

/// Atomically writes a file with mode 0600. Its directory must exist.
pub fn write_private(path: &Path, content: &[u8]) -> std::io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // Append the suffix instead of replacing the extension, so that `ca.crt` and `ca.key` get different temporary
    // files.
    let mut temp_path = path.to_owned();
    temp_path.as_mut_os_string().push(".draft");
    // Concurrent writers of one file would remove or half-publish each other's temporary file.
    let _lock = TempFileLock::acquire(&temp_path);
    let attempt = || {
        match fs::remove_file(&temp_path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temp_path)?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&temp_path, path)?;
        fs::File::open(dir)?.sync_all()
    };
    attempt().inspect_err(|_| {
        // Do not leave a partial file on a full disk.
        let _ = fs::remove_file(&temp_path);
    })
}

/// The temporary files being written, and a condition variable that is notified when one is released.
static TEMP_FILES: (Mutex<BTreeSet<PathBuf>>, Condvar) = (Mutex::new(BTreeSet::new()), Condvar::new());

/// An in-process lock on a temporary file.
struct TempFileLock<'a>(&'a Path);

impl TempFileLock<'_> {
    fn acquire(path: &Path) -> TempFileLock<'_> {
        let guard = TEMP_FILES.1.wait_while(Self::locked_paths(), |paths| paths.contains(path));
        guard.unwrap_or_else(PoisonError::into_inner).insert(path.to_owned());
        TempFileLock(path)
    }

    fn locked_paths() -> MutexGuard<'static, BTreeSet<PathBuf>> {
        TEMP_FILES.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for TempFileLock<'_> {
    fn drop(&mut self) {
        Self::locked_paths().remove(self.0);
        TEMP_FILES.1.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_writes_are_atomic() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("token");
        std::thread::scope(|scope| {
            for letter in b'a'..b'i' {
                let path = &path;
                scope.spawn(move || (0..5).for_each(|_| write(path, &[letter; 5000]).expect("written")));
            }
        });
        let text = read(&path).expect("readable").expect("there");
        assert!(text.len() == 5000 && text.bytes().all(|byte| byte == text.as_bytes()[0]), "{text}");
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 1, "no temporary file remains");
    }
}
