//! What admission and the Helm controller both know about a k3s `HelmChart`: its Job's identity and inputs.

use std::collections::BTreeSet;

use api::{
    json::{items, non_empty_str},
    well_known::CONTROL_PLANE_LABEL,
};
use serde_json::Value;

pub const GROUP: &str = "helm.cattle.io";
pub const CHARTS: &str = "helmcharts";
pub const CONFIGS: &str = "helmchartconfigs";

/// On each HelmChart that the built-in controller installs.
pub const FINALIZER: &str = "minik8s.io/helm-uninstall";

/// Precedes a HelmChart's name in the names of the ServiceAccount and the input Secret that are created for its Job.
pub const JOB_OBJECT_PREFIX: &str = "helm-job-";

/// On a release Secret or HelmChartConfig whose writer was trusted with no more than the namespace in the value.
/// Admission sets it, and the controller gives such an object only to a Job that runs as a ServiceAccount there.
pub const WRITER_NAMESPACE_ANNOTATION: &str = "minik8s.io/helm-writer-namespace";

/// Lets a worker run cluster-admin Jobs. NodeRestriction keeps a node from setting it.
pub const TRUSTED_NODE_LABEL: &str = "node-restriction.kubernetes.io/helm-cluster-admin";

/// A node with one of these labels may run cluster-admin Jobs.
pub const TRUSTED_NODE_LABELS: [&str; 2] = [CONTROL_PLANE_LABEL, TRUSTED_NODE_LABEL];

/// A referenced object in the HelmChart's namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Secret(String),
    ConfigMap(String),
}

/// Returns the ServiceAccount that Helm runs as. Without one, it runs as cluster-admin.
pub fn service_account(spec: &Value) -> Option<&str> {
    non_empty_str(spec, "serviceAccountName")
}

/// Returns the name of the ClusterRoleBinding that makes a HelmChart's Job cluster-admin.
pub fn binding_name(namespace: &str, name: &str) -> String {
    format!("minik8s:helm:{namespace}:{name}")
}

/// Returns the objects that the specs of a HelmChart and its HelmChartConfig refer to.
pub fn references(spec: &Value, config: &Value) -> BTreeSet<Source> {
    let name = |reference: &Value| non_empty_str(reference, "name").map(str::to_owned);
    let values = items(spec, "valuesSecrets").iter().chain(items(config, "valuesSecrets"));
    let secrets = values.chain([&spec["authSecret"], &spec["dockerRegistrySecret"]]).filter_map(name);
    secrets.map(Source::Secret).chain(name(&spec["repoCAConfigMap"]).map(Source::ConfigMap)).collect()
}
