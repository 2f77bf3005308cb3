//! Decides which nodes are reached through WireGuard. Pure.
//!
//! With `--wireguard`, all are. Otherwise two nodes use it if the cluster asks for that, they share no link, and one of
//! them has a public address. Both ends derive this from the same two Nodes. The decision never depends on whether the
//! tunnel works, so a failure blocks the traffic and does not expose it.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    sync::{Arc, LazyLock},
};

use api::{
    net::{
        cidr::Cidr,
        ip_family::{Dual, Family},
    },
    util::hollow::HOLLOW_AGENT_LABEL,
    well_known::ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION,
};
use client::{Cache, object};
use k8s_openapi::api::core::v1::{Namespace, Node};
pub use shared::pod_network::published_key;
use shared::port_grant::SYSTEM_NAMESPACE;

use super::{
    challenge,
    node_ips::{Claim, Claimant, Claims, NodeIps},
    plan::{ANNOTATION, Identity},
};
use crate::podnet::{
    node_addresses,
    routes::{self, RouteKind, Routes},
    vxlan,
};

/// The ranges that the internet does not route, from IANA's registries of special-purpose addresses.
static NON_PUBLIC_RANGES: LazyLock<Vec<Cidr>> = LazyLock::new(|| {
    let private = "10.0.0.0/8 100.64.0.0/10 172.16.0.0/12 192.168.0.0/16 fc00::/7 fec0::/10";
    let local = "0.0.0.0/8 127.0.0.0/8 169.254.0.0/16 192.0.0.0/24 ::/127 fe80::/10";
    let documentation = "192.0.2.0/24 198.51.100.0/24 203.0.113.0/24 2001:db8::/32 3fff::/20";
    let reserved = "198.18.0.0/15 224.0.0.0/3 100::/64 2001:2::/48 ff00::/8";
    let ranges = [private, local, documentation, reserved].into_iter().flat_map(str::split_whitespace);
    ranges.filter_map(|range| range.parse().ok()).collect()
});

/// The nodes to which a node encrypts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// `--wireguard`.
    AllNodes,
    /// Those on another link, if either end has a public address.
    PublicAddresses,
    NoNodes,
}

impl Scope {
    /// Returns the scope of the nodes without `--wireguard`, or `None` while `kube-system` is missing or unreadable.
    pub fn of_cluster(namespaces: &Cache<Namespace>) -> Option<Scope> {
        let namespace = namespaces.get("", SYSTEM_NAMESPACE)?;
        let value = object::annotation(&*namespace, ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION);
        // A misspelt value does not turn encryption off.
        Some(if value.is_some_and(|value| value != "false") { Scope::PublicAddresses } else { Scope::NoNodes })
    }

    /// Like [`Scope::of_cluster`], but falls back to what the node has published. For diagnostics.
    pub fn of_cluster_or_node(namespaces: &Cache<Namespace>, node: &Node) -> Scope {
        let published = if published_key(node).is_some() { Scope::PublicAddresses } else { Scope::NoNodes };
        Scope::of_cluster(namespaces).unwrap_or(published)
    }

    /// Returns another node's key and port, if it has the same scope.
    pub fn identity(self, node: &Node) -> Option<Identity> {
        match (self, Identity::of(node)) {
            (Scope::AllNodes, identity) => identity,
            (Scope::PublicAddresses, None) => Identity::parse(published_key(node)?),
            (Scope::PublicAddresses, Some(_)) | (Scope::NoNodes, _) => None,
        }
    }
}

/// This node's part of the decision.
pub struct LocalNode<'a> {
    pub scope: Scope,
    pub node_ips: Vec<IpAddr>,
    /// Its directly connected networks.
    pub networks: &'a [Cidr],
    pub force_vxlan: bool,
}

/// What a node encrypts.
#[derive(Clone, Debug)]
pub struct Selection {
    pub scope: Scope,
    /// The nodes whose pods are reached through WireGuard or not at all, oldest first.
    pub nodes: Vec<Arc<Node>>,
    /// The node IPs to which the same applies for the connections of pods.
    pub node_ips: NodeIps,
}

