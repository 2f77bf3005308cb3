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
    let (neighbour, near) = pod(&lan.a, "pod-a2");
    assert_eq!([ip_a, ip_b].map(|ip| ip.to_string()), ["fd00:10:244:1::2", "fd00:10:244:2::2"]);

    // Pod-to-pod traffic keeps its source IP.
    assert_eq!(pod_a.call_all((ip_b, 8080), &["pod-b"]), [ip_a.to_string()]);
    assert_eq!(neighbour.call_all((ip_a, 8080), &["pod-a"]), [near.to_string()]);

    // A dual-stack Service and its NodePort.
    let spec = json!({"clusterIP": "10.96.1.1", "clusterIPs": ["10.96.1.1", "fd00:10:96::101"], "type": "NodePort",
        "ports": [{"name": "web", "port": 80, "nodePort": 30090}, {"name": "dgram", "port": 80, "protocol": "UDP"}]});
    lan.api.put(SERVICES, service("web", spec));
    lan.api.put(SLICES, slice("web", &[(&ip_a.to_string(), "node-a"), (&ip_b.to_string(), "node-b")]));
    let vip = at("[fd00:10:96::101]:80");
    assert_eq!(pod_a.call_all(vip, &["pod-a", "pod-b"]), ["fd00:10:244:1::1".to_owned(), ip_a.to_string()]);
    assert_eq!(neighbour.call_all(vip, &["pod-a", "pod-b"]), [near.to_string(), near.to_string()]);
    lan.a.host.netns.call_all(vip, &["pod-a", "pod-b"]);
    let seen = lan.external.call_all(at("[fd77::1]:30090"), &["pod-a", "pod-b"]);
    assert_eq!(seen, ["fd77::9", "fd77::1"]);
    neighbour.call_all(at("[fd77::2]:30090"), &["pod-b"]);
    // NodePorts work on `::1`, except from `::1` itself, which could get no reply and is refused.
    assert_eq!(lan.a.host.netns.call(at("[::1]:30090")), Err(ErrorKind::ConnectionRefused));
    let answer = lan.a.host.on(async {
        let (socket, mut answer) = (TcpSocket::new_v6()?, String::new());
        socket.bind(at("[fd77::1]:0"))?;
        socket.connect(at("[::1]:30090")).await?.read_to_string(&mut answer).await?;
        std::io::Result::Ok(answer)
    });
    assert!(answer.as_ref().is_ok_and(|answer| answer.starts_with("pod-")), "{answer:?}");
    let callers = [&neighbour, &lan.a.host.netns, &lan.external];
    for (caller, to) in callers.into_iter().zip(["10.96.1.1:80", "10.96.1.1:80", "192.168.77.1:30090"]) {
        assert_eq!(caller.call(at(to)), Err(ErrorKind::ConnectionRefused), "it has no endpoint of IPv4");
    }
    assert_eq!(neighbour.call(at("[fd00:10:96::909]:80")), Err(ErrorKind::ConnectionRefused), "nobody's");

    // A UDP client that keeps its socket moves off a removed endpoint.
    let (ask, answered) = udp_client(&neighbour, vip);
    lan.api.put(SLICES, slice("web", &[(&ip_b.to_string(), "node-b")]));
    ask.send("pod-b").unwrap();
    answered.recv_timeout(TEST_TIMEOUT * 2).unwrap();
    lan.api.put(SLICES, slice("web", &[(&ip_a.to_string(), "node-a")]));
    ask.send("pod-a").unwrap();
    answered.recv_timeout(TEST_TIMEOUT * 2).unwrap();

    // Traffic leaving the cluster is masqueraded as the node IP.
    lan.external.serve_at("stranger", at("[fd77::9]:9090"));
    assert_eq!(pod_b.call_all(at("[fd77::9]:9090"), &["stranger"]), ["fd77::2"]);

    for (words, expected) in [
        ("+short AAAA web.default.svc.cluster.local", "fd00:10:96::101\n"),
        ("+short A web.default.svc.cluster.local", "10.96.1.1\n"),
        ("+short -x fd00:10:96::101", "web.default.svc.cluster.local.\n"),
    ] {
        assert_eq!(
            pod_a.exec("dig", &format!("@{DNS} +time=2 +tries=1 {words}")),
            Output { success: true, text: expected.to_owned() }
        );
    }

    // With forwarding on, the host still accepts router advertisements. Removal restores the sysctls.
    let netns = &lan.a.host.netns;
    assert_eq!(netns.exec("cat", "/proc/sys/net/ipv6/conf/uplink/accept_ra").text, "2\n");
    lan.a.with(|netdata| async move { netdata.remove_all().await.unwrap() });
    assert_eq!(netns.exec("nft", "list ruleset"), Output { success: true, text: String::new() });
    assert_eq!(netns.ip("-6 route show proto 109"), "");
    assert_eq!(netns.exec("cat", "/proc/sys/net/ipv6/conf/all/forwarding").text, "0\n");
    assert_eq!(netns.exec("cat", "/proc/sys/net/ipv6/conf/uplink/accept_ra").text, "1\n");
}

