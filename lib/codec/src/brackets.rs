//! Finds the end of a JSON object or array, 64 bytes at a time. Most reads skip most of an object.
//!
//! Each `u64` here is a mask with one bit per byte of a block, the first byte in the lowest bit.

use std::mem;

use wide::u8x16;

const BLOCK_BYTES: usize = 64;
type Block = [u8; BLOCK_BYTES];
/// The only bit in which `[` differs from `{`, and `]` from `}`.
const BRACE_BIT: u8 = b'[' ^ b'{';

/// Returns the length of the object or array at the start of `text`, or `None` if it is not closed.
pub fn container_len(text: &[u8]) -> Option<usize> {
    #[cfg(target_arch = "x86_64")]
    if avx2::is_available() {
        // SAFETY: the CPU has the features that the function enables.
        return unsafe { avx2::container_len(text) };
    }
    portable_container_len(text)
}

#[inline(never)]
fn portable_container_len(text: &[u8]) -> Option<usize> {
    scan(text, positions, prefix_parity)
}

/// Takes implementations of [`positions`] and [`prefix_parity`].
#[inline(always)]
fn scan(
    text: &[u8],
    positions: impl Fn(&Block, u8, u8) -> u64 + Copy,
    prefix_parity: impl Fn(u64) -> u64 + Copy,
) -> Option<usize> {
    let mut state = State::default();
    let (blocks, rest) = text.as_chunks::<BLOCK_BYTES>();
    for (index, block) in blocks.iter().enumerate() {
        if let Some(end) = state.find_end(block, positions, prefix_parity) {
            return Some(index * BLOCK_BYTES + end);
        }
    }
    let mut last = [b' '; BLOCK_BYTES];
    last[..rest.len()].copy_from_slice(rest);
    Some(blocks.len() * BLOCK_BYTES + state.find_end(&last, positions, prefix_parity)?)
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
    fn find_end(
        &mut self,
        block: &Block,
        positions: impl Fn(&Block, u8, u8) -> u64,
        prefix_parity: impl Fn(u64) -> u64,
    ) -> Option<usize> {
        let quotes = positions(block, b'"', 0) & !self.escaped(positions(block, b'\\', 0));
        let strings = prefix_parity(quotes) ^ if self.is_in_string { u64::MAX } else { 0 };
        self.is_in_string = strings >> 63 == 1;
        let opening = positions(block, b'{', BRACE_BIT);
        let closing = positions(block, b'}', BRACE_BIT);
        let mut brackets = (opening | closing) & !strings;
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
}

/// Returns the positions up to which an odd number of bits is set.
#[inline(always)]
fn prefix_parity(bits: u64) -> u64 {
    [1, 2, 4, 8, 16, 32].iter().fold(bits, |parity, distance| parity ^ (parity << distance))
}

/// Returns the bytes that equal `byte` once `set_bits` are set in them.
#[inline(always)]
fn positions(block: &Block, byte: u8, set_bits: u8) -> u64 {
    block.as_chunks::<16>().0.iter().rev().fold(0, |mask, lane| {
        let equal = (u8x16::from_array(*lane) | u8x16::splat(set_bits)).simd_eq(u8x16::splat(byte));
        mask << 16 | u64::from(equal.to_bitmask())
    })
}

/// The same scan with the instructions of x86-64 CPUs since 2013.
#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;

    use super::Block;

    #[inline]
    pub fn is_available() -> bool {
        is_x86_feature_detected!("avx2") && is_x86_feature_detected!("pclmulqdq") && is_x86_feature_detected!("popcnt")
    }

    #[target_feature(enable = "avx2,pclmulqdq,popcnt")]
    pub fn container_len(text: &[u8]) -> Option<usize> {
        let positions = |block: &Block, byte: u8, set_bits: u8| {
            let half = |lane: &[u8; 32]| {
                // SAFETY: the load reads the array's 32 bytes, and needs no alignment.
                let lane = unsafe { _mm256_loadu_si256(lane.as_ptr().cast()) };
                let lane = _mm256_or_si256(lane, _mm256_set1_epi8(set_bits as i8));
                u64::from(_mm256_movemask_epi8(_mm256_cmpeq_epi8(lane, _mm256_set1_epi8(byte as i8))) as u32)
            };
            let lanes = block.as_chunks().0;
            half(&lanes[0]) | half(&lanes[1]) << 32
        };
        // A carry-less multiplication by all ones.
        let prefix_parity = |bits: u64| {
            _mm_cvtsi128_si64(_mm_clmulepi64_si128::<0>(_mm_cvtsi64_si128(bits as i64), _mm_set1_epi8(-1))) as u64
        };
        super::scan(text, positions, prefix_parity)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn container_len(text: &[u8]) -> Option<usize> {
        let length = super::container_len(text);
        assert_eq!(length, portable_container_len(text));
        length
    }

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
