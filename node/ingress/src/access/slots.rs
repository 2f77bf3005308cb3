//! Limits concurrent connections or requests, so that no client or namespace can take all of them.
//!
//! A fixed share would cut off a busy site, or one whose clients come through one proxy or NAT address. So any holder
//! may use most of the slots, and the rest is reserved for holders that have few. No slot is taken away: an open
//! connection may be a WebSocket or an upload.

use std::{
    borrow::Borrow,
    collections::HashMap,
    hash::Hash,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;

/// A fifth of the slots is reserved.
const RESERVE_DIVISOR: usize = 5;
/// While fewer than this fraction of the slots are in use, holders are not counted, which saves requests a lock.
const UNCOUNTED_DIVISOR: usize = 10;

pub struct Slots<K> {
    capacity: usize,
    /// A holder with this many slots gets none of the reserve.
    reserve_share: usize,
    used: AtomicUsize,
    held: Mutex<HashMap<K, usize>>,
}

/// Frees its slot when dropped.
pub struct Slot<K: Eq + Hash> {
    slots: Arc<Slots<K>>,
    holder: Option<K>,
}

impl<K: Eq + Hash> Slots<K> {
    pub fn new(capacity: usize, reserve_share: usize) -> Arc<Slots<K>> {
        Arc::new(Slots { capacity, reserve_share, used: AtomicUsize::new(0), held: Mutex::default() })
    }

    /// Takes a slot. Without a holder, only the total is limited.
    pub fn acquire<Q>(self: &Arc<Self>, holder: Option<&Q>) -> Option<Slot<K>>
    where
        Q: ToOwned<Owned = K> + Eq + Hash + ?Sized,
        K: Borrow<Q>,
    {
        let used = self.used.fetch_add(1, Relaxed);
        let mut slot = Slot { slots: Arc::clone(self), holder: None };
        if used >= self.capacity {
            return None;
        }
        if let Some(holder) = holder.filter(|_| used >= self.capacity / UNCOUNTED_DIVISOR) {
            let mut held = self.held.lock();
            let is_reserved = used >= self.capacity - self.capacity / RESERVE_DIVISOR;
            if is_reserved && held.get(holder).is_some_and(|count| *count >= self.reserve_share) {
                return None;
            }
            *held.entry(holder.to_owned()).or_default() += 1;
            slot.holder = Some(holder.to_owned());
        }
        Some(slot)
    }
}

impl<K: Eq + Hash> Drop for Slot<K> {
    fn drop(&mut self) {
        self.slots.used.fetch_sub(1, Relaxed);
        let Some(holder) = &self.holder else { return };
        let mut held = self.slots.held.lock();
        match held.get_mut(holder) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(held.remove(holder)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    #[test]
    fn one_holder_gets_most_slots_but_not_the_reserve() {
        let slots: Arc<Slots<String>> = Slots::new(100, 4);
        let take_all = |holder: Option<&str>| iter::from_fn(|| slots.acquire(holder)).collect::<Vec<_>>();
        let held = [Some("busy"), Some("other"), None].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [80, 4, 16]);
        drop(held);
        assert!(slots.held.lock().is_empty() && slots.used.load(Relaxed) == 0);
    }
}
