//! Runs the DNS server, and holds its address, unless cluster DNS is disabled.

use std::{sync::Arc, time::Duration};

use api::{components::Component, metrics::MetricsPage};
use client::{Cache, Client, events::Recorder, state_file::StateFile};
use k8s_openapi::api::core::v1::Namespace;
use parking_lot::Mutex;
use shared::components;
use utils::Backoff;

use super::{Server, SharedIndex, resolve::Zone};
use crate::{
    Config, Result,
    podnet::links::Links,
    status::{NetworkComponent, NetworkHealth},
};

const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

pub struct ClusterDns {
    config: Arc<Config>,
    links: Arc<Links>,
    index: SharedIndex,
    namespaces: Arc<Cache<Namespace>>,
    server: Mutex<Option<Server>>,
}

impl ClusterDns {
    pub fn new(client: &Client, config: Arc<Config>, links: Arc<Links>, index: SharedIndex) -> ClusterDns {
        ClusterDns { config, links, index, namespaces: client.cache(), server: Mutex::new(None) }
    }

    /// Starts or stops the server.
    pub async fn sync(&self) -> Result<()> {
        let config = &self.config;
        if components::disabled(&self.namespaces).contains(Component::Dns) {
            self.stop().await;
            return self.links.remove_host_address(config.cluster_dns).await;
        }
        if self.is_running() {
            return Ok(());
        }
        self.links.ensure_host_address(config.cluster_dns).await?;
        let zone = Zone {
            domain: config.cluster_domain.clone(),
            networks: config.service_cidr.iter().chain(config.cluster_cidr.iter()).collect(),
            server: config.cluster_dns,
        };
        let server =
            Server::start(&config.node_name, zone, Arc::clone(&self.index), config.resolv_conf.clone()).await?;
        *self.server.lock() = Some(server);
        Ok(())
    }

    /// Follows the servers' flag and the custom DNS configuration until dropped.
    pub async fn run(self: Arc<ClusterDns>, client: Client, recorder: Recorder, health: NetworkHealth) {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        loop {
            let result = self.sync().await;
            health.record(NetworkComponent::Dns, &result);
            if result.is_err() {
                backoff.sleep().await;
                continue;
            }
            backoff.reset();
            let saved = StateFile::new(self.config.data_dir.join("network/last-known-dns"));
            let polling = self.server.lock().as_ref().map(|it| it.poll_config(client.clone(), recorder.clone(), saved));
            match polling {
                Some(polling) => tokio::select! {
                    () = polling => return,
                    () = components::until_disabled(&self.namespaces, Component::Dns) => {}
                },
                None => components::until_enabled(&self.namespaces, Component::Dns).await,
            }
        }
    }

    pub fn is_running(&self) -> bool {
        self.server.lock().is_some()
    }

    pub fn write_metrics(&self, page: &mut MetricsPage) {
        if let Some(server) = &*self.server.lock() {
            server.write_metrics(page);
        }
    }

    /// Stops the server. The address stays for the next agent.
    pub async fn stop(&self) {
        let server = self.server.lock().take();
        if let Some(server) = server {
            server.stop().await;
        }
    }
}
