//! Ingress status: publishes the node addresses, and records events for invalid annotations, paths and
//! references. Pure.

pub(crate) mod controller;
mod host_owners;
mod index;
mod middlewares;
mod paths;
mod references;

use std::{collections::BTreeSet, sync::Arc};

use api::{
    json::{items, str_field},
    net::ingress_class::BUILT_IN_CLASS,
};
use client::{Key, object};
use ingress_config::{
    Annotations, AuthServer, Environment, class_name,
    classes::NOT_SERVED_REASON,
    hosts::{ANY_HOST, CONFLICT_REASON, CONFLICT_REPEAT_INTERVAL, HostOwners, conflict_message, ingress_hosts},
    is_served, service_guards, taken_ports,
};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Node, Service},
    networking::v1::{
        Ingress, IngressClass, IngressLoadBalancerIngress, IngressLoadBalancerStatus, IngressRule,
        IngressServiceBackend, IngressStatus,
    },
};
use serde_json::Value;
use shared::load_balancer::is_eligible_node;

use crate::{
    framework::plan::{EventNote, Plan, Step, Write, reference, value},
    loadbalancer,
};

/// The ports on which nodes serve Ingresses.
pub const INGRESS_PORTS: [i32; 2] = [80, 443];

/// The most `HostConflict` events per reconcile, because an Ingress can have thousands of hosts.
const MAX_HOST_EVENTS: usize = 8;

/// The name under which the API server records the controllers' writes.
const FIELD_MANAGER: &str = "minik8s";

/// The cluster state that affects an Ingress.
#[derive(Default)]
pub struct IngressContext<'a> {
    /// At least those that [`index::related`] returns.
    pub ingresses: &'a [Arc<Ingress>],
    /// The number of Ingresses in the namespace. Needed only if there are related ones, or patterns.
    pub namespace_size: usize,
    pub classes: &'a [Arc<IngressClass>],
    /// As the record and its journal have them.
    pub owners: Arc<HostOwners>,
    /// At least those of the Ingress's backends that exist.
    pub services: &'a [Arc<Service>],
    pub nodes: &'a [Arc<Node>],
    /// A port of the Ingress that a Service occupies, and that Service.
    pub port_owner: Option<(i32, Key)>,
    /// The result of [`has_own_addresses`], for an Ingress that is not served.
    pub has_own_addresses: bool,
    pub environment: Environment,
    pub now: Timestamp,
}

