//! Accepts request targets such as `/?query=up{job="a"}`, which common proxies pass on but `http::Uri` rejects.
//!
//! A stream adapter percent-encodes the offending bytes before hyper reads them. It never changes white space, control
//! characters or a body, so hyper alone still decides where a request ends and whether it is valid.

mod scanner;

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use http::Request;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::scanner::{Scanner, Step};
use crate::upstream::pool::READ_AHEAD_BYTES;

/// Per connection. Further queries reach the backend percent-encoded.
const MAX_RAW_QUERIES: usize = 128;

/// A request extension with the query as the client sent it.
#[derive(Clone)]
pub struct RawQuery {
    raw: Vec<u8>,
    escaped: Vec<u8>,
}

/// The escaped queries of a connection whose requests hyper has yet to deliver.
#[derive(Default)]
pub struct RawQueries(Mutex<VecDeque<RawQuery>>);

pub struct EscapingStream<S> {
    stream: S,
    scanner: Scanner,
    queries: Arc<RawQueries>,
    /// An incomplete line or frame. The scanner bounds its length.
    unscanned: Vec<u8>,
    scanned: Bytes,
}

impl RawQuery {
    /// Undoes the escaping at the end of `text`.
    pub fn restore(&self, text: &str) -> Option<Vec<u8>> {
        Some([text.as_bytes().strip_suffix(&self.escaped[..])?, &self.raw].concat())
    }
}

impl RawQueries {
    pub fn attach<B>(&self, request: &mut Request<B>) {
        let Some(query) = request.uri().query() else { return };
        let mut queries = self.0.lock();
        let position = queries.iter().position(|known| known.escaped == query.as_bytes());
        if let Some(raw) = position.and_then(|position| queries.remove(position)) {
            request.extensions_mut().insert(raw);
        }
    }

    /// Escapes a request target, and remembers its query. Returns `None` if it needs no escapes.
    fn escape_target(&self, target: &[u8]) -> Option<Vec<u8>> {
        if !target.iter().any(|byte| matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..)) {
            return None;
        }
        let (path, query) = target.split_at(memchr::memchr(b'?', target).map_or(target.len(), |mark| mark + 1));
        let (escaped, mut queries) = (escape(query, b"\"<>"), self.0.lock());
        let new = [&escape(path, b"<>`")[..], &escaped].concat();
        let bytes = escaped.len() + queries.iter().map(|known| known.escaped.len()).sum::<usize>();
        if escaped != query && queries.len() < MAX_RAW_QUERIES && bytes <= READ_AHEAD_BYTES {
            queries.push_back(RawQuery { raw: query.to_vec(), escaped });
        }
        (new != target).then_some(new)
    }
}

/// Percent-encodes these bytes, and invalid UTF-8.
fn escape(text: &[u8], rejected: &[u8]) -> Vec<u8> {
    let (mut escaped, is_utf8) = (Vec::new(), str::from_utf8(text).is_ok());
    for byte in text {
        match rejected.contains(byte) || !is_utf8 && !byte.is_ascii() {
            true => escaped.extend(percent_encoding::percent_encode_byte(*byte).bytes()),
            false => escaped.push(*byte),
        }
    }
    escaped
}

impl<S> EscapingStream<S> {
    pub fn new(stream: S, queries: Arc<RawQueries>) -> EscapingStream<S> {
        EscapingStream { stream, scanner: Scanner::default(), queries, unscanned: Vec::new(), scanned: Bytes::new() }
    }

