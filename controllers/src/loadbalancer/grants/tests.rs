use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shared::{
    agent_ports::{PROGRAM_PORTS_ANNOTATION, WIREGUARD_ANNOTATION},
    load_balancer::is_managed,
    network_policy::MANAGED_BY,
    port_grant,
    views::endpoint_slice::GATEWAY_MANAGER,
};

use super::*;
use crate::{
    loadbalancer::{API_VIP_ANNOTATION, listeners::Listeners, ports_in_use, warnings::taken_node_port},
    testing::{at, merge, time},
};

const SERVER: &str = "192.0.2.1";
pub const API_VIP: &str = "192.0.2.2";
pub const NODE: &str = "192.0.2.3";
pub const UNUSED: &str = "198.51.100.1";
pub const POOL_IP: &str = "198.51.100.2";
const HELD_IP: &str = "198.51.100.3";

fn parse<K: DeserializeOwned>(object: Value) -> Arc<K> {
    Arc::new(serde_json::from_value(object).expect("an object"))
}

fn port_list(port: &str) -> Value {
    let (protocol, number) = port.split_once('/').expect("a port");
    json!([{"protocol": protocol, "port": number.parse::<u16>().expect("a number")}])
}

/// A Service that asks for a port at `nodes`, or at an external IP.
pub fn claim(port: &str, place: &str) -> Value {
    let spec = if place == "nodes" { json!({"type": "LoadBalancer"}) } else { json!({"externalIPs": [place]}) };
    with(json!({"spec": spec}), &json!({"spec": {"ports": port_list(port)}}))
}

pub fn with(mut service: Value, patch: &Value) -> Value {
    merge(&mut service, patch);
    service
}

pub fn granted(message: &str) -> Value {
    let condition = json!({"type": port_grant::CONDITION, "status": "True", "reason": "Granted", "message": message,
        "lastTransitionTime": time(0)});
    json!({"status": {"conditions": [condition]}})
}

fn holder(port: &str, place: &str) -> Value {
    with(claim(port, place), &granted(&format!("{port} at {place}")))
}

pub fn published(ip: &str) -> Value {
    json!({"status": {"loadBalancer": {"ingress": [{"ip": ip}]}}})
}

fn servers() -> k8s_openapi::api::discovery::v1::EndpointSlice {
    let slice = json!({"metadata": {"annotations": {API_VIP_ANNOTATION: API_VIP}}, "addressType": "IPv4",
        "endpoints": [{"addresses": [SERVER]}], "ports": [{"port": 6443}]});
    Arc::unwrap_or_clone(parse(slice))
}

