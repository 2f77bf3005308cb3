//! Counts and times this process's HTTPS requests to API servers, under client-go's metric names.

use std::{collections::BTreeMap, time::Duration};

use api::metrics::{MetricType, MetricsPage, histogram::Histogram};
use http::{Method, StatusCode};
use parking_lot::Mutex;

/// client-go's buckets.
const BUCKETS: &[f64] = &[0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];

/// One entry for each server and method.
static REQUESTS: Mutex<Vec<Requests>> = Mutex::new(Vec::new());

struct Requests {
    host: String,
    method: Method,
    /// `None` counts the requests without a response.
    codes: BTreeMap<Option<StatusCode>, u64>,
    durations: Histogram,
}

pub(crate) fn record(server: &str, method: &Method, code: Option<StatusCode>, elapsed: Duration) {
    let host = server.trim_start_matches("https://");
    let mut all = REQUESTS.lock();
    let index = all.iter().position(|it| it.host == host && it.method == *method).unwrap_or(all.len());
    if index == all.len() {
        let durations = Histogram::new(BUCKETS);
        all.push(Requests { host: host.to_owned(), method: method.clone(), codes: BTreeMap::new(), durations });
    }
    *all[index].codes.entry(code).or_default() += 1;
    all[index].durations.observe(elapsed);
}

pub fn write(page: &mut MetricsPage) {
    let all = REQUESTS.lock();
    let name = "rest_client_requests_total";
    page.family(name, MetricType::Counter, "Requests to API servers.");
    for Requests { host, method, codes, .. } in all.iter() {
        for (code, count) in codes {
            let code = code.as_ref().map_or("<error>", StatusCode::as_str);
            page.sample(name, &[("code", code), ("host", host.as_str()), ("method", method.as_str())], *count as f64);
        }
    }
    let name = "rest_client_request_duration_seconds";
    page.family(name, MetricType::Histogram, "Time until an API server's response starts.");
    for Requests { host, method, durations, .. } in all.iter() {
        durations.write_samples(page, name, &[("host", host.as_str()), ("verb", method.as_str())]);
    }
}
