//! `minik8s server`: store, API server, scheduler and controllers in one process.

pub mod join;
mod recover;

use std::{
    io::IsTerminal,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    pin::{Pin, pin},
    sync::Arc,
};

use anyhow::{Context, Result, ensure};
use apiserver::Service;
use client::{Client, Watchdog};
use scheduler::profile::Profiles;
use store::{Membership, Store};
use tokio::{net::TcpListener, sync::watch, task::JoinSet};

use crate::{
    cli::flags::{self, EtcdListen, ServerAction},
    commands::{
        agent,
        snapshot::{self, Schedule, passphrase::Passphrase},
    },
    util::{rollback::Rollback, sd_notify, signals},
};

pub async fn run(flags: flags::Server) -> Result<()> {
    let node = match flags.node().map_err(anyhow::Error::msg)? {
        Some(node) => Some(agent::config(flags.data.data_dir.clone(), node)?),
        None => None,
    };
    let mut config = Config {
        cluster_name: "minik8s".to_owned(),
        node: node.as_ref().map(|node| node.node_name.clone()),
        access: flags.access.resolve(&flags.data.data_dir).map_err(anyhow::Error::msg)?,
        profiles: flags.scheduling.profiles()?,
        data_dir: flags.data.data_dir,
        bind: flags.bind,
        advertise_address: flags.advertise_address,
        join: flags.join,
        token: flags.token_file.read_or(flags.token)?,
        etcd: flags.etcd_listen,
        quota_bytes: flags.store_quota,
        tls_sans: flags.tls_san,
        networks: flags.networks,
        encrypt: flags.encrypt.encrypt,
        snapshots: (!flags.snapshot_interval.is_zero()).then_some(Schedule {
            interval: flags.snapshot_interval,
            keep: flags.snapshot_keep as usize,
            passphrase: flags.snapshot_passphrase_file.as_deref().map(Passphrase::read).transpose()?,
        }),
    };
    match flags.action {
        Some(ServerAction::Recover { data, .. }) if !store::store_exists(&store_dir(&data.data_dir)) => {
            anyhow::bail!(
                "there is no server in {}: set --data-dir to a server's data directory",
                data.data_dir.display()
            )
        }
        Some(ServerAction::Recover { data, force: true }) => return recover::run(&data.data_dir).await,
        Some(ServerAction::Recover { data, force: false }) => return Err(recover::warning(&data.data_dir)),
        None => {}
    }
    config.resume_join()?;
    if let Some(node) = node.as_ref().filter(|_| config.is_first_start()) {
        node.validate()?;
    }
    config.validate().await?;
    let mut rollback = config.track_first_start(node.as_ref())?;
    // Keep one signal listener across restarts, so that no signal is lost.
    let mut shutdown = pin!(signals::shutdown_requested());
    loop {
        // An existing server must start even if its node cannot. A new one is checked first: a member that joins and
        // then exits can cost the cluster its quorum.
        if let Some(node) = node.as_ref().filter(|_| config.is_first_start()) {
            agent::check(node, config.bind, &config.networks).await?;
        }
        let url = match run_server(config.clone(), node.clone(), shutdown.as_mut(), &mut rollback).await? {
            StopReason::Signal => return Ok(()),
            StopReason::IpChanged(new_ip) => {
                agent::report_ip_change(new_ip);
                continue;
            }
            StopReason::Superseded(url) => url,
        };
        tracing::warn!(url, "the cluster was restored or recovered without this server; rejoining it");
        // Persist the intent first: after a crash from here on, the next start must not bootstrap a new cluster.
        join::record_rejoin(&config.data_dir, &url)?;
        let backup_dir = store::set_aside(&store_dir(&config.data_dir)).context("move the old store aside")?;
        tracing::warn!(path = %backup_dir.display(), "kept the old store as a backup");
        config.resume_join()?;
    }
}

/// Why a healthy server stops.
pub enum StopReason {
    Signal,
    /// The cluster was restored or recovered without this server, which must rejoin it through this URL.
    Superseded(String),
    /// The machine's IP address changed to this one.
    IpChanged(IpAddr),
}

