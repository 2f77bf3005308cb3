//! The rotation of all credentials on one server.

use api::cluster_api::paths;
use base64::{Engine, prelude::BASE64_STANDARD};

use super::{
    certificates::{admin, wait_for},
    network::https,
    *,
};
use crate::{
    request::user::NODES,
    trust::{credentials::unattended, key_revocation::KeyRevocation},
};

const TOKEN_REQUEST: &str = "/api/v1/namespaces/default/serviceaccounts/app/token";
const TOKEN_SECRETS: &str = "/api/v1/namespaces/default/secrets";
const CSRS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const NODE_SECRET: &str = "0123456789abcdef0123456789abcdef";

#[tokio::test]
async fn rotation_hands_out_nothing_that_outlasts_it() {
    let cluster = Cluster::start().await;
    let account = json!({"metadata": {"name": "app"}});
    assert_eq!(cluster.call("POST", "/api/v1/namespaces/default/serviceaccounts", account).await.code, 201);
    let join_token = cluster.server.join_token();
    assert_eq!(join(&cluster, Identity::anonymous(), &join_token, "a", NODE_SECRET).await, 200);
    create_token_secret(&cluster, "before").await;
    let mut tokens = vec![secret_token(&cluster, "before").await, create_bootstrap_token(&cluster, "before").await];
    assert_eq!(accepted(&cluster, &tokens).await, 2);
    let spec = json!({"request": BASE64_STANDARD.encode(csr()), "usages": ["client auth"],
        "signerName": "kubernetes.io/kube-apiserver-client"});
    assert_eq!(cluster.call("POST", CSRS, json!({"metadata": {"name": "c"}, "spec": spec})).await.code, 201);
    wait_for(&cluster, paths::CERTIFICATES, |list| list[0]["user"] == "minik8s-admin").await;
    // The CA of this rotation may have leaked too.
    assert_eq!(cluster.call("POST", paths::CA, json!({"version": 0})).await.code, 200);
    let leaked_admin = admin(&cluster);

    for step in ["revoke", "encryption", "ca", "signing", "tokens"] {
        let status = advance_to(&cluster, step).await;
        let abort = json!({"version": status["version"], "abort": true});
        assert_eq!(cluster.call("POST", paths::CA, abort).await.code, 503, "{step}");
        for (method, path) in [
            ("GET", paths::SNAPSHOT),
            ("POST", paths::SERVERS),
            ("POST", paths::SERVER_SETTINGS),
            ("POST", paths::TOKENS),
        ] {
            assert_eq!(as_admin(&cluster, method, path).await.code, 503, "{step}: {path}");
        }
        let refusal = cluster.server.etcd_cluster().archive().await.err();
        assert!(format!("{refusal:?}").contains("rotate-credentials"), "{step}: {refusal:?}");
        assert_eq!(approve(&cluster).await, 503, "{step}");
        let node = || Identity { user: "system:node:a".into(), groups: vec![NODES.into()], ..Identity::default() };
        assert_eq!(join(&cluster, node(), "", "a", &"f".repeat(32)).await, 503, "{step}: a forged certificate");
        assert_eq!(join(&cluster, node(), "", "a", NODE_SECRET).await, 200, "{step}");
        assert_eq!(join(&cluster, Identity::anonymous(), &join_token, "b", NODE_SECRET).await, 401, "{step}");

        let issued = as_admin(&cluster, "POST", TOKEN_REQUEST).await;
        assert_eq!(issued.code, if step == "signing" { 429 } else { 201 }, "{step}");
        match step {
            "revoke" => {
                let request = Request::get(PODS).header("host", "h").body(Body::empty()).unwrap();
                let response = https(&cluster, Some(&leaked_admin)).await.send_request(request).await.unwrap();
                assert_eq!(response.status(), 401);
            }
            "ca" => tokens.push(issued.body["status"]["token"].as_str().unwrap().to_owned()),
            "signing" => {
                create_token_secret(&cluster, "during").await;
                assert_eq!(secret_token(&cluster, "during").await, "");
                assert_eq!(secret_token(&cluster, "before").await, tokens[0]);
                tokens.push(create_bootstrap_token(&cluster, "during").await);
                assert_eq!(accepted(&cluster, &tokens).await, 2, "only the bootstrap tokens are refused yet");
            }
            _ => {}
        }
    }

    advance_to(&cluster, "done").await;
    assert_eq!(cluster.server.app.pki().state.former().len(), 2);
    assert_eq!(accepted(&cluster, &tokens).await, 0);
    let renewed = [secret_token(&cluster, "before").await, secret_token(&cluster, "during").await];
    assert_eq!(accepted(&cluster, &renewed).await, 2);
    assert_eq!(approve(&cluster).await, 200);
}

