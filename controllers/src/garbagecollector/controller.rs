//! Watches the metadata of all kinds. Runs the garbage collector and the event limit, and triggers the namespace, CRD,
//! quota, token and foreign settings controllers.

use std::{
    collections::{HashMap, HashSet, hash_map::Entry},
    sync::Arc,
};

use client::{Client, DynamicEvent, Heartbeat, Key, Metadata, NotSynced, object, watchdog};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kinds::{catalog::Catalog, kind::Kind};
use parking_lot::Mutex;
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
};

use crate::{
    foreign,
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        plan::{ObjectRef, Plan, Resource},
        runner::{Controller, Enqueue, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    garbagecollector::{
        self, Dependent, OwnerState, WaitGraph,
        event_limit::Events,
        graph::{DeletionState, Graph, OwnerLookup, kind_of},
    },
    node::mirror_pods,
    resourcequota,
    selection::ControllerId,
};

/// Capacity of the channel of metadata events from all watches.
const EVENT_BUFFER: usize = 1024;

/// The controllers that react to objects of any kind.
pub struct Subscribers {
    /// The token controller also reacts to created ServiceAccounts.
    pub accounts: mpsc::Sender<Enqueue>,
    pub namespaces: mpsc::Sender<Enqueue>,
    pub crds: mpsc::Sender<Enqueue>,
    pub foreign_settings: mpsc::Sender<Enqueue>,
    /// The quota controller recomputes usage after deletions.
    pub quotas: mpsc::Sender<Enqueue>,
}

pub fn start(builder: &mut ControllerBuilder<'_>, graph: Arc<Mutex<Graph>>, subscribers: Subscribers) {
    let events = Arc::new(Mutex::new(Events::default()));
    let (collector_triggers, event_limit_triggers) = (Triggers::new(), Triggers::new());
    let watch = MetadataWatcher {
        client: builder.executor.client.clone(),
        caches: builder.caches().clone(),
        graph: Arc::clone(&graph),
        events: Arc::clone(&events),
        collector_queue: collector_triggers.sender(),
        event_limit_queue: event_limit_triggers.sender(),
        subscribers,
    };
    let heartbeat = builder.executor.client.watchdog().register("loop/metadata", watchdog::CONTROLLER_STALL_TIMEOUT);
    builder.tasks.spawn(async move { client::supervise(&heartbeat, || watch.run(&heartbeat)).await });
    let client = builder.executor.client.clone();
    let caches = builder.caches().clone();
    builder.run_if_enabled(
        ControllerId::GarbageCollector,
        Arc::new(GarbageCollector { client, caches, graph }),
        collector_triggers,
    );
    builder.run_if_enabled(ControllerId::EventLimit, Arc::new(EventLimitController { events }), event_limit_triggers);
}

/// The kinds being watched.
#[derive(Default)]
struct WatchedKinds {
    /// The catalog generation that `kinds` reflects. `None` until the first watches start.
    generation: Option<u64>,
    /// The kind and its watch task, by group-qualified resource name.
    kinds: HashMap<String, (Arc<Kind>, AbortHandle)>,
    tasks: JoinSet<()>,
    /// Resources whose initial list has not returned.
    unsynced: HashSet<String>,
}

impl WatchedKinds {
    /// Stops the watches of kinds that were removed or redefined, whose version may be gone. Returns whether there were
    /// any.
    fn stop_removed(&mut self, catalog: &Catalog) -> bool {
        let before = self.kinds.len();
        self.kinds.retain(|resource, (kind, task)| {
            let served = catalog.by_plural(&kind.group, &kind.version, &kind.plural);
            let is_unchanged = served.is_some_and(|served| Arc::ptr_eq(served, kind));
            if !is_unchanged {
                task.abort();
                self.unsynced.remove(resource);
            }
            is_unchanged
        });
        while self.tasks.try_join_next().is_some() {}
        self.kinds.len() < before
    }

    /// Watches one version of every kind. Returns the newly watched kinds.
    fn start_watches<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        catalog: &Catalog,
        start_watch: impl Fn(Arc<Kind>) -> F,
    ) -> Vec<Arc<Kind>> {
        self.generation = Some(catalog.generation);
        let mut added = Vec::new();
        // Skip aliases of a stored kind, which would report every object twice.
        for kind in catalog.iter().filter(|kind| kind.alias.is_none() && kind.verbs.contains(&"watch")) {
            if let Entry::Vacant(slot) = self.kinds.entry(kind.resource()) {
                self.unsynced.insert(slot.key().clone());
                slot.insert((kind.clone(), self.tasks.spawn(start_watch(kind.clone()))));
                added.push(kind.clone());
            }
        }
        added
    }

    /// Returns whether an event comes from a current watch. A stopped watch may still have events in the channel.
    /// Events of built-in kinds always pass.
    fn is_watched(&self, kind: &Arc<Kind>) -> bool {
        let is_current =
            || self.kinds.get(&kind.resource()).is_some_and(|(watched_kind, _)| Arc::ptr_eq(watched_kind, kind));
        kind.schema.crd_schema.is_none() || is_current()
    }
}

