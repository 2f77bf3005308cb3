//! Proxies an HTTP request: routing, access checks, filters, retries and upgrades.

mod authorize;
pub mod client_address;
mod editing;
pub mod external_auth;
pub mod headers;

use std::{
    net::IpAddr,
    path::PathBuf,
    pin::{Pin, pin},
    sync::Arc,
    time::{Duration, Instant},
};

use api::cluster_api::observations::IngressFailureReason;
use bytes::Bytes;
use client::Client;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::{
    body::{Body as _, Incoming},
    upgrade::OnUpgrade,
};
use hyper_util::rt::TokioIo;
use parking_lot::RwLock;
use shared::ingress::Cookie;
use tokio::{
    io::AsyncWriteExt,
    sync::Semaphore,
    time::{sleep, timeout},
};

use self::{
    authorize::{Decision, is_login_prompt},
    client_address::TrustedProxies,
    headers::{is_hop_by_hop, is_upgrade, remove_hop_by_hop, set_forwarding_headers},
};
use crate::{
    access::{
        client_certificate::PeerCertificate,
        rate_limit::{RateLimiter, RequestSlot},
        secrets::AuthSecrets,
        slots::{Slot, Slots},
    },
    error::ProxyError,
    listener::{sni::Certificates, udp},
    relay::relay,
    routing::{
        edits::{Editor, HeaderChanges},
        filters::{Mirror, RequestContext},
        ingress::ACME_PATH,
        sticky_cookie::{self, Session, endpoint_hash},
        table::{Backend, Listener, Login, Route, RouteTable, Rule, Target, normalize_host, split_port, spread},
    },
    telemetry::{
        access_log::{AccessLog, RequestRecord},
        failures::{self, PendingRequest, RequestUrl},
        metrics::{IngressMetrics, Meter},
    },
    upstream::{
        body::{BodyStorage, ClientBody, HeldSlots, Progress, RequestBody, ResponseBody},
        endpoints::BackendResolver,
        http1::{self, Upgraded},
        pool::{SendError, UpstreamRequest},
        tls,
    },
};

/// Larger bodies are streamed, so they are neither retried nor mirrored.
const MAX_BUFFERED_BODY_BYTES: u64 = 64 << 10;
/// Endpoints tried per request, since one may be gone before its EndpointSlice is updated.
pub const CONNECT_ATTEMPTS: usize = 3;
const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);
/// Bounds the connections that an unresponsive mirror can hold.
const MAX_MIRROR_REQUESTS: usize = 256;
/// Password guesses take at most this many CPUs from the pods.
const MAX_HASHING_THREADS: usize = 1;
/// Across all connections. Each request may buffer part of its response.
const MAX_REQUESTS: usize = 10_000;
/// What a client or a namespace may still get when most slots are taken.
const CLIENT_RESERVE_SHARE: usize = 32;
const NAMESPACE_RESERVE_SHARE: usize = 256;
const MIRROR_RESERVE_SHARE: usize = 8;
/// In a loop, each hop would multiply the requests.
const MAX_MIRRORED_HOPS: usize = 1;

/// The state shared by all connections.
pub struct ProxyState {
    pub table: RwLock<Arc<RouteTable>>,
    pub certificates: Arc<Certificates>,
    pub backends: BackendResolver,
    /// Limits concurrent requests, by client.
    pub client_slots: Arc<Slots<IpAddr>>,
    /// Limits the same requests by the namespace of their route, whose backends may never respond.
    pub namespace_slots: Arc<Slots<String>>,
    /// Limits concurrent mirror requests, by namespace.
    pub mirror_slots: Arc<Slots<String>>,
    /// Limits the UDP flows of all ports, by namespace.
    pub flow_slots: Arc<Slots<String>>,
    pub hashing_permits: Arc<Semaphore>,
    pub auth_secrets: AuthSecrets,
    pub rate_limiter: RateLimiter,
    pub body_storage: BodyStorage,
    pub trusted_proxies: TrustedProxies,
    /// The host's ports that lead to 80 and 443 of a development cluster.
    pub relay_ports: Option<[u16; 2]>,
    pub metrics: Arc<IngressMetrics>,
    /// Counts the requests that match no route.
    pub unrouted: Meter,
    pub log: Option<AccessLog>,
}

