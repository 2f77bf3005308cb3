//! Text encodings: UTF-8, and UTF-16 with a byte order mark.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};

use crate::error::{Cause, Error};

/// Converts bytes to text without a byte order mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    let text = convert(bytes)?;
    refuse_nul(text.as_bytes())?;
    Ok(text)
}

/// Removes a byte order mark and converts UTF-16. Other bytes pass unchecked, for parsers that check or skip them.
pub fn to_utf8(bytes: &[u8]) -> Result<Cow<'_, [u8]>, Error> {
    match Encoding::for_bom(bytes) {
        None => Ok(Cow::Borrowed(bytes)),
        Some((encoding, mark_bytes)) if encoding == UTF_8 => Ok(Cow::Borrowed(&bytes[mark_bytes..])),
        Some(_) => Ok(Cow::Owned(convert(bytes)?.into_owned().into_bytes())),
    }
}

fn convert(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    let (text, _, has_errors) = UTF_8.decode(bytes);
    if !has_errors {
        return Ok(text);
    }
    let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
    Err(Cause::Encoding.at_line(last_line(valid.as_bytes())))
}

/// UTF-16 without a byte order mark and UTF-32 can be decoded without an error, but to text with NUL characters.
pub(crate) fn refuse_nul(text: &[u8]) -> Result<(), Error> {
    match text.iter().position(|byte| *byte == 0) {
        Some(offset) => Err(Cause::Nul.at_line(last_line(&text[..offset]))),
        None => Ok(()),
    }
}

/// The token in a token file: the first line that is not blank, trimmed.
pub fn first_line(text: &str) -> &str {
    let mut lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches('\u{feff}').trim());
    lines.find(|line| !line.is_empty()).unwrap_or_default()
}

/// The number of the line on which `text` ends.
fn last_line(text: &[u8]) -> usize {
    text.split(|byte| *byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_every_encoding_to_the_same_text() {
        let text = "a: \u{e9}\u{1f600}\r\nb: 2\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        let utf8 = |text: &str| text.as_bytes().to_vec();
        for bytes in [utf8(text), utf8(&marked), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
            assert_eq!(to_utf8(&bytes).as_deref(), Ok(text.as_bytes()), "{bytes:x?}");
        }
    }

    #[test]
    fn refuses_utf16_without_a_mark_and_utf32() {
        for bytes in [&b"a\0:\0"[..], b"\0a\0:", b"\xff\xfe\0\0a\0\0\0"] {
            assert_eq!(decode(bytes), Err(Cause::Nul.at_line(1)), "{bytes:x?}");
        }
    }

    #[test]
    fn reports_the_line_of_invalid_bytes() {
        for (bytes, line) in [(&b"a: 1\nb: caf\xe9\n"[..], 2), (b"\xff\xfea\0\n\0\x00\xd8b\0", 2), (b"\xff\xfea\0b", 1)]
        {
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
