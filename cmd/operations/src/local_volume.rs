//! Reads the PersistentVolumes and claims of the local provisioner. Pure.

use api::{
    meta,
    meta::quantity::Quantity,
    well_known::{LOCAL_PROVISIONER, VOLUME_NODE_LABEL},
};
use serde_json::Value;

/// Returns the name of a volume's directory; `None` unless it is of the local provisioner.
pub fn local_handle(volume: &Value) -> Option<&str> {
    let csi = &volume["spec"]["csi"];
    csi["volumeHandle"].as_str().filter(|_| csi["driver"] == LOCAL_PROVISIONER && !node_of(volume).is_empty())
}

pub fn capacity_bytes(volume: &Value) -> u64 {
    Quantity::from_value(&volume["spec"]["capacity"]["storage"]).map_or(0, |quantity| quantity.units().unsigned_abs())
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
