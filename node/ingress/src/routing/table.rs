//! The route table that Ingresses and Gateways compile to, and the lookup of a request's route. Pure.

mod inbound;
mod matching;
mod replace;
mod rule;
mod shared_hosts;
mod spelling;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{BuildHasher, RandomState},
    iter,
    net::IpAddr,
    ptr,
    sync::Arc,
};

use api::net::gateway::Protocol;
use client::Key;
use http::request::Parts;
use ingress_config::{WildcardFallbacks, hosts::HostOwners, is_ingress_port};
use k8s_openapi::{api::core::v1::ObjectReference, apimachinery::pkg::apis::meta::v1::Time};

pub use self::{
    inbound::Inbound,
    matching::{ListenerHost, Path, RouteMatch, ValueMatch},
    replace::Replaced,
    rule::*,
};
use crate::{
    access::{
        client_certificate::{ClientPolicy, FrontendValidation},
        secrets::SecretRef,
    },
    error::ProxyError,
    routing::{acme::Acme, path_forms::Spelling, patterns::Patterns},
    telemetry::metrics::Meter,
};

/// The namespace and name of a Secret, ConfigMap or policy.
pub type NamespacedName = (String, String);

/// The DNS limit. It also bounds the work on a host full of dots, each of which costs a lookup.
const MAX_HOST_LEN: usize = 253;
/// Up to this many routes per host, a linear scan beats the index.
const MAX_LINEAR_ROUTES: usize = 8;

#[derive(Clone, Debug, Default)]
pub struct RouteTable {
    /// The cluster IPs and pool addresses of the Gateways' Services.
    pub gateway_ips: BTreeSet<IpAddr>,
    /// By the TCP port that the node listens on.
    pub ports: BTreeMap<u16, PortRoutes>,
    /// The own ports of IngressClasses and entry points, each with the port, 80 or 443, that holds its routes.
    pub class_ports: BTreeMap<u16, u16>,
    /// The rule of the oldest UDPRoute, by the UDP port that the node listens on.
    pub udp_ports: BTreeMap<u16, Option<Arc<Rule>>>,
    /// The TLS Secrets that Gateways present to backends.
    pub client_certificates: BTreeSet<NamespacedName>,
    /// Backend TLS settings by Service and port name. An empty name applies to all ports.
    pub backend_tls: HashMap<Key, BTreeMap<String, Arc<BackendTls>>>,
    /// The TLS Secrets of all Ingresses, oldest first.
    pub ingress_certificates: Vec<Arc<IngressCertificate>>,
    pub default_certificate: Option<NamespacedName>,
    pub auth_secrets: BTreeSet<SecretRef>,
    /// Those of `auth_secrets` that Ingresses use, by the namespace of the Ingress.
    pub ingress_auth_secrets: BTreeMap<Arc<str>, BTreeSet<SecretRef>>,
    /// See [`RouteTable::has_same_secrets`].
    pub secrets_identity: Arc<()>,
    pub acme: Acme,
    pub owners: Arc<HostOwners>,
    /// The objects that exceed a limit of their namespace, with the message of their event.
    pub over_limit: Vec<(ObjectReference, String)>,
    /// The Gateways and ListenerSets that cannot share a host with an Ingress, with the message of their event.
    pub host_conflicts: Vec<(ObjectReference, String)>,
}

/// A TLS Secret, and the Ingress that lists it.
#[derive(Debug, PartialEq, Eq)]
pub struct IngressCertificate {
    pub created: Option<Time>,
    pub ingress: Key,
    pub secret: NamespacedName,
}

/// The listeners of one port, by [`host_key`].
#[derive(Clone, Debug, Default)]
pub struct PortRoutes(HashMap<String, Listener>);

#[derive(Clone, Debug)]
pub struct Listener {
    host_key: String,
    /// On a listener with a hostname, the Ingresses of its port. See [`PortRoutes::share_with_ingresses`].
    ingresses: Option<Arc<Listener>>,
    /// The port as clients see it.
    pub port: u16,
    pub protocol: Protocol,
    /// By host key.
    hosts: HashMap<Arc<str>, Arc<Routes>>,
    /// The key of the host whose routes each alias uses, by host key.
    aliases: HashMap<String, String>,
    /// Ingress hosts with TLS passthrough.
    passthrough: HashMap<String, Arc<Rule>>,
    /// By host key, the first TLS Secret that each namespace lists, oldest first.
    certificates: HashMap<String, Vec<(Arc<str>, NamespacedName)>>,
    /// The TLS Secret of the oldest Gateway on this listener.
    gateway_certificate: Option<NamespacedName>,
    /// The hosts that ask for a client certificate, by host key. `None` exempts a host from a wildcard's policy.
    client_policies: HashMap<String, Option<Arc<ClientPolicy>>>,
    /// The route that stands in for all routes of a namespace.
    refusals: Refusals,
    pub has_ingresses: bool,
    /// Never set together with `has_ingresses`.
    pub frontend_validation: Option<FrontendValidation>,
    /// Set on a listener with a hostname, which belongs to one Gateway.
    pub gateway_namespace: Option<Arc<str>>,
    pub wildcard_fallbacks: Arc<WildcardFallbacks>,
    /// Set on ports 80 and 443, where hosts have owners.
    owners: Option<Arc<HostOwners>>,
}

