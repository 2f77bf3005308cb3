//! Selects the nodes to probe, and their addresses. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

use api::{
    net::{
        cidr::Cidr,
        ip_family::{Dual, Family},
    },
    util::hollow::HOLLOW_AGENT_LABEL,
};
use client::{Key, object};
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};
use shared::{
    agent_ports::{DEFAULT_KUBELET_PORT, WIREGUARD_ANNOTATION},
    views::endpoint_slice::{Endpoint, EndpointSlice, EndpointState},
};

use crate::podnet::{ipam, routes};

/// All other real nodes, by name.
pub type Targets = BTreeMap<String, Target>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The IP that probes go to, and the kubelet's port.
    pub address: SocketAddr,
    pub pod_cidrs: Option<Dual<Cidr>>,
    /// Whether a verdict would change anything: the node has an endpoint that one elsewhere can replace.
    pub is_probed: bool,
}

pub struct LocalNode<'a> {
    pub name: &'a str,
    /// The cluster's primary IP family.
    pub family: Family,
    pub has_wireguard: bool,
}

pub fn select(local: &LocalNode<'_>, nodes: &[Arc<Node>], slices: &[Arc<EndpointSlice>]) -> Targets {
    let others = nodes.iter().map(Arc::as_ref).filter(|node| object::name(*node) != local.name);
    let mut targets = Targets::new();
    for node in others.filter(|node| object::label(*node, HOLLOW_AGENT_LABEL).is_none()) {
        if let Some(address) = address(local, node) {
            let target = Target { address, pod_cidrs: routes::pod_cidrs(node), is_probed: false };
            targets.insert(object::name(node).to_owned(), target);
        }
    }
    if !targets.is_empty() {
        for name in nodes_with_replaceable_endpoints(slices) {
            if let Some(target) = targets.get_mut(name) {
                target.is_probed = true;
            }
        }
    }
    targets
}

fn address(local: &LocalNode<'_>, node: &Node) -> Option<SocketAddr> {
    let ip = if local.has_wireguard && object::annotation(node, WIREGUARD_ANNOTATION).is_some() {
        // The tunnel also reaches a node behind NAT, whose node IP may belong to another machine here.
        ipam::gateways(routes::pod_cidrs(node)?).get(local.family)?
    } else {
        routes::internal_ip(node, local.family)?
    };
    let endpoint = node.status.as_ref().and_then(|status| status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref());
    let port = endpoint.and_then(|endpoint| u16::try_from(endpoint.port).ok()).filter(|port| *port != 0);
    let is_unicast = !ip.is_unspecified() && !ip.is_loopback() && !ip.is_multicast();
    is_unicast.then(|| SocketAddr::new(ip, port.unwrap_or(DEFAULT_KUBELET_PORT)))
}

fn nodes_with_replaceable_endpoints(slices: &[Arc<EndpointSlice>]) -> impl Iterator<Item = &str> {
    // `None` stands for endpoints outside the cluster.
    let mut nodes_by_service: BTreeMap<Key, BTreeSet<Option<&str>>> = BTreeMap::new();
    for slice in slices {
        let Some(service) = slice.service() else { continue };
        let serving = slice.endpoints.iter().filter(|endpoint| endpoint.state != EndpointState::NotReady);
        nodes_by_service.entry(service).or_default().extend(serving.map(Endpoint::node));
    }
    nodes_by_service.into_values().filter(|nodes| nodes.len() > 1).flatten().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    const LOCAL: LocalNode<'static> = LocalNode { name: "a", family: Family::V4, has_wireguard: false };

    fn node(metadata: Value, ip: &str) -> Arc<Node> {
        let status = json!({"addresses": [{"type": "InternalIP", "address": ip}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 10251}}});
        let node = json!({"metadata": metadata, "spec": {"podCIDR": "10.244.2.0/24"}, "status": status});
        Arc::new(from_value(node).unwrap())
    }

    fn slice(service: &str, node: &str, is_ready: bool) -> Arc<EndpointSlice> {
        let endpoint = json!({"addresses": ["10.244.2.2"], "nodeName": node, "conditions": {"ready": is_ready}});
        let metadata = json!({"labels": {"kubernetes.io/service-name": service}});
        Arc::new(from_value(json!({"metadata": metadata, "addressType": "IPv4", "endpoints": [endpoint]})).unwrap())
    }

    #[test]
    fn probes_only_nodes_whose_endpoints_have_an_alternative() {
        let nodes = [node(json!({"name": "b"}), "192.0.2.2")];
        for (other, expected) in [
            (slice("web", "a", true), true),
            (slice("web", "a", false), false),
            (slice("web", "b", true), false),
            (slice("db", "a", true), false),
        ] {
            let slices = [slice("web", "b", true), other];
            assert_eq!(select(&LOCAL, &nodes, &slices)["b"].is_probed, expected, "{slices:?}");
        }
    }

    #[test]
    fn skips_this_node_hollow_nodes_and_invalid_addresses() {
        let nodes = [
            node(json!({"name": "a"}), "192.0.2.1"),
            node(json!({"name": "b", "labels": {HOLLOW_AGENT_LABEL: "x"}}), "192.0.2.2"),
            node(json!({"name": "c"}), "224.0.0.1"),
            node(json!({"name": "d"}), "fd00::4"),
        ];
        assert_eq!(select(&LOCAL, &nodes, &[]), Targets::new());
    }

    #[test]
    fn probes_through_wireguard_if_both_nodes_use_it() {
        let node = node(json!({"name": "b", "annotations": {WIREGUARD_ANNOTATION: "key:51820"}}), "192.0.2.2");
        for (has_wireguard, expected) in [(false, "192.0.2.2:10251"), (true, "10.244.2.1:10251")] {
            assert_eq!(address(&LocalNode { has_wireguard, ..LOCAL }, &node), expected.parse().ok());
        }
    }
}
