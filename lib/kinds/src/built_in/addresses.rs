//! Validates fields that must be an IP address in one spelling, or a DNS name that cannot be taken for one.

use std::net::IpAddr;

use api::validation::names;

/// Requires the canonical form, so that addresses can be compared as strings.
pub fn canonical_ip(text: &str) -> Vec<String> {
    match text.parse::<IpAddr>() {
        Ok(ip) if ip.to_string() != text => vec![format!("must be written as {}", ip.to_canonical())],
        _ => names::ip(text),
    }
}

/// Rejects an IP address, even with the leading zeros that some resolvers accept.
pub fn not_ip(text: &str) -> Vec<String> {
    let is_ipv4 = text.split('.').count() == 4 && text.split('.').all(|part| part.parse::<u8>().is_ok());
    let is_ip = is_ipv4 || text.parse::<IpAddr>().is_ok();
    is_ip.then(|| "must be a DNS name, not an IP address".to_owned()).into_iter().collect()
}

/// A domain name of at least two labels, with an optional final dot.
pub fn fully_qualified(text: &str) -> Vec<String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    match names::dns1123_subdomain(name) {
        messages if !messages.is_empty() => messages,
        _ if !name.contains('.') => vec!["must have at least two labels (such as 'example.com')".to_owned()],
        _ => name.split('.').flat_map(names::dns1123_label).collect(),
    }
}
