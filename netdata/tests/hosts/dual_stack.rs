//! Dual-stack and IPv6-only clusters.

use std::net::Ipv6Addr;

use tokio::{io::AsyncReadExt, net::TcpSocket};

use super::*;
use crate::antispoof;

/// Creates a pod that serves on its IPv6 address, and returns that address.
fn pod(node: &Node, name: &str) -> (Netns, IpAddr) {
    let netns = Netns::new(name);
    let ip = node.attach_all(&netns, name).get(Family::V6).unwrap();
    netns.serve_at(name, (ip, 8080).into());
    (netns, ip)
}

#[test]
fn dual_stack_cluster_serves_both_families() {
    let lan = Lan::of(&[Family::V4, Family::V6]);
    let ((pod_a, ip_a), (pod_b, ip_b)) = (pod(&lan.a, "pod-a"), pod(&lan.b, "pod-b"));
    let (neighbour, neighbour_ip) = pod(&lan.a, "pod-a2");
    assert_eq!([ip_a, ip_b].map(|ip| ip.to_string()), ["fd00:10:244:1::2", "fd00:10:244:2::2"]);

    // Pod-to-pod traffic keeps its source IP.
    assert_eq!(pod_a.connect_until_all_reply((ip_b, 8080), &["pod-b"]), [ip_a.to_string()]);
    assert_eq!(neighbour.connect_until_all_reply((ip_a, 8080), &["pod-a"]), [neighbour_ip.to_string()]);

    // A dual-stack Service and its NodePort.
    let spec = json!({"clusterIP": "10.96.1.1", "clusterIPs": ["10.96.1.1", "fd00:10:96::101"], "type": "NodePort",
        "ports": [{"name": "web", "port": 80, "nodePort": 30090}, {"name": "dgram", "port": 80, "protocol": "UDP"}]});
    lan.api.put(SERVICES, service("web", spec));
    lan.api.put(SLICES, slice("web", &[(&ip_a.to_string(), "node-a"), (&ip_b.to_string(), "node-b")]));
    let vip = socket_addr("[fd00:10:96::101]:80");
    assert_eq!(
        pod_a.connect_until_all_reply(vip, &["pod-a", "pod-b"]),
        ["fd00:10:244:1::1".to_owned(), ip_a.to_string()]
    );
    assert_eq!(
        neighbour.connect_until_all_reply(vip, &["pod-a", "pod-b"]),
        [neighbour_ip.to_string(), neighbour_ip.to_string()]
    );
    lan.a.host.netns.connect_until_all_reply(vip, &["pod-a", "pod-b"]);
    let source_ips = lan.external.connect_until_all_reply(socket_addr("[fd77::1]:30090"), &["pod-a", "pod-b"]);
    assert_eq!(source_ips, ["fd77::9", "fd77::1"]);
    neighbour.connect_until_all_reply(socket_addr("[fd77::2]:30090"), &["pod-b"]);
    // NodePorts work on `::1`, except from `::1` itself, which could get no reply and is refused.
    assert_eq!(lan.a.host.netns.call(socket_addr("[::1]:30090")), Err(ErrorKind::ConnectionRefused));
    let response = lan.a.host.block_on(async {
        let (socket, mut response) = (TcpSocket::new_v6()?, String::new());
        socket.bind(socket_addr("[fd77::1]:0"))?;
        socket.connect(socket_addr("[::1]:30090")).await?.read_to_string(&mut response).await?;
        std::io::Result::Ok(response)
    });
    assert!(response.as_ref().is_ok_and(|response| response.starts_with("pod-")), "{response:?}");
    let callers = [&neighbour, &lan.a.host.netns, &lan.external];
    for (caller, to) in callers.into_iter().zip(["10.96.1.1:80", "10.96.1.1:80", "192.168.77.1:30090"]) {
        assert_eq!(caller.call(socket_addr(to)), Err(ErrorKind::ConnectionRefused), "the Service has no IPv4 endpoint");
    }
    assert_eq!(
        neighbour.call(socket_addr("[fd00:10:96::909]:80")),
        Err(ErrorKind::ConnectionRefused),
        "no Service has this IP"
    );

    // A UDP client that keeps its socket moves off a removed endpoint.
    let (expect_server, replied) = udp_client(&neighbour, vip);
    lan.api.put(SLICES, slice("web", &[(&ip_b.to_string(), "node-b")]));
    expect_server.send("pod-b").unwrap();
    replied.recv_timeout(TEST_TIMEOUT * 2).unwrap();
    lan.api.put(SLICES, slice("web", &[(&ip_a.to_string(), "node-a")]));
    expect_server.send("pod-a").unwrap();
    replied.recv_timeout(TEST_TIMEOUT * 2).unwrap();

    // Traffic leaving the cluster is masqueraded as the node IP.
    lan.external.serve_at("stranger", socket_addr("[fd77::9]:9090"));
    assert_eq!(pod_b.connect_until_all_reply(socket_addr("[fd77::9]:9090"), &["stranger"]), ["fd77::2"]);

    for (args, expected) in [
        ("+short AAAA web.default.svc.cluster.local", "fd00:10:96::101\n"),
        ("+short A web.default.svc.cluster.local", "10.96.1.1\n"),
        ("+short -x fd00:10:96::101", "web.default.svc.cluster.local.\n"),
    ] {
        assert_eq!(
            pod_a.exec("dig", &format!("@{DNS} +time=2 +tries=1 {args}")),
            Output { success: true, text: expected.to_owned() }
        );
    }

    // With forwarding on, the host still accepts router advertisements (`accept_ra` 2). Removal restores the sysctls.
    let netns = &lan.a.host.netns;
    assert_eq!(netns.exec("cat", "/proc/sys/net/ipv6/conf/uplink/accept_ra").text, "2\n");
    lan.a.with_netdata(|netdata| async move { netdata.remove_all().await.unwrap() });
    assert_eq!(netns.exec("nft", "list ruleset"), Output { success: true, text: String::new() });
    assert_eq!(netns.ip("-6 route show proto 109"), "");
    assert_eq!(netns.exec("cat", "/proc/sys/net/ipv6/conf/all/forwarding").text, "0\n");
    assert_eq!(netns.exec("cat", "/proc/sys/net/ipv6/conf/uplink/accept_ra").text, "1\n");
}

