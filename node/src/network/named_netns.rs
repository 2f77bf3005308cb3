//! Shows pods' network namespaces in `/var/run/netns`, as containerd does. The node agents of Istio, Cilium and Multus
//! mount only that directory, and open `CNI_NETNS` in it.
//!
//! The shim's pin keeps a pod's namespace alive, so the built-in network does not depend on these mounts. A CNI
//! attachment records the name, though: a pod that loses it counts as detached.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use host::{
    paths::{component, is_same_file},
    util::fs_tree::children,
};
use netdata::podnet::ipam_store::is_netns;
use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount, umount2},
};

const DIR: &str = "/var/run/netns";
const NONE: Option<&str> = None;

/// One node's entries in the host's directory.
#[derive(Clone, Debug)]
pub struct NamedNetns {
    dir: PathBuf,
    /// Holds the node ID, since a restored copy of a cluster has the same pod UIDs. It is not containerd's `cni-`,
    /// because `k3s-killall.sh` deletes those.
    prefix: String,
}

impl NamedNetns {
    pub fn of_node(node_id: &str) -> NamedNetns {
        NamedNetns { dir: DIR.into(), prefix: format!("minik8s-{node_id}-") }
    }

    /// Names the namespaces of running pods, given by UID, and removes the node's other names.
    pub fn sync(&self, pods: &[(String, PathBuf)]) -> io::Result<()> {
        // Also without pods, so that a pod which mounts the directory receives later mounts.
        self.share_dir()?;
        // A sandbox may have been replaced since it was named, so a name that exists proves nothing.
        let mut result = self.retain(|uid, path| pods.iter().any(|(pod, pin)| pod == uid && is_same_file(pin, path)));
        // One failure must not leave the other pods without names.
        for (uid, pin) in pods.iter().filter(|(_, pin)| is_netns(pin)) {
            let added = self.add(uid, pin).map(drop);
            result = result.and(added);
        }
        result
    }

    /// Names the namespace that is pinned at `pin`, and returns its new path. Idempotent.
    pub fn add(&self, uid: &str, pin: &Path) -> io::Result<PathBuf> {
        let path = self.path(uid)?;
        if is_same_file(pin, &path) {
            return Ok(path);
        }
        remove_name(&path)?;
        fs::create_dir_all(&self.dir)?;
        fs::File::create_new(&path)?;
        mount(Some(pin), &path, NONE, MsFlags::MS_BIND, NONE).inspect_err(|_| drop(fs::remove_file(&path)))?;
        Ok(path)
    }

    pub fn remove(&self, uid: &str) -> io::Result<()> {
        remove_name(&self.path(uid)?)
    }

    pub fn remove_all(&self) -> io::Result<()> {
        self.retain(|_, _| false)
    }

    pub fn is_empty(&self) -> bool {
        children(&self.dir).iter().all(|path| self.uid_of(path).is_none())
    }

    fn uid_of<'a>(&self, path: &'a Path) -> Option<&'a str> {
        path.file_name()?.to_str()?.strip_prefix(&self.prefix)
    }

    fn retain(&self, keep: impl Fn(&str, &Path) -> bool) -> io::Result<()> {
        for path in children(&self.dir) {
            if self.uid_of(&path).is_some_and(|uid| !keep(uid, &path)) {
                remove_name(&path)?;
            }
        }
        Ok(())
    }

    fn path(&self, uid: &str) -> io::Result<PathBuf> {
        Ok(self.dir.join(format!("{}{}", self.prefix, component(uid).map_err(io::Error::other)?)))
    }

    /// Makes the directory a shared mount, as `ip netns add` does and under the same lock. Otherwise that command
    /// would later cover our mounts with copies, and their files could not be deleted.
    fn share_dir(&self) -> io::Result<()> {
        fs::create_dir_all(&self.dir)?;
        let share = || mount(NONE, &self.dir, NONE, MsFlags::MS_SHARED | MsFlags::MS_REC, NONE);
        let lock = fs::File::open(&self.dir)?;
        // Any user can take this lock, and must not hold up the agent.
        let _ = lock.try_lock();
        if share() == Err(Errno::EINVAL) {
            mount(Some(&self.dir), &self.dir, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)?;
        }
        Ok(share()?)
    }
}

fn remove_name(path: &Path) -> io::Result<()> {
    // If a mount stays, the file's removal reports it.
    while umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW).is_ok() {}
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use host::mounts;

    use super::*;

    #[test]
    fn names_follow_the_pods_of_their_own_node() {
        let tmp = tempfile::tempdir().expect("a directory");
        let root = tmp.path().canonicalize().expect("canonical path");
        let dir = root.join("netns");
        let [node, other] = ["a", "b"].map(|id| NamedNetns { dir: dir.clone(), ..NamedNetns::of_node(id) });
        let pin = Path::new("/proc/self/ns/net");
        other.sync(&[("old".into(), pin.into())]).expect("synced");
        let deleted = node.add("deleted", pin).expect("added");
        // What a reboot leaves if the directory is on a disk.
        fs::write(dir.join("minik8s-a-old"), "").expect("written");

        node.sync(&[("old".into(), pin.into()), ("host-network".into(), root.join("none"))]).expect("synced");
        assert!(is_netns(&dir.join("minik8s-a-old")) && !deleted.exists());
        node.sync(&[("in/valid".into(), pin.into()), ("later".into(), pin.into())]).expect_err("an invalid UID");
        assert!(is_netns(&dir.join("minik8s-a-later")));
        node.remove_all().expect("removed");
        assert_eq!(children(&dir), [dir.join("minik8s-b-old")]);
        other.remove("old").and_then(|()| other.remove("old")).expect("removed");
        assert!(children(&dir).is_empty());
        mounts::unmount_below(&root).expect("unmounted");
    }
}
