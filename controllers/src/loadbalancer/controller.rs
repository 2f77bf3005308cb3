//! The controller that assigns addresses to `LoadBalancer` Services, and grants ports at shared addresses.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use api::net::{cidr::Cidr, ip_family::Dual};
use client::{Change, Key, NotSynced, object};
use ingress_config::{class_name, hosts::is_record_update, taken_ports};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Namespace, Node, PodTemplateSpec, Service},
    discovery::v1::EndpointSlice,
    networking::v1::{Ingress, IngressClass},
};
use parking_lot::Mutex;
use shared::{
    agent_ports::{program_ports, reported_ports},
    load_balancer::{ingress_ips, is_local, is_managed, is_yielded},
    port_grant::{Grant, Port, SYSTEM_NAMESPACE, allows_shared_ports},
    views::pod::Pod,
};

use crate::{
    Config,
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, slice_service},
        mappers::{Enqueued, all_keys, bind},
        plan::{EventNote, Plan, reference},
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    gateway::addresses::has_listener_grant,
    loadbalancer::{
        self, Input, Servers,
        contention::{self, Contention},
        grants::{self, Request, Review},
        index,
        listeners::{self, HostPortUsers, Listeners},
        pool::{self, Allocations, Pool, PoolState},
        reservations, sharing,
        warnings::{has_session_affinity, taken_node_port, unused_endpoints},
    },
    migrate::PortGrantMigration,
    selection::ControllerId,
};

pub fn start(builder: &mut ControllerBuilder<'_>, config: &Config) {
    index::add_to(&builder.caches().services);
    let controller = Arc::new(LoadBalancerController {
        caches: builder.caches().clone(),
        pool: config.load_balancer_pool.clone(),
        cluster_cidr: config.cluster_cidr,
        assigns_addresses: config.controllers.contains(ControllerId::LoadBalancer),
        migration: PortGrantMigration::default(),
        contention: Mutex::default(),
    });
    let triggers = triggers(&controller);
    if controller.assigns_addresses {
        builder.run(controller, triggers);
    } else {
        builder.run(Arc::new(ExternalIpController(controller)), triggers);
    }
}

/// Returns the pool, which is empty while the built-in load balancer is disabled.
pub fn active_pool(config: &Config) -> Pool {
    if config.controllers.contains(ControllerId::LoadBalancer) {
        config.load_balancer_pool.clone()
    } else {
        Pool::default()
    }
}

fn triggers(controller: &Arc<LoadBalancerController>) -> Triggers {
    let caches = &controller.caches;
    Triggers::new()
        .try_on(&caches.services, "the service changed", bind(controller, LoadBalancerController::on_service))
        .try_on(&caches.slices, "a slice changed", bind(controller, LoadBalancerController::on_slice))
        .try_on(&caches.nodes, "a node changed", bind(controller, LoadBalancerController::on_node))
        .try_on(&caches.namespaces, "a namespace changed", bind(controller, LoadBalancerController::on_namespace))
        .try_on(&caches.pods, "a host port was released", bind(controller, LoadBalancerController::on_pod))
        .try_on(&caches.ingresses, "an ingress changed", bind(controller, LoadBalancerController::on_ingress))
        .try_on(&caches.ingress_classes, "an ingress class changed", bind(controller, LoadBalancerController::on_class))
}

pub fn host_port_users(caches: &Caches) -> Result<HostPortUsers, NotSynced> {
    let mut ports = HostPortUsers::of_pods(&caches.pods.read()?.list());
    let namespaces = caches.namespaces.read()?;
    // Pod Security only warns of a template, so a tenant could hold ports with one that never runs.
    let mut add = |namespace: &str, template: Option<&PodTemplateSpec>| {
        let object = namespaces.get("", namespace);
        let level = object.as_deref().and_then(|it| object::label(it, "pod-security.kubernetes.io/enforce"));
        ports.add(namespace, template.filter(|_| !matches!(level, Some("baseline" | "restricted"))));
    };
    for it in caches.deployments.read()?.list() {
        add(object::namespace(&*it), Some(&it.spec.template));
    }
    for it in caches.stateful_sets.read()?.list() {
        add(object::namespace(&*it), Some(&it.spec.template));
    }
    for it in caches.daemon_sets.read()?.list() {
        add(object::namespace(&*it), Some(&it.spec.template));
    }
    for it in caches.jobs.read()?.list() {
        add(object::namespace(&*it), it.spec.as_ref().map(|spec| &spec.template));
    }
    for it in caches.cron_jobs.read()?.list() {
        add(object::namespace(&*it), it.spec.job_template.spec.as_ref().map(|spec| &spec.template));
    }
    Ok(ports)
}

