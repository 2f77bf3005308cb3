//! One attempt of a probe, and the HTTP side of lifecycle hooks.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
    sync::LazyLock,
    time::Duration,
};

use k8s_openapi::{
    api::core::v1::{Container, GRPCAction, HTTPGetAction},
    apimachinery::pkg::util::intstr::IntOrString,
};
use tokio::net::TcpStream;

use super::ProbeSpec;
use crate::{
    backend::ContainerRuntime,
    host,
    plugins::{
        grpc::GrpcClient,
        messages::health::{HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus},
    },
    podenv::env::{ConfigError, expansion::Arguments},
    runtime::{ContainerId, Error},
};

/// Bytes of output included in an event.
const MAX_OUTPUT_BYTES: usize = 512;

/// Ample: a gRPC health check response is seven bytes.
const MAX_GRPC_RESPONSE_BYTES: usize = 4 << 10;

const MAX_REDIRECTS: usize = 10;

/// Follows same-host redirects; a redirect to another host counts as success. Certificates are not verified, since the
/// node cannot know a pod's. HTTP/1 only, because HTTP/2 ignores a `Host` header.
static HTTP_CLIENT: LazyLock<Option<reqwest::Client>> = LazyLock::new(|| {
    let (major, minor) = api::release();
    reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::custom(|attempt| {
            let original_host = attempt.previous().first().and_then(|url| url.host_str());
            match original_host == attempt.url().host_str() {
                true if attempt.previous().len() > MAX_REDIRECTS => attempt.error("too many redirects"),
                true => attempt.follow(),
                false => attempt.stop(),
            }
        }))
        .http1_only()
        .tls_danger_accept_invalid_certs(true)
        .pool_max_idle_per_host(0)
        .user_agent(format!("kube-probe/{major}.{minor}"))
        .build()
        .inspect_err(|error| tracing::error!(%error, "failed to create the HTTP probe client"))
        .ok()
});

/// Why a probe did not succeed. The text goes into an event.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    /// The check ran, and the container failed it.
    #[error("{0}")]
    Failed(String),
    /// The check could not be run, which says nothing about the container.
    #[error("{0}")]
    Errored(String),
}

/// Probes once.
pub async fn attempt(spec: &ProbeSpec, runtime: &dyn ContainerRuntime, timeout: Duration) -> Result<(), ProbeError> {
    let probe = &spec.probe;
    if let Some(exec) = &probe.exec {
        let command = expand_command(exec.command.as_deref().unwrap_or_default(), &spec.container);
        let command = command.map_err(|error| ProbeError::Errored(error.0))?;
        return exec_check(runtime, &spec.id, &command, timeout).await;
    }
    let work = async {
        if let Some(get) = &probe.http_get {
            return http_check(get, &spec.container, spec.ip, timeout).await;
        }
        if let Some(tcp) = &probe.tcp_socket {
            let address = Address::new(tcp.host.as_deref(), spec.ip, port(&tcp.port, &spec.container)?)?;
            return address.connect().await.map(drop);
        }
        if let Some(grpc) = &probe.grpc {
            return grpc_check(grpc, spec.ip).await;
        }
        Err(ProbeError::Errored("the probe has no supported handler".to_owned()))
    };
    let result = tokio::time::timeout(timeout, work).await;
    result.unwrap_or_else(|_| Err(ProbeError::Failed(format!("timeout: no response within {timeout:?}"))))
}

/// Runs the `exec` of a lifecycle hook. Unlike a probe, a hook also fails if it cannot be run.
pub async fn command_succeeds(
    runtime: &dyn ContainerRuntime,
    id: &ContainerId,
    command: &[String],
    timeout: Duration,
) -> Result<(), String> {
    exec_check(runtime, id, command, timeout).await.map_err(|error| error.to_string())
}

/// Runs the `httpGet` of a lifecycle hook.
pub async fn http_get(
    get: &HTTPGetAction,
    container: &Container,
    ip: Option<IpAddr>,
    timeout: Duration,
) -> Result<(), String> {
    http_check(get, container, ip, timeout).await.map_err(|error| error.to_string())
}

