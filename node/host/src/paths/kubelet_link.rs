//! The symlink from the host's `/var/lib/kubelet` to a node's kubelet directory.
//!
//! Some CSI drivers enter the host's mount namespace, or chroot into its root, and mount at the path that the node gave
//! them. A symlink makes that path valid there without a second mount, so the mounts of running pods stay as they are.
//!
//! Invariant: nothing at the link's path is changed, except a link that this node or a removed node has made.

use std::{
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use super::is_same_file;

/// How the target of every node's link ends.
const TARGET_SUFFIX: &str = "agent/kubelet";

/// What is at the link's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    Absent,
    ThisNode,
    /// A link to a data directory that has been deleted.
    RemovedNode,
    /// A kubelet, another node, or the administrator.
    Other,
}

fn owner(link: &Path, node_dir: &Path) -> Owner {
    match (fs::read_link(link), link.canonicalize()) {
        (Err(error), _) if error.kind() == io::ErrorKind::NotFound => Owner::Absent,
        (Ok(_), Ok(target)) if is_same_file(node_dir, &target) => Owner::ThisNode,
        (Ok(target), Err(error)) if error.kind() == io::ErrorKind::NotFound && target.ends_with(TARGET_SUFFIX) => {
            Owner::RemovedNode
        }
        _ => Owner::Other,
    }
}

/// Fails, with the consequence and the remedy, if `link` cannot lead to `node_dir`.
pub fn check(link: &Path, node_dir: &Path) -> Result<(), String> {
    if owner(link, node_dir) != Owner::Other {
        return Ok(());
    }
    Err(format!(
        "{} belongs to a kubelet or another node, so CSI drivers that mount in the host's mount namespace, such as \
         Longhorn, cannot work on this node. If you need one and nothing uses the path, rename it",
        link.display()
    ))
}

/// Links `link` to the existing directory `node_dir`. Idempotent.
pub fn create(link: &Path, node_dir: &Path) -> Result<(), String> {
    let make = || {
        let parent = link.parent().unwrap_or(link).canonicalize()?;
        symlink(relative_path(&parent, &node_dir.canonicalize()?), link)
    };
    let result = match owner(link, node_dir) {
        Owner::Absent => make(),
        Owner::RemovedNode => fs::remove_file(link).and_then(|()| make()),
        // It leads to another mount of the directory.
        Owner::ThisNode if link.canonicalize().ok() != node_dir.canonicalize().ok() => {
            fs::remove_file(link).and_then(|()| make())
        }
        Owner::ThisNode | Owner::Other => Ok(()),
    };
    match result {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(format!("cannot create the symlink {}: {error}", link.display()))
        }
        // Another pod or node may have been first.
        _ => check(link, node_dir),
    }
}

/// Removes `link` if it leads to `node_dir`.
pub fn remove(link: &Path, node_dir: &Path) -> io::Result<()> {
    if owner(link, node_dir) == Owner::ThisNode { fs::remove_file(link) } else { Ok(()) }
}

/// The path from one canonical directory to another. Unlike an absolute link, a relative one also resolves in a
/// container that has the host's root at `/host`.
pub fn relative_path(from: &Path, to: &Path) -> PathBuf {
    let common = from.iter().zip(to).take_while(|(a, b)| a == b).count();
    from.iter().skip(common).map(|_| "..".as_ref()).chain(to.iter().skip(common)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_is_relative() {
        for (to, expected) in [("/var/lib/minik8s/agent", "minik8s/agent"), ("/srv/lib/agent", "../../srv/lib/agent")] {
            assert_eq!(relative_path(Path::new("/var/lib"), Path::new(to)), Path::new(expected));
        }
    }

    #[test]
    fn first_node_keeps_the_link_until_it_is_removed() {
        let tmp = tempfile::tempdir().expect("a directory");
        let root = tmp.path().canonicalize().expect("canonical path");
        let (link, [a, b]) = (root.join("kubelet"), ["a", "b"].map(|node| root.join(node).join(TARGET_SUFFIX)));
        for dir in [&a, &b] {
            fs::create_dir_all(dir).expect("created");
        }
        assert_eq!([create(&link, &a), create(&link, &a)], [Ok(()), Ok(())]);
        assert!(create(&link, &b).is_err_and(|reason| reason.contains("another node")));
        remove(&link, &b).expect("left alone");
        assert_eq!(link.canonicalize().ok(), Some(a.clone()));

        fs::remove_dir_all(root.join("a")).expect("removed");
        assert_eq!(create(&link, &b), Ok(()));
        assert_eq!(link.canonicalize().ok(), Some(b.clone()));
        remove(&link, &b).expect("removed");
        assert!(!link.is_symlink() && b.is_dir());
    }

    #[test]
    fn directory_or_link_of_a_kubelet_is_never_changed() {
        let tmp = tempfile::tempdir().expect("a directory");
        let path = |name: &str| tmp.path().join(name);
        let node_dir = path(TARGET_SUFFIX);
        for dir in [&node_dir, &path("directory")] {
            fs::create_dir_all(dir).expect("created");
        }
        symlink(path("directory"), path("link")).expect("linked");
        symlink(path("unmounted-disk/kubelet"), path("dangling")).expect("linked");
        for link in ["directory", "link", "dangling"].map(path) {
            let state = || (link.is_dir(), fs::read_link(&link).ok());
            let before = state();
            assert!(create(&link, &node_dir).is_err(), "{link:?}");
            remove(&link, &node_dir).expect("left alone");
            assert_eq!(state(), before, "{link:?}");
        }
    }
}
