//! Starts the pod network and adapts it for pod workers, which may already be waiting for it.

pub(crate) mod named_netns;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api::cluster_api::NodeNetwork;
use client::{Client, events::EventNote};
use futures_util::future::BoxFuture;
use host::{
    paths::{Paths, host_layout},
    util::fs_tree::children,
};
use k8s_openapi::api::core::v1::Pod;
use netdata::{
    Cidr, Dual, Family, Netdata,
    names::Names,
    podnet::{
        allowed_sources::AllowedSource,
        cni::{NetworkMode, PodNetworkStatus},
        reservations,
        reservations::{HeldClaim, PriorState},
    },
    proxy::node_port_addresses::NodePortSelector,
};
use runtime::Runtime;
use shared::avoided_nodes::AvoidedNodes;
use tokio::sync::watch;
use utils::{Backoff, with_causes};

use self::named_netns::NamedNetns;
use crate::{
    Config, Error,
    backend::{BackendFuture, PodNetwork},
    events::Events,
    registration::{node_id, source_address},
};

/// How long a pod waits for the network to come up. After this, its network setup fails with an event and is retried.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Backoff bounds for starting the network.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The host's resolver configuration.
const DEFAULT_RESOLV_CONF: &str = "/etc/resolv.conf";

/// The flags for DNS and for routes between nodes.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Replaces the host's `/etc/resolv.conf`. An empty path stands for an empty file, as it does for the kubelet.
    pub resolv_conf: Option<PathBuf>,
    /// Whether nodes on the same link are reached by VXLAN too.
    pub force_vxlan: bool,
    /// If set, this node probes and avoids no other node.
    pub disable_failure_detector: bool,
    pub allowed_sources: Vec<AllowedSource>,
    /// Whether pods start even if the anti-spoofing rules cannot be installed.
    pub allow_pod_spoofing: bool,
    /// The ranges, besides pods and nodes, that may connect to pods, cluster IPs and cluster DNS.
    pub routed_clients: Vec<Cidr>,
    /// Empty for all of the machine's addresses.
    pub node_port_addresses: Vec<NodePortSelector>,
}

impl Settings {
    /// Returns the file that pods' DNS settings and the upstream servers of cluster DNS come from.
    pub fn resolv_conf(&self) -> PathBuf {
        self.resolv_conf.clone().unwrap_or_else(|| DEFAULT_RESOLV_CONF.into())
    }

    pub fn validate(&self) -> Result<(), Error> {
        let Some(path) = self.resolv_conf.as_ref().filter(|path| !path.as_os_str().is_empty()) else { return Ok(()) };
        let unreadable = |error| Error::Refused(format!("--resolv-conf: cannot read {}: {error}", path.display()));
        std::fs::read_to_string(path).map(drop).map_err(unreadable)
    }
}

/// A network that may not be up yet.
#[derive(Clone)]
pub struct Network {
    /// `None` until the network is up.
    netdata: watch::Receiver<Option<Arc<Netdata>>>,
    pod_cidrs: watch::Receiver<Option<Dual<Cidr>>>,
    mode: NetworkMode,
    /// `None` if the node does not show its pods in `/var/run/netns`.
    named_netns: Option<NamedNetns>,
}

impl Network {
    /// Creates a network that is not up yet, and the senders that announce it.
    pub fn new(mode: NetworkMode) -> (Network, NetworkPublisher) {
        let not_yet = Err("the node's pod network is not up yet".to_owned());
        let (network, pod_cidrs, ready) =
            (watch::Sender::new(None), watch::Sender::new(None), watch::Sender::new(not_yet));
        (
            Network { netdata: network.subscribe(), pod_cidrs: pod_cidrs.subscribe(), mode, named_netns: None },
            NetworkPublisher { network, pod_cidrs, ready },
        )
    }

    /// Shows the namespaces of running and future pods on the host, if this is its primary node or has CNI plugins.
    pub fn name_namespaces(&mut self, config: &Config, node_id: &str, runtime: &Runtime) {
        let names = NamedNetns::of_node(node_id);
        // After a switch to the built-in network, the plugins still need the names to detach their pods.
        if config.cni.is_none() && !host_layout::is_primary(&config.run_dir) && names.is_empty() {
            return;
        }
        let dirs = children(&config.run_dir.join("pods"));
        let uids = dirs.iter().filter_map(|dir| dir.file_name()?.to_str());
        let pods: Vec<_> = uids.map(|uid| (uid.to_owned(), runtime.netns_path(uid))).collect();
        if let Err(error) = self.named_netns.insert(names).sync(&pods) {
            tracing::warn!(%error, "failed to update /var/run/netns");
        }
    }

