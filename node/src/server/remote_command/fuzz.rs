//! Fuzzes the stream decoders with untrusted input. [`fuzz`] mutates valid samples and explains how to run longer.

use ::fuzz::{BoundedAllocator, Target};
use tokio::{
    io::{join, sink},
    runtime::Builder,
};

use super::*;
use crate::server::spdy::{KUBECTL_FRAMES, decode_hex};

#[global_allocator]
static BOUNDED: BoundedAllocator = BoundedAllocator;

const TARGETS: &[Target] = &[
    Target { name: "SPDY", corpus: frames, read: read_frames },
    Target { name: "WebSocket messages", corpus: messages, read: read_message },
];

#[test]
fn decoders_survive_fuzzed_input() {
    ::fuzz::run(TARGETS);
}

/// What kubectl sends, whole and frame by frame.
fn frames() -> Vec<Vec<u8>> {
    let session = KUBECTL_FRAMES.concat();
    [&*session].into_iter().chain(KUBECTL_FRAMES.iter().copied()).map(decode_hex).collect()
}

fn read_frames(data: &[u8]) {
    let mut streams = Streams::new(join(io::Cursor::new(data.to_vec()), sink()));
    let runtime = Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(async {
        let channels = [Channel::Stdin, Channel::Stdout, Channel::Stderr, Channel::Error];
        if streams.accept_streams(&channels).await.is_ok() {
            while streams.receive().await.is_ok() {}
        }
    });
}

fn messages() -> Vec<Vec<u8>> {
    let plain = [&b"\0ab"[..], b"\x04{\"Width\":80,\"Height\":24}\n", b"\xff\0"];
    plain.into_iter().chain([&b"0YWI="[..], b"4eyJXaWR0aCI6ODAsIkhlaWdodCI6MjR9"]).map(<[u8]>::to_vec).collect()
}

fn read_message(data: &[u8]) {
    let data = Bytes::copy_from_slice(data);
    for encoding in [MessageEncoding::Plain, MessageEncoding::Base64] {
        decode_message(encoding, &data);
    }
}
