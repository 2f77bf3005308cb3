//! Nodes and their Leases.

use std::net::IpAddr;

use api::{net::cidr::Cidr, scheduling::node_affinity};
use k8s_openapi::api::core::v1::Taint;
use serde::Deserialize;

use super::{Conditions, Labels, Object, Time};

pub type Node = Object<NodeSpec, NodeStatus>;
pub type Lease = Object<LeaseSpec>;

impl Node {
    /// The addresses from which the node and its ingress connect to pods, on the built-in pod network.
    pub fn pod_gateways(&self) -> impl Iterator<Item = IpAddr> {
        self.spec.pod_cidrs.iter().filter_map(|cidr| cidr.parse::<Cidr>().ok()?.nth(1))
    }

    pub fn for_affinity(&self) -> node_affinity::Node<'_> {
        node_affinity::Node { name: &self.metadata.name, labels: &self.metadata.labels }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeSpec {
    pub unschedulable: bool,
    pub taints: Vec<Taint>,
    #[serde(rename = "podCIDRs")]
    pod_cidrs: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeStatus {
    pub conditions: Conditions,
    pub allocatable: Labels,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LeaseSpec {
    pub renew_time: Time,
    pub lease_duration_seconds: i64,
}