    /// Changes a pod's name in `/var/run/netns`. A failure is logged, since few plugins need the name.
    async fn change_name<T: Send + 'static>(
        &self,
        pod_uid: &str,
        change: impl FnOnce(&NamedNetns, &str) -> std::io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let names = self.named_netns.clone()?;
        let uid = pod_uid.to_owned();
        let result = utils::spawn_blocking(move || change(&names, &uid)).await.ok()?;
        result.inspect_err(|error| tracing::warn!(pod = pod_uid, %error, "failed to update /var/run/netns")).ok()
    }

    pub fn current(&self) -> Option<Arc<Netdata>> {
        self.netdata.borrow().clone()
    }

    /// Publishes the failure detector's verdicts from when the network is up.
    pub async fn forward_avoided_nodes(mut self, sender: watch::Sender<AvoidedNodes>) {
        drop(self.netdata.wait_for(Option::is_some).await);
        let Some(mut nodes) = self.current().map(|netdata| netdata.watch_avoided()) else { return };
        nodes.mark_changed();
        while nodes.changed().await.is_ok() {
            sender.send_replace(nodes.borrow_and_update().clone());
        }
    }

    async fn wait(&self) -> Result<Arc<Netdata>, String> {
        let mut up = self.netdata.clone();
        let found = tokio::time::timeout(READY_TIMEOUT, up.wait_for(Option::is_some)).await;
        let Ok(Ok(network)) = found else { return Err("the node's pod network is not up".to_owned()) };
        network.clone().ok_or_else(|| "the node's pod network is not up".to_owned())
    }
}

impl PodNetwork for Network {
    fn attach<'a>(&'a self, netns: PathBuf, pod: &'a Pod) -> BackendFuture<'a, Vec<IpAddr>, String> {
        Box::pin(async move {
            let network = self.wait().await?;
            let pin = netns.clone();
            let named = self.change_name(client::object::uid(pod), move |names, uid| names.add(uid, &pin)).await;
            // The built-in network frees an address once its path is gone, which `ip netns delete` must not cause.
            let netns = named.filter(|_| self.mode != NetworkMode::Bridge).unwrap_or(netns);
            let ips = network.attach(&netns, pod).await.map_err(|error| with_causes(&error))?;
            Ok(ips.iter().collect())
        })
    }

    fn detach(&self, pod_uid: String) -> BackendFuture<'_, (), String> {
        Box::pin(async move {
            let detach = async { self.wait().await?.detach(&pod_uid).await.map_err(|error| with_causes(&error)) };
            let result = detach.await;
            // Also after a failure, because the sandbox is removed regardless.
            self.change_name(&pod_uid, NamedNetns::remove).await;
            result
        })
    }

    fn mode(&self) -> NetworkMode {
        self.mode
    }

    fn check<'a>(&'a self, pod_uid: &'a str) -> BoxFuture<'a, PodNetworkStatus> {
        Box::pin(async move {
            let network = self.netdata.clone().wait_for(Option::is_some).await.ok().and_then(|up| up.clone());
            match network {
                Some(network) => network.check(pod_uid).await,
                // The agent is stopping. Report the pod as connected, so that its sandbox is not re-created.
                None => PodNetworkStatus::Connected,
            }
        })
    }

    fn pod_cidrs(&self) -> watch::Receiver<Option<Dual<Cidr>>> {
        self.pod_cidrs.clone()
    }
}

/// Returns the event for a pod that asks Multus for further interfaces, if no plugin is called.
pub fn ignored_networks(pod: &Pod, mode: NetworkMode) -> Option<EventNote> {
    const ANNOTATIONS: [&str; 2] = ["k8s.v1.cni.cncf.io/networks", "v1.multus-cni.io/default-network"];
    let is_set = |name: &&str| client::object::annotation(pod, name).is_some_and(|value| !value.is_empty());
    let name = ANNOTATIONS.into_iter().find(is_set).filter(|_| mode == NetworkMode::Bridge)?;
    let message = format!(
        "The annotation {name} has no effect, because the built-in pod network does not call Multus: start the node \
         with --cni-conf, or use hostNetwork"
    );
    Some(EventNote::warning(shared::foreign::IGNORED_REASON, message))
}

