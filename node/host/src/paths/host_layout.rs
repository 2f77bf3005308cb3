//! Shows the primary node's directories at the kubelet's paths on the host, for programs that do not run in a pod.
//!
//! The log directories are bind mounts, not symlinks, because pods that mount `/var/log` need them as mount points.
//!
//! Invariant: no file is hidden or deleted, and only the node that holds `/var/lib/kubelet` shows its logs.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use nix::mount::{MntFlags, umount2};

use super::{KUBELET_DIR, KubeletDirs, LOG_LINKS, POD_LOGS, PODS_DIR, is_same_file, kubelet_link};
use crate::{detached_mount::DetachedMount, isolation, mounts};

/// The default of `--run-dir`.
pub const DEFAULT_RUN_DIR: &str = "/run/minik8s";

/// Whether a canonical run directory is the default one. Its lock admits one node per host: the primary node. An
/// isolated node has another `/run` than the host, and is never primary.
pub fn is_primary(run_dir: &Path) -> bool {
    !isolation::is_isolated() && fs::canonicalize(DEFAULT_RUN_DIR).is_ok_and(|default| default == run_dir)
}

/// Makes the link and the mounts below the host's `root`. Idempotent. Failures are logged: pods do not need them.
pub fn publish(kubelet: &KubeletDirs, root: &Path) {
    let node_dir = kubelet.resolve(Path::new(KUBELET_DIR));
    let linked = fs::create_dir_all(kubelet.resolve(Path::new(PODS_DIR)))
        .map_err(|error| error.to_string())
        .and_then(|()| kubelet_link::create(&below(root, KUBELET_DIR), &node_dir));
    if let Err(reason) = &linked {
        tracing::info!(reason, "only pods see this node at {KUBELET_DIR} and {POD_LOGS}");
    }
    for well_known in [POD_LOGS, LOG_LINKS] {
        let source = kubelet.resolve(Path::new(well_known));
        let target = below(root, well_known);
        let result = if linked.is_ok() { mount(&source, &target) } else { unmount(&source, &target) };
        if let Err(error) = result {
            tracing::warn!(%error, "only pods see this node's logs at {well_known}");
        }
    }
}

/// Undoes the mounts of [`publish`]. Call it before [`KubeletDirs::unshare`] removes the link.
pub fn withdraw(kubelet: &KubeletDirs, root: &Path) -> io::Result<()> {
    let holds_link = is_same_file(&kubelet.resolve(Path::new(KUBELET_DIR)), &below(root, KUBELET_DIR));
    for well_known in [POD_LOGS, LOG_LINKS] {
        let target = below(root, well_known);
        unmount(&kubelet.resolve(Path::new(well_known)), &target)?;
        if holds_link {
            // A directory that holds another program's files stays.
            let _ = fs::remove_dir(target);
        }
    }
    Ok(())
}

fn mount(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir_all(source)?;
    fs::create_dir_all(target)?;
    if is_same_file(source, target) {
        return Ok(());
    }
    let target = target.canonicalize()?;
    // The mount of a node whose data directory has been deleted.
    if mounts::is_mounted(&target) && fs::metadata(&target)?.nlink() == 0 {
        umount2(&target, MntFlags::MNT_DETACH)?;
    }
    if mounts::is_mounted(&target) || fs::read_dir(&target)?.next().is_some() {
        return Err(io::Error::other("the host's directory is in use: remove it if nothing needs it, and restart"));
    }
    let mount = DetachedMount::without_submounts(source)?;
    mount.make_private()?;
    mount.attach(&target)
}

fn unmount(source: &Path, target: &Path) -> io::Result<()> {
    // The administrator may have linked one of them to the other.
    let is_linked = source.canonicalize().ok() == target.canonicalize().ok();
    if !is_linked && is_same_file(source, target) && mounts::is_mounted(&target.canonicalize()?) {
        umount2(target, MntFlags::MNT_DETACH)?;
    }
    Ok(())
}

fn below(root: &Path, well_known: &str) -> PathBuf {
    root.join(well_known.trim_start_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paths::Paths;

    /// Starts a node, which has one log with its name.
    fn start(root: &Path, name: &str) -> KubeletDirs {
        let paths = Paths::new(&root.join(name));
        for dir in [root.join("var/lib"), paths.logs().join(name)] {
            fs::create_dir_all(dir).expect("created");
        }
        publish(&paths.kubelet(), root);
        paths.kubelet()
    }

    #[test]
    fn first_node_shows_its_logs_until_it_is_removed() {
        let tmp = tempfile::tempdir().expect("a directory");
        let root = tmp.path();
        start(root, "a");
        start(root, "a");
        withdraw(&start(root, "b"), root).expect("left alone");
        assert!(root.join("var/log/pods/a").is_dir() && root.join("var/lib/kubelet/pods").is_dir());

        fs::remove_dir_all(root.join("a")).expect("removed");
        let successor = start(root, "b");
        assert!(root.join("var/log/pods/b").is_dir());
        withdraw(&successor, root).expect("withdrawn");
        assert_eq!(fs::read_dir(root.join("var/log")).expect("listed").count(), 0);
    }

    #[test]
    fn keeps_the_logs_of_a_kubelet() {
        let tmp = tempfile::tempdir().expect("a directory");
        let log = tmp.path().join("var/log/pods/other");
        fs::create_dir_all(&log).expect("created");
        let node = start(tmp.path(), "a");
        let was_visible = log.exists();
        withdraw(&node, tmp.path()).expect("withdrawn");
        assert!(was_visible && log.exists());
    }
}
