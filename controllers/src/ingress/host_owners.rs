//! Records on the built-in IngressClass which namespace owns each host, and on each further class that it is one.

use std::{sync::Arc, time::Duration};

use api::{
    net::gateway::{GatewayGraph, kinds},
    resource::ApiResource,
};
use client::{Cache, Change, Client, Key, NotSynced, object};
use ingress_config::{
    acme::class_name,
    classes::{Classes, FURTHER_CLASS_ANNOTATION, NotServed},
    has_same_routes,
    hosts::{
        COPY_NAMESPACE, ClaimSources, HostOwners, IngressLookup, JOURNAL_ANNOTATION, JOURNAL_NAMESPACE, Journal,
        OWNERS_ANNOTATION, OwnerTracker, Sharing, claims, holds_record, ingress_hosts, record_or_copy,
    },
};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::{Namespace, Node},
        networking::v1::{Ingress, IngressClass},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use shared::custom_cache::CustomCache;

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        custom_kinds::restart_on_crd_change,
        executor::Executor,
        mappers::{Enqueued, bind},
        plan::{ObjectRef, Plan, Step, Subresource, Write},
        runner::{self, Controller, Enqueue, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    gateway::controller::{has_gateways, key_if_changed, single_key},
    ingress::index,
    networkpolicy::copies,
};

/// More changes than this are written to the record. A record of this size needs no journal.
const MAX_BATCH_BYTES: usize = 4 << 10;
/// Users read the record, so it lags behind the journal no longer than this.
const COMPACTION_DELAY: Duration = Duration::from_secs(10);
/// A batch outlasts its compaction, for the readers whose watch of the record lags.
const JOURNAL_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub struct Input<'a> {
    pub sources: ClaimSources<'a>,
    /// Whether some node reads only the record, and not the journal. See `api::release_0_3_0`.
    pub has_old_nodes: bool,
    pub now: Timestamp,
}

/// Writes the changed owners to the journal, or compacts them into the record and its copy.
pub fn plan(tracker: &mut OwnerTracker, input: Input<'_>) -> Plan {
    let ClaimSources { classes, graph, .. } = input.sources;
    let mut writes = record_further_classes(classes);
    let Some(record) = record_or_copy(classes, graph.namespaces) else {
        writes.extend(create_record(input.sources));
        return Plan::nothing().then(Step::parallel(writes));
    };
    let changes = tracker.decide(input.sources);
    let has_changes = !changes.is_empty();
    let reader = tracker.reader();
    let mut batch = reader.journaled().clone();
    batch.extend(changes);
    let journal = Journal::of(graph.namespaces);
    let holder = find_namespace(graph, JOURNAL_NAMESPACE);
    let write_journal = |text: Option<String>| {
        holder.map(|holder| annotate(ObjectRef::of(holder), &holder.metadata, &json!({JOURNAL_ANNOTATION: text})))
    };
    // A clock that is set back delays nothing for long.
    let age = journal.started().map(|started| Duration::from_secs(input.now.as_second().abs_diff(started)));
    let compaction_in = COMPACTION_DELAY.saturating_sub(age.unwrap_or_default());
    let fits_journal = holder.is_some()
        && !input.has_old_nodes
        && record.len() > MAX_BATCH_BYTES
        && json!(batch).to_string().len() <= MAX_BATCH_BYTES
        && (reader.journaled().is_empty() || !compaction_in.is_zero());
    let may_wait = batch.is_empty() || fits_journal;
    let copies_differ = !write_record(input.sources, record).is_empty();
    if copies_differ || !may_wait {
        let mut owners = HostOwners::clone(reader.owners());
        owners.apply(&batch);
        let compacted = owners.to_record();
        writes.extend(write_record(input.sources, &compacted));
        // The record may be as it was before, when hosts came and went.
        let would_apply = !journal.changes_since(&Journal::digest(&compacted)).is_empty();
        let removal = if would_apply { write_journal(None) } else { None };
        return Plan::nothing().then(Step::parallel(writes)).then(Step::parallel(Vec::from_iter(removal)));
    }
    let removal_in = JOURNAL_LIFETIME.saturating_sub(age.unwrap_or(JOURNAL_LIFETIME));
    let mut requeue_after = None;
    if has_changes {
        writes.extend(write_journal(Some(journal.with_changes(reader.digest(), batch, input.now.as_second()))));
    } else if !batch.is_empty() {
        requeue_after = Some(compaction_in);
    } else if !removal_in.is_zero() {
        requeue_after = Some(removal_in);
    } else if Journal::text(graph.namespaces).is_some() {
        writes.extend(write_journal(None));
    }
    Plan::nothing().then(Step::parallel(writes)).requeue_after(requeue_after)
}

