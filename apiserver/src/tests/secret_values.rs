//! No error, warning or audit event contains a value of a Secret.

use std::fs;

use base64::{Engine, prelude::BASE64_STANDARD};

use super::{access::bind_policy, *};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const SECRET: &str = "/api/v1/namespaces/default/secrets/s";
const PASSWORD: &str = "hunter2!";
const PIN: i64 = 471_147_114_711;

fn secret(fields: &Value) -> Value {
    let mut secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}});
    json_patch::merge(&mut secret, fields);
    secret
}

fn leaks(text: &str) -> bool {
    [PASSWORD.to_owned(), BASE64_STANDARD.encode(PASSWORD), PIN.to_string()].iter().any(|value| text.contains(value))
}

/// Starts a cluster that logs every request for Secrets, and to minik8s' own API, at `level`.
async fn audited(files: &TempDir, level: &str) -> Cluster {
    let (policy, log) = (files.path().join("policy.yaml"), files.path().join("audit.log"));
    let rules = json!([
        {"level": level, "resources": [{"resources": ["secrets"]}]},
        {"level": level, "nonResourceURLs": ["/minik8s/*"]},
    ]);
    fs::write(&policy, json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": rules}).to_string()).unwrap();
    let options = audit::AuditOptions { policy, log, max_bytes: 1 << 20, max_backups: 1, webhook: None };
    Cluster::start_with(|config| config.access.audit = Some(options)).await
}

async fn audit_log(cluster: &Cluster, files: &TempDir) -> String {
    cluster.server.app.audit.close().await;
    fs::read_to_string(files.path().join("audit.log")).unwrap()
}

#[tokio::test]
async fn audit_log_has_no_body_of_the_cluster_api() {
    let files = tempfile::tempdir().unwrap();
    let cluster = audited(&files, "RequestResponse").await;
    let request = json!({"ttlSeconds": 3600, "note": PASSWORD});
    let created = cluster.call("POST", api::cluster_api::paths::TOKENS, request).await;
    let token = created.body["token"].as_str().expect("a token");
    let log = audit_log(&cluster, &files).await;
    assert!(log.contains(api::cluster_api::paths::TOKENS), "{log}");
    assert!(!log.contains(token) && !leaks(&log), "{log}");
}

#[tokio::test]
async fn rejected_writes_do_not_echo_values() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.call("POST", SECRETS, secret(&json!({}))).await.code, 201);
    let apply = format!("{SECRET}?fieldManager=test&force=true");
    let mut requests = Vec::new();
    for fields in [
        json!({"data": {"password": PASSWORD}}),
        json!({"data": {"pin": PIN}}),
        json!({"data": PASSWORD}),
        json!({"stringData": {"pin": PIN}}),
        json!({"stringData": PASSWORD}),
        json!({"stringData": {"bad key": PASSWORD}}),
        json!({"type": "kubernetes.io/dockerconfigjson", "stringData": {".dockerconfigjson": PASSWORD}}),
        json!({"type": "kubernetes.io/tls", "stringData": {"tls.key": PASSWORD}}),
        json!({"type": "kubernetes.io/tls", "data": {"tls.crt": "", "tls.key": PASSWORD}}),
    ] {
        for (method, uri, media_type) in [
            ("POST", SECRETS, "json"),
            ("POST", SECRETS, "yaml"),
            ("PUT", SECRET, "json"),
            ("PATCH", SECRET, "merge-patch+json"),
            ("PATCH", SECRET, "strategic-merge-patch+json"),
            ("PATCH", apply.as_str(), "apply-patch+yaml"),
        ] {
            requests.push((method, uri, media_type, secret(&fields)));
        }
    }
    for operation in [
        json!(PASSWORD),
        json!({"op": PASSWORD, "path": "/data"}),
        json!({"op": "add", "path": PIN}),
        json!(["add", "/data", PIN]),
        json!({"op": "add", "path": "/data", "value": {"password": PASSWORD}}),
        json!({"op": "test", "path": "/type", "value": PASSWORD}),
    ] {
        requests.push(("PATCH", SECRET, "json-patch+json", json!([operation])));
    }
    let mut leaked = Vec::new();
    for (method, uri, media_type, body) in requests {
        let content_type = format!("application/{media_type}");
        let response = cluster.call_as(Identity::master("tester"), method, uri, &content_type, body.to_string()).await;
        assert!([400, 422].contains(&response.code), "{method} {media_type} {body}: {}", response.body);
        if leaks(&format!("{} {:?}", response.body, response.headers)) {
            leaked.push(format!("{media_type}: {}", response.body["message"]));
        }
    }
    assert!(leaked.is_empty(), "{leaked:#?}");
    let rejected = cluster.call("POST", SECRETS, secret(&json!({"data": {"password": PASSWORD}}))).await.body;
    let message = rejected["message"].as_str().unwrap();
    assert!(message.ends_with("data.password: expected base64 string, got string"), "{message}");
}

