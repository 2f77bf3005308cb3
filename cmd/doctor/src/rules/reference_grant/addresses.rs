//! Finds where the addresses of ExternalName Services and manual endpoints lead, as the ingress does.

use std::{
    collections::{HashMap, HashSet},
    net::{IpAddr, SocketAddr},
};

use api::well_known::SERVICE_NAME_LABEL;
use shared::{network_policy::MANAGED_BY, views::endpoint_slice::SELECTOR_MANAGER};

use crate::{
    graph::Id,
    index::Index,
    views::{
        View,
        network::{EndpointSlice, Service, ServicePort},
        pod::Pod,
    },
};

/// What the ingress does not connect to for the namespace `from`.
pub struct Refusal<'a> {
    pub from: &'a str,
    pub target: Target<'a>,
    /// How the address leads there, unless that is plain.
    pub evidence: String,
}

pub enum Target<'a> {
    /// No ReferenceGrant opens it.
    Service(&'a Service),
    /// No Service leads to this port of the pod, so no ReferenceGrant can open it.
    Port(&'a Pod, u16),
}

/// Something that an address leads to.
enum Owner<'a> {
    /// With the port, if the Service has it.
    Service(&'a Service, Option<&'a ServicePort>),
    /// A pod at its own address. Unless a Service selects it, the ingress does not know its namespace.
    Pod(&'a Pod),
    /// A pod behind a host port, with its container port.
    HostPort(&'a Pod, u16),
}

pub struct Addresses<'i, 'a> {
    index: &'i Index<'a>,
    cluster_ips: HashMap<IpAddr, &'a Service>,
    external_ips: HashMap<IpAddr, Vec<&'a Service>>,
    node_ports: HashMap<u16, Vec<&'a Service>>,
    pods: HashMap<IpAddr, &'a Pod>,
    nodes: HashMap<IpAddr, Id<'a>>,
    /// By pod.
    selecting: HashMap<Id<'a>, Vec<&'a Service>>,
    /// The slices that no selector has filled, by the namespace and name of their Service.
    manual_slices: HashMap<(&'a str, &'a str), Vec<&'a EndpointSlice>>,
}

impl<'i, 'a> Addresses<'i, 'a> {
    pub fn new(index: &'i Index<'a>) -> Addresses<'i, 'a> {
        let cluster = index.cluster;
        let pods = index.pods.iter().filter(|pod| !pod.spec.host_network && !pod.is_finished());
        let mut all = Addresses {
            index,
            cluster_ips: cluster
                .services
                .iter()
                .filter_map(|it| Some((it.spec.cluster_ip.parse().ok()?, it)))
                .collect(),
            external_ips: HashMap::new(),
            node_ports: HashMap::new(),
            pods: pods.filter_map(|pod| Some((pod.status.pod_ip.parse().ok()?, *pod))).collect(),
            nodes: cluster.nodes.iter().flat_map(|node| node.ips().map(|ip| (ip, node.id()))).collect(),
            selecting: HashMap::new(),
            manual_slices: HashMap::new(),
        };
        for service in cluster.services.iter() {
            let ips = service.status.load_balancer.ingress.iter().map(|it| &it.ip).chain(&service.spec.external_ips);
            for ip in ips.filter_map(|ip| ip.parse().ok()) {
                all.external_ips.entry(ip).or_default().push(service);
            }
            for port in service.spec.ports.iter().filter(|port| port.node_port != 0) {
                all.node_ports.entry(port.node_port).or_default().push(service);
            }
            for pod in index.backends(service).into_iter().flat_map(|group| &group.pods) {
                all.selecting.entry(pod.id()).or_default().push(service);
            }
        }
        for slice in cluster.endpoint_slices.iter() {
            let labels = &slice.metadata.labels;
            let Some(service) = labels.get(SERVICE_NAME_LABEL) else { continue };
            let is_deleting = slice.metadata.deletion_timestamp.is_some();
            if is_deleting || labels.get(MANAGED_BY).is_none_or(|manager| manager != SELECTOR_MANAGER) {
                all.manual_slices.entry((slice.namespace(), service.as_str())).or_default().push(slice);
            }
        }
        all
    }

    /// Checks an address that the name of an ExternalName Service in `from` resolves to.
    pub fn check_alias(&self, from: &'a str, address: SocketAddr, protocol: &str) -> Option<Refusal<'a>> {
        self.owners(address, protocol).into_iter().find_map(|owner| {
            self.check_owner(from, &owner, address, protocol).or_else(|| match owner {
                Owner::Service(service, port) => self.check_endpoints(service, port?),
                _ => None,
            })
        })
    }

    /// Checks the manual endpoints of a Service's port, and those of the Services that they name.
    pub fn check_endpoints(&self, service: &'a Service, port: &'a ServicePort) -> Option<Refusal<'a>> {
        let mut visited = HashSet::new();
        let mut unchecked = vec![(service, port)];
        while let Some((service, port)) = unchecked.pop() {
            if !visited.insert((service.id(), &port.name)) {
                continue;
            }
            for address in self.manual_endpoints(service, port) {
                for owner in self.owners(address, &port.protocol) {
                    // Operators list their own pods in this way, such as a database's leader.
                    if matches!(owner, Owner::Pod(pod) if !self.selecting.contains_key(&pod.id())) {
                        continue;
                    }
                    if let Some(refusal) = self.check_owner(service.namespace(), &owner, address, &port.protocol) {
                        return Some(refusal);
                    }
                    if let Owner::Service(next, Some(next_port)) = owner {
                        unchecked.push((next, next_port));
                    }
                }
            }
        }
        None
    }

    fn check_owner(
        &self,
        from: &'a str,
        owner: &Owner<'a>,
        address: SocketAddr,
        protocol: &str,
    ) -> Option<Refusal<'a>> {
        let (target, evidence) = match *owner {
            Owner::Service(service, _) => {
                let target = (!self.index.is_granted(from, service)).then_some(Target::Service(service))?;
                (target, format!("{address} is an address or node port of that Service"))
            }
            Owner::Pod(pod) if !self.selecting.contains_key(&pod.id()) => {
                let is_known = self.index.cluster.services.covers(pod.namespace());
                (is_known.then_some(Target::Port(pod, address.port()))?, format!("{address} is a pod's address"))
            }
            Owner::Pod(pod) => {
                (self.check_pod(from, pod, address.port(), protocol)?, format!("{address} is a pod's address"))
            }
            Owner::HostPort(pod, port) => {
                (self.check_pod(from, pod, port, protocol)?, format!("{address} is a pod's host port"))
            }
        };
        Some(Refusal { from, target, evidence })
    }

    /// A grant opens only the ports to which its Service leads. A headless one without ports leads to all.
    fn check_pod(&self, from: &str, pod: &'a Pod, number: u16, protocol: &str) -> Option<Target<'a>> {
        let is_target =
            |port: &ServicePort| port.protocol == protocol && pod.port_number(&port.target(), protocol) == Some(number);
        let selecting = self.selecting.get(&pod.id()).into_iter().flatten().copied();
        let services =
            Vec::from_iter(selecting.filter(|it| it.spec.ports.is_empty() || it.spec.ports.iter().any(is_target)));
        if pod.namespace() == from || services.iter().any(|service| self.index.is_granted(from, service)) {
            return None;
        }
        Some(services.first().map_or(Target::Port(pod, number), |service| Target::Service(service)))
    }

    /// The cluster's own addresses come first, because any Service can list them as its `externalIPs`.
    fn owners(&self, address: SocketAddr, protocol: &str) -> Vec<Owner<'a>> {
        let (ip, number) = (address.ip().to_canonical(), address.port());
        let find_port = |service: &'a Service, field: fn(&ServicePort) -> u16| {
            service.spec.ports.iter().find(|port| port.protocol == protocol && field(port) == number)
        };
        if let Some(service) = self.cluster_ips.get(&ip) {
            return vec![Owner::Service(service, find_port(service, |port| port.port))];
        }
        if let Some(pod) = self.pods.get(&ip) {
            return vec![Owner::Pod(pod)];
        }
        let with_port = |services: Option<&Vec<&'a Service>>, field| {
            let mut services = services.into_iter().flatten().copied();
            services.find_map(|service| Some(Owner::Service(service, Some(find_port(service, field)?))))
        };
        let mut owners = Vec::from_iter(with_port(self.external_ips.get(&ip), |port| port.port));
        let Some(node) = self.nodes.get(&ip) else { return owners };
        owners.extend(with_port(self.node_ports.get(&number), |port| port.node_port));
        for pod in self.index.pods_of(*node).filter(|pod| !pod.spec.host_network && !pod.is_finished()) {
            let ports = pod.spec.ports().filter(|port| port.host_port == number && port.protocol() == protocol);
            let ports = ports.filter(|port| port.host_ip().is_none_or(|host_ip| host_ip == ip));
            owners.extend(ports.map(|port| Owner::HostPort(pod, port.container_port)));
        }
        owners
    }

    fn manual_endpoints(&self, service: &'a Service, port: &ServicePort) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for slice in self.manual_slices.get(&(service.namespace(), service.name())).into_iter().flatten() {
            let ports = slice.ports.iter().flatten().filter(|it| it.name.as_deref().unwrap_or_default() == port.name);
            for number in ports.filter_map(|it| it.port) {
                let ips = slice.endpoints.iter().flatten().filter_map(|it| it.addresses.first()?.parse().ok());
                addresses.extend(ips.map(|ip| SocketAddr::new(ip, number)));
            }
        }
        addresses
    }
}
