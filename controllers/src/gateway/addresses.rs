//! Assigns addresses to Gateways. Each has a Service that routes to the proxy on the receiving node.
//!
//! Gateways share the node addresses with each other and with Ingresses, unless two need the same hostname on the same
//! port. The later one then uses its Service's address inside the cluster, and its node ports from outside. So does a
//! Gateway with a listener for another namespace's host.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{
    json::entries,
    meta,
    net::gateway::{GROUP, Protocol, hostnames_intersect, listeners},
    well_known::SERVICE_NAME_LABEL,
};
use client::{DeleteOptions, object};
use k8s_openapi::api::{
    core::v1::{Node, ObjectReference, Service, ServicePort},
    discovery::v1::{Endpoint, EndpointConditions, EndpointSlice},
};
use kinds::catalog::core;
use serde_json::{Value, json};
use shared::ingress::{
    conflicts_with_ingresses,
    hosts::{HostOwners, gateway_host},
    is_ingress_port,
};

use crate::{
    endpoints::{
        self,
        slices::{DesiredEndpoints, MANAGED_BY, SliceReconciler},
    },
    framework::plan::{ObjectRef, Subresource, Write},
    loadbalancer,
};

/// The `managed-by` label value on the slices of Gateway Services.
pub const MANAGER: &str = shared::views::endpoint_slice::GATEWAY_MANAGER;
/// The label that names a Service's Gateway.
const GATEWAY_NAME_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
/// The maximum length of a label value.
const MAX_LABEL_LEN: usize = 63;

/// The cluster state that affects Gateway addresses.
pub struct AddressInput<'a> {
    pub nodes: &'a [Arc<Node>],
    /// Ports on the node addresses that are in use by something other than a Gateway or Ingress.
    pub reserved_ports: &'a BTreeSet<i32>,
    /// Each Gateway's Service and its slices, by Gateway UID.
    pub services: &'a BTreeMap<String, (Arc<Service>, Vec<Arc<EndpointSlice>>)>,
    pub owners: &'a HostOwners,
}

impl AddressInput<'_> {
    /// Whether a Gateway's Service puts it on the node addresses.
    pub fn is_on_node_addresses(&self, gateway: &Value) -> bool {
        let spec = self.services.get(meta::uid(gateway)).and_then(|(service, _)| service.spec.as_ref());
        spec.and_then(|spec| spec.type_.as_deref()) == Some(Exposure::Shared.service_type())
    }
}

/// A listener's claim to a port on the node addresses.
#[derive(Clone, Copy)]
struct PortClaim<'a> {
    port: u16,
    protocol: Protocol,
    host: &'a str,
}

impl PortClaim<'_> {
    fn conflicts_with(&self, other: &PortClaim<'_>) -> bool {
        let tls_differs = self.protocol.is_secure() != other.protocol.is_secure();
        self.port == other.port && (tls_differs || hostnames_intersect(self.host, other.host))
    }

    /// Returns whether the host belongs to another namespace than `namespace`.
    fn has_foreign_host(&self, namespace: &str, owners: &HostOwners) -> bool {
        is_ingress_port(self.port)
            && !self.host.is_empty()
            && owners.conflict(namespace, &gateway_host(self.host)).is_some()
    }
}

fn claims(gateway: &Value) -> Vec<PortClaim<'_>> {
    let served = listeners(gateway).into_iter().filter(|listener| listener.rejection.is_none());
    served
        .filter_map(|listener| {
            Some(PortClaim { port: listener.port, protocol: listener.protocol?, host: listener.host })
        })
        .collect()
}

