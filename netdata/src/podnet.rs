//! Syncs the pod network with the Node objects: the bridge for this node's podCIDRs, and routes to other nodes'
//! podCIDRs.

pub(crate) mod addresses;
pub mod allowed_sources;
pub mod antispoof;
pub mod bandwidth;
pub mod cleanup;
pub mod cni;
pub mod host_ports;
pub mod ipam;
pub mod ipam_store;
pub mod links;
pub mod node_addresses;
mod policy_rules;
pub mod reservations;
pub mod route_sync;
pub mod routes;
pub mod tc;
pub mod vxlan;
pub mod wireguard;

use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api::{
    components::Component,
    net::{
        cidr::Cidr,
        ip_family::{Dual, Family, HasIpFamily},
    },
};
use client::{Cache, CacheUpdate, Client, Heartbeat, Patch, object, watchdog};
use k8s_openapi::api::core::v1::{Namespace, Node};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage, address::AddressScope, link::LinkAttribute};
use serde_json::json;
use shared::last_known::SERVER_GRACE;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use self::{
    allowed_sources::AllowedSource,
    cni::{Attachments, Cni},
    ipam_store::IpamStore,
    links::{BridgeSpec, DEFAULT_MTU, Links, PodLink},
    reservations::{KernelState, LinkAddress},
    route_sync::{FamilyNetwork, RouteSyncer},
    routes::{Peer, RouteKind, Routes},
    wireguard::{
        Interface, LinkConfig, challenge,
        plan::{ANNOTATION, Identity, KEY_ANNOTATION, overhead},
        selection::{LocalNode, Scope, published_key},
        verifier::{Verifier, check_overdue},
    },
};
use crate::{
    Config,
    error::{Error, Result},
    host::{monitor, sysctl},
    names::{LINK_PREFIX, Names},
    nft::{self, counters},
    status::{NetworkComponent, NetworkHealth},
};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A missing kernel module or a port in use seldom goes away by itself.
const ENCRYPTION_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Coalesces bursts of netlink events, such as one per route of a deleted link.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// This node's pod network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    /// The node's podCIDRs.
    pub pod_cidrs: Dual<Cidr>,
    pub bridge_index: u32,
    pub mtu: u32,
    pub anti_spoofing: AntiSpoofing,
}

impl Network {
    /// The bridge's addresses.
    pub fn gateways(&self) -> Dual<IpAddr> {
        ipam::gateways(self.pod_cidrs)
    }

    /// Describes the link of the pod with this primary IP.
    pub fn pod_link<'a>(&self, names: &Names, ip: IpAddr, netns: &'a Path) -> PodLink<'a> {
        PodLink {
            netns,
            name: names.pod_link(self.pod_cidrs.first(), ip),
            ips: ipam::pod_ips(self.pod_cidrs, ip),
            gateways: self.gateways(),
            mtu: self.mtu,
            bridge_index: self.bridge_index,
        }
    }
}

/// Whether to maintain the anti-spoofing rules. `Required` does not imply that they are installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AntiSpoofing {
    /// The rules are restored if they disappear.
    Required,
    /// The kernel does not support bridge rules; they are not retried.
    Unsupported,
}

/// The controller that maintains the bridge and routes.
pub struct PodNetworkController {
    client: Client,
    config: Arc<Config>,
    networks: Vec<FamilyNetwork>,
    links: Arc<Links>,
    nodes: Arc<Cache<Node>>,
    namespaces: Arc<Cache<Namespace>>,
    /// Whether the cluster last asked for encryption. It holds while `kube-system` is missing or unreadable.
    encrypts_public_traffic: AtomicBool,
    /// Whether the last sync of the WireGuard interface failed without `--wireguard`.
    encryption_failed: AtomicBool,
    verifier: Arc<Verifier>,
    network: watch::Sender<Option<Network>>,
    heartbeat: Arc<Heartbeat>,
    health: NetworkHealth,
}

impl PodNetworkController {
    pub fn new(
        client: &Client,
        config: Arc<Config>,
        links: Arc<Links>,
        network: watch::Sender<Option<Network>>,
        verifier: Arc<Verifier>,
        health: NetworkHealth,
    ) -> PodNetworkController {
        let networks = config.family_networks();
        let heartbeat = client.watchdog().register("loop/routes", watchdog::CONTROLLER_STALL_TIMEOUT);
        PodNetworkController {
            client: client.clone(),
            config,
            networks,
            links,
            nodes: client.cache(),
            namespaces: client.cache(),
            encrypts_public_traffic: AtomicBool::new(false),
            encryption_failed: AtomicBool::new(false),
            verifier,
            network,
            health,
            heartbeat,
        }
    }

