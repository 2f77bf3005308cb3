//! Renders a pod's `/etc/hosts`, `/etc/resolv.conf` and `/etc/hostname`. Pure.
//!
//! Invariant: one entry of a pod's spec is one word in these files. A stored pod may have entries with blanks and
//! line breaks, and Kubernetes accepts them in DNS options; such entries are left out.

use std::{collections::HashSet, net::IpAddr, path::PathBuf};

use k8s_openapi::api::core::v1::{Pod, PodDNSConfig, PodDNSConfigOption};

/// The maximum hostname length.
const HOSTNAME_MAX: usize = 63;
/// The number of `nameserver` lines that glibc reads; more only cause warnings.
const NAMESERVERS_MAX: usize = 3;
/// The kubelet's limits on the `search` line: its domains, its length, and the length of a domain. Some resolvers crash
/// beyond them.
const SEARCHES_MAX: usize = 32;
const SEARCH_LINE_MAX: usize = 2048;
const SEARCH_DOMAIN_MAX: usize = 253;

/// `text` without surrounding blanks, if it is a single word that starts no comment.
fn word(text: &str) -> Option<&str> {
    let ends_word = |c: char| c.is_whitespace() || c.is_control() || c == '#';
    Some(text.trim()).filter(|text| !text.is_empty() && !text.contains(ends_word))
}

fn words(list: Option<&[String]>) -> impl Iterator<Item = &str> {
    list.into_iter().flatten().filter_map(|text| word(text))
}

/// An option as `resolv.conf` spells it, if that is a single word.
fn option_word(option: &PodDNSConfigOption) -> Option<String> {
    let name = word(option.name.as_deref()?)?;
    match option.value.as_deref().filter(|value| !value.trim().is_empty()) {
        Some(value) => Some(format!("{name}:{}", word(value)?)),
        None => Some(name.to_owned()),
    }
}

/// The fields of `dnsConfig` that have an entry which is left out because it is not a single word.
fn invalid_dns_fields(pod: &Pod) -> Vec<&'static str> {
    let Some(config) = pod.spec.as_ref().and_then(|spec| spec.dns_config.as_ref()) else { return Vec::new() };
    let is_invalid = |text: &String| word(text).is_none();
    let fields = [
        ("dnsConfig.nameservers", config.nameservers.iter().flatten().any(is_invalid)),
        ("dnsConfig.searches", config.searches.iter().flatten().any(is_invalid)),
        ("dnsConfig.options", config.options.iter().flatten().any(|option| option_word(option).is_none())),
    ];
    fields.into_iter().filter_map(|(field, is_invalid)| is_invalid.then_some(field)).collect()
}

/// The cluster DNS settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterDns {
    pub server: IpAddr,
    /// The cluster domain, such as `cluster.local`.
    pub domain: String,
    /// The node's resolver configuration (`--resolv-conf`).
    pub resolv_conf: PathBuf,
}

/// The name that a pod's processes see as their host's.
pub fn hostname(pod: &Pod) -> String {
    let spec = pod.spec.as_ref();
    let names = [spec.and_then(|s| s.hostname_override.as_ref().or(s.hostname.as_ref())), pod.metadata.name.as_ref()];
    let requested = names.into_iter().flatten().find_map(|name| word(name)).unwrap_or_default();
    let mut short: String = requested.chars().take(HOSTNAME_MAX).collect();
    while short.ends_with(['-', '.']) {
        short.pop();
    }
    short
}

/// The kernel's limit on the length of a hostname, which applies to an FQDN hostname.
pub const FQDN_MAX: usize = 64;

/// Returns the hostname, as an FQDN if `setHostnameAsFQDN` is set.
pub fn kernel_hostname(pod: &Pod, domain: &str) -> String {
    let use_fqdn = pod.spec.as_ref().and_then(|spec| spec.set_hostname_as_fqdn) == Some(true);
    fqdn(pod, domain).filter(|_| use_fqdn).unwrap_or_else(|| hostname(pod))
}

