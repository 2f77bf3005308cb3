//! Syntax validation for names, labels and annotations. Each validator returns error messages; none means valid.

use std::net::IpAddr;

use crate::{
    net::cidr,
    well_known::{
        ARCH_LABEL, BETA_ARCH_LABEL, BETA_INSTANCE_TYPE_LABEL, BETA_OS_LABEL, BETA_REGION_LABEL, BETA_ZONE_LABEL,
        HOSTNAME_LABEL, INSTANCE_TYPE_LABEL, OS_LABEL, REGION_LABEL, ZONE_LABEL,
    },
};

/// The maximum bytes of a DNS label, a label value, and the name part of a label key.
pub const LABEL_LIMIT: usize = 63;
pub const SUBDOMAIN_LIMIT: usize = 253;
/// The total size of an object's annotations.
pub const ANNOTATIONS_LIMIT: usize = 256 * 1024;

/// Kubernetes labels that a node may set on itself.
const KUBELET_LABELS: &[&str] = &[
    HOSTNAME_LABEL,
    OS_LABEL,
    ARCH_LABEL,
    BETA_OS_LABEL,
    BETA_ARCH_LABEL,
    BETA_INSTANCE_TYPE_LABEL,
    INSTANCE_TYPE_LABEL,
    ZONE_LABEL,
    REGION_LABEL,
    BETA_ZONE_LABEL,
    BETA_REGION_LABEL,
];
/// Label domains that a node may set, including subdomains.
const KUBELET_LABEL_DOMAINS: &[&str] = &["kubelet.kubernetes.io", "node.kubernetes.io"];
/// The label domain that administrators use to isolate workloads.
const RESTRICTED_DOMAIN: &str = "node-restriction.kubernetes.io";

/// Returns whether NodeRestriction lets a node set a label on itself. Other Kubernetes labels could attract pods that
/// it must not get.
pub fn is_kubelet_label(label: &str) -> bool {
    let Some((domain, _)) = label.split_once('/') else { return true };
    let within = |parent: &str| domain.strip_suffix(parent).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    if within(RESTRICTED_DOMAIN) {
        return false;
    }
    !(within("kubernetes.io") || within("k8s.io"))
        || KUBELET_LABELS.contains(&label)
        || KUBELET_LABEL_DOMAINS.iter().any(|parent| within(parent))
}

/// CEL's reserved words.
pub const CEL_RESERVED_WORDS: &[&str] = &[
    "as",
    "break",
    "const",
    "continue",
    "else",
    "false",
    "for",
    "function",
    "if",
    "import",
    "in",
    "let",
    "loop",
    "namespace",
    "null",
    "package",
    "return",
    "true",
    "var",
    "void",
    "while",
];

/// A string validator.
pub type Rule = fn(&str) -> Vec<String>;

fn too_long(limit: usize) -> String {
    format!("must be no more than {limit} bytes")
}

fn lower_alphanumeric(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit()
}

fn is_dns_label(text: impl AsRef<[u8]>) -> bool {
    let bytes = text.as_ref();
    let has_valid_chars = bytes.iter().all(|&b| lower_alphanumeric(b) || b == b'-');
    has_valid_chars && has_allowed_ends(bytes, lower_alphanumeric)
}

/// Returns whether the first and last bytes exist and are allowed.
fn has_allowed_ends(bytes: &[u8], is_allowed: fn(u8) -> bool) -> bool {
    matches!((bytes.first(), bytes.last()), (Some(&first), Some(&last)) if is_allowed(first) && is_allowed(last))
}

/// `my-name`: RFC 1123, up to 63 bytes.
pub fn dns1123_label(text: &str) -> Vec<String> {
    let mut messages = Vec::new();
    if text.len() > LABEL_LIMIT {
        messages.push(too_long(LABEL_LIMIT));
    }
    if !is_dns_label(text) {
        messages.push(
            "must be a DNS-1123 label: lower-case letters, digits and '-', a letter or digit at both ends (such as 'my-name')".to_owned(),
        );
    }
    messages
}

