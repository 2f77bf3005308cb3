//! Cluster snapshots: the store and the cluster's keys. They contain every secret, so only administrators get them.
//!
//! - `archive`: the file format; `keys`: the keys and tokens in it
//! - `stream`: sends one to a consumer that may be slow
//!
//! Invariant: taking or writing a snapshot copies no value of the store.

mod archive;
mod keys;
mod stream;
#[cfg(test)]
mod tests;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use axum::body::Body;
use http::{Response, StatusCode, header};
use kinds::status::Status;
use store::{Export, Revision, SnapshotSummary, Store};
use tokio::sync::Semaphore;

pub use self::{
    archive::DATA_FORMAT,
    keys::SnapshotKeys,
    stream::{ChunkSender, MAX_STREAMS, SnapshotStream, relay},
};
use crate::{cluster::ClusterState, response, storage::Storage};

/// One that was taken from a running store shares its memory, and keeps the values that are replaced meanwhile.
#[derive(Clone)]
pub struct Snapshot {
    pub store: Export,
    pub keys: SnapshotKeys,
}

impl Snapshot {
    /// For a data directory that another release has written. It adds no file, so that release can restore it.
    pub fn of_existing_files(data_dir: &Path, store: Export) -> Result<Snapshot, String> {
        Ok(Snapshot { store, keys: SnapshotKeys::load_existing(data_dir)? })
    }

    pub fn summary(&self) -> SnapshotSummary {
        self.store.summary()
    }
}

/// A handle for taking snapshots.
#[derive(Clone)]
pub struct Snapshots {
    data_dir: PathBuf,
    store: Store,
    stream_slots: Arc<Semaphore>,
}

impl ClusterState {
    pub fn snapshots(&self) -> Snapshots {
        Snapshots {
            data_dir: self.data_dir.clone(),
            store: self.store.raw().clone(),
            stream_slots: self.snapshot_slots.clone(),
        }
    }
}

impl Snapshots {
    /// The store's current revision.
    pub fn revision(&self) -> Revision {
        self.store.snapshot().revision()
    }

    /// Returns the cluster's generation, if it was restored as a copy beside its original.
    pub fn copy_generation(&self) -> Option<u64> {
        let state = self.store.snapshot();
        state.is_copy().then(|| state.generation())
    }

    /// For a local disk. Other consumers use [`Snapshots::stream`].
    pub async fn take(&self) -> Result<Snapshot, String> {
        self.store.read_barrier().await.map_err(|error| error.to_string())?;
        let Snapshots { data_dir, store, .. } = self.clone();
        let take = move || Ok(Snapshot { store: store.export(), keys: SnapshotKeys::load(&data_dir)? });
        utils::spawn_blocking(take).await.map_err(|error| error.to_string())?
    }
}

pub async fn respond(storage: &Storage, cluster: &ClusterState) -> Result<Response<Body>, Status> {
    storage.read_barrier().await?;
    let snapshot = cluster.snapshots().stream().await?;
    let len = snapshot.len;
    let mut response = response::bytes(StatusCode::OK, "application/x-tar", Body::from_stream(snapshot));
    response.headers_mut().insert(header::CONTENT_LENGTH, len.into());
    Ok(response)
}
