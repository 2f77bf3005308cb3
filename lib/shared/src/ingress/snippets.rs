//! Reads the snippets of ingress-nginx by their directives. Any directive that is not listed here is an error. Pure.

mod syntax;
#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::BTreeMap};

use http::{HeaderName, StatusCode};

use self::syntax::Item;
use super::{
    edits::{
        AccessRule, Block, Edits, HeaderChange, HeaderMode, RewriteFlag, Step, Template, escape_pattern, quote,
        variable_header,
    },
    nginx_annotations::values::{size, source_range},
};
use crate::foreign::matches;

/// Directives that only tune nginx, or that ask for what the proxy does anyway.
const ACCEPTED: &str = "access_log|brotli*|charset|chunked_transfer_encoding|client_body_buffer_size|\
    client_body_timeout|client_header_buffer_size|client_header_timeout|error_log|fastcgi_hide_header|grpc_buffer_size|\
    grpc_*_timeout|grpc_socket_keepalive|gzip*|http2_*|keepalive_*|large_client_header_buffers|log_not_found|\
    port_in_redirect|absolute_redirect|proxy_buffer*|proxy_busy_buffers_size|proxy_cache*|proxy_no_cache|\
    proxy_headers_hash_*|proxy_http_version|proxy_max_temp_file_size|proxy_next_upstream*|proxy_pass_header|\
    proxy_socket_keepalive|proxy_temp_file_write_size|proxy_*_timeout|send_timeout|sendfile|server_tokens|tcp_nodelay|\
    tcp_nopush";

/// Where ingress-nginx puts a snippet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// `server-snippet`
    Host,
    /// `configuration-snippet`
    Path,
    /// `auth-snippet`
    AuthRequest,
}

#[derive(Debug, Default)]
pub struct Snippet {
    pub edits: Edits,
    /// Those of the changes that nginx makes before the authentication.
    pub input_headers: Vec<HeaderChange>,
    /// Zero means no limit.
    pub body_size: Option<u64>,
    pub buffers_requests: Option<bool>,
}

/// Which of the matching locations nginx prefers, the smallest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Exact,
    /// `^~`
    PreferredPrefix(Reverse<usize>),
    Pattern,
    Prefix(Reverse<usize>),
}

struct Reader {
    scope: Scope,
    snippet: Snippet,
    /// The headers that `auth_request_set` has given a name.
    auth_variables: BTreeMap<String, HeaderName>,
    /// For the `return` of the open location.
    default_type: Option<HeaderChange>,
}

/// Whether a snippet that cannot be parsed has the name of a directive that turns requests away.
pub fn may_restrict_access(text: &str) -> bool {
    let is_guard = |word: &str| {
        ["deny", "internal", "limit_except", "return", "ssl_verify_client"].contains(&word) || word.starts_with("auth_")
    };
    text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_').any(is_guard)
}

/// Returns the snippet, or the end of a sentence about its annotation.
pub fn parse(text: &str, scope: Scope) -> Result<Snippet, String> {
    let mut reader = Reader { scope, snippet: Snippet::default(), auth_variables: BTreeMap::new(), default_type: None };
    let (mut top, mut locations) = (Block { runs_once: scope == Scope::Host, ..Block::default() }, Vec::new());
    let mut open: Option<(Precedence, Block)> = None;
    for item in syntax::parse(text)? {
        let (words, result) = match &item {
            Item::Directive(words) => (words, reader.read(open.as_mut().map_or(&mut top, |(_, block)| block), words)),
            Item::BlockStart(words) if words[0] == "location" && open.is_none() && scope != Scope::AuthRequest => {
                (words, reader.location(&words[1..]).map(|location| open = Some(location)))
            }
            Item::BlockStart(words) => (words, Err(unsupported())),
            Item::BlockEnd => {
                let (precedence, mut block) = open.take().ok_or("has a } without a block")?;
                let returns = block.steps.iter().any(|step| matches!(step, Step::Return(..)));
                block.response_headers.splice(..0, reader.default_type.take().filter(|_| returns));
                locations.push((precedence, block));
                continue;
            }
        };
        result.map_err(|reason| format!("has the directive {}, which {reason}", quote(&words[0])))?;
    }
    if open.is_some() {
        return Err("lacks a } at its end".to_owned());
    }
    locations.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut blocks: Vec<Block> = locations.into_iter().map(|(_, block)| block).collect();
    // nginx runs a server's steps before it chooses a location, and prefers a nested location to the outer one.
    blocks.insert(if scope == Scope::Host { 0 } else { blocks.len() }, top);
    for block in blocks {
        reader.snippet.edits.add_block(block);
    }
    Ok(reader.snippet)
}

