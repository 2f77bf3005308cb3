//! ResourceQuota: aggregate resource limits for a namespace.

use std::collections::HashSet;

use api::{
    json::{items, str_field},
    validation::field::{Errors, Path},
};
use serde_json::{Value, json};

use super::resource_names::{amount, amounts, check_amount, check_name, is_quota_resource};
use crate::{
    kind::{GenerateNameCheck, Kind, Strategy, Subresource, UpdateScope, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["quota"]),
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("Request", "Used and hard amounts of requests and object counts."),
            Column::string("Limit", "Used and hard amounts of limits."),
            Column::age(),
        ],
        generation_fields: &[],
        strategy: &ResourceQuotas,
        generate_name_check: GenerateNameCheck::OnCreate,
        returns_deleted_object: true,
        ..Kind::built_in("", "ResourceQuota", "resourcequotas")
    }
}

struct ResourceQuotas;

impl Strategy for ResourceQuotas {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        for (section, key) in [("spec", "hard"), ("status", "hard"), ("status", "used")] {
            let path = Path::root(section);
            let list = path.child(key);
            for (name, amount) in amounts(&object[section], key) {
                check_name(errors, &list.key(name), name, is_quota_resource);
                check_amount(errors, &list.key(name), name, amount);
            }
        }
        let (path, spec) = (Path::root("spec"), &object["spec"]);
        validate_scopes(errors, &path.child("scopes"), spec, &named_scopes(spec));
        let path = path.child("scopeSelector");
        validate_scope_selector(errors, &path.child("matchExpressions"), spec);
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, _scope: UpdateScope) {
        let scope_set =
            |object: &Value| named_scopes(&object["spec"]).into_iter().map(str::to_owned).collect::<HashSet<_>>();
        if scope_set(new) != scope_set(old) {
            let path = Path::root("spec");
            errors.invalid(&path.child("scopes"), &new["spec"]["scopes"], "field is immutable");
        }
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = Vec::new();
        let hard = |name: &str| amount(&object["spec"], "hard", name).map(|amount| (name.to_owned(), amount));
        for name in ["cpu", "memory", "ephemeral-storage"].into_iter().filter(|_| old.is_none()) {
            let unprefixed = hard(name).filter(|_| name != "ephemeral-storage");
            if let (Some((request, request_amount)), Some((limit, limit_amount))) =
                (hard(&format!("requests.{name}")).or(unprefixed), hard(&format!("limits.{name}")))
                && request_amount > limit_amount
            {
                warnings.push(format!(
                    "ResourceQuota {request} ({request_amount}) should be less than {limit} ({limit_amount})"
                ));
            }
        }
        warnings
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let status = &object["status"];
        let (mut limits, mut others) = (Vec::new(), Vec::new());
        for (name, hard) in amounts(status, "hard") {
            let used = amount(status, "used", name).unwrap_or_default();
            let column = if name.starts_with("limits.") { &mut limits } else { &mut others };
            column.push(format!("{name}: {used}/{hard}"));
        }
        vec![others.join(", ").into(), limits.join(", ").into()]
    }
}

fn named_scopes(spec: &Value) -> Vec<&str> {
    items(spec, "scopes").iter().filter_map(Value::as_str).collect()
}

/// Returns whether a scope applies to a resource, or `None` for an unknown scope. Callers that only ask whether a
/// scope is known pass "pods" as an arbitrary resource.
fn scope_applies(scope: &str, resource: &str) -> Option<bool> {
    let compute = || matches!(resource.split('.').next_back(), Some("cpu" | "memory"));
    Some(match scope {
        "BestEffort" => resource == "pods",
        "NotBestEffort" | "Terminating" | "NotTerminating" | "PriorityClass" | "CrossNamespacePodAffinity" => {
            resource == "pods" || compute()
        }
        "VolumeAttributesClass" => ["persistentvolumeclaims", "requests.storage"].contains(&resource),
        _ => return None,
    })
}

