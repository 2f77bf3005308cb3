//! Join tokens and service account tokens.

use api::{
    cluster_api::{TokenList, paths},
    meta,
};

use super::{
    encryption::{peer_data_dir, start},
    external_auth::get_with_token,
    *,
};
use crate::{
    authn::{self, jwt},
    request,
    storage::keys,
    util::clock,
};

impl Cluster {
    async fn join_status(&self, token: &str) -> u16 {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let csr = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
        let secret = "0123456789abcdef0123456789abcdef";
        let body = json!({"nodeName": "n", "nodeIP": "10.0.0.2", "csr": csr, "secret": secret}).to_string();
        let request = Request::post(paths::JOIN).header("authorization", format!("Bearer {token}"));
        read(self.send(Identity::anonymous(), request.body(Body::from(body)).unwrap()).await).await.code
    }

    /// A server checks the token before the body, so an empty request gets 400 with a valid token.
    async fn joins_servers(&self, token: &str) -> bool {
        let request = Request::post(paths::SERVERS).header("authorization", format!("Bearer {token}"));
        let code = read(self.send(Identity::anonymous(), request.body(Body::from("{}")).unwrap()).await).await.code;
        assert!([400, 401].contains(&code), "{code}");
        code == 400
    }

    /// Lists each token as `ID ROLE PERMANENT`.
    async fn token_rows(&self) -> Vec<String> {
        let list: TokenList = serde_json::from_value(self.get(paths::TOKENS, "").await.body).unwrap();
        list.tokens.iter().map(|token| format!("{} {} {}", token.id, token.role.name(), token.permanent)).collect()
    }

    /// Writes a key directly, as a restore or an earlier release does.
    async fn put_raw(&self, key: bytes::Bytes, value: bytes::Bytes) {
        let then = vec![store::Op::Put { key, value, lease: None }];
        self.server.app.storage.store.txn(store::Txn { then, ..store::Txn::default() }).await.unwrap();
    }

    /// Restarts with the token files of an earlier release.
    async fn with_permanent_tokens(self) -> Cluster {
        let ca_hash = self.server.app.pki().join_secrets.agent.ca_hash.clone();
        self.restart(|config, _| {
            for name in ["token", "server-token"] {
                let path = config.data_dir.join(name);
                std::fs::remove_file(&path).unwrap();
                std::fs::write(path, format!("m8s1.{ca_hash}.secret-of-{name}\n")).unwrap();
            }
        })
        .await
    }
}

#[tokio::test]
async fn snapshot_waits_for_the_files_of_a_replaced_server_token() {
    let cluster = Cluster::start().await;
    let app = &cluster.server.app;
    let sealing_tokens = || crate::snapshot_tokens(cluster.dir.path()).unwrap().seal;
    let old = sealing_tokens();
    let replace_token = async |nonce: [u8; 16]| {
        let (pki, revision) = crate::trust::settled(&app.trust, &app.storage).await.unwrap();
        let mut state = pki.state.clone();
        state.tokens.replace(api::cluster_api::TokenRole::Server, crate::pki::Replacement::seed(nonce), 0);
        crate::trust::commit(&app.storage, state, revision, Vec::new()).await.unwrap();
    };
    replace_token([1; 16]).await;
    cluster.server.snapshots().take().await.unwrap();
    assert_ne!(sealing_tokens(), old);

    // The server cannot apply the next state.
    let trust_file = cluster.dir.path().join(crate::pki::trust_file::FILE);
    std::fs::write(trust_file, "damaged").unwrap();
    replace_token([2; 16]).await;
    let error = cluster.server.snapshots().take().await.err().unwrap();
    assert!(error.contains("has not applied"), "{error}");
}

