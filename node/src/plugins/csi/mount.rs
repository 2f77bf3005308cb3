//! Stages and publishes a pod's volumes.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{Client, object};
use host::{
    mounts,
    paths::PODS_DIR,
    util::{blocking::in_place, fs_tree},
};
use k8s_openapi::api::{
    core::v1::Pod,
    storage::v1::{CSIDriver, CSIDriverSpec},
};
use prost::Message;
use shared::storage::capacity_bytes;
use tokio::sync::watch;

use super::{
    Drivers, Error, attach,
    drivers::NodeClient,
    expand, mount_point,
    records::{MountState, PodVolume, VolumeRecord},
    request_data::{pod_info, secrets, tokens},
    volume::CsiVolume,
};
use crate::{
    plugins::messages::csi::{
        NodeExpandVolumeRequest, NodePublishVolumeRequest, NodeStageVolumeRequest, VolumeCapability,
        node_service_capability::rpc::Type as NodeCapability,
        volume_capability::{AccessType, BlockVolume},
    },
    podenv::env::Sources,
    volumes::{VolumeError, fs_group, kubelet_layout::read_only, used_volumes},
};

/// How long a terminating pod waits for the call in progress, whose result says what there is to undo.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(10);
const TOKENS_KEY: &str = "csi.storage.k8s.io/serviceAccount.tokens";

/// Mounts the pod's CSI volumes, or republishes and expands those that are mounted. Mounts nothing once the pod is
/// terminating. A cancellation leaves the volume in an uncertain state.
pub async fn mount_volumes(
    client: &Client,
    drivers: &Drivers,
    pod: &Pod,
    sources: &Sources,
    mut terminating: watch::Receiver<bool>,
) -> Result<(), VolumeError> {
    let mut result = Ok(());
    for volume in used_volumes(pod) {
        let Some(volume) = CsiVolume::from_pod_volume(pod, volume, sources) else { continue };
        let work = mount_volume(client, drivers, pod, &volume, terminating.clone());
        let deadline = async {
            terminated(&mut terminating).await;
            tokio::time::sleep(TERMINATION_TIMEOUT).await;
        };
        let mounted = tokio::select! {
            mounted = Box::pin(work) => mounted,
            () = deadline => Err(Error::Terminating),
        };
        match mounted {
            Ok(()) => {}
            Err(error @ Error::Terminating) => return Err(VolumeError::Other(error.to_string())),
            Err(error @ Error::AttachLimit(_)) => return Err(VolumeError::AttachLimit(error.to_string())),
            // The other volumes may need new tokens.
            Err(error) => result = result.and(Err(VolumeError::set_up(&volume.name, error))),
        }
    }
    result
}

async fn terminated(terminating: &mut watch::Receiver<bool>) {
    let _ = terminating.wait_for(|terminating| *terminating).await;
}

/// A failure does not concern the volume's own pod. Its next refresh tries again.
fn show_read_only(drivers: &Drivers, volume: &CsiVolume, target: &Path) {
    if let Err(error) = in_place(|| read_only::show_csi_volume(&drivers.kubelet, target)) {
        tracing::warn!(volume = volume.name, %error, "failed to show a volume read-only in {PODS_DIR}; retrying");
    }
}

