//! IPv4 and IPv6 CIDR ranges.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::net::ip_family::{Family, HasIpFamily};

/// A network in CIDR form. Invariant: `base` has no bit set beyond the prefix, which is no longer than the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Cidr {
    base: IpAddr,
    prefix: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid CIDR, such as 10.244.1.0/24 or fd00:10:244:1::/64")]
pub struct InvalidCidr(String);

impl Cidr {
    /// Returns the network containing an address, or `None` for an invalid prefix length.
    pub fn containing(ip: impl Into<IpAddr>, prefix: u8) -> Option<Cidr> {
        let ip = ip.into();
        let host_bits = host_mask(Family::of(ip), prefix)?;
        Some(Cidr { base: address(Family::of(ip), number(ip) & !host_bits)?, prefix })
    }

    pub fn base(self) -> IpAddr {
        self.base
    }

    pub fn prefix(self) -> u8 {
        self.prefix
    }

    pub fn contains(self, ip: impl Into<IpAddr>) -> bool {
        Cidr::containing(ip, self.prefix) == Some(self)
    }

    /// Whether they have an address in common.
    pub fn overlaps(self, other: Cidr) -> bool {
        self.contains(other.base) || other.contains(self.base)
    }

    /// The nth address from the base on, if it is within the network.
    pub fn nth(self, n: u32) -> Option<IpAddr> {
        let ip = address(self.family(), number(self.base).checked_add(n.into())?)?;
        self.contains(ip).then_some(ip)
    }

    /// The inverse of [`Cidr::nth`].
    pub fn index_of(self, ip: IpAddr) -> Option<u32> {
        u32::try_from(number(ip).checked_sub(number(self.base))?).ok().filter(|_| self.contains(ip))
    }

    pub fn last(self) -> IpAddr {
        let last = number(self.base) | host_mask(self.family(), self.prefix).unwrap_or_default();
        address(self.family(), last).unwrap_or(self.base)
    }

    /// Iterates over the subnets with this prefix length, in ascending order.
    pub fn subnets(self, prefix: u8) -> impl Iterator<Item = Cidr> {
        let first = Cidr::containing(self.base, prefix).filter(|_| prefix >= self.prefix);
        let next = move |subnet: &Cidr| {
            Cidr::containing(address(self.family(), number(subnet.last()).checked_add(1)?)?, prefix)
        };
        std::iter::successors(first, next).take_while(move |subnet| self.contains(subnet.base))
    }

    /// Returns the number of addresses, saturating at `u32::MAX`.
    pub fn len(self) -> u32 {
        1u32.checked_shl((self.family().bits() - self.prefix).into()).unwrap_or(u32::MAX)
    }

    /// Always false: the smallest network has one address.
    pub fn is_empty(self) -> bool {
        false
    }
}

impl HasIpFamily for Cidr {
    const EXPECTED_SYNTAX: &'static str =
        "a network such as 10.244.0.0/16, or one of each family, such as 10.244.0.0/16,fd00:10:244::/56";

    fn family(&self) -> Family {
        Family::of(self.base)
    }
}

/// An address as a number.
pub fn number(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

/// Returns `None` if the number is too large for the family.
pub fn address(family: Family, number: u128) -> Option<IpAddr> {
    match family {
        Family::V4 => u32::try_from(number).ok().map(|bits| Ipv4Addr::from_bits(bits).into()),
        Family::V6 => Some(Ipv6Addr::from_bits(number).into()),
    }
}

/// Returns the host mask.
fn host_mask(family: Family, prefix: u8) -> Option<u128> {
    let bits = family.bits().checked_sub(prefix)?;
    Some(u128::MAX.checked_shr((128 - bits).into()).unwrap_or(0))
}

/// Parses a CIDR or a single address.
pub fn source_range(text: &str) -> Result<Cidr, &'static str> {
    let range = match text.parse::<IpAddr>() {
        Ok(ip) => Cidr::containing(ip, if ip.is_ipv4() { 32 } else { 128 }),
        Err(_) => text.parse().ok(),
    };
    range.ok_or("must be addresses or networks, such as 192.0.2.1,10.0.0.0/8")
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.prefix)
    }
}