impl<'a> LocalNode<'a> {
    /// Reads what the node has published, for diagnostics.
    pub fn of(node: &Node, networks: &'a [Cidr], cluster_scope: Scope) -> LocalNode<'a> {
        LocalNode {
            scope: if Identity::of(node).is_some() { Scope::AllNodes } else { cluster_scope },
            node_ips: internal_ips(node).collect(),
            networks,
            force_vxlan: vxlan::is_always(node),
        }
    }

    /// Returns whether pod traffic to `other` must be encrypted.
    pub fn encrypts_to(&self, other: &Node) -> bool {
        let crosses_public_network = |own_ip: &IpAddr| {
            let Some(ip) = routes::internal_ip(other, Family::of(*own_ip)) else { return false };
            let shares_link = self.networks.iter().any(|subnet| subnet.contains(ip))
                && node_addresses::is_on_link(other, *own_ip) != Some(false);
            ip != *own_ip && !shares_link && (is_public(*own_ip) || is_public(ip))
        };
        match self.scope {
            Scope::AllNodes => true,
            Scope::NoNodes => false,
            // One node's flag cannot expose the traffic of another.
            Scope::PublicAddresses if self.force_vxlan && vxlan::is_always(other) => false,
            Scope::PublicAddresses => !is_hollow(other) && self.node_ips.iter().any(crosses_public_network),
        }
    }

    /// `verify` says which of the node IPs that these nodes report are theirs.
    pub fn select<'n>(
        &self,
        others: impl Iterator<Item = &'n Arc<Node>>,
        cluster_cidr: Dual<Cidr>,
        verify: impl FnOnce(Claims) -> NodeIps,
    ) -> Selection {
        let mut others: Vec<&Arc<Node>> = others.filter(|node| !is_hollow(node)).collect();
        // The older of two nodes with the same key wins: a name is the newcomer's choice.
        others.sort_by_key(|node| {
            let node: &'n Node = node;
            (node.metadata.creation_timestamp.as_ref().map(|created| created.0), object::name(node))
        });
        let is_on_link = |ip: IpAddr| self.networks.iter().any(|subnet| subnet.contains(ip));
        let can_be_claimed = |ip: &IpAddr| {
            cluster_cidr.get(Family::of(*ip)).is_some_and(|cidr| !cidr.contains(*ip))
                && routes::is_unicast(*ip, self.networks)
                && !self.node_ips.contains(ip)
                && (self.scope == Scope::AllNodes || !is_on_link(*ip))
        };
        let mut nodes = Vec::new();
        let mut claims = Claims::new();
        for node in others {
            let is_encrypted = self.encrypts_to(node);
            if is_encrypted {
                nodes.push(Arc::clone(node));
            }
            // While a cluster switches to the flag or upgrades, pods must keep reaching the API on the other nodes.
            let needs_tunnel = is_encrypted && (self.scope != Scope::AllNodes || accepts_pods_at_node_ip(node));
            let identity = object::annotation(&**node, challenge::ANNOTATION).and_then(Identity::parse);
            for ip in internal_ips(node).filter(can_be_claimed) {
                let may_be_behind_nat = !is_public(ip) && !is_on_link(ip);
                let claim = Claim { node: object::name(&**node).to_owned(), ip };
                claims.insert(claim, Claimant { identity, needs_tunnel, may_be_behind_nat });
            }
        }
        let tunnel_ips = BTreeSet::from_iter(claims.iter().filter(|(_, it)| it.needs_tunnel).map(|(it, _)| it.ip));
        claims.retain(|claim, _| tunnel_ips.contains(&claim.ip));
        Selection { scope: self.scope, nodes, node_ips: verify(claims) }
    }

    /// Returns the route from `local_node`, which is this node, to `other`, if either end requires WireGuard.
    pub fn route_kind(&self, local_node: &Node, other: &Node) -> Option<RouteKind> {
        if (self.scope == Scope::AllNodes) != Identity::of(other).is_some() {
            return Some(RouteKind::Unreachable);
        }
        self.encrypts_to(other).then(|| match (self.scope.identity(local_node), self.scope.identity(other)) {
            (Some(_), Some(other)) => RouteKind::WireGuard { port: other.port },
            (None, _) => RouteKind::NoWireGuard { is_local: true },
            (Some(_), None) => RouteKind::NoWireGuard { is_local: false },
        })
    }

