//! Tests against misbehaving registries.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    time::Instant,
};

use super::{
    auth::{Challenge, token_server},
    blob::{MIN_PROGRESS_BYTES, StallDetector},
    *,
};
use crate::testing::{CLOSE, closed_port, fake_registry, response};

/// Exceeds every read limit, but lets a failing test finish.
const ENDLESS_BODY_BYTES: usize = 64 << 20;

const TEST_TIMEOUTS: Timeouts = Timeouts {
    connect: Duration::from_secs(10),
    response: Duration::from_secs(10),
    document: Duration::from_secs(10),
    progress: Duration::from_millis(200),
    backoff: Duration::from_millis(1),
};

fn endpoint(host: &str) -> Endpoint {
    let (host, repository) = (host.to_owned(), "a".to_owned());
    Endpoint { host, plain_http: true, api_root: "/v2".to_owned(), repository, ..Endpoint::default() }
}

fn registry(host: &str) -> Registry {
    Registry::with_timeouts(&endpoint(host), None, TEST_TIMEOUTS).unwrap()
}

/// Starts a registry that sends these responses in turn, and then the last one. Also returns its count of requests.
async fn scripted(responses: Vec<String>) -> (String, Arc<AtomicUsize>) {
    let count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&count);
    let next = move |_: &str| (responses[counter.fetch_add(1, Ordering::SeqCst).min(responses.len() - 1)].clone(), 0);
    (fake_registry(next).await.0, count)
}

#[tokio::test]
async fn retries_transient_failures() {
    let cut_off = "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\n".to_owned();
    for failure in [response(429, "", ""), response(503, "", ""), String::new(), cut_off] {
        let ok = response(200, "", "abc");
        let (host, _) = scripted(vec![failure.clone(), ok.clone(), failure.clone(), failure.clone(), ok]).await;
        let registry = registry(&host);
        assert_eq!(registry.manifest("x").await.expect(&failure), b"abc");
        let mut blob = registry.blob("sha256:x", 3).await.expect(&failure);
        assert_eq!(blob.next().await.expect(&failure).unwrap(), "abc");
    }
}

