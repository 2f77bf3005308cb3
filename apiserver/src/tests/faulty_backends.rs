//! Slow, unreachable and misbehaving webhooks and extension servers. Affected requests get an error that names the
//! backend and the cause; others are unaffected.

use std::{fs, future::pending, path::Path};

use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::stream;

use super::{
    conversion::{CRDS, definition, places},
    external_auth::{get_with_token, kubeconfig},
    webhooks::{respond, serve},
    *,
};
use crate::request;

const ADMISSION_API: &str = "/apis/admissionregistration.k8s.io/v1";
const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const UNTRUSTED: &str = "tls: failed to verify certificate: x509: certificate signed by unknown authority";

fn review(response: Value) -> Response<Body> {
    let review = json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response});
    Response::new(Body::from(review.to_string()))
}

/// Misbehaves in the way that the path selects.
async fn misbehave(parts: http::request::Parts, incoming_review: Value) -> Response<Body> {
    let uid = &incoming_review["request"]["uid"];
    let patched = |operation: Value| {
        let patch = BASE64_STANDARD.encode(json!([operation]).to_string());
        review(json!({"uid": uid, "allowed": true, "patchType": "JSONPatch", "patch": patch}))
    };
    match parts.uri.path() {
        "/slow" => pending().await,
        "/garbage" => Response::new(Body::from("<html>")),
        "/broken" => Response::builder().status(500).body(Body::from("out of order")).unwrap(),
        "/redirect" => Response::builder().status(302).header("location", "/fine").body(Body::empty()).unwrap(),
        "/endless" => {
            let chunk = Ok::<_, Infallible>(Bytes::from(vec![b' '; 1 << 20]));
            Response::new(Body::from_stream(stream::repeat_with(move || chunk.clone())))
        }
        "/absent" => review(Value::Null),
        "/wrong-uid" => review(json!({"uid": "x", "allowed": true})),
        "/kind" => patched(json!({"op": "replace", "path": "/kind", "value": "Secret"})),
        "/namespace" => patched(json!({"op": "replace", "path": "/metadata/namespace", "value": "kube-system"})),
        "/name" => patched(json!({"op": "replace", "path": "/metadata/name", "value": "other"})),
        "/type" => patched(json!({"op": "add", "path": "/data", "value": 5})),
        "/list" => patched(json!({"op": "replace", "path": "", "value": []})),
        "/bad-path" => patched(json!({"op": "remove", "path": "/nothing"})),
        _ => review(json!({"uid": uid, "allowed": true})),
    }
}

/// Returns the same client config with `path` in place of the test server's default, `/review`.
fn with_path(client_config: &Value, path: &str) -> Value {
    let mut client_config = client_config.clone();
    client_config["url"] = client_config["url"].as_str().unwrap().replace("/review", path).into();
    client_config
}

/// Starts a server, and returns its client config with the CA bundle of `client_config`, which does not trust it.
async fn untrusted_server(tasks: &mut JoinSet<()>, client_config: &Value) -> Value {
    let (mut untrusted, _) = respond(tasks, misbehave).await;
    untrusted["caBundle"] = client_config["caBundle"].clone();
    untrusted
}

impl Cluster {
    /// Replaces the test webhook with one for ConfigMaps.
    async fn install_webhook(&self, phase: &str, client_config: &Value, policy: &str) {
        for old in ["mutating", "validating"] {
            self.call("DELETE", &format!("{ADMISSION_API}/{old}webhookconfigurations/bad"), json!({})).await;
        }
        let rules =
            json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}]);
        let hook = json!({"name": "bad.example.org", "clientConfig": client_config, "rules": rules, "sideEffects": "None",
            "admissionReviewVersions": ["v1"], "timeoutSeconds": 1, "failurePolicy": policy});
        let configuration = json!({"metadata": {"name": "bad"}, "webhooks": [hook]});
        let created = self.call("POST", &format!("{ADMISSION_API}/{phase}webhookconfigurations"), configuration).await;
        assert_eq!(created.code, 201, "{}", created.body);
    }
}