/// Returns the namespaces with the copy of the record, and with the journal.
pub fn record_holders(namespaces: &Cache<Namespace>) -> Vec<Arc<Namespace>> {
    [COPY_NAMESPACE, JOURNAL_NAMESPACE].into_iter().filter_map(|name| namespaces.get("", name)).collect()
}

/// A cluster with neither a record nor its copy is new, or comes from a release in which hosts had no owners: what its
/// namespaces share so far is first declared as shared.
fn create_record(ClaimSources { classes, graph, ingresses }: ClaimSources<'_>) -> Option<Write> {
    let class = built_in_class(classes)?;
    let ingresses = ingresses.all();
    let mut sharing = Sharing::of(classes);
    sharing.adopt(&claims(&ingresses, classes, graph), &ingresses, classes);
    sharing.adopt_gateway_certificates(graph, &ingresses, classes);
    let mut annotations = sharing.to_annotations();
    annotations.insert(OWNERS_ANNOTATION, HostOwners::default().to_record());
    Some(annotate(ObjectRef::of(class), &class.metadata, &json!(annotations)))
}

/// Returns the writes for those of the class and the copy that have another record.
fn write_record(sources: ClaimSources<'_>, record: &str) -> Vec<Write> {
    let class = built_in_class(sources.classes).map(|class| (ObjectRef::of(class), &class.metadata));
    let copy = find_namespace(sources.graph, COPY_NAMESPACE).map(|holder| (ObjectRef::of(holder), &holder.metadata));
    let mut writes = Vec::new();
    for (target, metadata) in class.into_iter().chain(copy) {
        let stored = metadata.annotations.as_ref().and_then(|annotations| annotations.get(OWNERS_ANNOTATION));
        if stored.map(String::as_str) != Some(record) {
            writes.push(annotate(target, metadata, &json!({OWNERS_ANNOTATION: record})));
        }
    }
    writes
}

/// Without this record, deleting the first class would publish the next one.
fn record_further_classes(classes: &[Arc<IngressClass>]) -> Vec<Write> {
    let settings = Classes::new(classes);
    let is_unrecorded = |class: &&IngressClass| {
        settings.get(Some(object::name(*class))).is_some_and(|it| it.listen == Err(NotServed::FurtherClass))
            && object::annotation(*class, FURTHER_CLASS_ANNOTATION).is_none()
    };
    let record = json!({FURTHER_CLASS_ANNOTATION: "true"});
    let unrecorded = classes.iter().map(Arc::as_ref).filter(is_unrecorded);
    unrecorded.map(|class| annotate(ObjectRef::of(class), &class.metadata, &record)).collect()
}

fn annotate(target: ObjectRef, metadata: &ObjectMeta, annotations: &Value) -> Write {
    let patch = json!({"metadata": {"resourceVersion": metadata.resource_version, "annotations": annotations}});
    Write::merge(target, Subresource::Main, patch)
}

fn built_in_class(classes: &[Arc<IngressClass>]) -> Option<&IngressClass> {
    let built_in = class_name();
    classes.iter().map(Arc::as_ref).find(|class| object::name(*class) == built_in)
}

fn find_namespace<'a>(graph: GatewayGraph<'a>, name: &str) -> Option<&'a Namespace> {
    graph.namespaces.iter().map(Arc::as_ref).find(|namespace| object::name(*namespace) == name)
}

/// Runs the controller, and restarts it when Gateway API CRDs are installed or removed.
pub fn start(builder: &mut ControllerBuilder<'_>) {
    restart_on_crd_change(builder, kinds(), run);
}

