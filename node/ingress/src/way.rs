//! Connections to services, kept for the next request.

use std::{
    collections::{BTreeMap, HashMap},
    io, mem,
    net::SocketAddr,
    os::fd::AsFd,
    sync::{Arc, Mutex},
    time::Duration,
};

use client::lock;
use http::{
    Request, Response, Uri, Version, header,
    uri::{Authority, PathAndQuery, Scheme},
};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};

use crate::{
    body::{Answer, Body},
    lanes::LaneId,
    trust::Tls,
    wire::Wire,
};

/// Unless an ingress says otherwise.
pub const CONNECT: Duration = Duration::from_secs(5);
/// Connections of a thread to an address that wait for their next request. With fewer than there are requests at a time, each crowd
/// of answers would end connections that the next crowd of requests has to make anew.
const WAITING: usize = 320;
/// Requests at a time in one connection of HTTP/2. Many services take no more, and the next one would wait for an end.
const SHARING: usize = 100;
const PING: Duration = Duration::from_secs(30);
/// What is read of a message before somebody takes it, and so its longest head.
pub const AHEAD: usize = 64 << 10;
/// After so many seconds of silence somebody is asked whether he is still there.
const SILENT: u32 = 60;
/// After so many milliseconds without a sign of him, or in which he takes nothing of what he is sent, his connection
/// ends.
const ABSENT: u32 = 5 * 60 * 1000;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Why there is no answer.
pub enum Failure {
    /// Nobody has seen the request, so it can be sent again.
    Unsent(Box<Request<Body>>, Error),
    /// Somebody may have done what it asks for.
    Broken(Error),
}

/// A connection, whatever it is made of.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Somebody to connect to.
#[derive(Clone, Copy)]
pub struct Peer {
    pub address: SocketAddr,
    pub is_http2: bool,
    pub connect_timeout: Duration,
}

/// Speaks to services as they are, or by TLS as a policy wants it.
pub struct Way {
    tls: Option<Tls>,
    /// For one request at a time each; those that have none. They stay with the [lane](crate::lanes) that has made them.
    single: Mutex<BTreeMap<(LaneId, SocketAddr), Vec<Single>>>,
    /// HTTP/2, for many.
    shared: Mutex<HashMap<SocketAddr, Vec<Shared>>>,
}

struct Single {
    sender: http1::SendRequest<Body>,
    /// Nobody has wanted it for a while.
    is_old: bool,
}

struct Shared {
    sender: http2::SendRequest<Body>,
    /// Each request in it holds a clone: how many there are is its count.
    room: Room,
    is_old: bool,
}

pub type Room = Arc<()>;

/// A connection that waits for the next request once this is dropped.
pub struct Lent {
    way: Arc<Way>,
    to: (LaneId, SocketAddr),
    sender: Option<http1::SendRequest<Body>>,
}

impl Drop for Lent {
    fn drop(&mut self) {
        let Some(sender) = self.sender.take().filter(|sender| !sender.is_closed()) else { return };
        let mut single = lock(&self.way.single);
        let waiting = single.entry(self.to).or_default();
        if waiting.len() == WAITING {
            waiting.retain(|connection| !connection.sender.is_closed());
        }
        if waiting.len() < WAITING {
            waiting.push(Single { sender, is_old: false });
        }
    }
}

impl Way {
    pub fn new(tls: Option<Tls>) -> Way {
        Way { tls, single: Mutex::default(), shared: Mutex::default() }
    }

    /// Passes on a request whose host stands in its headers.
    pub async fn ask(self: &Arc<Self>, to: Peer, request: Request<Body>) -> Result<Response<Answer>, Failure> {
        let mut response =
            if to.is_http2 { self.ask_among_others(to, request).await } else { self.ask_alone(to, request).await }?;
        response.body_mut().endpoint = Some(to.address);
        Ok(response)
    }

    async fn ask_alone(self: &Arc<Self>, to: Peer, mut request: Request<Body>) -> Result<Response<Answer>, Failure> {
        if request.uri().authority().is_some() {
            *request.uri_mut() = path(&request).into();
        }
        *request.version_mut() = Version::HTTP_11;
        let way = (LaneId::current(), to.address);
        let mut waiting = self.waiting(way);
        loop {
            let is_new = waiting.is_none();
            let mut sender = match waiting.take() {
                Some(sender) => sender,
                // Boxed, as all handshakes are: else each request would carry the room for one, and few need it.
                None => match Box::pin(self.dial_alone(to)).await {
                    Ok(sender) => sender,
                    Err(error) => return Err(Failure::Unsent(Box::new(request), error)),
                },
            };
            // A service may end a connection that waits at the very moment at which it gets a request.
            let is_repeatable = !is_new && request.method().is_idempotent();
            let again = if is_repeatable { copy(&request) } else { None };
            let mut error = match sender.try_send_request(request).await {
                Ok(response) => {
                    let lent = Lent { way: Arc::clone(self), to: way, sender: Some(sender) };
                    return Ok(response.map(|body| Answer::alone(body, lent)));
                }
                Err(error) => error,
            };
            request = match error.take_message().or(again) {
                Some(request) if !is_new => request,
                Some(request) => return Err(Failure::Unsent(Box::new(request), error.into_error().into())),
                None => return Err(Failure::Broken(error.into_error().into())),
            };
        }
    }

