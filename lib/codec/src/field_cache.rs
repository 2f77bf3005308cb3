//! Predicts each field of a list item from the items before it. Adjacent objects are mostly replicas, and even
//! unrelated ones share their defaults. Comparing is much faster than parsing.

use std::ptr;

use api::schema::{Field, Message};
use wide::u8x16;

/// Positions that map to the same slot evict each other, so this is a hundred times the fields in a pod.
const SLOTS: usize = 1 << 15;
const EMPTY_SLOT: u16 = u16::MAX;
const _: () = assert!(SLOTS <= EMPTY_SLOT as usize);

/// The latest field at each position, within one chunk.
pub struct FieldCache<'t> {
    /// Indexes into `fields`.
    slots: Vec<u16>,
    fields: Vec<CachedField<'t>>,
}

/// A hash of the field numbers and array indexes that lead to a value.
#[derive(Clone, Copy, Default)]
pub struct Position(usize);

/// A field of an object of at most 16 KiB.
pub struct CachedField<'t> {
    pub message: &'t Message,
    /// `None` for a member of an inline field.
    pub field: Option<&'t Field>,
    /// The object's JSON from the field's key on.
    pub text: &'t [u8],
    /// Where the value is in `text`.
    pub value_start: u16,
    pub value_end: u16,
    pub number: u32,
    /// Where its encoding is in the expanded chunk.
    pub start: u32,
    pub length: u32,
}

/// What some JSON has in common with the cached field.
pub enum Hit<'c, 't> {
    KeyAndValue(&'c mut CachedField<'t>),
    Key { field: &'t Field, value_start: u16 },
}

impl Default for FieldCache<'_> {
    fn default() -> Self {
        FieldCache { slots: vec![EMPTY_SLOT; SLOTS], fields: Vec::new() }
    }
}

impl<'t> FieldCache<'t> {
    #[inline(always)]
    pub fn get(&mut self, position: Position, message: &Message, text: &[u8]) -> Option<Hit<'_, 't>> {
        let cached = self.fields.get_mut(usize::from(self.slots[position.slot()]));
        let cached = cached.filter(|cached| ptr::eq(cached.message, message))?;
        // The byte after the value must be equal too, so that a number is not taken for the start of a longer one.
        let needed = usize::from(cached.value_end) + 1;
        let (equal, value_start) = (common_prefix_len(cached.text, text, needed), cached.value_start);
        if equal >= needed {
            return Some(Hit::KeyAndValue(cached));
        }
        cached.field.filter(|_| equal >= value_start.into()).map(|field| Hit::Key { field, value_start })
    }

    #[inline(always)]
    pub fn set(&mut self, position: Position, field: CachedField<'t>) {
        let slot = &mut self.slots[position.slot()];
        match self.fields.get_mut(usize::from(*slot)) {
            Some(cached) => *cached = field,
            None => {
                *slot = self.fields.len() as u16;
                self.fields.push(field);
            }
        }
    }
}

impl Position {
    /// Fibonacci hashing, which mixes the high bits best.
    #[inline]
    pub fn child(self, index: u32) -> Position {
        Position((self.0 ^ (index as usize + 1)).wrapping_mul(0x9e37_79b9_7f4a_7c15_u64 as usize))
    }

    #[inline]
    fn slot(self) -> usize {
        self.0 >> (usize::BITS - SLOTS.ilog2())
    }
}

/// May stop counting once it has reached `needed`.
#[inline(always)]
pub fn common_prefix_len(lhs: &[u8], rhs: &[u8], needed: usize) -> usize {
    let mut length = 0;
    for (lhs, rhs) in lhs.as_chunks::<32>().0.iter().zip(rhs.as_chunks::<32>().0) {
        let (lhs, rhs) = (lhs.as_chunks().0, rhs.as_chunks().0);
        let lane = |index: usize| u8x16::from_array(lhs[index]).simd_eq(u8x16::from_array(rhs[index])).to_bitmask();
        let equal = lane(0) | lane(1) << 16;
        if equal != u32::MAX {
            return length + equal.trailing_ones() as usize;
        }
        length += 32;
        if length >= needed {
            return length;
        }
    }
    length + lhs[length..].iter().zip(&rhs[length..]).take_while(|(lhs, rhs)| lhs == rhs).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_prefix_ends_at_a_difference_or_with_the_shorter_text() {
        let text = [b'a'; 100];
        for index in 0..text.len() {
            let mut other = text;
            other[index] = b'b';
            assert_eq!(common_prefix_len(&text, &other, index + 1), index);
            assert_eq!(common_prefix_len(&text, &text[..index], index + 1), index);
        }
    }
}
