//! Tests the WireGuard rules, which work without the kernel module.

use ::api::well_known::ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION;
use netdata::podnet::{
    links::Links,
    wireguard::{
        self, LinkConfig,
        node_ips::NodeIps,
        selection::{Scope, Selection},
    },
};

use super::*;

#[test]
fn wireguard_blocks_plaintext_until_disabled() {
    let mut lan = Lan::new();
    let (local_pod, remote_pod, neighbour) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"), lan.a.pod("pod-n"));
    local_pod.netns.connect_until_all_reply(remote_pod.addr(8080), &["pod-b"]);
    remote_pod.netns.connect_until_all_reply(local_pod.addr(8080), &["pod-a"]);
    synced_table_handles(&lan.api, &lan.a);
    // This agent has no `--wireguard`, so its next sync would remove the rules.
    lan.a.stop_agent();
    let set_wireguard = |is_on| {
        let config = Config { wireguard: is_on, ..lan.a.config() };
        lan.a.host.block_on(async move { wireguard::apply_mode(&config, &Links::open().unwrap()).await.unwrap() });
    };

    // The direct routes still exist. Datagrams test each direction separately.
    set_wireguard(true);
    for (from, to) in [(&local_pod, &remote_pod), (&remote_pod, &local_pod)] {
        let address = to.addr(9);
        from.netns
            .spawn_inside(move || std::net::UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"x", address).unwrap())
            .join()
            .unwrap();
    }
    eventually("both are dropped", || {
        let rules = lan.a.host.netns.exec("nft", &format!("list table ip {}", lan.a.names.wireguard_table())).text;
        // Both datagrams have a pod source, so the first rule counts both.
        if rules.contains("saddr @pods counter packets 2 ") { Ok(()) } else { Err(rules) }
    });
    local_pod.netns.connect_until_all_reply(neighbour.addr(8080), &["pod-n"]);

    set_wireguard(false);
    local_pod.netns.connect_until_all_reply(remote_pod.addr(8080), &["pod-b"]);
    assert!(!tables(&lan.a).contains("wireguard") && !lan.a.dir.join("data/network/wireguard.key").exists());
}

/// The router stands for the internet. It drops WireGuard, so the result is the same with and without the module.
#[test]
fn public_node_gets_no_clear_text_in_a_new_cluster() {
    let mut lan = Lan::new();
    let set_encryption = |api: &Api, value: &str| {
        let annotations = json!({ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION: value});
        api.put(NAMESPACES, json!({"metadata": {"name": "kube-system", "annotations": annotations}}));
    };
    let mut public_node = Node::new("node-c", "11.0.0.3");
    lan.switch.exec("sysctl", "-qw net.ipv4.ip_forward=1");
    lan.switch.exec("nft", "add table ip wire ; add chain ip wire in { type filter hook prerouting priority 0 ; }");
    lan.switch.exec("nft", "add rule ip wire in udp dport 51820 drop");
    add_veth(&lan.switch, "far", &public_node.host.netns, "uplink");
    lan.switch.ip("addr add 11.0.0.254/24 dev far");
    public_node.host.netns.ip("addr add 11.0.0.3/24 dev uplink");
    public_node.host.netns.ip("route add default via 11.0.0.254");
    lan.a.host.netns.ip("route add default via 192.168.77.254");
    lan.api.put(NODES, api::node("node-c", "11.0.0.3", "10.244.3.0/24"));
    public_node.start(&lan.api);
    public_node.host.netns.serve("node-c", 9090);
    let (pod_a, pod_b, pod_c) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"), public_node.pod("pod-c"));
    let node_c = socket_addr("11.0.0.3:9090");
    pod_a.netns.connect_until_all_reply(pod_c.addr(8080), &["pod-c"]);

    // As on a full disk, node-a cannot write its key.
    let key_file = lan.a.dir.join("data/network/wireguard.key");
    std::fs::create_dir_all(&key_file).unwrap();
    set_encryption(&lan.api, "true");
    for node in [&lan.a, &public_node] {
        eventually("the VXLAN route is gone", || match node.host.netns.ip("route show proto 109") {
            routes if routes.contains(&node.names.vxlan) => Err(routes),
            _ => Ok(()),
        });
    }
    assert!(tables(&lan.a).contains("wireguard"), "the rules need no file");
    std::fs::remove_dir(&key_file).unwrap();
    // The challenges for the node IPs, and their answers, are the hosts' own packets.
    for challenge in ["udp dport 8472 @th,64,32 0x4d4b383f", "udp sport 8472 udp length 72"] {
        assert!(lan.switch.exec("nft", &format!("add rule ip wire in {challenge} accept")).success);
    }
    let leak = "ip daddr { 10.244.3.0/24, 11.0.0.3 } counter";
    assert!(lan.switch.exec("nft", &format!("add rule ip wire in {leak}")).success);
    lan.switch.exec("nft", "insert rule ip wire in icmp type destination-unreachable accept");
    lan.a.stop_agent();
    // Without the Namespace, both the running and the restarted agent keep encrypting.
    lan.api.delete(NAMESPACES, api::namespace("kube-system"));
    lan.a.start(&lan.api);
    eventually("the restarted agent has synced", || if key_file.exists() { Ok(()) } else { Err(tables(&lan.a)) });
    for to in [pod_c.addr(8080), node_c] {
        assert!(pod_a.netns.call(to).is_err(), "{to}");
    }
    let wire = lan.switch.exec("nft", "list table ip wire").text;
    assert!(wire.contains("counter packets 0 "), "{wire}");
    pod_a.netns.connect_until_all_reply(pod_b.addr(8080), &["pod-b"]);
    lan.a.host.netns.connect_until_all_reply(node_c, &["node-c"]);
    assert_eq!(lan.a.netdata.as_ref().unwrap().health().not_ready_message(), None);

    set_encryption(&lan.api, "false");
    pod_a.netns.connect_until_all_reply(pod_c.addr(8080), &["pod-c"]);
    pod_a.netns.connect_until_all_reply(node_c, &["node-c"]);
    eventually("the key is gone", || if key_file.exists() { Err(tables(&lan.a)) } else { Ok(()) });
    assert!(!tables(&lan.a).contains("wireguard"));
}

