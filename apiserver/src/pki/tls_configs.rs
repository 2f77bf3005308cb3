//! The server's TLS configurations.

use std::sync::Arc;

use rustls::{ClientConfig, ServerConfig};

/// TLS configurations, swapped together on certificate renewal.
#[derive(Clone)]
pub struct TlsConfigs {
    pub serving: Arc<ServerConfig>,
    pub peer_client: Arc<ClientConfig>,
    pub kubelet_client: Arc<ClientConfig>,
    pub etcd: Arc<ServerConfig>,
}
