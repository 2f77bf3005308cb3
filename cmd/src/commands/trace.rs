//! `minik8s trace`: explains the path of a connection. Each node on the path is queried through the API server's node
//! proxy.

use std::{
    collections::{BTreeSet, VecDeque},
    net::IpAddr,
};

use anyhow::{Context, Result, bail};
use client::Key;
use netdata::{
    Cidr, Dual, Family,
    trace::{Target, TraceRequest, TraceResult},
};
use reqwest::Method;
use serde_json::Value;

use crate::{
    cli::flags::{RunningServer, TraceDestination, TracePeer},
    util::admin_client::AdminClient,
};

/// Limits the node queries per trace. A Service may have endpoints on many nodes, with similar results.
const MAX_NODE_QUERIES: usize = 16;

pub async fn run(server: RunningServer, from: TracePeer, to: TraceDestination) -> Result<()> {
    let cluster = Cluster::find(server).await?;
    let mut hops = VecDeque::from([cluster.first_hop(from, &to).await?]);
    let (mut failure, mut current_node) = (None, String::new());
    let mut firewalls = BTreeSet::new();
    for _ in 0..MAX_NODE_QUERIES {
        let Some((node, query)) = hops.pop_front() else { break };
        if current_node != node {
            println!("on node {node}:");
            current_node.clone_from(&node);
        }
        if let Some(reason) = cluster.node(&node).and_then(not_ready_reason) {
            println!("  the node is not ready: {}", sanitize(&reason));
        }
        let report = match cluster.query_node(&node, &query).await {
            Ok(report) => report,
            Err(error) => {
                println!("  failed to query this node");
                failure = failure.or(Some(error));
                continue;
            }
        };
        report.lines.iter().for_each(|line| println!("  {}", sanitize(line)));
        firewalls.extend(report.firewalls.iter().map(|chain| format!("{} on node {node}", sanitize(chain))));
        failure = failure.or(report.failure.map(|reason| anyhow::Error::msg(sanitize(&reason))));
        hops.extend(report.next_nodes.into_iter().map(|next| {
            let (to, port) = (Target::Address(next.to.ip()), next.to.port());
            (next.node, TraceRequest { from: Some(next.from.into()), to, port, protocol: query.protocol })
        }));
    }
    if let Some(failure) = failure {
        return Err(failure);
    }
    println!("{}", conclusion(hops.len(), firewalls));
    Ok(())
}

/// Returns the last line of a trace that found no failure.
fn conclusion(unchecked_paths: usize, firewalls: BTreeSet<String>) -> String {
    let mut line = "nothing blocks this connection".to_owned();
    if unchecked_paths > 0 {
        line += &format!(" on the paths above; {unchecked_paths} more were not checked");
    }
    if firewalls.is_empty() {
        return line;
    }
    format!("unless a rule of a host firewall does ({}), {line}", Vec::from_iter(firewalls).join(", "))
}

/// A client for the cluster, with its list of nodes.
struct Cluster {
    server: AdminClient,
    nodes: Vec<Value>,
}

/// Where a connection starts.
#[derive(Debug, PartialEq)]
struct Origin {
    node: String,
    /// The source addresses. `None` means the node itself.
    from: Option<Dual<IpAddr>>,
}

impl Cluster {
    async fn find(server: RunningServer) -> Result<Cluster> {
        let server = AdminClient::find(server)?;
        let nodes = list(&server, "/api/v1/nodes").await?;
        Ok(Cluster { server, nodes })
    }

    fn node(&self, name: &str) -> Option<&Value> {
        self.nodes.iter().find(|node| node["metadata"]["name"] == name)
    }

    async fn query_node(&self, node: &str, query: &TraceRequest) -> Result<TraceResult> {
        let path = format!("/api/v1/nodes/{node}/proxy/trace?{}", query.query());
        self.server.request_json(Method::GET, &path, &format!("query node {node}")).await
    }

    async fn get(&self, plural: &str, key: &Key) -> Result<Option<Value>> {
        let path = format!("/api/v1/namespaces/{}/{plural}?fieldSelector=metadata.name%3D{}", key.namespace, key.name);
        Ok(list(&self.server, &path).await?.pop())
    }

    async fn pod(&self, key: &Key) -> Result<Value> {
        self.get("pods", key).await?.with_context(|| format!("pod {key} not found"))
    }

