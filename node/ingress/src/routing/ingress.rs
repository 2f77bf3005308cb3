//! Compiles Ingresses into the route table. Pure.
//!
//! A guard is an access restriction, such as external auth or source ranges. An Ingress with a guard that cannot be
//! enforced is refused: it keeps its routes, but every request to them fails.

mod hosts;
mod limits;
mod refused;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
};

use api::net::{gateway::Protocol, ingress_class::stands_for_nginx};
use client::{Key, object};
use http::StatusCode;
use ingress_config::{
    Annotations, AuthServer, BackendProtocol, ClassDefaults, Cookie, Environment, HostPaths, HostRule, VerifyClient,
    WildcardFallbacks, acme, class_name, default_certificate,
    edits::{Block, Step, Template},
    has_missing_class,
    hosts::{HostOwners, www_counterpart},
    is_served, names_middlewares,
};
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressClass, IngressTLS};

use self::{
    hosts::{Host, Served},
    limits::NamespaceLimits,
    refused::RefusedHosts,
};
use crate::{
    access::{rate_limit::IngressLimits, secrets::SecretRef},
    routing::{
        annotations,
        edits::CompiledEdits,
        filters::Filters,
        patterns::Patterns,
        table::{
            AuthBackend, Availability, Backend, ExternalAuth, IngressCertificate, Listener, Login, Path, Port, Route,
            RouteMatch, RouteTable, Rule, Target, host_key, host_keys,
        },
    },
    telemetry::metrics::Meter,
};

const INGRESS_PORTS: [(u16, Protocol); 2] = [(80, Protocol::Http), (443, Protocol::Https)];

/// Certificate authorities fetch paths below this one over plain HTTP, and without a client certificate.
pub const ACME_PATH: &str = "/.well-known/acme-challenge";

static HSTS: LazyLock<Arc<CompiledEdits>> =
    LazyLock::new(|| CompiledEdits::of_block(ClassDefaults::hsts_block()).into());

/// Ends the edits of a route without a backend.
static NOT_FOUND: LazyLock<Arc<CompiledEdits>> = LazyLock::new(|| {
    let steps = vec![Step::Return(StatusCode::NOT_FOUND, Template::default())];
    CompiledEdits::of_block(Block { steps, ..Block::default() }).into()
});

/// Adds the served Ingresses to the table, without the hosts that belong to other namespaces. Among equally specific
/// routes, the older one wins.
pub fn add(
    table: &mut RouteTable,
    ingresses: &[Arc<Ingress>],
    classes: &[Arc<IngressClass>],
    environment: &Environment,
    patterns: &mut Patterns,
) {
    let owners = Arc::clone(&table.owners);
    let by_age = select(ingresses, classes, &owners);
    let mut limits = NamespaceLimits::default();
    let mut refused_hosts = RefusedHosts::default();
    let has_ingresses = !by_age.is_empty();
    let mut served = Vec::new();
    for (seniority, ingress) in by_age.into_iter().enumerate() {
        let mut settings = if has_missing_class(ingress, classes) {
            Annotations::of_missing_class(ingress)
        } else if limits.is_exhausted(ingress) && names_middlewares(ingress) {
            Annotations::of(ingress)
        } else {
            Annotations::in_environment(ingress, environment)
        };
        let admitted = limits.admit(ingress, &settings);
        if let Err(limit) = &admitted {
            let keeps_paths = limits.admit_refused(ingress);
            let scope = if keeps_paths { "the Ingress" } else { refused_hosts.insert(ingress, &settings, &owners) };
            let message = format!("All requests to {scope} are refused: a namespace may have at most {limit}");
            table.over_limit.push((object::reference(ingress), message));
            if !keeps_paths {
                continue;
            }
            settings = settings.into_refused(None, "exceeds a limit of the namespace");
        }
        let mut one = Served::new(ingress, settings, seniority, &owners, patterns);
        one.is_over_limit = admitted.is_err();
        one.has_missing_class = has_missing_class(ingress, classes);
        table.note_refused_patterns(patterns, || object::reference(ingress));
        add_class_ports(table, &one.settings);
        served.push(one);
    }
    let hosts = hosts::by_name(&served);
    let rules = Vec::from_iter(served.iter().flat_map(Served::host_rules));
    let host_paths = HostPaths::new(&rules);
    let no_host = Host::default();
    let mut pending = PendingRoutes::default();
    let mut default_backends = Vec::new();
    // By namespace. In ingress-nginx, TLS is a property of the host.
    let mut hosts_with_tls: BTreeSet<(&str, &str)> = BTreeSet::new();
    let mut hosts_with_acme = BTreeSet::new();
    let is_acme_enabled = acme::is_enabled(classes);
    for one in &served {
        let tls_hosts = tls_host_keys(one.ingress);
        let has_acme = is_acme_enabled && object::annotation(one.ingress, acme::REQUEST_ANNOTATION) == Some("true");
        for (name, _) in one.rules().filter(|(name, _)| covers(&tls_hosts, name)) {
            hosts_with_tls.insert((&*one.namespace, name));
            if has_acme && !name.is_empty() {
                hosts_with_acme.insert((&*one.namespace, name));
            }
        }
    }
    for served in served.iter().filter(|served| served.canary.is_none()) {
        let Served { ingress, settings, .. } = served;
        let Some(spec) = &ingress.spec else { continue };
        let any_host = IngressHost {
            served,
            host: &no_host,
            paths: &host_paths,
            name: "",
            has_tls: false,
            redirects_to_https: false,
            has_hsts: false,
        };
        let tls_hosts = tls_host_keys(ingress);
        if let Some(rule) = spec.default_backend.as_ref().map(|backend| any_host.backend_rule("", backend)) {
            default_backends.push((served, rule));
        }
        for rule in served.host_rules() {
            let name = rule.host;
            let (has_tls, defaults) = (covers(&tls_hosts, name), settings.class_defaults);
            let host_has_tls = hosts_with_tls.contains(&(&*served.namespace, name));
            let has_acme = hosts_with_acme.contains(&(&*served.namespace, name));
            let redirects_by_default =
                (has_acme || defaults.redirects_to_https && host_has_tls) && settings.guards.ports.https;
            let redirects_to_https = settings.force_ssl_redirect
                || settings
                    .ssl_redirect
                    .map_or(redirects_by_default, |is_on| is_on && (has_tls || redirects_by_default));
            let has_hsts = defaults.has_hsts && host_has_tls;
            let host = IngressHost { host: &hosts[name], name, has_tls, redirects_to_https, has_hsts, ..any_host };
            host.add(table, &rule, patterns, &mut pending);
            let other = www_counterpart(name).filter(|_| settings.redirects_www);
            if let Some(other) = other.filter(|other| !hosts.contains_key(other.as_str()) && served.may_use(other)) {
                let filters = annotations::host_redirect(name).into();
                let entry_points = settings.entry_points.clone();
                let rule = Arc::new(Rule { filters, entry_points, meter: any_host.meter(""), ..Rule::default() });
                add_route(table, served, &other, RouteMatch::path(Path::Prefix(String::new())), &rule);
            }
        }
        table.note_refused_patterns(patterns, || object::reference(*ingress));
        if !served.is_over_limit && !served.has_missing_class {
            add_secrets(table, served);
        }
    }
    pending.add_to(table);
    add_aliases_and_fallbacks(table, &hosts, WildcardFallbacks::new(&rules));
    if served.iter().any(|served| served.client_policy.is_some()) {
        let default = default_backends.iter().find(|(served, _)| served.may_use(""));
        https_listener(table).set_client_policy("", default.and_then(|(_, rule)| rule.client_policy.clone()));
        for (name, host) in hosts.iter().filter(|(name, host)| !name.is_empty() || host.handshake_policy("").is_some())
        {
            https_listener(table).set_client_policy(name, host.handshake_policy(name).cloned());
        }
        https_listener(table).drop_needless_exemptions();
    }
    if has_ingresses {
        table.default_certificate =
            default_certificate(classes).map(|(namespace, name)| (namespace.to_owned(), name.to_owned()));
    }
    // Default backends come last.
    for (served, rule) in default_backends {
        add_route(table, served, "", RouteMatch::path(Path::Prefix(String::new())), &rule);
    }
    refused_hosts.add_to(table);
}