/// `v1beta1`: RFC 1035, a letter first.
pub fn dns1035_label(text: &str) -> Vec<String> {
    let mut messages = Vec::new();
    if text.len() > LABEL_LIMIT {
        messages.push(too_long(LABEL_LIMIT));
    }
    if !is_dns_label(text) || !text.starts_with(|first: char| first.is_ascii_lowercase()) {
        messages.push(
            "must be a DNS-1035 label: lower-case letters, digits and '-', a letter first and no '-' last (such as 'v1beta1')"
                .to_owned(),
        );
    }
    messages
}

/// A fully qualified name such as `check.example.com`.
pub fn dns_name(text: &str) -> Vec<String> {
    let messages = dns1123_subdomain(text);
    if messages.is_empty() && text.split('.').count() < 3 {
        return vec!["must be a domain of three parts or more (such as 'check.example.com')".to_owned()];
    }
    messages
}

/// A driver name: a DNS subdomain in which upper-case letters are allowed.
pub fn driver(text: &str) -> Vec<String> {
    dns1123_subdomain(&text.to_lowercase())
}

/// `example.com`: RFC 1123 labels joined by dots, up to 253 bytes.
pub fn dns1123_subdomain(text: &str) -> Vec<String> {
    let mut messages = Vec::new();
    if text.len() > SUBDOMAIN_LIMIT {
        messages.push(too_long(SUBDOMAIN_LIMIT));
    }
    if !text.as_bytes().split(|byte| *byte == b'.').all(is_dns_label) {
        messages.push(
            "must be a DNS-1123 subdomain: labels of lower-case letters, digits and '-', a letter or digit at both ends of \
             each, joined by '.' (such as 'example.com')".to_owned(),
        );
    }
    messages
}

/// The start of a subdomain, which may end with a dash.
pub fn dns1123_subdomain_prefix(text: &str) -> Vec<String> {
    as_prefix(text, dns1123_subdomain)
}

/// Applies a rule to the start of a name. A suffix follows, so a trailing dash is valid.
pub fn as_prefix(text: &str, rule: Rule) -> Vec<String> {
    let masked = text.strip_suffix('-').filter(|rest| !rest.is_empty());
    // Like Kubernetes' `maskTrailingDash`, this also replaces the character before the dash.
    let masked = masked.and_then(|rest| Some(format!("{}a", rest.get(..rest.len() - 1)?)));
    rule(masked.as_deref().unwrap_or(text))
}

/// A domain-prefixed path such as `example.com/thing`.
pub fn domain_path(text: &str) -> Vec<String> {
    let Some((domain, path)) = text.split_once('/').filter(|(domain, path)| !domain.is_empty() && !path.is_empty())
    else {
        return vec!["must be a domain and a path (such as 'example.com/thing')".to_owned()];
    };
    let mut messages = dns1123_subdomain(domain);
    if !path.bytes().all(|b| b.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&b)) {
        messages.push("must have a valid HTTP path".to_owned());
    }
    messages
}

/// A name that is valid as a URL path segment.
pub fn path_segment(text: &str) -> Vec<String> {
    if text == "." || text == ".." {
        return vec![format!("may not be '{text}'")];
    }
    let banned = ["/", "%"].iter().filter(|banned| text.contains(**banned));
    banned.map(|banned| format!("may not contain '{banned}'")).collect()
}

/// `MyName`, `my.name`, `123-abc` with an optional `example.com/` before it: keys of labels and annotations.
pub fn qualified_name(text: &str) -> Vec<String> {
    let mut messages = Vec::new();
    let name = match text.split_once('/') {
        Some((_, rest)) if rest.contains('/') => {
            return vec![
                "must be a name with at most one prefix before a '/' (such as 'example.com/my-name')".to_owned(),
            ];
        }
        Some((prefix, name)) => {
            if prefix.is_empty() {
                messages.push("prefix part must be non-empty".to_owned());
            } else {
                messages.extend(dns1123_subdomain(prefix).into_iter().map(|message| format!("prefix part {message}")));
            }
            name
        }
        None => text,
    };
    if name.is_empty() {
        messages.push("name part must be non-empty".to_owned());
    } else if name.len() > LABEL_LIMIT {
        messages.push(format!("name part {}", too_long(LABEL_LIMIT)));
    }
    if !is_name_part(name) {
        messages.push(
            "name part must be letters, digits, '-', '_' and '.' with a letter or digit at both ends (such as 'my.name')"
                .to_owned(),
        );
    }
    messages
}

