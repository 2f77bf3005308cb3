//! The Ingress status controller.

use std::sync::Arc;

use api::{net::middleware, resource::ApiResource};
use client::{Change, Client, Key, NotSynced};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::Service,
    networking::v1::{Ingress, IngressClass},
};
use shared::{
    custom_cache::CustomCache,
    ingress::{
        Annotations, Environment, Middlewares,
        hosts::{HostOwners, ingress_hosts, is_record_update},
        is_served, names_middlewares, service_guards,
    },
};
use tokio::sync::{mpsc, watch};

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        custom_kinds::restart_on_crd_change,
        executor::Executor,
        mappers::all_keys,
        plan::Plan,
        runner::{Controller, Enqueue, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    ingress,
    loadbalancer::{self, controller::node_addresses_changed},
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let (for_nodes, for_classes, for_services) = (caches.clone(), caches.clone(), caches.clone());
    let triggers = Triggers::new()
        .on(&caches.ingresses, "the ingress changed", |change| vec![change.key.clone()])
        .try_on(&caches.services, "a service changed", move |change| {
            let [old, new] = [&change.old, &change.new]
                .map(|service| loadbalancer::port_owner(service.as_slice(), &ingress::INGRESS_PORTS));
            Ok(if old != new {
                all_keys(&for_services.ingresses)?
            } else {
                ingresses_with_backend(&for_services, change)?
            })
        })
        .try_on(&caches.ingress_classes, "a class changed", move |change| ingresses_affected_by(&for_classes, change))
        .try_on(&caches.nodes, "a node changed", move |change| {
            Ok(if node_addresses_changed(change) { all_keys(&for_nodes.ingresses)? } else { Vec::new() })
        });
    let ((publisher, middlewares), queue) = (watch::channel(None), triggers.sender());
    restart_on_crd_change(builder, middleware::kinds(), move |executor, served| {
        follow_middlewares(executor, served, publisher.clone(), queue.clone())
    });
    let client = builder.executor.client.clone();
    builder.run(Arc::new(IngressController { client, caches, middlewares }), triggers);
    ingress::host_owners::start(builder);
}

/// Publishes the Middlewares, and enqueues the Ingresses that name any.
async fn follow_middlewares(
    executor: Executor,
    served: Vec<Arc<ApiResource>>,
    publisher: watch::Sender<Option<Arc<Middlewares>>>,
    queue: mpsc::Sender<Enqueue>,
) {
    let mut cache = CustomCache::start(&executor.client, &served);
    loop {
        publisher.send_replace(cache.snapshot().map(|objects| Arc::new(Middlewares::from_objects(&objects))));
        // A cache that has yet to sync enqueues all Ingresses by itself.
        let ingresses = executor.caches.ingresses.read().map(|cache| cache.list()).unwrap_or_default();
        for ingress in ingresses.iter().filter(|ingress| names_middlewares(ingress)) {
            // The controller stops together with this future.
            let _ = queue.send(Enqueue::Key(Key::of(&**ingress), "a Middleware changed")).await;
        }
        cache.changed().await;
    }
}

/// Returns the Ingresses to reconcile after a change of a class. The record changes with every new host, and then
/// affects only those that win or lose one.
fn ingresses_affected_by(caches: &Caches, change: &Change<IngressClass>) -> Result<Vec<Key>, NotSynced> {
    let (Some(old), Some(new)) = (&change.old, &change.new) else { return all_keys(&caches.ingresses) };
    if !is_record_update(old, new) {
        return all_keys(&caches.ingresses);
    }
    let [old, new] = [old, new].map(|class| HostOwners::recorded(std::slice::from_ref(class)));
    let mut ingresses = caches.ingresses.read()?.list();
    ingresses.retain(|item| {
        let hosts = ingress_hosts(item);
        old.lost_hosts(item, &hosts) != new.lost_hosts(item, &hosts)
    });
    Ok(ingresses.iter().map(|item| Key::of(&**item)).collect())
}

/// Returns the Ingresses that route to a Service whose spec has changed, or whose annotations restrict access.
fn ingresses_with_backend(caches: &Caches, change: &Change<Service>) -> Result<Vec<Key>, NotSynced> {
    let has_guards = change.old.iter().chain(&change.new).any(|service| !service_guards(service).is_empty());
    if !has_guards && change.old.as_ref().map(|old| &old.spec) == change.new.as_ref().map(|new| &new.spec) {
        return Ok(Vec::new());
    }
    let mut ingresses = caches.ingresses.read()?.list_in(&change.key.namespace);
    ingresses.retain(|item| ingress::backends(item).any(|backend| backend.name == change.key.name));
    Ok(ingresses.iter().map(|item| Key::of(&**item)).collect())
}

/// Publishes the addresses of Ingresses that the nodes serve.
struct IngressController {
    client: Client,
    caches: Caches,
    /// `None` until they have been listed.
    middlewares: watch::Receiver<Option<Arc<Middlewares>>>,
}

impl IngressController {
    /// Reads the Ingress from the API server, because caches drop `managedFields`.
    async fn has_own_addresses(&self, ingress: &Ingress) -> client::Result<bool> {
        let addresses = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        if addresses.is_none_or(Vec::is_empty) {
            return Ok(false);
        }
        let Key { namespace, name } = Key::of(ingress);
        match self.client.fetch(format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses/{name}")).await {
            Ok(body) => Ok(serde_json::from_slice(&body).is_ok_and(|object| ingress::has_own_addresses(&object))),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error),
        }
    }
}

impl Controller for IngressController {
    const NAME: &'static str = "ingress-controller";
    const WORKERS: usize = 2;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.ingresses)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(ingress) = self.caches.ingresses.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let classes = self.caches.ingress_classes.read()?.list();
        let has_own_addresses = !is_served(&ingress, &classes) && self.has_own_addresses(&ingress).await?;
        let middlewares = self.middlewares.borrow().clone();
        if middlewares.is_none() && names_middlewares(&ingress) {
            return Ok(Plan::nothing());
        }
        let environment = Environment::new(&classes, middlewares.unwrap_or_default());
        let settings = Annotations::in_environment(&ingress, &environment);
        let ports =
            Vec::from_iter([false, true].into_iter().flat_map(|is_https| settings.ports(is_https)).map(i32::from));
        let port_owner = loadbalancer::port_owner(&self.caches.services.read()?.list(), &ports);
        let (ingresses, nodes) = (&self.caches.ingresses.read()?.list(), &self.caches.nodes.read()?.list());
        let services = &self.caches.services.read()?.list_in(&item.key.namespace);
        Ok(ingress::plan(
            &ingress,
            &ingress::IngressContext {
                ingresses,
                classes: &classes,
                services,
                nodes,
                port_owner,
                has_own_addresses,
                environment,
                now,
            },
        ))
    }
}
