//! Assigns [`Family::offline_address`] to the loopback interface.
//!
//! The address stays when the network returns, because running pods may have it in their environment. All nodes of the
//! machine share it.

use api::net::ip_family::Family;

use crate::{error::Result, names::BRIDGE_PREFIX, podnet::links::Links};

pub async fn assign(family: Family) -> Result<()> {
    Links::open()?.ensure_host_address(family.offline_address()).await
}

/// Removes the address, unless the machine still has a node's bridge.
pub(crate) async fn remove_if_unused(links: &Links, family: Family) -> Result<()> {
    let is_used =
        nix::ifaddrs::getifaddrs().into_iter().flatten().any(|entry| entry.interface_name.starts_with(BRIDGE_PREFIX));
    if is_used { Ok(()) } else { links.remove_host_address(family.offline_address()).await }
}
