//! Carries out what snippets and Middlewares do to a request. Pure.

#[cfg(test)]
mod fuzz;
mod variables;

use std::{iter, mem, net::IpAddr, ptr, sync::Arc};

use api::validation::regex::Budget;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Uri, header, request::Parts};
use ingress_config::{
    compress::Compress,
    edits::{Block, Edits, PatternId, RewriteFlag, Step, Template},
};
use percent_encoding::percent_encode;
use regex::Regex;

pub use self::variables::{HeaderChanges, Variables};
use crate::{
    error::ProxyError,
    routing::{
        filters::{CompactFilters, RequestContext},
        path_forms::{INVALID_IN_URL, Spelling, capture_groups, escaped, normal_bytes, refuse_traversal, sanitized},
        patterns::Patterns,
        table::{Path, Rule},
    },
};

/// Bounds the length of a URL in which a pattern matches often.
const MAX_REPLACEMENTS: usize = 16;
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const REPLACED_PATH: HeaderName = HeaderName::from_static("x-replaced-path");

#[derive(Debug)]
pub struct CompiledEdits {
    pub edits: Edits,
    patterns: Vec<Arc<Regex>>,
}

/// The state of one request.
pub struct Editor<'r> {
    variables: Variables,
    /// Whether a step has changed the path or the query in `variables`.
    is_rewritten: bool,
    /// Whether a step has stripped the whole path. As in Traefik, `addPrefix` then adds no trailing slash.
    is_path_empty: bool,
    /// Whether nothing may change them again, not even `rewrite-target`.
    is_final: bool,
    /// Those that match the request on its last route.
    blocks: Vec<&'r Block>,
    /// The blocks that run once, and have.
    finished: Vec<&'r Block>,
    path_headers: Vec<(HeaderName, String)>,
    /// The input headers of the routes that the request has left.
    carried_headers: HeaderChanges,
}

/// How the request differs that the backend gets.
#[derive(Default)]
pub struct RequestEdits {
    uri: Option<Uri>,
    is_final: bool,
    changes: HeaderChanges,
}

pub enum Outcome {
    Forward,
    /// The path has changed, and may belong to another route.
    Reroute,
    Respond(Response<Bytes>),
}

impl CompiledEdits {
    /// Returns `None` if a pattern exceeds a limit.
    pub fn new(edits: Edits, namespace: &str, patterns: &mut Patterns) -> Option<CompiledEdits> {
        let budget = Budget::shared_by(edits.patterns.len());
        let compiled = edits.patterns.iter().map(|text| patterns.compile(namespace, text, budget));
        Some(CompiledEdits { patterns: compiled.collect::<Option<_>>()?, edits })
    }

    pub fn of_block(block: Block) -> CompiledEdits {
        CompiledEdits { edits: Edits { blocks: vec![block], patterns: Vec::new() }, patterns: Vec::new() }
    }

    /// Returns whether a location that can deny or divert requests matches one normal form, but not the other.
    pub fn restricts_only(&self, path: &[u8], other: &[u8]) -> bool {
        let blocks = self.edits.blocks.iter().filter(|block| !block.access.is_empty() || !block.steps.is_empty());
        let mut locations = blocks.filter_map(|block| Some(self.pattern(block.location?)));
        locations.any(|it| groups(it, path).is_some() && groups(it, other).is_none())
    }

    fn pattern(&self, id: PatternId) -> &Regex {
        &self.patterns[id.0]
    }
}