#[tokio::test]
async fn token_secret_gets_legacy_token() {
    use base64::{Engine, prelude::BASE64_STANDARD};
    let cluster = Cluster::start().await;
    let secrets = "/api/v1/namespaces/default/secrets";
    let secret = json!({"metadata": {"name": "t", "annotations": {"kubernetes.io/service-account.name": "default"}},
        "type": "kubernetes.io/service-account-token"});
    let created = cluster.call("POST", secrets, secret).await.body;
    let token = BASE64_STANDARD.decode(created["data"]["token"].as_str().expect("a token")).unwrap();
    let spec = json!({"spec": {"token": String::from_utf8(token).unwrap()}});
    let review = "/apis/authentication.k8s.io/v1/tokenreviews";
    let reviewed = cluster.call("POST", review, spec.clone()).await.body;
    assert_eq!(reviewed["status"]["user"]["username"], "system:serviceaccount:default:default", "{reviewed}");
    assert_eq!(cluster.call("DELETE", &format!("{secrets}/t"), json!({})).await.code, 200);
    assert_eq!(
        cluster.call("POST", review, spec).await.body["status"].get("authenticated"),
        None,
        "deleting the Secret revokes the token"
    );
    let keys = cluster.get("/openid/v1/jwks", "").await.body;
    // A P-256 coordinate has 32 bytes, or 43 characters in base64url.
    assert_eq!((&keys["keys"][0]["kty"], keys["keys"][0]["x"].as_str().map(str::len)), (&json!("EC"), Some(43)));
}

#[tokio::test]
async fn token_secret_may_precede_its_account() {
    const NAMESPACE: &str = "/api/v1/namespaces/default";
    let cluster = Cluster::start().await;
    let secret = json!({"metadata": {"name": "t", "annotations": {"kubernetes.io/service-account.name": "late"}},
        "type": "kubernetes.io/service-account-token"});
    let created = cluster.call("POST", &format!("{NAMESPACE}/secrets"), secret).await;
    assert_eq!((created.code, created.body.pointer("/data/token")), (201, None));
    let account = json!({"metadata": {"name": "late"}});
    assert_eq!(cluster.call("POST", &format!("{NAMESPACE}/serviceaccounts"), account).await.code, 201);
    // Touch the Secret, as the token controller does.
    let no_op_patch = json!({"metadata": {"uid": created.body["metadata"]["uid"]}});
    let written = cluster.patch(&format!("{NAMESPACE}/secrets/t"), "merge-patch", no_op_patch).await;
    assert!(written.body.pointer("/data/token").is_some(), "{}", written.body);
}

#[tokio::test]
async fn join_tokens_expire_and_can_be_revoked() {
    let cluster = Cluster::start().await;
    let created = cluster.call("POST", paths::TOKENS, json!({"ttlSeconds": 3600, "note": "rack 4"})).await;
    assert_eq!(created.code, 201, "{}", created.body);
    let (token, id) = (created.body["token"].as_str().unwrap(), created.body["id"].as_str().unwrap());
    assert_eq!((cluster.join_status(token).await, cluster.join_status(&format!("{token}x")).await), (200, 401));
    let listed = cluster.get(paths::TOKENS, "").await.body;
    assert_eq!((listed["tokens"][0]["id"].as_str(), listed["tokens"][0]["note"].as_str()), (Some(id), Some("rack 4")));
    let secret = token.rsplit('.').next().unwrap();
    assert!(!listed.to_string().contains(secret), "the secret is returned only once");
    let stored = cluster.server.app.storage.store.snapshot();
    let record = stored.get(&keys::token(id)).unwrap().unwrap().value.clone();
    for kv in stored.range(b"/minik8s/", b"/minik8s0") {
        let kv = kv.unwrap();
        assert!(!String::from_utf8_lossy(&kv.value).contains(secret), "nor does the store have it");
    }
    assert_eq!(cluster.call("DELETE", &paths::token(id), Value::Null).await.code, 200);
    assert_eq!(
        (cluster.join_status(token).await, cluster.call("DELETE", &paths::token(id), Value::Null).await.code),
        (401, 404)
    );
    cluster.put_raw(keys::token(id), record).await;
    assert_eq!(cluster.join_status(token).await, 401, "a restore of its record revives no token");
    assert_eq!(cluster.token_rows().await, ["token agent false", "server-token server false"]);

    let short = cluster.call("POST", paths::TOKENS, json!({"ttlSeconds": 1})).await.body;
    let token = short["token"].as_str().unwrap();
    let expired = async { while cluster.join_status(token).await != 401 {} };
    tokio::time::timeout(TIMEOUT, expired).await.expect("it expires");
    for bad in [
        json!({"ttlSeconds": 60, "role": "root"}),
        json!({"ttlSeconds": -5}),
        json!({}),
        json!({"ttlSeconds": 60, "note": "a\nb"}),
    ] {
        assert_eq!(cluster.call("POST", paths::TOKENS, bad.clone()).await.code, 400, "{bad}");
    }
    let anonymous = cluster.call_as(Identity::anonymous(), "GET", paths::TOKENS, "application/json", "").await;
    assert_eq!(anonymous.code, 401);
}

