//! Just enough of an API server for caches: list and watch over a map, and patches of Node annotations.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc};

use bytes::Bytes;
use client::{
    Client, Transport,
    transport::{BoxError, ResponseFuture},
};
use futures_util::stream;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full, StreamBody};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

#[derive(Clone, Default)]
pub struct Api {
    state: Arc<Mutex<State>>,
    revision: watch::Sender<usize>,
    /// Held during a patch, which reads and then writes, and during other writes.
    patching: Arc<Mutex<()>>,
}

#[derive(Default)]
struct State {
    /// By collection, then namespace and name.
    objects: BTreeMap<(String, String), Value>,
    /// Collection and event line. The revision is the index plus one.
    log: Vec<(String, String)>,
}

impl Api {
    pub fn client(&self) -> Client {
        Client::new(self.clone())
    }

    /// Creates or replaces an object of a collection such as `/api/v1/services`.
    pub fn put(&self, collection: &str, object: Value) {
        let _guard = self.patching.lock();
        self.write(collection, object, "MODIFIED");
    }

    pub fn delete(&self, collection: &str, object: Value) {
        let _guard = self.patching.lock();
        self.write(collection, object, "DELETED");
    }

    fn write(&self, collection: &str, mut object: Value, kind: &str) {
        let revision = {
            let mut state = self.state.lock();
            let revision = state.log.len() + 1;
            object["metadata"]["resourceVersion"] = json!(revision.to_string());
            let meta = &object["metadata"];
            let key = (collection.to_owned(), format!("{}/{}", meta["namespace"], meta["name"]));
            let line = format!("{}\n", json!({"type": kind, "object": object}));
            state.log.push((collection.to_owned(), line));
            match kind {
                "DELETED" => state.objects.remove(&key),
                _ => state.objects.insert(key, object),
            };
            revision
        };
        self.revision.send_replace(revision);
    }

    /// Applies the annotations of a merge patch, and returns the Node if it exists.
    fn annotate_node(&self, name: &str, patch: &Value) -> Value {
        let _guard = self.patching.lock();
        let key = (NODES.to_owned(), format!("null/\"{name}\""));
        let Some(mut node) = self.state.lock().objects.get(&key).cloned() else { return Value::Null };
        let mut annotations = node["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
        annotations.extend(patch["metadata"]["annotations"].as_object().cloned().unwrap());
        annotations.retain(|_, value| !value.is_null());
        node["metadata"]["annotations"] = annotations.into();
        self.write(NODES, node.clone(), "MODIFIED");
        node
    }

    fn list(&self, collection: &str) -> Value {
        let state = self.state.lock();
        let items: Vec<&Value> = state.objects.iter().filter(|((c, _), _)| c == collection).map(|(_, o)| o).collect();
        json!({"kind": "List", "apiVersion": "v1", "items": items,
            "metadata": {"resourceVersion": state.log.len().max(1).to_string()}})
    }

    /// Returns a collection's events after `revision`, and the current revision.
    fn events_after(&self, collection: &str, revision: usize) -> (String, usize) {
        let state = self.state.lock();
        let new = state.log.iter().skip(revision).filter(|(c, _)| c == collection);
        (new.map(|(_, line)| line.as_str()).collect(), state.log.len())
    }
}

impl Transport for Api {
    fn send(&self, request: Request<Bytes>) -> ResponseFuture {
        let api = self.clone();
        Box::pin(async move {
            let query = request.uri().query().unwrap_or_default();
            let parameter = |name: &str| query.split('&').find_map(|p| p.strip_prefix(name)?.strip_prefix('='));
            let collection = request.uri().path().to_owned();
            let body = if parameter("watch").is_some() {
                let from: usize = parameter("resourceVersion").and_then(|r| r.parse().ok()).unwrap_or(0);
                let lines = stream::unfold((api, from), move |(api, from)| {
                    let collection = collection.clone();
                    async move {
                        let mut revision = api.revision.subscribe();
                        revision.wait_for(|r| *r > from).await.ok()?;
                        let (lines, reached) = api.events_after(&collection, from);
                        let frame = http_body_frame(lines);
                        Some((Ok::<_, BoxError>(frame), (api, reached)))
                    }
                });
                StreamBody::new(lines).boxed_unsync()
            } else {
                let response = if request.method() == Method::PATCH && collection.starts_with(NODES) {
                    let name = collection.rsplit('/').next().unwrap();
                    api.annotate_node(name, &serde_json::from_slice(request.body()).unwrap())
                } else if collection.contains("/configmaps/") {
                    json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {}})
                } else {
                    api.list(&collection)
                };
                let bytes = response.to_string();
                Full::new(Bytes::from(bytes)).map_err(|never: Infallible| match never {}).boxed_unsync()
            };
            Ok(Response::new(body))
        })
    }
}

fn http_body_frame(lines: String) -> http_body::Frame<Bytes> {
    http_body::Frame::data(Bytes::from(lines))
}

/// Builds a Node from comma-separated IPs and podCIDRs.
pub fn node(name: &str, ips: &str, pod_cidrs: &str) -> Value {
    let pod_cidrs: Vec<&str> = pod_cidrs.split(',').collect();
    let addresses: Vec<Value> = ips.split(',').map(|ip| json!({"type": "InternalIP", "address": ip})).collect();
    json!({"metadata": {"name": name}, "spec": {"podCIDR": pod_cidrs[0], "podCIDRs": pod_cidrs},
        "status": {"addresses": addresses}})
}

pub fn namespace(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

/// A service in `default` with one port, 80 to 8080, in TCP and UDP.
pub fn service(name: &str, spec: Value) -> Value {
    let mut merged = json!({"ports": [
        {"name": "web", "port": 80, "protocol": "TCP"}, {"name": "dgram", "port": 80, "protocol": "UDP"}]});
    for (field, value) in spec.as_object().unwrap() {
        merged[field] = value.clone();
    }
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": merged})
}

/// A service's slice with ready endpoints, each an address and its node.
pub fn slice(service: &str, endpoints: &[(&str, &str)]) -> Value {
    let endpoints: Vec<Value> = endpoints
        .iter()
        .map(|(ip, node)| json!({"addresses": [ip], "nodeName": node, "conditions": {"ready": true}}))
        .collect();
    let is_v6 = endpoints.first().is_some_and(|endpoint| endpoint["addresses"][0].as_str().unwrap().contains(':'));
    let (number, family) = if is_v6 { (2, "IPv6") } else { (1, "IPv4") };
    json!({"metadata": {"name": format!("{service}-{number}"), "namespace": "default",
            "labels": {"kubernetes.io/service-name": service}},
        "addressType": family, "endpoints": endpoints, "ports": [
            {"name": "web", "port": 8080, "protocol": "TCP"}, {"name": "dgram", "port": 8080, "protocol": "UDP"}]})
}

pub const NODES: &str = "/api/v1/nodes";
pub const NAMESPACES: &str = "/api/v1/namespaces";
pub const PODS: &str = "/api/v1/pods";
pub const POLICIES: &str = "/apis/networking.k8s.io/v1/networkpolicies";
pub const SERVICES: &str = "/api/v1/services";
pub const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices";
