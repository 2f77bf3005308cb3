//! The record of the ports that a new `hostPort` must not take from Ingresses, Gateways and Services. The load balancer
//! controller writes it, and the scheduler enforces it. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use client::object;
use k8s_openapi::api::core::v1::Namespace;

use super::Port;

/// On `kube-system`: [`Reservations`] as JSON.
pub const ANNOTATION: &str = "minik8s.io/reserved-host-ports";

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
