//! Keep-alive connection pools for HTTP/1.1 and HTTP/2 backends.

use std::{
    collections::{BTreeMap, HashMap},
    io, iter, mem,
    net::{IpAddr, SocketAddr},
    os::fd::AsFd,
    sync::Arc,
    time::Duration,
};

use api::cluster_api::observations::IngressFailureReason;
use futures_util::{FutureExt, future::BoxFuture};
use http::{
    Request, Response, Uri, Version, header,
    request::Parts,
    uri::{Authority, PathAndQuery, Scheme},
};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    runtime::Handle,
    time::timeout,
};

use crate::upstream::{
    body::{RequestBody, ResponseBody},
    http1::{Connection, RequestError},
    socket,
    tcp::ProxyStream,
    tls::Tls,
    workers::WorkerId,
};

/// Unless an Ingress annotation overrides it.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Per thread and address. A limit below the request concurrency would close connections after each burst, only to
/// reopen them for the next.
const MAX_IDLE_CONNECTIONS: usize = 320;
/// How long a connection may take to become idle after its response was dropped, before it is closed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Per HTTP/2 connection. Many backends allow no more, and further requests would queue.
const MAX_H2_STREAMS: usize = 100;
/// How many bytes of an HTTP message are buffered at most. This also limits the size of its headers.
pub const READ_AHEAD_BYTES: usize = 64 << 10;
const KEEPALIVE_IDLE_SECS: u32 = 60;
/// A connection is closed if its peer is unresponsive or accepts no data for this long.
const USER_TIMEOUT_MS: u32 = 5 * 60 * 1000;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Opens a stream when the pool has no connection to reuse.
type Dial<'a> = dyn Fn() -> BoxFuture<'a, io::Result<Dialed>> + Sync + 'a;

/// A new stream. It may lead to another endpoint than the selected one.
pub struct Dialed {
    pub stream: Box<dyn Stream>,
    pub address: SocketAddr,
}

/// A request to a backend, which may be retried.
pub struct UpstreamRequest {
    /// The host is in the headers.
    pub parts: Parts,
    /// `None` once a streamed body has started.
    body: Option<RequestBody>,
    /// Why the last attempt to connect failed.
    pub connect_failure: Option<IngressFailureReason>,
    /// Where the last attempt went.
    pub endpoint: Option<IpAddr>,
}

/// Why a request got no response.
pub enum SendError {
    /// The request is safe to retry, usually because it was not sent.
    Unsent(Error),
    /// The backend may have processed the request.
    Broken(Error),
}

/// A plain or TLS byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// A backend address and its connection options.
#[derive(Clone, Copy)]
pub struct Peer {
    pub address: SocketAddr,
    pub is_http2: bool,
    pub connect_timeout: Duration,
}

/// Pools backend connections for one TLS configuration, or for plaintext.
pub struct ConnectionPool {
    tls: Option<Tls>,
    /// Idle HTTP/1.1 connections. Each stays with the worker thread that opened it.
    http1: Mutex<BTreeMap<PoolKey, Vec<IdleHttp1>>>,
    /// HTTP/2 connections.
    http2: Mutex<HashMap<SocketAddr, Vec<Http2Connection>>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PoolKey {
    worker: WorkerId,
    address: SocketAddr,
}

struct IdleHttp1 {
    connection: Connection,
    /// Unused since the last [`ConnectionPool::close_idle`]; the next call closes it.
    is_old: bool,
}

struct Http2Connection {
    sender: http2::SendRequest<RequestBody>,
    /// Each in-flight request holds a clone, so the reference count tracks the streams.
    stream_slot: StreamSlot,
    /// Unused since the last [`ConnectionPool::close_idle`]; the next call closes it.
    is_old: bool,
}

/// Held by each in-flight request on an HTTP/2 connection, so that the reference count gives the number of open
/// streams.
pub type StreamSlot = Arc<()>;

/// An HTTP/1.1 connection that returns to the pool on drop.
pub struct PooledConnection {
    pool: Arc<ConnectionPool>,
    key: PoolKey,
    /// `None` only during drop.
    connection: Option<Connection>,
}

impl Peer {
    /// The ALPN protocols to offer for HTTP requests.
    pub fn http_protocols(self) -> &'static [&'static str] {
        if self.is_http2 { &["h2"] } else { &["http/1.1"] }
    }
}

impl UpstreamRequest {
    pub fn new(parts: Parts, body: RequestBody) -> UpstreamRequest {
        UpstreamRequest { parts, body: Some(body), connect_failure: None, endpoint: None }
    }

    pub fn can_be_sent(&self) -> bool {
        self.body.is_some()
    }

