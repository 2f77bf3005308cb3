//! Compiles Gateways, their routes and BackendTLSPolicies into the route table. Pure.

mod https_redirects;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{
    json::{int, items, non_empty_str, str_field},
    meta::{self, time::duration},
    net::gateway::{
        GatewayGraph, Listener, Listeners, PortUsers, Protocol, Reference, anchored_pattern, ca_config_maps,
        hostnames_intersect, targets,
    },
};
use client::Key;
use ingress_config::{BackendProtocol, conflicts_with_ingresses, hosts::HostOwners, is_ingress_port};
use k8s_openapi::api::core::v1::ObjectReference;
use regex::Regex;
use serde_json::Value;
use shared::{
    gateway::reference,
    views::service::{self, Service, ServiceKind},
};

use crate::{
    access::{client_certificate::FrontendValidation, secrets::SecretRef},
    routing::{
        filters::Filters,
        patterns::Patterns,
        table::{
            Backend, BackendTls, Identity, NamespacedName, Path, Port, RetryPolicy, Route, RouteMatch, RouteTable,
            Rule, Target, ValueMatch, host_key,
        },
    },
    telemetry::metrics::Meter,
};

/// The schema has no limit, and retries without a backoff turn one request into a flood.
const MAX_RETRIES: u64 = 16;

/// The combinations of listeners, hostnames and matches in one namespace: four times the limit of one route.
const MAX_NAMESPACE_ENTRIES: usize = 200_000;

/// Each Gateway's Service, by namespace and Gateway UID. Any namespace's Service can name the UID.
pub type GatewayServices = BTreeMap<(String, String), Arc<Service>>;

/// Compiles a pattern of one route.
type Compile<'c> = dyn FnMut(&str) -> Option<Arc<Regex>> + 'c;

pub fn add(table: &mut RouteTable, graph: GatewayGraph<'_>, services: &GatewayServices, patterns: &mut Patterns) {
    let owners = Arc::clone(&table.owners);
    let is_acme_enabled = table.acme.is_enabled;
    let mut listeners = graph.listeners();
    add_listeners(table, graph, services, &mut listeners);
    share_with_ingresses(table, services, &listeners);
    let listener_keys: BTreeMap<_, _> =
        table.ports.iter().map(|(port, routes)| (*port, Arc::new(routes.listener_keys()))).collect();
    let mut entries_by_namespace: BTreeMap<&str, usize> = BTreeMap::new();
    for route in graph.routes() {
        let attachments = attachments(graph, &listeners, services, &owners, route);
        let compiles = |text: &str, budget| patterns.compile(route.namespace(), text, budget).is_some();
        if attachments.is_empty() || !route.has_valid_patterns(compiles) {
            table.note_refused_patterns(patterns, || reference(route));
            continue;
        }
        let budget = route.pattern_budget();
        let mut compile = |text: &str| patterns.compile(route.namespace(), text, budget);
        // By the client certificate that the Gateway presents to the backends.
        let mut compiled: BTreeMap<Option<Reference<'_>>, Vec<Arc<Route>>> = BTreeMap::new();
        let mut entries = 0;
        for Attachment { client_certificate, .. } in &attachments {
            let for_gateway = compiled.entry(*client_certificate).or_insert_with(|| {
                let secret = client_certificate.map(namespaced_name).map(Arc::new);
                let rules = route.rules().iter();
                rules.flat_map(|rule| routes(graph, route, rule, secret.as_ref(), &mut compile)).map(Arc::new).collect()
            });
            entries += for_gateway.len();
        }
        let used = entries_by_namespace.entry(route.namespace()).or_default();
        if *used + entries > MAX_NAMESPACE_ENTRIES {
            let message = format!(
                "The route is not served: a namespace may have at most {MAX_NAMESPACE_ENTRIES} combinations of \
                 listeners, hostnames and matches"
            );
            table.over_limit.push((reference(route), message));
            continue;
        }
        *used += entries;
        if is_acme_enabled {
            https_redirects::add(table, &listener_keys, &attachments, |attachment| {
                &compiled[&attachment.client_certificate]
            });
        }
        for Attachment { listen_port, protocol, listener, host, client_certificate } in attachments {
            let compiled = &compiled[&client_certificate];
            if listener.is_udp() {
                if let Some(unrouted @ None) = table.udp_ports.get_mut(&listen_port) {
                    *unrouted = compiled.first().map(|route| Arc::clone(&route.rule));
                }
                continue;
            }
            let namespace: Arc<str> = meta::namespace(listener.gateway).into();
            let table_listener = table.listener(listen_port, listener.host, listener.port, protocol);
            compiled.iter().for_each(|route| table_listener.add(host, &namespace, Arc::clone(route)));
        }
    }
    for policy in graph.list_objects("backendtlspolicies") {
        let backend_policy = Arc::new(backend_tls(policy));
        for (service, port) in targets(policy) {
            let ports = table.backend_tls.entry(Key::new(meta::namespace(policy), service)).or_default();
            ports.entry(port.to_owned()).or_insert_with(|| Arc::clone(&backend_policy));
        }
    }
}

