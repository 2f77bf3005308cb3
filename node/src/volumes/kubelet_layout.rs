//! Shows each pod's volumes where the kubelet has them, at `/var/lib/kubelet/pods/UID/volumes/PLUGIN/NAME`.
//!
//! They are symlinks, because each mount slows the start of every container. Once a pod mounts the directory, they
//! become bind mounts, because that pod cannot follow a symlink out of it.
//!
//! Invariant: no container's own volume depends on these mounts, and they are removed only by `umount` and `rmdir`.

pub(crate) mod adopt;
pub mod read_only;
mod static_pods;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    thread,
};

use api::well_known::LOCAL_PROVISIONER;
use client::object;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod, Volume, VolumeMount};
use nix::{
    errno::Errno,
    mount::{MntFlags, umount2},
};
use shared::storage::{claim_of, is_block};
pub use static_pods::is_alias;

use host::{
    detached_mount::DetachedMount,
    mounts,
    paths::{KUBELET_DIR, KubeletDirs, PODS_DIR, component, kubelet_layout::Entry, relative_path},
    util::{
        fs_tree::{children, skip_read_only},
        pod_object::{config_hash, containers},
    },
};
use runtime::Access;

use super::{PreparedVolume, PreparedVolumes};
use crate::{plugins::csi, podenv::env::Sources};

const VOLUMES: &str = "volumes";
/// Raw block volumes. These are always symlinks, as with the kubelet.
const DEVICES: &str = "volumeDevices";
const CSI: &str = "kubernetes.io~csi";
const EMPTY_DIR: &str = "kubernetes.io~empty-dir";
const NFS: &str = "kubernetes.io~nfs";
/// The kubelet's mode. Pods may write setuid binaries to their volumes, so host users get no access.
const POD_DIR_MODE: u32 = 0o750;

/// Whether a resolved `hostPath` is a node's kubelet directory, or the `pods` in it.
pub fn shows_pods(host_path: &Path) -> bool {
    host_path.ends_with("agent/kubelet") || host_path.ends_with("agent/kubelet/pods")
}

/// Records a pod's volumes, and shows them. Failures are logged: the pod runs regardless.
pub fn update(pod_dir: &Path, pod: &Pod, sources: &Sources, prepared: &PreparedVolumes) {
    let kubelet = &sources.node.kubelet;
    let Some(uid) = component(object::uid(pod)).ok().filter(|_| kubelet.is_mapped()) else { return };
    let entries = entries(pod, sources, prepared);
    let is_reader = prepared.values().any(|volume| shows_pods(&volume.path));
    if is_reader && let Err(error) = kubelet.ensure_node_dir(Path::new(PODS_DIR)) {
        tracing::warn!(%error, "failed to create {PODS_DIR}");
    }
    let mut layout = kubelet.layout.lock();
    let is_first_pod = layout.pods.is_empty();
    layout.pods.insert(uid.to_owned(), entries.clone());
    layout.config_hashes.extend(config_hash(pod).map(|hash| (uid.to_owned(), hash.to_owned())));
    let pods_dir = kubelet.resolve(Path::new(PODS_DIR));
    let has_moved = !is_first_pod && layout.pods_dir != pods_dir;
    layout.pods_dir = pods_dir;
    let pods_to_mount = (has_moved || (is_reader && !layout.is_active)).then(|| layout.pods.clone());
    layout.is_active |= is_reader;
    drop(layout);
    if is_first_pod {
        remove_orphans(kubelet, pod_dir);
    }
    match pods_to_mount {
        Some(pods) => show_all(kubelet, pods),
        None => show(kubelet, uid, &entries),
    }
    if config_hash(pod).is_some() {
        sync_aliases(kubelet);
    }
    if has_read_only_reader(pod, prepared) {
        let _layout = kubelet.layout.lock();
        if let Err(error) = read_only::ensure(&kubelet.resolve(Path::new(KUBELET_DIR))) {
            tracing::warn!(%error, "failed to create the read-only view of {KUBELET_DIR}");
        }
    }
}

fn has_read_only_reader(pod: &Pod, prepared: &PreparedVolumes) -> bool {
    let mut volume_mounts = pod.spec.iter().flat_map(containers).flat_map(|it| it.volume_mounts.iter().flatten());
    volume_mounts.any(|mount| prepared.get(&mount.name).is_some_and(|volume| needs_read_only_view(volume, mount)))
}

/// A Bidirectional mount must be a peer of the directory itself. Its container is privileged anyway.
pub(super) fn needs_read_only_view(volume: &PreparedVolume, mount: &VolumeMount) -> bool {
    shows_pods(&volume.path)
        && super::access(volume, mount) == Access::Read
        && mount.mount_propagation.as_deref() != Some("Bidirectional")
}