    /// Returns the node where the connection starts, and the query to send to it.
    async fn first_hop(&self, from: TracePeer, to: &TraceDestination) -> Result<(String, TraceRequest)> {
        // For a node or a pod there is no target yet, only its addresses: one is chosen below to match the source's IP
        // family.
        let (target, ips) = match &to.peer {
            TracePeer::Address(ip) => (Some(Target::Address(*ip)), None),
            TracePeer::Node(name) => (None, Some(addresses(self.require_node(name)?)?)),
            TracePeer::Pod(key) => (None, Some(pod_ips(&self.pod(key).await?)?)),
            TracePeer::Service(key) => (Some(Target::Service(key.clone())), None),
            TracePeer::Named(key) => match self.get("services", key).await? {
                Some(_) => (Some(Target::Service(key.clone())), None),
                None => {
                    let pod = self.get("pods", key).await?;
                    (None, Some(pod_ips(&pod.with_context(|| format!("no Service or pod named {key} was found"))?)?))
                }
            },
        };
        let destination = match (&target, ips) {
            (Some(Target::Address(ip)), _) => Some(*ip),
            (_, ips) => ips.map(Dual::first),
        };
        let origin = match from {
            TracePeer::Node(name) => self.require_node(&name).map(|_| Origin { node: name, from: None })?,
            TracePeer::Pod(key) | TracePeer::Named(key) => pod_origin(&self.pod(&key).await?)?,
            TracePeer::Service(key) => bail!("Service {key} cannot be a source: use one of its pods"),
            TracePeer::Address(ip) => address_origin(&self.nodes, ip, destination)?,
        };
        let target_for = |ips: Dual<IpAddr>| {
            let is_source_family = |ip: &IpAddr| origin.from.is_none_or(|from| from.get(Family::of(*ip)).is_some());
            Target::Address(ips.iter().find(is_source_family).unwrap_or(ips.first()))
        };
        let target = target.or(ips.map(target_for)).context("the destination has no address")?;
        let query = TraceRequest { from: origin.from, to: target, port: to.port, protocol: to.protocol };
        Ok((origin.node, query))
    }

    fn require_node(&self, name: &str) -> Result<&Value> {
        self.node(name).with_context(|| format!("node {name} not found; specify pods and Services as NAMESPACE/NAME"))
    }
}

async fn list(server: &AdminClient, path: &str) -> Result<Vec<Value>> {
    let mut list: Value = server.request_json(Method::GET, path, "look up the source and destination").await?;
    Ok(match list["items"].take() {
        Value::Array(items) => items,
        _ => Vec::new(),
    })
}

/// Returns the origin of a pod's traffic.
fn pod_origin(pod: &Value) -> Result<Origin> {
    let ips = pod_ips(pod)?;
    let node = pod["spec"]["nodeName"].as_str().unwrap_or_default().to_owned();
    // A hostNetwork pod sends from the node's address.
    Ok(Origin { node, from: Some(ips).filter(|_| pod["spec"]["hostNetwork"] != true) })
}

fn pod_ips(pod: &Value) -> Result<Dual<IpAddr>> {
    let status = &pod["status"];
    let (name, phase) = (&pod["metadata"]["name"], status["phase"].as_str().unwrap_or("Pending"));
    let ips = status["podIPs"].as_array().into_iter().flatten().filter_map(|ip| ip["ip"].as_str()?.parse().ok());
    let ips = Dual::from_values(ips).filter(|_| !["Succeeded", "Failed"].contains(&phase));
    ips.with_context(|| format!("pod {} has no address: it is {phase}", name.as_str().unwrap_or_default()))
}

fn addresses(node: &Value) -> Result<Dual<IpAddr>> {
    let internal_ips =
        node["status"]["addresses"].as_array().into_iter().flatten().filter(|address| address["type"] == "InternalIP");
    let ips = Dual::from_values(internal_ips.filter_map(|address| address["address"].as_str()?.parse().ok()));
    ips.with_context(|| format!("node {} has no address", node["metadata"]["name"].as_str().unwrap_or_default()))
}

