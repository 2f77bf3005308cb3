//! Decides which ports a Service may have at the node addresses and at its `externalIPs`. Pure.
//!
//! The holder of a port keeps it, whatever the age of a later claimant. Messages name no object of another namespace.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use api::net::cidr::Cidr;
use client::{Key, object};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Service};
use shared::{
    agent_ports::{DEFAULT_KUBELET_PORT, HEALTHZ_PORT, VXLAN_PORT, program_ports, reported_ports},
    load_balancer::{SourceRanges, exceeds_rule_limit, ingress_ips, pool_ips},
    port_grant::{self, ALLOW_SHARED_PORTS_ANNOTATION, Grant, Port, SYSTEM_NAMESPACE},
};

use super::{
    Servers, creation_order, host_addresses, is_on_node_addresses, listeners::INGRESSES, node_ips, node_ports, ports,
};

/// The time within which a node reports a program that had its port before a grant.
const PROGRAM_REPORT_DELAY: SignedDuration = SignedDuration::from_secs(60);

/// The cluster state that the review of one Service depends on.
#[derive(Clone, Copy)]
pub struct Cluster<'a> {
    /// Includes all that hold one of its ports, or have one of its `externalIPs` as their load balancer address.
    pub services: &'a [Arc<Service>],
    pub nodes: &'a [Arc<Node>],
    pub servers: &'a Servers,
    /// The pod and Service CIDRs.
    pub networks: &'a [Cidr],
    /// The ports of Ingresses, Gateways and pods that the Service must not take, each with a description of its user.
    pub listeners: &'a BTreeMap<Port, &'static str>,
    /// Whether the Service's namespace has [`ALLOW_SHARED_PORTS_ANNOTATION`].
    pub may_share_ports: bool,
    pub now: Timestamp,
}

/// What a Service asks for.
pub struct Request<'a> {
    pub service: &'a Service,
    /// Whether the built-in load balancer would serve it at the node addresses.
    pub at_nodes: bool,
}

#[derive(Debug, Default)]
pub struct Review {
    /// `None` if the Service asks for no shared address.
    pub grant: Option<Grant>,
    /// Why the Service may not use the node addresses.
    pub port_conflict: Option<String>,
    /// The refused `externalIPs`, each with the reason.
    pub refused_ips: Vec<(IpAddr, String)>,
    /// The ports that the Service does not get while it keeps others, each with a place that refuses it and the reason.
    pub refused_ports: BTreeMap<Port, (Place, String)>,
    /// The nodes that do not serve the Service, each with a port of it on which a program of the machine listens.
    pub skipped_nodes: BTreeMap<String, Port>,
}

impl Request<'_> {
    /// Returns the grant that refuses nothing, or `None` if the Service needs no grant.
    pub fn full_grant(&self) -> Option<Grant> {
        let external_ips = external_ips(self.service);
        let is_needed = self.at_nodes || !external_ips.is_empty();
        is_needed.then(|| Grant { ports: ports(self.service).collect(), at_nodes: self.at_nodes, external_ips })
    }

    /// Returns whether the Service asks for something that it does not hold.
    pub fn is_waiting(&self) -> bool {
        self.full_grant().is_some_and(|full| Grant::of(self.service) != Some(full))
    }
}

pub fn review(request: &Request<'_>, cluster: &Cluster<'_>) -> Review {
    let Some(mut grant) = request.full_grant() else { return Review::default() };
    let service = request.service;
    if exceeds_rule_limit(service, &SourceRanges::of(service)) {
        // Nodes would not serve them, and another event says so.
        grant.external_ips.clear();
    }
    let reviewer = Reviewer::new(service, cluster);
    let refused_ports = match &reviewer.held {
        Some(held) => reviewer.refused_additions(&grant, held),
        None => reviewer.refused_published_ports(&grant),
    };
    grant.ports.retain(|port| !refused_ports.contains_key(port));
    let port_conflict = if grant.at_nodes { reviewer.conflict(Place::Nodes, &grant.ports) } else { None };
    let refusal = |ip: &IpAddr| Some((*ip, reviewer.conflict(Place::ExternalIp(*ip), &grant.ports)?));
    let refused_ips: Vec<(IpAddr, String)> = grant.external_ips.iter().filter_map(refusal).collect();
    grant.at_nodes &= port_conflict.is_none();
    for (ip, _) in &refused_ips {
        grant.external_ips.remove(ip);
    }
    let skipped_nodes = skipped_nodes(&grant, cluster);
    Review { grant: Some(grant), port_conflict, refused_ips, refused_ports, skipped_nodes }
}

