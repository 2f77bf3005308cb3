//! Fuzzes the SPDY session of a port-forward client.

use ::fuzz::Target;
use bytes::BufMut;

use super::*;

/// The zlib header that names SPDY's dictionary.
const ZLIB_HEADER: &[u8] = b"\x78\xbb\xe3\xc6\xa7\xc2";

#[test]
fn fuzzed_sessions_do_not_depend_on_read_sizes() {
    let (events, _) = run(&corpus()[0], 1);
    assert_eq!(events[0], ClientEvent::Open(Connection { port: 80, data_stream: 3, error_stream: 1 }));
    ::fuzz::run(&[Target { name: "port-forward sessions", corpus, read }]);
}

fn corpus() -> Vec<Vec<u8>> {
    let mut session = BytesMut::new();
    let encoder = Encoder::default();
    open(&mut session, 1, "error");
    open(&mut session, 3, "data");
    encoder.data(&mut session, 3, b"hello", Fin::Last);
    encoder.ping(&mut session, 1);
    encoder.reset(&mut session, 3, ResetCode::ProtocolError);
    open(&mut session, 5, "data");
    encoder.go_away(&mut session, 0);
    vec![session.to_vec()]
}

/// Adds a SYN_STREAM frame. Its headers are in a stored deflate block, so that mutations reach their parser.
fn open(out: &mut BytesMut, stream: u32, kind: &str) {
    let mut headers = 3_u32.to_be_bytes().to_vec();
    for text in ["streamtype", kind, "port", "80", "requestid", "0"] {
        headers.put_u32(text.len() as u32);
        headers.put_slice(text.as_bytes());
    }
    // The stream ID is followed by the associated stream ID, the priority and the slot.
    let mut body = [&stream.to_be_bytes()[..], &[0; 6]].concat();
    if out.is_empty() {
        body.put_slice(ZLIB_HEADER);
    }
    body.put_u8(0);
    body.put_u16_le(headers.len() as u16);
    body.put_u16_le(!(headers.len() as u16));
    body.put_slice(&headers);
    out.put_slice(b"\x80\x03\x00\x01");
    out.put_u32(body.len() as u32);
    out.put_slice(&body);
}

fn read(input: &[u8]) {
    let whole = run(input, input.len().max(1));
    for read_size in [1, 7] {
        assert_eq!(run(input, read_size), whole, "in reads of {read_size}");
    }
}

/// Returns the events and the replies.
fn run(input: &[u8], read_size: usize) -> (Vec<ClientEvent>, BytesMut) {
    let mut session = Session::default();
    let mut events = Vec::new();
    let mut replies = BytesMut::new();
    let mut reads = input.chunks(read_size);
    loop {
        match session.next(&mut replies) {
            Decoded::Event(event) => events.push(event),
            Decoded::NeedMore if reads.len() > 0 => {
                session.decoder.input_buffer().extend_from_slice(reads.next().unwrap_or_default());
            }
            Decoded::NeedMore | Decoded::End => return (events, replies),
        }
    }
}
