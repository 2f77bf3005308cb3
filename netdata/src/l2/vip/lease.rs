//! Assigns a virtual IP with a lifetime, after which the kernel removes it.
//!
//! The address is on the loopback interface, host-scoped (IPv4) and deprecated (IPv6), so the kernel does not choose it
//! as the source of connections to other hosts.

use std::{net::IpAddr, time::Duration};

use api::net::ip_family::Family;
use rtnetlink::packet_route::address::{AddressAttribute, AddressFlags, AddressScope, CacheInfo};
pub use shared::link_monitor::is_lease;

use crate::{
    error::{Error, Result},
    podnet::links::{LOOPBACK_INDEX, Links},
};

/// The shortest lifetime that the kernel accepts. It is over by the time a successor has been elected.
pub const DURATION: Duration = Duration::from_secs(1);

pub async fn renew(links: &Links, ip: IpAddr) -> Result<()> {
    let mut request = links.handle.address().add(LOOPBACK_INDEX, ip, Family::of(ip).bits()).replace();
    let mut lifetimes = CacheInfo::default();
    lifetimes.ifa_valid = DURATION.as_secs() as u32;
    let message = request.message_mut();
    message.header.scope = AddressScope::Host;
    message.attributes.push(AddressAttribute::CacheInfo(lifetimes));
    if ip.is_ipv6() {
        message.attributes.push(AddressAttribute::Flags(AddressFlags::Nodad | AddressFlags::Noprefixroute));
    }
    request.execute().await.map_err(Error::netlink("add address", ip.to_string()))
}

/// Removes the address early, unless another program has assigned it.
pub async fn end(links: &Links, ip: IpAddr) -> Result<()> {
    if links.addresses().await?.iter().any(|address| address.ip == ip) {
        return Ok(());
    }
    links.remove_host_address(ip).await
}
