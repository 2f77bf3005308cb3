//! Uninstalls a stopped node: removes its pods and kernel state. No API server is contacted, since the cluster may be
//! gone.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use futures_util::{StreamExt, stream};
use host::{
    cgroup::Cgroups,
    mounts,
    paths::{self, Paths, host_layout, run_mounts::RunMounts},
    util::fs_tree,
};
use image::Registries;
use netdata::{
    Netdata,
    podnet::{cni::Attachments, reservations::PriorState},
};
use runtime::{CgroupTree, Runtime, RuntimeConfig};
use utils::with_causes;

use crate::{
    Config, Error,
    dir_lock::{self, Locks},
    network::{self, named_netns::NamedNetns},
    registration::{bootstrap, node_id},
    state_files, volumes,
};

/// The file that records the `--run-dir` with which the agent last started.
const RUN_DIR_FILE: &str = "run-dir";
/// Subdirectories of the data directory on which an operator may mount a separate disk, for example for keys or
/// volumes.
const MOUNTABLE_DIRS: [&str; 10] =
    ["agent/storage", "agent", "containers", "history", "images", "manifests", "snapshots", "store", "tls", "trash"];
/// The number of pods removed concurrently.
const CONCURRENT_REMOVALS: usize = 8;

/// Records the run directory of a data directory.
pub fn record_run_dir(paths: &Paths, run_dir: &Path) -> Result<(), Error> {
    let run_dir = std::path::absolute(run_dir).map_err(Error::io("resolve", run_dir))?;
    state_files::write(&paths.agent_dir(), RUN_DIR_FILE, &run_dir.to_string_lossy())
}

/// Returns the recorded run directory, or `None` if there is no node.
pub fn run_dir(data_dir: &Path) -> Result<Option<PathBuf>, Error> {
    Ok(state_files::read(&Paths::new(data_dir).agent_dir(), RUN_DIR_FILE)?.map(PathBuf::from))
}

/// Rejects a different run directory while pods exist in the old one: they would be orphaned and run twice.
pub fn check_run_dir(data_dir: &Path, new_dir: &Path) -> Result<(), Error> {
    // A missing directory has no pods.
    let old_dir = run_dir(data_dir)?.and_then(|old_dir| paths::canonical(&old_dir).ok());
    let Some(old_dir) = old_dir.filter(|old_dir| old_dir != new_dir) else { return Ok(()) };
    if fs::read_dir(old_dir.join("pods")).map_or(0, Iterator::count) == 0 {
        return Ok(());
    }
    let (old_dir, new_dir) = (old_dir.display(), new_dir.display());
    Err(Error::Refused(format!(
        "pods of this node run from {old_dir} and would be orphaned by {new_dir}: keep using --run-dir \
         {old_dir}, or drain the node first"
    )))
}

/// What becomes of a node's pods.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pods {
    /// They get their grace periods and keep their files, and so resume as after a reboot.
    Stop,
    Delete,
}

/// What becomes of the local volumes whose reclaim policy is not known to be `Delete`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Retained {
    /// They stay where they are, with their records, so that the next node in the data directory finds them.
    Keep,
    Delete,
}

/// An installed node, locked against agents while this is held.
pub struct InstalledNode {
    data_dir: PathBuf,
    run_dir: PathBuf,
    _locks: Locks,
}

impl InstalledNode {
    /// Fails if the node's agent is running.
    pub fn find(data_dir: &Path, run_dir: &Path) -> Result<InstalledNode, Error> {
        let locks = Locks::take(data_dir, run_dir)?;
        // mountinfo lists canonical paths.
        let canonicalize = |path: &Path| paths::canonical(path).map_err(Error::io("find", path));
        Ok(InstalledNode { data_dir: canonicalize(data_dir)?, run_dir: canonicalize(run_dir)?, _locks: locks })
    }

    /// Removes the node's pods, mounts, cgroups and network. Returns its node name, if it ever joined.
    pub async fn remove(self) -> Result<Option<String>, Error> {
        self.release(Pods::Delete).await
    }

    /// Like [`InstalledNode::remove`], but the next agent starts the pods again.
    pub async fn stop(self) -> Result<(), Error> {
        self.release(Pods::Stop).await.map(drop)
    }

