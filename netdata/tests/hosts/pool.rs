//! L2 announcement and failover of load balancer IPs.

use netdata::{
    nft::frontend::Protocol,
    trace::{Target, TraceRequest},
};
use serde_json::Value;
use shared::load_balancer::FROM_POOL_CONDITION;

use super::*;

const POOL_IPS: [&str; 2] = ["192.168.77.240", "fd77::240"];

/// A Service with these addresses from the pool. `number` makes its ClusterIPs unique.
fn load_balancer(name: &str, number: u16, ips: &[&str]) -> Value {
    let cluster_ips = [format!("10.96.{}.{}", 1 + number / 200, number % 200), format!("fd00:10:96::1{number:03}")];
    let mut load_balancer =
        service(name, json!({"type": "LoadBalancer", "clusterIP": cluster_ips[0], "clusterIPs": cluster_ips}));
    let condition = json!({"type": FROM_POOL_CONDITION, "status": "True", "reason": "Allocated", "message": ips.join(","),
        "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let ingress: Vec<Value> = ips.iter().map(|ip| json!({"ip": ip})).collect();
    load_balancer["status"] = json!({"loadBalancer": {"ingress": ingress}, "conditions": [condition]});
    load_balancer
}

fn make_ready(lan: &Lan, node: &Node, number: u8) {
    let mut object = api::node(&node.name, &node.ip, &format!("10.244.{number}.0/24,fd00:10:244:{number}::/64"));
    object["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
    lan.api.put(NODES, object);
}

/// Waits until the numbers of IPs that the nodes hold satisfy `is_expected`.
fn wait_for_holders(lan: &Lan, is_expected: impl Fn(usize, usize) -> bool) {
    let count = |node: &Node| {
        let metrics = node.with_netdata(|netdata| async move { netdata.metrics().await });
        metrics.matches("\nminik8s_load_balancer_announced{").count()
    };
    eventually("addresses are held", || match (count(&lan.a), count(&lan.b)) {
        (a, b) if is_expected(a, b) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

fn packet_sockets(node: &Node) -> usize {
    node.host.netns.exec("cat", "/proc/net/packet").text.lines().count() - 1
}

#[test]
fn one_node_announces_each_pool_ip() {
    let lan = Lan::of(&[Family::V4, Family::V6]);
    let (pod, pool_ips) = (Netns::new("pod"), POOL_IPS.map(|ip| ip.parse::<IpAddr>().unwrap()));
    for ip in lan.b.attach_all(&pod, "pod").iter() {
        pod.serve_at("pod", (ip, 8080).into());
        lan.api.put(SLICES, slice("web", &[(&ip.to_string(), "node-b")]));
    }
    assert_eq!(packet_sockets(&lan.a), 0);
    make_ready(&lan, &lan.a, 1);
    lan.api.put(SERVICES, load_balancer("web", 1, &POOL_IPS));
    // An `externalIPs` claim cannot steal another Service's pool IP.
    lan.api.put(SERVICES, service("thief", json!({"clusterIP": "10.96.1.2", "externalIPs": [POOL_IPS[0]]})));
    lan.a.host.netns.serve_at("host", socket_addr("[::]:22"));
    for (ip, holder) in pool_ips.into_iter().zip(["192.168.77.1", "fd77::1"]) {
        assert_eq!(lan.external.connect_until_all_reply((ip, 80), &["pod"]), [holder]);
        lan.b.host.netns.connect_until_all_reply((ip, 80), &["pod"]);
        for caller in [&lan.external, &lan.a.host.netns] {
            assert_eq!(caller.call((ip, 22)), Err(ErrorKind::ConnectionRefused), "{} {ip}", caller.name);
        }
    }
    let trace = |node: &Node, port| {
        let (from, to) = ("192.168.77.9".parse().ok(), Target::Address(pool_ips[0]));
        node.with_netdata(|netdata| async move {
            netdata.trace(TraceRequest { from, to, port, protocol: Protocol::Tcp }).await.unwrap()
        })
    };
    assert_eq!(trace(&lan.b, 80).lines, ["node node-a announces 192.168.77.240"]);
    assert_eq!(trace(&lan.a, 22).failure.unwrap(), "service default/web has no port 22/tcp: it has 80/tcp, 80/udp");

    // The holder's link goes down. The client has cached its MAC and needs a gratuitous ARP.
    make_ready(&lan, &lan.b, 2);
    lan.switch.ip("link set p1 down");
    wait_for_holders(&lan, |a, b| (a, b) == (0, 2));
    let mac = lan.b.host.netns.ip("-br link show uplink").split_whitespace().nth(2).unwrap().to_owned();
    for (ip, caller) in pool_ips.into_iter().zip(["192.168.77.9", "fd77::9"]) {
        eventually("the client learns the new MAC", || match lan.external.ip(&format!("neigh show {ip}")) {
            entry if entry.contains(&mac) => Ok(()),
            entry => Err(entry),
        });
        assert_eq!(lan.external.connect_until_all_reply((ip, 80), &["pod"]), [caller]);
    }

    // During a partition each node holds all IPs; afterwards they share them. There are 302: 300 new ones and the
    // two of `web`.
    lan.switch.ip("link set p1 nomaster up");
    let many: Vec<Value> = (3..303).map(|n| load_balancer(&format!("s{n}"), n, &[&format!("fd77::1:{n}")])).collect();
    many.iter().for_each(|service| lan.api.put(SERVICES, service.clone()));
    wait_for_holders(&lan, |a, b| (a, b) == (302, 302));
    lan.switch.ip("link set p1 master br0");
    wait_for_holders(&lan, |a, b| a + b == 302 && a.min(b) > 100);
    assert_eq!(
        lan.external.call(socket_addr("[fd77::1:302]:80")),
        Err(ErrorKind::ConnectionRefused),
        "it has no endpoints"
    );

    many.into_iter().chain([load_balancer("web", 1, &POOL_IPS)]).for_each(|service| lan.api.delete(SERVICES, service));
    eventually("the sockets and multicast groups are released", || {
        let groups = lan.a.host.netns.ip("-6 maddr show dev uplink");
        match packet_sockets(&lan.a) + packet_sockets(&lan.b) {
            // The solicited-node multicast group of fd77::240.
            0 if !groups.contains("ff02::1:ff00:240") => Ok(()),
            sockets => Err(format!("{sockets} {groups}")),
        }
    });
}