/// Returns the addresses by Gateway UID, and the required writes. Gateways already on the node addresses take
/// precedence, then older ones.
pub fn plan(gateways: &[&Value], cluster: &AddressInput<'_>) -> (BTreeMap<String, Vec<String>>, Vec<Write>) {
    let (mut shared_claims, mut addresses, mut writes) = (Vec::new(), BTreeMap::new(), Vec::new());
    let (already_shared, others): (Vec<&Value>, Vec<&Value>) =
        gateways.iter().partition(|gateway| cluster.is_on_node_addresses(gateway));
    for gateway in already_shared.into_iter().chain(others) {
        let claims = claims(gateway);
        let is_taken = |claim: &PortClaim<'_>| {
            cluster.reserved_ports.contains(&i32::from(claim.port))
                || conflicts_with_ingresses(claim.port, claim.protocol, claim.host)
                || claim.has_foreign_host(meta::namespace(gateway), cluster.owners)
                || shared_claims.iter().any(|other: &PortClaim<'_>| other.conflicts_with(claim))
        };
        let exposure = if claims.iter().any(is_taken) { Exposure::Dedicated } else { Exposure::Shared };
        let ports: BTreeSet<u16> = claims.iter().map(|claim| claim.port).collect();
        if exposure == Exposure::Shared {
            shared_claims.extend(claims);
        }
        let uid = meta::uid(gateway);
        let Some((service, slices)) = cluster.services.get(uid) else {
            writes.push(Write::create_dynamic(core("services"), new_service(gateway, &ports, exposure)));
            continue;
        };
        writes.extend(update_service(service, gateway, &ports, exposure));
        writes.extend(sync_node_slices(service, slices, cluster.nodes));
        let cluster_ips = || service.spec.as_ref().and_then(|spec| spec.cluster_ips.clone()).unwrap_or_default();
        let ips = if exposure == Exposure::Dedicated {
            cluster_ips()
        } else {
            loadbalancer::listening_addresses(cluster.nodes, &ports)
        };
        addresses.insert(uid.to_owned(), ips);
    }
    let is_served = |uid: &str| gateways.iter().any(|gateway| meta::uid(gateway) == uid);
    let unused = cluster.services.iter().filter(|(uid, _)| !is_served(uid)).map(|(_, (service, _))| service);
    writes.extend(
        unused.map(|service| Write::delete(ObjectRef::of(&**service), DeleteOptions::uid(object::uid(&**service)))),
    );
    (addresses, writes)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exposure {
    /// On the node addresses.
    Shared,
    /// On its Service's cluster IP and node ports.
    Dedicated,
}

impl Exposure {
    fn service_type(self) -> &'static str {
        match self {
            Exposure::Shared => "ClusterIP",
            Exposure::Dedicated => "NodePort",
        }
    }
}

/// Returns the desired Service fields, keeping already allocated node ports.
fn desired_service(gateway: &Value, ports: &BTreeSet<u16>, exposure: Exposure, existing: &[ServicePort]) -> Value {
    let port = |port: &u16| {
        let previous_node_port =
            existing.iter().find(|existing| existing.port == i32::from(*port)).and_then(|existing| existing.node_port);
        let node_port = previous_node_port.filter(|_| exposure == Exposure::Dedicated);
        json!({"name": format!("port-{port}"), "port": port, "protocol": "TCP", "nodePort": node_port})
    };
    let infrastructure = &gateway["spec"]["infrastructure"];
    let mut labels: BTreeMap<&str, &str> = entries(infrastructure, "labels").collect();
    labels.extend(Some((GATEWAY_NAME_LABEL, meta::name(gateway))).filter(|(_, name)| name.len() <= MAX_LABEL_LEN));
    let annotations: BTreeMap<&str, &str> = entries(infrastructure, "annotations").collect();
    let external_traffic_policy = (exposure == Exposure::Dedicated).then_some("Local");
    let ports: Vec<Value> = ports.iter().map(port).collect();
    json!({
        "metadata": {"labels": labels, "annotations": annotations},
        "spec": {"type": exposure.service_type(), "externalTrafficPolicy": external_traffic_policy, "ports": ports},
    })
}

