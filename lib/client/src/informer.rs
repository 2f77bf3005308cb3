//! The shared informer (client-go's `Reflector` and `SharedIndexInformer`): lists a kind, then watches it to keep a
//! local cache current.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::{
    sync::{mpsc, watch as latest},
    task::JoinHandle,
};

use crate::{
    checked_cache::NotSynced,
    client::{ACCEPT_JSON, Client},
    decode::{ObjectIdentity, Undecodable},
    decode_errors,
    error::{Error, Result},
    indexer::{AnyIndexFn, Indexer},
    object::Key,
    request::{self, ListParams, Pages},
    type_info::{AnyChange, AnyObject, TypeInfo},
    watch::{self, Event, Watch},
    watchdog::{Heartbeat, supervise},
};

/// A subscriber that falls further behind must read the whole cache again, which by then is no more expensive.
const MAX_QUEUED_CHANGES: usize = 4096;

/// Objects per list page. Each page has the timeout of a request.
const PAGE_SIZE: usize = 500;

/// A type-erased informer for one kind. The client holds a handle too, so the watch runs until the client and all
/// other handles are dropped.
pub struct Informer {
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

struct Shared {
    kind: TypeInfo,
    // Invariant: `objects` matches a list at `revision`. For an undecodable object it holds the last decodable version,
    // if any.
    objects: RwLock<Indexer>,
    /// Zero until the first list completes.
    revision: latest::Sender<u64>,
    /// Set before the first list or a preload touches `objects`, so that a preload never overwrites a list.
    is_populated: AtomicBool,
    /// Whether `objects` was preloaded. Until the first list, it then holds the preloaded objects.
    preloaded: latest::Sender<bool>,
    listeners: Mutex<Vec<Listener>>,
}

impl Informer {
    pub(crate) fn start(client: Client, kind: TypeInfo, params: ListParams) -> Informer {
        let shared = Arc::new(Shared::new(kind));
        let heartbeat = client.watchdog().register(component_name(&kind, &params), watch::STALL_TIMEOUT);
        let task_shared = Arc::clone(&shared);
        let work = async move {
            let start_run = || run(client.clone(), params.clone(), Arc::clone(&task_shared), Arc::clone(&heartbeat));
            supervise(&heartbeat, start_run).await;
        };
        Informer { shared, task: tokio::spawn(work) }
    }

    pub(crate) fn check_synced(&self) -> std::result::Result<(), NotSynced> {
        if self.revision() == 0 {
            return Err(NotSynced {
                resource: self.shared.kind.path.plural,
                revision: self.shared.revision.subscribe(),
            });
        }
        Ok(())
    }

    pub(crate) fn get(&self, key: &Key) -> Option<AnyObject> {
        self.shared.read().map.get(key).cloned()
    }

    pub(crate) fn exists(&self, key: &Key) -> bool {
        let objects = self.shared.read();
        objects.map.contains_key(key) || objects.undecodable.contains_key(key)
    }

    pub(crate) fn undecodable(&self) -> Vec<Undecodable> {
        self.shared.read().undecodable.values().cloned().collect()
    }

    pub(crate) fn list(&self) -> Vec<AnyObject> {
        self.shared.read().map.values().cloned().collect()
    }

    pub(crate) fn list_in(&self, namespace: &str) -> Vec<AnyObject> {
        let objects = self.shared.read();
        let range = objects.map.range(Key::new(namespace, "")..);
        range.take_while(|(key, _)| key.namespace == namespace).map(|(_, object)| Arc::clone(object)).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.shared.read().map.len()
    }

    pub(crate) fn add_index(&self, name: &'static str, index_fn: AnyIndexFn) {
        self.shared.write().add_index(name, index_fn);
    }

    pub(crate) fn by_index(&self, index: &str, index_key: &str) -> Vec<AnyObject> {
        self.shared.read().by_index(index, index_key)
    }

