//! Serves the ports of Ingresses and LoadBalancer Services at `localhost`, and the node ports of an isolated cluster.
//!
//! It listens on sockets instead of adding NAT rules, so that the kernel gives each port to one owner: a port that a
//! program of the host or another cluster listens on is left to it. A [`Mapping`] has its socket for as long as the
//! cluster runs. The other ports follow the Services.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use client::Client;
use ingress_config::is_served;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use shared::views::service::{Protocol, Service, ServiceKind, TrafficPolicy};
use tokio::{task::JoinSet, time::sleep};
use utils::spawn_blocking;

use super::{network::Network, relay::Relay};

pub const INGRESS_PORTS: [u16; 2] = [80, 443];
/// Added to a port that the host reserves for root. The result is below the node ports and the ephemeral ports.
pub const PRIVILEGED_PORT_OFFSET: u16 = 20_000;
/// Each port takes two file descriptors.
pub const MAX_PORTS: usize = 256;
/// How often a port that is in use is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Batches changes, since each one lists all Services.
const DEBOUNCE: Duration = Duration::from_millis(50);

pub type Port = (u16, Protocol);

/// Claims exactly these ports of the host. Returns those that belong to other clusters, with their names. May block.
pub type Claim = Arc<dyn Fn(&BTreeSet<Port>) -> BTreeMap<Port, String> + Send + Sync>;

/// Binds 127.0.0.1, and ::1 if the host has it. Fails if either is in use, since clients of `localhost` may try either.
pub fn bind<T>(port: u16, bind_one: impl Fn(SocketAddr) -> io::Result<T>) -> io::Result<Vec<T>> {
    let v4 = bind_one((Ipv4Addr::LOCALHOST, port).into())?;
    match bind_one((Ipv6Addr::LOCALHOST, port).into()) {
        Ok(v6) => Ok(vec![v4, v6]),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(error),
        Err(_) => Ok(vec![v4]),
    }
}

/// Returns the port of the host at which `port` is served.
pub fn published_port(host: &Network, port: u16) -> u16 {
    let is_moved = matches!(host, Network::Host(_)) && host.denies_port(port);
    port.checked_add(PRIVILEGED_PORT_OFFSET).filter(|_| is_moved).unwrap_or(port)
}

/// Forwards a TCP port of `localhost` to the same port of 127.0.0.1 in another network namespace.
pub struct TcpForward {
    pub port: u16,
    relays: Vec<Relay>,
}

impl TcpForward {
    pub fn bind(from: &Network, port: u16) -> io::Result<TcpForward> {
        Ok(TcpForward { port, relays: bind(port, |address| Relay::bind(from, Protocol::Tcp, address))? })
    }

    pub fn spawn(self, to: &Network, tasks: &mut JoinSet<()>) {
        for relay in self.relays {
            tasks.spawn(relay.run(to.clone(), (Ipv4Addr::LOCALHOST, self.port).into()));
        }
    }
}

/// A port of the host that stays bound until this is dropped.
pub struct ReservedPort {
    port: Port,
    relays: Vec<Relay>,
}

impl ReservedPort {
    /// Binds `localhost` if there is no address. At an address other than a loopback one, every client is admitted.
    pub fn bind(host: &Network, address: Option<IpAddr>, port: Port) -> io::Result<ReservedPort> {
        let (number, protocol) = port;
        let relays = match (address, host) {
            (None, _) => bind(number, |address| Relay::bind(host, protocol, address))?,
            (Some(ip), Network::Host(sockets)) if !ip.is_loopback() => {
                vec![Relay::bind(&Network::Host(sockets.admitting_all()), protocol, (ip, number).into())?]
            }
            (Some(ip), _) => vec![Relay::bind(host, protocol, (ip, number).into())?],
        };
        Ok(ReservedPort { port, relays })
    }
}

/// Leads a port of the host to a port of a node.
pub struct Mapping {
    pub from: Arc<ReservedPort>,
    pub node_port: u16,
    /// `None` for the node in this network namespace.
    pub worker_ip: Option<IpAddr>,
}

