//! The built-in load balancer (ServiceLB). A `LoadBalancer` Service gets its own address from the [`pool`], or the node
//! addresses for an IP family that the pool lacks. Pure, except for `controller`.

pub(crate) mod controller;
pub mod pool;

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use api::net::ip_family::Family;
use client::{Key, object};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::{LoadBalancerIngress, Node, Service},
        discovery::v1::EndpointSlice,
    },
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};
use serde_json::json;

use crate::{
    endpoints,
    framework::plan::{EventNote, Plan, Step, Write, reference},
};
use pool::{Allocations, Pool};
use shared::{
    ingress::taken_ports,
    load_balancer::{
        FROM_POOL_CONDITION, SourceRanges, exceeds_rule_limit, ingress_ips, is_eligible_node, is_managed, pool_ips,
    },
    views::endpoint_slice::EndpointState,
};

pub struct Input<'a> {
    pub service: &'a Service,
    /// The addresses of the eligible nodes.
    pub addresses: &'a [String],
    /// The port conflict that keeps the Service off the node addresses.
    pub port_conflict: Option<String>,
    /// The Service's addresses from the pool.
    pub allocations: Allocations,
    pub now: Timestamp,
}

/// Returns whether a Service needs its ports on the node addresses.
pub fn uses_node_addresses(service: &Service, pool: &Pool) -> bool {
    let uses_pool = |family| pool.has_family(family) || pool_ips(service).iter().any(|ip| Family::of(*ip) == family);
    is_managed(service) && !endpoints::families(service).into_iter().all(uses_pool)
}

/// Returns the addresses of all nodes and API servers, regardless of their state. `servers` is the EndpointSlice of the
/// `kubernetes` Service.
pub fn host_addresses(servers: Option<&EndpointSlice>, nodes: &[Arc<Node>]) -> BTreeSet<IpAddr> {
    let servers = servers.iter().flat_map(|slice| slice.endpoints.iter().flatten()).flat_map(|item| &item.addresses);
    let nodes = nodes.iter().flat_map(|node| &node.status).flat_map(|status| status.addresses.iter().flatten());
    servers.chain(nodes.map(|item| &item.address)).filter_map(|address| address.parse().ok()).collect()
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

/// Like [`node_addresses`], without the nodes on which another process is using one of `ports`.
pub fn listening_addresses(nodes: &[Arc<Node>], ports: &BTreeSet<u16>) -> Vec<String> {
    let listening = nodes.iter().filter(|node| taken_ports(node).is_disjoint(ports));
    node_addresses(&listening.cloned().collect::<Vec<_>>())
}

/// Returns the eligible nodes' IP addresses of one type, sorted.
fn addresses_of_type(nodes: &[Arc<Node>], address_type: &str) -> Vec<String> {
    let usable = nodes.iter().filter(|node| is_eligible_node(node));
    let listed = usable.flat_map(|n| n.status.iter().flat_map(|s| s.addresses.iter().flatten()));
    let ips = listed.filter(|a| a.type_ == address_type && api::validation::names::ip(&a.address).is_empty());
    let mut addresses: Vec<String> = ips.map(|a| a.address.clone()).collect();
    addresses.sort();
    addresses.dedup();
    addresses
}

/// Returns the ports of the API servers and kubelets.
pub fn reserved_ports(servers: Option<&EndpointSlice>, nodes: &[Arc<Node>]) -> BTreeSet<i32> {
    let servers = servers.iter().flat_map(|slice| slice.ports.iter().flatten().filter_map(|port| port.port));
    let endpoint = |node: &Arc<Node>| {
        let endpoints = node.status.as_ref()?.daemon_endpoints.as_ref()?;
        Some(endpoints.kubelet_endpoint.as_ref()?.port)
    };
    servers.chain(nodes.iter().filter_map(endpoint)).collect()
}

fn ports(service: &Service) -> impl Iterator<Item = (&str, i32)> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.map(|port| (port.protocol.as_deref().unwrap_or("TCP"), port.port))
}

/// Describes a port conflict on the node addresses, with the cluster itself or with an older Service.
pub fn port_conflict(
    service: &Service,
    others: &[Arc<Service>],
    reserved: &BTreeSet<i32>,
    pool: &Pool,
) -> Option<String> {
    if let Some((_, port)) = ports(service).find(|(protocol, port)| *protocol == "TCP" && reserved.contains(port)) {
        return Some(format!("port {port} is reserved for the API server or kubelet"));
    }
    let mut older = others
        .iter()
        .filter(|other| uses_node_addresses(other, pool) && creation_order(other) < creation_order(service));
    older.find_map(|other| {
        let (protocol, port) = ports(service).find(|requested| ports(other).any(|used| used == *requested))?;
        Some(format!("{protocol} port {port} is in use by Service {}", Key::of(&**other)))
    })
}

