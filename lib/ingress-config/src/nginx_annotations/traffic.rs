//! The annotations for canaries and rate limits. Pure.

use std::time::Duration;

use api::net::cidr::Cidr;
use api::net::cidr::source_range;
use http::HeaderName;

use super::{
    AnnotationReader, OTHERS,
    values::{boolean, haproxy_duration, header_name, list, number, regular_expression, require, token},
};

const DEFAULT_BURST_MULTIPLIER: u32 = 5;
const MIN_TOTAL_WEIGHT: u32 = 100;

/// HAProxy's form of a rate. These names are read only as translations.
pub const RATE_REQUESTS: &str = "rate-limit-requests";
pub const RATE_PERIOD: &str = "rate-limit-period";
const DEFAULT_RATE_PERIOD: Duration = Duration::from_secs(1);

/// Which requests of another Ingress go to this one's backends. The header decides first, then the cookie.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Canary {
    pub header: Option<HeaderName>,
    pub header_value: Option<String>,
    pub header_pattern: Option<String>,
    pub cookie: Option<String>,
    pub weight: u32,
    pub total_weight: u32,
    /// Whether the main Ingress's session affinity keeps a client on one side.
    pub is_sticky: bool,
}

/// Limits per client address, Ingress and node. Zero means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RateLimits {
    pub per_second: u32,
    pub per_minute: u32,
    /// A burst may exceed a rate by this many times its number of requests.
    pub burst_multiplier: u32,
    /// Requests in progress, which is what nginx counts as connections.
    pub concurrent: u32,
    pub exempt: Vec<Cidr>,
    pub bucket: Option<TokenBucket>,
    /// As Traefik does. ingress-nginx answers 503.
    pub answers_429: bool,
}

/// Traefik's and HAProxy's form of a rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenBucket {
    /// The average time between two requests.
    pub interval: Duration,
    pub burst: u32,
}

impl AnnotationReader<'_> {
    pub(super) fn canary(&mut self) -> Option<Canary> {
        // Served as a normal Ingress, a mistyped canary might get all requests.
        let is_canary = self.restriction("canary", boolean, true) == Some(true);
        for name in OTHERS.iter().copied().filter(|name| name.starts_with("canary-")) {
            self.read(name, |_| require(is_canary, "needs canary: \"true\""));
        }
        let is_sticky = self.read("affinity-canary-behavior", |text| match text {
            "sticky" => Ok(true),
            "legacy" if is_canary => Ok(false),
            "legacy" => Err("belongs on the canary Ingress"),
            _ => Err("must be sticky or legacy"),
        });
        is_canary.then(|| Canary {
            is_sticky: is_sticky.unwrap_or(true),
            header: self.read("canary-by-header", header_name),
            header_value: self.read("canary-by-header-value", |text| Ok(text.to_owned())),
            header_pattern: self.read("canary-by-header-pattern", regular_expression),
            cookie: self.read("canary-by-cookie", token),
            weight: self.read("canary-weight", number).unwrap_or(0),
            total_weight: self.read("canary-weight-total", number).unwrap_or(0).max(MIN_TOTAL_WEIGHT),
        })
    }

    pub(super) fn rate_limits(&mut self) -> Option<RateLimits> {
        let limits = ["limit-rps", "limit-rpm", "limit-connections"].map(|name| self.read(name, number).unwrap_or(0));
        let [per_second, per_minute, concurrent] = limits;
        let burst_multiplier = self
            .restriction("limit-burst-multiplier", number, 1)
            .filter(|factor| *factor > 0)
            .unwrap_or(DEFAULT_BURST_MULTIPLIER);
        let exempt = ["limit-allowlist", "limit-whitelist"]
            .into_iter()
            .find_map(|name| self.read(name, |text| list(text, source_range)))
            .unwrap_or_default();
        let period = self.read(RATE_PERIOD, haproxy_duration).unwrap_or(DEFAULT_RATE_PERIOD);
        let requests = self.read(RATE_REQUESTS, number).filter(|requests| *requests > 0);
        let bucket = requests.map(|requests| TokenBucket { interval: period / requests, burst: requests });
        let answers_429 = bucket.is_some();
        let rates = RateLimits { per_second, per_minute, burst_multiplier, concurrent, exempt, bucket, answers_429 };
        (limits != [0; 3] || bucket.is_some()).then_some(rates)
    }
}
