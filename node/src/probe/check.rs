//! One attempt of a probe, and the HTTP side of lifecycle hooks.

use std::{net::IpAddr, sync::LazyLock, time::Duration};

use k8s_openapi::{
    api::core::v1::{Container, GRPCAction, HTTPGetAction},
    apimachinery::pkg::util::intstr::IntOrString,
};
use tokio::net::TcpStream;

use super::ProbeSpec;
use crate::{
    backend::ContainerRuntime,
    env::expand,
    grpc::Callee,
    runtime::{ContainerId, Error},
};

/// How much of an answer or of a command's output an event shows.
const SHOWN: usize = 512;

/// Five bytes and a message of two are a whole answer to a health check; a longer one is none.
const GRPC_MAX: usize = 4 << 10;

/// As many places as a pod may send a probe on to.
const REDIRECTS: usize = 10;

/// A pod that sends a probe on to another path is as well as what it says there; one that sends it to another host is well,
/// as nobody asks that one. Certificates are not checked: a pod has none that the node could know. Not HTTP/2, where a
/// `Host` among the headers counts for nothing.
static HTTP: LazyLock<Option<reqwest::Client>> = LazyLock::new(|| {
    let (major, minor) = api::release();
    reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::custom(|attempt| {
            let asked = attempt.previous().first().and_then(|url| url.host_str());
            match asked == attempt.url().host_str() {
                true if attempt.previous().len() > REDIRECTS => attempt.error("it sends us on and on"),
                true => attempt.follow(),
                false => attempt.stop(),
            }
        }))
        .http1_only()
        .tls_danger_accept_invalid_certs(true)
        .pool_max_idle_per_host(0)
        .user_agent(format!("kube-probe/{major}.{minor}"))
        .build()
        .inspect_err(|error| tracing::error!(%error, "HTTP probes are not possible"))
        .ok()
});

/// Probes once; the error is what the event says.
pub async fn attempt(spec: &ProbeSpec, runtime: &dyn ContainerRuntime, timeout: Duration) -> Result<(), String> {
    let probe = &spec.probe;
    if let Some(exec) = &probe.exec {
        let command = expanded(exec.command.as_deref().unwrap_or_default(), &spec.container);
        return command_succeeds(runtime, &spec.id, &command, timeout).await;
    }
    let work = async {
        if let Some(get) = &probe.http_get {
            return http_get(get, &spec.container, spec.ip, timeout).await;
        }
        if let Some(tcp) = &probe.tcp_socket {
            let port = port(&tcp.port, &spec.container)?;
            let host = host(tcp.host.as_deref(), spec.ip)?;
            let connected = TcpStream::connect((host.trim_matches(['[', ']']), port)).await;
            return connected.map(drop).map_err(|error| format!("dial tcp {host}:{port}: {error}"));
        }
        if let Some(grpc) = &probe.grpc {
            return grpc_check(grpc, spec.ip).await;
        }
        Err("the probe names no check that this node knows".to_owned())
    };
    tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| Err(format!("timeout: no answer in {timeout:?}")))
}

/// Runs a command in a container; anything but exit code 0 is an error.
pub async fn command_succeeds(
    runtime: &dyn ContainerRuntime,
    id: &ContainerId,
    command: &[String],
    timeout: Duration,
) -> Result<(), String> {
    let output = runtime.exec_sync(id, command, timeout).await.map_err(|error| match error {
        Error::Timeout { .. } => timed_out(command, timeout),
        error => error.to_string(),
    })?;
    if output.status.code == 0 {
        return Ok(());
    }
    let all: Vec<u8> = output.stdout.into_iter().chain(output.stderr).take(SHOWN).collect();
    let text = String::from_utf8_lossy(&all).trim().to_owned();
    Err(if text.is_empty() { format!("command exited with {}", output.status.code) } else { text })
}

/// In the original's words: which container it is stands in the event.
fn timed_out(command: &[String], timeout: Duration) -> String {
    format!("command timed out: {:?} timed out after {timeout:?}", command.join(" "))
}

/// A port given by number or by the name of one of the container's ports.
pub fn port(port: &IntOrString, container: &Container) -> Result<u16, String> {
    let number = match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => container
            .ports
            .iter()
            .flatten()
            .find(|p| p.name.as_deref() == Some(name))
            .map(|p| p.container_port)
            .or_else(|| name.parse().ok()),
    };
    number.and_then(|n| u16::try_from(n).ok()).filter(|n| *n > 0).ok_or_else(|| match port {
        IntOrString::Int(number) => format!("{number} is no port"),
        IntOrString::String(name) => format!("the container has no port {name:?}"),
    })
}

