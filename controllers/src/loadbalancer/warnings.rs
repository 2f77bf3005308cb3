//! Warnings for a Service that nodes serve only in part because of other objects. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use client::object;
use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::EndpointSlice,
};
use shared::{
    port_grant::{Grant, Port},
    views::{self, endpoint_slice::EndpointState},
};

use super::{node_ips, node_ports};
use crate::framework::plan::EventNote;

/// Returns a warning if another namespace holds one of the Service's node ports at the address of a node.
pub fn taken_node_port(service: &Service, services: &[Arc<Service>], nodes: &[Arc<Node>]) -> Option<EventNote> {
    let node_ports: BTreeSet<Port> = node_ports(service).collect();
    let is_at_a_node = |grant: &Grant| {
        grant.at_nodes || nodes.iter().flat_map(|node| node_ips(node)).any(|ip| grant.external_ips.contains(&ip))
    };
    let others = services.iter().filter(|other| object::namespace(&***other) != object::namespace(service));
    let port = others.filter_map(|other| Grant::of(other)).find_map(|grant| {
        let port = *grant.ports.intersection(&node_ports).next()?;
        is_at_a_node(&grant).then_some(port)
    })?;
    let message = format!(
        "The node port {port} is in use by a Service of another namespace, which gets its traffic. Choose another port"
    );
    Some(EventNote::warning("NodePortConflict", message))
}

pub fn has_session_affinity(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.session_affinity.as_deref()) == Some("ClientIP")
}

/// Returns a warning if the Service has more ready endpoints in an IP family than the nodes' rules may hold.
pub fn unused_endpoints(service: &Service, slices: &[Arc<EndpointSlice>]) -> Option<EventNote> {
    let mut ready_by_family: BTreeMap<&str, usize> = BTreeMap::new();
    for slice in slices {
        let states = slice.endpoints.iter().flatten().map(|endpoint| EndpointState::of(endpoint.conditions.as_ref()));
        *ready_by_family.entry(&slice.address_type).or_default() +=
            states.filter(|state| *state == EndpointState::Ready).count();
    }
    let limit = views::service::Service::from(service.clone()).max_endpoints();
    let message = format!(
        "Nodes use only the first {limit} endpoints: the Service has too many combinations of addresses, ports and \
         endpoints. Split it into several Services"
    );
    ready_by_family.values().any(|ready| *ready > limit).then(|| EventNote::warning("TooManyRules", message))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn warns_if_session_affinity_leaves_endpoints_unused() {
        let ports: Value = (10_000..=11_000).map(|port| json!({"port": port})).collect();
        let service = json!({"spec": {"clusterIP": "10.96.0.2", "sessionAffinity": "ClientIP", "ports": ports}});
        let service: Service = from_value(service).expect("a Service");
        for (count, expected) in [(16, false), (17, true)] {
            let endpoints: Value = (0..count).map(|n| json!({"addresses": [format!("10.244.0.{n}")]})).collect();
            let slice = from_value(json!({"addressType": "IPv4", "endpoints": endpoints})).expect("a slice");
            assert_eq!(unused_endpoints(&service, &[slice]).is_some(), expected, "{count}");
        }
    }
}