fn is_name_part(text: &str) -> bool {
    let bytes = text.as_bytes();
    let has_valid_chars = bytes.iter().all(|&b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    has_valid_chars && has_allowed_ends(bytes, |b| b.is_ascii_alphanumeric())
}

/// Up to 63 bytes; may be empty.
pub fn label_value(text: &str) -> Vec<String> {
    let mut messages = Vec::new();
    if text.len() > LABEL_LIMIT {
        messages.push(too_long(LABEL_LIMIT));
    }
    if !text.is_empty() && !is_name_part(text) {
        messages.push(
            "must be empty, or letters, digits, '-', '_' and '.' with a letter or digit at both ends (such as 'my.value')".to_owned(),
        );
    }
    messages
}

/// A port's name: at most 15 lower-case characters, one of them a letter.
pub fn port_name(text: &str) -> Vec<String> {
    let mut messages = Vec::new();
    if text.len() > 15 {
        messages.push("must be no more than 15 characters".to_owned());
    }
    if text.is_empty() || !text.bytes().all(|b| lower_alphanumeric(b) || b == b'-') {
        messages.push("must be lower-case letters, digits and '-'".to_owned());
    }
    if !text.bytes().any(|b| b.is_ascii_lowercase()) {
        messages.push("must contain at least one letter (a-z)".to_owned());
    }
    if text.contains("--") {
        messages.push("must not contain '--'".to_owned());
    }
    if text.starts_with('-') || text.ends_with('-') {
        messages.push("must not begin or end with '-'".to_owned());
    }
    messages
}

pub fn port_number(port: i64) -> Vec<String> {
    if (1..=65535).contains(&port) { Vec::new() } else { vec!["must be between 1 and 65535".to_owned()] }
}

/// A key of a config map or a secret: a file name.
pub fn config_key(text: &str) -> Vec<String> {
    let mut messages = Vec::new();
    if text.len() > SUBDOMAIN_LIMIT {
        messages.push(too_long(SUBDOMAIN_LIMIT));
    }
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    if text.is_empty() || !text.bytes().all(is_allowed) {
        messages.push("must be a file name of letters, digits, '-', '_' and '.' (such as 'app.conf')".to_owned());
    }
    match text {
        "." => messages.push("must not be '.'".to_owned()),
        ".." => messages.push("must not be '..'".to_owned()),
        _ if text.starts_with("..") => messages.push("must not start with '..'".to_owned()),
        _ => {}
    }
    messages
}

/// The name of an environment variable: printable ASCII but `=`.
pub fn env_name(text: &str) -> Vec<String> {
    if !text.is_empty() && text.bytes().all(|b| (b' '..=b'~').contains(&b) && b != b'=') {
        return Vec::new();
    }
    vec!["must be printable ASCII without '=' (such as 'MY_NAME')".to_owned()]
}

/// A machine-readable condition reason.
pub fn reason(text: &str) -> Vec<String> {
    let has_valid_chars = text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_,:".contains(&b));
    let starts_with_letter = text.starts_with(|c: char| c.is_ascii_alphabetic());
    if has_valid_chars && starts_with_letter && !text.ends_with([',', ':']) {
        return Vec::new();
    }
    vec!["must be letters, digits, '_', ',' and ':', beginning with a letter (such as 'NoSpace')".to_owned()]
}

/// An iSCSI name: `iqn.2001-04.com.example:disk`, or a number prefixed with `eui.` or `naa.`
pub fn iscsi(text: &str) -> Vec<String> {
    let number = |rest: &str, length| rest.len() == length && rest.bytes().all(|b| b.is_ascii_alphanumeric());
    let is_valid = match text.split_at_checked(4) {
        Some(("eui.", rest)) => number(rest, 16),
        Some(("naa.", rest)) => number(rest, 32),
        Some(("iqn.", rest)) => is_iqn_suffix(rest),
        _ => false,
    };
    if is_valid { Vec::new() } else { vec!["must be an iSCSI name (such as iqn.2001-04.com.example:disk)".to_owned()] }
}

/// `2001-04.com.example:disk`
fn is_iqn_suffix(text: &str) -> bool {
    let Some((authority, name)) = text.split_once(':') else { return false };
    let Some((date, domain)) = authority.split_once('.') else { return false };
    let is_date = date.len() == 7
        && date.bytes().enumerate().all(|(index, b)| if index == 4 { b == b'-' } else { b.is_ascii_digit() });
    is_date
        && !domain.is_empty()
        && domain.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.'))
        && !name.is_empty()
        && !name.contains(|c: char| c.is_ascii_whitespace() || ",;*&$|".contains(c))
}

/// An IPv4 or IPv6 address.
pub fn ip(text: &str) -> Vec<String> {
    match text.parse::<IpAddr>() {
        Ok(ip) if is_ipv4_mapped(ip) => vec![IPV4_MAPPED_MESSAGE.to_owned()],
        Ok(_) => Vec::new(),
        Err(_) => vec!["must be an IP address (such as 10.9.8.7 or 2001:db8::1)".to_owned()],
    }
}

const IPV4_MAPPED_MESSAGE: &str = "must not be an IPv4-mapped IPv6 address";

/// Programs disagree about the family of such addresses.
fn is_ipv4_mapped(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.to_ipv4_mapped().is_some())
}

