//! The ports that Ingresses, Gateways and pods use at the node addresses. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use client::object;
use ingress_config::{class_name, is_served};
use k8s_openapi::api::{
    core::v1::{ContainerPort, PodTemplateSpec, Service},
    discovery::v1::EndpointSlice,
    networking::v1::{Ingress, IngressClass},
};
use shared::{
    network_policy::MANAGED_BY,
    port_grant::Port,
    views::{endpoint_slice::GATEWAY_MANAGER, pod::Pod},
};

use crate::ingress::INGRESS_PORTS;

/// Describes the built-in ingress as the user of a port.
pub const INGRESSES: &str = "Ingresses";

/// For the templates of one namespace, which need no pod and so no quota.
const MAX_TEMPLATE_PORTS: usize = 128;

/// The host ports of each namespace, in its pods and its pod templates. A workload may have no pod just now, as a
/// CronJob or during a drain.
#[derive(Default)]
pub struct HostPortUsers(BTreeMap<String, BTreeSet<Port>>);

impl HostPortUsers {
    pub fn of_pods(pods: &[Arc<Pod>]) -> HostPortUsers {
        let mut users = HostPortUsers::default();
        for pod in pods {
            for port in host_ports(pod) {
                users.0.entry(object::namespace(&**pod).to_owned()).or_default().insert(port);
            }
        }
        users
    }

    pub fn add(&mut self, namespace: &str, template: Option<&PodTemplateSpec>) {
        let Some(spec) = template.and_then(|template| template.spec.as_ref()) else { return };
        let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        // Only in a pod do the host ports default to the container ports.
        let of_template = |port: &ContainerPort| match spec.host_network {
            Some(true) => Port::new(port.protocol.as_deref(), port.container_port),
            _ => host_port(port),
        };
        for port in containers.flat_map(|container| container.ports.iter().flatten()).filter_map(of_template) {
            let ports = self.0.entry(namespace.to_owned()).or_default();
            if ports.len() < MAX_TEMPLATE_PORTS {
                ports.insert(port);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn namespaces(&self, port: Port) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(_, ports)| ports.contains(&port)).map(|(namespace, _)| namespace.as_str())
    }
}

pub struct Listeners<'a> {
    pub ingresses: &'a [Arc<Ingress>],
    pub classes: &'a [Arc<IngressClass>],
    pub slices: &'a [Arc<EndpointSlice>],
    pub pods: &'a [Arc<Pod>],
}

impl Listeners<'_> {
    /// Returns the ports that a Service must not take, each with a description of its user. The pods that it selects
    /// do not count, because they keep getting the traffic.
    pub fn ports_closed_to(&self, service: &Service) -> BTreeMap<Port, &'static str> {
        let mut ports = BTreeMap::new();
        for pod in self.pods.iter().filter(|pod| !selects(service, pod)) {
            let is_foreign = object::namespace(&**pod) != object::namespace(service);
            let user = if is_foreign { "a pod of another namespace" } else { "a pod's hostPort" };
            ports.extend(host_ports(pod).map(|port| (port, user)));
        }
        ports.extend(self.gateway_ports().map(|port| (port, "a Gateway")));
        ports.extend(self.ingress_ports().map(|port| (port, INGRESSES)));
        ports
    }

    pub fn ingress_ports(&self) -> impl Iterator<Item = Port> {
        let is_in_use = self.ingresses.iter().any(|ingress| is_served(ingress, self.classes));
        let usual = INGRESS_PORTS.into_iter().filter(move |_| is_in_use).filter_map(|port| Port::new(None, port));
        usual.chain(class_ports(self.classes))
    }

    pub fn gateway_ports(&self) -> impl Iterator<Item = Port> {
        let ports = self.slices.iter().filter(|slice| is_of_gateway(slice)).flat_map(|it| it.ports.iter().flatten());
        ports.filter_map(|port| Port::new(port.protocol.as_deref(), port.port?))
    }
}

/// Whether one of `current` has had the class of an Ingress since before that was last written.
pub fn is_preceded(ingress: &Ingress, current: &[Arc<Ingress>]) -> bool {
    let revision = |it: &Ingress| it.metadata.resource_version.as_deref().and_then(|text| text.parse::<u64>().ok());
    let (class, written) = (class_name(ingress), revision(ingress));
    current.iter().any(|other| class_name(other) == class && revision(other).is_some_and(|it| Some(it) < written))
}

/// Returns the ports that IngressClasses have besides 80 and 443.
pub fn class_ports(classes: &[Arc<IngressClass>]) -> impl Iterator<Item = Port> + use<> {
    ingress_config::classes::Classes::new(classes).own_ports().into_iter().map(Port::tcp)
}

fn selects(service: &Service, pod: &Pod) -> bool {
    let Some(selector) = super::selector(service) else { return false };
    object::namespace(pod) == object::namespace(service)
        && selector.iter().all(|(key, value)| object::label(pod, key) == Some(value.as_str()))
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
    containers.flat_map(|container| container.ports.iter().flatten()).filter_map(host_port)
}

/// Returns the host port of a container port, unless it is at a loopback address.
fn host_port(port: &ContainerPort) -> Option<Port> {
    let is_loopback = |ip: &str| ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    if port.host_ip.as_deref().is_some_and(is_loopback) {
        return None;
    }
    Port::new(port.protocol.as_deref(), port.host_port?)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_the_first_ingress_of_a_class_is_not_preceded() {
        let ingresses = [("9", "a"), ("10", "a"), ("11", "b"), ("12", "b")].map(|(version, class)| {
            let ingress = json!({"metadata": {"resourceVersion": version}, "spec": {"ingressClassName": class}});
            from_value::<Arc<Ingress>>(ingress).unwrap()
        });
        assert_eq!(ingresses.each_ref().map(|it| is_preceded(it, &ingresses)), [false, true, false, true]);
    }
}