/// By namespace. See [`Listener::refuse_host`].
type Refusals = BTreeMap<Arc<str>, Arc<Route>>;

/// The routes of one host.
#[derive(Clone, Debug, Default)]
struct Routes {
    /// In match order.
    ordered: Vec<Entry>,
    /// Built only for hosts with many routes.
    index: Option<Index>,
    /// The route that stands in for a namespace's routes of this host.
    refusals: Refusals,
}

#[derive(Clone, Debug)]
struct Entry {
    /// That of the Ingress or Gateway.
    namespace: Arc<str>,
    /// Shared by all of its hosts and listeners.
    route: Arc<Route>,
}

/// The entry that matches a request.
struct Found<'a, 'h> {
    /// The key of the request's host that leads to the entry.
    key: &'h str,
    entry: &'a Entry,
    /// That of the entry, or the refusal that replaces it.
    route: &'a Route,
}

/// Positions in a host's route list, ascending.
#[derive(Clone, Debug, Default)]
struct Index {
    /// Exact and prefix routes, by the hash of their path. Many hosts can share one long path.
    by_path: BTreeMap<u64, Vec<usize>>,
    hasher: RandomState,
    /// The longest indexed path. Bounds the lookups for a request path full of slashes.
    longest_path_len: usize,
    /// The routes that cannot be indexed by path, such as patterns.
    others: Vec<usize>,
}

#[derive(Clone, Debug)]
pub struct Route {
    pub matcher: RouteMatch,
    pub rule: Arc<Rule>,
}

impl RouteTable {
    /// Returns or creates the listener for a host. An Ingress and a Gateway may share it. The node listens on
    /// `listen_port`; `port` is the port that clients see, which differs for a Gateway behind a NodePort Service.
    pub fn listener(&mut self, listen_port: u16, host: &str, port: u16, protocol: Protocol) -> &mut Listener {
        let listener = || Listener {
            host_key: host_key(host),
            ingresses: None,
            port,
            protocol,
            hosts: HashMap::new(),
            aliases: HashMap::new(),
            passthrough: HashMap::new(),
            certificates: HashMap::new(),
            gateway_certificate: None,
            client_policies: HashMap::new(),
            refusals: Refusals::new(),
            has_ingresses: false,
            frontend_validation: None,
            gateway_namespace: None,
            wildcard_fallbacks: Arc::default(),
            owners: is_ingress_port(listen_port).then(|| Arc::clone(&self.owners)),
        };
        self.ports.entry(listen_port).or_default().0.entry(host_key(host)).or_insert_with(listener)
    }

    /// Records an event for the object that was just compiled, if its namespace has no room for its patterns.
    pub fn note_refused_patterns(&mut self, patterns: &mut Patterns, object: impl FnOnce() -> ObjectReference) {
        if patterns.take_refusal() {
            let message = "Some regular expressions are not compiled: those of the namespace are too many or too large";
            self.over_limit.push((object(), message.to_owned()));
        }
    }

    /// Returns the BackendTLSPolicy of a Service port.
    pub fn backend_tls_for(&self, service: &Key, port: &str) -> Option<&Arc<BackendTls>> {
        let ports = self.backend_tls.get(service)?;
        ports.get(port).or_else(|| ports.get(""))
    }

    /// Returns all referenced TLS Secrets.
    pub fn certificates(&self) -> BTreeSet<&NamespacedName> {
        let listeners = self.ports.values().flat_map(|port_routes| port_routes.0.values());
        listeners
            .flat_map(|listener| listener.certificates.values().flatten().map(|(_, secret)| secret))
            .chain(self.ingress_certificates.iter().map(|it| &it.secret))
            .chain(&self.default_certificate)
            .chain(&self.client_certificates)
            .collect()
    }

    /// Whether one table was derived from the other, and both reference the same Secrets in the same order.
    pub fn has_same_secrets(&self, other: &RouteTable) -> bool {
        Arc::ptr_eq(&self.secrets_identity, &other.secrets_identity)
    }

