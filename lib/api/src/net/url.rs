//! Parses URLs like Go's `url.ParseRequestURI`.

use std::net::Ipv6Addr;

/// An absolute URL, or a path.
#[derive(Debug, PartialEq, Eq)]
pub struct Url {
    pub scheme: String,
    /// With the port, if it has one.
    pub host: String,
    pub path: String,
    pub query: String,
    // Only equality and the size depend on the fields below.
    user: String,
    /// What follows the scheme if that is not a path, as in `mailto:a@b`.
    opaque: String,
    fragment: String,
}

impl Url {
    /// Returns the size in bytes, for CEL cost accounting.
    pub fn length(&self) -> usize {
        [&self.host, &self.path, &self.query, &self.user, &self.opaque, &self.fragment]
            .into_iter()
            .map(String::len)
            .sum()
    }

    pub fn parse(text: &str) -> Option<Url> {
        if text.contains(|char: char| char.is_ascii_control()) {
            return None;
        }
        let (scheme, rest) = text.split_once(':').filter(|(scheme, _)| is_scheme(scheme)).unwrap_or(("", text));
        let scheme = scheme.to_ascii_lowercase();
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = match rest.strip_prefix("//").filter(|_| !scheme.is_empty()) {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None if rest.starts_with('/') || text == "*" => ("", rest),
            // `mailto:a@b`
            None if !scheme.is_empty() => ("", ""),
            None => return None,
        };
        let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let is_valid_user =
            user.chars().all(|char| char.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(char));
        let is_valid = is_valid_user && has_valid_escapes(user) && has_valid_escapes(path);
        let is_valid = is_valid && is_host(host, matches!(&*scheme, "http" | "https"));
        let opaque = if rest.starts_with('/') { "" } else { rest };
        is_valid.then(|| Url {
            scheme,
            host: host.to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
            user: user.to_owned(),
            opaque: opaque.to_owned(),
            fragment: String::new(),
        })
    }

    /// Accepts what [`Url::parse`] does, but recognizes a fragment, and a host without a scheme.
    pub fn parse_reference(text: &str) -> Option<Url> {
        Url::parse(text)?;
        let (text, fragment) = text.split_once('#').unwrap_or((text, ""));
        let mut url = if text.starts_with("//") && !text.starts_with("///") {
            Url { scheme: String::new(), ..Url::parse(&format!("any:{text}"))? }
        } else {
            Url::parse(text)?
        };
        url.fragment = fragment.to_owned();
        has_valid_escapes(fragment).then_some(url)
    }

    pub fn name_and_port(&self) -> (&str, &str) {
        let end = self.host.rfind(':').filter(|index| !self.host[*index..].contains(']')).unwrap_or(self.host.len());
        let (name, port) = self.host.split_at(end);
        (name.trim_matches(['[', ']']), port.trim_start_matches(':'))
    }
}

pub fn has_valid_escapes(text: &str) -> bool {
    escapes(text).all(|byte| byte.is_some())
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}

/// Accepts a bracketed IPv6 address with an optional zone, or a name. Outside HTTP it may list several hosts, as in
/// `postgres://a:1,b:2`.
fn is_host(text: &str, is_http: bool) -> bool {
    if text.contains([' ', '#', '\\', '^', '`', '{', '|', '}']) {
        return false;
    }
    if let Some((address, port)) = text.strip_prefix('[').map(|rest| rest.rsplit_once(']').unwrap_or_default()) {
        // `%25` is the escaped `%` before a zone. Without a zone, "0" stands in as a valid one.
        let (ip, zone) = address.split_once("%25").unwrap_or((address, "0"));
        let is_valid_zone = !zone.is_empty() && escapes(zone).all(|byte| byte.is_some());
        return ip.parse::<Ipv6Addr>().is_ok() && is_valid_zone && is_port(port);
    }
    let end = if is_http { text.find(':') } else { text.rfind(':') };
    let (name, port) = text.split_at(end.unwrap_or(text.len()));
    // ASCII characters must not be percent-encoded.
    !name.contains('[') && escapes(name).all(|byte| byte.is_some_and(|byte| !byte.is_ascii())) && is_port(port)
}

/// Decodes each percent escape; a malformed one yields `None`.
fn escapes(text: &str) -> impl Iterator<Item = Option<u8>> {
    text.split('%').skip(1).map(|rest| {
        let digits = rest.get(..2).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
        u8::from_str_radix(digits, 16).ok()
    })
}

/// The port is optional.
fn is_port(text: &str) -> bool {
    text.is_empty() || text.strip_prefix(':').is_some_and(|port| port.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Parses a boolean query parameter: anything but a spelling of false is true.
pub fn is_truthy(text: &str) -> bool {
    !matches!(text, "0" | "false" | "False" | "FALSE" | "f" | "F")
}
