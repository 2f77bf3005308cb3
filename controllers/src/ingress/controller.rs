//! The Ingress status controller.

use std::{collections::BTreeSet, mem, sync::Arc};

use api::{net::middleware, resource::ApiResource};
use client::{Change, Client, Key, NotSynced, dynamic::DynamicEvent};
use ingress_config::{
    Annotations, Environment,
    classes::Classes,
    hosts::{HostOwners, RecordReader, holds_record, is_record_update},
    is_ingress_port, is_served, names_middlewares, service_guards, taken_ports,
};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Namespace, Node, Service},
    networking::v1::{Ingress, IngressClass},
};
use parking_lot::Mutex;
use serde_json::Value;
use shared::{agent_ports::reported_ports, views::service::Protocol};
use tokio::{sync::mpsc, task::JoinSet};

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        custom_kinds::restart_on_crd_change,
        executor::Executor,
        mappers::{Enqueued, all_keys, bind},
        plan::Plan,
        runner::{Controller, Enqueue, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    ingress::{self, host_owners::record_holders, index, middlewares::MiddlewareCache},
    loadbalancer,
};

/// Indexes Services by the TCP ports that they occupy on the node addresses.
const BY_NODE_PORT: &str = "port-at-nodes";
/// Capacity of the channel from the watches of the Middlewares.
const EVENT_BUFFER: usize = 256;

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    caches.ingresses.add_index(index::NAME, index::terms);
    caches.services.add_index(BY_NODE_PORT, |service| {
        loadbalancer::occupied_tcp_ports(service).iter().map(u16::to_string).collect()
    });
    let shared = Arc::new(caches.clone());
    let owners = Arc::new(OwnersCache { caches: caches.clone(), state: Mutex::default() });
    let triggers = Triggers::new()
        .on(&caches.ingresses, "the ingress changed", |change| vec![change.key.clone()])
        .try_on(&caches.services, "a service changed", bind(&shared, on_service))
        .try_on(&caches.ingress_classes, "a class changed", bind(&owners, OwnersCache::on_class))
        .try_on(&caches.namespaces, "the owner of a host changed", bind(&owners, OwnersCache::on_namespace))
        .try_on(&caches.nodes, "a node changed", bind(&shared, on_node));
    let middlewares = Arc::new(Mutex::new(MiddlewareCache::default()));
    let followed = Arc::clone(&middlewares);
    let queue = triggers.sender();
    restart_on_crd_change(builder, middleware::kinds(), move |executor, served| {
        follow_middlewares(executor, served, Arc::clone(&followed), queue.clone())
    });
    let client = builder.executor.client.clone();
    builder.run(Arc::new(IngressController { client, caches, middlewares, owners }), triggers);
    ingress::host_owners::start(builder);
}

/// Fills the cache, and enqueues the Ingresses that depend on what has changed. Never returns.
async fn follow_middlewares(
    executor: Executor,
    served: Vec<Arc<ApiResource>>,
    cache: Arc<Mutex<MiddlewareCache>>,
    queue: mpsc::Sender<Enqueue>,
) {
    let mut affected = cache.lock().reset(served.iter().map(|kind| kind.group.to_string()).collect());
    let (sender, mut events) = mpsc::channel::<(Arc<ApiResource>, DynamicEvent<Value>)>(EVENT_BUFFER);
    let mut watches = JoinSet::new();
    for kind in served {
        let (client, sender) = (executor.client.clone(), sender.clone());
        watches.spawn(async move { client.watch_kind(kind, sender).await });
    }
    loop {
        for key in affected {
            // The controller stops together with this future.
            let _ = queue.send(Enqueue::Key(key, "a Middleware changed")).await;
        }
        // `sender` keeps the channel open, even if no kind is served.
        let Some((kind, event)) = events.recv().await else { return };
        affected = cache.lock().apply(&kind.group, event);
    }
}

/// The stored owners of hosts. A change of them affects only the Ingresses that may win or lose a host.
struct OwnersCache {
    caches: Caches,
    state: Mutex<OwnersState>,
}

#[derive(Default)]
struct OwnersState {
    reader: RecordReader,
    /// Until a plan has read the owners, no change of them outdates one.
    is_read: bool,
    /// Those that no trigger has handled yet. A plan may see a change before its trigger does.
    changed_hosts: BTreeSet<String>,
}

impl OwnersCache {
    fn read(&self) -> Result<Arc<HostOwners>, NotSynced> {
        let mut state = self.state.lock();
        self.update(&mut state)?;
        state.is_read = true;
        Ok(Arc::clone(state.reader.owners()))
    }

    fn on_class(&self, change: &Change<IngressClass>) -> Enqueued {
        match (&change.old, &change.new) {
            (Some(old), Some(new)) if is_record_update(old, new) => self.affected_ingresses(),
            _ => all_keys(&self.caches.ingresses),
        }
    }

    fn on_namespace(&self, change: &Change<Namespace>) -> Enqueued {
        if holds_record(&change.key.name) { self.affected_ingresses() } else { Ok(Vec::new()) }
    }

    fn affected_ingresses(&self) -> Enqueued {
        let ingresses = self.caches.ingresses.read()?;
        let mut state = self.state.lock();
        self.update(&mut state)?;
        let affected = index::with_overlapping_host(ingresses, &mem::take(&mut state.changed_hosts));
        Ok(affected.iter().map(|item| Key::of(&**item)).collect())
    }

