//! The names and addresses of the pod network that the ingress proxy relies on too. Pure.

use std::net::IpAddr;

use api::net::{cidr::Cidr, ip_family::Dual};
use client::object;
use k8s_openapi::api::core::v1::Node;

use crate::agent_ports::WIREGUARD_KEY_ANNOTATION;

/// Prefix of every node's interfaces.
pub const LINK_PREFIX: &str = "mk8";

/// Prefix of the bridge between the nodes of a development cluster, and of its ports. It must not start with
/// [`LINK_PREFIX`], since nodes treat that bridge as a link of the host.
pub const DEV_LINK_PREFIX: &str = "mkd-";

/// The `SO_PRIORITY` of the proxy's sockets to backends. It tells their packets from the node's other ones, such as
/// probes, to which no policy applies. VPNs and CNI plugins route by a packet's mark and overwrite it, but leave this
/// alone. With a minor number of 0, it selects no class or band of a queueing discipline.
pub const SOCKET_PRIORITY: i32 = 0x6d38 << 16;

/// In a Node's `status.declaredFeatures`: the agent maintains [`WIREGUARD_KEY_ANNOTATION`].
pub const WIREGUARD_FEATURE: &str = "WireGuardToNodeIPs";

pub fn pod_cidrs(node: &Node) -> Option<Dual<Cidr>> {
    let spec = node.spec.as_ref()?;
    let cidrs = spec.pod_cidrs.iter().flatten().map(|cidr| cidr.parse().ok()).collect::<Option<Vec<Cidr>>>();
    cidrs.and_then(Dual::from_values).or_else(|| spec.pod_cidr.as_deref()?.parse().ok())
}

/// Returns the bridge's addresses, which are the pods' gateways.
pub fn gateways(pod_cidrs: Dual<Cidr>) -> Dual<IpAddr> {
    pod_cidrs.map(|cidr| cidr.nth(1).unwrap_or(cidr.base()))
}

/// Returns a node's [`WIREGUARD_KEY_ANNOTATION`], unless a rollback has left it to an agent that does not maintain it.
/// See `api::release_0_3_0`.
pub fn published_key(node: &Node) -> Option<&str> {
    let features = node.status.as_ref()?.declared_features.as_ref()?;
    object::annotation(node, WIREGUARD_KEY_ANNOTATION).filter(|_| features.iter().any(|name| name == WIREGUARD_FEATURE))
}