/// Adds the listeners, which claim their ports and hostnames even without routes. Rejects those whose port is taken.
fn add_listeners<'a>(
    table: &mut RouteTable,
    graph: GatewayGraph<'a>,
    services: &GatewayServices,
    listeners: &mut Listeners<'a>,
) {
    let mut users = PortUsers::default();
    for listener in listeners.all_mut().iter_mut().filter(|listener| listener.rejection.is_none()) {
        let Some((listen_port, protocol)) = listen_port_and_protocol(services, &table.owners, listener) else {
            continue;
        };
        if users.others(listen_port, listener).any(|other| must_yield(listener, other)) {
            listener.rejection = Some("PortUnavailable");
            continue;
        }
        users.add(listen_port, *listener);
        if listener.is_udp() {
            table.udp_ports.insert(listen_port, None);
            continue;
        }
        let validation = listener.client_validation().map(|validation| {
            let config_maps = graph.client_cas(listener).into_iter().flatten().map(namespaced_name).collect();
            let gateway = Key::new(meta::namespace(listener.gateway), meta::name(listener.gateway));
            FrontendValidation {
                cas: SecretRef::gateway_cas(gateway, config_maps),
                is_required: !validation.allows_insecure,
            }
        });
        table.auth_secrets.extend(validation.iter().map(|validation| validation.cas.clone()));
        table
            .client_certificates
            .extend(graph.backend_certificate(listener.gateway).unwrap_or_default().map(namespaced_name));
        let table_listener = table.listener(listen_port, listener.host, listener.port, protocol);
        table_listener.frontend_validation = validation;
        table_listener.gateway_namespace =
            (!listener.host.is_empty()).then(|| meta::namespace(listener.gateway).into());
        let certificate = graph.certificates(listener).ok().and_then(|secrets| secrets.first().copied());
        if let Some(secret) = certificate.filter(|_| listener.terminates_tls()) {
            table_listener.add_gateway_certificate(&meta::namespace(listener.gateway).into(), namespaced_name(secret));
        }
    }
}

/// Lets the Ingresses serve the listeners' hostnames too, and records an event where the two cannot share a host.
fn share_with_ingresses(table: &mut RouteTable, services: &GatewayServices, listeners: &Listeners<'_>) {
    for (port, routes) in table.ports.iter_mut().filter(|(port, _)| is_ingress_port(**port)) {
        let conflicts = routes.share_with_ingresses();
        for listener in listeners.all().iter().filter(|listener| listener.rejection.is_none() && !listener.is_udp()) {
            if let Some(message) = conflicts.get(&host_key(listener.host))
                && listen_port_and_protocol(services, &table.owners, listener).is_some_and(|(own, _)| own == *port)
            {
                table.host_conflicts.push((owner_reference(listener), message.clone()));
            }
        }
    }
}

fn owner_reference(listener: &Listener<'_>) -> ObjectReference {
    ObjectReference {
        api_version: Some("gateway.networking.k8s.io/v1".to_owned()),
        kind: Some(if listener.is_of_set() { "ListenerSet" } else { "Gateway" }.to_owned()),
        namespace: Some(meta::namespace(listener.owner).to_owned()),
        name: Some(meta::name(listener.owner).to_owned()),
        uid: Some(meta::uid(listener.owner).to_owned()),
        ..ObjectReference::default()
    }
}

