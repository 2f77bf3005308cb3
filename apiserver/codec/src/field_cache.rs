//! Caches each field's last protobuf encoding within a list. Adjacent objects are mostly replicas with identical
//! fields, and comparing and copying is much faster than parsing.

use std::ptr;

use api::schema::Field;

/// More slots than a pod has fields that are objects or arrays. Fields that map to the same slot evict each other.
const SLOTS: usize = 256;
/// Larger values are not cached, but their children are.
const MAX_CACHED_BYTES: usize = 16 << 10;

/// The latest value of each field.
pub struct FieldCache<'t>(Vec<Slot<'t>>);

#[derive(Clone, Default)]
struct Slot<'t> {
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
    /// Returns the length and encoding of the cached value, if `text` starts with it.
    #[inline]
    pub(crate) fn find(&self, field: &Field, text: &[u8]) -> Option<(usize, &[u8])> {
        let slot = &self.0[slot_index(field)];
        let is_same = slot.field.is_some_and(|cached| ptr::eq(cached, field)) && text.starts_with(slot.text);
        is_same.then_some((slot.text.len(), &slot.encoded))
    }

    #[inline]
    pub(crate) fn insert(&mut self, field: &'t Field, text: &'t [u8], encoded: &[u8]) {
        if text.len() <= MAX_CACHED_BYTES {
            let slot = &mut self.0[slot_index(field)];
            (slot.field, slot.text) = (Some(field), text);
            encoded.clone_into(&mut slot.encoded);
        }
    }
}

/// Derives the slot from the field's address. The fields of one type are adjacent in memory, so they get different
/// slots.
fn slot_index(field: &Field) -> usize {
    ptr::from_ref(field).addr() / size_of::<Field>() % SLOTS
}
