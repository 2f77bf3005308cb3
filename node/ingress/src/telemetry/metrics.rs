//! Request metrics, under ingress-nginx's names so that existing dashboards work.
//!
//! Invariant: no label contains client input, so the series are bounded by the routes and their Services.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use api::{
    cluster_api::observations::{IngressFailure, RouteTraffic},
    metrics::{MetricType, MetricsPage, histogram::Histogram},
};
use client::Key;
use parking_lot::Mutex;

use super::failures::Failures;

/// ingress-nginx's buckets, in seconds.
const DURATION_BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const STATUS_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];
/// About 3 MiB of JSON, within what a server accepts from one node. Each namespace gets an equal share.
const MAX_TRAFFIC_SAMPLES: usize = 24_000;

#[derive(Debug, Default)]
pub struct IngressMetrics {
    /// Only routes that have had a request.
    series: Mutex<BTreeMap<RouteLabels, Arc<Counts>>>,
    /// Dropped access log lines.
    pub dropped_log_lines: AtomicU64,
}

/// The labels of a series. All are empty for unrouted requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RouteLabels {
    /// `Ingress`, `HTTPRoute` or `GRPCRoute`.
    pub kind: &'static str,
    pub namespace: String,
    pub name: String,
    /// Not exported. It keeps a new route from inheriting the failures of one with the same name.
    pub uid: String,
    /// Empty for a rule without a Service.
    pub service: String,
}

/// A route's handle to its counters. Resolved on first use, so counts survive table rebuilds.
#[derive(Clone, Debug, Default)]
pub struct Meter {
    /// Boxed to keep it off the hot path.
    route_labels: Box<RouteLabels>,
    counts: OnceLock<Arc<Counts>>,
}

#[derive(Debug)]
pub struct Counts {
    pub route_labels: RouteLabels,
    requests: [AtomicU64; STATUS_CLASSES.len()],
    duration: Histogram,
    /// Body bytes.
    pub received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    pub failures: Failures,
}

impl Meter {
    pub fn new(kind: &'static str, route: Key, uid: &str, service: &str) -> Meter {
        let route_labels = RouteLabels {
            kind,
            namespace: route.namespace,
            name: route.name,
            uid: uid.to_owned(),
            service: service.to_owned(),
        };
        Meter { route_labels: Box::new(route_labels), counts: OnceLock::new() }
    }

    pub fn namespace(&self) -> &str {
        &self.route_labels.namespace
    }
}

impl Counts {
    pub fn count(&self, status: u16, duration: Duration, sent_bytes: u64) {
        self.requests[usize::from(status / 100).clamp(1, STATUS_CLASSES.len()) - 1].fetch_add(1, Relaxed);
        self.duration.observe(duration);
        self.sent_bytes.fetch_add(sent_bytes, Relaxed);
    }

    fn labels(&self) -> [(&str, &str); 4] {
        let RouteLabels { kind, namespace, name, service, .. } = &self.route_labels;
        [("kind", kind), ("namespace", namespace), ("ingress", name), ("service", service)]
    }
}