#[tokio::test]
async fn retries_token_request() {
    let (token_host, requests) = scripted(vec![response(503, "", ""), response(200, "", r#"{"token": "t"}"#)]).await;
    let challenge = format!("www-authenticate: Bearer realm=\"http://{token_host}/t\"\r\n");
    let (host, _) = scripted(vec![response(401, &challenge, ""), response(200, "", "abc")]).await;
    assert_eq!(registry(&host).manifest("x").await.unwrap(), b"abc");
    assert_eq!(requests.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn retries_connection_dropped_during_tls_handshake() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint { plain_http: false, ..endpoint(&listener.local_addr().unwrap().to_string()) };
    let registry = Registry::with_timeouts(&endpoint, None, TEST_TIMEOUTS).unwrap();
    let mut connections = 0;
    let drop_connections = async {
        while let Ok((mut stream, _)) = listener.accept().await {
            connections += 1;
            stream.read_u8().await.unwrap();
        }
    };
    tokio::select! {
        result = registry.manifest("x") => assert!(result.is_err()),
        () = drop_connections => panic!("the listener failed"),
    }
    assert_eq!(connections, 1 + retry::MAX_RETRIES);
}

#[tokio::test]
async fn waits_as_long_as_retry_after_asks() {
    let (host, _) = scripted(vec![response(429, "retry-after: 1\r\n", ""), response(200, "", "abc")]).await;
    let registry = registry(&host);
    let start = Instant::now();
    registry.manifest("x").await.unwrap();
    assert!(start.elapsed() >= Duration::from_secs(1));
}

#[tokio::test]
async fn gives_up_on_lasting_failures() {
    for (failure, expected_requests, expected) in [
        (response(503, "", ""), 4, "the registry returned 503 Service Unavailable"),
        (response(400, "", ""), 1, "the registry returned 400 Bad Request"),
        (
            response(429, "retry-after: 3600\r\n", ""),
            1,
            "the registry returned 429 Too Many Requests (retry after 3600s)",
        ),
    ] {
        let (host, requests) = scripted(vec![failure]).await;
        assert_eq!(registry(&host).manifest("x").await.unwrap_err().to_string(), expected);
        assert_eq!(requests.load(Ordering::SeqCst), expected_requests, "{expected}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bounds_response_sizes() {
    let (_socket, down) = closed_port();
    let (host, mut sent) = fake_registry(move |line| match line.split(' ').nth(1).unwrap() {
        "/v2/a/manifests/error" => (format!("HTTP/1.1 400 No\r\n{CLOSE}"), ENDLESS_BODY_BYTES),
        "/v2/a/manifests/long" => (format!("HTTP/1.1 200 OK\r\n{CLOSE}"), ENDLESS_BODY_BYTES),
        "/v2/a/manifests/token" => {
            let realm = format!("HTTP/1.1 401 No\r\nwww-authenticate: Bearer realm=\"http://{down}/\"\r\n{CLOSE}");
            (realm, ENDLESS_BODY_BYTES)
        }
        other => panic!("{other}"),
    })
    .await;
    let registry = registry(&host);
    for (name, expected, limit) in [
        ("error", "the registry returned 400", MAX_ERROR_BYTES),
        ("long", "its manifest is longer than 4194304 bytes", MAX_DOCUMENT_BYTES),
        ("token", "the token server 127.0.0.1 cannot be reached: ", 0),
    ] {
        let error = registry.manifest(name).await.unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
        // Allow for data left in socket buffers.
        let sent = sent.recv().await.unwrap() as u64;
        assert!(sent < limit + (16 << 20), "{name}: {sent} bytes were read");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bounds_token_size() {
    let (token_server_host, mut sent) =
        fake_registry(|_| (format!("HTTP/1.1 200 OK\r\n{CLOSE}{{\"token\":\""), ENDLESS_BODY_BYTES)).await;
    let (host, _) = fake_registry(move |_| {
        (format!("HTTP/1.1 401 No\r\nwww-authenticate: Bearer realm=\"http://{token_server_host}/t\"\r\ncontent-length: 0\r\n{CLOSE}"), 0)
    })
    .await;
    let error = registry(&host).manifest("x").await.unwrap_err().to_string();
    assert_eq!(error, "the token server 127.0.0.1 returned a token that is longer than 262144 bytes");
    assert!(sent.recv().await.unwrap() < 16 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn exchanges_identity_token_for_access_token() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let realm = format!("www-authenticate: Bearer realm=\"http://{host}/t\",service=\"s\"\r\ncontent-length: 0");
    let requests = tokio::spawn(async move {
        let token = "{\"access_token\":\"access\"}";
        let mut requests = Vec::new();
        // Each request's suffix, and its response.
        for (end, response) in [
            ("\r\n\r\n", format!("401 No\r\n{realm}\r\n{CLOSE}")),
            ("refresh_token=refresh", format!("200 OK\r\ncontent-length: {}\r\n{CLOSE}{token}", token.len())),
            ("\r\n\r\n", format!("200 OK\r\ncontent-length: 2\r\n{CLOSE}{{}}")),
        ] {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(end.as_bytes()) {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
            requests.push(String::from_utf8(request).unwrap());
        }
        requests
    });
    let registry = Registry { auth: Some(Auth::Identity("refresh".to_owned())), ..registry(&host) };
    assert_eq!(registry.manifest("x").await.unwrap(), b"{}");
    let requests = requests.await.unwrap();
    assert!(requests[1].starts_with("POST /t HTTP") && requests[1].contains("service=s"), "{requests:?}");
    assert!(requests[2].contains("Bearer access"), "{requests:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn challenge_from_another_origin_gets_an_anonymous_token() {
    // An identity token would be exchanged with a POST.
    let (token_host, _) =
        fake_registry(|line| (response(if line.starts_with("GET ") { 200 } else { 403 }, "", r#"{"token": "t"}"#), 0))
            .await;
    let challenge = format!("www-authenticate: Bearer realm=\"http://{token_host}/t\"\r\n");
    let (other, _) = scripted(vec![response(401, &challenge, ""), response(200, "", "abc")]).await;
    let (host, requests) = scripted(vec![response(307, &format!("location: http://{other}/\r\n"), "")]).await;
    let registry = Registry { auth: Some(Auth::Identity("refresh".to_owned())), ..registry(&host) };
    assert_eq!(registry.manifest("x").await.unwrap(), b"abc");
    assert_eq!(requests.load(Ordering::SeqCst), 1);
    assert!(registry.authorization.lock().is_none(), "the token is not for the registry");
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_mentions_credentials() {
    let challenge = "HTTP/1.1 401 No\r\nwww-authenticate: Basic realm=\"r\"\r\ncontent-length: 0\r\n";
    let (host, _) = fake_registry(move |_| (format!("{challenge}{CLOSE}"), 0)).await;
    let auth = Auth::Basic { username: "u".to_owned(), password: "wrong".to_owned() };
    for (auth, expected) in [(None, "it may require credentials"), (Some(auth), "do not grant access to it")] {
        let error = Registry { auth, ..registry(&host) }.manifest("x").await.unwrap_err();
        let message = error.to_string();
        assert!(message.ends_with(expected), "{message}");
        assert!(error.other_credentials_may_succeed());
    }
}

/// Simulates a black hole: the connection is neither accepted nor refused.
#[tokio::test(flavor = "multi_thread")]
async fn connect_times_out() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let full = socket.listen(0).unwrap();
    let address = full.local_addr().unwrap();
    // Fills the accept queue.
    let _first = tokio::net::TcpStream::connect(address).await.unwrap();
    let timeouts = Timeouts { connect: Duration::from_millis(300), ..TEST_TIMEOUTS };
    let registry = Registry::with_timeouts(&endpoint(&address.to_string()), None, timeouts).unwrap();
    let error = registry.manifest("x").await.unwrap_err().to_string();
    assert!(error.contains("no connection in 300ms"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn fails_stalled_or_broken_download() {
    let (host, _) = fake_registry(|_| ("HTTP/1.1 200 OK\r\ncontent-length: 100000\r\n\r\nabc".to_owned(), 0)).await;
    // A connection that stays open but silent.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 100000\r\n\r\nabc").await.unwrap();
        std::future::pending::<()>().await;
    });
    for (host, expected) in [
        (silent, "the download stalled after 3 of 100000 bytes: 3 bytes in the last 200ms"),
        (host, "the download was interrupted after 3 of 100000 bytes"),
    ] {
        let registry = registry(&host);
        let mut blob = registry.blob("sha256:x", 100_000).await.unwrap();
        assert_eq!(blob.next().await.unwrap().unwrap(), "abc");
        let error = blob.next().await.unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_interrupted_download() {
    /// Bytes per connection. Without range support, each connection sends this much more than the last.
    const BYTES_PER_CONNECTION: usize = 120_000;
    let content: Vec<u8> = (0..300_000u32).flat_map(u32::to_ne_bytes).step_by(4).collect();
    for supports_ranges in [true, false] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let served = content.clone();
        tokio::spawn(async move {
            for attempt in 1..usize::MAX {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap());
                }
                let text = String::from_utf8(request).unwrap().to_lowercase();
                let range_start = text.split_once("range: bytes=").and_then(|(_, range)| range.split('-').next());
                let from: usize = range_start.filter(|_| supports_ranges).map_or(0, |from| from.parse().unwrap());
                let rest = &served[from..];
                let (code, limit) =
                    if from > 0 { (206, BYTES_PER_CONNECTION) } else { (200, BYTES_PER_CONNECTION * attempt) };
                let head = format!("HTTP/1.1 {code} OK\r\ncontent-length: {}\r\n\r\n", rest.len());
                stream.write_all(head.as_bytes()).await.unwrap();
                stream.write_all(&rest[..rest.len().min(limit)]).await.unwrap();
            }
        });
        let registry = registry(&host);
        let mut blob = registry.blob("sha256:x", content.len() as u64).await.unwrap();
        let mut downloaded = Vec::new();
        while let Some(chunk) = blob.next().await.unwrap() {
            downloaded.extend_from_slice(&chunk);
        }
        assert!(downloaded == content, "{} bytes, {supports_ranges}", downloaded.len());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ignores_error_after_last_byte() {
    let (host, _) =
        fake_registry(|_| ("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n".to_owned(), 0)).await;
    let registry = registry(&host);
    let mut blob = registry.blob("sha256:x", 3).await.unwrap();
    assert_eq!(blob.next().await.unwrap().unwrap(), "abc");
    assert_eq!(blob.next().await, Ok(None));
}

#[test]
fn stall_deadline_requires_minimum_progress() {
    let start = Instant::now();
    let second = Duration::from_secs(1);
    let mut detector = StallDetector::new(60 * second, start);
    detector.record(MIN_PROGRESS_BYTES - 1, start + 59 * second);
    assert_eq!(detector.deadline(), start + 60 * second, "too little progress to extend the deadline");
    detector.record(1, start + 60 * second);
    assert_eq!(detector.deadline(), start + 120 * second);
}

#[test]
fn token_realm_must_be_https() {
    for (realm, plain_http, is_allowed) in [
        ("https://auth.example.org/token", false, true),
        ("https://auth.example.org/token", true, true),
        ("http://auth.example.org/token", true, true),
        ("http://auth.example.org/token", false, false),
        ("http://169.254.169.254/latest/meta-data/iam", false, false),
        ("file:///etc/shadow", true, false),
        ("https://user:secret@example.org/", false, false),
        ("nonsense", false, false),
    ] {
        assert_eq!(token_server(realm, plain_http).is_ok(), is_allowed, "{realm}");
    }
}

#[test]
fn parses_challenges() {
    let bearer = |realm: &str, service: Option<&str>, scope: Option<&str>| {
        let owned = |text: &str| text.to_owned();
        Some(Challenge::Bearer { realm: owned(realm), service: service.map(owned), scope: scope.map(owned) })
    };
    for (header, expected) in [
        ("Basic realm=\"x\"", Some(Challenge::Basic)),
        ("basic", Some(Challenge::Basic)),
        (
            "Bearer realm=\"https://auth.docker.io/token\",service=\"registry.docker.io\",scope=\"repository:a/b:pull,push\"",
            bearer("https://auth.docker.io/token", Some("registry.docker.io"), Some("repository:a/b:pull,push")),
        ),
        ("bearer realm=https://r/t, service=s", bearer("https://r/t", Some("s"), None)),
        ("Bearer service=\"s\"", None),
        ("Bearer realm=\"open", None),
        ("Negotiate", None),
        ("", None),
    ] {
        assert_eq!(Challenge::parse(header), expected, "{header}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shows_error_body_only_from_the_registry() {
    let body = "{\"errors\":[{\"code\":\"TOOMANYREQUESTS\",\"message\":\"slow \\u001b[31mdown\"}]}";
    let rate_limited = format!("HTTP/1.1 429 No\r\ncontent-length: {}\r\n{CLOSE}{body}", body.len());
    let (other, _) = fake_registry({
        let rate_limited = rate_limited.clone();
        move |_| (rate_limited.clone(), 0)
    })
    .await;
    // The client compares host names, so `localhost` counts as another host.
    let other = other.replace("127.0.0.1", "localhost");
    let (host, _) = fake_registry(move |line| match line.split(' ').nth(1).unwrap() {
        "/v2/a/manifests/own" => (rate_limited.clone(), 0),
        "/v2/a/manifests/missing" => (format!("HTTP/1.1 404 No\r\ncontent-length: 0\r\n{CLOSE}"), 0),
        "/v2/a/manifests/loop" => (format!("HTTP/1.1 307 No\r\nlocation: loop\r\ncontent-length: 0\r\n{CLOSE}"), 0),
        "/v2/a/manifests/file" => {
            (format!("HTTP/1.1 307 No\r\nlocation: file:///etc/shadow\r\ncontent-length: 0\r\n{CLOSE}"), 0)
        }
        _ => (format!("HTTP/1.1 307 No\r\nlocation: http://{other}/\r\ncontent-length: 0\r\n{CLOSE}"), 0),
    })
    .await;
    let registry = registry(&host);
    for (name, expected) in [
        ("own", "the registry returned 429 Too Many Requests: slow \\u{1b}[31mdown"),
        ("missing", "not found"),
        ("loop", "too many redirects"),
        ("file", "refusing a redirect to a non-HTTPS URL"),
        ("elsewhere", "the registry returned 429 Too Many Requests"),
    ] {
        assert_eq!(registry.manifest(name).await.unwrap_err().to_string(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_error_status_lets_the_next_pull_secret_be_tried() {
    let (host, _) = fake_registry(|line| {
        let status = line.split(' ').nth(1).unwrap().rsplit('/').next().unwrap();
        (format!("HTTP/1.1 {status} No\r\ncontent-length: 0\r\n{CLOSE}"), 0)
    })
    .await;
    for status in ["400", "403", "404", "500"] {
        let error = registry(&host).manifest(status).await.unwrap_err();
        assert!(error.other_credentials_may_succeed(), "{status}: {error}");
    }
    let (_socket, down) = closed_port();
    let unreachable = registry(&down).manifest("x").await.unwrap_err();
    assert!(!unreachable.other_credentials_may_succeed(), "{unreachable}");
}

#[tokio::test]
async fn second_redirect_within_another_origin_gets_no_credentials() {
    let (storage, _) = fake_registry(|head| match head.starts_with("GET /first") {
        true => (response(307, "location: /second\r\n", ""), 0),
        false => (response(200, "", head), 0),
    })
    .await;
    let (host, _) = scripted(vec![response(307, &format!("location: http://{storage}/first\r\n"), "")]).await;
    let registry = Registry::new(&endpoint(&host), Some(&Auth::Bearer("secret".to_owned()))).unwrap();
    let head = String::from_utf8(registry.manifest("x").await.unwrap()).unwrap();
    assert!(head.starts_with("GET /second") && !head.contains("secret"), "{head}");
}
