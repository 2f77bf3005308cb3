//! Air-gap image preloading: imports archives from the agent's images directory before the first pod starts, and
//! when they change. Their images are exempt from garbage collection while the archive exists, because they cannot be
//! pulled again.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use host::util::blocking::in_place;
use serde::{Deserialize, Serialize};

use super::ImageStore;

/// Records which images came from which archive.
const STATE_FILE: &str = "archives.json";
/// The directory is polled, because it may be on a network file system.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Size and mtime (seconds, nanoseconds), to detect a replaced file. Only compared, and stored as a JSON array.
type FileStamp = (u64, i64, i64);

/// Imported archives by path.
type Preloaded = BTreeMap<PathBuf, Archive>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Archive {
    #[serde(rename = "mark")]
    stamp: FileStamp,
    /// The ids of its images.
    images: BTreeSet<String>,
}

impl ImageStore {
    /// Imports archives that are new or whose images are incomplete. Logs and skips unreadable ones.
    pub async fn preload_archives(&self, dir: &Path) {
        let previous = self.load_preloaded();
        let mut current = Preloaded::new();
        let found = match in_place(|| archives(dir)) {
            Ok(found) => found,
            Err(error) => {
                return tracing::error!(%error, dir = %dir.display(), "failed to list image archives");
            }
        };
        for (path, stamp) in found {
            let is_imported = |recorded: &&Archive| {
                recorded.stamp == stamp && recorded.images.iter().all(|id| in_place(|| self.is_image_complete(id)))
            };
            let archive = match previous.get(&path).filter(is_imported) {
                Some(recorded) => recorded.clone(),
                None => match self.import(&path).await {
                    Ok(images) => {
                        let names: Vec<&str> = images.iter().map(|image| image.reference.as_str()).collect();
                        tracing::info!(archive = %path.display(), images = names.join(" "), "imported image archive");
                        Archive { stamp, images: images.into_iter().map(|image| image.id).collect() }
                    }
                    Err(error) => {
                        tracing::error!(%error, archive = %path.display(), "failed to import image archive");
                        // The images of the file that it replaced stay exempt from garbage collection.
                        let Some(recorded) = previous.get(&path) else { continue };
                        recorded.clone()
                    }
                },
            };
            current.insert(path, archive);
        }
        if current == previous {
            return;
        }
        let text = serde_json::to_vec_pretty(&current).unwrap_or_default();
        if let Err(error) = in_place(|| self.write_file(&self.root().join(STATE_FILE), &text)) {
            tracing::warn!(%error, "failed to record imported archives; they will be imported again on the next start");
        }
    }

    /// Returns the IDs of the images that have an archive in the directory.
    pub(super) fn ids_with_preloaded_archive(&self) -> BTreeSet<String> {
        self.load_preloaded().into_values().flat_map(|archive| archive.images).collect()
    }

    /// Imports archives that are added or replaced, until dropped. Waits until the directory is unchanged for one
    /// interval, since a file may still be being copied.
    pub async fn watch_archives(self, dir: PathBuf) {
        let mut handled: BTreeMap<_, _> = self.load_preloaded().into_iter().map(|(path, a)| (path, a.stamp)).collect();
        let mut previous = handled.clone();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Ok(found) = in_place(|| archives(&dir)) else { continue };
            if found == previous && found != handled {
                self.preload_archives(&dir).await;
                handled.clone_from(&found);
            }
            previous = found;
        }
    }

    /// Returns the IDs of preloaded images.
    pub fn preloaded_ids(&self) -> BTreeSet<String> {
        self.load_preloaded().into_values().flat_map(|archive| archive.images).collect()
    }

    fn is_image_complete(&self, id: &str) -> bool {
        self.get(id).is_some_and(|image| self.is_complete(&image))
    }

    fn load_preloaded(&self) -> Preloaded {
        in_place(|| {
            let text = fs::read(self.root().join(STATE_FILE)).unwrap_or_default();
            serde_json::from_slice(&text).unwrap_or_default()
        })
    }
}

/// Lists a directory's files, skipping hidden ones, which may still be being copied.
fn archives(dir: &Path) -> io::Result<BTreeMap<PathBuf, FileStamp>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        entries => entries?,
    };
    let mut found = BTreeMap::new();
    for entry in entries {
        let entry = entry?;
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        // Follows symlinks.
        let Some(meta) = fs::metadata(entry.path()).ok().filter(|meta| meta.is_file() && !is_hidden) else { continue };
        found.insert(entry.path(), (meta.len(), meta.mtime(), meta.mtime_nsec()));
    }
    Ok(found)
}
