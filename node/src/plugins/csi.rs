//! CSI volumes: stages, publishes, expands and unpublishes volumes through node plugins.
//! <https://github.com/container-storage-interface/spec>
//!
//! - `drivers`: registered drivers and the CSINode
//!
//! Invariant: a volume is recorded on disk before its driver is called, so it can always be torn down.

mod drivers;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use api::meta::quantity;
use client::{Client, Patch, object};
pub use drivers::{Driver, Drivers};
use k8s_openapi::api::{
    core::v1::{Node, Pod, Secret, SecretReference, Volume},
    storage::v1::{CSIDriver, CSIDriverSpec, VolumeAttachment},
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};
use shared::storage::{attachment_name, csi_source, is_block, unique_volume_name};
use tokio::sync::watch;
use utils::{AtomicFile, Backoff, with_causes};

use crate::{
    host::mounts,
    paths::{KubeletDirs, PODS_DIR, component},
    plugins::{
        grpc::GrpcClient,
        messages::csi::{
            CapacityRange, NodeExpandVolumeRequest, NodeGetCapabilitiesRequest, NodeGetCapabilitiesResponse,
            NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest,
            VolumeCapability,
            node_service_capability::{self, rpc::Type as NodeCapability},
            volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume, access_mode::Mode},
        },
    },
    podenv::{
        env::{BoundClaim, Sources, TokenKey},
        token_request::token,
    },
    util::{blocking::in_place, fs_tree, fs_tree::children},
    volumes::kubelet_layout,
};

/// Bounds mounting or releasing one volume; long enough for a driver to format a disk.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(120);
/// Backoff bounds for polling the Node and the VolumeAttachment.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(3);
/// The default token expiration.
const DEFAULT_TOKEN_TTL_SECONDS: i64 = 3600;

/// A volume in CSI terms.
struct CsiVolume {
    driver: String,
    handle: String,
    /// The name of its directory.
    name: String,
    attributes: BTreeMap<String, String>,
    mount: MountVolume,
    access_modes: Vec<String>,
    read_only: bool,
    stage_secret: Option<SecretReference>,
    publish_secret: Option<SecretReference>,
    expand_secret: Option<SecretReference>,
    /// `None` for an inline ephemeral volume.
    bound_claim: Option<BoundClaim>,
}

/// The on-disk record of a mounted or mounting volume.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct VolumeRecord {
    driver_name: String,
    volume_handle: String,
    /// The node-wide staging path, as the driver sees it.
    staging_path: Option<String>,
    /// Set before the mount and cleared once `fsGroup` is applied. Recorded here because file modes cannot tell whether
    /// it was applied: the pod may change them.
    #[serde(default)]
    fs_group_pending: bool,
}

const RECORD_FILE: &str = "vol_data.json";

/// Returns a pod's CSI volume directory, as drivers see it.
fn volumes_dir(pod_uid: &str) -> String {
    format!("{PODS_DIR}/{pod_uid}/volumes/kubernetes.io~csi")
}

/// Returns the mount point of a pod's volume. `name` is the PersistentVolume's, or an inline volume's in the pod spec.
pub fn mount_point(kubelet: &KubeletDirs, pod: &Pod, name: &str) -> Result<PathBuf, String> {
    let (uid, name) = (component(object::uid(pod)), component(name));
    let (uid, name) = (uid.map_err(|error| error.to_string())?, name.map_err(|error| error.to_string())?);
    Ok(kubelet.resolve(Path::new(&format!("{}/{name}/mount", volumes_dir(uid)))))
}

/// Whether a driver has mounted, or may be mounting, a volume at `mount_point`.
pub fn is_driver_target(mount_point: &Path) -> bool {
    mount_point.with_file_name(RECORD_FILE).is_file()
}

