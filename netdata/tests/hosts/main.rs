//! Tests with real traffic and rules. Nodes, pods and an external host each have a network namespace.

mod antispoof;
mod bandwidth;
mod cleanup;
mod clusters;
mod conntrack;
mod disabled;
mod dns;
mod dual_stack;
mod failure_detector;
mod host_routing;
mod ingress_peer;
mod links;
mod netlink;
mod node_port_addresses;
mod other_programs;
mod policies;
mod pool;
mod probes;
mod routed_clients;
mod ruleset_flush;
mod rulesets;
mod support;
mod trace;
mod vxlan;
mod wireguard;

use std::{
    io::{ErrorKind, Read},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
};

use netdata::{
    Cidr, Config, Dual, Family, Netdata,
    names::Names,
    podnet::reservations::{HeldClaim, PriorState},
    proxy::node_port_addresses::NodePortSelector,
};
use serde_json::json;
use support::{
    DROP_TIMEOUT, Host, Netns, Output, TEST_TIMEOUT, add_veth,
    api::{self, Api, NAMESPACES, NODES, PODS, SERVICES, SLICES, service, slice},
    eventually, frames,
};

const DNS: &str = "10.96.0.10";

/// A node: a host on which netdata runs.
struct Node {
    host: Arc<Host>,
    names: Names,
    name: String,
    /// The node IPs, comma-separated if dual-stack.
    ip: String,
    ranges: Ranges,
    dir: PathBuf,
    /// The directory in which the nodes of one host claim their address ranges, so that overlaps are detected.
    claims: PathBuf,
    force_vxlan: bool,
    node_port_addresses: Vec<NodePortSelector>,
    routed_clients: Vec<Cidr>,
    cni: Option<netdata::podnet::cni::Dirs>,
    /// `None` while the agent is stopped.
    netdata: Option<Arc<Netdata>>,
}

/// The cluster CIDRs and service CIDRs.
#[derive(Clone, Copy)]
struct Ranges<T = String> {
    pods: T,
    services: T,
}

const RANGES: Ranges<&str> = Ranges { pods: "10.244.0.0/16", services: "10.96.0.0/16" };
const RANGES_V6: Ranges<&str> = Ranges { pods: "fd00:10:244::/56", services: "fd00:10:96::/112" };

impl Ranges<&str> {
    fn into_owned(self) -> Ranges {
        Ranges { pods: self.pods.to_owned(), services: self.services.to_owned() }
    }
}

impl Node {
    fn new(name: &str, ip: &str) -> Node {
        let host = Arc::new(Host::new(name));
        let dir = std::env::temp_dir().join(&host.netns.name);
        let (names, claims) = (Names::new("0000000a"), dir.join("claims"));
        Node {
            host,
            names,
            name: name.to_owned(),
            ip: ip.to_owned(),
            ranges: RANGES.into_owned(),
            dir,
            claims,
            force_vxlan: false,
            node_port_addresses: Vec::new(),
            routed_clients: Vec::new(),
            cni: None,
            netdata: None,
        }
    }

    /// A node of another cluster on the same host.
    fn on_same_host(other: &Node, id: &str, ranges: Ranges<&str>) -> Node {
        Node {
            host: Arc::clone(&other.host),
            names: Names::new(id),
            name: other.name.clone(),
            ip: other.ip.clone(),
            ranges: ranges.into_owned(),
            dir: other.dir.join(id),
            claims: other.claims.clone(),
            force_vxlan: false,
            node_port_addresses: Vec::new(),
            routed_clients: Vec::new(),
            cni: None,
            netdata: None,
        }
    }

    fn config(&self) -> Config {
        let service_cidr: Dual<Cidr> = self.ranges.services.parse().unwrap();
        Config {
            names: self.names.clone(),
            node_name: self.name.clone(),
            node_ips: self.ip.parse().unwrap(),
            cluster_cidr: self.ranges.pods.parse().unwrap(),
            service_cidr,
            cluster_dns: service_cidr.first().nth(10).unwrap(),
            cluster_domain: "cluster.local".to_owned(),
            resolv_conf: self.dir.join("resolv.conf"),
            dev_host_ips: None,
            local_only: None,
            dns_standby: None,
            data_dir: self.dir.join("data"),
            run_dir: self.dir.join("run"),
            cni: self.cni.clone(),
            wireguard: false,
            wireguard_port: netdata::podnet::wireguard::PORT,
            force_vxlan: self.force_vxlan,
            disable_failure_detector: false,
            node_port_addresses: self.node_port_addresses.clone(),
            allow_pod_spoofing: false,
            routed_clients: self.routed_clients.clone(),
            allowed_sources: vec!["vpn=10.8.0.0/24".parse().unwrap()],
        }
    }

