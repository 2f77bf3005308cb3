//! The identity of the built-in ingress in NetworkPolicies: a pod of `kube-system` on every node. Pure.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use api::{
    meta::selector::{Labels, Selector},
    net::ip_family::Family,
};
use k8s_openapi::api::{core::v1::Node, networking::v1::NetworkPolicyPeer};
use shared::views::{endpoint_slice::EndpointSlice, service::Protocol};

use crate::podnet::{cni::NetworkMode, ipam, routes};

pub const NAMESPACE: &str = "kube-system";
/// Policies that were written for k3s select the second.
const POD_LABELS: [(&str, &str); 2] = [("minik8s.io/component", "ingress"), ("app.kubernetes.io/name", "traefik")];
const INGRESS_PORTS: [u16; 2] = [80, 443];

/// The ingress of all nodes, in one IP family.
#[derive(Clone, Debug, Default)]
pub struct IngressPeer {
    /// The labels of [`NAMESPACE`].
    pub namespace_labels: Option<Labels>,
    /// The addresses from which it connects to pods. No forwarded traffic is masqueraded as one of them.
    pub sources: BTreeSet<IpAddr>,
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
        IngressPeer {
            namespace_labels,
            sources: with_bridge.map(|peer| ipam::gateways(peer.pod_cidr.into()).first()).collect(),
            destinations: peers.iter().map(|peer| peer.ip).collect(),
            ports: listening_ports(slices.iter().map(Arc::as_ref), Protocol::Tcp),
            udp_ports: listening_ports(slices.iter().map(Arc::as_ref), Protocol::Udp),
        }
    }

    pub fn is_selected_by(&self, policy_namespace: &str, peer: &NetworkPolicyPeer) -> bool {
        let in_namespace = match &peer.namespace_selector {
            Some(selector) => Selector::from_typed(selector).matches(self.namespace_labels.as_ref()),
            None => policy_namespace == NAMESPACE && peer.pod_selector.is_some(),
        };
        let labels = || Labels::from(POD_LABELS.map(|(key, value)| (key.to_owned(), value.to_owned())));
        in_namespace
            && peer.pod_selector.as_ref().is_none_or(|selector| Selector::from_typed(selector).matches(Some(&labels())))
    }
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
