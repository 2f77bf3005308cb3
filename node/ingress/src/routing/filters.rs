//! Gateway API HTTPRoute filters: header modifiers, rewrites, redirects, mirrors and CORS. Pure.

use std::{ops::Deref, sync::LazyLock};

use api::json::{int, is_true, items, non_empty_str, str_field};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header, request::Parts, uri::PathAndQuery,
};
use serde_json::Value;

use crate::{
    proxy::headers::remove_other_spellings,
    routing::{
        path_forms::Spelling,
        table::{Path, Target, normalize_host},
    },
};

/// Expanding a rewrite stops at this length, which no valid URI exceeds. Each `$1` can repeat the whole path of a
/// request.
const MAX_PATH_BYTES: usize = 1 << 16;

#[derive(Debug, Default)]
pub struct Filters {
    request: HeaderModifier,
    response: HeaderModifier,
    host: Option<HeaderValue>,
    path: Option<NewPath>,
    /// The value of `X-Forwarded-Prefix`.
    forwarded_prefix: Option<NewPath>,
    redirect: Option<Redirect>,
    cors: Option<Cors>,
    pub mirrors: Vec<Mirror>,
    /// Set if a filter is unsupported or invalid. It may be an access control, so requests fail.
    pub is_unsupported: bool,
}

/// The filters of a rule or backend. Most have none and share one empty value, which stays in the CPU cache.
#[derive(Debug, Default)]
pub struct CompactFilters(Option<Box<Filters>>);

impl From<Filters> for CompactFilters {
    fn from(filters: Filters) -> CompactFilters {
        let Filters { request, response, host, path, forwarded_prefix, redirect, cors, mirrors, is_unsupported } =
            &filters;
        let has_filters = [
            host.is_some(),
            forwarded_prefix.is_some(),
            path.is_some(),
            redirect.is_some(),
            cors.is_some(),
            !mirrors.is_empty(),
            *is_unsupported,
        ];
        let has_filters = has_filters.contains(&true) || [request, response] != [&HeaderModifier::default(); 2];
        CompactFilters(has_filters.then(|| Box::new(filters)))
    }
}

impl Deref for CompactFilters {
    type Target = Filters;

    fn deref(&self) -> &Filters {
        static NONE: LazyLock<Filters> = LazyLock::new(Filters::default);
        self.0.as_deref().unwrap_or(&NONE)
    }
}

#[derive(Debug, Default, PartialEq)]
struct HeaderModifier {
    set: Vec<(HeaderName, HeaderValue)>,
    add: Vec<(HeaderName, HeaderValue)>,
    remove: Vec<HeaderName>,
}

#[derive(Debug)]
enum NewPath {
    Full(String),
    /// Replaces the matched prefix.
    Prefix(String),
    /// A template in which `$1` is the first capture group of the route's pattern.
    Template(String),
}

#[derive(Debug)]
struct Redirect {
    scheme: Option<String>,
    host: Option<String>,
    port: Option<u16>,
    path: Option<NewPath>,
    code: StatusCode,
    keeps_query: bool,
}

/// A CORS policy. <https://fetch.spec.whatwg.org/#http-cors-protocol>
#[derive(Debug)]
struct Cors {
    origins: Vec<String>,
    methods: Vec<String>,
    headers: Vec<String>,
    exposed_headers: Vec<String>,
    allows_credentials: bool,
    max_age_seconds: Option<i64>,
}

/// A backend that receives copies of requests. Its responses are discarded.
#[derive(Debug)]
pub struct Mirror {
    /// `None` if the backendRef is invalid or not permitted.
    pub to: Option<Target>,
    /// It gets `numerator` of every `denominator` requests.
    pub numerator: u64,
    pub denominator: u64,
}

/// An incoming request and its routing context.
pub struct RequestContext<'a> {
    pub parts: &'a Parts,
    /// As sent by the client, possibly with a port.
    pub host: &'a str,
    /// The port as the client sees it.
    pub port: u16,
    /// The port at which the client reaches HTTPS.
    pub https_port: u16,
    pub is_secure: bool,
    /// The matched route's path.
    pub matched: &'a Path,
}

