//! The routes of `minik8s upgrade`.

use std::{collections::BTreeSet, fs, pin::pin, time::UNIX_EPOCH};

use api::cluster_api::paths::{self, UPGRADE, UPGRADE_SYNC};
use tokio::time::{sleep, timeout};

use super::{
    encryption::{peer_data_dir, start},
    *,
};
use crate::{
    cluster::{raft_transport::PeerIdentity, upgrade::machines::delete_orphaned_reports},
    request::user::{AUTHENTICATED, LOOPBACK_USER, NODES},
    storage::keys,
};

const JSON: &str = "application/json";

fn node(name: &str) -> Identity {
    Identity { user: format!("system:node:{name}"), groups: vec![NODES.into()], ..Identity::default() }
}

fn digest(content: &[u8]) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA256, content))
}

fn order_key(action: &str) -> Value {
    json!({"upgrade": "u", "attempt": 0, "action": action})
}

async fn in_memory() -> Store {
    Store::in_memory(store::Config::new("")).await.unwrap()
}

async fn cluster_with_nodes(names: &[&str]) -> Cluster {
    let cluster = start(tempfile::tempdir().unwrap(), in_memory().await, &[]).await;
    for name in names {
        let node = json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        assert_eq!(cluster.call("POST", "/api/v1/nodes", node).await.code, 201);
    }
    cluster
}

async fn set_upgrade(cluster: &Cluster, upgrade: Value) {
    let generation = cluster.get(UPGRADE, "").await.body["generation"].take();
    let response = cluster.call("PUT", UPGRADE, json!({"generation": generation, "upgrade": upgrade})).await;
    assert_eq!(response.code, 200, "{}", response.body);
}

async fn report(cluster: &Cluster, identity: Identity, report: Value) -> TestResponse {
    cluster.call_as(identity, "POST", UPGRADE_SYNC, JSON, json!({"report": report}).to_string()).await
}

/// Returns once the headers have arrived.
async fn long_poll(cluster: &Cluster, seen: Value) -> Response<Body> {
    let request = Request::post(UPGRADE_SYNC).body(json!({"seen": seen, "wait": true}).to_string().into()).unwrap();
    timeout(TIMEOUT, cluster.send(node("a"), request)).await.unwrap()
}

async fn upload(cluster: &Cluster, digest: &str, body: impl Into<Body>) -> u16 {
    cluster.call_as(Identity::master("admin"), "PUT", &paths::upgrade_binary(digest), JSON, body).await.code
}

async fn download(cluster: &Cluster, digest: &str) -> TestResponse {
    cluster.call_as(node("a"), "GET", &paths::upgrade_binary(digest), JSON, "").await
}

fn binary_dir(cluster: &Cluster) -> PathBuf {
    cluster.dir.path().join("upgrade-binaries")
}

fn files(cluster: &Cluster) -> BTreeSet<String> {
    let entries = fs::read_dir(binary_dir(cluster)).into_iter().flatten();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

async fn wait_until(condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, poll).await.expect("the condition holds in time");
}

#[tokio::test]
async fn upgrade_routes_refuse_other_users() {
    let cluster = cluster_with_nodes(&[]).await;
    let user = |name: &str| Identity { user: name.into(), groups: vec![AUTHENTICATED.into()], ..Identity::default() };
    let binary = paths::upgrade_binary(&digest(b"{}"));
    let routes = [("GET", UPGRADE), ("PUT", UPGRADE), ("PUT", &binary), ("GET", &binary), ("POST", UPGRADE_SYNC)];
    for (identity, codes) in [
        (Identity::master("admin"), [200, 200, 200, 200, 403]),
        (node("a"), [403, 403, 403, 200, 200]),
        (user("eve"), [403; 5]),
        (user(LOOPBACK_USER), [403; 5]),
        (Identity::anonymous(), [401; 5]),
    ] {
        for ((method, path), code) in routes.into_iter().zip(codes) {
            let response = cluster.call_as(identity.clone(), method, path, JSON, "{}").await;
            assert_eq!(response.code, code, "{} {method} {path}", identity.user);
        }
    }
}

#[tokio::test]
async fn update_is_validated_and_needs_the_latest_generation() {
    let cluster = cluster_with_nodes(&[]).await;
    for upgrade in [json!({}), json!({"id": "u", "binaries": ["../token"]}), json!({"id": "u", "phase": "Other"})] {
        assert_eq!(cluster.call("PUT", UPGRADE, json!({"upgrade": upgrade})).await.code, 400, "{upgrade}");
    }
    let mut generation = json!(0);
    for upgrade in [json!({"id": "u"}), json!({"id": "u"}), Value::Null] {
        let update = json!({"generation": generation, "upgrade": upgrade});
        let written = cluster.call("PUT", UPGRADE, update.clone()).await.body;
        assert_eq!(written, cluster.get(UPGRADE, "").await.body);
        assert_eq!(cluster.call("PUT", UPGRADE, update).await.code, 409);
        generation = written["generation"].clone();
    }
}