    /// Runs on the main thread.
    async fn release(self, pods: Pods) -> Result<Option<String>, Error> {
        let paths = Paths::new(&self.data_dir);
        let Some((identity, node_name)) = bootstrap::stored_identity(&paths.agent_dir())? else {
            // It never joined, so there is nothing that it could run.
            return Ok(None);
        };
        let inputs = node_id::IdInputs { ca: &identity.ca, node_name: &node_name, data_dir: &self.data_dir };
        let node_ids = node_id::load_or_create(&paths.agent_dir(), &inputs)?;
        let runtime = Runtime::open(RuntimeConfig {
            data_dir: self.data_dir.clone(),
            run_dir: self.run_dir.clone(),
            node_name: node_name.clone(),
            log_rotation: Default::default(),
            cgroup: node_ids.cgroup.clone(),
            cgroups: Default::default(),
            disable_default_seccomp: false,
            registries: Registries::default(),
            shim_exe: None,
            handlers: Default::default(),
            sysctls: Default::default(),
        })
        .map_err(Error::Runtime)?;
        let config = Config {
            data_dir: self.data_dir.clone(),
            run_dir: self.run_dir.clone(),
            node_name: node_name.clone(),
            ..Config::default()
        };
        // Node IPs do not matter for cleanup.
        let settings = network::settings(&config, None, &identity.cluster, &node_ids.id)?;
        // Hold the node's reservation of network resources on this host while its network is removed.
        let claim = network::claim(&settings, PriorState::Removing).await?;
        if pods == Pods::Stop {
            crate::pod::stop::terminate_all(&runtime).await.map_err(Error::io("read", &paths.pods()))?;
        }
        let failures =
            remove_node_state(&runtime, &self.data_dir, &self.run_dir, pods, Netdata::remove(&settings, &claim)).await;
        match &failures[..] {
            [] => Ok(Some(node_name)),
            failures => Err(Error::CleanupIncomplete(failures.join("; "))),
        }
    }
}

/// Removes the node's ingress proxy, pods, volumes, network and cgroups, in that order. Continues after failures and
/// returns them all. Runs on the main thread.
pub async fn remove_node_state(
    runtime: &Runtime,
    data_dir: &Path,
    run_dir: &Path,
    pods: Pods,
    network: impl Future<Output = netdata::Result<()>>,
) -> Vec<String> {
    let (paths, mut failures) = (Paths::new(data_dir), Vec::new());
    shared::ingress_proxy::control::stop(run_dir).await;
    // Before the pods, because CNI DEL needs their namespaces.
    if let Err(error) = Attachments::new(data_dir).del_all().await {
        failures.push(format!("failed to delete CNI attachments: {}", with_causes(&error)));
    }
    let sandboxes = runtime.sandboxes().await.unwrap_or_else(|error| {
        failures.push(format!("failed to list the node's pods: {}", with_causes(&error)));
        Vec::new()
    });
    let removals = sandboxes.into_iter().map(|sandbox| async move {
        let removed = runtime.remove_sandbox(&sandbox.uid).await;
        removed.err().map(|error| format!("failed to remove pod {}: {}", sandbox.uid, with_causes(&error)))
    });
    failures.extend(
        stream::iter(removals)
            .buffer_unordered(CONCURRENT_REMOVALS)
            .filter_map(std::future::ready)
            .collect::<Vec<_>>()
            .await,
    );
    if let Some(node) = node_id::load(&paths.agent_dir())
        && let Err(error) = NamedNetns::of_node(&node.id).remove_all()
    {
        failures.push(format!("failed to remove the node's pods from /var/run/netns: {error}"));
    }
    if host_layout::is_primary(run_dir)
        && let Err(error) = host_layout::withdraw(&paths.kubelet(), Path::new("/"))
    {
        failures.push(format!("failed to unmount the node's logs in /var/log: {error}"));
    }
    let run_mounts = RunMounts::new(run_dir);
    let release_volumes = move || {
        paths.kubelet().unshare()?;
        run_mounts.release_all()?;
        match pods {
            Pods::Stop => {
                mounts::unmount_below(&paths.pods())?;
                files::epoch::record_clean_stop(&paths.storage());
                Ok(())
            }
            Pods::Delete => volumes::remove(&paths.pods()),
        }
    };
    if let Ok(Err(error)) = utils::spawn_blocking(release_volumes).await {
        failures.push(format!("failed to remove volumes: {error}"));
    }
    if let Err(error) = network.await {
        failures.push(format!("failed to remove the pod network: {}", with_causes(&error)));
    }
    let (runtime, run_dir) = (runtime.clone(), run_dir.to_owned());
    let removed = utils::spawn_blocking(move || {
        runtime.remove_node_resources()?;
        // Remove the lock last, and the directory only if it is empty.
        let _ = fs::remove_file(run_dir.join(dir_lock::FILE));
        let _ = fs::remove_dir(run_dir);
        Ok::<_, runtime::Error>(())
    });
    if let Ok(Err(error)) = removed.await {
        failures.push(format!("failed to remove the node's cgroups and run directory: {}", with_causes(&error)));
    }
    failures
}

/// Removes the cgroups of a stopped node whose other kernel state has gone with its namespaces.
pub fn remove_cgroups(data_dir: &Path) -> Result<(), Error> {
    let Some(node) = node_id::load(&Paths::new(data_dir).agent_dir()) else { return Ok(()) };
    let cgroups = Cgroups::detect().map_err(Error::io("find the cgroups of", data_dir))?;
    // Such a node has no cgroup that is named after it alone, so its name does not matter.
    let tree = CgroupTree::new(cgroups, Default::default(), &node.cgroup, &node.cgroup, None);
    tree.remove_all().map_err(Error::io("remove the cgroups of", data_dir))
}

