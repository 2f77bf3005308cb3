//! Tests of the stored server list, and of client failover for each kind of server failure.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use crate::tls;
use axum::{
    Router,
    body::Body,
    extract::State,
    http::{StatusCode, Uri},
    response::{IntoResponse, Response},
    routing::get,
};
use client::{Client, HttpsClient, HttpsConfig, ListParams};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
    service::TowerToHyperService,
};
use k8s_openapi::api::core::v1::Node;
use rcgen::{CertificateParams, DnType, KeyPair};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Notify, watch},
    time::timeout,
};
use utils::with_causes;

use super::*;
use crate::registration::cert_rotation::tests::{Issuer, issuer};

/// Failover takes a second; the rest is slack for a busy machine.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(4);
/// The time to detect a silent connection and fail over.
const SILENT_TIMEOUT: Duration = Duration::from_secs(12);

/// Certificate and key.
fn leaf(ca: &Issuer) -> (String, String) {
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]).expect("names");
    params.distinguished_name.push(DnType::CommonName, "system:node:n1");
    (params.signed_by(&key, ca).expect("a certificate").pem(), key.serialize_pem())
}

/// A fake server's health and request counts.
#[derive(Default)]
struct ServerState {
    unavailable: AtomicBool,
    lists: AtomicUsize,
    watches: AtomicUsize,
    requested: Notify,
}

