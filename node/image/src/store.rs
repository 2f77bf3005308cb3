//! The on-disk image store: `blobs/sha256/<hex>` (manifests and configs), `layers/<short digest>/` (unpacked layers),
//! `implied/` (each layer's implicit directories, see `implicit_dirs`), `layer-records/` (see `layer_records`),
//! `index.json` (names), `uses/` (leases, which list what containers and pulls use), `shared/` (blobs for other nodes,
//! see `sharing`), `saved/` (in a clone, see `saved`) and `tmp/`.
//!
//! The CLI and the agent share the directory: the index is read under a file lock, and every change is a rename.
//!
//! Invariant: nothing that a lease lists is ever removed. A second lock (`pull.lock`), held no longer than a mount
//! takes, serializes garbage collection with new leases.

use std::{
    collections::BTreeSet,
    fs, io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime},
};

use host::util::{blocking::in_place, fs_tree, keyed_mutex::KeyedMutex};
use nix::fcntl::{Flock, FlockArg};
use utils::AtomicFile;

use super::{
    Access, BlobKind, GcOutcome, GcScope, Image, ImageError, Reference, Registries, Sharing,
    index::{Index, Origin, Record},
    inflight::Pulls,
    layer_records::{LAYER_RECORDS_DIR, Verdict},
    migrate,
    pull_slots::PullSlots,
    registry_config::{ClusterRegistries, RegistriesFile},
    tmp_dir::TmpDir,
};

/// Digest digits in a layer directory's name. An overlay mount must list all layers in one page, and 112 bits rule out
/// collisions.
const SHORT_DIGEST_LEN: usize = 28;

/// Every image of this node. Cheap to clone.
#[derive(Clone)]
pub struct ImageStore {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) root: PathBuf,
    pub(super) registries: RegistriesFile,
    /// Unset in the CLI.
    pub(super) cluster_registries: OnceLock<ClusterRegistries>,
    pub(super) pulls: Pulls,
    pub(super) pull_slots: PullSlots,
    /// Locks by registry and layer, so that images with a common base fetch it once.
    pub(super) layer_locks: KeyedMutex,
    pub(super) sharing: OnceLock<Sharing>,
    tmp: TmpDir,
}

impl ImageStore {
    /// Opens `<data-dir>/images`, and clears what an interrupted pull left in `tmp/` and the leases of earlier boots.
    pub fn open(data_dir: &Path, registries: Registries) -> Result<ImageStore, ImageError> {
        let root = data_dir.join("images");
        for dir in ["blobs/sha256", "layers", LAYER_RECORDS_DIR, "tmp"] {
            let dir = root.join(dir);
            fs::create_dir_all(&dir).map_err(ImageError::io("create directory", &dir))?;
        }
        // Layers contain untrusted setuid binaries, so only root has access.
        use std::os::unix::fs::PermissionsExt;
        fs::set_permissions(&root, fs::Permissions::from_mode(0o700))
            .map_err(ImageError::io("protect directory", &root))?;
        let tmp = TmpDir::open(root.join("tmp")).map_err(ImageError::io("read directory", root.join("tmp")))?;
        let store = ImageStore {
            inner: Arc::new(Inner {
                root,
                registries: RegistriesFile::new(registries),
                cluster_registries: OnceLock::new(),
                pulls: Pulls::default(),
                pull_slots: PullSlots::default(),
                layer_locks: KeyedMutex::default(),
                sharing: OnceLock::new(),
                tmp,
            }),
        };
        store.clear_stale_boots()?;
        if let Err(error) = store.set_damaged_index_aside() {
            tracing::warn!(%error, "cannot check the image index");
        }
        if let Err(error) = migrate::rewrite_index(&store) {
            tracing::warn!(%error, "cannot migrate the image index; the next change to it tries again");
        }
        Ok(store)
    }