    /// Whether the request may be sent again after the backend has received it.
    pub fn is_repeatable(&self) -> bool {
        self.parts.method.is_idempotent() && matches!(self.body, Some(RequestBody::Buffered(_)))
    }

    /// Clones the request if its body is fully buffered.
    pub fn try_clone(&self) -> Option<UpstreamRequest> {
        let body = self.body.as_ref()?.try_clone()?;
        Some(UpstreamRequest::new(self.parts.clone(), body))
    }

    fn body_to_send(&mut self) -> Result<RequestBody, SendError> {
        let body = self.body.as_ref().and_then(RequestBody::try_clone).or_else(|| self.body.take());
        body.ok_or_else(|| SendError::Broken("the request body was already sent".into()))
    }
}

impl PooledConnection {
    /// Records that the response body has ended.
    pub fn finish_response(&mut self) {
        if let Some(connection) = &mut self.connection {
            connection.finish_response();
        }
    }
}

impl Drop for PooledConnection {
    fn drop(&mut self) {
        let Some(mut connection) = self.connection.take().filter(Connection::is_reusable) else { return };
        if connection.is_idle() {
            self.pool.put_idle(self.key, connection);
        } else if let Ok(runtime) = Handle::try_current() {
            // The response was dropped unread, as happens for auth, mirror and retried requests. Return the connection
            // to the pool once hyper has discarded the rest of the body.
            let (pool, key) = (Arc::clone(&self.pool), self.key);
            runtime.spawn(async move {
                if matches!(timeout(DRAIN_TIMEOUT, connection.wait_until_idle()).await, Ok(Ok(()))) {
                    pool.put_idle(key, connection);
                }
            });
        }
    }
}

impl ConnectionPool {
    pub fn new(tls: Option<Tls>) -> ConnectionPool {
        ConnectionPool { tls, http1: Mutex::default(), http2: Mutex::default() }
    }

    pub async fn send(
        self: Arc<Self>,
        to: Peer,
        upstream: &mut UpstreamRequest,
    ) -> Result<Response<ResponseBody>, SendError> {
        let dial = || self.dial(to).boxed();
        self.send_with(to, upstream, &dial).await
    }

    /// Like `send`, but the caller opens new streams.
    pub async fn send_with(
        self: &Arc<Self>,
        to: Peer,
        upstream: &mut UpstreamRequest,
        dial: &Dial<'_>,
    ) -> Result<Response<ResponseBody>, SendError> {
        if to.is_http2 {
            return Box::pin(self.send_http2(to, upstream, dial)).await;
        }
        let mut key = PoolKey { worker: WorkerId::current(), address: to.address };
        let mut idle = self.take_idle(key);
        loop {
            let is_reused = idle.is_some();
            let mut connection = match idle.take() {
                Some(connection) => connection,
                None => {
                    let Dialed { stream, address } = dial().await.map_err(unsent)?;
                    key.address = address;
                    // Handshakes are rare, so they are boxed to keep every request's future small.
                    Box::pin(Connection::handshake(stream)).await.map_err(unsent)?
                }
            };
            let body = upstream.body_to_send()?;
            match connection.send_request(&upstream.parts, body).await {
                Ok(response) => {
                    let connection = PooledConnection { pool: Arc::clone(self), key, connection: Some(connection) };
                    let mut response = response.map(|body| ResponseBody::http1(body, connection));
                    response.body_mut().endpoint = Some(key.address);
                    return Ok(response);
                }
                Err(RequestError::Unsent(body)) if is_reused => upstream.body = Some(body),
                // The backend may have closed the idle connection just as the request was sent.
                Err(_) if is_reused && upstream.parts.method.is_idempotent() && upstream.can_be_sent() => {}
                Err(error) => return Err(SendError::Broken(error.into())),
            }
        }
    }

