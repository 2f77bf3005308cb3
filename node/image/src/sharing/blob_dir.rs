//! A directory of files that are named by a digest, with least-recently-used eviction.
//!
//! Processes share it without locks: a file appears by a link or a rename, and is never changed. Nothing is synced,
//! because readers verify what they read.

use std::{
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    time::SystemTime,
};

use digest_io::IoWrapper;
use sha2::{Digest, Sha256};

use crate::{
    is_digest,
    registry::MAX_DOCUMENT_BYTES,
    size_limits::Budget,
    store::{TempEntry, file_name_of, run_blocking},
};

/// The least that a file counts for, which also bounds the number of files.
const BLOCK_BYTES: u64 = 4096;

#[derive(Clone, Debug)]
pub(crate) struct BlobDir {
    pub dir: PathBuf,
    pub max_bytes: u64,
}

impl BlobDir {
    /// Opens a file, unverified, and marks it as recently used.
    pub fn open(&self, digest: &str) -> io::Result<fs::File> {
        let file = fs::File::open(self.path(digest)?)?;
        let _ = file.set_modified(SystemTime::now());
        Ok(file)
    }

    /// Reads a small file, unverified.
    pub fn read(&self, digest: &str) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open(digest).ok()?.take(MAX_DOCUMENT_BYTES).read_to_end(&mut bytes).ok()?;
        Some(bytes)
    }

    /// Links or copies a blob to `target`. Returns `false` if it is missing or corrupt, and removes a corrupt one.
    pub async fn copy_verified(self, digest: &str, target: &Path) -> bool {
        let (digest, target) = (digest.to_owned(), target.to_owned());
        let copy = move || -> io::Result<()> {
            let (path, mut hash) = (self.path(&digest)?, IoWrapper(Sha256::new()));
            io::copy(&mut self.open(&digest)?, &mut hash)?;
            if format!("sha256:{}", hex::encode(hash.0.finalize())) != digest {
                tracing::warn!(path = %path.display(), "removing a blob that does not match its digest");
                fs::remove_file(&path)?;
                return Err(io::ErrorKind::InvalidData.into());
            }
            link_or_copy(&path, &target)
        };
        run_blocking(move || Ok(copy().is_ok())).await.unwrap_or(false)
    }

    /// Adds a verified file, unless it alone exceeds the limit. The caller must not write to it afterwards.
    pub fn insert(&self, digest: &str, source: &Path) -> io::Result<()> {
        if self.path(digest)?.exists() || fs::metadata(source)?.len() > self.max_bytes {
            return Ok(());
        }
        self.publish(digest, |draft| link_or_copy(source, draft))
    }

    /// Adds or replaces a small file.
    pub fn write(&self, digest: &str, bytes: &[u8]) -> io::Result<()> {
        self.publish(digest, |draft| fs::write(draft, bytes))
    }

    /// Removes the files whose hexadecimal digest `keep` rejects. Returns their size.
    pub fn retain(&self, keep: impl Fn(&str) -> bool) -> u64 {
        let unwanted = self.files().into_iter().filter(|(path, _)| !keep(&file_name_of(path)));
        unwanted.filter(|(path, _)| fs::remove_file(path).is_ok()).map(|(_, meta)| meta.len()).sum()
    }

    /// Removes the least recently used files beyond the limit, including the drafts of processes that crashed.
    pub fn trim(&self) {
        let mut files = self.files();
        files.sort_by_key(|(_, meta)| std::cmp::Reverse(meta.modified().ok()));
        let mut total = 0;
        for (path, meta) in files {
            total += meta.len().max(BLOCK_BYTES);
            if total > self.max_bytes {
                let _ = fs::remove_file(path);
            }
        }
    }

    fn publish(&self, digest: &str, fill: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let path = self.path(digest)?;
        host::paths::create_private_dir(&self.dir)?;
        // A PID would not be unique among containers that share the directory.
        let unique = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
        let draft = TempEntry(path.with_extension(unique.trim()));
        fill(&draft.0)?;
        fs::rename(&draft.0, path)?;
        self.trim();
        Ok(())
    }

    fn files(&self) -> Vec<(PathBuf, fs::Metadata)> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?))).collect()
    }

    fn path(&self, digest: &str) -> io::Result<PathBuf> {
        let name = digest.strip_prefix("sha256:").filter(|_| is_digest(digest));
        Ok(self.dir.join(name.ok_or(io::ErrorKind::InvalidInput)?))
    }
}

fn link_or_copy(source: &Path, target: &Path) -> io::Result<()> {
    if fs::hard_link(source, target).is_ok() {
        return Ok(());
    }
    let size = fs::metadata(source)?.len();
    Budget::of_image(size, target.parent().unwrap_or(target)).disk_guard().check(size).map_err(io::Error::other)?;
    fs::copy(source, target).map(drop)
}
