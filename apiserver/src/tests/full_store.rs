//! A store that has reached its quota.

use api::cluster_api::paths;
use store::{MIN_QUOTA_BYTES, Op, Priority, Quota, Txn};

use super::*;
use crate::{cluster::members::server_join_request, request::user::NODES};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const NODE_LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const RELEASE_BYTES: usize = 512 << 10;
/// Its quota is the smallest.
const SMALL_SERVER: Quota = Quota::Memory(160 << 20);

fn release(index: usize) -> Value {
    let metadata = json!({"name": format!("sh.helm.release.v1.app.v{index}"), "labels": {"status": "deployed"}});
    json!({"metadata": metadata, "data": {"release": "A".repeat(RELEASE_BYTES)}})
}

fn release_uri(index: usize) -> String {
    format!("{SECRETS}/sh.helm.release.v1.app.v{index}")
}

fn user(name: &str) -> Identity {
    Identity { user: name.to_owned(), groups: vec![NODES.to_owned()], ..Identity::default() }
}

impl Cluster {
    async fn with_quota(self, quota: Quota) -> Cluster {
        self.restart(|_, store| store.quota = quota).await
    }

    /// A store that is many times its quota, as an upgrade may find it.
    async fn far_above_quota() -> Cluster {
        let cluster = Cluster::start().await;
        cluster.call("POST", "/api/v1/namespaces", json!({"metadata": {"name": "other"}})).await;
        for uri in [CONFIG_MAPS, "/api/v1/namespaces/other/configmaps"] {
            assert_eq!(cluster.call("POST", uri, config_map("a", "1")).await.code, 201);
        }
        for index in 0..12 {
            assert_eq!(cluster.call("POST", SECRETS, release(index)).await.code, 201);
        }
        cluster.with_quota(Quota::Fixed(1 << 20)).await
    }

    async fn create_as(&self, identity: Identity, uri: &str, object: Value) -> u16 {
        self.call_as(identity, "POST", uri, "application/json", object.to_string()).await.code
    }

    fn used_bytes(&self) -> usize {
        self.server.app.storage.store.raw().quota_usage().used_bytes()
    }
}

#[tokio::test]
async fn concurrent_writes_stop_at_default_quota_and_deletion_makes_room() {
    let cluster = Cluster::start().await.with_quota(SMALL_SERVER).await;
    let writes = (0..48).map(|index| cluster.call("POST", SECRETS, release(index)));
    let responses = futures_util::future::join_all(writes).await;
    assert!(cluster.used_bytes() <= MIN_QUOTA_BYTES, "{}", cluster.used_bytes());
    let mut next = responses.len();
    let refused = loop {
        let response = cluster.call("POST", SECRETS, release(next)).await;
        if response.code != 201 {
            break response;
        }
        next += 1;
    };
    let message = refused.body["message"].as_str().unwrap();
    assert!(message.contains("16.0 MiB (the default for the smallest server's memory of 160.0 MiB)"), "{message}");

    let status = cluster.get(paths::STATUS, "").await.body;
    assert_eq!((&status["quota"]["full"], &status["alarms"]), (&json!(true), &json!([])));
    assert_eq!(status["members"][0]["memoryBytes"], 160 << 20);

    let stored = responses.iter().position(|response| response.code == 201).unwrap();
    assert_eq!(cluster.call("DELETE", &release_uri(stored), json!({})).await.code, 200);
    assert_eq!(cluster.call("POST", SECRETS, release(stored)).await.code, 201);
}

#[tokio::test]
async fn store_above_quota_refuses_only_growth_by_users() {
    let cluster = Cluster::far_above_quota().await;
    let patch = async |uri: &str, body: Value| cluster.patch(uri, "merge-patch", body).await.code;
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("b", "1")).await.code, 500);
    assert_eq!(cluster.call("POST", PODS, pod("bare")).await.code, 500);
    assert_eq!(patch(&format!("{CONFIG_MAPS}/a"), json!({"data": {"y": "y".repeat(10_000)}})).await, 500);

    // As `helm uninstall` does.
    assert_eq!(patch(&release_uri(0), json!({"metadata": {"labels": {"status": "uninstalling"}}})).await, 200);
    assert_eq!(cluster.call("DELETE", &release_uri(0), json!({})).await.code, 200);

    let controller = || Identity::master("system:kube-controller-manager");
    assert_eq!(cluster.create_as(controller(), PODS, pod("replacement")).await, 201);
    assert_eq!(patch(&format!("{PODS}/replacement/status"), json!({"status": {"message": "running"}})).await, 200);
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "replacement"}});
    assert_eq!(cluster.call("POST", &format!("{PODS}/replacement/eviction"), eviction).await.code, 201);

    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}});
    assert_eq!(cluster.create_as(controller(), "/api/v1/namespaces/default/events", event).await, 500);
    let record = config_map("minik8s-last-backup", "1");
    assert_eq!(cluster.call("POST", "/api/v1/namespaces/kube-system/configmaps", record).await.code, 201);
    let token = cluster.call("POST", "/api/v1/namespaces/default/serviceaccounts/default/token", json!({})).await;
    assert_eq!(token.code, 201);
    assert!(cluster.server.app.storage.store.raw().alarms().is_empty(), "an alarm would block every write");
}

