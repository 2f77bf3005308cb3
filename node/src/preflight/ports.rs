//! Finds other programs that listen on the TCP ports of minik8s. It reads `/proc`, because a trial `bind` could keep a
//! starting server from getting its port.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
};

use super::{Necessity, Requirement};
use crate::server;

/// The API server's default `--bind`.
const API_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 6443);
const INGRESS_PORTS: [u16; 2] = [80, 443];
/// `TCP_LISTEN`, as `/proc/net/tcp` prints it.
const LISTEN_STATE: &str = "0A";

#[derive(Debug, PartialEq, Eq)]
struct Listener {
    address: SocketAddr,
    /// The name of its process, unless that is in another PID namespace.
    program: Option<String>,
}

/// `kubelet_address` is the one with which the node last started.
pub fn check(kubelet_address: Option<SocketAddr>) -> Vec<Requirement> {
    let kubelet_port = kubelet_address.map_or(server::PORT, |address| address.port());
    let ports = [kubelet_port, API_ADDRESS.port(), INGRESS_PORTS[0], INGRESS_PORTS[1]];
    requirements(&listeners(&ports), kubelet_address)
}

fn requirements(listeners: &[Listener], kubelet_address: Option<SocketAddr>) -> Vec<Requirement> {
    // Until a node has started its IP is unknown, but it is not a loopback address.
    let is_node_ip = |ip: IpAddr| kubelet_address.map_or(!ip.is_loopback(), |address| address.ip() == ip);
    let state = |ports: &[u16], any_address: bool, remedy: &str| {
        let conflict = listeners.iter().find(|Listener { address, program }| {
            let ip = address.ip().to_canonical();
            ports.contains(&address.port())
                && (any_address || ip.is_unspecified() || is_node_ip(ip))
                && !program.as_ref().is_some_and(|name| name.starts_with("minik8s"))
        });
        conflict.map_or(Ok(()), |Listener { address, program }| {
            let program = program.as_deref().unwrap_or("another program").escape_debug();
            Err(format!("{program} listens on {address}: {remedy}"))
        })
    };
    let kubelet_port = kubelet_address.map_or(server::PORT, |address| address.port());
    // All are optional: `check` does not know the flags of the next start, and a listener may be minik8s itself under
    // another name.
    let row = |name, state| Requirement { name, necessity: Necessity::Optional, state };
    vec![
        row("kubelet port", state(&[kubelet_port], false, "stop it, or set --kubelet-port")),
        row(
            "API server port",
            state(&[API_ADDRESS.port()], true, "to run a server on this machine, stop it or set --bind"),
        ),
        row("ingress ports", state(&INGRESS_PORTS, false, "stop that program to serve Ingresses on this node")),
    ]
}

/// Returns the listeners on `ports` in this network namespace.
fn listeners(ports: &[u16]) -> Vec<Listener> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let sockets = tables.iter().flat_map(|table| table.lines()).filter_map(parse_listener);
    let sockets = sockets.filter(|(address, _)| ports.contains(&address.port()));
    sockets.map(|(address, inode)| Listener { address, program: program_with_socket(inode) }).collect()
}

/// Returns the address and the inode of a listening socket.
fn parse_listener(line: &str) -> Option<(SocketAddr, &str)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let &[_, local, _, LISTEN_STATE, _, _, _, _, _, inode, ..] = fields.as_slice() else { return None };
    let (ip, port) = local.split_once(':')?;
    // The address is printed as 32-bit words in the machine's byte order.
    let word = |start: usize| Some(u32::from_str_radix(ip.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    let bytes = (0..ip.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?),
    };
    Some((SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?), inode))
}

fn program_with_socket(inode: &str) -> Option<String> {
    let target = format!("socket:[{inode}]");
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_socket = |fd: &Path| fs::read_link(fd).is_ok_and(|link| link == Path::new(&target));
    let process = entries(Path::new("/proc")).find(|process| entries(&process.join("fd")).any(|fd| is_socket(&fd)))?;
    Some(fs::read_to_string(process.join("comm")).ok()?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_listener_and_its_program() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = socket.local_addr().expect("an address");
        let found = listeners(&[address.port()]);
        assert!(found.iter().any(|it| it.address == address && it.program.is_some()), "{found:?}");
    }

    #[test]
    fn parses_only_listening_sockets() {
        let line = |state| format!("0: {0}:280A {0}:0000 {state} 0:0 00:0 0 0 0 77 1", "0".repeat(32));
        assert_eq!(parse_listener(&line("0A")), Some(("[::]:10250".parse().expect("an address"), "77")));
        assert_eq!(parse_listener(&line("01")), None);
    }

    #[test]
    fn reports_other_programs_on_overlapping_addresses() {
        for (address, program, kubelet, expected) in [
            ("[::]:10250", "k3s-server", None, Some("kubelet port: k3s-server listens on [::]:10250")),
            ("10.0.0.1:10250", "minik8s", None, None),
            ("127.0.0.1:10250", "kubelet", None, None),
            ("0.0.0.0:10250", "kubelet", Some("10.0.0.1:10251"), None),
            ("10.0.0.2:10251", "kubelet", Some("10.0.0.1:10251"), None),
            ("10.0.0.1:10251", "a\nb", Some("10.0.0.1:10251"), Some("kubelet port: a\\nb listens")),
            ("127.0.0.1:6443", "ssh", None, Some("API server port: ssh")),
            ("0.0.0.0:443", "nginx", None, Some("ingress ports: nginx")),
        ] {
            let listener =
                Listener { address: address.parse().expect("an address"), program: Some(program.to_owned()) };
            let rows = requirements(&[listener], kubelet.map(|it: &str| it.parse().expect("an address")));
            assert!(rows.iter().all(|row| matches!(row.necessity, Necessity::Optional)));
            let found = rows.into_iter().find_map(|row| Some(format!("{}: {}", row.name, row.state.err()?)));
            assert_eq!(found.is_some(), expected.is_some(), "{address}: {found:?}");
            assert!(found.unwrap_or_default().starts_with(expected.unwrap_or_default()), "{address}");
        }
    }
}
