//! Recovery from `nft flush ruleset`.

use super::*;

/// A change rejected because its table is gone must still trigger conntrack cleanup.
#[test]
fn stale_udp_flow_is_deleted_after_rejected_change() {
    let lan = Lan::new();
    let (client, first, second) = (lan.a.pod("client"), lan.b.pod("first"), lan.b.pod("second"));
    lan.api.put(SERVICES, service("dgram", json!({"clusterIP": "10.96.2.4"})));
    lan.api.put(SLICES, slice("dgram", &[(&first.ip.to_string(), "node-b")]));
    let (expect_server, replied) = udp_client(&client.netns, socket_addr("10.96.2.4:80"));
    expect_server.send("first").unwrap();
    replied.recv_timeout(TEST_TIMEOUT * 2).unwrap();
    lan.a.host.netns.exec("nft", "flush ruleset");
    lan.api.put(SLICES, slice("dgram", &[(&second.ip.to_string(), "node-b")]));
    expect_server.send("second").unwrap();
    replied.recv_timeout(TEST_TIMEOUT * 2).unwrap();
}

/// Without waiting for the periodic check or for another change.
#[test]
fn flushed_rules_are_restored_immediately() {
    let lan = Lan::new();
    let (client, web, isolated) = (lan.a.pod("client"), lan.b.pod("web"), lan.a.pod("isolated"));
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    lan.api.put(SLICES, slice("web", &[(&web.ip.to_string(), "node-b")]));
    lan.api.put(
        PODS,
        json!({"metadata": {"name": "isolated", "namespace": "default", "uid": "isolated"}, "spec": {
            "nodeName": "node-a", "containers": []}}),
    );
    let policy = json!({"podSelector": {}, "policyTypes": ["Ingress"]});
    lan.api
        .put(api::POLICIES, json!({"metadata": {"name": "deny", "namespace": "default", "uid": "p"}, "spec": policy}));
    let assert_rules_apply = || {
        client.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["web"]);
        eventually("the policy is enforced", || match client.netns.call(isolated.addr(8080)) {
            Err(ErrorKind::TimedOut | ErrorKind::WouldBlock) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    assert_rules_apply();
    for _ in 0..3 {
        lan.a.host.netns.exec("nft", "flush ruleset");
        assert_rules_apply();
    }
}

/// A connection that starts while the rules are gone is tracked without NAT, and succeeds only once its conntrack entry
/// is deleted.
#[test]
fn service_traffic_resumes_after_ruleset_flush() {
    let lan = Lan::new();
    let (client, web) = (lan.a.pod("client"), lan.b.pod("web"));
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    lan.api.put(SLICES, slice("web", &[(&web.ip.to_string(), "node-b")]));
    let to = socket_addr("10.96.1.1:80");
    client.netns.connect_until_all_reply(to, &["web"]);
    let connect =
        || client.netns.spawn_inside(move || TcpStream::connect_timeout(&to, TEST_TIMEOUT).map(drop)).join().unwrap();
    lan.a.host.netns.exec("nft", "flush ruleset");
    connect().unwrap();
    // A change that finds the table missing also restores it.
    lan.a.host.netns.exec("nft", "flush ruleset");
    lan.api.put(SERVICES, service("other", json!({"clusterIP": "10.96.1.2"})));
    connect().unwrap();
}
