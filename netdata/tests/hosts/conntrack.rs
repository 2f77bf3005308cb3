//! Conntrack cleanup, session affinity and host firewalls.

use super::*;
use crate::antispoof;

/// The client keeps its socket, and so its conntrack entry from before the port existed.
#[test]
fn udp_flow_recovers_once_host_port_exists() {
    let lan = Lan::new();
    let pod = lan.a.pod("pod-a");
    // Until the host port exists, the host itself receives the datagrams.
    let ((ready, wait), (heard, hear)) = (mpsc::channel(), mpsc::channel());
    lan.a.host.netns.inside(move || {
        let socket = UdpSocket::bind("0.0.0.0:8125").unwrap();
        ready.send(()).unwrap();
        socket.recv_from(&mut [0; 64]).unwrap();
        heard.send(()).unwrap();
    });
    wait.recv_timeout(TEST_TIMEOUT).unwrap();
    let (ask, answered) = udp_client(&lan.external, at("192.168.77.1:8125"));
    ask.send("pod-a").unwrap();
    hear.recv_timeout(TEST_TIMEOUT).unwrap();
    let ports = json!([{"containerPort": 8080, "hostPort": 8125, "protocol": "UDP"}]);
    lan.api.put(
        PODS,
        json!({"metadata": {"name": "p", "namespace": "default"}, "spec": {"nodeName": "node-a",
            "containers": [{"name": "c", "ports": ports}]}, "status": {"phase": "Running", "podIP": pod.ip.to_string()}}),
    );
    answered.recv_timeout(TEST_TIMEOUT * 2).unwrap();
}

/// The pod would reply with a reset, ending an unrelated connection.
#[test]
fn invalid_packets_do_not_reach_pods() {
    let lan = Lan::new();
    let (sender, receiver) = (lan.a.pod("sender"), lan.a.pod("receiver"));
    let (own, bridge) = (antispoof::mac(&sender.netns, "eth0"), antispoof::mac(&lan.a.host.netns, &lan.a.names.bridge));
    for words in [
        "add table ip seen",
        "add chain ip seen heard { type filter hook prerouting priority -400 ; }",
        &format!("add rule ip seen heard ip saddr {} meta l4proto tcp counter", sender.ip),
        &format!("add rule ip seen heard ip saddr {} meta l4proto udp counter", sender.ip),
    ] {
        let Output { success, text } = receiver.netns.exec("nft", words);
        assert!(success, "{text}");
    }
    let all = [
        frames::invalid_segment(bridge, own, sender.ip, receiver.ip),
        frames::datagram(bridge, own, sender.ip, receiver.ip, 8080, "the last"),
    ];
    sender.netns.inside(move || frames::send(&all)).join().unwrap();
    let seen = eventually("the last one is there", || {
        let text = receiver.netns.exec("nft", "list chain ip seen heard").text;
        if text.contains("udp counter packets 1 ") { Ok(text) } else { Err(text) }
    });
    assert!(seen.contains("tcp counter packets 0 "), "{seen}");
}

/// Docker sets a drop policy on every host.
#[test]
fn pod_traffic_passes_drop_policy_firewall() {
    let mut lan = Lan::new();
    let rules = |lan: &Lan| lan.a.host.netns.exec("nft", "list table ip filter").text;
    lan.a.with(|netdata| async move { netdata.stop().await });
    lan.a.netdata = None;
    for words in [
        "add table ip filter",
        "add chain ip filter FORWARD { type filter hook forward priority 0 ; policy drop ; }",
        "add chain ip filter INPUT { type filter hook input priority 0 ; policy drop ; }",
        "add rule ip filter INPUT ct state established,related accept",
        "add rule ip filter FORWARD ip daddr 192.168.77.9 drop",
    ] {
        let Output { success, text } = lan.a.host.netns.exec("nft", words);
        assert!(success, "{text}");
    }
    let before = rules(&lan);
    lan.a.start(&lan.api);
    let (pod_a, pod_b) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"));
    pod_a.netns.call_all(pod_b.at(8080), &["pod-b"]);
    pod_b.netns.call_all(pod_a.at(8080), &["pod-a"]);
    let named =
        || pod_a.netns.exec("dig", &format!("@{DNS} +time=2 +tries=1 +short dns-version.cluster.local TXT")).text;
    eventually("names are answered", || match named() {
        text if text.contains("1.1.0") => Ok(()),
        text => Err(text),
    });
    // The firewall's explicit drop rules still apply.
    lan.external.serve("stranger", 9090);
    pod_b.netns.call_all(at("192.168.77.9:9090"), &["stranger"]);
    assert!(pod_a.netns.call(at("192.168.77.9:9090")).is_err());
    lan.a.with(|netdata| async move { netdata.remove_all().await.unwrap() });
    assert_eq!(rules(&lan), before, "nothing of ours is left there");
}

/// With six Services of two endpoints, this would pass by chance once in 64 runs.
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
    let answers = || -> Vec<String> {
        let answer = |ip: &String| {
            eventually("a service answers", || client.netns.call(at(&format!("{ip}:80"))).map_err(|e| e.to_string())).0
        };
        services.iter().map(answer).collect()
    };
    let before = answers();
    let table = tables(&lan.a);
    lan.a.with(|netdata| async move { netdata.stop().await });
    lan.a.netdata = None;
    lan.a.start(&lan.api);
    eventually("the table is replaced", || if tables(&lan.a) == table { Err(table.clone()) } else { Ok(()) });
    assert_eq!(answers(), before);
}