    /// Returns the meters of all rules and backends.
    pub fn meters(&self) -> impl Iterator<Item = &Meter> {
        let hosts = self
            .ports
            .values()
            .flat_map(|port_routes| port_routes.0.values())
            .flat_map(|listener| listener.hosts.values());
        let rules = hosts.flat_map(|routes| &routes.ordered).map(|entry| &entry.route.rule);
        rules.flat_map(|rule| rule.backends.iter().map(|backend| &backend.meter).chain([&rule.meter]))
    }

    /// Finds the route to an auth server. Only routes of that exact host count, since a wildcard backend might approve
    /// every request. For the same reason the protected host's own catch-all route does not count; it would match once
    /// the auth server's route is deleted.
    pub fn auth_route(&self, port: u16, auth: &AuthBackend, request: &Parts) -> Option<&Route> {
        let (AuthBackend::Host(host) | AuthBackend::SameHost(host)) = auth else { return None };
        let listener = self.ports.get(&port)?.listener(host)?;
        // An auth request has no client certificate, and is HTTP.
        if listener.frontend_validation.is_some() || listener.protocol == Protocol::Tcp {
            return None;
        }
        let path = Spelling::new(request.uri.path()).normal;
        let key = host_key(host);
        let own = listener.find_by_key(&key, host, Inbound::AuthRequest, request, &path);
        let ingresses = listener.ingresses.as_deref();
        let of_ingress = ingresses.and_then(|it| it.find_by_key(&key, host, Inbound::AuthRequest, request, &path));
        let route = listener.more_specific(of_ingress, own)?.route;
        let is_catch_all = matches!(auth, AuthBackend::SameHost(_)) && route.matcher.path.matches("/");
        (route.rule.external_auth.is_none()
            && route.rule.basic_auth.is_none()
            && route.rule.filters.reaches_backend()
            && !is_catch_all)
            .then_some(route)
    }

    /// Sorts the routes into match order. Equally specific routes keep their insertion order.
    pub fn sorted(mut self) -> RouteTable {
        let listeners = self.ports.values_mut().flat_map(|port_routes| port_routes.0.values_mut());
        listeners.flat_map(|listener| listener.hosts.values_mut()).for_each(|routes| Arc::make_mut(routes).sort());
        self
    }
}

impl PortRoutes {
    /// Returns the listener with the most specific match for `host`.
    pub fn listener(&self, host: &str) -> Option<&Listener> {
        match self.0.iter().next() {
            // Fast path: only the Ingress listener exists.
            Some((name, only)) if name.is_empty() && self.0.len() == 1 => Some(only),
            _ => host_keys(host)
                .filter_map(|name| self.0.get(name))
                .find(|listener| listener.may_have(host) && !listener.yields_to_ingresses(host)),
        }
    }

    /// Returns the host keys of the listeners.
    pub fn listener_keys(&self) -> BTreeSet<String> {
        self.0.keys().cloned().collect()
    }

    /// Returns the listener for an HTTP request. `host` is normalized, and `sni` is set for TLS connections.
    pub fn http_listener(&self, sni: Option<&str>, host: &str) -> Result<&Listener, ProxyError> {
        let listener = self.listener(host);
        // Reject a request whose host belongs to a different listener than the connection's SNI name, since that
        // listener may have a different certificate.
        let is_other = |sni: &str| self.listener(sni).map(ptr::from_ref) != listener.map(ptr::from_ref);
        if sni.is_some_and(|sni| !sni.is_empty() && sni != host && is_other(sni)) {
            return Err(ProxyError::MisdirectedRequest);
        }
        listener.filter(|it| matches!(it.protocol, Protocol::Http | Protocol::Https)).ok_or(ProxyError::NoRoute)
    }

    /// Finds a request's listener and route, as the stages of the proxy do.
    #[cfg(test)]
    pub fn find(&self, sni: Option<&str>, host: &str, request: &Parts) -> Result<(&Listener, &Route), ProxyError> {
        let host = normalize_host(host);
        let mut request = request.clone();
        let path = super::path_forms::NormalPath::new(&mut request.uri)?;
        let listener = self.http_listener(sni, &host)?;
        Ok((listener, listener.route(&host, Inbound::AuthRequest, &mut request, &path)?))
    }

    /// Returns the port's listener for TCPRoutes, which is then its only one.
    pub fn tcp_listener(&self) -> Option<&Listener> {
        self.0.get("").filter(|listener| listener.protocol == Protocol::Tcp)
    }

