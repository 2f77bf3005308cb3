//! Validates a container's environment, and references to the downward API.

use api::{
    json::{get, items, non_empty_str, str_field},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

use super::volumes::Volumes;

pub fn validate(errors: &mut Errors, field_path: &Path<'_>, container: &Value, volumes: &Volumes<'_>) {
    let list = field_path.child("envFrom");
    for source in items(container, "envFrom") {
        if source.get("configMapRef").is_some() == source.get("secretRef").is_some() {
            errors.invalid_str(&list, "", "each must have one of `configMapRef` and `secretRef`");
        }
    }
    let list = field_path.child("env");
    for (index, variable) in items(container, "env").iter().enumerate() {
        let Some(source) = variable.get("valueFrom") else { continue };
        let field_path = list.index(index);
        let field_path = field_path.child("valueFrom");
        // The schema rules report a missing or ambiguous source.
        if non_empty_str(variable, "value").is_some() && source.as_object().is_some_and(|kinds| kinds.len() == 1) {
            errors.invalid_str(&field_path, "", "may not be specified when `value` is not empty");
        }
        if let Some(file) = source.get("fileKeyRef") {
            let (field_path, name) = (field_path.child("fileKeyRef"), str_field(file, "volumeName"));
            match volumes.get(name) {
                None => errors.not_found(&field_path.child("volumeName"), name),
                Some(volume) if get(volume, "emptyDir").is_none() => {
                    errors.invalid_str(&field_path.child("volumeName"), name, "must be an `emptyDir`");
                }
                Some(_) => {}
            }
        }
        if let Some(field) = source.get("fieldRef") {
            validate_field_ref(errors, &field_path.child("fieldRef"), field, ENVIRONMENT_FIELDS);
        }
        if let Some(reference) = source.get("resourceFieldRef") {
            validate_resource_field_ref(errors, &field_path.child("resourceFieldRef"), reference);
        }
    }
}

const DOWNWARD_API_RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
const HUGE_PAGE_PREFIXES: [&str; 2] = ["limits.hugepages-", "requests.hugepages-"];
/// The valid divisors for CPU and for bytes.
const CPU_DIVISORS: [&str; 2] = ["1m", "1"];
const BYTE_DIVISORS: [&str; 13] = ["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];

/// The downward API fields available to environment variables.
const ENVIRONMENT_FIELDS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

/// All pod fields that the downward API recognizes.
const DOWNWARD_API_FIELDS: [&str; 14] = [
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.restartPolicy",
    "spec.schedulerName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.phase",
    "status.podIP",
    "status.podIPs",
];

/// Validates a `fieldRef`: one of `supported`, or a single label or annotation.
pub fn validate_field_ref(errors: &mut Errors, field_path: &Path<'_>, reference: &Value, supported: &[&str]) {
    let path_field = field_path.child("fieldPath");
    let Some(path) = non_empty_str(reference, "fieldPath") else { return errors.required(&path_field, "") };
    if !matches!(str_field(reference, "apiVersion"), "" | "v1") {
        return errors.invalid_str(&path_field, path, "error converting fieldPath: unsupported pod version");
    }
    // The field's name before Kubernetes 1.0.
    let path = if path == "spec.host" { "spec.nodeName" } else { path };
    let subscript = |field: &str| path.strip_prefix(field)?.strip_prefix("['")?.strip_suffix("']");
    match (subscript("metadata.labels"), subscript("metadata.annotations")) {
        (Some(key), _) => errors.invalid_each(field_path, key, names::qualified_name(key)),
        (_, Some(key)) => errors.invalid_each(field_path, key, names::qualified_name(&key.to_lowercase())),
        _ if supported.contains(&path) => {}
        _ if DOWNWARD_API_FIELDS.contains(&path) => errors.not_supported(&path_field, path, supported),
        _ => errors.invalid_str(&path_field, path, "error converting fieldPath: field label not supported"),
    }
}

pub fn validate_resource_field_ref(errors: &mut Errors, field_path: &Path<'_>, reference: &Value) {
    let resource = str_field(reference, "resource");
    if resource.is_empty() {
        errors.required(&field_path.child("resource"), "");
    } else if !is_exposed_resource(resource) {
        errors.not_supported(&field_path.child("resource"), resource, &DOWNWARD_API_RESOURCES);
    }
    validate_divisor(errors, field_path, reference);
}

fn is_exposed_resource(resource: &str) -> bool {
    DOWNWARD_API_RESOURCES.contains(&resource) || HUGE_PAGE_PREFIXES.iter().any(|prefix| resource.starts_with(prefix))
}

pub fn validate_divisor(errors: &mut Errors, field_path: &Path<'_>, reference: &Value) {
    let resource = str_field(reference, "resource");
    let divisors: &[&str] = match resource {
        "limits.cpu" | "requests.cpu" => &CPU_DIVISORS,
        _ if is_exposed_resource(resource) => &BYTE_DIVISORS,
        _ => return,
    };
    let Some(divisor) = non_empty_str(reference, "divisor") else { return };
    // Go clients serialize an unset divisor as "0".
    if divisor != "0" && !divisors.contains(&divisor) {
        let detail = format!("only divisors {} are supported with {resource}", divisors.join(", "));
        errors.invalid_str(&field_path.child("divisor"), divisor, &detail);
    }
}