impl RequestContext<'_> {
    pub fn scheme(&self) -> &'static str {
        if self.is_secure { "https" } else { "http" }
    }

    pub fn request_uri(&self) -> &str {
        self.parts.uri.path_and_query().map_or("/", PathAndQuery::as_str)
    }

    /// Returns the start of the host's URLs with HTTPS.
    pub fn https_origin(&self, port: Option<u16>) -> String {
        match (normalize_host(self.host), port.unwrap_or(self.https_port)) {
            (host, 443) => format!("https://{host}"),
            (host, port) => format!("https://{host}:{port}"),
        }
    }

    /// Builds a redirect to HTTPS.
    pub fn https_redirect(&self) -> Option<Response<()>> {
        let scheme = Some("https".to_owned());
        Redirect { scheme, host: None, port: None, path: None, code: StatusCode::PERMANENT_REDIRECT, keeps_query: true }
            .response(self)
    }
}

impl Filters {
    /// Parses the `filters` of a rule or backendRef. `target` resolves the backendRef of a mirror.
    pub fn parse(spec: &[Value], target: impl Fn(&Value) -> Option<Target>) -> Filters {
        let mut filters = Filters::default();
        for filter in spec {
            match str_field(filter, "type") {
                "RequestHeaderModifier" => match HeaderModifier::parse(&filter["requestHeaderModifier"]) {
                    Some(headers) => filters.request = headers,
                    None => filters.is_unsupported = true,
                },
                "ResponseHeaderModifier" => match HeaderModifier::parse(&filter["responseHeaderModifier"]) {
                    Some(headers) => filters.response = headers,
                    None => filters.is_unsupported = true,
                },
                "RequestRedirect" => filters.redirect = Some(Redirect::parse(&filter["requestRedirect"])),
                "URLRewrite" => {
                    let new = &filter["urlRewrite"];
                    filters.host = non_empty_str(new, "hostname").and_then(|host| host.parse().ok());
                    filters.path = NewPath::parse(&new["path"]);
                    filters.is_unsupported |= filters.host.is_none() && non_empty_str(new, "hostname").is_some()
                        || filters.path.is_none() && new["path"].is_object();
                }
                "RequestMirror" => {
                    let (mirror, fraction) = (&filter["requestMirror"], &filter["requestMirror"]["fraction"]);
                    let number = |object: &Value, key| int(object, key).and_then(|number| u64::try_from(number).ok());
                    let (numerator, denominator) = match (number(mirror, "percent"), number(fraction, "numerator")) {
                        (Some(percent), _) => (percent, 100),
                        (None, Some(numerator)) => (numerator, number(fraction, "denominator").unwrap_or(100)),
                        (None, None) => (1, 1),
                    };
                    filters.mirrors.push(Mirror { to: target(&mirror["backendRef"]), numerator, denominator });
                }
                "CORS" => filters.cors = Some(Cors::parse(&filter["cors"])),
                _ => filters.is_unsupported = true,
            }
        }
        filters
    }

    /// Returns filters that fail every request.
    pub fn unsupported() -> Filters {
        Filters { is_unsupported: true, ..Filters::default() }
    }

    /// Adds a rewrite with capture groups, such as `/$2`.
    pub fn with_rewrite(self, path: &str) -> Filters {
        Filters { path: Some(NewPath::Template(path.to_owned())), ..self }
    }

    /// Sets `X-Forwarded-Prefix`, with capture groups as in a rewrite.
    pub fn with_forwarded_prefix(self, prefix: Option<String>) -> Filters {
        Filters { forwarded_prefix: prefix.map(NewPath::Template), ..self }
    }

    /// Makes the redirect drop the request's query.
    pub fn without_redirect_query(self) -> Filters {
        Filters { redirect: self.redirect.map(|redirect| Redirect { keeps_query: false, ..redirect }), ..self }
    }

    /// Returns whether requests reach a backend.
    pub fn reaches_backend(&self) -> bool {
        self.redirect.is_none() && !self.is_unsupported
    }

    /// Returns a CORS preflight response or a redirect, if one applies.
    pub fn local_response(&self, context: &RequestContext<'_>) -> Option<Response<()>> {
        let is_preflight = context.parts.method == Method::OPTIONS
            && context.parts.headers.contains_key(header::ORIGIN)
            && context.parts.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
        if let Some(cors) = self.cors.as_ref().filter(|_| is_preflight) {
            let mut response = Response::new(());
            *response.status_mut() = StatusCode::NO_CONTENT;
            cors.allow_preflight(&context.parts.headers, response.headers_mut());
            return Some(response);
        }
        self.redirect.as_ref()?.response(context)
    }

