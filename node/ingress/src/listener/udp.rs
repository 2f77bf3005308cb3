//! Forwards the datagrams of UDPRoutes. Each client address and port is a flow, with its own socket to one endpoint.
//!
//! No flow is evicted for a new one. A loop through another machine therefore stops at the limit.

use std::{
    collections::HashMap,
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use tokio::{
    io::Interest,
    net::UdpSocket,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::JoinSet,
    time::{Instant, interval_at},
};

use crate::{
    access::slots::{Slot, Slots},
    proxy::ProxyState,
    routing::{
        sticky_cookie::endpoint_hash,
        table::{Port, Target, pick_backend},
    },
    upstream::socket::connect_udp,
};

/// Across all ports. Each flow takes one of the node's 28,000 ephemeral ports.
pub const MAX_FLOWS: usize = 10_000;
/// What one namespace can get of [`MAX_FLOWS`], so that a port's reserve for other clients is usable.
const MAX_PORT_FLOWS: usize = 8_000;
/// What a client may still get when most flows of a port are taken.
const CLIENT_RESERVE_SHARE: usize = 16;
const MAX_DATAGRAM_BYTES: usize = u16::MAX as usize;
/// Per flow and per port. Further datagrams are dropped, as by a full socket buffer.
const MAX_QUEUED_DATAGRAMS: usize = 256;
const MAX_QUEUED_BYTES: usize = 4 << 20;
/// Linux's `nf_conntrack_udp_timeout_stream`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Every DNS query comes from a new port, and glibc waits this long for its answer.
const DNS_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const DNS_PORT: u16 = 53;
/// How often a flow checks that it is in use, and that its route and endpoint still exist.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

struct PortState {
    socket: UdpSocket,
    port: u16,
    proxy: Arc<ProxyState>,
    client_slots: Arc<Slots<IpAddr>>,
}

struct Datagram {
    payload: Vec<u8>,
    _queued_bytes: OwnedSemaphorePermit,
}

struct Flow {
    state: Arc<PortState>,
    client: SocketAddr,
    target: Target,
    _client_slot: Slot<IpAddr>,
    _namespace_slot: Slot<String>,
}

/// Serves until dropped. The socket must be bound to one address, which is the source of the replies.
pub async fn serve(socket: UdpSocket, port: u16, proxy: Arc<ProxyState>) {
    let client_slots = Slots::new(MAX_PORT_FLOWS, CLIENT_RESERVE_SHARE);
    let state = Arc::new(PortState { socket, port, proxy, client_slots });
    let queued_bytes = Arc::new(Semaphore::new(MAX_QUEUED_BYTES));
    let mut queues: HashMap<SocketAddr, mpsc::Sender<Datagram>> = HashMap::new();
    let mut flows: JoinSet<SocketAddr> = JoinSet::new();
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let received = tokio::select! {
            received = state.socket.recv_from(&mut buffer) => received,
            Some(Ok(client)) = flows.join_next() => {
                // The client may already have a new flow.
                if queues.get(&client).is_some_and(mpsc::Sender::is_closed) {
                    queues.remove(&client);
                }
                continue;
            }
        };
        let Ok((length, client)) = received else { continue };
        let Ok(permit) = Arc::clone(&queued_bytes).try_acquire_many_owned(length as u32) else { continue };
        if queues.get(&client).is_none_or(mpsc::Sender::is_closed) {
            let Some(flow) = Flow::new(&state, client) else { continue };
            let (sender, receiver) = mpsc::channel(MAX_QUEUED_DATAGRAMS);
            queues.insert(client, sender);
            flows.spawn(async move {
                if let Err(error) = flow.relay(receiver).await {
                    tracing::debug!(%client, %error, "UDP flow failed");
                }
                client
            });
        }
        let _ = queues[&client].try_send(Datagram { payload: buffer[..length].to_vec(), _queued_bytes: permit });
    }
}

impl Flow {
    /// Picks a backend. Returns `None` if it is invalid, or if there are too many flows.
    fn new(state: &Arc<PortState>, client: SocketAddr) -> Option<Flow> {
        let table = state.proxy.table();
        let rule = table.udp_ports.get(&state.port)?.as_ref()?;
        Some(Flow {
            state: Arc::clone(state),
            client,
            target: pick_backend(&rule.backends, state.proxy.backends.next_counter())?.to.clone()?,
            _client_slot: state.client_slots.acquire(Some(&client.ip()))?,
            _namespace_slot: state.proxy.flow_slots.acquire(Some(rule.meter.namespace()))?,
        })
    }

    async fn relay(&self, mut queue: mpsc::Receiver<Datagram>) -> io::Result<()> {
        let mut avoided_nodes = self.state.proxy.backends.watch_avoided_nodes();
        let endpoint = self.endpoint(None).await.ok_or(ErrorKind::HostUnreachable)?;
        let backend = connect_udp(endpoint).await?;
        let is_dns = self.state.port == DNS_PORT || self.target.port == Port::Number(DNS_PORT.into());
        let idle_timeout = if is_dns { DNS_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
        let mut last_used = Instant::now();
        let mut checks = interval_at(last_used + CHECK_INTERVAL, CHECK_INTERVAL);
        loop {
            tokio::select! {
                Some(datagram) = queue.recv() => {
                    backend.send(&datagram.payload).await?;
                }
                reply = receive(&backend) => {
                    self.state.socket.send_to(&reply?, self.client).await?;
                }
                Ok(()) = avoided_nodes.changed() => {
                    checks.reset_immediately();
                    continue;
                }
                _ = checks.tick() => {
                    if last_used.elapsed() >= idle_timeout || self.endpoint(Some(endpoint)).await != Some(endpoint) {
                        return Ok(());
                    }
                    continue;
                }
            }
            last_used = Instant::now();
        }
    }

    /// Selects an endpoint, preferably the current one. Returns `None` once the port's route has lost this backend.
    async fn endpoint(&self, current: Option<SocketAddr>) -> Option<SocketAddr> {
        let table = self.state.proxy.table();
        let rule = table.udp_ports.get(&self.state.port)?.as_ref()?;
        if !rule.backends.iter().any(|backend| backend.weight > 0 && backend.to.as_ref() == Some(&self.target)) {
            return None;
        }
        let selected = self.state.proxy.backends.resolve_opaque(&table, &self.target, current.map(endpoint_hash)).await;
        selected.ok().map(|selected| selected.peer.address)
    }
}

/// Receives a datagram without holding a buffer while it waits. Fails if the endpoint's port is closed.
async fn receive(socket: &UdpSocket) -> io::Result<Vec<u8>> {
    loop {
        if socket.ready(Interest::READABLE | Interest::ERROR).await?.is_error() {
            return Err(socket.take_error()?.unwrap_or_else(|| ErrorKind::ConnectionRefused.into()));
        }
        let mut payload = Vec::with_capacity(MAX_DATAGRAM_BYTES);
        match socket.try_recv_buf(&mut payload) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => return result.map(|_| payload),
        }
    }
}