fn parse_cidrs(text: &str) -> Result<Dual<Cidr>, Error> {
    text.parse().map_err(|_| Error::Refused(format!("the server sent an invalid CIDR: {text:?}")))
}

/// Returns the cluster's IP families, primary first.
pub fn families(cluster: &NodeNetwork) -> Result<impl Iterator<Item = Family>, Error> {
    Ok(parse_cidrs(&cluster.cluster_cidr)?.families())
}

/// Returns the node's IP for each cluster family, primary first, given the IP that it joined with.
pub fn node_ips(config: &Config, join_ip: IpAddr, cluster: &NodeNetwork) -> Result<Dual<IpAddr>, Error> {
    let mut families = families(cluster)?;
    let (primary, second) = (families.next(), families.next());
    if let Some(primary) = primary.filter(|primary| *primary != Family::of(join_ip)) {
        return Err(Error::Refused(format!(
            "the cluster's primary IP family is {}, but the node IP is {join_ip}: list an address of that family first in --node-ip",
            primary.name()
        )));
    }
    let Some(second) = second else { return Ok(join_ip.into()) };
    let configured = config.node_ips.map(|ips| ips.get(second));
    match configured.unwrap_or_else(|| source_address::other_family_address(join_ip)) {
        Some(other) => Ok(Dual::from_values([join_ip, other]).unwrap_or(join_ip.into())),
        None => {
            tracing::warn!(
                "other nodes cannot reach this node's pods over {}: neither the host nor --node-ip has such an address",
                second.name()
            );
            Ok(join_ip.into())
        }
    }
}

/// Builds the configuration of `netdata`, the network data plane. `id` is the node ID. `node_ips` may be `None` where
/// addresses do not matter, as in conflict checks and cleanup.
pub fn settings(
    config: &Config,
    node_ips: Option<Dual<IpAddr>>,
    cluster: &NodeNetwork,
    id: &str,
) -> Result<netdata::Config, Error> {
    let cluster_cidr = parse_cidrs(&cluster.cluster_cidr)?;
    let service_cidr = parse_cidrs(&cluster.service_cidr)?;
    let node_cidrs = Vec::from_iter(
        node_ips.iter().flat_map(|ips| ips.iter()).filter_map(|ip| Cidr::containing(ip, Family::of(ip).bits())),
    );
    for AllowedSource { cidr, .. } in &config.network.allowed_sources {
        if let Some(own) = cluster_cidr
            .iter()
            .chain(service_cidr.iter())
            .chain(node_cidrs.iter().copied())
            .find(|own| own.overlaps(*cidr))
        {
            return Err(Error::Refused(format!(
                "--allowed-pod-sources: {cidr} overlaps {own}, which pods, Services or this node use"
            )));
        }
    }
    Ok(netdata::Config {
        names: Names::new(id),
        node_name: config.node_name.clone(),
        node_ips: node_ips.unwrap_or_else(|| cluster_cidr.map(|cidr| Family::of(cidr.base()).unspecified())),
        cluster_cidr,
        service_cidr,
        cluster_dns: cluster.cluster_dns,
        cluster_domain: cluster.cluster_domain.clone(),
        resolv_conf: config.network.resolv_conf(),
        dev_host_ips: config.dev.as_ref().and_then(|dev| Some(dev.host_ips.or(node_ips)?.iter().collect())),
        local_only: config.dev.as_ref().and_then(|dev| dev.local_only.clone()),
        dns_standby: None,
        data_dir: config.data_dir.clone(),
        run_dir: config.run_dir.clone(),
        cni: config.cni.clone(),
        wireguard: config.wireguard,
        wireguard_port: config.wireguard_port,
        allowed_sources: config.network.allowed_sources.clone(),
        // A development cluster has one user, who often cannot choose the kernel.
        allow_pod_spoofing: config.network.allow_pod_spoofing || config.dev.is_some(),
        routed_clients: config.network.routed_clients.clone(),
        node_port_addresses: config.network.node_port_addresses.clone(),
        force_vxlan: config.network.force_vxlan,
        disable_failure_detector: config.network.disable_failure_detector,
    })
}

