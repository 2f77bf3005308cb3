//! Encodes and parses ARP (RFC 826, RFC 5227), neighbor discovery (RFC 4861) and election packets. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use api::net::ip_family::Family;

use super::election::{Advertisement, MessageKind, NodeId};

pub type Mac = [u8; 6];

const BROADCAST: Mac = [0xff; 6];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ALL_NODES_MAC: Mac = [0x33, 0x33, 0, 0, 0, 1];

/// IEEE 802 local experimental EtherType 1. IP firewalls do not see it.
pub const ELECTION_ETHER_TYPE: u16 = 0x88b5;
/// Protocol identifier and version.
const MAGIC: [u8; 4] = *b"mk8\x01";
/// Follows the addresses, in place of padding. Padding is not always zero, so one bit would not do.
const ACK_REQUEST: [u8; 4] = *b"ack?";
/// Fits the IPv6 minimum MTU.
const MAX_ADDRESSES_PER_PACKET: usize = 75;

/// Ethernet and IPv4, and the lengths of their addresses.
const ARP_HEADER_PREFIX: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
const ARP_REPLY: [u8; 2] = [0, 2];

/// Offsets in an IPv6 packet.
pub const NEXT_HEADER_OFFSET: usize = 6;
pub const PAYLOAD_OFFSET: usize = 40;
pub const ICMPV6: u8 = 58;
pub const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const SOLICITED_FLAG: u8 = 0x40;
const OVERRIDE_FLAG: u8 = 0x20;
/// A packet with this hop limit has passed no router.
const ON_LINK_HOP_LIMIT: u8 = 255;

/// A payload and its destination. The kernel adds the Ethernet header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    pub to: Mac,
    pub bytes: Vec<u8>,
}

/// An ARP request or neighbor solicitation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NeighborQuery {
    pub target: IpAddr,
    /// Unspecified during duplicate address detection.
    from: IpAddr,
}

/// Returns the EtherType used for address resolution.
pub fn neighbor_ether_type(family: Family) -> u16 {
    match family {
        Family::V4 => 0x0806,
        Family::V6 => 0x86dd,
    }
}

/// Returns the solicited-node multicast group of `ip`.
pub fn solicited_node(ip: Ipv6Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0).to_bits() | ip.to_bits() & 0xff_ffff)
}

pub fn parse_query(family: Family, bytes: &[u8]) -> Option<NeighborQuery> {
    match family {
        Family::V4 => {
            let rest = bytes.strip_prefix(&ARP_HEADER_PREFIX)?.strip_prefix(&ARP_REQUEST)?;
            // `rest` is the sender's MAC and IP, then the target's MAC and IP.
            let (from, target) = (Ipv4Addr::from(bytes_at::<4>(rest, 6)?), Ipv4Addr::from(bytes_at::<4>(rest, 16)?));
            // Ignore a gratuitous ARP, which is a request for the sender's own address.
            (from != target).then_some(NeighborQuery { target: target.into(), from: from.into() })
        }
        Family::V6 => {
            let is_solicitation = bytes_at(bytes, NEXT_HEADER_OFFSET)? == [ICMPV6, ON_LINK_HOP_LIMIT]
                && bytes_at(bytes, PAYLOAD_OFFSET)? == [SOLICITATION, 0];
            is_solicitation.then_some(NeighborQuery {
                target: bytes_at::<16>(bytes, PAYLOAD_OFFSET + 8)?.into(),
                from: bytes_at::<16>(bytes, 8)?.into(),
            })
        }
    }
}

/// Builds the reply that maps the requested address to `own_mac`.
pub fn reply(query: NeighborQuery, requester: Mac, own_mac: Mac) -> Packet {
    match (query.target, query.from) {
        (IpAddr::V4(target), IpAddr::V4(from)) => {
            Packet { to: requester, bytes: arp(ARP_REPLY, (own_mac, target), (requester, from)) }
        }
        (IpAddr::V6(target), IpAddr::V6(from)) if !from.is_unspecified() => Packet {
            to: requester,
            bytes: neighbor_advertisement(SOLICITED_FLAG | OVERRIDE_FLAG, own_mac, target, from),
        },
        // Duplicate address detection has no source address to reply to, so the reply goes to all nodes.
        (target, _) => announcement(target, own_mac),
    }
}

/// Builds a gratuitous ARP or an unsolicited neighbor advertisement.
pub fn announcement(ip: IpAddr, own_mac: Mac) -> Packet {
    match ip {
        IpAddr::V4(ip) => Packet { to: BROADCAST, bytes: arp(ARP_REQUEST, (own_mac, ip), ([0; 6], ip)) },
        IpAddr::V6(ip) => {
            Packet { to: ALL_NODES_MAC, bytes: neighbor_advertisement(OVERRIDE_FLAG, own_mac, ip, ALL_NODES) }
        }
    }
}

/// Encodes an advertisement: magic, sender, kind, address count (short frames are padded), and IPv6-mapped addresses.
pub fn encode_advertisement(advertisement: &Advertisement) -> impl Iterator<Item = Packet> {
    let Advertisement { from, kind, addresses, requests_ack } = advertisement;
    addresses.chunks(MAX_ADDRESSES_PER_PACKET).map(move |addresses| {
        let mut bytes = [&MAGIC[..], &from.0.to_be_bytes(), &[*kind as u8, addresses.len() as u8]].concat();
        bytes.extend(addresses.iter().flat_map(|ip| match ip {
            IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
            IpAddr::V6(ip) => ip.octets(),
        }));
        if *requests_ack {
            bytes.extend(ACK_REQUEST);
        }
        Packet { to: BROADCAST, bytes }
    })
}