impl Mapping {
    fn inside(&self) -> Port {
        (self.node_port, self.from.port.1)
    }

    /// On the first node, a load balancer takes the port as it does in [`plan`].
    fn target(&self, planned: &BTreeMap<Port, SocketAddr>, node_ip: IpAddr) -> SocketAddr {
        match (self.worker_ip, planned.get(&self.inside())) {
            (None, Some(target)) => *target,
            (ip, _) => SocketAddr::new(ip.unwrap_or(node_ip), self.node_port),
        }
    }
}

pub struct Settings {
    pub host: Network,
    /// That of the node in this network namespace.
    pub node_ip: IpAddr,
    pub mappings: Vec<Mapping>,
    /// Whether ports without a mapping are served too.
    pub serves_all: bool,
    pub claim: Claim,
}

/// Runs until dropped.
pub async fn run(client: Client, settings: Settings) {
    let Settings { host, node_ip, mappings, serves_all, claim } = settings;
    let services = client.cache::<Service>();
    let ingresses = client.cache::<Ingress>();
    let classes = client.cache::<IngressClass>();
    let mut service_changes = services.subscribe();
    let mut ingress_changes = ingresses.subscribe();
    let mut class_changes = classes.subscribe();
    tokio::join!(services.synced(), ingresses.synced(), classes.synced());
    let mut listeners = Listeners::default();
    let mut mapped: Vec<_> =
        mappings.iter().map(|mapping| ServedMapping { mapping, target: None, tasks: JoinSet::new() }).collect();
    loop {
        service_changes.skip();
        ingress_changes.skip();
        class_changes.skip();
        let all_classes = classes.list();
        let has_ingress = ingresses.list().iter().any(|ingress| is_served(ingress, &all_classes));
        let mut targets = plan(services.list(), has_ingress, node_ip);
        // A node in the host's network serves its node ports at localhost itself.
        if matches!(host, Network::Host(_)) {
            add_node_ports(&mut targets, &services.list(), node_ip);
        }
        for served in &mut mapped {
            served.lead_to(served.mapping.target(&targets, node_ip)).await;
        }
        let mut ports: BTreeMap<Port, Option<SocketAddr>> =
            load_balancer_ports(&services.list()).into_iter().map(|port| (port, None)).collect();
        ports.extend(targets.into_iter().map(|(port, target)| (port, Some(target))));
        ports.retain(|port, _| serves_all && mappings.iter().all(|mapping| mapping.inside() != *port));
        let on_host = |((number, protocol), target)| ((published_port(&host, number), protocol), target);
        listeners.sync(&host, &ports.into_iter().map(on_host).collect(), &claim).await;
        tokio::select! {
            _ = service_changes.next() => {}
            _ = ingress_changes.next() => {}
            _ = class_changes.next() => {}
            () = sleep(RETRY_INTERVAL), if listeners.needs_retry() => {}
        }
        sleep(DEBOUNCE).await;
    }
}

struct ServedMapping<'a> {
    mapping: &'a Mapping,
    /// Where `tasks` relay to.
    target: Option<SocketAddr>,
    tasks: JoinSet<()>,
}

impl ServedMapping<'_> {
    async fn lead_to(&mut self, target: SocketAddr) {
        if self.target == Some(target) {
            return;
        }
        self.target = Some(target);
        self.tasks.shutdown().await;
        let (number, protocol) = self.mapping.from.port;
        // A node without a network has a loopback address, and a relay to that would connect to itself.
        if target.ip().is_loopback() && target.port() == number {
            return;
        }
        for relay in &self.mapping.from.relays {
            match relay.try_clone() {
                Ok(relay) => drop(self.tasks.spawn(relay.run(Network::Current, target))),
                Err(error) => tracing::warn!(%error, "cannot serve the host's port {number}/{protocol}"),
            }
        }
    }
}

