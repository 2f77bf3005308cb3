use client::Key;
use serde_json::{Value, json};
use shared::views::{
    endpoint_slice::{GATEWAY_MANAGER, HEADLESS},
    service::{MAX_AFFINITY_COPIES, MAX_ENDPOINT_COPIES},
};

use super::*;

const CLUSTER_IP: &str = "10.96.1.1";

fn proxy_config() -> ProxyConfig {
    ProxyConfig {
        node_name: "a".into(),
        cluster_cidr: "10.244.0.0/16".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        cluster_dns: Some([10, 96, 0, 10].into()),
        avoided: AvoidedNodes::from_iter(["dead".to_owned()]),
        is_node_ip_excluded: false,
    }
}

/// Compiles a Service with one slice, for node `a` in zone `z`, which avoids the node `dead`.
///
/// Besides spec fields, `spec` may hold the Service's `metadata` and `status`, and
/// `sliceLabels` for the slice.
fn rules(spec: Value, endpoints: Value) -> Rules {
    let mut merged = json!({"clusterIP": CLUSTER_IP, "ports": [{"port": 80}]});
    for (field, value) in spec.as_object().unwrap() {
        merged[field] = value.clone();
    }
    let object: Service =
        serde_json::from_value(json!({"spec": merged, "status": merged["status"], "metadata": merged["metadata"]}))
            .unwrap();
    let slice: EndpointSlice =
        serde_json::from_value(json!({"metadata": {"labels": merged["sliceLabels"]}, "addressType": "IPv4",
            "endpoints": endpoints, "ports": [{"port": 8080}, {"name": "b", "port": 9090, "protocol": "UDP"}]}))
        .unwrap();
    service(&proxy_config(), Some("z"), &object, &[&slice])
}

fn endpoint(ip: &str, node: &str, conditions: Value) -> Value {
    json!({"addresses": [ip], "nodeName": node, "conditions": conditions})
}

fn two_endpoints() -> Value {
    json!([endpoint("10.244.1.2", "a", json!({})), endpoint("10.244.2.2", "b", json!({}))])
}

fn vip(ip: &str, port: u16) -> Frontend {
    Frontend { kind: FrontendKind::Vip, ip: ip.parse().unwrap(), protocol: Protocol::Tcp, port }
}

fn node(kind: FrontendKind, port: u16) -> Frontend {
    Frontend { kind, ip: Family::V4.unspecified(), protocol: Protocol::Tcp, port }
}

fn balance(endpoints: &[&str]) -> FrontendAction {
    FrontendAction::Balance(endpoints.iter().map(|e| e.parse().unwrap()).collect())
}

#[test]
fn selects_ready_or_terminating_endpoints() {
    let (ready, not_ready) = (json!({"ready": true}), json!({"ready": false}));
    let terminating = json!({"ready": false, "serving": true, "terminating": true});
    let broken = json!({"ready": false, "serving": false, "terminating": true});
    let starting = json!({"ready": false, "serving": true, "terminating": false});
    let address = "10.244.1.2:8080";
    for (name, endpoints, expected) in [
        ("none", json!([]), FrontendAction::Reject),
        ("missing conditions mean ready", json!([endpoint("10.244.1.2", "a", json!({}))]), balance(&[address])),
        ("not ready", json!([endpoint("10.244.1.2", "a", not_ready)]), FrontendAction::Reject),
        (
            "terminating endpoint is used as a fallback",
            json!([endpoint("10.244.1.2", "a", terminating.clone())]),
            balance(&[address]),
        ),
        (
            "ready endpoint wins over a terminating one",
            json!([endpoint("10.244.1.9", "a", terminating), endpoint("10.244.1.2", "a", ready.clone())]),
            balance(&[address]),
        ),
        ("terminating and not serving", json!([endpoint("10.244.1.2", "a", broken)]), FrontendAction::Reject),
        ("serving and not ready", json!([endpoint("10.244.1.2", "a", starting)]), FrontendAction::Reject),
        (
            "one address twice",
            json!([endpoint("10.244.1.2", "a", ready.clone()), endpoint("10.244.1.2", "a", ready)]),
            balance(&[address]),
        ),
    ] {
        let rules = rules(json!({}), endpoints);
        assert_eq!(rules.frontends.get(&vip(CLUSTER_IP, 80)), Some(&expected), "{name}");
    }
    let headless = rules(json!({"sliceLabels": {(HEADLESS): ""}}), two_endpoints());
    assert_eq!(headless.frontends[&vip(CLUSTER_IP, 80)], FrontendAction::Reject);
}

