//! The Ingress status controller.

use std::sync::Arc;

use client::{Key, NotSynced};
use jiff::Timestamp;
use shared::{ingress::service_guards, load_balancer::is_managed};

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        mappers::all_keys,
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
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
        .try_on(&caches.services, "a load balancer or an auth-protected service changed", move |change| {
            // A Service's "guards" are its annotations that restrict access, as read by other ingress controllers.
            let mut services = change.old.iter().chain(&change.new);
            Ok(if services.any(|service| is_managed(service) || !service_guards(service).is_empty()) {
                all_keys(&for_services.ingresses)?
            } else {
                Vec::new()
            })
        })
        .try_on(&caches.ingress_classes, "a class changed", move |_| all_keys(&for_classes.ingresses))
        .try_on(&caches.nodes, "a node changed", move |change| {
            Ok(if node_addresses_changed(change) { all_keys(&for_nodes.ingresses)? } else { Vec::new() })
        });
    builder.run(Arc::new(IngressController { caches }), triggers);
}

/// Publishes the addresses of Ingresses that the nodes serve.
struct IngressController {
    caches: Caches,
}

impl Controller for IngressController {
    const NAME: &'static str = "ingress-controller";
    const WORKERS: usize = 2;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.ingresses)
    }

    async fn plan(&self, item: &WorkItem, _: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(ingress) = self.caches.ingresses.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let classes = self.caches.ingress_classes.read()?.list();
        let port_owner = loadbalancer::port_owner(&self.caches.services.read()?.list(), &ingress::INGRESS_PORTS);
        let (ingresses, addresses) =
            (&self.caches.ingresses.read()?.list(), &loadbalancer::node_addresses(&self.caches.nodes.read()?.list()));
        let services = &self.caches.services.read()?.list_in(&item.key.namespace);
        Ok(ingress::plan(
            &ingress,
            &ingress::IngressContext { ingresses, classes: &classes, services, addresses, port_owner },
        ))
    }
}
