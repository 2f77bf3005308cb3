//! Request and admission webhook counts and latencies, for `/metrics`.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::{
    metrics::{MetricType, MetricsPage, histogram::Histogram},
    schema::CowStr,
};
use parking_lot::{Mutex, RwLock};

use crate::{
    admission::{Phase, webhook::AdmissionWebhooks},
    crd_watch::ServedKinds,
    request::info::{RequestInfo, Route, Verb},
};

/// Status codes with their own label; the rest count as `other`.
const CODES: [u16; 20] =
    [200, 201, 202, 400, 401, 403, 404, 405, 406, 409, 410, 413, 415, 422, 429, 500, 501, 502, 503, 504];

/// In seconds: the kube-apiserver buckets that dashboards and alerts use.
const LATENCY_BUCKETS: &[f64] = &[0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];

/// The `verb` label, as in kube-apiserver.
fn label(verb: Verb) -> &'static str {
    match verb {
        Verb::Get => "GET",
        Verb::List => "LIST",
        Verb::Watch => "WATCH",
        Verb::Create => "POST",
        Verb::Update => "PUT",
        Verb::Patch => "PATCH",
        Verb::Delete => "DELETE",
        Verb::DeleteCollection => "DELETECOLLECTION",
    }
}

#[derive(Default)]
struct VerbMetrics {
    /// One for each code and one for all others.
    counts: [AtomicU64; CODES.len() + 1],
    /// Time to the response headers.
    latency: OnceLock<Histogram>,
    /// The same without [`super::excluded_time`]. Boxed, because a map reserves space for 11 entries.
    sli_latency: Mutex<BTreeMap<SliLabels, Box<Histogram>>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SliLabels {
    subresource: CowStr,
    scope: &'static str,
}

impl SliLabels {
    /// Returns `None` for long-running requests, which have no latency objective.
    fn of(target: &RequestInfo) -> Option<SliLabels> {
        if target.verb == Verb::Watch || target.is_proxied() {
            return None;
        }
        let scope = if !target.name.is_empty() || target.verb == Verb::Create {
            "resource"
        } else if target.namespace.is_empty() {
            "cluster"
        } else {
            "namespace"
        };
        let subresource = target.subresource_spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
        Some(SliLabels { subresource, scope })
    }
}

/// Request metrics by resource, verb and code. Keyed by name, so that counts survive an update of a CRD.
#[derive(Default)]
pub struct RequestMetrics(RwLock<BTreeMap<ResourceKey, ResourceMetrics>>);

/// Plural, group and version; the most selective first, since every request looks it up.
type ResourceKey = (CowStr, CowStr, CowStr);

/// The counters of a kind, by verb.
type ResourceMetrics = Arc<[VerbMetrics; Verb::ALL.len()]>;

/// A handle to one resource and verb's metrics. Counting does not bring back a series that was dropped meanwhile.
#[derive(Clone)]
pub struct RequestSeries {
    by_verb: ResourceMetrics,
    verb_index: usize,
    sli: Option<SliLabels>,
}

impl RequestMetrics {
    /// Returns `None` for non-resource requests.
    pub fn series(&self, route: &Route) -> Option<RequestSeries> {
        let Route::Resource(target) = route else { return None };
        let verb = Verb::ALL.iter().position(|verb| *verb == target.verb)?;
        let kind = &target.kind;
        let name = (kind.plural.clone(), kind.group.clone(), kind.version.clone());
        let existing = self.0.read().get(&name).cloned();
        let by_verb = existing.unwrap_or_else(|| {
            let mut by_resource = self.0.write();
            by_resource.entry(name).or_default().clone()
        });
        Some(RequestSeries { by_verb, verb_index: verb, sli: SliLabels::of(target) })
    }

    /// Drops the series of deleted CRDs, and of versions that are no longer served.
    pub fn retain_served(&self, kinds: &ServedKinds) {
        let mut by_resource = self.0.write();
        // Read under the lock, so that no series is newer than the catalog.
        let catalog = kinds.catalog();
        by_resource.retain(|(plural, group, version), _| catalog.by_plural(group, version, plural).is_some());
    }

