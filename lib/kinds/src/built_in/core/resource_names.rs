//! Validates resource names and quantities.

use api::{
    meta::quantity::Quantity,
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

/// The object count quota resources.
const OBJECT_COUNT_RESOURCES: [&str; 9] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

/// Returns whether containers can request the resource.
pub fn is_container_resource(name: &str) -> bool {
    match name.split_once('/') {
        Some((domain, _)) if domain.ends_with("kubernetes.io") => true,
        // A quota refers to an extended resource as `requests.<name>`, so that must be a valid qualified name too.
        Some(_) => !name.starts_with("requests.") && names::qualified_name(&format!("requests.{name}")).is_empty(),
        None => matches!(name, "cpu" | "memory" | "ephemeral-storage") || name.starts_with("hugepages-"),
    }
}

/// The pod-level resources, as listed in errors.
pub const POD_RESOURCES: [&str; 3] = ["cpu", "hugepages-", "memory"];

pub fn is_pod_resource(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

/// Returns whether a quota can limit the resource.
pub fn is_quota_resource(name: &str) -> bool {
    match name.split_once('.') {
        Some(("requests", rest)) => rest == "storage" || is_container_resource(rest),
        Some(("limits", rest)) => is_container_resource(rest) && !rest.starts_with("hugepages-"),
        _ => name.contains('/') || is_container_resource(name) || OBJECT_COUNT_RESOURCES.contains(&name),
    }
}

/// Returns whether this is an extended resource: one with a domain outside `kubernetes.io`.
pub fn is_extended(name: &str) -> bool {
    name.split_once('/').is_some_and(|(domain, _)| !domain.ends_with("kubernetes.io"))
}

/// Decides whether a name is valid in some context.
type NamePredicate = fn(&str) -> bool;

/// Validates a resource name: standard or domain-qualified, and accepted by `is_known`.
pub fn check_name(errors: &mut Errors, path: &Path<'_>, name: &str, is_known: NamePredicate) {
    let messages = names::qualified_name(name);
    if messages.is_empty() && name != "storage" && !is_quota_resource(name) {
        errors.invalid_str(path, name, "must be a standard resource type or fully qualified");
    }
    errors.invalid_each(path, name, messages);
    if !is_known(name) {
        errors.invalid_str(path, name, "is not a supported resource here");
    }
}

/// Validates a quantity: non-negative, and whole for indivisible resources.
pub fn check_amount(errors: &mut Errors, path: &Path<'_>, name: &str, amount: Quantity) {
    if amount.is_negative() {
        errors.invalid(path, &amount.to_string().into(), "must be greater than or equal to 0");
    }
    if !amount.is_whole()
        && (is_extended(name) && is_container_resource(name) || OBJECT_COUNT_RESOURCES.contains(&name))
    {
        errors.invalid(path, &amount.to_string().into(), "must be an integer");
    }
}

/// Iterates over a resource list.
pub fn amounts<'v>(value: &'v Value, key: &str) -> impl Iterator<Item = (&'v str, Quantity)> + use<'v> {
    let entries = value.get(key).and_then(Value::as_object).into_iter().flatten();
    entries.filter_map(|(name, amount)| Some((name.as_str(), Quantity::from_value(amount).ok()?)))
}

/// Returns one quantity of a resource list.
pub fn amount(value: &Value, key: &str, name: &str) -> Option<Quantity> {
    Quantity::from_value(value.get(key)?.get(name)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_standard_or_qualified() {
        let table: [(&str, NamePredicate, usize); 11] = [
            ("cpu", is_container_resource, 0),
            ("hugepages-2Mi", is_container_resource, 0),
            ("example.org/gpu", is_container_resource, 0),
            ("requests.example.org/gpu", is_container_resource, 1),
            ("requests.example.org/gpu", is_quota_resource, 0),
            ("requests.cpu", is_container_resource, 1),
            ("limits.hugepages-2Mi", is_quota_resource, 2),
            ("requests.storage", is_quota_resource, 0),
            ("storage", is_quota_resource, 1),
            ("gold", is_quota_resource, 2),
            ("storage", |_| true, 0),
        ];
        for (name, is_known, count) in table {
            let mut errors = Errors::new();
            check_name(&mut errors, &Path::root("hard"), name, is_known);
            assert_eq!(errors.causes.len(), count, "{name}: {errors:?}");
        }
    }

    #[test]
    fn counts_must_be_integers() {
        for (name, amount, count) in [("pods", "500m", 1), ("cpu", "500m", 0), ("x.io/gpu", "-500m", 2)] {
            let mut errors = Errors::new();
            check_amount(&mut errors, &Path::root("hard"), name, amount.parse().expect("a quantity"));
            assert_eq!(errors.causes.len(), count, "{name}: {errors:?}");
        }
    }
}
