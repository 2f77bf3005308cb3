//! Admission webhooks and policies.

use base64::{Engine, prelude::BASE64_STANDARD};

use super::{webhooks::webhook, *};
use crate::request;

const ADMISSION_API: &str = "/apis/admissionregistration.k8s.io/v1";
const PODS: &str = "/api/v1/namespaces/default/pods";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Responds to an AdmissionReview with a JSON patch and a warning.
pub fn patched(review: &Value, patch: Value) -> Value {
    json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": {"uid": review["request"]["uid"], "allowed": true, "patchType": "JSONPatch",
        "patch": BASE64_STANDARD.encode(patch.to_string()), "warnings": ["mutated by the test webhook"]}})
}

fn add_a_container(review: &Value) -> Value {
    assert_eq!(review["request"]["object"]["metadata"]["namespace"], "default");
    patched(review, json!([{"op": "add", "path": "/spec/containers/-", "value": {"name": "sidecar", "image": "i"}}]))
}

/// Denies deleting `keep` and creating `bad`.
fn validate_names(review: &Value) -> Value {
    let request = &review["request"];
    let allowed = match request["operation"].as_str() {
        Some("DELETE") => request["object"].is_null() && request["oldObject"]["metadata"]["name"] != "keep",
        _ => request["object"]["metadata"]["name"] != "bad",
    };
    json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": {"uid": request["uid"], "allowed": allowed, "status": {"message": "this name is not allowed", "code": 403}}})
}