/// The single consumer of all metadata watches. It never waits for a cache: each controller that it notifies reconciles
/// all its keys once its own cache has synced.
struct MetadataWatcher {
    client: Client,
    caches: Caches,
    graph: Arc<Mutex<Graph>>,
    events: Arc<Mutex<Events>>,
    collector_queue: mpsc::Sender<Enqueue>,
    event_limit_queue: mpsc::Sender<Enqueue>,
    subscribers: Subscribers,
}

impl MetadataWatcher {
    /// A restart relists every kind, which the graph handles like the initial list.
    async fn run(&self, heartbeat: &Heartbeat) {
        let (event_sender, mut event_receiver) = mpsc::channel(EVENT_BUFFER);
        let mut catalog = self.caches.catalog();
        let mut watched = WatchedKinds::default();
        loop {
            heartbeat.beat();
            let kinds = catalog.borrow_and_update().clone();
            if watched.generation != Some(kinds.generation) {
                let start_watch = |kind: Arc<Kind>| {
                    let (client, event_sender) = (self.client.clone(), event_sender.clone());
                    async move { client.watch_kind(kind, event_sender).await }
                };
                let kinds_removed = watched.stop_removed(&kinds);
                let mut added = watched.start_watches(&kinds, start_watch);
                added.retain(|kind| !kind.is_event());
                self.graph.lock().set_catalog(kinds, &added);
                // Objects of a removed kind no longer block deletions or count against quotas.
                if kinds_removed && watched.unsynced.is_empty() {
                    for sender in [&self.collector_queue, &self.subscribers.namespaces, &self.subscribers.quotas] {
                        self.enqueue(sender, vec![Enqueue::All]).await;
                    }
                }
            }
            let (kind, event) = tokio::select! {
                Some(event) = event_receiver.recv() => event,
                Ok(()) = catalog.changed() => continue,
                () = tokio::time::sleep(watchdog::HEARTBEAT_INTERVAL) => continue,
            };
            let kind = &kind;
            if !watched.is_watched(kind) {
                continue;
            }
            self.notify_namespace(kind, &event).await;
            self.notify_quotas(kind, &event).await;
            self.notify_account(kind, &event).await;
            self.enqueue(&self.subscribers.foreign_settings, foreign::controller::requests(kind, &event)).await;
            if kind.is_event() {
                self.track_event(&event).await;
            }
            let listed = matches!(event, DynamicEvent::Listed(_));
            let is_first_list =
                (listed || matches!(event, DynamicEvent::ListFailed)) && watched.unsynced.remove(&kind.resource());
            let touched = if kind.is_event() && !is_first_list { Vec::new() } else { self.update_graph(kind, event) };
            self.notify_crd(kind).await;
            // Enqueue nothing until every kind's first list has returned: an owner that is missing from the graph may
            // just not be listed yet. A failed list counts as returned, because the collector queries the API server
            // for unknown owners. After that, every successful list requeues all keys, since any of them may have
            // waited for that kind.
            match (watched.unsynced.is_empty(), is_first_list || listed) {
                (true, true) => self.enqueue(&self.collector_queue, vec![Enqueue::All]).await,
                (true, false) => {
                    let requests = touched.into_iter().map(|uid| Enqueue::Key(Key::new("", uid), "ownership changed"));
                    self.enqueue(&self.collector_queue, requests.collect()).await;
                }
                _ => {}
            }
        }
    }

