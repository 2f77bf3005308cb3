//! Slow, unreachable and misbehaving webhooks and extension servers. Affected requests get an error that names the
//! backend and the cause; others are unaffected.

use std::{fs, future::pending, path::Path};

use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::stream;

use super::{
    conversion::{DEFINITIONS, definition, places},
    external_auth::{get_with_token, kubeconfig},
    webhooks::{respond, serve},
    *,
};
use crate::request;

const HOOKS: &str = "/apis/admissionregistration.k8s.io/v1";
const SERVERS: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const UNTRUSTED: &str = "tls: failed to verify certificate: x509: certificate signed by unknown authority";

fn review(response: Value) -> Response<Body> {
    let review = json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response});
    Response::new(Body::from(review.to_string()))
}

/// Misbehaves in the way that the path selects.
async fn misbehave(parts: http::request::Parts, asked: Value) -> Response<Body> {
    let uid = &asked["request"]["uid"];
    let patched = |operation: Value| {
        let patch = BASE64_STANDARD.encode(json!([operation]).to_string());
        review(json!({"uid": uid, "allowed": true, "patchType": "JSONPatch", "patch": patch}))
    };
    match parts.uri.path() {
        "/slow" => pending().await,
        "/garbage" => Response::new(Body::from("<html>")),
        "/broken" => Response::builder().status(500).body(Body::from("out of order")).unwrap(),
        "/elsewhere" => Response::builder().status(302).header("location", "/fine").body(Body::empty()).unwrap(),
        "/endless" => {
            let piece = Ok::<_, Infallible>(Bytes::from(vec![b' '; 1 << 20]));
            Response::new(Body::from_stream(stream::repeat_with(move || piece.clone())))
        }
        "/silent" => review(Value::Null),
        "/another" => review(json!({"uid": "x", "allowed": true})),
        "/kind" => patched(json!({"op": "replace", "path": "/kind", "value": "Secret"})),
        "/namespace" => patched(json!({"op": "replace", "path": "/metadata/namespace", "value": "kube-system"})),
        "/name" => patched(json!({"op": "replace", "path": "/metadata/name", "value": "other"})),
        "/type" => patched(json!({"op": "add", "path": "/data", "value": 5})),
        "/list" => patched(json!({"op": "replace", "path": "", "value": []})),
        "/nowhere" => patched(json!({"op": "remove", "path": "/nothing"})),
        _ => review(json!({"uid": uid, "allowed": true})),
    }
}

/// Returns the same client config with another path.
fn at(client: &Value, path: &str) -> Value {
    let mut client = client.clone();
    client["url"] = client["url"].as_str().unwrap().replace("/review", path).into();
    client
}

/// Starts a server with an untrusted certificate.
async fn untrusted_server(running: &mut JoinSet<()>, client: &Value) -> Value {
    let (mut untrusted, _) = respond(running, misbehave).await;
    untrusted["caBundle"] = client["caBundle"].clone();
    untrusted
}

impl Cluster {
    /// Replaces the test webhook with one for ConfigMaps.
    async fn install_webhook(&self, phase: &str, client: &Value, policy: &str) {
        for old in ["mutating", "validating"] {
            self.call("DELETE", &format!("{HOOKS}/{old}webhookconfigurations/bad"), json!({})).await;
        }
        let rules =
            json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}]);
        let hook = json!({"name": "bad.example.org", "clientConfig": client, "rules": rules, "sideEffects": "None",
            "admissionReviewVersions": ["v1"], "timeoutSeconds": 1, "failurePolicy": policy});
        let configuration = json!({"metadata": {"name": "bad"}, "webhooks": [hook]});
        let created = self.call("POST", &format!("{HOOKS}/{phase}webhookconfigurations"), configuration).await;
        assert_eq!(created.code, 201, "{}", created.body);
    }
}

