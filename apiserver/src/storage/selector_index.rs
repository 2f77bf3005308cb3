//! Indexes for lists with selectors, so that a list costs in proportion to its result.
//!
//! An index covers one key range and one set of labels and fields, whatever their values. The first list that needs it
//! builds it, and later lists update it from the store's history, so writes pay nothing. An index only proposes keys:
//! the caller reads each from its snapshot and matches it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    slice,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use api::meta::selector::Operator;
use kinds::kind::Kind;
use parking_lot::Mutex;
use store::{KeyValue, Revision};

use crate::{
    storage::{Storage, codec, encryption::PlainSnapshot, keys, predicate::Filter},
    util::long_task,
};

/// The least recently used index is dropped beyond this.
const MAX_INDEXES: usize = 32;
/// The same for the entries of all indexes, which take about 80 bytes each. Fewer on a small machine.
const MAX_ENTRIES: usize = 1 << 20;
/// Bounds the combinations of values that `in` requirements expand to. Further requirements are only matched.
const MAX_COMBINATIONS: usize = 64;
/// Bounds the work per indexed object. Further requirements are only matched.
const MAX_ATTRIBUTES: usize = 8;
/// An index that is locked for longer is probably being built.
const UPDATE_WAIT: Duration = Duration::from_millis(2);

#[derive(Default)]
pub struct SelectorIndexes {
    /// The most recently used is first.
    indexes: Mutex<VecDeque<Arc<SelectorIndex>>>,
}

/// An index, and the hashes of the values that a filter accepts.
pub struct IndexQuery {
    index: Arc<SelectorIndex>,
    hashes: Vec<u64>,
}

struct SelectorIndex {
    kind: Arc<Kind>,
    range: keys::Range,
    attributes: Vec<Attribute>,
    /// `None` before the first query, and after a failed update.
    state: Mutex<Option<State>>,
    /// The size of `state`, which can be read while it is being built.
    entry_count: AtomicUsize,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Attribute {
    Label(String),
    /// Has the empty string as its value, if the label exists.
    HasLabel(String),
    Field(String),
}

/// The hash of an object's attribute values, and its key.
type Entry = (u64, Box<[u8]>);

struct State {
    revision: Revision,
    /// One for each object that had all the attributes at `revision`.
    entries: BTreeSet<Entry>,
}

impl SelectorIndexes {
    /// Returns `None` if no requirement of the filter can use an index.
    pub fn query(&self, filter: &Filter) -> Option<IndexQuery> {
        let (mut attributes, mut combinations) = (Vec::new(), vec![Vec::new()]);
        for (attribute, values) in required_values(filter).into_iter().take(MAX_ATTRIBUTES) {
            if combinations.len() * values.len() <= MAX_COMBINATIONS {
                attributes.push(attribute);
                combinations = combinations
                    .iter()
                    .flat_map(|prefix| values.iter().map(move |value| [&prefix[..], slice::from_ref(value)].concat()))
                    .collect();
            }
        }
        let index = (!attributes.is_empty()).then(|| self.index(filter, attributes))?;
        Some(IndexQuery { hashes: combinations.iter().map(|values| hash(values)).collect(), index })
    }