#[test]
fn follows_topology_hints() {
    let hinted = |last: u8, conditions: &Value, zones: &[&str], nodes: &[&str]| {
        let names = |all: &[&str]| all.iter().map(|name| json!({"name": name})).collect::<Vec<_>>();
        let mut endpoint = endpoint(&format!("10.244.1.{last}"), "b", conditions.clone());
        endpoint["hints"] = json!({"forZones": names(zones), "forNodes": names(nodes)});
        endpoint
    };
    let (ready, not_ready) = (json!({"ready": true}), json!({"ready": false}));
    let terminating = json!({"ready": false, "serving": true, "terminating": true});
    for (name, endpoints, expected) in [
        ("our zone", json!([hinted(1, &ready, &["z"], &[]), hinted(2, &ready, &["y"], &[])]), vec![1]),
        ("one of ours", json!([hinted(1, &ready, &["y", "z"], &[]), hinted(2, &ready, &["y"], &[])]), vec![1]),
        ("none for our zone", json!([hinted(1, &ready, &["x"], &[]), hinted(2, &ready, &["y"], &[])]), vec![1, 2]),
        ("one has no hint", json!([hinted(1, &ready, &["z"], &[]), hinted(2, &ready, &[], &[])]), vec![1, 2]),
        (
            "unready endpoints need no hint",
            json!([hinted(1, &ready, &["z"], &[]), hinted(2, &ready, &["y"], &[]), hinted(3, &not_ready, &[], &[])]),
            vec![1],
        ),
        (
            "our node before our zone",
            json!([hinted(1, &ready, &["z"], &["b"]), hinted(2, &ready, &["z"], &["a"])]),
            vec![2],
        ),
        (
            "our zone without our node",
            json!([hinted(1, &ready, &["z"], &["b"]), hinted(2, &ready, &["y"], &["c"])]),
            vec![1],
        ),
        (
            "terminating endpoints ignore hints",
            json!([hinted(1, &terminating, &["z"], &[]), hinted(2, &terminating, &["y"], &[])]),
            vec![1, 2],
        ),
    ] {
        let expected: Vec<String> = expected.into_iter().map(|last| format!("10.244.1.{last}:8080")).collect();
        let expected = balance(&expected.iter().map(String::as_str).collect::<Vec<_>>());
        let external = json!({"ports": [{"port": 80, "nodePort": 30080}]});
        let rules = rules(external, endpoints);
        assert_eq!(rules.frontends.get(&vip(CLUSTER_IP, 80)), Some(&expected), "{name}");
        assert_eq!(rules.frontends.get(&node(FrontendKind::NodePort, 30080)), Some(&expected), "{name}");
    }
    // A Local traffic policy ignores hints.
    let mut local_endpoint = hinted(1, &ready, &["y"], &["b"]);
    local_endpoint["nodeName"] = "a".into();
    let endpoints = json!([local_endpoint, hinted(2, &ready, &["z"], &["b"])]);
    let local = rules(json!({"internalTrafficPolicy": "Local"}), endpoints);
    assert_eq!(local.frontends[&vip(CLUSTER_IP, 80)], balance(&["10.244.1.1:8080"]));
}

#[test]
fn udp_flows_to_terminating_endpoints_are_kept() {
    let terminating = json!({"ready": false, "serving": true, "terminating": true});
    let endpoints = json!([endpoint("10.244.1.2", "a", terminating), endpoint("10.244.2.2", "b", json!({}))]);
    let ports = json!([{"port": 80}, {"name": "b", "port": 53, "protocol": "UDP"}]);
    let rules = rules(json!({"ports": ports}), endpoints);
    let udp = Frontend { protocol: Protocol::Udp, ..vip(CLUSTER_IP, 53) };
    assert_eq!(rules.frontends[&udp], balance(&["10.244.2.2:9090"]), "new flows avoid terminating endpoints");
    let serving = ["10.244.1.2:9090", "10.244.2.2:9090"].map(|at| at.parse::<SocketAddr>().unwrap());
    assert_eq!(rules.serving_udp, BTreeSet::from(serving));
    assert_eq!(rules.allocated_ips, BTreeSet::from([CLUSTER_IP.parse().unwrap()]));
}

