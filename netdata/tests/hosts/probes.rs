//! The pod connectivity self-test.

use client::events::EventNote;

use super::{links::behind_router, *};

/// Sets a Node's Ready condition, with the kubelet on port 8080.
pub fn set_ready_condition(api: &Api, node: &Node, number: u8, ready: &str) {
    let mut object = api::node(&node.name, &node.ip, &format!("10.244.{number}.0/24,fd00:10:244:{number}::/64"));
    object["status"]["conditions"] = json!([{"type": "Ready", "status": ready}]);
    object["status"]["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": 8080}});
    api.put(NODES, object);
}

pub fn nft(netns: &Netns, args: &str) {
    let Output { success, text } = netns.exec("nft", args);
    assert!(success, "{text}");
}

#[test]
fn self_test_reports_blocked_paths_and_recovery() {
    let lan = Lan::of(&[Family::V4, Family::V6]);
    let remote_node = behind_router(&lan, 1500);
    remote_node.host.netns.serve_at("agent", socket_addr("192.168.78.3:8080"));
    // IPv4: the tunnel to c is blocked and b ignores pings. IPv6: the tunnel is open, but large packets to b are
    // dropped.
    nft(
        &lan.switch,
        "add table ip wall ; add chain ip wall on { type filter hook forward priority 0 ; udp dport 8472 drop ; }",
    );
    lan.b.host.netns.exec("sysctl", "-qw net.ipv4.icmp_echo_ignore_all=1");
    lan.switch.ip("link set p2 mtu 1400");
    let (event_tx, event_rx) = mpsc::channel();
    let client = lan.api.client();
    lan.a.with_netdata(|netdata| async move {
        tokio::spawn(async move {
            netdata.self_test(&client, &move |note: EventNote| drop(event_tx.send(note.message))).await
        });
    });
    for (node, number) in [(&lan.a, 1), (&lan.b, 2), (&remote_node, 3)] {
        set_ready_condition(&lan.api, node, number, "True");
    }
    let next_two_events = || {
        let mut messages = [(); 2].map(|()| event_rx.recv_timeout(TEST_TIMEOUT * 6).unwrap());
        messages.sort();
        messages
    };
    let expected = [
        "pods on node node-b (fd77::2) are unreachable for packets of 1500 bytes: set the MTU of both nodes' interfaces to that \
         of the path between fd77::1 and fd77::2",
        "pods on node node-c (192.168.78.3) are unreachable: UDP port 8472 between 192.168.77.1 and 192.168.78.3 is blocked",
    ];
    assert_eq!(next_two_events(), expected);

    nft(&lan.switch, "delete table ip wall");
    lan.switch.ip("link set p2 mtu 1500");
    let recovered =
        ["pods on node node-b (fd77::2) are reachable again", "pods on node node-c (192.168.78.3) are reachable again"];
    assert_eq!(next_two_events(), recovered);
}
