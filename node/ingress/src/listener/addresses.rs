//! Selects the machine's addresses at which the proxy listens besides the node IPs.
//!
//! Each gets a socket of its own. A wildcard socket would keep other programs from the port at every address.

use std::{future::pending, net::IpAddr};

use api::net::ip_family::Family;
use nix::ifaddrs::getifaddrs;
use shared::{
    ingress_proxy::{AddressSelector, Config},
    link_monitor,
};
use tokio::{sync::mpsc, time::sleep};

use crate::{DEBOUNCE, upstream::nodes::LocalAddresses};

/// The TCP ports served at these addresses, besides those of IngressClasses. With others, a Gateway could pose as a
/// service that the machine expects at localhost, such as a registry or a name server.
pub const WEB_PORTS: [u16; 2] = [80, 443];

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
