//! Scheduling counts and latencies of this process, across its terms as the leader.

use std::{
    sync::LazyLock,
    time::{Duration, Instant},
};

use api::metrics::{MetricType, MetricsPage, histogram::Histogram};

/// In seconds. A decision can take microseconds, and a pod can wait for capacity for minutes.
const BUCKETS: &[f64] = &[0.00025, 0.001, 0.004, 0.016, 0.064, 0.256, 1.024, 4.096, 16.384, 65.536, 262.144, 1048.576];

static ALGORITHM: LazyLock<Histogram> = LazyLock::new(histogram);
static SCHEDULED_ATTEMPTS: LazyLock<Histogram> = LazyLock::new(histogram);
static UNSCHEDULABLE_ATTEMPTS: LazyLock<Histogram> = LazyLock::new(histogram);
static FAILED_ATTEMPTS: LazyLock<Histogram> = LazyLock::new(histogram);
static PODS: LazyLock<Histogram> = LazyLock::new(histogram);

pub fn write_metrics(page: &mut MetricsPage) {
    let help = "Time to filter and score the nodes for a pod.";
    ALGORITHM.write(page, "scheduler_scheduling_algorithm_duration_seconds", help, &[]);
    let help = "Time from a pod's first scheduling attempt until it is bound.";
    PODS.write(page, "scheduler_pod_scheduling_sli_duration_seconds", help, &[]);
    let name = "scheduler_scheduling_attempt_duration_seconds";
    page.family(name, MetricType::Histogram, "Duration of a scheduling attempt, including the binding.");
    SCHEDULED_ATTEMPTS.write_samples(page, name, &[("result", "scheduled")]);
    UNSCHEDULABLE_ATTEMPTS.write_samples(page, name, &[("result", "unschedulable")]);
    FAILED_ATTEMPTS.write_samples(page, name, &[("result", "error")]);
}

/// One attempt to schedule a pod.
#[derive(Clone, Copy)]
pub struct Attempt {
    pub started: Instant,
    /// The time from the pod's first attempt to this one.
    pub waited: Duration,
}

impl Attempt {
    pub fn decided(self, now: Instant) {
        ALGORITHM.observe(now - self.started);
    }

    pub fn scheduled(self, now: Instant) {
        SCHEDULED_ATTEMPTS.observe(now - self.started);
        PODS.observe(self.waited + (now - self.started));
    }

    pub fn unschedulable(self, now: Instant) {
        UNSCHEDULABLE_ATTEMPTS.observe(now - self.started);
    }

    pub fn failed(self, now: Instant) {
        FAILED_ATTEMPTS.observe(now - self.started);
    }
}

fn histogram() -> Histogram {
    Histogram::with_native_buckets(BUCKETS)
}
