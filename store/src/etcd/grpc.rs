//! gRPC over HTTP/2: message framing (`[compressed u8][length u32][message]`) and status trailers.

use std::future::{Future, poll_fn};

use bytes::{BufMut, Bytes, BytesMut};
use h2::{RecvStream, SendStream, server::SendResponse};
use http::{HeaderMap, HeaderName, HeaderValue, Response, header::CONTENT_TYPE};
use prost::{DecodeError, Message};

use super::status::{Code, Status};

/// etcd's default request size limit, 1.5 MiB.
pub const MAX_REQUEST_BYTES: usize = 3 << 19;
/// etcd's allowance for gRPC overhead. A message above the sum is not read at all.
const GRPC_OVERHEAD_BYTES: usize = 512 << 10;
const PREFIX_BYTES: usize = 5;

const GRPC_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");
const STATUS_HEADER: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE_HEADER: HeaderName = HeaderName::from_static("grpc-message");
const STATUS_OK: HeaderValue = HeaderValue::from_static("0");

/// The request stream and the response handle of one call.
pub struct Call {
    pub incoming: Incoming,
    pub respond: SendResponse<Bytes>,
}

impl Call {
    pub fn reject(mut self, status: &Status) {
        reject(&mut self.respond, status);
    }

    /// Starts a streaming response.
    pub fn start_streaming(mut self) -> Option<(Incoming, Outgoing)> {
        let stream = self.respond.send_response(response_head(), false).ok()?;
        Some((self.incoming, Outgoing { stream }))
    }
}

fn response_head() -> Response<()> {
    let mut head = Response::new(());
    head.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    head
}

/// Sends a trailers-only response. Errors are ignored, because the client may be gone.
fn reject(respond: &mut SendResponse<Bytes>, status: &Status) {
    let mut head = response_head();
    put_status(head.headers_mut(), status);
    let _ = respond.send_response(head, true);
}

fn put_status(headers: &mut HeaderMap, status: &Status) {
    headers.insert(STATUS_HEADER, HeaderValue::from(status.code as u16));
    if let Ok(text) = HeaderValue::from_bytes(&percent_encoded(&status.message)) {
        headers.insert(MESSAGE_HEADER, text);
    }
}

/// Percent-encodes a `grpc-message`: everything but printable ASCII, and `%` itself.
fn percent_encoded(text: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    for &byte in text.as_bytes() {
        match byte {
            b' '..=b'~' if byte != b'%' => out.push(byte),
            _ => out.extend_from_slice(format!("%{byte:02X}").as_bytes()),
        }
    }
    out
}

/// Serves a unary call.
pub async fn unary<Q, A, F>(mut call: Call, handle: impl FnOnce(Q) -> F)
where
    Q: Message + Default,
    A: Message,
    F: Future<Output = Result<A, Status>>,
{
    let result = match call.incoming.next().await {
        Ok(Some(request)) => handle(request).await,
        Ok(None) => Err(Status::TRUNCATED),
        Err(status) => Err(status),
    };
    match result {
        Err(status) => reject(&mut call.respond, &status),
        // The client may be gone.
        Ok(response) => drop(send(&mut call.respond, frame(&response))),
    }
}

fn send(respond: &mut SendResponse<Bytes>, message: Bytes) -> Result<(), h2::Error> {
    let mut stream = respond.send_response(response_head(), false)?;
    stream.send_data(message, false)?;
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(STATUS_HEADER, STATUS_OK);
    stream.send_trailers(trailers)
}

/// Encodes a message with its gRPC prefix.
pub fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + length);
    out.put_u8(0);
    out.put_u32(length as u32);
    message.encode_raw(&mut out);
    out.freeze()
}

/// The request messages of a call.
pub struct Incoming {
    stream: RecvStream,
    /// Received bytes that are not parsed yet.
    buffer: Bytes,
}

impl Incoming {
    pub fn new(stream: RecvStream) -> Incoming {
        Incoming { stream, buffer: Bytes::new() }
    }

    /// Returns the next message, or `None` once the client has closed its side.
    pub async fn next<Q: Message + Default>(&mut self) -> Result<Option<Q>, Status> {
        let Some(message) = self.next_bytes().await? else { return Ok(None) };
        // Keys and values share the receive buffer.
        let decoded = Q::decode(message);
        decoded.map(Some).map_err(undecodable)
    }

    async fn next_bytes(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = self.split_message()? {
                return Ok(Some(message));
            }
            match self.stream.data().await {
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(Status::TRUNCATED),
                Some(Err(error)) => return Err(Status { code: Code::Unavailable, message: error.to_string().into() }),
                Some(Ok(chunk)) => {
                    // This fails only if the stream has ended, which `data` also reports.
                    let _ = self.stream.flow_control().release_capacity(chunk.len());
                    self.append(chunk);
                }
            }
        }
    }

    fn append(&mut self, chunk: Bytes) {
        if self.buffer.is_empty() {
            self.buffer = chunk;
            return;
        }
        // After the first join the buffer is uniquely owned, so a message is not copied again for each chunk.
        let mut joined = BytesMut::from(std::mem::take(&mut self.buffer));
        joined.extend_from_slice(&chunk);
        self.buffer = joined.freeze();
    }

    fn split_message(&mut self) -> Result<Option<Bytes>, Status> {
        let Some((&prefix, _)) = self.buffer.split_first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let [compressed, length @ ..] = prefix;
        let length = u32::from_be_bytes(length) as usize;
        if compressed != 0 {
            return Err(Status::COMPRESSED);
        }
        const MAX_MESSAGE_BYTES: usize = MAX_REQUEST_BYTES + GRPC_OVERHEAD_BYTES;
        if length > MAX_MESSAGE_BYTES {
            let message = format!("grpc: received message larger than max ({length} vs. {MAX_MESSAGE_BYTES})");
            return Err(Status { code: Code::ResourceExhausted, message: message.into() });
        }
        if self.buffer.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        let message = self.buffer.split_to(PREFIX_BYTES + length).slice(PREFIX_BYTES..);
        Ok(Some(message))
    }
}

fn undecodable(error: DecodeError) -> Status {
    Status { code: Code::Internal, message: error.to_string().into() }
}

/// A streaming response.
pub struct Outgoing {
    stream: SendStream<Bytes>,
}

/// The client has disconnected.
#[derive(Debug)]
pub struct Disconnected;

impl Outgoing {
    /// Sends a frame as flow control allows.
    pub async fn send(&mut self, mut frame: Bytes) -> Result<(), Disconnected> {
        while !frame.is_empty() {
            self.stream.reserve_capacity(frame.len());
            let capacity = poll_fn(|context| self.stream.poll_capacity(context)).await;
            let capacity = capacity.and_then(Result::ok).ok_or(Disconnected)?;
            let part = frame.split_to(capacity.min(frame.len()));
            self.stream.send_data(part, false).map_err(|_| Disconnected)?;
        }
        Ok(())
    }

    /// Resolves when the client resets the stream.
    pub async fn closed(&mut self) {
        let _ = poll_fn(|context| self.stream.poll_reset(context)).await;
    }

    pub fn end(mut self, result: Result<(), Status>) {
        let mut trailers = HeaderMap::with_capacity(2);
        match result {
            Ok(()) => drop(trailers.insert(STATUS_HEADER, STATUS_OK)),
            Err(status) => put_status(&mut trailers, &status),
        }
        let _ = self.stream.send_trailers(trailers);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encodes_status_messages() {
        assert_eq!(percent_encoded("etcdserver: 100% ü\n"), b"etcdserver: 100%25 %C3%BC%0A");
    }
}
