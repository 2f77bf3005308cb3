//! ValidatingAdmissionPolicy and MutatingAdmissionPolicy.

use api::{
    json::{items, non_empty_str, str_field},
    meta,
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use cel::{AdmissionEnv, Type};
use serde_json::Value;

use crate::{
    built_in::{admissionregistration::common, printer},
    kind::{FinalizerNames, Kind, Scope, Strategy, Subresource, cow_strs},
    table::Column,
};

pub fn validating() -> Kind {
    Kind {
        subresources: vec![Subresource::status()],
        strategy: &Validating,
        ..kind("ValidatingAdmissionPolicy", "validatingadmissionpolicies", "Validations")
    }
}

pub fn mutating() -> Kind {
    Kind { strategy: &Mutating, ..kind("MutatingAdmissionPolicy", "mutatingadmissionpolicies", "Mutations") }
}

fn kind(kind: &'static str, plural: &'static str, count_column: &'static str) -> Kind {
    Kind {
        categories: cow_strs(&["api-extensions"]),
        scope: Scope::Cluster,
        columns: vec![
            Column::name(),
            Column::integer(count_column, "The number of expressions in the policy."),
            Column::string("ParamKind", "The kind of the policy's parameter resources."),
            Column::age(),
        ],
        requires_resource_version: true,
        finalizers: FinalizerNames::Unrestricted,
        status_metadata_fields: &[],
        ..Kind::built_in("admissionregistration.k8s.io", kind, plural)
    }
}

const MAX_AUDIT_ANNOTATIONS: usize = 20;

struct Validating;

impl Strategy for Validating {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, spec) = (Path::root("spec"), &object["spec"]);
        require_resource_rules(errors, &path, spec);
        let (validations, annotations) = (items(spec, "validations"), &spec["auditAnnotations"]);
        if validations.is_empty() && items(spec, "auditAnnotations").is_empty() {
            for key in ["validations", "auditAnnotations"] {
                errors.required(&path.child(key), "validations or auditAnnotations must contain at least one item");
            }
        }
        let env = policy_env(errors, &path, spec);
        let message_env = env.without_authorizer();
        let list_path = path.child("validations");
        for (index, validation) in validations.iter().enumerate() {
            let field_path = list_path.index(index);
            validate_messages(errors, &field_path, validation);
            env.check(errors, &field_path.child("expression"), str_field(validation, "expression"), &[Type::BOOL]);
            message_env.check(
                errors,
                &field_path.child("messageExpression"),
                str_field(validation, "messageExpression"),
                &[Type::STRING],
            );
        }
        let list_path = path.child("auditAnnotations");
        if items(spec, "auditAnnotations").len() > MAX_AUDIT_ANNOTATIONS {
            errors.invalid(&list_path, annotations, &format!("must have at most {MAX_AUDIT_ANNOTATIONS} items"));
        }
        for (index, annotation) in items(spec, "auditAnnotations").iter().enumerate() {
            let (field_path, key) =
                (list_path.index(index), format!("{}/{}", meta::name(object), str_field(annotation, "key")));
            errors.invalid_each(&field_path.child("key"), &key, names::qualified_name(&key));
            env.check(
                errors,
                &field_path.child("valueExpression"),
                str_field(annotation, "valueExpression"),
                &[Type::STRING, Type::NULL],
            );
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        cells(object, "validations")
    }
}

struct Mutating;

impl Strategy for Mutating {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, spec) = (Path::root("spec"), &object["spec"]);
        require_resource_rules(errors, &path, spec);
        validate_mutable_operations(errors, &path.child("matchConstraints"), &spec["matchConstraints"]);
        let env = policy_env(errors, &path, spec).with_mutation_types();
        let list_path = path.child("mutations");
        for (index, mutation) in items(spec, "mutations").iter().enumerate() {
            let field_path = list_path.index(index);
            for (kind, key) in [("ApplyConfiguration", "applyConfiguration"), ("JSONPatch", "jsonPatch")] {
                match (str_field(mutation, "patchType"), mutation.get(key)) {
                    (patch_type, None) if patch_type == kind => errors.required(&field_path.child(key), ""),
                    ("ApplyConfiguration" | "JSONPatch", Some(value)) if str_field(mutation, "patchType") != kind => {
                        errors.invalid(&field_path.child(key), value, "must not be specified for this patchType");
                        errors.nested_errors(&field_path.child(key), NestedErrors::Suppress);
                    }
                    _ => {}
                }
            }
            let (key, expected_type) = match str_field(mutation, "patchType") {
                "JSONPatch" => ("jsonPatch", Type::Concrete("list", vec![Type::plain("JSONPatch")])),
                _ => ("applyConfiguration", Type::plain("Object")),
            };
            env.check(
                errors,
                &field_path.child(key).child("expression"),
                str_field(&mutation[key], "expression"),
                &[expected_type],
            );
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        cells(object, "mutations")
    }
}

fn cells(object: &Value, list_field: &str) -> Vec<Value> {
    let spec = &object["spec"];
    let kind =
        spec.get("paramKind").map(|kind| format!("{}/{}", str_field(kind, "apiVersion"), str_field(kind, "kind")));
    vec![items(spec, list_field).len().into(), kind.unwrap_or_else(|| printer::UNSET.to_owned()).into()]
}

/// Requires resource rules, which determine the object types that expressions are checked against.
fn require_resource_rules(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    if let Some(constraints) = spec.get("matchConstraints")
        && items(constraints, "resourceRules").is_empty()
    {
        errors.required(&path.child("matchConstraints").child("resourceRules"), "");
    }
}

