use std::sync::Arc;

use api::net::ip_family::HasIpFamily;
use serde_json::{Value, json};

use super::*;
use crate::{
    names::Names,
    podnet::routes::{self, Peer},
    proxy::{compile::ProxyConfig, index::Exists},
};

/// Node a of three: b is on its subnet and c is behind a router. Every pod listens on port 8080.
struct Fixture {
    base: BaseChains,
    ruleset: Ruleset,
    index: Index,
    nodes: BTreeMap<IpAddr, String>,
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn cidr(text: &str) -> Cidr {
    text.parse().unwrap()
}

impl Fixture {
    fn new() -> Fixture {
        let base = BaseChains {
            names: Names::new("0000000a"),
            cluster_cidr: cidr("10.244.0.0/16"),
            service_cidr: cidr("10.96.0.0/16"),
            cluster_dns: ip("10.96.0.10"),
            dns_redirect: crate::dns::RedirectMode::Stateless,
            network_mode: crate::podnet::cni::NetworkMode::Bridge,
            disabled: Default::default(),
            node_port_addresses: Default::default(),
            routed_clients: Vec::new(),
            local_only: None,
        };
        let nodes = [("192.168.1.2", "b"), ("192.168.9.3", "c")];
        let nodes = nodes.map(|(address, name)| (ip(address), name.to_owned())).into();
        let mut fixture = Fixture { base, ruleset: Ruleset::default(), index: Index::default(), nodes };
        fixture.index.set_namespace("n", Exists::Yes);
        let endpoints = ["10.244.1.2 a", "10.244.2.2 b", "10.244.3.2 c -"];
        fixture.add("web", json!({"clusterIP": "10.96.1.1"}), 30080, &endpoints);
        // `none` has no ready endpoint.
        fixture.add("none", json!({"clusterIP": "10.96.1.2"}), 30081, &["10.244.1.3 a -"]);
        let local = json!({"clusterIP": "10.96.1.3", "externalTrafficPolicy": "Local"});
        fixture.add("local", local, 30082, &["10.244.2.2 b"]);
        let restricted = json!({"clusterIP": "10.96.1.4", "loadBalancerSourceRanges": ["10.0.0.0/8"]});
        fixture.add("guarded", restricted, 30083, &["10.244.3.2 c"]);
        // `own` is headless.
        fixture.add("own", json!({"clusterIP": "None"}), 0, &["10.244.2.2 b", "10.244.2.3 b -"]);
        fixture.add("other", json!({"type": "ExternalName", "externalName": "example.com"}), 0, &[]);
        fixture
    }