    pub fn rewrites_path(&self) -> bool {
        self.path.is_some()
    }

    /// Applies the request filters; the host must be in the headers. Returns false if the rewritten path is invalid.
    /// The request must then fail, since the rewrite may exist to hide the original path.
    pub fn apply_to_request(&self, parts: &mut Parts, matched: &Path) -> bool {
        for name in self.request.set.iter().map(|(name, _)| name).chain(&self.request.remove) {
            remove_other_spellings(&mut parts.headers, name);
        }
        self.request.apply(&mut parts.headers);
        if let Some(host) = &self.host {
            parts.headers.insert(header::HOST, host.clone());
        }
        if let Some(prefix) = &self.forwarded_prefix {
            let Ok(prefix) = prefix.rewrite(parts.uri.path(), matched).parse() else { return false };
            parts.headers.insert("x-forwarded-prefix", prefix);
        }
        if let Some(path) = &self.path {
            let mut new = path.rewrite(parts.uri.path(), matched).to_string();
            if let Some(query) = parts.uri.query() {
                new = format!("{new}{}{query}", if new.contains('?') { '&' } else { '?' });
            }
            let Ok(uri) = new.parse() else { return false };
            parts.uri = uri;
        }
        true
    }

    /// Returns the request's `Origin` if CORS is configured.
    pub fn origin(&self, request: &HeaderMap) -> Option<HeaderValue> {
        self.cors.as_ref().and_then(|_| request.get(header::ORIGIN).cloned())
    }

    /// Applies the response filters.
    pub fn apply_to_response(&self, origin: Option<&HeaderValue>, response: &mut HeaderMap) {
        if let Some(cors) = &self.cors {
            cors.allow_origin(origin, response);
        }
        self.response.apply(response);
    }
}

impl HeaderModifier {
    /// Returns `None` if any name or value is invalid; skipping it would leave the client's own header in place.
    fn parse(spec: &Value) -> Option<HeaderModifier> {
        let pair =
            |field: &Value| Some((str_field(field, "name").parse().ok()?, str_field(field, "value").parse().ok()?));
        let remove = items(spec, "remove").iter().map(|name| name.as_str()?.parse::<HeaderName>().ok());
        Some(HeaderModifier {
            set: items(spec, "set").iter().map(pair).collect::<Option<Vec<(HeaderName, HeaderValue)>>>()?,
            add: items(spec, "add").iter().map(pair).collect::<Option<_>>()?,
            remove: remove.collect::<Option<_>>()?,
        })
    }

    fn apply(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.set {
            headers.insert(name, value.clone());
        }
        for (name, value) in &self.add {
            headers.append(name, value.clone());
        }
        for name in &self.remove {
            headers.remove(name);
        }
    }
}

impl NewPath {
    fn parse(spec: &Value) -> Option<NewPath> {
        match str_field(spec, "type") {
            "ReplaceFullPath" => Some(NewPath::Full(str_field(spec, "replaceFullPath").to_owned())),
            "ReplacePrefixMatch" => Some(NewPath::Prefix(str_field(spec, "replacePrefixMatch").to_owned())),
            _ => None,
        }
    }

    fn rewrite(&self, path: &str, matched: &Path) -> String {
        let new_path = match self {
            NewPath::Full(new_path) => new_path.clone(),
            NewPath::Prefix(prefix) => {
                let spelling = Spelling::new(path);
                let Some(rest) = matched.rest(&spelling.normal) else { return path.to_owned() };
                format!("{}{}", prefix.trim_end_matches('/'), spelling.rest(spelling.normal.len() - rest.len()))
            }
            NewPath::Template(new) => match matched {
                Path::Pattern(pattern) => match Spelling::new(path).groups(pattern) {
                    Some(groups) => expand_captures(&groups, new),
                    None => path.to_owned(),
                },
                Path::Exact(_) | Path::Prefix(_) | Path::StringPrefix(_) | Path::Method(_) => expand_captures(&[], new),
            },
        };
        if new_path.starts_with('/') { new_path } else { format!("/{new_path}") }
    }
}