#[tokio::test]
async fn keys_rotate_in_store_above_quota() {
    let cluster = Cluster::far_above_quota().await;
    let ciphertext = || {
        let snapshot = cluster.server.app.storage.store.raw().snapshot();
        snapshot.get(b"/registry/secrets/default/sh.helm.release.v1.app.v9").unwrap().mod_revision
    };
    let before = ciphertext();
    assert!(cluster.call("POST", paths::ROTATE_ENCRYPTION, Value::Null).await.code < 300);
    let rewritten = async {
        while ciphertext() == before {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, rewritten).await.expect("the Secret is encrypted again");
}

#[tokio::test]
async fn tenant_uses_up_only_its_own_headroom() {
    let cluster = Cluster::far_above_quota().await;
    let before = cluster.used_bytes();
    let grow = async |uri: &str, index: usize| {
        cluster.patch(uri, "merge-patch", json!({"data": {index.to_string(): "y".repeat(3500)}})).await.code
    };
    let controller = || Identity::master("system:kube-controller-manager");
    let mut pods = 0;
    while cluster.create_as(controller(), PODS, pod(&format!("p{pods}"))).await == 201 {
        pods += 1;
        assert!(pods < 1000, "a large Deployment is not stopped");
    }
    let mut updates = 0;
    while grow(&format!("{CONFIG_MAPS}/a"), updates).await == 200 {
        updates += 1;
    }
    assert!(pods > 0 && updates > 0, "{pods} pods, {updates} updates");
    assert!(cluster.used_bytes() - before <= MIN_QUOTA_BYTES / 16, "{}", cluster.used_bytes() - before);

    assert_eq!(grow("/api/v1/namespaces/other/configmaps/a", 0).await, 200);
    let node = || user("system:node:n");
    assert_eq!(cluster.create_as(node(), "/api/v1/nodes", json!({"metadata": {"name": "n"}})).await, 201);
    assert_eq!(cluster.create_as(node(), NODE_LEASES, json!({"metadata": {"name": "n"}})).await, 201);
    let renewal = json!({"spec": {"holderIdentity": "n", "renewTime": "2026-01-01T00:00:00.000000Z"}}).to_string();
    let uri = format!("{NODE_LEASES}/n");
    assert_eq!(cluster.call_as(node(), "PATCH", &uri, "application/merge-patch+json", renewal).await.code, 200);
    let shrunk = cluster.patch(&format!("{CONFIG_MAPS}/a"), "merge-patch", json!({"data": {"0": null}})).await;
    assert_eq!(shrunk.code, 200);
}

#[tokio::test]
async fn small_updates_neither_stop_other_namespaces_nor_get_new_headroom_from_a_restart() {
    // Several objects in each namespace keep the patches cheap.
    const OBJECTS: usize = 8;
    let cluster = Cluster::far_above_quota().await;
    let controller = || Identity::master("system:kube-controller-manager");
    let fill = async |cluster: &Cluster, namespace: &str, round: usize| {
        let mut updates = 0;
        loop {
            let uri = format!("/api/v1/namespaces/{namespace}/configmaps/c{}", updates % OBJECTS);
            let patch = json!({"data": {format!("{round}-{updates}"): "y".repeat(3500)}});
            if cluster.patch(&uri, "merge-patch", patch).await.code != 200 {
                return updates;
            }
            updates += 1;
        }
    };
    for namespace in ["t0", "t1", "t2", "t3"] {
        let object = json!({"metadata": {"name": namespace}});
        assert_eq!(cluster.create_as(controller(), "/api/v1/namespaces", object).await, 201);
        let uri = format!("/api/v1/namespaces/{namespace}/configmaps");
        for index in 0..OBJECTS {
            assert_eq!(cluster.create_as(controller(), &uri, config_map(&format!("c{index}"), "1")).await, 201);
        }
        assert!(fill(&cluster, namespace, 0).await > 0, "{namespace}");
    }
    assert_eq!(cluster.create_as(controller(), PODS, pod("replacement")).await, 201);
    let uninstall = json!({"metadata": {"labels": {"status": "uninstalling"}}});
    assert_eq!(cluster.patch(&release_uri(0), "merge-patch", uninstall).await.code, 200);

    let cluster = cluster.with_quota(Quota::Fixed(1 << 20)).await;
    let updates = fill(&cluster, "t0", 1).await;
    assert!(updates < 20, "{updates} updates, where a new share holds about 290");

    let cluster = cluster.with_quota(Quota::Fixed(1 << 30)).await;
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("b", "1")).await.code, 201);
    let snapshot = cluster.server.app.storage.store.raw().snapshot();
    assert!(snapshot.get(crate::storage::keys::QUOTA_BASELINES.as_bytes()).is_none());
}