/// Returns the target of each port. A Service precedes the Ingresses, as it does on the node's address.
fn plan(mut services: Vec<Arc<Service>>, has_ingress: bool, node_ip: IpAddr) -> BTreeMap<Port, SocketAddr> {
    services.retain(|service| service.kind == ServiceKind::LoadBalancer);
    services.sort_by(|a, b| a.identity.key.cmp(&b.identity.key));
    let mut targets = BTreeMap::new();
    for service in services {
        let Some(ip) = service_ip(&service) else { continue };
        for port in service.ports.iter().filter(|port| port.protocol != Protocol::Sctp) {
            targets.entry((port.number, port.protocol)).or_insert(SocketAddr::new(ip, port.number));
        }
    }
    for port in INGRESS_PORTS.into_iter().filter(|_| has_ingress) {
        targets.entry((port, Protocol::Tcp)).or_insert(SocketAddr::new(node_ip, port));
    }
    // A node without a network has a loopback address, and a relay to that would connect to itself.
    let is_relayed = |ip: IpAddr| !ip.is_loopback() && !ip.is_unspecified();
    targets.into_iter().filter(|(_, target)| is_relayed(target.ip().to_canonical())).take(MAX_PORTS).collect()
}

/// Includes those of pending load balancers. They stay claimed, since a restart makes them pending for a moment.
fn load_balancer_ports(services: &[Arc<Service>]) -> Vec<Port> {
    let balancers = services.iter().filter(|service| service.kind == ServiceKind::LoadBalancer);
    let ports = balancers.flat_map(|service| &service.ports).filter(|port| port.protocol != Protocol::Sctp);
    let ports: BTreeSet<Port> = ports.map(|port| (port.number, port.protocol)).collect();
    ports.into_iter().take(MAX_PORTS).collect()
}

/// Node ports get what the others leave of [`MAX_PORTS`].
fn add_node_ports(targets: &mut BTreeMap<Port, SocketAddr>, services: &[Arc<Service>], node_ip: IpAddr) {
    let ports = services.iter().flat_map(|service| &service.ports).filter(|port| port.protocol != Protocol::Sctp);
    let node_ports: BTreeSet<Port> = ports.filter_map(|port| Some((port.node_port?, port.protocol))).collect();
    for (number, protocol) in node_ports.into_iter().take(MAX_PORTS.saturating_sub(targets.len())) {
        targets.entry((number, protocol)).or_insert(SocketAddr::new(node_ip, number));
    }
}

/// Prefers the ClusterIP, because the clusters of a machine may share a load balancer address. Only the latter enforces
/// source ranges and ignores the internal traffic policy. Returns `None` while the load balancer is pending.
fn service_ip(service: &Service) -> Option<IpAddr> {
    let external = service.load_balancer_ips.first()?;
    let is_equivalent = service.source_ranges.is_empty() && service.internal_traffic == TrafficPolicy::Cluster;
    Some(*service.cluster_ips.first().filter(|_| is_equivalent).unwrap_or(external))
}

#[derive(Default)]
struct Listeners {
    open: BTreeMap<Port, (SocketAddr, JoinSet<()>)>,
    /// Ports that could not be bound, and have been reported.
    in_use: BTreeSet<Port>,
    /// The ports of the last claim. `None` after a port was opened: another cluster may have claimed it at the same
    /// time, which only a further claim shows.
    claimed: Option<BTreeSet<Port>>,
}

impl Listeners {
    fn needs_retry(&self) -> bool {
        !self.in_use.is_empty() || self.claimed.is_none()
    }

