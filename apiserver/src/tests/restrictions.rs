//! A restriction in an object or a request is enforced or rejected, never ignored.

use super::{access::bind_policy, *};
use crate::storage::{self, keys};

const APPARMOR: &str = "container.apparmor.security.beta.kubernetes.io/c";
const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/c";
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// The fields that a response names as invalid, joined by spaces.
fn invalid_fields(response: &TestResponse) -> String {
    assert!([200, 201, 422].contains(&response.code), "{}", response.body);
    let causes = api::json::items(&response.body["details"], "causes");
    causes.iter().map(|cause| api::json::str_field(cause, "field")).collect::<Vec<_>>().join(" ")
}

async fn dry_run(cluster: &Cluster, collection: &str, object: Value) -> TestResponse {
    cluster.call("POST", &format!("{collection}?dryRun=All"), object).await
}

fn pod_with(patch: &Value) -> Value {
    let mut pod = pod("p");
    json_patch::merge(&mut pod, patch);
    pod
}

/// Asserts which fields are rejected, both in a pod and in a PodTemplate of it. For the template, Kubernetes omits
/// `metadata` from the field paths.
async fn assert_invalid_fields(cluster: &Cluster, patch: &Value, expected: &str) {
    let pod = pod_with(patch);
    assert_eq!(invalid_fields(&dry_run(cluster, PODS, pod.clone()).await), expected, "{patch}");
    let template = json!({"metadata": {"name": "t"}, "template": {"metadata": pod["metadata"], "spec": pod["spec"]}});
    let response = dry_run(cluster, "/api/v1/namespaces/default/podtemplates", template).await;
    let in_template = |field: &str| format!("template.{}", field.trim_start_matches("metadata."));
    let expected: Vec<String> = expected.split_whitespace().map(in_template).collect();
    assert_eq!(invalid_fields(&response), expected.join(" "), "{patch}");
}

#[tokio::test]
async fn dns_config_is_validated_in_pods_and_templates() {
    let cluster = Cluster::start().await;
    // The limits are 32 search domains, 253 bytes for each, and 2048 bytes for all with the spaces between them.
    let (first, list) = ("spec.dnsConfig.searches[0]", "spec.dnsConfig.searches");
    for (config, expected) in [
        (json!({"searches": [".", "a.b.", "_tcp.a_b.c"], "options": [{"name": "ndots", "value": "2"}]}), ""),
        (json!({"searches": vec!["a".repeat(63); 32]}), ""),
        (json!({"searches": ["a\nnameserver 192.0.2.1"]}), first),
        (json!({"searches": ["Corp.Example"]}), first),
        (json!({"searches": ["a_"]}), first),
        (json!({"searches": ["a.."]}), first),
        (json!({"searches": [""]}), first),
        (json!({"searches": ["a".repeat(254)]}), first),
        (json!({"searches": vec!["a"; 33]}), list),
        (json!({"searches": vec!["a".repeat(64); 32]}), list),
        (json!({"options": [{"name": "a\nnameserver 192.0.2.1"}]}), "spec.dnsConfig.options[0].name"),
        (json!({"options": [{"name": "a", "value": "1\rb"}]}), "spec.dnsConfig.options[0].value"),
    ] {
        assert_invalid_fields(&cluster, &json!({"spec": {"dnsConfig": config}}), expected).await;
    }
}

#[tokio::test]
async fn profile_annotations_are_validated_in_pods_and_templates() {
    let cluster = Cluster::start().await;
    let with_security_context =
        |context: Value| json!({"containers": [{"name": "c", "image": "i", "securityContext": context}]});
    let (default, local) = (json!({"type": "RuntimeDefault"}), json!({"type": "Localhost", "localhostProfile": "a"}));
    let (unknown, context) = (format!("{APPARMOR}x"), "spec.containers[0].securityContext");
    for (key, value, spec, expected) in [
        (APPARMOR, "", json!({}), String::new()),
        (APPARMOR, "localhost/a", with_security_context(json!({"appArmorProfile": local})), String::new()),
        (SECCOMP_POD, "docker/default", json!({"securityContext": {"seccompProfile": default}}), String::new()),
        (APPARMOR, "strict", json!({}), format!("metadata.annotations[{APPARMOR}]")),
        (APPARMOR, "localhost/", json!({}), format!("metadata.annotations[{APPARMOR}]")),
        (APPARMOR, "localhost/ a", json!({}), format!("metadata.annotations[{APPARMOR}]")),
        (unknown.as_str(), "unconfined", json!({}), format!("metadata.annotations[{unknown}]")),
        (
            APPARMOR,
            "unconfined",
            with_security_context(json!({"appArmorProfile": default})),
            format!("{context}.appArmorProfile.type"),
        ),
        (
            APPARMOR,
            "localhost/b",
            with_security_context(json!({"appArmorProfile": local})),
            format!("{context}.appArmorProfile.localhostProfile"),
        ),
        (SECCOMP_POD, "strict", json!({}), format!("metadata.annotations.{SECCOMP_POD}")),
        (SECCOMP_CONTAINER, "localhost/../a", json!({}), format!("metadata.annotations.{SECCOMP_CONTAINER}")),
        (
            SECCOMP_POD,
            "unconfined",
            json!({"securityContext": {"seccompProfile": default}}),
            "spec.securityContext.seccompProfile.type".to_owned(),
        ),
        (
            SECCOMP_CONTAINER,
            "localhost/b",
            with_security_context(json!({"seccompProfile": local})),
            format!("{context}.seccompProfile.localhostProfile"),
        ),
    ] {
        let patch = json!({"metadata": {"annotations": {key: value}}, "spec": spec});
        assert_invalid_fields(&cluster, &patch, &expected).await;
    }
}