    /// Adds a Service, by default with port 80. Endpoints are `IP NODE`, with a trailing dash if not ready.
    fn add(&mut self, name: &str, mut spec: Value, node_port: u16, endpoints: &[&str]) {
        let (key, labels) = (Key::new("n", name), json!({"kubernetes.io/service-name": name}));
        if spec["ports"].is_null() {
            spec["ports"] = json!([{"port": 80, "nodePort": node_port}]);
        }
        // The load balancer IP ends in the length of the name: 192.0.2.5 for `local`, 192.0.2.7 for `guarded`.
        let ingress = json!({"loadBalancer": {"ingress": [{"ip": format!("192.0.2.{}", name.len())}]}});
        let service = json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec, "status": ingress});
        let endpoints = endpoints.iter().map(|endpoint| {
            let words: Vec<&str> = endpoint.split(' ').collect();
            json!({"addresses": [words[0]], "nodeName": words[1], "conditions": {"ready": words.len() == 2}})
        });
        let slice = json!({"metadata": {"name": name, "namespace": "n", "labels": labels}, "addressType": "IPv4",
            "endpoints": endpoints.collect::<Vec<_>>(), "ports": [{"port": 8080}]});
        self.index.set_service(&key, Some(Arc::new(serde_json::from_value(service).unwrap())));
        self.index.set_slice(None, Some(&Arc::new(serde_json::from_value(slice).unwrap())));
        let BaseChains { cluster_cidr, cluster_dns, .. } = self.base;
        let config = ProxyConfig {
            node_name: "a".to_owned(),
            cluster_cidr,
            service_cidr: cidr("10.96.0.0/16"),
            cluster_dns: Some(cluster_dns),
            avoided: Default::default(),
            is_node_ip_excluded: false,
        };
        let rules = compile::service(&config, None, self.index.service(&key).unwrap(), &self.index.slices(&key));
        self.ruleset.apply([(Owner::Service(key), Some(rules))]);
    }

    fn network(&self) -> NodeNetwork<'_> {
        let peer = |(address, pod_cidr)| Peer { ip: ip(address), pod_cidr: cidr(pod_cidr) };
        let peers = [("192.168.1.2", "10.244.2.0/24"), ("192.168.9.3", "10.244.3.0/24")].map(peer);
        let node_ip = ip("192.168.1.1");
        let host_ips = ["192.168.1.1", "10.244.1.1", "10.96.0.10"].map(ip).into();
        let routes = routes::plan(&peers, node_ip, &[cidr("192.168.1.0/24")]);
        NodeNetwork {
            base: &self.base,
            host_ips,
            node_ip,
            pod_cidr: cidr("10.244.1.0/24"),
            routes,
            encrypted_node_ips: NodeIps::default(),
        }
    }

    /// Traces with a policy `n/one-client` that allows only 10.244.1.9 to reach 10.244.1.2.
    fn trace(&self, from: Option<&str>, to: &str, port: u16) -> TraceResult {
        let evaluate = |direction: Direction, packet: &Packet| {
            if direction == Direction::Egress || packet.to.ip() != ip("10.244.1.2") {
                return PolicyVerdict::default();
            }
            let policy_key = Key::new("n", "one-client");
            let allowed_by = (packet.from == ip("10.244.1.9")).then(|| policy_key.clone());
            PolicyVerdict { selecting: BTreeSet::from([policy_key]), allowed_by }
        };
        let find_listeners = |packet: &Packet| match (packet.to.ip(), packet.to.port()) {
            (to, _) if to == ip("10.244.1.200") => Listeners::NoPod,
            (_, 8080) => Listeners::At([ip("0.0.0.0")].into()),
            (_, 9090) => Listeners::At([ip("127.0.0.1")].into()),
            _ => Listeners::At(BTreeSet::new()),
        };
        let find_route =
            |_: &Packet| Ok(KernelRoute { interface: self.base.names.bridge.clone(), gateway: None, table: 254 });
        let (node_network, ruleset, index) = (self.network(), &self.ruleset, &self.index);
        let tracer = Tracer {
            network: node_network,
            ruleset,
            index,
            nodes: &self.nodes,
            firewalls: &[],
            lookups: Lookups { evaluate_policy: &evaluate, find_listeners: &find_listeners, find_route: &find_route },
        };
        let to = to.parse().map_or_else(|_| Target::Service(Key::new("n", to)), Target::Address);
        tracer.trace(&TraceRequest { from: from.map(|from| ip(from).into()), to, port, protocol: Protocol::Tcp })
    }
}

#[test]
fn port_at_node_address_wins_over_local_node_port() {
    let mut fixture = Fixture::new();
    let spec = json!({"clusterIP": "10.96.1.5", "externalIPs": ["192.168.1.1"], "ports": [{"port": 30082}]});
    fixture.add("holder", spec, 0, &["10.244.1.2 a"]);
    let packet = Packet { from: ip("192.0.2.99"), to: "192.168.1.1:30082".parse().unwrap(), protocol: Protocol::Tcp };
    let matched = fixture.network().match_service(&fixture.ruleset, &packet);
    assert!(matches!(matched, ServiceMatch::Matched(_, Owner::Service(key), _) if key.name == "holder"));
}

#[test]
fn service_matching_mirrors_the_table() {
    let fixture = Fixture::new();
    let (pod, external, host) = ("10.244.1.9", "192.0.2.99", "192.168.1.1");
    let both = "n/web 10.244.1.2:8080 10.244.2.2:8080";
    for (from, to, expected) in [
        (pod, "10.96.1.1:80", both),
        (external, "10.96.1.1:80", both),
        (pod, "10.96.1.1:81", "no service"),
        (pod, "10.96.9.9:80", "no service"),
        (pod, "10.96.0.10:53", "unmatched"),
        (pod, "10.244.2.2:80", "unmatched"),
        (pod, "192.168.1.1:30080", both),
        (host, "127.0.0.1:30080", both),
        // Another node's NodePort is handled by that node.
        (pod, "192.168.1.2:30080", "unmatched"),
        (external, "192.168.1.1:22", "unmatched"),
        (pod, "10.96.1.2:80", "n/none refused"),
        (pod, "192.168.1.1:30082", "n/local 10.244.2.2:8080"),
        (host, "192.168.1.1:30082", "n/local 10.244.2.2:8080"),
        (external, "192.168.1.1:30082", "n/local dropped"),
        (external, "192.0.2.5:80", "n/local dropped"),
        (pod, "192.0.2.5:80", "n/local 10.244.2.2:8080"),
    ] {
        let packet = Packet { from: ip(from), to: to.parse().unwrap(), protocol: Protocol::Tcp };
        let outcome = match fixture.network().match_service(&fixture.ruleset, &packet) {
            ServiceMatch::Unmatched => "unmatched".to_owned(),
            ServiceMatch::NoService => "no service".to_owned(),
            ServiceMatch::Matched(_, Owner::Service(key), FrontendAction::Reject) => format!("{key} refused"),
            ServiceMatch::Matched(_, Owner::Service(key), FrontendAction::Drop) => format!("{key} dropped"),
            ServiceMatch::Matched(_, Owner::Service(key), action) => {
                action.endpoints().iter().fold(key.to_string(), |all, endpoint| format!("{all} {endpoint}"))
            }
            outcome => format!("{outcome:?}"),
        };
        assert_eq!(outcome, expected, "{from} to {to}");
    }
}