impl CsiVolume {
    fn from_pod_volume(pod: &Pod, volume: &Volume, sources: &Sources) -> Option<CsiVolume> {
        if let Some(source) = &volume.csi {
            let secret = source.node_publish_secret_ref.as_ref().map(|secret| SecretReference {
                name: Some(secret.name.clone()),
                namespace: pod.metadata.namespace.clone(),
            });
            return Some(CsiVolume {
                driver: source.driver.clone(),
                handle: format!("csi-{}", hex::encode(Sha256::digest([object::uid(pod), &volume.name].concat()))),
                name: volume.name.clone(),
                attributes: source.volume_attributes.clone().unwrap_or_default(),
                mount: MountVolume { fs_type: source.fs_type.clone().unwrap_or_default(), ..MountVolume::default() },
                access_modes: vec!["ReadWriteOnce".to_owned()],
                read_only: source.read_only == Some(true),
                stage_secret: None,
                publish_secret: secret,
                expand_secret: None,
                bound_claim: None,
            });
        }
        let claim = shared::storage::claim_of(pod, volume)?;
        let bound_claim = sources.bound_claims.get(&claim)?.as_ref().ok()?.clone();
        let (found, source) = (bound_claim.volume.clone(), csi_source(&bound_claim.volume)?.clone());
        let spec = found.spec.clone().unwrap_or_default();
        let claim_read_only = volume.persistent_volume_claim.as_ref().and_then(|claim| claim.read_only) == Some(true);
        Some(CsiVolume {
            driver: source.driver,
            handle: source.volume_handle,
            name: object::name(&*found).to_owned(),
            attributes: source.volume_attributes.unwrap_or_default(),
            mount: MountVolume {
                fs_type: source.fs_type.unwrap_or_default(),
                mount_flags: spec.mount_options.unwrap_or_default(),
                ..MountVolume::default()
            },
            access_modes: spec.access_modes.unwrap_or_default(),
            read_only: claim_read_only || source.read_only == Some(true),
            stage_secret: source.node_stage_secret_ref,
            publish_secret: source.node_publish_secret_ref,
            expand_secret: source.node_expand_secret_ref,
            bound_claim: Some(bound_claim),
        })
    }

    /// Maps the first access mode to the CSI enum. `multi_writer_aware` says whether the driver has the
    /// `SINGLE_NODE_MULTI_WRITER` capability.
    fn access_mode(&self, multi_writer_aware: bool) -> AccessMode {
        let mode = match (self.access_modes.first().map(String::as_str), multi_writer_aware) {
            (Some("ReadOnlyMany"), _) => Mode::MultiNodeReaderOnly,
            (Some("ReadWriteMany"), _) => Mode::MultiNodeMultiWriter,
            (Some("ReadWriteOncePod"), true) => Mode::SingleNodeSingleWriter,
            (_, true) => Mode::SingleNodeMultiWriter,
            (_, false) => Mode::SingleNodeWriter,
        };
        AccessMode { mode: mode.into() }
    }
}

/// Mounts the pod's CSI volumes that are not mounted yet. Aborts when the pod is terminating.
pub async fn mount_volumes(
    client: &Client,
    drivers: &Drivers,
    pod: &Pod,
    sources: &Sources,
    mut terminating: watch::Receiver<bool>,
) -> Result<(), String> {
    for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
        let Some(volume) = CsiVolume::from_pod_volume(pod, volume, sources) else { continue };
        let result = tokio::select! {
            result = tokio::time::timeout(OPERATION_TIMEOUT, mount_volume(client, drivers, pod, &volume)) => result,
            _ = terminating.wait_for(|terminating| *terminating) => return Err("the pod is terminating".to_owned()),
        };
        let result =
            result.unwrap_or_else(|_| Err(format!("driver {} timed out after {OPERATION_TIMEOUT:?}", volume.driver)));
        result.map_err(|error| format!("MountVolume.SetUp failed for volume {:?} : {error}", volume.name))?;
    }
    Ok(())
}