#[tokio::test]
async fn apparmor_annotation_is_copied_to_the_field_and_immutable() {
    let cluster = Cluster::start().await;
    let annotate = |value: Value| json!({"metadata": {"annotations": {APPARMOR: value}}});
    let created = cluster.call("POST", PODS, pod_with(&annotate(json!("localhost/strict")))).await.body;
    let profile = &created["spec"]["containers"][0]["securityContext"]["appArmorProfile"];
    assert_eq!(*profile, json!({"type": "Localhost", "localhostProfile": "strict"}), "{created}");
    assert_eq!(cluster.call("POST", PODS, pod("plain")).await.code, 201);
    let unconfined = json!("unconfined");
    for (path, value) in [("p", &unconfined), ("p", &Value::Null), ("p/status", &Value::Null), ("plain", &unconfined)] {
        let patched = cluster.patch(&format!("{PODS}/{path}"), "merge-patch", annotate(value.clone())).await;
        assert_eq!(invalid_fields(&patched), format!("metadata.annotations[{APPARMOR}]"), "{path} {value}");
    }
}

fn service(service_type: &str, annotation: Option<&str>, ranges: &[&str]) -> Value {
    let annotations = annotation.map(|value| json!({SOURCE_RANGES: value}));
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s", "annotations": annotations},
        "spec": {"type": service_type, "ports": [{"port": 80}], "loadBalancerSourceRanges": ranges}})
}

#[tokio::test]
async fn load_balancer_source_ranges_are_validated() {
    let cluster = Cluster::start().await;
    let annotation = format!("metadata.annotations[{SOURCE_RANGES}]");
    let (annotation, field) = (annotation.as_str(), "spec.LoadBalancerSourceRanges[0]");
    for (service, expected) in [
        (service("LoadBalancer", Some(" 10.0.0.0/8, fd00::/8 "), &[]), ""),
        (service("LoadBalancer", Some(" "), &[]), ""),
        (service("LoadBalancer", Some("unused"), &[" 10.0.0.0/8 "]), ""),
        (service("LoadBalancer", Some("10.99.0.1"), &[]), annotation),
        (service("LoadBalancer", Some("10.0.0.0/8;11.0.0.0/8"), &[]), annotation),
        (service("LoadBalancer", Some("10.0.0.0/8,"), &[]), annotation),
        (service("ClusterIP", Some(""), &[]), annotation),
        (service("LoadBalancer", None, &["192.168.1.10/24"]), field),
        (service("LoadBalancer", None, &["::ffff:10.0.0.0/104"]), field),
    ] {
        assert_eq!(invalid_fields(&dry_run(&cluster, SERVICES, service.clone()).await), expected, "{service}");
    }
}

#[tokio::test]
async fn objects_stored_before_stricter_validation_can_be_updated_and_deleted() {
    let cluster = Cluster::start().await;
    let invalid_pod = json!({"metadata": {"annotations": {APPARMOR: "strict", SECCOMP_POD: "strict"}},
        "spec": {"dnsConfig": {"searches": ["Bad!"]}}});
    let invalid_service = json!({"metadata": {"annotations": {SOURCE_RANGES: "10.99.0.1"}}});
    for (plural, valid, invalid, spec) in [
        ("pods", pod("s"), invalid_pod, json!({"activeDeadlineSeconds": 60})),
        ("services", service("LoadBalancer", None, &[]), invalid_service, json!({"selector": {"a": "b"}})),
    ] {
        let collection = format!("/api/v1/namespaces/default/{plural}");
        let mut object = cluster.call("POST", &collection, valid).await.body;
        json_patch::merge(&mut object, &invalid);
        let key = keys::object(kinds::catalog::core(plural), "default", "s");
        let mut txn = store::Txn::default();
        txn.then.push(store::Op::Put { key, value: storage::codec::encode(&object), lease: None });
        cluster.server.app.storage.store.txn(txn).await.unwrap();
        let uri = format!("{collection}/s");
        let patched =
            cluster.patch(&uri, "merge-patch", json!({"metadata": {"labels": {"a": "b"}}, "spec": spec})).await;
        assert_eq!(patched.code, 200, "{}", patched.body);
        assert_eq!(cluster.call("DELETE", &uri, json!({})).await.code, 200);
    }
}

