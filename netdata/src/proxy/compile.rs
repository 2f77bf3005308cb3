//! Compiles a Service and its EndpointSlices into this node's rules. Pure.
//!
//! Endpoint selection follows kube-proxy: ready endpoints, or else serving terminating ones. `internalTrafficPolicy:
//! Local` and `externalTrafficPolicy: Local` use only local endpoints; the external policy never applies to in-cluster
//! clients. Topology hints are followed if every ready endpoint has them and some match this node or zone.
//! Before all that, endpoints on avoided nodes are left out, unless no other endpoint of the port serves.
//!
//! Each IP family in which the Service has a ClusterIP is compiled separately.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use api::net::{
    cidr::Cidr,
    ip_family::{Family, HasIpFamily},
};
use shared::{
    avoided_nodes::AvoidedNodes,
    port_grant::{self, Grant},
    views::{
        endpoint_slice::{Endpoint, EndpointSlice, EndpointState},
        service::{Port, Service, ServiceKind, TrafficPolicy},
    },
};

use crate::{
    nft::frontend::{Frontend, FrontendKind, Protocol},
    proxy::{
        healthcheck::HealthCheck,
        routed_clients,
        ruleset::{Dedicated, FrontendAction, Rules},
    },
};

/// This node's proxy configuration for one IP family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyConfig {
    pub node_name: String,
    /// The range of all pod IPs in the cluster.
    pub cluster_cidr: Cidr,
    /// The cluster's initial service CIDR.
    pub service_cidr: Cidr,
    /// Served by this node itself, so never DNATed. May belong to either family. `None` if cluster DNS is disabled.
    pub cluster_dns: Option<IpAddr>,
    pub avoided: AvoidedNodes,
    /// Whether `--nodeport-addresses` excludes the node IP.
    pub is_node_ip_excluded: bool,
}

/// The endpoints of one Service port, sorted and deduplicated.
#[derive(Debug, Default)]
struct SelectedEndpoints {
    /// The endpoints for the Cluster traffic policy, after topology hints.
    cluster: Vec<SocketAddr>,
    /// The endpoints for the Local traffic policy.
    local: Vec<SocketAddr>,
    /// Ready local endpoints.
    ready_local: Vec<IpAddr>,
    /// All serving endpoints that are not avoided, regardless of hints.
    serving: BTreeSet<SocketAddr>,
}

/// Compiles a Service's rules for this node.
pub fn service(config: &ProxyConfig, zone: Option<&str>, service: &Service, slices: &[&EndpointSlice]) -> Rules {
    let mut rules = Rules::default();
    let family = config.cluster_cidr.family();
    let is_external_name = matches!(service.kind, ServiceKind::ExternalName(_));
    if is_external_name || service.has_other_proxy || in_family(family, &service.cluster_ips).next().is_none() {
        return rules;
    }
    let mut ready_local = BTreeSet::new();
    let max_endpoints = service.max_endpoints();
    let is_of_gateway = slices.iter().any(|slice| slice.is_of_gateway);
    let node_port =
        |protocol, port| Frontend { kind: FrontendKind::NodePort, ip: family.unspecified(), protocol, port };
    for port in &service.ports {
        let mut selected = select_endpoints(config, zone, port, slices);
        if is_of_gateway {
            rules.listened_ports.extend(port.node_port.map(|number| node_port(port.protocol, number)));
            // A Gateway's endpoints are its node port at each node IP, which other nodes with this flag reject.
            if config.is_node_ip_excluded && !selected.local.is_empty() {
                selected.cluster.clone_from(&selected.local);
            }
        }
        selected.cluster.truncate(max_endpoints);
        selected.local.truncate(max_endpoints);
        if port.protocol == Protocol::Udp {
            rules.serving_udp.extend(selected.serving.iter().take(max_endpoints));
        }
        rules.local_endpoint_ips.extend(selected.local.iter().map(SocketAddr::ip));
        ready_local.extend(selected.ready_local.iter().copied());
        let endpoints = selected.cluster.iter().map(SocketAddr::ip);
        rules.external_endpoint_ips.extend(endpoints.filter(|ip| !config.cluster_cidr.contains(*ip)));
        for (frontend, action) in frontends(config, service, port, &selected, is_of_gateway) {
            if Some(frontend.ip) != config.cluster_dns {
                rules.frontends.insert(frontend, action);
            }
        }
    }
    rules.allocated_ips = in_family(family, &service.cluster_ips).chain(in_family(family, &service.pool_ips)).collect();
    rules.closed_ips = rules.allocated_ips.iter().copied().filter(|ip| !config.service_cidr.contains(*ip)).collect();
    rules.added_cluster_ips = rules.closed_ips.iter().copied().filter(|ip| service.cluster_ips.contains(ip)).collect();
    let check = |port| HealthCheck { service: service.identity.key.clone(), port, local_endpoints: ready_local.len() };
    rules.health = service.health_check_node_port.map(check);
    rules.listened_ports.extend(service.health_check_node_port.map(|number| node_port(Protocol::Tcp, number)));
    rules
}

