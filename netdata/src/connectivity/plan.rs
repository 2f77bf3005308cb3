//! Pod connectivity self-test: selects the nodes to probe, and turns results into events and route changes. Pure.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    net::IpAddr,
    time::Duration,
};

use api::{
    conditions::is_node_ready,
    net::{
        cidr::Cidr,
        ip_family::{Family, HasIpFamily},
    },
    util::hollow::HOLLOW_AGENT_LABEL,
};
use client::{events::EventNote, object};
use k8s_openapi::api::core::v1::Node;

use crate::podnet::{
    ipam, route_sync,
    routes::{self, Peer, RouteKind},
    vxlan,
    wireguard::{
        self,
        selection::{LocalNode, Scope, missing_wireguard_message},
    },
};

/// Each node probes a different subset of this size, so each is probed about equally often.
const MAX_PEERS: usize = 16;

/// Exponential backoff after a failed probe. A reachable peer is probed at the longest interval.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
pub const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// After this many consecutive failures (11 s or more), a running peer has had time to install its return route.
const FAILURE_THRESHOLD: u32 = 4;
/// The threshold for a peer whose agent does not respond either. After this many failures (2 min), a peer that is
/// merely down would be NotReady and no longer probed, so it causes no event.
const UNRESPONSIVE_PEER_THRESHOLD: u32 = 8;

/// Events expire after an hour, so a lasting failure is reported again after this many probes.
const FAILURES_PER_EVENT: u32 = 40;

/// Each time that VXLAN has failed too, the number of failed probes before the next switch to VXLAN is multiplied by
/// this. The direct route may carry pod traffic and drop only the probes, and then each switch interrupts it.
const FALLBACK_RETRY_FACTOR: u32 = 3;

/// A change to the peers for which this node asks for VXLAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// The direct route is blocked, so ask the peer for a tunnel.
    Request,
    /// The tunnel does not work either, so return to the direct route.
    Withdraw,
    /// The direct route works, so a pending request is obsolete. A stopped peer never accepts one.
    Cancel,
}

/// Another node's pod CIDR in one IP family, and the route to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub node: String,
    pub peer: Peer,
    pub route: RouteKind,
    /// This node.
    pub local: Peer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    Reached,
    /// Small packets arrive, but packets of this size do not.
    TooLarge(u32),
    /// No packets arrive, although the peer's agent responds on its node IP.
    Blocked,
    /// The peer's agent does not respond either.
    Unresponsive,
    /// A policy rule of this node sends the packets to the routing table with this number.
    Diverted(u32),
}

/// Returns whether a node takes part in the self-test: it must be Ready and not hollow (simulated). Other nodes may
/// have no routes.
pub fn is_eligible(node: &Node) -> bool {
    object::label(node, HOLLOW_AGENT_LABEL).is_none() && is_node_ready(node)
}

/// Selects the peers to probe. `local_networks` are this node's directly connected networks.
pub fn targets<'a>(
    local_node: &Node,
    nodes: impl Iterator<Item = &'a Node>,
    local_networks: &[Cidr],
    cluster_scope: Scope,
) -> Vec<Target> {
    let encryption = LocalNode::of(local_node, local_networks, cluster_scope);
    let name = object::name(local_node);
    let mut peers: Vec<&Node> = nodes.filter(|node| is_eligible(local_node) && is_eligible(node)).collect();
    peers.retain(|node| object::name(*node) != name);
    // Rendezvous hashing: adding or removing a node changes at most one selection.
    peers.sort_by_cached_key(|node| BuildHasherDefault::<DefaultHasher>::new().hash_one((name, object::name(*node))));
    let target = |node: &Node, family| {
        let wireguard_route = encryption.route_kind(local_node, node);
        // One WireGuard session carries both IP families, so probe only the primary one.
        if wireguard_route.is_some() && routes::pod_cidrs(local_node)?.first().family() != family {
            return None;
        }
        let (local, peer) = (routes::peer(local_node, family)?, routes::peer(node, family)?);
        let (_, route) = *routes::plan(std::slice::from_ref(&peer), local.ip, local_networks).to.get(&peer.pod_cidr)?;
        let route = if vxlan::is_agreed(local_node, node, family) { RouteKind::Vxlan } else { route };
        Some(Target { node: object::name(node).to_owned(), peer, route: wireguard_route.unwrap_or(route), local })
    };
    // Once a direct route has failed anywhere in the cluster, others are likely to, so all of them are probed.
    let is_fallback_in_use = object::annotation(local_node, vxlan::MODE_ANNOTATION).is_some();
    let may_need_fallback = |it: &Target| it.route == RouteKind::Direct || vxlan::has_requested(local_node, it.peer.ip);
    let mut targets = Vec::new();
    for (rank, node) in peers.into_iter().take(if is_fallback_in_use { usize::MAX } else { MAX_PEERS }).enumerate() {
        let candidates = [Family::V4, Family::V6].into_iter().filter_map(|family| target(node, family));
        targets.extend(candidates.filter(|it| rank < MAX_PEERS || may_need_fallback(it)));
    }
    targets
}

