//! Conntrack cleanup, session affinity and host firewalls.

use super::*;
use crate::antispoof;

/// The client keeps its socket, and so its conntrack entry from before the port existed.
#[test]
fn udp_flow_recovers_once_host_port_exists() {
    let lan = Lan::new();
    let pod = lan.a.pod("pod-a");
    // Until the host port exists, the host itself receives the datagrams.
    let ((ready, wait), (received_tx, received_rx)) = (mpsc::channel(), mpsc::channel());
    lan.a.host.netns.spawn_inside(move || {
        let socket = UdpSocket::bind("0.0.0.0:8125").unwrap();
        ready.send(()).unwrap();
        socket.recv_from(&mut [0; 64]).unwrap();
        received_tx.send(()).unwrap();
    });
    wait.recv_timeout(TEST_TIMEOUT).unwrap();
    let (expect_server, replied) = udp_client(&lan.external, socket_addr("192.168.77.1:8125"));
    expect_server.send("pod-a").unwrap();
    received_rx.recv_timeout(TEST_TIMEOUT).unwrap();
    let ports = json!([{"containerPort": 8080, "hostPort": 8125, "protocol": "UDP"}]);
    lan.api.put(
        PODS,
        json!({"metadata": {"name": "p", "namespace": "default"}, "spec": {"nodeName": "node-a",
            "containers": [{"name": "c", "ports": ports}]}, "status": {"phase": "Running", "podIP": pod.ip.to_string()}}),
    );
    replied.recv_timeout(TEST_TIMEOUT * 2).unwrap();
}

/// A pod would answer a TCP segment that conntrack marks as invalid with a reset, which ends the connection.
#[test]
fn invalid_packets_do_not_reach_pods() {
    let lan = Lan::new();
    let (sender, receiver) = (lan.a.pod("sender"), lan.a.pod("receiver"));
    let (sender_mac, bridge) =
        (antispoof::mac(&sender.netns, "eth0"), antispoof::mac(&lan.a.host.netns, &lan.a.names.bridge));
    for args in [
        "add table ip seen",
        "add chain ip seen heard { type filter hook prerouting priority -400 ; }",
        &format!("add rule ip seen heard ip saddr {} meta l4proto tcp counter", sender.ip),
        &format!("add rule ip seen heard ip saddr {} meta l4proto udp counter", sender.ip),
    ] {
        let Output { success, text } = receiver.netns.exec("nft", args);
        assert!(success, "{text}");
    }
    let test_frames = [
        frames::invalid_segment(bridge, sender_mac, sender.ip, receiver.ip),
        frames::datagram(bridge, sender_mac, sender.ip, receiver.ip, 8080, "the last"),
    ];
    sender.netns.spawn_inside(move || frames::send(&test_frames)).join().unwrap();
    let seen = eventually("the final datagram arrives", || {
        let text = receiver.netns.exec("nft", "list chain ip seen heard").text;
        if text.contains("udp counter packets 1 ") { Ok(text) } else { Err(text) }
    });
    assert!(seen.contains("tcp counter packets 0 "), "{seen}");
}

/// Docker sets the policy of the FORWARD chain to drop, and host firewalls do the same for INPUT.
#[test]
fn pod_traffic_passes_drop_policy_firewall() {
    let mut lan = Lan::new();
    let rules = |lan: &Lan| lan.a.host.netns.exec("nft", "list table ip filter").text;
    lan.a.with_netdata(|netdata| async move { netdata.stop().await });
    lan.a.netdata = None;
    for args in [
        "add table ip filter",
        "add chain ip filter FORWARD { type filter hook forward priority 0 ; policy drop ; }",
        "add chain ip filter INPUT { type filter hook input priority 0 ; policy drop ; }",
        "add rule ip filter INPUT ct state established,related accept",
        "add rule ip filter FORWARD ip daddr 192.168.77.9 drop",
    ] {
        let Output { success, text } = lan.a.host.netns.exec("nft", args);
        assert!(success, "{text}");
    }
    let before = rules(&lan);
    lan.a.start(&lan.api);
    let (pod_a, pod_b) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"));
    pod_a.netns.connect_until_all_reply(pod_b.addr(8080), &["pod-b"]);
    pod_b.netns.connect_until_all_reply(pod_a.addr(8080), &["pod-a"]);
    let query_dns =
        || pod_a.netns.exec("dig", &format!("@{DNS} +time=2 +tries=1 +short dns-version.cluster.local TXT")).text;
    // 1.1.0 is the version of the Kubernetes DNS specification.
    eventually("cluster DNS responds", || match query_dns() {
        text if text.contains("1.1.0") => Ok(()),
        text => Err(text),
    });
    // The firewall's explicit drop rules still apply.
    lan.external.serve("stranger", 9090);
    pod_b.netns.connect_until_all_reply(socket_addr("192.168.77.9:9090"), &["stranger"]);
    assert!(pod_a.netns.call(socket_addr("192.168.77.9:9090")).is_err());
    lan.a.with_netdata(|netdata| async move { netdata.remove_all().await.unwrap() });
    assert_eq!(rules(&lan), before, "the firewall is restored");
}

/// With six Services of two endpoints, a restart that loses affinity passes by chance only once in 64 runs.
#[test]
fn session_affinity_survives_agent_restart() {
    let mut lan = Lan::new();
    let (client, pod_a, pod_b) = (lan.a.pod("client"), lan.a.pod("pod-a"), lan.b.pod("pod-b"));
    let (ip_a, ip_b) = (pod_a.ip.to_string(), pod_b.ip.to_string());
    let services: Vec<String> = (1..7).map(|n| format!("10.96.3.{n}")).collect();
    for ip in &services {
        let name = format!("sticky-{}", ip.replace('.', "-"));
        lan.api.put(SERVICES, service(&name, json!({"clusterIP": ip, "sessionAffinity": "ClientIP"})));
        lan.api.put(SLICES, slice(&name, &[(&ip_a, "node-a"), (&ip_b, "node-b")]));
    }
    let backends = || -> Vec<String> {
        let backend_of = |ip: &String| {
            eventually("the Service responds", || {
                client.netns.call(socket_addr(&format!("{ip}:80"))).map_err(|e| e.to_string())
            })
            .0
        };
        services.iter().map(backend_of).collect()
    };
    let before = backends();
    let table = tables(&lan.a);
    lan.a.with_netdata(|netdata| async move { netdata.stop().await });
    lan.a.netdata = None;
    lan.a.start(&lan.api);
    eventually("the table is replaced", || if tables(&lan.a) == table { Err(table.clone()) } else { Ok(()) });
    assert_eq!(backends(), before);
}
