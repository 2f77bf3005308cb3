//! Finds this machine's addresses without using its routes.

use std::net::{IpAddr, UdpSocket};

use nix::{ifaddrs::InterfaceAddress, net::if_::InterfaceFlags, sys::socket::SockaddrStorage};

/// Name prefixes of interfaces that lead only to this machine's containers and virtual machines.
const GUEST_LINK_PREFIXES: [&str; 12] =
    ["mk8", "mkd-", "cni", "flannel", "kube-", "docker", "podman", "veth", "virbr", "lxcbr", "lxdbr", "incusbr"];

/// Docker names a network's bridge `br-` and this many digits of the network's ID.
const DOCKER_ID_DIGITS: usize = 12;

/// Returns the addresses at which other machines may reach this one. Those of connected interfaces come first.
pub fn candidates() -> Vec<IpAddr> {
    let mut entries: Vec<InterfaceAddress> = nix::ifaddrs::getifaddrs().into_iter().flatten().collect();
    entries.retain(|entry| !entry.flags.intersects(InterfaceFlags::IFF_LOOPBACK | InterfaceFlags::IFF_POINTOPOINT));
    entries.sort_by_key(|entry| !entry.flags.contains(InterfaceFlags::IFF_RUNNING));
    let candidate = |entry: &InterfaceAddress| {
        let ip = ip_of(entry.address?)?;
        (is_on_lan(&entry.interface_name, ip, ip_of(entry.netmask?)?) && is_assigned(ip)).then_some(ip)
    };
    entries.iter().filter_map(candidate).collect()
}

/// An address of this machine on a network that carries broadcasts to other machines.
#[derive(Clone, Debug)]
pub struct LanAddress {
    pub interface: String,
    pub index: u32,
    pub mac: [u8; 6],
    pub ip: IpAddr,
    netmask: IpAddr,
}

impl LanAddress {
    /// Whether `ip` is in this address's subnet.
    pub fn is_neighbor(&self, ip: IpAddr) -> bool {
        self.subnet_of(ip) == self.subnet_of(self.ip)
    }

    /// Applies the netmask. Returns `None` for an address of the other family.
    pub(crate) fn subnet_of(&self, ip: IpAddr) -> Option<IpAddr> {
        match (ip, self.netmask) {
            (IpAddr::V4(ip), IpAddr::V4(netmask)) => Some(IpAddr::V4(ip & netmask)),
            (IpAddr::V6(ip), IpAddr::V6(netmask)) => Some(IpAddr::V6(ip & netmask)),
            _ => None,
        }
    }
}

/// Returns this machine's addresses on LANs. Loopback, tunnels and the networks of pods and guests are none.
pub fn lan_addresses() -> Vec<LanAddress> {
    let mut entries: Vec<InterfaceAddress> = nix::ifaddrs::getifaddrs().into_iter().flatten().collect();
    entries.retain(|entry| entry.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_BROADCAST));
    let lan_address = |entry: &InterfaceAddress| {
        let ip = ip_of(entry.address?)?;
        let netmask = ip_of(entry.netmask?)?;
        // An IPv4 address may have a label, such as `eth0:1`.
        let interface = entry.interface_name.split(':').next().filter(|name| is_on_lan(name, ip, netmask))?;
        let mut of_interface = entries.iter().filter(|other| other.interface_name == interface);
        let link = of_interface.find_map(|other| other.address.as_ref()?.as_link_addr())?;
        let index = u32::try_from(link.ifindex()).ok()?;
        Some(LanAddress { interface: interface.to_owned(), index, mac: link.addr()?, ip, netmask })
    };
    entries.iter().filter_map(lan_address).collect()
}

/// Whether this machine has the address, and a program can listen on it.
pub fn is_assigned(ip: IpAddr) -> bool {
    // With `ip_nonlocal_bind`, which is common beside keepalived, any address can be bound.
    UdpSocket::bind((ip, 0)).is_ok() && !is_remote(ip)
}

/// Returns the IP address in a socket address of either family.
pub fn ip_of(address: SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
    v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
}

/// Whether the address is known to be none of this machine's.
fn is_remote(ip: IpAddr) -> bool {
    if ip.is_loopback() || ip.is_unspecified() {
        return false;
    }
    nix::ifaddrs::getifaddrs().is_ok_and(|mut entries| entries.all(|entry| entry.address.and_then(ip_of) != Some(ip)))
}

fn is_on_lan(interface: &str, ip: IpAddr, netmask: IpAddr) -> bool {
    let is_of_guests = GUEST_LINK_PREFIXES.iter().any(|prefix| interface.starts_with(prefix))
        || interface.strip_prefix("br-").is_some_and(|id| id.len() == DOCKER_ID_DIGITS);
    // Overlay networks and virtual IPs have addresses without a subnet.
    let has_subnet = match ip {
        IpAddr::V4(ip) => !ip.is_link_local() && netmask != IpAddr::from([u8::MAX; 4]),
        IpAddr::V6(ip) => !ip.is_unicast_link_local() && netmask != IpAddr::from([u8::MAX; 16]),
    };
    has_subnet && !is_of_guests
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_on_no_interface_is_remote_unless_loopback() {
        for (ip, expected) in [("203.0.113.77", true), ("127.0.0.2", false), ("0.0.0.0", false)] {
            assert_eq!(is_remote(ip.parse().unwrap()), expected, "{ip}");
        }
    }

    #[test]
    fn neighbors_are_in_the_subnet() {
        for (ip, netmask, other, expected) in [
            ("192.168.1.5", "255.255.255.0", "192.168.1.9", true),
            ("192.168.1.5", "255.255.255.0", "192.168.2.9", false),
            ("192.168.1.5", "255.255.255.0", "fd00::9", false),
            ("fd00::5", "ffff:ffff:ffff:ffff::", "fd00::9", true),
            ("fd00::5", "ffff:ffff:ffff:ffff::", "::1", false),
        ] {
            let [ip, netmask, other] = [ip, netmask, other].map(|text| text.parse::<IpAddr>().unwrap());
            let lan = LanAddress { interface: "eth0".to_owned(), index: 2, mac: [2; 6], ip, netmask };
            assert_eq!(lan.is_neighbor(other), expected, "{ip} {other}");
        }
    }

    #[test]
    fn container_networks_and_link_local_addresses_are_no_candidates() {
        for (interface, ip, netmask, expected) in [
            ("eth0", "192.168.1.5", "255.255.255.0", true),
            ("br-lan", "fd00::5", "ffff:ffff:ffff:ffff::", true),
            ("eth0", "169.254.1.5", "255.255.0.0", false),
            ("eth0", "fe80::5", "ffff:ffff:ffff:ffff::", false),
            ("mk8sb-1a2b3c4d", "10.244.0.1", "255.255.255.0", false),
            ("docker0", "172.17.0.1", "255.255.0.0", false),
            ("br-0123456789ab", "172.18.0.1", "255.255.0.0", false),
            ("cilium_host", "10.244.0.7", "255.255.255.255", false),
        ] {
            assert_eq!(is_on_lan(interface, ip.parse().unwrap(), netmask.parse().unwrap()), expected, "{ip}");
        }
    }
}
