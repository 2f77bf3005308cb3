//! Listens on the node's ingress ports and accepts HTTP, TLS and passthrough connections.

#[cfg(test)]
mod annotation_tests;
pub mod request_target;
pub mod sni;

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    fs,
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::net::gateway::Protocol;
use futures_util::{FutureExt, StreamExt, TryFutureExt, stream::FuturesUnordered};
use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use rustls::{
    ServerConfig,
    crypto::ring::Ticketer,
    server::{Acceptor, NoServerSessionStorage},
};
use shared::connection_limits::accept;
use tokio::{
    io::{AsyncReadExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;
use utils::AtomicFile;

use self::{
    request_target::{EscapingStream, RawQueries},
    sni::SniResolver,
};
use crate::{
    access::{
        client_certificate::{CertificateRequest, ClientCa, PeerCertificate},
        slots::{Slot, Slots},
    },
    proxy::{CONNECT_ATTEMPTS, Downstream, ProxyState, client_address::ProxyHeader, handle_request},
    routing::table::{PortRoutes, Rule, normalize_host, pick_backend},
    upstream::{
        endpoints::SelectedEndpoint,
        pool::{READ_AHEAD_BYTES, Stream, connect, enable_keepalive},
        tcp::ProxyStream,
        workers::WorkerPool,
    },
};

/// Per port.
const MAX_CONNECTIONS: usize = 10_000;
/// What a client may still get when most connections are taken.
const CLIENT_RESERVE_SHARE: usize = 16;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Fits most ClientHellos.
const HELLO_BUFFER_BYTES: usize = 4096;
/// Also bounds how long a connection may stay idle.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// A connection without a new request for this many header timeouts ends once its requests have. HTTP/2 has no other
/// idle timeout.
const IDLE_HEADER_TIMEOUTS: u32 = 10;
/// Per HTTP/2 connection. Each stream may buffer a limited amount of unread response.
const MAX_H2_STREAMS: u32 = 100;
/// The file that lists the last listening addresses. Its name is kept for existing data directories.
const ADDRESSES_FILE: &str = "doors";

pub struct PortListeners {
    proxy: Arc<ProxyState>,
    workers: Arc<WorkerPool>,
    /// The accept loop of each address, which owns its connections.
    accept_loops: BTreeMap<SocketAddr, JoinSet<()>>,
    /// Addresses in use by another process.
    in_use: BTreeSet<SocketAddr>,
    /// Sockets rebound at startup that do not accept yet.
    rebound: BTreeMap<SocketAddr, TcpListener>,
    /// The directory of the address file.
    dir: PathBuf,
    /// The current content of the address file.
    saved_addresses_text: String,
    /// True during shutdown. Every listener and connection holds a receiver.
    closing: watch::Sender<bool>,
}

impl PortListeners {
    pub fn new(proxy: Arc<ProxyState>, dir: PathBuf) -> PortListeners {
        let (accept_loops, in_use, rebound) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        let (workers, closing) = (Arc::new(WorkerPool::new()), watch::Sender::new(false));
        PortListeners {
            proxy,
            workers,
            accept_loops,
            in_use,
            rebound,
            dir,
            saved_addresses_text: String::new(),
            closing,
        }
    }

    /// Rebinds the ports from before a restart, so that clients wait in the backlog, instead of being refused, until
    /// the routes are known.
    pub async fn rebind(&mut self) {
        self.saved_addresses_text = fs::read_to_string(self.dir.join(ADDRESSES_FILE)).unwrap_or_default();
        let saved_addresses: Vec<SocketAddr> =
            self.saved_addresses_text.lines().filter_map(|line| line.parse().ok()).collect();
        for address in saved_addresses {
            // A conflict is reported later, if the port is still needed.
            if let Ok(listener) = TcpListener::bind(address).await {
                self.rebound.insert(address, listener);
            }
        }
    }

    /// Closes the rebound sockets, refusing waiting clients.
    pub fn close_rebound(&mut self) {
        self.rebound.clear();
    }

    /// Listens on exactly these addresses. Returns those newly found to be in use.
    pub async fn open(&mut self, addresses: &BTreeSet<SocketAddr>) -> Vec<SocketAddr> {
        let mut newly_in_use = Vec::new();
        self.accept_loops.retain(|address, _| addresses.contains(address));
        self.in_use.retain(|address| addresses.contains(address));
        for address in addresses {
            if self.accept_loops.contains_key(address) {
                continue;
            }
            let listener = match self.rebound.remove(address) {
                Some(listener) => Ok(listener),
                None => TcpListener::bind(address).await,
            };
            match listener {
                Ok(listener) => {
                    if let Err(error) = enable_keepalive(&listener) {
                        tracing::warn!(%address, %error, "failed to enable TCP keepalive; connections of vanished clients will stay open");
                    }
                    tracing::info!(%address, "serving Ingresses and Gateways");
                    let mut tasks = JoinSet::new();
                    tasks.spawn(serve(listener, Arc::new(self.port_state(address.port()))).boxed());
                    self.accept_loops.insert(*address, tasks);
                    self.in_use.remove(address);
                }
                // The machine lacks the node's second address. The port is not taken, and is served on the first.
                Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                    tracing::debug!(%address, %error, "failed to listen for Ingresses and Gateways; retrying");
                    self.in_use.remove(address);
                }
                // Log once: the other process may be the intended ingress controller.
                Err(error) if self.in_use.insert(*address) => {
                    tracing::warn!(%address, %error, "failed to listen for Ingresses and Gateways; another process may be using the port");
                    newly_in_use.push(*address);
                }
                Err(_) => {}
            }
        }
        self.rebound.clear();
        let open: String = self.accept_loops.keys().map(|address| format!("{address}\n")).collect();
        if open != self.saved_addresses_text {
            // Write atomically. No fsync is needed, since no client waits through a power loss.
            let file = self.dir.join(ADDRESSES_FILE);
            if let Err(error) = AtomicFile::new(&file).mode(0o644).without_sync().write(&open) {
                tracing::warn!(%error, "failed to save the listening addresses; clients will be refused during an agent restart");
            }
            self.saved_addresses_text = open;
        }
        newly_in_use
    }

    /// Returns the needed ports that another process is using.
    pub fn taken_ports(&self) -> BTreeSet<u16> {
        self.in_use.iter().map(SocketAddr::port).collect()
    }

    /// Closes all connections once their in-flight requests complete.
    pub async fn close(&self) {
        self.closing.send_replace(true);
        self.closing.closed().await;
    }

    fn port_state(&self, port: u16) -> PortState {
        let certificates = Arc::new(SniResolver { port, certificates: Arc::clone(&self.proxy.certificates) });
        let mut stream_config = ServerConfig::builder().with_no_client_auth().with_cert_resolver(certificates);
        // Stateless session tickets allow resumption for any number of clients.
        if let Ok(ticketer) = Ticketer::new() {
            stream_config.ticketer = ticketer;
        }
        let mut http = stream_config.clone();
        http.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let (stream, http) = (TlsAcceptor::from(Arc::new(stream_config)), TlsAcceptor::from(Arc::new(http)));
        let (proxy, workers) = (Arc::clone(&self.proxy), Arc::clone(&self.workers));
        PortState {
            port,
            header_timeout: HEADER_TIMEOUT,
            proxy,
            workers,
            stream_acceptor: stream,
            http_acceptor: http,
            closing: self.closing.clone(),
        }
    }
}

/// The state shared by a port's connections.
struct PortState {
    port: u16,
    header_timeout: Duration,
    proxy: Arc<ProxyState>,
    workers: Arc<WorkerPool>,
    /// Terminates TLS for opaque streams, without ALPN.
    stream_acceptor: TlsAcceptor,
    /// Terminates TLS for HTTP, offering h2 and http/1.1.
    http_acceptor: TlsAcceptor,
    /// The shutdown signal.
    closing: watch::Sender<bool>,
}

async fn serve(listener: TcpListener, state: Arc<PortState>) {
    let mut connections = JoinSet::new();
    let slots = Slots::new(MAX_CONNECTIONS, CLIENT_RESERVE_SHARE);
    let mut closing = state.closing.subscribe();
    loop {
        while connections.try_join_next().is_some() {}
        let (stream, from) = tokio::select! {
            accepted = accept(&listener) => accepted,
            () = closed(&mut closing) => break,
        };
        // A trusted proxy stands for many clients, whose requests are limited one by one.
        let client = Some(from.ip()).filter(|ip| !state.proxy.trusted_proxies.contains(*ip));
        let Some(slot) = slots.acquire(client.as_ref()) else {
            tracing::debug!(%from, "closed a connection: too many are open");
            continue;
        };
        let (worker, state, stream) = (state.workers.next(), Arc::clone(&state), stream.into_std());
        let connection = async move {
            // Register the socket with the worker thread's reactor.
            let stream = TcpStream::from_std(stream?)?;
            let _ = stream.set_nodelay(true);
            state.handle_connection(stream, from.ip(), slot).await
        };
        let log_failure = move |error| tracing::debug!(%from, %error, "handshake failed");
        connections.spawn_on(connection.unwrap_or_else(log_failure), &worker);
    }
    drop((listener, closing));
    while connections.join_next().await.is_some() {}
}

/// Waits for shutdown to start.
pub async fn closed(closing: &mut watch::Receiver<bool>) {
    let _ = closing.wait_for(|closing| *closing).await;
}

impl PortState {
    /// Determines the client's address and serves the connection.
    async fn handle_connection(&self, mut stream: TcpStream, from: IpAddr, slot: Slot<IpAddr>) -> io::Result<()> {
        let (proxies, mut prefix) = (&self.proxy.trusted_proxies, Vec::new());
        let client = match proxies.contains(from) {
            true => timeout(self.header_timeout, read_proxy_header(&mut stream, from, &mut prefix)).await??,
            false => None,
        };
        let mut downstream = Downstream::new(client.unwrap_or(from), self.port);
        // Trust `X-Forwarded-*` headers only if `client` is itself a trusted proxy. A proxy that speaks the PROXY
        // protocol passes on its client's headers unchecked.
        downstream.is_proxy = client.is_some_and(|client| proxies.contains(client));
        downstream.slot = Some(slot);
        if self.proxy.table().ports.get(&self.port).is_some_and(PortRoutes::is_secure) {
            return self.serve_tls(stream, prefix, downstream).await;
        }
        self.serve_http(ProxyStream::with_prefix(prefix, stream), downstream).await;
        Ok(())
    }

    /// Routes a TLS connection by SNI. `prefix` holds the bytes already read.
    async fn serve_tls(
        &self,
        mut stream: TcpStream,
        mut prefix: Vec<u8>,
        mut downstream: Downstream,
    ) -> io::Result<()> {
        let name = timeout(HANDSHAKE_TIMEOUT, read_sni(&mut stream, &mut prefix)).await??;
        let mut stream = ProxyStream::with_prefix(prefix, stream);
        let table = self.proxy.table();
        let listener = table.ports.get(&self.port).and_then(|routes| routes.listener(&name));
        let listener =
            listener.ok_or_else(|| io::Error::new(ErrorKind::NotFound, format!("no listener matches {name:?}")))?;
        let (protocol, rule) = listener.stream_route(&name);
        let rule = rule.filter(|rule| rule.sources.admits(downstream.from)).cloned();
        let client_ca =
            listener.client_policy(&name).and_then(|policy| self.proxy.auth_secrets.client_ca(&policy.settings));
        // Do not pin the table for the lifetime of the connection.
        drop(table);
        match protocol {
            Protocol::Http | Protocol::Https => {
                (downstream.sni, downstream.was_certificate_requested) = (Some(name), client_ca.is_some());
                let acceptor = client_ca.map_or_else(|| self.http_acceptor.clone(), |ca| self.client_auth_acceptor(ca));
                let stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
                downstream.certificate =
                    stream.get_ref().1.peer_certificates().and_then(PeerCertificate::new).map(Box::new);
                self.serve_http(stream, downstream).await;
                Ok(())
            }
            Protocol::TlsTerminate => {
                let mut stream = timeout(HANDSHAKE_TIMEOUT, self.stream_acceptor.accept(stream)).await??;
                let mut backend = self.connect_backend(rule, protocol).await?;
                copy_bidirectional(&mut stream, &mut backend).await.map(drop)
            }
            Protocol::TlsPassthrough => {
                let mut backend = self.connect_backend(rule, protocol).await?;
                copy_bidirectional(&mut stream, &mut backend).await.map(drop)
            }
        }
    }

    /// Like `http_acceptor`, but asks for a client certificate. It resumes no sessions, which would skip that.
    fn client_auth_acceptor(&self, ca: Arc<ClientCa>) -> TlsAcceptor {
        let (usual, request) = (self.http_acceptor.config(), Arc::new(CertificateRequest(ca)));
        let mut config = ServerConfig::builder()
            .with_client_cert_verifier(request)
            .with_cert_resolver(Arc::clone(&usual.cert_resolver));
        config.alpn_protocols.clone_from(&usual.alpn_protocols);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        TlsAcceptor::from(Arc::new(config))
    }

    /// Connects to a backend for an opaque stream.
    async fn connect_backend(&self, rule: Option<Arc<Rule>>, protocol: Protocol) -> io::Result<Box<dyn Stream>> {
        let (resolver, mut last_error) = (&self.proxy.backends, io::Error::from(ErrorKind::ConnectionRefused));
        for _ in 0..CONNECT_ATTEMPTS {
            let backend = rule.as_ref().and_then(|rule| pick_backend(&rule.backends, resolver.next_counter()));
            let table = self.proxy.table();
            let Some(to) = backend.and_then(|backend| backend.to.as_ref()) else { break };
            let Ok(SelectedEndpoint { peer, pool }) = resolver.resolve(&table, to, None).await else { break };
            let connected = match protocol {
                // Passthrough data is already TLS between the client and the backend.
                Protocol::TlsPassthrough => connect(peer).await.map(|stream| Box::new(stream) as Box<dyn Stream>),
                Protocol::Http | Protocol::Https | Protocol::TlsTerminate => pool.stream(peer, &[]).await,
            };
            match connected {
                Ok(stream) => return Ok(stream),
                Err(error) => last_error = error,
            }
            resolver.avoid(to, peer.address);
        }
        Err(last_error)
    }

    async fn serve_http(&self, stream: impl Stream + 'static, downstream: Downstream) {
        let downstream = Arc::new(downstream);
        let requests = AtomicU64::default();
        let queries = Arc::new(RawQueries::default());
        let stream = EscapingStream::new(stream, Arc::clone(&queries));
        let service = service_fn(|mut request| {
            queries.attach(&mut request);
            requests.fetch_add(1, Ordering::Relaxed);
            let (proxy, downstream) = (Arc::clone(&self.proxy), Arc::clone(&downstream));
            async move { Ok::<_, Infallible>(handle_request(&proxy, &downstream, request).await) }
        });
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(self.header_timeout)
            .max_buf_size(READ_AHEAD_BYTES);
        // Keepalive pings free the slots of vanished clients.
        builder.http2().timer(TokioTimer::new()).keep_alive_interval(HEADER_TIMEOUT);
        builder
            .http2()
            .max_concurrent_streams(MAX_H2_STREAMS)
            .max_send_buf_size(READ_AHEAD_BYTES)
            .max_header_list_size(READ_AHEAD_BYTES as u32);
        let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
        let mut closing = self.closing.subscribe();
        // Resolves at shutdown, if no first request arrives within the header timeout, or when the connection is idle.
        // hyper's own timeout starts only once it has detected the HTTP version.
        let shutdown = async {
            let mut limit = self.header_timeout;
            let mut seen = 0;
            while timeout(limit, closed(&mut closing)).await.is_err() && requests.load(Ordering::Relaxed) > seen {
                seen = requests.load(Ordering::Relaxed);
                limit = self.header_timeout * IDLE_HEADER_TIMEOUTS;
            }
        };
        // `FuturesUnordered` polls this only when woken, not on every request.
        let mut shutdown = FuturesUnordered::from_iter([shutdown]);
        let result = tokio::select! {
            biased;
            result = &mut connection => result,
            _ = shutdown.next() => {
                if requests.load(Ordering::Relaxed) == 0 {
                    return;
                }
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = result {
            tracing::debug!(error = &*error, "connection failed");
        }
    }
}

/// Reads a trusted proxy's PROXY protocol header. Returns the client, the proxy itself if there is no header, or `None`
/// if the header names no client. Surplus bytes stay in `prefix`.
async fn read_proxy_header(stream: &mut TcpStream, proxy: IpAddr, prefix: &mut Vec<u8>) -> io::Result<Option<IpAddr>> {
    loop {
        match ProxyHeader::parse(prefix) {
            ProxyHeader::Incomplete => read_more(stream, prefix).await?,
            ProxyHeader::Absent => return Ok(Some(proxy)),
            ProxyHeader::Present(length, client) => {
                prefix.drain(..length);
                return Ok(client);
            }
            ProxyHeader::Malformed => {
                return Err(io::Error::new(ErrorKind::InvalidData, "malformed PROXY protocol header"));
            }
        }
    }
}

/// Reads the ClientHello and returns its SNI. The bytes read stay in `prefix`.
async fn read_sni(stream: &mut TcpStream, prefix: &mut Vec<u8>) -> io::Result<String> {
    let (mut acceptor, mut consumed) = (Acceptor::default(), 0);
    loop {
        let mut new = &prefix[consumed..];
        while !new.is_empty() {
            acceptor.read_tls(&mut new)?;
        }
        consumed = prefix.len();
        match acceptor.accept() {
            Ok(Some(accepted)) => {
                return Ok(normalize_host(accepted.client_hello().server_name().unwrap_or_default()).into_owned());
            }
            Ok(None) => read_more(stream, prefix).await?,
            Err((error, _)) => return Err(io::Error::new(ErrorKind::InvalidData, error)),
        }
    }
}

async fn read_more(stream: &mut TcpStream, prefix: &mut Vec<u8>) -> io::Result<()> {
    prefix.reserve(HELLO_BUFFER_BYTES.saturating_sub(prefix.len()));
    match stream.read_buf(prefix).await? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, net::Ipv4Addr};

    use bytes::Bytes;
    use client::{Client, Transport, transport};
    use http_body_util::{BodyExt, Full};
    use k8s_openapi::{ByteString, api::core::v1::Secret};
    use rustls::{ClientConfig, RootCertStore, pki_types::ServerName};
    use tokio::io::{AsyncWriteExt, duplex};
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::{loader::load_all, routing::table::RouteTable};

    /// An API server that never responds.
    struct UnresponsiveServer;

    impl Transport for UnresponsiveServer {
        fn send(&self, _: http::Request<Bytes>) -> transport::ResponseFuture {
            Box::pin(pending())
        }
    }

    #[tokio::test]
    async fn idle_clients_time_out_and_excess_requests_get_503() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let proxy = Arc::new(ProxyState::new(&Client::new(UnresponsiveServer)));
        let mut state = PortListeners::new(Arc::clone(&proxy), PathBuf::new()).port_state(80);
        state.header_timeout = Duration::from_millis(50);
        let get = "GET / HTTP/1.1\r\n\r\n";
        // "PRI" starts the HTTP/2 preface, so hyper cannot tell the HTTP version yet.
        let mut taken = Vec::new();
        for (request, free_slots, expected) in
            [("", 1, ""), ("PRI", 1, ""), (get, 1, "HTTP/1.1 404"), (get, 1, "HTTP/1.1 404"), (get, 0, "HTTP/1.1 503")]
        {
            taken.extend(std::iter::from_fn(|| proxy.client_slots.acquire::<IpAddr>(None)));
            taken.truncate(taken.len() - free_slots);
            let ((mut client, stream), mut response) = (duplex(4096), String::new());
            client.write_all(request.as_bytes()).await.expect("write the request");
            let downstream = Downstream::new(Ipv4Addr::LOCALHOST.into(), 80);
            let (read_result, ()) =
                tokio::join!(client.read_to_string(&mut response), state.serve_http(stream, downstream));
            read_result.expect("read until the connection closes");
            assert!(
                response.starts_with(expected) && response.is_empty() == expected.is_empty(),
                "{request:?}: {response}"
            );
        }
    }

    #[tokio::test]
    async fn idle_http2_connection_is_closed() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let proxy = Arc::new(ProxyState::new(&Client::new(UnresponsiveServer)));
        let mut state = PortListeners::new(proxy, PathBuf::new()).port_state(80);
        // The first request must arrive within this time too, even on a busy machine.
        state.header_timeout = Duration::from_secs(2);
        let (client, stream) = duplex(4096);
        let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(client));
        let (mut sender, connection) = handshake.await.expect("a handshake");
        tokio::spawn(connection);
        let request = http::Request::get("http://a/").body(Full::new(Bytes::new())).expect("a request");
        let response = sender.send_request(request);
        let served = state.serve_http(stream, Downstream::new(Ipv4Addr::LOCALHOST.into(), 80));
        let both = async { tokio::join!(response.map_ok(|response| response.status()), served) };
        let (status, _) = timeout(HEADER_TIMEOUT, both).await.expect("the connection stays open");
        assert_eq!(status.expect("a response"), http::StatusCode::NOT_FOUND);
    }

    #[tokio::test]
    async fn shutdown_waits_only_for_in_flight_responses() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let proxy = Arc::new(ProxyState::new(&Client::new(UnresponsiveServer)));
        let get = "GET / HTTP/1.1\r\n\r\n";
        // (request, buffer size, response read before the shutdown, end of the response)
        for (request, buffer_size, before, after) in [
            ("", 4096, "", ""),
            ("GET / HT", 4096, "", ""),
            (get, 4096, "host and path\n", "host and path\n"),
            (get, 16, "HTTP/1.1", "host and path\n"),
        ] {
            let listeners = PortListeners::new(Arc::clone(&proxy), PathBuf::new());
            let (state, (mut client, stream), mut response) =
                (listeners.port_state(80), duplex(buffer_size), Vec::new());
            let downstream = Downstream::new(Ipv4Addr::LOCALHOST.into(), 80);
            tokio::spawn(async move { state.serve_http(stream, downstream).await });
            client.write_all(request.as_bytes()).await.expect("write the request");
            while !response.ends_with(before.as_bytes()) {
                response.push(client.read_u8().await.expect("a response"));
            }
            let result = async { tokio::join!(listeners.close(), client.read_to_end(&mut response)) };
            timeout(HANDSHAKE_TIMEOUT, result)
                .await
                .expect("shutdown completes in time")
                .1
                .expect("read until the connection closes");
            let response = String::from_utf8(response).expect("text");
            assert!(response.ends_with(after) && response.is_empty() == after.is_empty(), "{request:?}: {response}");
        }
    }

    #[tokio::test]
    async fn clients_wait_while_agent_restarts() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let dir = tempfile::tempdir().expect("a directory");
        let proxy = Arc::new(ProxyState::new(&Client::new(UnresponsiveServer)));
        let listeners = || PortListeners::new(Arc::clone(&proxy), dir.path().to_owned());
        // No other test binds this IP address, so none takes the port while it is closed.
        let address = TcpListener::bind("127.0.80.1:0").await.and_then(|it| it.local_addr()).expect("a port");
        let addresses = BTreeSet::from([address]);
        let mut before = listeners();
        assert!(before.open(&addresses).await.is_empty());
        let mut other = listeners();
        assert_eq!(other.open(&addresses).await, [address], "the port is in use");
        assert!(other.open(&addresses).await.is_empty(), "reported only once");
        drop(before);
        let closed = async {
            while TcpListener::bind(address).await.is_err() {
                tokio::task::yield_now().await;
            }
        };
        timeout(HEADER_TIMEOUT, closed).await.expect("the previous listener closes");

        let mut after = listeners();
        after.rebind().await;
        let mut client = TcpStream::connect(address).await.expect("the connection waits in the backlog");
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("write the request");
        after.open(&addresses).await;
        let mut response = [0; 12];
        timeout(HEADER_TIMEOUT, client.read_exact(&mut response)).await.expect("in time").expect("a response");
        assert_eq!(&response, b"HTTP/1.1 404");

        // Ports that are no longer served are not rebound.
        after.open(&BTreeSet::new()).await;
        let mut last = listeners();
        last.rebind().await;
        assert!(last.rebound.is_empty());
    }

    /// An API server that returns one fixed object.
    struct FixedResponse(Bytes);

    impl Transport for FixedResponse {
        fn send(&self, _: http::Request<Bytes>) -> transport::ResponseFuture {
            let body = Full::new(self.0.clone()).map_err(|never: Infallible| match never {}).boxed_unsync();
            Box::pin(async move { Ok(http::Response::new(body)) })
        }
    }

    #[tokio::test]
    async fn certificate_is_selected_by_sni() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let generated = rcgen::generate_simple_self_signed(vec!["foo.bar.com".to_owned()]).expect("a certificate");
        let data = [("tls.crt", generated.cert.pem()), ("tls.key", generated.signing_key.serialize_pem())];
        let data = data.map(|(name, text)| (name.to_owned(), ByteString(text.into_bytes())));
        let secret = Secret { data: Some(data.into()), ..Secret::default() };
        let api = Client::new(FixedResponse(serde_json::to_vec(&secret).expect("a secret").into()));
        let mut table = RouteTable::default();
        let listener = table.listener(443, "", 443, Protocol::Https);
        listener.add_certificate("foo.bar.com", &"n".into(), ("n".to_owned(), "tls".to_owned()));
        let proxy = Arc::new(ProxyState::new(&Client::new(UnresponsiveServer)));
        assert_eq!(load_all(&api, &proxy, table).await.certificates, BTreeMap::new());

        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let state = PortListeners::new(proxy, PathBuf::new()).port_state(443);
        let serving = tokio::spawn(serve(listener, Arc::new(state)));
        let mut roots = RootCertStore::empty();
        roots.add(generated.cert.der().clone()).expect("a root");
        let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        let connector = TlsConnector::from(Arc::new(config));
        for (name, is_trusted) in [("foo.bar.com", true), ("other.bar.com", false)] {
            let stream = TcpStream::connect(address).await.expect("a connection");
            let name = ServerName::try_from(name).expect("a name");
            assert_eq!(connector.connect(name.clone(), stream).await.is_ok(), is_trusted, "{name:?}");
        }
        serving.abort();
    }
}
