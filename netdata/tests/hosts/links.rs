//! Underlay conditions: small MTUs, NAT routers, node IP changes and address conflicts.

use super::*;
use crate::antispoof;

/// Starts a dual-stack node on another subnet, with the switch's namespace as router.
pub fn behind_router(lan: &Lan, mtu: u32) -> Node {
    let router = &lan.switch;
    for setting in ["ipv4.ip_forward", "ipv6.conf.all.forwarding"] {
        router.exec("sysctl", &format!("-qw net.{setting}=1"));
    }
    let mut remote_node = Node::new("node-c", "192.168.78.3,fd78::3");
    remote_node.ranges = lan.a.ranges.clone();
    add_veth(router, "far", &remote_node.host.netns, "uplink");
    for (netns, link, number) in [(router, "far", 254), (&remote_node.host.netns, "uplink", 3)] {
        netns.ip(&format!("link set {link} mtu {mtu}"));
        netns.ip(&format!("addr add 192.168.78.{number}/24 dev {link}"));
        netns.ip(&format!("addr add fd78::{number}/64 dev {link} nodad"));
    }
    for (netns, subnet) in [(&remote_node.host.netns, 78), (&lan.a.host.netns, 77), (&lan.b.host.netns, 77)] {
        netns.ip(&format!("route add default via 192.168.{subnet}.254"));
        netns.ip(&format!("route add default via fd{subnet}::254"));
    }
    lan.api.put(NODES, api::node(&remote_node.name, &remote_node.ip, "10.244.3.0/24,fd00:10:244:3::/64"));
    remote_node.start(&lan.api);
    remote_node
}

/// Creates a pod that serves in both families.
fn pod(node: &Node, name: &str) -> (Netns, Dual<IpAddr>) {
    let netns = Netns::new(name);
    let ips = node.attach_all(&netns, name);
    netns.serve_at(name, (Family::V6.unspecified(), 8080).into());
    (netns, ips)
}

/// The tunnel leaves less than the 1280 bytes that the kernel requires for IPv6.
#[test]
fn pod_traffic_works_with_mtu_1280() {
    let lan = Lan::with_mtu(&[Family::V4, Family::V6], 1280);
    let remote_node = behind_router(&lan, 1280);
    let (local_pod, local_ips) = pod(&lan.a, "near");
    for (node, name) in [(&lan.b, "same-subnet"), (&remote_node, "far")] {
        let (other, ips) = pod(node, name);
        for (local_ip, ip) in local_ips.iter().zip(ips.iter()) {
            local_pod.connect_until_all_reply((ip, 8080), &[name]);
            local_pod.download(&other, (ip, 7070).into());
            other.download(&local_pod, (local_ip, 7070).into());
        }
    }
}

/// If the pod MTU stayed above the uplink's, large packets would be dropped in transit.
#[test]
fn pod_mtu_follows_uplink_mtu() {
    let lan = Lan::of(&[Family::V4, Family::V6]);
    let remote_node = behind_router(&lan, 1500);
    let ((local_pod, _), (remote_pod, ips)) = (pod(&lan.a, "near"), pod(&remote_node, "far"));
    let (host, names) = (&remote_node.host.netns, &remote_node.names);
    for mtu in [1400, 1500] {
        lan.switch.ip(&format!("link set far mtu {mtu}"));
        host.ip(&format!("link set uplink mtu {mtu}"));
        for (netns, link, mtu) in [
            (&remote_pod, "eth0", mtu),
            (host, &*format!("master {}", names.bridge), mtu),
            (host, &*names.bridge, mtu),
            // VXLAN adds 50 bytes over IPv4 and 70 over IPv6.
            (host, &*names.vxlan, mtu - 50),
            (host, &*names.vxlan6, mtu - 70),
        ] {
            eventually("the link has the new MTU", || match netns.ip(&format!("link show {link}")) {
                output if output.contains(&format!(" mtu {mtu} ")) => Ok(()),
                output => Err(output),
            });
        }
        for ip in ips.iter() {
            local_pod.download(&remote_pod, (ip, 7070).into());
        }
    }
}