    async fn ask_among_others(&self, to: Peer, mut request: Request<Body>) -> Result<Response<Answer>, Failure> {
        let host = request.headers_mut().remove(header::HOST);
        let host = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let (path, mut parts) = (path(&request), mem::take(request.uri_mut()).into_parts());
        parts.scheme = Some(if self.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP });
        // It stands there already if this is not the first try.
        parts.authority = host.or(parts.authority).or_else(|| Some(Authority::from_static("localhost")));
        parts.path_and_query = Some(path);
        *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
        *request.version_mut() = Version::HTTP_2;
        let (mut sender, room) = match self.shared(to).await {
            Ok(shared) => shared,
            Err(error) => return Err(Failure::Unsent(Box::new(request), error)),
        };
        match sender.try_send_request(request).await {
            Ok(response) => Ok(response.map(|body| Answer::among_others(body, room))),
            Err(mut error) => Err(match error.take_message() {
                Some(request) => Failure::Unsent(Box::new(request), error.into_error().into()),
                None => Failure::Broken(error.into_error().into()),
            }),
        }
    }

    /// A connection that has no request, the last one that had.
    fn waiting(&self, to: (LaneId, SocketAddr)) -> Option<http1::SendRequest<Body>> {
        let mut single = lock(&self.single);
        let waiting = single.get_mut(&to)?;
        let at = waiting.iter().rposition(|connection| connection.sender.is_ready())?;
        Some(waiting.remove(at).sender)
    }

    async fn dial_alone(&self, to: Peer) -> Result<http1::SendRequest<Body>, Error> {
        let stream = self.stream(to, &["http/1.1"]).await?;
        let (new, connection) = http1::Builder::new().max_buf_size(AHEAD).handshake(TokioIo::new(stream)).await?;
        tokio::spawn(async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(to = %to.address, %error, "a connection to a service broke off");
            }
        });
        Ok(new)
    }

    /// A connection in which there is room for one more.
    async fn shared(&self, to: Peer) -> Result<(http2::SendRequest<Body>, Room), Error> {
        let has_room =
            |connection: &&mut Shared| !connection.sender.is_closed() && Arc::strong_count(&connection.room) <= SHARING;
        let known = lock(&self.shared).get_mut(&to.address).and_then(|all| {
            let known = all.iter_mut().find(has_room)?;
            known.is_old = false;
            Some((known.sender.clone(), Arc::clone(&known.room)))
        });
        match known {
            Some(known) => Ok(known),
            None => Box::pin(self.dial_shared(to)).await,
        }
    }

    async fn dial_shared(&self, to: Peer) -> Result<(http2::SendRequest<Body>, Room), Error> {
        let stream = self.stream(to, &["h2"]).await?;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        // Whoever has gone without a word is noticed.
        builder.timer(TokioTimer::new()).keep_alive_interval(PING).keep_alive_while_idle(true);
        // There is room for all who share it, so that whoever reads nothing is in nobody's way.
        builder.initial_stream_window_size(AHEAD as u32).initial_connection_window_size((AHEAD * SHARING) as u32);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(to = %to.address, %error, "a connection to a service broke off");
            }
        });
        let room = Room::default();
        let new = Shared { sender: sender.clone(), room: Arc::clone(&room), is_old: false };
        lock(&self.shared).entry(to.address).or_default().push(new);
        Ok((sender, room))
    }

    /// Ends connections that nobody has wanted since this was last called.
    pub fn tidy(&self) {
        lock(&self.single).retain(|_, all| {
            all.retain_mut(|connection| !connection.sender.is_closed() && !mem::replace(&mut connection.is_old, true));
            !all.is_empty()
        });
        lock(&self.shared).retain(|_, all| {
            let is_used = |connection: &Shared| Arc::strong_count(&connection.room) > 1;
            all.retain_mut(|connection| {
                !connection.sender.is_closed() && (is_used(connection) || !mem::replace(&mut connection.is_old, true))
            });
            !all.is_empty()
        });
    }

    /// A connection for whatever is spoken in it: one of `protocols`, if anybody here knows.
    pub async fn stream(&self, to: Peer, protocols: &[&str]) -> io::Result<Box<dyn Stream>> {
        let stream = connect(to).await?;
        match &self.tls {
            None => Ok(Box::new(Wire::new(stream))),
            Some(tls) => Ok(Box::new(timeout(to.connect_timeout, tls.speak(stream, protocols)).await??)),
        }
    }
}

