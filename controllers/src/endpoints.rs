//! Builds `Endpoints` and `EndpointSlice`s from the pods that a Service selects. Pure, except for `controller`.
//!
//! - [`subsets`]: one `Endpoints` object per Service
//! - [`slices`]: EndpointSlices, with minimal changes
//! - [`mirror`]: EndpointSlices mirrored from user-managed `Endpoints`
//!
//! The endpoints of selectorless and `ExternalName` Services are not derived from pods.

pub(crate) mod controller;
pub mod mirror;
pub mod slices;
pub mod subsets;

use api::{
    meta::selector::{Labels, Selector},
    net::ip_family::Family,
    pod::is_sidecar,
};
use client::object;
use k8s_openapi::{
    api::core::v1::{ObjectReference, Service, ServicePort},
    apimachinery::pkg::util::intstr::IntOrString,
};
use shared::views::{endpoint_slice::HEADLESS, pod::Pod};

/// Returns the Service's pod selector, if it is backed by pods.
pub fn selector(service: &Service) -> Option<Selector> {
    let spec = service.spec.as_ref()?;
    let selector = spec.selector.as_ref().filter(|s| !s.is_empty())?;
    (spec.type_.as_deref() != Some("ExternalName")).then(|| Selector::from_map(selector))
}

fn is_headless(service: &Service) -> bool {
    service.spec.as_ref().and_then(|s| s.cluster_ip.as_deref()) == Some("None")
}

fn publishes_unready(service: &Service) -> bool {
    service.spec.as_ref().and_then(|s| s.publish_not_ready_addresses).unwrap_or(false)
}

fn service_ports(service: &Service) -> &[ServicePort] {
    service.spec.as_ref().and_then(|s| s.ports.as_deref()).unwrap_or_default()
}

/// Returns the Service's labels plus `extra`, with the headless label only if the Service is headless.
fn labels(service: &Service, extra: &[(&str, &str)]) -> Labels {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS);
    if is_headless(service) {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    labels.extend(extra.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())));
    labels
}

/// Returns the pod's IP address of one family.
pub fn address(pod: &Pod, family: Family) -> Option<&str> {
    let status = pod.status.as_ref()?;
    let listed = status.pod_ips.iter().flatten().map(|ip| ip.ip.as_str());
    listed.chain(status.pod_ip.as_deref()).find(|ip| !ip.is_empty() && family_of(ip) == family)
}

/// Returns an address in the only spelling that EndpointSlices accept. Pods and Endpoints allow others.
pub fn canonical(address: &str) -> String {
    address.parse::<std::net::IpAddr>().map_or_else(|_| address.to_owned(), |ip| ip.to_string())
}

pub fn family_of(address: &str) -> Family {
    if address.contains(':') { Family::V6 } else { Family::V4 }
}

/// Returns the Service's `ipFamilies`, or the family of its cluster IP if unset.
pub fn families(service: &Service) -> Vec<Family> {
    let spec = service.spec.as_ref();
    let named = spec.and_then(|s| s.ip_families.as_ref()).into_iter().flatten();
    let named: Vec<Family> = named.filter_map(|name| Family::parse(name)).collect();
    if !named.is_empty() {
        return named;
    }
    let address = spec.and_then(|s| s.cluster_ip.as_deref()).unwrap_or_default();
    vec![family_of(address)]
}

/// Resolves a target port on a pod. Returns `None` if the pod lacks the named port.
fn target_port(port: &ServicePort, pod: &Pod) -> Option<i32> {
    match &port.target_port {
        None => Some(port.port),
        Some(IntOrString::Int(0)) => Some(port.port),
        Some(IntOrString::Int(number)) => Some(*number),
        Some(IntOrString::String(name)) => named_port(pod, name, port.protocol.as_deref().unwrap_or("TCP")),
    }
}

/// Looks up a container port by name and protocol.
pub fn named_port(pod: &Pod, name: &str, protocol: &str) -> Option<i32> {
    let spec = pod.spec.as_ref()?;
    // A sidecar container may own the port.
    let sidecars = spec.init_containers.iter().flatten().filter(|init| is_sidecar(init.restart_policy.as_deref()));
    let ports = spec.containers.iter().chain(sidecars).flat_map(|c| c.ports.iter().flatten());
    let mut named = ports.filter(|p| p.name.as_deref() == Some(name));
    named.find(|p| p.protocol.as_deref().unwrap_or("TCP") == protocol).map(|p| p.container_port)
}

/// Returns the pod's hostname if its subdomain is this Service.
fn hostname(pod: &Pod, service: &Service) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let is_subdomain = spec.subdomain.as_deref() == Some(object::name(service))
        && object::namespace(pod) == object::namespace(service);
    spec.hostname.clone().filter(|h| is_subdomain && !h.is_empty())
}

pub fn target_ref(pod: &Pod) -> ObjectReference {
    ObjectReference {
        kind: Some("Pod".to_owned()),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}

/// Returns whether a pod update can affect endpoints.
pub fn affects_endpoints(old: &Pod, new: &Pod) -> bool {
    let ips = |p: &Pod| p.status.as_ref().map(|s| (s.pod_ip.clone(), s.pod_ips.clone()));
    let state = |p: &Pod| {
        (crate::framework::pod_util::is_ready(p), crate::framework::pod_util::is_finished(p), object::is_deleting(p))
    };
    state(old) != state(new)
        || ips(old) != ips(new)
        || old.metadata.labels != new.metadata.labels
        || crate::framework::pod_util::node(old) != crate::framework::pod_util::node(new)
        || old.metadata.uid != new.metadata.uid
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ContainerPort;
    use shared::views::pod::Container;

    use super::*;
    use crate::testing::running;

    #[test]
    fn target_ports() {
        let mut pod = running("a", "n", None);
        let port = |name: &str, number: i32, protocol: &str| ContainerPort {
            name: Some(name.into()),
            container_port: number,
            protocol: Some(protocol.into()),
            ..ContainerPort::default()
        };
        pod.spec.as_mut().expect("a spec").containers = [Container {
            ports: Some(vec![port("dns", 5353, "UDP"), port("dns", 5354, "TCP")]),
            ..Container::default()
        }]
        .into();
        let cases = [
            (None, "TCP", Some(80)),
            (Some(IntOrString::Int(8080)), "TCP", Some(8080)),
            (Some(IntOrString::String("dns".into())), "UDP", Some(5353)),
            (Some(IntOrString::String("dns".into())), "TCP", Some(5354)),
            (Some(IntOrString::String("none".into())), "TCP", None),
        ];
        for (target, protocol, expected) in cases {
            let port = ServicePort {
                port: 80,
                protocol: Some(protocol.into()),
                target_port: target.clone(),
                ..ServicePort::default()
            };
            assert_eq!(target_port(&port, &pod), expected, "{target:?} {protocol}");
        }
    }
}