    /// Fills the cache with objects saved earlier, so that they can be read before a server responds. Does nothing once
    /// the cache has been listed or preloaded.
    pub(crate) fn preload(&self, items: Vec<AnyObject>) {
        self.shared.preload(items);
    }

    pub(crate) fn preloaded(&self) -> latest::Receiver<bool> {
        self.shared.preloaded.subscribe()
    }

    /// Returns the revision that the cache has reached, or zero before the first list.
    pub fn revision(&self) -> u64 {
        *self.shared.revision.borrow()
    }

    /// Waits for the first list.
    pub async fn synced(&self) {
        self.wait_for(1).await;
    }

    /// Waits until the cache has reached `revision`. Pass a revision at which an object of this kind was written: the
    /// cache reaches other revisions only with the next bookmark.
    pub async fn wait_for(&self, revision: u64) {
        let mut reached = self.shared.revision.subscribe();
        // The sender lives in `self`, so the wait can only end by success.
        let _ = reached.wait_for(|r| *r >= revision).await;
    }

    /// Waits until the object with this UID is deleted or terminating.
    pub async fn wait_for_deletion(&self, key: &Key, uid: &str) {
        let is_live = |object: AnyObject| object.uid() == uid && !object.erased_identity().is_deleting;
        loop {
            let reached = self.revision();
            if !self.get(key).is_some_and(is_live) {
                return;
            }
            // A deletion is an event of this kind, so it advances the cache's revision.
            self.wait_for(reached + 1).await;
        }
    }

    /// Subscribes to all future changes. Subscribe before listing to miss nothing.
    pub fn subscribe(&self) -> ChangeStream {
        self.shared.subscribe()
    }
}

impl Drop for Informer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The sending end of a subscription.
struct Listener {
    sender: mpsc::Sender<Arc<AnyChange>>,
    /// Set when a change is dropped because the queue is full. The subscriber clears it.
    missed: Arc<AtomicBool>,
}

impl Listener {
    /// Queues a change. Returns `false` if the subscriber is gone.
    fn notify(&self, change: &Arc<AnyChange>) -> bool {
        match self.sender.try_send(Arc::clone(change)) {
            Ok(()) => true,
            Err(mpsc::error::TrySendError::Full(_)) => {
                self.missed.store(true, Ordering::Release);
                true
            }
            Err(mpsc::error::TrySendError::Closed(_)) => false,
        }
    }
}

/// A stream of an informer's changes.
pub struct ChangeStream {
    receiver: mpsc::Receiver<Arc<AnyChange>>,
    missed: Arc<AtomicBool>,
}

/// The subscriber missed changes and must read the whole cache again.
#[derive(Debug)]
pub struct Lagged;

impl ChangeStream {
    /// Returns the next change, or `None` once the informer is dropped.
    pub async fn next(&mut self) -> Option<std::result::Result<Arc<AnyChange>, Lagged>> {
        if self.missed.load(Ordering::Acquire) {
            self.skip();
            return Some(Err(Lagged));
        }
        self.receiver.recv().await.map(Ok)
    }

    /// Discards the queued changes. Call it before reading the whole cache.
    pub fn skip(&mut self) {
        self.missed.swap(false, Ordering::AcqRel);
        while self.receiver.try_recv().is_ok() {}
    }
}

impl Shared {
    fn new(kind: TypeInfo) -> Shared {
        let (objects, revision) = (RwLock::new(Indexer::new()), latest::Sender::new(0));
        let (is_populated, preloaded) = (AtomicBool::new(false), latest::Sender::new(false));
        Shared { kind, objects, revision, is_populated, preloaded, listeners: Mutex::default() }
    }