async fn mount_volume(client: &Client, drivers: &Drivers, pod: &Pod, volume: &CsiVolume) -> Result<(), String> {
    let _guard = drivers.volume_locks.acquire(&volume.handle).await;
    let driver = drivers.find(&volume.driver)?;
    let driver_spec = match client.get::<CSIDriver>("", &volume.driver).await {
        Ok(driver_spec) => driver_spec.spec,
        Err(error) if error.is_not_found() => CSIDriverSpec::default(),
        Err(error) => return Err(with_causes(&error)),
    };
    let target = mount_point(&drivers.kubelet, pod, &volume.name)?;
    let mounted = mounts::is_mounted(&target);
    let group = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.fs_group);
    let group = group.and_then(|group| u32::try_from(group).ok()).filter(|_| applies_fs_group(volume, &driver_spec));
    let was_set_up = target.parent().and_then(read_record).is_some_and(|record| !record.fs_group_pending);
    let needs_group = group.is_some() && !(mounted && was_set_up);
    if mounted && !needs_group && driver_spec.requires_republish != Some(true) && !needs_expansion(volume) {
        return Ok(());
    }
    let mut grpc = driver.connect().await.map_err(|error| error.to_string())?;
    let capabilities = node_capabilities(&mut grpc).await?;
    let supports = |capability| capabilities.contains(&capability);
    // A driver with `VolumeMountGroup` applies `fsGroup` itself.
    let mut mount = volume.mount.clone();
    if supports(NodeCapability::VolumeMountGroup) {
        mount.volume_mount_group = group.map(|group| group.to_string()).unwrap_or_default();
    }
    let is_block = volume.bound_claim.as_ref().is_some_and(|bound_claim| is_block(&bound_claim.volume));
    let access_type = Some(if is_block { AccessType::Block(BlockVolume {}) } else { AccessType::Mount(mount) });
    let access_mode = Some(volume.access_mode(supports(NodeCapability::SingleNodeMultiWriter)));
    let capability = Some(VolumeCapability { access_type, access_mode });
    let staging_path =
        (volume.bound_claim.is_some() && supports(NodeCapability::StageUnstageVolume)).then(|| staging_path(volume));
    let mut record = VolumeRecord {
        driver_name: volume.driver.clone(),
        volume_handle: volume.handle.clone(),
        staging_path: staging_path.clone(),
        fs_group_pending: needs_group,
    };
    let save = |record: &VolumeRecord| {
        write_records(&drivers.kubelet, &target, record)
            .map_err(|error| format!("failed to record the mount at {}: {error}", target.display()))
    };
    save(&record)?;
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
    let publish_context = match volume.bound_claim {
        Some(_) if driver_spec.attach_required != Some(false) => {
            // Once the Node reports the volume in use, the attach/detach controller will not detach it.
            wait_reported_in_use(client, drivers, volume, node).await?;
            wait_attached(client, volume, node).await?
        }
        _ => BTreeMap::new(),
    };
    let (volume_id, staging_path) = (volume.handle.clone(), staging_path.unwrap_or_default());
    if !staging_path.is_empty() && !mounted {
        let dir = drivers.kubelet.resolve(Path::new(&staging_path));
        in_place(|| fs::create_dir_all(&dir)).map_err(|error| format!("create {}: {error}", dir.display()))?;
        let stage = NodeStageVolumeRequest {
            volume_id: volume_id.clone(),
            publish_context: publish_context.clone(),
            staging_target_path: staging_path.clone(),
            volume_capability: capability.clone(),
            secrets: secrets(client, volume.stage_secret.as_ref()).await?,
            volume_context: volume.attributes.clone(),
        };
        call_node(&mut grpc, "NodeStageVolume", &stage).await?;
    }
    let mut volume_context = volume.attributes.clone();
    if driver_spec.pod_info_on_mount == Some(true) {
        volume_context.extend(pod_info(pod, volume));
    }
    let tokens = tokens(client, pod, &driver_spec).await?;
    let mut publish_secrets = secrets(client, volume.publish_secret.as_ref()).await?;
    let token_destination = if driver_spec.service_account_token_in_secrets == Some(true) {
        &mut publish_secrets
    } else {
        &mut volume_context
    };
    token_destination.extend(tokens.map(|tokens| ("csi.storage.k8s.io/serviceAccount.tokens".to_owned(), tokens)));
    let target_path = format!("{}/{}/mount", volumes_dir(object::uid(pod)), volume.name);
    let publish = NodePublishVolumeRequest {
        volume_id: volume_id.clone(),
        publish_context,
        staging_target_path: staging_path.clone(),
        target_path: target_path.clone(),
        volume_capability: capability.clone(),
        readonly: volume.read_only,
        secrets: publish_secrets,
        volume_context,
    };
    call_node(&mut grpc, "NodePublishVolume", &publish).await?;
    if let Some(group) = group.filter(|_| needs_group) {
        // A driver that publishes without creating a mount point gets here at every volume refresh. Do not apply
        // `fsGroup` again then.
        let is_refresh = was_set_up && !mounts::is_mounted(&target);
        if !is_refresh && !supports(NodeCapability::VolumeMountGroup) {
            apply_fs_group(pod, &target, group).await?;
        }
        record.fs_group_pending = false;
        save(&record)?;
    }
    if needs_expansion(volume) && supports(NodeCapability::ExpandVolume) {
        let required_bytes = capacities(volume).map_or(0, |capacities| capacities.volume_bytes);
        let secrets = secrets(client, volume.expand_secret.as_ref()).await?;
        let expand = NodeExpandVolumeRequest {
            volume_id,
            volume_path: target_path,
            capacity_range: Some(CapacityRange { required_bytes }),
            staging_target_path: staging_path,
            volume_capability: capability,
            secrets,
        };
        call_node(&mut grpc, "NodeExpandVolume", &expand).await?;
        update_claim_capacity(client, volume).await?;
    }
    Ok(())
}

