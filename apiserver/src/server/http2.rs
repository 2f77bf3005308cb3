//! The HTTP/2 server, directly on `h2`, because hyper does not expose a request's stream and watch fan-out needs it.
//!
//! Each request is a task, which ends when the client resets the stream.

use std::{
    future::{pending, poll_fn},
    pin::{Pin, pin},
    sync::atomic::{AtomicBool, Ordering},
    task::{Context, Poll, ready},
    time::{Duration, UNIX_EPOCH},
};

use axum::body::Body;
use bytes::Bytes;
use h2::{Ping, PingPong, Reason, RecvStream, SendStream, server::SendResponse};
use http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{sleep, timeout},
};

use crate::{
    flowcontrol::client_limits::SEND_BUFFER_BYTES,
    response::stream_sender::StreamSender,
    util::{self, clock},
};

/// Per connection. Client libraries run all their watches over one.
const MAX_STREAMS: u32 = 1_000;
/// The flow control window per stream and connection; most objects fit.
const WINDOW_BYTES: u32 = 1 << 20;
const MAX_HEADER_BYTES: u32 = 16 << 10;
/// Connection-specific headers, which proxied responses may carry (RFC 9113, 8.2.2).
const CONNECTION_HEADERS: [&str; 6] =
    ["connection", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade"];

/// Ping settings for detecting dead clients.
#[derive(Clone, Copy)]
pub struct Pings {
    interval: Duration,
    /// The timeout for a ping or the connection preface.
    timeout: Duration,
}

pub const PINGS: Pings = Pings { interval: Duration::from_secs(30), timeout: Duration::from_secs(20) };

/// Serves a connection until it closes or a ping times out. Sends GOAWAY after `stop`.
pub async fn serve<F>(
    io: impl AsyncRead + AsyncWrite + Unpin,
    pings: Pings,
    stop: impl Future<Output = ()>,
    handler: impl Fn(Request<Body>) -> F,
) -> Result<(), h2::Error>
where
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_header_list_size(MAX_HEADER_BYTES)
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        .max_concurrent_streams(MAX_STREAMS);
    let Ok(handshake) = timeout(pings.timeout, builder.handshake::<_, Bytes>(io)).await else { return Ok(()) };
    let mut connection = handshake?;
    let is_active = AtomicBool::new(false);
    let (mut ping_timed_out, mut stop) = (pin!(ping_timeout(connection.ping_pong(), pings, &is_active)), pin!(stop));
    let (id, mut has_stopped) = (util::random::number(), false);
    loop {
        tokio::select! {
            biased;
            accepted = connection.accept() => {
                let Some((request, respond)) = accepted.transpose()? else { return Ok(()) };
                is_active.store(true, Ordering::Relaxed);
                let reply = Reply { respond, connection: id, method: request.method().clone() };
                let length = request.headers().get(header::CONTENT_LENGTH);
                let remaining = length.and_then(|length| length.to_str().ok()?.parse().ok());
                let request = request.map(|stream| match stream.is_end_stream() {
                    true => Body::empty(),
                    false => Body::new(RequestBody { stream, remaining }),
                });
                tokio::spawn(reply.respond_with(Box::pin(handler(request))));
            }
            () = &mut stop, if !has_stopped => {
                has_stopped = true;
                connection.graceful_shutdown();
            }
            () = &mut ping_timed_out => return Ok(()),
        }
    }
}

/// Resolves when a ping times out. A client that sent a request during the interval is not pinged, since some clients
/// read their socket, and so answer pings, only during a request.
async fn ping_timeout(ping: Option<PingPong>, pings: Pings, is_active: &AtomicBool) {
    let Some(mut ping) = ping else { return pending().await };
    loop {
        sleep(pings.interval).await;
        if !is_active.swap(false, Ordering::Relaxed)
            && !matches!(timeout(pings.timeout, ping.ping(Ping::opaque())).await, Ok(Ok(_)))
        {
            return;
        }
    }
}

/// A request's body.
struct RequestBody {
    stream: RecvStream,
    /// The remaining `Content-Length`, if given; `h2` enforces it.
    remaining: Option<u64>,
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Some(chunk) = ready!(self.stream.poll_data(cx)).transpose()? else { return Poll::Ready(None) };
        self.stream.flow_control().release_capacity(chunk.len())?;
        self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(chunk.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map(SizeHint::with_exact).unwrap_or_default()
    }
}

/// The sending side of a request.
struct Reply {
    respond: SendResponse<Bytes>,
    /// The connection's ID.
    connection: u64,
    method: Method,
}