    /// Returns whether the port uses TLS. All its listeners agree on that.
    pub fn is_secure(&self) -> bool {
        self.0.values().next().is_some_and(|listener| listener.protocol.is_secure())
    }
}

impl Listener {
    pub fn add(&mut self, host: &str, namespace: &Arc<str>, route: Arc<Route>) {
        let entry = Entry { namespace: Arc::clone(namespace), route };
        self.routes_mut(host).ordered.push(entry);
    }

    fn routes_mut(&mut self, host: &str) -> &mut Routes {
        Arc::make_mut(self.hosts.entry(host_key(host).into()).or_default())
    }

    /// Adds a catch-all route that also gets the requests of the namespace's other routes of the host. This protects
    /// guarded paths that are not in the table.
    pub fn refuse_host(&mut self, host: &str, namespace: &Arc<str>, route: &Arc<Route>) {
        let key = host_key(host);
        if self.passthrough.get(&key).is_some_and(|rule| rule.meter.namespace() == &**namespace) {
            self.passthrough.remove(&key);
        }
        // A host of an Ingress takes precedence over an alias.
        self.aliases.remove(&key);
        self.routes_mut(host).refusals.insert(Arc::clone(namespace), Arc::clone(route));
        self.add(host, namespace, Arc::clone(route));
    }

    /// Gives a route the requests of all routes of a namespace.
    pub fn refuse_namespace(&mut self, namespace: &Arc<str>, route: &Arc<Route>) {
        self.passthrough.retain(|_, rule| rule.meter.namespace() != &**namespace);
        self.refusals.insert(Arc::clone(namespace), Arc::clone(route));
    }

    pub fn add_alias(&mut self, alias: &str, host: &str) {
        self.aliases.insert(host_key(alias), host_key(host));
    }

    /// Enables TLS passthrough for a host, unless it already has routes.
    pub fn add_passthrough(&mut self, host: &str, rule: Arc<Rule>) {
        if !self.hosts.contains_key(host_key(host).as_str()) {
            self.passthrough.insert(host_key(host), rule);
        }
    }

    /// Sets the TLS Secret for a host pattern. `namespace` is that of the Ingress or Gateway, and its first wins.
    pub fn add_certificate(&mut self, host: &str, namespace: &Arc<str>, secret: NamespacedName) {
        let listed = self.certificates.entry(host_key(host)).or_default();
        if listed.iter().all(|(other, _)| other != namespace) {
            listed.push((Arc::clone(namespace), secret));
        }
    }

    pub fn add_gateway_certificate(&mut self, namespace: &Arc<str>, secret: NamespacedName) {
        if self.gateway_certificate.is_none() {
            self.gateway_certificate = Some(secret.clone());
        }
        self.add_certificate("", namespace, secret);
    }

    pub fn set_client_policy(&mut self, host: &str, policy: Option<Arc<ClientPolicy>>) {
        self.client_policies.insert(host_key(host), policy);
    }

    /// Drops the exemptions from client policies if there is none to be exempt from. A policy for a DNS name then
    /// leaves no trace on other hosts.
    pub fn drop_needless_exemptions(&mut self) {
        if !self.has_wide_client_policy() {
            self.client_policies.retain(|_, policy| policy.is_some());
        }
    }

    /// Whether a wildcard, or any host, asks for a client certificate.
    fn has_wide_client_policy(&self) -> bool {
        self.client_policies.iter().any(|(key, policy)| policy.is_some() && (key.is_empty() || key.starts_with('.')))
    }

    pub fn client_policy(&self, host: &str) -> Option<&Arc<ClientPolicy>> {
        let policies = &self.ingresses.as_deref().unwrap_or(self).client_policies;
        host_keys(host).find_map(|name| policies.get(name))?.as_ref()
    }

    #[cfg(test)]
    pub fn find(&self, host: &str, request: &Parts) -> Option<&Route> {
        self.find_path(host, Inbound::AuthRequest, request, request.uri.path())
    }

    /// Finds the route that the request would have with this normal form of a path.
    fn find_path(&self, host: &str, inbound: Inbound, request: &Parts, path: &str) -> Option<&Route> {
        let mut found = host_keys(host).find_map(|key| self.find_by_key(key, host, inbound, request, path));
        if let Some(ingresses) = &self.ingresses {
            let of_ingress = host_keys(host).find_map(|key| ingresses.find_by_key(key, host, inbound, request, path));
            found = self.more_specific(of_ingress, found);
        }
        let Found { key, entry, route } = found?;
        // The search ends here: a route without a host lacks the restrictions of the wildcard's route.
        self.allows_wildcard(entry, key, host).then_some(route)
    }

