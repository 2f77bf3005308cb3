//! What nginx snippets and Traefik Middlewares do to a request and its response. Nodes carry it out. Pure.

mod template;

use std::sync::Arc;

use api::{
    net::cidr::Cidr,
    validation::regex::{Budget, is_valid_pattern},
};
use http::{HeaderName, StatusCode};

pub(super) use self::template::header_name as variable_header;
pub use self::template::{Part, Template, Variable};
use super::compress::Compress;

/// Every pattern may run for every request.
const MAX_PATTERNS: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edits {
    /// All blocks that match a request apply, in order.
    pub blocks: Vec<Block>,
    pub patterns: Vec<String>,
}

/// A position in [`Edits::patterns`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PatternId(pub usize);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Block {
    /// Matches the path in its canonical form. `None` matches every request.
    pub location: Option<PatternId>,
    /// Whether the steps are skipped after a rewrite has led to another route.
    pub runs_once: bool,
    /// The first that contains the client decides. A client in none is allowed.
    pub access: Vec<AccessRule>,
    pub steps: Vec<Step>,
    pub request_headers: Vec<HeaderChange>,
    /// Those of them that change the request itself, and so outlast a rewrite to another route.
    pub input_headers: Vec<HeaderChange>,
    pub response_headers: Vec<HeaderChange>,
    pub compress: Option<Arc<Compress>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessRule {
    pub is_allowed: bool,
    /// `None` contains all clients.
    pub range: Option<Cidr>,
}

/// Changes the request's URL, or responds to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// nginx's `return`. The text is a redirect's target, or else the body.
    Return(StatusCode, Template),
    /// nginx's `rewrite`, which matches the canonical path.
    Rewrite {
        pattern: PatternId,
        to: Template,
        flag: RewriteFlag,
    },
    /// Traefik's `redirectScheme`.
    RedirectToHttps {
        port: Option<u16>,
        is_permanent: bool,
    },
    /// Traefik's `redirectRegex`, which replaces the matches in the whole URL.
    RedirectUrl {
        pattern: PatternId,
        to: String,
        is_permanent: bool,
    },
    /// Replaces the matches in the path as the client sent it, and names the old path in `X-Replaced-Path`.
    ReplacePath {
        pattern: PatternId,
        to: String,
    },
    /// Moves the match to `X-Forwarded-Prefix`.
    StripPrefix {
        pattern: PatternId,
        /// Whether the next step sees `/`, and not an empty path, if the whole path matches.
        leaves_slash: bool,
    },
    AddPrefix(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewriteFlag {
    /// The block's other steps follow, and then the new path is routed.
    Continue,
    /// The new path is routed.
    Last,
    /// The route stays, and nothing changes the path again.
    Break,
    Redirect(StatusCode),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeaderChange {
    pub name: HeaderName,
    pub value: Template,
    pub mode: HeaderMode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderMode {
    /// An empty value removes the header.
    Set,
    SetOverHttps,
    Add,
    /// Adds it to a response with a status code below 400.
    AddUnlessError,
}

impl Edits {
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Whether a backend may get other requests without these edits. Only the headers of responses, and those that the
    /// proxy sets anyway, are known not to matter.
    pub fn restricts_access(&self) -> bool {
        let mut request_headers = self.blocks.iter().flat_map(|block| &block.request_headers);
        self.decides_on_requests() || !request_headers.all(|change| is_proxy_header(change.name.as_str()))
    }

    /// Whether they may respond to a request, or give it to another route.
    pub fn decides_on_requests(&self) -> bool {
        self.blocks.iter().any(|block| !block.access.is_empty() || !block.steps.is_empty())
    }

    /// Stands for restrictions that cannot be enforced.
    pub(super) fn refusal() -> Edits {
        let text = Template::literal("another Ingress of this host has a server-snippet that is refused\n");
        let steps = vec![Step::Return(StatusCode::INTERNAL_SERVER_ERROR, text)];
        Edits { blocks: vec![Block { steps, ..Block::default() }], patterns: Vec::new() }
    }

    pub(super) fn add_pattern(&mut self, text: String) -> Result<PatternId, &'static str> {
        if text.len() > Budget::MAX_PATTERN_BYTES || !is_valid_pattern(&text) {
            return Err("is not an RE2 regular expression");
        }
        if self.patterns.len() >= MAX_PATTERNS {
            return Err("exceeds the limit of 64 patterns");
        }
        self.patterns.push(text);
        Ok(PatternId(self.patterns.len() - 1))
    }

    pub(super) fn add_block(&mut self, block: Block) {
        if block != (Block { location: block.location, runs_once: block.runs_once, ..Block::default() }) {
            self.blocks.push(block);
        }
    }
}

impl HeaderChange {
    /// Returns `None` for a header of the connection, which the proxy sets by itself.
    pub(super) fn new(name: &str, value: Template, mode: HeaderMode) -> Result<Option<HeaderChange>, &'static str> {
        let name: HeaderName = name.parse().map_err(|_| "has an invalid header name")?;
        let has_controls = |part: &Part| matches!(part, Part::Text(text) if text.contains(|it: char| it.is_control()));
        match name.as_str() {
            "connection" | "keep-alive" | "upgrade" => Ok(None),
            "content-length" if value.0.is_empty() => Ok(None),
            "content-length" | "transfer-encoding" => Err("changes how a message is framed"),
            "host" if value.0.is_empty() => Ok(None),
            _ if is_client_address(name.as_str()) && !value.0.iter().all(holds_client_address) => {
                Err("cannot change the client's address: set --ingress-trusted-proxies")
            }
            _ if value.0.iter().any(has_controls) => Err("has a control character in a header"),
            _ => Ok(Some(HeaderChange { name, value, mode })),
        }
    }
}

/// Whether the proxy sets a header of the request by itself, or it is one that no backend trusts.
pub(super) fn is_proxy_header(name: &str) -> bool {
    const NAMES: &str = "accept-encoding|cache-control|connection|forwarded|host|keep-alive|proxy-connection|\
        sec-websocket-*|upgrade|x-forwarded-for|x-forwarded-host|x-forwarded-port|x-forwarded-proto|\
        x-forwarded-protocol|x-forwarded-scheme|x-forwarded-server|x-forwarded-ssl|x-real-ip|x-request-id|x-scheme";
    shared::foreign::matches(NAMES, &name.to_ascii_lowercase())
}

/// Other namespaces' backends trust these headers, and an ExternalName Service or `auth-url` can name them.
fn is_client_address(header: &str) -> bool {
    matches!(&*header.replace(['_', '.'], "-"), "forwarded" | "x-forwarded-for" | "x-real-ip")
}

fn holds_client_address(part: &Part) -> bool {
    match part {
        Part::RequestHeader(name) => is_client_address(name.as_str()),
        part => *part == Part::Variable(Variable::ClientAddress),
    }
}

/// Quotes a user's text, and keeps it within the size of an Event's message.
pub(super) fn quote(text: &str) -> String {
    const MAX_CHARS: usize = 100;
    format!("{:?}", text.chars().take(MAX_CHARS).collect::<String>())
}
