//! The workers of a development cluster: nodes 2 and up, each an agent in its own network namespace. Node N keeps its
//! data in `<data-dir>/nodes/N`, and its run directory is `<run-dir>.N`.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use client::{Client, DeleteOptions, ListParams, object};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{Node, Pod};
use netdata::dev::{bridge::NodeBridge, firewall::Firewall, netns::Netns};
use node::{
    registration::bootstrap::stored_node_name,
    uninstall::{InstalledNode, Retained},
    volumes::local::VolumeDirectory,
};
use reporting::{Context, Reporter, Result, ensure};
use utils::{KeyFile, spawn_blocking};

use super::state::State;
use crate::volumes;

/// Also has other files of `dev`. `dev rm` removes it whole, so it needs no list of them.
pub const NODES_DIR: &str = "nodes";

/// Fails if a cluster of `nodes` nodes would lose volumes.
pub fn check_surplus(data_dir: &Path, nodes: u8) -> Result<()> {
    for Worker { number, dir, .. } in list(data_dir)?.into_iter().rev().filter(|worker| worker.number > nodes) {
        let describe = |volume: &VolumeDirectory| match (&volume.record.namespace, &volume.record.claim) {
            (Some(namespace), Some(claim)) => format!("{namespace}/{claim}"),
            _ => volume.path.display().to_string(),
        };
        let claims: Vec<String> = volumes::list(&dir)?.iter().map(describe).collect();
        ensure!(
            claims.is_empty(),
            "--nodes {nodes} would delete node {number} and its volumes ({}): start with --nodes {number} and delete \
             their PersistentVolumeClaims first",
            claims.join(", ")
        );
    }
    Ok(())
}

/// Deletes the workers beyond the first `nodes` nodes, from the cluster and from this machine.
pub async fn delete_surplus(data_dir: &Path, nodes: u8, client: &Client, reporter: &Reporter) -> Result<()> {
    for worker in list(data_dir)?.into_iter().filter(|worker| worker.number > nodes) {
        worker.tear_down().await?;
        // The Node goes before the files, which have its name.
        if let Some(name) = stored_node_name(&worker.dir)? {
            delete_node(client, &name).await.with_context(|| format!("delete node {name}"))?;
            reporter.info(format!("removed node {name}"));
        }
        worker.remove_files(Retained::Keep).await?;
    }
    Ok(())
}

/// Whether a worker still has its network namespace, and so may have pods.
pub fn are_up(data_dir: &Path) -> Result<bool> {
    Ok(list(data_dir)?.iter().any(|worker| Netns::exists(&worker.netns_path())))
}

/// Removes the pods and network namespaces of the stopped workers, and the node bridge. Keeps their data. Continues
/// after failures and returns the first.
pub async fn tear_down(data_dir: &Path) -> Result<()> {
    let workers = list(data_dir)?;
    let mut results = join_all(workers.iter().map(Worker::tear_down)).await;
    // A cluster with a corrupt state must be removable too.
    if let Some(state) = State::load(data_dir).unwrap_or_else(|_| Some(State::new(data_dir, false))) {
        results.push(NodeBridge::remove(&state.id).await.context("remove the node bridge"));
    }
    results.into_iter().collect()
}

/// Like [`tear_down`], for a cluster whose process has ended. A crash also leaves the rules for its API server.
pub async fn clean_up(data_dir: &Path) -> Result<()> {
    tear_down(data_dir).await?;
    match State::load(data_dir) {
        Ok(Some(state)) if !state.is_isolated => Firewall::remove(&state.id).await.context("remove the firewall rules"),
        _ => Ok(()),
    }
}

/// Lists the data directories of all workers.
pub fn dirs(data_dir: &Path) -> Result<Vec<PathBuf>> {
    Ok(list(data_dir)?.into_iter().map(|worker| worker.dir).collect())
}

/// Returns the data directories of nodes 1 to `nodes`, which need not exist.
pub fn node_dirs(data_dir: &Path, nodes: u8) -> Vec<PathBuf> {
    let workers = (2..=nodes).map(|number| Worker::new(data_dir, number).dir);
    [data_dir.to_owned()].into_iter().chain(workers).collect()
}

/// Lists the local volumes of all workers.
pub fn volumes(data_dir: &Path) -> Result<Vec<VolumeDirectory>> {
    let lists = list(data_dir)?.iter().map(|worker| volumes::list(&worker.dir)).collect::<Result<Vec<_>>>()?;
    Ok(lists.into_iter().flatten().collect())
}

/// Removes the stopped workers from this machine, with their data. Does nothing if `data_dir` has none.
pub async fn uninstall(data_dir: &Path, retained: Retained) -> Result<()> {
    clean_up(data_dir).await?;
    remove_files(data_dir, retained).await
}

/// Removes the data of the stopped workers, and nothing in the kernel.
pub async fn remove_files(data_dir: &Path, retained: Retained) -> Result<()> {
    for worker in list(data_dir)? {
        worker.remove_files(retained).await?;
    }
    Ok(())
}

