//! Ingresses written for ingress-nginx, served by the whole proxy to a backend that echoes request heads.

use std::{collections::BTreeMap, future::pending, net::SocketAddr, path::PathBuf};

use api::net::gateway::{GatewayGraph, Objects};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use client::{Client, Transport, transport};
use http_body_util::{BodyExt, Full};
use ingress_config::hosts::OWNERS_ANNOTATION;
use rcgen::{CertificateParams, CertifiedIssuer, DnType, KeyPair};
use rustls::{
    pki_types::PrivatePkcs8KeyDer,
    sign::{CertifiedKey, SingleCertAndKey},
};
use serde_json::{Value, from_value, json};
use shared::views::{endpoint_slice::EndpointSlice, service::Service};
use tokio::io::AsyncWriteExt;
use tokio_rustls::{TlsConnector, client::TlsStream};

use api::net::ingress_class::{NGINX_DEFAULTS, NGINX_DEFAULTS_ANNOTATION};
use ingress_config::{Environment, Middlewares};

use super::{ports::PortListeners, *};
use crate::{
    loader::load_all,
    routing::{self, Sources, patterns::Patterns},
};

/// An API server that serves only Secrets, given as their text by name and key.
struct Secrets(Value);

impl Transport for Secrets {
    fn send(&self, request: http::Request<Bytes>) -> transport::ResponseFuture {
        let Some((_, name)) = request.uri().path().split_once("/secrets/") else { return Box::pin(pending()) };
        let data = self.0[name].as_object().into_iter().flatten();
        let data: Value = data.map(|(key, text)| (key, BASE64_STANDARD.encode(text.as_str().expect("text")))).collect();
        let body =
            Full::new(Bytes::from(json!({"data": data}).to_string())).map_err(|never| match never {}).boxed_unsync();
        Box::pin(async move { Ok(http::Response::new(body)) })
    }
}

/// Builds an Ingress from `HOST/PATH` and space-separated `name=value` annotations. Canaries use the Service `new`.
pub(super) fn ingress(url: &str, annotations: &str) -> Value {
    let (host, path) = url.split_at(url.find('/').expect("a path"));
    let service = json!({"name": if annotations.contains("canary") { "new" } else { "web" }, "port": {"number": 80}});
    let pairs = annotations.split(' ').filter_map(|pair| pair.split_once('='));
    let annotations: Value =
        pairs.map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), value)).collect();
    let paths = json!([{"path": path, "pathType": "ImplementationSpecific", "backend": {"service": service}}]);
    json!({"metadata": {"namespace": "n", "name": url, "annotations": annotations},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}}]}})
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    (listener, address)
}

async fn echo(listener: TcpListener, name: &str) -> io::Result<()> {
    loop {
        let ((mut stream, _), mut response) =
            (listener.accept().await?, format!("HTTP/1.0 200 OK\r\n\r\nfrom {name}: ").into_bytes());
        while !response.ends_with(b"\r\n\r\n") {
            response.push(stream.read_u8().await?);
        }
        if response.windows(10).any(|text| text == b"GET /deny ") {
            response[9..12].copy_from_slice(b"418");
        }
        stream.write_all(&response).await?;
    }
}

/// Starts the proxy, and returns its HTTP and HTTPS addresses.
pub(super) async fn start(ingresses: &[Value], secrets: Value) -> (SocketAddr, SocketAddr) {
    start_with(ingresses, secrets, &json!({})).await
}

