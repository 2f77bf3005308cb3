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
    postings: HashMap<Box<str>, Posting>,
}

/// The objects that have one index key. Never empty.
enum Posting {
    /// Needs no allocation. Many labels, such as the name of a StatefulSet's pod, are on only one object.
    One(AnyObject),
    Many(Box<ObjectSet>),
}

/// Keyed by pointer for constant-time removal: thousands of changing objects can share a label.
#[derive(Default)]
struct ObjectSet(HashMap<usize, AnyObject>);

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
        match index.and_then(|i| i.postings.get(index_key)) {
            Some(Posting::One(only)) => vec![Arc::clone(only)],
            Some(Posting::Many(objects)) => objects.0.values().cloned().collect(),
            None => Vec::new(),
        }
    }

    pub(crate) fn insert(&mut self, key: Key, new: AnyObject) -> Option<AnyObject> {
        let old = self.map.insert(key, Arc::clone(&new));
        for index in &mut self.indexes {
            match &old {
                Some(old) => index.replace(old, &new),
                None => index.insert(&new),
            }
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
            self.insert_at(index_key, object);
        }
    }

    fn remove(&mut self, object: &AnyObject) {
        for index_key in self.keys(object) {
            self.remove_at(&index_key, object);
        }
    }

    fn replace(&mut self, old: &AnyObject, new: &AnyObject) {
        let (old_keys, new_keys) = (self.keys(old), self.keys(new));
        if old_keys != new_keys {
            old_keys.iter().for_each(|index_key| self.remove_at(index_key, old));
            new_keys.into_iter().for_each(|index_key| self.insert_at(index_key, new));
            return;
        }
        for index_key in new_keys {
            match self.postings.get_mut(index_key.as_str()) {
                Some(Posting::One(only)) => *only = Arc::clone(new),
                Some(Posting::Many(objects)) => {
                    objects.remove(old);
                    objects.insert(new);
                }
                None => self.insert_at(index_key, new),
            }
        }
    }

    fn insert_at(&mut self, index_key: String, object: &AnyObject) {
        self.postings
            .entry(index_key.into_boxed_str())
            .and_modify(|posting| posting.insert(object))
            .or_insert_with(|| Posting::One(Arc::clone(object)));
    }

    fn remove_at(&mut self, index_key: &str, object: &AnyObject) {
        let was_last = match self.postings.get_mut(index_key) {
            Some(Posting::One(only)) => Arc::ptr_eq(only, object),
            Some(Posting::Many(objects)) => {
                objects.remove(object);
                objects.0.is_empty()
            }
            None => false,
        };
        if was_last {
            self.postings.remove(index_key);
        }
    }
}

impl Posting {
    fn insert(&mut self, object: &AnyObject) {
        match self {
            Posting::One(first) => {
                let mut objects = Box::<ObjectSet>::default();
                objects.insert(first);
                objects.insert(object);
                *self = Posting::Many(objects);
            }
            Posting::Many(objects) => objects.insert(object),
        }
    }
}

impl ObjectSet {
    fn insert(&mut self, object: &AnyObject) {
        self.0.insert(address(object), Arc::clone(object));
    }

    fn remove(&mut self, object: &AnyObject) {
        self.0.remove(&address(object));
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
    fn update_with_same_index_keys_replaces_the_object() {
        let mut objects = Indexer::new();
        objects.add_index("words", Box::new(|object| words(object).map(str::to_owned).collect()));
        let (old, new) = (object("shared own twice twice"), object("shared own twice twice"));
        objects.insert(key("other"), object("shared"));
        objects.insert(key("a"), Arc::clone(&old));
        objects.insert(key("a"), Arc::clone(&new));
        assert_eq!(["shared", "own", "twice"].map(|word| objects.by_index("words", word).len()), [2, 1, 1]);
        assert_eq!(Arc::strong_count(&old), 1);
        objects.remove(&key("a"));
        assert_eq!((Arc::strong_count(&new), objects.indexes[0].postings.len()), (1, 1));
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