/// Runs a command in a container; anything but exit code 0 is an error.
async fn exec_check(
    runtime: &dyn ContainerRuntime,
    id: &ContainerId,
    command: &[String],
    timeout: Duration,
) -> Result<(), ProbeError> {
    let output = runtime.exec_sync(id, command, timeout).await.map_err(|error| match error {
        Error::Timeout { .. } => ProbeError::Failed(timed_out(command, timeout)),
        error => ProbeError::Errored(client::with_causes(&error)),
    })?;
    if output.status.code == 0 {
        return Ok(());
    }
    let combined: Vec<u8> = output.stdout.into_iter().chain(output.stderr).take(MAX_OUTPUT_BYTES).collect();
    let text = String::from_utf8_lossy(&combined).trim().to_owned();
    Err(ProbeError::Failed(if text.is_empty() { format!("command exited with {}", output.status.code) } else { text }))
}

/// Returns the kubelet's timeout message. The event names the container.
fn timed_out(command: &[String], timeout: Duration) -> String {
    format!("command timed out: {:?} timed out after {timeout:?}", command.join(" "))
}

/// A port given by number or by the name of one of the container's ports.
pub fn port(port: &IntOrString, container: &Container) -> Result<u16, ProbeError> {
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
    number.and_then(|n| u16::try_from(n).ok()).filter(|n| *n > 0).ok_or_else(|| {
        ProbeError::Errored(match port {
            IntOrString::Int(number) => format!("{number} is not a valid port"),
            IntOrString::String(name) => format!("the container has no port {name:?}"),
        })
    })
}

/// Where a check connects. Displays as the authority of a URL.
struct Address {
    /// A name or an IP address, without brackets.
    host: String,
    port: u16,
}

