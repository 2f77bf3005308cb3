//! Resolves a backend Service to an endpoint and a connection pool.

mod avoidance;
mod dial;
#[cfg(test)]
mod failover_tests;
mod references;
mod withdrawal;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ptr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use client::{Cache, Client, Key};
use ingress_config::{BackendProtocol, has_access_restriction};
use parking_lot::RwLock;
use shared::{
    avoided_nodes::AvoidedNodes,
    views::{
        endpoint_slice::{Endpoint, EndpointSlice, EndpointState},
        service::{self, Service, ServiceKind},
    },
};
use tokio::sync::watch;
use utils::with_causes;

pub use self::dial::Handshake;
use self::references::References;
use crate::{
    error::ProxyError,
    listener::sni::Certificates,
    loader::{LoadFailure, read_ca_bundle},
    routing::{
        sticky_cookie::endpoint_hash,
        table::{BackendTls, NamespacedName, Port, RouteTable, Target, spread},
    },
    upstream::{
        external_name::ExternalNames,
        policy_pools::PolicyPools,
        pool::{CONNECT_TIMEOUT, ConnectionPool, Peer},
        tls::Tls,
    },
};

/// The name of the EndpointSlice index by Service.
const BY_SERVICE: &str = "service";

/// A selected endpoint and its connection pool.
pub struct SelectedEndpoint {
    pub peer: Peer,
    pub pool: Arc<ConnectionPool>,
    /// Whether the client's sticky cookie names this endpoint.
    is_sticky: bool,
}

pub struct BackendResolver {
    pub external_names: ExternalNames,
    pub references: References,
    services: Arc<Cache<Service>>,
    slices: Arc<Cache<EndpointSlice>>,
    /// Has the client certificates of Gateways.
    certificates: Arc<Certificates>,
    plaintext_pool: Arc<ConnectionPool>,
    /// For TLS backends without a BackendTLSPolicy. Created on first use.
    unverified_tls_pool: OnceLock<Arc<ConnectionPool>>,
    /// TLS pools by BackendTLSPolicy.
    tls_pools: RwLock<BTreeMap<NamespacedName, TlsPool>>,
    endpoints: RwLock<Endpoints>,
    /// Changes only under the write lock of `endpoints`, which depends on it.
    avoided_nodes: watch::Sender<AvoidedNodes>,
    /// Recently unreachable endpoints, which are tried last. By the Service's namespace, because another namespace can
    /// make its own connections to the same address fail.
    penalties: RwLock<BTreeMap<String, BTreeMap<SocketAddr, Penalty>>>,
    counter: AtomicU64,
}

/// Why an endpoint is tried last.
enum Penalty {
    Unreachable,
    /// Another endpoint accepted a connection sooner. One lost packet can cause that, so sticky sessions stay.
    SlowUntil(Instant),
}

/// The endpoints of one Service port.
#[derive(Default)]
struct PortEndpoints {
    /// Those that get new requests.
    usable: Vec<SocketAddr>,
    /// Those that get none because their node is avoided.
    avoided: Vec<SocketAddr>,
    /// Whether an endpoint is in a namespace that the Service may not lead into. The lists are then empty.
    lacks_grant: bool,
}

/// Caches the endpoints of each port for one revision of the EndpointSlices, Services, Nodes and local pods.
#[derive(Default)]
struct Endpoints {
    revision: [u64; 3],
    /// Keyed by the port's memory address. Holding the Service prevents reuse of that address.
    by_port: BTreeMap<usize, (Arc<Service>, Arc<PortEndpoints>)>,
}

#[derive(Clone)]
struct TlsPool {
    backend_tls: Arc<BackendTls>,
    /// The CA bundle in PEM, or `None` for the system roots.
    ca_bundle: Option<String>,
    pools: Arc<PolicyPools>,
}

impl BackendResolver {
    pub fn new(client: &Client, certificates: Arc<Certificates>) -> BackendResolver {
        BackendResolver {
            certificates,
            external_names: ExternalNames::default(),
            references: References::new(client),
            services: client.cache(),
            slices: client.cache(),
            plaintext_pool: Arc::new(ConnectionPool::new(None)),
            unverified_tls_pool: OnceLock::new(),
            tls_pools: RwLock::default(),
            endpoints: RwLock::default(),
            avoided_nodes: watch::Sender::default(),
            penalties: RwLock::default(),
            counter: AtomicU64::default(),
        }
    }

    /// Waits for the caches to sync.
    pub async fn synced(&self) {
        tokio::join!(self.services.synced(), self.slices.synced(), self.references.synced());
        self.external_names.nodes.synced().await;
    }

