//! Resolves a backend Service to an endpoint and a connection pool.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ptr,
    sync::{
        Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicU64, Ordering},
    },
};

use client::{Cache, Client, Key, with_causes};
use k8s_openapi::api::core::v1::ConfigMap;
use shared::views::{
    endpoint_slice::{EndpointSlice, EndpointState},
    service::{self, Service, ServiceKind},
};

use crate::{
    error::ProxyError,
    routing::{
        sticky_cookie::endpoint_hash,
        table::{BackendTls, NamespacedName, Port, RouteTable, Target, spread},
    },
    upstream::{
        pool::{CONNECT_TIMEOUT, ConnectionPool, Peer},
        tls::Tls,
    },
};

const BY_SERVICE: &str = "service";

/// A selected endpoint and its connection pool.
pub struct SelectedEndpoint {
    pub peer: Peer,
    pub pool: Arc<ConnectionPool>,
}

pub struct BackendResolver {
    services: Arc<Cache<Service>>,
    slices: Arc<Cache<EndpointSlice>>,
    plain: Arc<ConnectionPool>,
    /// For TLS backends without a BackendTLSPolicy. Created on first use.
    unverified: OnceLock<Arc<ConnectionPool>>,
    /// TLS pools by BackendTLSPolicy.
    secure: RwLock<BTreeMap<NamespacedName, TlsPool>>,
    endpoints: RwLock<Endpoints>,
    /// Recently unreachable endpoints, which are tried last.
    avoided: RwLock<BTreeSet<SocketAddr>>,
    counter: AtomicU64,
}

/// Caches the endpoints of each port for one EndpointSlice revision.
#[derive(Default)]
struct Endpoints {
    revision: u64,
    /// Keyed by the port's memory address. Holding the Service prevents reuse of that address.
    all: BTreeMap<usize, (Arc<Service>, Arc<[SocketAddr]>)>,
}

#[derive(Clone)]
struct TlsPool {
    trust: Arc<BackendTls>,
    /// The CA bundle in PEM.
    authorities: Option<String>,
    pool: Arc<ConnectionPool>,
}

impl BackendResolver {
    pub fn new(client: &Client) -> BackendResolver {
        BackendResolver {
            services: client.cache(),
            slices: client.cache(),
            plain: Arc::new(ConnectionPool::new(None)),
            unverified: OnceLock::new(),
            secure: RwLock::default(),
            endpoints: RwLock::default(),
            avoided: RwLock::default(),
            counter: AtomicU64::default(),
        }
    }

    /// Waits for the Service and EndpointSlice caches to sync.
    pub async fn synced(&self) {
        tokio::join!(self.services.synced(), self.slices.synced());
    }

    /// Returns the next value of the load balancing counter.
    pub fn next_counter(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }

    /// Selects an endpoint. `sticky_hash` is the endpoint hash from the client's sticky cookie.
    pub fn find(
        &self,
        table: &RouteTable,
        to: &Target,
        sticky_hash: Option<u64>,
    ) -> Result<SelectedEndpoint, ProxyError> {
        let service = self.services.by_key(&to.service).ok_or(ProxyError::BackendNotFound)?;
        if let ServiceKind::ExternalName(_) = service.sort {
            return Err(ProxyError::ExternalName);
        }
        if to.is_ingress_backend && service.has_ingress_guard {
            return Err(ProxyError::UnenforceableGuard);
        }
        let is_match = |port: &&service::Port| match &to.port {
            Port::Number(number) => i32::from(port.number) == *number,
            Port::Name(name) => *port.name == **name,
        };
        let port = service.ports.iter().find(is_match).ok_or(ProxyError::BackendNotFound)?;
        let (name, is_http2) = (&*port.name, to.protocol.is_grpc || port.is_h2c);
        let is_left_to_kernel = !is_http2 && to.cookie.is_none() && is_chosen_by_kernel(&service);
        let address = match service.cluster_ips.first().filter(|_| is_left_to_kernel) {
            Some(ip) => Some(SocketAddr::new(*ip, port.number)),
            None => self.endpoint(&service, port, sticky_hash),
        };
        let pool = match table.backend_tls_for(&to.service, name) {
            None if to.protocol.is_tls => {
                Arc::clone(self.unverified.get_or_init(|| Arc::new(ConnectionPool::new(Some(Tls::unverified())))))
            }
            None => Arc::clone(&self.plain),
            Some(trust) => {
                let secure = read(&self.secure);
                let known = secure.get(&trust.policy).filter(|known| known.trust == *trust);
                // Never fall back to plaintext if the CA bundle is missing.
                Arc::clone(&known.ok_or(ProxyError::BackendUnavailable)?.pool)
            }
        };
        let connect_timeout = to.connect_timeout.unwrap_or(CONNECT_TIMEOUT);
        Ok(SelectedEndpoint {
            peer: Peer { address: address.ok_or(ProxyError::BackendUnavailable)?, is_http2, connect_timeout },
            pool,
        })
    }

