//! Pulling from registries: mirrors in order, digests checked before anything is used.

mod errors;

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

pub use errors::combine_errors;
use futures_util::{
    future::FutureExt,
    stream::{self, StreamExt, TryStreamExt},
};
use host::util::blocking::in_place;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncWriteExt, BufWriter};

use super::{
    Access, BlobKind, Endpoint, Image, ImageCache, ImageConfig, ImageError, ImageStore, PullPolicy, PullSecret,
    Reference,
    index::{Record, encoded_len},
    inflight::{Progress, ProgressCounter},
    layer_records::{LayerRecord, Verdict},
    manifest::{self, ConfigFile, Descriptor, Layer, MAX_INDEX_DEPTH, Manifest},
    registry::{MAX_DOCUMENT_BYTES, Registry, RegistryError},
    size_limits::{Budget, CancelOnDrop},
    store::{TempEntry, run_blocking, short_digest},
};

/// Layers fetched concurrently per image. More is no faster on a local network, and each unpacks on its own thread.
const CONCURRENT_LAYERS: usize = 3;
/// Every write to a file is a round trip to the blocking pool, and TLS delivers a download in chunks of 16 KiB.
const DOWNLOAD_BUFFER_BYTES: usize = 256 << 10;
/// Bounds the part of a configuration that is kept in the index, which every pod's start reads. Linux limits a single
/// argument or variable to half of this.
const MAX_CONFIG_BYTES: usize = 256 << 10;

impl ImageStore {
    /// Like [`ImageStore::pull`], but first waits while the pods of `namespace` pull too many other images.
    pub async fn pull_for(
        &self,
        namespace: &str,
        name: &str,
        secret: Option<PullSecret>,
        policy: PullPolicy,
    ) -> Result<Image, ImageError> {
        let _slot = self.inner.pull_slots.acquire(namespace, (name.to_owned(), secret.clone())).await;
        self.pull(name, secret, policy).await
    }

    /// Returns the image, pulling it if the policy requires. Concurrent pulls of one name are shared.
    pub async fn pull(&self, name: &str, secret: Option<PullSecret>, policy: PullPolicy) -> Result<Image, ImageError> {
        let reference = Reference::parse(name)?;
        if policy != PullPolicy::Always {
            // Check the store again: since the caller checked, another pod may have pulled the image with a secret that
            // does not authorize this one.
            let authorized = |image: &Image| image.access.allows(secret.as_slice());
            if let Some(image) = self.find(&reference)?.filter(authorized) {
                return Ok(image);
            }
            if policy == PullPolicy::Never {
                return Err(ImageError::NeverPull(name.to_owned()));
            }
        }
        let (key, store) = ((reference.to_string(), secret.clone()), self.clone());
        let begin = |counter: Arc<ProgressCounter>| {
            let reference = reference.clone();
            async move { pull(&store, &reference, secret.as_ref(), &counter).await }.boxed()
        };
        match self.inner.pulls.join(key, begin).await {
            // The cache never overrules a registry that denies access, or no longer has the image.
            Err(error @ ImageError::Pull { .. }) if policy == PullPolicy::IfNotPresent => {
                let Some(image) = pull_from_cache(self, &reference).boxed().await else { return Err(error) };
                tracing::warn!(%error, "using the image cache, because the pull failed");
                Ok(image)
            }
            result => result,
        }
    }

    /// Returns the progress of an in-flight pull.
    pub fn progress(&self, name: &str) -> Option<Progress> {
        self.inner.pulls.progress(&Reference::parse(name).ok()?.to_string())
    }
}

async fn pull(
    store: &ImageStore,
    reference: &Reference,
    secret: Option<&PullSecret>,
    counter: &ProgressCounter,
) -> Result<Image, ImageError> {
    let endpoints = store.endpoints(reference).await;
    let endpoints = endpoints.map_err(|message| ImageError::Pull { image: reference.to_string(), message })?;
    let mut errors = Vec::new();
    let mut hosts_without_tls: Vec<&str> = Vec::new();
    for endpoint in &endpoints {
        if !endpoint.is_allowed(&hosts_without_tls) {
            continue;
        }
        // Send a pull secret only to its own registry, never to a mirror.
        let secret = secret.filter(|_| endpoint.host == reference.registry_host());
        let result = match EndpointPull::new(store, reference, endpoint, secret, counter) {
            Ok(source) => source.pull_image(Access::pulled_with(secret)).await,
            Err(error) => Err(error),
        };
        let is_also_plain = endpoints.iter().any(|other| other.host == endpoint.host && other.plain_http);
        match result {
            // The attempt without TLS has the real cause.
            Err(ImageError::NotTls { .. }) if !endpoint.plain_http && is_also_plain => {
                hosts_without_tls.push(&endpoint.host);
            }
            Ok(_) | Err(ImageError::Store { .. }) => return result,
            Err(error) => errors.push(error),
        }
    }
    Err(combine_errors(errors))
}

