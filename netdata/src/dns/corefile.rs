//! Parses CoreDNS Corefile snippets with the plugins `forward`, `hosts`, `rewrite` and `template`. Pure.
//!
//! A directive that cannot be applied closes the zones that it covers, unless it is known to be harmless.

mod rewrite;
mod syntax;
mod template;
mod unsupported;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use hickory_proto::rr::{Name, RecordType};
use regex::{Regex, RegexBuilder};

pub use self::template::Response;
use self::{
    rewrite::Rewrite,
    syntax::Directive,
    template::Template,
    unsupported::{Closure, Extent},
};

/// CoreDNS imports these files into its root server block, so they have no block of their own.
const OVERRIDE_SUFFIX: &str = ".override";

/// As an upstream, it stands for the host's resolvers.
const HOST_RESOLVERS: &str = "/etc/resolv.conf";

/// The upstreams kept per `forward` directive, as in CoreDNS. It bounds memory, because the list is copied for each
/// domain of the block.
const MAX_UPSTREAMS: usize = 15;
/// The words in all `rewrite` and `template` directives. A query tries the rules one by one.
const MAX_RULE_WORDS: usize = 4096;
/// The size of one compiled regular expression.
const MAX_REGEX_BYTES: usize = 128 << 10;
/// These two keep the warnings within the size of an Event's message.
const MAX_WARNINGS: usize = 6;
const MAX_WARNING_CHARS: usize = 200;
/// The directives that [`Corefile::closures`] describes.
const MAX_CLOSURES: usize = 100;
/// Common plugins whose absence changes no answer. Their warnings come last, so that they hide no other.
const MINOR_PLUGINS: &[&str] =
    &["cache", "debug", "errors", "health", "loadbalance", "log", "loop", "prometheus", "ready", "reload"];

/// Names are in lower case and without a final dot. The empty domain is the root.
#[derive(Debug, Default)]
pub struct Corefile {
    /// Upstreams per domain.
    servers: BTreeMap<String, Upstreams>,
    /// The domains that are not forwarded, whatever `servers` has for the same domain.
    unforwarded: BTreeSet<String>,
    /// Whether any block has a closed zone.
    has_closed_blocks: bool,
    /// Static addresses by host name.
    hosts: BTreeMap<String, Vec<IpAddr>>,
    /// The rules of each server block, by its zones.
    blocks: BTreeMap<Vec<String>, ServerBlock>,
    /// Counts towards [`MAX_RULE_WORDS`].
    rule_words: usize,
    /// The warnings of the directives that close a zone.
    pub closures: Vec<String>,
    /// What was not applied, and why.
    pub warnings: Vec<String>,
    /// How many of the first warnings are not about [`MINOR_PLUGINS`].
    pub major_warning_count: usize,
    /// The warnings about [`MINOR_PLUGINS`], until parsing ends.
    minor_warnings: Vec<String>,
    /// Includes the warnings beyond [`MAX_WARNINGS`].
    warning_count: usize,
}

#[derive(Debug, Default)]
struct ServerBlock {
    rewrites: Vec<Rewrite>,
    templates: Vec<Template>,
    /// The zones in which no rule, host entry or upstream applies. The root stands for the whole block.
    closed: Vec<String>,
}

/// Where a name is forwarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upstreams {
    /// To the servers in the host's `resolv.conf`.
    Host,
    /// Invariant: not empty.
    Servers(Vec<SocketAddr>),
    /// Nowhere: the response is SERVFAIL.
    Closed,
}

/// A query as rules see it: its name is in lower case, with a final dot.
pub struct Question {
    pub name: String,
    pub kind: RecordType,
}

/// What `rewrite` and `template` do with a query.
#[derive(Default)]
pub struct RuleOutcome {
    pub rewritten: Option<Question>,
    pub response: Option<Response>,
}

