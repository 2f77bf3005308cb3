//! The trash of deleted objects.

use std::fs;

use api::{
    cluster_api::{
        paths,
        trash::{DeletedObject, MAX_AGE_ANNOTATION, Trash},
    },
    meta,
};
use base64::{Engine, prelude::BASE64_STANDARD};

use super::{flowcontrol::wait_until, *};
use crate::{trash::full_disk, util::clock::LogThrottle};

mod servers;

const NAMESPACES: &str = "/api/v1/namespaces";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const KUBE_SYSTEM: &str = "/api/v1/namespaces/kube-system";
const CONTROLLERS: &str = "system:kube-controller-manager";

async fn create(cluster: &Cluster, collection: &str, object: Value) -> Value {
    let response = cluster.call("POST", collection, object).await;
    assert_eq!(response.code, 201, "{}", response.body);
    response.body
}

async fn delete_as(cluster: &Cluster, user: &str, uri: &str) -> TestResponse {
    let response = cluster.call_as(Identity::master(user), "DELETE", uri, "application/json", "{}").await;
    assert_eq!(response.code, 200, "{}", response.body);
    response
}

/// Creates and deletes a ConfigMap. Returns its UID.
async fn discard(cluster: &Cluster, name: &str, data: &str) -> String {
    let created = create(cluster, CONFIG_MAPS, json!({"metadata": {"name": name}, "data": {"x": data}})).await;
    delete_as(cluster, "tester", &format!("{CONFIG_MAPS}/{name}")).await;
    meta::uid(&created).to_owned()
}

async fn request(cluster: &Cluster, method: &str, path: &str, uids: &[&str]) -> Trash {
    let response = cluster.call(method, path, json!({"uids": uids})).await;
    assert_eq!(response.code, 200, "{}", response.body);
    serde_json::from_value(response.body).unwrap()
}

async fn list(cluster: &Cluster) -> Trash {
    request(cluster, "GET", paths::TRASH, &[]).await
}

async fn names(cluster: &Cluster) -> Vec<String> {
    list(cluster).await.objects.iter().map(|object| format!("{}/{}", object.kind, object.name)).collect()
}

async fn content(cluster: &Cluster, uid: &str) -> Option<Value> {
    let record = list(cluster).await.objects.into_iter().find(|object| object.uid == uid)?.record;
    read(cluster, json!([record])).await.objects.pop()?.object
}

async fn read(cluster: &Cluster, records: Value) -> Trash {
    serde_json::from_value(cluster.call("POST", paths::TRASH_READ, json!({"records": records})).await.body).unwrap()
}

