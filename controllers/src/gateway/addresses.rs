//! Assigns addresses to Gateways. The type of a Gateway's Service records the choice. Pure.
//!
//! Gateways share the node addresses with each other and with Ingresses. One that asks for it, or whose port or
//! hostname is taken there, gets an address from the pool. Without a pool, it has only a cluster IP and node ports.

mod service;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ptr,
    sync::Arc,
};

use api::{
    json::{entries, int, items, str_field},
    meta,
    net::gateway::{GROUP, Listener, Protocol},
    well_known::SOURCE_RANGES_ANNOTATION,
};
use client::{DeleteOptions, object};
use ingress_config::{
    conflicts_with_ingresses,
    hosts::{HostOwners, gateway_host},
    is_ingress_port,
};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Node, ObjectReference, Service},
    discovery::v1::EndpointSlice,
};
use kinds::catalog::core;
use serde_json::Value;
use shared::{
    agent_ports::reported_ports,
    load_balancer::{REQUEST_ANNOTATIONS, ingress_ips},
    port_grant::Port,
};

use crate::{
    framework::plan::{EventNote, ObjectRef, Write},
    loadbalancer::{self, listeners::HostPortUsers, pool::Pool, sharing},
};
use service::{DesiredService, sync_node_slices};
pub use service::{NAME_PREFIX, has_listener_grant, is_gateway_service};

/// The `managed-by` label value on the slices of Gateway Services.
pub const MANAGER: &str = shared::views::endpoint_slice::GATEWAY_MANAGER;

/// In `spec.infrastructure.annotations`: "true" asks for a pool address, and "false" gives it up.
const POOL_ADDRESS_ANNOTATION: &str = "minik8s.io/pool-address";

/// The cluster state that affects Gateway addresses.
pub struct AddressInput<'a> {
    pub nodes: &'a [Arc<Node>],
    pub pool: &'a Pool,
    /// Ports on the node addresses that are in use by something other than a Gateway or Ingress.
    pub reserved_ports: &'a BTreeSet<Port>,
    pub host_ports: &'a HostPortUsers,
    /// The namespaces that may take the host ports of others.
    pub sharing_namespaces: &'a BTreeSet<&'a str>,
    /// Each Gateway's Service and its slices, by Gateway UID.
    pub services: &'a BTreeMap<String, (Arc<Service>, Vec<Arc<EndpointSlice>>)>,
    pub owners: &'a HostOwners,
}

#[derive(Default)]
pub struct AddressPlan {
    /// By Gateway UID.
    pub addresses: BTreeMap<String, Vec<String>>,
    pub writes: Vec<Write>,
    pub events: Vec<(ObjectReference, EventNote)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    /// On the node addresses.
    Shared,
    /// On its Service's cluster IP and node ports.
    Dedicated,
    /// Also on an address from the pool, which leads to the node ports.
    Pool,
}

