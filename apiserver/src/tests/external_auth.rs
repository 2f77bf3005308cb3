//! OIDC, authentication and authorization webhooks, and audit backends.

use std::{fs, path::Path, sync::OnceLock};

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use parking_lot::Mutex;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};

use super::{
    webhooks::{respond, serve},
    *,
};
use crate::{
    authn::Peer,
    endpoints::filters,
    util::{self, clock},
};

/// A test issuer's signing key.
struct Signer(EcdsaKeyPair);

impl Signer {
    fn new() -> Signer {
        let (random, algorithm) = (util::random::source(), &ECDSA_P256_SHA256_FIXED_SIGNING);
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        Signer(EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &random).unwrap())
    }

    fn keys(&self) -> Value {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let encode = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
        json!({"keys": [{"kty": "EC", "crv": "P-256", "use": "sig", "x": encode(x), "y": encode(y)}]})
    }

    fn token(&self, claims: &Value) -> String {
        let encode = |json: &Value| BASE64_URL_SAFE_NO_PAD.encode(json.to_string());
        let message = format!("{}.{}", encode(&json!({"alg": "ES256"})), encode(claims));
        let signature = self.0.sign(&util::random::source(), message.as_bytes()).unwrap();
        format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
    }
}

/// Returns a test server's base URL and PEM certificate.
fn url_and_ca(client_config: &Value) -> (String, String) {
    let pem = BASE64_STANDARD.decode(client_config["caBundle"].as_str().unwrap()).unwrap();
    let url = client_config["url"].as_str().unwrap().trim_end_matches("/review").to_owned();
    (url, String::from_utf8(pem).unwrap())
}

pub fn kubeconfig(path: &Path, client_config: &Value) {
    let config = json!({
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "w", "user": "u"}}],
        "clusters": [{"name": "w", "cluster": {"server": client_config["url"], "certificate-authority-data": client_config["caBundle"]}}],
        "users": [{"name": "u", "user": {"token": "s3cret"}}],
    });
    fs::write(path, config.to_string()).unwrap();
}

