//! HTTP/1.1 exchanges with mock backends. In messages, `|` stands for CRLF.

use std::{convert::Infallible, io, sync::Arc, time::Duration};

use futures_util::stream;
use http::{Method, Request};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::{body::Frame, service::service_fn};
use ingress_config::Limits;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, join},
    net::{TcpListener, TcpStream},
    task::yield_now,
    time::timeout,
};

use super::*;
use crate::{
    telemetry::metrics::{IngressMetrics, Meter},
    upstream::{
        body::ClientBody,
        pool::{CONNECT_TIMEOUT, ConnectionPool, Peer, SendError, UpstreamRequest},
    },
};

const DEADLINE: Duration = Duration::from_secs(20);

async fn listen() -> (TcpListener, Peer) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    (listener, Peer { address, is_http2: false, connect_timeout: CONNECT_TIMEOUT })
}

fn parts(method: Method) -> Parts {
    Request::builder().method(method).body(()).expect("a request").into_parts().0
}

fn empty() -> RequestBody {
    RequestBody::buffered(Bytes::new())
}

/// Returns a connection and the backend's end of it.
async fn connect(buffer_size: usize) -> (Connection, DuplexStream) {
    let (stream, backend) = duplex(buffer_size);
    (Connection::handshake(Box::new(stream)).await.expect("a connection"), backend)
}

/// Starts a proxy. Returns a client connection to it and the backend's listener.
async fn proxy() -> (DuplexStream, TcpListener) {
    let (listener, to) = listen().await;
    let pool = Arc::new(ConnectionPool::new(None));
    let counts = Arc::clone(IngressMetrics::default().counts_for(&Meter::default()));
    let forward = service_fn(move |request: Request<Incoming>| {
        let (pool, (parts, body)) = (Arc::clone(&pool), request.into_parts());
        let (body, _) = RequestBody::limited(ClientBody::new(body, parts.version), &counts, Limits::default());
        let mut upstream = UpstreamRequest::new(parts, body);
        async move {
            let response = pool.send(to, &mut upstream).await;
            response.map_err(|(SendError::Unsent(error) | SendError::Broken(error))| error)
        }
    });
    let (client, stream) = duplex(4096);
    tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), forward));
    (client, listener)
}

async fn send(stream: &mut impl Stream, text: &str) {
    stream.write_all(text.replace('|', "\r\n").as_bytes()).await.expect("a write");
}

/// Reads until `end` arrives; `|` stands for CRLF.
async fn expect_text(stream: &mut impl Stream, end: &str) {
    let (end, mut received) = (end.replace('|', "\r\n"), Vec::new());
    while !received.ends_with(end.as_bytes()) {
        let next = timeout(DEADLINE, stream.read_u8()).await.ok().and_then(Result::ok);
        received.push(next.unwrap_or_else(|| panic!("no {end:?} in {}", received.escape_ascii())));
    }
}

async fn expect_eof(stream: &mut impl Stream) {
    assert_eq!(timeout(DEADLINE, stream.read(&mut [0])).await.expect("in time").ok(), Some(0));
}

async fn accept(listener: &TcpListener) -> TcpStream {
    timeout(DEADLINE, listener.accept()).await.expect("in time").expect("a connection").0
}

#[tokio::test]
async fn streams_large_bodies_in_both_directions() {
    let (client, listener) = proxy().await;
    tokio::spawn(async move {
        let echo =
            service_fn(|request: Request<Incoming>| async { io::Result::Ok(Response::new(request.into_body())) });
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), echo));
        }
    });
    let (mut client, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(client)).await.expect("a connection");
    tokio::spawn(connection);
    let payload: Bytes = (0..16_000_000_u32).map(|index| (index % 251) as u8).collect();
    for (length, chunk, has_length) in
        [(payload.len(), 70_000, true), (payload.len(), 9_999, false), (5, 1, false), (5, 1, true)]
    {
        let sent = payload.slice(..length);
        let frames = sent.chunks(chunk).map(|chunk| Ok::<_, Infallible>(Frame::data(sent.slice_ref(chunk))));
        let request = if has_length { Request::put("/").header("content-length", length) } else { Request::put("/") };
        let request = request.body(StreamBody::new(stream::iter(Vec::from_iter(frames)))).expect("a request");
        client.ready().await.expect("the same connection");
        let response = client.send_request(request).await.expect("a response");
        assert!(response.collect().await.expect("a body").to_bytes() == sent, "{length} by {chunk}");
    }
}

