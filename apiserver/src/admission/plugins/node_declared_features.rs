//! The NodeDeclaredFeatureValidator admission plugin: rejects a resize that the pod's node does not support.

use api::{
    json::{items, str_field},
    meta,
    pod::is_sidecar,
    scheduling::declared_features::{self, INIT_CONTAINER_RESIZE, POD_LEVEL_RESIZE},
};
use kinds::status::Status;
use serde_json::Value;

use super::pod_resize::node_of_resized_pod;
use crate::{admission::context::AdmissionContext, registry::change::Change};

pub fn run(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let Some(node) = node_of_resized_pod(change)? else { return Ok(()) };
    let missing = missing_features(&change.old["spec"], &change.new["spec"], &node["status"]).join(", ");
    if missing.is_empty() {
        return Ok(());
    }
    let node = meta::name(&node);
    let message = format!("pod update requires features {missing} which are not available on node {node:?}");
    Err(Status::forbidden(change.kind, meta::name(&change.new), &message))
}

/// Lists the features that the change from one pod spec to another requires, and that the node lacks.
fn missing_features(old: &Value, new: &Value, node_status: &Value) -> Vec<&'static str> {
    let mut required = Vec::new();
    if old["resources"] != new["resources"] {
        required.push(POD_LEVEL_RESIZE);
    }
    let mut pairs = items(old, "initContainers").iter().zip(items(new, "initContainers"));
    if pairs.any(|(old, new)| !is_sidecar(old["restartPolicy"].as_str()) && old["resources"] != new["resources"]) {
        required.push(INIT_CONTAINER_RESIZE);
    }
    let declared = items(node_status, "declaredFeatures").iter().filter_map(Value::as_str);
    let features = declared_features::of_node(declared, str_field(&node_status["nodeInfo"], "containerRuntimeVersion"));
    required.retain(|feature| !features.contains(feature));
    required
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn resizing_the_pod_or_an_init_container_needs_a_feature() {
        let missing = |restart_policy: Option<&str>, node_status: Value| {
            let spec = |cpu: &str| {
                let cpu = json!({"requests": {"cpu": cpu}});
                json!({"resources": cpu, "initContainers": [{"restartPolicy": restart_policy, "resources": cpu}]})
            };
            missing_features(&spec("1"), &spec("2"), &node_status)
        };
        assert_eq!(missing(None, json!({})), [POD_LEVEL_RESIZE, INIT_CONTAINER_RESIZE]);
        assert_eq!(missing(Some("Always"), json!({})), [POD_LEVEL_RESIZE]);
        assert_eq!(missing(None, json!({"declaredFeatures": [POD_LEVEL_RESIZE]})), [INIT_CONTAINER_RESIZE]);
        assert!(missing(None, json!({"nodeInfo": {"containerRuntimeVersion": "minik8s://0.1.0"}})).is_empty());
    }
}
