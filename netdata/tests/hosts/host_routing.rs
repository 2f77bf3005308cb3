//! Other programs change the host's routing under a running node.

use client::events::EventNote;
use netdata::trace::Target;

use super::{probes::set_ready_condition, trace::trace, *};

/// Adds the routes of a Tailscale exit node that allows access to the LAN.
fn add_vpn(host: &Netns, priority: u32) {
    host.ip("link add vpn0 up type veth peer name vpn1");
    host.ip("link set vpn1 up");
    host.ip("route add throw 192.168.77.0/24 table 52");
    host.ip("route add default dev vpn0 table 52");
    host.ip(&format!("rule add pref {priority} lookup 52"));
}

fn wait_for_rules(host: &Netns, count: usize) {
    eventually("the node's policy rules", || match host.exec("ip", "rule").text {
        rules if rules.matches("proto 109").count() == count => Ok(()),
        rules => Err(rules),
    });
}

fn start_self_test(lan: &Lan) -> mpsc::Receiver<EventNote> {
    let (sender, events) = mpsc::channel();
    let client = lan.api.client();
    lan.a.with_netdata(|netdata| async move {
        tokio::spawn(async move { netdata.self_test(&client, &move |note| drop(sender.send(note))).await });
    });
    events
}

#[test]
fn forwarding_is_turned_on_again() {
    let lan = Lan::of(&[Family::V4, Family::V6]);
    for setting in ["net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"] {
        assert!(lan.a.host.netns.exec("sysctl", &format!("-qw {setting}=0")).success);
        eventually(setting, || match lan.a.host.netns.exec("sysctl", &format!("-n {setting}")).text {
            value if value.trim() == "1" => Ok(()),
            value => Err(value),
        });
    }
}

#[test]
fn vpn_does_not_capture_pod_traffic() {
    let lan = Lan::new();
    let (client, web) = (lan.a.pod("client"), lan.b.pod("web"));
    let host = &lan.a.host.netns;
    add_vpn(host, 5270);
    wait_for_rules(host, 2);
    client.netns.connect_until_all_reply(web.addr(8080), &["web"]);
    assert_eq!(trace(&lan.a, client.ip, Target::Address(web.ip.into()), 8080).failure, None);

    // As systemd-networkd does when it restarts.
    host.ip("rule del pref 2500");
    wait_for_rules(host, 2);
    host.ip("rule del pref 5270");
    wait_for_rules(host, 0);

    host.ip("rule add pref 5270 lookup 52");
    wait_for_rules(host, 2);
    lan.a.with_netdata(|netdata| async move { netdata.remove_all().await.unwrap() });
    wait_for_rules(host, 0);
}

#[test]
fn earlier_policy_rule_is_named() {
    let lan = Lan::new();
    let (client, web) = (lan.a.pod("client"), lan.b.pod("web"));
    client.netns.connect_until_all_reply(web.addr(8080), &["web"]);
    add_vpn(&lan.a.host.netns, 100);
    lan.a.host.netns.ip("route add throw 10.244.1.0/24 table 52");
    let failure = trace(&lan.a, client.ip, Target::Address(web.ip.into()), 8080).failure.unwrap();
    assert!(failure.ends_with("routes it through vpn0, by a policy rule for table 52 (see `ip rule`)"), "{failure}");

    let events = start_self_test(&lan);
    for (node, number) in [(&lan.a, 1), (&lan.b, 2)] {
        set_ready_condition(&lan.api, node, number, "True");
    }
    let message = events.recv_timeout(TEST_TIMEOUT * 6).unwrap().message;
    assert!(message.ends_with("sends packets for 10.244.2.0/24 to routing table 52; see `ip rule`"), "{message}");
}
