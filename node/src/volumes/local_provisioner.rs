//! Reconciles this node's local volumes: creates and records their directories, and moves those of released
//! volumes to the trash.

use std::{
    collections::HashSet,
    sync::Arc,
    time::{Duration, Instant},
};

use api::well_known::{DIRECTORY_ANNOTATION, DIRECTORY_CREATED, PV_PROTECTION_FINALIZER, VOLUME_NODE_LABEL};
use client::{
    Cache, Client, DeleteOptions, Heartbeat, ListParams, Patch, object,
    watchdog::{CONTROLLER_STALL_TIMEOUT, HEARTBEAT_INTERVAL},
};
use host::paths::Paths;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::json;
use shared::storage::is_reclaimable;
use tokio::task::JoinError;
use utils::{spawn_blocking, with_causes};

use crate::volumes::{
    backup::staging,
    local,
    trash::{self, Trash},
};

pub const WATCHDOG_TIMEOUT: Duration = CONTROLLER_STALL_TIMEOUT;
/// The delay before the next pass after a failure on disk or at the API server.
const RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Api(#[from] client::Error),
    #[error(transparent)]
    Disk(#[from] local::Error),
    #[error(transparent)]
    Trash(#[from] trash::Error),
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// Returns a cache of this node's local PersistentVolumes.
pub fn local_volumes_cache(client: &Client, node: &str) -> Arc<Cache<PersistentVolume>> {
    client.cache_with_selectors(ListParams::labels(format!("{VOLUME_NODE_LABEL}={node}")))
}

/// Runs until dropped.
pub async fn run(client: Client, node: String, paths: Paths, trash: Arc<Trash>, heartbeat: Arc<Heartbeat>) {
    let storage = paths.storage();
    spawn_blocking(move || staging::remove_abandoned(&storage));
    let volumes = local_volumes_cache(&client, &node);
    heartbeat.while_waiting(volumes.synced()).await;
    // Separately, because removing millions of files must not delay the volumes of other namespaces.
    tokio::join!(sync_all(&client, &volumes, &paths, &heartbeat), delete_released(&client, &volumes, &paths, &trash));
}

async fn sync_all(client: &Client, volumes: &Cache<PersistentVolume>, paths: &Paths, heartbeat: &Heartbeat) {
    let mut changes = volumes.subscribe();
    let mut synced = Synced::new(Instant::now());
    loop {
        heartbeat.beat();
        changes.skip();
        let mut wait = synced.begin_pass(Instant::now());
        for listed in volumes.list() {
            // It may have been released during this pass.
            let Some(volume) = volumes.get("", object::name(&*listed)) else { continue };
            if local::handle(&volume).is_some() && !is_reclaimable(&volume) && !synced.has(&volume) {
                let result = sync(client, &volume, paths).await;
                if result.is_ok() {
                    synced.add(&volume);
                }
                wait = wait.min(delay_after(result, &volume));
            }
        }
        let _ = tokio::time::timeout(wait, changes.next()).await;
    }
}

/// The versions of volumes that are on disk, so that a change costs no file access for the other volumes. They are
/// forgotten periodically, since a pod may create a directory meanwhile.
struct Synced {
    since: Instant,
    versions: HashSet<(String, u64)>,
}

impl Synced {
    fn new(now: Instant) -> Synced {
        Synced { since: now, versions: HashSet::new() }
    }

    /// Returns the time until all volumes are due again.
    fn begin_pass(&mut self, now: Instant) -> Duration {
        if now >= self.since + HEARTBEAT_INTERVAL {
            *self = Synced::new(now);
        }
        self.since + HEARTBEAT_INTERVAL - now
    }

    fn has(&self, volume: &PersistentVolume) -> bool {
        self.versions.contains(&(object::name(volume).to_owned(), object::revision(volume)))
    }

    fn add(&mut self, volume: &PersistentVolume) {
        self.versions.insert((object::name(volume).to_owned(), object::revision(volume)));
    }
}

async fn delete_released(client: &Client, volumes: &Cache<PersistentVolume>, paths: &Paths, trash: &Arc<Trash>) {
    let mut changes = volumes.subscribe();
    loop {
        changes.skip();
        let mut wait = HEARTBEAT_INTERVAL;
        for volume in volumes.list() {
            if let Some(handle) = local::handle(&volume).filter(|_| is_reclaimable(&volume)) {
                let handle = unshared_handle(handle, &volumes.list());
                wait = wait.min(delay_after(delete(client, &volume, handle, paths, trash).await, &volume));
            }
        }
        let _ = tokio::time::timeout(wait, changes.next()).await;
    }
}

/// Logs a failure, and returns how long the next pass may wait.
fn delay_after(result: Result<(), Error>, volume: &PersistentVolume) -> Duration {
    match result {
        Ok(()) => HEARTBEAT_INTERVAL,
        // The cache is behind, and its next change starts another pass.
        Err(Error::Api(error)) if error.is_not_found() || error.is_conflict() => HEARTBEAT_INTERVAL,
        Err(error) => {
            let error = with_causes(&error);
            tracing::warn!(volume = object::name(volume), error, "failed to reconcile a local volume; retrying");
            RETRY_DELAY
        }
    }
}

/// The handle of a released volume, unless another PersistentVolume still needs its directory.
fn unshared_handle<'a>(handle: &'a str, all_volumes: &[Arc<PersistentVolume>]) -> Option<&'a str> {
    all_volumes.iter().all(|other| local::handle(other) != Some(handle) || is_reclaimable(other)).then_some(handle)
}

/// Annotates the PersistentVolume once its directory is created. The annotation outlives the node's disk, and is
/// included in snapshots.
async fn sync(client: &Client, volume: &Arc<PersistentVolume>, paths: &Paths) -> Result<(), Error> {
    let (storage, owned_volume) = (paths.storage(), Arc::clone(volume));
    let was_created = spawn_blocking(move || local::sync(&storage, &owned_volume)).await??;
    if was_created && object::annotation(&**volume, DIRECTORY_ANNOTATION) != Some(DIRECTORY_CREATED) {
        let metadata = json!({"uid": object::uid(&**volume), "annotations": {DIRECTORY_ANNOTATION: DIRECTORY_CREATED}});
        let patch = Patch::Merge(json!({ "metadata": metadata }));
        client.patch::<PersistentVolume>("", object::name(&**volume), &patch).await?;
    }
    Ok(())
}

/// Requests deletion of the PersistentVolume before discarding its data. The API server accepts the request only if the
/// volume is unchanged and its claim is gone, and the finalizer keeps the object until the directory has gone.
/// Without a `handle`, the directory is kept.
async fn delete(
    client: &Client,
    volume: &PersistentVolume,
    handle: Option<&str>,
    paths: &Paths,
    trash: &Arc<Trash>,
) -> Result<(), Error> {
    let name = object::name(volume);
    let storage = paths.storage();
    let released = volume.clone();
    let own_handle = handle.map(str::to_owned);
    let has_newer_use = spawn_blocking(move || {
        let has_newer_use = local::has_newer_use(&storage, &released);
        if let Some(handle) = own_handle.filter(|_| has_newer_use)
            && let Err(error) = local::deletion::mark_kept(&storage, &handle)
        {
            tracing::warn!(volume = object::name(&released), %error, "failed to record that a directory is kept");
        }
        has_newer_use
    });
    let has_newer_use = has_newer_use.await?;
    client.delete::<PersistentVolume>("", name, &DeleteOptions::unchanged(&volume.metadata)).await?;
    if has_newer_use {
        tracing::warn!(
            volume = name,
            "kept the directory of a released volume, since it was last used by another claim or after the state that \
             the cluster was restored to; see `minik8s volume ls`"
        );
    } else if handle.is_some() {
        let (trash, released) = (Arc::clone(trash), volume.clone());
        spawn_blocking(move || trash.discard(&released)).await??;
    }
    if let Some(finalizers) = object::finalizers_without(volume, PV_PROTECTION_FINALIZER) {
        let patch = Patch::Merge(json!({"metadata": {"uid": object::uid(volume), "finalizers": finalizers}}));
        client.patch::<PersistentVolume>("", name, &patch).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use api::well_known::LOCAL_PROVISIONER;

    use super::*;

    #[test]
    fn only_a_changed_volume_is_due_between_full_passes() {
        let volume = |version: &str| -> PersistentVolume {
            serde_json::from_value(json!({"metadata": {"name": "v", "resourceVersion": version}})).expect("a volume")
        };
        let start = Instant::now();
        let mut synced = Synced::new(start);
        synced.add(&volume("1"));
        assert_eq!(synced.begin_pass(start + RETRY_DELAY), HEARTBEAT_INTERVAL - RETRY_DELAY);
        assert_eq!(["1", "2"].map(|version| synced.has(&volume(version))), [true, false]);
        assert_eq!(synced.begin_pass(start + HEARTBEAT_INTERVAL), HEARTBEAT_INTERVAL);
        assert!(!synced.has(&volume("1")));
    }

    #[test]
    fn directory_is_kept_while_another_volume_names_it() {
        let volume = |handle: &str, phase: &str| -> Arc<PersistentVolume> {
            let spec = json!({"csi": {"driver": LOCAL_PROVISIONER, "volumeHandle": handle}, "claimRef": {"uid": "u"},
                "persistentVolumeReclaimPolicy": "Delete"});
            Arc::new(serde_json::from_value(json!({"spec": spec, "status": {"phase": phase}})).expect("a volume"))
        };
        for (handle, phase, expected) in [("b", "Bound", Some("a")), ("a", "Released", Some("a")), ("a", "Bound", None)]
        {
            assert_eq!(
                unshared_handle("a", &[volume("a", "Released"), volume(handle, phase)]),
                expected,
                "{handle} {phase}"
            );
        }
    }
}
