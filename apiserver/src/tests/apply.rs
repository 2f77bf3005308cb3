//! Server-side apply through the API.

use api::meta;
use futures_util::future::join_all;

use super::{admission::patched, webhooks::webhook, *};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

impl Cluster {
    pub(super) async fn apply(&self, uri: &str, config: Value) -> TestResponse {
        let content_type = "application/apply-patch+yaml";
        self.call_as(Identity::master("tester"), "PATCH", uri, content_type, config.to_string()).await
    }
}

fn deployment(spec: Value) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": spec})
}

fn full_deployment(replicas: u32) -> Value {
    deployment(json!({"replicas": replicas, "selector": {"matchLabels": {"a": "b"}}, "template": {
        "metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}))
}

/// Lists the managers as `name operation subresource`.
pub fn managers(object: &Value) -> Vec<String> {
    let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
    let text = |entry: &Value, key: &str| entry[key].as_str().unwrap_or_default().to_owned();
    entries.map(|e| format!("{} {} {}", text(e, "manager"), text(e, "operation"), text(e, "subresource"))).collect()
}

#[tokio::test]
async fn apply_creates_updates_and_detects_conflicts() {
    let cluster = Cluster::start().await;
    let uri = |query: &str| format!("{DEPLOYMENTS}/d?{query}");
    // The managers: `ap` applies the Deployment, `hand` edits it by hand, `s` applies its scale and `st` its status.
    let created = cluster.apply(&uri("fieldManager=ap"), full_deployment(1)).await;
    assert_eq!((created.code, managers(&created.body)), (201, vec!["ap Apply ".to_owned()]), "{}", created.body);
    let same = cluster.apply(&uri("fieldManager=ap"), full_deployment(1)).await;
    assert_eq!((same.code, &same.body), (200, &created.body), "reapplying is a no-op");

    let patched = cluster.patch(&uri("fieldManager=hand"), "merge-patch", json!({"spec": {"replicas": 2}})).await;
    assert_eq!(managers(&patched.body), ["ap Apply ", "hand Update "]);
    let rejected = cluster.apply(&uri("fieldManager=ap"), full_deployment(3)).await;
    let message = "Apply failed with 1 conflict: conflict with \"hand\" using apps/v1: .spec.replicas";
    assert_eq!((rejected.code, rejected.body["message"].as_str()), (409, Some(message)));
    assert_eq!(rejected.body["details"]["causes"][0]["reason"], "FieldManagerConflict");
    let forced = cluster.apply(&uri("fieldManager=ap&force=true"), full_deployment(3)).await;
    assert_eq!((forced.body["spec"]["replicas"].as_i64(), managers(&forced.body).len()), (Some(3), 1));

    let scale =
        json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "d"}, "spec": {"replicas": 5}});
    let scaled = cluster.apply(&format!("{DEPLOYMENTS}/d/scale?fieldManager=s&force=true"), scale).await;
    assert_eq!((scaled.code, &scaled.body["spec"]["replicas"]), (200, &json!(5)), "{}", scaled.body);
    let mut status = deployment(json!({"replicas": 9}));
    status["status"] = json!({"observedGeneration": 1});
    let status = cluster.apply(&format!("{DEPLOYMENTS}/d/status?fieldManager=st"), status).await;
    assert_eq!(
        (&status.body["status"]["observedGeneration"], &status.body["spec"]["replicas"]),
        (&json!(1), &json!(5))
    );
    assert_eq!(managers(&status.body), ["ap Apply ", "s Apply scale", "st Apply status"]);
}

/// Setting `clusterIP` does not claim `clusterIPs`.
#[tokio::test]
async fn derived_service_fields_have_no_manager() {
    let cluster = Cluster::start().await;
    let spec = json!({"clusterIP": "10.96.7.7", "ports": [{"port": 80}]});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}, "spec": spec});
    let created = cluster.call("POST", SERVICES, service).await.body;
    assert_eq!(created["spec"]["clusterIPs"], json!(["10.96.7.7"]), "{created}");
    assert!(!created["metadata"]["managedFields"].to_string().contains("clusterIPs"), "{created}");
    let uri = format!("{SERVICES}/s?fieldManager=hand");
    let external = json!({"type": "ExternalName", "externalName": "a.b"});
    assert_eq!(cluster.patch(&uri, "merge-patch", json!({"spec": external})).await.code, 200);
    let restored = cluster.patch(&uri, "merge-patch", json!({"spec": {"type": "ClusterIP"}})).await.body;
    assert!(restored["spec"]["ipFamilies"].is_array(), "{restored}");
    assert!(!restored["metadata"]["managedFields"].to_string().contains("ipFamil"), "{restored}");
}