    /// Returns a complete image by name, by `name@digest`, or by its ID or its manifest's digest (`sha256:..`).
    pub fn get(&self, name: &str) -> Option<Image> {
        if !super::is_digest(name) {
            return self.find(&Reference::parse(name).ok()?).ok()?;
        }
        let mut images = self.list().ok()?;
        images.retain(|image| (image.id == name || image.digest == name) && self.is_complete(image));
        let ranked = images.into_iter().filter_map(|image| {
            let is_verified = self.verify(&image) == Verdict::Verified;
            let rank = (image.access != Access::Public, !is_verified);
            (is_verified || image.digest == name).then_some((rank, image))
        });
        ranked.min_by_key(|(rank, _)| *rank).map(|(_, image)| image)
    }

    pub fn list(&self) -> Result<Vec<Image>, ImageError> {
        Ok(self.index()?.records.into_iter().map(|record| record.image).collect())
    }

    /// Returns the IDs of a clone's saved images, and of the named images that were, or may have been, imported. This
    /// node may have their only copy.
    pub fn imported_ids(&self) -> Result<BTreeSet<String>, ImageError> {
        let mut records = self.index()?.records;
        records.retain(|it| it.origin == Origin::Saved || !it.image.reference.is_empty() && it.origin != Origin::Pull);
        Ok(records.into_iter().map(|record| record.image.id).collect())
    }

    pub fn root(&self) -> &Path {
        &self.inner.root
    }

    /// Returns the time since an image was stored, or zero if unknown.
    pub fn age(&self, image: &Image, now: SystemTime) -> Duration {
        let blob = image.id.strip_prefix("sha256:").map(|hex| self.inner.root.join("blobs/sha256").join(hex));
        let modified = blob.and_then(|path| fs::metadata(path).ok()?.modified().ok());
        modified.and_then(|modified_at| now.duration_since(modified_at).ok()).unwrap_or_default()
    }

    /// Removes a name, or all names of an ID; `gc` frees the space. Returns `false` if absent. An image in use keeps
    /// its last name, because its containers restart from it.
    pub fn remove(&self, name: &str) -> Result<bool, ImageError> {
        let requested = if super::is_digest(name) { None } else { Some(Reference::parse(name)?.to_string()) };
        let _gc_lock = self.lock_for_gc()?;
        let leases = self.leases()?;
        self.update_index(|index| {
            let (removed, kept): (Vec<Record>, Vec<Record>) =
                index.records.iter().cloned().partition(|Record { image, .. }| match &requested {
                    Some(reference) => image.reference == *reference,
                    None => image.id == name || image.digest == name,
                });
            let has_id = |records: &[Record], id: &str| records.iter().any(|record| record.image.id == id);
            let loses_last_name = |id: &str| has_id(&removed, id) && !has_id(&kept, id);
            let users: BTreeSet<String> =
                leases.into_iter().filter(|u| loses_last_name(&u.image)).map(|u| u.holder).collect();
            if !users.is_empty() {
                return Err(ImageError::InUse { image: name.to_owned(), pods: users.into_iter().collect() });
            }
            index.records = kept;
            Ok(!removed.is_empty())
        })?
    }

    /// Like [`ImageStore::remove`], and deletes the layers that nothing else uses. A pull would reuse a damaged one.
    pub fn remove_with_layers(&self, name: &str) -> Result<bool, ImageError> {
        let was_present = self.remove(name)?;
        let others = self.list()?.into_iter().map(|image| image.id).collect();
        self.gc(&others, GcScope::Unreferenced)?;
        Ok(was_present)
    }

