//! Validates the annotations that have a meaning on pods and pod templates.

use api::{
    json::str_field,
    meta,
    validation::field::{Errors, Path},
    well_known::{DELETION_COST_ANNOTATION, MIRROR_POD_ANNOTATION},
};
use serde_json::Value;

use super::profile_annotations::{self, APPARMOR_CONTAINER_PREFIX, annotations};
use crate::{object_meta, rules};

/// The predecessor of `spec.tolerations`. It has no effect.
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";

pub fn validate(errors: &mut Errors, path: &Path<'_>, pod: &Value) {
    profile_annotations::validate(errors, path, pod);
    if !errors.is_strict() {
        return;
    }
    if let Some(hash) = meta::annotation(pod, MIRROR_POD_ANNOTATION)
        && str_field(&pod["spec"], "nodeName").is_empty()
    {
        errors.invalid_str(&path.key(MIRROR_POD_ANNOTATION), hash, "a mirror pod needs `spec.nodeName`");
    }
    if let Some(cost) = meta::annotation(pod, DELETION_COST_ANNOTATION).filter(|cost| !is_deletion_cost(cost)) {
        errors.invalid_str(
            &path.key(DELETION_COST_ANNOTATION),
            cost,
            "must be a 32-bit integer without '+' or leading zeros",
        );
    }
    if let Some(text) = meta::annotation(pod, TOLERATIONS).filter(|text| !text.is_empty()) {
        let list_path = path.child(TOLERATIONS);
        if rules::check_as_field(errors, &list_path, "io.k8s.api.core.v1.PodSpec", "tolerations", text).is_none() {
            errors.invalid_str(path, TOLERATIONS, "must be a JSON list of tolerations");
        }
    }
}

/// Like [`validate`], and rejects changes to immutable annotations.
pub fn validate_update(errors: &mut Errors, new: &Value, old: &Value) {
    let path = Path::root("metadata.annotations");
    let changed = annotations(new).filter(|(key, value)| meta::annotation(old, key) != Some(*value));
    let removed = annotations(old).filter(|(key, _)| meta::annotation(new, key).is_none());
    for (key, _) in changed.chain(removed) {
        if key == MIRROR_POD_ANNOTATION || key.starts_with(APPARMOR_CONTAINER_PREFIX) {
            errors.forbidden(&path.key(key), "cannot be added, changed or removed");
        }
    }
    validate(errors, &path, new);
}

/// Validates the labels and annotations that a Binding has copied to a pod.
pub fn validate_binding(errors: &mut Errors, binding: &Value, new: &Value, old: &Value) {
    object_meta::labels(errors, &Path::root("metadata.labels"), &binding["metadata"]);
    if annotations(binding).next().is_some() {
        object_meta::annotations(errors, &Path::root("metadata.annotations"), &new["metadata"]);
        validate_update(errors, new, old);
    }
}

pub fn is_mirror(pod: &Value) -> bool {
    meta::annotation(pod, MIRROR_POD_ANNOTATION).is_some()
}

fn is_deletion_cost(text: &str) -> bool {
    text == "0" || !text.starts_with(['+', '0']) && text.parse::<i32>().is_ok()
}
