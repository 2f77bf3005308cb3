//! Finds listening sockets, and the users of connections, in `/proc/net` (proc(5)), without connecting to them.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{BufRead, BufReader},
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::Path,
    thread,
};

use api::cluster_api::observations::ListeningSocket;
use nix::sched::{CloneFlags, setns};

use crate::nft::frontend::Protocol;

/// The states of listening TCP sockets and unconnected UDP sockets.
const LISTEN_STATES: [&str; 2] = ["0A", "07"];

/// Bounds the report of one pod. A media server can have thousands of UDP ports.
const MAX_REPORTED_SOCKETS: usize = 256;

/// Returns the addresses listening on `port` in `netns`, or in the current namespace. Returns `None` if unknown.
pub fn listening_addresses(netns: Option<&Path>, protocol: Protocol, port: u16) -> Option<BTreeSet<IpAddr>> {
    Some(read_listeners(netns, protocol)?.iter().filter(|it| it.port() == port).map(SocketAddr::ip).collect())
}

/// Returns all TCP and UDP listeners in `netns`, or `None` if they are unknown or too many.
pub fn listening_sockets(netns: &Path) -> Option<Vec<ListeningSocket>> {
    let mut sockets = Vec::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        sockets.extend(read_listeners(Some(netns), protocol)?.iter().map(|socket| ListeningSocket {
            protocol: protocol.name().to_ascii_uppercase(),
            address: socket.ip(),
            port: socket.port(),
        }));
    }
    (sockets.len() <= MAX_REPORTED_SOCKETS).then_some(sockets)
}

/// Returns the user whose open TCP socket in the current namespace connects `source` to `destination`. Blocks.
pub(crate) fn connection_owner(source: SocketAddr, destination: SocketAddr) -> Option<u32> {
    let open = |table: &str| File::open(format!("/proc/thread-self/net/{table}")).ok();
    let files = ["tcp", "tcp6"].into_iter().filter_map(open);
    files.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok)).find_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, local, remote, _, _, _, _, uid, _, inode, ..] = words[..] else { return None };
        // A closed socket has no inode, and may report UID 0.
        let is_match = inode != "0" && socket_address(local)? == source && socket_address(remote)? == destination;
        uid.parse().ok().filter(|_| is_match)
    })
}

fn read_listeners(netns: Option<&Path>, protocol: Protocol) -> Option<BTreeSet<SocketAddr>> {
    let tables = match protocol {
        Protocol::Tcp => ["tcp", "tcp6"],
        Protocol::Udp => ["udp", "udp6"],
        Protocol::Sctp => return None,
    };
    let netns = netns.map(File::open).transpose().ok()?;
    let read = move || {
        if let Some(netns) = netns {
            setns(netns, CloneFlags::CLONE_NEWNET).ok()?;
        }
        let mut listeners = BTreeSet::new();
        for table in tables {
            // The file is missing if the kernel lacks that IP family.
            let Ok(file) = File::open(format!("/proc/thread-self/net/{table}")) else { continue };
            for line in BufReader::new(file).lines().skip(1) {
                match parse_listener(&line.ok()?) {
                    // The kernel lists TCP listeners before the connections, which can be very many.
                    None if protocol == Protocol::Tcp => break,
                    listener => listeners.extend(listener),
                }
            }
        }
        Some(listeners)
    };
    // Use a throwaway thread, since it stays in the namespace it enters.
    thread::Builder::new().name("listeners".into()).spawn(read).ok()?.join().ok()?
}

fn parse_listener(line: &str) -> Option<SocketAddr> {
    let mut words = line.split_whitespace().skip(1);
    let local = words.next()?;
    words.nth(1).filter(|state| LISTEN_STATES.contains(state))?;
    socket_address(local)
}

fn socket_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    Some(SocketAddr::new(address(ip)?, u16::from_str_radix(port, 16).ok()?))
}

/// Parses an address written as hexadecimal native-endian 32-bit words.
fn address(text: &str) -> Option<IpAddr> {
    let words = text.as_bytes().chunks(8).map(|word| {
        let word = u32::from_str_radix(std::str::from_utf8(word).ok()?, 16).ok()?;
        Some(word.to_ne_bytes())
    });
    let bytes = words.collect::<Option<Vec<[u8; 4]>>>()?.concat();
    let v4 = <[u8; 4]>::try_from(&*bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(&*bytes).map(|v6| Ipv6Addr::from(v6).to_canonical())).ok()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;

    #[test]
    fn only_open_connections_have_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let destination = listener.local_addr().unwrap();
        let client = TcpStream::connect(destination).unwrap();
        let source = client.local_addr().unwrap();
        assert_eq!(connection_owner(source, destination), Some(nix::unistd::geteuid().as_raw()));
        drop(client);
        assert_eq!(connection_owner(source, destination), None);
    }

    #[test]
    fn finds_listeners_by_port() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let _caller = TcpStream::connect(address).unwrap();
        let wildcard = UdpSocket::bind("0.0.0.0:0").unwrap();
        let port = wildcard.local_addr().unwrap().port();
        let found =
            |protocol, port| listening_addresses(None, protocol, port).map(|all| all.into_iter().collect::<Vec<_>>());
        assert_eq!(found(Protocol::Tcp, address.port()), Some(vec![address.ip()]));
        assert_eq!(found(Protocol::Sctp, address.port()), None);
        assert_eq!(found(Protocol::Udp, port), Some(vec!["0.0.0.0".parse().unwrap()]));
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn parses_proc_net_table() {
        let table = "  sl  local_address rem_address   st tx_queue\n\
            \x20  0: 0100007F:1F90 00000000:0000 0A 00000000:00000000\n\
            \x20  1: 0200F40A:1F90 0300F40A:C000 01 00000000:00000000\n\
            \x20  2: 00000000:0035 00000000:0000 07 00000000:00000000\n\
            \x20  3: 0000000000000000FFFF00000200F40A:1F90 00000000000000000000000000000000:0000 0A 00000000:00000000\n";
        let listeners: Vec<String> = table.lines().filter_map(parse_listener).map(|it| it.to_string()).collect();
        assert_eq!(listeners, ["127.0.0.1:8080", "0.0.0.0:53", "10.244.0.2:8080"]);
    }
}