/// Compiles what `routed_clients` must know of a Service that another proxy serves.
pub fn service_of_other_proxy(config: &ProxyConfig, service: &Service, slices: &[&EndpointSlice]) -> Rules {
    let mut rules = Rules::default();
    let cluster_ips = in_family(config.cluster_cidr.family(), &service.cluster_ips);
    rules.added_cluster_ips = cluster_ips.filter(|ip| !config.service_cidr.contains(*ip)).collect();
    // The other proxy avoids no node.
    let config = ProxyConfig { avoided: AvoidedNodes::default(), ..config.clone() };
    let has_external_address = !service.external_ips.is_empty() || !service.load_balancer_ips.is_empty();
    for port in service.ports.iter().filter(|port| has_external_address || port.node_port.is_some()) {
        let endpoints = select_endpoints(&config, None, port, slices).serving.into_iter().take(service.max_endpoints());
        rules.published_endpoints.extend(endpoints.map(|it| routed_clients::endpoint_key(port.protocol, it)));
    }
    rules
}

/// Returns whether a Service may have a port at an external or load balancer address.
fn may_serve(config: &ProxyConfig, service: &Service, port: &Port, ip: IpAddr) -> bool {
    let port = port_grant::Port { protocol: port.protocol, number: port.number };
    // An address from the pool, or from another load balancer, is the Service's own.
    let is_shared =
        |grant: &Grant| grant.external_ips.contains(&ip) || grant.at_nodes && !service.pool_ips.contains(&ip);
    let is_granted = service.grant.as_deref().is_none_or(|grant| grant.ports.contains(&port) || !is_shared(grant));
    is_granted && !config.cluster_cidr.contains(ip) && !config.service_cidr.contains(ip)
}

