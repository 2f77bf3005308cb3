//! Durations and errors of runtime calls and of the pod workers' actions.

use std::{collections::BTreeMap, time::Duration};

use api::metrics::{MetricType, MetricsPage, histogram::Histogram};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{backend::BackendFuture, pod::actions::Outcome};

/// Reaches beyond the 60 seconds at which the alert `KubeletPodStartUpLatencyHigh` fires.
pub(super) const BUCKETS: &[f64] =
    &[0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 120.0, 300.0, 900.0];

pub struct OperationMetrics {
    runtime: Operations,
    worker: Operations,
    storage: Operations,
}

impl Default for OperationMetrics {
    fn default() -> OperationMetrics {
        let new = |label| Operations { label, by_name: Mutex::default() };
        OperationMetrics {
            runtime: new("operation_type"),
            worker: new("operation_type"),
            storage: new("operation_name"),
        }
    }
}

impl OperationMetrics {
    /// Runs a runtime call. `operation` is the kubelet's name for its CRI counterpart.
    pub async fn time<T, E>(&self, operation: &'static str, call: BackendFuture<'_, T, E>) -> Result<T, E> {
        let started = Instant::now();
        let result = call.await;
        self.runtime.record(operation, started.elapsed(), result.is_err());
        result
    }

    /// Records an action, if it is one of those that make up a pod sync in the kubelet.
    pub(in crate::pod) fn record_action(&self, outcome: &Outcome, elapsed: Duration) {
        let operation = match outcome {
            Outcome::Volumes(result) => {
                let is_ok = result.as_ref().is_ok_and(|volumes| volumes.driver_error.is_none());
                self.storage.record("volume_mount", elapsed, !is_ok);
                "sync"
            }
            Outcome::Sandbox(_) | Outcome::Image { .. } | Outcome::Started { .. } => "create",
            Outcome::Resized { .. } => "update",
            Outcome::TornDown(_) => "kill",
            _ => return,
        };
        self.worker.record(operation, elapsed, false);
    }

    pub(super) fn write(&self, page: &mut MetricsPage) {
        let OperationMetrics { runtime, worker, storage } = self;
        runtime.write_counter(page, "kubelet_runtime_operations_total", "Runtime calls.", |it| it.count);
        runtime.write_counter(page, "kubelet_runtime_operations_errors_total", "Failed runtime calls.", |it| it.errors);
        runtime.write_durations(page, "kubelet_runtime_operations_duration_seconds", "Duration of runtime calls.");
        worker.write_durations(page, "kubelet_pod_worker_duration_seconds", "Duration of a pod worker's actions.");
        storage.write_counter(page, "storage_operation_errors_total", "Failures to mount volumes.", |it| it.errors);
        storage.write_durations(page, "storage_operation_duration_seconds", "Time to mount a pod's volumes.");
    }
}

struct Operations {
    /// The label that has an operation's name.
    label: &'static str,
    by_name: Mutex<BTreeMap<&'static str, Operation>>,
}

struct Operation {
    count: u64,
    errors: u64,
    durations: Histogram,
}

impl Operations {
    fn record(&self, name: &'static str, elapsed: Duration, failed: bool) {
        let mut by_name = self.by_name.lock();
        let operation = by_name.entry(name).or_insert_with(|| Operation {
            count: 0,
            errors: 0,
            durations: Histogram::new(BUCKETS),
        });
        operation.count += 1;
        operation.errors += u64::from(failed);
        operation.durations.observe(elapsed);
    }

    fn write_counter(&self, page: &mut MetricsPage, metric: &str, help: &str, value: fn(&Operation) -> u64) {
        page.family(metric, MetricType::Counter, help);
        for (name, operation) in self.by_name.lock().iter() {
            page.sample(metric, &[(self.label, *name)], value(operation) as f64);
        }
    }

    fn write_durations(&self, page: &mut MetricsPage, metric: &str, help: &str) {
        page.family(metric, MetricType::Histogram, help);
        for (name, operation) in self.by_name.lock().iter() {
            operation.durations.write_samples(page, metric, &[(self.label, *name)]);
        }
    }
}
