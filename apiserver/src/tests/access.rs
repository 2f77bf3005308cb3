//! Edge cases of authentication, authorization and admission: undecodable headers are rejected, no user name skips
//! admission, and a custom resource is never mistaken for the built-in one of the same name.

use std::fs;

use http::HeaderValue;

use super::{crd::create_crd, external_auth::kubeconfig, webhooks::serve, *};
use crate::{
    authn::Peer,
    endpoints::filters,
    request::{
        self,
        user::{AUTHENTICATED, MASTERS, NODES},
    },
};

const ADMISSION_GROUP: &str = "admissionregistration.k8s.io";
const SELF_REVIEWS: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

fn user(name: &str, groups: &[&str]) -> Identity {
    let groups = groups.iter().chain(&[AUTHENTICATED]).map(|group| (*group).to_owned()).collect();
    Identity { user: name.into(), groups, ..Identity::default() }
}

fn request(method: &str, uri: &str, headers: &[(&str, &[u8])]) -> Request<Body> {
    let mut request = Request::builder().method(method).uri(uri);
    for (name, value) in headers {
        request = request.header(*name, HeaderValue::from_bytes(value).unwrap());
    }
    request.body(Body::from("{}")).unwrap()
}

/// Sends a request as a client without a certificate.
async fn send_without_certificate(cluster: &Cluster, request: Request<Body>) -> TestResponse {
    read(filters::handle(cluster.server.app.clone(), Peer::Tls(None), request).await).await
}