#[tokio::test]
async fn machine_reports_only_for_itself() {
    let cluster = cluster_with_nodes(&["a", "b", "embedded", "hollow-0.h"]).await;
    report(&cluster, Identity::master(LOOPBACK_USER), json!({"node": "embedded"})).await;
    let own = json!({"version": "1", "node": "b", "message": "€".repeat(9000)});
    assert_eq!(report(&cluster, node("a"), own.clone()).await.code, 200);
    assert_eq!(report(&cluster, node("a"), json!({"version": "1".repeat(9000)})).await.code, 413);
    let as_other =
        Request::post(UPGRADE_SYNC).header("impersonate-user", "system:node:b").header("impersonate-group", NODES);
    assert_eq!(cluster.send(node("a"), as_other.body("{}".into()).unwrap()).await.status(), 403);

    let status = cluster.get(UPGRADE, "").await.body;
    let [server, a, b] = &status["machines"].as_array().unwrap()[..] else { panic!("{status}") };
    assert_eq!(server["id"], format!("server/{}", server["member"].as_str().unwrap()));
    assert_eq!(server["ready"], true);
    assert_eq!((&a["report"]["version"], &a["report"]["node"]), (&json!("1"), &Value::Null));
    assert_eq!((&b["id"], &b["report"]), (&json!("node/b"), &Value::Null));

    let storage = &cluster.server.app.storage;
    let stored = || storage.store.raw().snapshot().get(&keys::upgrade_report("node/a")).map(|kv| kv.mod_revision);
    let revision = stored().unwrap();
    report(&cluster, node("a"), own).await;
    delete_orphaned_reports(storage, revision).await.unwrap();
    cluster.call("DELETE", "/api/v1/nodes/a", json!({})).await;
    delete_orphaned_reports(storage, revision - 1).await.unwrap();
    assert_eq!(stored(), Some(revision), "neither rewritten nor deleted early");
    delete_orphaned_reports(storage, revision).await.unwrap();
    assert_eq!(stored(), None);
}

#[tokio::test]
async fn long_poll_waits_for_the_machines_own_order() {
    let cluster = cluster_with_nodes(&[]).await;
    let with_turn = |machine: &str| json!({"id": "u", "phase": "Upgrading", "turns": [machine]});
    set_upgrade(&cluster, with_turn("node/c")).await;
    assert_eq!(read(long_poll(&cluster, Value::Null).await).await.body["order"]["key"], order_key("Stage"));
    let held = tokio::spawn(read(long_poll(&cluster, order_key("Stage")).await));
    set_upgrade(&cluster, with_turn("node/b")).await;
    assert_eq!(report(&cluster, node("b"), json!({})).await.body["order"]["key"], order_key("Install"));
    set_upgrade(&cluster, with_turn("node/a")).await;
    assert_eq!(timeout(TIMEOUT, held).await.unwrap().unwrap().body["order"]["key"], order_key("Install"));
}

#[tokio::test]
async fn long_poll_ends_without_quorum_and_at_shutdown() {
    let cluster = cluster_with_nodes(&[]).await;
    for signal in [&cluster.server.app.cluster.partitioned, &cluster.server.stop] {
        let mut held = pin!(read(long_poll(&cluster, Value::Null).await));
        assert!(held.as_mut().now_or_never().is_none());
        signal.send_replace(true);
        assert_eq!(timeout(TIMEOUT, held).await.unwrap().body, json!({"order": null}));
        assert_eq!(long_poll(&cluster, Value::Null).await.status(), 503);
        signal.send_replace(false);
    }
}

#[tokio::test]
async fn late_machine_has_an_order_until_it_is_done() {
    let cluster = cluster_with_nodes(&["a"]).await;
    let upgrade = json!({"id": "u", "phase": "Completed", "late": ["node/a"], "binaries": [digest(b"")]});
    set_upgrade(&cluster, upgrade).await;
    for (name, action, state, is_late) in [
        ("b", "Install", "Done", true),
        ("a", "RollBack", "Done", true),
        ("a", "Install", "Failed", true),
        ("a", "Install", "Done", false),
    ] {
        let response = report(&cluster, node(name), json!({"order": order_key(action), "state": state})).await;
        assert_eq!(response.body["order"].is_object(), name == "a" && is_late);
        let status = cluster.get(paths::STATUS, "").await.body;
        assert_eq!(status["upgrade"]["machines"][1]["late"], is_late, "{name} {action} {state}");
        assert_eq!(cluster.get(UPGRADE, "").await.body["upgrade"]["binaries"][0].is_string(), is_late);
    }
}

