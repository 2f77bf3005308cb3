//! Watches CustomResourceDefinitions and publishes their kinds in the catalog once their names are accepted.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use kinds::{
    catalog::{Catalog, built_in},
    crd::{ServedCrd, version_priority},
    kind::Kind,
    status::Status,
};
use store::{Batch, EventKind, KeyValue, Revision, WatchError, Watcher};
use tokio::{sync::watch, time::timeout};

use crate::{
    error::store_failure,
    storage::{encryption::EncryptedStore, keys},
};

/// How long a request waits for the catalog to catch up with a stored CRD. Normally only a thread handoff.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request waits for new CRDs to be established: the interval at which envtest would otherwise poll.
const ESTABLISH_TIMEOUT: Duration = Duration::from_millis(100);

/// The built-in and custom kinds that this server serves.
pub struct ServedKinds {
    pub catalog: watch::Sender<Arc<Catalog>>,
    /// The revision up to which the catalog reflects CRDs.
    pub crd_revision: watch::Sender<Revision>,
    /// Whether [`catch_up`] also waits for new CRDs to be established.
    pub awaits_new_crds: bool,
}

impl Default for ServedKinds {
    fn default() -> Self {
        ServedKinds {
            catalog: watch::Sender::new(built_in().clone()),
            crd_revision: watch::Sender::default(),
            awaits_new_crds: false,
        }
    }
}

impl ServedKinds {
    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog.borrow().clone()
    }
}

/// Watches CRDs, and holds the kinds of those seen so far.
pub struct CrdWatcher {
    store: Arc<EncryptedStore>,
    kinds: Arc<ServedKinds>,
    /// By store key.
    crds: BTreeMap<Bytes, ServedCrd>,
    watcher: Watcher,
}

pub fn kind() -> &'static Arc<Kind> {
    let definitions = built_in().by_plural("apiextensions.k8s.io", "v1", "customresourcedefinitions");
    definitions.expect("definitions are built in")
}

fn range() -> keys::Range {
    keys::collection(kind(), "")
}

/// Loads all CRDs into the catalog and starts watching them.
pub fn start(store: Arc<EncryptedStore>, kinds: Arc<ServedKinds>) -> Result<CrdWatcher, Status> {
    let (range, snapshot) = (range(), store.snapshot());
    let revision = snapshot.revision();
    let watcher = store.watch(range.start.clone(), range.end.clone(), revision + 1).map_err(store_failure)?;
    let mut crds = BTreeMap::new();
    for kv in snapshot.range(&range.start, &range.end) {
        match kv {
            Ok(kv) => drop(crds.insert(kv.key.clone(), ServedCrd::read(&kv.value))),
            Err(status) => tracing::error!(%status, "failed to read CRD; its kind is not served"),
        }
    }
    drop(snapshot);
    let crd_watcher = CrdWatcher { store, kinds, crds, watcher };
    // A relist may find that the last CRD was deleted.
    let serves_crds = crd_watcher.kinds.catalog().served().count() > built_in().served().count();
    if serves_crds || !crd_watcher.crds.is_empty() {
        crd_watcher.publish();
    }
    crd_watcher.kinds.crd_revision.send_replace(revision);
    Ok(crd_watcher)
}

impl CrdWatcher {
    /// Runs until the store closes.
    pub async fn run(mut self) {
        loop {
            match self.watcher.next().await {
                Ok(batch) => self.apply(&batch),
                Err(WatchError::Closed) => return,
                Err(error @ (WatchError::Slow { .. } | WatchError::Compacted { .. })) => {
                    tracing::debug!(%error, "relisting CRDs");
                    match start(self.store.clone(), self.kinds.clone()) {
                        Ok(restarted) => self = restarted,
                        Err(status) => {
                            return tracing::error!(%status, "failed to restart the CRD watch; new CRDs will not be served");
                        }
                    }
                }
            }
        }
    }

    fn apply(&mut self, batch: &Batch) {
        let mut changed = false;
        for event in &batch.events {
            let key = &event.kv.key;
            changed |= match event.kind {
                EventKind::Delete => self.crds.remove(key).is_some(),
                EventKind::Put => match self.read(&event.kv) {
                    // Keep an unchanged kind, so that its watches stay open.
                    Ok(crd) if self.crds.get(key) == Some(&crd) => false,
                    Ok(crd) => {
                        self.crds.insert(key.clone(), crd);
                        true
                    }
                    Err(status) => {
                        tracing::error!(%status, "failed to read CRD; keeping its previous version");
                        false
                    }
                },
            };
        }
        if changed {
            self.publish();
        }
        self.kinds.crd_revision.send_replace(batch.revision);
    }

    fn read(&self, kv: &Arc<KeyValue>) -> Result<ServedCrd, Status> {
        Ok(ServedCrd::read(&self.store.decrypt_cached(kv)?.value))
    }

    /// Replaces the catalog's custom kinds.
    fn publish(&self) {
        let mut kinds: Vec<&Arc<Kind>> = self.crds.values().flat_map(|definition| &definition.kinds).collect();
        // Clients take a group's first version as the preferred one.
        kinds.sort_by_key(|kind| (&kind.group, Reverse(version_priority(&kind.version)), &kind.plural));
        let kinds = kinds.into_iter().cloned();
        self.kinds.catalog.send_modify(|catalog| *catalog = Arc::new(catalog.with_crd_kinds(kinds)));
    }
}

/// Waits, for a bounded time, until the catalog reflects the stored CRDs. Look a kind up again even if there was
/// nothing to wait for: the catalog may have changed since the first lookup.
pub async fn catch_up(store: &EncryptedStore, kinds: &ServedKinds) {
    if kinds.awaits_new_crds {
        wait_for_new_crds(store, kinds).await;
    }
    wait_for_catalog(store, kinds).await;
}

/// Waits until the CRD controller has written the status of each new CRD.
async fn wait_for_new_crds(store: &EncryptedStore, kinds: &ServedKinds) {
    let (range, mut crd_revision) = (range(), kinds.crd_revision.subscribe());
    let has_new = || store.raw().snapshot().range(&range.start[..]..&range.end[..]).any(|kv| kv.version == 1);
    let _ = timeout(ESTABLISH_TIMEOUT, crd_revision.wait_for(|_| !has_new())).await;
}

async fn wait_for_catalog(store: &EncryptedStore, kinds: &ServedKinds) {
    let range = range();
    let snapshot = store.raw().snapshot();
    let newest: Revision =
        snapshot.range(&range.start[..]..&range.end[..]).map(|kv| kv.mod_revision).max().unwrap_or_default();
    let mut crd_revision = kinds.crd_revision.subscribe();
    let _ = timeout(CATCH_UP_TIMEOUT, crd_revision.wait_for(|crd_revision| *crd_revision >= newest)).await;
}