/// Checks for conflicts with other nodes on this host.
pub async fn check_conflicts(config: &Config, cluster: &NodeNetwork) -> Result<(), Error> {
    check_wireguard(config).await?;
    let settings = settings(config, None, cluster, &stored_node_id(config))?;
    let checked = reservations::check(Path::new(reservations::DIR), &settings.claim(), settings.prior_state()).await;
    checked.map_err(conflict_error)
}

/// Checks that WireGuard is usable, if it is enabled.
pub async fn check_wireguard(config: &Config) -> Result<(), Error> {
    if !config.wireguard {
        return Ok(());
    }
    netdata::podnet::wireguard::check(&Names::new(&stored_node_id(config)), config.wireguard_port)
        .await
        .map_err(conflict_error)
}

/// Empty before the node's first start.
fn stored_node_id(config: &Config) -> String {
    node_id::load(&Paths::new(&config.data_dir).agent_dir()).map_or_else(String::new, |identity| identity.id)
}

fn conflict_error(error: netdata::Error) -> Error {
    match error {
        netdata::Error::Conflict(reason) => Error::Refused(reason),
        error => Error::Network(error),
    }
}

/// Reserves the node's network resources before anything on the host is changed.
pub async fn claim(settings: &netdata::Config, prior_state: PriorState) -> Result<HeldClaim, Error> {
    HeldClaim::acquire(Path::new(reservations::DIR), &settings.claim(), prior_state).await.map_err(conflict_error)
}

/// Whether pods can be connected, and why not.
pub type NetworkState = Result<(), String>;

/// Publishes the pod network and its state.
pub struct NetworkPublisher {
    network: watch::Sender<Option<Arc<Netdata>>>,
    pod_cidrs: watch::Sender<Option<Dual<Cidr>>>,
    pub ready: watch::Sender<NetworkState>,
}

/// Starts the pod network with retries, then runs it and publishes its state until dropped. Logs a failure and its
/// recovery once each.
pub async fn bring_up(
    settings: netdata::Config,
    claim: Arc<HeldClaim>,
    client: Client,
    events: Events,
    publisher: NetworkPublisher,
) {
    for family in settings.unrestricted_node_port_families() {
        let family = family.name();
        tracing::warn!("node ports are served at all {family} addresses, because --nodeport-addresses names none");
    }
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mut last_error = None;
    let network = loop {
        match Netdata::start(settings.clone(), Arc::clone(&claim), client.clone()).await {
            Ok(network) => break Arc::new(network),
            Err(error) => {
                let text = with_causes(&error);
                if last_error.as_ref() != Some(&text) {
                    tracing::error!(error = text, "failed to start the pod network; retrying");
                    publisher.ready.send_modify(|current| *current = Err(text.clone()));
                    last_error = Some(text);
                }
            }
        }
        backoff.sleep().await;
    };
    if last_error.is_some() {
        tracing::warn!("the pod network is up now");
    }
    let mut networks = network.watch_network();
    publisher.network.send_replace(Some(Arc::clone(&network)));
    let publish_state = |failure: Option<String>| {
        publisher.ready.send_if_modified(|current| {
            let new = failure.map_or(Ok(()), Err);
            let changed = *current != new;
            *current = new;
            changed
        });
    };
    let publish_pod_cidrs = async {
        loop {
            let pod_cidrs = networks.borrow_and_update().map(|network| network.pod_cidrs);
            publisher.pod_cidrs.send_if_modified(|published| std::mem::replace(published, pod_cidrs) != pod_cidrs);
            if networks.changed().await.is_err() {
                // Keep the senders alive, so that receivers do not see a closed channel.
                return std::future::pending::<()>().await;
            }
        }
    };
    let record_event = |note| events.node(&settings.node_name, note);
    tokio::join!(network.health().forward(publish_state), publish_pod_cidrs, network.self_test(&client, &record_event));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_must_be_readable_or_empty() {
        let settings = |path: &str| Settings { resolv_conf: Some(path.into()), ..Settings::default() };
        assert_eq!(Settings::default().resolv_conf(), Path::new("/etc/resolv.conf"));
        for path in ["", "/dev/null"] {
            assert!(settings(path).validate().is_ok(), "{path}");
            assert_eq!(settings(path).resolv_conf(), Path::new(path));
        }
        for path in ["/", "/no/such/file"] {
            let error = settings(path).validate().expect_err(path).to_string();
            assert!(error.contains(&format!("--resolv-conf: cannot read {path}: ")), "{error}");
        }
    }
}
