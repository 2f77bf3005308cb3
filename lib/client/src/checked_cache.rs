//! A cache handle that cannot be read before the cache has synced (client-go's `HasSynced` and `WaitForCacheSync`).
//!
//! An unsynced cache looks empty, so a controller that acted on it would create pods twice or treat them as lost. Each
//! read is checked, so a controller waits only for the caches that it reads, and does not declare them.

use std::sync::Arc;

use tokio::sync::watch;

use crate::{
    cache::{Cache, IndexFn, Subscription},
    client::Client,
    informer::Informer,
    request::ListParams,
    type_info::Cached,
};

/// A handle to a shared [`Cache`] that gives access to its objects only after the first list.
pub struct CheckedCache<K>(Arc<Cache<K>>);

impl Client {
    /// Like [`Client::cache`], for callers that must not mistake an unsynced cache for an empty one.
    pub fn checked_cache<K: Cached>(&self) -> CheckedCache<K> {
        CheckedCache(self.cache())
    }

    /// Like [`Client::cache_with_selectors`], with checked reads.
    pub fn checked_cache_with_selectors<K: Cached>(&self, params: ListParams) -> CheckedCache<K> {
        CheckedCache(self.cache_with_selectors(params))
    }
}

impl<K: Cached> CheckedCache<K> {
    /// Returns the cache if it has synced. A synced cache stays synced.
    pub fn read(&self) -> Result<&Cache<K>, NotSynced> {
        self.informer().check_synced().map(|()| &*self.0)
    }

    /// Waits for the first list, and returns the cache.
    pub async fn synced(&self) -> &Cache<K> {
        self.0.synced().await;
        &self.0
    }

    /// Returns the type-erased informer, which can be waited on but not read.
    pub fn informer(&self) -> &Arc<Informer> {
        self.0.informer()
    }

    /// See [`Cache::add_index`].
    pub fn add_index(&self, name: &'static str, index_fn: IndexFn<K>) {
        self.0.add_index(name, index_fn);
    }

    /// See [`Cache::subscribe`].
    pub fn subscribe(&self) -> Subscription<K> {
        self.0.subscribe()
    }
}

// A derive would require `K: Clone`.
impl<K> Clone for CheckedCache<K> {
    fn clone(&self) -> Self {
        CheckedCache(Arc::clone(&self.0))
    }
}

/// A cache was read before its first list completed.
#[derive(Debug, thiserror::Error)]
#[error("the {resource} cache has not synced")]
pub struct NotSynced {
    pub(crate) resource: &'static str,
    /// The cache's revision, which is zero until it has synced.
    pub(crate) revision: watch::Receiver<u64>,
}

impl NotSynced {
    /// Waits until that cache has synced or is dropped.
    pub async fn wait(mut self) {
        let _ = self.revision.wait_for(|revision| *revision > 0).await;
    }
}