/// Installs the image that a node of this machine last pulled under this name, without contacting a registry.
async fn pull_from_cache(store: &ImageStore, reference: &Reference) -> Option<Image> {
    let (cache, counter) = (store.cache()?, ProgressCounter::default());
    let endpoints = store.last_known_endpoints(reference).await;
    for endpoint in &endpoints {
        let Ok(source) = EndpointPull::new(store, reference, endpoint, None, &counter) else { continue };
        let source = EndpointPull { offline: Some(cache), ..source };
        if let Ok(image) = source.pull_image(Access::Public).await {
            return Some(image);
        }
    }
    None
}

/// Returns the layers of the images that `secret` gives access to, by their short digests, since any digest with that
/// prefix names the same directory.
fn accessible_layers(images: &[Image], secret: Option<&PullSecret>) -> BTreeSet<String> {
    let allowed = images.iter().filter(|image| image.access.allows(secret.cloned().as_slice()));
    allowed.flat_map(|image| &image.layers).map(|layer| short_digest(layer).to_owned()).collect()
}

/// A pull of one image from one endpoint.
struct EndpointPull<'a> {
    store: &'a ImageStore,
    endpoint: &'a Endpoint,
    secret: Option<&'a PullSecret>,
    /// The cache that replaces the registry, after the registry has failed.
    offline: Option<&'a ImageCache>,
    registry: Registry,
    /// `reference` as text.
    name: String,
    reference: &'a Reference,
    counter: &'a ProgressCounter,
}

