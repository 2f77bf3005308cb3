//! A read-only view of the kubelet directory, for containers that mount it with `readOnly`.
//!
//! The kubelet's volumes are plain directories, which `readOnly` covers. Here they are mounts, and one that propagates
//! into a container stays writable. So the view is a slave of the directory, with a read-only mount of each volume.
//!
//! Invariant: a volume is mounted in the view first. The kernel then puts the writable mount below that one.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use nix::mount::{MsFlags, mount};

use crate::{
    host::{detached_mount::DetachedMount, mounts},
    paths::is_same_file,
};

const KUBELET_DIR: &str = "agent/kubelet";
const VIEW_NAME: &str = "kubelet-read-only";

/// Returns the counterpart of a path in a node's kubelet directory, if there is a view.
pub fn counterpart(path: &Path) -> Option<PathBuf> {
    let dir = path.ancestors().find(|dir| dir.ends_with(KUBELET_DIR))?;
    let view = dir.parent()?.canonicalize().ok()?.join(VIEW_NAME);
    let rest = path.strip_prefix(dir).ok()?;
    mounts::is_mounted(&view).then(|| view.join(rest))
}

/// Creates the view of `kubelet_dir`, unless it exists. The caller holds the layout's lock.
pub fn ensure(kubelet_dir: &Path) -> io::Result<()> {
    let view = kubelet_dir.canonicalize()?.with_file_name(VIEW_NAME);
    if is_same_file(kubelet_dir, &view) {
        return Ok(());
    }
    // That of a data directory that has since been moved.
    mounts::unmount_below(&view)?;
    fs::create_dir_all(&view)?;
    let tree = DetachedMount::of(kubelet_dir)?;
    tree.make_recursively_slave()?;
    tree.make_recursively_read_only()?;
    tree.attach(&view)?;
    Ok(mount(None::<&str>, &view, None::<&str>, MsFlags::MS_SHARED, None::<&str>)?)
}

pub fn remove(kubelet_dir: &Path) -> io::Result<()> {
    counterpart(kubelet_dir).map_or(Ok(()), |view| mounts::unmount_below(view.components().as_path()))
}
