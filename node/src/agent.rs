//! The node agent (kubelet): starts, supervises and stops its components.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use api::cluster_api::NodeNetwork;
use client::{
    ApiServers, Cache, Client, Heartbeat, ListParams,
    events::{EventNote, Recorder},
};
use futures_util::{FutureExt, future::BoxFuture};
use host::{
    disk_health, limits,
    paths::{self, Paths, host_layout},
    shutdown::{self, NodeShutdown},
    util::blocking::in_place,
};
use k8s_openapi::api::core::v1::{Node, Taint};
use netdata::{Family, podnet::reservations::HeldClaim};
use parking_lot::Mutex;
use runtime::{AllocatableLimits, Handlers, Runtime, RuntimeConfig, sysctl::AllowedSysctls};
use shared::ingress_proxy::{self, Supervise, Supervision};
use tokio::{net::TcpListener, sync::watch, task::JoinSet};
use utils::with_causes;

use crate::{
    Config, Error,
    context::{Context, Permits},
    dir_lock::Locks,
    events::Events,
    eviction::{self, EvictionManager, HostStats, NodeResources},
    history::PodHistory,
    image_gc, ingress_addresses, migrate,
    network::{self, Network, NetworkState},
    plugins::{
        csi,
        devices::{self, Devices},
        pod_resources::PodResourcesServer,
        watcher::{self, PluginWatcher},
    },
    pod::{
        self,
        manager::Manager,
        static_pods::{self, StaticPods},
    },
    podenv::{env::NodeView, etc_files::ClusterDns},
    preflight,
    registration::{
        bootstrap,
        credentials::JoinedNode,
        labels::{self, NodeFlags},
        lease, node_id, node_ip,
        node_status::{self, NodeProperties, RegistrationState},
        program_ports::{self, ProgramPorts},
        server_list, server_search, source_address,
    },
    server, uninstall,
    volumes::{
        local_provisioner,
        stats::{self, VolumeStats, VolumeStatsLoop},
        storage_path,
        trash::{Trash, maintenance::Maintenance},
    },
};

/// The name of the pod manager in the watchdog.
const POD_LOOP: &str = "loop/pods";

/// A running node.
pub struct Agent {
    runtime: Runtime,
    network: Network,
    /// Reserves the cluster's address ranges against other nodes on this host.
    claim: Arc<HeldClaim>,
    paths: Paths,
    config: Config,
    node_ip: IpAddr,
    /// The node IP of the second family in a dual-stack cluster; loopback while the host has none.
    secondary_ip: Option<IpAddr>,
    tasks: Mutex<JoinSet<()>>,
    servers: ApiServers,
    registration: watch::Receiver<RegistrationState>,
    shutdown: NodeShutdown,
    client: Client,
    history: Option<Arc<PodHistory>>,
    /// Locks on the data and run directories, which keep a second agent out as long as this one lives.
    _locks: Locks,
}

