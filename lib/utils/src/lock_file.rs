//! Exclusive lock files that only their owner can hold.
//!
//! `flock` needs only a descriptor for reading, so the files have mode 0600. A readable file is replaced, because a
//! change of its mode would not revoke the descriptors that other users already have.

use std::{
    fs::{self, File, Metadata, TryLockError},
    io::{self, Seek},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::Path,
};

const OWNER_ONLY: u32 = 0o600;
const READABLE_BY_OTHERS: u32 = 0o044;
const SEARCHABLE_BY_OTHERS: u32 = 0o011;

/// A file that is locked until this is dropped.
#[derive(Debug)]
pub struct LockedFile(File);

impl LockedFile {
    /// Returns the file, which is open for reading and writing.
    pub fn file(&self) -> &File {
        &self.0
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        // A forked child shares the descriptor until it execs, so closing it would not release the lock.
        let _ = self.0.unlock();
    }
}

/// Locks a file, creating it if needed. Returns `None` if another process holds the lock.
pub fn try_lock(path: &Path) -> io::Result<Option<LockedFile>> {
    loop {
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).truncate(false).mode(OWNER_ONLY).open(path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) if is_at(&file.metadata()?, path) => return Ok(None),
            Err(TryLockError::WouldBlock) => continue,
            Err(TryLockError::Error(error)) => return Err(error),
        }
        let file = LockedFile(file);
        let metadata = file.0.metadata()?;
        // A lock on a file that was unlinked or replaced meanwhile excludes no one.
        if !is_at(&metadata, path) {
            continue;
        }
        if !is_exposed(&metadata, path)? {
            return Ok(Some(file));
        }
        let replacement_path = path.with_extension("replacement");
        let Some(replacement) = try_lock(&replacement_path)? else { return Ok(None) };
        replacement.0.set_len(0)?;
        io::copy(&mut file.file(), &mut replacement.file())?;
        replacement.file().rewind()?;
        fs::rename(&replacement_path, path)?;
        return Ok(Some(replacement));
    }
}

fn is_at(file: &Metadata, path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| (found.dev(), found.ino()) == (file.dev(), file.ino()))
}

/// Returns whether other users can open the file. A file system without modes shows all files so, and replacing one
/// would not help.
fn is_exposed(file: &Metadata, path: &Path) -> io::Result<bool> {
    let is_replacement = path.extension().is_some_and(|extension| extension == "replacement");
    let dir = fs::metadata(path.parent().unwrap_or(path))?;
    Ok(!is_replacement && file.mode() & READABLE_BY_OTHERS != 0 && dir.mode() & SEARCHABLE_BY_OTHERS != 0)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("a file").mode() & 0o777
    }

    #[test]
    fn new_lock_file_is_private_and_exclusive() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("lock");
        let first = try_lock(&path).expect("a file").expect("the lock");
        assert_eq!(mode(&path), OWNER_ONLY);
        assert!(try_lock(&path).expect("a file").is_none());
        drop(first);
        assert!(try_lock(&path).expect("a file").is_some());
    }

    #[test]
    fn readable_lock_file_is_replaced_by_private_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("claim.json");
        fs::write(&path, "content").expect("a file");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("a mode");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).expect("a mode");
        let holder = File::options().write(true).open(&path).expect("a file");
        holder.lock().expect("the lock");
        assert!(try_lock(&path).expect("a file").is_none(), "the holder keeps its lock");
        drop(holder);

        let other_user = File::open(&path).expect("a file");
        drop(try_lock(&path).expect("a file").expect("the lock"));
        other_user.lock().expect("the lock of the replaced file");
        let _agent = try_lock(&path).expect("a file").expect("the lock");
        assert_eq!((mode(&path), fs::read_to_string(&path).expect("a file").as_str()), (OWNER_ONLY, "content"));
        assert!(try_lock(&path).expect("a file").is_none());
    }
}
