//! Counts pod starts, under the kubelet's metric names.

use std::sync::atomic::{AtomicU64, Ordering};

use api::metrics::{MetricType, MetricsPage};
use k8s_openapi::api::core::v1::Pod;

#[derive(Default)]
pub struct StartMetrics {
    pods: AtomicU64,
    pod_errors: AtomicU64,
    user_namespaced_pods: AtomicU64,
    user_namespaced_pod_errors: AtomicU64,
}

impl StartMetrics {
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

    pub fn write(&self, page: &mut MetricsPage) {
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
    }
}

fn count_if(condition: bool, counter: &AtomicU64) {
    counter.fetch_add(condition.into(), Ordering::Relaxed);
}

fn has_user_namespace(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_users == Some(false))
}