/// Defines a namespaced custom resource with an open schema, and returns the URI of its collection.
async fn custom_resource(cluster: &Cluster, group: &str, plural: &str, kind: &str) -> String {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let metadata =
        json!({"name": format!("{plural}.{group}"), "annotations": {"api-approved.kubernetes.io": "unapproved"}});
    let spec = json!({"group": group, "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]});
    create_crd(cluster, json!({"metadata": metadata, "spec": spec})).await;
    format!("/apis/{group}/v1/namespaces/default/{plural}")
}

/// Binds a ValidatingAdmissionPolicy that checks every create and update of a resource.
pub async fn bind_policy(cluster: &Cluster, resource: &str, expression: &str) {
    let rule =
        json!({"operations": ["CREATE", "UPDATE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]});
    let policy = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}]});
    let name = resource.replace('/', "-");
    let binding = json!({"policyName": name, "validationActions": ["Deny", "Audit"]});
    for (plural, spec) in [("validatingadmissionpolicies", policy), ("validatingadmissionpolicybindings", binding)] {
        let object = json!({"metadata": {"name": name}, "spec": spec});
        let created = cluster.call("POST", &format!("/apis/{ADMISSION_GROUP}/v1/{plural}"), object).await;
        assert_eq!(created.code, 201, "{}", created.body);
    }
}

#[tokio::test]
async fn impersonation_headers_are_utf8_or_rejected() {
    let cluster = Cluster::start().await;
    let review = async |headers: &[(&str, &[u8])]| {
        read(cluster.send(Identity::master("proxy"), request("POST", SELF_REVIEWS, headers)).await).await
    };
    let headers: [(&str, &[u8]); 1] = [("impersonate-user", "josé".as_bytes())];
    assert_eq!(review(&headers).await.body["status"]["userInfo"]["username"], "josé");
    for name in ["impersonate-user", "impersonate-group", "impersonate-uid", "impersonate-extra-scopes"] {
        let valid = review(&[(name, "é".as_bytes()), ("impersonate-user", b"eve")]).await;
        assert!(valid.body["status"]["userInfo"].to_string().contains('é'), "{name}: {}", valid.body);
        assert_eq!(review(&[(name, b"\xe9"), ("impersonate-user", b"eve")]).await.code, 400, "{name}");
    }
    assert_eq!(review(&[("impersonate-extra-%e9", b"a"), ("impersonate-user", b"eve")]).await.code, 400);
}

#[tokio::test]
async fn undecodable_credentials_are_not_anonymous() {
    let cluster = Cluster::start().await;
    let cases: [(&str, &[u8]); 4] = [
        ("authorization", "Bearer é".as_bytes()),
        ("authorization", b"Bearer \xe9"),
        ("sec-websocket-protocol", b"base64url.bearer.authorization.k8s.io.%, a"),
        ("sec-websocket-protocol", b"base64url.bearer.authorization.k8s.io.YQ, \xe9"),
    ];
    let mut codes = Vec::new();
    for header in cases {
        codes.push(send_without_certificate(&cluster, request("GET", "/version", &[header])).await.code);
    }
    assert_eq!(codes, [401; 4]);
}

#[tokio::test]
async fn denials_name_the_verb_and_the_scope() {
    let cluster = Cluster::start().await;
    let message =
        async |request: Request<Body>| read(cluster.send(user("eve", &[]), request).await).await.body["message"].take();
    let account: [(&str, &[u8]); 1] = [("impersonate-user", b"system:serviceaccount:n:a")];
    let found =
        [message(request("POST", "/minik8s/v1/tokens", &[])).await, message(request("GET", PODS, &account)).await];
    let expected = [
        "forbidden: User \"eve\" cannot post path \"/minik8s/v1/tokens\"",
        "pods is forbidden: User \"eve\" cannot impersonate-on:serviceaccount:list resource \"pods\" in API group \"\" \
         in the namespace \"default\"",
    ];
    assert_eq!(found, expected);
}

#[tokio::test]
async fn discovery_version_and_self_reviews_follow_their_bindings() {
    let cluster = Cluster::start().await;
    let codes = async |identity: Identity| {
        let mut codes = Vec::new();
        for uri in ["/version", "/api", "/apis", "/apis/apps/v1", "/openapi/v3"] {
            codes.push(cluster.send(identity.clone(), request("GET", uri, &[])).await.status().as_u16());
        }
        codes.push(cluster.send(identity, request("POST", SELF_REVIEWS, &[])).await.status().as_u16());
        codes
    };
    let anonymous = async |uri: &str| send_without_certificate(&cluster, request("GET", uri, &[])).await.code;
    // The five GETs, then the SelfSubjectReview.
    let allowed = [200, 200, 200, 200, 200, 201];
    assert_eq!(codes(user("eve", &[])).await, allowed);
    assert_eq!(anonymous("/version").await, 200);
    for name in ["system:discovery", "system:public-info-viewer", "system:basic-user"] {
        let uri = format!("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/{name}");
        assert_eq!(cluster.patch(&uri, "merge-patch", json!({"subjects": null})).await.code, 200);
    }
    assert_eq!(codes(user("eve", &[])).await, [403; 6]);
    assert_eq!((anonymous("/version").await, anonymous("/readyz").await), (401, 200));
    assert_eq!(codes(user("system:node:a", &[NODES])).await, allowed, "nodes do not depend on RBAC");
}

#[tokio::test]
async fn admission_applies_to_loopback_user() {
    let cluster = Cluster::start().await;
    bind_policy(&cluster, "configmaps", "false").await;
    bind_policy(&cluster, "serviceaccounts/token", "false").await;
    let token_request = ("/api/v1/namespaces/default/serviceaccounts/default/token", json!({"spec": {}}));
    let mut codes = Vec::new();
    for (uri, body) in [(CONFIG_MAPS, config_map("a", "1")), token_request] {
        let identity = Identity::master(request::user::LOOPBACK_USER);
        codes.push(cluster.call_as(identity, "POST", uri, "application/json", body.to_string()).await.code);
    }
    assert_eq!(codes, [422, 422]);
}

#[tokio::test]
async fn manifests_pass_admission_and_bootstrap_objects_do_not() {
    const BOOTSTRAP: &str = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    let cluster = Cluster::start().await;
    bind_policy(&cluster, "configmaps", "object.metadata.name == 'allowed'").await;
    // The server re-creates this ConfigMap at startup, although the policy would deny it.
    assert_eq!(cluster.call("DELETE", BOOTSTRAP, json!({})).await.code, 200);
    let cluster = cluster
        .restart(|config, _| {
            let dir = crate::cluster::manifests::dir(&config.data_dir);
            fs::create_dir_all(&dir).unwrap();
            let objects = format!("{}\n---\n{}\n", config_map("denied", "1"), config_map("allowed", "1"));
            fs::write(dir.join("a.yaml"), objects).unwrap();
        })
        .await;
    // Objects are applied in the order of the file.
    cluster.wait_for_field(CONFIG_MAPS, "allowed", "/data/x", json!("1")).await;
    assert_eq!(cluster.get(&format!("{CONFIG_MAPS}/denied"), "").await.code, 404);
    assert_eq!(cluster.get(BOOTSTRAP, "").await.code, 200);
}

#[tokio::test]
async fn cluster_routes_reject_impersonation() {
    let cluster = Cluster::start().await;
    let server: [(&str, &[u8]); 2] =
        [("impersonate-user", pki::SERVER_CLIENT_USER.as_bytes()), ("impersonate-group", MASTERS.as_bytes())];
    let node: [(&str, &[u8]); 2] = [("impersonate-user", b"system:node:a"), ("impersonate-group", NODES.as_bytes())];
    let mut codes = Vec::new();
    for request in [request("POST", "/minik8s/v1/raft", &server), request("POST", "/minik8s/v1/join", &node)] {
        codes.push(cluster.send(Identity::master("admin"), request).await.status().as_u16());
    }
    assert_eq!(codes, [403, 403]);
}

/// Starts a cluster whose token webhook parses each token as JSON, and returns that as the authenticated user.
async fn with_token_webhook(tasks: &mut JoinSet<()>, files: &TempDir) -> Cluster {
    let (client_config, _) = serve(tasks, |_, review| {
        let user: Value = serde_json::from_str(review["spec"]["token"].as_str().unwrap()).unwrap();
        json!({"status": {"authenticated": true, "user": user}})
    })
    .await;
    let path = files.path().join("webhook.yaml");
    kubeconfig(&path, &client_config);
    Cluster::start_with(|config| config.access.token_webhook = Some(path)).await
}

async fn code_for_token(cluster: &Cluster, method: &str, uri: &str, user: Value) -> u16 {
    let bearer = format!("Bearer {user}");
    send_without_certificate(cluster, request(method, uri, &[("authorization", bearer.as_bytes())])).await.code
}

#[tokio::test]
async fn cluster_routes_reject_tokens() {
    let (mut tasks, files) = (JoinSet::new(), tempfile::tempdir().unwrap());
    let cluster = with_token_webhook(&mut tasks, &files).await;
    let server = json!({"username": pki::SERVER_CLIENT_USER, "groups": [MASTERS]});
    assert_eq!(code_for_token(&cluster, "GET", PODS, server.clone()).await, 200);
    assert_eq!(code_for_token(&cluster, "POST", "/minik8s/v1/raft", server).await, 401);
}

#[tokio::test]
async fn malformed_token_reviews_authenticate_no_user() {
    let (mut tasks, files) = (JoinSet::new(), tempfile::tempdir().unwrap());
    let cluster = with_token_webhook(&mut tasks, &files).await;
    let mut codes = Vec::new();
    for user in [
        json!({"username": "eve", "groups": null, "extra": {"scopes": null}}),
        json!({"username": "eve", "groups": "guests"}),
        json!({"username": "eve", "extra": {"scopes": "read"}}),
    ] {
        codes.push(code_for_token(&cluster, "GET", "/api", user).await);
    }
    assert_eq!(codes, [200, 401, 401]);
}

#[tokio::test]
async fn access_reviews_pass_extra_attributes_to_the_authorizer() {
    let (mut tasks, files) = (JoinSet::new(), tempfile::tempdir().unwrap());
    let (client_config, _) = serve(&mut tasks, |_, review| {
        let is_scoped = review["spec"]["extra"]["scopes"] == json!(["read"]);
        json!({"status": {"allowed": !is_scoped, "denied": is_scoped}})
    })
    .await;
    let (webhook, path) = (files.path().join("webhook.yaml"), files.path().join("authorization.yaml"));
    kubeconfig(&webhook, &client_config);
    let webhook = json!({"timeout": "30s", "subjectAccessReviewVersion": "v1", "failurePolicy": "Deny",
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": webhook}});
    let authorizers = json!([{"type": "Webhook", "name": "scopes", "webhook": webhook},
        {"type": "Node", "name": "node"}, {"type": "RBAC", "name": "rbac"}]);
    let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration",
        "authorizers": authorizers});
    fs::write(&path, config.to_string()).unwrap();
    let cluster = Cluster::start_with(|config| config.access.authorization = Some(path)).await;
    for (extra, allowed) in [(json!({}), true), (json!({"scopes": ["read"]}), false)] {
        let spec = json!({"user": "eve", "extra": extra, "resourceAttributes": {"verb": "delete", "resource": "pods"}});
        let uri = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        let review = cluster.call("POST", uri, json!({"spec": spec})).await.body;
        assert_eq!(review["status"]["allowed"], allowed, "{review}");
    }
}

#[tokio::test]
async fn custom_resource_named_secrets_gets_no_token() {
    let cluster = Cluster::start().await;
    let uri = custom_resource(&cluster, "example.com", "secrets", "Secret").await;
    let object = json!({"metadata": {"name": "a", "annotations": {"kubernetes.io/service-account.name": "default"}},
        "type": "kubernetes.io/service-account-token"});
    let created = cluster.call("POST", &uri, object).await;
    assert_eq!((created.code, created.body.get("data").is_some()), (201, false));
}

#[tokio::test]
async fn custom_resource_named_events_counts_against_quota() {
    let cluster = Cluster::start().await;
    let uri = custom_resource(&cluster, "example.com", "events", "Event").await;
    let (quotas, hard) = ("/api/v1/namespaces/default/resourcequotas", json!({"count/events.example.com": "1"}));
    assert_eq!(
        cluster.call("POST", quotas, json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})).await.code,
        201
    );
    let status = json!({"status": {"hard": hard, "used": {"count/events.example.com": "0"}}});
    assert_eq!(cluster.patch(&format!("{quotas}/q/status"), "merge-patch", status).await.code, 200);
    for (name, code) in [("a", 201), ("b", 403)] {
        assert_eq!(cluster.call("POST", &uri, json!({"metadata": {"name": name}})).await.code, code, "{name}");
    }
}

