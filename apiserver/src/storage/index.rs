//! In-memory indexes over stored objects, for lookups on every request.
//!
//! An index catches up from its watches when it is queried, so it costs nothing while idle. The first query builds it
//! on a blocking thread.
//!
//! Invariant: an index reflects its objects as of the watches' progress.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use kinds::{catalog::built_in, status::Status};
use store::{EventKind, KeyValue, Watcher};
use tokio::time::timeout;

use crate::{
    error::store_failure,
    storage::{codec, encryption::EncryptedStore, keys},
};

/// How long a query waits for the watches to catch up. Normally only a thread handoff.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// State that is maintained object by object.
pub trait Index: Default + Send + 'static {
    /// Whether to check each object against its kind's schema, and log it if it does not decode. An index of many or
    /// often changing objects turns this off.
    const LOGS_UNDECODABLE: bool = true;

    /// The key ranges whose objects are indexed.
    fn ranges() -> Vec<keys::Range>;

    /// On an update, the new version is added before the old one is removed.
    fn add(&mut self, object: &KeyValue);

    fn remove(&mut self, object: &KeyValue);

    /// Called in place of [`Index::add`]. The index is rebuilt when such an object is replaced or removed.
    fn add_undecryptable(&mut self, _sealed: &KeyValue) {}

    /// Whether an update leaves the index unchanged.
    fn is_same(_old: &KeyValue, _new: &KeyValue) -> bool {
        false
    }
}

pub struct WatchedIndex<I> {
    /// `None` before the first query and after a watch failure.
    state: Mutex<Option<State<I>>>,
    /// Makes concurrent queries share one rebuild.
    rebuild_lock: tokio::sync::Mutex<()>,
}

impl<I> Default for WatchedIndex<I> {
    fn default() -> Self {
        Self { state: Mutex::default(), rebuild_lock: tokio::sync::Mutex::default() }
    }
}

/// The state on which a predicate must be false.
#[derive(Clone, Copy)]
pub enum Freshness {
    /// The cluster's latest, which takes a read barrier.
    Latest,
    /// This replica's. For a request that has already taken a barrier.
    Local,
}

/// The index must be rebuilt.
struct Stale;

struct State<I> {
    watchers: Vec<Watcher>,
    index: I,
}

impl<I: Index> WatchedIndex<I> {
    /// Evaluates a predicate. A false result is confirmed on the latest state, since this replica may lag.
    pub async fn check(&self, store: &Arc<EncryptedStore>, lookup: impl Fn(&I) -> bool) -> Result<bool, Status> {
        if self.query(store, &lookup).await?.0 {
            return Ok(true);
        }
        store.read_barrier().await.map_err(store_failure)?;
        let newest = store.snapshot().revision();
        let (found, as_of) = self.query(store, &lookup).await?;
        if found || as_of >= newest {
            return Ok(found);
        }
        // The index's watches are still behind. Wait until a watch on all keys delivers the newest revision, then query
        // again.
        let mut watcher = store.watch(Bytes::new(), Bytes::new(), newest).map_err(store_failure)?;
        let _ = timeout(CATCH_UP_TIMEOUT, watcher.next()).await;
        match self.query(store, &lookup).await? {
            (found, as_of) if found || as_of >= newest => Ok(found),
            _ => Err(Status::service_unavailable("this server lags behind").retry_after(1)),
        }
    }

    /// Like [`Self::check`], with a choice of whether a false result is confirmed.
    pub async fn check_with(
        &self,
        freshness: Freshness,
        store: &Arc<EncryptedStore>,
        lookup: impl Fn(&I) -> bool,
    ) -> Result<bool, Status> {
        match freshness {
            Freshness::Latest => self.check(store, lookup).await,
            Freshness::Local => Ok(self.query(store, lookup).await?.0),
        }
    }

    /// Queries the index. Also returns its revision.
    pub async fn query<T>(&self, store: &Arc<EncryptedStore>, lookup: impl Fn(&I) -> T) -> Result<(T, u64), Status> {
        loop {
            if let Some(state) = self.caught_up(store).as_ref() {
                let as_of = state.watchers.iter().map(Watcher::progress).min();
                return Ok((lookup(&state.index), as_of.unwrap_or_default()));
            }
            let _guard = self.rebuild_lock.lock().await;
            if self.lock().is_none() {
                let store = Arc::clone(store);
                let built = utils::spawn_blocking(move || State::new(&store)).await;
                *self.lock() = Some(built.map_err(Status::internal)??);
            }
        }
    }

