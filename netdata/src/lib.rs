//! The network data plane of one node: pod network, Service proxy (kube-proxy), NetworkPolicy and cluster DNS.
//!
//! - `podnet`: bridge, IPAM, routes, VXLAN, WireGuard and CNI plugins.
//! - `proxy`: compiles Services and host ports to nftables rules.
//! - `policy`: NetworkPolicy enforcement.
//! - `sync`: the control loop that applies the Service rules.
//! - `failure_detector`: probes other nodes, so that traffic avoids those that do not respond.
//! - `nft`: nftables commands, encodings and netlink queries.
//! - `netlink`: the request and dump client for netfilter and WireGuard.
//! - `dns`: cluster DNS.
//! - `l2`: ARP and NDP announcement of load balancer IPs and of the API's virtual IP.
//! - `host`: sysctls, listening ports and netlink notifications.
//! - `connectivity`, `trace`, `status`, `preflight`: diagnostics.
//! - `dev`: the node bridge and the loopback ports of `minik8s dev`.
//! - `names`: names of kernel objects.
//!
//! Invariants:
//! - Every interface and nftables table has the node's ID in its name, and clusters with overlapping addresses refuse
//!   to start side by side. Several nodes can thus share a network namespace.
//! - All rules are in this node's `ip`, `ip6` and `bridge` tables, except the accept rules added to host firewall
//!   chains with a drop policy. Drop rules in other tables still apply.
//! - Only pods, nodes and `--routed-clients` can connect to pod IPs, cluster IPs and cluster DNS.
//! - A pod sees the calling pod's IP, whatever path the traffic took, unless it calls itself through a Service.
//! - Rules and links outlive the agent. A new agent replaces the table in one transaction, so traffic never stops.
//! - The cost of a Service change does not depend on the number of Services.
//! - The same code handles each IP family separately; an unused family costs nothing.
//! - Sockets are opened in the process's network namespace, except for a short-lived one that configures a pod's,
//!   and those that `dev` opens in a worker's.

pub mod connectivity;
pub mod dev;
pub mod dns;
pub mod error;
pub mod failure_detector;
pub mod host;
mod l2;
pub mod names;
mod netlink;
pub mod nft;
pub mod podnet;
pub mod policy;
pub mod preflight;
pub mod proxy;
pub mod status;
pub mod sync;
pub mod trace;

use std::{
    collections::BTreeMap,
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

pub use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family},
};
use api::{
    cluster_api::observations::{DnsMiss, PolicyDrop},
    metrics::MetricsPage,
    net::ip_family::HasIpFamily,
};
use client::{
    Cache, Client, ListParams,
    events::{EventNote, Recorder},
    object,
    state_file::StateFile,
    watchdog,
};
use futures_util::FutureExt;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use parking_lot::Mutex;
use shared::{
    avoided_nodes::AvoidedNodes,
    last_known::{LastKnown, SERVER_GRACE},
};
use tokio::{sync::watch, task::JoinSet, time::timeout};
use utils::spawn_blocking;

use crate::{
    connectivity::{api_server, prober::Prober},
    failure_detector::FailureDetector,
    l2::Announcer,
    names::Names,
    podnet::{
        Network, PodNetworkController,
        addresses::Addresses,
        allowed_sources::AllowedSource,
        bandwidth::Bandwidth,
        cleanup,
        cni::{self, Attachments, Cni, NetworkMode, PodNetworkStatus},
        ipam,
        links::Links,
        reservations::{Claim, ClaimScope, HeldClaim, PriorState},
        route_sync::{self, FamilyNetwork},
        tc,
        wireguard::{self, verifier::Verifier},
    },
    policy::{PolicyController, PolicyGate},
    proxy::{
        base_chains::BaseChains,
        compile::ProxyConfig,
        conntrack, healthz,
        node_port_addresses::{NodePortAddresses, NodePortSelector},
    },
    status::NetworkHealth,
    sync::{FamilyConfig, ServiceProxy},
};
pub use crate::{
    error::{Error, Result},
    l2::vip,
};

