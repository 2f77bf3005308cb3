//! The cluster's service and pod CIDRs, and this server's advertised address. Pure.

use std::net::{IpAddr, SocketAddr};

use api::net::{cidr::Cidr, ip_family::Dual};

/// The service CIDRs.
#[derive(Clone, Copy, Debug)]
pub struct ServiceRanges {
    pub services: Dual<Cidr>,
    /// The cluster DNS IP, allocated only on explicit request.
    pub dns: IpAddr,
}

impl ServiceRanges {
    /// The ClusterIP of the `kubernetes` Service. Startup checks that the range has one.
    pub fn api_server_ip(&self) -> IpAddr {
        let services = self.services.first();
        services.nth(1).unwrap_or(services.base())
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.services.iter().any(|services| services.contains(address))
    }
}

/// This server's advertised address.
#[derive(Clone, Copy, Debug)]
pub struct AdvertisedAddress {
    pub address: IpAddr,
    pub port: u16,
}

impl AdvertisedAddress {
    /// Returns `HOST:PORT`.
    pub fn authority(&self) -> String {
        SocketAddr::new(self.address, self.port).to_string()
    }

    /// Whether the address is reachable from pods or other machines.
    pub fn is_routable(&self) -> bool {
        !self.address.is_loopback() && !self.address.is_unspecified()
    }
}

/// The cluster's address ranges. Node addresses must lie outside them.
#[derive(Clone, Copy, Debug)]
pub struct Network {
    pub ranges: ServiceRanges,
    pub pods: Dual<Cidr>,
    pub advertised: AdvertisedAddress,
}

impl Network {
    /// Returns why a node cannot use an address, as a phrase to print after the address: "is in the pod CIDR".
    pub fn node_address_error(&self, address: IpAddr) -> Option<&'static str> {
        let address = address.to_canonical();
        let link_local = match address {
            // Link-local addresses are rejected below, because cloud metadata services hand out credentials on them.
            IpAddr::V4(v4) => v4.is_link_local(),
            IpAddr::V6(v6) => v6.is_unicast_link_local(),
        };
        if address.is_unspecified() || matches!(address, IpAddr::V4(v4) if v4.octets()[0] == 0) {
            Some("is an unspecified address")
        } else if address.is_loopback() && !self.advertised.address.is_loopback() {
            // Loopback is allowed only if the server itself advertises it, as on a single machine without a network.
            Some("is a loopback address")
        } else if address.is_multicast() || matches!(address, IpAddr::V4(v4) if v4.is_broadcast()) {
            Some("is a multicast or broadcast address")
        } else if link_local {
            Some("is a link-local address")
        } else if self.ranges.contains(address) {
            Some("is in the service CIDR")
        } else if self.pods.iter().any(|pods| pods.contains(address)) {
            Some("is in the pod CIDR")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_node_addresses() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let network = |server: &str| Network {
            ranges: ServiceRanges { services: "10.96.0.0/16,fd00:96::/112".parse().unwrap(), dns: ip("10.96.0.10") },
            pods: "10.244.0.0/16,fd00:244::/56".parse().unwrap(),
            advertised: AdvertisedAddress { address: ip(server), port: 6443 },
        };
        for (address, is_valid) in [
            ("10.85.0.2", true),
            // A server can also be a node.
            ("10.85.0.1", true),
            ("192.168.1.4", true),
            ("fd00::4", true),
            ("127.0.0.1", false),
            ("127.9.9.9", false),
            ("::1", false),
            ("::ffff:127.0.0.1", false),
            ("0.0.0.0", false),
            ("0.1.2.3", false),
            ("::", false),
            ("169.254.169.254", false),
            ("::ffff:169.254.169.254", false),
            ("fe80::1", false),
            ("224.0.0.1", false),
            ("255.255.255.255", false),
            ("ff02::1", false),
            ("10.96.0.1", false),
            ("10.96.0.10", false),
            ("10.244.1.2", false),
            ("fd00:96::1", false),
            ("fd00:244:0:1::2", false),
        ] {
            assert_eq!(network("10.85.0.1").node_address_error(ip(address)).is_none(), is_valid, "{address}");
        }
        assert_eq!(network("127.0.0.1").node_address_error(ip("127.0.0.1")), None, "a machine without a network");
    }
}