impl Agent {
    /// Joins the cluster if necessary and starts running pods. Returns shortly before the node becomes Ready.
    /// Runs on the main thread.
    pub async fn start(mut config: Config, supervise_ingress: Supervise) -> Result<Agent, Error> {
        let Prepared { labels, taints, registries, image_cache, sysctls, eviction, resources, locks } =
            Prepared::prepare(&config).await?;
        config.eviction = eviction;
        // Container users must be able to read the files created for them, whatever umask the agent inherited.
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
        let resolve = |path: &Path| paths::canonical(path).map_err(Error::io("find", path));
        let (data_dir, run_dir) = (resolve(&config.data_dir)?, resolve(&config.run_dir)?);
        let config = Config { data_dir, run_dir, ..config };
        let paths = Paths::of_agent(&paths::AgentDirs {
            data_dir: config.data_dir.clone(),
            run_dir: config.run_dir.clone(),
            local_storage_path: config.local_storage_path.clone(),
            host_mounts: config.dev.iter().flat_map(|dev| dev.mounts.clone()).collect(),
        });
        in_place(|| crate::volumes::kubelet_layout::adopt::keep_stored_dir_if_used(&paths, &config.run_dir));
        uninstall::check_run_dir(&config.data_dir, &config.run_dir)?;
        if let Err(error) = uninstall::record_run_dir(&paths, &config.run_dir) {
            // Retried on the next start. A full disk must not keep existing pods from running.
            tracing::warn!(error = with_causes(&error), "failed to record the run directory for `minik8s uninstall`");
        }
        let servers = bootstrap::servers(&config, &paths.agent_dir())?;
        // Pods may write setuid binaries to their volumes, so host users get no access.
        for dir in [paths.pods(), paths.storage().default_dir] {
            paths::create_private_dir(&dir).map_err(Error::io("protect", &dir))?;
        }
        storage_path::prepare(&config)?;
        limits::raise();
        source_address::ensure_address(&config).await?;
        let (node_ip, listener, joined) = join(&config, &servers, &paths).await?;
        if let Err(error) = bootstrap::record_name(&paths.agent_dir(), &config.node_name) {
            tracing::warn!(error = with_causes(&error), "failed to record the node's name");
        }
        let identity = &joined.renewal.identity;
        preflight::check_families(network::families(&identity.cluster)?).await?;
        let id_inputs =
            node_id::IdInputs { ca: &identity.ca, node_name: &config.node_name, data_dir: &config.data_dir };
        let stored_node_id = node_id::load_or_create(&paths.agent_dir(), &id_inputs)?;
        let node_ips = network::node_ips(&config, node_ip, &identity.cluster)?;
        if let Err(error) = source_address::record(&config, node_ip) {
            tracing::warn!(error = with_causes(&error), "failed to record the node IP for the next start");
        }
        let settings = network::settings(&config, Some(node_ips), &identity.cluster, &stored_node_id.id)?;
        let claim = Arc::new(network::claim(&settings, settings.prior_state()).await?);
        let runtime = Runtime::open(RuntimeConfig {
            data_dir: config.data_dir.clone(),
            run_dir: config.run_dir.clone(),
            node_name: config.node_name.clone(),
            log_rotation: config.log_rotation,
            cgroup: stored_node_id.cgroup,
            cgroups: config.cgroups,
            disable_default_seccomp: config.disable_default_seccomp,
            registries,
            shim_exe: None,
            handlers: Handlers::parse(&config.runtime_handlers).map_err(Error::Refused)?,
            sysctls: sysctls.clone(),
        })
        .map_err(Error::Runtime)?;
        let settings = netdata::Config { dns_standby: Some(crate::dns_standby::program(&runtime)), ..settings };
        let peers = (!config.images.is_sharing_disabled).then(|| {
            let agent_dir = paths.agent_dir();
            let read_identity = move || Some(bootstrap::stored_identity(&agent_dir).ok()??.0.pem());
            image::Peers::new(joined.renewal.client.clone(), config.node_name.clone(), read_identity)
        });
        runtime.images().enable_sharing(image::Sharing { cache: image_cache, peers });
        runtime.images().preload_archives(&paths.archives()).await;
        let current_flags = NodeFlags {
            labels: labels.keys().cloned().collect(),
            taints: config.taints.iter().cloned().collect(),
            external_ips: config.external_ips.into_iter().flat_map(|ips| ips.iter()).collect(),
        };
        let mut properties =
            NodeProperties::gather(&config.node_name, node_ips, &labels, taints, config.data_dir.clone());
        properties.seccomp_default = !config.disable_default_seccomp;
        properties.port = config.port;
        properties.network_mode = settings.network_mode();
        if let Some(version) = config.version {
            properties.info.container_runtime_version = format!("minik8s://{version}");
        }
        let NodeResources { capacity, allocatable, ceiling } = resources;
        (properties.capacity, properties.allocatable) = (capacity, allocatable);
        properties.flags = labels::FlagChange { previous: labels::load(&paths.agent_dir())?, current: current_flags };
        let components = Components { config, joined, runtime, sysctls, paths, properties, ceiling, settings, claim };
        Ok(components.run(listener, locks, supervise_ingress))
    }