fn expand_captures(groups: &[String], new: &str) -> String {
    let mut parts = new.split('$');
    let mut out = parts.next().unwrap_or_default().to_owned();
    let mut is_in_query = out.contains('?');
    for part in parts {
        if out.len() > MAX_PATH_BYTES {
            break;
        }
        let number: Option<usize> = part.get(..1).and_then(|digit| digit.parse().ok());
        match number.map(|number| groups.get(number).map_or("", String::as_str)) {
            Some(group) if is_in_query => out.extend([escaped_for_query(group).as_str(), &part[1..]]),
            Some(group) => out.extend([group, &part[1..]]),
            None => out.extend(["$", part]),
        }
        is_in_query |= part.contains('?');
    }
    out
}

/// A part of a path must not add parameters to a query.
pub(super) fn escaped_for_query(text: &str) -> String {
    text.replace('&', "%26").replace('+', "%2B")
}

impl Redirect {
    fn parse(spec: &Value) -> Redirect {
        let code = int(spec, "statusCode").and_then(|code| StatusCode::from_u16(u16::try_from(code).ok()?).ok());
        Redirect {
            scheme: non_empty_str(spec, "scheme").map(str::to_owned),
            host: non_empty_str(spec, "hostname").map(str::to_owned),
            port: int(spec, "port").and_then(|port| u16::try_from(port).ok()),
            path: NewPath::parse(&spec["path"]),
            code: code.unwrap_or(StatusCode::FOUND),
            keeps_query: true,
        }
    }

    fn response(&self, context: &RequestContext<'_>) -> Option<Response<()>> {
        Response::builder().status(self.code).header(header::LOCATION, self.location(context)).body(()).ok()
    }

    fn location(&self, context: &RequestContext<'_>) -> String {
        let default_port = |scheme: &str| if scheme == "https" { 443 } else { 80 };
        let (scheme, uri) = (self.scheme.as_deref().unwrap_or(context.scheme()), &context.parts.uri);
        let port = self.port.unwrap_or(match self.scheme.as_deref() {
            None => context.port,
            Some("https") if self.host.is_none() => context.https_port,
            Some(scheme) => default_port(scheme),
        });
        let port = if port == default_port(scheme) { String::new() } else { format!(":{port}") };
        let host = self.host.clone().unwrap_or_else(|| normalize_host(context.host).into_owned());
        let path = self.path.as_ref().map(|path| path.rewrite(uri.path(), context.matched));
        let path = path.as_deref().unwrap_or(uri.path());
        // An Ingress redirect target may have its own query.
        let query = uri
            .query()
            .filter(|_| self.keeps_query && !path.contains('?'))
            .map(|query| format!("?{query}"))
            .unwrap_or_default();
        format!("{scheme}://{host}{port}{path}{query}")
    }
}

impl Cors {
    fn parse(spec: &Value) -> Cors {
        let strings = |key| items(spec, key).iter().filter_map(Value::as_str).map(str::to_owned).collect();
        Cors {
            origins: strings("allowOrigins"),
            methods: strings("allowMethods"),
            headers: strings("allowHeaders"),
            exposed_headers: strings("exposeHeaders"),
            allows_credentials: is_true(spec, "allowCredentials"),
            max_age_seconds: int(spec, "maxAge"),
        }
    }

    fn is_allowed(&self, origin: &str) -> bool {
        let matches_origin = |allowed: &String| match allowed.split_once('*') {
            Some((prefix, suffix)) => {
                origin.len() >= prefix.len() + suffix.len() && origin.starts_with(prefix) && origin.ends_with(suffix)
            }
            None => origin.eq_ignore_ascii_case(allowed),
        };
        self.origins.iter().any(matches_origin)
    }

