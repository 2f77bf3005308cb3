//! A minimal gRPC server with its own HTTP/2 framing. Go clients send the socket path as `:authority`, which HTTP/2
//! libraries reject. <https://www.rfc-editor.org/rfc/rfc9113>

use std::{
    collections::{HashMap, VecDeque},
    io,
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use loona_hpack::Decoder;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::UnixListener,
    task::JoinSet,
};
use tonic::Code;

use super::{Error, failed};

/// Limits on connections and their lifetime. Clients make few calls.
const MAX_CONNECTIONS: usize = 64;
const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);
/// Per connection: the streams with an incomplete request, an unsent response or a window of their own.
const MAX_STREAMS: usize = 1024;
/// The delay after a failed accept, typically from running out of descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The gRPC message prefix: compression flag and length.
const PREFIX_BYTES: usize = 5;
/// The client connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The maximum frame size and the initial flow control window.
const MAX_FRAME_BYTES: usize = 16_384;
const DEFAULT_WINDOW_BYTES: usize = 65_535;
/// The HPACK table that a client may use until it has read our SETTINGS.
const DEFAULT_HEADER_TABLE_BYTES: usize = 4096;

// Frame types.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
/// SETTINGS identifiers.
const HEADER_TABLE_SIZE: u16 = 1;
const INITIAL_WINDOW_SIZE: u16 = 4;
// Frame flags.
/// Marks a `SETTINGS` or `PING` as an acknowledgement.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const PRIORITY: u8 = 32;

/// Serves these methods until dropped.
pub async fn serve<F>(
    listener: UnixListener,
    methods: &'static [&'static str],
    handler: impl Fn(&'static str, Bytes) -> F + Clone + Send + Sync + 'static,
) where
    F: Future<Output = Result<Vec<u8>, Error>> + Send,
{
    let mut connections = JoinSet::new();
    loop {
        while connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let handler = handler.clone();
        connections.spawn(async move {
            // Connection errors concern only that client.
            let _ = tokio::time::timeout(CONNECTION_LIFETIME, serve_connection(stream, methods, handler)).await;
        });
    }
}

async fn serve_connection<F>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    methods: &'static [&'static str],
    handler: impl Fn(&'static str, Bytes) -> F,
) -> io::Result<()>
where
    F: Future<Output = Result<Vec<u8>, Error>>,
{
    let mut preface = [0; PREFACE.len()];
    stream.read_exact(&mut preface).await?;
    if preface != PREFACE {
        return Err(io::Error::other("invalid HTTP/2 preface"));
    }
    let mut settings = Vec::new();
    // Disable the dynamic table, so the client sends literal headers from then on.
    settings.put_u16(HEADER_TABLE_SIZE);
    settings.put_u32(0);
    stream.write_all(&frame(SETTINGS, 0, 0, &settings)).await?;
    let (mut calls, mut responses) = (Calls::new(methods), ResponseQueue::default());
    loop {
        stream.write_all(&responses.flush()).await?;
        let tables =
            [calls.method_by_stream.len(), calls.bodies.len(), responses.waiting.len(), responses.stream_delta.len()];
        if tables.iter().any(|streams| *streams > MAX_STREAMS) {
            return Err(io::Error::other("too many open streams"));
        }
        // The frame header: a 24-bit length, the type, the flags and a 31-bit stream ID.
        let mut head = [0; 9];
        stream.read_exact(&mut head).await?;
        let [a, b, c, kind, flags, id @ ..] = head;
        let (length, id) = (u32::from_be_bytes([0, a, b, c]) as usize, u32::from_be_bytes(id) & (u32::MAX >> 1));
        if length > MAX_FRAME_BYTES {
            return Err(io::Error::other("a frame is too long"));
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).await?;
        match kind {
            SETTINGS if flags & ACK == 0 => {
                responses.apply_settings(&body);
                stream.write_all(&frame(SETTINGS, ACK, 0, &[])).await?;
            }
            PING if flags & ACK == 0 => stream.write_all(&frame(PING, ACK, 0, &body)).await?,
            WINDOW_UPDATE => responses.update_window(id, &body),
            RST_STREAM => responses.waiting.retain(|response| response.id != id),
            HEADERS | CONTINUATION => calls.on_headers(kind, flags, id, &body)?,
            DATA => {
                if let Some((method, message)) = calls.on_data(flags, id, &body)? {
                    let result = match (method, message) {
                        (Some(method), Ok(message)) => handler(method, message).await,
                        (None, _) => {
                            Err(Error::Status { code: Code::Unimplemented, message: "unknown method".to_owned() })
                        }
                        (_, Err(error)) => Err(error),
                    };
                    responses.add(id, result);
                }
            }
            _ => {}
        }
    }
}