/// Picks the node where packets from `ip` start. In order of preference: the node with that address, the node whose pod
/// CIDR contains it (pod IPs are reused, so pods are not looked up), the node whose address is `destination`, or any
/// ready node, as when `destination` is a load balancer address.
fn address_origin(nodes: &[Value], ip: IpAddr, destination: Option<IpAddr>) -> Result<Origin> {
    let name = |node: &Value| node["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let node_with_ip =
        |ip: IpAddr| nodes.iter().find(|node| addresses(node).is_ok_and(|ips| ips.iter().any(|node_ip| node_ip == ip)));
    if let Some(node) = node_with_ip(ip) {
        return Ok(Origin { node: name(node), from: None });
    }
    let owns_pod_cidr = |node: &&Value| {
        let mut ranges = node["spec"]["podCIDRs"].as_array().into_iter().flatten();
        ranges.any(|range| {
            range.as_str().and_then(|range| range.parse().ok()).is_some_and(|range: Cidr| range.contains(ip))
        })
    };
    let ready = || nodes.iter().find(|node| not_ready_reason(node).is_none());
    let node = nodes.iter().find(owns_pod_cidr).or_else(|| destination.and_then(node_with_ip)).or_else(ready);
    let node = node.context("no node is ready")?;
    Ok(Origin { node: name(node), from: Some(ip.into()) })
}

/// Strips control characters from a node's response.
fn sanitize(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).collect()
}

/// Returns the reason why a node is not Ready, or `None` if it is.
fn not_ready_reason(node: &Value) -> Option<String> {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    match conditions.find(|condition| condition["type"] == "Ready") {
        Some(ready) if ready["status"] == "True" => None,
        Some(ready) => Some(ready["message"].as_str().unwrap_or("no reason reported").to_owned()),
        None => Some("it has never reported a Ready condition".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A node whose pod CIDRs are numbered after the last octet of `ip`: 10.0.0.3 owns 10.244.3.0/24.
    fn node(name: &str, ip: &str, ready: &str) -> Value {
        let number = ip.rsplit('.').next().expect("a number");
        let ranges = [format!("10.244.{number}.0/24"), format!("fd00::{number}:0/112")];
        json!({"metadata": {"name": name}, "spec": {"podCIDRs": ranges}, "status": {
            "addresses": [{"type": "Hostname", "address": name}, {"type": "InternalIP", "address": ip}],
            "conditions": [{"type": "Ready", "status": ready, "message": "no heartbeat"}]}})
    }

    #[test]
    fn pod_traffic_starts_on_its_node() {
        let pod = |phase: &str, host_network: bool| {
            json!({"metadata": {"name": "p"}, "spec": {"nodeName": "a", "hostNetwork": host_network},
                "status": {"phase": phase, "podIPs": [{"ip": "10.244.1.2"}, {"ip": "fd00::2"}]}})
        };
        let ips = "10.244.1.2,fd00::2".parse().ok();
        assert_eq!(pod_origin(&pod("Running", false)).expect("a pod"), Origin { node: "a".into(), from: ips });
        assert_eq!(pod_origin(&pod("Running", true)).expect("a pod"), Origin { node: "a".into(), from: None });
        let error = pod_origin(&pod("Succeeded", false)).expect_err("a terminated pod has no address");
        assert_eq!(error.to_string(), "pod p has no address: it is Succeeded");
        assert!(pod_origin(&json!({"metadata": {"name": "p"}})).is_err());
    }

    #[test]
    fn address_traffic_starts_on_owning_or_destination_node() {
        let nodes = [node("a", "10.0.0.1", "Unknown"), node("b", "10.0.0.2", "True"), node("c", "10.0.0.3", "True")];
        let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
        for (from, destination, expected_node, has_source_ip) in [
            ("192.0.2.1", Some("10.0.0.3"), "c", true),
            ("192.0.2.1", Some("192.0.2.9"), "b", true),
            ("192.0.2.1", None, "b", true),
            ("10.0.0.1", Some("10.0.0.3"), "a", false),
            ("10.244.1.7", Some("10.0.0.3"), "a", true),
            ("fd00::3:7", None, "c", true),
        ] {
            let origin = address_origin(&nodes, ip(from), destination.map(ip)).expect("a node");
            let from = has_source_ip.then(|| ip(from).into());
            assert_eq!(origin, Origin { node: expected_node.to_owned(), from });
        }
        assert!(address_origin(&nodes[..1], ip("192.0.2.1"), None).is_err());
        assert_eq!(not_ready_reason(&nodes[0]).as_deref(), Some("no heartbeat"));
    }

    #[test]
    fn conclusion_names_firewalls_whose_rules_were_not_evaluated() {
        assert_eq!(conclusion(0, BTreeSet::new()), "nothing blocks this connection");
        assert_eq!(
            conclusion(0, ["ip filter FORWARD on node a".to_owned()].into()),
            "unless a rule of a host firewall does (ip filter FORWARD on node a), nothing blocks this connection"
        );
    }
}
