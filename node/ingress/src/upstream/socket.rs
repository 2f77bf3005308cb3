//! Opens the sockets to backends. Each has the priority by which this node's NetworkPolicies recognize the ingress.

use std::{io, net::SocketAddr, os::fd::AsFd};

use api::net::ip_family::Family;
use nix::{
    errno::Errno,
    sys::socket::{setsockopt, sockopt},
};
use shared::pod_network::SOCKET_PRIORITY;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};

pub async fn connect_tcp(to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    set_priority(&socket)?;
    socket.connect(to).await
}

pub async fn connect_udp(to: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Family::of(to.ip()).unspecified(), 0)).await?;
    set_priority(&socket)?;
    socket.connect(to).await?;
    Ok(socket)
}

/// Takes `CAP_NET_ADMIN` over the network namespace, which every node has, also a rootless one.
fn set_priority(socket: &impl AsFd) -> nix::Result<()> {
    match setsockopt(socket, sockopt::Priority, &SOCKET_PRIORITY) {
        // Unit tests run without privileges.
        Err(Errno::EPERM) if cfg!(test) => Ok(()),
        result => result,
    }
}