/// Sends a GET with a bearer token, or anonymously if `token` is empty.
pub async fn get_with_token(cluster: &Cluster, token: &str, uri: &str) -> TestResponse {
    let mut request = Request::get(uri);
    if !token.is_empty() {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let request = request.body(Body::empty()).unwrap();
    read(filters::handle(cluster.server.app.clone(), Peer::Tls(None), request).await).await
}

#[tokio::test]
async fn authenticates_oidc_tokens() {
    let (mut tasks, signer, issuer_url) =
        (JoinSet::new(), Arc::new(Signer::new()), Arc::new(OnceLock::<String>::new()));
    let (served_signer, served_url) = (signer.clone(), issuer_url.clone());
    let (client_config, connections) = serve(&mut tasks, move |parts, _| match parts.uri.path() {
        "/keys" => served_signer.keys(),
        _ => json!({"issuer": served_url.get(), "jwks_uri": format!("{}/keys", served_url.get().unwrap())}),
    })
    .await;
    let (issuer, ca_pem) = url_and_ca(&client_config);
    issuer_url.set(issuer.clone()).unwrap();
    let files = tempfile::tempdir().unwrap();
    let file = files.path().join("authentication.yaml");
    let write = |prefix: &str| {
        let config = json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "AuthenticationConfiguration",
            "jwt": [{
                "issuer": {"url": issuer, "certificateAuthority": ca_pem, "audiences": ["kubectl"]},
                "claimMappings": {
                    "username": {"claim": "sub", "prefix": prefix},
                    "groups": {"expression": "claims.roles"},
                },
            }],
            "anonymous": {"enabled": true, "conditions": [{"path": "/livez"}]},
        });
        fs::write(&file, config.to_string()).unwrap();
    };
    write("oidc:");
    let cluster = Cluster::start_with(|config| config.access.authentication = Some(file.clone())).await;
    let role = json!({
        "metadata": {"name": "pods"},
        "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]}],
    });
    cluster.call("POST", "/apis/rbac.authorization.k8s.io/v1/clusterroles", role).await;
    let binding = json!({
        "metadata": {"name": "devs"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "pods"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": "devs"}],
    });
    cluster.call("POST", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).await;
    let expires = clock::seconds() + 600;
    let claims = |overrides: Value| {
        let mut claims = json!({"iss": issuer, "sub": "ada", "aud": "kubectl", "exp": expires, "roles": ["devs"]});
        claims.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
        claims
    };
    let ada = signer.token(&claims(json!({})));
    assert_eq!(get_with_token(&cluster, &ada, PODS).await.code, 200);
    let denied = get_with_token(&cluster, &ada, "/api/v1/nodes").await;
    assert!(denied.code == 403 && denied.body.to_string().contains("oidc:ada"), "{}", denied.body);
    let fetches = connections.load(std::sync::atomic::Ordering::Relaxed);
    for (token, case) in [
        (signer.token(&claims(json!({"aud": "another"}))), "wrong audience"),
        (signer.token(&claims(json!({"exp": expires - 3600}))), "expired"),
        (Signer::new().token(&claims(json!({}))), "wrong signing key"),
        (signer.token(&claims(json!({"iss": "https://else.example"}))), "wrong issuer"),
    ] {
        assert_eq!(get_with_token(&cluster, &token, PODS).await.code, 401, "{case}");
    }
    assert_eq!(connections.load(std::sync::atomic::Ordering::Relaxed), fetches, "the JWKS is cached");
    let review = json!({"spec": {"token": ada}});
    let review = cluster.call("POST", "/apis/authentication.k8s.io/v1/tokenreviews", review).await;
    assert_eq!(review.body["status"]["user"]["username"], "oidc:ada", "{}", review.body);
    assert_eq!(
        (get_with_token(&cluster, "", "/livez").await.code, get_with_token(&cluster, "", "/readyz").await.code),
        (200, 401)
    );

    write("new:");
    assert_eq!(cluster.server.app.authn.config_file.reload(), Ok(true));
    let denied = get_with_token(&cluster, &ada, "/api/v1/nodes").await;
    assert!(denied.body.to_string().contains("new:ada"), "{}", denied.body);

    let ca_file = files.path().join("ca.crt");
    fs::write(&ca_file, &ca_pem).unwrap();
    let algorithm = api::json::str_field(&crate::authn::jwt::Jwt::read(&ada).unwrap().header, "alg").to_owned();
    for (signing_alg, code) in [(algorithm, 200), ("PS512".to_owned(), 401)] {
        let oidc = crate::OidcOptions {
            issuer_url: issuer.clone(),
            client_id: "kubectl".to_owned(),
            ca_file: Some(ca_file.clone()),
            username_claim: "sub".to_owned(),
            signing_algs: vec![signing_alg],
            ..Default::default()
        };
        let cluster = Cluster::start_with(|config| {
            config.access.oidc = Some(oidc);
            config.access.rejects_anonymous = true;
        })
        .await;
        assert_eq!(get_with_token(&cluster, &ada, "/api").await.code, code, "from flags");
        assert_eq!(get_with_token(&cluster, "", "/livez").await.code, 401);
    }
}

