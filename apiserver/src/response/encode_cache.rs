//! Caches encoded watch events, so that identical watches encode them once.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use kinds::status::Status;
use parking_lot::Mutex;
use store::Batch;

/// The encoded watch events of recent store batches. A batch's revision selects its one slot.
pub struct FrameCache {
    slots: Vec<Mutex<Option<Frame>>>,
}

struct Frame {
    /// Keeps its address a unique identity, without keeping its objects.
    batch: Weak<Batch>,
    /// The watch's selectors and, for protobuf, its format. Equal for watches that get identical bytes.
    selectors: Arc<str>,
    /// The encoded events of the batch that match `selectors`.
    lines: Lines,
}

enum Lines {
    Small(Bytes),
    /// Kept only while a response holds them.
    Large(Weak<Bytes>),
}

/// The owner of [`Lines::Large`] in a response.
struct SharedLines(Arc<Bytes>);

impl AsRef<[u8]> for SharedLines {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Lines {
    fn get(&self) -> Option<Bytes> {
        match self {
            Lines::Small(lines) => Some(lines.clone()),
            Lines::Large(lines) => Some(Bytes::from_owner(SharedLines(lines.upgrade()?))),
        }
    }
}

/// Bounds the cache at 2 MiB.
const MAX_KEPT_FRAME_BYTES: usize = 32 << 10;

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
            && frame.batch.as_ptr() == Arc::as_ptr(batch)
            && frame.selectors == *selectors
            && let Some(lines) = frame.lines.get()
        {
            return Ok(lines);
        }
        let written = write()?;
        let (lines, sent) = if written.len() <= MAX_KEPT_FRAME_BYTES {
            (Lines::Small(written.clone()), written)
        } else {
            let shared = Arc::new(written);
            (Lines::Large(Arc::downgrade(&shared)), Bytes::from_owner(SharedLines(shared)))
        };
        *slot.lock() = Some(Frame { batch: Arc::downgrade(batch), selectors: selectors.clone(), lines });
        Ok(sent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_frames_are_kept_only_while_they_are_sent() {
        let (frames, batch) = (FrameCache::default(), Arc::new(Batch { revision: 1, events: Vec::new() }));
        let get = |byte| frames.get(&batch, &"".into(), || Ok(vec![byte; MAX_KEPT_FRAME_BYTES + 1].into())).unwrap();
        let (first, second) = (get(1), get(2));
        assert_eq!(first.as_ptr(), second.as_ptr());
        drop((first, second));
        assert_eq!((get(3)[0], Arc::strong_count(&batch)), (3, 1));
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
