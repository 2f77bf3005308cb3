//! A pull scanner for JSON whose structure the caller knows. Skipped values are not validated.

use std::borrow::Cow;

use wide::u8x16;

use crate::{Error, brackets::container_len};

/// The same limit as `serde_json`.
const MAX_DEPTH: usize = 128;

pub struct Scanner<'t> {
    text: &'t [u8],
    position: usize,
    depth: usize,
}

impl<'t> Scanner<'t> {
    pub fn new(text: &'t [u8]) -> Scanner<'t> {
        Scanner { text, position: 0, depth: 0 }
    }

    /// How many bytes have been read.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Returns the unread input.
    pub fn rest(&self) -> &'t [u8] {
        &self.text[self.position..]
    }

    pub fn expected(&self, expected: &'static str) -> Error {
        Error { offset: self.position, expected }
    }

    /// The first byte of the next token; zero at the end.
    #[inline]
    pub fn peek(&mut self) -> u8 {
        loop {
            match self.text.get(self.position) {
                Some(..=b' ') => self.position += 1,
                Some(byte) => return *byte,
                None => return 0,
            }
        }
    }

    /// Calls `member` with each key of an object. It must read or skip the value.
    #[inline]
    pub fn object(&mut self, mut member: impl FnMut(&mut Self, &[u8]) -> Result<(), Error>) -> Result<(), Error> {
        self.sequence(*b"{}", |scanner| {
            let name = scanner.string()?;
            match scanner.eat(b':') {
                true => member(scanner, &name),
                false => Err(scanner.expected("a colon")),
            }
        })
    }

    /// Calls `item` for each item of an array. It must read or skip the item.
    #[inline]
    pub fn array(&mut self, item: impl FnMut(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        self.sequence(*b"[]", item)
    }

    /// A string without its quotes and escapes.
    #[inline(always)]
    pub fn string(&mut self) -> Result<Cow<'t, [u8]>, Error> {
        if !self.eat(b'"') {
            return Err(self.expected("a string"));
        }
        let start = self.position;
        self.position += plain_len(&self.text[start..]);
        if self.text.get(self.position) == Some(&b'"') {
            self.position += 1;
            return Ok(Cow::Borrowed(&self.text[start..self.position - 1]));
        }
        self.escaped(start - 1).map(Cow::Owned)
    }

    /// Skips the next value and returns its JSON.
    pub fn skip(&mut self) -> Result<&'t [u8], Error> {
        let first = self.peek();
        let start = self.position;
        if !matches!(first, b'{' | b'[' | b'"') {
            let is_literal_byte = |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.');
            self.position += self.text[start..].iter().take_while(is_literal_byte).count();
            return if self.position > start {
                Ok(&self.text[start..self.position])
            } else {
                Err(self.expected("a value"))
            };
        }
        if self.eat(b'"') {
            self.end_string()?;
        } else {
            self.position += container_len(self.rest()).ok_or_else(|| self.expected("a closing bracket"))?;
        }
        Ok(&self.text[start..self.position])
    }

    /// Enters an object and stops before the value of a member. Returns `None` if there is no such member.
    pub fn seek(&mut self, name: &[u8]) -> Option<()> {
        let mut separator = b'{';
        while self.eat(separator) {
            let is_found = *self.string().ok()? == *name;
            if self.eat(b':') && is_found {
                return Some(());
            }
            self.skip().ok()?;
            separator = b',';
        }
        None
    }

    #[inline]
    fn sequence(
        &mut self,
        [open, close]: [u8; 2],
        mut read_element: impl FnMut(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if !self.eat(open) {
            return Err(self.expected("an opening bracket"));
        }
        if self.eat(close) {
            return Ok(());
        }
        if self.depth == MAX_DEPTH {
            return Err(self.expected("less nesting"));
        }
        self.depth += 1;
        loop {
            read_element(self)?;
            if !self.eat(b',') {
                break;
            }
        }
        self.depth -= 1;
        if self.eat(close) { Ok(()) } else { Err(self.expected("a closing bracket")) }
    }

    #[inline]
    fn eat(&mut self, byte: u8) -> bool {
        let matched = self.text.get(self.position) == Some(&byte) || self.peek() == byte;
        self.position += usize::from(matched);
        matched
    }

    /// Finishes and unescapes the string whose opening quote is at `quote`.
    #[cold]
    fn escaped(&mut self, quote: usize) -> Result<Vec<u8>, Error> {
        self.end_string()?;
        let text = serde_json::from_slice::<String>(&self.text[quote..self.position]);
        text.map(String::into_bytes).map_err(|_| self.expected("a string"))
    }

    /// Advances past the current string's closing quote.
    #[inline]
    fn end_string(&mut self) -> Result<(), Error> {
        loop {
            self.position += plain_len(&self.text[self.position..]);
            match self.text[self.position..] {
                [b'"', ..] => {
                    self.position += 1;
                    return Ok(());
                }
                [b'\\', _, ..] => self.position += 2,
                _ => return Err(self.expected("a closing quote")),
            }
        }
    }
}

/// Returns the length of the prefix without quotes and backslashes. Most strings are too short for `memchr` to pay off.
#[inline(always)]
fn plain_len(text: &[u8]) -> usize {
    let mut length = 0;
    while let Some(lane) = text[length..].first_chunk::<16>() {
        let lane = u8x16::new(*lane);
        let matches = (lane.cmp_eq(u8x16::splat(b'"')) | lane.cmp_eq(u8x16::splat(b'\\'))).move_mask();
        if matches != 0 {
            return length + matches.trailing_zeros() as usize;
        }
        length += 16;
    }
    length + text[length..].iter().take_while(|byte| !matches!(byte, b'"' | b'\\')).count()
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