impl Reader {
    fn read(&mut self, block: &mut Block, words: &[String]) -> Result<(), String> {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let is_whole = block.location.is_none();
        match words[..] {
            [name, ..] if matches(ACCEPTED, name) => {}
            ["proxy_redirect" | "proxy_intercept_errors", "off"] | ["proxy_pass", "http://upstream_balancer"] => {}
            ["proxy_pass_request_headers" | "underscores_in_headers", "on"] => {}
            ["proxy_pass_request_body", "off"] if self.scope == Scope::AuthRequest => {}
            // The locations of ingress-nginx have their own, and so inherit none.
            ["proxy_set_header" | "grpc_set_header", _, _] if is_whole && self.scope == Scope::Host => {}
            ["proxy_set_header" | "grpc_set_header", name, value] => {
                block.request_headers.extend(self.header(name, value, HeaderMode::Set)?);
            }
            _ if self.scope == Scope::AuthRequest => return Err(unsupported()),
            ["more_set_input_headers" | "more_clear_input_headers", ..] => {
                let changes = self.header_lines(&words[1..])?;
                self.snippet.input_headers.extend(changes.iter().filter(|_| is_whole).cloned());
                block.request_headers.extend(changes);
            }
            ["more_set_headers" | "more_clear_headers", ..] => {
                block.response_headers.extend(self.header_lines(&words[1..])?);
            }
            ["add_header", name, value] => {
                block.response_headers.extend(self.header(name, value, HeaderMode::AddUnlessError)?);
            }
            ["add_header", name, value, "always"] => {
                block.response_headers.extend(self.header(name, value, HeaderMode::Add)?);
            }
            // It hides only the backend's header, whatever its place.
            ["proxy_hide_header" | "grpc_hide_header", name] => {
                block.response_headers.splice(..0, self.header(name, "", HeaderMode::Set)?);
            }
            ["default_type", value] if !is_whole => {
                self.default_type = self.header("content-type", value, HeaderMode::Set)?;
            }
            ["auth_request_set", variable, value] => {
                let header = value.strip_prefix("$upstream_http_").and_then(variable_header);
                let (variable, header) = variable.strip_prefix('$').zip(header).ok_or("can only name a header")?;
                self.auth_variables.insert(variable.to_owned(), header);
            }
            [verb @ ("allow" | "deny"), clients] => {
                let range = (clients != "all").then(|| source_range(clients)).transpose();
                let range = range.map_err(|_| "needs an address, a network or all")?;
                block.access.push(AccessRule { is_allowed: verb == "allow", range });
            }
            ["return", url] if is_url(url) => {
                block.steps.push(Step::Return(StatusCode::FOUND, self.template(url, !is_whole)?));
            }
            ["return", code] => block.steps.push(Step::Return(status(code)?, Template::default())),
            ["return", code, text] => block.steps.push(Step::Return(status(code)?, self.template(text, !is_whole)?)),
            ["rewrite", pattern, to] => block.steps.push(self.rewrite(pattern, to, "", is_whole)?),
            ["rewrite", pattern, to, flag] => block.steps.push(self.rewrite(pattern, to, flag, is_whole)?),
            ["client_max_body_size", limit] if is_whole => self.snippet.body_size = Some(size(limit)?),
            ["proxy_request_buffering", "off"] if !is_whole => {}
            ["proxy_request_buffering", value @ ("on" | "off")] => self.snippet.buffers_requests = Some(value == "on"),
            _ => return Err(unsupported()),
        }
        Ok(())
    }

