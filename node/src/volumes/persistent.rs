//! Prepares the PersistentVolume that a pod's claim is bound to.

use std::{
    fs, io,
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
};

use api::well_known::LOCAL_PROVISIONER;
use client::object;
use host::{
    project_quota,
    util::{fs_tree, pod_object::containers},
};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use runtime::Access;
use shared::storage::{capacity_bytes, is_block};

use super::{
    backup::location::installed_at, block_device::BlockDevice, fs_group, host_path, local, mount_dir, mount_options,
    nfs, pending_restore, transfer::users,
};
use crate::{plugins::csi, podenv::env::NodeView};

/// Fails if a container uses the pod's volume `name` in a way that its `volumeMode` does not allow.
pub fn check_volume_mode(volume: &PersistentVolume, name: &str, pod: &Pod) -> Result<(), String> {
    for container in pod.spec.iter().flat_map(containers) {
        let (mode, field) = match is_block(volume) {
            true if container.volume_mounts.iter().flatten().any(|it| it.name == name) => ("Block", "volumeMounts"),
            false if container.volume_devices.iter().flatten().any(|it| it.name == name) => {
                ("Filesystem", "volumeDevices")
            }
            _ => continue,
        };
        return Err(format!("volume {name} has volumeMode {mode}, but is specified in {field}"));
    }
    Ok(())
}

/// Returns the path on the node that a hostPath or local volume names.
pub fn node_path(volume: &PersistentVolume) -> Option<PathBuf> {
    let spec = volume.spec.as_ref()?;
    let path = spec.host_path.as_ref().map(|source| &source.path).or(spec.local.as_ref().map(|source| &source.path))?;
    Some(from_root(path))
}

/// A local volume's path may be relative.
fn from_root(path: &str) -> PathBuf {
    Path::new("/").join(path)
}

/// Prepares a PersistentVolume and returns its path: a local directory, or the pod's mount point.
pub fn prepare(
    volume: &PersistentVolume,
    mount_point: &Path,
    node: &NodeView,
    pod: &Pod,
    access: Access,
) -> Result<PathBuf, String> {
    let spec = volume.spec.clone().unwrap_or_default();
    let mount_options = &shared::storage::mount_options(volume);
    // Read-only users, such as backups, leave ownership unchanged.
    let with_fs_group =
        |dir, marker: &Path| if access == Access::Write { apply_fs_group(dir, marker, pod) } else { Ok(dir) };
    let target = || mount_dir(&node.kubelet, pod, mount_point);
    let local = |dir: PathBuf| {
        // The administrator's path may be a symlink. Symlinks inside the volume are never followed.
        let dir = dir.canonicalize().map_err(|error| format!("local volume {}: {error}", dir.display()))?;
        let dir = with_fs_group(dir, mount_point)?;
        if mount_options.is_empty() { Ok(dir) } else { with_options(dir, &target()?, mount_options) }
    };
    if let Some(source) = &spec.csi {
        if source.driver != LOCAL_PROVISIONER {
            // Already mounted by the CSI driver.
            return csi::mount_point(&node.kubelet, pod, object::name(volume));
        }
        let dir = local::provide(&node.storage, volume, pod).map_err(|error| error.to_string())?;
        // The mount point is `volumes/NAME` in the pod's directory.
        let pod_dir = mount_point.ancestors().nth(2).unwrap_or(mount_point);
        if !users::admit(&dir, object::revision(volume), object::uid(pod), pod_dir) {
            return Err(format!("persistentvolume {:?} is being moved to another node", object::name(volume)));
        }
        let limited = project_quota::set_limit(&dir, capacity_bytes(volume).unsigned_abs());
        limited.map_err(|error| format!("set the project quota of {}: {error}", dir.display()))?;
        return local(dir);
    }
    if let Some(source) = &spec.host_path {
        let path = node.kubelet.resolve(Path::new(&source.path));
        pending_restore::check(volume, &path, &node.storage, pod)?;
        check_not_lost(volume, &path, node, pod)?;
        return host_path(source, &node.kubelet).map_err(|error| error.to_string());
    }
    if let Some(source) = &spec.nfs {
        let dir = target()?;
        nfs::provide(&dir, source, mount_options)?;
        return Ok(dir);
    }
    let Some(source) = &spec.local else {
        return Err(format!("this node cannot provide persistentvolume {:?}", object::name(volume)));
    };
    let path = node.kubelet.through_host_mount(&from_root(&source.path));
    pending_restore::check(volume, &path, &node.storage, pod)?;
    let failed = |error: io::Error| format!("local volume {}: {error}", source.path);
    let file_type = fs::metadata(&path).map_err(failed)?.file_type();
    match (is_block(volume), file_type.is_block_device()) {
        (true, true) => Ok(path),
        (true, false) => Err(format!("local volume {}: not a block device", source.path)),
        (false, true) => {
            let dir = target()?.join("mount");
            let device = BlockDevice { path: &path, fs_type: source.fs_type.as_deref(), mount_options };
            device.mount(&dir, access).map_err(failed)?;
            with_fs_group(dir, &mount_point.join("fs-group-applied"))
        }
        (false, false) if file_type.is_dir() => local(path),
        (false, false) => Err(format!("local volume {}: neither a directory nor a block device", source.path)),
    }
}

