//! Transports that carry a request to an API server: in-process, or over HTTPS with failover.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, Uri};
use http_body::Frame;
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use parking_lot::RwLock;
use tower::{Service, ServiceExt};

use crate::{
    error::{Error, Result},
    failover::{ApiServers, Connections, Pools, failure_reason},
    metrics,
};

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, BoxError>;
pub type ResponseFuture = Pin<Box<dyn Future<Output = std::result::Result<Response<Body>, BoxError>> + Send>>;

/// Sends one request. The URI has only a path and query; the transport chooses the server.
pub trait Transport: Send + Sync + 'static {
    fn send(&self, request: Request<Bytes>) -> ResponseFuture;
}

/// Calls a server's router in the same process: no socket, no TLS.
pub(crate) struct InProcess<S>(pub S);

impl<S, B> Transport for InProcess<S>
where
    S: Service<Request<Full<Bytes>>, Response = Response<B>, Error: Into<BoxError>, Future: Send>,
    S: Clone + Send + Sync + 'static,
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    fn send(&self, request: Request<Bytes>) -> ResponseFuture {
        let service = self.0.clone();
        Box::pin(async move {
            let response = service.oneshot(request.map(Full::new)).await.map_err(Into::into)?;
            Ok(response.map(|body| body.map_err(Into::into).boxed_unsync()))
        })
    }
}

/// A dead connection is detected within interval + timeout. That leaves time to fail over within a node's 10 s
/// heartbeat interval and 40 s lease, and tolerates a server under load.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Dedicated connections rely on TCP keepalive, which keeps NAT mappings alive and detects a lost one within 30 s.
const TCP_KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const TCP_KEEPALIVE_RETRIES: u32 = 3;
/// Includes the TLS handshake, which a paused server never completes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A server that takes longer to send response headers is probed. The request keeps waiting.
const SLOW_RESPONSE: Duration = Duration::from_secs(5);
/// How many servers a request is sent to, one after another.
const MAX_ATTEMPTS: usize = 3;

/// The configuration of an HTTPS client. Certificates and keys are PEM.
#[derive(Clone)]
pub struct HttpsConfig {
    /// The known servers, as `https://host:port`.
    pub servers: Vec<String>,
    /// The server to use first, if it is ready.
    pub preferred: Option<String>,
    pub ca: Vec<u8>,
    /// The client certificate and key, concatenated.
    pub identity: Vec<u8>,
}

/// A handle for rotating the client certificate.
pub struct Credentials {
    connections: Connections,
}

impl Credentials {
    /// Uses a new CA bundle, certificate and key for all future requests. Running requests and watches finish on
    /// their existing connections.
    pub fn replace(&self, ca: &[u8], identity: &[u8]) -> Result<()> {
        let next = build_pools(ca, identity)?;
        *self.connections.write() = next;
        Ok(())
    }
}

fn invalid(operation: &str, source: BoxError) -> Error {
    Error::Invalid { operation: operation.to_owned(), source }
}

fn build_pools(ca: &[u8], identity: &[u8]) -> Result<Pools> {
    let ca = reqwest::Certificate::from_pem_bundle(ca).map_err(|e| invalid("read the CA certificate", e.into()))?;
    let identity =
        reqwest::Identity::from_pem(identity).map_err(|e| invalid("read the client certificate", e.into()))?;
    let builder = || {
        http_client::builder()
            .tls_certs_only(ca.clone())
            .identity(identity.clone())
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .redirect(reqwest::redirect::Policy::none())
    };
    let shared = builder()
        .tcp_user_timeout(KEEP_ALIVE_INTERVAL + KEEP_ALIVE_TIMEOUT)
        .http2_adaptive_window(true)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .http2_keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .http2_keep_alive_while_idle(true);
    let dedicated = builder()
        .http1_only()
        .pool_max_idle_per_host(0)
        .tcp_keepalive(TCP_KEEPALIVE_IDLE)
        .tcp_keepalive_interval(TCP_KEEPALIVE_INTERVAL)
        .tcp_keepalive_retries(TCP_KEEPALIVE_RETRIES)
        // `TCP_USER_TIMEOUT` would close an upgraded connection whose reader is slow.
        .tcp_user_timeout(None);
    let build = |builder: reqwest::ClientBuilder| builder.build().map_err(|e| invalid("set up TLS", e.into()));
    Ok(Pools { shared: build(shared)?, dedicated: build(dedicated)? })
}

pub(crate) struct HttpsTransport {
    connections: Connections,
    servers: ApiServers,
}