#[tokio::test]
async fn admission_errors_name_webhook_and_cause() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("there", "1")).await.code, 201);
    let (client_config, _) = respond(&mut tasks, misbehave).await;
    let failed = "Internal error occurred: failed calling webhook \"bad.example.org\": ";
    let (call_failed, invalid_response) =
        (format!("{failed}failed to call webhook: "), format!("{failed}received invalid webhook response: "));
    let invalid_mutation =
        "Internal error occurred: admission webhook \"bad.example.org\" made an invalid mutation: ".to_owned();
    let missing_service =
        json!({"service": {"name": "gone", "namespace": "default"}, "caBundle": client_config["caBundle"]});
    let dead = json!({"url": "https://127.0.0.1:1/", "caBundle": client_config["caBundle"]});
    let untrusted = untrusted_server(&mut tasks, &client_config).await;
    let both_phases = ["mutating", "validating"];
    let (both_phases, mutating, validating) = (&both_phases[..], &both_phases[..1], &both_phases[1..]);
    let existing_uri = format!("{CONFIG_MAPS}/there");
    let service = json!({"metadata": {"generateName": "s"}, "spec": {"ports": [{"port": 80}]}});
    for (phases, client_config, prefix, expected) in [
        (mutating, with_path(&client_config, "/slow"), &call_failed, "context deadline exceeded"),
        (both_phases, dead, &call_failed, "dial tcp 127.0.0.1:1: connect: connection refused"),
        (
            both_phases,
            missing_service,
            &call_failed,
            "Post \"https://gone.default.svc:443/?timeout=1s\": service \"gone\" not found",
        ),
        (both_phases, untrusted, &call_failed, UNTRUSTED),
        (both_phases, with_path(&client_config, "/garbage"), &call_failed, "the webhook's response is not valid JSON"),
        (both_phases, with_path(&client_config, "/broken"), &call_failed, "out of order"),
        (both_phases, with_path(&client_config, "/redirect"), &call_failed, "302 Found"),
        (mutating, with_path(&client_config, "/endless"), &call_failed, "bytes"),
        (both_phases, with_path(&client_config, "/absent"), &invalid_response, "webhook response was absent"),
        (both_phases, with_path(&client_config, "/wrong-uid"), &invalid_response, "expected response.uid="),
        (
            validating,
            with_path(&client_config, "/type"),
            &invalid_response,
            "a validating webhook must not return a patch",
        ),
        (
            mutating,
            with_path(&client_config, "/kind"),
            &invalid_mutation,
            "kind cannot change from \"ConfigMap\" to \"Secret\"",
        ),
        (
            mutating,
            with_path(&client_config, "/namespace"),
            &invalid_mutation,
            "metadata.namespace cannot change from \"default\" to \"kube-system\"",
        ),
        (
            mutating,
            with_path(&client_config, "/name"),
            &invalid_mutation,
            "metadata.name cannot change from \"there\" to \"other\"",
        ),
        (mutating, with_path(&client_config, "/type"), &invalid_mutation, "data: expected map, got number 5"),
        (mutating, with_path(&client_config, "/list"), &invalid_mutation, "the result is not an object"),
    ] {
        for phase in phases {
            cluster.install_webhook(phase, &client_config, "Fail").await;
            let label = json!({"metadata": {"labels": {"new": "1"}}});
            let changed = cluster.patch(&existing_uri, "merge-patch", label);
            let (rejected, other) = tokio::join!(changed, cluster.call("POST", SERVICES, service.clone()));
            let message = rejected.body["message"].as_str().unwrap();
            assert!(rejected.code == 500 && message.starts_with(prefix.as_str()), "{phase}: {message}");
            assert!(message.contains(expected), "{phase}: {message}");
            assert_eq!(other.code, 201, "unmatched writes succeed");
        }
    }
    // `Ignore` covers a failed call, but not an invalid patch.
    for (path, code) in [("/garbage", 200), ("/wrong-uid", 200), ("/kind", 500), ("/bad-path", 500)] {
        cluster.install_webhook("mutating", &with_path(&client_config, path), "Ignore").await;
        let changed = cluster.patch(&existing_uri, "merge-patch", json!({"data": {"x": path}})).await;
        assert_eq!((changed.code, changed.body["kind"] == "ConfigMap"), (code, code == 200), "{}", changed.body);
    }
}

