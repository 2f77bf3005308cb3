//! Health checks in the `/readyz?verbose` format, and metrics in the Prometheus text and protobuf formats.

pub mod histogram;
mod protobuf;

use std::{fmt::Write, time::Duration};

/// The heartbeat state of a component: a long-running task, such as an informer, that the watchdog tracks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ComponentHealth {
    /// The component's name, such as `cache/services`.
    pub name: String,
    /// Time since the last heartbeat.
    pub heartbeat_age: Duration,
    /// The longest allowed time between heartbeats.
    pub timeout: Duration,
    pub restarts: u64,
}

impl ComponentHealth {
    pub fn is_stalled(&self) -> bool {
        self.heartbeat_age > self.timeout
    }

    pub fn check(&self) -> Check {
        let failure = self.is_stalled().then(|| {
            format!("no heartbeat for {} s (limit {} s)", self.heartbeat_age.as_secs(), self.timeout.as_secs())
        });
        Check { name: self.name.clone(), failure }
    }
}

/// One line of a health endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub name: String,
    /// Why the check failed, or `None` if it passed.
    pub failure: Option<String>,
}

impl Check {
    pub fn new(name: &str, failure: Option<&str>) -> Check {
        Check { name: name.to_owned(), failure: failure.map(str::to_owned) }
    }
}

/// Formats a verbose health response as Kubernetes does.
pub fn verbose(endpoint: &str, checks: &[Check]) -> String {
    let mut text = String::new();
    for Check { name, failure } in checks {
        // Writing to a string does not fail.
        let _ = match failure {
            None => writeln!(text, "[+]{name} ok"),
            Some(reason) => writeln!(text, "[-]{name} failed: {reason}"),
        };
    }
    let healthy = checks.iter().all(|check| check.failure.is_none());
    text + endpoint + if healthy { " check passed\n" } else { " check failed\n" }
}

/// A Prometheus metric type.
#[derive(Clone, Copy, Debug)]
pub enum MetricType {
    Counter,
    Gauge,
    Histogram,
}

/// A `/metrics` response, in the Prometheus text format by default.
#[derive(Debug, Default)]
pub struct MetricsPage {
    text: String,
    /// If set, takes the samples in place of `text`.
    protobuf: Option<protobuf::Encoder>,
}

/// A sample's labels, in order.
pub type Labels<'a> = &'a [(&'a str, &'a str)];

impl MetricsPage {
    /// Returns what `write` writes in the Prometheus protobuf format, the only one with native histograms.
    pub fn encode_protobuf(write: impl FnOnce(&mut MetricsPage)) -> Vec<u8> {
        let mut page = MetricsPage { text: String::new(), protobuf: Some(protobuf::Encoder::default()) };
        write(&mut page);
        page.protobuf.unwrap_or_default().finish()
    }

    /// Starts a metric family; its samples follow.
    pub fn family(&mut self, name: &str, metric_type: MetricType, help: &str) {
        if let Some(encoder) = &mut self.protobuf {
            return encoder.family(name, Some(metric_type), help);
        }
        let metric_type = match metric_type {
            MetricType::Counter => "counter",
            MetricType::Gauge => "gauge",
            MetricType::Histogram => "histogram",
        };
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {metric_type}");
    }

    pub fn sample(&mut self, name: &str, labels: Labels<'_>, value: f64) {
        if let Some(encoder) = &mut self.protobuf {
            return encoder.sample(name, labels, value);
        }
        self.text.push_str(name);
        for (i, (label, value)) in labels.iter().enumerate() {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let _ = write!(self.text, "{}{label}=\"{value}\"", if i == 0 { '{' } else { ',' });
        }
        if !labels.is_empty() {
            self.text.push('}');
        }
        let _ = writeln!(self.text, " {value}");
    }

    /// Writes the heartbeat metrics of components.
    pub fn components(&mut self, components: &[ComponentHealth]) {
        if components.is_empty() {
            return;
        }
        for metric in COMPONENT_METRICS {
            self.family(metric.name, metric.kind, metric.help);
            for component in components {
                self.sample(metric.name, &[("component", &component.name)], (metric.value)(component));
            }
        }
    }

    pub fn into_text(self) -> String {
        self.text
    }
}

/// A metric with one sample for each component.
struct ComponentMetric {
    name: &'static str,
    kind: MetricType,
    help: &'static str,
    value: fn(&ComponentHealth) -> f64,
}

const COMPONENT_METRICS: [ComponentMetric; 3] = [
    ComponentMetric {
        name: "minik8s_component_heartbeat_age_seconds",
        kind: MetricType::Gauge,
        help: "Seconds since a component's last heartbeat.",
        value: |component| component.heartbeat_age.as_secs_f64(),
    },
    ComponentMetric {
        name: "minik8s_component_stalled",
        kind: MetricType::Gauge,
        help: "Whether a component has missed its heartbeat deadline.",
        value: |component| f64::from(u8::from(component.is_stalled())),
    },
    ComponentMetric {
        name: "minik8s_component_restarts_total",
        kind: MetricType::Counter,
        help: "Number of times a component was restarted.",
        value: |component| component.restarts as f64,
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    fn component(heartbeat_age: u64) -> ComponentHealth {
        let (heartbeat_age, timeout) = (Duration::from_secs(heartbeat_age), Duration::from_secs(60));
        ComponentHealth { name: "cache/pods".into(), heartbeat_age, timeout, restarts: 2 }
    }

    #[test]
    fn formats_checks_like_kubernetes() {
        let healthy = verbose("livez", &[Check::new("ping", None), component(60).check()]);
        assert_eq!(healthy, "[+]ping ok\n[+]cache/pods ok\nlivez check passed\n");
        let unhealthy = verbose("readyz", &[Check::new("ping", None), component(61).check()]);
        let reason = "no heartbeat for 61 s (limit 60 s)";
        assert_eq!(unhealthy, format!("[+]ping ok\n[-]cache/pods failed: {reason}\nreadyz check failed\n"));
    }

    #[test]
    fn writes_prometheus_text_format() {
        let mut page = MetricsPage::default();
        page.family("a_total", MetricType::Counter, "All.");
        page.sample("a_total", &[], 3.0);
        page.sample("a_total", &[("b", "x\"y\\\n"), ("c", "")], 0.5);
        page.components(&[component(61)]);
        let text = page.into_text();
        let head = "# HELP a_total All.\n# TYPE a_total counter\na_total 3\na_total{b=\"x\\\"y\\\\\\n\",c=\"\"} 0.5\n";
        assert!(text.starts_with(head), "{text}");
        for line in [
            "minik8s_component_heartbeat_age_seconds{component=\"cache/pods\"} 61\n",
            "minik8s_component_stalled{component=\"cache/pods\"} 1\n",
            "minik8s_component_restarts_total{component=\"cache/pods\"} 2\n",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }
}
