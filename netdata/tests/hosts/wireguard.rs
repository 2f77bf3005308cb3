//! Tests the WireGuard rules, which work without the kernel module.

use netdata::podnet::wireguard;

use super::*;

#[test]
fn wireguard_blocks_plaintext_until_disabled() {
    let lan = Lan::new();
    let (local_pod, remote_pod, neighbour) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"), lan.a.pod("pod-n"));
    let wait_for_route = |node: &Node, to: &str| {
        eventually("a direct route", || {
            let routes = node.host.netns.ip("route show proto 109");
            if routes.contains(to) { Ok(()) } else { Err(routes) }
        });
    };
    wait_for_route(&lan.a, "10.244.2.0/24");
    wait_for_route(&lan.b, "10.244.1.0/24");
    let set_wireguard_port = |port| {
        let config = Config { wireguard_port: port, ..lan.a.config() };
        lan.a.host.block_on(async move {
            wireguard::apply_mode(&config, &netdata::podnet::links::Links::open().unwrap()).await.unwrap()
        });
    };

    // The direct routes still exist. Datagrams test each direction separately.
    set_wireguard_port(Some(wireguard::PORT));
    for (from, to) in [(&local_pod, &remote_pod), (&remote_pod, &local_pod)] {
        let address = to.addr(9);
        from.netns
            .spawn_inside(move || std::net::UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"x", address).unwrap())
            .join()
            .unwrap();
    }
    eventually("both are dropped", || {
        let rules = lan.a.host.netns.exec("nft", &format!("list table ip {}", lan.a.names.wireguard_table())).text;
        // Both datagrams have a pod source, so the first rule counts both.
        if rules.contains("saddr 10.244.0.0/16 counter packets 2 ") { Ok(()) } else { Err(rules) }
    });
    local_pod.netns.connect_until_all_reply(neighbour.addr(8080), &["pod-n"]);

    set_wireguard_port(None);
    local_pod.netns.connect_until_all_reply(remote_pod.addr(8080), &["pod-b"]);
    assert!(!tables(&lan.a).contains("wireguard") && !lan.a.dir.join("data/network/wireguard.key").exists());
}
