//! HPA validation beyond the per-field rules in `data/*.txt`.

use api::{
    json::{int, items, non_empty_str, str_field},
    meta::quantity::Quantity,
    validation::field::{Errors, NestedErrors, Path},
};
use serde_json::Value;

use super::SOURCES;
use crate::built_in::core::resource_names::{check_name, is_container_resource};

pub fn spec(errors: &mut Errors, spec: &Value) {
    let path = Path::root("spec");
    let (min, max) = (int(spec, "minReplicas"), int(spec, "maxReplicas").unwrap_or_default());
    if min.is_some_and(|min| max < min) {
        errors.invalid(&path.child("maxReplicas"), &max.into(), "must be greater than or equal to `minReplicas`");
    }
    let target = &spec["scaleTargetRef"];
    // ReplicationController is the only scalable kind in the core group.
    let group = if str_field(target, "kind") == "ReplicationController" {
        GroupRequirement::Any
    } else {
        GroupRequirement::Required
    };
    validate_api_version(errors, &path.child("scaleTargetRef"), target, group);
    let list_path = path.child("metrics");
    let metrics = items(spec, "metrics");
    for (index, metric_spec) in metrics.iter().enumerate() {
        validate_metric(errors, &list_path.index(index), metric_spec);
    }
    // Per-pod metrics do not exist at zero replicas.
    let is_pod_independent = |metric: &Value| ["Object", "External"].contains(&str_field(metric, "type"));
    if min == Some(0) && !metrics.iter().any(is_pod_independent) {
        errors.forbidden(
            &list_path,
            "must specify at least one Object or External metric to support scaling to zero replicas",
        );
        errors.nested_errors(&list_path, NestedErrors::Report);
    }
    let path = path.child("behavior");
    for rules in ["scaleUp", "scaleDown"] {
        if let Some(tolerance) = spec["behavior"][rules].get("tolerance").filter(|amount| sign(amount) < 0) {
            errors.invalid(&path.child(rules).child("tolerance"), tolerance, "must be greater than or equal to 0");
        }
    }
}

/// Whether a reference's `apiVersion` must name an API group.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GroupRequirement {
    Any,
    Required,
}

fn validate_api_version(errors: &mut Errors, path: &Path<'_>, reference: &Value, group: GroupRequirement) {
    let version = str_field(reference, "apiVersion");
    let has_group = version.split_once('/').is_some_and(|(group, _)| !group.is_empty());
    if version.matches('/').count() > 1 || group == GroupRequirement::Required && !has_group {
        errors.invalid_str(&path.child("apiVersion"), version, "must be a group and a version, such as apps/v1");
    }
}

fn validate_metric(errors: &mut Errors, path: &Path<'_>, metric: &Value) {
    let kind = str_field(metric, "type");
    let source_field = SOURCES.into_iter().find(|(name, _)| *name == kind).map(|(_, source_field)| source_field);
    if source_field.is_none() {
        errors.not_supported(&path.child("type"), kind, &SOURCES.map(|(name, _)| name));
    }
    if kind.is_empty() {
        errors.required(&path.child("type"), "");
    }
    let present: Vec<&str> =
        SOURCES.into_iter().map(|(_, field)| field).filter(|field| metric.get(field).is_some()).collect();
    if let Some(source_field) = source_field.filter(|source_field| !present.contains(source_field)) {
        errors.required(&path.child(source_field), "must populate information for the given metric source");
    }
    if present.len() > 1 {
        for field in present.iter().filter(|field| Some(**field) != source_field) {
            errors.forbidden(&path.child(field), &format!("may not be set for metrics of type {kind:?}"));
        }
    }
    // Kubernetes validates only the first source.
    if let Some(field) = present.first() {
        validate_source(errors, &path.child(field), field, &metric[*field]);
        errors.nested_errors(&path.child(field), NestedErrors::Report);
    }
}

