//! Moves requests away from the nodes that the agent's failure detector avoids.

use std::net::SocketAddr;

use shared::avoided_nodes::AvoidedNodes;
use tokio::sync::watch;

use super::{BackendResolver, find_port};
use crate::{routing::table::Target, upstream::pool::ConnectionPool};

impl BackendResolver {
    pub fn set_avoided_nodes(&self, nodes: AvoidedNodes) {
        let previous = self.avoided_nodes.borrow().clone();
        let has_new_node = nodes.iter().any(|node| !previous.contains(node));
        // Clear all pools, because only the kernel knows where a connection to a cluster IP leads.
        if has_new_node {
            self.for_each_pool(ConnectionPool::clear);
        }
        let mut cached = self.endpoints.write();
        cached.by_port.clear();
        self.avoided_nodes.send_if_modified(|current| {
            *current = nodes;
            has_new_node
        });
    }

    /// Signals only newly avoided nodes. A node's return is no reason to move a request.
    pub fn watch_avoided_nodes(&self) -> watch::Receiver<AvoidedNodes> {
        self.avoided_nodes.subscribe()
    }

    /// Waits until a node that `address` may lead to becomes avoided, and the Service has an endpoint elsewhere.
    pub(super) async fn node_lost(&self, to: &Target, address: SocketAddr, mut changes: watch::Receiver<AvoidedNodes>) {
        // The sender outlives this future.
        while changes.changed().await.is_ok() {
            let Ok(service) = self.service(to) else { continue };
            let Some(port) = find_port(&service, to) else { continue };
            let is_cluster_ip = service.cluster_ips.contains(&address.ip());
            if self.endpoints(&service, port).avoided.iter().any(|avoided| is_cluster_ip || *avoided == address) {
                return;
            }
        }
    }
}
