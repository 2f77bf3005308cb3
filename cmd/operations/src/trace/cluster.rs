//! The API requests of a trace, and the choice of the node on which it starts.

use std::net::IpAddr;

use admin_client::AdminClient;
use api::{meta::selector::Selector, pod::is_terminal_phase};
use client::Key;
use netdata::{
    Cidr, Dual, Family,
    trace::{Target, TraceRequest, TraceResult},
};
use reporting::{Context, Result, bail};
use reqwest::Method;
use serde_json::Value;

use super::{
    endpoints,
    names::{self, Peer},
    peer::{TraceDestination, TracePeer, trace_peer},
};

/// A client for the cluster, with its list of nodes.
pub struct Cluster<'a> {
    server: &'a AdminClient,
    nodes: Vec<Value>,
}

/// Where a connection starts.
#[derive(Debug, PartialEq)]
struct Origin {
    node: String,
    /// The source addresses. `None` means the node itself.
    from: Option<Dual<IpAddr>>,
}

impl<'a> Cluster<'a> {
    pub async fn load(server: &'a AdminClient) -> Result<Cluster<'a>> {
        let nodes = list(server, "/api/v1/nodes").await?;
        Ok(Cluster { server, nodes })
    }

    pub fn node(&self, name: &str) -> Option<&Value> {
        self.nodes.iter().find(|node| node["metadata"]["name"] == name)
    }

    pub async fn query_node(&self, node: &str, query: &TraceRequest) -> Result<TraceResult> {
        let path = format!("/api/v1/nodes/{node}/proxy/trace?{}", query.query());
        self.server.request_json(Method::GET, &path, &format!("query node {node}")).await
    }

    pub async fn get(&self, plural: &str, key: &Key) -> Result<Option<Value>> {
        self.get_in("/api/v1", plural, key).await
    }

    pub async fn get_in(&self, prefix: &str, plural: &str, key: &Key) -> Result<Option<Value>> {
        let path = format!("{prefix}/namespaces/{}/{plural}?fieldSelector=metadata.name%3D{}", key.namespace, key.name);
        Ok(list(self.server, &path).await?.pop())
    }

    pub async fn pods(&self, namespace: &str, selector: &Selector) -> Result<Vec<Value>> {
        let query = [("labelSelector", selector.to_string())];
        list(self.server, &client::request::with_query(format!("/api/v1/namespaces/{namespace}/pods"), &query)).await
    }

    pub async fn service_pods(&self, service: &Value) -> Result<Vec<Value>> {
        let Some(selector) = endpoints::selector(service) else { return Ok(Vec::new()) };
        self.pods(api::meta::namespace(service), &selector).await
    }

    /// Returns why the Service in a node's report has no ready endpoint. Errors are ignored, since the report is valid
    /// without a cause, and the user may lack access to the Service's namespace.
    pub async fn explain_unready_service(&self, report: &TraceResult, query: &TraceRequest) -> Option<String> {
        let (namespace, name) = report.unready_service.as_ref()?;
        // Validate the names, which come from a node and become part of a URL.
        let TracePeer::Named(key) = trace_peer(&format!("{namespace}/{name}")).ok()? else { return None };
        let service = self.get("services", &key).await.ok()??;
        let pods = self.service_pods(&service).await.ok()?;
        endpoints::explain(&service, query.port, query.protocol, &pods)
    }

    /// Returns the node where the connection starts, and the query to send to it.
    pub async fn first_hop(&self, from: TracePeer, to: &TraceDestination) -> Result<(String, TraceRequest)> {
        let (from, to_peer) =
            names::resolve(self, from, to.peer.clone(), self.server.namespace().unwrap_or("default")).await?;
        // For a node or a pod there is no target yet, only its addresses: one is chosen below to match the source's IP
        // family.
        let (target, ips) = match to_peer {
            Peer::Address(ip) => (Some(Target::Address(ip)), None),
            Peer::Node(node) => (None, Some(addresses(&node)?)),
            Peer::Pod(pod) => (None, Some(pod_ips(&pod)?)),
            Peer::Service(key) => (Some(Target::Service(key)), None),
        };
        let destination = match (&target, ips) {
            (Some(Target::Address(ip)), _) => Some(*ip),
            (_, ips) => ips.map(Dual::first),
        };
        let origin = match from {
            Peer::Node(node) => Origin { node: api::meta::name(&node).to_owned(), from: None },
            Peer::Pod(pod) => pod_origin(&pod)?,
            Peer::Service(key) => bail!("Service {key} cannot be a source: use one of its pods"),
            Peer::Address(ip) => address_origin(&self.nodes, ip, destination)?,
        };
        let target_for = |ips: Dual<IpAddr>| {
            let is_source_family = |ip: &IpAddr| origin.from.is_none_or(|from| from.get(Family::of(*ip)).is_some());
            Target::Address(ips.iter().find(is_source_family).unwrap_or(ips.first()))
        };
        let target = target.or(ips.map(target_for)).context("the destination has no address")?;
        let query = TraceRequest { from: origin.from, to: target, port: to.port, protocol: to.protocol };
        Ok((origin.node, query))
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
    Ok(Origin { node, from: (pod["spec"]["hostNetwork"] != true).then_some(ips) })
}

fn pod_ips(pod: &Value) -> Result<Dual<IpAddr>> {
    let status = &pod["status"];
    let (name, phase) = (&pod["metadata"]["name"], status["phase"].as_str().unwrap_or("Pending"));
    let ips = status["podIPs"].as_array().into_iter().flatten().filter_map(|ip| ip["ip"].as_str()?.parse().ok());
    let ips = Dual::from_values(ips).filter(|_| !is_terminal_phase(phase));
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

/// Returns the reason why a node is not Ready, or `None` if it is.
pub fn not_ready_reason(node: &Value) -> Option<String> {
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
}