    /// `targets` has the ports of the host. One without a target is only claimed.
    async fn sync(&mut self, host: &Network, targets: &BTreeMap<Port, Option<SocketAddr>>, claim: &Claim) {
        for (port, (target, mut tasks)) in std::mem::take(&mut self.open) {
            if targets.get(&port) == Some(&Some(target)) {
                self.open.insert(port, (target, tasks));
            } else {
                tasks.shutdown().await;
            }
        }
        let reported = std::mem::take(&mut self.in_use);
        let wanted: BTreeSet<Port> = targets.keys().copied().collect();
        let are_all_open = self.open.len() == targets.values().flatten().count();
        if self.claimed.replace(wanted.clone()).as_ref() == Some(&wanted) && are_all_open {
            return;
        }
        let claim = Arc::clone(claim);
        let holders = spawn_blocking(move || claim(&wanted)).await.unwrap_or_default();
        for port in holders.keys() {
            if let Some((_, mut tasks)) = self.open.remove(port) {
                tasks.shutdown().await;
            }
        }
        for (&port, &target) in targets {
            let Some(target) = target.filter(|_| !self.open.contains_key(&port)) else { continue };
            let (number, protocol) = port;
            let bound = match holders.get(&port) {
                Some(name) => Err(io::Error::other(format!("it belongs to the cluster {name}; --port maps another"))),
                None => bind(number, |address| Relay::bind(host, protocol, address)),
            };
            match bound {
                Ok(relays) => {
                    let tasks = relays.into_iter().map(|relay| relay.run(Network::Current, target));
                    self.open.insert(port, (target, tasks.collect()));
                    self.claimed = None;
                }
                Err(error) => {
                    self.in_use.insert(port);
                    if !reported.contains(&port) {
                        tracing::warn!(%error, "cannot serve localhost:{number}/{protocol} until that port is free");
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn loser_of_simultaneous_claims_closes_its_port() {
        let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let port = (address.port(), Protocol::Tcp);
        let targets = BTreeMap::from([(port, Some(address))]);
        let granted: Claim = Arc::new(|_| BTreeMap::new());
        let lost: Claim = Arc::new(move |_| BTreeMap::from([(port, "other".to_owned())]));
        let mut listeners = Listeners::default();
        for (claim, is_open, needs_retry) in
            [(&granted, true, true), (&lost, false, true), (&granted, true, true), (&granted, true, false)]
        {
            listeners.sync(&Network::Current, &targets, claim).await;
            assert_eq!(std::net::TcpListener::bind(address).is_err(), is_open);
            assert_eq!(listeners.needs_retry(), needs_retry);
        }
    }

    #[test]
    fn node_ports_displace_no_other_port() {
        let ports: Vec<_> = (1..=MAX_PORTS).map(|port| json!({"port": port, "nodePort": 30_000 + port})).collect();
        let service = json!({"metadata": {"name": "a"}, "spec": {"type": "NodePort", "ports": ports}});
        let node_ip = IpAddr::from([10, 0, 0, 1]);
        let mut targets = plan(Vec::new(), true, node_ip);
        add_node_ports(&mut targets, &[Arc::new(serde_json::from_value(service).unwrap())], node_ip);
        assert_eq!(targets.len(), MAX_PORTS);
        assert_eq!(targets.values().take(3).map(SocketAddr::port).collect::<Vec<_>>(), [80, 443, 30_001]);
    }

    #[test]
    fn ports_lead_to_services_before_ingresses() {
        for (ranges, address, node_ip, expected) in [
            (json!([]), json!("10.0.0.2"), "10.0.0.1", "10.96.0.7:80 10.0.0.1:443"),
            (json!(["192.0.2.0/24"]), json!("10.0.0.2"), "10.0.0.1", "10.0.0.2:80 10.0.0.1:443"),
            (json!([]), json!(null), "10.0.0.1", "10.0.0.1:80 10.0.0.1:443"),
            (json!([]), json!(null), "127.0.0.1", ""),
        ] {
            let spec = json!({"type": "LoadBalancer", "clusterIP": "10.96.0.7", "loadBalancerSourceRanges": ranges,
                "ports": [{"port": 80}, {"port": 9, "protocol": "SCTP"}]});
            let status = json!({"loadBalancer": {"ingress": [{"ip": address}]}});
            let service = serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": spec, "status": status}));
            let targets = plan(vec![Arc::new(service.unwrap())], true, node_ip.parse().unwrap());
            assert_eq!(targets.values().map(ToString::to_string).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