#[test]
fn source_is_masqueraded_where_replies_need_it() {
    let (fixture, direct, tunnel) = (Fixture::new(), RouteKind::Direct, RouteKind::Vxlan);
    let (b, c) = (ip("192.168.1.2"), ip("192.168.9.3"));
    let (pod, external, host) = ("10.244.1.9", "192.0.2.99", "10.244.1.1");
    for (from, to, is_dnat, route_target, source) in [
        (pod, "10.244.1.2", true, RouteTarget::Pod, pod),
        (pod, pod, true, RouteTarget::Pod, "10.244.1.1"),
        (pod, "10.244.2.2", true, RouteTarget::Node(b, direct), pod),
        (pod, "10.244.3.2", false, RouteTarget::Node(c, tunnel), pod),
        (pod, "10.244.4.2", false, RouteTarget::NoRoute, pod),
        (pod, "192.0.2.1", false, RouteTarget::HostRoutes, "192.168.1.1"),
        (pod, "192.168.1.1", false, RouteTarget::Host, pod),
        (external, "10.244.1.2", true, RouteTarget::Pod, external),
        (external, "10.244.2.2", true, RouteTarget::Node(b, direct), "192.168.1.1"),
        (external, "10.244.3.2", true, RouteTarget::Node(c, tunnel), "10.244.1.0"),
        (host, "192.168.9.3", true, RouteTarget::HostRoutes, "192.168.1.1"),
    ] {
        let node_network = fixture.network();
        let packet = Packet { from: ip(from), to: SocketAddr::new(ip(to), 80), protocol: Protocol::Tcp };
        assert_eq!(
            (node_network.route_target(ip(to)), node_network.source(&packet, is_dnat)),
            (route_target, ip(source)),
            "{from} to {to}"
        );
    }
    for (to, expected_source) in [
        ("10.96.1.1", "10.244.1.1"),
        ("10.244.1.2", "10.244.1.1"),
        ("10.244.2.2", "10.244.1.1"),
        ("10.244.3.2", "10.244.1.1"),
        ("192.0.2.1", "192.168.1.1"),
        ("192.168.1.1", "192.168.1.1"),
    ] {
        assert_eq!(fixture.network().host_source(ip(to)), ip(expected_source), "{to}");
    }
}

#[test]
fn trace_lists_each_step() {
    let result = Fixture::new().trace(Some("10.244.1.9"), "web", 80);
    assert_eq!(
        result.lines,
        [
            "10.244.1.9 connects to 10.96.1.1:80/tcp, which is service n/web",
            "skipped endpoint 10.244.3.2:8080 because it is not ready",
            "one of 2 endpoints is chosen at random",
            "10.244.1.9 to 10.244.1.2:8080/tcp: network policy n/one-client allows it in; a process is listening",
            "10.244.1.9 to 10.244.2.2:8080/tcp: goes to node b at 192.168.1.2",
        ]
    );
    let to = "10.244.2.2:8080".parse().unwrap();
    assert_eq!(
        (result.failure, result.next_nodes),
        (None, vec![NextHop { node: "b".to_owned(), from: ip("10.244.1.9"), to }])
    );
    let external = Fixture::new().trace(Some("192.0.2.99"), "192.168.1.1", 30083);
    let last = "192.0.2.99 to 10.244.3.2:8080/tcp: goes through the VXLAN tunnel to node c at 192.168.9.3; is masqueraded as \
                10.244.1.0";
    assert_eq!(external.lines.last().map(String::as_str), Some(last));
    assert_eq!(external.next_nodes[0].from, ip("10.244.1.0"));
}

