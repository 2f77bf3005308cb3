//! Forwards the TCP connections or UDP datagrams of a socket to another address. The socket may be in another network
//! namespace; the target is reached from the process's own.

use std::{
    collections::HashMap,
    io,
    net::{self, SocketAddr},
    sync::{Arc, LazyLock},
    time::Duration,
};

use api::net::ip_family::Family;
use nix::sys::resource::{Resource, getrlimit};
use shared::connection_limits::{self, Limiter, Limits, Slot};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream, UdpSocket},
    task::{AbortHandle, JoinSet},
    time::timeout,
};

use crate::{host::local_client, nft::frontend::Protocol};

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

pub enum Relay {
    Tcp(net::TcpListener),
    Udp(net::UdpSocket),
}

impl Relay {
    /// Binds a socket in the calling thread's network namespace.
    pub fn bind(protocol: Protocol, address: SocketAddr) -> io::Result<Relay> {
        match protocol {
            Protocol::Tcp => net::TcpListener::bind(address).map(Relay::Tcp),
            Protocol::Udp => net::UdpSocket::bind(address).map(Relay::Udp),
            Protocol::Sctp => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Forwards until dropped, which also closes the connections.
    pub async fn run(self, target: SocketAddr) {
        let result = match self {
            Relay::Tcp(listener) => relay_tcp(listener, target).await,
            Relay::Udp(socket) => relay_udp(socket, target).await,
        };
        if let Err(error) = result {
            tracing::warn!(%error, %target, "stopped forwarding a loopback port");
        }
    }
}

async fn relay_tcp(listener: net::TcpListener, target: SocketAddr) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let (listener, mut connections) = (TcpListener::from_std(listener)?, JoinSet::new());
    loop {
        let (client, peer) = connection_limits::accept(&listener).await;
        while connections.try_join_next().is_some() {}
        let Some(slot) = LIMITER.admit(local_client::identify(&client, peer)) else { continue };
        connections.spawn(async move { slot.run(relay_connection(client, target, &slot)).await });
    }
}

async fn relay_connection(mut client: TcpStream, target: SocketAddr, slot: &Slot) -> io::Result<()> {
    let mut server = timeout(DIAL_TIMEOUT, TcpStream::connect(target)).await??;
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

async fn relay_udp(socket: net::UdpSocket, target: SocketAddr) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    let socket = Arc::new(UdpSocket::from_std(socket)?);
    let (mut flows, mut buffer) = (HashMap::<SocketAddr, Flow>::new(), vec![0; MAX_DATAGRAM_BYTES]);
    let mut sequence = 0;
    loop {
        let (length, client) = socket.recv_from(&mut buffer).await?;
        sequence += 1;
        let mut flow = match flows.remove(&client).filter(|flow| !flow.responses.is_finished()) {
            Some(flow) => flow,
            None => match open_flow(&socket, client, target).await {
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

async fn open_flow(socket: &Arc<UdpSocket>, client: SocketAddr, target: SocketAddr) -> io::Result<Flow> {
    let upstream = Arc::new(UdpSocket::bind((Family::of(target.ip()).unspecified(), 0)).await?);
    upstream.connect(target).await?;
    let (from, to) = (Arc::clone(&upstream), Arc::clone(socket));
    let responses = tokio::spawn(async move {
        let mut buffer = Vec::with_capacity(MAX_DATAGRAM_BYTES);
        while let Ok(Ok(_)) = timeout(UDP_IDLE_TIMEOUT, from.recv_buf(&mut buffer)).await {
            let _ = to.send_to(&buffer, client).await;
            buffer.clear();
        }
    });
    Ok(Flow { upstream, responses: responses.abort_handle(), last_used: 0 })
}
