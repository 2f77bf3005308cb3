//! What the Service table is compiled from besides the caches that `last_known` preloads. With it, a restarted agent
//! can rebuild the table without a server. Pure.

use std::{net::IpAddr, sync::Arc};

use client::Key;
use k8s_openapi::{
    api::core::v1::{Container, Node, Pod, PodSpec, PodStatus},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use serde::{Deserialize, Serialize};

use crate::podnet::{host_ports, node_addresses};

#[derive(Default, Serialize, Deserialize)]
pub struct LocalInputs {
    pub zone: Option<String>,
    /// This node's pods with host ports.
    pub pods: Vec<Arc<Pod>>,
    /// The addresses of all nodes.
    #[serde(default)]
    pub node_addresses: Vec<IpAddr>,
}

impl LocalInputs {
    pub fn new(zone: Option<String>, pods: &[Arc<Pod>], nodes: &[Arc<Node>]) -> LocalInputs {
        LocalInputs {
            zone,
            pods: pods.iter().filter_map(|pod| host_port_fields(pod)).map(Arc::new).collect(),
            node_addresses: nodes.iter().flat_map(|node| node_addresses::all(node)).collect(),
        }
    }

    pub fn pod(&self, key: &Key) -> Option<Arc<Pod>> {
        self.pods.iter().find(|pod| Key::of(&***pod) == *key).cloned()
    }
}

/// Copies only what host port rules depend on, since the rest may hold secrets.
fn host_port_fields(pod: &Pod) -> Option<Pod> {
    let spec = pod.spec.as_ref()?;
    let ports: Vec<_> = host_ports::ports(spec).filter(|port| port.host_port.is_some()).cloned().collect();
    if ports.is_empty() {
        return None;
    }
    let ObjectMeta { namespace, name, uid, .. } = pod.metadata.clone();
    let PodStatus { phase, pod_ip, pod_ips, .. } = pod.status.clone()?;
    Some(Pod {
        metadata: ObjectMeta { namespace, name, uid, ..ObjectMeta::default() },
        spec: Some(PodSpec {
            node_name: spec.node_name.clone(),
            host_network: spec.host_network,
            containers: vec![Container { ports: Some(ports), ..Container::default() }],
            ..PodSpec::default()
        }),
        status: Some(PodStatus { phase, pod_ip, pod_ips, ..PodStatus::default() }),
    })
}
