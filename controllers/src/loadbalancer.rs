//! The built-in load balancer (ServiceLB). A `LoadBalancer` Service gets its own address from the [`pool`], or the node
//! addresses for an IP family that the pool lacks. Ports at the node addresses and at `externalIPs` need [`grants`].
//! Pure, except for `controller`.

mod contention;
pub(crate) mod controller;
pub mod grants;
mod index;
pub mod listeners;
pub mod pool;
mod reservations;
pub mod sharing;
mod warnings;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api::{net::ip_family::Family, well_known::SERVERS_ANNOTATION};
use client::object;
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::{LoadBalancerIngress, Node, Service},
        discovery::v1::EndpointSlice,
    },
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};
use kinds::built_in::core::service::API_VIP_ANNOTATION;
use serde_json::json;

use crate::{
    endpoints,
    framework::plan::{EventNote, Plan, Step, Write, reference},
    gateway::addresses::{has_listener_grant, is_gateway_service},
};
use grants::{Place, Review};
use ingress_config::taken_ports;
use pool::{Allocations, Pool};
use shared::{
    agent_ports::{DEFAULT_KUBELET_PORT, HEALTHZ_PORT, VXLAN_PORT, reported_ports},
    load_balancer::{
        FROM_POOL_CONDITION, SourceRanges, exceeds_rule_limit, ingress_ips, is_eligible_node, is_managed, pool_ips,
    },
    port_grant::{self, Grant, Port},
    views::{endpoint_slice::EndpointState, service::Protocol},
};

/// Per address type. Each address of a node costs rules on all nodes, and too many would exceed a Service's rule limit.
const MAX_ADDRESSES_PER_NODE: usize = 8;

pub struct Input<'a> {
    pub service: &'a Service,
    /// False if another controller assigns the Service's load balancer addresses.
    pub owns_addresses: bool,
    /// The nodes that may serve it.
    pub nodes: &'a [Arc<Node>],
    /// The `externalIPs` at which other namespaces hold one of its ports. A node may report one as its address.
    pub foreign_ips: BTreeSet<IpAddr>,
    pub review: Review,
    /// The Service's addresses from the pool.
    pub allocations: Allocations,
    pub now: Timestamp,
}

/// Where the API servers listen.
#[derive(Debug, Default)]
pub struct Servers {
    pub addresses: BTreeSet<IpAddr>,
    pub ports: BTreeSet<Port>,
}

impl Servers {
    /// Reads the EndpointSlice of the `kubernetes` Service. Its endpoints lack the servers that are down.
    pub fn of(slice: Option<&EndpointSlice>) -> Servers {
        let Some(slice) = slice else { return Servers::default() };
        let list = |annotation: &str| object::annotation(slice, annotation).unwrap_or_default().split(',');
        let urls = list(SERVERS_ANNOTATION).filter_map(|url| url.strip_prefix("https://")?.parse::<SocketAddr>().ok());
        let endpoints = slice.endpoints.iter().flatten().flat_map(|it| &it.addresses).map(String::as_str);
        let addresses = endpoints.chain(list(API_VIP_ANNOTATION)).filter_map(|address| address.parse().ok());
        let ports = slice.ports.iter().flatten().filter_map(|port| Port::new(None, port.port?));
        Servers {
            addresses: addresses.chain(urls.clone().map(|url| url.ip())).collect(),
            ports: ports.chain(urls.map(|url| Port::tcp(url.port()))).collect(),
        }
    }
}

/// Returns whether a Service needs its ports on the node addresses. That of a Gateway has only pool addresses.
pub fn uses_node_addresses(service: &Service, pool: &Pool) -> bool {
    let uses_pool = |family| pool.has_family(family) || pool_ips(service).iter().any(|ip| Family::of(*ip) == family);
    is_managed(service) && !is_gateway_service(service) && !endpoints::families(service).into_iter().all(uses_pool)
}

/// Returns the addresses of all nodes and API servers, regardless of their state.
pub fn host_addresses(servers: &Servers, nodes: &[Arc<Node>]) -> BTreeSet<IpAddr> {
    nodes.iter().flat_map(|node| node_ips(node)).chain(servers.addresses.iter().copied()).collect()
}