    async fn send_http2(
        &self,
        to: Peer,
        upstream: &mut UpstreamRequest,
        dial: &Dial<'_>,
    ) -> Result<Response<ResponseBody>, SendError> {
        let mut address = to.address;
        let (mut sender, slot) = match self.http2_connection(address) {
            Some(existing) => existing,
            None => {
                let dialed = dial().await.map_err(unsent)?;
                address = dialed.address;
                Box::pin(self.handshake_http2(dialed)).await.map_err(SendError::Unsent)?
            }
        };
        let mut request = Request::from_parts(upstream.parts.clone(), upstream.body_to_send()?);
        let host = request.headers_mut().remove(header::HOST);
        let host = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let mut uri = mem::take(request.uri_mut()).into_parts();
        uri.scheme = Some(if self.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP });
        uri.authority = host.or(uri.authority).or_else(|| Some(Authority::from_static("localhost")));
        uri.path_and_query.get_or_insert(PathAndQuery::from_static("/"));
        *request.uri_mut() = Uri::from_parts(uri).unwrap_or_default();
        *request.version_mut() = Version::HTTP_2;
        let mut error = match sender.try_send_request(request).await {
            Ok(response) => {
                let mut response = response.map(|body| ResponseBody::http2(body, slot));
                response.body_mut().endpoint = Some(address);
                return Ok(response);
            }
            Err(error) => error,
        };
        let Some(request) = error.take_message() else { return Err(SendError::Broken(error.into_error().into())) };
        upstream.body = Some(request.into_body());
        Err(SendError::Unsent(error.into_error().into()))
    }

    /// Takes the most recently used idle connection.
    fn take_idle(&self, key: PoolKey) -> Option<Connection> {
        let mut http1 = self.http1.lock();
        let idle = http1.get_mut(&key)?;
        iter::from_fn(|| idle.pop()).map(|last| last.connection).find(Connection::is_idle)
    }

    fn put_idle(&self, key: PoolKey, mut connection: Connection) {
        connection.finish_response();
        let mut http1 = self.http1.lock();
        let idle = http1.entry(key).or_default();
        if idle.len() < MAX_IDLE_CONNECTIONS {
            idle.push(IdleHttp1 { connection, is_old: false });
        }
    }

    async fn dial(&self, to: Peer) -> io::Result<Dialed> {
        let stream = connect(to).await?;
        Ok(Dialed { stream: self.wrap(stream, to, to.http_protocols()).await?, address: to.address })
    }

    /// Returns an HTTP/2 connection with a free stream slot.
    fn http2_connection(&self, address: SocketAddr) -> Option<(http2::SendRequest<RequestBody>, StreamSlot)> {
        let has_capacity = |connection: &&mut Http2Connection| {
            !connection.sender.is_closed() && Arc::strong_count(&connection.stream_slot) <= MAX_H2_STREAMS
        };
        let mut connections = self.http2.lock();
        let existing = connections.get_mut(&address)?.iter_mut().find(has_capacity)?;
        existing.is_old = false;
        Some((existing.sender.clone(), Arc::clone(&existing.stream_slot)))
    }

    async fn handshake_http2(&self, dialed: Dialed) -> Result<(http2::SendRequest<RequestBody>, StreamSlot), Error> {
        let Dialed { stream, address } = dialed;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        // No pings: a gRPC server ends a connection that sends many. TCP keepalive detects a vanished backend.
        builder.max_header_list_size(READ_AHEAD_BYTES as u32).max_send_buf_size(READ_AHEAD_BYTES);
        // The connection window covers all streams, so a stalled client blocks no other.
        builder
            .initial_stream_window_size(READ_AHEAD_BYTES as u32)
            .initial_connection_window_size((READ_AHEAD_BYTES * MAX_H2_STREAMS) as u32);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(to = %address, %error, "backend connection failed");
            }
        });
        let slot = StreamSlot::default();
        let new = Http2Connection { sender: sender.clone(), stream_slot: Arc::clone(&slot), is_old: false };
        self.http2.lock().entry(address).or_default().push(new);
        Ok((sender, slot))
    }

    /// Closes the connections unused since the previous call.
    pub fn close_idle(&self) {
        self.http1.lock().retain(|_, connections| {
            connections.retain_mut(|idle| idle.connection.is_idle() && !mem::replace(&mut idle.is_old, true));
            !connections.is_empty()
        });
        self.http2.lock().retain(|_, connections| {
            let is_used = |connection: &Http2Connection| Arc::strong_count(&connection.stream_slot) > 1;
            connections.retain_mut(|connection| {
                !connection.sender.is_closed() && (is_used(connection) || !mem::replace(&mut connection.is_old, true))
            });
            !connections.is_empty()
        });
    }

    /// Closes the idle connections, and each HTTP/2 connection once its requests have ended.
    pub fn clear(&self) {
        self.http1.lock().clear();
        self.http2.lock().clear();
    }

    /// Starts TLS if the pool uses it, offering `protocols` by ALPN.
    pub async fn wrap(&self, stream: TcpStream, to: Peer, protocols: &[&str]) -> io::Result<Box<dyn Stream>> {
        match &self.tls {
            None => Ok(Box::new(ProxyStream::new(stream))),
            Some(tls) => match timeout(to.connect_timeout, tls.handshake(stream, protocols)).await {
                Ok(stream) => Ok(Box::new(stream?)),
                Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, rustls::Error::HandshakeNotComplete)),
            },
        }
    }
}

fn unsent(error: impl Into<Error>) -> SendError {
    SendError::Unsent(error.into())
}