#[tokio::test]
async fn resolves_distributed_groups_or_rejects_the_token() {
    let (mut tasks, signer) = (JoinSet::new(), Arc::new(Signer::new()));
    let claims = |issuer: &str| json!({"iss": issuer, "sub": "ada", "aud": "kubectl", "exp": clock::seconds() + 600});
    let served_signer = signer.clone();
    let (client_config, _) = respond(&mut tasks, move |parts, _| {
        let issuer = format!("https://{}", parts.headers["host"].to_str().unwrap());
        let mut groups = claims(&issuer);
        groups["groups"] = json!(["system:masters"]);
        let has_token = parts.headers.get("authorization").is_some_and(|value| value == "Bearer s3cret");
        let body = match parts.uri.path() {
            "/keys" => served_signer.keys().to_string(),
            "/groups" if has_token => served_signer.token(&groups),
            "/forged" => Signer::new().token(&groups),
            _ => json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")}).to_string(),
        };
        async { Response::new(Body::from(body)) }
    })
    .await;
    let (issuer, ca_pem) = url_and_ca(&client_config);
    let ca_file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&ca_file, ca_pem).unwrap();
    let oidc = crate::OidcOptions {
        issuer_url: issuer.clone(),
        client_id: "kubectl".to_owned(),
        ca_file: Some(ca_file.path().to_owned()),
        username_claim: "sub".to_owned(),
        groups_claim: "groups".to_owned(),
        signing_algs: vec!["ES256".to_owned()],
        ..Default::default()
    };
    let cluster = Cluster::start_with(|config| config.access.oidc = Some(oidc)).await;
    for (path, code) in [("groups", 200), ("forged", 401), ("other", 401)] {
        let mut claims = claims(&issuer);
        claims["_claim_names"] = json!({"groups": "a"});
        claims["_claim_sources"] = json!({"a": {"endpoint": format!("{issuer}/{path}"), "access_token": "s3cret"}});
        assert_eq!(get_with_token(&cluster, &signer.token(&claims), PODS).await.code, code, "{path}");
    }
}

#[tokio::test]
async fn webhooks_authenticate_and_authorize() {
    let mut tasks = JoinSet::new();
    let (client_config, _) = serve(&mut tasks, |parts, review| {
        let spec = &review["spec"];
        let status = match review["kind"].as_str() {
            _ if parts.headers.get("authorization").is_none_or(|value| value != "Bearer s3cret") => json!({}),
            Some("TokenReview") => {
                json!({"authenticated": spec["token"] == "eve's", "user": {"username": "eve", "groups": ["guests"]}})
            }
            _ => json!({
                "allowed": spec["user"] == "eve" && spec["resourceAttributes"]["resource"] == "pods",
                "denied": spec["resourceAttributes"]["resource"] == "secrets",
                "reason": "secrets are always denied",
            }),
        };
        json!({"status": status})
    })
    .await;
    let files = tempfile::tempdir().unwrap();
    let (webhook, authz_config) = (files.path().join("webhook.yaml"), files.path().join("authorization.yaml"));
    kubeconfig(&webhook, &client_config);
    let config = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthorizationConfiguration",
        "authorizers": [
            {
                "type": "Webhook",
                "name": "outside",
                "webhook": {
                    "timeout": "5s",
                    "subjectAccessReviewVersion": "v1",
                    "matchConditionSubjectAccessReviewVersion": "v1",
                    "failurePolicy": "Deny",
                    "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": webhook},
                    "matchConditions": [
                        {"expression": "has(request.resourceAttributes)"},
                        // Fails to evaluate for nodes, which triggers the failure policy.
                        {"expression": "request.resourceAttributes.resource != 'nodes' || request.extra['missing'] == []"},
                    ],
                },
            },
            {"type": "Node", "name": "node"},
            {"type": "RBAC", "name": "rbac"},
        ],
    });
    fs::write(&authz_config, config.to_string()).unwrap();
    let cluster = Cluster::start_with(|config| {
        (config.access.token_webhook, config.access.authorization) =
            (Some(webhook.clone()), Some(authz_config.clone()));
    })
    .await;
    assert_eq!(get_with_token(&cluster, "nobody's", PODS).await.code, 401);
    assert_eq!(get_with_token(&cluster, "eve's", PODS).await.code, 200);
    assert_eq!(get_with_token(&cluster, "eve's", "/version").await.code, 200, "the match conditions skip the webhook");
    let denied = get_with_token(&cluster, "eve's", "/api/v1/namespaces/default/secrets").await;
    assert_eq!(denied.code, 403);
    assert!(denied.body["message"].as_str().unwrap().ends_with(": secrets are always denied"), "{}", denied.body);
    assert_eq!(
        get_with_token(&cluster, "eve's", CONFIG_MAPS).await.code,
        403,
        "neither the webhook nor RBAC allows it"
    );
    assert_eq!(
        cluster.get("/api/v1/namespaces/default/secrets", "").await.code,
        200,
        "administrators bypass the webhook"
    );
    let denied = get_with_token(&cluster, "eve's", "/api/v1/nodes").await;
    assert!(denied.body["message"].as_str().unwrap().ends_with(": the authorizer \"outside\" failed"));
}