impl<'r> Editor<'r> {
    pub fn new(uri: &Uri, client: IpAddr) -> Editor<'r> {
        let (blocks, finished, path_headers, carried_headers) = Default::default();
        Editor {
            variables: Variables::new(uri, client),
            is_rewritten: false,
            is_path_empty: false,
            is_final: false,
            blocks,
            finished,
            path_headers,
            carried_headers,
        }
    }

    /// Checks the client's address and runs the steps, for one route.
    pub fn run(&mut self, rule: &'r Rule, context: &RequestContext<'_>) -> Result<Outcome, ProxyError> {
        self.blocks.clear();
        let path = normal_bytes(&self.variables.path);
        for edits in &rule.edits {
            match self.run_blocks(edits, &path, context)? {
                Outcome::Forward => {}
                outcome => return Ok(outcome),
            }
        }
        Ok(Outcome::Forward)
    }

    /// Returns the header changes that the request brings to its last route, before that route's own restrictions.
    pub fn take_carried_headers(&mut self) -> HeaderChanges {
        mem::take(&mut self.carried_headers)
    }

    fn run_blocks(
        &mut self,
        edits: &'r CompiledEdits,
        path: &[u8],
        context: &RequestContext<'_>,
    ) -> Result<Outcome, ProxyError> {
        // The response of a location has the headers of the snippet around it.
        self.blocks.extend(edits.edits.blocks.iter().filter(|block| block.location.is_none()));
        for block in &edits.edits.blocks {
            let groups = match block.location {
                None => Vec::new(),
                Some(location) => match groups(edits.pattern(location), path) {
                    Some(groups) => groups,
                    None => continue,
                },
            };
            self.blocks.extend(block.location.map(|_| block));
            let client = self.variables.client;
            let decision = block.access.iter().find(|rule| rule.range.is_none_or(|range| range.contains(client)));
            if decision.is_some_and(|rule| !rule.is_allowed) {
                return Err(ProxyError::SourceDenied);
            }
            if block.steps.is_empty() || self.is_final || self.finished.iter().any(|it| ptr::eq(*it, block)) {
                continue;
            }
            self.finished.extend(block.runs_once.then_some(block));
            match self.run_steps(edits, block, &groups, context)? {
                Outcome::Forward => {}
                // A block that runs once is the host's, whose headers apply on the next route anyway.
                Outcome::Reroute if !block.runs_once => {
                    self.carried_headers.extend(&block.input_headers, &mut self.variables, context)?;
                    return Ok(Outcome::Reroute);
                }
                outcome => return Ok(outcome),
            }
        }
        Ok(Outcome::Forward)
    }

    fn run_steps(
        &mut self,
        edits: &CompiledEdits,
        block: &Block,
        location_groups: &[String],
        context: &RequestContext<'_>,
    ) -> Result<Outcome, ProxyError> {
        let mut outcome = Outcome::Forward;
        for step in &block.steps {
            let path = &sanitized(&self.variables.path);
            match step {
                Step::Return(status, text) => {
                    let text = self.variables.expand(text, location_groups, context)?;
                    return respond(*status, text, context);
                }
                Step::Rewrite { pattern, to, flag } => {
                    let Some(groups) = groups(edits.pattern(*pattern), &normal_bytes(&self.variables.path)) else {
                        continue;
                    };
                    self.rewrite(to, &groups, context)?;
                    if !matches!(flag, RewriteFlag::Redirect(_)) {
                        self.set_path(&self.variables.path.clone())?;
                    }
                    self.is_final = *flag == RewriteFlag::Break;
                    match flag {
                        RewriteFlag::Continue => outcome = Outcome::Reroute,
                        RewriteFlag::Last => return Ok(Outcome::Reroute),
                        RewriteFlag::Break => return Ok(Outcome::Forward),
                        RewriteFlag::Redirect(status) => {
                            return respond(*status, self.variables.target().into(), context);
                        }
                    }
                }
                Step::RedirectToHttps { .. } if context.is_secure => {}
                Step::RedirectToHttps { port, is_permanent } => {
                    let url = context.https_origin(*port) + &self.variables.target();
                    return respond(redirect_status(*is_permanent, context), url.into(), context);
                }
                Step::RedirectUrl { pattern, to, is_permanent } => {
                    let query = &self.variables.target()[self.variables.path.len()..];
                    // A redirect may block a path, and later steps and backends read `%2F` as a slash.
                    let normal = path.contains('%').then(|| escaped(&normal_bytes(path)));
                    for path in iter::once(path).chain(&normal) {
                        let old = format!("{}://{}{path}{query}", context.scheme(), context.host);
                        let new = edits.pattern(*pattern).replacen(&old, MAX_REPLACEMENTS, to);
                        if new != old {
                            return respond(redirect_status(*is_permanent, context), new.into_owned().into(), context);
                        }
                    }
                }
                Step::ReplacePath { pattern, to } if edits.pattern(*pattern).is_match(path) => {
                    let new = edits.pattern(*pattern).replacen(path, MAX_REPLACEMENTS, to).into_owned();
                    self.path_headers.push((REPLACED_PATH, path.clone()));
                    self.set_path(&new)?;
                }
                Step::ReplacePath { .. } => {}
                Step::StripPrefix { pattern, leaves_slash } => {
                    let Some((prefix, rest)) = split_prefix(edits.pattern(*pattern), path) else { continue };
                    // If an escaped slash is in the prefix or ends it, Traefik strips nothing, or decodes the rest
                    // for the later steps.
                    let spelled = &path[..path.len() - rest.len()];
                    if rest.starts_with("%2F") || spelled.contains("%2F") && spelled != prefix {
                        return Err(ProxyError::PathTraversal);
                    }
                    self.path_headers.push((FORWARDED_PREFIX, prefix));
                    self.set_path(rest)?;
                    self.is_path_empty = rest.is_empty() && !leaves_slash;
                }
                Step::AddPrefix(prefix) if self.is_path_empty => self.set_path(prefix)?,
                Step::AddPrefix(prefix) => self.set_path(&format!("{prefix}{path}"))?,
            }
        }
        Ok(outcome)
    }

    /// The old query follows the new one, unless the template ends with `?`.
    fn rewrite(&mut self, to: &Template, groups: &[String], context: &RequestContext<'_>) -> Result<(), ProxyError> {
        let text = percent_encode(&self.variables.expand(to, groups, context)?, INVALID_IN_URL).to_string();
        let old_query = if to.ends_with('?') { "" } else { &self.variables.query };
        let text = text.strip_suffix('?').unwrap_or(&text);
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        let separator = if query.is_empty() || old_query.is_empty() { "" } else { "&" };
        self.variables.query = format!("{query}{separator}{old_query}");
        self.variables.path = path.to_owned();
        Ok(())
    }

    pub fn set_path(&mut self, path: &str) -> Result<(), ProxyError> {
        // Each step may multiply the length.
        if path.len() > usize::from(u16::MAX) {
            return Err(ProxyError::InvalidRewrite);
        }
        let slash = if path.starts_with('/') { "" } else { "/" };
        self.variables.path = format!("{slash}{}", percent_encode(path.as_bytes(), INVALID_IN_URL));
        self.is_rewritten = true;
        self.is_path_empty = false;
        // The next step would resolve a `..`.
        refuse_traversal(&self.variables.path)
    }

    /// Returns the new path and query, if a step has changed them.
    pub fn uri(&self) -> Result<Option<Uri>, ProxyError> {
        if !self.is_rewritten {
            return Ok(None);
        }
        let uri: Uri = self.variables.target().parse().map_err(|_| ProxyError::InvalidRewrite)?;
        // A `?` or `#` may have ended the path early.
        refuse_traversal(uri.path())?;
        Ok(Some(uri))
    }

    /// Returns the settings of the route's `compress` Middleware.
    pub fn compress(&self) -> Option<&'r Arc<Compress>> {
        self.blocks.iter().find_map(|block| block.compress.as_ref())
    }

    /// Makes the response of the auth server available to the header changes.
    pub fn set_auth_headers(&mut self, headers: HeaderMap) {
        self.variables.auth_headers = headers;
    }

    pub fn request_edits(&mut self, context: &RequestContext<'_>) -> Result<RequestEdits, ProxyError> {
        let mut changes = HeaderChanges::default();
        for (name, text) in &self.path_headers {
            changes.add(name.clone(), header_value(text.as_bytes())?);
        }
        changes.extend(
            by_specificity(&self.blocks).flat_map(|block| &block.request_headers),
            &mut self.variables,
            context,
        )?;
        Ok(RequestEdits { uri: self.uri()?, is_final: self.is_final, changes })
    }

    pub fn response_changes(&mut self, context: &RequestContext<'_>) -> Result<HeaderChanges, ProxyError> {
        let mut changes = HeaderChanges::default();
        changes.extend(
            by_specificity(&self.blocks).flat_map(|block| &block.response_headers),
            &mut self.variables,
            context,
        )?;
        Ok(changes)
    }
}