    fn update(&self, state: &mut OwnersState) -> Result<(), NotSynced> {
        let classes = self.caches.ingress_classes.read()?.list();
        let update = state.reader.update(&classes, &record_holders(self.caches.namespaces.read()?));
        if state.is_read {
            state.changed_hosts.extend(update.changed_hosts);
        }
        Ok(())
    }
}

/// Returns all Ingresses if the Service has taken or released one of their ports. Otherwise, returns those that route
/// to it, if its spec has changed or its annotations restrict access.
fn on_service(caches: &Caches, change: &Change<Service>) -> Enqueued {
    let ports =
        |service: &Option<Arc<Service>>| service.as_deref().map(loadbalancer::occupied_tcp_ports).unwrap_or_default();
    if changes_ingress_port(caches, &ports(&change.old), &ports(&change.new))? {
        return all_keys(&caches.ingresses);
    }
    let has_guards = change.old.iter().chain(&change.new).any(|service| !service_guards(service).is_empty());
    if !has_guards && change.old.as_ref().map(|old| &old.spec) == change.new.as_ref().map(|new| &new.spec) {
        return Ok(Vec::new());
    }
    Ok(index::with_backend(caches.ingresses.read()?, &change.key).iter().map(|item| Key::of(&**item)).collect())
}

/// Every Ingress lists the addresses of the nodes on which its ports are free.
fn on_node(caches: &Caches, change: &Change<Node>) -> Enqueued {
    let addresses = |node: &Option<Arc<Node>>| {
        ["InternalIP", "ExternalIP"].map(|it| loadbalancer::addresses_of_type(node.as_slice(), it))
    };
    let ports = |node: &Option<Arc<Node>>| {
        let reported = node.iter().flat_map(|node| reported_ports(node)).filter(|port| port.protocol == Protocol::Tcp);
        [reported.map(|port| port.number).collect(), node.as_deref().map(taken_ports).unwrap_or_default()]
    };
    let mut has_changed = addresses(&change.old) != addresses(&change.new);
    for (old, new) in ports(&change.old).iter().zip(&ports(&change.new)) {
        has_changed = has_changed || changes_ingress_port(caches, old, new)?;
    }
    if has_changed { all_keys(&caches.ingresses) } else { Ok(Vec::new()) }
}

/// Whether a port at which Ingresses may be served is in only one of the sets.
fn changes_ingress_port(caches: &Caches, old: &BTreeSet<u16>, new: &BTreeSet<u16>) -> Result<bool, NotSynced> {
    if old == new {
        return Ok(false);
    }
    let of_classes = Classes::new(&caches.ingress_classes.read()?.list()).own_ports();
    Ok(old.symmetric_difference(new).any(|port| is_ingress_port(*port) || of_classes.contains(port)))
}

/// Publishes the addresses of Ingresses that the nodes serve.
struct IngressController {
    client: Client,
    caches: Caches,
    middlewares: Arc<Mutex<MiddlewareCache>>,
    owners: Arc<OwnersCache>,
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
        let Some(ingress) = self.caches.ingresses.read()?.by_key(&item.key) else {
            self.middlewares.lock().forget(&item.key);
            return Ok(Plan::nothing());
        };
        let classes = self.caches.ingress_classes.read()?.list();
        let has_own_addresses = !is_served(&ingress, &classes) && self.has_own_addresses(&ingress).await?;
        let middlewares = self.middlewares.lock().select(&item.key, [&ingress]);
        if middlewares.is_none() && names_middlewares(&ingress) {
            return Ok(Plan::nothing());
        }
        let mut environment = Environment::new(&classes, middlewares.map(|it| it.parse()).unwrap_or_default());
        let settings = Annotations::in_environment(&ingress, &environment);
        let ports = BTreeSet::from_iter([false, true].into_iter().flat_map(|is_https| settings.ports(is_https)));
        let (ingresses, services) = (self.caches.ingresses.read()?, self.caches.services.read()?);
        let owner_of = |port: &u16| {
            let owners = services.by_index(BY_NODE_PORT, &port.to_string());
            Some((i32::from(*port), owners.iter().map(|service| Key::of(&**service)).min()?))
        };
        let related = index::related(ingresses, &ingress, &settings);
        if related.iter().any(|other| names_middlewares(other)) {
            let middlewares = self.middlewares.lock().select(&item.key, related.iter().chain([&ingress]));
            environment.middlewares = middlewares.map(|it| it.parse()).unwrap_or_default();
        }
        let has_patterns = settings.has_patterns() || !related.is_empty();
        let backends: BTreeSet<&str> = ingress::backends(&ingress).map(|backend| backend.name.as_str()).collect();
        let backends = Vec::from_iter(backends.into_iter().filter_map(|name| services.get(&item.key.namespace, name)));
        Ok(ingress::plan(
            &ingress,
            &ingress::IngressContext {
                ingresses: &related,
                namespace_size: if has_patterns { ingresses.list_in(&item.key.namespace).len() } else { 0 },
                classes: &classes,
                owners: self.owners.read()?,
                services: &backends,
                nodes: &self.caches.nodes.read()?.list(),
                port_owner: ports.iter().find_map(owner_of),
                has_own_addresses,
                environment,
                now,
            },
        ))
    }
}