    /// Runs the preflight checks for joining `cluster`, without joining it or keeping any lock or port.
    pub async fn check(config: &Config, cluster: &NodeNetwork) -> Result<(), Error> {
        config.network.validate()?;
        preflight::check().await?;
        preflight::check_families(network::families(cluster)?).await?;
        network::check_conflicts(config, cluster).await?;
        // Last, because it creates directories.
        let _prepared = Prepared::prepare(config).await?;
        listen(config, &config.servers(), Family::V4).await.map(drop)
    }

    /// Watches the node's registration state.
    pub fn registration(&self) -> watch::Receiver<RegistrationState> {
        self.registration.clone()
    }

    /// Returns a check that fails while the pod manager is stalled, like the kubelet's `syncloop`. Unlike `/healthz`,
    /// it passes without an API server, and once the agent has stopped.
    pub fn liveness_check(&self) -> impl Fn() -> bool + Send + use<> {
        let watchdog = self.client.watchdog().clone();
        move || !watchdog.components().iter().any(|component| component.name == POD_LOOP && component.is_stalled())
    }

    /// Returns the node's client, which follows certificate renewals and fails over between servers.
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    pub fn runtime(&self) -> Runtime {
        self.runtime.clone()
    }

    /// Returns the API server in use, or `None` before one is found.
    pub fn server(&self) -> Option<String> {
        self.servers.current()
    }

    /// Waits until the node IP changes and returns the new one. The agent must then be restarted; its successor adopts
    /// the pods. Never returns if the IP was configured explicitly. Runs on the main thread.
    pub async fn wait_for_ip_change(&self) -> IpAddr {
        if self.config.node_ips.is_some() {
            return std::future::pending().await;
        }
        let (dir, configured) = (self.paths.agent_dir(), self.config.servers());
        let servers = || server_list::merged(&configured, &server_list::load(&dir).unwrap_or_default());
        let fallback = source_address::Fallback::of(&self.config);
        let find_node_ip = async || {
            let servers = server_search::for_node_ip(&self.config, &servers()).await;
            source_address::for_servers(&servers, fallback, Family::of(self.node_ip)).await.ok()
        };
        // Watches the secondary IP. Never completes in a single-stack cluster.
        let secondary = async {
            match self.secondary_ip {
                Some(from) => {
                    netdata::host::monitor::wait_for_address_change(from, async || {
                        source_address::other_family_address(self.node_ip)
                    })
                    .await
                }
                None => std::future::pending().await,
            }
        };
        let (to, node_ip) = tokio::select! {
            to = netdata::host::monitor::wait_for_address_change(self.node_ip, &find_node_ip) => (to, to),
            // After a move to another network both addresses change, so look up the primary one again: it identifies
            // the node.
            to = secondary => (to, find_node_ip().await.unwrap_or(self.node_ip)),
        };
        if self.config.local_server.is_none() {
            // Rejoin with the new address before returning, so that this agent keeps managing pods until a server has
            // accepted it.
            let join_params = bootstrap::JoinParams {
                servers: &servers(),
                token: self.config.token.as_deref(),
                node_name: &self.config.node_name,
                node_ip,
                dir,
            };
            if let Err(error) = bootstrap::load_or_join(&join_params).await {
                tracing::error!(%error, "failed to change the node IP to {to}");
            }
        }
        to
    }

    /// Stops the agent. Pods, DNS and the ingress keep running for the next agent, unless the host is shutting down.
    pub async fn stop(&self) {
        let is_host_shutting_down = shutdown::is_host_shutting_down().await;
        if is_host_shutting_down {
            self.shutdown.terminate_pods().await;
        }
        self.stop_tasks().await;
        match self.network.current() {
            Some(network) if is_host_shutting_down => network.stop().await,
            Some(network) => network.stop_for_restart().await,
            None => {}
        }
        if is_host_shutting_down {
            ingress_proxy::control::stop(&self.config.run_dir).await;
            let storage = self.paths.storage();
            let _ = utils::spawn_blocking(move || files::epoch::record_clean_stop(&storage)).await;
        }
    }

    /// Stops the agent and removes all its processes, mounts, namespaces, interfaces and rules.
    pub async fn remove_all(&self) {
        self.stop_tasks().await;
        let network = async {
            match self.network.current() {
                Some(network) => network.remove_all().await,
                None => self.claim.release().await,
            }
        };
        let Config { data_dir, run_dir, .. } = &self.config;
        for leftover in
            uninstall::remove_node_state(&self.runtime, data_dir, run_dir, uninstall::Pods::Delete, network).await
        {
            tracing::error!("{leftover}");
        }
    }