async fn node_capabilities(grpc: &mut GrpcClient) -> Result<Vec<NodeCapability>, String> {
    let response = grpc.call("/csi.v1.Node/NodeGetCapabilities", &NodeGetCapabilitiesRequest {}).await;
    let NodeGetCapabilitiesResponse { capabilities } = response.map_err(|error| error.to_string())?;
    let types = capabilities.into_iter().filter_map(|capability| capability.r#type);
    Ok(types.map(|node_service_capability::Type::Rpc(rpc)| rpc.r#type()).collect())
}

/// Calls a method of the Node service, and ignores the fields of its response.
async fn call_node(
    grpc: &mut GrpcClient,
    method: &str,
    request: &(impl prost::Message + Clone + 'static),
) -> Result<(), String> {
    grpc.call(&format!("/csi.v1.Node/{method}"), request).await.map_err(|error| format!("{method}: {error}"))
}

/// Waits until the volume is listed in the Node's `volumesInUse`.
async fn wait_reported_in_use(
    client: &Client,
    drivers: &Drivers,
    volume: &CsiVolume,
    node: &str,
) -> Result<(), String> {
    let name = unique_volume_name(&volume.driver, &volume.handle);
    let mut backoff = Backoff::new(POLL_MIN, POLL_MAX);
    loop {
        let node_object: Node = client.get("", node).await.map_err(|error| with_causes(&error))?;
        let volumes_in_use = node_object.status.and_then(|status| status.volumes_in_use).unwrap_or_default();
        if volumes_in_use.contains(&name) {
            return Ok(());
        }
        drivers.in_use_changed.send_replace(());
        backoff.sleep().await;
    }
}

/// Waits for the VolumeAttachment and returns its publish context.
async fn wait_attached(client: &Client, volume: &CsiVolume, node: &str) -> Result<BTreeMap<String, String>, String> {
    let mut backoff = Backoff::new(POLL_MIN, POLL_MAX);
    let source = volume.bound_claim.as_ref().and_then(|bound_claim| csi_source(&bound_claim.volume));
    let name = source.map(|source| attachment_name(source, node)).unwrap_or_default();
    loop {
        let status = match client.get::<VolumeAttachment>("", &name).await {
            // A volume that is being detached still reports `attached`, so ignore its status and keep waiting.
            Ok(attachment) if object::is_deleting(&attachment) => Default::default(),
            Ok(attachment) => attachment.status.unwrap_or_default(),
            Err(error) if error.is_not_found() => Default::default(),
            Err(error) => return Err(with_causes(&error)),
        };
        if status.attached {
            return Ok(status.attachment_metadata.unwrap_or_default());
        }
        if let Some(reason) = status.attach_error.and_then(|error| error.message) {
            return Err(format!("failed to attach the volume to this node: {reason}"));
        }
        backoff.sleep().await;
    }
}

/// Returns the staging path, unique per driver and volume.
fn staging_path(volume: &CsiVolume) -> String {
    let digest = hex::encode(Sha256::digest(&volume.handle));
    format!("/var/lib/kubelet/plugins/kubernetes.io/csi/{}/{digest}/globalmount", volume.driver)
}

/// Release 0.2.0 reads the records in the data directory. Without them, it would let mounted volumes be detached.
fn write_records(kubelet: &KubeletDirs, target: &Path, record: &VolumeRecord) -> io::Result<()> {
    write_record(target, record)?;
    kubelet.covered_path(target).map_or(Ok(()), |covered| write_record(&covered, record))
}

fn write_record(target: &Path, record: &VolumeRecord) -> io::Result<()> {
    in_place(|| {
        let dir = target.parent().unwrap_or(target);
        fs::create_dir_all(dir)?;
        AtomicFile::new(&dir.join(RECORD_FILE)).mode(0o644).without_sync().write(serde_json::to_vec(record)?)
    })
}

async fn secrets(client: &Client, secret_ref: Option<&SecretReference>) -> Result<BTreeMap<String, String>, String> {
    let Some(SecretReference { name: Some(name), namespace }) = secret_ref else { return Ok(BTreeMap::new()) };
    let found = client.get::<Secret>(namespace.as_deref().unwrap_or_default(), name).await;
    let data = found.map_err(|error| with_causes(&error))?.data.unwrap_or_default();
    Ok(data.into_iter().map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned())).collect())
}

/// Returns the volume context for `podInfoOnMount`.
fn pod_info(pod: &Pod, volume: &CsiVolume) -> BTreeMap<String, String> {
    let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.clone()).unwrap_or_default();
    let entries = [
        ("pod.name", object::name(pod).to_owned()),
        ("pod.namespace", object::namespace(pod).to_owned()),
        ("pod.uid", object::uid(pod).to_owned()),
        ("serviceAccount.name", account),
        ("ephemeral", volume.bound_claim.is_none().to_string()),
    ];
    entries.into_iter().map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value)).collect()
}