/// Returns whether a node's load balancer addresses changed, or the ports that it cannot serve on them.
pub fn node_addresses_changed(change: &Change<Node>) -> bool {
    let summary = |node: &Option<Arc<Node>>| {
        let ports: Vec<Port> = node.iter().flat_map(|node| reported_ports(node)).collect();
        let taken = node.as_deref().map(taken_ports).unwrap_or_default();
        (loadbalancer::service_addresses(node.as_slice()), loadbalancer::node_addresses(node.as_slice()), ports, taken)
    };
    summary(&change.old) != summary(&change.new)
}

/// Uses one worker, so that two Services cannot get the same address or port.
struct LoadBalancerController {
    caches: Caches,
    pool: Pool,
    cluster_cidr: Dual<Cidr>,
    /// False if the built-in load balancer is disabled.
    assigns_addresses: bool,
    migration: PortGrantMigration,
    contention: Mutex<Contention>,
}

/// Reviews only `externalIPs`, while the built-in load balancer is disabled.
struct ExternalIpController(Arc<LoadBalancerController>);

impl Controller for ExternalIpController {
    const NAME: &'static str = "service-external-ip-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        self.0.keys()
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        self.0.plan(item, now).await
    }
}

impl Controller for LoadBalancerController {
    const NAME: &'static str = "service-lb-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok([all_keys(&self.caches.services)?, vec![PortGrantMigration::key(), reservations_key()]].concat())
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        if item.key == PortGrantMigration::key() {
            return Ok(self.migration.plan(&self.caches, |service| self.request(service), now)?);
        }
        if item.key == reservations_key() {
            return Ok(self.plan_reservations()?);
        }
        let Some(service) = self.caches.services.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let plan = self.plan_addresses(&service, now)?;
        Ok(self.warnings(&service)?.into_iter().fold(plan, |plan, note| plan.with_event(reference(&*service), note)))
    }
}

impl LoadBalancerController {
    fn plan_addresses(&self, service: &Service, now: Timestamp) -> Result<Plan, NotSynced> {
        let is_load_balancer = service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer"));
        if is_yielded(service) && !(self.assigns_addresses && is_load_balancer) {
            return Ok(contention::plan_reset(service));
        }
        if is_managed(service) && self.contention.lock().is_contested(service) {
            return Ok(contention::plan_yield(service, now));
        }
        let has_class = service.spec.as_ref().is_some_and(|spec| spec.load_balancer_class.is_some());
        let mut input = Input {
            service,
            owns_addresses: self.assigns_addresses && !has_class && !is_yielded(service),
            nodes: &[],
            foreign_ips: BTreeSet::new(),
            review: Review::default(),
            allocations: Allocations::new(),
            now,
        };
        // The common case: the Service needs nothing from this controller, so skip the scans below.
        if !self.is_affected(service) && (Grant::of(service).is_none() || has_listener_grant(service)) {
            return Ok(loadbalancer::plan(&input));
        }
        let (mut nodes, services) = (self.caches.nodes.read()?.list(), self.caches.services.read()?.list());
        let servers = Servers::of(self.caches.slices.read()?.get("default", "kubernetes").as_deref());
        let rivals = index::rivals(self.caches.services.read()?, service);
        input.review = self.review(service, &rivals, &nodes, &servers, now)?;
        let pool_state = PoolState {
            pool: &self.pool,
            services: &services,
            host_addresses: &loadbalancer::host_addresses(&servers, &nodes),
            server_addresses: &servers.addresses,
            may_share_ports: self.may_share_ports(service)?,
        };
        input.allocations = pool::allocate(service, &pool_state);
        if input.owns_addresses {
            sharing::grant_ports(&mut input.review, service, &input.allocations, &services);
        }
        let is_granted = |port: &Port| input.review.grant.as_ref().is_some_and(|grant| grant.ports.contains(port));
        input.foreign_ips = grants::foreign_external_ips(service, &rivals, is_granted);
        // With `externalTrafficPolicy: Local`, publish only the nodes that have a ready endpoint.
        if input.owns_addresses && is_local(service) {
            let slices = self.caches.slices_of(&Key::of(service))?;
            let hosts: BTreeSet<&str> =
                slices.iter().flat_map(|slice| loadbalancer::ready_endpoint_nodes(slice)).collect();
            nodes.retain(|node| hosts.contains(object::name(&**node)));
        }
        let input = Input { nodes: &nodes, ..input };
        if input.owns_addresses && is_managed(service) {
            self.contention.lock().record(service, loadbalancer::desired_ingress(&input), now);
        }
        Ok(loadbalancer::plan(&input))
    }

