//! Tests the WireGuard rules, which work without the kernel module.

use netdata::podnet::wireguard;

use super::*;

#[test]
fn wireguard_blocks_plaintext_until_disabled() {
    let lan = Lan::new();
    let (here, there, neighbour) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"), lan.a.pod("pod-n"));
    let route = |node: &Node, to: &str| {
        eventually("a direct route", || {
            let routes = node.host.netns.ip("route show proto 109");
            if routes.contains(to) { Ok(()) } else { Err(routes) }
        });
    };
    route(&lan.a, "10.244.2.0/24");
    route(&lan.b, "10.244.1.0/24");
    let switch = |port| {
        let config = Config { wireguard: port, ..lan.a.config() };
        lan.a.host.on(async move {
            wireguard::apply_mode(&config, &netdata::podnet::links::Links::open().unwrap()).await.unwrap()
        });
    };

    // The direct routes still exist. Datagrams test each direction separately.
    switch(Some(wireguard::PORT));
    for (from, to) in [(&here, &there), (&there, &here)] {
        let address = to.at(9);
        from.netns
            .inside(move || std::net::UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"x", address).unwrap())
            .join()
            .unwrap();
    }
    eventually("both are dropped", || {
        let rules = lan.a.host.netns.exec("nft", &format!("list table ip {}", lan.a.names.encryption())).text;
        if rules.contains("saddr 10.244.0.0/16 counter packets 2 ") { Ok(()) } else { Err(rules) }
    });
    here.netns.call_all(neighbour.at(8080), &["pod-n"]);

    switch(None);
    here.netns.call_all(there.at(8080), &["pod-b"]);
    assert!(!tables(&lan.a).contains("wireguard") && !lan.a.dir.join("data/network/wireguard.key").exists());
}
