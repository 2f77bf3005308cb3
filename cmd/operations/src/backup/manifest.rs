//! The files of a backup, and its list of volumes. Pure.

use std::{collections::BTreeMap, path::PathBuf};

use api::meta;
use backup::{MissingVolume, Volumes};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use volume_protocol::{Restore, Volume, handle::Handle};

use crate::local_volume::{capacity_bytes, local_handle, node_of};

/// Namespaces and their objects, one per line. A running cluster could not read them from the snapshot.
pub const OBJECTS_FILE: &str = "objects.jsonl";
/// What `minik8s snapshot save` writes.
pub const SNAPSHOT_FILE: &str = "snapshot";
/// Holds `GROUP/HANDLE/` for each volume.
pub const VOLUMES_DIR: &str = "volumes";
pub const MANIFEST_FILE: &str = "volumes.json";

pub const CLAIM: &str = "PersistentVolumeClaim";
pub const VOLUME: &str = "PersistentVolume";

/// On a PersistentVolume that a restore has filled with the data of another: the name of that in earlier backups.
pub const RESTORED_FROM_ANNOTATION: &str = "backup.minik8s.io/restored-from";

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Manifest {
    pub volumes: Vec<SavedVolume>,
    /// The nodes that were also servers.
    pub server_nodes: Vec<String>,
    /// The APIs whose objects are only in the snapshot, such as those with a failing conversion webhook.
    pub unlisted: Vec<String>,
    /// Whether `volumes` has the external volumes that were not excluded. Otherwise it has none of them.
    pub lists_external: bool,
    /// See [`Plan::excluded_dirs`](super::grouping::Plan::excluded_dirs).
    pub excluded_dirs: Vec<String>,
    /// The nodes' own directories, such as those of imported images, in the form of volumes.
    pub node_dirs: Vec<SavedVolume>,
    /// The manifests of the servers without a node, in the form of volumes.
    pub server_dirs: Vec<SavedVolume>,
    /// How many servers the cluster had. 0 if the backup does not say.
    pub servers: usize,
    /// The size of [`OBJECTS_FILE`].
    pub objects_bytes: Option<u64>,
    /// By node, the handles of its own directories that could not be read.
    pub missing_node_dirs: BTreeMap<String, Vec<String>>,
    /// By node: see [`NodeDirs::installed_at`](volume_protocol::NodeDirs::installed_at).
    pub installed_at: BTreeMap<String, i64>,
    /// The images and manifests that no backup can have, each with the reason.
    pub unsaved_files: Vec<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SavedVolume {
    pub namespace: String,
    /// Empty if the volume was not bound.
    pub claim: String,
    /// Its directory in the backup; `None` if the backup has no data of it.
    pub path: Option<PathBuf>,
    /// The ID of the tree that has the directories of its group. `None` if the backup does not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_tree: Option<String>,
    /// For the manifests of a server without a node, its member ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// The total size of its files, without holes.
    pub bytes: u64,
    /// Why its data could not be saved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<String>,
    /// See [`MissingVolume::had_data`].
    #[serde(skip)]
    pub had_data: bool,
    /// It was deleted during the backup. Any tenant can cause that, so it fails neither a backup nor a restore.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// In a restore, the ID of the earlier backup that `path` refers to.
    #[serde(skip)]
    pub earlier_backup: Option<String>,
    pub persistent_volume: Value,
    /// The real PersistentVolume of an [external](super::external) volume, for which `persistent_volume` stands in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external: Option<Value>,
}

impl Manifest {
    /// Returns all that a complete backup must have.
    pub fn required(&self) -> impl Iterator<Item = &SavedVolume> {
        self.volumes.iter().chain(&self.server_dirs)
    }

    /// Takes missing directories of nodes from the next earlier backup. Those that it could not read stay missing.
    pub fn take_node_dirs_from(&mut self, earlier: &Manifest, id: &str) {
        for (node, handles) in &mut self.missing_node_dirs {
            let copies = earlier.node_dirs.iter().filter(|it| it.node() == node && handles.contains(&it.id().handle));
            self.node_dirs.extend(copies.map(|it| SavedVolume { earlier_backup: Some(id.to_owned()), ..it.clone() }));
            if let Some(time) = earlier.installed_at.get(node) {
                self.installed_at.entry(node.clone()).or_insert(*time);
            }
            handles.retain(|handle| earlier.missing_node_dirs.get(node).is_some_and(|it| it.contains(handle)));
        }
        self.missing_node_dirs.retain(|_, handles| !handles.is_empty());
    }

    pub fn summary(&self) -> Volumes {
        let saved = self.required().filter(|volume| volume.path.is_some()).map(|volume| volume.name().to_owned());
        let missing = self.required().filter_map(|volume| {
            Some(MissingVolume {
                reason: volume.missing.clone()?,
                had_data: volume.had_data,
                volume: volume.name().to_owned(),
                restored_from: volume.restored_from().map(str::to_owned),
                namespace: volume.namespace.clone(),
                claim: volume.claim.clone(),
            })
        });
        let deleted = self.volumes.iter().filter(|volume| volume.deleted);
        let deleted = deleted.flat_map(|volume| std::iter::once(volume.name()).chain(volume.restored_from()));
        Volumes { saved: saved.collect(), missing: missing.collect(), deleted: deleted.map(str::to_owned).collect() }
    }
}

impl SavedVolume {
    /// Identifies the volume among backups. Unlike the name of a claim, no user of a namespace can choose it.
    pub fn name(&self) -> &str {
        meta::name(&self.persistent_volume)
    }

    pub fn restored_from(&self) -> Option<&str> {
        meta::annotation(&self.persistent_volume, RESTORED_FROM_ANNOTATION)
    }

    /// Whether a PersistentVolume is this one, or was restored from it.
    pub fn is_origin_of(&self, volume: &Value) -> bool {
        meta::name(volume) == self.name() || meta::annotation(volume, RESTORED_FROM_ANNOTATION) == Some(self.name())
    }

    pub fn needs_earlier_data(&self) -> bool {
        self.missing.is_some() || self.deleted
    }

    /// Takes missing data from an earlier backup. Returns false if that has none, or had it for another namespace.
    pub fn take_data_from(&mut self, earlier: &Manifest, id: &str) -> bool {
        let is_own =
            |copy: &SavedVolume| copy.namespace == self.namespace || self.claim.is_empty() || copy.claim.is_empty();
        let is_same = |copy: &SavedVolume| {
            copy.name() == self.name() || self.restored_from() == Some(copy.name()) && copy.claim == self.claim
        };
        let copy = earlier.required().find(|copy| is_same(copy) && copy.path.is_some() && is_own(copy));
        let Some(copy) = copy else { return false };
        self.path.clone_from(&copy.path);
        if self.node().is_empty() {
            // No node could read the external volume this time.
            self.persistent_volume.clone_from(&copy.persistent_volume);
        }
        self.bytes = copy.bytes;
        self.missing = None;
        self.deleted = false;
        self.earlier_backup = Some(id.to_owned());
        true
    }

    pub fn capacity_bytes(&self) -> u64 {
        capacity_bytes(&self.persistent_volume)
    }

    pub fn node(&self) -> &str {
        node_of(&self.persistent_volume)
    }

    pub fn handle(&self) -> Handle<'_> {
        Handle::parse(local_handle(&self.persistent_volume).unwrap_or_default())
    }

    /// Identifies the volume to its node.
    pub fn id(&self) -> Volume {
        let handle = local_handle(&self.persistent_volume).unwrap_or_default().to_owned();
        Volume { handle, namespace: self.namespace.clone(), claim: self.claim.clone() }
    }

    pub fn restore_request(&self, overwrite: bool) -> Restore {
        let capacity = self.capacity_bytes();
        // A volume that outgrew its capacity on a disk without quotas must still fit, with its directories.
        let quota_bytes = if self.bytes > capacity { self.bytes.saturating_mul(2) } else { capacity };
        Restore { volume: self.id(), quota_bytes, overwrite }
    }
}