/// How long a pod waits for a new node's podCIDR.
const POD_CIDR_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct Config {
    pub names: Names,
    pub node_name: String,
    /// One per IP family.
    pub node_ips: Dual<IpAddr>,
    pub cluster_cidr: Dual<Cidr>,
    pub service_cidr: Dual<Cidr>,
    pub cluster_dns: IpAddr,
    /// The DNS suffix of Services, such as `cluster.local`.
    pub cluster_domain: String,
    /// The file that lists the upstream servers of cluster DNS.
    pub resolv_conf: PathBuf,
    /// In a development cluster, the addresses at which pods reach the machine.
    pub dev_host_ips: Option<Vec<IpAddr>>,
    /// Set if other machines are not served.
    pub local_only: Option<shared::local_only::LocalOnly>,
    /// `None` if nothing answers DNS queries while the agent restarts.
    pub dns_standby: Option<dns::standby::Program>,
    /// Contains `network/`, which survives a reboot.
    pub data_dir: PathBuf,
    /// Contains `network/`, which does not survive a reboot.
    pub run_dir: PathBuf,
    /// If set, CNI plugins connect pods, and the node has no bridge, routes or tunnels.
    pub cni: Option<cni::Dirs>,
    /// Whether pod traffic to all nodes is encrypted, and not only that to public addresses.
    pub wireguard: bool,
    pub wireguard_port: u16,
    /// Whether nodes on the same link are reached by VXLAN too, even if direct routes work.
    pub force_vxlan: bool,
    /// If set, this node probes and avoids no other node.
    pub disable_failure_detector: bool,
    pub allowed_sources: Vec<AllowedSource>,
    /// Whether pods are connected even if the anti-spoofing rules cannot be installed.
    pub allow_pod_spoofing: bool,
    /// The ranges, besides pods and nodes, that may connect to pods, cluster IPs and cluster DNS.
    pub routed_clients: Vec<Cidr>,
    /// Empty for all of the machine's addresses.
    pub node_port_addresses: Vec<NodePortSelector>,
}

impl Config {
    /// Returns the resources that this node claims in its network namespace.
    pub fn claim(&self) -> Claim {
        Claim {
            id: self.names.id.clone(),
            node_name: self.node_name.clone(),
            data_dir: self.data_dir.clone(),
            cluster_cidr: self.cluster_cidr,
            service_cidr: self.service_cidr,
            cluster_dns: self.cluster_dns,
        }
    }

    /// Returns whether this node has run here before. CNI nodes count as known, since the plugins' interfaces already
    /// hold pod addresses.
    pub fn prior_state(&self) -> PriorState {
        if self.cni.is_some() || podnet::saved_pod_cidrs(self).is_some() { PriorState::Known } else { PriorState::New }
    }

    /// Returns the cluster's IP families that `--nodeport-addresses`, if it is given, says nothing about.
    pub fn unrestricted_node_port_families(&self) -> impl Iterator<Item = Family> {
        let selectors = &self.node_port_addresses;
        let is_omitted = |family: &Family| !selectors.is_empty() && !selectors.iter().any(|it| it.applies_to(*family));
        self.cluster_cidr.families().filter(is_omitted)
    }

    pub fn network_mode(&self) -> NetworkMode {
        if self.cni.is_some() { NetworkMode::Plugins } else { NetworkMode::Bridge }
    }

    fn family_networks(&self) -> Vec<FamilyNetwork> {
        route_sync::family_networks(&self.names, self.node_ips, self.cluster_cidr, self.service_cidr)
    }

