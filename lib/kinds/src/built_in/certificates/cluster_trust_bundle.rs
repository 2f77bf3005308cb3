//! ClusterTrustBundle: X.509 trust anchors for pods.

use std::collections::BTreeMap;

use api::{
    json::{non_empty_str, str_field},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;
use x509_parser::pem::Pem;

use crate::{
    built_in::{certificates::common, printer},
    kind::{Kind, Scope, Strategy, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        scope: Scope::Cluster,
        name_rule: names::path_segment,
        columns: vec![Column::name(), Column::string("SignerName", "The associated signer.")],
        selectable_fields: cow_strs(&["spec.signerName"]),
        generation_fields: &[],
        requires_resource_version: true,
        strategy: &ClusterTrustBundles,
        ..Kind::built_in("certificates.k8s.io", "ClusterTrustBundle", "clustertrustbundles")
    }
}

const MAX_BUNDLE_BYTES: usize = 1024 * 1024;

struct ClusterTrustBundles;

impl Strategy for ClusterTrustBundles {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, spec, meta) = (Path::root("spec"), &object["spec"], Path::root("metadata"));
        let signer = str_field(spec, "signerName");
        for key in ["generateName", "name"] {
            if let Some(name) = non_empty_str(&object["metadata"], key) {
                let trimmed_name = if key == "name" { name } else { name.strip_suffix('-').unwrap_or(name) };
                errors.invalid_each(&meta.child(key), name, self::validate_name(trimmed_name, signer));
            }
        }
        common::validate_signer_name(errors, &path.child("signerName"), signer);
        validate_trust_anchors(errors, &path.child("trustBundle"), str_field(spec, "trustBundle"));
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![printer::text_or_none(&object["spec"], "signerName").into()]
    }
}

/// Validates the name: it must start with the signer's name, with `:` for `/`. Without a signer it has no colon.
fn validate_name(name: &str, signer: &str) -> Vec<String> {
    if signer.is_empty() {
        return match name.contains(':') {
            true => vec!["must not contain ':' without a signer".to_owned()],
            false => names::dns1123_subdomain(name),
        };
    }
    let prefix = format!("{}:", signer.replace('/', ":"));
    match name.strip_prefix(&prefix) {
        Some(rest) => names::dns1123_subdomain(rest),
        None => vec![format!("must begin with {prefix}")],
    }
}

fn validate_trust_anchors(errors: &mut Errors, path: &Path<'_>, bundle: &str) {
    if bundle.len() > MAX_BUNDLE_BYTES {
        return errors.too_long(path, MAX_BUNDLE_BYTES);
    }
    let (mut messages, mut occurrences) = (Vec::new(), BTreeMap::new());
    for (index, block) in Pem::iter_from_buffer(bundle.as_bytes()).enumerate() {
        match block.map_err(|_| "not PEM").and_then(ca_certificate) {
            Ok(certificate) => *occurrences.entry(certificate).or_insert(0) += 1,
            Err(problem) => messages.push(format!("block {index} is {problem}")),
        }
    }
    if messages.is_empty() {
        if occurrences.is_empty() {
            messages.push("at least one trust anchor must be provided".to_owned());
        }
        messages.extend(occurrences.values().filter(|count| **count > 1).map(|_| "duplicate trust anchor".to_owned()));
    }
    errors.invalid_each(path, "<value omitted>", messages);
}

/// Returns the certificate if it is a CA.
fn ca_certificate(block: Pem) -> Result<Vec<u8>, &'static str> {
    if block.label != "CERTIFICATE" {
        return Err("not a CERTIFICATE block");
    }
    let certificate = block.parse_x509().map_err(|_| "not a valid certificate")?;
    if !certificate.is_ca() {
        return Err("not a CA certificate");
    }
    Ok(block.contents)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Made by `openssl req -x509 -newkey ed25519 -nodes -keyout /dev/null -days 36500 -subj /CN=ca`.
    const CA_PEM: &str = "-----BEGIN CERTIFICATE-----\n\
        MIIBMDCB46ADAgECAhR/xIRL1VRGzwjAKEinGOrb++4LXzAFBgMrZXAwDTELMAkG\n\
        A1UEAwwCY2EwIBcNMjYxMjIxMDgwMDU2WhgPMjEyNjExMjcwODAwNTZaMA0xCzAJ\n\
        BgNVBAMMAmNhMCowBQYDK2VwAyEA24bjHJ+ytkA7epx4KfYup7Skltv7mK2iTdUm\n\
        IXfLFYOjUzBRMB0GA1UdDgQWBBSolMKLRVL/9I7FXE4b7vQhH2NFlDAfBgNVHSME\n\
        GDAWgBSolMKLRVL/9I7FXE4b7vQhH2NFlDAPBgNVHRMBAf8EBTADAQH/MAUGAytl\n\
        cANBAKQJIIYYurdR3A6PvXVh/WHsAwSG3aYUUcXxyhUONfGdtK719SLcEyR1RObK\n\
        zSbfOOS2myiTUW1TkTiLuPiTFQE=\n\
        -----END CERTIFICATE-----\n";

    #[test]
    fn validates_name_and_anchors() {
        let duplicated = CA_PEM.repeat(2);
        let wrong_label = CA_PEM.replace("CERTIFICATE", "KEY");
        let table = [
            ("a", "", CA_PEM, ""),
            ("a:b", "", CA_PEM, "metadata.name"),
            ("a.b:c:d", "a.b/c", CA_PEM, ""),
            ("a", "a.b/c", CA_PEM, "metadata.name"),
            ("b:c:d", "b/c", CA_PEM, "spec.signerName"),
            ("a", "", "", "spec.trustBundle"),
            ("a", "", &duplicated, "spec.trustBundle"),
            ("a", "", &wrong_label, "spec.trustBundle"),
        ];
        for (name, signer, bundle, expected) in table {
            let object = json!({"metadata": {"name": name}, "spec": {"signerName": signer, "trustBundle": bundle}});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{object}");
        }
    }
}
