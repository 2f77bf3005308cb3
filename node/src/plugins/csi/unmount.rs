//! Undoes what the records of a pod's volumes show. A volume that fails does not hold up the others.

use std::{fs, path::Path};

use host::{mounts, paths::PODS_DIR, util::blocking::in_place};
use prost::Message;
use tonic::Code;

use super::{
    Drivers, Error,
    records::{MountState, PodVolume, VolumeRecord},
};
use crate::{
    plugins::messages::csi::{NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest},
    volumes::kubelet_layout::read_only,
};

/// Unmounts the volumes from the pod, which may then be deleted. Idempotent.
pub async fn unpublish_volumes(drivers: &Drivers, pod_uid: &str) -> Result<(), String> {
    let mut result = drivers.records.remove_unreadable(pod_uid);
    for (volume, record) in drivers.records.of_pod(pod_uid) {
        let _guard = drivers.volume_locks.acquire(&record.unique_name()).await;
        let failed = |error| format!("UnmountVolume.TearDown failed for volume {:?} : {error}", volume.name);
        result = result.and(unpublish(drivers, &volume).await.map_err(failed));
    }
    result
}

/// Forgets the pod's unpublished volumes, after unstaging those that no other pod uses. They may then be detached.
/// Idempotent.
pub async fn unstage_volumes(drivers: &Drivers, pod_uid: &str) -> Result<(), String> {
    let mut result = Ok(());
    for (volume, record) in drivers.records.of_pod(pod_uid) {
        let _guard = drivers.volume_locks.acquire(&record.unique_name()).await;
        let failed = |error| format!("UnmountDevice failed for volume {:?} : {error}", volume.name);
        result = result.and(unstage(drivers, &volume).await.map_err(failed));
    }
    result
}

async fn unpublish(drivers: &Drivers, volume: &PodVolume) -> Result<(), Error> {
    let Some(mut record) = drivers.records.get(volume).filter(VolumeRecord::may_be_published) else { return Ok(()) };
    record.state = MountState::PublishUncertain;
    drivers.records.save(volume, &record)?;
    let request =
        NodeUnpublishVolumeRequest { volume_id: record.volume_handle.clone(), target_path: volume.target_path() };
    let target = drivers.kubelet.resolve(Path::new(&request.target_path));
    let hide = || {
        let hidden = in_place(|| read_only::hide_csi_volume(&drivers.kubelet, &target));
        hidden.map_err(|error| format!("unmount the read-only view of {}: {error}", target.display()))
    };
    hide()?;
    unmount(drivers, &record.driver_name, "NodeUnpublishVolume", &request, &request.target_path).await?;
    // The view may have been created during the call.
    hide()?;
    record.state = MountState::Staged;
    Ok(drivers.records.save(volume, &record)?)
}

async fn unstage(drivers: &Drivers, volume: &PodVolume) -> Result<(), Error> {
    let Some(record) = drivers.records.get(volume).filter(|record| !record.may_be_published()) else { return Ok(()) };
    if let Some(path) =
        record.staging_path.as_deref().filter(|path| !drivers.records.is_staged_for_others(volume, path))
    {
        if record.staged_path().is_some() {
            let request = NodeUnstageVolumeRequest {
                volume_id: record.volume_handle.clone(),
                staging_target_path: path.to_owned(),
            };
            unmount(drivers, &record.driver_name, "NodeUnstageVolume", &request, path).await?;
        }
        // `globalmount` and the volume's directory.
        let _ = in_place(|| drivers.kubelet.resolve(Path::new(path)).ancestors().take(2).try_for_each(fs::remove_dir));
    }
    Ok(drivers.records.remove(volume)?)
}

/// Makes a call that must leave nothing mounted at `path`.
async fn unmount(
    drivers: &Drivers,
    driver: &str,
    method: &'static str,
    request: &(impl Message + Clone + 'static),
    path: &str,
) -> Result<(), Error> {
    let result = drivers.find(driver)?.connect().await?.call(method, request).await;
    let is_mounted = mounts::is_mounted(&drivers.kubelet.resolve(Path::new(path)));
    match result {
        // A path that stays staged is the driver's to clean up, as under the kubelet. A pod's directory is ours.
        Ok(()) if is_mounted && path.starts_with(PODS_DIR) => {
            Err(Error::Other(format!("driver {driver} left the volume mounted")))
        }
        // No retry would succeed for a volume that the driver does not know.
        Err(error) if !is_mounted && error.final_code() == Some(Code::NotFound) => Ok(()),
        result => result,
    }
}