async fn mount_volume(
    client: &Client,
    drivers: &Drivers,
    pod: &Pod,
    volume: &CsiVolume,
    mut terminating: watch::Receiver<bool>,
) -> Result<(), Error> {
    let driver_spec = match client.get::<CSIDriver>("", &volume.driver).await {
        Ok(driver) => Some(driver.spec),
        Err(error) if error.is_not_found() => None,
        Err(error) => return Err(error.into()),
    };
    let _guard = drivers.volume_locks.acquire(&volume.unique_name()).await;
    if *terminating.borrow() {
        return Err(Error::Terminating);
    }
    let target = mount_point(&drivers.kubelet, pod, &volume.name)?;
    let key = PodVolume { pod_uid: object::uid(pod).to_owned(), name: volume.name.clone() };
    let mut record = drivers.records.get(&key).unwrap_or_else(|| new_record(volume, &target));
    // An inline volume may have the name of a PersistentVolume, and so its directory.
    if record.unique_name() != volume.unique_name() {
        return Err(Error::Other("another CSI volume of the pod has the same name".to_owned()));
    }
    let is_mounted = record.state == MountState::Published && mounts::is_mounted(&target);
    // A running pod keeps its volume, whatever has become of the CSIDriver.
    if !is_mounted {
        volume.check_lifecycle_mode(driver_spec.as_ref())?;
    }
    let driver_spec = driver_spec.unwrap_or_default();
    record.skip_attach = volume.bound_claim.is_none() || driver_spec.attach_required == Some(false);
    record.capacity_bytes =
        record.capacity_bytes.or(volume.bound_claim.as_ref().map(|bound| capacity_bytes(&bound.volume)));
    drivers.records.save(&key, &record)?;

    let needs_publish = !is_mounted || record.fs_group_pending || driver_spec.requires_republish == Some(true);
    let needs_expansion = expand::is_needed(volume, record.capacity_bytes);
    if !needs_publish {
        show_read_only(drivers, volume, &target);
    }
    if !needs_publish && !needs_expansion {
        return Ok(());
    }
    let driver = drivers.find(&volume.driver)?;
    let mut publish_context = BTreeMap::new();
    if needs_publish && !record.skip_attach {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
        let attached = tokio::select! {
            attached = attach::wait(client, volume, &driver_spec, node) => attached,
            () = terminated(&mut terminating) => Err(Error::Terminating),
        };
        if matches!(attached, Err(Error::AttachLimit(_))) {
            driver.update_volume_limit().await;
        }
        publish_context = attached?;
    }
    let mut node_client = driver.connect().await?;
    let capabilities = node_client.capabilities().await?;
    let mut mounter = Mounter {
        client,
        drivers,
        pod,
        volume,
        driver_spec,
        node_client,
        capabilities,
        publish_context,
        target,
        key,
        record,
    };
    if needs_publish {
        mounter.set_up(is_mounted).await?;
    }
    if needs_expansion {
        mounter.expand().await?;
    }
    Ok(())
}

fn new_record(volume: &CsiVolume, target: &Path) -> VolumeRecord {
    // A mounted volume has lost its record.
    let state = if mounts::is_mounted(target) { MountState::PublishUncertain } else { MountState::NotStaged };
    VolumeRecord {
        driver_name: volume.driver.clone(),
        volume_handle: volume.handle.clone(),
        state,
        ..VolumeRecord::default()
    }
}

/// The calls for one attached volume, under its lock.
struct Mounter<'a> {
    client: &'a Client,
    drivers: &'a Drivers,
    pod: &'a Pod,
    volume: &'a CsiVolume,
    driver_spec: CSIDriverSpec,
    node_client: NodeClient,
    capabilities: Vec<NodeCapability>,
    publish_context: BTreeMap<String, String>,
    /// The mount point on this node.
    target: PathBuf,
    key: PodVolume,
    record: VolumeRecord,
}

