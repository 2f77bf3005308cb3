//! The addresses of a node's machine, which the node publishes on its Node. Pure.
//!
//! A Node's status lists only its node IPs. But the kernel may masquerade as any address of an interface, and two nodes
//! can agree on whether they share a link only if each knows the other's subnets.

use std::net::IpAddr;

use api::net::cidr::Cidr;
use client::object;
use k8s_openapi::api::core::v1::Node;

/// The comma-separated addresses, each with the prefix length of its subnet. An agent may set none. See
/// `api::release_0_3_0`.
pub const ANNOTATION: &str = "minik8s.io/addresses";

/// Bounds what one Node adds to the rules of all others.
pub const MAX_ADDRESSES: usize = 64;

/// Returns the addresses in a Node's status and in its annotation.
pub fn all(node: &Node) -> impl Iterator<Item = IpAddr> {
    let in_status = node.status.iter().flat_map(|status| status.addresses.iter().flatten()).take(MAX_ADDRESSES);
    let in_status = in_status.filter_map(|address| address.address.parse().ok());
    in_status.chain(entries(node).filter_map(|entry| entry.split_once('/')?.0.parse().ok()))
}

/// Returns whether `ip` is in one of the node's subnets, or `None` if the node has published none.
pub fn is_on_link(node: &Node, ip: IpAddr) -> Option<bool> {
    object::annotation(node, ANNOTATION)?;
    Some(subnets(node).any(|subnet| subnet.contains(ip)))
}

pub fn subnets(node: &Node) -> impl Iterator<Item = Cidr> {
    entries(node).filter_map(|entry| entry.parse().ok())
}

fn entries(node: &Node) -> impl Iterator<Item = &str> {
    object::annotation(node, ANNOTATION).unwrap_or_default().split(',').take(MAX_ADDRESSES)
}
