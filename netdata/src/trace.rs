//! Traces a connection's first packet through a node without sending it (`minik8s trace`). Pure, except `observe`.
//!
//! The trace mirrors the order of the chains in `base_chains`, using the data that their maps are built from. The same
//! code therefore serves to test rulesets.

mod observe;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family},
};
use client::Key;
use serde::{Deserialize, Serialize};
use shared::{
    network_policy::Direction,
    views::service::{Port, Service, ServiceKind},
};

use crate::{
    dns::{self, avoidance::omitted_ips},
    host::kernel_route::KernelRoute,
    nft::frontend::{Frontend, FrontendKind, Protocol},
    podnet::{
        routes::{RouteKind, Routes},
        wireguard::{node_ips::NodeIps, selection::missing_wireguard_message},
    },
    policy::{compile::PolicyVerdict, ingress_peer},
    proxy::{
        base_chains::BaseChains,
        compile,
        host_firewall::{
            Hook,
            survey::{BlocksBy, FilterChain},
        },
        index::Index,
        routed_clients,
        ruleset::{Dedicated, FrontendAction, Owner, Ruleset},
    },
};

/// Only this many endpoints of a Service are traced. The others are assumed to behave alike.
const MAX_TRACED_ENDPOINTS: usize = 8;

/// An isolated node avoids all others.
const MAX_LISTED_NODES: usize = 8;

/// The first packet of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    pub from: IpAddr,
    pub to: SocketAddr,
    pub protocol: Protocol,
}

/// A node's network in one IP family.
#[derive(Clone, Debug)]
pub struct NodeNetwork<'a> {
    pub base: &'a BaseChains,
    /// All addresses of the host.
    pub host_ips: BTreeSet<IpAddr>,
    pub node_ip: IpAddr,
    /// The podCIDR. Its second address is the gateway.
    pub pod_cidr: Cidr,
    /// Routes to other nodes' pods.
    pub routes: Routes,
    /// The node IPs that pods reach through WireGuard or not at all.
    pub encrypted_node_ips: NodeIps,
}

/// The result of the Service rules for a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceMatch<'r> {
    /// No rule matches.
    Unmatched,
    /// Rejected: no Service has this IP and port.
    NoService,
    Matched(Frontend, &'r Owner, &'r FrontendAction),
}

/// Where a packet is routed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteTarget {
    /// To this host itself.
    Host,
    /// To a pod of this node.
    Pod,
    /// To a pod on the node with this IP.
    Node(IpAddr, RouteKind),
    /// To a pod IP in no node's podCIDR.
    NoRoute,
    /// By the host's own routes.
    HostRoutes,
}

