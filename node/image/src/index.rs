//! The content of `index.json`: which name refers to which image. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Access, Image};

/// Bounds the records that pulls add, because every pod's start reads the whole index. A usual record has 2 KiB.
const MAX_PULLED_BYTES: usize = 4 << 20;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Index {
    /// The format of the records, which only `migrate` reads.
    #[serde(default, rename = "config_version")]
    pub version: u32,
    /// Whether `migrate` has computed the diff IDs that it can.
    #[serde(default)]
    pub has_recovered_diff_ids: bool,
    /// Oldest first.
    #[serde(rename = "images")]
    pub records: Vec<Record>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Record {
    #[serde(flatten)]
    pub image: Image,
    #[serde(default, skip_serializing_if = "Origin::is_unknown")]
    pub origin: Origin,
    /// The digests of all indexes and manifests that led to the image in its archive, and its own. Empty for a pull.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub digests: BTreeSet<String>,
}

impl Record {
    pub fn pulled(image: Image) -> Record {
        Record { image, origin: Origin::Pull, digests: BTreeSet::new() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Origin {
    /// The image may have been imported.
    #[default]
    Unknown,
    /// The image may have no other source.
    Import,
    Pull,
    /// From the file that the cluster was cloned from.
    Saved,
}

impl Origin {
    fn is_unknown(&self) -> bool {
        *self == Origin::Unknown
    }
}

impl Index {
    /// Moves the name to an image whose layers are verified. If the same image had the name, its pull authorization is
    /// kept.
    pub fn insert(&mut self, mut new: Record) {
        let has_name = |old: &Record| {
            old.image.reference == new.image.reference
                && (!old.image.reference.is_empty() || old.image.id == new.image.id)
        };
        if let Some(position) = self.records.iter().position(has_name) {
            let mut old = self.records.remove(position);
            let is_twin = |other: &Record| other.image.layers == old.image.layers && replaces(&other.image, &old.image);
            if old.image.id == new.image.id {
                if matches!(old.origin, Origin::Import | Origin::Saved) {
                    new.origin = old.origin;
                }
                new.image.access = old.image.access.merge(new.image.access);
                new.digests.append(&mut old.digests);
            } else if !self.records.iter().any(is_twin) {
                old.image.reference.clear();
                self.records.insert(position, old);
            }
        }
        self.records.retain(|old| !old.image.reference.is_empty() || !replaces(&new.image, &old.image));
        self.records.push(new);
    }

    /// Whether [`Index::prune`] is due.
    pub fn is_too_large(&self) -> bool {
        self.pulled_bytes() > MAX_PULLED_BYTES
    }

    /// Forgets pulled images until half of the limit is free. The newest go first, so that a flood of names does not
    /// displace the images that were there before it. The last record stays, and one for each ID that is `in_use`.
    pub fn prune(&mut self, in_use: &BTreeSet<String>) {
        let mut bytes = self.pulled_bytes();
        let mut records_by_id: BTreeMap<String, usize> = BTreeMap::new();
        for record in &self.records {
            *records_by_id.entry(record.image.id.clone()).or_default() += 1;
        }
        for position in (0..self.records.len().saturating_sub(1)).rev() {
            if bytes <= MAX_PULLED_BYTES / 2 {
                return;
            }
            let record = &self.records[position];
            let count = records_by_id.entry(record.image.id.clone()).or_default();
            if record.origin == Origin::Pull && (*count > 1 || !in_use.contains(&record.image.id)) {
                *count -= 1;
                bytes -= encoded_len(record);
                self.records.remove(position);
            }
        }
    }

    fn pulled_bytes(&self) -> usize {
        self.records.iter().filter(|record| record.origin == Origin::Pull).map(encoded_len).sum()
    }
}

/// Returns the bytes that a value takes in the index.
pub(super) fn encoded_len(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |bytes| bytes.len())
}

/// Whether `image` makes an untagged record needless. A private image never replaces a public one.
fn replaces(image: &Image, untagged: &Image) -> bool {
    image.id == untagged.id && (image.access == Access::Public || untagged.access != Access::Public)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ImageConfig;

    fn record(reference: &str, id: &str, origin: Origin) -> Record {
        let image = Image { id: id.to_owned(), reference: reference.to_owned(), ..Image::default() };
        let digests = BTreeSet::from_iter((origin == Origin::Import).then(|| id.to_owned()));
        Record { image, origin, digests }
    }

    fn names(index: &Index) -> Vec<String> {
        index.records.iter().map(|record| format!("{}={}", record.image.reference, record.image.id)).collect()
    }

    #[test]
    fn untagged_record_stays_until_another_replaces_it() {
        let mut index = Index::default();
        for (reference, id, is_private, expected) in [
            ("a", "1", false, "a=1"),
            ("a", "2", false, "=1 a=2"),
            ("b", "2", false, "=1 a=2 b=2"),
            ("a", "3", false, "=1 b=2 a=3"),
            ("c", "1", true, "=1 b=2 a=3 c=1"),
            ("d", "1", false, "b=2 a=3 c=1 d=1"),
            ("", "4", false, "b=2 a=3 c=1 d=1 =4"),
            ("", "5", false, "b=2 a=3 c=1 d=1 =4 =5"),
            ("", "4", false, "b=2 a=3 c=1 d=1 =5 =4"),
        ] {
            let mut new = record(reference, id, Origin::Pull);
            if is_private {
                new.image.access = Access::nobody();
            }
            index.insert(new);
            assert_eq!(names(&index).join(" "), expected);
        }
    }

    #[test]
    fn flood_of_names_displaces_no_other_image() {
        let flood = |number: usize| {
            let mut new = record(&format!("flood-{number}"), "large", Origin::Pull);
            new.image.config = ImageConfig { user: "x".repeat(MAX_PULLED_BYTES / 5), ..ImageConfig::default() };
            new
        };
        let mut index = Index::default();
        index.insert(record("earlier", "1", Origin::Pull));
        (0..3).for_each(|number| index.insert(flood(number)));
        index.insert(record("imported", "2", Origin::Import));
        index.insert(record("imported", "2", Origin::Pull));
        index.insert(record("running", "3", Origin::Pull));
        assert!(!index.is_too_large());
        (3..5).for_each(|number| index.insert(flood(number)));
        assert!(index.is_too_large());
        index.prune(&BTreeSet::from(["3".to_owned(), "large".to_owned()]));
        assert_eq!(names(&index), ["earlier=1", "flood-0=large", "imported=2", "running=3", "flood-4=large"]);
    }
}
