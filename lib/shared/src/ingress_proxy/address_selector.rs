//! Says at which of the machine's addresses the proxy listens besides the node IPs.

use std::{net::IpAddr, str::FromStr};

use api::net::{
    cidr::{Cidr, source_range},
    ip_family::{Dual, Family},
};
use serde::{Deserialize, Serialize};

use crate::pod_network::{DEV_LINK_PREFIX, LINK_PREFIX};

/// A value of `--ingress-addresses`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressSelector {
    /// Localhost, and every address in the node's IP families.
    All,
    /// Nothing besides the node IPs.
    Node,
    Localhost,
    Range(Cidr),
}

impl FromStr for AddressSelector {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<AddressSelector, &'static str> {
        match text {
            "all" => Ok(AddressSelector::All),
            "node" => Ok(AddressSelector::Node),
            "localhost" => Ok(AddressSelector::Localhost),
            "0.0.0.0" | "::" => Err("is not an address of the machine: use `all`, 0.0.0.0/0 or ::/0"),
            _ => source_range(text)
                .map(AddressSelector::Range)
                .map_err(|_| "must be `all`, `node`, `localhost`, an IP address or a CIDR"),
        }
    }
}

impl AddressSelector {
    /// Returns whether the proxy listens at this address of an interface.
    pub fn selects(self, interface: &str, ip: IpAddr, node_ips: Dual<IpAddr>) -> bool {
        let is_own_link = interface.starts_with(LINK_PREFIX) || interface.starts_with(DEV_LINK_PREFIX);
        // Such an address cannot be bound without its zone.
        let has_zone = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let is_match = match self {
            AddressSelector::All => ip.is_loopback() || node_ips.get(Family::of(ip)).is_some(),
            AddressSelector::Node => false,
            AddressSelector::Localhost => ip.is_loopback(),
            AddressSelector::Range(range) => range.contains(ip),
        };
        is_match && !is_own_link && !has_zone
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_addresses_by_name_or_range() {
        let node_ips = "192.0.2.1".parse().expect("an address");
        let machine = [
            ("lo", "127.0.0.1"),
            ("lo", "::1"),
            ("eth0", "2001:db8::1"),
            ("eth0", "fe80::1"),
            ("tailscale0", "100.64.0.7"),
            ("mk8sb-1a2b3c4d", "10.244.0.1"),
        ];
        for (text, expected) in [
            ("all", "127.0.0.1 ::1 100.64.0.7"),
            ("node", ""),
            ("localhost", "127.0.0.1 ::1"),
            ("100.64.0.0/10", "100.64.0.7"),
            ("100.64.0.7", "100.64.0.7"),
            ("::/0", "::1 2001:db8::1"),
        ] {
            let selector: AddressSelector = text.parse().expect(text);
            let selected = machine.iter().filter(|(link, ip)| selector.selects(link, ip.parse().expect(ip), node_ips));
            assert_eq!(selected.map(|(_, ip)| *ip).collect::<Vec<_>>().join(" "), expected, "{text}");
        }
        for text in ["", "eth0", "0.0.0.0", "10.0.0.0/33"] {
            assert!(text.parse::<AddressSelector>().is_err(), "{text}");
        }
    }
}
