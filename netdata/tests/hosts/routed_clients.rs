//! Hosts that are not nodes, and have a route to the cluster's ranges.

use netdata::{
    nft::frontend::Protocol,
    trace::{Target, TraceRequest},
};

use super::*;

#[test]
fn routed_client_needs_to_be_allowed() {
    let mut lan = Lan::of(&[Family::V4, Family::V6]);
    let pod = Netns::new("pod");
    let pod_ips = lan.a.attach_all(&pod, "pod");
    pod.serve_at("pod", socket_addr("[::]:8080"));
    let mut destinations: Vec<SocketAddr> = pod_ips.iter().map(|ip| SocketAddr::new(ip, 8080)).collect();
    // The last two are from an additional ServiceCIDR.
    for (number, ip) in (0..).zip(["10.96.1.1", "fd00:10:96::101", "10.201.0.1", "fd00:201::1"]) {
        let (name, ip): (String, IpAddr) = (format!("web-{number}"), ip.parse().unwrap());
        let ports = json!([{"name": "web", "port": 80, "nodePort": 30090 + number}]);
        lan.api.put(SLICES, slice(&name, &[(&pod_ips.get(Family::of(ip)).unwrap().to_string(), "node-a")]));
        lan.api.put(SERVICES, service(&name, json!({"clusterIP": ip, "type": "NodePort", "ports": ports})));
        destinations.push(SocketAddr::new(ip, 80));
    }
    lan.external.ip("route add default via 192.168.77.1");
    lan.external.ip("route add default via fd77::1");
    let trace_failure = |node: &Node, to: SocketAddr| {
        let from = Some("192.168.77.9,fd77::9".parse().unwrap());
        let request = TraceRequest { from, to: Target::Address(to.ip()), port: to.port(), protocol: Protocol::Tcp };
        node.with_netdata(|netdata| async move { netdata.trace(request).await.unwrap() }).failure
    };
    let dns = socket_addr("10.96.0.10:53");
    let connects_to_dns = |netns: &Netns| {
        netns.spawn_inside(move || TcpStream::connect_timeout(&dns, DROP_TIMEOUT).is_ok()).join().unwrap()
    };

    // Node ports are open, also through a node that masquerades as an address that is not its node IP.
    lan.b.host.netns.ip("addr add fd00:10:245::2/64 dev uplink nodad");
    lan.a.host.netns.ip("route add fd00:10:245::/64 dev uplink");
    for (to, source) in [("192.168.77.2:30092", "::ffff:192.168.77.2"), ("[fd77::2]:30093", "fd00:10:245::2")] {
        assert_eq!(lan.external.connect_until_all_reply(socket_addr(to), &["pod"]), [source]);
    }
    lan.external.connect_until_all_reply(socket_addr("[fd77::1]:30093"), &["pod"]);
    for to in destinations.iter().copied().chain([dns]) {
        lan.external.expect_dropped(to);
        assert!(trace_failure(&lan.a, to).is_some_and(|reason| reason.contains("--routed-clients")), "{to}");
    }
    for (family, source) in [("ip", "192.168.77.9"), ("ip6", "fd77::9")] {
        let set = lan.a.host.netns.exec("nft", &format!("list set {family} {} routed-sources", lan.a.names.table)).text;
        assert!(set.contains(source), "{set}");
    }

    // A host is admitted for as long as it is a node.
    let node = api::node("node-x", "192.168.77.9,fd77::9", "10.244.9.0/24");
    lan.api.put(NODES, node.clone());
    lan.external.connect_until_all_reply(destinations[0], &["pod"]);
    lan.api.delete(NODES, node);
    lan.external.expect_dropped(destinations[0]);

    lan.a.stop_agent();
    lan.a.routed_clients = vec!["192.168.77.8/30".parse().unwrap(), "fd77::9/128".parse().unwrap()];
    lan.a.start(&lan.api);
    for to in destinations {
        lan.external.connect_until_all_reply(to, &["pod"]);
        assert_eq!(trace_failure(&lan.a, to), None, "{to}");
    }
    eventually("cluster DNS accepts the client", || {
        connects_to_dns(&lan.external).then_some(()).ok_or_else(String::new)
    });
}

