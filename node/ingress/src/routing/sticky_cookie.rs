//! Cookie session affinity, valid on every node. Pure.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, HeaderValue, header};
use ingress_config::Cookie;

use crate::routing::table::spread;

/// Precedes the hash in the cookie of a canary's session. Leading zeros do not change the hash.
const CANARY_PREFIX: &str = "00";

/// The content of the cookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Session {
    pub endpoint_hash: u64,
    /// Keeps the session on its side even after its endpoint is gone.
    pub is_canary: bool,
}

/// Hashes an endpoint for the cookie. It only selects among the Service's endpoints, so forging one gains nothing.
pub fn endpoint_hash(endpoint: SocketAddr) -> u64 {
    let bits = match endpoint.ip() {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    let parts = [(bits >> 64) as u64, bits as u64, endpoint.port().into()];
    parts.into_iter().fold(0, |hash, part| spread(hash ^ part, u64::MAX))
}

/// Returns the session from a request's cookie.
pub fn parse_cookie(cookie: &Cookie, request: &HeaderMap) -> Option<Session> {
    let value = cookie_value(&cookie.name, request)?;
    Some(Session { endpoint_hash: u64::from_str_radix(value, 16).ok()?, is_canary: value.starts_with(CANARY_PREFIX) })
}

pub fn cookie_value<'r>(name: &str, request: &'r HeaderMap) -> Option<&'r str> {
    let pairs = request.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let mut values = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().strip_prefix(name)?.strip_prefix('='));
    values.next()
}

/// Builds the `Set-Cookie` value.
pub fn set_cookie(cookie: &Cookie, session: Session, scheme: &str) -> Option<HeaderValue> {
    let side = if session.is_canary { CANARY_PREFIX } else { "" };
    let pair = format!("{}={side}{:x}", cookie.name, session.endpoint_hash);
    let path = cookie.path.as_deref().unwrap_or("/");
    let max_age = cookie.max_age_seconds.map(|seconds| format!("; Max-Age={seconds}")).unwrap_or_default();
    let domain = cookie.domain.as_ref().map(|domain| format!("; Domain={domain}")).unwrap_or_default();
    let same_site = cookie.same_site.map(|value| format!("; SameSite={value}")).unwrap_or_default();
    let secure = if cookie.is_secure || scheme == "https" { "; Secure" } else { "" };
    format!("{pair}; Path={path}{max_age}{domain}{same_site}{secure}; HttpOnly").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookie_round_trips() {
        let cookie = Cookie {
            name: "route".to_owned(),
            path: Some("/app".to_owned()),
            max_age_seconds: Some(60),
            ..Cookie::default()
        };
        let [first, second] = ["10.244.1.2:80", "10.244.1.3:80"].map(|endpoint| endpoint.parse().expect("an endpoint"));
        let pair = format!("route={:x}", endpoint_hash(first));
        let session = Session { endpoint_hash: endpoint_hash(first), is_canary: false };
        let set = set_cookie(&cookie, session, "https").expect("a cookie");
        assert_eq!(set, format!("{pair}; Path=/app; Max-Age=60; Secure; HttpOnly"));
        assert_ne!(endpoint_hash(first), endpoint_hash(second));
        for (sent, expected) in [
            (format!("routes=1; {pair}; a=b"), Some(session)),
            (pair.replace('=', "=00"), Some(Session { is_canary: true, ..session })),
            ("route=x".to_owned(), None),
            (String::new(), None),
        ] {
            let request = HeaderMap::from_iter([(header::COOKIE, sent.parse().expect("a header"))]);
            assert_eq!(parse_cookie(&cookie, &request), expected, "{sent}");
        }
    }
}
