//! The Prometheus protobuf format: a sequence of length-delimited `MetricFamily` messages.
//! <https://github.com/prometheus/client_model/blob/master/io/prometheus/client/metrics.proto>

use std::collections::BTreeMap;

use super::{
    Labels, MetricType,
    histogram::{NATIVE_SCHEMA, Observations},
};
use crate::protobuf::encode;

#[derive(Debug, Default)]
pub(super) struct Encoder {
    /// The finished families.
    out: Vec<u8>,
    current: Family,
}

#[derive(Debug, Default)]
struct Family {
    name: String,
    help: String,
    /// `None` is untyped.
    metric_type: Option<MetricType>,
    /// The encoded `metric` fields.
    metrics: Vec<u8>,
}

impl Encoder {
    pub fn family(&mut self, name: &str, metric_type: Option<MetricType>, help: &str) {
        self.current.write(&mut self.out);
        self.current = Family { name: name.to_owned(), help: help.to_owned(), metric_type, metrics: Vec::new() };
    }

    pub fn sample(&mut self, name: &str, labels: Labels<'_>, value: f64) {
        if name != self.current.name {
            self.family(name, None, "");
        }
        self.current.add(labels, |out| encode::double(out, 1, value));
    }

    pub fn histogram(&mut self, labels: Labels<'_>, bounds: &[f64], observations: &Observations) {
        let total = observations.counts.iter().sum();
        // `Histogram` fields: 1 is `sample_count`, 2 `sample_sum`, and 3 a `bucket` with its count and upper bound.
        self.current.add(labels, |out| {
            encode::varint(out, 1, total);
            encode::double(out, 2, observations.sum.as_secs_f64());
            let mut cumulative_count = 0;
            for (bound, count) in bounds.iter().zip(observations.counts) {
                cumulative_count += count;
                encode::nested(out, 3, |out| {
                    encode::varint(out, 1, cumulative_count);
                    encode::double(out, 2, *bound);
                });
            }
            if let Some(buckets) = &observations.native {
                write_native_buckets(out, buckets, total);
            }
        });
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.current.write(&mut self.out);
        self.out
    }
}

impl Family {
    /// Returns the type's enum value, and the field of `Metric` that holds values of the type.
    fn type_numbers(&self) -> (u64, u32) {
        match self.metric_type {
            Some(MetricType::Counter) => (0, 3),
            Some(MetricType::Gauge) => (1, 2),
            None => (3, 5),
            Some(MetricType::Histogram) => (4, 7),
        }
    }

    fn add(&mut self, labels: Labels<'_>, write_value: impl FnOnce(&mut Vec<u8>)) {
        let (_, value_field) = self.type_numbers();
        encode::nested(&mut self.metrics, 4, |out| {
            for (name, value) in labels {
                encode::nested(out, 1, |out| {
                    encode::bytes(out, 1, name.as_bytes());
                    encode::bytes(out, 2, value.as_bytes());
                });
            }
            encode::nested(out, value_field, write_value);
        });
    }

    fn write(&self, out: &mut Vec<u8>) {
        if self.metrics.is_empty() {
            return;
        }
        let mut head = Vec::new();
        encode::bytes(&mut head, 1, self.name.as_bytes());
        encode::bytes(&mut head, 2, self.help.as_bytes());
        encode::varint(&mut head, 3, self.type_numbers().0);
        encode::raw_varint(out, (head.len() + self.metrics.len()) as u64);
        out.extend(head);
        out.extend(&self.metrics);
    }
}

/// Writes `schema` (5), `zero_count` (7), a `positive_span` (12) for each run of adjacent buckets, and each bucket's
/// `positive_delta` (13) from the previous count.
fn write_native_buckets(out: &mut Vec<u8>, buckets: &BTreeMap<i16, u64>, total: u64) {
    let zigzag = |value: i64| ((value << 1) ^ (value >> 63)) as u64;
    encode::varint(out, 5, zigzag(NATIVE_SCHEMA));
    encode::varint(out, 7, total - buckets.values().sum::<u64>());
    let indexes: Vec<i64> = buckets.keys().copied().map(i64::from).collect();
    let mut previous_end = 0;
    for span in indexes.chunk_by(|left, right| left + 1 == *right) {
        encode::nested(out, 12, |out| {
            encode::varint(out, 1, zigzag(span[0] - previous_end));
            encode::varint(out, 2, span.len() as u64);
        });
        previous_end = span[0] + span.len() as i64;
    }
    for (count, previous) in buckets.values().zip([&0].into_iter().chain(buckets.values())) {
        encode::varint(out, 13, zigzag(*count as i64 - *previous as i64));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::metrics::{MetricType, MetricsPage, histogram::Histogram};

    #[test]
    fn encodes_only_families_with_samples() {
        let encoded = MetricsPage::encode_protobuf(|page| {
            page.family("empty", MetricType::Counter, "");
            page.family("g", MetricType::Gauge, "h");
            page.sample("g", &[("k", "v")], 2.0);
        });
        let head = b"\x1d\x0a\x01g\x12\x01h\x18\x01\x22\x13\x0a\x06\x0a\x01k\x12\x01v\x12\x09\x09";
        assert_eq!(encoded, [&head[..], &2f64.to_le_bytes()].concat());
    }

    #[test]
    fn encodes_classic_and_native_buckets() {
        let histogram = Histogram::with_native_buckets(&[1.0]);
        // The zero bucket, and the native buckets -8, 0, 0 and 1.
        for millis in [0, 500, 950, 1000, 1050] {
            histogram.observe(Duration::from_millis(millis));
        }
        let encoded = MetricsPage::encode_protobuf(|page| histogram.write(page, "t", "", &[]));
        let classic = [&[0x08, 5, 0x11][..], &3.5f64.to_le_bytes(), &[0x1a, 11, 0x08, 4, 0x11], &1f64.to_le_bytes()];
        let schema_and_zero_count = [0x28, 6, 0x38, 1];
        let spans = [0x62, 4, 0x08, 15, 0x10, 1, 0x62, 4, 0x08, 14, 0x10, 2];
        let deltas = [0x68, 2, 0x68, 2, 0x68, 1];
        let expected = [&classic.concat()[..], &schema_and_zero_count, &spans, &deltas].concat();
        assert!(encoded.ends_with(&expected), "{encoded:x?}");
    }
}
