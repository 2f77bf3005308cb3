//! CSI volumes: stages, publishes, expands and unpublishes volumes through node plugins.
//! <https://github.com/container-storage-interface/spec>
//!
//! - `drivers`: the registered drivers, and calls to them; `csi_node`: shows them in the CSINode
//! - `volume`: a pod's volume, and what its CSIDriver allows
//! - `records`: how far each volume has got on this node
//! - `attach`, `mount`, `expand`, `unmount`: the operations
//! - `request_data`: the Secrets, tokens and pod information in requests
//!
//! Invariant: a volume is recorded on disk before its driver is called, so it can always be torn down.

mod attach;
mod csi_node;
mod drivers;
mod expand;
mod mount;
mod records;
mod request_data;
#[cfg(test)]
mod tests;
mod unmount;
mod volume;

use std::path::{Path, PathBuf};

use client::object;
use host::paths::{KubeletDirs, PODS_DIR, component};
use k8s_openapi::api::core::v1::Pod;
use tonic::Code;
use utils::with_causes;

use self::records::RECORD_FILE;
#[cfg(test)]
pub use self::records::{PodVolume, VolumeRecord};
pub use self::{
    drivers::{Driver, Drivers},
    mount::mount_volumes,
    unmount::{unpublish_volumes, unstage_volumes},
};
use crate::plugins::grpc;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{method}: {error}")]
    Call { method: &'static str, error: grpc::Error },
    #[error("Node has reached its volume attachment limit: {0}")]
    AttachLimit(String),
    #[error("the pod is terminating")]
    Terminating,
    #[error("{}", with_causes(.0))]
    Api(#[from] client::Error),
    #[error("{0}")]
    Other(String),
}

impl From<String> for Error {
    fn from(message: String) -> Error {
        Error::Other(message)
    }
}

impl Error {
    /// The driver's code, if that says that the call has ended without effect. After any other error, the driver may
    /// still be at work.
    fn final_code(&self) -> Option<Code> {
        let Error::Call { error: grpc::Error::Status { code, .. }, .. } = self else { return None };
        let uncertain =
            [Code::Cancelled, Code::DeadlineExceeded, Code::Unavailable, Code::ResourceExhausted, Code::Aborted];
        Some(*code).filter(|code| !uncertain.contains(code))
    }
}

/// Returns a pod's CSI volume directory, as drivers see it.
fn volumes_dir(pod_uid: &str) -> String {
    format!("{PODS_DIR}/{pod_uid}/volumes/kubernetes.io~csi")
}

/// Returns the mount point of a pod's volume. `name` is the PersistentVolume's, or an inline volume's in the pod spec.
pub fn mount_point(kubelet: &KubeletDirs, pod: &Pod, name: &str) -> Result<PathBuf, String> {
    let (uid, name) = (component(object::uid(pod)), component(name));
    let (uid, name) = (uid.map_err(|error| error.to_string())?, name.map_err(|error| error.to_string())?);
    Ok(kubelet.resolve(Path::new(&format!("{}/{name}/mount", volumes_dir(uid)))))
}

/// Whether a driver has mounted, or may be mounting, a volume at `mount_point`.
pub fn is_driver_target(mount_point: &Path) -> bool {
    mount_point.with_file_name(RECORD_FILE).is_file()
}