    /// Returns the Service proxy configuration for each IP family.
    fn family_configs(&self, dns_redirect: dns::RedirectMode) -> Vec<FamilyConfig> {
        let family_config = |(cluster_cidr, service_cidr): (Cidr, Cidr)| {
            let family = Family::of(cluster_cidr.base());
            let node_port_addresses = NodePortAddresses::select(&self.node_port_addresses, family, self.node_ips);
            let pod_sources = self.allowed_sources.iter().map(|source| source.cidr);
            let routed_clients = self.routed_clients.iter().copied().chain(pod_sources);
            FamilyConfig {
                proxy: ProxyConfig {
                    node_name: self.node_name.clone(),
                    cluster_cidr,
                    service_cidr,
                    cluster_dns: Some(self.cluster_dns),
                    avoided: AvoidedNodes::default(),
                    is_node_ip_excluded: self.node_ips.get(family).is_some_and(|ip| !node_port_addresses.contains(ip)),
                },
                base: BaseChains {
                    names: self.names.clone(),
                    cluster_cidr,
                    service_cidr,
                    cluster_dns: self.cluster_dns,
                    dns_redirect,
                    network_mode: self.network_mode(),
                    disabled: Default::default(),
                    node_port_addresses,
                    routed_clients: routed_clients.filter(|range| range.family() == family).collect(),
                    local_only: self.local_only.clone(),
                },
            }
        };
        self.cluster_cidr.iter().zip(self.service_cidr.iter()).map(family_config).collect()
    }
}

/// The running network of a node. Dropping it ends its loops and leaves rules and links in place, like `stop`.
pub struct Netdata {
    config: Arc<Config>,
    claim: Arc<HeldClaim>,
    links: Arc<Links>,
    /// `None` until the node has a podCIDR, and always with CNI plugins.
    network: watch::Receiver<Option<Network>>,
    health: NetworkHealth,
    addresses: Arc<Addresses>,
    cni: Option<Arc<Cni>>,
    nodes: Arc<Cache<Node>>,
    /// Pods on this node.
    pods: Arc<Cache<Pod>>,
    gate: PolicyGate,
    last_known: Arc<LastKnown>,
    detector: Arc<FailureDetector>,
    verifier: Arc<Verifier>,
    services: Arc<ServiceProxy>,
    policies: Arc<PolicyController>,
    announcer: Arc<Announcer>,
    loops: Mutex<JoinSet<()>>,
    /// Pending link deletions. Bounded by the number of pods.
    deletions: Mutex<JoinSet<()>>,
    dns: Arc<dns::ClusterDns>,
    index: dns::SharedIndex,
}