/// Returns whether a datagram from `source` reaches a socket of `pod` at `port`, if it is sent to `to`.
fn delivers(sender: &Netns, source: &str, to: SocketAddr, pod: &Netns, port: u16) -> bool {
    // A new address is tentative, and a child of another test may hold the previous socket for a moment.
    let bind = |address: SocketAddr| eventually("a socket", || UdpSocket::bind(address).map_err(|e| e.to_string()));
    let receiver = pod.spawn_inside(move || bind(socket_addr(&format!("[::]:{port}")))).join().unwrap();
    receiver.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
    sender.ip(&format!("addr add {source} dev lo"));
    let source_ip: IpAddr = source.parse().unwrap();
    sender.spawn_inside(move || bind((source_ip, 0).into()).send_to(b"x", to).unwrap()).join().unwrap();
    let is_delivered = receiver.recv(&mut [0]).is_ok();
    sender.ip(&format!("addr del {source} dev lo"));
    is_delivered
}

/// Makes the external host route everything through node-a, and need no ARP or NDP for that.
fn route_through_node_a(lan: &Lan, gateways: &[&str]) {
    lan.a.host.netns.exec("sysctl", "-qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.uplink.rp_filter=0");
    let link = lan.a.host.netns.ip("-br link show uplink");
    let mac = link.split_whitespace().nth(2).unwrap();
    for gateway in gateways {
        lan.external.ip(&format!("neigh replace {gateway} lladdr {mac} dev uplink"));
        lan.external.ip(&format!("route add default via {gateway}"));
    }
}

#[test]
fn source_that_cannot_arrive_on_the_uplink_is_dropped() {
    let lan = Lan::of(&[Family::V4, Family::V6]);
    let pod = Netns::new("pod");
    let pod_ips = lan.a.attach_all(&pod, "pod");
    let [v4, v6] = [Family::V4, Family::V6].map(|family| SocketAddr::new(pod_ips.get(family).unwrap(), 8080));
    let ports = json!([{"name": "dgram", "port": 80, "protocol": "UDP", "nodePort": 30090}]);
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1", "type": "NodePort", "ports": ports})));
    lan.api.put(SLICES, slice("web", &[(&v4.ip().to_string(), "node-a")]));
    let mut far_node = api::node("node-c", "192.168.78.3", "10.244.3.0/24");
    far_node["metadata"]["annotations"] = json!({"minik8s.io/addresses": "192.168.78.3/24"});
    lan.api.put(NODES, far_node);
    route_through_node_a(&lan, &["192.168.77.1", "fd77::1"]);
    synced_table_handles(&lan.api, &lan.a);

    let (cluster_ip, node_port) = (socket_addr("10.96.1.1:80"), socket_addr("192.168.77.1:30090"));
    let arrives = |source, to| delivers(&lan.external, source, to, &pod, 8080);
    // A pod of node-b, which shares the link.
    for (source, to) in
        [("10.244.2.7", v4), ("10.244.2.7", cluster_ip), ("10.244.2.7", node_port), ("fd00:10:244:2::7", v6)]
    {
        eventually("the datagram arrives", || arrives(source, to).then_some(()).ok_or(format!("{source} to {to}")));
    }
    for (case, source, to) in [
        ("this node's pod", "10.244.1.77", v4),
        ("this node's pod", "10.244.1.77", cluster_ip),
        ("this node's pod", "10.244.1.77", node_port),
        ("behind VXLAN", "10.244.3.7", v4),
        ("unassigned", "10.244.9.7", v4),
        ("unassigned", "fd00:10:244:9::7", v6),
        ("this node", "fd77::1", v6),
    ] {
        assert!(!arrives(source, to), "{case}: {source} to {to}");
    }
}