/// Returns the addresses at which the eligible nodes serve Services, external ones first. The internal ones stay
/// listed: nodes build their rules from a Service's status, and behind NAT they receive packets for these.
pub fn service_addresses(nodes: &[Arc<Node>]) -> Vec<String> {
    let (mut external, internal) = (addresses_of_type(nodes, "ExternalIP"), addresses_of_type(nodes, "InternalIP"));
    external.retain(|ip| !internal.contains(ip));
    [external, internal].concat()
}

/// Returns the addresses to publish for Ingresses and Gateways: in each IP family the external addresses of the
/// eligible nodes, or the internal ones if there is none.
pub fn node_addresses(nodes: &[Arc<Node>]) -> Vec<String> {
    let (external, mut internal) = (addresses_of_type(nodes, "ExternalIP"), addresses_of_type(nodes, "InternalIP"));
    internal.retain(|ip| external.iter().all(|other| endpoints::family_of(other) != endpoints::family_of(ip)));
    [external, internal].concat()
}

/// Like [`node_addresses`], without the nodes on which the kubelet or another process is using one of `ports`.
pub fn listening_addresses(nodes: &[Arc<Node>], ports: &BTreeSet<u16>) -> Vec<String> {
    let is_wanted = |port: Port| port.protocol == Protocol::Tcp && ports.contains(&port.number);
    let listening =
        nodes.iter().filter(|node| taken_ports(node).is_disjoint(ports) && !reported_ports(node).any(is_wanted));
    node_addresses(&listening.cloned().collect::<Vec<_>>())
}

/// Returns the eligible nodes' IP addresses of one type, sorted.
pub fn addresses_of_type(nodes: &[Arc<Node>], address_type: &str) -> Vec<String> {
    let usable = nodes.iter().filter(|node| is_eligible_node(node));
    // A machine without a network has a loopback address. Among several nodes, it would be that of each.
    let ips = usable.flat_map(|node| node_ips_of_type(node, address_type));
    let ips = ips.filter(|ip| nodes.len() == 1 || !ip.is_loopback());
    ips.map(|ip| ip.to_string()).collect::<BTreeSet<String>>().into_iter().collect()
}

fn node_ips(node: &Node) -> impl Iterator<Item = IpAddr> {
    node_ips_of_type(node, "InternalIP").chain(node_ips_of_type(node, "ExternalIP"))
}

/// Returns the addresses that a node reports, except those that no machine can have.
fn node_ips_of_type(node: &Node, address_type: &str) -> impl Iterator<Item = IpAddr> {
    let listed = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    let valid = listed.filter(move |it| it.type_ == address_type && api::validation::names::ip(&it.address).is_empty());
    let ips = valid.filter_map(|it| it.address.parse::<IpAddr>().ok());
    ips.filter(|ip| !ip.is_unspecified() && !ip.is_multicast()).take(MAX_ADDRESSES_PER_NODE)
}

/// Returns the ports at the node addresses that the cluster or a Service has, and that a Gateway must avoid.
/// `servers` is the EndpointSlice of the `kubernetes` Service. External IPs do not count, because any node can report
/// one as its address.
pub fn ports_in_use(servers: Option<&EndpointSlice>, services: &[Arc<Service>]) -> BTreeSet<Port> {
    let mut in_use = Servers::of(servers).ports;
    in_use.extend([DEFAULT_KUBELET_PORT, HEALTHZ_PORT].map(Port::tcp));
    in_use.insert(Port::udp(VXLAN_PORT));
    for service in services {
        in_use.extend(node_ports(service));
        in_use.extend(ports_at_nodes(service));
    }
    in_use
}

pub(crate) fn selector(service: &Service) -> Option<&BTreeMap<String, String>> {
    service.spec.as_ref()?.selector.as_ref().filter(|selector| !selector.is_empty())
}

pub(crate) fn ports(service: &Service) -> impl Iterator<Item = Port> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.filter_map(|port| Port::new(port.protocol.as_deref(), port.port))
}

/// Returns the ports that a load balancer has at the addresses of all nodes.
fn ports_at_nodes(service: &Service) -> BTreeSet<Port> {
    match Grant::of(service) {
        Some(grant) if grant.at_nodes => grant.ports,
        None if is_on_node_addresses(service) => ports(service).collect(),
        _ => BTreeSet::new(),
    }
}

/// Returns a Service's node ports, including that of its health check.
fn node_ports(service: &Service) -> impl Iterator<Item = Port> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let health_check = service.spec.as_ref().and_then(|spec| Port::new(None, spec.health_check_node_port?));
    ports.filter_map(|port| Port::new(port.protocol.as_deref(), port.node_port?)).chain(health_check)
}

