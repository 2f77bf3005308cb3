//! Opens sockets in one of the network namespaces of a development cluster, and decides which clients they admit.

use std::{
    io,
    net::{self, Ipv4Addr, SocketAddr},
    sync::Once,
};

use api::net::ip_family::Family;
use socket2::Socket;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use utils::{
    connection_limits::{self, Client},
    spawn_blocking,
};

use super::{
    host_sockets::{HostSockets, Kind},
    netns::Netns,
};
use crate::{
    host::{listeners, local_client},
    nft::frontend::Protocol,
};

#[derive(Clone)]
pub enum Network {
    /// That of this process and the first node. It is also the host's, unless the cluster is isolated.
    Current,
    /// The host of an isolated cluster.
    Host(HostSockets),
    Worker(Netns),
}

impl Network {
    /// Returns a non-blocking socket. Accept its connections through [`Network::listener`].
    pub fn listen(&self, address: SocketAddr) -> io::Result<net::TcpListener> {
        let socket = self.open(Kind::tcp(address))?;
        socket.set_reuse_address(true)?;
        bind(&socket, address)?;
        // The kernel lowers the backlog to `net.core.somaxconn`.
        socket.listen(i32::MAX)?;
        Ok(socket.into())
    }

    /// Takes a socket from [`Network::listen`].
    pub fn listener(&self, socket: net::TcpListener) -> io::Result<Listener> {
        Ok(Listener { socket: TcpListener::from_std(socket)?, network: self.clone(), owner: None })
    }

    /// Whether this process lacks the privilege to bind `port`.
    pub fn denies_port(&self, port: u16) -> bool {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let bound = self.open(Kind::tcp(address)).and_then(|socket| socket.bind(&address.into()));
        bound.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    }

    /// Whether a connection by the cluster's owner is admitted. It is not if the kernel lacks `tcp_diag`.
    pub async fn admits_owner(&self) -> io::Result<bool> {
        let Network::Host(host) = self else { return Ok(true) };
        let listener = self.listen((Ipv4Addr::LOCALHOST, 0).into())?;
        let client = self.connect_tcp(listener.local_addr()?).await?;
        Ok(host.admits(host.client_uid(Protocol::Tcp, client.local_addr()?, listener.local_addr()?)))
    }

    /// Whether the kernel reports who has opened a connection. For an isolated cluster, that needs `tcp_diag`.
    pub async fn reports_users(&self) -> io::Result<bool> {
        let listener = TcpListener::from_std(self.listen((Ipv4Addr::LOCALHOST, 0).into())?)?;
        let _client = self.connect_tcp(listener.local_addr()?).await?;
        let (stream, peer) = listener.accept().await?;
        Ok(match self {
            Network::Host(host) => host.client_uid(Protocol::Tcp, peer, stream.local_addr()?).is_some(),
            Network::Current | Network::Worker(_) => matches!(find_user(&stream, peer).await, Client::User(_)),
        })
    }

    pub(super) fn bind_udp(&self, address: SocketAddr) -> io::Result<net::UdpSocket> {
        let socket = self.open(Kind::udp(address))?;
        bind(&socket, address)?;
        Ok(socket.into())
    }

    pub(super) async fn connect_tcp(&self, target: SocketAddr) -> io::Result<TcpStream> {
        TcpSocket::from_std_stream(self.open_async(Kind::tcp(target)).await?.into()).connect(target).await
    }

    pub(super) async fn connect_udp(&self, target: SocketAddr) -> io::Result<UdpSocket> {
        let socket = self.open_async(Kind::udp(target)).await?;
        socket.bind(&SocketAddr::new(Family::of(target.ip()).unspecified(), 0).into())?;
        socket.connect(&target.into())?;
        UdpSocket::from_std(socket.into())
    }

    /// Applies to each datagram in either direction, since another user can take a port as soon as it is closed.
    pub(super) fn admits_datagram(&self, peer: SocketAddr, local: SocketAddr) -> bool {
        let Network::Host(host) = self else { return true };
        host.admits_all() || admit(host, Protocol::Udp, peer, local).is_some()
    }

    fn open(&self, kind: Kind) -> io::Result<Socket> {
        let socket = match self {
            Network::Current => kind.open()?,
            Network::Host(host) => host.open(kind)?,
            Network::Worker(netns) => netns.run(|| Ok(kind.open()?))?,
        };
        Ok(socket.into())
    }

    async fn open_async(&self, kind: Kind) -> io::Result<Socket> {
        match self.clone() {
            Network::Current => self.open(kind),
            network => spawn_blocking(move || network.open(kind)).await?,
        }
    }
}

/// By default, `[::]` would also stand for all IPv4 addresses.
fn bind(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())
}

/// A TCP listener on a loopback address. On the host of a rootless cluster, it closes the connections of other users.
pub struct Listener {
    socket: TcpListener,
    network: Network,
    owner: Option<u32>,
}

impl Listener {
    /// Admits only root and this user.
    pub fn only_for(self, owner: u32) -> Listener {
        Listener { owner: Some(owner), ..self }
    }

    pub async fn accept(&self) -> (TcpStream, Client) {
        loop {
            let (stream, peer) = connection_limits::accept(&self.socket).await;
            let client = match &self.network {
                Network::Host(host) => {
                    stream.local_addr().ok().and_then(|local| admit(host, Protocol::Tcp, peer, local))
                }
                Network::Current if self.owner.is_some() => Some(find_user(&stream, peer).await),
                Network::Current | Network::Worker(_) => Some(local_client::identify(&stream, peer)),
            };
            match (client, self.owner) {
                (Some(client), None) => return (stream, client),
                (Some(Client::User(uid)), Some(owner)) if uid == 0 || uid == owner => {
                    return (stream, Client::User(uid));
                }
                (Some(Client::User(uid)), Some(_)) => report_refusal(uid, stream.local_addr().unwrap_or(peer)),
                _ => {}
            }
        }
    }
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Listener {
        Listener { socket, network: Network::Current, owner: None }
    }
}

/// Like [`local_client::identify`], but also without `tcp_diag`, at the cost of reading the list of all connections.
async fn find_user(stream: &TcpStream, peer: SocketAddr) -> Client {
    match (local_client::identify(stream, peer), stream.local_addr()) {
        (client @ Client::User(_), _) | (client, Err(_)) => client,
        (client, Ok(local)) => {
            let uid = spawn_blocking(move || listeners::connection_owner(peer, local)).await;
            uid.ok().flatten().map_or(client, Client::User)
        }
    }
}

fn admit(host: &HostSockets, protocol: Protocol, peer: SocketAddr, local: SocketAddr) -> Option<Client> {
    let uid = host.client_uid(protocol, peer, local);
    if host.admits(uid) {
        return Some(uid.map_or_else(|| peer.ip().into(), Client::User));
    }
    if let Some(uid) = uid {
        report_refusal(uid, local);
    }
    None
}

fn report_refusal(uid: u32, local: SocketAddr) {
    /// Another user must not be able to fill the log.
    static WARNED: Once = Once::new();
    WARNED.call_once(|| tracing::warn!(uid, "refused another user at {local}; further refusals are not logged"));
}

#[cfg(test)]
mod tests {
    use socket2::SockRef;

    use super::*;

    #[test]
    fn ipv6_sockets_take_no_ipv4_clients() {
        let address = "[::]:0".parse().unwrap();
        let tcp = Network::Current.listen(address).unwrap();
        let udp = Network::Current.bind_udp(address).unwrap();
        assert!(SockRef::from(&tcp).only_v6().unwrap());
        assert!(SockRef::from(&udp).only_v6().unwrap());
    }
}
