//! The filter chain: routing, authentication, client limits, impersonation, audit, authorization, and API Priority and
//! Fairness.

use std::{
    borrow::Cow,
    mem,
    panic::AssertUnwindSafe,
    sync::{Arc, Weak},
    time::Duration,
};

use api::meta::status::Status;
use axum::body::Body;
use futures_util::FutureExt;
use http::{Request, Response, StatusCode, request::Parts};
use tracing::Instrument;

use crate::{
    app::App,
    audit::{self, Id, Record},
    authn::{Peer, authenticate},
    authz::{
        denial_reason, impersonation,
        node::{forbidden, name_of},
        rbac::Attributes,
    },
    crd_watch,
    endpoints::{
        handlers,
        websocket::{self, Socket},
    },
    flowcontrol::{
        client_limits::{self, Access, RequestSlot},
        connection_limits::{self, ClientAddress, ConnectionSlot},
        flow_schema::Flow,
        slow_readers::SlotBody,
    },
    metrics::requests::RequestSeries,
    request::{
        self, body,
        info::{RequestInfo, Route, Verb},
        query::Query,
        user::{Identity, UNAUTHENTICATED},
    },
    response::{self, stream_sender::StreamSender},
    util::clock,
};

/// Rate-limits the log, since a dead webhook fails every request that it matches.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// What the filters have recorded about a request, however far it got.
#[derive(Default)]
struct RequestState {
    id: Id,
    row: Option<RequestSeries>,
    record: Option<Record>,
    /// Held by a proxied or upgraded connection while it is open.
    streaming: Option<Weak<client_limits::Request>>,
    seat: Option<Arc<RequestSlot>>,
    flow: Option<Flow>,
}

impl RequestState {
    /// Captures a write's body for the audit record.
    async fn audit_body(&self, route: &Route, request: &mut Request<Body>) -> Result<(), Status> {
        match (&self.record, route) {
            (Some(record), Route::Resource(target) | Route::Review(target))
                if !target.verb.is_read() && !target.is_proxied() =>
            {
                record.capture_request(request).await
            }
            _ => Ok(()),
        }
    }
}

/// Handles one request. A handler panic fails only that request.
pub async fn handle(app: Arc<App>, peer: Peer, request: Request<Body>) -> Response<Body> {
    let mut state = RequestState { id: Id::of(request.headers()), ..RequestState::default() };
    let (begun, verb, uri) = (clock::instant(), request.method().clone(), request.uri().clone());
    let span =
        tracing::debug_span!("request", id = state.id.get(), %verb, path = uri.path(), user = tracing::field::Empty);
    let is_remote = matches!(peer, Peer::Tls(_));
    let connection = request.extensions().get::<Arc<ConnectionSlot>>().cloned();
    // Boxed, so that this large future is not moved and is freed as soon as there is a response.
    let result = Box::pin(run_filters(app.clone(), peer, request, &mut state));
    let (result, notes) = audit::annotated(AssertUnwindSafe(result.instrument(span.clone())).catch_unwind()).await;
    let result = result.unwrap_or_else(|_| Err(Status::internal("the request handler panicked; see the server log")));
    let (mut response, rejection) = match result {
        Ok(response) => (response, None),
        Err(status) => (response::failure(&status), Some(status)),
    };
    let RequestState { id, row, record, streaming, seat, flow } = state;
    let (code, took) = (response.status().as_u16(), clock::instant() - begun);
    match &rejection {
        Some(Status { code: 500, message, .. })
            if app.failures.lock().is_ok_and(|mut reminder| reminder.is_due(FAILURE_LOG_INTERVAL)) =>
        {
            tracing::warn!(id = id.get(), %verb, path = uri.path(), error = message, "request failed");
        }
        _ => tracing::debug!(parent: &span, code, ?took, "request completed"),
    }
    id.set_header(response.headers_mut());
    if let Some(row) = row {
        row.count(code, took);
    }
    if let Some(record) = &record {
        record.add(notes);
    }
    let is_upgraded = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let streaming = streaming.and_then(|streaming| streaming.upgrade()).filter(|_| is_upgraded);
    let response = match (record, streaming) {
        (Some(record), Some(streaming)) => {
            record.hand_over(&streaming).await;
            response
        }
        (Some(record), None) => record.end(response, rejection.as_ref()).await,
        (None, _) => response,
    };
    let response = match flow {
        Some(flow) => flow.add_headers(response),
        None => response,
    };
    match seat {
        Some(seat) => {
            if let Some(sender) = response.extensions().get::<StreamSender>() {
                sender.hold_slot(seat.clone());
            }
            response.map(|body| Body::new(SlotBody { body, slot: seat, _connection: connection }))
        }
        // A client without a slot could leave unlimited bodies unread, so send only headers.
        None if is_remote => response.map(|_| Body::empty()),
        None => response,
    }
}