impl<'a> EndpointPull<'a> {
    fn new(
        store: &'a ImageStore,
        reference: &'a Reference,
        endpoint: &'a Endpoint,
        secret: Option<&'a PullSecret>,
        counter: &'a ProgressCounter,
    ) -> Result<EndpointPull<'a>, ImageError> {
        let (name, host) = (reference.to_string(), endpoint.host.as_str());
        let auth = secret.map(|secret| &secret.auth).or(endpoint.auth.as_ref());
        match Registry::new(endpoint, auth) {
            Ok(registry) => {
                Ok(EndpointPull { store, endpoint, secret, offline: None, registry, name, reference, counter })
            }
            Err(reason) => Err(ImageError::Pull { image: name, message: format!("{host}: {reason}") }),
        }
    }

    /// Whether the pull has no credentials of any kind, so that what it downloads may be shared.
    fn is_anonymous(&self) -> bool {
        self.secret.is_none() && self.endpoint.auth.is_none() && self.endpoint.tls.cert_file.is_none()
    }

    /// Returns a stored image if a HEAD request shows that the name still refers to it. Only images of the same
    /// repository count, because the registry's word is no proof that it has the image.
    async fn reuse_stored(&self, access: &Access) -> Result<Option<Image>, ImageError> {
        let (store, repository) = (self.store, self.reference.name());
        let mut stored = store.list()?;
        stored.retain(|image| {
            Reference::parse(&image.reference).is_ok_and(|other| other.name() == repository)
                && self.reference.digest.as_ref().is_none_or(|digest| *digest == image.digest)
        });
        if stored.is_empty() || self.offline.is_some() {
            return Ok(None);
        }
        let digest = match self.registry.manifest_digest(self.reference.tag_or_digest()).await {
            Ok(digest) => digest,
            Err(error @ (RegistryError::Throttled(_) | RegistryError::NotTls(_) | RegistryError::Other(_))) => {
                return Err(self.request_failed(&error, ""));
            }
            // Not every registry supports HEAD, and only the response to a GET explains an error.
            Err(_) => None,
        };
        let Some(image) = stored.into_iter().find(|image| Some(&image.digest) == digest.as_ref()) else {
            return Ok(None);
        };
        self.record_in_cache(store.read_blob(&image.digest).map(|bytes| (image.digest.clone(), bytes)).as_slice());
        let image = Image { reference: self.name.clone(), access: access.clone(), ..image };
        let store = store.clone();
        run_blocking(move || record_if_intact(&store, image)).await
    }

    async fn pull_image(&self, access: Access) -> Result<Image, ImageError> {
        if let Some(image) = self.reuse_stored(&access).await? {
            return Ok(image);
        }
        let store = self.store;
        let (manifest, mut documents) = self.resolve_manifest().await?;
        // The image's digest is the top-level one: the index's, for a multi-platform image.
        let digest = documents[0].0.clone();
        let (config, descriptors) = manifest.config_and_layers().map_err(|m| self.pull_error(m))?;
        // Artifacts share an empty config, so their manifest digest is their ID.
        let (mut id, mut file) = (documents[documents.len() - 1].0.clone(), ConfigFile::default());
        if config.is_config() {
            let bytes = self.fetch_document(config).await?;
            file = ConfigFile::parse(&bytes).map_err(|m| self.pull_error(m))?;
            documents.push((config.digest.clone(), bytes));
        }
        let artifact = file.is_artifact(descriptors);
        let layers = if artifact {
            manifest::artifact_layers(descriptors)
        } else {
            id.clone_from(&config.digest);
            file.layers(descriptors)
        };
        let layers = layers.map_err(|m| self.pull_error(m))?;
        let config = ImageConfig { artifact, ..file.config() };
        if encoded_len(&config) > MAX_CONFIG_BYTES {
            let message = format!("its command, environment and volumes are longer than {MAX_CONFIG_BYTES} bytes");
            return Err(self.pull_error(message));
        }
        let mut pin = store.pin()?;
        pin.add_layers(store, store.digests_to_pin(&layers))?;
        let size = total_size(layers.iter());
        self.counter.total.store(size, Ordering::Relaxed);
        let budget = Arc::new(Budget::of_image(size, store.root()));
        let _stop_unpacking = CancelOnDrop(&budget);
        let accessible = accessible_layers(&store.list()?, self.secret);
        let missing = total_size(layers.iter().filter(|layer| self.reusable_layer(layer, &accessible).is_none()));
        // An image that is already present needs no space.
        if missing > 0 {
            budget.disk_guard().check(missing).map_err(|m| self.pull_error(m))?;
        }
        let (budget, accessible) = (&budget, &accessible);
        let fetches =
            layers.clone().into_iter().map(|layer| async move { self.ensure_layer(&layer, accessible, budget).await });
        stream::iter(fetches).buffer_unordered(CONCURRENT_LAYERS).try_collect::<Vec<()>>().await?;
        let digests = {
            let (store, name) = (store.clone(), self.name.clone());
            run_blocking(move || store.layers_to_mount(&name, &layers)).await?
        };
        let image = Image { id, digest, reference: self.name.clone(), config, size, layers: digests, access };
        in_place(|| store.record_with_documents(&documents, Record::pulled(image.clone())))?;
        drop(pin);
        self.record_in_cache(&documents);
        Ok(image)
    }

    fn record_in_cache(&self, documents: &[(String, Vec<u8>)]) {
        if let Some(cache) = self.store.cache().filter(|_| self.is_anonymous() && self.offline.is_none()) {
            cache.record(self.endpoint, self.reference.tag_or_digest(), documents);
        }
    }

    fn not_cached(&self) -> ImageError {
        self.pull_error("it is not in the image cache".to_owned())
    }

    /// Resolves the manifest for this host. Also returns every index and manifest on the way, with digests.
    async fn resolve_manifest(&self) -> Result<(Manifest, Vec<(String, Vec<u8>)>), ImageError> {
        let (bytes, digest) =
            self.fetch_manifest(self.reference.tag_or_digest(), self.reference.digest.as_deref()).await?;
        let mut manifest = Manifest::parse(&bytes).map_err(|m| self.pull_error(m))?;
        let mut documents = vec![(digest, bytes)];
        while manifest.config.is_none() {
            if documents.len() > MAX_INDEX_DEPTH {
                return Err(self.pull_error(format!("its indexes are nested more than {MAX_INDEX_DEPTH} levels deep")));
            }
            let chosen = manifest.select_for_host().map_err(|m| self.pull_error(m))?.digest.clone();
            let (bytes, _) = self.fetch_manifest(&chosen, Some(&chosen)).await?;
            manifest = Manifest::parse(&bytes).map_err(|m| self.pull_error(m))?;
            documents.push((chosen, bytes));
        }
        Ok((manifest, documents))
    }

    async fn fetch_manifest(&self, selector: &str, expected: Option<&str>) -> Result<(Vec<u8>, String), ImageError> {
        let bytes = match self.offline {
            Some(cache) => {
                let digest = expected.map(str::to_owned).or_else(|| cache.resolve(self.endpoint, selector));
                digest.and_then(|digest| cache.document(&digest)).ok_or_else(|| self.not_cached())?
            }
            None => self.registry.manifest(selector).await.map_err(|error| self.request_failed(&error, ""))?,
        };
        // Compute the digest instead of trusting the registry's.
        let digest = format!("sha256:{}", hex::encode(Sha256::digest(&bytes)));
        match expected {
            Some(expected) if expected != digest => Err(ImageError::corrupt(&self.name, "manifest", expected, &digest)),
            _ => Ok((bytes, digest)),
        }
    }

    async fn fetch_document(&self, descriptor: &Descriptor) -> Result<Vec<u8>, ImageError> {
        if descriptor.size > MAX_DOCUMENT_BYTES {
            let size = descriptor.size;
            let message = format!("its configuration is {size} bytes long; the limit is {MAX_DOCUMENT_BYTES} bytes");
            return Err(self.pull_error(message));
        }
        if let Some(bytes) = self.store.cache().and_then(|cache| cache.document(&descriptor.digest)) {
            return Ok(bytes);
        }
        let mut bytes = Vec::new();
        let actual_digest = self.download_blob(&descriptor.digest, descriptor.size, &mut bytes, |_| Ok(())).await?;
        if actual_digest != descriptor.digest {
            return Err(ImageError::corrupt(&self.name, &descriptor.digest, &descriptor.digest, &actual_digest));
        }
        Ok(bytes)
    }

    /// Returns the record of a stored layer if the pull's credentials have downloaded it, or give access to an image
    /// that has it.
    fn reusable_layer(&self, layer: &Layer, accessible: &BTreeSet<String>) -> Option<LayerRecord> {
        self.store.stored_layer(&layer.digest).filter(|record| {
            accessible.contains(short_digest(&layer.digest)) || record.access.allows(self.secret.cloned().as_slice())
        })
    }

    /// Reuses a stored layer, or fetches and unpacks it. Either way, its diff ID is checked.
    async fn ensure_layer(
        &self,
        layer: &Layer,
        accessible: &BTreeSet<String>,
        budget: &Arc<Budget>,
    ) -> Result<(), ImageError> {
        // Any registry can list the digest and then stall, so a pull waits only for downloads from its own.
        let key = format!("{} {}", self.reference.registry, layer.digest);
        let _guard = self.store.inner.layer_locks.acquire(&key).await;
        if let Some(record) = self.reusable_layer(layer, accessible) {
            self.counter.done.fetch_add(layer.size, Ordering::Relaxed);
            return record.check(&self.name, layer);
        }
        // Also removed if the pull is cancelled.
        let tmp = TempEntry(self.store.tmp_path("blob"));
        self.fetch(layer, &tmp.0, budget).await
    }

    /// Installs a layer from the machine's cache, another node or the registry, in that order.
    async fn fetch(&self, layer: &Layer, path: &Path, budget: &Arc<Budget>) -> Result<(), ImageError> {
        let download_lock = match self.store.cache().filter(|_| self.is_anonymous()) {
            Some(cache) => cache.lock_download(layer.blob()).await,
            None => None,
        };
        if self.store.copy_cached_layer(layer.blob(), path).await || self.download_from_peer(layer, path).await {
            self.counter.done.fetch_add(layer.size, Ordering::Relaxed);
        } else {
            self.download_layer(layer, path, budget).await?;
        }
        if self.is_anonymous() {
            self.store.share_layer(layer.blob().to_owned(), path.to_owned()).await;
        }
        drop(download_lock);
        // Unpack through an open descriptor, because unpacking outlasts a cancelled pull by a moment.
        let file = in_place(|| std::fs::File::open(path)).map_err(ImageError::io("open", path))?;
        let (store, name, layer, budget) = (self.store.clone(), self.name.clone(), layer.clone(), Arc::clone(budget));
        let access = Access::pulled_with(self.secret);
        // Even a stored layer is unpacked: the text that names an artifact's file has that layer's digest too.
        run_blocking(move || store.unpack_layer(&name, &layer, &fd_path(&file), &budget, access)).await
    }

    /// A pull with credentials asks no peer, which would learn the digests of private layers.
    async fn download_from_peer(&self, layer: &Layer, path: &Path) -> bool {
        let Some(peers) = self.store.peers().filter(|_| self.is_anonymous()) else { return false };
        peers.download(self.reference, BlobKind::Layer, layer.blob(), layer.size, path).boxed().await
    }

    async fn download_layer(&self, layer: &Layer, path: &Path, budget: &Budget) -> Result<(), ImageError> {
        let file = tokio::fs::File::create(path).await.map_err(ImageError::io("create", path))?;
        let mut file = BufWriter::with_capacity(DOWNLOAD_BUFFER_BYTES, file);
        let mut disk = budget.disk_guard();
        let on_bytes = |bytes: u64| {
            self.counter.done.fetch_add(bytes, Ordering::Relaxed);
            disk.charge(bytes)
        };
        let actual_digest = self.download_blob(layer.blob(), layer.size, &mut file, on_bytes).await?;
        if actual_digest != layer.blob() {
            return Err(ImageError::corrupt(&self.name, layer.blob(), layer.blob(), &actual_digest));
        }
        file.flush().await.map_err(ImageError::io("write", path))
    }

    /// Copies a blob of known size and returns the digest of the received bytes.
    async fn download_blob(
        &self,
        digest: &str,
        size: u64,
        output: &mut (impl tokio::io::AsyncWrite + Unpin),
        mut on_bytes: impl FnMut(u64) -> Result<(), String>,
    ) -> Result<String, ImageError> {
        if self.offline.is_some() {
            return Err(self.not_cached());
        }
        let failed = |error: RegistryError| self.request_failed(&error, &format!("{digest}: "));
        let mut blob = self.registry.blob(digest, size).await.map_err(failed)?;
        let (mut hash, mut received) = (Sha256::new(), 0u64);
        while let Some(chunk) = blob.next().await.map_err(failed)? {
            received += chunk.len() as u64;
            if received > size {
                return Err(ImageError::corrupt(&self.name, digest, &format!("{size} bytes"), "more"));
            }
            on_bytes(chunk.len() as u64).map_err(|message| self.pull_error(format!("{digest}: {message}")))?;
            hash.update(&chunk);
            output.write_all(&chunk).await.map_err(ImageError::io("write", digest))?;
        }
        if received < size {
            return Err(ImageError::corrupt(&self.name, digest, &format!("{size} bytes"), &received.to_string()));
        }
        Ok(format!("sha256:{}", hex::encode(hash.finalize())))
    }

    fn request_failed(&self, error: &RegistryError, prefix: &str) -> ImageError {
        let (image, message) = (self.name.clone(), format!("{}: {prefix}{error}", self.endpoint.host));
        match error {
            RegistryError::CredentialsRequired | RegistryError::CredentialsRejected => {
                ImageError::Unauthorized { image, message }
            }
            RegistryError::NotTls(_) => ImageError::NotTls { image, message },
            _ if error.other_credentials_may_succeed() => ImageError::HttpStatus { image, message },
            _ => ImageError::Pull { image, message },
        }
    }

    fn pull_error(&self, mut message: String) -> ImageError {
        message.insert_str(0, &format!("{}: ", self.endpoint.host));
        ImageError::Pull { image: self.name.clone(), message }
    }
}

/// Records a stored image under the name and the pull authorization in `image`. Returns `None` if a part of it must be
/// fetched again.
fn record_if_intact(store: &ImageStore, image: Image) -> Result<Option<Image>, ImageError> {
    let mut pin = store.pin()?;
    pin.add_layers(store, image.layers.clone())?;
    if !store.is_complete(&image) || store.verify(&image) != Verdict::Verified {
        return Ok(None);
    }
    let document = |digest: &String| Some((digest.clone(), store.read_blob(digest)?));
    let (Some(manifest), Some(config)) = (document(&image.digest), document(&image.id)) else { return Ok(None) };
    store.record_with_documents(&[manifest, config], Record::pulled(image.clone()))?;
    Ok(Some(image))
}

/// Compressed bytes.
fn total_size<'a>(layers: impl Iterator<Item = &'a Layer>) -> u64 {
    layers.fold(0, |sum, l| sum.saturating_add(l.size))
}

/// Returns the `/proc/self/fd` path of an open file.
pub(super) fn fd_path(file: &std::fs::File) -> std::path::PathBuf {
    format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file)).into()
}

#[cfg(test)]
mod tests;
