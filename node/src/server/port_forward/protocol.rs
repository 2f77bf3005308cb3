//! Port-forward wire protocols. kubectl opens a data and an error stream per connection over SPDY/3.1; newer versions
//! tunnel that through a WebSocket. Client libraries use WebSocket channels, two per port.

use std::collections::HashMap;

use axum::extract::ws::{Message, WebSocket};
use bytes::{Bytes, BytesMut};
use futures_util::{
    SinkExt, StreamExt,
    stream::{SplitSink, SplitStream},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split},
    sync::mpsc,
};

use crate::server::{
    listener::Io,
    spdy::{Decoder, Encoder, Fin, Frame, ResetCode},
};

/// The read size in bytes.
pub const BLOCK_SIZE: usize = 32 * 1024;

/// Error streams that may wait for their data streams.
const MAX_PENDING_ERROR_STREAMS: usize = 512;

/// A forwarded connection: its port, data stream and error stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    pub port: u16,
    pub data_stream: u32,
    pub error_stream: u32,
}

/// An event from the client.
#[derive(Debug, PartialEq, Eq)]
pub enum ClientEvent {
    Open(Connection),
    /// Data on the stream with this ID.
    Data(u32, Bytes, Fin),
    /// The client reset this stream.
    Reset(u32),
}

/// Output for the client.
pub enum Outgoing {
    /// An encoded frame.
    Frame(BytesMut),
    /// Data for the stream or WebSocket channel with this ID.
    Data(u32, Bytes, Fin),
}

pub struct ForwardTransport {
    pub reader: Reader,
    pub writer: Writer,
}

impl ForwardTransport {
    pub fn spdy(io: impl Io + 'static) -> ForwardTransport {
        let (read, write) = split(Box::new(io) as Box<dyn Io>);
        ForwardTransport { reader: Reader::Spdy(read, Session::default()), writer: Writer::Spdy(write) }
    }

    pub fn channels(socket: WebSocket, ports: Vec<u16>) -> ForwardTransport {
        let (sink, stream) = socket.split();
        let writer = Writer::Channels { sink, open_connections: ports.len() };
        ForwardTransport { reader: Reader::Channels { stream, ports: ports.into_iter(), next_channel: 0 }, writer }
    }
}

/// Runs `serve` over the byte stream carried by a WebSocket's messages.
pub async fn tunnel<F: Future<Output = ()>>(socket: WebSocket, serve: impl FnOnce(DuplexStream) -> F) {
    let (inner, outer) = duplex(BLOCK_SIZE);
    let ((mut sink, mut stream), (mut read, mut write)) = (socket.split(), split(outer));
    let inbound = async {
        while let Some(Ok(message)) = stream.next().await {
            if let Message::Binary(data) = message
                && write.write_all(&data).await.is_err()
            {
                break;
            }
        }
        let _ = write.shutdown().await;
    };
    let outbound = async {
        let mut block = vec![0; BLOCK_SIZE];
        while let Ok(count @ 1..) = read.read(&mut block).await {
            if sink.send(Message::Binary(Bytes::copy_from_slice(&block[..count]))).await.is_err() {
                break;
            }
        }
        let _ = sink.close().await;
    };
    // Stop as soon as output ends; `serve` would otherwise block writing to a disconnected client.
    tokio::select! {
        () = outbound => {}
        _ = async { tokio::join!(inbound, serve(inner)) } => {}
    }
}

#[expect(clippy::large_enum_variant, reason = "there is one for each connection")]
pub enum Reader {
    Spdy(ReadHalf<Box<dyn Io>>, Session),
    /// WebSocket channels. `ports` holds the requested ports that have not been opened yet.
    Channels {
        stream: SplitStream<WebSocket>,
        ports: std::vec::IntoIter<u16>,
        next_channel: u32,
    },
}