fn add_aliases_and_fallbacks(
    table: &mut RouteTable,
    hosts: &BTreeMap<&str, Host<'_>>,
    mut fallbacks: WildcardFallbacks,
) {
    for (name, host) in hosts {
        for alias in &host.aliases {
            fallbacks.add_alias(alias, name);
            for (port, protocol) in INGRESS_PORTS {
                table.listener(port, "", port, protocol).add_alias(alias, name);
            }
        }
    }
    if !fallbacks.is_empty() {
        let fallbacks = Arc::new(fallbacks);
        for (port, protocol) in INGRESS_PORTS {
            table.listener(port, "", port, protocol).wildcard_fallbacks = Arc::clone(&fallbacks);
        }
    }
}

/// Returns the served Ingresses, oldest first. One whose class is missing is among them if another route of its
/// namespace could get its requests, so that deleting a class gives its paths to no other route.
fn select<'i>(ingresses: &'i [Arc<Ingress>], classes: &[Arc<IngressClass>], owners: &HostOwners) -> Vec<&'i Ingress> {
    fn hosts(ingress: &Ingress) -> impl Iterator<Item = (&str, &str)> {
        let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        let default = ingress.spec.iter().filter(|spec| spec.default_backend.is_some()).map(|_| "");
        let names = rules.map(|rule| rule.host.as_deref().unwrap_or_default()).chain(default);
        names.map(|name| (object::namespace(ingress), name))
    }
    let live = ingresses.iter().map(Arc::as_ref).filter(|ingress| !object::is_deleting(*ingress));
    let (mut selected, others): (Vec<&Ingress>, Vec<&Ingress>) = live.partition(|ingress| is_served(ingress, classes));
    let served_hosts = BTreeSet::from_iter(selected.iter().copied().flat_map(hosts));
    // The owners also know the wildcards of aliases and Gateways, and the Gateways' routes without a host.
    let has_other_route = |(namespace, host): (&str, &str)| {
        served_hosts.contains(&(namespace, host))
            || wider_hosts(host)
                .iter()
                .any(|wider| served_hosts.contains(&(namespace, wider.as_str())) || owners.owns(namespace, wider))
    };
    selected.extend(
        others.into_iter().filter(|ingress| has_missing_class(ingress, classes) && hosts(ingress).any(has_other_route)),
    );
    selected.sort_by_cached_key(|ingress| (ingress.metadata.creation_timestamp.clone(), Key::of(*ingress)));
    selected
}

