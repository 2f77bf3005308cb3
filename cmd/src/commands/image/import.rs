//! `minik8s image import`: on every node through a server, or else into the local node's store.

use std::{
    collections::BTreeMap,
    fs::File,
    io::ErrorKind,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use api::util::hollow::HOLLOW_AGENT_LABEL;
use futures_util::{StreamExt, stream};
use node::image::{ClusterImport, ImageStore, Registries};
use reqwest::Method;
use serde_json::Value;
use utils::text::escape;

use super::{
    archive::Archive,
    import_records::ImportRecords,
    upload::{Upload, UploadError},
};
use crate::{
    admin_client,
    admin_client::AdminClient,
    cli::flags::{LocalCluster, UserCluster},
    machine::{paths, user::is_rootless},
    reporting::{one_line::one_line, progress::Progress},
};

/// Uploads share the client's link, but nodes unpack in parallel.
const CONCURRENT_UPLOADS: usize = 8;
/// A server that has lost its quorum must not hold up a local import for long.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);

/// Where the flags say to import.
#[derive(PartialEq)]
pub enum Target {
    Kubeconfig(PathBuf),
    LocalNode,
    /// The cluster of `--data-dir` or `--name`.
    SelectedCluster,
    DefaultCluster,
}

pub async fn run(file: &Path, data_dir: &Path, target: Target) -> Result<()> {
    ensure!(!file.is_dir(), "{0} is a directory: tar -C {0} -c . | minik8s image import -", file.display());
    ensure!(
        paths::input(file).try_exists().unwrap_or(true),
        "{}: no such file. To import an image from Docker: docker save IMAGE | minik8s image import -",
        file.display()
    );
    let import = Import { file: paths::input(file), data_dir };
    if let Target::Kubeconfig(kubeconfig) = &target {
        // The local node may belong to another cluster.
        return import.on_all_nodes(Cluster::open(kubeconfig).await?, None).await;
    }
    let kubeconfig = data_dir.join("kubeconfig.yaml");
    let is_denied = File::open(&kubeconfig).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    if is_denied && target != Target::LocalNode {
        let client = if target == Target::DefaultCluster { local_kubectl_client() } else { None };
        let client = client.with_context(|| {
            format!("cannot read {}: permission denied. Run this as root, or set --kubeconfig", data_dir.display())
        })?;
        return import.through_kubectl(client).await;
    }
    if target == Target::DefaultCluster
        && is_rootless()
        && (std::env::var_os("KUBECONFIG").is_some() || !data_dir.exists())
        && let Some(client) = local_kubectl_client().filter(|client| !client.is_cluster_of(data_dir))
    {
        return import.through_kubectl(client).await;
    }
    let local_reason = if target == Target::LocalNode {
        None
    } else if !kubeconfig.exists() {
        Some("to import on every node, run this on a server or set --kubeconfig".to_owned())
    } else {
        match Cluster::open(&kubeconfig).await {
            Ok(cluster) => {
                let local_node = node::registration::bootstrap::stored_node_name(data_dir)?;
                return import.on_all_nodes(cluster, local_node).await;
            }
            Err(error) => Some(one_line(&error)),
        }
    };
    print_names(&import.locally(import.file).await?)?;
    if let Some(reason) = local_reason {
        eprintln!("imported on this node only: {reason}");
    }
    Ok(())
}

/// Returns kubectl's client if its server has a local address. kubectl may point to an unrelated, remote cluster.
fn local_kubectl_client() -> Option<AdminClient> {
    let flags = UserCluster { cluster: LocalCluster::default(), kubeconfig: None, context: None };
    AdminClient::for_user(&flags).ok().filter(|client| is_on_this_machine(client.server()))
}

fn is_on_this_machine(server: &str) -> bool {
    let Ok(url) = reqwest::Url::parse(server) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(utils::host_address::is_assigned)
}

struct Cluster {
    client: AdminClient,
    nodes: Vec<String>,
}

impl Cluster {
    async fn open(kubeconfig: &Path) -> Result<Cluster> {
        Cluster::connect(admin_client::open(kubeconfig)?).await
    }

    async fn connect(client: AdminClient) -> Result<Cluster> {
        let request = client.request(Method::GET, &format!("/api/v1/nodes?labelSelector=!{HOLLOW_AGENT_LABEL}"));
        let list = client.send(request.timeout(LIST_TIMEOUT), "list the nodes").await?;
        let list: Value = serde_json::from_slice(&list).context("cannot list the nodes")?;
        let items = list["items"].as_array().into_iter().flatten();
        let nodes: Vec<String> = items.map(|node| api::meta::name(node).to_owned()).collect();
        ensure!(!nodes.is_empty(), "the cluster at {} has no nodes", client.server());
        Ok(Cluster { client, nodes })
    }
}

/// The imported names or the error, by node.
type Outcomes = BTreeMap<String, Result<Vec<String>, UploadError>>;

struct Import<'a> {
    file: &'a Path,
    data_dir: &'a Path,
}