fn nodes() -> [Arc<Node>; 1] {
    let status = json!({"addresses": [{"type": "InternalIP", "address": NODE}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": 10300}}});
    let annotations = json!({WIREGUARD_ANNOTATION: "key:51820", PROGRAM_PORTS_ANNOTATION: "TCP/2022,UDP/123"});
    [parse(json!({"metadata": {"name": "a", "annotations": annotations}, "status": status}))]
}

/// The Services of the namespace `other`. All but the last are younger than the Service under review.
fn others() -> Vec<Arc<Service>> {
    let node_port = json!({"spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]}});
    let own_address = with(claim("TCP/5432", "nodes"), &json!({"spec": {"loadBalancerClass": "other"}}));
    let services = [
        node_port,
        holder("TCP/8443", "nodes"),
        holder("TCP/25", HELD_IP),
        holder("TCP/2525", NODE),
        with(own_address, &published(POOL_IP)),
        with(claim("TCP/7000", "nodes"), &granted("TCP/7000 at no shared address")),
    ];
    let metadata = json!({"metadata": {"namespace": "other", "name": "secret", "creationTimestamp": time(9)}});
    let older = json!({"metadata": {"namespace": "other", "name": "secret", "creationTimestamp": time(0)},
        "spec": {"externalTrafficPolicy": "Local"}});
    let without_endpoints = with(claim("TCP/3306", "nodes"), &older);
    services.into_iter().map(|service| with(service, &metadata)).chain([without_endpoints]).map(parse).collect()
}

pub type Rules = fn(&Request<'_>, &Cluster<'_>) -> Review;

pub fn reviewed(service: Value, namespace: &str) -> (Arc<Service>, Review) {
    reviewed_by(review, service, namespace)
}

pub fn reviewed_by(rules: Rules, service: Value, namespace: &str) -> (Arc<Service>, Review) {
    let metadata = json!({"metadata": {"namespace": namespace, "name": "s", "creationTimestamp": time(1)}});
    let service: Arc<Service> = parse(with(service, &metadata));
    let pod = json!({"metadata": {"namespace": "other", "labels": {"app": "exporter"}},
        "spec": {"containers": [{"name": "c", "ports": [{"containerPort": 1, "hostPort": 9100}]}]}});
    let gateway = json!({"metadata": {"labels": {MANAGED_BY: GATEWAY_MANAGER}}, "addressType": "IPv4", "endpoints": [],
        "ports": [{"port": 8080}]});
    let listeners = Listeners {
        ingresses: &[parse(json!({"metadata": {"namespace": "other"}}))],
        classes: &[],
        slices: &[parse(gateway)],
        pods: &[parse(pod)],
    };
    let cluster = Cluster {
        services: &[others(), vec![Arc::clone(&service)]].concat(),
        nodes: &nodes(),
        servers: &Servers::of(Some(&servers())),
        networks: &["10.244.0.0/16", "10.96.0.0/16"].map(|cidr| cidr.parse().expect("a CIDR")),
        listeners: &listeners.ports_closed_to(&service),
        may_share_ports: namespace == "annotated",
        now: at(3600),
    };
    let review = rules(&Request { service: &service, at_nodes: is_managed(&service) }, &cluster);
    (service, review)
}

fn refusal(service: Value, namespace: &str) -> String {
    refusal_by(review, service, namespace)
}

/// Returns the reason for which a Service is refused, or an empty string.
pub fn refusal_by(rules: Rules, service: Value, namespace: &str) -> String {
    let (service, Review { grant, port_conflict, mut refused_ips, .. }) = reviewed_by(rules, service, namespace);
    let request = Request { service: &service, at_nodes: is_managed(&service) };
    let reason = port_conflict.or(refused_ips.pop().map(|(_, reason)| reason)).unwrap_or_default();
    assert_eq!(grant == request.full_grant(), reason.is_empty(), "{grant:?} {reason}");
    assert!(namespace == "other" || !reason.contains("secret"), "{reason}");
    reason
}

pub fn assert_refusal(reason: &str, expected: &str, case: &str) {
    assert!(reason.contains(expected) && reason.is_empty() == expected.is_empty(), "{case}: {reason:?}");
}

#[test]
fn service_takes_no_port_of_cluster_or_other_namespace() {
    for (port, expected) in [
        ("TCP/6443", "port TCP/6443 is reserved for the API server"),
        ("UDP/8472", "the pod network"),
        ("TCP/10256", "health checks"),
        ("TCP/30080", "a node port of another namespace"),
        ("TCP/8443", "port TCP/8443 is in use by a Service of another namespace"),
        ("TCP/80", "in use by Ingresses; to take it, an administrator can start the servers with --disable-ingress"),
        ("TCP/443", ALLOW_SHARED_PORTS_ANNOTATION),
        ("TCP/8080", "a Gateway; to take it, an administrator can annotate"),
        ("TCP/9100", "a pod of another namespace"),
        ("UDP/8443", ""),
        // A refused Service holds nothing.
        ("TCP/7000", ""),
        ("TCP/3306", ""),
    ] {
        for place in ["nodes", NODE, SERVER, API_VIP] {
            let case = format!("{port} at {place}");
            assert_refusal(&refusal(claim(port, place), "tenant"), expected, &case);
            let edited = with(claim(port, place), &granted(&format!("TCP/1 at {place}")));
            assert_refusal(&refusal(with(edited, &published(NODE)), "tenant"), expected, &case);
        }
    }
    assert_refusal(&refusal(claim("TCP/2525", "nodes"), "tenant"), "another namespace", "an external IP");
}

#[test]
fn external_ip_takes_no_address_of_cluster_or_other_namespace() {
    for (port, ip, expected) in [
        ("TCP/80", "10.244.1.2", "pod or cluster IPs"),
        ("UDP/53", "10.96.0.10", "pod or cluster IPs"),
        ("TCP/10300", NODE, "kubelet"),
        ("UDP/51820", NODE, "WireGuard"),
        ("TCP/10250", UNUSED, "kubelet"),
        ("TCP/6443", UNUSED, "the API server"),
        ("TCP/1", POOL_IP, "the load balancer address of another namespace"),
        ("TCP/25", HELD_IP, "a Service of another namespace"),
        ("TCP/26", HELD_IP, ""),
        ("TCP/80", UNUSED, ""),
    ] {
        assert_refusal(&refusal(claim(port, ip), "tenant"), expected, &format!("{port} at {ip}"));
    }
}

#[test]
fn holder_keeps_its_port_against_later_users() {
    for (port, place, expected) in [
        ("TCP/80", "nodes", ""),
        ("TCP/9100", NODE, ""),
        // A node has reported the address, or the port.
        ("TCP/10300", NODE, ""),
        ("TCP/10300", "nodes", ""),
        ("TCP/8443", NODE, ""),
        ("TCP/30080", "nodes", ""),
        ("TCP/30080", NODE, ""),
        ("TCP/6443", SERVER, "the API server"),
    ] {
        assert_refusal(&refusal(holder(port, place), "tenant"), expected, &format!("{port} at {place}"));
    }
}

#[test]
fn refused_port_costs_holder_no_other_port() {
    let ports = json!({"spec": {"ports": [{"port": 80}, {"port": 81}, {"port": 443}, {"port": 9100}]}});
    for place in ["nodes", NODE] {
        let holder = with(with(claim("TCP/80", place), &ports), &granted(&format!("TCP/80,TCP/443 at {place}")));
        let (_, review) = reviewed(holder, "tenant");
        assert_eq!(review.grant.expect("a grant").to_string(), format!("TCP/80,TCP/81,TCP/443 at {place}"));
        assert_eq!(Vec::from_iter(review.refused_ports.into_keys()), [Port::tcp(9100)]);
    }
    let new = with(claim("TCP/81", "nodes"), &json!({"spec": {"ports": [{"port": 81}, {"port": 9100}]}}));
    assert!(!reviewed(new, "tenant").1.grant.expect("a grant").at_nodes);
}

#[test]
fn api_server_reads_the_same_grant() {
    let ports = BTreeSet::from([Port::tcp(80), Port::udp(53)]);
    for (at_nodes, ips) in [(true, vec![]), (false, vec![]), (false, vec![NODE, "2001:db8::1"])] {
        let external_ips = ips.iter().map(|ip| ip.parse().expect("an address")).collect();
        let grant = Grant { ports: ports.clone(), at_nodes, external_ips };
        let status = &granted(&grant.to_string())["status"];
        let read = kinds::built_in::core::service::port_grant::Grant::from_status(status);
        let read_ports = read.ports.iter().filter_map(|it| Port::new(Some(&it.protocol), it.number.into())).collect();
        assert_eq!(Grant { ports: read_ports, at_nodes: read.at_nodes, external_ips: read.external_ips }, grant);
    }
}

#[test]
fn later_node_port_gets_a_warning() {
    for (namespace, port, expected) in
        [("tenant", 8443, true), ("tenant", 2525, true), ("tenant", 25, false), ("other", 8443, false)]
    {
        let service = json!({"metadata": {"namespace": namespace}, "spec": {"ports": [{"port": 1, "nodePort": port}]}});
        let service: Arc<Service> = parse(service);
        assert_eq!(taken_node_port(&service, &others(), &nodes()).is_some(), expected, "{namespace} {port}");
    }
}

#[test]
fn later_claim_displaces_no_port_in_any_namespace() {
    for namespace in ["other", "kube-system"] {
        for port in ["TCP/80", "TCP/443", "TCP/8080", "TCP/9100", "TCP/8443", "TCP/2525"] {
            for place in ["nodes", NODE] {
                let case = format!("{port} at {place} in {namespace}");
                assert_refusal(&refusal(claim(port, place), namespace), "is in use by", &case);
                assert_refusal(&refusal(holder(port, place), namespace), "", &case);
            }
        }
        for (port, expected) in [("TCP/25", "is in use by"), ("TCP/26", "")] {
            assert_refusal(&refusal(claim(port, HELD_IP), namespace), expected, port);
        }
    }
}

#[test]
fn service_gets_host_port_of_its_own_pods() {
    let service = with(claim("TCP/9100", "nodes"), &json!({"spec": {"selector": {"app": "exporter"}}}));
    assert_eq!(refusal(service.clone(), "other"), "");
    assert_refusal(&refusal(service, "tenant"), "a pod of another namespace", "the same labels");
}

#[test]
fn ingress_controller_gets_ports_80_and_443() {
    for port in ["TCP/80", "TCP/443"] {
        assert_eq!(refusal(claim(port, "nodes"), "annotated"), "", "{port}");
    }
    assert_refusal(&refusal(claim("UDP/8472", "nodes"), "kube-system"), "the pod network", "VXLAN");
}

#[test]
fn gateways_avoid_only_ports_that_are_held() {
    let ports = ports_in_use(Some(&servers()), &others());
    let tcp = [6443, 8443, 10250, 10256, 30080].map(Port::tcp);
    assert_eq!(Vec::from_iter(ports), [&tcp[..], &[Port::udp(VXLAN_PORT)]].concat());
}

#[test]
fn service_takes_no_port_of_a_program_on_a_node() {
    for (port, namespace, is_skipped) in
        [("TCP/2022", "tenant", true), ("UDP/2022", "tenant", false), ("TCP/2022", "annotated", false)]
    {
        let (_, review) = reviewed(claim(port, "nodes"), namespace);
        assert_eq!(review.skipped_nodes.contains_key("a"), is_skipped, "{port} {namespace}");
        let expected = if is_skipped { "in use by a program on the machine" } else { "" };
        assert_refusal(&refusal(claim(port, NODE), namespace), expected, port);
    }
    assert_refusal(&refusal(claim("TCP/2022", UNUSED), "tenant"), "", "another address");
    let mut holder = holder("TCP/2022", NODE);
    assert_refusal(&refusal(holder.clone(), "tenant"), "", "a holder");
    holder["status"]["conditions"][0]["lastTransitionTime"] = json!(time(3599));
    assert_refusal(&refusal(holder, "tenant"), "a program", "a grant that came before the report");
    assert_eq!(PROGRAM_PORTS_ANNOTATION, kinds::built_in::core::service::port_grant::PROGRAM_PORTS_ANNOTATION);
}
