//! The server side of `minik8s upgrade`: keeps the upgrade, and passes orders, reports and binaries along.
//!
//! Invariant: nothing here vouches for a release. Each machine verifies it with its own keys.

pub mod binaries;
mod binary_dir;
pub mod machines;
mod records;
pub mod state;
pub mod sync;

use std::{sync::Arc, time::Duration};

use api::cluster_api::upgrade::{Upgrade, UpgradeProgress, UpgradeStatus, UpgradeUpdate};
use axum::body::Body;
use http::{Request, Response, StatusCode};
use kinds::status::{Reason, Status};
use store::WatchError;
use tokio::time::sleep;
use utils::spawn_blocking;

use self::{binary_dir::Digest, records::StoredUpgrade};
use crate::{
    app::App,
    request::body,
    response,
    storage::{Storage, keys},
};

/// How often obsolete binaries and reports are deleted. They only take space.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);
/// Every order carries the release's description, which is about 2 KiB.
const MAX_RELEASE_BYTES: usize = 64 << 10;
/// Every report repeats the ID.
const MAX_ID_BYTES: usize = 128;

pub async fn get(storage: &Arc<Storage>) -> Result<Response<Body>, Status> {
    storage.read_barrier().await?;
    respond(storage, records::upgrade(&storage.store.raw().snapshot())).await
}

/// Writes even an unchanged upgrade: the new generation is how one command takes over from another.
pub async fn update(storage: &Arc<Storage>, request: Request<Body>) -> Result<Response<Body>, Status> {
    let UpgradeUpdate { generation, upgrade } = body::read_message(request).await?;
    upgrade.iter().try_for_each(validate)?;
    let Some(revision) = records::replace_upgrade(storage, generation, upgrade.as_ref()).await? else {
        let message = format!("the upgrade has changed since generation {generation}: read it again");
        return Err(Status::new(Reason::Conflict, message));
    };
    respond(storage, StoredUpgrade { revision, upgrade }).await
}

/// Reads the local replica, because the cluster's status must work without quorum.
pub fn progress(storage: &Storage) -> Option<UpgradeProgress> {
    let upgrade = records::upgrade(&storage.store.raw().snapshot()).upgrade?;
    Some(machines::progress(&upgrade, machines::list(storage)))
}

pub async fn run(app: Arc<App>) {
    tokio::join!(follow_store(&app), binaries::maintain(&app.cluster), clean_up_reports(&app.storage));
}

async fn follow_store(app: &App) {
    let store = app.storage.store.raw();
    let range = keys::Range::key(keys::UPGRADE.into());
    // Watch before reading, so that no change is missed.
    while let Ok(mut watcher) = store.watch(range.start.clone(), range.end.clone(), 0) {
        app.cluster.upgrade.current.send_replace(records::upgrade(&store.snapshot()));
        if let Err(WatchError::Closed) = watcher.next().await {
            return;
        }
    }
}

async fn clean_up_reports(storage: &Storage) {
    loop {
        let revision = storage.store.snapshot().revision();
        sleep(CLEANUP_INTERVAL).await;
        let is_leader = storage.store.raw().membership().borrow().is_leader();
        if is_leader && let Err(error) = machines::delete_orphaned_reports(storage, revision).await {
            tracing::debug!(%error, "failed to delete the upgrade reports of removed machines");
        }
    }
}

async fn respond(storage: &Arc<Storage>, stored: StoredUpgrade) -> Result<Response<Body>, Status> {
    let storage = storage.clone();
    let machines = spawn_blocking(move || machines::list_with_readiness(&storage)).await.map_err(Status::internal)?;
    response::message(StatusCode::OK, &UpgradeStatus { generation: stored.revision, upgrade: stored.upgrade, machines })
}

fn validate(upgrade: &Upgrade) -> Result<(), Status> {
    let Upgrade { id, release, binaries, .. } = upgrade;
    let problem = if id.is_empty() || id.len() > MAX_ID_BYTES {
        format!("id must have 1 to {MAX_ID_BYTES} bytes")
    } else if release.checksums.len() + release.signature.len() + release.manifest.len() > MAX_RELEASE_BYTES {
        format!("release must have at most {MAX_RELEASE_BYTES} bytes")
    } else if binaries.len() > binary_dir::MAX_IN_USE {
        format!("binaries must have at most {} items", binary_dir::MAX_IN_USE)
    } else {
        return binaries.iter().try_for_each(|digest| Digest::parse(digest).map(drop));
    };
    Err(Status::bad_request(format!("invalid upgrade: {problem}")))
}