impl NodeNetwork<'_> {
    pub fn match_service<'r>(&self, ruleset: &'r Ruleset, packet: &Packet) -> ServiceMatch<'r> {
        let (ip, port) = (packet.to.ip(), packet.to.port());
        let is_host_ip = self.is_host_address(ip);
        if Some(ip) == self.base.served_dns() || packet.from == Ipv6Addr::LOCALHOST {
            return ServiceMatch::Unmatched;
        }
        let lookup = |kind| {
            let ip = match kind {
                FrontendKind::Vip | FrontendKind::VipOutside => ip,
                FrontendKind::NodePort | FrontendKind::NodePortOutside if is_host_ip => Family::of(ip).unspecified(),
                FrontendKind::NodePort | FrontendKind::NodePortOutside => return None,
            };
            let frontend = Frontend { kind, ip, protocol: packet.protocol, port };
            ruleset.winning_claim(&frontend).map(|(owner, action)| ServiceMatch::Matched(frontend, owner, action))
        };
        let is_outside = !self.in_cluster_cidr(packet.from) && !self.is_host_address(packet.from);
        let lookup_both = |kind: FrontendKind, outside: FrontendKind| {
            is_outside.then_some(outside).and_then(lookup).or_else(|| lookup(kind))
        };
        // In the service CIDR, and on a Service IP outside it (`is_closed`), ports that no Service has are rejected.
        let no_service =
            || (self.base.service_cidr.contains(ip) || ruleset.is_closed(ip)).then_some(ServiceMatch::NoService);
        let any_ip = Family::of(ip).unspecified();
        let is_served = self.base.node_port_addresses.contains(ip)
            || ruleset.is_host_port(Frontend {
                kind: FrontendKind::NodePort,
                ip: any_ip,
                protocol: packet.protocol,
                port,
            });
        let node_port = || lookup_both(FrontendKind::NodePort, FrontendKind::NodePortOutside).filter(|_| is_served);
        let matched = lookup_both(FrontendKind::Vip, FrontendKind::VipOutside);
        matched.or_else(no_service).or_else(node_port).unwrap_or(ServiceMatch::Unmatched)
    }

    pub fn route_target(&self, to: IpAddr) -> RouteTarget {
        let node = || self.routes.to.iter().find(|(pod_cidr, _)| pod_cidr.contains(to));
        if self.is_host_address(to) {
            RouteTarget::Host
        } else if self.pod_cidr.contains(to) {
            RouteTarget::Pod
        } else if let Some((_, (node, route_kind))) = node() {
            RouteTarget::Node(*node, *route_kind)
        } else if self.in_cluster_cidr(to) {
            RouteTarget::NoRoute
        } else {
            RouteTarget::HostRoutes
        }
    }

    /// Returns whether the node drops a packet because its sender may not connect to pods and cluster IPs.
    fn drops_routed_client(&self, ruleset: &Ruleset, packet: &Packet) -> bool {
        let to = packet.to.ip();
        let is_checked = match self.route_target(to) {
            RouteTarget::Pod => true,
            RouteTarget::Node(_, kind) => kind != RouteKind::Direct,
            RouteTarget::Host | RouteTarget::NoRoute | RouteTarget::HostRoutes => {
                routed_clients::is_cluster_ip(self.base, ruleset, to)
            }
        };
        is_checked && !self.is_host_address(packet.from) && !routed_clients::is_allowed(self.base, ruleset, packet.from)
    }

    fn is_from_pod(&self, packet: &Packet) -> bool {
        self.in_cluster_cidr(packet.from) && !self.is_host_address(packet.from)
    }

    /// Returns the route of a packet, which for a pod's packet to a node IP may be that to the node's pods.
    fn exit(&self, packet: &Packet) -> RouteTarget {
        let to = packet.to.ip();
        let route = self.routes.to.values().find(|(node, _)| *node == to);
        match route.filter(|_| self.is_from_pod(packet) && self.encrypted_node_ips.verified.contains_key(&to)) {
            Some((node, kind)) => RouteTarget::Node(*node, *kind),
            None => self.route_target(to),
        }
    }

    /// Returns a packet's source address after masquerading.
    pub fn source(&self, packet: &Packet, is_dnat: bool) -> IpAddr {
        let (from, to, exit) = (packet.from, packet.to.ip(), self.exit(packet));
        let is_masqueraded = match exit {
            RouteTarget::Host => false,
            _ if from.is_loopback() || is_dnat && from == to => true,
            RouteTarget::Pod => false,
            RouteTarget::Node(..) if self.in_cluster_cidr(from) => {
                return if is_dnat && !self.pod_cidr.contains(from) { self.pod_cidr.base() } else { from };
            }
            _ if self.in_cluster_cidr(from) => !self.in_cluster_cidr(to) && !to.is_multicast(),
            // The source is outside the cluster CIDR here, and a WireGuard peer would not accept it.
            RouteTarget::Node(_, RouteKind::WireGuard { .. }) => true,
            _ => is_dnat,
        };
        if is_masqueraded { self.masquerade_address(exit) } else { from }
    }

    /// Returns the source address that the host itself uses for `to`.
    pub fn host_source(&self, to: IpAddr) -> IpAddr {
        match self.route_target(to) {
            RouteTarget::Host => to,
            // The pod and Service routes set this source.
            RouteTarget::Pod | RouteTarget::Node(..) => self.gateway(),
            RouteTarget::NoRoute | RouteTarget::HostRoutes if self.base.service_cidr.contains(to) => self.gateway(),
            RouteTarget::NoRoute | RouteTarget::HostRoutes => self.node_ip,
        }
    }

    /// Returns the egress interface's address, or for a tunnel that of `base_chains::tunnel_snat`.
    fn masquerade_address(&self, exit: RouteTarget) -> IpAddr {
        match exit {
            RouteTarget::Pod => self.gateway(),
            RouteTarget::Host
            | RouteTarget::Node(_, RouteKind::Direct)
            | RouteTarget::NoRoute
            | RouteTarget::HostRoutes => self.node_ip,
            RouteTarget::Node(..) => self.pod_cidr.base(),
        }
    }

    fn gateway(&self) -> IpAddr {
        self.pod_cidr.nth(1).unwrap_or(self.node_ip)
    }

    fn is_host_address(&self, ip: IpAddr) -> bool {
        ip.is_loopback() || self.host_ips.contains(&ip)
    }

    fn in_cluster_cidr(&self, ip: IpAddr) -> bool {
        self.base.cluster_cidr.contains(ip)
    }
}

