//! What the Service table is compiled from besides the caches that `last_known` preloads. With it, a restarted agent
//! can rebuild the table without a server. Pure.

use std::{net::IpAddr, sync::Arc};

use client::Key;
use k8s_openapi::api::core::v1::{Node, Pod};
use serde::{Deserialize, Serialize};

use crate::{
    podnet::{host_ports, node_addresses},
    proxy::routed_clients::Ranges,
};

#[derive(Default, Serialize, Deserialize)]
pub struct LocalInputs {
    pub zone: Option<String>,
    /// This node's pods with host ports.
    pub pods: Vec<Arc<Pod>>,
    /// The addresses of all nodes.
    #[serde(default)]
    pub node_addresses: Vec<IpAddr>,
    /// A saved file may lack them.
    #[serde(default)]
    pub ranges: Option<Ranges>,
}

impl LocalInputs {
    pub fn new(zone: Option<String>, pods: &[Arc<Pod>], nodes: &[Arc<Node>], ranges: Ranges) -> LocalInputs {
        LocalInputs {
            zone,
            ranges: Some(ranges),
            pods: pods.iter().filter_map(|pod| host_ports::relevant_fields(pod)).map(Arc::new).collect(),
            node_addresses: nodes.iter().flat_map(|node| node_addresses::all(node)).collect(),
        }
    }

    pub fn pod(&self, key: &Key) -> Option<Arc<Pod>> {
        self.pods.iter().find(|pod| Key::of(&***pod) == *key).cloned()
    }
}
