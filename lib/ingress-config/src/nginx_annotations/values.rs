//! Parses the value of a single annotation. Pure.

use std::{net::IpAddr, time::Duration};

use api::validation::{
    names,
    regex::{Budget, is_valid_pattern},
};
use client::Key;
use http::{HeaderName, Method, Uri, uri::PathAndQuery};

use super::{AuthServer, AuthUrl, BackendProtocol, Redirect, SIGNIN_VARIABLES};

/// Each variable of `auth-signin` expands to as much as a request's URI.
const MAX_SIGNIN_VARIABLES: usize = 16;
/// Far more names than a site has.
const MAX_ALIASES: usize = 64;

/// A parsed value, or the reason why it is invalid.
pub type Parsed<T> = Result<T, &'static str>;

pub fn auth_method(text: &str) -> Parsed<Method> {
    [Method::GET, Method::HEAD, Method::POST]
        .into_iter()
        .find(|method| method == text)
        .ok_or("must be GET, HEAD or POST")
}

pub fn same_site(text: &str) -> Parsed<&'static str> {
    ["None", "Lax", "Strict"]
        .into_iter()
        .find(|value| value.eq_ignore_ascii_case(text))
        .ok_or("must be None, Lax or Strict")
}

pub fn redirect_code(text: &str) -> Parsed<u16> {
    text.parse().ok().filter(|code| (300..=308).contains(code)).ok_or("must be a status code from 300 to 308")
}

pub fn aliases(text: &str) -> Parsed<Vec<String>> {
    let hosts: Vec<String> = items(text).flat_map(str::split_whitespace).map(str::to_lowercase).collect();
    require(hosts.len() <= MAX_ALIASES, "has too many hosts").map(|()| hosts)
}

pub fn forwarded_prefix(text: &str) -> Parsed<String> {
    let has_only_groups = text.split('$').skip(1).all(|rest| rest.starts_with(|next: char| next.is_ascii_digit()));
    require(has_only_groups, "can have no variables other than $1 to $9")?;
    require(text.bytes().all(|byte| byte.is_ascii_graphic()), "must be a path such as /app").map(|()| text.to_owned())
}

pub fn number(text: &str) -> Parsed<u32> {
    text.parse().map_err(|_| "must be a whole number")
}

/// Checks only the syntax, because annotations are parsed far more often than nodes compile a pattern.
pub fn regular_expression(text: &str) -> Parsed<String> {
    let is_valid = text.len() <= Budget::MAX_PATTERN_BYTES && is_valid_pattern(text);
    require(is_valid, "must be an RE2 regular expression").map(|()| text.to_owned())
}

pub fn rewrite_target(text: &str) -> Parsed<String> {
    let is_url = text.starts_with("http://") || text.starts_with("https://");
    require(!is_url, "must be a path: temporal-redirect takes a URL").map(|()| text.to_owned())
}

pub fn require(is_valid: bool, reason: &'static str) -> Parsed<()> {
    if is_valid { Ok(()) } else { Err(reason) }
}

pub fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

pub fn list<T>(text: &str, parse: fn(&str) -> Parsed<T>) -> Parsed<Vec<T>> {
    items(text).map(parse).collect()
}

pub fn boolean(text: &str) -> Parsed<bool> {
    match text.to_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err("must be true or false"),
    }
}

pub fn switch(text: &str) -> Parsed<bool> {
    require(matches!(text, "on" | "off"), "must be on or off").map(|()| text == "on")
}

pub fn seconds(text: &str) -> Parsed<u32> {
    text.strip_suffix('s').unwrap_or(text).parse().map_err(|_| "must be a number of seconds")
}

pub fn timeout(text: &str) -> Parsed<Duration> {
    let seconds = seconds(text)?;
    require(seconds > 0, "must be a second or more").map(|()| Duration::from_secs(seconds.into()))
}

/// Parses a time such as `10s`. Without a unit, HAProxy counts milliseconds.
pub fn haproxy_duration(text: &str) -> Parsed<Duration> {
    let units = [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000), ("", 1)];
    let millis = |(unit, millis): (&str, u64)| Some(u64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) * millis);
    let millis = units.into_iter().find_map(millis).filter(|millis| *millis > 0);
    millis.map(Duration::from_millis).ok_or("must be a time such as 10s")
}

pub fn size(text: &str) -> Parsed<u64> {
    let text = text.to_lowercase();
    let units = [("k", 1 << 10), ("m", 1 << 20), ("g", 1 << 30), ("", 1)];
    let size = |(unit, bytes): (&str, u64)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(bytes);
    units.into_iter().find_map(size).ok_or("must be a size such as 512k, 8m or 1g, or 0 for no limit")
}

