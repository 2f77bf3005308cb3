//! Golden tests against Kubernetes. `testdata/` holds its responses to the same requests, without values that vary
//! (identity, allocated addresses and ports). `make update-kubernetes STEPS=golden` records them: it runs these tests
//! with `GOLDEN_FROM` set to the socket of a `kubectl proxy` to Kubernetes.

use std::{collections::BTreeSet, env, fs, path::PathBuf};

use api::{meta, well_known};
use hyper_util::rt::TokioIo;
use kinds::{catalog::built_in, kind::Kind};
use tokio::net::UnixStream;

use super::*;

/// The server under test.
enum Backend {
    Minik8s(Box<Cluster>),
    /// Kubernetes, behind this socket. Its responses become the golden data.
    Upstream(PathBuf),
}

impl Backend {
    async fn start() -> Self {
        match env::var_os("GOLDEN_FROM") {
            Some(socket) => Self::Upstream(socket.into()),
            None => {
                let cluster = Cluster::start().await;
                // Unset the default StorageClass, because the Kubernetes cluster that produced the golden data has
                // none.
                let patch =
                    json!({"metadata": {"annotations": {well_known::DEFAULT_STORAGE_CLASS_ANNOTATION: "false"}}});
                let class = "/apis/storage.k8s.io/v1/storageclasses/local";
                assert_eq!(cluster.patch(class, "merge-patch", patch).await.code, 200);
                Self::Minik8s(Box::new(cluster))
            }
        }
    }

    async fn send(&self, request: Request<Body>) -> TestResponse {
        let socket = match self {
            Self::Minik8s(cluster) => return read(cluster.send(Identity::master("tester"), request).await).await,
            Self::Upstream(socket) => UnixStream::connect(socket).await.unwrap(),
        };
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(socket)).await.unwrap();
        tokio::spawn(connection);
        read(sender.send_request(request).await.unwrap().map(Body::new)).await
    }

    async fn call(&self, method: &str, uri: &str, body: &Value) -> TestResponse {
        let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder().method(method).uri(uri).header("host", "localhost");
        self.send(request.header("content-type", content_type).body(body.to_string().into()).unwrap()).await
    }

    /// Creates an object as a dry run.
    async fn create(&self, input: &Value) -> TestResponse {
        let text = |key: &str| input[key].as_str().expect("a kind");
        let kind = built_in().by_kind(text("apiVersion"), text("kind")).expect("a kind that is served");
        self.call("POST", &format!("{}?dryRun=All", path(kind)), input).await
    }

    /// Updates the golden value when running against Kubernetes.
    fn update_golden(&self, golden: &mut Value, found: &Value) {
        if let Self::Upstream(_) = self {
            *golden = found.clone();
        }
    }
}

/// Returns a kind's collection path.
pub(super) fn path(kind: &Kind) -> String {
    let root = if kind.group.is_empty() { "/api" } else { "/apis" };
    let namespace = if kind.namespaced() { "/namespaces/default" } else { "" };
    format!("{root}/{}{namespace}/{}", kind.api_version(), kind.plural)
}

fn file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name)
}

pub(super) fn load(name: &str) -> Vec<Value> {
    serde_json::from_slice(&fs::read(file(name)).unwrap()).expect("test data is JSON")
}

/// One case per line, for readable diffs.
fn save(backend: &Backend, name: &str, cases: &[Value]) {
    if let Backend::Upstream(_) = backend {
        let lines: Vec<String> = cases.iter().map(Value::to_string).collect();
        fs::write(file(name), format!("[\n{}\n]\n", lines.join(",\n"))).unwrap();
    }
}

/// Removes server-generated values that the golden data omits.
fn strip(actual: &mut Value, input: &Value) {
    if input["kind"] == "Job" {
        // A Job's selector contains its UID, so replace the UID everywhere with a fixed value.
        *actual = actual.to_string().replace(meta::uid(actual), "u").parse().unwrap();
    }
    for key in ["uid", "creationTimestamp", "resourceVersion", "managedFields"] {
        meta::unset(actual, key);
    }
    if let Some(since) = actual.pointer_mut("/status/lastPhaseTransitionTime") {
        *since = "1970-01-01T00:00:00Z".into();
    }
    for condition in actual.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten() {
        condition["lastTransitionTime"] = "1970-01-01T00:00:00Z".into();
        // Messages differ between implementations.
        condition["message"].take();
    }
    let Some(spec) = actual.get_mut("spec").and_then(Value::as_object_mut) else { return };
    if input["kind"] == "Node" && input["spec"].get("taints").is_none() {
        // In minik8s a controller adds the not-ready taint.
        spec.remove("taints");
    }
    if input["kind"] == "CertificateSigningRequest" {
        spec.retain(|key, _| !["username", "uid", "groups", "extra"].contains(&key.as_str()));
    }
    if input["kind"] != "Service" {
        return;
    }
    for (key, input_key) in
        [("clusterIP", "clusterIP"), ("clusterIPs", "clusterIP"), ("healthCheckNodePort", "healthCheckNodePort")]
    {
        if input["spec"].get(input_key).is_none() {
            spec.remove(key);
        }
    }
    for (i, port) in spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten().enumerate() {
        if let Some(port) = port.as_object_mut().filter(|_| input["spec"]["ports"][i].get("nodePort").is_none()) {
            port.remove("nodePort");
        }
    }
}

