//! Caps the number of Events. They normally expire by TTL. During an event storm, the oldest of the namespace with the
//! most events are deleted early, so that the storm erases no other namespace's events. Pure.

use std::collections::{BTreeMap, HashMap, HashSet};

use client::{DeleteOptions, Key};
use k8s_openapi::api::core::v1::Event;

use crate::framework::plan::{ObjectRef, Plan, Resource, Step, Write};

/// About 50 MB of events.
const MAX_EVENTS: usize = 50_000;

/// All events.
/// Invariant: each is either in `surplus`, or in both `sequences` and `by_namespace`.
#[derive(Default)]
pub struct Events {
    /// The sequence number of each kept event's last write. Higher is newer.
    sequences: HashMap<Key, u64>,
    /// The names of each namespace's kept events, by sequence number. No entry is empty.
    by_namespace: BTreeMap<String, BTreeMap<u64, String>>,
    /// The events to delete.
    surplus: HashSet<Key>,
    last_sequence: u64,
}

impl Events {
    /// Records a write. Returns an old event to delete if the limit is exceeded.
    pub fn put(&mut self, key: Key) -> Option<Key> {
        self.remove(&key);
        self.last_sequence += 1;
        self.by_namespace.entry(key.namespace.clone()).or_default().insert(self.last_sequence, key.name.clone());
        self.sequences.insert(key, self.last_sequence);
        if self.sequences.len() <= MAX_EVENTS {
            return None;
        }
        let (namespace, names) = self.by_namespace.iter().max_by_key(|(_, names)| names.len())?;
        let oldest = Key::new(namespace, names.values().next()?);
        self.remove(&oldest);
        self.surplus.insert(oldest.clone());
        Some(oldest)
    }

    pub fn remove(&mut self, key: &Key) {
        self.surplus.remove(key);
        let Some(sequence) = self.sequences.remove(key) else { return };
        let Some(names) = self.by_namespace.get_mut(&key.namespace) else { return };
        names.remove(&sequence);
        if names.is_empty() {
            self.by_namespace.remove(&key.namespace);
        }
    }

    /// Forgets all events except these.
    pub fn retain(&mut self, keys: &HashSet<Key>) {
        let known = self.sequences.keys().chain(&self.surplus);
        let missing: Vec<Key> = known.filter(|key| !keys.contains(key)).cloned().collect();
        missing.iter().for_each(|key| self.remove(key));
    }

    /// Returns the events beyond the limit.
    pub fn surplus(&self) -> impl Iterator<Item = &Key> {
        self.surplus.iter()
    }

    pub fn plan(&self, key: &Key) -> Plan {
        if !self.surplus.contains(key) {
            return Plan::nothing();
        }
        let target = ObjectRef::named(Resource::of::<Event>(), &key.namespace, &key.name);
        Plan::nothing().then(Step::parallel(vec![Write::delete(target, DeleteOptions::default())]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Key {
        Key::new("x", number.to_string())
    }

    #[test]
    fn deletes_oldest_beyond_limit() {
        let mut events = Events::default();
        assert!((0..MAX_EVENTS).all(|i| events.put(key(i)).is_none()));
        assert_eq!(events.put(key(0)), None, "an update adds no event");
        assert_eq!(events.put(key(MAX_EVENTS)), Some(key(1)), "the updated event is no longer the oldest");
        assert_eq!((events.plan(&key(1)).steps.len(), events.plan(&key(0))), (1, Plan::nothing()));
        events.remove(&key(1));
        assert_eq!((events.surplus().count(), events.plan(&key(1))), (0, Plan::nothing()));
        events.retain(&HashSet::from([key(5)]));
        assert_eq!((events.sequences.len(), events.by_namespace["x"].len()), (1, 1));
    }

    #[test]
    fn event_storm_erases_only_its_own_namespace() {
        let mut events = Events::default();
        events.put(Key::new("quiet", "oldest"));
        let deleted: Vec<Key> = (0..=MAX_EVENTS).filter_map(|i| events.put(key(i))).collect();
        assert_eq!(deleted, [key(0), key(1)]);
        assert_eq!(events.put(Key::new("quiet", "newest")), Some(key(2)));
    }
}