/// Returns the delay before the next probe after `failures` consecutive failures.
pub fn backoff(failures: u32) -> Duration {
    INITIAL_BACKOFF.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(MAX_BACKOFF)
}

impl Target {
    /// Returns the largest packet size on this route for a link with the given MTU.
    pub fn max_packet_bytes(&self, mtu: u32) -> u32 {
        match self.route {
            RouteKind::Direct | RouteKind::Unreachable | RouteKind::NoWireGuard { .. } => mtu,
            RouteKind::WireGuard { .. } => mtu.saturating_sub(wireguard::plan::overhead(Family::of(self.peer.ip))),
            RouteKind::Vxlan => mtu.saturating_sub(route_sync::overhead(Family::of(self.peer.ip))),
        }
    }

    /// Returns the event to record, if the result differs from `reported`, the last one that caused an event. A failure
    /// is reported only once `failures`, the number of consecutive failed probes, reaches its threshold.
    pub fn event(&self, result: ProbeResult, failures: u32, reported: ProbeResult) -> Option<EventNote> {
        let (Target { node, peer, route, local }, port) = (self, route_sync::VXLAN_PORT);
        let (subject, between) =
            (format!("pods on node {node} ({})", peer.ip), format!("between {} and {}", local.ip, peer.ip));
        let blocked = match route {
            RouteKind::Vxlan => format!("UDP port {port} {between} is blocked"),
            RouteKind::WireGuard { port } => format!("UDP port {port} {between} is blocked"),
            RouteKind::Unreachable => "only one of the two nodes has --wireguard".to_owned(),
            RouteKind::NoWireGuard { is_local } => missing_wireguard_message(*is_local),
            RouteKind::Direct => format!(
                "packets from {} to {} or back are dropped {between}, by a firewall or a source/destination check; \
                 trying VXLAN, which needs UDP port {port}",
                local.pod_cidr, peer.pod_cidr
            ),
        };
        let unreachable =
            |reason: String| EventNote::warning("PodNetworkUnreachable", format!("{subject} are unreachable{reason}"));
        let (threshold, note) = match result {
            ProbeResult::Reached => {
                (0, EventNote::normal("PodNetworkReachable", format!("{subject} are reachable again")))
            }
            ProbeResult::TooLarge(size) => (
                FAILURE_THRESHOLD,
                unreachable(format!(
                    " for packets of {size} bytes: set the MTU of both nodes' interfaces to that of the path {between}"
                )),
            ),
            ProbeResult::Blocked => (FAILURE_THRESHOLD, unreachable(format!(": {blocked}"))),
            ProbeResult::Diverted(table) => (
                FAILURE_THRESHOLD,
                unreachable(format!(
                    ": a policy rule, as of a VPN, sends packets for {} to routing table {table}; see `ip rule`",
                    peer.pod_cidr
                )),
            ),
            ProbeResult::Unresponsive => (
                UNRESPONSIVE_PEER_THRESHOLD,
                unreachable(format!(", and so is its agent: the node is down, or {blocked}")),
            ),
        };
        let is_repeat_due = failures > 0 && failures.is_multiple_of(FAILURES_PER_EVENT);
        ((result != reported || is_repeat_due) && failures >= threshold).then_some(note)
    }

    /// Decides on VXLAN after `failures` consecutive failed probes of this route. `withdrawals` is how often VXLAN to
    /// this peer has failed too.
    pub fn fallback(&self, result: ProbeResult, failures: u32, withdrawals: u32) -> Option<Fallback> {
        let threshold = match result {
            ProbeResult::Reached => return (self.route == RouteKind::Direct).then_some(Fallback::Cancel),
            ProbeResult::TooLarge(_) | ProbeResult::Diverted(_) => return None,
            ProbeResult::Blocked => FAILURE_THRESHOLD,
            ProbeResult::Unresponsive => UNRESPONSIVE_PEER_THRESHOLD,
        };
        match self.route {
            RouteKind::Direct => {
                let threshold = threshold.saturating_mul(FALLBACK_RETRY_FACTOR.saturating_pow(withdrawals));
                (failures >= threshold).then_some(Fallback::Request)
            }
            RouteKind::Vxlan => (failures >= threshold).then_some(Fallback::Withdraw),
            RouteKind::WireGuard { .. } | RouteKind::Unreachable | RouteKind::NoWireGuard { .. } => None,
        }
    }