#[tokio::test]
async fn admission_errors_name_webhook_and_cause() {
    let (cluster, mut running) = (Cluster::start().await, JoinSet::new());
    assert_eq!(cluster.call("POST", MAPS, config_map("there", "1")).await.code, 201);
    let (client, _) = respond(&mut running, misbehave).await;
    let failed = "Internal error occurred: failed calling webhook \"bad.example.org\": ";
    let (call, answer) =
        (format!("{failed}failed to call webhook: "), format!("{failed}received invalid webhook response: "));
    let unlike = "Internal error occurred: admission webhook \"bad.example.org\" made an invalid mutation: ".to_owned();
    let gone = json!({"service": {"name": "gone", "namespace": "default"}, "caBundle": client["caBundle"]});
    let dead = json!({"url": "https://127.0.0.1:1/", "caBundle": client["caBundle"]});
    let untrusted = untrusted_server(&mut running, &client).await;
    let both = ["mutating", "validating"];
    let (both, first, last) = (&both[..], &both[..1], &both[1..]);
    let there = format!("{MAPS}/there");
    let service = json!({"metadata": {"generateName": "s"}, "spec": {"ports": [{"port": 80}]}});
    for (phases, client, prefix, expected) in [
        (first, at(&client, "/slow"), &call, "context deadline exceeded"),
        (both, dead, &call, "dial tcp 127.0.0.1:1: connect: connection refused"),
        (both, gone, &call, "Post \"https://gone.default.svc:443/?timeout=1s\": service \"gone\" not found"),
        (both, untrusted, &call, UNTRUSTED),
        (both, at(&client, "/garbage"), &call, "the webhook's response is not valid JSON"),
        (both, at(&client, "/broken"), &call, "out of order"),
        (both, at(&client, "/elsewhere"), &call, "302 Found"),
        (first, at(&client, "/endless"), &call, "bytes"),
        (both, at(&client, "/silent"), &answer, "webhook response was absent"),
        (both, at(&client, "/another"), &answer, "expected response.uid="),
        (last, at(&client, "/type"), &answer, "a validating webhook must not return a patch"),
        (first, at(&client, "/kind"), &unlike, "kind cannot change from \"ConfigMap\" to \"Secret\""),
        (
            first,
            at(&client, "/namespace"),
            &unlike,
            "metadata.namespace cannot change from \"default\" to \"kube-system\"",
        ),
        (first, at(&client, "/name"), &unlike, "metadata.name cannot change from \"there\" to \"other\""),
        (first, at(&client, "/type"), &unlike, "data: expected map, got number 5"),
        (first, at(&client, "/list"), &unlike, "the result is not an object"),
    ] {
        for phase in phases {
            cluster.install_webhook(phase, &client, "Fail").await;
            let label = json!({"metadata": {"labels": {"new": "1"}}});
            let changed = cluster.patch(&there, "merge-patch", label);
            let (refused, other) = tokio::join!(changed, cluster.call("POST", SERVICES, service.clone()));
            let message = refused.body["message"].as_str().unwrap();
            assert!(refused.code == 500 && message.starts_with(prefix.as_str()), "{phase}: {message}");
            assert!(message.contains(expected), "{phase}: {message}");
            assert_eq!(other.code, 201, "unmatched writes succeed");
        }
    }
    // `Ignore` covers a failed call, but not an invalid patch.
    for (path, code) in [("/garbage", 200), ("/another", 200), ("/kind", 500), ("/nowhere", 500)] {
        cluster.install_webhook("mutating", &at(&client, path), "Ignore").await;
        let changed = cluster.patch(&there, "merge-patch", json!({"data": {"x": path}})).await;
        assert_eq!((changed.code, changed.body["kind"] == "ConfigMap"), (code, code == 200), "{}", changed.body);
    }
}

