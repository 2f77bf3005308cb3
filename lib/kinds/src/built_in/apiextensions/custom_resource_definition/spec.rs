//! Validates a CRD's spec apart from its schemas: names, versions, subresources, columns and conversion.

use std::collections::HashSet;

use api::{
    json::{int, is_true, items, non_empty_str, str_field},
    validation::{
        field::{Errors, Path},
        names::{dns1035_label, dns1123_subdomain, port_number},
    },
};
use serde_json::Value;

use super::schema;
use crate::built_in::admissionregistration;

/// A field that is set per version.
struct PerVersionField {
    key: &'static str,
    /// The top-level path under which Kubernetes reports errors if all versions agree.
    shared_path: &'static str,
    check: fn(&mut Errors, &Path<'_>, &Value),
}

const PER_VERSION_FIELDS: [PerVersionField; 4] = [
    PerVersionField { key: "schema", shared_path: "validation", check: schema::check },
    PerVersionField { key: "subresources", shared_path: "subresources", check: validate_subresources },
    PerVersionField {
        key: "additionalPrinterColumns",
        shared_path: "additionalPrinterColumns",
        check: validate_columns,
    },
    PerVersionField { key: "selectableFields", shared_path: "selectableFields", check: validate_selectable_fields },
];

const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] = ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
/// Each selectable field adds work to every write.
const MAX_SELECTABLE_FIELDS: usize = 8;
const MAX_WARNING_BYTES: usize = 256;

pub fn check(errors: &mut Errors, spec: &Value) {
    let (path, group) = (Path::root("spec"), str_field(spec, "group"));
    let (field_path, messages) = (path.child("group"), dns1123_subdomain(group));
    if !group.is_empty() {
        errors.invalid_joined(&field_path, group, &messages);
        if messages.is_empty() && !group.contains('.') {
            errors.invalid_str(&field_path, group, "should be a domain with at least one dot");
        }
    }
    let field_path = path.child("names");
    for key in ["plural", "singular", "kind", "listKind"] {
        if non_empty_str(&spec["names"], key).is_none() {
            errors.required(&field_path.child(key), "");
        }
    }
    validate_names(errors, &field_path, &spec["names"]);
    if is_true(spec, "preserveUnknownFields") {
        reject_preserve_unknown_fields(errors, &path, spec);
    }
    validate_versions(errors, &path, items(spec, "versions"));
    validate_conversion(errors, &path.child("conversion"), &spec["conversion"]);
}

/// Validates requested or accepted names.
pub fn validate_names(errors: &mut Errors, field_path: &Path<'_>, names: &Value) {
    for key in ["plural", "singular", "kind", "listKind"] {
        if let Some(name) = non_empty_str(names, key) {
            let is_kind = key.to_lowercase().ends_with("kind");
            let messages = if is_kind { dns1035_label(&name.to_lowercase()) } else { dns1035_label(name) };
            errors.invalid_joined(&field_path.child(key), name, &messages);
        }
    }
    if let Some(kind) = non_empty_str(names, "kind").filter(|kind| *kind == str_field(names, "listKind")) {
        errors.invalid_str(&field_path.child("listKind"), kind, "must differ from `kind`");
    }
    for key in ["shortNames", "categories"] {
        let list_path = field_path.child(key);
        for (index, name) in items(names, key).iter().filter_map(Value::as_str).enumerate() {
            errors.invalid_joined(&list_path.index(index), name, &dns1035_label(name));
        }
    }
}

/// Rejects `preserveUnknownFields`, which predates structural schemas.
fn reject_preserve_unknown_fields(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let field_path = path.child("preserveUnknownFields");
    errors.invalid(
        &field_path,
        &true.into(),
        "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in the schema instead",
    );
    if items(spec, "versions").iter().any(|version| schema::has_defaults(&version["schema"]["openAPIV3Schema"])) {
        errors.invalid(&field_path, &true.into(), "must be false in order to use defaults in the schema");
    }
    if str_field(&spec["conversion"], "strategy") != "None" {
        let field_path = path.child("conversion");
        errors.invalid(
            &field_path.child("strategy"),
            &spec["conversion"]["strategy"],
            "must be None if spec.preserveUnknownFields is true",
        );
    }
}