/// Returns what is left to remove of `NODES_DIR` after [`remove_files`]: all but the workers that have kept volumes.
pub fn removable_entries(data_dir: &Path) -> Result<Vec<PathBuf>> {
    let dir = data_dir.join(NODES_DIR);
    let mut kept = Vec::new();
    for worker in list(data_dir)? {
        if !volumes::list(&worker.dir)?.is_empty() {
            kept.push(worker.dir);
        }
    }
    if kept.is_empty() {
        return Ok(vec![dir]);
    }
    let entries = fs::read_dir(&dir).with_context(|| format!("read {}", dir.display()))?;
    Ok(entries.flatten().map(|entry| entry.path()).filter(|path| !kept.contains(path)).collect())
}

/// Removes the pods and the kernel state of the stopped node in `data_dir`, in the current network namespace.
pub async fn remove_pods(data_dir: &Path) -> Result<()> {
    let Some(run_dir) = node::uninstall::run_dir(data_dir)? else { return Ok(()) };
    if InstalledNode::find(data_dir, &run_dir)?.remove().await?.is_none() {
        // The node has never joined, so its run directory has only the lock that `find` has taken.
        let _ = fs::remove_file(run_dir.join("agent.lock")).and_then(|()| fs::remove_dir(&run_dir));
    }
    Ok(())
}

/// Also deletes the node's pods, which would otherwise count as Running until they are garbage collected.
async fn delete_node(client: &Client, name: &str) -> client::Result<()> {
    let unless_gone = |error: client::Error| if error.is_not_found() { Ok(()) } else { Err(error) };
    client.delete::<Node>("", name, &DeleteOptions::default()).await.or_else(unless_gone)?;
    for pod in client.list::<Pod>("", &ListParams::fields(format!("spec.nodeName={name}"))).await?.items {
        let options = DeleteOptions::uid(object::uid(&pod)).grace(0);
        // An admission webhook may be down at this point. The garbage collector then deletes the pod.
        let _ = client.delete::<Pod>(object::namespace(&pod), object::name(&pod), &options).await;
    }
    Ok(())
}

pub struct Worker {
    pub number: u8,
    pub dir: PathBuf,
    /// Its `tls`, a link into that of the cluster.
    key_dir: KeyFile,
}

impl Worker {
    pub fn new(data_dir: &Path, number: u8) -> Worker {
        let key_dir = KeyFile::new(data_dir, &format!("{NODES_DIR}/{number}/{}", KeyFile::DIR));
        Worker { number, dir: data_dir.join(NODES_DIR).join(number.to_string()), key_dir }
    }

    /// Creates its data directory and its key directory, unless they exist.
    pub fn create_dirs(&self) -> Result<()> {
        self.key_dir.link_as_dir().with_context(|| format!("create {}", self.key_dir.path().display()))
    }

    pub fn netns_path(&self) -> PathBuf {
        self.dir.join("netns")
    }

    /// Removes the pods and the kernel state of this stopped worker. Keeps its network namespace and its data.
    pub async fn remove_pods(&self) -> Result<()> {
        // After a reboot this is an empty namespace, which keeps the cleanup away from the host's routes.
        let netns = Netns::ensure(&self.netns_path())?;
        let dir = self.dir.clone();
        // A runtime of its own, whose threads and child processes inherit the namespace.
        let remove =
            move || Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(remove_pods(&dir)));
        let removed = spawn_blocking(move || netns.run(remove)?).await?;
        removed.with_context(|| format!("remove the pods of node {}", self.number))
    }

    async fn tear_down(&self) -> Result<()> {
        let path = self.netns_path();
        // The file is removed last, so its absence marks completion.
        if !path.exists() {
            return Ok(());
        }
        self.remove_pods().await?;
        Ok(Netns::remove(&path)?)
    }

    async fn remove_files(&self, retained: Retained) -> Result<()> {
        let dir = self.dir.clone();
        let removed = spawn_blocking(move || node::uninstall::remove_files(&dir.canonicalize()?, retained)).await?;
        removed.with_context(|| format!("remove {}", self.dir.display()))?;
        let keys = self.key_dir.stored_path();
        match fs::remove_dir_all(&keys) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("remove {}", keys.display())),
        }
    }
}

/// Lists the workers that have a directory, in ascending order.
fn list(data_dir: &Path) -> Result<Vec<Worker>> {
    let dir = data_dir.join(NODES_DIR);
    let entries = match fs::read_dir(&dir) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(Vec::new()),
        result => result.with_context(|| format!("read {}", dir.display()))?,
    };
    let mut numbers: Vec<u8> = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    numbers.sort_unstable();
    Ok(numbers.into_iter().map(|number| Worker::new(data_dir, number)).collect())
}

/// Each node is a process that offers the whole machine to the scheduler, so more have no use.
pub const MAX_NODES: i64 = 32;
