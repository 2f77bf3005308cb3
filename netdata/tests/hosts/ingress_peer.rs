//! NetworkPolicies and the built-in ingress. The test connects and listens on the hosts, as the ingress does.

use netdata::{
    nft::frontend::Protocol,
    trace::{Target, TraceRequest},
};
use serde_json::Value;

use super::*;

/// Isolates all pods in both directions, except from and to one peer.
fn allow_only(lan: &Lan, peer: &Value) {
    let spec = json!({"policyTypes": ["Ingress", "Egress"], "ingress": [{"from": [peer]}], "egress": [{"to": [peer]}]});
    let policy = json!({"metadata": {"name": "p", "namespace": "default", "uid": "p"}, "spec": spec});
    lan.api.put("/apis/networking.k8s.io/v1/networkpolicies", policy);
}

/// Waits until a connection has the expected result, and checks that the trace on `node` agrees.
fn expect_verdict(node: &Node, (client, source): (&Netns, &str), to: SocketAddr, is_allowed: bool) {
    eventually(&format!("{source} to {to} is allowed: {is_allowed}"), || match client.call(to) {
        Ok(_) if is_allowed => Ok(()),
        Err(ErrorKind::TimedOut) if !is_allowed => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let from = Some(source.parse().unwrap());
    let request = TraceRequest { from, to: Target::Address(to.ip()), port: to.port(), protocol: Protocol::Tcp };
    let trace = node.with_netdata(move |netdata| async move { netdata.trace(request).await.unwrap() });
    assert_eq!(trace.failure.is_none(), is_allowed, "{trace:?}");
}

#[test]
fn ingress_counts_as_pod_of_kube_system() {
    let mut lan = Lan::of(&[Family::V4, Family::V6]);
    lan.a.stop_agent();
    lan.a.force_vxlan = true;
    lan.a.start(&lan.api);
    vxlan::wait_for_routes(&lan, "mk8s");
    let (pod, labels) = (lan.b.pod("web"), json!({"kubernetes.io/metadata.name": "kube-system"}));
    let pod_ip = pod.ip.to_string();
    lan.api.put(NAMESPACES, json!({"metadata": {"name": "kube-system", "labels": labels}}));
    lan.api.put(PODS, json!({"metadata": {"name": "web", "namespace": "default", "uid": "web"}}));
    let ports = json!([{"name": "web", "port": 80, "nodePort": 30080}]);
    lan.api.put(SERVICES, service("web", json!({"type": "NodePort", "clusterIP": "10.96.1.1", "ports": ports})));
    lan.api.put(SLICES, slice("web", &[(&pod_ip, "node-b")]));
    let [node_port, own_ingress, other_ingress, other_process] =
        ["192.168.77.1:30080", "192.168.77.2:80", "192.168.77.1:80", "192.168.77.1:81"].map(socket_addr);
    for (node, address) in [(&lan.b, own_ingress), (&lan.a, other_ingress), (&lan.a, other_process)] {
        node.host.netns.serve_at("host", address);
    }
    assert_eq!(lan.external.connect_until_all_reply(node_port, &["web"]), ["10.244.1.0"]);

    let from_pod = (&pod.netns, &*pod_ip);
    for (peer, is_allowed) in [
        (json!({"podSelector": {}}), false),
        (json!({"namespaceSelector": {}}), true),
        (json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}), false),
        (json!({"namespaceSelector": {"matchLabels": labels}}), true),
    ] {
        allow_only(&lan, &peer);
        expect_verdict(&lan.b, (&lan.a.host.netns, "10.244.1.1"), pod.addr(8080), is_allowed);
        expect_verdict(&lan.b, from_pod, own_ingress, is_allowed);
    }
    expect_verdict(&lan.b, from_pod, other_ingress, true);
    expect_verdict(&lan.b, from_pod, other_process, false);
    assert_eq!(lan.external.call(node_port), Err(ErrorKind::TimedOut), "a masqueraded client is not the ingress");
}
