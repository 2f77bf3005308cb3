//! Parses CoreDNS Corefile snippets with the plugins `forward`, `hosts`, `rewrite` and `template`. Pure.

mod rewrite;
mod syntax;
mod template;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use hickory_proto::rr::{Name, RecordType};
use regex::{Regex, RegexBuilder};

pub use self::template::Response;
use self::{rewrite::Rewrite, syntax::Directive, template::Template};

/// CoreDNS imports these files into its root server block, so they have no block of their own.
const OVERRIDE_SUFFIX: &str = ".override";

/// The upstreams kept per `forward` directive, as in CoreDNS. It bounds memory, because the list is copied for each
/// domain of the block.
const MAX_UPSTREAMS: usize = 15;
/// The words in all `rewrite` and `template` directives. A query tries the rules one by one.
const MAX_RULE_WORDS: usize = 4096;
/// The size of one compiled regular expression.
const MAX_REGEX_BYTES: usize = 128 << 10;
/// These two keep the warnings within the size of an Event's message.
const MAX_WARNINGS: usize = 6;
const MAX_WARNING_CHARS: usize = 150;
/// Common plugins whose absence changes no answer. Their warnings come last, so that they hide no other.
const MINOR_PLUGINS: &[&str] =
    &["cache", "debug", "errors", "health", "loadbalance", "log", "loop", "prometheus", "ready", "reload"];

/// Names are in lower case and without a final dot. The empty domain is the root.
#[derive(Debug, Default)]
pub struct Corefile {
    /// Upstreams per domain.
    servers: BTreeMap<String, Vec<SocketAddr>>,
    /// Static addresses by host name.
    hosts: BTreeMap<String, Vec<IpAddr>>,
    /// The rules of each server block, by its zones.
    blocks: BTreeMap<Vec<String>, ServerBlock>,
    /// Counts towards [`MAX_RULE_WORDS`].
    rule_words: usize,
    /// What was ignored, and why.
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

/// Why a directive, or a part of it, is ignored.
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
}

impl Corefile {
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
                if is_supported_plugin(server) || server.block.is_empty() {
                    config.warn(file, server, &Defect::NoBlock);
                } else {
                    config.add_block(file, server.words().into_iter().map(parse_domain).collect(), &server.block);
                }
            }
        }
        config.servers.retain(|_, servers| !servers.is_empty());
        config.major_warning_count = config.warnings.len();
        config.warnings.append(&mut config.minor_warnings);
        config.warnings.truncate(MAX_WARNINGS);
        if config.warning_count > MAX_WARNINGS {
            config.warnings.push(format!("and {} more", config.warning_count - MAX_WARNINGS));
        }
        config
    }

    fn add_block(&mut self, file: &str, zones: Vec<String>, plugins: &[Directive]) {
        let (mut block, mut unforwarded) = (self.blocks.remove(&zones).unwrap_or_default(), zones.clone());
        for plugin in plugins {
            let added = match &*plugin.words() {
                ["forward", from, to @ ..] => {
                    // `forward .` applies to all zones of its block. As in CoreDNS, only the first one counts.
                    let from = Some(parse_domain(from)).filter(|from| !from.is_empty());
                    let domains = from.map_or_else(|| std::mem::take(&mut unforwarded), |from| vec![from]);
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
            if let Err(defect) = added {
                self.warn(file, plugin, &defect);
            }
        }
        self.blocks.insert(zones, block);
    }

    /// Adds the supported upstreams even if it returns a defect.
    fn add_forward(&mut self, domains: Vec<String>, to: &[&str], options: &[Directive]) -> Result<(), Defect> {
        let servers: Vec<SocketAddr> = to.iter().filter_map(|to| parse_upstream(to)).take(MAX_UPSTREAMS).collect();
        self.servers.extend(domains.into_iter().map(|domain| (domain, servers.clone())));
        // The host's resolvers are the default.
        let upstream = to.iter().find(|to| parse_upstream(to).is_none() && **to != "/etc/resolv.conf");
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

    fn warn(&mut self, file: &str, directive: &Directive, defect: &Defect) {
        let name = directive.words().first().copied().unwrap_or("{");
        self.warning_count += 1;
        let warnings = if MINOR_PLUGINS.contains(&name) { &mut self.minor_warnings } else { &mut self.warnings };
        if warnings.len() < MAX_WARNINGS {
            warnings.push(format!("{file}: {name}: {defect}").chars().take(MAX_WARNING_CHARS).collect());
        }
    }

    /// Applies the rules of the server block with the longest zone that contains `name`.
    pub fn apply_rules(&self, name: &Name, kind: RecordType) -> RuleOutcome {
        if self.rule_words == 0 {
            return RuleOutcome::default();
        }
        let mut question = Question { name: absolute(&name.to_ascii()), kind };
        let matching =
            self.blocks.iter().filter_map(|(zones, block)| Some((longest_zone(zones, &question.name)?.len(), block)));
        let Some((_, block)) = matching.max_by_key(|(length, _)| *length) else { return RuleOutcome::default() };
        let is_rewritten = rewrite::apply(&block.rewrites, &mut question);
        let response = block.templates.iter().find_map(|template| template.respond(&question));
        RuleOutcome { rewritten: is_rewritten.then_some(question), response }
    }

    /// Returns the upstreams of the longest domain that contains `name`.
    pub fn upstreams(&self, name: &str) -> Option<&[SocketAddr]> {
        let name = normalize(name);
        let mut rest = Some(&*name);
        while let Some(domain) = rest {
            if let Some(servers) = self.servers.get(domain) {
                return Some(servers);
            }
            rest = domain.split_once('.').map(|(_, rest)| rest);
        }
        self.servers.get("").map(Vec::as_slice)
    }

    /// Returns the static `hosts` addresses for `name`.
    pub fn addresses(&self, name: &str) -> Option<&[IpAddr]> {
        self.hosts.get(&normalize(name)).map(Vec::as_slice)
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
