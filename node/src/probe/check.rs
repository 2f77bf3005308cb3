//! One attempt of a probe.

use std::{collections::HashMap, io, net::IpAddr, time::Duration};

use k8s_openapi::api::core::v1::{Container, GRPCAction, HTTPGetAction};
use runtime::{ContainerId, Error};
use tokio::time::{Instant, timeout_at};

use super::{
    ProbeSpec,
    address::{Address, port},
    http,
};
use crate::{
    backend::ContainerRuntime,
    plugins::{
        grpc::GrpcClient,
        messages::health::{HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus},
    },
    podenv::env::{ConfigError, expansion::Arguments},
};

/// Bytes of output included in an event.
const MAX_OUTPUT_BYTES: usize = 4096;

/// Ample: a gRPC health check response is seven bytes.
const MAX_GRPC_RESPONSE_BYTES: usize = 4 << 10;

/// How often a request is sent while the response's body is incomplete, as by the kubelet.
const MAX_HTTP_TRIES: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Success {
    Plain,
    /// The text goes into an event.
    Warning(String),
}

/// Why a probe did not succeed. The text goes into an event.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    /// The check ran, and the container failed it.
    #[error("{0}")]
    Failed(String),
    /// The check could not be run, which says nothing about the container.
    #[error("{0}")]
    Errored(String),
    /// The body of an HTTP response broke off or did not arrive in time.
    #[error("failed to read the response body: {0}")]
    Incomplete(String),
}

/// Probes once.
pub async fn attempt(
    spec: &ProbeSpec,
    runtime: &dyn ContainerRuntime,
    timeout: Duration,
) -> Result<Success, ProbeError> {
    let probe = &spec.probe;
    if let Some(exec) = &probe.exec {
        let command = expand_command(exec.command.as_deref().unwrap_or_default(), &spec.container);
        let command = command.map_err(|error| ProbeError::Errored(error.0))?;
        return exec_check(runtime, &spec.id, &command, timeout).await.map(|()| Success::Plain);
    }
    if let Some(get) = &probe.http_get {
        return http_check(get, &spec.container, spec.ip, timeout).await;
    }
    let work = async {
        if let Some(tcp) = &probe.tcp_socket {
            let address = Address::new(tcp.host.as_deref(), spec.ip, port(&tcp.port, &spec.container)?)?;
            return address.connect().await.map(drop).map_err(failed);
        }
        if let Some(grpc) = &probe.grpc {
            return Box::pin(grpc_check(grpc, spec.ip)).await;
        }
        Err(ProbeError::Errored("the probe has no supported handler".to_owned()))
    };
    let result = tokio::time::timeout(timeout, work).await;
    result.unwrap_or_else(|_| Err(ProbeError::Failed(format!("timeout: no response within {timeout:?}"))))?;
    Ok(Success::Plain)
}

/// Runs a command in a container; anything but exit code 0 is an error.
pub async fn exec_check(
    runtime: &dyn ContainerRuntime,
    id: &ContainerId,
    command: &[String],
    timeout: Duration,
) -> Result<(), ProbeError> {
    let output = runtime.exec_sync(id, command, timeout).await.map_err(|error| match error {
        Error::Timeout { .. } => ProbeError::Failed(timed_out(command, timeout)),
        error => ProbeError::Errored(utils::with_causes(&error)),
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

fn failed(error: io::Error) -> ProbeError {
    ProbeError::Failed(error.to_string())
}

pub(super) async fn http_check(
    get: &HTTPGetAction,
    container: &Container,
    ip: Option<IpAddr>,
    timeout: Duration,
) -> Result<Success, ProbeError> {
    let request = http::Request::new(get, container, ip, "kube-probe")?;
    let mut tries = 1;
    loop {
        match try_request(&request, Instant::now() + timeout).await {
            Err(ProbeError::Incomplete(_)) if tries < MAX_HTTP_TRIES => tries += 1,
            result => return result,
        }
    }
}

async fn try_request(request: &http::Request, deadline: Instant) -> Result<Success, ProbeError> {
    let response = timeout_at(deadline, http::get(request)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let response = response.map_err(|error| ProbeError::Failed(http::error_message(request, &error)))?;
    let status = response.status;
    let body = timeout_at(deadline, response.body()).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let body = body.map_err(|error| ProbeError::Incomplete(error.to_string()))?;
    match status {
        200..300 => Ok(Success::Plain),
        300..400 => Ok(Success::Warning(format!(
            "Probe terminated redirects, Response body: {}",
            String::from_utf8_lossy(&body)
        ))),
        code => Err(ProbeError::Failed(format!("HTTP probe failed with statuscode: {code}"))),
    }
}

async fn grpc_check(grpc: &GRPCAction, ip: Option<IpAddr>) -> Result<(), ProbeError> {
    let port = u16::try_from(grpc.port).map_err(|_| ProbeError::Errored(format!("invalid port {}", grpc.port)))?;
    let address = Address::new(None, ip, port)?;
    let (host, stream) = (address.to_string(), address.connect().await.map_err(failed)?);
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
    use tokio::net::TcpListener;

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
                async { Ok::<_, std::convert::Infallible>(hyper::Response::new(StreamBody::new(frames))) }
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
}
