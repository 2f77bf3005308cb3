//! Removes the data of a server, a node, or both from this machine.

mod leave;
mod volumes;

use std::path::{Path, PathBuf};

use machine::{
    data_dir::{Contents, has_data, has_node, is_dev_cluster, reject_k3s_data_dir},
    dev::{
        dirs::{self, ROOT_CACHE_DIR},
        isolated::{clean_up_isolated, isolated_cluster},
        process, workers,
    },
    install::{
        record::{Installation, LOCAL_BINARY},
        sudo_link,
    },
    key_dir,
    kubeconfig::{self, Uninstalled, destination::Destination},
    paths::RUN_DIR,
    updater,
};
use node::uninstall::{InstalledNode, Retained};
use reporting::{Context, Error, Reporter, Result, bail, ensure, one_line};
use utils::{text::escape, user::is_rootless};

pub use self::volumes::Volumes;

pub struct Options {
    pub data_dir: PathBuf,
    /// Needed only if the data directory does not record it.
    pub run_dir: Option<PathBuf>,
    /// Also removes a server that others count on.
    pub force: bool,
    pub retained: Retained,
    /// The files to remove the cluster's context from.
    pub kubeconfigs: Vec<Destination>,
}

/// Deletes nothing unless `review` accepts the volumes and the summary of what would be lost.
pub async fn remove_data(
    options: Options,
    review: impl FnOnce(&Volumes, &str) -> Result<()>,
    reporter: &Reporter,
) -> Result<()> {
    let requested_dir = options.data_dir;
    let data_dir = requested_dir.canonicalize().unwrap_or_else(|_| requested_dir.clone());
    let display_path = requested_dir.display();
    let isolated = isolated_cluster(&data_dir);
    ensure!(
        has_data(&data_dir)? || isolated.is_some(),
        "no minik8s data found in {display_path}: select a cluster with --data-dir or --name{}",
        leftovers_hint()
    );
    reject_k3s_data_dir(&data_dir)?;
    if let Some(cluster) = &isolated {
        ensure!(
            *cluster == data_dir,
            "{display_path} is a node of a development cluster: start that with fewer --nodes"
        );
        ensure!(
            process::find(cluster)?.is_none(),
            "the cluster in {display_path} is running: stop it first, or use `minik8s dev rm`"
        );
        clean_up_isolated(cluster)?;
    }
    let server = check_membership(&data_dir, options.force, reporter)?;
    if !options.force {
        key_dir::check_removable(&data_dir)?;
    }
    let run_dir = match options.run_dir {
        _ if isolated.is_some() || !has_node(&data_dir)? => None,
        Some(run_dir) => Some(run_dir),
        None => Some(node::uninstall::run_dir(&data_dir)?.unwrap_or_else(|| RUN_DIR.into())),
    };
    // Holds the node's lock from before the prompt until the end, so that no agent starts in between.
    let node =
        run_dir.as_deref().map(|run_dir| InstalledNode::find(&data_dir, run_dir)).transpose().map_err(|error| {
            match error {
                node::Error::InUse(_) => {
                    Error::message(format!("the agent in {display_path} is running: stop it first, then uninstall it"))
                }
                error => error.into(),
            }
        })?;
    let retained = options.retained;
    let is_dev = is_dev_cluster(&data_dir);
    let mut volumes = Volumes::find(&data_dir, retained)?;
    let own = Contents::list(&data_dir)?.own;
    let parts = [
        node.as_ref().map(|_| "the node and its pods"),
        (!volumes.deleted.is_empty()).then_some("the volumes listed above"),
        server.as_ref().map(|_| "the server and its store"),
        server.as_ref().map(|_| "the server token (saved snapshots need a copy of it)"),
        own.contains(&data_dir.join("snapshots")).then_some("the snapshots"),
        (!volumes.trash.is_empty() || own.contains(&data_dir.join("trash"))).then_some("the trash"),
    ];
    let parts: Vec<&str> = parts.into_iter().flatten().chain(["all other files of minik8s"]).collect();
    review(&volumes, &format!("This permanently deletes {} in {display_path}.", parts.join(", ")))?;
    if isolated.is_some() {
        workers::remove_files(&data_dir, retained).await?;
    } else if is_dev {
        workers::uninstall(&data_dir, retained).await?;
    }
    let ends_cluster = is_dev || isolated.is_some() || matches!(server, Some(Membership::Alone));
    let notes = if ends_cluster { Vec::new() } else { leave::leave(&data_dir, server.as_ref(), reporter).await };
    if let Some(node) = node {
        node.remove().await?;
    }
    let uninstalled =
        if matches!(server, Some(Membership::Alone)) { Uninstalled::Cluster } else { Uninstalled::Server };
    let access = server.as_ref().and_then(|_| kubeconfig::read_admin(&data_dir).ok());
    if let Err(error) = updater::remove_binaries(&data_dir) {
        reporter.info(format!("failed to {}", one_line(&error)));
    }
    let Contents { mut own, foreign } = Contents::list(&data_dir)?;
    if let Some(index) = own.iter().position(|entry| *entry == data_dir.join(workers::NODES_DIR)) {
        own.splice(index..=index, workers::removable_entries(&data_dir)?);
    }
    let dir = data_dir.clone();
    let removed = utils::spawn_blocking(move || node::uninstall::remove_entries(&dir, &own, retained)).await?;
    removed.with_context(|| format!("remove {display_path}"))?;
    if is_dev {
        volumes.set_aside(&data_dir, reporter);
    }
    if !data_dir.exists() {
        // If --data-dir was a symbolic link, it now dangles and would keep the next server from creating the directory.
        let _ = std::fs::remove_file(&requested_dir);
    }
    if foreign.is_empty() && volumes.kept.is_empty() {
        reporter.info(format!("removed {display_path}"));
    } else if foreign.is_empty() {
        reporter.info(format!("removed the files of minik8s from {display_path}"));
    } else {
        reporter.info(format!("removed the files of minik8s from {display_path}, and kept these:"));
        for path in &foreign {
            reporter.info(format!("  {}", escape(&path.to_string_lossy())));
        }
    }
    volumes.report_kept(reporter);
    for destination in &options.kubeconfigs {
        let file = destination.file.display();
        match access.as_ref().map(|access| kubeconfig::remove_entries(destination, access, uninstalled)) {
            Some(Ok(true)) => reporter.info(format!("removed the cluster's context from {file}")),
            Some(Err(error)) => reporter.info(format!("failed to remove the cluster's context from {file}: {error:#}")),
            Some(Ok(false)) | None => {}
        }
    }
    for note in notes {
        reporter.info(note);
    }
    if isolated.is_some() {
        dirs::remove_unused(reporter)?;
    }
    Ok(())
}