/// Returns [`Review::skipped_nodes`] for a grant.
pub fn skipped_nodes(grant: &Grant, cluster: &Cluster<'_>) -> BTreeMap<String, Port> {
    let mut skipped = BTreeMap::new();
    for node in cluster.nodes.iter().filter(|_| grant.at_nodes && !cluster.may_share_ports) {
        if let Some(port) = program_ports(node).intersection(&grant.ports).next() {
            skipped.insert(object::name(&**node).to_owned(), *port);
        }
    }
    skipped
}

/// Returns what a Service without a grant holds: its ports at the nodes, if its status lists a node's address.
pub fn published_grant(service: &Service, host_addresses: &BTreeSet<IpAddr>) -> Grant {
    let from_pool = pool_ips(service);
    let at_nodes = ingress_ips(service).any(|ip| host_addresses.contains(&ip) && !from_pool.contains(&ip));
    Grant { ports: ports(service).collect(), at_nodes, external_ips: BTreeSet::new() }
}

/// Explains a conflict with a program of a node's machine.
pub fn program_conflict(port: Port) -> String {
    format!(
        "port {port} is in use by a program on the machine; use another port or an address pool, or to take it, an \
         administrator can annotate this Service's namespace with {ALLOW_SHARED_PORTS_ANNOTATION}=true"
    )
}

/// Returns the `externalIPs` that Services of other namespaces hold, for a port that `is_relevant` accepts.
pub fn foreign_external_ips(
    service: &Service,
    services: &[Arc<Service>],
    is_relevant: impl Fn(&Port) -> bool,
) -> BTreeSet<IpAddr> {
    let others = services.iter().filter(|other| object::namespace(&***other) != object::namespace(service));
    let held_ips = |other: &Arc<Service>| {
        let grant = Grant::of(other).filter(|grant| grant.ports.iter().any(&is_relevant))?;
        Some(&grant.external_ips - &pool_ips(other))
    };
    others.filter_map(held_ips).flatten().collect()
}

pub fn external_ips(service: &Service) -> BTreeSet<IpAddr> {
    let listed = service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten());
    listed.filter_map(|ip| ip.parse().ok()).collect()
}

/// Where a Service asks for its ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Nodes,
    ExternalIp(IpAddr),
}

impl Place {
    fn all_in(grant: &Grant) -> impl Iterator<Item = Place> {
        let external_ips = grant.external_ips.iter().map(|ip| Place::ExternalIp(*ip));
        grant.at_nodes.then_some(Place::Nodes).into_iter().chain(external_ips)
    }

    fn is_in(self, grant: &Grant) -> bool {
        match self {
            Place::Nodes => grant.at_nodes,
            Place::ExternalIp(ip) => grant.external_ips.contains(&ip),
        }
    }
}

/// The strength of a Service's claim to one port at one place, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    New,
    /// It is in `kube-system`, and may have any port that is not in use.
    System,
    /// It already publishes node addresses, or its namespace may share ports.
    Trusted,
    /// It has been granted the port.
    Holder,
}

/// What another Service holds.
struct Rival<'a> {
    service: &'a Service,
    is_foreign: bool,
    grant: Grant,
    /// Its load balancer addresses, other than those of nodes.
    own_ips: BTreeSet<IpAddr>,
}

/// How a rival has a place that the Service asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Overlap {
    /// The external IP is the load balancer address of another namespace.
    OwnAddress,
    /// An older Service has the same place.
    OlderAtPlace,
    NewerAtPlace,
    /// The external IP is a node's address, and the rival has those of all nodes.
    AtAllNodes,
    /// The Service asks for all nodes, and the rival has the address of one as an external IP.
    AtOneNode,
    /// A Service of the same namespace has the external IP. Stored grants may give its ports to both.
    InNamespace,
}

impl Overlap {
    /// Returns the strongest standing that yields on the ports that both Services have.
    fn defeats(self) -> Standing {
        match self {
            // Two holders result only from a late write by a former leader. The older one stays.
            Overlap::OwnAddress | Overlap::OlderAtPlace => Standing::Holder,
            Overlap::NewerAtPlace | Overlap::AtAllNodes => Standing::Trusted,
            Overlap::AtOneNode | Overlap::InNamespace => Standing::System,
        }
    }
}

struct Reviewer<'a> {
    service: &'a Service,
    cluster: &'a Cluster<'a>,
    held: Option<Grant>,
    rivals: Vec<Rival<'a>>,
    /// The node ports of other namespaces.
    node_ports: BTreeSet<Port>,
    host_addresses: BTreeSet<IpAddr>,
    /// The kubelet and WireGuard ports at each node address.
    agent_ports: BTreeSet<(IpAddr, Port)>,
    /// The ports of other programs at those node addresses that are external IPs of the Service.
    program_ports: BTreeMap<IpAddr, BTreeSet<Port>>,
}

