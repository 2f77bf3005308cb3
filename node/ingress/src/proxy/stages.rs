//! The stages that a request passes, from its path to its backend.

use std::{net::IpAddr, sync::Arc, time::Instant};

use api::cluster_api::observations::IngressFailureReason;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts};
use hyper::body::Incoming;

use super::{
    Downstream, OriginalClient, ProxyState,
    authorize::{Decision, is_login_prompt},
    compress::Compression,
    editing, error_response,
    forwarding::{Forwarding, MAX_BUFFERED_BODY_BYTES, relay_upgraded},
    headers::{self, is_hop_by_hop, is_upgrade, remove_hop_by_hop},
};
use crate::{
    error::ProxyError,
    routing::{
        edits::{Editor, HeaderChanges},
        filters::RequestContext,
        ingress::ACME_PATH,
        path_forms::NormalPath,
        sticky_cookie::{self, Session, endpoint_hash},
        table::{Backend, Listener, Login, Route, RouteTable, normalize_host},
    },
    telemetry::{
        access_log::RequestRecord,
        failures::{PendingRequest, RequestUrl},
        metrics::{Counts, Meter},
    },
    upstream::{
        body::{ClientBody, HeldSlots, RequestBody, ResponseBody},
        pool::UpstreamRequest,
    },
};

/// Ends a request before it reaches a backend.
pub enum Stop {
    Error(ProxyError),
    Response(Box<Response<ResponseBody>>),
}

/// What the stages leave for the response, wherever they end.
pub struct Epilogue {
    pub record: RequestRecord,
    pub slots: HeldSlots,
    pub header_changes: HeaderChanges,
    pub compression: Option<Box<Compression>>,
}

/// What is known about a request before it has a route.
#[derive(Clone, Copy)]
struct Arrival<'a> {
    state: &'a ProxyState,
    table: &'a RouteTable,
    downstream: &'a Arc<Downstream>,
    client: &'a OriginalClient,
    /// As the client sent it, possibly with a port.
    host: &'a str,
    /// How often the request has passed an ingress before.
    hops: usize,
}

/// A request that has a route.
struct Exchange<'a> {
    arrival: Arrival<'a>,
    listener: &'a Listener,
    route: &'a Route,
    /// The port as the client sees it.
    port: u16,
    epilogue: &'a mut Epilogue,
    editor: Option<Box<Editor<'a>>>,
    /// The response of a snippet or Middleware that waits for the check of a client certificate.
    edited_response: Option<Box<Response<Bytes>>>,
    /// The request's `Origin`, if CORS is configured.
    origin: Option<HeaderValue>,
    /// From the auth server, for the response.
    cookies: Vec<HeaderValue>,
}

/// Runs the stages. Their order is the policy: each sees only the requests that all earlier ones have let pass.
pub(super) async fn route_request(
    state: &ProxyState,
    downstream: &Arc<Downstream>,
    client: &OriginalClient,
    request: Request<Incoming>,
    epilogue: &mut Epilogue,
) -> Result<Response<ResponseBody>, Stop> {
    let (mut parts, body) = request.into_parts();
    let mut body = ClientBody::new(body, parts.version);
    let table = state.table();

    refuse_connect(&parts)?;
    let host = headers::host(&parts)?;
    let hops = headers::hops(&parts.headers)?;
    let path = NormalPath::new(&mut parts.uri)?;
    let arrival = Arrival { state, table: &table, downstream, client, host: host.to_str().unwrap_or_default(), hops };
    arrival.answer_acme_challenge(path.as_str(&parts.uri))?;
    arrival.hide_local_registry(path.as_str(&parts.uri))?;
    let listener = arrival.find_listener()?;
    let route = arrival.find_route(listener, &mut parts, &path)?;
    headers::set_forwarding_headers(&mut parts.headers, host.clone(), client);

    let mut exchange = Exchange::new(arrival, listener, route, epilogue);
    exchange.run_edits(&mut parts)?;
    let backend = exchange.pick_backend(&parts);
    exchange.check_frontend_certificate()?;
    exchange.redirect_to_https(&parts)?;
    exchange.check_source_ranges()?;
    let backend = exchange.answer_from_filters(&parts, backend)?;
    exchange.require_https_for_password(&parts, &path)?;
    exchange.check_limits(backend, &body)?;
    exchange.authenticate(&mut parts, backend).await?;
    exchange.answer_from_edits()?;
    let url = exchange.rewrite(&mut parts, backend)?;
    exchange.buffer_body(&mut parts, backend, &mut body).await?;
    Ok(exchange.forward(parts, backend, body, &url).await?)
}