impl FromStr for Cidr {
    type Err = InvalidCidr;

    fn from_str(text: &str) -> Result<Cidr, InvalidCidr> {
        let parse = || {
            let (ip, prefix) = text.split_once('/')?;
            Cidr::containing(ip.parse::<IpAddr>().ok()?, prefix.parse().ok()?)
        };
        parse().ok_or_else(|| InvalidCidr(text.to_owned()))
    }
}

impl TryFrom<String> for Cidr {
    type Error = InvalidCidr;

    fn try_from(text: String) -> Result<Cidr, InvalidCidr> {
        text.parse()
    }
}

impl From<Cidr> for String {
    fn from(cidr: Cidr) -> String {
        cidr.to_string()
    }
}

/// Parses a CIDR, keeping host bits. Rejects leading zeros, which some programs read as octal.
pub fn parse_strict(text: &str) -> Option<IpNet> {
    let (address, length) = text.split_once('/')?;
    let network = IpNet::new(address.parse().ok()?, length.parse().ok()?).ok()?;
    (network.prefix_len().to_string() == length).then_some(network)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_parse_and_hold_addresses() {
        let cidr: Cidr = "10.244.3.7/24".parse().unwrap();
        assert_eq!(cidr.to_string(), "10.244.3.0/24");
        assert!(cidr.contains(Ipv4Addr::new(10, 244, 3, 255)));
        assert!(!cidr.contains(Ipv4Addr::new(10, 244, 4, 0)));
        assert_eq!(cidr.nth(1), Some([10, 244, 3, 1].into()));
        assert_eq!(cidr.index_of([10, 244, 3, 1].into()), Some(1));
        assert_eq!(cidr.index_of([10, 244, 4, 1].into()), None);
        assert_eq!(cidr.nth(256), None);
        assert_eq!(cidr.len(), 256);
        assert_eq!(cidr.last(), IpAddr::from([10, 244, 3, 255]));
        let default_route: Cidr = "0.0.0.0/0".parse().unwrap();
        assert_eq!(default_route.last(), Ipv4Addr::BROADCAST);
        assert!(default_route.contains(Ipv4Addr::BROADCAST));
        let host: Cidr = "1.2.3.4/32".parse().unwrap();
        assert_eq!((host.len(), host.nth(1)), (1, None));
        let subnets = |cidr: Cidr, prefix| cidr.subnets(prefix).map(|part| part.to_string()).collect::<Vec<_>>();
        assert_eq!(subnets(cidr, 25), ["10.244.3.0/25", "10.244.3.128/25"]);
        assert_eq!(subnets(cidr, 24), ["10.244.3.0/24"]);
        assert_eq!((subnets(cidr, 23).len(), subnets(default_route, 1).len()), (0, 2));
        for invalid in ["", "10.0.0.0", "10.0.0.0/33", "10.0.0/8", "fd00::/129", "fd00/8", "10.0.0.0/x"] {
            assert_eq!(invalid.parse::<Cidr>(), Err(InvalidCidr(invalid.to_owned())));
        }
    }

    #[test]
    fn supports_ipv6_networks() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let cidr: Cidr = "fd00:1:2:3ff::9/56".parse().unwrap();
        assert_eq!(cidr.to_string(), "fd00:1:2:300::/56");
        assert_eq!((cidr.nth(2), cidr.len()), (Some(ip("fd00:1:2:300::2")), u32::MAX));
        assert_eq!(cidr.last(), ip("fd00:1:2:3ff:ffff:ffff:ffff:ffff"));
        assert_eq!(cidr.subnets(64).nth(255).map(|last| last.to_string()).as_deref(), Some("fd00:1:2:3ff::/64"));
        assert_eq!(cidr.subnets(64).count(), 256);
        assert!(!cidr.contains(ip("10.0.0.1")) && !cidr.overlaps("0.0.0.0/0".parse().unwrap()));
        let default_route: Cidr = "::/0".parse().unwrap();
        assert!(default_route.overlaps(cidr) && !default_route.contains(ip("10.0.0.1")));
        assert_eq!(
            (default_route.last(), default_route.subnets(1).count()),
            (Ipv6Addr::from_bits(u128::MAX).into(), 2)
        );
    }
}