#[tokio::test]
async fn early_response_finishes_request_and_closes_connection() {
    let (mut client, listener) = proxy().await;
    send(&mut client, "PUT / HTTP/1.1|transfer-encoding: chunked||1|a|").await;
    let mut backend = accept(&listener).await;
    expect_text(&mut backend, "PUT / HTTP/1.1|Transfer-Encoding: chunked||1|a|").await;
    send(&mut backend, "HTTP/1.1 202 Taken|content-length: 0||").await;
    expect_text(&mut client, "HTTP/1.1 202 Taken|").await;
    send(&mut client, "1|b|0|trailer: dropped||GET /next HTTP/1.1||").await;
    expect_text(&mut backend, "1|b|0||").await;
    expect_eof(&mut backend).await;
    expect_text(&mut accept(&listener).await, "GET /next HTTP/1.1||").await;
}

#[tokio::test]
async fn announced_request_trailers_are_dropped() {
    let (mut client, listener) = proxy().await;
    send(&mut client, "PUT / HTTP/1.1|trailer: x-real-ip|transfer-encoding: chunked||1|a|0|x-real-ip: 10.0.0.1||")
        .await;
    let mut backend = accept(&listener).await;
    expect_text(&mut backend, "PUT / HTTP/1.1|Transfer-Encoding: chunked||1|a|0||").await;
}

#[tokio::test]
async fn request_continues_while_response_is_unread() {
    let (mut client, listener) = proxy().await;
    send(&mut client, "PUT / HTTP/1.1|content-length: 2||a").await;
    let mut backend = accept(&listener).await;
    expect_text(&mut backend, "||a").await;
    send(&mut backend, "HTTP/1.1 200 OK||").await;
    // Until the proxy's buffers are full.
    while timeout(Duration::from_millis(100), backend.write_all(&[0; READ_AHEAD_BYTES])).await.is_ok() {}
    send(&mut client, "b").await;
    expect_text(&mut backend, "b").await;
}

#[tokio::test]
async fn truncated_request_is_not_completed() {
    for response in ["", "HTTP/1.1 200 OK|content-length: 2||o", "HTTP/1.1 200 OK|content-length: 1||o"] {
        let (mut client, listener) = proxy().await;
        send(&mut client, "PUT / HTTP/1.1|transfer-encoding: chunked||1|a|").await;
        let mut backend = accept(&listener).await;
        expect_text(&mut backend, "1|a|").await;
        send(&mut backend, response).await;
        expect_text(&mut client, if response.is_empty() { "" } else { "||o" }).await;
        // An invalid chunk size cuts the request short.
        send(&mut client, "no length|").await;
        expect_eof(&mut backend).await;
    }
}

#[tokio::test]
async fn unsolicited_response_is_discarded() {
    let (mut client, listener) = proxy().await;
    let mut backends = Vec::new();
    for response in ["HTTP/1.1 204 First||HTTP/1.1 204 Unsolicited||", "HTTP/1.1 204 Second||"] {
        send(&mut client, "POST / HTTP/1.1||").await;
        let mut backend = accept(&listener).await;
        expect_text(&mut backend, "||").await;
        send(&mut backend, response).await;
        expect_text(&mut client, response.split('|').next().expect("a line")).await;
        backends.push(backend);
    }
}

