//! Deletion of objects, namespaces and collections.

use super::*;

#[tokio::test]
async fn delete_honors_grace_period_and_finalizers() {
    let cluster = Cluster::start().await;
    cluster.call("POST", PODS, pod("p")).await;
    let uri = format!("{PODS}/p");
    let stale_binding = json!({"metadata": {"uid": "former"}, "target": {"kind": "Node", "name": "m"}});
    assert_eq!(
        cluster.call("POST", &format!("{uri}/binding"), stale_binding).await.code,
        409,
        "the UID is that of an earlier pod"
    );
    let bound = cluster.call("POST", &format!("{uri}/binding"), json!({"target": {"kind": "Node", "name": "n"}})).await;
    assert_eq!(bound.code, 201, "{}", bound.body);
    assert_eq!(cluster.call("POST", &format!("{uri}/binding"), json!({"target": {"name": "m"}})).await.code, 409);
    let marked = cluster.call("DELETE", &uri, json!({})).await;
    assert_eq!(
        (marked.code, marked.body["metadata"]["deletionGracePeriodSeconds"].as_i64()),
        (200, Some(30)),
        "{}",
        marked.body
    );
    let stored = cluster.get(&uri, "").await;
    let owners = |response: &Value| response["metadata"]["managedFields"].clone();
    assert!(
        stored.code == 200 && owners(&stored.body).is_array() && owners(&stored.body) == owners(&marked.body),
        "{}",
        marked.body
    );
    let removed = cluster.call("DELETE", &uri, json!({"gracePeriodSeconds": 0})).await;
    assert_eq!(
        (removed.body["kind"].as_str(), &removed.body["metadata"]["uid"]),
        (Some("Pod"), &marked.body["metadata"]["uid"]),
        "typed clients read a pod"
    );
    let revision = |object: &Value| api::meta::resource_version(object).parse::<u64>().unwrap();
    assert!(revision(&removed.body) > revision(&marked.body), "it has the deletion's revision");
    assert_eq!(cluster.get(&uri, "").await.code, 404);
    let created = cluster.call("POST", CONFIG_MAPS, config_map("plain", "1")).await;
    let removed = cluster.call("DELETE", &format!("{CONFIG_MAPS}/plain"), json!({})).await;
    assert_eq!(
        (&removed.body["status"], &removed.body["details"]["uid"]),
        (&json!("Success"), &created.body["metadata"]["uid"]),
        "deleting a ConfigMap returns a Status"
    );

    let mut with_finalizer = config_map("h", "1");
    with_finalizer["metadata"]["finalizers"] = json!(["example.com/x"]);
    cluster.call("POST", CONFIG_MAPS, with_finalizer).await;
    let uri = format!("{CONFIG_MAPS}/h");
    assert!(api::meta::deletion_timestamp(&cluster.call("DELETE", &uri, json!({})).await.body).is_some());
    cluster.patch(&uri, "merge-patch", json!({"metadata": {"finalizers": null}})).await;
    assert_eq!(cluster.get(&uri, "").await.code, 404);

    for name in ["a", "b", "c"] {
        cluster.call("POST", CONFIG_MAPS, config_map(name, if name == "c" { "keep" } else { "go" })).await;
    }
    let deleted = cluster.call("DELETE", &format!("{CONFIG_MAPS}?labelSelector=app%3Dgo"), json!({})).await;
    assert_eq!(deleted.body["items"].as_array().unwrap().len(), 2);
    assert_eq!(cluster.get(CONFIG_MAPS, "").await.body["items"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn namespace_terminates_before_removal() {
    let cluster = Cluster::start().await;
    let missing = cluster.call("POST", "/api/v1/namespaces/none/configmaps", config_map("a", "1")).await;
    assert_eq!((missing.code, missing.body["message"].as_str()), (404, Some("namespaces \"none\" not found")));
    cluster.call("POST", "/api/v1/namespaces", json!({"metadata": {"name": "n"}})).await;
    assert_eq!(cluster.call("POST", "/api/v1/namespaces/n/configmaps", config_map("a", "1")).await.code, 201);
    let terminating = cluster.call("DELETE", "/api/v1/namespaces/n", json!({})).await;
    assert_eq!(terminating.body["status"]["phase"], "Terminating");
    let rejected = cluster.call("POST", "/api/v1/namespaces/n/configmaps", config_map("b", "1")).await;
    assert_eq!(
        (rejected.code, &rejected.body["details"]["causes"][0]["reason"]),
        (403, &json!("NamespaceTerminating"))
    );
    cluster.call("DELETE", "/api/v1/namespaces/n/configmaps/a", json!({})).await;
    let mut finalized = cluster.get("/api/v1/namespaces/n", "").await.body;
    finalized["spec"]["finalizers"] = json!([]);
    assert_eq!(cluster.call("PUT", "/api/v1/namespaces/n/finalize", finalized).await.code, 200);
    assert_eq!(cluster.get("/api/v1/namespaces/n", "").await.code, 404);
    assert_eq!(cluster.call("DELETE", "/api/v1/namespaces/default", json!({})).await.code, 403);
}

#[tokio::test]
async fn delete_collection_honors_selector() {
    let cluster = Cluster::start().await;
    for i in 0..100 {
        let mut map = config_map(&format!("c{i}"), "1");
        map["metadata"]["labels"] = json!({"keep": if i % 10 == 0 { "yes" } else { "no" }});
        assert_eq!(cluster.call("POST", CONFIG_MAPS, map).await.code, 201);
    }
    assert_eq!(cluster.call("DELETE", &format!("{CONFIG_MAPS}?labelSelector=keep%3Dno"), json!({})).await.code, 200);
    let remaining = cluster.get(CONFIG_MAPS, "").await.body;
    assert_eq!(remaining["items"].as_array().map(Vec::len), Some(10));
}

#[tokio::test]
async fn node_deletes_a_volume_only_if_its_claim_is_gone() {
    const VOLUME: &str = "/api/v1/persistentvolumes/v";
    let cluster = Cluster::start().await;
    let as_node = async |name: &str, method: &str, body: Value| {
        let groups = vec!["system:nodes".to_owned(), "system:authenticated".to_owned()];
        let node = Identity { user: format!("system:node:{name}"), groups, ..Identity::default() };
        let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        cluster.call_as(node, method, VOLUME, content_type, body.to_string()).await
    };
    let patch = async |uri: &str, body: Value| {
        let admin = Identity::master("tester");
        let response = cluster.call_as(admin, "PATCH", uri, "application/merge-patch+json", body.to_string()).await;
        assert_eq!(response.code, 200, "{}", response.body);
    };
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Mi"}));
    let claim = json!({"metadata": {"name": "new"}, "spec": {"accessModes": modes, "resources": {"requests": size}}});
    let claim = cluster.call("POST", "/api/v1/namespaces/default/persistentvolumeclaims", claim).await.body;
    let spec = json!({"accessModes": modes, "capacity": size, "persistentVolumeReclaimPolicy": "Delete",
        "csi": {"driver": "local.minik8s.io", "volumeHandle": "v"}});
    let volume = json!({"metadata": {"name": "v", "labels": {"minik8s.io/node": "a"}}, "spec": spec});
    assert_eq!(cluster.call("POST", "/api/v1/persistentvolumes", volume).await.code, 201);
    // `Released` alone must not let the node delete the volume: the phase may be outdated after an edit of the
    // claimRef.
    patch(&format!("{VOLUME}/status"), json!({"status": {"phase": "Released"}})).await;
    let reference = |uid: &str| json!({"namespace": "default", "name": "new", "uid": uid});
    for claim_ref in [Value::Null, reference(""), reference(api::meta::uid(&claim))] {
        patch(VOLUME, json!({"spec": {"claimRef": claim_ref}})).await;
        assert_eq!(as_node("a", "DELETE", json!({})).await.code, 403, "{claim_ref}");
    }
    let annotate = |key: &str, value: Value| json!({"metadata": {"annotations": {key: value}}});
    patch(&format!("{VOLUME}/status"), json!({"status": {"phase": "Bound"}})).await;
    // Only the volume's own node may patch it, and only to record that it has created the directory.
    for (node, change, code) in [
        ("b", annotate("minik8s.io/directory", "created".into()), 403),
        ("a", annotate("minik8s.io/directory", "created".into()), 200),
        ("a", annotate("minik8s.io/directory", "pending".into()), 403),
        ("a", annotate("minik8s.io/directory", Value::Null), 403),
        ("a", annotate("other", "x".into()), 403),
        ("a", json!({"metadata": {"finalizers": null}}), 403),
    ] {
        assert_eq!(as_node(node, "PATCH", change.clone()).await.code, code, "{node}: {change}");
    }
    patch(VOLUME, json!({"spec": {"claimRef": reference("former")}})).await;
    patch(&format!("{VOLUME}/status"), json!({"status": {"phase": "Released"}})).await;
    let stale = json!({"preconditions": {"resourceVersion": "1"}});
    for (node, options, code) in [("b", json!({}), 403), ("a", json!({}), 200), ("a", stale, 409)] {
        assert_eq!(as_node(node, "DELETE", options).await.code, code, "{node}");
    }
    assert_eq!(as_node("a", "PATCH", json!({"metadata": {"finalizers": null}})).await.code, 200);
}
