//! A read-only view of the kubelet directory, for containers that mount it with `readOnly`.
//!
//! The kubelet's volumes are plain directories, which `readOnly` covers. Here they are mounts, and one that propagates
//! into a container stays writable. So nothing propagates into the view: the agent mounts each volume there, read-only.
//!
//! Invariant: the view has no mounts outside `pods`, and a CSI volume leaves it before its driver unpublishes it, so
//! that the view keeps no device busy.

use std::{fs, io, path::Path};

use host::{
    detached_mount::DetachedMount,
    mounts,
    paths::{KubeletDirs, is_same_file, read_only_view::VIEW_NAME},
    util::fs_tree::children,
};
use nix::mount::{MsFlags, mount};

use super::unmount_all;
pub use host::paths::read_only_view::counterpart;

/// Creates the view of `kubelet_dir`, unless it exists. The caller holds the layout's lock.
pub fn ensure(kubelet_dir: &Path) -> io::Result<()> {
    let view = kubelet_dir.canonicalize()?.with_file_name(VIEW_NAME);
    if !is_same_file(kubelet_dir, &view) {
        // That of a data directory that has since been moved.
        mounts::unmount_below(&view)?;
        fs::create_dir_all(&view)?;
        let tree = DetachedMount::of(kubelet_dir)?;
        tree.make_recursively_private()?;
        tree.make_recursively_read_only()?;
        tree.attach(&view)?;
    }
    // Also for an existing view, whose creation may have been interrupted.
    for dir in children(&view).iter().filter(|dir| !dir.ends_with("pods")) {
        mounts::unmount_below(dir)?;
    }
    Ok(mount(None::<&str>, &view, None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>)?)
}

/// Shows the volume that a CSI driver has mounted at `target`, unless it is shown or there is no view.
pub fn show_csi_volume(kubelet: &KubeletDirs, target: &Path) -> io::Result<()> {
    let in_view = {
        // A view that is being created may have missed the mount.
        let _layout = kubelet.layout.lock();
        counterpart(target)
    };
    let Some(in_view) = in_view.filter(|_| mounts::is_mounted(target)) else { return Ok(()) };
    if mounts::is_mounted(&in_view) && is_same_file(target, &in_view) {
        return Ok(());
    }
    let volume = DetachedMount::of(target)?;
    volume.make_recursively_private()?;
    volume.make_recursively_read_only()?;
    // The driver may have replaced its mount.
    unmount_all(&in_view)?;
    volume.attach(&in_view)
}

pub fn hide_csi_volume(kubelet: &KubeletDirs, target: &Path) -> io::Result<()> {
    let _layout = kubelet.layout.lock();
    counterpart(target).map_or(Ok(()), |in_view| unmount_all(&in_view))
}
