//! Builds the request of an `httpGet` action, and those that follow its redirects.

use std::{io, net::IpAddr};

use http::{HeaderName, HeaderValue};
use k8s_openapi::api::core::v1::{Container, HTTPGetAction};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use reqwest::Url;

use crate::probe::{
    address::{Address, port},
    check::ProbeError,
};

const QUERY_ESCAPES: &AsciiSet = &CONTROLS.add(b' ');
const PATH_ESCAPES: &AsciiSet =
    &QUERY_ESCAPES.add(b'"').add(b'<').add(b'>').add(b'\\').add(b'^').add(b'`').add(b'{').add(b'|').add(b'}');
const LITERAL_PATH_ESCAPES: &AsciiSet = &PATH_ESCAPES.add(b'%').add(b'?').add(b'#');

/// They would announce a body.
const IGNORED_HEADERS: [&str; 3] = ["Content-Length", "Transfer-Encoding", "Trailer"];

#[derive(Clone)]
pub struct Request {
    pub(super) is_tls: bool,
    pub(super) address: Address,
    /// The path and query. Invariant: it has no blank or control character.
    target: String,
    /// Names are in title case, which some servers rely on.
    headers: Vec<(String, String)>,
}

impl Request {
    /// `agent` is the product name in the default `User-Agent`.
    pub fn new(
        get: &HTTPGetAction,
        container: &Container,
        pod_ip: Option<IpAddr>,
        agent: &str,
    ) -> Result<Request, ProbeError> {
        let headers = get.http_headers.iter().flatten();
        let mut request = Request {
            is_tls: get.scheme.as_deref() == Some("HTTPS"),
            address: Address::new(get.host.as_deref(), pod_ip, port(&get.port, container)?)?,
            target: target(get.path.as_deref().unwrap_or_default().trim_end()),
            headers: headers.map(|header| (title_case(&header.name), header.value.clone())).collect(),
        };
        let (major, minor) = api::release();
        for (name, default) in [("User-Agent", format!("{agent}/{major}.{minor}")), ("Accept", "*/*".to_owned())] {
            match request.header(name) {
                None => request.headers.push((name.to_owned(), default)),
                Some("") => request.remove_header(name),
                Some(_) => {}
            }
        }
        if request.header("Connection").is_none() {
            request.headers.push(("Connection".to_owned(), "close".to_owned()));
        }
        IGNORED_HEADERS.into_iter().for_each(|name| request.remove_header(name));
        Ok(request)
    }

    pub fn url(&self) -> String {
        format!("{}://{}{}", if self.is_tls { "https" } else { "http" }, self.address, self.target)
    }

    /// Returns the request for plain HTTP, without the credentials that were meant for TLS.
    pub fn without_tls(&self) -> Request {
        let mut request = Request { is_tls: false, ..self.clone() };
        request.remove_header("Authorization");
        request
    }

    /// Returns the request that follows a redirect, or `None` if it leads to another host.
    pub(super) fn redirected(&self, location: &str) -> io::Result<Option<Request>> {
        let current = Url::parse(&self.url()).map_err(io::Error::other)?;
        let next = current.join(location).map_err(|error| io::Error::other(format!("invalid Location: {error}")))?;
        if next.host_str() != current.host_str() {
            return Ok(None);
        }
        let ("http" | "https", Some(port)) = (next.scheme(), next.port_or_known_default()) else {
            return Err(io::Error::other(format!("redirect to the unsupported scheme {:?}", next.scheme())));
        };
        let mut request = Request {
            is_tls: next.scheme() == "https",
            address: Address { host: self.address.host.clone(), port },
            target: next.query().map_or_else(|| next.path().to_owned(), |query| format!("{}?{query}", next.path())),
            headers: self.headers.clone(),
        };
        // An absolute URL names its own virtual host.
        if Url::parse(location).is_ok() {
            request.remove_header("Host");
        }
        Ok(Some(request))
    }

    /// Fails for a header that would change other parts of the message.
    pub(super) fn encode(&self) -> io::Result<String> {
        let host = self.header("Host").filter(|host| !host.is_empty());
        let host = host.map_or_else(|| self.address.to_string(), str::to_owned);
        let mut message = format!("GET {} HTTP/1.1\r\nHost: {host}\r\n", self.target);
        for (name, value) in &self.headers {
            if HeaderName::from_bytes(name.as_bytes()).is_err() || HeaderValue::from_bytes(value.as_bytes()).is_err() {
                return Err(io::Error::other(format!("header {name:?} has an invalid name or value")));
            }
            if name != "Host" {
                message += &format!("{name}: {}\r\n", value.trim_ascii());
            }
        }
        Ok(message + "\r\n")
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    fn remove_header(&mut self, name: &str) {
        self.headers.retain(|(other, _)| other != name);
    }
}

/// Converts `httpGet.path` to a request target. The kubelet reads the field as a URL and keeps its path and query.
/// A text that is no URL is a literal path.
fn target(text: &str) -> String {
    let url = text.split('#').next().unwrap_or_default();
    let (path, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let is_escape = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 2;
    let target = if path.split('%').skip(1).all(is_escape) && !url.contains(|c: char| c.is_ascii_control()) {
        let authority = ["http://", "https://", "//"].into_iter().find_map(|prefix| path.strip_prefix(prefix));
        let path = authority.map_or(path, |rest| &rest[rest.find('/').unwrap_or(rest.len())..]);
        format!("{}{}", utf8_percent_encode(path, PATH_ESCAPES), utf8_percent_encode(query, QUERY_ESCAPES))
    } else {
        utf8_percent_encode(text, LITERAL_PATH_ESCAPES).to_string()
    };
    if target.starts_with('/') { target } else { format!("/{target}") }
}

fn title_case(name: &str) -> String {
    let with_previous = name.chars().zip("-".chars().chain(name.chars()));
    with_previous
        .map(|(c, previous)| if previous == '-' { c.to_ascii_uppercase() } else { c.to_ascii_lowercase() })
        .collect()
}