/// Returns the hosts that cover one, as [`HostOwners`] writes them: wildcards, and the empty one for any host.
fn wider_hosts(host: &str) -> Vec<String> {
    let domains = || host_keys(host).filter(|key| key.starts_with('.'));
    let of_ingress = domains().take(1).map(|domain| format!("*{domain}"));
    let of_gateway = domains().map(|domain| format!("**{domain}"));
    of_ingress.chain(of_gateway).chain([String::new()]).collect()
}

/// Returns the number of dots in the names that a wildcard matches. It stands for exactly one label.
fn wildcard_dots(host: &str) -> Option<usize> {
    host.starts_with('*').then(|| host.matches('.').count())
}

/// Returns the keys of the hosts in `spec.tls`. An entry without hosts covers all.
fn tls_host_keys(ingress: &Ingress) -> BTreeSet<String> {
    let entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
    entries.flat_map(tls_hosts).map(host_key).collect()
}

fn covers(tls_host_keys: &BTreeSet<String>, host: &str) -> bool {
    host_keys(&host_key(host)).any(|key| tls_host_keys.contains(key))
}

fn tls_hosts(entry: &IngressTLS) -> Vec<&str> {
    let hosts: Vec<&str> = entry.hosts.iter().flatten().map(|host| host.trim_end_matches('.')).collect();
    if hosts.is_empty() { vec![""] } else { hosts }
}

fn add_secrets(table: &mut RouteTable, served: &Served<'_>) {
    let access = &served.settings.access;
    let users = access.basic_auth.as_ref().map(SecretRef::users);
    for secret in users.into_iter().chain(access.client_auth.as_ref().and_then(SecretRef::client_ca)) {
        table.ingress_auth_secrets.entry(Arc::clone(&served.namespace)).or_default().insert(secret.clone());
        table.auth_secrets.insert(secret);
    }
    for entry in served.ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
        let Some(name) = entry.secret_name.clone().filter(|name| !name.is_empty()) else { continue };
        let secret = (served.namespace.to_string(), name);
        // The listener decides for each host whether a wildcard, or an entry without hosts, applies.
        let is_pattern = |host: &str| host.is_empty() || host.starts_with('*');
        for host in tls_hosts(entry).into_iter().filter(|host| is_pattern(host) || served.may_use(&host.to_lowercase()))
        {
            https_listener(table).add_certificate(host, &served.namespace, secret.clone());
        }
        let created = served.ingress.metadata.creation_timestamp.clone();
        table.ingress_certificates.push(Arc::new(IngressCertificate {
            created,
            ingress: Key::of(served.ingress),
            secret,
        }));
    }
}

fn add_class_ports(table: &mut RouteTable, settings: &Annotations) {
    for (usual, protocol) in INGRESS_PORTS {
        for port in settings.ports(protocol.is_secure()).into_iter().filter(|port| *port != usual) {
            table.class_ports.entry(port).or_insert(usual);
        }
    }
}

fn https_listener(table: &mut RouteTable) -> &mut Listener {
    let [_, (port, protocol)] = INGRESS_PORTS;
    table.listener(port, "", port, protocol)
}

fn add_route(table: &mut RouteTable, served: &Served<'_>, host: &str, matcher: RouteMatch, rule: &Arc<Rule>) {
    let matcher = RouteMatch { host_dots: wildcard_dots(host), ..matcher };
    let route = Arc::new(Route { matcher, rule: Arc::clone(rule) });
    let ports = served.settings.guards.ports;
    let is_everywhere = rule.entry_points.is_none() && table.class_ports.is_empty();
    for (port, protocol) in INGRESS_PORTS {
        let is_served = if protocol.is_secure() { ports.https } else { ports.http };
        let placeholder = || {
            let separate_class = rule.separate_class.clone();
            let rule =
                Arc::new(Rule { availability: Availability::ServedElsewhere, separate_class, ..Rule::default() });
            Arc::new(Route { matcher: route.matcher.clone(), rule })
        };
        let listener = table.listener(port, "", port, protocol);
        listener.has_ingresses = true;
        if is_served {
            listener.add(host, &served.namespace, Arc::clone(&route));
        }
        if !is_served || !is_everywhere {
            listener.add(host, &served.namespace, placeholder());
        }
    }
}

/// Routes that are added once all Ingresses have been read, because the table keeps equally specific ones in order.
#[derive(Default)]
struct PendingRoutes<'i> {
    by_host: BTreeMap<&'i str, Vec<PathRoute<'i>>>,
    /// For the requests that match no path.
    other_paths: Vec<(IngressHost<'i>, Arc<Rule>)>,
}

struct PathRoute<'i> {
    served: &'i Served<'i>,
    /// The path as the Ingress has it.
    text: &'i str,
    /// Whether another route has a higher `router.priority`.
    is_outranked: bool,
    matcher: RouteMatch,
    rule: Arc<Rule>,
}

impl PendingRoutes<'_> {
    fn add_to(self, table: &mut RouteTable) {
        for (host, mut routes) in self.by_host {
            // Of two patterns of one length, ingress-nginx tries `/docs` before `/(.*)`. Equal ones keep their order.
            routes.sort_by_key(|route| (route.is_outranked, Reverse(route.text)));
            for PathRoute { served, matcher, rule, .. } in routes {
                add_route(table, served, host, matcher, &rule);
            }
        }
        for (host, rule) in self.other_paths {
            add_route(table, host.served, host.name, RouteMatch::path(Path::Prefix(String::new())), &rule);
        }
    }
}