/// Neighbor entries are static, so forged advertisements have no effect.
#[test]
fn pod_cannot_spoof_ipv6_neighbor() {
    let lan = Lan::of(&[Family::V6]);
    let ((victim, theirs), (attacker, own)) = (pod(&lan.a, "victim"), pod(&lan.a, "attacker"));
    let (host, bridge) = (&lan.a.host.netns, &lan.a.names.bridge);
    let v6 = |ip: IpAddr| ip.to_string().parse::<Ipv6Addr>().unwrap();
    let (theirs, own, gateway) = (v6(theirs), v6(own), "fd00:10:244:1::1".parse().unwrap());
    let (from, to) = (antispoof::mac(&attacker, "eth0"), antispoof::mac(host, bridge));
    let known = || (host.ip(&format!("neigh show {theirs}")), victim.ip(&format!("neigh show {gateway}")));
    let before = known();
    assert!(before.0.contains("PERMANENT") && before.1.contains("PERMANENT"), "{before:?}");
    let all_nodes = ("ff02::1".parse().unwrap(), [0x33, 0x33, 0, 0, 0, 1]);
    let frames = vec![
        frames::neighbour_advertisement(to, from, own, gateway, theirs, from),
        frames::neighbour_advertisement(to, from, theirs, gateway, theirs, from),
        frames::neighbour_advertisement(all_nodes.1, from, own, all_nodes.0, gateway, from),
        frames::router_advertisement(from, "2001:db8:66::".parse().unwrap()),
    ];
    attacker.inside(move || frames::send(&frames)).join().unwrap();
    // This traffic takes the same path, so it arrives after the forged frames.
    assert_eq!(attacker.call_all((IpAddr::V6(theirs), 8080), &["victim"]), [own.to_string()]);
    assert_eq!(known(), before);
    host.call_all((IpAddr::V6(theirs), 8080), &["victim"]);
    for netns in [host, &victim] {
        let (routes, addresses) = (netns.ip("-6 route show table all"), netns.ip("-6 addr"));
        assert!(!routes.contains("proto ra") && !addresses.contains("2001:db8:66"), "{routes}{addresses}");
    }
}

#[test]
fn nodes_behind_a_router_are_reached_by_vxlan_over_ipv6() {
    let lan = Lan::of(&[Family::V6]);
    let router = &lan._switch;
    router.exec("sysctl", "-qw net.ipv6.conf.all.forwarding=1");
    let mut far = Node::new("node-c", "fd78::3");
    far.ranges = RANGES_V6.into_owned();
    add_veth(router, "far", &far.host.netns, "uplink");
    router.ip("addr add fd78::254/64 dev far nodad");
    far.host.netns.ip("addr add fd78::3/64 dev uplink nodad");
    far.host.netns.ip("route add default via fd78::254");
    // A specific route to the node must not interfere with the tunnel's next hop.
    lan.a.host.netns.ip("route add fd78::/64 via fd77::254");
    lan.b.host.netns.ip("route add default via fd77::254");
    lan.api.put(NODES, api::node("node-c", "fd78::3", "fd00:10:244:3::/64"));
    far.start(&lan.api);
    let ((near_pod, near), (far_pod, ip)) = (pod(&lan.a, "pod-a"), pod(&far, "pod-c"));
    assert_eq!(near_pod.call_all((ip, 8080), &["pod-c"]), [near.to_string()]);
    assert_eq!(far_pod.call_all((near, 8080), &["pod-a"]), [ip.to_string()]);
    assert_eq!(lan.a.host.netns.call_all((ip, 8080), &["pod-c"]), ["fd00:10:244:1::1"]);

    lan.api.delete(NODES, api::node("node-c", "fd78::3", "fd00:10:244:3::/64"));
    let vxlan = &lan.a.names.vxlan6;
    eventually("the tunnel goes", || {
        let netns = &lan.a.host.netns;
        let rest = netns.ip(&format!("neigh show dev {vxlan}")) + &netns.ip("-6 route show proto 109");
        if rest.contains("fd00:10:244:3") || rest.contains("fd78::3") { Err(rest) } else { Ok(()) }
    });
}