impl<'a> Reviewer<'a> {
    fn new(service: &'a Service, cluster: &'a Cluster<'a>) -> Reviewer<'a> {
        let is_foreign = |other: &Service| object::namespace(other) != object::namespace(service);
        let others = cluster.services.iter().map(|other| &**other);
        let others = others.filter(|other| is_foreign(other) || object::name(*other) != object::name(service));
        let hosts = host_addresses(cluster.servers, cluster.nodes);
        let rival = |other: &'a Service| {
            let from_pool = pool_ips(other);
            let is_node_address = |ip: &IpAddr| hosts.contains(ip) && !from_pool.contains(ip);
            let grant = Grant::of(other).unwrap_or_else(|| published_grant(other, &hosts));
            let own_ips: BTreeSet<IpAddr> = ingress_ips(other).filter(|ip| !is_node_address(ip)).collect();
            let holds_any = grant.at_nodes || !grant.external_ips.is_empty() || !own_ips.is_empty();
            holds_any.then(|| Rival { service: other, is_foreign: is_foreign(other), grant, own_ips })
        };
        let rivals = others.clone().filter_map(rival).collect();
        let mut agent_ports = BTreeSet::new();
        let mut of_programs = BTreeMap::<IpAddr, BTreeSet<Port>>::new();
        let requested_ips = external_ips(service);
        for node in cluster.nodes {
            agent_ports.extend(node_ips(node).flat_map(|ip| reported_ports(node).map(move |port| (ip, port))));
            for ip in node_ips(node).filter(|ip| requested_ips.contains(ip)) {
                of_programs.entry(ip).or_default().extend(program_ports(node));
            }
        }
        Reviewer {
            service,
            cluster,
            held: Grant::of(service),
            rivals,
            node_ports: others.filter(|other| is_foreign(other)).flat_map(node_ports).collect(),
            host_addresses: hosts,
            agent_ports,
            program_ports: of_programs,
        }
    }

    /// Returns the added ports that would cost the Service a place at which it keeps other ports. A grant has the same
    /// ports at all its places, so these are refused at each.
    fn refused_additions(&self, requested: &Grant, held: &Grant) -> BTreeMap<Port, (Place, String)> {
        let mut refused = BTreeMap::new();
        let kept = &requested.ports & &held.ports;
        let added = &requested.ports - &held.ports;
        if kept.is_empty() || added.is_empty() {
            return refused;
        }
        for place in Place::all_in(requested).filter(|place| place.is_in(held)) {
            if self.conflict(place, &kept).is_some() || self.conflict(place, &added).is_none() {
                continue;
            }
            for port in &added {
                if !refused.contains_key(port)
                    && let Some(reason) = self.conflict(place, &BTreeSet::from([*port]))
                {
                    refused.insert(*port, (place, reason));
                }
            }
        }
        refused
    }

    /// Returns the ports that a load balancer with node addresses but no grant gives up, so that it keeps its others.
    fn refused_published_ports(&self, requested: &Grant) -> BTreeMap<Port, (Place, String)> {
        if !requested.at_nodes || !is_on_node_addresses(self.service) {
            return BTreeMap::new();
        }
        let refusal = |port: &Port| {
            let reason = self.conflict(Place::Nodes, &BTreeSet::from([*port]))?;
            Some((*port, (Place::Nodes, reason)))
        };
        let refused: BTreeMap<_, _> = requested.ports.iter().filter_map(refusal).collect();
        if refused.len() < requested.ports.len() { refused } else { BTreeMap::new() }
    }

    /// Returns why the Service may not have all of `ports` at a place.
    fn conflict(&self, place: Place, ports: &BTreeSet<Port>) -> Option<String> {
        if let Place::ExternalIp(ip) = place
            && self.cluster.networks.iter().any(|network| network.contains(ip))
        {
            return Some("it is in the range of pod or cluster IPs".to_owned());
        }
        let with_cluster = ports.iter().find_map(|port| self.cluster_conflict(place, *port));
        with_cluster.or_else(|| self.rivals.iter().find_map(|rival| self.rival_conflict(rival, place, ports)))
    }

    fn standing(&self, place: Place, port: Port) -> Standing {
        let is_published = place == Place::Nodes && is_on_node_addresses(self.service);
        match &self.held {
            Some(held) if place.is_in(held) && held.ports.contains(&port) => Standing::Holder,
            None if is_published => Standing::Trusted,
            _ if self.cluster.may_share_ports => Standing::Trusted,
            _ if object::namespace(self.service) == SYSTEM_NAMESPACE => Standing::System,
            _ => Standing::New,
        }
    }

    fn is_host(&self, place: Place) -> bool {
        match place {
            Place::Nodes => true,
            Place::ExternalIp(ip) => self.host_addresses.contains(&ip),
        }
    }