impl Import<'_> {
    async fn through_kubectl(&self, client: AdminClient) -> Result<()> {
        eprintln!("importing through {}, the server of kubectl's current context", client.server());
        self.on_all_nodes(Cluster::connect(client).await?, None).await
    }

    async fn on_all_nodes(&self, cluster: Cluster, local_node: Option<String>) -> Result<()> {
        let Cluster { client, nodes } = cluster;
        let context = || format!("import {}", self.file.display());
        let archive = Archive::read(self.file, self.data_dir).with_context(context)?;
        let records = ImportRecords::read(&client).await?;
        let generation = records.next_generation(jiff::Timestamp::now());
        let record = ClusterImport { digest: archive.digest.clone(), size: archive.size, generation };
        let mut outcomes: Outcomes = {
            let progress = Progress::start("uploading and unpacking", archive.size * nodes.len() as u64);
            let upload = &Upload { client: &client, archive: &archive.path(), record: &record, progress };
            let uploads = nodes.into_iter().map(|node| async move { (node.clone(), upload.to_node(&node).await) });
            stream::iter(uploads).buffer_unordered(CONCURRENT_UPLOADS).collect().await
        };
        let uploaded = common_names(&outcomes);
        // The local node needs no running agent.
        if let Some(node) = local_node.filter(|node| !matches!(outcomes.get(node), Some(Ok(_)))) {
            let result = self.locally(&archive.path()).await;
            outcomes.insert(node, result.map_err(|error| UploadError::Failed(one_line(&error))));
        }
        let result = report(&outcomes).with_context(context);
        if let Some(names) = uploaded {
            records.write(&client, &names, &record).await?;
            if names.iter().any(|name| name.ends_with(":latest")) {
                eprintln!("note: to use an import with the tag latest, a pod needs imagePullPolicy: IfNotPresent");
            }
            if outcomes.values().any(|outcome| matches!(outcome, Err(UploadError::Unreachable(_)))) {
                eprintln!("a node that was not reached fetches an image from the other nodes when a pod needs it");
            }
        }
        result
    }

    /// Imports `content`, which is the file or a copy of it, and returns the names of its images.
    async fn locally(&self, content: &Path) -> Result<Vec<String>> {
        if !super::has_image_store(self.data_dir)? {
            eprintln!(
                "no node has run in {} yet; the images will be available to a node started with this --data-dir",
                self.data_dir.display()
            );
        }
        let (store, name) = (ImageStore::open(self.data_dir, Registries::default())?, self.file.display());
        let progress = Progress::start("reading and unpacking", content.metadata().map_or(0, |meta| meta.len()));
        let images = store.import_with_progress(content, name.to_string(), Arc::clone(&progress.done)).await;
        Ok(images.with_context(|| format!("import {name}"))?.into_iter().map(|image| image.reference).collect())
    }
}

/// Prints the names and each node's outcome. A node that is down or of an earlier release is only a warning.
fn report(outcomes: &Outcomes) -> Result<()> {
    if let Some(names) = common_names(outcomes) {
        print_names(&names)?;
    }
    for (node, outcome) in outcomes {
        eprintln!("node {node}: {}", outcome.as_ref().map_or_else(ToString::to_string, |_| "imported".to_owned()));
    }
    let imported = outcomes.values().flatten().count();
    let summary = format!("imported on {imported} of {} nodes", outcomes.len());
    ensure!(imported > 0 && !outcomes.values().any(|outcome| matches!(outcome, Err(UploadError::Failed(_)))), summary);
    if imported < outcomes.len() {
        eprintln!("warning: {summary}");
    }
    Ok(())
}

/// Fails if no image has a name. Garbage collection removes such images.
fn print_names(names: &[String]) -> Result<()> {
    const REMEDY: &str =
        "save it with a name, as in `docker save NAME:TAG` or `skopeo copy SOURCE oci-archive:FILE:NAME:TAG`";
    let named: Vec<&String> = names.iter().filter(|name| !name.is_empty()).collect();
    ensure!(!named.is_empty(), "the archive names no image: {REMEDY}");
    named.iter().for_each(|name| println!("{}", escape(name)));
    if named.len() < names.len() {
        eprintln!("warning: an image in the archive has no name: {REMEDY}");
    }
    Ok(())
}

/// Returns the names that all successful nodes report, so that one node cannot add a name. `None` if there is no such
/// node.
fn common_names(outcomes: &Outcomes) -> Option<Vec<String>> {
    let mut names = outcomes.values().flatten().next()?.clone();
    names.retain(|name| outcomes.values().flatten().all(|reported| reported.contains(name)));
    Some(names)
}