    /// Collects garbage, except leased content and the image IDs in `spared`.
    pub fn gc(&self, spared: &BTreeSet<String>, collect: GcScope) -> Result<GcOutcome, ImageError> {
        let gc_lock = self.lock_for_gc()?;
        let leases = self.leases()?;
        let lock = self.lock(FlockArg::LockExclusive)?;
        let mut index = self.read_index()?;
        let mut out = GcOutcome::default();
        let needed = |i: &Image| spared.contains(&i.id) || leases.iter().any(|u| u.image == i.id);
        let (keep, removed): (Vec<Record>, Vec<Record>) =
            index.records.drain(..).partition(|Record { image, origin, .. }| {
                let is_referenced = !image.reference.is_empty() || *origin == Origin::Saved;
                needed(image) || (collect == GcScope::Unreferenced && is_referenced)
            });
        let removed = removed.into_iter().map(|record| record.image);
        out.images = removed.map(|i| if i.reference.is_empty() { i.id } else { i.reference }).collect();
        index.records = keep;
        if !out.images.is_empty() {
            self.write_index(&index)?;
        }
        let images: Vec<Image> = index.records.into_iter().map(|record| record.image).collect();
        let named = images.iter().flat_map(|i| &i.layers).chain(leases.iter().flat_map(|u| &u.layers));
        let layers: BTreeSet<String> = named.map(|d| short_digest(d).to_owned()).collect();
        let blobs: BTreeSet<&str> =
            images.iter().flat_map(|i| [&i.id, &i.digest]).filter_map(|d| d.strip_prefix("sha256:")).collect();
        let mut trash = Vec::new();
        for dir in [LAYER_RECORDS_DIR, "layers", "implied"] {
            trash.append(&mut self.move_to_trash(&self.inner.root.join(dir), |name| layers.contains(name))?);
        }
        trash.append(&mut self.move_to_trash(&self.inner.root.join("blobs/sha256"), |name| blobs.contains(name))?);
        // Delete without the locks, so that containers need not wait.
        drop((lock, gc_lock));
        out.bytes += self.shared_blobs(BlobKind::Layer).retain(|name| layers.contains(short_digest(name)));
        out.bytes += self.remove_unused_archives(&images);
        for path in trash {
            out.bytes += fs_tree::usage(&path).ok().flatten().unwrap_or(0);
            remove_tree(&path);
        }
        Ok(out)
    }

