//! Validation and defaulting: new objects, and objects that were stored under laxer rules.

use api::meta;
use kinds::catalog::built_in;

use super::*;
use crate::storage::{codec, keys};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const REPLICA_SETS: &str = "/apis/apps/v1/namespaces/default/replicasets";

pub(super) fn kind_of(object: &Value) -> &'static Arc<kinds::kind::Kind> {
    built_in().by_kind(object["apiVersion"].as_str().unwrap(), object["kind"].as_str().unwrap()).unwrap()
}

#[tokio::test]
async fn rounds_quantities_and_defaults_pod_limits() {
    let cluster = Cluster::start().await;
    let (given, rounded) =
        (json!({"cpu": "0.0005", "memory": "0.1Gi"}), json!({"cpu": "1m", "memory": "107374182400m"}));
    let mut object = pod("p");
    object["spec"]["resources"] = json!({"requests": {"cpu": "1"}});
    object["spec"]["containers"][0]["resources"] = json!({"limits": given});
    let spec = cluster.call("POST", PODS, object).await.body["spec"].take();
    assert_eq!(spec["containers"][0]["resources"], json!({"limits": rounded, "requests": rounded}));
    assert_eq!(spec["resources"]["limits"]["cpu"], "1");
    let node = json!({"metadata": {"name": "n"}, "status": {"capacity": given}});
    assert_eq!(cluster.call("POST", "/api/v1/nodes", node).await.body["status"]["capacity"], rounded);
}

/// A pod template that breaks today's rules, and that was stored with other defaults.
fn lax_template() -> Value {
    json!({"metadata": {"labels": {"app": "a"}, "annotations": {"controller.kubernetes.io/pod-deletion-cost": "x"}},
        "spec": {
            "containers": [{"name": "c", "image": format!("a:latest@sha256:{}", "a".repeat(64)),
                "resources": {"requests": {"cpu": "0.0005", "memory": "0.1Gi"}},
                "lifecycle": {"preStop": {"sleep": {"seconds": 45}}},
                "readinessProbe": {"httpGet": {"port": 80, "httpHeaders": [{"name": "a_b", "value": "c"}]}},
                "volumeMounts": [{"name": "v", "mountPath": "/v"}]}],
            "volumes": [{"name": "v", "projected": {"sources": [{"secret": {"name": "s"}, "configMap": {"name": "c"}}]}}],
            "dnsConfig": {"searches": ["Example.com"]},
            "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "ScheduleAnyway",
                "labelSelector": {"matchLabels": {"app": "a"}}, "matchLabelKeys": ["app"]}]}})
}

/// Stores a workload with `lax_template` and those defaults.
async fn store_unvalidated(cluster: &Cluster, mut object: Value) {
    let container = &mut object["spec"]["template"]["spec"]["containers"][0];
    container["imagePullPolicy"] = "IfNotPresent".into();
    container["resources"]["requests"]["memory"] = "107374183".into();
    let kind = kind_of(&object);
    kind.decode(&mut object).unwrap();
    kind.default(&mut object);
    meta::init_new_object(&mut object, meta::Identity { uid: "stored", now: 1 });
    meta::set_namespace(&mut object, "default");
    meta::set_generation(&mut object, 1);
    let key = keys::object(kind, "default", meta::name(&object));
    let then = vec![store::Op::Put { key, value: codec::encode(&object), lease: None }];
    cluster.server.app.storage.store.txn(store::Txn { then, ..Default::default() }).await.unwrap();
}

