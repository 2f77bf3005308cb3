//! Describes the images of a saved cluster. This is a stored format: a new field needs a default. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Component, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{Access, ClusterImport, Reference, index::Record, is_digest, store::short_digest};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Catalog {
    pub(super) images: Vec<SavedImage>,
    /// By the digest that the images list.
    pub(super) layers: BTreeMap<String, SavedLayer>,
    /// The digests of the blobs that are manifests and configs.
    pub(super) documents: BTreeSet<String>,
    /// The cluster-wide imports that have been applied, by image name.
    pub(super) imports: BTreeMap<String, ClusterImport>,
}

/// The fields are those of an [`Image`](crate::Image) and its record.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SavedImage {
    pub reference: String,
    pub id: String,
    pub digest: String,
    pub digests: BTreeSet<String>,
    pub layers: Vec<String>,
    pub size: u64,
    pub access: Access,
    pub is_artifact: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SavedLayer {
    /// The digest of an OCI layer archive that has the layer's files.
    pub blob: String,
    /// Of that blob.
    pub size: u64,
    /// Of the original archive, if there was one.
    pub diff_id: Option<String>,
    pub implicit_dirs: BTreeSet<PathBuf>,
}

impl SavedImage {
    pub fn name_or_id(&self) -> &str {
        if self.reference.is_empty() { &self.id } else { &self.reference }
    }
}

impl From<Record> for SavedImage {
    fn from(Record { image, mut digests, .. }: Record) -> SavedImage {
        digests.insert(image.digest.clone());
        SavedImage {
            reference: image.reference,
            id: image.id,
            digest: image.digest,
            digests,
            layers: image.layers,
            size: image.size,
            access: image.access,
            is_artifact: image.config.artifact,
        }
    }
}

impl Catalog {
    /// Counts an image with several names once.
    pub fn image_count(&self) -> usize {
        self.images.iter().map(|image| &image.id).collect::<BTreeSet<_>>().len()
    }

    /// Adds one node's image. If another image already has its tag, it is named by its digest.
    pub(super) fn add(&mut self, mut new: SavedImage) {
        if self.images.iter().any(|old| old.reference == new.reference && old.id != new.id)
            && let Ok(reference) = Reference::parse(&new.reference)
        {
            new.reference = format!("{}@{}", reference.name(), new.digest);
        }
        match self.images.iter_mut().find(|old| old.reference == new.reference && old.id == new.id) {
            Some(old) => {
                old.access = std::mem::take(&mut old.access).merge(new.access);
                old.digests.append(&mut new.digests);
            }
            None => self.images.push(new),
        }
    }

    /// Returns the images that have a layer.
    pub(super) fn images_with(&self, layer: &str) -> impl Iterator<Item = &SavedImage> {
        self.images.iter().filter(move |image| image.layers.iter().any(|digest| digest == layer))
    }

    pub(super) fn remove_unused_layers(&mut self) {
        let used: BTreeSet<&String> = self.images.iter().flat_map(|image| &image.layers).collect();
        self.layers.retain(|digest, _| used.contains(digest));
    }

    /// Checks that the images are complete, and all that becomes a path.
    pub(super) fn validate(&self) -> Result<(), String> {
        let of_layers = self.layers.iter().flat_map(|(digest, layer)| [digest, &layer.blob]);
        let of_images = self.images.iter().map(|image| &image.digest);
        if let Some(text) = of_layers.chain(of_images).chain(&self.documents).find(|text| !is_digest(text)) {
            return Err(format!("{text:?} is not a valid sha256 digest"));
        }
        if self.layers.keys().map(|digest| short_digest(digest)).collect::<BTreeSet<_>>().len() < self.layers.len() {
            return Err("two layers have the same directory".to_owned());
        }
        let mut dirs = self.layers.values().flat_map(|layer| &layer.implicit_dirs);
        if let Some(dir) = dirs.find(|dir| !dir.components().all(|part| matches!(part, Component::Normal(_)))) {
            return Err(format!("the directory {dir:?} is outside its layer"));
        }
        for image in &self.images {
            if !image.reference.is_empty() && Reference::parse(&image.reference).is_err() {
                return Err(format!("{:?} is not a valid image name", image.reference));
            }
            if !self.documents.contains(&image.id) || !image.layers.iter().all(|it| self.layers.contains_key(it)) {
                return Err(format!("image {:?} is incomplete", image.name_or_id()));
            }
        }
        Ok(())
    }
}
