//! The controllers that install the Helm CRDs and reconcile HelmCharts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{meta, well_known::HELM_CHART_LABEL};
use client::{Change, Client, DeleteOptions, DynamicEvent, Key, ListParams, Metadata, NotSynced, Object, object};
use http::Method;
use jiff::Timestamp;
use k8s_openapi::{
    ByteString,
    api::{
        batch::v1::Job,
        core::v1::{ConfigMap, Pod as WholePod, Secret, ServiceAccount},
        rbac::v1::ClusterRoleBinding,
    },
};
use kinds::{
    catalog::{Catalog, core},
    kind::Kind,
    policy::helm_chart::{
        self, CHARTS, CONFIGS, GROUP, JOB_OBJECT_PREFIX, Source, TRUSTED_NODE_LABELS, WRITER_NAMESPACE_ANNOTATION,
    },
};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{mpsc, watch};

use super::{
    HelmChart, Input,
    command::Files,
    crds::{self, VERSION},
    job,
};
use crate::{
    Config,
    crd::Crd,
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        plan::{ObjectRef, Plan, Resource, Step, Write},
        runner::{Controller, Enqueue, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
};

/// Capacity of the channel of metadata events.
const EVENT_BUFFER: usize = 256;

pub fn start(builder: &mut ControllerBuilder<'_>, config: &Config) {
    let caches = builder.caches().clone();
    let triggers = Triggers::new().on(&caches.crds, "a CRD changed", |change| {
        if change.key.name.ends_with(GROUP) { vec![Key::default()] } else { Vec::new() }
    });
    builder.run(Arc::new(CrdInstaller { caches: caches.clone() }), triggers);
    let triggers =
        Triggers::new().on(&caches.jobs, "its Job changed", owner).on(&caches.pods, "its pod changed", owner);
    let controller = Arc::new(HelmController {
        client: builder.executor.client.clone(),
        caches,
        default_image: config.helm_job_image.clone(),
        charts: Mutex::default(),
        has_references: watch::Sender::new(false),
    });
    builder.tasks.spawn(Arc::clone(&controller).watch_while_served(triggers.sender()));
    builder.run(controller, triggers);
}

fn owner<K: Object>(change: &Change<K>) -> Vec<Key> {
    let name = change.new.iter().chain(&change.old).find_map(|changed| object::label(&**changed, HELM_CHART_LABEL));
    name.filter(|name| !name.is_empty()).map(|name| Key::new(&change.key.namespace, name)).into_iter().collect()
}

struct CrdInstaller {
    caches: Caches,
}

impl Controller for CrdInstaller {
    const NAME: &'static str = "helm-crd-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok(vec![Key::default()])
    }

    async fn plan(&self, _: &WorkItem, _: Timestamp) -> Result<Plan, ReconcileError> {
        let installed = self.caches.crds_in(GROUP)?;
        if crds::are_foreign(&installed) {
            tracing::info!("leaving HelmCharts to the controller that installed the {GROUP} CRDs");
        }
        Ok(crds::plan(&installed))
    }
}

/// Reads from the API server: HelmCharts are large and rarely change, and a stale read could start Helm twice.
struct HelmController {
    client: Client,
    caches: Caches,
    default_image: String,
    /// Every HelmChart, with its references as of its last reconcile.
    charts: Mutex<BTreeMap<Key, BTreeSet<Source>>>,
    /// Secrets and ConfigMaps are not watched until a HelmChart refers to one.
    has_references: watch::Sender<bool>,
}

impl Controller for HelmController {
    const NAME: &'static str = "helm-controller";
    /// HelmCharts compete for releases.
    const WORKERS: usize = 1;

    /// The empty key stands for the HelmCharts that no longer exist.
    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok(self.charts.lock().keys().cloned().chain([Key::default()]).collect())
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let key = &item.key;
        let is_foreign = crds::are_foreign(&self.caches.crds_in(GROUP)?);
        let chart = if key.name.is_empty() { None } else { self.get::<HelmChart>(&key.namespace, &key.name).await? };
        let Some(chart) = chart else {
            return Ok(self.delete_orphaned_bindings().await?);
        };
        let mut input = Input {
            chart,
            default_image: self.default_image.clone(),
            failure: item.failure.clone(),
            now,
            ..Input::default()
        };
        self.read_job(key, &mut input).await?;
        if is_foreign {
            return Ok(super::remove_finalizer(&input));
        }
        // An unserved HelmChartConfig would look deleted. All keys are enqueued once it is served.
        if !object::is_deleting(&input.chart) && served_kinds(&self.caches.catalog().borrow()).is_none() {
            return Ok(Plan::nothing());
        }
        let namespace = self.caches.namespaces.read()?.get("", &key.namespace);
        input.is_namespace_terminating = namespace.is_some_and(|namespace| object::is_deleting(&*namespace));
        if object::is_deleting(&input.chart) {
            let crd = self.get::<Crd>("", &format!("{CHARTS}.{GROUP}")).await?;
            input.is_crd_terminating = crd.is_none_or(|crd| object::is_deleting(&crd));
        } else {
            self.read_sources(key, &mut input).await?;
        }
        match input.chart.service_account() {
            Some(name) => input.is_account_missing = self.get::<ServiceAccount>(&key.namespace, name).await?.is_none(),
            None => {
                input.trusted_nodes = self.caches.nodes.read()?.list();
                input
                    .trusted_nodes
                    .retain(|node| TRUSTED_NODE_LABELS.iter().any(|key| object::label(&**node, key).is_some()));
            }
        }
        // After the Job, so that the release includes everything that a finished Job wrote.
        self.read_release(key, &mut input).await?;
        Ok(super::plan(&input))
    }
}

