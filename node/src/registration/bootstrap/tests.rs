use std::{os::unix::fs::PermissionsExt, sync::Arc};

use api::cluster_api::{NodeNetwork, Trust};
use rcgen::{BasicConstraints, CertifiedIssuer, IsCa};
use rustls::pki_types::{CertificateDer, pem::PemObject};

use super::{transport::default_port_hint, *};
use crate::registration::cert_rotation::tests::{Issuer, issuer, leaf};

#[test]
fn validates_token_format() {
    let hash = "ab".repeat(32);
    assert_eq!(Token::parse(&format!(" m8s1.{hash}.s.e.c\n")).map(|t| t.ca_hash).ok(), Some(hash.clone()));
    for bad in ["", "m8s1", "m8s1.ab.c", &format!("m8s2.{hash}.x"), &format!("m8s1.{hash}."), &"x".repeat(70)] {
        assert!(Token::parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn hints_at_missing_port() {
    for (server, has_hint) in [("https://10.0.0.1", true), ("https://[fd00::1]/", true), ("https://m:6443", false)] {
        assert_eq!(default_port_hint(server).contains("443"), has_hint, "{server}");
    }
}

/// `agent`, in a temporary data directory.
struct AgentDir {
    path: PathBuf,
    _data_dir: tempfile::TempDir,
}

impl AgentDir {
    fn create() -> AgentDir {
        let data_dir = tempfile::tempdir().expect("a directory");
        let path = Paths::new(data_dir.path()).agent_dir();
        fs::create_dir(&path).expect("made");
        AgentDir { path, _data_dir: data_dir }
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

fn issued(name: &str, ip: &str) -> Identity {
    let mut params = CertificateParams::new(vec!["ca".to_owned()]).expect("parameters");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA");
    let key = KeyPair::generate().expect("a key");
    let mut leaf = CertificateParams::new(vec![name.to_owned(), ip.to_owned()]).expect("parameters");
    leaf.distinguished_name.push(DnType::CommonName, format!("system:node:{name}"));
    leaf.not_before = rcgen::date_time_ymd(2026, 1, 1);
    leaf.not_after = rcgen::date_time_ymd(2027, 1, 1);
    Identity {
        certificate: leaf.signed_by(&key, &ca).expect("a certificate").pem(),
        serving: None,
        key: key.serialize_pem(),
        ca: ca.pem(),
        trust: Trust::default(),
        cluster: NodeNetwork {
            cluster_cidr: "10.244.0.0/16".to_owned(),
            service_cidr: "10.96.0.0/16".to_owned(),
            cluster_dns: IpAddr::from([10, 96, 0, 10]),
            cluster_domain: "cluster.local".to_owned(),
        },
    }
}

#[test]
fn node_keeps_its_name_with_the_key_directory_of_another() {
    let data_dir = tempfile::tempdir().expect("a directory");
    let dir = Paths::new(data_dir.path()).agent_dir();
    fs::create_dir(&dir).expect("made");
    record_name(&dir, "n1").expect("written");
    for (name, is_kept) in [("n1", true), ("n2", false)] {
        save(&dir, &issued(name, "192.0.2.1")).expect("saved");
        key_files::set_aside_foreign_keys(data_dir.path()).expect("checked");
        assert_eq!(load(&dir).expect("readable").is_some(), is_kept, "{name}");
        assert_eq!(stored_node_name(data_dir.path()).expect("readable").as_deref(), Some("n1"));
    }
}

#[test]
fn reuses_stored_certificate_while_usable() {
    let tmp = AgentDir::create();
    assert!(load(tmp.path()).expect("readable").is_none());
    save(tmp.path(), &issued("n1", "192.0.2.1")).expect("saved");
    let mode = fs::metadata(tmp.path().join(IDENTITY_FILE)).expect("a file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let stored = load(tmp.path()).expect("readable").expect("a complete identity");
    let hash = hex::encode(Sha256::digest(first_der(&stored.ca).expect("a CA")));
    let matching = Token { text: String::new(), ca_hash: hash };
    let other = Token { text: String::new(), ca_hash: "00".repeat(32) };
    // (name, address, token, now, usable). The certificate is valid during 2026, and due for renewal from September.
    let table = [
        ("n1", "192.0.2.1", None, "2026-06-01T00:00:00Z", true),
        ("n1", "192.0.2.1", Some(&matching), "2026-06-01T00:00:00Z", true),
        ("n1", "192.0.2.1", Some(&matching), "2026-11-01T00:00:00Z", false),
        ("n1", "192.0.2.1", Some(&matching), "2025-12-31T00:00:00Z", false),
        ("n1", "192.0.2.1", None, "2025-12-31T00:00:00Z", true),
        ("n1", "192.0.2.1", None, "2026-11-01T00:00:00Z", true),
        ("n1", "192.0.2.1", None, "2027-01-02T00:00:00Z", false),
        ("n1", "192.0.2.1", Some(&other), "2026-06-01T00:00:00Z", false),
        ("n1", "192.0.2.2", None, "2026-06-01T00:00:00Z", false),
    ];
    for (name, ip, token, now, expected) in table {
        let join_params = JoinParams {
            servers: &[],
            token: None,
            node_name: name,
            node_ip: ip.parse().expect("an address"),
            dir: PathBuf::new(),
        };
        let now = now.parse().expect("a time");
        assert_eq!(is_usable(&stored, &join_params, token, now), expected, "{name} {ip} {now}");
    }
    assert!(is_for_node(&stored, "n1") && !is_for_node(&stored, "n2"));
}

#[test]
fn backdating_does_not_advance_renewal() {
    let mut params = CertificateParams::default();
    params.not_before = rcgen::date_time_ymd(2026, 1, 1);
    params.not_after = rcgen::date_time_ymd(2036, 1, 1);
    let certificate = params.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate");
    assert_eq!(renewal_time(&certificate.pem()).expect("a time").to_string(), "2035-09-01T00:00:00Z");
}

#[test]
fn remembers_joined_node_name() {
    let tmp = tempfile::tempdir().expect("a directory");
    let tmp = tmp.path();
    assert_eq!(stored_node_name(tmp).expect("readable"), None);
    let (hollow, real) = (Paths::hollow(tmp), Paths::new(tmp).agent_dir());
    // The agent `a` joins its first hollow node as `hollow-0.a`.
    for (dir, joined, name) in [(hollow, "hollow-0.a", "a"), (real, "n1", "n1")] {
        save(&dir, &issued(joined, "192.0.2.1")).expect("saved");
        assert_eq!(stored_node_name(tmp).expect("readable").as_deref(), Some(name));
    }
}

#[test]
fn rejoin_keeps_cluster_cidrs() {
    let with_cidr = |identity: &Identity, cidr: &str| {
        let cluster = NodeNetwork { cluster_cidr: cidr.to_owned(), ..identity.cluster.clone() };
        Identity { cluster, ..identity.clone() }
    };
    let (current, other) = (issued("n1", "192.0.2.1"), issued("n1", "192.0.2.1"));
    let dual_stack = "10.244.0.0/16,fd00:10:244::/56";
    for (before, cidr) in [(Some(current.clone()), "10.244.0.0/16"), (Some(other), dual_stack), (None, dual_stack)] {
        assert_eq!(keep_cluster_settings(before, with_cidr(&current, dual_stack)).cluster.cluster_cidr, cidr);
    }
}

#[test]
fn certificate_and_key_are_replaced_together() {
    let tmp = AgentDir::create();
    let (old, next) = (issued("n1", "192.0.2.1"), issued("n1", "192.0.2.1"));
    let key = || load(tmp.path()).expect("readable").map(|stored| (stored.certificate, stored.key));
    let cert_and_key = |identity: &Identity| Some((identity.certificate.clone(), identity.key.clone()));
    save(tmp.path(), &old).expect("saved");
    // Simulate a failed write: a directory in place of the temporary file.
    let blocked = key_files::in_dir(tmp.path(), IDENTITY_FILE).stored_path().with_extension("json.next");
    fs::create_dir(&blocked).expect("made");
    assert!(save(tmp.path(), &next).is_err());
    assert_eq!(key(), cert_and_key(&old));
    fs::remove_dir(&blocked).expect("removed");
    save(tmp.path(), &next).expect("saved");
    assert_eq!((key(), fs::read_dir(tmp.path()).expect("a directory").count()), (cert_and_key(&next), 1));
}

#[test]
fn matches_node_ip_against_serving_certificate() {
    let tmp = AgentDir::create();
    let serving = issued("n1", "192.0.2.7").certificate;
    save(tmp.path(), &Identity { serving: Some(serving.clone()), ..issued("n1", "192.0.2.1") }).expect("saved");
    let stored = load(tmp.path()).expect("readable").expect("a complete identity");
    assert_eq!(stored.serving(), serving);
    let join_params = |ip: &str| JoinParams {
        servers: &[],
        token: None,
        node_name: "n1",
        node_ip: ip.parse().expect("an address"),
        dir: PathBuf::new(),
    };
    let now = "2026-06-01T00:00:00Z".parse().expect("a time");
    assert!(is_usable(&stored, &join_params("192.0.2.7"), None, now));
    assert!(!is_usable(&stored, &join_params("192.0.2.1"), None, now));
}

/// A server that rejects clients without a certificate.
async fn serve_requiring_client_cert(ca: &Issuer) -> String {
    let server_identity = leaf(ca, "server");
    let roots = [CertificateDer::from(first_der(&ca.pem()).expect("a CA"))];
    let mut store = rustls::RootCertStore::empty();
    store.add_parsable_certificates(roots);
    let verifier =
        rustls::server::WebPkiClientVerifier::builder_with_provider(store.into(), utils::tls::provider().into())
            .allow_unauthenticated();
    let key = rustls::pki_types::PrivateKeyDer::from_pem_slice(server_identity.key.as_bytes()).expect("a key");
    let config = utils::tls::server_builder()
        .with_client_cert_verifier(verifier.build().expect("a verifier"))
        .with_single_cert(vec![first_der(&server_identity.certificate).expect("a certificate").into()], key)
        .expect("a configuration");
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("https://{}", listener.local_addr().expect("an address"));
    let mut success_body = serde_json::to_value(&server_identity.cluster).expect("JSON");
    (success_body["certificate"], success_body["ca"]) = ("new".into(), ca.pem().into());
    success_body["servingCertificate"] = "new".into();
    success_body["trust"] = serde_json::json!(Trust::default());
    success_body["servers"] = serde_json::json!([]);
    let ca = ca.pem();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(stream).await else { continue };
            let response = match stream.get_ref().1.peer_certificates() {
                Some(_) => (http::StatusCode::OK, success_body.to_string()),
                None => (http::StatusCode::FORBIDDEN, r#"{"message": "node already exists"}"#.to_owned()),
            };
            let ca = ca.clone();
            let router = axum::Router::new()
                .route("/cacerts", axum::routing::get(|| async { ca }))
                .route(paths::JOIN, axum::routing::post(|| async { response }));
            let service = hyper_util::service::TowerToHyperService::new(router);
            let builder = hyper_util::server::conn::auto::Builder::new(hyper_util::rt::TokioExecutor::new());
            tokio::spawn(async move {
                let _ = builder.serve_connection(hyper_util::rt::TokioIo::new(stream), service).await;
            });
        }
    });
    url
}

#[tokio::test]
async fn reports_join_outcomes() {
    utils::tls::install_provider();
    let (ca, other) = (issuer(), issuer());
    let token =
        |ca: &Issuer| format!("m8s1.{}.secret", hex::encode(Sha256::digest(first_der(&ca.pem()).expect("a CA"))));
    let servers = [serve_requiring_client_cert(&ca).await, serve_requiring_client_cert(&ca).await];
    let [tmp, new, moved, renamed] = [(); 4].map(|()| AgentDir::create());
    for dir in [&tmp, &moved] {
        save(dir.path(), &leaf(&ca, "system:node:n1")).expect("saved");
    }
    save(renamed.path(), &leaf(&ca, "system:node:host")).expect("saved");
    // (identity directory, token, part of the outcome). "new" is the certificate that the server issues, and "node
    // already exists" its refusal.
    for (dir, token, expected) in [
        (new.path(), Some(token(&ca)), "node already exists"),
        // The node's IP has changed and it has no token, so it authenticates with its certificate.
        (moved.path(), None, "new"),
        (new.path(), None, "give --token"),
        (renamed.path(), None, "start it with --node-name host"),
        // It has no node secret, and its IP has changed.
        (tmp.path(), Some(token(&ca)), "new"),
        (new.path(), Some(token(&other)), "belongs to a different cluster than the token"),
    ] {
        let join_params = JoinParams {
            servers: &servers,
            token: token.as_deref(),
            node_name: "n1",
            node_ip: IpAddr::from([192, 0, 2, 9]),
            dir: dir.to_owned(),
        };
        let joined =
            tokio::time::timeout(Duration::from_secs(20), load_or_join(&join_params)).await.expect("the join finishes");
        let outcome = joined.map_or_else(|error| error.to_string(), |identity| identity.certificate);
        assert!(outcome.contains(expected), "{outcome}");
    }
}

#[test]
fn node_secret_is_stable() {
    let tmp = tempfile::tempdir().expect("a directory");
    let dir = tmp.path().join("agent");
    let first = secret(&dir).expect("a secret");
    assert_eq!((first.len(), secret(&dir).expect("the same")), (64, first.clone()));
    let mode = fs::metadata(dir.join(SECRET_FILE)).expect("a file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_ne!(secret(&tmp.path().join("other")).expect("a secret"), first);
}

#[tokio::test]
async fn node_without_its_identity_keeps_its_name_and_changes_nothing() {
    utils::tls::install_provider();
    let ca = issuer();
    let servers = [serve_requiring_client_cert(&ca).await];
    let token = format!("m8s1.{}.secret", ca_hash(&ca.pem()).expect("a CA"));
    let data_dir = tempfile::tempdir().expect("a directory");
    let dir = Paths::new(data_dir.path()).agent_dir();
    record_name(&dir, "n1").expect("written");
    assert_eq!(stored_node_name(data_dir.path()).expect("readable").as_deref(), Some("n1"));
    for (token, expected) in [(None, "identity.json is missing"), (Some(token.as_str()), "secret is missing")] {
        let node_ip = IpAddr::from([192, 0, 2, 9]);
        let join_params = JoinParams { servers: &servers, token, node_name: "n1", node_ip, dir: dir.clone() };
        let error = load_or_join(&join_params).await.expect_err("refused");
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(fs::read_dir(&dir).expect("listed").count(), 1);
    }
}
