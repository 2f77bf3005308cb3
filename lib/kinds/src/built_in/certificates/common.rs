//! Signer name validation and PEM parsing for the certificate kinds.

use api::validation::{
    field::{Errors, Path},
    names,
};
use x509_parser::pem::Pem;

/// The maximum length of a signer name, sized for the form `<domain>/<namespace>.<name>`.
const MAX_SIGNER_LEN: usize = names::SUBDOMAIN_LIMIT + 1 + names::LABEL_LIMIT + 1 + names::SUBDOMAIN_LIMIT;

/// Returns whether the signer is under `kubernetes.io`.
pub fn is_kubernetes_signer(signer: &str) -> bool {
    let domain = signer.split('/').next().unwrap_or_default();
    domain.strip_suffix("kubernetes.io").is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Validates a signer name such as `example.com/signer`. Callers report an empty name.
pub fn validate_signer_name(errors: &mut Errors, field_path: &Path<'_>, name: &str) {
    let Some((domain, path)) = name.split_once('/').filter(|(_, path)| !path.contains('/')) else {
        if !name.is_empty() {
            errors.invalid_str(field_path, name, "must be a domain and a name, such as example.com/clients");
        }
        return;
    };
    if domain.len() > names::SUBDOMAIN_LIMIT {
        errors.too_long(field_path, names::SUBDOMAIN_LIMIT);
    }
    // Report only the first invalid segment.
    let first_errors = |text: &str, rule: names::Rule| text.split('.').map(rule).find(|messages| !messages.is_empty());
    errors.invalid_each(field_path, domain, first_errors(domain, names::dns1123_label).unwrap_or_default());
    if !domain.contains('.') {
        errors.invalid_str(field_path, domain, "should be a domain with at least two segments separated by dots");
    }
    errors.invalid_each(field_path, path, first_errors(path, names::dns1123_subdomain).unwrap_or_default());
    if name.len() > MAX_SIGNER_LEN {
        errors.too_long(field_path, MAX_SIGNER_LEN);
    }
}

/// Parses PEM blocks, ignoring text between them.
pub fn read_pem(pem: &[u8]) -> Result<Vec<Pem>, &'static str> {
    Pem::iter_from_buffer(pem).collect::<Result<_, _>>().map_err(|_| "not PEM")
}

/// Parses one or more certificates, and rejects other blocks.
pub fn read_certificates(pem: &[u8]) -> Result<Vec<Pem>, &'static str> {
    let blocks = read_pem(pem)?;
    if !blocks.is_empty() && blocks.iter().all(is_certificate) {
        Ok(blocks)
    } else {
        Err("must contain only PEM-encoded certificates")
    }
}

pub fn is_certificate(pem: &Pem) -> bool {
    pem.label == "CERTIFICATE" && pem.parse_x509().is_ok()
}