    /// Returns the next value of the load balancing counter.
    pub fn next_counter(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }

    /// Like [`BackendResolver::find`], but also resolves ExternalName Services.
    pub async fn resolve(
        &self,
        table: &RouteTable,
        to: &Target,
        sticky_hash: Option<u64>,
    ) -> Result<SelectedEndpoint, ProxyError> {
        match self.find(table, to, sticky_hash) {
            Err(ProxyError::UnresolvedName) => Box::pin(self.find_external(table, to, sticky_hash)).await,
            found => found,
        }
    }

    /// Like [`BackendResolver::resolve`], for TCP, TLS and UDP. These have no header that counts the hops, so a
    /// Gateway's Service must not be their backend.
    pub async fn resolve_opaque(
        &self,
        table: &RouteTable,
        to: &Target,
        sticky_hash: Option<u64>,
    ) -> Result<SelectedEndpoint, ProxyError> {
        if self.service(to)?.cluster_ips.iter().any(|ip| table.gateway_ips.contains(ip)) {
            return Err(ProxyError::ForbiddenAddress);
        }
        self.resolve(table, to, sticky_hash).await
    }

    async fn find_external(
        &self,
        table: &RouteTable,
        to: &Target,
        sticky_hash: Option<u64>,
    ) -> Result<SelectedEndpoint, ProxyError> {
        let service = self.service(to)?;
        let ServiceKind::ExternalName(name) = &service.kind else { return Err(ProxyError::BackendUnavailable) };
        let port = find_port(&service, to);
        // Such a Service need not list its ports.
        let number = match (port, &to.port) {
            (Some(port), _) => port.target.unwrap_or(port.number),
            (None, Port::Number(number)) => u16::try_from(*number).map_err(|_| ProxyError::BackendNotFound)?,
            (None, Port::Name(_)) => return Err(ProxyError::BackendNotFound),
        };
        let mut addresses = self.external_names.resolve(name, number, table).await?;
        // The Service rules of the node would lead these back to a proxy.
        addresses.retain(|address| !table.gateway_ips.contains(&address.ip()));
        let address = self.pick(to, &addresses, sticky_hash).ok_or(ProxyError::ForbiddenAddress)?;
        self.check_alias(to, address)?;
        self.with_pool(table, to, port.map_or("", |port| &port.name), protocol(&service, port, to), Some(address))
    }

    fn service(&self, to: &Target) -> Result<Arc<Service>, ProxyError> {
        let service = self.services.by_key(&to.service).ok_or(ProxyError::BackendNotFound)?;
        // The Service has an annotation that restricts access (a guard), which this proxy cannot enforce.
        if to.is_ingress_backend && has_access_restriction(&service) {
            return Err(ProxyError::UnenforceableRestriction);
        }
        Ok(service)
    }

    /// Selects an endpoint. `sticky_hash` is the endpoint hash from the client's sticky cookie.
    pub fn find(
        &self,
        table: &RouteTable,
        to: &Target,
        sticky_hash: Option<u64>,
    ) -> Result<SelectedEndpoint, ProxyError> {
        let service = self.service(to)?;
        if let ServiceKind::ExternalName(_) = service.kind {
            return Err(ProxyError::UnresolvedName);
        }
        let port = find_port(&service, to).ok_or(ProxyError::BackendNotFound)?;
        let protocol = protocol(&service, Some(port), to);
        let uses_cluster_ip = !protocol.is_grpc && to.cookie.is_none() && needs_cluster_ip(&service);
        let endpoints = self.endpoints(&service, port);
        if endpoints.lacks_grant {
            return Err(ProxyError::BackendNotGranted);
        }
        let address = match service.cluster_ips.first().filter(|_| uses_cluster_ip) {
            Some(ip) => Some(SocketAddr::new(*ip, port.number)),
            None => self.pick(to, &endpoints.usable, sticky_hash),
        };
        let mut selected = self.with_pool(table, to, &port.name, protocol, address)?;
        selected.is_sticky = sticky_hash.is_some_and(|hash| hash == endpoint_hash(selected.peer.address));
        Ok(selected)
    }

