//! Restarts on an existing data directory.

use api::cluster_api::paths;
use kinds::catalog::{built_in, core};
use store::{Op, Txn};

use super::*;
use crate::{
    cluster::bootstrap,
    storage::{self, keys},
};

/// The server must start even if the store is over quota or a system namespace is terminating, because clients and
/// controllers need it to fix either.
#[tokio::test]
async fn failed_bootstrap_writes_do_not_block_startup() {
    let mut cluster = Cluster::start().await;
    cluster.server.tasks.abort_all();
    let app = &cluster.server.app;
    let kind = |group: &str, plural: &str| built_in().by_plural(group, "v1", plural).unwrap();
    let mut lease_namespace = app.storage.find(kind("", "namespaces"), "", "kube-node-lease").unwrap().unwrap();
    api::meta::set(&mut lease_namespace, "deletionTimestamp", "2026-01-01T00:00:00Z");
    let mark_terminating = Op::Put {
        key: keys::object(kind("", "namespaces"), "", "kube-node-lease"),
        value: storage::codec::encode(&lease_namespace),
        lease: None,
    };
    let deletes = [
        keys::object(kind("", "serviceaccounts"), "kube-node-lease", "default"),
        keys::object(kind("discovery.k8s.io", "endpointslices"), "default", "kubernetes"),
    ];
    let deletes = deletes.map(|start| Op::Delete { start, end: None });
    app.storage
        .store
        .txn(Txn { then: [vec![mark_terminating], deletes.into()].concat(), ..Txn::default() })
        .await
        .unwrap();

    let cluster = cluster.restart(|_, store| store.quota = store::Quota::Fixed(1)).await;
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await.code, 500, "the store is over quota");
    assert_eq!(cluster.call("DELETE", "/api/v1/namespaces/default/services/kubernetes", json!({})).await.code, 200);
}

#[tokio::test]
async fn object_with_a_finalizer_can_be_deleted_over_quota() {
    let cluster = Cluster::start().await;
    let mut with_finalizer = config_map("held", "1");
    with_finalizer["metadata"]["finalizers"] = json!(["example.com/hold"]);
    assert_eq!(cluster.call("POST", CONFIG_MAPS, with_finalizer).await.code, 201);
    let cluster = cluster.restart(|_, store| store.quota = store::Quota::Fixed(1)).await;
    let uri = format!("{CONFIG_MAPS}/held");
    let patch = async |body: Value| cluster.patch(&uri, "merge-patch", body).await.code;
    let deleted = cluster.call("DELETE", &uri, json!({})).await;
    assert!(deleted.body["metadata"]["deletionTimestamp"].is_string(), "{}", deleted.body);
    assert_eq!(patch(json!({"data": {"large": "x".repeat(100_000)}})).await, 500);
    assert_eq!(patch(json!({"metadata": {"finalizers": null}})).await, 200);
    assert_eq!(cluster.get(&uri, "").await.code, 404);
}

/// Several servers may re-create the `kubernetes` Service at once, as after `kubectl delete all --all`.
#[tokio::test]
async fn concurrent_bootstraps_do_not_conflict() {
    let cluster = Cluster::start().await;
    let app = &cluster.server.app;
    for _ in 0..5 {
        cluster.call("DELETE", "/api/v1/namespaces/default/services/kubernetes", json!({})).await;
        let run_bootstrap = || bootstrap::run(app, app.cluster.network.advertised);
        let (first, second) = tokio::join!(run_bootstrap(), run_bootstrap());
        assert!(first.is_ok() && second.is_ok(), "{first:?} {second:?}");
    }
}

#[tokio::test]
async fn system_namespaces_cannot_be_deleted() {
    let cluster = Cluster::start().await;
    for name in core("namespaces").protected_names {
        assert_eq!(cluster.call("DELETE", &format!("/api/v1/namespaces/{name}"), json!({})).await.code, 403, "{name}");
    }
}

#[tokio::test]
async fn token_flag_discards_previous_rotation() {
    let cluster = Cluster::start().await;
    let rotated = cluster.call("POST", paths::ROTATE_TOKEN, Value::Null).await.body["token"].clone();
    let cluster = cluster.restart(|config, _| config.token = Some("open-sesame".into())).await;
    let from_flag = cluster.server.join_token();
    let discarded = async {
        let role = api::cluster_api::TokenRole::Agent;
        while cluster.server.app.pki().state.tokens.replacement(role).is_some_and(|it| it.nonce.is_some()) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, discarded).await.expect("the rotation is forgotten");
    let cluster = cluster.restart(|_, _| {}).await;
    assert_eq!(cluster.server.join_token(), from_flag);
    assert_ne!(rotated, from_flag.as_str());
}