/// `name.subdomain.namespace.svc.domain`, when the pod has a subdomain and no `hostnameOverride`.
fn fqdn(pod: &Pod, domain: &str) -> Option<String> {
    let spec = pod.spec.as_ref().filter(|spec| spec.hostname_override.is_none())?;
    let subdomain = word(spec.subdomain.as_deref()?)?;
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    Some(format!("{}.{subdomain}.{namespace}.svc.{domain}", hostname(pod)))
}

/// `/etc/hosts` of a pod that has a network of its own.
pub fn hosts(pod: &Pod, ips: &[String], domain: &str) -> String {
    let mut out = String::from(
        "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
         fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n",
    );
    let name = hostname(pod);
    for ip in ips {
        match fqdn(pod, domain) {
            Some(full) => out.push_str(&format!("{ip}\t{full}\t{name}\n")),
            None => out.push_str(&format!("{ip}\t{name}\n")),
        }
    }
    out + &aliases(pod)
}

/// `/etc/hosts` of a pod on its node's network: the node's own file and the pod's aliases.
pub fn host_network_hosts(pod: &Pod, node_file: &str) -> String {
    let mut out = String::from("# Kubernetes-managed hosts file (host network).\n");
    out.push_str(node_file);
    if !out.ends_with('\n') {
        out.push('\n');
    }
    out + &aliases(pod)
}

fn aliases(pod: &Pod) -> String {
    let aliases = pod.spec.as_ref().and_then(|s| s.host_aliases.as_deref()).unwrap_or_default();
    if aliases.is_empty() {
        return String::new();
    }
    let mut out = String::from("\n# Entries added by HostAliases.\n");
    for alias in aliases {
        if let Some(ip) = word(&alias.ip) {
            let names: Vec<&str> = words(alias.hostnames.as_deref()).collect();
            out.push_str(&format!("{ip}\t{}\n", names.join("\t")));
        }
    }
    out
}

/// A parsed `resolv.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Resolv {
    servers: Vec<String>,
    searches: Vec<String>,
    options: Vec<String>,
}

impl Resolv {
    fn parse(text: &str) -> Resolv {
        let mut out = Resolv::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => out.servers.extend(words.next().map(str::to_owned)),
                Some("search") => {
                    out.searches =
                        words.filter(|w| *w != ".").map(|w| w.strip_suffix('.').unwrap_or(w).to_owned()).collect()
                }
                Some("options") => out.options.extend(words.map(str::to_owned)),
                Some(_) | None => {}
            }
        }
        out
    }

    /// Adapts the node's file for a pod network namespace. Loopback resolvers (systemd-resolved, dnsmasq) are
    /// unreachable there, so cluster DNS forwards to them instead.
    fn for_pod(mut self, dns: &ClusterDns) -> Resolv {
        let is_local = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified();
        // Also drops addresses with a zone, which belong to a host interface.
        self.servers.retain(|server| server.parse().is_ok_and(|ip| !is_local(ip)));
        if self.servers.is_empty() {
            self.servers.push(dns.server.to_string());
        }
        self
    }

    /// Merges in `dnsConfig`; an option replaces one of the same name.
    fn merge(&mut self, config: &PodDNSConfig) {
        append_unique(&mut self.servers, words(config.nameservers.as_deref()));
        append_unique(&mut self.searches, words(config.searches.as_deref()));
        // Iterate in reverse, so that the last option of each name wins.
        let (mut names, mut added) = (HashSet::new(), Vec::new());
        for option in config.options.iter().flatten().rev() {
            let name = option.name.as_deref().unwrap_or_default().trim();
            added.extend(option_word(option).filter(|_| names.insert(name)));
        }
        self.options.retain(|existing| !names.contains(existing.split(':').next().unwrap_or_default()));
        self.options.extend(added.into_iter().rev());
    }

    /// The search domains that fit the limits.
    fn applied_searches(&self) -> Vec<&str> {
        let mut searches: Vec<&str> = self.searches.iter().take(SEARCHES_MAX).map(String::as_str).collect();
        searches.retain(|domain| domain.len() <= SEARCH_DOMAIN_MAX);
        while searches.join(" ").len() > SEARCH_LINE_MAX {
            searches.pop();
        }
        searches
    }

    fn render(&self) -> String {
        let (mut out, searches) = (String::new(), self.applied_searches());
        if !searches.is_empty() {
            out.push_str(&format!("search {}\n", searches.join(" ")));
        }
        for server in self.servers.iter().take(NAMESERVERS_MAX) {
            out.push_str(&format!("nameserver {server}\n"));
        }
        if !self.options.is_empty() {
            out.push_str(&format!("options {}\n", self.options.join(" ")));
        }
        out
    }
}

