//! Checks traces and metrics against real connections.

use client::Key;
use netdata::{
    nft::frontend::Protocol,
    trace::{NextHop, Target, TraceRequest, TraceResult},
};

use super::*;

pub fn trace(node: &Node, from: Ipv4Addr, to: Target, port: u16) -> TraceResult {
    let request = TraceRequest { from: Some(IpAddr::from(from).into()), to, port, protocol: Protocol::Tcp };
    node.with_netdata(|netdata| async move { netdata.trace(request).await.unwrap() })
}

/// Returns a metric's value, or zero if it is absent.
fn metric(node: &Node, name: &str) -> f64 {
    let text = node.with_netdata(|netdata| async move { netdata.metrics().await });
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    line.unwrap_or_default()
}

#[test]
fn trace_and_metrics_match_real_traffic() {
    let lan = Lan::new();
    let (client, web) = (lan.a.pod("client"), lan.b.pod("web"));
    // `none` comes first, so that it has its rules once `web` responds.
    lan.api.put(SERVICES, service("none", json!({"clusterIP": "10.96.1.2"})));
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    lan.api.put(SLICES, slice("web", &[(&web.ip.to_string(), "node-b")]));
    client.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["web"]);
    for to in ["10.96.1.2:80", "10.96.1.1:81"] {
        eventually("it is refused", || match client.netns.call(socket_addr(to)) {
            Err(ErrorKind::ConnectionRefused) => Ok(()),
            other => Err(format!("{to}: {other:?}")),
        });
    }
    let labels_of = |service: &str| format!("{{namespace=\"default\",service=\"{service}\"");
    for name in [
        format!("minik8s_service_connections_total{}}}", labels_of("web")),
        format!("minik8s_service_refused_packets_total{},reason=\"no_endpoints\"}}", labels_of("none")),
        "minik8s_network_dropped_packets_total{reason=\"no_such_service\"}".to_owned(),
        "kubeproxy_sync_proxy_rules_duration_seconds_count".to_owned(),
    ] {
        // A sync is counted only after its rules have taken effect.
        eventually(&name, || if metric(&lan.a, &name) > 0.0 { Ok(()) } else { Err("zero".to_owned()) });
    }

    let result = trace(&lan.a, client.ip, Target::Service(Key::new("default", "web")), 80);
    let onward = NextHop { node: "node-b".to_owned(), from: client.ip.into(), to: web.addr(8080) };
    assert_eq!((result.failure, result.next_nodes), (None, vec![onward]), "{:?}", result.lines);
    let failure_on_port =
        |port| trace(&lan.b, client.ip, Target::Address(web.ip.into()), port).failure.unwrap_or_default();
    assert_eq!(failure_on_port(8080), "");
    assert!(failure_on_port(9).ends_with("no process is listening"), "{}", failure_on_port(9));
    let closed = trace(&lan.b, client.ip, Target::Address(web.ip.into()), 9);
    assert_eq!(closed.listening_at, Some([].into()));

    // A deny-all policy, `shy`, then a second one, `other`. Counters survive the table replacement.
    lan.api.put(
        PODS,
        json!({"metadata": {"name": "web", "namespace": "default", "uid": "web"}, "spec": {
        "nodeName": "node-b", "containers": []}}),
    );
    let deny_all = |name: &str| {
        json!({"metadata": {"name": name, "namespace": "default", "uid": name}, "spec": {
            "podSelector": {}, "policyTypes": ["Ingress"], "ingress": []}})
    };
    lan.api.put(api::POLICIES, deny_all("shy"));
    let dropped = |policy: &str| {
        let labels = format!("{{namespace=\"default\",policy=\"{policy}\",direction=\"ingress\"}}");
        metric(&lan.b, &format!("minik8s_network_policy_dropped_packets_total{labels}"))
    };
    // A timeout alone may be due to load, and the agent reads a table's counters only once `nft` has exited.
    let before = eventually("the policy counts drops", || match (client.netns.call(web.addr(8080)), dropped("shy")) {
        (Err(ErrorKind::TimedOut | ErrorKind::WouldBlock), count) if count > 0.0 => Ok(count),
        other => Err(format!("{other:?}")),
    });
    let failure = failure_on_port(8080);
    assert!(failure.ends_with("no rule of network policy default/shy allows it in"), "{failure}");
    lan.api.put(api::POLICIES, deny_all("other"));
    eventually("both policies are enforced", || match failure_on_port(8080) {
        failure if failure.contains("default/other, default/shy") => Ok(()),
        failure => Err(failure),
    });
    let other = eventually("the second policy counts drops too", || {
        assert!(client.netns.call(web.addr(8080)).is_err());
        Some(dropped("other")).filter(|count| *count > 0.0).ok_or_else(String::new)
    });
    assert!(dropped("shy") >= before + other, "{before} {other} {}", dropped("shy"));
}
