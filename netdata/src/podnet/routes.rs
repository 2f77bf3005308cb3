//! Plans routes to other nodes' pods, per IP family: direct (host-gw) on a shared subnet, and VXLAN otherwise.
//! `vxlan::reroute` makes the exceptions. Pure.

use api::net::{cidr::Cidr, ip_family::Family};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use k8s_openapi::api::core::v1::Node;
pub use shared::pod_network::pod_cidrs;

use crate::podnet::links::mac_of;

/// Another node's IP and podCIDR in one family.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    pub ip: IpAddr,
    /// The podCIDR.
    pub pod_cidr: Cidr,
}

/// How packets get to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouteKind {
    Direct,
    Vxlan,
    /// Encrypted, to the node's port. Only `wireguard::selection` sets this and the following, for diagnostics: they
    /// need no per-node route.
    WireGuard {
        port: u16,
    },
    /// Only one of the two nodes has `--wireguard`.
    Unreachable,
    /// The traffic must be encrypted, but this node, or else the other, has published no key.
    NoWireGuard {
        is_local: bool,
    },
}

/// The route to each other node's pods.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    /// The node IP and route kind, by podCIDR.
    pub to: BTreeMap<Cidr, (IpAddr, RouteKind)>,
}

/// One kernel change. A tunnel is the VXLAN device's neighbor and FDB entries for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    AddTunnel(IpAddr),
    AddRoute { pod_cidr: Cidr, node: IpAddr, kind: RouteKind },
    RemoveRoute { pod_cidr: Cidr, node: IpAddr, kind: RouteKind },
    RemoveTunnel(IpAddr),
}

impl Routes {
    /// The nodes that are reached by VXLAN.
    pub fn tunnels(&self) -> BTreeSet<IpAddr> {
        self.to.values().filter(|(_, kind)| *kind == RouteKind::Vxlan).map(|(node, _)| *node).collect()
    }

    /// Returns the steps from `old` to `new`. A changed route is replaced, so it is never missing.
    pub fn diff(old: &Routes, new: &Routes) -> Vec<Step> {
        let changed = |a: &Routes, b: &Routes| -> Vec<(Cidr, (IpAddr, RouteKind))> {
            a.to.iter()
                .filter(|(pod_cidr, to)| b.to.get(pod_cidr) != Some(to))
                .map(|(pod_cidr, to)| (*pod_cidr, *to))
                .collect()
        };
        let (old_tunnels, new_tunnels) = (old.tunnels(), new.tunnels());
        let mut steps: Vec<Step> = new_tunnels.difference(&old_tunnels).copied().map(Step::AddTunnel).collect();
        steps.extend(changed(new, old).into_iter().map(|(pod_cidr, (node, kind))| Step::AddRoute {
            pod_cidr,
            node,
            kind,
        }));
        let removed = changed(old, new).into_iter().filter(|(pod_cidr, _)| !new.to.contains_key(pod_cidr));
        steps.extend(removed.map(|(pod_cidr, (node, kind))| Step::RemoveRoute { pod_cidr, node, kind }));
        steps.extend(old_tunnels.difference(&new_tunnels).copied().map(Step::RemoveTunnel));
        steps
    }
}

/// Plans this node's routes. `local_networks` are its directly connected networks.
///
/// A tunnel's MAC address is a hash of an IPv6 address, so a node could report one with the MAC of another. The earlier
/// of two such peers is routed.
pub fn plan(peers: &[Peer], node_ip: IpAddr, local_networks: &[Cidr]) -> Routes {
    let mut routes = Routes::default();
    let mut ip_by_mac = BTreeMap::new();
    // A peer with this node's IP is this node, possibly under an old name.
    for peer in peers.iter().filter(|peer| peer.ip != node_ip && is_unicast(peer.ip, local_networks)) {
        if *ip_by_mac.entry(mac_of(peer.ip)).or_insert(peer.ip) != peer.ip {
            continue;
        }
        let on_link = local_networks.iter().any(|subnet| subnet.contains(peer.ip));
        routes.to.insert(peer.pod_cidr, (peer.ip, if on_link { RouteKind::Direct } else { RouteKind::Vxlan }));
    }
    routes
}

/// Returns whether an address can be that of another machine.
pub(crate) fn is_unicast(ip: IpAddr, local_networks: &[Cidr]) -> bool {
    /// A longer IPv4 prefix has no broadcast address (RFC 3021).
    const MAX_BROADCAST_PREFIX: u8 = 30;
    let is_broadcast = |subnet: &Cidr| ip.is_ipv4() && subnet.prefix() <= MAX_BROADCAST_PREFIX && subnet.last() == ip;
    !ip.is_unspecified() && !ip.is_loopback() && !ip.is_multicast() && !local_networks.iter().any(is_broadcast)
}

/// Returns a Node's IP and podCIDR in `family`, once it has both.
pub fn peer(node: &Node, family: Family) -> Option<Peer> {
    Some(Peer { ip: internal_ip(node, family)?, pod_cidr: pod_cidrs(node)?.get(family)? })
}

