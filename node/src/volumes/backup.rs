//! Captures volumes for backups, and restores them. A node never sees the repository or its credentials.
//!
//! - [`protocol`]: the requests and the stream of files; [`pipe`]: connects blocking code to HTTP bodies
//! - [`handle`]: what a request names; `location`: its directory on this node
//! - [`saved_files`]: what the repository has; `new_files`: sends the rest ahead of a capture, without a staged copy
//! - `capture`: the passes over the volumes, and the freeze; [`hooks`]: the commands that replace a freeze
//! - `pending_hooks`: the post hooks that outlast the agent
//! - `mirror`: the staged copy of one volume; `file_copy`: of one file; `staging`: its directory and disk space
//! - `version`: which files a pass may skip; [`epoch`]: none after a power loss
//! - `extents`: the data of a sparse file; `walk`: lists a tree as entries; `tree_writer`: creates them
//! - [`unpack`]: writes a restored volume; `replaced`: keeps the data that it overwrites
//! - `tree`: opens files without following symlinks; [`xattr_name`]: names of attributes that are not UTF-8
//!
//! Invariant: no symlink in a volume is followed. A restored volume appears whole or not at all.

pub(crate) mod capture;
pub mod compare;
pub mod epoch;
pub(super) mod extents;
pub(crate) mod file_copy;
#[cfg(test)]
mod fuzz;
pub mod handle;
pub mod hooks;
pub(crate) mod location;
mod mirror;
pub(crate) mod new_files;
pub(crate) mod pending_hooks;
pub mod pipe;
pub mod protocol;
pub(super) mod replaced;
pub mod saved_files;
pub(crate) mod staging;
#[cfg(test)]
mod tests;
pub(crate) mod tree;
pub(crate) mod tree_writer;
pub mod unpack;
pub(super) mod version;
pub(crate) mod walk;
pub mod xattr_name;

use std::{io, path::PathBuf};

pub use self::walk::read_tree;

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
    #[error("cannot keep the pods frozen: {0}; on a slow disk, raise their annotation {name}", name = hooks::TIMEOUT)]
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
