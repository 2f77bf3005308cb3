//! Nodes of several clusters on one host.

use super::*;

/// Snapshots the host's rules, interfaces, addresses, routes and sysctls.
pub fn snapshot(netns: &Netns) -> Vec<String> {
    let setting = |name: &str| netns.exec("cat", &format!("/proc/sys/net/ipv4/{name}")).text;
    vec![
        netns.exec("nft", "-s list ruleset").text,
        netns.ip("-4 -o addr"),
        netns.ip("-o link"),
        netns.ip("-4 route show table all"),
        setting("ip_forward"),
        setting("conf/all/send_redirects"),
    ]
}

#[test]
fn clusters_on_one_host_are_isolated() {
    let lan = Lan::new();
    let pod_a = lan.a.pod("pod-a");
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    lan.api.put(SLICES, slice("web", &[(&pod_a.ip.to_string(), "node-a")]));
    pod_a.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-a"]);
    let baseline = snapshot(&lan.a.host.netns);

    // A cluster with conflicting ranges is rejected without changing anything.
    let second_api = Api::default();
    second_api.put(NAMESPACES, api::namespace("default"));
    for (ranges, expected) in [
        (Ranges { pods: "10.244.0.0/16", services: "10.97.0.0/16" }, "pod CIDR 10.244.0.0/16 overlaps pod CIDR"),
        (Ranges { pods: "10.245.0.0/16", services: "10.96.0.0/16" }, "service CIDR 10.96.0.0/16 overlaps service CIDR"),
        (
            Ranges { pods: "192.168.0.0/16", services: "10.97.0.0/16" },
            "contains 192.168.77.1, which is assigned to interface uplink",
        ),
    ] {
        let error = Node::on_same_host(&lan.a, "0000000b", ranges).try_start(&second_api).unwrap_err();
        assert!(error.contains(expected) && error.contains("such as --cluster-cidr 10.245.0.0/16"), "{error}");
        assert!(snapshot(&lan.a.host.netns) == baseline, "something was changed");
    }

    // A cluster with its own ranges works alongside the first.
    second_api.put(NODES, api::node("node-a", "192.168.77.1", "10.245.1.0/24"));
    let mut second = Node::on_same_host(&lan.a, "0000000b", Ranges { pods: "10.245.0.0/16", services: "10.97.0.0/16" });
    second.start(&second_api);
    let (pod_s, pod_t) = (second.pod("pod-s"), second.pod("pod-t"));
    second_api.put(SERVICES, service("web", json!({"clusterIP": "10.97.1.1"})));
    second_api.put(SLICES, slice("web", &[(&pod_s.ip.to_string(), "node-a")]));
    // Client IPs are preserved in both clusters.
    assert_eq!(pod_t.netns.connect_until_all_reply(socket_addr("10.97.1.1:80"), &["pod-s"]), [pod_t.ip.to_string()]);
    let neighbour = lan.a.pod("pod-a2");
    assert_eq!(
        neighbour.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-a"]),
        [neighbour.ip.to_string()]
    );

    // Removing the second leaves the first and the sysctls unchanged.
    second.with_netdata(|netdata| async move { netdata.remove_all().await.unwrap() });
    drop(neighbour.netns);
    lan.a.with_netdata(|netdata| async move { netdata.detach("pod-a2").await.unwrap() });
    eventually("the host returns to the single-cluster state", || {
        let now = snapshot(&lan.a.host.netns);
        let differing = now.iter().zip(&baseline).find(|(now, baseline)| now != baseline);
        differing.map_or(Ok(()), |(now, baseline)| Err(format!("{now}\ninstead of\n{baseline}")))
    });
    pod_a.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-a"]);

    // In reverse order: the remaining cluster keeps working after the first is removed.
    let mut second = Node::on_same_host(&lan.a, "0000000b", Ranges { pods: "10.245.0.0/16", services: "10.97.0.0/16" });
    second.start(&second_api);
    let (pod_s, pod_t) = (second.pod("pod-s"), second.pod("pod-t"));
    second_api.put(SLICES, slice("web", &[(&pod_s.ip.to_string(), "node-a")]));
    lan.a.with_netdata(|netdata| async move { netdata.remove_all().await.unwrap() });
    assert_eq!(pod_t.netns.connect_until_all_reply(socket_addr("10.97.1.1:80"), &["pod-s"]), [pod_t.ip.to_string()]);
    second.with_netdata(|netdata| async move { netdata.remove_all().await.unwrap() });
    assert_eq!(
        lan.a.host.netns.exec("cat", "/proc/sys/net/ipv4/ip_forward").text,
        "0\n",
        "the original sysctl is restored"
    );
}