/// Whether a listener cannot be served next to an earlier one of another Gateway. The controller separates overlapping
/// Gateways, but only after an edit, and never for a ListenerSet.
fn must_yield(listener: &Listener<'_>, earlier: &Listener<'_>) -> bool {
    let validates_clients = || listener.client_validation().or(earlier.client_validation()).is_some();
    !listener.is_compatible(earlier)
        || listener.is_of_set() && hostnames_intersect(listener.host, earlier.host)
        || listener.host == earlier.host && validates_clients()
}

fn namespaced_name(to: Reference<'_>) -> NamespacedName {
    (to.namespace.to_owned(), to.name.to_owned())
}

/// One hostname of a route on one listener.
struct Attachment<'a> {
    listen_port: u16,
    protocol: Protocol,
    listener: Listener<'a>,
    host: &'a str,
    client_certificate: Option<Reference<'a>>,
}

/// Returns where a route is served. It leaves out hosts that belong to another namespace than the Gateway's.
fn attachments<'a>(
    graph: GatewayGraph<'a>,
    listeners: &Listeners<'a>,
    services: &GatewayServices,
    owners: &HostOwners,
    route: api::net::gateway::Route<'a>,
) -> Vec<Attachment<'a>> {
    let mut attachments = Vec::new();
    let mut seen = BTreeSet::new();
    let attached = graph.parents(route).into_iter().filter_map(|parent| graph.attach(listeners, route, parent).ok());
    for listener in attached.flatten() {
        let Some((listen_port, protocol)) = listen_port_and_protocol(services, owners, &listener) else { continue };
        let client_certificate = graph.backend_certificate(listener.gateway).unwrap_or_default();
        let is_shared = is_ingress_port(listen_port) && listener.host.is_empty();
        for host in route.hosts().into_iter().filter(|host| hostnames_intersect(host, listener.host)) {
            let is_granted = || owners.grants_through(meta::namespace(listener.gateway), route.namespace(), host);
            if (!is_shared || host.is_empty() || is_granted()) && seen.insert((listen_port, listener.host, host)) {
                attachments.push(Attachment { listen_port, protocol, listener, host, client_certificate });
            }
        }
    }
    attachments
}

/// Returns the port that nodes open for a listener: its own port, or the NodePort of the Gateway's Service.
fn listen_port_and_protocol(
    services: &GatewayServices,
    owners: &HostOwners,
    listener: &Listener<'_>,
) -> Option<(u16, Protocol)> {
    let namespace = meta::namespace(listener.gateway);
    let service = services.get(&(namespace.to_owned(), meta::uid(listener.gateway).to_owned()))?;
    let transport = service::Protocol::parse(Some(listener.transport()))?;
    let port = service.ports.iter().find(|port| port.number == listener.port && port.protocol == transport)?;
    let has_node_ports = matches!(service.kind, ServiceKind::NodePort | ServiceKind::LoadBalancer);
    let listen_port = port.node_port.filter(|_| has_node_ports).unwrap_or(port.number);
    let protocol = listener.protocol?;
    // The controller moves such a Gateway to node ports, but only after the edit, and its namespace can edit the Service.
    let has_foreign_host = || {
        !listener.host.is_empty() && !owners.grants_through(namespace, meta::namespace(listener.owner), listener.host)
    };
    let must_move =
        conflicts_with_ingresses(listen_port, listener) || is_ingress_port(listen_port) && has_foreign_host();
    (!must_move).then_some((listen_port, protocol))
}

