//! Restores volumes onto the nodes of a running cluster.

use anyhow::{Context, Result, ensure};
use api::{
    meta,
    validation::field::{items, str_field},
};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{
    Source,
    placement::{Placement, volume_on},
    print_restored, report,
};
use crate::{
    commands::backup::{
        manifest::{CLAIM, SavedVolume, VOLUME, is_reclaimed, local_handle, node_of, reference},
        node_client::NodeClient,
    },
    migration::cluster::{Cluster, status_of},
    util::admin_client::AdminClient,
};

pub struct Restorer {
    pub cluster: Cluster,
    pub(super) source: Source,
    pub placement: Placement,
}

impl Restorer {
    pub(super) async fn new(server: AdminClient, source: Source, mapping: Vec<(String, String)>) -> Result<Restorer> {
        let cluster = Cluster::connect(server).await?;
        let nodes = cluster.list(cluster.resource(&reference("Node", "", ""))?, "").await?;
        let placement = Placement::new(nodes, mapping)?;
        for old in placement.mapping.keys() {
            let is_known = placement.node(old).is_some() || source.manifest.volumes.iter().any(|it| it.node() == old);
            ensure!(is_known, "--map-node: neither the cluster nor the backup's volumes have a node {old}");
        }
        Ok(Restorer { cluster, source, placement })
    }

    /// Restores the data that existing volumes lack, and deletes the nodes that `--map-node` replaces.
    pub async fn restore_missing(&self) -> Result<()> {
        for old in self.placement.mapping.keys() {
            self.check_down(old).await?;
        }
        let mut errors = Vec::new();
        for saved in &self.source.manifest.volumes {
            errors
                .extend(self.restore_if_missing(saved).await.with_context(|| format!("cannot restore {saved}")).err());
        }
        report(&errors, "volumes")?;
        for old in self.placement.mapping.keys() {
            self.delete_node(old).await?;
        }
        Ok(())
    }

    /// Returns the PersistentVolume that a claim names. Creates it if it is missing.
    pub async fn volume_for(&self, claim: &Value, saved: &SavedVolume) -> Result<Value> {
        let name = str_field(&claim["spec"], "volumeName");
        if let Some(volume) = self.cluster.get(&reference(VOLUME, "", name)).await? {
            // Anybody who can create a claim can make it name the volume of another.
            let owner = &volume["spec"]["claimRef"];
            let is_own = owner["namespace"] == meta::namespace(claim) && owner["name"] == meta::name(claim);
            ensure!(is_own, "its volume {name} is not bound to it");
            return Ok(volume);
        }
        let volume = volume_on(self.placement.choose(saved.node())?, &saved.persistent_volume, name, Some(claim));
        // The name also selects a directory, which may have outlived another volume.
        let target = SavedVolume { persistent_volume: volume, ..saved.clone() };
        let is_foreign =
            name != meta::name(&saved.persistent_volume) && self.client(&target).has_volume(&target).await?;
        ensure!(!is_foreign, "it names the missing volume {name}, whose directory exists: delete the claim");
        ensure!(self.cluster.create(&target.persistent_volume).await?, "its volume {name} was created meanwhile");
        Ok(target.persistent_volume)
    }

    /// Writes saved data to `target`'s PersistentVolume. Returns `false` if that has data, which is kept.
    pub async fn fill(&self, target: &SavedVolume, overwrite: bool) -> Result<bool> {
        ensure!(local_handle(&target.persistent_volume).is_some(), "its volume is not of the local provisioner");
        let (client, node) = (self.client(target), target.node());
        let hint = || format!("join node {node}, or replace it with --volumes --map-node {node}=NODE");
        let exists = client.has_volume(target).await.map_err(|error| anyhow::anyhow!("{error:#}; {}", hint()))?;
        if exists && !(overwrite && target.path.is_some()) {
            return Ok(false);
        }
        client.restore(&self.source.reader, target, exists).await?;
        print_restored(target);
        Ok(true)
    }

    fn client<'a>(&'a self, volume: &'a SavedVolume) -> NodeClient<'a> {
        NodeClient { server: &self.cluster.admin, node: volume.node() }
    }

    async fn restore_if_missing(&self, saved: &SavedVolume) -> Result<()> {
        let claim = match saved.claim.as_str() {
            "" => None,
            name => self.cluster.get(&reference(CLAIM, &saved.namespace, name)).await?,
        };
        let current = match claim.filter(|claim| !str_field(&claim["spec"], "volumeName").is_empty()) {
            Some(claim) => Some(self.volume_for(&claim, saved).await?),
            None => self.cluster.get(&saved.persistent_volume).await?,
        };
        let Some(current) = current.filter(|volume| local_handle(volume).is_some() && !is_reclaimed(volume)) else {
            println!("{saved}: skipped, since the cluster no longer has its volume");
            return Ok(());
        };
        let moved = self.placement.mapped(node_of(&current));
        let moved = moved.map(|node| volume_on(node, &current, meta::name(&current), None));
        let target = SavedVolume { persistent_volume: moved.clone().unwrap_or(current), ..saved.clone() };
        if !self.fill(&target, false).await? {
            println!("{target}: kept the data on node {}", target.node());
        }
        match moved {
            Some(volume) => self.replace_volume(&volume).await,
            None => Ok(()),
        }
    }

    /// A volume's node affinity is immutable. Its claim is Lost for a moment, and then binds again.
    async fn replace_volume(&self, volume: &Value) -> Result<()> {
        let name = meta::name(volume);
        self.delete(&format!("persistentvolumes/{name}")).await?;
        ignore_not_found(self.cluster.merge_patch(volume, &json!({"metadata": {"finalizers": null}})).await)?;
        ensure!(self.cluster.create(volume).await?, "the volume {name} is still being deleted");
        Ok(())
    }

    /// A node that runs has newer data than the backup. Its Ready condition may be as old as the backup.
    async fn check_down(&self, node: &str) -> Result<()> {
        let path = format!("/api/v1/nodes/{node}/proxy/healthz");
        match self.cluster.admin.fetch(Method::GET, &path, &format!("check that node {node} is down")).await {
            Err(error) if status_of(&error) == Some(StatusCode::SERVICE_UNAVAILABLE) => Ok(()),
            Err(error) => ignore_not_found(Err(error)),
            Ok(_) => anyhow::bail!("--map-node: node {node} is running, and cannot be replaced: shut it down first"),
        }
    }

    /// Also deletes its pods at once, so that their controllers replace them.
    async fn delete_node(&self, node: &str) -> Result<()> {
        self.delete(&format!("nodes/{node}")).await?;
        let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}");
        let pods: Value = self.cluster.admin.request_json(Method::GET, &path, "list pods").await?;
        for pod in items(&pods, "items") {
            let (namespace, name) = (meta::namespace(pod), meta::name(pod));
            self.delete(&format!("namespaces/{namespace}/pods/{name}")).await?;
            if meta::controller(pod).is_none() {
                println!("pod {namespace}/{name} has no controller: restore it with --namespace {namespace}");
            }
        }
        println!("deleted node {node} and its pods");
        Ok(())
    }

    async fn delete(&self, object: &str) -> Result<()> {
        let path = format!("/api/v1/{object}?gracePeriodSeconds=0");
        ignore_not_found(self.cluster.admin.fetch(Method::DELETE, &path, &format!("delete {object}")).await.map(drop))
    }
}

fn ignore_not_found(result: Result<()>) -> Result<()> {
    result.or_else(|error| if status_of(&error) == Some(StatusCode::NOT_FOUND) { Ok(()) } else { Err(error) })
}
