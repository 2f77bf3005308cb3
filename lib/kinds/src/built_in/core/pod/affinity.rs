//! Validates inter-pod affinity and topology spread constraints.

use std::collections::{HashMap, HashSet};

use api::{
    json::{entries, get, items, member, str_field},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::{Value, json};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub fn validate(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    validate_topology_spread(errors, &path.child("topologySpreadConstraints"), spec);
    let Some(affinity) = get(spec, "affinity").filter(|_| errors.is_strict()) else { return };
    let path = path.child("affinity");
    for key in ["podAffinity", "podAntiAffinity"] {
        let path = path.child(key);
        for (index, term) in items(&affinity[key], REQUIRED).iter().enumerate() {
            validate_term(errors, &path.child(REQUIRED).index(index), term);
        }
        for (index, weighted) in items(&affinity[key], PREFERRED).iter().enumerate() {
            validate_term(
                errors,
                &path.child(PREFERRED).index(index).child("podAffinityTerm"),
                &weighted["podAffinityTerm"],
            );
        }
    }
}

fn validate_term(errors: &mut Errors, path: &Path<'_>, term: &Value) {
    for namespace in items(term, "namespaces").iter().filter_map(Value::as_str) {
        // Kubernetes' spelling.
        errors.invalid_each(&path.child("namespace"), namespace, names::dns1123_label(namespace));
    }
    validate_label_keys(errors, path, term);
}

/// Validates `topologySpreadConstraints`.
fn validate_topology_spread(errors: &mut Errors, list_path: &Path<'_>, spec: &Value) {
    let constraints = items(spec, "topologySpreadConstraints");
    fn id(constraint: &Value) -> [&str; 2] {
        ["topologyKey", "whenUnsatisfiable"].map(|key| str_field(constraint, key))
    }
    let last: HashMap<[&str; 2], usize> = constraints.iter().map(id).zip(0..).collect();
    for (index, constraint) in constraints.iter().enumerate() {
        let field_path = list_path.index(index);
        // Every duplicate except the last is reported.
        if last.get(&id(constraint)).is_some_and(|last| *last > index) {
            errors.duplicate(&field_path.child("{topologyKey, whenUnsatisfiable}"), &json!(id(constraint)));
        }
        if constraint.get("minDomains").is_some() && str_field(constraint, "whenUnsatisfiable") != "DoNotSchedule" {
            let detail = "can only use minDomains if whenUnsatisfiable=DoNotSchedule";
            errors.invalid(&field_path.child("minDomains"), &constraint["minDomains"], detail);
        }
        if errors.is_strict() {
            validate_label_keys(errors, &field_path, constraint);
        }
    }
}

/// Validates `matchLabelKeys` and `mismatchLabelKeys`.
fn validate_label_keys(errors: &mut Errors, path: &Path<'_>, term: &Value) {
    let keys = |list| items(term, list).iter().filter_map(Value::as_str);
    let selector = member(term, "labelSelector");
    for list in ["matchLabelKeys", "mismatchLabelKeys"] {
        if selector.is_null() && keys(list).next().is_some() {
            errors.forbidden(&path.child(list), "must not be specified when labelSelector is not set");
            continue;
        }
        for (index, key) in keys(list).enumerate() {
            errors.invalid_each(&path.child(list).index(index), key, names::qualified_name(key));
        }
    }
    // A pod's selector has one expression merged in for each key, so only a second use is the client's.
    let mut selected: HashSet<&str> = entries(selector, "matchLabels").map(|(key, _)| key).collect();
    let expression_keys = items(selector, "matchExpressions").iter().map(|expression| str_field(expression, "key"));
    let indexes: HashMap<&str, usize> = keys("matchLabelKeys").zip(0..).collect();
    for (key, index) in
        expression_keys.filter(|key| !selected.insert(*key)).filter_map(|key| indexes.get_key_value(key))
    {
        errors.invalid_str(&path.index(*index), key, "a key of `matchLabelKeys` must not be in `labelSelector` too");
    }
    let mismatched: HashSet<&str> = keys("mismatchLabelKeys").collect();
    for (index, key) in keys("matchLabelKeys").enumerate().filter(|(_, key)| mismatched.contains(key)) {
        errors.invalid_str(&path.child("matchLabelKeys").index(index), key, "must not be in `mismatchLabelKeys` too");
    }
}
