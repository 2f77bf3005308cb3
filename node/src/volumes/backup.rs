//! Captures volumes for backups, and restores them. A node never sees the repository or its credentials.
//!
//! The requests are in [`volume_protocol`], and the walk and the copy of a tree in [`files`].
//!
//! - `location`: the directory on this node that a request names
//! - `new_files`: sends what the repository lacks ahead of a capture, without a staged copy
//! - `capture`: the passes over the volumes, and the freeze; `hooks`: runs the commands that replace a freeze
//! - `pending_hooks`: the post hooks that outlast the agent
//! - `mirror`: the staged copy of one volume; `staging`: its directory and disk space
//! - [`unpack`]: writes a restored volume; `replaced`: keeps the data that it overwrites; `difference`: verifies it
//!
//! Invariant: no symlink in a volume is followed. A restored volume appears whole or not at all.

pub(crate) mod capture;
pub(crate) mod difference;
mod hooks;
pub(crate) mod location;
mod mirror;
pub(crate) mod new_files;
pub(crate) mod pending_hooks;
pub(super) mod replaced;
pub(crate) mod staging;
#[cfg(test)]
mod tests;
pub mod unpack;

use std::{io, path::PathBuf};

use volume_protocol::hooks::TIMEOUT;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Pods choose file names, so the path is escaped.
    #[error("cannot {operation} {path:?}: {cause}")]
    Io { operation: &'static str, path: PathBuf, cause: io::Error },
    #[error(transparent)]
    Volume(#[from] super::local::Error),
    #[error("{0:?} was replaced or unmounted while it was copied: try again")]
    Replaced(PathBuf),
    #[error("volume {volume}: {problem}")]
    External { volume: String, problem: String },
    #[error("the file system of {0:?} does not respond")]
    Hung(PathBuf),
    #[error("{0:?} is a mount point within the volume: unmount it, or exclude the volume")]
    MountPoint(PathBuf),
    #[error("pod {pod}: {problem}")]
    Pod { pod: String, problem: String },
    #[error("cannot keep the pods frozen: {0}; on a slow disk, raise their annotation {name}", name = TIMEOUT)]
    Freeze(io::Error),
    #[error(transparent)]
    Transfer(io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

impl Error {
    fn io(operation: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Error {
        move |cause| Error::Io { operation, path: path.into(), cause }
    }

    pub(crate) fn pod(pod: &k8s_openapi::api::core::v1::Pod, problem: impl Into<String>) -> Error {
        Error::Pod { pod: client::Key::of(pod).to_string(), problem: problem.into() }
    }
}
