//! Prepares a pod's volumes on this node. These functions block, so the worker runs them on the blocking pool.
//!
//! - [`payload`]: the files of ConfigMap, Secret, downward API and projected volumes (pure)
//! - [`atomic_writer`]: updates those files atomically
//! - [`subpath`]: resolves paths inside a volume safely
//! - `empty_dir`: emptyDir volumes
//! - `persistent`, `block_device`: bound claims, and filesystems on local devices
//! - [`pending_restore`]: keeps pods off a directory whose data is still in a backup
//! - `claim_users`: admits pods to claims, and enforces `ReadWriteOncePod`
//! - [`local`], `local_provisioner`, `storage_path`: local PersistentVolumes
//! - `nfs`, `mount_options`: NFS mounts and `mountOptions`
//! - `kubelet_layout`: shows the volumes in `/var/lib/kubelet/pods`
//! - `lost_and_found`: keeps the files that are found under a mount point
//! - `responsiveness`: notices a share that hangs
//! - `stats`: volume usage, and the stop of pods that overfill a claim; [`trash`]: keeps deleted local volumes
//! - [`backup`]: captures and restores local volumes; [`transfer`]: moves them between nodes
//!
//! Invariant: every path from a pod spec is a single validated name or is opened beneath a root.

pub mod atomic_writer;
pub mod backup;
mod block_device;
pub(crate) mod claim_users;
mod empty_dir;
pub(crate) mod kubelet_layout;
pub mod local;
pub(crate) mod local_provisioner;
pub(crate) mod lost_and_found;
mod mount_options;
mod nfs;
pub mod payload;
pub mod pending_restore;
mod persistent;
pub(crate) mod responsiveness;
pub(crate) mod stats;
pub(crate) mod storage_path;
pub mod subpath;
pub mod transfer;
pub mod trash;

use std::{
    cell::Cell,
    collections::{BTreeMap, HashMap},
    fs, io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
};

use api::{meta::quantity, pod::SUPPORTED_VOLUME_TYPES};
use client::object;
use host::{
    id_map, mounts,
    paths::{KubeletDirs, component},
    util::{fs_tree, pod_object::containers},
};
use k8s_openapi::api::core::v1::{
    Container, FileKeySelector, HostPathVolumeSource, Pod, Volume, VolumeDevice, VolumeMount,
};
use nix::mount::{MsFlags, mount};
use runtime::{Access, DeviceNode, Mount, Propagation};
use shared::expansion::{TooLong, expand};
use shared::storage::claim_of;

use self::payload::{Budget, Secrecy};
use crate::{
    plugins::csi,
    podenv::env::{self, Environment, Sources},
};

/// A volume cannot be provided; the text goes into an event.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// Worded as by the kubelet.
    #[error("MountVolume.SetUp failed for volume {volume:?} : {message}")]
    SetUp { volume: String, message: String },
    /// The node can attach no more volumes, so the pod must go elsewhere.
    #[error("{0}")]
    AttachLimit(String),
    #[error("{0}")]
    Other(String),
}

impl VolumeError {
    pub(crate) fn set_up(volume: &str, error: impl std::fmt::Display) -> VolumeError {
        VolumeError::SetUp { volume: volume.to_owned(), message: error.to_string() }
    }
}

/// A volume that is ready to be mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreparedVolume {
    pub path: PathBuf,
    /// The maximum access that containers get.
    pub access: Access,
    /// Whether `path` is created if it is missing when a container starts. True only for a hostPath without a type; any
    /// other missing path is an error.
    pub create_if_missing: bool,
    /// Whether `path` is in a `--mount` with `:ro`, in which the node creates no subPath.
    pub is_in_read_only_mount: bool,
}

impl PreparedVolume {
    pub fn new(path: PathBuf, access: Access) -> PreparedVolume {
        PreparedVolume { path, access, create_if_missing: false, is_in_read_only_mount: false }
    }
}

/// A pod's prepared volumes, by name.
pub type PreparedVolumes = BTreeMap<String, PreparedVolume>;