    async fn stop_tasks(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        if let Some(history) = self.history.clone() {
            let _ = utils::spawn_blocking(move || history.save_at_shutdown()).await;
        }
    }
}

/// Parsed flags and locks, prepared before contacting any server.
struct Prepared {
    labels: BTreeMap<String, String>,
    taints: Vec<Taint>,
    registries: image::Registries,
    image_cache: Option<image::ImageCache>,
    sysctls: AllowedSysctls,
    /// With the defaults of this node.
    eviction: eviction::Config,
    resources: NodeResources,
    locks: Locks,
}

impl Prepared {
    /// Runs on the main thread.
    async fn prepare(config: &Config) -> Result<Prepared, Error> {
        config.node_ips.map_or(Ok(()), node_ip::validate)?;
        let labels = labels::parse_labels(&config.labels)?;
        let taints = config.taints.iter().map(|t| labels::parse_taint(t)).collect::<Result<Vec<_>, _>>()?;
        paths::component(&config.node_name)
            .map_err(|_| Error::Refused(format!("{:?} is not a valid node name: use --node-name", config.node_name)))?;
        preflight::check().await?;
        preflight::check_cgroup_controllers(&config.data_dir)?;
        preflight::check_service_rules(&config.data_dir)?;
        network::check_wireguard(config).await?;
        let locks = Locks::take(&config.data_dir, &config.run_dir)?;
        in_place(|| preflight::check_old_pods(&config.data_dir, &config.run_dir))?;
        preflight::check_disk(&config.data_dir).await?;
        let registries = match &config.registries {
            Some(path) => image::Registries::load(path).map_err(|error| Error::Refused(error.to_string()))?,
            // A user may not be able to read the machine's file.
            None if host::isolation::is_rootless() => image::Registries::default(),
            None => image::Registries::load_default(Path::new(image::Registries::DEFAULT_FILE)),
        };
        let sysctls = AllowedSysctls::parse(&config.unsafe_sysctls).map_err(Error::Refused)?;
        let (capacity, has_server) = (eviction::capacity(&config.data_dir), config.local_server.is_some());
        let migration = in_place(|| migrate::run(config, &capacity))?;
        ingress_addresses::record_default(&config.data_dir)?;
        let with_defaults = eviction::with_defaults(&config.eviction, &capacity, has_server);
        let eviction = migration.kept_reservations.unwrap_or(with_defaults);
        let resources = NodeResources::new(&eviction, &capacity).map_err(Error::Refused)?;
        let open_cache = |cache: &image::CacheSettings| {
            image::ImageCache::open(cache)
                .map_err(|error| Error::Refused(format!("--image-cache-dir {}: {error}", cache.dir.display())))
        };
        let image_cache = config.images.cache.as_ref().map(open_cache).transpose()?;
        Ok(Prepared { labels, taints, registries, image_cache, sysctls, eviction, resources, locks })
    }
}

/// Joins the cluster with the node IP, and returns that and the kubelet port. Runs on the main thread.
async fn join(config: &Config, servers: &[String], paths: &Paths) -> Result<(IpAddr, TcpListener, JoinedNode), Error> {
    // A server's name may have addresses of both families, and only the cluster can say which is its primary one.
    let mut preferred = Family::V4;
    loop {
        let (node_ip, listener) = listen(config, servers, preferred).await?;
        if let Err(error) = node_id::record_address(&paths.agent_dir(), SocketAddr::new(node_ip, config.port)) {
            tracing::warn!(error = with_causes(&error), "failed to record the agent's address for `minik8s check`");
        }
        let joined = JoinedNode::join(config, servers, &config.node_name, node_ip, paths.agent_dir()).await?;
        match primary_family(&joined.renewal.identity.cluster) {
            Some(primary) if primary != preferred && primary != Family::of(node_ip) => preferred = primary,
            _ => return Ok((node_ip, listener, joined)),
        }
    }
}