#[tokio::test]
async fn stored_deployment_runs_and_can_be_updated_and_deleted() {
    let cluster = Cluster::start().await;
    let manifest = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"},
        "spec": {"selector": {"matchLabels": {"app": "a"}}, "template": lax_template()}});
    assert_eq!(cluster.call("POST", DEPLOYMENTS, manifest.clone()).await.code, 422);
    store_unvalidated(&cluster, manifest.clone()).await;
    let uri = format!("{DEPLOYMENTS}/d");
    let stored = cluster.get(&uri, "").await.body;
    let replaced = cluster.call("PUT", &uri, manifest).await.body;
    assert_eq!(replaced["spec"], stored["spec"], "the same manifest starts no rollout: {replaced}");

    let _controllers = cluster.run_controllers();
    assert_eq!(cluster.patch(&uri, "merge-patch", json!({"spec": {"replicas": 2}})).await.code, 200);
    cluster.wait_for_field(DEPLOYMENTS, "d", "/status/updatedReplicas", json!(2)).await;
    assert_eq!(cluster.get(REPLICA_SETS, "").await.body["items"].as_array().unwrap().len(), 1);

    let mut pod = cluster.get(PODS, "").await.body["items"][0].take();
    let image = json!({"spec": {"containers": [{"name": "c", "image": "j"}]}});
    let patched = cluster.patch(&format!("{PODS}/{}", meta::name(&pod)), "strategic-merge-patch", image).await;
    assert_eq!(patched.code, 200, "{}", patched.body);
    meta::set_name(&mut pod, "copy");
    meta::unset(&mut pod, "resourceVersion");
    assert_eq!(cluster.call("POST", PODS, pod).await.code, 422, "only the controllers are exempt");

    let prepend =
        |container: &Value| json!([{"op": "add", "path": "/spec/template/spec/containers/0", "value": container}]);
    let mut container = json!({"name": "first", "image": "i", "lifecycle": {"preStop": {"sleep": {"seconds": 45}}}});
    assert_eq!(cluster.patch(&uri, "json-patch", prepend(&container)).await.code, 422, "a new error is reported");
    container["lifecycle"].take();
    assert_eq!(cluster.patch(&uri, "json-patch", prepend(&container)).await.code, 200);
    cluster.wait_for_field(DEPLOYMENTS, "d", "/status/replicas", json!(3)).await;
    assert_eq!(cluster.call("DELETE", &uri, json!({})).await.code, 200);
}

#[tokio::test]
async fn stored_job_runs_and_keeps_its_immutable_template() {
    const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
    let cluster = Cluster::start().await;
    let mut manifest = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "j"},
        "spec": {"manualSelector": true, "selector": {"matchLabels": {"app": "a"}}, "template": lax_template()}});
    manifest["spec"]["template"]["spec"]["restartPolicy"] = "Never".into();
    manifest["spec"]["template"]["spec"]["preemptionPolicy"] = "".into();
    store_unvalidated(&cluster, manifest.clone()).await;
    let replaced = cluster.call("PUT", &format!("{JOBS}/j"), manifest).await;
    assert_eq!(replaced.code, 200, "{}", replaced.body);
    let _controllers = cluster.run_controllers();
    assert_eq!(cluster.watch(&format!("{PODS}?watch=1&resourceVersion=0")).await.event().await.0, "ADDED");
}

#[tokio::test]
async fn node_may_report_a_new_sandbox() {
    let cluster = Cluster::start().await;
    let mut object = pod("p");
    object["spec"]["nodeName"] = "n".into();
    object["spec"]["restartPolicy"] = "OnFailure".into();
    object["spec"]["initContainers"] = json!([{"name": "init", "image": "i"}]);
    assert_eq!(cluster.call("POST", PODS, object).await.code, 201);
    let uri = format!("{PODS}/p/status");
    let status = |ip: &str, state: Value| {
        json!({"status": {"podIP": ip, "podIPs": [{"ip": ip}], "hostIP": ip, "hostIPs": [{"ip": ip}], "qosClass": null,
            "initContainerStatuses": [{"name": "init", "state": state}]}})
    };
    let before = status("10.0.0.1", json!({"terminated": {"exitCode": 0}}));
    assert_eq!(cluster.patch(&uri, "strategic-merge-patch", before).await.body["status"]["qosClass"], "BestEffort");
    let after = status("10.0.0.2", json!({"running": {}}));
    assert_eq!(cluster.patch(&uri, "merge-patch", after.clone()).await.code, 422);
    let node = Identity { user: "system:node:n".into(), groups: vec!["system:nodes".into()], ..Identity::default() };
    let written = cluster.call_as(node, "PATCH", &uri, "application/merge-patch+json", after.to_string()).await;
    for list in ["podIPs", "hostIPs"] {
        assert_eq!(written.body["status"][list], json!([{"ip": "10.0.0.2"}]), "{}", written.body);
    }
}
