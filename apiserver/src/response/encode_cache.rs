//! Caches encoded watch events and large lists, so that identical concurrent responses are encoded once.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use codec::list::Chunk;
use kinds::status::Status;
use parking_lot::Mutex;
use store::{Batch, KeyValue};

use crate::request::negotiation::Shape;

/// The encoded watch events of recent store batches. A batch's revision selects its one slot.
pub struct FrameCache {
    slots: Vec<Mutex<Option<Frame>>>,
}

struct Frame {
    /// Held so that its address stays a unique identity.
    batch: Arc<Batch>,
    /// The watch's selectors and, for protobuf, its format. Equal for watches that get identical bytes.
    selectors: Arc<str>,
    /// The encoded events of the batch that match `selectors`.
    lines: Bytes,
}

/// More than the number of batches in flight at once. A slot holds one encoding, so watches of the same batch with
/// different selectors evict each other.
const FRAME_SLOTS: usize = 64;

impl Default for FrameCache {
    fn default() -> Self {
        Self { slots: (0..FRAME_SLOTS).map(|_| Mutex::new(None)).collect() }
    }
}

impl FrameCache {
    pub fn get(
        &self,
        batch: &Arc<Batch>,
        selectors: &Arc<str>,
        write: impl FnOnce() -> Result<Bytes, Status>,
    ) -> Result<Bytes, Status> {
        let slot = &self.slots[batch.revision as usize % FRAME_SLOTS];
        if let Some(frame) = slot.lock().as_ref()
            && Arc::ptr_eq(&frame.batch, batch)
            && frame.selectors == *selectors
        {
            return Ok(frame.lines.clone());
        }
        let lines = write()?;
        let frame = Frame { batch: batch.clone(), selectors: selectors.clone(), lines: lines.clone() };
        *slot.lock() = Some(frame);
        Ok(lines)
    }
}

/// The items of a protobuf list.
#[derive(Default)]
pub struct EncodedList {
    /// The encoding of the first items.
    pub buffered: Vec<Chunk>,
    /// The encoded size of all items.
    pub total_bytes: usize,
}

/// Encoded list items, kept while a response uses them. Clients that request the same list at once share one buffer.
#[derive(Default)]
pub struct ListCache {
    in_flight: Mutex<Vec<Weak<SharedList>>>,
}

pub struct SharedList {
    shape: Shape,
    pub items: Vec<Arc<KeyValue>>,
    pub encoded: OnceLock<EncodedList>,
}

impl SharedList {
    pub fn new(shape: Shape, items: Vec<Arc<KeyValue>>) -> Arc<Self> {
        Arc::new(SharedList { shape, items, encoded: OnceLock::new() })
    }

    fn matches(&self, items: &[Arc<KeyValue>]) -> bool {
        // Decryption yields a new `Arc` each time, but the copy shares the key's buffer. So the same key address and
        // revision also mean the same item.
        let same = |(a, b): (&Arc<KeyValue>, &Arc<KeyValue>)| {
            Arc::ptr_eq(a, b) || a.key.as_ptr() == b.key.as_ptr() && a.mod_revision == b.mod_revision
        };
        self.items.len() == items.len() && self.items.iter().zip(items).all(same)
    }
}

impl ListCache {
    /// Returns the list in flight that has these items, or a new one.
    pub fn get(&self, shape: Shape, items: Vec<Arc<KeyValue>>) -> Arc<SharedList> {
        let mut lists = self.in_flight.lock();
        lists.retain(|list| list.strong_count() > 0);
        let existing = lists.iter().filter_map(Weak::upgrade).find(|list| list.shape == shape && list.matches(&items));
        existing.unwrap_or_else(|| {
            let new = SharedList::new(shape, items);
            lists.push(Arc::downgrade(&new));
            new
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_lists_are_encoded_once() {
        // A new copy each time, like a decrypted value.
        let kv = |name: &'static str, mod_revision| {
            let (key, value) = (Bytes::from_static(name.as_bytes()), Bytes::new());
            Arc::new(KeyValue { key, value, create_revision: 1, mod_revision, version: 1, lease: None })
        };
        let lists = ListCache::default();
        let get = |shape, revision| lists.get(shape, vec![kv("a", 1), kv("b", revision)]);
        let first = get(Shape::Object, 2);
        first.encoded.get_or_init(EncodedList::default);
        let is_encoded = |shape, revision| get(shape, revision).encoded.get().is_some();
        assert!(is_encoded(Shape::Object, 2));
        assert!(!is_encoded(Shape::Object, 3), "an item has changed");
        assert!(!is_encoded(Shape::PartialList(crate::request::negotiation::MetaVersion::V1), 2));
        drop(first);
        assert!(!is_encoded(Shape::Object, 2), "a sent list is dropped");
    }

    #[test]
    fn identical_watches_share_frames() {
        let frames = FrameCache::default();
        let batch = |revision| Arc::new(Batch { revision, events: Vec::new() });
        let (first, same_revision, later) = (batch(3), batch(3), batch(3 + FRAME_SLOTS as u64));
        let get = |batch, selectors: &str, lines: &'static str| {
            let frame = frames.get(batch, &selectors.into(), || Ok(Bytes::from_static(lines.as_bytes())));
            String::from_utf8(frame.unwrap().to_vec()).unwrap()
        };
        assert_eq!(get(&first, "a=b", "one"), "one");
        assert_eq!(get(&first, "a=b", "unused on a cache hit"), "one");
        assert_eq!(get(&first, "a=c", "two"), "two", "another selector");
        assert_eq!(get(&first, "a=b", "one again"), "one again", "another selector evicted it");
        assert_eq!(get(&same_revision, "a=b", "three"), "three", "another batch with the same revision");
        assert_eq!(get(&later, "a=b", "four"), "four");
    }
}