/// An IPv4 or IPv6 network.
pub fn cidr(text: &str) -> Vec<String> {
    let message = match cidr::parse_strict(text) {
        None => "must be a network (such as 10.9.8.0/24 or 2001:db8::/64)",
        Some(network) if is_ipv4_mapped(network.addr()) => IPV4_MAPPED_MESSAGE,
        Some(network) if network.trunc() != network => "must not have bits set beyond its prefix length",
        Some(_) => return Vec::new(),
    };
    vec![message.to_owned()]
}

/// An endpoint address: not unspecified, loopback or link-local.
pub fn endpoint_ip(text: &str) -> Vec<String> {
    let Some(ip) = text.parse::<IpAddr>().ok().filter(|ip| !is_ipv4_mapped(*ip)) else { return self::ip(text) };
    let link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || matches!(ip.octets(), [224, 0, 0, _]),
        IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.segments()[0] & 0xff0f == 0xff02,
    };
    let kind = match ip {
        _ if ip.is_unspecified() => "unspecified",
        _ if ip.is_loopback() => "in the loopback range",
        _ if link_local => "in the link-local range",
        _ => return Vec::new(),
    };
    vec![format!("may not be {kind}")]
}

/// A path without `..` segments.
pub fn no_backsteps(text: &str) -> Vec<String> {
    let has_parent_segment = text.split('/').any(|part| part == "..");
    has_parent_segment.then(|| "must not contain '..'".to_owned()).into_iter().collect()
}

/// A path that stays inside the directory it starts from.
pub fn relative_path_without_backsteps(text: &str) -> Vec<String> {
    let mut messages = Vec::new();
    if text.starts_with('/') {
        messages.push("must be a relative path".to_owned());
    }
    messages.extend(no_backsteps(text));
    messages
}

/// A file path in a volume. Names starting with `..` are reserved for the volume's own entries, such as `..data`.
pub fn file_path(text: &str) -> Vec<String> {
    let mut messages = relative_path_without_backsteps(text);
    if text.starts_with("..") && !text.starts_with("../") && text != ".." {
        messages.push("must not start with '..'".to_owned());
    }
    messages
}

/// The string form of an integer-or-percentage.
pub fn percentage(text: &str) -> Vec<String> {
    let digits = text.strip_suffix('%').unwrap_or_default();
    if !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit()) {
        return Vec::new();
    }
    vec!["must be a number or a percentage (such as '25%')".to_owned()]
}

/// A percentage of at most 100.
pub fn percentage_up_to_100(text: &str) -> Vec<String> {
    let mut messages = percentage(text);
    if messages.is_empty() && !text.trim_end_matches('%').parse().is_ok_and(|percent: u8| percent <= 100) {
        messages.push("must not be greater than 100%".to_owned());
    }
    messages
}

