//! What the agent tells a shim about a pod's user namespace. Pure.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The host UIDs and GIDs that a pod's IDs map to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    /// The host ID of the pod's root.
    pub first: u32,
}

impl IdRange {
    /// The number of IDs in a pod, as under a kubelet.
    pub const SIZE: u32 = 65_536;

    pub fn host_id(self, pod_id: u32) -> u32 {
        self.first.saturating_add(pod_id)
    }
}

/// The source of a container's bind mount. The pod's root cannot reach it on the host, so the shim first mounts it in
/// the container's bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindSource {
    pub host_path: PathBuf,
    /// The path that the OCI config names as the mount's source.
    pub bundle_path: PathBuf,
    /// For error messages.
    pub container_path: PathBuf,
    /// Whether files have the same owners inside the pod as on the host.
    pub id_mapped: bool,
    pub read_only: bool,
    pub recursive_read_only: bool,
}