/// Waits until a set of the rules is exactly `expected`. The addresses in `nodes` are routed into the tunnel.
fn wait_for_set(node: &Node, family: &str, name: &str, expected: &[&str]) {
    eventually(&format!("the set {name} is {expected:?}"), || {
        let command = format!("-j list set {family} {} {name}", node.names.wireguard_table());
        let listed = node.host.netns.exec("nft", &command).text;
        let set = serde_json::from_str::<serde_json::Value>(&listed).map_err(|_| listed.clone())?;
        let elements = set["nftables"][1]["set"].get("elem").cloned().unwrap_or(json!([]));
        if elements == json!(expected) { Ok(()) } else { Err(listed) }
    });
}

#[test]
fn node_gets_no_traffic_for_the_address_of_another_host() {
    let mut lan = Lan::of(&[Family::V4, Family::V6]);
    let annotations = json!({ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION: "true"});
    let mut public_node = Node::new("node-c", "11.0.0.3,2a00::3");
    public_node.ranges = lan.a.ranges.clone();
    lan.switch.exec("sysctl", "-qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1");
    add_veth(&lan.switch, "far", &public_node.host.netns, "uplink");
    lan.switch.ip("addr add 11.0.0.254/24 dev far");
    lan.switch.ip("addr add 2a00::254/64 dev far nodad");
    public_node.host.netns.ip("addr add 11.0.0.3/24 dev uplink");
    public_node.host.netns.ip("addr add 2a00::3/64 dev uplink nodad");
    for (node, gateways) in [(&public_node, ["11.0.0.254", "2a00::254"]), (&lan.a, ["192.168.77.254", "fd77::254"])] {
        for gateway in gateways {
            node.host.netns.ip(&format!("route add default via {gateway}"));
        }
    }
    lan.api.put(NAMESPACES, json!({"metadata": {"name": "kube-system", "annotations": annotations}}));
    let pod_cidrs = "10.244.3.0/24,fd00:10:244:3::/64";
    lan.api.put(NODES, api::node("node-c", &public_node.ip, pod_cidrs));
    // An older Node that reports the same address does not block it.
    let rival = api::node("node-0", "11.0.0.3", "10.244.4.0/24");
    lan.api.put(NODES, rival.clone());
    public_node.start(&lan.api);
    wait_for_set(&lan.a, "ip", "nodes", &["11.0.0.3"]);
    wait_for_set(&lan.a, "ip", "blocked", &[]);
    wait_for_set(&lan.a, "ip6", "nodes", &["2a00::3"]);
    lan.api.delete(NODES, rival);

    // A restarted agent needs no new answer.
    public_node.stop_agent();
    lan.a.stop_agent();
    lan.a.host.netns.exec("nft", &format!("delete table ip {}", lan.a.names.wireguard_table()));
    lan.a.start(&lan.api);
    wait_for_set(&lan.a, "ip", "nodes", &["11.0.0.3"]);

    // node-c now reports the addresses of other hosts. Its agent goes on answering.
    public_node.start(&lan.api);
    lan.external.serve("database", 5432);
    lan.switch.serve("router", 5432);
    let (database, router) = (socket_addr("192.168.77.9:5432"), socket_addr("11.0.0.254:5432"));
    let client = Netns::new("client");
    lan.a.attach_all(&client, "client");
    client.connect_until_all_reply(router, &["router"]);
    lan.api.put(NODES, api::node("node-c", "11.0.0.254,2a00::3", pod_cidrs));
    wait_for_set(&lan.a, "ip", "blocked", &["11.0.0.254"]);
    wait_for_set(&lan.a, "ip", "nodes", &[]);
    client.expect_dropped(router);

    // An address on node-a's link needs no encryption, so node-c cannot block it.
    lan.api.put(NODES, api::node("node-c", "192.168.77.9,2a00::3", pod_cidrs));
    wait_for_set(&lan.a, "ip", "blocked", &[]);
    client.connect_until_all_reply(database, &["database"]);
    wait_for_set(&lan.a, "ip6", "nodes", &["2a00::3"]);
}

