//! Records on the built-in IngressClass which namespace owns each host, and on each further class that it is one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{
    net::gateway::{GatewayGraph, kinds},
    resource::ApiResource,
};
use client::{Change, Client, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::Namespace,
        networking::v1::{Ingress, IngressClass},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use parking_lot::Mutex;
use serde_json::json;
use shared::{
    custom_cache::CustomCache,
    ingress::{
        acme::class_name,
        classes::{Classes, FURTHER_CLASS_ANNOTATION, NotServed},
        has_same_routes,
        hosts::{COPY_NAMESPACE, HostOwners, OWNERS_ANNOTATION, Sharing, claims, copy_of_record},
    },
};

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        custom_kinds::restart_on_crd_change,
        executor::Executor,
        mappers::bind,
        plan::{ObjectRef, Plan, Step, Subresource, Write},
        runner::{self, Controller, Enqueue, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    gateway::controller::{has_gateways, key_if_changed, single_key},
};

/// Each plan reads all Ingresses, and writes the whole record. The pause after it grows with their number, so that a
/// burst of changes costs no more than their sum. Nodes do not wait for the record.
const PAUSE_PER_INGRESS: Duration = Duration::from_micros(200);
/// An edit of an older Ingress can take a host that is not recorded yet.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// So a namespace's first change during a pause is planned at once, this many times in each pause.
const MAX_EARLY_PLANS: usize = 3;

/// Updates the record and its copy. A cluster with neither is new, or comes from a release in which hosts had no
/// owners: what its namespaces share so far is first declared as shared.
pub fn plan(ingresses: &[Arc<Ingress>], classes: &[Arc<IngressClass>], graph: GatewayGraph<'_>) -> Plan {
    let built_in = class_name();
    let class = classes.iter().map(Arc::as_ref).find(|class| object::name(*class) == built_in);
    let recorded = class.and_then(|class| object::annotation(class, OWNERS_ANNOTATION));
    let copy = copy_of_record(graph.namespaces);
    let mut writes = record_further_classes(classes);
    if recorded.is_none() && copy.is_none() {
        let mut sharing = Sharing::of(classes);
        sharing.adopt(&claims(ingresses, classes, graph), ingresses, classes);
        sharing.adopt_gateway_certificates(graph, ingresses, classes);
        let mut annotations = sharing.to_annotations();
        annotations.insert(OWNERS_ANNOTATION, HostOwners::default().to_record());
        writes.extend(class.map(|class| annotate(ObjectRef::of(class), &class.metadata, &annotations)));
        return Plan::nothing().then(Step::parallel(writes));
    }
    let record = HostOwners::decide(ingresses, classes, graph).to_record();
    let annotations = BTreeMap::from([(OWNERS_ANNOTATION, record.clone())]);
    if let Some(class) = class.filter(|_| recorded != Some(&record)) {
        writes.push(annotate(ObjectRef::of(class), &class.metadata, &annotations));
    }
    let holder = graph.namespaces.iter().map(Arc::as_ref).find(|namespace| object::name(*namespace) == COPY_NAMESPACE);
    if let Some(holder) = holder.filter(|_| copy != Some(&record)) {
        writes.push(annotate(ObjectRef::of(holder), &holder.metadata, &annotations));
    }
    Plan::nothing().then(Step::parallel(writes))
}

/// Without this record, deleting the first class would publish the next one.
fn record_further_classes(classes: &[Arc<IngressClass>]) -> Vec<Write> {
    let settings = Classes::new(classes);
    let is_unrecorded = |class: &&IngressClass| {
        settings.get(Some(object::name(*class))).is_some_and(|it| it.listen == Err(NotServed::FurtherClass))
            && object::annotation(*class, FURTHER_CLASS_ANNOTATION).is_none()
    };
    let record = BTreeMap::from([(FURTHER_CLASS_ANNOTATION, "true".to_owned())]);
    let unrecorded = classes.iter().map(Arc::as_ref).filter(is_unrecorded);
    unrecorded.map(|class| annotate(ObjectRef::of(class), &class.metadata, &record)).collect()
}

fn annotate(target: ObjectRef, metadata: &ObjectMeta, annotations: &BTreeMap<&str, String>) -> Write {
    let patch = json!({"metadata": {"resourceVersion": metadata.resource_version, "annotations": annotations}});
    Write::merge(target, Subresource::Main, patch)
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
        .on(&caches.ingress_classes, "a class changed", |_| single_key())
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

struct HostOwnersController {
    caches: Caches,
    gateways: CustomCache,
    pause: Mutex<Pause>,
}

impl HostOwnersController {
    fn new(client: &Client, caches: Caches, served: &[Arc<ApiResource>]) -> HostOwnersController {
        HostOwnersController { caches, gateways: CustomCache::start(client, served), pause: Mutex::default() }
    }

    fn on_ingress(&self, change: &Change<Ingress>) -> Vec<Key> {
        if let (Some(old), Some(new)) = (&change.old, &change.new)
            && has_same_routes(old, new)
        {
            return Vec::new();
        }
        self.pause.lock().record_change(&change.key.namespace);
        single_key()
    }

    /// Only Gateways select namespaces.
    fn on_namespace(&self, change: &Change<Namespace>) -> Vec<Key> {
        if change.key.name != COPY_NAMESPACE && !has_gateways(&self.gateways) {
            return Vec::new();
        }
        key_if_changed(change, |namespace| {
            (namespace.metadata.labels.clone(), object::annotation(namespace, OWNERS_ANNOTATION).is_some())
        })
    }
}

/// The pause after a plan.
#[derive(Default)]
struct Pause {
    began: Timestamp,
    /// How many the last plan has read.
    ingresses: usize,
    /// Those whose Ingresses have changed during the pause.
    namespaces: BTreeSet<String>,
    /// Whether one of them has changed for the first time since the last plan.
    has_new_namespace: bool,
    early_plans: usize,
}

impl Pause {
    fn record_change(&mut self, namespace: &str) {
        self.has_new_namespace |= self.namespaces.insert(namespace.to_owned());
    }

    /// Counts a plan, or returns how long it must wait. The pause ends if the clock is set back.
    fn begin_plan(&mut self, now: Timestamp) -> Result<(), Duration> {
        let length = PAUSE_PER_INGRESS.saturating_mul(u32::try_from(self.ingresses).unwrap_or(u32::MAX)).min(MAX_PAUSE);
        let left = length.saturating_sub(Duration::try_from(now.duration_since(self.began)).unwrap_or(length));
        if left.is_zero() {
            *self = Pause { began: now, ingresses: self.ingresses, ..Pause::default() };
        } else if self.has_new_namespace && self.early_plans < MAX_EARLY_PLANS {
            self.has_new_namespace = false;
            self.early_plans += 1;
        } else {
            return Err(left);
        }
        Ok(())
    }
}

impl Controller for HostOwnersController {
    const NAME: &'static str = "ingress-host-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok(single_key())
    }

    async fn plan(&self, _: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        if let Err(left) = self.pause.lock().begin_plan(now) {
            return Ok(Plan::nothing().requeue_after(Some(left)));
        }
        // Without the Gateways, their hosts would seem unused.
        let Some(objects) = self.gateways.snapshot() else { return Ok(Plan::nothing()) };
        let namespaces = self.caches.namespaces.read()?.list();
        let ingresses = self.caches.ingresses.read()?.list();
        let classes = self.caches.ingress_classes.read()?.list();
        self.pause.lock().ingresses = ingresses.len();
        Ok(plan(&ingresses, &classes, GatewayGraph { objects: &objects, namespaces: &namespaces }))
    }
}

#[cfg(test)]
mod tests {
    use api::net::gateway::Objects;
    use serde_json::{Value, from_value};
    use shared::ingress::hosts::SHARED_HOSTS_ANNOTATION;

    use super::*;
    use crate::framework::plan::Action;

    /// Applies plans for `(namespace, host)` Ingresses, oldest first, until nothing changes.
    fn settle(annotations: &mut Value, ingresses: &[(&str, &str)]) {
        settle_with_copy(annotations, &mut json!({}), ingresses);
    }

    fn settle_with_copy(annotations: &mut Value, copy: &mut Value, ingresses: &[(&str, &str)]) {
        let ingress = |((namespace, host), year): (&(&str, &str), u32)| {
            let metadata = json!({"namespace": namespace, "creationTimestamp": format!("{year}-01-01T00:00:00Z")});
            from_value(json!({"metadata": metadata, "spec": {"rules": [{"host": host}]}})).expect("an Ingress")
        };
        let ingresses: Vec<Arc<Ingress>> = ingresses.iter().zip(2000..).map(ingress).collect();
        for _ in 0..3 {
            let class = from_value(json!({"metadata": {"name": "minik8s", "annotations": annotations}}));
            let holder = from_value(json!({"metadata": {"name": COPY_NAMESPACE, "annotations": copy}}));
            let graph = GatewayGraph { objects: &Objects::new(), namespaces: &[holder.expect("a namespace")] };
            let plan = plan(&ingresses, &[class.expect("a class")], graph);
            if plan.writes().next().is_none() {
                return;
            }
            for write in plan.writes() {
                let Action::Merge { target, patch, .. } = &write.action else { panic!("not a patch") };
                let target = if target.name == COPY_NAMESPACE { &mut *copy } else { &mut *annotations };
                for (name, value) in patch["metadata"]["annotations"].as_object().expect("annotations") {
                    target[name] = value.clone();
                }
            }
        }
        panic!("the record does not settle: {annotations}");
    }

    #[test]
    fn plans_for_a_burst_read_no_more_than_linearly_many_ingresses() {
        // One Ingress is created every millisecond, each in a new namespace.
        let ingresses_read = |count: usize| {
            let mut pause = Pause::default();
            let mut read = 0;
            for (ingresses, millisecond) in (1..=count).zip(0..) {
                let now = Timestamp::from_millisecond(millisecond).expect("a time");
                pause.record_change(&ingresses.to_string());
                if pause.begin_plan(now).is_ok() {
                    pause.ingresses = ingresses;
                    read += ingresses;
                }
            }
            read
        };
        assert!(ingresses_read(3000) < 12 * ingresses_read(300));
        let mut pause = Pause { began: crate::testing::at(9), ingresses: 3000, ..Pause::default() };
        assert_eq!(pause.begin_plan(crate::testing::at(8)), Ok(()));
    }

    #[test]
    fn steady_edits_of_one_namespace_do_not_delay_another() {
        let now = crate::testing::at(9);
        let mut pause = Pause { began: now, ingresses: 3000, ..Pause::default() };
        let is_planned = ["tenant", "tenant", "tenant", "tenant", "shop"].map(|namespace| {
            pause.record_change(namespace);
            pause.begin_plan(now).is_ok()
        });
        assert_eq!(is_planned, [true, false, false, false, true]);
    }

    #[test]
    fn edited_older_ingress_does_not_take_a_host() {
        let mut annotations = json!({});
        settle(&mut annotations, &[("tenant", "own.org"), ("shop", "shop.org")]);
        settle(&mut annotations, &[("tenant", "shop.org"), ("shop", "shop.org")]);
        assert_eq!(annotations, json!({OWNERS_ANNOTATION: r#"{"shop":["shop.org"]}"#}));
    }

    #[test]
    fn upgrade_shares_only_the_hosts_that_were_shared() {
        let mut annotations = json!({});
        settle(&mut annotations, &[("a", "both.org"), ("b", "both.org"), ("a", "a.org")]);
        settle(&mut annotations, &[("a", "both.org"), ("c", "both.org"), ("b", "a.org"), ("a", "a.org")]);
        let record = r#"{"a":["a.org","both.org"]}"#;
        assert_eq!(annotations, json!({OWNERS_ANNOTATION: record, SHARED_HOSTS_ANNOTATION: "both.org"}));
    }

    #[test]
    fn new_class_gets_the_owners_of_the_deleted_one() {
        let mut copy = json!({});
        settle_with_copy(&mut json!({}), &mut copy, &[("tenant", "own.org"), ("shop", "shop.org")]);
        let mut annotations = json!({});
        settle_with_copy(&mut annotations, &mut copy, &[("tenant", "shop.org"), ("shop", "shop.org")]);
        assert_eq!(annotations, json!({OWNERS_ANNOTATION: r#"{"shop":["shop.org"]}"#}));
    }
}