/// Neighbor entries are static, so forged advertisements have no effect.
#[test]
fn pod_cannot_spoof_ipv6_neighbor() {
    let lan = Lan::of(&[Family::V6]);
    let ((victim, victim_ip), (attacker, attacker_ip)) = (pod(&lan.a, "victim"), pod(&lan.a, "attacker"));
    let (host, bridge) = (&lan.a.host.netns, &lan.a.names.bridge);
    let v6 = |ip: IpAddr| ip.to_string().parse::<Ipv6Addr>().unwrap();
    let (victim_ip, attacker_ip, gateway) = (v6(victim_ip), v6(attacker_ip), "fd00:10:244:1::1".parse().unwrap());
    let (from, to) = (antispoof::mac(&attacker, "eth0"), antispoof::mac(host, bridge));
    let neighbor_entries =
        || (host.ip(&format!("neigh show {victim_ip}")), victim.ip(&format!("neigh show {gateway}")));
    let before = neighbor_entries();
    assert!(before.0.contains("PERMANENT") && before.1.contains("PERMANENT"), "{before:?}");
    let all_nodes = ("ff02::1".parse().unwrap(), [0x33, 0x33, 0, 0, 0, 1]);
    let frames = vec![
        frames::neighbor_advertisement(to, from, attacker_ip, gateway, victim_ip, from),
        frames::neighbor_advertisement(to, from, victim_ip, gateway, victim_ip, from),
        frames::neighbor_advertisement(all_nodes.1, from, attacker_ip, all_nodes.0, gateway, from),
        frames::router_advertisement(from, "2001:db8:66::".parse().unwrap()),
    ];
    attacker.spawn_inside(move || frames::send(&frames)).join().unwrap();
    // This traffic takes the same path, so it arrives after the forged frames.
    assert_eq!(attacker.connect_until_all_reply((IpAddr::V6(victim_ip), 8080), &["victim"]), [attacker_ip.to_string()]);
    assert_eq!(neighbor_entries(), before);
    host.connect_until_all_reply((IpAddr::V6(victim_ip), 8080), &["victim"]);
    for netns in [host, &victim] {
        let (routes, addresses) = (netns.ip("-6 route show table all"), netns.ip("-6 addr"));
        assert!(!routes.contains("proto ra") && !addresses.contains("2001:db8:66"), "{routes}{addresses}");
    }
}

#[test]
fn nodes_behind_a_router_are_reached_by_vxlan_over_ipv6() {
    let lan = Lan::of(&[Family::V6]);
    let router = &lan.switch;
    router.exec("sysctl", "-qw net.ipv6.conf.all.forwarding=1");
    let mut remote_node = Node::new("node-c", "fd78::3");
    remote_node.ranges = RANGES_V6.into_owned();
    add_veth(router, "far", &remote_node.host.netns, "uplink");
    router.ip("addr add fd78::254/64 dev far nodad");
    remote_node.host.netns.ip("addr add fd78::3/64 dev uplink nodad");
    remote_node.host.netns.ip("route add default via fd78::254");
    // A specific route to the node must not interfere with the tunnel's next hop.
    lan.a.host.netns.ip("route add fd78::/64 via fd77::254");
    lan.b.host.netns.ip("route add default via fd77::254");
    lan.api.put(NODES, api::node("node-c", "fd78::3", "fd00:10:244:3::/64"));
    remote_node.start(&lan.api);
    let ((near_pod, near_ip), (far_pod, ip)) = (pod(&lan.a, "pod-a"), pod(&remote_node, "pod-c"));
    assert_eq!(near_pod.connect_until_all_reply((ip, 8080), &["pod-c"]), [near_ip.to_string()]);
    assert_eq!(far_pod.connect_until_all_reply((near_ip, 8080), &["pod-a"]), [ip.to_string()]);
    assert_eq!(lan.a.host.netns.connect_until_all_reply((ip, 8080), &["pod-c"]), ["fd00:10:244:1::1"]);

    lan.api.delete(NODES, api::node("node-c", "fd78::3", "fd00:10:244:3::/64"));
    let vxlan = &lan.a.names.vxlan6;
    eventually("the tunnel is removed", || {
        let netns = &lan.a.host.netns;
        let leftovers = netns.ip(&format!("neigh show dev {vxlan}")) + &netns.ip("-6 route show proto 109");
        if leftovers.contains("fd00:10:244:3") || leftovers.contains("fd78::3") { Err(leftovers) } else { Ok(()) }
    });
}