fn validate_versions(errors: &mut Errors, path: &Path<'_>, versions: &[Value]) {
    let (list_path, mut seen) = (path.child("versions"), HashSet::new());
    for (index, version) in versions.iter().enumerate() {
        let (field_path, name) = (list_path.index(index), str_field(version, "name"));
        seen.insert(name);
        errors.invalid_joined(&field_path.child("name"), name, &dns1035_label(name));
        if version.pointer("/schema/openAPIV3Schema").is_none() {
            errors.required(&field_path.child("schema").child("openAPIV3Schema"), "");
        }
        if let Some(warning) = version.get("deprecationWarning").and_then(Value::as_str) {
            validate_deprecation_warning(
                errors,
                &field_path.child("deprecationWarning"),
                warning,
                is_true(version, "deprecated"),
            );
        }
    }
    let version_names: Value = versions.iter().map(|version| version["name"].clone()).collect();
    if seen.len() < versions.len() {
        errors.invalid(&list_path, &version_names, "must contain unique version names");
    }
    if versions.iter().filter(|version| is_true(version, "storage")).count() != 1 {
        errors.invalid(&list_path, &version_names, "must have exactly one version marked as storage version");
    }
    let Some(first) = versions.first() else { return };
    let is_same = |key: &str| versions.iter().all(|version| version.get(key) == first.get(key));
    let is_schema_same = is_same("schema");
    for versioned in &PER_VERSION_FIELDS {
        // If all versions agree on a field, check it once, under its shared path. Selectable fields refer to the
        // schema, so for them the schemas must agree too.
        if is_same(versioned.key) && (versioned.key != "selectableFields" || is_schema_same) {
            // A status subresource adds checks on the schema's root, so prefer a version that has one.
            let strictest = versions.iter().find(|version| schema::has_status(version)).unwrap_or(first);
            (versioned.check)(errors, &path.child(versioned.shared_path), strictest);
            continue;
        }
        for (index, version) in versions.iter().enumerate() {
            (versioned.check)(errors, &list_path.index(index).child(versioned.key), version);
        }
    }
}

fn validate_deprecation_warning(errors: &mut Errors, field_path: &Path<'_>, warning: &str, is_deprecated: bool) {
    if !is_deprecated {
        return errors.invalid_str(field_path, warning, "can only be set for deprecated versions");
    }
    let is_unprintable = |char: char| char.is_control() || char.is_whitespace() && char != ' ';
    let checks = [
        (warning.len() > MAX_WARNING_BYTES, "must have at most 256 bytes"),
        (warning.is_empty(), "must not be empty"),
        (warning.contains(is_unprintable), "must only contain printable UTF-8 characters"),
    ];
    errors.invalid_each(
        field_path,
        warning,
        checks.into_iter().filter(|(applies, _)| *applies).map(|(_, detail)| detail.to_owned()),
    );
}

fn validate_subresources(errors: &mut Errors, field_path: &Path<'_>, version: &Value) {
    const PATHS: [(&str, &[&str]); 3] = [
        ("specReplicasPath", &[".spec."]),
        ("statusReplicasPath", &[".status."]),
        ("labelSelectorPath", &[".spec.", ".status."]),
    ];
    let (field_path, Some(scale)) = (field_path.child("scale"), version.pointer("/subresources/scale")) else { return };
    for (key, roots) in PATHS {
        match non_empty_str(scale, key) {
            None if key != "labelSelectorPath" => errors.required(&field_path.child(key), ""),
            Some(path) if !roots.iter().any(|root| path.starts_with(root)) => {
                errors.invalid_str(
                    &field_path.child(key),
                    path,
                    &format!("must be a json path under {}", roots.join(" or ")),
                );
            }
            _ => {}
        }
    }
}

