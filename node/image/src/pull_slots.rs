//! Limits the concurrent pulls of each namespace, and so the memory and threads that its images take.
//!
//! There is no limit for the whole node, because a slow registry could then hold every slot. A pull waits before it
//! joins another one or locks a layer, so no namespace waits for the slots of another.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

use super::inflight::Key;

/// Each pull unpacks up to three layers at once, so this already keeps a node's disk busy.
pub(super) const MAX_PULLS_PER_NAMESPACE: usize = 5;

/// Shared by the pods of a namespace that wait for the same pull. It is free once all have dropped it.
type Slot = OnceCell<OwnedSemaphorePermit>;

#[derive(Default)]
pub(super) struct PullSlots {
    permits_by_namespace: Mutex<HashMap<String, Weak<Semaphore>>>,
    slots: Mutex<HashMap<(String, Key), Weak<Slot>>>,
}

impl PullSlots {
    pub async fn acquire(&self, namespace: &str, pull: Key) -> Arc<Slot> {
        let new_permits = || Semaphore::new(MAX_PULLS_PER_NAMESPACE);
        let permits = get_or_insert(&self.permits_by_namespace, namespace.to_owned(), new_permits);
        let slot = get_or_insert(&self.slots, (namespace.to_owned(), pull), Slot::new);
        // The semaphore is never closed.
        let _ = slot.get_or_try_init(|| permits.acquire_owned()).await;
        slot
    }
}

fn get_or_insert<K: Eq + std::hash::Hash, V>(
    map: &Mutex<HashMap<K, Weak<V>>>,
    key: K,
    create: impl FnOnce() -> V,
) -> Arc<V> {
    let mut map = map.lock();
    map.retain(|_, value| value.strong_count() > 0);
    let value = map.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(create()));
    map.insert(key, Arc::downgrade(&value));
    value
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn slow_pulls_hold_only_their_own_namespaces_slots() {
        let slots = PullSlots::default();
        let acquire =
            |namespace: &str, image: usize| slots.acquire(namespace, (image.to_string(), None)).now_or_never();
        let mut held: Vec<_> = (0..MAX_PULLS_PER_NAMESPACE).map(|image| acquire("a", image).unwrap()).collect();
        assert!(acquire("a", MAX_PULLS_PER_NAMESPACE).is_none());
        assert!(acquire("a", 0).is_some(), "replicas share a slot");
        assert!(acquire("b", MAX_PULLS_PER_NAMESPACE).is_some());
        held.pop();
        assert!(acquire("a", MAX_PULLS_PER_NAMESPACE).is_some());
    }
}