async fn wait_for(cluster: &Cluster, kind: &str, name: &str) -> DeletedObject {
    let listed = async {
        loop {
            if let Some(found) = list(cluster).await.objects.into_iter().find(|it| it.kind == kind && it.name == name) {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(3 * TIMEOUT, listed).await.unwrap_or_else(|_| panic!("{kind}/{name} is in the trash"))
}

fn files(dir: &TempDir) -> String {
    let files = dir.path().join("trash").read_dir().into_iter().flatten().flatten();
    files.filter_map(|file| fs::read_to_string(file.path()).ok()).collect()
}

async fn set_max_age(cluster: &Cluster, value: Option<&str>) -> u16 {
    let patch = json!({"metadata": {"annotations": {MAX_AGE_ANNOTATION: value}}});
    cluster.patch(KUBE_SYSTEM, "merge-patch", patch).await.code
}

fn owner(object: &Value) -> Value {
    json!([{"apiVersion": object["apiVersion"], "kind": object["kind"], "name": meta::name(object),
        "uid": meta::uid(object), "controller": true}])
}

#[tokio::test]
async fn keeps_a_secret_encrypted_and_as_it_was_across_a_rotation_and_a_restart() {
    let cluster = Cluster::start().await;
    let metadata = json!({"name": "s", "finalizers": ["example.org/x"], "labels": {"owner": "helm", "name": "db"}});
    let secret = create(&cluster, SECRETS, json!({"metadata": metadata, "stringData": {"key": "hunter-2"}})).await;
    let (uri, uid) = (format!("{SECRETS}/s"), meta::uid(&secret));
    delete_as(&cluster, "alice", &uri).await;
    let on_disk = files(&cluster.dir);
    assert!(on_disk.contains(uid), "it is stored before the response");
    assert!(!on_disk.contains("hunter") && !on_disk.contains(&BASE64_STANDARD.encode("hunter")));
    assert_eq!(cluster.patch(&uri, "merge-patch", json!({"data": null})).await.code, 200);
    delete_as(&cluster, "bob", &uri).await;
    assert_eq!(cluster.patch(&uri, "merge-patch", json!({"metadata": {"finalizers": null}})).await.code, 200);
    assert_eq!(cluster.call("POST", paths::ROTATE_ENCRYPTION, json!({})).await.code, 200);

    let cluster = cluster.restart(|_, _| {}).await;
    create(&cluster, SECRETS, json!({"metadata": {"name": "s"}})).await;
    let Trash { objects, warnings, .. } = list(&cluster).await;
    let [listed] = &objects[..] else { panic!("{:?}", names(&cluster).await) };
    assert_eq!([&listed.user, &listed.helm_release, &listed.deleted_with], ["alice", "db", ""]);
    assert_eq!(listed.namespace_uid, meta::uid(&cluster.get(&format!("{NAMESPACES}/default"), "").await.body));
    assert!(listed.object.is_none() && warnings.is_empty());
    assert_eq!(content(&cluster, uid).await.as_ref(), Some(&secret));
}

#[tokio::test]
async fn skips_dry_runs_derived_objects_and_the_housekeeping_of_controllers() {
    let cluster = Cluster::start().await;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    create(&cluster, leases, json!({"metadata": {"name": "l"}})).await;
    delete_as(&cluster, "tester", leases).await;
    let mut owned = pod("owned");
    owned["metadata"]["ownerReferences"] =
        owner(&json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "r", "uid": "u"}}));
    create(&cluster, PODS, owned).await;
    for name in ["bare", "finished"] {
        create(&cluster, PODS, pod(name)).await;
    }
    delete_as(&cluster, CONTROLLERS, &format!("{PODS}/finished")).await;
    create(&cluster, CONFIG_MAPS, config_map("dry", "1")).await;
    delete_as(&cluster, "tester", &format!("{CONFIG_MAPS}/dry?dryRun=All")).await;
    assert_eq!(files(&cluster.dir), "");
    delete_as(&cluster, "system:serviceaccount:default:ci", PODS).await;
    assert_eq!(names(&cluster).await, ["Pod/bare"]);
}

#[tokio::test]
async fn keeps_what_a_namespace_a_crd_an_owner_or_a_claim_takes_with_it() {
    let cluster = Cluster::start().await;
    let _controllers = crd::start_controllers_with_crd(&cluster).await;
    let namespace = create(&cluster, NAMESPACES, json!({"metadata": {"name": "shop"}})).await;
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Gi"}));
    let metadata = json!({"name": "data", "annotations": {"meta.helm.sh/release-name": "db"}});
    let spec = json!({"accessModes": modes, "resources": {"requests": size}, "storageClassName": "other"});
    let claims = format!("{NAMESPACES}/shop/persistentvolumeclaims");
    let claim = create(&cluster, &claims, json!({"metadata": metadata, "spec": spec})).await;
    let spec = json!({"accessModes": modes, "capacity": size, "csi": {"driver": "d.example", "volumeHandle": "h"},
        "persistentVolumeReclaimPolicy": "Delete", "storageClassName": "other",
        "claimRef": {"namespace": "shop", "name": "data", "uid": meta::uid(&claim)}});
    create(&cluster, "/api/v1/persistentvolumes", json!({"metadata": {"name": "v"}, "spec": spec})).await;
    let widget = json!({"apiVersion": "example.org/v1", "kind": "Widget", "metadata": {"name": "w"}, "size": 3});
    let widget = create(&cluster, crd::WIDGETS, widget).await;
    create(&cluster, SECRETS, json!({"metadata": {"name": "owned", "ownerReferences": owner(&widget)}})).await;

    delete_as(&cluster, "tester", &format!("{NAMESPACES}/shop")).await;
    let definition = delete_as(&cluster, "tester", crd::WIDGET_CRD).await.body;
    let deleted_claim = wait_for(&cluster, "PersistentVolumeClaim", "data").await;
    assert_eq!([&deleted_claim.deleted_with, &deleted_claim.helm_release], [meta::uid(&namespace), "db"]);
    delete_as(&cluster, CONTROLLERS, "/api/v1/persistentvolumes/v").await;
    for (kind, name, cause) in
        [("PersistentVolume", "v", &claim), ("Widget", "w", &definition), ("Secret", "owned", &widget)]
    {
        assert_eq!(wait_for(&cluster, kind, name).await.deleted_with, meta::uid(cause), "{kind}");
    }
    assert_eq!(content(&cluster, meta::uid(&namespace)).await.as_ref(), Some(&namespace));
    assert_eq!(content(&cluster, meta::uid(&widget)).await.as_ref(), Some(&widget));
    let names = names(&cluster).await;
    assert_eq!((names[0].as_str(), names.len()), ("Namespace/shop", 6), "{names:?}");
}

