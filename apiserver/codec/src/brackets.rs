//! Finds the end of a JSON object or array, 64 bytes at a time. Most reads skip most of an object.
//!
//! Each `u64` here is a mask with one bit per byte of a block, the first byte in the lowest bit.

use std::mem;

use wide::u8x16;

const BLOCK_BYTES: usize = 64;
/// The only bit in which `[` differs from `{`, and `]` from `}`.
const BRACE_BIT: u8 = b'[' ^ b'{';

/// Returns the length of the object or array at the start of `text`, or `None` if it is not closed.
#[inline(never)]
pub fn container_len(text: &[u8]) -> Option<usize> {
    let mut state = State::default();
    let (blocks, rest) = text.as_chunks::<BLOCK_BYTES>();
    for (index, block) in blocks.iter().enumerate() {
        if let Some(end) = state.find_end(block) {
            return Some(index * BLOCK_BYTES + end);
        }
    }
    let mut last = [b' '; BLOCK_BYTES];
    last[..rest.len()].copy_from_slice(rest);
    Some(blocks.len() * BLOCK_BYTES + state.find_end(&last)?)
}

/// What carries over from one block to the next.
#[derive(Default)]
struct State {
    depth: i64,
    is_in_string: bool,
    is_escaped: bool,
}

impl State {
    /// Returns the offset after the outermost closing bracket, if it is in this block.
    #[inline(always)]
    fn find_end(&mut self, block: &[u8; BLOCK_BYTES]) -> Option<usize> {
        let quotes = positions(block, b'"', 0) & !self.escaped(positions(block, b'\\', 0));
        let opening = positions(block, b'{', BRACE_BIT);
        let closing = positions(block, b'}', BRACE_BIT);
        let mut brackets = (opening | closing) & !self.strings(quotes);
        // Most brackets in `managedFields` are empty pairs. Without them, few blocks close enough to hold the end.
        let empty = brackets & opening & (closing >> 1);
        let closed = i64::from((brackets & closing & !(empty << 1)).count_ones());
        if closed < self.depth {
            self.depth += i64::from((brackets & opening & !empty).count_ones()) - closed;
            return None;
        }
        while brackets != 0 {
            let offset = brackets.trailing_zeros();
            self.depth += if opening >> offset & 1 == 1 { 1 } else { -1 };
            if self.depth == 0 {
                return Some(offset as usize + 1);
            }
            brackets &= brackets - 1;
        }
        None
    }

    /// Returns the bytes that a backslash escapes.
    #[inline]
    fn escaped(&mut self, backslashes: u64) -> u64 {
        let mut escaped = u64::from(self.is_escaped);
        let mut remaining = backslashes & !escaped;
        // Unless two backslashes are adjacent, each of them escapes.
        if remaining & (remaining << 1) == 0 {
            escaped |= mem::take(&mut remaining) << 1;
        }
        while remaining != 0 {
            escaped |= 2 << remaining.trailing_zeros();
            remaining &= (remaining - 1) & !escaped;
        }
        self.is_escaped = (backslashes & !escaped) >> 63 == 1;
        escaped
    }

    /// Returns the bytes inside strings: those after an odd number of quotes.
    #[inline]
    fn strings(&mut self, quotes: u64) -> u64 {
        let mut parity = quotes ^ u64::from(self.is_in_string);
        for distance in [1, 2, 4, 8, 16, 32] {
            parity ^= parity << distance;
        }
        self.is_in_string = parity >> 63 == 1;
        parity
    }
}

/// Returns the bytes that equal `byte` once `set_bits` are set in them.
#[inline(always)]
fn positions(block: &[u8; BLOCK_BYTES], byte: u8, set_bits: u8) -> u64 {
    block.as_chunks::<16>().0.iter().rev().fold(0, |mask, lane| {
        let equal = (u8x16::new(*lane) | u8x16::splat(set_bits)).cmp_eq(u8x16::splat(byte));
        mask << 16 | u64::from(equal.move_mask() as u16)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn empty_pairs_span_blocks(padding in "a{0,64}", count in 0..60usize) {
            let text = json!([padding, vec![json!({"": {}, "{}": []}); count], {}]).to_string();
            prop_assert_eq!(container_len(format!("{text},{text}").as_bytes()), Some(text.len()));
        }

        #[test]
        fn strings_and_escapes_span_blocks(a in r#"[\\"\[\]{}a]{0,150}"#, b in r#"[\\"\]é]{0,150}"#) {
            let text = json!([a, {b: [a]}]).to_string();
            prop_assert_eq!(container_len(format!("{text}]\"[").as_bytes()), Some(text.len()));
            prop_assert_eq!(container_len(&text.as_bytes()[..text.len() - 1]), None);
        }
    }
}