/// `middlewares` has each spec by its name.
pub(super) async fn start_with(ingresses: &[Value], secrets: Value, middlewares: &Value) -> (SocketAddr, SocketAddr) {
    utils::tls::install_provider();
    let (client, mut services, mut slices) = (Client::new(Secrets(secrets)), Vec::new(), Vec::new());
    for name in ["web", "new"] {
        let (listener, address) = listen().await;
        tokio::spawn(echo(listener, name));
        let metadata = json!({"namespace": "n", "name": name, "labels": {"kubernetes.io/service-name": name}});
        // The Ingresses name the targetPort.
        services.push(json!({"metadata": metadata, "spec": {"ports": [{"port": 8080, "targetPort": 80}]}}));
        slices.push(json!({"metadata": metadata, "addressType": "IPv4", "ports": [{"port": address.port()}],
            "endpoints": [{"addresses": [address.ip()]}]}));
    }
    let proxy = Arc::new(ProxyState::new(&client));
    client.cache::<Service>().preload(from_value(services.into()).expect("services"));
    client.cache::<EndpointSlice>().preload(from_value(slices.into()).expect("slices"));
    let annotations = json!({"minik8s.io/default-certificate": "n/default", OWNERS_ANNOTATION: "{}"});
    let class = json!({"metadata": {"name": "minik8s", "annotations": annotations},
        "spec": {"controller": "minik8s.io/ingress"}});
    let nginx = json!({"metadata": {"name": "nginx", "annotations": {NGINX_DEFAULTS_ANNOTATION: NGINX_DEFAULTS.join(",")}},
        "spec": {"controller": "minik8s.io/ingress"}});
    let classes = [class, nginx].map(|class| from_value(class).expect("a class"));
    let specs = middlewares.as_object().expect("specs").iter().map(|(name, spec)| ("n", name.as_str(), spec));
    let sources = Sources {
        environment: &Environment::new(&classes, Middlewares::new(specs).into()),
        ingresses: &from_value::<Vec<_>>(json!(ingresses)).expect("ingresses"),
        classes: &classes,
        graph: GatewayGraph { objects: &Objects::new(), namespaces: &[] },
        gateway_services: &BTreeMap::new(),
    };
    load_all(&client, &proxy, routing::build(&sources, &mut Patterns::default())).await;
    proxy.auth_secrets.restore(from_value(json!(proxy.auth_secrets.to_saved())).expect("saved secrets"));
    let (listeners, http, https) = (PortListeners::new(proxy, PathBuf::new()), listen().await, listen().await);
    tokio::spawn(serve(http.0, Arc::new(listeners.port_state(80))));
    tokio::spawn(serve(https.0, Arc::new(listeners.port_state(443))));
    (http.1, https.1)
}

fn secret(pair: &rcgen::CertifiedKey<KeyPair>) -> Value {
    json!({"tls.crt": pair.cert.pem(), "tls.key": pair.signing_key.serialize_pem()})
}

/// Sends a request. The response must contain each `|`-separated part of `expected`, or lack it after a `!`.
/// Case does not count.
pub(super) async fn check(mut stream: impl Stream, url: &str, header: &str, expected: &str) {
    let ((host, path), mut response) = (url.split_at(url.find('/').expect("a path")), String::new());
    let head = format!("GET {path} HTTP/1.0\r\nhost: {host}\r\n{header}");
    stream.write_all(format!("{}\r\n\r\n", head.trim_end()).as_bytes()).await.expect("a write");
    timeout(HEADER_TIMEOUT, stream.read_to_string(&mut response)).await.expect("in time").expect("a response");
    for part in expected.split('|') {
        assert_ne!(
            response.to_lowercase().contains(&part.trim_start_matches('!').to_lowercase()),
            part.starts_with('!'),
            "{url} {header}: {part} in {response}"
        );
    }
}

async fn check_http(ingresses: &[(&str, &str)], secrets: Value, cases: &[(&str, &str, &str)]) {
    let ingresses: Vec<Value> = ingresses.iter().map(|(url, annotations)| ingress(url, annotations)).collect();
    let (http, _) = start(&ingresses, secrets).await;
    for (url, header, expected) in cases {
        check(TcpStream::connect(http).await.expect("a connection"), url, header, expected).await;
    }
}