/// Gateways that have their listeners on the node addresses take precedence, then edited ones, then the rest by age.
pub fn plan(
    gateways: &[&Value],
    listeners: &[Listener<'_>],
    cluster: &AddressInput<'_>,
    now: Timestamp,
) -> AddressPlan {
    let served = |gateway: &Value| {
        Vec::from_iter(listeners.iter().filter(|it| ptr::eq(it.gateway, gateway) && it.rejection.is_none()))
    };
    let mut ordered = gateways.to_vec();
    ordered.sort_by_cached_key(|gateway| {
        let is_shared = cluster.is_on_node_addresses(gateway);
        let has_ports = is_shared && served(gateway).iter().all(|it| it.is_of_set() || cluster.has_port(it));
        (!is_shared, !has_ports, !(has_ports && is_observed(gateway)))
    });
    let mut plan = AddressPlan::default();
    let mut shared: Vec<&Listener<'_>> = Vec::new();
    for gateway in ordered {
        let own = served(gateway);
        let taken = own.iter().find(|it| cluster.is_taken(it) || shared.iter().any(|other| other.overlaps(it)));
        let annotations = cluster.service_annotations(gateway);
        let exposure = cluster.exposure(gateway, &annotations, taken.is_some());
        let desired = DesiredService { gateway, ports: own.iter().map(|it| port(it)).collect(), annotations, exposure };
        plan.events.extend(cluster.warning(&desired, taken.copied()).map(|note| (reference(gateway), note)));
        if exposure == Exposure::Shared {
            shared.extend(own.iter().copied());
        }
        let with_event = |write: Write| {
            let failure = EventNote::warning("SyncServiceFailed", "Failed to write the Gateway's Service: {}");
            write.with_events(reference(gateway), None, Some(failure))
        };
        let Some((service, slices)) = cluster.services.get(meta::uid(gateway)) else {
            plan.writes.push(with_event(Write::create_dynamic(core("services"), desired.create())));
            continue;
        };
        plan.writes.extend(desired.update(service).map(with_event).or_else(|| desired.update_grant(service, now)));
        plan.writes.extend(sync_node_slices(service, slices, cluster.nodes));
        let ips = match exposure {
            Exposure::Shared => cluster.node_addresses(&own),
            Exposure::Dedicated => service.spec.as_ref().and_then(|spec| spec.cluster_ips.clone()).unwrap_or_default(),
            Exposure::Pool => ingress_ips(service).map(|ip| ip.to_string()).collect(),
        };
        plan.addresses.insert(meta::uid(gateway).to_owned(), ips);
    }
    for (uid, (service, _)) in cluster.services {
        if gateways.iter().all(|gateway| meta::uid(gateway) != uid) {
            plan.writes.push(Write::delete(ObjectRef::of(&**service), DeleteOptions::uid(object::uid(&**service))));
        }
    }
    plan
}

impl AddressInput<'_> {
    /// Whether a Gateway's Service puts it on the node addresses.
    pub fn is_on_node_addresses(&self, gateway: &Value) -> bool {
        self.service(gateway).and_then(Exposure::of) == Some(Exposure::Shared)
    }

    /// Whether something other than a Gateway keeps a listener off the node addresses.
    pub fn is_taken(&self, listener: &Listener<'_>) -> bool {
        let has_foreign_host = is_ingress_port(listener.port)
            && !listener.host.is_empty()
            && self.is_foreign_host(listener, meta::namespace(listener.owner), &gateway_host(listener.host));
        // What a node reports about itself evicts no holder.
        let is_holder = self.is_on_node_addresses(listener.gateway) && self.has_port(listener);
        let mut agent_ports = self.nodes.iter().flat_map(|node| reported_ports(node));
        let is_wireguard_port = listener.is_udp() && !is_holder && agent_ports.any(|it| it == port(listener));
        has_foreign_host
            || is_wireguard_port
            || !is_holder && self.is_foreign_host_port(listener)
            || self.reserved_ports.contains(&port(listener))
            || conflicts_with_ingresses(listener.port, listener)
    }

    /// Whether a listener or route of `namespace` names a host that belongs to another.
    pub fn is_foreign_host(&self, listener: &Listener<'_>, namespace: &str, host: &str) -> bool {
        let gateway_namespace = meta::namespace(listener.gateway);
        self.owners.conflict(gateway_namespace, host).is_some()
            || self.owners.withholds(gateway_namespace, namespace, host)
    }

    /// Ingresses can open ports 80 and 443 at any time, so a Gateway takes nothing there.
    fn is_foreign_host_port(&self, listener: &Listener<'_>) -> bool {
        let namespace = meta::namespace(listener.owner);
        (listener.is_udp() || !is_ingress_port(listener.port))
            && !self.sharing_namespaces.contains(namespace)
            && self.host_ports.namespaces(port(listener)).any(|user| user != namespace)
    }

    /// Whether another process, such as sshd, has a listener's port on every node.
    pub fn is_blocked(&self, listener: &Listener<'_>) -> bool {
        let has_port = |node: &Arc<Node>| ingress_config::taken_ports(node).contains(&listener.port);
        !listener.is_udp()
            && self.is_on_node_addresses(listener.gateway)
            && !self.nodes.is_empty()
            && self.nodes.iter().all(has_port)
    }

    /// Returns the addresses of the nodes that have a Gateway's own TCP ports. A blocked listener for TCPRoutes does
    /// not take the addresses from the others.
    fn node_addresses(&self, listeners: &[&Listener<'_>]) -> Vec<String> {
        let own = listeners.iter().copied().filter(|it| !it.is_udp() && !it.is_of_set());
        let (blocked, others): (Vec<&Listener<'_>>, Vec<&Listener<'_>>) =
            own.partition(|it| it.protocol == Some(Protocol::Tcp) && self.is_blocked(it));
        let deciding = if others.is_empty() { blocked } else { others };
        loadbalancer::listening_addresses(self.nodes, &deciding.iter().map(|it| it.port).collect())
    }

    fn service(&self, gateway: &Value) -> Option<&Service> {
        self.services.get(meta::uid(gateway)).map(|(service, _)| &**service)
    }

    /// Whether the Service of a listener's Gateway already has its port.
    pub fn has_port(&self, listener: &Listener<'_>) -> bool {
        self.service(listener.gateway).into_iter().flat_map(loadbalancer::ports).any(|held| held == port(listener))
    }

    /// Returns the infrastructure annotations, with a request for the pool addresses in `spec.addresses`.
    fn service_annotations<'g>(&self, gateway: &'g Value) -> BTreeMap<&'g str, String> {
        let annotations = entries(&gateway["spec"]["infrastructure"], "annotations");
        let mut annotations: BTreeMap<&str, String> = annotations.map(|(key, value)| (key, value.to_owned())).collect();
        // The pool may span the addresses of nodes, and skips them.
        let is_of_node = |ip| loadbalancer::host_addresses(&loadbalancer::Servers::default(), self.nodes).contains(&ip);
        let values = items(&gateway["spec"], "addresses").iter().map(|address| str_field(address, "value"));
        let is_from_pool = |ip: IpAddr| self.pool.contains(ip) && !is_of_node(ip);
        let requested: Vec<&str> = values.filter(|value| value.parse().is_ok_and(is_from_pool)).collect();
        if !requested.is_empty() {
            annotations.insert(REQUEST_ANNOTATIONS[0], requested.join(","));
        }
        annotations
    }

    /// Only a new request or conflict moves a Gateway to the pool, so that an upgrade or a new pool moves none. It
    /// stays there, because the node addresses may be reachable for more clients.
    fn exposure(&self, gateway: &Value, annotations: &BTreeMap<&str, String>, is_taken: bool) -> Exposure {
        let service = self.service(gateway);
        let current = service.and_then(Exposure::of);
        let is_new_request = |key: &str| {
            let copied = service.and_then(|service| object::annotation(service, key));
            annotations.get(key).is_some_and(|value| copied != Some(value.as_str()))
        };
        let uses_pool = match annotations.get(POOL_ADDRESS_ANNOTATION).map(String::as_str) {
            Some("false") => false,
            _ if current == Some(Exposure::Pool) => true,
            _ if self.pool.ranges.is_empty() => false,
            Some("true") => true,
            _ => pool_annotations().any(is_new_request) || is_taken && current != Some(Exposure::Dedicated),
        };
        match (uses_pool, is_taken) {
            (true, _) => Exposure::Pool,
            (false, true) => Exposure::Dedicated,
            (false, false) => Exposure::Shared,
        }
    }

    fn warning(&self, desired: &DesiredService<'_>, taken: Option<&Listener<'_>>) -> Option<EventNote> {
        let choice = desired.annotations.get(POOL_ADDRESS_ANNOTATION).map(String::as_str);
        if !matches!(choice, None | Some("true" | "false")) {
            let message = format!("The infrastructure annotation {POOL_ADDRESS_ANNOTATION} must be true or false");
            return Some(EventNote::warning("InvalidAnnotation", message));
        }
        let problem = match taken {
            _ if desired.exposure == Exposure::Pool => return None,
            Some(listener) => format!(
                "The Gateway has only a cluster IP and node ports: the port or hostname of the listener {} is in use \
                 at the node addresses",
                listener.name
            ),
            None if choice == Some("false") => return None,
            None => {
                let key = pool_annotations().find(|key| desired.annotations.contains_key(*key))?;
                format!("The Gateway is at the node addresses, where {key} has no effect")
            }
        };
        let flag = if self.pool.ranges.is_empty() { "start the servers with --load-balancer-pool, and " } else { "" };
        let advice = format!("{flag}set {POOL_ADDRESS_ANNOTATION}: \"true\" in spec.infrastructure.annotations");
        Some(EventNote::warning("NoPoolAddress", format!("{problem}. To give it its own address, {advice}")))
    }
}

