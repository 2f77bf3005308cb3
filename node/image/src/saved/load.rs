//! Loads saved images into a clone. Everything blocks.
//!
//! `images/saved/` in the cluster's data directory has `catalog.json`, `documents/` and the unpacked `layers/`. It
//! never changes afterwards. The store of each node has symbolic links to these layers.

use std::{
    cmp::Reverse,
    fs,
    io::{self, Read},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use nix::sys::stat::{Mode, umask};

use super::{
    DigestReader,
    catalog::{Catalog, SavedImage, SavedLayer},
    in_parallel,
};
use crate::{
    Access, CacheSettings, Image, ImageCache, ImageConfig, ImageError, ImageStore, Registries,
    index::{Origin, Record},
    layer::sync_file_system,
    layer_records::LayerRecord,
    manifest::ConfigFile,
    registry::MAX_DOCUMENT_BYTES,
    size_limits::Budget,
    store::short_digest,
    unpack::{self, Purpose},
};

const SAVED_DIR: &str = "images/saved";
const CATALOG_FILE: &str = "catalog.json";
const DOCUMENTS_DIR: &str = "documents";
const LAYERS_DIR: &str = "layers";

/// The blobs of a saved cluster.
pub trait BlobSource: Sync {
    /// Passes a blob to `read`, unverified.
    fn read_blob(&self, digest: &str, read: impl FnOnce(&mut dyn Read) -> io::Result<()>) -> io::Result<()>;
}

/// Unpacks the images for the new cluster in `data_dir`, and adds them to its nodes. The caller removes `data_dir`
/// after a failure.
pub fn load(
    mut catalog: Catalog,
    source: &impl BlobSource,
    data_dir: &Path,
    node_dirs: &[PathBuf],
    cache_dir: Option<&Path>,
) -> Result<(), ImageError> {
    catalog.validate().map_err(io::Error::other).map_err(ImageError::io("read", "the image catalog"))?;
    // As in the agent, which has not started yet: container users must be able to enter implicit directories.
    umask(Mode::from_bits_truncate(0o022));
    // Makes the parent of `dir` private.
    let store = ImageStore::open(data_dir, Registries::default())?;
    let dir = data_dir.join(SAVED_DIR);
    for name in [DOCUMENTS_DIR, LAYERS_DIR] {
        fs::create_dir_all(dir.join(name)).map_err(ImageError::io("create directory", &dir))?;
    }
    for digest in &catalog.documents {
        let copy = |blob: &mut dyn Read| {
            io::copy(&mut blob.take(MAX_DOCUMENT_BYTES), &mut fs::File::create(document_path(&dir, digest))?).map(drop)
        };
        read_verified(source, digest, copy).map_err(ImageError::io("load", digest))?;
    }
    catalog.images.retain(|image| {
        // A registry may have the image for this machine's architecture.
        let warn = |error: &io::Error| tracing::warn!(%error, image = image.name_or_id(), "skipping a saved image");
        record_of(&dir, image).inspect_err(warn).is_ok()
    });
    catalog.remove_unused_layers();
    load_layers(&catalog, source, &dir, cache_dir)?;
    store.write_file(&dir.join(CATALOG_FILE), &serde_json::to_vec(&catalog).unwrap_or_default())?;
    add_to_nodes(&catalog, data_dir, node_dirs)
}

/// Gives a clone's saved images to a node that has never had an image. Does nothing in other clusters.
pub fn add_to_node(data_dir: &Path, node_dir: &Path) -> Result<(), ImageError> {
    let path = data_dir.join(SAVED_DIR).join(CATALOG_FILE);
    if !path.exists() || node_dir.join("images/index.json").exists() {
        return Ok(());
    }
    let catalog = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice::<Catalog>(&bytes)?));
    add_to_nodes(&catalog.map_err(ImageError::io("read", &path))?, data_dir, &[node_dir.to_owned()])
}

fn load_layers(
    catalog: &Catalog,
    source: &impl BlobSource,
    dir: &Path,
    cache_dir: Option<&Path>,
) -> Result<(), ImageError> {
    // The agent enforces the size limit of the blobs, and reports a cache that is unusable.
    let settings = cache_dir.map(|dir| CacheSettings { dir: dir.to_owned(), max_bytes: u64::MAX });
    let cache = settings.and_then(|settings| ImageCache::open(&settings).ok());
    let cache = cache.filter(|cache| cache.is_on_disk_of(dir)).map(|cache| cache.unpacked);
    let mut layers = Vec::from_iter(&catalog.layers);
    layers.sort_by_key(|(_, layer)| Reverse(layer.size));
    let load_layer = |(digest, layer): &(&String, &SavedLayer)| {
        let dest = dir.join(LAYERS_DIR).join(short_digest(digest));
        let is_public = catalog.images_with(digest).any(|image| image.access == Access::Public);
        match cache.as_ref().filter(|_| is_public) {
            Some(cache) => cache.link_or_unpack(&layer.blob, &dest, || unpack_layer(source, layer, &dest)),
            None => unpack_layer(source, layer, &dest),
        }
    };
    let loaded = in_parallel(&layers, load_layer, |(digest, _), result| {
        result.map_err(|error| ImageError::Unpack {
            image: catalog.images_with(digest).next().map_or("", SavedImage::name_or_id).to_owned(),
            layer: (*digest).clone(),
            message: error.to_string(),
        })
    });
    if let Some(cache) = &cache {
        cache.trim();
    }
    loaded
}

