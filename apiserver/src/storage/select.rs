//! Reads the objects that a filter selects, through an index or by a scan.

use std::{borrow::Cow, iter, sync::Arc};

use api::meta::selector::Selector;
use kinds::{kind::Kind, status::Status};
use store::KeyValue;

use crate::{
    storage::{Storage, encryption::PlainSnapshot, keys, predicate::Filter},
    util::long_task,
};

/// Smaller ranges are scanned, which is as fast, so that they do not evict the indexes of large ones.
pub const MIN_INDEXED_OBJECTS: usize = 100;
/// A smaller selection stays decrypted, and is sent in one piece.
pub const SMALL_SELECTION_BYTES: usize = 128 << 10;

impl Storage {
    /// Returns the names of all objects of a cluster-scoped kind.
    pub fn names(&self, kind: &Arc<Kind>) -> Result<Vec<String>, Status> {
        Ok(self.namespaced_names(kind)?.into_iter().map(|(_, name)| name).collect())
    }

    /// Returns the namespaces and names of all objects of a kind.
    pub fn namespaced_names(&self, kind: &Arc<Kind>) -> Result<Vec<(String, String)>, Status> {
        let filter = Filter::by_labels(kind, "", Selector::everything());
        let stored = self.select(&self.store.snapshot(), &filter, filter.range.start.to_vec(), usize::MAX)?;
        let names = stored.iter().map(|kv| keys::names(kind, &kv.key));
        Ok(names.map(|(namespace, name)| (namespace.to_owned(), name.to_owned())).collect())
    }

    /// Returns up to `limit` matching objects from the key `start` on, in key order. Fails if one cannot be decrypted.
    ///
    /// Read them through [`EncryptedStore::decrypt`](super::EncryptedStore::decrypt), a few at a time. A large
    /// selection consists of the store's own entries, so that it takes only a pointer for each.
    pub fn select(
        &self,
        snapshot: &PlainSnapshot<'_>,
        filter: &Filter,
        mut start: Vec<u8>,
        limit: usize,
    ) -> Result<Vec<Arc<KeyValue>>, Status> {
        let end = &filter.range.end;
        let uses_index = !filter.is_everything() && snapshot.has_at_least(&start, end, MIN_INDEXED_OBJECTS);
        let query = uses_index.then(|| self.selector_indexes.query(filter)).flatten();
        let mut items = Selected { snapshot, entries: Vec::new(), bytes: 0, decrypted: Vec::new() };
        let mut batch_size = limit;
        while let Some(keys) = query.as_ref().and_then(|query| query.candidates(self, snapshot, &start, batch_size)) {
            let candidates = keys.iter().filter_map(|key| snapshot.get(key).transpose());
            items.scan(candidates, filter, limit)?;
            match keys.last() {
                Some(last) if keys.len() == batch_size && items.entries.len() < limit => {
                    start = [&last[..], b"\0"].concat()
                }
                _ => return Ok(items.entries),
            }
            // Doubling bounds the number of lookups when most candidates fail the other requirements.
            batch_size = batch_size.saturating_mul(2);
        }
        items.scan(snapshot.range(&start, end), filter, limit)?;
        Ok(items.entries)
    }
}

struct Selected<'a> {
    snapshot: &'a PlainSnapshot<'a>,
    entries: Vec<Arc<KeyValue>>,
    bytes: usize,
    /// The indexes of the entries that are decrypted copies.
    decrypted: Vec<usize>,
}

type Candidate<'a> = Result<Cow<'a, Arc<KeyValue>>, Status>;

impl Selected<'_> {
    /// Adds the matching candidates, up to `limit` entries in all. Goes on as a long task if they turn out to be many.
    fn scan<'a>(
        &mut self,
        mut candidates: impl Iterator<Item = Candidate<'a>>,
        filter: &Filter,
        limit: usize,
    ) -> Result<(), Status> {
        let mut scanned_bytes = 0;
        let first = iter::from_fn(|| {
            if scanned_bytes >= long_task::MIN_BYTES {
                return None;
            }
            let candidate = candidates.next()?;
            scanned_bytes += candidate.as_ref().map_or(0, |kv| kv.value.len());
            Some(candidate)
        });
        self.extend(filter.select(first), limit)?;
        if scanned_bytes >= long_task::MIN_BYTES && self.entries.len() < limit {
            long_task::run(|| self.extend(filter.select(candidates), limit))?;
        }
        Ok(())
    }

    fn extend<'a>(&mut self, matches: impl Iterator<Item = Candidate<'a>>, limit: usize) -> Result<(), Status> {
        for item in matches.take(limit - self.entries.len()) {
            self.push(item?);
        }
        Ok(())
    }

    fn push(&mut self, kv: Cow<'_, Arc<KeyValue>>) {
        if let Cow::Owned(_) = kv {
            self.decrypted.push(self.entries.len());
        }
        self.bytes += kv.value.len();
        self.entries.push(kv.into_owned());
        if self.bytes < SMALL_SELECTION_BYTES {
            return;
        }
        for index in self.decrypted.drain(..) {
            if let Some(stored) = self.snapshot.sealed(&self.entries[index].key) {
                self.entries[index] = stored.clone();
            }
        }
    }
}

/// Splits off the first entries: at least one, and then until they have `bytes`.
pub fn first_batch(entries: &[Arc<KeyValue>], bytes: usize) -> &[Arc<KeyValue>] {
    let mut total = 0;
    let last = entries.iter().position(|kv| {
        total += kv.value.len();
        total >= bytes
    });
    last.map_or(entries, |last| &entries[..=last])
}

pub fn is_small(entries: &[Arc<KeyValue>]) -> bool {
    stored_bytes(first_batch(entries, SMALL_SELECTION_BYTES)) < SMALL_SELECTION_BYTES
}

pub fn stored_bytes(entries: &[Arc<KeyValue>]) -> usize {
    entries.iter().map(|kv| kv.value.len()).sum()
}