/// A veth pair with the interface's name stands for the tunnel.
#[test]
fn pod_reaches_another_node_ip_through_the_tunnel() {
    let mut lan = Lan::of(&[Family::V4, Family::V6]);
    let (client, web) = (Netns::new("client"), Netns::new("web"));
    let (client_ips, web_ips) = (lan.a.attach_all(&client, "client"), lan.a.attach_all(&web, "web"));
    web.serve_at("web", socket_addr("[::]:8080"));
    lan.b.host.netns.serve_at("node-b", socket_addr("[::]:9090"));
    let ports = json!([{"name": "web", "port": 80, "nodePort": 30090}]);
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1", "type": "NodePort", "ports": ports})));
    lan.api.put(SLICES, slice("web", &[(&web_ips.first().to_string(), "node-a")]));
    let node_port = socket_addr("192.168.77.2:30090");
    assert_eq!(client.connect_until_all_reply(node_port, &["web"]), ["::ffff:192.168.77.2"]);
    // Both proxies then have the rules for their podCIDRs.
    for node in [&lan.a, &lan.b] {
        synced_table_handles(&lan.api, node);
    }

    let name = lan.a.names.wireguard.clone();
    let peer_ips = [lan.b.config().node_ips, lan.a.config().node_ips];
    add_veth(&lan.a.host.netns, &name, &lan.b.host.netns, &name);
    for (node, peer_ips) in [&mut lan.a, &mut lan.b].into_iter().zip(peer_ips) {
        let gateways = node.with_netdata(|netdata| async move { netdata.watch_network().borrow().unwrap().gateways() });
        node.stop_agent();
        node.host.netns.ip(&format!("link set {name} arp off address 02:00:00:00:00:01"));
        node.host.netns.ip("route flush proto 109 dev uplink");
        node.host.netns.ip("-6 route flush proto 109 dev uplink");
        let verified = peer_ips.iter().map(|ip| (ip, String::new())).collect();
        let node_ips = NodeIps { verified, ..NodeIps::default() };
        let (config, selection) = (node.config(), Selection { scope: Scope::AllNodes, nodes: Vec::new(), node_ips });
        node.host.block_on(async move {
            let rules = wireguard::rules::replace(&config.names, config.cluster_cidr, &selection);
            netdata::nft::apply_text(&rules).await.unwrap();
            wireguard::route_into(&config, &Links::open().unwrap(), LinkConfig { gateways, mtu: 1420 }).await.unwrap();
        });
    }
    // Only the tunnel is left.
    lan.switch.ip("link set p2 nomaster");
    for (node_ip, client_ip) in lan.b.config().node_ips.iter().zip(client_ips.iter()) {
        let source = client.connect_until_all_reply((node_ip, 9090), &["node-b"]);
        assert_eq!(source[0].parse::<IpAddr>().unwrap().to_canonical(), client_ip);
    }
    assert_eq!(client.connect_until_all_reply(node_port, &["web"]), ["::ffff:10.244.2.0"]);
}