    /// Moves unwanted entries to `tmp/` for deletion.
    fn move_to_trash(&self, dir: &Path, keep: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>, ImageError> {
        let mut out = Vec::new();
        for path in list_dir(dir)? {
            if !keep(&file_name_of(&path)) {
                let trash_path = self.tmp_path("gone");
                fs::rename(&path, &trash_path).map_err(ImageError::io("set aside", &path))?;
                out.push(trash_path);
            }
        }
        Ok(out)
    }

    /// Returns an image's layer directories, lowest first. overlayfs rejects duplicates, so a repeated layer (such as
    /// an empty one) keeps only its last position, which is equivalent.
    pub fn layer_dirs(&self, image: &Image) -> Vec<PathBuf> {
        let last =
            image.layers.iter().enumerate().filter(|(index, digest)| !image.layers[index + 1..].contains(digest));
        last.map(|(_, digest)| self.layer_dir(digest)).collect()
    }

    /// Returns the path of a layer's list of implicit directories.
    pub(super) fn implicit_dirs_file(&self, digest: &str) -> PathBuf {
        self.inner.root.join("implied").join(short_digest(digest))
    }

    /// Whether all layers exist; they may have been deleted externally.
    pub fn is_complete(&self, image: &Image) -> bool {
        self.layer_dirs(image).iter().all(|dir| dir.is_dir())
    }

    pub(super) fn layer_dir(&self, digest: &str) -> PathBuf {
        self.inner.root.join("layers").join(short_digest(digest))
    }

    pub(super) fn find(&self, requested: &Reference) -> Result<Option<Image>, ImageError> {
        // An image with missing layers counts as absent and is pulled again.
        let records = self.index()?.records;
        let name = requested.to_string();
        if let Some(exact) = records.iter().find(|it| it.image.reference == name && self.is_complete(&it.image)) {
            return Ok(Some(exact.image.clone()));
        }
        let Some(digest) = &requested.digest else { return Ok(None) };
        let has_digest = |Record { image, digests, .. }: &Record| {
            (image.digest == *digest || digests.contains(digest))
                && Reference::parse(&image.reference).is_ok_and(|other| other.name() == requested.name())
        };
        Ok(records.into_iter().filter(has_digest).map(|record| record.image).find(|image| self.is_complete(image)))
    }

    /// Records an image and its manifest and config, each as (digest, bytes). Blocks garbage collection, which would
    /// remove those blobs until the index names them.
    pub(super) fn record_with_documents(
        &self,
        documents: &[(String, Vec<u8>)],
        record: Record,
    ) -> Result<(), ImageError> {
        let _gc_guard = self.block_gc()?;
        documents.iter().try_for_each(|(digest, bytes)| self.write_blob(digest, bytes))?;
        self.update_index(|index| {
            index.insert(record);
            if index.is_too_large() {
                index.prune(&self.in_use()?);
            }
            Ok(())
        })?
    }

    /// Returns a stored manifest or config.
    pub(super) fn read_blob(&self, digest: &str) -> Option<Vec<u8>> {
        in_place(|| fs::read(self.inner.root.join("blobs/sha256").join(digest.strip_prefix("sha256:")?)).ok())
    }

    /// Stores a blob whose digest the caller has verified.
    fn write_blob(&self, digest: &str, bytes: &[u8]) -> Result<(), ImageError> {
        let Some(hex) = digest.strip_prefix("sha256:") else { return Ok(()) };
        let path = self.inner.root.join("blobs/sha256").join(hex);
        if !path.exists() {
            self.write_file(&path, bytes)?;
        }
        Ok(())
    }

    /// With a damaged index, no image could be pulled. Leases keep the layers of running containers.
    fn set_damaged_index_aside(&self) -> Result<(), ImageError> {
        let _lock = self.lock(FlockArg::LockExclusive)?;
        let path = self.inner.root.join("index.json");
        // Valid JSON of another shape may be that of a later release.
        if fs::read(&path).is_ok_and(|bytes| serde_json::from_slice::<serde::de::IgnoredAny>(&bytes).is_err()) {
            let kept = path.with_extension("json.damaged");
            fs::rename(&path, &kept).map_err(ImageError::io("set aside", &path))?;
            tracing::warn!(kept = %kept.display(), "the image index was damaged; images must be pulled or imported again");
        }
        Ok(())
    }

    /// Returns a unique path under `tmp/`.
    pub(super) fn tmp_path(&self, label: &str) -> PathBuf {
        self.inner.tmp.unique_path(label)
    }

    pub(super) fn index(&self) -> Result<Index, ImageError> {
        in_place(|| {
            let _lock = self.lock(FlockArg::LockShared)?;
            self.read_index()
        })
    }

    pub(super) fn update_index<T>(&self, edit: impl FnOnce(&mut Index) -> T) -> Result<T, ImageError> {
        let _lock = self.lock(FlockArg::LockExclusive)?;
        let mut index = self.read_index()?;
        let out = edit(&mut index);
        self.write_index(&index)?;
        Ok(out)
    }

    /// Blocks garbage collection. Held briefly while a lease is written.
    pub fn block_gc(&self) -> Result<Flock<OwnedFd>, ImageError> {
        in_place(|| self.lock_file("pull.lock", FlockArg::LockShared))
    }

    /// Blocks new leases while garbage is selected.
    pub(super) fn lock_for_gc(&self) -> Result<Flock<OwnedFd>, ImageError> {
        self.lock_file("pull.lock", FlockArg::LockExclusive)
    }

    /// Locks `index.json`: shared to read it, exclusive to change it.
    fn lock(&self, mode: FlockArg) -> Result<Flock<OwnedFd>, ImageError> {
        self.lock_file("lock", mode)
    }

    pub(super) fn lock_file(&self, name: &str, mode: FlockArg) -> Result<Flock<OwnedFd>, ImageError> {
        let path = self.inner.root.join(name);
        let file = fs::OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(ImageError::io("open", &path))?;
        Flock::lock(OwnedFd::from(file), mode).map_err(|(_, e)| ImageError::io("lock", &path)(e.into()))
    }

    /// The stored index is in the current format, unless the disk was full when the store was opened.
    fn read_index(&self) -> Result<Index, ImageError> {
        Ok(migrate::convert_index(self, self.read_stored_index()?))
    }

    pub(super) fn read_stored_index(&self) -> Result<Index, ImageError> {
        let path = self.inner.root.join("index.json");
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| ImageError::io("parse", &path)(e.into())),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Index::default()),
            Err(e) => Err(ImageError::io("read", &path)(e)),
        }
    }

    fn write_index(&self, index: &Index) -> Result<(), ImageError> {
        let path = self.inner.root.join("index.json");
        let bytes = serde_json::to_vec(index).map_err(|e| ImageError::io("encode", &path)(e.into()))?;
        self.write_file(&path, &bytes)
    }

    /// Writes a file atomically and durably.
    pub(super) fn write_file(&self, path: &Path, bytes: &[u8]) -> Result<(), ImageError> {
        let file = AtomicFile::new(path).temp_path(self.tmp_path("file")).mode(0o644);
        file.write(bytes).map_err(ImageError::io("write", path))
    }
}

