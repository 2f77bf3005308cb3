//! Integration tests: the whole server on a real store, through its in-process service and through TLS.

use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use futures_util::StreamExt;
use http::{HeaderMap, Method, StatusCode};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tower::ServiceExt;

use super::*;
use crate::{
    authn,
    request::{self, body},
};

mod access;
mod admission;
mod aggregation;
mod apply;
mod audit_log;
mod carry_over;
mod certificates;
mod cluster_settings;
mod conversion;
mod crd;
mod credentials;
mod deletes;
mod disabled_components;
mod discovery;
mod dns_service;
mod dual_stack;
mod encryption;
mod encryption_key;
mod external_auth;
mod faulty_backends;
mod flowcontrol;
mod full_store;
mod fuzz;
mod golden;
mod healthz;
mod history;
mod http2;
mod leader_fence;
mod manifests;
mod members;
mod memory;
mod migrate;
mod moved_servers;
mod network;
mod nodes;
mod plugins;
mod pod_tokens;
mod port_grants;
mod protobuf;
mod quota;
mod rbac;
mod rehearsal;
mod replicas;
mod restrictions;
mod reverse_tunnel;
mod secret_values;
mod selectors;
mod servers;
mod start;
mod tokens;
mod trash;
mod upgrade;
mod validation;
mod warnings;
mod watch_fanout;
mod watches;
mod webhooks;

/// Anything slower is broken.
const TIMEOUT: Duration = Duration::from_secs(10);

struct Cluster {
    server: Server,
    dir: TempDir,
}

struct TestResponse {
    code: u16,
    headers: HeaderMap,
    bytes: Bytes,
    /// `bytes` parsed as JSON; null if they are not JSON.
    body: Value,
}

impl Cluster {
    async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    async fn start_with(change: impl FnOnce(&mut Config)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(store::Config::new(dir.path().join("store"))).await.unwrap();
        let mut config = config(&dir);
        change(&mut config);
        let server = Server::start(config, store).await.unwrap();
        Self { server, dir }
    }

    /// Restarts the server on the same data directory.
    async fn restart(self, change: impl FnOnce(&mut Config, &mut store::Config)) -> Self {
        let Self { mut server, dir } = self;
        let store = server.app.storage.store.raw().clone();
        server.shutdown().await;
        store.shutdown().await.unwrap();
        drop((server, store));
        let (mut config, mut store_config) = (config(&dir), store::Config::new(dir.path().join("store")));
        change(&mut config, &mut store_config);
        let server = Server::start(config, Store::open(store_config).await.unwrap()).await.unwrap();
        Self { server, dir }
    }

    /// Runs the controllers until dropped.
    fn run_controllers(&self) -> JoinSet<()> {
        let service = self.server.service(Identity::master("system:kube-controller-manager"));
        let client = client::Client::in_process(service.clone());
        let settings = controllers::Config {
            controllers: controllers::Selection::parse(&["*", "-helm"]).expect("known names"),
            acme: None,
            helm_job_image: controllers::DEFAULT_HELM_JOB_IMAGE.to_owned(),
            load_balancer_pool: Default::default(),
            cluster_cidr: "10.244.0.0/16".parse().unwrap(),
            root_ca_pem: String::new(),
            node_monitor_grace: controllers::NODE_MONITOR_GRACE,
        };
        let mut running = JoinSet::new();
        running.spawn(controllers::run(client, service.catalog(), settings));
        running
    }

    async fn send(&self, identity: Identity, request: Request<Body>) -> Response<Body> {
        self.server.service(identity).oneshot(request).await.unwrap()
    }

    async fn call(&self, method: &str, uri: &str, body: Value) -> TestResponse {
        self.call_as(Identity::master("tester"), method, uri, "application/json", body.to_string()).await
    }

    async fn call_as(
        &self,
        identity: Identity,
        method: &str,
        uri: &str,
        content_type: &str,
        body: impl Into<Body>,
    ) -> TestResponse {
        let request = Request::builder().method(method).uri(uri).header("content-type", content_type);
        read(self.send(identity, request.body(body.into()).unwrap()).await).await
    }

