//! Builds WireGuard's generic netlink requests and reads its responses (linux/wireguard.h). Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Family, HasIpFamily},
};
use netlink_packet_generic::GenlMessage;
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute, WireguardCmd,
    WireguardMessage, WireguardPeer, WireguardPeerAttribute, WireguardPeerFlags,
};
use rtnetlink::packet_core::NetlinkSerializable;

use super::plan::{Key, Step};

/// NATs typically expire idle UDP flows after 30 seconds.
const KEEPALIVE_SECONDS: u16 = 25;

/// Keeps the peer list within an attribute's 64 KiB limit, which the crate does not check. An entry with two allowed
/// IPs takes at most 200 bytes.
const ALLOWED_IPS_PER_ENTRY: usize = 2;
const ENTRIES_PER_MESSAGE: usize = 256;

/// The kernel's state of a WireGuard interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Device {
    /// `None` until a private key is set.
    pub key: Option<Key>,
    pub port: u16,
    /// The allowed IPs of each peer.
    pub peers: BTreeMap<Key, BTreeSet<Cidr>>,
}

impl Device {
    /// Merges one message of a dump, discarding the private key. A peer may continue in the next message.
    pub fn merge(&mut self, message: WireguardMessage) {
        for attribute in message.attributes {
            match attribute {
                WireguardAttribute::PublicKey(key) => self.key = Some(key),
                WireguardAttribute::ListenPort(port) => self.port = port,
                WireguardAttribute::Peers(peers) => peers.into_iter().for_each(|peer| self.merge_peer(peer)),
                _ => {}
            }
        }
    }

    fn merge_peer(&mut self, peer: WireguardPeer) {
        let (mut key, mut allowed_ips) = (None, Vec::new());
        for attribute in peer.0 {
            match attribute {
                WireguardPeerAttribute::PublicKey(value) => key = Some(value),
                WireguardPeerAttribute::AllowedIps(value) => allowed_ips = value,
                _ => {}
            }
        }
        if let Some(key) = key {
            self.peers.entry(key).or_default().extend(allowed_ips.into_iter().filter_map(parse_allowed_ip));
        }
    }
}

/// A request about one interface. Not `Debug`, because the crate's types would print the private key.
pub struct Request(WireguardMessage);

impl Request {
    pub fn get_device(name: &str) -> Request {
        Request::new(WireguardCmd::GetDevice, name, [])
    }

    /// Sets the private key and port. Setting the same values is a no-op.
    pub fn set_key_and_port(name: &str, private_key: [u8; 32], port: u16) -> Request {
        let attributes = [WireguardAttribute::PrivateKey(private_key), WireguardAttribute::ListenPort(port)];
        Request::new(WireguardCmd::SetDevice, name, attributes)
    }

    /// Changes the peers, in as many requests as the steps need.
    pub fn set_peers(name: &str, steps: &[Step]) -> Vec<Request> {
        let entries: Vec<WireguardPeer> = steps.iter().flat_map(peer_entries).collect();
        let peers = entries.chunks(ENTRIES_PER_MESSAGE).map(|chunk| WireguardAttribute::Peers(chunk.to_vec()));
        peers.map(|peers| Request::new(WireguardCmd::SetDevice, name, [peers])).collect()
    }

    /// Addresses the request to the ID that the kernel assigned to WireGuard's family.
    pub fn into_message(self, family_id: u16) -> impl NetlinkSerializable {
        let mut message = GenlMessage::from_payload(self.0);
        message.set_resolved_family_id(family_id);
        message
    }

    fn new(cmd: WireguardCmd, name: &str, attributes: impl IntoIterator<Item = WireguardAttribute>) -> Request {
        let attributes = [WireguardAttribute::IfName(name.to_owned())].into_iter().chain(attributes).collect();
        Request(WireguardMessage { cmd, attributes })
    }
}

fn peer_entries(step: &Step) -> Vec<WireguardPeer> {
    use WireguardPeerAttribute::{AllowedIps, Endpoint, Flags, PersistentKeepalive, PublicKey};
    let (key, endpoint, allowed_ips) = match step {
        Step::Remove(key) => return vec![WireguardPeer(vec![PublicKey(*key), Flags(WireguardPeerFlags::RemoveMe)])],
        Step::Set { key, endpoint, allowed_ips } => (key, endpoint, allowed_ips),
    };
    // Only the first entry replaces the allowed IPs; the others add to them.
    let mut first_only = vec![Flags(WireguardPeerFlags::ReplaceAllowedIps), PersistentKeepalive(KEEPALIVE_SECONDS)];
    first_only.extend(endpoint.map(Endpoint));
    let entry = |cidrs: &[Cidr]| {
        let allowed_ips = AllowedIps(cidrs.iter().copied().map(allowed_ip).collect());
        WireguardPeer([vec![PublicKey(*key)], mem::take(&mut first_only), vec![allowed_ips]].concat())
    };
    allowed_ips.chunks(ALLOWED_IPS_PER_ENTRY).map(entry).collect()
}

fn allowed_ip(cidr: Cidr) -> WireguardAllowedIp {
    let family = match cidr.family() {
        Family::V4 => WireguardAddressFamily::Ipv4,
        Family::V6 => WireguardAddressFamily::Ipv6,
    };
    WireguardAllowedIp(vec![
        WireguardAllowedIpAttr::Family(family),
        WireguardAllowedIpAttr::IpAddr(cidr.base()),
        WireguardAllowedIpAttr::Cidr(cidr.prefix()),
    ])
}