#[tokio::test]
async fn restored_cluster_has_no_orders() {
    let original = cluster_with_nodes(&["a"]).await;
    let upgrade = json!({"id": "u", "phase": "Upgrading"});
    set_upgrade(&original, upgrade.clone()).await;
    report(&original, node("a"), json!({})).await;
    let dir = peer_data_dir(&original);
    let config = store::Config::new(dir.path().join("store"));
    let export = original.server.app.storage.store.raw().export();
    store::restore(&config, export).unwrap();
    let restored = start(dir, Store::open(config).await.unwrap(), &[]).await;
    assert_eq!(restored.get(UPGRADE, "").await.body["machines"][1].get("report"), Some(&Value::Null));
    assert_eq!(report(&restored, node("a"), json!({})).await.body, json!({"order": null}));
    set_upgrade(&restored, upgrade).await;
    assert_eq!(report(&restored, node("a"), json!({})).await.body["order"]["key"], order_key("Stage"));
}

#[tokio::test]
async fn binaries_are_verified_bounded_and_deleted() {
    let cluster = cluster_with_nodes(&[]).await;
    let used = digest(b"binary");
    assert_eq!(upload(&cluster, &used, "bin").await, 400);
    assert_eq!(download(&cluster, "../token").await.code, 400);
    let stalled = Body::from_stream(futures_util::stream::pending::<Result<Bytes, Infallible>>());
    tokio::select! {
        code = upload(&cluster, &used, stalled) => panic!("the upload ended with {code}"),
        () = wait_until(|| !files(&cluster).is_empty()) => {}
    }
    assert!(files(&cluster).is_empty(), "a failed or cancelled upload leaves nothing");

    assert_eq!(upload(&cluster, &used, "binary").await, 200);
    let upgrade = json!({"id": "u", "binaries": [used]});
    set_upgrade(&cluster, upgrade.clone()).await;
    for byte in 0..6 {
        assert_eq!(upload(&cluster, &digest(&[byte]), vec![byte]).await, 200);
    }
    assert_eq!(files(&cluster).len(), 5, "one in use and four others");
    for name in files(&cluster) {
        fs::File::open(binary_dir(&cluster).join(name)).unwrap().set_modified(UNIX_EPOCH).unwrap();
    }
    set_upgrade(&cluster, upgrade).await;
    wait_until(|| files(&cluster).len() == 1).await;
    assert_eq!(download(&cluster, &used).await.bytes, "binary");
    set_upgrade(&cluster, Value::Null).await;
    wait_until(|| files(&cluster).is_empty()).await;
}

#[tokio::test]
async fn large_binary_is_fetched_from_a_peer() {
    // With the same member ID, one server would stop as a copy of the other.
    let member = 7;
    let store = Store::in_memory(store::Config { member_id: member, ..store::Config::new("") }).await.unwrap();
    let source = start(tempfile::tempdir().unwrap(), store, &[]).await;
    let content = Bytes::from(b"binary.".repeat(body::MAX_BODY_BYTES / 6));
    let large = digest(&content);
    let mut admin = network::https(&source, Some(&source.server.app.pki().kubelet_client)).await;
    let request = Request::put(paths::upgrade_binary(&large)).header("host", "h").body(content.clone().into());
    assert_eq!(admin.send_request(request.unwrap()).await.unwrap().status(), 200);

    let cluster = start(peer_data_dir(&source), in_memory().await, &[]).await;
    let url = source.server.app.cluster.url();
    cluster.server.app.cluster.peers.admit(&PeerIdentity { member, url, generation: None, instance: 1, epoch: 0 });
    assert_eq!(download(&cluster, &large).await.code, 404, "no upgrade names it");
    let small = digest(b"small");
    set_upgrade(&cluster, json!({"id": "u", "binaries": [large, small]})).await;
    assert_eq!(digest(&download(&cluster, &large).await.bytes), large);

    fs::write(binary_dir(&source).join(&small), "damaged").unwrap();
    let failure = download(&cluster, &small).await.body;
    assert!(failure["message"].as_str().unwrap().contains("does not match its checksum"), "{failure}");
    assert_eq!(upload(&source, &small, "small").await, 200);
    set_upgrade(&cluster, json!({"id": "u", "phase": "Upgrading", "binaries": [small]})).await;
    wait_until(|| files(&cluster).contains(&small)).await;
}