async fn run(executor: Executor, served: Vec<Arc<ApiResource>>) {
    let controller = Arc::new(HostOwnersController::new(&executor.client, executor.caches.clone(), &served));
    let caches = &executor.caches;
    let triggers = Triggers::new()
        .try_on(&caches.ingresses, "an ingress changed", bind(&controller, |this, change| Ok(this.on_ingress(change))))
        .try_on(&caches.ingress_classes, "a class changed", bind(&controller, HostOwnersController::on_class))
        .on(&caches.nodes, "the release of a node changed", |change| key_if_changed(change, is_old_node))
        .try_on(
            &caches.namespaces,
            "a namespace changed",
            bind(&controller, |this, change| Ok(this.on_namespace(change))),
        );
    let sender = triggers.sender();
    let mut gateways = controller.gateways.subscribe();
    let forward = async move {
        loop {
            gateways.changed().await;
            // The controller stops together with this future.
            let _ = sender.send(Enqueue::Key(Key::default(), "a Gateway API object changed")).await;
        }
    };
    tokio::join!(runner::run_controller(controller, executor.clone(), triggers), forward);
}

/// A node that reads no peer sets of NetworkPolicies reads no journal either. See `api::release_0_3_0`.
fn is_old_node(node: &Node) -> bool {
    copies::are_read_by(node)
}

struct IndexedIngresses<'a>(&'a Cache<Ingress>);

impl IngressLookup for IndexedIngresses<'_> {
    fn all(&self) -> Vec<Arc<Ingress>> {
        self.0.list()
    }

    fn with_host(&self, host: &str) -> Vec<Arc<Ingress>> {
        index::with_host(self.0, host)
    }
}

struct HostOwnersController {
    caches: Caches,
    gateways: CustomCache,
    tracker: Mutex<OwnerTracker>,
}

impl HostOwnersController {
    fn new(client: &Client, caches: Caches, served: &[Arc<ApiResource>]) -> HostOwnersController {
        HostOwnersController { caches, gateways: CustomCache::start(client, served), tracker: Mutex::default() }
    }

    fn on_ingress(&self, change: &Change<Ingress>) -> Vec<Key> {
        if let (Some(old), Some(new)) = (&change.old, &change.new)
            && has_same_routes(old, new)
        {
            return Vec::new();
        }
        let hosts = change.old.iter().chain(&change.new).flat_map(|ingress| ingress_hosts(ingress)).collect();
        self.tracker.lock().touch(hosts);
        single_key()
    }

    fn on_class(&self, _: &Change<IngressClass>) -> Enqueued {
        self.keys()
    }

    fn on_namespace(&self, change: &Change<Namespace>) -> Vec<Key> {
        if holds_record(&change.key.name) {
            return single_key();
        }
        // Only Gateways select namespaces.
        if !has_gateways(&self.gateways) {
            return Vec::new();
        }
        key_if_changed(change, |namespace| namespace.metadata.labels.clone())
    }
}

impl Controller for HostOwnersController {
    const NAME: &'static str = "ingress-host-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        self.tracker.lock().touch_all();
        Ok(single_key())
    }

    async fn plan(&self, _: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        // Locked before the caches are read, so that they have every change that the tracker knows of.
        let mut tracker = self.tracker.lock();
        // Without the Gateways, their hosts would seem unused.
        let Some(objects) = self.gateways.snapshot() else { return Ok(Plan::nothing()) };
        let namespaces = self.caches.namespaces.read()?;
        let has_objects = objects.values().any(|of_kind| !of_kind.is_empty());
        let namespaces = if has_objects { namespaces.list() } else { record_holders(namespaces) };
        let classes = self.caches.ingress_classes.read()?.list();
        let ingresses = IndexedIngresses(self.caches.ingresses.read()?);
        let graph = GatewayGraph { objects: &objects, namespaces: &namespaces };
        let sources = ClaimSources { classes: &classes, graph, ingresses: &ingresses };
        let has_old_nodes = self.caches.nodes.read()?.list().iter().any(|node| is_old_node(node));
        Ok(plan(&mut tracker, Input { sources, has_old_nodes, now }))
    }
}

#[cfg(test)]
mod tests;
