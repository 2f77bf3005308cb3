//! Checks that the scanner changes nothing in an HTTP/2 connection but the paths that hyper would reject.

use std::iter;

use hyper::{server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncWriteExt, duplex},
    task::yield_now,
};

use super::*;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
// Frame types.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;
// Frame flags.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const PRIORITY: u8 = 32;
// The bits of a request's style, which also has `PADDED` and `PRIORITY`.
const HUFFMAN: u8 = 1;
const LITERAL_NAME: u8 = 2;
const INDEXED: u8 = 4;
const CONTINUED: u8 = 16;

/// These two keep a connection within hyper's limits for headers, and within its first flow control window.
const MAX_REQUESTS: usize = 4;
const MAX_LINE_BYTES: usize = 1000;
/// Enough turns of the scheduler for hyper to deliver all that it has been sent.
const SCHEDULER_TURNS: usize = 32;

/// Each line is a request: a byte for its style, and its path. The line is also its body and the value of a header.
pub fn paths() -> Vec<Vec<u8>> {
    let long = format!("%{}?\"", "<a".repeat(30));
    ["@<?a=\"b\"\nA`\u{e4}", "*a?<\n;>", "Ua\nU?\"", &long].map(Vec::from).into()
}

/// Checks that hyper gets each request with its path escaped, however the client encodes it.
pub async fn check_paths(input: &[u8]) {
    let is_path = |line: &&[u8]| {
        line.split_first().is_some_and(|(_, path)| path.iter().all(|byte| *byte > b' ' && !b"#\x7f".contains(byte)))
    };
    let lines = input.split(|byte| *byte == b'\n').map(|line| &line[..line.len().min(MAX_LINE_BYTES)]);
    let lines: Vec<&[u8]> = lines.filter(is_path).take(MAX_REQUESTS).collect();
    let received = serve(&scanned(&[PREFACE, &encode(&lines)].concat()).await).await;
    assert_eq!(received.len(), lines.len(), "{received:?}");
    for line in lines {
        let target = [b"http://a", &escaped(&path_of(line))[..]].concat();
        let is_match = |request: &Received| {
            request.target.as_bytes() == target
                && request.headers["a"].as_bytes() == path_of(line)
                && request.body.as_deref() == Some(line)
        };
        assert!(received.iter().any(is_match), "{} is not in {received:?}", line.escape_ascii());
    }
}

/// What follows the preface.
pub fn frames() -> Vec<Vec<u8>> {
    let sessions: [&[&[u8]]; 4] = [&[b"@<?\"", b"A`"], &[b"*a?<"], &[b";>"], &[b"Ua", b"@b"]];
    sessions.map(encode).into()
}

/// Checks that frames keep their boundaries, and that requests which need no escapes are not affected.
pub async fn check_frames(input: &[u8]) {
    let sent = [PREFACE, input].concat();
    let output = scanned(&sent).await;
    let before = split_frames(input);
    let after = split_frames(output.strip_prefix(PREFACE).expect("the preface"));
    assert_eq!(before.len(), after.len(), "the number of frames");
    let mut header_frames = 0;
    for (before, after) in iter::zip(before, after) {
        // The type, flags and stream ID follow the three bytes of the length.
        let [head, new_head] = [before, after].map(|frame| &frame[3..FRAME_HEAD_BYTES]);
        let is_headers = head[0] == HEADERS;
        assert!(head == new_head && (is_headers || before == after), "{} changed", before.escape_ascii());
        header_frames += usize::from(is_headers);
    }
    let unscanned = serve(&sent).await;
    if unscanned.len() == header_frames {
        assert_eq!(serve(&output).await, unscanned);
    }
}

/// Returns the complete frames.
fn split_frames(mut bytes: &[u8]) -> Vec<&[u8]> {
    let next = || {
        let &[high, middle, low] = bytes.first_chunk()?;
        bytes.split_off(..FRAME_HEAD_BYTES + u32::from_be_bytes([0, high, middle, low]) as usize)
    };
    iter::from_fn(next).collect()
}

/// Returns the requests that hyper reads. The connection stays open, because its end would discard them.
async fn serve(input: &[u8]) -> Vec<Received> {
    let (mut client, server) = duplex(1 << 24);
    client.write_all(input).await.expect("a write");
    let recorder = Recorder::default();
    let service = service_fn(|request: Request<Incoming>| {
        let (head, body) = request.into_parts();
        recorder.clone().record(head, body)
    });
    let connection = http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(server), service);
    let turns = async {
        for _ in 0..SCHEDULER_TURNS {
            yield_now().await;
        }
    };
    let connection = async {
        let _ = connection.await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = connection => {}
        () = turns => {}
    }
    recorder.take()
}

fn path_of(line: &[u8]) -> Vec<u8> {
    [b"/", &line[1..]].concat()
}

fn encode(lines: &[&[u8]]) -> Vec<u8> {
    let requests = lines.iter().zip((1..).step_by(2)).flat_map(|(line, stream)| encode_request(line, stream));
    frame(SETTINGS, 0, 0, &[]).into_iter().chain(requests).collect()
}

/// <https://www.rfc-editor.org/rfc/rfc7541#section-6>
fn encode_request(line: &[u8], stream: u32) -> Vec<u8> {
    let style = line[0];
    let has = |bit: u8| style & bit != 0;
    let string = |text: &[u8]| encode_string(text, has(HUFFMAN));
    let indexing = if has(INDEXED) { 0x40 } else { 0 };
    // Entry 4 of the static table has the name `:path`.
    let name = if has(LITERAL_NAME) { [vec![indexing], string(b":path")].concat() } else { vec![indexing | 4] };
    // `:method: POST`, `:scheme: http` and `:authority: a`.
    let mut block = [b"\x83\x86\x41\x01a", &name[..], &string(&path_of(line))].concat();
    let header = [vec![0], string(b"a"), string(&path_of(line))].concat();
    let mut flags = style & (PADDED | PRIORITY);
    let mut continuation = Vec::new();
    if has(CONTINUED) {
        continuation = frame(CONTINUATION, END_HEADERS, stream, &header);
    } else {
        flags |= END_HEADERS;
        block.extend(header);
    }
    if has(PRIORITY) {
        block = [&[0; 5], &block[..]].concat();
    }
    if has(PADDED) {
        block = [&[2], &block[..], &[0; 2]].concat();
    }
    [frame(HEADERS, flags, stream, &block), continuation, frame(DATA, END_STREAM, stream, line)].concat()
}

fn encode_string(text: &[u8], is_huffman: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    if is_huffman {
        httlib_huffman::encode(text, &mut bytes).expect("any byte has a code");
    } else {
        bytes.extend(text);
    }
    let mut length = match bytes.len().checked_sub(0x7f) {
        None => vec![bytes.len() as u8],
        Some(rest @ ..0x80) => vec![0x7f, rest as u8],
        Some(rest) => vec![0x7f, rest as u8 | 0x80, (rest >> 7) as u8],
    };
    length[0] |= u8::from(is_huffman) << 7;
    [length, bytes].concat()
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}
