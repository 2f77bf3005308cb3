//! Keeps a Job's rights from users and nodes that lack them.

use std::{collections::BTreeSet, sync::Arc};

use api::{conditions, json::push, well_known::UNSCHEDULABLE_TAINT};
use client::object;
use k8s_openapi::api::core::v1::Node;
use kinds::policy::helm_chart::{TRUSTED_NODE_LABEL, TRUSTED_NODE_LABELS, WRITER_NAMESPACE_ANNOTATION};
use serde_json::{Value, json};

use super::{Input, job, status::State};
use crate::framework::plan::ObjectRef;

/// The prefix of the taints that report a node's condition.
const CONDITION_TAINT_PREFIX: &str = "node.kubernetes.io/";

/// Returns the reason not to start a Job.
pub(super) fn failed_precondition(input: &Input) -> Option<State> {
    if let Some(ObjectRef { resource, name, .. }) = &input.name_conflict {
        let message = format!("{} {name} exists and does not belong to this HelmChart: delete it", resource.kind);
        return Some(State::Failed("NameConflict", message));
    }
    if let Some(name) = input.chart.service_account().filter(|_| input.is_account_missing) {
        let message = format!("spec.serviceAccountName: ServiceAccount {name:?} not found");
        return Some(State::Failed("InvalidSpec", message));
    }
    let message = format!(
        "{} was written by a user with fewer rights than Helm gets: delete it, or review it and remove its annotation \
         {WRITER_NAMESPACE_ANNOTATION}",
        untrusted_input(input)?
    );
    Some(State::Failed("UntrustedInput", message))
}

/// Names an input whose writer could gain rights through the Job.
fn untrusted_input(input: &Input) -> Option<String> {
    let chart = &input.chart;
    let is_untrusted = |writer_namespace: Option<&str>| {
        writer_namespace.is_some_and(|it| chart.service_account().is_none() || it != object::namespace(chart))
    };
    if is_untrusted(input.config_writer.as_deref()) {
        return Some(format!("HelmChartConfig {}", object::name(chart)));
    }
    let record =
        input.revisions.iter().find(|it| is_untrusted(object::annotation(*it, WRITER_NAMESPACE_ANNOTATION)))?;
    Some(format!("Secret {}/{}", object::namespace(record), object::name(record)))
}

/// Confines a pod to `trusted_nodes`, if there are any: its node can use its token, and a server has the cluster's keys
/// anyway. The pod tolerates the taints and the cordon that keep workloads off those nodes.
pub(super) fn keep_on_trusted_nodes(pod_spec: &mut Value, trusted_nodes: &[Arc<Node>]) {
    if trusted_nodes.is_empty() {
        return;
    }
    let term = |key: &str| json!({"matchExpressions": [{"key": key, "operator": "Exists"}]});
    pod_spec["affinity"] = json!({"nodeAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": TRUSTED_NODE_LABELS.map(term)},
        // A worker may have the label because the servers cannot pull the image.
        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": term(TRUSTED_NODE_LABEL)}],
    }});
    let taints = trusted_nodes.iter().filter_map(|node| node.spec.as_ref()?.taints.as_ref()).flatten();
    let keys: BTreeSet<&str> = taints.map(|taint| taint.key.as_str()).collect();
    for key in keys.into_iter().filter(|key| *key == UNSCHEDULABLE_TAINT || !key.starts_with(CONDITION_TAINT_PREFIX)) {
        push(pod_spec, "tolerations", json!({"key": key, "operator": "Exists"}));
    }
}

/// Explains why a confined pod cannot be scheduled, if no trusted node is Ready.
pub(super) fn no_ready_node(input: &Input) -> Option<String> {
    let is_confined = input.chart.service_account().is_none()
        && job::pods(input).any(|pod| pod.spec.as_ref().is_some_and(|spec| spec.affinity.is_some()));
    let has_ready_node = input.trusted_nodes.iter().any(|node| conditions::is_node_ready(node));
    if !is_confined || has_ready_node || job::scheduling_failure(input).is_none() {
        return None;
    }
    Some(format!(
        "No node that may run a cluster-admin Job is Ready: start a server's node, label a trusted node \
         {TRUSTED_NODE_LABEL}=true, or set spec.serviceAccountName"
    ))
}
