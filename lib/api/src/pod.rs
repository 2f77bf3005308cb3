//! Predicates and names for pods, on which all components must agree.

/// The volume types that nodes implement. Others are accepted too, since an object may be meant for another cluster.
pub const SUPPORTED_VOLUME_TYPES: [&str; 11] = [
    "configMap",
    "secret",
    "downwardAPI",
    "projected",
    "emptyDir",
    "hostPath",
    "persistentVolumeClaim",
    "ephemeral",
    "image",
    "nfs",
    "csi",
];

/// Tests whether an init container with this `restartPolicy` is a sidecar, which keeps running beside the others.
pub fn is_sidecar(restart_policy: Option<&str>) -> bool {
    restart_policy == Some("Always")
}

/// Returns the PVC name for a generic ephemeral volume.
pub fn ephemeral_claim_name(pod: &str, volume: &str) -> String {
    format!("{pod}-{volume}")
}
