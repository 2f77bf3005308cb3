//! Fuzzes the scanner, and compares it with hyper. [`fuzz`] explains how to run it for longer.

mod http1;
mod http2;

use std::{convert::Infallible, mem};

use ::fuzz::{BoundedAllocator, Target};
use http::{Response, StatusCode, request::Parts};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use tokio::{io::AsyncReadExt, runtime::Builder};

use super::*;

#[global_allocator]
static ALLOCATOR: BoundedAllocator = BoundedAllocator;

/// An input up to this size is split at every byte. A longer one is split in fewer places, which take as long.
const FULLY_SPLIT_BYTES: usize = 256;

#[test]
fn fuzzed_connections_are_read_as_hyper_reads_them() {
    ::fuzz::run(&[
        Target { name: "HTTP/1 connections", corpus: http1::corpus, read: |input| block_on(http1::check(input)) },
        Target { name: "HTTP/2 frames", corpus: http2::frames, read: |input| block_on(http2::check_frames(input)) },
        Target { name: "HTTP/2 paths", corpus: http2::paths, read: |input| block_on(http2::check_paths(input)) },
    ]);
}

fn block_on(future: impl Future<Output = ()>) {
    Builder::new_current_thread().build().expect("a runtime").block_on(future);
}

/// A request as hyper delivered it.
#[derive(Debug, PartialEq)]
struct Received {
    method: http::Method,
    target: String,
    headers: http::HeaderMap,
    /// `None` if it was invalid or incomplete.
    body: Option<Bytes>,
}

/// The requests of one connection.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<Received>>>);

impl Recorder {
    async fn record(self, head: Parts, body: Incoming) -> Result<Response<Empty<Bytes>>, Infallible> {
        let index = {
            let mut requests = self.0.lock();
            let target = head.uri.to_string();
            requests.push(Received { method: head.method, target, headers: head.headers, body: None });
            requests.len() - 1
        };
        let body = body.collect().await.ok().map(|body| body.to_bytes());
        if let Some(request) = self.0.lock().get_mut(index) {
            request.body = body;
        }
        // A success would make a tunnel of a CONNECT request, which the ingress refuses.
        let mut response = Response::new(Empty::new());
        *response.status_mut() = StatusCode::NOT_FOUND;
        Ok(response)
    }

    fn take(&self) -> Vec<Received> {
        mem::take(&mut *self.0.lock())
    }
}

/// Delivers its input in reads of the given sizes, and then the rest.
struct SplitInput {
    rest: Bytes,
    read_sizes: VecDeque<usize>,
}

impl AsyncRead for SplitInput {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let size = self.read_sizes.pop_front().unwrap_or(usize::MAX).min(self.rest.len()).min(buffer.remaining());
        buffer.put_slice(&self.rest.split_to(size));
        Poll::Ready(Ok(()))
    }
}

/// Returns the input whole, in many small reads, and in two reads for each place to split it.
fn splits(input: &[u8]) -> impl Iterator<Item = SplitInput> {
    let input = Bytes::copy_from_slice(input);
    let step = input.len().div_ceil(FULLY_SPLIT_BYTES).max(1);
    let many_reads = vec![step; input.len().div_ceil(step)];
    let two_reads = (1..input.len()).step_by(step * step).map(|first| vec![first]);
    let all = [Vec::new(), many_reads].into_iter().chain(two_reads);
    all.map(move |sizes| SplitInput { rest: input.clone(), read_sizes: sizes.into() })
}

/// Returns the adapter's output, which must be the same for all splits.
async fn scanned(input: &[u8]) -> Vec<u8> {
    let mut first = None;
    for split in splits(input) {
        let size = split.read_sizes.front().copied();
        // A smaller buffer would split the input further.
        let mut output = Vec::with_capacity(input.len() + FULLY_SPLIT_BYTES);
        EscapingStream::new(split, Arc::default()).read_to_end(&mut output).await.expect("a read");
        assert!(*first.get_or_insert_with(|| output.clone()) == output, "another output after a read of {size:?}");
    }
    first.unwrap_or_default()
}

/// Escapes a target that is known to be one.
fn escaped(target: &[u8]) -> Vec<u8> {
    RawQueries::default().escape_target(target).unwrap_or_else(|| target.to_vec())
}