    fn index(&self, filter: &Filter, attributes: Vec<Attribute>) -> Arc<SelectorIndex> {
        let mut indexes = self.indexes.lock();
        let position = indexes.iter().position(|index| {
            Arc::ptr_eq(&index.kind, &filter.kind) && index.range == filter.range && index.attributes == attributes
        });
        let index = position.and_then(|position| indexes.remove(position)).unwrap_or_else(|| {
            let (kind, range) = (filter.kind.clone(), filter.range.clone());
            Arc::new(SelectorIndex {
                kind,
                range,
                attributes,
                state: Mutex::default(),
                entry_count: AtomicUsize::new(0),
            })
        });
        let mut total_entries = 0;
        indexes.retain(|other| {
            total_entries += other.entry_count.load(Ordering::Relaxed);
            total_entries <= utils::memory::fit(MAX_ENTRIES)
        });
        indexes.push_front(index.clone());
        indexes.truncate(MAX_INDEXES);
        index
    }
}

impl IndexQuery {
    /// Returns the first `count` keys from `start` on that may match in the snapshot. Returns `None` if an object
    /// cannot be decrypted, or the snapshot's revision has been compacted.
    pub fn candidates(
        &self,
        storage: &Storage,
        snapshot: &PlainSnapshot<'_>,
        start: &[u8],
        count: usize,
    ) -> Option<Vec<Box<[u8]>>> {
        let index = &self.index;
        // The state is taken out for its update, so a panic cannot leave it half updated.
        let slot = index.state.try_lock_for(UPDATE_WAIT);
        let mut slot = slot.unwrap_or_else(|| long_task::in_place(|| index.state.lock()));
        let updated = slot.take().and_then(|state| index.update(storage, state, snapshot));
        let state = slot.insert(updated.or_else(|| long_task::run(|| index.build(snapshot)))?);
        index.entry_count.store(state.entries.len(), Ordering::Relaxed);
        // If the index is ahead of the snapshot, any object that has changed since may have matched.
        let changes =
            storage.store.raw().changed_keys(start, &index.range.end, snapshot.revision(), state.revision).ok()?;
        let mut keys: BTreeSet<&[u8]> = changes.keys().map(|key| &key[..]).collect();
        for &hash in &self.hashes {
            let entries = state.entries.range((hash, Box::from(start))..).take_while(|entry| entry.0 == hash);
            keys.extend(entries.take(count).map(|entry| &entry.1[..]));
        }
        Some(keys.into_iter().take(count).map(Box::from).collect())
    }
}

impl SelectorIndex {
    fn build(&self, snapshot: &PlainSnapshot<'_>) -> Option<State> {
        let mut entries = Vec::new();
        for kv in snapshot.range(&self.range.start, &self.range.end) {
            entries.extend(self.entry(kv.as_ref().ok()?));
        }
        Some(State { revision: snapshot.revision(), entries: BTreeSet::from_iter(entries) })
    }

    /// Advances the state to the snapshot's revision, if it is behind.
    fn update(&self, storage: &Storage, mut state: State, snapshot: &PlainSnapshot<'_>) -> Option<State> {
        let keys::Range { start, end } = &self.range;
        for (key, previous) in storage.store.raw().changed_keys(start, end, state.revision, snapshot.revision()).ok()? {
            if let Some(previous) = &previous
                && let Some(entry) = self.entry(storage.store.decrypt_cached(previous).as_ref().ok()?)
            {
                state.entries.remove(&entry);
            }
            state.entries.extend(snapshot.get(&key).ok()?.and_then(|kv| self.entry(&kv)));
        }
        state.revision = state.revision.max(snapshot.revision());
        Some(state)
    }

    fn entry(&self, kv: &KeyValue) -> Option<Entry> {
        let value = |attribute: &Attribute| match attribute {
            Attribute::Label(key) => codec::label(&kv.value, key).map(str::to_owned),
            Attribute::HasLabel(key) => codec::label(&kv.value, key).map(|_| String::new()),
            Attribute::Field(path) => codec::field(&self.kind, &kv.value, path),
        };
        let values: Vec<String> = self.attributes.iter().map(value).collect::<Option<_>>()?;
        Some((hash(&values), Box::from(&kv.key[..])))
    }
}

/// Returns the attributes that every match has, each with the values that it can have.
fn required_values(filter: &Filter) -> BTreeMap<Attribute, Vec<String>> {
    let labels = filter.labels.requirements().iter().filter_map(|requirement| match &requirement.operator {
        Operator::In(values) => Some((Attribute::Label(requirement.key.clone()), values.clone())),
        Operator::Exists | Operator::GreaterThan(_) | Operator::LessThan(_) => {
            Some((Attribute::HasLabel(requirement.key.clone()), vec![String::new()]))
        }
        Operator::NotIn(_) | Operator::DoesNotExist => None,
    });
    let fields = filter.fields.iter().flat_map(|fields| fields.equalities());
    labels.chain(fields.map(|(path, value)| (Attribute::Field(path.into()), vec![value.into()]))).collect()
}

/// A collision only adds a candidate, so the hash needs no secret key.
fn hash(values: &[String]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(values)
}

#[cfg(test)]
mod tests {
    use api::meta::selector::Selector;

    use super::*;

    #[test]
    fn large_indexes_evict_each_other() {
        let indexes = SelectorIndexes::default();
        for label in ["a", "b", "c", "d", "e"] {
            let filter = Filter::by_labels(kinds::catalog::core("pods"), "", Selector::parse(label).unwrap());
            let index = indexes.query(&filter).unwrap().index;
            index.entry_count.store(utils::memory::fit(MAX_ENTRIES) / 2, Ordering::Relaxed);
        }
        assert_eq!(indexes.indexes.lock().len(), 3, "the one in use, and those that fit");
    }
}
