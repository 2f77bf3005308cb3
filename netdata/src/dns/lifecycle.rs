//! Runs the DNS server, and holds its address, unless cluster DNS is disabled.

use std::{fs, net::IpAddr, sync::Arc, time::Duration};

use api::{cluster_api::observations::DnsMiss, components::Component, metrics::MetricsPage};
use client::{Cache, Client, events::Recorder, object, state_file::StateFile};
use k8s_openapi::{
    api::core::v1::{Namespace, Pod},
    jiff::Timestamp,
};
use parking_lot::Mutex;
use shared::components;
use utils::Backoff;

use super::{
    Server, SharedIndex, custom,
    egress::DnsEgress,
    forward::parse_search_domains,
    misses::{self, Misses},
    resolve::{Zone, normalize},
};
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
    misses: Arc<Mutex<Misses>>,
    egress: Arc<DnsEgress>,
}

impl ClusterDns {
    pub fn new(client: &Client, config: Arc<Config>, links: Arc<Links>, index: SharedIndex) -> ClusterDns {
        let egress_file = StateFile::new(config.run_dir.join("network/dns-egress"));
        ClusterDns {
            egress: Arc::new(DnsEgress::new(config.cluster_dns, egress_file)),
            config,
            links,
            index,
            namespaces: client.cache(),
            server: Mutex::new(None),
            misses: Arc::default(),
        }
    }

    pub fn egress(&self) -> Arc<DnsEgress> {
        Arc::clone(&self.egress)
    }

    fn saved_config(&self) -> StateFile {
        StateFile::new(self.config.data_dir.join("network/last-known-dns"))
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
        let misses = Arc::clone(&self.misses);
        // Both restrict what is forwarded, so they apply from the first query.
        self.egress.restore().await;
        let corefile = custom::load(&self.saved_config()).await;
        let server = Server::start(
            &config.node_name,
            zone,
            Arc::clone(&self.index),
            config.resolv_conf.clone(),
            misses,
            self.egress(),
            corefile,
        )
        .await?;
        if let Some(ips) = &config.dev_host_ips {
            server.serve_dev_host(ips);
        }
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
            let saved = self.saved_config();
            let poll = |server: &Server| server.poll_config(client.clone(), recorder.clone(), saved, health.clone());
            let polling = self.server.lock().as_ref().map(poll);
            match polling {
                Some(polling) => tokio::select! {
                    () = polling => return,
                    () = components::until_disabled(&self.namespaces, Component::Dns) => {
                        health.record(NetworkComponent::DnsConfig, &Ok(()));
                    }
                },
                None => components::until_enabled(&self.namespaces, Component::Dns).await,
            }
        }
    }

    /// Attributes the queries from these addresses to a pod.
    pub fn attach(&self, pod: &Pod, ips: impl Iterator<Item = IpAddr>) {
        let host_domains = parse_search_domains(&fs::read_to_string(&self.config.resolv_conf).unwrap_or_default());
        let domains = misses::search_domains(pod, &self.config.cluster_domain, host_domains.iter().map(normalize));
        self.misses.lock().attach(object::uid(pod), ips, domains);
    }

    pub fn detach(&self, pod_uid: &str, local_pods: &[Arc<Pod>]) {
        let exists = |uid: &str| local_pods.iter().any(|pod| object::uid(&**pod) == uid);
        self.misses.lock().detach(pod_uid, exists, Timestamp::now().as_second());
    }

    pub fn misses(&self, pod_uid: &str) -> Vec<DnsMiss> {
        self.misses.lock().of_pod(pod_uid, Timestamp::now().as_second())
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
