//! Reads the snippets of ingress-nginx by their directives. Any directive that is not listed here is an error. Pure.

mod harmless;
mod syntax;
#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::BTreeMap};

use api::net::cidr::source_range;
use http::{HeaderName, StatusCode};
use shared::foreign::matches;

pub use self::harmless::{has_directives, is_harmless};
use self::{
    harmless::{MAX_HEADER_KIB, TUNING, UNIMPLEMENTED, exceeds_header_limit},
    syntax::Item,
};
use super::{
    edits::{AccessRule, Block, Edits, HeaderChange, HeaderMode, RewriteFlag, Step, Template, quote, variable_header},
    guards::{Cause, Skipped},
    nginx_annotations::values::size,
};

const UNCLOSED_BLOCK: &str = "lacks a } at its end";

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
    /// The harmless directives that a user may miss, each with the reason.
    pub ignored: Vec<(String, String)>,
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

/// A directive in `skipped` is left out, with its block, wherever it cannot be carried out.
pub fn parse(text: &str, scope: Scope, skipped: &Skipped<'_>) -> Result<Snippet, Cause> {
    let mut reader = Reader { scope, snippet: Snippet::default(), auth_variables: BTreeMap::new(), default_type: None };
    let (mut top, mut locations) = (Block { runs_once: scope == Scope::Host, ..Block::default() }, Vec::new());
    let mut open: Option<(Precedence, Block)> = None;
    let mut items = syntax::parse(text)?.into_iter();
    while let Some(item) = items.next() {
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
        let Err(reason) = result else { continue };
        let name = &words[0];
        if !skipped.contains(name.as_str()) {
            let reason = format!("has the directive {}, which {reason}", quote(name));
            return Err(Cause { reason: reason.into(), skip: Some(name.clone()) });
        }
        if matches!(item, Item::BlockStart(_)) {
            skip_block(&mut items)?;
        }
    }
    if open.is_some() {
        return Err(UNCLOSED_BLOCK.into());
    }
    reader.snippet.ignored.retain(|(name, _)| !skipped.contains(name.as_str()));
    locations.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut blocks: Vec<Block> = locations.into_iter().map(|(_, block)| block).collect();
    // nginx runs a server's steps before it chooses a location, and prefers a nested location to the outer one.
    blocks.insert(if scope == Scope::Host { 0 } else { blocks.len() }, top);
    for block in blocks {
        reader.snippet.edits.add_block(block);
    }
    Ok(reader.snippet)
}

/// Consumes the rest of a block that has just started.
fn skip_block(items: &mut impl Iterator<Item = Item>) -> Result<(), &'static str> {
    let mut depth = 1;
    while depth > 0 {
        match items.next().ok_or(UNCLOSED_BLOCK)? {
            Item::BlockStart(_) => depth += 1,
            Item::BlockEnd => depth -= 1,
            Item::Directive(_) => {}
        }
    }
    Ok(())
}

impl Reader {
    fn read(&mut self, block: &mut Block, words: &[String]) -> Result<(), String> {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let is_whole = block.location.is_none();
        match words[..] {
            [name, ..] if exceeds_header_limit(&words) => {
                let reason = format!("the ingress accepts {MAX_HEADER_KIB} KiB of headers");
                self.snippet.ignored.push((name.to_owned(), reason));
            }
            [name, ..] if matches(TUNING, name) => {}
            ["proxy_redirect" | "proxy_intercept_errors", "off"] | ["proxy_pass", "http://upstream_balancer"] => {}
            [name, ..] if matches(UNIMPLEMENTED, name) => {
                self.snippet.ignored.push((name.to_owned(), "minik8s does not implement it".to_owned()));
            }
            ["proxy_pass_request_headers" | "underscores_in_headers", "on"] => {}
            ["proxy_pass_request_body", "off"] if self.scope == Scope::AuthRequest => {}
            // The locations of ingress-nginx have their own, and so inherit none.
            ["proxy_set_header" | "grpc_set_header", _, _] if is_whole && self.scope == Scope::Host => {}
            ["proxy_set_header" | "grpc_set_header", name, value] => {
                block.request_headers.extend(self.header(name, value, HeaderMode::Set)?);
            }
            _ if self.scope == Scope::AuthRequest => return Err(unsupported()),
            ["more_set_input_headers" | "more_clear_input_headers", ..] => {
                let changes = self.header_lines(words[0], &words[1..])?;
                self.snippet.input_headers.extend(changes.iter().filter(|_| is_whole).cloned());
                block.input_headers.extend(changes.iter().cloned());
                block.request_headers.extend(changes);
            }
            ["more_set_headers" | "more_clear_headers", ..] => {
                block.response_headers.extend(self.header_lines(words[0], &words[1..])?);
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
            (Precedence::Exact, format!("^{}$", regex::escape(path)))
        } else if let Some(path) = strip("^~") {
            (Precedence::PreferredPrefix(Reverse(path.len())), format!("^{}", regex::escape(path)))
        } else if text.starts_with('/') {
            (Precedence::Prefix(Reverse(text.len())), format!("^{}", regex::escape(&text)))
        } else {
            return Err("needs a path or a pattern".to_owned());
        };
        let location = Some(self.snippet.edits.add_pattern(path_pattern(&pattern))?);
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
        let pattern = self.snippet.edits.add_pattern(path_pattern(pattern))?;
        Ok(Step::Rewrite { pattern, to: self.template(to, true)?, flag })
    }

    fn header(&self, name: &str, value: &str, mode: HeaderMode) -> Result<Option<HeaderChange>, String> {
        Ok(HeaderChange::new(name, self.template(value, false)?, mode)?)
    }

    /// Reads arguments such as `Name: value`, in which the colon is optional. One without a value removes the header.
    fn header_lines(&self, directive: &str, lines: &[&str]) -> Result<Vec<HeaderChange>, String> {
        let mut changes = Vec::new();
        for line in lines.iter().map(|line| line.trim()) {
            let (name, rest) = line.split_at(line.find([':', ' ', '\t']).unwrap_or(line.len()));
            let rest = rest.trim_start();
            let value = if directive.starts_with("more_clear") { "" } else { rest.strip_prefix(':').unwrap_or(rest) };
            if name.starts_with('-') || name.contains('*') {
                return Err("cannot have options or wildcards".to_owned());
            }
            changes.extend(self.header(name, value.trim(), HeaderMode::Set)?);
        }
        Ok(changes)
    }

    fn template(&self, text: &str, has_groups: bool) -> Result<Template, String> {
        Template::parse(text, has_groups, &self.auth_variables)
            .map_err(|name| format!("cannot have the variable {}", quote(&format!("${name}"))))
    }
}

/// nginx matches the bytes of the decoded path. Here, each byte is one character, in the pattern as in the path.
fn path_pattern(pattern: &str) -> String {
    pattern.bytes().map(char::from).collect()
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