    /// Runs until dropped.
    pub async fn run(self) {
        client::supervise(&self.heartbeat, || self.run_loop()).await;
    }

    async fn run_loop(&self) {
        let mut changes = self.nodes.subscribe();
        let mut route_syncers: Vec<RouteSyncer> = self.networks.iter().cloned().map(RouteSyncer::new).collect();
        let mut namespace_changes = self.namespaces.subscribe();
        let mut node_ips = self.verifier.watch_node_ips();
        let mut interface = Interface::new(&self.config);
        self.encrypts_public_traffic.fetch_or(wireguard::is_set_up(&self.config).await, Ordering::Relaxed);
        let mut table_deletions = monitor::watch_table_deletion(self.config.names.wireguard_table());
        let mut link_events = monitor::subscribe(self.config.cluster_cidr.families(), affects_routes);
        // A Namespace says which traffic must be encrypted.
        let synced = async { tokio::join!(self.nodes.synced(), self.namespaces.synced()) };
        if self.nodes.is_preloaded() {
            // After a reboot, routes to the last known nodes are better than none.
            _ = timeout(SERVER_GRACE, synced).await;
        } else {
            self.heartbeat.while_waiting(synced).await;
        }
        let mut scope = SyncScope::Full;
        loop {
            changes.skip();
            let wireguard_scope = self.wireguard_scope();
            let rotation = self.credential_rotation();
            let synced = self.sync(&mut route_syncers, &mut interface, scope).await;
            self.health.record(NetworkComponent::Routes, &synced);
            let failed = synced.is_err();
            let encryption_failed = self.encryption_failed.load(Ordering::Relaxed);
            let encryption_retry = sleep(ENCRYPTION_RETRY_INTERVAL);
            tokio::pin!(encryption_retry);
            scope = loop {
                self.heartbeat.beat();
                tokio::select! {
                    () = sleep(watchdog::HEARTBEAT_INTERVAL) => {}
                    update = changes.next() => match update {
                        None => return,
                        Some(CacheUpdate::Resync) => break SyncScope::NodesOnly,
                        // Ignore status heartbeats; routes depend on only a few fields.
                        Some(CacheUpdate::Change(change)) => {
                            if change.old.as_deref().map(routing_fields) != change.new.as_deref().map(routing_fields) {
                                break SyncScope::NodesOnly;
                            }
                        }
                    },
                    Some(()) = link_events.recv() => {
                        sleep(DEBOUNCE).await;
                        while link_events.try_recv().is_ok() {}
                        break SyncScope::Full;
                    }
                    Some(_) = namespace_changes.next() => {
                        if self.wireguard_scope() != wireguard_scope || self.credential_rotation() != rotation {
                            break SyncScope::NodesOnly;
                        }
                    }
                    Ok(()) = node_ips.changed() => break SyncScope::NodesOnly,
                    Some(()) = table_deletions.recv() => break SyncScope::Full,
                    () = &mut encryption_retry, if encryption_failed => break SyncScope::Full,
                    () = sleep(RETRY_INTERVAL), if failed => break SyncScope::Full,
                }
            };
        }
    }