impl IngressMetrics {
    pub fn counts_for<'m>(&self, meter: &'m Meter) -> &'m Arc<Counts> {
        let new = |route_labels: &RouteLabels| {
            let (requests, received, sent) = Default::default();
            Arc::new(Counts {
                route_labels: route_labels.clone(),
                requests,
                duration: Histogram::new(DURATION_BUCKETS),
                received_bytes: received,
                sent_bytes: sent,
                failures: Failures::default(),
            })
        };
        meter.counts.get_or_init(|| {
            Arc::clone(self.series.lock().entry(RouteLabels::clone(&meter.route_labels)).or_insert_with_key(new))
        })
    }

    /// Removes the series of changed namespaces that none of `meters` uses.
    pub fn retain<'m>(&self, meters: impl Iterator<Item = &'m Meter>, is_changed: impl Fn(&str) -> bool) {
        let changed = meters.filter(|meter| is_changed(meter.namespace()));
        let in_use: HashSet<&RouteLabels> = changed.map(|meter| &*meter.route_labels).collect();
        self.series.lock().retain(|labels, _| !is_changed(&labels.namespace) || in_use.contains(labels));
    }

    pub fn failures(&self, now: i64) -> Vec<IngressFailure> {
        let series: Vec<Arc<Counts>> = self.series.lock().values().cloned().collect();
        series.iter().flat_map(|counts| counts.failures.report(&counts.route_labels, now)).collect()
    }

    pub fn traffic(&self, now: i64) -> Vec<RouteTraffic> {
        let mut by_namespace = BTreeMap::<String, Vec<Arc<Counts>>>::new();
        for (labels, counts) in self.series.lock().iter() {
            by_namespace.entry(labels.namespace.clone()).or_default().push(Arc::clone(counts));
        }
        let mut all = Vec::new();
        for series in by_namespace.values() {
            let max_samples = MAX_TRAFFIC_SAMPLES / by_namespace.len() / series.len();
            all.extend(series.iter().map(|counts| counts.failures.traffic(&counts.route_labels, now, max_samples)));
        }
        all.retain(|traffic| !traffic.samples.is_empty());
        all
    }

    pub fn write(&self, page: &mut MetricsPage) {
        let series: Vec<Arc<Counts>> = self.series.lock().values().cloned().collect();
        if series.is_empty() {
            return;
        }
        let name = "nginx_ingress_controller_requests";
        page.family(name, MetricType::Counter, "Completed requests by status class.");
        for counts in &series {
            let classes = STATUS_CLASSES.into_iter().zip(counts.requests.iter().map(|count| count.load(Relaxed)));
            for (class, count) in classes.filter(|(_, count)| *count > 0) {
                page.sample(name, &[&counts.labels()[..], &[("status", class)]].concat(), count as f64);
            }
        }
        let name = "nginx_ingress_controller_request_duration_seconds";
        page.family(
            name,
            MetricType::Histogram,
            "Time in seconds from the request headers to the end of the response.",
        );
        series.iter().for_each(|counts| counts.duration.write_samples(page, name, &counts.labels()));
        write_size_histogram(page, "request", &series, |counts| &counts.received_bytes);
        write_size_histogram(page, "response", &series, |counts| &counts.sent_bytes);
        let name = "minik8s_ingress_access_log_dropped_lines_total";
        page.family(name, MetricType::Counter, "Access log lines dropped because the output was not read in time.");
        page.sample(name, &[], self.dropped_log_lines.load(Relaxed) as f64);
    }
}

/// Writes a histogram without buckets; dashboards use only its sum and count.
fn write_size_histogram(
    page: &mut MetricsPage,
    direction: &str,
    series: &[Arc<Counts>],
    bytes: fn(&Counts) -> &AtomicU64,
) {
    let name = format!("nginx_ingress_controller_{direction}_size");
    page.family(&name, MetricType::Histogram, &format!("Size of {direction} bodies in bytes."));
    for counts in series {
        let (labels, count) = (counts.labels(), counts.requests.iter().map(|count| count.load(Relaxed)).sum::<u64>());
        page.sample(&format!("{name}_bucket"), &[&labels[..], &[("le", "+Inf")]].concat(), count as f64);
        page.sample(&format!("{name}_sum"), &labels, bytes(counts).load(Relaxed) as f64);
        page.sample(&format!("{name}_count"), &labels, count as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_survive_table_rebuild_until_route_is_removed() {
        let (metrics, meter) =
            (IngressMetrics::default(), |name| Meter::new("Ingress", Key::new("n", name), "uid", "web"));
        let text = || {
            let mut page = MetricsPage::default();
            metrics.write(&mut page);
            page.into_text()
        };
        // A status above 599 counts as 5xx.
        for (name, status) in [("shop", 200), ("shop", 204), ("shop", 999), ("old", 404)] {
            metrics.counts_for(&meter(name)).count(status, Duration::from_millis(20), 10);
        }
        assert_eq!(text().matches("# TYPE nginx_ingress_controller_request_duration_seconds").count(), 1);
        metrics.retain([meter("shop")].iter(), |_| true);
        let labels = r#"{kind="Ingress",namespace="n",ingress="shop",service="web""#;
        for (name, rest) in [
            ("requests", r#",status="2xx"} 2"#),
            ("requests", r#",status="5xx"} 1"#),
            ("request_duration_seconds_bucket", r#",le="0.025"} 3"#),
            ("response_size_sum", "} 30"),
            ("request_size_count", "} 3"),
        ] {
            assert!(text().contains(&format!("nginx_ingress_controller_{name}{labels}{rest}\n")), "{}", text());
        }
        assert!(!text().contains("\"old\""), "{}", text());
        metrics.retain([].iter(), |_| true);
        assert_eq!(text(), "");
    }
}