#[tokio::test]
async fn growth_during_a_rollback_leaves_the_headroom_whole() {
    let cluster = Cluster::far_above_quota().await;
    let controller = || Identity::master("system:kube-controller-manager");
    assert_eq!(cluster.create_as(controller(), PODS, pod("before")).await, 201);
    // 0.3.0 writes without regard to the baselines. See `api::release_0_3_0`.
    // This is more than all tenants may add, and less than the quota.
    for index in 0..MIN_QUOTA_BYTES / 3 / RELEASE_BYTES {
        let put = Op::Put { key: format!("/grown/{index}").into(), value: vec![0; RELEASE_BYTES].into(), lease: None };
        let txn = Txn { then: vec![put], ..Txn::default() };
        cluster.server.app.storage.store.raw().txn_with_priority(txn, Priority::Normal).await.unwrap();
    }
    assert_eq!(cluster.create_as(controller(), PODS, pod("after")).await, 201);
}

#[tokio::test]
async fn breakdown_has_only_resources_that_the_user_may_list() {
    let cluster = Cluster::far_above_quota().await;
    let breakdown = cluster.get(paths::OBSERVATIONS, "").await.body["store"].take();
    assert_eq!(breakdown["namespaces"][0]["name"], "default", "{breakdown}");
    let largest = &breakdown["resources"][0];
    assert_eq!((&largest["name"], &largest["objects"]), (&json!("secrets"), &json!(12)));
    assert_eq!(breakdown["helmReleaseBytes"], largest["bytes"]);

    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let role_ref = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "reader"});
    let rules = json!([{"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods", "pods/log", "configmaps"]}]);
    let role = json!({"metadata": {"name": "reader"}, "rules": rules});
    let subjects = json!([{"kind": "User", "name": "reader"}]);
    let binding = json!({"metadata": {"name": "reader"}, "roleRef": role_ref, "subjects": subjects});
    for (resource, object) in [("clusterroles", role), ("clusterrolebindings", binding)] {
        let loopback = Identity::master(request::user::LOOPBACK_USER);
        assert_eq!(cluster.create_as(loopback, &format!("{rbac}/{resource}"), object).await, 201);
    }
    let groups = vec![request::user::AUTHENTICATED.to_owned()];
    let reader = Identity { groups, ..user("reader") };
    let breakdown =
        cluster.call_as(reader, "GET", paths::OBSERVATIONS, "application/json", "").await.body["store"].take();
    let resources = Vec::from_iter(breakdown["resources"].as_array().unwrap().iter().map(|it| &it["name"]));
    assert_eq!((resources, &breakdown["helmReleaseBytes"]), (vec![&json!("configmaps")], &json!(0)));
}

#[tokio::test]
async fn server_that_cannot_hold_the_store_is_refused() {
    let cluster = Cluster::start().await.with_quota(Quota::Memory(4 << 30)).await;
    for index in 0..MIN_QUOTA_BYTES / RELEASE_BYTES {
        assert_eq!(cluster.call("POST", SECRETS, release(index)).await.code, 201);
    }
    let mut request = server_join_request(&config(&cluster.dir));
    request.url = "https://192.0.2.1:6443".to_owned();
    request.memory_bytes = SMALL_SERVER.memory_bytes();
    let refused = cluster.call("POST", paths::SERVERS, serde_json::to_value(&request).unwrap()).await;
    assert_eq!(refused.code, 400);
    assert!(refused.body["message"].as_str().unwrap().contains("too little memory: 160.0 MiB"), "{}", refused.body);
}
