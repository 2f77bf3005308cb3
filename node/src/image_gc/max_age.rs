//! Removes the images that have been unused for longer than `--image-maximum-gc-age`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use image::{GcScope, ImageError, ImageStore};

/// Since when each image, by its ID, has been unused. As in the kubelet, the count starts over with the process.
#[derive(Default)]
pub struct UnusedImages(BTreeMap<String, Instant>);

impl UnusedImages {
    /// Records which images are unused, and removes the expired ones. `protected` has the IDs that pods need.
    pub fn remove_expired(
        &mut self,
        images: &ImageStore,
        mut protected: BTreeSet<String>,
        max_age: Duration,
        now: Instant,
    ) -> Result<(), ImageError> {
        let mut stored: BTreeSet<String> = images.list()?.into_iter().map(|image| image.id).collect();
        protected.append(&mut images.preloaded_ids());
        protected.append(&mut images.in_use()?);
        protected.append(&mut images.imported_ids()?);
        let expired = self.observe(&stored - &protected, max_age, now);
        if expired.is_empty() {
            return Ok(());
        }
        for id in expired {
            match images.remove(&id) {
                Ok(_) => tracing::info!(image = id, "removed an image that was unused for --image-maximum-gc-age"),
                Err(ImageError::InUse { .. }) => continue,
                Err(error) => return Err(error),
            }
            self.0.remove(&id);
            stored.remove(&id);
        }
        // Naming the remaining images spares the untagged ones until they expire too.
        images.gc(&(&stored | &protected), GcScope::Unreferenced).map(drop)
    }

    /// Returns those of the `unused` images that have expired.
    fn observe(&mut self, unused: BTreeSet<String>, max_age: Duration, now: Instant) -> Vec<String> {
        self.0.retain(|id, _| unused.contains(id));
        for id in unused {
            self.0.entry(id).or_insert(now);
        }
        self.0.iter().filter(|(_, since)| now.duration_since(**since) > max_age).map(|(id, _)| id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use image::{Image, Registries};
    use serde_json::json;

    use super::*;

    #[test]
    fn age_counts_from_the_last_use_and_spares_imports() {
        let dir = tempfile::tempdir().expect("a directory");
        let images = ImageStore::open(dir.path(), Registries::default()).expect("a store");
        let digest = |number: u8| format!("sha256:{number:064}");
        let records = [("imported:1", 1, "Import"), ("", 2, "Pull"), ("pulled:1", 3, "Pull")];
        let records = records.map(|(name, id, origin)| {
            let image = Image { id: digest(id), digest: digest(id + 10), reference: name.into(), ..Image::default() };
            let mut record = json!(image);
            record["origin"] = origin.into();
            record
        });
        std::fs::write(images.root().join("index.json"), json!({"images": records}).to_string()).expect("an index");
        let mut unused = UnusedImages::default();
        let start = Instant::now();
        for (seconds, used, expected) in
            [(0, None, vec![1, 2, 3]), (60, Some(2), vec![1, 2, 3]), (61, None, vec![1, 2]), (122, None, vec![1])]
        {
            let now = start + Duration::from_secs(seconds);
            let used = used.into_iter().map(digest).collect();
            unused.remove_expired(&images, used, Duration::from_secs(60), now).expect("collected");
            let kept: Vec<String> = images.list().expect("a list").into_iter().map(|image| image.id).collect();
            assert_eq!(kept, expected.into_iter().map(digest).collect::<Vec<_>>(), "after {seconds}s");
        }
    }
}
