//! Service traffic avoids a node that does not respond.

use client::{Client, Transport, transport::ResponseFuture};

use super::*;

struct UnresponsiveServer;

impl Transport for UnresponsiveServer {
    fn send(&self, _: http::Request<bytes::Bytes>) -> ResponseFuture {
        Box::pin(std::future::pending())
    }
}

fn wait_for_metric(node: &Node, line: &str) {
    eventually(line, || {
        let page = node.with_netdata(|netdata| async move { netdata.metrics().await });
        if page.contains(line) { Ok(()) } else { Err(page) }
    });
}

fn nft(node: &Node, args: &str) {
    let Output { success, text } = node.host.netns.exec("nft", args);
    assert!(success, "{text}");
}

#[test]
fn connections_avoid_a_partitioned_node_until_it_returns() {
    let mut lan = Lan::new();
    let pod_a = lan.a.pod("pod-a");
    let pod_b = lan.b.pod("pod-b");
    let web = socket_addr("10.96.1.1:80");
    // In a cluster of this size, regular probes are too rare for the test's deadline: only a repeated SYN helps.
    for number in 10..210 {
        let status = json!({"addresses": [{"type": "InternalIP", "address": format!("192.168.77.{number}")}]});
        lan.api.put(NODES, json!({"metadata": {"name": format!("idle-{number}")}, "status": status}));
    }
    let container = json!({"name": "c", "ports": [{"containerPort": 8080, "hostPort": 8125}]});
    let pod = json!({"metadata": {"name": "p", "namespace": "default"},
        "spec": {"nodeName": "node-a", "containers": [container]}, "status": {"podIP": pod_a.ip}});
    lan.api.put(PODS, pod);
    // With TCP blocked, only pings can show that the node is alive.
    nft(&lan.b, "add table ip cut");
    nft(&lan.b, "add chain ip cut arriving { type filter hook prerouting priority -400 ; }");
    nft(&lan.b, "add rule ip cut arriving tcp dport 10250 drop");
    // The hints send all of node-a's connections to node-b.
    let mut endpoints = slice("web", &[(&pod_a.ip.to_string(), "node-a"), (&pod_b.ip.to_string(), "node-b")]);
    endpoints["endpoints"][0]["hints"] = json!({"forNodes": [{"name": "node-b"}]});
    endpoints["endpoints"][1]["hints"] = json!({"forNodes": [{"name": "node-a"}]});
    lan.api.put(SLICES, endpoints);
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    pod_a.netns.connect_until_all_reply(web, &["pod-b"]);
    let (expect_server, replied) = udp_client(&pod_a.netns, web);
    expect_server.send("pod-b").unwrap();
    replied.recv_timeout(TEST_TIMEOUT).unwrap();
    wait_for_metric(&lan.a, "minik8s_failure_detector_peers{state=\"responding\"} 1");

    // A connection that began before the verdict succeeds, and the UDP flow moves.
    nft(&lan.b, "add rule ip cut arriving iifname uplink drop");
    pod_a.netns.spawn_inside(move || TcpStream::connect_timeout(&web, TEST_TIMEOUT * 2)).join().unwrap().unwrap();
    expect_server.send("pod-a").unwrap();
    replied.recv_timeout(TEST_TIMEOUT).unwrap();

    // The rest happens after a restart without a server.
    lan.a.stop_agent();
    lan.a.try_start_with(Client::new(UnresponsiveServer)).unwrap();
    wait_for_metric(&lan.a, "minik8s_node_avoided{peer=\"node-b\"} 1");
    pod_a.netns.connect_until_all_reply(web, &["pod-a"]);

    // Now only TCP can show it, by a reset from the closed kubelet port.
    nft(&lan.b, "flush chain ip cut arriving ; add rule ip cut arriving meta l4proto icmp drop");
    wait_for_metric(&lan.a, "minik8s_failure_detector_peers{state=\"responding\"} 1");
    pod_a.netns.connect_until_all_reply(web, &["pod-b"]);
    lan.external.connect_until_all_reply(socket_addr("192.168.77.1:8125"), &["pod-a"]);
}
