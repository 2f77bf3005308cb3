//! `minik8s image import`: on every node through a server, or else into the local node's store.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use admin_client::AdminClient;
use anyhow::{Context, Result, ensure};
use api::util::hollow::HOLLOW_AGENT_LABEL;
use futures_util::{StreamExt, stream};
use image::{ClusterImport, ImageStore, Registries};
use machine::paths;
use reporting::one_line;
use reqwest::Method;
use serde_json::Value;

use super::{
    archive::Archive,
    import_records::ImportRecords,
    upload::{Upload, UploadError},
};
use crate::cli::{
    cluster_choice::{self, Effect, NoServer, Order, Selection},
    output::{self, errln, outln},
    terminal::terminal,
};

/// Uploads share the client's link, but nodes unpack in parallel.
const CONCURRENT_UPLOADS: usize = 8;
/// A server that has lost its quorum must not hold up a local import for long.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the names of the images. That of an image without one is empty.
pub async fn run(file: &Path, selection: &Selection<'_>, is_local: bool) -> Result<Vec<String>> {
    ensure!(!file.is_dir(), "{0} is a directory: tar -C {0} -c . | minik8s image import -", file.display());
    ensure!(
        paths::input(file).try_exists().unwrap_or(true),
        "{}: no such file. To import an image from Docker: docker save IMAGE | minik8s image import -",
        file.display()
    );
    let data_dir = &selection.local.data_dir();
    let import = Import { file: paths::input(file), data_dir };
    if is_local {
        output::note_one_node(data_dir);
        let names = import.locally(import.file).await?;
        return print_names(&names).map(|()| names);
    }
    let names_kubeconfig = selection.kubeconfig.is_some() || selection.context.is_some();
    let local_reason = match cluster_choice::choose(selection, Order::LocalOnly, Effect::Change) {
        Err(error) if error.is::<NoServer>() && !names_kubeconfig => {
            "to import on every node, run this on a server or set --kubeconfig".to_owned()
        }
        Err(error) => return Err(error),
        // The local node may belong to another cluster.
        Ok(client) if names_kubeconfig || !client.is_cluster_of(data_dir) => {
            return import.on_all_nodes(Cluster::connect(client).await?, None).await;
        }
        Ok(client) => match Cluster::connect(client).await {
            Ok(cluster) => {
                let local_node = node::registration::bootstrap::stored_node_name(data_dir)?;
                return import.on_all_nodes(cluster, local_node).await;
            }
            Err(error) => one_line(&error),
        },
    };
    let names = import.locally(import.file).await?;
    print_names(&names)?;
    errln!("imported on this node only: {local_reason}");
    Ok(names)
}

struct Cluster {
    client: AdminClient,
    nodes: Vec<String>,
}

impl Cluster {
    async fn connect(client: AdminClient) -> Result<Cluster> {
        let request = client.request(Method::GET, &format!("/api/v1/nodes?labelSelector=!{HOLLOW_AGENT_LABEL}"));
        let list = request.timeout(LIST_TIMEOUT).fetch("list the nodes").await?;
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
    async fn on_all_nodes(&self, cluster: Cluster, local_node: Option<String>) -> Result<Vec<String>> {
        let Cluster { client, nodes } = cluster;
        let context = || format!("import {}", self.file.display());
        let archive = Archive::read(self.file, self.data_dir).with_context(context)?;
        let records = ImportRecords::read(&client).await?;
        let generation = records.next_generation(jiff::Timestamp::now());
        let record = ClusterImport { digest: archive.digest.clone(), size: archive.size, generation };
        let mut outcomes: Outcomes = {
            let progress = terminal().progress("uploading and unpacking", archive.size * nodes.len() as u64);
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
                errln!("note: to use an import with the tag latest, a pod needs imagePullPolicy: IfNotPresent");
            }
            if outcomes.values().any(|outcome| matches!(outcome, Err(UploadError::Unreachable(_)))) {
                errln!("a node that was not reached fetches an image from the other nodes when a pod needs it");
            }
        }
        result.map(|()| common_names(&outcomes).unwrap_or_default())
    }

    /// Imports `content`, which is the file or a copy of it, and returns the names of its images.
    async fn locally(&self, content: &Path) -> Result<Vec<String>> {
        let has_image_store = super::has_image_store(self.data_dir)?;
        // Another user than root cannot set the owners of a layer's files, so cannot prepare a new directory.
        ensure!(
            node::preflight::is_root() || self.data_dir.exists(),
            "there is no cluster in {}: check --name or --data-dir; `minik8s dev ls` lists the clusters",
            self.data_dir.display()
        );
        if !has_image_store {
            errln!(
                "no node has run in {} yet; the images will be available to a node started with this --data-dir",
                self.data_dir.display()
            );
        }
        let (store, name) = (ImageStore::open(self.data_dir, Registries::default())?, self.file.display());
        let progress = terminal().progress("reading and unpacking", content.metadata().map_or(0, |meta| meta.len()));
        let images = store.import_with_progress(content, name.to_string(), Arc::clone(&progress.done)).await;
        Ok(images.with_context(|| format!("import {name}"))?.into_iter().map(|image| image.reference).collect())
    }
}

/// Prints the names and each node's outcome. A node that is down is only a warning.
fn report(outcomes: &Outcomes) -> Result<()> {
    if let Some(names) = common_names(outcomes) {
        print_names(&names)?;
    }
    for (node, outcome) in outcomes {
        errln!("node {node}: {}", outcome.as_ref().map_or_else(ToString::to_string, |_| "imported".to_owned()));
    }
    let imported = outcomes.values().flatten().count();
    let summary = format!("imported on {imported} of {} nodes", outcomes.len());
    ensure!(imported > 0 && !outcomes.values().any(|outcome| matches!(outcome, Err(UploadError::Failed(_)))), summary);
    if imported < outcomes.len() {
        errln!("warning: {summary}");
    }
    Ok(())
}

/// Fails if no image has a name. Garbage collection removes such images.
fn print_names(names: &[String]) -> Result<()> {
    const REMEDY: &str =
        "save it with a name, as in `docker save NAME:TAG` or `skopeo copy SOURCE oci-archive:FILE:NAME:TAG`";
    let named: Vec<&String> = names.iter().filter(|name| !name.is_empty()).collect();
    ensure!(!named.is_empty(), "the archive names no image: {REMEDY}");
    named.iter().for_each(|name| outln!("{name}"));
    if named.len() < names.len() {
        errln!("warning: an image in the archive has no name: {REMEDY}");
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