#[tokio::test]
async fn join_token_rotates() {
    let cluster = Cluster::start().await;
    let first = cluster.server.join_token();
    assert_eq!(cluster.join_status(&first).await, 200);
    let one_day_token = cluster.server.one_day_token();
    assert_eq!(
        (cluster.join_status(&one_day_token).await, cluster.join_status(&format!("{one_day_token}0")).await),
        (200, 401)
    );
    let (up_to_expiry, secret) = one_day_token.rsplit_once('.').unwrap();
    assert_eq!(cluster.join_status(&format!("{up_to_expiry}0.{secret}")).await, 401, "the expiry cannot be forged");
    let rotated = cluster.call("POST", paths::ROTATE_TOKEN, Value::Null).await;
    let second = rotated.body["token"].as_str().unwrap();
    assert_ne!(second, first);
    assert_eq!(std::fs::read_to_string(cluster.dir.path().join("token")).unwrap().trim(), second);
    assert_eq!((cluster.join_status(&first).await, cluster.join_status(second).await), (401, 200));
    assert_eq!(cluster.join_status(&one_day_token).await, 401, "rotation revokes derived tokens");
    assert_eq!(cluster.server.join_token(), second);

    let with_token_flag = Cluster::start_with(|config| config.token = Some("open-sesame".into())).await;
    assert_eq!(
        with_token_flag.call("POST", paths::ROTATE_TOKEN, Value::Null).await.code,
        400,
        "--token disables rotation"
    );
}

#[tokio::test]
async fn tokens_join_only_in_their_role_and_seeds_never() {
    let cluster = Cluster::start().await;
    let create = async |role: &str| {
        let created = cluster.call("POST", paths::TOKENS, json!({"ttlSeconds": 0, "role": role})).await.body;
        assert_eq!((&created["role"], &created["permanent"]), (&json!(role), &json!(true)));
        created["token"].as_str().unwrap().to_owned()
    };
    let file = |name: &str| std::fs::read_to_string(cluster.dir.path().join(name)).unwrap().trim().to_owned();
    let expired = cluster.server.app.pki().join_secrets.server.file_token(api::cluster_api::TokenRole::Server, 0);
    for (case, token, joins_agents, joins_servers) in [
        ("token", file("token"), true, false),
        ("server-token", file("server-token"), false, true),
        ("created for agents", create("agent").await, true, false),
        ("created for servers", create("server").await, false, true),
        ("the agents' seed", file("tls/token.key"), false, false),
        ("the servers' seed", file("tls/server-token.key"), false, false),
        ("expired", expired, false, false),
    ] {
        let joins = (cluster.join_status(&token).await == 200, cluster.joins_servers(&token).await);
        assert_eq!(joins, (joins_agents, joins_servers), "{case}");
    }

    let old = file("server-token");
    let rotated = cluster.call("POST", paths::ROTATE_SERVER_TOKEN, Value::Null).await.body;
    assert_eq!(rotated["token"], file("server-token"));
    assert!(!cluster.joins_servers(&old).await && cluster.joins_servers(&file("server-token")).await);
}

