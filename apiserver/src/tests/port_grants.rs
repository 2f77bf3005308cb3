//! Node ports, and the ports that other namespaces are granted at the node addresses.

use std::{collections::BTreeSet, net::IpAddr};

use controllers::loadbalancer::{Servers, host_addresses};
use kinds::built_in::core::service::port_grant::{CONDITION, PROGRAM_PORTS_ANNOTATION};

use super::*;
use crate::registry::allocations::port_fence;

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
        ("UDP/30000 at nodes", SERVICES, 201),
        ("TCP/30000,UDP/30000,UDP/30001 at nodes", SERVICES, 422),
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

/// Returns whether a write that read the store at `revision` could still claim the port numbers.
async fn can_claim(cluster: &Cluster, numbers: impl IntoIterator<Item = u16>, revision: u64) -> bool {
    let compare = port_fence::unclaimed_since(&BTreeSet::from_iter(numbers), revision);
    let store = &cluster.server.app.storage.store;
    store.txn(store::Txn { compare, ..store::Txn::default() }).await.unwrap().succeeded
}

#[tokio::test]
async fn claim_fails_only_concurrent_claims_to_its_ports() {
    let cluster = Cluster::start().await;
    let holder = json!({"metadata": {"name": "holder"}, "spec": {"ports": [{"port": 30000}]}});
    assert_eq!(cluster.call("POST", OTHER_SERVICES, holder).await.code, 201);
    let revision = || cluster.server.app.storage.store.snapshot().revision();

    let before_grant = revision();
    let ports: Vec<String> = (31000..32000).map(|number| format!("TCP/{number}")).collect();
    assert_eq!(grant(&cluster, &format!("{} at nodes", ports.join(","))).await, 200);
    for (number, expected) in [(3100, true), (30999, true), (31000, false), (31999, false), (32000, true)] {
        assert_eq!(can_claim(&cluster, [number], before_grant).await, expected, "{number}");
    }

    let before_allocation = revision();
    assert_eq!(cluster.call("POST", SERVICES, node_port("first", 30500)).await.code, 201);
    assert!(!can_claim(&cluster, 30000..31000, before_allocation).await);
    assert!(can_claim(&cluster, 30501..32768, before_allocation).await);

    let before_protocol = revision();
    let to_udp = json!({"spec": {"ports": [{"port": 80, "nodePort": 30500, "protocol": "UDP"}]}});
    assert_eq!(cluster.patch(&format!("{SERVICES}/first"), "merge-patch", to_udp).await.code, 200);
    assert!(!can_claim(&cluster, [30500], before_protocol).await);
}

#[tokio::test]
async fn server_and_controller_count_the_same_node_addresses() {
    let cluster = start().await;
    assert_eq!(cluster.call("POST", SERVICES, node_port("first", 30000)).await.code, 201);
    let ips: Vec<IpAddr> = (1..=20).map(|n| IpAddr::from([203, 0, 113, n])).collect();
    let address = |(ip, address_type)| json!({"type": address_type, "address": ip});
    let addresses: Vec<Value> = ips.iter().zip(["InternalIP", "ExternalIP"].into_iter().cycle()).map(address).collect();
    let node = json!({"metadata": {"name": "b"}, "status": {"addresses": addresses}});
    assert_eq!(cluster.call("POST", "/api/v1/nodes", node.clone()).await.code, 201);
    let counted = host_addresses(&Servers::default(), &[Arc::new(serde_json::from_value(node).unwrap())]);
    assert!(counted.len() < ips.len(), "the node must have more addresses than count");
    for ip in ips {
        let expected = if counted.contains(&ip) { 409 } else { 200 };
        assert_eq!(grant(&cluster, &format!("TCP/30000 at {ip}")).await, expected, "{ip}");
    }
}

#[tokio::test]
async fn port_of_a_program_is_no_node_port() {
    let cluster = start().await;
    let patch = json!({"metadata": {"annotations": {PROGRAM_PORTS_ANNOTATION: "TCP/22,TCP/30000"}}});
    assert_eq!(cluster.patch("/api/v1/nodes/a", "merge-patch", patch).await.code, 200);
    let refused = cluster.call("POST", SERVICES, node_port("named", 30000)).await;
    assert_eq!(refused.code, 422);
    assert!(refused.body.to_string().contains("node a reports that a program"), "{}", refused.body);
    let allocated = cluster.call("POST", SERVICES, node_port("any", 0)).await;
    assert_eq!(allocated.body["spec"]["ports"][0]["nodePort"], 30001, "{}", allocated.body);

    let patch = json!({"metadata": {"annotations": {PROGRAM_PORTS_ANNOTATION: "TCP/22"}}});
    assert_eq!(cluster.patch("/api/v1/nodes/a", "merge-patch", patch).await.code, 200);
    assert_eq!(cluster.call("POST", SERVICES, node_port("named", 30000)).await.code, 201);
}