    async fn sync(&self, route_syncers: &mut [RouteSyncer], interface: &mut Interface, scope: SyncScope) -> Result<()> {
        if scope == SyncScope::Full {
            interface.invalidate();
        }
        // If the Node is missing, keep the current network: pods are running and the Node will be re-registered.
        if let Some(pod_cidrs) = assigned_pod_cidrs(&self.config, &self.nodes) {
            self.ensure_network(pod_cidrs).await?;
        }
        let Some(network) = *self.network.borrow() else { return Ok(()) };
        let mut nodes = self.nodes.list();
        // Where the addresses of two nodes conflict, the older one is routed.
        nodes.sort_by_key(|node| node.metadata.creation_timestamp.as_ref().map(|created| created.0));
        let other_nodes = nodes.iter().filter(|node| node.metadata.name.as_deref() != Some(&*self.config.node_name));
        let subnets = RouteSyncer::local_networks(&self.links).await?;
        let mut results = Vec::new();
        if scope == SyncScope::Full {
            results.push(self.sync_mtu(network).await);
            results.push(self.restore_dns_address().await);
        }
        let local = LocalNode {
            scope: self.wireguard_scope(),
            node_ips: self.config.node_ips.iter().collect(),
            networks: &subnets,
            force_vxlan: self.config.force_vxlan,
        };
        let selection =
            local.select(other_nodes.clone(), self.config.cluster_cidr, |claims| self.verifier.set_claims(claims));
        let proofs = check_overdue(&selection.node_ips);
        self.verifier.set_node_addresses(other_nodes.clone().flat_map(|node| node_addresses::all(node)).collect());
        let has_new_key = self.credential_rotation().map_or(Ok(false), |rotation| interface.follow_rotation(&rotation));
        let wireguard = interface.sync(&self.links, self.wireguard_link(network), selection).await;
        // No traffic passes until the other nodes know the new key, so it is published before anything else is done.
        results.push(match has_new_key {
            Ok(true) => self.report_wireguard(wireguard.clone()).await,
            result => result.map(drop),
        });
        let link = if self.config.wireguard { Ok(()) } else { wireguard.clone().map(drop) };
        self.encryption_failed.store(link.is_err(), Ordering::Relaxed);
        self.health.record(NetworkComponent::Encryption, &link.and(proofs));
        // The other nodes have no route but that into the WireGuard interface, even if it has failed.
        let clear_nodes: Vec<&Node> =
            other_nodes.clone().map(Arc::as_ref).filter(|node| !local.encrypts_to(node)).collect();
        let local_node = self.nodes.get("", &self.config.node_name);
        for syncer in route_syncers {
            let node_ip = syncer.network().node_ip;
            let family = Family::of(node_ip);
            let Some(gateway) = network.gateways().get(family) else { continue };
            let peers: Vec<Peer> = clear_nodes.iter().filter_map(|node| routes::peer(node, family)).collect();
            let mut desired = routes::plan(&peers, node_ip, &subnets);
            if let Some(local_node) = &local_node {
                vxlan::reroute(&mut desired, local_node, other_nodes.clone().map(Arc::as_ref));
            }
            results.push(self.sync_routes(syncer, &desired, network.bridge_index, gateway, scope).await);
            // The routes may work without these rules. If they do not, the self-test says so.
            if scope == SyncScope::Full
                && let Err(error) = policy_rules::sync(&self.links, syncer.network()).await
            {
                tracing::warn!(error = utils::with_causes(&error), "failed to sync the routing policy rules");
            }
        }
        if let Some(local_node) = &local_node {
            let mode = vxlan::mode(self.config.force_vxlan, local_node, other_nodes.clone().map(Arc::as_ref));
            results.push(self.annotate(vxlan::MODE_ANNOTATION, mode.filter(|_| !self.config.wireguard)).await);
        }
        let signer = self.verifier.load_key().map(|identity| identity.to_string());
        results.push(self.annotate(challenge::ANNOTATION, signer.as_deref()).await);
        results.push(self.report_wireguard(wireguard).await);
        // A failure in one IP family does not block the other.
        results.into_iter().collect()
    }

    /// Publishes the key. Only with `--wireguard` is a failure one of the whole pod network.
    async fn report_wireguard(&self, synced: Result<Option<Identity>>) -> Result<()> {
        let identity = match synced {
            Ok(identity) => identity,
            Err(error) if self.config.wireguard => return Err(error),
            Err(Error::NoWireGuard | Error::Conflict(_)) => None,
            // The interface may still work, so the other nodes keep their sessions.
            Err(_) => return Ok(()),
        };
        let identity = identity.map(|identity| identity.to_string());
        self.annotate(ANNOTATION, identity.as_deref().filter(|_| self.config.wireguard)).await?;
        self.annotate(KEY_ANNOTATION, identity.as_deref()).await
    }

    fn wireguard_link(&self, network: Network) -> LinkConfig {
        // `sync_mtu` may have changed the MTU.
        let mtu = self.network.borrow().unwrap_or(network).mtu;
        let mtu = if self.config.wireguard { mtu } else { wireguard_mtu(&self.config, mtu) };
        LinkConfig { gateways: network.gateways(), mtu }
    }

    /// The latest rotation of all credentials. A preloaded cache has none: without a server, a new key could not be
    /// published.
    fn credential_rotation(&self) -> Option<String> {
        let namespace = self.namespaces.get("", "kube-system").filter(|_| !self.namespaces.is_preloaded())?;
        object::annotation(&*namespace, api::well_known::CREDENTIAL_ROTATION_ANNOTATION).map(str::to_owned)
    }