impl Netdata {
    /// Starts the node's network. Waits for the API server only briefly, and only if there is no saved state.
    pub async fn start(config: Config, claim: Arc<HeldClaim>, client: Client) -> Result<Netdata> {
        for dir in [&config.data_dir, &config.run_dir] {
            let dir = dir.join("network");
            fs::create_dir_all(&dir).map_err(Error::file("create", &dir))?;
        }
        let last_known =
            Arc::new(LastKnown::new(&client, &config.data_dir.join("network"), &config.run_dir.join("network")));
        last_known.restore(&config.node_name, config.cluster_cidr).await;
        let config = Arc::new(config);
        let links = Arc::new(Links::open()?);
        claim.prepare_host(config.cluster_cidr.families()).await?;
        wireguard::apply_mode(&config, &links).await?;
        let cni = podnet::open_cni_plugins(&config, &links).await?.map(Arc::new);

        // A Namespace lists the disabled components, whose address and ports may belong to their replacements.
        let namespaces = client.cache::<Namespace>();
        _ = timeout(SERVER_GRACE, namespaces.usable()).await;

        let index = dns::SharedIndex::default();
        let dns = Arc::new(dns::ClusterDns::new(&client, Arc::clone(&config), Arc::clone(&links), Arc::clone(&index)));
        dns.sync().await?;
        let dns_redirect = if dns.is_running() {
            // The Service table has these rules too, but it is replaced only once the caches have synced.
            dns::apply_redirect(&config.names.table, config.cluster_dns).await?
        } else {
            dns::probe_redirect(&config.names.table, config.cluster_dns).await?
        };

        let addresses = Arc::new(Addresses::open(&config.run_dir)?);
        let restored = if cni.is_none() { restore(&config, &links, &addresses).await? } else { None };
        let (network_sender, network) = watch::channel(restored);
        let mut loops = JoinSet::new();
        if dns.is_running() {
            let dns_flows = dns::redirect::flows(config.cluster_dns, dns_redirect);
            loops.spawn(conntrack::delete_stale_in_background(dns_flows).boxed());
        }
        let health = NetworkHealth::default();
        let detector = Arc::new(FailureDetector::restore(Arc::clone(&config)).await);
        loops.spawn(Arc::clone(&detector).run(client.clone()).boxed());
        loops
            .spawn(status::avoided::report(client.clone(), config.node_name.clone(), detector.watch_avoided()).boxed());
        let settings = sync::ProxySettings {
            node_name: config.node_name.clone(),
            names: config.names.clone(),
            configs: config.family_configs(dns_redirect),
            allowed_sources: config.allowed_sources.clone(),
            local_inputs: StateFile::new(config.run_dir.join("network/proxy-inputs")),
            index: Arc::clone(&index),
            network: network.clone(),
            avoided: detector.watch_avoided(),
            network_health: health.clone(),
            attachments: cni.is_some().then(|| Attachments::new(&config.data_dir)),
        };
        let services = Arc::new(ServiceProxy::new(&client, settings));
        loops.spawn(Arc::clone(&services).run().boxed());
        let health_ips = if config.local_only.is_some() { Dual::from(Family::V4.loopback()) } else { config.node_ips };
        loops.spawn(healthz::run(Arc::clone(&services), health_ips, namespaces).boxed());
        loops.spawn(
            status::disabled::report(client.clone(), config.node_name.clone(), services.watch_applied()).boxed(),
        );
        loops.spawn(status::addresses::report(client.clone(), Arc::clone(&config), Arc::clone(&links)).boxed());
        loops.spawn(status::degraded::report(client.clone(), config.node_name.clone(), health.clone()).boxed());
        let gate = PolicyGate::new(dns.egress());
        let families = config.cluster_cidr.families().collect();
        let policies = Arc::new(PolicyController::new(
            &client,
            config.names.clone(),
            config.network_mode(),
            &config.node_name,
            families,
            gate.clone(),
            health.clone(),
        ));
        loops.spawn(Arc::clone(&policies).run().boxed());
        let announcer = Arc::new(Announcer::new(&client, Arc::clone(&config), Arc::clone(&links), health.clone()));
        loops.spawn(Arc::clone(&announcer).run().boxed());
        let (recorder, write_events) = Recorder::new(client.clone(), Some(config.node_name.clone()));
        loops.spawn(write_events.boxed());
        loops.spawn(Arc::clone(&dns).run(client.clone(), recorder, health.clone()).boxed());
        loops.spawn(Arc::clone(&last_known).run().boxed());
        loops.spawn(host::forwarding::maintain(Arc::clone(&config), Arc::clone(&claim)).boxed());
        let verifier = Arc::new(Verifier::restore(Arc::clone(&config)).await);
        if cni.is_none() {
            loops.spawn(Arc::clone(&verifier).run().boxed());
        }
        loops.spawn(match &cni {
            Some(cni) => Arc::clone(cni).run(&client, health.clone()).boxed(),
            None => PodNetworkController::new(
                &client,
                Arc::clone(&config),
                Arc::clone(&links),
                network_sender,
                Arc::clone(&verifier),
                health.clone(),
            )
            .run()
            .boxed(),
        });
        Ok(Netdata {
            addresses,
            cni,
            nodes: client.cache(),
            pods: client.cache_with_selectors(ListParams::fields(format!("spec.nodeName={}", config.node_name))),
            config,
            claim,
            links,
            network,
            health,
            gate,
            last_known,
            detector,
            verifier,
            services,
            policies,
            announcer,
            loops: Mutex::new(loops),
            deletions: Mutex::default(),
            dns,
            index,
        })
    }

