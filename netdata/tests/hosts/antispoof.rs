//! Anti-spoofing tests with forged frames.

use super::*;

/// Returns an interface's MAC address.
pub fn mac(netns: &Netns, interface: &str) -> frames::Mac {
    let link_output = netns.ip(&format!("-o link show {interface}"));
    let text = link_output.split("link/ether ").nth(1).unwrap().split(' ').next().unwrap().to_owned();
    let bytes: Vec<u8> = text.split(':').map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect();
    bytes.try_into().unwrap()
}

#[test]
fn pod_cannot_spoof_neighbor_or_router() {
    let lan = Lan::new();
    let (victim, attacker) = (lan.a.pod("victim"), lan.a.pod("attacker"));
    let host = &lan.a.host.netns;
    let gateway: Ipv4Addr = "10.244.1.1".parse().unwrap();
    let (attacker_mac, victim_mac) = (mac(&attacker.netns, "eth0"), mac(&victim.netns, "eth0"));
    let bridge = mac(host, &lan.a.names.bridge);
    // Populate the neighbor tables, so that there are entries to overwrite.
    host.connect_until_all_reply(victim.addr(8080), &["victim"]);
    host.connect_until_all_reply(attacker.addr(8080), &["attacker"]);

    // A listener on the gateway reports each datagram's source address.
    let (datagram_tx, datagram_rx) = std::sync::mpsc::channel();
    let (ready, wait) = std::sync::mpsc::channel();
    host.spawn_inside(move || {
        let socket = UdpSocket::bind((gateway, 9999)).unwrap();
        ready.send(()).unwrap();
        let mut buffer = [0; 64];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            let _ = datagram_tx.send((String::from_utf8_lossy(&buffer[..length]).into_owned(), from.ip().to_string()));
        }
    });
    wait.recv().unwrap();
    let (victim_ip, attacker_ip) = (victim.ip, attacker.ip);
    let outsider: Ipv4Addr = "192.0.2.77".parse().unwrap();
    let forged_frames = vec![
        // ARP replies that claim the victim's IP or MAC.
        frames::arp_reply(frames::BROADCAST, attacker_mac, victim_ip, attacker_mac),
        frames::arp_reply(bridge, attacker_mac, victim_ip, attacker_mac),
        frames::arp_reply(frames::BROADCAST, victim_mac, victim_ip, victim_mac),
        frames::arp_reply(frames::BROADCAST, attacker_mac, attacker_ip, victim_mac),
        // ARP replies that claim the gateway's IP.
        frames::arp_reply(frames::BROADCAST, attacker_mac, gateway, attacker_mac),
        frames::arp_reply(victim_mac, attacker_mac, gateway, attacker_mac),
        frames::router_advertisement(attacker_mac, "2001:db8:66::".parse().unwrap()),
        frames::datagram(bridge, attacker_mac, victim_ip, gateway, 9999, "spoofed IP"),
        frames::datagram(bridge, victim_mac, victim_ip, gateway, 9999, "spoofed IP and MAC"),
        frames::datagram(bridge, victim_mac, attacker_ip, gateway, 9999, "spoofed MAC"),
        frames::datagram(bridge, attacker_mac, outsider, gateway, 9999, "external IP"),
        // Directly to the victim, bypassing the host's rules.
        frames::datagram(victim_mac, attacker_mac, attacker_ip, victim_ip, 8080, "direct"),
        // A legitimate frame goes last; once it arrives, all others have been processed.
        frames::datagram(bridge, attacker_mac, attacker_ip, gateway, 9999, "legitimate"),
    ];
    attacker.netns.spawn_inside(move || frames::send(&forged_frames)).join().unwrap();
    let first = datagram_rx.recv_timeout(TEST_TIMEOUT).unwrap();
    assert_eq!(first, ("legitimate".to_owned(), attacker_ip.to_string()), "no forged frame arrives first");

    let format_mac = |mac: frames::Mac| mac.map(|byte| format!("{byte:02x}")).join(":");
    let neighbor_entry = |netns: &Netns, ip: Ipv4Addr| netns.ip(&format!("neigh show {ip}"));
    assert!(neighbor_entry(host, victim_ip).contains(&format_mac(victim_mac)), "{}", neighbor_entry(host, victim_ip));
    assert!(
        neighbor_entry(&victim.netns, gateway).contains(&format_mac(bridge)),
        "{}",
        neighbor_entry(&victim.netns, gateway)
    );
    host.connect_until_all_reply(victim.addr(8080), &["victim"]);
    assert_eq!(victim.netns.connect_until_all_reply(attacker.addr(8080), &["attacker"]), [victim_ip.to_string()]);
    for netns in [host, &victim.netns, &attacker.netns] {
        let (routes, addresses) = (netns.ip("-6 route show table all"), netns.ip("-6 addr"));
        assert!(!routes.contains("default") && !addresses.contains("2001:db8:66"), "{routes}{addresses}");
    }
}

