//! Runs the DNS server and its standby process, and holds its address, unless cluster DNS is disabled.

use std::{fs, io, net::IpAddr, sync::Arc, time::Duration};

use api::{cluster_api::observations::DnsMiss, components::Component, metrics::MetricsPage};
use client::{Cache, Client, ListParams, events::Recorder, object};
use k8s_openapi::{
    api::core::v1::{Namespace, Pod},
    jiff::Timestamp,
};
use parking_lot::Mutex;
use shared::components;
use utils::Backoff;

use super::{
    Server, SharedIndex,
    egress::DnsEgress,
    forward::parse_search_domains,
    misses::{self, Misses},
    resolve::normalize,
    settings::Settings,
    sockets::{Sockets, listen_error},
    standby::{Program, control},
};
use crate::{
    Config, Result,
    podnet::links::Links,
    status::{NetworkComponent, NetworkHealth},
};

const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// Each failure of the standby process is logged.
const MAX_STANDBY_BACKOFF: Duration = Duration::from_secs(300);

pub struct ClusterDns {
    config: Arc<Config>,
    settings: Settings,
    links: Arc<Links>,
    index: SharedIndex,
    namespaces: Arc<Cache<Namespace>>,
    running: Mutex<Option<Running>>,
    misses: Arc<Mutex<Misses>>,
    egress: Arc<DnsEgress>,
}

struct Running {
    server: Server,
    sockets: Sockets,
    standby: Option<control::Link>,
}

impl ClusterDns {
    pub fn new(client: &Client, config: Arc<Config>, links: Arc<Links>, index: SharedIndex) -> ClusterDns {
        let settings = Settings::new(&config);
        ClusterDns {
            egress: Arc::new(settings.open_egress()),
            config,
            settings,
            links,
            index,
            namespaces: client.cache(),
            running: Mutex::new(None),
            misses: Arc::default(),
        }
    }

    pub fn egress(&self) -> Arc<DnsEgress> {
        Arc::clone(&self.egress)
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
        let sockets = Sockets::open(&self.settings).await?;
        let misses = Arc::clone(&self.misses);
        let server = Server::start(&self.settings, &sockets, Arc::clone(&self.index), misses, self.egress())
            .await
            .map_err(listen_error(self.settings.listen_address(), "UDP"))?;
        *self.running.lock() = Some(Running { server, sockets, standby: None });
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
            let saved = self.settings.saved_config();
            let poll = |it: &Running| it.server.poll_config(client.clone(), recorder.clone(), saved, health.clone());
            let polling = self.running.lock().as_ref().map(poll);
            match polling {
                Some(polling) => tokio::select! {
                    () = polling => return,
                    () = self.supervise_standby(&client) => return,
                    () = components::until_disabled(&self.namespaces, Component::Dns) => {
                        health.record(NetworkComponent::DnsConfig, &Ok(()));
                    }
                },
                None => components::until_enabled(&self.namespaces, Component::Dns).await,
            }
        }
    }

    /// Keeps a standby process running until dropped, from when the node has a pod or an earlier one to replace.
    async fn supervise_standby(&self, client: &Client) {
        let Some(program) = &self.config.dns_standby else { return std::future::pending().await };
        if !control::socket_path(&self.config.run_dir).exists() {
            let on_node = ListParams::fields(format!("spec.nodeName={}", self.config.node_name));
            let pods = client.cache_with_selectors::<Pod>(on_node);
            pods.synced().await;
            let mut changes = pods.subscribe();
            while pods.is_empty() && changes.next().await.is_some() {}
        }
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_STANDBY_BACKOFF);
        loop {
            let output = match self.spawn_standby(program) {
                Ok(exited) => exited.await,
                Err(error) => error.to_string(),
            };
            tracing::warn!(%output, "the standby process of cluster DNS has exited or failed to start; retrying");
            backoff.sleep().await;
        }
    }

    /// Returns a future that completes when the process has exited, with its error output.
    fn spawn_standby(&self, program: &Program) -> io::Result<impl Future<Output = String> + use<>> {
        let mut running = self.running.lock();
        let running = running.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        let link = control::spawn(program, &self.settings, &running.sockets)?;
        running.standby.insert(link).exited()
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
        self.running.lock().is_some()
    }

    pub fn write_metrics(&self, page: &mut MetricsPage) {
        if let Some(running) = &*self.running.lock() {
            running.server.write_metrics(page);
        }
    }

    /// Stops the server and the standby process. The address stays for the next agent.
    pub async fn stop(&self) {
        control::stop(&self.config.run_dir).await;
        self.stop_for_restart().await;
    }

    /// Stops the server, and leaves the queries to the standby process. Save the last known state first.
    pub async fn stop_for_restart(&self) {
        let running = self.running.lock().take();
        if let Some(Running { server, standby, .. }) = running {
            drop(standby);
            server.stop().await;
        }
    }
}