#[tokio::test]
async fn leader_revokes_the_old_signing_key_if_the_command_has_stopped() {
    let cluster = Cluster::start().await;
    let app = &cluster.server.app;
    let revocation = KeyRevocation::new(&app.trust);
    advance_to(&cluster, "signing").await;
    // The second call leaves the last step to the command.
    for _ in 0..2 {
        unattended::step_if_idle(app, Duration::ZERO).await.unwrap();
        let status = wait_for(&cluster, paths::CREDENTIALS, |it| it["pending"]["servers"] == json!([])).await;
        assert_eq!(status["step"], "tokens");
    }
    tokio::time::timeout(Duration::from_secs(30), KeyRevocation::wait(Some(revocation))).await.expect("streams end");
}

#[tokio::test]
async fn snapshot_from_the_last_step_gets_valid_token_secrets() {
    let cluster = Cluster::start().await;
    let account = json!({"metadata": {"name": "app"}});
    assert_eq!(cluster.call("POST", "/api/v1/namespaces/default/serviceaccounts", account).await.code, 201);
    create_token_secret(&cluster, "before").await;
    advance_to(&cluster, "tokens").await;
    let during = cluster.server.snapshots().take().await.unwrap();
    advance_to(&cluster, "done").await;
    let later = [cluster.server.snapshots().take().await.unwrap().credentials()];
    let (restored, _) = super::carry_over::restore(during, tempfile::tempdir().unwrap(), None, &later).await;
    assert!(restored.accepts(&secret_token(&restored, "before").await).await);
}

/// Posts steps, those of CA rotations too, until the server has confirmed `step`. Returns the status.
async fn advance_to(cluster: &Cluster, step: &str) -> Value {
    let advance = async {
        loop {
            let status = wait_for(cluster, paths::CREDENTIALS, |it| it["pending"]["servers"] == json!([])).await;
            if status["step"] == step {
                return status;
            }
            let is_in_ca_rotation = status["step"] != "done" && status["caStep"] != "done";
            let path = if is_in_ca_rotation { paths::CA } else { paths::CREDENTIALS };
            let response = cluster.call("POST", path, json!({"version": status["version"]})).await;
            assert!(matches!(response.code, 200 | 429), "{}", response.body);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), advance).await.unwrap()
}

async fn as_admin(cluster: &Cluster, method: &str, path: &str) -> TestResponse {
    let request = Request::builder().method(method).uri(path).header("host", "h");
    let body = if method == "POST" { Body::from(r#"{"spec": {}}"#) } else { Body::empty() };
    let request = request.header("content-type", "application/json").body(body).unwrap();
    let response = https(cluster, Some(&admin(cluster))).await.send_request(request).await.unwrap();
    read(response.map(Body::new)).await
}

/// Counts the tokens that authenticate.
async fn accepted(cluster: &Cluster, tokens: &[String]) -> usize {
    let mut count = 0;
    for token in tokens {
        let request = Request::get(PODS).header("host", "h").header("authorization", format!("Bearer {token}"));
        let response = https(cluster, None).await.send_request(request.body(Body::empty()).unwrap()).await.unwrap();
        count += usize::from(response.status() != 401);
    }
    count
}

async fn approve(cluster: &Cluster) -> u16 {
    let approval = json!({"status": {"conditions": [{"type": "Approved", "status": "True"}]}});
    cluster.patch(&format!("{CSRS}/c/approval"), "merge-patch", approval).await.code
}

async fn join(cluster: &Cluster, identity: Identity, token: &str, name: &str, secret: &str) -> u16 {
    let body = json!({"nodeName": name, "nodeIP": "10.0.0.2", "csr": csr(), "secret": secret}).to_string();
    let mut request = Request::post(paths::JOIN);
    if !token.is_empty() {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    cluster.send(identity, request.body(Body::from(body)).unwrap()).await.status().as_u16()
}

async fn create_token_secret(cluster: &Cluster, name: &str) {
    let secret = json!({"type": "kubernetes.io/service-account-token", "immutable": true,
        "metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": "app"}}});
    assert_eq!(cluster.call("POST", TOKEN_SECRETS, secret).await.code, 201);
}

async fn secret_token(cluster: &Cluster, name: &str) -> String {
    let secret = cluster.get(&format!("{TOKEN_SECRETS}/{name}"), "application/json").await.body;
    String::from_utf8(BASE64_STANDARD.decode(secret["data"]["token"].as_str().unwrap_or_default()).unwrap()).unwrap()
}

/// `id` has six letters.
async fn create_bootstrap_token(cluster: &Cluster, id: &str) -> String {
    let metadata = json!({"name": format!("bootstrap-token-{id}"), "finalizers": ["example.org/hold"]});
    let data = json!({"token-id": id, "token-secret": "0123456789abcdef", "usage-bootstrap-authentication": "true"});
    let secret = json!({"metadata": metadata, "type": "bootstrap.kubernetes.io/token", "stringData": data});
    assert_eq!(cluster.call("POST", "/api/v1/namespaces/kube-system/secrets", secret).await.code, 201);
    format!("{id}.0123456789abcdef")
}

fn csr() -> String {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap()
}
