//! HTTP probes against scripted servers.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, HTTPGetAction};
use serde_json::{Value, json};
use tokio::{io::AsyncReadExt, net::TcpListener, sync::mpsc};

use super::*;
use crate::probe::check::{ProbeError, Success, http_check};

const NO_CONTENT: &str = "HTTP/1.1 204 No Content\r\n\r\n";
/// At the end of a scripted response, keeps the connection open.
const HANG: &str = "<hang>";
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Server {
    port: u16,
    requests: mpsc::UnboundedReceiver<String>,
}

impl Server {
    /// Answers each connection with the next response, in a cycle.
    pub(crate) async fn start(responses: &[&str]) -> Server {
        Server::start_at("127.0.0.1", responses).await
    }

    async fn start_at(ip: &str, responses: &[&str]) -> Server {
        utils::tls::install_provider();
        let listener = TcpListener::bind((ip, 0)).await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let responses: Vec<String> = responses.iter().map(ToString::to_string).collect();
        let (received, requests) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            for response in responses.iter().cycle() {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                let mut buffer = [0; 4096];
                let length = stream.read(&mut buffer).await.expect("a request");
                let _ = received.send(String::from_utf8_lossy(&buffer[..length]).into_owned());
                let _ = stream.write_all(response.trim_end_matches(HANG).as_bytes()).await;
                if response.ends_with(HANG) {
                    let _ = stream.read_u8().await;
                }
            }
        });
        Server { port, requests }
    }

    pub(crate) fn action(&self, mut get: Value) -> HTTPGetAction {
        get["port"] = self.port.into();
        get["host"] = get["host"].as_str().unwrap_or("127.0.0.1").into();
        serde_json::from_value(get).expect("an action")
    }

    pub(crate) fn last_request(&mut self) -> String {
        std::iter::from_fn(|| self.requests.try_recv().ok()).last().unwrap_or_default()
    }

    async fn probe(&self, get: Value) -> Result<Success, ProbeError> {
        http_check(&self.action(get), &Container::default(), None, TIMEOUT).await
    }
}

fn redirect(location: &str) -> String {
    format!("HTTP/1.1 302 Found\r\nLocation: {location}\r\n\r\nmoved")
}

fn headers(pairs: &[(&str, &str)]) -> Value {
    let list: Vec<Value> = pairs.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
    json!({"httpHeaders": list})
}

#[tokio::test]
async fn judges_responses_as_the_kubelet_does() {
    let ok = |rest: &str| format!("HTTP/1.1 200 OK\r\n{rest}");
    let long = "x".repeat(10 << 10);
    for (response, expected) in [
        (ok("Server : old\r\nContent-Length: 2\r\n\r\nok<hang>"), "Ok(Plain"),
        (ok("A: folded\r\n line\r\nB c: d\r\n\r\n"), "Ok(Plain"),
        ("HTTP/1.1  200  OK\r\n\r\n".to_owned(), "Ok(Plain"),
        ("HTTP/1.0 200\nTransfer-Encoding: chunked\n\nok".to_owned(), "Ok(Plain"),
        (ok(&format!("{}\r\n", "A: b\r\n".repeat(5000))), "Ok(Plain"),
        (format!("HTTP/1.1 103 Early Hints\r\n\r\n{NO_CONTENT}<hang>"), "Ok(Plain"),
        (ok("Content-Length: 99\r\nTransfer-Encoding: Chunked\r\n\r\n2;a\r\nok\r\n0\r\n\r\n<hang>"), "Ok(Plain"),
        (ok(&format!("\r\n{long}<hang>")), "Ok(Plain"),
        (ok(&format!("Content-Length: 99999\r\n\r\n{long}<hang>")), "Ok(Plain"),
        (ok(&format!("Transfer-Encoding: chunked\r\n\r\nffffffff\r\n{long}<hang>")), "Ok(Plain"),
        (redirect("http://login.invalid/"), "Warning(\"Probe terminated redirects, Response body: moved"),
        (redirect(""), "Warning"),
        (redirect("/loop"), "stopped after 10 redirects"),
        ("HTTP/1.1 404 Not Found\r\n\r\n".to_owned(), "Failed(\"HTTP probe failed with statuscode: 404"),
        (ok("Content-Length: 20\r\n\r\nhalf"), "Incomplete"),
        (ok("Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n"), "Incomplete"),
        (ok("Content-Length: 1\r\nContent-Length: 2\r\n\r\nok"), "malformed Content-Length"),
        (ok("no colon\r\n\r\n"), "malformed header line"),
        (ok(&format!("A: {}<hang>", "x".repeat(1 << 20))), "too large"),
        ("ok\n".to_owned(), "malformed status line"),
        (ok(""), "Failed"),
    ] {
        let result = format!("{:?}", Server::start(&[&response]).await.probe(json!({})).await);
        assert!(result.contains(expected), "{response:.80}: {result}");
    }
}