    fn preload(&self, items: Vec<AnyObject>) {
        let mut objects = self.write();
        if !self.is_populated.swap(true, Ordering::SeqCst) {
            for item in items {
                objects.insert(item.key(), item);
            }
            self.preloaded.send_replace(true);
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Indexer> {
        self.objects.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Indexer> {
        self.objects.write()
    }

    fn subscribe(&self) -> ChangeStream {
        // The channel allocates on demand, so only subscribers that lag use memory.
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHANGES);
        let missed = Arc::new(AtomicBool::new(false));
        let mut listeners = self.listeners.lock();
        // Prune here too, because a kind that never changes would keep closed subscribers forever.
        listeners.retain(|listener| !listener.sender.is_closed());
        listeners.push(Listener { sender, missed: Arc::clone(&missed) });
        ChangeStream { receiver, missed }
    }

    fn put(&self, new: AnyObject) {
        let (key, revision) = (new.key(), new.revision());
        let old = {
            let mut objects = self.write();
            objects.undecodable.remove(&key);
            objects.insert(key.clone(), Arc::clone(&new))
        };
        self.broadcast(key, old, Some(new));
        self.advance_revision(revision);
    }

    fn remove(&self, identity: ObjectIdentity) {
        let ObjectIdentity { key, revision, .. } = identity;
        let (undecodable, old) = {
            let mut objects = self.write();
            (objects.undecodable.remove(&key), objects.remove(&key))
        };
        if old.is_some() || undecodable.is_some() {
            self.broadcast(key, old, None);
        }
        self.advance_revision(revision);
    }

    /// Skips an undecodable object, keeping its last decodable version, and advances the revision. Returns whether the
    /// failure is new.
    fn skip_undecodable(&self, failure: &Undecodable) -> bool {
        let is_new = self.record_undecodable(failure);
        self.advance_revision(failure.revision);
        is_new
    }

    fn record_undecodable(&self, failure: &Undecodable) -> bool {
        let (is_new, old) = {
            let mut objects = self.write();
            let previous = objects.undecodable.insert(failure.key.clone(), failure.clone());
            let is_other_uid = objects.map.get(&failure.key).is_some_and(|old| old.uid() != failure.uid);
            let old = if is_other_uid { objects.remove(&failure.key) } else { None };
            (
                previous.is_none_or(|previous| {
                    (previous.uid, previous.reason) != (failure.uid.clone(), failure.reason.clone())
                }),
                old,
            )
        };
        if old.is_some() {
            self.broadcast(failure.key.clone(), old, None);
        }
        is_new
    }

    /// Replaces the contents with a list, and notifies subscribers of the differences. A list with a lower revision
    /// means that the store was restored, so resource versions cannot be compared and every object counts as changed.
    ///
    /// Returns the newly undecodable objects. They are recorded before the revision advances.
    fn replace<'a>(
        &self,
        items: Vec<AnyObject>,
        undecodable: &'a [Undecodable],
        revision: u64,
    ) -> Vec<&'a Undecodable> {
        self.is_populated.store(true, Ordering::SeqCst);
        let is_restored = revision < *self.revision.borrow();
        let mut deleted: HashMap<Key, AnyObject> =
            self.read().map.iter().map(|(k, o)| (k.clone(), Arc::clone(o))).collect();
        let undecodable_keys: HashSet<&Key> = undecodable.iter().map(|failure| &failure.key).collect();
        let new_failures: Vec<&Undecodable> =
            undecodable.iter().filter(|failure| self.record_undecodable(failure)).collect();
        undecodable.iter().for_each(|failure| drop(deleted.remove(&failure.key)));
        for new in items {
            let key = new.key();
            let old = deleted.remove(&key);
            if is_restored || old.is_none_or(|old| old.revision() != new.revision()) {
                let old = self.write().insert(key.clone(), Arc::clone(&new));
                self.broadcast(key, old, Some(new));
            }
        }
        for (key, old) in deleted {
            {
                let mut objects = self.write();
                objects.undecodable.remove(&key);
                objects.remove(&key);
            }
            self.broadcast(key, Some(old), None);
        }
        // Do this last, so that an object that is decodable again never appears deleted in between.
        let mut decodable_or_deleted = Vec::new();
        self.write().undecodable.retain(|key, _| {
            if !undecodable_keys.contains(key) {
                decodable_or_deleted.push(key.clone());
            }
            undecodable_keys.contains(key)
        });
        for key in decodable_or_deleted {
            if !self.read().map.contains_key(&key) {
                self.broadcast(key, None, None);
            }
        }
        if is_restored {
            self.revision.send_replace(revision);
        }
        self.advance_revision(revision);
        new_failures
    }

