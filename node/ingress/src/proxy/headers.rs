//! The headers that the proxy removes and sets on every request. Pure.

use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts};

use super::{
    OriginalClient,
    client_address::{FORWARDED_FOR, FORWARDED_PROTO},
};
use crate::{error::ProxyError, routing::table::split_port};

/// The headers that the proxy sets.
const FORWARDING_HEADERS: [&str; 5] =
    ["x-forwarded-for", "x-forwarded-host", "x-forwarded-port", "x-forwarded-proto", "x-real-ip"];
/// The headers that backends trust just as much, because Traefik, ingress-nginx or another proxy sets or removes them.
/// This proxy only removes them. CGI turns `Proxy` into the variable `HTTP_PROXY`.
const OTHER_FORWARDING_HEADERS: [&str; 14] = [
    "forwarded",
    "proxy",
    "x-forwarded-method",
    "x-forwarded-prefix",
    "x-forwarded-protocol",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
    "x-forwarded-tls-client-cert",
    "x-forwarded-tls-client-cert-info",
    "x-forwarded-uri",
    "x-original-forwarded-for",
    "x-original-forwarded-host",
    "x-scheme",
];
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
/// Each proxy that forwards a request adds itself. <https://www.rfc-editor.org/rfc/rfc8586>
const LOOP: HeaderName = HeaderName::from_static("cdn-loop");
const LOOP_ID: &str = "minik8s";
/// Applications that call each other through the ingress may pass on their headers.
const MAX_HOPS: usize = 8;

/// Returns whether a header is hop-by-hop.
pub(super) fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-connection"
            | "te"
            | "transfer-encoding"
            | "upgrade"
    )
}

/// Returns whether this is a forwarding header that the proxy does not overwrite, and that a client could forge.
fn is_forwarding_header(name: &HeaderName) -> bool {
    OTHER_FORWARDING_HEADERS.iter().any(|other| is_spelling_of(name, other))
        || FORWARDING_HEADERS.iter().any(|own| is_spelling_of(name, own) && name.as_str() != *own)
}

/// Returns whether this is one of the headers in which ingress-nginx describes a client certificate.
pub(super) fn is_certificate_header(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.starts_with("ssl") && name.split(|it: char| !it.is_ascii_alphanumeric()).take(2).eq(["ssl", "client"])
}

/// Returns whether a backend may read two header names as the same. CGI turns `-` into `_`, and some servers do so with
/// all punctuation.
pub(super) fn is_spelling_of(name: &HeaderName, other: &str) -> bool {
    let is_same = |(a, b): (u8, u8)| a == b || !a.is_ascii_alphanumeric() && !b.is_ascii_alphanumeric();
    name.as_str().len() == other.len() && name.as_str().bytes().zip(other.bytes()).all(is_same)
}

pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    // `Connection` may name further hop-by-hop headers.
    let lines = headers.get_all(header::CONNECTION).iter().filter(|line| *line != "keep-alive");
    let lines: Vec<HeaderValue> = lines.cloned().collect();
    for name in lines.iter().filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(',')) {
        headers.remove(name.trim());
    }
    remove(headers, is_hop_by_hop);
}

/// Removes matching headers. Most messages have none, so one scan beats a lookup per name.
pub(super) fn remove(headers: &mut HeaderMap, predicate: impl Fn(&HeaderName) -> bool) {
    while let Some(name) = headers.keys().find(|name| predicate(name)).cloned() {
        headers.remove(name);
    }
}

/// Returns whether the request asks for an upgrade. h2c is excluded, because its requests would bypass routing.
pub(super) fn is_upgrade(headers: &HeaderMap) -> bool {
    let is_http2 = |to: &HeaderValue| to.as_bytes().windows(3).any(|part| part.eq_ignore_ascii_case(b"h2c"));
    headers.contains_key(header::UPGRADE) && !headers.get_all(header::UPGRADE).iter().any(is_http2)
}

/// Removes hop-by-hop headers and sets the forwarding headers.
pub(super) fn set_forwarding_headers(headers: &mut HeaderMap, host: HeaderValue, original_client: &OriginalClient) {
    if headers.keys().any(is_hop_by_hop) && !is_upgrade(headers) {
        // `TE: trailers` is passed on end to end.
        let wants_trailers = headers.get(header::TE).is_some_and(|value| value == "trailers");
        remove_hop_by_hop(headers);
        if wants_trailers {
            headers.insert(header::TE, HeaderValue::from_static("trailers"));
        }
    }
    // HTTP/2 may split cookies across fields, but HTTP/1.1 may not (RFC 9113, section 8.2.3).
    if headers.len() > headers.keys_len() && headers.get_all(header::COOKIE).iter().nth(1).is_some() {
        let cookies: Vec<&[u8]> = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
            headers.insert(header::COOKIE, joined);
        }
    }
    // Backends trust these headers, so discard incoming ones. Only a trusted proxy, which may have terminated TLS,
    // can describe the client's certificate.
    remove(headers, |name| {
        is_forwarding_header(name) || is_certificate_header(name) && !original_client.is_behind_proxy
    });
    let (scheme, port) = if original_client.is_secure { ("https", "443") } else { ("http", "80") };
    let host_port = host.to_str().ok().and_then(|host| split_port(host).1);
    headers.insert(FORWARDED_PORT, host_port.map_or(HeaderValue::from_static(port), HeaderValue::from));
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(scheme));
    headers.insert(header::HOST, host.clone());
    headers.insert(FORWARDED_HOST, host);
    headers.insert(FORWARDED_FOR, original_client.address.clone());
    headers.insert(REAL_IP, original_client.address.clone());
}