/// Fails if a hostPath volume is missing, and the pod has used it on the machine that this one replaces. The pod would
/// start on an empty directory before a restore could fill it.
fn check_not_lost(volume: &PersistentVolume, path: &Path, node: &NodeView, pod: &Pod) -> Result<(), String> {
    let started_at = pod.status.as_ref().and_then(|status| Some(status.start_time.as_ref()?.0.as_second()));
    let predates_node = |started_at| installed_at(&node.storage.default_dir).is_some_and(|it| started_at < it);
    if local::has_run(pod) && !path.exists() && started_at.is_some_and(predates_node) {
        return Err(
            local::Error::Missing { volume: object::name(volume).to_owned(), path: path.to_owned() }.to_string()
        );
    }
    Ok(())
}

/// Bind-mounts a local directory at `mount_point` if `options` hold mount flags, such as `noexec`. Filesystem-specific
/// options are ignored. Returns the path to use.
fn with_options(dir: PathBuf, mount_point: &Path, options: &[String]) -> Result<PathBuf, String> {
    let (flags, _) = mount_options::split(options);
    if flags.is_empty() {
        return Ok(dir);
    }
    let bound = mount_options::bind(&dir, mount_point, flags);
    bound.map_err(|error| format!("mount {} with mountOptions {}: {error}", dir.display(), options.join(",")))?;
    Ok(mount_point.to_owned())
}

