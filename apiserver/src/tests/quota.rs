//! ResourceQuota, LimitRange and PodDisruptionBudget, with their controllers.

use futures_util::future::join_all;

use super::*;

const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_creates_stay_within_quota() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.run_controllers();
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"secrets": "5", "count/configmaps": "100"}}});
    assert_eq!(cluster.call("POST", QUOTAS, quota).await.code, 201);
    cluster.wait_for_field(QUOTAS, "q", "/status/hard/secrets", json!("5")).await;

    let secrets = "/api/v1/namespaces/default/secrets";
    let cluster = &cluster;
    let create =
        |i: usize| async move { cluster.call("POST", secrets, json!({"metadata": {"name": format!("s{i}")}})).await };
    let responses = join_all((0..40).map(create)).await;
    let (created, rejected): (Vec<&TestResponse>, _) = responses.iter().partition(|response| response.code == 201);
    assert_eq!(created.len(), 5);
    for response in rejected {
        let message = response.body["message"].as_str().unwrap_or_default();
        let expected = "is forbidden: exceeded quota: q, requested: secrets=1, used: secrets=5, limited: secrets=5";
        assert!(response.code == 403 && message.ends_with(expected), "{}", response.body);
    }
    let stored = cluster.get(&format!("{QUOTAS}/q"), "").await.body;
    assert_eq!(stored["status"]["used"]["secrets"], "5");

    let secret_uri = format!("{secrets}/{}", api::meta::name(&created[0].body));
    assert_eq!(cluster.call("DELETE", &secret_uri, json!({})).await.code, 200);
    cluster.wait_for_field(QUOTAS, "q", "/status/used/secrets", json!("4")).await;
    assert_eq!(create(99).await.code, 201);
    let raise_limit = json!({"spec": {"hard": {"secrets": "6"}}});
    assert_eq!(cluster.patch(&format!("{QUOTAS}/q"), "merge-patch", raise_limit).await.code, 200);
    cluster.wait_for_field(QUOTAS, "q", "/status/hard/secrets", json!("6")).await;
    assert_eq!(create(100).await.code, 201);
    assert_eq!(create(101).await.code, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_range_defaults_and_limits_pods() {
    let cluster = Cluster::start().await;
    let limits = json!([{"type": "Container", "default": {"cpu": "500m"}, "defaultRequest": {"cpu": "100m"}, "max": {"cpu": "1"}}]);
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": limits}});
    assert_eq!(cluster.call("POST", "/api/v1/namespaces/default/limitranges", range).await.code, 201);
    let created = cluster.call("POST", PODS, pod("a")).await;
    let resources = json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "500m"}});
    assert_eq!(created.body["spec"]["containers"][0]["resources"], resources, "{}", created.body);
    assert_eq!(created.body["status"]["qosClass"], "Burstable");
    let mut over_limit = pod("b");
    over_limit["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "2"}});
    let rejected = cluster.call("POST", PODS, over_limit).await;
    let message = "pods \"b\" is forbidden: maximum cpu usage per Container is 1, but limit is 2";
    assert_eq!((rejected.code, rejected.body["message"].as_str()), (403, Some(message)));
}

