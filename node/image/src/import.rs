//! Imports images from `docker save` and OCI layout tar files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Seek},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use digest_io::IoWrapper;
use nix::fcntl::OFlag;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::{
    Image, ImageError, ImageStore, Reference, go_json,
    index::{Origin, Record},
    leases::LayerPin,
    manifest::{ConfigFile, Descriptor, Layer, MAX_INDEX_DEPTH, Manifest},
    pull_authorization::Access,
    rooted_fs::Root,
    size_limits::{Budget, DiskGuard},
    store::{TempEntry, run_blocking},
    unpack,
};

/// Limits each JSON document in an archive: an index, a manifest or a config. Real ones are kilobytes.
const MAX_DOCUMENT_BYTES: u64 = 4 << 20;
/// OCI annotations that hold an image's name, the fully qualified one first.
const NAME_ANNOTATIONS: [&str; 2] = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];

/// One image of `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerSaveEntry {
    config: String,
    repo_tags: Option<Vec<String>>,
    #[serde(default)]
    layers: Vec<String>,
}

impl ImageStore {
    /// Imports the images of a `docker save` or OCI layout tar file.
    pub async fn import(&self, path: &Path) -> Result<Vec<Image>, ImageError> {
        self.import_with_progress(path, path.display().to_string(), Arc::default()).await
    }

    /// Like [`ImageStore::import`], but counts the bytes that were read. Errors call the archive `name`.
    pub async fn import_with_progress(
        &self,
        path: &Path,
        name: String,
        bytes_read: Arc<AtomicU64>,
    ) -> Result<Vec<Image>, ImageError> {
        let (store, path) = (self.clone(), path.to_owned());
        run_blocking(move || import(&store, &path, &ImportOptions { name: &name, only: None, bytes_read })).await
    }
}

pub(super) struct ImportOptions<'a> {
    /// The archive's name, for error messages.
    pub name: &'a str,
    /// The only image name to record.
    pub only: Option<&'a str>,
    pub bytes_read: Arc<AtomicU64>,
}

pub(super) fn import(store: &ImageStore, path: &Path, options: &ImportOptions<'_>) -> Result<Vec<Image>, ImageError> {
    let file = fs::File::open(path).map_err(ImageError::io("open", path))?;
    let meta = file.metadata().map_err(ImageError::io("read", path))?;
    if meta.is_file() {
        return import_from(store, file, options, meta.len());
    }
    // Spool a pipe first, because the unpack budget depends on its length.
    let spooled = TempEntry(store.tmp_path("piped"));
    let budget = Budget::of_image(u64::MAX, store.root());
    let mut to = fs::File::create(&spooled.0).map_err(ImageError::io("create", &spooled.0))?;
    let mut from = DiskCheckedReader { inner: file, disk_guard: budget.disk_guard(), bytes_read: &options.bytes_read };
    let size = io::copy(&mut from, &mut to).map_err(|e| import_error(options.name, e.to_string()))?;
    let file = fs::File::open(&spooled.0).map_err(ImageError::io("open", &spooled.0))?;
    import_from(store, file, &ImportOptions { bytes_read: Arc::default(), ..*options }, size)
}

/// A reader that counts bytes, and fails before the disk is full.
struct DiskCheckedReader<'a> {
    bytes_read: &'a AtomicU64,
    inner: fs::File,
    disk_guard: DiskGuard,
}

impl io::Read for DiskCheckedReader<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buf)?;
        self.disk_guard.charge(count as u64).map_err(io::Error::other)?;
        self.bytes_read.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

fn import_from(
    store: &ImageStore,
    mut file: fs::File,
    options: &ImportOptions<'_>,
    size: u64,
) -> Result<Vec<Image>, ImageError> {
    let name = options.name;
    if !unpack::is_tar(&file).map_err(ImageError::io("import", name))? {
        let message = "not a tar archive; expected the output of `docker save`, or an OCI image layout as a tar file";
        return Err(import_error(name, message.to_owned()));
    }
    file.rewind().map_err(ImageError::io("read", name))?;
    let tmp = TempEntry(store.tmp_path("import"));
    fs::create_dir(&tmp.0).map_err(ImageError::io("create directory", &tmp.0))?;
    let budget = Budget::of_image(size, store.root());
    budget.disk_guard().check(size).map_err(|m| import_error(name, m))?;
    let reader = DiskCheckedReader { inner: file, disk_guard: budget.disk_guard(), bytes_read: &options.bytes_read };
    unpack::unpack_as(unpack::Purpose::ImageArchive, reader, &budget, &tmp.0)
        .map_err(|error| import_error(name, error.to_string()))?;
    let root = Root::open(&tmp.0).map_err(ImageError::io("open", &tmp.0))?;
    Import { store, root, name, budget: Budget::of_image(size, store.root()) }.import_all(options.only)
}

