//! Validation shared by the Dynamic Resource Allocation (DRA) kinds: names, requests and constraints. `data/rules.txt`
//! refers to these checks.

use api::{
    json::{int, items, non_empty_str, set_default, str_field},
    meta::time,
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use serde_json::Value;

/// Bounds the work for a request that is rejected anyway.
const MAX_SUPPRESSED_ITEMS: usize = 32;

const DOMAIN_LIMIT: usize = names::LABEL_LIMIT;
/// The maximum length of a qualified name's identifier: `model` in `example.com/model`.
const ID_LIMIT: usize = 32;

pub fn driver(errors: &mut Errors, path: &Path<'_>, name: &Value) {
    validate_name(errors, path, name, DOMAIN_LIMIT, names::driver);
}

/// Validates a pool name: DNS subdomains separated by slashes.
pub fn pool(errors: &mut Errors, path: &Path<'_>, name: &Value) {
    let rule = |name: &str| {
        let mut segments: Vec<&str> = name.split('/').collect();
        segments.dedup();
        segments.into_iter().flat_map(names::dns1123_subdomain).collect()
    };
    validate_name(errors, path, name, names::SUBDOMAIN_LIMIT, rule);
}

fn validate_name(errors: &mut Errors, path: &Path<'_>, name: &Value, limit: usize, rule: names::Rule) {
    let name = name.as_str().unwrap_or_default();
    if name.is_empty() {
        return errors.required(path, "");
    }
    if name.len() > limit {
        errors.too_long(path, limit);
    }
    errors.invalid_each(path, name, rule(name));
}

/// Validates a fully qualified attribute name such as `example.com/model`.
pub fn attribute_name(errors: &mut Errors, path: &Path<'_>, name: &Value) {
    let name = name.as_str().unwrap_or_default();
    validate_qualified_name(errors, path, name);
    match name.split_once('/') {
        None => errors.invalid_str(path, name, "must have a domain and a '/' before it"),
        Some((domain, _)) if domain.contains(|letter: char| letter.is_ascii_uppercase()) => {
            errors.invalid_str(path, name, "the domain must be in lower case");
        }
        Some(_) => {}
    }
}

/// Validates `model` or `example.com/model`. Kubernetes accepts anything with more than one slash.
pub fn validate_qualified_name(errors: &mut Errors, path: &Path<'_>, name: &str) {
    let id = match name.split('/').collect::<Vec<&str>>()[..] {
        [id] => id,
        ["", id] => {
            errors.invalid_str(path, name, "there must be a domain before '/'");
            id
        }
        [domain, id] => {
            driver(errors, path, &domain.into());
            id
        }
        _ => return,
    };
    if id.len() > ID_LIMIT {
        errors.too_long(path, ID_LIMIT);
    }
    errors.invalid_each(path, id, names::identifier(id));
}

/// Checks that a claim's constraints and config refer to its requests.
pub fn claim(errors: &mut Errors, path: &Path<'_>, claim: &Value) {
    for key in ["constraints", "config"] {
        let list_path = path.child(key);
        for (index, item) in items(claim, key).iter().enumerate() {
            validate_request_refs(errors, &list_path.index(index), item, items(claim, "requests"));
        }
    }
    let list_path = path.child("constraints");
    for (index, constraint) in items(claim, "constraints").iter().enumerate() {
        if constraint.get("matchAttribute").is_none() && constraint.get("distinctAttribute").is_none() {
            errors.required(&list_path.index(index), "one of `matchAttribute` and `distinctAttribute` is required");
        }
    }
}

/// Validates an item's references to requests.
pub fn validate_request_refs(errors: &mut Errors, path: &Path<'_>, item: &Value, requests: &[Value]) {
    let list_path = path.child("requests");
    for (index, name) in items(item, "requests").iter().enumerate() {
        validate_request_ref(errors, &list_path.index(index), name.as_str().unwrap_or_default(), requests);
    }
}

/// Validates a reference: `request` or `request/subrequest`.
pub fn validate_request_ref(errors: &mut Errors, path: &Path<'_>, name: &str, requests: &[Value]) {
    let (request, subrequest) = name.split_once('/').map_or((name, None), |(name, rest)| (name, Some(rest)));
    if subrequest.is_none_or(|rest| !rest.contains('/')) {
        let mut parts = vec![request];
        parts.extend(subrequest.filter(|rest| *rest != request));
        parts.into_iter().for_each(|part| errors.invalid_each(path, part, names::dns1123_label(part)));
    }
    let has_name = |item: &&Value, name: &str| str_field(item, "name") == name;
    let found = requests.iter().find(|item| has_name(item, request));
    let found = found.filter(|found| {
        subrequest.is_none_or(|name| items(found, "firstAvailable").iter().any(|item| has_name(&item, name)))
    });
    if found.is_none() {
        errors.invalid_str(
            path,
            name,
            "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'",
        );
    }
}

/// Requires exactly one of `exactly` and `firstAvailable`.
pub fn request(errors: &mut Errors, path: &Path<'_>, request: &Value) {
    match (request.get("exactly"), items(request, "firstAvailable").is_empty()) {
        (None, true) => errors.required(path, "exactly one of `exactly` or `firstAvailable` is required"),
        (Some(exactly), false) => {
            errors.invalid_str(
                path,
                "",
                "exactly one of `exactly` or `firstAvailable` is required, but multiple fields are set",
            );
            // Only a subrequest has a declarative rule for this field.
            errors.nested_errors(&path.child("exactly.deviceClassName"), NestedErrors::Suppress);
            suppress_handwritten_errors(errors, &path.child("exactly"), exactly);
            for (index, subrequest) in items(request, "firstAvailable").iter().enumerate().take(MAX_SUPPRESSED_ITEMS) {
                suppress_handwritten_errors(errors, &path.child("firstAvailable").index(index), subrequest);
            }
        }
        _ => {}
    }
}

/// In a request that sets both alternatives, Kubernetes applies only its declarative validation to them.
fn suppress_handwritten_errors(errors: &mut Errors, path: &Path<'_>, request: &Value) {
    if errors.is_full() {
        return;
    }
    let mut suppress = |path: &Path<'_>| errors.nested_errors(path, NestedErrors::Suppress);
    for key in ["name", "count", "capacity"] {
        suppress(&path.child(key));
    }
    for index in 0..items(request, "selectors").len().min(MAX_SUPPRESSED_ITEMS) {
        suppress(&path.child("selectors").index(index));
    }
    for index in 0..items(request, "tolerations").len().min(MAX_SUPPRESSED_ITEMS) {
        suppress(&path.child("tolerations").index(index).child("value"));
    }
}

/// Validates `count` against `allocationMode`.
pub fn count(errors: &mut Errors, path: &Path<'_>, request: &Value) {
    let (path, count) = (path.child("count"), int(request, "count").unwrap_or_default());
    match str_field(request, "allocationMode") {
        "All" if count != 0 => {
            errors.invalid(&path, &count.into(), "must not be specified when allocationMode is 'All'")
        }
        "ExactCount" if count <= 0 => errors.invalid(&path, &count.into(), "must be greater than zero"),
        _ => {}
    }
}

/// Validates the `value` of a device toleration against its `operator`.
pub fn toleration(errors: &mut Errors, path: &Path<'_>, toleration: &Value) {
    if let Some(value) = non_empty_str(toleration, "value") {
        let path = path.child("value");
        match str_field(toleration, "operator") {
            "Exists" => errors.invalid_str(&path, value, "must be empty when `operator` is Exists"),
            "Equal" => errors.invalid_each(&path, value, names::label_value(value)),
            _ => {}
        }
    }
}

/// Validates a device's binding conditions and binding failure conditions.
pub fn validate_binding_conditions(errors: &mut Errors, path: &Path<'_>, device: &Value) {
    let [ready, failed] = ["bindingConditions", "bindingFailureConditions"];
    for (key, other) in [(ready, failed), (failed, ready)] {
        if items(device, key).is_empty() && !items(device, other).is_empty() {
            errors.invalid_str(&path.child(key), "", &format!("is required to use `{other}`"));
        }
    }
    let list_path = path.child(failed);
    for (index, condition) in items(device, failed).iter().enumerate() {
        if items(device, ready).contains(condition) {
            errors.invalid(&list_path.index(index), condition, &format!("must not overlap with `{ready}`"));
        }
    }
}

/// Defaults a taint's `timeAdded` to now.
pub fn default_time_added(taint: &mut Value, now: i64) {
    set_default(taint, "timeAdded", time::rfc3339(now));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn error_count(check: impl Fn(&mut Errors, &Path<'_>)) -> usize {
        let mut errors = Errors::new();
        check(&mut errors, &Path::root("x"));
        errors.causes.len()
    }

    #[test]
    fn validates_names() {
        // Each row has a name and its error counts as a driver, pool and attribute name.
        for (name, drivers, pools, attributes) in [
            ("gpu.example.com", 0, 0, 2),
            ("", 1, 1, 2),
            ("Gpu", 0, 1, 1),
            ("a/b", 1, 0, 0),
            ("A/b", 1, 1, 1),
            ("/b", 1, 1, 1),
            ("/", 1, 1, 2),
            ("a/b-c", 1, 0, 1),
            ("a/b/c", 1, 0, 0),
            (&"a".repeat(64), 1, 0, 2),
        ] {
            let value = Value::from(name);
            assert_eq!(error_count(|errors, path| driver(errors, path, &value)), drivers, "driver {name}");
            assert_eq!(error_count(|errors, path| pool(errors, path, &value)), pools, "pool {name}");
            assert_eq!(
                error_count(|errors, path| attribute_name(errors, path, &value)),
                attributes,
                "attribute {name}"
            );
        }
    }

    #[test]
    fn validates_request_references() {
        // Each case has a reference and its error count. A malformed name is also reported as not found.
        let requests = json!([{"name": "a"}, {"name": "b", "firstAvailable": [{"name": "c"}]}]);
        let requests = requests.as_array().expect("a list");
        for (name, expected) in
            [("a", 0), ("b", 0), ("b/c", 0), ("a/c", 1), ("c", 1), ("b/c/d", 1), ("b/C", 2), ("/", 2)]
        {
            assert_eq!(
                error_count(|errors, path| validate_request_ref(errors, path, name, requests)),
                expected,
                "{name}"
            );
        }
    }
}