impl HttpsTransport {
    pub(crate) fn new(config: &HttpsConfig) -> Result<HttpsTransport> {
        for server in &config.servers {
            let parsed = server.parse::<Uri>();
            parsed.map_err(|e| invalid(&format!("read the server address {server:?}"), e.into()))?;
        }
        if config.servers.is_empty() {
            return Err(invalid("connect", "no API server is configured".into()));
        }
        let connections = Arc::new(RwLock::new(build_pools(&config.ca, &config.identity)?));
        let servers = ApiServers::new(&config.servers, config.preferred.as_deref(), Arc::clone(&connections));
        Ok(HttpsTransport { connections, servers })
    }

    pub(crate) fn credentials(&self) -> Credentials {
        Credentials { connections: Arc::clone(&self.connections) }
    }

    pub(crate) fn servers(&self) -> ApiServers {
        self.servers.clone()
    }
}

impl Transport for HttpsTransport {
    fn send(&self, request: Request<Bytes>) -> ResponseFuture {
        let (connections, servers) = (Arc::clone(&self.connections), self.servers.clone());
        Box::pin(async move {
            let mut attempts = 1;
            loop {
                let server = servers.pick().await?;
                let client = connections.read().shared.clone();
                #[expect(clippy::disallowed_methods, reason = "the shell reads the clock")]
                let started = tokio::time::Instant::now();
                let result = attempt(&client, &servers, &server, &request).await;
                let code = result.as_ref().ok().map(Response::status);
                metrics::record(&server, request.method(), code, started.elapsed());
                let failed = match result {
                    Ok(response) => return Ok(response),
                    Err(failed) => failed,
                };
                // A request that may have reached the server is safe to retry only if it is a read.
                let is_retryable = request.method() == Method::GET || failed.before == FailedBefore::Connected;
                if !is_retryable || attempts == MAX_ATTEMPTS {
                    return Err(failed.error);
                }
                attempts += 1;
            }
        })
    }
}

/// The step that a failed request did not reach.
#[derive(PartialEq, Eq)]
enum FailedBefore {
    Connected,
    Responded,
}

struct AttemptError {
    before: FailedBefore,
    error: BoxError,
}

/// Sends a request to one server, and triggers a failover search if the server looks unhealthy.
async fn attempt(
    client: &reqwest::Client,
    servers: &ApiServers,
    server: &Arc<str>,
    request: &Request<Bytes>,
) -> std::result::Result<Response<Body>, AttemptError> {
    let path = request.uri().path_and_query().map_or("/", |p| p.as_str());
    let sent = client
        .request(request.method().clone(), format!("{server}{path}"))
        .headers(request.headers().clone())
        .body(request.body().clone())
        .send();
    let (mut sent, mut failed_over) = (std::pin::pin!(sent), Box::pin(servers.failed_over_from(server)));
    let mut slow = std::pin::pin!(tokio::time::sleep(SLOW_RESPONSE));
    let mut is_suspected = false;
    let result = loop {
        tokio::select! {
            result = &mut sent => break result,
            () = &mut failed_over => {
                return Err(AttemptError { before: FailedBefore::Responded, error: "lost connection to the server before it responded".into() });
            }
            () = &mut slow, if !is_suspected => {
                is_suspected = true;
                servers.suspect(server, "no response".to_owned());
            }
        }
    };
    let response: Response<reqwest::Body> = match result {
        Ok(response) => response.into(),
        Err(error) => {
            servers.suspect(server, failure_reason(&error));
            let before = if error.is_connect() { FailedBefore::Connected } else { FailedBefore::Responded };
            return Err(AttemptError { before, error: error.into() });
        }
    };
    // With these codes the server is up, but may be partitioned from its peers or shutting down, so look for a ready
    // one.
    if matches!(response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT) {
        servers.suspect(server, format!("it responded with {}", response.status()));
    }
    let (servers, server) = (servers.clone(), Arc::clone(server));
    Ok(response.map(|body| FailoverBody { body, failed_over, servers, server }.boxed_unsync()))
}

/// A response body that fails when the client fails over to another server.
struct FailoverBody<L> {
    body: reqwest::Body,
    /// Resolves when a server other than `server` is selected.
    failed_over: Pin<Box<L>>,
    servers: ApiServers,
    server: Arc<str>,
}

impl<L: Future<Output = ()>> http_body::Body for FailoverBody<L> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<std::result::Result<Frame<Bytes>, BoxError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            return Poll::Ready(frame.map(|frame| {
                frame.map_err(|error| {
                    self.servers.suspect(&self.server, failure_reason(&error));
                    error.into()
                })
            }));
        }
        self.failed_over.as_mut().poll(cx).map(|()| Some(Err("failed over to another server".into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}
