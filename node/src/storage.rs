//! Directories of this node that are volumes: a pod that needs one makes it, and it goes when nobody claims it any more.

use std::{sync::Arc, time::Duration};

use client::{
    Cache, Client, DeleteOptions, ListParams, Patch, Pulse, object,
    pulse::{LOOP_WITHIN, TICK},
    storage::{LOCAL, NODE, PROTECTED, is_left},
    with_causes,
};
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::json;

use crate::{
    paths::{Paths, component},
    quota, tree,
};

pub const WITHIN: Duration = LOOP_WITHIN;
/// After a directory could not be removed, or the server not be told.
const RETRY: Duration = Duration::from_secs(5);

/// The volumes that are directories of a node.
pub fn directories(client: &Client, node: &str) -> Arc<Cache<PersistentVolume>> {
    client.cache_where(ListParams::labels(format!("{NODE}={node}")))
}

/// Clears what is left of a node's directories until dropped.
pub async fn run(client: Client, node: String, paths: Paths, pulse: Arc<Pulse>) {
    let volumes = directories(&client, &node);
    let mut changes = volumes.subscribe();
    pulse.while_waiting(volumes.synced()).await;
    loop {
        pulse.beat();
        changes.skip();
        let mut wait = TICK;
        for volume in volumes.list().iter().filter(|volume| is_left(volume)) {
            if let Err(error) = clear(&client, volume, &paths).await {
                tracing::warn!(volume = object::name(&**volume), error, "a volume that nobody claims stays for now");
                wait = RETRY;
            }
        }
        // Whatever comes, all are looked at: they are few.
        let _ = tokio::time::timeout(wait, changes.next()).await;
    }
}

async fn clear(client: &Client, volume: &PersistentVolume, paths: &Paths) -> Result<(), String> {
    let own = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref()).filter(|csi| csi.driver == LOCAL);
    let Some(own) = own else { return Ok(()) };
    let dir = paths.storage().join(component(&own.volume_handle).map_err(|error| error.to_string())?);
    let remove = move || quota::release(&dir).and_then(|()| tree::remove(&dir));
    let removed = tokio::task::spawn_blocking(remove).await.map_err(|error| error.to_string())?;
    removed.map_err(|error| error.to_string())?;
    let name = object::name(volume);
    let gone = async {
        if let Some(left) = object::finalizers_without(volume, PROTECTED) {
            let patch = Patch::Merge(json!({"metadata": {"uid": object::uid(volume), "finalizers": left}}));
            client.patch::<PersistentVolume>("", name, &patch).await?;
        }
        client.delete::<PersistentVolume>("", name, &DeleteOptions::uid(object::uid(volume))).await
    };
    match gone.await {
        Err(error) if !error.is_not_found() => Err(with_causes(&error)),
        _ => Ok(()),
    }
}