/// Like [`remove_entries`], for everything in the directory.
pub fn remove_files(data_dir: &Path, retained: Retained) -> io::Result<()> {
    let entries = fs::read_dir(data_dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    remove_entries(data_dir, &entries, retained)
}

/// Removes paths below a stopped node's data directory, whose path must be canonical, and then the directory if it is
/// empty. A disk mounted at one of `MOUNTABLE_DIRS` is emptied. It stays mounted, as does one at `data_dir`, or else the
/// next installation would write beneath it. Local volumes are removed wherever they are.
pub fn remove_entries(data_dir: &Path, entries: &[PathBuf], retained: Retained) -> io::Result<()> {
    let storage = Paths::new(data_dir).storage();
    let kept = match retained {
        Retained::Keep => volumes::local::retained::paths(&storage).map_err(io::Error::other)?,
        Retained::Delete => Vec::new(),
    };
    // First, because only the records in the data directory lead to them.
    volumes::local::remove_external(&storage, &kept).map_err(io::Error::other)?;
    for entry in entries {
        let parts = MOUNTABLE_DIRS.iter().map(|part| data_dir.join(part));
        let disks: Vec<PathBuf> = parts.filter(|dir| dir.starts_with(entry) && mounts::is_mounted(dir)).collect();
        // Other mounts are not ours, so unmount them without deleting their files.
        mounts::unmount_except(entry, &[&disks[..], &kept[..]].concat())?;
        remove_except(entry, &disks, &kept)?;
    }
    if mounts::is_mounted(data_dir) || fs::read_dir(data_dir)?.next().is_some() {
        return Ok(());
    }
    fs::remove_dir(data_dir)
}

/// Removes a tree, except for the trees in `kept`, the directories in `mount_points`, and the ancestors of both.
fn remove_except(path: &Path, mount_points: &[PathBuf], kept: &[PathBuf]) -> io::Result<()> {
    if kept.iter().any(|other| other == path) {
        return Ok(());
    }
    let leads_to = |paths: &[PathBuf]| paths.iter().any(|other| other.starts_with(path));
    // Removing a symbolic link leaves all that is behind it.
    if !leads_to(mount_points) && (!leads_to(kept) || path.is_symlink()) {
        return fs_tree::remove(path);
    }
    for entry in fs::read_dir(path)? {
        remove_except(&entry?.path(), mount_points, kept)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use nix::mount::{MsFlags, mount};

    use super::*;

    #[test]
    fn rejects_new_run_dir_while_pods_exist() {
        let tmp = tempfile::tempdir().expect("a directory");
        let tmp = tmp.path().canonicalize().expect("canonical path");
        let (data_dir, old_dir, new_dir) = (tmp.join("data"), tmp.join("run"), tmp.join("next"));
        check_run_dir(&data_dir, &new_dir).expect("a new node");
        let paths = Paths::new(&data_dir);
        fs::create_dir_all(paths.agent_dir()).expect("made");
        record_run_dir(&paths, &old_dir).expect("written");
        fs::create_dir_all(old_dir.join("pods")).expect("made");
        check_run_dir(&data_dir, &new_dir).expect("no pod runs");
        fs::create_dir(old_dir.join("pods/u")).expect("made");
        check_run_dir(&data_dir, &old_dir).expect("an unchanged run directory is accepted");
        let error = check_run_dir(&data_dir, &new_dir).expect_err("a pod runs").to_string();
        assert!(error.contains(&format!("--run-dir {}", old_dir.display())), "{error}");
    }

    #[test]
    fn empties_own_disks_but_not_other_mounts() {
        for on_own_disk in [true, false] {
            let tmp = tempfile::tempdir().expect("a directory");
            let tmp = tmp.path().canonicalize().expect("canonical path");
            let create_dir = |path: &str| {
                let dir = tmp.join(path);
                fs::create_dir_all(&dir).expect("made");
                dir
            };
            let bind_mount = |from: &str, to: &str| {
                let (from, to) = (create_dir(from), create_dir(to));
                fs::write(from.join("file"), "").expect("written");
                mount(Some(&from), &to, None::<&str>, MsFlags::MS_BIND, None::<&str>).expect("mounted");
            };
            let data_dir = create_dir("data");
            if on_own_disk {
                bind_mount("disk", "data");
            }
            bind_mount("keys", "data/tls");
            bind_mount("volumes", "data/agent/storage");
            bind_mount("others", "data/agent/pods/u/volume");
            remove_files(&data_dir, Retained::Delete).expect("removed");
            assert_eq!(mounts::is_mounted(&data_dir), on_own_disk);
            assert!(["tls", "agent/storage"].iter().all(|disk| mounts::is_mounted(&data_dir.join(disk))));
            mounts::unmount_below(&tmp).expect("unmounted");
            let entry_count = |path: &str| fs::read_dir(tmp.join(path)).map_or(0, Iterator::count);
            assert_eq!(["keys", "volumes", "others"].map(entry_count), [0, 0, 1], "{on_own_disk}");
            let kept = if on_own_disk { ["disk", "disk/agent"] } else { ["data", "data/agent"] };
            assert_eq!(kept.map(entry_count), [2, 1], "only the mount points are left");
        }
    }
}
