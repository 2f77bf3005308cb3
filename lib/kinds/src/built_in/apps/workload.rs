//! Defaulting and validation shared by the workload kinds, which create pods from a template.

use api::{
    json::{int, str_field},
    meta::{self, selector::Selector},
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use serde_json::Value;

use crate::{built_in::core::pod, rules};

/// Applies the pod template's defaults.
pub fn default(object: &mut Value) {
    if let Some(pod_spec) = object.pointer_mut("/spec/template/spec") {
        pod::defaults::template(pod_spec);
    }
}

/// Parses the pod selector. Returns `None` if it is invalid.
pub fn selector(spec: &Value) -> Option<Selector> {
    const TYPE: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.LabelSelector";
    let raw = spec.get("selector").unwrap_or(&Value::Null);
    Selector::from_json(raw).ok().filter(|_| raw.is_null() || rules::is_valid_for(TYPE, raw))
}

/// Runs [`validate`] if the selector is valid, and reports the selector otherwise.
pub fn validate_with_selector(errors: &mut Errors, object: &Value, selector: Option<Selector>) {
    if selector.is_some() {
        return validate(errors, object, selector);
    }
    let path = Path::root("spec");
    errors.invalid(&path.child("selector"), &object["spec"]["selector"], "invalid label selector");
    errors.nested_errors(&path.child("template"), NestedErrors::Suppress);
}

/// Validates the template of long-running pods against the selector.
pub fn validate(errors: &mut Errors, object: &Value, selector: Option<Selector>) {
    let path = Path::root("spec");
    let field_path = path.child("template");
    let Some(template) = object.pointer("/spec/template") else { return };
    self::validate_template(errors, &field_path, template, selector);
    validate_long_running(errors, &template["spec"]);
}

/// Rejects the settings under which the template's pods would end.
pub fn validate_long_running(errors: &mut Errors, pod: &Value) {
    let field_path = Path::root("spec.template.spec");
    match str_field(pod, "restartPolicy") {
        "" | "Always" => {}
        policy => errors.not_supported(&field_path.child("restartPolicy"), policy, &["Always"]),
    }
    if pod.get("activeDeadlineSeconds").is_some() {
        errors.forbidden(
            &field_path.child("activeDeadlineSeconds"),
            "activeDeadlineSeconds is not supported for replicated pods",
        );
    }
}

/// Validates a template and that the selector matches it. Otherwise the controller would create pods forever.
pub fn validate_template(errors: &mut Errors, field_path: &Path<'_>, template: &Value, selector: Option<Selector>) {
    if let Some(selector) = selector
        && !selector.is_everything()
        && !selector.matches_object(template)
    {
        let labels = meta::labels(template).cloned().map_or(Value::Null, Value::Object);
        let field_path = field_path.child("metadata");
        errors.invalid(&field_path.child("labels"), &labels, "`selector` does not match template `labels`");
    }
    pod::validate::template(errors, field_path, template);
}

/// Reads an integer, or the number in a percentage: 25 for `25%`. Returns 0 if it is neither.
pub fn int_or_percent(value: &Value, key: &str) -> i64 {
    match value.get(key) {
        Some(Value::String(text)) => {
            text.strip_suffix('%').filter(|_| !text.starts_with(['-', '+'])).unwrap_or(text).parse().unwrap_or_default()
        }
        number => number.and_then(Value::as_i64).unwrap_or_default(),
    }
}

/// Returns warnings for a new or changed template, and for a name that is unsuitable for pods.
pub fn warnings(object: &Value, old: Option<&Value>) -> Vec<String> {
    warnings_at("spec.template", object, old)
}

/// Like [`warnings`], for a template at another path.
pub fn warnings_at(template_path: &str, object: &Value, old: Option<&Value>) -> Vec<String> {
    let pointer = format!("/{}", template_path.replace('.', "/"));
    let template = object.pointer(&pointer).unwrap_or(&Value::Null);
    if old.is_some_and(|old| old.pointer(&pointer) == Some(template)) {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    let messages = names::dns1123_label(meta::name(object));
    if old.is_none() && !meta::name(object).is_empty() && !messages.is_empty() {
        warnings.push(format!(
            "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is \
             recommended: {}",
            messages.join("; ")
        ));
    }
    warnings.extend(pod::warnings::template(&Path::root(template_path), template));
    warnings
}

/// Checks that no count exceeds `replicas`, that available pods are ready, and that `collisionCount` does not decrease.
pub fn validate_status(errors: &mut Errors, new: &Value, old: &Value, counts: &[&str]) {
    let path = Path::root("status");
    let (status, old) = (new.get("status").unwrap_or(&Value::Null), old.get("status").unwrap_or(&Value::Null));
    let replicas = int(status, "replicas").unwrap_or_default();
    for key in counts {
        let count = int(status, key).unwrap_or_default();
        if count > replicas {
            errors.invalid(&path.child(key), &count.into(), "cannot be greater than status.replicas");
        }
    }
    let available = int(status, "availableReplicas").unwrap_or_default();
    if available > int(status, "readyReplicas").unwrap_or_default() {
        errors.invalid(
            &path.child("availableReplicas"),
            &available.into(),
            "cannot be greater than status.readyReplicas",
        );
    }
    // Removing the count decrements it too.
    let collisions = int(status, "collisionCount");
    if collisions < int(old, "collisionCount") {
        errors.invalid(&path.child("collisionCount"), &collisions.into(), "cannot be decremented");
    }
}
