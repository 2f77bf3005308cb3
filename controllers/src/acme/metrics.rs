//! Counts the orders of this process, across its terms as the leader.

use std::sync::atomic::{AtomicU64, Ordering};

use api::metrics::{MetricType, MetricsPage};

static ISSUED: AtomicU64 = AtomicU64::new(0);
static FAILED: AtomicU64 = AtomicU64::new(0);

/// Also writes zeros, without which Prometheus' `increase` would miss the first failure.
pub fn write_metrics(page: &mut MetricsPage) {
    let name = "minik8s_acme_orders_total";
    page.family(name, MetricType::Counter, "Attempts of this server to get a certificate by ACME.");
    for (result, count) in [("failed", &FAILED), ("issued", &ISSUED)] {
        page.sample(name, &[("result", result)], count.load(Ordering::Relaxed) as f64);
    }
}

pub(super) fn count_issued() {
    ISSUED.fetch_add(1, Ordering::Relaxed);
}

pub(super) fn count_failed() {
    FAILED.fetch_add(1, Ordering::Relaxed);
}