async fn connect_tls(to: SocketAddr, name: &'static str, identity: Option<&CertifiedKey>) -> TlsStream<TcpStream> {
    let config = tls_verify::Verifier::insecure().into_config();
    let config = match identity {
        Some(key) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key.clone()))),
        None => config.with_no_client_auth(),
    };
    let stream = TcpStream::connect(to).await.expect("a connection");
    TlsConnector::from(Arc::new(config)).connect(name.try_into().expect("a name"), stream).await.expect("a handshake")
}

#[tokio::test]
async fn routes_like_ingress_nginx() {
    let ingresses = [
        ("a/index", "server-alias=b,moved from-to-www-redirect=true"),
        ("a/index/café", "denylist-source-range=0.0.0.0/0"),
        ("a/.well-known/acme-challenge/x", "force-ssl-redirect=true"),
        ("a/(app)/(.*)", "rewrite-target=/$2 x-forwarded-prefix=/$1"),
        ("moved/", "permanent-redirect=https://new/x permanent-redirect-code=308"),
        ("slow/", "limit-rpm=1 limit-burst-multiplier=1"),
    ];
    let cases = [
        ("a/index.html", "", "200 OK"),
        ("a/%69ndex", "", "GET /index "),
        ("a/index<`?query=up{job=\"a\"}>%22", "", "GET /index%3C%60?query=up{job=\"a\"}>%22 HTTP/1.1\r\n"),
        ("b/index", "", "200 OK"),
        ("b/index/caf%C3%A9/%ff", "", "403 F"),
        ("www.a/x?y", "", "308 P|location: http://a/x?y"),
        ("a/.well-known/acme-challenge/x", "", "200 OK"),
        ("a/%61pp/x?<", "", "GET /x?< |x-forwarded-prefix: /app\r"),
        ("moved/index?b=1", "", "308 P|location: https://new/x\r"),
        ("slow/", "", "200 OK"),
        ("slow/", "", "200 OK"),
        ("slow/", "", "503 S"),
    ];
    check_http(&ingresses, json!({}), &cases).await;
}

/// For another prefix or a value with spaces, which [`ingress`] cannot take.
fn with_annotation(mut ingress: Value, name: &str, value: &str) -> Value {
    ingress["metadata"]["annotations"][name] = value.into();
    ingress
}

#[tokio::test]
async fn settings_of_a_host_apply_to_all_of_it() {
    let snippet = |url: &str, annotations: &str, text: &str| {
        with_annotation(ingress(url, annotations), "nginx.ingress.kubernetes.io/server-snippet", text)
    };
    let mut moved = ingress("moved/", "permanent-redirect=https://new/");
    moved["spec"]["rules"] = json!([{"host": "moved"}]);
    let auth = "auth-url=http://web.n.svc:8080/check auth-response-headers=x-user";
    let forward = json!({"echo": {"forwardAuth": {"address": "http://web.n:8080/deny"}}});
    let middlewares = "traefik.ingress.kubernetes.io/router.middlewares";
    let limited = with_annotation(ingress("slow/", ""), "haproxy.org/rate-limit-requests", "1");
    let ingresses = [
        moved,
        snippet("shop/shop", "", "location = / { return 302 /shop/; }"),
        snippet("clear/", auth, "more_clear_input_headers X-User;"),
        ingress("clear/open", ""),
        with_annotation(ingress("clear/ops", ""), middlewares, "n-echo@kubernetescrd"),
        snippet("refused/", "", "if ($remote_addr != 192.0.2.1) { rewrite ^ https://new/ redirect; }"),
        ingress("refused/ops", ""),
        snippet("harmless/", "", "if ($https) { add_header A b; }"),
        ingress("harmless/ops", ""),
        with_annotation(limited, "haproxy.org/rate-limit-period", "1h"),
    ];
    let (http, _) = start_with(&ingresses, Value::Null, &forward).await;
    for (url, header, expected) in [
        ("moved/page", "", " 301 |location: https://new/"),
        ("shop/", "", " 302 |location: http://shop/shop/"),
        ("shop/other", "", " 404 "),
        ("shop/shop/a", "", "from web"),
        ("clear/open", "x-user: forged", "from web|!forged"),
        ("clear/ops", "x-user: forged", "GET /deny |!forged"),
        ("refused/ops", "", " 500 |server-snippet"),
        ("harmless/ops", "", "from web"),
        ("slow/", "", " 200 "),
        ("slow/", "", " 429 "),
    ] {
        check(TcpStream::connect(http).await.expect("a connection"), url, header, expected).await;
    }
}