    fn update_graph(&self, kind: &Arc<Kind>, event: DynamicEvent) -> Vec<String> {
        // Keep Event objects out of the graph, by recording their kind as listed and empty. They neither own objects
        // nor have owners.
        let event = if kind.is_event() { DynamicEvent::Listed(Vec::new()) } else { event };
        self.graph.lock().apply(kind, event)
    }

    async fn enqueue(&self, sender: &mpsc::Sender<Enqueue>, requests: Vec<Enqueue>) {
        for enqueue in requests {
            // The channel of a disabled controller is closed.
            let _ = sender.send(enqueue).await;
        }
    }

    /// Enqueues a terminating namespace whose contents changed.
    async fn notify_namespace(&self, kind: &Kind, event: &DynamicEvent) {
        if !kind.namespaced() {
            return;
        }
        let metadata = match event {
            DynamicEvent::Put(metadata) | DynamicEvent::Deleted(metadata) => metadata,
            DynamicEvent::Listed(_) => return self.enqueue(&self.subscribers.namespaces, vec![Enqueue::All]).await,
            DynamicEvent::ListFailed => return,
        };
        let key = Key::new("", &metadata.namespace);
        let Ok(namespaces) = self.caches.namespaces.read() else { return };
        if namespaces.by_key(&key).is_some_and(|n| object::is_deleting(&*n)) {
            self.enqueue(&self.subscribers.namespaces, vec![Enqueue::Key(key, "its content changed")]).await;
        }
    }

    /// Enqueues a terminating CRD whose objects changed. Call it after updating the graph, which that controller waits
    /// for.
    async fn notify_crd(&self, kind: &Kind) {
        if kind.schema.crd_schema.is_none() {
            return;
        }
        let key = Key::new("", kind.resource());
        let Ok(crds) = self.caches.crds.read() else { return };
        if crds.by_key(&key).is_some_and(|d| object::is_deleting(&*d)) {
            self.enqueue(&self.subscribers.crds, vec![Enqueue::Key(key, "its objects changed")]).await;
        }
    }

    /// Enqueues the quotas of a deleted object's namespace that count its kind.
    async fn notify_quotas(&self, kind: &Kind, event: &DynamicEvent) {
        let requests = match event {
            _ if kind.is_event() => return,
            DynamicEvent::Deleted(metadata) => {
                let quotas = self.caches.quotas.read().map(|it| it.list_in(&metadata.namespace)).unwrap_or_default();
                let counting = quotas.iter().filter(|quota| resourcequota::counts(quota, kind));
                counting.map(|quota| Enqueue::Key(Key::of(&**quota), "an object was deleted")).collect()
            }
            DynamicEvent::Listed(_) => vec![Enqueue::All],
            DynamicEvent::Put(_) | DynamicEvent::ListFailed => return,
        };
        self.enqueue(&self.subscribers.quotas, requests).await;
    }

    async fn notify_account(&self, kind: &Kind, event: &DynamicEvent) {
        let requests = match event {
            _ if kind.resource() != "serviceaccounts" => return,
            DynamicEvent::Put(account) | DynamicEvent::Deleted(account) => {
                vec![Enqueue::Key(Key::new(&account.namespace, &account.name), "the account changed")]
            }
            DynamicEvent::Listed(_) => vec![Enqueue::All],
            DynamicEvent::ListFailed => return,
        };
        self.enqueue(&self.subscribers.accounts, requests).await;
    }