/// Runs the server until it is stopped or must restart.
async fn run_server(
    config: Config,
    node: Option<node::Config>,
    mut shutdown: Pin<&mut impl Future<Output = Result<()>>>,
    rollback: &mut Rollback,
) -> Result<StopReason> {
    let (data_dir, network_flags) = (config.data_dir.clone(), config.networks.non_default_flags());
    let is_token_new = !data_dir.join("token").exists();
    // Startup can block for a long time while the other servers are down.
    let started = tokio::select! {
        started = ControlPlane::start(config, rollback) => started,
        shutdown = &mut shutdown => {
            // Do not roll back: the store may still be open, and the next start resumes from the files written so far.
            rollback.commit();
            return shutdown.map(|()| StopReason::Signal);
        }
    };
    let mut control_plane = match started {
        Ok(control_plane) => control_plane,
        Err(error) => match error.downcast_ref() {
            Some(apiserver::Error::Superseded { url }) => return Ok(StopReason::Superseded(url.clone())),
            _ => return Err(error),
        },
    };
    rollback.commit();
    println!("kubeconfig: {}", control_plane.server.kubeconfig_path().display());
    // Output that is not a terminal often goes to a log that others can read, so print the token there only once.
    let token_display =
        if is_token_new || std::io::stdout().is_terminal() { TokenDisplay::Inline } else { TokenDisplay::ByCommand };
    println!("{}", control_plane.join_instructions(token_display, &data_dir));
    let command = if node.is_some() { SERVER_WITH_NODE } else { "minik8s server" };
    let command = format!("{command}{network_flags}");
    println!("add a server:  {}", join::command(&command, &control_plane.url(), &join::token_file(&data_dir)));
    sd_notify::ready();
    let result = match node {
        Some(node) => run_with_node(&mut control_plane, node, shutdown).await,
        None => {
            println!("{NO_NODE_HINT}");
            wait_for_stop(&mut control_plane, shutdown).await
        }
    };
    let stopped = control_plane.stop().await;
    result.and_then(|result| stopped.map(|()| result))
}

/// Waits until the server must stop.
pub async fn wait_for_stop(
    control_plane: &mut ControlPlane,
    shutdown: impl Future<Output = Result<()>>,
) -> Result<StopReason> {
    let (superseded, ip_change) = (control_plane.server.superseded(), ip_changed(control_plane.detected_ip));
    tokio::select! {
        shutdown = shutdown => shutdown.map(|()| StopReason::Signal),
        error = control_plane.failed() => Err(error),
        url = superseded => Ok(StopReason::Superseded(url)),
        new_ip = ip_change => Ok(StopReason::IpChanged(new_ip)),
    }
}

/// Waits until the machine's IP address differs from the detected one. Never returns if the address was configured.
async fn ip_changed(detected_ip: Option<IpAddr>) -> IpAddr {
    match detected_ip {
        Some(from) => {
            netdata::host::monitor::wait_for_address_change(from, async || {
                apiserver::outgoing_address(netdata::Family::of(from))
            })
            .await
        }
        None => std::future::pending().await,
    }
}

/// Runs the embedded node until the server must stop. Its pods keep running afterwards, as when an agent stops.
async fn run_with_node(
    control_plane: &mut ControlPlane,
    node: node::Config,
    shutdown: Pin<&mut impl Future<Output = Result<()>>>,
) -> Result<StopReason> {
    let node = agent::embedded_config(&control_plane.server, node);
    let name = node.node_name.clone();
    let role_label_task = control_plane.server.maintain_role_label(&name);
    // Also polled while the node starts, because the node retries forever if the server has failed.
    let mut end = pin!(wait_for_stop(control_plane, shutdown));
    let agent = tokio::select! {
        started = agent::start_embedded(&node) => started,
        result = &mut end => return result,
    };
    let end = async {
        tokio::select! {
            result = end => result,
            new_ip = agent.wait_for_ip_change() => Ok(StopReason::IpChanged(new_ip)),
        }
    };
    let result = agent::report_progress_until(&agent, &name, role_label_task, end).await;
    agent.stop().await;
    result
}

/// The command that starts a server with an embedded node.
const SERVER_WITH_NODE: &str = "minik8s server --node";

/// Printed for users who would expect the server in `kubectl get nodes`.
const NO_NODE_HINT: &str = "this server does not run pods: restart it with --node, or join an agent as shown above";

