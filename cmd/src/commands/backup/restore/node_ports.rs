//! Finds the node ports that a restored Service cannot keep.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use anyhow::Result;
use api::{
    json::{items, non_empty_str},
    meta,
};
use controllers::loadbalancer::{Servers, host_addresses};
use k8s_openapi::api::{core::v1::Node, discovery::v1::EndpointSlice};
use kinds::built_in::core::service::port_grant::{Grant, Port};
use serde_json::Value;

use crate::{
    commands::backup::manifest::reference,
    migration::{clean, cluster::Cluster},
};

/// The cluster's Services, and what decides whether their grants are at a node's address.
pub struct PortUsers {
    services: Vec<Value>,
    host_addresses: BTreeSet<IpAddr>,
}

impl PortUsers {
    pub async fn read(cluster: &Cluster) -> Result<PortUsers> {
        let services = cluster.list(cluster.resource(&reference("Service", "", ""))?, "").await?;
        let mut nodes: Vec<Arc<Node>> = Vec::new();
        for node in cluster.list(cluster.resource(&reference("Node", "", ""))?, "").await? {
            nodes.push(Arc::new(serde_json::from_value(node)?));
        }
        let mut slice = reference("EndpointSlice", "default", "kubernetes");
        slice["apiVersion"] = "discovery.k8s.io/v1".into();
        let slice: Option<EndpointSlice> = cluster.get(&slice).await?.map(serde_json::from_value).transpose()?;
        Ok(PortUsers { services, host_addresses: host_addresses(&Servers::of(slice.as_ref()), &nodes) })
    }

    /// Returns whether a node port of `service` is allocated, or granted to another namespace for its protocol.
    pub fn is_taken(&self, service: &Value, number: u64) -> bool {
        let spec = &service["spec"];
        let listed = items(spec, "ports").iter().filter(|port| port["nodePort"] == number);
        let mut protocols: Vec<&str> = listed.map(|port| non_empty_str(port, "protocol").unwrap_or("TCP")).collect();
        if spec["healthCheckNodePort"] == number {
            protocols.push("TCP");
        }
        let is_wanted = |port: &Port| u64::from(port.number) == number && protocols.contains(&port.protocol.as_str());
        let is_granted = |other: &Value| {
            let grant = Grant::from_status(&other["status"]);
            let is_at_node = grant.at_nodes || !grant.external_ips.is_disjoint(&self.host_addresses);
            is_at_node && grant.ports.iter().any(is_wanted)
        };
        self.services.iter().any(|other| {
            clean::node_ports(other).any(|allocated| allocated == number)
                || meta::namespace(other) != meta::namespace(service) && is_granted(other)
        })
    }
}

#[cfg(test)]
mod tests {
    use kinds::built_in::core::service::port_grant::CONDITION;
    use serde_json::json;

    use super::*;

    #[test]
    fn node_port_that_another_namespace_is_granted_is_taken() {
        let spec = json!({"ports": [{"nodePort": 30080}], "healthCheckNodePort": 30081});
        let saved = json!({"metadata": {"namespace": "own"}, "spec": spec});
        for (namespace, message, number, expected) in [
            ("other", "TCP/30080 at nodes", 30080, true),
            ("other", "TCP/30081 at nodes", 30081, true),
            ("other", "TCP/30080 at 192.0.2.1", 30080, true),
            ("other", "TCP/30080 at 198.51.100.1", 30080, false),
            ("other", "TCP/30081,UDP/30080 at nodes", 30080, false),
            ("own", "TCP/30080 at nodes", 30080, false),
        ] {
            let status = json!({"conditions": [{"type": CONDITION, "message": message}]});
            let services = vec![json!({"metadata": {"namespace": namespace}, "status": status})];
            let users = PortUsers { services, host_addresses: BTreeSet::from([IpAddr::from([192, 0, 2, 1])]) };
            assert_eq!(users.is_taken(&saved, number), expected, "{namespace}: {message}");
        }
        let users = PortUsers { services: vec![saved.clone()], host_addresses: BTreeSet::new() };
        assert!(users.is_taken(&saved, 30080), "it is allocated");
    }
}
