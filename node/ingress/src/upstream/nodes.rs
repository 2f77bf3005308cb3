//! Knows the addresses and host ports of this machine and of the other nodes, and publishes this node's host ports.

use std::{
    collections::BTreeSet,
    future::pending,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use api::pod::is_terminal;
use client::{Cache, Client, ListParams, Patch, object};
use ingress_config::host_ports::{self as published, HostPort};
use k8s_openapi::api::core::v1::{ContainerPort, Node, Pod};
use parking_lot::RwLock;
use serde_json::json;
use shared::{agent_ports::program_ports, host_ports, node_addresses, pod_network, port_grant::Port};
use tokio::time::sleep;
use utils::Backoff;

use crate::{DEBOUNCE, changed};

/// The indexes of Nodes: by the addresses in their status, by all that they publish, and by those in the pod network.
const BY_STATUS_ADDRESS: &str = "status-address";
const BY_ADDRESS: &str = "address";
const BY_POD_NETWORK_ADDRESS: &str = "pod-network-address";
/// The index of pods by the numbers of their host ports.
const BY_HOST_PORT: &str = "host-port";

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalAddresses {
    /// Those at which the proxy listens besides the node IPs.
    pub selected: BTreeSet<IpAddr>,
    /// The kernel serves node ports and host ports at each of them.
    pub all: BTreeSet<IpAddr>,
}

#[derive(Default)]
pub struct Nodes {
    /// This node's addresses, which are known before the caches have synced.
    pub node_ips: Vec<IpAddr>,
    local: RwLock<LocalAddresses>,
    caches: Option<Caches>,
}

struct Caches {
    nodes: Arc<Cache<Node>>,
    /// A node may read only its own pods.
    pods: Arc<Cache<Pod>>,
}

impl Nodes {
    pub fn new(client: &Client, node_name: &str, node_ips: Vec<IpAddr>) -> Nodes {
        let nodes = client.cache::<Node>();
        nodes.add_index(BY_STATUS_ADDRESS, status_addresses);
        nodes.add_index(BY_ADDRESS, |node| node_addresses::all(node).map(|ip| ip.to_string()).collect());
        nodes.add_index(BY_POD_NETWORK_ADDRESS, pod_network_addresses);
        let pods = client.cache_with_selectors::<Pod>(ListParams::fields(format!("spec.nodeName={node_name}")));
        pods.add_index(BY_HOST_PORT, host_port_numbers);
        Nodes { node_ips, local: RwLock::default(), caches: Some(Caches { nodes, pods }) }
    }

    pub async fn synced(&self) {
        if let Some(caches) = &self.caches {
            tokio::join!(caches.nodes.synced(), caches.pods.synced());
        }
    }

    /// Advances with each change of the caches.
    pub fn revision(&self) -> u64 {
        self.caches.as_ref().map_or(0, |caches| caches.nodes.revision() + caches.pods.revision())
    }

    /// Returns whether they have changed.
    pub(super) fn set_local(&self, addresses: &LocalAddresses) -> bool {
        std::mem::replace(&mut *self.local.write(), addresses.clone()) != *addresses
    }

    /// Returns what [`Nodes::restore`] needs for a start without an API server.
    pub fn host_port_pods(&self) -> Vec<Pod> {
        let pods = self.caches.iter().flat_map(|caches| caches.pods.list());
        pods.filter_map(|pod| host_ports::relevant_fields(&pod)).collect()
    }

    pub fn restore(&self, pods: Vec<Pod>) {
        if let Some(caches) = &self.caches {
            caches.pods.preload(pods);
        }
    }

    /// Whether the proxy of any node may listen at an address. Only of this machine is it known where it does not.
    pub(super) fn may_have_proxy(&self, ip: IpAddr) -> bool {
        let is_selected = self.local.read().selected.contains(&ip);
        is_selected
            || self.node_ips.contains(&ip)
            || self.is_indexed(BY_STATUS_ADDRESS, ip)
            || (!self.is_local(ip) && self.is_indexed(BY_ADDRESS, ip))
    }

    pub(super) fn is_node(&self, ip: IpAddr) -> bool {
        self.is_local(ip) || self.is_indexed(BY_ADDRESS, ip) || self.is_indexed(BY_POD_NETWORK_ADDRESS, ip)
    }

    /// Whether an address in the pod network is another node's own.
    pub(super) fn is_remote_bridge(&self, ip: IpAddr) -> bool {
        !self.is_local(ip) && self.is_indexed(BY_POD_NETWORK_ADDRESS, ip)
    }

    /// Returns the host ports of any node at an address.
    pub(super) fn host_ports_at(&self, ip: IpAddr, port: Port) -> Vec<HostPort> {
        let Some(caches) = &self.caches else { return Vec::new() };
        let pods = caches.pods.by_index(BY_HOST_PORT, &port.number.to_string());
        let own = pods.iter().flat_map(|pod| host_ports_of(pod));
        let mut found = Vec::from_iter(own.filter(|it| it.is_at(port, ip, self.is_local(ip))));
        for node in self.others_at(ip) {
            found.extend(published::listed(annotation(&node), port).filter(|it| it.is_at(port, ip, true)));
        }
        found
    }

    /// Whether the kernel forwards a TCP port of a node's address to a pod. It does not before the pod has an address.
    pub(super) fn forwards_host_port(&self, ip: IpAddr, number: u16) -> bool {
        let Some(port) = Port::new(Some("TCP"), number.into()) else { return false };
        let host_ports = self.host_ports_at(ip, port);
        host_ports.iter().flat_map(|it| &it.targets).any(|target| target.is_ipv4() == ip.is_ipv4())
    }

    /// Whether the address is that of a node with too many host ports to list, and no program of it has the port.
    pub(super) fn may_have_unlisted_host_port(&self, ip: IpAddr, port: Port) -> bool {
        let nodes = self.others_at(ip);
        nodes.iter().any(|node| published::is_incomplete(annotation(node)) && !program_ports(node).contains(&port))
    }

    /// Keeps this node's host ports listed on its Node. A pod's ports are listed as soon as it is bound, and the kernel
    /// forwards them only once it runs. Runs until dropped.
    pub async fn publish_host_ports(&self, client: &Client, own_node: &Cache<Node>) {
        let Some(Caches { pods, .. }) = &self.caches else { return pending().await };
        let (mut pod_changes, mut node_changes) = (pods.subscribe(), own_node.subscribe());
        tokio::join!(pods.synced(), own_node.synced());
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            pod_changes.skip();
            node_changes.skip();
            let wanted = published::to_annotation(pods.list().iter().flat_map(|pod| host_ports_of(pod)).collect());
            if let Some(node) = own_node.list().pop()
                && object::annotation(&*node, published::ANNOTATION) != wanted.as_deref()
            {
                let patch = Patch::Merge(json!({"metadata": {"annotations": {published::ANNOTATION: wanted}}}));
                if let Err(error) = client.patch::<Node>("", object::name(&*node), &patch).await {
                    tracing::debug!(%error, "failed to annotate the node with its host ports; retrying");
                    backoff.sleep().await;
                    continue;
                }
            }
            backoff.reset();
            tokio::select! {
                () = changed(&mut pod_changes, |pod| !host_ports_of(pod).is_empty()) => {}
                () = changed(&mut node_changes, |_| true) => {}
            }
            sleep(DEBOUNCE).await;
        }
    }

    /// Returns the other nodes that have an address. What a node lists applies only there.
    fn others_at(&self, ip: IpAddr) -> Vec<Arc<Node>> {
        let Some(caches) = self.caches.as_ref().filter(|_| !self.is_local(ip)) else { return Vec::new() };
        let ip = ip.to_string();
        [BY_ADDRESS, BY_POD_NETWORK_ADDRESS].into_iter().flat_map(|index| caches.nodes.by_index(index, &ip)).collect()
    }

    fn is_local(&self, ip: IpAddr) -> bool {
        self.node_ips.contains(&ip) || self.local.read().all.contains(&ip)
    }

    fn is_indexed(&self, index: &str, ip: IpAddr) -> bool {
        self.caches.as_ref().is_some_and(|caches| !caches.nodes.by_index(index, &ip.to_string()).is_empty())
    }
}