#[tokio::test]
async fn permanent_tokens_of_an_upgraded_cluster_join_until_they_are_ended() {
    let cluster = Cluster::start().await.with_permanent_tokens().await;
    let (first, server_token) = (cluster.server.join_token(), cluster.server.server_token());
    assert!(first.ends_with(".secret-of-token") && cluster.join_status(&first).await == 200);
    assert!(cluster.joins_servers(&server_token).await);

    // A server of the earlier release rotates the token, and then this one.
    cluster.put_raw(keys::JOIN_TOKEN_ROTATION.into(), "00".into()).await;
    assert_eq!(cluster.join_status(&first).await, 401);
    let second = cluster.server.join_token();
    assert_eq!(cluster.call("POST", paths::ROTATE_TOKEN, Value::Null).await.code, 200);
    let third = cluster.server.join_token();
    assert_eq!((cluster.join_status(&second).await, cluster.join_status(&third).await), (401, 200));
    assert_eq!(cluster.token_rows().await, ["token agent true", "server-token server true"]);

    for id in ["token", "server-token"] {
        assert_eq!(cluster.call("DELETE", &paths::token(id), Value::Null).await.code, 200);
    }
    // The trust state outranks files that come back.
    let cluster = cluster.with_permanent_tokens().await;
    assert_eq!(cluster.token_rows().await, ["token agent false", "server-token server false"]);
    assert_eq!((cluster.join_status(&first).await, cluster.join_status(&third).await), (401, 401));
    assert!(!cluster.joins_servers(&server_token).await && cluster.joins_servers(&cluster.server.server_token()).await);
}

#[tokio::test]
async fn ended_secret_of_a_flag_is_refused_until_it_changes() {
    let cluster = Cluster::start_with(|config| config.token = Some("open-sesame".into())).await;
    let ended = cluster.server.join_token();
    assert_eq!(cluster.call("DELETE", &paths::token("token"), Value::Null).await.code, 200);
    let cluster = cluster.restart(|config, _| config.token = Some("open-sesame".into())).await;
    assert_eq!(cluster.join_status(&ended).await, 401);
    let cluster = cluster.restart(|config, _| config.token = Some("new-secret".into())).await;
    assert_eq!(cluster.join_status(&ended.replace("open-sesame", "new-secret")).await, 200);
}

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

#[tokio::test]
async fn bound_tokens_end_with_their_object() {
    let cluster = Cluster::start().await;
    cluster.call("POST", ACCOUNTS, json!({"metadata": {"name": "s"}})).await;
    let mut account_pod = pod("p");
    account_pod["spec"]["serviceAccountName"] = "s".into();
    cluster.call("POST", PODS, account_pod).await;
    cluster.call("POST", "/api/v1/namespaces/default/secrets", json!({"metadata": {"name": "x"}})).await;
    cluster.call("POST", "/api/v1/nodes", json!({"metadata": {"name": "n"}})).await;
    let request_token = async |reference: Value| {
        cluster.call("POST", &format!("{ACCOUNTS}/s/token"), json!({"spec": {"boundObjectRef": reference}})).await
    };
    let reference = |kind: &str, name: &str| json!({"apiVersion": "v1", "kind": kind, "name": name});
    let is_valid = async |token: &str| {
        let mut headers = HeaderMap::new();
        headers.insert("authorization", format!("Bearer {token}").parse().unwrap());
        let app = &cluster.server.app;
        authn::authenticate(&app.authn, &authn::Peer::Tls(None), &headers).await.is_ok()
    };
    for (kind, name, uri) in [
        ("Pod", "p", format!("{PODS}/p?gracePeriodSeconds=0")),
        ("Secret", "x", "/api/v1/namespaces/default/secrets/x".to_owned()),
        ("Node", "n", "/api/v1/nodes/n".to_owned()),
    ] {
        let response = request_token(reference(kind, name)).await;
        let token = response.body["status"]["token"].as_str().unwrap().to_owned();
        assert!(is_valid(&token).await, "{kind}");
        let mut other = reference(kind, name);
        other["uid"] = "another".into();
        assert_eq!(request_token(other).await.code, 409, "{kind}");
        assert_eq!(cluster.call("DELETE", &uri, json!({})).await.code, 200);
        assert!(!is_valid(&token).await, "{kind}: deleting the object revokes the token");
        assert_eq!(request_token(reference(kind, name)).await.code, 404, "{kind}");
    }
    assert_eq!(request_token(reference("ConfigMap", "x")).await.code, 400, "a token cannot be bound to other kinds");
    cluster.call("POST", PODS, pod("q")).await;
    assert_eq!(request_token(reference("Pod", "q")).await.code, 400, "nor to another account's pod");
}