    /// Overrides planned routes where WireGuard applies.
    pub fn reroute<'n>(&self, routes: &mut Routes, local_node: &Node, others: impl Iterator<Item = &'n Node>) {
        for (node, new) in others.filter_map(|node| Some((node, self.route_kind(local_node, node)?))) {
            for pod_cidr in routes::pod_cidrs(node).into_iter().flat_map(Dual::iter) {
                routes.to.entry(pod_cidr).and_modify(|(_, kind)| *kind = new);
            }
        }
    }
}

/// Explains [`RouteKind::NoWireGuard`], with the cure.
pub fn missing_wireguard_message(is_local: bool) -> String {
    let node = if is_local { "this node" } else { "the other node" };
    format!(
        "pod traffic between public addresses must be encrypted, but {node} has no WireGuard: it needs this release, \
         CONFIG_WIREGUARD in its kernel and a free --wireguard-port; to send it unencrypted, give both nodes --vxlan"
    )
}

/// Whether a node with `--wireguard` can serve its node ports to the pods of others. One without a published key
/// cannot. See `api::release_0_3_0`.
fn accepts_pods_at_node_ip(node: &Node) -> bool {
    // The two differ for a moment when the node changes its port.
    object::annotation(node, ANNOTATION).is_some() && published_key(node).is_some()
}

fn internal_ips(node: &Node) -> impl Iterator<Item = IpAddr> {
    [Family::V4, Family::V6].into_iter().filter_map(|family| routes::internal_ip(node, family))
}

/// Hollow (simulated) nodes have no pod network.
fn is_hollow(node: &Node) -> bool {
    object::label(node, HOLLOW_AGENT_LABEL).is_some()
}

