//! Opens, inherits and closes the listening sockets.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs,
    io::{self, ErrorKind},
    net::{self, IpAddr, SocketAddr},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    path::PathBuf,
    sync::Arc,
};

use api::net::ip_family::Dual;
use futures_util::FutureExt;
use nix::sys::socket::{Backlog, SockType, getsockopt, listen, sockopt};
use tokio::{
    net::{TcpListener, UdpSocket},
    sync::watch,
    task::JoinSet,
};
use utils::AtomicFile;

use super::{Phase, PortState, serve, udp};
use crate::{
    proxy::ProxyState,
    upstream::{pool::enable_keepalive, workers::WorkerPool},
};

/// The file that lists the last TCP addresses. Its name is kept for existing data directories.
const ADDRESSES_FILE: &str = "doors";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListenAddress {
    Tcp(SocketAddr),
    Udp(SocketAddr),
}

pub struct PortListeners {
    proxy: Arc<ProxyState>,
    workers: Arc<WorkerPool>,
    open: BTreeMap<ListenAddress, OpenPort>,
    /// The accept loops of closed TCP sockets, whose connections are draining.
    draining: Vec<JoinSet<()>>,
    /// Addresses in use by another process.
    in_use: BTreeSet<ListenAddress>,
    /// Sockets that were rebound or inherited at startup, and are not served yet.
    waiting: BTreeMap<ListenAddress, OwnedFd>,
    /// The directory of the address file.
    dir: PathBuf,
    /// The current content of the address file.
    saved_addresses_text: String,
    /// Every accept loop and HTTP connection holds a receiver.
    phase: watch::Sender<Phase>,
}

struct OpenPort {
    /// A duplicate of the task's socket, for the successor.
    socket: OwnedFd,
    /// Serves the socket, and owns its connections.
    task: JoinSet<()>,
}

impl PortListeners {
    pub fn new(proxy: Arc<ProxyState>, dir: PathBuf) -> PortListeners {
        PortListeners {
            proxy,
            workers: Arc::new(WorkerPool::new()),
            open: BTreeMap::new(),
            draining: Vec::new(),
            in_use: BTreeSet::new(),
            waiting: BTreeMap::new(),
            dir,
            saved_addresses_text: String::new(),
            phase: watch::Sender::new(Phase::Serving),
        }
    }

    /// Rebinds the ports from before a crash or reboot, so that clients wait in the backlog, instead of being refused,
    /// until the routes are known.
    pub fn rebind(&mut self) {
        self.saved_addresses_text = fs::read_to_string(self.dir.join(ADDRESSES_FILE)).unwrap_or_default();
        let saved = self.saved_addresses_text.lines().filter_map(|line| line.parse().ok()).map(ListenAddress::Tcp);
        // A conflict is reported later, if the port is still needed.
        self.waiting.extend(saved.filter_map(|address| Some((address, address.bind().ok()?))));
    }

    /// Closes the rebound sockets, refusing waiting clients.
    pub fn close_rebound(&mut self) {
        self.waiting.clear();
    }

    /// Keeps the sockets of a predecessor for the next `open`.
    pub fn inherit(&mut self, sockets: Vec<OwnedFd>) {
        self.waiting.extend(sockets.into_iter().filter_map(|socket| Some((ListenAddress::of(&socket).ok()?, socket))));
    }

