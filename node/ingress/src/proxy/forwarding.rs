//! Sends a request to its backend, with retries, timeouts and mirrors.

use std::{
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use http::Response;
use http_body_util::BodyExt;
use hyper::{body::Body as _, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use tokio::{
    io::AsyncWriteExt,
    time::{sleep, timeout},
};

use super::{CONNECT_ATTEMPTS, Downstream, ProxyState};
use crate::{
    access::rate_limit::RequestSlot,
    error::ProxyError,
    relay::relay,
    routing::{
        filters::Mirror,
        sticky_cookie,
        table::{Backend, RouteTable, Rule, Target, spread},
    },
    telemetry::failures,
    upstream::{
        body::{Progress, RequestBody, ResponseBody},
        http1::{self, Upgraded},
        pool::{SendError, UpstreamRequest},
        tls,
    },
};

/// Larger bodies are streamed, so they are neither retried nor mirrored.
pub const MAX_BUFFERED_BODY_BYTES: u64 = 64 << 10;
const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);
/// In a loop, each hop would multiply the requests.
const MAX_MIRRORED_HOPS: usize = 1;

/// Sends the backend, mirror and auth requests for one client request under its matched rule.
pub struct Forwarding<'a> {
    pub state: &'a ProxyState,
    pub table: &'a RouteTable,
    pub rule: &'a Rule,
    /// How often the request has passed an ingress before.
    pub hops: usize,
}

impl Forwarding<'_> {
    /// Buffers a small body if it may be needed for a retry or a mirror.
    pub async fn buffer_body(&self, backend: &Backend, body: RequestBody) -> Result<RequestBody, ProxyError> {
        let has_mirrors = !(self.rule.filters.mirrors.is_empty() && backend.filters.mirrors.is_empty());
        match body.size_hint().upper() {
            Some(..=MAX_BUFFERED_BODY_BYTES) if self.rule.retry.max_retries > 0 || has_mirrors => {
                Ok(RequestBody::buffered(
                    Box::pin(body.collect()).await.map_err(|_| ProxyError::IncompleteRequest)?.to_bytes(),
                ))
            }
            _ => Ok(body),
        }
    }

    pub async fn forward(
        &self,
        backend: &Backend,
        upstream_request: &mut UpstreamRequest,
        progress: Option<Progress>,
    ) -> Result<Response<ResponseBody>, ProxyError> {
        let (rule, to) = (self.rule, backend.to.as_ref().ok_or(ProxyError::BackendNotFound)?);
        let mirrors = rule.filters.mirrors.iter().chain(&backend.filters.mirrors);
        let is_sampled =
            |mirror: &&Mirror| spread(self.state.backends.next_counter(), mirror.denominator) < mirror.numerator;
        for mirror in mirrors.filter(|_| self.hops <= MAX_MIRRORED_HOPS).filter(is_sampled) {
            if let (Some(to), Some(upstream_request)) = (&mirror.to, upstream_request.try_clone()) {
                self.mirror(to, upstream_request);
            }
        }
        // Most rules have no timeouts or retries; boxing the other path keeps this future small.
        if progress.is_none() && rule.request_timeout.or(rule.attempt_timeout).is_none() && rule.retry.max_retries == 0
        {
            return self.send(to, upstream_request).await;
        }
        Box::pin(self.send_with_limits(to, upstream_request, progress)).await
    }

    async fn send_with_limits(
        &self,
        to: &Target,
        upstream_request: &mut UpstreamRequest,
        progress: Option<Progress>,
    ) -> Result<Response<ResponseBody>, ProxyError> {
        let response = pin!(self.send_with_retries(to, upstream_request));
        let mut response = match progress {
            Some(progress) => with_limits(progress, response).await,
            None => with_timeout(self.rule.request_timeout, response).await,
        }?;
        response.body_mut().read_timeout = self.rule.limits.read_timeout;
        Ok(response)
    }

    /// Sends the request with the rule's retries.
    async fn send_with_retries(
        &self,
        to: &Target,
        upstream_request: &mut UpstreamRequest,
    ) -> Result<Response<ResponseBody>, ProxyError> {
        let rule = self.rule;
        let mut retries_left = rule.retry.max_retries;
        loop {
            let response = with_timeout(rule.attempt_timeout, pin!(self.send(to, upstream_request))).await;
            let is_retryable = match &response {
                Ok(response) => rule.retry.codes.contains(&response.status().as_u16()),
                Err(ProxyError::BackendUnavailable) => true,
                Err(ProxyError::BackendNotFound) => false,
                // The backend may already have processed the request.
                Err(_) => upstream_request.parts.method.is_idempotent(),
            };
            if retries_left == 0 || !is_retryable || !upstream_request.can_be_sent() {
                return response;
            }
            retries_left -= 1;
            sleep(rule.retry.backoff).await;
        }
    }

    pub async fn send(
        &self,
        to: &Target,
        upstream_request: &mut UpstreamRequest,
    ) -> Result<Response<ResponseBody>, ProxyError> {
        let resolver = &self.state.backends;
        let session =
            to.cookie.as_ref().and_then(|cookie| sticky_cookie::parse_cookie(cookie, &upstream_request.parts.headers));
        let sticky_hash = session.map(|session| session.endpoint_hash);
        let mut failure = ProxyError::BackendUnavailable;
        for _ in 0..CONNECT_ATTEMPTS {
            let endpoint = resolver.resolve(self.table, to, sticky_hash).await?;
            let address = endpoint.peer.address;
            upstream_request.endpoint = Some(address.ip());
            match resolver.send(to, endpoint, upstream_request).await {
                Ok(response) => return Ok(response),
                Err(SendError::Unsent(error)) => {
                    tracing::debug!(%address, error = &*error, "failed to connect to backend");
                    resolver.avoid(to, address);
                    upstream_request.connect_failure = Some(failures::connect_reason(&*error));
                    if tls::is_incompatible(&*error) {
                        failure = ProxyError::IncompatibleTls;
                    }
                }
                Err(SendError::Broken(error)) => {
                    tracing::debug!(%address, error = &*error, "failed to read backend response");
                    return Err(ProxyError::BadResponse);
                }
            }
        }
        Err(failure)
    }

    /// Sends a mirror request and discards the response. Skipped if too many are pending.
    fn mirror(&self, to: &Target, mut upstream_request: UpstreamRequest) {
        let Some(slot) = self.state.mirror_slots.acquire(Some(self.rule.meter.namespace())) else { return };
        if let Ok(endpoint) = self.state.backends.find(self.table, to, None) {
            tokio::spawn(async move {
                let _slot = slot;
                let _ = timeout(MIRROR_TIMEOUT, endpoint.pool.send(endpoint.peer, &mut upstream_request)).await;
            });
        }
    }
}

