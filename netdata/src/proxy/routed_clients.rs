//! Keeps the hosts that add a route through a node from pods, cluster IPs and cluster DNS. Pure.
//!
//! A connection to these may come from the cluster CIDR, from a node, or from a range of `--routed-clients`. Node
//! ports, host ports, load balancers and external IPs are open to all: their packets arrive with another destination,
//! and a node that forwards them to another masquerades them.
//!
//! On the built-in pod network, a source in the cluster CIDR must also be a pod's that can arrive that way: from the
//! bridge, from a tunnel, or on any interface if its node may use a direct route. VXLAN authenticates no sender.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api::{
    components::Component,
    net::{
        cidr::Cidr,
        ip_family::{Family, HasIpFamily},
    },
};
use client::object;
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

use crate::{
    nft::{
        batch::{ADDED_CLUSTER_IPS_SET, KNOWN_CLIENTS_SET, PUBLISHED_ENDPOINTS_SET, Table, keyword},
        frontend::{Frontend, FrontendKind, Protocol},
        text::{address_type, key_type, lookup},
    },
    podnet::{cni::NetworkMode, node_addresses, routes, vxlan},
    proxy::{
        base_chains::BaseChains,
        ruleset::{Rules, Ruleset},
    },
};

/// Counts the first packets of the connections that were dropped.
pub const COUNTER: &str = "routed";
/// Holds their sources, for the event.
pub const SOURCES_SET: &str = "routed-sources";
/// Keeps the event short. A full set ends only the rule that fills it, which has no verdict.
const MAX_SOURCES: u32 = 8;
/// Outlasts the interval at which the counter is read.
const SOURCE_TIMEOUT_SECONDS: u32 = 60;

/// The contents of the sets of ranges, in both IP families.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    /// The podCIDRs of other nodes.
    remote_pods: BTreeSet<Cidr>,
    /// Those whose nodes may send to this one without a tunnel.
    direct_pods: BTreeSet<Cidr>,
    /// The subnets of this node's IPs.
    link: BTreeSet<Cidr>,
    /// This node's pods that CNI plugins have put outside the cluster CIDR.
    outside_pods: BTreeSet<Cidr>,
}

impl Ranges {
    /// For the built-in pod network. The sender chooses the route, so its subnets decide, and not this node's.
    pub fn of_nodes(nodes: &[Arc<Node>], node_name: &str) -> Ranges {
        let local_node = nodes.iter().find(|node| object::name(&***node) == node_name);
        let mut ranges = Ranges::default();
        for node in nodes.iter().filter(|node| object::name(&***node) != node_name) {
            for pod_cidr in routes::pod_cidrs(node).into_iter().flat_map(|cidrs| cidrs.iter()) {
                let uses_tunnel = |local_node: &Arc<Node>| {
                    let node_ip = routes::internal_ip(local_node, pod_cidr.family());
                    vxlan::is_agreed(local_node, node, pod_cidr.family())
                        || node_ip.is_some_and(|ip| node_addresses::is_on_link(node, ip) == Some(false))
                };
                ranges.remote_pods.insert(pod_cidr);
                if !local_node.is_some_and(uses_tunnel) {
                    ranges.direct_pods.insert(pod_cidr);
                }
            }
        }
        ranges
    }

    /// For CNI plugins, given this node's pods outside the cluster CIDR. The pods of other nodes in that pool are
    /// unknown, so only a host on the link is certain to be none, and only if the pool is not the link's subnet.
    pub fn of_plugins(local_node: Option<&Node>, outside_pods: impl Iterator<Item = IpAddr>) -> Ranges {
        let mut ranges = Ranges::default();
        if let Some(node) = local_node {
            let node_ips = [Family::V4, Family::V6].map(|family| routes::internal_ip(node, family));
            let has_node_ip = |subnet: &Cidr| node_ips.iter().flatten().any(|ip| subnet.contains(*ip));
            ranges.link.extend(node_addresses::subnets(node).filter(has_node_ip));
        }
        let off_link = outside_pods.filter(|ip| !ranges.link.iter().any(|subnet| subnet.contains(*ip)));
        ranges.outside_pods = off_link.filter_map(|ip| Cidr::containing(ip, ip.family().bits())).collect();
        ranges
    }

    /// For as long as the nodes are unknown.
    pub fn of_any_pod(cluster_cidrs: impl Iterator<Item = Cidr>) -> Ranges {
        let remote_pods: BTreeSet<Cidr> = cluster_cidrs.collect();
        Ranges { direct_pods: remote_pods.clone(), remote_pods, ..Ranges::default() }
    }

