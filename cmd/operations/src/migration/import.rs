//! `minik8s import`: copies the workloads of another cluster into this one.

pub mod apply;
pub mod shared_hosts;

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use api::meta;

use super::{
    ObjectId, classes, clean,
    plan::{Plan, Step, Target},
    served_kind, source,
};
use crate::operations::cluster::Cluster;

/// Keeps swapped flags or a stale KUBECONFIG from causing writes to the cluster that the user is leaving.
pub async fn check_direction(source: &Cluster, target: &Cluster) -> Result<()> {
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

pub async fn observe(cluster: &Cluster, plan: &Plan) -> Result<Target> {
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