/// Returns whether the status has an address that is not from the pool, and so is a node address.
pub(crate) fn is_on_node_addresses(service: &Service) -> bool {
    is_managed(service) && ingress_ips(service).count() > pool_ips(service).len()
}

/// A sort key that puts older Services first.
pub(crate) fn creation_order(service: &Service) -> (Option<Timestamp>, &str, &str) {
    let created = service.metadata.creation_timestamp.as_ref().map(|created| created.0);
    (created, object::namespace(service), object::name(service))
}

/// Whether a Service adds to the [`ports_in_use`].
pub fn uses_ports_at_nodes(service: &Service) -> bool {
    node_ports(service).next().is_some() || !ports_at_nodes(service).is_empty()
}

/// Returns the TCP ports that a Service occupies on the node addresses.
pub fn occupied_tcp_ports(service: &Service) -> BTreeSet<u16> {
    if !is_on_node_addresses(service) {
        return BTreeSet::new();
    }
    ports_at_nodes(service).into_iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.number).collect()
}

pub fn plan(input: &Input<'_>) -> Plan {
    let warnings = rule_warnings(input.service).into_iter().chain(external_ip_warning(&input.review));
    let warnings = warnings.chain(refused_port_warning(&input.review)).chain(address_warnings(input));
    let plan = Plan::nothing().then(Step::parallel(status_write(input).into_iter().collect()));
    warnings.fold(plan, |plan, note| plan.with_event(reference(input.service), note))
}

/// Returns warnings if nodes admit fewer clients than the Service's spec suggests, because of an invalid source range
/// or too many rules. They apply whatever the Service's `loadBalancerClass`.
fn rule_warnings(service: &Service) -> Vec<EventNote> {
    let (ranges, mut warnings) = (SourceRanges::of(service), Vec::new());
    if let Some(entry) = ranges.invalid.first() {
        let admitted = if ranges.admit_no_client() { "no client" } else { "only clients in the valid ranges" };
        let (origin, entry) = (ranges.origin, format!("{entry:.64}"));
        let message = format!(
            "{origin} has {entry:?}, which is not a CIDR such as 10.0.0.1/32: the load balancer admits {admitted}"
        );
        warnings.push(EventNote::warning("InvalidSourceRange", message));
    }
    if exceeds_rule_limit(service, &ranges) {
        let message = "Nodes do not serve the external and load balancer addresses: the Service has too many \
                       combinations of addresses, ports and source ranges. Split it into several Services";
        warnings.push(EventNote::warning("TooManyRules", message));
    }
    warnings
}

fn external_ip_warning(review: &Review) -> Option<EventNote> {
    let ((ip, reason), others) = review.refused_ips.split_first()?;
    let more = if others.is_empty() { String::new() } else { format!(". {} more are refused", others.len()) };
    Some(EventNote::warning("ExternalIPRefused", format!("Nodes do not serve the external IP {ip}: {reason}{more}")))
}

fn refused_port_warning(review: &Review) -> Option<EventNote> {
    let (port, (place, cause)) = review.refused_ports.first_key_value()?;
    let (reason, addresses) = match place {
        Place::Nodes => ("SyncLoadBalancerFailed", "the node addresses".to_owned()),
        Place::ExternalIp(ip) => ("ExternalIPRefused", format!("the external IP {ip}")),
    };
    let others = review.refused_ports.len() - 1;
    let more = if others == 0 { String::new() } else { format!(". {others} more are refused") };
    Some(EventNote::warning(reason, format!("Nodes do not serve the port {port} at {addresses}: {cause}{more}")))
}

/// Returns warnings about load balancer addresses that the Service does not get.
fn address_warnings(input: &Input<'_>) -> Vec<EventNote> {
    let Input { allocations, review, nodes, .. } = input;
    if !input.owns_addresses {
        return Vec::new();
    }
    let errors = allocations.values().filter_map(|allocation| allocation.as_ref().err()).chain(&review.port_conflict);
    let mut warnings: BTreeSet<String> = errors.map(|error| format!("Failed to assign an address: {error}")).collect();
    warnings.extend(unmet_request(input));
    if let Some(grant) = review.grant.as_ref().filter(|grant| grant.at_nodes)
        && let Some(port) = nodes.iter().flat_map(|node| reported_ports(node)).find(|port| grant.ports.contains(port))
    {
        warnings.insert(format!("Leaving out the nodes on which port {port} is in use by the kubelet or WireGuard"));
    }
    if let Some((node, port)) = review.skipped_nodes.first_key_value() {
        let others = review.skipped_nodes.len() - 1;
        let more = if others == 0 { String::new() } else { format!(" and {others} more") };
        warnings.insert(format!("Leaving out the node {node}{more}: {}", grants::program_conflict(*port)));
    }
    warnings.into_iter().map(|warning| EventNote::warning("SyncLoadBalancerFailed", warning)).collect()
}

