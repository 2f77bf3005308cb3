//! `minik8s remove`: removes a server from the cluster.

use anyhow::Result;
use api::cluster_api::{ClusterStatus, Member, paths};
use operations::status::{endpoint, fetch_status, text};
use reqwest::Method;
use serde_json::{Value, json};

use crate::cli::{
    cluster_choice::Effect,
    flags::{ChangeOutput, IgnoreNotFound, RunningServer},
    output::outln,
};

const NODES: &str = "/api/v1/nodes";

pub async fn run(server: RunningServer, target: String, if_absent: IgnoreNotFound, output: ChangeOutput) -> Result<()> {
    let change = output.begin();
    let server = server.connect(Effect::Change)?;
    // Fetch both before the removal: it drops the member's address, and may remove the server that we query.
    let status: ClusterStatus = fetch_status(&server).await?;
    let nodes: Value = server.request_json(Method::GET, NODES, "list nodes").await?;
    let removed = server.fetch(Method::DELETE, &paths::server(&target), &format!("remove {target}")).await;
    // A name that several servers have is not found either.
    if status.members.iter().any(|member| is_target(member, &target)) {
        removed?;
    } else if if_absent.filter(removed)?.is_none() {
        return change.finish(false, json!({"nodes": []}));
    }
    outln!("removed server {target} from the cluster");
    let nodes = nodes_of(&status, &target, &nodes);
    for node in &nodes {
        outln!(
            "node {node} has the same address. If it was the server's embedded node, it has stopped too; \
             delete it with:  kubectl delete node {node}"
        );
        outln!(
            "if its machine is gone and had local volumes, run this instead:  \
             minik8s backup restore --volumes --map-node {node}=NODE"
        );
        outln!("if its machine is to rejoin, run neither: `minik8s server reset` there keeps its node and volumes");
    }
    change.finish(true, json!({"nodes": nodes}))
}

fn is_target(member: &Member, target: &str) -> bool {
    member.name.as_deref() == Some(target)
        || member.id == target
        || member.url.as_deref() == Some(target)
        || host(member).as_deref() == Some(target)
}

fn host(member: &Member) -> Option<String> {
    endpoint(member).map(|endpoint| endpoint.ip().to_string())
}

/// Returns the nodes that have the same IP address as the server identified by `target`.
fn nodes_of(status: &ClusterStatus, target: &str, nodes: &Value) -> Vec<String> {
    let Some(address) = status.members.iter().find(|member| is_target(member, target)).and_then(host) else {
        return Vec::new();
    };
    let has_address = |node: &&Value| {
        let mut addresses = node["status"]["addresses"].as_array().into_iter().flatten();
        addresses.any(|entry| entry["type"] == "InternalIP" && entry["address"] == *address)
    };
    let nodes = nodes["items"].as_array().into_iter().flatten();
    nodes.filter(has_address).map(|node| text(node["metadata"]["name"].as_str())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_servers_node_by_address() {
        let status = json!({"members": [{"id": "01", "name": "a", "url": "https://10.0.0.1:6443"},
            {"id": "02", "name": "b", "url": "https://10.0.0.2:6443"}]});
        let node = |name: &str, ip: &str| json!({"metadata": {"name": name}, "status": {"addresses": [{"type": "InternalIP", "address": ip}]}});
        let nodes = json!({"items": [node("one", "10.0.0.1"), node("two", "10.0.0.2")]});
        let status: ClusterStatus = serde_json::from_value(status).expect("a status");
        for target in ["b", "02", "10.0.0.2", "https://10.0.0.2:6443"] {
            assert_eq!(nodes_of(&status, target, &nodes), ["two"], "{target}");
        }
        assert!(nodes_of(&status, "c", &nodes).is_empty());
    }
}
