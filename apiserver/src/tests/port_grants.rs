//! Node ports, and the ports that other namespaces are granted at the node addresses.

use kinds::built_in::core::service::port_grant::CONDITION;

use super::*;

/// The Services of a namespace other than that of [`SERVICES`].
const OTHER_SERVICES: &str = "/api/v1/namespaces/kube-public/services";

/// Starts a cluster with the node ports 30000 and 30001, a node at 192.0.2.1, and the Service `holder` in another
/// namespace.
async fn start() -> Cluster {
    let cluster = Cluster::start().await;
    let cluster = cluster.restart(|config, _| config.node_ports = "30000-30001".parse().unwrap()).await;
    let status = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]});
    let node = json!({"metadata": {"name": "a"}, "status": status});
    assert_eq!(cluster.call("POST", "/api/v1/nodes", node).await.code, 201);
    let holder = json!({"metadata": {"name": "holder"}, "spec": {"ports": [{"port": 30000}]}});
    assert_eq!(cluster.call("POST", OTHER_SERVICES, holder).await.code, 201);
    cluster
}

/// Writes the grant of `holder`, as the controller does. Returns the status code.
async fn grant(cluster: &Cluster, message: &str) -> u16 {
    let condition = json!({"type": CONDITION, "status": "True", "reason": "Granted", "message": message,
        "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let patch = json!({"status": {"conditions": [condition]}});
    cluster.patch(&format!("{OTHER_SERVICES}/holder/status"), "merge-patch", patch).await.code
}

fn node_port(name: &str, number: u16) -> Value {
    json!({"metadata": {"name": name}, "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": number}]}})
}

#[tokio::test]
async fn granted_port_is_no_node_port_of_another_namespace() {
    let cluster = start().await;
    for (message, services, expected) in [
        ("TCP/30000 at nodes", SERVICES, 422),
        ("TCP/30000 at nodes", OTHER_SERVICES, 201),
        ("TCP/30000 at 192.0.2.1", SERVICES, 422),
        ("TCP/30000 at 198.51.100.1", SERVICES, 201),
        ("TCP/30000 at no shared address", SERVICES, 201),
        ("UDP/30000 at nodes", SERVICES, 422),
    ] {
        assert_eq!(grant(&cluster, message).await, 200, "{message}");
        let reply = cluster.call("POST", &format!("{services}?dryRun=All"), node_port("explicit", 30000)).await;
        assert_eq!(reply.code, expected, "{message} {services}: {}", reply.body);
    }
    let first = cluster.call("POST", SERVICES, node_port("first", 0)).await.body;
    assert_eq!(first["spec"]["ports"][0]["nodePort"], 30001, "{first}");
    assert_eq!(cluster.call("POST", SERVICES, node_port("second", 0)).await.code, 422, "no port is left");
}

#[tokio::test]
async fn node_port_is_not_granted_to_another_namespace() {
    let cluster = start().await;
    assert_eq!(cluster.call("POST", SERVICES, node_port("first", 30000)).await.code, 201);
    assert_eq!(cluster.call("POST", OTHER_SERVICES, node_port("own", 30001)).await.code, 201);
    for (message, expected) in [
        ("TCP/30000 at nodes", 409),
        ("TCP/30000 at 192.0.2.1", 409),
        ("TCP/30000 at 198.51.100.1", 200),
        ("TCP/30001,UDP/30000 at nodes", 200),
    ] {
        assert_eq!(grant(&cluster, message).await, expected, "{message}");
    }
    let to_udp = json!({"spec": {"ports": [{"port": 80, "nodePort": 30000, "protocol": "UDP"}]}});
    let rejected = cluster.patch(&format!("{SERVICES}/first"), "merge-patch", to_udp).await.body;
    assert_eq!(rejected["details"]["causes"][0]["field"], "spec.ports[0].nodePort", "{rejected}");
}
