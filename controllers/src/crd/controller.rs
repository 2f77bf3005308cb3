//! The CRD naming and finalizer controllers.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use client::{Client, Key, NotSynced, object};
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::{
    crd::{Crd, Version, finalizer, naming},
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        plan::{Plan, Resource},
        runner::{Controller, Enqueue, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    garbagecollector::graph::Graph,
};

/// How often the objects of a terminating CRD are listed if no enabled controller watches them.
const UNWATCHED_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Covers a change of the leader. A dependent that cannot be deleted holds its owner's CRD no longer than this.
const MAX_COLLECTION_SECONDS: i64 = 60;

/// Starts both controllers. The returned channel enqueues a terminating CRD.
pub fn start(builder: &mut ControllerBuilder<'_>, graph: Option<Arc<Mutex<Graph>>>) -> mpsc::Sender<Enqueue> {
    let caches = builder.caches().clone();
    let triggers = Triggers::new().on(&caches.crds, "a CRD of the group changed", |change| {
        let crd = change.new.as_ref().or(change.old.as_ref());
        crd.map(|crd| Key::new("", &crd.spec.group)).into_iter().collect()
    });
    builder.run(Arc::new(NamingController { caches: caches.clone() }), triggers);
    let triggers = Triggers::new().on(&caches.crds, "the CRD changed", |change| match &change.new {
        Some(crd) if object::is_deleting(&**crd) => vec![change.key.clone()],
        _ => Vec::new(),
    });
    let sender = triggers.sender();
    let client = builder.executor.client.clone();
    builder.run(Arc::new(CrdFinalizerController { client, caches, graph, emptied_at: Mutex::default() }), triggers);
    sender
}

/// Keyed by API group, because name conflicts only arise within a group.
struct NamingController {
    caches: Caches,
}

impl Controller for NamingController {
    const NAME: &'static str = "crd-naming-controller";
    const WORKERS: usize = 8;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let crds = self.caches.crds.read()?.list();
        let groups: BTreeSet<&str> = crds.iter().map(|crd| &*crd.spec.group).collect();
        Ok(groups.into_iter().map(|group| Key::new("", group)).collect())
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        Ok(naming::plan(&self.caches.crds_in(&item.key.name)?, now))
    }
}

struct CrdFinalizerController {
    client: Client,
    caches: Caches,
    /// The garbage collector's ownership graph, if the metadata of all kinds is watched.
    graph: Option<Arc<Mutex<Graph>>>,
    /// Since when each CRD that has no objects left waits for their dependents, by its name.
    emptied_at: Mutex<HashMap<String, Timestamp>>,
}

impl Controller for CrdFinalizerController {
    const NAME: &'static str = "crd-finalizer-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let crds = self.caches.crds.read()?.list();
        Ok(crds.iter().filter(|crd| object::is_deleting(&***crd)).map(|crd| Key::of(&**crd)).collect())
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let crd = self.caches.crds.read()?.by_key(&item.key);
        let Some(crd) = crd.filter(|crd| object::is_deleting(&**crd)) else {
            self.emptied_at.lock().remove(&item.key.name);
            return Ok(Plan::nothing());
        };
        let remaining = self.remaining(&crd).await?;
        let plan = finalizer::plan(&finalizer::Input { crd: &crd, remaining: &remaining, now });
        let Some(graph) = &self.graph else { return Ok(plan.requeue_after(Some(UNWATCHED_POLL_INTERVAL))) };
        // Wait until the garbage collector's graph has exactly the remaining objects. It must see each object and its
        // deletion while the resource is still served, because afterwards it cannot check whether an owner is gone.
        // Each event that it sees triggers another reconcile here.
        if matches!(&remaining, finalizer::Remaining::Objects(kind, objects) if !graph.lock().has_exactly(kind, objects))
        {
            return Ok(Plan::nothing());
        }
        // Only this process has seen those deletions. Once the CRD is gone, its successor would collect no dependent.
        if let finalizer::Remaining::Objects(kind, objects) = &remaining
            && objects.is_empty()
            && graph.lock().may_have_dependents_of(kind)
        {
            let emptied_at = *self.emptied_at.lock().entry(item.key.name.clone()).or_insert(now);
            if now.as_second() - emptied_at.as_second() < MAX_COLLECTION_SECONDS {
                return Ok(Plan::nothing().requeue_after(Some(UNWATCHED_POLL_INTERVAL)));
            }
        }
        self.emptied_at.lock().remove(&item.key.name);
        Ok(plan)
    }
}

impl CrdFinalizerController {
    async fn remaining(&self, crd: &Crd) -> client::Result<finalizer::Remaining> {
        if crd.overlaps_built_in() {
            return Ok(finalizer::Remaining::BuiltIn);
        }
        if !crd.is_established() {
            return Ok(finalizer::Remaining::NeverEstablished);
        }
        let catalog = self.caches.catalog().borrow().clone();
        let spec = &crd.spec;
        // Any served version lists all objects.
        let served = |version: &Version| catalog.by_plural(&spec.group, &version.name, &spec.names.plural);
        let Some(kind) = spec.versions.iter().find_map(served) else { return Ok(finalizer::Remaining::NotServed) };
        let objects = self.client.list_metadata(kind, "").await?.items;
        Ok(finalizer::Remaining::Objects(Resource::of_kind(kind), objects))
    }
}