/// An authenticated and authorized request.
struct Admitted {
    identity: Arc<Identity>,
    route: Route,
    query: Query,
    /// `None` for in-process clients.
    counted: Option<client_limits::Request>,
}

async fn run_filters(
    app: Arc<App>,
    peer: Peer,
    request: Request<Body>,
    state: &mut RequestState,
) -> Result<Response<Body>, Status> {
    let (mut head, body) = request.into_parts();
    websocket::extract_token(&mut head.headers);
    let admitted = match admit(&app, &peer, &head, state).await {
        Ok(admitted) => admitted,
        Err(status) => {
            if matches!(peer, Peer::Tls(_)) {
                body::discard(body).await;
            }
            return Err(status);
        }
    };
    let mut request = Request::from_parts(head, body);
    let Admitted { identity, route, query, counted } = admitted;
    let Some(mut counted) = counted else {
        state.audit_body(&route, &mut request).await?;
        return handlers::handle(app, identity, route, query, request).await;
    };
    let connection = request.extensions().get::<Arc<ConnectionSlot>>().cloned();
    match &route {
        Route::Resource(target) => {
            let access = Access::of(target.verb);
            let socket = Socket::negotiate(target, &mut request).await?;
            let counted = apply_limits(counted, (&app, &mut state.flow), (&identity, target), &mut request).await?;
            state.audit_body(&route, &mut request).await?;
            state.streaming = request.extensions().get::<Arc<client_limits::Request>>().map(Arc::downgrade);
            let response = handlers::handle(app.clone(), identity, route, query, request).await?;
            let response = match counted {
                Some(counted) => app.slow_readers.track(response, counted, access, connection)?,
                None => response,
            };
            Ok(match socket {
                Some(socket) => socket.serve(response),
                None => response,
            })
        }
        Route::Review(_) => {
            receive(&app, &mut counted, &mut request).await?;
            state.audit_body(&route, &mut request).await?;
            handlers::handle(app.clone(), identity, route, query, request).await
        }
        // These documents are large, and open to otherwise unprivileged users.
        Route::Swagger
        | Route::OpenApiIndex
        | Route::OpenApi { .. }
        | Route::CoreDiscovery
        | Route::GroupsDiscovery
        | Route::GroupDiscovery { .. }
        | Route::VersionDiscovery { .. } => {
            let response = handlers::handle(app.clone(), identity, route, query, request).await?;
            app.slow_readers.track(response, counted, Access::Read, connection)
        }
        _ => handlers::handle(app.clone(), identity, route, query, request).await,
    }
}