fn store_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("store")
}

/// The configuration of a control plane.
#[derive(Clone)]
pub struct Config {
    /// The cluster's name in kubeconfigs.
    pub cluster_name: String,
    /// The name of the embedded node. It is also the server's member name, which otherwise is the host name.
    pub node: Option<String>,
    pub data_dir: PathBuf,
    pub bind: SocketAddr,
    pub advertise_address: Option<IpAddr>,
    /// URLs of the servers to join. If there are any, `token` is the server token.
    pub join: Vec<String>,
    pub token: Option<String>,
    /// `None` serves the etcd API on the default loopback port, unless that port is in use.
    pub etcd: Option<EtcdListen>,
    /// The maximum size of the store.
    pub quota_bytes: usize,
    pub tls_sans: Vec<String>,
    pub networks: flags::Networks,
    /// Resources to encrypt at rest.
    pub encrypt: Vec<String>,
    pub access: apiserver::AccessControlFiles,
    pub profiles: Profiles,
    /// `None` disables scheduled snapshots.
    pub snapshots: Option<Schedule>,
}

impl Config {
    /// Validates the flags and the files that they name, and at a first start the port. Writes nothing.
    pub async fn validate(&self) -> Result<()> {
        let mut settings = self.api_server()?;
        self.take_server_token(&mut settings)?;
        settings.validate()?;
        // Check the port only at a first start. Otherwise a busy port probably means that this server is already
        // running, and opening its store reports that more clearly.
        if self.is_first_start() {
            settings.check_port().await?;
        }
        Ok(())
    }

    /// Begins to track what a first start creates. Tracks nothing for an existing server.
    pub fn track_first_start(&self, node: Option<&node::Config>) -> Result<Rollback> {
        let mut rollback = Rollback::default();
        if self.is_first_start() {
            rollback.track_server(&self.data_dir)?;
            if let Some(audit) = &self.access.audit {
                rollback.track_file(&audit.log);
            }
            node.map_or(Ok(()), |node| rollback.track_node(node))?;
        }
        Ok(rollback)
    }

    fn is_first_start(&self) -> bool {
        !store::store_exists(&store_dir(&self.data_dir))
    }

    /// If a rejoin is pending, replaces `join` and `token` with its URL and the stored server token.
    fn resume_join(&mut self) -> Result<()> {
        if let Some((join, token)) = join::pending_rejoin(&self.data_dir)? {
            (self.join, self.token) = (join, Some(token));
        }
        Ok(())
    }

    /// With `--join`, moves the token out of `settings` and parses it. It is then the server token, and must not become
    /// the agents' join token. Returns `None` without `--join`.
    fn take_server_token(
        &self,
        settings: &mut apiserver::Config,
    ) -> Result<Option<node::registration::bootstrap::Token>> {
        if self.join.is_empty() {
            return Ok(None);
        }
        let token = settings.token.take().context("--join requires the cluster's server token in --token")?;
        join::check(&self.join, &token, &self.data_dir).map(Some)
    }

    fn api_server(&self) -> Result<apiserver::Config> {
        Ok(apiserver::Config {
            cluster_name: self.cluster_name.clone(),
            name: self.node.clone(),
            data_dir: self.data_dir.clone(),
            bind: self.bind,
            advertise_address: self.advertise_address,
            tls_sans: self.tls_sans.clone(),
            token: self.token.clone(),
            cluster_cidr: self.networks.cluster_cidr.clone(),
            service_cidr: self.networks.service_cidr.clone(),
            cluster_dns: self.networks.cluster_dns,
            cluster_domain: self.networks.cluster_domain.clone(),
            node_ports: self.networks.service_node_port_range,
            encrypt: self.encrypt.clone(),
            access: self.access.clone(),
            node_monitor_grace: controllers::NODE_MONITOR_GRACE,
            peers: Arc::default(),
            etcd_urls: Vec::new(),
            load_balancer_pool: self.networks.pool().map_err(anyhow::Error::msg)?.to_string(),
            join: self.join.clone(),
        })
    }
}

/// Whether to print the join token, or a command that creates one.
enum TokenDisplay {
    Inline,
    ByCommand,
}

const DEFAULT_ETCD_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2379);

