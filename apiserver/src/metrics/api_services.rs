//! The availability of APIServices, as this server sees it. Pure.

use std::{collections::BTreeMap, sync::Arc};

use api::metrics::{MetricType, MetricsPage};
use kinds::catalog::AggregatedApi;
use parking_lot::Mutex;

/// By the APIService's name.
#[derive(Default)]
pub struct ApiServiceMetrics(Mutex<BTreeMap<String, Availability>>);

#[derive(Default)]
struct Availability {
    is_available: bool,
    /// Changes from available to unavailable.
    outages: u64,
}

impl ApiServiceMetrics {
    /// Records a poll of all extension servers. Forgets deleted APIServices, so that their alerts end.
    pub fn observe(&self, apis: &[Arc<AggregatedApi>]) {
        let mut current = self.0.lock();
        let mut previous = std::mem::take(&mut *current);
        for api in apis {
            let name = format!("{}.{}", api.version, api.group);
            let before = previous.remove(&name).unwrap_or_default();
            let outages = before.outages + u64::from(before.is_available && !api.available);
            current.insert(name, Availability { is_available: api.available, outages });
        }
    }

    pub fn write(&self, page: &mut MetricsPage) {
        let current = self.0.lock();
        let metric = "aggregator_unavailable_apiservice";
        page.family(metric, MetricType::Gauge, "1 if an APIService is unavailable.");
        for (name, availability) in &*current {
            page.sample(metric, &[("name", name)], (!availability.is_available).into());
        }
        let metric = "aggregator_unavailable_apiservice_total";
        page.family(metric, MetricType::Counter, "Number of times an APIService became unavailable.");
        for (name, availability) in &*current {
            page.sample(metric, &[("name", name), ("reason", "FailedDiscoveryCheck")], availability.outages as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn counts_outages_until_deletion() {
        let metrics = ApiServiceMetrics::default();
        for available in [false, true, false, false] {
            let api = AggregatedApi {
                group: "a.io".into(),
                version: "v1".into(),
                spec: Value::Null,
                resources: Vec::new(),
                available,
                has_openapi: false,
            };
            metrics.observe(&[Arc::new(api)]);
        }
        let mut page = MetricsPage::default();
        metrics.write(&mut page);
        let text = page.into_text();
        assert!(text.contains("_apiservice{name=\"v1.a.io\"} 1\n"), "{text}");
        assert!(text.contains("_total{name=\"v1.a.io\",reason=\"FailedDiscoveryCheck\"} 1\n"), "{text}");
        metrics.observe(&[]);
        assert!(metrics.0.lock().is_empty());
    }
}
