//! Removes what a failed first start or restore has created, and nothing else.
//!
//! Invariant: only paths that were absent when tracking began are removed, and outside the store, the settings,
//! the node's keys and an unfinished clone, no directory that holds a file is removed as a whole.

use std::{
    collections::BTreeSet,
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
};

use reporting::{Context, Result, bail};
use utils::{
    KeyFile,
    lock_file::{self, LockedFile},
};

use crate::data_dir::{ADDRESS_FILE, CREDENTIAL_FILES, LAST_MEMBER_FILE};

/// Directories that a node creates in its data directory, besides `agent`.
const NODE_DIRS: [&str; 2] = ["containers", "images"];
/// The lock of an agent's run directory.
const RUN_DIR_LOCK: &str = "agent.lock";
/// The extension of the lock file next to a directory. It cannot be inside, because a restore needs an empty store.
const LOCK_EXTENSION: &str = "first-start";

/// Rolls back when dropped, unless it was committed.
#[derive(Default)]
#[must_use]
pub struct Rollback {
    /// Undone in reverse order.
    tracked: Vec<Tracked>,
}

enum Tracked {
    File(PathBuf),
    /// Excludes a concurrent first start, whose files would be mistaken for this one's. Always removed.
    Lock(PathBuf, LockedFile),
    /// Removed if it is empty.
    Parent(PathBuf),
    /// Removed if it holds nothing but directories.
    Tree(PathBuf),
    /// The entries of `dir` that are not in `before`. A new subdirectory that holds files is removed only if
    /// `is_recursive`.
    Entries {
        dir: PathBuf,
        before: BTreeSet<PathBuf>,
        is_recursive: bool,
    },
}

impl Rollback {
    /// Tracks a server's files, unless `data_dir` already has a store.
    pub fn track_server(&mut self, data_dir: &Path) -> Result<()> {
        let store = data_dir.join("store");
        if !self.lock_if(&store, || !store::store_exists(&store))? {
            return Ok(());
        }
        self.track_entries(&store, true)?;
        self.track_entries(&data_dir.join("tls"), false)?;
        self.track_entries(&data_dir.join("tls/settings"), true)?;
        self.track_tree(&data_dir.join("manifests"));
        self.track_entries(&data_dir.join("history"), false)?;
        self.track_entries(&data_dir.join(api::cluster_api::trash::DIRECTORY), false)?;
        for name in CREDENTIAL_FILES.into_iter().chain([ADDRESS_FILE, LAST_MEMBER_FILE]) {
            self.track_file(&data_dir.join(name));
        }
        Ok(())
    }

    /// Keeps a server without a store from starting, until the result is dropped.
    pub fn exclude_first_start(data_dir: &Path) -> Result<Rollback> {
        let mut rollback = Rollback::default();
        rollback.lock_if(&data_dir.join("store"), || true)?;
        Ok(rollback)
    }

    /// Tracks a node's files, unless it has already joined a cluster.
    pub fn track_node(&mut self, config: &node::Config) -> Result<()> {
        let (data_dir, agent_dir) = (&config.data_dir, host::paths::Paths::new(&config.data_dir).agent_dir());
        if !self.lock_if(&agent_dir, || !has_joined(data_dir))? {
            return Ok(());
        }
        // Before the links, which are only removed while they lead to a file.
        self.track_tree(&data_dir.join(KeyFile::DIR));
        self.track_entries(&data_dir.join(KeyFile::NODE_DIR), true)?;
        self.track_entries(&agent_dir, false)?;
        self.track_entries(&host::paths::Paths::hollow(data_dir), false)?;
        for name in NODE_DIRS {
            self.track_tree(&data_dir.join(name));
        }
        self.track_tree(&config.run_dir);
        self.track_file(&config.run_dir.join(RUN_DIR_LOCK));
        Ok(())
    }

    /// Tracks all that is added to `dir`. Commit before a node starts, which may mount other files there.
    pub fn track_contents(&mut self, dir: &Path) -> Result<()> {
        self.track_entries(dir, true)
    }

    /// Tracks a file, unless it exists.
    pub fn track_file(&mut self, path: &Path) {
        if is_absent(path) {
            self.tracked.push(Tracked::File(path.to_owned()));
        }
    }

    /// Keeps everything that was created, except the directories that `lock_if` created, if they stayed empty.
    pub fn commit(&mut self) {
        self.tracked.retain(|tracked| matches!(tracked, Tracked::Parent(_) | Tracked::Lock(..)));
        self.undo();
    }

    /// Creates and locks `dir` for a first start. Returns whether it is still a first start once the lock is held.
    fn lock_if(&mut self, dir: &Path, is_first: impl Fn() -> bool) -> Result<bool> {
        if !is_first() {
            return Ok(false);
        }
        let tracked_count = self.tracked.len();
        let is_new = is_absent(dir);
        self.track_parents(dir);
        apiserver::create_private_dir(dir)?;
        let path = dir.with_extension(LOCK_EXTENSION);
        let Some(lock) = lock_file::try_lock(&path).with_context(|| format!("lock {}", path.display()))? else {
            self.tracked.truncate(tracked_count);
            bail!("{} is in use by another process: stop it, or choose another --data-dir", dir.display());
        };
        // The lock file is removed after `dir`, and before the directory that holds both.
        self.tracked.insert(self.tracked.len() - usize::from(is_new), Tracked::Lock(path, lock));
        Ok(is_first())
    }

    /// Tracks `dir` and its ancestors, as far as they are absent.
    fn track_parents(&mut self, dir: &Path) {
        let absent: Vec<&Path> = dir.ancestors().take_while(|dir| is_absent(dir)).collect();
        self.tracked.extend(absent.into_iter().rev().map(|dir| Tracked::Parent(dir.to_owned())));
    }