/// A running control plane. Dropping it aborts its tasks; [`ControlPlane::stop`] also drains requests and flushes the
/// store.
pub struct ControlPlane {
    pub server: apiserver::Server,
    pub store: store::Store,
    /// The advertise address, if it was detected and not configured.
    detected_ip: Option<IpAddr>,
    /// Tasks that should never return. One that does returns its name.
    tasks: JoinSet<&'static str>,
    /// The etcd API task, which runs until `stopping` is set.
    etcd: JoinSet<&'static str>,
    /// Set to true to stop the etcd API.
    stopping: watch::Sender<bool>,
}

impl ControlPlane {
    /// Starts the control plane. With `--join`, commits `rollback` as soon as the cluster has admitted this server,
    /// because from then on the cluster counts on this server's store.
    pub async fn start(config: Config, rollback: &mut Rollback) -> Result<ControlPlane> {
        let mut settings = config.api_server()?;
        let server_token = config.take_server_token(&mut settings)?;
        let networks = config.networks;
        let load_balancer_pool = networks.pool().map_err(anyhow::Error::msg)?;
        let is_address_detected = config.advertise_address.is_none() && config.bind.ip().is_unspecified();
        let etcd = listen_for_etcd(config.etcd, &mut settings).await?;
        let store_dir = store_dir(&config.data_dir);
        // A server that has a store is already a member.
        if let Some(token) = server_token.filter(|_| !store::store_exists(&store_dir)) {
            let join_request =
                apiserver::ServerJoinRequest { node: config.node, ..apiserver::ServerJoinRequest::of(&settings) };
            join::join(&config.join, &token, &config.data_dir, &store_dir, join_request).await?;
            rollback.commit();
        }
        join::clear_rejoin(&config.data_dir)?;
        let ca_key = config.data_dir.join("tls/ca.key");
        ensure!(
            store::store_exists(&store_dir) || !ca_key.exists(),
            "found the cluster CA key {} but no store in {}: rejoin the cluster with --join, restore a snapshot with `minik8s snapshot restore --in-place`, or move both directories aside to create a new cluster",
            ca_key.display(),
            store_dir.display()
        );
        let store_config = store::Config { quota_bytes: config.quota_bytes, ..store::Config::new(store_dir.clone()) };
        let opened = Store::open_in_cluster(store_config, settings.peers.clone()).await;
        let store = opened.with_context(|| format!("open the store in --data-dir {}", config.data_dir.display()))?;
        let server = tokio::select! {
            server = apiserver::Server::start(settings, store.clone()) => server.context("start the API server"),
            reason = store.stopped() => Err(anyhow::Error::new(reason).context("the store stopped")),
        };
        let server = match server {
            Ok(server) => server,
            Err(error) => {
                // Close the store so that a restart can open it.
                store.shutdown().await.context("close the store")?;
                return Err(error);
            }
        };
        let mut tasks = JoinSet::new();
        let controllers = controllers::Config {
            cluster_cidr: networks.cluster_cidr.parse().context("--cluster-cidr")?,
            load_balancer_pool,
            root_ca_pem: server.ca_pem().to_owned(),
            node_monitor_grace: controllers::NODE_MONITOR_GRACE,
        };
        let service = |user: &str| server.service(apiserver::Identity::master(user));
        let watchdog = Watchdog::default();
        let (for_health, for_metrics) = (watchdog.clone(), watchdog.clone());
        server.register_components(apiserver::ComponentProbes {
            health: Box::new(move || for_health.components()),
            write_metrics: Box::new(move |page| for_metrics.write_metrics(page)),
        });
        tasks.spawn(run_as_leader(
            store.membership(),
            service("system:kube-controller-manager"),
            service("system:kube-scheduler"),
            controllers,
            config.profiles,
            watchdog,
        ));
        if let Some(schedule) = config.snapshots {
            let schedule_task = snapshot::run_schedule(server.snapshots(), config.data_dir, schedule);
            tasks.spawn(async move {
                schedule_task.await;
                "the snapshot scheduler"
            });
        }
        let (mut etcd_tasks, stopping) = (JoinSet::new(), watch::Sender::new(false));
        if let Some((listener, listen)) = etcd {
            let (store, cluster, raft_thread) = (store.clone(), server.etcd_cluster(), server.raft_thread());
            let tls = server.etcd_tls();
            let tls = move || matches!(listen, EtcdListen::Tls(_)).then(&tls);
            let mut stopping = stopping.subscribe();
            etcd_tasks.spawn(async move {
                let shutdown = async { drop(stopping.wait_for(|stopping| *stopping).await) };
                store::etcd::serve(store, cluster, Some(raft_thread), listener, tls, shutdown).await;
                "the etcd API"
            });
        }
        let detected_ip = is_address_detected.then(|| server.advertised_address());
        Ok(ControlPlane { server, store, detected_ip, tasks, etcd: etcd_tasks, stopping })
    }

