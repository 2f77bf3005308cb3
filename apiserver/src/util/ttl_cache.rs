//! A cache for the responses of authentication and authorization webhooks.

use std::{collections::HashMap, hash::Hash, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::util::clock;

const MAX_CACHE_ENTRIES: usize = 4096;

/// A bounded cache. Each entry is stored with its expiry time.
pub struct TtlCache<K, A>(Mutex<HashMap<K, (Instant, A)>>);

impl<K, A> Default for TtlCache<K, A> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, A: Clone> TtlCache<K, A> {
    pub fn get(&self, key: &K) -> Option<A> {
        let entries = self.0.lock();
        entries.get(key).filter(|(expires_at, _)| clock::instant() < *expires_at).map(|(_, response)| response.clone())
    }

    pub fn put(&self, key: K, response: A, ttl: Duration) {
        let mut entries = self.0.lock();
        let now = clock::instant();
        if entries.len() >= MAX_CACHE_ENTRIES {
            entries.retain(|_, (expires_at, _)| now < *expires_at);
        }
        // Still full of unexpired entries: drop them all, so that the new one can be cached.
        if entries.len() >= MAX_CACHE_ENTRIES {
            entries.clear();
        }
        entries.insert(key, (now + ttl, response));
    }
}
