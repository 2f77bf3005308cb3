//! Copies the data of claims into local volumes, before the import creates any object.
//!
//! [`copy`] checks that the source can run a reader pod, stops the workloads that use the claims, and waits for their
//! pods. For each claim, it creates a PersistentVolume, sends the files to its node as a restore does, and has the node
//! compare its copy with a second read of the source.
//!
//! - [`plan`]: what is copied, and to which node; `workloads`: what uses a claim, and how it is stopped
//! - [`stop`]: stops and starts the source's workloads
//! - `reader_pod`, `exec`, `tar_stream`: read a claim through a pod; `directory`: or from this machine's disk
//!
//! Invariant: the source loses nothing but reader pods, and a claim is created only after its copy is verified. After
//! an interruption, the source's workloads stay stopped, and the target has volumes without claims. The next run
//! compares those again, since the source may have run in between.

pub(super) mod directory;
mod exec;
pub mod plan;
mod reader_pod;
pub mod stop;
mod tar_stream;
#[cfg(test)]
mod tests;
pub(crate) mod workloads;

use std::{collections::BTreeSet, io, path::PathBuf, sync::Arc, time::Instant};

use api::meta;
use files::{Visitor, walk::read_tree};
use reporting::{Context, Reporter, Result, bail};
use serde_json::{Value, json};
use utils::text::size;
use volume_protocol::{Request, Summary};

pub use self::reader_pod::DEFAULT_IMAGE;
use self::{
    plan::{VERIFIED_ANNOTATION, VolumeCopy, VolumePlan},
    reader_pod::ReaderPod,
};
use crate::{
    backup::{entries::Counted, manifest::SavedVolume},
    cluster::Cluster,
    local_volume::node_of,
    node_client::NodeClient,
};

/// Without `source`, every copy has a directory on this machine.
pub async fn copy(source: Option<&Cluster>, target: &Cluster, plan: &VolumePlan, reporter: &Reporter) -> Result<()> {
    check_nodes(target, plan).await?;
    match source {
        Some(source) => copy_from_cluster(source, target, plan, reporter).await?,
        None => copy_from_directories(target, plan, reporter).await?,
    }
    for copy in &plan.copies {
        set_verified(target, copy, "true".into()).await?;
    }
    Ok(())
}

async fn copy_from_cluster(source: &Cluster, target: &Cluster, plan: &VolumePlan, reporter: &Reporter) -> Result<()> {
    for namespace in plan.namespaces() {
        reader_pod::remove_all(source, namespace).await?;
        reader_pod::try_in(source, namespace, &plan.image, reporter).await?;
    }
    let stopped = stop::stop(source, plan, reporter).await?;
    for copy in &plan.copies {
        copy_through_pod(source, target, copy, &plan.image, reporter).await.with_context(|| failed(copy))?;
    }
    stop::check_still_stopped(source, plan, &stopped).await
}

async fn copy_from_directories(target: &Cluster, plan: &VolumePlan, reporter: &Reporter) -> Result<()> {
    for copy in &plan.copies {
        copy_directory(target, copy, reporter).await.with_context(|| failed(copy))?;
    }
    plan.copies.iter().flat_map(|copy| &copy.directory).try_for_each(|dir| directory::check_unused(dir))
}

fn failed(copy: &VolumeCopy) -> String {
    format!("cannot copy claim {}/{}", copy.claim.namespace, copy.claim.name)
}

async fn set_verified(target: &Cluster, copy: &VolumeCopy, value: Value) -> Result<()> {
    target.merge_patch(&copy.volume, &json!({"metadata": {"annotations": {VERIFIED_ANNOTATION: value}}})).await
}

async fn check_nodes(target: &Cluster, plan: &VolumePlan) -> Result<()> {
    for node in BTreeSet::from_iter(plan.copies.iter().map(|copy| node_of(&copy.volume))) {
        let version = NodeClient { server: &target.admin, node }.version().await;
        version.with_context(|| format!("cannot send volumes to node {node}"))?;
    }
    Ok(())
}