/// Summarizes a response and says whether its connection is reused. The backend closes after a trailing `$`.
async fn exchange(method: Method, response: &str) -> String {
    let (mut connection, mut backend) = connect(2 * READ_AHEAD_BYTES).await;
    // The response precedes the request, as from a backend that does not read it.
    send(&mut backend, response.trim_end_matches('$')).await;
    if response.ends_with('$') {
        backend.shutdown().await.expect("a shutdown");
    }
    yield_now().await;
    let Ok(response) = connection.send_request(&parts(method), empty()).await else { return "bad head".to_owned() };
    let (head, body) = response.into_parts();
    assert_eq!(head.version, Version::HTTP_11);
    let Ok(body) = body.collect().await else { return "bad body".to_owned() };
    let trailers = body.trailers().map(|trailers| format!(" {trailers:?}")).unwrap_or_default();
    let is_reused = connection.is_reusable() && connection.wait_until_idle().await.is_ok();
    let (status, outcome) = (head.status.as_u16(), if is_reused { "reused" } else { "closed" });
    format!("{status} {:?} {}{trailers} {outcome}", head.headers, body.to_bytes().escape_ascii()).replace('"', "")
}

#[tokio::test]
async fn response_framing_decides_body_and_reuse() {
    for (response, expected) in [
        ("HTTP/1.1 200 OK|Content-Length: 2||ok", "200 {content-length: 2} ok reused"),
        ("HTTP/1.1 200|Content-Length: 2|content-length: 2||ok", "200 {content-length: 2} ok reused"),
        ("HTTP/1.1 200 OK\nContent-Length: 0\nA:\n\n", "200 {content-length: 0, a: }  reused"),
        ("HTTP/1.1 100 Continue||HTTP/1.1 103 Hints|A: 1||HTTP/1.1 204 None||", "204 {}  reused"),
        ("HTTP/1.1 304 Same|Content-Length: 9||", "304 {content-length: 9}  reused"),
        ("HTTP/1.1 304 Same|Content-Length: 9|Transfer-Encoding: chunked||", "304 {}  reused"),
        ("HTTP/1.1 200 OK|Transfer-Encoding: Chunked||2;a=b|ok|A|0123456789|0||", "200 {} ok0123456789 reused"),
        ("HTTP/1.1 200 OK|Transfer-Encoding: chunked||1|a|0|Sum: 1||", "200 {} a {sum: 1} reused"),
        ("HTTP/1.0 204 None||", "204 {}  closed"),
        ("HTTP/1.0 204 None|Connection: keep-alive||", "204 {connection: keep-alive}  closed"),
        ("HTTP/1.1 204 None|Connection: a, Close||", "204 {connection: a, Close}  closed"),
        ("HTTP/1.1 200 OK||all$", "200 {} all closed"),
        ("HTTP/1.1 101 Switching|Upgrade: a||", "101 {upgrade: a}  closed"),
        ("HTTP/1.1 200 OK|Content-Length: 2||okHTTP/1.1 204 None||", "200 {content-length: 2} ok closed"),
        ("HTTP/1.1 204 None|Content-Length: 2||ok", "204 {content-length: 2}  closed"),
        ("$", "bad head"),
        ("SSH-2.0|", "bad head"),
        ("HTTP/1.1 204 None|A: 1| folded||", "204 {a: 1 folded}  reused"),
        ("HTTP/1.1  204  None|Server : old||", "204 {server: old}  reused"),
        ("HTTP/1.1 200 OK|Content-Length : 2||ok", "200 {content-length: 2} ok reused"),
        ("HTTP/1.1 200 OK|Content-Length: 5|Transfer-Encoding : chunked||1|a|0||", "200 {} a reused"),
        ("HTTP/1.1 200 OK|Content-Length: 2|Content-Length: 3||ok", "bad head"),
        ("HTTP/1.1 200 OK|Content-Length: 2, 2||ok", "bad head"),
        ("HTTP/1.1 304 Same|Content-Length: +2||", "bad head"),
        ("HTTP/1.1 200 OK|Content-Length: 5|Transfer-Encoding: chunked||1|a|0||", "200 {} a reused"),
        ("HTTP/1.1 200 OK|Transfer-Encoding: gzip, chunked||0||", "bad head"),
        ("HTTP/1.1 200 OK|Transfer-Encoding: chunked|Transfer-Encoding: chunked||0||", "bad head"),
        ("HTTP/1.0 200 OK|Transfer-Encoding: chunked||0||", "bad head"),
        ("HTTP/1.1 200 OK|Transfer-Encoding: chunked||||", "bad body"),
        ("HTTP/1.1 200 OK|Transfer-Encoding: chunked||1|ab|0||", "bad body"),
        ("HTTP/1.1 200 OK|Transfer-Encoding: chunked||0|no header||", "bad body"),
        ("HTTP/1.1 200 OK|Transfer-Encoding: chunked||1|a|$", "bad body"),
        ("HTTP/1.1 200 OK|Content-Length: 3||ok$", "bad body"),
    ] {
        assert_eq!(timeout(DEADLINE, exchange(Method::GET, response)).await.as_deref(), Ok(expected), "{response}");
    }
    let summary = exchange(Method::HEAD, "HTTP/1.1 200 OK|Content-Length: 9||").await;
    assert_eq!(summary, "200 {content-length: 9}  reused");
}