/// A borrowed response future. Taking it by value would double its size in the caller's future.
type ResponseFuture<'a> = Pin<&'a mut (dyn Future<Output = Result<Response<ResponseBody>, ProxyError>> + Send + 'a)>;

/// Awaits the response while enforcing the Ingress's size and time limits.
async fn with_limits(
    mut progress: Progress,
    response: ResponseFuture<'_>,
) -> Result<Response<ResponseBody>, ProxyError> {
    let response = tokio::select! {
        response = response => response,
        _ = progress.wait_for_limit_exceeded() => Err(ProxyError::BackendTimeout),
    };
    // The backend may close on a truncated request before the overrun is noticed here.
    if progress.is_too_large() { Err(ProxyError::RequestTooLarge) } else { response }
}

pub async fn with_timeout(
    limit: Option<Duration>,
    response: ResponseFuture<'_>,
) -> Result<Response<ResponseBody>, ProxyError> {
    match limit {
        Some(limit) => timeout(limit, response).await.unwrap_or(Err(ProxyError::BackendTimeout)),
        None => response.await,
    }
}

/// Relays an upgraded connection until either side closes it. The last two arguments hold its slots meanwhile.
pub async fn relay_upgraded(
    client: OnUpgrade,
    backend: OnUpgrade,
    _downstream: Arc<Downstream>,
    _slot: Option<RequestSlot>,
) {
    let Ok(mut client) = client.await.map(TokioIo::new) else { return };
    let Some(Upgraded { prefix, stream: mut backend }) = http1::upgraded(backend).await else { return };
    if client.write_all(&prefix).await.is_ok() && client.flush().await.is_ok() {
        drop(prefix);
        let _ = relay(&mut client, &mut backend).await;
    }
}