/// Strips a frame's padding.
fn unpadded(flags: u8, body: &[u8]) -> &[u8] {
    let padding = body.first().filter(|_| flags & PADDED != 0).map(|length| usize::from(*length));
    let from = usize::from(padding.is_some());
    &body[from..body.len().saturating_sub(padding.unwrap_or(0)).max(from)]
}

/// Partially received calls.
struct Calls {
    methods: &'static [&'static str],
    decoder: Decoder<'static>,
    /// A header block that continues in the next frame.
    header_block: Vec<u8>,
    /// `None` if the stream's path is not one of `methods`.
    method_by_stream: HashMap<u32, Option<&'static str>>,
    /// The request bytes received so far, by stream ID.
    bodies: HashMap<u32, BytesMut>,
}

/// The method, if known, and the request message.
type Call = (Option<&'static str>, Result<Bytes, Error>);

impl Calls {
    fn new(methods: &'static [&'static str]) -> Calls {
        let mut decoder = Decoder::new();
        decoder.set_max_allowed_table_size(DEFAULT_HEADER_TABLE_BYTES);
        Calls { methods, decoder, header_block: Vec::new(), method_by_stream: HashMap::new(), bodies: HashMap::new() }
    }

    fn on_headers(&mut self, kind: u8, flags: u8, id: u32, body: &[u8]) -> io::Result<()> {
        let mut chunk = if kind == HEADERS { unpadded(flags, body) } else { body };
        if kind == HEADERS && flags & PRIORITY != 0 {
            // Skip the stream dependency and weight.
            chunk = chunk.get(5..).unwrap_or_default();
        }
        self.header_block.extend_from_slice(chunk);
        if self.header_block.len() > DEFAULT_WINDOW_BYTES {
            return Err(io::Error::other("the request's headers are too large"));
        }
        if flags & END_HEADERS != 0 {
            let (methods, mut method) = (self.methods, None);
            let decoded = self.decoder.decode_with_cb(&std::mem::take(&mut self.header_block), |name, value| {
                if *name == *b":path" {
                    method = methods.iter().copied().find(|known| known.as_bytes() == &*value);
                }
            });
            // The dynamic table is out of sync after an error, so the connection cannot continue.
            decoded.map_err(io::Error::other)?;
            self.method_by_stream.insert(id, method);
        }
        Ok(())
    }

    /// Appends a DATA frame, and returns the call once it is complete.
    fn on_data(&mut self, flags: u8, id: u32, body: &[u8]) -> io::Result<Option<Call>> {
        self.bodies.entry(id).or_default().extend_from_slice(unpadded(flags, body));
        if self.bodies.values().map(BytesMut::len).sum::<usize>() > DEFAULT_WINDOW_BYTES {
            return Err(io::Error::other("request too large"));
        }
        if flags & END_STREAM == 0 {
            return Ok(None);
        }
        let message = match unframed(&mut self.bodies.remove(&id).unwrap_or_default(), DEFAULT_WINDOW_BYTES) {
            Ok(Some(message)) => Ok(message),
            Ok(None) => Err(failed("empty request")),
            Err(error) => Err(error),
        };
        Ok(Some((self.method_by_stream.remove(&id).flatten(), message)))
    }
}

struct PendingResponse {
    id: u32,
    headers: Vec<u8>,
    /// The unsent part of the message.
    message: Bytes,
    trailers: Vec<u8>,
}

/// Queued responses, subject to flow control.
struct ResponseQueue {
    waiting: VecDeque<PendingResponse>,
    /// The connection window, the initial stream window, and per-stream adjustments.
    window: i64,
    initial_window: i64,
    stream_delta: HashMap<u32, i64>,
}

impl Default for ResponseQueue {
    fn default() -> ResponseQueue {
        let window = DEFAULT_WINDOW_BYTES as i64;
        ResponseQueue { waiting: VecDeque::new(), window, initial_window: window, stream_delta: HashMap::new() }
    }
}