/// One host of an ingress.
#[derive(Clone, Copy)]
struct IngressHost<'i> {
    served: &'i Served<'i>,
    host: &'i Host<'i>,
    paths: &'i HostPaths<'i>,
    /// The hostname; empty for any host.
    name: &'i str,
    /// Whether the Ingress's `spec.tls` covers the host.
    has_tls: bool,
    redirects_to_https: bool,
    has_hsts: bool,
}

impl<'i> IngressHost<'i> {
    fn add(
        self,
        table: &mut RouteTable,
        spec: &HostRule<'i>,
        patterns: &mut Patterns,
        pending: &mut PendingRoutes<'i>,
    ) {
        let (served, routes) = (self.served, self.routes(spec, patterns));
        let is_passthrough = served.settings.ssl_passthrough
            && served.settings.guards.ports.https
            && !served.settings.is_refused()
            && !self.name.is_empty()
            && !pending.by_host.contains_key(self.name)
            && self.host.client_policy_for(self.name, served).is_none();
        let needs_requests = |rule: &Rule| rule.edits.iter().any(|it| it.edits.restricts_access());
        if let Some(first) = routes.first().filter(|first| is_passthrough && !needs_requests(&first.rule)) {
            https_listener(table).add_passthrough(self.name, Arc::clone(&first.rule));
        }
        // As in ingress-nginx, this precedes the paths of all Ingresses.
        if served.settings.app_root.is_some() {
            let filters = annotations::app_root(&served.settings).unwrap_or_else(Filters::unsupported);
            let rule = Arc::new(Rule { filters: filters.into(), ..self.rule() });
            add_route(table, served, self.name, RouteMatch::path(Path::Exact("/".to_owned())), &rule);
        }
        if !routes.is_empty() {
            pending.by_host.entry(self.name).or_default().extend(routes);
        }
        if !self.name.is_empty() && !spec.has_root() && self.host.gives_other_paths_to(served, !spec.paths.is_empty()) {
            pending.other_paths.push((self, self.rule_for_other_paths()));
        }
    }

    fn routes(self, spec: &HostRule<'i>, patterns: &mut Patterns) -> Vec<PathRoute<'i>> {
        // Consecutive paths to one backend share a rule, unless something else differs by path.
        let has_acme_path = spec.paths.iter().flat_map(|path| &path.path).any(|path| path.starts_with(ACME_PATH));
        let can_share_rule = !has_acme_path
            && !self.host.has_canaries()
            && self.served.settings.cookie.is_none()
            && !self.served.settings.has_patterns();
        let mut routes = Vec::new();
        for group in spec.paths.chunk_by(|entry, next| can_share_rule && entry.backend == next.backend) {
            let rule = self.backend_rule(group[0].path.as_deref().unwrap_or_default(), &group[0].backend);
            for path in group {
                let route = self.route(path, self.paths.pattern(spec, path), Arc::clone(&rule), patterns);
                // Its backend must not get what Traefik gives to another, and no other route may lift its restrictions.
                routes.push(match self.paths.outranked_by(spec, path) {
                    Some(_) => PathRoute { is_outranked: true, rule: self.failing_rule(), ..route },
                    None => route,
                });
            }
        }
        routes
    }

    fn route(
        self,
        spec: &'i HTTPIngressPath,
        pattern: Option<String>,
        mut rule: Arc<Rule>,
        patterns: &mut Patterns,
    ) -> PathRoute<'i> {
        let text = spec.path.as_deref().unwrap_or_default();
        let literal = || text.to_owned();
        let Served { namespace, settings, .. } = self.served;
        let mut compile = |pattern: String| patterns.compile(namespace, &pattern, settings.pattern_budget());
        let path = match pattern.map(&mut compile) {
            None if spec.path_type == "Exact" => Path::Exact(literal()),
            // The Ingress is refused, for example because it has another controller's access control annotation. That
            // controller may match this path type by string prefix, wildcard or regex, so refuse every path that starts
            // with the literal prefix.
            None if spec.path_type == "ImplementationSpecific" && self.served.settings.is_refused() => {
                Path::StringPrefix(literal_prefix(text).to_owned())
            }
            // Traefik matches the type Prefix in this way too.
            None if (spec.path_type == "ImplementationSpecific" || settings.has_middlewares)
                && !text.is_empty()
                && !text.ends_with('/') =>
            {
                Path::StringPrefix(literal())
            }
            None => Path::Prefix(literal()),
            // The path is a pattern, and it compiles.
            Some(Some(pattern)) => Path::Pattern(pattern),
            // The requests that an invalid pattern may stand for must not fall through to another route.
            Some(None) => {
                rule = self.failing_rule();
                compile(format!("(?i)^{}", pattern_start(text))).map_or(Path::Prefix(String::new()), Path::Pattern)
            }
        };
        let matcher = RouteMatch { ingress_path_len: Some(text.len()), ..RouteMatch::path(path) };
        PathRoute { served: self.served, text, is_outranked: false, matcher, rule }
    }

    /// The rule for the requests that match no path. Those that the annotations do not answer go to the Ingress's
    /// default backend, or get a 404.
    fn rule_for_other_paths(self) -> Arc<Rule> {
        let settings = &self.served.settings;
        if let Some(backend) = self.served.ingress.spec.as_ref().and_then(|spec| spec.default_backend.as_ref()) {
            // ingress-nginx treats it as the path `/`, to which `rewrite-target` applies.
            return self.backend_rule(if settings.rewrite_target.is_some() { "/" } else { "" }, backend);
        }
        let mut rule = Rule { filters: annotations::filters(settings, "").into(), ..self.rule() };
        if rule.filters.reaches_backend() {
            rule.edits.push(Arc::clone(&NOT_FOUND));
        }
        Arc::new(rule)
    }