fn host(wanted: Option<&str>, ip: Option<IpAddr>) -> Result<String, String> {
    if let Some(host) = wanted.filter(|h| !h.is_empty()) {
        return Ok(host.to_owned());
    }
    match ip {
        Some(IpAddr::V4(ip)) => Ok(ip.to_string()),
        Some(IpAddr::V6(ip)) => Ok(format!("[{ip}]")),
        None => Err("the pod has no address yet".to_owned()),
    }
}

pub async fn http_get(
    get: &HTTPGetAction,
    container: &Container,
    ip: Option<IpAddr>,
    timeout: Duration,
) -> Result<(), String> {
    let client = HTTP.as_ref().ok_or("HTTP probes are not possible on this node")?;
    let scheme = get.scheme.as_deref().unwrap_or("HTTP").to_lowercase();
    let path = get.path.as_deref().unwrap_or("/");
    let slash = if path.starts_with('/') { "" } else { "/" };
    let url = format!("{scheme}://{}:{}{slash}{path}", host(get.host.as_deref(), ip)?, port(&get.port, container)?);
    let mut request = client.get(&url).timeout(timeout);
    for header in get.http_headers.iter().flatten() {
        request = request.header(&header.name, &header.value);
    }
    let answer = request.send().await.map_err(|error| {
        let cause = std::iter::successors(std::error::Error::source(&error), |e| e.source()).last();
        format!("Get {url:?}: {}", cause.map_or_else(|| error.to_string(), ToString::to_string))
    })?;
    let code = answer.status().as_u16();
    if (200..400).contains(&code) { Ok(()) } else { Err(format!("HTTP probe failed with statuscode: {code}")) }
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = 1)]
    service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = 1)]
    status: i32,
}

const SERVING: i32 = 1;

async fn grpc_check(grpc: &GRPCAction, ip: Option<IpAddr>) -> Result<(), String> {
    let port = u16::try_from(grpc.port).map_err(|_| format!("no port {}", grpc.port))?;
    let host = format!("{}:{port}", host(None, ip)?);
    let stream = TcpStream::connect(&host).await.map_err(|error| format!("dial tcp {host}: {error}"))?;
    let work = async {
        let mut callee = Callee::over(stream, &host, GRPC_MAX).await?;
        let service = grpc.service.clone().unwrap_or_default();
        callee.call::<HealthCheckResponse>("/grpc.health.v1.Health/Check", &HealthCheckRequest { service }).await
    };
    match work.await.map_err(|error| error.to_string())?.status {
        SERVING => Ok(()),
        _ => Err("service unhealthy (not SERVING)".to_owned()),
    }
}