pub fn plan(ingress: &Ingress, context: &IngressContext<'_>) -> Plan {
    let IngressContext { ingresses, classes, services, nodes, port_owner, has_own_addresses, environment, now, .. } =
        context;
    if object::is_deleting(ingress) {
        return Plan::nothing();
    }
    if !is_served(ingress, classes) {
        let missing = Vec::from_iter(references::missing_class(ingress, classes));
        let plan = if *has_own_addresses { update_status(ingress, &[]) } else { Plan::nothing() };
        return references::report(plan, ingress, missing, *now);
    }
    let annotations = Annotations::in_environment(ingress, environment);
    let ports = needed_ports(ingress, &annotations);
    let hosts = ingress_hosts(ingress);
    let lost = context.owners.lost_hosts(ingress, &hosts);
    // An address would make external-dns publish the hosts.
    let has_lost_all = !lost.is_empty() && hosts.iter().all(|host| host == ANY_HOST || lost.contains(&host.as_str()));
    let addresses = if has_lost_all { Vec::new() } else { addresses(nodes, &ports, &annotations) };
    let mut plan = update_status(ingress, &addresses).requeue_after(lost.first().map(|_| CONFLICT_REPEAT_INTERVAL));
    for host in lost.iter().take(MAX_HOST_EVENTS) {
        plan = plan.with_event(reference(ingress), EventNote::warning(CONFLICT_REASON, conflict_message(host)));
    }
    let class = class_name(ingress).unwrap_or(BUILT_IN_CLASS);
    if let Some(Err(reason)) = environment.classes.get(Some(class)).map(|settings| &settings.listen) {
        plan = plan.with_event(reference(ingress), EventNote::warning(NOT_SERVED_REASON, reason.message(class)));
    }
    plan = references::report(plan, ingress, references::missing_backends(ingress, services), *now);
    for note in ports.iter().filter_map(|port| taken_port_warning(nodes, *port)) {
        plan = plan.with_event(reference(ingress), note);
    }
    if let Some((port, service)) = port_owner {
        let message =
            format!("Service {service} occupies port {port} on the nodes, so Ingresses are not reachable on it");
        plan = plan.with_event(reference(ingress), EventNote::warning("PortTaken", message));
    }
    for invalid in &annotations.invalid {
        let reason = if invalid.fails_closed() { "UnsupportedAnnotation" } else { "InvalidAnnotation" };
        plan = plan.with_event(reference(ingress), EventNote::warning(reason, invalid.to_string()));
    }
    // A guard is an annotation that restricts access to the backends, such as a firewall's.
    for guard in &annotations.guards.unenforced {
        plan = plan.with_event(reference(ingress), EventNote::warning("UnsupportedAnnotation", guard.to_string()));
    }
    let backends: BTreeSet<&str> = backends(ingress).map(|backend| backend.name.as_str()).collect();
    for service in services.iter().filter(|service| backends.contains(object::name(&***service))) {
        for guard in service_guards(service) {
            let message = format!("Service {}: {guard} of the Service", object::name(&**service));
            plan = plan.with_event(reference(ingress), EventNote::warning("UnsupportedAnnotation", message));
        }
    }
    for message in annotations.guards.ignored_messages() {
        plan = plan.with_event(reference(ingress), EventNote::warning("IgnoredAnnotation", message));
    }
    if annotations.canary.is_some() && !has_main_ingress(ingress, &annotations, ingresses, environment) {
        let message =
            "The canary gets no requests: no Ingress in its namespace has its host, path and access restrictions";
        plan = plan.with_event(reference(ingress), EventNote::warning("UnusedCanary", message.to_owned()));
    }
    for note in paths::warnings(ingress, &annotations, context) {
        plan = plan.with_event(reference(ingress), note);
    }
    if let Some(AuthServer::Host(host)) = annotations.auth.map(|auth| auth.url.server) {
        let served = ingresses.iter().filter(|other| is_served(other, classes));
        if served.flat_map(|other| rules(other)).all(|rule| rule.host.as_ref() != Some(&host)) {
            let message = format!(
                "No Ingress serves the auth-url host {host}: all requests are denied unless a Gateway serves it. \
                 To call a Service, use NAME.NAMESPACE.svc"
            );
            plan = plan.with_event(reference(ingress), EventNote::warning("UnknownAuthHost", message));
        }
    }
    plan
}

/// Whether this controller wrote the addresses of an Ingress, going by its `managedFields`. Its class does not tell:
/// that may be gone or changed, and some other controllers need none.
fn has_own_addresses(ingress: &Value) -> bool {
    items(&ingress["metadata"], "managedFields").iter().any(|entry| {
        str_field(entry, "manager") == FIELD_MANAGER
            && entry["fieldsV1"]["f:status"]["f:loadBalancer"].get("f:ingress").is_some()
    })
}

/// Returns the ports that clients of the Ingress use. Nodes also serve an Ingress without TLS on port 443, but it works
/// without that.
fn needed_ports(ingress: &Ingress, annotations: &Annotations) -> BTreeSet<u16> {
    let mut ports = annotations.ports(false);
    let has_tls = ingress.spec.iter().flat_map(|spec| &spec.tls).any(|entries| !entries.is_empty());
    let uses_https = has_tls || annotations.ssl_passthrough || annotations.force_ssl_redirect || ports.is_empty();
    if uses_https {
        ports.extend(annotations.ports(true));
    }
    ports
}