    fn with_pool(
        &self,
        table: &RouteTable,
        to: &Target,
        port_name: &str,
        BackendProtocol { is_grpc: is_http2, is_tls }: BackendProtocol,
        address: Option<SocketAddr>,
    ) -> Result<SelectedEndpoint, ProxyError> {
        let pool = match table.backend_tls_for(&to.service, port_name).filter(|_| !to.is_udp) {
            None if is_tls => Arc::clone(
                self.unverified_tls_pool.get_or_init(|| Arc::new(ConnectionPool::new(Some(Tls::unverified())))),
            ),
            None => Arc::clone(&self.plaintext_pool),
            Some(backend_tls) => {
                let tls_pools = self.tls_pools.read();
                let cached = tls_pools.get(&backend_tls.policy).filter(|cached| cached.backend_tls == *backend_tls);
                // Never fall back to plaintext if the CA bundle is missing.
                let pools = &cached.ok_or(ProxyError::BackendUnavailable)?.pools;
                pools.get(&self.certificates, to.client_certificate.as_deref())
            }
        };
        let connect_timeout = to.connect_timeout.unwrap_or(CONNECT_TIMEOUT);
        Ok(SelectedEndpoint {
            peer: Peer { address: address.ok_or(ProxyError::BackendUnavailable)?, is_http2, connect_timeout },
            pool,
            is_sticky: false,
        })
    }

    /// Marks an endpoint as unreachable, so that it is tried last until the next `expire`.
    pub fn avoid(&self, to: &Target, address: SocketAddr) {
        self.penalties.write().entry(to.service.namespace.clone()).or_default().insert(address, Penalty::Unreachable);
    }

    fn pick(&self, to: &Target, addresses: &[SocketAddr], sticky_hash: Option<u64>) -> Option<SocketAddr> {
        let penalties = self.penalties.read();
        let penalties = penalties.get(&to.service.namespace);
        let penalty = |address: &SocketAddr| penalties?.get(address);
        let is_slow =
            |address: &SocketAddr| matches!(penalty(address), Some(Penalty::SlowUntil(end)) if Instant::now() < *end);
        let first = spread(self.next_counter(), addresses.len() as u64) as usize;
        let (before, after) = addresses.split_at(first);
        let mut reachable =
            after.iter().chain(before).filter(|address| !matches!(penalty(address), Some(Penalty::Unreachable)));
        let sticky = sticky_hash
            .and_then(|sticky_hash| reachable.clone().find(|address| endpoint_hash(**address) == sticky_hash));
        let preferred = sticky.or_else(|| reachable.clone().find(|address| !is_slow(address)));
        preferred.or_else(|| reachable.next()).or(addresses.get(first)).copied()
    }

    fn endpoints(&self, service: &Arc<Service>, port: &service::Port) -> Arc<PortEndpoints> {
        let revision = [self.slices.revision(), self.services.revision(), self.external_names.nodes.revision()];
        let key = ptr::from_ref(port).addr();
        let cached = self.endpoints.read();
        if let Some((_, addresses)) = cached.by_port.get(&key).filter(|_| cached.revision == revision) {
            return Arc::clone(addresses);
        }
        drop(cached);
        let slices = self.slices.by_index(BY_SERVICE, &service.identity.key.to_string());
        let mut cached = self.endpoints.write();
        let addresses = Arc::new(if self.may_use_endpoints(service, port) {
            serving_endpoints(&slices, &port.name, &self.avoided_nodes.borrow())
        } else {
            PortEndpoints { lacks_grant: true, ..PortEndpoints::default() }
        });
        if cached.revision != revision {
            *cached = Endpoints { revision, by_port: BTreeMap::new() };
        }
        cached.by_port.insert(key, (Arc::clone(service), Arc::clone(&addresses)));
        addresses
    }

    /// The CA bundles in use, by BackendTLSPolicy.
    pub fn ca_bundles(&self) -> Vec<(NamespacedName, Option<String>)> {
        self.tls_pools.read().iter().map(|(policy, tls_pool)| (policy.clone(), tls_pool.ca_bundle.clone())).collect()
    }

    /// Like `load_policy`, with saved CA bundles in place of the API server.
    pub fn restore(&self, table: &RouteTable, bundles: Vec<(NamespacedName, Option<String>)>) {
        let mut bundles = BTreeMap::from_iter(bundles);
        let restored = table.backend_tls.values().flat_map(BTreeMap::values).filter_map(|backend_tls| {
            let ca_bundle = bundles.remove(&backend_tls.policy)?;
            let pools = Arc::new(PolicyPools::new(Tls::new(backend_tls, ca_bundle.as_deref()).ok()?));
            Some((backend_tls.policy.clone(), TlsPool { backend_tls: Arc::clone(backend_tls), ca_bundle, pools }))
        });
        *self.tls_pools.write() = restored.collect();
    }