/// Appends without duplicates: the node may already search the cluster domains, and many resolvers read only six
/// search domains.
fn append_unique<'a>(list: &mut Vec<String>, items: impl Iterator<Item = &'a str>) {
    let mut seen: HashSet<String> = list.iter().cloned().collect();
    list.extend(items.map(str::to_owned).filter(|item| seen.insert(item.clone())));
}

/// `/etc/resolv.conf` by the pod's `dnsPolicy`. `node_file` is the node's own.
pub fn resolv_conf(pod: &Pod, dns: &ClusterDns, node_file: &str) -> String {
    pod_resolv(pod, dns, node_file).render()
}

/// Describes what [`resolv_conf`] leaves out, for `DNSConfigForming` events.
pub fn dns_warnings(pod: &Pod, dns: &ClusterDns, node_file: &str) -> Vec<String> {
    let describe = |field| format!("Entries of {field} that are not a single word are left out of resolv.conf");
    let mut warnings: Vec<String> = invalid_dns_fields(pod).into_iter().map(describe).collect();
    let resolv = pod_resolv(pod, dns, node_file);
    if resolv.servers.len() > NAMESERVERS_MAX {
        let applied = resolv.servers[..NAMESERVERS_MAX].join(" ");
        warnings.push(format!("Nameserver limits were exceeded; resolv.conf has only: {applied}"));
    }
    let searches = resolv.applied_searches();
    if searches.len() < resolv.searches.len() {
        warnings.push(format!("Search Line limits were exceeded; resolv.conf has only: {}", searches.join(" ")));
    }
    warnings
}

