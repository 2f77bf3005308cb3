//! Client and connection limits: one client's flood is rejected while others are served.

use futures_util::FutureExt;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    http2::connect,
    network::{https, tls},
    *,
};
use crate::{
    authn::Peer,
    endpoints::filters,
    flowcontrol::{
        client_limits::{self, ClientClass},
        connection_limits,
    },
    pki,
    request::user::AUTHENTICATED,
    util::clock,
};

fn node(name: &str) -> Identity {
    Identity { user: format!("system:node:{name}"), groups: vec!["system:nodes".into()], ..Identity::default() }
}

impl Cluster {
    /// Sends a request as a remote client, to which the limits apply.
    pub async fn send_remote(&self, identity: &Identity, request: Request<Body>) -> Response<Body> {
        let peer = Peer::Tls(Some(Arc::new(identity.clone())));
        filters::handle(self.server.app.clone(), peer, request).await
    }

    async fn get_remote(&self, identity: &Identity, uri: &str) -> TestResponse {
        read(self.send_remote(identity, Request::get(uri).body(Body::empty()).unwrap()).await).await
    }
}

#[tokio::test]
async fn watch_limit_is_per_client() {
    let cluster = Cluster::start().await;
    let uri = "/api/v1/services?watch=1";
    let watch = || Request::get(uri).body(Body::empty()).unwrap();
    let (flood, other) = (node("flood"), node("other"));
    let mut open = Vec::new();
    for _ in 0..client_limits::DEFAULT_LIMITS.long_running.0 {
        let response = cluster.send_remote(&flood, watch()).await;
        assert_eq!(response.status(), 200);
        open.push(response);
    }
    let rejected = cluster.get_remote(&flood, uri).await;
    assert_eq!((rejected.code, rejected.headers["retry-after"].to_str().unwrap()), (429, "1"));
    assert!(rejected.body["message"].as_str().unwrap().contains("system:node:flood"), "{}", rejected.body);
    assert_eq!(cluster.send_remote(&other, watch()).await.status(), 200, "other clients are unaffected");
    assert_eq!(cluster.get_remote(&flood, "/api/v1/services").await.code, 200, "it may still read");
    drop(open);
    assert_eq!(cluster.send_remote(&flood, watch()).await.status(), 200, "closed watches no longer count");
}

/// Rejecting a completed write would make the client repeat it.
#[tokio::test]
async fn write_response_is_never_rejected() {
    let cluster = Cluster::start().await;
    let writer = Identity::master("writer");
    let large = json!({"metadata": {"name": "a"}, "data": {"x": "y".repeat(100 << 10)}}).to_string();
    // Use up the writer's byte limit, except for the size of one request body.
    let mut flood = cluster.server.app.flow_control.clients().enter("writer", ClientClass::System).unwrap();
    flood.hold(client_limits::DEFAULT_LIMITS.bytes.0 - large.len()).unwrap();
    let post = || {
        Request::post(CONFIG_MAPS).header("content-type", "application/json").body(Body::from(large.clone())).unwrap()
    };
    let created = cluster.send_remote(&writer, post()).await;
    assert_eq!(created.status(), 201);
    assert_eq!(cluster.send_remote(&writer, post()).await.status(), 429, "the next write is rejected before it runs");
    drop((created, flood));
    assert_eq!(cluster.send_remote(&writer, post()).await.status(), 409);
}

#[tokio::test]
async fn stalled_uploads_hold_no_seats() {
    let cluster = Arc::new(Cluster::start().await);
    let flood = node("flood");
    let mut slow = tokio::task::JoinSet::new();
    for _ in 0..1000 {
        let (cluster, flood) = (cluster.clone(), flood.clone());
        slow.spawn(async move {
            let body = Body::from_stream(futures_util::stream::pending::<Result<Bytes, Infallible>>());
            let request = Request::post("/api/v1/namespaces/default/events").header("content-type", "application/json");
            cluster.send_remote(&flood, request.body(body).unwrap()).await.status()
        });
    }
    while cluster.server.app.flow_control.clients().requests("system:node:flood") < 1000 {
        tokio::task::yield_now().await;
    }
    let lease = |name: &str| {
        let body = json!({"metadata": {"name": name}, "spec": {"holderIdentity": name}});
        Request::post("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases")
            .header("content-type", "application/json")
            .body(Body::from(body.to_string()))
            .unwrap()
    };
    for name in ["other", "flood"] {
        let reply = cluster.send_remote(&node(name), lease(name)).await;
        assert_eq!(reply.status(), 201, "{name} can create its Lease");
    }
    let map = Request::post(CONFIG_MAPS).body(Body::from(config_map("a", "1").to_string())).unwrap();
    assert_eq!(cluster.send_remote(&Identity::master("admin"), map).await.status(), 201);
    assert!(slow.join_next().now_or_never().is_none(), "the stalled uploads are still pending");
}