struct Import<'a> {
    store: &'a ImageStore,
    root: Root,
    /// The archive's path, for error messages.
    name: &'a str,
    /// The budget for the images, separate from that of the outer archive.
    budget: Budget,
}

/// An unpacked image with its manifest and config, not yet recorded in the store's `index.json`.
struct StagedImage {
    /// One entry per name of the image.
    images: Vec<Image>,
    /// The digest and content of its config and, for an OCI image, of its manifest.
    documents: Vec<(String, Vec<u8>)>,
    /// Protects the layers until the image is recorded.
    _pin: LayerPin,
}

/// An image's manifest for this host.
struct Resolved {
    /// Also has the annotations of the indexes above it.
    descriptor: Descriptor,
    manifest: Manifest,
    bytes: Vec<u8>,
    /// The digests of those indexes, and its own.
    digests: Vec<String>,
}

impl Import<'_> {
    fn import_all(&self, only: Option<&str>) -> Result<Vec<Image>, ImageError> {
        let mut staged = if let Some(bytes) = self.root.read("manifest.json", MAX_DOCUMENT_BYTES) {
            let saved: Vec<DockerSaveEntry> =
                go_json::from_slice(&bytes).map_err(|e| import_error(self.name, e.to_string()))?;
            saved.iter().map(|s| self.stage_docker_image(s)).collect::<Result<Vec<_>, _>>()?
        } else if let Some(bytes) = self.root.read("index.json", MAX_DOCUMENT_BYTES) {
            let index = Manifest::parse(&bytes).map_err(|m| import_error(self.name, m))?;
            index.manifests.iter().map(|d| self.stage_oci_image(d)).collect::<Result<Vec<_>, _>>()?
        } else {
            return Err(import_error(self.name, "it has neither manifest.json nor index.json".to_owned()));
        };
        staged.iter().flat_map(|staged| &staged.images).try_for_each(|image| self.check_architecture(image))?;
        let digests_by_id = self.digests_by_id();
        for staged in &mut staged {
            staged.images.retain(|image| only.is_none_or(|name| image.reference == name));
            for image in &staged.images {
                let mut digests = digests_by_id.get(&image.id).cloned().unwrap_or_default();
                digests.insert(image.digest.clone());
                let record = Record { image: image.clone(), origin: Origin::Import, digests };
                self.store.record_with_documents(&staged.documents, record)?;
            }
        }
        Ok(staged.into_iter().flat_map(|r| r.images).collect())
    }

    /// Refuses an image for another architecture, unless an index lists it for this one. An import reaches every node of a
    /// mixed cluster, and would replace the image that works there.
    fn check_architecture(&self, image: &Image) -> Result<(), ImageError> {
        let Some(architecture) = &image.config.foreign_architecture else { return Ok(()) };
        if self.indexed_images().any(|(id, resolved)| id == image.id && resolved.descriptor.is_for_host()) {
            return Ok(());
        }
        Err(import_error(self.name, format!("the image is built for {architecture}, unlike this node")))
    }

    /// Returns the digests by which a pod may name each image.
    fn digests_by_id(&self) -> BTreeMap<String, BTreeSet<String>> {
        let mut found: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (id, resolved) in self.indexed_images() {
            found.entry(id).or_default().extend(resolved.digests);
        }
        found
    }

    /// Returns the images of `index.json` with their IDs. Docker and containerd write it beside `manifest.json`, but may
    /// leave out the blobs that it lists.
    fn indexed_images(&self) -> impl Iterator<Item = (String, Resolved)> {
        let index = self.root.read("index.json", MAX_DOCUMENT_BYTES).and_then(|bytes| Manifest::parse(&bytes).ok());
        let resolved = index.unwrap_or_default().manifests.into_iter().filter_map(|it| self.resolve(&it).ok());
        resolved.filter_map(|it| Some((it.manifest.config.as_ref()?.digest.clone(), it)))
    }

    /// Follows nested indexes to the manifest for this host.
    fn resolve(&self, descriptor: &Descriptor) -> Result<Resolved, ImageError> {
        let mut descriptor = descriptor.clone();
        let mut digests = Vec::new();
        for _ in 0..=MAX_INDEX_DEPTH {
            let bytes = self.blob(&descriptor)?;
            let manifest = Manifest::parse(&bytes).map_err(|m| import_error(self.name, m))?;
            digests.push(descriptor.digest.clone());
            if manifest.config.is_some() {
                return Ok(Resolved { descriptor, manifest, bytes, digests });
            }
            let mut chosen = manifest.select_for_host().map_err(|m| import_error(self.name, m))?.clone();
            chosen.annotations.extend(descriptor.annotations);
            descriptor = chosen;
        }
        Err(import_error(self.name, format!("its indexes are nested more than {MAX_INDEX_DEPTH} levels deep")))
    }

    /// Unpacks an image in `docker save` format.
    fn stage_docker_image(&self, entry: &DockerSaveEntry) -> Result<StagedImage, ImageError> {
        let config_bytes = self.document(&entry.config)?;
        let config_file = ConfigFile::parse(&config_bytes).map_err(|m| import_error(self.name, m))?;
        let mut descriptors = Vec::new();
        for layer in &entry.layers {
            let (digest, size) = self.digest_and_size(layer)?;
            descriptors.push(Descriptor { digest, size, ..Default::default() });
        }
        let layers = config_file.layers(&descriptors).map_err(|m| import_error(self.name, m))?;
        let pin = self.pin(&layers)?;
        for (layer, path) in layers.iter().zip(&entry.layers) {
            self.install(layer, path)?;
        }
        let id = bytes_digest(&config_bytes);
        let names = entry.repo_tags.clone().unwrap_or_default();
        // This format has no registry manifest, so the ID also serves as the digest.
        let images = self.images_with_names(names, [id.clone(), id.clone()], config_file, &layers)?;
        Ok(StagedImage { images, documents: vec![(id, config_bytes)], _pin: pin })
    }

    /// Unpacks the image of an OCI descriptor.
    fn stage_oci_image(&self, descriptor: &Descriptor) -> Result<StagedImage, ImageError> {
        let Resolved { descriptor, manifest, bytes, .. } = self.resolve(descriptor)?;
        let (config, descriptors) = manifest.config_and_layers().map_err(|m| import_error(self.name, m))?;
        let config_bytes = self.blob(config)?;
        let config_file = ConfigFile::parse(&config_bytes).map_err(|m| import_error(self.name, m))?;
        let layers = config_file.layers(descriptors).map_err(|m| import_error(self.name, m))?;
        let pin = self.pin(&layers)?;
        for layer in &layers {
            let path = blob_path(&layer.digest);
            let (actual, _) = self.digest_and_size(&path)?;
            if actual != layer.digest {
                return Err(ImageError::corrupt(self.name, &layer.digest, &layer.digest, &actual));
            }
            self.install(layer, &path)?;
        }
        let name = NAME_ANNOTATIONS.iter().find_map(|a| descriptor.annotations.get(*a)).cloned();
        let (id, digest) = (config.digest.clone(), descriptor.digest.clone());
        let images =
            self.images_with_names(name.into_iter().collect(), [id.clone(), digest.clone()], config_file, &layers)?;
        Ok(StagedImage { images, documents: vec![(id, config_bytes), (digest, bytes)], _pin: pin })
    }

    fn pin(&self, layers: &[Layer]) -> Result<LayerPin, ImageError> {
        let mut pin = self.store.pin()?;
        pin.add_layers(self.store, self.store.digests_to_pin(layers))?;
        Ok(pin)
    }

    fn images_with_names(
        &self,
        names: Vec<String>,
        [id, digest]: [String; 2],
        config_file: ConfigFile,
        layers: &[Layer],
    ) -> Result<Vec<Image>, ImageError> {
        let image = Image {
            id,
            digest,
            reference: String::new(),
            config: config_file.config(),
            size: layers.iter().map(|l| l.size).sum(),
            layers: self.store.layers_to_mount(self.name, layers)?,
            access: Access::Public,
        };
        if names.is_empty() {
            return Ok(vec![image]);
        }
        let name = |n: String| Ok(Image { reference: Reference::parse(&n)?.to_string(), ..image.clone() });
        names.into_iter().map(name).collect()
    }

    fn install(&self, layer: &Layer, path: &str) -> Result<(), ImageError> {
        let fd = self.open(path)?;
        let fd_path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&fd));
        self.store.install(self.name, layer, Path::new(&fd_path), &self.budget)
    }

    fn open(&self, path: &str) -> Result<std::os::fd::OwnedFd, ImageError> {
        let fd = self.root.open_at(Path::new(path), OFlag::O_RDONLY | OFlag::O_NONBLOCK);
        fd.map_err(|e| import_error(self.name, format!("{path}: {}", e.desc())))
    }

    fn digest_and_size(&self, path: &str) -> Result<(String, u64), ImageError> {
        let mut file = fs::File::from(self.open(path)?);
        let mut hash = IoWrapper(Sha256::new());
        let size = io::copy(&mut file, &mut hash).map_err(|e| import_error(self.name, format!("{path}: {e}")))?;
        Ok((format!("sha256:{}", hex::encode(hash.0.finalize())), size))
    }

    fn document(&self, path: &str) -> Result<Vec<u8>, ImageError> {
        self.root.read(path, MAX_DOCUMENT_BYTES).ok_or_else(|| import_error(self.name, format!("{path} is missing")))
    }

    fn blob(&self, descriptor: &Descriptor) -> Result<Vec<u8>, ImageError> {
        let bytes = self.document(&blob_path(&descriptor.digest))?;
        let actual = bytes_digest(&bytes);
        if actual != descriptor.digest {
            return Err(ImageError::corrupt(self.name, &descriptor.digest, &descriptor.digest, &actual));
        }
        Ok(bytes)
    }
}

fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replacen(':', "/", 1))
}

pub(super) fn bytes_digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

pub(super) fn import_error(name: &str, message: String) -> ImageError {
    ImageError::Store { operation: "import", path: name.to_owned(), message }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{
        Registries,
        testing::{config_of, layer_with, manifest_of},
    };

    #[tokio::test]
    async fn image_is_found_by_the_digests_of_its_index_and_its_manifest() {
        let digest = |text: &str| bytes_digest(text.as_bytes());
        let path = |text: &str| blob_path(&digest(text));
        let layer = layer_with("app");
        let config = config_of(&[&layer]);
        let manifest = manifest_of(&config, &[&layer]);
        let platforms = [("foreign", "s390x"), (manifest.as_str(), std::env::consts::ARCH)].map(|(text, architecture)| {
            json!({"digest": digest(text), "platform": {"os": "linux", "architecture": architecture}})
        });
        let index = json!({"manifests": platforms}).to_string();
        let layout = json!({"manifests": [{"digest": digest(&index), "annotations": {NAME_ANNOTATIONS[0]: "app:2"}}]});
        let saved = json!([{"Config": path(&config), "RepoTags": ["app:2"], "Layers": [path(&layer)]}]);
        for is_from_docker in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let mut files = [&layer, &config, &manifest, &index].map(|text| (path(text), text.clone())).to_vec();
            files.push(("index.json".to_owned(), layout.to_string()));
            files.extend(is_from_docker.then(|| ("manifest.json".to_owned(), saved.to_string())));
            let file = dir.path().join("file");
            let mut tar = tar::Builder::new(Vec::new());
            for (name, text) in files {
                fs::write(&file, text).unwrap();
                tar.append_path_with_name(&file, name).unwrap();
            }
            fs::write(&file, tar.into_inner().unwrap()).unwrap();
            let store = ImageStore::open(dir.path(), Registries::default()).unwrap();
            let image = store.import(&file).await.unwrap().pop();
            let find = |name: &str, text: &str| store.get(&format!("{name}@{}", digest(text)));
            assert_eq!(store.imported_ids().unwrap(), BTreeSet::from([digest(&config)]));
            assert_eq!(find("app:2", &index), image);
            assert_eq!(find("app", &manifest), image);
            assert_eq!([find("other", &index), find("app", "foreign")], [None, None]);
        }
    }
}
