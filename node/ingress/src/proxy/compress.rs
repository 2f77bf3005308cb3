//! Compresses responses for Traefik's `compress` Middleware.

use std::{
    collections::VecDeque,
    io::{self, Write},
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header, request::Parts};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use ingress_config::compress::{Compress, Encoding};
use tokio::time::timeout;

use crate::{
    access::slots::{Slot, Slots},
    upstream::body::{BodyError, ResponseBody},
};

/// An encoder takes up to about 1 MiB. Further responses are sent as they are.
pub const MAX_ENCODERS: usize = 256;
pub const ENCODER_RESERVE_SHARE: usize = 8;
/// How much of a body of unknown length is awaited, and for how long, to see whether it reaches the minimum size.
const MAX_READ_AHEAD_BYTES: u64 = 64 << 10;
const READ_AHEAD_TIMEOUT: Duration = Duration::from_millis(100);
/// Encoders run on the threads that serve all other requests, so these levels favor speed.
const GZIP_LEVEL: u32 = 4;
const ZSTD_LEVEL: i32 = 1;
/// A window of 128 KiB.
const ZSTD_WINDOW_LOG: u32 = 17;

/// What the Middleware and the request say about the response.
pub struct Compression {
    settings: Arc<Compress>,
    namespace: String,
    /// `None` if the client accepts no encoding of the Middleware.
    encoding: Option<Encoding>,
}

enum Encoder {
    Gzip(GzEncoder<Vec<u8>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

/// Holds at most the frames that were read ahead, and the output for one frame.
struct EncodedBody {
    source: ResponseBody,
    /// These come before the rest of `source`.
    read_ahead: VecDeque<Result<Frame<Bytes>, BodyError>>,
    has_source_ended: bool,
    /// `None` if the frames pass as they are.
    encoder: Option<(Encoder, Slot<String>)>,
    /// Whether the encoder has input that the client cannot decode yet.
    needs_flush: bool,
}

impl Compression {
    pub fn new(settings: &Arc<Compress>, namespace: &str, request: &Parts) -> Compression {
        let accepted = request.headers.contains_key(header::ACCEPT_ENCODING);
        let accepted = accepted.then(|| list_items(&request.headers, header::ACCEPT_ENCODING));
        let encoding = settings.encoding_for(accepted).filter(|_| request.method != Method::HEAD);
        Compression { settings: Arc::clone(settings), namespace: namespace.to_owned(), encoding }
    }

    pub async fn apply(&self, slots: &Arc<Slots<String>>, response: Response<ResponseBody>) -> Response<ResponseBody> {
        let (mut head, source) = response.into_parts();
        let varies = list_items(&head.headers, header::VARY).any(|it| it.eq_ignore_ascii_case("accept-encoding"));
        if !varies {
            head.headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
        }
        let length = source.size_hint().exact();
        let is_small = length.is_some_and(|length| length < self.settings.min_bytes);
        let Some(encoding) = self.encoding.filter(|_| !is_small && self.allows(head.status, &head.headers)) else {
            return Response::from_parts(head, source);
        };
        let endpoint = source.endpoint;
        let mut body = EncodedBody::new(source);
        if length.is_none() {
            let wanted = self.settings.min_bytes.min(MAX_READ_AHEAD_BYTES);
            // A stream that pauses may still become long.
            let _ = timeout(READ_AHEAD_TIMEOUT, body.read_ahead(wanted)).await;
        }
        if !body.has_source_ended {
            let slot = slots.acquire(Some(self.namespace.as_str()));
            body.encoder = slot.and_then(|slot| Some((Encoder::new(encoding).ok()?, slot)));
        }
        if body.encoder.is_some() {
            head.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(encoding.name()));
            head.headers.remove(header::CONTENT_LENGTH);
            head.headers.remove(header::ACCEPT_RANGES);
        }
        let mut body = ResponseBody::boxed(body.boxed_unsync());
        body.endpoint = endpoint;
        Response::from_parts(head, body)
    }

    fn allows(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        let has_body = !status.is_informational() && !matches!(status.as_u16(), 204 | 205 | 304);
        let is_range = status == StatusCode::PARTIAL_CONTENT || headers.contains_key(header::CONTENT_RANGE);
        let content_type = headers.get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok()).unwrap_or_default();
        has_body
            && !is_range
            && !headers.contains_key(header::CONTENT_ENCODING)
            && !list_items(headers, header::CACHE_CONTROL).any(|it| it.eq_ignore_ascii_case("no-transform"))
            && self.settings.covers(content_type)
    }
}

