//! `--node-interface`: takes the node's IP address from a network interface.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use netdata::Dual;

/// Returns the interface's first routable address, preferring IPv4. If `--node-ip` is set, it must be on the interface.
pub fn node_ips(interface: &str, configured: Option<Dual<IpAddr>>) -> Result<Dual<IpAddr>> {
    let entries = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name == interface);
    let addresses = entries.filter_map(|entry| {
        let address = entry.address?;
        let v4 = address.as_sockaddr_in().map(|v4| v4.ip()).filter(|ip| !ip.is_link_local());
        let v6 = address.as_sockaddr_in6().map(|v6| v6.ip()).filter(|ip| !ip.is_unicast_link_local());
        v4.map(IpAddr::from).or(v6.map(IpAddr::from))
    });
    let addresses: Vec<IpAddr> = addresses.collect();
    let first = addresses.iter().min_by_key(|ip| ip.is_ipv6());
    let first = first.context("no such interface has an IP address; `ip address` lists the interfaces")?;
    let Some(configured) = configured else { return Ok(Dual::from(*first)) };
    for ip in configured.iter() {
        ensure!(addresses.contains(&ip), "pod traffic uses --node-ip {ip}, which is not on this interface");
    }
    Ok(configured)
}