#[tokio::test]
async fn basic_auth_combines_with_other_guards() {
    let hash = "$apr1$example$/Ku3Ni4JFxMRp4.WzVOoz1";
    let secrets = json!({"file": {"auth": format!("# staff\nann:{hash}\r\n")}, "map": {"ann": hash}});
    let ingresses = [
        ("a/", ""),
        ("a/file", "auth-type=basic auth-secret=file auth-realm=a\"b satisfy=any"),
        ("a/map", "auth-type=basic auth-secret=n/map auth-secret-type=auth-map"),
        ("a/empty", "auth-type=basic auth-secret=empty"),
        ("a/all", "auth-type=basic auth-secret=file allowlist-source-range=10.0.0.1"),
        ("a/far", "auth-type=basic auth-secret=file allowlist-source-range=10.0.0.1 satisfy=any"),
        ("a/near", "auth-url=http://no.n.svc auth-response-headers=user allowlist-source-range=127.0.0.1 satisfy=any"),
        ("a/alone", "allowlist-source-range=10.0.0.1 satisfy=any"),
    ];
    let [right, wrong] =
        ["ann:secret", "ann:other"].map(|pair| format!("authorization: Basic {}", BASE64_STANDARD.encode(pair)));
    let cases = [
        ("a/file", "", r#"401 U|Basic realm="a\"b""#),
        ("a/file", &right, "200 OK|!authorization"),
        ("a/file", &wrong, "401 U"),
        ("a/%66ile", "", "401 U"),
        ("a//file", "", "401 U"),
        ("a/map", &right, "200 OK"),
        ("a/empty", &right, "503 S"),
        ("a/all", &right, "403 F"),
        ("a/far", "", "401 U"),
        ("a/far", &right, "200 OK"),
        ("a/near", "user: forged", "200 OK|!forged"),
        ("a/alone", "", "403 F"),
    ];
    check_http(&ingresses, secrets, &cases).await;
}

#[tokio::test]
async fn canary_is_selected_by_header_then_cookie_then_weight() {
    let ingresses = [
        ("a/", "canary=true canary-weight=100 canary-by-header=try canary-by-cookie=try"),
        ("a/", ""),
        ("b/", "canary=true canary-by-header=try canary-by-header-pattern=^v2"),
        ("b/", ""),
        ("guarded/", "canary=true canary-weight=100 allowlist-source-range=10.0.0.1"),
        ("guarded/", ""),
        ("any/", "canary=true canary-weight=100 auth-url=http://no.n.svc"),
        ("any/", "auth-url=http://no.n.svc allowlist-source-range=127.0.0.1 satisfy=any"),
        ("alias/", "canary=true canary-weight=100"),
        ("c/", "server-alias=alias"),
    ];
    let cases = [
        ("a/", "", "from new"),
        ("a/", "cookie: try=never", "from web"),
        ("a/", "cookie: try=never\r\ntry: always", "from new"),
        ("b/", "try: always", "from web"),
        ("b/", "try: v21", "from new"),
        ("guarded/", "", "from web"),
        ("any/", "", "from web"),
        ("alias/", "", "from web"),
    ];
    check_http(&ingresses, json!({}), &cases).await;
}

#[tokio::test]
async fn session_stays_on_its_side_of_a_canary() {
    let ingresses = [
        ("half/", "canary=true canary-weight=50 canary-by-header=try"),
        ("half/", "affinity=cookie session-cookie-name=s"),
        ("undone/", "canary=true canary-weight=0"),
        ("undone/", "affinity=cookie session-cookie-name=s"),
        ("legacy/", "canary=true canary-weight=999999 canary-weight-total=1000000 affinity-canary-behavior=legacy"),
        ("legacy/", "affinity=cookie session-cookie-name=s"),
    ];
    // These cookies name endpoints that are gone.
    let cases = [
        ("half/", "cookie: s=1", "from web|set-cookie: s=|!set-cookie: s=00"),
        ("half/", "cookie: s=001", "from new|set-cookie: s=00"),
        ("half/", "cookie: s=001\r\ntry: never", "from web"),
        ("undone/", "cookie: s=001", "from web"),
        ("legacy/", "cookie: s=1", "from new"),
    ];
    check_http(&ingresses, json!({}), &cases.repeat(10)).await;
}

#[tokio::test]
async fn certificate_is_selected_by_its_names() {
    let [shared, default] = [["one.test", "*.two.test"], ["x", "y"]]
        .map(|names| rcgen::generate_simple_self_signed(names.map(str::to_owned)).expect("a certificate"));
    let mut one = ingress("one.test/", "");
    one["spec"]["tls"] = json!([{"hosts": ["main.test"], "secretName": "shared"}, {"hosts": ["a.two.test"]}]);
    let (_, https) = start(&[one], json!({"shared": secret(&shared), "default": secret(&default)})).await;
    for (name, expected) in
        [("one.test", &shared), ("a.two.test", &shared), ("main.test", &shared), ("b.a.two.test", &default)]
    {
        let stream = connect_tls(https, name, None).await;
        assert!(stream.get_ref().1.peer_certificates().expect("a chain")[0] == *expected.cert.der(), "{name}");
    }
}

#[tokio::test]
async fn certificate_of_another_namespace_does_not_replace_the_default() {
    let [forged, default] = [["shop.test", "own.test"], ["*.test", "test"]]
        .map(|names| rcgen::generate_simple_self_signed(names.map(str::to_owned)).expect("a certificate"));
    for hosts in [json!(["own.test"]), json!(["own.test", "shop.test"]), json!(["*.test"]), json!([])] {
        let mut tenant = ingress("own.test/", "");
        tenant["metadata"]["namespace"] = json!("tenant");
        tenant["spec"]["tls"] = json!([{"hosts": hosts, "secretName": "forged"}]);
        let secrets = json!({"forged": secret(&forged), "default": secret(&default)});
        let (_, https) = start(&[ingress("shop.test/", ""), tenant], secrets).await;
        for (name, expected) in [("shop.test", &default), ("own.test", &forged)] {
            let stream = connect_tls(https, name, None).await;
            let chain = stream.get_ref().1.peer_certificates().expect("a chain");
            assert!(chain[0] == *expected.cert.der(), "{name} with {hosts}");
        }
    }
}

#[tokio::test]
async fn password_is_not_asked_for_over_http_if_the_host_has_tls() {
    let default = rcgen::generate_simple_self_signed(["*.default.test".to_owned()]).expect("a certificate");
    let basic = "auth-type=basic auth-secret=users";
    let mut ingresses = [
        ingress("listed/", basic),
        ingress("proxied/", &format!("{basic} ssl-redirect=false")),
        ingress("any/", &format!("{basic} satisfy=any allowlist-source-range=10.0.0.0/8")),
        ingress("external/", "auth-url=http://web.n.svc:8080"),
        ingress("sibling/", ""),
        ingress("sibling/admin", basic),
        ingress("a.default.test/", basic),
        ingress("plain/", basic),
    ];
    for with_tls in &mut ingresses[..5] {
        let host = with_tls["spec"]["rules"][0]["host"].clone();
        with_tls["spec"]["tls"] = json!([{"hosts": [host], "secretName": "missing"}]);
    }
    let (http, https) = start(&ingresses, json!({"default": secret(&default), "users": {"auth": "a:{PLAIN}b"}})).await;
    for (url, expected) in [
        ("listed/a?b", "308 P|location: https://listed/a?b|!www-authenticate"),
        ("listed/.well-known/acme-challenge/x", "308 P"),
        ("proxied/", "401 U"),
        ("any/", "308 P"),
        ("external/", "200 OK"),
        ("sibling/", "200 OK"),
        ("sibling/admin", "308 P"),
        ("a.default.test/", "308 P"),
        ("plain/", "401 U"),
    ] {
        check(TcpStream::connect(http).await.expect("a connection"), url, "x-forwarded-proto: https", expected).await;
    }
    check(connect_tls(https, "listed", None).await, "listed/", "", "401 U").await;
}

#[tokio::test]
async fn client_certificate_guards_whole_host() {
    let new_key = || KeyPair::generate().expect("a key");
    let [ca, other_ca] =
        [(); 2].map(|()| CertifiedIssuer::self_signed(CertificateParams::default(), new_key()).expect("a CA"));
    let [ann, bob, stranger] = [("ann", &ca), ("bob", &ca), ("ann", &other_ca)].map(|(name, ca)| {
        let (mut params, key) = (CertificateParams::new([name.to_owned()]).expect("a name"), new_key());
        params.distinguished_name.push(DnType::CommonName, name);
        let signer =
            rustls::crypto::ring::sign::any_supported_type(&PrivatePkcs8KeyDer::from(key.serialize_der()).into());
        CertifiedKey::new(vec![params.signed_by(&key, ca).expect("a certificate").into()], signer.expect("a key"))
    });
    let ingresses = [
        ingress("a/", "auth-tls-secret=n/ca auth-tls-match-cn=CN=ann server-alias=alias"),
        ingress("a/sibling", ""),
        ingress("b/", "auth-tls-secret=other auth-tls-verify-client=optional"),
        ingress("open/", ""),
    ];
    let (http, https) =
        start(&ingresses, json!({"ca": {"ca.crt": ca.pem()}, "other": {"ca.crt": other_ca.pem()}})).await;
    for (name, identity, url, expected) in [
        ("a", Some(&ann), "a/", "ssl-client-verify: SUCCESS|ssl-client-subject-dn: CN=ann|!forged"),
        ("a", Some(&bob), "a/", "403 F"),
        ("a", Some(&stranger), "a/", "400 B"),
        ("a", None, "a/sibling", "400 B"),
        ("alias", None, "alias/", "400 B"),
        ("open", None, "a/", "421 M"),
        ("b", Some(&stranger), "a/", "421 M"),
        ("b", None, "b/", "ssl-client-verify: NONE|!forged"),
        ("b", Some(&ann), "b/", "400 B"),
    ] {
        check(connect_tls(https, name, identity).await, url, "ssl_client_cert: forged", expected).await;
    }
    check(TcpStream::connect(http).await.expect("a connection"), "a/sibling", "", "308 P").await;
    let mut without_key = connect_tls(https, "a", Some(&CertifiedKey::new(ann.cert, bob.key))).await;
    assert_eq!(without_key.read_u8().await.map_err(|error| error.kind()), Err(ErrorKind::InvalidData));
}

#[tokio::test]
async fn ingress_cannot_pose_as_the_registry_localhost() {
    let cases = [
        ("localhost/v2/users/1", "", "from web"),
        ("localhost/v2/blobs/1", "", "from web"),
        ("localhost/v2/", "", "404|!from web"),
        ("localhost/v2/team/app/blobs/sha256:00", "", "404|!from web"),
        ("localhost/v2/app/manifests/latest", "", "404|!from web"),
    ];
    check_http(&[("localhost/", "")], json!({}), &cases).await;
    let cases = [("127.0.0.1/v1/", "", "from web"), ("127.0.0.1/v2/app/manifests/latest", "", "404|!from web")];
    check_http(&[("127.0.0.1/", "")], json!({}), &cases).await;
}