    fn broadcast(&self, key: Key, old: Option<AnyObject>, new: Option<AnyObject>) {
        let change = (self.kind.new_change)(key, old, new);
        self.listeners.lock().retain(|listener| listener.notify(&change));
    }

    /// Advances the revision. Call it after applying the change, so that waiters see the change.
    fn advance_revision(&self, revision: u64) {
        self.revision.send_if_modified(|r| {
            let advanced = revision > *r;
            *r = (*r).max(revision);
            advanced
        });
    }
}

/// Returns the name shown in `/readyz?verbose`: `cache/pods`, or `cache/pods?spec.nodeName=a` with a selector.
fn component_name(kind: &TypeInfo, params: &ListParams) -> String {
    let ListParams { label_selector, field_selector } = params;
    let separator = if params == &ListParams::default() { "" } else { "?" };
    format!("cache/{}{separator}{label_selector}{field_selector}", kind.path.plural)
}

/// Keeps the cache current until the informer is dropped.
async fn run(client: Client, params: ListParams, shared: Arc<Shared>, heartbeat: Arc<Heartbeat>) {
    let mut backoff = watch::BACKOFF;
    // Whether the next attempt can skip the list and resume the watch.
    let mut listed = false;
    loop {
        let previous = *shared.revision.borrow();
        let attempt = list_and_watch(&client, &params, &shared, &heartbeat, listed).await;
        let reached = *shared.revision.borrow();
        if attempt.is_ok() || listed && reached > previous {
            backoff.reset();
        }
        match attempt {
            Ok(()) => listed = true,
            Err(error) => {
                watch::log_failure(shared.kind.name, &error, &heartbeat);
                // Relist if the revision is compacted or was rolled back, or if the watch would fail to decode the same
                // event again. Otherwise resume the watch.
                listed = reached > 0
                    && !error.is_expired()
                    && !error.is_revision_too_large()
                    && !matches!(error, Error::Decode { .. });
            }
        }
        backoff.sleep().await;
    }
}

/// Lists if necessary, then runs one watch until it ends.
async fn list_and_watch(
    client: &Client,
    params: &ListParams,
    shared: &Shared,
    heartbeat: &Heartbeat,
    listed: bool,
) -> Result<()> {
    let kind = &shared.kind;
    if !listed {
        let Pages { list, undecodable } = list(client, kind, params, heartbeat).await?;
        for failure in shared.replace(list.items, &undecodable, list.revision) {
            decode_errors::report(client, kind, failure);
        }
    }
    let url = watch::url(kind, params, *shared.revision.borrow());
    let mut stream = Watch::open(client, ACCEPT_JSON, url).await?;
    heartbeat.beat();
    while let Some(line) = stream.next().await? {
        heartbeat.beat();
        match watch::decode(kind, &line)? {
            Event::Put(object) => shared.put(object),
            Event::Undecodable(failure) => {
                if shared.skip_undecodable(&failure) {
                    decode_errors::report(client, kind, &failure);
                }
            }
            Event::Delete(identity) => shared.remove(identity),
            Event::Bookmark(revision) => shared.advance_revision(revision),
        }
    }
    Ok(())
}

async fn list(
    client: &Client,
    kind: &TypeInfo,
    params: &ListParams,
    heartbeat: &Heartbeat,
) -> Result<Pages<AnyObject>> {
    // Lists with a selector are small and fast, so they are not paginated.
    let mut limit = (*params == ListParams::default()).then_some(PAGE_SIZE);
    let (mut pages, mut token) = (Pages::new(), None);
    loop {
        let mut query = params.query();
        query.extend(limit.map(|limit| ("limit", limit.to_string())));
        query.extend(token.take().map(|token| ("continue", token)));
        match pages.fetch(client, request::with_query(kind.path.to_string(), &query), kind.decode).await {
            // The continue token expired under heavy writes. Fall back to an unpaginated list.
            Err(error) if error.is_expired() && limit.is_some() => (pages, limit) = (Pages::new(), None),
            result => match result? {
                None => return Ok(pages),
                next => token = next,
            },
        }
        heartbeat.beat();
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};
    use k8s_openapi::{api::core::v1::ConfigMap, apimachinery::pkg::apis::meta::v1::ObjectMeta};

    use super::*;
    use crate::{Transport, transport};

    fn config_map(name: &str, uid: &str, revision: u64) -> AnyObject {
        let metadata = ObjectMeta {
            name: Some(name.into()),
            uid: Some(uid.into()),
            resource_version: Some(revision.to_string()),
            ..ObjectMeta::default()
        };
        Arc::new(ConfigMap { metadata, ..ConfigMap::default() })
    }

    /// A transport whose continue token has always expired.
    struct ExpiringPages;

    impl Transport for ExpiringPages {
        fn send(&self, request: http::Request<bytes::Bytes>) -> transport::ResponseFuture {
            let (code, body) = match request.uri().query().unwrap_or_default() {
                "" => (200, r#"{"metadata": {"resourceVersion": "9"}, "items": [{"metadata": {"name": "new"}}]}"#),
                "limit=500" => (200, r#"{"metadata": {"continue": "a"}, "items": [{"metadata": {"name": "old"}}]}"#),
                _ => (410, r#"{"kind": "Status", "code": 410, "reason": "Expired"}"#),
            };
            let body = Full::new(body.into()).map_err(Into::into).boxed_unsync();
            Box::pin(async move { Ok(http::Response::builder().status(code).body(body)?) })
        }
    }

    #[tokio::test]
    async fn expired_continue_falls_back_to_full_list() {
        let maps = Client::new(ExpiringPages).cache::<ConfigMap>();
        maps.synced().await;
        assert_eq!((maps.len(), maps.get("", "new").is_some(), maps.revision()), (1, true, 9));
    }

    #[test]
    fn first_list_replaces_preloaded_objects() {
        let shared = Shared::new(TypeInfo::of::<ConfigMap>());
        let uids = || shared.read().map.values().map(|object| object.uid().to_owned()).collect::<Vec<_>>().join(" ");
        shared.preload(vec![config_map("a", "old", 0), config_map("b", "deleted", 0)]);
        assert_eq!((uids().as_str(), *shared.revision.borrow()), ("old deleted", 0));
        shared.replace(vec![config_map("a", "new", 3)], &[], 3);
        shared.preload(vec![config_map("c", "late", 0)]);
        assert_eq!(uids(), "new");
    }

    #[test]
    fn relist_after_restore_resets_revision() {
        let shared = Shared::new(TypeInfo::of::<ConfigMap>());
        shared.replace(vec![config_map("a", "1", 3), config_map("b", "2", 9)], &[], 9);
        let mut changes = shared.subscribe();
        shared.replace(vec![config_map("a", "1", 3), config_map("b", "2", 9)], &[], 10);
        assert!(changes.receiver.try_recv().is_err(), "nothing differs");
        shared.replace(vec![config_map("a", "1", 3)], &[], 5);
        let notified = std::iter::from_fn(|| changes.receiver.try_recv().ok()).map(|c| c.key().name.clone());
        assert_eq!((notified.collect::<Vec<_>>().join(" ").as_str(), *shared.revision.borrow()), ("a b", 5));
    }

    #[tokio::test]
    async fn lagging_subscriber_resyncs_once() {
        let shared = Shared::new(TypeInfo::of::<ConfigMap>());
        let mut changes = shared.subscribe();
        for revision in 1..=MAX_QUEUED_CHANGES as u64 + 2 {
            shared.put(config_map("a", "1", revision));
        }
        assert!(matches!(changes.next().await, Some(Err(Lagged))));
        shared.put(config_map("b", "2", 9000));
        assert!(matches!(changes.next().await, Some(Ok(change)) if change.key().name == "b"));
        drop(shared);
        assert!(changes.next().await.is_none());
    }

    #[tokio::test]
    async fn skip_discards_queued_changes() {
        let shared = Shared::new(TypeInfo::of::<ConfigMap>());
        let mut changes = shared.subscribe();
        for queued in [3, MAX_QUEUED_CHANGES as u64 + 2] {
            (1..=queued).for_each(|revision| shared.put(config_map("a", "1", revision)));
            changes.skip();
            shared.put(config_map("b", "2", 9000));
            assert!(matches!(changes.next().await, Some(Ok(change)) if change.key().name == "b"), "{queued}");
        }
    }

    #[test]
    fn undecodable_object_does_not_affect_others() {
        let shared = Shared::new(TypeInfo::of::<ConfigMap>());
        let map = |name: &str, uid: &str| config_map(name, uid, 0);
        let undecodable = |name: &str, uid: &str, revision: u64| Undecodable {
            key: Key::new("", name),
            uid: uid.into(),
            revision,
            reason: "invalid type".into(),
        };
        let names = || shared.read().map.keys().map(|k| k.name.clone()).collect::<Vec<_>>().join(" ");
        shared.replace(vec![map("a", "1"), map("b", "2")], &[], 5);
        assert!(
            shared.skip_undecodable(&undecodable("a", "1", 6)) && !shared.skip_undecodable(&undecodable("a", "1", 7)),
            "reported once"
        );
        assert_eq!((names().as_str(), *shared.revision.borrow()), ("a b", 7), "the last decodable version stays");
        assert!(
            shared.skip_undecodable(&undecodable("b", "other", 8))
                && shared.skip_undecodable(&undecodable("new", "3", 9))
        );
        assert_eq!((names().as_str(), *shared.revision.borrow()), ("a", 9), "a version with another UID is dropped");
        // A relist returns the same failures, except for one deleted object.
        let mut changes = shared.subscribe();
        // The next change: the object's name, whether it has an old version, and whether it has a new one.
        let mut notified = || {
            let change = changes.receiver.try_recv().ok()?;
            let change = change.downcast::<ConfigMap>();
            Some((change.key.name.clone(), change.old.is_some(), change.new.is_some()))
        };
        let failures = [undecodable("a", "1", 7), undecodable("b", "other", 8)];
        shared.replace(Vec::new(), &failures, 12);
        assert_eq!((notified(), notified()), (Some(("new".into(), false, false)), None));
        assert_eq!((names().as_str(), *shared.revision.borrow()), ("a", 12));
        assert_eq!(shared.read().undecodable.len(), 2);
        let more_failures = [undecodable("a", "1", 7), undecodable("b", "other", 8), undecodable("c", "4", 13)];
        shared.replace(Vec::new(), &more_failures, 13);
        shared.replace(vec![map("c", "4")], &failures, 13);
        assert_eq!((notified(), notified()), (Some(("c".into(), false, true)), None), "the object is decodable again");
        shared.remove(ObjectIdentity { key: Key::new("", "c"), uid: "4".into(), revision: 13, is_deleting: false });
        assert_eq!(notified(), Some(("c".into(), true, false)));
        shared.put(map("a", "1"));
        shared.remove(ObjectIdentity { key: Key::new("", "b"), uid: "other".into(), revision: 14, is_deleting: false });
        assert_eq!((notified(), notified()), (Some(("a".into(), true, true)), Some(("b".into(), false, false))));
        assert_eq!((names().as_str(), shared.read().undecodable.len(), *shared.revision.borrow()), ("a", 0, 14));
    }
}