/// Why a directive, or a part of it, is not applied.
#[derive(Debug, thiserror::Error)]
pub enum Defect {
    #[error("this plugin is not supported")]
    Plugin,
    #[error("{0:?} is not supported")]
    Unsupported(String),
    #[error("invalid {0} {1:?}")]
    Invalid(&'static str, String),
    #[error("more than {0} {1}")]
    TooMany(usize, &'static str),
    #[error("not in a server block; use a key that ends in .override")]
    NoBlock,
    #[error("a server block must be at the top level of a key that ends in .server")]
    NestedBlock,
    #[error("{0:?} is ignored: cluster DNS serves only plain DNS at port 53")]
    OtherListener(String),
}

impl Corefile {
    /// Returns a configuration that forwards no name.
    pub fn closed() -> Corefile {
        Corefile { unforwarded: BTreeSet::from([String::new()]), ..Corefile::default() }
    }

    /// Parses `(file name, content)` pairs.
    pub fn parse<'a>(files: impl IntoIterator<Item = (&'a str, &'a str)>) -> Corefile {
        let mut config = Corefile::default();
        for (file, text) in files {
            let directives = syntax::parse(text);
            if file.ends_with(OVERRIDE_SUFFIX) {
                config.add_block(file, vec![String::new()], &directives);
                continue;
            }
            for server in &directives {
                if is_supported_plugin(server) || server.words().first() == Some(&"acl") {
                    config.add_misplaced(file, server);
                } else if server.block.is_empty() {
                    config.warn(file, server, &Defect::NoBlock, &[]);
                } else {
                    config.add_server(file, server);
                }
            }
        }
        config.major_warning_count = config.warnings.len();
        config.warnings.append(&mut config.minor_warnings);
        config.warnings.truncate(MAX_WARNINGS);
        if config.warning_count > MAX_WARNINGS {
            config.warnings.push(format!("and {} more", config.warning_count - MAX_WARNINGS));
        }
        config
    }

    /// In CoreDNS, the zones for another port or protocol have no effect on the queries of pods.
    fn add_server(&mut self, file: &str, server: &Directive) {
        let (ignored, zones): (Vec<&str>, Vec<&str>) = server.words().into_iter().partition(|it| is_other_listener(it));
        if let Some(zone) = ignored.first() {
            self.warn(file, server, &Defect::OtherListener((*zone).to_owned()), &[]);
        }
        if ignored.is_empty() || !zones.is_empty() {
            self.add_block(file, zones.into_iter().map(parse_domain).collect(), &server.block);
        }
    }

    fn add_block(&mut self, file: &str, zones: Vec<String>, plugins: &[Directive]) {
        let mut block = self.blocks.remove(&zones).unwrap_or_default();
        let mut without_upstreams = zones.clone();
        let mut stops_forwarding = false;
        for plugin in plugins {
            let added = match &*plugin.words() {
                ["forward", from, to @ ..] => {
                    // `forward .` applies to all zones of its block. As in CoreDNS, only the first one counts.
                    let from = Some(parse_domain(from)).filter(|from| !from.is_empty());
                    let domains = from.map_or_else(|| std::mem::take(&mut without_upstreams), |from| vec![from]);
                    self.add_forward(domains, to, &plugin.block)
                }
                ["hosts", arguments @ ..] => self.add_hosts(arguments, &plugin.block),
                ["rewrite", ..] => {
                    self.count_rule(plugin).and_then(|()| Rewrite::parse(plugin)).map(|rule| block.rewrites.push(rule))
                }
                ["template", ..] => self
                    .count_rule(plugin)
                    .and_then(|()| Template::parse(plugin, &zones))
                    .map(|template| block.templates.push(template)),
                _ if is_server_block(plugin) => Err(Defect::NestedBlock),
                _ => Err(Defect::Plugin),
            };
            let Err(defect) = added else { continue };
            let closure = match defect {
                Defect::NestedBlock => Some(Closure::of_server_block(plugin)),
                _ => Closure::of(plugin),
            };
            match closure {
                None => self.warn(file, plugin, &defect, &[]),
                Some(closure) if closure.zones.is_empty() => {
                    self.warn(file, plugin, &defect, &zones);
                    match closure.extent {
                        Extent::Excepted | Extent::Forwarding => stops_forwarding = true,
                        Extent::Everything => self.close(&mut block, Extent::Everything, vec![String::new()]),
                    }
                }
                Some(closure) => {
                    self.warn(file, plugin, &defect, &closure.zones);
                    self.close(&mut block, closure.extent, closure.zones);
                }
            }
        }
        if stops_forwarding {
            self.unforwarded.extend(zones.iter().cloned());
        }
        self.blocks.insert(zones, block);
    }

    /// Treats a plugin outside any server block as one of the root block that cannot be applied.
    fn add_misplaced(&mut self, file: &str, plugin: &Directive) {
        let Some(Closure { mut zones, extent }) = Closure::of_misplaced(plugin) else {
            return self.warn(file, plugin, &Defect::NoBlock, &[]);
        };
        let root = vec![String::new()];
        if zones.is_empty() {
            zones.clone_from(&root);
        }
        self.warn(file, plugin, &Defect::NoBlock, &zones);
        let mut block = self.blocks.remove(&root).unwrap_or_default();
        self.close(&mut block, extent, zones);
        self.blocks.insert(root, block);
    }

    fn close(&mut self, block: &mut ServerBlock, extent: Extent, zones: Vec<String>) {
        match extent {
            Extent::Excepted => {
                for zone in zones {
                    self.servers.entry(zone).or_insert(Upstreams::Closed);
                }
            }
            Extent::Forwarding => self.unforwarded.extend(zones),
            Extent::Everything => {
                block.closed.extend(zones);
                self.has_closed_blocks = true;
            }
        }
    }

    /// Adds the supported upstreams even if it returns a defect.
    fn add_forward(&mut self, domains: Vec<String>, to: &[&str], options: &[Directive]) -> Result<(), Defect> {
        let servers: Vec<SocketAddr> = to.iter().filter_map(|to| parse_upstream(to)).take(MAX_UPSTREAMS).collect();
        let upstreams = if servers.is_empty() { Upstreams::Host } else { Upstreams::Servers(servers) };
        self.servers.extend(domains.into_iter().map(|domain| (domain, upstreams.clone())));
        if to.is_empty() {
            return Err(Defect::Invalid("upstream", String::new()));
        }
        let upstream = to.iter().find(|to| parse_upstream(to).is_none() && **to != HOST_RESOLVERS);
        let ignored = upstream.map(|to| (*to).to_owned()).or_else(|| Some(options.first()?.words().join(" ")));
        ignored.map_or(Ok(()), |text| Err(Defect::Unsupported(text)))
    }

    /// Adds the inline entries even if it returns a defect.
    fn add_hosts(&mut self, arguments: &[&str], entries: &[Directive]) -> Result<(), Defect> {
        let mut ignored = arguments.first().map(|file| format!("file {file}"));
        for words in entries.iter().map(Directive::words) {
            let Some((first, names)) = words.split_first() else { continue };
            match first.parse::<IpAddr>() {
                Ok(ip) => names.iter().for_each(|name| self.hosts.entry(normalize(name)).or_default().push(ip)),
                Err(_) if matches!(*first, "fallthrough" | "no_reverse" | "reload") => {}
                Err(_) => ignored = Some(words.join(" ")),
            }
        }
        ignored.map_or(Ok(()), |text| Err(Defect::Unsupported(text)))
    }

    fn count_rule(&mut self, rule: &Directive) -> Result<(), Defect> {
        self.rule_words += rule.block.iter().chain([rule]).map(|line| line.words().len()).sum::<usize>();
        if self.rule_words > MAX_RULE_WORDS {
            Err(Defect::TooMany(MAX_RULE_WORDS, "words in all rules"))
        } else {
            Ok(())
        }
    }

    /// `closed` are the zones that the directive closes.
    fn warn(&mut self, file: &str, directive: &Directive, defect: &Defect, closed: &[String]) {
        let name = directive.words().first().copied().unwrap_or("{");
        self.warning_count += 1;
        // The effect precedes the defect, whose text may be cut off.
        let effect = match closed {
            [] => String::new(),
            [zone] => format!(" (SERVFAIL for {zone}.)"),
            [zone, others @ ..] => format!(" (SERVFAIL for {zone}. and {} more)", others.len()),
        };
        let text: String = format!("{file}: {name}{effect}: {defect}").chars().take(MAX_WARNING_CHARS).collect();
        if !closed.is_empty() && self.closures.len() < MAX_CLOSURES {
            self.closures.push(text.clone());
        }
        let warnings = if MINOR_PLUGINS.contains(&name) { &mut self.minor_warnings } else { &mut self.warnings };
        if warnings.len() < MAX_WARNINGS {
            warnings.push(text);
        }
    }

    /// Applies the rules of the server block with the longest zone that contains `name`.
    pub fn apply_rules(&self, name: &Name, kind: RecordType) -> RuleOutcome {
        if self.rule_words == 0 {
            return RuleOutcome::default();
        }
        let mut question = Question { name: absolute(&name.to_ascii()), kind };
        let Some(block) = self.blocks_for(&question.name).pop().filter(|_| !self.is_closed(&question.name)) else {
            return RuleOutcome::default();
        };
        let is_rewritten = rewrite::apply(&block.rewrites, &mut question);
        let response = block.templates.iter().find_map(|template| template.respond(&question));
        RuleOutcome { rewritten: is_rewritten.then_some(question), response }
    }

    /// Returns the upstreams of the longest domain that contains `name`.
    pub fn upstreams(&self, name: &str) -> &Upstreams {
        let name = normalize(name);
        if self.is_closed(&name) {
            return &Upstreams::Closed;
        }
        let parents = name.match_indices('.').map(|(dot, _)| &name[dot + 1..]);
        for domain in [&*name].into_iter().chain(parents).chain([""]) {
            if self.unforwarded.contains(domain) {
                return &Upstreams::Closed;
            }
            if let Some(upstreams) = self.servers.get(domain) {
                return upstreams;
            }
        }
        &Upstreams::Host
    }

    /// Returns the static `hosts` addresses for `name`.
    pub fn addresses(&self, name: &str) -> Option<&[IpAddr]> {
        let name = normalize(name);
        self.hosts.get(&name).filter(|_| !self.is_closed(&name)).map(Vec::as_slice)
    }

    fn is_closed(&self, name: &str) -> bool {
        self.has_closed_blocks && self.blocks_for(name).iter().any(|block| longest_zone(&block.closed, name).is_some())
    }

    /// Returns the blocks with the longest zone that contains a lower-case name. Several may list that zone.
    fn blocks_for(&self, name: &str) -> Vec<&ServerBlock> {
        let matching = self.blocks.iter().filter_map(|(zones, block)| Some((longest_zone(zones, name)?.len(), block)));
        let longest = matching.clone().map(|(length, _)| length).max();
        matching.filter(|(length, _)| Some(*length) == longest).map(|(_, block)| block).collect()
    }
}

/// Distinguishes a server block from an unknown plugin with options, by its zone or by the plugins in it.
fn is_server_block(directive: &Directive) -> bool {
    let has_zone = directive.words().first().is_some_and(|word| word.contains(['.', ':']));
    (has_zone && !directive.block.is_empty()) || directive.block.iter().any(is_supported_plugin)
}

fn is_supported_plugin(directive: &Directive) -> bool {
    directive.words().first().is_some_and(|name| ["forward", "hosts", "rewrite", "template"].contains(name))
}

/// Whether a server block's zone is known not to be for plain DNS at port 53.
fn is_other_listener(zone: &str) -> bool {
    let port = zone.trim_end_matches(',').rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    let scheme = zone.split_once("://").map(|(scheme, _)| scheme);
    port.is_some_and(|port| port != super::PORT) || matches!(scheme, Some("tls" | "https" | "https3" | "quic" | "grpc"))
}

/// Parses a zone such as `dns://Corp.Example.:53`.
fn parse_domain(text: &str) -> String {
    let text = text.trim_end_matches(',').trim_start_matches("dns://");
    let name = text.rsplit_once(':').map_or(text, |(name, _)| name);
    normalize(name)
}

fn normalize(name: &str) -> String {
    name.trim_end_matches('.').to_lowercase()
}

fn absolute(name: &str) -> String {
    format!("{}.", normalize(name))
}

/// Returns the longest of the zones that contains a lower-case name.
fn longest_zone<'z>(zones: &'z [String], name: &str) -> Option<&'z str> {
    let contains = |zone: &&str| {
        let prefix = name.trim_end_matches('.').strip_suffix(*zone);
        zone.is_empty() || prefix.is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.'))
    };
    zones.iter().map(String::as_str).filter(contains).max_by_key(|zone| zone.len())
}

fn parse_type(text: &str) -> Result<RecordType, Defect> {
    text.to_uppercase().parse().map_err(|_| Defect::Invalid("record type", text.to_owned()))
}

fn parse_regex(text: &str) -> Result<Regex, Defect> {
    // Go's classes are ASCII. The Unicode ones would exceed the size limit.
    let ascii = text.replace(r"\w", "[0-9A-Za-z_]").replace(r"\d", "[0-9]");
    let regex = RegexBuilder::new(&ascii).size_limit(MAX_REGEX_BYTES).dfa_size_limit(MAX_REGEX_BYTES).build();
    regex.map_err(|_| Defect::Invalid("regular expression", text.to_owned()))
}

/// Parses an address with an optional port. TLS upstreams are not supported.
fn parse_upstream(text: &str) -> Option<SocketAddr> {
    let text = text.trim_start_matches("dns://");
    text.parse().ok().or_else(|| Some(SocketAddr::new(text.parse().ok()?, super::PORT)))
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