fn primary_family(cluster: &NodeNetwork) -> Option<Family> {
    network::families(cluster).ok()?.next()
}

/// Determines the node IP and binds the kubelet port on it. Runs on the main thread.
async fn listen(config: &Config, servers: &[String], preferred: Family) -> Result<(IpAddr, TcpListener), Error> {
    let node_ip = match config.node_ips.map(|ips| ips.first()).or_else(|| source_address::previous(config)) {
        Some(ip) => ip,
        None => {
            let servers = server_search::for_node_ip(config, servers).await;
            source_address::for_servers(&servers, source_address::Fallback::of(config), preferred).await?
        }
    };
    let address = SocketAddr::new(node_ip, config.port);
    let listener = server::bind(address).await.map_err(|source| Error::Listen { address, source })?;
    Ok((node_ip, listener))
}

/// What [`Agent::start`] has set up after joining, and from which `run` spawns the tasks of the agent.
struct Components {
    config: Config,
    joined: JoinedNode,
    runtime: Runtime,
    sysctls: AllowedSysctls,
    paths: Paths,
    properties: NodeProperties,
    /// The limits of the cgroup that holds all pods.
    ceiling: AllocatableLimits,
    /// The configuration of the pod network.
    settings: netdata::Config,
    claim: Arc<HeldClaim>,
}

impl Components {
    /// Spawns every component. `listener` is the kubelet port.
    fn run(self, listener: TcpListener, locks: Locks, supervise_ingress: Supervise) -> Agent {
        let (client, name) = (self.joined.renewal.client.clone(), self.config.node_name.clone());
        let (recorder, recorder_task) = Recorder::new(client.clone(), Some(name.clone()));
        let (mut network, network_signals) = Network::new(self.settings.network_mode());
        network.name_namespaces(&self.config, &self.settings.names.id, &self.runtime);
        if host_layout::is_primary(&self.config.run_dir) {
            host_layout::publish(&self.paths.kubelet(), Path::new("/"));
        }
        let events = Events::new(recorder);
        let trash = self.open_trash(events.clone());
        let context = Arc::new(self.context(&network, events, Arc::clone(&trash)));
        context.events.node(&name, EventNote::normal("Starting", "Starting kubelet."));
        for note in &self.config.startup_events {
            context.events.node(&name, note.clone());
        }
        let registration = watch::Sender::new(RegistrationState::Unregistered);
        let disk_faults = watch::Sender::default();
        let local_volumes = Arc::new(crate::volumes::backup::capture::NodeVolumes {
            name: name.clone(),
            client: client.clone(),
            pods: client.cache_with_selectors(ListParams::fields(format!("spec.nodeName={name}"))),
            runtime: self.runtime.clone(),
            storage: self.paths.storage(),
            eviction: self.config.eviction.clone(),
            capture_lock: tokio::sync::Mutex::default(),
            replicas: Default::default(),
            disk_faults: disk_faults.subscribe(),
            run_dir: self.config.run_dir.clone(),
            paths: self.paths.clone(),
            pod_manifests: self.config.pod_manifests.clone(),
        });
        host::util::blocking::in_place(|| files::epoch::record_start(&local_volumes.storage));
        let kubelet_state = server::KubeletState {
            pods: Arc::clone(&local_volumes.pods),
            local_volumes,
            persistent_volumes: local_provisioner::local_volumes_cache(&client, &name),
            trash,
            runtime: Arc::clone(&context.runtime),
            images: self.runtime.images().clone(),
            paths: self.paths.clone(),
            watchdog: client.watchdog().clone(),
            tokens: Arc::new(server::auth::TokenAuth::new(client.clone(), name.clone())),
            network: network.clone(),
            metrics: Arc::clone(&context.metrics),
            certificates: Arc::clone(&self.joined.renewal.metrics),
            volumes: Arc::clone(&context.volume_stats),
            run_dir: self.config.run_dir.clone(),
            readings: Arc::default(),
            usage_history: Arc::default(),
            pod_history: context.history.clone(),
        };
        let mut tasks = JoinSet::new();
        self.spawn_loops(&context, &kubelet_state, network_signals.ready.subscribe(), registration.clone(), &mut tasks);
        let avoided_nodes = watch::Sender::default();
        let proxy = Arc::new(self.ingress_supervision(&context, avoided_nodes.subscribe()));
        tasks.spawn(network.clone().forward_avoided_nodes(avoided_nodes).boxed());
        tasks.spawn(supervise(
            &client,
            ingress_proxy::COMPONENT,
            ingress_proxy::STALL_TIMEOUT,
            proxy,
            supervise_ingress,
        ));
        tasks.spawn(recorder_task.boxed());
        tasks.spawn(disk_health::run(self.paths.clone(), disk_faults).boxed());
        let certificate = self.joined.renewal.serving_config.subscribe();
        tasks.spawn(server::run(listener, self.joined.servers.clone(), certificate, kubelet_state).boxed());
        let Components { config, joined, runtime, paths, properties, settings, claim, .. } = self;
        let (node_ip, servers) = (joined.renewal.node_ip, joined.servers.clone());
        let secondary_family = settings.cluster_cidr.families().nth(1);
        joined.spawn_loops(client.cache(), &mut tasks);
        tasks.spawn(
            network::bring_up(settings, Arc::clone(&claim), client, context.events.clone(), network_signals).boxed(),
        );
        Agent {
            runtime,
            network,
            claim,
            paths,
            config,
            node_ip,
            secondary_ip: secondary_family.map(|family| properties.ips.get(family).unwrap_or(family.loopback())),
            tasks: Mutex::new(tasks),
            servers,
            registration: registration.subscribe(),
            shutdown: context.shutdown.clone(),
            client: context.client.clone(),
            history: context.history.clone(),
            _locks: locks,
        }
    }

