//! Validates the alpha annotations of a Node, whose values are JSON. As in Kubernetes, the scheduler ignores them.

use api::{
    json::{is_true, items},
    meta, schema,
    validation::field::{Errors, Path},
    well_known::PREFER_AVOID_PODS_ANNOTATION,
};
use serde_json::{Value, json};

use crate::rules;

const TAINTS: &str = "scheduler.alpha.kubernetes.io/taints";

pub fn validate(errors: &mut Errors, node: &Value) {
    let path = Path::root("metadata.annotations");
    let annotation = |key| meta::annotation(node, key).filter(|text| !text.is_empty());
    if let Some(text) = annotation(TAINTS)
        && rules::check_as_field(errors, &path.child(TAINTS), "io.k8s.api.core.v1.NodeSpec", "taints", text).is_none()
    {
        errors.invalid_str(&path, TAINTS, "must be a JSON list of taints");
    }
    let Some(text) = annotation(PREFER_AVOID_PODS_ANNOTATION) else { return };
    // The capitalized paths are Kubernetes' spelling.
    let Some(avoided) = decode_avoided_pods(text) else {
        return errors.invalid_str(
            &path.child("AvoidPods"),
            PREFER_AVOID_PODS_ANNOTATION,
            "must be an AvoidPods object in JSON",
        );
    };
    let list_path = path.child(PREFER_AVOID_PODS_ANNOTATION);
    for (index, entry) in items(&avoided, "preferAvoidPods").iter().enumerate() {
        let path = list_path.index(index);
        match entry["podSignature"].get("podController") {
            None => errors.required(&path.child("PodSignature"), ""),
            Some(owner) if is_true(owner, "controller") => {}
            Some(_) => {
                errors.invalid(&path.child("PodSignature.PodController.Controller"), &false.into(), "must be true")
            }
        }
    }
}

fn decode_avoided_pods(text: &str) -> Option<Value> {
    let mut avoided = serde_json::from_str::<Option<Value>>(text).ok()?.unwrap_or_else(|| json!({}));
    rules::decode(schema::message("io.k8s.api.core.v1.AvoidPods")?, &mut avoided).ok()?;
    Some(avoided)
}