/// Drops empty values that only one implementation serializes; clients cannot tell the difference.
fn prune(value: &mut Value) {
    if let Value::Array(items) = value {
        items.iter_mut().for_each(prune);
    }
    if let Value::Object(fields) = value {
        fields.values_mut().for_each(prune);
        let is_empty =
            |key: &str, value: &Value| ["endpoints", "ports", "currentMetrics"].contains(&key) && value == &json!([]);
        fields.retain(|key, value| !(value.is_null() || is_empty(key, value)));
    }
}

/// The paths at which two values differ, with both values.
fn differences(expected: &Value, actual: &Value) -> String {
    let (Value::Object(a), Value::Object(b)) = (expected, actual) else {
        if let (Value::Array(a), Value::Array(b)) = (expected, actual)
            && a.len() == b.len()
        {
            return a.iter().zip(b).filter(|(a, b)| a != b).map(|(a, b)| differences(a, b)).collect();
        }
        return format!("expected {expected}, got {actual}");
    };
    let keys: BTreeSet<&String> = a.keys().chain(b.keys()).collect();
    let differing_keys = keys.into_iter().filter(|key| a.get(*key) != b.get(*key));
    let null = Value::Null;
    differing_keys
        .map(|key| format!("{key}: [{}] ", differences(a.get(key).unwrap_or(&null), b.get(key).unwrap_or(&null))))
        .collect()
}

#[tokio::test]
async fn created_objects_match_kubernetes() {
    let (backend, mut cases, mut failures) = (Backend::start().await, load("created.json"), Vec::new());
    for case in &mut cases {
        let response = backend.create(&case["given"]).await;
        assert_eq!(response.code, 201, "{}: {}", case["given"], response.body);
        let mut actual = response.body;
        strip(&mut actual, &case["given"]);
        prune(&mut actual);
        backend.update_golden(&mut case["stored"], &actual);
        if actual != case["stored"] {
            failures.push(format!("{}\n  {}", case["given"], differences(&case["stored"], &actual)));
        }
    }
    save(&backend, "created.json", &cases);
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// A case's `ours` overrides the expected causes where minik8s is deliberately more precise.
#[tokio::test]
async fn validation_causes_match_kubernetes() {
    let (backend, mut cases, mut failures) = (Backend::start().await, load("refused.json"), Vec::new());
    for case in &mut cases {
        let response = backend.create(&case["given"]).await;
        let causes = response.body["details"]["causes"].as_array().into_iter().flatten();
        let mut found: Vec<Value> = causes.map(|cause| json!([cause["field"], cause["reason"]])).collect();
        found.sort_by_key(Value::to_string);
        let found = Value::from(found);
        backend.update_golden(&mut case["causes"], &found);
        let expected = case.get("ours").unwrap_or(&case["causes"]);
        if found != *expected {
            failures.push(format!("{} {}\n  expected {expected}\n  found    {found}", response.code, case["given"]));
        }
    }
    save(&backend, "refused.json", &cases);
    assert!(failures.is_empty() || matches!(backend, Backend::Upstream(_)), "{}", failures.join("\n"));
}

/// Each case is a create, or a create and merge patches. `expected` is Kubernetes' verdict on its last request.
#[tokio::test]
async fn verdicts_match_kubernetes() {
    let backend = Backend::start().await;
    let mut cases = load("verdicts.json");
    let mut failures = Vec::new();
    for case in &mut cases {
        let object = case.get("object").unwrap_or(&case["steps"][0]["create"]);
        let collection = path(validation::kind_of(object));
        let uri = format!("{collection}/{}", meta::name(object));
        let mut response = backend.call("POST", &collection, object).await;
        for step in case["steps"].as_array().into_iter().flatten().skip(1) {
            assert!(response.code < 300, "{}: {}", case["name"], response.body);
            let uri = step["subresource"].as_str().map_or(uri.clone(), |subresource| format!("{uri}/{subresource}"));
            response = backend.call("PATCH", &uri, &step["mergePatch"]).await;
        }
        let verdict = match response.code {
            200 | 201 => json!("accepted"),
            422 => json!("rejected"),
            code => panic!("{}: {code} {}", case["name"], response.body),
        };
        backend.update_golden(&mut case["expected"], &verdict);
        if case["expected"] != verdict {
            failures.push(format!("{}: {} {}", case["name"], response.code, response.body["message"]));
        }
        backend.call("DELETE", &uri, &json!({"gracePeriodSeconds": 0, "propagationPolicy": "Background"})).await;
    }
    save(&backend, "verdicts.json", &cases);
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn table_columns_match_kubernetes() {
    let (backend, mut found) = (Backend::start().await, Vec::new());
    for kind in built_in().iter().filter(|kind| kind.alias.is_none() && kind.verbs.contains(&"list")) {
        let request = Request::get(path(kind)).header("host", "localhost");
        let request = request.header("accept", "application/json;as=Table;v=v1;g=meta.k8s.io");
        let response = backend.send(request.body(Body::empty()).unwrap()).await;
        let columns = response.body["columnDefinitions"].as_array().into_iter().flatten();
        let columns: Vec<Value> = columns.map(|c| json!([c["name"], c["type"], c["format"], c["priority"]])).collect();
        found.push(json!({"kind": kind.kind, "columns": columns}));
    }
    save(&backend, "columns.json", &found);
    let golden = load("columns.json");
    for (found, golden) in found.iter().zip(&golden) {
        assert_eq!(found, golden);
    }
    assert_eq!(found.len(), golden.len(), "the kinds differ from columns.json");
}