/// Describes a requested address that the Service does not get, unless an allocation error says so.
fn unmet_request(input: &Input<'_>) -> Option<String> {
    let Input { service, allocations, .. } = input;
    if !is_managed(service) || object::is_deleting(*service) {
        return None;
    }
    let requested = match pool::requested_addresses(service) {
        Ok(requested) => requested,
        Err(error) if allocations.is_empty() => return Some(format!("Ignoring the requested address: {error}")),
        Err(error) => {
            return allocations.values().any(Result::is_ok).then(|| format!("Keeping the current address: {error}"));
        }
    };
    let ip = requested.into_iter().find(|ip| match allocations.get(&Family::of(*ip)) {
        Some(allocation) => allocation.as_ref().is_ok_and(|allocated| allocated != ip),
        None => !service_addresses(input.nodes).contains(&ip.to_string()),
    })?;
    let advice = if endpoints::families(service).into_iter().any(|family| family == Family::of(ip)) {
        "start the servers with a --load-balancer-pool that contains it"
    } else {
        "its IP family is not in spec.ipFamilies"
    };
    Some(format!("Ignoring the requested address {ip}: {advice}"))
}

fn status_write(input: &Input<'_>) -> Option<Write> {
    let Input { service, review, now, .. } = input;
    let old_status = service.status.clone().unwrap_or_default();
    let old_ingress = old_status.load_balancer.and_then(|item| item.ingress).unwrap_or_default();
    let old_conditions = old_status.conditions.unwrap_or_default();
    let mut ingress = old_ingress.clone();
    let mut conditions = old_conditions.clone();
    let condition = |type_: &str, status: &str, reason: &str, message: String| Condition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message,
        last_transition_time: Time(*now),
        observed_generation: None,
    };
    if input.owns_addresses {
        let pool_addresses: Vec<String> = input.allocations.values().flatten().map(IpAddr::to_string).collect();
        let from_pool = condition(FROM_POOL_CONDITION, "True", "Allocated", pool_addresses.join(","));
        set_condition(&mut conditions, FROM_POOL_CONDITION, (!pool_addresses.is_empty()).then_some(from_pool));
        let terms = sharing::terms(service).filter(|_| !pool_addresses.is_empty());
        let shared = terms.map(|terms| condition(sharing::CONDITION, "True", "Allowed", terms));
        set_condition(&mut conditions, sharing::CONDITION, shared);
        ingress = desired_ingress(input);
    } else {
        // A pool address is no longer announced, but stays listed so that the other controller can adopt it.
        conditions.retain(|it| it.type_ != FROM_POOL_CONDITION && it.type_ != sharing::CONDITION);
        if Grant::of(service).is_some_and(|grant| grant.at_nodes) {
            let of_nodes = host_addresses(&Servers::default(), input.nodes);
            ingress
                .retain(|entry| entry.ip.iter().flat_map(|ip| ip.parse::<IpAddr>()).all(|ip| !of_nodes.contains(&ip)));
        }
    }
    let is_refused =
        review.port_conflict.is_some() || !review.refused_ips.is_empty() || !review.refused_ports.is_empty();
    let (status, reason) = if is_refused { ("False", "Refused") } else { ("True", "Granted") };
    let granted =
        review.grant.as_ref().map(|grant| condition(port_grant::CONDITION, status, reason, grant.to_string()));
    if granted.is_some() || !has_listener_grant(service) {
        set_condition(&mut conditions, port_grant::CONDITION, granted);
    }
    let status = |ingress: Vec<LoadBalancerIngress>, conditions: Vec<Condition>| {
        let ingress = Some(ingress).filter(|item| !item.is_empty());
        let conditions = Some(conditions).filter(|item| !item.is_empty());
        json!({"loadBalancer": {"ingress": ingress}, "conditions": conditions})
    };
    Write::status(*service, &status(old_ingress, old_conditions), &status(ingress, conditions))
}