    /// The rule for a path. If the backend is not a Service, every request fails, so that none falls through to
    /// another route.
    fn backend_rule(self, path: &str, spec: &IngressBackend) -> Arc<Rule> {
        self.service_rule(path, spec).unwrap_or_else(|| self.failing_rule())
    }

    fn failing_rule(self) -> Arc<Rule> {
        Arc::new(Rule { filters: Filters::unsupported().into(), ..self.rule() })
    }

    fn service_rule(self, path: &str, spec: &IngressBackend) -> Option<Arc<Rule>> {
        let filters = annotations::filters(&self.served.settings, path).into();
        let mut rule = Rule { filters, backends: vec![self.backend(path, spec)?], ..self.rule() };
        if let Some((canary, spec)) = self.host.canary_for(self.served, path)
            && let Some(backend) = self.backend(path, spec)
        {
            let meter = IngressHost { served: canary, ..self }.meter(&spec.service.as_ref()?.name);
            rule.backends.push(Backend { weight: 0, meter, ..backend });
            let cookie = self.served.settings.cookie.as_ref();
            rule.canary = canary.canary.as_ref().map(|selector| Arc::new(selector.with_affinity(cookie)));
        }
        if path.starts_with(ACME_PATH) {
            (rule.redirects_to_https, rule.client_policy) = (false, self.served.client_policy.clone());
        }
        Some(Arc::new(rule))
    }

    fn backend(self, path: &str, spec: &IngressBackend) -> Option<Backend> {
        let (settings, service) = (&self.served.settings, spec.service.as_ref()?);
        let port = service.port.as_ref()?;
        let name = port.name.clone().filter(|name| !name.is_empty()).map(Port::Name);
        // Scope the cookie to the path, since other paths of the host use the same name. A semicolon would start
        // another cookie attribute.
        let cookie_path =
            (path.starts_with('/') && !path.contains(';') && !settings.has_patterns()).then(|| path.to_owned());
        let to = Target {
            service: Key::new(object::namespace(self.served.ingress), &*service.name),
            port: name.or(port.number.map(Port::Number))?,
            protocol: settings.backend_protocol,
            connect_timeout: settings.connect_timeout,
            cookie: settings.cookie.clone().map(|cookie| Cookie { path: cookie.path.or(cookie_path), ..cookie }),
            is_ingress_backend: true,
            is_udp: false,
            client_certificate: None,
            infers_protocol: !is_for_nginx(self.served.ingress),
        };
        Some(Backend { weight: 1, to: Some(to), meter: self.meter(&service.name), ..Backend::default() })
    }

    /// Returns the settings common to all rules of this host.
    fn rule(self) -> Rule {
        let external_auth = self.served.settings.auth.clone().map(|mut auth| {
            auth.header_changes.splice(..0, self.host.input_headers_for(self.served));
            let backend = match &auth.url.server {
                AuthServer::Service(service, port) => {
                    let protocol = BackendProtocol { is_grpc: false, is_tls: auth.url.is_tls };
                    AuthBackend::Service(Target::new(service.clone(), Port::Number((*port).into()), protocol))
                }
                AuthServer::Host(host) if host != self.name => AuthBackend::Host(host.clone()),
                // Use the rule's host, not the request's, which the client controls for wildcard rules.
                AuthServer::Host(_) | AuthServer::OwnHost => AuthBackend::SameHost(self.name.to_owned()),
            };
            ExternalAuth { auth, backend }
        });
        let (access, rate_limits) = (&self.served.settings.access, self.served.settings.rate_limits.clone());
        let client_policy =
            self.served.client_policy.as_ref().or(self.host.client_policy_for(self.name, self.served)).cloned();
        let needs_certificate = client_policy.as_ref().is_some_and(|policy| policy.settings.verify == VerifyClient::On);
        let (sources, limits) = (self.served.settings.sources.clone(), self.served.settings.limits);
        let settings = &self.served.settings;
        // An Ingress that is restricted to port 80 has nowhere to redirect to. One that turns the redirect off may be
        // behind a proxy that terminates TLS, where it would loop.
        let may_redirect = settings.guards.ports.https && settings.ssl_redirect != Some(false);
        let can_move_login = (access.basic_auth.is_some() || external_auth.is_some()) && may_redirect;
        let hsts = self.has_hsts.then(|| Arc::clone(&HSTS));
        Rule {
            edits: hsts.into_iter().chain(self.host.edits_for(self.served)).collect(),
            buffers_requests: settings.buffers_requests(),
            login: match (can_move_login, self.has_tls) {
                (false, _) => Login::AnyScheme,
                (true, false) => Login::HttpsIfCertified,
                (true, true) => Login::Https,
            },
            availability: if self.served.settings.is_refused() { Availability::Refused } else { Availability::Served },
            entry_points: settings.entry_points.clone(),
            separate_class: settings.separate_class.as_deref().map(Box::from),
            redirects_to_https: self.redirects_to_https || needs_certificate,
            client_policy,
            basic_auth: access.basic_auth.clone().map(Box::new),
            is_any_sufficient: access.is_any_sufficient && (access.basic_auth.is_some() || external_auth.is_some()),
            rate_limits: rate_limits
                .map(|limits| Box::new(IngressLimits { ingress: Arc::new(Key::of(self.served.ingress)), limits })),
            sources,
            external_auth: external_auth.map(Box::new),
            limits,
            meter: self.meter(""),
            ..Rule::default()
        }
    }

