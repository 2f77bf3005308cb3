//! Imports on all nodes. `minik8s image import` uploads an archive to each node, and records its digest for each image
//! name in a ConfigMap. A node that missed the upload fetches the archive from a peer when a pod needs the image.
//!
//! Invariant: a name is bound only by an archive that contains it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use host::util::blocking::in_place;
use k8s_openapi::api::core::v1::ConfigMap;
use nix::fcntl::FlockArg;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::{
    io::AsyncWriteExt,
    time::{Instant, timeout},
};

use super::{BlobKind, Peers, warn_on_failure};
use crate::{
    Image, ImageError, ImageStore, Reference,
    import::{ImportOptions, import, import_error},
    size_limits::Budget,
    store::{TempEntry, run_blocking},
};

/// The namespace and name of the ConfigMap that has a [`ClusterImport`] for each image name. Every node may read it.
pub const IMPORTS_CONFIG_MAP: (&str, &str) = ("kube-system", "minik8s-imported-images");
/// The imports that this node has applied, by image name.
const STATE_FILE: &str = "imports.json";
/// A pod waits for the lookup, and must start without a server too.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long one lookup serves for images that are present.
const LOOKUP_TTL: Duration = Duration::from_secs(10);
/// Lets the replicas that start together share one failed download. Shorter than the first image pull backoff.
const LOST_ARCHIVE_TTL: Duration = Duration::from_secs(8);
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The archive's name in errors.
const ARCHIVE: &str = "archive";

/// One run of `minik8s image import`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterImport {
    /// The archive's digest.
    pub digest: String,
    pub size: u64,
    /// Higher for a later import.
    pub generation: u64,
}

impl ClusterImport {
    /// Returns the ConfigMap key for a normalized image name, which is not a valid key itself.
    pub fn key(image: &str) -> String {
        hex::encode(Sha256::digest(image))
    }
}

/// The ConfigMap's data, and when it was requested.
pub(super) type KnownImports = Mutex<Option<(Instant, BTreeMap<String, String>)>>;

impl ImageStore {
    /// Imports an archive that an administrator uploads.
    pub async fn import_upload(
        &self,
        upload: ClusterImport,
        body: &mut (impl Stream<Item = Result<Bytes, axum::Error>> + Unpin),
    ) -> Result<Vec<Image>, ImageError> {
        let failed = |message: String| import_error(ARCHIVE, message);
        let mut disk = Budget::of_image(upload.size, self.root()).disk_guard();
        disk.check(upload.size).map_err(failed)?;
        let archive = TempEntry(self.tmp_path("upload"));
        let mut file = tokio::fs::File::create(&archive.0).await.map_err(ImageError::io("create", &archive.0))?;
        let mut hash = Sha256::new();
        while let Ok(Some(Ok(chunk))) = timeout(UPLOAD_IDLE_TIMEOUT, body.next()).await {
            disk.charge(chunk.len() as u64).map_err(failed)?;
            hash.update(&chunk);
            file.write_all(&chunk).await.map_err(ImageError::io("write", &archive.0))?;
        }
        file.flush().await.map_err(ImageError::io("write", &archive.0))?;
        if format!("sha256:{}", hex::encode(hash.finalize())) != upload.digest {
            return Err(failed("the upload was interrupted, or the file changed during it".to_owned()));
        }
        let store = self.clone();
        run_blocking(move || store.apply_import(&upload, &archive, None)).await
    }

    /// Applies the latest cluster-wide import of an image, if this node missed it or no longer has the image.
    pub async fn fetch_imported(&self, name: &str) -> Result<(), ImageError> {
        let (Some(peers), Ok(reference)) = (self.peers(), Reference::parse(name)) else { return Ok(()) };
        self.fetch_by_name(peers, &reference).await?;
        // An import is recorded under the archive's name, which usually has no digest.
        if reference.tag.is_some() && reference.digest.is_some() && in_place(|| self.get(name)).is_none() {
            self.fetch_by_name(peers, &Reference { digest: None, ..reference }).await?;
        }
        Ok(())
    }

