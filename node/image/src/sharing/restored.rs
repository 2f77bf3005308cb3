//! Imported images in backups. A backup has the archives that a node keeps for its peers, since the unpacked layers
//! cannot prove their diff IDs. A restore writes them to a directory of their own, from which the agent imports them.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use host::util::blocking::in_place;
use k8s_openapi::api::core::v1::ConfigMap;

use super::{BlobDir, BlobKind, ClusterImport, IMPORTS_CONFIG_MAP, SHARED_DIR};
use crate::{
    ImageError, ImageStore,
    index::Origin,
    store::{TempEntry, run_blocking},
};

/// As for the directory of preloaded archives.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub fn imported_archives_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("images").join(SHARED_DIR).join(BlobKind::Archive.name())
}

impl ImageStore {
    /// Returns the names of the imported images that a backup cannot have. Blocks.
    pub fn imports_without_archive(&self) -> Result<Vec<String>, ImageError> {
        let (preloaded, applied) = (self.ids_with_preloaded_archive(), self.applied_imports());
        let archives = self.shared_blobs(BlobKind::Archive).dir;
        let is_kept = |import: &ClusterImport| archives.join(file_name(import)).exists();
        let records = self.index()?.records.into_iter().filter(|record| record.origin == Origin::Import);
        let images = records.map(|record| record.image);
        let images =
            images.filter(|it| !preloaded.contains(&it.id) && !applied.get(&it.reference).is_some_and(is_kept));
        Ok(images.map(|image| image.reference).filter(|name| !name.is_empty()).collect())
    }

    /// Imports the archives that appear in `dir`, and deletes them, until dropped. One that fails stays, and is tried
    /// again at the next start.
    pub async fn import_restored(self, dir: PathBuf) {
        let inbox = BlobDir { dir, max_bytes: u64::MAX };
        let mut failed = BTreeSet::new();
        loop {
            let names = in_place(|| list(&inbox.dir));
            if !names.is_subset(&failed)
                && let Some(imports) = self.recorded_imports().await
            {
                for import in in_order(imports, &names.difference(&failed).cloned().collect()) {
                    if let Err(error) = self.import_from_inbox(&inbox, &import).await {
                        tracing::error!(%error, archive = import.digest, "failed to import a restored image archive");
                        failed.insert(file_name(&import).to_owned());
                    }
                }
                // The others are imported now, or a later import has replaced all their images.
                for name in names.difference(&failed) {
                    let _ = in_place(|| fs::remove_file(inbox.dir.join(name)));
                }
                failed.extend(in_place(|| list(&inbox.dir)).intersection(&names).cloned());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns `None` if they are not known yet.
    async fn recorded_imports(&self) -> Option<Vec<ClusterImport>> {
        let (namespace, name) = IMPORTS_CONFIG_MAP;
        let data = match self.peers()?.client.get::<ConfigMap>(namespace, name).await {
            Ok(config_map) => config_map.data.unwrap_or_default(),
            Err(error) => return error.is_not_found().then(Vec::new),
        };
        Some(data.values().filter_map(|json| serde_json::from_str(json).ok()).collect())
    }

    async fn import_from_inbox(&self, inbox: &BlobDir, import: &ClusterImport) -> Result<(), ImageError> {
        let archive = TempEntry(self.tmp_path("restored"));
        if !inbox.clone().copy_verified(&import.digest, &archive.0).await {
            return Err(crate::import::import_error(&import.digest, "it cannot be read".to_owned()));
        }
        let (store, import) = (self.clone(), import.clone());
        run_blocking(move || store.apply_import(&import, &archive, None).map(drop)).await
    }
}

/// Returns the imports whose archive is among `names`, oldest first, so that the latest one binds each name.
fn in_order(mut imports: Vec<ClusterImport>, names: &BTreeSet<String>) -> Vec<ClusterImport> {
    imports.retain(|import| names.contains(file_name(import)));
    imports.sort_by_key(|import| import.generation);
    imports.dedup();
    imports
}

fn file_name(import: &ClusterImport) -> &str {
    import.digest.trim_start_matches("sha256:")
}

fn list(dir: &Path) -> BTreeSet<String> {
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_restored_archive_is_imported_once_and_the_latest_last() {
        let import = |name: &str, generation| ClusterImport { digest: format!("sha256:{name}"), size: 1, generation };
        let recorded = vec![import("a", 3), import("absent", 2), import("b", 1), import("a", 3)];
        let names = ["a", "b", "replaced"].map(str::to_owned).into();
        assert_eq!(in_order(recorded, &names), [import("b", 1), import("a", 3)]);
    }
}