fn configuration(name: &str, client_config: &Value, overrides: Value) -> Value {
    let rules = json!([{"operations": ["CREATE", "DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods", "configmaps"]}]);
    let mut hook = json!({"name": "a.example.org", "clientConfig": client_config, "rules": rules, "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "timeoutSeconds": 5});
    hook.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
    json!({"metadata": {"name": name}, "webhooks": [hook]})
}

fn named_config_map(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

#[tokio::test]
async fn webhooks_mutate_and_deny() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    let (injector, _) = webhook(&mut tasks, add_a_container).await;
    let (validator, _) = webhook(&mut tasks, validate_names).await;
    let pods_only =
        json!({"rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["*"], "resources": ["pods"]}]});
    for (plural, object) in [
        ("mutatingwebhookconfigurations", configuration("injector", &injector, pods_only)),
        ("validatingwebhookconfigurations", configuration("validator", &validator, json!({}))),
    ] {
        let created = cluster.call("POST", &format!("{ADMISSION_API}/{plural}"), object).await;
        assert_eq!(created.code, 201, "{}", created.body);
    }
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let created = cluster.call("POST", PODS, pod).await;
    let containers = created.body["spec"]["containers"].as_array().unwrap();
    assert_eq!((created.code, containers.len()), (201, 2), "{}", created.body);
    assert_eq!(
        containers[1]["volumeMounts"], containers[0]["volumeMounts"],
        "the injected container gets the token mount"
    );
    assert_eq!(containers[1]["terminationMessagePath"], "/dev/termination-log", "the injected container is defaulted");
    assert!(created.headers["warning"].to_str().unwrap().contains("mutated by the test webhook"));

    assert_eq!(cluster.call("POST", CONFIG_MAPS, named_config_map("keep")).await.code, 201);
    for denied in [
        cluster.call("POST", CONFIG_MAPS, named_config_map("bad")).await,
        cluster.call("DELETE", &format!("{CONFIG_MAPS}/keep"), json!({})).await,
    ] {
        let message = "admission webhook \"a.example.org\" denied the request: this name is not allowed";
        assert_eq!((denied.code, &denied.body["message"]), (403, &json!(message)));
    }

    // An unreachable webhook blocks the write unless its failure policy is `Ignore`.
    let dead = json!({"url": "https://127.0.0.1:1/"});
    for (policy, code) in [("Fail", 500), ("Ignore", 201)] {
        let overrides = json!({"failurePolicy": policy});
        let uri = format!("{ADMISSION_API}/validatingwebhookconfigurations/validator");
        let mut changed = configuration("validator", &dead, overrides);
        changed["metadata"]["resourceVersion"] =
            cluster.get(&uri, "").await.body["metadata"]["resourceVersion"].clone();
        assert_eq!(cluster.call("PUT", &uri, changed).await.code, 200);
        let response = cluster.call("POST", CONFIG_MAPS, named_config_map("new")).await;
        assert_eq!(response.code, code, "{}", response.body);
        assert!(
            code == 201
                || response.body["message"]
                    .as_str()
                    .unwrap()
                    .contains("failed calling webhook \"a.example.org\": failed to call webhook: Post")
        );
    }
}

/// Denies the eviction of `p` with 429, and allows tokens for one audience only.
fn validate_subresources(review: &Value) -> Value {
    let request = &review["request"];
    let object = &request["object"];
    let allowed = match request["subResource"].as_str() {
        Some("eviction") => object["kind"] != "Eviction" || object["metadata"]["name"] != "p",
        _ => object["kind"] == "TokenRequest" && object["spec"]["audiences"] == json!(["vault"]),
    };
    json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": {"uid": request["uid"], "allowed": allowed, "warnings": ["seen"], "status": {"message": "wait", "code": 429}}})
}

#[tokio::test]
async fn webhooks_deny_evictions_and_token_requests() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    for name in ["p", "q"] {
        assert_eq!(cluster.call("POST", PODS, pod(name)).await.code, 201);
    }
    let (validator, _) = webhook(&mut tasks, validate_subresources).await;
    let subresources = json!({"rules": [{"operations": ["CREATE"], "apiGroups": ["*"], "apiVersions": ["*"],
        "resources": ["pods/eviction", "serviceaccounts/token"]}]});
    let object = configuration("validator", &validator, subresources);
    let created = cluster.call("POST", &format!("{ADMISSION_API}/validatingwebhookconfigurations"), object).await;
    assert_eq!(created.code, 201, "{}", created.body);

    let token = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let (vault, no_audience) = (json!({"spec": {"audiences": ["vault"]}}), json!({"spec": {}}));
    for (path, body, code) in [
        (format!("{PODS}/p/eviction"), json!({"metadata": {"name": "p"}}), 429),
        (format!("{PODS}/q/eviction"), json!({"metadata": {"name": "p"}}), 400),
        (format!("{PODS}/q/eviction"), json!({"metadata": {"name": "q"}}), 201),
        (token.to_owned(), no_audience, 429),
        (token.to_owned(), vault, 201),
    ] {
        let response = cluster.call("POST", &path, body.clone()).await;
        assert_eq!(response.code, code, "{path} {body}: {}", response.body);
        assert_eq!(response.headers.contains_key("warning"), code != 400, "{path} {body}");
    }
    assert_eq!(cluster.get(&format!("{PODS}/p"), "").await.body["metadata"].get("deletionTimestamp"), None);
}

fn mutate_by_kind(review: &Value) -> Value {
    let object = &review["request"]["object"];
    let operation = match object["kind"].as_str().unwrap() {
        "Pod" => {
            assert_eq!(
                (&object["spec"]["serviceAccountName"], &object["spec"]["priority"]),
                (&json!("default"), &json!(0))
            );
            assert_eq!(object["status"], json!({}));
            json!({"op": "add", "path": "/spec/tolerations/-", "value": {"key": "spot", "operator": "Exists"}})
        }
        "Eviction" => json!({"op": "add", "path": "/deleteOptions", "value": {"dryRun": ["All"]}}),
        "TokenRequest" => {
            assert_eq!(object["spec"]["audiences"], json!([request::user::ISSUER]));
            json!({"op": "replace", "path": "/spec/expirationSeconds", "value": 700})
        }
        _ => json!({"op": "replace", "path": "/message", "value": "seen"}),
    };
    patched(review, json!([operation]))
}

#[tokio::test]
async fn webhooks_see_defaults_and_mutate_subresource_bodies() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    let (mutator, _) = webhook(&mut tasks, mutate_by_kind).await;
    let rules = json!({"rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"],
        "resources": ["pods", "pods/eviction", "serviceaccounts/token", "events"]}]});
    let hook = configuration("mutator", &mutator, rules);
    assert_eq!(cluster.call("POST", &format!("{ADMISSION_API}/mutatingwebhookconfigurations"), hook).await.code, 201);
    let event = json!({"metadata": {"name": "e"}, "eventTime": "2020-01-01T00:00:00.000000Z", "note": "new", "type": "Normal",
        "reason": "R", "action": "A", "reportingController": "a.org/c", "reportingInstance": "i", "regarding": {"namespace": "default"}});
    for (uri, object, pointer, expected) in [
        // Tolerations 0 and 1 are the default ones, for not-ready and unreachable nodes.
        (PODS, pod("p"), "/spec/tolerations/2/key", json!("spot")),
        (&format!("{PODS}/p/eviction"), json!({"metadata": {"name": "p"}}), "/status", json!("Success")),
        (
            "/api/v1/namespaces/default/serviceaccounts/default/token",
            json!({"spec": {}}),
            "/spec/expirationSeconds",
            json!(700),
        ),
        ("/apis/events.k8s.io/v1/namespaces/default/events", event, "/note", json!("seen")),
    ] {
        let created = cluster.call("POST", uri, object).await;
        assert_eq!(created.body.pointer(pointer), Some(&expected), "{}", created.body);
    }
    assert_eq!(cluster.get(&format!("{PODS}/p"), "").await.code, 200, "its eviction was a dry run");
}