#[tokio::test]
async fn deletion_that_was_not_committed_is_not_listed() {
    let cluster = Cluster::start().await;
    let app = &cluster.server.app;
    for (name, is_cancelled) in [("cancelled", true), ("conflict", false)] {
        let created = create(&cluster, CONFIG_MAPS, config_map(name, "1")).await;
        let uri = format!("{CONFIG_MAPS}/{name}");
        // Holds the log, so that the deletion waits between its stages and its commit.
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (locked, is_locked) = oneshot::channel();
        let for_task = app.clone();
        tokio::spawn(async move { for_task.trash.log.with(move |_| Ok((locked.send(()), released.recv()))).await });
        is_locked.await.unwrap();
        let options = json!({"preconditions": {"resourceVersion": meta::resource_version(&created)}});
        let mut deletion = Box::pin(cluster.call("DELETE", &uri, options));
        assert!(tokio::time::timeout(Duration::from_millis(200), &mut deletion).await.is_err());
        if is_cancelled {
            drop((deletion, release));
        } else {
            assert_eq!(cluster.patch(&uri, "merge-patch", json!({"data": {"x": "2"}})).await.code, 200);
            drop(release);
            assert_eq!(deletion.await.code, 409);
            delete_as(&cluster, CONTROLLERS, &uri).await;
        }
        wait_until("the attempt is recorded", || files(&cluster.dir).contains(meta::uid(&created))).await;
    }
    discard(&cluster, "last", "1").await;
    assert_eq!(names(&cluster).await, ["ConfigMap/last"]);
}

#[tokio::test]
async fn object_that_a_restore_brings_back_is_listed_only_after_its_next_deletion() {
    let cluster = Cluster::start().await;
    let store = cluster.server.app.storage.store.raw();
    let created = create(&cluster, CONFIG_MAPS, config_map("a", "1")).await;
    let stored = store.snapshot().get(b"/registry/configmaps/default/a").unwrap().clone();
    for is_purged in [false, true] {
        delete_as(&cluster, "tester", &format!("{CONFIG_MAPS}/a")).await;
        if is_purged {
            request(&cluster, "POST", paths::TRASH_PURGE, &[meta::uid(&created)]).await;
        }
        let put = store::Op::Put { key: stored.key.clone(), value: stored.value.clone(), lease: None };
        store.txn(store::Txn { then: vec![put], ..store::Txn::default() }).await.unwrap();
        assert!(names(&cluster).await.is_empty());
    }
    delete_as(&cluster, "tester", &format!("{CONFIG_MAPS}/a")).await;
    assert_eq!(names(&cluster).await, ["ConfigMap/a"]);
}

#[tokio::test]
async fn failing_disk_blocks_no_deletion() {
    let cluster = Cluster::start().await;
    assert!(names(&cluster).await.is_empty());
    let in_the_way = cluster.dir.path().join("trash");
    fs::write(&in_the_way, "").unwrap();
    create(&cluster, CONFIG_MAPS, config_map("a", "1")).await;
    let response = delete_as(&cluster, "tester", &format!("{CONFIG_MAPS}/a")).await;
    assert!(response.headers["warning"].to_str().unwrap().contains("minik8s undelete"));
    fs::remove_file(in_the_way).unwrap();
    discard(&cluster, "b", "1").await;
    assert_eq!((names(&cluster).await, list(&cluster).await.warnings.len()), (vec!["ConfigMap/b".to_owned()], 1));
}

