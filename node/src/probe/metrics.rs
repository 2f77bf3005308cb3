//! The results and durations of probes, under the kubelet's metric names.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::metrics::{MetricType, MetricsPage, histogram::Histogram};
use client::Key;

use super::{
    ProbeKind,
    check::{ProbeError, Success},
};

/// Prometheus' default buckets, as in the kubelet.
const BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The metrics of one probe of one container.
pub struct ProbeMetrics {
    successful: AtomicU64,
    failed: AtomicU64,
    unknown: AtomicU64,
    /// Of the successful attempts.
    durations: Histogram,
}

impl Default for ProbeMetrics {
    fn default() -> ProbeMetrics {
        ProbeMetrics { successful: 0.into(), failed: 0.into(), unknown: 0.into(), durations: Histogram::new(BUCKETS) }
    }
}

impl ProbeMetrics {
    pub fn record(&self, result: &Result<Success, ProbeError>, elapsed: Duration) {
        let counter = match result {
            Ok(_) => &self.successful,
            Err(ProbeError::Failed(_)) => &self.failed,
            Err(ProbeError::Errored(_) | ProbeError::Incomplete(_)) => &self.unknown,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        if result.is_ok() {
            self.durations.observe(elapsed);
        }
    }
}

pub struct LabeledProbe {
    pub pod: Key,
    pub pod_uid: String,
    pub container: String,
    pub kind: ProbeKind,
    pub metrics: Arc<ProbeMetrics>,
}

impl LabeledProbe {
    fn labels(&self) -> Vec<(&str, &str)> {
        vec![
            ("container", self.container.as_str()),
            ("namespace", &*self.pod.namespace),
            ("pod", &*self.pod.name),
            ("probe_type", self.kind.name()),
        ]
    }
}

pub fn write(page: &mut MetricsPage, probes: &[LabeledProbe]) {
    let name = "prober_probe_total";
    page.family(name, MetricType::Counter, "Probe attempts by result.");
    for probe in probes {
        let ProbeMetrics { successful, failed, unknown, .. } = &*probe.metrics;
        for (result, counter) in [("successful", successful), ("failed", failed), ("unknown", unknown)] {
            let mut labels = probe.labels();
            labels.extend([("pod_uid", probe.pod_uid.as_str()), ("result", result)]);
            page.sample(name, &labels, counter.load(Ordering::Relaxed) as f64);
        }
    }
    let name = "prober_probe_duration_seconds";
    page.family(name, MetricType::Histogram, "Duration of successful probe attempts.");
    for probe in probes {
        probe.metrics.durations.write_samples(page, name, &probe.labels());
    }
}
