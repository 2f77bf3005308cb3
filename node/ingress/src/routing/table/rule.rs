//! What the proxy does with a request that a route matches. Pure.

use std::{sync::Arc, time::Duration};

use client::Key;
use http::HeaderMap;
use ingress_config::{Auth, BackendProtocol, BasicAuth, Cookie, EntryPoints, Limits, Sources};

use super::NamespacedName;
use crate::{
    access::{client_certificate::ClientPolicy, rate_limit::IngressLimits},
    routing::{canary::CanarySelector, edits::CompiledEdits, filters::CompactFilters},
    telemetry::metrics::Meter,
};

/// How matching requests are handled.
#[derive(Debug, Default)]
pub struct Rule {
    pub availability: Availability,
    /// `None` for all addresses and clients, at any port that belongs to no IngressClass.
    pub entry_points: Option<Arc<EntryPoints>>,
    /// The class of the Ingress, if that has its own ports, addresses or clients.
    pub separate_class: Option<Box<str>>,
    /// Whether it is that of a Gateway API route, whose namespace may differ from the Gateway's.
    pub is_of_route: bool,
    pub filters: CompactFilters,
    /// From the class, the host's `server-snippet`, and the Ingress's own snippets and Middlewares.
    pub edits: Vec<Arc<CompiledEdits>>,
    pub buffers_requests: bool,
    /// Whether plain HTTP requests are redirected to HTTPS.
    pub redirects_to_https: bool,
    pub login: Login,
    /// The client address ranges that are allowed and denied.
    pub sources: Sources,
    pub external_auth: Option<Box<ExternalAuth>>,
    pub basic_auth: Option<Box<BasicAuth>>,
    /// `satisfy: any`. Set only together with `external_auth` or `basic_auth`.
    pub is_any_sufficient: bool,
    pub client_policy: Option<Arc<ClientPolicy>>,
    pub rate_limits: Option<Box<IngressLimits>>,
    /// Selects the requests for the last backend, which has no weight.
    pub canary: Option<Arc<CanarySelector>>,
    pub limits: Limits,
    /// Counts the requests that have no backend.
    pub meter: Meter,
    pub backends: Vec<Backend>,
    /// Until the response head, across all attempts.
    pub request_timeout: Option<Duration>,
    /// Until the response head, per attempt.
    pub attempt_timeout: Option<Duration>,
    pub retry: RetryPolicy,
}

/// Over which scheme clients may be asked for a password.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Login {
    #[default]
    AnyScheme,
    /// Only over HTTPS, if the request's host has a certificate.
    HttpsIfCertified,
    Https,
}

/// Whether the Ingress of a rule is served. It decides among equally specific routes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Availability {
    /// It has an access restriction that cannot be enforced. It sorts first among those of its namespace, so that no
    /// other serves the same path in its place. It displaces no older route of another namespace.
    Refused,
    #[default]
    Served,
    /// It is served only at other ports or addresses, or to other clients. Matching requests get a 404 instead of
    /// falling through to a less specific route.
    ServedElsewhere,
}

/// A rule's external authentication.
#[derive(Debug)]
pub struct ExternalAuth {
    pub auth: Auth,
    pub backend: AuthBackend,
}

#[derive(Debug)]
pub enum AuthBackend {
    Service(Target),
    /// A route of the host that `auth-url` names, which is not the protected one.
    Host(String),
    /// A route of the protected host itself.
    SameHost(String),
}

#[derive(Debug, Default)]
pub struct RetryPolicy {
    /// The number of retries after the first attempt.
    pub max_retries: u64,
    /// Retried status codes. Failures without a response are retried too.
    pub codes: Vec<u16>,
    pub backoff: Duration,
}

#[derive(Debug, Default)]
pub struct Backend {
    pub weight: u64,
    pub filters: CompactFilters,
    /// `None` if the backendRef is invalid or not permitted.
    pub to: Option<Target>,
    pub meter: Meter,
}

/// A reference to a Service port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub service: Key,
    pub port: Port,
    pub protocol: BackendProtocol,
    pub connect_timeout: Option<Duration>,
    pub cookie: Option<Cookie>,
    /// Whether it is the backend of an Ingress. Requests to it then fail if the Service has an annotation that
    /// restricts access.
    pub is_ingress_backend: bool,
    /// Whether the Service's port and annotations imply the protocol, as with Traefik.
    pub infers_protocol: bool,
    pub is_udp: bool,
    /// The Secret with the certificate that a Gateway presents if the backend has a BackendTLSPolicy.
    pub client_certificate: Option<Arc<NamespacedName>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Port {
    Number(i32),
    Name(String),
}

/// A BackendTLSPolicy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackendTls {
    pub policy: NamespacedName,
    /// The SNI name. The certificate must match one of `identities`.
    pub server_name: String,
    pub identities: Vec<Identity>,
    /// The CA ConfigMaps, or `None` for the system roots.
    pub ca_config_maps: Option<Vec<NamespacedName>>,
}

/// A subject alternative name in a backend's certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Identity {
    Host(String),
    Uri(String),
}

impl Rule {
    pub fn backend_for(&self, request: &HeaderMap, counter: u64) -> Option<&Backend> {
        match &self.canary {
            Some(canary) if canary.selects(request, counter) => self.backends.last(),
            _ => pick_backend(&self.backends, counter),
        }
    }

    pub fn has_authentication(&self) -> bool {
        self.external_auth.is_some() || self.basic_auth.is_some() || self.client_policy.is_some()
    }
}

impl Target {
    pub fn new(service: Key, port: Port, protocol: BackendProtocol) -> Target {
        Target {
            service,
            port,
            protocol,
            connect_timeout: None,
            cookie: None,
            is_ingress_backend: false,
            infers_protocol: false,
            is_udp: false,
            client_certificate: None,
        }
    }
}

/// Maps a counter uniformly to `0..range`. Consecutive values are independent, so the backend choice does not correlate
/// with the endpoint choice.
pub fn spread(counter: u64, range: u64) -> u64 {
    // splitmix64: <https://prng.di.unimi.it/splitmix64.c>
    let mut mixed = counter.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    let position = u128::from(mixed ^ (mixed >> 31)) * u128::from(range);
    (position >> 64) as u64
}

/// Picks a backend by weight.
pub fn pick_backend(backends: &[Backend], counter: u64) -> Option<&Backend> {
    let mut position = spread(counter, backends.iter().map(|backend| backend.weight).sum());
    backends.iter().find(|backend| {
        let is_selected = position < backend.weight;
        position = position.saturating_sub(backend.weight);
        is_selected
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backends_are_picked_by_weight() {
        let backend = |weight| Backend { weight, ..Backend::default() };
        let all = [backend(70), backend(30), backend(0)];
        // Each request takes three consecutive counter values: one for the backend, one for one of two endpoints, and
        // one that stands for other requests.
        let mut counts = [[0; 2]; 3];
        for counter in (0..3000).step_by(3) {
            let picked = pick_backend(&all, counter).expect("a backend");
            let position = all.iter().position(|backend| std::ptr::eq(backend, picked)).expect("the backend's index");
            counts[position][spread(counter + 1, 2) as usize] += 1;
        }
        let is_near = |count: i32, expected: i32| (count - expected).abs() < 40;
        assert!(counts[0].iter().all(|count| is_near(*count, 350)), "{counts:?}");
        assert!(counts[1].iter().all(|count| is_near(*count, 150)) && counts[2] == [0; 2], "{counts:?}");
        assert!(pick_backend(&all[2..], 1).is_none() && pick_backend(&[], 1).is_none());
    }
}