    async fn fetch_by_name(&self, peers: &Peers, reference: &Reference) -> Result<(), ImageError> {
        let name = reference.to_string();
        let max_age = if in_place(|| self.get(&name)).is_some() { LOOKUP_TTL } else { Duration::ZERO };
        let Some(latest) = latest_import(peers, &name, max_age).await else { return Ok(()) };
        let _download = self.inner.layer_locks.acquire(&latest.digest).await;
        if !in_place(|| self.needs_import(&name, &latest)) {
            return Ok(());
        }
        let lost =
            || import_error(&name, "no reachable node has its archive; run `minik8s image import` again".to_owned());
        peers.lost_archives.lock().retain(|_, time| time.elapsed() < LOST_ARCHIVE_TTL);
        if peers.lost_archives.lock().contains_key(&latest.digest) {
            return Err(lost());
        }
        let archive = TempEntry(self.tmp_path("archive"));
        if !self.shared_blobs(BlobKind::Archive).copy_verified(&latest.digest, &archive.0).await
            && !peers.download(reference, BlobKind::Archive, &latest.digest, latest.size, &archive.0).await
        {
            peers.lost_archives.lock().insert(latest.digest.clone(), Instant::now());
            return Err(lost());
        }
        let store = self.clone();
        // The archive's other names may have been imported again since.
        run_blocking(move || store.apply_import(&latest, &archive, Some(&name)).map(drop)).await
    }

    /// Removes the archives that supplied none of `images`. Returns their size.
    pub(crate) fn remove_unused_archives(&self, images: &[Image]) -> u64 {
        let applied = self.applied_imports();
        let imports = images.iter().filter_map(|image| applied.get(&image.reference));
        let used: BTreeSet<&str> = imports.filter_map(|import| import.digest.strip_prefix("sha256:")).collect();
        self.shared_blobs(BlobKind::Archive).retain(|name| used.contains(name))
    }

    /// An import replaces an image only once, so a later pull or local import of the same name stays.
    fn needs_import(&self, name: &str, latest: &ClusterImport) -> bool {
        self.applied_imports().get(name).is_none_or(|applied| {
            applied.generation < latest.generation || applied == latest && self.get(name).is_none()
        })
    }

    pub(super) fn apply_import(
        &self,
        record: &ClusterImport,
        archive: &TempEntry,
        only: Option<&str>,
    ) -> Result<Vec<Image>, ImageError> {
        let _lock = self.lock_file("imports.lock", FlockArg::LockExclusive)?;
        // A newer upload may have arrived during the download.
        if only.is_some_and(|name| !self.needs_import(name, record)) {
            return Ok(Vec::new());
        }
        let imported = import(self, &archive.0, &ImportOptions { name: ARCHIVE, only, bytes_read: Arc::default() })?;
        let (mut applied, images) = (self.applied_imports(), self.list()?);
        applied.extend(imported.iter().map(|image| (image.reference.clone(), record.clone())));
        applied.retain(|name, _| !name.is_empty() && images.iter().any(|image| image.reference == *name));
        self.write_applied_imports(&applied)?;
        self.remove_unused_archives(&images);
        if self.peers().is_some() {
            let archives = self.shared_blobs(BlobKind::Archive);
            warn_on_failure(archives.insert(&record.digest, &archive.0), &archives.dir);
        }
        Ok(imported)
    }

    pub(crate) fn write_applied_imports(&self, applied: &BTreeMap<String, ClusterImport>) -> Result<(), ImageError> {
        self.write_file(&self.root().join(STATE_FILE), &serde_json::to_vec(applied).unwrap_or_default())
    }

    pub(crate) fn applied_imports(&self) -> BTreeMap<String, ClusterImport> {
        in_place(|| {
            serde_json::from_slice(&fs::read(self.root().join(STATE_FILE)).unwrap_or_default()).unwrap_or_default()
        })
    }
}

/// The ConfigMap is read on demand, so that a pull sees an import that has only just been recorded.
async fn latest_import(peers: &Peers, image: &str, max_age: Duration) -> Option<ClusterImport> {
    let is_fresh = peers.known_imports.lock().as_ref().is_some_and(|(time, _)| time.elapsed() < max_age);
    if !is_fresh {
        let (namespace, name) = IMPORTS_CONFIG_MAP;
        let response = timeout(LOOKUP_TIMEOUT, peers.client.get::<ConfigMap>(namespace, name)).await;
        let mut known = peers.known_imports.lock();
        let data = match response {
            Ok(Ok(config_map)) => config_map.data,
            Ok(Err(error)) if error.is_not_found() => None,
            Ok(Err(_)) | Err(_) => known.take().map(|(_, data)| data),
        };
        *known = Some((Instant::now(), data.unwrap_or_default()));
    }
    serde_json::from_str(peers.known_imports.lock().as_ref()?.1.get(&ClusterImport::key(image))?).ok()
}