    fn warnings(&self, service: &Service) -> Result<Vec<EventNote>, NotSynced> {
        let mut warnings = Vec::new();
        if loadbalancer::node_ports(service).next().is_some() {
            let rivals = index::node_port_rivals(self.caches.services.read()?, service);
            warnings.extend(taken_node_port(service, &rivals, &self.caches.nodes.read()?.list()));
        }
        if has_session_affinity(service) {
            warnings.extend(unused_endpoints(service, &self.caches.slices_of(&Key::of(service))?));
        }
        Ok(warnings)
    }

    fn request<'a>(&self, service: &'a Service) -> Request<'a> {
        let at_nodes = self.assigns_addresses
            && !object::is_deleting(service)
            && loadbalancer::uses_node_addresses(service, &self.pool);
        Request { service, at_nodes }
    }

    fn review(
        &self,
        service: &Service,
        services: &[Arc<Service>],
        nodes: &[Arc<Node>],
        servers: &Servers,
        now: Timestamp,
    ) -> Result<Review, NotSynced> {
        let request = self.request(service);
        if request.full_grant().is_none() {
            return Ok(Review::default());
        }
        let caches = &self.caches;
        let mut listeners = BTreeMap::new();
        // They evict no holder, so the scan of all pods is rarely needed.
        if request.is_waiting() {
            listeners = self.with_listeners(|all| all.ports_closed_to(service))?;
        }
        let service_cidrs = caches.service_cidrs.read()?.list();
        let service_cidrs = service_cidrs.iter().flat_map(|it| &it.spec).flat_map(|spec| spec.cidrs.iter().flatten());
        let networks: Vec<Cidr> =
            service_cidrs.filter_map(|cidr| cidr.parse().ok()).chain(self.cluster_cidr.iter()).collect();
        let cluster = grants::Cluster {
            services,
            nodes,
            servers,
            networks: &networks,
            listeners: &listeners,
            may_share_ports: self.may_share_ports(service)?,
            now,
        };
        if PortGrantMigration::is_pending(caches)? {
            return Ok(PortGrantMigration::review(&request, &cluster));
        }
        Ok(grants::review(&request, &cluster))
    }

    fn with_listeners<T>(&self, read: impl FnOnce(&Listeners<'_>) -> T) -> Result<T, NotSynced> {
        Ok(read(&Listeners {
            ingresses: &self.caches.ingresses.read()?.list(),
            classes: &self.caches.ingress_classes.read()?.list(),
            slices: &self.caches.slices.read()?.list(),
            pods: &self.caches.pods.read()?.list(),
        }))
    }

    fn may_share_ports(&self, service: &Service) -> Result<bool, NotSynced> {
        let namespace = self.caches.namespaces.read()?.get("", object::namespace(service));
        Ok(namespace.as_deref().is_some_and(allows_shared_ports))
    }

    fn plan_reservations(&self) -> Result<Plan, NotSynced> {
        let Some(namespace) = self.caches.namespaces.read()?.get("", SYSTEM_NAMESPACE) else {
            return Ok(Plan::nothing());
        };
        let services = self.caches.services.read()?.list();
        let host_ports = host_port_users(&self.caches)?;
        self.with_listeners(|listeners| reservations::plan(&namespace, listeners, &services, &host_ports))
    }

    fn on_service(&self, change: &Change<Service>) -> Enqueued {
        if let Some(old) = &change.old {
            self.contention.lock().observe(old, change.new.as_deref());
        }
        let mut keys = [vec![change.key.clone()], self.pool_rivals(change)?, self.port_rivals(change)?].concat();
        for key in change.old.iter().chain(&change.new).filter_map(|service| sharing::key(service)) {
            keys.extend(self.keys_where(|other| sharing::key(other) == Some(key))?);
        }
        if change.old.as_deref().and_then(Grant::of) != change.new.as_deref().and_then(Grant::of) {
            keys.push(reservations_key());
        }
        Ok(keys)
    }

    fn on_slice(&self, change: &Change<EndpointSlice>) -> Enqueued {
        if change.key == Key::new("default", "kubernetes") {
            return self.all_affected();
        }
        if change.old.iter().chain(&change.new).any(|slice| listeners::is_of_gateway(slice)) {
            return self.on_listener();
        }
        let cache = self.caches.services.read()?;
        let services = change.old.iter().chain(&change.new).filter_map(|s| slice_service(s));
        let needs_endpoints = |key: &Key| cache.by_key(key).is_some_and(|s| is_local(&s) || has_session_affinity(&s));
        Ok(services.filter(needs_endpoints).collect::<BTreeSet<Key>>().into_iter().collect())
    }

    fn on_node(&self, change: &Change<Node>) -> Enqueued {
        let ips = |node: &Option<Arc<Node>>| loadbalancer::host_addresses(&Servers::default(), node.as_slice());
        let [old_ports, new_ports] = [&change.old, &change.new].map(|node| node.as_deref().map(program_ports));
        let changed = node_addresses_changed(change) || ips(&change.old) != ips(&change.new) || old_ports != new_ports;
        if changed { self.all_affected() } else { Ok(Vec::new()) }
    }

    fn on_namespace(&self, change: &Change<Namespace>) -> Enqueued {
        let [old, new] = [&change.old, &change.new].map(|it| it.as_deref().is_some_and(allows_shared_ports));
        let mut keys = if old == new { Vec::new() } else { self.all_affected()? };
        if change.key.name == SYSTEM_NAMESPACE {
            keys.extend([PortGrantMigration::key(), reservations_key()]);
        }
        Ok(keys)
    }

    fn on_pod(&self, change: &Change<Pod>) -> Enqueued {
        let has_ports = |pod: &Option<Arc<Pod>>| pod.iter().any(|pod| listeners::host_ports(pod).next().is_some());
        if has_ports(&change.old) && !has_ports(&change.new) { self.waiting() } else { Ok(Vec::new()) }
    }

    /// Only the first and the last Ingress of a class take or release a port.
    fn on_ingress(&self, change: &Change<Ingress>) -> Enqueued {
        let ingresses = self.caches.ingresses.read()?;
        let has_effect = match (&change.old, &change.new) {
            (Some(old), Some(new)) => class_name(old) != class_name(new),
            (Some(only), None) | (None, Some(only)) => {
                !listeners::is_preceded(only, &ingresses.list_in(&change.key.namespace))
                    && !listeners::is_preceded(only, &ingresses.list())
            }
            (None, None) => false,
        };
        match (has_effect, &change.old) {
            (false, _) => Ok(Vec::new()),
            (true, Some(_)) => self.on_listener(),
            (true, None) => Ok(vec![reservations_key()]),
        }
    }

    fn on_class(&self, change: &Change<IngressClass>) -> Enqueued {
        match (&change.old, &change.new) {
            (Some(old), Some(new)) if is_record_update(old, new) => Ok(Vec::new()),
            _ => self.on_listener(),
        }
    }

    /// An Ingress or Gateway may have taken or released a port.
    fn on_listener(&self) -> Enqueued {
        Ok([self.waiting()?, vec![reservations_key()]].concat())
    }

    /// Returns the other Services whose pool addresses a change affects.
    fn pool_rivals(&self, change: &Change<Service>) -> Result<Vec<Key>, NotSynced> {
        let pool_ips_of = |service: &Option<Arc<Service>>| -> BTreeSet<IpAddr> {
            let external_ips = service.as_deref().and_then(Grant::of).into_iter().flat_map(|grant| grant.external_ips);
            let ips = service.iter().flat_map(|cached| ingress_ips(cached)).chain(external_ips);
            ips.filter(|ip| self.pool.contains(*ip)).collect()
        };
        let (old_ips, new_ips) = (pool_ips_of(&change.old), pool_ips_of(&change.new));
        let request_changed = change.old.as_ref().filter(|old| is_managed(old)).is_some_and(|old| {
            change
                .new
                .as_ref()
                .is_none_or(|new| !is_managed(new) || pool::requested_addresses(new) != pool::requested_addresses(old))
        });
        Ok(if request_changed || !old_ips.is_subset(&new_ips) {
            // Another Service may be waiting for what this one released.
            let changed = &old_ips | &new_ips;
            self.keys_where(|other| is_managed(other) && !pool::is_settled(other, &changed))?
        } else if old_ips != new_ips {
            self.keys_where(|other| ingress_ips(other).any(|ip| new_ips.contains(&ip)))?
        } else {
            Vec::new()
        })
    }

    /// Returns the Services that ask for a port or an address that a change has taken or released.
    fn port_rivals(&self, change: &Change<Service>) -> Result<Vec<Key>, NotSynced> {
        let (old, new) = (Holdings::of(change.old.as_deref()), Holdings::of(change.new.as_deref()));
        if old == new {
            return Ok(Vec::new());
        }
        let is_held_port = |port: Port| old.ports.contains(&port) || new.ports.contains(&port);
        let addresses = &old.addresses | &new.addresses;
        let is_held_ip = |ip: &IpAddr| addresses.contains(ip);
        self.keys_where(|other| {
            self.is_affected(other)
                && (loadbalancer::ports(other).any(is_held_port) || grants::external_ips(other).iter().any(is_held_ip))
                && !pool::is_settled(other, &addresses)
        })
    }

    /// Returns whether the Service may get an address or a grant.
    fn is_affected(&self, service: &Service) -> bool {
        self.assigns_addresses && is_managed(service) || !grants::external_ips(service).is_empty()
    }

    fn all_affected(&self) -> Result<Vec<Key>, NotSynced> {
        self.keys_where(|service| self.is_affected(service))
    }

    fn waiting(&self) -> Result<Vec<Key>, NotSynced> {
        self.keys_where(|service| self.request(service).is_waiting())
    }

    fn keys_where(&self, predicate: impl Fn(&Service) -> bool) -> Result<Vec<Key>, NotSynced> {
        let services = self.caches.services.read()?.list();
        Ok(services.iter().filter(|service| predicate(service)).map(|service| Key::of(&**service)).collect())
    }
}

/// What a Service holds that others may ask for.
#[derive(Default, PartialEq)]
struct Holdings {
    grant: Option<Grant>,
    /// Its node ports, and its ports at shared and load balancer addresses.
    ports: BTreeSet<Port>,
    /// Its load balancer addresses.
    addresses: BTreeSet<IpAddr>,
}

impl Holdings {
    fn of(service: Option<&Service>) -> Holdings {
        let Some(service) = service else { return Holdings::default() };
        let grant = Grant::of(service);
        let addresses: BTreeSet<IpAddr> = ingress_ips(service).collect();
        let mut ports: BTreeSet<Port> = loadbalancer::node_ports(service).collect();
        ports.extend(grant.iter().flat_map(|grant| &grant.ports));
        if !addresses.is_empty() {
            ports.extend(loadbalancer::ports(service));
        }
        Holdings { grant, ports, addresses }
    }
}

/// The work queue key of [`LoadBalancerController::plan_reservations`]. No Service has it: it has no namespace.
fn reservations_key() -> Key {
    Key::new("", "reserved-host-ports")
}