/// The OpenAPI v2 document is large even when it is compressed.
#[tokio::test]
async fn unread_documents_are_bounded() {
    let cluster = Cluster::start().await;
    let openapi_request = || Request::get("/openapi/v2").header("accept-encoding", "gzip").body(Body::empty()).unwrap();
    let (flood, other) = (node("flood"), node("other"));
    let free_bytes = 2 << 20;
    let mut used = cluster.server.app.flow_control.clients().enter(&flood.user, ClientClass::System).unwrap();
    used.hold(client_limits::DEFAULT_LIMITS.bytes.0 - free_bytes).unwrap();
    let mut open = Vec::new();
    let rejected = loop {
        let response = cluster.send_remote(&flood, openapi_request()).await;
        if response.status() != 200 {
            break response.status();
        }
        open.push(response);
    };
    assert_eq!(rejected, 429);
    let size = http_body::Body::size_hint(open[0].body()).exact().unwrap() as usize;
    assert!((2..=free_bytes / size).contains(&open.len()), "{} of {size} bytes", open.len());
    assert_eq!(cluster.send_remote(&other, openapi_request()).await.status(), 200);
}

/// Mimics a connection whose client does not read: takes one chunk, and drops a finished body.
async fn unread(response: Response<Body>) -> Option<Body> {
    let mut body = response.into_body();
    body.frame().await.unwrap().unwrap();
    (!http_body::Body::is_end_stream(&body)).then_some(body)
}

/// One client's unread lists hold at most half of the priority level's seats.
#[tokio::test]
async fn unread_lists_do_not_starve_other_clients() {
    for accept in ["application/json", "application/json;as=Table;g=meta.k8s.io;v=v1"] {
        unread_lists(accept).await;
    }
}

async fn unread_lists(accept: &str) {
    let cluster = Cluster::start().await;
    for i in 0..20 {
        let name = format!("big-{i}");
        assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map(&name, &"x".repeat(60))).await.code, 201);
        let data = json!({"data": {"x": "y".repeat(10 << 10)}});
        assert_eq!(cluster.patch(&format!("{CONFIG_MAPS}/{name}"), "merge-patch", data).await.code, 200);
    }
    let binding = json!({"metadata": {"name": "readers"}, "subjects": [{"kind": "Group", "name": "readers"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}});
    cluster.call("POST", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).await;
    let reader = |user: &str| {
        let groups = vec!["readers".to_owned(), AUTHENTICATED.to_owned()];
        Identity { user: user.to_owned(), groups, ..Identity::default() }
    };
    let (flood, other) = (reader("flood"), reader("other"));
    let uri = "/api/v1/configmaps?includeObject=Object";
    let list = || Request::get(uri).header("accept", accept).body(Body::empty()).unwrap();
    let mut open = Vec::new();
    // Take half of this priority level's 49 nominal seats, rounded up.
    for _ in 0..25 {
        open.push(unread(cluster.send_remote(&flood, list()).await).await.expect("the response is still unread"));
    }
    let next = cluster.send_remote(&flood, list());
    tokio::pin!(next);
    assert!(next.as_mut().now_or_never().is_none(), "the next list waits for a seat");
    assert_eq!(cluster.get_remote(&other, uri).await.code, 200);
    open.pop();
    assert_eq!(next.await.status(), 200);
}

