//! Predicates and names for pods, on which all components must agree.

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

use crate::json::{member, str_field};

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

/// Returns whether a pod in this phase has finished for good, and so holds no resources.
pub fn is_terminal_phase(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

pub fn is_terminal(pod: &Pod) -> bool {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).is_some_and(is_terminal_phase)
}

/// Returns the phase of a pod that is a JSON value, or an empty string.
pub fn phase(pod: &Value) -> &str {
    str_field(member(pod, "status"), "phase")
}

/// Tests whether an init container with this `restartPolicy` is a sidecar, which keeps running beside the others.
pub fn is_sidecar(restart_policy: Option<&str>) -> bool {
    restart_policy == Some("Always")
}

/// Returns the PVC name for a generic ephemeral volume.
pub fn ephemeral_claim_name(pod: &str, volume: &str) -> String {
    format!("{pod}-{volume}")
}