    async fn track_event(&self, event: &DynamicEvent) {
        let key = |m: &Metadata| Key::new(&m.namespace, &m.name);
        let touched = match event {
            DynamicEvent::Deleted(metadata) => {
                self.events.lock().remove(&key(metadata));
                Vec::new()
            }
            DynamicEvent::Put(metadata) => self.events.lock().put(key(metadata)).into_iter().collect(),
            DynamicEvent::ListFailed => Vec::new(),
            DynamicEvent::Listed(objects) => {
                let mut events = self.events.lock();
                events.retain(&objects.iter().map(key).collect::<HashSet<Key>>());
                objects.iter().for_each(|m| drop(events.put(key(m))));
                events.surplus().cloned().collect()
            }
        };
        let requests = touched.into_iter().map(|key| Enqueue::Key(key, "event limit exceeded")).collect();
        self.enqueue(&self.event_limit_queue, requests).await;
    }
}

/// Its keys have an object's UID as the name, and no namespace.
struct GarbageCollector {
    client: Client,
    caches: Caches,
    graph: Arc<Mutex<Graph>>,
}

impl Controller for GarbageCollector {
    const NAME: &'static str = "garbage-collector-controller";
    const WORKERS: usize = 16;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok(self.graph.lock().candidates().into_iter().map(|uid| Key::new("", uid)).collect())
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        let uid = &item.key.name;
        if self.graph.lock().is_blocked(uid) {
            return Ok(Plan::nothing());
        }
        let Some(node) = self.graph.lock().node(uid).cloned() else { return Ok(Plan::nothing()) };
        let target = ObjectRef::named(node.resource.clone(), &node.namespace, &node.name);
        // The graph only selects candidates. Decisions use fresh state from the API server.
        let Some(Dependent { target, metadata }) = self.fetch(target, uid).await? else { return Ok(Plan::nothing()) };
        let mut owners = Vec::with_capacity(metadata.owner_references.len());
        for owner in &metadata.owner_references {
            owners.push(self.owner_state_of(owner, &metadata.namespace).await?);
        }
        let deletion_state = DeletionState::of(&metadata);
        if deletion_state == DeletionState::Alive
            && owners == [OwnerState::Gone]
            && self.is_mirror_pod(&target, &metadata).await?
        {
            return Ok(Plan::nothing());
        }
        let needs_dependents = matches!(deletion_state, DeletionState::Foreground | DeletionState::Orphaning)
            || owners.contains(&OwnerState::Waiting);
        let dependents = if needs_dependents { self.dependents(uid, &target.namespace).await? } else { Vec::new() };
        let wait_graph = if self.graph.lock().waits_for_itself(uid) { WaitGraph::Cyclic } else { WaitGraph::Acyclic };
        Ok(garbagecollector::plan(&garbagecollector::Input {
            target,
            metadata: &metadata,
            owners: &owners,
            dependents: &dependents,
            wait_graph,
        }))
    }
}