    pub fn write(&self, page: &mut MetricsPage) {
        let name = "apiserver_request_total";
        page.family(name, MetricType::Counter, "Number of resource requests by verb, resource and status code.");
        let kinds = self.0.read();
        let series = kinds.iter().flat_map(|((plural, group, version), by_verb)| {
            let labels = |verb| [("verb", label(verb)), ("group", group), ("version", version), ("resource", plural)];
            Verb::ALL.into_iter().map(labels).zip(by_verb.iter())
        });
        for (labels, metrics) in series.clone() {
            let counts = metrics.counts.iter().map(|count| count.load(Ordering::Relaxed));
            for (i, count) in counts.enumerate().filter(|(_, count)| *count > 0) {
                let code = CODES.get(i).map_or("other".to_owned(), u16::to_string);
                page.sample(name, &[&labels[..], &[("code", &code)]].concat(), count as f64);
            }
        }
        let name = "apiserver_request_duration_seconds";
        page.family(name, MetricType::Histogram, "Time to the response headers of resource requests, in seconds.");
        for (labels, metrics) in series.clone() {
            if let Some(latency) = metrics.latency.get() {
                latency.write_samples(page, name, &labels);
            }
        }
        let name = "apiserver_request_sli_duration_seconds";
        page.family(name, MetricType::Histogram, "Request latency without queueing and webhooks, in seconds.");
        for (labels, metrics) in series {
            for (sli, latency) in &*metrics.sli_latency.lock() {
                let own_labels = [("subresource", &*sli.subresource), ("scope", sli.scope)];
                latency.write_samples(page, name, &[&labels[..], &own_labels].concat());
            }
        }
    }
}

impl RequestSeries {
    pub fn count(self, code: u16, latency: Duration, excluded: Duration) {
        let index = CODES.iter().position(|known| *known == code).unwrap_or(CODES.len());
        let metrics = &self.by_verb[self.verb_index];
        metrics.counts[index].fetch_add(1, Ordering::Relaxed);
        let empty = || Histogram::with_native_buckets(LATENCY_BUCKETS);
        metrics.latency.get_or_init(empty).observe(latency);
        if let Some(labels) = self.sli {
            let mut series = metrics.sli_latency.lock();
            series.entry(labels).or_insert_with(|| Box::new(empty())).observe(latency.saturating_sub(excluded));
        }
    }
}

/// Requests that flow control rejected or that timed out.
#[derive(Default)]
pub struct Terminations {
    throttled: AtomicU64,
    timed_out: AtomicU64,
}

impl Terminations {
    /// Counts a failure if it is a termination. A handler's 429, as for a disruption budget, is none.
    pub fn count(&self, code: u16, reached_handler: bool) {
        let counter = match code {
            429 if !reached_handler => &self.throttled,
            504 => &self.timed_out,
            _ => return,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub fn write(&self, page: &mut MetricsPage) {
        let name = "apiserver_request_terminations_total";
        page.family(name, MetricType::Counter, "Number of requests that flow control rejected or that timed out.");
        for (code, counter) in [("429", &self.throttled), ("504", &self.timed_out)] {
            page.sample(name, &[("code", code)], counter.load(Ordering::Relaxed) as f64);
        }
    }
}

/// The labels of an admission webhook call.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct WebhookLabels {
    pub name: String,
    pub phase: Phase,
    pub operation: String,
    pub is_rejected: bool,
}

/// Only a scrape drops the series of deleted webhooks. Beyond this many all are reset, as by a restart.
const MAX_WEBHOOK_SERIES: usize = 4096;

#[derive(Default)]
pub struct WebhookMetrics(Mutex<BTreeMap<WebhookLabels, Histogram>>);

impl WebhookMetrics {
    pub fn count(&self, call: WebhookLabels, latency: Duration) {
        let mut series = self.0.lock();
        if series.len() > MAX_WEBHOOK_SERIES {
            series.clear();
        }
        series.entry(call).or_insert_with(|| Histogram::with_native_buckets(LATENCY_BUCKETS)).observe(latency);
    }

