//! Validates `--node-ip` against the addresses of the machine.

use std::{
    io::ErrorKind,
    net::{IpAddr, UdpSocket},
};

use netdata::Dual;

use crate::Error;

/// Fails if the machine lacks the primary address. The second may appear later, as with router advertisements.
pub fn validate(ips: Dual<IpAddr>) -> Result<(), Error> {
    let assigned = assigned_addresses();
    // Either suffices: 127.0.0.2 is on no interface, and a tentative IPv6 address cannot be bound yet.
    let cannot_bind =
        |ip: IpAddr| UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable);
    let Some(missing) = ips.iter().find(|ip| !assigned.contains(ip) && cannot_bind(*ip)) else { return Ok(()) };
    if missing != ips.first() {
        tracing::warn!(
            "--node-ip {missing} is not an address of this machine: the node is unreachable there until it is assigned"
        );
        return Ok(());
    }
    let usable: Vec<String> = assigned.iter().filter(|ip| !ip.is_loopback()).map(IpAddr::to_string).collect();
    let usable = if usable.is_empty() { "none".to_owned() } else { usable.join(", ") };
    Err(Error::Refused(format!(
        "--node-ip {missing} is not an address of this machine, which has {usable}; \
         for a public address that NAT forwards to it, use --node-external-ip"
    )))
}

/// Returns the addresses of all interfaces, except link-local IPv6 addresses.
fn assigned_addresses() -> Vec<IpAddr> {
    let addresses = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|entry| {
        let address = entry.address?;
        let v6 = address.as_sockaddr_in6().map(|v6| v6.ip()).filter(|ip| !ip.is_unicast_link_local());
        address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip())).or(v6.map(IpAddr::from))
    });
    addresses.collect()
}
