//! A route's match conditions, and their precedence. Pure.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use http::{HeaderName, Method, request::Parts};
use regex::Regex;

use super::host_keys;
use crate::routing::path_forms::{Delimiters, decoded_literal, matches_pattern};

/// A route's match conditions.
#[derive(Clone, Debug)]
pub struct RouteMatch {
    /// Matches the normal form of a request's path.
    pub path: Path,
    pub delimiters: Delimiters,
    pub method: Option<Method>,
    pub headers: Vec<(HeaderName, ValueMatch)>,
    pub query: Vec<(String, ValueMatch)>,
    /// The required number of dots in the host: an Ingress wildcard matches one label, a Gateway wildcard any number.
    pub host_dots: Option<usize>,
    /// A listener of another port that must take the request's host. It does not make the route more specific.
    pub only_for_host: Option<Arc<ListenerHost>>,
    /// The length of the Ingress path. As in nginx, Ingress patterns rank among prefixes, longest first.
    pub ingress_path_len: Option<usize>,
}

/// The hostname of one of a port's listeners.
#[derive(Debug)]
pub struct ListenerHost {
    pub key: String,
    /// The host keys of all listeners of the port.
    pub port_keys: Arc<BTreeSet<String>>,
}

#[derive(Clone, Debug)]
pub enum Path {
    Exact(String),
    Pattern(Arc<Regex>),
    /// Matches whole segments.
    Prefix(String),
    /// Any path that starts with this text, even within a segment.
    StringPrefix(String),
    /// A gRPC method of any service.
    Method(String),
}

#[derive(Clone, Debug)]
pub enum ValueMatch {
    Exact(String),
    Pattern(Arc<Regex>),
}

impl RouteMatch {
    /// Takes a literal path as it is written, with or without escapes.
    pub fn path(mut path: Path) -> RouteMatch {
        let mut delimiters = Delimiters::default();
        if let Path::Exact(text) | Path::Prefix(text) | Path::StringPrefix(text) = &mut path {
            delimiters = Delimiters::of(text);
            *text = decoded_literal(text);
        }
        RouteMatch {
            path,
            delimiters,
            method: None,
            headers: Vec::new(),
            query: Vec::new(),
            host_dots: None,
            only_for_host: None,
            ingress_path_len: None,
        }
    }

    /// Returns the sort key; more specific matches come first.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        // `kind` is 0 for exact paths, 1 for Gateway API patterns, and 2 for prefixes and Ingress patterns.
        let (kind, length) = match &self.path {
            Path::Exact(path) => (0, path.len()),
            Path::Pattern(pattern) => self.ingress_path_len.map_or((1, pattern.as_str().len()), |length| (2, length)),
            // It may stand in for an invalid pattern.
            Path::Prefix(path) if path.is_empty() => (2, self.ingress_path_len.unwrap_or(0)),
            Path::Prefix(path) => (2, path.len()),
            // An empty prefix ranks like `/`.
            Path::StringPrefix(path) => (2, path.len().max(1)),
            // After matches on a gRPC service, and before catch-alls.
            Path::Method(_) => (2, 1),
        };
        let has_method = self.method.is_some() || matches!(self.path, Path::Method(_));
        (kind, Reverse((length, has_method, self.headers.len(), self.query.len())))
    }

    pub(super) fn matches(&self, request: &Parts, path: &str, dots: usize) -> bool {
        let has_header = |(name, expected): &(HeaderName, ValueMatch)| {
            request
                .headers
                .get_all(name)
                .iter()
                .any(|actual| actual.to_str().is_ok_and(|actual| expected.matches(actual)))
        };
        let has_query = |(name, expected): &(String, ValueMatch)| {
            let mut query = form_urlencoded::parse(request.uri.query().unwrap_or_default().as_bytes());
            query.find(|(actual, _)| actual == name).is_some_and(|(_, actual)| expected.matches(&actual))
        };
        self.host_dots.is_none_or(|expected| expected == dots)
            && self.path.matches(path)
            && self.method.as_ref().is_none_or(|method| *method == request.method)
            && self.headers.iter().all(has_header)
            && self.query.iter().all(has_query)
    }
}

impl ListenerHost {
    /// Whether it is the most specific listener for a host.
    pub(super) fn takes(&self, host: &str) -> bool {
        host_keys(host).find(|key| self.port_keys.contains(*key)) == Some(self.key.as_str())
    }
}

impl Path {
    pub(super) fn matches(&self, path: &str) -> bool {
        match self {
            Path::Exact(expected) => path == expected,
            Path::Pattern(pattern) => matches_pattern(pattern, path),
            Path::Prefix(_) => self.rest(path).is_some(),
            Path::StringPrefix(prefix) => path.starts_with(prefix.as_str()),
            Path::Method(expected) => {
                let parts = path.strip_prefix('/').and_then(|path| path.split_once('/'));
                parts.is_some_and(|(_, method)| method == expected)
            }
        }
    }

    /// Returns the part of `path` after a matching prefix.
    pub fn rest<'p>(&self, path: &'p str) -> Option<&'p str> {
        let Path::Prefix(prefix) = self else { return None };
        let rest = path.strip_prefix(prefix.trim_end_matches('/'))?;
        (rest.is_empty() || rest.starts_with('/')).then_some(rest)
    }
}

impl ValueMatch {
    fn matches(&self, text: &str) -> bool {
        match self {
            ValueMatch::Exact(expected) => text == expected,
            ValueMatch::Pattern(pattern) => pattern.is_match(text),
        }
    }
}
