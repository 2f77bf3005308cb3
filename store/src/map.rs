//! A copy-on-write ordered map of keys to their records. Cloning copies one pointer.
//!
//! Each key's first eight bytes are stored inline in the tree. Following the pointer to the rest at every step would
//! dominate a lookup; where keys differ early, only the last step needs it.

use std::{
    ops::Bound::{Excluded, Included, Unbounded},
    sync::Arc,
};

use bytes::Bytes;
use equivalent::{Comparable, Equivalent};
use imbl::OrdMap;

use crate::KeyValue;

/// The largest first value whose buffer a key may share. Up to this size, a copy of the key would save little.
const MAX_PINNED_VALUE_BYTES: usize = 512;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Map(OrdMap<Key, Arc<KeyValue>>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// The first eight bytes of the key. See [`head`].
    head: u64,
    bytes: Bytes,
}

/// A borrowed key for lookups.
struct KeyRef<'a> {
    head: u64,
    bytes: &'a [u8],
}

impl<'a> KeyRef<'a> {
    fn new(bytes: &'a [u8]) -> KeyRef<'a> {
        KeyRef { head: head(bytes), bytes }
    }
}

impl Comparable<Key> for KeyRef<'_> {
    fn compare(&self, key: &Key) -> std::cmp::Ordering {
        self.head.cmp(&key.head).then_with(|| self.bytes.cmp(&key.bytes))
    }
}

impl Equivalent<Key> for KeyRef<'_> {
    fn equivalent(&self, key: &Key) -> bool {
        self.head == key.head && self.bytes == key.bytes
    }
}

/// Returns the first eight bytes as an order-preserving number. Short keys are zero-padded, so equal heads do not
/// imply equal keys.
fn head(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(first) => u64::from_be_bytes(*first),
        None => key.iter().rev().fold(0, |head, &byte| head >> 8 | u64::from(byte) << 56),
    }
}

impl Map {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.0.contains_key(&KeyRef::new(key))
    }

    pub fn get(&self, key: &[u8]) -> Option<&Arc<KeyValue>> {
        self.0.get(&KeyRef::new(key))
    }

    /// Returns this map's record if it equals `kv`, so that both maps share one, and else `kv`.
    pub fn share(&self, kv: Arc<KeyValue>) -> Arc<KeyValue> {
        self.get(&kv.key).filter(|known| **known == kv).cloned().unwrap_or(kv)
    }

    /// A replacement must have the same key.
    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut Arc<KeyValue>> {
        self.0.get_mut(&KeyRef::new(key))
    }

    /// Returns the previous record.
    pub fn insert(&mut self, kv: Arc<KeyValue>) -> Option<Arc<KeyValue>> {
        let key = Key { head: head(&kv.key), bytes: kv.key.clone() };
        self.0.insert(key, kv)
    }

    pub fn remove(&mut self, key: &[u8]) -> Option<Arc<KeyValue>> {
        self.0.remove(&KeyRef::new(key))
    }

    pub fn values(&self) -> impl Iterator<Item = &Arc<KeyValue>> {
        self.0.values()
    }

    /// Iterates over `start..end`. An empty `end` is unbounded.
    pub fn range<'a>(&'a self, start: &[u8], end: &[u8]) -> impl Iterator<Item = &'a Arc<KeyValue>> + use<'a> {
        // The tree panics on an inverted range, so treat that as empty.
        let is_inverted = !end.is_empty() && end <= start;
        let (lower, upper) = (KeyRef::new(start), KeyRef::new(end));
        let upper = if end.is_empty() { Unbounded } else { Excluded(&upper) };
        let found = (!is_inverted).then(|| self.0.range::<_, KeyRef<'_>>((Included(&lower), upper)));
        found.into_iter().flatten().map(|(_, kv)| kv)
    }
}

/// Returns the key to store for a new record whose key and value are slices of one buffer. All later versions share
/// that key, so a slice would keep the first value in memory until the key is deleted.
pub fn key_to_store(key: &Bytes, value: &[u8]) -> Bytes {
    if value.len() > MAX_PINNED_VALUE_BYTES { Bytes::copy_from_slice(key) } else { key.clone() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// Generates short keys with many common prefixes and extreme byte values.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        (any::<bool>(), vec(prop::sample::select(&[0u8, 1, 0x7f, 0xff][..]), 0..11)).prop_map(|(long, tail)| {
            let head = if long { &b"/registry"[..] } else { b"" };
            [head, &tail].concat()
        })
    }

    fn blank() -> KeyValue {
        let (key, value) = (Bytes::new(), Bytes::new());
        KeyValue { key, value, create_revision: 1, mod_revision: 1, version: 1, lease: None }
    }

    proptest! {
        #[test]
        fn matches_btree_map_model(keys in vec((any::<bool>(), key()), 0..60), (start, end) in (key(), key())) {
            let (mut map, mut model) = (Map::default(), BTreeMap::new());
            for (is_insert, key) in keys {
                let kv = Arc::new(KeyValue { key: key.clone().into(), ..blank() });
                prop_assert_eq!(map.contains(&key), model.contains_key(&key));
                match is_insert {
                    true => prop_assert_eq!(map.insert(kv.clone()), model.insert(key, kv)),
                    false => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
            }
            prop_assert!(map.values().eq(model.values()));
            let in_range = model.iter().filter(|(key, _)| **key >= start && (end.is_empty() || **key < end));
            prop_assert!(map.range(&start, &end).eq(in_range.map(|(_, kv)| kv)));
            prop_assert!(model.iter().all(|(key, kv)| map.get(key) == Some(kv)));
        }
    }
}