#[test]
fn applies_local_traffic_policies() {
    let cluster_wide = balance(&["10.244.1.2:8080", "10.244.2.2:8080"]);
    let local_only = balance(&["10.244.1.2:8080"]);
    let remote_only = json!([endpoint("10.244.2.2", "b", json!({}))]);
    let node_port = json!([{"port": 80, "nodePort": 30080}]);
    let external = json!({"externalTrafficPolicy": "Local", "ports": node_port, "externalIPs": ["192.0.2.1"]});

    let local = rules(external.clone(), two_endpoints()).frontends;
    assert_eq!(local[&vip(CLUSTER_IP, 80)], cluster_wide);
    assert_eq!(local[&vip("192.0.2.1", 80)], cluster_wide, "in-cluster clients ignore the external policy");
    assert_eq!(local[&Frontend { kind: FrontendKind::VipOutside, ..vip("192.0.2.1", 80) }], local_only);
    assert_eq!(local[&node(FrontendKind::NodePort, 30080)], cluster_wide);
    assert_eq!(local[&node(FrontendKind::NodePortOutside, 30080)], local_only);
    assert_eq!(local.len(), 5);

    let remote_frontends = rules(external.clone(), remote_only.clone()).frontends;
    assert_eq!(remote_frontends[&node(FrontendKind::NodePortOutside, 30080)], FrontendAction::Drop);
    assert_eq!(remote_frontends[&node(FrontendKind::NodePort, 30080)], balance(&["10.244.2.2:8080"]));
    let no_endpoints = rules(external, json!([])).frontends;
    assert_eq!(no_endpoints[&node(FrontendKind::NodePortOutside, 30080)], FrontendAction::Reject);

    let internal = json!({"internalTrafficPolicy": "Local", "ports": node_port});
    let rules_of = |endpoints| rules(internal.clone(), endpoints).frontends;
    assert_eq!(rules_of(two_endpoints())[&vip(CLUSTER_IP, 80)], local_only);
    assert_eq!(rules_of(two_endpoints())[&node(FrontendKind::NodePort, 30080)], cluster_wide);
    assert_eq!(rules_of(remote_only)[&vip(CLUSTER_IP, 80)], FrontendAction::Drop);
}

#[test]
fn health_check_counts_ready_local_endpoints() {
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30001,
            "metadata": {"name": "web", "namespace": "shop"}});
    let terminating = json!({"ready": false, "serving": true, "terminating": true});
    let check =
        |endpoints| Some(HealthCheck { service: Key::new("shop", "web"), port: 30001, local_endpoints: endpoints });
    assert_eq!(rules(spec.clone(), two_endpoints()).health, check(1));
    assert_eq!(rules(spec.clone(), json!([endpoint("10.244.1.2", "a", terminating)])).health, check(0));
    let mut cluster = spec;
    cluster["externalTrafficPolicy"] = "Cluster".into();
    assert_eq!(rules(cluster, two_endpoints()).health, None);
}

#[test]
fn skips_unproxied_services() {
    for spec in [
        json!({"clusterIP": "None"}),
        json!({"clusterIP": ""}),
        json!({"type": "ExternalName"}),
        // The cluster DNS address, which the node serves itself.
        json!({"clusterIP": "10.96.0.10"}),
        json!({"clusterIP": "fd00::1"}),
        json!({"metadata": {"labels": {"service.kubernetes.io/service-proxy-name": "other"}}}),
        json!({"ports": [{"port": 80, "protocol": "ICMP"}]}),
        json!({"ports": []}),
    ] {
        assert_eq!(rules(spec.clone(), two_endpoints()).frontends.len(), 0, "{spec}");
    }
}

