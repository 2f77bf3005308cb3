//! Text encodings: UTF-8 with or without a byte order mark, and UTF-16 in both byte orders.

use std::borrow::Cow;

use crate::error::{Cause, Error};

/// Removes a byte order mark and converts UTF-16. Other bytes pass unchecked, for parsers that check or skip them.
pub fn to_utf8(bytes: &[u8]) -> Result<Cow<'_, [u8]>, Error> {
    let (units, is_big_endian) = match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => return Ok(rest.into()),
        // UTF-32.
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(Cause::Encoding.at_line(1)),
        [0xff, 0xfe, rest @ ..] => (rest, false),
        [0xfe, 0xff, rest @ ..] => (rest, true),
        // Without a mark, UTF-16 shows in the zero bytes of the first two ASCII characters.
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => (bytes, false),
        [0, 1..=0x7f, 0, 1..=0x7f, ..] => (bytes, true),
        _ => return Ok(bytes.into()),
    };
    let unit = |pair| if is_big_endian { u16::from_be_bytes(pair) } else { u16::from_le_bytes(pair) };
    let (pairs, remainder) = units.as_chunks::<2>();
    let mut text = String::with_capacity(pairs.len());
    for decoded in char::decode_utf16(pairs.iter().copied().map(unit)) {
        text.push(decoded.map_err(|_| Cause::Encoding.at_line(last_line(text.as_bytes())))?);
    }
    if remainder.is_empty() {
        Ok(text.into_bytes().into())
    } else {
        Err(Cause::Encoding.at_line(last_line(text.as_bytes())))
    }
}

/// Converts bytes to text without a byte order mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    let invalid =
        |bytes: &[u8], error: std::str::Utf8Error| Cause::Encoding.at_line(last_line(&bytes[..error.valid_up_to()]));
    match to_utf8(bytes)? {
        Cow::Borrowed(bytes) => std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| invalid(bytes, error)),
        Cow::Owned(bytes) => {
            String::from_utf8(bytes).map(Cow::Owned).map_err(|error| invalid(error.as_bytes(), error.utf8_error()))
        }
    }
}

/// The token in a token file: the first line that is not blank, trimmed.
pub fn first_line(text: &str) -> &str {
    let mut lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches('\u{feff}').trim());
    lines.find(|line| !line.is_empty()).unwrap_or_default()
}

/// The number of the line on which `text` ends.
pub(crate) fn last_line(text: &[u8]) -> usize {
    text.split(|byte| *byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_every_encoding_to_the_same_text() {
        let text = "a: \u{e9}\u{1f600}\r\nb: 2\n";
        for input in [text.to_owned(), format!("\u{feff}{text}")] {
            let utf16 = |unit: fn(u16) -> [u8; 2]| input.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
            for bytes in [input.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
            }
        }
    }

    #[test]
    fn reports_the_line_of_invalid_bytes() {
        for (bytes, line) in [
            (&b"a: 1\nb: caf\xe9\n"[..], 2),
            (b"\xff\xfea\0\n\0\x00\xd8b\0", 2),
            (b"\xff\xfea\0b", 1),
            (b"\xff\xfe\0\0a\0\0\0", 1),
        ] {
            assert_eq!(decode(bytes), Err(Cause::Encoding.at_line(line)), "{bytes:x?}");
        }
    }

    #[test]
    fn first_line_ignores_blank_lines_and_line_endings() {
        for text in ["token", " token \r\nmore", "\r\n\ntoken\n", "\u{feff}token\r"] {
            assert_eq!(first_line(text), "token", "{text:?}");
        }
        assert_eq!(first_line(" \n"), "");
    }
}