/// The webhook itself writes an object that it intercepts, and waits for that.
#[tokio::test]
async fn recursive_webhook_times_out() {
    let (cluster, mut running) = (Cluster::start().await, JoinSet::new());
    let service = cluster.server.service(Identity::master("webhook"));
    let (client, asked) = respond(&mut running, move |_, asked: Value| {
        let map = json!({"metadata": {"generateName": "again-"}}).to_string();
        let request = Request::post(MAPS).header("content-type", "application/json").body(Body::from(map)).unwrap();
        let again = service.clone().oneshot(request);
        async move {
            let _ = again.await;
            review(json!({"uid": asked["request"]["uid"], "allowed": true}))
        }
    })
    .await;
    cluster.install_webhook("validating", &client, "Fail").await;
    let refused = cluster.call("POST", MAPS, config_map("a", "1")).await;
    assert_eq!(refused.code, 500);
    assert!(refused.body["message"].as_str().unwrap().ends_with("context deadline exceeded"), "{}", refused.body);
    assert!(asked.load(std::sync::atomic::Ordering::Relaxed) > 1);
    assert_eq!(cluster.get(MAPS, "").await.code, 200, "others read meanwhile");
    let one = format!("{HOOKS}/validatingwebhookconfigurations/bad");
    assert_eq!(cluster.call("DELETE", &one, json!({})).await.code, 200, "the webhook can still be deleted");
    assert_eq!(cluster.call("POST", MAPS, config_map("a", "1")).await.code, 201);
}

#[tokio::test]
async fn conversion_errors_name_webhook_and_cause() {
    let (cluster, mut running) = (Cluster::start().await, JoinSet::new());
    let behavior = Arc::new(std::sync::Mutex::new(""));
    let now = behavior.clone();
    let (client, _) = respond(&mut running, move |_, asked: Value| {
        let (behavior, uid) = (*now.lock().unwrap(), &asked["request"]["uid"]);
        let success = |objects: Value| json!({"response": {"uid": uid, "result": {"status": "Success"}, "convertedObjects": objects}});
        let answer = match behavior {
            "garbage" => "<html>".to_owned(),
            "nothing" => success(json!([])).to_string(),
            "as it was" => success(asked["request"]["objects"].clone()).to_string(),
            _ => json!({"response": {"uid": uid, "result": {"status": "Failure", "message": "no idea"}}}).to_string(),
        };
        async { Response::new(Body::from(answer)) }
    })
    .await;
    assert_eq!(cluster.call("POST", DEFINITIONS, definition(&client)).await.code, 201);
    let status = json!({"status": {"acceptedNames": {"plural": "places", "kind": "Place"},
        "conditions": [{"type": "Established", "status": "True"}]}});
    let status_of = format!("{DEFINITIONS}/places.example.org/status");
    assert_eq!(cluster.patch(&status_of, "merge-patch", status).await.code, 200);
    let object = json!({"metadata": {"name": "a"}, "spec": {"host": "h", "port": "1"}});
    assert_eq!(cluster.call("POST", &places("v1"), object).await.code, 201);
    for (mode, expected) in [
        ("garbage", "the webhook's response is not valid JSON"),
        ("nothing", "expected 1 converted objects, got 0"),
        ("as it was", "invalid apiVersion at index 0: expected \"example.org/v2\""),
        ("refuse", "no idea"),
    ] {
        *behavior.lock().unwrap() = mode;
        let refused = cluster.get(&format!("{}/a", places("v2")), "").await;
        let message = refused.body["message"].as_str().unwrap();
        assert!(message.starts_with("conversion webhook for example.org/v2, Kind=Place failed: "), "{message}");
        assert!(refused.code == 500 && message.contains(expected), "{message}");
        assert_eq!(
            cluster.get(&format!("{}/a", places("v1")), "").await.code,
            200,
            "the storage version is still served"
        );
    }
    let dead = json!({"url": "https://127.0.0.1:1/", "caBundle": client["caBundle"]});
    let slow = at(&respond(&mut running, misbehave).await.0, "/slow");
    for (client, expected) in [
        (untrusted_server(&mut running, &client).await, UNTRUSTED),
        (dead, "connection refused"),
        (slow, "context deadline exceeded"),
    ] {
        let conversion = json!({"spec": {"conversion": {"webhook": {"clientConfig": client}}}});
        let changed = cluster.patch(&format!("{DEFINITIONS}/places.example.org"), "merge-patch", conversion).await;
        assert_eq!(changed.code, 200, "{}", changed.body);
        crate::crd_watch::catch_up(&cluster.server.app.storage.store, &cluster.server.app.kinds).await;
        let (other, stored) = (format!("{}/a", places("v2")), format!("{}/a", places("v1")));
        let (refused, stored) = tokio::join!(cluster.get(&other, ""), cluster.get(&stored, ""));
        let message = refused.body["message"].as_str().unwrap();
        assert!(
            message.starts_with("conversion webhook for example.org/v2") && message.contains(expected),
            "{message}"
        );
        assert_eq!((refused.code, stored.code), (500, 200));
    }
}

