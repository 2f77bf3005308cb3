//! A pull scanner for JSON whose structure the caller knows. Skipped values are not validated.

use std::borrow::Cow;

use wide::u8x16;

use crate::{Error, brackets::container_len};

/// The same limit as `serde_json`.
const MAX_DEPTH: usize = 128;

/// Nearly all keys and most values are shorter.
const WINDOW_BYTES: usize = 32;

pub struct Scanner<'t> {
    /// The unread input.
    rest: &'t [u8],
    total_bytes: usize,
    depth: usize,
}

/// A string at the start of a fixed-size part of the input, which can be read and copied without loops.
pub struct ShortString<'t> {
    pub window: &'t [u8; WINDOW_BYTES],
    pub length: usize,
}

impl<'t> Scanner<'t> {
    pub fn new(text: &'t [u8]) -> Scanner<'t> {
        Scanner { rest: text, total_bytes: text.len(), depth: 0 }
    }

    /// How many bytes have been read.
    pub fn position(&self) -> usize {
        self.total_bytes - self.rest.len()
    }

    pub fn rest(&self) -> &'t [u8] {
        self.rest
    }

    /// Skips input whose length the caller knows.
    pub fn advance(&mut self, length: usize) {
        self.rest = &self.rest[length..];
    }

    #[cold]
    pub fn expected(&self, expected: &'static str) -> Error {
        Error { offset: self.position(), expected }
    }

    /// The first byte of the next token; zero at the end.
    #[inline(always)]
    pub fn peek(&mut self) -> u8 {
        match self.rest {
            [byte, ..] if *byte > b' ' => *byte,
            _ => self.skip_whitespace(),
        }
    }

    /// Calls `member` with each key of an object. It must read or skip the value.
    #[inline(always)]
    pub fn object(&mut self, mut member: impl FnMut(&mut Self, &[u8]) -> Result<(), Error>) -> Result<(), Error> {
        let mut long_key = None;
        self.members(
            #[inline(always)]
            |scanner| {
                let key = scanner.key(&mut long_key)?;
                member(scanner, key)
            },
        )
    }

    /// Calls `member` before each key of an object. It must read or skip both the key and the value.
    #[inline(always)]
    pub fn members(&mut self, member: impl FnMut(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        self.elements(*b"{}", member)
    }

    /// Reads a key and its colon. `long_key` holds a key that is long or has escapes.
    #[inline(always)]
    pub fn key<'k>(&mut self, long_key: &'k mut Option<Cow<'t, [u8]>>) -> Result<&'k [u8], Error> {
        let key = match self.short_string() {
            Some(ShortString { window, length }) => &window[..length],
            None => &**long_key.insert(self.string()?),
        };
        if self.eat(b':') { Ok(key) } else { Err(self.expected("a colon")) }
    }

    /// Calls `item` for each item of an array. It must read or skip the item.
    #[inline(always)]
    pub fn array(&mut self, item: impl FnMut(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        self.elements(*b"[]", item)
    }

    /// Reads the next value if it is a short string without escapes, and not near the end of the input.
    #[inline(always)]
    pub fn short_string(&mut self) -> Option<ShortString<'t>> {
        let [b'"', window @ ..] = self.rest.first_chunk::<{ WINDOW_BYTES + 1 }>()? else { return None };
        let lanes = window.as_chunks().0;
        let length = (delimiters(&lanes[0]) | delimiters(&lanes[1]) << 16).trailing_zeros() as usize;
        if *window.get(length)? != b'"' {
            return None;
        }
        self.rest = &self.rest[length + 2..];
        Some(ShortString { window, length })
    }

    /// A string without its quotes and escapes.
    pub fn string(&mut self) -> Result<Cow<'t, [u8]>, Error> {
        if self.peek() != b'"' {
            return Err(self.expected("a string"));
        }
        let content = &self.rest[1..];
        if let (text, [b'"', rest @ ..]) = content.split_at(plain_len(content)) {
            self.rest = rest;
            return Ok(Cow::Borrowed(text));
        }
        let text = serde_json::from_slice::<String>(self.skip()?);
        text.map(|text| text.into_bytes().into()).map_err(|_| self.expected("a string"))
    }

    /// Reads the next value if it is an integer that is neither negative nor large.
    #[inline(always)]
    pub fn small_integer(&mut self) -> Option<u64> {
        let mut number = 0;
        for (index, byte) in self.rest.first_chunk::<16>()?.iter().enumerate() {
            match byte {
                b'0'..=b'9' => number = number * 10 + u64::from(byte - b'0'),
                b',' | b'}' if index > 0 => {
                    self.rest = &self.rest[index..];
                    return Some(number);
                }
                _ => break,
            }
        }
        None
    }