fn validate_columns(errors: &mut Errors, list_path: &Path<'_>, version: &Value) {
    for (index, column) in items(version, "additionalPrinterColumns").iter().enumerate() {
        let field_path = list_path.index(index);
        for key in ["name", "type"] {
            if non_empty_str(column, key).is_none() {
                errors.required(&field_path.child(key), "");
            }
        }
        for (key, allowed) in [("type", &COLUMN_TYPES[..]), ("format", &COLUMN_FORMATS[..])] {
            if let Some(value) = non_empty_str(column, key).filter(|value| !allowed.contains(value)) {
                errors.invalid_str(&field_path.child(key), value, &format!("must be one of {}", allowed.join(",")));
            }
        }
        // Kubernetes reports errors in `jsonPath` under its internal field name, `JSONPath`.
        match non_empty_str(column, "jsonPath") {
            None => errors.required(&field_path.child("JSONPath"), ""),
            Some(path) if !path.starts_with('.') => {
                errors.invalid_str(&field_path.child("JSONPath"), path, "must be a path that starts with '.'");
            }
            Some(_) => {}
        }
    }
}

fn validate_selectable_fields(errors: &mut Errors, list_path: &Path<'_>, version: &Value) {
    let fields = items(version, "selectableFields");
    let Some(schema) = version.pointer("/schema/openAPIV3Schema") else {
        if !fields.is_empty() {
            errors.invalid_str(list_path, "", "may only be set when a schema is specified");
        }
        return;
    };
    let mut seen = HashSet::new();
    for (index, field) in fields.iter().enumerate() {
        let (field_path, Some(path)) = (list_path.index(index), non_empty_str(field, "jsonPath")) else {
            errors.required(&list_path.index(index).child("jsonPath"), "");
            continue;
        };
        let Some(found) = schema::schema_at_path(schema, path).filter(|_| !path.contains('[')) else {
            errors.invalid_str(
                &field_path.child("jsonPath"),
                path,
                "is an invalid path: does not refer to a field in the schema",
            );
            continue;
        };
        if path.starts_with(".metadata.") {
            errors.invalid_str(&field_path, path, "must not point to fields in metadata");
        }
        if !["string", "boolean", "integer"].contains(&str_field(found, "type")) {
            errors.invalid_str(&field_path, path, "must point to a field of type string, boolean or integer");
        }
        if !seen.insert(path) {
            errors.duplicate(&field_path, &path.into());
        }
    }
    if seen.len() > MAX_SELECTABLE_FIELDS {
        errors.too_many(list_path, seen.len(), MAX_SELECTABLE_FIELDS);
    }
}

fn validate_conversion(errors: &mut Errors, field_path: &Path<'_>, conversion: &Value) {
    let webhook = &conversion["webhook"];
    let (client_config, versions) = (webhook.get("clientConfig"), items(webhook, "conversionReviewVersions"));
    // Kubernetes reports errors under the paths of its internal type, which has no `webhook` level.
    let (client_path, versions_path) =
        (field_path.child("webhookClientConfig"), field_path.child("conversionReviewVersions"));
    if str_field(conversion, "strategy") != "Webhook" {
        for (field_path, is_set) in [(client_path, client_config.is_some()), (versions_path, !versions.is_empty())] {
            if is_set {
                errors.forbidden(&field_path, "should not be set when strategy is not set to Webhook");
            }
        }
        return;
    }
    match client_config {
        None => errors.required(&client_path, "`strategy` is Webhook"),
        Some(client) => {
            admissionregistration::common::client(errors, &client_path, client);
            if let Some(service) = client.get("service").filter(|_| client.get("url").is_none()) {
                self::validate_service(errors, &client_path.child("service"), service);
            }
        }
    }
    if versions.is_empty() {
        errors.required(&versions_path, "");
    }
    admissionregistration::common::validate_review_versions(errors, &versions_path, versions);
}

fn validate_service(errors: &mut Errors, field_path: &Path<'_>, service: &Value) {
    for key in ["namespace", "name"] {
        if non_empty_str(service, key).is_none() {
            errors.required(&field_path.child(key), "");
        }
    }
    if let Some(port) = int(service, "port") {
        for message in port_number(port) {
            errors.invalid(&field_path.child("port"), &port.into(), &message);
        }
    }
}