    /// Waits until a component stops unexpectedly. The server must then exit, or it would only appear healthy.
    pub async fn failed(&mut self) -> anyhow::Error {
        let result = tokio::select! {
            reason = self.store.stopped() => return anyhow::Error::new(reason).context("the store stopped"),
            Some(result) = self.tasks.join_next() => result,
            Some(result) = self.etcd.join_next() => result,
        };
        match result {
            Ok(component) => anyhow::anyhow!("{component} stopped unexpectedly: restart the server"),
            Err(panic) => anyhow::Error::new(panic).context("a server component panicked: restart the server"),
        }
    }

    /// Formats the instructions for joining an agent.
    fn join_instructions(&self, token_display: TokenDisplay, data_dir: &Path) -> String {
        match token_display {
            TokenDisplay::Inline => {
                let token = apiserver::derive_one_day_token(&self.server.join_token());
                format!("join with:  minik8s agent --join {} --token {token}", self.url())
            }
            TokenDisplay::ByCommand => format!(
                "to get a join command, run:  minik8s token create --print-join-command --data-dir {}",
                data_dir.display()
            ),
        }
    }

    fn url(&self) -> String {
        format!("https://{}", SocketAddr::new(self.server.advertised_address(), self.server.address().port()))
    }

    /// Drains in-flight requests, then closes the store.
    pub async fn stop(mut self) -> Result<()> {
        self.tasks.shutdown().await;
        // Transfer leadership first, so that in-flight requests can still be committed.
        self.store.step_down().await;
        self.stopping.send_replace(true);
        // The result of the etcd API task no longer matters.
        tokio::join!(self.server.shutdown(), async { while self.etcd.join_next().await.is_some() {} });
        self.store.shutdown().await.context("close the store")
    }
}

/// Binds the listener for the etcd API, if it is enabled.
async fn listen_for_etcd(
    requested: Option<EtcdListen>,
    settings: &mut apiserver::Config,
) -> Result<Option<(TcpListener, EtcdListen)>> {
    let listen = requested.unwrap_or(EtcdListen::Tls(DEFAULT_ETCD_ADDRESS));
    let (scheme, address) = match listen {
        EtcdListen::Tls(address) => ("https", address),
        EtcdListen::Plain(address) => ("http", address),
        EtcdListen::Disabled => return Ok(None),
    };
    match TcpListener::bind(address).await {
        Ok(listener) => {
            let mut address = listener.local_addr()?;
            if address.ip().is_unspecified() {
                address.set_ip(apiserver::advertise_address(settings));
            }
            settings.etcd_urls = vec![format!("{scheme}://{address}")];
            Ok(Some((listener, listen)))
        }
        Err(error) if requested.is_none() => {
            tracing::warn!(%error, "the etcd API is disabled: failed to listen on {address}; choose another address with --etcd-listen");
            Ok(None)
        }
        Err(error) => {
            Err(error).with_context(|| format!("cannot listen on {address}: choose another with --etcd-listen"))
        }
    }
}

