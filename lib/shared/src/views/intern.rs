//! Interns lists that many objects have in common, such as the containers of replicas.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;

/// Replicas are created and updated together, so few distinct lists are in use at a time.
const CAPACITY: usize = 16;

/// A small LRU cache of lists, most recently used first.
pub(crate) struct ListInterner<T>(Mutex<VecDeque<Arc<[T]>>>);

impl<T: PartialEq> ListInterner<T> {
    pub const fn new() -> ListInterner<T> {
        ListInterner(Mutex::new(VecDeque::new()))
    }

    /// Returns an equal cached list, or caches this one.
    pub fn intern(&self, list: Vec<T>) -> Arc<[T]> {
        let mut recent = self.0.lock();
        let cached = recent.iter().position(|cached| **cached == *list).and_then(|index| recent.remove(index));
        let shared = cached.unwrap_or_else(|| list.into());
        recent.truncate(CAPACITY - 1);
        recent.push_front(Arc::clone(&shared));
        shared
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_recently_used_lists() {
        let recent = ListInterner::new();
        let (common, rare) = (recent.intern(vec![0, 0]), recent.intern(vec![0]));
        for other in 1..CAPACITY {
            assert_eq!(*recent.intern(vec![other]), [other]);
            assert!(Arc::ptr_eq(&recent.intern(vec![0, 0]), &common));
        }
        assert_eq!(Arc::strong_count(&rare), 1, "the least recently used list is evicted");
    }
}
