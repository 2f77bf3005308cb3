//! Finds other programs that listen on the TCP ports of minik8s.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::sockets;
use shared::views::service::Protocol;

use super::{Necessity, Requirement};
use crate::server;

/// The API server's default `--bind`.
const API_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 6443);
const INGRESS_PORTS: [u16; 2] = [80, 443];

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
    let mut found = sockets::listening();
    found.retain(|socket| socket.protocol == Protocol::Tcp && ports.contains(&socket.address.port()));
    found.iter().map(|it| Listener { address: it.address, program: sockets::program_with(it.inode) }).collect()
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
