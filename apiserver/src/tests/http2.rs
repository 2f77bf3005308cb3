//! HTTP/2, with hyper's client.

use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::TokioExecutor;

use super::{flowcontrol::wait_until, network::tls, *};

/// Connects as an administrator, with this stream window size.
pub async fn connect(cluster: &Cluster, window: u32) -> SendRequest<Body> {
    let io = tls(cluster, Some(&cluster.server.app.pki().kubelet_client), &[b"h2"]).await;
    let client = Builder::new(TokioExecutor::new()).initial_stream_window_size(window).handshake(io).await;
    let (sender, connection) = client.unwrap();
    tokio::spawn(connection);
    sender
}

pub async fn send_h2(client: &mut SendRequest<Body>, method: &str, uri: &str, body: Body) -> Response<Body> {
    let request = Request::builder().method(method).uri(format!("https://h{uri}"));
    let request = request.header("content-type", "application/json").body(body).unwrap();
    client.send_request(request).await.unwrap().map(Body::new)
}

#[tokio::test]
async fn bodies_larger_than_windows_pass_both_ways() {
    let cluster = Cluster::start().await;
    let mut client = connect(&cluster, 1_000).await;
    let large = json!({"metadata": {"name": "a"}, "data": {"x": "\"".repeat(700 << 10)}});
    let created = read(send_h2(&mut client, "POST", CONFIG_MAPS, large.to_string().into()).await).await;
    assert_eq!((created.code, &created.body["data"]), (201, &large["data"]));
    assert_eq!(created.headers["content-length"], created.bytes.len().to_string());
    assert!(httpdate::parse_http_date(created.headers["date"].to_str().unwrap()).is_ok());
}

#[tokio::test]
async fn head_response_has_no_body() {
    let cluster = Cluster::start().await;
    let head = send_h2(&mut connect(&cluster, 1_000).await, "HEAD", "/version", Body::empty()).await;
    assert_eq!(read(head).await.bytes, "");
}

#[tokio::test]
async fn cancelled_request_is_released() {
    let cluster = Cluster::start().await;
    let (app, mut client) = (&cluster.server.app, connect(&cluster, 1_000).await);
    let watch = send_h2(&mut client, "GET", &format!("{CONFIG_MAPS}?watch=1"), Body::empty()).await;
    let in_flight = || app.flow_control.clients().requests(pki::SERVER_CLIENT_USER);
    let _guard = app.caches.documents.build_lock.lock().await;
    tokio::select! {
        _ = send_h2(&mut client, "GET", "/openapi/v3/apis/batch/v1", Body::empty()) => panic!("the request must block on the build lock"),
        () = wait_until("both requests are in flight", || in_flight() == 2) => drop(watch),
    }
    wait_until("both requests are released", || in_flight() == 0).await;
    assert_eq!(send_h2(&mut client, "GET", "/version", Body::empty()).await.status(), 200);
}

#[tokio::test]
async fn interrupted_body_writes_nothing() {
    let cluster = Cluster::start().await;
    let (app, mut client) = (cluster.server.app.clone(), connect(&cluster, 1_000).await);
    let complete_chunk = futures_util::stream::iter([Ok(config_map("a", "1").to_string())]);
    let failure = futures_util::stream::once(async move {
        wait_until("the request is in flight", || app.flow_control.clients().requests(pki::SERVER_CLIENT_USER) == 1)
            .await;
        Err("the client aborted the upload")
    });
    let request = Request::post(format!("https://h{CONFIG_MAPS}")).header("content-type", "application/json");
    assert!(
        client.send_request(request.body(Body::from_stream(complete_chunk.chain(failure))).unwrap()).await.is_err()
    );
    wait_until("the request is released", || {
        cluster.server.app.flow_control.clients().requests(pki::SERVER_CLIENT_USER) == 0
    })
    .await;
    assert_eq!(cluster.get(&format!("{CONFIG_MAPS}/a"), "").await.code, 404);
}

#[tokio::test]
async fn limits_header_size() {
    let cluster = Cluster::start().await;
    for (size, code) in [(10_000, 200), (17_000, 431)] {
        let request = Request::get("https://h/version").header("x", "a".repeat(size)).body(Body::empty()).unwrap();
        assert_eq!(connect(&cluster, 1_000).await.send_request(request).await.unwrap().status(), code);
    }
}