impl Stop {
    pub fn into_response(self) -> Response<ResponseBody> {
        match self {
            Stop::Error(error) => error_response(error),
            Stop::Response(response) => *response,
        }
    }

    fn with_body(response: Response<Bytes>) -> Stop {
        Stop::Response(Box::new(response.map(ResponseBody::buffered)))
    }

    fn without_body(response: Response<()>) -> Stop {
        Stop::with_body(response.map(|()| Bytes::new()))
    }
}

impl From<ProxyError> for Stop {
    fn from(error: ProxyError) -> Stop {
        Stop::Error(error)
    }
}

/// This is not a forward proxy.
fn refuse_connect(parts: &Parts) -> Result<(), ProxyError> {
    if parts.method == Method::CONNECT { Err(ProxyError::ConnectNotAllowed) } else { Ok(()) }
}

impl<'a> Arrival<'a> {
    fn answer_acme_challenge(&self, path: &str) -> Result<(), Stop> {
        match self.table.acme.key_authorization(self.host, path) {
            Some(text) => Err(Stop::with_body(Response::new(text.to_owned().into()))),
            None => Ok(()),
        }
    }

    /// Podman names local images `localhost/NAME`. No Ingress may supply them to this node, which pulls without TLS.
    fn hide_local_registry(&self, path: &str) -> Result<(), ProxyError> {
        let is_local = |host: &str| {
            host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        if self.downstream.from.is_loopback() && is_registry_path(path) && is_local(self.host) {
            return Err(ProxyError::NoRoute);
        }
        Ok(())
    }

    fn find_listener(&self) -> Result<&'a Listener, ProxyError> {
        let routes = self.table.routes_at(self.downstream.local.port()).ok_or(ProxyError::NoRoute)?;
        routes.http_listener(self.downstream.sni.as_deref(), &normalize_host(self.host))
    }

    /// Also finds the route of a path that a snippet has rewritten.
    fn find_route(
        &self,
        listener: &'a Listener,
        parts: &mut Parts,
        path: &NormalPath,
    ) -> Result<&'a Route, ProxyError> {
        let inbound = self.table.inbound(self.downstream.local, self.client.ip);
        listener.route(&normalize_host(self.host), inbound, parts, path)
    }
}