    /// Checks a port against everything but the grants of other Services.
    fn cluster_conflict(&self, place: Place, port: Port) -> Option<String> {
        let standing = self.standing(place, port);
        if let Some(component) = self.reserving_component(place, port, standing) {
            return Some(format!("port {port} is reserved for {component}"));
        }
        if !self.is_host(place) {
            return None;
        }
        if let Place::ExternalIp(ip) = place
            && self.program_ports.get(&ip).is_some_and(|ports| ports.contains(&port))
            && self.yields_to_programs(standing)
        {
            return Some(program_conflict(port));
        }
        // The API server allocates no granted port. A holder meets one only if a node gains its external IP, or if
        // the node port is older than the grant.
        if standing < Standing::Holder && self.node_ports.contains(&port) {
            return Some(format!("port {port} is a node port of another namespace"));
        }
        let user = self.cluster.listeners.get(&port).filter(|_| standing < Standing::Trusted)?;
        let alternative = if *user == INGRESSES { "start the servers with --disable-ingress, or " } else { "" };
        Some(format!(
            "port {port} is in use by {user}; to take it, an administrator can {alternative}annotate this Service's \
             namespace with {ALLOW_SHARED_PORTS_ANNOTATION}=true"
        ))
    }

    /// Any node can report an external IP as its address, so its report evicts only a holder that is new.
    fn yields_to_programs(&self, standing: Standing) -> bool {
        let mut conditions = self.service.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let granted_at = conditions.find(|it| it.type_ == port_grant::CONDITION).map(|it| it.last_transition_time.0);
        let is_new = granted_at.is_some_and(|time| self.cluster.now.duration_since(time) < PROGRAM_REPORT_DELAY);
        match standing {
            Standing::New | Standing::System => true,
            Standing::Trusted => false,
            Standing::Holder => is_new && !self.cluster.may_share_ports,
        }
    }

    fn reserving_component(&self, place: Place, port: Port, standing: Standing) -> Option<&'static str> {
        let fixed = match port {
            _ if self.cluster.servers.ports.contains(&port) => Some("the API server"),
            _ if port == Port::udp(VXLAN_PORT) => Some("the pod network"),
            _ if port == Port::tcp(HEALTHZ_PORT) => Some("the nodes' health checks"),
            _ => None,
        };
        // The load balancer leaves out a node whose agent has the port.
        let Place::ExternalIp(ip) = place else { return fixed };
        let is_agent_port = self.agent_ports.contains(&(ip, port));
        let agent = Some("a node's kubelet or WireGuard");
        match standing {
            // Any address may lead to a server, or belong to a node later.
            Standing::New => fixed.or(agent.filter(|_| is_agent_port || port == Port::tcp(DEFAULT_KUBELET_PORT))),
            Standing::System | Standing::Trusted => {
                fixed.filter(|_| self.is_host(place)).or(agent.filter(|_| is_agent_port))
            }
            // What a node reports about itself evicts no holder.
            Standing::Holder => fixed.filter(|_| self.cluster.servers.addresses.contains(&ip)),
        }
    }

    fn overlap(&self, rival: &Rival<'_>, place: Place) -> Option<Overlap> {
        let is_older = || creation_order(rival.service) < creation_order(self.service);
        let has_node_address = || !rival.grant.external_ips.is_disjoint(&self.host_addresses);
        let overlap = match place {
            Place::ExternalIp(ip) if rival.own_ips.contains(&ip) => Overlap::OwnAddress,
            _ if place.is_in(&rival.grant) && is_older() => Overlap::OlderAtPlace,
            _ if place.is_in(&rival.grant) => Overlap::NewerAtPlace,
            Place::ExternalIp(_) if self.is_host(place) && rival.grant.at_nodes => Overlap::AtAllNodes,
            Place::Nodes if has_node_address() => Overlap::AtOneNode,
            Place::Nodes | Place::ExternalIp(_) => return None,
        };
        Some(if rival.is_foreign || place == Place::Nodes { overlap } else { Overlap::InNamespace })
    }

    fn rival_conflict(&self, rival: &Rival<'_>, place: Place, ports: &BTreeSet<Port>) -> Option<String> {
        let overlap = self.overlap(rival, place)?;
        let standing = |port: &Port| self.standing(place, *port);
        if overlap == Overlap::OwnAddress && ports.iter().any(|port| standing(port) == Standing::New) {
            return Some("it is the load balancer address of another namespace".to_owned());
        }
        let port = ports.intersection(&rival.grant.ports).find(|port| standing(port) <= overlap.defeats())?;
        Some(if rival.is_foreign {
            format!("port {port} is in use by a Service of another namespace")
        } else {
            format!("port {port} is in use by Service {}", Key::of(rival.service))
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
