//! Builds and sends raw frames, as any pod with `CAP_NET_RAW` can.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    os::fd::{AsRawFd, FromRawFd, OwnedFd},
};

use nix::{errno::Errno, libc};

pub type Mac = [u8; 6];

pub const BROADCAST: Mac = [0xff; 6];

const ETHER_TYPE_IPV4: [u8; 2] = [0x08, 0x00];
const ETHER_TYPE_ARP: [u8; 2] = [0x08, 0x06];
const ETHER_TYPE_IPV6: [u8; 2] = [0x86, 0xdd];

/// Sends frames from `eth0` of the network namespace that the calling thread is in.
pub fn send(frames: &[Vec<u8>]) {
    send_from("eth0", frames);
}

/// Sends frames from the given interface.
pub fn send_from(link: &str, frames: &[Vec<u8>]) {
    // SAFETY: socket takes no pointers, and the returned descriptor has no other owner.
    let socket = unsafe {
        let fd = libc::socket(libc::AF_PACKET, libc::SOCK_RAW, i32::from((libc::ETH_P_ALL as u16).to_be()));
        OwnedFd::from_raw_fd(Errno::result(fd).unwrap())
    };
    let index = nix::net::if_::if_nametoindex(link).unwrap();
    // SAFETY: an all-zero sockaddr_ll is a valid value of that plain C struct.
    let mut to: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    to.sll_family = libc::AF_PACKET as u16;
    to.sll_ifindex = index as i32;
    to.sll_halen = 6;
    for frame in frames {
        let length = std::mem::size_of::<libc::sockaddr_ll>() as u32;
        // SAFETY: frame and address outlive the call, and their lengths are given.
        let sent = unsafe {
            libc::sendto(socket.as_raw_fd(), frame.as_ptr().cast(), frame.len(), 0, (&raw const to).cast(), length)
        };
        assert_eq!(usize::try_from(sent), Ok(frame.len()), "{}", std::io::Error::last_os_error());
    }
}

fn frame(to: Mac, from: Mac, kind: [u8; 2], payload: &[u8]) -> Vec<u8> {
    [&to[..], &from, &kind, payload].concat()
}

/// Builds an ARP reply that maps `ip` to `mac`.
pub fn arp_reply(to: Mac, from: Mac, ip: Ipv4Addr, mac: Mac) -> Vec<u8> {
    // Ethernet and IPv4, the lengths of their addresses, and the reply operation.
    let head = [0, 1, 8, 0, 6, 4, 0, 2];
    frame(to, from, ETHER_TYPE_ARP, &[&head[..], &mac, &ip.octets(), &to, &ip.octets()].concat())
}

/// A datagram without a checksum, as IPv4 allows.
pub fn datagram(to: Mac, from: Mac, source: Ipv4Addr, destination: Ipv4Addr, port: u16, text: &str) -> Vec<u8> {
    let length = 8 + text.len() as u16;
    let head = [12345, port, length, 0].map(u16::to_be_bytes).concat();
    frame(to, from, ETHER_TYPE_IPV4, &packet(17, source, destination, &[&head[..], text.as_bytes()].concat()))
}

/// Builds a TCP segment with an invalid checksum.
pub fn invalid_segment(to: Mac, from: Mac, source: Ipv4Addr, destination: Ipv4Addr) -> Vec<u8> {
    // Ports, sequence and acknowledgment numbers, header length with the ACK flag, window, checksum and urgent pointer.
    let head = [8080, 12345, 0, 1, 0, 1, 0x5010, 1024, 0, 0].map(u16::to_be_bytes).concat();
    frame(to, from, ETHER_TYPE_IPV4, &packet(6, source, destination, &head))
}

/// Builds an IPv4 packet. `protocol` is 6 for TCP or 17 for UDP.
fn packet(protocol: u8, source: Ipv4Addr, destination: Ipv4Addr, payload: &[u8]) -> Vec<u8> {
    let mut ip = vec![0x45, 0, 0, 0, 0, 0, 0, 0, 64, protocol, 0, 0];
    ip[2..4].copy_from_slice(&(20 + payload.len() as u16).to_be_bytes());
    ip.extend(source.octets());
    ip.extend(destination.octets());
    let sum = checksum(&ip);
    ip[10..12].copy_from_slice(&sum.to_be_bytes());
    ip.extend(payload);
    ip
}

/// Builds a router advertisement for `prefix`.
pub fn router_advertisement(from: Mac, prefix: Ipv6Addr) -> Vec<u8> {
    let all_nodes: Ipv6Addr = "ff02::1".parse().unwrap();
    let [a, b, c, d, e, f] = from;
    let source: [u8; 16] = [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f];
    // Hop limit 64, a lifetime of 1800 s; then the link-layer address and the prefix, for an hour.
    let mut body = vec![134, 0, 0, 0, 64, 0, 0x07, 0x08, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1];
    body.extend(from);
    body.extend([3, 4, 64, 0xc0, 0, 0, 0x0e, 0x10, 0, 0, 0x0e, 0x10, 0, 0, 0, 0]);
    body.extend(prefix.octets());
    frame([0x33, 0x33, 0, 0, 0, 1], from, ETHER_TYPE_IPV6, &icmp6(source.into(), all_nodes, body))
}

/// Builds a neighbor advertisement that maps `ip` to `mac`.
pub fn neighbor_advertisement(
    to: Mac,
    from: Mac,
    source: Ipv6Addr,
    destination: Ipv6Addr,
    ip: Ipv6Addr,
    mac: Mac,
) -> Vec<u8> {
    // The solicited and override flags, then the link-layer address option.
    let head = [136, 0, 0, 0, 0x60, 0, 0, 0];
    frame(to, from, ETHER_TYPE_IPV6, &icmp6(source, destination, [&head[..], &ip.octets(), &[2, 1], &mac].concat()))
}

/// Fills in the checksum of an ICMPv6 message (protocol 58) and prepends the IPv6 header.
fn icmp6(source: Ipv6Addr, destination: Ipv6Addr, mut body: Vec<u8>) -> Vec<u8> {
    let length = (body.len() as u16).to_be_bytes();
    let addresses = [source.octets(), destination.octets()].concat();
    let sum = checksum(&[&addresses[..], &[0, 0], &length, &[0, 0, 0, 58], &body].concat());
    body[2..4].copy_from_slice(&sum.to_be_bytes());
    [&[0x60, 0, 0, 0][..], &length, &[58, 255], &addresses, &body].concat()
}

fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(*pair.get(1).unwrap_or(&0)));
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}
