//! An informer's objects by key, with secondary indexes (client-go's `Indexer`).

use std::{
    collections::{BTreeMap, HashMap},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use crate::{
    decode::Undecodable,
    object::Key,
    type_info::{AnyObject, ErasedObject},
};

pub(crate) struct Indexer {
    pub map: BTreeMap<Key, AnyObject>,
    /// Objects whose latest version cannot be decoded.
    pub undecodable: BTreeMap<Key, Undecodable>,
    // Invariant: every index contains exactly the objects of `map`, under their current index keys.
    indexes: Vec<Index>,
}

/// Computes the index keys of an object.
pub(crate) type AnyIndexFn = Box<dyn Fn(&ErasedObject) -> Vec<String> + Send + Sync>;

struct Index {
    name: &'static str,
    index_fn: AnyIndexFn,
    /// The objects by index key. The inner map is keyed by pointer for constant-time removal: thousands of changing
    /// objects can share a label.
    postings: HashMap<String, HashMap<usize, AnyObject>>,
}

impl Indexer {
    pub(crate) fn new() -> Indexer {
        Indexer { map: BTreeMap::new(), undecodable: BTreeMap::new(), indexes: Vec::new() }
    }

    pub(crate) fn add_index(&mut self, name: &'static str, index_fn: AnyIndexFn) {
        if self.indexes.iter().any(|i| i.name == name) {
            return;
        }
        let mut index = Index { name, index_fn, postings: HashMap::new() };
        self.map.values().for_each(|object| index.insert(object));
        self.indexes.push(index);
    }

    /// Returns the objects with an index key, in no order.
    pub(crate) fn by_index(&self, index: &str, index_key: &str) -> Vec<AnyObject> {
        let index = self.indexes.iter().find(|i| i.name == index);
        index.and_then(|i| i.postings.get(index_key)).into_iter().flat_map(HashMap::values).cloned().collect()
    }

    pub(crate) fn insert(&mut self, key: Key, new: AnyObject) -> Option<AnyObject> {
        let old = self.map.insert(key, Arc::clone(&new));
        for index in &mut self.indexes {
            if let Some(old) = &old {
                index.remove(old);
            }
            index.insert(&new);
        }
        old
    }

    pub(crate) fn remove(&mut self, key: &Key) -> Option<AnyObject> {
        let old = self.map.remove(key)?;
        self.indexes.iter_mut().for_each(|index| index.remove(&old));
        Some(old)
    }
}

impl Index {
    /// Computes an object's index keys. A panic leaves that object out of this index instead of stopping the informer.
    fn keys(&self, object: &AnyObject) -> Vec<String> {
        let keys = catch_unwind(AssertUnwindSafe(|| (self.index_fn)(&**object)));
        keys.unwrap_or_else(|_| {
            tracing::error!(index = self.name, "failed to index object");
            Vec::new()
        })
    }

    fn insert(&mut self, object: &AnyObject) {
        for index_key in self.keys(object) {
            self.postings.entry(index_key).or_default().insert(address(object), Arc::clone(object));
        }
    }

    fn remove(&mut self, object: &AnyObject) {
        for index_key in self.keys(object) {
            let Some(posting) = self.postings.get_mut(&index_key) else { continue };
            posting.remove(&address(object));
            if posting.is_empty() {
                self.postings.remove(&index_key);
            }
        }
    }
}

fn address(object: &AnyObject) -> usize {
    Arc::as_ptr(object).addr()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;

    fn key(name: &str) -> Key {
        Key::new("", name)
    }

    /// Returns a ConfigMap that holds space-separated words.
    fn object(words: &str) -> AnyObject {
        let data = [("words".to_owned(), words.to_owned())];
        Arc::new(ConfigMap { data: Some(data.into()), ..ConfigMap::default() })
    }

    fn words(object: &ErasedObject) -> impl Iterator<Item = &str> {
        let data = object.as_type::<ConfigMap>().data.as_ref();
        data.into_iter().flat_map(|data| data["words"].split(' '))
    }

    #[test]
    fn index_survives_panic_in_index_fn() {
        let mut objects = Indexer::new();
        objects.add_index("initials", Box::new(|object| words(object).map(|word| word[..1].to_owned()).collect()));
        // The double space gives an empty word, on which the index function panics.
        objects.insert(key("panicking"), object("a  b"));
        objects.insert(key("indexed"), object("a b"));
        assert_eq!((objects.map.len(), objects.by_index("initials", "a").len()), (2, 1));
        objects.remove(&key("panicking"));
        assert_eq!(objects.map.len(), 1);
    }

    #[test]
    fn indexes_track_changes() {
        let mut objects = Indexer::new();
        objects.insert(key("a"), object("red small"));
        objects.add_index("words", Box::new(|object| words(object).map(str::to_owned).collect()));
        objects.insert(key("b"), object("red large"));
        let count = |objects: &Indexer, index_key: &str| objects.by_index("words", index_key).len();
        assert_eq!((count(&objects, "red"), count(&objects, "small")), (2, 1));
        objects.insert(key("a"), object("blue small"));
        assert_eq!((count(&objects, "red"), count(&objects, "blue")), (1, 1));
        objects.remove(&key("b"));
        assert_eq!((count(&objects, "red"), count(&objects, "large")), (0, 0));
        assert_eq!(objects.indexes[0].postings.len(), 2, "empty postings are removed");
    }
}