fn desired_ingress(input: &Input<'_>) -> Vec<LoadBalancerIngress> {
    let entry = |ip| LoadBalancerIngress { ip: Some(ip), ip_mode: Some("VIP".to_owned()), ..Default::default() };
    input.allocations.values().flatten().map(IpAddr::to_string).chain(served_node_addresses(input)).map(entry).collect()
}

/// Returns the node addresses at which the Service is served. A node on which one of its ports is in use is left out.
fn served_node_addresses(input: &Input<'_>) -> Vec<String> {
    let Some(grant) = input.review.grant.as_ref().filter(|grant| grant.at_nodes) else { return Vec::new() };
    let mut families = endpoints::families(input.service);
    families.retain(|family| !input.allocations.contains_key(family));
    let mut nodes = input.nodes.to_vec();
    nodes.retain(|node| !reported_ports(node).any(|port| grant.ports.contains(&port)));
    nodes.retain(|node| !input.review.skipped_nodes.contains_key(object::name(&**node)));
    let is_served = |ip: IpAddr| families.contains(&Family::of(ip)) && !input.foreign_ips.contains(&ip);
    service_addresses(&nodes).into_iter().filter(|address| address.parse().is_ok_and(is_served)).collect()
}

/// Sets or removes a condition. One that differs only in its time stays as it is.
pub(crate) fn set_condition(conditions: &mut Vec<Condition>, type_: &str, new: Option<Condition>) {
    let is_current =
        |old: &Condition| new.as_ref().is_some_and(|new| new.status == old.status && new.message == old.message);
    conditions.retain(|old| old.type_ != type_ || is_current(old));
    if conditions.iter().all(|old| old.type_ != type_) {
        conditions.extend(new);
    }
}

