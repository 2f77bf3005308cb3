//! The plugins of `--enable-admission-plugins`.

use super::*;

async fn start_enabling(names: &[&str]) -> Cluster {
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let plugins = AdmissionPlugins::default().enable(&names).unwrap();
    Cluster::start_with(|config| config.access.admission_plugins = plugins).await
}

async fn dry_run_pod(cluster: &Cluster, spec: Value) -> TestResponse {
    let mut pod = pod("p");
    json_patch::merge(&mut pod["spec"], &spec);
    cluster.call("POST", &format!("{PODS}?dryRun=All"), pod).await
}

async fn annotate_namespace(cluster: &Cluster, name: &str, value: &str) {
    let patch = json!({"metadata": {"annotations": {format!("scheduler.alpha.kubernetes.io/{name}"): value}}});
    assert_allowed(cluster.patch("/api/v1/namespaces/default", "merge-patch", patch).await);
}

#[test]
fn plugins_that_would_do_nothing_are_refused() {
    let enable = |name: &str| AdmissionPlugins::default().enable(&[name.to_owned()]);
    assert!(enable("Typo").is_err() && enable("ImagePolicyWebhook").is_err());
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(&dir);
    config.access.admission_plugins = enable("EventRateLimit").unwrap();
    assert!(config.validate().unwrap_err().to_string().contains("needs limits"));
}

#[tokio::test]
async fn enabled_plugins_change_and_check_pods() {
    let cluster =
        start_enabling(&["AlwaysPullImages", "ExtendedResourceToleration", "LimitPodHardAntiAffinityTopology"]).await;
    let spec = json!({
        "containers": [{"name": "c", "image": "i:1", "resources": {"limits": {"example.com/gpu": "1"}}}],
        "initContainers": [{"name": "d", "image": "i:1", "imagePullPolicy": "Never"}],
        "volumes": [{"name": "v", "image": {"reference": "i:1"}}],
    });
    let spec = assert_allowed(dry_run_pod(&cluster, spec).await)["spec"].take();
    for field in ["/containers/0/imagePullPolicy", "/initContainers/0/imagePullPolicy", "/volumes/0/image/pullPolicy"] {
        assert_eq!(spec.pointer(field), Some(&json!("Always")), "{field}");
    }
    let toleration = json!({"key": "example.com/gpu", "operator": "Exists", "effect": "NoSchedule"});
    assert!(spec["tolerations"].as_array().unwrap().contains(&toleration), "{spec}");

    let anti_affinity = |key: &str| {
        let terms = json!([{"topologyKey": key}]);
        json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}})
    };
    assert_allowed(dry_run_pod(&cluster, anti_affinity("kubernetes.io/hostname")).await);
    assert_forbidden(dry_run_pod(&cluster, anti_affinity("zone")).await, "has TopologyKey zone but only key");
}

#[tokio::test]
async fn enabled_plugins_leave_existing_objects_usable() {
    let cluster = Cluster::start().await;
    let service = |name: &str| {
        json!({"metadata": {"name": name},
            "spec": {"ports": [{"port": 80}], "externalIPs": ["192.0.2.1", "192.0.2.2"]}})
    };
    cluster.must_create(SERVICES, service("old")).await;
    let mut old_pod = pod("old");
    old_pod["spec"]["containers"][0]["imagePullPolicy"] = "Never".into();
    cluster.must_create(PODS, old_pod).await;
    let plugins = AdmissionPlugins::default().enable(&["AlwaysPullImages".into(), "DenyServiceExternalIPs".into()]);
    let cluster = cluster.restart(|config, _| config.access.admission_plugins = plugins.unwrap()).await;

    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_allowed(cluster.patch(&format!("{PODS}/old"), "merge-patch", label).await);
    let denial = "Use of external IPs is denied by admission control";
    assert_forbidden(cluster.call("POST", SERVICES, service("new")).await, denial);
    let uri = format!("{SERVICES}/old");
    let with_ip = |ip: &str| json!({"spec": {"externalIPs": [ip]}});
    assert_allowed(cluster.patch(&uri, "merge-patch", with_ip("192.0.2.2")).await);
    assert_forbidden(cluster.patch(&uri, "merge-patch", with_ip("192.0.2.1")).await, denial);
}