fn addresses(nodes: &[Arc<Node>], ports: &BTreeSet<u16>, annotations: &Annotations) -> Vec<String> {
    let all = loadbalancer::listening_addresses(nodes, ports);
    let Some(entry_points) = &annotations.entry_points else { return all };
    let is_served = |address: &String| address.parse().is_ok_and(|ip| entry_points.has_address(ip));
    if all.is_empty() {
        return all;
    }
    let mut served = BTreeSet::from_iter(all.into_iter().filter(is_served));
    served.extend(entry_points.named_addresses().map(|ip| ip.to_string()));
    // Nodes with an external address list only that.
    if served.is_empty() {
        served.extend(loadbalancer::addresses_of_type(nodes, "InternalIP").into_iter().filter(is_served));
    }
    served.into_iter().collect()
}

fn taken_port_warning(nodes: &[Arc<Node>], port: u16) -> Option<EventNote> {
    let affected = nodes.iter().filter(|node| taken_ports(node).contains(&port) && is_eligible_node(node));
    let names: BTreeSet<&str> = affected.map(|node| object::name(&**node)).collect();
    let first = names.first()?;
    let more = if names.len() > 1 { format!(" and {} more", names.len() - 1) } else { String::new() };
    let message =
        format!("Another process is using port {port} on node {first}{more}, so the Ingress has no address there");
    Some(EventNote::warning("PortTaken", message))
}

fn has_main_ingress(
    canary: &Ingress,
    annotations: &Annotations,
    ingresses: &[Arc<Ingress>],
    environment: &Environment,
) -> bool {
    let own: BTreeSet<_> = hosts_and_paths(canary).collect();
    ingresses.iter().any(|main| {
        object::namespace(&**main) == object::namespace(canary)
            && hosts_and_paths(main).any(|route| own.contains(&route))
            && annotations.can_be_canary_of(&Annotations::in_environment(main, environment))
    })
}

fn hosts_and_paths(ingress: &Ingress) -> impl Iterator<Item = (&str, &str)> {
    rules(ingress).flat_map(|rule| {
        let (host, paths) = (rule.host.as_deref().unwrap_or_default(), rule.http.iter().flat_map(|http| &http.paths));
        paths.map(move |entry| (host, entry.path.as_deref().unwrap_or_default()))
    })
}

fn rules(ingress: &Ingress) -> impl Iterator<Item = &IngressRule> {
    ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten())
}

fn backends(ingress: &Ingress) -> impl Iterator<Item = &IngressServiceBackend> {
    let path_backends =
        rules(ingress).flat_map(|rule| &rule.http).flat_map(|http| &http.paths).map(|path| &path.backend);
    let default = ingress.spec.as_ref().and_then(|spec| spec.default_backend.as_ref());
    path_backends.chain(default).filter_map(|backend| backend.service.as_ref())
}