#[tokio::test]
async fn token_is_limited_by_audience_and_expiry() {
    let cluster = Cluster::start().await;
    let token = async |audiences: Value| {
        let created =
            cluster.call("POST", &format!("{ACCOUNTS}/default/token"), json!({"spec": {"audiences": audiences}})).await;
        created.body["status"]["token"].as_str().unwrap().to_owned()
    };
    let (for_api, vault) = (token(json!([])).await, token(json!(["vault"])).await);
    assert_eq!(
        (get_with_token(&cluster, &for_api, "/api").await.code, get_with_token(&cluster, &vault, "/api").await.code),
        (200, 401)
    );
    for (token, is_valid) in [(&vault, true), (&for_api, false)] {
        let review = json!({"spec": {"token": token, "audiences": ["vault"]}});
        let reviewed = cluster.call("POST", "/apis/authentication.k8s.io/v1/tokenreviews", review).await.body;
        assert_eq!(reviewed["status"]["authenticated"] == true, is_valid, "{reviewed}");
    }
    // The API issues no token shorter than ten minutes, so sign one directly.
    let mut claims: authn::Claims = serde_json::from_value(jwt::Jwt::read(&for_api).unwrap().claims).unwrap();
    for (expires, code) in [(claims.exp, 200), (clock::seconds() - 1, 401)] {
        claims.exp = expires;
        let token = authn::sign(&cluster.server.app.pki().service_account_key, &claims);
        assert_eq!(get_with_token(&cluster, &token, "/api").await.code, code);
    }
}

#[tokio::test]
async fn rejects_bootstrap_token_when_secret_is_deleted() {
    let (cluster, secrets) = (Cluster::start().await, "/api/v1/namespaces/kube-system/secrets");
    let data =
        json!({"token-id": "abcdef", "token-secret": "0123456789abcdef", "usage-bootstrap-authentication": "true"});
    let secret = json!({"metadata": {"name": "bootstrap-token-abcdef"}, "type": "bootstrap.kubernetes.io/token", "stringData": data});
    assert_eq!(cluster.call("POST", secrets, secret).await.code, 201);
    let denied = get_with_token(&cluster, "abcdef.0123456789abcdef", PODS).await;
    assert!(denied.body["message"].as_str().unwrap().contains("User \"system:bootstrap:abcdef\" cannot list"));
    assert_eq!(get_with_token(&cluster, "abcdef.0123456789abcdee", PODS).await.code, 401);
    assert_eq!(cluster.call("DELETE", &format!("{secrets}/bootstrap-token-abcdef"), json!({})).await.code, 200);
    assert_eq!(get_with_token(&cluster, "abcdef.0123456789abcdef", PODS).await.code, 401);
}

#[tokio::test]
async fn validates_token_expiration_and_audiences() {
    let cluster = Cluster::start().await;
    cluster.call("POST", ACCOUNTS, json!({"metadata": {"name": "s"}})).await;
    for (spec, code) in [
        (json!({"expirationSeconds": 1}), 422),
        (json!({"expirationSeconds": -600}), 422),
        (json!({"expirationSeconds": 599}), 422),
        (json!({"expirationSeconds": i64::MAX}), 422),
        (json!({"expirationSeconds": (1_i64 << 32) + 1}), 422),
        (json!({"expirationSeconds": "600"}), 400),
        (json!({"audiences": "vault"}), 400),
        (json!({"expirationSeconds": 600}), 201),
        (json!({"expirationSeconds": 3_596_400, "audiences": ["vault", "x"]}), 201),
        (json!({}), 201),
    ] {
        let response = cluster.call("POST", &format!("{ACCOUNTS}/s/token"), json!({"spec": spec})).await;
        assert_eq!(response.code, code, "{spec}: {}", response.body);
        if code == 201 {
            let granted = response.body["spec"]["expirationSeconds"].as_i64();
            assert_eq!(granted, Some(spec["expirationSeconds"].as_i64().unwrap_or(3600)), "{spec}");
        }
        if code == 422 {
            assert_eq!(response.body["details"]["causes"][0]["field"], "spec.expirationSeconds");
        }
    }
    assert_eq!(meta::name(&cluster.get(&format!("{ACCOUNTS}/s"), "").await.body), "s");
}