fn new_service(gateway: &Value, ports: &BTreeSet<u16>, exposure: Exposure) -> Value {
    let mut service = desired_service(gateway, ports, exposure, &[]);
    let uid = meta::uid(gateway);
    meta::set_name(&mut service, &format!("gateway-{}", uid.split('-').next().unwrap_or_default()));
    meta::set_namespace(&mut service, meta::namespace(gateway));
    let owner = json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "name": meta::name(gateway), "uid": uid,
        "controller": true, "blockOwnerDeletion": true});
    meta::set(&mut service, "ownerReferences", vec![owner]);
    // Each node routes to its own proxy, which preserves the client address.
    service["spec"]["internalTrafficPolicy"] = "Local".into();
    service["spec"]["ipFamilyPolicy"] = "PreferDualStack".into();
    service
}

fn update_service(service: &Service, gateway: &Value, ports: &BTreeSet<u16>, exposure: Exposure) -> Option<Write> {
    let existing = service.spec.as_ref().and_then(|spec| spec.ports.as_deref()).unwrap_or_default();
    let mut desired = desired_service(gateway, ports, exposure, existing);
    let service_type = service.spec.as_ref().and_then(|spec| spec.type_.as_deref());
    let has_ports = existing.iter().map(|port| port.port).eq(ports.iter().map(|port| i32::from(*port)));
    let contains_all = |metadata: &Value, field: &str, existing: Option<&BTreeMap<String, String>>| {
        entries(metadata, field).all(|(key, value)| {
            existing.and_then(|existing| existing.get(key)).is_some_and(|existing| existing == value)
        })
    };
    let (metadata, current_meta) = (&desired["metadata"], &service.metadata);
    let has_metadata = contains_all(metadata, "labels", current_meta.labels.as_ref())
        && contains_all(metadata, "annotations", current_meta.annotations.as_ref());
    if service_type == Some(exposure.service_type()) && has_ports && has_metadata {
        return None;
    }
    meta::set(&mut desired, "resourceVersion", current_meta.resource_version.clone());
    Some(Write::merge(ObjectRef::of(service), Subresource::Main, desired))
}

/// Reconciles the slices that point a Gateway's Service at the node proxies.
fn sync_node_slices(service: &Service, slices: &[Arc<EndpointSlice>], nodes: &[Arc<Node>]) -> Vec<Write> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    // A dedicated Gateway's endpoints use its node port; a shared one's use the listener port.
    let port = |served: &ServicePort| {
        (served.name.clone().unwrap_or_default(), served.node_port.or(Some(served.port)), "TCP".to_owned(), None)
    };
    let mut ports: Vec<_> = ports.map(port).collect();
    ports.sort();
    let labels = [(SERVICE_NAME_LABEL, object::name(service)), (MANAGED_BY, MANAGER)];
    let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let owner = object::controller_reference(service);
    let mut writes = Vec::new();
    for family in endpoints::families(service) {
        let endpoint = |node: &Arc<Node>| {
            let ips = node.status.as_ref()?.addresses.iter().flatten().filter(|address| address.type_ == "InternalIP");
            let ip = ips.map(|address| &address.address).find(|ip| endpoints::family_of(ip) == family)?;
            let uid = node.metadata.uid.clone();
            let target = ObjectReference {
                kind: Some("Node".to_owned()),
                name: node.metadata.name.clone(),
                uid: uid.clone(),
                ..ObjectReference::default()
            };
            let endpoint = Endpoint {
                addresses: vec![ip.clone()],
                conditions: Some(EndpointConditions { ready: Some(true), ..EndpointConditions::default() }),
                node_name: node.metadata.name.clone(),
                target_ref: Some(target),
                ..Endpoint::default()
            };
            Some((uid.unwrap_or_default(), endpoint))
        };
        let desired = DesiredEndpoints::from([(ports.clone(), nodes.iter().filter_map(endpoint).collect())]);
        let existing = slices.iter().filter(|slice| slice.address_type == family.name()).collect();
        let reconciler = SliceReconciler { owner_meta: &service.metadata, owner: &owner, family, labels: &labels };
        writes.extend(reconciler.plan(desired, existing));
    }
    writes
}