#[tokio::test]
async fn apply_validates_manager_and_configuration() {
    let cluster = Cluster::start().await;
    let long = format!("fieldManager={}", "x".repeat(129));
    for (query, config, code, expected_message) in [
        ("", full_deployment(1), 422, "fieldManager: Required value"),
        (&long, full_deployment(1), 422, "fieldManager: Too long"),
        ("fieldManager=a", json!({"metadata": {"name": "d"}}), 400, "apiVersion"),
        ("fieldManager=a", deployment(json!({"replicaz": 1})), 400, "spec.replicaz"),
        ("fieldManager=a", deployment(json!({"replicas": "many"})), 400, "typed patch object (default/d; apps/v1"),
        ("fieldManager=a", deployment(json!({"replicas": "many"})), 400, "Kind=Deployment): .spec.replicas: expected"),
        ("fieldManager=a", deployment(json!({"replicas": 1})), 422, "spec.selector"),
    ] {
        let response = cluster.apply(&format!("{DEPLOYMENTS}/d?{query}"), config).await;
        assert_eq!(response.code, code, "{}", response.body);
        assert!(response.body["message"].as_str().unwrap().contains(expected_message), "{}", response.body);
    }
    let forced = cluster.patch(&format!("{DEPLOYMENTS}/d?force=true"), "merge-patch", json!({})).await;
    assert_eq!(forced.code, 422, "force is only valid for apply");
}

/// Most kinds validate `generateName` on update, although it is unused then.
#[tokio::test]
async fn generate_name_validation_depends_on_kind() {
    let cluster = Cluster::start().await;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
    for (uri, api_version, kind, code) in [
        (CONFIG_MAPS, "v1", "ConfigMap", 422),
        (leases, "coordination.k8s.io/v1", "Lease", 200),
        (classes, "scheduling.k8s.io/v1", "PriorityClass", 200),
    ] {
        let object = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "n"}});
        let created = cluster.call("POST", uri, object.clone()).await;
        assert_eq!(created.code, 201, "{}", created.body);
        let mut config = object;
        config["metadata"]["generateName"] = "a".repeat(254).into();
        let applied = cluster.apply(&format!("{uri}/n?fieldManager=a"), config).await;
        assert_eq!(applied.code, code, "{}", applied.body);
    }
}

/// Each manager ends up owning its field.
#[tokio::test]
async fn concurrent_applies_keep_all_fields() {
    let cluster = Cluster::start().await;
    let apply_field = |index: usize| {
        let config = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {format!("k{index}"): "v"}});
        let uri = format!("/api/v1/namespaces/default/configmaps/m?fieldManager=w{index}");
        let cluster = &cluster;
        async move { cluster.apply(&uri, config).await.code }
    };
    let codes = join_all((0..20).map(apply_field)).await;
    assert_eq!(codes.iter().filter(|code| **code == 201).count(), 1, "{codes:?}");
    assert!(codes.iter().all(|code| *code == 200 || *code == 201), "{codes:?}");
    let map = cluster.get("/api/v1/namespaces/default/configmaps/m", "application/json").await.body;
    assert_eq!((map["data"].as_object().unwrap().len(), managers(&map).len()), (20, 20));
}