    fn ingress_supervision(
        &self,
        context: &Context,
        avoided_nodes: watch::Receiver<shared::avoided_nodes::AvoidedNodes>,
    ) -> Supervision {
        let config = ingress_proxy::Config {
            node_name: self.config.node_name.clone(),
            node_ips: self.properties.ips,
            addresses: ingress_addresses::selectors(&self.config),
            cluster_cidr: self.settings.cluster_cidr,
            cluster_dns: context.dns.server,
            cluster_domain: context.dns.domain.clone(),
            data_dir: self.config.data_dir.clone(),
            run_dir: self.config.run_dir.clone(),
            state_dir: self.paths.agent_dir(),
            // Like the shims, the proxy outlives the agent.
            cgroup: self.runtime.shim_cgroup(),
            trusted_proxies: self.config.trusted_proxies.clone(),
            has_access_log: self.config.access_log_enabled,
            relay_ports: self.config.dev.as_ref().and_then(|dev| dev.ingress_ports),
            local_only: self.config.dev.as_ref().and_then(|dev| dev.local_only.clone()),
        };
        Supervision { client: context.client.clone(), program: self.runtime.shim_program(), config, avoided_nodes }
    }

    fn open_trash(&self, events: Events) -> Arc<Trash> {
        let name = self.config.node_name.clone();
        let trash = in_place(|| Trash::open(self.paths.storage(), move |note| events.node(&name, note)));
        trash.register();
        eviction::server_trash::register(&self.config.data_dir);
        image::Reclaimer {
            make_room: crate::volumes::trash::make_room,
            available_bytes: eviction::server_trash::available_bytes,
        }
        .register();
        trash
    }

