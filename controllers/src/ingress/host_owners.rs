//! Records on the built-in IngressClass which namespace owns each host, and on each further class that it is one.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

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
        .on(&caches.ingresses, "an ingress changed", |change| match (&change.old, &change.new) {
            (Some(old), Some(new)) if has_same_routes(old, new) => Vec::new(),
            _ => single_key(),
        })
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
    /// The time of the last plan, and the number of its Ingresses.
    last_plan: Mutex<(Timestamp, usize)>,
}

impl HostOwnersController {
    fn new(client: &Client, caches: Caches, served: &[Arc<ApiResource>]) -> HostOwnersController {
        HostOwnersController { caches, gateways: CustomCache::start(client, served), last_plan: Mutex::default() }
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

/// Returns what is left of the pause after a plan. It ends if the clock is set back.
fn pause_left((planned, ingresses): (Timestamp, usize), now: Timestamp) -> Option<Duration> {
    let pause = PAUSE_PER_INGRESS.saturating_mul(u32::try_from(ingresses).unwrap_or(u32::MAX)).min(MAX_PAUSE);
    let elapsed = Duration::try_from(now.duration_since(planned)).ok()?;
    pause.checked_sub(elapsed).filter(|left| !left.is_zero())
}

impl Controller for HostOwnersController {
    const NAME: &'static str = "ingress-host-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok(single_key())
    }

    async fn plan(&self, _: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let pause = pause_left(*self.last_plan.lock(), now);
        if pause.is_some() {
            return Ok(Plan::nothing().requeue_after(pause));
        }
        // Without the Gateways, their hosts would seem unused.
        let Some(objects) = self.gateways.snapshot() else { return Ok(Plan::nothing()) };
        let namespaces = self.caches.namespaces.read()?.list();
        let ingresses = self.caches.ingresses.read()?.list();
        let classes = self.caches.ingress_classes.read()?.list();
        *self.last_plan.lock() = (now, ingresses.len());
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
        // One Ingress is created every millisecond.
        let ingresses_read = |count: usize| {
            let (mut last_plan, mut read) = ((Timestamp::UNIX_EPOCH, 0), 0);
            for (ingresses, millisecond) in (1..=count).zip(0..) {
                let now = Timestamp::from_millisecond(millisecond).expect("a time");
                if pause_left(last_plan, now).is_none() {
                    last_plan = (now, ingresses);
                    read += ingresses;
                }
            }
            read
        };
        assert!(ingresses_read(3000) < 12 * ingresses_read(300));
        assert_eq!(pause_left((crate::testing::at(9), 3000), crate::testing::at(8)), None);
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
