//! Converts the image store of earlier releases. Needs no network.
//!
//! - [`rewrite_index`] runs when the store is opened, by the agent or by a command.
//! - [`ImageStore::repair_index`] runs only when the agent starts, since it may hash layers.
//!
//! Invariant: a migration is idempotent, and writes only what 0.3.0 understands.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read, Seek},
};

use digest_io::IoWrapper;
use sha2::{Digest, Sha256};

use super::{
    Access, BlobKind, Image, ImageConfig, ImageError, ImageStore,
    index::{Index, Origin, Record},
    layer_records::{LayerRecord, Verdict},
    manifest::{ConfigFile, Manifest},
    store::short_digest,
    unpack::decompressed,
};

/// The current format of the index. 0.3.0 keeps a higher number than its own, and adds no record of an older format.
const INDEX_VERSION: u32 = 2;
/// Bounds the hashing, which delays the first start of the upgraded agent.
const MAX_HASHED_BYTES: u64 = 512 << 20;

/// Stores the index in the current format, if it has another.
pub(super) fn rewrite_index(store: &ImageStore) -> Result<(), ImageError> {
    let stored = store.read_stored_index()?;
    if stored.version >= INDEX_VERSION || stored.records.is_empty() {
        return Ok(());
    }
    store.update_index(|_| ())
}

/// Returns a stored index in the current format.
pub(super) fn convert_index(store: &ImageStore, mut index: Index) -> Index {
    if index.version < 1 {
        index.records.iter_mut().for_each(|record| parse_config_again(store, &mut record.image));
    }
    if index.version < 2 {
        index.records.iter_mut().for_each(|record| infer_origin(store, record));
    }
    index.version = index.version.max(INDEX_VERSION);
    index
}

/// Format 0 may lack the volumes. Its parser also matched keys by case, so it missed `user` for `User`.
fn parse_config_again(store: &ImageStore, image: &mut Image) {
    if let Some(file) = store.read_blob(&image.id).and_then(|bytes| ConfigFile::parse(&bytes).ok()) {
        image.config = ImageConfig { artifact: image.config.artifact, ..file.config() };
    }
}

/// Format 1 may lack the origin, or have `Import` without digests for an unknown one. Such an image was pulled if it
/// has a trait that no import has: a pull secret, or the digest of an index or an artifact.
fn infer_origin(store: &ImageStore, record: &mut Record) {
    let is_unknown = record.origin == Origin::Unknown || record.origin == Origin::Import && record.digests.is_empty();
    if !is_unknown {
        return;
    }
    let image = &record.image;
    let manifest = || Manifest::parse(&store.read_blob(&image.digest)?).ok();
    let was_pulled = image.access != Access::Public
        || image.config.artifact
        || image.digest != image.id && manifest().is_some_and(|manifest| manifest.config.is_none());
    record.origin = if was_pulled { Origin::Pull } else { Origin::Unknown };
}

impl ImageStore {
    /// Removes images that an earlier release recorded with another image's ID, because it reused stored layers without
    /// comparing their diff IDs.
    ///
    /// A record is removed only on proof. Two records that disagree about a layer prove nothing, since either may be
    /// the false one, and an imported image has no other source. An unproven record is harmless: it is found only by
    /// its name or its manifest's digest, and both fix its blobs.
    ///
    /// Containers keep running, because their leases protect the layers of a removed image.
    pub fn repair_index(&self) -> Result<(), ImageError> {
        let _gc_lock = self.lock_for_gc()?;
        let has_recovered_diff_ids = self.index()?.has_recovered_diff_ids;
        let images = self.list()?;
        if !has_recovered_diff_ids {
            self.recover_diff_ids(&images)?;
        }
        let forged: Vec<&Image> = images.iter().filter(|image| self.verify(image) == Verdict::Mismatch).collect();
        if images.is_empty() || has_recovered_diff_ids && forged.is_empty() {
            return Ok(());
        }
        self.update_index(|index| {
            index.records.retain(|record| !forged.contains(&&record.image));
            index.has_recovered_diff_ids = true;
        })?;
        for image in forged {
            tracing::warn!(
                image = image.reference,
                id = image.id,
                pods = self.pods_running(std::slice::from_ref(image))?,
                "removed an image whose layers do not match its ID; recreate the listed pods, which run its files"
            );
        }
        Ok(())
    }