#[tokio::test]
async fn alternative_paths_do_not_bypass_policies() {
    let cluster = Cluster::start().await;
    let rules = json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods/proxy", "bindings"]}]);
    let policy = json!({"matchConstraints": {"resourceRules": rules},
        "validations": [{"expression": "request.operation == 'CONNECT' && object.path == '/metrics'"}]});
    let binding = json!({"policyName": "x", "validationActions": ["Deny"]});
    for (plural, spec) in [("validatingadmissionpolicies", policy), ("validatingadmissionpolicybindings", binding)] {
        let created = cluster
            .call("POST", &format!("{ADMISSION_API}/{plural}"), json!({"metadata": {"name": "x"}, "spec": spec}))
            .await;
        assert_eq!(created.code, 201, "{}", created.body);
    }
    // 404 means that the policy allowed the request: the pod does not exist.
    for (path, code) in [("metrics", 404), ("%6detrics", 404), ("admin?path=/metrics", 422)] {
        assert_eq!(cluster.get(&format!("{PODS}/p/proxy/{path}"), "").await.code, code, "{path}");
    }
    let binding = json!({"metadata": {"name": "p"}, "target": {"name": "n"}});
    assert_eq!(cluster.call("POST", "/api/v1/namespaces/default/bindings", binding).await.code, 422);
    assert_eq!(cluster.call("POST", "/api/v1/namespaces/default/bindings", json!({"metadata": 1})).await.code, 400);
}

#[tokio::test]
async fn validating_policy_denies_where_bound() {
    let cluster = Cluster::start().await;
    let rules = json!([{"operations": ["CREATE", "UPDATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}]);
    let policy = json!({"metadata": {"name": "short"}, "spec": {
    "matchConstraints": {"resourceRules": rules}, "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
    "matchConditions": [{"name": "others", "expression": "object.metadata.name != 'limit'"}],
    "variables": [{"name": "size", "expression": "has(object.data) ? size(object.data) : 0"}],
    "validations": [
        {"expression": "authorizer.group('').resource('nodes').check('list').allowed()"},
        {"expression": "variables.size <= int(params.data.max)", "messageExpression": "'at most ' + params.data.max"},
    ]}});
    let binding = json!({"metadata": {"name": "here"}, "spec": {"policyName": "short", "validationActions": ["Deny"],
        "paramRef": {"name": "limit", "namespace": "default", "parameterNotFoundAction": "Deny"},
        "matchResources": {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "default"}}}}});
    for (plural, object) in [("validatingadmissionpolicies", policy), ("validatingadmissionpolicybindings", binding)] {
        let created = cluster.call("POST", &format!("{ADMISSION_API}/{plural}"), object).await;
        assert_eq!(created.code, 201, "{}", created.body);
    }
    let config_map = |name: &str, data: Value| json!({"metadata": {"name": name}, "data": data});
    let denied = cluster.call("POST", CONFIG_MAPS, config_map("a", json!({}))).await;
    assert!(denied.body["message"].as_str().unwrap().contains("no params found"), "{}", denied.body);
    let other_namespace = "/api/v1/namespaces/kube-system/configmaps";
    assert_eq!(cluster.call("POST", other_namespace, config_map("a", json!({"x": "", "y": ""}))).await.code, 201);
    let exempt = cluster.call("POST", other_namespace, config_map("limit", json!({}))).await;
    assert_eq!(exempt.code, 201);
    // Allow writes while the params object is missing, so that the params object itself can be created.
    let binding_uri = format!("{ADMISSION_API}/validatingadmissionpolicybindings/here");
    let allow = json!({"spec": {"paramRef": {"parameterNotFoundAction": "Allow"}}});
    assert_eq!(cluster.patch(&binding_uri, "merge-patch", allow).await.code, 200);
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("limit", json!({"max": "1"}))).await.code, 201);
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("a", json!({"x": ""}))).await.code, 201);
    let denied = cluster.patch(&format!("{CONFIG_MAPS}/a"), "merge-patch", json!({"data": {"y": ""}})).await;
    let message = "configmaps \"a\" is forbidden: ValidatingAdmissionPolicy 'short' with binding 'here' denied request: at most 1";
    assert_eq!(
        (denied.code, &denied.body["message"], &denied.body["reason"]),
        (422, &json!(message), &json!("Invalid"))
    );
}