    /// Returns the peer's gateway address in its pod CIDR.
    pub fn gateway(&self) -> IpAddr {
        ipam::gateways(self.peer.pod_cidr.into()).first()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(name: &str, ip: &str, ready: &str) -> Node {
        let pod_cidr = format!("10.244.{}.0/24", ip.rsplit('.').next().unwrap());
        let status = json!({"addresses": [{"type": "InternalIP", "address": ip}], "conditions": [{"type": "Ready", "status": ready}]});
        serde_json::from_value(json!({"metadata": {"name": name}, "spec": {"podCIDR": pod_cidr}, "status": status}))
            .unwrap()
    }

    fn targets_of_a() -> Vec<Target> {
        let mut hollow = node("hollow-0.h", "10.0.0.9", "True");
        hollow.metadata.labels = Some([(HOLLOW_AGENT_LABEL.to_owned(), "h".to_owned())].into());
        let real = [
            ("a", "10.0.0.2", "True"),
            ("b", "10.0.0.3", "True"),
            ("c", "10.0.1.4", "True"),
            ("d", "10.0.0.5", "False"),
        ];
        let nodes: Vec<Node> = real.iter().map(|(name, ip, ready)| node(name, ip, ready)).chain([hollow]).collect();
        assert_eq!(
            targets(&nodes[3], nodes.iter(), &[], Scope::PublicAddresses),
            [],
            "a node that is not Ready has no targets"
        );
        let mut all_targets =
            targets(&nodes[0], nodes.iter(), &["10.0.0.0/24".parse().unwrap()], Scope::PublicAddresses);
        all_targets.sort();
        all_targets
    }

    #[test]
    fn probes_only_ready_real_nodes() {
        let describe =
            |it: &Target| format!("{} {} {:?} {}", it.node, it.gateway(), it.route, it.max_packet_bytes(1500));
        assert_eq!(
            targets_of_a().iter().map(describe).collect::<Vec<_>>(),
            ["b 10.244.3.1 Direct 1500", "c 10.244.4.1 Vxlan 1450"]
        );
    }

    #[test]
    fn wireguard_event_names_port_or_missing_flag() {
        let mut nodes =
            [("a", "10.0.0.2"), ("b", "10.0.0.3"), ("c", "10.0.0.4")].map(|(name, ip)| node(name, ip, "True"));
        for (node, key) in nodes.iter_mut().zip([1, 2]) {
            let identity = wireguard::plan::Identity { key: [key; 32], port: 51821 };
            node.metadata.annotations = Some([(wireguard::plan::ANNOTATION.to_owned(), identity.to_string())].into());
        }
        let mut all_targets = targets(&nodes[0], nodes.iter(), &[], Scope::PublicAddresses);
        all_targets.sort();
        let message =
            |it: &Target| it.event(ProbeResult::Blocked, FAILURE_THRESHOLD, ProbeResult::Reached).unwrap().message;
        let expected = [
            "pods on node b (10.0.0.3) are unreachable: UDP port 51821 between 10.0.0.2 and 10.0.0.3 is blocked",
            "pods on node c (10.0.0.4) are unreachable: only one of the two nodes has --wireguard",
        ];
        assert_eq!(all_targets.iter().map(message).collect::<Vec<_>>(), expected);
        assert_eq!(all_targets[0].max_packet_bytes(1500), 1440);
    }

    #[test]
    fn missing_wireguard_is_reported_and_causes_no_fallback() {
        let nodes = [("a", "11.0.0.2"), ("b", "12.0.0.3")].map(|(name, ip)| node(name, ip, "True"));
        let target = targets(&nodes[0], nodes.iter(), &[], Scope::PublicAddresses).remove(0);
        let message = target.event(ProbeResult::Blocked, FAILURE_THRESHOLD, ProbeResult::Reached).unwrap().message;
        assert!(message.contains("this node has no WireGuard") && message.contains("CONFIG_WIREGUARD"), "{message}");
        assert_eq!(target.fallback(ProbeResult::Blocked, u32::MAX, 0), None);
    }

    #[test]
    fn probes_are_spread_evenly() {
        let nodes: Vec<Node> = (0..250).map(|n| node(&format!("node-{n}"), &format!("10.0.0.{n}"), "True")).collect();
        let mut probed = std::collections::BTreeMap::<String, usize>::new();
        for local in &nodes {
            let all_targets = targets(local, nodes.iter(), &[], Scope::PublicAddresses);
            assert_eq!(all_targets.len(), MAX_PEERS);
            all_targets.into_iter().for_each(|target| *probed.entry(target.node).or_default() += 1);
        }
        assert!(probed.len() == nodes.len() && probed.values().all(|count| *count <= 3 * MAX_PEERS), "{probed:?}");
    }

    #[test]
    fn all_direct_routes_are_probed_once_one_has_failed() {
        let mut nodes: Vec<Node> =
            (0..40).map(|n| node(&format!("node-{n}"), &format!("10.0.0.{n}"), "True")).collect();
        let subnets = ["10.0.0.0/24".parse().unwrap()];
        assert_eq!(targets(&nodes[0], nodes.iter(), &subnets, Scope::PublicAddresses).len(), MAX_PEERS);
        nodes[0].metadata.annotations = Some([(vxlan::MODE_ANNOTATION.to_owned(), "auto".to_owned())].into());
        assert_eq!(targets(&nodes[0], nodes.iter(), &subnets, Scope::PublicAddresses).len(), 39);
        assert_eq!(targets(&nodes[0], nodes.iter(), &[], Scope::PublicAddresses).len(), MAX_PEERS);
    }

    #[test]
    fn blocked_direct_route_falls_back_with_backoff() {
        let [direct, tunneled] = &targets_of_a()[..] else { panic!("two targets") };
        for (target, result, failures, withdrawals, expected) in [
            (direct, ProbeResult::Reached, 0, 0, Some(Fallback::Cancel)),
            (direct, ProbeResult::Blocked, 3, 0, None),
            (direct, ProbeResult::Blocked, 4, 0, Some(Fallback::Request)),
            (direct, ProbeResult::Unresponsive, 7, 0, None),
            (direct, ProbeResult::Unresponsive, 8, 0, Some(Fallback::Request)),
            (direct, ProbeResult::TooLarge(1500), 9, 0, None),
            (direct, ProbeResult::Blocked, 11, 1, None),
            (direct, ProbeResult::Blocked, 12, 1, Some(Fallback::Request)),
            (direct, ProbeResult::Blocked, 1000, u32::MAX, None),
            (tunneled, ProbeResult::Reached, 0, 0, None),
            (tunneled, ProbeResult::Blocked, 3, 0, None),
            (tunneled, ProbeResult::Blocked, 4, 2, Some(Fallback::Withdraw)),
        ] {
            assert_eq!(target.fallback(result, failures, withdrawals), expected, "{result:?} {failures} {withdrawals}");
        }
    }

    #[test]
    fn persistent_result_is_reported_once() {
        let [direct, tunneled] = &targets_of_a()[..] else { panic!("two targets") };
        let port = "UDP port 8472 between 10.0.0.2 and 10.0.1.4 is blocked";
        let warning = |text: String| Some(EventNote::warning("PodNetworkUnreachable", format!("pods on node {text}")));
        let dropped = "b (10.0.0.3) are unreachable: packets from 10.244.2.0/24 to 10.244.3.0/24 or back are dropped between \
            10.0.0.2 and 10.0.0.3, by a firewall or a source/destination check; trying VXLAN, which needs \
            UDP port 8472";
        let large = "c (10.0.1.4) are unreachable for packets of 1450 bytes: set the MTU of both nodes' interfaces to that of \
            the path between 10.0.0.2 and 10.0.1.4";
        let recovered = EventNote::normal("PodNetworkReachable", "pods on node c (10.0.1.4) are reachable again");
        for (target, result, failures, reported, expected) in [
            (tunneled, ProbeResult::Reached, 0, ProbeResult::Reached, None),
            (tunneled, ProbeResult::Blocked, 3, ProbeResult::Reached, None),
            (
                tunneled,
                ProbeResult::Blocked,
                4,
                ProbeResult::Reached,
                warning(format!("c (10.0.1.4) are unreachable: {port}")),
            ),
            (tunneled, ProbeResult::Blocked, 5, ProbeResult::Blocked, None),
            (direct, ProbeResult::Blocked, 4, ProbeResult::Reached, warning(dropped.to_owned())),
            (tunneled, ProbeResult::TooLarge(1450), 5, ProbeResult::Blocked, warning(large.to_owned())),
            (tunneled, ProbeResult::Unresponsive, 7, ProbeResult::Reached, None),
            (
                tunneled,
                ProbeResult::Unresponsive,
                8,
                ProbeResult::Reached,
                warning(format!("c (10.0.1.4) are unreachable, and so is its agent: the node is down, or {port}")),
            ),
            (tunneled, ProbeResult::Reached, 0, ProbeResult::Unresponsive, Some(recovered)),
        ] {
            assert_eq!(target.event(result, failures, reported), expected, "{result:?} {failures} {reported:?}");
        }
        assert_eq!([1, 2, 6, 7, u32::MAX].map(|failures| backoff(failures).as_secs()), [1, 2, 32, 60, 60]);
    }
}
