//! ValidatingAdmissionPolicyBinding and MutatingAdmissionPolicyBinding.

use api::{
    json::{items, non_empty_str, str_field},
    validation::field::{Errors, Path},
};
use serde_json::Value;

use super::admission_policy::validate_mutable_operations;
use crate::{
    built_in::printer,
    kind::{FinalizerNames, Kind, Scope, Strategy, cow_strs},
    table::Column,
};

pub fn validating() -> Kind {
    let kind = kind("ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings");
    Kind { strategy: &Validating, ..kind }
}

pub fn mutating() -> Kind {
    Kind { strategy: &Mutating, ..kind("MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings") }
}

fn kind(kind: &'static str, plural: &'static str) -> Kind {
    Kind {
        categories: cow_strs(&["api-extensions"]),
        scope: Scope::Cluster,
        columns: vec![
            Column::name(),
            Column::string("PolicyName", "The policy.").string_at("/spec/policyName"),
            Column::string("ParamRef", "The parameter resources."),
            Column::age(),
        ],
        requires_resource_version: true,
        finalizers: FinalizerNames::Unrestricted,
        ..Kind::built_in("admissionregistration.k8s.io", kind, plural)
    }
}

struct Validating;

impl Strategy for Validating {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let actions = &object["spec"]["validationActions"];
        let has_action =
            |action: &str| items(&object["spec"], "validationActions").iter().any(|listed| listed == action);
        if has_action("Deny") && has_action("Warn") {
            let path = Path::root("spec");
            errors.invalid(&path.child("validationActions"), actions, "must not contain both Deny and Warn");
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![format_param_ref(object).into()]
    }
}

struct Mutating;

impl Strategy for Mutating {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let path = Path::root("spec");
        validate_mutable_operations(errors, &path.child("matchResources"), &object["spec"]["matchResources"]);
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![format_param_ref(object).into()]
    }
}

fn format_param_ref(object: &Value) -> String {
    let Some(reference) = object.pointer("/spec/paramRef") else { return printer::UNSET.to_owned() };
    match reference.get("selector") {
        Some(selector) => printer::selector(selector),
        None => format!("{}/{}", non_empty_str(reference, "namespace").unwrap_or("*"), str_field(reference, "name")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    #[test]
    fn validates_bindings() {
        let table = [
            (json!({"policyName": "a", "validationActions": ["Deny", "Audit"]}), ""),
            (json!({}), "spec.policyName spec.validationActions"),
            (json!({"policyName": "a", "validationActions": ["Deny", "Warn"]}), "spec.validationActions"),
            (
                json!({"policyName": "a", "validationActions": ["Deny"], "paramRef": {"name": "b"}}),
                "spec.paramRef.parameterNotFoundAction",
            ),
        ];
        for (spec, expected) in table {
            let mut object = json!({"metadata": {"name": "a"}, "spec": spec});
            validating().default(&mut object);
            let fields: Vec<String> = validating().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{spec}");
        }
    }

    #[test]
    fn table_shows_param_ref() {
        let table = [
            (json!({}), "<unset>"),
            (json!({"paramRef": {"name": "a"}}), "*/a"),
            (json!({"paramRef": {"name": "a", "namespace": "n"}}), "n/a"),
            (json!({"paramRef": {"selector": {"matchLabels": {"a": "b"}}}}), "a=b"),
        ];
        for (spec, expected) in table {
            assert_eq!(table::cells(&mutating(), &json!({"metadata": {"name": "a"}, "spec": spec}), 0)[2], expected);
        }
    }
}
