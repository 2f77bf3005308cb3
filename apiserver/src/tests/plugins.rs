//! The AdmissionConfiguration file, and the plugins that minik8s adds or leaves off.

use std::fs;

use super::*;

mod backup_hooks;
mod helm;
mod optional;

const EVENTS: &str = "/api/v1/namespaces/default/events";

fn event(name: &str) -> Value {
    json!({"metadata": {"name": name}, "involvedObject": {"kind": "Pod", "name": "p", "namespace": "default"}})
}

fn user(name: &str) -> Identity {
    Identity { user: name.to_owned(), groups: vec!["system:authenticated".to_owned()], ..Identity::default() }
}

impl Cluster {
    async fn must_create(&self, uri: &str, object: Value) -> Value {
        let response = self.call("POST", uri, object).await;
        assert_eq!(response.code, 201, "{uri}: {}", response.body);
        response.body
    }

    /// Lets a user do `verbs` to `resources` of any API group, in a namespace.
    async fn grant_in(&self, namespace: &str, user: &str, verbs: &[&str], resources: &[&str]) {
        let rbac = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}");
        let metadata = json!({"generateName": "grant-"});
        let rules = json!([{"verbs": verbs, "apiGroups": ["*"], "resources": resources}]);
        let role = self.must_create(&format!("{rbac}/roles"), json!({"metadata": metadata, "rules": rules})).await;
        let binding = json!({"metadata": metadata, "subjects": [{"kind": "User", "name": user}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": role["metadata"]["name"]}});
        self.must_create(&format!("{rbac}/rolebindings"), binding).await;
    }

    /// Sends a request as the user `name`. A PATCH is a merge patch.
    async fn as_user(&self, name: &str, method: &str, uri: &str, body: Value) -> TestResponse {
        let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        self.call_as(user(name), method, uri, content_type, body.to_string()).await
    }
}

#[track_caller]
fn assert_allowed(response: TestResponse) -> Value {
    assert!(response.code < 300, "{}", response.body);
    response.body
}

#[track_caller]
fn assert_forbidden(response: TestResponse, reason: &str) {
    let message = response.body["message"].as_str().unwrap_or_default();
    assert!(response.code == 403 && message.contains(reason), "{}", response.body);
}

/// Starts a cluster with this plugin configuration. Also returns the file's directory.
async fn start_with_plugin(plugin: Value) -> (Cluster, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("admission.yaml");
    write(&dir, plugin);
    (Cluster::start_with(|config| config.access.admission = Some(file)).await, dir)
}

fn write(dir: &TempDir, plugin: Value) {
    let configuration =
        json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": [plugin]});
    fs::write(dir.path().join("admission.yaml"), configuration.to_string()).unwrap();
}

fn limit(limit_type: &str, burst: u32) -> Value {
    json!({"name": "EventRateLimit", "configuration": {"apiVersion": "eventratelimit.admission.k8s.io/v1alpha1",
        "kind": "Configuration", "limits": [{"type": limit_type, "qps": 1, "burst": burst}]}})
}

#[tokio::test]
async fn events_are_limited() {
    let (cluster, dir) = start_with_plugin(limit("User", 2)).await;
    // Dry runs and other kinds are not counted.
    for _ in 0..3 {
        assert_eq!(cluster.call("POST", &format!("{EVENTS}?dryRun=All"), event("a")).await.code, 201);
        assert_eq!(cluster.call("POST", CONFIG_MAPS, json!({"metadata": {"generateName": "m"}})).await.code, 201);
    }
    let first_rejection = async {
        loop {
            let response = cluster.call(
                "POST",
                EVENTS,
                json!({"metadata": {"generateName": "e"},
                "involvedObject": {"kind": "Pod", "name": "p", "namespace": "default"}}),
            );
            let response = response.await;
            if response.code != 201 {
                return response;
            }
        }
    };
    let rejected = tokio::time::timeout(TIMEOUT, first_rejection).await.expect("the rate limit is reached");
    let message = "Too many requests: limit reached on type User for key tester";
    assert_eq!((rejected.code, rejected.body["message"].as_str()), (429, Some(message)));
    let other = cluster.call_as(Identity::master("other"), "POST", EVENTS, "application/json", event("o").to_string());
    assert_eq!(other.await.code, 201, "the limit is per user");

    write(&dir, limit("User", 1000));
    assert_eq!(cluster.server.app.admission.plugin_config.reload(), Ok(true));
    assert_eq!(cluster.call("POST", EVENTS, event("later")).await.code, 201);
}

#[tokio::test]
async fn pod_security_defaults_and_exemptions_apply() {
    let (cluster, _dir) = start_with_plugin(json!({"name": "PodSecurity", "configuration": {
        "apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration",
        "defaults": {"enforce": "restricted", "enforce-version": "latest", "warn": "restricted"},
        "exemptions": {"usernames": ["root"], "namespaces": ["kube-system"]}}}))
    .await;
    for (name, level) in [("open", "privileged"), ("plain", "")] {
        let labels = if level.is_empty() { json!({}) } else { json!({"pod-security.kubernetes.io/enforce": level}) };
        let namespace = json!({"metadata": {"name": name, "labels": labels}});
        assert_eq!(cluster.call("POST", "/api/v1/namespaces", namespace).await.code, 201);
        let accounts = format!("/api/v1/namespaces/{name}/serviceaccounts");
        assert_eq!(cluster.call("POST", &accounts, json!({"metadata": {"name": "default"}})).await.code, 201);
    }
    for (user, namespace, code) in
        [("ada", "plain", 403), ("ada", "open", 201), ("ada", "kube-system", 201), ("root", "plain", 201)]
    {
        let uri = format!("/api/v1/namespaces/{namespace}/pods");
        let response =
            cluster.call_as(Identity::master(user), "POST", &uri, "application/json", pod("p").to_string()).await;
        assert_eq!(response.code, code, "{user} in {namespace}: {}", response.body);
        if code == 403 {
            let message = response.body["message"].as_str().unwrap();
            assert!(message.contains("violates PodSecurity \"restricted:latest\""), "{message}");
        }
    }
}