    /// Tracks a directory, unless it exists. It is removed if it holds nothing but directories.
    pub fn track_tree(&mut self, dir: &Path) {
        if is_absent(dir) {
            self.tracked.push(Tracked::Tree(dir.to_owned()));
        }
    }

    fn track_entries(&mut self, dir: &Path, is_recursive: bool) -> Result<()> {
        self.track_tree(dir);
        let before = entries(dir).with_context(|| format!("list {}", dir.display()))?;
        self.tracked.push(Tracked::Entries { dir: dir.to_owned(), before, is_recursive });
        Ok(())
    }

    /// Best effort: the error to report is the one that ended the start.
    fn undo(&mut self) {
        while let Some(tracked) = self.tracked.pop() {
            match tracked {
                Tracked::File(path) => remove_unlocked(&path),
                Tracked::Lock(path, _held) => drop(fs::remove_file(path)),
                Tracked::Parent(dir) => drop(fs::remove_dir(dir)),
                Tracked::Tree(dir) => prune(&dir),
                Tracked::Entries { dir, before, is_recursive } => {
                    for path in entries(&dir).unwrap_or_default().difference(&before) {
                        match (is_dir(path), is_recursive) {
                            (true, true) => drop(fs::remove_dir_all(path)),
                            (true, false) => prune(path),
                            (false, _) => remove_unlocked(path),
                        }
                    }
                }
            }
        }
    }
}

impl Drop for Rollback {
    fn drop(&mut self) {
        self.undo();
    }
}

/// Whether the node in `data_dir` has joined a cluster. One whose identity cannot be read may have.
pub fn has_joined(data_dir: &Path) -> bool {
    !matches!(node::registration::bootstrap::stored_node_name(data_dir), Ok(None))
}

fn is_absent(path: &Path) -> bool {
    fs::symlink_metadata(path).is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}

/// Does not follow a symbolic link.
fn is_dir(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

fn entries(dir: &Path) -> std::io::Result<BTreeSet<PathBuf>> {
    if is_absent(dir) {
        return Ok(BTreeSet::new());
    }
    fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}

/// Removes a regular file, unless another process uses it as a lock.
fn remove_unlocked(path: &Path) {
    if path.is_file()
        && let Ok(file) = File::open(path)
        && !matches!(file.try_lock(), Err(TryLockError::WouldBlock))
    {
        let _ = fs::remove_file(path);
    }
}

/// Removes the directories in and including `dir` that hold no file.
fn prune(dir: &Path) {
    if is_dir(dir) {
        for path in entries(dir).unwrap_or_default() {
            prune(&path);
        }
        let _ = fs::remove_dir(dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(root: &Path, files: &[&str]) {
        for path in files.iter().map(|file| root.join(file)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
    }

    fn track(data_dir: &Path) -> Result<Rollback> {
        let mut rollback = Rollback::default();
        rollback.track_server(data_dir)?;
        let (data_dir, run_dir) = (data_dir.to_owned(), data_dir.join("run"));
        rollback.track_node(&node::Config { data_dir, run_dir, ..node::Config::default() })?;
        Ok(rollback)
    }

    const CREATED: [&str; 6] = [
        "store/log/1.log",
        "tls/server.crt",
        "tls/settings/files/registries",
        "token",
        "agent/secret",
        "run/agent.lock",
    ];

    #[test]
    fn removes_a_data_directory_that_it_created() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("lib/minik8s");
        let rollback = track(&data_dir).unwrap();
        create(&data_dir, &CREATED);
        KeyFile::of_node(&data_dir, "agent/secret").adopt().unwrap();
        KeyFile::new(&data_dir, "token").adopt().unwrap();
        assert!(track(&data_dir).is_err(), "a concurrent first start is refused");
        assert!(CREATED.iter().all(|file| data_dir.join(file).exists()));
        drop(rollback);
        assert!(entries(root.path()).unwrap().is_empty());
    }

    #[test]
    fn keeps_files_that_it_did_not_create() {
        let root = tempfile::tempdir().unwrap();
        let before = ["tls/ca.crt", "store/notes", "server-token", "agent/storage/pvc-1/data"];
        let created_by_others = ["manifests/app.yaml", "agent/images/app.tar", "notes"];
        create(root.path(), &before);
        let rollback = track(root.path()).unwrap();
        create(root.path(), &created_by_others);
        create(root.path(), &CREATED);
        drop(rollback);
        assert!(before.iter().chain(&created_by_others).all(|file| root.path().join(file).exists()));
        assert!(!CREATED.iter().any(|file| root.path().join(file).exists()));
    }

    #[test]
    fn reader_of_the_directories_cannot_block_a_first_start() {
        let root = tempfile::tempdir().unwrap();
        let dirs = ["agent", "store"].map(|name| root.path().join(name));
        let _readers = dirs.each_ref().map(|dir| {
            fs::create_dir(dir).unwrap();
            let reader = File::open(dir).unwrap();
            reader.lock().unwrap();
            reader
        });
        track(root.path()).unwrap().commit();
        assert_eq!(entries(root.path()).unwrap(), BTreeSet::from(dirs), "no lock file is left");
    }

    #[test]
    fn commit_keeps_everything() {
        let root = tempfile::tempdir().unwrap();
        let mut rollback = track(root.path()).unwrap();
        create(root.path(), &CREATED);
        rollback.commit();
        drop(rollback);
        assert!(CREATED.iter().all(|file| root.path().join(file).exists()));
    }
}