    /// Prepares for a new table, and drops the pools of the policies that it does not have.
    pub fn set_table(&self, table: &RouteTable) {
        if !table.ports.is_empty() || !table.udp_ports.is_empty() {
            self.slices.add_index(BY_SERVICE, |slice| slice.service().iter().map(Key::to_string).collect());
        }
        let policies: BTreeSet<&NamespacedName> =
            table.backend_tls.values().flat_map(BTreeMap::values).map(|backend_tls| &backend_tls.policy).collect();
        self.tls_pools.write().retain(|policy, _| policies.contains(policy));
    }

    /// Reads the CA bundle of a BackendTLSPolicy.
    pub async fn load_policy(&self, client: &Client, backend_tls: &Arc<BackendTls>) -> Result<(), LoadFailure> {
        let policy = &backend_tls.policy;
        let cached = self.tls_pools.read().get(policy).filter(|cached| cached.backend_tls == *backend_tls).cloned();
        let tls_pool = load_tls_pool(client, backend_tls, cached.as_ref()).await.map_err(|error| {
            self.tls_pools.write().remove(policy);
            let (namespace, name) = policy;
            LoadFailure::new(format!("Cannot apply BackendTLSPolicy {namespace}/{name}: {error}"))
        })?;
        self.tls_pools.write().insert(policy.clone(), tls_pool);
        Ok(())
    }

    /// Closes idle connections, and forgets which endpoints were unreachable.
    pub fn expire(&self) {
        self.tls_pools.read().values().for_each(|tls_pool| tls_pool.pools.expire(&self.certificates));
        self.for_each_pool(ConnectionPool::close_idle);
        self.penalties.write().clear();
    }

    fn for_each_pool(&self, action: fn(&ConnectionPool)) {
        self.tls_pools.read().values().for_each(|tls_pool| tls_pool.pools.for_each(action));
        self.unverified_tls_pool.get().into_iter().chain([&self.plaintext_pool]).for_each(|pool| action(pool));
    }
}

/// Finds a Service's port. As with ingress-nginx, an Ingress may also name its `targetPort`.
fn find_port<'s>(service: &'s Service, to: &Target) -> Option<&'s service::Port> {
    let ports = || service.ports.iter().filter(|port| (port.protocol == service::Protocol::Udp) == to.is_udp);
    match &to.port {
        Port::Name(name) => ports().find(|port| *port.name == **name),
        Port::Number(number) => ports()
            .find(|port| i32::from(port.number) == *number)
            .or_else(|| ports().find(|port| to.is_ingress_backend && port.target.map(i32::from) == Some(*number))),
    }
}

fn protocol(service: &Service, port: Option<&service::Port>, to: &Target) -> BackendProtocol {
    let scheme = service.scheme.as_deref().filter(|_| to.infers_protocol);
    // Charts often map both 80 and 443 to one plaintext port.
    let is_https = |port: &service::Port| {
        let shares_target = |other: &service::Port| {
            other.number != 443
                && other.target_name == port.target_name
                && (port.target_name.is_some() || Some(other.target.unwrap_or(other.number)) == port.target)
        };
        port.number == 443 && port.name.starts_with("https") && !port.is_h2c && !service.ports.iter().any(shares_target)
    };
    BackendProtocol {
        is_grpc: to.protocol.is_grpc || scheme == Some("h2c") || port.is_some_and(|port| port.is_h2c),
        is_tls: to.protocol.is_tls
            || scheme.map_or(to.infers_protocol && port.is_some_and(is_https), |scheme| scheme == "https"),
    }
}

/// Returns whether to connect through the ClusterIP, so that the kernel applies session affinity and topology hints.
/// Other Services are reached by endpoint address: the kernel balances per connection, so pooled connections would send
/// nothing to new endpoints.
fn needs_cluster_ip(service: &Service) -> bool {
    service.affinity_seconds.is_some() || service.has_traffic_distribution
}

/// Selects a port's ready endpoints, or else its serving terminating ones. Those on avoided nodes are the last resort.
fn serving_endpoints(slices: &[Arc<EndpointSlice>], port: &str, avoided_nodes: &AvoidedNodes) -> PortEndpoints {
    let mut serving: Vec<(&Endpoint, SocketAddr)> = Vec::new();
    for slice in slices {
        let Some(port) = slice.ports.iter().filter(|served| *served.name == *port).find_map(|it| it.number) else {
            continue;
        };
        let endpoints = slice.endpoints.iter().filter(|endpoint| endpoint.state != EndpointState::NotReady);
        serving.extend(endpoints.map(|endpoint| (endpoint, SocketAddr::new(endpoint.ip, port))));
    }
    let (mut avoided, mut usable): (Vec<_>, Vec<_>) =
        serving.into_iter().partition(|(endpoint, _)| endpoint.node().is_some_and(|node| avoided_nodes.contains(node)));
    if usable.is_empty() {
        usable.append(&mut avoided);
    }
    if usable.iter().any(|(endpoint, _)| endpoint.state == EndpointState::Ready) {
        usable.retain(|(endpoint, _)| endpoint.state == EndpointState::Ready);
    }
    PortEndpoints {
        usable: usable.iter().map(|(_, address)| *address).collect(),
        avoided: avoided.iter().map(|(_, address)| *address).collect(),
        lacks_grant: false,
    }
}

