//! The controller for foreign settings. It has no watch of its own: annotations and labels come from the shared caches,
//! and the names of other objects from the garbage collector's watch of metadata.

use std::{collections::BTreeSet, sync::Arc};

use client::{Change, CheckedCache, Client, DynamicEvent, Key, NotSynced, Object, object};
use http::Method;
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::{DaemonSet, Deployment, StatefulSet},
    core::v1::PodTemplateSpec,
};
use kinds::{kind::Kind, policy::helm_chart};
use parking_lot::Mutex;
use serde_json::Value;
use shared::foreign::{Consumer, Subject};
use tokio::sync::mpsc;

use crate::framework::{
    builder::ControllerBuilder,
    caches::Caches,
    plan::{ObjectRef, Plan, Resource},
    runner::{Controller, Enqueue, ReconcileError, Triggers},
    workqueue::WorkItem,
};

const CHART: &str = "HelmChart";
const CHART_CONFIG: &str = "HelmChartConfig";
/// An index of the few workloads that run a [`Consumer`], under this same key.
const WITH_PROGRAM: &str = "program";

/// Returns the queue for [`requests`].
pub fn start(builder: &mut ControllerBuilder<'_>) -> mpsc::Sender<Enqueue> {
    let caches = builder.caches().clone();
    let known = KnownKeys::default();
    caches.deployments.add_index(WITH_PROGRAM, program_terms);
    caches.daemon_sets.add_index(WITH_PROGRAM, program_terms);
    caches.stateful_sets.add_index(WITH_PROGRAM, program_terms);
    let triggers = Triggers::new()
        .on(&caches.services, "its metadata changed", on_metadata_change)
        .on(&caches.ingresses, "its metadata changed", on_metadata_change)
        .on(&caches.claims, "its metadata changed", on_metadata_change)
        .on(&caches.nodes, "its metadata changed", on_metadata_change)
        .on(&caches.deployments, "a program was removed", on_uninstall::<Deployment>(Arc::clone(&known)))
        .on(&caches.daemon_sets, "a program was removed", on_uninstall::<DaemonSet>(Arc::clone(&known)))
        .on(&caches.stateful_sets, "a program was removed", on_uninstall::<StatefulSet>(Arc::clone(&known)));
    let queue = triggers.sender();
    let client = builder.executor.client.clone();
    builder.run(Arc::new(ForeignSettingsController { client, caches, known }), triggers);
    queue
}

/// Selects the objects of a metadata event that may be foreign settings as a whole.
pub fn requests(kind: &Kind, event: &DynamicEvent) -> Vec<Enqueue> {
    let objects = match event {
        DynamicEvent::Put(metadata) | DynamicEvent::Deleted(metadata) => std::slice::from_ref(metadata),
        DynamicEvent::Listed(objects) => objects.as_slice(),
        DynamicEvent::ListFailed => &[],
    };
    // A deleted HelmChart may leave its HelmChartConfig behind.
    let is_deleted_chart = kind.kind == CHART && matches!(event, DynamicEvent::Deleted(_));
    let subjects = objects.iter().map(|metadata| Subject {
        group: &kind.group,
        kind: if is_deleted_chart { CHART_CONFIG } else { &kind.kind },
        namespace: &metadata.namespace,
        name: &metadata.name,
        ..Subject::default()
    });
    subjects.filter_map(candidate_key).map(|key| Enqueue::Key(key, "it changed")).collect()
}

/// The keys of the objects that had foreign settings at their last reconcile.
type KnownKeys = Arc<Mutex<BTreeSet<Key>>>;

/// Its keys have `GROUP/KIND/NAME` as the name.
struct ForeignSettingsController {
    client: Client,
    caches: Caches,
    known: KnownKeys,
}