#[test]
fn pod_ips_are_preserved_through_nat_router() {
    let lan = Lan::of(&[Family::V4, Family::V6]);
    for args in [
        "add table inet nat",
        "add chain inet nat out { type nat hook postrouting priority 100 ; }",
        "add rule inet nat out ip saddr 192.168.78.0/24 masquerade",
        "add rule inet nat out ip6 saddr fd78::/64 masquerade",
    ] {
        let Output { success, text } = lan.switch.exec("nft", args);
        assert!(success, "{text}");
    }
    let remote_node = behind_router(&lan, 1500);
    // Check that the router masquerades the node's own traffic.
    lan.external.serve("stranger", 9090);
    assert_eq!(
        remote_node.host.netns.connect_until_all_reply(socket_addr("192.168.77.9:9090"), &["stranger"]),
        ["192.168.77.254"]
    );
    let ((local_pod, local_ips), (remote_pod, ips)) = (pod(&lan.a, "near"), pod(&remote_node, "far"));
    for (local_ip, ip) in local_ips.iter().zip(ips.iter()) {
        // A dual-stack socket reports IPv4-mapped addresses.
        let reported_ip = |ip: IpAddr| if ip.is_ipv4() { format!("::ffff:{ip}") } else { ip.to_string() };
        assert_eq!(local_pod.connect_until_all_reply((ip, 8080), &["far"]), [reported_ip(local_ip)]);
        assert_eq!(remote_pod.connect_until_all_reply((local_ip, 8080), &["near"]), [reported_ip(ip)]);
    }
}

/// First to another IP on the same subnet, then to another subnet.
#[test]
fn pods_stay_reachable_after_node_ip_change() {
    let mut lan = Lan::new();
    let (pod_a, pod_b) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"));
    let (ip_a, ip_b) = (pod_a.ip.to_string(), pod_b.ip.to_string());
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    lan.api.put(SLICES, slice("web", &[(&ip_b, "node-b")]));
    assert_eq!(pod_a.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-b"]), [&*ip_a]);
    let router = &lan.switch;
    router.exec("sysctl", "-qw net.ipv4.ip_forward=1");
    lan.a.host.netns.ip("route add default via 192.168.77.254");
    for (address, network) in [("192.168.77.12", 77), ("192.168.78.2", 78)] {
        if network == 78 {
            // Take node-b's switch port, p2, off the bridge and route to it instead.
            router.ip("link set p2 nomaster");
            router.ip("addr add 192.168.78.254/24 dev p2");
        }
        // The agent restarts after a node IP change.
        lan.b.with_netdata(|netdata| async move { netdata.stop().await });
        lan.b.netdata = None;
        let netns = &lan.b.host.netns;
        netns.ip("-4 addr flush dev uplink");
        netns.ip(&format!("addr add {address}/24 dev uplink"));
        netns.ip(&format!("route replace default via 192.168.{network}.254"));
        lan.b.ip = address.to_owned();
        lan.b.start(&lan.api);
        lan.api.put(NODES, api::node("node-b", address, "10.244.2.0/24"));
        eventually("the route leads to the new address", || {
            let routes = lan.a.host.netns.ip("route show 10.244.2.0/24");
            if routes.contains(&format!("via {address} ")) { Ok(()) } else { Err(routes) }
        });
        assert_eq!(pod_a.netns.connect_until_all_reply(pod_b.addr(8080), &["pod-b"]), [&*ip_a]);
        assert_eq!(pod_a.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-b"]), [&*ip_a]);
        assert_eq!(pod_b.netns.connect_until_all_reply(pod_a.addr(8080), &["pod-a"]), [&*ip_b]);
    }
}

#[test]
fn pod_traffic_recovers_from_arp_spoofing_on_lan() {
    let lan = Lan::new();
    let (pod_a, pod_b) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"));
    pod_a.netns.connect_until_all_reply(pod_b.addr(8080), &["pod-b"]);
    let external_mac = antispoof::mac(&lan.external, "uplink");
    let claim = |ip: Ipv4Addr| {
        let arp_frames = [frames::arp_reply(frames::BROADCAST, external_mac, ip, external_mac)];
        lan.external.spawn_inside(move || frames::send_from("uplink", &arp_frames)).join().unwrap();
    };
    // Pod IPs are routed through their node, never resolved on the link.
    lan.external.ip(&format!("addr add {}/32 dev uplink", pod_b.ip));
    lan.external.serve("stranger", 8080);
    claim(pod_b.ip);
    assert_eq!(pod_a.netns.call(pod_b.addr(8080)).unwrap().0, "pod-b");

    // A node IP can be hijacked until the next ARP probe; shorten that interval.
    for (setting, value) in [("delay_first_probe_time", 1), ("retrans_time_ms", 100), ("locktime", 0)] {
        lan.a.host.netns.exec("sysctl", &format!("-qw net.ipv4.neigh.uplink.{setting}={value}"));
    }
    claim([192, 168, 77, 2].into());
    let mac_text = external_mac.map(|byte| format!("{byte:02x}")).join(":");
    eventually("the node caches the spoofed MAC", || match lan.a.host.netns.ip("neigh show 192.168.77.2") {
        entry if entry.contains(&mac_text) => Ok(()),
        entry => Err(entry),
    });
    pod_a.netns.connect_until_all_reply(pod_b.addr(8080), &["pod-b"]);
}
