//! Caps the number of Events. They normally expire by TTL; during an event storm the oldest are deleted early. Pure.

use std::collections::{BTreeMap, HashMap, HashSet};

use client::{DeleteOptions, Key};
use k8s_openapi::api::core::v1::Event;

use crate::framework::plan::{ObjectRef, Plan, Resource, Step, Write};

/// About 50 MB of events.
const MAX_EVENTS: usize = 50_000;

/// All events, ordered by last write.
/// Invariant: `by_sequence` is the exact inverse of `sequences`.
#[derive(Default)]
pub struct Events {
    /// The sequence number of each event's last write. Higher is newer.
    sequences: HashMap<Key, u64>,
    by_sequence: BTreeMap<u64, Key>,
    last_sequence: u64,
}

impl Events {
    /// Records a write. Returns an old event to delete if the limit is exceeded.
    pub fn put(&mut self, key: Key) -> Option<Key> {
        self.remove(&key);
        self.last_sequence += 1;
        self.by_sequence.insert(self.last_sequence, key.clone());
        self.sequences.insert(key, self.last_sequence);
        self.surplus().last().cloned()
    }

    pub fn remove(&mut self, key: &Key) {
        if let Some(sequence) = self.sequences.remove(key) {
            self.by_sequence.remove(&sequence);
        }
    }

    /// Forgets all events except these.
    pub fn retain(&mut self, keys: &HashSet<Key>) {
        let missing: Vec<Key> = self.sequences.keys().filter(|key| !keys.contains(key)).cloned().collect();
        missing.iter().for_each(|key| self.remove(key));
    }

    /// Returns the oldest events beyond the limit.
    pub fn surplus(&self) -> impl Iterator<Item = &Key> {
        self.by_sequence.values().take(self.sequences.len().saturating_sub(MAX_EVENTS))
    }

    pub fn plan(&self, key: &Key) -> Plan {
        if !self.surplus().any(|old| old == key) {
            return Plan::nothing();
        }
        let target = ObjectRef::named(Resource::of::<Event>(), &key.namespace, &key.name);
        Plan::nothing().then(Step::parallel(vec![Write::delete(target, DeleteOptions::default())]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletes_oldest_beyond_limit() {
        let (mut events, key) = (Events::default(), |i: usize| Key::new("x", i.to_string()));
        assert!((0..MAX_EVENTS).all(|i| events.put(key(i)).is_none()));
        assert_eq!(events.put(key(0)), None, "an update adds no event");
        assert_eq!(events.put(key(MAX_EVENTS)), Some(key(1)), "the updated event is no longer the oldest");
        assert_eq!((events.plan(&key(1)).steps.len(), events.plan(&key(0))), (1, Plan::nothing()));
        events.remove(&key(1));
        assert_eq!((events.surplus().count(), events.plan(&key(1))), (0, Plan::nothing()));
        events.retain(&HashSet::from([key(5)]));
        assert_eq!((events.sequences.len(), events.by_sequence.len()), (1, 1));
    }
}