#[tokio::test]
async fn hanging_body_does_not_pass() {
    let server = Server::start(&["HTTP/1.1 200 OK\r\nContent-Length: 20\r\n\r\nhalf<hang>"]).await;
    let result = http_check(&server.action(json!({})), &Container::default(), None, Duration::from_millis(100)).await;
    assert!(result.is_err_and(|error| error.to_string().contains("timed out")));
}

#[tokio::test]
async fn redirects_keep_credentials_and_relative_ones_the_host() {
    let get = headers(&[("Authorization", "Basic x"), ("Host", "web")]);
    let mut target = Server::start(&[NO_CONTENT]).await;
    let address = format!("127.0.0.1:{}", target.port);
    for (location, host) in [(format!("http://{address}/a?b"), address.as_str()), (format!("//{address}/a?b"), "web")] {
        assert_eq!(Server::start(&[&redirect(&location)]).await.probe(get.clone()).await, Ok(Success::Plain));
        let request = target.last_request();
        assert!(
            request.starts_with(&format!("GET /a?b HTTP/1.1\r\nHost: {host}\r\nAuthorization: Basic x")),
            "{request}"
        );
    }
}

#[tokio::test]
async fn sends_the_kubelet_headers() {
    let mut server = Server::start(&[NO_CONTENT]).await;
    for (get, expected) in [
        (json!({}), "\r\nUser-Agent: kube-probe/1."),
        (json!({}), "\r\nAccept: */*\r\nConnection: close\r\n\r\n"),
        (
            headers(&[("host", "h"), ("accept", ""), ("User-Agent", ""), ("Content-Length", "5"), ("x-API-key", "k")]),
            "GET / HTTP/1.1\r\nHost: h\r\nX-Api-Key: k\r\nConnection: close\r\n\r\n",
        ),
    ] {
        assert_eq!(server.probe(get).await, Ok(Success::Plain));
        let request = server.last_request();
        assert!(request.contains(expected), "{request}");
    }
}

#[tokio::test]
async fn path_is_read_as_a_url() {
    let mut server = Server::start(&[NO_CONTENT]).await;
    for (path, expected) in [
        ("healthz", "/healthz"),
        ("/a/../b%2Fc d#e", "/a/../b%2Fc%20d"),
        ("/q?up{job=\"a\"}&b='c'", "/q?up{job=\"a\"}&b='c'"),
        ("http://web.invalid:8080/healthz?a", "/healthz?a"),
        ("/100%", "/100%25"),
        ("/a\r\nb c?d=e", "/a%0D%0Ab%20c%3Fd=e"),
    ] {
        assert_eq!(server.probe(json!({"path": path})).await, Ok(Success::Plain));
        assert_eq!(server.last_request().lines().next(), Some(format!("GET {expected} HTTP/1.1").as_str()));
    }
}

#[tokio::test]
async fn fields_cannot_change_other_parts_of_the_request() {
    let mut server = Server::start(&[NO_CONTENT]).await;
    for get in [
        json!({"host": format!("127.0.0.1:{}/other?", server.port)}),
        json!({"host": "user@127.0.0.1"}),
        headers(&[("A", "1\r\nB: 2")]),
        headers(&[("Host", "a\r\nB: 2")]),
        headers(&[("A: 1\r\nB", "2")]),
    ] {
        assert!(server.probe(get.clone()).await.is_err() && server.last_request().is_empty(), "{get}");
    }
}

#[tokio::test]
async fn reaches_an_ipv6_host() {
    let server = Server::start_at("::1", &[NO_CONTENT]).await;
    for host in ["::1", "[::1]", ""] {
        let get = server.action(json!({"host": host}));
        assert_eq!(http_check(&get, &Container::default(), "::1".parse().ok(), TIMEOUT).await, Ok(Success::Plain));
    }
}

#[tokio::test]
async fn https_accepts_any_certificate_and_a_close_without_alert() {
    utils::tls::install_provider();
    let issued = rcgen::generate_simple_self_signed(["other.invalid".to_owned()]).expect("a certificate");
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
    let config = utils::tls::server_builder().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![issued.cert.der().clone()], key).expect("a configuration"));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let server =
        Server { port: listener.local_addr().expect("an address").port(), requests: mpsc::unbounded_channel().1 };
    tokio::spawn(async move {
        let mut stream = tokio_rustls::TlsAcceptor::from(config).accept(listener.accept().await?.0).await?;
        assert!(stream.read(&mut [0; 4096]).await? > 0);
        stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nok").await?;
        stream.flush().await
    });
    assert_eq!(server.probe(json!({"scheme": "HTTPS"})).await, Ok(Success::Plain));
}