/// Rejects rules that match DELETE, since such a request has no object to mutate.
pub fn validate_mutable_operations(errors: &mut Errors, field_path: &Path<'_>, resources: &Value) {
    let (field_path, rules) = (field_path.child("resourceRules"), items(resources, "resourceRules").iter());
    for operation in rules.flat_map(|rule| items(rule, "operations")) {
        errors.one_of(&field_path.child("operations"), operation.as_str(), &["*", "CONNECT", "CREATE", "UPDATE"]);
    }
}

/// Validates match conditions and variables, and returns the environment for the other expressions.
fn policy_env(errors: &mut Errors, path: &Path<'_>, spec: &Value) -> AdmissionEnv {
    let mut env = AdmissionEnv::policy(spec);
    common::validate_match_conditions(errors, path, spec, &env);
    let list_path = path.child("variables");
    for (index, variable) in items(spec, "variables").iter().enumerate() {
        let field_path = list_path.index(index);
        let found = env.check(errors, &field_path.child("expression"), str_field(variable, "expression"), &[]);
        env.add(str_field(variable, "name"), &found);
    }
    env
}

fn validate_messages(errors: &mut Errors, field_path: &Path<'_>, validation: &Value) {
    for key in ["message", "messageExpression"] {
        if let Some(text) = non_empty_str(validation, key) {
            if text.trim().is_empty() {
                errors.invalid_str(&field_path.child(key), text, "must not be blank");
            } else if key == "message" && text.trim().contains(['\n', '\r']) {
                errors.invalid_str(&field_path.child(key), text, "must be one line");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    fn policy(overrides: Value) -> Value {
        let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
        let mut object = json!({"metadata": {"name": "a"}, "spec": {"matchConstraints": {"resourceRules": [rule]},
            "reinvocationPolicy": "Never"}});
        object["spec"].as_object_mut().expect("an object").extend(overrides.as_object().expect("an object").clone());
        object
    }

    fn error_fields(kind: &Kind, mut object: Value) -> String {
        kind.default(&mut object);
        let fields: Vec<String> = kind.validate(&object).into_iter().map(|cause| cause.field).collect();
        fields.join(" ")
    }

    #[test]
    fn validates_validating_policies() {
        let with_validation = |overrides: Value| {
            let mut validation = json!({"expression": "true"});
            validation.as_object_mut().expect("an object").extend(overrides.as_object().expect("an object").clone());
            json!({"validations": [validation]})
        };
        let table = [
            (with_validation(json!({})), ""),
            (json!({}), "spec.validations spec.auditAnnotations"),
            (json!({"auditAnnotations": [{"key": "a", "valueExpression": "'b'"}]}), ""),
            (json!({"auditAnnotations": [{"key": "a b", "valueExpression": "'b'"}]}), "spec.auditAnnotations[0].key"),
            (
                with_validation(json!({"message": "a\nb", "messageExpression": " "})),
                "spec.validations[0].message spec.validations[0].messageExpression",
            ),
            (with_validation(json!({"reason": "NotFound"})), "spec.validations[0].reason"),
            (with_validation(json!({"expression": "params.a == 1"})), "spec.validations[0].expression"),
            (
                with_validation(json!({"messageExpression": "authorizer.path('/').check('get').reason()"})),
                "spec.validations[0].messageExpression",
            ),
            (
                json!({"variables": [{"name": "a", "expression": "1"}, {"name": "b", "expression": "variables.a + 1"}],
                    "matchConditions": [{"name": "a", "expression": "variables.a == 1"}],
                    "validations": [{"expression": "variables.b == 2"}, {"expression": "variables.c == 2"}],
                    "auditAnnotations": [{"key": "a", "valueExpression": "string(variables.a)"}]}),
                "spec.matchConditions[0].expression spec.validations[1].expression",
            ),
            (
                json!({"paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
                    "matchConditions": [{"name": "a", "expression": "params != null"}],
                    "validations": [{"expression": "params.data.a == '1'"}]}),
                "",
            ),
            (json!({"validations": [{}]}), "spec.validations[0].expression"),
        ];
        for (overrides, expected) in table {
            assert_eq!(error_fields(&validating(), policy(overrides.clone())), expected, "{overrides}");
        }
        assert_eq!(
            error_fields(
                &validating(),
                json!({"metadata": {"name": "a"}, "spec": {"validations": [{"expression": "true"}]}})
            ),
            "spec.matchConstraints"
        );
        let object = policy(json!({"paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}}));
        assert_eq!(json!(table::cells(&validating(), &object, 0)[1..3]), json!([0, "v1/ConfigMap"]));
    }

    #[test]
    fn validates_mutating_policies() {
        let patch = json!({"patchType": "JSONPatch", "jsonPatch": {"expression": "[JSONPatch{}]"}});
        let table = [
            (json!({"mutations": [patch]}), ""),
            (json!({}), "spec.mutations"),
            (
                json!({"mutations": [{"patchType": "JSONPatch", "applyConfiguration": {"expression": "Object{}"}}]}),
                "spec.mutations[0].applyConfiguration spec.mutations[0].jsonPatch",
            ),
            (
                json!({"mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": "Object{}"}}]}),
                "spec.mutations[0].jsonPatch.expression",
            ),
            (json!({"mutations": [patch], "variables": [{"name": "in", "expression": "1"}]}), "spec.variables[0].name"),
            (
                json!({"mutations": [patch], "variables": [{"name": "a", "expression": "Object{}"}]}),
                "spec.variables[0].expression",
            ),
        ];
        for (overrides, expected) in table {
            assert_eq!(error_fields(&mutating(), policy(overrides.clone())), expected, "{overrides}");
        }
        let mut object = policy(json!({"mutations": [patch]}));
        object["spec"]["matchConstraints"]["resourceRules"][0]["operations"] = json!(["DELETE"]);
        assert_eq!(error_fields(&mutating(), object), "spec.matchConstraints.resourceRules.operations");
    }
}