    /// Finds an entry among those of one of the host's keys.
    fn find_by_key<'h>(
        &self,
        key: &'h str,
        host: &str,
        inbound: Inbound,
        request: &Parts,
        path: &str,
    ) -> Option<Found<'_, 'h>> {
        let find_among = |routes_key: &str, dots: usize| {
            let is_match = |entry: &Entry| {
                entry.route.rule.applies_to(inbound)
                    && entry.route.matcher.matches(request, path, dots)
                    && self.may_serve(entry, key, host)
                    && (routes_key == key || self.may_serve(entry, routes_key, host))
            };
            let routes = self.hosts.get(routes_key)?;
            let entry = routes.find(path, is_match)?;
            let refusal = routes.refusals.get(&entry.namespace).or_else(|| self.refusals.get(&entry.namespace));
            Some(Found { key, entry, route: refusal.unwrap_or(&entry.route) })
        };
        let through_alias = || {
            // As a wildcard, an alias matches one label.
            let target = self.aliases.get(key).filter(|_| dots(key) == dots(host))?;
            find_among(target, dots(target))
        };
        // A Gateway may also have routes for an alias.
        through_alias().or_else(|| find_among(key, dots(host)))
    }

    /// The wildcard listener of a catch-all namespace leaves the hosts of other namespaces to their own routes.
    fn may_have(&self, host: &str) -> bool {
        let (Some(owners), Some(namespace)) = (&self.owners, &self.gateway_namespace) else { return true };
        !owners.belongs_to_other(namespace, host)
    }

    /// Whether a route that was found under one of a host's keys may get its requests.
    fn may_serve(&self, Entry { namespace, route }: &Entry, key: &str, host: &str) -> bool {
        let rule = &route.rule;
        if route.matcher.only_for_host.as_deref().is_some_and(|only| !only.takes(host)) {
            return false;
        }
        let Some(owners) = &self.owners else { return true };
        if rule.is_of_route && owners.withholds(namespace, rule.meter.namespace(), host) {
            return false;
        }
        match key {
            _ if self.gateway_namespace.is_some() => true,
            "" => owners.may_catch(namespace, host),
            _ if key.starts_with('.') => !owners.belongs_to_other(namespace, host),
            _ => true,
        }
    }

    /// False for the route of a wildcard, if the host has Ingresses that leave it no path.
    fn allows_wildcard(&self, Entry { namespace, route }: &Entry, key: &str, host: &str) -> bool {
        let is_narrowed = route.rule.is_of_route && key.len() < self.host_key.len();
        let fallbacks = &self.ingresses.as_deref().unwrap_or(self).wildcard_fallbacks;
        !key.starts_with('.')
            || is_narrowed
            || fallbacks.allows(host, key, namespace, route.rule.separate_class.as_deref())
    }

    /// Returns the protocol for an SNI name, and the rule to use if it is not HTTP.
    pub fn stream_route(&self, host: &str) -> (Protocol, Option<&Arc<Rule>>) {
        if let Some(rule) = self.passthrough.get(host) {
            return (Protocol::TlsPassthrough, Some(rule));
        }
        let first = |key: &str| {
            let is_match = |entry: &&Entry| self.may_serve(entry, key, host) && self.allows_wildcard(entry, key, host);
            self.hosts.get(key)?.ordered.iter().find(is_match)
        };
        (self.protocol, host_keys(host).find_map(first).map(|entry| &entry.route.rule))
    }

    /// Returns whether [`Listener::certificate`] is listed for this host or its wildcard, and not for all hosts.
    pub fn lists_certificate_for(&self, host: &str) -> bool {
        self.listed_certificate(host).is_some_and(|(key, _)| !key.is_empty())
    }

    pub fn certificate(&self, host: &str) -> Option<&NamespacedName> {
        self.listed_certificate(host).map(|(_, secret)| secret)
    }

    /// For a host that no namespace routes, returns the Gateway's Secret, as the Gateway API requires. Without a
    /// Gateway, a host that no Ingress lists gets the oldest Secret that is listed without a host.
    pub fn certificate_if_unrouted(&self, host: &str) -> Option<&NamespacedName> {
        if host_keys(host).any(|key| self.hosts.contains_key(key) || self.aliases.contains_key(key)) {
            return None;
        }
        if let Some(secret) = &self.gateway_certificate {
            return Some(secret);
        }
        let is_listed = host_keys(host).any(|key| !key.is_empty() && self.certificates.contains_key(key));
        let (_, secret) = self.certificates.get("")?.first()?;
        (!is_listed).then_some(secret)
    }

    /// Returns the most specific Secret of a namespace that routes the host, or else of one that lends its own.
    fn listed_certificate<'h>(&self, host: &'h str) -> Option<(&'h str, &NamespacedName)> {
        let find = |is_allowed: &dyn Fn(&str) -> bool| {
            host_keys(host).find_map(|key| {
                let (_, secret) = self.certificates.get(key)?.iter().find(|(namespace, _)| is_allowed(namespace))?;
                Some((key, secret))
            })
        };
        let (Some(owners), None) = (&self.owners, &self.gateway_namespace) else { return find(&|_| true) };
        find(&|namespace| owners.routes(namespace, host))
            .or_else(|| find(&|namespace| owners.sharing().lends_certificates(namespace)))
    }
}