/// Returns the host from the URI or the `Host` header.
pub(super) fn host(parts: &Parts) -> Result<HeaderValue, ProxyError> {
    if parts.headers.get_all(header::HOST).iter().nth(1).is_some() {
        return Err(ProxyError::InvalidHost);
    }
    let requested_host = match parts.uri.authority() {
        Some(host) => HeaderValue::from_str(host.as_str()).ok(),
        None => parts.headers.get(header::HOST).filter(|host| host.to_str().is_ok()).cloned(),
    };
    let host = requested_host.unwrap_or(HeaderValue::from_static(""));
    if host.to_str().is_ok_and(is_valid_host) { Ok(host) } else { Err(ProxyError::InvalidHost) }
}

/// A backend may read any other text, such as `user@a.org`, as a host whose routes the request has not met.
fn is_valid_host(host: &str) -> bool {
    let (name, _) = split_port(host);
    let has_only =
        |text: &str, others: &[u8]| text.bytes().all(|it| it.is_ascii_alphanumeric() || others.contains(&it));
    match name.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']').is_some_and(|address| has_only(address, b":.%-_")),
        None => has_only(name, b".-_") && !name.ends_with(".."),
    }
}

pub(super) fn is_set_by_proxy(name: &HeaderName) -> bool {
    FORWARDING_HEADERS.contains(&name.as_str())
}

/// Removes a header, and those that a backend may read as the same.
pub fn remove_spellings(headers: &mut HeaderMap, name: &str) {
    remove(headers, |other| is_spelling_of(other, name));
}

/// Removes the headers that a backend may read as this one, but not this one.
pub fn remove_other_spellings(headers: &mut HeaderMap, name: &HeaderName) {
    remove(headers, |other| other != name && is_spelling_of(other, name.as_str()));
}

/// Returns how often a request has passed an ingress of minik8s.
pub(super) fn hops(headers: &HeaderMap) -> Result<usize, ProxyError> {
    let entries = headers.get_all(LOOP).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let hops = entries.filter(|entry| entry.trim_ascii() == LOOP_ID.as_bytes()).count();
    if hops < MAX_HOPS { Ok(hops) } else { Err(ProxyError::Loop) }
}

/// Records this hop, and the earlier ones again if a filter has removed them.
pub(super) fn add_hop(headers: &mut HeaderMap, earlier: usize) {
    for _ in hops(headers).unwrap_or(MAX_HOPS).min(earlier)..=earlier {
        headers.append(LOOP, HeaderValue::from_static(LOOP_ID));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::{Downstream, client_address::TrustedProxies};

    #[test]
    fn host_is_a_name_or_an_address() {
        for host in ["", "a_b-c.org.", "a.org:", "a.org:99999", "192.0.2.1:80", "[2001:db8::1]:80"] {
            assert!(is_valid_host(host), "{host}");
        }
        for host in ["b@a.org", "a.org:x", "a.org:1:2", "a.org/b", "a.org,b", "%61.org", "a.org..", "[::1]a.org"] {
            assert!(!is_valid_host(host), "{host}");
        }
    }

    #[test]
    fn sets_forwarding_and_strips_hop_by_hop_headers() {
        let mut downstream = Downstream::new("192.0.2.7".parse().expect("an address"), ([192, 0, 2, 1], 443).into());
        downstream.sni = Some("a.org".to_owned());
        for (sent, expected) in [
            ("te: trailers, transfer-encoding: chunked, x-real-ip: 1.1.1.1", "te: trailers"),
            ("x-forwarded-for: 1.1.1.1, x-forwarded-proto: http", ""),
            ("x_forwarded_prefix: /a, x-forwarded_for: 1.1.1.1, x.real.ip: 1.1.1.1, x_other: 1", "x_other: 1"),
            ("x-forwarded-tls-client-cert: a, x_forwarded_tls_client_cert_info: a, ssl_client-verify: SUCCESS", ""),
            ("x-forwarded-uri: /, x-forwarded-method: GET, x_scheme: https, x-original-forwarded-for: 1.1.1.1", ""),
            ("cookie: a=1, cookie: b=2", "cookie: a=1; b=2"),
            ("connection: upgrade, upgrade: websocket", "connection: upgrade, upgrade: websocket"),
            ("connection: upgrade, upgrade: x, upgrade: H2C, http2-settings: A", "http2-settings: A"),
            ("connection: Keep-Alive,a, keep-alive: 5, a: 1, b: 2", "b: 2"),
            (
                "forwarded: for=1.1.1.1, x-forwarded-ssl: on, x-forwarded-port: 1, x-forwarded-user: u",
                "x-forwarded-user: u",
            ),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in sent.split(", ").filter_map(|header| header.split_once(": ")) {
                headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
            }
            let original_client = downstream.original_client(&TrustedProxies::default(), &headers);
            set_forwarding_headers(&mut headers, HeaderValue::from_static("a.org:443"), &original_client);
            let forwarding = [
                "host: a.org:443",
                "x-forwarded-for: 192.0.2.7",
                "x-forwarded-host: a.org:443",
                "x-forwarded-port: 443",
                "x-forwarded-proto: https",
                "x-real-ip: 192.0.2.7",
            ];
            let line =
                |(name, value): (&HeaderName, &HeaderValue)| format!("{name}: {}", value.to_str().expect("a text"));
            let mut lines: Vec<String> = headers.iter().map(line).collect();
            lines.retain(|line| !forwarding.contains(&&**line));
            lines.sort();
            assert_eq!(
                (lines.join(", "), headers.len()),
                (expected.to_owned(), lines.len() + forwarding.len()),
                "{sent}"
            );
        }
    }
}