impl GarbageCollector {
    /// Whether the object is a mirror pod, which is left to [`mirror_pods`].
    async fn is_mirror_pod(&self, target: &ObjectRef, metadata: &Metadata) -> client::Result<bool> {
        let is_pod = target.resource.group.is_empty() && &*target.resource.plural == "pods";
        if !is_pod || metadata.owner_references.iter().all(|owner| owner.kind != "Node") {
            return Ok(false);
        }
        match self.client.get::<shared::views::pod::Pod>(&target.namespace, &target.name).await {
            Ok(pod) => Ok(mirror_pods::owner(&pod).is_some()),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Fetches an object through a served version. Returns `None` if it is gone or has another UID.
    async fn fetch(&self, target: ObjectRef, uid: &str) -> client::Result<Option<Dependent>> {
        let (catalog, ObjectRef { resource, namespace, name }) = (self.caches.catalog(), target);
        let served = || kind_of(&catalog.borrow(), &resource.api_version(), &resource.kind).cloned();
        let Some(kind) = served() else { return Ok(None) };
        match self.client.metadata(&kind, &namespace, &name).await {
            Ok(metadata) => {
                let target = ObjectRef { resource: Resource::of_kind(&kind), namespace, name };
                Ok((metadata.uid == uid).then_some(Dependent { target, metadata }))
            }
            // A 404 proves that the object is gone only if its version is still served, because a version that was
            // removed in the meantime also returns 404.
            Err(error) if error.is_not_found() && served().is_some_and(|current| Arc::ptr_eq(&current, &kind)) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Resolves an owner. Only the API server can confirm that it is gone. The graph suffices to show that it is alive:
    /// if the graph is stale, the pending deletion requeues this object.
    async fn owner_state_of(&self, reference: &OwnerReference, namespace: &str) -> client::Result<OwnerState> {
        let owner_state = |deletion_state: DeletionState| {
            if deletion_state == DeletionState::Foreground { OwnerState::Waiting } else { OwnerState::Alive }
        };
        let catalog = self.caches.catalog().borrow().clone();
        // The API server cannot be asked about a kind that it does not serve, so only the graph can report a deletion.
        let unserved =
            || if self.graph.lock().is_deleted(&reference.uid) { OwnerState::Gone } else { OwnerState::Unknown };
        let Some(kind) = kind_of(&catalog, &reference.api_version, &reference.kind) else { return Ok(unserved()) };
        if kind.namespaced() && namespace.is_empty() {
            return Ok(OwnerState::Unresolvable);
        }
        let in_other_namespace = {
            let graph = self.graph.lock();
            if graph.lookup_owner(reference, namespace) == OwnerLookup::Matches {
                return Ok(graph.node(&reference.uid).map_or(OwnerState::Alive, |n| owner_state(n.state)));
            }
            graph.is_in_other_namespace(&reference.uid, namespace)
        };
        let namespace = if kind.namespaced() { namespace } else { "" };
        let target = ObjectRef::named(Resource::of_kind(kind), namespace, &reference.name);
        Ok(match self.fetch(target, &reference.uid).await? {
            Some(owner) => owner_state(DeletionState::of(&owner.metadata)),
            None if kind_of(&self.caches.catalog().borrow(), &reference.api_version, &reference.kind).is_none() => {
                unserved()
            }
            None if in_other_namespace => OwnerState::OtherNamespace,
            None => OwnerState::Gone,
        })
    }

    /// Returns all dependents of an object. Fails if a kind cannot be listed, because a dependent that should have been
    /// orphaned would later be collected.
    async fn dependents(&self, uid: &str, namespace: &str) -> client::Result<Vec<Dependent>> {
        let (known_dependents, unlisted_kinds): (Vec<(String, ObjectRef)>, _) = {
            let graph = self.graph.lock();
            let nodes = graph.dependents(uid).into_iter().filter_map(|id| Some((graph.node(&id)?.clone(), id)));
            (
                nodes.map(|(n, id)| (id, ObjectRef::named(n.resource.clone(), &n.namespace, &n.name))).collect(),
                graph.unlisted(),
            )
        };
        let mut dependents = Vec::with_capacity(known_dependents.len());
        for (uid, target) in known_dependents {
            dependents.extend(self.fetch(target, &uid).await?);
        }
        for kind in unlisted_kinds {
            let objects = self.client.list_metadata(&kind, namespace).await?.items;
            let unknown = objects.into_iter().filter(|m| dependents.iter().all(|d| d.metadata.uid != m.uid));
            let owned = unknown.filter(|m| m.owner_references.iter().any(|o| o.uid == uid));
            let found: Vec<Dependent> = owned
                .map(|m| Dependent {
                    target: ObjectRef::named(Resource::of_kind(&kind), &m.namespace, &m.name),
                    metadata: m,
                })
                .collect();
            dependents.extend(found);
        }
        Ok(dependents)
    }
}

/// Deletes the oldest events beyond the limit.
struct EventLimitController {
    events: Arc<Mutex<Events>>,
}

impl Controller for EventLimitController {
    const NAME: &'static str = "event-limit-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok(self.events.lock().surplus().cloned().collect())
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        Ok(self.events.lock().plan(&item.key))
    }
}
