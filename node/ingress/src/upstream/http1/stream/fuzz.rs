//! Fuzzes the corrections to what a backend sends and receives.

use ::fuzz::Target;
use http::{Request, Uri};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    runtime::Builder,
};

use super::*;
use crate::listener::request_target::{EscapingStream, RawQueries};

/// The pipes to the backend hold this many bytes, which splits reads and writes.
const CAPACITIES: [usize; 5] = [1, 2, 9, 10, 1 << 20];
/// Both corrections concern only the first line.
const MAX_INPUT_BYTES: usize = 512;

#[test]
fn fuzzed_messages_change_only_in_their_first_line() {
    ::fuzz::run(&[
        Target { name: "backend responses", corpus: responses, read: |input| block_on(read_response(input)) },
        Target { name: "restored queries", corpus: queries, read: |input| block_on(write_query(input)) },
    ]);
}

fn block_on(future: impl Future<Output = ()>) {
    Builder::new_current_thread().build().expect("a runtime").block_on(future);
}

fn responses() -> Vec<Vec<u8>> {
    ["HTTP/1.1   200 OK\r\nContent-Length: 3\r\n\r\n   ", "\nHTTP/1.0 204 \n\n", "\r\nHTTP/1.1  404"]
        .map(Vec::from)
        .into()
}

async fn read_response(input: &[u8]) {
    let input = &input[..input.len().min(MAX_INPUT_BYTES)];
    let empty_lines = input.iter().take_while(|byte| b"\r\n".contains(byte)).count();
    let (version, rest) = input.split_at(input.len().min(empty_lines + STATUS_CODE_OFFSET));
    let expected: Vec<u8> = version.iter().chain(rest.iter().skip_while(|byte| **byte == b' ')).copied().collect();
    let (request, ()) = Request::new(()).into_parts();
    for capacity in CAPACITIES {
        let (near, mut backend) = duplex(capacity);
        let mut stream = BackendStream::new(Box::new(near), Arc::new(Mutex::new(Exchange::new(&request))));
        // Reads wait for the first write.
        stream.write_all(b"G").await.expect("a write");
        let mut received = Vec::new();
        let respond = async move { backend.write_all(input).await };
        tokio::try_join!(respond, stream.read_to_end(&mut received)).expect("a response");
        assert_eq!(received, expected, "in reads of {capacity}");
    }
}

fn queries() -> Vec<Vec<u8>> {
    [&b"query=up{job=\"a\"}"[..], b"a=<%3C>&b=%\xe4", b"\xc3\xa4=`\"?"].map(Vec::from).into()
}

/// Passes a query from the listener to a backend, which must get it as the client sent it.
async fn write_query(input: &[u8]) {
    let is_valid = |byte: &u8| *byte > b' ' && !matches!(byte, b'#' | 0x7f);
    let query: Vec<u8> = input.iter().copied().filter(is_valid).take(MAX_INPUT_BYTES).collect();
    let sent = [b"GET /?", &query[..], b" HTTP/1.1\r\n\r\n"].concat();
    let queries = Arc::new(RawQueries::default());
    let mut escaped = String::new();
    EscapingStream::new(&sent[..], Arc::clone(&queries)).read_to_string(&mut escaped).await.expect("UTF-8");
    let mut request = Request::new(());
    *request.uri_mut() = escaped.split(' ').nth(1).and_then(|target| target.parse::<Uri>().ok()).expect("a target");
    queries.attach(&mut request);
    let (request, ()) = request.into_parts();
    for capacity in CAPACITIES {
        let (near, mut backend) = duplex(capacity);
        let mut stream = BackendStream::new(Box::new(near), Arc::new(Mutex::new(Exchange::new(&request))));
        let mut received = Vec::new();
        let head = escaped.as_bytes();
        let send = async move { stream.write_all(head).await };
        tokio::try_join!(send, backend.read_to_end(&mut received)).expect("a request");
        assert_eq!(received, sent, "in writes of {capacity}");
    }
}
