//! Predicts each field of a list item from the items before it. Adjacent objects are mostly replicas, and even
//! unrelated ones share their defaults. Comparing is much faster than parsing.

use std::ptr;

use api::schema::Message;

/// Several times the fields in a pod. Positions that map to the same slot evict each other.
const SLOTS: usize = 2048;

/// The latest field at each position, within one chunk.
pub struct FieldCache<'t>(Vec<Option<CachedField<'t>>>);

/// A hash of the field numbers and array indexes that lead to a value.
#[derive(Clone, Copy, Default)]
pub struct Position(usize);

#[derive(Clone, Copy)]
pub struct CachedField<'t> {
    pub message: &'t Message,
    /// The JSON key and value, and the byte after them, so that a number is not taken for the start of a longer one.
    pub text: &'t [u8],
    pub number: u32,
    /// Where its encoding is in the expanded chunk.
    pub start: u32,
    pub length: u32,
}

impl Default for FieldCache<'_> {
    fn default() -> Self {
        FieldCache(vec![None; SLOTS])
    }
}

impl<'t> FieldCache<'t> {
    /// Returns the cached field, if `text` starts with it.
    #[inline]
    pub fn get(&mut self, position: Position, message: &Message, text: &[u8]) -> Option<&mut CachedField<'t>> {
        self.0[position.slot()].as_mut().filter(|field| ptr::eq(field.message, message) && text.starts_with(field.text))
    }

    #[inline]
    pub fn set(&mut self, position: Position, field: CachedField<'t>) {
        self.0[position.slot()] = Some(field);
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