#[tokio::test]
async fn protobuf_errors_do_not_echo_values() {
    let cluster = Cluster::start().await;
    // Encodes a length-delimited protobuf field (wire type 2).
    let field = |number: u8, bytes: &[u8]| [&[(number << 3) | 2, u8::try_from(bytes.len()).unwrap()], bytes].concat();
    let type_meta = field(1, &[field(1, b"v1"), field(2, b"Secret")].concat());
    let entry = [field(1, b"bad key"), field(2, PASSWORD.as_bytes())].concat();
    // An invalid key, a value in place of a map entry, and a truncated entry.
    for data in [&entry[..], PASSWORD.as_bytes(), &entry[..entry.len() - 1]] {
        let body = [api::protobuf::MAGIC, &type_meta[..], &field(2, &field(2, data))[..]].concat();
        let content_type = "application/vnd.kubernetes.protobuf";
        let response = cluster.call_as(Identity::master("tester"), "POST", SECRETS, content_type, body).await;
        assert!([400, 422].contains(&response.code), "{}", response.body);
        assert!(!leaks(&String::from_utf8_lossy(&response.bytes)), "{}", response.body);
    }
}

#[tokio::test]
async fn policy_evaluation_errors_do_not_echo_values() {
    let files = tempfile::tempdir().unwrap();
    let cluster = audited(&files, "Metadata").await;
    bind_policy(&cluster, "secrets", "int(object.data.password) > 0").await;
    let rejected = cluster.call("POST", SECRETS, secret(&json!({"stringData": {"password": PASSWORD}}))).await;
    let log = audit_log(&cluster, &files).await;
    assert!(rejected.code == 422 && log.contains("validation_failure"), "{log}");
    assert!(!leaks(&rejected.body.to_string()) && !leaks(&log), "{log}");
}

#[tokio::test]
async fn audit_events_keep_keys_and_redact_values() {
    let files = tempfile::tempdir().unwrap();
    let cluster = audited(&files, "RequestResponse").await;
    let applied = json!({"kubectl.kubernetes.io/last-applied-configuration": PASSWORD});
    let fields = json!({"metadata": {"annotations": applied}, "stringData": {"password": PASSWORD}, "typo": PIN});
    assert_eq!(cluster.call("POST", SECRETS, secret(&fields)).await.code, 201);
    let patch = json!([{"op": "add", "path": "/data/other", "value": BASE64_STANDARD.encode(PASSWORD)}]);
    assert_eq!(cluster.patch(SECRET, "json-patch", patch).await.code, 200);
    for accept in ["", "application/json;as=Table;v=v1;g=meta.k8s.io"] {
        assert_eq!(cluster.get(SECRETS, accept).await.code, 200);
    }
    assert!(leaks(&cluster.get(SECRET, "").await.body.to_string()), "the client still gets the value");
    let log = audit_log(&cluster, &files).await;
    assert!(!leaks(&log), "{log}");
    let events: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let created = &events.iter().find(|event| event["responseStatus"]["code"] == 201).unwrap()["responseObject"];
    assert_eq!((&created["metadata"]["name"], &created["data"]), (&json!("s"), &json!({"password": "[redacted]"})));
    assert!(log.contains("/data/other"), "{log}");
}