    /// Drops the series of deleted webhooks.
    pub fn retain_configured(&self, webhooks: &AdmissionWebhooks) {
        let names = webhooks.names();
        self.0.lock().retain(|call, _| names.contains(&(call.phase, call.name.as_str())));
    }

    pub fn write(&self, page: &mut MetricsPage) {
        let name = "apiserver_admission_webhook_admission_duration_seconds";
        page.family(name, MetricType::Histogram, "Admission webhook latency, in seconds.");
        for (call, latency) in &*self.0.lock() {
            let phase = if call.phase == Phase::Mutating { "admit" } else { "validating" };
            let rejected = if call.is_rejected { "true" } else { "false" };
            let labels =
                [("name", &*call.name), ("operation", &call.operation), ("rejected", rejected), ("type", phase)];
            latency.write_samples(page, name, &labels);
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Method;
    use kinds::catalog::built_in;

    use super::*;
    use crate::request::{self, query::Query};

    #[test]
    fn sli_has_a_scope_and_no_long_running_requests() {
        for (method, uri, scope) in [
            (Method::GET, "/api/v1/namespaces/a/pods", Some("namespace")),
            (Method::POST, "/api/v1/namespaces/a/pods", Some("resource")),
            (Method::GET, "/api/v1/namespaces/a/pods/p/log", None),
            (Method::GET, "/api/v1/watch/pods", None),
        ] {
            let route = request::info::parse(built_in(), &method, uri, &Query::parse(None)).unwrap();
            let series = RequestMetrics::default().series(&route).unwrap();
            assert_eq!(series.sli.map(|labels| labels.scope), scope, "{method} {uri}");
        }
    }

    #[test]
    fn refused_eviction_is_no_termination() {
        let terminations = Terminations::default();
        for (code, reached_handler) in [(429, false), (429, true), (504, true), (403, false)] {
            terminations.count(code, reached_handler);
        }
        assert_eq!([terminations.throttled.into_inner(), terminations.timed_out.into_inner()], [1, 1]);
    }

    #[test]
    fn counts_requests_by_verb_resource_and_code() {
        let requests = RequestMetrics::default();
        for (method, uri, code) in [
            ("GET", "/api/v1/pods", 200),
            ("GET", "/api/v1/pods", 200),
            ("DELETE", "/apis/apps/v1/namespaces/a/deployments/d", 418),
            ("GET", "/version", 200),
        ] {
            let method: Method = method.parse().unwrap();
            let route = request::info::parse(built_in(), &method, uri, &Query::parse(None)).unwrap();
            if let Some(series) = requests.series(&route) {
                series.count(code, Duration::from_millis(250), Duration::from_millis(50));
            }
        }
        let mut page = MetricsPage::default();
        requests.write(&mut page);
        let text = page.into_text();
        let samples: Vec<&str> = text.lines().filter(|l| l.contains("_total{") || l.contains("_sum{")).collect();
        assert_eq!(
            samples,
            [
                "apiserver_request_total{verb=\"DELETE\",group=\"apps\",version=\"v1\",resource=\"deployments\",code=\"other\"} 1",
                "apiserver_request_total{verb=\"LIST\",group=\"\",version=\"v1\",resource=\"pods\",code=\"200\"} 2",
                "apiserver_request_duration_seconds_sum{verb=\"DELETE\",group=\"apps\",version=\"v1\",resource=\"deployments\"} 0.25",
                "apiserver_request_duration_seconds_sum{verb=\"LIST\",group=\"\",version=\"v1\",resource=\"pods\"} 0.5",
                "apiserver_request_sli_duration_seconds_sum{verb=\"DELETE\",group=\"apps\",version=\"v1\",\
                 resource=\"deployments\",subresource=\"\",scope=\"resource\"} 0.2",
                "apiserver_request_sli_duration_seconds_sum{verb=\"LIST\",group=\"\",version=\"v1\",\
                 resource=\"pods\",subresource=\"\",scope=\"cluster\"} 0.4",
            ]
        );
    }
}
