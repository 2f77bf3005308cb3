//! Compiles a Service and its EndpointSlices into this node's rules. Pure.
//!
//! Endpoint selection follows kube-proxy: ready endpoints, or else serving terminating ones. `internalTrafficPolicy:
//! Local` and `externalTrafficPolicy: Local` use only local endpoints; the external policy never applies to in-cluster
//! clients. Topology hints are followed if every ready endpoint has them and some match this node or zone.
//!
//! Each IP family in which the Service has a ClusterIP is compiled separately.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use api::net::{
    cidr::Cidr,
    ip_family::{Family, OfFamily},
};
use shared::views::{
    endpoint_slice::{Endpoint, EndpointSlice, EndpointState},
    service::{Port, Service, ServiceKind, TrafficPolicy},
};

use crate::{
    nft::frontend::{Frontend, FrontendKind, Protocol},
    proxy::{
        healthcheck::HealthCheck,
        ruleset::{Dedicated, FrontendAction, Rules},
    },
};

/// Each address and port of a Service has its own copy of the endpoints. Beyond this total, each uses only the first
/// endpoints. It allows 5,000 endpoints on 100 ports.
const MAX_ENDPOINT_COPIES: usize = 1_000_000;

/// This node's proxy configuration for one IP family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyConfig {
    pub node_name: String,
    /// The cluster CIDR.
    pub pods: Cidr,
    /// The cluster's initial service CIDR.
    pub services: Cidr,
    /// Served by this node itself, so never DNATed. May belong to either family.
    pub cluster_dns: IpAddr,
}

/// The endpoints of one Service port, sorted and deduplicated.
#[derive(Debug, Default)]
struct SelectedEndpoints {
    cluster: Vec<SocketAddr>,
    local: Vec<SocketAddr>,
    /// Ready local endpoints.
    ready_local: Vec<IpAddr>,
    /// All serving endpoints, regardless of hints.
    serving: BTreeSet<SocketAddr>,
}

/// Compiles a Service's rules for this node.
pub fn service(local: &ProxyConfig, zone: Option<&str>, service: &Service, slices: &[&EndpointSlice]) -> Rules {
    let mut rules = Rules::default();
    let family = local.pods.family();
    let is_alias = matches!(service.sort, ServiceKind::ExternalName(_));
    if is_alias || service.has_other_proxy || of(family, &service.cluster_ips).next().is_none() {
        return rules;
    }
    let mut ready_local = BTreeSet::new();
    // The node port counts as one address.
    let addresses = service.cluster_ips.len() + service.external_ips.len() + service.balancer_ips.len() + 1;
    let max_endpoints = (MAX_ENDPOINT_COPIES / (addresses * service.ports.len()).max(1)).max(1);
    for port in &service.ports {
        let mut selected = select_endpoints(local, zone, port, slices);
        selected.cluster.truncate(max_endpoints);
        selected.local.truncate(max_endpoints);
        if port.protocol == Protocol::Udp {
            rules.serving_udp.extend(selected.serving.iter().take(max_endpoints));
        }
        rules.local.extend(selected.local.iter().map(SocketAddr::ip));
        ready_local.extend(selected.ready_local.iter().copied());
        let endpoints = selected.cluster.iter().map(SocketAddr::ip);
        rules.external.extend(endpoints.filter(|ip| !local.pods.contains(*ip)));
        for (frontend, load) in frontends(service, port, family, &selected) {
            if frontend.ip != local.cluster_dns {
                rules.frontends.insert(frontend, load);
            }
        }
    }
    rules.allocated = of(family, &service.cluster_ips).chain(of(family, &service.pooled)).collect();
    rules.closed = rules.allocated.iter().copied().filter(|ip| !local.services.contains(*ip)).collect();
    let check = |port| HealthCheck { service: service.head.key.clone(), port, endpoints: ready_local.len() };
    rules.health = service.health_port.map(check);
    rules
}

fn frontends(
    service: &Service,
    port: &Port,
    family: Family,
    selected: &SelectedEndpoints,
) -> Vec<(Frontend, FrontendAction)> {
    let mut all = Vec::new();
    let &Port { protocol, number, node_port, .. } = port;
    let load = |endpoints: &[SocketAddr], sources: &[Cidr]| load(endpoints, service.affinity_seconds, sources);
    let at = |kind, ip, port| Frontend { kind, ip, protocol, port };

    let internal = match service.internal_traffic {
        TrafficPolicy::Local => local_only(selected, load(&selected.local, &[])),
        TrafficPolicy::Cluster => load(&selected.cluster, &[]),
    };
    for ip in of(family, &service.cluster_ips) {
        all.push((at(FrontendKind::Vip, ip, number), internal.clone()));
    }

    let external_local = service.external_traffic == TrafficPolicy::Local;
    let sources = without_nested(of(family, &service.sources));
    let outside_ips = of(family, &service.external_ips).map(|ip| (ip, &[][..]));
    let ingress_ips = of(family, &service.balancer_ips).map(|ip| (ip, &sources[..]));
    // If all source ranges belong to the other family, no client of this family is allowed.
    let names_others = sources.is_empty() && !service.sources.is_empty();
    let ingress_ips = ingress_ips.filter(|_| !names_others);
    for (ip, sources) in outside_ips.chain(ingress_ips) {
        all.push((at(FrontendKind::Vip, ip, number), load(&selected.cluster, sources)));
        if external_local {
            all.push((at(FrontendKind::VipOutside, ip, number), local_only(selected, load(&selected.local, sources))));
        }
    }
    if let Some(node_port) = node_port {
        all.push((at(FrontendKind::Node, family.unspecified(), node_port), load(&selected.cluster, &[])));
        if external_local {
            let load = local_only(selected, load(&selected.local, &[]));
            all.push((at(FrontendKind::NodeOutside, family.unspecified(), node_port), load));
        }
    }
    all
}