impl Controller for ForeignSettingsController {
    const NAME: &'static str = "foreign-settings-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let Caches { services, ingresses, claims, nodes, .. } = &self.caches;
        let known = self.known.lock().iter().cloned().collect();
        Ok([known, candidates(services)?, candidates(ingresses)?, candidates(claims)?, candidates(nodes)?].concat())
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let key = &item.key;
        let parts = Vec::from_iter(key.name.splitn(3, '/'));
        let [group, kind, name] = parts[..] else { return Ok(Plan::nothing()) };
        let target = Key::new(&key.namespace, name);
        self.known.lock().remove(key);
        let Some((kind, found)) = self.get(group, kind, &target).await? else {
            return Ok(Plan::nothing());
        };
        let metadata = object::from_value(&found["metadata"]).unwrap_or_default();
        if candidate_key(super::subject(group, &kind.kind, &metadata)).is_some() {
            self.known.lock().insert(key.clone());
        }
        let mut installed = programs(&self.caches.deployments.read()?.by_index(WITH_PROGRAM, WITH_PROGRAM));
        installed.extend(programs(&self.caches.daemon_sets.read()?.by_index(WITH_PROGRAM, WITH_PROGRAM)));
        installed.extend(programs(&self.caches.stateful_sets.read()?.by_index(WITH_PROGRAM, WITH_PROGRAM)));
        if kind.kind == CHART_CONFIG && self.get(helm_chart::GROUP, CHART, &target).await?.is_some() {
            installed.insert(Consumer::HelmChart);
        }
        Ok(super::plan(&kind, &found, &installed, now))
    }
}

impl ForeignSettingsController {
    async fn get(&self, group: &str, kind: &str, key: &Key) -> client::Result<Option<(Arc<Kind>, Value)>> {
        let catalog = Arc::clone(&self.caches.catalog().borrow());
        let Some(kind) = catalog.served().find(|it| it.group == group && it.kind == kind) else { return Ok(None) };
        let path = ObjectRef::named(Resource::of_kind(kind), &key.namespace, &key.name).path();
        match self.client.call(Method::GET, path, None).await {
            Ok(found) => Ok(Some((Arc::clone(kind), found))),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn candidate_key(subject: Subject<'_>) -> Option<Key> {
    let Subject { group, kind, namespace, name, .. } = subject;
    let is_candidate = subject.is_class() || !subject.foreign_settings().is_empty();
    is_candidate.then(|| Key::new(namespace, format!("{group}/{kind}/{name}")))
}

fn cached_key<K: Object>(cached: &Arc<K>) -> Option<Key> {
    candidate_key(super::subject(K::GROUP, K::KIND, cached.meta()))
}

fn candidates<K: Object>(cache: &CheckedCache<K>) -> Result<Vec<Key>, NotSynced> {
    Ok(cache.read()?.list().iter().filter_map(cached_key).collect())
}

fn on_metadata_change<K: Object>(change: &Change<K>) -> Vec<Key> {
    if let (Some(old), Some(new)) = (&change.old, &change.new)
        && object::uid(&**old) == object::uid(&**new)
        && old.meta().annotations == new.meta().annotations
        && old.meta().labels == new.meta().labels
    {
        return Vec::new();
    }
    change.old.iter().chain(&change.new).filter_map(cached_key).take(1).collect()
}

fn on_uninstall<K: Workload>(known: KnownKeys) -> impl Fn(&Change<K>) -> Vec<Key> + Send + Sync + 'static {
    move |change| {
        let is_kept = programs(change.old.as_slice()).is_subset(&programs(change.new.as_slice()));
        if is_kept { Vec::new() } else { known.lock().iter().cloned().collect() }
    }
}

fn programs<K: Workload>(workloads: &[Arc<K>]) -> BTreeSet<Consumer> {
    workloads.iter().flat_map(|workload| programs_of(&**workload)).collect()
}

fn program_terms<K: Workload>(workload: &K) -> Vec<String> {
    programs_of(workload).take(1).map(|_| WITH_PROGRAM.to_owned()).collect()
}

fn programs_of<K: Workload>(workload: &K) -> impl Iterator<Item = Consumer> {
    let spec = workload.template().spec.as_ref().filter(|_| workload.replicas() != Some(0));
    let containers = spec.into_iter().flat_map(|spec| &spec.containers);
    containers.filter_map(|container| container.image.as_deref()).filter_map(Consumer::of_image)
}

trait Workload: Object {
    fn replicas(&self) -> Option<i32>;

    fn template(&self) -> &PodTemplateSpec;
}

impl Workload for Deployment {
    fn replicas(&self) -> Option<i32> {
        self.spec.replicas
    }

    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }
}

impl Workload for DaemonSet {
    fn replicas(&self) -> Option<i32> {
        None
    }

    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }
}

impl Workload for StatefulSet {
    fn replicas(&self) -> Option<i32> {
        self.spec.replicas
    }

    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }
}