    pub fn sockets(&self) -> Vec<BorrowedFd<'_>> {
        self.open.values().map(|port| port.socket.as_fd()).collect()
    }

    /// Listens on exactly these addresses. Returns those newly found to be in use.
    pub fn open(&mut self, addresses: &BTreeSet<ListenAddress>) -> Vec<ListenAddress> {
        let mut newly_in_use = Vec::new();
        self.open.retain(|address, _| addresses.contains(address));
        self.in_use.retain(|address| addresses.contains(address));
        for &address in addresses {
            if self.open.contains_key(&address) {
                continue;
            }
            match self.open_port(address) {
                Ok(port) => {
                    tracing::info!(%address, "serving Ingresses and Gateways");
                    self.open.insert(address, port);
                    self.in_use.remove(&address);
                }
                // The machine lacks this address for now. The port is not taken, and is served on the others.
                Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                    tracing::debug!(%address, %error, "failed to listen for Ingresses and Gateways; retrying");
                    self.in_use.remove(&address);
                }
                // Log once: the other process may be the intended ingress controller.
                Err(error) if self.in_use.insert(address) => {
                    tracing::warn!(
                        %address, %error,
                        "failed to listen for Ingresses and Gateways; another process may be using the port"
                    );
                    newly_in_use.push(address);
                }
                Err(_) => {}
            }
        }
        self.waiting.clear();
        self.save_addresses();
        newly_in_use
    }

    /// Returns the needed TCP addresses that another process is using.
    pub fn taken_addresses(&self) -> BTreeSet<SocketAddr> {
        self.in_use.iter().filter_map(ListenAddress::tcp).collect()
    }

    /// Returns the needed TCP ports that another process is using at a node IP.
    pub fn taken_ports(&self, node_ips: Dual<IpAddr>) -> BTreeSet<u16> {
        let taken = self.taken_addresses().into_iter();
        taken.filter(|address| node_ips.iter().any(|ip| ip == address.ip())).map(|address| address.port()).collect()
    }

    /// Leaves new connections to the successor, and waits until the open ones have ended.
    pub async fn drain(&mut self) {
        self.stop_accepting(Phase::Draining).await;
    }

    /// Closes all connections once their in-flight requests complete.
    pub async fn close(&mut self) {
        self.stop_accepting(Phase::Closing).await;
    }

    pub(super) fn port_state(&self, port: u16) -> PortState {
        PortState::new(port, Arc::clone(&self.proxy), Arc::clone(&self.workers), self.phase.clone())
    }

    async fn stop_accepting(&mut self, phase: Phase) {
        self.waiting.clear();
        // UDP has nothing to drain: the next datagram of a flow reaches the successor.
        let tcp = std::mem::take(&mut self.open).into_iter().filter(|(address, _)| address.tcp().is_some());
        self.draining.extend(tcp.map(|(_, port)| port.task));
        self.phase.send_replace(phase);
        self.phase.closed().await;
    }

    fn open_port(&mut self, address: ListenAddress) -> io::Result<OpenPort> {
        let socket = self.waiting.remove(&address).map_or_else(|| address.bind(), Ok)?;
        let serving = match address {
            ListenAddress::Tcp(address) => {
                let listener = TcpListener::from_std(socket.try_clone()?.into())?;
                serve(listener, Arc::new(self.port_state(address.port()))).boxed()
            }
            ListenAddress::Udp(address) => {
                let socket = UdpSocket::from_std(socket.try_clone()?.into())?;
                udp::serve(socket, address.port(), Arc::clone(&self.proxy)).boxed()
            }
        };
        Ok(OpenPort { socket, task: JoinSet::from_iter([serving]) })
    }

    fn save_addresses(&mut self) {
        let text: String = self.open.keys().filter_map(ListenAddress::tcp).map(|it| format!("{it}\n")).collect();
        if text == self.saved_addresses_text {
            return;
        }
        // No fsync is needed, since no client waits through a power loss.
        if let Err(error) = AtomicFile::new(&self.dir.join(ADDRESSES_FILE)).mode(0o644).without_sync().write(&text) {
            tracing::warn!(%error, "failed to save the listening addresses of the ingress");
        }
        self.saved_addresses_text = text;
    }
}

impl ListenAddress {
    fn of(socket: &OwnedFd) -> io::Result<ListenAddress> {
        match getsockopt(socket, sockopt::SockType)? {
            SockType::Datagram => net::UdpSocket::from(socket.try_clone()?).local_addr().map(ListenAddress::Udp),
            _ => net::TcpListener::from(socket.try_clone()?).local_addr().map(ListenAddress::Tcp),
        }
    }

    fn tcp(&self) -> Option<SocketAddr> {
        match self {
            ListenAddress::Tcp(address) => Some(*address),
            ListenAddress::Udp(_) => None,
        }
    }

    /// Returns a non-blocking socket.
    fn bind(self) -> io::Result<OwnedFd> {
        match self {
            ListenAddress::Tcp(address) => {
                let listener = net::TcpListener::bind(address)?;
                listener.set_nonblocking(true)?;
                // The default backlog of 128 is too short for the clients that wait during a start.
                listen(&listener, Backlog::MAXCONN)?;
                if let Err(error) = enable_keepalive(&listener) {
                    tracing::warn!(%address, %error, "failed to enable TCP keepalive, which detects vanished clients");
                }
                Ok(listener.into())
            }
            ListenAddress::Udp(address) => {
                let socket = net::UdpSocket::bind(address)?;
                socket.set_nonblocking(true)?;
                Ok(socket.into())
            }
        }
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ListenAddress::Tcp(address) => write!(f, "{address}"),
            ListenAddress::Udp(address) => write!(f, "{address}/UDP"),
        }
    }
}