fn path(request: &Request<Body>) -> PathAndQuery {
    request.uri().path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"))
}

/// The same request once more, if all of it is here.
pub fn copy(request: &Request<Body>) -> Option<Request<Body>> {
    let mut copy = Request::new(request.body().again()?);
    copy.method_mut().clone_from(request.method());
    copy.uri_mut().clone_from(request.uri());
    copy.headers_mut().clone_from(request.headers());
    Some(copy)
}

pub async fn connect(to: Peer) -> io::Result<TcpStream> {
    let stream = timeout(to.connect_timeout, TcpStream::connect(to.address)).await??;
    stream.set_nodelay(true)?;
    watch_over(&stream)?;
    Ok(stream)
}

/// Has the kernel end connections to those who have gone without a word. What a listener is told counts for all who
/// come in.
pub fn watch_over(socket: &impl AsFd) -> nix::Result<()> {
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &SILENT)?;
    setsockopt(socket, sockopt::TcpUserTimeout, &ABSENT)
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
        Peer { address, is_http2: false, connect_timeout: CONNECT }
    }

    /// Answers two requests in each connection, and hangs up at the third.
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
    async fn connections_are_kept_until_they_break() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let (to, connections) = (listener.local_addr().expect("an address"), Arc::new(AtomicUsize::new(0)));
        tokio::spawn(serve(listener, Arc::clone(&connections)));
        let way = Arc::new(Way::new(None));
        for (method, is_answered, count) in [
            (Method::GET, true, 1),
            (Method::POST, true, 1),
            // What changes nothing is asked once more.
            (Method::GET, true, 2),
            (Method::POST, true, 2),
            (Method::POST, false, 2),
            (Method::GET, true, 3),
        ] {
            let mut request = Request::new(Body::whole(Bytes::new()));
            *request.method_mut() = method.clone();
            let answer = match way.ask(peer(to), request).await {
                Ok(answer) => Some(answer.into_body().collect().await.expect("a body").to_bytes()),
                Err(Failure::Broken(_)) => None,
                Err(Failure::Unsent(_, error)) => panic!("{error}"),
            };
            assert_eq!((answer.is_some(), connections.load(Ordering::Relaxed)), (is_answered, count), "{method}");
        }
        way.tidy();
        assert_eq!(lock(&way.single).len(), 1);
        way.tidy();
        assert_eq!(lock(&way.single).len(), 0, "nobody has wanted it since");
    }

    #[tokio::test]
    async fn who_reads_nothing_is_in_nobody_s_way() {
        const LONG: usize = 1 << 20;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let to = listener.local_addr().expect("an address");
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.expect("a connection");
            let service = service_fn(|_: Request<Incoming>| async {
                Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(vec![0_u8; LONG]))))
            });
            let builder = server::conn::http2::Builder::new(TokioExecutor::new());
            builder.serve_connection(TokioIo::new(stream), service).await
        });
        let way = Arc::new(Way::new(None));
        let mut answers = Vec::new();
        for _ in 0..10 {
            match way.ask(Peer { is_http2: true, ..peer(to) }, Request::new(Body::whole(Bytes::new()))).await {
                Ok(answer) => answers.push(answer.into_body()),
                Err(Failure::Unsent(_, error) | Failure::Broken(error)) => panic!("{error}"),
            }
        }
        let last = answers.pop().expect("an answer");
        let read = timeout(CONNECT, last.collect()).await.expect("the others wait, and this one does not");
        assert_eq!(read.expect("a body").to_bytes().len(), LONG);
    }

    #[tokio::test]
    async fn who_comes_in_is_missed_when_he_has_gone() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        watch_over(&listener).expect("options");
        let (_there, here) = tokio::join!(connect(peer(listener.local_addr().expect("an address"))), listener.accept());
        let here = here.expect("a connection").0;
        let told = (getsockopt(&here, sockopt::KeepAlive), getsockopt(&here, sockopt::TcpUserTimeout));
        assert_eq!(told, (Ok(true), Ok(ABSENT)));
    }
}
