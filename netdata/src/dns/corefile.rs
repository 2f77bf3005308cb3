//! Parses stub domains (`corp.example:53 { forward . 10.0.0.1 }`) and static hosts (`hosts { 10.0.0.2 shop.example }`)
//! from CoreDNS Corefile snippets. Other directives are ignored. Pure.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

/// Names are in lower case and without a final dot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StubConfig {
    /// Upstreams per domain. The empty domain is the catch-all.
    servers: BTreeMap<String, Vec<SocketAddr>>,
    /// Static addresses by host name.
    hosts: BTreeMap<String, Vec<IpAddr>>,
}

/// CoreDNS imports these files into its root server block, so they have no block of their own.
const OVERRIDE_SUFFIX: &str = ".override";

/// The upstreams kept per `forward` directive, as in CoreDNS. It bounds memory, because the list is copied for each
/// domain of the block.
const MAX_UPSTREAMS: usize = 15;

impl StubConfig {
    /// Parses `(file name, content)` pairs.
    pub fn parse<'a>(files: impl IntoIterator<Item = (&'a str, &'a str)>) -> StubConfig {
        let mut config = StubConfig::default();
        for (file, text) in files {
            // The current block's domains and the brace depth.
            let (mut domains, mut depth) =
                if file.ends_with(OVERRIDE_SUFFIX) { (vec![String::new()], 1) } else { (Vec::new(), 0_u32) };
            for line in text.lines() {
                let line = line.split('#').next().unwrap_or_default();
                let words: Vec<&str> = line.split_whitespace().collect();
                if let (1, ["forward", from, to @ ..]) = (depth, &*words) {
                    let servers: Vec<SocketAddr> =
                        to.iter().filter_map(|to| parse_upstream(to)).take(MAX_UPSTREAMS).collect();
                    let from = Some(parse_domain(from)).filter(|from| !from.is_empty());
                    // `forward .` applies to all domains of its block. As in CoreDNS, only the first `forward .` of a
                    // block counts: it empties `domains`, which leaves none for a later one.
                    let domains = from.map_or_else(|| std::mem::take(&mut domains), |from| vec![from]);
                    config.servers.extend(domains.into_iter().map(|domain| (domain, servers.clone())));
                }
                if let Some((ip, names)) = words.split_first().filter(|_| depth > 0)
                    && let Ok(ip) = ip.parse::<IpAddr>()
                {
                    for name in names {
                        config.hosts.entry(normalize(name)).or_default().push(ip);
                    }
                }
                match *words {
                    [ref names @ .., "{"] => {
                        if depth == 0 {
                            domains = names.iter().map(|name| parse_domain(name)).collect();
                        }
                        depth += 1;
                    }
                    ["}"] => depth = depth.saturating_sub(1),
                    _ => {}
                }
            }
        }
        config.servers.retain(|_, servers| !servers.is_empty());
        config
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

/// Parses a zone such as `dns://Corp.Example.:53`.
fn parse_domain(text: &str) -> String {
    let text = text.trim_end_matches(',').trim_start_matches("dns://");
    let name = text.rsplit_once(':').map_or(text, |(name, _)| name);
    normalize(name)
}

fn normalize(name: &str) -> String {
    name.trim_end_matches('.').to_lowercase()
}

/// Parses an address with an optional port. TLS upstreams are not supported.
fn parse_upstream(text: &str) -> Option<SocketAddr> {
    let text = text.trim_start_matches("dns://");
    text.parse().ok().or_else(|| Some(SocketAddr::new(text.parse().ok()?, super::PORT)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_domain_selects_upstreams() {
        let stubs = StubConfig::parse([
            (
                "corp.server",
                "Corp.Example:53, 10.in-addr.arpa {\n  errors\n  cache 30\n  forward . 10.0.0.1 dns://10.0.0.2:5353 {\n    \
                 policy sequential\n  }\n  # forward . 10.9.9.9\n}\nlab.corp.example {\n  forward . fd00::1 tls://10.0.0.3\n}\n",
            ),
            ("x.server", "log\nother.example {\n  forward . /etc/resolv.conf\n}\n"),
        ]);
        let catch_all =
            |name: &str| StubConfig::parse([(name, "forward . 9.9.9.9\nforward one.example 8.8.8.8 {\n}\n")]);
        let corp = "10.0.0.1:53 10.0.0.2:5353";
        for (stubs, name, expected) in [
            (&stubs, "corp.example.", corp),
            (&stubs, "a.B.corp.Example.", corp),
            (&stubs, "1.0.0.10.in-addr.arpa.", corp),
            (&stubs, "x.lab.corp.example.", "[fd00::1]:53"),
            (&stubs, "notcorp.example.", ""),
            (&stubs, "other.example.", ""),
            (&stubs, "example.", ""),
            (&stubs, ".", ""),
            (&catch_all("all.override"), "corp.example.", "9.9.9.9:53"),
            (&catch_all("all.override"), ".", "9.9.9.9:53"),
            (&catch_all("all.override"), "a.one.example.", "8.8.8.8:53"),
            (&catch_all("no-block.server"), "corp.example.", ""),
            (&StubConfig::parse([("root.server", ".:53 {\n  forward . 9.9.9.9\n}")]), "corp.example.", "9.9.9.9:53"),
        ] {
            let found = stubs.upstreams(name).unwrap_or_default().iter().map(SocketAddr::to_string);
            assert_eq!(found.collect::<Vec<_>>().join(" "), expected, "{name}");
        }
    }

    #[test]
    fn parses_hosts_entries() {
        let hosts = "hosts {\n  10.0.0.1 One.example two.example\n  fd00::1 one.example\n  ttl 60\n  fallthrough\n}\n";
        let nested = format!("three.example {{\n{hosts}}}\n");
        for (file, text) in [("a.override", hosts), ("a.server", &*nested)] {
            let stubs = StubConfig::parse([(file, text)]);
            for (name, expected) in
                [("one.Example.", "10.0.0.1 fd00::1"), ("two.example.", "10.0.0.1"), ("example.", ""), ("60.", "")]
            {
                let found = stubs.addresses(name).unwrap_or_default().iter().map(IpAddr::to_string);
                assert_eq!(found.collect::<Vec<_>>().join(" "), expected, "{name}");
            }
        }
    }

    #[test]
    fn upstreams_per_domain_are_bounded() {
        let text = format!("a.example b.example {{\n forward . {}\n}}\n", "10.0.0.1 ".repeat(1000));
        assert_eq!(StubConfig::parse([("a.server", &*text)]).upstreams("b.example").map(<[SocketAddr]>::len), Some(15));
    }
}