async fn load_tls_pool(
    client: &Client,
    backend_tls: &Arc<BackendTls>,
    cached: Option<&TlsPool>,
) -> Result<TlsPool, String> {
    let ca_bundle = match &backend_tls.ca_config_maps {
        None => None,
        Some(config_maps) => match read_ca_bundle(client, config_maps).await {
            Ok(bundle) => Some(bundle),
            // Keep the previous bundle while the API server is unreachable.
            Err(error) => return cached.cloned().ok_or_else(|| with_causes(&error)),
        },
    };
    if ca_bundle.as_ref().is_some_and(String::is_empty) {
        return Err("none of its ConfigMaps has certificates in ca.crt".to_owned());
    }
    // Keep the pool if nothing changed.
    if let Some(cached) = cached.filter(|cached| cached.ca_bundle == ca_bundle) {
        return Ok(cached.clone());
    }
    let pools = Arc::new(PolicyPools::new(Tls::new(backend_tls, ca_bundle.as_deref())?));
    Ok(TlsPool { backend_tls: Arc::clone(backend_tls), ca_bundle, pools })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn infers_tls_from_port_and_annotation() {
        let https = json!({"name": "https", "port": 443, "targetPort": 8080});
        let named = json!({"name": "https", "port": 443, "targetPort": "web"});
        for (ports, annotations, infers_protocol, expected) in [
            (json!([https]), json!({}), true, true),
            (json!([https]), json!({}), false, false),
            (json!([named, {"port": 80, "targetPort": "web"}]), json!({}), true, false),
            (json!([named, {"port": 80, "targetPort": "other"}]), json!({}), true, true),
            (json!([https, {"port": 80, "targetPort": 8080}]), json!({}), true, false),
            (json!([https]), json!({service::SCHEME_ANNOTATION: "http"}), true, false),
            (json!([{"port": 8443}]), json!({service::SCHEME_ANNOTATION: "https"}), true, true),
        ] {
            let service: Service =
                from_value(json!({"metadata": {"annotations": annotations}, "spec": {"ports": ports}}))
                    .expect("a service");
            let to = Target {
                infers_protocol,
                ..Target::new(Key::default(), Port::Number(443), BackendProtocol::default())
            };
            assert_eq!(protocol(&service, service.ports.first(), &to).is_tls, expected, "{ports} {annotations}");
        }
    }

    #[test]
    fn prefers_ready_over_terminating_endpoints() {
        let slice = |port: &str, endpoints: Value| {
            let slice = json!({"addressType": "IPv4", "metadata": {}, "endpoints": endpoints,
                "ports": [{"name": "other", "port": 1}, {"name": port, "port": 80}]});
            Arc::new(from_value::<EndpointSlice>(slice).expect("a slice"))
        };
        let endpoint = |ip: &str, ready: Value, serving: Value| json!({"addresses": [ip], "conditions": {"ready": ready, "serving": serving, "terminating": serving}});
        let terminating = slice("web", json!([endpoint("10.0.0.1", false.into(), true.into())]));
        let starting = slice("web", json!([endpoint("10.0.0.2", false.into(), false.into())]));
        let ready = slice("web", json!([endpoint("10.0.0.3", Value::Null, Value::Null), {"addresses": ["10.0.0.4"]}]));
        let other_port = slice("api", json!([endpoint("10.0.0.5", true.into(), true.into())]));
        for (slices, expected) in [
            (vec![terminating.clone(), starting.clone(), ready, other_port], vec!["10.0.0.3:80", "10.0.0.4:80"]),
            (vec![terminating, starting], vec!["10.0.0.1:80"]),
        ] {
            let usable = serving_endpoints(&slices, "web", &AvoidedNodes::default()).usable;
            let found: Vec<String> = usable.iter().map(SocketAddr::to_string).collect();
            assert_eq!(found, expected);
        }
    }
}
