//! Replaces the files in a store's directory. The directory itself stays, since it may be a mount point or a link.
//!
//! The new files are written to `replacement.draft/new`. Renaming the draft to `replacement` commits them. The old
//! files then leave through `replacement/old`, and the new ones move up.
//!
//! Invariant: after a crash, [`finish_replacement`] leaves the whole old store or the whole new one, and no old file is
//! ever deleted.

use std::{
    ffi::OsString,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use crate::{
    Error,
    clock::unix_millis,
    disk::{Disk, RealDisk},
    log::disk_error,
    raft,
};

const DRAFT: &str = "replacement.draft";
const COMMITTED: &str = "replacement";
const NEW: &str = "new";
const OLD: &str = "old";
const LOCK: &str = "lock";
/// Followed by the time in milliseconds.
const KEPT_PREFIX: &str = "store.before-";
/// What does not move with a store, besides the stores that were kept earlier.
const FIXED_ENTRIES: [&str; 4] = [DRAFT, COMMITTED, LOCK, "lost+found"];

/// Whether a directory holds a store, or the remains of one.
pub fn has_files(dir: &Path) -> bool {
    is_being_replaced(dir) || store_entries(dir).is_ok_and(|names| !names.is_empty())
}

pub fn is_being_replaced(dir: &Path) -> bool {
    dir.join(COMMITTED).exists()
}

/// Completes a restore, recovery or [`set_aside`] that was interrupted. Call it before reading the directory.
pub fn finish_replacement(dir: &Path) -> Result<(), Error> {
    if is_being_replaced(dir) {
        LockedDir::lock(dir)?;
    }
    Ok(())
}

/// Moves the files of a closed store out of its directory, and returns where they are kept.
pub fn set_aside(dir: &Path) -> Result<PathBuf, Error> {
    let locked = LockedDir::lock(dir)?;
    locked.create_draft()?;
    locked.commit()?.ok_or_else(|| disk_error("set aside", dir)(ErrorKind::NotFound.into()))
}

/// A store's directory that no other process uses. Dropping it removes an uncommitted draft.
pub struct LockedDir {
    dir: PathBuf,
    _lock: fs::File,
}

impl LockedDir {
    pub fn lock(dir: &Path) -> Result<LockedDir, Error> {
        let locked = LockedDir { dir: dir.to_owned(), _lock: raft::lock(&dir.join(LOCK))? };
        locked.finish()?;
        Ok(locked)
    }

    /// Returns an empty directory for the new files.
    pub fn create_draft(&self) -> Result<PathBuf, Error> {
        let draft = self.dir.join(DRAFT);
        if draft.exists() {
            fs::remove_dir_all(&draft).map_err(disk_error("remove", &draft))?;
        }
        if has_files(&self.dir) {
            RealDisk.create_dir_all(&draft.join(OLD)).map_err(disk_error("create", &draft))?;
        }
        RealDisk.create_dir_all(&draft.join(NEW)).map_err(disk_error("create", &draft))?;
        Ok(draft.join(NEW))
    }

    /// Returns where the old files are kept, if there were any.
    pub fn commit(self) -> Result<Option<PathBuf>, Error> {
        rename(&self.dir.join(DRAFT), &self.dir.join(COMMITTED))?;
        self.finish()
    }

    fn finish(&self) -> Result<Option<PathBuf>, Error> {
        let mut kept = None;
        while is_being_replaced(&self.dir) {
            kept = self.step()?.or(kept);
        }
        Ok(kept)
    }

    /// Takes the step that follows from what is on disk. The one that keeps the old files returns their path.
    fn step(&self) -> Result<Option<PathBuf>, Error> {
        let committed = self.dir.join(COMMITTED);
        let old = committed.join(OLD);
        let new = committed.join(NEW);
        if old.try_exists().map_err(disk_error("read", &old))? {
            match store_entries(&self.dir)?.first() {
                Some(name) => rename(&self.dir.join(name), &old.join(name))?,
                None => return self.keep(&old).map(Some),
            }
        } else if let Some(name) = store_entries(&new)?.first() {
            rename(&new.join(name), &self.dir.join(name))?;
        } else {
            fs::remove_dir_all(&committed).map_err(disk_error("remove", &committed))?;
            RealDisk.sync_dir(&self.dir).map_err(disk_error("sync", &self.dir))?;
        }
        Ok(None)
    }

    /// Keeps the old files beside the directory, or inside it if it is on another mount.
    fn keep(&self, old: &Path) -> Result<PathBuf, Error> {
        let mut unused_names = (unix_millis()..u64::MAX).map(|time| format!("{KEPT_PREFIX}{time}"));
        let name = unused_names.find(|name| !self.dir.with_file_name(name).exists() && !self.dir.join(name).exists());
        let name = name.expect("a directory has fewer entries than there are numbers");
        let beside = self.dir.with_file_name(&name);
        let inside = self.dir.join(&name);
        match rename(old, &beside) {
            Err(Error::Disk { kind: ErrorKind::CrossesDevices, .. }) => rename(old, &inside).map(|()| inside),
            renamed => renamed.map(|()| beside),
        }
    }
}

impl Drop for LockedDir {
    fn drop(&mut self) {
        // The next draft removes what is left.
        let _ = fs::remove_dir_all(self.dir.join(DRAFT));
    }
}

fn store_entries(dir: &Path) -> Result<Vec<OsString>, Error> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(disk_error("list", dir))?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry.map_err(disk_error("list", dir))?.file_name();
        if !name.to_str().is_some_and(|name| FIXED_ENTRIES.contains(&name) || name.starts_with(KEPT_PREFIX)) {
            names.push(name);
        }
    }
    Ok(names)
}

fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    RealDisk.rename(from, to).map_err(disk_error("rename", from))?;
    for parent in [to, from].into_iter().filter_map(Path::parent) {
        RealDisk.sync_dir(parent).map_err(disk_error("sync", parent))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(dir: &Path, names: [&str; 2], content: &str) {
        for name in names {
            fs::write(dir.join(name), content).unwrap();
        }
    }

    fn contents(dir: &Path) -> Vec<String> {
        store_entries(dir).unwrap().iter().map(|name| fs::read_to_string(dir.join(name)).unwrap()).collect()
    }

    #[test]
    fn replacement_survives_a_crash_after_any_step() {
        for steps in 0..=6 {
            let root = tempfile::tempdir().unwrap();
            let dir = root.path().join("store");
            fs::create_dir(&dir).unwrap();
            write(&dir, ["log", "member"], "old");
            let locked = LockedDir::lock(&dir).unwrap();
            write(&locked.create_draft().unwrap(), ["log", "snapshot"], "new");
            assert_eq!(contents(&dir), ["old", "old"]);
            rename(&dir.join(DRAFT), &dir.join(COMMITTED)).unwrap();
            for _ in 0..steps {
                assert!(crate::store_exists(&dir), "a server must not take it for a first start");
                locked.step().unwrap();
            }
            drop(locked);

            finish_replacement(&dir).unwrap();
            assert_eq!(contents(&dir), ["new", "new"], "after {steps} steps");
            let mut siblings = fs::read_dir(root.path()).unwrap().map(|entry| entry.unwrap().path());
            assert_eq!(contents(&siblings.find(|path| *path != dir).unwrap()), ["old", "old"]);
        }
    }

    #[test]
    fn set_aside_leaves_the_link_and_lost_and_found() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("store");
        fs::create_dir_all(root.path().join("disk/lost+found")).unwrap();
        std::os::unix::fs::symlink("disk", &dir).unwrap();
        for content in ["first", "second"] {
            assert!(!has_files(&dir));
            write(&dir, ["log", "member"], content);
            assert_eq!(contents(&set_aside(&dir).unwrap()), [content, content]);
            assert!(dir.is_symlink() && dir.join("lost+found").exists());
        }
    }
}