/// A client connection.
pub struct Downstream {
    pub from: IpAddr,
    /// `from` as a header value.
    address: HeaderValue,
    /// Whether this is a trusted proxy, whose forwarded headers are honored.
    pub is_proxy: bool,
    /// The port on which the connection was accepted.
    pub port: u16,
    /// The SNI name, for TLS connections.
    pub sni: Option<String>,
    /// Whether the handshake asked for a client certificate.
    pub was_certificate_requested: bool,
    pub certificate: Option<Box<PeerCertificate>>,
    /// The connection's slot, held until all its requests and upgrades end.
    pub slot: Option<Slot<IpAddr>>,
}

/// The original client of a request.
struct OriginalClient {
    ip: IpAddr,
    /// `ip` as a header value.
    address: HeaderValue,
    is_secure: bool,
}

impl Downstream {
    pub fn new(from: IpAddr, port: u16) -> Downstream {
        Downstream {
            from,
            address: ip_header(from),
            is_proxy: false,
            port,
            sni: None,
            was_certificate_requested: false,
            certificate: None,
            slot: None,
        }
    }

    fn original_client(&self, proxies: &TrustedProxies, headers: &HeaderMap) -> OriginalClient {
        let is_secure = self.sni.is_some();
        if !self.is_proxy {
            return OriginalClient { ip: self.from, address: self.address.clone(), is_secure };
        }
        let ip = proxies.client(self.from, headers);
        OriginalClient {
            ip,
            address: ip_header(ip),
            is_secure: client_address::is_secure(headers).unwrap_or(is_secure),
        }
    }

    /// Returns the port as the client sees it, which differs behind a relay, or a proxy that changes the scheme.
    fn external_port(&self, original_client: &OriginalClient, listener: &Listener, host: &str) -> u16 {
        split_port(host).1.unwrap_or(match (original_client.is_secure, self.sni.is_some()) {
            (true, false) => 443,
            (false, true) => 80,
            _ => listener.port,
        })
    }
}

fn ip_header(ip: IpAddr) -> HeaderValue {
    HeaderValue::try_from(ip.to_string()).unwrap_or(HeaderValue::from_static(""))
}

impl ProxyState {
    pub fn new(client: &Client) -> ProxyState {
        let (table, proxies, metrics, unrouted) = Default::default();
        let certificates = Arc::new(Certificates::new());
        ProxyState {
            table,
            backends: BackendResolver::new(client, Arc::clone(&certificates)),
            certificates,
            client_slots: Slots::new(MAX_REQUESTS, CLIENT_RESERVE_SHARE),
            namespace_slots: Slots::new(MAX_REQUESTS, NAMESPACE_RESERVE_SHARE),
            mirror_slots: Slots::new(MAX_MIRROR_REQUESTS, MIRROR_RESERVE_SHARE),
            flow_slots: Slots::new(udp::MAX_FLOWS, NAMESPACE_RESERVE_SHARE),
            body_storage: BodyStorage::new(PathBuf::new()),
            trusted_proxies: proxies,
            relay_ports: None,
            hashing_permits: Arc::new(Semaphore::new(MAX_HASHING_THREADS)),
            auth_secrets: AuthSecrets::default(),
            rate_limiter: RateLimiter::default(),
            metrics,
            unrouted,
            log: None,
        }
    }

    pub fn table(&self) -> Arc<RouteTable> {
        Arc::clone(&self.table.read())
    }

    /// Routes requests by a new table. What it references may not be loaded yet.
    pub fn set_table(&self, table: &Arc<RouteTable>) {
        self.backends.set_table(table);
        self.certificates.set_table(table);
        *self.table.write() = Arc::clone(table);
        self.metrics.retain(table.meters().chain([&self.unrouted]));
    }

    /// Returns the port for HTTPS of a client that has used `port`.
    fn https_port(&self, port: u16) -> u16 {
        self.relay_ports.filter(|ports| ports.contains(&port)).map_or(443, |[_, https]| https)
    }

    /// Returns whether a request over plain HTTP must not be asked for a password.
    fn needs_https_login(&self, rule: &Rule, context: &RequestContext<'_>) -> bool {
        !context.is_secure
            && match rule.login {
                Login::AnyScheme => false,
                Login::HttpsIfCertified => self.certificates.has_tls(&normalize_host(context.host)),
                Login::Https => true,
            }
    }
}