pub fn backend_protocol(text: &str) -> Parsed<BackendProtocol> {
    let (is_grpc, is_tls) = match &*text.to_uppercase() {
        "HTTP" | "AUTO_HTTP" => (false, false),
        "HTTPS" => (false, true),
        "GRPC" => (true, false),
        "GRPCS" => (true, true),
        _ => return Err("must be HTTP, HTTPS, GRPC or GRPCS"),
    };
    Ok(BackendProtocol { is_grpc, is_tls })
}

pub fn header_name(text: &str) -> Parsed<HeaderName> {
    text.parse().map_err(|_| "has a name with a space or another character that HTTP does not allow there")
}

/// Parses the name of a header, method or cookie, preserving its case.
pub fn token(text: &str) -> Parsed<String> {
    header_name(text).map(|_| text.to_owned())
}

pub fn path(text: &str) -> Parsed<String> {
    let is_path = text.starts_with('/') && !text.contains(';') && text.parse::<PathAndQuery>().is_ok();
    require(is_path, "must be a path such as /app").map(|()| text.to_owned())
}

/// Parses `name[:port]`.
fn name_and_port(text: &str) -> Option<(String, Option<u16>)> {
    let (name, port) = match text.split_once(':') {
        Some((name, port)) => (name, Some(port.parse().ok()?)),
        None => (text, None),
    };
    let name = name.strip_suffix('.').unwrap_or(name).to_lowercase();
    names::dns1123_subdomain(&name).is_empty().then_some((name, port))
}

pub fn host(text: &str) -> Parsed<String> {
    name_and_port(text).map(|_| text.to_owned()).ok_or("must be a host such as app.example.com, without variables")
}

pub fn origin(text: &str) -> Parsed<String> {
    let host = text.split_once("://").filter(|(scheme, _)| !scheme.contains('*'));
    let is_origin = host.is_some_and(|(_, host)| name_and_port(host.strip_prefix("*.").unwrap_or(host)).is_some());
    require(text == "*" || is_origin, "must be *, or origins such as https://example.com,https://*.example.org")?;
    Ok(text.to_owned())
}

pub fn redirect(text: &str, code: u16) -> Parsed<Redirect> {
    let base = text.strip_suffix("$request_uri");
    let to = base.unwrap_or(text).parse().map_err(|_| "must be a URL")?;
    Ok(Redirect { to, keeps_path: base.is_some(), code })
}

pub fn auth_url(text: &str) -> Parsed<AuthUrl> {
    const REASON: &str = "must be a URL of a service (http://NAME.NAMESPACE.svc:PORT/PATH), \
                       or with $host or the host of an ingress; it can have no other variables";
    let url: Uri = text.parse().map_err(|_| REASON)?;
    let (is_tls, default_port) = match url.scheme_str() {
        Some("http") => (false, 80),
        Some("https") => (true, 443),
        _ => return Err(REASON),
    };
    let authority = url.authority().ok_or(REASON)?.as_str();
    let path = format!("{}{}", url.path(), url.query().map(|query| format!("?{query}")).unwrap_or_default());
    require(!path.contains('$'), REASON)?;
    let path = path.parse().map_err(|_| REASON)?;
    if ["$host", "$http_host"].contains(&authority) {
        return Ok(AuthUrl { server: AuthServer::OwnHost, is_tls, host: None, path });
    }
    let (name, port) = name_and_port(authority).ok_or(REASON)?;
    let (labels, port): (Vec<&str>, u16) = (name.split('.').collect(), port.unwrap_or(default_port));
    let server = match labels[..] {
        // Of the long names, only `cluster.local` is recognized. With another cluster domain, write
        // `NAME.NAMESPACE.svc`, because the long name cannot be told from an Ingress host.
        [name, namespace, "svc"] | [name, namespace, "svc", "cluster", "local"] => {
            AuthServer::Service(Key::new(namespace, name), port)
        }
        [_, _, ..] if port == default_port && name.parse::<IpAddr>().is_err() => AuthServer::Host(name.clone()),
        _ => return Err(REASON),
    };
    Ok(AuthUrl { server, is_tls, host: Some(authority.parse().map_err(|_| REASON)?), path })
}

pub fn signin(text: &str) -> Parsed<String> {
    require(text.bytes().all(|byte| byte.is_ascii_graphic()), "must be a URL")?;
    require(text.matches('$').count() <= MAX_SIGNIN_VARIABLES, "has too many variables")?;
    let is_known = |rest: &str| SIGNIN_VARIABLES.iter().any(|name| rest.starts_with(name));
    let reason = "can have only $scheme, $host, $http_host, $request_method, $request_uri and $escaped_request_uri";
    require(text.split('$').skip(1).all(is_known), reason).map(|()| text.to_owned())
}
