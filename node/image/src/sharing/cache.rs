//! The machine-wide cache of public images: `sha256/` (layers, manifests and configs), `references/` (the digest that
//! a name last had at an endpoint), `unpacked/` (the layers of clones) and `locks/`.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
    time::Duration,
};

use host::util::blocking::in_place;
use nix::fcntl::{Flock, FlockArg};

use super::{blob_dir::BlobDir, warn_on_failure};
use crate::{Endpoint, import::bytes_digest, registry_config::is_loopback, saved::LayerCache};

/// Room for 4096 names.
const MAX_REFERENCE_BYTES: u64 = 16 << 20;
/// How long a node waits for another node's download of a layer before it starts its own.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// A blocking `flock` could not be cancelled with its pull.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Digest digits in a lock's name. Lock files are never removed, so this bounds their number.
const LOCK_NAME_LEN: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheSettings {
    pub dir: PathBuf,
    pub max_bytes: u64,
}

#[derive(Clone)]
pub struct ImageCache {
    pub(super) blobs: BlobDir,
    references: BlobDir,
    pub(crate) unpacked: LayerCache,
    locks: PathBuf,
}

impl ImageCache {
    /// Creates the cache if necessary. Refuses one that another user can change, since a name cannot be verified.
    pub fn open(CacheSettings { dir, max_bytes }: &CacheSettings) -> io::Result<ImageCache> {
        let [blobs, references, unpacked, locks] =
            ["sha256", "references", "unpacked", "locks"].map(|name| dir.join(name));
        for path in [dir, &blobs, &references, &unpacked, &locks] {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
            let meta = fs::metadata(path)?;
            if meta.uid() != nix::unistd::geteuid().as_raw() || meta.mode() & 0o022 != 0 {
                let message = "the directory and its contents must be owned by this user and writable by no other";
                return Err(io::Error::other(message));
            }
            if path != dir {
                host::paths::create_private_dir(path)?;
            }
        }
        let blobs = BlobDir { dir: blobs, max_bytes: *max_bytes };
        blobs.trim();
        let references = BlobDir { dir: references, max_bytes: MAX_REFERENCE_BYTES };
        Ok(ImageCache { blobs, references, unpacked: LayerCache { dir: unpacked }, locks })
    }

    /// Records a public image's manifests and config, as (digest, bytes). The first is the one that `selector` names.
    pub fn record(&self, endpoint: &Endpoint, selector: &str, documents: &[(String, Vec<u8>)]) {
        // A loopback address is another registry for each cluster.
        let Some((top, _)) = documents.first().filter(|_| !is_loopback(&endpoint.host)) else { return };
        let written = documents.iter().try_for_each(|(digest, bytes)| self.blobs.write(digest, bytes));
        let written = written.and_then(|()| self.references.write(&reference_key(endpoint, selector), top.as_bytes()));
        warn_on_failure(written, &self.blobs.dir);
    }

    /// Returns the digest that a tag or digest had when it was last pulled from `endpoint`.
    pub fn resolve(&self, endpoint: &Endpoint, selector: &str) -> Option<String> {
        String::from_utf8(self.references.read(&reference_key(endpoint, selector))?).ok()
    }

    /// Returns a verified manifest or config.
    pub fn document(&self, digest: &str) -> Option<Vec<u8>> {
        self.blobs.read(digest).filter(|bytes| bytes_digest(bytes) == digest)
    }

    /// Waits until no other node of this machine downloads the layer. The lock only saves work, so it may fail.
    pub async fn lock_download(&self, digest: &str) -> Option<Flock<fs::File>> {
        let name = digest.strip_prefix("sha256:")?.get(..LOCK_NAME_LEN)?;
        let mut file = in_place(|| fs::File::create(self.locks.join(name))).ok()?;
        let acquire = async move {
            loop {
                match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                    Ok(lock) => return Some(lock),
                    Err((unlocked, nix::errno::Errno::EAGAIN)) => file = unlocked,
                    Err(_) => return None,
                }
                tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
            }
        };
        tokio::time::timeout(LOCK_TIMEOUT, acquire).await.ok()?
    }

    /// Empties the cache if it is on the same file system as `path`.
    pub fn clear_if_on_disk_of(&self, path: &Path) {
        if self.is_on_disk_of(path) {
            self.blobs.retain(|_| false);
            self.unpacked.trim_to(0);
        }
    }

    pub fn is_on_disk_of(&self, path: &Path) -> bool {
        let device = |path: &Path| fs::metadata(path).ok().map(|meta| meta.dev());
        device(path) == device(&self.blobs.dir)
    }
}

/// Includes the endpoint and how it is verified, so that one cluster's mirror does not define names for another.
fn reference_key(endpoint: &Endpoint, selector: &str) -> String {
    let ca_file = endpoint.tls.ca_file.as_deref().map(Path::to_string_lossy);
    let key =
        serde_json::json!([endpoint.url(), endpoint.namespace, ca_file, endpoint.tls.insecure_skip_verify, selector]);
    bytes_digest(key.to_string().as_bytes())
}
