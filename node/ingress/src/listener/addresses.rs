//! Selects the machine's addresses at which the proxy listens besides the node IPs.
//!
//! Each gets a socket of its own. A wildcard socket would keep other programs from the port at every address.

use std::{future::pending, net::IpAddr, str::FromStr};

use api::net::{
    cidr::{Cidr, source_range},
    ip_family::{Dual, Family},
};
use nix::ifaddrs::getifaddrs;
use serde::{Deserialize, Serialize};
use shared::{
    link_monitor,
    pod_network::{DEV_LINK_PREFIX, LINK_PREFIX},
};
use tokio::{sync::mpsc, time::sleep};

use crate::{Config, DEBOUNCE, upstream::nodes::LocalAddresses};

/// The TCP ports served at these addresses, besides those of IngressClasses. With others, a Gateway could pose as a
/// service that the machine expects at localhost, such as a registry or a name server.
pub const WEB_PORTS: [u16; 2] = [80, 443];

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
    fn selects(self, interface: &str, ip: IpAddr, node_ips: Dual<IpAddr>) -> bool {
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

/// Follows the machine's addresses.
pub struct OtherAddresses<'a> {
    config: &'a Config,
    current: LocalAddresses,
    changes: mpsc::Receiver<()>,
    /// Whether a change was signalled and not read yet. It makes `changed` safe to cancel.
    is_outdated: bool,
}

impl<'a> OtherAddresses<'a> {
    pub fn watch(config: &'a Config) -> OtherAddresses<'a> {
        let changes = link_monitor::subscribe([Family::V4, Family::V6].into_iter(), |_| true);
        OtherAddresses { config, current: LocalAddresses::default(), changes, is_outdated: false }
    }

    /// Reads the addresses. Keeps the previous ones if that fails.
    pub fn refresh(&mut self) -> &LocalAddresses {
        self.is_outdated = false;
        match list(self.config) {
            Ok(addresses) => self.current = addresses,
            Err(error) => tracing::warn!(%error, "failed to list the machine's addresses for the ingress"),
        }
        &self.current
    }

    /// Waits until the addresses differ from those last read.
    pub async fn changed(&mut self) {
        let previous = self.current.clone();
        while self.is_outdated || self.changes.recv().await.is_some() {
            self.is_outdated = true;
            sleep(DEBOUNCE).await;
            if *self.refresh() != previous {
                return;
            }
        }
        pending().await
    }
}

fn list(config: &Config) -> nix::Result<LocalAddresses> {
    // A node without a network has no other address that its users know.
    let is_offline = config.node_ips.iter().any(|ip| ip == Family::of(ip).offline_address());
    let is_localhost_implied = is_offline && config.addresses.is_empty();
    let selectors = if is_localhost_implied { &[AddressSelector::Localhost] } else { config.addresses.as_slice() };
    let mut addresses = LocalAddresses::default();
    for entry in getifaddrs()? {
        let Some(ip) = entry.address.and_then(utils::host_address::ip_of) else { continue };
        let selects = |selector: &AddressSelector| selector.selects(&entry.interface_name, ip, config.node_ips);
        if ip != config.cluster_dns && selectors.iter().any(selects) {
            addresses.selected.insert(ip);
        }
        // No backend can have these, and each new pod's link would count as a change.
        if !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()) {
            addresses.all.insert(ip);
        }
    }
    Ok(addresses)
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