fn load(endpoints: &[SocketAddr], affinity_seconds: Option<u32>, sources: &[Cidr]) -> FrontendAction {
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
fn local_only(selected: &SelectedEndpoints, load: FrontendAction) -> FrontendAction {
    if selected.local.is_empty() && !selected.cluster.is_empty() { FrontendAction::Drop } else { load }
}

fn of<T: OfFamily + Copy>(family: Family, all: &[T]) -> impl Iterator<Item = T> + Clone {
    all.iter().copied().filter(move |it| it.family() == family)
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
    at: SocketAddr,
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
    fn of(names: &[String], us: Option<&str>) -> HintMatch {
        match names {
            [] => HintMatch::NoHint,
            _ if names.iter().any(|name| Some(&**name) == us) => HintMatch::Matching,
            _ => HintMatch::NotMatching,
        }
    }
}

/// Selects a port's endpoints from all slices.
fn select_endpoints(
    local: &ProxyConfig,
    zone: Option<&str>,
    port: &Port,
    slices: &[&EndpointSlice],
) -> SelectedEndpoints {
    let mut ready = BTreeSet::new();
    let mut terminating = BTreeSet::new();
    for (at, endpoint) in port_endpoints(local.pods.family(), port, slices) {
        let wanted = match endpoint.state {
            EndpointState::Ready => &mut ready,
            EndpointState::Terminating => &mut terminating,
            EndpointState::NotReady => continue,
        };
        let here = endpoint.node() == Some(&*local.node_name);
        let [nodes, zones] = endpoint.hints();
        let hints = [HintMatch::of(nodes, Some(&local.node_name)), HintMatch::of(zones, zone)];
        wanted.insert(Candidate { at, is_local: here, hints });
    }
    SelectedEndpoints {
        ready_local: ready.iter().filter(|candidate| candidate.is_local).map(|candidate| candidate.at.ip()).collect(),
        cluster: pick(&ready, &terminating, topology_filter(&ready)),
        local: pick(&ready, &terminating, |candidate| candidate.is_local),
        serving: ready.iter().chain(&terminating).map(|candidate| candidate.at).collect(),
    }
}

/// Returns the endpoints of a port that this node does not use, with the reason.
pub fn excluded_endpoints(
    family: Family,
    port: &Port,
    slices: &[&EndpointSlice],
    taken: &[SocketAddr],
) -> Vec<(SocketAddr, &'static str)> {
    let reason = |endpoint: &Endpoint| match endpoint.state {
        EndpointState::NotReady => "it is not ready",
        EndpointState::Terminating => "it is terminating",
        EndpointState::Ready if endpoint.hints().iter().any(|names| !names.is_empty()) => {
            "its topology hints name other nodes or zones"
        }
        EndpointState::Ready => "it is on another node, and the service's traffic policy is Local",
    };
    let others = port_endpoints(family, port, slices).filter(|(at, _)| !taken.contains(at));
    others.map(|(at, endpoint)| (at, reason(endpoint))).collect()
}

/// Returns all endpoints of a port, in any state.
fn port_endpoints<'s>(
    family: Family,
    port: &'s Port,
    slices: &'s [&'s EndpointSlice],
) -> impl Iterator<Item = (SocketAddr, &'s Endpoint)> {
    let led_to = slices.iter().filter(move |slice| slice.family == Some(family) && !slice.is_headless);
    let with_port = led_to.filter_map(move |slice| Some((slice.port(&port.name, port.protocol)?, slice)));
    with_port.flat_map(|(number, slice)| slice.endpoints.iter().map(move |it| (SocketAddr::new(it.ip, number), it)))
}

/// Returns the topology filter for the ready endpoints.
fn topology_filter(ready: &BTreeSet<Candidate>) -> impl Fn(&Candidate) -> bool {
    let is_followed = |kind: &usize| {
        let mut all = ready.iter().map(|candidate| candidate.hints[*kind]);
        all.clone().all(|hints| hints != HintMatch::NoHint) && all.any(|hints| hints == HintMatch::Matching)
    };
    let followed = [0, 1].into_iter().find(is_followed);
    move |candidate| followed.is_none_or(|kind| candidate.hints[kind] == HintMatch::Matching)
}

fn pick(
    ready: &BTreeSet<Candidate>,
    terminating: &BTreeSet<Candidate>,
    wanted: impl Fn(&Candidate) -> bool,
) -> Vec<SocketAddr> {
    let of = |set: &BTreeSet<Candidate>| -> BTreeSet<SocketAddr> {
        set.iter().filter(|candidate| wanted(candidate)).map(|candidate| candidate.at).collect()
    };
    let ready = of(ready);
    (if ready.is_empty() { of(terminating) } else { ready }).into_iter().collect()
}

#[cfg(test)]
mod tests;