#[tokio::test]
async fn response_heads_are_limited() {
    let long_header = |length| format!("A: {}|", "a".repeat(length));
    for (headers, is_accepted) in [
        ("A: 1|".repeat(MAX_HEADERS), true),
        ("A: 1|".repeat(MAX_HEADERS + 1), false),
        (long_header(READ_AHEAD_BYTES - 100), true),
        (long_header(READ_AHEAD_BYTES), false),
    ] {
        let summary = exchange(Method::GET, &format!("HTTP/1.1 204 None|{headers}|")).await;
        assert_eq!(summary != "bad head", is_accepted, "{} bytes", headers.len());
    }
}

#[tokio::test]
async fn request_framing_follows_actual_length() {
    // A missing body stands for one of unknown length.
    for (uri, (name, value), body, expected) in [
        ("/a?b", ("a", "1"), Some(""), "GET /a?b HTTP/1.1|a: 1||"),
        ("http://a.org", ("a", "1"), Some(""), "GET / HTTP/1.1|a: 1||"),
        ("http://a.org?b", ("a", "1"), Some("abc"), "GET /?b HTTP/1.1|a: 1|content-length: 3||abc"),
        ("a.org", ("content-length", "9"), Some(""), "GET / HTTP/1.1|content-length: 0||"),
        ("*", ("content-length", "9"), Some("abc"), "GET * HTTP/1.1|content-length: 3||abc"),
        ("/", ("content-length", "9"), None, "GET / HTTP/1.1|transfer-encoding: chunked||1|a|0||"),
        ("/", ("transfer-encoding", "chunked"), Some("abc"), "GET / HTTP/1.1|content-length: 3||abc"),
    ] {
        let request = Request::get(uri).version(Version::HTTP_10).header(name, value).body(()).expect("a request");
        let body = match body {
            Some(body) => Full::new(Bytes::from(body)).boxed(),
            None => StreamBody::new(stream::iter([Ok(Frame::data(Bytes::from("a")))])).boxed(),
        };
        let (stream, mut backend) = duplex(4096);
        let (mut sender, connection) = Builder::new().handshake(TokioIo::new(stream)).await.expect("a connection");
        tokio::spawn(connection);
        let _response = sender.send_request(message::request(&request.into_parts().0, body));
        expect_text(&mut backend, expected).await;
    }
}

#[tokio::test]
async fn request_is_returned_if_idle_connection_ended() {
    for unsolicited in ["", "HTTP/1.1 408 Late||"] {
        let (mut connection, mut backend) = connect(4096).await;
        send(&mut backend, "HTTP/1.1 204 None||").await;
        connection.send_request(&parts(Method::POST), empty()).await.expect("a response");
        send(&mut backend, unsolicited).await;
        backend.shutdown().await.expect("a shutdown");
        assert!(connection.is_idle(), "the connection's task has not run yet");
        let result = connection.send_request(&parts(Method::POST), empty()).await;
        assert!(matches!(result, Err(RequestError::Unsent(_))), "{result:?}");
    }
}

