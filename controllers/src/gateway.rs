//! The Gateway API: the status of its objects, and the [addresses](addresses) of Gateways. Pure, except for
//! `controller`.
//!
//! An object's status depends on many others, so one reconcile plans for all of them. Reasons follow the specification.

pub mod addresses;
mod certificates;
pub(crate) mod controller;
mod listener_sets;
mod route_crds;
mod status;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use addresses::AddressInput;
use api::{
    conditions,
    json::{items, non_empty_str, str_field},
    meta,
    net::gateway::{CLASS, CONTROLLER, GROUP, GatewayGraph, Listener, Listeners, Route, ca_config_maps, kind, targets},
    resource::ApiResource,
};
use ingress_config::{
    hosts::{ANY_HOST, CONFLICT_REASON, CONFLICT_REPEAT_INTERVAL, conflict_message, route_host},
    is_ingress_port,
};
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{ObjectReference, Service},
    apimachinery::pkg::apis::meta::v1::Time,
};
use serde_json::{Value, json};

use self::status::{StatusInput, accepted_reason};
use crate::framework::plan::{EventNote, ObjectRef, Plan, Resource, Step, Subresource, Write, merge_diff};

/// The supported features, by their conformance test names, sorted.
const FEATURES: &[&str] = &[
    "BackendTLSPolicy",
    "BackendTLSPolicySANValidation",
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "GRPCRouteRequestHeaderModifier",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayBackendClientCertificate",
    "GatewayFrontendClientCertificateValidation",
    "GatewayFrontendClientCertificateValidationInsecureFallback",
    "GatewayHTTPListenerIsolation",
    "GatewayHTTPSListenerDetectMisdirectedRequests",
    "GatewayInfrastructure",
    "GatewayPort8080",
    "GatewayRouteHostnameIntersectionPrecedence",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteBackendURLRewrite",
    "HTTPRouteCORS",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteRetryCodes",
    "HTTPRouteRetryConnectionError",
    "HTTPRouteSchemeRedirect",
    "ListenerSet",
    "ReferenceGrant",
    "TCPRoute",
    "TLSRoute",
    "TLSRouteModeMixed",
    "TLSRouteModeTerminate",
    "UDPRoute",
];

/// The maximum number of ancestors in a policy's status, and of addresses in a Gateway's.
const MAX_STATUS_ENTRIES: usize = 16;

/// A referenced Secret or ConfigMap: kind, namespace and name.
pub type CertificateRef = (&'static str, String, String);

pub struct Input<'a> {
    pub graph: GatewayGraph<'a>,
    /// The UIDs of the routes with an invalid regular expression.
    pub invalid_routes: &'a BTreeSet<&'a str>,
    pub cluster: AddressInput<'a>,
    /// The [`certificate_refs`] that exist and contain certificates.
    pub valid_certificates: &'a BTreeSet<CertificateRef>,
    /// Looks up a Service by namespace and name.
    pub service: &'a dyn Fn(&str, &str) -> Option<Arc<Service>>,
    pub now: Timestamp,
}