impl<'a> Exchange<'a> {
    fn new(arrival: Arrival<'a>, listener: &'a Listener, route: &'a Route, epilogue: &'a mut Epilogue) -> Exchange<'a> {
        Exchange {
            arrival,
            listener,
            route,
            port: arrival.downstream.external_port(arrival.client, listener, arrival.host),
            epilogue,
            editor: None,
            edited_response: None,
            origin: None,
            cookies: Vec::new(),
        }
    }

    /// Runs the address lists, redirects and rewrites of snippets and Middlewares. A rewrite may change the route.
    fn run_edits(&mut self, parts: &mut Parts) -> Result<(), Stop> {
        if self.route.rule.edits.is_empty() {
            return Ok(());
        }
        let Exchange { arrival, listener, .. } = *self;
        let context = self.context(parts);
        let mut editor = Box::new(Editor::new(&parts.uri, arrival.client.ip));
        let find = |parts: &mut Parts, path: &NormalPath| arrival.find_route(listener, parts, path);
        let response = editing::follow(&mut editor, &mut self.route, &context, find);
        self.count_in(&self.route.rule.meter);
        self.epilogue.header_changes = editor.response_changes(&context)?;
        let namespace = self.route.rule.meter.namespace();
        self.epilogue.compression = editor.compress().map(|it| Box::new(Compression::new(it, namespace, parts)));
        editor.take_carried_headers().apply_to_request(&mut parts.headers);
        self.editor = Some(editor);
        self.edited_response = response?.map(Box::new);
        // As in nginx, a client certificate is checked first.
        if self.route.rule.client_policy.is_some() { Ok(()) } else { self.answer_from_edits() }
    }

    fn pick_backend(&mut self, parts: &Parts) -> Option<&'a Backend> {
        let rule = &self.route.rule;
        let backend = rule.backend_for(&parts.headers, self.arrival.state.backends.next_counter());
        self.count_in(backend.map_or(&rule.meter, |backend| &backend.meter));
        backend
    }

    fn check_frontend_certificate(&self) -> Result<(), ProxyError> {
        if let Some(validation) = &self.listener.frontend_validation {
            validation.check(&self.arrival.state.auth_secrets, self.arrival.downstream.certificate.as_deref())?;
        }
        Ok(())
    }

    fn redirect_to_https(&self, parts: &Parts) -> Result<(), Stop> {
        if self.route.rule.redirects_to_https && !self.arrival.client.is_secure {
            return Err(self.https_redirect(parts));
        }
        Ok(())
    }

    fn check_source_ranges(&self) -> Result<(), ProxyError> {
        let rule = &self.route.rule;
        let client = self.arrival.client.ip;
        // With `satisfy: any`, a client outside the allowlist may still authenticate.
        let may_authenticate = || {
            rule.is_any_sufficient
                && rule.filters.reaches_backend()
                && !rule.sources.denied.iter().any(|range| range.contains(client))
        };
        if rule.sources.admits(client) || may_authenticate() { Ok(()) } else { Err(ProxyError::SourceDenied) }
    }

    /// Answers redirects and CORS preflights, which need no authentication. Any other request needs a valid backend.
    fn answer_from_filters(&mut self, parts: &Parts, backend: Option<&'a Backend>) -> Result<&'a Backend, Stop> {
        let filters = &self.route.rule.filters;
        let context = self.context(parts);
        if let Some(response) = filters.local_response(&context) {
            return Err(Stop::without_body(response));
        }
        if filters.is_unsupported || backend.is_some_and(|backend| backend.filters.is_unsupported) {
            return Err(ProxyError::UnsupportedRoute.into());
        }
        let backend = backend.ok_or(ProxyError::BackendNotFound)?;
        if let Some(response) = backend.filters.local_response(&context) {
            return Err(Stop::without_body(response));
        }
        self.origin = filters.origin(&parts.headers).or_else(|| backend.filters.origin(&parts.headers));
        Ok(backend)
    }

    /// Other requests may be admitted without a password, so they are redirected only in place of a login prompt.
    fn require_https_for_password(&self, parts: &Parts, path: &NormalPath) -> Result<(), Stop> {
        let rule = &self.route.rule;
        let needs_password = rule.basic_auth.is_some() && !rule.is_any_sufficient;
        if needs_password && self.needs_https_login() && !path.as_str(&parts.uri).starts_with(ACME_PATH) {
            return Err(self.https_redirect(parts));
        }
        Ok(())
    }

    /// Applies the namespace's share of the requests, the limit on the body's size, and rate limits.
    fn check_limits(&mut self, backend: &'a Backend, body: &ClientBody) -> Result<(), ProxyError> {
        let rule = &self.route.rule;
        let Arrival { state, client, .. } = self.arrival;
        let slot = state.namespace_slots.acquire(Some(rule.meter.namespace()));
        self.epilogue.slots.namespace = Some(slot.ok_or(ProxyError::TooManyRequests)?);
        if rule.limits.body_size.is_some_and(|max| body.size_hint().lower() > max) {
            self.counts(backend).failures.record(IngressFailureReason::BodyTooLarge);
            return Err(ProxyError::RequestTooLarge);
        }
        if let Some(limits) = &rule.rate_limits {
            self.epilogue.slots.rate_limit = state.rate_limiter.admit(limits, client.ip, Instant::now())?;
        }
        Ok(())
    }

    async fn authenticate(&mut self, parts: &mut Parts, backend: &'a Backend) -> Result<(), Stop> {
        let rule = &self.route.rule;
        if !rule.has_authentication() {
            return Ok(());
        }
        let forwarding = self.forwarding();
        let context = self.context(parts);
        let decision = Box::pin(forwarding.authorize(self.arrival.downstream, self.arrival.client.ip, &context)).await;
        if decision.as_ref().is_err_and(|error| error.status().is_server_error()) {
            self.counts(backend).failures.record_unsent();
        }
        match decision? {
            Decision::Allowed(mut grant) => {
                self.cookies = grant.apply(rule, &mut parts.headers);
                if let Some(editor) = &mut self.editor {
                    editor.set_auth_headers(grant.auth_headers);
                }
                Ok(())
            }
            Decision::Denied(response) if self.needs_https_login() && is_login_prompt(&response) => {
                Err(self.https_redirect(parts))
            }
            Decision::Denied(mut response) => {
                rule.filters.apply_to_response(self.origin.as_ref(), response.headers_mut());
                Err(Stop::Response(response))
            }
        }
    }

    fn answer_from_edits(&mut self) -> Result<(), Stop> {
        self.edited_response.take().map_or(Ok(()), |response| Err(Stop::with_body(*response)))
    }

    /// Changes the path and the headers for the backend. Returns the URL as it was.
    fn rewrite(&mut self, parts: &mut Parts, backend: &Backend) -> Result<RequestUrl<'a>, ProxyError> {
        let Route { matcher, rule } = self.route;
        let context = self.context(parts);
        let url = RequestUrl { scheme: context.scheme(), host: self.arrival.host, uri: parts.uri.clone() };
        let mut editor = self.editor.take();
        let edits = editor.as_mut().map(|editor| editor.request_edits(&context)).transpose()?.unwrap_or_default();
        // The changes may use headers of the auth server.
        if let Some(editor) = editor.as_mut().filter(|_| rule.external_auth.is_some()) {
            self.epilogue.header_changes = editor.response_changes(&context)?;
        }
        edits.apply(parts, &[&rule.filters, &backend.filters], &matcher.path)?;
        headers::add_hop(&mut parts.headers, self.arrival.hops);
        Ok(url)
    }

    async fn buffer_body(
        &mut self,
        parts: &mut Parts,
        backend: &'a Backend,
        body: &mut ClientBody,
    ) -> Result<(), ProxyError> {
        let rule = &self.route.rule;
        if !rule.buffers_requests {
            return Ok(());
        }
        let stored = Box::pin(body.store(&self.arrival.state.body_storage, rule.meter.namespace(), rule.limits)).await;
        if stored == Err(ProxyError::RequestTooLarge) {
            self.counts(backend).failures.record(IngressFailureReason::BodyTooLarge);
        }
        if stored? {
            parts.headers.remove(header::EXPECT);
        }
        Ok(())
    }

    async fn forward(
        &mut self,
        parts: Parts,
        backend: &'a Backend,
        body: ClientBody,
        url: &RequestUrl<'_>,
    ) -> Result<Response<ResponseBody>, ProxyError> {
        let rule = &self.route.rule;
        let counts = self.counts(backend);
        let forwarding = self.forwarding();
        let sticky = backend.to.as_ref().and_then(|to| to.cookie.as_ref());
        let old_session = sticky.and_then(|cookie| sticky_cookie::parse_cookie(cookie, &parts.headers));
        let is_streamed = body.size_hint().upper().is_none_or(|bytes| bytes > MAX_BUFFERED_BODY_BYTES);
        let (body, progress) = RequestBody::limited(body, counts, rule.limits);
        let mut request = UpstreamRequest::new(parts, forwarding.buffer_body(backend, body).await?);
        let pending = PendingRequest::start(&counts.failures, &mut request, is_streamed);
        let result = forwarding.forward(backend, pending.request, progress).await;
        pending.finish(&result, url);
        let mut response = result?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            self.upgrade(&mut request.parts, &mut response)?;
        } else if response.headers().keys().any(is_hop_by_hop) {
            remove_hop_by_hop(response.headers_mut());
        }
        let sticky_cookie = sticky.and_then(|cookie| {
            let is_canary = rule.canary.is_some() && backend.weight == 0;
            let session = Session { endpoint_hash: endpoint_hash(response.body().endpoint?), is_canary };
            if old_session == Some(session) { None } else { sticky_cookie::set_cookie(cookie, session, url.scheme) }
        });
        for cookie in self.cookies.drain(..).chain(sticky_cookie) {
            response.headers_mut().append(header::SET_COOKIE, cookie);
        }
        for filters in [&backend.filters, &rule.filters] {
            filters.apply_to_response(self.origin.as_ref(), response.headers_mut());
        }
        Ok(response)
    }

    fn upgrade(&mut self, request: &mut Parts, response: &mut Response<ResponseBody>) -> Result<(), ProxyError> {
        let upgrades = request.extensions.remove().zip(response.extensions_mut().remove());
        let (client, backend) =
            upgrades.filter(|_| is_upgrade(&request.headers)).ok_or(ProxyError::UnexpectedUpgrade)?;
        let downstream = Arc::clone(self.arrival.downstream);
        tokio::spawn(relay_upgraded(client, backend, downstream, self.epilogue.slots.rate_limit.take()));
        Ok(())
    }

    fn context<'p>(&self, parts: &'p Parts) -> RequestContext<'p>
    where
        'a: 'p,
    {
        RequestContext {
            parts,
            host: self.arrival.host,
            port: self.port,
            https_port: self.route.rule.own_https_port(self.port).unwrap_or(self.arrival.state.https_port(self.port)),
            is_secure: self.arrival.client.is_secure,
            matched: &self.route.matcher.path,
        }
    }

    fn forwarding(&self) -> Forwarding<'a> {
        let Arrival { state, table, hops, .. } = self.arrival;
        Forwarding { state, table, rule: &self.route.rule, hops }
    }

    fn counts(&self, backend: &'a Backend) -> &'a Arc<Counts> {
        self.arrival.state.metrics.counts_for(&backend.meter)
    }

    fn count_in(&mut self, meter: &Meter) {
        self.epilogue.record.counts = Some(Arc::clone(self.arrival.state.metrics.counts_for(meter)));
    }

    /// Returns whether the request came over plain HTTP, and must not be asked for a password.
    fn needs_https_login(&self) -> bool {
        let Arrival { state, client, host, .. } = self.arrival;
        !client.is_secure
            && match self.route.rule.login {
                Login::AnyScheme => false,
                Login::HttpsIfCertified => state.certificates.has_tls(&normalize_host(host)),
                Login::Https => true,
            }
    }

    fn https_redirect(&self, parts: &Parts) -> Stop {
        self.context(parts).https_redirect().map_or(ProxyError::InvalidHost.into(), Stop::without_body)
    }
}

/// Whether the OCI distribution protocol uses a path for an image's content, or for the version check, whose response
/// tells clients where to send their credentials.
fn is_registry_path(path: &str) -> bool {
    path.strip_prefix("/v2/")
        .is_some_and(|rest| rest.is_empty() || rest.contains("/manifests/") || rest.contains("/blobs/"))
}