    fn caught_up(&self, store: &EncryptedStore) -> MutexGuard<'_, Option<State<I>>> {
        let mut state = self.lock();
        // Discard the index if it cannot catch up, so that the query rebuilds it. That happens when it has been idle
        // for so long that its watch revision was compacted, and when an object that cannot be decrypted is removed.
        state.take_if(|state| state.catch_up(store).is_err());
        state
    }

    /// A panic under the lock has already been reported; the index is then rebuilt. That takes the standard
    /// library's mutex, which is poisoned by a panic.
    fn lock(&self) -> MutexGuard<'_, Option<State<I>>> {
        self.state.lock().unwrap_or_else(|poisoned| {
            self.state.clear_poison();
            let mut state = PoisonError::into_inner(poisoned);
            *state = None;
            state
        })
    }
}

impl<I: Index> State<I> {
    fn new(store: &EncryptedStore) -> Result<State<I>, Status> {
        let (ranges, snapshot, mut index) = (I::ranges(), store.snapshot(), I::default());
        let watch = |range: &keys::Range| {
            store.watch(range.start.clone(), range.end.clone(), snapshot.revision() + 1).map_err(store_failure)
        };
        let watchers = ranges.iter().map(watch).collect::<Result<_, _>>()?;
        for range in &ranges {
            for (kv, sealed) in snapshot.range(&range.start, &range.end).zip(snapshot.sealed_range(range)) {
                match kv {
                    Ok(kv) => add(&mut index, &kv),
                    Err(status) => add_undecryptable(&mut index, sealed, &status),
                }
            }
        }
        Ok(State { watchers, index })
    }

    fn catch_up(&mut self, store: &EncryptedStore) -> Result<(), Stale> {
        for watcher in &mut self.watchers {
            while let Some(batch) = watcher.try_next().map_err(|_| Stale)? {
                for event in &batch.events {
                    // Without the previous version, the index cannot tell which entries to remove.
                    let previous = event.previous.as_ref().map(|kv| store.decrypt_cached(kv));
                    let previous = previous.transpose().map_err(|_| Stale)?;
                    if event.kind == EventKind::Put {
                        let new = match store.decrypt_cached(&event.kv) {
                            Ok(new) => new,
                            Err(status) => {
                                add_undecryptable(&mut self.index, &event.kv, &status);
                                continue;
                            }
                        };
                        if previous.as_ref().is_some_and(|old| I::is_same(old, &new)) {
                            continue;
                        }
                        add(&mut self.index, &new);
                    }
                    if let Some(old) = previous {
                        self.index.remove(&old);
                    }
                }
            }
        }
        Ok(())
    }
}

fn add<I: Index>(index: &mut I, object: &KeyValue) {
    if I::LOGS_UNDECODABLE
        && let Some(error) = decode_error(object)
    {
        let key = String::from_utf8_lossy(&object.key);
        tracing::error!(%key, error, "failed to decode a stored object");
    }
    index.add(object);
}

fn add_undecryptable<I: Index>(index: &mut I, sealed: &KeyValue, status: &Status) {
    tracing::error!(error = status.message, "failed to decrypt a stored object");
    index.add_undecryptable(sealed);
}

pub fn decode_error(stored: &KeyValue) -> Option<String> {
    let resource = keys::resource(&stored.key);
    let kind = built_in().iter().find(|kind| kind.resource() == resource)?;
    match codec::decode(&stored.value, stored.mod_revision) {
        Ok(mut object) => kind.decode(&mut object).err().map(|error| error.to_string()),
        Err(error) => Some(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_objects_that_do_not_decode() {
        let key = Bytes::from_static(b"/registry/validatingwebhookconfigurations.admissionregistration.k8s.io/a");
        for (value, expected) in [
            (r#"{"metadata":{"name":"a"},"webhooks":[{"rules":[]}]}"#, None),
            (r#"{"metadata":{"name":"a"},"webhooks":[{"rules":"all"}]}"#, Some("rules")),
            (r#"{"metadata":{"#, Some("EOF")),
        ] {
            let value = Bytes::from_static(value.as_bytes());
            let stored =
                KeyValue { key: key.clone(), value, create_revision: 1, mod_revision: 1, version: 1, lease: None };
            let error = decode_error(&stored);
            assert_eq!(error.is_some(), expected.is_some(), "{error:?}");
            assert!(error.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}