    /// Builds the context shared by all pod workers.
    fn context(&self, network: &Network, events: Events, trash: Arc<Trash>) -> Context {
        let (client, cluster) = (&self.joined.renewal.client, &self.joined.renewal.identity.cluster);
        let stats = HostStats {
            runtime: self.runtime.clone(),
            data_dir: self.config.data_dir.clone(),
            ceiling: self.ceiling.clone(),
            config: self.config.eviction.clone(),
            trash,
        };
        Context {
            eviction: EvictionManager::new(
                self.config.eviction.clone(),
                self.config.node_name.clone(),
                Box::new(stats),
            ),
            client: client.clone(),
            runtime: Arc::new(self.runtime.clone()),
            network: Arc::new(network.clone()),
            credential_providers: Arc::clone(&self.config.images.credential_providers),
            max_container_restart_period: self.config.max_container_restart_period,
            events,
            paths: self.paths.clone(),
            drivers: Arc::new(csi::Drivers::new(self.paths.kubelet())),
            devices: Arc::new(Devices::new(self.paths.clone())),
            metrics: Arc::default(),
            claim_users: Default::default(),
            volume_stats: Arc::new(in_place(|| VolumeStats::open(self.paths.agent_dir()))),
            history: PodHistory::open(&self.paths, self.config.pod_history),
            services: client.cache(),
            signing_key: watch::Sender::new(None),
            node: NodeView {
                ips: self.properties.ips.iter().map(|ip| ip.to_string()).collect(),
                storage: self.paths.storage(),
                kubelet: self.paths.kubelet(),
                allocatable: self.properties.allocatable.clone(),
                exec_limits: host::info::exec_limits(),
            },
            node_memory_bytes: self.properties.memory_bytes,
            dns: ClusterDns {
                server: cluster.cluster_dns,
                domain: cluster.cluster_domain.clone(),
                resolv_conf: self.config.network.resolv_conf(),
            },
            permits: Permits::default(),
            shutdown: NodeShutdown::default(),
            sysctls: self.sysctls.clone(),
        }
    }