#[test]
fn addresses_ports_affinity_and_ranges() {
    let spec = json!({
        "clusterIPs": [CLUSTER_IP, "fd00::1"],
        "ports": [{"port": 80}, {"name": "b", "port": 53, "protocol": "UDP"}, {"name": "missing", "port": 81}],
        "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 60}},
        "loadBalancerSourceRanges": ["10.0.0.0/8", "10.1.0.0/16", "fd00::/8", " 192.0.2.0/24 "],
        "status": {"loadBalancer": {"ingress": [
            {"ip": "192.0.2.7"}, {"ip": "192.0.2.8", "ipMode": "Proxy"}, {"hostname": "x"}]}},
    });
    let actual = rules(spec, two_endpoints());
    let dedicated = |port: u16, sources: &[&str]| {
        let endpoints = ["10.244.1.2", "10.244.2.2"].map(|ip| SocketAddr::new(ip.parse().unwrap(), port));
        let sources = sources.iter().map(|s| s.parse().unwrap()).collect();
        FrontendAction::Dedicated(Dedicated { endpoints: endpoints.to_vec(), affinity_seconds: Some(60), sources })
    };
    let ranges = ["10.0.0.0/8", "192.0.2.0/24"];
    let udp = |frontend: Frontend| Frontend { protocol: Protocol::Udp, ..frontend };
    let expected = [
        (vip(CLUSTER_IP, 80), dedicated(8080, &[])),
        (udp(vip(CLUSTER_IP, 53)), dedicated(9090, &[])),
        (vip(CLUSTER_IP, 81), FrontendAction::Reject),
        (vip("192.0.2.7", 80), dedicated(8080, &ranges)),
        (udp(vip("192.0.2.7", 53)), dedicated(9090, &ranges)),
        (vip("192.0.2.7", 81), FrontendAction::Reject),
    ];
    assert_eq!(actual.frontends, expected.into());
    assert_eq!(actual.local_endpoint_ips, BTreeSet::from([[10, 244, 1, 2].into()]));
    assert_eq!(actual.external_endpoint_ips, BTreeSet::new());
    let outside = rules(json!({}), json!([endpoint("192.0.2.9", "b", json!({}))]));
    assert_eq!(outside.external_endpoint_ips, BTreeSet::from([[192, 0, 2, 9].into()]));
    let default = rules(json!({"sessionAffinity": "ClientIP"}), two_endpoints());
    let FrontendAction::Dedicated(dedicated) = &default.frontends[&vip(CLUSTER_IP, 80)] else { panic!("{default:?}") };
    assert_eq!(dedicated.affinity_seconds, Some(3 * 60 * 60));
}

#[test]
fn compiles_each_ip_family_separately() {
    let v6 = ProxyConfig { cluster_cidr: "fd00:1::/56".parse().unwrap(), ..proxy_config() };
    let slice = |family: &str, ip: &str| -> EndpointSlice {
        serde_json::from_value(json!({"metadata": {}, "addressType": family,
            "endpoints": [endpoint(ip, "a", json!({}))], "ports": [{"port": 8080}]}))
        .unwrap()
    };
    let slices = [slice("IPv4", "10.244.1.2"), slice("IPv6", "fd00:1::2")];
    let object = |ips: Value| -> Service {
        let spec = json!({"type": "LoadBalancer", "clusterIPs": ips, "ports": [{"port": 80, "nodePort": 30080}],
            "externalIPs": ["192.0.2.1", "2001:db8::1"], "loadBalancerSourceRanges": ["10.0.0.0/8"]});
        let ingress = json!([{"ip": "192.0.2.7"}, {"ip": "2001:db8::7"}]);
        serde_json::from_value(json!({"metadata": {}, "spec": spec, "status": {"loadBalancer": {"ingress": ingress}}}))
            .unwrap()
    };
    let render = |config: &ProxyConfig, ips: Value| -> Vec<String> {
        let rules = service(config, None, &object(ips), &slices.iter().collect::<Vec<_>>());
        let show = |(frontend, action): (&Frontend, &FrontendAction)| {
            Some(format!("{} {}", frontend.ip, action.endpoints().first()?))
        };
        rules.frontends.iter().filter_map(show).collect()
    };
    let dual_stack = json!(["10.96.1.1", "fd00:2::1"]);
    let pod = "10.244.1.2:8080";
    let expected_v4 = ["10.96.1.1", "192.0.2.1", "192.0.2.7", "0.0.0.0"].map(|ip| format!("{ip} {pod}"));
    assert_eq!(render(&proxy_config(), dual_stack.clone()), expected_v4);
    // The source ranges are IPv4 only, so the IPv6 load balancer IP and node port admit no clients.
    let expected_v6 = ["2001:db8::1", "fd00:2::1"].map(|ip| format!("{ip} [fd00:1::2]:8080"));
    assert_eq!(render(&v6, dual_stack), expected_v6);
    assert_eq!(render(&v6, json!(["10.96.1.1"])), [""; 0], "it has no address of that family");
}

#[test]
fn source_ranges_annotation_is_a_fallback() {
    let annotations = json!({"service.beta.kubernetes.io/load-balancer-source-ranges": "10.0.0.0/8, 192.0.2.0/24"});
    for (field, expected) in [(json!([]), "10.0.0.0/8 192.0.2.0/24"), (json!(["10.1.0.0/16"]), "10.1.0.0/16")] {
        let service = json!({"metadata": {"annotations": annotations}, "spec": {"loadBalancerSourceRanges": field}});
        let ranges = serde_json::from_value::<Service>(service).unwrap().source_ranges;
        assert_eq!(ranges.iter().map(Cidr::to_string).collect::<Vec<_>>().join(" "), expected);
    }
}

