//! Finds the pods that may still write to a volume.
//!
//! The hold on the PersistentVolume keeps new pods away, also across a reboot. This covers the pods that have read the
//! PersistentVolume before the hold: each is either known here, or has to read it again.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    slice,
};

use api::pod::is_terminal;
use client::object;
use parking_lot::Mutex;
use volume_protocol::Volume;

use crate::volumes::{backup::capture::NodeVolumes, local};

/// By the volume's directory.
static USERS: Mutex<BTreeMap<PathBuf, Users>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Users {
    /// The directory of each pod that has been given the volume, by UID.
    admitted: BTreeMap<String, PathBuf>,
    /// A revision at which the PersistentVolume was held.
    fence: u64,
    /// A pod is refused only once, since a restore of the store can bring an older revision back for good.
    refused: BTreeSet<String>,
}

/// Records that a pod gets a volume. Returns `false` if it must read the PersistentVolume again first.
pub fn admit(dir: &Path, revision: u64, pod_uid: &str, pod_dir: &Path) -> bool {
    let mut all = USERS.lock();
    if !all.contains_key(dir) {
        all.retain(|_, users| users.fence > 0 || users.admitted.values().any(|pod_dir| pod_dir.exists()));
    }
    let users = all.entry(dir.to_owned()).or_default();
    if revision < users.fence && users.refused.insert(pod_uid.to_owned()) {
        return false;
    }
    users.admitted.retain(|_, pod_dir| pod_dir.exists());
    users.admitted.insert(pod_uid.to_owned(), pod_dir.to_owned());
    true
}

/// Stops admitting pods that know only an earlier revision. Returns the UIDs of those that were admitted.
pub fn fence(dir: &Path, revision: u64) -> BTreeSet<String> {
    let mut all = USERS.lock();
    let users = all.entry(dir.to_owned()).or_default();
    users.fence = revision;
    users.refused.clear();
    users.admitted.keys().cloned().collect()
}

/// Names a pod that has the volume in `dir` mounted, or may yet start a container with it.
pub fn find(
    node: &NodeVolumes,
    volume: &Volume,
    dir: &Path,
    admitted: &BTreeSet<String>,
) -> std::io::Result<Option<String>> {
    let has_mounted = |uid: &str| {
        let tables = node.runtime.processes(uid).into_iter().map(|pid| fs::read(format!("/proc/{pid}/mountinfo")));
        tables.flatten().any(|table| lists_volume(&String::from_utf8_lossy(&table), dir))
    };
    let pods = node.pods.list();
    let mut candidates = node.users(slice::from_ref(volume));
    candidates.extend(pods.iter().filter(|pod| admitted.contains(object::uid(&***pod))).cloned());
    for pod in candidates {
        let uid = object::uid(&*pod);
        let may_start = !is_terminal(&pod) && (admitted.contains(uid) || local::has_run(&pod));
        if may_start || has_mounted(uid) {
            return Ok(Some(client::Key::of(&*pod).to_string()));
        }
    }
    // The containers of a pod that was deleted by force outlive the object.
    let is_deleted = |uid: &str| pods.iter().all(|pod| object::uid(&**pod) != uid);
    Ok(node.runtime.pod_uids()?.into_iter().find(|uid| is_deleted(uid) && has_mounted(uid)))
}

/// The fourth field is the mount's root within its file system, so only the directory's name is compared.
fn lists_volume(mountinfo: &str, dir: &Path) -> bool {
    let mut roots = mountinfo.lines().filter_map(|line| line.split(' ').nth(3));
    roots.any(|root| Path::new(root).iter().any(|part| Some(part) == dir.file_name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_with_a_stale_volume_is_known_or_reads_it_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let admit = |revision, uid| admit(dir.path(), revision, uid, dir.path());
        assert!(admit(1, "early"));
        assert_eq!(fence(dir.path(), 2), BTreeSet::from(["early".to_owned()]));
        assert_eq!([admit(1, "late"), admit(1, "late"), admit(3, "after-the-hold")], [false, true, true]);
    }

    #[test]
    fn finds_the_volume_and_its_sub_paths_among_mounts() {
        for (root, expected) in [("/storage/v", true), ("/v/sub", true), ("/storage/v2", false)] {
            let line = format!("9 8 254:0 {root} /v rw - ext4 /dev/vda rw");
            assert_eq!(lists_volume(&line, Path::new("/disk/storage/v")), expected, "{root}");
        }
    }
}
