//! A node as the scheduler sees it. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    scheduling::{declared_features, host_port::HostPort, node_affinity},
    well_known::{NOT_READY_TAINT, ZONE_LABEL},
};
use client::object;
use k8s_openapi::api::core::v1::{Node, NodeStatus, Taint};
use shared::{
    agent_ports::program_ports,
    port_grant::Port,
    resources::{self, Resources},
    views::pod::Compute,
};

/// The node properties that scheduling depends on. Equal values lead to equal decisions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeFacts {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub taints: Vec<Taint>,
    pub unschedulable: bool,
    pub allocatable: Resources,
    pub allocatable_pods: i64,
    pub features: Vec<String>,
    /// The ports on which programs of its machine listen.
    pub program_ports: BTreeSet<Port>,
}

impl NodeFacts {
    pub fn zone(&self) -> Option<&str> {
        self.labels.get(ZONE_LABEL).map(String::as_str)
    }

    pub fn as_affinity_node(&self) -> node_affinity::Node<'_> {
        node_affinity::Node { name: &self.name, labels: &self.labels }
    }

    /// Like `new`, but treats a node that has not reported a `Ready` condition yet as tainted not-ready.
    pub fn observed(node: &Node) -> NodeFacts {
        let mut facts = NodeFacts::new(node);
        let conditions = node.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
        if !conditions.iter().any(|c| c.type_ == "Ready") {
            facts.taints.push(Taint {
                key: NOT_READY_TAINT.to_owned(),
                effect: "NoSchedule".to_owned(),
                ..Taint::default()
            });
        }
        facts
    }

    pub fn new(node: &Node) -> NodeFacts {
        let spec = node.spec.as_ref();
        let allocatable = node.status.as_ref().and_then(|s| s.allocatable.as_ref());
        let pods = allocatable.and_then(|a| a.get("pods")).map(|q| resources::parse(q).units());
        NodeFacts {
            name: object::name(node).to_owned(),
            labels: node.metadata.labels.clone().unwrap_or_default(),
            taints: spec.and_then(|s| s.taints.clone()).unwrap_or_default(),
            unschedulable: spec.and_then(|s| s.unschedulable).unwrap_or(false),
            allocatable: Resources::parse(allocatable),
            allocatable_pods: pods.unwrap_or(0),
            features: node.status.as_ref().map(features).unwrap_or_default(),
            program_ports: program_ports(node),
        }
    }
}

fn features(status: &NodeStatus) -> Vec<String> {
    let declared = status.declared_features.iter().flatten().map(String::as_str);
    let runtime_version = status.node_info.as_ref().map_or("", |info| info.container_runtime_version.as_str());
    declared_features::of_node(declared, runtime_version).into_iter().map(str::to_owned).collect()
}

/// A node's properties, and the totals of what the pods on it use.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeInfo {
    /// `None` while only the node's pods are known. Nothing can be scheduled there.
    pub facts: Option<NodeFacts>,
    pub requested: Resources,
    /// The pods' requests with non-zero defaults, for scoring.
    pub non_zero_requested: Compute,
    pub pod_count: i64,
    pub host_ports: Vec<HostPort>,
}