fn update_status(ingress: &Ingress, addresses: &[String]) -> Plan {
    let old = ingress.status.clone().unwrap_or_default();
    let entries = addresses
        .iter()
        .map(|ip| IngressLoadBalancerIngress { ip: Some(ip.clone()), ..IngressLoadBalancerIngress::default() });
    let entries = Some(entries.collect::<Vec<_>>()).filter(|entries| !entries.is_empty());
    let new = IngressStatus { load_balancer: Some(IngressLoadBalancerStatus { ingress: entries }) };
    let load_balancer_of = |status: &IngressStatus| status.load_balancer.clone().unwrap_or_default();
    if load_balancer_of(&old) == load_balancer_of(&new) {
        return Plan::nothing();
    }
    Plan::nothing().then(Step::parallel(Write::status(ingress, &value(&old), &value(&new)).into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::networking::v1::{IngressClassSpec, IngressSpec};
    use serde_json::json;

    use super::*;
    use crate::{framework::plan::Action, testing::meta};

    fn node(ip: &str, taken_ports: &str) -> Arc<Node> {
        let node = json!({
            "metadata": {"name": ip, "annotations": {"minik8s.io/ingress-ports-taken": taken_ports}},
            "status": {"addresses": [{"type": "InternalIP", "address": ip}],
                "conditions": [{"type": "Ready", "status": "True"}]}});
        Arc::new(serde_json::from_value(node).expect("a node"))
    }

    #[test]
    fn omits_nodes_on_which_a_needed_port_is_taken() {
        let nodes = &[node("10.0.0.1", "80,8080"), node("10.0.0.2", "443"), node("10.0.0.3", "8080")];
        for (spec, expected, warnings) in [
            (json!({}), json!([{"ip": "10.0.0.2"}, {"ip": "10.0.0.3"}]), 1_usize),
            (json!({"tls": [{}]}), json!([{"ip": "10.0.0.3"}]), 2),
        ] {
            let ingress = Ingress { metadata: meta("web"), spec: serde_json::from_value(spec).ok(), status: None };
            let plan = plan(&ingress, &IngressContext { nodes, ..IngressContext::default() });
            let write = plan.writes().next().expect("a write");
            let Action::Merge { patch, .. } = &write.action else { panic!("expected a patch") };
            assert_eq!(patch["status"]["loadBalancer"]["ingress"], expected);
            assert_eq!(plan.events.len(), warnings);
        }
    }

    #[test]
    fn publishes_only_the_addresses_of_the_class() {
        let nodes = &[node("10.0.0.1", ""), node("10.0.1.1", "8080")];
        for (listen, expected, event) in [
            (None, json!(null), Some(NOT_SERVED_REASON)),
            (Some("addresses=10.0.1.0/24,100.64.0.7"), json!([{"ip": "10.0.1.1"}, {"ip": "100.64.0.7"}]), None),
            (Some("http=8080"), json!([{"ip": "10.0.0.1"}]), Some("PortTaken")),
        ] {
            let annotations = listen.map(|listen| json!({"minik8s.io/listen": listen}));
            let class = json!({"metadata": {"name": "internal", "annotations": annotations},
                "spec": {"controller": "minik8s.io/ingress"}});
            let classes = &[serde_json::from_value(class).expect("a class")];
            let ingress = json!({"metadata": meta("web"), "spec": {"ingressClassName": "internal"},
                "status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.9"}]}}});
            let environment = Environment::new(classes, Arc::default());
            let context = IngressContext { nodes, classes, environment, ..IngressContext::default() };
            let plan = plan(&serde_json::from_value(ingress).expect("an Ingress"), &context);
            let Action::Merge { patch, .. } = &plan.writes().next().expect("a write").action else {
                panic!("no patch")
            };
            assert_eq!(patch["status"]["loadBalancer"]["ingress"], expected);
            assert!(event.map_or(plan.events.is_empty(), |reason| format!("{:?}", plan.events).contains(reason)));
        }
    }

    #[test]
    fn publishes_node_addresses_for_served_classes() {
        let ingress = |class: Option<&str>| {
            let spec = IngressSpec { ingress_class_name: class.map(str::to_owned), ..IngressSpec::default() };
            Ingress { metadata: meta("web"), spec: Some(spec), status: None }
        };
        let class = |name: &str, controller: &str| {
            let spec = IngressClassSpec { controller: Some(controller.to_owned()), parameters: None };
            Arc::new(IngressClass { metadata: meta(name), spec: Some(spec) })
        };
        let classes = [class("public", "minik8s.io/ingress"), class("nginx", "k8s.io/ingress-nginx")];
        let nodes = [node("10.0.0.1", "")];
        let context = |port_owner| IngressContext {
            ingresses: &[],
            namespace_size: 1,
            owners: Arc::default(),
            environment: Environment::default(),
            classes: &classes,
            services: &[],
            nodes: &nodes,
            now: Timestamp::UNIX_EPOCH,
            has_own_addresses: false,
            port_owner,
        };
        let written = |class: Option<&str>| {
            let plan = plan(&ingress(class), &context(None));
            plan.writes().find_map(|write| match &write.action {
                Action::Merge { patch, .. } => Some(patch["status"].clone()),
                _ => None,
            })
        };
        let published = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}});
        for (class, expected) in [
            (None, Some(&published)),
            (Some("minik8s"), Some(&published)),
            (Some("public"), Some(&published)),
            (Some("nginx"), None),
            (Some("other"), None),
        ] {
            assert_eq!(written(class).as_ref(), expected, "{class:?}");
            let recorded = plan(&ingress(class), &context(Some((80, Key::new("shop", "web"))))).events;
            assert_eq!(format!("{recorded:?}").contains("port 80"), expected.is_some(), "{class:?}: {recorded:?}");
        }
    }

    #[test]
    fn ingress_without_its_class_loses_only_the_addresses_of_this_controller() {
        let addresses = json!({"f:status": {"f:loadBalancer": {"f:ingress": {}}}});
        for (manager, fields, writes) in
            [("minik8s", &addresses, 1_usize), ("contour", &addresses, 0), ("minik8s", &json!({"f:spec": {}}), 0)]
        {
            let ingress = json!({"metadata": {"managedFields": [{"manager": manager, "fieldsV1": fields}]},
                "spec": {"ingressClassName": "gone"}, "status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}});
            let context =
                IngressContext { has_own_addresses: has_own_addresses(&ingress), ..IngressContext::default() };
            let plan = plan(&serde_json::from_value(ingress).expect("an Ingress"), &context);
            assert_eq!(plan.writes().count(), writes, "{manager} {fields}");
        }
    }

    #[test]
    fn host_of_another_namespace_gets_an_event_and_no_address() {
        let annotations = json!({"minik8s.io/host-owners": r#"{"shop": ["_", "shop.org"]}"#});
        let class = serde_json::from_value(json!({"metadata": {"name": "minik8s", "annotations": annotations}}));
        let classes = &[class.expect("a class")];
        let nodes = &[node("10.0.0.1", "")];
        for (spec, expected) in [
            (json!({"rules": [{"host": "shop.org"}]}), (1_usize, 0_usize)),
            (json!({"rules": [{"host": "*.org"}, {"host": "own.com"}]}), (1, 1)),
            (json!({"defaultBackend": {}}), (1, 0)),
            (json!({"defaultBackend": {}, "rules": [{"host": "own.com"}]}), (0, 1)),
        ] {
            let ingress = Ingress { metadata: meta("web"), spec: serde_json::from_value(spec).ok(), status: None };
            let owners = Arc::new(HostOwners::recorded(classes));
            let plan = plan(&ingress, &IngressContext { classes, owners, nodes, ..IngressContext::default() });
            assert_eq!((plan.events.len(), plan.writes().count()), expected, "{:?}", ingress.spec);
            assert_eq!(plan.after, (expected.0 > 0).then_some(CONFLICT_REPEAT_INTERVAL), "{:?}", ingress.spec);
        }
    }

    #[test]
    fn warns_about_invalid_paths_and_auth_urls() {
        for (name, value, path, expected) in [
            ("use-regex", "true", "/(?!x)", Some("InvalidPath")),
            ("use-regex", "false", "/(?!x)", None),
            ("canary", "true", "/", Some("UnusedCanary")),
            ("auth-url", "http://proxy.auth/check", "/", Some("UnknownAuthHost")),
            ("auth-url", "http://a.org/check", "/", None),
            ("auth-url", " ", "/", Some("UnsupportedAnnotation")),
        ] {
            let paths = json!([{"path": path, "pathType": "ImplementationSpecific", "backend": {}}]);
            let ingress = json!({"metadata": {"annotations": {format!("nginx.ingress.kubernetes.io/{name}"): value}},
                "spec": {"rules": [{"host": "a.org", "http": {"paths": paths}}]}});
            let ingresses = &[Arc::new(serde_json::from_value(ingress).expect("an ingress"))];
            let recorded = plan(&ingresses[0], &IngressContext { ingresses, ..IngressContext::default() }).events;
            let reasons: Vec<_> =
                recorded.into_iter().filter_map(|recorded| Some(recorded.on_success?.reason)).collect();
            assert_eq!(reasons, expected.as_slice(), "{name}: {value}");
        }
    }

    #[test]
    fn ingresses_of_a_namespace_share_its_limit_on_compiling() {
        // The second path is too large, and the third is not RE2.
        let too_large = "/a".repeat(2100);
        let paths = ["/a", &too_large, "/(?!x)"].map(|path| json!({"path": path, "pathType": "Prefix", "backend": {}}));
        let metadata = json!({"annotations": {"nginx.ingress.kubernetes.io/use-regex": "true"}});
        let ingress = json!({"metadata": metadata, "spec": {"rules": [{"http": {"paths": paths}}]}});
        let ingress: Arc<Ingress> = serde_json::from_value(ingress).expect("an Ingress");
        for (count, expected) in [(1, 2), (5000, 0)] {
            let context = IngressContext { namespace_size: count, ..IngressContext::default() };
            let invalid = paths::warnings(&ingress, &Annotations::of(&ingress), &context);
            assert_eq!(invalid.len(), expected, "{count}");
        }
    }

    #[test]
    fn canary_needs_main_ingress_with_its_path() {
        let with_path = |path: &str| -> Arc<Ingress> {
            let paths = serde_json::json!([{"path": path, "pathType": "Prefix", "backend": {}}]);
            let ingress = serde_json::json!({"metadata": {}, "spec": {"rules": [{"http": {"paths": paths}}]}});
            Arc::new(serde_json::from_value(ingress).expect("an Ingress"))
        };
        let has_main = |path: &str| {
            has_main_ingress(&with_path("/a"), &Annotations::default(), &[with_path(path)], &Environment::default())
        };
        assert_eq!(["/a", "/"].map(has_main), [true, false]);
    }

    #[test]
    fn warns_about_invalid_annotations() {
        let prefix = "nginx.ingress.kubernetes.io";
        let refused =
            format!("The annotation {prefix}/auth-type needs auth-secret. All requests to the Ingress are refused");
        let ignored =
            format!("The annotation {prefix}/proxy-read-timeout must be a number of seconds. The value is ignored");
        for (name, value, expected) in [
            ("auth-type", "basic", vec![EventNote::warning("UnsupportedAnnotation", refused)]),
            ("proxy-read-timeout", "long", vec![EventNote::warning("InvalidAnnotation", ignored)]),
            ("proxy-read-timeout", "60", vec![]),
        ] {
            let mut metadata = meta("web");
            metadata.annotations = Some([(format!("{prefix}/{name}"), value.to_owned())].into());
            let recorded = plan(&Ingress { metadata, ..Ingress::default() }, &IngressContext::default()).events;
            assert_eq!(recorded.into_iter().filter_map(|recorded| recorded.on_success).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn event_names_unenforced_annotation() {
        for (name, value, reason, part) in [
            (
                "traefik.ingress.kubernetes.io/router.middlewares",
                "a@file",
                "UnsupportedAnnotation",
                "ignore-annotations",
            ),
            ("traefik.ingress.kubernetes.io/router.entrypoints", "vpn", "UnsupportedAnnotation", "websecure"),
            ("nginx.ingress.kubernetes.io/limit-rate", "5", "IgnoredAnnotation", "no effect"),
            ("traefik.ingress.kubernetes.io/router.tls.certresolver", "le", "IgnoredAnnotation", "minik8s.io/acme"),
            ("ingress.kubernetes.io/app-root", "/a", "IgnoredAnnotation", "Use nginx.ingress.kubernetes.io/app-root"),
            ("nginx.ingress.kubernetes.io/server-snippets", "gzip on;", "IgnoredAnnotation", "/server-snippet in its"),
            ("nginx.ingress.kubernetes.io/server-snippet", "proxy_buffer_size 1m;", "IgnoredAnnotation", "64 KiB"),
            ("konghq.com/strip-path", "true", "IgnoredAnnotation", "no effect"),
        ] {
            let mut metadata = meta("web");
            metadata.annotations = Some([(name.to_owned(), value.to_owned())].into());
            let recorded = plan(&Ingress { metadata, ..Ingress::default() }, &IngressContext::default()).events;
            let events = format!("{recorded:?}");
            assert!(
                recorded.len() == 1 && [name, reason, part].iter().all(|fragment| events.contains(fragment)),
                "{name}: {events}"
            );
        }
    }
}