#[tokio::test]
async fn response_is_read_after_write_failure() {
    let ((writer, closed), (reader, mut backend)) = (duplex(64), duplex(64));
    drop(closed);
    let mut connection = Connection::handshake(Box::new(join(reader, writer))).await.expect("a connection");
    tokio::spawn(async move { send(&mut backend, "HTTP/1.1 413 Too Large|content-length: 0||").await });
    let response = connection.send_request(&parts(Method::PUT), RequestBody::buffered("long".into())).await;
    assert_eq!(response.expect("a response").status(), StatusCode::PAYLOAD_TOO_LARGE);
    assert!(connection.wait_until_idle().await.is_err());
}

#[tokio::test]
async fn cancelled_request_closes_connection_to_stalled_backend() {
    let (mut connection, mut backend) = connect(16).await;
    let request = parts(Method::PUT);
    let response = connection.send_request(&request, RequestBody::buffered(vec![0; 4096].into()));
    assert!(timeout(Duration::from_millis(10), response).await.is_err());
    drop(connection);
    // Detect the close by writing until that fails. Reading would free buffer space and let the rest of the request
    // through.
    timeout(DEADLINE, async { while backend.write_all(b"\n").await.is_ok() {} }).await.expect("in time");
}

#[tokio::test]
async fn client_disconnect_closes_backend_connection() {
    for response in ["", "HTTP/1.1 200 OK|content-length: 2||o"] {
        let (mut client, listener) = proxy().await;
        send(&mut client, "GET / HTTP/1.1||").await;
        let mut backend = accept(&listener).await;
        expect_text(&mut backend, "||").await;
        send(&mut backend, response).await;
        expect_text(&mut client, if response.is_empty() { "" } else { "||o" }).await;
        drop(client);
        expect_eof(&mut backend).await;
    }
}

#[tokio::test]
async fn expect_continue_and_uploads_share_one_connection() {
    let (mut client, listener) = proxy().await;
    send(&mut client, "PUT / HTTP/1.1|expect: 100-continue|content-length: 1||").await;
    let mut backend = accept(&listener).await;
    expect_text(&mut backend, "||").await;
    send(&mut backend, "HTTP/1.1 100 Continue||").await;
    expect_text(&mut client, "HTTP/1.1 100 Continue||").await;
    for (request, end) in [("a", "a"), ("PUT / HTTP/1.1|transfer-encoding: chunked||1|b|0||", "1|b|0||")] {
        send(&mut client, request).await;
        expect_text(&mut backend, end).await;
        send(&mut backend, "HTTP/1.1 200 OK|transfer-encoding: chunked||2|ok|0||").await;
        expect_text(&mut client, "2|ok|0||").await;
    }
    send(&mut client, "GET /next HTTP/1.1||").await;
    expect_text(&mut backend, "GET /next HTTP/1.1||").await;
}

#[tokio::test]
async fn connection_is_reused_after_unread_response() {
    let ((listener, to), pool) = (listen().await, Arc::new(ConnectionPool::new(None)));
    let responses = ["content-length: 2||ok", "transfer-encoding: chunked||2|ok|0||", "content-length: 0||"];
    let backend = async {
        let mut backend = accept(&listener).await;
        for response in responses {
            expect_text(&mut backend, "||").await;
            send(&mut backend, &format!("HTTP/1.1 200 OK|{response}")).await;
        }
    };
    let client = async {
        for _ in responses {
            let mut request = UpstreamRequest::new(parts(Method::POST), empty());
            assert!(Arc::clone(&pool).send(to, &mut request).await.is_ok());
            // One turn each for hyper's task and the task that waits for it.
            yield_now().await;
            yield_now().await;
        }
    };
    tokio::join!(backend, client);
}

#[tokio::test]
async fn upgraded_connection_keeps_bytes_after_head() {
    let (mut connection, mut backend) = connect(4096).await;
    send(&mut backend, "HTTP/1.1 101 Switching|upgrade: echo||hello").await;
    let response = connection.send_request(&parts(Method::GET), empty()).await.expect("a response");
    drop(connection);
    let Upgraded { prefix, mut stream } = upgraded(hyper::upgrade::on(response)).await.expect("an upgrade");
    assert_eq!(prefix, "hello");
    send(&mut stream, "again").await;
    expect_text(&mut backend, "||again").await;
}