    fn meter(self, service: &str) -> Meter {
        Meter::new("Ingress", Key::of(self.served.ingress), object::uid(self.served.ingress), service)
    }
}

/// Returns whether an Ingress was written for ingress-nginx, which uses TLS only if `backend-protocol` says so.
fn is_for_nginx(ingress: &Ingress) -> bool {
    class_name(ingress).is_some_and(stands_for_nginx)
        || object::annotation(ingress, "nginx.ingress.kubernetes.io/backend-protocol").is_some()
}

/// The text before the first wildcard or pattern operator of a path. Kong marks a pattern with `/~`.
fn literal_prefix(path: &str) -> &str {
    let path = path.strip_prefix("/~").unwrap_or(path);
    path.split_once(|character: char| r"*?+|$([{\".contains(character))
        .map_or(path, |(literal, _)| literal.trim_end_matches('.'))
}

/// Returns plain text with which all matches of a pattern start, even if its syntax is not that of RE2.
fn pattern_start(pattern: &str) -> &str {
    let (mut characters, mut depth, mut is_in_class) = (pattern.chars(), 0_usize, false);
    while let Some(character) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '[' | ']' => is_in_class = character == '[',
            _ if is_in_class => {}
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            // The other alternative has a start of its own.
            '|' if depth == 0 => return "",
            _ => {}
        }
    }
    let end = pattern.find(|it: char| !it.is_ascii_alphanumeric() && !"/-_".contains(it)).unwrap_or(pattern.len());
    let is_last_optional = pattern[end..].starts_with(['?', '*', '{']);
    &pattern[..end.saturating_sub(usize::from(is_last_optional))]
}

#[cfg(test)]
mod class_tests;
#[cfg(test)]
mod guard_tests;

#[cfg(test)]
mod tests {
    use http::{Request, request::Parts};
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::routing::table::normalize_host;

    pub(super) fn add(table: &mut RouteTable, ingresses: &[Arc<Ingress>], classes: &[Arc<IngressClass>]) {
        super::add(table, ingresses, classes, &Environment::default(), &mut Patterns::default());
    }

    /// `created` is the last two digits of the creation year, so a lower number is an older Ingress.
    fn ingress(name: &str, created: u32, spec: Value) -> Arc<Ingress> {
        let created = format!("20{created}-01-01T00:00:00Z");
        let ingress = json!({"metadata": {"name": name, "namespace": "n", "creationTimestamp": created}, "spec": spec});
        Arc::new(from_value(ingress).expect("an ingress"))
    }

    fn rule(host: &str, paths: &[(&str, &str, &str)]) -> Value {
        let paths = paths.iter().map(|(path, kind, service)| {
            json!({"path": path, "pathType": kind, "backend": {"service": {"name": service, "port": {"number": 80}}}})
        });
        json!({"host": host, "http": {"paths": paths.collect::<Vec<_>>()}})
    }

    #[test]
    fn routes_by_host_and_path() {
        let first = json!({"rules": [
            rule("a.example.com", &[("/", "Prefix", "root"), ("/api", "Prefix", "api"), ("/api/v1", "Exact", "one")]),
            rule("*.example.com", &[("/", "Prefix", "wild")]),
        ], "tls": [{"hosts": ["a.example.com"], "secretName": "s"}]});
        let second = json!({"ingressClassName": "minik8s", "rules": [rule("a.example.com", &[("/api", "Prefix", "late")])],
            "defaultBackend": {"service": {"name": "rest", "port": {"name": "web"}}}, "tls": [{"secretName": "all"}]});
        let other = json!({"ingressClassName": "nginx", "rules": [rule("other.org", &[("/", "Prefix", "theirs")])]});
        let public = json!({"ingressClassName": "public", "rules": [rule("public.org", &[("/", "Prefix", "ours")])]});
        let class = json!({"metadata": {"name": "public"}, "spec": {"controller": "minik8s.io/ingress"}});
        let foreign = json!({"metadata": {"name": "nginx"}, "spec": {"controller": "k8s.io/ingress-nginx"}});
        let classes: Vec<Arc<IngressClass>> = from_value(json!([class, foreign])).expect("classes");
        let ingresses =
            [ingress("b", 31, second), ingress("a", 30, first), ingress("c", 29, other), ingress("d", 29, public)];
        let mut table = RouteTable::default();
        add(&mut table, &ingresses, &classes);
        let table = table.sorted();
        for (host, path, service) in [
            ("a.example.com", "/", "root"),
            ("A.example.com:8080", "/api", "api"),
            ("a.example.com", "/api/", "api"),
            ("a.example.com", "/api/v1", "one"),
            ("a.example.com", "/api/v1/x", "api"),
            ("a.example.com", "/apis", "root"),
            ("b.example.com", "/api", "wild"),
            ("c.b.example.com", "/", "rest"),
            ("other.org", "/", "rest"),
            ("public.org", "/", "ours"),
            ("a.example.com.", "/", "root"),
        ] {
            let (request, ()) = Request::get(path).body(()).expect("a request").into_parts();
            for port in [80, 443] {
                let listener = table.ports[&port].listener(&normalize_host(host)).expect("a listener");
                let route = listener.find(&normalize_host(host), &request).expect("a route");
                let to = route.rule.backends[0].to.as_ref().map(|to| to.service.name.as_str());
                assert_eq!(to, Some(service), "{host}{path}");
            }
        }
        let listener = table.ports[&443].listener("").expect("a listener");
        let secret = |host: &str| listener.certificate(host).map(|secret| secret.1.as_str());
        assert_eq!((secret("a.example.com"), secret("b.org")), (Some("s"), Some("all")));
        let mut empty_table = RouteTable::default();
        add(&mut empty_table, &[], &[]);
        assert!(empty_table.ports.is_empty(), "nothing listens where there is nothing to serve");
    }

