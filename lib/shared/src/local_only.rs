//! Whom the first node of root's development cluster serves: its own machine, and others only at the ports of `--port`.

use std::net::{IpAddr, SocketAddr};

use api::net::cidr::Cidr;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalOnly {
    /// The ranges of the cluster's pods and further nodes, and those of `--routed-clients`.
    pub clients: Vec<Cidr>,
    pub opened: Vec<OpenedPort>,
    /// Whether the node's address is on the bridge between the nodes, where other machines do not look for it.
    pub has_node_bridge: bool,
}

/// A port of the node that every machine may reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenedPort {
    /// An unspecified IP stands for all addresses of its family.
    pub address: SocketAddr,
    pub is_udp: bool,
}

impl LocalOnly {
    /// Whether `peer` may connect to the TCP address `local`.
    pub fn admits(&self, peer: IpAddr, local: SocketAddr) -> bool {
        self.clients.iter().any(|range| range.contains(peer))
            || self.opened.iter().any(|port| !port.is_udp && port.covers(local))
            || utils::host_address::is_assigned(peer)
    }
}

impl OpenedPort {
    fn covers(self, local: SocketAddr) -> bool {
        let ip = self.address.ip();
        let has_ip = ip == local.ip() || ip.is_unspecified() && ip.is_ipv4() == local.is_ipv4();
        has_ip && self.address.port() == local.port()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_other_machines_only_at_opened_ports() {
        let opened = [("0.0.0.0:80", false), ("198.51.100.1:8080", false), ("0.0.0.0:443", true)];
        let policy = LocalOnly {
            clients: vec!["10.244.0.0/16".parse().unwrap()],
            opened: opened.map(|(address, is_udp)| OpenedPort { address: address.parse().unwrap(), is_udp }).into(),
            has_node_bridge: false,
        };
        for (peer, local, expected) in [
            ("127.0.0.1", "198.51.100.1:443", true),
            ("10.244.1.2", "198.51.100.1:443", true),
            ("198.51.100.77", "198.51.100.1:443", false),
            ("198.51.100.77", "198.51.100.1:80", true),
            ("198.51.100.77", "198.51.100.1:8080", true),
            ("198.51.100.77", "198.51.100.2:8080", false),
            ("2001:db8::77", "[2001:db8::1]:80", false),
        ] {
            assert_eq!(policy.admits(peer.parse().unwrap(), local.parse().unwrap()), expected, "{peer} {local}");
        }
    }
}