fn frontends(
    config: &ProxyConfig,
    service: &Service,
    port: &Port,
    selected: &SelectedEndpoints,
    is_of_gateway: bool,
) -> Vec<(Frontend, FrontendAction)> {
    let family = config.cluster_cidr.family();
    let mut items = Vec::new();
    let &Port { protocol, number, node_port, .. } = port;
    let action =
        |endpoints: &[SocketAddr], sources: &[Cidr]| frontend_action(endpoints, service.affinity_seconds, sources);
    let frontend_at = |kind, ip, port| Frontend { kind, ip, protocol, port };

    let internal = match service.internal_traffic {
        TrafficPolicy::Local => local_only(selected, action(&selected.local, &[])),
        TrafficPolicy::Cluster => action(&selected.cluster, &[]),
    };
    for ip in in_family(family, &service.cluster_ips) {
        items.push((frontend_at(FrontendKind::Vip, ip, number), internal.clone()));
    }

    let external_local = service.external_traffic == TrafficPolicy::Local;
    let sources = without_nested(in_family(family, &service.source_ranges));
    let external_ips = in_family(family, &service.external_ips).map(|ip| (ip, &[][..]));
    let ingress_ips = in_family(family, &service.load_balancer_ips).map(|ip| (ip, &sources[..]));
    // If all source ranges belong to the other family, no client of this family is allowed.
    let only_other_family = sources.is_empty() && !service.source_ranges.is_empty();
    let ingress_ips = ingress_ips.filter(|_| !only_other_family);
    for (ip, sources) in external_ips.chain(ingress_ips).filter(|(ip, _)| may_serve(config, service, port, *ip)) {
        items.push((frontend_at(FrontendKind::Vip, ip, number), action(&selected.cluster, sources)));
        if external_local {
            items.push((
                frontend_at(FrontendKind::VipOutside, ip, number),
                local_only(selected, action(&selected.local, sources)),
            ));
        }
    }
    if let Some(node_port) = node_port {
        // Another load balancer enforces the source ranges itself, and connects to the node ports from its own
        // addresses. The ingress listens on a Gateway's node ports, so only an explicit rule closes them.
        let is_restricted = service.has_built_in_load_balancer || is_of_gateway;
        let admits_no_client = only_other_family || service.admits_no_client;
        let node_action = |endpoints: &[SocketAddr]| match (is_restricted, admits_no_client) {
            (true, true) => FrontendAction::Reject,
            (true, false) => action(endpoints, &sources),
            (false, _) => action(endpoints, &[]),
        };
        items.push((
            frontend_at(FrontendKind::NodePort, family.unspecified(), node_port),
            node_action(&selected.cluster),
        ));
        if external_local {
            let action = local_only(selected, node_action(&selected.local));
            items.push((frontend_at(FrontendKind::NodePortOutside, family.unspecified(), node_port), action));
        }
    }
    items
}

fn frontend_action(endpoints: &[SocketAddr], affinity_seconds: Option<u32>, sources: &[Cidr]) -> FrontendAction {
    let endpoints = endpoints.to_vec();
    if endpoints.is_empty() {
        FrontendAction::Reject
    } else if affinity_seconds.is_none() && sources.is_empty() {
        FrontendAction::Balance(endpoints)
    } else {
        FrontendAction::Dedicated(Dedicated { endpoints, affinity_seconds, sources: sources.to_vec() })
    }
}

/// Under a Local policy, drops instead of rejecting if only other nodes have endpoints, so that a load balancer fails
/// over to them.
fn local_only(selected: &SelectedEndpoints, action: FrontendAction) -> FrontendAction {
    if selected.local.is_empty() && !selected.cluster.is_empty() { FrontendAction::Drop } else { action }
}

fn in_family<T: HasIpFamily + Copy>(family: Family, items: &[T]) -> impl Iterator<Item = T> + Clone {
    items.iter().copied().filter(move |it| it.family() == family)
}

/// Removes ranges contained in others, because nft rejects overlapping intervals. The input must be sorted.
fn without_nested(ascending: impl Iterator<Item = Cidr>) -> Vec<Cidr> {
    let mut ranges: Vec<Cidr> = ascending.collect();
    ranges.dedup_by(|next, kept| kept.contains(next.base()));
    ranges
}

/// A candidate endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    address: SocketAddr,
    is_local: bool,
    /// The node hint and the zone hint.
    hints: [HintMatch; 2],
}

/// How an endpoint's topology hint relates to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum HintMatch {
    NoHint,
    Matching,
    NotMatching,
}

impl HintMatch {
    fn of(names: &[String], local_name: Option<&str>) -> HintMatch {
        match names {
            [] => HintMatch::NoHint,
            _ if names.iter().any(|name| Some(&**name) == local_name) => HintMatch::Matching,
            _ => HintMatch::NotMatching,
        }
    }
}