/// Requests the driver's service account tokens and encodes them by audience.
async fn tokens(client: &Client, pod: &Pod, driver_spec: &CSIDriverSpec) -> Result<Option<String>, String> {
    let mut tokens = serde_json::Map::new();
    for request in driver_spec.token_requests.iter().flatten() {
        let ttl_seconds = request.expiration_seconds.unwrap_or(DEFAULT_TOKEN_TTL_SECONDS);
        let audience = Some(request.audience.clone()).filter(|audience| !audience.is_empty());
        let key = TokenKey { audience, expiration_seconds: ttl_seconds };
        let expires_at = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(ttl_seconds);
        let token = token(client, pod, &key).await.map_err(|error| with_causes(&error))?;
        let token = token.ok_or("no token was issued for the pod's service account")?;
        tokens.insert(request.audience.clone(), json!({"token": token, "expirationTimestamp": expires_at.to_string()}));
    }
    Ok((!tokens.is_empty()).then(|| serde_json::Value::from(tokens).to_string()))
}

/// Whether `fsGroup` applies to the volume.
fn applies_fs_group(volume: &CsiVolume, driver_spec: &CSIDriverSpec) -> bool {
    match driver_spec.fs_group_policy.as_deref() {
        _ if volume.read_only
            || volume.bound_claim.as_ref().is_some_and(|bound_claim| is_block(&bound_claim.volume)) =>
        {
            false
        }
        Some("File") => true,
        Some("None") => false,
        _ => !volume.mount.fs_type.is_empty() && volume.access_modes == ["ReadWriteOnce"],
    }
}

