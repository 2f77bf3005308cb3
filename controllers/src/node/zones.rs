//! Rate-limits the eviction of unhealthy nodes per zone. Many nodes failing at once suggests a network partition, which
//! evictions would make worse.
//!
//! The limits are Kubernetes' defaults. No state is kept: each taint records when it was added.

use std::time::Duration;

use api::well_known::{REGION_LABEL, ZONE_LABEL};
use client::object::{label, name};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;

use super::{condition, eviction_taint};
use crate::framework::pod_util::remaining;

/// The interval between evicting two nodes of a zone.
const EVICTION_INTERVAL: Duration = Duration::from_secs(10);
/// The interval in a large unhealthy zone. In a small one, evictions stop.
const SECONDARY_EVICTION_INTERVAL: Duration = Duration::from_secs(100);
/// A zone with more nodes than this counts as large, and gets [`SECONDARY_EVICTION_INTERVAL`] while it is unhealthy.
const MAX_SMALL_ZONE_NODES: usize = 50;
/// A zone is unhealthy if at least this percentage of its nodes is down, and more than `MAX_DOWN_IN_HEALTHY_ZONE`.
const UNHEALTHY_ZONE_PERCENT: usize = 55;
const MAX_DOWN_IN_HEALTHY_ZONE: usize = 2;
/// Excludes a node from its zone's health.
const EXCLUDE_DISRUPTION_LABEL: &str = "node.kubernetes.io/exclude-disruption";

/// The eviction decision for a node that is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionDecision {
    /// Evict its pods according to their tolerations.
    Now,
    /// Rate-limited for at least this long.
    In(Duration),
    /// Withheld while most of its zone is down.
    ZoneUnhealthy,
    /// All nodes are down: cancel evictions, even those already started.
    ClusterDown,
}

/// A node, and whether it is ready and sends heartbeats.
pub struct Peer<'a> {
    pub node: &'a Node,
    pub is_healthy: bool,
}

/// Decides whether to evict the pods of `node`. `peers` includes `node`.
pub fn decide_eviction(node: &Node, peers: &[Peer<'_>], now: Timestamp) -> EvictionDecision {
    let is_counted = |peer: &&Peer<'_>| label(peer.node, EXCLUDE_DISRUPTION_LABEL).is_none();
    if peers.iter().any(|peer| is_counted(&peer)) && !peers.iter().filter(is_counted).any(|peer| peer.is_healthy) {
        return EvictionDecision::ClusterDown;
    }
    if eviction_taint(node).is_some() {
        return EvictionDecision::Now;
    }
    let node_zone = zone(node);
    let in_zone: Vec<&Peer<'_>> = peers.iter().filter(|peer| zone(peer.node) == node_zone).collect();
    let counted = || in_zone.iter().copied().filter(is_counted);
    let Some(interval) = eviction_interval(counted().count(), counted().filter(|peer| !peer.is_healthy).count()) else {
        return EvictionDecision::ZoneUnhealthy;
    };
    let latest = in_zone.iter().filter_map(|peer| Some(eviction_taint(peer.node)?.time_added.as_ref()?.0)).max();
    let first_delay = latest.and_then(|latest| remaining(latest, interval, now)).unwrap_or_default().min(interval);
    // Order by name, so that concurrent reconciles agree on the next node.
    let is_waiting = |peer: &Peer<'_>| {
        !peer.is_healthy && condition(peer.node, "Ready").is_some() && eviction_taint(peer.node).is_none()
    };
    let ahead = in_zone.iter().filter(|peer| is_waiting(peer) && name(peer.node) < name(node)).count();
    let wait = first_delay + interval * ahead as u32;
    if wait.is_zero() { EvictionDecision::Now } else { EvictionDecision::In(wait) }
}

/// Returns the eviction interval, or `None` if evictions stop. A zone that is entirely down while others work has
/// really failed, so it keeps the normal interval.
fn eviction_interval(nodes: usize, down: usize) -> Option<Duration> {
    match down > MAX_DOWN_IN_HEALTHY_ZONE && down < nodes && down * 100 >= nodes * UNHEALTHY_ZONE_PERCENT {
        true => (nodes > MAX_SMALL_ZONE_NODES).then_some(SECONDARY_EVICTION_INTERVAL),
        false => Some(EVICTION_INTERVAL),
    }
}

/// Nodes without these labels form one zone.
fn zone(node: &Node) -> [Option<&str>; 2] {
    [REGION_LABEL, ZONE_LABEL].map(|key| label(node, key))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{
        node::UNREACHABLE_TAINT,
        testing::{at, time},
    };

    /// Spaces separate zones, and each character is a node: `u` up, `d` down, `x` down and excluded, a digit tainted
    /// that many seconds ago. `D` is the node under test, or `T` if it is already tainted.
    fn decide(cluster: &str) -> EvictionDecision {
        let letters = cluster
            .split(' ')
            .enumerate()
            .flat_map(|(zone, nodes)| nodes.chars().map(move |state_letter| (zone, state_letter)));
        let node = |(index, (zone, letter)): (usize, (usize, char))| {
            let mut labels = json!({"topology.kubernetes.io/zone": zone.to_string()});
            if letter == 'x' {
                labels[EXCLUDE_DISRUPTION_LABEL] = "".into();
            }
            let since = letter.to_digit(10).or((letter == 'T').then_some(0));
            let taint =
                |since| json!({"key": UNREACHABLE_TAINT, "effect": "NoExecute", "timeAdded": time(100 - since)});
            let node = json!({
                "metadata": {"name": format!("n{index:03}"), "labels": labels},
                "spec": {"taints": Vec::from_iter(since.map(i64::from).map(taint))},
                "status": {"conditions": [{"type": "Ready", "status": "Unknown"}]},
            });
            (letter, serde_json::from_value::<Node>(node).expect("a node"))
        };
        let nodes: Vec<_> = letters.enumerate().map(node).collect();
        let peers: Vec<_> = nodes.iter().map(|(letter, node)| Peer { node, is_healthy: *letter == 'u' }).collect();
        decide_eviction(
            &nodes.iter().find(|(letter, _)| letter.is_uppercase()).expect("a node under test").1,
            &peers,
            at(100),
        )
    }

    #[test]
    fn nodes_are_evicted_one_by_one_unless_too_many_are_down() {
        let seconds = |seconds| EvictionDecision::In(Duration::from_secs(seconds));
        let large = format!("{}3D{}", "u".repeat(20), "d".repeat(29));
        for (cluster, expected) in [
            ("uD", EvictionDecision::Now),
            ("uDd", EvictionDecision::Now),
            ("udD", seconds(10)),
            ("u3D", seconds(7)),
            ("uuuu3dD", seconds(17)),
            ("u3 uD", EvictionDecision::Now),
            ("u3T", EvictionDecision::Now),
            ("uuDdd", EvictionDecision::ZoneUnhealthy),
            ("uuTdd", EvictionDecision::Now),
            ("uuDdd uuuuuuuu", EvictionDecision::ZoneUnhealthy),
            ("uuDxx", EvictionDecision::Now),
            ("Dddd u", EvictionDecision::Now),
            (&large, seconds(97)),
            ("D", EvictionDecision::ClusterDown),
            ("Td dd", EvictionDecision::ClusterDown),
        ] {
            assert_eq!(decide(cluster), expected, "{cluster}");
        }
    }
}