impl std::fmt::Display for SavedVolume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.member.is_some() {
            return write!(f, "the manifests of server {}", self.node());
        }
        if let Handle::NodeDir(dir) = self.handle() {
            return f.write_str(dir.description());
        }
        match self.claim.as_str() {
            "" => write!(f, "volume {}", self.name()),
            claim => write!(f, "claim {}/{claim}", self.namespace),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::reference;

    #[test]
    fn missing_data_comes_only_from_a_copy_of_the_same_volume() {
        let volume = |name: &str, namespace: &str, path: Option<&str>| SavedVolume {
            namespace: namespace.to_owned(),
            claim: "data".to_owned(),
            path: path.map(PathBuf::from),
            missing: path.is_none().then(|| "failed".to_owned()),
            persistent_volume: reference(VOLUME, "", name),
            ..SavedVolume::default()
        };
        for (copy, expected) in [
            (volume("v", "a", Some("dir")), true),
            (volume("v", "a", None), false),
            (volume("w", "a", Some("dir")), false),
            (volume("v", "b", Some("dir")), false),
        ] {
            let mut missing = volume("v", "a", None);
            let is_taken = missing.take_data_from(&Manifest { volumes: vec![copy], ..Manifest::default() }, "id");
            assert_eq!([is_taken, missing.path.is_some(), missing.missing.is_none()], [expected; 3]);
        }
    }

    #[test]
    fn files_of_an_unreachable_node_come_from_the_last_backup_that_read_them() {
        let [dir, ..] = volume_protocol::handle::NodeDir::ALL;
        let unreachable = || Manifest {
            missing_node_dirs: [("a".to_owned(), vec![dir.handle().to_owned()])].into(),
            ..Manifest::default()
        };
        let saved = |node| SavedVolume {
            persistent_volume: crate::backup::node_dirs::as_volume(node, dir),
            ..SavedVolume::default()
        };
        let installed_at = [("a".to_owned(), 1)].into();
        let read = Manifest { node_dirs: vec![saved("a"), saved("b")], installed_at, ..Manifest::default() };
        let mut manifest = unreachable();
        for (earlier, id) in [(&unreachable(), "3"), (&read, "2"), (&read, "1")] {
            manifest.take_node_dirs_from(earlier, id);
        }
        let taken = Vec::from_iter(manifest.node_dirs.iter().map(|it| (it.node(), it.earlier_backup.as_deref())));
        assert_eq!(taken, [("a", Some("2"))]);
        assert!(manifest.missing_node_dirs.is_empty() && manifest.installed_at == read.installed_at);
    }

    #[test]
    fn summary_has_the_former_name_of_a_missing_volume() {
        let persistent_volume = json!({"metadata": {"name": "new", "annotations": {RESTORED_FROM_ANNOTATION: "old"}}});
        let volume = SavedVolume { persistent_volume, missing: Some("failed".to_owned()), ..SavedVolume::default() };
        let summary = Manifest { volumes: vec![volume], ..Manifest::default() }.summary();
        assert_eq!(summary.missing[0].restored_from.as_deref(), Some("old"));
    }

    #[test]
    fn restored_claim_gets_missing_data_from_its_former_volume() {
        let volume = |name: &str, claim: &str| SavedVolume {
            claim: claim.to_owned(),
            persistent_volume: reference(VOLUME, "", name),
            ..SavedVolume::default()
        };
        let copy = SavedVolume { path: Some("dir".into()), ..volume("old", "data") };
        let earlier = Manifest { volumes: vec![copy], ..Manifest::default() };
        for (claim, expected) in [("data", true), ("copy", false)] {
            let mut restored = volume("new", claim);
            restored.persistent_volume["metadata"]["annotations"] = json!({RESTORED_FROM_ANNOTATION: "old"});
            assert_eq!(restored.take_data_from(&earlier, "id"), expected, "{claim}");
        }
    }
}