impl HelmController {
    async fn read_job(&self, key: &Key, input: &mut Input) -> client::Result<()> {
        for target in job::jobs(key) {
            match self.get::<Job>(&target.namespace, &target.name).await? {
                Some(job) if object::label(&job, HELM_CHART_LABEL) == Some(&key.name) => input.job = Some(job),
                Some(_) => input.name_conflict = Some(target),
                None => {}
            }
        }
        for target in job::auxiliaries(key) {
            match self.get_json(&target).await? {
                // A user's finalizer keeps it, so it cannot be replaced by a new one.
                Some(found) if meta::deletion_timestamp(&found).is_some() => input.name_conflict = Some(target),
                Some(found) if meta::label(&found, HELM_CHART_LABEL) == Some(&key.name) => {
                    input.auxiliaries.push(target)
                }
                Some(_) => input.name_conflict = Some(target),
                None => {}
            }
        }
        let selector = ListParams::labels(format!("{HELM_CHART_LABEL}={}", key.name));
        input.pods = self.client.list(&key.namespace, &selector).await?.items;
        // Such a pod would get a token of the next Job's ServiceAccount.
        let selector = ListParams::fields(format!("spec.serviceAccountName={JOB_OBJECT_PREFIX}{}", key.name));
        let users = self.client.list::<WholePod>(&key.namespace, &selector).await?.items;
        if let Some(pod) = users.iter().find(|pod| object::label(*pod, HELM_CHART_LABEL) != Some(&key.name)) {
            input.name_conflict = Some(ObjectRef::of(pod));
        }
        Ok(())
    }

    async fn read_sources(&self, key: &Key, input: &mut Input) -> client::Result<()> {
        let resource =
            Resource { kind: "HelmChartConfig".into(), plural: CONFIGS.into(), ..Resource::of::<HelmChart>() };
        let config = self.get_json(&ObjectRef::named(resource, &key.namespace, &key.name)).await?;
        let mut config = config.unwrap_or_default();
        input.config_writer = meta::annotation(&config, WRITER_NAMESPACE_ANNOTATION).map(str::to_owned);
        input.config = config["spec"].take();
        let references = helm_chart::references(&input.chart.spec, &input.config);
        // Record the references before reading them, so that no change is missed.
        self.charts.lock().entry(key.clone()).and_modify(|recorded| recorded.clone_from(&references));
        for source in references {
            self.has_references.send_replace(true);
            let files: Option<Files> = match &source {
                Source::Secret(name) => {
                    self.get::<Secret>(&key.namespace, name).await?.map(|secret| secret.data.unwrap_or_default())
                }
                Source::ConfigMap(name) => self.get::<ConfigMap>(&key.namespace, name).await?.map(|map| {
                    let texts = map.data.into_iter().flatten().map(|(key, text)| (key, ByteString(text.into_bytes())));
                    texts.chain(map.binary_data.into_iter().flatten()).collect()
                }),
            };
            input.sources.extend(files.map(|files| (source, files)));
        }
        Ok(())
    }

    async fn read_release(&self, key: &Key, input: &mut Input) -> client::Result<()> {
        if let Some(namespace) = input.chart.release_namespace() {
            let selector = ListParams::labels(format!("owner=helm,name={}", key.name));
            input.revisions = self.client.list(namespace, &selector).await?.items;
        }
        let target = Some(input.chart.target_namespace());
        if input.chart.release_namespace() != target {
            let selector = ListParams::fields(format!("metadata.name={}", key.name));
            let same_name = self.client.list::<HelmChart>("", &selector).await?.items;
            input.claimed_by = same_name.iter().find(|other| other.release_namespace() == target).map(Key::of);
        }
        Ok(())
    }

