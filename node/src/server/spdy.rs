//! Server-side SPDY/3.1 framing, for clients that open every stream.
//! <https://www.chromium.org/spdy/spdy-protocol/spdy-protocol-draft3-1/>
//!
//! - [`Decoder`]: parses client frames
//! - [`Encoder`]: writes server frames
//! - [`headers`]: header blocks, compressed across the connection
//!
//! Invariant: WINDOW_UPDATE is neither awaited nor sent. All known clients share one library that treats it as an
//! error, so TCP provides the backpressure.

mod headers;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use self::headers::Inflater;

/// The frame size limit. Clients send about 32 KiB per frame; the format allows 16 MiB.
const MAX_FRAME_BYTES: usize = 1 << 20;
const HEADER_BYTES: usize = 8;

const CONTROL_BIT: u8 = 0x80;
const VERSION: u8 = 3;
const FLAG_FIN: u8 = 1;

const SYN_STREAM: u8 = 1;
const SYN_REPLY: u8 = 2;
const RST_STREAM: u8 = 3;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const HEADERS: u8 = 8;

/// A SPDY protocol violation.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct Malformed(pub(super) &'static str);

/// Whether a sender is done with a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fin {
    More,
    Last,
}

/// A client frame. `Open` is SYN_STREAM. SETTINGS, WINDOW_UPDATE and HEADERS frames are skipped.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame {
    Open { stream: u32, headers: Vec<(String, String)> },
    Data { stream: u32, data: Bytes, fin: Fin },
    Reset { stream: u32 },
    Ping { id: u32 },
    GoAway,
}

/// The RST_STREAM status code.
#[derive(Clone, Copy, Debug)]
pub(super) enum ResetCode {
    ProtocolError = 1,
    RefusedStream = 3,
}

#[derive(Default)]
pub(super) struct Decoder {
    received: BytesMut,
    inflater: Inflater,
}

impl Decoder {
    /// Returns the buffer to read client bytes into.
    pub fn input_buffer(&mut self) -> &mut BytesMut {
        &mut self.received
    }

    /// Returns the next frame, or `None` if more input is needed. Errors are fatal to the connection.
    pub fn next(&mut self) -> Result<Option<Frame>, Malformed> {
        loop {
            let Some(head) = self.received.first_chunk::<HEADER_BYTES>().copied() else { return Ok(None) };
            // The first four bytes are a data frame's stream ID, or a control frame's marker bit, version and type.
            let [a, b, c, kind, flags, length_bytes @ ..] = head;
            let length = length_bytes.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
            if length > MAX_FRAME_BYTES {
                return Err(Malformed("a frame is too long"));
            }
            if self.received.len() < HEADER_BYTES + length {
                return Ok(None);
            }
            self.received.advance(HEADER_BYTES);
            let body = self.received.split_to(length).freeze();
            let fin = if flags & FLAG_FIN == 0 { Fin::More } else { Fin::Last };
            if a & CONTROL_BIT == 0 {
                return Ok(Some(Frame::Data { stream: u32::from_be_bytes([a, b, c, kind]), data: body, fin }));
            }
            if (a, b, c) != (CONTROL_BIT, VERSION, 0) {
                return Err(Malformed("a frame is not of SPDY/3"));
            }
            if let Some(frame) = self.decode_control(kind, body)? {
                return Ok(Some(frame));
            }
        }
    }

    fn decode_control(&mut self, kind: u8, mut body: Bytes) -> Result<Option<Frame>, Malformed> {
        let mut read_u32 = || body.try_get_u32().map_err(|_| Malformed("a frame is too short"));
        Ok(match kind {
            SYN_STREAM => {
                // The top bit of a stream ID is reserved.
                let stream = read_u32()? & !(1 << 31);
                // Skip the associated stream ID, and then the two bytes of priority and slot.
                read_u32()?;
                let headers = body.get(2..).ok_or(Malformed("a frame is too short"))?;
                Some(Frame::Open { stream, headers: self.inflater.headers(headers)? })
            }
            HEADERS => {
                read_u32()?;
                // The content is unused, but later blocks depend on the compression state.
                self.inflater.headers(&body)?;
                None
            }
            RST_STREAM => Some(Frame::Reset { stream: read_u32()? }),
            PING => Some(Frame::Ping { id: read_u32()? }),
            GOAWAY => Some(Frame::GoAway),
            _ => None,
        })
    }
}

/// Each call adds one frame to `out`.
#[derive(Default)]
pub(super) struct Encoder {
    /// Whether a SYN_REPLY has been sent. Only the first one carries the zlib header.
    replied: bool,
}

impl Encoder {
    /// Accepts a stream.
    pub fn reply(&mut self, out: &mut BytesMut, stream: u32) {
        let block = if self.replied { headers::NEXT_EMPTY_BLOCK } else { headers::FIRST_EMPTY_BLOCK };
        self.replied = true;
        put_control_header(out, SYN_REPLY, 4 + block.len());
        out.put_u32(stream);
        out.put_slice(block);
    }

    /// `data` is shorter than the 16 MiB that the format has room for.
    pub fn data(&self, out: &mut BytesMut, stream: u32, data: &[u8], fin: Fin) {
        out.put_u32(stream);
        out.put_u8(if fin == Fin::Last { FLAG_FIN } else { 0 });
        out.put_uint(data.len() as u64, 3);
        out.put_slice(data);
    }

    pub fn reset(&self, out: &mut BytesMut, stream: u32, code: ResetCode) {
        put_control_header(out, RST_STREAM, 8);
        out.put_u32(stream);
        out.put_u32(code as u32);
    }

    pub fn ping(&self, out: &mut BytesMut, id: u32) {
        put_control_header(out, PING, 4);
        out.put_u32(id);
    }