    /// Returns the commands that replace the contents of the sets.
    pub fn fill(&self, table: Table<'_>) -> String {
        let mut script = String::new();
        for (set, ranges) in self.sets() {
            script += &format!("flush set {table} {set}\n");
            let mut ranges: Vec<Cidr> = ranges.iter().copied().filter(|it| it.family() == table.family).collect();
            // nft rejects overlapping intervals.
            ranges.sort_by_key(|range| (range.base(), range.prefix()));
            ranges.dedup_by(|next, kept| kept.contains(next.base()));
            if !ranges.is_empty() {
                let elements = Vec::from_iter(ranges.iter().map(Cidr::to_string)).join(", ");
                script += &format!("add element {table} {set} {{ {elements} }}\n");
            }
        }
        script
    }

    fn sets(&self) -> [(&'static str, &BTreeSet<Cidr>); 4] {
        [
            ("remote-pods", &self.remote_pods),
            ("direct-pods", &self.direct_pods),
            ("link-subnets", &self.link),
            ("outside-pods", &self.outside_pods),
        ]
    }
}

/// Returns an element of [`Rules::published_endpoints`].
pub fn endpoint_key(protocol: Protocol, endpoint: SocketAddr) -> Frontend {
    Frontend { kind: FrontendKind::Vip, ip: endpoint.ip(), protocol, port: endpoint.port() }
}

/// Returns the endpoints of a pod's host ports, if a plugin's Service proxy may serve those too.
pub fn published_by(base: &BaseChains, host_ports: &Rules) -> BTreeSet<Frontend> {
    let mut published = BTreeSet::new();
    for (frontend, action) in host_ports.frontends.iter().filter(|_| may_have_untracked_nat(base)) {
        published.extend(action.endpoints().iter().map(|endpoint| endpoint_key(frontend.protocol, *endpoint)));
    }
    published
}

/// A plugin's own Service proxy may translate a node port without conntrack, as Cilium's does. Such a packet looks like
/// one that was sent to the pod.
pub fn may_have_untracked_nat(base: &BaseChains) -> bool {
    base.network_mode == NetworkMode::Plugins && base.disabled.contains(Component::KubeProxy)
}

/// Returns the rules that admit these addresses of nodes, and of pods that CNI plugins put outside the cluster CIDR.
pub fn known_clients(cluster_cidr: Cidr, ips: impl Iterator<Item = IpAddr>) -> Rules {
    let ips = ips.filter(|ip| ip.family() == cluster_cidr.family() && !cluster_cidr.contains(*ip));
    Rules { known_clients: ips.collect(), ..Rules::default() }
}

/// Returns whether a host other than this one may connect from `ip`.
pub fn is_allowed(base: &BaseChains, ruleset: &Ruleset, ip: IpAddr) -> bool {
    base.cluster_cidr.contains(ip)
        || base.routed_clients.iter().any(|range| range.contains(ip))
        || ruleset.is_known_client(ip)
}

/// Returns whether `ip` is cluster DNS or a cluster IP, given that this node serves the latter.
pub fn is_cluster_ip(base: &BaseChains, ruleset: &Ruleset, ip: IpAddr) -> bool {
    base.service_cidr.contains(ip) || base.served_dns() == Some(ip) || ruleset.is_added_cluster_ip(ip)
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
    let allow_rules: String =
        base.routed_clients.iter().map(|range| format!("    {ip} saddr {range} return\n")).collect();
    let cluster_ips = [service_cidr.to_string(), format!("@{ADDED_CLUSTER_IPS_SET}")];
    let destinations = cluster_ips.into_iter().chain(base.served_dns().map(|dns| dns.to_string()));
    let cluster_ip_rules: String = destinations.map(|to| format!("    {ip} daddr {to} goto clients\n")).collect();
    let (pod_links, untranslated) =
        (format!("{{ \"{bridge}\", \"{vxlan}\", \"{wireguard}\" }}"), "ct status & dnat == 0");
    let (source_rules, pod_rules) = match base.network_mode {
        NetworkMode::Bridge => (
            // The kernel itself refuses the host's own addresses only in IPv4.
            format!("    fib saddr type local counter drop\n    {ip} saddr {cluster_cidr} goto pod-sources\n"),
            format!(
                "    {ip} daddr {cluster_cidr} {untranslated} oifname {pod_links} goto clients
    {ip} daddr {cluster_cidr} ct status dnat {ip} saddr {cluster_cidr} goto pod-sources\n"
            ),
        ),
        NetworkMode::Plugins => {
            let published = format!("    {} @{PUBLISHED_ENDPOINTS_SET} return\n", lookup(family, FrontendKind::Vip));
            let published = if may_have_untracked_nat(base) { published } else { String::new() };
            let pod_rules = format!(
                "{published}    {ip} daddr {cluster_cidr} {untranslated} goto clients
    {ip} daddr @outside-pods {ip} saddr @link-subnets {untranslated} goto clients\n"
            );
            (format!("    {ip} saddr {cluster_cidr} return\n"), pod_rules)
        }
    };
    let range_set = |(name, _)| format!("  set {name} {{ type {address}; flags interval; }}\n");
    let range_sets: String = Ranges::default().sets().into_iter().map(range_set).collect();
    let endpoint = key_type(family, FrontendKind::Vip);
    format!(
        "  set {KNOWN_CLIENTS_SET} {{ type {address}; }}
  set {ADDED_CLUSTER_IPS_SET} {{ type {address}; }}
  set {PUBLISHED_ENDPOINTS_SET} {{ type {endpoint}; }}
  set {SOURCES_SET} {{ type {address}; size {MAX_SOURCES}; flags dynamic,timeout; timeout {SOURCE_TIMEOUT_SECONDS}s; }}
{range_sets}  counter {COUNTER} {{ }}
  chain pod-sources {{
    iifname \"{bridge}\" return
    {ip} saddr @direct-pods return
    iifname {{ \"{vxlan}\", \"{wireguard}\" }} {ip} saddr @remote-pods return
    counter drop
  }}
  chain clients {{
    iifname \"lo\" return
{source_rules}{allow_rules}    {ip} saddr @{KNOWN_CLIENTS_SET} return
    ct state new counter name {COUNTER} update @{SOURCES_SET} {{ {ip} saddr }}
    drop
  }}
  chain clients-prerouting {{
    type filter hook prerouting priority mangle; policy accept;
    ct state established,related return
{cluster_ip_rules}  }}
  chain clients-forward {{
    type filter hook forward priority mangle; policy accept;
    ct state established,related return
{pod_rules}  }}
"
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Builds the node `n{number}`, with one address such as `10.0.0.1/24`.
    fn node(number: u8, address: &str, vxlan_mode: Option<&str>) -> Node {
        let annotations = json!({node_addresses::ANNOTATION: address});
        let node = json!({"metadata": {"name": format!("n{number}"), "annotations": annotations},
            "spec": {"podCIDR": format!("10.244.{number}.0/24")},
            "status": {"addresses": [{"type": "InternalIP", "address": address.split('/').next()}]}});
        let mut node: Node = serde_json::from_value(node).unwrap();
        let mode = vxlan_mode.map(|mode| (vxlan::MODE_ANNOTATION.to_owned(), mode.to_owned()));
        node.metadata.annotations.get_or_insert_default().extend(mode);
        node
    }

    #[test]
    fn pods_arrive_without_a_tunnel_only_if_their_node_may_send_so() {
        let mut unannotated = node(2, "10.0.1.2/24", None);
        unannotated.metadata.annotations = None;
        for (case, other, is_direct) in [
            ("same link", node(2, "10.0.0.2/24", None), true),
            ("another link", node(2, "10.0.1.2/24", None), false),
            ("only the sender has the other on its link", node(2, "10.0.1.2/16", None), true),
            ("--vxlan", node(2, "10.0.0.2/24", Some("always")), false),
            ("no published addresses", unannotated, true),
        ] {
            let ranges = Ranges::of_nodes(&[node(1, "10.0.0.1/24", Some("auto")), other].map(Arc::new), "n1");
            assert_eq!(ranges.remote_pods, ["10.244.2.0/24".parse().unwrap()].into(), "{case}");
            assert_eq!(ranges.direct_pods.len(), usize::from(is_direct), "{case}");
        }
    }

    #[test]
    fn plugin_pool_in_the_subnet_of_the_link_is_not_guarded() {
        let pods = [[10, 0, 0, 77], [10, 88, 0, 2]].map(IpAddr::from);
        let ranges = Ranges::of_plugins(Some(&node(1, "10.0.0.1/24", None)), pods.into_iter());
        assert_eq!(ranges.outside_pods, ["10.88.0.2/32".parse().unwrap()].into());
    }
}