#[test]
fn only_the_allowed_namespace_sends_from_the_allowed_sources() {
    let lan = Lan::new();
    let host = &lan.a.host.netns;
    let gateway = Ipv4Addr::new(10, 244, 1, 1);
    let [vpn, tenant] = ["vpn", "tenant"].map(|name| {
        let netns = Netns::new(name);
        lan.a.attach_as(&netns, json!({"uid": name, "namespace": name}));
        netns
    });
    host.ip(&format!("route add 10.8.0.0/15 dev {}", lan.a.names.bridge));
    let socket = host.spawn_inside(move || UdpSocket::bind((gateway, 9999)).unwrap()).join().unwrap();
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let bridge = mac(host, &lan.a.names.bridge);
    // Only the last is allowed.
    for (sender, mac_owner, source) in [
        (&tenant, &tenant, "10.8.0.2"),
        (&vpn, &tenant, "10.8.0.3"),
        (&vpn, &vpn, "10.9.0.4"),
        (&vpn, &vpn, "10.8.0.5"),
    ] {
        let frame = frames::datagram(bridge, mac(mac_owner, "eth0"), source.parse().unwrap(), gateway, 9999, "text");
        sender.spawn_inside(move || frames::send(&[frame])).join().unwrap();
    }
    assert_eq!(socket.recv_from(&mut [0; 64]).unwrap().1.ip().to_string(), "10.8.0.5");

    // The pod's first ARP request has that source too.
    vpn.ip("addr add 10.8.0.6/32 dev lo");
    vpn.ip("neigh flush all");
    vpn.spawn_inside(move || UdpSocket::bind("10.8.0.6:0").unwrap().send_to(b"text", (gateway, 9999)).unwrap())
        .join()
        .unwrap();
    assert_eq!(socket.recv_from(&mut [0; 64]).unwrap().1.ip().to_string(), "10.8.0.6");
}

#[test]
fn pod_is_connected_only_with_the_rules() {
    use std::{io::Write, process::Stdio};

    let lan = Lan::new();
    let host = &lan.a.host.netns;
    lan.a.pod("first");
    // Nothing else can replace a table for as long as the process that owns it runs.
    let mut owner = std::process::Command::new("nsenter");
    owner.arg(format!("--net={}", host.path().display())).args(["nft", "-i"]);
    let mut owner = owner.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut input = owner.stdin.take().unwrap();
    let table = format!("table bridge {}", lan.a.names.table);
    writeln!(input, "delete {table}; add {table} {{ flags owner; }}").unwrap();
    eventually("the table is taken", || match host.exec("nft", &format!("list {table}")).text {
        text if text.contains("flags owner") => Ok(()),
        text => Err(text),
    });

    let netns = Netns::new("second");
    let (path, pod) = (netns.path(), serde_json::from_value(json!({"metadata": {"uid": "second"}})).unwrap());
    let refused = lan.a.with_netdata(|netdata| async move { netdata.attach(&path, &pod).await });
    assert!(matches!(refused, Err(netdata::Error::NoAntiSpoofing { .. })), "{refused:?}");

    drop(input);
    owner.wait().unwrap();
    lan.a.attach(&netns, "second");
    assert!(host.exec("nft", &format!("list {table}")).text.contains("other_sender"));
}
