//! The volumes that outlive their node.

use std::path::PathBuf;

use host::paths::StorageDirs;

use super::{Error, Record, handles, locate, moves, read_record, record_name};

impl Record {
    /// A volume whose record has no policy may be one to retain.
    pub fn is_retained(&self) -> bool {
        self.reclaim_policy.as_deref() != Some("Delete")
    }
}

/// Returns the directories of the retained volumes, and their records.
pub fn paths(storage: &StorageDirs) -> Result<Vec<PathBuf>, Error> {
    let mut dirs = Vec::from_iter(moves::list_staging(storage).into_iter().map(|staged| staged.path));
    for handle in handles(storage)? {
        if read_record(storage, &handle).unwrap_or_default().record.is_retained() {
            dirs.extend(Some(locate(storage, &handle)).filter(|dir| dir.is_dir()));
        }
    }
    let records = Vec::from_iter(dirs.iter().filter_map(|dir| {
        // The name of a staging directory begins with a dot already.
        let name = dir.file_name()?.to_str()?.trim_start_matches('.');
        Some(storage.default_dir.join(record_name(name)))
    }));
    Ok([dirs, records].concat())
}

#[cfg(test)]
mod tests {
    use api::well_known::{DIRECTORY_ANNOTATION, DIRECTORY_PENDING, LOCAL_PROVISIONER};
    use serde_json::{from_value, json};

    use super::*;
    use crate::{
        uninstall::{Retained, remove_files},
        volumes::local::{list, sync},
    };

    #[test]
    fn uninstall_keeps_volumes_unless_their_policy_is_delete() {
        for configured_dir in [None, Some("disk")] {
            let temp_dir = tempfile::tempdir().expect("a directory");
            let data_dir = temp_dir.path().join("data");
            let configured_dir = configured_dir.map(|name| temp_dir.path().join(name));
            let storage = StorageDirs { default_dir: data_dir.join("agent/storage"), configured_dir };
            for (handle, policy) in [("a", Some("Delete")), ("b", Some("Delete")), ("b", Some("Retain")), ("c", None)] {
                let metadata = json!({"name": handle, "annotations": {DIRECTORY_ANNOTATION: DIRECTORY_PENDING}});
                let csi = json!({"driver": LOCAL_PROVISIONER, "volumeHandle": handle});
                let spec = json!({"csi": csi, "persistentVolumeReclaimPolicy": policy});
                let volume = from_value(json!({"metadata": metadata, "spec": spec})).expect("a volume");
                sync(&storage, &volume).expect("synced");
            }
            let dirs = ["a", "b", "c"].map(|handle| locate(&storage, handle));
            std::fs::write(dirs[1].join("file"), "").expect("written");

            remove_files(&data_dir, Retained::Keep).expect("removed");
            let listed = list(&storage).expect("listed").into_iter().filter_map(|listed| listed.record.volume);
            assert_eq!(Vec::from_iter(listed), ["b", "c"]);
            assert!(!dirs[0].exists() && dirs[1].join("file").exists());

            remove_files(&data_dir, Retained::Delete).expect("removed");
            assert!(!data_dir.exists() && !dirs.iter().any(|dir| dir.exists()));
        }
    }
}