/// Removes what [`update`] has made for a pod, also under an earlier agent. Also unmounts the pod's
/// volumes in the run directory, but not those of CSI drivers.
pub fn remove(kubelet: &KubeletDirs, uid: &str) -> io::Result<()> {
    if !kubelet.is_mapped() {
        return Ok(());
    }
    let mut layout = kubelet.layout.lock();
    layout.pods.remove(uid);
    layout.config_hashes.remove(uid);
    drop(layout);
    let dir = kubelet.resolve(Path::new(PODS_DIR)).join(component(uid).map_err(io::Error::other)?);
    for plugin_dir in children(&dir.join(DEVICES)) {
        children(&plugin_dir).iter().try_for_each(|device| skip_read_only(remove_symlink(device)))?;
        let _ = fs::remove_dir(plugin_dir);
    }
    let _ = fs::remove_dir(dir.join(DEVICES));
    for plugin_dir in children(&dir.join(VOLUMES)) {
        for volume_dir in children(&plugin_dir) {
            let Some(target) = mount_point(&volume_dir) else { continue };
            for mounted in read_only::counterpart(&target).iter().chain([&target]) {
                unmount_all(mounted)?;
            }
            skip_read_only(remove_symlink(&target))?;
            // A directory that is not empty holds the files of another program, and stays.
            let _ = fs::remove_dir(target);
            let _ = fs::remove_dir(volume_dir);
        }
        let _ = fs::remove_dir(plugin_dir);
    }
    let _ = fs::remove_dir(dir.join(VOLUMES));
    let _ = fs::remove_dir(dir);
    sync_aliases(kubelet);
    kubelet.run_mounts.as_ref().map_or(Ok(()), |mounts| mounts.release_pod(uid))
}

fn unmount_all(target: &Path) -> io::Result<()> {
    loop {
        match umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) => {}
            Err(Errno::EINVAL | Errno::ENOENT | Errno::ENOTDIR) => return Ok(()),
            Err(errno) => return Err(errno.into()),
        }
    }
}

fn sync_aliases(kubelet: &KubeletDirs) {
    if let Err(error) = static_pods::sync_aliases(kubelet) {
        tracing::warn!(%error, "failed to show static pods in {PODS_DIR}");
    }
}

/// Removes the pods that have no directory beside `pod_dir`, as after an interrupted removal.
fn remove_orphans(kubelet: &KubeletDirs, pod_dir: &Path) {
    for dir in children(&kubelet.resolve(Path::new(PODS_DIR))) {
        let uid = dir.file_name().unwrap_or_default().to_string_lossy();
        if !pod_dir.with_file_name(&*uid).exists()
            && !is_alias(&dir)
            && let Err(error) = remove(kubelet, &uid)
        {
            tracing::warn!(pod = %uid, %error, "failed to remove a deleted pod from {PODS_DIR}");
        }
    }
}

fn show_all(kubelet: &KubeletDirs, pods: BTreeMap<String, Vec<Entry>>) {
    for (uid, entries) in pods {
        let (remote, local): (Vec<Entry>, Vec<Entry>) = entries.into_iter().partition(|entry| entry.plugin == NFS);
        show(kubelet, &uid, &local);
        if remote.is_empty() {
            continue;
        }
        // One pod's dead NFS server must not block the start of another pod.
        let kubelet = kubelet.clone();
        if let Err(error) = thread::Builder::new().spawn(move || show(&kubelet, &uid, &remote)) {
            tracing::warn!(%error, "failed to show NFS volumes in {PODS_DIR}");
        }
    }
}

fn show(kubelet: &KubeletDirs, uid: &str, entries: &[Entry]) {
    if let Err(error) = show_entries(kubelet, uid, entries) {
        tracing::warn!(pod = uid, %error, "failed to show the pod's volumes in {PODS_DIR}");
    }
}

fn show_entries(kubelet: &KubeletDirs, uid: &str, entries: &[Entry]) -> io::Result<()> {
    let pods_dir = kubelet.resolve(Path::new(PODS_DIR));
    unless_removed(kubelet, uid, || fs::create_dir_all(pods_dir.join(uid).join(VOLUMES)))?;
    let dir = pods_dir.canonicalize()?.join(uid);
    unless_removed(kubelet, uid, || fs::set_permissions(&dir, fs::Permissions::from_mode(POD_DIR_MODE)))?;
    for entry in entries {
        if let Err(error) = show_entry(kubelet, uid, &dir, entry) {
            tracing::warn!(pod = uid, volume = %entry.name, %error, "failed to show a volume in {PODS_DIR}");
        }
    }
    Ok(())
}

