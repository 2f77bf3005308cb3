//! The identity of the built-in ingress in NetworkPolicies: a pod of `kube-system` on every node. Pure.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use api::{meta::selector::Labels, net::ip_family::Family};
use k8s_openapi::api::{core::v1::Node, networking::v1::NetworkPolicyPeer};
pub use shared::pod_network::SOCKET_PRIORITY;
use shared::{
    network_policy::{self, INGRESS_LABELS},
    views::{endpoint_slice::EndpointSlice, service::Protocol},
};

use crate::podnet::{cni::NetworkMode, ipam, routes};

const INGRESS_PORTS: [u16; 2] = [80, 443];

/// The ingress of all nodes, in one IP family.
#[derive(Clone, Debug, Default)]
pub struct IngressPeer {
    /// The labels of `kube-system`.
    pub namespace_labels: Option<Labels>,
    /// The addresses from which it connects to pods. No forwarded traffic is masqueraded as one of them.
    pub sources: BTreeSet<IpAddr>,
    /// With CNI plugins, `sources` is empty. These are then the addresses that plugins usually give to the nodes' own
    /// traffic. They allow nothing.
    pub probable_sources: BTreeSet<IpAddr>,
    /// The addresses and TCP ports on which it listens.
    pub destinations: BTreeSet<IpAddr>,
    pub ports: BTreeSet<u16>,
    pub udp_ports: BTreeSet<u16>,
}

impl IngressPeer {
    pub fn new(
        family: Family,
        network_mode: NetworkMode,
        nodes: &[Arc<Node>],
        slices: &[Arc<EndpointSlice>],
        namespace_labels: Option<Labels>,
    ) -> IngressPeer {
        let peers: Vec<routes::Peer> = nodes.iter().filter_map(|node| routes::peer(node, family)).collect();
        // CNI plugins choose the source themselves, and may give a podCIDR's first address to a pod.
        let with_bridge = peers.iter().filter(|_| network_mode == NetworkMode::Bridge);
        let with_plugins = peers.iter().filter(|_| network_mode == NetworkMode::Plugins);
        IngressPeer {
            namespace_labels,
            probable_sources: with_plugins.flat_map(|peer| [peer.ip, peer.pod_cidr.base()]).collect(),
            sources: with_bridge.map(|peer| ipam::gateways(peer.pod_cidr.into()).first()).collect(),
            destinations: peers.iter().map(|peer| peer.ip).collect(),
            ports: listening_ports(slices.iter().map(Arc::as_ref), Protocol::Tcp),
            udp_ports: listening_ports(slices.iter().map(Arc::as_ref), Protocol::Udp),
        }
    }

    pub fn is_selected_by(&self, policy_namespace: &str, peer: &NetworkPolicyPeer) -> bool {
        network_policy::selects_system_pod(policy_namespace, peer, self.namespace_labels.as_ref(), &INGRESS_LABELS)
    }

    /// Returns the addresses whose established connections a new policy ends. The proxy pools its connections, so
    /// under steady load they would never be checked again.
    pub fn rechecked_sources(&self) -> &BTreeSet<IpAddr> {
        if self.sources.is_empty() { &self.probable_sources } else { &self.sources }
    }
}

/// Returns the nftables match for the packets of this node's proxy.
pub(super) fn local_match() -> String {
    format!("meta priority {:x}:0", SOCKET_PRIORITY >> 16)
}

/// Returns the node's ports for Ingresses and Gateways. They come from the Gateway controller's slices, because the
/// editor of any Service can give it a Gateway as its owner.
pub fn listening_ports<'s>(slices: impl Iterator<Item = &'s EndpointSlice>, protocol: Protocol) -> BTreeSet<u16> {
    let gateway_ports = slices.filter(|slice| slice.is_of_gateway).flat_map(|slice| &slice.ports);
    let ingress_ports = INGRESS_PORTS.into_iter().filter(|_| protocol == Protocol::Tcp);
    gateway_ports.filter(|port| port.protocol == protocol).filter_map(|port| port.number).chain(ingress_ports).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shared::{network_policy::MANAGED_BY, views::endpoint_slice::GATEWAY_MANAGER};

    use super::*;

    #[test]
    fn only_gateway_controller_adds_ingress_ports() {
        let slices = [(GATEWAY_MANAGER, 8080), ("endpointslice-controller.k8s.io", 6443)].map(|(manager, port)| {
            let ports = json!([{"port": port}, {"port": 22, "protocol": "UDP"}]);
            let slice = json!({"metadata": {"labels": {MANAGED_BY: manager}}, "addressType": "IPv4", "ports": ports});
            serde_json::from_value::<EndpointSlice>(slice).unwrap()
        });
        assert_eq!(listening_ports(slices.iter(), Protocol::Udp), BTreeSet::from([22]));
        assert_eq!(listening_ports(slices.iter(), Protocol::Tcp), BTreeSet::from([80, 443, 8080]));
    }
}
