//! The large lists that are being sent. Identical ones share their entries and their protobuf encoding.
//!
//! A list points to the store's own entries, so it costs memory only for objects that are replaced or deleted while it
//! is open. If those exceed a limit, the oldest lists are ended. Their clients see a broken response, and list again.

use std::{
    collections::HashSet,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use codec::list::Chunk;
use kinds::{kind::Kind, status::Status};
use parking_lot::{Mutex, RwLock};
use store::{KeyValue, Revision};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep},
};

use crate::{
    request::negotiation::Shape,
    response::View,
    storage::{Storage, encryption::EncryptedStore, select},
    util::clock,
};

/// How much of all protobuf lists is buffered. A list starts with its length, so the rest is encoded twice: once to
/// measure it, and once to send it.
const MAX_BUFFERED_PROTOBUF_BYTES: usize = 32 << 20;
/// The limit on former objects that only lists keep in memory. As much as the store's history.
const MAX_PINNED_BYTES: usize = 64 << 20;
/// A younger list is not ended, so that a client that keeps reading gets the response of a `deletecollection`.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub struct OpenLists {
    /// The oldest is first.
    lists: Mutex<Vec<Weak<OpenList>>>,
    opened: Notify,
    /// One permit for each byte.
    protobuf_buffer: Arc<Semaphore>,
}

pub struct OpenList {
    kind: Arc<Kind>,
    shape: Shape,
    revision: Revision,
    opened_at: Instant,
    /// As [`Storage::select`](crate::storage::Storage::select) returns them. `None` once the list has been ended.
    entries: RwLock<Option<Vec<Arc<KeyValue>>>>,
    pub protobuf: OnceLock<Result<EncodedList, Status>>,
}

/// The items of a protobuf list.
#[derive(Default)]
pub struct EncodedList {
    /// The encoding of the first batches.
    pub buffered: Vec<(Chunk, OwnedSemaphorePermit)>,
    /// The encoded size of all items.
    pub total_bytes: usize,
}

impl Default for OpenLists {
    fn default() -> Self {
        let protobuf_buffer = Arc::new(Semaphore::new(utils::memory::fit(MAX_BUFFERED_PROTOBUF_BYTES)));
        OpenLists { lists: Mutex::default(), opened: Notify::new(), protobuf_buffer }
    }
}

/// Ends the lists that keep too many former objects, until shutdown. It sleeps while there is no list.
pub async fn run(open_lists: Arc<OpenLists>, storage: Arc<Storage>) {
    loop {
        open_lists.opened.notified().await;
        while !open_lists.all().is_empty() {
            sleep(CHECK_INTERVAL).await;
            let open_lists = open_lists.clone();
            let store = storage.store.clone();
            let max_bytes = utils::memory::fit(MAX_PINNED_BYTES);
            let check = move || open_lists.end_outdated(&store, clock::instant(), max_bytes);
            if let Ok(count @ 1..) = utils::spawn_blocking(check).await {
                tracing::info!(count, "ended slowly read lists whose objects have been replaced or deleted");
            }
        }
    }
}

impl OpenLists {
    /// Returns the open list that has these entries, or a new one.
    pub fn open(&self, view: &View, entries: Vec<Arc<KeyValue>>, revision: Revision) -> Arc<OpenList> {
        if select::is_small(&entries) {
            return OpenList::new(view, entries, revision);
        }
        let mut lists = self.lists.lock();
        lists.retain(|list| list.strong_count() > 0);
        let existing = lists.iter().filter_map(Weak::upgrade).find(|list| list.matches(view, &entries));
        existing.unwrap_or_else(|| {
            let new = OpenList::new(view, entries, revision);
            lists.push(Arc::downgrade(&new));
            self.opened.notify_one();
            new
        })
    }

    /// Takes room for a chunk of protobuf, if there is any.
    pub fn reserve_buffer(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.protobuf_buffer.clone().try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }

    /// Ends the oldest lists until the others keep at most `max_bytes` of former objects. Returns how many it ended.
    pub fn end_outdated(&self, store: &EncryptedStore, now: Instant, max_bytes: usize) -> usize {
        let snapshot = store.snapshot();
        let mut pinned = HashSet::new();
        let mut pinned_bytes = 0;
        let mut ended = 0;
        // Until then, the history keeps all that the list does.
        let is_compacted = |list: &OpenList| {
            matches!(store.watch(Bytes::new(), Bytes::new(), list.revision + 1), Err(store::Error::Compacted { .. }))
        };
        let is_former = |kv: &KeyValue| snapshot.sealed(&kv.key).is_none_or(|it| it.mod_revision != kv.mod_revision);
        for list in self.all().iter().rev().filter(|list| list.opened_at + GRACE_PERIOD <= now && is_compacted(list)) {
            let entries = list.entries.read();
            let former = entries.iter().flatten().filter(|kv| !pinned.contains(&Arc::as_ptr(kv)) && is_former(kv));
            let former: Vec<_> = former.cloned().collect();
            drop(entries);
            let bytes = select::stored_bytes(&former);
            if pinned_bytes + bytes > max_bytes {
                *list.entries.write() = None;
                ended += 1;
            } else {
                pinned_bytes += bytes;
                pinned.extend(former.iter().map(Arc::as_ptr));
            }
        }
        ended
    }

    fn all(&self) -> Vec<Arc<OpenList>> {
        self.lists.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

impl OpenList {
    fn new(view: &View, entries: Vec<Arc<KeyValue>>, revision: Revision) -> Arc<OpenList> {
        Arc::new(OpenList {
            kind: view.kind.clone(),
            shape: view.form.shape,
            revision,
            opened_at: clock::instant(),
            entries: RwLock::new(Some(entries)),
            protobuf: OnceLock::new(),
        })
    }

    /// Decrypts the entries from `start` on, until they have `bytes`. The result is empty at the end.
    pub fn batch(&self, store: &EncryptedStore, start: usize, bytes: usize) -> Result<Vec<Arc<KeyValue>>, Status> {
        let entries = self.entries.read();
        let entries =
            entries.as_ref().ok_or_else(|| Status::expired("the objects changed faster than they were read"))?;
        store.decrypt_all(select::first_batch(&entries[start..], bytes))
    }

    fn matches(&self, view: &View, entries: &[Arc<KeyValue>]) -> bool {
        let is_same = |own: &Vec<Arc<KeyValue>>| {
            own.len() == entries.len() && own.iter().zip(entries).all(|(own, other)| Arc::ptr_eq(own, other))
        };
        let is_same_view = Arc::ptr_eq(&self.kind, &view.kind) && self.shape == view.form.shape;
        is_same_view && self.entries.read().as_ref().is_some_and(is_same)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::tests::{kv, view};

    #[test]
    fn identical_lists_are_shared_while_they_are_open() {
        let lists = OpenLists::default();
        let entries = vec![kv("a", 1, select::SMALL_SELECTION_BYTES), kv("b", 2, 0)];
        let first = lists.open(&view(""), entries.clone(), 2);
        let is_shared = |accept, entries| Arc::ptr_eq(&lists.open(&view(accept), entries, 3), &first);
        assert!(is_shared("", entries.clone()));
        assert!(!is_shared("", vec![entries[0].clone(), kv("b", 3, 0)]), "an item has changed");
        assert!(!is_shared("application/json;as=PartialObjectMetadataList", entries));
        drop(first);
        assert!(lists.all().is_empty());
    }
}
