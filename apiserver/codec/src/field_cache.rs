//! Caches each field's last protobuf encoding within a list. Adjacent objects are mostly replicas, and even unrelated
//! ones share their defaults. Comparing and copying is much faster than parsing.

use std::ptr;

use api::schema::Field;

/// Several times the objects and arrays in a pod. Fields that map to the same slot evict each other.
const SLOTS: usize = 512;
/// Larger values are not cached, but their children are.
const MAX_CACHED_BYTES: usize = 8 << 10;

/// The latest value of each field.
pub struct FieldCache<'t>(Vec<Slot<'t>>);

/// A hash of the array indexes that lead to a field. It gives each container of a pod its own slots.
#[derive(Clone, Copy, Default)]
pub(crate) struct Position(usize);

#[derive(Clone, Default)]
pub(crate) struct Slot<'t> {
    field: Option<&'t Field>,
    /// A JSON object or array. It includes its closing bracket, so it is no other value's prefix.
    text: &'t [u8],
    encoded: Vec<u8>,
}

impl Default for FieldCache<'_> {
    fn default() -> Self {
        FieldCache(vec![Slot::default(); SLOTS])
    }
}

impl<'t> FieldCache<'t> {
    #[inline]
    pub(crate) fn slot(&mut self, field: &Field, position: Position) -> &mut Slot<'t> {
        &mut self.0[position.child(ptr::from_ref(field).addr()).0 >> (usize::BITS - SLOTS.ilog2())]
    }
}

impl Position {
    /// Fibonacci hashing, which mixes the high bits best.
    #[inline]
    pub(crate) fn child(self, index: usize) -> Position {
        Position((self.0 ^ (index + 1)).wrapping_mul(0x9e37_79b9_7f4a_7c15_u64 as usize))
    }
}

impl<'t> Slot<'t> {
    /// Returns the length and encoding of the cached value, if `text` starts with it.
    #[inline]
    pub(crate) fn get(&self, field: &Field, text: &[u8]) -> Option<(usize, &[u8])> {
        let is_same = self.field.is_some_and(|cached| ptr::eq(cached, field)) && text.starts_with(self.text);
        is_same.then_some((self.text.len(), &self.encoded))
    }

    #[inline]
    pub(crate) fn set(&mut self, field: &'t Field, text: &'t [u8], encoded: &[u8]) {
        if text.len() <= MAX_CACHED_BYTES {
            (self.field, self.text) = (Some(field), text);
            encoded.clone_into(&mut self.encoded);
        }
    }
}