fn is_public(ip: IpAddr) -> bool {
    !NON_PUBLIC_RANGES.iter().any(|range| range.contains(ip))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::podnet::wireguard::plan::{FEATURE, KEY_ANNOTATION};

    /// Builds a node from words: its node IPs with their prefix lengths, `+` and another address of its machine, and
    /// `--vxlan`, `--wireguard`, `old` for an agent without the feature, `rolled-back` to one, or `keyless`.
    fn node(number: u8, description: &str) -> (Node, Vec<Cidr>) {
        let words: Vec<&str> = description.split(' ').collect();
        let addresses: Vec<&str> = words.iter().filter(|it| it.contains('/')).map(|it| it.trim_matches('+')).collect();
        let node_ips = words.iter().filter(|it| !it.starts_with('+')).filter_map(|it| Some(it.split_once('/')?.0));
        let identity = Identity { key: [number; 32], port: 51820 }.to_string();
        let is_current = !words.contains(&"old");
        let annotations = [
            (node_addresses::ANNOTATION, addresses.join(","), is_current),
            (vxlan::MODE_ANNOTATION, "always".to_owned(), words.contains(&"--vxlan")),
            (ANNOTATION, identity.clone(), words.contains(&"--wireguard")),
            (KEY_ANNOTATION, identity, is_current && !words.contains(&"keyless")),
        ];
        let annotations: Value =
            annotations.into_iter().filter_map(|(name, value, is_set)| is_set.then_some((name, value))).collect();
        let features = (is_current && !words.contains(&"rolled-back")).then_some([FEATURE]);
        let node_ips: Value = node_ips.map(|ip| json!({"type": "InternalIP", "address": ip})).collect();
        let node = json!({"metadata": {"name": format!("n{number}"), "annotations": annotations},
            "status": {"addresses": node_ips, "declaredFeatures": features}});
        (from_value(node).unwrap(), addresses.iter().map(|it| it.parse().unwrap()).collect())
    }

    fn route_kinds(a: &str, b: &str, scope: Scope) -> [Option<RouteKind>; 2] {
        let (a, b) = (node(1, a), node(2, b));
        [(&a, &b), (&b, &a)]
            .map(|((local, networks), (other, _))| LocalNode::of(local, networks, scope).route_kind(local, other))
    }

    #[test]
    fn both_ends_choose_the_same_route() {
        let encrypted = Some(RouteKind::WireGuard { port: 51820 });
        for (a, b, expected) in [
            ("11.0.0.1/24", "12.0.0.1/24", encrypted),
            ("11.0.0.1/32", "11.0.0.2/32", encrypted),
            ("192.168.1.2/24", "12.0.0.1/24", encrypted),
            ("2a00:1::1/64", "2a00:2::1/64", encrypted),
            ("10.0.1.1/24 2a00:1::1/64", "10.0.2.1/24 2a00:2::1/64", encrypted),
            // Only one of the two has the other on a link.
            ("11.0.0.1/24", "11.0.0.2/32", encrypted),
            ("10.0.0.1/24", "12.0.0.1/24 +10.0.0.2/24", encrypted),
            ("11.0.0.1/24 --vxlan", "12.0.0.1/24", encrypted),
            ("11.0.0.1/24 --vxlan", "12.0.0.1/24 --vxlan", None),
            ("11.0.0.1/24", "11.0.0.2/24", None),
            ("10.0.1.1/24 +11.0.0.1/24", "10.0.2.1/24 +12.0.0.1/24", None),
            ("10.0.1.1/24 2a00:1::1/64", "10.0.2.1/24", None),
            ("100.64.0.1/32", "172.16.0.1/24", None),
            ("192.0.2.1/24 2001:db8::1/64", "203.0.113.1/24 fd00::1/64", None),
            ("198.18.0.1/24", "198.51.100.1/24", None),
            ("10.0.0.1/24 --wireguard", "10.0.0.2/24 --wireguard", encrypted),
            ("10.0.0.1/24 --wireguard", "10.0.0.2/24", Some(RouteKind::Unreachable)),
            ("11.0.0.1/24 --wireguard", "12.0.0.1/24", Some(RouteKind::Unreachable)),
        ] {
            assert_eq!(route_kinds(a, b, Scope::PublicAddresses), [expected; 2], "{a}; {b}");
        }
        assert_eq!(route_kinds("11.0.0.1/24", "12.0.0.1/24", Scope::NoNodes), [None; 2]);
    }

    #[test]
    fn node_without_a_key_gets_no_clear_text() {
        for other in ["12.0.0.1/24 keyless", "12.0.0.1/24 old", "12.0.0.1/24 rolled-back"] {
            let expected = [false, true].map(|is_local| Some(RouteKind::NoWireGuard { is_local }));
            assert_eq!(route_kinds("11.0.0.1/24", other, Scope::PublicAddresses), expected, "{other}");
        }
    }

    #[test]
    fn node_ip_is_claimed_by_all_its_nodes_if_one_needs_the_tunnel() {
        let others = [
            "10.0.0.2/24 --wireguard",
            "10.0.0.2/24 fd00::3/64 --wireguard",
            "10.0.0.1/24 --wireguard",
            "10.244.2.2/24 --wireguard",
            "10.0.0.6/24 --wireguard old",
            "12.0.0.7/24 keyless",
            "10.0.0.8/24 --wireguard rolled-back",
            // An older node without a tunnel reports this address too.
            "10.0.0.6/24 --wireguard",
        ];
        let others: Vec<Arc<Node>> = (2..).zip(others).map(|(number, it)| Arc::new(node(number, it).0)).collect();
        for (own, node_count, expected) in [
            ("10.0.0.1/24 --wireguard", 8, "10.0.0.2 n2, 10.0.0.2 n3, fd00::3 n3 nat, 10.0.0.6 n6 clear, 10.0.0.6 n9"),
            ("10.0.0.1/24", 1, "12.0.0.7 n7"),
            ("10.0.0.1/24 2a00::1/64", 2, "fd00::3 n3 nat, 12.0.0.7 n7"),
            ("10.0.0.1/24 +12.0.0.1/24", 1, ""),
        ] {
            let (local_node, networks) = node(1, own);
            let local = LocalNode::of(&local_node, &networks, Scope::PublicAddresses);
            let mut node_ips = Vec::new();
            let selection = local.select(others.iter().rev(), "10.244.0.0/16,fd01::/56".parse().unwrap(), |claims| {
                for (Claim { node, ip }, claimant) in claims {
                    let clear = if claimant.needs_tunnel { "" } else { " clear" };
                    let nat = if claimant.may_be_behind_nat { " nat" } else { "" };
                    node_ips.push(format!("{ip} {node}{clear}{nat}"));
                }
                NodeIps::default()
            });
            assert_eq!((selection.nodes.len(), node_ips.join(", ").as_str()), (node_count, expected), "{own}");
        }
    }
}