/// A sort key that puts older Services first.
fn creation_order(service: &Service) -> (Option<Timestamp>, &str, &str) {
    let created = service.metadata.creation_timestamp.as_ref().map(|created| created.0);
    (created, object::namespace(service), object::name(service))
}

/// Returns a Service that occupies one of these TCP ports on the node addresses, and that port.
pub fn port_owner(services: &[Arc<Service>], requested: &[i32]) -> Option<(i32, Key)> {
    // Any address in the status that is not from the pool is a node address.
    let is_on_node_addresses =
        |service: &&Arc<Service>| is_managed(service) && ingress_ips(service).count() > pool_ips(service).len();
    services.iter().filter(is_on_node_addresses).find_map(|service| {
        let (_, port) = ports(service).find(|(protocol, port)| *protocol == "TCP" && requested.contains(port))?;
        Some((port, Key::of(&**service)))
    })
}

pub fn plan(input: &Input<'_>) -> Plan {
    rule_warnings(input.service)
        .into_iter()
        .fold(plan_status(input), |plan, note| plan.with_event(reference(input.service), note))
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

fn plan_status(input: &Input<'_>) -> Plan {
    let Input { service, allocations, port_conflict, .. } = input;
    // Another controller owns the status of a Service with a class.
    if service.spec.as_ref().is_some_and(|spec| spec.load_balancer_class.is_some()) {
        return Plan::nothing();
    }
    let pool_addresses: Vec<String> = allocations.values().flatten().map(IpAddr::to_string).collect();
    let mut families = endpoints::families(service);
    let is_served = is_managed(service) && !object::is_deleting(*service) && port_conflict.is_none();
    families.retain(|family| is_served && !allocations.contains_key(family));
    let node_ips = input.addresses.iter().filter(|ip| families.contains(&endpoints::family_of(ip)));
    let ingress = pool_addresses.iter().chain(node_ips).map(|ip| LoadBalancerIngress {
        ip: Some(ip.clone()),
        ip_mode: Some("VIP".to_owned()),
        ..LoadBalancerIngress::default()
    });
    let old_status = service.status.clone().unwrap_or_default();
    let (old_ingress, old_conditions) = (old_status.load_balancer.and_then(|item| item.ingress), old_status.conditions);
    let conditions =
        with_pool_condition(old_conditions.clone().unwrap_or_default(), pool_addresses.join(","), input.now);
    let status = |ingress: Vec<LoadBalancerIngress>, conditions: Vec<Condition>| {
        let (ingress, conditions) =
            (Some(ingress).filter(|item| !item.is_empty()), Some(conditions).filter(|item| !item.is_empty()));
        json!({"loadBalancer": {"ingress": ingress}, "conditions": conditions})
    };
    let old = status(old_ingress.unwrap_or_default(), old_conditions.unwrap_or_default());
    let write = Write::status(*service, &old, &status(ingress.collect(), conditions));
    let errors = allocations.values().filter_map(|allocation| allocation.as_ref().err()).chain(port_conflict);
    let mut warnings: BTreeSet<String> = errors.map(|error| format!("Failed to assign an address: {error}")).collect();
    warnings.extend(
        pool::requested_addresses(service)
            .err()
            .filter(|_| !pool_addresses.is_empty())
            .map(|error| format!("Keeping the current address: {error}")),
    );
    warnings.into_iter().fold(Plan::nothing().then(Step::parallel(write.into_iter().collect())), |plan, warning| {
        plan.with_event(reference(*service), EventNote::warning("SyncLoadBalancerFailed", warning))
    })
}

/// Sets or removes the condition that lists the pool addresses.
fn with_pool_condition(mut conditions: Vec<Condition>, addresses: String, now: Timestamp) -> Vec<Condition> {
    conditions.retain(|item| item.type_ != FROM_POOL_CONDITION || item.message == addresses);
    if !addresses.is_empty() && conditions.iter().all(|item| item.type_ != FROM_POOL_CONDITION) {
        conditions.push(Condition {
            type_: FROM_POOL_CONDITION.to_owned(),
            status: "True".to_owned(),
            reason: "Allocated".to_owned(),
            message: addresses,
            last_transition_time: Time(now),
            observed_generation: None,
        });
    }
    conditions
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

    /// Plans without a pool.
    fn plan(service: &Service, addresses: &[String], port_conflict: Option<String>) -> Plan {
        super::plan(&Input { service, addresses, port_conflict, allocations: Allocations::new(), now: at(0) })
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
            let plan = plan(&service, nodes, None);
            let patched = plan.writes().next().map(|w| match &w.action {
                Action::Merge { patch, .. } => patch["status"]["loadBalancer"]["ingress"].clone(),
                other => panic!("a patch: {other:?}"),
            });
            assert_eq!(patched, expected, "case {i}");
        }
    }

    #[test]
    fn publishes_only_service_ip_families() {
        let nodes = ["10.0.0.1", "fd00::1"].map(str::to_owned);
        for (families, expected) in [(vec!["IPv4"], 1), (vec!["IPv6"], 1), (vec!["IPv6", "IPv4"], 2)] {
            let mut service = service("LoadBalancer", &[]);
            let names = families.iter().map(|name| (*name).to_owned()).collect();
            service.spec.get_or_insert_default().ip_families = Some(names);
            let plan = plan(&service, &nodes, None);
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
            let plan = |service: &Service, now| {
                super::plan(&Input {
                    service,
                    addresses: &addresses,
                    port_conflict: None,
                    allocations: allocations.clone(),
                    now,
                })
            };
            for write in plan(&service, at(1)).writes() {
                let Action::Merge { patch, .. } = &write.action else { panic!("a patch: {write:?}") };
                cluster.change::<Service>("web", patch);
            }
            service = cluster.one();
            let join_ips = |ips: Vec<IpAddr>| ips.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" ");
            assert_eq!(join_ips(ingress_ips(&service).collect()), all_addresses);
            assert_eq!(join_ips(pool_ips(&service).into_iter().collect()), pool_addresses);
            assert_eq!(port_owner(&[Arc::clone(&service)], &[80]).is_some(), holds_port, "{all_addresses}");
            let again = plan(&service, at(2));
            assert_eq!(
                (again.writes().count(), again.events.len()),
                (0, allocations.values().filter(|item| item.is_err()).count())
            );
        }
        assert_eq!(crate::framework::plan::value(&*cluster.one::<Service>())["status"]["conditions"], json!([foreign]));
    }

    #[test]
    fn older_service_wins_port_conflict() {
        let service = |name: &str, created: i64, port: i32| {
            let mut service = service("LoadBalancer", &[]);
            service.metadata = meta(name);
            service.metadata.creation_timestamp = Some(crate::testing::time(created));
            let ports = json!([{"port": port}]);
            service.spec.get_or_insert_default().ports = serde_json::from_value(ports).expect("ports");
            Arc::new(service)
        };
        let others = [service("old", 1, 80), service("new", 3, 8080)];
        let reserved = BTreeSet::from([6443]);
        for (port, expected) in [
            (80, Some("TCP port 80 is in use by Service default/old")),
            (8080, None),
            (6443, Some("port 6443 is reserved for the API server or kubelet")),
        ] {
            let candidate = service("candidate", 2, port);
            let port_conflict = port_conflict(&candidate, &others, &reserved, &Pool::default());
            assert_eq!(port_conflict.as_deref(), expected);
            let plan = plan(&candidate, &["10.0.0.1".to_owned()], port_conflict);
            assert_eq!((plan.writes().count(), plan.events.len()), if expected.is_some() { (0, 1) } else { (1, 0) });
        }
        let pool = Pool { ranges: vec!["10.0.0.9".parse().expect("a range")] };
        assert_eq!(
            port_conflict(&service("candidate", 2, 80), &others, &reserved, &pool),
            None,
            "the older Service uses a pool address"
        );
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
            let owned_port = port_owner(&[Arc::new(service)], &[80, 443]).map(|(port, _)| port);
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
    fn event_names_invalid_source_range() {
        let mut service = service("LoadBalancer", &[]);
        let annotation = "service.beta.kubernetes.io/load-balancer-source-ranges";
        service.metadata.annotations = Some([(annotation.to_owned(), "10.0.0.0/8,10.99.0.1".to_owned())].into());
        let events = format!("{:?}", plan(&service, &[], None).events);
        assert!(["InvalidSourceRange", annotation, "10.99.0.1"].iter().all(|item| events.contains(item)), "{events}");
    }
}
