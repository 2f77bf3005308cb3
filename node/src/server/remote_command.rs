//! The remote command protocol for exec and attach, over WebSocket channels or SPDY/3.1 streams (kubectl up to 1.29).
//! Both carry the same content.

use std::{io, time::Duration};

use axum::{
    extract::{
        FromRequestParts,
        ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code},
    },
    http::{HeaderMap, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::{Buf, Bytes, BytesMut};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, timeout, timeout_at},
};

use super::{
    query, query_flag,
    spdy::{Decoder, Encoder, Fin, Frame, Malformed, ResetCode},
};

/// In order of preference. v4 lacks v5's stdin half-close. Before v4, errors were plain text and success was not
/// reported.
const PROTOCOLS: [&str; 5] =
    ["v5.channel.k8s.io", "v4.channel.k8s.io", "v4.base64.channel.k8s.io", "channel.k8s.io", "base64.channel.k8s.io"];
/// SPDY can half-close each stream by itself, so it does not need v5.
const SPDY_PROTOCOL: &str = "v4.channel.k8s.io";
const SPDY: &str = "SPDY/3.1";
const STREAM_PROTOCOL_HEADER: &str = "x-stream-protocol-version";

/// The client message limit. Scripts that copy a file into a pod often send it as one message.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// The read size in bytes.
const BLOCK_SIZE: usize = 32 * 1024;
/// How long a client may take to open its streams.
const STREAM_CREATION_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum delay before the first output to a WebSocket client, which must also have answered a ping. kubectl up to
/// 1.32 starts reading before it has created its streams, and drops data that arrives earlier. Creating them takes
/// microseconds, or a scheduler time slice under load. Starting a process takes about as long as this delay, so it adds
/// no latency.
const MIN_OUTPUT_DELAY: Duration = Duration::from_millis(4);
/// The delay scales with the ping round trip, since a slow pong suggests a slow client. It is capped, because a merely
/// distant client sets up as fast as any.
const RTT_FACTOR: u32 = 4;
const MAX_EXTRA_DELAY: Duration = Duration::from_millis(50);
/// Output starts after this even without a pong.
const PONG_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a client may take to close after the final status. Megabytes may still be in flight over a slow link or to
/// a pager. A disconnect is noticed at once.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(600);
/// The time allowed for the TLS shutdown that ends a SPDY session.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The discriminants are the WebSocket channel bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Channel {
    Stdin = 0,
    Stdout = 1,
    Stderr = 2,
    Error = 3,
    Resize = 4,
}

const CHANNELS: [(Channel, &str); 5] = [
    (Channel::Stdin, "stdin"),
    (Channel::Stdout, "stdout"),
    (Channel::Stderr, "stderr"),
    (Channel::Error, "error"),
    (Channel::Resize, "resize"),
];
/// A pseudo-channel: closes the channel named by the next byte.
const CLOSE: u8 = 255;

/// Input from the client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ClientInput {
    Stdin(Bytes),
    StdinEnd,
    Resize(Size),
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Size {
    pub width: u16,
    pub height: u16,
}

impl ClientInput {
    /// Parses the last terminal size in a message.
    fn resize(data: &[u8]) -> Option<ClientInput> {
        let sizes = serde_json::Deserializer::from_slice(data).into_iter::<Size>();
        sizes.map_while(Result::ok).last().map(ClientInput::Resize)
    }
}

/// The client disconnected or violated the protocol.
#[derive(Debug)]
pub(super) struct Disconnected;

/// A pending WebSocket or SPDY upgrade.
pub(super) enum Upgrade {
    WebSocket(WebSocketUpgrade),
    /// With the channels for which the client is expected to open streams.
    Spdy(OnUpgrade, Vec<Channel>),
}