/// Runs the scheduler and the controllers whenever this server is the leader. Returns the name of a component that
/// stopped unexpectedly.
async fn run_as_leader(
    mut membership: watch::Receiver<Membership>,
    controllers: Service,
    scheduler: Service,
    settings: controllers::Config,
    profiles: Profiles,
    watchdog: Watchdog,
) -> &'static str {
    loop {
        if membership.wait_for(Membership::is_leader).await.is_err() {
            return "the store";
        }
        let mut term = tokio::select! {
            term = controllers.begin_term() => term,
            wait_result = membership.wait_for(|membership| !membership.is_leader()) => if wait_result.is_err() { return "the store" } else { continue },
        };
        // `fenced_to` makes the API server reject these clients' writes once another leader has begun its term. The
        // informer caches sync after this point, so they include all writes of the previous leader.
        let (controllers, scheduler) = (controllers.fenced_to(&term), scheduler.fenced_to(&term));
        let mut components = JoinSet::new();
        let manager =
            Client::in_process(controllers.clone()).with_catalog(controllers.catalog()).with_watchdog(&watchdog);
        let scheduler = Client::in_process(scheduler).with_caches_of(&manager).with_watchdog(&watchdog);
        let scheduler = scheduler::run(scheduler, profiles.clone());
        components.spawn(async move {
            scheduler.await;
            "the scheduler"
        });
        let settings = settings.clone();
        components.spawn(async move {
            controllers::run(manager, settings).await;
            "the controllers"
        });
        tokio::select! {
            wait_result = membership.wait_for(|membership| !membership.is_leader()) => if wait_result.is_err() { return "the store" },
            () = term.ended() => {}
            Some(result) = components.join_next() => match result {
                Ok(component) => return component,
                Err(panic) => std::panic::resume_unwind(panic.into_panic()),
            },
        }
        tracing::info!("lost leadership; pausing the scheduler and controllers on this server");
        components.shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpStream,
        time::timeout,
    };

    use super::*;

    /// The HTTP/2 client preface, followed by an empty SETTINGS frame.
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    const READ_TIMEOUT: Duration = Duration::from_secs(20);

    /// Reads the next frame and returns its type, or `None` at the end of the stream.
    async fn frame(client: &mut TcpStream) -> Option<u8> {
        let mut head = [0; 9];
        timeout(READ_TIMEOUT, client.read_exact(&mut head)).await.expect("a frame in time").ok()?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        timeout(READ_TIMEOUT, client.read_exact(&mut vec![0; length as usize]))
            .await
            .expect("the frame payload in time")
            .ok()?;
        Some(head[3])
    }

    fn config(data_dir: &Path, bind: SocketAddr, etcd: EtcdListen) -> Config {
        let _ = rustls::crypto::ring::default_provider().install_default();
        Config {
            cluster_name: "minik8s".to_owned(),
            node: None,
            data_dir: data_dir.to_owned(),
            bind,
            advertise_address: None,
            join: Vec::new(),
            token: None,
            etcd: Some(etcd),
            quota_bytes: store::DEFAULT_QUOTA_BYTES,
            tls_sans: Vec::new(),
            networks: flags::Networks {
                cluster_cidr: "10.244.0.0/16".to_owned(),
                service_cidr: "10.96.0.0/16".to_owned(),
                cluster_dns: Ipv4Addr::new(10, 96, 0, 10).into(),
                cluster_domain: apiserver::DEFAULT_CLUSTER_DOMAIN.to_owned(),
                service_node_port_range: Default::default(),
                load_balancer_pool: Vec::new(),
            },
            encrypt: Vec::new(),
            access: apiserver::AccessControlFiles::default(),
            profiles: Profiles::default(),
            snapshots: None,
        }
    }

    #[tokio::test]
    async fn stop_sends_goaway_to_etcd_clients() {
        let dir = tempfile::tempdir().expect("a directory");
        let any_port = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0);
        let config = config(dir.path(), any_port, EtcdListen::Plain(any_port));
        let control_plane = ControlPlane::start(config, &mut Rollback::default()).await.expect("a control plane");
        let members = control_plane.store.snapshot().members();
        let url = &members.values().next().expect("the local member").client_urls[0];
        let mut client = TcpStream::connect(url.trim_start_matches("http://")).await.expect("connected");
        client.write_all(PREFACE).await.expect("sent");
        assert_eq!(frame(&mut client).await, Some(SETTINGS));
        let stopping = tokio::spawn(control_plane.stop());
        let mut seen = Vec::new();
        while let Some(frame_type) = frame(&mut client).await {
            seen.push(frame_type);
        }
        assert!(seen.contains(&GOAWAY), "{seen:?}");
        stopping.await.expect("no panic").expect("stopped");
    }
}
