//! Creates the Node, and applies the label flags to it.

use std::collections::BTreeMap;

use api::well_known::PREVIOUS_UID_ANNOTATION;
use client::{Client, Patch};
use host::paths::Paths;
use k8s_openapi::{
    api::core::v1::{Node, NodeSpec, NodeStatus},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use super::NodeProperties;
use crate::registration::labels;

/// For the doctor.
const SECCOMP_DEFAULT_ANNOTATION: &str = "minik8s.io/seccomp-default";
/// The kubelet always sets this, so clients assume that a Node has annotations. Flannel panics if it has none.
const ATTACH_DETACH_ANNOTATION: &str = "volumes.kubernetes.io/controller-managed-attach-detach";

/// Creates the Node, or syncs an existing one's labels with the flags. Taints are set only on creation; afterwards they
/// belong to the administrator.
pub async fn register(client: &Client, properties: &NodeProperties, status: &NodeStatus) -> Result<(), client::Error> {
    let annotations = BTreeMap::from([
        (ATTACH_DETACH_ANNOTATION.to_owned(), "true".to_owned()),
        (SECCOMP_DEFAULT_ANNOTATION.to_owned(), properties.seccomp_default.to_string()),
    ]);
    let previous_uid = properties.previous_uid.clone().map(|uid| (PREVIOUS_UID_ANNOTATION.to_owned(), uid));
    let node = Node {
        metadata: ObjectMeta {
            name: Some(properties.name.clone()),
            labels: Some(properties.labels.clone()),
            annotations: Some(annotations.clone().into_iter().chain(previous_uid).collect()),
            ..ObjectMeta::default()
        },
        spec: Some(NodeSpec {
            taints: (!properties.taints.is_empty()).then(|| properties.taints.clone()),
            ..NodeSpec::default()
        }),
        status: Some(status.clone()),
    };
    match client.create(&node).await {
        Ok(_) => Ok(()),
        Err(error) if error.is_already_exists() => {
            properties.flags.taint_warnings(&properties.name).iter().for_each(|advice| tracing::warn!("{advice}"));
            let mut labels = serde_json::json!(properties.labels);
            for stale in properties.flags.stale_labels() {
                labels[stale] = serde_json::Value::Null;
            }
            let patch = Patch::Merge(serde_json::json!({"metadata": {"labels": labels, "annotations": annotations}}));
            client.patch::<Node>("", &properties.name, &patch).await.map(drop)
        }
        Err(error) => Err(error),
    }
}

/// Persists the flags once they are applied to the Node.
pub(super) fn save_flags(properties: &mut NodeProperties) {
    let flags = &mut properties.flags;
    if flags.previous.as_ref() == Some(&flags.current) {
        return;
    }
    if let Err(error) = labels::save(&Paths::new(&properties.data_dir).agent_dir(), &flags.current) {
        tracing::warn!(%error, "failed to persist the node's label flags");
    }
    flags.previous = Some(flags.current.clone());
}
