//! Chooses the subnet of the nodes of a development cluster. Pure.

use std::net::{Ipv4Addr, Ipv6Addr};

use api::net::{cidr::Cidr, ip_family::Family};

use utils::fnv;

/// The /16 networks to take a /24 from. They avoid the ranges of named clusters, and the first two also those of Docker
/// and podman. The last is reserved for benchmarks, and is left when a VPN routes all private addresses.
const V4_BLOCKS: [[u8; 2]; 4] = [[10, 94], [172, 16], [192, 168], [198, 19]];

/// Shorter routes stand for a default route, such as the `0.0.0.0/1` of a VPN.
const MIN_CONFLICTING_PREFIX: u8 = 8;

/// Returns `previous` if it is still free, and otherwise the first free subnet. The order depends on `id`,
/// so that clusters that start at the same time are unlikely to choose the same one.
pub fn choose(family: Family, id: &str, previous: Option<Cidr>, taken: &[Cidr]) -> Option<Cidr> {
    let [.., a, b, c, start] = fnv(id.as_bytes()).to_be_bytes();
    let numbers = || (0..=u8::MAX).map(|n| n.wrapping_add(start));
    let v4 = |[x, y]: [u8; 2]| numbers().filter_map(move |n| Cidr::containing(Ipv4Addr::new(x, y, n, 0), 24));
    let v6 = |n| Cidr::containing(Ipv6Addr::from([0xfd, 0x94, a, b, c, n, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]), 64);
    let candidates: Vec<Cidr> = match family {
        Family::V4 => V4_BLOCKS.into_iter().flat_map(v4).collect(),
        Family::V6 => numbers().filter_map(v6).collect(),
    };
    let is_free = |subnet: &Cidr| !taken.iter().any(|it| it.prefix() >= MIN_CONFLICTING_PREFIX && it.overlaps(*subnet));
    previous.into_iter().chain(candidates).find(is_free)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnet_avoids_taken_ranges() {
        let cidr = |text: &str| text.parse::<Cidr>().unwrap();
        for (previous, taken, within) in [
            (None, "0.0.0.0/1 128.0.0.0/1", Some("10.94.0.0/16")),
            (Some("172.16.7.0/24"), "172.16.8.0/24", Some("172.16.7.0/24")),
            (Some("172.16.7.0/24"), "172.16.7.9/32", Some("10.94.0.0/16")),
            (None, "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16", Some("198.19.0.0/16")),
            (None, "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 198.18.0.0/15", None),
        ] {
            let ranges: Vec<Cidr> = taken.split(' ').map(cidr).collect();
            let chosen = choose(Family::V4, "0000000a", previous.map(cidr), &ranges);
            assert_eq!(chosen.is_some(), within.is_some(), "{taken}");
            assert!(chosen.zip(within).is_none_or(|(chosen, within)| cidr(within).contains(chosen.base())), "{taken}");
        }
    }
}