impl Address {
    /// `host` is the check's own field, and defaults to the pod's IP.
    fn new(host: Option<&str>, pod_ip: Option<IpAddr>, port: u16) -> Result<Address, ProbeError> {
        let Some(raw_host) = host.filter(|host| !host.is_empty()) else {
            let ip = pod_ip.ok_or_else(|| ProbeError::Errored("the pod has no address yet".to_owned()))?;
            return Ok(Address { host: ip.to_string(), port });
        };
        let host = raw_host.trim().trim_matches(['[', ']']);
        // Other characters would become part of the URL's user, port or path.
        let is_name = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "-._".contains(c));
        let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
        let has_zone = host.split_once('%').is_some_and(|(ip, zone)| is_ipv6(ip) && is_name(zone));
        if !(is_name(host) || is_ipv6(host) || has_zone) {
            return Err(ProbeError::Errored(format!("host {raw_host:?} is neither a host name nor an IP address")));
        }
        Ok(Address { host: host.to_owned(), port })
    }

    async fn connect(&self) -> Result<TcpStream, ProbeError> {
        let connected = TcpStream::connect((self.host.as_str(), self.port)).await;
        connected.map_err(|error| ProbeError::Failed(format!("dial tcp {self}: {error}")))
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Address { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

async fn http_check(
    get: &HTTPGetAction,
    container: &Container,
    ip: Option<IpAddr>,
    timeout: Duration,
) -> Result<(), ProbeError> {
    let client =
        HTTP_CLIENT.as_ref().ok_or_else(|| ProbeError::Errored("HTTP probes are not possible on this node".into()))?;
    let scheme = get.scheme.as_deref().unwrap_or("HTTP").to_lowercase();
    let address = Address::new(get.host.as_deref(), ip, port(&get.port, container)?)?;
    // The URL parser would drop these characters instead of escaping them.
    let path = get.path.as_deref().unwrap_or("/").trim_end();
    let path = path.replace('\t', "%09").replace('\n', "%0A").replace('\r', "%0D");
    let slash = if path.starts_with('/') { "" } else { "/" };
    let url = format!("{scheme}://{address}{slash}{path}");
    let parsed = reqwest::Url::parse(&url).map_err(|error| ProbeError::Errored(format!("parse {url:?}: {error}")))?;
    let mut request = client.get(parsed).timeout(timeout);
    for header in get.http_headers.iter().flatten() {
        request = request.header(&header.name, &header.value);
    }
    let response = request.send().await.map_err(|error| {
        let cause = std::iter::successors(std::error::Error::source(&error), |e| e.source()).last();
        ProbeError::Failed(format!("Get {url:?}: {}", cause.map_or_else(|| error.to_string(), ToString::to_string)))
    })?;
    match response.status().as_u16() {
        200..400 => Ok(()),
        code => Err(ProbeError::Failed(format!("HTTP probe failed with statuscode: {code}"))),
    }
}

async fn grpc_check(grpc: &GRPCAction, ip: Option<IpAddr>) -> Result<(), ProbeError> {
    let port = u16::try_from(grpc.port).map_err(|_| ProbeError::Errored(format!("invalid port {}", grpc.port)))?;
    let address = Address::new(None, ip, port)?;
    let (host, stream) = (address.to_string(), address.connect().await?);
    let work = async {
        let mut client = GrpcClient::from_stream(stream, &host, MAX_GRPC_RESPONSE_BYTES).await?;
        let service = grpc.service.clone().unwrap_or_default();
        client.call::<HealthCheckResponse>("/grpc.health.v1.Health/Check", &HealthCheckRequest { service }).await
    };
    match work.await.map_err(|error| ProbeError::Failed(error.to_string()))?.status() {
        ServingStatus::Serving => Ok(()),
        _ => Err(ProbeError::Failed("service unhealthy (not SERVING)".to_owned())),
    }
}

/// A probe's command with the values that the container's `env` spells out. As with the kubelet, a variable with
/// `valueFrom` is empty.
fn expand_command(command: &[String], container: &Container) -> Result<Vec<String>, ConfigError> {
    let variables = container.env.iter().flatten();
    let values: HashMap<&str, &str> =
        variables.map(|variable| (variable.name.as_str(), variable.value.as_deref().unwrap_or_default())).collect();
    let lookup = |name: &str| values.get(name).copied();
    Arguments { limits: host::info::exec_limits(), used: 0, lookup }.expand("exec.command", command)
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
    fn timeout_message_names_command() {
        let message = timed_out(&["sleep", "5"].map(str::to_owned), Duration::from_secs(1));
        assert_eq!(message, "command timed out: \"sleep 5\" timed out after 1s");
    }

    #[test]
    fn expands_variables_in_command() {
        let env = serde_json::json!([{"name": "F", "value": "old"}, {"name": "F", "value": "/f"}, {"name": "IP", "valueFrom": {}}]);
        let container = serde_json::from_value(serde_json::json!({"name": "c", "env": env})).expect("a container");
        let command = ["$(F)/x", "$$(F)", "$(date)", "[$(IP)]"].map(str::to_owned);
        assert_eq!(expand_command(&command, &container).expect("a command"), ["/f/x", "$(F)", "$(date)", "[]"]);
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

    /// Serves one connection per entry, with the given status line and location.
    async fn serve_responses(lines: &'static [(&'static str, &'static str)]) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        tokio::spawn(async move {
            for (line, location) in lines {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                let mut buffer = [0u8; 1024];
                assert!(stream.read(&mut buffer).await.expect("a request") > 0);
                let text = format!("HTTP/1.1 {line}\r\ncontent-length: 0\r\nlocation: {location}\r\n\r\n");
                stream.write_all(text.as_bytes()).await.expect("a response");
            }
        });
        port
    }

    #[tokio::test]
    async fn http_passes_below_400_after_redirects() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let port = serve_responses(&[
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
        let failure = |code: u16| Err(ProbeError::Failed(format!("HTTP probe failed with statuscode: {code}")));
        // The 302 leads to another host and is not followed. Each 301 is followed, and consumes the next response too.
        for expected in [Ok(()), Ok(()), failure(404), Ok(()), failure(503)] {
            assert_eq!(http_check(&get, &Container::default(), ip, Duration::from_secs(5)).await, expected);
        }
    }

    /// Serves health checks with an endless response, and counts the bytes sent.
    async fn serve_endless_response() -> (u16, std::sync::Arc<std::sync::atomic::AtomicUsize>) {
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
    async fn aborts_endless_grpc_response() {
        let (port, sent) = serve_endless_response().await;
        let grpc = GRPCAction { port: port.into(), ..GRPCAction::default() };
        let response =
            tokio::time::timeout(Duration::from_secs(20), grpc_check(&grpc, Some(IpAddr::from([127, 0, 0, 1]))));
        let error = response.await.expect("the probe aborts before the timeout").expect_err("the probe fails");
        assert_eq!(error, ProbeError::Failed("gRPC: more than one response to a unary call".to_owned()));
        let sent = sent.load(std::sync::atomic::Ordering::Relaxed);
        // Only the connection's window is sent without being read.
        assert!(sent < 16 << 20, "{sent} bytes were sent");
    }

    #[tokio::test]
    async fn http_response_body_is_not_read() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut buffer = [0u8; 1024];
            assert!(stream.read(&mut buffer).await.expect("a request") > 0);
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.expect("a response");
            let mut sent = 0usize;
            while stream.write_all(&[b'a'; 4096]).await.is_ok() {
                sent += 4096;
            }
            sent
        });
        let get = HTTPGetAction { port: IntOrString::Int(port.into()), ..HTTPGetAction::default() };
        let ip = Some(IpAddr::from([127, 0, 0, 1]));
        assert_eq!(http_check(&get, &Container::default(), ip, Duration::from_secs(5)).await, Ok(()));
        let sent = tokio::time::timeout(Duration::from_secs(20), server).await.expect("hung up").expect("served");
        assert!(sent < 16 << 20, "{sent} bytes were sent");
    }

    /// Sends an `httpGet` to a server at `address`. Returns the request line if the probe succeeds.
    async fn request_line(address: &str, mut get: serde_json::Value) -> Option<String> {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let listener = TcpListener::bind((address, 0)).await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        get["port"] = port.into();
        get["host"] = get["host"].as_str().unwrap_or_default().replace("PORT", &port.to_string()).into();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut buffer = [0u8; 1024];
            let length = stream.read(&mut buffer).await.expect("a request");
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.expect("a response");
            String::from_utf8_lossy(&buffer[..length]).lines().next().map(str::to_owned)
        });
        let get = serde_json::from_value(get).expect("an action");
        http_get(&get, &Container::default(), address.parse().ok(), Duration::from_secs(30)).await.ok()?;
        server.await.expect("served")
    }

    #[tokio::test]
    async fn http_get_reaches_an_ipv6_host() {
        for host in ["::1", "[::1]", ""] {
            let line = request_line("::1", serde_json::json!({"host": host})).await;
            assert_eq!(line.as_deref(), Some("GET / HTTP/1.1"), "{host:?}");
        }
    }

    #[tokio::test]
    async fn http_get_fields_cannot_change_other_parts_of_the_request() {
        use serde_json::json;
        for (get, expected) in [
            (json!({"host": "127.0.0.1:PORT/other?"}), None),
            (json!({"host": "user@127.0.0.1"}), None),
            (json!({"httpHeaders": [{"name": "A", "value": "1\r\nB: 2"}]}), None),
            (json!({"httpHeaders": [{"name": "A: 1\r\nB", "value": "2"}]}), None),
            (json!({"path": "/a\r\nb c?d=e"}), Some("GET /a%0D%0Ab%20c?d=e HTTP/1.1")),
        ] {
            assert_eq!(request_line("127.0.0.1", get.clone()).await.as_deref(), expected, "{get}");
        }
    }
}
