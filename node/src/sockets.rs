//! Finds the sockets that listen in this network namespace. It reads `/proc`, because a trial `bind` could keep a
//! starting server from getting its port.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{BufRead, BufReader},
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

use shared::{port_grant::Port, views::service::Protocol};

/// `TCP_LISTEN`, and `TCP_CLOSE` for a UDP socket without a peer, as the kernel prints them.
const TCP_LISTENING: &str = "0A";
const UDP_LISTENING: &str = "07";
/// The kernel formats only as many lines as a read asks for.
const READ_BYTES: usize = 512;
/// In `/proc/PID/cgroup`, the start of the path of every pod and shim.
const CLUSTER_CGROUPS: &str = ":/minik8s/";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Socket {
    pub protocol: Protocol,
    pub address: SocketAddr,
    pub inode: u64,
}

impl Socket {
    pub fn port(&self) -> Port {
        Port { protocol: self.protocol, number: self.address.port() }
    }

    /// Whether it gets the traffic to one of these addresses.
    pub fn listens_at(&self, ips: &[IpAddr]) -> bool {
        let ip = self.address.ip().to_canonical();
        ip.is_unspecified() || ips.contains(&ip)
    }
}

pub fn listening() -> Vec<Socket> {
    let lines = |table: &str| {
        let file = File::open(Path::new("/proc/net").join(table)).into_iter();
        file.flat_map(|file| BufReader::with_capacity(READ_BYTES, file).lines().map_while(Result::ok)).skip(1)
    };
    let mut sockets = Vec::new();
    // The listeners come before the connections, of which there may be very many.
    for table in ["tcp", "tcp6"] {
        sockets.extend(lines(table).map_while(|line| parse(Protocol::Tcp, &line)));
    }
    for table in ["udp", "udp6"] {
        sockets.extend(lines(table).filter_map(|line| parse(Protocol::Udp, &line)));
    }
    sockets
}

/// Returns the inodes of the sockets that minik8s and the pods on the host network have open.
pub fn of_cluster() -> BTreeSet<u64> {
    let network = |process: &Path| fs::read_link(process.join("ns/net")).ok();
    let own_network = network(Path::new("/proc/self"));
    let read = |process: &Path, file: &str| fs::read_to_string(process.join(file)).unwrap_or_default();
    let is_of_cluster = |process: &PathBuf| {
        network(process) == own_network
            && (read(process, "comm").starts_with("minik8s") || read(process, "cgroup").contains(CLUSTER_CGROUPS))
    };
    let members = processes().filter(is_of_cluster).chain([PathBuf::from("/proc/self")]);
    members.flat_map(|process| inodes(&process)).collect()
}

/// Returns the name of a process that has a socket open, unless it is in another PID namespace.
pub fn program_with(inode: u64) -> Option<String> {
    let process = processes().find(|process| inodes(process).contains(&inode))?;
    Some(fs::read_to_string(process.join("comm")).ok()?.trim().to_owned())
}

fn processes() -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().parse::<u32>().is_ok()).map(|entry| entry.path())
}

fn inodes(process: &Path) -> Vec<u64> {
    let inode = |fd: fs::DirEntry| {
        let target = fs::read_link(fd.path()).ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    fs::read_dir(process.join("fd")).into_iter().flatten().flatten().filter_map(inode).collect()
}

/// Returns `None` for a socket that does not listen.
fn parse(protocol: Protocol, line: &str) -> Option<Socket> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let &[_, local, _, state, _, _, _, _, _, inode, ..] = fields.as_slice() else { return None };
    let listening_state = if protocol == Protocol::Tcp { TCP_LISTENING } else { UDP_LISTENING };
    let (ip, port) = local.split_once(':').filter(|_| state == listening_state)?;
    // The address is printed as 32-bit words in the machine's byte order.
    let word = |start: usize| Some(u32::from_str_radix(ip.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    let bytes = (0..ip.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?),
    };
    let address = SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?);
    Some(Socket { protocol, address, inode: inode.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn finds_own_sockets() {
        let tcp = TcpListener::bind("127.0.0.1:0").expect("a port");
        let udp = UdpSocket::bind("127.0.0.1:0").expect("a port");
        for (protocol, address) in [(Protocol::Tcp, tcp.local_addr()), (Protocol::Udp, udp.local_addr())] {
            let address = address.expect("an address");
            let found = listening().into_iter().find(|it| it.protocol == protocol && it.address == address);
            assert!(of_cluster().contains(&found.expect("the socket").inode));
        }
    }

    #[test]
    fn parses_only_listening_sockets() {
        let line = |state| format!("0: {0}:280A {0}:0000 {state} 0:0 00:0 0 0 0 77 1", "0".repeat(32));
        let address = "[::]:10250".parse().expect("an address");
        assert_eq!(parse(Protocol::Tcp, &line("0A")), Some(Socket { protocol: Protocol::Tcp, address, inode: 77 }));
        assert_eq!((parse(Protocol::Tcp, &line("01")), parse(Protocol::Udp, &line("01"))), (None, None));
    }
}
