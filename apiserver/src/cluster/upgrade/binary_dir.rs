//! The directory in which a server keeps binaries.
//!
//! Invariant: a file that is named by a digest is complete and has that digest. No file is executable.

use std::{
    collections::BTreeSet,
    fmt, io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    time::Duration,
};

use api::cluster_api::upgrade::MAX_BINARY_BYTES;
use axum::body::Body;
use futures_util::{StreamExt, stream};
use http_body::Body as _;
use kinds::status::Status;
use ring::digest::{Context, SHA256};
use tokio::{
    fs,
    io::{AsyncWriteExt, BufWriter},
    sync::{Mutex, MutexGuard},
    time::timeout,
};
use utils::spawn_blocking;

use crate::util::{clock, random};

/// One binary per architecture, with room for more architectures.
pub const MAX_IN_USE: usize = 4;
/// Room for the binaries of the next upgrade.
const MAX_UNUSED: usize = MAX_IN_USE;
/// A transfer may take any time, but one that has stalled must not block the next.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Large enough to amortize the switch to a blocking thread.
const CHUNK_BYTES: usize = 128 << 10;

/// A SHA-256 digest in hexadecimal, and so a safe file name.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest(String);

impl Digest {
    pub fn parse(text: &str) -> Result<Digest, Status> {
        if text.len() == 2 * SHA256.output_len() && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
            return Ok(Digest(text.to_owned()));
        }
        Err(Status::bad_request(format!("{text:?} is not a SHA-256 digest in lower-case hexadecimal")))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

pub struct BinaryDir {
    path: PathBuf,
    /// One file is written at a time. That bounds the disk use, and lets concurrent requests share one fetch.
    write_lock: Mutex<()>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct UnusedFile {
    age_seconds: u64,
    path: PathBuf,
}

impl BinaryDir {
    pub fn new(data_dir: &Path) -> BinaryDir {
        BinaryDir { path: data_dir.join("upgrade-binaries"), write_lock: Mutex::default() }
    }

    pub async fn lock(&self) -> Writer<'_> {
        Writer { dir: self, _guard: self.write_lock.lock().await }
    }

    /// Returns `None` if the binary is missing.
    pub async fn size(&self, digest: &Digest) -> Option<u64> {
        Some(fs::metadata(self.file(digest)).await.ok()?.len())
    }

    /// Opens the file for each chunk, so that slow clients hold no file descriptors.
    pub fn read(&self, digest: &Digest, size: u64) -> Body {
        let path = self.file(digest);
        Body::from_stream(stream::iter((0..size).step_by(CHUNK_BYTES)).then(move |offset| {
            let path = path.clone();
            let read = move || -> io::Result<Vec<u8>> {
                let mut chunk = vec![0; (size - offset).min(CHUNK_BYTES as u64) as usize];
                std::fs::File::open(path)?.read_exact_at(&mut chunk, offset)?;
                Ok(chunk)
            };
            async move { spawn_blocking(read).await.map_err(io::Error::other)? }
        }))
    }

    pub async fn remove(&self, digest: &Digest) {
        remove_file(&self.file(digest)).await;
    }

    /// Deletes the unused files that are older than `lifetime`, including what a crash has left.
    pub async fn expire(&self, in_use: &BTreeSet<Digest>, lifetime: Duration) {
        for file in self.unused(in_use).await {
            if file.age_seconds > lifetime.as_secs() {
                remove_file(&file.path).await;
            }
        }
    }

    /// Newest first.
    async fn unused(&self, in_use: &BTreeSet<Digest>) -> BTreeSet<UnusedFile> {
        let mut files = BTreeSet::new();
        let Ok(mut entries) = fs::read_dir(&self.path).await else { return files };
        let now = clock::seconds();
        while let Ok(Some(entry)) = entries.next_entry().await {
            if in_use.iter().all(|digest| self.file(digest) != entry.path())
                && let Ok(metadata) = entry.metadata().await
            {
                files.insert(UnusedFile { age_seconds: now.abs_diff(metadata.mtime()), path: entry.path() });
            }
        }
        files
    }

    fn file(&self, digest: &Digest) -> PathBuf {
        self.path.join(&digest.0)
    }
}

pub struct Writer<'a> {
    dir: &'a BinaryDir,
    _guard: MutexGuard<'a, ()>,
}

impl Writer<'_> {
    /// Stores `body` if it has `digest`. Makes room by deleting the oldest unused files.
    pub async fn save(&self, digest: &Digest, body: Body, in_use: &BTreeSet<Digest>) -> Result<(), Status> {
        check_size(body.size_hint().lower())?;
        let dir = &self.dir.path;
        let failed = |error: io::Error| Status::internal(format!("cannot write to {}: {error}", dir.display()));
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).await.map_err(failed)?;
        for file in self.dir.unused(in_use).await.into_iter().skip(MAX_UNUSED - 1) {
            remove_file(&file.path).await;
        }
        let partial = PartialFile(dir.join(format!("{:016x}.partial", random::number())));
        let mut file = BufWriter::with_capacity(CHUNK_BYTES, fs::File::create_new(&partial.0).await.map_err(failed)?);
        let mut hash = Context::new(&SHA256);
        let mut size = 0;
        let mut chunks = body.into_data_stream();
        let stalled = |_| Status::timeout("the transfer of the binary has stalled", 1);
        while let Some(chunk) = timeout(IDLE_TIMEOUT, chunks.next()).await.map_err(stalled)? {
            let chunk = chunk.map_err(|error| Status::bad_request(format!("failed to receive the binary: {error}")))?;
            size += chunk.len() as u64;
            check_size(size)?;
            hash.update(&chunk);
            file.write_all(&chunk).await.map_err(failed)?;
        }
        if hex::encode(hash.finish()) != digest.0 {
            return Err(Status::bad_request(format!(
                "the binary of {size} bytes does not match its checksum {digest}"
            )));
        }
        file.flush().await.map_err(failed)?;
        file.get_ref().sync_all().await.map_err(failed)?;
        fs::rename(&partial.0, self.dir.file(digest)).await.map_err(failed)
    }
}

/// Deleted on drop, and so also when the client disconnects.
struct PartialFile(PathBuf);

impl Drop for PartialFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

fn check_size(size: u64) -> Result<(), Status> {
    if size > MAX_BINARY_BYTES { Err(Status::request_entity_too_large(MAX_BINARY_BYTES as usize)) } else { Ok(()) }
}

async fn remove_file(path: &Path) {
    if let Err(error) = fs::remove_file(path).await
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, path = %path.display(), "failed to delete an unused binary");
    }
}