impl RequestEdits {
    /// Applies these edits together with the route's filters.
    pub fn apply(self, parts: &mut Parts, filters: &[&CompactFilters], matched: &Path) -> Result<(), ProxyError> {
        if let Some(uri) = &self.uri {
            parts.uri.clone_from(uri);
        }
        if !filters.iter().all(|filters| filters.apply_to_request(parts, matched)) {
            return Err(ProxyError::InvalidRewrite);
        }
        if let Some(uri) = self.uri.filter(|_| self.is_final) {
            parts.uri = uri;
        }
        if filters.iter().any(|filters| filters.rewrites_path()) {
            refuse_traversal(parts.uri.path())?;
        }
        self.changes.apply_to_request(&mut parts.headers);
        Ok(())
    }
}

/// Returns the location that nginx prefers last, so that its headers win.
fn by_specificity<'r>(blocks: &[&'r Block]) -> impl Iterator<Item = &'r Block> {
    let with_location = |is_some: bool| blocks.iter().copied().filter(move |block| block.location.is_some() == is_some);
    with_location(false).chain(with_location(true).rev())
}

/// Matches a snippet's pattern against a normal form. Returns the groups with escapes.
///
/// nginx matches bytes, so each byte becomes one character, as it has in the pattern.
fn groups(pattern: &Regex, path: &[u8]) -> Option<Vec<String>> {
    let text: String = path.iter().copied().map(char::from).collect();
    let find = |text: &str| {
        capture_groups(pattern, text, |range| escaped(&Vec::from_iter(text[range].chars().map(|it| it as u8))))
    };
    // In nginx, `$` also matches before a final line feed.
    find(&text).or_else(|| find(text.strip_suffix('\n')?))
}

