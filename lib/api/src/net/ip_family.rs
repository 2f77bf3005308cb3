//! IP families, and single- or dual-stack pairs of values.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub fn of(ip: IpAddr) -> Family {
        if ip.is_ipv4() { Family::V4 } else { Family::V6 }
    }

    /// Returns the name used in API objects.
    pub fn name(self) -> &'static str {
        match self {
            Family::V4 => "IPv4",
            Family::V6 => "IPv6",
        }
    }

    pub fn parse(name: &str) -> Option<Family> {
        [Family::V4, Family::V6].into_iter().find(|family| family.name() == name)
    }

    pub fn other(self) -> Family {
        match self {
            Family::V4 => Family::V6,
            Family::V6 => Family::V4,
        }
    }

    /// Returns the address length in bits.
    pub fn bits(self) -> u8 {
        match self {
            Family::V4 => 32,
            Family::V6 => 128,
        }
    }

    /// Returns the wildcard address.
    pub fn unspecified(self) -> IpAddr {
        match self {
            Family::V4 => Ipv4Addr::UNSPECIFIED.into(),
            Family::V6 => Ipv6Addr::UNSPECIFIED.into(),
        }
    }

    pub fn loopback(self) -> IpAddr {
        match self {
            Family::V4 => Ipv4Addr::LOCALHOST.into(),
            Family::V6 => Ipv6Addr::LOCALHOST.into(),
        }
    }

    /// Returns the node IP of a machine that has no address. Unlike a loopback address, it is valid in endpoints, and
    /// pods can reach it. No network uses these dummy addresses (RFC 7600 and 9780).
    pub fn offline_address(self) -> IpAddr {
        match self {
            Family::V4 => Ipv4Addr::new(192, 0, 0, 8).into(),
            Family::V6 => Ipv6Addr::new(0x100, 0, 0, 1, 0, 0, 0, 1).into(),
        }
    }

    /// Returns a documentation address (RFC 5737 and 3849). No real network uses it, so a route lookup for it finds the
    /// default route, if there is one.
    pub fn documentation_address(self) -> IpAddr {
        match self {
            Family::V4 => Ipv4Addr::new(192, 0, 2, 1).into(),
            Family::V6 => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
        }
    }

    /// Returns the prefix length of a node's pod CIDR. A /24 has room for 254 pods, more than any node's pod limit, and
    /// /64 is the smallest standard IPv6 subnet.
    pub fn node_prefix_len(self) -> u8 {
        match self {
            Family::V4 => 24,
            Family::V6 => 64,
        }
    }
}

/// A value that belongs to one IP family.
pub trait HasIpFamily: Copy + fmt::Display + FromStr {
    /// Describes the expected syntax in error messages.
    const EXPECTED_SYNTAX: &'static str;

    fn family(&self) -> Family;
}

impl HasIpFamily for IpAddr {
    const EXPECTED_SYNTAX: &'static str =
        "an address such as 10.0.0.1, or one of each family, such as 10.0.0.1,fd00::1";

    fn family(&self) -> Family {
        Family::of(*self)
    }
}

/// One value, or one per family. The first is of the cluster's primary family, which single-stack clients use.
/// Invariant: `second` is of the other family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String", bound = "T: HasIpFamily")]
pub struct Dual<T> {
    first: T,
    second: Option<T>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {expected}")]
pub struct InvalidDual {
    text: String,
    expected: &'static str,
}

impl<T: HasIpFamily> Dual<T> {
    /// Returns `None` unless there is one value, or one of each family.
    pub fn from_values(values: impl IntoIterator<Item = T>) -> Option<Dual<T>> {
        let mut values = values.into_iter();
        let (first, second) = (values.next()?, values.next());
        let is_valid = values.next().is_none() && second.is_none_or(|second| second.family() != first.family());
        is_valid.then_some(Dual { first, second })
    }

    pub fn first(self) -> T {
        self.first
    }

    pub fn iter(self) -> impl Iterator<Item = T> + Clone {
        [Some(self.first), self.second].into_iter().flatten()
    }

    pub fn families(self) -> impl Iterator<Item = Family> + Clone {
        self.iter().map(|value| value.family())
    }

    /// Maps both values. The function must preserve the family.
    pub fn map<U: HasIpFamily>(self, transform: impl Fn(T) -> U) -> Dual<U> {
        Dual { first: transform(self.first), second: self.second.map(transform) }
    }

    pub fn get(self, family: Family) -> Option<T> {
        self.iter().find(|value| value.family() == family)
    }
}

impl<T: HasIpFamily> From<T> for Dual<T> {
    fn from(first: T) -> Dual<T> {
        Dual { first, second: None }
    }
}

impl<T: HasIpFamily> fmt::Display for Dual<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.first)?;
        self.second.iter().try_for_each(|second| write!(f, ",{second}"))
    }
}

impl<T: HasIpFamily> FromStr for Dual<T> {
    type Err = InvalidDual;

    fn from_str(text: &str) -> Result<Dual<T>, InvalidDual> {
        let values: Result<Vec<T>, _> = text.split(',').map(|part| part.trim().parse()).collect();
        values
            .ok()
            .and_then(Dual::from_values)
            .ok_or_else(|| InvalidDual { text: text.to_owned(), expected: T::EXPECTED_SYNTAX })
    }
}

impl<T: HasIpFamily> TryFrom<String> for Dual<T> {
    type Error = InvalidDual;

    fn try_from(text: String) -> Result<Dual<T>, InvalidDual> {
        text.parse()
    }
}

impl<T: HasIpFamily> From<Dual<T>> for String {
    fn from(dual: Dual<T>) -> String {
        dual.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_single_or_dual_stack_addresses() {
        for (text, families) in [
            ("10.0.0.1", Some(vec![Family::V4])),
            ("fd00::1, 10.0.0.1", Some(vec![Family::V6, Family::V4])),
            ("10.0.0.1,10.0.0.2", None),
            ("10.0.0.1,fd00::1,fd00::2", None),
            ("10.0.0.1,", None),
            ("", None),
        ] {
            let parsed = text.parse::<Dual<IpAddr>>();
            assert_eq!(parsed.as_ref().ok().map(|dual| dual.families().collect()), families, "{text}");
            if let Ok(dual) = parsed {
                assert_eq!(dual.to_string(), text.replace(' ', ""));
            }
        }
    }
}