    /// Gets as an administrator. An empty `accept` means JSON.
    async fn get(&self, uri: &str, accept: &str) -> TestResponse {
        let request = Request::get(uri).header("accept", accept).body(Body::empty()).unwrap();
        read(self.send(Identity::master("tester"), request).await).await
    }

    async fn patch(&self, uri: &str, patch_type: &str, body: Value) -> TestResponse {
        let content_type = format!("application/{patch_type}+json");
        self.call_as(Identity::master("tester"), "PATCH", uri, &content_type, body.to_string()).await
    }

    /// Waits until a field of an object has a value.
    async fn wait_for_field(&self, collection: &str, name: &str, pointer: &str, expected: Value) {
        let uri = format!("{collection}?watch=1&resourceVersion=0&fieldSelector=metadata.name%3D{name}");
        let mut watch = self.watch(&uri).await;
        loop {
            let object = watch.next().await.expect("the watch stays open")["object"].take();
            if object.pointer(pointer) == Some(&expected) {
                return;
            }
        }
    }

    async fn watch(&self, uri: &str) -> WatchLines {
        let request = Request::get(uri).body(Body::empty()).unwrap();
        let response = self.send(Identity::master("tester"), request).await;
        assert_eq!(response.status(), StatusCode::OK, "{uri}");
        WatchLines { stream: response.into_body().into_data_stream(), buffer: Vec::new() }
    }
}

fn config(dir: &TempDir) -> Config {
    Config {
        cluster_name: "minik8s".to_owned(),
        peers: Arc::default(),
        disabled: Default::default(),
        is_development: false,
        settings: None,
        etcd_urls: Vec::new(),
        cluster_domain: crate::DEFAULT_CLUSTER_DOMAIN.to_owned(),
        node_ports: Default::default(),
        load_balancer_pool: String::new(),
        name: None,
        join: Vec::new(),
        data_dir: dir.path().to_owned(),
        bind: "127.0.0.1:0".parse().unwrap(),
        default_address: None,
        advertise_address: Some("10.1.2.3".parse().unwrap()),
        tls_sans: vec!["cluster.example".into()],
        token: None,
        cluster_cidr: "10.244.0.0/16".into(),
        service_cidr: "10.96.0.0/16".into(),
        cluster_dns: "10.96.0.10".parse().unwrap(),
        encrypt: vec!["secrets".into()],
        history: HistoryOptions { max_bytes: 1 << 20, max_age: Duration::from_secs(3600) },
        access: config::AccessControlFiles::default(),
        node_monitor_grace: controllers::NODE_MONITOR_GRACE,
    }
}

async fn read(response: Response<Body>) -> TestResponse {
    let (parts, body) = response.into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    let body = serde_json::from_slice(&bytes).unwrap_or_default();
    TestResponse { code: parts.status.as_u16(), headers: parts.headers, bytes, body }
}

/// The lines of a watch.
struct WatchLines {
    stream: BodyDataStream,
    buffer: Vec<u8>,
}

impl WatchLines {
    async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.buffer.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                return Some(serde_json::from_slice(&line).unwrap());
            }
            let frame = tokio::time::timeout(TIMEOUT, self.stream.next()).await.expect("an event in time")?;
            self.buffer.extend_from_slice(&frame.unwrap());
        }
    }

    /// Type and name of the next event.
    async fn event(&mut self) -> (String, String) {
        let event = self.next().await.expect("the watch stays open");
        (event["type"].as_str().unwrap().to_owned(), api::meta::name(&event["object"]).to_owned())
    }
}

/// `data` is the value of both the `app` label and the key `x`.
fn config_map(name: &str, data: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "labels": {"app": data}}, "data": {"x": data}})
}