#[tokio::test]
async fn owner_references_need_permission_to_delete_and_finalize() {
    let cluster = start_enabling(&["OwnerReferencesPermissionEnforcement"]).await;
    cluster.must_create(CONFIG_MAPS, config_map("a", "1")).await;
    cluster.grant_in("default", "eve", &["patch"], &["configmaps"]).await;
    let set_owner = async |kind: &str| {
        let owner = json!({"apiVersion": "v1", "kind": kind, "name": "p", "uid": "1", "blockOwnerDeletion": true});
        let patch = json!({"metadata": {"ownerReferences": [owner]}});
        cluster.as_user("eve", "PATCH", &format!("{CONFIG_MAPS}/a"), patch).await
    };
    assert_forbidden(set_owner("Pod").await, "cannot set an ownerRef on a resource you can't delete");
    cluster.grant_in("default", "eve", &["delete"], &["configmaps"]).await;
    assert_forbidden(set_owner("Pod").await, "a resource you can't set finalizers on");
    assert_forbidden(set_owner("Unknown").await, "cannot find RESTMapping for APIVersion v1 Kind Unknown");
    cluster.grant_in("default", "eve", &["update"], &["pods/finalizers"]).await;
    assert_allowed(set_owner("Pod").await);
}

#[tokio::test]
async fn pod_node_selector_merges_and_limits_selectors() {
    let selectors = json!({"clusterDefaultNodeSelector": "pool=shared", "default": "pool=shared, disk=ssd"});
    let plugin = json!({"name": "PodNodeSelector", "configuration": {"podNodeSelectorPluginConfig": selectors}});
    let (cluster, _dir) = start_with_plugin(plugin).await;
    let select = async |selector: Value| dry_run_pod(&cluster, json!({"nodeSelector": selector})).await;
    let merged = assert_allowed(select(json!({"disk": "ssd"})).await);
    assert_eq!(merged["spec"]["nodeSelector"], json!({"disk": "ssd", "pool": "shared"}));
    assert_forbidden(select(json!({"pool": "own"})).await, "conflicts with its namespace node label selector");
    assert_forbidden(select(json!({"disk": "hdd"})).await, "labels conflict with its namespace whitelist");

    annotate_namespace(&cluster, "node-selector", "").await;
    assert_eq!(assert_allowed(select(Value::Null).await)["spec"].get("nodeSelector"), None);
    annotate_namespace(&cluster, "node-selector", "pool").await;
    assert_forbidden(select(Value::Null).await, "invalid selector");
}

#[tokio::test]
async fn pod_toleration_restriction_merges_and_limits_tolerations() {
    let shared = json!({"key": "shared", "operator": "Exists", "effect": "NoSchedule"});
    let (cluster, _dir) = start_with_plugin(json!({"name": "PodTolerationRestriction", "configuration": {
        "apiVersion": "podtolerationrestriction.admission.k8s.io/v1alpha1", "kind": "Configuration",
        "default": [shared], "whitelist": [shared, {"operator": "Exists", "effect": "NoExecute"}]}}))
    .await;
    let keys = |pod: Value| api::json::items(&pod["spec"], "tolerations").iter().map(|it| it["key"].clone()).collect();
    let defaulted: Vec<Value> = keys(cluster.must_create(PODS, pod("stored")).await);
    assert_eq!(defaulted, ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable", "shared"]);
    let add = json!([{"op": "add", "path": "/spec/tolerations/-", "value": {"operator": "Exists"}}]);
    let rejected = cluster.patch(&format!("{PODS}/stored"), "json-patch", add).await.body;
    assert!(rejected["message"].as_str().unwrap().ends_with("conflict with its cluster whitelist"), "{rejected}");

    annotate_namespace(&cluster, "defaultTolerations", "").await;
    annotate_namespace(&cluster, "tolerationsWhitelist", r#"[{"operator": "Exists"}]"#).await;
    let burstable = json!({"containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "1"}}}]});
    let defaulted: Vec<Value> = keys(assert_allowed(dry_run_pod(&cluster, burstable).await));
    assert_eq!(defaulted[2..], ["node.kubernetes.io/memory-pressure"]);
}

#[tokio::test]
async fn default_toleration_seconds_apply_only_to_pods_without_tolerations() {
    let seconds = |pod: Value| [0_usize, 1].map(|index| pod["spec"]["tolerations"][index]["tolerationSeconds"].clone());
    let cluster = Cluster::start().await;
    cluster.must_create(PODS, pod("old")).await;
    let configured = crate::DefaultTolerationSeconds { not_ready: 7, unreachable: 5 };
    let cluster = cluster.restart(|config, _| config.access.toleration_seconds = configured).await;
    assert_eq!(seconds(cluster.must_create(PODS, pod("new")).await), [7, 5]);
    let old = format!("{PODS}/old");
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(seconds(assert_allowed(cluster.patch(&old, "merge-patch", label).await)), [300, 300]);
    let reset = json!({"spec": {"tolerations": null}});
    assert_eq!(seconds(assert_allowed(cluster.patch(&old, "merge-patch", reset).await)), [7, 5]);
}
