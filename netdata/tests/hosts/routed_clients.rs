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