    fn try_start(&mut self, api: &Api) -> Result<(), String> {
        self.try_start_with(api.client())
    }

    fn try_start_with(&mut self, client: client::Client) -> Result<(), String> {
        let (config, claims) = (self.config(), self.claims.clone());
        let started = self.host.block_on(async move {
            let held = HeldClaim::acquire(&claims, &config.claim(), PriorState::New)
                .await
                .map_err(|error| error.to_string())?;
            Ok::<_, String>(Netdata::start(config, Arc::new(held), client).await.unwrap())
        });
        self.netdata = Some(Arc::new(started?));
        Ok(())
    }

    fn start(&mut self, api: &Api) {
        self.try_start(api).unwrap();
    }

    /// Stops the agent, leaving its kernel objects and its claim on the address ranges.
    fn stop_agent(&mut self) {
        self.with_netdata(|netdata| async move { netdata.stop().await });
        self.netdata = None;
    }

    fn pod(&self, name: &str) -> Pod {
        let netns = Netns::new(name);
        let ip = self.attach(&netns, name);
        netns.serve(name, 8080);
        Pod { netns, ip }
    }

    fn attach(&self, netns: &Netns, uid: &str) -> Ipv4Addr {
        self.attach_all(netns, uid).first().to_string().parse().unwrap()
    }

    fn attach_all(&self, netns: &Netns, uid: &str) -> Dual<IpAddr> {
        self.attach_as(netns, json!({"uid": uid}))
    }

    fn attach_as(&self, netns: &Netns, metadata: serde_json::Value) -> Dual<IpAddr> {
        let (path, pod) = (netns.path(), serde_json::from_value(json!({"metadata": metadata})).unwrap());
        self.with_netdata(|netdata| async move { netdata.attach(&path, &pod).await.unwrap() })
    }

