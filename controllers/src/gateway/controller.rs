//! The Gateway API controller. It runs only while the Gateway API CRDs are installed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{
    meta,
    net::gateway::{GatewayGraph, kind, kinds},
    resource::ApiResource,
};
use client::{Change, Client, DynamicEvent, Key, Metadata, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kinds::{catalog::core, kind::Kind};
use parking_lot::Mutex;
use shared::{
    custom_cache::CustomCache,
    gateway::owner_uid,
    ingress::hosts::{HostOwners, ingress_hosts},
    port_grant::allows_shared_ports,
    views::pod::Pod,
};
use tokio::sync::mpsc;

use crate::{
    Config,
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, owned_by},
        custom_kinds::{restart_on_crd_change, served_kinds},
        executor::Executor,
        plan::Plan,
        runner::{self, Controller, Enqueue, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    gateway::{self, CertificateRef, Input, addresses, route_crds},
    loadbalancer::{
        self,
        controller::{active_pool, node_addresses_changed},
        listeners::host_ports,
        pool::Pool,
    },
};

/// Capacity of the channel of Secret and ConfigMap changes.
const EVENT_BUFFER: usize = 256;
const HOST_PORT_RECHECK: Duration = Duration::from_secs(60);

pub fn start(builder: &mut ControllerBuilder<'_>, config: &Config) {
    let pool = active_pool(config);
    restart_on_crd_change(builder, kinds(), move |executor, served| run(executor, served, pool.clone()));
}

/// All Gateway API objects are interdependent, so there is a single key.
pub fn single_key() -> Vec<Key> {
    vec![Key::default()]
}

/// Returns the key if a part of the object changed.
pub fn key_if_changed<K, T: PartialEq>(change: &Change<K>, part: impl Fn(&K) -> T) -> Vec<Key> {
    let part_of = |object: &Option<Arc<K>>| object.as_deref().map(&part);
    if part_of(&change.old) == part_of(&change.new) { Vec::new() } else { single_key() }
}

async fn run(executor: Executor, served: Vec<Arc<ApiResource>>, pool: Pool) {
    if !["gatewayclasses", "gateways"].iter().all(|plural| served.contains(kind(plural))) {
        return std::future::pending().await;
    }
    let gateways = CustomCache::start(&executor.client, &served);
    let (mut objects, caches) = (gateways.subscribe(), executor.caches.clone());
    let triggers =
        Triggers::new()
            .on(&caches.services, "a service changed", |change| {
                key_if_changed(change, |service| {
                    (service.spec.clone(), service.status.clone(), service.metadata.annotations.clone())
                })
            })
            .on(&caches.namespaces, "a namespace changed", |change| {
                key_if_changed(change, |namespace| (namespace.metadata.labels.clone(), allows_shared_ports(namespace)))
            })
            .on(&caches.pods, "a host port changed", |change| {
                let ports = |pod: &Option<Arc<Pod>>| Vec::from_iter(pod.iter().flat_map(|pod| host_ports(pod)));
                if ports(&change.old) == ports(&change.new) { Vec::new() } else { single_key() }
            })
            .on(&caches.ingress_classes, "the owner of a host changed", |_| single_key())
            .on(&caches.ingresses, "the hosts of an ingress changed", |change| key_if_changed(change, ingress_hosts))
            .on(&caches.nodes, "a node changed", |change| {
                if node_addresses_changed(change) { single_key() } else { Vec::new() }
            });
    let (client, referenced) = (executor.client.clone(), Mutex::default());
    let controller =
        Arc::new(GatewayController { client, caches, gateways, pool, referenced, patterns: Mutex::default() });
    let (event_sender, mut certificate_events) = mpsc::channel::<(Arc<Kind>, DynamicEvent<Metadata>)>(EVENT_BUFFER);
    let (sender, forward_controller) = (triggers.sender(), Arc::clone(&controller));
    let forward = async move {
        loop {
            let reason = tokio::select! {
                () = objects.changed() => "an object of the API changed",
                Some((kind, event)) = certificate_events.recv() => match forward_controller.is_referenced(&kind, &event) {
                    true => "a certificate changed",
                    false => continue,
                },
            };
            for key in single_key() {
                // The controller stops together with this future.
                let _ = sender.send(Enqueue::Key(key, reason)).await;
            }
        }
    };
    tokio::join!(
        executor.client.watch_kind(Arc::clone(core("secrets")), event_sender.clone()),
        executor.client.watch_kind(Arc::clone(core("configmaps")), event_sender),
        runner::run_controller(controller, executor.clone(), triggers),
        forward,
    );
}

struct GatewayController {
    client: Client,
    caches: Caches,
    gateways: CustomCache,
    pool: Pool,
    /// The certificate references as of the last reconcile.
    referenced: Mutex<BTreeSet<CertificateRef>>,
    /// Whether the patterns of a route compile, by its UID and generation. Every reconcile covers all routes.
    patterns: Mutex<BTreeMap<(String, i64), bool>>,
}

impl GatewayController {
    /// Returns whether the event concerns a referenced Secret or ConfigMap.
    fn is_referenced(&self, kind: &Kind, event: &DynamicEvent<Metadata>) -> bool {
        let referenced = self.referenced.lock();
        let matches_reference = |object: &Metadata| {
            referenced.iter().any(|(ref_kind, namespace, name)| {
                (*ref_kind, namespace, name) == (&*kind.kind, &object.namespace, &object.name)
            })
        };
        match event {
            DynamicEvent::Put(object) | DynamicEvent::Deleted(object) => matches_reference(object),
            DynamicEvent::Listed(_) => !referenced.is_empty(),
            DynamicEvent::ListFailed => false,
        }
    }

    /// Returns the UIDs of the routes with an invalid pattern.
    fn invalid_routes<'a>(&self, graph: GatewayGraph<'a>) -> BTreeSet<&'a str> {
        let mut patterns = self.patterns.lock();
        let previous = std::mem::take(&mut *patterns);
        let mut invalid = BTreeSet::new();
        for route in graph.routes() {
            let key = (meta::uid(route.object).to_owned(), meta::generation(route.object));
            let compiles = || route.has_valid_patterns(|text, budget| budget.compile(text).is_some());
            let is_valid = previous.get(&key).copied().unwrap_or_else(compiles);
            patterns.insert(key, is_valid);
            if !is_valid {
                invalid.insert(meta::uid(route.object));
            }
        }
        invalid
    }

    /// Returns the references that exist and contain certificates.
    async fn valid_refs(
        &self,
        certificate_refs: &BTreeSet<CertificateRef>,
    ) -> client::Result<BTreeSet<CertificateRef>> {
        let mut valid = BTreeSet::new();
        for certificate_ref in certificate_refs {
            let (kind, namespace, name) = certificate_ref;
            let is_valid = match *kind {
                "Secret" => self.client.get::<Secret>(namespace, name).await.map(|secret| {
                    let contains = |key: &str, marker: &str| {
                        let data = secret.data.as_ref().and_then(|data| data.get(key));
                        data.is_some_and(|data| String::from_utf8_lossy(&data.0).contains(marker))
                    };
                    contains("tls.crt", "-----BEGIN CERTIFICATE-----") && contains("tls.key", "PRIVATE KEY-----")
                }),
                _ => self.client.get::<ConfigMap>(namespace, name).await.map(|map| {
                    let data = map.data.as_ref().and_then(|data| data.get("ca.crt"));
                    data.is_some_and(|data| data.contains("-----BEGIN CERTIFICATE-----"))
                }),
            };
            match is_valid {
                Ok(true) => drop(valid.insert(certificate_ref.clone())),
                Ok(false) => {}
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(valid)
    }
}

impl Controller for GatewayController {
    const NAME: &'static str = "gateway-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok(single_key())
    }

    async fn plan(&self, _: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(objects) = self.gateways.snapshot() else { return Ok(Plan::nothing()) };
        let (caches, namespaces) = (&self.caches, self.caches.namespaces.read()?.list());
        let graph = GatewayGraph { objects: &objects, namespaces: &namespaces };
        let certificate_refs = gateway::certificate_refs(graph);
        // Record the references before reading them, so that no change is missed.
        *self.referenced.lock() = certificate_refs.clone();
        let valid = self.valid_refs(&certificate_refs).await?;
        let (service_cache, slice_cache) = (caches.services.read()?, caches.slices.read()?);
        let (nodes, services) = (caches.nodes.read()?.list(), service_cache.list());
        let api_server_slice = slice_cache.get("default", "kubernetes");
        let mut reserved_ports = loadbalancer::ports_in_use(api_server_slice.as_deref(), &services);
        let gateways = graph.list_objects("gateways").into_iter();
        let namespace_of: BTreeMap<&str, &str> = gateways.map(|it| (meta::uid(it), meta::namespace(it))).collect();
        let by_gateway = services.iter().filter(|it| addresses::is_gateway_service(it)).filter_map(|service| {
            let gateway = owner_uid(service)?.to_owned();
            // Any namespace's Service can name the UID.
            if namespace_of.get(&*gateway).is_some_and(|namespace| *namespace != object::namespace(&**service)) {
                return None;
            }
            let mut slices = owned_by(slice_cache, &**service);
            slices.retain(|slice| {
                object::label(&**slice, shared::network_policy::MANAGED_BY) == Some(addresses::MANAGER)
            });
            Some((gateway, (Arc::clone(service), slices)))
        });
        let by_gateway: BTreeMap<_, _> = by_gateway.collect();
        let classes = caches.ingress_classes.read()?.list();
        reserved_ports.extend(loadbalancer::listeners::class_ports(&classes));
        let owners = HostOwners::recorded(&classes).with_ingresses(&caches.ingresses.read()?.list(), &classes);
        let host_port_users = loadbalancer::controller::host_port_users(caches)?;
        let sharing_namespaces = namespaces.iter().filter(|it| allows_shared_ports(it));
        let mut plan = gateway::plan(&Input {
            graph,
            invalid_routes: &self.invalid_routes(graph),
            cluster: addresses::AddressInput {
                nodes: &nodes,
                pool: &self.pool,
                reserved_ports: &reserved_ports,
                host_ports: &host_port_users,
                sharing_namespaces: &sharing_namespaces.map(|it| object::name(&**it)).collect(),
                services: &by_gateway,
                owners: &owners,
            },
            valid_certificates: &valid,
            service: &|namespace, name| service_cache.get(namespace, name),
            now,
        });
        let served = served_kinds(&caches.catalog().borrow(), kinds());
        let served: Vec<&str> = served.iter().map(|kind| &*kind.plural).collect();
        for built_in in graph.list_objects("gateways").into_iter().filter(|it| by_gateway.contains_key(meta::uid(it))) {
            for warning in route_crds::warnings(built_in, &served) {
                plan = plan.with_event(addresses::reference(built_in), warning);
            }
        }
        // No trigger watches the templates of workloads.
        Ok(if host_port_users.is_empty() { plan } else { plan.requeue_after(Some(HOST_PORT_RECHECK)) })
    }
}
