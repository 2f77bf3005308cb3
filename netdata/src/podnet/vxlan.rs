//! Decides which nodes on a shared link use VXLAN instead of direct routes. Pure.
//!
//! A tunnel works only if both ends have it, so both derive the decision from the same annotations of their two Nodes.
//! Either node can ask for the tunnel, and it is used once both have [`MODE_ANNOTATION`]. An agent of an earlier
//! release never sets that annotation, so it keeps its direct routes, and the other nodes keep theirs to it.

use std::{collections::BTreeSet, net::IpAddr};

use api::net::ip_family::Family;
use client::object;
use k8s_openapi::api::core::v1::Node;

use crate::podnet::routes::{self, RouteKind, Routes};

/// `always` if the node asks for tunnels to all nodes (`--vxlan`), and `auto` if it accepts them. Absent while no node
/// asks for one, so that most clusters need no write.
pub const MODE_ANNOTATION: &str = shared::annotations::VXLAN_MODE;
const ALWAYS: &str = "always";
const AUTO: &str = "auto";

/// The comma-separated node IPs to which this node's probes (see `connectivity`) have found the direct route blocked.
pub const PEERS_ANNOTATION: &str = shared::annotations::VXLAN_PEERS;

/// Returns the two annotations of a Node.
pub fn annotations(node: &Node) -> [Option<&str>; 2] {
    [MODE_ANNOTATION, PEERS_ANNOTATION].map(|name| object::annotation(node, name))
}

/// Returns the value of [`MODE_ANNOTATION`] for this node.
pub fn mode<'a>(is_forced: bool, local_node: &'a Node, others: impl Iterator<Item = &'a Node>) -> Option<&'static str> {
    if is_forced {
        return Some(ALWAYS);
    }
    let has_peers = |node: &Node| requested_peers(node).next().is_some();
    let is_needed = has_peers(local_node) || others.into_iter().any(|node| is_always(node) || has_peers(node));
    is_needed.then_some(AUTO)
}

/// Returns whether two nodes use VXLAN in `family`, even if they share a link.
pub fn is_agreed(a: &Node, b: &Node, family: Family) -> bool {
    let asks = |from: &Node, to: &Node| {
        is_always(from) || routes::peer(to, family).is_some_and(|peer| has_requested(from, peer.ip))
    };
    [a, b].into_iter().all(|node| object::annotation(node, MODE_ANNOTATION).is_some()) && (asks(a, b) || asks(b, a))
}

/// Replaces the direct routes for which a tunnel is agreed.
pub fn reroute<'a>(routes: &mut Routes, local_node: &Node, others: impl Iterator<Item = &'a Node>) {
    for node in others {
        for family in [Family::V4, Family::V6].into_iter().filter(|family| is_agreed(local_node, node, *family)) {
            if let Some((_, kind)) = routes::peer(node, family).and_then(|peer| routes.to.get_mut(&peer.pod_cidr)) {
                *kind = RouteKind::Vxlan;
            }
        }
    }
}

/// Returns the node IPs in [`PEERS_ANNOTATION`]. Skips invalid entries.
pub fn requested_peers(node: &Node) -> impl Iterator<Item = IpAddr> {
    let peers = object::annotation(node, PEERS_ANNOTATION).unwrap_or_default();
    peers.split(',').filter_map(|ip| ip.parse().ok())
}

pub fn has_requested(node: &Node, peer: IpAddr) -> bool {
    requested_peers(node).any(|ip| ip == peer)
}

/// Returns the value of [`PEERS_ANNOTATION`].
pub fn format_peers(peers: &BTreeSet<IpAddr>) -> Option<String> {
    (!peers.is_empty()).then(|| peers.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(","))
}

/// Returns whether a node has `--vxlan`.
pub fn is_always(node: &Node) -> bool {
    object::annotation(node, MODE_ANNOTATION) == Some(ALWAYS)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Builds the node at 10.0.0.`number`. An empty value stands for a missing annotation.
    fn node(number: u8, [mode, peers]: [&str; 2]) -> Node {
        let spec = json!({"podCIDR": format!("10.244.{number}.0/24")});
        let status = json!({"addresses": [{"type": "InternalIP", "address": format!("10.0.0.{number}")}]});
        let mut node: Node = serde_json::from_value(json!({"spec": spec, "status": status})).unwrap();
        let present = [(MODE_ANNOTATION, mode), (PEERS_ANNOTATION, peers)].into_iter().filter(|(_, it)| !it.is_empty());
        node.metadata.annotations = Some(present.map(|(name, value)| (name.to_owned(), value.to_owned())).collect());
        node
    }

    #[test]
    fn both_ends_choose_the_same_route() {
        let unannotated = ["", ""];
        for (a, b, expected) in [
            (["auto", ""], ["auto", ""], RouteKind::Direct),
            (["always", ""], ["auto", ""], RouteKind::Vxlan),
            (["auto", "nonsense,10.0.0.2"], ["auto", ""], RouteKind::Vxlan),
            (["auto", "10.0.0.3"], ["auto", "10.0.0.3"], RouteKind::Direct),
            (["always", ""], unannotated, RouteKind::Direct),
            (["auto", "10.0.0.2"], unannotated, RouteKind::Direct),
        ] {
            let nodes = [node(1, a), node(2, b)];
            for (local, other) in [(&nodes[0], &nodes[1]), (&nodes[1], &nodes[0])] {
                let [local_peer, peer] = [local, other].map(|node| routes::peer(node, Family::V4).unwrap());
                let mut routes = routes::plan(&[peer], local_peer.ip, &["10.0.0.0/24".parse().unwrap()]);
                reroute(&mut routes, local, [other].into_iter());
                assert_eq!(routes.to.values().map(|(_, kind)| *kind).collect::<Vec<_>>(), [expected], "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn mode_is_published_only_while_a_node_asks_for_a_tunnel() {
        for (is_forced, local, other, expected) in [
            (false, ["", ""], ["", ""], None),
            (true, ["", ""], ["", ""], Some("always")),
            (false, ["", ""], ["always", ""], Some("auto")),
            (false, ["", "10.0.0.2"], ["", ""], Some("auto")),
            (false, ["", ""], ["", "10.0.0.1"], Some("auto")),
            (false, ["always", ""], ["auto", ""], None),
        ] {
            assert_eq!(
                mode(is_forced, &node(1, local), [&node(2, other)].into_iter()),
                expected,
                "{local:?} {other:?}"
            );
        }
    }
}
