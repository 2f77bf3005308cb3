//! Keeps the mounts of users' data in the run directory, where `mv` and `rm -r` of the data directory do not reach.
//!
//! Drivers mount volumes in the kubelet directory, which also holds files that must outlast a reboot. So that directory
//! is bind-mounted here, in a peer group of its own: both places have its files, and only this one has its mounts.
//!
//! Invariant: the data directory never shows the empty directory under a driver's mount, which would look like an
//! empty volume. A tmpfs covers it, and also tells a restarted agent that the bind mount is complete.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use nix::mount::{MsFlags, mount};

use super::{create_private_dir, is_same_file};
use crate::{detached_mount::DetachedMount, mounts, util::fs_tree::children};

#[derive(Clone, Debug)]
pub struct RunMounts {
    root: PathBuf,
}

impl RunMounts {
    pub fn new(run_dir: &Path) -> RunMounts {
        RunMounts { root: run_dir.join("agent") }
    }

    /// Ends in `agent/kubelet`, by which the agent recognizes a node's link.
    pub fn kubelet_dir(&self) -> PathBuf {
        self.root.join("kubelet")
    }

    /// Whether [`RunMounts::mount_kubelet_dir`] has succeeded since the last boot.
    pub fn has_kubelet_dir(&self, stored: &Path) -> bool {
        stored.join("pods").canonicalize().is_ok_and(|pods| mounts::is_mounted(&pods))
            && is_same_file(stored, &self.kubelet_dir())
    }

    pub fn mount_kubelet_dir(&self, stored: &Path) -> io::Result<()> {
        let target = self.kubelet_dir();
        create_private_dir(&self.root)?;
        // That of a data directory that has since been moved.
        mounts::unmount_below(&target)?;
        fs::create_dir_all(&target)?;
        let bound = DetachedMount::without_submounts(stored)?;
        bound.make_private()?;
        bound.attach(&target)?;
        mount(None::<&str>, &target, None::<&str>, MsFlags::MS_SHARED, None::<&str>)?;
        Ok(mount(Some("tmpfs"), &stored.join("pods"), Some("tmpfs"), MsFlags::empty(), Some("mode=0755"))?)
    }

    /// Creates and returns the directory for the volumes that the agent mounts for a pod.
    pub fn create_pod_dir(&self, uid: &str) -> io::Result<PathBuf> {
        create_private_dir(&self.root)?;
        let dir = self.root.join("volumes").join(uid);
        fs::create_dir_all(&dir)?;
        Ok(dir)
    }

    pub fn release_pod(&self, uid: &str) -> io::Result<()> {
        release(&self.root.join("volumes").join(uid))
    }

    pub fn release_all(&self) -> io::Result<()> {
        release(&self.root)
    }
}

fn release(dir: &Path) -> io::Result<()> {
    mounts::unmount_below(dir)?;
    remove_empty_dirs(dir);
    Ok(())
}

fn remove_empty_dirs(dir: &Path) {
    if !dir.is_symlink() && !mounts::is_mounted(dir) {
        children(dir).iter().for_each(|child| remove_empty_dirs(child));
        let _ = fs::remove_dir(dir);
    }
}
