//! Forwards the TCP connections or UDP datagrams of a socket to another address. Each of the two may be in another
//! network namespace.

use std::{
    collections::HashMap,
    io,
    net::{self, SocketAddr},
    sync::{Arc, LazyLock},
    time::Duration,
};

use nix::sys::resource::{Resource, getrlimit};
use tokio::{
    io::copy_bidirectional,
    net::{TcpStream, UdpSocket},
    task::{AbortHandle, JoinSet},
    time::timeout,
};
use utils::connection_limits::{Limiter, Limits, Slot};

use super::network::Network;
use crate::nft::frontend::Protocol;

/// For all sockets together.
const MAX_CONNECTIONS: usize = 8192;
/// A connection takes two file descriptors, so relays leave three quarters of them to the API server and the node.
const DESCRIPTORS_PER_CONNECTION: u64 = 8;
/// Per socket. A further client replaces the one that has been silent longest.
const MAX_UDP_CLIENTS: usize = 128;
const MAX_DATAGRAM_BYTES: usize = 65_535;
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// A UDP client that gets no response for this long is given a new flow, and so possibly another endpoint.
const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

static LIMITER: LazyLock<Limiter> = LazyLock::new(|| {
    let descriptors = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
    let total = MAX_CONNECTIONS.min(usize::try_from(descriptors / DESCRIPTORS_PER_CONNECTION).unwrap_or(usize::MAX));
    Limiter::new(Limits { total, per_client: total / 2 })
});

pub struct Relay {
    socket: Socket,
    network: Network,
}

enum Socket {
    Tcp(net::TcpListener),
    Udp(net::UdpSocket),
}

#[derive(Clone)]
struct Target {
    network: Network,
    address: SocketAddr,
}

impl Relay {
    pub fn bind(network: &Network, protocol: Protocol, address: SocketAddr) -> io::Result<Relay> {
        let socket = match protocol {
            Protocol::Tcp => Socket::Tcp(network.listen(address)?),
            Protocol::Udp => Socket::Udp(network.bind_udp(address)?),
            Protocol::Sctp => return Err(io::ErrorKind::Unsupported.into()),
        };
        Ok(Relay { socket, network: network.clone() })
    }

    pub fn try_clone(&self) -> io::Result<Relay> {
        let socket = match &self.socket {
            Socket::Tcp(listener) => Socket::Tcp(listener.try_clone()?),
            Socket::Udp(socket) => Socket::Udp(socket.try_clone()?),
        };
        Ok(Relay { socket, network: self.network.clone() })
    }

    /// Forwards to `address` in `network` until dropped, which also closes the connections.
    pub async fn run(self, network: Network, address: SocketAddr) {
        let target = Target { network, address };
        let result = match self.socket {
            Socket::Tcp(listener) => relay_tcp(listener, self.network, target).await,
            Socket::Udp(socket) => relay_udp(socket, self.network, target).await,
        };
        if let Err(error) = result {
            tracing::warn!(%error, target = %address, "stopped forwarding a loopback port");
        }
    }
}

async fn relay_tcp(listener: net::TcpListener, network: Network, target: Target) -> io::Result<()> {
    let listener = network.listener(listener)?;
    let mut connections = JoinSet::new();
    loop {
        let (client, identity) = listener.accept().await;
        while connections.try_join_next().is_some() {}
        let Some(slot) = LIMITER.admit(identity) else { continue };
        let target = target.clone();
        connections.spawn(async move { slot.run(relay_connection(client, target, &slot)).await });
    }
}

async fn relay_connection(mut client: TcpStream, target: Target, slot: &Slot) -> io::Result<()> {
    let mut server = timeout(DIAL_TIMEOUT, target.network.connect_tcp(target.address)).await??;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    // A connection that has carried data may rest for long, as one to a database does.
    tokio::select! {
        ready = client.readable() => ready?,
        ready = server.readable() => ready?,
    }
    slot.keep();
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}

/// One client's UDP exchange with the target.
struct Flow {
    upstream: Arc<UdpSocket>,
    responses: AbortHandle,
    /// The sequence number of the client's last datagram.
    last_used: u64,
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.responses.abort();
    }
}

async fn relay_udp(socket: net::UdpSocket, network: Network, target: Target) -> io::Result<()> {
    let local = socket.local_addr()?;
    let socket = Arc::new(UdpSocket::from_std(socket)?);
    let (mut flows, mut buffer) = (HashMap::<SocketAddr, Flow>::new(), vec![0; MAX_DATAGRAM_BYTES]);
    let mut sequence = 0;
    loop {
        let (length, client) = socket.recv_from(&mut buffer).await?;
        if !network.admits_datagram(client, local) {
            continue;
        }
        sequence += 1;
        let mut flow = match flows.remove(&client).filter(|flow| !flow.responses.is_finished()) {
            Some(flow) => flow,
            None => match open_flow(&socket, network.clone(), client, &target).await {
                Ok(flow) => flow,
                // The datagram is lost, and the client retries.
                Err(_) => continue,
            },
        };
        if flows.len() >= MAX_UDP_CLIENTS {
            let oldest = flows.values().map(|flow| flow.last_used).min();
            flows.retain(|_, flow| Some(flow.last_used) != oldest);
        }
        flow.last_used = sequence;
        if flow.upstream.send(&buffer[..length]).await.is_ok() {
            flows.insert(client, flow);
        }
    }
}

async fn open_flow(socket: &Arc<UdpSocket>, network: Network, client: SocketAddr, target: &Target) -> io::Result<Flow> {
    let local = socket.local_addr()?;
    let upstream = Arc::new(target.network.connect_udp(target.address).await?);
    let (from, to) = (Arc::clone(&upstream), Arc::clone(socket));
    let responses = tokio::spawn(async move {
        let mut buffer = Vec::with_capacity(MAX_DATAGRAM_BYTES);
        while let Ok(Ok(_)) = timeout(UDP_IDLE_TIMEOUT, from.recv_buf(&mut buffer)).await {
            if !network.admits_datagram(client, local) {
                break;
            }
            let _ = to.send_to(&buffer, client).await;
            buffer.clear();
        }
    });
    Ok(Flow { upstream, responses: responses.abort_handle(), last_used: 0 })
}