    /// Marks an endpoint as unreachable.
    pub fn avoid(&self, address: SocketAddr) {
        write(&self.avoided).insert(address);
    }

    fn endpoint(&self, service: &Arc<Service>, port: &service::Port, sticky_hash: Option<u64>) -> Option<SocketAddr> {
        let all = self.endpoints(service, port);
        let (first, avoided) = (spread(self.next_counter(), all.len() as u64) as usize, read(&self.avoided));
        let (before, after) = all.split_at(first);
        let mut reachable = after.iter().chain(before).filter(|address| !avoided.contains(*address));
        let sticky = sticky_hash
            .and_then(|sticky_hash| reachable.clone().find(|address| endpoint_hash(**address) == sticky_hash));
        sticky.or_else(|| reachable.next()).or(all.get(first)).copied()
    }

    fn endpoints(&self, service: &Arc<Service>, port: &service::Port) -> Arc<[SocketAddr]> {
        let (revision, key) = (self.slices.revision(), ptr::from_ref(port).addr());
        let known = read(&self.endpoints);
        if let Some((_, all)) = known.all.get(&key).filter(|_| known.revision == revision) {
            return Arc::clone(all);
        }
        drop(known);
        let slices = self.slices.by_index(BY_SERVICE, &service.head.key.to_string());
        let all: Arc<[SocketAddr]> = serving(&slices, &port.name).into();
        let mut known = write(&self.endpoints);
        if known.revision != revision {
            *known = Endpoints { revision, all: BTreeMap::new() };
        }
        known.all.insert(key, (Arc::clone(service), Arc::clone(&all)));
        all
    }

    /// The CA bundles in use, by BackendTLSPolicy.
    pub fn ca_bundles(&self) -> Vec<(NamespacedName, Option<String>)> {
        read(&self.secure).iter().map(|(policy, secure)| (policy.clone(), secure.authorities.clone())).collect()
    }

    /// Like `prepare`, with saved CA bundles in place of the API server.
    pub fn restore(&self, table: &RouteTable, bundles: Vec<(NamespacedName, Option<String>)>) {
        self.index_slices(table);
        let mut bundles = BTreeMap::from_iter(bundles);
        let restored = table.backend_tls.values().flat_map(BTreeMap::values).filter_map(|trust| {
            let authorities = bundles.remove(&trust.policy)?;
            let pool = Arc::new(ConnectionPool::new(Some(Tls::new(trust, authorities.as_deref()).ok()?)));
            Some((trust.policy.clone(), TlsPool { trust: Arc::clone(trust), authorities, pool }))
        });
        *write(&self.secure) = restored.collect();
    }

    fn index_slices(&self, table: &RouteTable) {
        if !table.ports.is_empty() {
            self.slices.add_index(BY_SERVICE, |slice| slice.service().iter().map(Key::to_string).collect());
        }
    }

    /// Loads the CA bundles that a table needs. Known ones are refetched only if `refresh` is set. Returns the errors
    /// by policy.
    pub async fn prepare(&self, client: &Client, table: &RouteTable, refresh: bool) -> BTreeMap<String, String> {
        self.index_slices(table);
        let before = read(&self.secure).clone();
        let (mut now, mut errors) = (BTreeMap::new(), BTreeMap::new());
        for trust in table.backend_tls.values().flat_map(BTreeMap::values) {
            let known = before.get(&trust.policy).filter(|known| known.trust == *trust);
            if now.contains_key(&trust.policy) || errors.contains_key(&trust.policy) {
                continue;
            }
            match known.filter(|_| !refresh) {
                Some(known) => drop(now.insert(trust.policy.clone(), known.clone())),
                None => match load_tls_pool(client, trust, known).await {
                    Ok(secure) => drop(now.insert(trust.policy.clone(), secure)),
                    Err(error) => drop(errors.insert(trust.policy.clone(), error)),
                },
            }
        }
        if refresh {
            let pools = now.values().map(|secure| &secure.pool);
            pools.chain([&self.plain]).chain(self.unverified.get()).for_each(|pool| pool.close_idle());
            write(&self.avoided).clear();
        }
        *write(&self.secure) = now;
        errors
            .into_iter()
            .map(|((namespace, name), error)| (format!("BackendTLSPolicy {namespace}/{name}"), error))
            .collect()
    }
}