/// A probe's command with the values that the container's `env` spells out. As with the kubelet, a variable with `valueFrom`
/// is empty.
fn expanded(command: &[String], container: &Container) -> Vec<String> {
    let value = |name: &str| {
        let last = container.env.iter().flatten().rfind(|variable| variable.name == name)?;
        Some(last.value.clone().unwrap_or_default())
    };
    command.iter().map(|word| expand(word, value)).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    #[test]
    fn a_command_that_takes_too_long_is_named() {
        let told = timed_out(&["sleep", "5"].map(str::to_owned), Duration::from_secs(1));
        assert_eq!(told, "command timed out: \"sleep 5\" timed out after 1s");
    }

    #[test]
    fn a_command_has_the_values_of_the_container_s_variables() {
        let env = serde_json::json!([{"name": "F", "value": "old"}, {"name": "F", "value": "/f"}, {"name": "IP", "valueFrom": {}}]);
        let container = serde_json::from_value(serde_json::json!({"name": "c", "env": env})).expect("a container");
        let command = ["$(F)/x", "$$(F)", "$(date)", "[$(IP)]"].map(str::to_owned);
        assert_eq!(expanded(&command, &container), ["/f/x", "$(F)", "$(date)", "[]"]);
    }

    #[test]
    fn ports_by_number_and_name() {
        let value = serde_json::json!({"name": "c", "ports": [{"name": "http", "containerPort": 8080}]});
        let container: Container = serde_json::from_value(value).expect("a container");
        assert_eq!(port(&IntOrString::Int(80), &container), Ok(80));
        assert_eq!(port(&IntOrString::String("http".into()), &container), Ok(8080));
        assert!(port(&IntOrString::String("ftp".into()), &container).is_err());
        assert!(port(&IntOrString::Int(70000), &container).is_err());
    }

    /// Answers one connection after the other with the given status lines, and where to go from there.
    async fn answers(lines: &'static [(&'static str, &'static str)]) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        tokio::spawn(async move {
            for (line, location) in lines {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                let mut buffer = [0u8; 1024];
                assert!(stream.read(&mut buffer).await.expect("a request") > 0);
                let text = format!("HTTP/1.1 {line}\r\ncontent-length: 0\r\nlocation: {location}\r\n\r\n");
                stream.write_all(text.as_bytes()).await.expect("an answer");
            }
        });
        port
    }

    #[tokio::test]
    async fn http_codes_below_400_pass_where_a_probe_ends_up() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let port = answers(&[
            ("200 OK", "/"),
            ("302 Found", "http://login.example.org/"),
            ("404 Not Found", "/"),
            ("301 Moved Permanently", "/health/"),
            ("204 No Content", "/"),
            ("301 Moved Permanently", "/health/"),
            ("503 Service Unavailable", "/"),
        ])
        .await;
        let get = HTTPGetAction { port: IntOrString::Int(port.into()), ..HTTPGetAction::default() };
        let ip = Some(IpAddr::from([127, 0, 0, 1]));
        let refused = |code: u16| Err(format!("HTTP probe failed with statuscode: {code}"));
        for expected in [Ok(()), Ok(()), refused(404), Ok(()), refused(503)] {
            assert_eq!(http_get(&get, &Container::default(), ip, Duration::from_secs(5)).await, expected);
        }
    }

    /// Answers every health check with frames without end, and counts their bytes.
    async fn endless_health() -> (u16, std::sync::Arc<std::sync::atomic::AtomicUsize>) {
        use std::sync::{Arc, atomic::AtomicUsize, atomic::Ordering};

        use http_body_util::StreamBody;
        use hyper::body::Frame;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let sent = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&sent);
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.expect("a connection");
            let service = hyper::service::service_fn(move |_| {
                let counter = Arc::clone(&counter);
                let frames = futures_util::stream::repeat_with(move || {
                    counter.fetch_add(16 << 10, Ordering::Relaxed);
                    Ok::<_, std::convert::Infallible>(Frame::data(Bytes::from(vec![0u8; 16 << 10])))
                });
                async { Ok::<_, std::convert::Infallible>(http::Response::new(StreamBody::new(frames))) }
            });
            let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new()).http2_only();
            // It ends when the prober hangs up.
            drop(builder.serve_connection(TokioIo::new(stream), service).await);
        });
        (port, sent)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_answer_without_end_is_not_kept() {
        let (port, sent) = endless_health().await;
        let grpc = GRPCAction { port: port.into(), ..GRPCAction::default() };
        let answer =
            tokio::time::timeout(Duration::from_secs(20), grpc_check(&grpc, Some(IpAddr::from([127, 0, 0, 1]))));
        let error = answer.await.expect("it is given up long before").expect_err("that is no health");
        assert_eq!(error, "gRPC: there is more than one answer");
        let sent = sent.load(std::sync::atomic::Ordering::Relaxed);
        // No more than what a connection's window lets pass unread.
        assert!(sent < 16 << 20, "{sent} bytes were taken");
    }

    #[tokio::test]
    async fn the_body_of_an_http_answer_is_not_read() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut buffer = [0u8; 1024];
            assert!(stream.read(&mut buffer).await.expect("a request") > 0);
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.expect("an answer");
            let mut sent = 0usize;
            while stream.write_all(&[b'a'; 4096]).await.is_ok() {
                sent += 4096;
            }
            sent
        });
        let get = HTTPGetAction { port: IntOrString::Int(port.into()), ..HTTPGetAction::default() };
        let ip = Some(IpAddr::from([127, 0, 0, 1]));
        assert_eq!(http_get(&get, &Container::default(), ip, Duration::from_secs(5)).await, Ok(()));
        let sent = tokio::time::timeout(Duration::from_secs(20), server).await.expect("hung up").expect("served");
        assert!(sent < 16 << 20, "{sent} bytes were taken");
    }
}