pub(crate) fn internal_ip(node: &Node, family: Family) -> Option<IpAddr> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    let internal = addresses.iter().filter(|address| address.type_ == "InternalIP");
    internal.filter_map(|address| address.address.parse().ok()).find(|ip| Family::of(*ip) == family)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidr(text: &str) -> Cidr {
        text.parse().unwrap()
    }

    fn peer_at(ip: [u8; 4], pod_cidr: &str) -> Peer {
        Peer { ip: ip.into(), pod_cidr: cidr(pod_cidr) }
    }

    #[test]
    fn routes_directly_on_link_and_by_vxlan_otherwise() {
        let local_ip = IpAddr::from([192, 168, 1, 1]);
        let peers = [
            peer_at([192, 168, 1, 1], "10.244.0.0/24"),
            peer_at([192, 168, 1, 2], "10.244.1.0/24"),
            peer_at([192, 168, 2, 3], "10.244.2.0/24"),
        ];
        let routes = plan(&peers, local_ip, &[cidr("192.168.1.0/24")]);
        let expected = [
            (cidr("10.244.1.0/24"), ([192, 168, 1, 2].into(), RouteKind::Direct)),
            (cidr("10.244.2.0/24"), ([192, 168, 2, 3].into(), RouteKind::Vxlan)),
        ];
        assert_eq!(routes.to, BTreeMap::from(expected));
        assert_eq!(routes.tunnels(), BTreeSet::from([[192, 168, 2, 3].into()]));
        assert_eq!(plan(&peers[..1], local_ip, &[]), Routes::default());
    }

    #[test]
    fn diff_touches_only_changed_nodes() {
        let local_ip = IpAddr::from([192, 168, 1, 1]);
        let subnets = [cidr("192.168.1.0/24")];
        let old = plan(
            &[peer_at([192, 168, 1, 2], "10.244.1.0/24"), peer_at([10, 9, 9, 9], "10.244.2.0/24")],
            local_ip,
            &subnets,
        );
        let new = plan(
            &[peer_at([192, 168, 1, 3], "10.244.1.0/24"), peer_at([10, 9, 9, 9], "10.244.2.0/24")],
            local_ip,
            &subnets,
        );
        assert_eq!(Routes::diff(&old, &old), []);
        let (pod_cidr, kind) = (cidr("10.244.1.0/24"), RouteKind::Direct);
        let steps = [Step::AddRoute { pod_cidr, node: [192, 168, 1, 3].into(), kind }];
        assert_eq!(Routes::diff(&old, &new), steps);
        let (pod_cidr, kind, node) = (cidr("10.244.2.0/24"), RouteKind::Vxlan, [10, 9, 9, 9].into());
        let remaining = Routes { to: BTreeMap::from([(cidr("10.244.1.0/24"), old.to[&cidr("10.244.1.0/24")])]) };
        let removal_steps = [Step::RemoveRoute { pod_cidr, node, kind }, Step::RemoveTunnel(node)];
        assert_eq!(Routes::diff(&old, &remaining), removal_steps);
        assert_eq!(Routes::diff(&remaining, &old), [Step::AddTunnel(node), Step::AddRoute { pod_cidr, node, kind }]);
    }

    #[test]
    fn peer_requires_pod_cidr_and_internal_ip() {
        let node = |json: serde_json::Value| -> Node { serde_json::from_value(json).unwrap() };
        let spec = serde_json::json!({"podCIDR": "10.244.1.0/24"});
        let status = serde_json::json!({"addresses": [
            {"type": "Hostname", "address": "a"}, {"type": "InternalIP", "address": "192.168.1.2"}]});
        let complete = node(serde_json::json!({"spec": spec, "status": status}));
        assert_eq!(peer(&complete, Family::V4), Some(peer_at([192, 168, 1, 2], "10.244.1.0/24")));
        assert_eq!(peer(&complete, Family::V6), None);
        assert_eq!(peer(&node(serde_json::json!({"spec": spec})), Family::V4), None);
        assert_eq!(peer(&node(serde_json::json!({"spec": {}, "status": status})), Family::V4), None);
        let spec = serde_json::json!({"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24", "fd00:1::/64"]});
        let status = serde_json::json!({"addresses": [{"type": "InternalIP", "address": "192.168.1.2"},
            {"type": "InternalIP", "address": "fd00::2"}]});
        let dual_stack = node(serde_json::json!({"spec": spec, "status": status}));
        assert_eq!(peer(&dual_stack, Family::V4), Some(peer_at([192, 168, 1, 2], "10.244.1.0/24")));
        let expected = Peer { ip: "fd00::2".parse().unwrap(), pod_cidr: cidr("fd00:1::/64") };
        assert_eq!(peer(&dual_stack, Family::V6), Some(expected));
    }

    #[test]
    fn address_that_no_machine_can_have_gets_no_route() {
        let honest = peer_at([192, 168, 1, 2], "10.244.2.0/24");
        let routes = |peers: &[Peer]| plan(peers, [192, 168, 1, 1].into(), &[cidr("192.168.1.0/24")]);
        for ip in [[0, 0, 0, 0], [127, 0, 0, 1], [224, 0, 0, 1], [192, 168, 1, 255]] {
            let peers = [peer_at(ip, "10.244.1.0/24"), honest.clone()];
            assert_eq!(routes(&peers), routes(&peers[1..]), "{ip:?}");
        }
    }
}