/// Returns the decoded prefix that a pattern matches, and the rest of the path with its escapes.
fn split_prefix<'p>(pattern: &Regex, path: &'p str) -> Option<(String, &'p str)> {
    let spelling = Spelling::new(path);
    let find = |text| pattern.find(text).filter(|prefix| !prefix.is_empty());
    match find(&spelling.normal) {
        Some(prefix) => Some((prefix.as_str().to_owned(), spelling.rest(prefix.end()))),
        // The prefix may itself be written with escapes.
        None if pattern.as_str().contains('%') => {
            find(path).map(|prefix| (prefix.as_str().to_owned(), &path[prefix.end()..]))
        }
        None => None,
    }
}

/// As in Traefik, a method other than GET and HEAD stays the same.
fn redirect_status(is_permanent: bool, context: &RequestContext<'_>) -> StatusCode {
    match (is_permanent, matches!(context.parts.method, Method::GET | Method::HEAD)) {
        (true, true) => StatusCode::MOVED_PERMANENTLY,
        (true, false) => StatusCode::PERMANENT_REDIRECT,
        (false, true) => StatusCode::FOUND,
        (false, false) => StatusCode::TEMPORARY_REDIRECT,
    }
}

/// The text is the target of a redirect, or else the body.
fn respond(status: StatusCode, text: Vec<u8>, context: &RequestContext<'_>) -> Result<Outcome, ProxyError> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = status;
    if matches!(status.as_u16(), 301..=303 | 307 | 308) {
        // Without the host, a path that starts with `//` would name one.
        let origin =
            if text.starts_with(b"/") { format!("{}://{}", context.scheme(), context.host) } else { String::new() };
        response.headers_mut().insert(header::LOCATION, header_value(&[origin.as_bytes(), &text].concat())?);
    } else if !text.is_empty() {
        // The text may repeat the request, so a browser must not read it as HTML.
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        *response.body_mut() = text.into();
    }
    Ok(Outcome::Respond(response))
}

fn header_value(text: &[u8]) -> Result<HeaderValue, ProxyError> {
    HeaderValue::from_bytes(text).map_err(|_| ProxyError::InvalidRewrite)
}
