//! Indexes Services by the ports and addresses that they may hold, so that a review reads only possible rivals.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use client::{Cache, CheckedCache, Key};
use k8s_openapi::api::core::v1::Service;
use shared::{
    load_balancer::{ingress_ips, is_managed},
    port_grant::{Grant, Port},
};

use super::{grants::external_ips, node_ports, ports};

const BY_HOLDING: &str = "holding";

pub fn add_to(cache: &CheckedCache<Service>) {
    cache.add_index(BY_HOLDING, held_terms);
}

/// Returns at least the Services that hold one of a Service's ports, or have one of its `externalIPs` as their load
/// balancer address.
pub fn rivals(cache: &Cache<Service>, service: &Service) -> Vec<Arc<Service>> {
    find(cache, requested_terms(service))
}

/// Returns at least the Services whose grant has one of a Service's node ports.
pub fn node_port_rivals(cache: &Cache<Service>, service: &Service) -> Vec<Arc<Service>> {
    find(cache, node_ports(service).map(|port| port.to_string()).collect())
}

/// Sorted, so that the same conflict is reported each time.
fn find(cache: &Cache<Service>, terms: Vec<String>) -> Vec<Arc<Service>> {
    let found = terms.into_iter().flat_map(|term| cache.by_index(BY_HOLDING, &term));
    let by_key: BTreeMap<Key, Arc<Service>> = found.map(|service| (Key::of(&*service), service)).collect();
    by_key.into_values().collect()
}

fn held_terms(service: &Service) -> Vec<String> {
    let addresses: BTreeSet<String> = ingress_ips(service).map(|ip| ip.to_string()).collect();
    let mut held: BTreeSet<Port> = node_ports(service).collect();
    held.extend(Grant::of(service).into_iter().flat_map(|grant| grant.ports));
    // Such a Service may hold its ports without a grant.
    if is_managed(service) || !addresses.is_empty() || !external_ips(service).is_empty() {
        held.extend(ports(service));
    }
    held.iter().map(Port::to_string).chain(addresses).collect()
}

fn requested_terms(service: &Service) -> Vec<String> {
    let addresses = external_ips(service).into_iter().map(|ip| ip.to_string());
    ports(service).map(|port| port.to_string()).chain(addresses).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn rivals_share_a_port_or_an_address() {
        let service = |spec: Value, status: Value| -> Service {
            from_value(json!({"spec": spec, "status": status})).expect("a Service")
        };
        let requested = json!({"externalIPs": ["192.0.2.1"], "ports": [{"port": 30080}]});
        let requested = requested_terms(&service(requested, json!({})));
        let at_address = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
        for (spec, status, expected) in [
            (json!({"type": "ClusterIP", "ports": [{"port": 30080}]}), json!({}), false),
            (json!({"type": "LoadBalancer", "ports": [{"port": 81}]}), json!({}), false),
            (json!({"type": "LoadBalancer", "ports": [{"port": 81}]}), at_address, true),
            (json!({"type": "LoadBalancer", "ports": [{"port": 30080}]}), json!({}), true),
            (json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]}), json!({}), true),
            (json!({"externalIPs": ["192.0.2.2"], "ports": [{"port": 30080}]}), json!({}), true),
        ] {
            let held = held_terms(&service(spec.clone(), status));
            assert_eq!(held.iter().any(|term| requested.contains(term)), expected, "{spec}");
        }
    }
}