async fn apply_fs_group(pod: &Pod, target: &Path, group: u32) -> Result<(), String> {
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let on_root_mismatch = context.and_then(|it| it.fs_group_change_policy.as_deref()) == Some("OnRootMismatch");
    let target = target.to_owned();
    let result =
        tokio::task::spawn_blocking(move || match on_root_mismatch && fs_tree::has_group_ownership(&target, group)? {
            true => Ok(()),
            false => fs_tree::set_group_ownership(&target, group),
        });
    let result: io::Result<()> = result.await.map_err(|error| error.to_string())?;
    result.map_err(|error| format!("failed to apply fsGroup {group}: {error}"))
}

/// A claimed volume's size in bytes.
struct Capacities {
    /// In the PV's spec.
    volume_bytes: i64,
    /// In the PVC's status.
    claim_bytes: i64,
}

fn capacities(volume: &CsiVolume) -> Option<Capacities> {
    let bound_claim = volume.bound_claim.as_ref()?;
    Some(Capacities {
        volume_bytes: quantity::units(bound_claim.volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?),
        claim_bytes: quantity::units(bound_claim.claim.status.as_ref()?.capacity.as_ref()?.get("storage")?),
    })
}

/// Whether the filesystem needs expansion.
fn needs_expansion(volume: &CsiVolume) -> bool {
    capacities(volume).is_some_and(|capacities| capacities.volume_bytes > capacities.claim_bytes)
}

async fn update_claim_capacity(client: &Client, volume: &CsiVolume) -> Result<(), String> {
    let Some(BoundClaim { claim, volume }) = &volume.bound_claim else { return Ok(()) };
    let capacity = volume.spec.as_ref().and_then(|spec| spec.capacity.clone());
    let conditions = claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
    // Drops `Resizing`, `FileSystemResizePending` and the resize errors.
    let remaining_conditions: Vec<_> = conditions.filter(|it| !it.type_.contains("Resiz")).collect();
    let status = json!({"capacity": capacity, "conditions": remaining_conditions, "allocatedResourceStatuses": null});
    let patch = Patch::Merge(json!({ "status": status }));
    let patched = client
        .patch_status::<k8s_openapi::api::core::v1::PersistentVolumeClaim>(
            object::namespace(&**claim),
            object::name(&**claim),
            &patch,
        )
        .await;
    patched.map(drop).map_err(|error| with_causes(&error))
}

/// Unpublishes a pod's volumes, unstages those that no other pod uses, and removes the pod from the kubelet directory.
/// Idempotent.
pub async fn release(drivers: &Drivers, pod_uid: &str) -> Result<(), String> {
    // The same directory, as the driver sees it and where it is on this node.
    let driver_dir = volumes_dir(component(pod_uid).map_err(|error| error.to_string())?);
    let local_dir = drivers.kubelet.resolve(Path::new(&driver_dir));
    let kubelet = drivers.kubelet.clone();
    let uid = pod_uid.to_owned();
    let removed = tokio::task::spawn_blocking(move || kubelet_layout::remove(&kubelet, &uid)).await;
    removed
        .unwrap_or_else(|panic| Err(panic.into()))
        .map_err(|error| format!("unmount the pod's volumes in {PODS_DIR}: {error}"))?;
    for dir in in_place(|| children(&local_dir)) {
        let Some(record) = read_record(&dir) else { continue };
        let _guard = drivers.volume_locks.acquire(&record.volume_handle).await;
        let work = release_one(drivers, &driver_dir, &dir, &record);
        let result = tokio::time::timeout(OPERATION_TIMEOUT, work).await;
        let result = result
            .unwrap_or_else(|_| Err(format!("driver {} timed out after {OPERATION_TIMEOUT:?}", record.driver_name)));
        result.map_err(|error| format!("UnmountVolume.TearDown failed for {}: {error}", record.volume_handle))?;
    }
    // Remove `kubernetes.io~csi`, `volumes` and the pod's directory only if empty: anything still mounted is user data.
    for dir in local_dir.ancestors().take(3) {
        let _ = in_place(|| fs::remove_dir(dir));
    }
    Ok(())
}

