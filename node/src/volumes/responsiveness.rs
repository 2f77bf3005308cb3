//! Checks that a volume's file system responds, before a pod's action depends on it. An action that hangs would keep
//! its pod from being deleted.
//!
//! Invariant: at most one thread waits for each path, however many pods come and go.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use api::well_known::LOCAL_PROVISIONER;
use k8s_openapi::api::core::v1::{Pod, Volume};
use parking_lot::Mutex;
use shared::storage::claim_of;
use tokio::{sync::watch, time::timeout};
use utils::spawn_blocking;

use super::{VolumeError, is_deferred};
use crate::podenv::env::Sources;

/// A slow disk that misses this only delays the pod, whose action is retried.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Each channel closes when its call returns.
static IN_PROGRESS: Mutex<BTreeMap<PathBuf, watch::Receiver<()>>> = Mutex::new(BTreeMap::new());

/// Checks the paths on the host from which the pod's volumes come.
pub async fn check_sources(pod: &Pod, sources: &Sources) -> Result<(), VolumeError> {
    for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
        if is_deferred(pod, volume) {
            continue;
        }
        if let Some(path) = source_path(pod, volume, sources) {
            check(&volume.name, &path).await?;
        }
    }
    Ok(())
}

/// Any response passes, even an error.
pub async fn check(volume: &str, path: &Path) -> Result<(), VolumeError> {
    let mut call = IN_PROGRESS.lock().entry(path.to_owned()).or_insert_with(|| start(path.to_owned())).clone();
    let hung = |_| VolumeError::set_up(volume, format!("the file system of {} does not respond", path.display()));
    timeout(TIMEOUT, call.changed()).await.map(drop).map_err(hung)
}

fn start(path: PathBuf) -> watch::Receiver<()> {
    let (sender, receiver) = watch::channel(());
    spawn_blocking(move || {
        // Unlike `stat`, this is never answered from a cache.
        let _ = rustix::fs::statvfs(&path);
        IN_PROGRESS.lock().remove(&path);
        drop(sender);
    });
    receiver
}

fn source_path(pod: &Pod, volume: &Volume, sources: &Sources) -> Option<PathBuf> {
    if let Some(source) = &volume.host_path {
        return Some(PathBuf::from(&source.path));
    }
    let spec = sources.bound_claims.get(&claim_of(pod, volume)?)?.as_ref().ok()?.volume.spec.as_ref()?;
    if spec.csi.as_ref().is_some_and(|csi| csi.driver == LOCAL_PROVISIONER) {
        return sources.node.storage.configured_dir.clone();
    }
    let host_path = spec.host_path.as_ref().map(|source| &source.path);
    Some(Path::new("/").join(host_path.or(spec.local.as_ref().map(|source| &source.path))?))
}