    fn wireguard_scope(&self) -> Scope {
        if self.config.wireguard {
            return Scope::AllNodes;
        }
        if let Some(scope) = Scope::of_cluster(&self.namespaces) {
            self.encrypts_public_traffic.store(scope == Scope::PublicAddresses, Ordering::Relaxed);
        }
        if self.encrypts_public_traffic.load(Ordering::Relaxed) { Scope::PublicAddresses } else { Scope::NoNodes }
    }

    async fn annotate(&self, annotation: &'static str, value: Option<&str>) -> Result<()> {
        let Some(node) = self.nodes.get("", &self.config.node_name) else { return Ok(()) };
        self.heartbeat.while_waiting(annotate(&self.client, &node, annotation, value)).await
    }

    /// Adds the cluster DNS address again if a network manager has removed it from the loopback interface.
    async fn restore_dns_address(&self) -> Result<()> {
        // Adding an existing address would cause an event, and so another sync.
        let exists = self.links.addresses().await?.iter().any(|address| address.ip == self.config.cluster_dns);
        if exists || shared::components::disabled(&self.namespaces).contains(Component::Dns) {
            return Ok(());
        }
        self.links.ensure_host_address(self.config.cluster_dns).await
    }

    /// Matches the bridge and pod MTUs to the uplink. Does nothing while the node IP is not assigned.
    async fn sync_mtu(&self, mut network: Network) -> Result<()> {
        let Some(mtu) = self.links.mtu_of(self.config.node_ips.first()).await? else { return Ok(()) };
        let (names, mtu) = (&self.config.names, pod_mtu(&self.config, mtu));
        if mtu != network.mtu {
            self.links.set_mtu(&names.bridge, mtu).await?;
            network.mtu = mtu;
            self.network.send_replace(Some(network));
            tracing::info!(mtu, "uplink MTU changed; updated the pod network MTU");
        }
        let (records, pod_cidr) = (IpamStore::open(&self.config.run_dir)?, network.pod_cidrs.first());
        let mut results = Vec::new();
        for port in self.links.ports_with_other_mtu(network.bridge_index, mtu).await? {
            let mut pod_ips = ipam::offsets(network.pod_cidrs).filter_map(|offset| pod_cidr.nth(offset));
            let ip = pod_ips.find(|ip| names.pod_link(pod_cidr, *ip) == port);
            // A pod without a record is being deleted.
            if let Some((ip, record)) = ip.and_then(|ip| Some((ip, records.get(ip)?))) {
                // A failure on one pod does not block the others.
                results.push(self.links.set_pod_mtu(&network.pod_link(names, ip, &record.netns)).await);
            }
        }
        results.into_iter().collect()
    }

    /// Syncs the routes of one IP family.
    async fn sync_routes(
        &self,
        syncer: &mut RouteSyncer,
        desired: &Routes,
        bridge: u32,
        gateway: IpAddr,
        scope: SyncScope,
    ) -> Result<()> {
        if scope == SyncScope::Full {
            route_sync::ensure_service_route(&self.links, syncer.network().service_cidr, bridge, gateway).await?;
            syncer.adopt(&self.links, desired).await?;
        }
        syncer.sync(&self.links, desired, gateway).await?;
        let has_direct_routes = desired.to.values().any(|(_, kind)| *kind == RouteKind::Direct);
        if has_direct_routes && self.links.is_bridged(syncer.network().node_ip).await? {
            sysctl::warn_if_bridge_calls_iptables(syncer.network().family());
        }
        Ok(())
    }