    /// Returns the current network failures.
    pub fn health(&self) -> &NetworkHealth {
        &self.health
    }

    /// Probes pod connectivity to other nodes and the API servers until dropped, records events, and falls back to
    /// VXLAN where a direct route fails. Also reports dropped packets, and only those with CNI plugins, whose routes
    /// are unknown.
    pub async fn self_test(&self, client: &Client, record_event: &(dyn Fn(EventNote) + Sync)) {
        let drops = status::dropped::report(&self.config, record_event);
        if self.cni.is_some() {
            drops.await;
        } else {
            let probes = Prober {
                client,
                node_name: &self.config.node_name,
                nodes: &self.nodes,
                links: &self.links,
                record_event,
            };
            let heartbeat = client.watchdog().register("loop/self-test", watchdog::CONTROLLER_STALL_TIMEOUT);
            let marker = self.config.run_dir.join("network/api-unreachable");
            let api_probes = api_server::run(client, &self.index, &marker, record_event);
            let blocked = self.verifier.report_blocked(record_event);
            tokio::join!(client::supervise(&heartbeat, || probes.run(&heartbeat)), api_probes, drops, blocked);
        }
    }

    /// Connects the pod's network namespace and returns the pod IPs.
    #[tracing::instrument(level = "debug", skip_all, fields(pod_uid = object::uid(pod)))]
    pub async fn attach(&self, netns: &Path, pod: &Pod) -> Result<Dual<IpAddr>> {
        let pod_uid = object::uid(pod);
        let connect = async {
            let ips = match &self.cni {
                Some(cni) => {
                    let ips = cni.add(pod, netns, podnet::cni_pod_cidrs(&self.config, &self.nodes)?).await?;
                    self.services.note_cni_change();
                    cni.enable_bridge_netfilter(&self.links, pod_uid).await.map(|()| ips)?
                }
                None => self.connect(netns, pod).await?,
            };
            self.dns.attach(pod, ips.iter());
            self.policies.admit(pod, ips).await.map(|()| ips)
        };
        let connected = connect.await;
        if connected.is_err()
            && let Err(error) = self.detach(pod_uid).await
        {
            tracing::warn!(%error, "failed to clean up after a failed pod attach; retrying on the next attempt");
        }
        connected
    }

    /// Connects a pod to the bridge, waiting for the node's podCIDR. Idempotent.
    async fn connect(&self, netns: &Path, pod: &Pod) -> Result<Dual<IpAddr>> {
        let bandwidth = Bandwidth::of(pod)?;
        let network = self.wait_for_network().await?;
        if !self.config.allow_pod_spoofing {
            podnet::require_anti_spoofing(&self.config, network.pod_cidrs).await?;
        }
        let ip = self.addresses.allocate(network.pod_cidrs, netns, object::uid(pod))?;
        let link = network.pod_link(&self.config.names, ip, netns);
        self.links.connect_pod(&link).await?;
        if let Some(source) = self.config.allowed_sources.iter().find(|it| it.namespace == object::namespace(pod)) {
            self.links.set_group(&link.name, source.link_group()).await?;
        }
        let ifb = self.config.names.pod_ifb(network.pod_cidrs.first(), ip);
        tc::limit(&self.links, &link.name, &ifb, bandwidth).await?;
        Ok(link.ips)
    }

    /// Checks the network of a pod found running. Waits indefinitely for the node's podCIDR.
    pub async fn check(&self, pod_uid: &str) -> PodNetworkStatus {
        let status = self.pod_status(pod_uid).await;
        if !matches!(status, PodNetworkStatus::NotAttached)
            && let Some(pod) = self.pods.list().into_iter().find(|pod| object::uid(&**pod) == pod_uid)
        {
            let ips = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
            self.dns.attach(&pod, ips.filter_map(|it| it.ip.parse().ok()));
        }
        status
    }