    /// Adds the CORS response headers if the origin is allowed. Returns whether it is.
    fn allow_origin(&self, origin: Option<&HeaderValue>, response: &mut HeaderMap) -> bool {
        let origin = origin.filter(|value| value.to_str().is_ok_and(|origin| self.is_allowed(origin)));
        let Some(origin) = origin else { return false };
        response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        response.append(header::VARY, HeaderValue::from_static("origin"));
        if self.allows_credentials {
            response.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
        insert_non_empty(response, header::ACCESS_CONTROL_EXPOSE_HEADERS, self.exposed_headers.join(", "));
        true
    }

    /// Adds the preflight response headers.
    fn allow_preflight(&self, request: &HeaderMap, response: &mut HeaderMap) {
        if !self.allow_origin(request.get(header::ORIGIN), response) {
            return;
        }
        // Echo the request for `*`, because browsers take it literally when credentials are sent.
        let allowed_or_echoed = |values: &[String], name: HeaderName| match values.iter().any(|entry| entry == "*") {
            true => request.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned(),
            false => values.join(", "),
        };
        let methods = allowed_or_echoed(&self.methods, header::ACCESS_CONTROL_REQUEST_METHOD);
        let headers = allowed_or_echoed(&self.headers, header::ACCESS_CONTROL_REQUEST_HEADERS);
        insert_non_empty(response, header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        insert_non_empty(response, header::ACCESS_CONTROL_ALLOW_HEADERS, headers);
        insert_non_empty(
            response,
            header::ACCESS_CONTROL_MAX_AGE,
            self.max_age_seconds.map(|seconds| seconds.to_string()).unwrap_or_default(),
        );
    }
}

fn insert_non_empty(headers: &mut HeaderMap, name: HeaderName, value: String) {
    if let Some(value) = HeaderValue::try_from(value).ok().filter(|value| !value.is_empty()) {
        headers.insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use http::Request;
    use regex::Regex;
    use serde_json::json;

    use super::*;

    fn filters(kind: &str, field: &str, value: Value) -> Filters {
        Filters::parse(&[json!({"type": kind, field: value})], |_| None)
    }

    fn request(uri: &str, headers: &[(&str, &str)]) -> Parts {
        let request =
            headers.iter().fold(Request::options(uri), |request, (name, value)| request.header(*name, *value));
        request.body(()).expect("a request").into_parts().0
    }

    #[test]
    fn redirect_builds_location() {
        let matched = Path::Prefix("/old".to_owned());
        let path = |new: &str| json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": new});
        for (redirect, (port, is_secure), expected) in [
            (json!({"scheme": "https"}), (80, false), "302 https://shop.org/old/x?y"),
            (json!({"scheme": "https", "port": 8443}), (80, false), "302 https://shop.org:8443/old/x?y"),
            (json!({"scheme": "http"}), (443, true), "302 http://shop.org/old/x?y"),
            (json!({"hostname": "a.org", "statusCode": 301}), (8080, false), "301 http://a.org:8080/old/x?y"),
            (json!({"port": 80}), (8080, false), "302 http://shop.org/old/x?y"),
            (json!({"path": path("/new/")}), (443, true), "302 https://shop.org/new/x?y"),
            (json!({"path": path("/")}), (80, false), "302 http://shop.org/x?y"),
        ] {
            let parts = request("/old/x?y", &[]);
            let context = RequestContext {
                parts: &parts,
                host: "shop.org:8080",
                port,
                https_port: 443,
                is_secure,
                matched: &matched,
            };
            let response =
                filters("RequestRedirect", "requestRedirect", redirect).local_response(&context).expect("a response");
            let to = response.headers()[header::LOCATION].to_str().expect("a text");
            assert_eq!(format!("{} {to}", response.status().as_u16()), expected);
        }
    }

    #[test]
    fn rewrites_paths_and_modifies_headers() {
        let rewrite =
            |kind: &str, field: &str, new: &str| json!({"hostname": "b.org", "path": {"type": kind, field: new}});
        let prefix = |new: &str| rewrite("ReplacePrefixMatch", "replacePrefixMatch", new);
        for (new, path, expected) in [
            (prefix("/"), "/a?b", "/?b"),
            (prefix("/"), "/a/c", "/c"),
            (prefix("/x"), "/a", "/x"),
            (prefix("/x"), "/%61/b%2Fc//d", "/x/b%2Fc//d"),
            (rewrite("ReplaceFullPath", "replaceFullPath", "/one"), "/a/c?d=/", "/one?d=/"),
        ] {
            let mut parts = request(path, &[("host", "a.org")]);
            filters("URLRewrite", "urlRewrite", new).apply_to_request(&mut parts, &Path::Prefix("/a".to_owned()));
            assert_eq!(
                (parts.uri.to_string().as_str(), &parts.headers["host"]),
                (expected, &HeaderValue::from_static("b.org"))
            );
        }
        for (pattern, new, path, expected) in [
            ("/some(/|$)(.*)", "/$2", "/some/a/b?c", "/a/b?c"),
            ("/some(/|$)(.*)", "/$2", "/some", "/"),
            ("/some(/|$)(.*)", "/x/$2y$z$9", "/some/a", "/x/ay$z"),
            ("/a", "/new", "/a/b", "/new"),
            ("/a/(.*)", "/$1?p=$1", "/a/b&c%2F", "/b&c%2F?p=b%26c%2F"),
        ] {
            let mut parts = request(path, &[]);
            let pattern = Path::Pattern(Regex::new(&format!("^{pattern}")).expect("a pattern").into());
            Filters::default().with_rewrite(new).apply_to_request(&mut parts, &pattern);
            assert_eq!(parts.uri.to_string(), expected, "{path}");
        }
        let pair = |name: &str, value: &str| json!({"name": name, "value": value});
        let changes = json!({"set": [pair("X-Set", "new")], "add": [pair("x-add", "more")], "remove": ["X-Gone"]});
        let mut parts = request("/", &[("x-set", "old"), ("x-add", "some"), ("x-gone", "y"), ("x_gone", "y")]);
        filters("RequestHeaderModifier", "requestHeaderModifier", changes)
            .apply_to_request(&mut parts, &Path::Exact("/".to_owned()));
        let values: Vec<_> = parts.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())).collect();
        assert_eq!(values, [("x-set", &b"new"[..]), ("x-add", b"some"), ("x-add", b"more")]);
        assert!(filters("ExtensionRef", "extensionRef", json!({})).is_unsupported);
    }

    #[test]
    fn cors_responds_to_preflight() {
        let cors = |origin: &str, overrides: Value| {
            let mut cors = json!({"allowOrigins": [origin], "allowMethods": ["GET", "PUT"], "maxAge": 5});
            cors.as_object_mut().expect("a filter").extend(overrides.as_object().expect("an object").clone());
            filters("CORS", "cors", cors)
        };
        let (origin, matched) = ("https://x.y.bar.com", Path::Prefix("/".to_owned()));
        let preflight = [
            ("origin", origin),
            ("access-control-request-method", "PATCH"),
            ("access-control-request-headers", "a, b"),
        ];
        for (filters, expected) in [
            (cors("https://*.bar.com", json!({})), [Some(origin), Some("GET, PUT"), None, None]),
            (
                cors("*", json!({"allowMethods": ["*"], "allowHeaders": ["*"], "allowCredentials": true})),
                [Some(origin), Some("PATCH"), Some("a, b"), Some("true")],
            ),
            (cors("https://bar.com", json!({})), [None; 4]),
        ] {
            let parts = request("/", &preflight);
            let context = RequestContext {
                parts: &parts,
                host: "a.org",
                port: 80,
                https_port: 443,
                is_secure: false,
                matched: &matched,
            };
            let response = filters.local_response(&context).expect("a response");
            let names = ["allow-origin", "allow-methods", "allow-headers", "allow-credentials"];
            let actual = names.map(|name| response.headers().get(format!("access-control-{name}")));
            assert_eq!(actual.map(|value| value.map(|value| value.to_str().expect("a text"))), expected);
            let mut headers = HeaderMap::new();
            filters.apply_to_response(parts.headers.get(header::ORIGIN), &mut headers);
            assert_eq!(headers.get(header::ACCESS_CONTROL_ALLOW_ORIGIN).is_some(), expected[0].is_some());
        }
    }

    #[test]
    fn invalid_or_oversized_rewrite_fails() {
        let (pattern, path) = (Regex::new("^(.*)").expect("a pattern"), "/a".repeat(4000));
        let repeated = "$1".repeat(10_000);
        assert!(expand_captures(&[path.clone(), path.clone()], &repeated).len() <= MAX_PATH_BYTES + path.len());
        for target in [&*repeated, "/public files$1"] {
            let matched = Path::Pattern(pattern.clone().into());
            assert!(!Filters::default().with_rewrite(target).apply_to_request(&mut request(&path, &[]), &matched));
        }
    }

    #[test]
    fn invalid_filter_fails_closed() {
        for (kind, field, value) in [
            ("RequestHeaderModifier", "requestHeaderModifier", json!({"set": [{"name": "X-User", "value": "a\n"}]})),
            ("RequestHeaderModifier", "requestHeaderModifier", json!({"remove": ["X-User "]})),
            ("ResponseHeaderModifier", "responseHeaderModifier", json!({"add": [{"name": "a b", "value": "c"}]})),
            ("URLRewrite", "urlRewrite", json!({"hostname": "a\nb"})),
            ("URLRewrite", "urlRewrite", json!({"path": {"type": "ReplaceRegex"}})),
        ] {
            assert!(filters(kind, field, value.clone()).is_unsupported, "{value}");
        }
    }
}