    /// Skips the next value and returns its JSON.
    #[inline]
    pub fn skip(&mut self) -> Result<&'t [u8], Error> {
        let length = match self.peek() {
            b'"' => string_len(self.rest).ok_or("a closing quote"),
            b'{' | b'[' => container_len(self.rest).ok_or("a closing bracket"),
            _ => literal_len(self.rest).ok_or("a value"),
        };
        let (value, rest) = self.rest.split_at(length.map_err(|expected| self.expected(expected))?);
        self.rest = rest;
        Ok(value)
    }

    /// Enters an object and stops before the value of a member. Returns `None` if there is no such member.
    pub fn seek(&mut self, name: &[u8]) -> Option<()> {
        let mut separator = b'{';
        while self.eat(separator) {
            let is_found = match self.short_string() {
                Some(ShortString { window, length }) => window[..length] == *name,
                None => *self.string().ok()? == *name,
            };
            if self.eat(b':') && is_found {
                return Some(());
            }
            self.skip().ok()?;
            separator = b',';
        }
        None
    }

    #[inline(always)]
    fn elements(
        &mut self,
        brackets: [u8; 2],
        mut element: impl FnMut(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut has_more = self.enter(brackets)?;
        while has_more {
            element(self)?;
            has_more = self.eat(b',');
        }
        self.leave(brackets[1])
    }

    /// Enters an object or array. Returns whether it has elements.
    #[inline(always)]
    fn enter(&mut self, [open, close]: [u8; 2]) -> Result<bool, Error> {
        if !self.eat(open) {
            return Err(self.expected("an opening bracket"));
        }
        if self.depth == MAX_DEPTH {
            return Err(self.expected("less nesting"));
        }
        self.depth += 1;
        Ok(self.peek() != close)
    }

    #[inline(always)]
    fn leave(&mut self, close: u8) -> Result<(), Error> {
        self.depth -= 1;
        if self.eat(close) { Ok(()) } else { Err(self.expected("a closing bracket")) }
    }

    #[inline(always)]
    fn eat(&mut self, byte: u8) -> bool {
        let is_next = self.rest.first() == Some(&byte) || self.peek() == byte;
        if is_next {
            self.rest = &self.rest[1..];
        }
        is_next
    }

    /// Returns the next byte, like [`Scanner::peek`]. Stored JSON has no whitespace.
    #[cold]
    #[inline(never)]
    fn skip_whitespace(&mut self) -> u8 {
        self.rest = self.rest.trim_ascii_start();
        self.rest.first().copied().unwrap_or(0)
    }
}

/// Returns the length of the number, boolean or null at the start of `text`.
fn literal_len(text: &[u8]) -> Option<usize> {
    let is_literal_byte = |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.');
    Some(text.iter().take_while(is_literal_byte).count()).filter(|length| *length > 0)
}

/// Returns the length of the string at the start of `text`, including its quotes.
#[inline]
fn string_len(text: &[u8]) -> Option<usize> {
    let mut length = 1;
    loop {
        length += plain_len(text.get(length..)?);
        match text.get(length)? {
            b'"' => return Some(length + 1),
            _ => length += 2,
        }
    }
}

/// Returns the length of the prefix without quotes and backslashes. Most strings are too short for `memchr` to pay off.
#[inline(always)]
fn plain_len(text: &[u8]) -> usize {
    let mut length = 0;
    while let Some(lane) = text[length..].first_chunk::<16>() {
        let matches = delimiters(lane);
        if matches != 0 {
            return length + matches.trailing_zeros() as usize;
        }
        length += 16;
    }
    length + text[length..].iter().take_while(|byte| !matches!(byte, b'"' | b'\\')).count()
}

/// Returns a bit for each quote and backslash.
#[inline(always)]
fn delimiters(lane: &[u8; 16]) -> u32 {
    let lane = u8x16::from_array(*lane);
    (lane.simd_eq(u8x16::splat(b'"')) | lane.simd_eq(u8x16::splat(b'\\'))).to_bitmask()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Map, Value};

    use super::*;
    use crate::json::tests::any_value;

    fn read(scanner: &mut Scanner<'_>) -> Result<Value, Error> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match scanner.peek() {
            b'{' => {
                let mut object = Map::new();
                scanner.object(|scanner, name| read(scanner).map(|value| drop(object.insert(text(name), value))))?;
                Ok(object.into())
            }
            b'[' => {
                let mut items = Vec::new();
                scanner.array(|scanner| read(scanner).map(|item| items.push(item)))?;
                Ok(items.into())
            }
            b'"' => Ok(text(&scanner.string()?).into()),
            _ => serde_json::from_slice(scanner.skip()?).map_err(|_| scanner.expected("a value")),
        }
    }

    proptest! {
        #[test]
        fn agrees_with_serde_json(value in any_value()) {
            for text in [value.to_string(), format!("{value:#}")] {
                let with_suffix = format!("{text},1]");
                prop_assert_eq!(read(&mut Scanner::new(with_suffix.as_bytes())), Ok(serde_json::from_str(&text).unwrap()));
                prop_assert_eq!(Scanner::new(with_suffix.as_bytes()).skip(), Ok(text.as_bytes()));
            }
        }

        #[test]
        fn rejects_truncated_input(value in any_value(), cut in any::<prop::sample::Index>()) {
            let text = format!("[{value}]");
            let truncated = &text.as_bytes()[..cut.index(text.len())];
            prop_assert!(read(&mut Scanner::new(truncated)).is_err() && Scanner::new(truncated).skip().is_err());
        }
    }

    #[test]
    fn nesting_is_bounded() {
        let deep = "[".repeat(100_000);
        assert_eq!(read(&mut Scanner::new(deep.as_bytes())).unwrap_err().expected, "less nesting");
    }
}
