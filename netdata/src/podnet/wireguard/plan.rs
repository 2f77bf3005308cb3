//! Derives WireGuard peers from Nodes, and diffs them against the kernel. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Family, HasIpFamily},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use client::object;
use k8s_openapi::api::core::v1::Node;

use super::selection::Selection;
use crate::podnet::routes;

/// The annotation of a Node with `--wireguard`: its [`Identity`].
pub const ANNOTATION: &str = shared::agent_ports::WIREGUARD_ANNOTATION;
/// The same for each Node that has the interface, with or without the flag.
pub const KEY_ANNOTATION: &str = shared::agent_ports::WIREGUARD_KEY_ANNOTATION;
/// In `status.declaredFeatures`: the agent maintains [`KEY_ANNOTATION`], and accepts pods at its node IPs through the
/// tunnel. Unlike an annotation, it is removed by the first status of an agent that does not know it. See
/// `api::release_0_3_0`.
pub const FEATURE: &str = shared::pod_network::WIREGUARD_FEATURE;

/// A public key.
pub type Key = [u8; 32];

/// A node's public key and port, formatted as `KEY:PORT` with the key in base64.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub key: Key,
    pub port: u16,
}

impl Identity {
    /// Returns `None` if [`ANNOTATION`] is missing or invalid.
    pub fn of(node: &Node) -> Option<Identity> {
        Identity::parse(object::annotation(node, ANNOTATION)?)
    }

    pub fn parse(text: &str) -> Option<Identity> {
        let (key, port) = text.split_once(':')?;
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
    /// Its podCIDRs and verified node IPs.
    pub allowed_ips: BTreeSet<Cidr>,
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
        allowed_ips: Vec<Cidr>,
    },
    Remove(Key),
}

/// Plans the peers of the node with key `own_key`, using node IPs of `family`.
///
/// Nodes that publish the same key become one peer, so copying a key cannot displace its owner: the holder of the
/// private key receives the packets for both, and its traffic updates the endpoint. The older node gives the first.
pub fn plan(own_key: &Key, selection: &Selection, family: Family) -> Plan {
    let mut plan = Plan::default();
    for node in selection.nodes.iter().map(|node| &**node) {
        let (Some(peer), Some(pod_cidrs)) = (routes::peer(node, family), routes::pod_cidrs(node)) else { continue };
        let Some(Identity { key, port }) = selection.scope.identity(node).filter(|identity| identity.key != *own_key)
        else {
            plan.keyless_nodes.insert(object::name(node).to_owned());
            continue;
        };
        let node_ips = [Family::V4, Family::V6].into_iter().filter_map(|family| routes::internal_ip(node, family));
        let node_ips =
            node_ips.filter(|ip| selection.node_ips.verified.get(ip).is_some_and(|name| name == object::name(node)));
        let node_ips = node_ips.filter_map(|ip| Cidr::containing(ip, ip.family().bits()));
        let new = Peer { endpoint: SocketAddr::new(peer.ip, port), allowed_ips: BTreeSet::new() };
        plan.peers.entry(key).or_insert(new).allowed_ips.extend(pod_cidrs.iter().chain(node_ips));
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
            let (endpoint, allowed_ips) =
                ((!endpoint_unchanged).then_some(peer.endpoint), peer.allowed_ips.iter().copied().collect());
            (!endpoint_unchanged || current.get(key) != Some(&peer.allowed_ips)).then_some(Step::Set {
                key: *key,
                endpoint,
                allowed_ips,
            })
        });
        let removed = current.keys().filter(|key| !self.peers.contains_key(*key));
        set.chain(removed.copied().map(Step::Remove)).collect()
    }
}

/// Returns the WireGuard overhead: outer IP, UDP and WireGuard headers, and the authentication tag.
pub fn overhead(family: Family) -> u32 {
    match family {
        Family::V4 => 60,
        Family::V6 => 80,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::podnet::wireguard::{
        node_ips::NodeIps,
        selection::{LocalNode, Scope},
    };

    fn select(scope: Scope, nodes: Vec<Node>) -> Selection {
        let local = LocalNode { scope, node_ips: vec![[11, 0, 0, 1].into()], networks: &[], force_vxlan: false };
        let nodes: Vec<_> = nodes.into_iter().rev().map(std::sync::Arc::new).collect();
        local.select(nodes.iter(), "10.244.0.0/16".parse().unwrap(), |_| NodeIps::default())
    }

    fn annotation_value(key: u8, port: u16) -> String {
        Identity { key: [key; 32], port }.to_string()
    }

    fn node(number: u8, annotation: Option<&str>) -> Node {
        let annotations = annotation.map(|value| json!({ANNOTATION: value}));
        let node = json!({"metadata": {"name": format!("n{number}"), "annotations": annotations},
            "spec": {"podCIDRs": pod_cidrs::<Vec<_>>(&[number])},
            "status": {"addresses": [{"type": "InternalIP", "address": socket_addr(number, 0).ip()}],
                "declaredFeatures": [FEATURE]}});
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
            peers: [([2; 32], Peer { endpoint: socket_addr(2, 51820), allowed_ips: pod_cidrs(&[2, 3]) })].into(),
            keyless_nodes: ["n4", "n5", "n6", "n7", "n8"].map(str::to_owned).into(),
        };
        let selection = select(Scope::AllNodes, nodes);
        assert_eq!(plan(&[1; 32], &selection, Family::V4), expected);
        assert_eq!(plan(&[1; 32], &selection, Family::V6), Plan::default(), "none has an address yet");
    }

    #[test]
    fn peer_without_the_flag_gets_its_pods_and_verified_node_ip() {
        let mut nodes = vec![node(2, None), node(3, Some(&annotation_value(3, 51820))), node(4, None)];
        for (node, key) in nodes.iter_mut().zip([2, 3]) {
            let annotations = node.metadata.annotations.get_or_insert_default();
            annotations.insert(KEY_ANNOTATION.to_owned(), annotation_value(key, 51820));
        }
        let mut selection = select(Scope::PublicAddresses, nodes);
        let mut allowed_ips: BTreeSet<Cidr> = pod_cidrs(&[2]);
        assert_eq!(plan(&[1; 32], &selection, Family::V4).peers[&[2; 32]].allowed_ips, allowed_ips);
        selection.node_ips.verified.insert([192, 0, 2, 2].into(), "n2".to_owned());
        allowed_ips.insert("192.0.2.2/32".parse().unwrap());
        let expected = Plan {
            peers: [([2; 32], Peer { endpoint: socket_addr(2, 51820), allowed_ips })].into(),
            keyless_nodes: ["n3", "n4"].map(str::to_owned).into(),
        };
        assert_eq!(plan(&[1; 32], &selection, Family::V4), expected);
    }

    #[test]
    fn steps_contain_only_changes() {
        let (key, endpoint_addr) = ([2; 32], socket_addr(2, 51820));
        let selection = select(Scope::AllNodes, vec![node(2, Some(&annotation_value(2, 51820)))]);
        let desired = plan(&[1; 32], &selection, Family::V4);
        assert_eq!(desired.endpoints(), [(key, endpoint_addr)]);
        let set = |endpoint| Step::Set { key, endpoint, allowed_ips: pod_cidrs(&[2]) };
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
}