fn validate_source(errors: &mut Errors, path: &Path<'_>, field: &str, source: &Value) {
    if field == "object" {
        validate_api_version(errors, &path.child("describedObject"), &source["describedObject"], GroupRequirement::Any);
    }
    if let Some(name) = non_empty_str(source, "name").filter(|_| field == "containerResource") {
        check_name(errors, &path.child("name"), name, is_container_resource);
    }
    let (path, target) = (path.child("target"), &source["target"]);
    let kind = str_field(target, "type");
    if !["Utilization", "Value", "AverageValue"].contains(&kind) {
        errors.invalid_str(&path.child("type"), kind, "must be Utilization, Value or AverageValue");
    }
    for key in ["value", "averageValue"] {
        if let Some(amount) = target.get(key).filter(|amount| sign(amount) < 1) {
            errors.invalid(&path.child(key), amount, "must be positive");
        }
    }
    // At least one of `alternatives` must be set. If they are mutually exclusive, `excluded` is the one to report when
    // both are.
    let (alternatives, excluded): (&[&str], _) = match field {
        "object" => (&["averageValue", "value"], None),
        "external" => (&["averageValue", "value"], Some("value")),
        "pods" => (&["averageValue"], None),
        _ => (&["averageUtilization", "averageValue"], Some("averageValue")),
    };
    let present = alternatives.iter().filter(|key| target.get(**key).is_some()).count();
    if present == 0 {
        errors.required(&path.child(alternatives[0]), &format!("must be set: {}", alternatives.join(" or ")));
    }
    if let Some(key) = excluded.filter(|_| present == 2) {
        errors.forbidden(&path.child(key), &format!("may not be set together: {}", alternatives.join(" and ")));
    }
}

/// Returns -1, 0 or 1 for a quantity, and 0 if it cannot be parsed.
fn sign(amount: &Value) -> i64 {
    Quantity::from_value(amount)
        .map_or(0, |amount| if amount.is_negative() { -1 } else { i64::from(!amount.is_zero()) })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::built_in::autoscaling::horizontal_pod_autoscaler::{kind, tests::autoscaler};

    #[test]
    fn reports_invalid_fields() {
        let metrics = |kind: &str, field: &str, source: Value| json!({"metrics": [{"type": kind, field: source}]});
        let cpu = |target: Value| metrics("Resource", "resource", json!({"name": "cpu", "target": target}));
        let metric_path = "spec.metrics[0]";
        let table = [
            (json!({"minReplicas": 6}), "spec.maxReplicas".to_owned()),
            (json!({"minReplicas": 0}), "spec.metrics".to_owned()),
            (
                json!({"scaleTargetRef": {"kind": "Deployment", "name": "d"}}),
                "spec.scaleTargetRef.apiVersion".to_owned(),
            ),
            (json!({"scaleTargetRef": {"kind": "ReplicationController", "name": "d"}}), String::new()),
            (
                cpu(json!({"type": "Utilization", "averageUtilization": 0})),
                format!("{metric_path}.resource.target.averageUtilization"),
            ),
            (cpu(json!({"type": "Utilization"})), format!("{metric_path}.resource.target.averageUtilization")),
            (
                cpu(json!({"type": "AverageValue", "averageValue": "0"})),
                format!("{metric_path}.resource.target.averageValue"),
            ),
            (cpu(json!({"type": "Most", "averageValue": "1"})), format!("{metric_path}.resource.target.type")),
            (
                metrics(
                    "Pods",
                    "pods",
                    json!({"metric": {"name": "a/b"}, "target": {"type": "AverageValue", "averageValue": "1"}}),
                ),
                format!("{metric_path}.pods.metric.name"),
            ),
            (json!({"metrics": [{"type": "Pods"}]}), format!("{metric_path}.pods")),
            (json!({"metrics": [{"type": "Guess"}]}), format!("{metric_path}.type")),
            (json!({"behavior": {"scaleUp": {"tolerance": "-1"}}}), "spec.behavior.scaleUp.tolerance".to_owned()),
            (
                json!({"behavior": {"scaleUp": {"policies": [{"type": "Pods", "value": 1, "periodSeconds": 1801}]}}}),
                "spec.behavior.scaleUp.policies[0].periodSeconds".to_owned(),
            ),
        ];
        for (overrides, expected) in table {
            let fields: Vec<String> =
                kind().validate(&autoscaler(&overrides)).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{overrides}");
        }
    }
}