    async fn pod_status(&self, pod_uid: &str) -> PodNetworkStatus {
        if let Some(cni) = &self.cni {
            return cni.check(pod_uid).await;
        }
        let network = self.network.clone().wait_for(Option::is_some).await.ok().and_then(|network| *network);
        // If the records cannot be read, assume that the pod is connected so that it is not restarted.
        let is_loaded = network.is_some_and(|network| self.addresses.load(network.pod_cidrs).is_ok());
        let has_no_ip = self.addresses.lock().as_ref().is_some_and(|allocator| allocator.get(pod_uid).is_none());
        if is_loaded && has_no_ip { PodNetworkStatus::NotAttached } else { PodNetworkStatus::Connected }
    }

    /// Releases a pod's link and IP, if any. Link deletion is slow, so it runs in the background and frees the IP
    /// afterwards.
    #[tracing::instrument(level = "debug", skip(self))]
    pub async fn detach(&self, pod_uid: &str) -> Result<()> {
        self.gate.remove(pod_uid);
        self.dns.detach(pod_uid, &self.pods.list());
        if let Some(cni) = &self.cni {
            return cni.del(pod_uid).await.inspect(|()| self.services.note_cni_change());
        }
        // Load the records even before the first attach: a previous agent may have allocated the IP.
        let network = *self.network.borrow();
        if let Some(network) = network {
            self.addresses.load(network.pod_cidrs)?;
        }
        let ip = self.addresses.lock().as_mut().and_then(|allocator| allocator.release(pod_uid));
        let Some((network, ip)) = network.zip(ip) else { return Ok(()) };
        let name = self.config.names.pod_link(network.pod_cidrs.first(), ip);
        let ifb = self.config.names.pod_ifb(network.pod_cidrs.first(), ip);
        let index = self.links.index(&name).await?;
        let (links, addresses) = (Arc::clone(&self.links), Arc::clone(&self.addresses));
        let mut deletions = self.deletions.lock();
        while deletions.try_join_next().is_some() {}
        deletions.spawn(async move {
            // Delete by index: a pod reconnected in the meantime has a link with the same name.
            let deleted = match index {
                Some(index) => links.delete_index(index, &name).await,
                None => Ok(()),
            };
            let ifb_deleted = links.delete(&ifb).await;
            let pod_ips = ipam::pod_ips(network.pod_cidrs, ip);
            let neighbor_removed = links.remove_static_neighbor(network.bridge_index, pod_ips).await;
            let freed = deleted.and(ifb_deleted).and(neighbor_removed).and_then(|()| addresses.free(ip));
            if let Err(error) = freed {
                let error: &dyn std::error::Error = &error;
                tracing::warn!(error, "failed to release a pod's link or IP; it remains until the agent restarts");
            }
        });
        Ok(())
    }

    /// Stops the control loops and DNS. Links, routes and rules remain, so pod traffic continues.
    pub async fn stop(&self) {
        self.stop_loops().await;
        self.save_state().await;
        self.dns.stop().await;
    }

    /// Like [`Netdata::stop`], but the standby process answers DNS queries, and the node keeps its load balancer IPs
    /// for a moment, with their connections.
    pub async fn stop_for_restart(&self) {
        self.stop_loops().await;
        self.announcer.pause().await;
        self.save_state().await;
        self.dns.stop_for_restart().await;
    }

    async fn stop_loops(&self) {
        let mut loops = std::mem::take(&mut *self.loops.lock());
        loops.shutdown().await;
    }

    /// Saves what the next agent starts from, and waits for the pending link deletions.
    async fn save_state(&self) {
        self.last_known.save().await;
        self.detector.save().await;
        let mut deletions = std::mem::take(&mut *self.deletions.lock());
        while deletions.join_next().await.is_some() {}
    }

