//! A HelmChart runs Helm as cluster-admin where a namespace's users or a worker can interfere with it.

use kinds::policy::helm_chart::{self, TRUSTED_NODE_LABEL, TRUSTED_NODE_LABELS};

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let nodes = &index.cluster.nodes;
    let has_trusted_node =
        nodes.iter().any(|node| TRUSTED_NODE_LABELS.iter().any(|key| node.metadata.labels.contains_key(*key)));
    for chart in index.cluster.others.live().filter(|object| object.id().group() == helm_chart::GROUP) {
        let is_managed = chart.metadata.finalizers.iter().any(|finalizer| finalizer == helm_chart::FINALIZER);
        if !is_managed || helm_chart::service_account(&chart.spec).is_some() {
            continue;
        }
        if chart.namespace() != "kube-system" {
            let problem = Problem::new(chart.id(), "Helm runs as cluster-admin for a HelmChart outside kube-system")
                .evidence("The namespace's users may have written it: check its spec, config and values")
                .evidence("Set spec.serviceAccountName, or move it to kube-system");
            diagnosis.report(problem.warning().next_edit());
        }
        if !nodes.is_empty() && !has_trusted_node {
            let problem = Problem::new(chart.id(), "The worker that runs Helm's Job can use its cluster-admin token")
                .evidence(&format!("Set spec.serviceAccountName, or label a trusted node {TRUSTED_NODE_LABEL}=true"));
            diagnosis.report(problem.warning().shared().next_edit());
        }
    }
}
