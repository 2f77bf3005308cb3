//! Serves one client's connection: TLS, HTTP/2 and graceful shutdown.
//!
//! This drives hyper directly, because tonic's server has no way to close one connection, as a revocation requires.

use std::{
    convert::Infallible,
    io::{self, Cursor},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use hyper::{server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite},
    net::TcpStream,
    sync::{oneshot, watch as signal},
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use utils::connection_limits::Slot;

use super::{
    api::Api,
    grpc::{Call, Reply},
    method,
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
/// The limit for a call's metadata. hyper's default of 16 KiB is far below what gRPC servers accept.
const MAX_HEADER_LIST_BYTES: u32 = 16 << 20;
/// The length of the preface with which a client starts HTTP/2 (RFC 9113, section 3.4).
const PREFACE_BYTES: usize = 24;

/// TLS and client authorization.
#[derive(Clone)]
pub struct Tls {
    /// Must offer ALPN `h2`, which gRPC clients require.
    pub config: Arc<rustls::ServerConfig>,
    pub authorize: Arc<Authorize>,
}

/// Authorizes a client certificate that TLS has verified. The connection is closed when the receiver resolves.
type Authorize = dyn Fn(&[u8]) -> Option<oneshot::Receiver<()>> + Send + Sync;

/// Authenticates a client and serves it until it disconnects. Holds `slot` only during the TLS handshake.
pub async fn connect(api: Arc<Api>, stream: TcpStream, tls: Option<Tls>, slot: Slot) {
    // Responses are small and latency-sensitive.
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "failed to set TCP_NODELAY on an etcd API connection");
        return;
    }
    let served = match tls {
        None => {
            drop(slot);
            serve(api, stream).await
        }
        Some(tls) => match tls_handshake(&api, tls.config, stream, slot).await {
            Some(Ok(stream)) => {
                let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
                let Some(revoked) = certificate.and_then(|der| (tls.authorize)(der)) else {
                    return tracing::warn!("rejected an etcd API client: its certificate is revoked or not an admin's");
                };
                tokio::select! {
                    biased;
                    _ = revoked => Ok(()),
                    served = serve(api, stream) => served,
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

/// Returns `None` on timeout, eviction or shutdown.
async fn tls_handshake(
    api: &Api,
    config: Arc<rustls::ServerConfig>,
    stream: TcpStream,
    slot: Slot,
) -> Option<io::Result<TlsStream<TcpStream>>> {
    let handshake = TlsAcceptor::from(config).accept(stream);
    slot.run(handshake_step(api, handshake)).await.flatten()
}

/// Runs a handshake step. Returns `None` on timeout or shutdown.
async fn handshake_step<T>(api: &Api, step: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        done = timeout(HANDSHAKE_TIMEOUT, step) => done.ok(),
        () = api.stopped() => None,
    }
}

async fn serve(api: Arc<Api>, stream: impl AsyncRead + AsyncWrite + Send + 'static) -> hyper::Result<()> {
    // hyper would wait for the preface without a time limit.
    let (mut reader, writer) = tokio::io::split(stream);
    let mut preface = [0; PREFACE_BYTES];
    let Some(Ok(_)) = handshake_step(&api, reader.read_exact(&mut preface)).await else { return Ok(()) };
    let stream = tokio::io::join(Cursor::new(preface).chain(reader), writer);

    // Each call holds a receiver until its response starts.
    let running_calls = signal::Sender::new(());
    let service = service_fn(|call| dispatch(api.clone(), call, running_calls.subscribe()));
    let mut connection = pin!(http2_server().serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        served = &mut connection => return served,
        () = api.stopped() => {}
    }

    connection.as_mut().graceful_shutdown();
    let idle = async {
        running_calls.closed().await;
        sleep(IDLE_CLOSE_TIMEOUT).await;
    };
    tokio::select! {
        served = connection => served,
        _ = timeout(SHUTDOWN_GRACE, idle) => Ok(()),
    }
}

async fn dispatch(api: Arc<Api>, call: Call, _running: signal::Receiver<()>) -> Result<Reply, Infallible> {
    Ok(method::dispatch(&api, call).await)
}

fn http2_server() -> http2::Builder<TokioExecutor> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEADER_LIST_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_INTERVAL)
        .auto_date_header(false);
    builder
}
