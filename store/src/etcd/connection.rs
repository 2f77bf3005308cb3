//! Serves one HTTP/2 connection. Short calls run in the connection's task, so that all responses to one log sync go out
//! in one write. Long calls run in their own tasks, which end with the connection.

use std::{future::poll_fn, pin::pin, sync::Arc, task::Poll, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use h2::{
    Ping, RecvStream,
    server::{Connection, SendResponse},
};
use http::Request;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    sync::{oneshot, watch as signal},
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep},
};
use tokio_rustls::TlsAcceptor;

use super::{
    api::Api,
    grpc::{Call, Incoming},
    method::{self, Method},
    status::Status,
    stream::Stream,
};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long running calls may take to finish at shutdown.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
/// How long an idle client has to close the connection after GOAWAY.
const IDLE_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// HTTP/2 flow control windows, per stream and per connection.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// The response bytes buffered per call before it waits for the client.
const SEND_BUFFER_BYTES: usize = 1 << 20;
/// Concurrent calls per connection. The client queues further calls.
const MAX_STREAMS: u32 = 10_000;
/// A client that has not acknowledged a ping by the next one is disconnected.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How long a ping ACK is held back to share a write with a pending response.
const MAX_PONG_DELAY: Duration = Duration::from_millis(5);

/// TLS and client authorization.
#[derive(Clone)]
pub struct Tls {
    /// Must offer ALPN `h2`, which gRPC clients require.
    pub config: Arc<rustls::ServerConfig>,
    pub authorize: Arc<Authorize>,
}

/// Authorizes a client certificate that TLS has verified. The connection is closed when the receiver resolves.
type Authorize = dyn Fn(&[u8]) -> Option<oneshot::Receiver<()>> + Send + Sync;

/// Authenticates a client and serves it until it disconnects.
pub async fn connect(api: Arc<Api>, stream: TcpStream, tls: Option<Tls>, mut stopped: signal::Receiver<bool>) {
    // Responses are small and latency-sensitive.
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "failed to set TCP_NODELAY on an etcd API connection");
        return;
    }
    let served = match tls {
        None => serve(api, stream, stopped).await,
        Some(tls) => match handshake_step(TlsAcceptor::from(tls.config).accept(stream), &mut stopped).await {
            Some(Ok(stream)) => {
                let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
                let Some(revoked) = certificate.and_then(|der| (tls.authorize)(der)) else {
                    return tracing::warn!("rejected an etcd API client: its certificate is revoked or not an admin's");
                };
                tokio::select! {
                    biased;
                    _ = revoked => Ok(()),
                    served = serve(api, stream, stopped) => served,
                }
            }
            Some(Err(error)) => return tracing::info!(%error, "TLS handshake with an etcd API client failed"),
            None => return tracing::info!("TLS handshake with an etcd API client did not finish"),
        },
    };
    if let Err(error) = served {
        tracing::debug!(%error, "etcd API connection failed");
    }
}

/// Runs a handshake step. Returns `None` on timeout or shutdown.
async fn handshake_step<T>(step: impl Future<Output = T>, stopped: &mut signal::Receiver<bool>) -> Option<T> {
    tokio::select! {
        done = tokio::time::timeout(HANDSHAKE_TIMEOUT, step) => done.ok(),
        _ = stopped.wait_for(|stopped| *stopped) => None,
    }
}