impl Exposure {
    fn of(service: &Service) -> Option<Exposure> {
        let service_type = service.spec.as_ref()?.type_.as_deref()?;
        [Exposure::Shared, Exposure::Dedicated, Exposure::Pool].into_iter().find(|it| it.service_type() == service_type)
    }

    fn service_type(self) -> &'static str {
        match self {
            Exposure::Shared => "ClusterIP",
            Exposure::Dedicated => "NodePort",
            Exposure::Pool => "LoadBalancer",
        }
    }
}

/// Returns the annotations that take effect only with a pool address.
fn pool_annotations() -> impl Iterator<Item = &'static str> {
    [REQUEST_ANNOTATIONS, sharing::KEY_ANNOTATIONS, [POOL_ADDRESS_ANNOTATION, SOURCE_RANGES_ANNOTATION]]
        .into_iter()
        .flatten()
}

/// Returns whether a Gateway's spec is unchanged since its last reconcile.
fn is_observed(gateway: &Value) -> bool {
    let mut conditions = items(&gateway["status"], "conditions").iter();
    conditions.any(|condition| int(condition, "observedGeneration") == Some(meta::generation(gateway)))
}

fn port(listener: &Listener<'_>) -> Port {
    if listener.is_udp() { Port::udp(listener.port) } else { Port::tcp(listener.port) }
}

pub(super) fn reference(gateway: &Value) -> ObjectReference {
    ObjectReference {
        api_version: Some(format!("{GROUP}/v1")),
        kind: Some("Gateway".to_owned()),
        namespace: Some(meta::namespace(gateway).to_owned()),
        name: Some(meta::name(gateway).to_owned()),
        uid: Some(meta::uid(gateway).to_owned()),
        ..ObjectReference::default()
    }
}

#[cfg(test)]
mod tests;
