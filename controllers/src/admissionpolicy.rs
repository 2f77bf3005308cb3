//! ValidatingAdmissionPolicy status: sets `observedGeneration` and type-checks CEL expressions. Pure.

pub mod controller;

use std::{collections::HashMap, sync::Arc};

use api::schema::cel_schema;
use cel::{Type, compile, type_errors};
use k8s_openapi::api::admissionregistration::v1::{
    ExpressionWarning, TypeChecking, ValidatingAdmissionPolicy, ValidatingAdmissionPolicySpec,
    ValidatingAdmissionPolicyStatus,
};
use kinds::{catalog::Catalog, kind::Kind};

use crate::framework::plan::{Plan, Step, Write, value};

/// Kubernetes type-checks at most this many kinds per policy.
const MAX_KINDS: usize = 10;
/// Each warning quotes its source line, however long, and all of them must fit in the policy object.
const MAX_WARNING_BYTES: usize = 64 << 10;
/// Each variable can wrap an earlier one in a list, so its type is truncated at this depth.
const MAX_VARIABLE_DEPTH: usize = 5;

pub fn plan(policy: &ValidatingAdmissionPolicy, catalog: &Catalog) -> Plan {
    let old = policy.status.clone().unwrap_or_default();
    if old.type_checking.is_some() && old.observed_generation == policy.metadata.generation {
        return Plan::nothing();
    }
    let warnings = policy.spec.as_ref().map(|spec| warnings(spec, catalog)).unwrap_or_default();
    let new = ValidatingAdmissionPolicyStatus {
        observed_generation: policy.metadata.generation,
        type_checking: Some(TypeChecking { expression_warnings: Some(warnings).filter(|entries| !entries.is_empty()) }),
        conditions: old.conditions.clone(),
    };
    Plan::nothing().then(Step::parallel(Write::status(policy, &value(&old), &value(&new)).into_iter().collect()))
}

/// Returns the type errors that the matched kinds and the parameter kind reveal. Expressions that are invalid for
/// every kind never get here: the API server rejects them.
fn warnings(spec: &ValidatingAdmissionPolicySpec, catalog: &Catalog) -> Vec<ExpressionWarning> {
    let params = spec.param_kind.as_ref().and_then(|params| {
        catalog.by_kind(params.api_version.as_deref()?, params.kind.as_deref()?).map(|kind| cel_schema(&kind.schema))
    });
    let kinds: Vec<_> = kinds(spec, catalog).into_iter().map(|kind| (kind, cel_schema(&kind.schema))).collect();
    let params = params.as_ref().map_or(Type::Any, |schema| Type::from_schema(schema, false));
    let scopes: Vec<_> =
        kinds.iter().map(|(kind, schema)| (kind, scope(spec, &Type::from_schema(schema, false), &params))).collect();
    let mut budget = MAX_WARNING_BYTES;
    let mut check = |field: &str, text: &str| {
        let mut entries = Vec::new();
        for (kind, scope) in &scopes {
            let errors = type_errors(text, scope).map_while(|error| {
                budget = budget.checked_sub(error.len())?;
                Some(error)
            });
            let errors: Vec<String> = errors.collect();
            if !errors.is_empty() {
                entries.push(format!("{}/{}, Kind={}: {}\n", kind.group, kind.version, kind.kind, errors.join("\n")));
            }
        }
        (!entries.is_empty()).then(|| ExpressionWarning { field_ref: field.to_owned(), warning: entries.join("\n") })
    };
    let mut warnings = Vec::new();
    for (index, validation) in spec.validations.iter().flatten().enumerate() {
        let path = format!("spec.validations[{index}]");
        warnings.extend(check(&format!("{path}.expression"), &validation.expression));
        let message = validation.message_expression.as_deref().filter(|message| !message.is_empty());
        warnings.extend(message.and_then(|message| check(&format!("{path}.messageExpression"), message)));
    }
    warnings
}

/// Returns the types that depend on the matched kind. A variable whose type cannot be inferred from them is `dyn`.
fn scope<'s>(
    spec: &ValidatingAdmissionPolicySpec,
    object: &Type<'s>,
    params: &Type<'s>,
) -> [(&'static str, Type<'s>); 4] {
    let scope_with = |variables| {
        [
            ("object", object.clone()),
            ("oldObject", object.clone()),
            ("params", params.clone()),
            ("variables", Type::Named(variables)),
        ]
    };
    let mut variables = Arc::new(HashMap::new());
    for variable in spec.variables.iter().flatten() {
        let inferred = {
            let scope = scope_with(Arc::clone(&variables));
            let inferred = compile(&variable.expression, &scope, &[]).and_then(|parsed| Type::infer(&parsed, &scope));
            inferred.map_or(Type::Any, |ty| ty.truncated(MAX_VARIABLE_DEPTH))
        };
        Arc::make_mut(&mut variables).insert(variable.name.clone(), inferred);
    }
    scope_with(variables)
}