#[test]
fn failure_is_reported_in_one_line() {
    let fixture = Fixture::new();
    let pod = Some("10.244.1.9");
    for (from, to, port, expected_error) in [
        (pod, "nothing", 80, Some("there is no service n/nothing")),
        (pod, "none", 80, Some("service n/none has no ready endpoint")),
        (pod, "web", 81, Some("service n/web has no port 81/tcp: it has 80/tcp")),
        (pod, "10.96.1.1", 81, Some("service n/web has no port 81/tcp: it has 80/tcp")),
        (pod, "10.96.9.9", 80, Some("no service has the address 10.96.9.9")),
        (pod, "other", 80, Some("service n/other is an ExternalName for example.com, which nodes do not proxy")),
        (
            Some("192.0.2.99"),
            "192.168.1.1",
            30082,
            Some("service n/local has no endpoint on this node, and its traffic policy is Local"),
        ),
        (Some("192.0.2.99"), "192.0.2.7", 80, Some("service n/guarded allows only clients from 10.0.0.0/8")),
        (
            Some("10.244.1.8"),
            "10.244.1.2",
            8080,
            Some("10.244.1.2:8080/tcp is unreachable: no rule of network policy n/one-client allows it in"),
        ),
        (pod, "10.244.1.3", 80, Some("10.244.1.3:80/tcp is unreachable: no process is listening")),
        (pod, "10.244.1.3", 9090, Some("10.244.1.3:9090/tcp is unreachable: the port is bound only to 127.0.0.1")),
        (pod, "10.244.1.200", 80, Some("10.244.1.200:80/tcp is unreachable: no pod has the address 10.244.1.200")),
        (pod, "10.244.4.2", 80, Some("10.244.4.2:80/tcp is unreachable: no node has pods at 10.244.4.2")),
        // A headless Service resolves to its pods, with no port mapping.
        (pod, "own", 8080, None),
        // Policies never block traffic between a node and its pods.
        (None, "10.244.1.2", 8080, None),
        (pod, "192.168.1.1", 8080, None),
        (pod, "192.0.2.1", 443, None),
    ] {
        assert_eq!(fixture.trace(from, to, port).failure.as_deref(), expected_error, "{from:?} to {to}:{port}");
    }
}

#[test]
fn request_round_trips_and_selects_family() {
    for (from, to) in
        [(None, Target::Address(ip("fd00::1"))), (Some("10.244.1.2,fd00::2"), Target::Service(Key::new("shop", "web")))]
    {
        let from = from.map(|from| from.parse().unwrap());
        let request = TraceRequest { from, to, port: 53, protocol: Protocol::Udp };
        let query = request.query();
        let part = |name: &str| query.split('&').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
        assert_eq!(TraceRequest::read(part), Some(request.clone()), "{query}");
    }
    assert_eq!(TraceRequest::read(|name| Some(name).filter(|name| *name == "to").map(|_| "n/web")), None);
    let (fixture, both) = (Fixture::new(), [Family::V4, Family::V6]);
    let family = |from: &str, to: Target| {
        let request = TraceRequest { from: from.parse().ok(), to, port: 80, protocol: Protocol::Tcp };
        request.family(&fixture.index, both.into_iter())
    };
    let web = || Target::Service(Key::new("n", "web"));
    assert_eq!(family("10.244.1.2,fd00::2", web()), Some(Family::V4));
    assert_eq!(family("10.244.1.2,fd00::2", Target::Address(ip("fd00::3"))), Some(ip("fd00::3").family()));
    assert_eq!(family("10.244.1.2", Target::Address(ip("fd00::3"))), None);
}

#[test]
fn names_avoided_nodes_and_fails_only_if_the_connection_needs_one() {
    let mut fixture = Fixture::new();
    fixture.add("db", json!({"clusterIP": "None"}), 0, &["10.244.1.5 a", "10.244.2.5 b"]);
    fixture.index.avoided = ["b".to_owned()].into_iter().collect();
    let result = fixture.trace(None, "db", 8080);
    assert_eq!(result.lines[0], "this node avoids node b, which does not respond to its probes");
    assert_eq!(result.lines[1], "skipped endpoint 10.244.2.5 because its node does not respond to probes");
    assert!(result.failure.is_none() && result.next_nodes.is_empty(), "{result:?}");
    let failure = fixture.trace(None, "own", 8080).failure;
    assert_eq!(failure.unwrap(), "10.244.2.2:8080/tcp is unreachable: node b does not respond to probes");
}

#[test]
fn trace_from_the_node_says_that_its_ingress_is_denied() {
    let result = Fixture::new().trace(None, "10.244.1.2", 8080);
    assert_eq!(result.failure, None);
    assert!(result.lines[0].contains("not its ingress: no rule of network policy n/one-client"), "{result:?}");
}
