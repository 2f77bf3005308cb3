//! Cross-field validation checks, which `data/rules.txt` refers to as `check:NAME`.

use api::{
    json::{entries, items, non_empty_str, str_field},
    meta::quantity::Quantity,
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use serde_json::Value;

use crate::built_in::{admissionregistration, resource};

pub type Check = fn(&mut Errors, &Path<'_>, &Value);

pub const CHECKS: &[(&str, Check)] = &[
    ("access-modes", access_modes),
    ("claim", claim),
    ("selective", non_empty_selector),
    ("label-requirement", label_requirement),
    ("node-selector", node_selector),
    ("node-requirement", node_requirement),
    ("node-field", node_field),
    ("toleration", toleration),
    ("admission-rule", admissionregistration::common::rule),
    ("webhook-client", admissionregistration::common::webhook),
    ("param-kind", admissionregistration::common::param_kind),
    ("param-ref", admissionregistration::common::param_ref),
    ("json-object", json_object),
    ("driver", resource::common::driver),
    ("pool", resource::common::pool),
    ("device-attribute", resource::common::attribute_name),
    ("device-claim", resource::common::claim),
    ("device-request", resource::common::request),
    ("device-count", resource::common::count),
    ("device-toleration", resource::common::toleration),
    ("device-expression", cel::validate_device_selector),
    ("gate", validate_gate_name),
    ("os", os),
    ("deployment-strategy", |errors, field_path, strategy| {
        check_enum_at_parent(errors, field_path, strategy, "type", &["Recreate", "RollingUpdate"])
    }),
    ("daemon-set-strategy", |errors, field_path, strategy| {
        check_enum_at_parent(errors, field_path, strategy, "type", &["OnDelete", "RollingUpdate"])
    }),
];

/// Checks an enum field, and reports the error at the parent's path.
fn check_enum_at_parent(errors: &mut Errors, field_path: &Path<'_>, value: &Value, key: &str, supported: &[&str]) {
    errors.one_of(field_path, non_empty_str(value, key), supported);
}

fn os(errors: &mut Errors, field_path: &Path<'_>, os: &Value) {
    check_enum_at_parent(errors, field_path, os, "name", &["linux", "windows"]);
}

fn validate_gate_name(errors: &mut Errors, field_path: &Path<'_>, gate: &Value) {
    let name = str_field(gate, "name");
    errors.invalid_each(field_path, name, names::qualified_name(name));
}

const READ_WRITE_ONCE_POD: &str = "ReadWriteOncePod";
const ACCESS_MODES: [&str; 4] = ["ReadWriteOnce", "ReadOnlyMany", "ReadWriteMany", READ_WRITE_ONCE_POD];

fn access_modes(errors: &mut Errors, field_path: &Path<'_>, spec: &Value) {
    let field_path = field_path.child("accessModes");
    let modes = || items(spec, "accessModes").iter().filter_map(Value::as_str);
    modes().for_each(|mode| errors.one_of(&field_path, Some(mode), &ACCESS_MODES));
    if modes().any(|mode| mode == READ_WRITE_ONCE_POD)
        && modes().any(|mode| mode != READ_WRITE_ONCE_POD && ACCESS_MODES.contains(&mode))
    {
        errors.forbidden(&field_path, "may not use ReadWriteOncePod with other access modes");
    }
}

/// Validates a PersistentVolumeClaimSpec, in a claim or a template.
fn claim(errors: &mut Errors, field_path: &Path<'_>, spec: &Value) {
    access_modes(errors, field_path, spec);
    let resources = field_path.child("resources");
    let path = resources.key("storage");
    match spec.pointer("/resources/requests/storage").map(|size| (size, Quantity::from_value(size))) {
        None => errors.required(&path, ""),
        Some((size, Ok(amount))) if amount <= Quantity::ZERO => {
            errors.invalid(&path, size, "must be greater than zero");
        }
        Some(_) => {}
    }
    for key in ["storageClassName", "volumeAttributesClassName"] {
        if let Some(class) = non_empty_str(spec, key) {
            errors.invalid_each(&field_path.child(key), class, names::dns1123_subdomain(class));
        }
    }
    let (source, reference) = (spec.get("dataSource"), spec.get("dataSourceRef"));
    for (key, source) in [("dataSource", source), ("dataSourceRef", reference)] {
        if let Some(source) = source {
            data_source(errors, &field_path.child(key), source);
        }
    }
    if let (Some(source), Some(reference)) = (source, reference)
        && (["apiGroup", "kind", "name"].iter().any(|key| source.get(key) != reference.get(key))
            || non_empty_str(reference, "namespace").is_some())
    {
        errors.invalid(field_path, source, "`dataSource` and `dataSourceRef` must be the same");
    }
}

/// Validates `dataSource` or `dataSourceRef`.
fn data_source(errors: &mut Errors, field_path: &Path<'_>, source: &Value) {
    for key in ["name", "kind"] {
        if str_field(source, key).is_empty() {
            errors.required(&field_path.child(key), "");
        }
    }
    if let Some(namespace) = non_empty_str(source, "namespace") {
        errors.invalid_each(&field_path.child("namespace"), namespace, names::dns1123_label(namespace));
    }
    match (non_empty_str(source, "apiGroup"), str_field(source, "kind")) {
        (Some(group), _) => errors.invalid_each(&field_path.child("apiGroup"), group, names::dns1123_subdomain(group)),
        (None, "PersistentVolumeClaim") => {}
        (None, kind) => errors.invalid_str(
            field_path,
            kind,
            "must be 'PersistentVolumeClaim' when referencing the default apiGroup",
        ),
    }
}

/// The size limit of a DRA driver's opaque parameters or status data, in bytes.
const MAX_PARAMETER_BYTES: usize = 10 * 1024;

/// Rejects an empty label selector.
fn non_empty_selector(errors: &mut Errors, field_path: &Path<'_>, selector: &Value) {
    if items(selector, "matchExpressions").is_empty() && entries(selector, "matchLabels").next().is_none() {
        errors.invalid(field_path, selector, "empty selector is invalid");
    }
}

fn toleration(errors: &mut Errors, field_path: &Path<'_>, toleration: &Value) {
    let operator = str_field(toleration, "operator");
    if str_field(toleration, "key").is_empty() && operator != "Exists" {
        let detail = "operator must be Exists when `key` is empty, which matches all taints";
        errors.invalid_str(&field_path.child("operator"), operator, detail);
    }
    let effect = str_field(toleration, "effect");
    if toleration.get("tolerationSeconds").is_some() && effect != "NoExecute" {
        errors.invalid_str(&field_path.child("effect"), effect, "must be NoExecute when `tolerationSeconds` is set");
    }
    match (operator, non_empty_str(toleration, "value")) {
        ("" | "Equal", Some(value)) => {
            // Kubernetes reports the value at the operator.
            errors.invalid_joined(&field_path.child("operator"), value, &names::label_value(value))
        }
        ("Exists", Some(value)) => {
            errors.invalid_str(&field_path.child("operator"), value, "value must be empty when `operator` is Exists");
        }
        _ => {}
    }
}

/// Required node affinity, unlike preferred, must use valid label values.
fn node_selector(errors: &mut Errors, field_path: &Path<'_>, selector: &Value) {
    let terms = field_path.child("nodeSelectorTerms");
    for (index, term) in items(selector, "nodeSelectorTerms").iter().enumerate() {
        let field_path = terms.index(index);
        let list = field_path.child("matchExpressions");
        for (index, requirement) in items(term, "matchExpressions").iter().enumerate() {
            let field_path = list.index(index);
            let list = field_path.child("values");
            for (index, value) in items(requirement, "values").iter().filter_map(Value::as_str).enumerate() {
                errors.invalid_each(&list.index(index), value, names::label_value(value));
            }
        }
    }
}

fn node_requirement(errors: &mut Errors, field_path: &Path<'_>, requirement: &Value) {
    let key = str_field(requirement, "key");
    errors.invalid_each(&field_path.child("key"), key, names::qualified_name(key));
    match str_field(requirement, "operator") {
        "Gt" | "Lt" if items(requirement, "values").len() != 1 => {
            errors.required(&field_path.child("values"), "Gt and Lt need exactly one value");
        }
        "Gt" | "Lt" => {}
        _ => label_requirement(errors, field_path, requirement),
    }
}

/// Validates a `matchFields` requirement of a node selector. Only `metadata.name` can be selected.
fn node_field(errors: &mut Errors, field_path: &Path<'_>, requirement: &Value) {
    if str_field(requirement, "key") != "metadata.name" {
        errors.invalid_str(&field_path.child("key"), str_field(requirement, "key"), "must be metadata.name");
    } else if errors.is_strict() {
        for (index, node) in items(requirement, "values").iter().filter_map(Value::as_str).enumerate() {
            errors.invalid_each(&field_path.child("values").index(index), node, names::dns1123_subdomain(node));
        }
    }
    match str_field(requirement, "operator") {
        "In" | "NotIn" if items(requirement, "values").len() == 1 => {}
        "In" | "NotIn" => errors.required(
            &field_path.child("values"),
            "must be only one value when `operator` is 'In' or 'NotIn' for node field selector",
        ),
        other => errors.invalid_str(&field_path.child("operator"), other, "must be In or NotIn"),
    }
}

fn label_requirement(errors: &mut Errors, field_path: &Path<'_>, requirement: &Value) {
    match str_field(requirement, "operator") {
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {
            check_operator_values(errors, &field_path.child("values"), requirement)
        }
        other => errors.invalid_str(&field_path.child("operator"), other, "not a valid selector operator"),
    }
}

/// Validates opaque JSON parameters.
fn json_object(errors: &mut Errors, field_path: &Path<'_>, data: &Value) {
    match data {
        Value::Object(_) if data.to_string().len() > MAX_PARAMETER_BYTES => {
            errors.too_long(field_path, MAX_PARAMETER_BYTES)
        }
        Value::Object(_) => {}
        Value::Null => errors.required(field_path, ""),
        _ => errors.invalid_str(field_path, "<value omitted>", "must be a JSON object"),
    }
}

/// Checks that a requirement has values exactly if its operator needs them.
fn check_operator_values(errors: &mut Errors, field_path: &Path<'_>, requirement: &Value) {
    match (str_field(requirement, "operator"), items(requirement, "values").is_empty()) {
        ("In" | "NotIn", true) => errors.required(field_path, "In and NotIn need values"),
        ("Exists" | "DoesNotExist", false) => {
            errors.forbidden(field_path, "Exists and DoesNotExist take no values");
            errors.nested_errors(field_path, NestedErrors::Report);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::catalog::core;

    #[test]
    fn placement_is_checked() {
        const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
        const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
        let term = |operator: &str, values: Value| {
            json!({"affinity": {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [
                {"matchExpressions": [{"key": "a", "operator": operator, "values": values}]}]}}}})
        };
        let path = "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0]";
        let table = [
            (term("In", json!(["b"])), String::new()),
            (term("In", json!([])), format!("{path}.matchExpressions[0].values")),
            (term("Near", json!(["b"])), format!("{path}.matchExpressions[0].operator")),
            (
                json!({"affinity": {"podAntiAffinity": {PREFERRED: [{"weight": 101, "podAffinityTerm":
                    {"topologyKey": "zone"}}]}}}),
                "spec.affinity.podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].weight".to_owned(),
            ),
            (
                json!({"topologySpreadConstraints": [{"maxSkew": 0, "topologyKey": "z",
                    "whenUnsatisfiable": "DoNotSchedule"}]}),
                "spec.topologySpreadConstraints[0].maxSkew".to_owned(),
            ),
            (
                json!({"tolerations": [{"key": "a", "tolerationSeconds": 1, "effect": "NoSchedule"}]}),
                "spec.tolerations[0].effect".to_owned(),
            ),
            (json!({"tolerations": [{"operator": "Exists"}]}), String::new()),
            (json!({"tolerations": [{"operator": "Equal"}]}), "spec.tolerations[0].operator".to_owned()),
        ];
        let pods = core("pods");
        for (spec, field) in table {
            let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec});
            object["spec"]["containers"] = json!([{"name": "c", "image": "i"}]);
            pods.default(&mut object);
            let fields: Vec<String> = pods.validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), field, "{spec}");
        }
    }
}