fn list_items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

impl Encoder {
    fn new(encoding: Encoding) -> io::Result<Encoder> {
        match encoding {
            Encoding::Gzip => Ok(Encoder::Gzip(GzEncoder::new(Vec::new(), flate2::Compression::new(GZIP_LEVEL)))),
            Encoding::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), ZSTD_LEVEL)?;
                encoder.window_log(ZSTD_WINDOW_LOG)?;
                Ok(Encoder::Zstd(encoder))
            }
        }
    }

    /// Returns the output that is ready, which may be empty.
    fn write(&mut self, data: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Encoder::Gzip(encoder) => encoder.write_all(data).map(|()| mem::take(encoder.get_mut())),
            Encoder::Zstd(encoder) => encoder.write_all(data).map(|()| mem::take(encoder.get_mut())),
        }
    }

    fn flush(&mut self) -> io::Result<Vec<u8>> {
        match self {
            Encoder::Gzip(encoder) => encoder.flush().map(|()| mem::take(encoder.get_mut())),
            Encoder::Zstd(encoder) => encoder.flush().map(|()| mem::take(encoder.get_mut())),
        }
    }

    fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Encoder::Gzip(encoder) => encoder.finish(),
            Encoder::Zstd(encoder) => encoder.finish(),
        }
    }
}

impl EncodedBody {
    fn new(source: ResponseBody) -> EncodedBody {
        EncodedBody { source, read_ahead: VecDeque::new(), has_source_ended: false, encoder: None, needs_flush: false }
    }

    /// Reads until there are this many bytes, or the source ends. It can be cancelled.
    async fn read_ahead(&mut self, wanted: u64) {
        let mut bytes = 0;
        while bytes < wanted && !self.has_source_ended {
            let frame = self.source.frame().await;
            match frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
                Some(data) if data.is_empty() => continue,
                Some(data) => bytes += data.len() as u64,
                None => self.has_source_ended = true,
            }
            self.read_ahead.extend(frame);
        }
    }

    fn poll_source(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if !self.read_ahead.is_empty() || self.has_source_ended {
            return Poll::Ready(self.read_ahead.pop_front());
        }
        Pin::new(&mut self.source).poll_frame(context)
    }
}