impl ResponseQueue {
    fn add(&mut self, id: u32, result: Result<Vec<u8>, Error>) {
        // Static table entry 8: `:status: 200`.
        let (mut headers, mut trailers) = (vec![0x88], Vec::new());
        header(&mut headers, "content-type", "application/grpc");
        let message = match result {
            Ok(message) => {
                header(&mut trailers, "grpc-status", "0");
                framed(&message)
            }
            Err(error) => {
                let (code, message) = match error {
                    Error::Status { code, message } => (code, message),
                    Error::Connection(message) => (Code::Unknown, message),
                };
                header(&mut trailers, "grpc-status", &i32::from(code).to_string());
                header(&mut trailers, "grpc-message", &percent_encode(&message));
                Bytes::new()
            }
        };
        self.waiting.push_back(PendingResponse {
            id,
            headers: frame(HEADERS, END_HEADERS, id, &headers),
            message,
            trailers,
        });
    }

    fn apply_settings(&mut self, settings: &[u8]) {
        for setting in settings.as_chunks::<6>().0 {
            if let [0, kind, a, b, c, d] = *setting
                && u16::from(kind) == INITIAL_WINDOW_SIZE
            {
                self.initial_window = i64::from(u32::from_be_bytes([a, b, c, d]));
            }
        }
    }

    fn update_window(&mut self, id: u32, payload: &[u8]) {
        let increment =
            payload.first_chunk().map_or(0, |increment| i64::from(u32::from_be_bytes(*increment) & (u32::MAX >> 1)));
        match id {
            0 => self.window += increment,
            id => *self.stream_delta.entry(id).or_default() += increment,
        }
    }

    /// Returns the frames that flow control allows now.
    fn flush(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        while let Some(response) = self.waiting.front_mut() {
            out.append(&mut response.headers);
            let stream_delta = self.stream_delta.entry(response.id).or_default();
            let allowed =
                usize::try_from(self.window.min(self.initial_window + *stream_delta)).unwrap_or(0).min(MAX_FRAME_BYTES);
            let chunk = response.message.split_to(allowed.min(response.message.len()));
            if !chunk.is_empty() {
                self.window -= chunk.len() as i64;
                *stream_delta -= chunk.len() as i64;
                out.extend(frame(DATA, 0, response.id, &chunk));
            }
            if response.message.is_empty() {
                out.extend(frame(HEADERS, END_HEADERS | END_STREAM, response.id, &response.trailers));
                self.stream_delta.remove(&response.id);
                self.waiting.pop_front();
            } else if chunk.is_empty() {
                break;
            }
        }
        out
    }
}

/// Adds the gRPC prefix to a message.
pub(super) fn framed(message: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    bytes.put_slice(message);
    bytes.freeze()
}

/// Takes the first message if it is complete.
pub(super) fn unframed(buffer: &mut BytesMut, max_bytes: usize) -> Result<Option<Bytes>, Error> {
    let Some(&[_, a, b, c, d]) = buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    if length > max_bytes {
        return Err(failed(format!("a message of {length} bytes is too long")));
    }
    if buffer.len() < PREFIX_BYTES + length {
        return Ok(None);
    }
    buffer.advance(PREFIX_BYTES);
    Ok(Some(buffer.split_to(length).freeze()))
}

fn frame(kind: u8, flags: u8, id: u32, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(9 + body.len());
    out.put_uint(body.len() as u64, 3);
    out.put_slice(&[kind, flags]);
    out.put_u32(id);
    out.put_slice(body);
    out
}

/// Encodes a literal header without indexing. <https://www.rfc-editor.org/rfc/rfc7541#section-6.2.2>
fn header(out: &mut Vec<u8>, name: &str, value: &str) {
    out.push(0);
    for text in [name, value] {
        // An HPACK integer with a 7-bit prefix.
        let mut rest = text.len();
        out.push(rest.min(127) as u8);
        if rest >= 127 {
            rest -= 127;
            while rest >= 128 {
                out.push((rest % 128) as u8 | 128);
                rest /= 128;
            }
            out.push(rest as u8);
        }
        out.extend_from_slice(text.as_bytes());
    }
}