/// Where the subPath of a container's volume mount is bind-mounted on the host.
pub fn sub_path_pin(pins_dir: &Path, container: &str, mount_index: usize) -> Result<PathBuf, VolumeError> {
    let name = component(container).map_err(|error| VolumeError::Other(error.to_string()))?;
    Ok(pins_dir.join("subpaths").join(format!("{name}-{mount_index}")))
}

pub fn volume_dir(pod_dir: &Path, volume: &str) -> Result<PathBuf, VolumeError> {
    let name = component(volume).map_err(|error| VolumeError::Other(error.to_string()))?;
    Ok(pod_dir.join("volumes").join(name))
}

/// Where to mount users' data for the volume whose [`volume_dir`] is `dir`.
fn mount_dir(kubelet: &KubeletDirs, pod: &Pod, dir: &Path) -> Result<PathBuf, String> {
    let Some(run_mounts) = &kubelet.run_mounts else { return Ok(dir.to_owned()) };
    let pod_dir = run_mounts.create_pod_dir(client::object::uid(pod));
    let pod_dir = pod_dir.map_err(|error| format!("create a mount point in the run directory: {error}"))?;
    Ok(pod_dir.join(dir.file_name().unwrap_or_default()))
}

pub(crate) fn fs_group(pod: &Pod) -> Option<u32> {
    pod.spec.as_ref()?.security_context.as_ref()?.fs_group.and_then(|g| u32::try_from(g).ok())
}