fn pod_resolv(pod: &Pod, dns: &ClusterDns, node_file: &str) -> Resolv {
    let spec = pod.spec.as_ref();
    let policy = spec.and_then(|s| s.dns_policy.as_deref()).unwrap_or("ClusterFirst");
    let host_network = spec.and_then(|s| s.host_network).unwrap_or(false);
    let node_resolv = Resolv::parse(node_file);
    let mut resolv = match policy {
        "None" => Resolv::default(),
        // Host network pods use cluster DNS only with `ClusterFirstWithHostNet`.
        "Default" | "ClusterFirst" if host_network => node_resolv,
        "Default" => node_resolv.for_pod(dns),
        _ => {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            let domain = &dns.domain;
            let searches = vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.clone()];
            let servers = vec![dns.server.to_string()];
            let mut resolv = Resolv { servers, searches, options: vec!["ndots:5".to_owned()] };
            append_unique(&mut resolv.searches, node_resolv.searches.iter().map(String::as_str));
            resolv
        }
    };
    if let Some(config) = spec.and_then(|s| s.dns_config.as_ref()) {
        resolv.merge(config);
    }
    resolv
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NODE_RESOLV_CONF: &str = "domain example.org\nsearch lan.example.org\nnameserver 192.0.2.53\noptions edns0\n";

    fn pod(spec: serde_json::Value) -> Pod {
        let value = json!({"metadata": {"name": "web-0", "namespace": "shop"}, "spec": spec});
        serde_json::from_value(value).expect("a pod")
    }

    fn dns() -> ClusterDns {
        ClusterDns {
            server: "10.96.0.10".parse().expect("an address"),
            domain: "cluster.local".to_owned(),
            resolv_conf: PathBuf::new(),
        }
    }

    #[test]
    fn resolv_conf_follows_the_policy() {
        let cluster = "search shop.svc.cluster.local svc.cluster.local cluster.local lan.example.org\n\
                       nameserver 10.96.0.10\noptions ndots:5\n";
        let node = "search lan.example.org\nnameserver 192.0.2.53\noptions edns0\n";
        let table = [
            (json!({"containers": []}), cluster),
            (json!({"containers": [], "hostNetwork": true}), node),
            (json!({"containers": [], "hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"}), cluster),
            (json!({"containers": [], "dnsPolicy": "Default"}), node),
            (
                json!({"containers": [], "dnsPolicy": "None", "dnsConfig": {
                    "nameservers": ["192.0.2.9"], "searches": ["a.b"], "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}],
                }}),
                "search a.b\nnameserver 192.0.2.9\noptions ndots:2 edns0\n",
            ),
        ];
        for (spec, expected) in table {
            assert_eq!(resolv_conf(&pod(spec.clone()), &dns(), NODE_RESOLV_CONF), expected, "{spec}");
        }
        let with_cluster_domains = "search svc.cluster.local lan.example.org\nnameserver 10.96.0.10\n";
        assert_eq!(
            resolv_conf(&pod(json!({"containers": []})), &dns(), with_cluster_domains),
            cluster,
            "each domain once"
        );
    }

    #[test]
    fn replaces_loopback_nameservers_with_cluster_dns() {
        let nameservers_for = |spec: serde_json::Value, servers: &[&str]| {
            let lines: String = servers.iter().map(|server| format!("nameserver {server}\n")).collect();
            let found = Resolv::parse(&resolv_conf(&pod(spec), &dns(), &format!("search lan\n{lines}options edns0\n")));
            assert_eq!((found.searches, found.options), (vec!["lan".to_owned()], vec!["edns0".to_owned()]));
            found.servers
        };
        let default = json!({"containers": [], "dnsPolicy": "Default"});
        let on_node = json!({"containers": [], "dnsPolicy": "Default", "hostNetwork": true});
        for (spec, servers, expected) in [
            (&default, &["127.0.0.53"][..], &["10.96.0.10"][..]),
            (&default, &["127.0.0.1", "192.0.2.53", "::1"], &["192.0.2.53"]),
            (&default, &["fe80::1%eth0"], &["10.96.0.10"]),
            (&default, &[], &["10.96.0.10"]),
            (&on_node, &["127.0.0.53"], &["127.0.0.53"]),
        ] {
            assert_eq!(nameservers_for(spec.clone(), servers), expected, "{spec} {servers:?}");
        }
    }

    #[test]
    fn hosts_file_lists_pod_and_host_aliases() {
        let plain = pod(json!({"containers": []}));
        assert!(hosts(&plain, &["10.244.0.2".to_owned()], "cluster.local").ends_with("\n10.244.0.2\tweb-0\n"));
        let full = pod(json!({"containers": [], "subdomain": "web", "hostAliases": [
            {"ip": "192.0.2.7", "hostnames": ["a", "b"]},
        ]}));
        let text = hosts(&full, &["10.244.0.2".to_owned()], "cluster.local");
        let end = "10.244.0.2\tweb-0.web.shop.svc.cluster.local\tweb-0\n\n\
                   # Entries added by HostAliases.\n192.0.2.7\ta\tb\n";
        assert!(text.ends_with(end), "{text}");
        assert!(host_network_hosts(&full, "127.0.0.1 localhost").contains("127.0.0.1 localhost\n\n# Entries"));
    }

    #[test]
    fn truncates_hostname_to_63_characters_without_trailing_hyphen() {
        let mut long = pod(json!({"containers": []}));
        long.metadata.name = Some(format!("{}-{}", "a".repeat(62), "b".repeat(9)));
        assert_eq!(hostname(&long), "a".repeat(62));
    }

    #[test]
    fn honors_set_hostname_as_fqdn() {
        for (spec, expected) in [
            (
                json!({"containers": [], "subdomain": "web", "setHostnameAsFQDN": true}),
                "web-0.web.shop.svc.cluster.local",
            ),
            (json!({"containers": [], "subdomain": "web"}), "web-0"),
            (json!({"containers": [], "setHostnameAsFQDN": true}), "web-0"),
        ] {
            assert_eq!(kernel_hostname(&pod(spec), "cluster.local"), expected);
        }
    }

    #[test]
    fn dns_config_adds_no_line_or_word() {
        let config = json!({
            "nameservers": ["192.0.2.9\nnameserver 192.0.2.66", "192.0.2.8 x", "192.0.2.7"],
            "searches": ["a\nnameserver 192.0.2.66", "b c", "d\re", "f\u{0}g", "h\u{2028}i", "", "good\n"],
            "options": [
                {"name": "ndots", "value": "2"},
                {"name": "ndots", "value": "1\nnameserver 192.0.2.66"},
                {"name": "edns0 rotate"},
                {"name": "x\tz", "value": "1"},
                {},
            ],
        });
        let pod = pod(json!({"containers": [], "dnsPolicy": "None", "dnsConfig": config}));
        assert_eq!(resolv_conf(&pod, &dns(), NODE_RESOLV_CONF), "search good\nnameserver 192.0.2.7\noptions ndots:2\n");
        assert_eq!(invalid_dns_fields(&pod), ["dnsConfig.nameservers", "dnsConfig.searches", "dnsConfig.options"]);
    }

    #[test]
    fn search_line_has_the_kubelet_limits() {
        // (length of each domain, domains kept): one row each for the count, line and domain limits.
        for (length, count) in [(3, 32), (200, 10), (254, 0)] {
            let searches: Vec<String> = (0..40).map(|n| format!("{n:0length$}")).collect();
            let pod = pod(json!({"containers": [], "dnsPolicy": "None", "dnsConfig": {"searches": searches}}));
            assert_eq!(Resolv::parse(&resolv_conf(&pod, &dns(), NODE_RESOLV_CONF)).searches.len(), count, "{length}");
        }
    }

    #[test]
    fn host_names_add_no_line_or_word() {
        let aliases = json!([
            {"ip": "192.0.2.7", "hostnames": ["a\n192.0.2.66 bank", "b c", "#", "good"]},
            {"ip": "192.0.2.66 bank\n192.0.2.8", "hostnames": ["d"]},
        ]);
        let pod = pod(json!({"containers": [], "hostAliases": aliases, "hostname": "h\n192.0.2.66 bank",
            "subdomain": "s bank", "setHostnameAsFQDN": true}));
        let text = hosts(&pod, &["10.244.0.2".to_owned()], "cluster.local");
        assert!(text.ends_with("\n10.244.0.2\tweb-0\n\n# Entries added by HostAliases.\n192.0.2.7\tgood\n"), "{text}");
        assert_eq!(kernel_hostname(&pod, "cluster.local"), "web-0");
    }

    #[test]
    fn hostname_override_has_no_subdomain() {
        let pod = pod(json!({"containers": [], "subdomain": "web", "hostnameOverride": "a.example"}));
        assert!(hosts(&pod, &["10.244.0.2".to_owned()], "cluster.local").ends_with("\n10.244.0.2\ta.example\n"));
    }

    #[test]
    fn warns_about_entries_beyond_the_limits() {
        for (config, expected) in [
            (json!({"nameservers": ["192.0.2.1", "192.0.2.2"]}), ""),
            (json!({"nameservers": ["192.0.2.1", "192.0.2.2", "192.0.2.3"]}), "Nameserver"),
            (json!({"searches": ["a".repeat(254)]}), "Search"),
        ] {
            let warnings = dns_warnings(&pod(json!({"dnsConfig": config})), &dns(), NODE_RESOLV_CONF).concat();
            assert_eq!(warnings.split(' ').next(), Some(expected));
        }
    }
}