fn parse_allowed_ip(allowed_ip: WireguardAllowedIp) -> Option<Cidr> {
    let (mut base, mut prefix) = (None, None);
    for attribute in allowed_ip.0 {
        match attribute {
            WireguardAllowedIpAttr::IpAddr(ip) => base = Some(ip),
            WireguardAllowedIpAttr::Cidr(length) => prefix = Some(length),
            _ => {}
        }
    }
    Cidr::containing(base?, prefix?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink;

    const FAMILY_ID: u16 = 33;

    fn encode(request: Request) -> Vec<u8> {
        netlink::encode(request.into_message(FAMILY_ID), 0)
    }

    /// Prepends the netlink and generic netlink headers (20 bytes). `command` is 0 to get a device and 1 to set it.
    fn with_headers(command: u8, attributes: &[&[u8]]) -> Vec<u8> {
        let attributes = attributes.concat();
        let length = u32::try_from(20 + attributes.len()).unwrap().to_ne_bytes();
        [&length[..], &FAMILY_ID.to_ne_bytes(), &[1, 0], &[0; 8], &[command, 1, 0, 0], &attributes].concat()
    }

    #[test]
    fn encodes_device_requests_in_kernel_format() {
        let name = [7, 0, 2, 0, b'w', b'g', 0, 0];
        assert_eq!(encode(Request::get_device("wg")), with_headers(0, &[&name]));
        let expected = with_headers(1, &[&name, &[36, 0, 3, 0], &[9; 32], &[6, 0, 6, 0, 0x6c, 0xca, 0, 0]]);
        assert_eq!(encode(Request::set_key_and_port("wg", [9; 32], 51820)), expected);
    }

    #[test]
    fn encodes_steps_in_kernel_format() {
        let (endpoint, allowed_ips) = ("192.0.2.2:51820".parse().ok(), vec!["10.244.2.0/24".parse().unwrap()]);
        let steps = [Step::Set { key: [7; 32], endpoint, allowed_ips }, Step::Remove([8; 32])];
        // Each attribute begins with its length and type, two bytes each. 0x80 marks a nested attribute.
        let expected: [&[u8]; 16] = [
            &[7, 0, 2, 0, b'w', b'g', 0, 0],
            &[160, 0, 8, 0x80],
            &[108, 0, 0, 0x80],
            &[36, 0, 1, 0],
            &[7; 32],
            &[8, 0, 3, 0, 2, 0, 0, 0],
            &[6, 0, 5, 0, 25, 0, 0, 0],
            &[20, 0, 4, 0, 2, 0, 0xca, 0x6c, 192, 0, 2, 2, 0, 0, 0, 0, 0, 0, 0, 0],
            &[32, 0, 9, 0x80, 28, 0, 0, 0x80],
            &[6, 0, 1, 0, 2, 0, 0, 0],
            &[8, 0, 2, 0, 10, 244, 2, 0],
            &[5, 0, 3, 0, 24, 0, 0, 0],
            &[48, 0, 0, 0x80],
            &[36, 0, 1, 0],
            &[8; 32],
            &[8, 0, 3, 0, 1, 0, 0, 0],
        ];
        let encode_steps = |steps: &[Step]| Request::set_peers("wg", steps).into_iter().map(encode).collect::<Vec<_>>();
        assert_eq!(encode_steps(&steps), [with_headers(1, &expected)]);
        assert!(encode_steps(&[]).is_empty());

        let (endpoint, allowed_ips) = ("[fd00::2]:7".parse().ok(), vec!["fd01::/64".parse().unwrap()]);
        let v6 = encode_steps(&[Step::Set { key: [7; 32], endpoint, allowed_ips }]).concat();
        let sockaddr = [&[32, 0, 4, 0, 10, 0, 0, 7][..], &[0; 4], &[0xfd], &[0; 14], &[2], &[0; 4]].concat();
        let list = [44, 0, 9, 0x80, 40, 0, 0, 0x80, 6, 0, 1, 0, 10, 0, 0, 0, 20, 0, 2, 0, 0xfd, 1];
        assert!(v6.ends_with(&[&sockaddr[..], &list, &[0; 14], &[5, 0, 3, 0, 64, 0, 0, 0]].concat()));
    }

    #[test]
    fn large_peer_sets_span_several_messages() {
        let allowed_ips = |n: u16| [format!("10.{}.{}.0/24", n / 256, n % 256), format!("fd00:{n}::/64")];
        let allowed_ips = |n: u16| allowed_ips(n).map(|text| text.parse::<Cidr>().unwrap());
        let key = |n: u16| Key::try_from(n.to_be_bytes().repeat(16)).unwrap();
        let mut peers: BTreeMap<Key, BTreeSet<Cidr>> = (0..1000).map(|n| (key(n), allowed_ips(n).into())).collect();
        peers.insert(key(1000), (1000..2000).flat_map(allowed_ips).collect());
        let endpoint = "[fd00::2]:51820".parse().ok();
        let set = |(key, allowed_ips): (&Key, &BTreeSet<Cidr>)| Step::Set {
            key: *key,
            endpoint,
            allowed_ips: allowed_ips.iter().copied().collect(),
        };
        let requests = Request::set_peers("wg", &peers.iter().map(set).collect::<Vec<_>>());
        // 1,000 peers of one entry each, and one peer of 1,000 entries, at 256 entries per message.
        assert_eq!(requests.len(), 8);
        let mut first = Request::set_key_and_port("wg", [1; 32], 7);
        first.0.attributes.push(WireguardAttribute::PublicKey([2; 32]));
        let dump: Vec<u8> = [first].into_iter().chain(requests).flat_map(encode).collect();
        let mut device = Device::default();
        for message in netlink::messages(&dump) {
            device.merge(message.parse::<GenlMessage<WireguardMessage>>().unwrap().payload);
        }
        assert_eq!(device, Device { key: Some([2; 32]), port: 7, peers });
    }
}
