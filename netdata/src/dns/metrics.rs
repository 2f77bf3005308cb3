//! Cluster DNS metrics, under CoreDNS's names so that existing dashboards work.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use api::metrics::{MetricType, MetricsPage, histogram::Histogram};
use hickory_proto::{op::ResponseCode, rr::RecordType};
use parking_lot::Mutex;

use super::forward::Transport;

/// Ranges from a local answer to an upstream query that needed a retry.
const DURATION_BUCKETS: &[f64] = &[
    0.00025, 0.0005, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192,
];

/// CoreDNS's default `server` label.
const SERVER: (&str, &str) = ("server", "dns://:53");

#[derive(Debug)]
pub struct DnsMetrics {
    /// By transport and type. Unknown types share one key to bound cardinality.
    requests: Mutex<HashMap<(Transport, Option<RecordType>), u64>>,
    responses: Mutex<HashMap<ResponseCode, u64>>,
    duration: Histogram,
    /// Forwarded queries that were served from a fresh cache entry. All other forwarded queries are `misses`.
    pub hits: AtomicU64,
    pub misses: AtomicU64,
    /// Expired responses served because no upstream responded.
    pub stale: AtomicU64,
}

impl Default for DnsMetrics {
    fn default() -> DnsMetrics {
        let zero = || AtomicU64::new(0);
        let (requests, responses, duration) = (Mutex::default(), Mutex::default(), Histogram::new(DURATION_BUCKETS));
        DnsMetrics { requests, responses, duration, hits: zero(), misses: zero(), stale: zero() }
    }
}

impl DnsMetrics {
    pub fn record(&self, transport: Transport, kind: Option<RecordType>, code: ResponseCode, duration: Duration) {
        let key = (transport, kind.filter(|kind| !matches!(kind, RecordType::Unknown(_))));
        *self.requests.lock().entry(key).or_default() += 1;
        *self.responses.lock().entry(code).or_default() += 1;
        self.duration.observe(duration);
    }

    pub fn write(&self, page: &mut MetricsPage, cache_entries: usize) {
        let name = "coredns_dns_requests_total";
        page.family(name, MetricType::Counter, "DNS requests by transport and type.");
        for ((transport, kind), count) in &*self.requests.lock() {
            let transport = match transport {
                Transport::Udp => "udp",
                Transport::Tcp => "tcp",
            };
            let kind = kind.map_or_else(|| "other".to_owned(), |kind| kind.to_string());
            page.sample(name, &[SERVER, ("zone", "."), ("proto", transport), ("type", &kind)], *count as f64);
        }
        let name = "coredns_dns_responses_total";
        page.family(name, MetricType::Counter, "DNS responses by response code.");
        for (code, count) in &*self.responses.lock() {
            let code = format!("{code:?}").to_uppercase();
            page.sample(name, &[SERVER, ("zone", "."), ("rcode", &code)], *count as f64);
        }
        let name = "coredns_dns_request_duration_seconds";
        self.duration.write(page, name, "DNS request latency in seconds.", &[SERVER, ("zone", ".")]);
        page.family("coredns_cache_entries", MetricType::Gauge, "Number of cached upstream responses.");
        page.sample("coredns_cache_entries", &[SERVER], cache_entries as f64);
        for (name, help, count) in [
            ("coredns_cache_hits_total", "Forwarded requests served from the cache.", &self.hits),
            ("coredns_cache_misses_total", "Forwarded requests that missed the cache.", &self.misses),
            ("coredns_cache_served_stale_total", "Stale responses served because no upstream responded.", &self.stale),
        ] {
            page.family(name, MetricType::Counter, help);
            page.sample(name, &[SERVER], count.load(Ordering::Relaxed) as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_coredns_metric_names() {
        let metrics = DnsMetrics::default();
        for _ in 0..2 {
            metrics.record(Transport::Udp, Some(RecordType::A), ResponseCode::NXDomain, Duration::from_millis(1));
        }
        let mut page = MetricsPage::default();
        metrics.write(&mut page, 7);
        let text = page.into_text();
        for line in [
            "coredns_dns_requests_total{server=\"dns://:53\",zone=\".\",proto=\"udp\",type=\"A\"} 2\n",
            "coredns_dns_responses_total{server=\"dns://:53\",zone=\".\",rcode=\"NXDOMAIN\"} 2\n",
            "coredns_dns_request_duration_seconds_count{server=\"dns://:53\",zone=\".\"} 2\n",
            "coredns_cache_entries{server=\"dns://:53\"} 7\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
    }
}