/// Expands a rule into one route per match.
fn routes(
    graph: GatewayGraph<'_>,
    route: api::net::gateway::Route<'_>,
    spec: &Value,
    client_certificate: Option<&Arc<NamespacedName>>,
    compile: &mut Compile<'_>,
) -> Vec<Route> {
    let is_grpc = route.kind.kind == "GRPCRoute";
    let target = |spec: &Value| {
        let (to, port) = graph.service(route, spec).ok()?;
        let protocol = BackendProtocol { is_grpc, is_tls: false };
        Some(Target {
            is_udp: route.kind.kind == "UDPRoute",
            client_certificate: client_certificate.cloned(),
            ..Target::new(Key::new(to.namespace, to.name), Port::Number(port), protocol)
        })
    };
    let key = Key::new(meta::namespace(route.object), meta::name(route.object));
    let meter = |service: &str| Meter::new(&route.kind.kind, key.clone(), meta::uid(route.object), service);
    let backend = |spec: &Value| Backend {
        weight: int(spec, "weight").map_or(1, |weight| u64::try_from(weight).unwrap_or_default()),
        filters: Filters::parse(items(spec, "filters"), target).into(),
        to: target(spec),
        meter: meter(str_field(spec, "name")),
    };
    let (timeouts, retry) = (&spec["timeouts"], &spec["retry"]);
    let codes = items(retry, "codes").iter().filter_map(|code| u16::try_from(code.as_u64()?).ok());
    let rule = Arc::new(Rule {
        is_of_route: true,
        filters: Filters::parse(items(spec, "filters"), target).into(),
        meter: meter(""),
        backends: items(spec, "backendRefs").iter().map(backend).collect(),
        request_timeout: parse_timeout(timeouts, "request"),
        attempt_timeout: parse_timeout(timeouts, "backendRequest"),
        retry: RetryPolicy {
            max_retries: if retry.is_object() {
                int(retry, "attempts").map_or(1, i64::unsigned_abs).min(MAX_RETRIES)
            } else {
                0
            },
            codes: codes.collect(),
            backoff: parse_timeout(retry, "backoff").unwrap_or_default(),
        },
        ..Rule::default()
    });
    let (matches, match_all) = (items(spec, "matches"), [Value::Null]);
    // A rule without matches applies to every request.
    let match_specs = if matches.is_empty() { &match_all[..] } else { matches };
    let conditions = match_specs
        .iter()
        .filter_map(|spec| if is_grpc { grpc_match(spec, compile) } else { http_match(spec, compile) });
    conditions.map(|matcher| Route { matcher, rule: Arc::clone(&rule) }).collect()
}

/// Parses a duration. Missing or zero means no timeout.
fn parse_timeout(spec: &Value, key: &str) -> Option<Duration> {
    let nanos = duration(str_field(spec, key)).and_then(|nanos| u64::try_from(nanos).ok());
    nanos.filter(|nanos| *nanos > 0).map(Duration::from_nanos)
}

fn is_pattern(spec: &Value) -> bool {
    str_field(spec, "type") == "RegularExpression"
}

fn name_value_match<N: for<'n> TryFrom<&'n str>>(spec: &Value, compile: &mut Compile<'_>) -> Option<(N, ValueMatch)> {
    let (name, value) = (N::try_from(str_field(spec, "name")).ok()?, str_field(spec, "value"));
    let value = if is_pattern(spec) {
        ValueMatch::Pattern(compile(&anchored_pattern(spec))?)
    } else {
        ValueMatch::Exact(value.to_owned())
    };
    Some((name, value))
}

/// Compiles an HTTPRouteMatch. Returns `None` if it is invalid; such a route is rejected as a whole.
fn http_match(spec: &Value, compile: &mut Compile<'_>) -> Option<RouteMatch> {
    let path = &spec["path"];
    let value = non_empty_str(path, "value").unwrap_or("/");
    let path = match str_field(path, "type") {
        "Exact" => Path::Exact(value.to_owned()),
        "RegularExpression" => Path::Pattern(compile(&anchored_pattern(path))?),
        _ => Path::Prefix(value.to_owned()),
    };
    Some(RouteMatch {
        method: non_empty_str(spec, "method").map(str::parse).transpose().ok()?,
        headers: items(spec, "headers")
            .iter()
            .map(|header| name_value_match(header, compile))
            .collect::<Option<_>>()?,
        query: items(spec, "queryParams")
            .iter()
            .map(|parameter| name_value_match(parameter, compile))
            .collect::<Option<_>>()?,
        ..RouteMatch::path(path)
    })
}

