//! Tests with fake CSI drivers, and a CSINode whose entries are immutable.

use axum::{
    Router,
    http::StatusCode,
    routing::{any, get},
};
use futures_util::stream;
use host::paths::Paths;
use prost::Message;
use serde_json::{Value, json};
use tokio::{net::UnixListener, sync::watch, time::timeout};

use super::*;
use crate::plugins::{grpc::testing, messages::csi::NodeGetInfoResponse};

/// A watcher that has found the drivers of the CSINode: `ready`, and `slow`, which does not accept connections yet.
struct Fixture {
    csi_drivers: Arc<csi::Drivers>,
    slow_listener: UnixListener,
    /// Each version of the CSINode.
    versions: watch::Sender<Vec<Value>>,
    registry: PathBuf,
    _dir: tempfile::TempDir,
}

fn serve_csi_driver(listener: UnixListener, name: &str, node_id: &str) {
    let info = PluginInfo {
        r#type: "CSIPlugin".to_owned(),
        name: name.to_owned(),
        supported_versions: vec!["1.0.0".to_owned()],
        ..PluginInfo::default()
    };
    let node_info = NodeGetInfoResponse { node_id: node_id.to_owned(), ..Default::default() };
    tokio::spawn(testing::serve(listener, move |method, _| {
        stream::iter([if method == "GetInfo" { info.encode_to_vec() } else { node_info.encode_to_vec() }])
    }));
}

fn node_ids(csi_node: &Value) -> BTreeMap<&str, &str> {
    let entries = csi_node["spec"]["drivers"].as_array().unwrap().iter();
    entries.map(|entry| (entry["name"].as_str().unwrap(), entry["nodeID"].as_str().unwrap())).collect()
}

fn client(versions: watch::Sender<Vec<Value>>) -> Client {
    let reader = versions.subscribe();
    let patch = async move |body: String| {
        let old = versions.borrow().last().unwrap().clone();
        let new = serde_json::from_str(&body).unwrap();
        let is_invalid = |(name, id)| id == "refused" || node_ids(&old).get(name).is_some_and(|old| *old != id);
        if node_ids(&new).into_iter().any(is_invalid) {
            return (StatusCode::UNPROCESSABLE_ENTITY, json!({"kind": "Status", "code": 422}).to_string());
        }
        versions.send_modify(|versions| versions.push(new));
        (StatusCode::OK, body)
    };
    let csi_node = get(async move || reader.borrow().last().unwrap().to_string()).patch(patch);
    let node = any(async || r#"{"metadata": {"name": "node"}}"#);
    Client::in_process(
        Router::new().route("/api/v1/nodes/node", node).route("/apis/storage.k8s.io/v1/csinodes/node", csi_node),
    )
}

/// Starts the watcher, and waits until `ready` has registered.
async fn start() -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    let kubelet = Paths::new(dir.path()).kubelet();
    let registry = kubelet.resolve(Path::new(REGISTRY_DIR));
    fs::create_dir_all(&registry).unwrap();
    let slow_listener = UnixListener::bind(registry.join("slow")).unwrap();
    serve_csi_driver(UnixListener::bind(registry.join("ready")).unwrap(), "ready", "1");
    let entries = ["ready", "slow"].map(|name| json!({"name": name, "nodeID": "1"}));
    let versions = watch::Sender::new(vec![json!({"spec": {"drivers": entries}})]);
    let client = client(versions.clone());
    let heartbeat = client.watchdog().register("loop/plugins", WATCHDOG_TIMEOUT);
    let csi_drivers = Arc::new(csi::Drivers::new(kubelet.clone()));
    let plugins = PluginWatcher {
        client,
        node: "node".to_owned(),
        kubelet,
        csi_drivers: Arc::clone(&csi_drivers),
        dra_drivers: Arc::default(),
    };
    tokio::spawn(Arc::new(plugins).run(heartbeat));
    let registered = async {
        while csi_drivers.find("ready").is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(REGISTER_TIMEOUT - POLL_INTERVAL, registered).await.expect("registered before the slow driver times out");
    Fixture { csi_drivers, slow_listener, versions, registry, _dir: dir }
}

#[tokio::test]
async fn slow_driver_delays_no_other_and_keeps_its_entry() {
    let fixture = start().await;
    assert!(fixture.csi_drivers.find("slow").is_err());
    serve_csi_driver(fixture.slow_listener, "slow", "1");
    let mut versions = fixture.versions.subscribe();
    let versions =
        timeout(2 * REGISTER_TIMEOUT, versions.wait_for(|versions| versions.len() > 1)).await.unwrap().unwrap();
    assert_eq!(node_ids(&versions[1]).len(), 2);
}

#[tokio::test]
async fn driver_returns_with_another_node_id_beside_a_refused_one() {
    let fixture = start().await;
    serve_csi_driver(fixture.slow_listener, "bad", "refused");
    fs::remove_file(fixture.registry.join("ready")).unwrap();
    serve_csi_driver(UnixListener::bind(fixture.registry.join("ready")).unwrap(), "ready", "2");
    let is_updated = |versions: &Vec<Value>| node_ids(versions.last().unwrap()) == [("ready", "2")].into();
    timeout(2 * REGISTER_TIMEOUT, fixture.versions.subscribe().wait_for(is_updated)).await.unwrap().unwrap();
}
