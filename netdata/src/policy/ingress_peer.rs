//! The identity of the built-in ingress in NetworkPolicies: a pod of `kube-system` on every node. Pure.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use api::{
    meta::selector::{Labels, Selector},
    net::ip_family::Family,
};
use k8s_openapi::api::{core::v1::Node, networking::v1::NetworkPolicyPeer};
use shared::views::service::{Service, ServiceKind};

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
}

impl IngressPeer {
    pub fn new(
        family: Family,
        network_mode: NetworkMode,
        nodes: &[Arc<Node>],
        services: &[Arc<Service>],
        namespace_labels: Option<Labels>,
    ) -> IngressPeer {
        let peers: Vec<routes::Peer> = nodes.iter().filter_map(|node| routes::peer(node, family)).collect();
        // CNI plugins choose the source themselves, and may give a podCIDR's first address to a pod.
        let with_bridge = peers.iter().filter(|_| network_mode == NetworkMode::Bridge);
        IngressPeer {
            namespace_labels,
            sources: with_bridge.map(|peer| ipam::gateways(peer.pod_cidr.into()).first()).collect(),
            destinations: peers.iter().map(|peer| peer.ip).collect(),
            ports: listening_ports(services.iter()),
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

/// Returns the node's TCP ports for Ingresses and Gateways.
pub fn listening_ports<'s>(services: impl Iterator<Item = &'s Arc<Service>>) -> BTreeSet<u16> {
    let mut ports = BTreeSet::from(INGRESS_PORTS);
    for service in services.filter(|service| service.gateway.is_some()) {
        let is_dedicated = service.kind == ServiceKind::NodePort;
        ports.extend(service.ports.iter().map(|port| port.node_port.filter(|_| is_dedicated).unwrap_or(port.number)));
    }
    ports
}