/// `MY_name`: letters, digits and underscores, no digit first.
pub fn identifier(text: &str) -> Vec<String> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    if text.bytes().all(is_allowed) && text.starts_with(|first: char| !first.is_ascii_digit()) {
        return Vec::new();
    }
    vec!["must be letters, digits and '_', no digit first (such as 'my_name')".to_owned()]
}

/// A CEL identifier.
pub fn cel_name(text: &str) -> Vec<String> {
    if CEL_RESERVED_WORDS.contains(&text) {
        vec!["must not be a CEL reserved word".to_owned()]
    } else {
        identifier(text)
    }
}

/// A semantic version such as `1.2.3-beta.1+build` (<https://semver.org>).
pub fn version(text: &str) -> Vec<String> {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    let is_digits = |word: &str| word.bytes().all(|b| b.is_ascii_digit());
    let is_number = |word: &str| !word.is_empty() && is_digits(word) && (word == "0" || !word.starts_with('0'));
    // An absent build or prerelease part is replaced by "0", which is always valid.
    let (rest, build) = text.split_once('+').unwrap_or((text, "0"));
    let (numbers, prerelease) = rest.split_once('-').unwrap_or((rest, "0"));
    let is_valid = numbers.split('.').count() == 3
        && numbers.split('.').all(is_number)
        && prerelease.split('.').all(|word| is_word(word) && (is_number(word) || !is_digits(word)))
        && build.split('.').all(is_word);
    if is_valid { Vec::new() } else { vec!["must be a semantic version (such as '1.2.3')".to_owned()] }
}

/// `0f1e2d3c-0000-4000-8000-0123456789ab`
pub fn uuid(text: &str) -> Vec<String> {
    let is_allowed = |(index, b): (usize, u8)| match index {
        8 | 13 | 18 | 23 => b == b'-',
        _ => b.is_ascii_digit() || (b'a'..=b'f').contains(&b),
    };
    if text.len() == 36 && text.bytes().enumerate().all(is_allowed) {
        return Vec::new();
    }
    vec!["must be a UUID in lower case".to_owned()]
}

/// An interface address with its prefix length: `10.9.8.7/24`.
pub fn interface_address(text: &str) -> Vec<String> {
    let (address, bits) = text.split_once('/').unwrap_or((text, ""));
    let max_len = if address.contains(':') { 128 } else { 32 };
    // Require the canonical form.
    let is_address = address.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.to_string() == address);
    if is_address && bits.parse::<u8>().is_ok_and(|number| number <= max_len && number.to_string() == bits) {
        return Vec::new();
    }
    vec!["must be an address and the length of its network's prefix (such as 10.9.8.7/24)".to_owned()]
}

/// An extended resource name such as `example.com/gpu`.
pub fn extended_resource(text: &str) -> Vec<String> {
    let mut messages = Vec::new();
    if !text.contains('/') {
        messages.push("must have a domain and a '/' before it (such as 'example.com/gpu')".to_owned());
    }
    let domain = text.split('/').next().unwrap_or_default();
    if domain.ends_with("kubernetes.io") || text.starts_with("requests.") {
        messages.push("must not use a name reserved by Kubernetes".to_owned());
    }
    // The name must also be valid with the `requests.` prefix that ResourceQuota adds.
    messages.extend(qualified_name(&format!("requests.{text}")));
    messages
}