/// Applies `fsGroup` to a local directory only once per pod, so that later syncs do not take it back from a pod with
/// another group. The directory `marker` is created afterwards, to record that this was done.
fn apply_fs_group(dir: PathBuf, marker: &Path, pod: &Pod) -> Result<PathBuf, String> {
    let Some(group) = fs_group(pod).filter(|_| !marker.exists()) else { return Ok(dir) };
    let policy = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.fs_group_change_policy.as_deref());
    // An unset `fsGroupChangePolicy` acts as `OnRootMismatch`.
    let apply = || match policy != Some("Always") && fs_tree::has_group_ownership(&dir, group)? {
        true => fs::create_dir_all(marker),
        false => fs_tree::set_group_ownership(&dir, group).and_then(|()| fs::create_dir_all(marker)),
    };
    apply().map_err(|error: io::Error| format!("failed to apply fsGroup {group} to {}: {error}", dir.display()))?;
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use host::mounts;
    use serde_json::json;

    use super::*;
    use crate::volumes::remove;

    #[test]
    fn volume_mode_must_match_its_use() {
        for (mode, field, is_valid) in [
            ("Block", "volumeDevices", true),
            ("Block", "volumeMounts", false),
            ("Filesystem", "volumeDevices", false),
            ("Filesystem", "volumeMounts", true),
        ] {
            let volume = serde_json::from_value(json!({"spec": {"volumeMode": mode}})).expect("a volume");
            let pod =
                serde_json::from_value(json!({"spec": {"containers": [{field: [{"name": "v"}]}]}})).expect("a pod");
            assert_eq!(check_volume_mode(&volume, "v", &pod).is_ok(), is_valid, "{mode} {field}");
        }
    }

    #[test]
    fn pod_of_a_replaced_machine_waits_for_its_host_path() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join(crate::registration::node_id::FILE), "").expect("written");
        let mut node = NodeView::default();
        node.storage.default_dir = dir.path().join("storage");
        let source = json!({"path": dir.path().join("data"), "type": "DirectoryOrCreate"});
        let volume = serde_json::from_value(json!({"spec": {"hostPath": source}})).expect("a volume");
        for (year, may_start) in [(2000, false), (2999, true), (2000, true)] {
            let containers = json!([{"containerID": "minik8s://1"}]);
            let status = json!({"startTime": format!("{year}-01-01T00:00:00Z"), "containerStatuses": containers});
            let pod = serde_json::from_value(json!({"status": status})).expect("a pod");
            assert_eq!(
                prepare(&volume, &dir.path().join("v"), &node, &pod, Access::Write).is_ok(),
                may_start,
                "{year}"
            );
        }
    }

    #[test]
    fn fs_group_skips_a_read_only_filesystem() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let temp_dir = temp_dir.path().canonicalize().expect("canonical path");
        let (disk, read_only) = (temp_dir.join("disk"), temp_dir.join("read-only"));
        fs::create_dir(&disk).expect("made");
        mount_options::bind(&disk, &read_only, nix::mount::MsFlags::MS_RDONLY).expect("mounted");
        let pod = serde_json::from_value(json!({"spec": {"securityContext": {"fsGroup": 2000}}})).expect("a pod");
        let result = apply_fs_group(read_only.clone(), &temp_dir.join("marker"), &pod);
        mounts::unmount_below(&temp_dir).expect("unmounted");
        assert_eq!(result, Ok(read_only));
    }

    #[test]
    fn applies_fs_group_to_local_volume_once_per_pod() {
        use std::os::unix::fs::MetadataExt;
        let temp_dir = tempfile::tempdir().expect("a directory");
        let disk = temp_dir.path().join("disk");
        fs::create_dir(&disk).expect("made");
        fs::write(disk.join("file"), "x").expect("written");
        let link = temp_dir.path().join("link");
        std::os::unix::fs::symlink(&disk, &link).expect("linked");
        let volume: PersistentVolume =
            serde_json::from_value(json!({"spec": {"local": {"path": link}}})).expect("a volume");
        // Prepares the volume for the pod `name`, and returns the group of the volume's file.
        let provide_for = |name: &str, security: serde_json::Value, access| {
            let pod = json!({"spec": {"containers": [], "securityContext": security}});
            let pod = serde_json::from_value(pod).expect("a pod");
            let found =
                prepare(&volume, &temp_dir.path().join(name), &NodeView::default(), &pod, access).expect("provided");
            assert_eq!(found, disk);
            fs::metadata(disk.join("file")).expect("a file").gid()
        };
        let provide = |name, security| provide_for(name, security, Access::Write);
        let original_gid = fs::metadata(&disk).expect("a directory").gid();
        assert_eq!(provide("no-fs-group", json!({})), original_gid);
        assert_eq!(provide("a", json!({"fsGroup": 2000})), 2000);
        assert_eq!(provide("b", json!({"fsGroup": 3000})), 3000);
        assert_eq!(provide("a", json!({"fsGroup": 2000})), 3000, "applied only once per pod");
        assert_eq!(provide_for("reader", json!({"fsGroup": 4000}), Access::Read), 3000);
        std::os::unix::fs::chown(disk.join("file"), None, Some(1)).expect("changed");
        assert_eq!(provide("c", json!({"fsGroup": 3000})), 1, "skipped if the root already has the group");
        assert_eq!(provide("d", json!({"fsGroup": 3000, "fsGroupChangePolicy": "Always"})), 3000);
    }

    #[test]
    fn local_volume_combines_mount_flags() {
        use nix::sys::statvfs::{FsFlags, statvfs};
        let temp_dir = tempfile::tempdir().expect("a directory");
        let temp_dir = temp_dir.path().canonicalize().expect("canonical path");
        let (disk, pod_dir) = (temp_dir.join("disk"), temp_dir.join("pod"));
        fs::create_dir(&disk).expect("made");
        let restricted = nix::mount::MsFlags::MS_NOSUID | nix::mount::MsFlags::MS_NODEV;
        nix::mount::mount(Some("tmpfs"), &disk, Some("tmpfs"), restricted, Some("mode=0755")).expect("mounted");
        fs::write(disk.join("file"), "x").expect("written");
        let volume = json!({"spec": {"local": {"path": disk}, "mountOptions": ["noexec,ro", "noatime", "discard"]}});
        let volume: PersistentVolume = serde_json::from_value(volume).expect("a volume");
        let provide = || prepare(&volume, &pod_dir.join("v"), &NodeView::default(), &Pod::default(), Access::Write);
        let flags = |path: &Path| statvfs(path).expect("a file system").flags();
        let found = [provide(), provide()].map(|path| flags(&path.expect("provided").join("file")));
        remove(&pod_dir).expect("removed");
        let remaining_flags = flags(&disk.join("file"));
        mounts::unmount_below(&temp_dir).expect("unmounted");
        let (base_flags, requested) =
            (FsFlags::ST_NOSUID | FsFlags::ST_NODEV, FsFlags::ST_NOEXEC | FsFlags::ST_RDONLY | FsFlags::ST_NOATIME);
        assert_eq!((found, remaining_flags & (base_flags | requested)), ([base_flags | requested; 2], base_flags));
    }
}
