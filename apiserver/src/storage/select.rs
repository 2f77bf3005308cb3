//! Reads the objects that a filter selects, through an index or by a scan.

use std::sync::Arc;

use api::meta::selector::Selector;
use kinds::{kind::Kind, status::Status};
use store::KeyValue;

use crate::storage::{Storage, encryption::PlainSnapshot, keys, predicate::Filter};

/// Smaller ranges are scanned, which is as fast, so that they do not evict the indexes of large ones.
pub const MIN_INDEXED_OBJECTS: usize = 100;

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

    /// Returns up to `limit` matching objects from the key `start` on, in key order.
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
        let (mut items, mut batch_size) = (Vec::new(), limit);
        while let Some(keys) = query.as_ref().and_then(|query| query.candidates(self, snapshot, &start, batch_size)) {
            let candidates = keys.iter().filter_map(|key| snapshot.get(key).transpose());
            for item in filter.select(candidates).take(limit - items.len()) {
                items.push(item?);
            }
            match keys.last() {
                Some(last) if keys.len() == batch_size && items.len() < limit => start = [&last[..], b"\0"].concat(),
                _ => return Ok(items),
            }
            // Doubling bounds the number of lookups when most candidates fail the other requirements.
            batch_size = batch_size.saturating_mul(2);
        }
        for item in filter.select(snapshot.range(&start, end)).take(limit - items.len()) {
            items.push(item?);
        }
        Ok(items)
    }
}