async fn serve<T>(api: Arc<Api>, stream: T, mut stopped: signal::Receiver<bool>) -> Result<(), h2::Error>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        .max_concurrent_streams(MAX_STREAMS);
    let stream = Stream::new(stream);
    let handshake = builder.handshake::<_, Bytes>(stream.clone());
    let Some(connection) = handshake_step(handshake, &mut stopped).await else { return Ok(()) };
    let mut connection = connection?;
    let mut keepalive = pin!(keepalive(connection.ping_pong(), &mut stopped));
    let mut short_calls = FuturesUnordered::new();
    let mut long_calls = JoinSet::new();
    let (mut timer, mut timer_armed) = (pin!(sleep(Duration::ZERO)), false);
    let outcome = poll_fn(|context| {
        loop {
            // Accept all new calls first, then poll the handlers. `poll_accept` also flushes, so each round's responses
            // go out in one write.
            while let Poll::Ready(accepted) = connection.poll_accept(context) {
                let (request, respond) = match accepted {
                    Some(Ok(accepted)) => accepted,
                    Some(Err(error)) => return Poll::Ready(Err(error)),
                    None => return Poll::Ready(Ok(CloseReason::Closed)),
                };
                let Some((method, call)) = route(&api, request, respond) else { continue };
                let handler = method::dispatch(api.clone(), method, call);
                if method.is_long() {
                    long_calls.spawn(handler);
                } else {
                    short_calls.push(handler);
                }
            }
            let mut responded = false;
            while let Poll::Ready(Some(())) = short_calls.poll_next_unpin(context) {
                responded = true;
            }
            if !responded {
                break;
            }
        }
        while let Poll::Ready(Some(_)) = long_calls.poll_join_next(context) {}
        if stream.has_held_bytes() {
            // `stream` is holding back ping ACKs to send them with the next response. Release them when the timer
            // expires or no short call is pending. They share one timer, so some go out early, but none late.
            if !std::mem::replace(&mut timer_armed, true) {
                timer.set(sleep(MAX_PONG_DELAY));
            }
            let expired = timer.as_mut().poll(context).is_ready();
            timer_armed = !expired;
            if expired || short_calls.is_empty() {
                // A write error surfaces when h2 next reads.
                let _ = stream.release(context);
            }
        }
        keepalive.as_mut().poll(context).map(Ok)
    })
    .await?;
    match outcome {
        CloseReason::Closed | CloseReason::PingTimeout => Ok(()),
        CloseReason::Stopped => {
            stream.stop_holding();
            drain(connection, short_calls, long_calls).await
        }
    }
}

/// Why a connection ended.
enum CloseReason {
    /// The client closed it.
    Closed,
    /// The client did not acknowledge a ping.
    PingTimeout,
    /// The server is shutting down.
    Stopped,
}

/// Sends keepalive pings and waits for shutdown.
async fn keepalive(mut ping: Option<h2::PingPong>, stopped: &mut signal::Receiver<bool>) -> CloseReason {
    let mut ping_ticker = interval(PING_INTERVAL);
    ping_ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The first tick completes immediately.
    ping_ticker.tick().await;
    let mut awaiting_pong = false;
    loop {
        tokio::select! {
            _ = stopped.wait_for(|stopped| *stopped) => return CloseReason::Stopped,
            _ = ping_ticker.tick() => {
                let Some(ping) = &mut ping else { continue };
                if awaiting_pong {
                    return CloseReason::PingTimeout;
                }
                awaiting_pong = ping.send_ping(Ping::opaque()).is_ok();
            }
            () = pong(&mut ping), if awaiting_pong => awaiting_pong = false,
        }
    }
}

async fn pong(ping: &mut Option<h2::PingPong>) {
    match ping {
        Some(ping) => drop(poll_fn(|context| ping.poll_pong(context)).await),
        None => std::future::pending().await,
    }
}

/// Shuts down gracefully: finishes the running short calls and rejects new ones.
async fn drain<T>(
    mut connection: Connection<T, Bytes>,
    mut short_calls: FuturesUnordered<impl Future<Output = ()>>,
    mut long_calls: JoinSet<()>,
) -> Result<(), h2::Error>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    // Streaming calls would never finish. Clients reopen them on another member.
    long_calls.abort_all();
    connection.graceful_shutdown();
    let outcome = async {
        loop {
            tokio::select! {
                biased;
                Some(()) = short_calls.next() => {}
                accepted = connection.accept() => match accepted {
                    None => return Ok(()),
                    Some(accepted) => {
                        let (request, respond) = accepted?;
                        Call::new(request, respond).reject(&Status::STOPPED);
                    }
                },
                () = sleep(IDLE_CLOSE_TIMEOUT), if short_calls.is_empty() => return Ok(()),
            }
        }
    };
    tokio::time::timeout(SHUTDOWN_GRACE, outcome).await.unwrap_or(Ok(()))
}

impl Call {
    fn new(request: Request<RecvStream>, respond: SendResponse<Bytes>) -> Call {
        Call { incoming: Incoming::new(request.into_body()), respond }
    }
}

/// Resolves a request's method. Rejects the call if it cannot be served.
fn route(api: &Api, request: Request<RecvStream>, respond: SendResponse<Bytes>) -> Option<(Method, Call)> {
    // With `hasleader`, a client prefers failing over to waiting for a leader.
    let leaderless = api.store.leader() == 0 && request.headers().get("hasleader").is_some_and(|value| value == "true");
    let method = if leaderless { Err(Status::NO_LEADER) } else { Method::from_path(request.uri().path()) };
    let call = Call::new(request, respond);
    match method {
        Ok(method) => Some((method, call)),
        Err(status) => {
            call.reject(&status);
            None
        }
    }
}
