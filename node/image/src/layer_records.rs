//! What is known of each unpacked layer: its diff ID, and which pull secrets have downloaded it.
//!
//! A layer's directory is named by the digest of its blob, but an image ID covers only the diff IDs, the digests of the
//! uncompressed archives. Any manifest can pair the two, so a stored layer is reused only through its record.

use std::{fs, path::PathBuf};

use host::util::blocking::in_place;
use serde::{Deserialize, Serialize};
use utils::AtomicFile;

use super::{
    Access, Image, ImageError, ImageStore,
    manifest::{ConfigFile, Layer},
    store::short_digest,
};

pub(super) const LAYER_RECORDS_DIR: &str = "layer-records";

#[derive(Serialize, Deserialize)]
pub(super) struct LayerRecord {
    /// Computed by this node. `None` for an artifact's file, which is not an archive.
    pub diff_id: Option<String>,
    /// Who has supplied the blob. To know its digest is no proof of access.
    pub access: Access,
}

impl LayerRecord {
    /// Fails if the image's configuration lists another diff ID for the layer.
    pub fn check(&self, image: &str, layer: &Layer) -> Result<(), ImageError> {
        match &layer.diff_id {
            Some(expected) if self.diff_id.as_ref() != Some(expected) => {
                let actual = self.diff_id.as_deref().unwrap_or("a file that is not an archive");
                Err(ImageError::corrupt(image, &layer.digest, expected, actual))
            }
            _ => Ok(()),
        }
    }
}

/// Whether a recorded image has the layers that its ID stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Verified,
    /// There is no proof either way, as for a layer without a record.
    Unknown,
    Mismatch,
}

impl ImageStore {
    /// Returns the record of a layer, if both exist.
    pub(super) fn stored_layer(&self, digest: &str) -> Option<LayerRecord> {
        in_place(|| {
            let record = serde_json::from_slice(&fs::read(self.layer_record_file(digest)).ok()?).ok()?;
            self.layer_dir(digest).is_dir().then_some(record)
        })
    }

    /// Needs no fsync: a layer whose record is lost is fetched again.
    pub(super) fn write_layer_record(&self, digest: &str, record: &LayerRecord) -> Result<(), ImageError> {
        let path = self.layer_record_file(digest);
        let bytes = serde_json::to_vec(record).map_err(|e| ImageError::io("encode", &path)(e.into()))?;
        let file = AtomicFile::new(&path).temp_path(self.tmp_path("record")).mode(0o644).without_sync();
        file.write(bytes).map_err(ImageError::io("write", &path))
    }

    /// Compares the records of an image's layers with its configuration.
    pub(super) fn verify(&self, image: &Image) -> Verdict {
        // Its ID is the digest of its manifest, which lists the blobs.
        if image.config.artifact {
            return Verdict::Verified;
        }
        let Some(diff_ids) = self.listed_diff_ids(image) else { return Verdict::Unknown };
        if image.layers.is_empty() && !diff_ids.is_empty() {
            return Verdict::Mismatch;
        }
        // The fix-up layer may follow those of the configuration.
        if !matches!(image.layers.len().checked_sub(diff_ids.len()), Some(0 | 1)) {
            return Verdict::Unknown;
        }
        let mut verdict = Verdict::Verified;
        for (digest, expected) in image.layers.iter().zip(&diff_ids) {
            match self.stored_layer(digest) {
                Some(record) if record.diff_id.as_ref() == Some(expected) => {}
                Some(_) => return Verdict::Mismatch,
                None => verdict = Verdict::Unknown,
            }
        }
        verdict
    }

    /// Returns the diff IDs in an image's stored configuration.
    pub(super) fn listed_diff_ids(&self, image: &Image) -> Option<Vec<String>> {
        ConfigFile::parse(&self.read_blob(&image.id)?).ok()?.diff_ids().map(<[String]>::to_vec)
    }

    fn layer_record_file(&self, digest: &str) -> PathBuf {
        self.root().join(LAYER_RECORDS_DIR).join(short_digest(digest))
    }
}
