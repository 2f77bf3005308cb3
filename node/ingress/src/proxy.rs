//! Proxies HTTP requests: the state that they share, and their entry point. [`stages`] has what happens to each.

mod authorize;
pub mod client_address;
mod compress;
mod editing;
pub mod external_auth;
mod forwarding;
pub mod headers;
mod stages;

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};

use client::Client;
use http::{HeaderMap, HeaderValue, Request, Response};
use hyper::body::Incoming;
use parking_lot::RwLock;
use shared::local_only::LocalOnly;
use tokio::sync::Semaphore;

use self::{
    client_address::TrustedProxies,
    stages::{Epilogue, Stop, route_request},
};
use crate::{
    access::{
        client_certificate::PeerCertificate,
        rate_limit::RateLimiter,
        secrets::AuthSecrets,
        slots::{Slot, Slots},
    },
    error::ProxyError,
    listener::{sni::Certificates, udp},
    routing::{
        edits::HeaderChanges,
        table::{Listener, RouteTable, split_port},
    },
    telemetry::{
        access_log::{AccessLog, RequestRecord},
        metrics::{IngressMetrics, Meter},
    },
    upstream::{
        body::{BodyStorage, HeldSlots, ResponseBody},
        endpoints::BackendResolver,
    },
};

/// Endpoints tried per request, since one may be gone before its EndpointSlice is updated.
pub const CONNECT_ATTEMPTS: usize = 3;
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
    /// Limits the responses that are being compressed, by namespace.
    pub encoder_slots: Arc<Slots<String>>,
    pub hashing_permits: Arc<Semaphore>,
    pub auth_secrets: AuthSecrets,
    pub rate_limiter: RateLimiter,
    pub body_storage: BodyStorage,
    pub trusted_proxies: TrustedProxies,
    /// The host's ports that lead to 80 and 443 of a development cluster.
    pub relay_ports: Option<[u16; 2]>,
    /// Set if other machines are not served.
    pub local_only: Option<LocalOnly>,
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
    /// The address at which the connection was accepted.
    pub local: SocketAddr,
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
    is_behind_proxy: bool,
}

impl Downstream {
    pub fn new(from: IpAddr, local: SocketAddr) -> Downstream {
        Downstream {
            from,
            address: ip_header(from),
            is_proxy: false,
            local,
            sni: None,
            was_certificate_requested: false,
            certificate: None,
            slot: None,
        }
    }

    fn original_client(&self, proxies: &TrustedProxies, headers: &HeaderMap) -> OriginalClient {
        let is_secure = self.sni.is_some();
        if !self.is_proxy {
            return OriginalClient { ip: self.from, address: self.address.clone(), is_secure, is_behind_proxy: false };
        }
        let ip = proxies.client(self.from, headers);
        OriginalClient {
            ip,
            address: ip_header(ip),
            is_secure: client_address::is_secure(headers).unwrap_or(is_secure),
            is_behind_proxy: true,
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
            encoder_slots: Slots::new(compress::MAX_ENCODERS, compress::ENCODER_RESERVE_SHARE),
            body_storage: BodyStorage::new(PathBuf::new()),
            trusted_proxies: proxies,
            relay_ports: None,
            local_only: None,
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
        self.update_table(table, |_| true);
    }

    /// Like [`ProxyState::set_table`], for a table in which only some namespaces have other routes.
    pub fn update_table(&self, table: &Arc<RouteTable>, is_changed: impl Fn(&str) -> bool) {
        self.backends.set_table(table);
        self.certificates.set_table(table);
        *self.table.write() = Arc::clone(table);
        self.metrics.retain(table.meters().chain([&self.unrouted]), is_changed);
    }

    /// Returns the port for HTTPS of a client that has used `port`.
    fn https_port(&self, port: u16) -> u16 {
        self.relay_ports.filter(|ports| ports.contains(&port)).map_or(443, |[_, https]| https)
    }
}

pub async fn handle_request(
    state: &ProxyState,
    downstream: &Arc<Downstream>,
    request: Request<Incoming>,
) -> Response<ResponseBody> {
    let original_client = downstream.original_client(&state.trusted_proxies, request.headers());
    let mut epilogue = Epilogue {
        record: RequestRecord::begin(state.log.as_ref(), original_client.ip, &request),
        slots: HeldSlots { client: state.client_slots.acquire(Some(&original_client.ip)), ..HeldSlots::default() },
        header_changes: HeaderChanges::default(),
        compression: None,
    };
    let mut response = match epilogue.slots.client {
        Some(_) => route_request(state, downstream, &original_client, request, &mut epilogue)
            .await
            .unwrap_or_else(Stop::into_response),
        None => error_response(ProxyError::TooManyRequests),
    };
    let Epilogue { mut record, slots, header_changes, compression } = epilogue;
    header_changes.apply_to_response(response.status(), response.headers_mut());
    if let Some(compression) = compression {
        response = Box::pin(compression.apply(&state.encoder_slots, response)).await;
    }
    record.counts.get_or_insert_with(|| Arc::clone(state.metrics.counts_for(&state.unrouted)));
    (record.status, record.endpoint) = (response.status().as_u16(), response.body().endpoint);
    response.body_mut().hold(slots, record);
    response
}

fn error_response(error: ProxyError) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::buffered(format!("{error}\n").into()));
    *response.status_mut() = error.status();
    response
}