/// Compiles a GRPCRouteMatch. A gRPC call is a request for `/service/method`.
fn grpc_match(spec: &Value, compile: &mut Compile<'_>) -> Option<RouteMatch> {
    let method = &spec["method"];
    let path = match (non_empty_str(method, "service"), non_empty_str(method, "method")) {
        (None, None) => Path::Prefix("/".to_owned()),
        _ if is_pattern(method) => Path::Pattern(compile(&anchored_pattern(method))?),
        (Some(service), Some(name)) => Path::Exact(format!("/{service}/{name}")),
        (Some(service), None) => Path::Prefix(format!("/{service}")),
        (None, Some(name)) => Path::Method(name.to_owned()),
    };
    Some(RouteMatch {
        headers: items(spec, "headers")
            .iter()
            .map(|header| name_value_match(header, compile))
            .collect::<Option<_>>()?,
        ..RouteMatch::path(path)
    })
}

fn backend_tls(policy: &Value) -> BackendTls {
    let (namespace, validation) = (meta::namespace(policy), &policy["spec"]["validation"]);
    let name = str_field(validation, "hostname").to_owned();
    let identity = |spec: &Value| match str_field(spec, "type") {
        "URI" => Identity::Uri(str_field(spec, "uri").to_owned()),
        _ => Identity::Host(str_field(spec, "hostname").to_owned()),
    };
    let mut identities: Vec<Identity> = items(validation, "subjectAltNames").iter().map(identity).collect();
    if identities.is_empty() {
        identities.push(Identity::Host(name.clone()));
    }
    let uses_system_roots = non_empty_str(validation, "wellKnownCACertificates").is_some();
    let config_maps = ca_config_maps(policy).unwrap_or_default().into_iter();
    BackendTls {
        policy: (namespace.to_owned(), meta::name(policy).to_owned()),
        server_name: name,
        identities,
        ca_config_maps: (!uses_system_roots)
            .then(|| config_maps.map(|name| (namespace.to_owned(), name.to_owned())).collect()),
    }
}

#[cfg(test)]
mod tests {
    use api::net::gateway::{CONTROLLER, Objects};
    use http::Request;
    use serde_json::{from_value, json};

    use super::*;