#[tokio::test]
async fn unavailable_api_service_reports_cause() {
    let (cluster, mut running) = (Cluster::start().await, JoinSet::new());
    let list = json!({"kind": "APIResourceList", "resources": [{"name": "things", "kind": "Thing", "verbs": ["get"]}]});
    let (client, _) = serve(&mut running, move |_, _| list.clone()).await;
    let (strange, _) = serve(&mut running, |_, _| json!([])).await;
    let (silent, _) = respond(&mut running, |_, _| pending()).await;
    let port =
        |client: &Value| -> u16 { client["url"].as_str().unwrap().split([':', '/']).nth(4).unwrap().parse().unwrap() };
    let service = json!({"metadata": {"name": "s"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});
    assert_eq!(cluster.call("POST", SERVICES, service).await.code, 201);
    let spec = |port: u16, more: Value| {
        let mut spec = json!({"group": "things.example.org", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 100,
            "insecureSkipTLSVerify": true, "service": {"name": "s", "namespace": "default", "port": port}});
        spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        spec
    };
    let trusting = json!({"insecureSkipTLSVerify": false, "caBundle": strange["caBundle"]});
    let things = "/apis/things.example.org/v1/namespaces/default/things";
    let one = "v1.things.example.org";
    let created = json!({"metadata": {"name": one}, "spec": spec(port(&client), json!({}))});
    assert_eq!(cluster.call("POST", SERVERS, created).await.code, 201);
    cluster.wait_for_field(SERVERS, one, "/status/conditions/0/status", json!("True")).await;
    let mut catalog = cluster.server.app.kinds.catalog.subscribe();
    for (port, more, expected) in [
        (1, json!({}), "dial tcp localhost:1: connect: connection refused".to_owned()),
        (port(&client), trusting, format!("s.default.svc:{}: {UNTRUSTED}", port(&client))),
        (port(&strange), json!({}), "discovery document has no resources".to_owned()),
        (port(&silent), json!({}), "request timed out".to_owned()),
    ] {
        let mut object = cluster.get(&format!("{SERVERS}/{one}"), "").await.body;
        object["spec"] = spec(port, more);
        assert_eq!(cluster.call("PUT", &format!("{SERVERS}/{one}"), object).await.code, 200);
        let expected =
            format!("failing or missing response from s.default.svc:{port}/apis/things.example.org/v1: {expected}");
        cluster.wait_for_field(SERVERS, one, "/status/conditions/0/message", json!(expected)).await;
        let is_gone =
            |catalog: &Arc<Catalog>| catalog.remote("things.example.org", "v1").is_some_and(|it| !it.available);
        tokio::time::timeout(TIMEOUT, catalog.wait_for(is_gone)).await.unwrap().unwrap();
        // A 404 would make clients think that their objects were deleted.
        let refused = cluster.get(things, "").await;
        let message = format!("the APIService \"{one}\" is not available: {expected}");
        assert_eq!((refused.code, &refused.body["message"]), (503, &json!(message)));
        assert_eq!(cluster.get(MAPS, "").await.code, 200);
    }
    let groups =
        cluster.get("/apis", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList").await.body;
    let group = groups["items"].as_array().unwrap().iter().find(|it| it["metadata"]["name"] == "things.example.org");
    let version = &group.expect("the group is in discovery")["versions"][0];
    assert_eq!((&version["freshness"], &version["resources"][0]["resource"]), (&json!("Stale"), &json!("things")));
}

#[tokio::test]
async fn pending_api_service_returns_503() {
    let (cluster, mut running) = (Cluster::start().await, JoinSet::new());
    let (silent, _) = respond(&mut running, |_, _| pending()).await;
    let port: u16 = silent["url"].as_str().unwrap().split([':', '/']).nth(4).unwrap().parse().unwrap();
    let service = json!({"metadata": {"name": "s"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});
    assert_eq!(cluster.call("POST", SERVICES, service).await.code, 201);
    let version = json!({"metadata": {"name": "v1.things.example.org"}, "spec": {"group": "things.example.org", "version": "v1",
        "groupPriorityMinimum": 100, "versionPriority": 100, "insecureSkipTLSVerify": true,
        "service": {"name": "s", "namespace": "default", "port": port}}});
    assert_eq!(cluster.call("POST", SERVERS, version).await.code, 201);
    let mut catalog = cluster.server.app.kinds.catalog.subscribe();
    let is_known = |catalog: &Arc<Catalog>| catalog.remote("things.example.org", "v1").is_some();
    tokio::time::timeout(TIMEOUT, catalog.wait_for(is_known)).await.unwrap().unwrap();
    let refused = cluster.get("/apis/things.example.org/v1/things", "").await;
    let message = "the APIService \"v1.things.example.org\" is not available: its server has not responded yet";
    assert_eq!((refused.code, &refused.body["message"]), (503, &json!(message)));
}

/// Failing authorization and audit webhooks.
#[tokio::test]
async fn failing_webhooks_do_not_lock_out_administrators() {
    let mut running = JoinSet::new();
    let (client, _) = respond(&mut running, misbehave).await;
    let untrusted = untrusted_server(&mut running, &client).await;
    let dead = json!({"url": "https://127.0.0.1:1/", "caBundle": client["caBundle"]});
    let slow = at(&client, "/slow");
    for (client, policy) in [
        (at(&client, "/garbage"), "Deny"),
        (at(&client, "/broken"), "NoOpinion"),
        (untrusted, "Deny"),
        (dead, "NoOpinion"),
        (slow, "Deny"),
    ] {
        let files = tempfile::tempdir().unwrap();
        let file = |name: &str| files.path().join(name);
        kubeconfig(&file("webhook"), &client);
        write(
            &file("policy"),
            &json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]}),
        );
        let webhook = json!({"timeout": "1s", "subjectAccessReviewVersion": "v1", "failurePolicy": policy,
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": file("webhook")}});
        let order = json!([{"type": "Webhook", "name": "outside", "webhook": webhook}, {"type": "Node", "name": "node"}, {"type": "RBAC", "name": "rbac"}]);
        write(
            &file("order"),
            &json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration", "authorizers": order}),
        );
        let place = audit::AuditOptions {
            policy: file("policy"),
            log: file("log"),
            max_bytes: 1 << 20,
            keep: 1,
            webhook: Some(file("webhook")),
        };
        let cluster = Cluster::start_with(|config| {
            config.access.authorization = Some(file("order"));
            config.access.audit = Some(place);
        })
        .await;
        assert_eq!(cluster.call("POST", MAPS, config_map("a", "1")).await.code, 201, "an administrator works");
        let eve =
            Identity { user: "eve".into(), groups: vec![request::user::AUTHENTICATED.into()], ..Identity::default() };
        let refused = cluster.call_as(eve, "GET", MAPS, "", "").await;
        let is_named = refused.body["message"].as_str().unwrap().contains("the authorizer \"outside\" failed");
        assert_eq!((refused.code, is_named), (403, true), "{}", refused.body);
        assert_eq!(get_with_token(&cluster, "", "/livez").await.code, 200);
    }
}

fn write(path: &Path, object: &Value) {
    fs::write(path, object.to_string()).unwrap();
}