impl Mounter<'_> {
    async fn set_up(&mut self, is_mounted: bool) -> Result<(), Error> {
        let applies_group =
            self.volume.supports_fs_group(&self.driver_spec) && !self.supports(NodeCapability::VolumeMountGroup);
        let group = fs_group(self.pod).filter(|_| applies_group);
        let was_set_up = self.record.state == MountState::Published && !self.record.fs_group_pending;
        if !is_mounted {
            // The record outlasts a reboot.
            self.record.state = self.record.state.min(MountState::PublishUncertain);
            self.record.fs_group_pending = group.is_some();
            self.stage().await?;
        }
        self.publish().await?;
        show_read_only(self.drivers, self.volume, &self.target);
        // A driver that publishes without creating a mount point gets here at every refresh.
        let is_refresh = was_set_up && !mounts::is_mounted(&self.target);
        if let Some(group) = group.filter(|_| self.record.fs_group_pending && !is_refresh) {
            apply_fs_group(self.pod, &self.target, group).await?;
        }
        self.record.fs_group_pending = false;
        self.set_state(MountState::Published)
    }

    async fn stage(&mut self) -> Result<(), Error> {
        if self.volume.bound_claim.is_some() && self.supports(NodeCapability::StageUnstageVolume) {
            let path = self.volume.staging_path();
            let dir = self.drivers.kubelet.resolve(Path::new(&path));
            in_place(|| fs::create_dir_all(&dir)).map_err(|error| format!("create {}: {error}", dir.display()))?;
            self.record.staging_path = Some(path.clone());
            let request = NodeStageVolumeRequest {
                volume_id: self.volume.handle.clone(),
                publish_context: self.publish_context.clone(),
                staging_target_path: path,
                volume_capability: Some(self.capability()),
                secrets: secrets(self.client, self.volume.stage_secret.as_ref()).await?,
                volume_context: self.volume.attributes.clone(),
            };
            self.call("NodeStageVolume", &request, MountState::StageUncertain).await?;
        }
        self.set_state(self.record.state.max(MountState::Staged))
    }

    async fn publish(&mut self) -> Result<(), Error> {
        let mut request = NodePublishVolumeRequest {
            volume_id: self.volume.handle.clone(),
            publish_context: self.publish_context.clone(),
            staging_target_path: self.record.staging_path.clone().unwrap_or_default(),
            target_path: self.key.target_path(),
            volume_capability: Some(self.capability()),
            readonly: self.volume.read_only,
            secrets: secrets(self.client, self.volume.publish_secret.as_ref()).await?,
            volume_context: self.volume.attributes.clone(),
        };
        if self.driver_spec.pod_info_on_mount == Some(true) {
            request.volume_context.extend(pod_info(self.pod, self.volume));
        }
        if let Some(tokens) = tokens(self.client, self.pod, &self.driver_spec).await? {
            let is_secret = self.driver_spec.service_account_token_in_secrets == Some(true);
            let destination = if is_secret { &mut request.secrets } else { &mut request.volume_context };
            destination.insert(TOKENS_KEY.to_owned(), tokens);
        }
        self.call("NodePublishVolume", &request, MountState::PublishUncertain).await
    }

    async fn expand(&mut self) -> Result<(), Error> {
        let Some(bound_claim) = &self.volume.bound_claim else { return Ok(()) };
        if self.supports(NodeCapability::ExpandVolume) {
            let request = NodeExpandVolumeRequest {
                volume_id: self.volume.handle.clone(),
                volume_path: self.key.target_path(),
                capacity_range: None,
                staging_target_path: self.record.staging_path.clone().unwrap_or_default(),
                volume_capability: Some(self.capability()),
                secrets: secrets(self.client, self.volume.expand_secret.as_ref()).await?,
            };
            if !expand::run(self.client, &mut self.node_client, bound_claim, request).await? {
                return Ok(());
            }
        }
        self.record.capacity_bytes = Some(capacity_bytes(&bound_claim.volume));
        Ok(self.drivers.records.save(&self.key, &self.record)?)
    }

    /// Records `uncertain` before the call. A final error restores the previous state, which may be uncertain too.
    async fn call(
        &mut self,
        method: &'static str,
        request: &(impl Message + Clone + 'static),
        uncertain: MountState,
    ) -> Result<(), Error> {
        let previous = self.record.state;
        self.set_state(previous.max(uncertain))?;
        let result = self.node_client.call(method, request).await;
        // Some drivers fail after they have mounted.
        if result.as_ref().is_err_and(|error| error.final_code().is_some()) && !self.has_mount(uncertain) {
            self.set_state(previous)?;
        }
        result
    }

    /// Whether the mount exists that is in doubt in this state.
    fn has_mount(&self, uncertain: MountState) -> bool {
        if uncertain == MountState::StageUncertain {
            return mounts::is_mounted(&self.drivers.kubelet.resolve(Path::new(&self.volume.staging_path())));
        }
        mounts::is_mounted(&self.target)
    }

    fn set_state(&mut self, state: MountState) -> Result<(), Error> {
        self.record.state = state;
        Ok(self.drivers.records.save(&self.key, &self.record)?)
    }

    fn supports(&self, capability: NodeCapability) -> bool {
        self.capabilities.contains(&capability)
    }

    fn capability(&self) -> VolumeCapability {
        let mut mount = self.volume.mount.clone();
        if let Some(group) = fs_group(self.pod).filter(|_| self.supports(NodeCapability::VolumeMountGroup)) {
            mount.volume_mount_group = group.to_string();
        }
        let access_type =
            if self.volume.is_block() { AccessType::Block(BlockVolume {}) } else { AccessType::Mount(mount) };
        let access_mode = self.volume.access_mode(self.supports(NodeCapability::SingleNodeMultiWriter));
        VolumeCapability { access_type: Some(access_type), access_mode: Some(access_mode) }
    }
}

async fn apply_fs_group(pod: &Pod, target: &Path, group: u32) -> Result<(), String> {
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let on_root_mismatch = context.and_then(|it| it.fs_group_change_policy.as_deref()) == Some("OnRootMismatch");
    let target = target.to_owned();
    let result =
        utils::spawn_blocking(move || match on_root_mismatch && fs_tree::has_group_ownership(&target, group)? {
            true => Ok(()),
            false => fs_tree::set_group_ownership(&target, group),
        });
    let result: io::Result<()> = result.await.map_err(|error| error.to_string())?;
    result.map_err(|error| format!("failed to apply fsGroup {group}: {error}"))
}