#[test]
fn source_ranges_cover_node_ports_unless_another_load_balancer_needs_them() {
    let address = "192.0.2.1:8080";
    let restricted = frontend_action(&[address.parse().unwrap()], None, &["10.0.0.0/8".parse().unwrap()]);
    let too_many: Value = (0..300_000).map(|n| format!("{}/32", std::net::Ipv4Addr::from(n))).collect();
    let other_class = Some("example.com/lb");
    for (row, (manager, class, ranges, expected)) in (0..).zip([
        ("other", None, json!(["10.0.0.0/8"]), restricted.clone()),
        ("other", None, json!(["fd00::/8"]), FrontendAction::Reject),
        ("other", None, json!(["invalid"]), FrontendAction::Reject),
        ("other", None, too_many, FrontendAction::Reject),
        ("other", None, json!([]), balance(&[address])),
        ("other", other_class, json!(["10.0.0.0/8"]), balance(&[address])),
        (GATEWAY_MANAGER, other_class, json!(["10.0.0.0/8"]), restricted),
    ]) {
        let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "loadBalancerSourceRanges": ranges,
            "loadBalancerClass": class,
            "ports": [{"port": 80, "nodePort": 30080}], "sliceLabels": {shared::network_policy::MANAGED_BY: manager}});
        let actual = rules(spec, json!([endpoint("192.0.2.1", "a", json!({}))]));
        for kind in [FrontendKind::NodePort, FrontendKind::NodePortOutside] {
            assert_eq!(actual.frontends[&node(kind, 30080)], expected, "row {row}");
        }
        assert_eq!(actual.listened_ports.contains(&node(FrontendKind::NodePort, 30080)), manager == GATEWAY_MANAGER);
    }
}

#[test]
fn invalid_source_ranges_admit_no_client() {
    let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}});
    let ranges = |annotation: &str, field: Value| {
        let metadata = json!({"annotations": {"service.beta.kubernetes.io/load-balancer-source-ranges": annotation}});
        let actual =
            rules(json!({"metadata": metadata, "status": status, "loadBalancerSourceRanges": field}), two_endpoints());
        actual.frontends.get(&vip("192.0.2.7", 80)).map(|action| match action {
            FrontendAction::Dedicated(dedicated) => dedicated.sources.iter().map(Cidr::to_string).collect::<String>(),
            _ => "all".to_owned(),
        })
    };
    for (annotation, field, expected) in [
        (" ", json!([]), Some("all")),
        ("10.99.0.0/16,10.98.0.1", json!([]), Some("10.99.0.0/16")),
        ("10.99.0.1", json!([]), None),
        ("10.99.0.0/16;10.98.0.0/16", json!([]), None),
        (",", json!([]), None),
        ("", json!([""]), None),
        ("0.0.0.0/0", json!(["10.0.0.0/33"]), None),
    ] {
        assert_eq!(ranges(annotation, field.clone()).as_deref(), expected, "{annotation:?} {field}");
    }
}

#[test]
fn addresses_times_ports_is_bounded() {
    let ips: Vec<String> = (0..600).map(|n| format!("198.18.{}.{}", n / 256, n % 256)).collect();
    let ports: Vec<Value> = (1..=500).map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
    assert_eq!(rules(json!({"externalIPs": ips, "ports": ports}), two_endpoints()).frontends.len(), 500);
}

#[test]
fn frontends_times_endpoints_is_bounded() {
    let address = |prefix: &str, n: u16| format!("{prefix}.{}.{}", n / 256, n % 256);
    let ips: Vec<String> = (0..2000).map(|n| address("198.18", n)).collect();
    let endpoints: Value = (0..1000).map(|n| endpoint(&address("10.244", n), "b", json!({}))).collect();
    let actual = rules(json!({"externalIPs": ips}), endpoints);
    let elements: usize = actual.frontends.values().map(|action| action.endpoints().len()).sum();
    // 2,000 external IPs and the ClusterIP.
    assert!(actual.frontends.len() == 2001 && (2001..=MAX_ENDPOINT_COPIES).contains(&elements), "{elements}");
}

