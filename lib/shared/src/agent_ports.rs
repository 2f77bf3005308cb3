//! The ports on which a node's agent, and the other programs of its machine, listen. Pure.

use std::collections::BTreeSet;

use client::object;
use k8s_openapi::api::core::v1::Node;

use crate::port_grant::Port;

/// The default of `--kubelet-port`.
pub const DEFAULT_KUBELET_PORT: u16 = 10250;
/// kube-proxy's `/healthz`.
pub const HEALTHZ_PORT: u16 = 10256;
/// The Linux default VXLAN port, as in flannel.
pub const VXLAN_PORT: u16 = 8472;

/// The annotation of a Node that uses WireGuard: its public key and port, as `KEY:PORT`.
pub const WIREGUARD_ANNOTATION: &str = "minik8s.io/wireguard";
/// The same, but also on a Node without `--wireguard` that encrypts to public addresses.
pub const WIREGUARD_KEY_ANNOTATION: &str = "minik8s.io/wireguard-key";

/// On a Node: the ports on which programs of the machine, such as sshd, listen at the node's addresses, as
/// `TCP/22,UDP/123`. It leaves out those of minik8s and of pods, and those that a Service had first.
pub const PROGRAM_PORTS_ANNOTATION: &str = "minik8s.io/program-ports";
/// Keeps the annotation short.
pub const MAX_PROGRAM_PORTS: usize = 512;

/// Parses a node's [`PROGRAM_PORTS_ANNOTATION`].
pub fn program_ports(node: &Node) -> BTreeSet<Port> {
    annotated_ports(node, PROGRAM_PORTS_ANNOTATION)
}

pub fn annotated_ports(node: &Node, annotation: &str) -> BTreeSet<Port> {
    let list = object::annotation(node, annotation).unwrap_or_default();
    list.split(',').take(MAX_PROGRAM_PORTS).filter_map(Port::parse).collect()
}

/// Returns the kubelet and WireGuard ports that a node reports. They say nothing about other nodes.
pub fn reported_ports(node: &Node) -> impl Iterator<Item = Port> + use<> {
    let endpoint = node.status.as_ref().and_then(|status| status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref());
    let kubelet = endpoint.and_then(|endpoint| Port::new(None, endpoint.port));
    let identity =
        object::annotation(node, WIREGUARD_ANNOTATION).or(object::annotation(node, WIREGUARD_KEY_ANNOTATION));
    let wireguard = identity.and_then(|identity| identity.split_once(':')?.1.parse().ok()).map(Port::udp);
    kubelet.into_iter().chain(wireguard)
}