#[tokio::test]
async fn slow_unauthenticated_connections_are_evicted() {
    let cluster = Cluster::start().await;
    let get = |uri: &str| Request::get(uri).header("host", "h").body(Body::empty()).unwrap();
    let mut admin = https(&cluster, Some(&cluster.server.app.pki().kubelet_client)).await;
    let open_slow = async || {
        let mut stream = tls(&cluster, None, &[]).await.into_inner();
        // The error is ignored: the write fails if this connection has already been evicted.
        let _ = stream.write_all(b"GET /readyz HTTP/1.1\r\nx: y").await;
        stream
    };
    let mut slow = Vec::new();
    // These handshakes can take longer than `TIMEOUT` on a busy machine.
    for _ in 1..connection_limits::DEFAULT_LIMITS.unauthenticated_per_source {
        slow.push(open_slow().await);
    }
    let first_evicted = async {
        loop {
            slow.push(open_slow().await);
            let first = &mut slow[0];
            if first.write_all(b"y").await.is_err() || first.flush().await.is_err() {
                return;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, first_evicted).await.expect("the oldest connection is evicted");
    assert!(slow.len() > connection_limits::DEFAULT_LIMITS.unauthenticated_per_source);
    let newest = slow.last_mut().unwrap();
    newest.write_all(b"\r\nhost: h\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut reply = Vec::new();
    let _ = tokio::time::timeout(TIMEOUT, newest.read_to_end(&mut reply)).await.unwrap();
    assert!(reply.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&reply));
    assert_eq!(admin.send_request(get(PODS)).await.unwrap().status(), 200, "an authenticated connection stays open");
    let mut new_client = https(&cluster, Some(&cluster.server.app.pki().kubelet_client)).await;
    assert_eq!(new_client.send_request(get(PODS)).await.unwrap().status(), 200, "and a new one is admitted");
}

/// Encodes an HTTP/2 frame. Types: 1 is HEADERS, 3 RST_STREAM, 4 SETTINGS, 9 CONTINUATION. Flags: 1 is END_STREAM, 4
/// END_HEADERS.
fn frame(frame_type: u8, flags: u8, stream_id: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[frame_type, flags], &stream_id.to_be_bytes(), payload].concat()
}

/// `GET https://h/api/v1/pods` in HPACK.
const GET_PODS: &[u8] = b"\x82\x87\x04\x0c/api/v1/pods\x01\x01h";

/// Sends HTTP/2 frames and reads until the server closes the connection.
async fn send_frames(cluster: &Cluster, frames: impl Iterator<Item = Vec<u8>>) -> String {
    let preface = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(4, 0, 0, b"")];
    let flood: Vec<u8> = preface.into_iter().chain(frames).flatten().collect();
    let mut stream = tls(cluster, Some(&cluster.server.app.pki().kubelet_client), &[b"h2"]).await.into_inner();
    let _ = stream.write_all(&flood).await;
    let mut raw = Vec::new();
    let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut raw)).await.expect("it is closed");
    String::from_utf8_lossy(&raw).into_owned()
}

/// HTTP/2 rapid reset: cheap for the client, costly for the server.
#[tokio::test]
async fn rapid_reset_closes_connection() {
    let cluster = Cluster::start().await;
    // A complete request, then RST_STREAM with error code 8 (CANCEL).
    let reset = |stream| [frame(1, 5, stream, GET_PODS), frame(3, 0, stream, &8_u32.to_be_bytes())];
    assert!(send_frames(&cluster, (1..2000).step_by(2).flat_map(reset)).await.contains("too_many_resets"));
    wait_until("all requests are released", || {
        cluster.server.app.flow_control.clients().requests(pki::SERVER_CLIENT_USER) == 0
    })
    .await;
}

#[tokio::test]
async fn continuation_flood_closes_connection() {
    let cluster = Cluster::start().await;
    let continuations = std::iter::repeat_n(frame(9, 0, 1, b"\x00\x01x\x01y"), 100);
    let raw = send_frames(&cluster, [frame(1, 1, 1, GET_PODS)].into_iter().chain(continuations)).await;
    assert!(raw.contains("too_many_continuations"), "{raw:?}");
}

pub async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.unwrap_or_else(|_| panic!("{description}"));
}

#[tokio::test]
async fn unread_large_watches_are_bounded_and_disconnected() {
    let cluster = Cluster::start().await;
    let big = json!({"metadata": {"name": "big"}, "data": {"x": "y".repeat(1000 << 10)}});
    assert_eq!(cluster.call("POST", CONFIG_MAPS, big).await.code, 201);
    // With a stream window of zero, the server cannot send any response body.
    let mut flood = connect(&cluster, 0).await;
    let mut open = Vec::new();
    for _ in 0..100 {
        let watch = Request::get("https://h/api/v1/configmaps?watch=1").body(Body::empty()).unwrap();
        // A rejected watch is reset, possibly before its headers arrive.
        open.extend(flood.send_request(watch).await);
    }
    let app = &cluster.server.app;
    let max_watches = client_limits::DEFAULT_LIMITS.bytes.0 / (1000 << 10);
    wait_until("watches over the byte limit are reset", || {
        app.flow_control.clients().requests(pki::SERVER_CLIENT_USER) == max_watches
    })
    .await;
    assert_eq!(app.flow_control.slow_readers().disconnect_stalled(clock::instant()), 0);
    assert_eq!(
        app.flow_control.slow_readers().disconnect_stalled(clock::instant() + Duration::from_secs(60)),
        max_watches
    );
    wait_until("the connection ends", || flood.is_closed()).await;
    wait_until("all requests are released", || app.flow_control.clients().requests(pki::SERVER_CLIENT_USER) == 0).await;
}