    /// Returns how many leading bytes stay as they are, usually all. The rest goes to `scanned` and `unscanned`.
    fn scan(&mut self, mut input: &[u8]) -> usize {
        let (mut unchanged, mut output) = (0, Vec::new());
        while !input.is_empty()
            && let Some(Step { length, replacement }) = self.scanner.step(input, &self.queries)
        {
            match replacement {
                Some(replacement) => output.extend(replacement),
                None if output.is_empty() => unchanged += length,
                None => output.extend(&input[..length]),
            }
            input = &input[length..];
        }
        (self.scanned, self.unscanned) = (output.into(), input.to_vec());
        unchanged
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for EscapingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        while self.scanned.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
            let new = &buffer.filled()[start..];
            if new.is_empty() {
                return Poll::Ready(Ok(()));
            }
            if self.unscanned.is_empty() {
                let unchanged = self.scan(new);
                buffer.set_filled(start + unchanged);
                if unchanged > 0 {
                    return Poll::Ready(Ok(()));
                }
            } else {
                let input = [&self.unscanned[..], new].concat();
                let unchanged = self.scan(&input);
                self.scanned = [&input[..unchanged], &self.scanned].concat().into();
                buffer.set_filled(start);
            }
        }
        let length = self.scanned.len().min(buffer.remaining());
        buffer.put_slice(&self.scanned[..length]);
        self.scanned.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for EscapingStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    /// Checks the output for every way to deliver the input in two reads.
    async fn check(input: &[u8], expected: &[u8]) {
        for split in 0..input.len() {
            let (stream, mut output) = (AsyncReadExt::chain(&input[..split], &input[split..]), Vec::new());
            EscapingStream::new(stream, Arc::default()).read_to_end(&mut output).await.expect("a read");
            assert_eq!(output.escape_ascii().to_string(), expected.escape_ascii().to_string(), "split at {split}");
        }
    }

    #[tokio::test]
    async fn escapes_http1_targets_and_nothing_else() {
        // `@` marks a `<` that is escaped, and `|` stands for CRLF.
        for text in [
            "GET /@?@ HTTP/1.1|A: <|||GET /@ HTTP/1.1\n\nGET /@ HTTP/1.1||",
            "PUT / HTTP/1.1|Content-LENGTH: 19||GET /< HTTP/1.1||GET /@ HTTP/1.1||",
            "PUT / HTTP/1.1|Transfer-Encoding: chunked|Content-Length: 4||13|GET /< HTTP/1.1|||0||",
            "PUT / HTTP/1.1|Content-Length: 1|Content-Length: 1||<GET /@ HTTP/1.1||",
            "PUT / HTTP/1.1|Content-Length: 1|Content-Length: 0||GET /< HTTP/1.1||",
            "GET /@ HTTP/1.1|Upgrade: a||GET /< HTTP/1.1||no line",
        ] {
            let [input, expected] = ["<", "%3C"].map(|new| text.replace('|', "\r\n").replace('@', new));
            check(input.as_bytes(), expected.as_bytes()).await;
        }
        check(b"GET /?\xe4 HTTP/1.1\n\n", b"GET /?%E4 HTTP/1.1\n\n").await;
    }

    #[tokio::test]
    async fn stops_at_a_long_line_even_if_one_read_has_all_of_it() {
        let input = format!("GET /<{} HTTP/1.1\r\n\r\n", "a".repeat(READ_AHEAD_BYTES));
        let mut output = Vec::with_capacity(2 * input.len());
        EscapingStream::new(input.as_bytes(), Arc::default()).read_buf(&mut output).await.expect("a read");
        assert!(output == input.as_bytes());
    }

    #[tokio::test]
    async fn escapes_http2_paths_and_nothing_else() {
        let connection = |path: &[u8]| {
            let block = [b"\x82\x41\x01<\x04", path, b"\x00\x01a\x01<"].concat();
            let (data, headers) = (b"\0\0\x03\0\0\0\0\0\x01\x04\x01<", [0, 0, block.len() as u8, 1, 4, 0, 0, 0, 3]);
            [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], data, &headers, &block, data].concat()
        };
        // The second is Huffman-coded.
        for path in [&b"\x02/<"[..], b"\x83\x63\xff\xe7"] {
            check(&connection(path), &connection(b"\x04/%3C")).await;
        }
    }
}