    fn objects() -> Objects {
        let listener = |name: &str, port: u16, protocol: &str, overrides: Value| {
            let mut listener = json!({"name": name, "port": port, "protocol": protocol});
            listener.as_object_mut().expect("a listener").extend(overrides.as_object().expect("an object").clone());
            listener
        };
        let gateway = |name: &str, listeners: &[Value]| {
            json!({"metadata": {"name": name, "namespace": "n", "uid": name},
                "spec": {"gatewayClassName": "own", "listeners": listeners}})
        };
        let secure = json!({"hostname": "*.example.com", "tls": {"certificateRefs": [{"name": "tls-cert"}]}});
        let narrow = json!({"hostname": "narrow.example.com", "tls": secure["tls"],
            "allowedRoutes": {"kinds": [{"kind": "GRPCRoute"}]}});
        let passthrough = json!({"hostname": "a.org", "tls": {"mode": "Passthrough"}});
        let route = |name: &str, spec: Value| json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec});
        let to = |name: &str| json!([{"name": name, "port": 80}]);
        let header = json!([{"name": "Version", "value": "2"}]);
        let pattern = json!({"type": "RegularExpression", "value": "/[0-9]+"});
        let all = json!({
            "gatewayclasses": [{"metadata": {"name": "own"}, "spec": {"controllerName": CONTROLLER}}],
            // In the tests, `first` listens on its own ports, `late` on a NodePort, and `new` has no Service yet.
            "gateways": [
                gateway("first", &[listener("web", 80, "HTTP", json!({})), listener("tls", 443, "HTTPS", secure),
                    listener("through", 443, "TLS", passthrough), listener("narrow", 443, "HTTPS", narrow)]),
                gateway("late", &[listener("web", 80, "HTTP", json!({}))]),
                gateway("new", &[listener("web", 80, "HTTP", json!({}))]),
            ],
            "httproutes": [
                route("all", json!({"parentRefs": [{"name": "first"}, {"name": "new"}], "rules": [
                    {"backendRefs": to("any"), "timeouts": {"request": "1s500ms", "backendRequest": "0s"}},
                    {"backendRefs": to("new"), "matches": [{"path": {"value": "/new"}}, {"headers": header}]},
                    {"backendRefs": to("number"), "matches": [{"path": pattern}]},
                ]})),
                route("late", json!({"parentRefs": [{"name": "late"}], "hostnames": ["b.org"],
                    "rules": [{"backendRefs": to("late"), "retry": {"codes": [503]}}]})),
            ],
            "grpcroutes": [route("calls", json!({"parentRefs": [{"name": "first"}], "hostnames": ["calls.example.com"],
                "rules": [
                    {"backendRefs": to("one"), "matches": [{"method": {"service": "a.B", "method": "C"}}]},
                    {"backendRefs": to("service"), "matches": [{"method": {"service": "a.B"}}]},
                    {"backendRefs": to("method"), "matches": [{"method": {"method": "D"}}]},
                ]}))],
            "tlsroutes": [route("stream", json!({"parentRefs": [{"name": "first"}], "hostnames": ["a.org"],
                "rules": [{"backendRefs": to("stream")}]}))],
            "backendtlspolicies": [route("known", json!({
                "targetRefs": [{"group": "", "kind": "Service", "name": "any"}],
                "validation": {"hostname": "any.org",
                    "caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": "ca"}]}}))],
        });
        let kinds = all.as_object().expect("kinds").iter();
        let keyed = |object: &Value| {
            ((meta::namespace(object).to_owned(), meta::name(object).to_owned()), Arc::new(object.clone()))
        };
        kinds
            .map(|(plural, all)| (plural.clone(), all.as_array().expect("objects").iter().map(keyed).collect()))
            .collect()
    }

    fn key(uid: &str) -> (String, String) {
        ("n".to_owned(), uid.to_owned())
    }

    fn service(kind: &str, ports: Value) -> Arc<Service> {
        Arc::new(from_value(json!({"spec": {"type": kind, "ports": ports}})).expect("a service"))
    }

    #[test]
    fn gateway_routes_select_backends() {
        let (objects, mut table) = (objects(), RouteTable::default());
        let services = GatewayServices::from([
            (key("first"), service("ClusterIP", json!([{"port": 80}, {"port": 443}]))),
            (key("late"), service("NodePort", json!([{"port": 80, "nodePort": 30080}]))),
        ]);
        add(&mut table, GatewayGraph { objects: &objects, namespaces: &[] }, &services, &mut Patterns::default());
        let table = table.sorted();
        assert_eq!(
            table.ports.keys().copied().collect::<Vec<_>>(),
            [80, 443, 30080],
            "the Gateway without a Service has no port"
        );
        for (listen_port, host, path, version, expected) in [
            (80, "a.org", "/", "1", "any"),
            (80, "a.org", "/new/x", "1", "new"),
            (80, "a.org", "/x", "2", "new"),
            (80, "a.org", "/12", "2", "number"),
            (80, "a.org", "/12/x", "1", "any"),
            (443, "b.example.com", "/", "1", "any"),
            (443, "calls.example.com", "/a.B/C", "1", "one"),
            (443, "calls.example.com", "/a.B/D", "1", "service"),
            (443, "calls.example.com", "/a.C/D", "1", "method"),
            (443, "calls.example.com", "/a.B/E", "1", "service"),
            (443, "calls.example.com", "/a.C/E", "1", "any"),
            (443, "other.org", "/", "1", ""),
            (30080, "b.org", "/new", "1", "late"),
            (30080, "a.org", "/new", "1", ""),
        ] {
            let request = Request::get(path).header("version", version).body(()).expect("a request");
            let found = table.ports[&listen_port]
                .listener(host)
                .and_then(|listener| listener.find(host, &request.into_parts().0));
            let to = found.and_then(|route| route.rule.backends[0].to.as_ref());
            assert_eq!(to.map_or("", |to| &*to.service.name), expected, "{listen_port} {host} {path} {version}");
        }
        let (late, stream) = (table.ports[&30080].listener("b.org"), table.ports[&443].listener("a.org"));
        assert_eq!(late.map(|listener| listener.port), Some(80), "the listener keeps its own port");
        let to =
            stream.and_then(|listener| listener.stream_route("a.org").1).and_then(|rule| rule.backends[0].to.as_ref());
        assert_eq!(to.map(|to| &*to.service.name), Some("stream"));
        let secret_name =
            |host: &str| table.ports[&443].listener(host)?.certificate(host).map(|secret| secret.1.as_str());
        assert_eq!((secret_name("b.example.com"), secret_name("a.org")), (Some("tls-cert"), None));
        let backend_policy = &table.backend_tls[&Key::new("n", "any")][""];
        assert_eq!(
            (&backend_policy.identities[..], backend_policy.ca_config_maps.as_ref().map(Vec::len)),
            (&[Identity::Host("any.org".to_owned())][..], Some(1))
        );
    }

    #[test]
    fn route_redirects_to_a_listener_with_an_acme_certificate() {
        let (mut objects, mut table) = (objects(), RouteTable::default());
        for gateway in objects.get_mut("gateways").expect("gateways").values_mut() {
            meta::set_annotation(Arc::make_mut(gateway), ingress_config::acme::REQUEST_ANNOTATION, "true");
        }
        let plain = json!({"metadata": {"name": "plain", "namespace": "n"}, "spec": {
            "parentRefs": [{"name": "first", "sectionName": "web"}],
            "rules": [{"matches": [{"path": {"value": "/plain"}}]}]}});
        objects.get_mut("httproutes").expect("routes").insert(key("plain"), Arc::new(plain));
        let services =
            GatewayServices::from([(key("first"), service("ClusterIP", json!([{"port": 80}, {"port": 443}])))]);
        table.acme.is_enabled = true;
        add(&mut table, GatewayGraph { objects: &objects, namespaces: &[] }, &services, &mut Patterns::default());
        let table = table.sorted();
        for (port, host, path, expected) in [
            (80, "b.example.com", "/new", true),
            (80, "b.example.com", "/plain", false),
            (80, "a.org", "/new", false),
            (80, "narrow.example.com", "/new", false),
            (443, "b.example.com", "/new", false),
        ] {
            let (request, ()) = http::Request::get(path).body(()).expect("a request").into_parts();
            let (_, route) = table.ports[&port].find(None, host, &request).expect("a route");
            assert_eq!(route.rule.redirects_to_https, expected, "{host}:{port}{path}");
        }
    }

    #[test]
    fn parses_timeouts() {
        let timeouts = json!({"a": "1s500ms", "b": "0s", "c": "1h"});
        let read = ["a", "b", "c", "d"].map(|key| parse_timeout(&timeouts, key).map(|timeout| timeout.as_millis()));
        assert_eq!(read, [Some(1500), None, Some(3_600_000), None]);
    }

    #[test]
    fn route_expansion_and_retries_are_bounded() {
        let services = GatewayServices::from([(key("first"), service("ClusterIP", json!([{"port": 80}])))]);
        let attempts = |spec: Value| {
            let route = json!({"metadata": {"name": "r", "namespace": "n"}, "spec": spec});
            let (mut objects, mut table) = (objects(), RouteTable::default());
            objects.insert("httproutes".to_owned(), [(("n".to_owned(), "r".to_owned()), Arc::new(route))].into());
            add(&mut table, GatewayGraph { objects: &objects, namespaces: &[] }, &services, &mut Patterns::default());
            let (request, ()) = Request::get("/a").body(()).expect("a request").into_parts();
            table.sorted().ports[&80].find(None, "a.org", &request).ok().map(|(_, route)| route.rule.retry.max_retries)
        };
        let parent = json!({"name": "first"});
        assert_eq!(attempts(json!({"parentRefs": [parent], "rules": [{"retry": {"attempts": 1 << 30}}]})), Some(16));
        // This pattern exceeds the compilation budget.
        let large = json!({"matches": [{"path": {"type": "RegularExpression", "value": r"/\pL{1,100}"}}]});
        assert_eq!(attempts(json!({"parentRefs": [parent], "rules": [large]})), None);
        // 16 rules of 64 matches, times 32 parents and 4 hostnames, exceed `MAX_ROUTE_ENTRIES`.
        let rules = vec![json!({"matches": vec![json!({}); 64]}); 16];
        let spec = json!({"parentRefs": vec![parent; 32], "hostnames": vec!["a.org"; 4], "rules": rules});
        assert_eq!(attempts(spec), None);
    }
}