/// Upgrading from client-side to server-side apply causes no conflict.
#[tokio::test]
async fn kubectl_upgrades_from_client_side_apply() {
    let cluster = Cluster::start().await;
    let uri = "/api/v1/namespaces/default/configmaps/c?fieldManager=kubectl";
    let map = |data: Value, annotations: Value| {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c", "annotations": annotations},
            "data": data})
    };
    let last = map(json!({"a": "1", "b": "1"}), json!({})).to_string();
    let applied = map(json!({"a": "1", "b": "1"}), json!({"kubectl.kubernetes.io/last-applied-configuration": last}));
    cluster.call("POST", "/api/v1/namespaces/default/configmaps?fieldManager=kubectl-replace", applied).await;
    let desired = map(json!({"a": "2", "b": "2"}), json!({}));
    // A field changed since the last apply still conflicts.
    cluster.patch(&uri.replace("kubectl", "hand"), "merge-patch", json!({"data": {"b": "3"}})).await;
    let rejected = cluster.apply(uri, desired.clone()).await;
    let message = "Apply failed with 1 conflict: conflict with \"hand\" using v1: .data.b";
    assert_eq!((rejected.code, rejected.body["message"].as_str()), (409, Some(message)));
    cluster.patch(&uri.replace("kubectl", "hand"), "merge-patch", json!({"data": {"b": "1"}})).await;
    let upgraded = cluster.apply(uri, desired).await;
    assert_eq!((upgraded.code, &upgraded.body["data"]), (200, &json!({"a": "2", "b": "2"})), "{}", upgraded.body);
}

/// Each client applies its own field, and every other round also the contested field `one`.
#[tokio::test]
async fn contended_applies_lose_no_update() {
    const CLIENTS: usize = 16;
    let cluster = Cluster::start().await;
    let map = |data: Value| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c"}, "data": data});
    let run_client = async |client: usize| {
        let uri = format!("/api/v1/namespaces/default/configmaps/c?fieldManager=m{client}");
        let (mut last, mut rejected) = (0, 0);
        for round in 1..=200 {
            let mut data = json!({format!("own-{client}"): round.to_string()});
            if round % 2 == 0 {
                data["one"] = client.to_string().into();
            }
            let response = cluster.apply(&uri, map(data)).await;
            match response.code {
                200 | 201 => last = round,
                409 => {
                    assert_eq!(response.body["details"]["causes"][0]["field"], ".data.one", "{}", response.body);
                    rejected += 1;
                }
                _ => panic!("{}", response.body),
            }
        }
        (last, rejected)
    };
    let results = join_all((0..CLIENTS).map(run_client)).await;
    let object = cluster.get("/api/v1/namespaces/default/configmaps/c", "").await.body;
    for (client, (last, _)) in results.iter().enumerate() {
        assert_eq!(object["data"][format!("own-{client}")], last.to_string(), "{object}");
    }
    assert_eq!(managers(&object).len(), CLIENTS);
    assert!(results.iter().any(|(_, rejected)| *rejected > 0), "the contested field caused conflicts");
}

/// Operators apply on every event, so a write would make them loop.
#[tokio::test]
async fn no_op_apply_writes_nothing() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    let (client_config, _) = webhook(&mut tasks, |review| {
        patched(review, json!([{"op": "add", "path": "/spec/holderIdentity", "value": "hook"}]))
    })
    .await;
    let rule = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["leases"]});
    let hook = json!({"metadata": {"name": "h"}, "webhooks": [{"name": "h.example.org", "clientConfig": client_config,
        "rules": [rule], "sideEffects": "None", "admissionReviewVersions": ["v1"]}]});
    let created =
        cluster.call("POST", "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations", hook).await;
    assert_eq!(created.code, 201, "{}", created.body);
    let mut limited = full_deployment(1);
    limited["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "0.5"}});
    for (collection, config) in [
        (DEPLOYMENTS, limited),
        (CONFIG_MAPS, json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "d", "annotations": {}}})),
        (
            "/api/v1/namespaces/default/secrets",
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "d"}, "stringData": {"a": "b"}}),
        ),
        (
            "/apis/coordination.k8s.io/v1/namespaces/default/leases",
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "d"},
                "spec": {"holderIdentity": "a"}}),
        ),
    ] {
        let uri = |manager: &str| format!("{collection}/d?fieldManager={manager}");
        assert_eq!(cluster.apply(&uri("a"), config.clone()).await.code, 201);
        let other = json!({"apiVersion": config["apiVersion"], "kind": config["kind"],
            "metadata": {"name": "d", "finalizers": ["a.io/b"]}});
        assert_eq!(cluster.apply(&uri("b"), other).await.code, 200);
        // Backdate both entries; a new timestamp would reorder them.
        let backdate = json!([
            {"op": "add", "path": "/metadata/managedFields/0/time", "value": "2020-01-01T00:00:00Z"},
            {"op": "add", "path": "/metadata/managedFields/1/time", "value": "2020-01-02T00:00:00Z"},
            {"op": "add", "path": "/metadata/labels", "value": {"long": "ago"}}]);
        let stored = cluster.patch(&uri("c"), "json-patch", backdate).await.body;
        assert_eq!(stored["metadata"]["managedFields"][0]["time"], "2020-01-01T00:00:00Z", "{stored}");
        assert_eq!(cluster.apply(&uri("a"), config.clone()).await.body, stored);

        let mut with_labels = config;
        with_labels["metadata"]["labels"] = json!({"long": "ago"});
        let shared = cluster.apply(&uri("a"), with_labels).await.body;
        assert_ne!(
            meta::resource_version(&shared),
            meta::resource_version(&stored),
            "owning another field is a change"
        );
    }
}

