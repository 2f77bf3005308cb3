//! Copies the workloads of another cluster into this one.

mod apply;
mod shared_hosts;

use std::collections::BTreeSet;

use admin_client::AdminClient;
use api::meta;
use reporting::{Context, Reporter, Result, ensure};

use super::{
    ObjectId, classes, clean,
    plan::{Options, Plan, Step, Target},
    served_kind,
    source::{self, Source},
};
use crate::cluster::Cluster;

/// An import that has read both clusters, and written nothing yet.
pub struct Import {
    pub plan: Plan,
    /// Why parts of the source could not be read.
    pub unread: Vec<String>,
    source: Cluster,
    target: Cluster,
}

impl Import {
    pub async fn prepare(source: AdminClient, target: AdminClient, options: &Options) -> Result<Import> {
        let source = Cluster::connect(source).await.context("source cluster")?;
        let target = Cluster::connect(target).await.context("target cluster")?;
        check_direction(&source, &target).await?;
        let Source { objects, unread } = Source::read(&source, &options.namespaces).await?;
        let mut plan = Plan::import(objects, options);
        plan.compare(observe(&target, &plan).await?);
        Ok(Import { plan, unread, source, target })
    }

    /// Returns the number of objects that failed. A rerun continues an interrupted import.
    pub async fn apply(&self, reporter: &Reporter) -> Result<usize> {
        shared_hosts::share(&self.source, &self.target, &self.plan, reporter).await?;
        apply::apply(&self.target, &self.writes(), reporter)
            .await
            .context("the import stopped; run it again to continue")
    }

    pub fn writes(&self) -> Vec<&Step> {
        self.plan.steps.iter().filter(|step| step.action.is_write()).collect()
    }
}

/// Keeps swapped flags or a stale KUBECONFIG from causing writes to the cluster that the user is leaving.
async fn check_direction(source: &Cluster, target: &Cluster) -> Result<()> {
    ensure!(
        target.get(&shared_hosts::built_in_class()).await?.is_some(),
        "the target at {} is not a minik8s cluster: select one with --data-dir, --name or --target-kubeconfig",
        target.admin.server()
    );
    let system = source::namespace("kube-system");
    // The source's user may have rights in some namespaces only.
    if let (Ok(Some(theirs)), Some(ours)) = (source.get(&system).await, target.get(&system).await?) {
        ensure!(
            meta::uid(&theirs) != meta::uid(&ours),
            "the source and the target are the same cluster: --kubeconfig must name the cluster to copy from"
        );
    }
    Ok(())
}

async fn observe(cluster: &Cluster, plan: &Plan) -> Result<Target> {
    let planned: BTreeSet<_> = plan.steps.iter().map(Step::version_kind).collect();
    let mut target = Target::default();
    for resource in &cluster.resources {
        let version_kind = (resource.api_version(), resource.kind.to_string());
        let is_class = classes::REFERENCES.iter().any(|(kind, _)| *kind == served_kind(resource));
        if planned.contains(&version_kind) || (is_class && resource.version == "v1") {
            let objects = cluster.list(resource, "").await?;
            target.objects.extend(objects.into_iter().map(|object| (ObjectId::of(&object), object)));
        }
        target.served.insert(version_kind);
    }
    if plan.steps.iter().any(|step| clean::node_ports(&step.object).next().is_some()) {
        target.port_users = cluster.port_users().await?;
    }
    Ok(target)
}
