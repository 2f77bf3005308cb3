//! The ports that Ingresses, Gateways and pods use at the node addresses. Pure.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use client::object;
use k8s_openapi::api::{
    discovery::v1::EndpointSlice,
    networking::v1::{Ingress, IngressClass},
};
use shared::{
    ingress::is_served,
    network_policy::MANAGED_BY,
    port_grant::Port,
    views::{endpoint_slice::GATEWAY_MANAGER, pod::Pod},
};

use crate::ingress::INGRESS_PORTS;

pub struct Listeners<'a> {
    pub ingresses: &'a [Arc<Ingress>],
    pub classes: &'a [Arc<IngressClass>],
    pub slices: &'a [Arc<EndpointSlice>],
    pub pods: &'a [Arc<Pod>],
}

impl Listeners<'_> {
    /// Returns the ports that a Service of `namespace` must not take, each with a description of its user. A Gateway
    /// counts in any namespace, because it may serve the routes of others.
    pub fn ports_closed_to(&self, namespace: &str) -> BTreeMap<Port, &'static str> {
        let mut ports = BTreeMap::new();
        let pods = self.pods.iter().filter(|pod| object::namespace(&***pod) != namespace);
        ports.extend(pods.flat_map(|pod| host_ports(pod)).map(|port| (port, "a pod of another namespace")));
        let gateway_slices = self.slices.iter().filter(|slice| is_of_gateway(slice));
        let gateway_ports = gateway_slices.flat_map(|slice| slice.ports.iter().flatten());
        ports.extend(gateway_ports.filter_map(|port| Port::new(None, port.port?)).map(|port| (port, "a Gateway")));
        let mut ingresses = self.ingresses.iter().filter(|ingress| object::namespace(&***ingress) != namespace);
        if ingresses.any(|ingress| is_served(ingress, self.classes)) {
            let ingress_ports = INGRESS_PORTS.into_iter().filter_map(|port| Port::new(None, port));
            ports.extend(ingress_ports.map(|port| (port, "the Ingresses of another namespace")));
        }
        ports
    }
}

/// Returns whether a slice lists a Gateway's ports on the nodes. The owner reference of a Service would prove nothing,
/// because its editors can set it.
pub fn is_of_gateway(slice: &EndpointSlice) -> bool {
    object::label(slice, MANAGED_BY) == Some(GATEWAY_MANAGER)
}

/// Returns a pod's host ports at the node addresses. On the host network, they default to its container ports.
pub fn host_ports(pod: &Pod) -> impl Iterator<Item = Port> {
    let spec = pod.spec.iter().filter(|_| !pod.is_terminal());
    let containers = spec.flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let is_loopback = |ip: &str| ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    let ports = ports.filter(move |port| !port.host_ip.as_deref().is_some_and(is_loopback));
    ports.filter_map(|port| Port::new(port.protocol.as_deref(), port.host_port?))
}
