//! The files of a backup, and its list of volumes. Pure.

use std::path::PathBuf;

use api::{
    meta::{self, quantity::Quantity},
    well_known::{LOCAL_PROVISIONER, VOLUME_NODE_LABEL},
};
use node::volumes::backup::protocol::{Restore, Volume};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Namespaces and their objects, one per line. A running cluster could not read them from the snapshot.
pub const OBJECTS_FILE: &str = "objects.jsonl";
/// What `minik8s snapshot save` writes.
pub const SNAPSHOT_FILE: &str = "snapshot";
/// Holds `GROUP/HANDLE/` for each volume.
pub const VOLUMES_DIR: &str = "volumes";
pub const MANIFEST_FILE: &str = "volumes.json";

pub const CLAIM: &str = "PersistentVolumeClaim";
pub const VOLUME: &str = "PersistentVolume";

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Manifest {
    pub volumes: Vec<SavedVolume>,
    /// The nodes that were also servers.
    pub server_nodes: Vec<String>,
    /// The APIs whose objects are only in the snapshot, such as those with a failing conversion webhook.
    pub unlisted: Vec<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SavedVolume {
    pub namespace: String,
    /// Empty if the volume was not bound.
    pub claim: String,
    /// Its directory in the backup; `None` if the backup has no data of it.
    pub path: Option<PathBuf>,
    /// The total size of its files.
    pub bytes: u64,
    pub persistent_volume: Value,
}

impl SavedVolume {
    pub fn node(&self) -> &str {
        node_of(&self.persistent_volume)
    }

    /// Identifies the volume to its node.
    pub fn id(&self) -> Volume {
        let handle = local_handle(&self.persistent_volume).unwrap_or_default().to_owned();
        Volume { handle, namespace: self.namespace.clone(), claim: self.claim.clone() }
    }

    pub fn restore_request(&self, overwrite: bool) -> Restore {
        let capacity = Quantity::from_value(&self.persistent_volume["spec"]["capacity"]["storage"]);
        let capacity = capacity.map_or(0, |quantity| quantity.units().unsigned_abs());
        // A volume that outgrew its capacity on a disk without quotas must still fit, with its directories.
        let quota_bytes = if self.bytes > capacity { self.bytes.saturating_mul(2) } else { capacity };
        Restore { volume: self.id(), quota_bytes, overwrite }
    }
}

impl std::fmt::Display for SavedVolume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.claim.as_str() {
            "" => write!(f, "volume {}", meta::name(&self.persistent_volume)),
            claim => write!(f, "claim {}/{claim}", self.namespace),
        }
    }
}

/// Returns the name of a volume's directory; `None` unless it is of the local provisioner.
pub fn local_handle(volume: &Value) -> Option<&str> {
    let csi = &volume["spec"]["csi"];
    csi["volumeHandle"].as_str().filter(|_| csi["driver"] == LOCAL_PROVISIONER && !node_of(volume).is_empty())
}

pub fn node_of(volume: &Value) -> &str {
    meta::label(volume, VOLUME_NODE_LABEL).unwrap_or_default()
}

/// Whether a volume's claim is gone and its data is being deleted.
pub fn is_reclaimed(volume: &Value) -> bool {
    volume["status"]["phase"] == "Released" && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
}

/// Whether a claim is that of a pod's ephemeral volume.
pub fn is_ephemeral(claim: &Value) -> bool {
    meta::controller(claim).is_some_and(|owner| owner["kind"] == "Pod")
}

/// Returns enough of an object of the core group to request it.
pub fn reference(kind: &str, namespace: &str, name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"namespace": namespace, "name": name}})
}