pub fn parse_advertisement(bytes: &[u8]) -> Option<Advertisement> {
    let (from, rest) = bytes.strip_prefix(&MAGIC)?.split_first_chunk()?;
    let (&[kind_byte, count], rest) = rest.split_first_chunk()?;
    let addresses = rest.as_chunks::<16>().0.get(..count.into())?;
    Some(Advertisement {
        from: NodeId(u64::from_be_bytes(*from)),
        kind: [MessageKind::Hold, MessageKind::Bid, MessageKind::Release, MessageKind::Ack, MessageKind::Pause]
            .into_iter()
            .find(|it| *it as u8 == kind_byte)?,
        addresses: addresses.iter().map(|octets| Ipv6Addr::from(*octets).to_canonical()).collect(),
        requests_ack: rest[size_of_val(addresses)..].starts_with(&ACK_REQUEST),
    })
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn arp(operation: [u8; 2], sender: (Mac, Ipv4Addr), target: (Mac, Ipv4Addr)) -> Vec<u8> {
    [&ARP_HEADER_PREFIX[..], &operation, &sender.0, &sender.1.octets(), &target.0, &target.1.octets()].concat()
}

fn neighbor_advertisement(flags: u8, mac: Mac, ip: Ipv6Addr, to: Ipv6Addr) -> Vec<u8> {
    // The target is followed by the link-layer address option.
    let mut body = [&[ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0][..], &ip.octets(), &[2, 1], &mac].concat();
    let (addresses, length) = ([ip.octets(), to.octets()].concat(), body.len() as u8);
    let checksum_input = [&addresses[..], &[0, length, 0, ICMPV6], &body].concat();
    let sum: u32 = checksum_input.as_chunks().0.iter().map(|chunk| u32::from(u16::from_be_bytes(*chunk))).sum();
    // The sum in ones' complement (RFC 1071) is the remainder by 0xffff, and never zero.
    let checksum = !(((sum - 1) % 0xffff + 1) as u16);
    body[2..4].copy_from_slice(&checksum.to_be_bytes());
    // The IPv6 header: version 6, payload length, next header, hop limit and addresses.
    [&[0x60, 0, 0, 0, 0, length, ICMPV6, ON_LINK_HOP_LIMIT][..], &addresses, &body].concat()
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    const OWN_MAC: Mac = [2, 0, 0, 0, 0, 1];
    const REQUESTER: Mac = [2, 0, 0, 0, 0, 9];

    #[test]
    fn advertisements_round_trip() {
        let addresses: Vec<IpAddr> =
            (0..100).map(|n| [10, 0, 0, n].into()).chain(["fd77::1".parse().unwrap()]).collect();
        let original =
            Advertisement { from: NodeId::of("a"), kind: MessageKind::Release, addresses, requests_ack: false };
        let packets: Vec<Packet> = encode_advertisement(&original).collect();
        // A header of 14 bytes, then 75 and 26 addresses of 16 bytes.
        assert_eq!(packets.iter().map(|packet| packet.bytes.len()).collect::<Vec<_>>(), [1214, 430]);
        for (packet, addresses) in packets.iter().zip(original.addresses.chunks(MAX_ADDRESSES_PER_PACKET)) {
            let padded = [&packet.bytes[..], &[0; 20]].concat();
            assert_eq!(
                parse_advertisement(&padded),
                Some(Advertisement { addresses: addresses.to_vec(), ..original.clone() })
            );
            assert!((0..packet.bytes.len()).all(|end| parse_advertisement(&packet.bytes[..end]).is_none()));
        }
        let request = encode_advertisement(&Advertisement { requests_ack: true, ..original }).next().unwrap();
        assert!(request.bytes.starts_with(&packets[0].bytes), "the request only follows the addresses");
        assert!(parse_advertisement(&request.bytes).unwrap().requests_ack);
    }

    #[test]
    fn replies_only_to_neighbor_queries() {
        let (v4, v6) = (Ipv4Addr::new(10, 0, 0, 5), Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0x12, 0x3456));
        let arp_request = |from: [u8; 4]| arp(ARP_REQUEST, (REQUESTER, from.into()), ([0; 6], v4));
        let solicitation = |from: &str, hops: u8| {
            let addresses = [from.parse::<Ipv6Addr>().unwrap().octets(), solicited_node(v6).octets()].concat();
            [&[0x60, 0, 0, 0, 0, 24, ICMPV6, hops][..], &addresses, &[SOLICITATION, 0, 0, 0, 0, 0, 0, 0], &v6.octets()]
                .concat()
        };
        for (family, bytes, expected_destination) in [
            (Family::V4, arp_request([10, 0, 0, 9]), Some(REQUESTER)),
            (Family::V4, arp_request([0; 4]), Some(REQUESTER)),
            (Family::V4, announcement(v4.into(), REQUESTER).bytes, None),
            (Family::V4, arp(ARP_REPLY, (REQUESTER, [10, 0, 0, 9].into()), (OWN_MAC, v4)), None),
            (Family::V6, solicitation("fe80::9", ON_LINK_HOP_LIMIT), Some(REQUESTER)),
            (Family::V6, solicitation("::", ON_LINK_HOP_LIMIT), Some(ALL_NODES_MAC)),
            (Family::V6, solicitation("fe80::9", 64), None),
            (Family::V6, announcement(v6.into(), REQUESTER).bytes, None),
        ] {
            assert_eq!(
                parse_query(family, &bytes).map(|it| reply(it, REQUESTER, OWN_MAC).to),
                expected_destination,
                "{bytes:?}"
            );
            assert!((0..bytes.len()).all(|end| parse_query(family, &bytes[..end]).is_none()));
        }
        assert_eq!(solicited_node(v6).to_string(), "ff02::1:ff12:3456");
    }
}
