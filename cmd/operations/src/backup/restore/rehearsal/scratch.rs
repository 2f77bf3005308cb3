//! The directory of a rehearsal, which holds the cluster's keys and data unencrypted. Everything blocks.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use nix::unistd::geteuid;
use tempfile::{NamedTempFile, TempDir};

const PREFIX: &str = "minik8s-rehearsal-";
/// Marks a directory as ours, and is locked while that is in use.
const LOCK_FILE: &str = "rehearsal.lock";

/// A private directory, which is removed on drop.
pub struct Scratch {
    dir: TempDir,
    _lock: File,
}

impl Scratch {
    /// Also removes the directories that killed processes have left in `parent`.
    pub fn create_in(parent: &Path) -> io::Result<Scratch> {
        for entry in fs::read_dir(parent)?.flatten() {
            let is_ours = entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes())
                && entry.metadata().is_ok_and(|it| it.is_dir() && it.uid() == geteuid().as_raw());
            if is_ours
                && let Ok(lock) = File::options().write(true).open(entry.path().join(LOCK_FILE))
                && lock.try_lock().is_ok()
            {
                fs::remove_dir_all(entry.path())?;
            }
        }
        let private = Permissions::from_mode(0o700);
        let dir = tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent)?;
        // The file gets its name only once it is locked.
        let lock = NamedTempFile::new_in(&dir)?;
        lock.as_file().lock()?;
        Ok(Scratch { _lock: lock.persist(dir.path().join(LOCK_FILE))?, dir })
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    pub fn remove(self) -> io::Result<()> {
        self.dir.close()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_directories_are_removed() {
        let parent = tempfile::tempdir().expect("a directory");
        let running = Scratch::create_in(parent.path()).expect("created");
        let abandoned = parent.path().join(format!("{PREFIX}killed"));
        let foreign = parent.path().join(format!("{PREFIX}notes"));
        for (dir, file) in [(&abandoned, LOCK_FILE), (&foreign, "file")] {
            fs::create_dir(dir).and_then(|()| fs::write(dir.join(file), "")).expect("written");
        }
        Scratch::create_in(parent.path()).and_then(Scratch::remove).expect("removed");
        assert!(foreign.exists() && !abandoned.exists());
        assert_eq!(running.path().metadata().expect("still there").mode() & 0o777, 0o700);
    }
}