/// The webhook itself writes an object that it intercepts, and waits for that.
#[tokio::test]
async fn recursive_webhook_times_out() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    let service = cluster.server.service(Identity::master("webhook"));
    let (client_config, connections) = respond(&mut tasks, move |_, incoming: Value| {
        let map = json!({"metadata": {"generateName": "again-"}}).to_string();
        let request =
            Request::post(CONFIG_MAPS).header("content-type", "application/json").body(Body::from(map)).unwrap();
        let nested_write = service.clone().oneshot(request);
        async move {
            let _ = nested_write.await;
            review(json!({"uid": incoming["request"]["uid"], "allowed": true}))
        }
    })
    .await;
    cluster.install_webhook("validating", &client_config, "Fail").await;
    let rejected = cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    assert_eq!(rejected.code, 500);
    assert!(rejected.body["message"].as_str().unwrap().ends_with("context deadline exceeded"), "{}", rejected.body);
    assert!(connections.load(std::sync::atomic::Ordering::Relaxed) > 1);
    assert_eq!(cluster.get(CONFIG_MAPS, "").await.code, 200, "reads are unaffected");
    let webhook_uri = format!("{ADMISSION_API}/validatingwebhookconfigurations/bad");
    assert_eq!(cluster.call("DELETE", &webhook_uri, json!({})).await.code, 200, "the webhook can still be deleted");
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await.code, 201);
}

#[tokio::test]
async fn conversion_errors_name_webhook_and_cause() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    let behavior = Arc::new(parking_lot::Mutex::new(""));
    let current_behavior = behavior.clone();
    let (client_config, _) = respond(&mut tasks, move |_, incoming_review: Value| {
        let (behavior, uid) = (*current_behavior.lock(), &incoming_review["request"]["uid"]);
        let success = |objects: Value| json!({"response": {"uid": uid, "result": {"status": "Success"}, "convertedObjects": objects}});
        let body = match behavior {
            "garbage" => "<html>".to_owned(),
            "nothing" => success(json!([])).to_string(),
            "unconverted" => success(incoming_review["request"]["objects"].clone()).to_string(),
            _ => json!({"response": {"uid": uid, "result": {"status": "Failure", "message": "unsupported version"}}}).to_string(),
        };
        async { Response::new(Body::from(body)) }
    })
    .await;
    assert_eq!(cluster.call("POST", CRDS, definition(&client_config)).await.code, 201);
    let status = json!({"status": {"acceptedNames": {"plural": "places", "kind": "Place"},
        "conditions": [{"type": "Established", "status": "True"}]}});
    let status_uri = format!("{CRDS}/places.example.org/status");
    assert_eq!(cluster.patch(&status_uri, "merge-patch", status).await.code, 200);
    let object = json!({"metadata": {"name": "a"}, "spec": {"host": "h", "port": "1"}});
    assert_eq!(cluster.call("POST", &places("v1"), object).await.code, 201);
    for (mode, expected) in [
        ("garbage", "the webhook's response is not valid JSON"),
        ("nothing", "expected 1 converted objects, got 0"),
        ("unconverted", "invalid apiVersion at index 0: expected \"example.org/v2\""),
        ("refuse", "unsupported version"),
    ] {
        *behavior.lock() = mode;
        let rejected = cluster.get(&format!("{}/a", places("v2")), "").await;
        let message = rejected.body["message"].as_str().unwrap();
        assert!(message.starts_with("conversion webhook for example.org/v2, Kind=Place failed: "), "{message}");
        assert!(rejected.code == 500 && message.contains(expected), "{message}");
        assert_eq!(
            cluster.get(&format!("{}/a", places("v1")), "").await.code,
            200,
            "the storage version is still served"
        );
    }
    let dead = json!({"url": "https://127.0.0.1:1/", "caBundle": client_config["caBundle"]});
    let slow = with_path(&respond(&mut tasks, misbehave).await.0, "/slow");
    for (client_config, expected) in [
        (untrusted_server(&mut tasks, &client_config).await, UNTRUSTED),
        (dead, "connection refused"),
        (slow, "context deadline exceeded"),
    ] {
        let conversion = json!({"spec": {"conversion": {"webhook": {"clientConfig": client_config}}}});
        let changed = cluster.patch(&format!("{CRDS}/places.example.org"), "merge-patch", conversion).await;
        assert_eq!(changed.code, 200, "{}", changed.body);
        crate::crd_watch::catch_up(&cluster.server.app.storage.store, &cluster.server.app.kinds).await;
        let (v2_uri, stored) = (format!("{}/a", places("v2")), format!("{}/a", places("v1")));
        let (rejected, stored) = tokio::join!(cluster.get(&v2_uri, ""), cluster.get(&stored, ""));
        let message = rejected.body["message"].as_str().unwrap();
        assert!(
            message.starts_with("conversion webhook for example.org/v2") && message.contains(expected),
            "{message}"
        );
        assert_eq!((rejected.code, stored.code), (500, 200));
    }
}