fn status_addresses(node: &Node) -> Vec<String> {
    let entries = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    entries.filter_map(|entry| entry.address.parse::<IpAddr>().ok()).map(|ip| ip.to_string()).collect()
}

/// Returns the addresses of a node's bridge and tunnel device.
fn pod_network_addresses(node: &Node) -> Vec<String> {
    let Some(cidrs) = pod_network::pod_cidrs(node) else { return Vec::new() };
    let gateways = pod_network::gateways(cidrs);
    gateways.iter().chain(cidrs.iter().map(|cidr| cidr.base())).map(|ip| ip.to_string()).collect()
}

fn annotation(node: &Node) -> &str {
    object::annotation(node, published::ANNOTATION).unwrap_or_default()
}

/// A pod on the host network is one of the node's processes: the kernel forwards nothing to it.
fn host_ports_of(pod: &Pod) -> Vec<HostPort> {
    let spec = pod.spec.iter().filter(|spec| spec.host_network != Some(true) && !is_terminal(pod));
    let host_port = |port: &ContainerPort| {
        let host_ip = port.host_ip.as_deref().and_then(|ip| ip.parse::<IpAddr>().ok());
        let container_port = u16::try_from(port.container_port).ok()?;
        let ips = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
        Some(HostPort {
            port: Port::new(port.protocol.as_deref(), port.host_port?)?,
            host_ip: host_ip.filter(|ip| !ip.is_unspecified()),
            namespace: object::namespace(pod).to_owned(),
            targets: ips.filter_map(|it| Some(SocketAddr::new(it.ip.parse().ok()?, container_port))).collect(),
        })
    };
    spec.flat_map(host_ports::ports).filter_map(host_port).collect()
}

fn host_port_numbers(pod: &Pod) -> Vec<String> {
    let numbers: BTreeSet<u16> = host_ports_of(pod).iter().map(|it| it.port.number).collect();
    numbers.iter().map(u16::to_string).collect()
}