#[tokio::test]
async fn custom_kind_named_namespace_is_selected_by_its_real_namespace() {
    let cluster = Cluster::start().await;
    let uri = custom_resource(&cluster, "example.com", "spaces", "Namespace").await;
    bind_policy(&cluster, "spaces", "namespaceObject.metadata.name != 'default'").await;
    assert_eq!(cluster.call("POST", &uri, json!({"metadata": {"name": "a"}})).await.code, 422);
}

#[tokio::test]
async fn custom_resource_in_the_admission_group_passes_admission() {
    let cluster = Cluster::start().await;
    let uri = custom_resource(&cluster, ADMISSION_GROUP, "widgets", "Widget").await;
    bind_policy(&cluster, "widgets", "false").await;
    assert_eq!(cluster.call("POST", &uri, json!({"metadata": {"name": "a"}})).await.code, 422);
}

#[tokio::test]
async fn node_restriction_ignores_custom_kinds_with_built_in_names() {
    let cluster = Cluster::start().await;
    for (plural, kind) in [("pods", "Pod"), ("leases", "Lease"), ("podcertificaterequests", "PodCertificateRequest")] {
        let uri = custom_resource(&cluster, "example.com", plural, kind).await;
        let node = user("system:node:a", &[NODES, MASTERS]);
        let created = cluster.call_as(node, "POST", &uri, "application/json", r#"{"metadata": {"name": "b"}}"#).await;
        assert_eq!(created.code, 201, "{}", created.body);
    }
}