    /// Computes diff IDs from the blobs that the node keeps for its peers, first those of disputed layers.
    fn recover_diff_ids(&self, images: &[Image]) -> Result<(), ImageError> {
        let disputed = self.disputed_layers(images);
        let is_disputed = |digest: &String| disputed.contains(short_digest(digest));
        let layers: BTreeSet<&String> =
            images.iter().filter(|image| !image.config.artifact).flat_map(|image| &image.layers).collect();
        let mut blobs = Vec::new();
        for digest in layers {
            // A record also stands for the list of implicit directories.
            if self.stored_layer(digest).is_none()
                && self.implicit_dirs_file(digest).exists()
                && let Ok(meta) = self.shared_blobs(BlobKind::Layer).open(digest).and_then(|file| file.metadata())
            {
                blobs.push((digest, meta.len()));
            }
        }
        blobs.sort_by_key(|(digest, size)| (!is_disputed(digest), *size));
        let mut remaining = MAX_HASHED_BYTES;
        for (digest, _) in blobs {
            if let Ok(diff_id) = self.diff_id_of_shared_blob(digest, &mut remaining) {
                self.write_layer_record(digest, &LayerRecord { diff_id: Some(diff_id), access: Access::nobody() })?;
            }
        }
        let is_suspect =
            |image: &&Image| image.layers.iter().any(is_disputed) && self.verify(image) == Verdict::Unknown;
        let suspects: Vec<Image> = images.iter().filter(is_suspect).cloned().collect();
        if !suspects.is_empty() {
            tracing::warn!(
                images = suspects.iter().map(|image| image.reference.as_str()).collect::<Vec<_>>().join(" "),
                pods = self.pods_running(&suspects)?,
                "images disagree about a layer, so one has another image's ID; recreate the listed pods"
            );
        }
        Ok(())
    }

    /// Returns the short digests of the layers for which the images list different diff IDs.
    fn disputed_layers<'a>(&self, images: &'a [Image]) -> BTreeSet<&'a str> {
        let mut claims: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for image in images {
            for (digest, diff_id) in image.layers.iter().zip(self.listed_diff_ids(image).unwrap_or_default()) {
                claims.entry(short_digest(digest)).or_default().insert(diff_id);
            }
        }
        claims.into_iter().filter(|(_, diff_ids)| diff_ids.len() > 1).map(|(digest, _)| digest).collect()
    }

    fn diff_id_of_shared_blob(&self, digest: &str, remaining: &mut u64) -> io::Result<String> {
        let mut file = self.shared_blobs(BlobKind::Layer).open(digest)?;
        if file.metadata()?.len() > *remaining || bounded_digest(&file, remaining)? != digest {
            return Err(io::ErrorKind::InvalidData.into());
        }
        file.rewind()?;
        bounded_digest(decompressed(file)?, remaining)
    }

    /// Lists the pods whose containers or volumes were created from one of `images`.
    fn pods_running(&self, images: &[Image]) -> Result<String, ImageError> {
        let mut leases = self.leases()?;
        leases.retain(|lease| images.iter().any(|image| image.id == lease.image && image.layers == lease.layers));
        let pods: BTreeSet<String> = leases.into_iter().map(|lease| lease.holder).collect();
        Ok(Vec::from_iter(pods).join(" "))
    }
}

/// Hashes `source`, and deducts its length from `remaining`. Fails if that does not suffice.
fn bounded_digest(source: impl Read, remaining: &mut u64) -> io::Result<String> {
    let mut hash = IoWrapper(Sha256::new());
    let mut source = source.take(*remaining);
    let copied = io::copy(&mut source, &mut hash);
    *remaining = source.limit();
    copied?;
    if *remaining == 0 {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(format!("sha256:{}", hex::encode(hash.0.finalize())))
}

#[cfg(test)]
mod tests;
