//! Tells the users of this machine apart, who all connect to a loopback port from the same address.

use std::{
    io::{self, Read},
    net::{IpAddr, SocketAddr},
};

use nix::libc::{AF_INET, AF_INET6, AF_NETLINK, IPPROTO_TCP, IPPROTO_UDP, NETLINK_SOCK_DIAG, NLM_F_REQUEST};
use socket2::{Socket, Type};
use tokio::net::TcpStream;
use utils::connection_limits::Client;

use crate::{nft::frontend::Protocol, podnet::links::LOOPBACK_INDEX};

/// The message type of requests and responses, from `linux/sock_diag.h`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The length of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 16 + 56;
/// Offsets in a response: in `nlmsghdr`, and in the `inet_diag_msg` after it.
const TYPE_OFFSET: usize = 4;
const PEER_PORT_OFFSET: usize = 16 + 6;
const UID_OFFSET: usize = 16 + 64;
const INODE_OFFSET: usize = 16 + 68;

/// Returns the user who opened a connection, or else its address: the client may be in another network namespace or
/// have closed its socket, and a kernel may lack `tcp_diag`.
pub fn identify(stream: &TcpStream, peer: SocketAddr) -> Client {
    let socket = Socket::new(AF_NETLINK.into(), Type::DGRAM.nonblocking(), Some(NETLINK_SOCK_DIAG.into()));
    let uid = socket.and_then(|socket| socket_owner(&socket, Protocol::Tcp, peer, stream.local_addr()?));
    uid.ok().flatten().map_or_else(|| peer.ip().into(), Client::User)
}

/// Looks up the open TCP or UDP socket at `source` that receives what `destination` sends to it over loopback. IPv4
/// addresses also find an IPv6 socket that uses them in mapped form. `socket` is a non-blocking `sock_diag` socket.
pub(crate) fn socket_owner(
    mut socket: &Socket,
    protocol: Protocol,
    source: SocketAddr,
    destination: SocketAddr,
) -> io::Result<Option<u32>> {
    let is_udp = protocol == Protocol::Udp;
    // `udp_diag` takes the addresses in reverse order.
    let request =
        if is_udp { request(IPPROTO_UDP, destination, source) } else { request(IPPROTO_TCP, source, destination) };
    // The kernel responds before `send` returns.
    socket.send(&request)?;
    let mut response = [0; 512];
    let length = socket.read(&mut response)?;
    let response = &response[..length];
    let has = |offset: usize, bytes: [u8; 2]| response.get(offset..offset + 2) == Some(&bytes[..]);
    let number = |offset: usize| Some(u32::from_ne_bytes(*response.get(offset..)?.first_chunk()?));
    // Without such a connection, the kernel may describe a listener at `source`. A closed socket has no inode, and
    // may report UID 0.
    let is_open = has(TYPE_OFFSET, SOCK_DIAG_BY_FAMILY.to_ne_bytes())
        && (is_udp || has(PEER_PORT_OFFSET, destination.port().to_be_bytes()))
        && number(INODE_OFFSET).is_some_and(|inode| inode != 0);
    Ok(number(UID_OFFSET).filter(|_| is_open))
}

fn request(protocol: i32, source: SocketAddr, destination: SocketAddr) -> Vec<u8> {
    let address = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let family = if source.is_ipv4() { AF_INET } else { AF_INET6 };
    let (sequence_and_port_id, all_states, no_cookie) = ([0; 8], [0xff; 4], [0xff; 8]);
    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(NLM_F_REQUEST as u16).to_ne_bytes(),
        &sequence_and_port_id,
        &[family as u8, protocol as u8, 0, 0],
        &all_states,
        &source.port().to_be_bytes(),
        &destination.port().to_be_bytes(),
        &address(source),
        &address(destination),
        &LOOPBACK_INDEX.to_ne_bytes(),
        &no_cookie,
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn identifies_user_of_open_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, peer) = listener.accept().await.unwrap();
        assert_eq!(identify(&stream, peer), Client::User(nix::unistd::geteuid().as_raw()));
        drop(client);
        assert_eq!(identify(&stream, peer), Client::from(peer.ip()));
    }
}
