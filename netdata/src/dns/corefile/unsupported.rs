//! Decides which names a directive closes if it cannot be applied. Pure.

use super::{HOST_RESOLVERS, MINOR_PLUGINS, parse_domain, parse_upstream, syntax::Directive};

/// Besides [`MINOR_PLUGINS`]: without these, no client gets more, and no query goes to another server.
const HARMLESS_PLUGINS: &[&str] = &[
    "any",
    "autopath",
    "bind",
    "bufsize",
    "cancel",
    "chaos",
    "dns64",
    "dnssec",
    "dnstap",
    "geoip",
    "header",
    "kubernetes",
    "metadata",
    "minimal",
    "multisocket",
    "nsid",
    "pprof",
    "root",
    "timeouts",
    "trace",
    "transfer",
];
/// They only tune how the upstreams are used. `tls` and `tls_servername` have no effect on plain ones.
const HARMLESS_FORWARD_OPTIONS: &[&str] = &[
    "expire",
    "failfast_all_unhealthy_upstreams",
    "failover",
    "force_tcp",
    "health_check",
    "max_concurrent",
    "max_fails",
    "next",
    "policy",
    "prefer_udp",
    "tls",
    "tls_servername",
];
/// Cluster DNS serves the names of nodes itself, and a DNS pod's own file has nothing to restrict.
const HARMLESS_HOSTS_FILES: [&str; 2] = ["/etc/coredns/NodeHosts", "/etc/hosts"];

pub struct Closure {
    /// Empty for all zones of the directive's server block.
    pub zones: Vec<String>,
    pub extent: Extent,
}

#[derive(Clone, Copy)]
pub enum Extent {
    /// The zones are exempt from one `forward`, so only another one for them applies.
    Excepted,
    /// The directive would answer or send the query elsewhere, so it must not reach another server.
    Forwarding,
    /// The directive may deny the query, so host entries and rules do not answer it either.
    Everything,
}

impl Closure {
    /// Returns `None` if it is harmless to leave out what cannot be applied.
    pub fn of(plugin: &Directive) -> Option<Closure> {
        let forwarding = |zones: &[&str]| Some(Closure::new(zones, Extent::Forwarding));
        match &*plugin.words() {
            [name, ..] if MINOR_PLUGINS.contains(name) || HARMLESS_PLUGINS.contains(name) => None,
            ["forward", from, to @ ..] => Closure::of_forward(from, to, &plugin.block),
            // CoreDNS has no file at a relative path either. Examples use one to fill the argument before the zones.
            ["hosts", file, zones @ ..] if file.starts_with('/') && !HARMLESS_HOSTS_FILES.contains(file) => {
                forwarding(zones)
            }
            ["hosts", ..] => None,
            ["rewrite", ..] => {
                // The lines of a block continue the arguments.
                let words = [plugin].into_iter().chain(&plugin.block).flat_map(Directive::words).skip(1);
                match &*Vec::from_iter(words.skip_while(|word| ["continue", "stop"].contains(word))) {
                    ["ttl" | "edns0", ..] => None,
                    ["name", name, _] | ["name", "exact", name, ..] => forwarding(&[name]),
                    ["name", "suffix", suffix, ..] if suffix.starts_with('.') => forwarding(&[&suffix[1..]]),
                    _ => forwarding(&[]),
                }
            }
            ["template", _, _, zones @ ..]
            | ["file", _, zones @ ..]
            | ["auto" | "etcd" | "k8s_external" | "k8s_gateway" | "secondary", zones @ ..] => forwarding(zones),
            ["grpc", from, ..] => forwarding(&[from]),
            ["acl", zones @ ..] => Some(Closure::new(zones, Extent::Everything)),
            _ => Some(Closure::new(&[], Extent::Everything)),
        }
    }

    /// For a plugin of which nothing is applied, because it is in no server block.
    pub fn of_misplaced(plugin: &Directive) -> Option<Closure> {
        match &*plugin.words() {
            ["forward", from, ..] => Some(Closure::new(&[from], Extent::Forwarding)),
            _ => Closure::of(plugin),
        }
    }

    /// For a server block inside another.
    pub fn of_server_block(block: &Directive) -> Closure {
        Closure::new(&block.words(), Extent::Everything)
    }

    fn of_forward(from: &str, to: &[&str], options: &[Directive]) -> Option<Closure> {
        // The owner accepts each of the upstreams, so one that is supported suffices.
        let mut is_usable = to.iter().any(|to| parse_upstream(to).is_some() || *to == HOST_RESOLVERS);
        let mut excepted = Vec::new();
        for option in options {
            match &*option.words() {
                ["except", zones @ ..] => excepted.extend_from_slice(zones),
                [name, ..] if HARMLESS_FORWARD_OPTIONS.contains(name) => {}
                _ => is_usable = false,
            }
        }
        match (is_usable, &*excepted) {
            (false, _) => Some(Closure::new(&[from], Extent::Forwarding)),
            (true, []) => None,
            (true, zones) => Some(Closure::new(zones, Extent::Excepted)),
        }
    }

    fn new(zones: &[&str], extent: Extent) -> Closure {
        let mut zones: Vec<String> = zones.iter().map(|zone| parse_domain(zone)).collect();
        // In a plugin's arguments, the root stands for the zones of its block.
        if zones.iter().any(String::is_empty) {
            zones.clear();
        }
        Closure { zones, extent }
    }
}
