//! Collects the images of a cluster's nodes, while their agents run. Everything blocks.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, BufWriter, Read, Seek},
    path::Path,
    time::SystemTime,
};

use flate2::{Compression, write::GzEncoder};

use super::{
    DigestReader,
    catalog::{Catalog, SavedImage, SavedLayer},
    in_parallel,
    pack::pack,
};
use crate::{BlobKind, ClusterImport, ImageError, ImageStore, import::bytes_digest, index::Record, leases::LayerPin};

/// Level 1 has fixed Huffman codes, and so much larger output. Higher levels gain little for their time.
const COMPRESSION: Compression = Compression::new(2);
/// Compressing is slow in the pieces of a tar archive.
const BUFFER_BYTES: usize = 128 << 10;

/// Stores a blob under its digest. It may get one blob several times.
pub type BlobSink<'a> = dyn FnMut(&str, &mut dyn Read) -> io::Result<()> + 'a;

#[derive(Default)]
pub struct Outcome {
    pub catalog: Catalog,
    /// Why images were left out, by name.
    pub skipped: BTreeMap<String, String>,
}

/// An image of one node.
struct Candidate<'a> {
    store: &'a ImageStore,
    record: Record,
    import: Option<ClusterImport>,
}

/// Saves the named images of `stores`, and the untagged ones that containers or `references` use. `blob_dir` may have
/// the original blobs of layers, by their hexadecimal digests.
pub fn save(
    stores: &[ImageStore],
    references: &BTreeSet<String>,
    blob_dir: &Path,
    sink: &mut BlobSink<'_>,
) -> Result<Outcome, ImageError> {
    let (candidates, _pins) = candidates(stores, references)?;
    let mut outcome = Outcome::default();
    let mut holders = BTreeMap::new();
    for Candidate { store, record, import } in candidates {
        let is_complete = store.is_complete(&record.image);
        let image = SavedImage::from(record);
        let catalog = &mut outcome.catalog;
        for digest in [&image.id, &image.digest] {
            if let Some(bytes) = store.read_blob(digest).filter(|bytes| bytes_digest(bytes) == *digest) {
                sink(digest, &mut &bytes[..]).map_err(ImageError::io("save", digest))?;
                catalog.documents.insert(digest.clone());
            }
        }
        if !is_complete || !catalog.documents.contains(&image.id) {
            outcome.skipped.insert(image.name_or_id().to_owned(), "its files on the node are incomplete".to_owned());
            continue;
        }
        if let Some(import) = import {
            catalog.imports.entry(image.reference.clone()).or_insert(import);
        }
        holders.extend(image.layers.iter().map(|digest| (digest.clone(), store)));
        catalog.add(image);
    }
    // Another node may have had an intact copy.
    outcome.skipped.retain(|name, _| !outcome.catalog.images.iter().any(|image| image.name_or_id() == name));
    holders.retain(|digest, _| outcome.catalog.images_with(digest).next().is_some());
    in_parallel(
        &Vec::from_iter(holders),
        |(digest, store)| open_layer(store, digest, blob_dir),
        |(digest, _), opened| outcome.add_layer(digest, opened, sink).map_err(ImageError::io("save layer", digest)),
    )?;
    outcome.catalog.remove_unused_layers();
    Ok(outcome)
}

impl Outcome {
    /// Stores a layer, or leaves out its images if it cannot be read.
    fn add_layer(
        &mut self,
        digest: &String,
        opened: io::Result<(SavedLayer, File)>,
        sink: &mut BlobSink<'_>,
    ) -> io::Result<()> {
        match opened {
            Ok((layer, mut file)) => {
                sink(&layer.blob, &mut file)?;
                self.catalog.layers.insert(digest.clone(), layer);
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                return Err(error);
            }
            Err(error) => {
                for image in self.catalog.images.extract_if(.., |image| image.layers.contains(digest)) {
                    self.skipped.insert(image.name_or_id().to_owned(), format!("cannot read layer {digest}: {error}"));
                }
            }
        }
        Ok(())
    }
}

/// Lists the images, first those that get a tag on which nodes disagree. The pins protect their layers.
fn candidates<'a>(
    stores: &'a [ImageStore],
    references: &BTreeSet<String>,
) -> Result<(Vec<Candidate<'a>>, Vec<LayerPin>), ImageError> {
    let mut candidates = Vec::new();
    let mut pins = Vec::new();
    for store in stores {
        let in_use = store.in_use()?;
        let mut records = store.index()?.records;
        records.retain(|Record { image, .. }| {
            let is_referenced = references.contains(&image.id) || references.contains(&image.digest);
            !image.reference.is_empty() || is_referenced || in_use.contains(&image.id)
        });
        let mut pin = store.pin()?;
        pin.add_layers(store, records.iter().flat_map(|record| record.image.layers.clone()).collect())?;
        pins.push(pin);
        let mut imports = store.applied_imports();
        for record in records {
            candidates.push(Candidate { store, import: imports.remove(&record.image.reference), record });
        }
    }
    let now = SystemTime::now();
    candidates.sort_by_cached_key(|Candidate { store, record, import }| {
        (Reverse(import.as_ref().map(|import| import.generation)), store.age(&record.image, now))
    });
    Ok((candidates, pins))
}

/// Returns a layer's original blob if an intact one is at hand, and else packs the layer.
fn open_layer(store: &ImageStore, digest: &str, blob_dir: &Path) -> io::Result<(SavedLayer, File)> {
    let diff_id = store.stored_layer(digest).and_then(|record| record.diff_id);
    let copies = [
        File::open(blob_dir.join(digest.trim_start_matches("sha256:"))),
        store.shared_blobs(BlobKind::Layer).open(digest),
    ];
    let is_original = |file: &File| diff_id.is_some() && DigestReader::new(file).finish().is_ok_and(|it| it == digest);
    let (blob, mut file) = match copies.into_iter().flatten().find(is_original) {
        Some(file) => (digest.to_owned(), file),
        None => {
            let file = pack_to_temp_file(store, digest)?;
            (DigestReader::new(&file).finish()?, file)
        }
    };
    file.rewind()?;
    let implicit_dirs = store.read_implicit_dirs(digest).map_err(io::Error::other)?.unwrap_or_default();
    Ok((SavedLayer { blob, size: file.metadata()?.len(), diff_id, implicit_dirs }, file))
}

fn pack_to_temp_file(store: &ImageStore, digest: &str) -> io::Result<File> {
    let path = store.tmp_path("packed");
    let file = File::create_new(&path)?;
    fs::remove_file(path)?;
    let output = BufWriter::with_capacity(BUFFER_BYTES, GzEncoder::new(file, COMPRESSION));
    let mut file = pack(&store.layer_dir(digest), output)?.into_inner()?.finish()?;
    file.rewind()?;
    Ok(file)
}