fn pod(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const SERVICES: &str = "/api/v1/namespaces/default/services";

#[tokio::test]
async fn new_cluster_has_bootstrap_objects_and_files() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.get("/readyz", "").await.bytes, "ok");
    for name in ["default", "kube-system", "kube-public", "kube-node-lease"] {
        let namespace = cluster.get(&format!("/api/v1/namespaces/{name}"), "").await;
        assert_eq!(namespace.body["status"]["phase"], "Active", "{name}");
    }
    let service = cluster.get(&format!("{SERVICES}/kubernetes"), "").await.body;
    assert_eq!(service["spec"]["clusterIP"], "10.96.0.1");
    let endpoints = cluster.get("/api/v1/namespaces/default/endpoints/kubernetes", "").await.body;
    assert_eq!(endpoints["subsets"][0]["addresses"][0]["ip"], "10.1.2.3");
    let slice = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
    assert_eq!(cluster.get(slice, "").await.body["endpoints"][0]["addresses"], json!(["10.1.2.3"]));
    for file in ["kubeconfig.yaml", "token", "tls/ca.crt"] {
        assert!(cluster.dir.path().join(file).exists(), "{file}");
    }
    let version = cluster.get("/version", "").await.body;
    assert_eq!((version["major"].as_str(), version["minor"].as_str()), (Some("1"), Some("37")));
}

#[tokio::test]
async fn objects_are_created_read_and_listed() {
    let cluster = Cluster::start().await;
    let created = cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    assert_eq!(created.code, 201, "{}", created.body);
    assert!(!api::meta::uid(&created.body).is_empty());
    assert_eq!(cluster.get(&format!("{CONFIG_MAPS}/a"), "").await.body, created.body);
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await.code, 409);
    let missing = cluster.get(&format!("{CONFIG_MAPS}/b"), "").await;
    assert_eq!((missing.code, missing.body["message"].as_str()), (404, Some("configmaps \"b\" not found")));

    let generated = json!({"metadata": {"generateName": "g-"}});
    let (first, second) = (
        cluster.call("POST", CONFIG_MAPS, generated.clone()).await,
        cluster.call("POST", CONFIG_MAPS, generated).await,
    );
    assert!(api::meta::name(&first.body).starts_with("g-"));
    assert_ne!(api::meta::name(&first.body), api::meta::name(&second.body));
    let name_and_prefix = json!({"metadata": {"name": "a", "generateName": "g-"}});
    assert_eq!(
        cluster.call("POST", CONFIG_MAPS, name_and_prefix).await.code,
        409,
        "an explicit name overrides generateName"
    );

    let list = cluster.get("/api/v1/configmaps?labelSelector=app%3D1", "").await.body;
    assert_eq!((list["kind"].as_str(), list["items"].as_array().unwrap().len()), (Some("ConfigMapList"), 1));
    let count = cluster.get(CONFIG_MAPS, "").await.body["items"].as_array().unwrap().len();
    assert_eq!(count, 3);
    let other_namespace = cluster.get("/api/v1/namespaces/kube-public/configmaps", "").await.body;
    assert_eq!(other_namespace["items"], json!([]));
}