/// Checks that the scopes are known, do not conflict, and apply to every standard resource in `spec.hard`.
fn validate_scopes(errors: &mut Errors, path: &Path<'_>, spec: &Value, scopes: &[&str]) {
    let mut reject = |detail| errors.invalid(path, &json!(scopes), detail);
    if scopes.iter().any(|scope| scope_applies(scope, "pods").is_none()) {
        reject("unsupported scope");
    }
    let mut standard_resources =
        amounts(spec, "hard").filter(|(resource, _)| is_quota_resource(resource) && !resource.contains('/'));
    if standard_resources.any(|(name, _)| scopes.iter().any(|scope| scope_applies(scope, name) == Some(false))) {
        reject("unsupported scope applied to resource");
    }
    let excluded = [("BestEffort", "NotBestEffort"), ("Terminating", "NotTerminating")];
    if excluded.iter().any(|(first_scope, opposite)| scopes.contains(first_scope) && scopes.contains(opposite)) {
        reject("conflicting scopes");
    }
}

/// Like Kubernetes, reports errors at the field path of `matchExpressions`, without the item's index.
fn validate_scope_selector(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let list = items(&spec["scopeSelector"], "matchExpressions");
    let scope_names: Vec<&str> = list.iter().map(|expression| str_field(expression, "scopeName")).collect();
    let (known, unknown): (Vec<&str>, Vec<&str>) =
        scope_names.iter().partition(|scope| scope_applies(scope, "pods").is_some());
    validate_scopes(errors, path, spec, &known);
    for scope in unknown {
        errors.invalid_str(&path.child("scopeName"), scope, "unsupported scope");
    }
    for requirement in list {
        let (scope, operator) = (str_field(requirement, "scopeName"), str_field(requirement, "operator"));
        let has_values = !items(requirement, "values").is_empty();
        let takes_values =
            ["PriorityClass", "VolumeAttributesClass"].contains(&scope) || scope_applies(scope, "pods").is_none();
        if !takes_values && operator != "Exists" {
            errors.invalid_str(&path.child("operator"), operator, "must be Exists for this scope");
        }
        match operator {
            "In" | "NotIn" if !has_values => errors.required(&path.child("values"), "In and NotIn need values"),
            "Exists" | "DoesNotExist" if has_values => {
                errors.invalid(&path.child("values"), &requirement["values"], "Exists and DoesNotExist take no values");
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            _ => errors.invalid_str(&path.child("operator"), operator, "not a valid selector operator"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    #[test]
    fn validates_scopes() {
        let exists = |scope: &str| json!({"matchExpressions": [{"scopeName": scope, "operator": "Exists"}]});
        let table = [
            (json!({"hard": {"pods": "1", "count/jobs.batch": "2"}, "scopes": ["BestEffort"]}), ""),
            (json!({"hard": {"cpu": "1"}, "scopes": ["BestEffort"]}), "spec.scopes"),
            (json!({"scopes": ["BestEffort", "NotBestEffort"]}), "spec.scopes"),
            (json!({"hard": {"requests.cpu": "1"}, "scopeSelector": exists("PriorityClass")}), ""),
            (json!({"scopeSelector": exists("Mine")}), "spec.scopeSelector.matchExpressions.scopeName"),
            (json!({"hard": {"limits.storage": "1"}}), "spec.hard[limits.storage] spec.hard[limits.storage]"),
        ];
        for (spec, expected) in table {
            let object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{object}");
        }
        let (old, new) = (json!({"spec": {"scopes": ["BestEffort"]}}), json!({"spec": {}}));
        assert_eq!(kind().validate_update(&new, &old, UpdateScope::Main).len(), 1);
    }

    #[test]
    fn table_shows_usage() {
        let object = json!({"metadata": {"name": "a"}, "status": {"used": {"pods": "1"},
            "hard": {"pods": "2", "cpu": "1", "limits.cpu": "3"}}});
        assert_eq!(json!(table::cells(&kind(), &object, 0)[1..3]), json!(["cpu: 0/1, pods: 1/2", "limits.cpu: 0/3"]));
        let object = json!({"spec": {"hard": {"memory": "2", "limits.memory": "1"}}});
        let warnings = ResourceQuotas.warnings(&object, None);
        assert_eq!(warnings, ["ResourceQuota memory (2) should be less than limits.memory (1)"]);
    }
}
