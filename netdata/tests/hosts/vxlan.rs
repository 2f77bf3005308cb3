//! VXLAN between nodes that share a link.

use client::events::EventNote;

use super::{
    probes::{nft, set_ready_condition},
    *,
};

/// Waits until both nodes route to each other's pods through `link`, in all families.
pub fn wait_for_routes(lan: &Lan, link: &str) {
    for (node, peer_number) in [(&lan.a, 2), (&lan.b, 1)] {
        for family in node.config().cluster_cidr.families() {
            let query = match family {
                Family::V4 => format!("route show 10.244.{peer_number}.0/24"),
                Family::V6 => format!("-6 route show fd00:10:244:{peer_number}::/64"),
            };
            eventually(&format!("{} routes through {link}", node.name), || match node.host.netns.ip(&query) {
                route if route.contains(&format!("dev {link}")) && route.lines().count() == 1 => Ok(()),
                route => Err(route),
            });
        }
    }
}

/// The switch drops packets with pod addresses, as cloud networks do. Only one of the nodes runs the self-test.
#[test]
fn blocked_direct_route_falls_back_to_vxlan() {
    let mut lan = Lan::new();
    nft(
        &lan.switch,
        "add table bridge cloud ; add chain bridge cloud check { type filter hook forward priority 0 ; \
         ip saddr 10.244.0.0/16 drop ; ip daddr 10.244.0.0/16 drop ; }",
    );
    let (pod_a, pod_b) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"));
    wait_for_routes(&lan, "uplink");
    assert!(pod_a.netns.call(pod_b.addr(8080)).is_err());
    lan.b.host.netns.serve_at("agent", socket_addr("192.168.77.2:8080"));
    for (node, number) in [(&lan.a, 1), (&lan.b, 2)] {
        set_ready_condition(&lan.api, node, number, "True");
    }
    let ((event_tx, events), client) = (mpsc::channel(), lan.api.client());
    lan.a.with_netdata(|netdata| async move {
        tokio::spawn(async move {
            netdata.self_test(&client, &move |note: EventNote| drop(event_tx.send(note.message))).await
        });
    });
    for expected in ["trying VXLAN, which needs UDP port 8472", "are reachable again"] {
        let message = events.recv_timeout(TEST_TIMEOUT * 6).unwrap();
        assert!(message.ends_with(expected), "{message}");
    }
    assert_eq!(pod_b.netns.connect_until_all_reply(pod_a.addr(8080), &["pod-a"]), [pod_b.ip.to_string()]);
    pod_a.netns.download(&pod_b.netns, pod_b.addr(7070));

    // The decision is in the Nodes, so a restarted agent sets the tunnel up again without a probe.
    lan.b.stop_agent();
    lan.b.host.netns.ip(&format!("link del {}", lan.b.names.vxlan));
    lan.b.start(&lan.api);
    pod_a.netns.connect_until_all_reply(pod_b.addr(8080), &["pod-b"]);
}

#[test]
fn forced_vxlan_is_used_once_the_peer_agrees() {
    let mut lan = Lan::of(&[Family::V4, Family::V6]);
    let (pod_a, pod_b) = (lan.a.pod("pod-a"), Netns::new("pod-b"));
    let ips = lan.b.attach_all(&pod_b, "pod-b");
    pod_b.serve_at("pod-b", (Family::V6.unspecified(), 8080).into());
    let assert_connected_through = |lan: &Lan, link: &str| {
        wait_for_routes(lan, link);
        for ip in ips.iter() {
            pod_a.netns.connect_until_all_reply((ip, 8080), &["pod-b"]);
        }
    };
    assert_connected_through(&lan, "uplink");

    // A stopped agent keeps its direct routes and never agrees.
    lan.b.stop_agent();
    lan.a.stop_agent();
    lan.a.host.netns.ip("route del 10.244.2.0/24");
    lan.a.force_vxlan = true;
    lan.a.start(&lan.api);
    assert_connected_through(&lan, "uplink");

    lan.b.start(&lan.api);
    // The names of both VXLAN devices start with `mk8s`.
    assert_connected_through(&lan, "mk8s");

    lan.a.stop_agent();
    lan.a.force_vxlan = false;
    lan.a.start(&lan.api);
    assert_connected_through(&lan, "uplink");
}
