//! The example manifests from the documentation: pods on two nodes reach each other by IP and by name.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use e2e::{Cluster, wait::seconds};
use serde_json::Value;

const WEB_APP: &str = include_str!("../../manifests/web-app.yaml");
const HELLO_WORLD: &str = include_str!("../../manifests/hello-world.yaml");
const REPLICATION_CONTROLLER: &str = include_str!("../../manifests/replication-controller.yaml");

fn string_at<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

#[test]
fn example_manifests_run() -> Result<()> {
    let cluster = Cluster::start("web", &["a", "b disk=ssd"])?;
    web_app(&cluster)?;
    hello_world(&cluster)?;
    crate::volumes::volume_moves_with_its_pod(&cluster)?;
    replication_controller(&cluster)
}

/// A pod reaches one on another node by pod IP, cluster IP and DNS name, with its source address preserved.
fn web_app(cluster: &Cluster) -> Result<()> {
    cluster.apply(WEB_APP)?;
    let pods = cluster.pods_ready("app=web-app", 2, seconds(60))?;
    let nodes: BTreeSet<&str> = pods.iter().map(|p| string_at(p, "/spec/nodeName")).collect();
    ensure!(nodes == BTreeSet::from(["a", "b"]), "on {nodes:?}");
    let names: Vec<&str> = pods.iter().map(|p| string_at(p, "/metadata/name")).collect();
    let addresses: Vec<&str> = pods.iter().map(|p| string_at(p, "/status/podIP")).collect();
    ensure!(addresses[0] != addresses[1] && addresses.iter().all(|a| a.starts_with("10.244.")), "{addresses:?}");

    let service = cluster.get("service web-app-service")?;
    let cluster_ip = string_at(&service[0], "/spec/clusterIP").to_owned();
    let curl = |from: &str, url: &str| cluster.kubectl(&["exec", from, "--", "curl", "-sS", "-m", "3", url]);
    let response = curl(names[0], &format!("http://{}/", addresses[1]))?;
    ensure!(response == format!("{} saw {}\n", names[1], addresses[0]), "{response}");
    for url in [format!("http://{cluster_ip}/"), "http://web-app-service.default.svc.cluster.local/".to_owned()] {
        let mut responders = BTreeSet::new();
        cluster.wait(&format!("both pods behind {url}"), seconds(20), || {
            let response = curl(names[0], &url)?;
            let (responder, source_ip) = response.trim().split_once(" saw ").unwrap_or_default();
            if responder == names[1] {
                ensure!(source_ip == addresses[0], "the other pod sees {source_ip}");
            }
            responders.insert(responder.to_owned());
            Ok((responders.len() == 2).then_some(()))
        })?;
    }
    Ok(())
}

/// The NodePort is reachable on every node from an external host.
fn hello_world(cluster: &Cluster) -> Result<()> {
    cluster.apply(HELLO_WORLD)?;
    cluster.pods_ready("app=hello-world", 1, seconds(60))?;
    for worker in &cluster.workers {
        let url = format!("http://{}:30090/", worker.host.address);
        let response =
            cluster.wait(&format!("response from {url}"), seconds(20), || cluster.client_host.curl(&url).map(Some))?;
        ensure!(response == "hello from the demo\n", "{response}");
    }
    Ok(())
}

/// A ReplicationController's three pods run on the node that matches their nodeSelector, and stay Pending if none does.
fn replication_controller(cluster: &Cluster) -> Result<()> {
    cluster.apply(REPLICATION_CONTROLLER)?;
    let pods = cluster.pods_ready("app=shop", 3, seconds(60))?;
    for pod in &pods {
        ensure!(string_at(pod, "/spec/nodeName") == "b", "{pod}");
        ensure!(pod["status"]["containerStatuses"].as_array().is_some_and(|c| c.len() == 2), "{pod}");
    }
    cluster.wait("sidecar log output", seconds(20), || {
        let log = cluster.kubectl(&["logs", string_at(&pods[0], "/metadata/name"), "-c", "sidecar"])?;
        Ok(log.contains("ok").then_some(()))
    })?;
    cluster.kubectl(&["label", "node", "b", "disk-"])?;
    cluster.kubectl(&["delete", "pods", "-l", "app=shop"])?;
    cluster.wait("pending pods", seconds(30), || {
        let pods = cluster.get("pods -l app=shop")?;
        let waiting = pods.iter().all(|p| string_at(p, "/spec/nodeName").is_empty());
        Ok((pods.len() == 3 && waiting).then_some(()))
    })?;
    cluster.wait("scheduling failure message", seconds(20), || {
        let described = cluster.kubectl(&["describe", "pods", "-l", "app=shop", "--show-events"])?;
        Ok(described.contains("didn't match Pod's node affinity/selector").then_some(()))
    })?;
    cluster.kubectl(&["label", "node", "a", "disk=ssd"])?;
    cluster.pods_ready("app=shop", 3, seconds(60)).map(drop)
}