impl Reply {
    /// The handler future is boxed, so that it is freed before a watch starts streaming.
    async fn respond_with(mut self, handler: Pin<Box<dyn Future<Output = Response<Body>> + Send>>) {
        let response = tokio::select! {
            biased;
            response = handler => response,
            _ = poll_fn(|cx| self.respond.poll_reset(cx)) => return,
        };
        let sent = match self.send_headers(response) {
            Ok(Some(PendingBody { stream, body, sender: Some(sender) })) => {
                send(sender.open(self.connection, stream), body).await
            }
            Ok(Some(PendingBody { stream, body, sender: None })) => send(&Mutex::new(stream), body).await,
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = sent {
            tracing::debug!(%error, "failed to send response");
            self.respond.send_reset(Reason::INTERNAL_ERROR);
        }
    }

    /// Sends the headers and returns the body, if any.
    fn send_headers(&mut self, response: Response<Body>) -> Result<Option<PendingBody>, h2::Error> {
        let (mut head, body) = response.into_parts();
        let sender = head.extensions.remove::<StreamSender>();
        prepare_headers(&mut head.headers, &body);
        let end_of_stream = body.is_end_stream() || self.method == Method::HEAD;
        let stream = self.respond.send_response(Response::from_parts(head, ()), end_of_stream)?;
        Ok((!end_of_stream).then_some(PendingBody { stream, body, sender }))
    }
}

/// A response whose headers have been sent.
struct PendingBody {
    stream: SendStream<Bytes>,
    body: Body,
    sender: Option<StreamSender>,
}

/// Removes connection-specific headers, and adds `Date` and `Content-Length`.
fn prepare_headers(headers: &mut HeaderMap, body: &Body) {
    if headers.keys().any(|name| CONNECTION_HEADERS.contains(&name.as_str())) {
        let hop_by_hop =
            headers.get(header::CONNECTION).and_then(|names| names.to_str().ok()).unwrap_or_default().to_owned();
        for name in hop_by_hop.split(',').map(str::trim).chain(CONNECTION_HEADERS) {
            headers.remove(name);
        }
    }
    let now = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(clock::seconds().max(0) as u64));
    if let Ok(now) = HeaderValue::try_from(now) {
        headers.entry(header::DATE).or_insert(now);
    }
    if let Some(length) = body.size_hint().exact().filter(|length| *length > 0) {
        headers.entry(header::CONTENT_LENGTH).or_insert(length.into());
    }
}

/// Sends a body under flow control. The stream is unlocked while the body is polled, so that fan-out can write to it.
async fn send(stream: &Mutex<SendStream<Bytes>>, mut body: Body) -> Result<(), h2::Error> {
    loop {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            reason = poll_fn(|cx| stream.lock().poll_reset(cx)) => return Err(reason?.into()),
        };
        let chunk = match frame.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(chunk))) => chunk,
            Some(Ok(Err(trailers))) => {
                return stream.lock().send_trailers(trailers.into_trailers().unwrap_or_default());
            }
            Some(Err(_)) => return Err(Reason::INTERNAL_ERROR.into()),
            None => return stream.lock().send_data(Bytes::new(), true),
        };
        if !chunk.is_empty() {
            // Reserve only with data ready: capacity held by an idle stream is lost to the others.
            stream.lock().reserve_capacity(1);
            poll_fn(|cx| poll_capacity(&mut stream.lock(), cx)).await?;
        }
        let is_last = body.is_end_stream();
        stream.lock().send_data(chunk, is_last)?;
        if is_last {
            return Ok(());
        }
    }
}

/// Ready once the stream has send capacity.
fn poll_capacity(stream: &mut SendStream<Bytes>, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
    while stream.capacity() == 0 {
        ready!(stream.poll_capacity(cx)).ok_or(Reason::STREAM_CLOSED)??;
    }
    Poll::Ready(Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn closes_connection_when_ping_times_out() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        /// The client's connection preface, with an empty SETTINGS frame.
        const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        /// The header of a PING frame.
        const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0";
        let pings = Pings { interval: Duration::from_millis(10), timeout: Duration::from_millis(50) };
        for (sent, is_pinged) in [(&PREFACE[..5], false), (PREFACE, true)] {
            let (mut client, server) = tokio::io::duplex(1 << 10);
            client.write_all(sent).await.unwrap();
            let served = serve(server, pings, pending(), |_| pending());
            timeout(Duration::from_secs(20), served).await.expect("the connection closes").unwrap();
            let mut received = Vec::new();
            client.read_to_end(&mut received).await.unwrap();
            assert_eq!(received.windows(PING.len()).any(|frame| frame == PING), is_pinged);
        }
    }

    #[test]
    fn strips_connection_headers() {
        let original =
            [("connection", "close, X-Hop"), ("x-hop", "1"), ("transfer-encoding", "chunked"), ("date", "then")];
        let mut headers =
            original.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).into_iter().collect();
        prepare_headers(&mut headers, &Body::from("abc"));
        let kept_headers: Vec<_> =
            headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect();
        assert_eq!(kept_headers, [("date", "then"), ("content-length", "3")]);
    }
}