impl Cluster {
    pub(super) async fn token(&self, seconds: i64) -> String {
        let spec = json!({"spec": {"expirationSeconds": seconds}});
        let response = self.call("POST", &format!("{ACCOUNTS}/default/token"), spec).await;
        response.body["status"]["token"].as_str().expect("a token").to_owned()
    }

    pub(super) async fn accepts(&self, token: &str) -> bool {
        let identity = authn::authenticate_token(&self.server.app.authn, token, &[request::user::ISSUER]).await;
        identity.expect("authentication completes").is_some()
    }

    /// Calls a signing key endpoint, and returns the keys that it lists, newest first.
    pub(super) async fn signing(&self, method: &str, path: &str) -> Vec<Value> {
        let response = self.call(method, path, Value::Null).await;
        assert_eq!(response.code, 200, "{}", response.body);
        response.body["keys"].as_array().expect("keys").clone()
    }
}

#[tokio::test]
async fn first_issuer_signs_and_earlier_tokens_stay_valid() {
    const KEYS: &str = "https://keys.example/jwks";
    let with_issuers = async |cluster: Cluster, issuers: &[&str]| {
        let issuers: Vec<String> = issuers.iter().map(|issuer| (*issuer).to_owned()).collect();
        let tokens = authn::TokenOptions::of_cluster(&issuers, &[], Some(KEYS.to_owned()));
        cluster.restart(|config, _| config.access.tokens = tokens).await
    };
    let is_valid = async |cluster: &Cluster, token: &str| get_with_token(cluster, token, "/api").await.code == 200;
    let cluster = Cluster::start().await;
    let of_default = cluster.token(3600).await;
    let cluster = with_issuers(cluster, &["https://a.example"]).await;
    let of_a = cluster.token(3600).await;

    let cluster = with_issuers(cluster, &["https://b.example", "https://a.example"]).await;
    let of_b = cluster.token(3600).await;
    let claims = jwt::Jwt::read(&of_b).unwrap().claims;
    assert_eq!(claims["iss"], "https://b.example");
    assert_eq!(claims["aud"], json!(["https://b.example", "https://a.example", request::user::ISSUER]));
    for token in [&of_default, &of_a, &of_b] {
        assert!(is_valid(&cluster, token).await);
    }
    let document = cluster.get("/.well-known/openid-configuration", "").await.body;
    assert_eq!([&document["issuer"], &document["jwks_uri"]], ["https://b.example", KEYS]);
    assert_eq!(cluster.server.app.authn.tokens.secret_issuer(), request::user::ISSUER);

    let cluster = with_issuers(cluster, &["not-a-url"]).await;
    assert!(is_valid(&cluster, &of_default).await && !is_valid(&cluster, &of_a).await);
    assert_eq!(cluster.get("/.well-known/openid-configuration", "").await.code, 404);
}

const DAY: i64 = 24 * 3600;

