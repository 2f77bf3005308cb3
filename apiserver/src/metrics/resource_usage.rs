//! Kubelet resource samples, and CPU rates derived from them. Pure but for the lock.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

/// The shortest interval that yields a CPU rate.
pub const MIN_WINDOW: Duration = Duration::from_secs(1);
/// Longer windows are more accurate, until the samples are too old to be relevant.
const PREFERRED_WINDOW: Duration = Duration::from_secs(10);
const MAX_AGE: Duration = Duration::from_secs(60);

/// Namespace, pod and container; all empty for the node itself.
pub type ContainerKey = (String, String, String);

/// One scrape of a node.
#[derive(Debug)]
pub struct UsageSample {
    pub time: Instant,
    /// Cumulative CPU seconds, and current memory in bytes.
    pub usage: HashMap<ContainerKey, (f64, f64)>,
}

impl UsageSample {
    /// Parses the Prometheus text format.
    pub fn parse(time: Instant, page: &str) -> UsageSample {
        let mut usage: HashMap<ContainerKey, (f64, f64)> = HashMap::new();
        for line in page.lines() {
            let Some((series, number)) = line.rsplit_once(' ') else { continue };
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            // These label values never contain quotes.
            let label = |key: &str| {
                let (_, rest) = labels.split_once(&format!("{key}=\""))?;
                Some(rest.split_once('"')?.0.to_owned())
            };
            let container_key = match name.split_once('_') {
                Some(("node", _)) => Some(ContainerKey::default()),
                Some(("container", _)) => {
                    label("namespace").zip(label("pod")).zip(label("container")).map(|((a, b), c)| (a, b, c))
                }
                _ => None,
            };
            let (Some(container_key), Ok(number)) = (container_key, number.parse::<f64>()) else { continue };
            match name {
                _ if name.ends_with("_cpu_usage_seconds_total") => usage.entry(container_key).or_default().0 = number,
                _ if name.ends_with("_memory_working_set_bytes") => usage.entry(container_key).or_default().1 = number,
                _ => {}
            }
        }
        UsageSample { time, usage }
    }
}

/// The latest sample with its predecessors.
pub struct NodeUsage {
    earlier: Vec<Arc<UsageSample>>,
    latest: Arc<UsageSample>,
}

impl NodeUsage {
    /// Returns usage as API quantities, with its window. `None` without an earlier sample.
    pub fn usage_of(&self, key: &ContainerKey) -> Option<(Value, Duration)> {
        let (cpu, memory) = self.latest.usage.get(key)?;
        let older_than = |min: Duration| {
            move |sample: &&Arc<UsageSample>| {
                (min..MAX_AGE).contains(&(self.latest.time - sample.time)) && sample.usage.contains_key(key)
            }
        };
        // Take the newest sample that gives at least `PREFERRED_WINDOW`, else the oldest that gives `MIN_WINDOW`.
        let previous = self
            .earlier
            .iter()
            .rfind(older_than(PREFERRED_WINDOW))
            .or_else(|| self.earlier.iter().find(older_than(MIN_WINDOW)))?;
        let span = self.latest.time - previous.time;
        let cores = (cpu - previous.usage.get(key)?.0).max(0.0) / span.as_secs_f64();
        let usage = json!({"cpu": format!("{:.0}n", cores * 1e9), "memory": format!("{:.0}Ki", memory / 1024.0)});
        Some((usage, span))
    }
}

const MAX_SAMPLES_PER_NODE: usize = 12;

/// The recent samples of each node.
#[derive(Default)]
pub struct UsageSamples(Mutex<HashMap<String, Vec<Arc<UsageSample>>>>);

impl UsageSamples {
    /// Returns cached usage if it is fresh.
    pub fn current(&self, node: &str, time: Instant) -> Option<NodeUsage> {
        let by_node = self.0.lock();
        let (latest, previous) = by_node.get(node)?.split_last()?;
        let is_fresh =
            time - latest.time < MIN_WINDOW && previous.iter().any(|sample| latest.time - sample.time >= MIN_WINDOW);
        is_fresh.then(|| NodeUsage { earlier: previous.to_vec(), latest: latest.clone() })
    }

    /// Forgets the nodes without a recent sample, such as deleted ones.
    pub fn remove_expired(&self, time: Instant) {
        let mut by_node = self.0.lock();
        by_node.retain(|_, history| history.last().is_some_and(|last| time - last.time < MAX_AGE));
    }

    /// Adds a sample. Returns the usage if there is an earlier one to compare with.
    pub fn add(&self, node: &str, sample: UsageSample) -> Option<NodeUsage> {
        let (mut by_node, latest) = (self.0.lock(), Arc::new(sample));
        let history = by_node.entry(node.to_owned()).or_default();
        history.retain(|old| latest.time - old.time < MAX_AGE);
        let previous = history.clone();
        if history.len() == MAX_SAMPLES_PER_NODE {
            history.remove(0);
        }
        history.push(latest.clone());
        previous
            .iter()
            .any(|sample| latest.time - sample.time >= MIN_WINDOW)
            .then_some(NodeUsage { earlier: previous, latest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(cpu: f64) -> String {
        format!(
            "# TYPE node_cpu_usage_seconds_total counter\nnode_cpu_usage_seconds_total {cpu}\nnode_memory_working_set_bytes 2048\n\
             container_cpu_usage_seconds_total{{container=\"c\",namespace=\"n\",pod=\"p\"}} {}\n\
             container_memory_working_set_bytes{{container=\"c\",namespace=\"n\",pod=\"p\"}} 1024\nother 3\n",
            cpu / 2.0
        )
    }

    #[tokio::test]
    async fn two_samples_yield_usage() {
        let (samples, start) = (UsageSamples::default(), crate::util::clock::instant());
        let sample = |seconds: u64, cpu: f64| {
            samples.add("a", UsageSample::parse(start + Duration::from_secs(seconds), &page(cpu)))
        };
        let key = ("n".to_owned(), "p".to_owned(), "c".to_owned());
        assert!(sample(0, 100.0).is_none());
        let usage = sample(2, 101.0).unwrap();
        let span = Duration::from_secs(2);
        assert_eq!(
            usage.usage_of(&ContainerKey::default()),
            Some((json!({"cpu": "500000000n", "memory": "2Ki"}), span))
        );
        assert_eq!(usage.usage_of(&key), Some((json!({"cpu": "250000000n", "memory": "1Ki"}), span)));
        assert_eq!(usage.usage_of(&("n".to_owned(), "q".to_owned(), "c".to_owned())), None);
        assert!(samples.current("a", start + Duration::from_millis(2500)).is_some());
        assert!(samples.current("a", start + Duration::from_secs(4)).is_none());
        let long = sample(14, 113.0).unwrap().usage_of(&ContainerKey::default());
        assert_eq!(long, Some((json!({"cpu": "1000000000n", "memory": "2Ki"}), Duration::from_secs(12))));
        assert!(sample(200, 114.0).is_none(), "old samples are ignored");
    }
}