#[tokio::test(flavor = "multi_thread")]
async fn resize_is_charged_to_quota() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.run_controllers();
    let allocatable = json!({"cpu": "4", "memory": "1Gi"});
    let node = json!({"metadata": {"name": "n", "labels": {"topology.kubernetes.io/zone": "z", "a": "b"}},
        "status": {"allocatable": allocatable}});
    assert_eq!(cluster.call("POST", "/api/v1/nodes", node).await.code, 201);
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"requests.cpu": "3"}}});
    assert_eq!(cluster.call("POST", QUOTAS, quota).await.code, 201);
    cluster.wait_for_field(QUOTAS, "q", "/status/hard/requests.cpu", json!("3")).await;

    let resources = |cpu: &str| json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu}});
    let mut pod = pod("p");
    pod["spec"]["containers"][0]["resources"] = resources("1");
    assert_eq!(cluster.call("POST", PODS, pod).await.code, 201);
    let bound = cluster.call("POST", &format!("{PODS}/p/binding"), json!({"target": {"name": "n"}})).await;
    assert_eq!(bound.code, 201);
    let labels = cluster.get(&format!("{PODS}/p"), "").await.body["metadata"]["labels"].clone();
    assert_eq!(labels, json!({"topology.kubernetes.io/zone": "z"}), "the pod has its node's topology labels");

    let resize = async |cpu: &str| {
        let patch = json!({"spec": {"containers": [{"name": "c", "resources": resources(cpu)}]}});
        let response = cluster.patch(&format!("{PODS}/p/resize"), "strategic-merge-patch", patch).await;
        let message = response.body["message"].as_str().unwrap_or_default().to_owned();
        (response.code, message, response.body["details"]["causes"][0]["reason"].clone())
    };
    let used = async || cluster.get(&format!("{QUOTAS}/q"), "").await.body["status"]["used"]["requests.cpu"].clone();
    let (code, message, _) = resize("4").await;
    let exceeded = "exceeded quota: q, requested: requests.cpu=3, used: requests.cpu=1, limited: requests.cpu=3";
    assert!(code == 403 && message.ends_with(exceeded), "{code}: {message}");
    let (code, message, cause) = resize("90").await;
    assert!(code == 403 && message.ends_with("cpu, requested: 90000, allocatable: 4000"), "{code}: {message}");
    assert_eq!(cause, "NodeCapacity");
    assert_eq!((resize("2").await.0, used().await), (200, json!("2")));

    // Resized-down resources are released once the node has applied the resize.
    let report_allocated = async |cpu: &str| {
        let status = json!({"status": {"phase": "Running", "allocatedResources": {"cpu": cpu}}});
        assert_eq!(cluster.patch(&format!("{PODS}/p/status"), "merge-patch", status).await.code, 200);
    };
    report_allocated("2").await;
    assert_eq!((resize("1").await.0, used().await), (200, json!("2")));
    report_allocated("1").await;
    cluster.wait_for_field(QUOTAS, "q", "/status/used/requests.cpu", json!("1")).await;

    let range =
        json!({"metadata": {"name": "r"}, "spec": {"limits": [{"type": "Container", "max": {"cpu": "1500m"}}]}});
    assert_eq!(cluster.call("POST", "/api/v1/namespaces/default/limitranges", range).await.code, 201);
    let (code, message, _) = resize("2").await;
    assert!(
        code == 403 && message.ends_with("maximum cpu usage per Container is 1500m, but limit is 2"),
        "{code}: {message}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn evictions_stay_within_budget() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.run_controllers();
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let budget =
        json!({"metadata": {"name": "b"}, "spec": {"minAvailable": 3, "selector": {"matchLabels": {"a": "b"}}}});
    assert_eq!(cluster.call("POST", budgets, budget).await.code, 201);
    for i in 0..5 {
        let mut pod = pod(&format!("p{i}"));
        pod["metadata"]["labels"] = json!({"a": "b"});
        assert_eq!(cluster.call("POST", PODS, pod).await.code, 201);
        let status = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        assert_eq!(cluster.patch(&format!("{PODS}/p{i}/status"), "merge-patch", status).await.code, 200);
    }
    cluster.wait_for_field(budgets, "b", "/status/disruptionsAllowed", json!(2)).await;
    let cluster = &cluster;
    let evict = |i: usize| async move {
        let eviction = json!({"metadata": {"name": format!("p{i}")}});
        cluster.call("POST", &format!("{PODS}/p{i}/eviction"), eviction).await
    };
    let responses = join_all((0..5).map(evict)).await;
    let codes: Vec<u16> = responses.iter().map(|response| response.code).collect();
    assert_eq!(codes.iter().filter(|code| **code == 201).count(), 2, "{codes:?}");
    let rejected = responses.iter().find(|response| response.code != 201).expect("some evictions are rejected");
    assert_eq!((rejected.code, &rejected.body["details"]["causes"][0]["reason"]), (429, &json!("DisruptionBudget")));
    cluster.wait_for_field(budgets, "b", "/status/currentHealthy", json!(3)).await;
}

/// Creates a quota, and waits until the controller has computed its usage.
async fn create_quota(cluster: &Cluster, name: &str, spec: Value) {
    assert_eq!(cluster.call("POST", QUOTAS, json!({"metadata": {"name": name}, "spec": spec})).await.code, 201);
    cluster.wait_for_field(QUOTAS, name, "/status/hard", spec["hard"].clone()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deadline_moves_pod_between_scopes() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.run_controllers();
    for (name, scope) in [("short", "Terminating"), ("long", "NotTerminating")] {
        create_quota(&cluster, name, json!({"hard": {"pods": "1"}, "scopes": [scope]})).await;
    }
    for (name, code) in [("a", 200), ("b", 403)] {
        assert_eq!(cluster.call("POST", PODS, pod(name)).await.code, 201);
        let deadline = json!({"spec": {"activeDeadlineSeconds": 60}});
        assert_eq!(cluster.patch(&format!("{PODS}/{name}"), "merge-patch", deadline).await.code, code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn claim_is_charged_to_its_current_attributes_class() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.run_controllers();
    let scope =
        json!({"matchExpressions": [{"scopeName": "VolumeAttributesClass", "operator": "In", "values": ["gold"]}]});
    create_quota(&cluster, "q", json!({"hard": {"requests.storage": "5Gi"}, "scopeSelector": scope})).await;
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    assert_eq!(cluster.call("POST", claims, json!({"metadata": {"name": "c"}, "spec": spec})).await.code, 201);
    for (class, used) in [("gold", "1Gi"), ("silver", "0")] {
        let status = json!({"status": {"currentVolumeAttributesClassName": class}});
        assert_eq!(cluster.patch(&format!("{claims}/c/status"), "merge-patch", status).await.code, 200);
        cluster.wait_for_field(QUOTAS, "q", "/status/used/requests.storage", json!(used)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn devices_are_charged_by_class() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.run_controllers();
    let create = async |name: &str, request: Value| {
        let claim = json!({"metadata": {"name": name}, "spec": {"devices": {"requests": [request]}}});
        cluster.call("POST", "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims", claim).await.code
    };
    let options = json!([{"name": "a", "deviceClassName": "gpu", "count": 2}, {"name": "b", "deviceClassName": "gpu"}]);
    assert_eq!(create("a", json!({"name": "r", "firstAvailable": options})).await, 201);
    create_quota(&cluster, "q", json!({"hard": {"gpu.deviceclass.resource.k8s.io/devices": "3"}})).await;
    for (name, code) in [("b", 201), ("c", 403)] {
        assert_eq!(create(name, json!({"name": "r", "exactly": {"deviceClassName": "gpu"}})).await, code);
    }
}