    /// Stops, and removes all of the node's interfaces, addresses, routes, rules, sysctls and files.
    pub async fn remove_all(&self) -> Result<()> {
        self.stop().await;
        Netdata::remove(&self.config, &self.claim).await
    }

    /// Removes the network state of a stopped node. Continues after failures and returns the first.
    pub async fn remove(config: &Config, claim: &HeldClaim) -> Result<()> {
        dns::standby::control::stop(&config.run_dir).await;
        let links = Links::open()?;
        let results = [
            cleanup::remove_named_objects(&links, &config.names, config.cluster_cidr.families()).await,
            match claim.scope() {
                ClaimScope::Everything => {
                    cleanup::remove_routes_and_dns_address(&links, &config.family_networks(), config.cluster_dns).await
                }
                ClaimScope::Names => Ok(()),
            },
            host::offline_address::remove_if_unused(&links, config.cluster_cidr.first().family()).await,
            claim.release().await,
            remove_dir(&config.run_dir.join("network")),
            remove_dir(&config.data_dir.join("network")),
        ];
        results.into_iter().collect()
    }

    /// Returns the names that a pod has recently failed to resolve, or `None` if cluster DNS does not run.
    pub fn dns_misses(&self, pod_uid: &str) -> Option<Vec<DnsMiss>> {
        self.dns.is_running().then(|| self.dns.misses(pod_uid))
    }

    /// Returns by pod UID the connections that NetworkPolicies have recently dropped, and would still drop.
    pub async fn policy_drops(&self) -> Result<BTreeMap<String, Vec<PolicyDrop>>> {
        let policies = Arc::clone(&self.policies);
        spawn_blocking(move || policies.drops())
            .await
            .map_err(|_| Error::Thread { task: "reads dropped connections" })?
    }

    /// Renders the network metrics for `/metrics`.
    pub async fn metrics(&self) -> String {
        let (services, policies) = (Arc::clone(&self.services), Arc::clone(&self.policies));
        let mut page = MetricsPage::default();
        self.dns.write_metrics(&mut page);
        self.detector.write_metrics(&mut page);
        self.announcer.write_metrics(&mut page);
        let rendering = spawn_blocking(move || {
            services.write_metrics(&mut page);
            policies.write_metrics(&mut page);
            page.into_text()
        });
        // The panic hook has already logged a panic.
        rendering.await.unwrap_or_default()
    }

    /// Watches the nodes that this node avoids because they do not respond.
    pub fn watch_avoided(&self) -> watch::Receiver<AvoidedNodes> {
        self.detector.watch_avoided()
    }

    /// Watches the node's pod network.
    pub fn watch_network(&self) -> watch::Receiver<Option<Network>> {
        self.network.clone()
    }

    async fn wait_for_network(&self) -> Result<Network> {
        let mut network = self.network.clone();
        let assigned = timeout(POD_CIDR_TIMEOUT, network.wait_for(Option::is_some)).await;
        let assigned = assigned.map_err(|_| Error::NoPodCidr { seconds: POD_CIDR_TIMEOUT.as_secs() })?;
        assigned.map_err(|_| Error::Stopped)?.ok_or(Error::Stopped)
    }
}

/// Sets up the pod network that this node had last, if any.
async fn restore(config: &Config, links: &Links, addresses: &Addresses) -> Result<Option<Network>> {
    let Some(pod_cidrs) = podnet::saved_pod_cidrs(config) else { return Ok(None) };
    // Load first: it prunes the records of deleted pods, and `set_up` deletes ifb devices without a record.
    addresses.load(pod_cidrs)?;
    podnet::set_up(config, links, pod_cidrs).await.map(Some)
}

fn remove_dir(dir: &Path) -> Result<()> {
    match fs::remove_dir_all(dir) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(Error::file("remove", dir)(e)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod golden_tests;
