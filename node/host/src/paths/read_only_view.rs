//! Where the read-only view of the kubelet directory is mounted, for containers that mount it with `readOnly`.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::mounts;

const KUBELET_DIR: &str = "agent/kubelet";
/// Beside the kubelet directory.
pub const VIEW_NAME: &str = "kubelet-read-only";

/// Returns the counterpart of a path in a node's kubelet directory, if there is a view.
pub fn counterpart(path: &Path) -> Option<PathBuf> {
    let dir = path.ancestors().find(|dir| dir.ends_with(KUBELET_DIR))?;
    let view = dir.parent()?.canonicalize().ok()?.join(VIEW_NAME);
    let rest = path.strip_prefix(dir).ok()?;
    mounts::is_mounted(&view).then(|| view.join(rest))
}

/// Unmounts the view of `kubelet_dir`, if there is one.
pub fn remove(kubelet_dir: &Path) -> io::Result<()> {
    counterpart(kubelet_dir).map_or(Ok(()), |view| mounts::unmount_below(view.components().as_path()))
}