/// Returns the kinds that a policy matches without wildcards.
fn kinds<'c>(spec: &ValidatingAdmissionPolicySpec, catalog: &'c Catalog) -> Vec<&'c Arc<Kind>> {
    let includes = |names: &Option<Vec<String>>, name: &str| names.iter().flatten().any(|listed| listed == name);
    let rules = || spec.match_constraints.iter().flat_map(|constraints| constraints.resource_rules.iter().flatten());
    let is_matched = |kind: &&Arc<Kind>| {
        rules().any(|rule| {
            includes(&rule.api_groups, &kind.group)
                && includes(&rule.api_versions, &kind.version)
                && includes(&rule.resources, &kind.plural)
        })
    };
    let mut kinds: Vec<&Arc<Kind>> = catalog.iter().filter(is_matched).collect();
    // Keep the first kinds by name, then report them by group and version.
    kinds.sort_by(|left, right| left.kind.cmp(&right.kind));
    kinds.truncate(MAX_KINDS);
    kinds.sort_by(|left, right| (&left.group, &left.version).cmp(&(&right.group, &right.version)));
    kinds
}

#[cfg(test)]
mod tests {
    use kinds::catalog::built_in;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::TestCluster;

    #[test]
    fn status_tracks_observed_generation() {
        let policy = json!({"metadata": {"name": "a", "generation": 1}, "spec": {}});
        let mut cluster =
            TestCluster::with(&serde_json::from_value::<ValidatingAdmissionPolicy>(policy).expect("a policy"));
        for generation in [1, 2] {
            cluster.change::<ValidatingAdmissionPolicy>("a", &json!({"metadata": {"generation": generation}}));
            cluster.settle(|cluster| plan(&cluster.one(), built_in()));
            let status = value(&cluster.one::<ValidatingAdmissionPolicy>().status);
            assert_eq!(status, json!({"observedGeneration": generation, "typeChecking": {}}));
        }
    }

    #[test]
    fn warns_about_undefined_fields() {
        let rule = |group: &str, resources: Value| {
            let mut rule = json!({"apiVersions": ["v1"], "resources": resources, "operations": ["CREATE"]});
            rule["apiGroups"] = json!([group]);
            rule
        };
        let found = |rule: Value, validation: Value| {
            let policy: ValidatingAdmissionPolicy = serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": {
                "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
                "variables": [{"name": "spec", "expression": "object.spec"}, {"name": "bad", "expression": "object.a"}],
                "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "true"}, validation]}}))
            .expect("a policy");
            let found = warnings(&policy.spec.expect("a spec"), built_in())
                .into_iter()
                .map(|entry| (entry.field_ref, entry.warning));
            found.collect::<Vec<_>>()
        };
        let with_expression = |expression: &str| json!({"expression": expression});
        let (deployments, field) = (json!(["deployments"]), "spec.validations[1].expression".to_owned());
        let warning = "apps/v1, Kind=Deployment: ERROR: <input>:1:12: undefined field 'replicaz'\n \
                    | object.spec.replicaz > 3\n | ...........^\n";
        assert_eq!(
            found(rule("apps", deployments.clone()), with_expression("object.spec.replicaz > 3")),
            [(field.clone(), warning.to_owned())]
        );
        let both =
            found(rule("apps", json!(["statefulsets", "deployments"])), with_expression("object.spec.replicaz > 3"));
        assert_eq!(both, [(field, format!("{warning}\n{}", warning.replace("Deployment", "StatefulSet")))]);
        for (rule, validation, count) in [
            (rule("apps", deployments.clone()), with_expression("object.spec.replicas > 3 && params.data.a == 'b'"), 0),
            (rule("apps", deployments.clone()), with_expression("params.dat.a == 'b'"), 1),
            (rule("apps", deployments.clone()), json!({"expression": "true", "messageExpression": "object.a"}), 1),
            (rule("apps", deployments.clone()), with_expression("variables.spec.replicas == variables.bad.a"), 0),
            // As in Kubernetes, a variable that holds an object has the type `dyn`.
            (rule("apps", deployments.clone()), with_expression("variables.spec.replicaz == 1"), 0),
            (rule("apps", json!(["*"])), with_expression("object.a == 1"), 0),
            (rule("*", deployments.clone()), with_expression("object.a == 1"), 0),
            (rule("apps", json!(["deployments/scale"])), with_expression("object.a == 1"), 0),
            (
                rule("", json!(["pods"])),
                with_expression("object.spec.containers.all(c, c.resources.limits.cpu == '1')"),
                0,
            ),
            // A warning that exceeds `MAX_WARNING_BYTES` is dropped.
            (
                rule("apps", deployments),
                with_expression(&format!("object.a == '{}'", "b".repeat(MAX_WARNING_BYTES))),
                0,
            ),
        ] {
            assert_eq!(found(rule, validation.clone()).len(), count, "{validation}");
        }
    }
}