    /// Deletes the bindings of HelmCharts whose finalizer a user removed. The garbage collector cannot, because a
    /// cluster-scoped object has no namespaced owner.
    async fn delete_orphaned_bindings(&self) -> client::Result<Plan> {
        let mut deletes = Vec::new();
        for binding in self.client.list::<ClusterRoleBinding>("", &ListParams::labels(HELM_CHART_LABEL)).await?.items {
            let namespace = binding.subjects.iter().flatten().find_map(|subject| subject.namespace.as_deref());
            let Some((namespace, name)) = namespace.zip(object::label(&binding, HELM_CHART_LABEL)) else {
                continue;
            };
            if self.get::<HelmChart>(namespace, name).await?.is_none() {
                deletes.push(Write::delete(ObjectRef::of(&binding), DeleteOptions::default()));
            }
        }
        Ok(Plan::nothing().then(Step::parallel(deletes)))
    }

    async fn get<K: Object>(&self, namespace: &str, name: &str) -> client::Result<Option<K>> {
        if_found(self.client.get(namespace, name).await)
    }

    async fn get_json(&self, target: &ObjectRef) -> client::Result<Option<Value>> {
        if_found(self.client.call(Method::GET, target.path(), None).await)
    }

    async fn watch_while_served(self: Arc<Self>, queue: mpsc::Sender<Enqueue>) {
        let mut catalog = self.caches.catalog();
        loop {
            let kinds = served_kinds(&catalog.borrow_and_update());
            let is_served = kinds.is_some();
            let changed = async { catalog.wait_for(|new| served_kinds(new).is_some() != is_served).await.is_ok() };
            tokio::select! {
                Some(()) = async { self.watch(kinds?, &queue).await; Some(()) } => {}
                true = changed => {}
                else => return,
            }
        }
    }

    async fn watch(&self, [charts, configs]: [Arc<Kind>; 2], queue: &mpsc::Sender<Enqueue>) {
        let (sender, mut events) = mpsc::channel(EVENT_BUFFER);
        let watch_kind = |kind| self.client.watch_kind::<Metadata, _>(kind, sender.clone());
        let watch_sources = async {
            // The sender lives in `self`, so the wait can only end by success.
            let _ = self.has_references.subscribe().wait_for(|has_references| *has_references).await;
            tokio::join!(watch_kind(Arc::clone(core("secrets"))), watch_kind(Arc::clone(core("configmaps"))));
        };
        let forward = async {
            while let Some((kind, event)) = events.recv().await {
                for request in self.on_event(&kind, &event) {
                    // The controller stops together with this future.
                    let _ = queue.send(request).await;
                }
            }
        };
        tokio::join!(watch_kind(charts), watch_kind(configs), watch_sources, forward);
    }

    /// Keeps `charts` current, and returns what the event affects.
    fn on_event(&self, kind: &Kind, event: &DynamicEvent) -> Vec<Enqueue> {
        let key_of = |metadata: &Metadata| Key::new(&metadata.namespace, &metadata.name);
        let (mut charts, is_chart) = (self.charts.lock(), kind.plural == CHARTS);
        let changed = match event {
            DynamicEvent::Put(metadata) | DynamicEvent::Deleted(metadata) => key_of(metadata),
            DynamicEvent::ListFailed => return Vec::new(),
            DynamicEvent::Listed(listed) => {
                if is_chart {
                    *charts = listed.iter().map(|chart| (key_of(chart), BTreeSet::new())).collect();
                }
                return vec![Enqueue::All];
            }
        };
        if is_chart {
            charts.entry(changed.clone()).or_default();
        }
        let is_affected = |(key, references): &(&Key, &BTreeSet<Source>)| match &*kind.plural {
            // One with the same name may be waiting for the release.
            CHARTS => key.name == changed.name,
            _ if key.namespace != changed.namespace => false,
            CONFIGS => key.name == changed.name,
            "secrets" => references.contains(&Source::Secret(changed.name.clone())),
            _ => references.contains(&Source::ConfigMap(changed.name.clone())),
        };
        let affected = charts.iter().filter(is_affected);
        let requests = affected.map(|(key, _)| Enqueue::Key(key.clone(), "an input changed")).collect();
        if is_chart && matches!(event, DynamicEvent::Deleted(_)) {
            charts.remove(&changed);
        }
        requests
    }
}

fn served_kinds(catalog: &Catalog) -> Option<[Arc<Kind>; 2]> {
    let served = |plural| catalog.by_plural(GROUP, VERSION, plural).cloned();
    Some([served(CHARTS)?, served(CONFIGS)?])
}

fn if_found<T>(result: client::Result<T>) -> client::Result<Option<T>> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}