/// Converts a sysctl name to the dotted form. If the first separator is a slash, slashes and dots are swapped:
/// `net/ipv4/conf/eth0.100/rp_filter` becomes `net.ipv4.conf.eth0/100.rp_filter`.
pub fn dotted_sysctl(name: &str) -> String {
    match name.find(['.', '/']) {
        Some(index) if name[index..].starts_with('/') => name
            .chars()
            .map(|c| {
                if c == '/' {
                    '.'
                } else if c == '.' {
                    '/'
                } else {
                    c
                }
            })
            .collect(),
        _ => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_accept_and_reject() {
        let long = "a".repeat(64);
        let table: &[(Rule, &[&str], &[&str])] = &[
            (dns1123_label, &["a", "a-1", "1a"], &["", "A", "-a", "a-", "a.b", &long]),
            (dns1123_subdomain, &["a.b-c.1", &long], &["", "a..b", ".a", "a.-b", "A"]),
            (driver, &["CSI.example.com"], &["", "a_b", "a."]),
            (dns1035_label, &["v1", "a-1"], &["", "1a", "a-", "A", "a.b", &long]),
            (dns_name, &["a.b.c"], &["", "a.b", "a.b.C"]),
            (domain_path, &["a.io/b", "a/b/C"], &["", "a", "/b", "a/", "A/b", "a/b c"]),
            (path_segment, &["system:node:a", "A b"], &[".", "..", "a/b", "50%"]),
            (qualified_name, &["a", "A_b.c", "x.io/a"], &["", "/a", "x.io/", "a/b/c", "A/b", "-a", &long]),
            (label_value, &["", "A.b_c"], &["-a", "a b", &long]),
            (port_name, &["http", "h2-c"], &["", "80", "a--b", "-a", "Http", "abcdefghijklmnop"]),
            (config_key, &["a", ".a", "A_B-c.d"], &["", ".", "..", "..a", "a/b"]),
            (env_name, &["A", "a.b", "1 x"], &["", "a=b", "é"]),
            (reason, &["A", "a_1:b,c_"], &["", "1a", "a b", "a,"]),
            (
                iscsi,
                &["iqn.2001-04.com.example:a:b", "eui.0123456789abcdef"],
                &["", "iqn.2001-04.com.example", "iqn.2001.com:a", "iqn.2001-04.com:a b", "eui.0", "x"],
            ),
            (endpoint_ip, &["10.0.0.1", "fd00::1"], &["a", "0.0.0.0", "127.0.0.1", "::1", "224.0.0.1", "169.254.0.1"]),
            (file_path, &["a", "a/..b"], &["/a", "a/../b", "..", "..a"]),
            (percentage, &["0%", "120%"], &["", "%", "5", "-1%", "half"]),
            (percentage_up_to_100, &["0%", "100%"], &["", "5", "101%", "1000000%"]),
            (ip, &["10.0.0.1", "::1"], &["10.0.0.256", "a", "010.0.0.1", "::ffff:1.2.3.4"]),
            (
                cidr,
                &["10.0.0.0/8", "::/0", "1.2.3.4/32"],
                &["", "10.0.0.0", "10.0.0.1/8", "10.0.0.0/33", "10.0.0.0/08", "010.0.0.0/8", "::ffff:1.2.3.0/120"],
            ),
            (cel_name, &["a_1", "_"], &["", "1a", "a-b", "in"]),
            (version, &["1.2.3", "0.0.0-a-b.1+01"], &["", "1.2", "01.2.3", "1.2.3-", "1.2.3-01", "1.2.3+"]),
            (uuid, &["0f1e2d3c-0000-4000-8000-0123456789ab"], &["", "0F1e2d3c-0000-4000-8000-0123456789ab"]),
            (
                interface_address,
                &["10.9.8.7/24", "fd00::1/64"],
                &["", "10.9.8.7", "10.9.8.7/33", "10.9.8.7/024", "FD00::1/64", "a/1"],
            ),
            (extended_resource, &["a.b/c"], &["", "gpu", "kubernetes.io/c", "requests.a/b"]),
        ];
        for (index, (rule, valid, invalid)) in table.iter().enumerate() {
            for text in *valid {
                assert_eq!(rule(text), Vec::<String>::new(), "rule {index}: {text}");
            }
            for text in *invalid {
                assert_ne!(rule(text), Vec::<String>::new(), "rule {index}: {text}");
            }
        }
    }

    #[test]
    fn restricts_node_labels() {
        for (label, expected) in [
            ("pool", true),
            ("example.org/pool", true),
            ("kubernetes.io/hostname", true),
            ("topology.kubernetes.io/zone", true),
            ("node.kubernetes.io/anything", true),
            ("a.kubelet.kubernetes.io/x", true),
            ("notkubernetes.io/x", true),
            ("kubernetes.io/role", false),
            ("node-role.kubernetes.io/control-plane", false),
            ("node-restriction.kubernetes.io/x", false),
            ("a.node-restriction.kubernetes.io/x", false),
            ("x.k8s.io/y", false),
            ("topology.kubernetes.io/other", false),
        ] {
            assert_eq!(is_kubelet_label(label), expected, "{label}");
        }
    }
}