#[tokio::test]
async fn pages_share_one_revision() {
    let cluster = Cluster::start().await;
    for name in ["a", "b", "c", "d", "e"] {
        cluster.call("POST", CONFIG_MAPS, config_map(name, "1")).await;
    }
    let first = cluster.get(&format!("{CONFIG_MAPS}?limit=2"), "").await.body;
    assert_eq!(first["metadata"]["remainingItemCount"], 3);
    cluster.call("DELETE", &format!("{CONFIG_MAPS}/c"), json!({})).await;
    cluster.call("POST", CONFIG_MAPS, config_map("cc", "1")).await;
    let token = first["metadata"]["continue"].as_str().unwrap();
    let second = cluster.get(&format!("{CONFIG_MAPS}?limit=2&continue={token}"), "").await.body;
    let names = |list: &Value| {
        list["items"].as_array().unwrap().iter().map(|i| api::meta::name(i).to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(names(&second), ["c", "d"]);
    assert_eq!(second["metadata"]["resourceVersion"], first["metadata"]["resourceVersion"]);
    let token = second["metadata"]["continue"].as_str().unwrap();
    let last = cluster.get(&format!("{CONFIG_MAPS}?limit=2&continue={token}"), "").await.body;
    assert_eq!((names(&last), last["metadata"].get("continue")), (vec!["e".to_owned()], None));
}

#[tokio::test]
async fn expired_continue_token_returns_a_new_one() {
    let cluster = Cluster::start().await;
    for name in ["a", "b", "c"] {
        cluster.call("POST", CONFIG_MAPS, config_map(name, "1")).await;
    }
    let first = cluster.get(&format!("{CONFIG_MAPS}?limit=1"), "").await.body;
    cluster.call("POST", CONFIG_MAPS, config_map("d", "1")).await;
    let store = cluster.server.app.storage.store.raw();
    store.compact(store.snapshot().revision()).await.unwrap();
    let token = first["metadata"]["continue"].as_str().unwrap();
    let expired = cluster.get(&format!("{CONFIG_MAPS}?limit=5&continue={token}"), "").await;
    assert_eq!((expired.code, expired.body["reason"].as_str()), (410, Some("Expired")));
    let token = expired.body["metadata"]["continue"].as_str().unwrap();
    let rest = cluster.get(&format!("{CONFIG_MAPS}?limit=5&continue={token}"), "").await.body;
    assert_eq!(rest["items"].as_array().unwrap().len(), 3, "b, c and the later d");
}

#[tokio::test]
async fn update_with_stale_resource_version_conflicts() {
    let cluster = Cluster::start().await;
    let created = cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await.body;
    let uri = format!("{CONFIG_MAPS}/a");
    let mut changed = created.clone();
    changed["data"]["x"] = "2".into();
    assert_eq!(cluster.call("PUT", &uri, changed.clone()).await.code, 200);
    let stale = cluster.call("PUT", &uri, changed).await;
    assert_eq!((stale.code, stale.body["reason"].as_str()), (409, Some("Conflict")));
    let last = cluster.call("PUT", &uri, config_map("a", "3")).await;
    assert_eq!((last.code, last.body["data"]["x"].as_str()), (200, Some("3")), "without a version the last one wins");
    assert_eq!(api::meta::uid(&last.body), api::meta::uid(&created));
    let same = cluster.call("PUT", &uri, config_map("a", "3")).await;
    assert_eq!(same.body["metadata"]["resourceVersion"], last.body["metadata"]["resourceVersion"], "nothing changed");
    assert_eq!(cluster.call("PUT", &format!("{CONFIG_MAPS}/none"), config_map("none", "")).await.code, 404);
}

#[tokio::test]
async fn patches_of_every_kind() {
    let cluster = Cluster::start().await;
    cluster.call("POST", PODS, pod("p")).await;
    let uri = format!("{PODS}/p");
    let merged = cluster.patch(&uri, "merge-patch", json!({"metadata": {"labels": {"a": "1"}}})).await;
    assert_eq!(merged.body["metadata"]["labels"], json!({"a": "1"}), "{}", merged.body);
    let image = json!({"spec": {"containers": [{"name": "c", "image": "j"}]}});
    let strategic = cluster.patch(&uri, "strategic-merge-patch", image).await;
    assert_eq!(strategic.body["spec"]["containers"][0]["image"], "j");
    let operations = json!([{"op": "test", "path": "/metadata/labels/a", "value": "1"}, {"op": "remove", "path": "/metadata/labels"}]);
    let patched = cluster.patch(&uri, "json-patch", operations.clone()).await;
    assert_eq!(patched.body["metadata"].get("labels"), None);
    assert_eq!(cluster.patch(&uri, "json-patch", operations).await.code, 422);
    assert_eq!(cluster.patch(&uri, "nonsense", json!({})).await.code, 415);
    let stale = json!({"metadata": {"resourceVersion": "1", "labels": {"b": "1"}}});
    assert_eq!(cluster.patch(&uri, "merge-patch", stale).await.code, 409);
    let strict = format!("{uri}?fieldValidation=Strict");
    assert_eq!(cluster.patch(&strict, "merge-patch", json!({"spec": {"nonsense": 1}})).await.code, 422);
}

#[tokio::test]
async fn concurrent_patches_all_apply() {
    let cluster = Cluster::start().await;
    cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    let uri = format!("{CONFIG_MAPS}/a");
    let patches = (0..16).map(|i| cluster.patch(&uri, "merge-patch", json!({"data": {format!("k{i}"): "v"}})));
    for response in futures_util::future::join_all(patches).await {
        assert_eq!(response.code, 200, "{}", response.body);
    }
    // The 16 patched keys and the original one.
    assert_eq!(cluster.get(&uri, "").await.body["data"].as_object().unwrap().len(), 17);
}

#[tokio::test]
async fn tables_and_yaml() {
    let cluster = Cluster::start().await;
    cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
    let list = cluster.get(CONFIG_MAPS, table).await.body;
    assert_eq!((list["kind"].as_str(), list["rows"][0]["cells"][0].as_str()), (Some("Table"), Some("a")));
    assert_eq!(list["rows"][0]["object"]["kind"], "PartialObjectMetadata");
    let yaml = cluster.get(&format!("{CONFIG_MAPS}/a"), "application/yaml").await;
    assert!(std::str::from_utf8(&yaml.bytes).unwrap().contains("kind: ConfigMap"));
    assert_eq!(cluster.get(CONFIG_MAPS, "application/xml").await.code, 406);
    let manifest = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: written\ndata:\n  on: \"yes\"\n";
    let created = cluster.call_as(Identity::master("t"), "POST", CONFIG_MAPS, "application/yaml", manifest).await;
    assert_eq!((created.code, created.body["data"]["on"].as_str()), (201, Some("yes")), "{}", created.body);
    let unsupported = cluster.call_as(Identity::master("t"), "POST", CONFIG_MAPS, "text/plain", manifest).await;
    assert_eq!(unsupported.code, 415);
    let mut watch_request = Request::get(format!("{CONFIG_MAPS}?watch=true")).body(Body::empty()).unwrap();
    watch_request.headers_mut().insert("accept", table.parse().unwrap());
    let response = cluster.send(Identity::master("t"), watch_request).await;
    let mut lines = WatchLines { stream: response.into_body().into_data_stream(), buffer: Vec::new() };
    let first = lines.next().await.unwrap();
    assert_eq!(
        (first["object"]["kind"].as_str(), first["object"]["rows"][0]["cells"][0].as_str()),
        (Some("Table"), Some("a"))
    );
    assert!(!first["object"]["columnDefinitions"].as_array().unwrap().is_empty());
    // Only the first event names the columns.
    assert_eq!(lines.next().await.unwrap()["object"]["columnDefinitions"], Value::Null);
}

#[tokio::test]
async fn field_validation_strict_warn_ignore() {
    let cluster = Cluster::start().await;
    let body = json!({"metadata": {"name": "a"}, "dat": {}});
    let strict = cluster.call("POST", &format!("{CONFIG_MAPS}?fieldValidation=Strict"), body.clone()).await;
    assert_eq!(strict.code, 400);
    assert!(strict.body["message"].as_str().unwrap().contains("unknown field \"dat\""), "{}", strict.body);
    let warned = cluster.call("POST", CONFIG_MAPS, body).await;
    assert_eq!((warned.code, warned.headers.get_all("warning").iter().count()), (201, 1));
    let invalid = cluster.call("POST", CONFIG_MAPS, json!({"metadata": {"name": "Not_A_Name"}})).await;
    assert_eq!((invalid.code, invalid.body["reason"].as_str()), (422, Some("Invalid")), "{}", invalid.body);
}

#[tokio::test]
async fn dry_run_persists_nothing() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.call("POST", &format!("{CONFIG_MAPS}?dryRun=All"), config_map("a", "1")).await.code, 201);
    assert_eq!(cluster.get(&format!("{CONFIG_MAPS}/a"), "").await.code, 404);
    let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}});
    assert_eq!(cluster.call("POST", &format!("{SERVICES}?dryRun=All"), service).await.code, 201);
    assert_eq!(cluster.get(&format!("{SERVICES}/s"), "").await.code, 404);
    cluster.call("POST", CONFIG_MAPS, config_map("b", "1")).await;
    let uri = format!("{CONFIG_MAPS}/b?dryRun=All");
    let patch = cluster.patch(&uri, "merge-patch", json!({"data": {"x": "9"}})).await;
    assert_eq!(patch.body["data"]["x"], "9");
    assert_eq!(cluster.call("DELETE", &uri, json!({})).await.code, 200);
    assert_eq!(cluster.get(&format!("{CONFIG_MAPS}/b"), "").await.body["data"]["x"], "1");
}