async fn ready(State(state): State<Arc<ServerState>>) -> Response {
    match state.unavailable.load(Ordering::Acquire) {
        true => (StatusCode::SERVICE_UNAVAILABLE, r#"{"message":"no server leads the cluster"}"#).into_response(),
        false => "ok".into_response(),
    }
}

async fn nodes(State(state): State<Arc<ServerState>>, uri: Uri) -> Response {
    let is_watch = uri.query().is_some_and(|query| query.contains("watch="));
    if state.unavailable.load(Ordering::Acquire) {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    let count = if is_watch { &state.watches } else { &state.lists };
    count.fetch_add(1, Ordering::AcqRel);
    state.requested.notify_waiters();
    if is_watch {
        let silence = futures_util::stream::pending::<Result<bytes::Bytes, std::convert::Infallible>>();
        return Body::from_stream(silence).into_response();
    }
    r#"{"metadata":{"resourceVersion":"1"},"items":[]}"#.into_response()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    Up,
    /// Connections are accepted but carry no data, as with a paused process or packet loss.
    Silent,
    /// Connections are closed and new ones are refused, as with a killed process.
    Cut,
}

/// A server, and the link to it.
struct Server {
    url: String,
    state: Arc<ServerState>,
    link: watch::Sender<Link>,
}

impl Server {
    async fn start(ca: &Issuer) -> Server {
        let (certificate, key) = leaf(ca);
        let mut config = tls::config(&certificate, &key, &ca.pem()).expect("a configuration");
        // Like an API server: HTTP/2, with pings for liveness.
        config.alpn_protocols = vec![b"h2".to_vec()];
        let config = Arc::new(config);
        let inner = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let outer = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let (backend, url) = (inner.local_addr().expect("bound"), outer.local_addr().expect("bound"));
        let state = Arc::<ServerState>::default();
        // `/readyz` always fails here, as with a stalled component. Only `/readyz/etcd` may cause a failover.
        let router = Router::new()
            .route("/readyz", get(|| async { StatusCode::SERVICE_UNAVAILABLE }))
            .route("/readyz/etcd", get(ready))
            .route("/api/v1/nodes", get(nodes))
            .with_state(Arc::clone(&state));
        tokio::spawn(async move {
            while let Ok((stream, _)) = inner.accept().await {
                let (acceptor, router) = (tokio_rustls::TlsAcceptor::from(Arc::clone(&config)), router.clone());
                tokio::spawn(async move {
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let service = TowerToHyperService::new(router);
                    let _ = Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        let link = watch::Sender::new(Link::Up);
        tokio::spawn(proxy(outer, backend, link.subscribe()));
        Server { url: format!("https://{url}"), state, link }
    }

    /// Waits until this server has had more than `before` watches.
    async fn wait_for_watch(&self, before: usize, deadline: Duration) {
        let wait = async {
            loop {
                let notified = self.state.requested.notified();
                if self.state.watches.load(Ordering::Acquire) > before {
                    return;
                }
                notified.await;
            }
        };
        timeout(deadline, wait).await.expect("the watch moves over in time");
    }
}

/// Proxies connections to a server while the link is up.
async fn proxy(outer: TcpListener, backend: std::net::SocketAddr, link: watch::Receiver<Link>) {
    let mut cut = link.clone();
    loop {
        let stream = tokio::select! {
            stream = outer.accept() => stream.expect("a connection").0,
            _ = cut.wait_for(|link| *link == Link::Cut) => return,
        };
        let mut link = link.clone();
        tokio::spawn(async move {
            let mut downstream = stream;
            let mut upstream = TcpStream::connect(backend).await.expect("the server listens");
            if *link.borrow() == Link::Up {
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut downstream, &mut upstream) => return,
                    _ = link.wait_for(|link| *link != Link::Up) => {}
                }
            }
            let _ = link.wait_for(|link| *link == Link::Cut).await;
        });
    }
}

async fn list_nodes(client: &Client) {
    let listed = timeout(SILENT_TIMEOUT, client.list::<Node>("", &ListParams::default())).await;
    listed.expect("a response in time").expect("a list");
}

#[tokio::test]
async fn fails_over_from_unusable_servers() {
    utils::tls::install_provider();
    let ca = issuer();
    let (a, b, c) = (Server::start(&ca).await, Server::start(&ca).await, Server::start(&ca).await);
    let (certificate, key) = leaf(&ca);
    // Server `c` is silent from the start, and must not delay the first request.
    c.link.send_replace(Link::Silent);
    let HttpsClient { client, servers, .. } = Client::https(&HttpsConfig {
        servers: vec![c.url.clone(), a.url.clone()],
        preferred: Some(a.url.clone()),
        ca: ca.pem().into_bytes(),
        identity: format!("{certificate}{key}").into_bytes(),
    })
    .expect("a client");
    timeout(FAILOVER_TIMEOUT, list_nodes(&client)).await.expect("at once");
    assert_eq!(servers.current().as_deref(), Some(&a.url[..]));
    let cache = client.cache::<Node>();
    a.wait_for_watch(0, FAILOVER_TIMEOUT).await;

    // A newly learned server takes over when the first is killed.
    servers.set_servers(&[format!("{}/", b.url), c.url.clone(), a.url.clone()]);
    assert_eq!(servers.current().as_deref(), Some(&a.url[..]), "a healthy server is kept");
    a.link.send_replace(Link::Cut);
    b.wait_for_watch(0, FAILOVER_TIMEOUT).await;
    list_nodes(&client).await;
    assert_eq!(servers.current().as_deref(), Some(&b.url[..]));

    // A server without quorum responds with errors; its watches move too.
    let c = Server::start(&ca).await;
    servers.set_servers(&[b.url.clone(), c.url.clone()]);
    b.state.unavailable.store(true, Ordering::Release);
    assert!(client.list::<Node>("", &ListParams::default()).await.is_err(), "the server's error is returned");
    c.wait_for_watch(0, FAILOVER_TIMEOUT).await;
    list_nodes(&client).await;
    assert_eq!(servers.current().as_deref(), Some(&c.url[..]));

    // A paused server keeps its connections but sends nothing.
    b.state.unavailable.store(false, Ordering::Release);
    let before = b.state.watches.load(Ordering::Acquire);
    c.link.send_replace(Link::Silent);
    b.wait_for_watch(before, SILENT_TIMEOUT).await;
    list_nodes(&client).await;
    assert_eq!(servers.current().as_deref(), Some(&b.url[..]));

    // A server removed from the list is left even though it is healthy.
    let d = Server::start(&ca).await;
    servers.set_servers(std::slice::from_ref(&d.url));
    d.wait_for_watch(0, FAILOVER_TIMEOUT).await;
    assert_eq!(servers.known_servers(), std::slice::from_ref(&d.url));
    drop(cache);
}

#[tokio::test]
async fn lost_client_finds_a_server_at_a_stored_hint() {
    utils::tls::install_provider();
    let ca = issuer();
    let (old, moved) = (Server::start(&ca).await, Server::start(&ca).await);
    old.link.send_replace(Link::Cut);
    let (certificate, key) = leaf(&ca);
    let HttpsClient { client, servers, .. } = Client::https(&HttpsConfig {
        servers: vec![old.url.clone()],
        preferred: None,
        ca: ca.pem().into_bytes(),
        identity: format!("{certificate}{key}").into_bytes(),
    })
    .expect("a client");
    let dir = tempfile::tempdir().expect("a directory");
    server_search::save_hints(dir.path(), &moved.url).expect("saved");
    let _cache = client.cache::<Node>();
    tokio::select! {
        () = server_search::run(servers.clone(), dir.path().to_owned()) => panic!("the search has ended"),
        () = moved.wait_for_watch(0, 3 * SILENT_TIMEOUT) => {}
    }
    assert!(!servers.is_lost());
    assert_eq!(servers.known_servers(), std::slice::from_ref(&old.url), "a hint is not a server of the list");
}

fn list(servers: &[&str]) -> Vec<String> {
    servers.iter().map(|server| (*server).to_owned()).collect()
}

#[test]
fn server_list_is_persisted() {
    let tmp = tempfile::tempdir().expect("a directory");
    let dir = tmp.path().join("agent");
    assert_eq!(load(&dir).expect("readable"), list(&[]));
    let servers = list(&["https://10.0.0.1:6443", "https://10.0.0.2:7443"]);
    save(&dir, &servers).expect("saved");
    assert_eq!(load(&dir).expect("readable"), servers);
    let mode = fs::metadata(dir.join(FILE)).expect("a file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    // A corrupt file must not keep the agent from starting.
    fs::write(dir.join(FILE), "[\"https://10").expect("written");
    assert_eq!(load(&dir).expect("readable"), list(&[]));
}

#[test]
fn merges_stored_before_configured() {
    let stored = list(&["https://b:1", "https://c:1"]);
    assert_eq!(
        merged(&stored, &list(&["https://a:1/", "https://b:1"])),
        list(&["https://b:1", "https://c:1", "https://a:1"])
    );
    assert_eq!(merged(&[], &list(&["https://a:1/"])), list(&["https://a:1"]));
}

#[test]
fn nodes_spread_over_servers() {
    let servers = list(&["https://a:1", "https://b:1", "https://c:1"]);
    let mut chosen: Vec<String> = (0..30).filter_map(|n| preferred(&servers, &format!("node-{n}"))).collect();
    chosen.sort();
    chosen.dedup();
    assert_eq!(chosen, servers);
    assert_eq!(preferred(&[], "node"), None);
}

#[test]
fn rejects_invalid_server_annotation() {
    let slice = |text: Option<&str>| -> EndpointSlice {
        let annotations = text.map(|text| serde_json::json!({api::well_known::SERVERS_ANNOTATION: text}));
        serde_json::from_value(serde_json::json!({"metadata": {"annotations": annotations}})).expect("a slice")
    };
    let valid = "https://10.0.0.1:6443,https://[fd00::1]:7443";
    assert_eq!(servers_in_slice(&slice(Some(valid))), Some(list(&["https://10.0.0.1:6443", "https://[fd00::1]:7443"])));
    for bad in [None, Some(""), Some("nonsense"), Some("http://10.0.0.1:6443"), Some("https://10.0.0.1:6443,")] {
        assert_eq!(servers_in_slice(&slice(bad)), None, "{bad:?}");
    }
}

#[tokio::test]
async fn detects_recreated_cluster() {
    utils::tls::install_provider();
    let (old_ca, new_ca) = (issuer(), issuer());
    let server = Server::start(&new_ca).await;
    let (certificate, key) = leaf(&old_ca);
    let HttpsClient { client, .. } = Client::https(&HttpsConfig {
        servers: vec![server.url.clone()],
        preferred: None,
        ca: old_ca.pem().into_bytes(),
        identity: format!("{certificate}{key}").into_bytes(),
    })
    .expect("a client");
    let error = client.list::<Node>("", &ListParams::default()).await.expect_err("no server is trusted");
    let message = with_causes(&error);
    assert!(message.contains("another cluster is at this address now") && message.contains("--token"), "{message}");
}

#[test]
fn node_of_a_server_ignores_a_list_without_that_server() {
    let list = ["https://192.0.2.1:6443", "https://[fd00::1]:6443"].map(str::to_owned);
    for (own_server, expected) in
        [("", true), ("[fd00::1]:6443", true), ("192.0.2.2:6443", false), ("192.0.2.1:7443", false)]
    {
        assert_eq!(is_of_own_cluster(&list, own_server.parse().ok()), expected, "{own_server}");
    }
}
