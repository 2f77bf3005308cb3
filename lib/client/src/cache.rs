//! Typed informer caches (client-go's listers): a thin typed wrapper over the type-erased [`Informer`].

use std::{marker::PhantomData, sync::Arc};

use crate::{
    client::Client,
    decode::Undecodable,
    informer::{ChangeStream, Informer},
    object::Key,
    request::ListParams,
    type_info::{AnyObject, Cached, Change, TypeInfo, typed, typed_change},
};

/// A notification to a cache subscriber.
#[derive(Debug)]
pub enum CacheUpdate<K> {
    Change(Arc<Change<K>>),
    /// The subscriber missed changes and must read the whole cache again.
    Resync,
}

impl<K> CacheUpdate<K> {
    /// Returns `None` if changes were missed.
    pub fn change(&self) -> Option<&Change<K>> {
        match self {
            CacheUpdate::Change(change) => Some(change),
            CacheUpdate::Resync => None,
        }
    }
}

/// A shared informer. The client holds a handle too, so the watch runs until the client and all other handles are
/// dropped.
pub struct Cache<K> {
    informer: Arc<Informer>,
    kind: PhantomData<fn() -> K>,
}

/// Computes the index keys of an object.
pub type IndexFn<K> = fn(&K) -> Vec<String>;

impl Client {
    /// Returns the shared cache of all objects of a kind. Starts it on first use.
    pub fn cache<K: Cached>(&self) -> Arc<Cache<K>> {
        self.cache_with_selectors(ListParams::default())
    }

    /// Returns the shared cache of the objects that match selectors, such as one node's pods.
    pub fn cache_with_selectors<K: Cached>(&self, params: ListParams) -> Arc<Cache<K>> {
        Arc::new(Cache { informer: self.informer(TypeInfo::of::<K>(), params), kind: PhantomData })
    }
}

impl<K: Cached> Cache<K> {
    /// Returns the type-erased informer behind this cache.
    pub fn informer(&self) -> &Arc<Informer> {
        &self.informer
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.by_key(&Key::new(namespace, name))
    }

    pub fn by_key(&self, key: &Key) -> Option<Arc<K>> {
        self.informer.get(key).map(typed)
    }

    /// Whether an object with this key exists, even if it cannot be decoded.
    pub fn exists(&self, key: &Key) -> bool {
        self.informer.exists(key)
    }

    /// Returns the objects that exist but cannot be decoded. Callers must not treat them as deleted.
    pub fn undecodable(&self) -> Vec<Undecodable> {
        self.informer.undecodable()
    }

    pub fn list(&self) -> Vec<Arc<K>> {
        all_typed(self.informer.list())
    }

    pub fn list_in(&self, namespace: &str) -> Vec<Arc<K>> {
        all_typed(self.informer.list_in(namespace))
    }

    pub fn len(&self) -> usize {
        self.informer.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds an index over current and future objects. If an index with this name exists, it is kept.
    pub fn add_index(&self, name: &'static str, index_fn: IndexFn<K>) {
        self.informer.add_index(name, Box::new(move |object| index_fn(object.as_type())));
    }

    /// Returns the objects with an index key, in no order. An unknown index yields nothing.
    pub fn by_index(&self, name: &str, index_key: &str) -> Vec<Arc<K>> {
        all_typed(self.informer.by_index(name, index_key))
    }

    /// The revision that the cache has reached; zero before the first list.
    pub fn revision(&self) -> u64 {
        self.informer.revision()
    }

    /// Fills the cache with objects that an earlier process saved to disk, unless the API server has already answered
    /// a list request. They must have no resource version.
    /// The first list replaces them. The cache does not count as synced, and subscribers are not notified.
    pub fn preload(&self, objects: Vec<K>) {
        self.informer.preload(objects.into_iter().map(|object| Arc::new(object) as AnyObject).collect());
    }

    /// Whether the cache holds preloaded objects, and no list has replaced them yet.
    pub fn is_preloaded(&self) -> bool {
        *self.informer.preloaded().borrow() && self.revision() == 0
    }

    /// Waits until the cache is preloaded or synced.
    pub async fn usable(&self) {
        let mut preloaded = self.informer.preloaded();
        tokio::select! {
            () = self.informer.synced() => {}
            () = async { _ = preloaded.wait_for(|is_preloaded| *is_preloaded).await } => {}
        }
    }

    /// Waits for the first list.
    pub fn synced(&self) -> impl Future<Output = ()> + Send {
        self.informer.synced()
    }

    /// Waits until the cache has reached `revision`. Pass a revision at which an object of this kind was written: the
    /// cache reaches other revisions only with the next bookmark.
    pub fn wait_for(&self, revision: u64) -> impl Future<Output = ()> + Send {
        self.informer.wait_for(revision)
    }

    /// Subscribes to all future changes. Subscribe before listing to miss nothing.
    pub fn subscribe(&self) -> Subscription<K> {
        Subscription { changes: self.informer.subscribe(), kind: PhantomData }
    }
}

fn all_typed<K: Cached>(objects: Vec<AnyObject>) -> Vec<Arc<K>> {
    objects.into_iter().map(typed).collect()
}

/// A stream of a cache's changes.
pub struct Subscription<K> {
    changes: ChangeStream,
    kind: PhantomData<fn() -> K>,
}

impl<K: Cached> Subscription<K> {
    /// Returns the next update, or `None` once the cache is dropped.
    pub async fn next(&mut self) -> Option<CacheUpdate<K>> {
        let next = self.changes.next().await?;
        Some(next.map_or(CacheUpdate::Resync, |change| CacheUpdate::Change(typed_change(change))))
    }

    /// Discards the queued changes. Call it before reading the whole cache, so that a thousand changes during one
    /// reconcile do not cause a thousand more reconciles.
    pub fn skip(&mut self) {
        self.changes.skip();
    }
}
