//! Ports and pool addresses that several objects ask for, called from a host on the nodes' subnet.

use anyhow::{Result, ensure};
use e2e::{Cluster, objects, wait::seconds};
use serde_json::json;

const SHARED_IP: &str = "10.77.0.205";

#[test]
fn later_claims_get_their_own_ports_and_addresses() -> Result<()> {
    let cluster =
        Cluster::start_with_server_flags("addr", &["a"], &["--load-balancer-pool", "10.77.0.201-10.77.0.209"])?;
    cluster.apply(&objects::gateway_crds())?;
    cluster.create(&objects::web_server("a"))?;
    ingress_keeps_its_port(&cluster)?;
    services_share_an_address(&cluster)?;
    gateways_share_a_port(&cluster)
}

fn ingress_keeps_its_port(cluster: &Cluster) -> Result<()> {
    let node = cluster.workers[0].host.address.to_string();
    cluster.create(&[objects::ingress("web", "/", json!({}))])?;
    cluster.wait("the reservation", seconds(30), || {
        Ok(cluster.kubectl(&["get", "namespace", "kube-system", "-o=json"])?.contains("TCP/80").then_some(()))
    })?;
    let container = json!({"name": "c", "image": "nginx:latest", "ports": [{"containerPort": 80, "hostPort": 80}]});
    cluster.create(&[
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "later"},
            "spec": {"externalIPs": [node], "ports": [{"port": 80}]}}),
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "later"}, "spec": {"containers": [container]}}),
    ])?;
    cluster.wait_for_events("later", "ExternalIPRefused")?;
    cluster.wait_for_events("later", "FailedScheduling")?;
    wait_for_web(cluster, "web.test", &node)?;
    cluster.kubectl(&["delete", "service/later", "ingress/web"])?;
    cluster.kubectl(&["wait", "--for=condition=PodScheduled", "pod/later"]).map(drop)
}

fn services_share_an_address(cluster: &Cluster) -> Result<()> {
    let service = |name: &str, port: u16| {
        json!({"apiVersion": "v1", "kind": "Service",
            "metadata": {"name": name, "annotations": {"metallb.universe.tf/allow-shared-ip": "web"}},
            "spec": {"type": "LoadBalancer", "loadBalancerIP": SHARED_IP, "externalTrafficPolicy": "Local",
                "selector": {"app": "web"}, "ports": [{"port": port, "targetPort": 80}]}})
    };
    cluster.create(&[service("first", 81), service("second", 82)])?;
    wait_for_web(cluster, "any.test", &format!("{SHARED_IP}:81"))?;
    wait_for_web(cluster, "any.test", &format!("{SHARED_IP}:82"))?;
    // Among equal claims, nodes prefer the earlier name. Nothing listens on the new target port.
    let patch = r#"{"spec": {"ports": [{"port": 82, "targetPort": 1}]}}"#;
    cluster.kubectl(&["patch", "service", "first", "--type=merge", "-p", patch])?;
    cluster.wait("the old port to close", seconds(30), || {
        Ok(cluster.client_host.curl(&format!("http://{SHARED_IP}:81/")).err())
    })?;
    wait_for_web(cluster, "any.test", &format!("{SHARED_IP}:82"))
}

fn gateways_share_a_port(cluster: &Cluster) -> Result<()> {
    let node = cluster.workers[0].host.address.to_string();
    for (name, requested, address) in [
        ("outside", json!([]), node.as_str()),
        ("private", json!([]), "10.77.0.201"),
        ("pinned", json!([{"value": "10.77.0.209"}]), "10.77.0.209"),
    ] {
        let host = format!("{name}.test");
        cluster.create(&[
            json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "metadata": {"name": name},
                "spec": {"gatewayClassName": "minik8s", "addresses": requested,
                    "listeners": [{"name": "http", "port": 8080, "protocol": "HTTP"}]}}),
            json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": name},
                "spec": {"parentRefs": [{"name": name}], "hostnames": [host],
                    "rules": [{"backendRefs": [{"name": "web", "port": 80}]}]}}),
        ])?;
        wait_for_web(cluster, &host, &format!("{address}:8080"))?;
        cluster.wait("the Gateway's status", seconds(30), || {
            let listed = cluster.kubectl(&["get", "gateway", name, "-o=jsonpath={.status.addresses[*].value}"])?;
            Ok((listed == address).then_some(()))
        })?;
    }
    let leaked = cluster.client_host.curl(&format!("-H 'Host: private.test' http://{node}:8080/"));
    ensure!(leaked.is_err(), "the private Gateway answers at the node's address: {leaked:?}");
    Ok(())
}

fn wait_for_web(cluster: &Cluster, host: &str, address: &str) -> Result<()> {
    cluster.wait(&format!("{host} at {address}"), seconds(60), || {
        let page = cluster.client_host.curl(&format!("-H 'Host: {host}' http://{address}/"))?;
        Ok((page.trim() == "web").then_some(()))
    })
}
