//! Validation shared by webhooks and admission policies. `data/rules.txt` refers to these checks.

use std::collections::HashSet;

use api::{
    json::{items, non_empty_str, str_field},
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use cel::{AdmissionEnv, Type};
use serde_json::Value;

/// Validates a match rule. A wildcard must be the only entry.
pub fn rule(errors: &mut Errors, field_path: &Path<'_>, rule: &Value) {
    for key in ["operations", "apiGroups", "apiVersions"] {
        let entries = items(rule, key);
        if entries.len() > 1 && entries.iter().any(|item| item == "*") {
            errors.invalid(&field_path.child(key), &rule[key], "if '*' is present, must not specify other values");
        }
    }
    let list_path = field_path.child("apiVersions");
    for (index, _) in items(rule, "apiVersions").iter().enumerate().filter(|(_, version)| *version == "") {
        errors.required(&list_path.index(index), "");
    }
    validate_resources(errors, &field_path.child("resources"), &rule["resources"]);
}

/// Validates a rule's `resources`, and that no wildcard overlaps another entry. Entries have the forms `pods`,
/// `pods/status`, `pods/*`, `*/status`, `*` (no subresources) and `*/*` (everything).
fn validate_resources(errors: &mut Errors, list_path: &Path<'_>, resources: &Value) {
    let entries: Vec<&str> = resources.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let mut seen = Vec::new();
    for (index, resource) in entries.iter().enumerate() {
        let field_path = list_path.index(index);
        if resource.is_empty() {
            errors.required(&field_path, "");
        }
        let Some((base, subresource)) = resource.split_once('/') else { continue };
        for wildcard in [(base, "*"), ("*", subresource)] {
            if seen.contains(&wildcard) {
                errors.invalid_str(
                    &field_path,
                    resource,
                    &format!("'{}/{}' already covers this resource", wildcard.0, wildcard.1),
                );
            }
        }
        seen.push((base, subresource));
    }
    if entries.len() > 1 && entries.contains(&"*/*") {
        errors.invalid(list_path, resources, "if '*/*' is present, must not specify other resources");
    }
    // As in Kubernetes, only the last entry without a subresource counts, so `["pods", "*"]` is accepted.
    let last = entries.iter().rfind(|resource| !resource.is_empty() && !resource.contains('/'));
    if entries.contains(&"*") && last.is_some_and(|last| *last != "*") {
        errors.invalid(
            list_path,
            resources,
            "if '*' is present, must not specify other resources without subresources",
        );
    }
}

/// Validates a `clientConfig`: a URL or a service.
pub fn client(errors: &mut Errors, field_path: &Path<'_>, client: &Value) {
    match (client.get("url"), client.get("service")) {
        (Some(address), None) => validate_url(errors, &field_path.child("url"), address.as_str().unwrap_or_default()),
        (None, Some(service)) => {
            let field_path = field_path.child("service");
            validate_service_path(errors, &field_path.child("path"), str_field(service, "path"));
        }
        _ => {
            errors.required(field_path, "exactly one of url or service is required");
            errors.nested_errors(&field_path.child("service"), NestedErrors::Suppress);
        }
    }
}

/// Validates an admission webhook's `clientConfig`, whose service needs a name and a namespace.
pub fn webhook(errors: &mut Errors, field_path: &Path<'_>, client: &Value) {
    self::client(errors, field_path, client);
    if let Some(service) = client.get("service").filter(|_| client.get("url").is_none()) {
        for key in ["name", "namespace"].into_iter().filter(|key| str_field(service, key).is_empty()) {
            // Kubernetes reports a missing `name` under `namespace` and vice versa, so do the same.
            let other = if key == "name" { "namespace" } else { "name" };
            errors.required(&field_path.child("service").child(other), &format!("`{key}` is required"));
        }
    }
}

/// Validates `matchConditions`.
pub fn validate_match_conditions(errors: &mut Errors, field_path: &Path<'_>, parent: &Value, env: &AdmissionEnv) {
    let list_path = field_path.child("matchConditions");
    for (index, condition) in items(parent, "matchConditions").iter().enumerate() {
        env.check(
            errors,
            &list_path.index(index).child("expression"),
            str_field(condition, "expression"),
            &[Type::BOOL],
        );
    }
}

/// The review versions that the API server can send.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

/// Validates a list of review versions.
pub fn validate_review_versions(errors: &mut Errors, list_path: &Path<'_>, versions: &[Value]) {
    let mut seen = HashSet::new();
    for (index, version) in versions.iter().filter_map(Value::as_str).enumerate() {
        match seen.insert(version) {
            true => errors.invalid_each(&list_path.index(index), version, names::dns1035_label(version)),
            false => errors.invalid_str(&list_path.index(index), version, "duplicate version"),
        }
    }
    if !versions.is_empty() && !REVIEW_VERSIONS.iter().any(|supported| seen.contains(supported)) {
        errors.invalid(list_path, &versions.into(), "must include at least one of v1, v1beta1");
    }
}

/// `https://host[:port][/path]`
fn validate_url(errors: &mut Errors, field_path: &Path<'_>, url: &str) {
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    if url.bytes().any(|byte| byte.is_ascii_control()) || !url.split('%').skip(1).all(is_escape) {
        return errors
            .required(field_path, "url must be a valid URL, without control characters or invalid '%' escapes");
    }
    let (rest, fragment) = url.split_once('#').unwrap_or((url, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (scheme, rest) = rest.split_once(':').unwrap_or(("", rest));
    let authority = rest.strip_prefix("//").map_or("", |rest| rest.split('/').next().unwrap_or_default());
    let (user, host) = authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
    if !scheme.eq_ignore_ascii_case("https") {
        errors.invalid_str(field_path, scheme, "the scheme must be 'https'");
    }
    if host.is_empty() {
        errors.invalid_str(field_path, host, "host must be specified");
    }
    for (component, part) in [("user", user), ("fragment", non_empty(fragment)), ("query", non_empty(query))] {
        if let Some(part) = part {
            errors.invalid_str(field_path, part, &format!("the URL must not have a {component} component"));
        }
    }
}

fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

/// Validates a service path: each segment is a DNS subdomain.
fn validate_service_path(errors: &mut Errors, field_path: &Path<'_>, path: &str) {
    if matches!(path, "" | "/") {
        return;
    }
    if !path.starts_with('/') {
        errors.invalid_str(field_path, path, "must start with '/'");
    }
    // Skip the first character even if it is not a slash.
    let segments = path.chars().next().map_or("", |first| &path[first.len_utf8()..]);
    for segment in segments.strip_suffix('/').unwrap_or(segments).split('/') {
        match segment {
            "" => errors.invalid_str(field_path, path, "path segments may not be empty"),
            _ => errors.invalid_each(field_path, path, names::dns1123_subdomain(segment)),
        }
    }
}

/// Validates `paramKind`.
pub fn param_kind(errors: &mut Errors, field_path: &Path<'_>, kind: &Value) {
    if let Some(version) = non_empty_str(kind, "apiVersion") {
        let field_path = field_path.child("apiVersion");
        let (group, version) = version.split_once('/').unwrap_or(("", version));
        if version.contains('/') {
            errors.invalid_str(&field_path, version, "must contain at most one '/'");
        } else {
            errors.invalid_joined(
                &field_path,
                group,
                &non_empty(group).map(names::dns1123_subdomain).unwrap_or_default(),
            );
            errors.invalid_joined(&field_path, version, &names::dns1035_label(version));
        }
    }
    if let Some(kind) = non_empty_str(kind, "kind") {
        errors.invalid_joined(&field_path.child("kind"), kind, &names::dns1035_label(&kind.to_lowercase()));
    }
}

/// Validates `paramRef`: a name or a selector.
pub fn param_ref(errors: &mut Errors, field_path: &Path<'_>, reference: &Value) {
    match (non_empty_str(reference, "name"), reference.get("selector")) {
        (None, None) => errors.required(field_path, "one of name or selector must be specified"),
        (Some(_), Some(_)) => {
            for key in ["name", "selector"] {
                errors.forbidden(&field_path.child(key), "name and selector are mutually exclusive");
            }
            // A Forbidden error would otherwise suppress the errors inside the selector.
            errors.nested_errors(&field_path.child("selector"), NestedErrors::Report);
        }
        _ => {}
    }
    let field_path = field_path.child("parameterNotFoundAction");
    match non_empty_str(reference, "parameterNotFoundAction") {
        None => errors.required(&field_path, ""),
        action => errors.one_of(&field_path, action, &["Allow", "Deny"]),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn error_fields(check: fn(&mut Errors, &Path<'_>, &Value), value: &Value) -> String {
        let mut errors = Errors::new();
        check(&mut errors, &Path::root("x"), value);
        let fields: Vec<String> = errors.causes.into_iter().map(|cause| cause.field).collect();
        fields.join(" ")
    }

    #[test]
    fn wildcards_must_be_alone() {
        let table = [
            (json!({"operations": ["*"], "apiGroups": [""], "resources": ["pods", "pods/status"]}), ""),
            (json!({"operations": ["*", "CREATE"], "apiVersions": ["v1", ""]}), "x.operations x.apiVersions[1]"),
            (json!({"resources": ["pods/*", "pods/status", "*/status", "a/status"]}), "x.resources[1] x.resources[3]"),
            (json!({"resources": ["*/*", "pods"]}), "x.resources"),
            (json!({"resources": ["*", "pods/status"]}), ""),
            (json!({"resources": ["*", "", "pods"]}), "x.resources[1] x.resources"),
        ];
        for (input, fields) in table {
            assert_eq!(error_fields(rule, &input), fields, "{input}");
        }
    }

    #[test]
    fn validates_client_config() {
        let table = [
            (json!({}), "x"),
            (json!({"url": "https://a", "service": {}}), "x"),
            (json!({"url": "https://a:1/b"}), ""),
            (json!({"url": "http://a"}), "x.url"),
            (json!({"url": "https://b:c@a/?d#e"}), "x.url x.url x.url"),
            (json!({"url": "a"}), "x.url x.url"),
            (json!({"service": {"path": "/a/b/"}}), ""),
            (json!({"service": {"path": "/a//b"}}), "x.service.path"),
            (json!({"service": {"path": "a_b"}}), "x.service.path x.service.path"),
        ];
        for (input, fields) in table {
            assert_eq!(error_fields(client, &input), fields, "{input}");
        }
    }

    #[test]
    fn validates_param_kind_and_ref() {
        let table = [
            (json!({"apiVersion": "v1", "kind": "ConfigMap"}), ""),
            (json!({"apiVersion": "a.b/v1", "kind": "A b"}), "x.kind"),
            (json!({"apiVersion": "A/1", "kind": "A"}), "x.apiVersion x.apiVersion"),
            (json!({"apiVersion": "a/b/c", "kind": "A"}), "x.apiVersion"),
        ];
        for (input, fields) in table {
            assert_eq!(error_fields(param_kind, &input), fields, "{input}");
        }
        let table = [
            (json!({"selector": {}, "parameterNotFoundAction": "Deny"}), ""),
            (json!({"parameterNotFoundAction": "Allow"}), "x"),
            (json!({"name": "a", "selector": {}}), "x.name x.selector x.parameterNotFoundAction"),
            (json!({"name": "a", "parameterNotFoundAction": "Warn"}), "x.parameterNotFoundAction"),
        ];
        for (input, fields) in table {
            assert_eq!(error_fields(param_ref, &input), fields, "{input}");
        }
    }
}
