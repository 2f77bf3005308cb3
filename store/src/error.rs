//! The store's error types.

use std::{fmt::Display, io::ErrorKind, path::PathBuf, time::Duration};

use utils::text::fractional_size;

use crate::{LeaseId, Quota, Revision};

/// A failed store operation.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("revision {requested} has been compacted, the oldest one kept is {oldest}")]
    Compacted { requested: Revision, oldest: Revision },
    #[error("revision {requested} is in the future, the current one is {current}")]
    Future { requested: Revision, current: Revision },
    #[error("lease {} does not exist", id.0)]
    LeaseNotFound { id: LeaseId },
    #[error("lease {} already exists", id.0)]
    LeaseExists { id: LeaseId },
    #[error("the key to update does not exist")]
    KeyNotFound,
    #[error("invalid transaction: {reason}")]
    InvalidTxn { reason: &'static str },
    #[error("membership change rejected: {reason}")]
    InvalidChange { reason: String },
    #[error("transaction of {bytes} bytes is larger than the {limit} allowed")]
    TooLarge { bytes: usize, limit: usize },
    #[error("{key} takes {bytes} bytes, which is too large for etcd: raise etcd's --max-request-bytes")]
    TooLargeForEtcd { key: String, bytes: usize },
    #[error(
        "the store is full: it holds {}, and its quota is {quota}. Delete objects to make room (`minik8s doctor` names \
         the largest), or raise the quota",
        fractional_size(*used_bytes as u64)
    )]
    NoSpace { used_bytes: usize, quota: Quota },
    #[error(
        "the server's disk is full: no space is left for the store. Delete the pods and PersistentVolumeClaims that \
         fill it, or free space on the server; writes resume automatically"
    )]
    DiskFull,
    /// See [`crate::Store::refuse_writes`].
    #[error("{reason}")]
    WritesRefused { reason: String },
    /// The proposal was not accepted; nothing was written and it may be tried again.
    #[error("the store has no leader or too many pending writes; nothing was written")]
    Unavailable,
    /// The proposal may still be applied.
    #[error("{operation} was not confirmed within {waited:?}, its outcome is unknown")]
    Timeout { operation: &'static str, waited: Duration },
    /// The leader changed while the proposal was in flight. It may still be applied.
    #[error("the leader changed during {operation}, its outcome is unknown")]
    LeaderChanged { operation: &'static str },
    #[error("the store has been shut down")]
    Closed,
    /// The store stopped permanently. Acknowledged writes are safe on disk, but the process must exit.
    #[error("the store has stopped: {reason}")]
    Fatal { reason: String },
    #[error("{operation} {}: {reason}", path.display())]
    Disk { operation: &'static str, path: PathBuf, reason: String, kind: ErrorKind },
    /// Acknowledged data cannot be read back. It is never repaired silently.
    #[error(
        "{} is corrupt at byte {offset}: {reason}. If the cluster has other servers, run `minik8s server reset` and \
         start this one with --join and --token. Otherwise run `minik8s snapshot restore --in-place`, which loses the \
         writes since that snapshot",
        path.display()
    )]
    Corrupt { path: PathBuf, offset: u64, reason: String },
    #[error("{} already exists and will not be overwritten", path.display())]
    Exists { path: PathBuf },
    #[error("{} is in use by another process", path.display())]
    InUse { path: PathBuf },
    /// The external etcd, or its settings, need the operator's attention.
    #[error("{reason}")]
    External { reason: String },
}

impl<T> utils::OpaqueError<T> for Error {}

impl Error {
    /// Whether a disk operation failed for lack of space.
    pub(crate) fn is_out_of_space(&self) -> bool {
        matches!(self, Error::Disk { kind: ErrorKind::StorageFull | ErrorKind::QuotaExceeded, .. })
    }

    /// Wraps an error from raft-rs, which always means a broken invariant.
    pub(crate) fn raft(error: &dyn Display) -> Error {
        Error::Fatal { reason: format!("raft: {error}") }
    }
}

/// Why a watch ended. A new one can resume after `delivered`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The watcher fell behind, and the events after `delivered` have left the history.
    #[error("the watcher fell behind and lost the events after revision {delivered}")]
    Slow { delivered: Revision },
    /// A compaction removed undelivered revisions.
    #[error(
        "events up to revision {compacted_through} were compacted before the watcher received those after {delivered}"
    )]
    Compacted { delivered: Revision, compacted_through: Revision },
    #[error("the store has been closed")]
    Closed,
}