#[test]
fn serves_only_granted_ports_and_external_ips() {
    let grant = json!({"type": port_grant::CONDITION, "status": "False", "reason": "Refused",
        "message": "TCP/80 at nodes,192.0.2.1", "lastTransitionTime": "2020-01-01T00:00:00Z"});
    let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.9"}]}, "conditions": [grant]});
    let spec =
        json!({"externalIPs": ["192.0.2.1", "192.0.2.2"], "ports": [{"port": 80}, {"port": 6443}], "status": status});
    let expected = [vip(CLUSTER_IP, 80), vip(CLUSTER_IP, 6443), vip("192.0.2.1", 80), vip("192.0.2.9", 80)];
    assert_eq!(Vec::from_iter(rules(spec, two_endpoints()).frontends.into_keys()), expected);
}

#[test]
fn own_load_balancer_address_needs_no_grant() {
    let grant = json!({"type": port_grant::CONDITION, "status": "False", "reason": "Refused",
        "message": "TCP/80 at 192.0.2.1", "lastTransitionTime": "2020-01-01T00:00:00Z"});
    let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.9"}]}, "conditions": [grant]});
    let spec = json!({"externalIPs": ["192.0.2.1"], "ports": [{"port": 80}, {"port": 81}], "status": status});
    let frontends = rules(spec, two_endpoints()).frontends;
    assert!(frontends.contains_key(&vip("192.0.2.9", 81)) && !frontends.contains_key(&vip("192.0.2.1", 81)));
}

#[test]
fn external_address_is_never_pod_or_cluster_ip() {
    let status = json!({"loadBalancer": {"ingress": [{"ip": "10.244.2.3"}]}});
    let actual = rules(json!({"externalIPs": ["10.244.2.2", "10.96.5.5"], "status": status}), two_endpoints());
    assert_eq!(Vec::from_iter(actual.frontends.into_keys()), [vip(CLUSTER_IP, 80)]);
}

#[test]
fn rules_are_in_proportion_to_service() {
    let ips: Vec<String> = (1..=250).map(|n| format!("198.18.0.{n}")).collect();
    let ports: Vec<Value> = (1..=250).map(|port| json!({"port": port})).collect();
    assert_eq!(rules(json!({"externalIPs": ips, "ports": ports}), two_endpoints()).frontends.len(), 250);
    let endpoints: Value = (1..=200).map(|n| endpoint(&format!("10.244.2.{n}"), "b", json!({}))).collect();
    let sticky = rules(json!({"externalIPs": ips, "sessionAffinity": "ClientIP"}), endpoints);
    assert!(sticky.frontends.values().map(|action| action.endpoints().len()).sum::<usize>() <= MAX_AFFINITY_COPIES);
}

#[test]
fn avoided_node_gets_connections_only_if_no_other_endpoint_serves() {
    let in_zone = |zone: &str, mut endpoint: Value| {
        endpoint["hints"] = json!({"forZones": [{"name": zone}]});
        endpoint
    };
    let dead = in_zone("z", endpoint("10.244.3.2", "dead", json!({})));
    let other = |conditions| endpoint("10.244.2.2", "b", conditions);
    let ports = json!([{"name": "b", "port": 53, "protocol": "UDP", "nodePort": 30053}]);
    for (other, expected) in [
        (other(json!({})), "10.244.2.2:9090"),
        (in_zone("y", other(json!({}))), "10.244.2.2:9090"),
        (other(json!({"ready": false, "serving": true, "terminating": true})), "10.244.2.2:9090"),
        (json!({"addresses": ["192.0.2.9"]}), "192.0.2.9:9090"),
        (other(json!({"ready": false})), "10.244.3.2:9090"),
    ] {
        let expected: SocketAddr = expected.parse().unwrap();
        for affinity in ["None", "ClientIP"] {
            let spec = json!({"ports": ports, "externalIPs": ["192.0.2.1"], "sessionAffinity": affinity});
            let rules = rules(spec, json!([dead, other]));
            assert_eq!(rules.frontends.len(), 3);
            assert!(rules.frontends.values().all(|action| action.endpoints() == [expected]), "{other}: {rules:?}");
            assert_eq!(rules.serving_udp, BTreeSet::from([expected]), "{other}");
        }
    }
    let local = rules(json!({"internalTrafficPolicy": "Local"}), json!([dead]));
    assert_eq!(local.frontends[&vip(CLUSTER_IP, 80)], FrontendAction::Drop);
}