/// Returns whether to connect through the ClusterIP, so that the kernel applies session affinity and topology hints.
/// Avoided otherwise: it balances per connection, so pooled connections would starve new endpoints.
fn is_chosen_by_kernel(service: &Service) -> bool {
    service.affinity_seconds.is_some() || service.prefers_near
}

/// Returns a port's ready endpoints, or else its serving terminating ones.
fn serving(slices: &[Arc<EndpointSlice>], port: &str) -> Vec<SocketAddr> {
    let (mut ready, mut terminating) = (Vec::new(), Vec::new());
    for slice in slices {
        let Some(port) = slice.ports.iter().filter(|served| *served.name == *port).find_map(|it| it.number) else {
            continue;
        };
        for endpoint in &slice.endpoints {
            match endpoint.state {
                EndpointState::Ready => ready.push(SocketAddr::new(endpoint.ip, port)),
                EndpointState::Terminating => terminating.push(SocketAddr::new(endpoint.ip, port)),
                EndpointState::NotReady => {}
            }
        }
    }
    if ready.is_empty() { terminating } else { ready }
}

fn read<T>(shared: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    shared.read().unwrap_or_else(PoisonError::into_inner)
}

fn write<T>(shared: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    shared.write().unwrap_or_else(PoisonError::into_inner)
}

async fn load_tls_pool(client: &Client, trust: &Arc<BackendTls>, known: Option<&TlsPool>) -> Result<TlsPool, String> {
    let mut authorities = trust.authorities.as_ref().map(|_| String::new());
    for (namespace, name) in trust.authorities.iter().flatten() {
        match client.get::<ConfigMap>(namespace, name).await {
            Ok(map) => {
                let found = map.data.as_ref().and_then(|data| data.get("ca.crt"));
                authorities
                    .iter_mut()
                    .for_each(|all| all.extend(found.into_iter().flat_map(|bundle| [bundle.as_str(), "\n"])));
            }
            // Missing ConfigMaps are skipped.
            Err(error) if error.is_not_found() => {}
            // Keep the previous bundle while the API server is unreachable.
            Err(error) => return known.cloned().ok_or_else(|| with_causes(&error)),
        }
    }
    if authorities.as_ref().is_some_and(String::is_empty) {
        return Err("none of its ConfigMaps has certificates in ca.crt".to_owned());
    }
    // Keep the pool if nothing changed.
    if let Some(known) = known.filter(|known| known.authorities == authorities) {
        return Ok(known.clone());
    }
    let pool = ConnectionPool::new(Some(Tls::new(trust, authorities.as_deref())?));
    Ok(TlsPool { trust: Arc::clone(trust), authorities, pool: Arc::new(pool) })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn prefers_ready_over_terminating_endpoints() {
        let slice = |port: &str, endpoints: Value| {
            let slice = json!({"addressType": "IPv4", "metadata": {}, "endpoints": endpoints,
                "ports": [{"name": "other", "port": 1}, {"name": port, "port": 80}]});
            Arc::new(from_value::<EndpointSlice>(slice).expect("a slice"))
        };
        let is = |ip: &str, ready: Value, serving: Value| json!({"addresses": [ip], "conditions": {"ready": ready, "serving": serving, "terminating": serving}});
        let terminating = slice("web", json!([is("10.0.0.1", false.into(), true.into())]));
        let starting = slice("web", json!([is("10.0.0.2", false.into(), false.into())]));
        let ready = slice("web", json!([is("10.0.0.3", Value::Null, Value::Null), {"addresses": ["10.0.0.4"]}]));
        let elsewhere = slice("api", json!([is("10.0.0.5", true.into(), true.into())]));
        for (slices, expected) in [
            (vec![terminating.clone(), starting.clone(), ready, elsewhere], vec!["10.0.0.3:80", "10.0.0.4:80"]),
            (vec![terminating, starting], vec!["10.0.0.1:80"]),
        ] {
            let found: Vec<String> = serving(&slices, "web").iter().map(SocketAddr::to_string).collect();
            assert_eq!(found, expected);
        }
    }
}
