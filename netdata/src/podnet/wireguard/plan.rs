//! Derives WireGuard peers from Nodes, diffs them against the kernel, and generates the rules that keep pod traffic on
//! the interface. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
};

use api::{
    net::{
        cidr::Cidr,
        ip_family::{Dual, Family, HasIpFamily},
    },
    util::hollow::HOLLOW_AGENT_LABEL,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use client::object;
use k8s_openapi::api::core::v1::Node;

use crate::{
    names::Names,
    nft::batch::keyword,
    podnet::routes::{self, RouteKind, Routes},
};

/// The annotation of a Node that uses WireGuard: its [`Identity`].
pub const ANNOTATION: &str = shared::agent_ports::WIREGUARD_ANNOTATION;

/// A public key.
pub type Key = [u8; 32];

/// A node's public key and port, formatted as `KEY:PORT` with the key in base64.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub key: Key,
    pub port: u16,
}

impl Identity {
    /// Returns `None` if the annotation is missing or invalid.
    pub fn of(node: &Node) -> Option<Identity> {
        let (key, port) = object::annotation(node, ANNOTATION)?.split_once(':')?;
        let key = STANDARD.decode(key).ok()?.try_into().ok()?;
        Some(Identity { key, port: port.parse().ok().filter(|port| *port != 0)? })
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", STANDARD.encode(self.key), self.port)
    }
}

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The address from its Node. The kernel learns the actual one if the peer is behind NAT.
    pub endpoint: SocketAddr,
    /// Its allowed IPs.
    pub pod_cidrs: BTreeSet<Cidr>,
}

/// The desired peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub peers: BTreeMap<Key, Peer>,
    /// Nodes with a podCIDR but no key. Pod traffic to and from them is blocked.
    pub keyless_nodes: BTreeSet<String>,
}

/// One peer change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Adds or updates a peer without interrupting its session. A `None` endpoint keeps the current one.
    Set {
        key: Key,
        endpoint: Option<SocketAddr>,
        pod_cidrs: Vec<Cidr>,
    },
    Remove(Key),
}

/// Plans the peers of the node with key `own_key`, using node IPs of `family`.
///
/// Nodes that publish the same key become one peer, so copying a key cannot displace its owner: the holder of the
/// private key receives the packets for both, and its traffic updates the endpoint.
pub fn plan<'a>(own_key: &Key, others: impl Iterator<Item = &'a Node>, family: Family) -> Plan {
    // Hollow (simulated) nodes have no pod network.
    let mut others: Vec<&Node> = others.filter(|node| object::label(*node, HOLLOW_AGENT_LABEL).is_none()).collect();
    // The older of two such nodes gives the first endpoint: a name is the newcomer's choice.
    others
        .sort_by_key(|node| (node.metadata.creation_timestamp.as_ref().map(|created| created.0), object::name(*node)));
    let mut plan = Plan::default();
    for node in others {
        let (Some(peer), Some(pod_cidrs)) = (routes::peer(node, family), routes::pod_cidrs(node)) else { continue };
        let Some(Identity { key, port }) = Identity::of(node).filter(|identity| identity.key != *own_key) else {
            plan.keyless_nodes.insert(object::name(node).to_owned());
            continue;
        };
        let new = Peer { endpoint: SocketAddr::new(peer.ip, port), pod_cidrs: BTreeSet::new() };
        plan.peers.entry(key).or_insert(new).pod_cidrs.extend(pod_cidrs.iter());
    }
    plan
}

impl Plan {
    pub fn endpoints(&self) -> Vec<(Key, SocketAddr)> {
        self.peers.iter().map(|(key, peer)| (*key, peer.endpoint)).collect()
    }