pub async fn connect(to: Peer) -> io::Result<TcpStream> {
    let stream = timeout(to.connect_timeout, socket::connect_tcp(to.address)).await??;
    stream.set_nodelay(true)?;
    enable_keepalive(&stream)?;
    Ok(stream)
}

/// Enables TCP keepalive and the user timeout. Accepted sockets inherit both from their listener.
pub fn enable_keepalive(socket: &impl AsFd) -> nix::Result<()> {
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &KEEPALIVE_IDLE_SECS)?;
    setsockopt(socket, sockopt::TcpUserTimeout, &USER_TIMEOUT_MS)
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use bytes::Bytes;
    use http::Method;
    use http_body_util::{BodyExt, Full};
    use hyper::{body::Incoming, server, service::service_fn};
    use nix::sys::socket::getsockopt;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    fn peer(address: SocketAddr) -> Peer {
        Peer { address, is_http2: false, connect_timeout: CONNECT_TIMEOUT }
    }

    fn request(method: Method) -> UpstreamRequest {
        let (parts, ()) = Request::builder().method(method).body(()).expect("a request").into_parts();
        UpstreamRequest::new(parts, RequestBody::buffered(Bytes::new()))
    }

    /// Responds to two requests per connection and closes it on the third.
    async fn serve(listener: TcpListener, connections: Arc<AtomicUsize>) {
        while let Ok((mut stream, _)) = listener.accept().await {
            connections.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                for _ in 0..2 {
                    let mut request = Vec::new();
                    while !request.ends_with(b"\r\n\r\n") {
                        if stream.read_buf(&mut request).await.unwrap_or_default() == 0 {
                            return;
                        }
                    }
                    let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").await;
                }
                let _ = stream.read_u8().await;
            });
        }
    }

    #[tokio::test]
    async fn connections_are_reused_until_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let (to, connections) = (listener.local_addr().expect("an address"), Arc::new(AtomicUsize::new(0)));
        tokio::spawn(serve(listener, Arc::clone(&connections)));
        let pool = Arc::new(ConnectionPool::new(None));
        for (method, has_response, connections_opened) in [
            (Method::GET, true, 1),
            (Method::POST, true, 1),
            // Idempotent requests are retried.
            (Method::GET, true, 2),
            (Method::POST, true, 2),
            (Method::POST, false, 2),
            (Method::GET, true, 3),
        ] {
            let response = match Arc::clone(&pool).send(peer(to), &mut request(method.clone())).await {
                Ok(response) => Some(response.into_body().collect().await.expect("a body").to_bytes()),
                Err(SendError::Broken(_)) => None,
                Err(SendError::Unsent(error)) => panic!("{error}"),
            };
            let actual = (response.is_some(), connections.load(Ordering::Relaxed));
            assert_eq!(actual, (has_response, connections_opened), "{method}");
        }
        pool.close_idle();
        assert_eq!(pool.http1.lock().len(), 1);
        pool.close_idle();
        assert_eq!(pool.http1.lock().len(), 0, "the idle connection is closed");
    }

    #[tokio::test]
    async fn stalled_http2_stream_does_not_block_others() {
        const BODY_BYTES: usize = 1 << 20;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let to = listener.local_addr().expect("an address");
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.expect("a connection");
            let service = service_fn(|_: Request<Incoming>| async {
                Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(vec![0_u8; BODY_BYTES]))))
            });
            let builder = server::conn::http2::Builder::new(TokioExecutor::new());
            builder.serve_connection(TokioIo::new(stream), service).await
        });
        let pool = Arc::new(ConnectionPool::new(None));
        let mut responses = Vec::new();
        for _ in 0..10 {
            match Arc::clone(&pool).send(Peer { is_http2: true, ..peer(to) }, &mut request(Method::GET)).await {
                Ok(response) => responses.push(response.into_body()),
                Err(SendError::Unsent(error) | SendError::Broken(error)) => panic!("{error}"),
            }
        }
        // Responses outlive the pool's hold on their connection.
        pool.clear();
        let last = responses.pop().expect("a response");
        let read = timeout(CONNECT_TIMEOUT, last.collect()).await.expect("stalled streams must not block this one");
        assert_eq!(read.expect("a body").to_bytes().len(), BODY_BYTES);
    }

    #[tokio::test]
    async fn accepted_sockets_inherit_keepalive() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        enable_keepalive(&listener).expect("options");
        let (_client, accepted) =
            tokio::join!(connect(peer(listener.local_addr().expect("an address"))), listener.accept());
        let accepted = accepted.expect("a connection").0;
        let options = (getsockopt(&accepted, sockopt::KeepAlive), getsockopt(&accepted, sockopt::TcpUserTimeout));
        assert_eq!(options, (Ok(true), Ok(USER_TIMEOUT_MS)));
    }
}
