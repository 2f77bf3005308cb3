//! Nodes and their Leases.

use std::{collections::BTreeSet, net::IpAddr};

use api::{net::cidr::Cidr, scheduling::node_affinity};
use k8s_openapi::api::core::v1::{self as core_v1, NodeAddress, Taint};
use serde::Deserialize;
use shared::{agent_ports, port_grant::Port};

use super::{Conditions, Labels, Object, Time};

/// The addresses of the machine's interfaces, as `IP/PREFIX,...`. `netdata` sets it, once the node is upgraded.
/// See `api::release_0_3_0`.
const ADDRESSES_ANNOTATION: &str = "minik8s.io/addresses";

pub type Node = Object<NodeSpec, NodeStatus>;
pub type Lease = Object<LeaseSpec>;

impl Node {
    /// The addresses from which the node and its ingress connect to pods, on the built-in pod network.
    pub fn pod_gateways(&self) -> impl Iterator<Item = IpAddr> {
        self.spec.pod_cidrs.iter().filter_map(|cidr| cidr.parse::<Cidr>().ok()?.nth(1))
    }

    /// The addresses of the machine's interfaces, as far as the node reports them. An external IP may be a router's.
    pub fn interface_ips(&self) -> impl Iterator<Item = IpAddr> {
        let entries = self.metadata.annotations.get(ADDRESSES_ANNOTATION).into_iter().flat_map(|all| all.split(','));
        let published = entries.filter_map(|entry| entry.split_once('/')?.0.parse().ok());
        let internal = self.status.addresses.iter().filter(|address| address.type_ == "InternalIP");
        internal.filter_map(|address| address.address.parse().ok()).chain(published)
    }

    /// Whether the node reports all of its addresses, and the ports of its machine's programs.
    pub fn reports_machine(&self) -> bool {
        self.metadata.annotations.contains_key(ADDRESSES_ANNOTATION)
    }

    /// The addresses at which the node serves node ports and host ports.
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> {
        let in_status = self.status.addresses.iter().filter_map(|address| address.address.parse().ok());
        in_status.chain(self.interface_ips()).chain(self.pod_gateways())
    }

    pub fn program_ports(&self) -> BTreeSet<Port> {
        agent_ports::program_ports(&core_v1::Node { metadata: self.metadata.to_typed(), ..Default::default() })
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
    addresses: Vec<NodeAddress>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LeaseSpec {
    pub renew_time: Time,
    pub lease_duration_seconds: i64,
}