#[tokio::test]
async fn only_administrators_list_read_purge_or_shorten_the_period() {
    let cluster = Cluster::start().await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let rules = json!([{"verbs": ["*"], "nonResourceURLs": ["*"]},
        {"verbs": ["*"], "apiGroups": [""], "resources": ["namespaces"]}]);
    create(&cluster, &format!("{rbac}/clusterroles"), json!({"metadata": {"name": "wide"}, "rules": rules})).await;
    for role in ["wide", "cluster-admin"] {
        let binding = json!({"metadata": {"name": format!("user-{role}")}, "subjects": [{"kind": "User", "name": role}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role}});
        create(&cluster, &format!("{rbac}/clusterrolebindings"), binding).await;
    }
    let shorten = json!({"metadata": {"annotations": {MAX_AGE_ANNOTATION: "1h"}}}).to_string();
    for (user, code) in [("tenant", 403), ("system:node:a", 403), ("wide", 403), ("cluster-admin", 200)] {
        let group = if user == "system:node:a" { "system:nodes" } else { "system:authenticated" };
        let user = Identity { user: user.into(), groups: vec![group.into()], ..Identity::default() };
        for (method, path) in [("GET", paths::TRASH), ("POST", paths::TRASH_READ), ("POST", paths::TRASH_PURGE)] {
            assert_eq!(cluster.call_as(user.clone(), method, path, "", "{}").await.code, code, "{user:?} {path}");
        }
        let patched =
            cluster.call_as(user, "PATCH", KUBE_SYSTEM, "application/merge-patch+json", shorten.clone()).await;
        assert_eq!(patched.code, code, "{}", patched.body);
    }
}

#[tokio::test]
async fn period_is_validated_and_zero_empties_the_trash() {
    let cluster = Cluster::start().await;
    let uid = discard(&cluster, "a", "1").await;
    assert_eq!(set_max_age(&cluster, Some("7 days")).await, 422);
    assert_eq!(set_max_age(&cluster, Some("0")).await, 200);
    assert!(list(&cluster).await.disabled);
    discard(&cluster, "b", "1").await;
    wait_until("the files are emptied", || !files(&cluster.dir).contains(&uid)).await;

    assert_eq!(set_max_age(&cluster, Some("30d")).await, 200);
    let uid = discard(&cluster, "c", "1").await;
    assert_eq!(names(&cluster).await, ["ConfigMap/c"]);
    assert_eq!(set_max_age(&cluster, Some("1s")).await, 200);
    wait_until("the object expires", || !files(&cluster.dir).contains(&uid)).await;
}

#[tokio::test]
async fn read_returns_a_bounded_part_and_names_the_rest() {
    let cluster = Cluster::start().await;
    for number in 0..5 {
        discard(&cluster, &format!("large-{number}"), &"x".repeat(300 << 10)).await;
    }
    let mut remaining = Vec::from_iter(list(&cluster).await.objects.iter().filter_map(|object| object.record));
    for number in 0..5 {
        let response = read(&cluster, json!(remaining)).await;
        assert_eq!(Vec::from_iter(response.objects.into_iter().map(|it| it.name)), [format!("large-{number}")]);
        remaining = response.remaining;
    }
    assert!(remaining.is_empty());
}

/// Whether a file of the store has this text.
fn store_has(dir: &TempDir, text: &str) -> bool {
    let mut pending = vec![dir.path().join("store")];
    while let Some(path) = pending.pop() {
        pending.extend(path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()));
        if fs::read(&path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text)) {
            return true;
        }
    }
    false
}

#[tokio::test]
async fn short_disk_takes_the_oldest_objects_with_an_event() {
    let cluster = Cluster::start().await;
    for number in 0..13 {
        discard(&cluster, &format!("large-{number}"), &"x".repeat(1000 << 10)).await;
    }
    for (free_bytes, oldest, events) in [(256 << 20, "ConfigMap/large-0", 0), (100 << 20, "ConfigMap/large-1", 1)] {
        full_disk::shrink(&cluster.server.app, free_bytes, &mut LogThrottle::default()).await.unwrap();
        assert_eq!(names(&cluster).await[0], oldest);
        let uri = format!("{NAMESPACES}/default/events?fieldSelector=reason%3DObjectTrashPurged");
        assert_eq!(cluster.get(&uri, "").await.body["items"].as_array().map(Vec::len), Some(events));
    }
}

#[tokio::test]
async fn development_server_has_no_trash_but_its_data_has_one_elsewhere() {
    let cluster = Cluster::start_with(|config| config.is_development = true).await;
    discard(&cluster, "a", "1").await;
    assert!(list(&cluster).await.disabled);
    assert_eq!(files(&cluster.dir), "");
    let cluster = cluster.restart(|_, _| {}).await;
    discard(&cluster, "b", "1").await;
    assert_eq!(names(&cluster).await, ["ConfigMap/b"]);
}