impl<S: Send + Sync> FromRequestParts<S> for Upgrade {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Response> {
        let refuse = |text: String| (StatusCode::BAD_REQUEST, text).into_response();
        let upgrade = parts.headers.get(header::UPGRADE);
        if upgrade.is_none_or(|u| !u.as_bytes().eq_ignore_ascii_case(SPDY.as_bytes())) {
            let upgrade = WebSocketUpgrade::from_request_parts(parts, state).await;
            let upgrade = upgrade.map_err(IntoResponse::into_response)?.protocols(PROTOCOLS);
            if upgrade.selected_protocol().is_none() {
                return Err(refuse(format!("the WebSocket subprotocol must be one of {}", PROTOCOLS.join(", "))));
            }
            return Ok(Self::WebSocket(upgrade));
        }
        if !offers(&parts.headers, SPDY_PROTOCOL) {
            return Err(refuse(format!("{STREAM_PROTOCOL_HEADER} must name {SPDY_PROTOCOL}")));
        }
        let Some(upgrade) = parts.extensions.remove::<OnUpgrade>() else {
            return Err(refuse("this connection cannot be upgraded".to_owned()));
        };
        let query = query(&parts.uri);
        Ok(Self::Spdy(upgrade, expected_channels(|name| query_flag(&query, name))))
    }
}

/// Whether the client offers a protocol, in one header or several.
fn offers(headers: &HeaderMap, protocol: &str) -> bool {
    let values = headers.get_all(STREAM_PROTOCOL_HEADER).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|offered| offered.trim() == protocol)
}

/// Returns the streams that a client opens for the requested options.
fn expected_channels(requested: impl Fn(&str) -> bool) -> Vec<Channel> {
    let opens = |channel: Channel, name: &str| match channel {
        Channel::Error => true,
        Channel::Resize => requested("tty"),
        // A terminal has one output.
        Channel::Stderr => requested(name) && !requested("tty"),
        Channel::Stdin | Channel::Stdout => requested(name),
    };
    CHANNELS.iter().filter(|(channel, name)| opens(*channel, name)).map(|(channel, _)| *channel).collect()
}

impl Upgrade {
    /// Accepts the upgrade; `handler` runs once the session is ready.
    pub fn accept<F>(self, handler: impl FnOnce(Remote) -> F + Send + 'static) -> Response
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (upgrade, channels) = match self {
            Self::WebSocket(upgrade) => {
                let upgrade = upgrade.max_message_size(MAX_MESSAGE_BYTES).max_frame_size(MAX_MESSAGE_BYTES);
                let protocol = upgrade.selected_protocol().and_then(|p| p.to_str().ok()).unwrap_or_default().to_owned();
                return upgrade.on_upgrade(move |socket| async move {
                    match Socket::open(socket, &protocol).await {
                        Ok(socket) => handler(Remote::WebSocket(socket)).await,
                        Err(Disconnected) => tracing::debug!("client disconnected right after the upgrade"),
                    }
                });
            }
            Self::Spdy(upgrade, channels) => (upgrade, channels),
        };
        tokio::spawn(async move {
            let io = match timeout(STREAM_CREATION_TIMEOUT, upgrade).await {
                Ok(Ok(io)) => TokioIo::new(io),
                Ok(Err(error)) => return tracing::debug!(%error, "an upgrade failed"),
                Err(_) => return tracing::debug!("an upgrade took too long"),
            };
            let mut streams = Streams::new(io);
            match timeout(STREAM_CREATION_TIMEOUT, streams.accept_streams(&channels)).await {
                Ok(Ok(())) => handler(Remote::Spdy(streams)).await,
                Ok(Err(Disconnected)) | Err(_) => tracing::debug!("a client did not open its streams"),
            }
        });
        let headers = [(header::CONNECTION, "Upgrade"), (header::UPGRADE, SPDY)];
        (StatusCode::SWITCHING_PROTOCOLS, headers, [(STREAM_PROTOCOL_HEADER, SPDY_PROTOCOL)]).into_response()
    }
}

/// The client's end of an exec or attach session.
pub(super) enum Remote {
    WebSocket(Socket),
    Spdy(Streams),
}

/// The encoding of WebSocket messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MessageEncoding {
    /// Binary, after the channel byte.
    Plain,
    /// Base64 after the channel's ASCII digit, for clients that can only send text.
    Base64,
}

/// The format of the final status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StatusFormat {
    /// A JSON `metav1.Status`, from v4 on.
    Status,
    PlainText,
}