/// The destination of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Address(IpAddr),
    Service(Key),
}

/// A trace request to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceRequest {
    /// The client's addresses. `None` means the node itself.
    pub from: Option<Dual<IpAddr>>,
    pub to: Target,
    pub port: u16,
    pub protocol: Protocol,
}

impl TraceRequest {
    /// Encodes the request as a URL query.
    pub fn query(&self) -> String {
        let to = match &self.to {
            Target::Address(ip) => ip.to_string(),
            Target::Service(key) => key.to_string(),
        };
        let from = self.from.map_or_else(String::new, |from| format!("&from={from}"));
        format!("to={to}&port={}&protocol={}{from}", self.port, self.protocol)
    }

    /// Parses a request from its query parameters.
    pub fn read<'q>(param: impl Fn(&str) -> Option<&'q str>) -> Option<TraceRequest> {
        let to = param("to")?;
        let service = || to.split_once('/').map(|(namespace, name)| Target::Service(Key::new(namespace, name)));
        Some(TraceRequest {
            from: param("from").map(str::parse).transpose().ok()?,
            to: to.parse().ok().map(Target::Address).or_else(service)?,
            port: param("port")?.parse().ok()?,
            protocol: Protocol::parse(Some(&param("protocol")?.to_uppercase()))?,
        })
    }

    /// Returns the first of `families` in which both the client and the target have an address.
    pub fn family(&self, index: &Index, mut families: impl Iterator<Item = Family>) -> Option<Family> {
        let target_has_family = |family: Family| match &self.to {
            Target::Address(ip) => Family::of(*ip) == family,
            Target::Service(key) => index.service(key).is_none_or(|service| !has_only(service, family.other())),
        };
        families.find(|family| target_has_family(*family) && self.from.is_none_or(|from| from.get(*family).is_some()))
    }
}

/// The listeners at a packet's destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listeners {
    Unknown,
    /// No pod has this IP.
    NoPod,
    /// The port is open at these addresses.
    At(BTreeSet<IpAddr>),
}

/// A node's trace result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceResult {
    /// A line for each step.
    pub lines: Vec<String>,
    /// The first reason that the connection fails.
    #[serde(rename = "wrong")]
    pub failure: Option<String>,
    /// The namespace and name of the Service, if `failure` is that it has no ready endpoint. Nodes see neither its
    /// selector nor all pods, so the client looks for the cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unready_service: Option<(String, String)>,
    /// The addresses at which the port is open, if `failure` is that the destination is not among them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listening_at: Option<BTreeSet<IpAddr>>,
    /// The nodes where the trace continues.
    #[serde(rename = "onward")]
    pub next_nodes: Vec<NextHop>,
    /// The host firewall chains on the path that block by default. Their own rules are not evaluated.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub firewalls: BTreeSet<String>,
}

/// A node where the trace continues, and the packet as it arrives there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextHop {
    pub node: String,
    /// The source address as that node sees it.
    pub from: IpAddr,
    pub to: SocketAddr,
}

impl TraceResult {
    pub fn failure(reason: String) -> TraceResult {
        TraceResult { failure: Some(reason), ..TraceResult::default() }
    }

    fn fail(&mut self, reason: String) {
        self.failure.get_or_insert(reason);
    }

    /// Must precede the call to `fail`.
    fn note_unready_service(&mut self, key: &Key) {
        if self.failure.is_none() {
            self.unready_service = Some((key.namespace.clone(), key.name.clone()));
        }
    }
}

/// The host's addresses and networks.
pub struct Host {
    pub host_ips: BTreeSet<IpAddr>,
    /// Directly connected networks.
    pub local_networks: Vec<Cidr>,
    pub node_ips: Dual<IpAddr>,
    pub other_node_ips: NodeIps,
    /// The node's podCIDRs.
    pub pod_cidrs: Dual<Cidr>,
    pub firewalls: Vec<FilterChain>,
}