/// A condition type with its reason: `Ok` if true, `Err` if false.
type ConditionResult = (&'static str, Result<&'static str, &'static str>);

/// A parent or ancestor reference with its conditions.
type StatusEntry = (Value, Vec<ConditionResult>);

/// Returns all referenced Secrets and ConfigMaps that should hold certificates.
pub fn certificate_refs(graph: GatewayGraph<'_>) -> BTreeSet<CertificateRef> {
    let mut certificate_refs = BTreeSet::new();
    for listener in graph.listeners().all() {
        certificate_refs.extend(graph.tls_references(listener).iter().map(status::certificate_ref));
    }
    for policy in graph.list_objects("backendtlspolicies") {
        let references = ca_config_maps(policy).unwrap_or_default().into_iter();
        certificate_refs
            .extend(references.map(|name| ("ConfigMap", meta::namespace(policy).to_owned(), name.to_owned())));
    }
    certificate_refs
}

pub fn plan(input: &Input<'_>) -> Plan {
    let graph = input.graph;
    let mut listeners = graph.listeners();
    listener_sets::reject_unavailable(&mut listeners, &input.cluster);
    let mut route_index = RouteIndex::default();
    let mut writes: Vec<Write> = plan_classes(input);
    for route in graph.routes() {
        writes.extend(route_index.route(input, &listeners, route));
    }
    writes.extend(plan_policies(input, &route_index));
    let served: Vec<&Value> = graph.gateways().into_iter().filter(|gateway| accepted_reason(gateway).is_ok()).collect();
    let assigned =
        addresses::plan(&served, &listener_sets::to_expose(&listeners, &input.cluster), &input.cluster, input.now);
    writes.extend(assigned.writes);
    let statuses = StatusInput { input, listeners: &listeners, routes: &route_index, addresses: &assigned.addresses };
    writes.extend(statuses.plan());
    let mut plan = Plan::nothing().then(Step::parallel(writes));
    for (gateway, note) in assigned.events {
        plan = plan.with_event(gateway, note);
    }
    for (route, host) in route_index.lost_hosts {
        plan = plan.with_event(route, EventNote::warning(CONFLICT_REASON, conflict_message(&host)));
        plan = plan.requeue_after(Some(CONFLICT_REPEAT_INTERVAL));
    }
    plan
}

/// Creates the default GatewayClass if it is missing, and accepts this controller's classes.
fn plan_classes(input: &Input<'_>) -> Vec<Write> {
    let (gateway_classes, class_kind) = (input.graph.list_objects("gatewayclasses"), kind("gatewayclasses"));
    let exists = gateway_classes.iter().any(|class| meta::name(class) == CLASS);
    let default_class = json!({"metadata": {"name": CLASS}, "spec": {"controllerName": CONTROLLER}});
    let create_default = (!exists).then(|| Write::create_dynamic(class_kind, default_class));
    let managed = gateway_classes.into_iter().filter(|class| str_field(&class["spec"], "controllerName") == CONTROLLER);
    let status_writes = managed.filter_map(|class| {
        let existing = &class["status"]["conditions"];
        let features: Vec<Value> = FEATURES.iter().map(|name| json!({"name": name})).collect();
        let conditions = conditions(class, existing, &[("Accepted", Ok("Accepted"))], input.now);
        update_status(class_kind, class, &json!({"conditions": conditions, "supportedFeatures": features}))
    });
    create_default.into_iter().chain(status_writes).collect()
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ListenerKey<'a> {
    is_of_set: bool,
    namespace: &'a str,
    owner: &'a str,
    name: &'a str,
}

impl<'a> ListenerKey<'a> {
    fn of(listener: &Listener<'a>) -> ListenerKey<'a> {
        let Listener { owner, name, .. } = *listener;
        ListenerKey {
            is_of_set: listener.is_of_set(),
            namespace: meta::namespace(owner),
            owner: meta::name(owner),
            name,
        }
    }
}

/// Facts collected while processing routes.
#[derive(Default)]
struct RouteIndex<'a> {
    /// Route counts.
    attached: BTreeMap<ListenerKey<'a>, usize>,
    /// The Gateways that route to each Service. Both are identified by namespace and name.
    gateways_by_service: BTreeMap<(&'a str, &'a str), BTreeSet<(&'a str, &'a str)>>,
    /// The first host of each route that belongs to another namespace than its Gateway's.
    lost_hosts: Vec<(ObjectReference, String)>,
}

impl<'a> RouteIndex<'a> {
    /// Records a route's attachments. Returns the write of its status, if that changed.
    fn route(&mut self, input: &Input<'a>, listeners: &Listeners<'a>, route: Route<'a>) -> Option<Write> {
        let graph = input.graph;
        let mut entries = Vec::new();
        let mut attached_listeners = BTreeSet::new();
        let mut gateways = BTreeSet::new();
        let resolved = resolved_refs_reason(input, route);
        let is_invalid = input.invalid_routes.contains(meta::uid(route.object));
        let mut lost_host = None;
        for (parent, owner) in graph.parents(route) {
            let attached =
                if is_invalid { Err("UnsupportedValue") } else { graph.attach(listeners, route, (parent, owner)) };
            let mut is_served = false;
            for listener in attached.iter().flatten() {
                for host in route.hosts().into_iter().filter_map(|host| route_host(listener.host, host)) {
                    let is_lost = is_lost_host(input, route, listener, &host);
                    // A route without a host keeps the hosts of its own namespace.
                    is_served |= !is_lost || host == ANY_HOST;
                    if is_lost {
                        lost_host.get_or_insert(host);
                    }
                }
                gateways.insert((meta::namespace(listener.gateway), meta::name(listener.gateway)));
            }
            if is_served {
                attached_listeners.extend(attached.iter().flatten().map(ListenerKey::of));
            }
            let accepted = attached.and(if is_served { Ok("Accepted") } else { Err(CONFLICT_REASON) });
            entries.push((parent.clone(), vec![("Accepted", accepted), ("ResolvedRefs", resolved)]));
        }
        self.lost_hosts.extend(lost_host.map(|host| (shared::gateway::reference(route), host)));
        for target in route.rules().iter().flat_map(|rule| items(rule, "backendRefs")) {
            let Ok((target, _)) = graph.service(route, target) else { continue };
            self.gateways_by_service
                .entry((target.namespace, target.name))
                .or_default()
                .extend(gateways.iter().copied());
        }
        attached_listeners.into_iter().for_each(|listener| *self.attached.entry(listener).or_default() += 1);
        update_controller_entries(input, route.kind, route.object, "parents", "parentRef", entries)
    }
}

/// Whether nodes do not serve a host of a route on a listener, because it belongs to another namespace.
fn is_lost_host(input: &Input<'_>, route: Route<'_>, listener: &Listener<'_>, host: &str) -> bool {
    let cluster = &input.cluster;
    if !is_ingress_port(listener.port) || listener.is_udp() || !cluster.is_on_node_addresses(listener.gateway) {
        return false;
    }
    // Below a listener's own wildcard, nodes leave out only the hosts that overlap.
    if !listener.host.is_empty() && host.starts_with('*') {
        return false;
    }
    // A Gateway with a taken listener is moving to an address where it has all hosts.
    cluster.is_foreign_host(listener, route.namespace(), host) && !cluster.is_taken(listener)
}

/// Returns a route's `ResolvedRefs` reason.
fn resolved_refs_reason(input: &Input<'_>, route: Route<'_>) -> Result<&'static str, &'static str> {
    let transport = if route.kind.kind == "UDPRoute" { "UDP" } else { "TCP" };
    for rule in route.rules() {
        let backends = items(rule, "backendRefs");
        let filters = items(rule, "filters").iter().chain(backends.iter().flat_map(|target| items(target, "filters")));
        let mut references: Vec<&Value> = backends.iter().collect();
        for filter in filters {
            if str_field(filter, "type") == "ExtensionRef" {
                return Err("InvalidKind");
            }
            references.extend(filter["requestMirror"].get("backendRef"));
        }
        for target in references {
            let (target, port) = input.graph.service(route, target)?;
            let service = (input.service)(target.namespace, target.name).ok_or("BackendNotFound")?;
            let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
            if !ports.any(|it| it.port == port && it.protocol.as_deref().unwrap_or("TCP") == transport) {
                return Err("BackendNotFound");
            }
        }
    }
    Ok("ResolvedRefs")
}

/// Computes BackendTLSPolicy statuses. Of two policies with the same target, the older wins.
fn plan_policies(input: &Input<'_>, route_index: &RouteIndex<'_>) -> Vec<Write> {
    let (mut claimed_targets, mut writes) = (BTreeSet::new(), Vec::new());
    for policy in input.graph.list_objects("backendtlspolicies") {
        let namespace = meta::namespace(policy);
        // Claims every target. The policy is first if no older one had claimed any of them.
        let is_first = targets(policy).filter(|target| !claimed_targets.insert((namespace, *target))).count() == 0;
        let is_valid =
            |name: &&str| input.valid_certificates.contains(&("ConfigMap", namespace.to_owned(), (*name).to_owned()));
        let uses_well_known_cas = non_empty_str(&policy["spec"]["validation"], "wellKnownCACertificates").is_some();
        let (resolved, has_valid_ca) = match ca_config_maps(policy) {
            Err(cause) => (Err(cause), false),
            Ok(config_maps) if config_maps.iter().all(is_valid) => {
                (Ok("ResolvedRefs"), uses_well_known_cas || !config_maps.is_empty())
            }
            Ok(config_maps) => (Err("InvalidCACertificateRef"), config_maps.iter().any(is_valid)),
        };
        let accepted = match (is_first, has_valid_ca) {
            (false, _) => Err("Conflicted"),
            (true, false) => Err("NoValidCACertificate"),
            (true, true) => Ok("Accepted"),
        };
        let gateways = targets(policy)
            .filter_map(|(service, _)| route_index.gateways_by_service.get(&(namespace, service)))
            .flatten();
        let entries =
            gateways.collect::<BTreeSet<_>>().into_iter().take(MAX_STATUS_ENTRIES).map(|(namespace, name)| {
                let gateway = json!({"group": GROUP, "kind": "Gateway", "namespace": namespace, "name": name});
                (gateway, vec![("Accepted", accepted), ("ResolvedRefs", resolved)])
            });
        let entries = entries.collect();
        writes.extend(update_controller_entries(
            input,
            kind("backendtlspolicies"),
            policy,
            "ancestors",
            "ancestorRef",
            entries,
        ));
    }
    writes
}

/// Updates conditions. Keeps those of other types, and keeps the transition time while the status is unchanged.
fn conditions(object: &Value, existing: &Value, results: &[ConditionResult], now: Timestamp) -> Value {
    let existing = existing.as_array().map(Vec::as_slice).unwrap_or_default();
    let is_managed =
        |condition: &Value| results.iter().any(|(condition_type, _)| str_field(condition, "type") == *condition_type);
    let managed = results.iter().map(|(condition_type, cause)| {
        let (Ok(reason) | Err(reason)) = cause;
        let new = json!({
            "type": condition_type, "status": conditions::status(cause.is_ok()), "reason": reason,
            "message": message_for(reason), "lastTransitionTime": Time(now),
            "observedGeneration": meta::generation(object),
        });
        conditions::keep_transition_time(new, existing)
    });
    existing.iter().filter(|condition| !is_managed(condition)).cloned().chain(managed).collect()
}

/// Returns the message for a reason.
fn message_for(reason: &str) -> &'static str {
    match reason {
        "NoMatchingParent" => {
            "the parent has no listener with this name and port, or is a ListenerSet that is not allowed"
        }
        "NotAllowedByListeners" => "no listener of the parent allows this route kind from this namespace",
        "NoMatchingListenerHostname" => "no listener of the parent matches these hostnames",
        CONFLICT_REASON => "the hostnames belong to another namespace; the route's events say how to share them",
        "RefNotPermitted" => "a ReferenceGrant is required in the target namespace",
        "BackendNotFound" => "a referenced Service does not exist, or lacks this port with the route's protocol",
        "InvalidCertificateRef" | "InvalidClientCertificateRef" => {
            "a referenced Secret does not exist or lacks a certificate and key"
        }
        "InvalidCACertificateRef" => "a referenced ConfigMap does not exist or has no certificate in ca.crt",
        "InvalidKind" => "a reference has an unsupported kind",
        "UnsupportedValue" => {
            "a route has an invalid regular expression or too many matches, or a listener has tls.frontendValidation \
             in place of the Gateway's spec.tls.frontend"
        }
        "AddressNotUsable" => "a requested address must be in --load-balancer-pool, or be one that the Gateway has",
        "AddressNotAssigned" => "no address is available yet; see the events of the Gateway and of its Service",
        "Conflicted" => "an older policy has the same target",
        "InvalidCACertificateKind" => "CA certificates must be in a ConfigMap",
        "NoValidCACertificate" => "none of the caCertificateRefs is usable, so all connections fail",
        "ConfigurationChanged" => "with the mode AllowInsecureFallback, clients need no valid certificate",
        "UnsupportedProtocol" => "the protocol must be HTTP, HTTPS, TLS, TCP or UDP, and only TLS allows Passthrough",
        "InvalidRouteKinds" => "allowedRoutes.kinds has a kind that does not fit the protocol",
        "ProtocolConflict" => "another listener of the Gateway uses this port, and their protocols cannot share it",
        "HostnameConflict" => "another listener of the Gateway has this port and hostname",
        "PortUnavailable" => "on the nodes, a process, Service, Ingress or other Gateway has this port or hostname",
        "TooManyListeners" => "the ListenerSets of this namespace add too many ports to the Gateway",
        "ListenersNotValid" | "ListenersNotResolved" => "see the conditions in status.listeners",
        "NotAllowed" => "the Gateway's spec.allowedListeners does not select this namespace",
        "ParentNotAccepted" => "the Gateway does not exist or is not accepted",
        "ParentNotProgrammed" => "the Gateway has no address",
        "InvalidParameters" => "spec.infrastructure.parametersRef is not supported",
        "UnsupportedAddress" => "spec.addresses supports only the type IPAddress",
        _ => "",
    }
}

