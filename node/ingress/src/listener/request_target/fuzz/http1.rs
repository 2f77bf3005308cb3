//! Compares the scanner with a reference in which hyper itself says where each request begins.

use std::sync::atomic::{AtomicBool, Ordering};

use http::header::{TRANSFER_ENCODING, UPGRADE};
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode;
use tokio::io::{join, sink};

use super::*;

pub fn corpus() -> Vec<Vec<u8>> {
    // `|` stands for CRLF. The bodies and headers look like requests.
    let samples = [
        "GET /<?a=\"b\" HTTP/1.1|A: <|||GET /`\u{e4} HTTP/1.1\n\nGET http://a/>?> HTTP/1.0||",
        "PUT /< HTTP/1.1|Content-Length: 19||GET /< HTTP/1.1||GET /?< HTTP/1.1||",
        "PUT / HTTP/1.1|content-length:\t2 |CONTENT-LENGTH: 02|Expect: 100-continue||\n<GET /< HTTP/1.1||",
        "PUT /< HTTP/1.1|Transfer-Encoding: chunked||13|GET /< HTTP/1.1|||0||GET / HTTP/1.1||",
        "CONNECT a:1 HTTP/1.1||GET /< HTTP/1.1|Upgrade: a||GET /< HTTP/1.1||",
    ];
    samples.map(|sample| sample.replace('|', "\r\n").into_bytes()).into()
}

pub async fn check(input: &[u8]) {
    // Whether hyper accepts a head near its size limit depends on the size of its reads.
    if scanned(input).await.len() >= READ_AHEAD_BYTES {
        return;
    }
    let expected = expected_requests(input).await;
    for split in splits(input) {
        let size = split.read_sizes.front().copied();
        let queries = Arc::new(RawQueries::default());
        let stream = Box::new(EscapingStream::new(split, Arc::clone(&queries)));
        assert_eq!(serve(stream, queries, &AtomicBool::default()).await, expected, "after a read of {size:?}");
    }
}

#[tokio::test]
async fn reference_escapes_targets_but_not_bodies() {
    let requests = expected_requests(&corpus()[1]).await;
    let found: Vec<_> = requests.iter().map(|request| (request.target.as_str(), request.body.as_deref())).collect();
    assert_eq!(found, [("/%3C", Some(&b"GET /< HTTP/1.1\r\n\r\n"[..])), ("/?%3C", Some(&b""[..]))]);
}

async fn expected_requests(input: &[u8]) -> Vec<Received> {
    let is_at_request = Arc::new(AtomicBool::new(true));
    let reference = Reference { rest: input.iter().copied().collect(), is_at_request: Arc::clone(&is_at_request) };
    serve(Box::new(reference), Arc::default(), &is_at_request).await
}

/// Gives hyper one byte at a time, so that it reads nothing beyond a request. Escapes the line that it reads next.
struct Reference {
    rest: VecDeque<u8>,
    is_at_request: Arc<AtomicBool>,
}

impl AsyncRead for Reference {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Some(&next) = self.rest.front() else { return Poll::Ready(Ok(())) };
        if !b"\r\n".contains(&next) && self.is_at_request.swap(false, Ordering::Relaxed) {
            self.escape_next_target();
        }
        buffer.put_slice(self.rest.pop_front().as_slice());
        Poll::Ready(Ok(()))
    }
}

impl Reference {
    fn escape_next_target(&mut self) {
        let mut words = self.rest.make_contiguous().splitn(3, |byte| *byte == b' ');
        if let (Some(method), Some(target), Some(rest)) = (words.next(), words.next(), words.next())
            && is_usual(method)
        {
            self.rest = [method, &escaped(target), rest].join(&b' ').into();
        }
    }
}

/// The scanner stops at other methods, so that a TLS client on a plain port gets its error at once.
fn is_usual(method: &[u8]) -> bool {
    method.first().is_some_and(u8::is_ascii_uppercase)
}

/// Returns the requests that hyper reads. Sets `is_at_request` after each one that the scanner must follow.
async fn serve(
    input: Box<dyn AsyncRead + Unpin>,
    queries: Arc<RawQueries>,
    is_at_request: &AtomicBool,
) -> Vec<Received> {
    let recorder = Recorder::default();
    let has_stopped = &AtomicBool::default();
    let service = service_fn(|mut request: Request<Incoming>| {
        queries.attach(&mut request);
        let (head, body) = request.into_parts();
        if let Some(RawQuery { raw, .. }) = head.extensions.get() {
            let query = head.uri.query().unwrap_or_default().as_bytes();
            assert!(percent_decode(raw).eq(percent_decode(query)), "the query of another request is restored");
        }
        let has_other_framing = head.headers.contains_key(TRANSFER_ENCODING) || head.headers.contains_key(UPGRADE);
        has_stopped.fetch_or(has_other_framing || !is_usual(head.method.as_str().as_bytes()), Ordering::Relaxed);
        let recorded = recorder.clone().record(head, body);
        async move {
            let response = recorded.await;
            is_at_request.store(!has_stopped.load(Ordering::Relaxed), Ordering::Relaxed);
            response
        }
    });
    // Without `half_close`, hyper would read ahead to notice that the client has left.
    let _ = http1::Builder::new().half_close(true).serve_connection(TokioIo::new(join(input, sink())), service).await;
    recorder.take()
}