    /// Writes GOAWAY. `last` is the ID of the last stream that was accepted.
    pub fn go_away(&self, out: &mut BytesMut, last: u32) {
        put_control_header(out, GOAWAY, 8);
        out.put_u32(last);
        out.put_u32(0);
    }
}

fn put_control_header(out: &mut BytesMut, kind: u8, length: usize) {
    out.put_slice(&[CONTROL_BIT, VERSION, 0, kind, 0]);
    out.put_uint(length as u64, 3);
}

/// The frames, in hex, that kubectl 1.20 and 1.29 send for `exec -i p -- cat` with the line "hello" as input:
/// SYN_STREAM for error (1), stdin (3), stdout (5) and stderr (7); DATA on stdin; FIN on stdin; RST_STREAM for the
/// error stream; GOAWAY.
#[cfg(test)]
pub(super) const KUBECTL_FRAMES: &[&str] = &[
    "80030001000000290000000100000000000078f9e3c6a7c26260606004a7b392a2d4c45c6851c29a0a0a6800000000ffff",
    "800300010000001700000003000000000000c22e555c92929907000000ffff",
    "800300010000001900000005000000000000c22ac5565c92925f5a02000000ffff",
    "800300010000001500000007000000000000c229975a5404000000ffff",
    "000000030000000668656c6c6f0a",
    "0000000301000000",
    "80030003000000080000000100000005",
    "80030007000000080000000000000000",
];

#[cfg(test)]
pub(super) fn decode_hex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|index| u8::from_str_radix(&hex[index..index + 2], 16).expect("hex")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_all(decoder: &mut Decoder) -> Result<Vec<Frame>, Malformed> {
        std::iter::from_fn(|| decoder.next().transpose()).collect()
    }

    fn opened(stream: u32, kind: &str) -> Frame {
        Frame::Open { stream, headers: vec![("streamtype".to_owned(), kind.to_owned())] }
    }

    fn data(stream: u32, data: &'static [u8], fin: Fin) -> Frame {
        Frame::Data { stream, data: Bytes::from_static(data), fin }
    }

    #[test]
    fn decodes_kubectl_frames_in_any_chunking() {
        let expected = [
            opened(1, "error"),
            opened(3, "stdin"),
            opened(5, "stdout"),
            opened(7, "stderr"),
            data(3, b"hello\n", Fin::More),
            data(3, b"", Fin::Last),
            Frame::Reset { stream: 1 },
            Frame::GoAway,
        ];
        let sent = decode_hex(&KUBECTL_FRAMES.concat());
        for size in [1, 7, 100, sent.len()] {
            let mut decoder = Decoder::default();
            let mut frames = Vec::new();
            for chunk in sent.chunks(size) {
                decoder.input_buffer().extend_from_slice(chunk);
                frames.extend(decode_all(&mut decoder).expect("frames"));
            }
            assert_eq!(frames, expected, "in chunks of {size}");
        }
    }

    #[test]
    fn ignored_headers_update_compression_state() {
        let mut decoder = Decoder::default();
        decoder.input_buffer().extend(decode_hex(KUBECTL_FRAMES[0]));
        // The block that opens stdin, in a HEADERS frame: what follows refers to it.
        decoder.input_buffer().extend(decode_hex("800300080000001100000001c22e555c92929907000000ffff"));
        decoder.input_buffer().extend(decode_hex(KUBECTL_FRAMES[2]));
        assert_eq!(decode_all(&mut decoder), Ok(vec![opened(1, "error"), opened(5, "stdout")]));
    }

    #[test]
    fn skips_irrelevant_frames() {
        let mut decoder = Decoder::default();
        // SETTINGS, WINDOW_UPDATE, then PING 5.
        decoder.input_buffer().extend(decode_hex("800300040000000400000000"));
        decoder.input_buffer().extend(decode_hex("80030009000000080000000100010000"));
        decoder.input_buffer().extend(decode_hex("800300060000000400000005"));
        assert_eq!(decode_all(&mut decoder), Ok(vec![Frame::Ping { id: 5 }]));
    }

    #[test]
    fn rejects_malformed_frames() {
        for (sent, expected) in [
            ("8002000100000000", "a frame is not of SPDY/3"),
            ("8003010100000000", "a frame is not of SPDY/3"),
            ("0000000300ffffff", "a frame is too long"),
            ("800300030000000100", "a frame is too short"),
            ("8003000100000008000000010000000000", "a frame is too short"),
            ("8003000600000000", "a frame is too short"),
        ] {
            let mut decoder = Decoder::default();
            decoder.input_buffer().extend(decode_hex(sent));
            // Complete the frame, or the decoder would wait for more.
            decoder.input_buffer().extend(vec![0; 1]);
            assert_eq!(decoder.next(), Err(Malformed(expected)), "{sent}");
        }
    }

    #[test]
    fn encodes_frames() {
        let (mut encoder, mut out) = (Encoder::default(), BytesMut::new());
        encoder.reply(&mut out, 1);
        encoder.reply(&mut out, 3);
        encoder.data(&mut out, 5, b"ok", Fin::More);
        encoder.data(&mut out, 5, b"", Fin::Last);
        encoder.reset(&mut out, 9, ResetCode::RefusedStream);
        encoder.ping(&mut out, 7);
        encoder.go_away(&mut out, 5);
        // One frame for each call above, in order.
        let expected = [
            "80030002000000180000000178bbe3c6a7c2000400fbff00000000000000ffff",
            "800300020000001200000003000400fbff00000000000000ffff",
            "00000005000000026f6b",
            "0000000501000000",
            "80030003000000080000000900000003",
            "800300060000000400000007",
            "80030007000000080000000500000000",
        ];
        assert_eq!(out, decode_hex(&expected.concat()));
    }
}