/// Prepares all of a pod's volumes. `sources` holds what was fetched for the pod beforehand, such as its ConfigMaps,
/// Secrets, tokens and bound claims. Idempotent; repeated calls refresh file contents.
pub fn prepare(pod_dir: &Path, pod: &Pod, sources: &Sources) -> Result<PreparedVolumes, VolumeError> {
    if let Some(group) = fs_group(pod) {
        id_map::GIDS.check("fsGroup", group).map_err(VolumeError::Other)?;
    }
    let (mut out, mut budget) = (PreparedVolumes::new(), Budget::new(sources));
    let mut first_error = None;
    for volume in pod.spec.iter().flat_map(|s| s.volumes.iter().flatten()) {
        if is_deferred(pod, volume) {
            continue;
        }
        match prepare_one(&volume_dir(pod_dir, &volume.name)?, pod, volume, sources, &mut budget) {
            Ok(prepared) => drop(out.insert(volume.name.clone(), prepared)),
            // Ignore the failure of a volume that no container uses: Helm charts often declare unused volumes whose
            // Secrets do not exist.
            Err(_) if !is_used(pod, &volume.name) => {}
            // Continue, or a deleted ConfigMap would keep the pod's token from being renewed.
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    kubelet_layout::update(pod_dir, pod, sources, &out);
    first_error.map_or(Ok(out), Err)
}

pub(crate) fn used_volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter(|volume| is_used(pod, &volume.name))
}

/// Whether the volume is external storage that no container uses. An ephemeral container may do so later.
pub(crate) fn is_deferred(pod: &Pod, volume: &Volume) -> bool {
    let is_external = volume.csi.is_some() || volume.nfs.is_some() || claim_of(pod, volume).is_some();
    is_external && !is_used(pod, &volume.name)
}

fn is_used(pod: &Pod, volume: &str) -> bool {
    pod.spec.iter().flat_map(containers).any(|container| {
        container.volume_mounts.iter().flatten().any(|mount| mount.name == volume)
            || container.volume_devices.iter().flatten().any(|device| device.name == volume)
            || env::file_key_refs(container).any(|file| file.volume_name == volume)
    })
}

fn prepare_one(
    dir: &Path,
    pod: &Pod,
    volume: &Volume,
    sources: &Sources,
    budget: &mut Budget,
) -> Result<PreparedVolume, VolumeError> {
    let failed = |error: io::Error| VolumeError::set_up(&volume.name, error);
    if let Some(files) = payload::build(pod, volume, sources, budget) {
        let (files, secrecy) = files.map_err(|error| VolumeError::set_up(&volume.name, error))?;
        for uid in files.values().filter_map(|file| file.uid) {
            id_map::UIDS.check("runAsUser", uid).map_err(|error| VolumeError::set_up(&volume.name, error))?;
        }
        fs::create_dir_all(dir).map_err(failed)?;
        if secrecy == Secrecy::Secret && !mounts::is_mounted(dir) {
            mount_filesystem("tmpfs", dir, "mode=0755").map_err(failed)?;
        }
        atomic_writer::write(dir, &files, fs_group(pod)).map_err(failed)?;
        return Ok(PreparedVolume::new(dir.to_owned(), Access::Projected));
    }
    if let Some(source) = &volume.empty_dir {
        let allocatable = sources.node.allocatable.get("memory").map(quantity::units);
        let memory = sources.memory_limit_bytes.into_iter().chain(allocatable).filter(|bytes| *bytes > 0).min();
        empty_dir::provide(dir, source, pod, memory).map_err(failed)?;
        return Ok(PreparedVolume::new(dir.to_owned(), Access::Write));
    }
    if let Some(source) = &volume.host_path {
        let path = host_path(source, &sources.node.kubelet)?;
        let is_in_read_only_mount = sources.node.kubelet.is_in_read_only_mount(Path::new(&source.path));
        let access = access_for(Some(is_in_read_only_mount));
        let create_if_missing = is_untyped_host_path(source) && !is_in_read_only_mount;
        return Ok(PreparedVolume { path, access, create_if_missing, is_in_read_only_mount });
    }
    if let Some(source) = &volume.csi {
        let path = csi::mount_point(&sources.node.kubelet, pod, &volume.name)
            .map_err(|error| VolumeError::set_up(&volume.name, error))?;
        return Ok(PreparedVolume::new(path, access_for(source.read_only)));
    }
    if let Some(source) = &volume.nfs {
        let dir = mount_dir(&sources.node.kubelet, pod, dir).map_err(VolumeError::Other)?;
        nfs::provide(&dir, source, &[]).map_err(|error| VolumeError::set_up(&volume.name, error))?;
        return Ok(PreparedVolume::new(dir, access_for(source.read_only)));
    }
    if volume.image.is_some() {
        // Already mounted by the image pull.
        return Ok(PreparedVolume::new(dir.to_owned(), Access::Read));
    }
    if let Some(claim) = claim_of(pod, volume) {
        let found = sources.bound_claims.get(&claim).cloned();
        let found = found.unwrap_or_else(|| Err(format!("persistentvolumeclaim {claim:?} not found")));
        let found = found.map_err(|error| VolumeError::set_up(&volume.name, error))?.volume;
        let is_in_read_only_mount =
            persistent::node_path(&found).is_some_and(|path| sources.node.kubelet.is_in_read_only_mount(&path));
        let claimed = access_for(volume.persistent_volume_claim.as_ref().and_then(|claim| claim.read_only));
        // Decided first, since `prepare` applies `fsGroup` to a writable volume.
        let access = if is_in_read_only_mount { Access::Read } else { claimed };
        let path = persistent::check_volume_mode(&found, &volume.name, pod)
            .and_then(|()| persistent::prepare(&found, dir, &sources.node, pod, access))
            .map_err(|error| VolumeError::set_up(&volume.name, error))?;
        let source = found.spec.as_ref().and_then(|spec| spec.host_path.as_ref());
        let create_if_missing = source.is_some_and(is_untyped_host_path) && !is_in_read_only_mount;
        return Ok(PreparedVolume { path, access, create_if_missing, is_in_read_only_mount });
    }
    let kind = source_type(volume);
    Err(VolumeError::set_up(
        &volume.name,
        format!("unsupported volume type: {kind}; supported types: {}", SUPPORTED_VOLUME_TYPES.join(", ")),
    ))
}

fn is_untyped_host_path(source: &HostPathVolumeSource) -> bool {
    source.type_.as_deref().unwrap_or_default().is_empty()
}

fn access_for(read_only: Option<bool>) -> Access {
    if read_only == Some(true) { Access::Read } else { Access::Write }
}

/// Describes a volume's source type for an error message.
fn source_type(volume: &Volume) -> String {
    let json = object::to_value(volume).unwrap_or_default();
    let source = json.as_object().into_iter().flatten().find(|(field, _)| *field != "name");
    match source {
        Some((field, source)) => match source.get("claimName").and_then(serde_json::Value::as_str) {
            Some(claim) => format!("{field} (of {claim})"),
            None => field.clone(),
        },
        None => "none".to_owned(),
    }
}

fn mount_filesystem(kind: &str, dir: &Path, options: &str) -> io::Result<()> {
    Ok(mount(Some(kind), dir, Some(kind), MsFlags::empty(), Some(options))?)
}

/// The size limit of one env file: a file in a volume that a variable's `fileKeyRef` names.
const MAX_ENV_FILE_BYTES: u64 = 64 << 10;
/// No more env files are read for a container once their total size reaches this, since all are held in memory.
const MAX_ENV_FILES_BYTES: usize = 4 << 20;
/// `PATH_MAX`: the kernel rejects longer paths.
const MAX_SUB_PATH_BYTES: usize = 4096;

/// Reads a container's env files, keyed by volume and path. Each value is the file's text, `None` if the file is
/// missing, or why it is unreadable.
pub fn read_env_files(
    prepared: &PreparedVolumes,
    container: &Container,
) -> HashMap<(String, String), Result<Option<String>, String>> {
    let read = |selector: &FileKeySelector| {
        let volume = prepared.get(&selector.volume_name).ok_or("there is no such volume")?;
        let found = subpath::read(&volume.path, Path::new(&selector.path), MAX_ENV_FILE_BYTES);
        let text = found.map_err(|error| error.to_string())?.map(String::from_utf8).transpose();
        text.map_err(|_| "not valid UTF-8".to_owned())
    };
    let (mut files, mut bytes) = (HashMap::new(), 0);
    for selector in env::file_key_refs(container) {
        files.entry((selector.volume_name.clone(), selector.path.clone())).or_insert_with(|| {
            if bytes >= MAX_ENV_FILES_BYTES {
                return Err(format!("the container's env files are larger than {} MiB", MAX_ENV_FILES_BYTES >> 20));
            }
            read(selector).inspect(|text| bytes += text.as_ref().map_or(0, String::len))
        });
    }
    files
}

fn host_path(source: &HostPathVolumeSource, kubelet: &KubeletDirs) -> Result<PathBuf, VolumeError> {
    let requested_path = Path::new(&source.path);
    if !requested_path.is_absolute() || requested_path.components().any(|c| c == std::path::Component::ParentDir) {
        return Err(VolumeError::Other(format!("hostPath {:?} is not an absolute path without \"..\"", source.path)));
    }
    // Several nodes may share a host, so `/var/lib/kubelet` and the pod log directories map to directories in this
    // node's data directory.
    let created = kubelet.ensure_node_dir(requested_path);
    created.map_err(|error| VolumeError::Other(format!("hostPath {} cannot be created: {error}", source.path)))?;
    let path = &kubelet.resolve(requested_path);
    let kind = source.type_.as_deref().unwrap_or_default();
    let check_created = |created: io::Result<()>| {
        created.map_err(|error| VolumeError::Other(format!("hostPath {} cannot be created: {error}", source.path)))
    };
    match kind {
        "DirectoryOrCreate" if !path.exists() => check_created(fs::create_dir_all(path))?,
        "FileOrCreate" if !path.exists() => check_created(fs::File::create(path).map(drop))?,
        _ => {}
    }
    let found = fs::metadata(path).ok().map(|meta| meta.file_type());
    let (type_matches, expected_type) = match kind {
        "" => (true, ""),
        "Directory" | "DirectoryOrCreate" => (found.is_some_and(|t| t.is_dir()), "directory"),
        "File" | "FileOrCreate" => (found.is_some_and(|t| t.is_file()), "file"),
        "Socket" => (found.is_some_and(|t| t.is_socket()), "socket file"),
        "CharDevice" => (found.is_some_and(|t| t.is_char_device()), "character device"),
        "BlockDevice" => (found.is_some_and(|t| t.is_block_device()), "block device"),
        other => return Err(VolumeError::Other(format!("hostPath type {other:?} is not known"))),
    };
    if type_matches {
        return Ok(path.clone());
    }
    Err(VolumeError::Other(format!("hostPath type check failed: {} is not a {expected_type}", source.path)))
}

/// Returns the mounts of one container. Each subPath is resolved and bind-mounted first (see [`pin_sub_path`]).
pub fn mounts(
    pins_dir: &Path,
    prepared: &PreparedVolumes,
    container: &Container,
    env: &Environment,
) -> Result<Vec<Mount>, VolumeError> {
    let mut out = Vec::new();
    for (index, mount_spec) in container.volume_mounts.iter().flatten().enumerate() {
        let Some(volume) = prepared.get(&mount_spec.name) else {
            return Err(VolumeError::Other(format!(
                "volume {:?} of container {} is not prepared",
                mount_spec.name, container.name
            )));
        };
        // Errors show the path as the pod spells it: once expanded, it may hold a Secret's value.
        let resolved_sub_path = match (&mount_spec.sub_path_expr, &mount_spec.sub_path) {
            (Some(expression), _) if !expression.is_empty() => {
                Some((expand_sub_path_expr(expression, env)?, expression))
            }
            (_, Some(path)) if !path.is_empty() => Some((path.clone(), path)),
            _ => None,
        };
        let access = access(volume, mount_spec);
        let propagation = match mount_spec.mount_propagation.as_deref() {
            Some("HostToContainer") => Propagation::HostToContainer,
            Some("Bidirectional") => Propagation::Bidirectional,
            // The kubelet's emptyDirs are plain directories, so tools expect to see new ones without propagation.
            _ if kubelet_layout::shows_pods(&volume.path) && access != Access::RecursiveRead => {
                Propagation::HostToContainer
            }
            Some(_) | None => Propagation::None,
        };
        let read_only_view;
        let volume = if kubelet_layout::needs_read_only_view(volume, mount_spec) {
            let path = kubelet_layout::read_only::counterpart(&volume.path);
            let path = path.ok_or_else(|| VolumeError::set_up(&mount_spec.name, "cannot mount it read-only"))?;
            read_only_view = PreparedVolume { path, ..volume.clone() };
            &read_only_view
        } else {
            volume
        };
        let host_path = match resolved_sub_path {
            None => {
                // A hostPath without a type may not exist yet. The runtime needs a directory to mount.
                if !volume.path.exists() {
                    if !volume.create_if_missing {
                        return Err(VolumeError::set_up(
                            &mount_spec.name,
                            format!("{} is missing", volume.path.display()),
                        ));
                    }
                    let created = fs::create_dir_all(&volume.path);
                    created
                        .map_err(|error| VolumeError::Other(format!("create {}: {error}", volume.path.display())))?;
                }
                volume.path.clone()
            }
            Some((path, spec_path)) => {
                let pin = sub_path_pin(pins_dir, &container.name, index)?;
                pin_sub_path(volume, Path::new(&path), &pin, propagation).map_err(|error| {
                    VolumeError::Other(format!(
                        "subPath {spec_path:?} of volume {:?} cannot be mounted: {error}",
                        mount_spec.name
                    ))
                })?;
                pin
            }
        };
        out.push(Mount { host_path, container_path: PathBuf::from(&mount_spec.mount_path), access, propagation });
    }
    Ok(out)
}

/// Returns a container's raw block volumes as device nodes.
pub fn devices(prepared: &PreparedVolumes, container: &Container) -> Result<Vec<DeviceNode>, VolumeError> {
    let device = |volume_device: &VolumeDevice| {
        let volume = prepared.get(&volume_device.name);
        let volume =
            volume.ok_or_else(|| VolumeError::Other(format!("volume {:?} is not in the pod", volume_device.name)))?;
        if !fs::metadata(&volume.path).is_ok_and(|found| found.file_type().is_block_device()) {
            let message = format!("volume {:?} is in volumeDevices, but is not a block device", volume_device.name);
            return Err(VolumeError::Other(message));
        }
        let permissions = Some(if volume.access == Access::Write { "rwm" } else { "r" }.to_owned());
        let (path, host_path) = (PathBuf::from(&volume_device.device_path), Some(volume.path.clone()));
        Ok(DeviceNode { path, host_path, permissions, ..DeviceNode::default() })
    };
    container.volume_devices.iter().flatten().map(device).collect()
}

fn access(volume: &PreparedVolume, mount_spec: &VolumeMount) -> Access {
    match (volume.access, mount_spec.recursive_read_only.as_deref()) {
        (Access::Projected, _) => Access::Projected,
        (Access::Write, _) if mount_spec.read_only != Some(true) => Access::Write,
        // Every supported kernel has recursive read-only mounts.
        (_, Some("Enabled" | "IfPossible")) => Access::RecursiveRead,
        (_, _) => Access::Read,
    }
}

fn expand_sub_path_expr(expression: &str, env: &Environment) -> Result<String, VolumeError> {
    // An empty variable would expose the whole volume instead of a subdirectory.
    let has_missing = Cell::new(false);
    let path = expand(expression, MAX_SUB_PATH_BYTES, |name| {
        let value = env.get(name).filter(|value| !value.is_empty());
        has_missing.set(has_missing.get() || value.is_none());
        value
    });
    let path = path.map_err(|TooLong| {
        VolumeError::Other(format!("subPathExpr expands to more than {MAX_SUB_PATH_BYTES} bytes: {expression:?}"))
    })?;
    if has_missing.get() {
        return Err(VolumeError::Other(format!(
            "subPathExpr {expression:?} names a variable that is not set, or empty"
        )));
    }
    Ok(path)
}

/// Bind-mounts the resolved subPath to a node-owned location, so that a container cannot swap it between check and
/// mount.
fn pin_sub_path(volume: &PreparedVolume, path: &Path, pin: &Path, propagation: Propagation) -> io::Result<()> {
    let fd = if volume.is_in_read_only_mount {
        subpath::open_existing(&volume.path, path)?
    } else {
        // Missing directories get the volume's own mode.
        subpath::open_or_create(&volume.path, path, fs::metadata(&volume.path)?.permissions().mode() & 0o7777)?
    };
    while mounts::is_mounted(pin) {
        nix::mount::umount2(pin, nix::mount::MntFlags::MNT_DETACH)?;
    }
    if let Ok(meta) = fs::symlink_metadata(pin) {
        if meta.is_dir() { fs::remove_dir(pin)? } else { fs::remove_file(pin)? }
    }
    subpath::bind_fd(&fd, pin, propagation)
}

/// Unmounts and removes a pod's directory. Idempotent.
pub fn remove(pod_dir: &Path) -> io::Result<()> {
    mounts::unmount_below(pod_dir)?;
    fs_tree::remove(pod_dir)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(volumes: serde_json::Value, mounts: serde_json::Value) -> Pod {
        let containers = json!([{"name": "c", "volumeMounts": mounts}]);
        let value = json!({"metadata": {"name": "p"}, "spec": {"containers": containers, "volumes": volumes}});
        serde_json::from_value(value).expect("a pod")
    }

    fn prepare_error(volumes: serde_json::Value) -> String {
        let temp_dir = tempfile::tempdir().expect("a directory");
        assert!(
            // A malformed name fails even if the volume is unused, so only the valid name `v` is checked.
            volumes[0]["name"] != "v"
                || prepare(temp_dir.path(), &pod(volumes.clone(), json!([])), &Sources::default()).is_ok(),
            "an unused volume must not fail the pod"
        );
        let result =
            prepare(temp_dir.path(), &pod(volumes, json!([{"name": "v", "mountPath": "/v"}])), &Sources::default());
        result.expect_err("an error").to_string()
    }

    #[test]
    fn empty_dirs_and_host_paths() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let host = temp_dir.path().join("host/made");
        let volumes = json!([
            {"name": "scratch", "emptyDir": {}},
            {"name": "about", "downwardAPI": {}},
            {"name": "host", "hostPath": {"path": host, "type": "DirectoryOrCreate"}},
        ]);
        let volume_mounts = json!([
            {"name": "scratch", "mountPath": "/scratch"},
            {"name": "host", "mountPath": "/host", "readOnly": true},
            {"name": "host", "mountPath": "/all", "readOnly": true, "recursiveReadOnly": "Enabled"},
            {"name": "about", "mountPath": "/about", "readOnly": true},
        ]);
        let pod = pod(volumes, volume_mounts);
        let pod_dir = temp_dir.path().join("pod");
        let prepared = prepare(&pod_dir, &pod, &Sources::default()).expect("prepared");
        fs::write(prepared["scratch"].path.join("kept"), "x").expect("written");
        assert_eq!(prepare(&pod_dir, &pod, &Sources::default()).expect("again"), prepared);
        assert!(prepared["scratch"].path.join("kept").exists() && host.is_dir());

        let container = &pod.spec.as_ref().expect("a spec").containers[0];
        let mounts = mounts(&pod_dir, &prepared, container, &Environment::default()).expect("mounts");
        let actual: Vec<_> = mounts.iter().map(|m| (m.container_path.to_str(), m.access)).collect();
        assert_eq!(
            actual,
            [
                (Some("/scratch"), Access::Write),
                (Some("/host"), Access::Read),
                (Some("/all"), Access::RecursiveRead),
                (Some("/about"), Access::Projected)
            ]
        );

        remove(&pod_dir).expect("removed");
        remove(&pod_dir).expect("removed again");
        assert!(!pod_dir.exists() && host.exists());
    }

    #[test]
    fn sub_path_directories_inherit_volume_mode() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let volume = temp_dir.path().join("volume");
        for mode in [0o777, 0o2777, 0o755] {
            let pin = temp_dir.path().join("pin");
            fs::create_dir_all(&volume).expect("made");
            fs::set_permissions(&volume, fs::Permissions::from_mode(mode)).expect("set");
            pin_sub_path(
                &PreparedVolume::new(volume.clone(), Access::Write),
                Path::new("a/b"),
                &pin,
                Propagation::None,
            )
            .expect("pinned");
            for dir in [volume.join("a"), volume.join("a/b"), pin.clone()] {
                assert_eq!(fs::metadata(&dir).expect("there").permissions().mode() & 0o7777, mode, "{dir:?}");
            }
            remove(temp_dir.path().join("pin").as_path()).expect("removed");
            remove(&volume).expect("removed");
        }
    }

    #[test]
    fn sub_path_expr_rejects_empty_variable() {
        let mut env = Environment::default();
        for (value, expected) in [("a", Some("a")), ("$(a)", Some("$(a)")), ("", None)] {
            env.set("V".to_owned(), value.to_owned());
            assert_eq!(expand_sub_path_expr("$(V)", &env).ok().as_deref(), expected);
        }
    }

    /// Special characters are allowed, and the type check follows symlinks.
    #[test]
    fn host_paths_with_special_names_and_symlinks() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let temp_path = |name: &str| temp_dir.path().join(name);
        fs::create_dir(temp_path("real")).expect("made");
        fs::write(temp_path("real/file"), "").expect("written");
        std::os::unix::fs::symlink(temp_path("real"), temp_path("link")).expect("linked");
        let kubelet = Sources::default().node.kubelet;
        for (name, kind, expected_error) in [
            ("a\nb c;$(x)", "DirectoryOrCreate", None),
            ("link/file", "File", None),
            ("link/file", "Directory", Some("is not a directory")),
            ("link/file/below", "DirectoryOrCreate", Some("cannot be created")),
            ("link/../real", "Directory", Some("is not an absolute path without \"..\"")),
            ("a\0b", "FileOrCreate", Some("cannot be created")),
        ] {
            let source =
                HostPathVolumeSource { path: temp_path(name).display().to_string(), type_: Some(kind.to_owned()) };
            match (host_path(&source, &kubelet), expected_error) {
                (Ok(path), None) => assert_eq!(path, temp_path(name)),
                (Err(error), Some(message)) => assert!(error.to_string().contains(message), "{error}"),
                (got, _) => panic!("{name:?}: {got:?}"),
            }
        }
        assert_eq!(fs::read_dir(temp_dir.path()).expect("listed").count(), 3, "nothing else is created");
    }

    #[test]
    fn reports_invalid_volumes() {
        assert_eq!(
            prepare_error(json!([{"name": "v", "hostPath": {"path": "/proc/version", "type": "Directory"}}])),
            "hostPath type check failed: /proc/version is not a directory"
        );
        assert_eq!(
            prepare_error(json!([{"name": "v", "hostPath": {"path": "/a/../b"}}])),
            "hostPath \"/a/../b\" is not an absolute path without \"..\""
        );
        let suffix = "supported types: configMap, secret, downwardAPI, projected, emptyDir, hostPath, persistentVolumeClaim, ephemeral, image, nfs, csi";
        for (volume, kind) in [
            (json!({"name": "v", "gitRepo": {"repository": "https://example.org"}}), "gitRepo"),
            (json!({"name": "v"}), "none"),
        ] {
            let expected =
                format!("MountVolume.SetUp failed for volume \"v\" : unsupported volume type: {kind}; {suffix}");
            assert_eq!(prepare_error(json!([volume])), expected);
        }
        assert_eq!(prepare_error(json!([{"name": "../v", "emptyDir": {}}])), "\"../v\" is not a valid file name");
        assert_eq!(
            prepare_error(json!([{"name": "v", "configMap": {"name": "no"}}])),
            "MountVolume.SetUp failed for volume \"v\" : configmap \"no\" not found"
        );
    }

    #[test]
    fn container_start_creates_only_untyped_host_paths() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let host = temp_dir.path().join("host");
        for (kind, is_created) in [("Directory", false), ("", true)] {
            fs::create_dir(&host).expect("created");
            let volumes = json!([{"name": "v", "hostPath": {"path": host, "type": kind}}]);
            let pod = pod(volumes, json!([{"name": "v", "mountPath": "/v"}]));
            let prepared = prepare(temp_dir.path(), &pod, &Sources::default()).expect("prepared");
            fs::remove_dir(&host).expect("removed");
            let container = &pod.spec.as_ref().expect("a spec").containers[0];
            let result = mounts(temp_dir.path(), &prepared, container, &Environment::default());
            assert_eq!((result.is_ok(), host.exists()), (is_created, is_created), "{kind:?}");
        }
    }

    #[test]
    fn failed_volume_does_not_stop_updates_of_others() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let item = json!({"path": "name", "fieldRef": {"fieldPath": "metadata.name"}});
        let volumes =
            json!([{"name": "a", "configMap": {"name": "no"}}, {"name": "b", "downwardAPI": {"items": [item]}}]);
        let pod = pod(volumes, json!([{"name": "a", "mountPath": "/a"}, {"name": "b", "mountPath": "/b"}]));
        assert!(prepare(temp_dir.path(), &pod, &Sources::default()).is_err());
        assert_eq!(fs::read_to_string(temp_dir.path().join("volumes/b/name")).expect("written"), "p");
    }

    #[test]
    fn memory_empty_dir_is_capped_at_allocatable() {
        for (memory_limit_bytes, expected) in [(None, 8 << 20), (Some(1 << 30), 8 << 20), (Some(1 << 20), 1 << 20)] {
            let temp_dir = tempfile::tempdir().expect("a directory");
            let mut sources = Sources { memory_limit_bytes, ..Sources::default() };
            sources.node.allocatable = serde_json::from_value(json!({"memory": "8Mi"})).expect("quantities");
            let pod = pod(json!([{"name": "v", "emptyDir": {"medium": "Memory"}}]), json!([]));
            let prepared = prepare(temp_dir.path(), &pod, &sources).expect("prepared");
            let found = stats::file_system_stats(&prepared["v"].path);
            remove(temp_dir.path()).expect("removed");
            assert_eq!(found.expect("a filesystem").capacity_bytes, expected);
        }
    }

    #[test]
    fn removing_a_sub_path_keeps_the_hosts_mounts_in_it() {
        for propagation in [Propagation::None, Propagation::HostToContainer, Propagation::Bidirectional] {
            let temp_dir = tempfile::tempdir().expect("a directory");
            let root = temp_dir.path().canonicalize().expect("canonical path");
            let (disk, none) = (root.join("volume/media/disk"), None::<&str>);
            mount_filesystem("tmpfs", &root, "").expect("mounted");
            mount(none, &root, none, MsFlags::MS_SHARED, none).expect("shared");
            fs::create_dir_all(&disk).expect("made");
            mount_filesystem("tmpfs", &disk, "").expect("mounted");
            let volume = PreparedVolume::new(root.join("volume"), Access::Write);
            pin_sub_path(&volume, Path::new("media"), &root.join("pod/pin"), propagation).expect("pinned");
            remove(&root.join("pod")).expect("removed");
            let is_kept = mounts::is_mounted(&disk);
            remove(&root).expect("removed");
            assert!(is_kept, "{propagation:?}");
        }
    }
}