    async fn ensure_network(&self, pod_cidrs: Dual<Cidr>) -> Result<()> {
        if self.network.borrow().is_some_and(|network| network.pod_cidrs == pod_cidrs) {
            return Ok(());
        }
        let network = set_up(&self.config, &self.links, pod_cidrs).await?;
        save_pod_cidrs(&self.config, pod_cidrs)?;
        self.network.send_replace(Some(network));
        tracing::info!(pods = %pod_cidrs, gateway = %network.gateways(), "the pod network is up");
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncScope {
    /// Applies only what changed in the Node objects.
    NodesOnly,
    /// Also repairs kernel state that may have changed: MTUs, routes and the WireGuard interface.
    Full,
}

/// Returns the parts of a Node that routes depend on.
pub(crate) fn routing_fields(node: &Node) -> impl PartialEq {
    let peers = [Family::V4, Family::V6].map(|family| routes::peer(node, family));
    let annotations =
        [ANNOTATION, challenge::ANNOTATION, node_addresses::ANNOTATION].map(|it| object::annotation(node, it));
    (routes::pod_cidrs(node), peers, annotations, published_key(node), vxlan::annotations(node))
}

/// Sets or removes an annotation of this node's Node, unless it has that value.
pub(crate) async fn annotate(
    client: &Client,
    node: &Node,
    annotation: &'static str,
    value: Option<&str>,
) -> Result<()> {
    if object::annotation(node, annotation) == value {
        return Ok(());
    }
    let patch = Patch::Merge(json!({"metadata": {"annotations": {annotation: value}}}));
    let patched = client.patch::<Node>("", object::name(node), &patch).await;
    patched.map(drop).map_err(|error| Error::Annotate { annotation, source: Arc::new(error) })
}

fn pod_mtu(config: &Config, uplink_mtu: u32) -> u32 {
    if config.wireguard { wireguard_mtu(config, uplink_mtu) } else { uplink_mtu }
}

/// With IPv6 the result is at least the IPv6 minimum, even if the encrypted packets must then be fragmented.
fn wireguard_mtu(config: &Config, uplink_mtu: u32) -> u32 {
    let tunnel_mtu = uplink_mtu.saturating_sub(overhead(config.node_ips.first().family()));
    if config.cluster_cidr.get(Family::V6).is_some() { tunnel_mtu.max(route_sync::MIN_MTU_V6) } else { tunnel_mtu }
}

/// Returns the podCIDRs from this node's Node object.
fn assigned_pod_cidrs(config: &Config, nodes: &Cache<Node>) -> Option<Dual<Cidr>> {
    let pod_cidrs = routes::pod_cidrs(&*nodes.get("", &config.node_name)?)?;
    // A node that joined before the cluster became dual-stack has no configuration for the second family.
    Dual::from_values(pod_cidrs.iter().filter(|cidr| config.cluster_cidr.get(cidr.family()).is_some()))
}

/// Returns the podCIDRs for CNI plugins, falling back to the saved ones.
pub fn cni_pod_cidrs(config: &Config, nodes: &Cache<Node>) -> Result<Option<Dual<Cidr>>> {
    match assigned_pod_cidrs(config, nodes) {
        Some(pod_cidrs) => save_pod_cidrs(config, pod_cidrs).map(|()| Some(pod_cidrs)),
        None => Ok(saved_pod_cidrs(config)),
    }
}

/// Opens the CNI plugins, if configured, and removes the network left from the other mode.
pub async fn open_cni_plugins(config: &Config, links: &Links) -> Result<Option<Cni>> {
    let Some(dirs) = config.cni.clone() else { return migrate_from_cni(config, links).await.map(|()| None) };
    migrate_to_cni(config, links).await?;
    Cni::open(dirs, config.cluster_cidr.families().collect(), Attachments::new(&config.data_dir)).map(Some)
}

/// Removes the built-in pod network after a switch to CNI plugins.
async fn migrate_to_cni(config: &Config, links: &Links) -> Result<()> {
    if links.index(&config.names.bridge).await?.is_none() {
        return Ok(());
    }
    tracing::warn!("CNI plugins replace this node's own pod network (--cni-conf): re-creating its pods");
    IpamStore::open(&config.run_dir)?.clear()?;
    for network in config.family_networks() {
        route_sync::remove_all_routes(links, &network).await?;
    }
    cleanup::remove_bridge(links, &config.names).await
}

/// Detaches pods from the CNI plugins after a switch to the built-in network. Fails while an interface left by the
/// plugins holds a pod IP, since that interface is not ours to delete.
async fn migrate_from_cni(config: &Config, links: &Links) -> Result<()> {
    let attachments = Attachments::new(&config.data_dir);
    if !attachments.exist() {
        return Ok(());
    }
    if let Err(error) = attachments.del_all().await {
        tracing::warn!(%error, "failed to detach some pods from the previous CNI plugins");
    }
    let is_leftover = |LinkAddress { link, ip, .. }: &&LinkAddress| {
        !config.names.is_own_interface(link) && config.cluster_cidr.iter().any(|cidr| cidr.contains(*ip))
    };
    if let Some(LinkAddress { link, ip, .. }) =
        KernelState::read(links, std::iter::empty()).await?.addresses.iter().find(is_leftover)
    {
        return Err(Error::Conflict(format!(
            "the previous CNI plugins left {link} with the pod address {ip}: run `ip link delete {link}`, or \
             pass --cni-conf again"
        )));
    }
    tracing::warn!("this node's own pod network replaces CNI plugins (no --cni-conf): re-creating its pods");
    attachments.remove()
}

/// Creates the bridge and its anti-spoofing rules.
pub async fn set_up(config: &Config, links: &Links, pod_cidrs: Dual<Cidr>) -> Result<Network> {
    let mtu = pod_mtu(config, links.mtu_of(config.node_ips.first()).await?.unwrap_or(DEFAULT_MTU));
    let bridge = links.ensure_bridge(&BridgeSpec { name: &config.names.bridge, pod_cidrs, mtu }).await?;
    for gateway in ipam::gateways(pod_cidrs).iter() {
        if let Some(service_cidr) = config.service_cidr.get(Family::of(gateway)) {
            route_sync::ensure_service_route(links, service_cidr, bridge, gateway).await?;
        }
    }
    tc::sweep(links, &config.names, pod_cidrs, &IpamStore::open(&config.run_dir)?).await?;
    let anti_spoofing = apply_anti_spoofing(&config.names, pod_cidrs, &config.allowed_sources).await;
    Ok(Network { pod_cidrs, bridge_index: bridge, mtu, anti_spoofing })
}

/// Fails unless the anti-spoofing rules are in the kernel, or can be installed now.
pub async fn require_anti_spoofing(config: &Config, pod_cidrs: Dual<Cidr>) -> Result<()> {
    let Config { names, allowed_sources, .. } = config;
    if counters::exists(nft::netlink::AddressFamily::Bridge, &names.table, antispoof::COUNTER).await {
        return Ok(());
    }
    let installed = nft::apply_text(&antispoof::replace(names, pod_cidrs, allowed_sources)).await;
    installed.map_err(|error| Error::NoAntiSpoofing { source: Arc::new(error) })
}

/// Installs the anti-spoofing rules. Without them, the pods that already run keep their network.
pub async fn apply_anti_spoofing(names: &Names, pod_cidrs: Dual<Cidr>, allowed: &[AllowedSource]) -> AntiSpoofing {
    let Err(error) = nft::apply_text(&antispoof::replace(names, pod_cidrs, allowed)).await else {
        return AntiSpoofing::Required;
    };
    tracing::warn!(%error, "failed to install anti-spoofing rules; running pods can use each other's IPs");
    // Only a rejection by nft shows that the kernel lacks support. After other errors, report `Required`, so that the
    // missing rules are restored later.
    if let Error::Nft { .. } = error { AntiSpoofing::Unsupported } else { AntiSpoofing::Required }
}

/// Returns the saved podCIDRs, which let pods start while the API server is unreachable.
pub fn saved_pod_cidrs(config: &Config) -> Option<Dual<Cidr>> {
    fs::read_to_string(pod_cidr_file(config)).ok()?.trim().parse().ok()
}

fn save_pod_cidrs(config: &Config, pod_cidrs: Dual<Cidr>) -> Result<()> {
    let path = pod_cidr_file(config);
    if saved_pod_cidrs(config) == Some(pod_cidrs) {
        return Ok(());
    }
    fs::write(&path, format!("{pod_cidrs}\n")).map_err(Error::file("write", &path))
}

fn pod_cidr_file(config: &Config) -> PathBuf {
    config.data_dir.join("network/pod-cidr")
}

/// Returns whether a netlink event may have removed or bypassed a route, or changed a local subnet. Pod links are
/// ignored.
pub(crate) fn affects_routes(message: &RouteNetlinkMessage) -> bool {
    match message {
        RouteNetlinkMessage::DelRoute(route) => route_sync::is_ours(route),
        RouteNetlinkMessage::NewRule(_) | RouteNetlinkMessage::DelRule(_) => true,
        // Ignore IPv6 link-local addresses, which every pod link has.
        RouteNetlinkMessage::NewAddress(address) | RouteNetlinkMessage::DelAddress(address) => {
            address.header.family != AddressFamily::Inet6 || address.header.scope != AddressScope::Link
        }
        RouteNetlinkMessage::NewLink(link) => {
            let name =
                link.attributes.iter().find_map(|a| if let LinkAttribute::IfName(n) = a { Some(n) } else { None });
            !name.is_some_and(|name| name.starts_with(LINK_PREFIX))
        }
        _ => false,
    }
}
