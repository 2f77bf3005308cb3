//! Prometheus histograms of durations.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;

use crate::metrics::{Labels, MetricType, MetricsPage};

/// Fixed, so that the counts are stored inline.
const MAX_BUCKETS: usize = 16;
/// Native bucket `i` ends at `2^(i / 2^NATIVE_SCHEMA)` seconds, 9% above the previous one, as in Kubernetes. Durations
/// from a nanosecond to a minute fill fewer than 300 buckets.
pub(super) const NATIVE_SCHEMA: i64 = 3;

#[derive(Debug)]
pub struct Histogram {
    /// Ascending upper bounds, in seconds.
    bounds: &'static [f64],
    observations: Mutex<Observations>,
}

#[derive(Debug)]
pub(super) struct Observations {
    /// Non-cumulative counts per bucket; the one after the last bound is `+Inf`.
    pub counts: [u64; MAX_BUCKETS + 1],
    pub sum: Duration,
    /// Counts by native bucket, if enabled. A duration of zero is in none of them.
    pub native: Option<BTreeMap<i16, u64>>,
}

impl Histogram {
    pub fn new(bounds: &'static [f64]) -> Histogram {
        Histogram::empty(bounds, None)
    }

    /// Creates a histogram that also has the exponential buckets of a native histogram.
    pub fn with_native_buckets(bounds: &'static [f64]) -> Histogram {
        Histogram::empty(bounds, Some(BTreeMap::new()))
    }

    fn empty(bounds: &'static [f64], native: Option<BTreeMap<i16, u64>>) -> Histogram {
        assert!(bounds.len() <= MAX_BUCKETS, "too many histogram buckets");
        Histogram {
            bounds,
            observations: Mutex::new(Observations { counts: [0; MAX_BUCKETS + 1], sum: Duration::ZERO, native }),
        }
    }

    pub fn observe(&self, duration: Duration) {
        let bucket = self.bounds.partition_point(|bound| *bound < duration.as_secs_f64());
        let mut observations = self.observations.lock();
        observations.counts[bucket] += 1;
        observations.sum = observations.sum.saturating_add(duration);
        if let Some(native) = observations.native.as_mut().filter(|_| !duration.is_zero()) {
            let index = (duration.as_secs_f64().log2() * f64::from(1 << NATIVE_SCHEMA)).ceil();
            *native.entry(index as i16).or_default() += 1;
        }
    }

    pub fn write(&self, page: &mut MetricsPage, name: &str, help: &str, labels: Labels<'_>) {
        page.family(name, MetricType::Histogram, help);
        self.write_samples(page, name, labels);
    }

    /// Writes the samples into a family that is already started.
    pub fn write_samples(&self, page: &mut MetricsPage, name: &str, labels: Labels<'_>) {
        let observations = self.observations.lock();
        if let Some(encoder) = &mut page.protobuf {
            return encoder.histogram(labels, self.bounds, &observations);
        }
        let mut cumulative_count: u64 = 0;
        let bounds = self.bounds.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        for (bound, count) in bounds.zip(&observations.counts) {
            cumulative_count += count;
            page.sample(&format!("{name}_bucket"), &[labels, &[("le", &*bound)]].concat(), cumulative_count as f64);
        }
        page.sample(&format!("{name}_sum"), labels, observations.sum.as_secs_f64());
        page.sample(&format!("{name}_count"), labels, cumulative_count as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative() {
        let histogram = Histogram::new(&[0.01, 1.0]);
        for millis in [5, 10, 11, 2000] {
            histogram.observe(Duration::from_millis(millis));
        }
        let mut page = MetricsPage::default();
        histogram.write(&mut page, "t_seconds", "Time.", &[("a", "b")]);
        let expected = "# HELP t_seconds Time.\n# TYPE t_seconds histogram\n\
            t_seconds_bucket{a=\"b\",le=\"0.01\"} 2\nt_seconds_bucket{a=\"b\",le=\"1\"} 3\n\
            t_seconds_bucket{a=\"b\",le=\"+Inf\"} 4\nt_seconds_sum{a=\"b\"} 2.026\nt_seconds_count{a=\"b\"} 4\n";
        assert_eq!(page.into_text(), expected);
    }
}
