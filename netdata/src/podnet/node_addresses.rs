//! Formats the addresses that a node publishes on its Node. Pure.

use std::net::IpAddr;

use api::net::ip_family::Dual;
use shared::node_addresses::MAX_ADDRESSES;
pub use shared::node_addresses::{ANNOTATION, all, is_on_link, subnets};

use crate::podnet::links::Address;

/// Returns the value of [`ANNOTATION`]. The interfaces with a node IP come first, so that the limit spares them.
pub fn format(mut addresses: Vec<Address>, node_ips: Dual<IpAddr>) -> String {
    let is_node_ip = |address: &&Address| node_ips.iter().any(|ip| ip == address.ip);
    let uplinks: Vec<u32> = addresses.iter().filter(is_node_ip).map(|address| address.index).collect();
    addresses.sort_by_key(|address| (!uplinks.contains(&address.index), address.ip));
    let entries = addresses.iter().take(MAX_ADDRESSES).map(|address| format!("{}/{}", address.ip, address.prefix));
    Vec::from_iter(entries).join(",")
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Node;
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