impl Routes {
    fn sort(&mut self) {
        let mut first_of_namespace = BTreeMap::new();
        let mut keyed = Vec::with_capacity(self.ordered.len());
        for (position, entry) in self.ordered.drain(..).enumerate() {
            let Route { matcher, rule } = &*entry.route;
            let first = *first_of_namespace.entry((matcher.rank(), Arc::clone(&entry.namespace))).or_insert(position);
            let position = match rule.availability {
                Availability::Refused => first,
                Availability::Served => position,
                Availability::ServedElsewhere => usize::MAX,
            };
            // A client that two classes admit gets the one that is not for all clients.
            let is_for_all = !rule.entry_points.as_ref().is_some_and(|it| it.has_restricted_class());
            keyed.push(((matcher.rank(), is_for_all, position, rule.availability), entry));
        }
        keyed.sort_by(|(a, _), (b, _)| a.cmp(b));
        self.ordered.extend(keyed.into_iter().map(|(_, entry)| entry));
        self.index = (self.ordered.len() > MAX_LINEAR_ROUTES).then(|| Index::of(&self.ordered));
    }

    fn find(&self, path: &str, is_match: impl Fn(&Entry) -> bool) -> Option<&Entry> {
        let Some(index) = &self.index else {
            return self.ordered.iter().find(|entry| is_match(entry));
        };
        let is_match = |position: &&usize| is_match(&self.ordered[**position]);
        let ends = (0..path.len()).filter(|offset| path.as_bytes()[*offset] == b'/').chain([path.len()]);
        let prefixes = ends.take_while(|end| *end <= index.longest_path_len).map(|end| &path[..end]);
        let candidates = prefixes.filter_map(|prefix| index.by_path.get(&index.hasher.hash_one(prefix)));
        let first = candidates.filter_map(|positions| positions.iter().find(is_match)).min();
        let other =
            index.others.iter().take_while(|position| first.is_none_or(|first| *position < first)).find(is_match);
        other.or(first).map(|position| &self.ordered[*position])
    }
}

impl Index {
    fn of(entries: &[Entry]) -> Index {
        let mut index = Index::default();
        for (position, entry) in entries.iter().enumerate() {
            let path = match &entry.route.matcher.path {
                Path::Exact(path) => path.as_str(),
                Path::Prefix(path) => path.trim_end_matches('/'),
                Path::Pattern(_) | Path::StringPrefix(_) | Path::Method(_) => {
                    index.others.push(position);
                    continue;
                }
            };
            index.longest_path_len = index.longest_path_len.max(path.len());
            index.by_path.entry(index.hasher.hash_one(path)).or_default().push(position);
        }
        index
    }
}

/// Returns the key of a host pattern: `a.example.com`, `.example.com` for a wildcard, or empty for any host.
pub fn host_key(host: &str) -> String {
    host.strip_prefix('*').unwrap_or(host).to_lowercase()
}

/// Returns the keys that may match a host, most specific first.
pub fn host_keys(host: &str) -> impl Iterator<Item = &str> {
    let ends = (0..host.len()).filter(|offset| host.as_bytes()[*offset] == b'.').map(|offset| &host[offset..]);
    iter::once(host).chain(ends).chain(Some(""))
}

fn dots(host: &str) -> usize {
    host.bytes().filter(|byte| *byte == b'.').count()
}

/// Splits a host into name and port. A port that is empty or too large counts as none.
pub fn split_port(host: &str) -> (&str, Option<u16>) {
    let digits = host.bytes().rev().take_while(u8::is_ascii_digit).count();
    let (name, port) = host.split_at(host.len() - digits);
    name.strip_suffix(':').map_or((host, None), |name| (name, port.parse().ok()))
}

