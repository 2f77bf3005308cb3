//! The addresses of a node's machine, which the node publishes on its Node. Pure.
//!
//! A Node's status lists only its node IPs. But the kernel may masquerade as any address of an interface, and two nodes
//! can agree on whether they share a link only if each knows the other's subnets.

use std::net::IpAddr;

use api::net::{cidr::Cidr, ip_family::Dual};
use client::object;
use k8s_openapi::api::core::v1::Node;

use crate::podnet::links::Address;

/// The comma-separated addresses, each with the prefix length of its subnet. An agent may set none. See
/// `api::release_0_3_0`.
pub const ANNOTATION: &str = "minik8s.io/addresses";

/// Bounds what one Node adds to the rules of all others.
const MAX_ADDRESSES: usize = 64;

/// Returns the value of [`ANNOTATION`]. The interfaces with a node IP come first, so that the limit spares them.
pub fn format(mut addresses: Vec<Address>, node_ips: Dual<IpAddr>) -> String {
    let is_node_ip = |address: &&Address| node_ips.iter().any(|ip| ip == address.ip);
    let uplinks: Vec<u32> = addresses.iter().filter(is_node_ip).map(|address| address.index).collect();
    addresses.sort_by_key(|address| (!uplinks.contains(&address.index), address.ip));
    let entries = addresses.iter().take(MAX_ADDRESSES).map(|address| format!("{}/{}", address.ip, address.prefix));
    Vec::from_iter(entries).join(",")
}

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

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn limit_spares_the_interface_of_the_node_ip() {
        let address = |index, ip: [u8; 4]| Address { index, ip: ip.into(), prefix: 24 };
        let [node_ip, second_ip] = [[192, 168, 1, 2], [192, 168, 1, 3]];
        let bridges = (0..100).map(|number| address(9, [172, 17, number, 1]));
        let addresses = bridges.chain([address(2, second_ip), address(2, node_ip)]).collect();
        let annotations = json!({ANNOTATION: format(addresses, IpAddr::from(node_ip).into())});
        let node: Node = from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
        assert_eq!(Vec::from_iter(all(&node).take(2)), [node_ip, second_ip].map(IpAddr::from));
        assert_eq!(all(&node).count(), MAX_ADDRESSES);
        let on_link = [[192, 168, 1, 9], [192, 168, 2, 9]].map(|ip| is_on_link(&node, ip.into()));
        assert_eq!(on_link, [Some(true), Some(false)]);
        assert_eq!(is_on_link(&Node::default(), node_ip.into()), None);
    }
}
