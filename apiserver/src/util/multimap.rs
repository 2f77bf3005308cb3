//! A map from keys to counted values, for indexes in which several objects can have the same entry. Pure.

use std::{borrow::Borrow, collections::HashMap, hash::Hash};

/// Invariant: no count is zero, and no key is without values.
#[derive(Debug)]
pub struct MultiMap<K, V>(HashMap<K, HashMap<V, u32>>);

impl<K, V> Default for MultiMap<K, V> {
    fn default() -> Self {
        MultiMap(HashMap::new())
    }
}

impl<K: Eq + Hash, V: Eq + Hash> MultiMap<K, V> {
    pub fn add(&mut self, key: K, value: V) {
        *self.0.entry(key).or_default().entry(value).or_default() += 1;
    }

    /// Reverses one [`MultiMap::add`].
    pub fn remove(&mut self, key: &K, value: &V) {
        let Some(counts) = self.0.get_mut(key) else { return };
        match counts.get_mut(value) {
            Some(1) | None => drop(counts.remove(value)),
            Some(count) => *count -= 1,
        }
        if counts.is_empty() {
            self.0.remove(key);
        }
    }

    pub fn contains<Q: Eq + Hash + ?Sized>(&self, key: &Q, value: &V) -> bool
    where
        K: Borrow<Q>,
    {
        self.0.get(key).is_some_and(|counts| counts.contains_key(value))
    }

    /// Returns the distinct values of a key.
    pub fn get(&self, key: &K) -> Vec<&V> {
        self.0.get(key).into_iter().flat_map(HashMap::keys).collect()
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
