//! The context that all etcd calls share: the store and cluster membership operations.

use std::{io, pin::Pin, sync::Arc};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use tokio::sync::watch;

use super::messages::ResponseHeader;
use crate::{Revision, Store};

/// The etcd version that is reported. Clients use it to detect features.
pub const VERSION: &str = "3.6.5";

/// Returns etcd's storage version: [`VERSION`] with a patch number of 0.
pub fn storage_version() -> String {
    format!("{}.0", VERSION.rsplit_once('.').map_or(VERSION, |(minor, _)| minor))
}

#[derive(Clone)]
pub struct Api {
    pub store: Store,
    pub cluster: Arc<dyn Cluster>,
    /// Becomes true when the server starts to shut down.
    pub stopping: watch::Receiver<bool>,
}

/// "minik8s" in ASCII, then 1. A constant is enough: all members must report the same ID, and clients do not compare it
/// across clusters.
const CLUSTER_ID: u64 = 0x6d69_6e69_6b38_7301;

impl Api {
    pub fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: CLUSTER_ID,
            member_id: self.store.member_id(),
            revision: revision as i64,
            raft_term: self.store.term(),
        })
    }

    /// Builds a response header with the current revision.
    pub fn current_header(&self) -> Option<ResponseHeader> {
        self.header(self.store.revision())
    }

    /// Resolves when the server starts to shut down.
    pub async fn stopped(&self) {
        // An error means that the server is gone already.
        let _ = self.stopping.clone().wait_for(|stopping| *stopping).await;
    }
}

/// Cluster operations that the store cannot perform alone: a member is a server with its own credentials, and only the
/// leader changes membership.
pub trait Cluster: Send + Sync {
    fn change(&self, change: ClusterChange) -> ClusterFuture<'_, u64>;
    /// Returns one archive with everything needed to restore a server, including the input of [`crate::restore`].
    fn archive(&self) -> ClusterFuture<'_, Archive>;
}

pub struct Archive {
    pub len: u64,
    /// Yields `len` bytes, or an error.
    pub chunks: BoxStream<'static, io::Result<Bytes>>,
}

pub type ClusterFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ClusterError>> + Send + 'a>>;

/// A membership change. Its result is the ID of the affected member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterChange {
    /// Reserves a member ID for a server that will join at these URLs.
    Add {
        peer_urls: Vec<String>,
    },
    Remove(u64),
    Update {
        id: u64,
        peer_urls: Vec<String>,
    },
    Promote(u64),
}

/// Why a membership change failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterError {
    NotFound,
    /// A member with that peer URL already exists.
    Exists,
    NotLearner,
    /// The learner has not caught up with the leader, so it cannot be promoted yet.
    NotInSync,
    Unavailable,
    Other(String),
}

/// A cluster that always has exactly one member.
#[derive(Debug, Clone, Copy, Default)]
pub struct SingleMember;

impl Cluster for SingleMember {
    fn change(&self, change: ClusterChange) -> ClusterFuture<'_, u64> {
        let error = match change {
            ClusterChange::Add { .. } => ClusterError::Other("cannot add members to a standalone store".into()),
            ClusterChange::Remove(_) | ClusterChange::Update { .. } | ClusterChange::Promote(_) => {
                ClusterError::NotFound
            }
        };
        Box::pin(async { Err(error) })
    }

    fn archive(&self) -> ClusterFuture<'_, Archive> {
        Box::pin(async { Err(ClusterError::Other("snapshots are not supported by a standalone store".into())) })
    }
}