async fn release_one(drivers: &Drivers, driver_dir: &str, dir: &Path, record: &VolumeRecord) -> Result<(), String> {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let mut grpc = drivers.find(&record.driver_name)?.connect().await.map_err(|error| error.to_string())?;
    let target_path = format!("{driver_dir}/{name}/mount");
    let unpublish = NodeUnpublishVolumeRequest { volume_id: record.volume_handle.clone(), target_path };
    call_node(&mut grpc, "NodeUnpublishVolume", &unpublish).await?;
    let target = dir.join("mount");
    if mounts::is_mounted(&target) {
        return Err(format!("driver {} left the volume mounted", record.driver_name));
    }
    if let Some(covered) = drivers.kubelet.covered_path(dir) {
        // The volume's directory, `kubernetes.io~csi`, `volumes` and the pod's directory.
        let _ = in_place(|| {
            fs::remove_file(covered.join(RECORD_FILE))?;
            covered.ancestors().take(4).try_for_each(fs::remove_dir)
        });
    }
    // A raw block volume's target is a file.
    let _ = in_place(|| fs::remove_dir(&target).or_else(|_| fs::remove_file(&target)));
    let others = records(&drivers.kubelet).into_iter().filter(|(other, _)| other != dir);
    let is_same_volume = |other: &VolumeRecord| {
        (&other.volume_handle, &other.driver_name) == (&record.volume_handle, &record.driver_name)
    };
    if let Some(path) = &record.staging_path
        && !others.map(|(_, other)| other).any(|other| is_same_volume(&other))
    {
        let unstage =
            NodeUnstageVolumeRequest { volume_id: record.volume_handle.clone(), staging_target_path: path.clone() };
        call_node(&mut grpc, "NodeUnstageVolume", &unstage).await?;
        let staging = drivers.kubelet.resolve(Path::new(path));
        let _ =
            in_place(|| fs::remove_dir(&staging).and_then(|()| fs::remove_dir(staging.parent().unwrap_or(&staging))));
    }
    let removed = in_place(|| fs::remove_file(dir.join(RECORD_FILE)).and_then(|()| fs::remove_dir(dir)));
    fs_tree::skip_read_only(removed).map_err(|error| format!("remove {}: {error}", dir.display()))
}

fn read_record(dir: &Path) -> Option<VolumeRecord> {
    in_place(|| serde_json::from_slice(&fs::read(dir.join(RECORD_FILE)).ok()?).ok())
}

/// Returns all volume records on this node with their directories.
fn records(kubelet: &KubeletDirs) -> Vec<(PathBuf, VolumeRecord)> {
    in_place(|| {
        let mut pods = children(&kubelet.resolve(Path::new(PODS_DIR)));
        // A static pod's alias would count as a second user of its volumes, which then would never be unstaged.
        pods.retain(|pod| !kubelet_layout::is_alias(pod));
        let dirs = pods.iter().flat_map(|pod| children(&pod.join("volumes/kubernetes.io~csi")));
        dirs.filter_map(|dir| read_record(&dir).map(|record| (dir, record))).collect()
    })
}

/// Returns the Node's `volumesInUse`, which blocks detaching.
pub fn volumes_in_use(kubelet: &KubeletDirs) -> Vec<String> {
    let entries = records(kubelet).into_iter();
    let mut names: Vec<String> =
        entries.map(|(_, record)| unique_volume_name(&record.driver_name, &record.volume_handle)).collect();
    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests;