/// Lowercases a host and removes its port. Returns an empty string if it is too long.
pub fn normalize_host(host: &str) -> Cow<'_, str> {
    let name = split_port(host).0;
    // A trailing dot names the same host.
    match name.strip_suffix('.').unwrap_or(name) {
        name if name.len() > MAX_HOST_LEN => Cow::Borrowed(""),
        name if name.bytes().any(|letter| letter.is_ascii_uppercase()) => Cow::Owned(name.to_ascii_lowercase()),
        name => Cow::Borrowed(name),
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, Method, Request};
    use regex::Regex;

    use super::*;

    fn entry(matcher: RouteMatch) -> Entry {
        Entry { namespace: Arc::default(), route: Arc::new(Route { matcher, rule: rule() }) }
    }

    fn rule() -> Arc<Rule> {
        Arc::default()
    }

    #[test]
    fn most_specific_route_wins() {
        let exact = |path: &str| RouteMatch::path(Path::Exact(path.to_owned()));
        let prefix = |path: &str| RouteMatch::path(Path::Prefix(path.to_owned()));
        let header = |name, value: &str| vec![(HeaderName::from_static(name), ValueMatch::Exact(value.to_owned()))];
        let pattern = Path::Pattern(Regex::new("^(?:/[0-9]+)$").expect("a pattern").into());
        let query = vec![("animal".to_owned(), ValueMatch::Exact("whale".to_owned()))];
        // (route name, host, match)
        let all = [
            ("any", "", prefix("/")),
            ("posted", "", RouteMatch { method: Some(Method::POST), ..prefix("/") }),
            ("one", "", RouteMatch { headers: header("version", "one"), ..prefix("/") }),
            ("whale", "", RouteMatch { query, ..prefix("/") }),
            ("a", "", prefix("/a/")),
            ("exact", "", exact("/a/b")),
            ("number", "", RouteMatch::path(pattern)),
            ("wild", "*.example.com", prefix("/w")),
            ("label", "*.example.com", RouteMatch { host_dots: Some(2), ..prefix("/l") }),
            ("host", "a.example.com", prefix("/h")),
            ("method", "calls.org", RouteMatch::path(Path::Method("C".to_owned()))),
            ("service", "calls.org", prefix("/a.B")),
            ("calls", "calls.org", RouteMatch { headers: header("version", "one"), ..prefix("/") }),
        ];
        let rules = all.clone().map(|(name, ..)| (name, rule()));
        let mut table = RouteTable::default();
        for ((_, host, matcher), (_, rule)) in all.into_iter().zip(&rules) {
            let listener = table.listener(80, "", 80, Protocol::Http);
            listener.add(host, &Arc::default(), Arc::new(Route { matcher, rule: Arc::clone(rule) }));
        }
        let table = table.sorted();
        for (method, uri, version, expected) in [
            ("GET", "/", "", "any"),
            ("POST", "/", "one", "posted"),
            ("GET", "/b", "one", "one"),
            ("GET", "/b?x=1&animal=whale", "", "whale"),
            ("GET", "/a", "one", "a"),
            ("GET", "/a/b/c", "", "a"),
            ("GET", "/ab", "", "any"),
            ("GET", "/a/b", "", "exact"),
            ("GET", "/12", "one", "number"),
            ("GET", "http://a.example.com/w", "", "wild"),
            ("GET", "http://b.a.example.com/w", "", "wild"),
            ("GET", "http://a.example.com/l", "", "label"),
            ("GET", "http://b.a.example.com/l", "", "any"),
            ("GET", "http://A.example.com:8080/h", "", "host"),
            ("POST", "http://calls.org/a.B/C", "one", "service"),
            ("POST", "http://calls.org/a.C/C", "one", "method"),
            ("POST", "http://calls.org/a.C/D", "one", "calls"),
        ] {
            let request =
                Request::builder().method(method).uri(uri).header("version", version).body(()).expect("a request");
            let host = normalize_host(request.uri().authority().map_or("other.org", |host| host.as_str())).into_owned();
            let (_, found) = table.ports[&80].find(None, &host, &request.into_parts().0).expect("a route");
            let name = rules.iter().find(|(_, rule)| Arc::ptr_eq(rule, &found.rule)).map(|(name, _)| *name);
            assert_eq!(name, Some(expected), "{method} {uri} {version}");
        }
    }

    #[test]
    fn index_agrees_with_linear_scan() {
        let paths = ["", "/", "/a", "/a/", "/a/b", "/a/b/", "/ab", "/a//", "/1", "/a/b/c/d"];
        let pattern = RouteMatch::path(Path::Pattern(Regex::new("^/(a/b.*|[0-9])$").expect("a pattern").into()));
        let matchers =
            paths.iter().flat_map(|path| [Path::Exact((*path).to_owned()), Path::Prefix((*path).to_owned())]);
        let matchers: Vec<RouteMatch> =
            matchers.map(RouteMatch::path).chain([pattern, RouteMatch::path(Path::Method("b".into()))]).collect();
        for left_out in 0..matchers.len() - MAX_LINEAR_ROUTES {
            let all = matchers[left_out..].iter().cloned().map(entry);
            let mut indexed = Routes { ordered: all.collect(), ..Routes::default() };
            indexed.sort();
            let scanned = Routes { ordered: indexed.ordered.clone(), ..Routes::default() };
            for path in paths[1..].iter().chain(&["/x", "/x/b", "/a/x", "/a//b", "/a/b/c/d/e/f", "//", "*"]) {
                let (request, ()) = Request::get(*path).body(()).expect("a request").into_parts();
                let is_match = |entry: &Entry| entry.route.matcher.matches(&request, path, 0);
                let [from_index, from_scan] =
                    [&indexed, &scanned].map(|it| it.find(path, is_match).map(|it| Arc::as_ptr(&it.route.rule)));
                assert!(indexed.index.is_some() && from_index == from_scan, "{path} without {left_out}");
            }
        }
    }

    #[test]
    fn most_specific_listener_owns_hostname() {
        let mut table = RouteTable::default();
        // The port number only identifies the listener.
        for (port, host) in [(1, ""), (2, "*.example.com"), (3, "*.b.example.com"), (4, "a.b.example.com")] {
            table.listener(443, host, port, Protocol::TlsPassthrough).add(
                "",
                &Arc::default(),
                entry(RouteMatch::path(Path::Exact("".into()))).route,
            );
        }
        for (host, expected) in [
            ("example.com", 1),
            ("b.example.com", 2),
            ("x.b.example.com", 3),
            ("y.x.b.example.com", 3),
            ("a.b.example.com", 4),
        ] {
            let listener = table.ports[&443].listener(host);
            assert_eq!(listener.map(|listener| listener.port), Some(expected), "{host}");
            assert!(listener.is_some_and(|listener| listener.stream_route(host).1.is_some()));
        }
    }

    #[test]
    fn certificate_lookup_normalizes_host() {
        let mut table = RouteTable::default();
        let listener = table.listener(443, "", 443, Protocol::Https);
        for host in ["", "*.Example.com", "a.example.com"] {
            listener.add_certificate(host, &Arc::default(), ("n".to_owned(), host.to_owned()));
            listener.add_certificate(host, &Arc::default(), ("n".to_owned(), "late".to_owned()));
        }
        let dots = ".".repeat(100_000);
        for (host, name, expected_secret) in [
            ("A.example.com:443", "a.example.com", "a.example.com"),
            ("b.a.example.com", "b.a.example.com", "*.Example.com"),
            ("a.example.com.:", "a.example.com", "a.example.com"),
            ("a.example.com:99999", "a.example.com", "a.example.com"),
            ("example.com", "example.com", ""),
            (&*dots, "", ""),
        ] {
            let found = table.ports[&443]
                .listener(&normalize_host(host))
                .and_then(|listener| listener.certificate(&normalize_host(host)));
            assert_eq!((&*normalize_host(host), found.map(|secret| &*secret.1)), (name, Some(expected_secret)));
        }
        assert_eq!(table.certificates().len(), 3);
    }

    #[test]
    fn misdirected_request_gets_421() {
        let mut table = RouteTable::default();
        for (host, protocol) in [("", Protocol::Https), ("a.org", Protocol::Https), ("b.org", Protocol::TlsPassthrough)]
        {
            let matcher = RouteMatch::path(Path::Prefix("/here".to_owned()));
            table.listener(443, host, 443, protocol).add("", &Arc::default(), entry(matcher).route);
        }
        for (sni, host, path, expected) in [
            (Some("a.org"), "a.org:443", "/here", Ok(())),
            (Some("a.org"), "a.org", "/", Err(404)),
            (Some("a.org"), "c.org", "/here", Err(421)),
            (Some("c.org"), "d.org", "/here", Ok(())),
            (Some("c.org"), "a.org", "/here", Err(421)),
            (Some(""), "a.org", "/here", Ok(())),
            (None, "b.org", "/here", Err(404)),
        ] {
            let (request, ()) = Request::get(path).body(()).expect("a request").into_parts();
            let found = table.ports[&443].find(sni, host, &request);
            assert_eq!(found.map(|_| ()).map_err(|error| error.status().as_u16()), expected, "{sni:?} {host} {path}");
        }
    }
}
