//! What each pod worker reports about its pod: start time, eviction, containers, volumes and probes.
//!
//! Invariant: the series of a pod end with its worker.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use api::metrics::{MetricType, MetricsPage, histogram::Histogram};
use client::{Key, object};
use host::util::pod_object::is_terminal;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::operations::BUCKETS;
use crate::{
    eviction::Signal,
    pod::{
        ephemeral_storage::LIMIT_SIGNALS,
        state::{PodState, Step},
    },
    probe::{
        ProbeKind,
        metrics::{self, LabeledProbe, ProbeMetrics},
    },
};

pub struct WorkerMetrics {
    /// Oldest first.
    pods: Mutex<Vec<Weak<Mutex<PodSeries>>>>,
    start_durations: Histogram,
    evictions: Mutex<BTreeMap<&'static str, u64>>,
}

struct PodSeries {
    key: Key,
    uid: String,
    counts: Counts,
    /// By container name, so that the counters outlast restarts.
    probes: BTreeMap<(String, ProbeKind), Arc<ProbeMetrics>>,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    running_containers: usize,
    desired_volumes: usize,
    mounted_volumes: usize,
}

/// A worker's handle on the series of its pod.
pub struct PodTracker {
    series: Arc<Mutex<PodSeries>>,
    /// Set until a pod that is new to this node has started.
    first_seen: Option<Instant>,
    is_eviction_counted: bool,
}

impl Default for WorkerMetrics {
    fn default() -> WorkerMetrics {
        // Every signal starts at 0, or else `rate()` would miss its first eviction.
        let signals = Signal::ALL.into_iter().map(Signal::name).chain(LIMIT_SIGNALS);
        let evictions = Mutex::new(signals.map(|signal| (signal, 0)).collect());
        WorkerMetrics { pods: Mutex::default(), start_durations: Histogram::new(BUCKETS), evictions }
    }
}

impl WorkerMetrics {
    pub fn track(&self, pod: &Pod, is_new: bool) -> PodTracker {
        let uid = object::uid(pod).to_owned();
        let series = PodSeries { key: Key::of(pod), uid, counts: Counts::default(), probes: BTreeMap::new() };
        let series = Arc::new(Mutex::new(series));
        let mut pods = self.pods.lock();
        pods.retain(|pod| pod.strong_count() > 0);
        pods.push(Arc::downgrade(&series));
        let will_start = is_new && !pod.status.as_ref().is_some_and(is_terminal);
        PodTracker { series, first_seen: will_start.then(Instant::now), is_eviction_counted: false }
    }