/// Disables the Service proxy, and waits until node-a has applied that.
fn disable_kube_proxy(lan: &Lan) {
    let annotations = json!({"minik8s.io/disabled-components": "kube-proxy"});
    lan.api.put(NAMESPACES, json!({"metadata": {"name": "kube-system", "annotations": annotations}}));
    eventually("the Service rules are gone", || match lan.a.host.netns.exec("nft", "list ruleset").text {
        rules if rules.contains("10.96.0.0/16 meta l4proto vmap") || !rules.contains("chain clients") => Err(rules),
        _ => Ok(()),
    });
}

#[test]
fn cluster_ips_of_another_service_proxy_are_guarded() {
    let lan = Lan::new();
    let (web, client) = (lan.a.pod("web"), lan.a.pod("client"));
    lan.api.put(SERVICES, service("added", json!({"clusterIP": "10.201.0.1"})));
    disable_kube_proxy(&lan);
    let chain = "add table ip other ; add chain ip other in { type nat hook prerouting priority dstnat ; }";
    let rule = format!("add rule ip other in tcp dport 80 dnat to {}", web.addr(8080));
    assert!(lan.a.host.netns.exec("nft", &format!("{chain} ; {rule}")).success);
    route_through_node_a(&lan, &["192.168.77.1"]);
    lan.external.connect_until_all_reply(socket_addr("192.168.77.1:80"), &["web"]);
    for cluster_ip in ["10.96.1.1:80", "10.201.0.1:80"].map(socket_addr) {
        client.netns.connect_until_all_reply(cluster_ip, &["web"]);
        lan.external.expect_dropped(cluster_ip);
    }
}

#[test]
fn pods_of_cni_plugins_are_guarded_without_the_service_proxy() {
    use std::{fs, os::unix::fs::PermissionsExt};

    let mut lan = Lan::new();
    lan.a.stop_agent();
    // The plugin only reports the address in a file, and the test connects the pods.
    let dir = lan.a.dir.join("cni");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("10-test.conf"), json!({"name": "test", "cniVersion": "1.0.0", "type": "test"}).to_string())
        .unwrap();
    fs::write(dir.join("test"), format!("#!/bin/sh\ncat >/dev/null\ncat {}/result\n", dir.display())).unwrap();
    fs::set_permissions(dir.join("test"), fs::Permissions::from_mode(0o755)).unwrap();
    lan.a.cni = Some(netdata::podnet::cni::Dirs { conf: dir.clone(), bin: vec![dir.clone()] });
    lan.a.start(&lan.api);
    disable_kube_proxy(&lan);
    route_through_node_a(&lan, &["192.168.77.1"]);

    for (name, ip) in [("inside", "10.244.7.2"), ("outside", "10.88.0.2")] {
        let pod = Netns::new(name);
        add_veth(&lan.a.host.netns, name, &pod, "eth0");
        lan.a.host.netns.ip(&format!("addr add 169.254.1.1/32 dev {name}"));
        lan.a.host.netns.ip(&format!("route add {ip} dev {name}"));
        pod.ip(&format!("addr add {ip}/32 dev eth0"));
        pod.ip("route add default via 169.254.1.1 dev eth0 onlink");
        let result = json!({"cniVersion": "1.0.0", "ips": [{"address": format!("{ip}/32")}]});
        fs::write(dir.join("result"), result.to_string()).unwrap();
        lan.a.attach(&pod, name);
        let [published, private] = [8080, 9090].map(|port| socket_addr(&format!("{ip}:{port}")));
        pod.serve(name, published.port());
        pod.serve(name, private.port());
        lan.external.expect_dropped(published);
        assert!(delivers(&lan.external, "192.168.77.2", SocketAddr::new(private.ip(), 7070), &pod, 7070), "a node");

        // A proxy without conntrack passes on a node port's packets with the pod's address.
        let ports = json!([{"name": "web", "port": 80, "nodePort": 30090}]);
        lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1", "type": "NodePort", "ports": ports})));
        lan.api.put(SLICES, slice("web", &[(ip, "node-a")]));
        lan.external.connect_until_all_reply(published, &[name]);
        lan.external.expect_dropped(private);
    }
}
