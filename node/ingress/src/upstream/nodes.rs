//! Knows the addresses of this machine and of the other nodes, and this node's host ports.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api::pod::is_terminal;
use client::{Cache, Client, ListParams, object};
use k8s_openapi::api::core::v1::{Node, Pod};
use netdata::podnet::{host_ports, ipam, node_addresses, routes};
use parking_lot::RwLock;
use shared::views::service::Protocol;

/// The indexes of Nodes: by the addresses in their status, by all that they publish, and by those in the pod network.
const BY_STATUS_ADDRESS: &str = "status-address";
const BY_ADDRESS: &str = "address";
const BY_POD_NETWORK_ADDRESS: &str = "pod-network-address";
/// The index of pods by the numbers of their host ports.
const BY_HOST_PORT: &str = "host-port";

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

/// Where a host port leads.
pub struct HostPortTarget {
    pub namespace: String,
    /// `None` until the pod has an IP address.
    pub address: Option<SocketAddr>,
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

    /// Returns the pods of this node that have a host port at an address.
    pub(super) fn host_port_targets(&self, address: SocketAddr, protocol: Protocol) -> Vec<HostPortTarget> {
        let Some(caches) = &self.caches else { return Vec::new() };
        let is_at_address = |host_ip: Option<&str>| match host_ip.and_then(|ip| ip.parse::<IpAddr>().ok()) {
            Some(ip) if !ip.is_unspecified() => ip == address.ip(),
            _ => self.is_local(address.ip()),
        };
        let mut targets = Vec::new();
        for pod in caches.pods.by_index(BY_HOST_PORT, &address.port().to_string()) {
            let ips = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
            let pod_ip = ips.filter_map(|it| it.ip.parse::<IpAddr>().ok()).find(|ip| ip.is_ipv4() == address.is_ipv4());
            for port in pod.spec.iter().flat_map(host_ports::ports) {
                if port.host_port == Some(address.port().into())
                    && Protocol::parse(port.protocol.as_deref()) == Some(protocol)
                    && is_at_address(port.host_ip.as_deref())
                {
                    let address = pod_ip.zip(u16::try_from(port.container_port).ok()).map(SocketAddr::from);
                    targets.push(HostPortTarget { namespace: object::namespace(&*pod).to_owned(), address });
                }
            }
        }
        targets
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
    let Some(cidrs) = routes::pod_cidrs(node) else { return Vec::new() };
    let gateways = ipam::gateways(cidrs);
    gateways.iter().chain(cidrs.iter().map(|cidr| cidr.base())).map(|ip| ip.to_string()).collect()
}

/// A pod on the host network is one of the node's processes: the kernel forwards nothing to it.
fn host_port_numbers(pod: &Pod) -> Vec<String> {
    let spec = pod.spec.iter().filter(|spec| spec.host_network != Some(true) && !is_terminal(pod));
    let numbers: BTreeSet<i32> = spec.flat_map(host_ports::ports).filter_map(|port| port.host_port).collect();
    numbers.iter().map(i32::to_string).collect()
}