impl Body for EncodedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        loop {
            let polled = this.poll_source(context);
            let Some((encoder, _)) = &mut this.encoder else { return polled };
            let output = match polled {
                // The client gets what the backend has sent so far, so that a stream does not stall.
                Poll::Pending if mem::take(&mut this.needs_flush) => encoder.flush(),
                // Without the encoding's last bytes, the client sees that the body is incomplete.
                Poll::Pending | Poll::Ready(Some(Err(_))) => return polled,
                Poll::Ready(Some(Ok(frame))) if frame.is_data() => {
                    this.needs_flush = true;
                    encoder.write(&frame.into_data().unwrap_or_default())
                }
                Poll::Ready(trailers) => {
                    this.read_ahead.extend(trailers);
                    this.has_source_ended = true;
                    this.encoder.take().map_or(Ok(Vec::new()), |(encoder, _)| encoder.finish())
                }
            };
            if !output.as_ref().is_ok_and(Vec::is_empty) {
                return Poll::Ready(Some(output.map(|data| Frame::data(data.into())).map_err(BodyError::Compression)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt, stream};
    use http::Request;
    use http_body_util::StreamBody;
    use serde_json::json;

    use super::*;

    fn compression(accepted: &str) -> Compression {
        let settings = Arc::new(Compress::parse(&json!({"minResponseBodyBytes": 10})).expect("settings"));
        let request = Request::get("/").header(header::ACCEPT_ENCODING, accepted).body(()).expect("a request");
        Compression::new(&settings, "n", &request.into_parts().0)
    }

    /// A body of unknown length. An endless one pauses after its frames.
    fn streamed(frames: Vec<Frame<Bytes>>, is_endless: bool) -> Response<ResponseBody> {
        let frames = stream::iter(frames).chain(stream::pending().take(is_endless.into())).map(Ok);
        Response::new(ResponseBody::boxed(StreamBody::new(frames).boxed_unsync()))
    }

    /// Decodes as much as it can.
    fn decode(encoding: &str, data: &[u8]) -> Vec<u8> {
        let mut plain = Vec::new();
        let _ = match encoding {
            "gzip" => io::copy(&mut flate2::read::GzDecoder::new(data), &mut plain).map(drop),
            _ => zstd::stream::copy_decode(data, &mut plain),
        };
        plain
    }

    #[tokio::test]
    async fn compresses_only_whole_plain_bodies() {
        for (status, (name, value), length, capacity, is_compressed) in [
            (200, ("content-type", "text/html"), 10, 1, true),
            (404, ("vary", "Cookie, accept-encoding"), 10, 1, true),
            (200, ("content-type", "text/html"), 9, 1, false),
            (200, ("content-type", "text/html"), 10, 0, false),
            (200, ("content-type", "text/event-stream"), 10, 1, false),
            (200, ("content-encoding", "br"), 10, 1, false),
            (200, ("cache-control", "public, no-transform"), 10, 1, false),
            (206, ("content-range", "bytes 0-9/20"), 10, 1, false),
        ] {
            let response = Response::builder().status(status).header(name, value).header("content-length", length);
            let response = response.body(ResponseBody::buffered(vec![b'a'; length].into())).expect("a response");
            let response = compression("gzip").apply(&Slots::new(capacity, 1), response).await;
            let headers = response.headers();
            let is_gzip = headers.get(header::CONTENT_ENCODING).is_some_and(|it| it == "gzip");
            assert_eq!([is_gzip, !headers.contains_key(header::CONTENT_LENGTH)], [is_compressed; 2], "{value}");
            assert_eq!(headers.get_all(header::VARY).iter().count(), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn streams_keep_their_data_and_trailers() {
        let slots = Slots::new(1, 1);
        let data = |text: &'static str| Frame::data(Bytes::from(text));
        for encoding in ["gzip", "zstd"] {
            let frames = vec![data("first "), data("second "), data("third"), Frame::trailers(HeaderMap::new())];
            let response = compression(encoding).apply(&slots, streamed(frames, false)).await;
            let body = response.into_body().collect().await.expect("a body");
            assert!(body.trailers().is_some());
            assert_eq!(decode(encoding, &body.to_bytes()), b"first second third");

            let mut body = compression(encoding).apply(&slots, streamed(vec![data("tick")], true)).await.into_body();
            let mut received = Vec::new();
            while let Ok(Some(Ok(frame))) = timeout(Duration::from_secs(1), body.frame()).await {
                received.extend(frame.into_data().expect("data"));
            }
            assert_eq!(decode(encoding, &received), b"tick", "{encoding}");
        }
        let short = compression("gzip").apply(&slots, streamed(vec![data("a"), data("b")], false)).await;
        assert!(!short.headers().contains_key(header::CONTENT_ENCODING));
        assert_eq!(short.into_body().collect().await.expect("a body").to_bytes(), "ab");
    }
}