async fn copy_through_pod(
    source: &Cluster,
    target: &Cluster,
    copy: &VolumeCopy,
    image: &str,
    reporter: &Reporter,
) -> Result<()> {
    let pod = ReaderPod::start(source, &copy.claim.namespace, Some(copy), image, reporter).await?;
    let copied = async { fill(target, copy, &Files::InPod(&pod), pod.used_bytes().await?, reporter).await }.await;
    let removed = pod.remove().await;
    copied.and(removed)
}

async fn copy_directory(target: &Cluster, copy: &VolumeCopy, reporter: &Reporter) -> Result<()> {
    let dir = copy.directory.clone().context("its volume is not a directory")?;
    let files = Files::InDirectory(dir.clone());
    let bytes = reporter.blocking(move |_| directory::data_bytes(&dir)).await?;
    fill(target, copy, &files, bytes, reporter).await
}

async fn fill(target: &Cluster, copy: &VolumeCopy, files: &Files<'_>, bytes: u64, reporter: &Reporter) -> Result<()> {
    let started = Instant::now();
    let volume = SavedVolume {
        namespace: copy.claim.namespace.clone(),
        claim: copy.claim.name.clone(),
        bytes,
        persistent_volume: copy.volume.clone(),
        ..SavedVolume::default()
    };
    if meta::uid(&copy.volume).is_empty() {
        target.create(&copy.volume).await?;
    } else {
        set_verified(target, copy, Value::Null).await?;
    }
    let transfer = Transfer { client: NodeClient { server: &target.admin, node: volume.node() }, files, reporter };
    let exists = transfer.client.status(&volume).await?.exists;
    if exists {
        let Some(difference) = transfer.verify(&volume).await? else {
            reporter.info(format!("{volume}: verified the earlier copy on node {}", volume.node()));
            return Ok(());
        };
        reporter.info(format!("{volume}: copying again, since the source has changed: {difference}"));
    }
    let summary = transfer.send("copying", &volume, Request::Restore(volume.restore_request(exists))).await?;
    if let Some(dir) = summary.replaced {
        reporter.info(format!("{volume}: the earlier copy is in {dir} on node {}: delete it", volume.node()));
    }
    if let Some(difference) = transfer.verify(&volume).await? {
        bail!("verification failed: {difference}. Stop whatever still writes to the source's volume");
    }
    let seconds = started.elapsed().as_secs();
    reporter.info(format!("{volume}: copied {} to node {} and verified it in {seconds} s", size(bytes), volume.node()));
    if bytes > volume.capacity_bytes() {
        reporter.warning(format!("{volume} holds more than it requests: raise its spec.resources.requests.storage"));
    }
    Ok(())
}

enum Files<'a> {
    InPod(&'a ReaderPod<'a>),
    InDirectory(PathBuf),
}

/// Blocks.
type ReadFiles = Box<dyn FnOnce(&mut Visitor<'_>) -> io::Result<()> + Send>;

impl Files<'_> {
    async fn open(&self) -> Result<ReadFiles> {
        Ok(match self {
            Files::InPod(pod) => {
                let mut archive = pod.archive().await?;
                Box::new(move |visit| tar_stream::read(&mut archive, visit))
            }
            Files::InDirectory(dir) => {
                let dir = dir.clone();
                Box::new(move |visit| read_tree(&dir, visit))
            }
        })
    }
}

struct Transfer<'a> {
    client: NodeClient<'a>,
    files: &'a Files<'a>,
    reporter: &'a Reporter,
}

impl Transfer<'_> {
    /// Returns the first difference between the node's copy and the source.
    async fn verify(&self, volume: &SavedVolume) -> Result<Option<String>> {
        Ok(self.send("verifying", volume, Request::Compare { handle: volume.id().handle }).await?.difference)
    }

    async fn send(&self, step: &str, volume: &SavedVolume, request: Request) -> Result<Summary> {
        let progress = self.reporter.progress(&format!("{step} {volume}"), volume.bytes);
        let read_files = self.files.open().await?;
        let done = Arc::clone(&progress.done);
        let produce = move |visit: &mut Visitor<'_>| {
            read_files(&mut |entry, content| visit(entry, &mut Counted { content, progress: &done }))
        };
        self.client.upload(request, produce).await
    }
}