    /// Returns the Service that a request is routed to.
    fn routed_service<'t>(table: &'t RouteTable, port: u16, host: &str, path: &str) -> Option<&'t str> {
        let (_, route) = table.ports[&port].find(None, host, &get(path)).ok()?;
        route.rule.backends[0].to.as_ref().map(|to| to.service.name.as_str())
    }

    #[test]
    fn honors_nginx_annotations() {
        let annotations = json!({"nginx.ingress.kubernetes.io/rewrite-target": "/$2",
            "nginx.ingress.kubernetes.io/ssl-redirect": "true"});
        let paths = [("/some(/|$)(.*)", "ImplementationSpecific", "web")];
        let rules = ["a.org", "b.org", "x.c.org"].map(|host| rule(host, &paths));
        let spec = json!({"rules": rules, "tls": [{"hosts": ["a.org", "*.c.org"]}]});
        let ingress = json!({"metadata": {"name": "a", "annotations": annotations}, "spec": spec});
        let mut table = RouteTable::default();
        add(&mut table, &[Arc::new(from_value(ingress).expect("an ingress"))], &[]);
        let table = table.sorted();
        for (host, path, redirects_to_https) in [
            ("a.org", "/Some/x", Some(true)),
            ("a.org", "/other", None),
            ("b.org", "/some", Some(false)),
            ("x.c.org", "/some", Some(true)),
        ] {
            let found = table.ports[&80].find(None, host, &get(path)).ok();
            assert_eq!(found.map(|(_, route)| route.rule.redirects_to_https), redirects_to_https, "{host}{path}");
        }
    }

    fn get(path: &str) -> Parts {
        Request::get(path).body(()).expect("a request").into_parts().0
    }

    /// Builds a table from `(host, path, annotations)` Ingresses, oldest first. Their Services are `s0`, `s1`, ...
    fn annotated(specs: &[(&str, &str, &str)]) -> RouteTable {
        let build_ingress = |((host, path, annotation), nth): (&(&str, &str, &str), u32)| {
            let spec = json!({"rules": [rule(host, &[(path, "Prefix", &format!("s{nth}"))])]});
            let mut ingress = Arc::unwrap_or_clone(ingress("i", 30 + nth, spec));
            let pair = |(name, value): (&str, &str)| (format!("nginx.ingress.kubernetes.io/{name}"), value.to_owned());
            ingress.metadata.annotations =
                Some(annotation.split(' ').filter_map(|entry| entry.split_once('=')).map(pair).collect());
            Arc::new(ingress)
        };
        let mut table = RouteTable::default();
        add(&mut table, &specs.iter().zip(0..).map(build_ingress).collect::<Vec<_>>(), &[]);
        table.sorted()
    }

    #[test]
    fn path_encoding_cannot_bypass_guard() {
        let table = annotated(&[("a.org", "/", ""), ("a.org", "/admin", "denylist-source-range=0.0.0.0/0")]);
        for (path, service) in [
            ("/admin/a%2Fb//c", Some("s1")),
            ("/a%20b/.well-known/%25", Some("s0")),
            ("//admin", Some("s1")),
            ("/%61dmin/x", Some("s1")),
            ("/%61dmin%2fx", None),
            ("/x/../admin", Some("s1")),
            ("/x/%2e%2E%2f./admin/", None),
            ("/x/../admin//../secret", Some("s0")),
            ("/x/..;/admin", None),
            ("/admin;x", None),
            ("/;a%2fb/admin", None),
            ("/%5cadmin", None),
            ("/a;b/..c", Some("s0")),
        ] {
            assert_eq!(routed_service(&table, 80, "a.org", path), service, "{path}");
        }
    }

    #[test]
    fn guarded_path_with_escapes_matches_other_spellings() {
        let table = annotated(&[("a.org", "/", ""), ("a.org", "/caf%C3%A9", "denylist-source-range=0.0.0.0/0")]);
        for path in ["/caf%C3%A9", "/caf%c3%a9", "/%63af%C3%A9/x"] {
            assert_eq!(routed_service(&table, 80, "a.org", path), Some("s1"), "{path}");
        }
    }

    #[test]
    fn auth_url_resolves_only_on_its_own_host() {
        let table = annotated(&[
            ("a.org", "/", "auth-url=https://$host/oauth2/auth"),
            ("a.org", "/oauth2", ""),
            ("moved.org", "/", "permanent-redirect=https://a.org"),
            ("", "/", ""),
            ("open.org", "/", ""),
        ]);
        let (same_host, auth_host) =
            (|host: &str| AuthBackend::SameHost(host.to_owned()), |host: &str| AuthBackend::Host(host.to_owned()));
        for (backend, path, is_found) in [
            (same_host("a.org"), "/oauth2/auth", true),
            (same_host("a.org"), "/guarded-itself", false),
            (same_host("open.org"), "/oauth2/auth", false),
            (same_host(""), "/oauth2/auth", false),
            (auth_host("open.org"), "/verify", true),
            (auth_host("moved.org"), "/", false),
            (auth_host("elsewhere.org"), "/", false),
        ] {
            assert_eq!(table.auth_route(443, &backend, &get(path)).is_some(), is_found, "{backend:?} {path}");
        }
    }

    #[test]
    fn regex_paths_respect_longer_paths_and_guards() {
        let table = annotated(&[
            ("a.org", "/(.*)", "use-regex=true"),
            ("a.org", "/admin", ""),
            ("a.org", "/api/(?!public).*", "use-regex=true denylist-source-range=0.0.0.0/0"),
            ("a.org", "/open/(?!x).*", "use-regex=true"),
            ("a.org", "/docs", ""),
        ]);
        for (path, service) in [("/x", "s0"), ("/admin/x", "s1"), ("/ADMIN.php", "s1"), ("/docs", "s4")] {
            assert_eq!(routed_service(&table, 80, "a.org", path), Some(service), "{path}");
        }
        for path in ["/api/secret", "/API/secret", "/open/y"] {
            let (_, route) = table.ports[&80].find(None, "a.org", &get(path)).expect(path);
            assert!(route.rule.filters.is_unsupported && route.rule.backends.is_empty(), "{path}");
        }
    }

    #[test]
    fn invalid_pattern_covers_all_that_it_may_match() {
        for (pattern, start) in [("/a/(?!b)(c|d)", "/a/"), ("/ab?(?!c)", "/a"), ("/a[(](?!b)|/c", ""), (r"/a\|(", "/a")]
        {
            assert_eq!(pattern_start(pattern), start, "{pattern}");
        }
    }

    #[test]
    fn passthrough_applies_only_for_oldest_ingress_of_host() {
        let passthrough = "ssl-passthrough=true";
        let table = annotated(&[
            ("a.org", "/", passthrough),
            ("b.org", "/", ""),
            ("b.org", "/x", passthrough),
            ("", "/", passthrough),
        ]);
        for (host, expected) in [("a.org", Protocol::TlsPassthrough), ("b.org", Protocol::Https), ("", Protocol::Https)]
        {
            assert_eq!(
                table.ports[&443].listener(host).map(|listener| listener.stream_route(host).0),
                Some(expected),
                "{host}"
            );
        }
    }

    #[test]
    fn canary_does_not_replace_main_ingress() {
        let to = |service| json!({"rules": [rule("a.org", &[("/", "Prefix", service)])]});
        let mut canary = Ingress::clone(&ingress("canary", 30, to("new")));
        canary.metadata.annotations = from_value(json!({"nginx.ingress.kubernetes.io/canary": "true"})).expect("a map");
        let mut table = RouteTable::default();
        add(&mut table, &[Arc::new(canary), ingress("main", 31, to("old"))], &[]);
        assert_eq!(routed_service(&table.sorted(), 80, "a.org", "/"), Some("old"));
    }

    /// The cases of <https://github.com/kubernetes-sigs/ingress-controller-conformance>.
    #[test]
    fn passes_ingress_conformance_cases() {
        let paths = json!({"rules": [
            rule("exact", &[("/foo", "Exact", "foo-exact")]),
            rule("prefix", &[("/foo", "Prefix", "foo"), ("/aaa/bbb", "Prefix", "aaa-bbb"), ("/aaa", "Prefix", "aaa")]),
            rule("mixed", &[("/foo", "Prefix", "foo"), ("/foo", "Exact", "foo-exact")]),
            rule("slash", &[("/aaa/bbb/", "Prefix", "aaa-bbb"), ("/foo/", "Exact", "foo-exact")]),
        ]});
        let hosts = json!({"tls": [{"hosts": ["foo.bar.com"], "secretName": "tls"}], "rules": [
            rule("*.foo.com", &[("/", "Prefix", "wild")]), rule("foo.bar.com", &[("/", "Prefix", "foo-bar")]),
        ]});
        let mut table = RouteTable::default();
        add(&mut table, &[ingress("paths", 30, paths), ingress("hosts", 31, hosts)], &[]);
        let table = table.sorted();
        for (host, path, service) in [
            ("exact", "/foo", Some("foo-exact")),
            ("exact", "/foo/", None),
            ("exact", "/FOO", None),
            ("exact", "/bar", None),
            ("prefix", "/foo", Some("foo")),
            ("prefix", "/foo/", Some("foo")),
            ("prefix", "/FOO", None),
            ("prefix", "/aaa/bbb", Some("aaa-bbb")),
            ("prefix", "/aaa/bbb/ccc", Some("aaa-bbb")),
            ("prefix", "/aaa/ccc", Some("aaa")),
            ("prefix", "/aaaccc", None),
            ("mixed", "/foo", Some("foo-exact")),
            ("slash", "/aaa/bbb", Some("aaa-bbb")),
            ("slash", "/aaa/bbb/", Some("aaa-bbb")),
            ("slash", "/foo", None),
            ("foo.bar.com", "/", Some("foo-bar")),
            ("subdomain.bar.com", "/", None),
            ("bar.foo.com", "/", Some("wild")),
            ("baz.bar.foo.com", "/", None),
            ("foo.com", "/", None),
        ] {
            assert_eq!([80, 443].map(|port| routed_service(&table, port, host, path)), [service; 2], "{host}{path}");
        }

        let mut table = RouteTable::default();
        let rest = json!({"defaultBackend": {"service": {"name": "echo", "port": {"number": 8080}}}});
        add(&mut table, &[ingress("rest", 30, rest)], &[]);
        for (host, path) in [("my-host", "/"), ("my-host", "/sub-path"), ("", "/resource")] {
            assert_eq!(routed_service(&table, 80, host, path), Some("echo"), "{host}{path}");
        }
    }
}