#[tokio::test]
async fn requests_are_audited() {
    let files = tempfile::tempdir().unwrap();
    let (policy, log) = (files.path().join("policy.yaml"), files.path().join("audit.log"));
    let rules = json!([
        {"level": "None", "userGroups": ["system:masters"], "verbs": ["get", "list"]},
        {"level": "Metadata", "verbs": ["watch"]},
        {"level": "RequestResponse", "resources": [{"group": "", "resources": ["configmaps"]}]},
        {"level": "Metadata", "nonResourceURLs": ["/version"]},
    ]);
    let audit_policy = json!({
        "apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"], "omitManagedFields": true, "rules": rules,
    });
    fs::write(&policy, audit_policy.to_string()).unwrap();
    let (mut tasks, received) = (JoinSet::new(), Arc::new(Mutex::new(Vec::new())));
    let sink = received.clone();
    let (client_config, _) = serve(&mut tasks, move |_, list| {
        sink.lock().extend(list["items"].as_array().unwrap().iter().cloned());
        Value::Null
    })
    .await;
    let webhook = files.path().join("webhook.yaml");
    kubeconfig(&webhook, &client_config);
    let audit_options =
        audit::AuditOptions { policy, log: log.clone(), max_bytes: 1 << 20, max_backups: 1, webhook: Some(webhook) };
    let cluster = Cluster::start_with(|config| config.access.audit = Some(audit_options)).await;
    cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    cluster.get(CONFIG_MAPS, "").await;
    drop(cluster.watch(&format!("{CONFIG_MAPS}?watch=1&resourceVersion=0")).await);
    assert_eq!(get_with_token(&cluster, "nonsense", "/version").await.code, 401);
    // Another thread writes the log, so poll the file until the events appear.
    let is_from_test = |event: &Value| event["user"] == json!({}) || event["objectRef"]["namespace"] == "default";
    let lines = tokio::time::timeout(TIMEOUT, async {
        loop {
            let text = fs::read_to_string(&log).unwrap();
            let entries = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
            let events: Vec<Value> = entries.filter(is_from_test).collect();
            if events.len() >= 5 {
                return events;
            }
            cluster.server.app.audit.close().await;
        }
    });
    let events = lines.await.unwrap();
    let summarize = |event: &Value| {
        let verb = event["verb"].as_str().unwrap().to_owned();
        (verb, event["stage"].as_str().unwrap().to_owned(), event["responseStatus"]["code"].as_u64().unwrap())
    };
    let mut entries: Vec<_> = events.iter().map(summarize).collect();
    entries.sort();
    let want = [("create", "ResponseComplete", 201), ("create", "ResponseComplete", 409)];
    let rest =
        [("get", "ResponseComplete", 401), ("watch", "ResponseComplete", 200), ("watch", "ResponseStarted", 200)];
    let want = want.into_iter().chain(rest).map(|(verb, stage, code)| (verb.to_owned(), stage.to_owned(), code));
    assert_eq!(entries, want.collect::<Vec<_>>());
    let created = events.iter().find(|event| event["responseStatus"]["code"] == 201).unwrap();
    let object_ref = json!({"apiVersion": "v1", "resource": "configmaps", "namespace": "default", "name": "a"});
    assert_eq!((&created["objectRef"], &created["requestObject"]["data"]["x"]), (&object_ref, &json!("1")));
    assert!(!api::meta::uid(&created["responseObject"]).is_empty());
    assert!(created["responseObject"]["metadata"].get("managedFields").is_none());
    let conflict = events.iter().find(|event| event["responseStatus"]["code"] == 409).unwrap();
    assert_eq!(conflict["responseStatus"]["reason"], "AlreadyExists");
    let all_received = async {
        while !events.iter().all(|event| received.lock().contains(event)) {
            cluster.server.app.audit.close().await;
        }
    };
    tokio::time::timeout(TIMEOUT, all_received).await.expect("the webhook receives the same events");
}