pub(super) struct Socket {
    inner: Box<WebSocket>,
    encoding: MessageEncoding,
    status_format: StatusFormat,
    /// When the ping was sent.
    pinged_at: Instant,
    /// When output may start, once known.
    output_at: Option<Instant>,
    /// Input received while waiting for the pong.
    input: Option<ClientInput>,
}

impl Socket {
    async fn open(mut inner: WebSocket, protocol: &str) -> Result<Socket, Disconnected> {
        let encoding = if protocol.contains("base64") { MessageEncoding::Base64 } else { MessageEncoding::Plain };
        let status_format = if protocol.starts_with('v') { StatusFormat::Status } else { StatusFormat::PlainText };
        inner.send(Message::Ping(Bytes::new())).await.map_err(|_| Disconnected)?;
        Ok(Socket {
            inner: Box::new(inner),
            encoding,
            status_format,
            pinged_at: Instant::now(),
            output_at: None,
            input: None,
        })
    }

    async fn receive(&mut self) -> Result<ClientInput, Disconnected> {
        loop {
            if let Some(input) = self.input.take() {
                return Ok(input);
            }
            self.input = self.read_message().await?;
        }
    }

    /// Reads one message; `None` for one that carries no input.
    async fn read_message(&mut self) -> Result<Option<ClientInput>, Disconnected> {
        let input = match self.inner.recv().await {
            // Text and binary messages are treated alike.
            Some(Ok(Message::Binary(data))) => decode_message(self.encoding, &data),
            Some(Ok(Message::Text(text))) => decode_message(self.encoding, &Bytes::from(text)),
            Some(Ok(Message::Pong(_))) => {
                self.output_at.get_or_insert(self.pinged_at + output_delay(self.pinged_at.elapsed()));
                None
            }
            Some(Ok(Message::Ping(_))) => None,
            Some(Ok(Message::Close(_)) | Err(_)) | None => return Err(Disconnected),
        };
        if input.is_some() {
            // A client that sends input has created its streams.
            self.output_at = Some(self.pinged_at);
        }
        Ok(input)
    }

    /// Waits until the client is ready for output.
    async fn wait_until_ready(&mut self) -> Result<(), Disconnected> {
        let pong_deadline = self.pinged_at + PONG_TIMEOUT;
        while self.output_at.is_none() {
            match timeout_at(pong_deadline, self.read_message()).await {
                Ok(input) => self.input = input?,
                Err(_) => self.output_at = Some(pong_deadline),
            }
        }
        tokio::time::sleep_until(self.output_at.unwrap_or(pong_deadline)).await;
        Ok(())
    }

    async fn send(&mut self, channel: Channel, data: &[u8]) -> Result<(), Disconnected> {
        self.wait_until_ready().await?;
        self.inner.send(encode_message(self.encoding, channel, data)).await.map_err(|_| Disconnected)
    }

    async fn end(&mut self, status: &str) -> Result<(), Disconnected> {
        match self.status_format {
            StatusFormat::Status => self.send(Channel::Error, status.as_bytes()).await?,
            StatusFormat::PlainText => {
                let status: Value = serde_json::from_str(status).unwrap_or_default();
                if let Some(text) = status["message"].as_str() {
                    self.send(Channel::Error, text.as_bytes()).await?;
                }
            }
        }
        self.wait_until_ready().await?;
        let close = CloseFrame { code: close_code::NORMAL, reason: "".into() };
        self.inner.send(Message::Close(Some(close))).await.map_err(|_| Disconnected)
    }
}

impl Remote {
    /// Runs the start of a session, and reads the client's pong meanwhile. Read afterwards, the pong would seem as slow
    /// as the start, and delay the output by a multiple of that.
    pub async fn wait_for_start<T>(&mut self, start: impl Future<Output = T>) -> T {
        let Self::WebSocket(socket) = self else { return start.await };
        // The next read or write notices a disconnect again.
        let (started, _) = tokio::join!(start, socket.wait_until_ready());
        started
    }

    /// Receives the next input. Cancel-safe.
    pub async fn receive(&mut self) -> Result<ClientInput, Disconnected> {
        match self {
            Self::WebSocket(socket) => socket.receive().await,
            Self::Spdy(streams) => streams.receive().await,
        }
    }

