//! Keeps the hosts that add a route through a node from pods, cluster IPs and cluster DNS. Pure.
//!
//! A connection to these may come from the cluster CIDR, from a node, or from a range of `--routed-clients`. Node
//! ports, host ports, load balancers and external IPs are open to all: their packets arrive with another destination,
//! and a node that forwards them to another masquerades them.

use std::net::IpAddr;

use api::{
    components::Component,
    net::{cidr::Cidr, ip_family::HasIpFamily},
};

use crate::{
    nft::{
        batch::{ADDED_CLUSTER_IPS_SET, KNOWN_CLIENTS_SET, keyword},
        text::address_type,
    },
    podnet::cni::NetworkMode,
    proxy::{
        base_chains::BaseChains,
        ruleset::{Rules, Ruleset},
    },
};

/// Counts the first packets of the connections that were dropped.
pub const COUNTER: &str = "routed";

/// Returns the rules that admit these addresses of nodes, and of pods that CNI plugins put outside the cluster CIDR.
pub fn known_clients(cluster_cidr: Cidr, ips: impl Iterator<Item = IpAddr>) -> Rules {
    let ips = ips.filter(|ip| ip.family() == cluster_cidr.family() && !cluster_cidr.contains(*ip));
    Rules { known_clients: ips.collect(), ..Rules::default() }
}

/// Returns whether a host other than this one may connect from `ip`.
pub fn is_allowed(base: &BaseChains, ruleset: &Ruleset, ip: IpAddr) -> bool {
    allowed_ranges(base).any(|range| range.contains(ip)) || ruleset.is_known_client(ip)
}

/// Returns whether `ip` is cluster DNS or a cluster IP, given that this node serves the latter.
pub fn is_cluster_ip(base: &BaseChains, ruleset: &Ruleset, ip: IpAddr) -> bool {
    base.service_cidr.contains(ip) || base.served_dns() == Some(ip) || ruleset.is_added_cluster_ip(ip)
}

fn allowed_ranges(base: &BaseChains) -> impl Iterator<Item = Cidr> {
    [base.cluster_cidr].into_iter().chain(base.routed_clients.iter().copied())
}

/// Declares the sets and chains, as part of the Service table.
///
/// Cluster IPs are checked before DNAT. Pods are checked after routing, because with `br_netfilter` the hooks also see
/// what crosses the host's other bridges, such as the pod traffic of a kind cluster with the same range. A packet that
/// takes a direct route keeps its source, so the pod's node checks it.
pub(super) fn declare(base: &BaseChains) -> String {
    let BaseChains { names, cluster_cidr, service_cidr, .. } = base;
    let family = cluster_cidr.family();
    let (ip, address) = (keyword(family), address_type(family));
    let (bridge, vxlan, wireguard) = (&names.bridge, names.vxlan(family), &names.wireguard);
    // One rule per range, because the ranges of a set must not overlap.
    let allow_rules: String = allowed_ranges(base).map(|range| format!("    {ip} saddr {range} return\n")).collect();
    let has_proxy = !base.disabled.contains(Component::KubeProxy);
    let cluster_ips = has_proxy.then(|| [service_cidr.to_string(), format!("@{ADDED_CLUSTER_IPS_SET}")]);
    let destinations = cluster_ips.into_iter().flatten().chain(base.served_dns().map(|dns| dns.to_string()));
    let cluster_ip_rules: String = destinations.map(|to| format!("    {ip} daddr {to} goto clients\n")).collect();
    let to_pods = format!("{ip} daddr {cluster_cidr} ct status & dnat == 0");
    let pod_rule = match base.network_mode {
        NetworkMode::Bridge => {
            format!("{to_pods} oifname {{ \"{bridge}\", \"{vxlan}\", \"{wireguard}\" }} goto clients")
        }
        NetworkMode::Plugins if has_proxy => format!("{to_pods} goto clients"),
        // The plugin's own Service proxy may translate a node port without conntrack.
        NetworkMode::Plugins => String::new(),
    };
    format!(
        "  set {KNOWN_CLIENTS_SET} {{ type {address}; }}
  set {ADDED_CLUSTER_IPS_SET} {{ type {address}; }}
  counter {COUNTER} {{ }}
  chain clients {{
    iifname \"lo\" return
{allow_rules}    {ip} saddr @{KNOWN_CLIENTS_SET} return
    ct state new counter name {COUNTER}
    drop
  }}
  chain clients-prerouting {{
    type filter hook prerouting priority mangle; policy accept;
    ct state established,related return
{cluster_ip_rules}  }}
  chain clients-forward {{
    type filter hook forward priority mangle; policy accept;
    ct state established,related return
    {pod_rule}
  }}
"
    )
}