    /// Returns the steps from the kernel's peers to this plan. `configured` holds the endpoints that were last set. An
    /// existing peer's endpoint is set again only if the planned one has changed since then, because the kernel may
    /// have learned a more accurate one.
    pub fn steps(&self, current: &BTreeMap<Key, BTreeSet<Cidr>>, configured: &[(Key, SocketAddr)]) -> Vec<Step> {
        let configured: BTreeSet<&(Key, SocketAddr)> = configured.iter().collect();
        let set = self.peers.iter().filter_map(|(key, peer)| {
            let endpoint_unchanged = current.contains_key(key) && configured.contains(&(*key, peer.endpoint));
            let (endpoint, pod_cidrs) =
                ((!endpoint_unchanged).then_some(peer.endpoint), peer.pod_cidrs.iter().copied().collect());
            (!endpoint_unchanged || current.get(key) != Some(&peer.pod_cidrs)).then_some(Step::Set {
                key: *key,
                endpoint,
                pod_cidrs,
            })
        });
        let removed = current.keys().filter(|key| !self.peers.contains_key(*key));
        set.chain(removed.copied().map(Step::Remove)).collect()
    }
}

/// Returns the route between two nodes, if either uses WireGuard.
pub fn route_kind(local_node: &Node, other: &Node) -> Option<RouteKind> {
    match (Identity::of(local_node), Identity::of(other)) {
        (None, None) => None,
        (Some(_), Some(other)) => Some(RouteKind::WireGuard { port: other.port }),
        (Some(_), None) | (None, Some(_)) => Some(RouteKind::Unreachable),
    }
}

/// Overrides planned routes where WireGuard applies.
pub fn reroute<'a>(routes: &mut Routes, local_node: &Node, others: impl Iterator<Item = &'a Node>) {
    for (node, new) in others.filter_map(|node| Some((node, route_kind(local_node, node)?))) {
        for pod_cidr in routes::pod_cidrs(node).into_iter().flat_map(Dual::iter) {
            routes.to.entry(pod_cidr).and_modify(|(_, kind)| *kind = new);
        }
    }
}

/// Returns the WireGuard overhead: outer IP, UDP and WireGuard headers, and the authentication tag.
pub fn overhead(family: Family) -> u32 {
    match family {
        Family::V4 => 60,
        Family::V6 => 80,
    }
}

