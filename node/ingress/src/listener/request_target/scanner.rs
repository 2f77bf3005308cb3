//! Finds the request targets in the bytes that an HTTP/1 or HTTP/2 client sends.
//!
//! Invariant: wherever it could disagree with hyper about framing, it stops scanning for the rest of the connection.

use httlib_huffman::DecoderSpeed;
use memchr::{memchr, memrchr};

use super::RawQueries;
use crate::upstream::pool::READ_AHEAD_BYTES;

const FRAME_HEAD_BYTES: usize = 9;
/// HTTP/2's default, which the listener does not raise.
const MAX_FRAME_BYTES: usize = 1 << 14;
const HEADERS_FRAME: u8 = 1;
const PADDED_FLAG: u8 = 0x08;
const PRIORITY_FLAG: u8 = 0x20;
/// The entries of HPACK's static table with the name `:path`.
const PATH_INDEXES: [usize; 2] = [4, 5];

#[derive(Default)]
pub struct Scanner {
    state: State,
    /// The bytes of a body or frame that come before `state` applies.
    skip: usize,
}

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    RequestLine,
    Headers {
        content_length: Option<usize>,
    },
    Frames,
    Stopped,
}

/// The next `length` bytes are passed on or replaced.
pub struct Step {
    pub length: usize,
    pub replacement: Option<Vec<u8>>,
}

impl Scanner {
    /// Scans the start of a non-empty input. Returns `None` if it needs more.
    pub fn step(&mut self, input: &[u8], queries: &RawQueries) -> Option<Step> {
        if self.skip > 0 {
            let length = self.skip.min(input.len());
            self.skip -= length;
            return Some(unchanged(length));
        }
        let line = match self.state {
            State::Frames => return self.frame(input, queries),
            State::Stopped => None,
            State::RequestLine if !matches!(input[0], b'A'..=b'Z' | b'\r' | b'\n') => None,
            // The limit is on the line, not on the input, so that the result does not depend on the size of reads.
            State::RequestLine | State::Headers { .. } => {
                match memchr(b'\n', &input[..input.len().min(READ_AHEAD_BYTES)]) {
                    None if input.len() < READ_AHEAD_BYTES => return None,
                    end => end.map(|end| &input[..=end]),
                }
            }
        };
        let Some(line) = line else {
            self.state = State::Stopped;
            return Some(unchanged(input.len()));
        };
        match (self.state, line) {
            (State::Headers { content_length }, b"\r\n" | b"\n") => {
                (self.state, self.skip) = (State::RequestLine, content_length.unwrap_or(0))
            }
            (State::Headers { content_length }, _) => {
                self.state = after_header(line, content_length).unwrap_or(State::Stopped)
            }
            (_, b"\r\n" | b"\n") => {}
            (_, b"PRI * HTTP/2.0\r\n") => (self.state, self.skip) = (State::Frames, "\r\nSM\r\n\r\n".len()),
            _ => {
                self.state = State::Headers { content_length: None };
                return Some(Step { length: line.len(), replacement: escape_request_line(line, queries) });
            }
        }
        Some(unchanged(line.len()))
    }

    fn frame(&mut self, input: &[u8], queries: &RawQueries) -> Option<Step> {
        let (head @ &[high, middle, low, kind, flags, ..], rest) = input.split_first_chunk::<FRAME_HEAD_BYTES>()?;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if kind != HEADERS_FRAME || length > MAX_FRAME_BYTES {
            self.skip = length;
            return Some(unchanged(FRAME_HEAD_BYTES));
        }
        let payload = escape_headers(rest.get(..length)?, flags, queries).filter(|new| new.len() <= MAX_FRAME_BYTES);
        let replacement = payload.map(|new| [&(new.len() as u32).to_be_bytes()[1..], &head[3..], &new].concat());
        Some(Step { length: FRAME_HEAD_BYTES + length, replacement })
    }
}

fn unchanged(length: usize) -> Step {
    Step { length, replacement: None }
}

/// Returns `None` if the end of the request does not follow from its `Content-Length`.
fn after_header(line: &[u8], mut content_length: Option<usize>) -> Option<State> {
    let value_of = |name: &[u8]| {
        line.split_at_checked(name.len()).filter(|(start, _)| start.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    };
    if let Some(value) = value_of(b"content-length:") {
        let length = str::from_utf8(value.trim_ascii()).ok()?.parse().ok()?;
        // Like hyper, accept a repeated length.
        if *content_length.get_or_insert(length) != length {
            return None;
        }
    }
    value_of(b"transfer-encoding:").or(value_of(b"upgrade:")).is_none().then_some(State::Headers { content_length })
}

fn escape_request_line(line: &[u8], queries: &RawQueries) -> Option<Vec<u8>> {
    let (start, end) = (memchr(b' ', line)? + 1, memrchr(b' ', line)?);
    Some([&line[..start], &queries.escape_target(line.get(start..end)?)?, &line[end..]].concat())
}

/// Escapes the literal `:path` in the payload of a HEADERS frame. <https://www.rfc-editor.org/rfc/rfc7541#section-6>
///
/// Few clients add paths to the dynamic table. For those, a longer entry may evict the oldest one early. Indexes count
/// from the newest entry, so that can fail the connection, but cannot yield another header.
fn escape_headers(payload: &[u8], flags: u8, queries: &RawQueries) -> Option<Vec<u8>> {
    let (is_padded, priority_bytes) = (flags & PADDED_FLAG != 0, if flags & PRIORITY_FLAG != 0 { 5 } else { 0 });
    let end = payload.len().checked_sub(if is_padded { usize::from(*payload.first()?) } else { 0 })?;
    let mut block = payload.get(usize::from(is_padded) + priority_bytes..end)?;
    loop {
        let (mask, is_literal) = match *block.first()? {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        let index = read_integer(&mut block, mask)?;
        if !is_literal {
            continue;
        }
        let is_path = if index == 0 { read_string(&mut block)? == b":path" } else { PATH_INDEXES.contains(&index) };
        let start = end - block.len();
        if is_path {
            let path = queries.escape_target(&read_string(&mut block)?)?;
            return Some(
                [&payload[..start], &encode_length(path.len()), &path, &payload[end - block.len()..]].concat(),
            );
        }
        read_bytes(&mut block)?;
    }
}

fn read_integer(block: &mut &[u8], mask: u8) -> Option<usize> {
    let mut value = usize::from(block.split_off_first()? & mask);
    if value < usize::from(mask) {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn read_bytes<'b>(block: &mut &'b [u8]) -> Option<&'b [u8]> {
    let length = read_integer(block, 0x7f)?;
    block.split_off(..length)
}

fn read_string(block: &mut &[u8]) -> Option<Vec<u8>> {
    let (is_huffman, bytes) = (*block.first()? >= 0x80, read_bytes(block)?);
    if !is_huffman {
        return Some(bytes.to_vec());
    }
    let mut decoded = Vec::with_capacity(2 * bytes.len());
    httlib_huffman::decode(bytes, &mut decoded, DecoderSpeed::FourBits).ok().map(|()| decoded)
}

fn encode_length(length: usize) -> Vec<u8> {
    let Some(mut rest) = length.checked_sub(0x7f) else { return vec![length as u8] };
    let mut bytes = vec![0x7f];
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    bytes
}
