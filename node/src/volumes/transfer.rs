//! Transfers a local volume to another node for `minik8s volume move`. See `docs/design/volume-move.md`.
//!
//! The requests and streams are in [`volume_protocol::moves`].
//!
//! - `index`: what the target has; `blocks`: the hashes of a file
//! - `source`, `target`: the steps on each node; `marker`: their durable phase
//! - `sender`, `replica`: the two ends of a pass; `assemble`: builds and verifies the tree
//! - `users`: the pods that may still write to the source
//!
//! Invariant: a copy that a pod may have written to is deleted only if the target has all of it. Everything blocks.

mod assemble;
mod blocks;
mod index;
pub(crate) mod marker;
mod replica;
mod sender;
pub(crate) mod source;
pub(crate) mod target;
#[cfg(test)]
mod tests;
pub(crate) mod users;

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Pods choose file names, so paths are escaped.
    #[error("cannot copy {path:?}: {cause}")]
    File { path: PathBuf, cause: io::Error },
    #[error(transparent)]
    Volume(#[from] super::local::Error),
    #[error("cannot list the node's volumes: {0}")]
    Api(String),
    #[error("the move was aborted, has ended, or is not at this step")]
    WrongPhase,
    #[error("another pass has begun, or the agent has restarted")]
    Superseded,
    #[error("another command has taken the move over")]
    TakenOver,
    #[error("pod {0} still uses the volume")]
    InUse(String),
    #[error("the copy in {0:?} may be in use, or belongs to another volume or node: see `minik8s volume ls`")]
    Occupied(PathBuf),
    #[error("the volume's directory {0:?} is missing")]
    Missing(PathBuf),
    #[error("{0:?} is a mount point, which cannot be moved: unmount it")]
    MountPoint(PathBuf),
    #[error("{0:?} changed after the pods had stopped: stop the process that writes to it")]
    Changed(PathBuf),
    #[error("verification failed: the copy of {0} differs from the source")]
    Mismatch(String),
    #[error("the volume has too many files or blocks to be moved: restore a backup of it on the other node")]
    TooLarge,
    #[error("not enough disk space in {0:?}: the copy would bring the node too close to its eviction threshold")]
    DiskFull(PathBuf),
    #[error("received an invalid or unexpected message")]
    Protocol,
}

impl Error {
    /// Whether the same request may succeed later.
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Io(cause) | Error::File { cause, .. } => cause.kind() == io::ErrorKind::BrokenPipe,
            Error::Api(_) | Error::Superseded | Error::InUse(_) => true,
            _ => false,
        }
    }

    fn file(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Error {
        move |cause| Error::File { path: path.into(), cause }
    }
}

/// Makes the creation, renaming or removal of `path` durable.
pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