/// Traces connections through one node in one IP family.
pub struct Tracer<'a> {
    pub network: NodeNetwork<'a>,
    pub ruleset: &'a Ruleset,
    pub index: &'a Index,
    /// The other nodes by their addresses.
    pub nodes: &'a BTreeMap<IpAddr, String>,
    pub firewalls: &'a [FilterChain],
    pub lookups: Lookups<'a>,
}

/// What a trace asks the running node about a packet.
pub struct Lookups<'a> {
    pub evaluate_policy: &'a dyn Fn(Direction, &Packet) -> PolicyVerdict,
    pub find_listeners: &'a dyn Fn(&Packet) -> Listeners,
    /// Fails with the reason why the kernel does not route the packet.
    pub find_route: &'a dyn Fn(&Packet) -> Result<KernelRoute, String>,
}

impl Tracer<'_> {
    /// Traces a connection through this node.
    pub fn trace(&self, request: &TraceRequest) -> TraceResult {
        let (mut result, port, protocol) = (TraceResult::default(), request.port, request.protocol);
        for node in self.index.avoided.iter().take(MAX_LISTED_NODES) {
            result.lines.push(format!("this node avoids node {node}, which does not respond to its probes"));
        }
        let destinations = match &request.to {
            Target::Address(ip) => Ok(vec![*ip]),
            Target::Service(key) => self.addresses(&mut result, key, port, protocol),
        };
        // An unusable Service ends the trace.
        let destination_ips = destinations.unwrap_or_else(|reason| {
            result.fail(reason);
            Vec::new()
        });
        for ip in destination_ips.into_iter().take(MAX_TRACED_ENDPOINTS) {
            let from =
                request.from.and_then(|from| from.get(self.family())).unwrap_or_else(|| self.network.host_source(ip));
            self.trace_packet(&mut result, &Packet { from, to: SocketAddr::new(ip, port), protocol });
        }
        result
    }

    /// Resolves a Service to its addresses, or explains why it cannot be reached.
    fn addresses(
        &self,
        result: &mut TraceResult,
        key: &Key,
        port: u16,
        protocol: Protocol,
    ) -> Result<Vec<IpAddr>, String> {
        let service = self.index.service(key).ok_or_else(|| format!("there is no service {key}"))?;
        if let ServiceKind::ExternalName(name) = &service.kind {
            return Err(format!("service {key} is an ExternalName for {name}, which nodes do not proxy"));
        }
        let family = self.family();
        if service.kind == ServiceKind::Headless {
            let slices = self.index.slices(key);
            let ready = slices.iter().filter(|slice| slice.family == Some(family)).flat_map(|slice| slice.ready());
            let mut ips: BTreeSet<IpAddr> = ready.map(|endpoint| endpoint.ip).collect();
            for ip in omitted_ips(service, &slices, &self.index.avoided) {
                if ips.remove(&ip) {
                    result.lines.push(format!("skipped endpoint {ip} because its node does not respond to probes"));
                }
            }
            if ips.is_empty() {
                result.note_unready_service(key);
                return Err(format!("service {key} has no ready endpoint"));
            }
            result.lines.push(format!("service {key} is headless: its name resolves to {} endpoints", ips.len()));
            return Ok(ips.into_iter().collect());
        }
        port_of(service, port, protocol).ok_or_else(|| missing_port_message(key, service, port, protocol))?;
        let ip = service.cluster_ips.iter().copied().find(|ip| Family::of(*ip) == family);
        ip.map(|ip| vec![ip]).ok_or_else(|| format!("service {key} has no {} address", family.name()))
    }

    fn family(&self) -> Family {
        Family::of(self.network.node_ip)
    }

    fn trace_packet(&self, result: &mut TraceResult, packet: &Packet) {
        let Packet { from, to, protocol } = *packet;
        if self.network.drops_routed_client(self.ruleset, packet) {
            let reason = format!("{from} is neither a pod nor a node, and --routed-clients does not list it");
            return result.fail(format!("{to}/{protocol} is unreachable: {reason}"));
        }
        match self.network.match_service(self.ruleset, packet) {
            ServiceMatch::Unmatched => self.trace_routing(result, packet, false),
            ServiceMatch::NoService => {
                let owns_ip = |key: &&Key| self.index.service(key).is_some_and(|it| it.pool_ips.contains(&to.ip()));
                let owning_service = self.index.by_cluster_ip(to.ip()).or_else(|| self.index.services().find(owns_ip));
                let owning_service = owning_service.and_then(|key| Some((key, self.index.service(key)?)));
                result.fail(match owning_service {
                    Some((key, service)) if port_of(service, to.port(), protocol).is_some() => {
                        format!("this node has no rules for service {key}: it is new, or handled by another proxy")
                    }
                    Some((key, service)) => missing_port_message(key, service, to.port(), protocol),
                    None => format!("no service has the address {}", to.ip()),
                });
            }
            ServiceMatch::Matched(frontend, owner, action) => {
                let name = match owner {
                    Owner::Service(key) => format!("service {key}"),
                    Owner::Pod(key) => format!("the host port of pod {key}"),
                    Owner::Clients => return,
                };
                result.lines.push(format!("{from} connects to {to}/{protocol}, which is {name}"));
                self.trace_endpoints(result, packet, &frontend, owner, action, &name);
            }
        }
    }

    /// Traces the packet to each endpoint.
    fn trace_endpoints(
        &self,
        result: &mut TraceResult,
        packet: &Packet,
        frontend: &Frontend,
        owner: &Owner,
        action: &FrontendAction,
        name: &str,
    ) {
        let endpoints = action.endpoints();
        for (address, reason) in self.excluded_endpoints(owner, frontend, endpoints) {
            result.lines.push(format!("skipped endpoint {address} because {reason}"));
        }
        match action {
            FrontendAction::Reject => {
                if let Owner::Service(key) = owner {
                    result.note_unready_service(key);
                }
                return result.fail(format!("{name} has no ready endpoint"));
            }
            FrontendAction::Drop => {
                return result.fail(format!("{name} has no endpoint on this node, and its traffic policy is Local"));
            }
            FrontendAction::Dedicated(Dedicated { sources, .. })
                if !sources.is_empty() && !sources.iter().any(|range| range.contains(packet.from)) =>
            {
                let sources: Vec<String> = sources.iter().map(Cidr::to_string).collect();
                return result.fail(format!("{name} allows only clients from {}", sources.join(", ")));
            }
            FrontendAction::Dedicated(Dedicated { affinity_seconds: Some(seconds), .. }) => {
                result.lines.push(format!("session affinity keeps a client on the same endpoint for {seconds} s"));
            }
            FrontendAction::Balance(_) | FrontendAction::Dedicated(_) => {}
        }
        if endpoints.len() > 1 {
            result.lines.push(format!("one of {} endpoints is chosen at random", endpoints.len()));
        }
        for endpoint in endpoints.iter().take(MAX_TRACED_ENDPOINTS) {
            self.trace_routing(result, &Packet { to: *endpoint, ..*packet }, true);
        }
    }

    fn excluded_endpoints(
        &self,
        owner: &Owner,
        frontend: &Frontend,
        selected: &[SocketAddr],
    ) -> Vec<(SocketAddr, &'static str)> {
        let Owner::Service(key) = owner else { return Vec::new() };
        let Some(service) = self.index.service(key) else { return Vec::new() };
        let is_frontend_port = |port: &&Port| {
            let number = match frontend.kind {
                FrontendKind::Vip | FrontendKind::VipOutside => Some(port.number),
                FrontendKind::NodePort | FrontendKind::NodePortOutside => port.node_port,
            };
            number == Some(frontend.port) && port.protocol == frontend.protocol
        };
        let port = service.ports.iter().find(is_frontend_port);
        port.map(|port| {
            compile::excluded_endpoints(self.family(), port, &self.index.slices(key), selected, &self.index.avoided)
        })
        .unwrap_or_default()
    }

    /// Records the host firewall chains that a packet passes. Returns why one of them drops it, if one does.
    fn trace_firewalls(&self, result: &mut TraceResult, packet: &Packet, exit: RouteTarget) -> Option<String> {
        if self.network.is_host_address(packet.from) {
            return None;
        }
        let hook = if exit == RouteTarget::Host { Hook::Input } else { Hook::Forward };
        let is_on_path = |chain: &&FilterChain| chain.hook == hook && chain.family.is_none_or(|it| it == self.family());
        let mut chains = self.firewalls.iter().filter(is_on_path);
        result.firewalls.extend(chains.clone().map(|chain| chain.name.clone()));
        let closed = chains.find(|chain| {
            hook == Hook::Forward
                && chain.blocks_by == BlocksBy::Policy
                && !chain.is_opened_by(&self.network.base.names)
        })?;
        Some(format!("the firewall chain {} has a drop policy, and this node has not opened it for pods", closed.name))
    }

    /// Fails if the kernel does not route the packet as the node has planned.
    fn check_kernel_route(&self, packet: &Packet, exit: RouteTarget) -> Result<(), String> {
        let node_ip = match exit {
            RouteTarget::Host
            | RouteTarget::NoRoute
            | RouteTarget::Node(_, RouteKind::Unreachable | RouteKind::NoWireGuard { .. }) => return Ok(()),
            // The lookup lacks the mark that selects this route.
            RouteTarget::Node(ip, _) if ip == packet.to.ip() => return Ok(()),
            RouteTarget::HostRoutes => return (self.lookups.find_route)(packet).map(drop),
            RouteTarget::Pod => None,
            RouteTarget::Node(ip, _) => Some(ip),
        };
        let route = (self.lookups.find_route)(packet)?;
        if route.leads_to_pods(node_ip) { Ok(()) } else { Err(format!("the host routes it {route}")) }
    }

    fn is_to_ingress_port(&self, packet: &Packet) -> bool {
        let slices = self.index.services().flat_map(|key| self.index.slices(key));
        (packet.protocol == Protocol::Tcp || packet.to.ip() == self.network.node_ip)
            && ingress_peer::listening_ports(slices, packet.protocol).contains(&packet.to.port())
    }

    /// Describes what the policies deny to the ingress or in cluster DNS, for a packet that itself passes them.
    fn policy_note(&self, packet: &Packet, exit: RouteTarget) -> Option<String> {
        let is_from_host = self.network.is_host_address(packet.from);
        let is_dns_query = Some(packet.to.ip()) == self.network.base.served_dns() && packet.to.port() == dns::PORT;
        let (direction, effect) = match exit {
            RouteTarget::Pod if is_from_host => (Direction::Ingress, "the node passes, but not its ingress"),
            RouteTarget::Host if is_dns_query => (Direction::Egress, "only names of the cluster resolve"),
            _ => return None,
        };
        let verdict = (self.lookups.evaluate_policy)(direction, packet);
        let policies: Vec<String> = verdict.selecting.iter().map(Key::to_string).collect();
        (!verdict.is_allowed())
            .then(|| format!("{effect}: no rule of network policy {} allows it", policies.join(", ")))
    }

    /// Traces a packet after DNAT: host firewalls, policies, routing and masquerading.
    fn trace_routing(&self, result: &mut TraceResult, packet: &Packet, is_dnat: bool) {
        let Packet { to, protocol, .. } = *packet;
        let (exit, source) = (self.network.exit(packet), self.network.source(packet, is_dnat));
        let (mut steps, mut failure_reason) = (Vec::new(), self.trace_firewalls(result, packet, exit));
        if self.network.is_from_pod(packet) && self.network.encrypted_node_ips.blocked.contains(&to.ip()) {
            let reason = "a node reports this address, but does not answer the challenge that WireGuard requires there";
            failure_reason = failure_reason.or(Some(reason.to_owned()));
        }
        // Policies do not apply to a pod's traffic to itself, or to host traffic other than that to the ingress.
        let policies_apply = (exit != RouteTarget::Host || self.is_to_ingress_port(packet))
            && !self.network.is_host_address(packet.from)
            && packet.from != to.ip();
        for direction in [Direction::Egress, Direction::Ingress].into_iter().filter(|_| policies_apply) {
            let verdict = (self.lookups.evaluate_policy)(direction, packet);
            let direction_word = if direction == Direction::Egress { "out" } else { "in" };
            match &verdict.allowed_by {
                Some(policy) => steps.push(format!("network policy {policy} allows it {direction_word}")),
                None if verdict.is_allowed() => {}
                None => {
                    let policies: Vec<String> = verdict.selecting.iter().map(Key::to_string).collect();
                    failure_reason = failure_reason.or(Some(format!(
                        "no rule of network policy {} allows it {direction_word}",
                        policies.join(", ")
                    )));
                }
            }
        }
        steps.extend(self.policy_note(packet, exit));
        failure_reason = failure_reason.or_else(|| self.check_kernel_route(packet, exit).err());
        let node = |ip: IpAddr| self.nodes.get(&ip).map_or_else(|| ip.to_string(), |name| format!("{name} at {ip}"));
        match exit {
            RouteTarget::Host | RouteTarget::Pod => {
                let listeners = (self.lookups.find_listeners)(packet);
                match check_listener(&listeners, to.ip()) {
                    Ok(step) => steps.push(step.to_owned()),
                    Err(reason) if failure_reason.is_none() => {
                        failure_reason = Some(reason);
                        if let Listeners::At(ips) = listeners
                            && result.failure.is_none()
                        {
                            result.listening_at = Some(ips);
                        }
                    }
                    Err(_) => {}
                }
            }
            RouteTarget::Node(ip, RouteKind::Direct) => steps.push(format!("goes to node {}", node(ip))),
            RouteTarget::Node(ip, RouteKind::Vxlan) => {
                steps.push(format!("goes through the VXLAN tunnel to node {}", node(ip)))
            }
            RouteTarget::Node(ip, RouteKind::WireGuard { .. }) => {
                steps.push(format!("goes through WireGuard to node {}", node(ip)))
            }
            RouteTarget::Node(ip, RouteKind::Unreachable) => {
                failure_reason = failure_reason
                    .or_else(|| Some(format!("only one of this node and node {} has --wireguard", node(ip))));
            }
            RouteTarget::Node(_, RouteKind::NoWireGuard { is_local }) => {
                failure_reason = failure_reason.or_else(|| Some(missing_wireguard_message(is_local)));
            }
            RouteTarget::NoRoute => {
                failure_reason = failure_reason.or_else(|| Some(format!("no node has pods at {}", to.ip())))
            }
            RouteTarget::HostRoutes => steps.push("leaves by the host's routes".to_owned()),
        }
        if let RouteTarget::Node(ip, _) = exit
            && let Some(name) = self.nodes.get(&ip).filter(|name| self.index.avoided.contains(name))
        {
            failure_reason.get_or_insert_with(|| format!("node {name} does not respond to probes"));
        }
        if source != packet.from {
            steps.push(format!("is masqueraded as {source}"));
        }
        steps.extend(failure_reason.clone());
        result.lines.push(format!("{} to {to}/{protocol}: {}", packet.from, steps.join("; ")));
        let next = match exit {
            RouteTarget::Node(ip, _) => self.nodes.get(&ip),
            RouteTarget::HostRoutes => self.nodes.get(&to.ip()),
            RouteTarget::Host | RouteTarget::Pod | RouteTarget::NoRoute => None,
        };
        match (failure_reason, next) {
            (Some(reason), _) => result.fail(format!("{to}/{protocol} is unreachable: {reason}")),
            (None, Some(node)) => result.next_nodes.push(NextHop { node: node.clone(), from: source, to }),
            (None, None) => {}
        }
    }
}