#[tokio::test]
async fn unavailable_api_service_reports_cause() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    let list = json!({"kind": "APIResourceList", "resources": [{"name": "things", "kind": "Thing", "verbs": ["get"]}]});
    let (client_config, _) = serve(&mut tasks, move |_, _| list.clone()).await;
    let (malformed, _) = serve(&mut tasks, |_, _| json!([])).await;
    let (silent, _) = respond(&mut tasks, |_, _| pending()).await;
    let port = |client_config: &Value| -> u16 {
        client_config["url"].as_str().unwrap().split([':', '/']).nth(4).unwrap().parse().unwrap()
    };
    let service = json!({"metadata": {"name": "s"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});
    assert_eq!(cluster.call("POST", SERVICES, service).await.code, 201);
    let spec = |port: u16, overrides: Value| {
        let mut spec = json!({"group": "things.example.org", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 100,
            "insecureSkipTLSVerify": true, "service": {"name": "s", "namespace": "default", "port": port}});
        spec.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
        spec
    };
    let verify_tls = json!({"insecureSkipTLSVerify": false, "caBundle": malformed["caBundle"]});
    let things = "/apis/things.example.org/v1/namespaces/default/things";
    let api_service = "v1.things.example.org";
    let created = json!({"metadata": {"name": api_service}, "spec": spec(port(&client_config), json!({}))});
    assert_eq!(cluster.call("POST", API_SERVICES, created).await.code, 201);
    cluster.wait_for_field(API_SERVICES, api_service, "/status/conditions/0/status", json!("True")).await;
    let mut catalog = cluster.server.app.kinds.catalog.subscribe();
    for (port, overrides, expected) in [
        (1, json!({}), "dial tcp localhost:1: connect: connection refused".to_owned()),
        (port(&client_config), verify_tls, format!("s.default.svc:{}: {UNTRUSTED}", port(&client_config))),
        (port(&malformed), json!({}), "discovery document has no resources".to_owned()),
        (port(&silent), json!({}), "request timed out".to_owned()),
    ] {
        let mut object = cluster.get(&format!("{API_SERVICES}/{api_service}"), "").await.body;
        object["spec"] = spec(port, overrides);
        assert_eq!(cluster.call("PUT", &format!("{API_SERVICES}/{api_service}"), object).await.code, 200);
        let expected =
            format!("failing or missing response from s.default.svc:{port}/apis/things.example.org/v1: {expected}");
        cluster.wait_for_field(API_SERVICES, api_service, "/status/conditions/0/message", json!(expected)).await;
        let is_unavailable = |catalog: &Arc<Catalog>| {
            catalog.aggregated_api("things.example.org", "v1").is_some_and(|entry| !entry.available)
        };
        tokio::time::timeout(TIMEOUT, catalog.wait_for(is_unavailable)).await.unwrap().unwrap();
        // A 404 would make clients think that their objects were deleted.
        let rejected = cluster.get(things, "").await;
        let message = format!("the APIService \"{api_service}\" is not available: {expected}");
        assert_eq!((rejected.code, &rejected.body["message"]), (503, &json!(message)));
        assert_eq!(cluster.get(CONFIG_MAPS, "").await.code, 200);
    }
    let groups =
        cluster.get("/apis", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList").await.body;
    let group =
        groups["items"].as_array().unwrap().iter().find(|entry| entry["metadata"]["name"] == "things.example.org");
    let version = &group.expect("the group is in discovery")["versions"][0];
    assert_eq!((&version["freshness"], &version["resources"][0]["resource"]), (&json!("Stale"), &json!("things")));
}

#[tokio::test]
async fn pending_api_service_returns_503() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    let (silent, _) = respond(&mut tasks, |_, _| pending()).await;
    let port: u16 = silent["url"].as_str().unwrap().split([':', '/']).nth(4).unwrap().parse().unwrap();
    let service = json!({"metadata": {"name": "s"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});
    assert_eq!(cluster.call("POST", SERVICES, service).await.code, 201);
    let api_service = json!({"metadata": {"name": "v1.things.example.org"}, "spec": {"group": "things.example.org", "version": "v1",
        "groupPriorityMinimum": 100, "versionPriority": 100, "insecureSkipTLSVerify": true,
        "service": {"name": "s", "namespace": "default", "port": port}}});
    assert_eq!(cluster.call("POST", API_SERVICES, api_service).await.code, 201);
    let mut catalog = cluster.server.app.kinds.catalog.subscribe();
    let is_known = |catalog: &Arc<Catalog>| catalog.aggregated_api("things.example.org", "v1").is_some();
    tokio::time::timeout(TIMEOUT, catalog.wait_for(is_known)).await.unwrap().unwrap();
    let rejected = cluster.get("/apis/things.example.org/v1/things", "").await;
    let message = "the APIService \"v1.things.example.org\" is not available: its server has not responded yet";
    assert_eq!((rejected.code, &rejected.body["message"]), (503, &json!(message)));
}

/// Failing authorization and audit webhooks.
#[tokio::test]
async fn failing_webhooks_do_not_lock_out_administrators() {
    let mut tasks = JoinSet::new();
    let (client_config, _) = respond(&mut tasks, misbehave).await;
    let untrusted = untrusted_server(&mut tasks, &client_config).await;
    let dead = json!({"url": "https://127.0.0.1:1/", "caBundle": client_config["caBundle"]});
    let slow = with_path(&client_config, "/slow");
    for (client_config, policy) in [
        (with_path(&client_config, "/garbage"), "Deny"),
        (with_path(&client_config, "/broken"), "NoOpinion"),
        (untrusted, "Deny"),
        (dead, "NoOpinion"),
        (slow, "Deny"),
    ] {
        let files = tempfile::tempdir().unwrap();
        let file = |name: &str| files.path().join(name);
        kubeconfig(&file("webhook"), &client_config);
        write(
            &file("policy"),
            &json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]}),
        );
        let webhook = json!({"timeout": "1s", "subjectAccessReviewVersion": "v1", "failurePolicy": policy,
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": file("webhook")}});
        let authorizers = json!([{"type": "Webhook", "name": "outside", "webhook": webhook}, {"type": "Node", "name": "node"}, {"type": "RBAC", "name": "rbac"}]);
        write(
            &file("authorization"),
            &json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration", "authorizers": authorizers}),
        );
        let audit_options = audit::AuditOptions {
            policy: file("policy"),
            log: file("log"),
            max_bytes: 1 << 20,
            max_backups: 1,
            webhook: Some(file("webhook")),
        };
        let cluster = Cluster::start_with(|config| {
            config.access.authorization = Some(file("authorization"));
            config.access.audit = Some(audit_options);
        })
        .await;
        assert_eq!(
            cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await.code,
            201,
            "administrators are unaffected"
        );
        let eve =
            Identity { user: "eve".into(), groups: vec![request::user::AUTHENTICATED.into()], ..Identity::default() };
        let rejected = cluster.call_as(eve, "GET", CONFIG_MAPS, "", "").await;
        let names_authorizer = rejected.body["message"].as_str().unwrap().contains("the authorizer \"outside\" failed");
        assert_eq!((rejected.code, names_authorizer), (403, true), "{}", rejected.body);
        assert_eq!(get_with_token(&cluster, "", "/livez").await.code, 200);
    }
}

fn write(path: &Path, object: &Value) {
    fs::write(path, object.to_string()).unwrap();
}

#[tokio::test]
async fn timeout_parameter_limits_a_request() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    for (timeout, code) in [("invalid", 400), ("5", 400), ("0s", 200), ("-1s", 200), ("2562047h", 200)] {
        assert_eq!(cluster.get(&format!("/version?timeout={timeout}"), "").await.code, code, "{timeout}");
    }
    let mut watch = cluster.watch("/api/v1/namespaces?watch=1&timeout=invalid").await;
    assert_eq!(watch.event().await.0, "ADDED");
    let (client_config, _) = respond(&mut tasks, misbehave).await;
    cluster.install_webhook("validating", &with_path(&client_config, "/slow"), "Fail").await;
    let response = cluster.call("POST", &format!("{CONFIG_MAPS}?timeout=1ms"), config_map("a", "b")).await;
    assert_eq!((response.code, &response.body["reason"]), (504, &json!("Timeout")));
}