impl Reader {
    /// Returns `None` when the client leaves or violates the protocol.
    pub async fn next(&mut self, sender: &mpsc::Sender<Outgoing>) -> Option<ClientEvent> {
        match self {
            Reader::Spdy(io, session) => loop {
                let mut replies = BytesMut::new();
                let decoded = session.next(&mut replies);
                if !replies.is_empty() {
                    sender.send(Outgoing::Frame(replies)).await.ok()?;
                }
                match decoded {
                    Decoded::Event(event) => return Some(event),
                    Decoded::NeedMore => {}
                    Decoded::End => return None,
                }
                let received = session.decoder.input_buffer();
                received.reserve(BLOCK_SIZE);
                if io.read_buf(received).await.ok()? == 0 {
                    return None;
                }
            },
            Reader::Channels { stream, ports, next_channel: next } => {
                if let Some(port) = ports.next() {
                    let connection = Connection { port, data_stream: *next, error_stream: *next + 1 };
                    *next += 2;
                    // Each channel begins with the port that it is for.
                    for channel in [connection.data_stream, connection.error_stream] {
                        let port = Bytes::copy_from_slice(&port.to_le_bytes());
                        sender.send(Outgoing::Data(channel, port, Fin::More)).await.ok()?;
                    }
                    return Some(ClientEvent::Open(connection));
                }
                loop {
                    match stream.next().await?.ok()? {
                        Message::Binary(data) if !data.is_empty() => {
                            return Some(ClientEvent::Data(u32::from(data[0]), data.slice(1..), Fin::More));
                        }
                        Message::Close(_) => return None,
                        Message::Binary(_) | Message::Text(_) | Message::Ping(_) | Message::Pong(_) => {}
                    }
                }
            }
        }
    }
}

/// The SPDY session state.
#[derive(Default)]
pub struct Session {
    decoder: Decoder,
    encoder: Encoder,
    /// Error streams awaiting their data streams, by request ID.
    pending_error_streams: HashMap<String, u32>,
}

enum Decoded {
    Event(ClientEvent),
    /// More has to be received.
    NeedMore,
    End,
}

impl Session {
    fn next(&mut self, replies: &mut BytesMut) -> Decoded {
        loop {
            match self.decoder.next() {
                Ok(None) => return Decoded::NeedMore,
                Err(error) => {
                    tracing::debug!(%error, "invalid SPDY frame from client");
                    return Decoded::End;
                }
                Ok(Some(Frame::GoAway)) => return Decoded::End,
                Ok(Some(Frame::Ping { id })) => self.encoder.ping(replies, id),
                Ok(Some(Frame::Reset { stream })) => return Decoded::Event(ClientEvent::Reset(stream)),
                Ok(Some(Frame::Data { stream, data, fin })) => {
                    return Decoded::Event(ClientEvent::Data(stream, data, fin));
                }
                Ok(Some(Frame::Open { stream, headers })) => match self.open(stream, &headers) {
                    Some(connection) => {
                        self.encoder.reply(replies, stream);
                        if let Some(connection) = connection {
                            return Decoded::Event(ClientEvent::Open(connection));
                        }
                    }
                    None => self.encoder.reset(replies, stream, ResetCode::ProtocolError),
                },
            }
        }
    }

    /// Registers a stream. Returns `None` if it is invalid, and `Some(None)` for an error stream, which comes first.
    fn open(&mut self, stream: u32, headers: &[(String, String)]) -> Option<Option<Connection>> {
        let header = |name: &str| headers.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str());
        let (port, request_id) = (header("port")?.parse().ok()?, header("requestid").unwrap_or_default());
        match header("streamtype")? {
            "error" if self.pending_error_streams.len() < MAX_PENDING_ERROR_STREAMS => {
                self.pending_error_streams.insert(request_id.to_owned(), stream);
                Some(None)
            }
            "data" => Some(Some(Connection {
                port,
                data_stream: stream,
                error_stream: self.pending_error_streams.remove(request_id)?,
            })),
            _ => None,
        }
    }
}