/// Whether a service has addresses, and all of them of one family.
fn has_only(service: &Service, family: Family) -> bool {
    !service.cluster_ips.is_empty() && service.cluster_ips.iter().all(|ip| Family::of(*ip) == family)
}

fn port_of(service: &Service, number: u16, protocol: Protocol) -> Option<&Port> {
    service.ports.iter().find(|port| port.number == number && port.protocol == protocol)
}

fn missing_port_message(key: &Key, service: &Service, number: u16, protocol: Protocol) -> String {
    let ports: Vec<String> = service.ports.iter().map(|port| format!("{}/{}", port.number, port.protocol)).collect();
    format!("service {key} has no port {number}/{protocol}: it has {}", ports.join(", "))
}

/// Checks whether a process accepts connections on `ip`.
fn check_listener(listeners: &Listeners, ip: IpAddr) -> Result<&'static str, String> {
    match listeners {
        Listeners::Unknown => Ok("ends here"),
        Listeners::NoPod => Err(format!("no pod has the address {ip}")),
        Listeners::At(ips) if ips.iter().any(|address| address.is_unspecified() || *address == ip) => {
            Ok("a process is listening")
        }
        Listeners::At(ips) => Err(match ips.first() {
            None => "no process is listening".to_owned(),
            Some(address) => format!("the port is bound only to {address}"),
        }),
    }
}

#[cfg(test)]
mod tests;