    pub fn update(&self, tracker: &mut PodTracker, pod: &Pod, state: &PodState, status: &PodStatus) {
        if matches!(status.phase.as_deref(), Some("Running" | "Succeeded"))
            && let Some(first_seen) = tracker.first_seen.take()
        {
            self.start_durations.observe(first_seen.elapsed());
        }
        if !tracker.is_eviction_counted
            && let Some(signal) = state.eviction.as_ref().and_then(|eviction| eviction.signal)
        {
            *self.evictions.lock().entry(signal).or_default() += 1;
            tracker.is_eviction_counted = true;
        }
        let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref()).map_or(0, Vec::len);
        let is_mounted = state.volumes == Step::Done && state.teardown != Step::Done;
        tracker.series.lock().counts = Counts {
            running_containers: state.containers.values().filter(|view| view.running()).count(),
            desired_volumes: if state.teardown == Step::Idle { volumes } else { 0 },
            mounted_volumes: if is_mounted { volumes } else { 0 },
        };
    }

    pub(super) fn write(&self, page: &mut MetricsPage) {
        let counts: Vec<Counts> = self.live_pods().iter().map(|pod| pod.lock().counts).collect();
        let sum = |count: fn(&Counts) -> usize| counts.iter().map(count).sum::<usize>() as f64;
        let name = "kubelet_running_containers";
        page.family(name, MetricType::Gauge, "Number of running containers.");
        page.sample(name, &[("container_state", "running")], sum(|it| it.running_containers));
        let name = "volume_manager_total_volumes";
        page.family(name, MetricType::Gauge, "Number of volumes that pods need, and that are mounted.");
        page.sample(name, &[("state", "desired_state_of_world")], sum(|it| it.desired_volumes));
        page.sample(name, &[("state", "actual_state_of_world")], sum(|it| it.mounted_volumes));
        let name = "kubelet_evictions";
        page.family(name, MetricType::Counter, "Evicted pods.");
        for (signal, count) in self.evictions.lock().iter() {
            page.sample(name, &[("eviction_signal", *signal)], *count as f64);
        }
        let help = "Time from first seeing a pod until it runs.";
        self.start_durations.write(page, "kubelet_pod_start_duration_seconds", help, &[]);
    }

    /// Writes `/metrics/probes`.
    pub fn write_probes(&self, page: &mut MetricsPage) {
        // A force-deleted pod can still run beside its successor. The newer one wins, as histograms have no UID label.
        let mut probes = BTreeMap::<Key, Vec<LabeledProbe>>::new();
        for pod in self.live_pods() {
            let pod = pod.lock();
            let labeled = pod.probes.iter().map(|((container, kind), metrics)| LabeledProbe {
                pod: pod.key.clone(),
                pod_uid: pod.uid.clone(),
                container: container.clone(),
                kind: *kind,
                metrics: Arc::clone(metrics),
            });
            probes.insert(pod.key.clone(), labeled.collect());
        }
        metrics::write(page, &probes.into_values().flatten().collect::<Vec<_>>());
    }

    fn live_pods(&self) -> Vec<Arc<Mutex<PodSeries>>> {
        self.pods.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

impl PodTracker {
    pub fn probe(&self, container: &str, kind: ProbeKind) -> Arc<ProbeMetrics> {
        Arc::clone(self.series.lock().probes.entry((container.to_owned(), kind)).or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::{eviction::Eviction, probe::check::Success};

    fn pod(uid: &str) -> Pod {
        serde_json::from_value(json!({"metadata": {"namespace": "n", "name": "p", "uid": uid}})).expect("a pod")
    }

    fn text(metrics: &WorkerMetrics) -> String {
        let mut page = MetricsPage::default();
        metrics.write(&mut page);
        metrics.write_probes(&mut page);
        page.into_text()
    }

    #[test]
    fn counts_a_start_and_an_eviction_once() {
        let metrics = WorkerMetrics::default();
        let running = PodStatus { phase: Some("Running".to_owned()), ..PodStatus::default() };
        let mut adopted = metrics.track(&pod("old"), false);
        metrics.update(&mut adopted, &pod("old"), &PodState::default(), &running);
        let mut new = metrics.track(&pod("new"), true);
        let eviction = Some(Eviction::immediate("emptydirfs.limit", String::new()));
        let evicted = PodState { eviction, ..PodState::default() };
        for _ in 0..2 {
            metrics.update(&mut new, &pod("new"), &evicted, &running);
        }
        let text = text(&metrics);
        for expected in ["start_duration_seconds_count 1\n", "emptydirfs.limit\"} 1\n", "memory.available\"} 0\n"] {
            assert!(text.contains(expected), "{expected} is not in {text}");
        }
    }

    #[test]
    fn probe_series_are_unique_and_end_with_the_pod() {
        let metrics = WorkerMetrics::default();
        let trackers = ["old", "new"].map(|uid| metrics.track(&pod(uid), true));
        for tracker in trackers.iter().chain(&trackers) {
            tracker.probe("c", ProbeKind::Liveness).record(&Ok(Success::Plain), Duration::ZERO);
        }
        let labels = r#"container="c",namespace="n",pod="p",probe_type="Liveness",pod_uid="new",result="successful""#;
        assert!(text(&metrics).contains(&format!("prober_probe_total{{{labels}}} 2\n")), "{}", text(&metrics));
        assert_eq!(text(&metrics).matches("prober_probe_duration_seconds_count").count(), 1);
        drop(trackers);
        assert!(!text(&metrics).contains("pod="));
    }
}