    /// Not cancel-safe: a partial message corrupts the stream.
    pub async fn send(&mut self, channel: Channel, data: &[u8]) -> Result<(), Disconnected> {
        match self {
            Self::WebSocket(socket) => socket.send(channel, data).await,
            Self::Spdy(streams) => streams.send(channel, data).await,
        }
    }

    /// Sends the final status and waits for the client to close. Closing at once could reset the connection while the
    /// client is still writing (a resize, a ping), discarding unread output.
    pub async fn end(mut self, status: &str) {
        let end = async {
            match &mut self {
                Self::WebSocket(socket) => socket.end(status).await?,
                Self::Spdy(streams) => {
                    streams.send(Channel::Error, status.as_bytes()).await?;
                    streams.finish().await?;
                }
            }
            while self.receive().await.is_ok() {}
            Ok::<_, Disconnected>(())
        };
        // Errors and timeouts no longer matter.
        let _ = timeout(CLOSE_TIMEOUT, end).await;
        if let Self::Spdy(streams) = &mut self {
            // Send close_notify, or the relaying API server would see a broken connection and drop buffered data.
            let _ = timeout(SHUTDOWN_TIMEOUT, streams.io.shutdown()).await;
        }
    }
}

/// Decodes a WebSocket message.
fn decode_message(encoding: MessageEncoding, message: &Bytes) -> Option<ClientInput> {
    let (&first, rest) = message.split_first()?;
    let (channel, data) = match encoding {
        MessageEncoding::Plain => (first, message.slice(1..)),
        MessageEncoding::Base64 => (first.checked_sub(b'0')?, STANDARD.decode(rest).ok()?.into()),
    };
    match channel {
        c if c == Channel::Stdin as u8 => Some(ClientInput::Stdin(data)),
        c if c == Channel::Resize as u8 => ClientInput::resize(&data),
        CLOSE if *data == [Channel::Stdin as u8] => Some(ClientInput::StdinEnd),
        _ => None,
    }
}

fn encode_message(encoding: MessageEncoding, channel: Channel, data: &[u8]) -> Message {
    match encoding {
        MessageEncoding::Plain => {
            let mut message = Vec::with_capacity(data.len() + 1);
            message.push(channel as u8);
            message.extend_from_slice(data);
            Message::Binary(message.into())
        }
        MessageEncoding::Base64 => Message::Text(format!("{}{}", channel as u8, STANDARD.encode(data)).into()),
    }
}

/// An upgraded connection.
trait UpgradedIo: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> UpgradedIo for T {}

/// The streams of a SPDY connection.
pub(super) struct Streams {
    io: Box<dyn UpgradedIo>,
    decoder: Decoder,
    encoder: Encoder,
    /// The SPDY stream ID of each open channel, indexed by [`Channel`].
    stream_ids: [Option<u32>; CHANNELS.len()],
    last_stream_id: u32,
    /// The last stdin frame carried FIN.
    stdin_ended: bool,
    /// Output to flush before the next read: at most one chunk, or the replies to one.
    out: BytesMut,
}

impl Streams {
    fn new(io: impl UpgradedIo + 'static) -> Self {
        let (decoder, encoder) = (Decoder::default(), Encoder::default());
        Self {
            io: Box::new(io),
            decoder,
            encoder,
            stream_ids: [None; _],
            last_stream_id: 0,
            stdin_ended: false,
            out: BytesMut::new(),
        }
    }

    /// Accepts streams until each of `channels` has one.
    async fn accept_streams(&mut self, channels: &[Channel]) -> Result<(), Disconnected> {
        while channels.iter().any(|channel| self.stream_ids[*channel as usize].is_none()) {
            match self.read_frame().await? {
                Frame::Open { stream, headers } => {
                    self.last_stream_id = self.last_stream_id.max(stream);
                    let kind = headers.iter().find(|(name, _)| name == "streamtype").map(|(_, value)| value.as_str());
                    let channel = CHANNELS.iter().find(|(_, name)| Some(*name) == kind).map(|(channel, _)| *channel);
                    let slot = channel.filter(|c| channels.contains(c)).map(|c| &mut self.stream_ids[c as usize]);
                    match slot {
                        Some(slot @ None) => {
                            *slot = Some(stream);
                            self.encoder.reply(&mut self.out, stream);
                        }
                        _ => self.encoder.reset(&mut self.out, stream, ResetCode::ProtocolError),
                    }
                }
                Frame::Ping { id } => self.encoder.ping(&mut self.out, id),
                Frame::Data { .. } | Frame::Reset { .. } | Frame::GoAway => return Err(Disconnected),
            }
        }
        self.flush().await
    }