pub enum Writer {
    Spdy(WriteHalf<Box<dyn Io>>),
    Channels { sink: SplitSink<WebSocket, Message>, open_connections: usize },
}

impl Writer {
    /// Writes until the channel closes or the client leaves.
    pub async fn run(self, mut receiver: mpsc::Receiver<Outgoing>) {
        match self {
            Writer::Spdy(mut io) => {
                let (encoder, mut out) = (Encoder::default(), BytesMut::new());
                while let Some(item) = receiver.recv().await {
                    match item {
                        Outgoing::Frame(frame) => out.extend_from_slice(&frame),
                        Outgoing::Data(stream, data, fin) => encoder.data(&mut out, stream, &data, fin),
                    }
                    if io.write_all(&out).await.is_err() || io.flush().await.is_err() {
                        return;
                    }
                    out.clear();
                }
                // Send close_notify, or the relaying API server would see a broken connection and drop buffered data.
                let _ = io.shutdown().await;
            }
            Writer::Channels { mut sink, open_connections: mut open } => {
                while let Some(item) = receiver.recv().await {
                    let Outgoing::Data(channel, data, fin) = item else { continue };
                    if !data.is_empty() {
                        let message = [&[u8::try_from(channel).unwrap_or(u8::MAX)], &data[..]].concat();
                        if sink.send(Message::Binary(message.into())).await.is_err() {
                            return;
                        }
                    }
                    // Both channels of a connection get a FIN; count only the data channel, which is the even one.
                    if fin == Fin::Last && channel % 2 == 0 {
                        open -= 1;
                    }
                    if open == 0 {
                        break;
                    }
                }
                let _ = sink.close().await;
            }
        }
    }
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use axum::{Router, extract::ws::WebSocketUpgrade, routing::get};
    use hyper_util::{rt::TokioIo, service::TowerToHyperService};

    use super::*;

    fn headers(kind: &str, port: &str, request_id: &str) -> Vec<(String, String)> {
        [("streamtype", kind), ("port", port), ("requestid", request_id)]
            .map(|(key, value)| (key.into(), value.into()))
            .into()
    }

    #[test]
    fn pairs_data_and_error_streams_by_request_id() {
        let mut session = Session::default();
        assert_eq!(session.open(1, &headers("error", "80", "0")), Some(None));
        assert_eq!(session.open(3, &headers("error", "80", "1")), Some(None));
        let connection = |data, error| Some(Some(Connection { port: 80, data_stream: data, error_stream: error }));
        assert_eq!(session.open(5, &headers("data", "80", "1")), connection(5, 3));
        assert_eq!(session.open(7, &headers("data", "80", "0")), connection(7, 1));
        for invalid in [headers("data", "80", "0"), headers("data", "x", "1"), headers("stdin", "80", "1"), Vec::new()]
        {
            assert_eq!(session.open(9, &invalid), None, "{invalid:?}");
        }
    }

    #[tokio::test]
    async fn tunnel_stops_when_client_leaves() {
        let (mut client, server) = duplex(BLOCK_SIZE);
        let (alive, mut closed) = mpsc::channel::<()>(1);
        let serve = |mut io: DuplexStream| async move {
            let _alive = alive;
            while io.write_all(&[0; BLOCK_SIZE]).await.is_ok() {}
        };
        let handler = |upgrade: WebSocketUpgrade| async { upgrade.on_upgrade(|socket| tunnel(socket, serve)) };
        tokio::spawn(async move {
            let service = TowerToHyperService::new(Router::new().route("/", get(handler)));
            let http = hyper::server::conn::http1::Builder::new();
            http.serve_connection(TokioIo::new(server), service).with_upgrades().await
        });
        let request = "GET / HTTP/1.1\r\nhost: n\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
                       sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
        client.write_all(request.as_bytes()).await.expect("sent");
        // More than the response head, so data is flowing.
        client.read_exact(&mut [0; BLOCK_SIZE]).await.expect("a response");
        drop(client);
        assert_eq!(closed.recv().await, None);
    }
}