/// Names the files that belong to no cluster, as a further sentence. They are kept, since other clusters may need them.
fn leftovers_hint() -> String {
    let mut paths: Vec<&str> =
        [LOCAL_BINARY, ROOT_CACHE_DIR].into_iter().filter(|path| Path::new(path).exists()).collect();
    if sudo_link::exists() {
        paths.push(sudo_link::LINK);
    }
    if paths.is_empty() || is_rootless() || !matches!(Installation::load(), Ok(None)) {
        return String::new();
    }
    format!(". If no cluster is left (see `minik8s dev ls`), remove the rest with `sudo rm -r {}`", paths.join(" "))
}

/// Fails if other servers count on this one, unless `force` is set.
pub fn check_membership(data_dir: &Path, force: bool, reporter: &Reporter) -> Result<Option<Membership>> {
    let server = membership(data_dir, reporter)?;
    if let (Some(Membership::Member(peers)), false) = (&server, force) {
        bail!(
            "this server is still a cluster member: {peers} would keep counting it towards quorum. First run `minik8s remove` on another server with this server's name, address or ID. If that is done or the other servers are gone, add --force"
        );
    }
    Ok(server)
}

/// The cluster membership of the server in a data directory.
pub enum Membership {
    /// The only server of its cluster, so uninstalling it removes the cluster.
    Alone,
    /// The cluster goes on without it: it was removed, or the cluster is in an external etcd.
    Removed,
    /// One of several members. Holds the names and addresses of the others.
    Member(String),
}

fn membership(data_dir: &Path, reporter: &Reporter) -> Result<Option<Membership>> {
    let dir: PathBuf = data_dir.join("store");
    if !store::store_exists(&dir) {
        return Ok(None);
    }
    match store::known_peers(&store::Config::new(&dir)) {
        Ok(None) => Ok(Some(Membership::Removed)),
        Ok(Some(peers)) if peers.is_empty() => Ok(Some(Membership::Alone)),
        Ok(Some(peers)) => {
            let names = peers.iter().map(|peer| format!("{} at {}", peer.name, peer.peer_urls.join(", ")));
            Ok(Some(Membership::Member(names.collect::<Vec<_>>().join("; "))))
        }
        Err(store::Error::InUse { .. }) => {
            bail!("the server in {} is running: stop it first, then uninstall it", data_dir.display())
        }
        Err(_) if store::external::is_external(&dir)? => {
            reporter
                .info("the cluster's data stays in the external etcd; only another server or a snapshot can run it");
            reporter.info("if another server still lists this one in `minik8s status`, run `minik8s remove` there");
            Ok(Some(Membership::Removed))
        }
        // A corrupt store can be uninstalled too, but its peers are unknown.
        Err(error) => Ok(Some(Membership::Member(format!("any other servers (cannot list them: {error})")))),
    }
}
