//! Validates a pod's `dnsConfig`, which the node writes into `/etc/resolv.conf`.

use api::{
    json::{get, items, member, str_field},
    validation::{
        field::{Errors, Path},
        names::SUBDOMAIN_LIMIT,
    },
};
use serde_json::Value;

/// The resolver ignores further name servers.
const MAX_NAMESERVERS: usize = 3;
/// Kubernetes' limits for the search list. The length includes the spaces between the domains.
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_LIST_BYTES: usize = 2048;

pub fn validate(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let policy = str_field(spec, "dnsPolicy");
    let config = member(spec, "dnsConfig");
    let field_path = path.child("dnsConfig");
    if policy == "None" && get(spec, "dnsConfig").is_none() {
        return errors.required(&field_path, "must be set when `dnsPolicy` is None");
    } else if policy == "None" && items(config, "nameservers").is_empty() {
        return errors.required(&field_path.child("nameservers"), "must name a server when `dnsPolicy` is None");
    }
    if items(config, "nameservers").len() > MAX_NAMESERVERS {
        let detail = format!("must have at most {MAX_NAMESERVERS} name servers");
        errors.invalid(&field_path.child("nameservers"), &config["nameservers"], &detail);
    }
    // The node omits the entries that would break the file's syntax.
    if !errors.is_strict() {
        return;
    }
    validate_searches(errors, &field_path.child("searches"), config);
    validate_options(errors, &field_path.child("options"), config);
}

fn validate_searches(errors: &mut Errors, list_path: &Path<'_>, config: &Value) {
    let domains: Vec<&str> = items(config, "searches").iter().filter_map(Value::as_str).collect();
    if domains.len() > MAX_SEARCHES {
        errors.invalid(list_path, &config["searches"], &format!("must have at most {MAX_SEARCHES} search domains"));
    }
    if domains.join(" ").len() > MAX_SEARCH_LIST_BYTES {
        let detail =
            format!("must be at most {MAX_SEARCH_LIST_BYTES} characters, including the spaces between domains");
        errors.invalid(list_path, &config["searches"], &detail);
    }
    for (index, domain) in domains.into_iter().enumerate().filter(|(_, domain)| *domain != ".") {
        let name = domain.strip_suffix('.').unwrap_or(domain);
        if name.len() > SUBDOMAIN_LIMIT || !name.split('.').all(is_search_label) {
            let detail = format!(
                "must be a domain of at most {SUBDOMAIN_LIMIT} characters: labels of lower-case letters, digits, '-' and \
                 '_', joined by '.' (such as 'example.com' or '_tcp.example.com')"
            );
            errors.invalid_str(&list_path.index(index), domain, &detail);
        }
    }
}

/// A DNS-1123 label that may also have underscores inside, and one at its start.
fn is_search_label(label: &str) -> bool {
    let is_alphanumeric = |char: char| char.is_ascii_lowercase() || char.is_ascii_digit();
    let label = label.strip_prefix('_').unwrap_or(label);
    label.starts_with(is_alphanumeric)
        && label.ends_with(is_alphanumeric)
        && label.chars().all(|char| is_alphanumeric(char) || matches!(char, '-' | '_'))
}

fn validate_options(errors: &mut Errors, list_path: &Path<'_>, config: &Value) {
    for (index, option) in items(config, "options").iter().enumerate() {
        let field_path = list_path.index(index);
        if str_field(option, "name").is_empty() {
            errors.required(&field_path, "must have a name");
        }
        // Stricter than Kubernetes, where a line break here adds a line to resolv.conf.
        for field in ["name", "value"].into_iter().filter(|field| str_field(option, field).contains(char::is_control)) {
            errors.invalid_str(
                &field_path.child(field),
                str_field(option, field),
                "must not contain control characters",
            );
        }
    }
}