fn show_entry(kubelet: &KubeletDirs, uid: &str, dir: &Path, entry: &Entry) -> io::Result<()> {
    if entry.is_device {
        let target = dir.join(DEVICES).join(entry.plugin).join(&entry.name);
        return unless_removed(kubelet, uid, || link(&entry.source, &target));
    }
    let target = mount_point(&dir.join(VOLUMES).join(entry.plugin).join(&entry.name));
    let Some(target) = target.filter(|target| !mounts::is_mounted(target)) else { return Ok(()) };
    let is_active = kubelet.layout.lock().is_active;
    if !is_active {
        return unless_removed(kubelet, uid, || link(&entry.source, &target));
    }
    // Not under the lock, because the source may hang.
    let mount = DetachedMount::without_submounts(&entry.source)?;
    // KubeVirt passes disks to a pod by mounting them in its emptyDir. Any other volume may hold mounts of the
    // host, which our unmount must not reach.
    if entry.plugin != EMPTY_DIR {
        mount.make_private()?;
    }
    if entry.is_read_only {
        mount.make_read_only()?;
    }
    let for_view = DetachedMount::without_submounts(&entry.source)?;
    for_view.make_private()?;
    for_view.make_read_only()?;
    unless_removed(kubelet, uid, || {
        if mounts::is_mounted(&target) {
            return Ok(());
        }
        remove_symlink(&target)?;
        fs::create_dir_all(&target)?;
        let in_view = read_only::counterpart(&target).map_or(Ok(()), |path| for_view.attach(&path));
        // A backup tool would take an empty directory for an empty volume.
        in_view.and_then(|()| mount.attach(&target)).inspect_err(|_| drop(fs::remove_dir(&target)))
    })
}

fn link(source: &Path, target: &Path) -> io::Result<()> {
    let parent = target.parent().unwrap_or(target);
    let relative = relative_path(parent, source);
    if mounts::is_mounted(target) || fs::read_link(target).is_ok_and(|found| found == relative) {
        return Ok(());
    }
    fs::create_dir_all(parent)?;
    remove_symlink(target)?;
    // A mount point from before a reboot.
    let _ = fs::remove_dir(target);
    symlink(relative, target)
}

fn remove_symlink(path: &Path) -> io::Result<()> {
    if path.is_symlink() { fs::remove_file(path) } else { Ok(()) }
}

fn unless_removed(kubelet: &KubeletDirs, uid: &str, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let layout = kubelet.layout.lock();
    if layout.pods.contains_key(uid) { change() } else { Ok(()) }
}

/// Returns the mount point for `PLUGIN/NAME`, unless it belongs to a CSI driver.
fn mount_point(volume_dir: &Path) -> Option<PathBuf> {
    if !volume_dir.parent()?.ends_with(CSI) {
        return Some(volume_dir.to_owned());
    }
    Some(volume_dir.join("mount")).filter(|target| !csi::is_driver_target(target))
}

fn entries(pod: &Pod, sources: &Sources, prepared: &PreparedVolumes) -> Vec<Entry> {
    let entry = |volume: &Volume| {
        let prepared = prepared.get(&volume.name)?;
        let (plugin, name) = plugin_and_name(pod, volume, sources)?;
        let name = component(name).ok()?.to_owned();
        let is_read_only = prepared.access == Access::Projected;
        let is_device = bound_volume(pod, volume, sources).is_some_and(is_block);
        Some(Entry { plugin, name, source: prepared.path.clone(), is_read_only, is_device })
    };
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(entry).collect()
}

fn bound_volume<'a>(pod: &Pod, volume: &Volume, sources: &'a Sources) -> Option<&'a PersistentVolume> {
    Some(&*sources.bound_claims.get(&claim_of(pod, volume)?)?.as_ref().ok()?.volume)
}

/// Returns `None` for the file systems of CSI drivers, which are in place already, and for the volumes that the kubelet
/// does not show either: host paths and images.
fn plugin_and_name<'a>(pod: &Pod, volume: &'a Volume, sources: &'a Sources) -> Option<(&'static str, &'a str)> {
    if let Some(bound) = bound_volume(pod, volume, sources) {
        let plugin = match bound.spec.as_ref()? {
            spec if spec.csi.as_ref().is_some_and(|csi| csi.driver == LOCAL_PROVISIONER || is_block(bound)) => CSI,
            spec if spec.local.is_some() => "kubernetes.io~local-volume",
            spec if spec.nfs.is_some() => NFS,
            _ => return None,
        };
        return Some((plugin, object::name(bound)));
    }
    let plugin = match volume {
        Volume { empty_dir: Some(_), .. } => EMPTY_DIR,
        Volume { config_map: Some(_), .. } => "kubernetes.io~configmap",
        Volume { secret: Some(_), .. } => "kubernetes.io~secret",
        Volume { downward_api: Some(_), .. } => "kubernetes.io~downward-api",
        Volume { projected: Some(_), .. } => "kubernetes.io~projected",
        Volume { nfs: Some(_), .. } => NFS,
        _ => return None,
    };
    Some((plugin, &volume.name))
}
