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
use ingress_config::hosts::{HostOwners, JOURNAL_ANNOTATION, ingress_hosts};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret, Service};
use kinds::{catalog::core, kind::Kind};
use parking_lot::Mutex;
use shared::{custom_cache::CustomCache, gateway::owner_uid, port_grant::allows_shared_ports, views::pod::Pod};
use tokio::sync::mpsc;

use crate::{
    Config,
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, owned_by},
        custom_kinds::{restart_on_crd_change, served_kinds},
        executor::Executor,
        mappers::bind,
        plan::Plan,
        runner::{self, Controller, Enqueue, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    gateway::{self, CertificateRef, Input, addresses, certificates::Certificates, route_crds},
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

/// Whether there is a Gateway, or may be one.
pub fn has_gateways(objects: &CustomCache) -> bool {
    objects.snapshot().is_none_or(|objects| objects.get("gateways").is_some_and(|all| !all.is_empty()))
}

/// Limits a mapper to clusters with a Gateway. Many have only the CRDs, which charts install.
fn if_any_gateway<K>(
    objects: &CustomCache,
    keys: fn(&Change<K>) -> Vec<Key>,
) -> impl Fn(&Change<K>) -> Vec<Key> + use<K> {
    let objects = objects.subscribe();
    move |change| if has_gateways(&objects) { keys(change) } else { Vec::new() }
}

async fn run(executor: Executor, served: Vec<Arc<ApiResource>>, pool: Pool) {
    if !["gatewayclasses", "gateways"].iter().all(|plural| served.contains(kind(plural))) {
        return std::future::pending().await;
    }
    let gateways = CustomCache::start(&executor.client, &served);
    let (mut objects, caches) = (gateways.subscribe(), executor.caches.clone());
    let controller = Arc::new(GatewayController {
        client: executor.client.clone(),
        caches: caches.clone(),
        gateways,
        pool,
        certificates: Mutex::default(),
        backends: Mutex::default(),
        patterns: Mutex::default(),
    });
    let triggers = Triggers::new()
        .try_on(&caches.services, "a service changed", bind(&controller, |this, change| Ok(this.on_service(change))))
        .on(
            &caches.namespaces,
            "a namespace changed",
            if_any_gateway(&objects, |change| {
                key_if_changed(change, |namespace: &Namespace| {
                    let journal = object::annotation(namespace, JOURNAL_ANNOTATION).map(str::to_owned);
                    (namespace.metadata.labels.clone(), allows_shared_ports(namespace), journal)
                })
            }),
        )
        .on(
            &caches.pods,
            "a host port changed",
            if_any_gateway(&objects, |change| {
                let ports = |pod: &Option<Arc<Pod>>| Vec::from_iter(pod.iter().flat_map(|pod| host_ports(pod)));
                if ports(&change.old) == ports(&change.new) { Vec::new() } else { single_key() }
            }),
        )
        .on(&caches.ingress_classes, "the owner of a host changed", if_any_gateway(&objects, |_| single_key()))
        .on(
            &caches.ingresses,
            "the hosts of an ingress changed",
            if_any_gateway(&objects, |change| key_if_changed(change, ingress_hosts)),
        )
        .on(
            &caches.nodes,
            "a node changed",
            if_any_gateway(&objects, |change| if node_addresses_changed(change) { single_key() } else { Vec::new() }),
        );
    let (event_sender, mut certificate_events) = mpsc::channel::<(Arc<Kind>, DynamicEvent<Metadata>)>(EVENT_BUFFER);
    let (sender, forward_controller) = (triggers.sender(), Arc::clone(&controller));
    let forward = async move {
        loop {
            let reason = tokio::select! {
                () = objects.changed() => "an object of the API changed",
                Some((kind, event)) = certificate_events.recv() => match forward_controller.observe_certificate(&kind, event) {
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
    certificates: Mutex<Certificates>,
    /// The Services that the last plan, or the running one, has looked up.
    backends: Mutex<BTreeSet<Key>>,
    /// Whether the patterns of a route compile, by its UID and generation. Every reconcile covers all routes.
    patterns: Mutex<BTreeMap<(String, i64), bool>>,
}

impl GatewayController {
    /// Returns whether the event concerns a referenced Secret or ConfigMap.
    fn observe_certificate(&self, kind: &Kind, event: DynamicEvent<Metadata>) -> bool {
        let kind = if kind.kind == "Secret" { "Secret" } else { "ConfigMap" };
        let mut certificates = self.certificates.lock();
        match event {
            DynamicEvent::Put(object) | DynamicEvent::Deleted(object) => {
                certificates.mark_changed(&(kind, object.namespace, object.name))
            }
            DynamicEvent::Listed(_) | DynamicEvent::ListFailed => certificates.mark_all_changed(),
        }
    }

    /// A Service matters as a backend, as a Gateway's own, or for its ports at the nodes.
    fn on_service(&self, change: &Change<Service>) -> Vec<Key> {
        let matters = |service: &Arc<Service>| {
            // It may also have had the name that a Gateway's needs.
            owner_uid(service).is_some()
                || object::name(&**service).starts_with(addresses::NAME_PREFIX)
                || loadbalancer::uses_ports_at_nodes(service)
        };
        if !self.backends.lock().contains(&change.key) && !change.old.iter().chain(&change.new).any(matters) {
            return Vec::new();
        }
        key_if_changed(change, |service| {
            (service.spec.clone(), service.status.clone(), service.metadata.annotations.clone())
        })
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
    async fn valid_refs(&self, certificate_refs: BTreeSet<CertificateRef>) -> client::Result<BTreeSet<CertificateRef>> {
        // Taken at once, because a change in the meantime must not make a valid reference look invalid.
        let (unread, mut valid) = {
            let mut certificates = self.certificates.lock();
            (certificates.begin_reads(certificate_refs), certificates.valid())
        };
        for certificate_ref in &unread {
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
            let is_valid = is_valid.or_else(|error| if error.is_not_found() { Ok(false) } else { Err(error) })?;
            self.certificates.lock().record(certificate_ref, is_valid);
            valid.extend(is_valid.then(|| certificate_ref.clone()));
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
        let valid = self.valid_refs(gateway::certificate_refs(graph)).await?;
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
        let ingresses = caches.ingresses.read()?.list();
        let owners = HostOwners::stored(&classes, &namespaces).with_ingresses(&ingresses, &classes);
        let host_port_users = loadbalancer::controller::host_port_users(caches)?;
        let sharing_namespaces = namespaces.iter().filter(|it| allows_shared_ports(it));
        self.backends.lock().clear();
        let service = |namespace: &str, name: &str| {
            // Recorded before it is read, so that no change is missed.
            self.backends.lock().insert(Key::new(namespace, name));
            service_cache.get(namespace, name)
        };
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
            service: &service,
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