#[tokio::test]
async fn rotation_keeps_old_keys_for_their_tokens() {
    let cluster = Cluster::start().await;
    let other = start(peer_data_dir(&cluster), cluster.server.app.storage.store.raw().clone(), &["secrets"]).await;
    let old = cluster.token(3600).await;
    let first = cluster.signing("GET", paths::SIGNING).await;
    assert_eq!((first.len(), &first[0]["replaced"]), (1, &Value::Null));
    assert_eq!(cluster.signing("POST", paths::ROTATE_SIGNING).await.len(), 2);
    let new = cluster.token(3600).await;
    // A JWT's first part is its header, which has the key ID.
    assert_ne!(old.split('.').next(), new.split('.').next(), "each names its key");
    // The other server loads the key when it first sees a token signed with it.
    for token in [&new, &old] {
        assert!(other.accepts(token).await && cluster.accepts(token).await);
    }
    assert_eq!(new.split('.').next(), other.token(3600).await.split('.').next());
    let published = other.get("/openid/v1/jwks", "").await.body["keys"].as_array().unwrap().len();
    assert_eq!(published, 2, "the JWKS has both keys");

    let cluster = start(peer_data_dir(&cluster), cluster.server.app.storage.store.raw().clone(), &["secrets"]).await;
    assert!(cluster.accepts(&old).await && cluster.accepts(&new).await, "both keys survive a restart");
    let (keys_before, now) = (cluster.signing("GET", paths::SIGNING).await, clock::seconds());
    let key_path = |nth: usize| paths::signing_key(keys_before[nth]["id"].as_str().unwrap());
    assert_eq!(cluster.call("DELETE", &key_path(0), Value::Null).await.code, 400, "the active key cannot be removed");
    assert_eq!(cluster.call("DELETE", &paths::signing_key("none"), Value::Null).await.code, 404);
    cluster.server.app.authn.signing_keys.reconcile(now + DAY).await.unwrap();
    assert!(cluster.accepts(&old).await);
    cluster.server.app.authn.signing_keys.reconcile(now + 3 * DAY).await.unwrap();
    assert!(!cluster.accepts(&old).await && !other.accepts(&old).await, "the old key has expired");
    assert!(cluster.accepts(&new).await);
    cluster.server.app.authn.signing_keys.reconcile(now + 366 * DAY).await.unwrap();
    let keys = cluster.signing("GET", paths::SIGNING).await;
    assert_eq!((keys.len(), &keys[1]["id"]), (2, &keys_before[0]["id"]), "the key is rotated automatically");
    assert_eq!([&keys[0]["signs"], &keys[1]["signs"]], [false, true], "the next key is published before it signs");
    assert_eq!(new.split('.').next(), cluster.token(3600).await.split('.').next());
    assert_eq!(cluster.signing("POST", paths::ROTATE_SIGNING).await.len(), 3);
    assert_eq!(cluster.signing("DELETE", &key_path(0)).await.len(), 2);
    assert!(!cluster.accepts(&new).await, "removing a key invalidates its tokens");

    let anonymous = cluster.call_as(Identity::anonymous(), "GET", paths::SIGNING, "", "").await;
    assert_eq!(anonymous.code, 401);
}

#[tokio::test]
async fn old_keys_wait_for_long_lived_tokens() {
    let cluster = Cluster::start().await;
    let (signing, now) = (cluster.server.app.authn.signing_keys.clone(), clock::seconds());
    let one_year_token = cluster.token(365 * DAY).await;
    cluster.signing("POST", paths::ROTATE_SIGNING).await;
    let secret = json!({"metadata": {"name": "t", "annotations": {"kubernetes.io/service-account.name": "default"}},
        "type": "kubernetes.io/service-account-token"});
    let secrets = "/api/v1/namespaces/default/secrets";
    assert_eq!(cluster.call("POST", secrets, secret).await.code, 201);
    cluster.signing("POST", paths::ROTATE_SIGNING).await;
    signing.reconcile(now + 3 * DAY).await.unwrap();
    let keys = cluster.signing("GET", paths::SIGNING).await;
    assert_eq!((keys.len(), &keys[1]["secrets"]), (3, &json!(["default/t"])), "one for a year, one for a secret");
    assert!(cluster.accepts(&one_year_token).await);
    assert_eq!(cluster.call("DELETE", &format!("{secrets}/t"), json!({})).await.code, 200);
    signing.reconcile(now + 3 * DAY).await.unwrap();
    let remaining = cluster.signing("GET", paths::SIGNING).await;
    assert_eq!(remaining.iter().map(|key| &key["id"]).collect::<Vec<_>>(), [&keys[0]["id"], &keys[2]["id"]]);
}

#[tokio::test]
async fn token_request_checks_uid_and_attestations() {
    let (cluster, accounts) = (Cluster::start().await, "/api/v1/namespaces/default/serviceaccounts");
    let account = cluster.call("POST", accounts, json!({"metadata": {"name": "a"}})).await.body;
    for (request, code) in [
        (json!({"metadata": {"uid": account["metadata"]["uid"]}, "spec": {}}), 201),
        (json!({"metadata": {"uid": "other"}, "spec": {}}), 409),
        (json!({"spec": {"attestations": {"a": ["b"]}}}), 422),
    ] {
        assert_eq!(cluster.call("POST", &format!("{accounts}/a/token"), request.clone()).await.code, code, "{request}");
    }
}