/// Returns a transaction that replaces the encryption tables.
///
/// Packets with a pod IP may use only loopback, the pod bridge and the WireGuard interface. They are checked before
/// DNAT and after SNAT, as they appear on the wire. A peer accepts only this node's podCIDRs as sources, so packets
/// that enter the WireGuard interface with a source outside the cluster CIDR are masqueraded.
pub fn rules(names: &Names, cluster_cidr: Dual<Cidr>) -> String {
    let Names { bridge, wireguard, .. } = names;
    // The chain `clear` drops cleartext pod packets. `arriving` and `leaving` are the inbound and outbound hooks.
    let allowed_links = format!("{{ \"lo\", \"{bridge}\", \"{wireguard}\" }}");
    let family_rules = |cidr: Cidr| {
        let ip = keyword(cidr.family());
        let table = format!("{ip} {}", names.wireguard_table());
        format!(
            "add table {table}
delete table {table}
table {table} {{
  chain clear {{
    {ip} saddr {cidr} counter drop
    {ip} daddr {cidr} counter drop
  }}
  chain arriving {{
    type filter hook prerouting priority raw; policy accept;
    iifname != {allowed_links} goto clear
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat + 1; policy accept;
    oifname \"{wireguard}\" {ip} saddr != {cidr} masquerade fully-random
  }}
  chain leaving {{
    type filter hook postrouting priority srcnat + 10; policy accept;
    oifname != {allowed_links} goto clear
  }}
}}
"
        )
    };
    cluster_cidr.iter().map(family_rules).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn annotation_value(key: u8, port: u16) -> String {
        Identity { key: [key; 32], port }.to_string()
    }

    fn node(number: u8, annotation: Option<&str>) -> Node {
        let annotations = annotation.map(|value| json!({ANNOTATION: value}));
        let node = json!({"metadata": {"name": format!("n{number}"), "annotations": annotations},
            "spec": {"podCIDRs": pod_cidrs::<Vec<_>>(&[number])},
            "status": {"addresses": [{"type": "InternalIP", "address": socket_addr(number, 0).ip()}]}});
        serde_json::from_value(node).unwrap()
    }

    fn pod_cidrs<T: FromIterator<Cidr>>(numbers: &[u8]) -> T {
        let cidrs_of = |n: &u8| [format!("10.244.{n}.0/24"), format!("fd00:{n}::/64")];
        numbers.iter().flat_map(cidrs_of).map(|text| text.parse().unwrap()).collect()
    }

    fn socket_addr(number: u8, port: u16) -> SocketAddr {
        ([192, 0, 2, number], port).into()
    }

    #[test]
    fn invalid_annotation_affects_only_its_node() {
        // Nodes n2 to n8, in the order of `values`. n3 publishes a copy of n2's key, and n6 this node's own key.
        let (good, copy, own, no_port) =
            (annotation_value(2, 51820), annotation_value(2, 7), annotation_value(1, 51820), annotation_value(7, 0));
        let values = [Some(&*good), Some(&copy), None, Some("AAAA:51820"), Some(&own), Some(&no_port), Some("")];
        let nodes: Vec<Node> = (2..).zip(values).map(|(number, values)| node(number, values)).collect();
        let expected = Plan {
            peers: [([2; 32], Peer { endpoint: socket_addr(2, 51820), pod_cidrs: pod_cidrs(&[2, 3]) })].into(),
            keyless_nodes: ["n4", "n5", "n6", "n7", "n8"].map(str::to_owned).into(),
        };
        assert_eq!(plan(&[1; 32], nodes.iter().rev(), Family::V4), expected);
        assert_eq!(plan(&[1; 32], nodes.iter(), Family::V6), Plan::default(), "none has an address yet");
    }

    #[test]
    fn steps_contain_only_changes() {
        let (key, endpoint_addr) = ([2; 32], socket_addr(2, 51820));
        let desired = plan(&[1; 32], [node(2, Some(&annotation_value(2, 51820)))].iter(), Family::V4);
        assert_eq!(desired.endpoints(), [(key, endpoint_addr)]);
        let set = |endpoint| Step::Set { key, endpoint, pod_cidrs: pod_cidrs(&[2]) };
        for (case, current, configured, steps) in [
            ("new", vec![], None, vec![set(Some(endpoint_addr))]),
            ("the interface was re-created", vec![], Some(endpoint_addr), vec![set(Some(endpoint_addr))]),
            ("unchanged", vec![(key, 2)], Some(endpoint_addr), vec![]),
            ("moved", vec![(key, 2)], Some(socket_addr(9, 51820)), vec![set(Some(endpoint_addr))]),
            ("another podCIDR", vec![(key, 9)], Some(endpoint_addr), vec![set(None)]),
            ("another key", vec![([9; 32], 2)], None, vec![set(Some(endpoint_addr)), Step::Remove([9; 32])]),
        ] {
            let current = current.into_iter().map(|(key, number)| (key, pod_cidrs(&[number]))).collect();
            assert_eq!(
                desired.steps(&current, configured.map(|configured| (key, configured)).as_slice()),
                steps,
                "{case}"
            );
        }
    }

    #[test]
    fn no_route_between_keyed_and_keyless_nodes() {
        let others = [node(2, Some(&annotation_value(2, 7))), node(3, None)];
        let peers: Vec<_> = others.iter().filter_map(|node| routes::peer(node, Family::V4)).collect();
        for (own, expected_kinds) in [
            (Some(annotation_value(1, 51820)), [RouteKind::WireGuard { port: 7 }, RouteKind::Unreachable]),
            (None, [RouteKind::Unreachable, RouteKind::Vxlan]),
        ] {
            let mut routes = routes::plan(&peers, socket_addr(1, 0).ip(), &[]);
            reroute(&mut routes, &node(1, own.as_deref()), others.iter());
            assert_eq!(routes.to.values().map(|(_, kind)| *kind).collect::<Vec<_>>(), expected_kinds);
        }
    }
}
