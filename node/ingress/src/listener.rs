//! Listens on the node's ingress ports and accepts HTTP, TLS and passthrough connections.

pub mod addresses;
#[cfg(test)]
mod annotation_tests;
#[cfg(test)]
mod edit_tests;
#[cfg(test)]
mod gateway_tests;
pub mod ports;
pub mod request_target;
pub mod sni;
mod stream;
pub mod udp;

use std::{
    convert::Infallible,
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use api::net::gateway::Protocol;
use futures_util::{StreamExt, TryFutureExt, stream::FuturesUnordered};
use http::{HeaderValue, StatusCode, Version, header};
use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use rustls::{
    crypto::ring::Ticketer,
    server::{Acceptor, NoServerSessionStorage},
};
use tokio::{
    io::AsyncReadExt,
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use utils::connection_limits::accept;

use self::{
    request_target::{EscapingStream, RawQueries},
    sni::SniResolver,
};
use crate::{
    access::{
        client_certificate::{CertificateRequest, PeerCertificate},
        slots::{Slot, Slots},
    },
    proxy::{Downstream, ProxyState, client_address::ProxyHeader, handle_request},
    routing::table::{PortRoutes, normalize_host},
    upstream::{
        pool::{READ_AHEAD_BYTES, Stream},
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
/// For a connection's first request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Makes the time for each further request with HTTP/1. It must exceed the 60 seconds for which load balancers keep an
/// idle connection.
const KEEP_ALIVE_HEADER_TIMEOUTS: u32 = 3;
/// Per request with HTTP/1. Each header takes about 100 bytes of memory, however short.
const MAX_HEADERS: usize = 1000;
/// A connection without a new request for this many header timeouts ends once its requests have. HTTP/2 has no other
/// idle timeout.
const IDLE_HEADER_TIMEOUTS: u32 = 10;
/// Per HTTP/2 connection. Each stream may buffer a limited amount of unread response.
const MAX_H2_STREAMS: u32 = 250;
/// How often a draining port checks whether its upgraded connections have ended.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A process only moves forward through these.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Serving,
    /// A successor accepts the new connections. Open ones end without failing a request.
    Draining,
    /// Idle connections are closed at once.
    Closing,
}

/// What the requests of an HTTP connection share with its shutdown.
#[derive(Default)]
struct Activity {
    requests: AtomicU64,
    is_http2: AtomicBool,
    is_draining: AtomicBool,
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
    phase: watch::Sender<Phase>,
}

async fn serve(listener: TcpListener, state: Arc<PortState>) {
    let mut connections = JoinSet::new();
    let slots = Slots::new(MAX_CONNECTIONS, CLIENT_RESERVE_SHARE);
    let mut phase = state.phase.subscribe();
    loop {
        while connections.try_join_next().is_some() {}
        let (stream, from) = tokio::select! {
            accepted = accept(&listener) => accepted,
            () = reached(&mut phase, Phase::Draining) => break,
        };
        if let Some(policy) = &state.proxy.local_only
            && !stream.local_addr().is_ok_and(|local| policy.admits(from.ip(), local))
        {
            tracing::debug!(%from, "closed a connection from another machine");
            continue;
        }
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
    drop(listener);
    while connections.join_next().await.is_some() {}
    // An upgraded connection outlives its task, but keeps its slot.
    while Arc::strong_count(&slots) > 1 {
        sleep(DRAIN_POLL_INTERVAL).await;
    }
}

async fn reached(phase: &mut watch::Receiver<Phase>, target: Phase) {
    let _ = phase.wait_for(|phase| *phase >= target).await;
}

impl PortState {
    fn new(port: u16, proxy: Arc<ProxyState>, workers: Arc<WorkerPool>, phase: watch::Sender<Phase>) -> PortState {
        let certificates = Arc::new(SniResolver { port, certificates: Arc::clone(&proxy.certificates) });
        let mut stream_config = utils::tls::server_builder().with_no_client_auth().with_cert_resolver(certificates);
        // Stateless session tickets allow resumption for any number of clients.
        if let Ok(ticketer) = Ticketer::new() {
            stream_config.ticketer = ticketer;
        }
        let mut http_config = stream_config.clone();
        http_config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        PortState {
            port,
            header_timeout: HEADER_TIMEOUT,
            proxy,
            workers,
            stream_acceptor: TlsAcceptor::from(Arc::new(stream_config)),
            http_acceptor: TlsAcceptor::from(Arc::new(http_config)),
            phase,
        }
    }

    /// Determines the client's address and serves the connection.
    async fn handle_connection(&self, mut stream: TcpStream, from: IpAddr, slot: Slot<IpAddr>) -> io::Result<()> {
        // A TCP listener waits for no PROXY header, because the backend may have to speak first.
        let tcp_route = self
            .proxy
            .table()
            .routes_at(self.port)
            .and_then(PortRoutes::tcp_listener)
            .map(|listener| listener.stream_route("").1.cloned());
        if let Some(rule) = tcp_route {
            return stream::forward(&self.proxy, stream, rule, Protocol::Tcp).await;
        }
        let (proxies, mut prefix) = (&self.proxy.trusted_proxies, Vec::new());
        let client = match proxies.contains(from) {
            true => timeout(self.header_timeout, read_proxy_header(&mut stream, from, &mut prefix)).await??,
            false => None,
        };
        let local = SocketAddr::new(stream.local_addr()?.ip(), self.port);
        let mut downstream = Downstream::new(client.unwrap_or(from), local);
        // Trust `X-Forwarded-*` headers only if `client` is itself a trusted proxy. A proxy that speaks the PROXY
        // protocol passes on its client's headers unchecked.
        downstream.is_proxy = client.is_some_and(|client| proxies.contains(client));
        downstream.slot = Some(slot);
        if self.proxy.table().routes_at(self.port).is_some_and(PortRoutes::is_secure) {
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
        let stream = ProxyStream::with_prefix(prefix, stream);
        let table = self.proxy.table();
        let listener = table.routes_at(self.port).and_then(|routes| routes.listener(&name));
        let listener =
            listener.ok_or_else(|| io::Error::new(ErrorKind::NotFound, format!("no listener matches {name:?}")))?;
        let inbound = table.inbound(downstream.local, downstream.from);
        let (protocol, rule) = match listener.stream_route(&name) {
            // The host may have other routes for this client.
            (_, Some(rule)) if !rule.applies_to(inbound) => (listener.protocol, None),
            found => found,
        };
        let rule = rule.filter(|rule| rule.sources.admits(downstream.from)).cloned();
        let request = self.proxy.auth_secrets.certificate_request(listener, &name)?;
        // Do not pin the table for the lifetime of the connection.
        drop(table);
        match protocol {
            Protocol::Http | Protocol::Https => {
                (downstream.sni, downstream.was_certificate_requested) = (Some(name), request.is_some());
                let acceptor = request.map_or_else(|| self.http_acceptor.clone(), |it| self.client_auth_acceptor(it));
                let stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
                downstream.certificate =
                    stream.get_ref().1.peer_certificates().and_then(PeerCertificate::new).map(Box::new);
                self.serve_http(stream, downstream).await;
                Ok(())
            }
            Protocol::TlsTerminate => {
                let stream = timeout(HANDSHAKE_TIMEOUT, self.stream_acceptor.accept(stream)).await??;
                stream::forward(&self.proxy, stream, rule, protocol).await
            }
            Protocol::TlsPassthrough | Protocol::Tcp | Protocol::Udp => {
                stream::forward(&self.proxy, stream, rule, protocol).await
            }
        }
    }

    /// Like `http_acceptor`, but asks for a client certificate. It resumes no sessions, which would skip that.
    fn client_auth_acceptor(&self, request: CertificateRequest) -> TlsAcceptor {
        let usual = self.http_acceptor.config();
        let mut config = utils::tls::server_builder()
            .with_client_cert_verifier(Arc::new(request))
            .with_cert_resolver(Arc::clone(&usual.cert_resolver));
        config.alpn_protocols.clone_from(&usual.alpn_protocols);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        TlsAcceptor::from(Arc::new(config))
    }

    async fn serve_http(&self, stream: impl Stream + 'static, downstream: Downstream) {
        let downstream = Arc::new(downstream);
        let activity = Arc::new(Activity::default());
        let queries = Arc::new(RawQueries::default());
        let stream = EscapingStream::new(stream, Arc::clone(&queries));
        let service = service_fn(|mut request| {
            queries.attach(&mut request);
            let is_http2 = request.version() == Version::HTTP_2;
            activity.requests.fetch_add(1, Ordering::Relaxed);
            activity.is_http2.store(is_http2, Ordering::Relaxed);
            let proxy = Arc::clone(&self.proxy);
            let downstream = Arc::clone(&downstream);
            let activity = Arc::clone(&activity);
            async move {
                let mut response = handle_request(&proxy, &downstream, request).await;
                let is_last = !is_http2 && activity.is_draining.load(Ordering::Relaxed);
                if is_last && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response)
            }
        });
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(self.header_timeout * KEEP_ALIVE_HEADER_TIMEOUTS)
            .max_headers(MAX_HEADERS)
            .preserve_header_case(true)
            .title_case_headers(true)
            .max_buf_size(READ_AHEAD_BYTES);
        // No pings: a slow reader gets one only after megabytes of data. TCP keepalive detects a vanished client.
        builder
            .http2()
            .max_concurrent_streams(MAX_H2_STREAMS)
            // A browser that leaves a page cancels all its requests at once.
            .max_pending_accept_reset_streams(MAX_H2_STREAMS as usize)
            .max_send_buf_size(READ_AHEAD_BYTES)
            .max_header_list_size(READ_AHEAD_BYTES as u32);
        let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
        let mut phase = self.phase.subscribe();
        // `FuturesUnordered` polls this only when woken, not on every request.
        let mut shutdown = FuturesUnordered::from_iter([self.shutdown_due(&activity, &mut phase)]);
        let result = tokio::select! {
            biased;
            result = &mut connection => result,
            _ = shutdown.next() => {
                if activity.requests.load(Ordering::Relaxed) == 0 {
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

    /// Resolves if no first request arrives within the header timeout, when the connection is idle, or when the process
    /// is done with it. hyper's own timeout starts only once it has detected the HTTP version.
    async fn shutdown_due(&self, activity: &Activity, phase: &mut watch::Receiver<Phase>) {
        let mut limit = self.header_timeout;
        let mut seen = 0;
        while timeout(limit, reached(phase, Phase::Draining)).await.is_err() {
            let requests = activity.requests.load(Ordering::Relaxed);
            if requests == seen {
                return;
            }
            seen = requests;
            limit = self.header_timeout * IDLE_HEADER_TIMEOUTS;
        }
        // HTTP/1.1 has no GOAWAY, and closing an idle connection would fail a request that is on its way. So the next
        // response announces the end.
        if !activity.is_http2.load(Ordering::Relaxed) {
            activity.is_draining.store(true, Ordering::Relaxed);
            let _ = timeout(self.header_timeout, reached(phase, Phase::Closing)).await;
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
    use std::{
        collections::{BTreeMap, BTreeSet},
        future::pending,
        net::Ipv4Addr,
        path::PathBuf,
    };

    use bytes::Bytes;
    use client::{Client, Transport, transport};
    use futures_util::FutureExt;
    use http_body_util::{BodyExt, Full};
    use k8s_openapi::{ByteString, api::core::v1::Secret};
    use rustls::{RootCertStore, pki_types::ServerName};
    use tokio::io::{AsyncWriteExt, duplex};
    use tokio_rustls::TlsConnector;

    use super::{
        ports::{ListenAddress, PortListeners},
        *,
    };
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
        utils::tls::install_provider();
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
            let downstream = Downstream::new(Ipv4Addr::LOCALHOST.into(), (Ipv4Addr::LOCALHOST, 80).into());
            let (read_result, ()) =
                tokio::join!(client.read_to_string(&mut response), state.serve_http(stream, downstream));
            read_result.expect("read until the connection closes");
            assert!(
                response.starts_with(expected) && response.is_empty() == expected.is_empty(),
                "{request:?}: {response}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_http2_connection_is_closed() {
        utils::tls::install_provider();
        let proxy = Arc::new(ProxyState::new(&Client::new(UnresponsiveServer)));
        let mut state = PortListeners::new(proxy, PathBuf::new()).port_state(80);
        state.header_timeout = Duration::from_secs(2);
        let (client, stream) = duplex(4096);
        let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(client));
        let (mut sender, connection) = handshake.await.expect("a handshake");
        tokio::spawn(connection);
        let request = http::Request::get("http://a/").body(Full::new(Bytes::new())).expect("a request");
        let response = sender.send_request(request);
        let served =
            state.serve_http(stream, Downstream::new(Ipv4Addr::LOCALHOST.into(), (Ipv4Addr::LOCALHOST, 80).into()));
        let both = async { tokio::join!(response.map_ok(|response| response.status()), served) };
        let (status, _) = timeout(HEADER_TIMEOUT, both).await.expect("the connection stays open");
        assert_eq!(status.expect("a response"), http::StatusCode::NOT_FOUND);
    }

    #[tokio::test]
    async fn shutdown_waits_only_for_in_flight_responses() {
        utils::tls::install_provider();
        let proxy = Arc::new(ProxyState::new(&Client::new(UnresponsiveServer)));
        let get = "GET / HTTP/1.1\r\n\r\n";
        // (request, buffer size, response read before the shutdown, end of the response)
        for (request, buffer_size, before, after) in [
            ("", 4096, "", ""),
            ("GET / HT", 4096, "", ""),
            (get, 4096, "host and path\n", "host and path\n"),
            (get, 16, "HTTP/1.1", "host and path\n"),
        ] {
            let mut listeners = PortListeners::new(Arc::clone(&proxy), PathBuf::new());
            let (state, (mut client, stream), mut response) =
                (listeners.port_state(80), duplex(buffer_size), Vec::new());
            let downstream = Downstream::new(Ipv4Addr::LOCALHOST.into(), (Ipv4Addr::LOCALHOST, 80).into());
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
    async fn draining_connection_answers_one_more_request() {
        utils::tls::install_provider();
        let proxy = Arc::new(ProxyState::new(&Client::new(UnresponsiveServer)));
        let mut listeners = PortListeners::new(proxy, PathBuf::new());
        let state = listeners.port_state(80);
        let (mut client, stream) = duplex(4096);
        let mut served = pin!(
            state.serve_http(stream, Downstream::new(Ipv4Addr::LOCALHOST.into(), (Ipv4Addr::LOCALHOST, 80).into()))
        );
        assert!(served.as_mut().now_or_never().is_none());
        assert!(listeners.drain().now_or_never().is_none(), "the drain waits for the connection");
        assert!(served.as_mut().now_or_never().is_none(), "the connection stays open");
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("write the request");
        timeout(HANDSHAKE_TIMEOUT, served).await.expect("the connection ends");
        let mut response = String::new();
        client.read_to_string(&mut response).await.expect("a response");
        assert!(response.starts_with("HTTP/1.1 404") && response.contains("Connection: close"), "{response}");
    }

    #[tokio::test]
    async fn clients_wait_while_proxy_restarts() {
        utils::tls::install_provider();
        let dir = tempfile::tempdir().expect("a directory");
        let proxy = Arc::new(ProxyState::new(&Client::new(UnresponsiveServer)));
        let listeners = || PortListeners::new(Arc::clone(&proxy), dir.path().to_owned());
        // No other test binds this IP address, so none takes the port while it is closed.
        let address = TcpListener::bind("127.0.80.1:0").await.and_then(|it| it.local_addr()).expect("a port");
        let addresses = BTreeSet::from([ListenAddress::Tcp(address)]);
        let mut before = listeners();
        assert!(before.open(&addresses).is_empty());
        let mut other = listeners();
        assert_eq!(other.open(&addresses), [ListenAddress::Tcp(address)], "the port is in use");
        assert!(other.open(&addresses).is_empty(), "reported only once");
        drop(before);
        let closed = async || {
            while TcpListener::bind(address).await.is_err() {
                tokio::task::yield_now().await;
            }
        };
        timeout(HEADER_TIMEOUT, closed()).await.expect("the previous listener closes");

        let mut after = listeners();
        after.rebind();
        let mut client = TcpStream::connect(address).await.expect("the connection waits in the backlog");
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("write the request");
        after.open(&addresses);
        let mut response = [0; 12];
        timeout(HEADER_TIMEOUT, client.read_exact(&mut response)).await.expect("in time").expect("a response");
        assert_eq!(&response, b"HTTP/1.1 404");

        // Ports that are no longer served are not rebound.
        after.open(&BTreeSet::new());
        timeout(HEADER_TIMEOUT, closed()).await.expect("the listener closes");
        let mut last = listeners();
        last.rebind();
        assert!(TcpStream::connect(address).await.is_err());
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
        utils::tls::install_provider();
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
        let config = utils::tls::client_builder().with_root_certificates(roots).with_no_client_auth();
        let connector = TlsConnector::from(Arc::new(config));
        for (name, is_trusted) in [("foo.bar.com", true), ("other.bar.com", false)] {
            let stream = TcpStream::connect(address).await.expect("a connection");
            let name = ServerName::try_from(name).expect("a name");
            assert_eq!(connector.connect(name.clone(), stream).await.is_ok(), is_trusted, "{name:?}");
        }
        serving.abort();
    }
}