    fn with_netdata<T, F>(&self, f: impl FnOnce(Arc<Netdata>) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.host.block_on(f(Arc::clone(self.netdata.as_ref().unwrap())))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

struct Pod {
    netns: Netns,
    ip: Ipv4Addr,
}

impl Pod {
    fn addr(&self, port: u16) -> SocketAddr {
        (self.ip, port).into()
    }
}

fn socket_addr(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

/// Lists a host's tables with their handles, which change when a table is replaced.
fn tables(node: &Node) -> String {
    let Output { success, text } = node.host.netns.exec("nft", "-j list tables");
    assert!(success && text.contains("handle"), "{text}");
    text
}

/// Returns the handles of the node's Service tables, which change when a table is replaced. The proxy replaces them once
/// when the pod network comes up, so this first waits until it has applied a new Service.
fn synced_table_handles(api: &Api, node: &Node) -> Vec<u64> {
    static PROBES: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(100);
    let number = PROBES.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    let (name, cluster_ip) = (format!("probe-{number}"), format!("10.96.9.{number}"));
    api.put(SLICES, slice(&name, &[("10.244.9.9", "node-z")]));
    api.put(SERVICES, service(&name, json!({"clusterIP": cluster_ip})));
    eventually("the proxy has synced", || match node.host.netns.exec("nft", "list ruleset").text {
        rules if rules.contains(&cluster_ip) => Ok(()),
        rules => Err(rules),
    });
    let listed: serde_json::Value = serde_json::from_str(&tables(node)).unwrap();
    let all = listed["nftables"].as_array().unwrap().iter().map(|entry| &entry["table"]);
    // The node's other tables have a further part in their names.
    let own = all.filter(|table| table["name"].as_str().is_some_and(|name| name.split('-').count() == 2));
    let handles: Vec<u64> = own.map(|table| table["handle"].as_u64().unwrap()).collect();
    assert!(!handles.is_empty(), "{listed}");
    handles
}

/// Two nodes and an external host on one switch, whose namespace can also act as a router. The addresses of
/// `a`, `b`, `external` and the switch end in 1, 2, 9 and 254. The hosts are on switch ports `p1`, `p2` and `p9`.
struct Lan {
    api: Api,
    a: Node,
    b: Node,
    external: Netns,
    switch: Netns,
}

impl Lan {
    fn new() -> Lan {
        Lan::of(&[Family::V4])
    }

    /// Creates a cluster with these IP families, primary first.
    fn of(families: &[Family]) -> Lan {
        Lan::with_mtu(families, 1500)
    }

    /// Also sets the MTU of all links.
    fn with_mtu(families: &[Family], mtu: u32) -> Lan {
        let per_family = |v4: &str, v6: &str| {
            let values: Vec<&str> = families.iter().map(|family| if *family == Family::V4 { v4 } else { v6 }).collect();
            values.join(",")
        };
        let switch = Netns::new("switch");
        switch.ip("link add br0 type bridge");
        switch.ip("link set br0 up");
        let node = |name, number: u8| {
            let mut node = Node::new(name, &per_family(&format!("192.168.77.{number}"), &format!("fd77::{number}")));
            node.ranges = Ranges {
                pods: per_family(RANGES.pods, RANGES_V6.pods),
                services: per_family(RANGES.services, RANGES_V6.services),
            };
            node
        };
        let (a, b) = (node("node-a", 1), node("node-b", 2));
        let external = Netns::new("stranger");
        for (netns, number) in [(&a.host.netns, 1), (&b.host.netns, 2), (&external, 9)] {
            let port = format!("p{number}");
            add_veth(&switch, &port, netns, "uplink");
            switch.ip(&format!("link set {port} master br0"));
        }
        let interfaces = [(&switch, "br0", 254), (&a.host.netns, "uplink", 1), (&b.host.netns, "uplink", 2)];
        for (netns, link, number) in interfaces.into_iter().chain([(&external, "uplink", 9)]) {
            netns.ip(&format!("link set {link} mtu {mtu}"));
            for family in families {
                netns.ip(&match family {
                    Family::V4 => format!("addr add 192.168.77.{number}/24 dev {link}"),
                    Family::V6 => format!("addr add fd77::{number}/64 dev {link} nodad"),
                });
            }
        }
        let api = Api::default();
        api.put(NAMESPACES, api::namespace("default"));
        for (node, number) in [(&a, 1), (&b, 2)] {
            let pod_cidrs = per_family(&format!("10.244.{number}.0/24"), &format!("fd00:10:244:{number}::/64"));
            api.put(NODES, api::node(&node.name, &node.ip, &pod_cidrs));
        }
        // The rules must work with bridge netfilter both on and off.
        for (node, bridge_nf) in [(&a, 1), (&b, 0)] {
            node.host.netns.exec("sysctl", &format!("-qw net.bridge.bridge-nf-call-iptables={bridge_nf}"));
            node.host.netns.exec("sysctl", "-qw net.ipv4.conf.all.accept_redirects=0");
        }
        let mut lan = Lan { api, a, b, external, switch };
        lan.a.start(&lan.api);
        lan.b.start(&lan.api);
        lan
    }
}

#[test]
fn pods_and_services_reach_each_other() {
    let lan = Lan::new();
    let (pod_a, pod_b) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"));
    let (ip_a, ip_b) = (pod_a.ip.to_string(), pod_b.ip.to_string());

    // Pod-to-pod traffic keeps its source IP.
    assert_eq!(pod_a.netns.connect_until_all_reply(pod_b.addr(8080), &["pod-b"]), [&*ip_a]);
    assert_eq!(pod_b.netns.connect_until_all_reply(pod_a.addr(8080), &["pod-a"]), [&*ip_b]);
    let neighbour = lan.a.pod("pod-a2");
    assert_eq!(neighbour.netns.connect_until_all_reply(pod_a.addr(8080), &["pod-a"]), [neighbour.ip.to_string()]);

    // A ClusterIP preserves the source, except for hairpin traffic.
    lan.api.put(
        SERVICES,
        service(
            "web",
            json!({"clusterIP": "10.96.1.1", "type": "NodePort", "ports": [
        {"name": "web", "port": 80, "nodePort": 30090}]}),
        ),
    );
    lan.api.put(SLICES, slice("web", &[(&ip_a, "node-a"), (&ip_b, "node-b")]));
    let source_ips = pod_a.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-a", "pod-b"]);
    assert_eq!(source_ips, ["10.244.1.1".to_owned(), ip_a.clone()]);
    let handles = || [&lan.a, &lan.b].map(|node| synced_table_handles(&lan.api, node));
    let before = handles();
    let source_ips = neighbour.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-a", "pod-b"]);
    assert_eq!(source_ips, [neighbour.ip.to_string(), neighbour.ip.to_string()]);

    // From the nodes themselves.
    assert_eq!(
        lan.a.host.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-a", "pod-b"]),
        ["10.244.1.1", "10.244.1.1"]
    );
    assert_eq!(
        lan.a.host.netns.connect_until_all_reply(pod_b.addr(8080), &["pod-b"]),
        ["10.244.1.1"],
        "without a service, too"
    );

    // NodePorts work on every node, from outside, from pods and from the node. External traffic to remote pods is
    // masqueraded.
    let source_ips = lan.external.connect_until_all_reply(socket_addr("192.168.77.1:30090"), &["pod-a", "pod-b"]);
    assert_eq!(source_ips, ["192.168.77.9", "192.168.77.1"]);
    lan.external.connect_until_all_reply(socket_addr("192.168.77.2:30090"), &["pod-a", "pod-b"]);
    assert_eq!(
        neighbour.netns.connect_until_all_reply(socket_addr("192.168.77.1:30090"), &["pod-b"]),
        [neighbour.ip.to_string()]
    );
    neighbour.netns.connect_until_all_reply(socket_addr("192.168.77.2:30090"), &["pod-b"]);
    lan.b.host.netns.connect_until_all_reply(socket_addr("192.168.77.2:30090"), &["pod-a", "pod-b"]);

    // A removed endpoint gets no more traffic.
    lan.api.put(SLICES, slice("web", &[(&ip_b, "node-b")]));
    eventually("only pod-b answers", || {
        let responses: Vec<_> = (0..20).map(|_| neighbour.netns.call(socket_addr("10.96.1.1:80"))).collect();
        let is_expected = responses.iter().all(|response| matches!(response, Ok((name, _)) if name == "pod-b"));
        if is_expected { Ok(()) } else { Err(format!("{responses:?}")) }
    });

    // Without endpoints, or without a Service, connections are refused.
    lan.api.put(SLICES, slice("web", &[]));
    let callers = [&neighbour.netns, &lan.a.host.netns, &lan.external];
    for (caller, to) in callers.into_iter().zip(["10.96.1.1:80", "10.96.1.1:80", "192.168.77.1:30090"]) {
        eventually("a service without endpoints refuses", || match caller.call(socket_addr(to)) {
            Err(ErrorKind::ConnectionRefused) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
    assert_eq!(neighbour.netns.call(socket_addr("10.96.200.200:80")), Err(ErrorKind::ConnectionRefused));

    // Pods cannot reach the node's loopback listeners.
    let bind_loopback = || std::net::TcpListener::bind("127.0.0.1:9191").unwrap();
    let _listener = lan.a.host.netns.spawn_inside(bind_loopback).join().unwrap();
    for to in ["127.0.0.1:9191", "192.168.77.1:9191", "10.244.1.1:9191"] {
        assert_eq!(pod_a.netns.call(socket_addr(to)), Err(ErrorKind::ConnectionRefused), "{to}");
    }

    // Traffic leaving the cluster is masqueraded as the node IP.
    lan.external.serve("stranger", 9090);
    assert_eq!(pod_b.netns.connect_until_all_reply(socket_addr("192.168.77.9:9090"), &["stranger"]), ["192.168.77.2"]);
    assert_eq!(handles(), before, "nft rejected a change and the table was replaced");
}

#[test]
fn local_policy_affinity_and_source_ranges_apply() {
    let lan = Lan::new();
    let (pod_a, pod_b, pod_b2) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"), lan.b.pod("pod-b2"));
    let (ip_a, ip_b, ip_b2) = (pod_a.ip.to_string(), pod_b.ip.to_string(), pod_b2.ip.to_string());

    // externalTrafficPolicy Local preserves the client IP, and nodes without an endpoint drop traffic.
    lan.api.put(
        SERVICES,
        service(
            "local",
            json!({"clusterIP": "10.96.2.1", "type": "LoadBalancer",
        "externalTrafficPolicy": "Local", "externalIPs": ["192.168.77.2"],
        "ports": [{"name": "web", "port": 80, "nodePort": 30091}]}),
        ),
    );
    lan.api.put(SLICES, slice("local", &[(&ip_b, "node-b")]));
    assert_eq!(lan.external.connect_until_all_reply(socket_addr("192.168.77.2:30091"), &["pod-b"]), ["192.168.77.9"]);
    pod_a.netns.connect_until_all_reply(socket_addr("192.168.77.2:30091"), &["pod-b"]);
    let handles = || [&lan.a, &lan.b].map(|node| synced_table_handles(&lan.api, node));
    let before = handles();
    assert_eq!(lan.external.connect_until_all_reply(socket_addr("192.168.77.2:80"), &["pod-b"]), ["192.168.77.9"]);
    eventually("the other node drops", || match lan.external.call(socket_addr("192.168.77.1:30091")) {
        Err(ErrorKind::TimedOut | ErrorKind::WouldBlock) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(pod_a.netns.connect_until_all_reply(socket_addr("192.168.77.1:30091"), &["pod-b"]), [&*ip_a]);

    // Session affinity keeps a client on one endpoint.
    lan.api.put(SERVICES, service("sticky", json!({"clusterIP": "10.96.2.2", "sessionAffinity": "ClientIP"})));
    lan.api.put(SLICES, slice("sticky", &[(&ip_a, "node-a"), (&ip_b, "node-b"), (&ip_b2, "node-b")]));
    let first = eventually("the sticky service answers", || {
        pod_a.netns.call(socket_addr("10.96.2.2:80")).map_err(|e| format!("{e}"))
    });
    for _ in 0..30 {
        assert_eq!(pod_a.netns.call(socket_addr("10.96.2.2:80")).unwrap().0, first.0);
    }
    // When that endpoint is removed, the client sticks to another.
    let remaining: Vec<_> = [("pod-a", &ip_a, "node-a"), ("pod-b", &ip_b, "node-b"), ("pod-b2", &ip_b2, "node-b")]
        .into_iter()
        .filter(|(name, _, _)| *name != first.0)
        .map(|(_, ip, node)| (ip.as_str(), node))
        .collect();
    lan.api.put(SLICES, slice("sticky", &remaining));
    let second = eventually("another takes over", || match pod_a.netns.call(socket_addr("10.96.2.2:80")) {
        Ok((name, _)) if name != first.0 => Ok(name),
        other => Err(format!("{other:?}")),
    });
    for _ in 0..30 {
        assert_eq!(pod_a.netns.call(socket_addr("10.96.2.2:80")).unwrap().0, second);
    }

    // loadBalancerSourceRanges.
    let mut restricted = service(
        "guarded",
        json!({"clusterIP": "10.96.2.3", "type": "LoadBalancer",
        "loadBalancerSourceRanges": ["10.244.0.0/16", "10.244.1.0/24"],
        "ports": [{"name": "web", "port": 80, "nodePort": 30092}]}),
    );
    restricted["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.168.77.1"}]}});
    lan.api.put(SERVICES, restricted);
    lan.api.put(SLICES, slice("guarded", &[(&ip_a, "node-a"), (&ip_b, "node-b")]));
    pod_b.netns.connect_until_all_reply(socket_addr("192.168.77.1:80"), &["pod-b"]);
    for to in ["192.168.77.1:80", "192.168.77.1:30092"] {
        lan.external.expect_dropped(socket_addr(to));
    }
    // Another load balancer needs the node port.
    let annotations = json!({"minik8s.io/disabled-components": "load-balancer"});
    lan.api.put(NAMESPACES, json!({"metadata": {"name": "kube-system", "annotations": annotations}}));
    lan.external.connect_until_all_reply(socket_addr("192.168.77.1:30092"), &["pod-a"]);

    // A UDP client that keeps its socket moves off a removed endpoint.
    lan.api.put(SERVICES, service("dgram", json!({"clusterIP": "10.96.2.4"})));
    lan.api.put(SLICES, slice("dgram", &[(&ip_b, "node-b")]));
    let (expect_server, replied) = udp_client(&pod_a.netns, socket_addr("10.96.2.4:80"));
    expect_server.send("pod-b").unwrap();
    replied.recv_timeout(TEST_TIMEOUT * 2).unwrap();
    lan.api.put(SLICES, slice("dgram", &[(&ip_b2, "node-b")]));
    expect_server.send("pod-b2").unwrap();
    replied.recv_timeout(TEST_TIMEOUT * 2).unwrap();
    assert_eq!(handles(), before, "nft rejected a change and the table was replaced");
}

/// Starts a UDP client with a fixed socket. For each name it receives, it retries until that server replies, then
/// signals.
fn udp_client(netns: &Netns, to: SocketAddr) -> (mpsc::Sender<&'static str>, mpsc::Receiver<()>) {
    let ((expect_server, expected_servers), (reply_tx, replied)) = (mpsc::channel::<&str>(), mpsc::channel());
    netns.spawn_inside(move || {
        let socket = UdpSocket::bind((Family::of(to.ip()).unspecified(), 0)).unwrap();
        socket.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
        for server in expected_servers {
            eventually(&format!("{server} answers by UDP"), || {
                let mut buffer = [0; 64];
                socket.send_to(b"?", to).map_err(|e| e.to_string())?;
                let (length, _) = socket.recv_from(&mut buffer).map_err(|e| e.to_string())?;
                let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
                if text.starts_with(&format!("{server} ")) { Ok(()) } else { Err(text) }
            });
            reply_tx.send(()).unwrap();
        }
    });
    (expect_server, replied)
}

#[test]
fn restart_keeps_traffic_and_removal_cleans_up() {
    let mut lan = Lan::new();
    let (pod_a, pod_b) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"));
    let before = lan.a.host.netns.ip("-br link show up");
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    lan.api.put(SLICES, slice("web", &[(&pod_b.ip.to_string(), "node-b")]));
    pod_a.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-b"]);

    // No connection fails during an agent restart.
    let stop = Arc::new(AtomicBool::new(false));
    let caller = {
        let stop = Arc::clone(&stop);
        pod_a.netns.spawn_inside(move || {
            let mut calls = 0;
            while !stop.load(Ordering::Relaxed) {
                let mut text = String::new();
                let mut stream =
                    TcpStream::connect_timeout(&socket_addr("10.96.1.1:80"), TEST_TIMEOUT).expect("failed to connect");
                stream.read_to_string(&mut text).expect("failed to read the response");
                assert!(text.starts_with("pod-b"));
                calls += 1;
            }
            calls
        })
    };
    lan.a.with_netdata(|netdata| async move { netdata.stop().await });
    lan.a.netdata = None;
    lan.a.start(&lan.api);
    let third = lan.a.pod("pod-c");
    assert_ne!(third.ip, pod_a.ip, "an address in use is not given again");
    assert_eq!(lan.a.attach(&pod_a.netns, "pod-a"), pod_a.ip, "the pod keeps its address");
    third.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-b"]);
    // No connection fails during a table replacement either. Only about one replacement in 200 coincides with a packet
    // in flight, so it is repeated many times.
    let rules = lan.a.host.netns.exec("nft", &format!("list table ip {}", lan.a.names.table)).text;
    let script = lan.a.dir.join("replace.nft");
    std::fs::write(&script, format!("add table ip {0}\ndelete table ip {0}\n{rules}", lan.a.names.table)).unwrap();
    for _ in 0..500 {
        let Output { success, text } = lan.a.host.netns.exec("nft", &format!("-f {}", script.display()));
        assert!(success, "{text}");
    }
    stop.store(true, Ordering::Relaxed);
    assert!(caller.join().unwrap() > 0);

    // Rules are restored after a flush, and routes after a link flap.
    lan.a.host.netns.exec("nft", "flush ruleset");
    lan.api.put(SERVICES, service("other", json!({"clusterIP": "10.96.1.2"})));
    third.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-b"]);
    lan.a.host.netns.ip("link set uplink down");
    lan.a.host.netns.ip("link set uplink up");
    third.netns.connect_until_all_reply(pod_b.addr(8080), &["pod-b"]);

    // Detach is idempotent and works after the namespace is gone.
    drop(third.netns);
    lan.a.with_netdata(|netdata| async move {
        for _ in 0..2 {
            netdata.detach("pod-c").await.unwrap();
        }
        netdata.detach("pod-a").await.unwrap();
    });
    // Deleting a Node removes its route.
    assert!(lan.b.host.netns.ip("route").contains("10.244.1.0/24"));
    lan.api.delete(NODES, api::node("node-a", "192.168.77.1", "10.244.1.0/24"));
    eventually("the route is removed", || {
        let routes = lan.b.host.netns.ip("route");
        if routes.contains("10.244.1.0/24") { Err(routes) } else { Ok(()) }
    });

    lan.a.with_netdata(|netdata| async move { netdata.remove_all().await.unwrap() });
    let netns = &lan.a.host.netns;
    assert_eq!(netns.exec("nft", "list ruleset"), Output { success: true, text: String::new() });
    // Only `lo` and `uplink` remain.
    assert_eq!(netns.ip("-br link show up").lines().count(), 2, "before: {before}");
    assert_eq!(netns.ip("route"), "192.168.77.0/24 dev uplink proto kernel scope link src 192.168.77.1 \n");
    assert!(!netns.ip("addr").contains(DNS));
    for (setting, original) in [("ip_forward", 0), ("conf/all/accept_redirects", 0), ("conf/all/send_redirects", 1)] {
        assert_eq!(
            netns.exec("cat", &format!("/proc/sys/net/ipv4/{setting}")).text,
            format!("{original}\n"),
            "{setting}"
        );
    }
    assert!(!lan.a.dir.join("run/network").exists() && !lan.a.dir.join("data/network").exists());
}

#[test]
fn nodes_behind_a_router_are_reached_by_vxlan() {
    let mut lan = Lan::new();
    let router = &lan.switch;
    router.exec("sysctl", "-qw net.ipv4.ip_forward=1");
    let mut remote_node = Node::new("node-c", "192.168.78.3");
    add_veth(router, "far", &remote_node.host.netns, "uplink");
    router.ip("addr add 192.168.78.254/24 dev far");
    remote_node.host.netns.ip("addr add 192.168.78.3/24 dev uplink");
    remote_node.host.netns.ip("route add default via 192.168.78.254");
    for netns in [&lan.a.host.netns, &lan.b.host.netns] {
        netns.ip("route add default via 192.168.77.254");
    }
    lan.api.put(NODES, api::node("node-c", "192.168.78.3", "10.244.3.0/24"));
    remote_node.start(&lan.api);
    let (near_pod, far_pod) = (lan.a.pod("pod-a"), remote_node.pod("pod-c"));
    assert_eq!(near_pod.netns.connect_until_all_reply(far_pod.addr(8080), &["pod-c"]), [near_pod.ip.to_string()]);
    assert_eq!(far_pod.netns.connect_until_all_reply(near_pod.addr(8080), &["pod-a"]), [far_pod.ip.to_string()]);
    lan.api.put(
        SERVICES,
        service(
            "web",
            json!({"clusterIP": "10.96.1.1", "type": "NodePort", "ports": [
        {"name": "web", "port": 80, "nodePort": 30090}]}),
        ),
    );
    lan.api.put(SLICES, slice("web", &[(&far_pod.ip.to_string(), "node-c")]));
    assert_eq!(
        near_pod.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-c"]),
        [near_pod.ip.to_string()]
    );
    lan.a.host.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-c"]);
    lan.a.host.netns.connect_until_all_reply(far_pod.addr(8080), &["pod-c"]);
    lan.external.connect_until_all_reply(socket_addr("192.168.77.1:30090"), &["pod-c"]);

    // A restarted agent keeps the VXLAN device.
    let vxlan = lan.a.names.vxlan.clone();
    let output = lan.a.host.netns.ip(&format!("-o link show {vxlan}"));
    lan.a.with_netdata(|netdata| async move { netdata.stop().await });
    lan.a.netdata = None;
    lan.a.start(&lan.api);
    near_pod.netns.connect_until_all_reply(far_pod.addr(8080), &["pod-c"]);
    let link_index = |output: &str| output.split(':').next().map(str::to_owned);
    assert_eq!(link_index(&lan.a.host.netns.ip(&format!("-o link show {vxlan}"))), link_index(&output));

    near_pod.netns.download(&far_pod.netns, far_pod.addr(7070));

    // After a podCIDR change, the node and its new pods use the new addresses.
    lan.api.put(NODES, api::node("node-c", "192.168.78.3", "10.244.7.0/24"));
    eventually("the device has only the new address", || {
        let output = remote_node.host.netns.ip("-4 -o addr show");
        if output.contains("10.244.7.1/32") && !output.contains("10.244.3.") { Ok(()) } else { Err(output) }
    });
    let moved = remote_node.pod("pod-d");
    assert!(moved.ip.to_string().starts_with("10.244.7."), "{}", moved.ip);
    assert_eq!(near_pod.netns.connect_until_all_reply(moved.addr(8080), &["pod-d"]), [near_pod.ip.to_string()]);
    assert_eq!(moved.netns.connect_until_all_reply(near_pod.addr(8080), &["pod-a"]), [moved.ip.to_string()]);
    assert_eq!(remote_node.host.netns.connect_until_all_reply(near_pod.addr(8080), &["pod-a"]), ["10.244.7.1"]);
    lan.api.put(NODES, api::node("node-c", "192.168.78.3", "10.244.3.0/24"));
    eventually("the former address is back", || {
        let output = remote_node.host.netns.ip("-4 -o addr show");
        if output.contains("10.244.3.1/32") && !output.contains("10.244.7.") { Ok(()) } else { Err(output) }
    });

    remote_node.with_netdata(|netdata| async move { netdata.remove_all().await.unwrap() });
    let remaining = remote_node.host.netns.ip("-br link");
    assert!(!remaining.contains("mk8"), "{remaining}");
    lan.api.delete(NODES, api::node("node-c", "192.168.78.3", "10.244.3.0/24"));
    eventually("the tunnel is removed", || {
        let remaining =
            lan.a.host.netns.ip(&format!("neigh show dev {vxlan}")) + &lan.a.host.netns.ip("route show proto 109");
        if remaining.contains("10.244.3.0") || remaining.contains("192.168.78.3") { Err(remaining) } else { Ok(()) }
    });
    lan.a.netdata = None;
}

#[test]
fn host_ports_and_health_check_ports_work() {
    let lan = Lan::new();
    let (pod_a, pod_b) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"));
    let object = |ports: serde_json::Value, phase: &str| {
        json!({"metadata": {"name": "p", "namespace": "default"}, "spec": {"nodeName": "node-a",
            "containers": [{"name": "c", "ports": ports}]}, "status": {"phase": phase, "podIP": pod_a.ip.to_string()}})
    };
    let ports = json!([{"containerPort": 8080, "hostPort": 80}, {"containerPort": 8080, "hostPort": 81,
        "hostIP": "192.168.77.1"}, {"containerPort": 8080, "hostPort": 82, "hostIP": "192.168.77.250"}]);
    lan.api.put(PODS, object(ports.clone(), "Running"));
    // Host ports preserve external client IPs, and work from nodes, remote pods and the pod itself.
    assert_eq!(lan.external.connect_until_all_reply(socket_addr("192.168.77.1:80"), &["pod-a"]), ["192.168.77.9"]);
    assert_eq!(lan.external.connect_until_all_reply(socket_addr("192.168.77.1:81"), &["pod-a"]), ["192.168.77.9"]);
    for netns in [&lan.a.host.netns, &lan.b.host.netns, &pod_b.netns, &pod_a.netns] {
        netns.connect_until_all_reply(socket_addr("192.168.77.1:80"), &["pod-a"]);
    }
    // They do not apply to other hostIPs, other nodes or terminated pods.
    assert!(lan.external.call(socket_addr("192.168.77.1:82")).is_err());
    assert!(lan.external.call(socket_addr("192.168.77.2:80")).is_err());
    lan.api.put(PODS, object(ports, "Succeeded"));
    eventually("the port is closed", || match lan.external.call(socket_addr("192.168.77.1:80")) {
        Err(_) => Ok(()),
        Ok(response) => Err(format!("{response:?}")),
    });

    // The health check node port reports local endpoints.
    lan.api.put(
        SERVICES,
        service(
            "web",
            json!({"clusterIP": "10.96.1.1", "type": "LoadBalancer", "externalTrafficPolicy": "Local",
                "healthCheckNodePort": 30077}),
        ),
    );
    lan.api.put(SLICES, slice("web", &[(&pod_a.ip.to_string(), "node-a")]));
    for (node, status, endpoints) in [("192.168.77.1", "200", 1), ("192.168.77.2", "503", 0)] {
        let expected = format!("\"localEndpoints\":{endpoints}");
        eventually(&format!("{node} reports {endpoints} local endpoints"), || {
            let text = lan.external.exec("curl", &format!("-s -m 2 -i http://{node}:30077/healthz")).text;
            let is_expected = text.starts_with(&format!("HTTP/1.1 {status} ")) && text.contains(&expected);
            if is_expected { Ok(()) } else { Err(text) }
        });
    }
    lan.api.delete(SERVICES, service("web", json!({})));
    eventually("the health check's port is closed", || match lan.external.call(socket_addr("192.168.77.1:30077")) {
        Err(ErrorKind::ConnectionRefused) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}
