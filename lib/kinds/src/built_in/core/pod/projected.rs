//! Validates projected and downward API volumes.

use std::collections::BTreeSet;

use api::{
    json::{int, items, member, non_empty_str, str_field},
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use serde_json::Value;

use super::env::{validate_divisor, validate_field_ref, validate_resource_field_ref};
use crate::built_in::certificates::{self, pod_certificate_request};

/// The downward API fields available to volumes.
const VOLUME_FIELDS: &[&str] =
    &["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];

const CERTIFICATE_PATH_FIELDS: [&str; 3] = ["credentialBundlePath", "keyPath", "certificateChainPath"];
const KEY_TYPES: [&str; 6] = ["ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519", "RSA3072", "RSA4096"];

/// Validates an item's `path`. Like Kubernetes, reports errors at `<field_path>.path`, without the item's index.
fn validate_item_path(errors: &mut Errors, field_path: &Path<'_>, item: &Value) {
    validate_file_path(errors, &field_path.child("path"), str_field(item, "path"));
}

fn validate_mode(errors: &mut Errors, field_path: &Path<'_>, mode: Option<i64>) {
    if let Some(mode) = mode
        && !(0..=0o777).contains(&mode)
    {
        errors.invalid(field_path, &mode.into(), "must be from 0 to 0777 (octal)");
    }
}

/// Like Kubernetes, reports errors at the field path of the source, without `items[index]`.
pub fn validate_downward_items(errors: &mut Errors, field_path: &Path<'_>, source: &Value) {
    for item in items(source, "items") {
        validate_item_path(errors, field_path, item);
        let (field, resource) = (item.get("fieldRef"), item.get("resourceFieldRef"));
        if let Some(field) = field {
            validate_field_ref(errors, &field_path.child("fieldRef"), field, VOLUME_FIELDS);
        }
        match (field, resource) {
            (Some(_), Some(_)) => {
                errors.invalid_str(field_path, "resource", "fieldRef and resourceFieldRef exclude each other")
            }
            (Some(_), None) => {}
            (None, Some(resource)) => {
                let field_path = field_path.child("resourceFieldRef");
                if str_field(resource, "containerName").is_empty() {
                    errors.required(&field_path.child("containerName"), "");
                    validate_divisor(errors, &field_path, resource);
                } else {
                    validate_resource_field_ref(errors, &field_path, resource);
                }
            }
            (None, None) => errors.required(field_path, "one of fieldRef and resourceFieldRef is required"),
        }
        validate_mode(errors, &field_path.child("mode"), int(item, "mode"));
    }
}

/// Kubernetes' bounds on a token's lifetime, in seconds.
pub const TOKEN_TTL_RANGE: std::ops::RangeInclusive<i64> = 600..=1 << 32;

pub fn validate_projected(errors: &mut Errors, field_path: &Path<'_>, source: &Value) {
    let list_path = field_path.child("sources");
    for (index, projection) in items(source, "sources").iter().enumerate() {
        let source_path = list_path.index(index);
        if errors.is_strict() && projection.as_object().is_some_and(|kinds| kinds.len() > 1) {
            errors.forbidden(&source_path, "each source must be a separate list item");
            errors.nested_errors(&source_path, NestedErrors::Report);
        }
        if let Some(found) = projection.get("downwardAPI") {
            validate_downward_items(errors, &source_path.child("downwardAPI"), found);
        }
        if let Some(token) = projection.get("serviceAccountToken") {
            if let Some(seconds) = int(token, "expirationSeconds")
                && !TOKEN_TTL_RANGE.contains(&seconds)
            {
                let field_path = source_path.child("serviceAccountToken");
                errors.invalid(
                    &field_path.child("expirationSeconds"),
                    &seconds.into(),
                    "must be from 600 to 2^32 seconds",
                );
            }
            validate_item_path(errors, field_path, token);
        }
        if let Some(bundle) = projection.get("clusterTrustBundle") {
            validate_trust_bundle(errors, &source_path.child("clusterTrustBundle"), bundle);
        }
        if let Some(certificate) = projection.get("podCertificate") {
            validate_pod_certificate(errors, &source_path.child("podCertificate"), certificate);
        }
    }
    reject_duplicate_paths(errors, field_path, source);
}

/// Validates a ClusterTrustBundle projection: by name, or by signer and selector.
fn validate_trust_bundle(errors: &mut Errors, field_path: &Path<'_>, bundle: &Value) {
    match (bundle["name"].as_str(), bundle["signerName"].as_str()) {
        (Some(_), Some(_)) => errors.invalid(field_path, bundle, "only one of name and signerName may be used"),
        (None, None) => errors.required(field_path, "either name or signerName must be specified"),
        (Some(name), None) => {
            if name.is_empty() {
                errors.required(&field_path.child("name"), "");
            }
            // The name of a signer's bundle starts with the signer's name and a colon.
            let suffix = name.rsplit_once(':').filter(|(signer, _)| !signer.is_empty() && !signer.contains('/'));
            if errors.is_strict() {
                let messages = names::dns1123_subdomain(suffix.map_or(name, |(_, suffix)| suffix));
                errors.invalid_each(&field_path.child("name"), name, messages);
            }
            if let Some(selector) = bundle.get("labelSelector") {
                errors.invalid(&field_path.child("labelSelector"), selector, "must be unset if name is specified");
            }
        }
        (None, Some("")) => errors.required(&field_path.child("signerName"), "must be a valid signer name"),
        (None, Some(signer)) => {
            certificates::common::validate_signer_name(errors, &field_path.child("signerName"), signer)
        }
    }
    if bundle.get("name").is_some() || bundle.get("signerName").is_none() {
        errors.nested_errors(&field_path.child("labelSelector"), NestedErrors::Suppress);
    }
    validate_file_path(errors, &field_path.child("path"), str_field(bundle, "path"));
}

/// Kubernetes' bounds on a pod certificate's lifetime, in seconds. `kubernetes.io` signers allow one day.
const CERTIFICATE_TTL_RANGE: (i64, i64) = (3600, 91 * DAY_SECONDS);
const DAY_SECONDS: i64 = 86_400;

fn validate_pod_certificate(errors: &mut Errors, field_path: &Path<'_>, certificate: &Value) {
    let signer = str_field(certificate, "signerName");
    certificates::common::validate_signer_name(errors, &field_path.child("signerName"), signer);
    if signer.is_empty() {
        errors.required(&field_path.child("signerName"), "");
    }
    if errors.is_strict() {
        errors.one_of(&field_path.child("keyType"), Some(str_field(certificate, "keyType")), &KEY_TYPES);
        let key = "userAnnotations";
        pod_certificate_request::validate_annotations(errors, &field_path.child(key), certificate, key);
    }
    if let Some(seconds) = int(certificate, "maxExpirationSeconds") {
        let (shortest, longest) = CERTIFICATE_TTL_RANGE;
        let longest = if certificates::common::is_kubernetes_signer(signer) { DAY_SECONDS } else { longest };
        let field_path = field_path.child("maxExpirationSeconds");
        if seconds < shortest {
            errors.invalid(
                &field_path,
                &seconds.into(),
                &format!("if provided, maxExpirationSeconds must be >= {shortest}"),
            );
        } else if seconds > longest {
            errors.invalid(
                &field_path,
                &seconds.into(),
                &format!("if provided, maxExpirationSeconds must be <= {longest}"),
            );
        }
    }
    let present: Vec<&str> =
        CERTIFICATE_PATH_FIELDS.into_iter().filter(|key| non_empty_str(certificate, key).is_some()).collect();
    if present.is_empty() {
        errors.required(field_path, "specify at least one of credentialBundlePath, keyPath, and certificateChainPath");
    }
    present.into_iter().for_each(|key| validate_file_path(errors, &field_path.child(key), str_field(certificate, key)));
}

fn validate_file_path(errors: &mut Errors, field_path: &Path<'_>, path: &str) {
    match path {
        "" => errors.required(field_path, ""),
        path => errors.invalid_each(field_path, path, names::file_path(path)),
    }
}

/// Rejects duplicate paths, which would overwrite each other.
fn reject_duplicate_paths(errors: &mut Errors, field_path: &Path<'_>, source: &Value) {
    let mut paths = BTreeSet::new();
    for projection in items(source, "sources") {
        let bundle = projection.get("clusterTrustBundle").map(|bundle| str_field(bundle, "path"));
        let certificate = CERTIFICATE_PATH_FIELDS.map(|key| non_empty_str(member(projection, "podCertificate"), key));
        for path in certificate.into_iter().flatten().chain(bundle) {
            if errors.is_strict() && !paths.insert(path) {
                errors.invalid_str(field_path, path, "conflicting duplicate paths");
            }
        }
        for key in ["secret", "configMap", "downwardAPI"] {
            let Some(found) = projection.get(key) else { continue };
            for path in items(found, "items").iter().filter_map(|item| non_empty_str(item, "path")) {
                if !paths.insert(path) {
                    let value = if key == "downwardAPI" { path } else { str_field(found, "name") };
                    errors.invalid_str(field_path, value, "conflicting duplicate paths");
                }
            }
        }
    }
}