/// Selects a port's endpoints from all slices.
fn select_endpoints(
    config: &ProxyConfig,
    zone: Option<&str>,
    port: &Port,
    slices: &[&EndpointSlice],
) -> SelectedEndpoints {
    let mut ready = BTreeSet::new();
    let mut terminating = BTreeSet::new();
    let endpoints = port_endpoints(config.cluster_cidr.family(), port, slices);
    let mut serving: Vec<_> = endpoints.filter(|(_, endpoint)| endpoint.state != EndpointState::NotReady).collect();
    config.avoided.retain_reachable(&mut serving, |(_, endpoint)| endpoint.node());
    for (address, endpoint) in serving {
        let candidates = if endpoint.state == EndpointState::Ready { &mut ready } else { &mut terminating };
        let is_local = endpoint.node() == Some(&*config.node_name);
        let [nodes, zones] = endpoint.hints();
        let hints = [HintMatch::of(nodes, Some(&config.node_name)), HintMatch::of(zones, zone)];
        candidates.insert(Candidate { address, is_local, hints });
    }
    SelectedEndpoints {
        ready_local: ready
            .iter()
            .filter(|candidate| candidate.is_local)
            .map(|candidate| candidate.address.ip())
            .collect(),
        cluster: ready_or_terminating(&ready, &terminating, topology_filter(&ready)),
        local: ready_or_terminating(&ready, &terminating, |candidate| candidate.is_local),
        serving: ready.iter().chain(&terminating).map(|candidate| candidate.address).collect(),
    }
}

/// Returns the endpoints of a port that this node does not use, with the likely reason. For a ready endpoint, that is
/// taken to be an avoided node, then its topology hints if it has any, and otherwise a Local traffic policy.
pub fn excluded_endpoints(
    family: Family,
    port: &Port,
    slices: &[&EndpointSlice],
    selected: &[SocketAddr],
    avoided: &AvoidedNodes,
) -> Vec<(SocketAddr, &'static str)> {
    let reason = |endpoint: &Endpoint| match endpoint.state {
        EndpointState::NotReady => "it is not ready",
        EndpointState::Terminating => "it is terminating",
        EndpointState::Ready if endpoint.node().is_some_and(|node| avoided.contains(node)) => {
            "its node does not respond to probes"
        }
        EndpointState::Ready if endpoint.hints().iter().any(|names| !names.is_empty()) => {
            "its topology hints name other nodes or zones"
        }
        EndpointState::Ready => "it is on another node, and the service's traffic policy is Local",
    };
    let excluded = port_endpoints(family, port, slices).filter(|(address, _)| !selected.contains(address));
    excluded.map(|(address, endpoint)| (address, reason(endpoint))).collect()
}

/// Returns all endpoints of a port, in any state.
fn port_endpoints<'s>(
    family: Family,
    port: &'s Port,
    slices: &'s [&'s EndpointSlice],
) -> impl Iterator<Item = (SocketAddr, &'s Endpoint)> {
    let proxied_slices = slices.iter().filter(move |slice| slice.family == Some(family) && !slice.is_headless);
    let with_port = proxied_slices.filter_map(move |slice| Some((slice.port(&port.name, port.protocol)?, slice)));
    with_port.flat_map(|(number, slice)| slice.endpoints.iter().map(move |it| (SocketAddr::new(it.ip, number), it)))
}

/// Returns the topology filter for the ready endpoints.
fn topology_filter(ready: &BTreeSet<Candidate>) -> impl Fn(&Candidate) -> bool {
    let is_usable_hint = |kind: &usize| {
        let mut items = ready.iter().map(|candidate| candidate.hints[*kind]);
        items.clone().all(|hint| hint != HintMatch::NoHint) && items.any(|hint| hint == HintMatch::Matching)
    };
    // Indexes into `Candidate::hints`: node hints take precedence over zone hints.
    let followed = [0, 1].into_iter().find(is_usable_hint);
    move |candidate| followed.is_none_or(|kind| candidate.hints[kind] == HintMatch::Matching)
}

fn ready_or_terminating(
    ready: &BTreeSet<Candidate>,
    terminating: &BTreeSet<Candidate>,
    filter: impl Fn(&Candidate) -> bool,
) -> Vec<SocketAddr> {
    let addresses_of = |set: &BTreeSet<Candidate>| -> BTreeSet<SocketAddr> {
        set.iter().filter(|candidate| filter(candidate)).map(|candidate| candidate.address).collect()
    };
    let ready = addresses_of(ready);
    (if ready.is_empty() { addresses_of(terminating) } else { ready }).into_iter().collect()
}

#[cfg(test)]
mod tests;
