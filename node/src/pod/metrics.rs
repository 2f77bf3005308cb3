//! Pod lifecycle metrics, under the kubelet's names. This module counts sandboxes and container terminations.
//!
//! - `operations`: durations and errors of runtime calls and of the workers' actions
//! - `workers`: what each pod worker reports about its pod

mod operations;
mod workers;

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use api::metrics::{MetricType, MetricsPage};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

pub(super) use self::workers::PodTracker;
use self::{operations::OperationMetrics, workers::WorkerMetrics};
use super::{
    containers::{Role, pod_containers},
    state::PodState,
};

#[derive(Default)]
pub struct PodMetrics {
    pub operations: OperationMetrics,
    pub workers: WorkerMetrics,
    pods: AtomicU64,
    pod_errors: AtomicU64,
    user_namespaced_pods: AtomicU64,
    user_namespaced_pod_errors: AtomicU64,
    /// Bounded, since there are 256 exit codes and only a few reasons.
    terminations: Mutex<BTreeMap<Termination, u64>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Termination {
    container_type: &'static str,
    exit_code: i32,
    reason: String,
}

impl PodMetrics {
    /// Counts an attempt to create a pod's sandbox.
    pub fn record_sandbox(&self, pod: &Pod, failed: bool) {
        count_if(true, &self.pods);
        count_if(failed, &self.pod_errors);
        count_if(has_user_namespace(pod), &self.user_namespaced_pods);
        count_if(has_user_namespace(pod) && failed, &self.user_namespaced_pod_errors);
    }

    /// As in the kubelet, this counts for user namespaces, whose problems mostly show when a container is created.
    pub fn record_container_error(&self, pod: &Pod) {
        count_if(has_user_namespace(pod), &self.user_namespaced_pod_errors);
    }

    /// Runs `update`, and counts the containers that it moves to the terminated state.
    pub(super) fn record_terminations<T>(
        &self,
        pod: &Pod,
        state: &mut PodState,
        update: impl FnOnce(&mut PodState) -> T,
    ) -> T {
        let mut containers = pod_containers(pod);
        containers.retain(|it| state.containers.get(it.name()).is_none_or(|view| view.exit().is_none()));
        let result = update(state);
        for container in containers {
            let Some(exit) = state.containers.get(container.name()).and_then(|view| view.exit()) else { continue };
            let container_type = match container.role {
                Role::Init | Role::Sidecar => "init_container",
                Role::Main => "container",
                Role::Ephemeral => "ephemeral_container",
            };
            let termination = Termination { container_type, exit_code: exit.code, reason: exit.reason.clone() };
            *self.terminations.lock().entry(termination).or_default() += 1;
        }
        result
    }

    pub fn write(&self, page: &mut MetricsPage) {
        self.operations.write(page);
        self.workers.write(page);
        for (name, help, counter) in [
            ("kubelet_started_pods_total", "Attempts to create a pod sandbox.", &self.pods),
            ("kubelet_started_pods_errors_total", "Failed attempts to create a pod sandbox.", &self.pod_errors),
            (
                "kubelet_started_user_namespaced_pods_total",
                "Attempts to create a pod sandbox with a user namespace.",
                &self.user_namespaced_pods,
            ),
            (
                "kubelet_started_user_namespaced_pods_errors_total",
                "Failures to create a sandbox or first start a container with a user namespace.",
                &self.user_namespaced_pod_errors,
            ),
        ] {
            page.family(name, MetricType::Counter, help);
            page.sample(name, &[], counter.load(Ordering::Relaxed) as f64);
        }
        let name = "kubelet_terminated_containers_total";
        page.family(name, MetricType::Counter, "Containers that have terminated.");
        for (Termination { container_type, exit_code, reason }, count) in self.terminations.lock().iter() {
            let exit_code = exit_code.to_string();
            let labels =
                [("container_type", *container_type), ("exit_code", exit_code.as_str()), ("reason", reason.as_str())];
            page.sample(name, &labels, *count as f64);
        }
    }
}

fn count_if(condition: bool, counter: &AtomicU64) {
    counter.fetch_add(condition.into(), Ordering::Relaxed);
}

fn has_user_namespace(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_users == Some(false))
}
