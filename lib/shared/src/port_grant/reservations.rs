//! The record of the ports that a new `hostPort` must not take from Ingresses, Gateways and Services. The load balancer
//! controller writes it, and the scheduler and the nodes enforce it. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use client::object;
use k8s_openapi::api::core::v1::Namespace;

use super::{ALLOW_SHARED_PORTS_ANNOTATION, Port, SYSTEM_NAMESPACE};

/// On `kube-system`: [`Reservations`] as JSON.
pub const ANNOTATION: &str = "minik8s.io/reserved-host-ports";

/// On `kube-system`: the record exempts the pods that ran while only the scheduler enforced it.
pub const ADOPTED_ANNOTATION: &str = "minik8s.io/host-ports-adopted";

/// The value of the PriorityClass `system-cluster-critical`.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// Maps each reserved port, by its [`key`], to the namespaces whose pods may still use it. A pod cannot be the holder,
/// because its replacement needs the port too.
pub type Reservations = BTreeMap<String, BTreeSet<String>>;

pub fn recorded(system_namespace: &Namespace) -> Reservations {
    let record = object::annotation(system_namespace, ANNOTATION);
    record.and_then(|record| serde_json::from_str(record).ok()).unwrap_or_default()
}

/// Names a port at one address, or at those of all nodes. The text is a stored format.
pub fn key(port: Port, ip: Option<IpAddr>) -> String {
    match ip {
        Some(ip) => format!("{port} at {ip}"),
        None => port.to_string(),
    }
}

/// No tenant may keep the cluster's own pods from running. The priority alone is open to every namespace.
pub fn is_exempt_pod(namespace: &str, priority: i32) -> bool {
    namespace == SYSTEM_NAMESPACE && priority >= CRITICAL_PRIORITY
}

/// Returns why a pod of `namespace` may not have a host port.
pub fn refusal(reserved: &Reservations, namespace: &str, port: Port, host_ip: Option<IpAddr>) -> Option<String> {
    if host_ip.is_some_and(|ip| ip.is_loopback()) {
        return None;
    }
    let mut exemptions = [None, host_ip].into_iter().filter_map(|ip| reserved.get(&key(port, ip)));
    let is_refused = exemptions.any(|namespaces| !namespaces.contains(namespace));
    is_refused.then(|| in_use_message(port, "an Ingress, Gateway or Service"))
}

pub fn in_use_message(port: Port, user: &str) -> String {
    format!(
        "{port} is in use by {user}; to take it, an administrator can annotate this pod's namespace with \
         {ALLOW_SHARED_PORTS_ANNOTATION}=true"
    )
}
