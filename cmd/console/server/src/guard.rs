//! Keeps other web sites away from the console.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::response::Failure;

const LOOPBACK_NAMES: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

/// The terminal and the editor create style elements.
pub const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
    img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Only the page and its assets replace any of these.
const SECURITY_HEADERS: [(&str, &str); 7] = [
    ("content-security-policy", "sandbox; default-src 'none'; frame-ancestors 'none'"),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

/// Refuses DNS rebinding and cross-origin requests. Any port is accepted, because `ssh -L` may change it.
pub fn check_origin(headers: &HeaderMap) -> Result<(), Failure> {
    let host = text(headers, header::HOST);
    let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(name, _)| name);
    if !LOOPBACK_NAMES.contains(&name) {
        return Err(Failure::forbidden("the Host must be 127.0.0.1 or localhost: from another machine, use `ssh -L`"));
    }
    let own_origin = format!("http://{host}");
    if headers.get_all(header::ORIGIN).iter().any(|origin| *origin != own_origin) {
        return Err(Failure::forbidden("the console accepts no requests from another Origin"));
    }
    Ok(())
}

/// Returns the session token. Browsers can set a WebSocket's subprotocols, but no other header.
pub fn token(headers: &HeaderMap) -> Option<&str> {
    let in_header = text(headers, header::AUTHORIZATION).strip_prefix("Bearer ");
    in_header.or_else(|| subprotocols(headers).find_map(|protocol| protocol.strip_prefix("bearer.")))
}

pub fn subprotocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    text(headers, header::SEC_WEBSOCKET_PROTOCOL).split(',').map(str::trim)
}

pub fn add_security_headers(headers: &mut HeaderMap) {
    for (name, value) in SECURITY_HEADERS {
        headers.entry(name).or_insert(HeaderValue::from_static(value));
    }
}

/// Returns a header's value, or an empty string.
pub fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_loopback_hosts_with_their_own_origin() {
        for (host, origin, is_accepted) in [
            ("127.0.0.1:9480", None, true),
            ("localhost:8000", Some("http://localhost:8000"), true),
            ("[::1]:8000", Some("http://[::1]:8000"), true),
            ("[::1]", None, true),
            ("", None, false),
            ("other.test:9480", Some("http://other.test:9480"), false),
            ("127.0.0.1.other.test", None, false),
            ("web.localhost:9480", None, false),
            ("localhost:1@other.test", None, false),
            ("127.0.0.1:9480", Some("http://127.0.0.1:30080"), false),
            ("127.0.0.1:9480", Some("http://127.0.0.1"), false),
            ("127.0.0.1:9480", Some("null"), false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, HeaderValue::from_static(host));
            headers.extend(origin.map(|origin| (header::ORIGIN, HeaderValue::from_static(origin))));
            assert_eq!(check_origin(&headers).is_ok(), is_accepted, "{host} {origin:?}");
        }
    }
}