    fn location(&mut self, words: &[String]) -> Result<(Precedence, Block), String> {
        // The modifier needs no space after it.
        let text = words.join(" ");
        let strip = |modifier: &str| text.strip_prefix(modifier).map(str::trim_start);
        let (precedence, pattern) = if let Some(pattern) = strip("~*") {
            (Precedence::Pattern, format!("(?i){pattern}"))
        } else if let Some(pattern) = strip("~") {
            (Precedence::Pattern, pattern.to_owned())
        } else if let Some(path) = strip("=") {
            (Precedence::Exact, format!("^{}$", escape_pattern(path)))
        } else if let Some(path) = strip("^~") {
            (Precedence::PreferredPrefix(Reverse(path.len())), format!("^{}", escape_pattern(path)))
        } else if text.starts_with('/') {
            (Precedence::Prefix(Reverse(text.len())), format!("^{}", escape_pattern(&text)))
        } else {
            return Err("needs a path or a pattern".to_owned());
        };
        let location = Some(self.snippet.edits.add_pattern(path_pattern(pattern)?)?);
        Ok((precedence, Block { location, ..Block::default() }))
    }

    fn rewrite(&mut self, pattern: &str, to: &str, flag: &str, is_whole: bool) -> Result<Step, String> {
        let flag = match flag {
            "permanent" => RewriteFlag::Redirect(StatusCode::MOVED_PERMANENTLY),
            "redirect" => RewriteFlag::Redirect(StatusCode::FOUND),
            "" | "last" | "break" if is_url(to) => RewriteFlag::Redirect(StatusCode::FOUND),
            "" => RewriteFlag::Continue,
            // At that point, nginx has yet to choose a location.
            "break" if is_whole && self.scope == Scope::Host => RewriteFlag::Last,
            "break" => RewriteFlag::Break,
            "last" => RewriteFlag::Last,
            _ => return Err("has an unknown flag".to_owned()),
        };
        let pattern = self.snippet.edits.add_pattern(path_pattern(pattern.to_owned())?)?;
        Ok(Step::Rewrite { pattern, to: self.template(to, true)?, flag })
    }

    fn header(&self, name: &str, value: &str, mode: HeaderMode) -> Result<Option<HeaderChange>, String> {
        Ok(HeaderChange::new(name, self.template(value, false)?, mode)?)
    }

    /// Reads arguments such as `Name: value`. One without a value removes the header.
    fn header_lines(&self, lines: &[&str]) -> Result<Vec<HeaderChange>, String> {
        let mut changes = Vec::new();
        for line in lines {
            let (name, value) = line.split_once(':').unwrap_or((line, ""));
            if name.starts_with('-') || name.contains('*') {
                return Err("cannot have options or wildcards".to_owned());
            }
            changes.extend(self.header(name.trim(), value.trim(), HeaderMode::Set)?);
        }
        Ok(changes)
    }

    fn template(&self, text: &str, has_groups: bool) -> Result<Template, String> {
        Template::parse(text, has_groups, &self.auth_variables)
            .map_err(|name| format!("cannot have the variable {}", quote(&format!("${name}"))))
    }
}

/// A canonical path has these characters only as escapes, so a pattern with one would not match what nginx's does.
fn path_pattern(pattern: String) -> Result<String, &'static str> {
    let is_plain = pattern.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'%');
    if is_plain { Ok(pattern) } else { Err("cannot match a space, a % or text other than ASCII") }
}

fn status(code: &str) -> Result<StatusCode, &'static str> {
    match code.parse() {
        // nginx closes the connection.
        Ok(444) => Ok(StatusCode::FORBIDDEN),
        Ok(code @ 200..=599) => Ok(StatusCode::from_u16(code).unwrap_or_default()),
        _ => Err("needs a status code from 200 to 599"),
    }
}

fn is_url(text: &str) -> bool {
    ["http://", "https://", "$scheme"].iter().any(|start| text.starts_with(start))
}

fn unsupported() -> String {
    "minik8s does not implement in this form".to_owned()
}
