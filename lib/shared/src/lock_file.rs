//! Exclusive lock files that only their owner can hold.
//!
//! `flock` needs only a descriptor for reading, so the files have mode 0600. Earlier releases made them readable. Such a
//! file is replaced, because a change of its mode would not revoke the descriptors that other users already have.

use std::{
    fs::{self, File, Metadata, TryLockError},
    io::{self, Seek},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::Path,
};

const OWNER_ONLY: u32 = 0o600;
const OWNER_WRITE: u32 = 0o200;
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

/// Locks a file, creating it if needed. Returns `None` if another process of its owner holds the lock.
pub fn try_lock(path: &Path) -> io::Result<Option<LockedFile>> {
    loop {
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).truncate(false).mode(OWNER_ONLY).open(path)?;
        let is_locked = match file.try_lock() {
            Ok(()) => true,
            Err(TryLockError::WouldBlock) => false,
            Err(TryLockError::Error(error)) => return Err(error),
        };
        let file = LockedFile(file);
        let metadata = file.0.metadata()?;
        // A lock on a file that was unlinked or replaced meanwhile excludes no one.
        if !is_at(&metadata, path) {
            continue;
        }
        if !is_exposed(&metadata, path)? {
            return Ok(is_locked.then_some(file));
        }
        if !is_locked && count_writers(&metadata)? > 1 {
            return Ok(None);
        }
        // Its lock lets only one process replace the file.
        let replacement_path = path.with_extension("replacement");
        let Some(replacement) = try_lock(&replacement_path)? else { return Ok(None) };
        if !is_at(&metadata, path) {
            fs::remove_file(&replacement_path)?;
            continue;
        }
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

/// Counts the descriptors of all processes that have a file open for writing. An agent of an earlier release has one,
/// and other users cannot get one.
fn count_writers(file: &Metadata) -> io::Result<usize> {
    let processes = fs::read_dir("/proc")?.flatten();
    // Skips `self`, which would be counted twice.
    let processes = processes.filter(|entry| entry.file_name().to_str().is_some_and(|pid| pid.parse::<u32>().is_ok()));
    let descriptors = processes.filter_map(|process| fs::read_dir(process.path().join("fd")).ok()).flatten().flatten();
    // The mode of the link is the descriptor's access mode.
    let writable = descriptors.filter(|link| link.metadata().is_ok_and(|link| link.mode() & OWNER_WRITE != 0));
    // The inode is compared first, without a call to the file's own file system, which may hang.
    let inode_line = format!("ino:\t{}", file.ino());
    let may_be_file = |link: &fs::DirEntry| {
        let info = fs::read_to_string(link.path().with_file_name("../fdinfo").join(link.file_name()));
        // Kernels before 5.14 do not list the inode.
        info.is_ok_and(|info| !info.contains("\nino:") || info.lines().any(|line| line == inode_line))
    };
    Ok(writable.filter(may_be_file).filter(|link| is_at(file, &link.path())).count())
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
    fn reader_cannot_hold_lock_file_of_earlier_release() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("claim.json");
        fs::write(&path, "content").expect("a file");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("a mode");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).expect("a mode");
        let earlier_agent = File::options().write(true).open(&path).expect("a file");
        earlier_agent.lock().expect("the lock");
        assert!(try_lock(&path).expect("a file").is_none(), "a running agent of an earlier release keeps its lock");
        drop(earlier_agent);

        let other_user = File::open(&path).expect("a file");
        other_user.lock().expect("the lock");
        let _agent = try_lock(&path).expect("a file").expect("the lock");
        assert_eq!((mode(&path), fs::read_to_string(&path).expect("a file").as_str()), (OWNER_ONLY, "content"));
        assert!(try_lock(&path).expect("a file").is_none());
    }
}