/// Percent-encodes a `grpc-message`.
fn percent_encode(text: &str) -> String {
    let plain = |byte: u8| (b' '..=b'~').contains(&byte) && byte != b'%';
    text.bytes().map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }).collect()
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::grpc::GrpcClient;

    /// Longer than a frame may be.
    const LONG_MESSAGE_BYTES: usize = 50_000;
    const METHODS: &[&str] = &["/v1.PodResourcesLister/List", "/v1.PodResourcesLister/Get"];

    #[tokio::test]
    async fn serves_sequential_calls() {
        let (server_end, client_end) = tokio::io::duplex(1 << 16);
        let handler = |method: &'static str, message: Bytes| async move {
            match <String as prost::Message>::decode(message) {
                Ok(text) if text.starts_with("no") => Err(Error::Status { code: Code::InvalidArgument, message: text }),
                Ok(text) => Ok(prost::Message::encode_to_vec(&(text.repeat(LONG_MESSAGE_BYTES) + method))),
                Err(error) => Err(failed(error)),
            }
        };
        let calls = async {
            let mut client = GrpcClient::from_stream(client_end, "x", 1 << 20).await.expect("a connection");
            let invalid_input = format!("no {}ä%", "x".repeat(300));
            for (method, text) in [(0, "a"), (1, "b"), (1, &*invalid_input)] {
                let response = client.call::<String>(METHODS[method], &text.to_owned()).await;
                let response = response.unwrap_or_else(|error| error.to_string());
                let expected = [text.repeat(LONG_MESSAGE_BYTES) + METHODS[method], format!("gRPC status 3: {text}")];
                assert!(expected.contains(&response), "{response}");
            }
            let unknown = client.call::<String>("/v1.PodResourcesLister/Other", &String::new()).await;
            let unknown = unknown.expect_err("the method is unknown").to_string();
            assert_eq!(unknown, "gRPC status 12: unknown method");
        };
        tokio::select! {
            result = serve_connection(server_end, METHODS, handler) => panic!("{result:?}"),
            () = calls => {}
        }
    }

    #[tokio::test]
    async fn closes_connection_with_too_many_open_streams() {
        for (kind, flags) in [(HEADERS, END_HEADERS), (DATA, 0), (WINDOW_UPDATE, 0)] {
            let frames = (1..=MAX_STREAMS as u32 + 1).flat_map(|id| frame(kind, flags, id, &[]));
            let input: Vec<u8> = PREFACE.iter().copied().chain(frames).collect();
            let stream = tokio::io::join(&input[..], tokio::io::sink());
            let result = serve_connection(stream, METHODS, |_, _| async { Ok(Vec::new()) }).await;
            assert_eq!(result.expect_err("an error").to_string(), "too many open streams", "frame type {kind}");
        }
    }

    #[test]
    fn routes_by_path_even_with_one_method() {
        let mut calls = Calls::new(&["/v1beta1.Registration/Register"]);
        let mut encoder = loona_hpack::Encoder::new();
        let register = calls.methods[0];
        // The repeated path is sent as an index into the dynamic table.
        for (id, path, expected) in [(1, register, Some(register)), (3, "/Other", None), (5, register, Some(register))]
        {
            let block = encoder.encode([(&b":authority"[..], &b"/run/a.sock"[..]), (b":path", path.as_bytes())]);
            calls.on_headers(HEADERS, END_HEADERS, id, &block).expect("valid headers");
            assert_eq!(calls.method_by_stream[&id], expected, "{path}");
        }
        assert!(calls.on_headers(HEADERS, END_HEADERS, 7, &[0xff, 0x7f]).is_err(), "an index beyond the table");
    }

    #[test]
    fn respects_flow_control() {
        let mut responses = ResponseQueue::default();
        // Sets INITIAL_WINDOW_SIZE (4) to 10 bytes. The message is 20 sevens, so counting sevens counts its bytes sent.
        responses.apply_settings(&[0, 4, 0, 0, 0, 10]);
        responses.add(1, Ok(vec![7; 20]));
        let sent = |responses: &mut ResponseQueue| responses.flush().iter().filter(|byte| **byte == 7).count();
        // The message has a five-byte prefix.
        assert_eq!(sent(&mut responses), 5);
        responses.update_window(0, &[0, 0, 1, 0]);
        assert_eq!(sent(&mut responses), 0, "the stream window is still exhausted");
        responses.update_window(1, &[0, 0, 0, 5]);
        assert_eq!(sent(&mut responses), 5);
        responses.update_window(1, &[0, 0, 1, 0]);
        assert_eq!((sent(&mut responses), responses.waiting.len()), (10, 0));
    }
}
