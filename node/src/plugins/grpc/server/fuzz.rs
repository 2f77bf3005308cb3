//! Fuzzes the HTTP/2 framing with what a plugin may send.

use ::fuzz::Target;
use tokio::{io::join, runtime::Builder};

use super::*;

const METHODS: &[&str] = &["/v1.Test/Echo"];

#[test]
fn fuzzed_connections_get_whole_frames() {
    assert!(respond(&corpus()[0]).windows(5).any(|bytes| bytes == b"hello"), "the sample is a valid call");
    ::fuzz::run(&[Target { name: "plugin gRPC", corpus, read }]);
}

/// What follows the preface.
fn corpus() -> Vec<Vec<u8>> {
    let mut encoder = loona_hpack::Encoder::new();
    let mut block = || encoder.encode([(&b":authority"[..], &b"/run/a.sock"[..]), (b":path", METHODS[0].as_bytes())]);
    let frames = [
        frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 3]),
        frame(HEADERS, END_HEADERS, 1, &block()),
        frame(DATA, END_STREAM | PADDED, 1, &[&[1], &framed(b"xhello")[..], &[0]].concat()),
        frame(WINDOW_UPDATE, 0, 1, &[0, 0, 1, 0]),
        frame(PING, 0, 0, &[0; 8]),
        // A table size update, and `www.example.com` in Huffman code from RFC 7541, C.4.1.
        frame(HEADERS, PRIORITY, 3, b"\0\0\0\0\0\x3f\xe1\x1f\x01\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"),
        frame(CONTINUATION, END_HEADERS, 3, &block()),
        frame(DATA, END_STREAM, 3, &framed(b"")),
        frame(RST_STREAM, 0, 3, &[0; 4]),
    ];
    vec![frames.concat()]
}

fn read(input: &[u8]) {
    let output = respond(input);
    let mut rest = &output[..];
    while !rest.is_empty() {
        let length = rest.get_uint(3) as usize;
        assert!(length <= MAX_FRAME_BYTES, "a frame of {length} bytes");
        // The type, the flags and the stream ID precede the payload.
        rest.advance(6 + length);
    }
}

fn respond(input: &[u8]) -> Vec<u8> {
    let input = [PREFACE, input].concat();
    let mut output = Vec::new();
    let echo = |_: &'static str, message: Bytes| async move { Ok(message.to_vec()) };
    let connection = serve_connection(join(&input[..], &mut output), METHODS, echo);
    let result = Builder::new_current_thread().build().expect("a runtime").block_on(connection);
    result.expect_err("the connection ends with its input");
    output
}