#[tokio::test]
async fn invalid_admission_selectors_are_rejected() {
    let cluster = Cluster::start().await;
    let selector = json!({"matchExpressions": [{"key": "a", "operator": "in", "values": ["b"]}]});
    let binding = |field: &str, value: Value| json!({"metadata": {"name": "b"}, "spec": {"policyName": "p", "validationActions": ["Deny"], field: value}});
    let webhook = json!({"name": "a.example.com", "clientConfig": {"service": {"namespace": "default", "name": "s"}},
        "sideEffects": "None", "admissionReviewVersions": ["v1"], "objectSelector": selector});
    let params = json!({"selector": selector, "parameterNotFoundAction": "Allow"});
    for (plural, object) in [
        ("validatingadmissionpolicybindings", binding("matchResources", json!({"namespaceSelector": selector}))),
        ("validatingadmissionpolicybindings", binding("paramRef", params)),
        ("validatingwebhookconfigurations", json!({"metadata": {"name": "w"}, "webhooks": [webhook]})),
    ] {
        let response = dry_run(&cluster, &format!("/apis/admissionregistration.k8s.io/v1/{plural}"), object).await;
        assert!(invalid_fields(&response).ends_with("matchExpressions[0].operator"), "{}", response.body);
    }
}

#[tokio::test]
async fn unknown_dry_run_value_deletes_nothing() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await.code, 201);
    let uri = format!("{CONFIG_MAPS}/a");
    assert_eq!(invalid_fields(&cluster.call("DELETE", &uri, json!({"dryRun": ["all"]})).await), "dryRun");
    assert_eq!(cluster.get(&uri, "").await.code, 200);
}

#[tokio::test]
async fn replication_controller_orphans_its_pods_by_default() {
    let cluster = Cluster::start().await;
    let collection = "/api/v1/namespaces/default/replicationcontrollers";
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod("p")["spec"]});
    for (name, options, finalizers) in
        [("a", json!({}), json!(["orphan"])), ("b", json!({"propagationPolicy": "Background"}), Value::Null)]
    {
        let object = json!({"metadata": {"name": name}, "spec": {"template": template}});
        assert_eq!(cluster.call("POST", collection, object).await.code, 201);
        let deleted = cluster.call("DELETE", &format!("{collection}/{name}"), options).await;
        assert_eq!((deleted.code, &deleted.body["metadata"]["finalizers"]), (200, &finalizers));
        assert_eq!(deleted.headers.get("warning"), None, "Kubernetes warns only for Jobs");
    }
}

/// The garbage collector does not watch Events, so it would never remove its finalizer from one.
#[tokio::test]
async fn events_are_deleted_whatever_the_propagation_policy() {
    let cluster = Cluster::start().await;
    let collection = "/api/v1/namespaces/default/events";
    for policy in ["Foreground", "Orphan"] {
        let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}});
        assert_eq!(cluster.call("POST", collection, event).await.code, 201);
        let uri = format!("{collection}/e");
        assert_eq!(cluster.call("DELETE", &uri, json!({"propagationPolicy": policy})).await.code, 200);
        assert_eq!(cluster.get(&uri, "").await.code, 404, "{policy}");
    }
}

/// Repeat counts such as `{1,63}` in a regular expression must not make an ordinary pattern too costly to run.
#[tokio::test]
async fn consecutive_repeat_counts_stay_within_the_cel_cost_limit() {
    let cluster = Cluster::start().await;
    bind_policy(&cluster, "configmaps", "object.data.x.matches('^[a-z]{1,63}[.][a-z]{1,63}[.][a-z]{1,63}$')").await;
    let created = cluster.call("POST", CONFIG_MAPS, config_map("a", "www.example.com")).await;
    assert_eq!(created.code, 201, "{}", created.body);
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("b", "example.com")).await.code, 422);
}

#[tokio::test]
async fn create_with_resource_version_fails_after_validation() {
    let cluster = Cluster::start().await;
    let uri = "/api/v1/namespaces/default/configmaps";
    for (name, query, code) in [("a", "", 400), ("a", "?dryRun=All", 201), ("A", "", 422)] {
        let object = json!({"metadata": {"name": name, "resourceVersion": "1"}});
        assert_eq!(cluster.call("POST", &format!("{uri}{query}"), object).await.code, code, "{name}{query}");
    }
}
