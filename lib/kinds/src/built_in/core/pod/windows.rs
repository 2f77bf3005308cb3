//! Validates `windowsOptions`. No minik8s node runs Windows, but a manifest may be meant for another cluster.

use api::{
    json::{get, is_true, items},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

const MAX_CREDENTIAL_SPEC_BYTES: usize = 64 << 10;
const MAX_USER_BYTES: usize = 104;
const MAX_DOMAIN_BYTES: usize = 255;
const MAX_NETBIOS_CHARS: usize = 15;
const RESERVED_IN_USER: &str = r#""/\:;|=,+*?<>@[]"#;
const RESERVED_IN_NETBIOS: &str = r#""/\:|*?<>"#;

/// `context` is the security context of a pod or a container.
pub fn validate_options(errors: &mut Errors, context_path: &Path<'_>, context: &Value) {
    let Some(options) = get(context, "windowsOptions").filter(|_| errors.is_strict()) else { return };
    let path = context_path.child("windowsOptions");
    let rules: [(&str, names::Rule); 3] = [
        ("gmsaCredentialSpecName", names::dns1123_subdomain),
        ("gmsaCredentialSpec", credential_spec),
        ("runAsUserName", user_name),
    ];
    for (key, rule) in rules {
        if let Some(text) = options[key].as_str() {
            errors.invalid_each(&path.child(key), text, rule(text));
        }
    }
}

/// Windows HostProcess containers need `hostNetwork` and cannot mix with other containers.
pub fn validate_host_process(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let host_process = |value: &Value| value["securityContext"]["windowsOptions"]["hostProcess"].as_bool();
    let (pod, mut host_process_flags) = (host_process(spec), Vec::new());
    for key in ["initContainers", "containers", "ephemeralContainers"] {
        let list = path.child(key);
        for (index, container) in items(spec, key).iter().enumerate() {
            let is_host_process = host_process(container).or(pod).unwrap_or_default();
            if pod.is_some_and(|pod| pod != is_host_process) {
                let field_path = list.index(index);
                let field_path = field_path.child("securityContext.windowsOptions.hostProcess");
                errors.invalid(
                    &field_path,
                    &is_host_process.into(),
                    "pod hostProcess value must be identical if both are specified",
                );
            }
            host_process_flags.push(is_host_process);
        }
    }
    if !host_process_flags.contains(&true) {
        return;
    }
    if host_process_flags.contains(&false) {
        errors.invalid_str(
            path,
            "",
            "If pod contains any hostProcess containers then all containers must be HostProcess containers",
        );
    }
    if !is_true(spec, "hostNetwork") {
        errors.invalid(&path.child("hostNetwork"), &false.into(), "must be true for `hostProcess`");
    }
}

fn credential_spec(text: &str) -> Vec<String> {
    if (1..=MAX_CREDENTIAL_SPEC_BYTES).contains(&text.len()) {
        return Vec::new();
    }
    vec![format!("must have 1 to {MAX_CREDENTIAL_SPEC_BYTES} bytes")]
}

/// `USER` or `DOMAIN\USER`.
fn user_name(text: &str) -> Vec<String> {
    let (domain, user) = text.split_once('\\').map_or((None, text), |(domain, user)| (Some(domain), user));
    let message = if text.contains(|c: char| c.is_ascii_control()) {
        "must not contain control characters".to_owned()
    } else if domain.is_some_and(|domain| !is_netbios_name(domain) && !is_dns_name(domain)) {
        "the domain must be a NetBIOS name or a DNS name".to_owned()
    } else if user.trim_matches(['.', ' ']).is_empty() || user.len() > MAX_USER_BYTES {
        format!("the user must have 1 to {MAX_USER_BYTES} bytes, and not only dots and spaces")
    } else if user.contains(|c| RESERVED_IN_USER.contains(c)) {
        format!("the user must not contain any of {RESERVED_IN_USER}")
    } else {
        return Vec::new();
    };
    vec![message]
}

fn is_netbios_name(text: &str) -> bool {
    (1..=MAX_NETBIOS_CHARS).contains(&text.chars().count())
        && !text.starts_with('.')
        && !text.contains(|c| RESERVED_IN_NETBIOS.contains(c))
}

fn is_dns_name(text: &str) -> bool {
    text.len() <= MAX_DOMAIN_BYTES
        && text.to_ascii_lowercase().split('.').all(|label| names::dns1123_label(label).is_empty())
}
