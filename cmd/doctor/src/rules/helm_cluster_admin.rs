//! A HelmChart runs Helm as cluster-admin where a namespace's users or a worker can interfere with it.

use api::well_known::CONTROL_PLANE_LABEL;
use kinds::policy::helm_chart;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let nodes = &index.cluster.nodes;
    let has_only_workers =
        !nodes.is_empty() && !nodes.iter().any(|node| node.metadata.labels.contains_key(CONTROL_PLANE_LABEL));
    for chart in index.cluster.others.live().filter(|object| object.id().group() == helm_chart::GROUP) {
        let is_managed = chart.metadata.finalizers.iter().any(|finalizer| finalizer == helm_chart::FINALIZER);
        if !is_managed || helm_chart::service_account(&chart.spec).is_some() {
            continue;
        }
        if chart.namespace() != "kube-system" {
            let problem = Problem::new(chart.id(), "Helm runs as cluster-admin for a HelmChart outside kube-system")
                .evidence("Earlier releases let the namespace's users write it: check its spec, config and values")
                .evidence("Set spec.serviceAccountName, or move it to kube-system");
            diagnosis.report(problem.warning().next_edit());
        }
        if has_only_workers {
            let problem = Problem::new(chart.id(), "The worker that runs Helm's Job can use its cluster-admin token")
                .evidence(&format!("Set spec.serviceAccountName, or label a trusted node {CONTROL_PLANE_LABEL}"));
            diagnosis.report(problem.warning().shared().next_edit());
        }
    }
}