pub async fn handle_request(
    state: &ProxyState,
    downstream: &Arc<Downstream>,
    request: Request<Incoming>,
) -> Response<ResponseBody> {
    let original_client = downstream.original_client(&state.trusted_proxies, request.headers());
    let mut record = RequestRecord::begin(state.log.as_ref(), original_client.ip, &request);
    let mut slots = HeldSlots { client: state.client_slots.acquire(Some(&original_client.ip)), ..HeldSlots::default() };
    let mut changes = HeaderChanges::default();
    let mut response = match slots.client {
        Some(_) => route_request(state, downstream, &original_client, request, &mut record, &mut slots, &mut changes)
            .await
            .unwrap_or_else(error_response),
        None => error_response(ProxyError::TooManyRequests),
    };
    changes.apply_to_response(response.status(), response.headers_mut());
    record.counts.get_or_insert_with(|| Arc::clone(state.metrics.counts_for(&state.unrouted)));
    (record.status, record.endpoint) = (response.status().as_u16(), response.body().endpoint);
    response.body_mut().hold(slots, record);
    response
}

/// Sets `response_changes`, which also apply to an error.
async fn route_request(
    state: &ProxyState,
    downstream: &Arc<Downstream>,
    original_client: &OriginalClient,
    request: Request<Incoming>,
    record: &mut RequestRecord,
    slots: &mut HeldSlots,
    response_changes: &mut HeaderChanges,
) -> Result<Response<ResponseBody>, ProxyError> {
    // This is not a forward proxy.
    if request.method() == Method::CONNECT {
        return Err(ProxyError::ConnectNotAllowed);
    }
    let ((mut parts, body), table) = (request.into_parts(), state.table());
    let mut body = ClientBody::new(body, parts.version);
    let (host_header, hops) = (headers::host(&parts)?, headers::hops(&parts.headers)?);
    let host = host_header.to_str().unwrap_or_default();
    if let Some(key_authorization) = table.acme.key_authorization(host, parts.uri.path()) {
        return Ok(Response::new(ResponseBody::buffered(Bytes::from(key_authorization.to_owned()))));
    }
    // Podman names local images `localhost/NAME`. No Ingress may supply them to this node, which pulls without TLS.
    if downstream.from.is_loopback()
        && is_registry_path(parts.uri.path())
        && (host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
    {
        return Err(ProxyError::NoRoute);
    }
    let routes = table.ports.get(&downstream.port).ok_or(ProxyError::NoRoute)?;
    let (listener, mut route) = routes.find(downstream.sni.as_deref(), host, &parts)?;
    set_forwarding_headers(&mut parts.headers, host_header.clone(), original_client);
    let (port, is_secure) = (downstream.external_port(original_client, listener, host), original_client.is_secure);
    let (https_port, matched) = (state.https_port(port), &route.matcher.path);
    let context = RequestContext { parts: &parts, host, port, https_port, is_secure, matched };
    let mut editor = (!route.rule.edits.is_empty()).then(|| Box::new(Editor::new(&parts.uri, original_client.ip)));
    let mut edited_response = None;
    if let Some(editor) = &mut editor {
        let find = |parts: &_| Ok(routes.find(downstream.sni.as_deref(), host, parts)?.1);
        let response = editing::follow(editor, &mut route, &context, find);
        record.counts = Some(Arc::clone(state.metrics.counts_for(&route.rule.meter)));
        *response_changes = editor.response_changes(&context)?;
        edited_response = response?.map(Box::new);
        // As in nginx, a client certificate is checked first.
        if let Some(response) = edited_response.take_if(|_| route.rule.client_policy.is_none()) {
            return Ok(response.map(ResponseBody::buffered));
        }
    }
    let Route { matcher, rule } = route;
    let context = RequestContext { matched: &matcher.path, ..context };
    let backend = rule.backend_for(&parts.headers, state.backends.next_counter());
    let counts = state.metrics.counts_for(backend.map_or(&rule.meter, |backend| &backend.meter));
    record.counts = Some(Arc::clone(counts));
    if let Some(validation) = &listener.frontend_validation {
        validation.check(&state.auth_secrets, downstream.certificate.as_deref())?;
    }
    if let Some(response) = local_response(rule, original_client.ip, &context)? {
        return Ok(response.map(|()| ResponseBody::buffered(Bytes::new())));
    }
    if rule.filters.is_unsupported || backend.is_some_and(|backend| backend.filters.is_unsupported) {
        return Err(ProxyError::UnsupportedRoute);
    }
    let (backend, scheme) = (backend.ok_or(ProxyError::BackendNotFound)?, context.scheme());
    if let Some(response) = backend.filters.local_response(&context) {
        return Ok(response.map(|()| ResponseBody::buffered(Bytes::new())));
    }
    let needs_https = state.needs_https_login(rule, &context);
    // Other requests may be admitted without a password, so they are redirected only in place of a login prompt.
    let needs_password = rule.basic_auth.is_some() && !rule.is_any_sufficient;
    if needs_https && needs_password && !parts.uri.path().starts_with(ACME_PATH) {
        return https_redirect(&context);
    }
    slots.namespace =
        Some(state.namespace_slots.acquire(Some(rule.meter.namespace())).ok_or(ProxyError::TooManyRequests)?);
    if rule.limits.body_size.is_some_and(|max| body.size_hint().lower() > max) {
        counts.failures.record(IngressFailureReason::BodyTooLarge);
        return Err(ProxyError::RequestTooLarge);
    }
    let origin = [&rule.filters, &backend.filters].into_iter().find_map(|filters| filters.origin(&parts.headers));
    if let Some(limits) = &rule.rate_limits {
        slots.rate_limit = state.rate_limiter.admit(limits, original_client.ip, Instant::now())?;
    }
    let (forwarding, mut cookies) = (Forwarding { state, table: &table, rule, hops }, Vec::new());
    if rule.has_authentication() {
        let decision = Box::pin(forwarding.authorize(downstream, original_client.ip, &context)).await;
        if decision.as_ref().is_err_and(|error| error.status().is_server_error()) {
            counts.failures.record_unsent();
        }
        match decision? {
            Decision::Allowed(mut grant) => {
                cookies = grant.apply(rule, &mut parts.headers);
                if let Some(editor) = &mut editor {
                    editor.set_auth_headers(grant.auth_headers);
                }
            }
            Decision::Denied(response) if needs_https && is_login_prompt(&response) => return https_redirect(&context),
            Decision::Denied(mut response) => {
                rule.filters.apply_to_response(origin.as_ref(), response.headers_mut());
                return Ok(*response);
            }
        }
    }
    if let Some(response) = edited_response {
        return Ok(response.map(ResponseBody::buffered));
    }
    let url = RequestUrl { scheme, host, uri: parts.uri.clone() };
    let context = RequestContext { parts: &parts, host, port, https_port, is_secure, matched: &matcher.path };
    let request_edits = editor.as_mut().map(|editor| editor.request_edits(&context)).transpose()?.unwrap_or_default();
    if let Some(editor) = editor.as_mut().filter(|_| rule.external_auth.is_some()) {
        *response_changes = editor.response_changes(&context)?;
    }
    drop(editor);
    request_edits.apply(&mut parts, &[&rule.filters, &backend.filters], &matcher.path)?;
    headers::add_hop(&mut parts.headers, hops);
    if rule.buffers_requests {
        let stored = Box::pin(body.store(&state.body_storage, rule.meter.namespace(), rule.limits)).await;
        if stored == Err(ProxyError::RequestTooLarge) {
            counts.failures.record(IngressFailureReason::BodyTooLarge);
        }
        if stored? {
            parts.headers.remove(header::EXPECT);
        }
    }
    let sticky = backend.to.as_ref().and_then(|to| to.cookie.as_ref());
    let sticky = sticky.map(|cookie| (cookie, sticky_cookie::parse_cookie(cookie, &parts.headers)));
    let is_streamed = body.size_hint().upper().is_none_or(|bytes| bytes > MAX_BUFFERED_BODY_BYTES);
    let (body, progress) = RequestBody::limited(body, counts, rule.limits);
    let mut upstream_request = UpstreamRequest::new(parts, forwarding.buffer_body(backend, body).await?);
    let pending = PendingRequest::start(&counts.failures, &mut upstream_request, is_streamed);
    let result = forwarding.forward(backend, pending.request, progress).await;
    pending.finish(&result, &url);
    let mut response = result?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let upgrades = upstream_request.parts.extensions.remove().zip(response.extensions_mut().remove());
        let (client_upgrade, backend_upgrade) =
            upgrades.filter(|_| is_upgrade(&upstream_request.parts.headers)).ok_or(ProxyError::UnexpectedUpgrade)?;
        tokio::spawn(relay_upgraded(client_upgrade, backend_upgrade, Arc::clone(downstream), slots.rate_limit.take()));
    } else if response.headers().keys().any(is_hop_by_hop) {
        remove_hop_by_hop(response.headers_mut());
    }
    let sticky_cookie = sticky.and_then(|(cookie, current)| {
        let is_canary = rule.canary.is_some() && backend.weight == 0;
        let session = Session { endpoint_hash: endpoint_hash(response.body().endpoint?), is_canary };
        new_cookie(cookie, current, session, scheme)
    });
    for cookie in cookies.into_iter().chain(sticky_cookie) {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    for filters in [&backend.filters, &rule.filters] {
        filters.apply_to_response(origin.as_ref(), response.headers_mut());
    }
    Ok(response)
}

/// Whether the OCI distribution protocol uses a path for an image's content, or for the version check, whose response
/// tells clients where to send their credentials.
fn is_registry_path(path: &str) -> bool {
    path.strip_prefix("/v2/")
        .is_some_and(|rest| rest.is_empty() || rest.contains("/manifests/") || rest.contains("/blobs/"))
}

fn https_redirect(context: &RequestContext<'_>) -> Result<Response<ResponseBody>, ProxyError> {
    let response = context.https_redirect().ok_or(ProxyError::InvalidHost)?;
    Ok(response.map(|()| ResponseBody::buffered(Bytes::new())))
}

/// Applies HTTPS redirects, source ranges, redirect filters and CORS preflights, which need no backend or auth server.
fn local_response(
    rule: &Rule,
    client: IpAddr,
    context: &RequestContext<'_>,
) -> Result<Option<Response<()>>, ProxyError> {
    if rule.redirects_to_https && !context.is_secure {
        return context.https_redirect().map(Some).ok_or(ProxyError::InvalidHost);
    }
    // With `satisfy: any`, a client outside the allowlist may still authenticate.
    let may_authenticate = || {
        rule.is_any_sufficient
            && rule.filters.reaches_backend()
            && !rule.sources.denied.iter().any(|range| range.contains(client))
    };
    if rule.sources.admits(client) || may_authenticate() {
        Ok(rule.filters.local_response(context))
    } else {
        Err(ProxyError::SourceDenied)
    }
}

/// Returns a sticky cookie, unless the client already has the one for this session.
fn new_cookie(cookie: &Cookie, current: Option<Session>, session: Session, scheme: &str) -> Option<HeaderValue> {
    if current == Some(session) { None } else { sticky_cookie::set_cookie(cookie, session, scheme) }
}

/// Relays an upgraded connection until either side closes it. The last two arguments hold its slots meanwhile.
async fn relay_upgraded(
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

/// Sends the backend, mirror and auth requests for one client request under its matched rule.
struct Forwarding<'a> {
    state: &'a ProxyState,
    table: &'a RouteTable,
    rule: &'a Rule,
    /// How often the request has passed an ingress before.
    hops: usize,
}

impl Forwarding<'_> {
    /// Buffers a small body if it may be needed for a retry or a mirror.
    async fn buffer_body(&self, backend: &Backend, body: RequestBody) -> Result<RequestBody, ProxyError> {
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

    async fn forward(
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

    async fn send(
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

async fn with_timeout(
    limit: Option<Duration>,
    response: ResponseFuture<'_>,
) -> Result<Response<ResponseBody>, ProxyError> {
    match limit {
        Some(limit) => timeout(limit, response).await.unwrap_or(Err(ProxyError::BackendTimeout)),
        None => response.await,
    }
}

fn error_response(error: ProxyError) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::buffered(format!("{error}\n").into()));
    *response.status_mut() = error.status();
    response
}