#[tokio::test]
async fn services_get_unique_cluster_ips() {
    let cluster = Cluster::start().await;
    let service = |name: &str, spec: Value| json!({"metadata": {"name": name}, "spec": spec});
    let created = cluster
        .call("POST", SERVICES, service("a", json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30090}]})))
        .await;
    assert_eq!(created.code, 201, "{}", created.body);
    let ip = created.body["spec"]["clusterIP"].as_str().unwrap().to_owned();
    let duplicate =
        cluster.call("POST", SERVICES, service("b", json!({"clusterIP": ip, "ports": [{"port": 80}]}))).await;
    assert_eq!(
        (duplicate.code, duplicate.body["details"]["causes"][0]["field"].as_str()),
        (422, Some("spec.clusterIPs"))
    );
    let port = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30090}]});
    assert_eq!(cluster.call("POST", SERVICES, service("b", port.clone())).await.code, 422);
    cluster.call("DELETE", &format!("{SERVICES}/a"), json!({})).await;
    let reallocated = cluster.call("POST", SERVICES, service("b", port)).await;
    assert_eq!(reallocated.code, 201, "a released port can be reallocated: {}", reallocated.body);
    let creates =
        (0..20).map(|i| cluster.call("POST", SERVICES, service(&format!("s{i}"), json!({"ports": [{"port": 80}]}))));
    let responses = futures_util::future::join_all(creates).await;
    let ips: std::collections::BTreeSet<_> =
        responses.iter().map(|a| a.body["spec"]["clusterIP"].to_string()).collect();
    assert_eq!(ips.len(), 20);
}

