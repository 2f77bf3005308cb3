//! The work queue metrics of this process, across its terms as the leader.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::metrics::{MetricType, MetricsPage, histogram::Histogram};
use jiff::Timestamp;
use parking_lot::Mutex;

use super::workqueue::RETAINED_CAPACITY;

/// In seconds: powers of ten, as in client-go.
const BUCKETS: &[f64] = &[0.0001, 0.001, 0.01, 0.1, 1.0, 10.0, 100.0];

static BY_CONTROLLER: Mutex<BTreeMap<&'static str, Arc<Series>>> = Mutex::new(BTreeMap::new());

struct Series {
    adds: AtomicU64,
    wait: Histogram,
}

pub fn write_metrics(page: &mut MetricsPage) {
    let all = BY_CONTROLLER.lock();
    let name = "workqueue_adds_total";
    page.family(name, MetricType::Counter, "Number of keys added to a work queue.");
    for (controller, series) in &*all {
        page.sample(name, &[("name", controller)], series.adds.load(Ordering::Relaxed) as f64);
    }
    let name = "workqueue_queue_duration_seconds";
    page.family(name, MetricType::Histogram, "Time that a key waits for a worker.");
    for (controller, series) in &*all {
        series.wait.write_samples(page, name, &[("name", controller)]);
    }
}

/// Measures one work queue from its depth, which is enough because keys leave in the order of their arrival.
pub(super) struct QueueMetrics {
    series: Arc<Series>,
    /// When each waiting key was added, oldest first.
    added: VecDeque<Timestamp>,
}

impl QueueMetrics {
    pub fn new(controller: &'static str) -> QueueMetrics {
        let empty = || Arc::new(Series { adds: AtomicU64::new(0), wait: Histogram::with_native_buckets(BUCKETS) });
        let series = BY_CONTROLLER.lock().entry(controller).or_insert_with(empty).clone();
        QueueMetrics { series, added: VecDeque::new() }
    }

    /// Must be called between adding keys and taking keys, and between taking and adding.
    pub fn observe_depth(&mut self, depth: usize, now: Timestamp) {
        let before = self.added.len();
        self.series.adds.fetch_add(depth.saturating_sub(before) as u64, Ordering::Relaxed);
        for added in self.added.drain(..before.saturating_sub(depth)) {
            self.series.wait.observe(Duration::try_from(now.duration_since(added)).unwrap_or_default());
        }
        self.added.resize(depth, now);
        if depth == 0 {
            self.added.shrink_to(RETAINED_CAPACITY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_keys_leave_first() {
        let mut metrics = QueueMetrics::new("fifo");
        for (second, depth) in [(0, 2), (1, 1), (5, 2), (7, 1)] {
            metrics.observe_depth(depth, Timestamp::from_second(second).unwrap());
        }
        let mut page = MetricsPage::default();
        write_metrics(&mut page);
        let text = page.into_text();
        for sample in ["_adds_total{name=\"fifo\"} 3\n", "_count{name=\"fifo\"} 2\n", "_sum{name=\"fifo\"} 8\n"] {
            assert!(text.contains(sample), "{text}");
        }
    }
}
