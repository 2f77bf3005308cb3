//! Connections that the API server opens to nodes, pods, Services and webhooks.

pub mod conversion_webhook;
pub mod dialer;
pub mod node;
pub mod node_fanout;
pub mod node_presence;
pub mod proxy;
pub mod reverse_tunnel;
pub mod webhook;

use std::sync::Arc;

use tokio::sync::watch;

use crate::{
    cidrs::Network,
    egress::{node_presence::NodePresence, reverse_tunnel::ReverseTunnels},
    pki::tls_configs::TlsConfigs,
    storage::Storage,
    util::connection_pool::ConnectionPool,
};

/// What the API server needs to find and reach a backend.
pub struct Egress {
    storage: Arc<Storage>,
    network: Network,
    tls: watch::Receiver<TlsConfigs>,
    pub nodes: NodePresence,
    pub tunnels: ReverseTunnels,
    /// Idle connections to admission and conversion webhooks.
    webhook_connections: ConnectionPool,
}

impl Egress {
    pub fn new(storage: Arc<Storage>, network: Network, tls: watch::Receiver<TlsConfigs>) -> Egress {
        Egress {
            storage,
            network,
            tls,
            nodes: NodePresence::default(),
            tunnels: ReverseTunnels::default(),
            webhook_connections: ConnectionPool::default(),
        }
    }
}
