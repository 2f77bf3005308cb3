//! Fuzzes the packets that any host on the link can send. [`fuzz`] explains how to run it for longer.

use ::fuzz::{BoundedAllocator, Target};

use super::*;

#[global_allocator]
static ALLOCATOR: BoundedAllocator = BoundedAllocator;

const OWN_MAC: Mac = [2, 0, 0, 0, 0, 1];
const REQUESTER: Mac = [2, 0, 0, 0, 0, 9];
const IPV4: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 5);
const IPV6: Ipv6Addr = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 5);

#[test]
fn fuzzed_packets_get_valid_replies() {
    ::fuzz::run(&[
        Target { name: "neighbor queries", corpus: queries, read: read_query },
        Target { name: "election packets", corpus: advertisements, read: read_advertisement },
    ]);
}

fn queries() -> Vec<Vec<u8>> {
    let solicitation = |from: Ipv6Addr| {
        let header = [0x60, 0, 0, 0, 0, 24, ICMPV6, ON_LINK_HOP_LIMIT];
        let addresses = [from.octets(), solicited_node(IPV6).octets()].concat();
        [&header[..], &addresses, &[SOLICITATION, 0, 0, 0, 0, 0, 0, 0], &IPV6.octets()].concat()
    };
    vec![
        arp(ARP_REQUEST, (REQUESTER, Ipv4Addr::new(10, 0, 0, 9)), ([0; 6], IPV4)),
        solicitation(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 9)),
        solicitation(Ipv6Addr::UNSPECIFIED),
    ]
}

fn read_query(input: &[u8]) {
    for family in [Family::V4, Family::V6] {
        let Some(query) = parse_query(family, input) else { continue };
        let bytes = reply(query, REQUESTER, OWN_MAC).bytes;
        assert_eq!(parse_query(family, &bytes), None, "two nodes would answer each other forever");
        match query.target {
            // The sender's addresses follow the header and the operation.
            IpAddr::V4(target) => assert!(bytes[8..].starts_with(&[&OWN_MAC[..], &target.octets()].concat())),
            IpAddr::V6(target) => {
                assert_eq!(bytes_at(&bytes, PAYLOAD_OFFSET + 8), Some(target.octets()));
                // The checksum covers the addresses, the payload, its length and its protocol (RFC 8200, 8.1).
                let words = bytes[8..].as_chunks().0.iter().map(|word| usize::from(u16::from_be_bytes(*word)));
                let sum = words.sum::<usize>() + bytes.len() - PAYLOAD_OFFSET + usize::from(ICMPV6);
                assert_eq!(sum % 0xffff, 0, "the checksum");
            }
        }
    }
}

fn advertisements() -> Vec<Vec<u8>> {
    let encode = |kind| {
        let advertisement = Advertisement {
            from: NodeId::of("a"),
            kind,
            addresses: vec![IPV4.into(), IPV6.into()],
            requests_ack: true,
        };
        encode_advertisement(&advertisement).flat_map(|packet| packet.bytes).collect()
    };
    [MessageKind::Hold, MessageKind::Bid, MessageKind::Release, MessageKind::Ack, MessageKind::Pause].map(encode).into()
}

fn read_advertisement(input: &[u8]) {
    let Some(parsed) = parse_advertisement(input) else { return };
    for (packet, addresses) in encode_advertisement(&parsed).zip(parsed.addresses.chunks(MAX_ADDRESSES_PER_PACKET)) {
        assert!(addresses.len() < parsed.addresses.len() || input.starts_with(&packet.bytes));
        assert_eq!(parse_advertisement(&packet.bytes), Some(Advertisement { addresses: addresses.to_vec(), ..parsed }));
    }
}