    async fn receive(&mut self) -> Result<ClientInput, Disconnected> {
        loop {
            if std::mem::take(&mut self.stdin_ended) {
                return Ok(ClientInput::StdinEnd);
            }
            match self.read_frame().await? {
                Frame::Open { stream, .. } => self.encoder.reset(&mut self.out, stream, ResetCode::RefusedStream),
                Frame::Ping { id } => self.encoder.ping(&mut self.out, id),
                Frame::GoAway => return Err(Disconnected),
                Frame::Reset { stream } => {
                    let Some(index) = self.stream_ids.iter().position(|open| *open == Some(stream)) else { continue };
                    self.stream_ids[index] = None;
                    self.stdin_ended = index == Channel::Stdin as usize;
                    // Resetting the error stream means that the client is gone.
                    if index == Channel::Error as usize {
                        return Err(Disconnected);
                    }
                }
                Frame::Data { stream, data, fin } if self.is_channel(Channel::Stdin, stream) => {
                    self.stdin_ended = fin == Fin::Last;
                    if !data.is_empty() {
                        return Ok(ClientInput::Stdin(data));
                    }
                }
                Frame::Data { stream, data, .. } => {
                    if self.is_channel(Channel::Resize, stream)
                        && let Some(input) = ClientInput::resize(&data)
                    {
                        return Ok(input);
                    }
                }
            }
        }
    }

    fn is_channel(&self, channel: Channel, stream: u32) -> bool {
        self.stream_ids[channel as usize] == Some(stream)
    }

    async fn read_frame(&mut self) -> Result<Frame, Disconnected> {
        loop {
            match self.decoder.next() {
                Ok(Some(frame)) => return Ok(frame),
                Ok(None) => {}
                Err(error @ Malformed(_)) => {
                    tracing::debug!(%error, "invalid SPDY frame from client");
                    return Err(Disconnected);
                }
            }
            self.flush().await?;
            let received = self.decoder.input_buffer();
            received.reserve(BLOCK_SIZE);
            if or_disconnected(self.io.read_buf(received).await)? == 0 {
                return Err(Disconnected);
            }
        }
    }

    /// Flushes pending output. Cancel-safe.
    async fn flush(&mut self) -> Result<(), Disconnected> {
        while !self.out.is_empty() {
            let count = or_disconnected(self.io.write(&self.out).await)?;
            if count == 0 {
                return Err(Disconnected);
            }
            self.out.advance(count);
        }
        or_disconnected(self.io.flush().await)
    }

    /// Data for a stream that is not open is dropped.
    async fn send(&mut self, channel: Channel, data: &[u8]) -> Result<(), Disconnected> {
        if let Some(stream) = self.stream_ids[channel as usize] {
            self.encoder.data(&mut self.out, stream, data, Fin::More);
        }
        self.flush().await
    }

    /// Half-closes every stream, then sends GOAWAY.
    async fn finish(&mut self) -> Result<(), Disconnected> {
        for stream in self.stream_ids.into_iter().flatten() {
            self.encoder.data(&mut self.out, stream, &[], Fin::Last);
        }
        self.encoder.go_away(&mut self.out, self.last_stream_id);
        self.flush().await
    }
}

fn or_disconnected<T>(result: io::Result<T>) -> Result<T, Disconnected> {
    result.map_err(|error| {
        tracing::debug!(%error, "client disconnected");
        Disconnected
    })
}

/// Returns the output delay after the ping, given its round trip time.
fn output_delay(rtt: Duration) -> Duration {
    (rtt * RTT_FACTOR).min(rtt + MAX_EXTRA_DELAY).max(MIN_OUTPUT_DELAY)
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