fn unpack_layer(source: &impl BlobSource, layer: &SavedLayer, dest: &Path) -> io::Result<()> {
    fs::create_dir(dest)?;
    let budget = Budget::of_image(layer.size, dest);
    read_verified(source, &layer.blob, |blob| {
        unpack::unpack_as(Purpose::SavedLayer, blob, &budget, dest).map(drop).map_err(io::Error::other)
    })
}

/// A wrong digest is reported first, because it explains an error of `read`.
fn read_verified(
    source: &impl BlobSource,
    digest: &str,
    read: impl FnOnce(&mut dyn Read) -> io::Result<()>,
) -> io::Result<()> {
    source.read_blob(digest, |blob| {
        let mut blob = DigestReader::new(blob);
        let result = read(&mut blob);
        if blob.finish()? != digest {
            return Err(io::Error::other("the file is corrupt: the content does not match its digest"));
        }
        result
    })
}

/// The indexes are written last, after a single flush of all that they refer to.
fn add_to_nodes(catalog: &Catalog, data_dir: &Path, node_dirs: &[PathBuf]) -> Result<(), ImageError> {
    let dir = data_dir.join(SAVED_DIR);
    let records: io::Result<Vec<Record>> = catalog.images.iter().map(|image| record_of(&dir, image)).collect();
    let records = records.map_err(ImageError::io("read", &dir))?;
    let mut stores = Vec::new();
    for node_dir in node_dirs {
        let store = ImageStore::open(node_dir, Registries::default())?;
        link_content(catalog, data_dir, &store).map_err(ImageError::io("add the saved images to", store.root()))?;
        stores.push(store);
    }
    sync_file_system(&dir).map_err(ImageError::io("flush", &dir))?;
    for store in stores {
        store.write_applied_imports(&catalog.imports)?;
        store.update_index(|index| {
            index.records.clone_from(&records);
            index.has_recovered_diff_ids = true;
        })?;
    }
    Ok(())
}

fn link_content(catalog: &Catalog, data_dir: &Path, store: &ImageStore) -> io::Result<()> {
    for digest in &catalog.documents {
        let blob = store.root().join("blobs").join(digest.replacen(':', "/", 1));
        fs::copy(document_path(&data_dir.join(SAVED_DIR), digest), blob)?;
    }
    for (digest, layer) in &catalog.layers {
        let link = store.layer_dir(digest);
        // Relative, so that the data directory can be moved.
        let below_data_dir = link.strip_prefix(data_dir).map_err(io::Error::other)?;
        let to_data_dir: PathBuf = below_data_dir.iter().skip(1).map(|_| "..").collect();
        if !link.exists() {
            symlink(to_data_dir.join(SAVED_DIR).join(LAYERS_DIR).join(short_digest(digest)), &link)?;
        }
        // A layer without a record is not reused by other images, so it needs no list of implicit directories.
        if layer.diff_id.is_some() {
            let list = store.implicit_dirs_file(digest);
            fs::create_dir_all(list.parent().unwrap_or(&list))?;
            fs::write(list, serde_json::to_vec(&layer.implicit_dirs)?)?;
            // Only access to one of its images gives access to the layer.
            let record = LayerRecord { diff_id: layer.diff_id.clone(), access: Access::nobody() };
            store.write_layer_record(digest, &record).map_err(io::Error::other)?;
        }
    }
    Ok(())
}

/// Fails for an image of another architecture, in place of which the node pulls its own.
fn record_of(dir: &Path, saved: &SavedImage) -> io::Result<Record> {
    let SavedImage { reference, id, digest, digests, layers, size, access, is_artifact } = saved.clone();
    let file = match is_artifact {
        true => ConfigFile::default(),
        false => ConfigFile::parse(&fs::read(document_path(dir, &id))?).map_err(io::Error::other)?,
    };
    let config = ImageConfig { artifact: is_artifact, ..file.config() };
    if let Some(architecture) = &config.foreign_architecture {
        return Err(io::Error::other(format!("the image is built for {architecture}, unlike this node")));
    }
    Ok(Record { image: Image { id, digest, reference, config, layers, size, access }, origin: Origin::Saved, digests })
}

fn document_path(dir: &Path, digest: &str) -> PathBuf {
    dir.join(DOCUMENTS_DIR).join(short_digest(digest))
}