#[tokio::test]
async fn status_and_scale_subresources() {
    let cluster = Cluster::start().await;
    let deployment = json!({"metadata": {"name": "d"}, "spec": {
        "replicas": 2, "selector": {"matchLabels": {"a": "b"}},
        "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}});
    let uri = "/apis/apps/v1/namespaces/default/deployments";
    let created = cluster.call("POST", uri, deployment).await;
    assert_eq!(created.code, 201, "{}", created.body);
    let uri = format!("{uri}/d");
    let scale = cluster.get(&format!("{uri}/scale"), "").await.body;
    assert_eq!(
        (scale["kind"].as_str(), scale["spec"]["replicas"].as_i64(), scale["status"]["selector"].as_str()),
        (Some("Scale"), Some(2), Some("a=b"))
    );
    let scaled = cluster.patch(&format!("{uri}/scale"), "merge-patch", json!({"spec": {"replicas": 5}})).await;
    assert_eq!(scaled.body["spec"]["replicas"], 5, "{}", scaled.body);
    assert_eq!(
        cluster.patch(&format!("{uri}/scale"), "merge-patch", json!({"spec": {"replicas": -1}})).await.code,
        422
    );
    let status = cluster
        .patch(&format!("{uri}/status"), "merge-patch", json!({"spec": {"replicas": 9}, "status": {"replicas": 4}}))
        .await;
    assert_eq!(
        (status.body["spec"]["replicas"].as_i64(), status.body["status"]["replicas"].as_i64()),
        (Some(5), Some(4)),
        "{}",
        status.body
    );
    assert_eq!(api::meta::generation(&status.body), 2, "one change of the spec");
    let plain = cluster.patch(&uri, "merge-patch", json!({"status": {"replicas": 77}})).await;
    assert_eq!(plain.body["status"]["replicas"], 4);
}

#[tokio::test]
async fn token_is_invalid_after_account_deletion() {
    let cluster = Cluster::start().await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    cluster.call("POST", accounts, json!({"metadata": {"name": "a"}})).await;
    let response = cluster.call("POST", &format!("{accounts}/a/token"), json!({"spec": {}})).await;
    assert_eq!(response.code, 201, "{}", response.body);
    for bad in [json!([]), json!({"spec": "x"}), json!("x")] {
        assert_eq!(cluster.call("POST", &format!("{accounts}/a/token"), bad.clone()).await.code, 400, "{bad}");
    }
    let token = response.body["status"]["token"].as_str().unwrap();
    let mut headers = HeaderMap::new();
    headers.insert("authorization", format!("Bearer {token}").parse().unwrap());
    let app = &cluster.server.app;
    let authenticate = async || authn::authenticate(&app.authn, &authn::Peer::Tls(None), &headers).await;
    assert_eq!(authenticate().await.unwrap().user, "system:serviceaccount:default:a");
    cluster.call("DELETE", &format!("{accounts}/a"), json!({})).await;
    assert_eq!(authenticate().await.unwrap_err().code, 401, "the account is gone");
}

#[tokio::test]
async fn nodes_and_anonymous_users_are_restricted() {
    let cluster = Cluster::start().await;
    let node =
        || Identity { user: "system:node:n".into(), groups: vec![request::user::NODES.into()], ..Identity::default() };
    cluster.call("POST", PODS, pod("mine")).await;
    cluster.call("POST", PODS, pod("other")).await;
    let binding = json!({"metadata": {"name": "mine"}, "target": {"name": "n"}});
    assert_eq!(cluster.call("POST", "/api/v1/namespaces/default/bindings", binding).await.code, 201);
    let status = json!({"status": {"phase": "Running"}}).to_string();
    let content_type = "application/merge-patch+json";
    for (name, code) in [("mine", 200), ("other", 403), ("gone", 404)] {
        let uri = format!("{PODS}/{name}/status");
        let response = cluster.call_as(node(), "PATCH", &uri, content_type, status.clone()).await;
        assert_eq!(response.code, code, "{name}: {}", response.body);
    }
    let denied = cluster.call_as(node(), "POST", PODS, "application/json", pod("x").to_string()).await;
    assert_eq!((denied.code, denied.body["reason"].as_str()), (403, Some("Forbidden")));
    for (name, code) in [("other", 403), ("n", 201)] {
        let body = json!({"metadata": {"name": name}}).to_string();
        let response = cluster.call_as(node(), "POST", "/api/v1/nodes", "application/json", body).await;
        assert_eq!(response.code, code, "{}", response.body);
    }
    let anonymous = cluster.call_as(Identity::anonymous(), "GET", PODS, "", "").await;
    assert_eq!(anonymous.code, 401);
}

#[tokio::test]
async fn rejects_oversized_or_malformed_bodies() {
    let cluster = Cluster::start().await;
    let large = cluster.call("POST", CONFIG_MAPS, config_map("a", &"x".repeat(body::MAX_BODY_BYTES))).await;
    assert_eq!(large.code, 413);
    for text in ["", "{", "[]", "\"x\"", "{\"kind\": 5}", "{\"metadata\": []}", "{\"metadata\": {\"name\": 5}}"] {
        let response = cluster.call_as(Identity::master("t"), "POST", CONFIG_MAPS, "application/json", text).await;
        assert!(matches!(response.code, 400 | 422), "{text}: {} {}", response.code, response.body);
        assert_eq!(response.body["kind"], "Status", "{text}");
    }
}

#[tokio::test]
async fn discovery_and_openapi() {
    let cluster = Cluster::start().await;
    let v2 = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let apis = cluster.get("/apis", v2).await;
    assert_eq!(
        (apis.body["kind"].as_str(), apis.headers["content-type"].to_str().unwrap()),
        (Some("APIGroupDiscoveryList"), v2)
    );
    let request = Request::get("/apis").header("accept", v2).header("if-none-match", apis.headers["etag"].clone());
    let revalidated = cluster.send(Identity::master("t"), request.body(Body::empty()).unwrap()).await;
    assert_eq!(revalidated.status(), StatusCode::NOT_MODIFIED);
    assert_eq!(cluster.get("/api", "").await.body["versions"], json!(["v1"]));
    assert_eq!(cluster.get("/apis/apps/v1", "").await.body["groupVersion"], "apps/v1");
    let index = cluster.get("/openapi/v3", "").await.body;
    let url = index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().unwrap().to_owned();
    assert!(cluster.get(&url, "").await.body["components"]["schemas"].is_object());
    assert_eq!(cluster.get("/apis/nonsense/v1", "").await.code, 404);
}

#[tokio::test]
async fn openapi_v2_has_etag() {
    let cluster = Cluster::start().await;
    let json_response = cluster.get("/openapi/v2", "").await;
    assert_eq!((json_response.code, &json_response.body["swagger"]), (200, &json!("2.0")));
    let protobuf = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
    let fetch = |tag: Option<&http::HeaderValue>| {
        let request = Request::get("/openapi/v2").header("accept", protobuf);
        let request = tag.into_iter().fold(request, |r, tag| r.header("if-none-match", tag));
        cluster.send(Identity::master("t"), request.body(Body::empty()).unwrap())
    };
    let first = fetch(None).await;
    let expected_content_type = protobuf.replace('@', ".");
    assert_eq!(
        (first.status(), first.headers()["content-type"].to_str().unwrap()),
        (StatusCode::OK, &*expected_content_type)
    );
    let tag = first.headers()["etag"].clone();
    assert_ne!(tag, json_response.headers["etag"]);
    // "swagger" is the first field, and "2.0" its value.
    assert!(first.into_body().collect().await.unwrap().to_bytes().starts_with(b"\x0a\x032.0"));
    assert_eq!(fetch(Some(&tag)).await.status(), StatusCode::NOT_MODIFIED);
    assert_eq!(cluster.get("/openapi/v2", "text/html").await.code, 406);
}

#[tokio::test]
async fn error_names_port_in_use() {
    let cluster = Cluster::start().await;
    let other = tempfile::tempdir().unwrap();
    let store = Store::open(store::Config::new(other.path().join("store"))).await.unwrap();
    let config = Config { bind: cluster.server.address(), ..config(&other) };
    let error = Server::start(config, store).await.err().unwrap().to_string();
    assert!(error.contains(&cluster.server.address().to_string()) && error.contains("--bind"), "{error}");
}

#[tokio::test]
async fn rejects_wrong_methods() {
    let cluster = Cluster::start().await;
    let method_name = |m: Method| m.to_string();
    for (verb, uri, code) in [
        (method_name(Method::PUT), CONFIG_MAPS, 405),
        (method_name(Method::POST), "/api/v1/configmaps", 405),
        (method_name(Method::DELETE), "/api/v1/namespaces", 405),
        (method_name(Method::GET), "/api/v1/nonsense", 404),
    ] {
        assert_eq!(cluster.call(&verb, uri, json!({})).await.code, code, "{verb} {uri}");
    }
}

#[tokio::test]
async fn deleted_bootstrap_objects_are_recreated() {
    let cluster = Cluster::start().await;
    let since = cluster.server.app.storage.store.snapshot().revision();
    let name = "fieldSelector=metadata.name%3Dkubernetes";
    let mut watch = cluster.watch(&format!("{SERVICES}?watch=true&resourceVersion={since}&{name}")).await;
    assert_eq!(cluster.call("DELETE", &format!("{SERVICES}/kubernetes"), json!({})).await.code, 200);
    assert_eq!(watch.event().await.0, "DELETED");
    let recreated = watch.next().await.unwrap();
    assert_eq!(
        (recreated["type"].as_str(), recreated["object"]["spec"]["clusterIP"].as_str()),
        (Some("ADDED"), Some("10.96.0.1"))
    );
}