#[tokio::test]
async fn errors_name_runaway_or_identity_changing_policy() {
    let cluster = Cluster::start().await;
    let rules = |resource: &str| json!({"resourceRules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": [resource]}]});
    let endless = (0..9).fold("true".to_owned(), |inner, i| format!("[0,1,2,3,4,5,6,7,8,9].all(x{i}, {inner})"));
    let change_namespace = json!({"patchType": "JSONPatch",
        "jsonPatch": {"expression": "[JSONPatch{op: 'replace', path: '/metadata/namespace', value: 'kube-system'}]"}});
    for (plural, spec) in [
        (
            "validatingadmissionpolicies",
            json!({"matchConstraints": rules("configmaps"), "validations": [{"expression": endless}]}),
        ),
        ("validatingadmissionpolicybindings", json!({"policyName": "bad", "validationActions": ["Deny"]})),
        (
            "mutatingadmissionpolicies",
            json!({"matchConstraints": rules("pods"), "reinvocationPolicy": "Never", "mutations": [change_namespace]}),
        ),
        ("mutatingadmissionpolicybindings", json!({"policyName": "bad"})),
    ] {
        let created = cluster
            .call("POST", &format!("{ADMISSION_API}/{plural}"), json!({"metadata": {"name": "bad"}, "spec": spec}))
            .await;
        assert_eq!(created.code, 201, "{}", created.body);
    }
    for (uri, object, expected) in
        [(CONFIG_MAPS, config_map("a", "1"), "cost limit"), (PODS, pod("p"), "metadata.namespace")]
    {
        let denied = cluster.call("POST", uri, object).await;
        let message = denied.body["message"].as_str().unwrap();
        assert!(
            message.contains("AdmissionPolicy 'bad' with binding 'bad'") && message.contains(expected),
            "{message}"
        );
    }
    assert_eq!(
        cluster
            .call("POST", SERVICES, json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}}))
            .await
            .code,
        201
    );
}

#[tokio::test]
async fn mutating_policy_changes_objects() {
    let cluster = Cluster::start().await;
    let rules =
        json!([{"operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]}]);
    let scale = "Object{spec: Object.spec{replicas: variables.more, template: Object.spec.template{spec: \
                 Object.spec.template.spec{containers: object.spec.template.spec.containers.map(c, \
                 Object.spec.template.spec.containers{name: c.name, imagePullPolicy: 'Never'})}}}}";
    let annotate =
        "[JSONPatch{op: 'add', path: '/metadata/annotations', value: {'replicas': string(object.spec.replicas)}}]";
    let policy = json!({"metadata": {"name": "more"}, "spec": {
        "matchConstraints": {"resourceRules": rules}, "reinvocationPolicy": "Never",
        "matchConditions": [{"name": "some", "expression": "object.metadata.name != 'exempt'"}],
        "variables": [{"name": "more", "expression": "object.spec.replicas + 2"}],
        "mutations": [
            {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": scale}},
            {"patchType": "JSONPatch", "jsonPatch": {"expression": annotate}}]}});
    let binding = json!({"metadata": {"name": "here"}, "spec": {"policyName": "more"}});
    for (plural, object) in [("mutatingadmissionpolicies", policy), ("mutatingadmissionpolicybindings", binding)] {
        let created = cluster.call("POST", &format!("{ADMISSION_API}/{plural}"), object).await;
        assert_eq!(created.code, 201, "{}", created.body);
    }
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    for (name, replicas, annotations, pull) in
        [("changed", 3, json!({"replicas": "3"}), "Never"), ("exempt", 1, Value::Null, "Always")]
    {
        let pod = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": pod});
        let created = cluster.call("POST", deployments, json!({"metadata": {"name": name}, "spec": spec})).await;
        assert_eq!((created.code, &created.body["spec"]["replicas"]), (201, &json!(replicas)), "{}", created.body);
        assert_eq!(created.body["metadata"]["annotations"], annotations);
        assert_eq!(created.body["spec"]["template"]["spec"]["containers"][0]["imagePullPolicy"], pull);
    }
}