/// Runs unpacking or hashing on the blocking pool.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ImageError> + Send + 'static,
) -> Result<T, ImageError> {
    match host::util::crashes::spawn_blocking(work).await {
        Ok(result) => result,
        Err(e) => Err(ImageError::Store { operation: "run", path: "image task".to_owned(), message: e.to_string() }),
    }
}

pub(super) fn file_name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

pub(super) fn list_dir(dir: &Path) -> Result<Vec<PathBuf>, ImageError> {
    match fs::read_dir(dir) {
        Ok(entries) => Ok(entries.flatten().map(|e| e.path()).collect()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(e) => Err(ImageError::io("read directory", dir)(e)),
    }
}

pub(super) fn short_digest(digest: &str) -> &str {
    let hex = digest.strip_prefix("sha256:").unwrap_or(digest);
    &hex[..hex.len().min(SHORT_DIGEST_LEN)]
}

/// A temporary path that is removed on drop.
pub(super) struct TempEntry(pub PathBuf);

impl Drop for TempEntry {
    fn drop(&mut self) {
        remove_tree(&self.0);
    }
}

/// Removes a file or a whole tree, without following symbolic links.
pub(super) fn remove_tree(path: &Path) {
    if let Err(e) = fs_tree::remove(path) {
        tracing::warn!(path = %path.display(), error = %e, "cannot remove; the next garbage collection tries again");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_layer_keeps_last_position() {
        let tmp = tempfile::tempdir().unwrap();
        let store = ImageStore::open(tmp.path(), Registries::default()).unwrap();
        let [a, b] = ["a", "b"].map(|digit| format!("sha256:{}", digit.repeat(64)));
        let image =
            serde_json::json!({"id": a, "digest": a, "reference": "", "config": {}, "layers": [a, b, a], "size": 1});
        assert_eq!(
            store.layer_dirs(&serde_json::from_value(image).unwrap()),
            [store.layer_dir(&b), store.layer_dir(&a)]
        );
    }

    #[test]
    fn damaged_index_is_set_aside_and_removal_deletes_only_unshared_layers() {
        let dir = tempfile::tempdir().unwrap();
        let open = || ImageStore::open(dir.path(), Registries::default()).unwrap();
        fs::write(open().root().join("index.json"), "").unwrap();
        let store = open();
        assert!(store.root().join("index.json.damaged").exists());
        let layers = ["1", "2"].map(|digit| format!("sha256:{}", digit.repeat(64)));
        for (name, count) in [("a", 2), ("b", 1)] {
            let reference = format!("docker.io/library/{name}:1");
            let image = Image { id: name.to_owned(), reference, layers: layers[..count].to_vec(), ..Image::default() };
            store.layer_dirs(&image).iter().try_for_each(fs::create_dir_all).unwrap();
            store.update_index(|index| index.insert(Record::pulled(image))).unwrap();
        }
        assert!(store.remove_with_layers("a:1").unwrap());
        assert_eq!(layers.map(|layer| store.layer_dir(&layer).exists()), [true, false]);
    }
}