#[tokio::test]
async fn unread_small_responses_are_bounded() {
    let cluster = Cluster::start().await;
    let get = || Request::get("https://h/api/v1/namespaces/default").body(Body::empty()).unwrap();
    let mut open = Vec::new();
    for _ in 0..2 {
        let mut flood = connect(&cluster, 0).await;
        for _ in 0..client_limits::DEFAULT_LIMITS.requests / 2 {
            open.push(flood.send_request(get()).await.unwrap());
        }
    }
    assert!(open.iter().all(|reply| reply.status() == 200));
    let mut third_connection = connect(&cluster, 0).await;
    let rejected = third_connection.send_request(get()).await.unwrap();
    assert_eq!((rejected.status().as_u16(), rejected.headers()["retry-after"].to_str().unwrap()), (429, "1"));
    assert!(http_body::Body::is_end_stream(rejected.body()), "the rejection has no body");
    drop(open);
    wait_until("all requests are released", || {
        cluster.server.app.flow_control.clients().requests(pki::SERVER_CLIENT_USER) == 0
    })
    .await;
    assert_eq!(third_connection.send_request(get()).await.unwrap().status(), 200);
}

/// Shutdown waits for running requests, but not for idle or partial ones.
#[tokio::test]
async fn shutdown_waits_only_for_complete_requests() {
    let mut cluster = Cluster::start().await;
    let app = cluster.server.app.clone();
    let pki = app.pki();
    let admin = Some(&pki.kubelet_client);
    // Holding this lock keeps the OpenAPI request below in flight.
    let build_guard = app.caches.documents.build_lock.lock().await;
    let mut client = https(&cluster, admin).await;
    let complete_request = tokio::spawn(async move {
        let openapi_request =
            Request::get("/openapi/v3/apis/batch/v1").header("host", "h").body(Body::empty()).unwrap();
        read(client.send_request(openapi_request).await.unwrap().map(Body::new)).await.code
    });
    let mut others = Vec::new();
    for (raw, expected) in [
        ("", ""),
        ("GET /readyz HTTP/1.1\r\nx: y", ""),
        ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0", "\0"),
        ("POST /api/v1/namespaces HTTP/1.1\r\nhost: h\r\ncontent-length: 9\r\n\r\n{", "HTTP/1.1 503"),
    ] {
        let mut stream = tls(&cluster, admin, if raw.starts_with("PRI") { &[b"h2"] } else { &[] }).await.into_inner();
        stream.write_all(raw.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        others.push((stream, expected));
    }
    let mut silent = tokio::net::TcpStream::connect(cluster.server.address()).await.unwrap();
    wait_until("two requests are in flight", || app.flow_control.clients().requests(pki::SERVER_CLIENT_USER) == 2)
        .await;
    let idle_closed = async {
        for (mut stream, expected) in others {
            let mut reply = Vec::new();
            let _ = stream.read_to_end(&mut reply).await;
            assert!(reply.starts_with(expected.as_bytes()), "{}", String::from_utf8_lossy(&reply));
        }
        let _ = silent.read_to_end(&mut Vec::new()).await;
        drop(build_guard);
        complete_request.await.unwrap()
    };
    let shutdown = async { tokio::join!(cluster.server.shutdown(), idle_closed) };
    let ((), code) = tokio::time::timeout(TIMEOUT, shutdown).await.expect("idle connections close first");
    assert_eq!(code, 200);
}

#[tokio::test]
async fn stalled_handshake_times_out() {
    let cluster = Cluster::start().await;
    let mut silent = tokio::net::TcpStream::connect(cluster.server.address()).await.unwrap();
    // The first bytes of a TLS handshake record.
    silent.write_all(&[0x16, 3, 1]).await.unwrap();
    let result = tokio::time::timeout(3 * TIMEOUT, silent.read(&mut [0])).await;
    assert!(matches!(result, Ok(Ok(0) | Err(_))), "{result:?}");
}

#[tokio::test]
async fn classifies_non_resource_requests() {
    let cluster = Cluster::start().await;
    let metrics = cluster.get("/metrics", "").await.bytes;
    let sample = "apiserver_flowcontrol_nominal_limit_seats{priority_level=\"global-default\"}";
    assert!(String::from_utf8_lossy(&metrics).contains(sample), "a level is reported before its first request");
    let schema = cluster.get("/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/global-default", "").await.body;
    let user = Identity { user: "a".into(), groups: vec![AUTHENTICATED.into()], ..Identity::default() };
    for uri in ["/version", "/apis"] {
        let response = cluster.get_remote(&user, uri).await;
        assert_eq!(response.headers["x-kubernetes-pf-flowschema-uid"], api::meta::uid(&schema), "{uri}");
    }
}