/// Returns the nodes on which a slice has a ready endpoint.
pub fn ready_endpoint_nodes(slice: &EndpointSlice) -> impl Iterator<Item = &str> {
    let endpoints = slice.endpoints.iter().flatten();
    let ready = endpoints.filter(|e| EndpointState::of(e.conditions.as_ref()) == EndpointState::Ready);
    ready.filter_map(|endpoint| endpoint.node_name.as_deref())
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{
        LoadBalancerStatus, NodeAddress, NodeCondition, NodeStatus, ServiceSpec, ServiceStatus,
    };
    use serde_json::Value;

    use super::*;
    use crate::{
        framework::plan::Action,
        testing::{TestCluster, at, meta},
    };

    fn ready_node(ip: &str, kubelet_port: u16) -> Arc<Node> {
        let status = json!({"addresses": [{"type": "InternalIP", "address": ip}],
            "conditions": [{"type": "Ready", "status": "True"}], "daemonEndpoints": {"kubeletEndpoint": {"Port": kubelet_port}}});
        Arc::new(serde_json::from_value(json!({"status": status})).expect("a node"))
    }

    fn ready_nodes(addresses: &[String]) -> Vec<Arc<Node>> {
        addresses.iter().map(|ip| ready_node(ip, DEFAULT_KUBELET_PORT)).collect()
    }

    /// The input for a Service that is granted everything, without a pool.
    fn input<'a>(service: &'a Service, nodes: &'a [Arc<Node>]) -> Input<'a> {
        let grant = grants::Request { service, at_nodes: is_managed(service) }.full_grant();
        Input {
            service,
            owns_addresses: true,
            nodes,
            foreign_ips: BTreeSet::new(),
            review: Review { grant, ..Review::default() },
            allocations: Allocations::new(),
            now: at(0),
        }
    }

    fn plan(service: &Service, addresses: &[String]) -> Plan {
        super::plan(&input(service, &ready_nodes(addresses)))
    }

    /// Returns the value that a plan gives to a field of the status.
    fn patched(plan: &Plan, pointer: &str) -> Option<Value> {
        match &plan.writes().next()?.action {
            Action::Merge { patch, .. } => patch["status"].pointer(pointer).cloned(),
            other => panic!("a patch: {other:?}"),
        }
    }

    fn service(kind: &str, ingress: &[&str]) -> Service {
        let ingress = ingress.iter().map(|ip| LoadBalancerIngress {
            ip: Some((*ip).into()),
            ip_mode: Some("VIP".into()),
            ..LoadBalancerIngress::default()
        });
        Service {
            metadata: meta("web"),
            spec: Some(ServiceSpec { type_: Some(kind.into()), ..ServiceSpec::default() }),
            status: Some(ServiceStatus {
                load_balancer: Some(LoadBalancerStatus { ingress: Some(ingress.collect()) }),
                ..ServiceStatus::default()
            }),
        }
    }

    #[test]
    fn status_follows_node_addresses() {
        let nodes = ["10.0.0.2", "10.0.0.1"].map(str::to_owned);
        let cases: [(Service, &[String], Option<Value>); 5] = [
            (service("LoadBalancer", &[]), &nodes[..1], Some(json!([{"ip": "10.0.0.2", "ipMode": "VIP"}]))),
            (service("LoadBalancer", &["10.0.0.2"]), &nodes[..1], None),
            (service("LoadBalancer", &["10.0.0.2"]), &[], Some(Value::Null)),
            (service("ClusterIP", &["10.0.0.2"]), &nodes, Some(Value::Null)),
            (service("ClusterIP", &[]), &nodes, None),
        ];
        for (i, (service, nodes, expected)) in cases.into_iter().enumerate() {
            assert_eq!(patched(&plan(&service, nodes), "/loadBalancer/ingress"), expected, "case {i}");
        }
    }

    #[test]
    fn publishes_only_service_ip_families() {
        let nodes = ["10.0.0.1", "fd00::1"].map(str::to_owned);
        for (families, expected) in [(vec!["IPv4"], 1), (vec!["IPv6"], 1), (vec!["IPv6", "IPv4"], 2)] {
            let mut service = service("LoadBalancer", &[]);
            let names = families.iter().map(|name| (*name).to_owned()).collect();
            service.spec.get_or_insert_default().ip_families = Some(names);
            let plan = plan(&service, &nodes);
            let Action::Merge { patch, .. } = &plan.steps[0].writes[0].action else { panic!("a patch: {plan:?}") };
            assert_eq!(
                patch["status"]["loadBalancer"]["ingress"].as_array().map(Vec::len),
                Some(expected),
                "{families:?}"
            );
        }
    }

    #[test]
    fn pool_addresses_set_condition_and_use_no_node_ports() {
        let mut cluster = TestCluster::with(&service("LoadBalancer", &[]));
        let foreign = json!({"type": "Foreign", "status": "True", "reason": "R", "message": "", "lastTransitionTime": Time(at(0))});
        let spec = json!({"ipFamilies": ["IPv4", "IPv6"], "ports": [{"port": 80}]});
        cluster.change::<Service>("web", &json!({"spec": spec, "status": {"conditions": [foreign]}}));
        let addresses = ["10.0.0.1", "fd00::1"].map(str::to_owned);
        let allocated = |ip: &str| ip.parse().map(|ip| (Family::of(ip), Ok(ip))).expect("an address");
        let full = (Family::V4, Err("it is full".to_owned()));
        for (allocations, all_addresses, pool_addresses, holds_port) in [
            (vec![allocated("10.0.0.9")], "10.0.0.9 fd00::1", "10.0.0.9", true),
            (vec![allocated("10.0.0.9"), allocated("fd00::9")], "10.0.0.9 fd00::9", "10.0.0.9 fd00::9", false),
            (vec![full, allocated("fd00::9")], "fd00::9", "fd00::9", false),
            (vec![], "10.0.0.1 fd00::1", "", true),
        ] {
            let (allocations, mut service) = (Allocations::from_iter(allocations), cluster.one::<Service>());
            let nodes = ready_nodes(&addresses);
            let plan = |service: &Service, now| {
                super::plan(&Input { allocations: allocations.clone(), now, ..input(service, &nodes) })
            };
            for write in plan(&service, at(1)).writes() {
                let Action::Merge { patch, .. } = &write.action else { panic!("a patch: {write:?}") };
                cluster.change::<Service>("web", patch);
            }
            service = cluster.one();
            let join_ips = |ips: Vec<IpAddr>| ips.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" ");
            assert_eq!(join_ips(ingress_ips(&service).collect()), all_addresses);
            assert_eq!(join_ips(pool_ips(&service).into_iter().collect()), pool_addresses);
            assert_eq!(occupied_tcp_ports(&service).contains(&80), holds_port, "{all_addresses}");
            let again = plan(&service, at(2));
            assert_eq!(
                (again.writes().count(), again.events.len()),
                (0, allocations.values().filter(|item| item.is_err()).count())
            );
        }
        let mut conditions = cluster.one::<Service>().status.clone().and_then(|it| it.conditions).unwrap_or_default();
        conditions.retain(|condition| condition.type_ != port_grant::CONDITION);
        assert_eq!(json!(conditions), json!([foreign]));
    }

    #[test]
    fn refusal_withdraws_addresses_and_names_port() {
        let service = service("LoadBalancer", &["10.0.0.1"]);
        let review = Review {
            grant: Some(Grant { ports: [Port::udp(8472)].into(), ..Grant::default() }),
            port_conflict: Some("port UDP/8472 is reserved".to_owned()),
            refused_ips: vec![([192, 0, 2, 1].into(), "port UDP/8472 is reserved".to_owned())],
            ..Review::default()
        };
        let nodes = [ready_node("10.0.0.1", 10250)];
        let plan = super::plan(&Input { review, ..input(&service, &nodes) });
        assert_eq!(patched(&plan, "/loadBalancer/ingress"), Some(Value::Null));
        assert_eq!(patched(&plan, "/conditions/0/message"), Some(json!("UDP/8472 at no shared address")));
        assert_eq!(format!("{:?}", plan.events).matches("port UDP/8472 is reserved").count(), 2);
    }

    #[test]
    fn refused_addition_keeps_addresses_and_names_port() {
        let service = service("LoadBalancer", &["10.0.0.1"]);
        let review = Review {
            grant: Some(Grant { ports: [Port::tcp(80)].into(), at_nodes: true, ..Grant::default() }),
            refused_ports: [(Port::tcp(9100), (Place::Nodes, "it is in use".to_owned()))].into(),
            ..Review::default()
        };
        let nodes = [ready_node("10.0.0.1", 10250)];
        let plan = super::plan(&Input { review, ..input(&service, &nodes) });
        assert_eq!(patched(&plan, "/loadBalancer/ingress"), None);
        assert_eq!(patched(&plan, "/conditions/0/reason"), Some(json!("Refused")));
        assert!(format!("{:?}", plan.events).contains("the port TCP/9100"));
    }

    #[test]
    fn node_status_takes_load_balancer_off_that_node_only() {
        let mut service = service("LoadBalancer", &[]);
        service.spec.get_or_insert_default().ports = serde_json::from_value(json!([{"port": 8443}])).expect("ports");
        let honest = ready_node("10.0.0.1", 10250);
        for (ip, port) in [("10.0.0.2", 8443), ("10.0.0.1", 8443), ("127.0.0.1", 10250), ("192.0.2.1", 10250)] {
            let nodes = [Arc::clone(&honest), ready_node(ip, port)];
            let plan = super::plan(&Input { foreign_ips: [[192, 0, 2, 1].into()].into(), ..input(&service, &nodes) });
            let expected = json!([{"ip": "10.0.0.1", "ipMode": "VIP"}]);
            assert_eq!(patched(&plan, "/loadBalancer/ingress"), Some(expected), "{ip}:{port}");
        }
        let mut flooding = Arc::unwrap_or_clone(honest);
        let address = |n| NodeAddress { type_: "InternalIP".into(), address: format!("10.1.0.{n}") };
        flooding.status.get_or_insert_default().addresses = Some((1..200).map(address).collect());
        assert_eq!(service_addresses(&[Arc::new(flooding)]).len(), MAX_ADDRESSES_PER_NODE);
    }

    #[test]
    fn service_on_node_addresses_owns_its_ports() {
        for (service_type, addresses, port, is_owned) in [
            ("LoadBalancer", &["10.0.0.1"][..], 443, true),
            ("LoadBalancer", &["10.0.0.1"], 8080, false),
            ("LoadBalancer", &[], 443, false),
            ("NodePort", &["10.0.0.1"], 443, false),
        ] {
            let mut service = service(service_type, addresses);
            let ports = json!([{"port": port}]);
            service.spec.get_or_insert_default().ports = serde_json::from_value(ports).expect("ports");
            let owned_port = occupied_tcp_ports(&service).into_iter().find(|it| [80, 443].contains(it));
            assert_eq!(owned_port, is_owned.then_some(port), "{service_type} {addresses:?} {port}");
        }
    }

    #[test]
    fn lists_nodes_with_ready_endpoints() {
        let endpoint = |node: &str, ready: bool| json!({"addresses": ["10.244.0.1"], "nodeName": node, "conditions": {"ready": ready}});
        let endpoints =
            [endpoint("a", true), endpoint("b", false), endpoint("a", true), json!({"addresses": ["1.1.1.1"]})];
        let slice = json!({"metadata": {}, "addressType": "IPv4", "endpoints": endpoints});
        let slice = serde_json::from_value(slice).expect("a slice");
        assert_eq!(ready_endpoint_nodes(&slice).collect::<Vec<_>>(), ["a", "a"]);
    }

    #[test]
    fn only_ready_nodes_serve() {
        let node = |name: &str, ip: &str, ready: &str| {
            let ready = NodeCondition { type_: "Ready".into(), status: ready.into(), ..NodeCondition::default() };
            let address = NodeAddress { type_: "InternalIP".into(), address: ip.into() };
            let (conditions, addresses) = (Some(vec![ready]), Some(vec![address]));
            let status = NodeStatus { conditions, addresses, ..NodeStatus::default() };
            Arc::new(Node { metadata: meta(name), spec: None, status: Some(status) })
        };
        let nodes = [node("b", "10.0.0.2", "True"), node("a", "10.0.0.1", "True"), node("c", "10.0.0.3", "Unknown")];
        assert_eq!(node_addresses(&nodes), ["10.0.0.1", "10.0.0.2"]);
    }

    #[test]
    fn external_addresses_come_first() {
        let node = |addresses: &[(&str, &str)]| -> Arc<Node> {
            let addresses: Vec<Value> =
                addresses.iter().map(|(kind, ip)| json!({"type": kind, "address": ip})).collect();
            let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
            Arc::new(serde_json::from_value(json!({"status": status})).expect("a node"))
        };
        let nodes = [
            node(&[("InternalIP", "10.0.0.1"), ("InternalIP", "fd00::1"), ("ExternalIP", "198.51.100.1")]),
            node(&[("InternalIP", "10.0.0.2"), ("ExternalIP", "not-an-ip")]),
        ];
        assert_eq!(node_addresses(&nodes), ["198.51.100.1", "fd00::1"]);
        assert_eq!(service_addresses(&nodes), ["198.51.100.1", "10.0.0.1", "10.0.0.2", "fd00::1"]);
    }

    #[test]
    fn requested_address_without_pool_gets_a_warning() {
        for (requested, expected) in [
            ("10.0.0.9", "10.0.0.9: start the servers with a --load-balancer-pool"),
            ("fd00::9", "spec.ipFamilies"),
            ("ten", "spec.loadBalancerIP is not a valid IP address"),
            ("10.0.0.1", "[]"),
        ] {
            let mut service = service("LoadBalancer", &[]);
            service.spec.get_or_insert_default().load_balancer_ip = Some(requested.to_owned());
            let events = format!("{:?}", plan(&service, &["10.0.0.1".to_owned()]).events);
            assert!(events.contains(expected), "{events}");
        }
    }

    #[test]
    fn node_addresses_are_withdrawn_for_another_load_balancer() {
        let nodes = ready_nodes(&["10.0.0.1".to_owned()]);
        let mut service = service("LoadBalancer", &["10.0.0.1", "192.0.2.1"]);
        let withdraw = |service: &Service| {
            let input = Input { owns_addresses: false, review: Review::default(), ..input(service, &nodes) };
            patched(&super::plan(&input), "/loadBalancer/ingress")
        };
        assert_eq!(withdraw(&service), None, "without a grant, the addresses are the other controller's");
        let granted = patched(&plan(&service, &[]), "/conditions").expect("a grant");
        service.status.get_or_insert_default().conditions = serde_json::from_value(granted).expect("conditions");
        assert_eq!(withdraw(&service), Some(json!([{"ip": "192.0.2.1", "ipMode": "VIP"}])));
    }

    #[test]
    fn event_names_invalid_source_range() {
        let mut service = service("LoadBalancer", &[]);
        let annotation = "service.beta.kubernetes.io/load-balancer-source-ranges";
        service.metadata.annotations = Some([(annotation.to_owned(), "10.0.0.0/8,10.99.0.1".to_owned())].into());
        let events = format!("{:?}", plan(&service, &[]).events);
        assert!(["InvalidSourceRange", annotation, "10.99.0.1"].iter().all(|item| events.contains(item)), "{events}");
    }
}
