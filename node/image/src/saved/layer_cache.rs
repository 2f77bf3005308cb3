//! The unpacked layers in the machine's image cache: `unpacked/<blob digest>/` has `tree/` and `summary.json`.
//!
//! A clone gets hard links, so it does not depend on the cache. Each use compares the tree with its summary, so an
//! entry may be deleted at any time, also in part, and needs no fsync. Locks only save work. Everything blocks.

use std::{
    cmp::Reverse,
    fs::{self, File},
    hash::{DefaultHasher, Hash, Hasher},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use files::{
    Kind,
    tree::Inode,
    tree_writer::TreeWriter,
    walk::{Found, Walk},
};
use host::util::fs_tree;
use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use crate::{
    opaque_attribute,
    store::{list_dir, remove_tree},
};

const TREE_DIR: &str = "tree";
/// Written last.
const SUMMARY_FILE: &str = "summary.json";
/// The default of `--image-cache-size`. The layers of existing clones take no extra space.
const MAX_BYTES: u64 = 10 << 30;
/// How long a clone waits for another, which may be suspended, before it unpacks the layer itself.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Programs such as cron and Postfix refuse files here that have several links.
const COPIED_DIRS: [&str; 2] = ["etc", "var/spool"];

#[derive(Clone)]
pub(crate) struct LayerCache {
    pub dir: PathBuf,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Summary {
    bytes: u64,
    /// Of the names and attributes of all files. It also differs under another ID map.
    fingerprint: u64,
}

impl LayerCache {
    /// Creates `dest` from the cache, or else with `unpack`, which must verify `digest`.
    pub fn link_or_unpack(&self, digest: &str, dest: &Path, unpack: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let entry = self.dir.join(digest.trim_start_matches("sha256:"));
        let mut lock = wait_for_lock(&entry);
        if let Some(expected) = read_summary(&entry) {
            drop(lock);
            let _ = File::open(&entry).and_then(|dir| dir.set_modified(SystemTime::now()));
            if link_tree(&entry.join(TREE_DIR), dest).is_ok_and(|summary| summary == expected) {
                return Ok(());
            }
            fs_tree::remove(dest)?;
            lock = try_lock(&entry).ok();
        }
        unpack()?;
        if lock.is_some()
            && let Err(error) = fill(&entry, dest)
        {
            tracing::debug!(%error, digest, "failed to add an unpacked layer to the image cache");
        }
        Ok(())
    }

    /// Removes unfinished entries, and the least recently used ones beyond the limit.
    pub fn trim(&self) {
        self.trim_to(MAX_BYTES);
    }

    pub fn trim_to(&self, max_bytes: u64) {
        let mut entries = list_dir(&self.dir).unwrap_or_default();
        entries.sort_by_cached_key(|entry| Reverse(fs::metadata(entry).and_then(|meta| meta.modified()).ok()));
        let mut total: u64 = 0;
        for entry in entries {
            let Ok(_lock) = try_lock(&entry) else { continue };
            let summary = read_summary(&entry);
            total = total.saturating_add(summary.as_ref().map_or(0, |summary| summary.bytes));
            if summary.is_none() || total > max_bytes {
                remove_tree(&entry);
            }
        }
    }
}

/// Creates an entry's directory, and waits until no other clone fills it.
fn wait_for_lock(entry: &Path) -> Option<Flock<File>> {
    let _ = fs::create_dir(entry);
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match try_lock(entry) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && Instant::now() < deadline => {
                std::thread::sleep(LOCK_RETRY_INTERVAL);
            }
            result => return result.ok(),
        }
    }
}

fn try_lock(entry: &Path) -> io::Result<Flock<File>> {
    Flock::lock(File::open(entry)?, FlockArg::LockExclusiveNonblock).map_err(|(_, error)| error.into())
}

fn read_summary(entry: &Path) -> Option<Summary> {
    serde_json::from_slice(&fs::read(entry.join(SUMMARY_FILE)).ok()?).ok()
}

fn fill(entry: &Path, layer: &Path) -> io::Result<()> {
    fs_tree::clear(entry)?;
    let summary = link_tree(layer, &entry.join(TREE_DIR))?;
    fs::write(entry.join(SUMMARY_FILE), serde_json::to_vec(&summary)?)
}

/// Creates `dest` with the directories of `source`, and hard links to its other files.
fn link_tree(source: &Path, dest: &Path) -> io::Result<Summary> {
    let root = Inode::root(source)?;
    fs::create_dir(dest)?;
    let mut writer = TreeWriter::new(dest)?;
    let mut walk = Walk::new(Path::new(""));
    let mut bytes = 0;
    let mut hasher = DefaultHasher::new();
    opaque_attribute().hash(&mut hasher);
    while let Some(path) = walk.next_path() {
        let Found { entry, inode, meta } = walk.visit(&root, &path)?.ok_or(io::ErrorKind::NotFound)?;
        let size = if meta.is_file() { meta.len() } else { 0 };
        (&entry.path, meta.mode(), entry.uid, entry.gid, entry.mtime, size, &entry.xattrs).hash(&mut hasher);
        if !matches!(entry.kind, Kind::HardLink(_)) {
            bytes += size;
        }
        let is_copied = meta.is_file() && COPIED_DIRS.iter().any(|dir| path.starts_with(dir));
        if is_copied || matches!(entry.kind, Kind::Directory | Kind::HardLink(_)) {
            writer.add(&entry, |to| io::copy(&mut File::open(inode.path())?, &mut File::create_new(to)?).map(drop))?;
        } else {
            fs::hard_link(source.join(&path), dest.join(&path))?;
        }
    }
    writer.finish()?;
    Ok(Summary { bytes, fingerprint: hasher.finish() })
}
