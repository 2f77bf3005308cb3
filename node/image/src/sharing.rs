//! Sources of image content other than registries.
//!
//! - `blob_dir`: a bounded directory of blobs
//! - `cache`: the cache that the nodes of one machine share
//! - `peers`: downloads from other nodes
//! - `cluster_import`: archives that an administrator imports on all nodes; `restored`: those from a backup
//!
//! Invariant: bytes that were downloaded with credentials are never shared, so no source here can reveal a private
//! layer, whichever manifest names its digest.
//!
//! Invariant: a peer never says what a name refers to. It only supplies bytes for a digest, and they are verified.

mod blob_dir;
mod cache;
mod cluster_import;
mod peers;
mod restored;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use self::blob_dir::BlobDir;
use super::{ImageStore, store::run_blocking};
pub use cache::CacheSettings;
pub use cache::ImageCache;
pub use cluster_import::{ClusterImport, IMPORTS_CONFIG_MAP};
pub use peers::Peers;
pub use restored::imported_archives_dir;

const SHARED_DIR: &str = "shared";
/// Limits what a node keeps for its peers, for each [`BlobKind`].
const MAX_SHARED_BYTES: u64 = 10 << 30;

/// The sources that the agent's flags enable. The CLI has none.
#[derive(Default)]
pub struct Sharing {
    pub cache: Option<ImageCache>,
    pub peers: Option<Peers>,
}

/// The kinds are stored apart, so that a layer that a pod pulls cannot pass for an administrator's archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlobKind {
    Layer,
    Archive,
}

impl BlobKind {
    pub const ALL: [BlobKind; 2] = [BlobKind::Layer, BlobKind::Archive];

    /// The name of its directory, and its segment in the kubelet API's path.
    pub fn name(self) -> &'static str {
        match self {
            BlobKind::Layer => "layers",
            BlobKind::Archive => "archives",
        }
    }
}

impl ImageStore {
    /// Sets the sources. Only the first call has an effect.
    pub fn enable_sharing(&self, sharing: Sharing) {
        if self.inner.sharing.get_or_init(|| sharing).peers.is_none() {
            self.remove_shared_blobs();
        }
    }

    /// Opens a blob for another node.
    pub fn open_shared_blob(&self, kind: BlobKind, digest: &str) -> Option<fs::File> {
        self.peers()?;
        self.shared_blobs(kind).open(digest).ok()
    }

    /// Removes all that is kept for other nodes. No image depends on it.
    pub fn remove_shared_blobs(&self) {
        for kind in BlobKind::ALL {
            self.shared_blobs(kind).retain(|_| false);
        }
    }

    pub fn cache(&self) -> Option<&ImageCache> {
        self.inner.sharing.get()?.cache.as_ref()
    }

    pub(super) fn peers(&self) -> Option<&Peers> {
        self.inner.sharing.get()?.peers.as_ref()
    }

    pub(super) fn shared_blobs(&self, kind: BlobKind) -> BlobDir {
        BlobDir { dir: self.root().join(SHARED_DIR).join(kind.name()), max_bytes: MAX_SHARED_BYTES }
    }

    /// Puts a verified layer at `path`, from what the node keeps for its peers or from the machine's cache. Returns
    /// `false` if both lack it.
    pub(super) async fn copy_cached_layer(&self, digest: &str, path: &Path) -> bool {
        if self.shared_blobs(BlobKind::Layer).copy_verified(digest, path).await {
            return true;
        }
        match self.cache() {
            Some(cache) => cache.blobs.clone().copy_verified(digest, path).await,
            None => false,
        }
    }

    /// Offers a verified, public layer to other nodes and to the machine's cache.
    pub(super) async fn share_layer(&self, digest: String, path: PathBuf) {
        let for_peers = self.peers().map(|_| self.shared_blobs(BlobKind::Layer));
        let dirs = for_peers.into_iter().chain(self.cache().map(|cache| cache.blobs.clone()));
        let insert = move || {
            dirs.for_each(|dir| warn_on_failure(dir.insert(&digest, &path), &dir.dir));
            Ok(())
        };
        let _ = run_blocking(insert).await;
    }
}

/// A copy that cannot be kept fails neither a pull nor an import.
fn warn_on_failure(result: io::Result<()>, dir: &Path) {
    if let Err(error) = result {
        tracing::warn!(%error, dir = %dir.display(), "failed to keep image content for other nodes");
    }
}