/// Routes, authenticates and authorizes a request.
async fn admit(app: &Arc<App>, peer: &Peer, head: &Parts, state: &mut RequestState) -> Result<Admitted, Status> {
    let query = Query::parse(head.uri.query());
    let (path, method) = (head.uri.path(), &head.method);
    let mut route = request::info::parse(&app.catalog(), method, path, &query);
    // The kind may belong to a CRD that was just created.
    if !matches!(route, Ok(Route::Resource(_))) && path.starts_with("/apis") && crd_watch::catch_up(app).await {
        route = request::info::parse(&app.catalog(), method, path, &query);
    }
    state.row = route.as_ref().ok().and_then(|route| app.requests.series(route));
    // Servers and nodes identify themselves on these routes by a client certificate: neither a token nor impersonation
    // can claim their names. The handlers for joining check the join token themselves.
    let is_for_members =
        route.as_ref().is_ok_and(|route| route.is_cluster_internal() && !matches!(route, Route::CaCerts));
    let identity = match peer {
        Peer::Tls(None) if is_for_members => Ok(Arc::new(Identity::anonymous())),
        _ => authenticate(app, peer, &head.headers).await,
    };
    let counted = match peer {
        // In-process components are few and essential, so they are not limited.
        Peer::InProcess(_) => None,
        Peer::Tls(_) => {
            let counted = app.client_limiter.enter(&client(identity.as_deref().ok(), head))?;
            state.seat = Some(counted.slot());
            counted.throttle(identity.as_deref().ok()).await?;
            Some(counted)
        }
    };
    let verb = method.as_str().to_ascii_lowercase();
    let name = match &route {
        Ok(Route::Resource(target) | Route::Review(target)) => name_of(target, &query),
        _ => Cow::Borrowed(""),
    };
    let attributes = match &route {
        Ok(Route::Resource(target) | Route::Review(target)) => Attributes::of(target, &name),
        Ok(Route::Remote(info)) if !info.resource.is_empty() => Attributes::of_remote(info),
        _ => Attributes::NonResource { verb: &verb, path },
    };
    let identity = match identity {
        Ok(identity) => identity,
        Err(status) => {
            state.record =
                app.audit.begin(head, &state.id, &Identity::default(), &Identity::default(), &attributes).await;
            return Err(status);
        }
    };
    let is_anonymous = identity.in_group(UNAUTHENTICATED);
    let acting = impersonation::impersonate(app, identity.clone(), &head.headers).await;
    state.record = app.audit.begin(head, &state.id, &identity, acting.as_ref().unwrap_or(&identity), &attributes).await;
    let is_of_the_cluster = route.as_ref().is_ok_and(Route::is_cluster_internal);
    if is_anonymous && !is_of_the_cluster && !app.issuers.current().allows_anonymous(path) {
        return Err(Status::unauthorized());
    }
    // Anonymous clients must not learn from a 404 what exists.
    let found = route.as_ref().map_err(|status| if is_anonymous { Status::unauthorized() } else { status.clone() })?;
    tracing::Span::current().record("user", identity.user.as_str());
    if let Some(connection) = head.extensions.get::<Arc<ConnectionSlot>>()
        && !is_anonymous
    {
        connection.mark_authenticated();
    }
    let acting = acting?;
    let rejection = match is_for_members && !Arc::ptr_eq(&identity, &acting) {
        true => Some("impersonation is not allowed on this path".to_owned()),
        false => denial_reason(app, &acting, found, &query, &attributes).await?,
    };
    let identity = acting;
    if let Some(record) = &state.record {
        record.set_decision(rejection.as_deref());
    }
    match rejection {
        None => {}
        Some(_) if is_anonymous => return Err(Status::unauthorized()),
        Some(reason) => return Err(forbidden(&identity, &attributes, &reason)),
    }
    Ok(Admitted { identity, route: route?, query, counted })
}

/// Returns the limiter key: the user, or the source address for anonymous clients.
fn client<'a>(identity: Option<&'a Identity>, head: &Parts) -> Cow<'a, str> {
    match identity {
        Some(identity) if !identity.in_group(UNAUTHENTICATED) => Cow::Borrowed(&identity.user),
        _ => {
            let address = head
                .extensions
                .get::<ClientAddress>()
                .map(|ClientAddress(address)| connection_limits::source(*address));
            Cow::Owned(format!(
                "anonymous client at {}",
                address.map_or_else(String::new, |address| address.to_string())
            ))
        }
    }
}

/// Applies client limits and APF. A proxied request takes its count along. The body is read before taking a seat, so a
/// stalled upload holds none.
async fn apply_limits(
    mut counted: client_limits::Request,
    (app, state): (&App, &mut Option<Flow>),
    (identity, target): (&Identity, &RequestInfo),
    request: &mut Request<Body>,
) -> Result<Option<client_limits::Request>, Status> {
    if target.is_proxied() {
        counted.mark_long_running()?;
        request.extensions_mut().insert(Arc::new(counted));
        return Ok(None);
    }
    if target.verb == Verb::Watch {
        counted.mark_long_running()?;
        return Ok(Some(counted));
    }
    if !target.verb.is_read() {
        receive(app, &mut counted, request).await?;
    }
    let attributes = Attributes::of(target, &target.name);
    let (flow, _) = app.flow_schemas.query(&app.store, |flows| flows.classify(identity, &attributes)).await?;
    counted.acquire_seat(state.insert(flow)).await?;
    Ok(Some(counted))
}

/// Reads the whole body, charged to the client. Aborts on shutdown.
async fn receive(app: &App, counted: &mut client_limits::Request, request: &mut Request<Body>) -> Result<(), Status> {
    let mut stop = app.stop.clone();
    let bytes = tokio::select! {
        biased;
        bytes = body::receive(mem::take(request.body_mut()), |bytes| counted.hold(bytes)) => bytes?,
        _ = stop.wait_for(|stopping| *stopping) => {
            return Err(Status::service_unavailable("the server is shutting down").retry_after(1));
        }
    };
    *request.body_mut() = Body::from(bytes);
    Ok(())
}