/// Writes this controller's status entries, keeping those of other controllers.
fn update_controller_entries(
    input: &Input<'_>,
    kind: &ApiResource,
    object: &Value,
    list_field: &str,
    ref_field: &str,
    entries: Vec<StatusEntry>,
) -> Option<Write> {
    let existing = items(&object["status"], list_field);
    let is_managed = |entry: &Value| str_field(entry, "controllerName") == CONTROLLER;
    if entries.is_empty() && !existing.iter().any(is_managed) {
        return None;
    }
    let managed = entries.iter().map(|(reference, results)| {
        let previous = existing
            .iter()
            .find(|entry| is_managed(entry) && entry[ref_field] == *reference)
            .map_or(&Value::Null, |entry| &entry["conditions"]);
        let conditions = conditions(object, previous, results, input.now);
        json!({ref_field: reference, "controllerName": CONTROLLER, "conditions": conditions})
    });
    let merged: Vec<Value> = existing.iter().filter(|entry| !is_managed(entry)).cloned().chain(managed).collect();
    update_status(kind, object, &json!({list_field: merged}))
}

/// Returns the write that sets an object's status, or `None` if it is unchanged.
fn update_status(kind: &ApiResource, object: &Value, status: &Value) -> Option<Write> {
    let change = merge_diff(&object["status"], status)?;
    let patch = json!({"metadata": {"resourceVersion": meta::resource_version(object)}, "status": change});
    let target = ObjectRef::named(Resource::of_kind(kind), meta::namespace(object), meta::name(object));
    Some(Write::merge(target, Subresource::Status, patch))
}

#[cfg(test)]
mod tests;
