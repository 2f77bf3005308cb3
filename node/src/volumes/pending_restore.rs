//! Keeps pods off a `hostPath` or `local` volume whose data is still in a backup.
//!
//! The restore of a cluster sets [`ANNOTATION`] on these PersistentVolumes, and `minik8s backup restore --volumes`
//! removes it. Meanwhile only the machine that was backed up gives a pod a directory without files.

use std::{io, path::Path};

use client::object;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};

use super::backup::{location::installed_at, unpack::has_data};
use crate::paths::StorageDirs;

/// On a PersistentVolume: the [machine](machine_of) from which the restored backup has its data.
pub const ANNOTATION: &str = "backup.minik8s.io/pending-restore";

/// Tells a machine from another that had its node's name.
pub fn machine_of(node: &str, installed_at: Option<i64>) -> String {
    format!("{node}/{}", installed_at.unwrap_or_default())
}

/// Fails if the pod would start on an empty directory at `path` before the restore has filled it. Blocks.
pub(super) fn check(volume: &PersistentVolume, path: &Path, storage: &StorageDirs, pod: &Pod) -> Result<(), String> {
    let Some(saved_machine) = object::annotation(volume, ANNOTATION) else { return Ok(()) };
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
    let is_restored = has_data(path).unwrap_or_else(|error| error.kind() == io::ErrorKind::NotADirectory);
    if is_restored || saved_machine == machine_of(node, installed_at(&storage.default_dir)) {
        return Ok(());
    }
    let (name, path) = (object::name(volume), path.display());
    Err(format!(
        "the data of persistentvolume {name:?} is not restored to {path} yet: run `minik8s backup restore --volumes`, \
         or `kubectl annotate pv {name} {ANNOTATION}-` to continue with an empty volume"
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::{from_value, json};

    use super::*;
    use crate::{podenv::env::NodeView, registration::node_id, runtime::Access, volumes::persistent};

    #[test]
    fn new_machine_gives_no_pod_an_empty_directory() {
        // (source, the machine that was backed up, what the directory holds if it exists, whether the pod starts)
        for (source, saved_on, entry, may_start) in [
            ("hostPath", Some("old"), None, false),
            ("hostPath", Some("old"), Some(""), false),
            ("local", Some("old"), Some("lost+found"), false),
            ("local", Some("old"), Some("data"), true),
            ("local", Some("this"), Some(""), true),
            ("hostPath", None, None, true),
        ] {
            let root = tempfile::tempdir().expect("a directory");
            fs::write(root.path().join(node_id::FILE), "").expect("written");
            let mut node = NodeView::default();
            node.storage.default_dir = root.path().join("storage");
            let dir = root.path().join("volume");
            if let Some(entry) = entry {
                fs::create_dir_all(dir.join(entry)).expect("created");
            }
            let installed = |machine| if machine == "this" { installed_at(&node.storage.default_dir) } else { Some(1) };
            let annotations = saved_on.map(|machine| json!({ANNOTATION: machine_of("a", installed(machine))}));
            let spec = json!({source: {"path": dir, "type": "DirectoryOrCreate"}});
            let volume = from_value(json!({"metadata": {"annotations": annotations}, "spec": spec})).expect("a volume");
            let pod = from_value(json!({"spec": {"nodeName": "a"}})).expect("a pod");
            let result = persistent::prepare(&volume, &root.path().join("v"), &node, &pod, Access::Write);
            assert_eq!(result.is_ok(), may_start, "{source} {saved_on:?} {entry:?}: {result:?}");
            assert_eq!(dir.exists(), may_start || entry.is_some());
        }
    }
}