#[tokio::test]
async fn status_apply_takes_only_allowed_metadata() {
    let cluster = Cluster::start().await;
    let cidr = json!({"metadata": {"name": "d"}, "spec": {"cidrs": ["10.1.0.0/24"]}});
    let (labels, annotations) = (json!({"f:labels": {"f:y": {}}}), json!({"f:annotations": {"f:y": {}}}));
    let labels_and_annotations = json!({"f:labels": labels["f:labels"], "f:annotations": annotations["f:annotations"]});
    for (collection, object, owned) in [
        (PODS, pod("d"), labels_and_annotations),
        (DEPLOYMENTS, full_deployment(1), annotations),
        ("/apis/networking.k8s.io/v1/servicecidrs", cidr, Value::Null),
    ] {
        let created = cluster.call("POST", collection, object).await.body;
        let uri = format!("{collection}/d/status?fieldManager=st");
        let config = |metadata: Value| json!({"apiVersion": created["apiVersion"], "kind": created["kind"], "metadata": metadata});
        let has_metadata =
            |object: &Value| [meta::label(object, "y").is_some(), meta::annotation(object, "y").is_some()];
        let applied =
            cluster.apply(&uri, config(json!({"name": "d", "labels": {"y": "1"}, "annotations": {"y": "1"}}))).await;
        assert_eq!(applied.code, 200, "{}", applied.body);
        assert_eq!(has_metadata(&applied.body), ["f:labels", "f:annotations"].map(|key| owned.get(key).is_some()));
        assert_eq!(applied.body["status"], created["status"]);
        let entries = applied.body["metadata"]["managedFields"].as_array().unwrap();
        let status_entry = entries.iter().find(|entry| entry["manager"] == "st");
        assert_eq!(status_entry.map_or(&Value::Null, |entry| &entry["fieldsV1"]["f:metadata"]), &owned);

        assert_eq!(cluster.apply(&uri, config(json!({"name": "d", "resourceVersion": "1"}))).await.code, 409);
        let cleared = cluster.apply(&uri, config(json!({"name": "d"}))).await;
        assert_eq!((cleared.code, has_metadata(&cleared.body)), (200, [false, false]), "{}", cleared.body);
    }
}

#[tokio::test]
async fn binding_leaves_managed_fields_unchanged() {
    let cluster = Cluster::start().await;
    let created = cluster.call("POST", PODS, pod("p")).await.body;
    cluster.call("POST", &format!("{PODS}/p/binding"), json!({"target": {"name": "n"}})).await;
    let bound = cluster.get(&format!("{PODS}/p"), "").await.body;
    assert_eq!(bound["spec"]["nodeName"], "n");
    assert_eq!(bound["metadata"]["managedFields"], created["metadata"]["managedFields"]);
}