    /// Spawns the loops that manage the node and its pods.
    fn spawn_loops(
        &self,
        context: &Arc<Context>,
        kubelet_state: &server::KubeletState,
        network: watch::Receiver<NetworkState>,
        registration: watch::Sender<RegistrationState>,
        tasks: &mut JoinSet<()>,
    ) {
        let Context { client, paths, drivers, devices, .. } = &**context;
        let (name, pods) = (&self.config.node_name, &kubelet_state.pods);
        let nodes = own_node_cache(client, name);
        let static_pod_loop = StaticPods {
            client: client.clone(),
            dir: self.config.pod_manifests.clone().unwrap_or_else(|| paths.pod_manifests()),
            node: name.clone(),
            nodes: Arc::clone(&nodes),
            pods: Arc::clone(pods),
        };
        let node = pod::own_node::OwnNode { nodes: Arc::clone(&nodes), registration: registration.subscribe() };
        let status_loop = node_status::StatusLoop {
            client: client.clone(),
            properties: self.properties.clone(),
            nodes: Arc::clone(&nodes),
            network,
            devices: Arc::clone(devices),
            runtime: self.runtime.clone(),
            pressure: context.eviction.pressure(),
            disk_faults: kubelet_state.local_volumes.disk_faults.clone(),
            csi_drivers: Arc::clone(drivers),
            registration,
            events: context.events.clone(),
            usage_history: Arc::clone(&kubelet_state.usage_history),
        };
        let plugins = PluginWatcher {
            client: client.clone(),
            node: name.clone(),
            kubelet: paths.kubelet(),
            csi_drivers: Arc::clone(drivers),
            dra_drivers: Arc::clone(&devices.dra.drivers),
        };
        let pod_resources =
            PodResourcesServer { kubelet: paths.kubelet(), pods: Arc::clone(pods), devices: Arc::clone(devices) };
        tasks.spawn(pod_resources.run().boxed());
        tasks.spawn(supervise(
            client,
            "loop/static-pods",
            static_pods::WATCHDOG_TIMEOUT,
            static_pod_loop,
            StaticPods::run,
        ));
        tasks.spawn(supervise(
            client,
            "loop/node-status",
            node_status::WATCHDOG_TIMEOUT,
            status_loop,
            node_status::run,
        ));
        tasks.spawn(supervise(
            client,
            "loop/plugins",
            watcher::WATCHDOG_TIMEOUT,
            Arc::new(plugins),
            PluginWatcher::run,
        ));
        tasks.spawn(supervise(client, "loop/devices", devices::WATCHDOG_TIMEOUT, Arc::clone(devices), Devices::run));
        let ports = ProgramPorts {
            client: client.clone(),
            nodes: Arc::clone(&nodes),
            name: name.clone(),
            ips: self.properties.ips.iter().chain(self.properties.flags.current.external_ips.iter().copied()).collect(),
            is_new: self.properties.flags.previous.is_none(),
        };
        tasks.spawn(supervise(client, "loop/program-ports", program_ports::WATCHDOG_TIMEOUT, ports, ProgramPorts::run));
        // The watchdog entry is called `link/servers` because Lease renewals show whether an API server is reachable.
        let lease = (client.clone(), name.clone(), nodes);
        tasks.spawn(supervise(
            client,
            "link/servers",
            lease::WATCHDOG_TIMEOUT,
            lease,
            |(client, node, nodes), heartbeat| lease::run(client, node, nodes, heartbeat),
        ));
        let maintenance = Maintenance {
            trash: Arc::clone(&kubelet_state.trash),
            eviction: self.config.eviction.clone(),
            is_development: self.config.dev.is_some(),
            namespaces: client.cache(),
            local_volumes: local_provisioner::local_volumes_cache(client, name),
        };
        tasks.spawn(maintenance.run().boxed());
        let storage = (client.clone(), name.clone(), paths.clone(), Arc::clone(&kubelet_state.trash));
        tasks.spawn(supervise(
            client,
            "loop/storage",
            local_provisioner::WATCHDOG_TIMEOUT,
            storage,
            |(client, node, paths, trash), heartbeat| local_provisioner::run(client, node, paths, trash, heartbeat),
        ));
        let stats_loop = VolumeStatsLoop {
            stats: Arc::clone(&context.volume_stats),
            pods: Arc::clone(pods),
            local_volumes: local_provisioner::local_volumes_cache(client, name),
            events: context.events.clone(),
            scan_permits: Arc::clone(&context.permits.disk_scans),
            storage: paths.storage(),
            eviction: self.config.eviction.clone(),
            trash: Arc::clone(&kubelet_state.trash),
        };
        tasks.spawn(supervise(
            client,
            "loop/volume-stats",
            stats::WATCHDOG_TIMEOUT,
            Arc::new(stats_loop),
            VolumeStatsLoop::run,
        ));
        let saved_registries = paths.agent_dir().join("last-known-registries");
        tasks.spawn(self.runtime.images().follow_cluster_registries(client.clone(), saved_registries));
        tasks.spawn(self.runtime.images().clone().watch_archives(paths.archives()).boxed());
        tasks.spawn(self.runtime.images().clone().import_restored(paths.restored_archives()).boxed());
        let post_hooks = crate::volumes::backup::pending_hooks::resume(Arc::clone(&kubelet_state.local_volumes));
        tasks.spawn(post_hooks.boxed());
        let images = (self.runtime.clone(), Arc::clone(pods), self.config.images.gc, Arc::clone(context));
        tasks.spawn(supervise(
            client,
            "loop/images",
            image_gc::WATCHDOG_TIMEOUT,
            images,
            |(runtime, pods, policy, context), heartbeat| async move {
                image_gc::run(runtime, pods, policy, &context.eviction, context.history.clone(), heartbeat).await;
            },
        ));
        if let Some(history) = context.history.clone() {
            tasks.spawn(history.run(Arc::clone(pods), Arc::clone(&context.runtime)).boxed());
        }
        tasks.spawn(pod::token_renewal::follow_announcements(Arc::clone(context)).boxed());
        let workers = (Arc::clone(context), Arc::clone(pods), node);
        tasks.spawn(supervise(
            client,
            POD_LOOP,
            pod::manager::WATCHDOG_TIMEOUT,
            workers,
            |(context, pods, node), heartbeat| Manager::new(context, pods, node).run(heartbeat),
        ));
    }
}

fn own_node_cache(client: &Client, name: &str) -> Arc<Cache<Node>> {
    client.cache_with_selectors(ListParams::fields(format!("metadata.name={name}")))
}

/// Runs a component under a watchdog, restarting it with the same state if it misses its heartbeat.
pub fn supervise<S: Clone + Send + Sync + 'static, F: Future<Output = ()> + Send + 'static>(
    client: &Client,
    name: &str,
    timeout: Duration,
    state: S,
    run: fn(S, Arc<Heartbeat>) -> F,
) -> BoxFuture<'static, ()> {
    let heartbeat = client.watchdog().register(name, timeout);
    async move { client::supervise(&heartbeat, || run(state.clone(), Arc::clone(&heartbeat))).await }.boxed()
}
