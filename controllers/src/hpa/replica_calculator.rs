//! The HPA replica calculator: computes the desired replica count for one metric.

use std::{collections::HashMap, sync::Arc};

use api::pod::is_sidecar;
use client::object;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::autoscaling::v2::{
        ContainerResourceMetricStatus, ExternalMetricStatus, HPAScalingRules, HorizontalPodAutoscaler,
        MetricIdentifier, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus, ObjectMetricStatus,
        PodsMetricStatus, ResourceMetricStatus,
    },
    apimachinery::pkg::api::resource::Quantity,
};
use shared::{
    resources,
    views::pod::{Pod, ResourceRequirements},
};

use super::{Input, PodUsage, Target};
use crate::framework::pod_util;

/// The default tolerance around the target.
const DEFAULT_TOLERANCE: f64 = 0.1;

/// How long after its start a pod may still be initializing.
const CPU_INITIALIZATION_PERIOD: SignedDuration = SignedDuration::from_mins(5);
/// A pod that has been unready since this soon after its start was never ready.
const INITIAL_READINESS_DELAY: SignedDuration = SignedDuration::from_secs(30);
/// metrics-server reports no shorter window for a new container.
const MIN_CPU_WINDOW: SignedDuration = SignedDuration::from_secs(10);

/// How far usage may deviate from the target before scaling up or down.
#[derive(Clone, Copy)]
struct Tolerance {
    up: f64,
    down: f64,
}

impl Tolerance {
    fn of(hpa: &HorizontalPodAutoscaler) -> Tolerance {
        let configured = |rules: Option<&HPAScalingRules>| {
            let tolerance = rules.and_then(|rules| rules.tolerance.as_ref());
            tolerance.map_or(DEFAULT_TOLERANCE, |tolerance| resources::parse(tolerance).milli() as f64 / 1000.0)
        };
        let behavior = hpa.spec.behavior.as_ref();
        Tolerance {
            up: configured(behavior.and_then(|behavior| behavior.scale_up.as_ref())),
            down: configured(behavior.and_then(|behavior| behavior.scale_down.as_ref())),
        }
    }

    fn contains(self, ratio: f64) -> bool {
        1.0 - self.down <= ratio && ratio <= 1.0 + self.up
    }
}

/// The replica count that one metric proposes.
pub struct Proposal {
    pub replicas: i32,
    /// Describes the metric in conditions and events.
    pub name: String,
    pub status: MetricStatus,
}

impl Proposal {
    pub fn reason(&self, current: i32) -> String {
        if self.replicas > current {
            format!("{} above target", self.name)
        } else {
            "All metrics below target".to_owned()
        }
    }
}

/// A per-pod metric source.
#[derive(Clone, Copy)]
enum MetricSource<'a> {
    /// A resource, optionally of one container.
    Resource(&'a str, Option<&'a str>),
    /// A custom pod metric.
    Custom(&'a MetricIdentifier),
}

struct PodMetric<'a> {
    source: MetricSource<'a>,
    target: &'a MetricTarget,
    tolerance: Tolerance,
    now: Timestamp,
}

/// A condition reason and its message.
type Failure = (&'static str, String);

/// Computes the replica count for `metric`, which is at `index` in the HPA's `spec.metrics`.
pub fn propose(input: &Input<'_>, target: &Target, index: usize, metric: &MetricSpec) -> Result<Proposal, Failure> {
    let (tolerance, now) = (Tolerance::of(input.hpa), input.now);
    let resource = |name: &str, container: Option<&str>, metric_target: &MetricTarget| {
        let reason = if container.is_some() { "FailedGetContainerResourceMetric" } else { "FailedGetResourceMetric" };
        let failed = |cause: String| (reason, format!("failed to get {name} utilization: {cause}"));
        let used = input.usage.as_ref().map_err(|cause| failed(cause.clone()))?;
        let pod_metric =
            PodMetric { source: MetricSource::Resource(name, container), target: metric_target, tolerance, now };
        pod_metric.propose(used, input.pods, target.replicas).map_err(failed)
    };
    let metric_values = |reason: &'static str| {
        let found = input.custom_metrics.get(index).and_then(Option::as_ref);
        let found = found.ok_or_else(|| "the metric was not fetched".to_owned());
        found.and_then(|found| found.as_ref().map_err(Clone::clone)).map_err(|cause| (reason, cause))
    };
    if let Some(source) = &metric.resource {
        resource(&source.name, None, &source.target)
    } else if let Some(source) = &metric.container_resource {
        resource(&source.name, Some(&source.container), &source.target)
    } else if let Some(source) = &metric.pods {
        let reason = "FailedGetPodsMetric";
        let used = metric_values(reason)?.iter().map(|(pod, value)| {
            // A custom metric is treated as one unnamed container, with its value in the millicores slot.
            let containers = [(String::new(), (*value, 0.0))].into();
            (pod.clone(), PodUsage { containers, window: None })
        });
        let pod_metric =
            PodMetric { source: MetricSource::Custom(&source.metric), target: &source.target, tolerance, now };
        pod_metric.propose(&used.collect(), input.pods, target.replicas).map_err(|cause| (reason, cause))
    } else if let Some(source) = &metric.object {
        let (replicas, current) = replicas_for_total(
            metric_values("FailedGetObjectMetric")?,
            &source.target,
            input.pods,
            target.replicas,
            tolerance,
        );
        let (described_object, metric) = (source.described_object.clone(), source.metric.clone());
        let name = format!("{} metric {}", described_object.kind, metric.name);
        let object = Some(ObjectMetricStatus { current, described_object, metric });
        Ok(Proposal {
            replicas,
            name,
            status: MetricStatus { type_: "Object".to_owned(), object, ..MetricStatus::default() },
        })
    } else if let Some(source) = &metric.external {
        let (replicas, current) = replicas_for_total(
            metric_values("FailedGetExternalMetric")?,
            &source.target,
            input.pods,
            target.replicas,
            tolerance,
        );
        let (name, metric) = (format!("external metric {}", source.metric.name), source.metric.clone());
        let external = Some(ExternalMetricStatus { current, metric });
        Ok(Proposal {
            replicas,
            name,
            status: MetricStatus { type_: "External".to_owned(), external, ..MetricStatus::default() },
        })
    } else {
        Err(("InvalidMetricSourceType", format!("unknown metric source type {}", metric.type_)))
    }
}

/// Returns the replica count and current value for an object or external metric.
fn replicas_for_total(
    metric_values: &[(String, f64)],
    target: &MetricTarget,
    pods: &[Arc<Pod>],
    current: i32,
    tolerance: Tolerance,
) -> (i32, MetricValueStatus) {
    let sum: f64 = metric_values.iter().map(|(_, value)| value).sum();
    let target_milli = |quantity: &Quantity| (resources::parse(quantity).milli() as f64).max(f64::MIN_POSITIVE);
    // The epsilon keeps a floating-point error from rounding a whole number up.
    let round_up = |pods: f64| (pods - 1e-9).ceil() as i32;
    let milli_quantity = |value: f64| Some(Quantity(format!("{value:.0}m")));
    match (&target.average_value, &target.value) {
        (Some(average), _) => {
            let (per_pod_target, count) = (target_milli(average), f64::from(current.max(1)));
            let is_within_tolerance = current > 0 && tolerance.contains(sum / (per_pod_target * count));
            let replicas = if is_within_tolerance { current } else { round_up(sum / per_pod_target) };
            (replicas, MetricValueStatus { average_value: milli_quantity(sum / count), ..MetricValueStatus::default() })
        }
        (None, value) => {
            let ratio = sum / value.as_ref().map_or(f64::MAX, target_milli);
            let ready = pods.iter().filter(|pod| pod_util::is_active(pod) && pod_util::is_ready(pod)).count();
            // With zero replicas, the ratio itself is the replica count.
            let replicas = match current {
                0 => round_up(ratio),
                _ if tolerance.contains(ratio) => current,
                _ => round_up(ratio * ready as f64),
            };
            (replicas, MetricValueStatus { value: milli_quantity(sum), ..MetricValueStatus::default() })
        }
    }
}

/// Usage, target and requests, summed over pods.
#[derive(Clone, Copy, Default)]
struct UsageTotals {
    used: f64,
    desired: f64,
    requested: f64,
}

/// One pod's request and target usage.
struct PodTarget {
    requested: f64,
    desired: f64,
    /// The usage assumed on scale-down if the pod has no metrics.
    fallback: f64,
}

fn start_time(pod: &Pod) -> Option<Timestamp> {
    Some(pod.status.as_ref()?.start_time.as_ref()?.0)
}

fn is_new(pod: &Pod, now: Timestamp) -> bool {
    start_time(pod).is_some_and(|started| now.duration_since(started) < CPU_INITIALIZATION_PERIOD)
}

/// Returns whether a pod's CPU sample must be ignored because it reflects startup. A pod that became unready later
/// still counts: it may be overloaded.
fn is_initializing(pod: &Pod, used: &PodUsage, now: Timestamp) -> bool {
    let (Some(started), Some(ready)) = (start_time(pod), pod_util::ready_condition(pod)) else { return true };
    let transitioned_at = ready.last_transition_time.as_ref().map_or(started, |time| time.0);
    let is_unready = ready.status == "False";
    if is_new(pod, now) {
        is_unready || used.window.is_some_and(|window| window.start < transitioned_at)
    } else {
        is_unready && transitioned_at.duration_since(started) < INITIAL_READINESS_DELAY
    }
}

/// Returns whether metrics-server would have no CPU sample for a new pod yet.
fn has_short_window(pod: &Pod, used: &PodUsage, now: Timestamp) -> bool {
    is_new(pod, now) && used.window.is_some_and(|window| window.length < MIN_CPU_WINDOW)
}

impl PodMetric<'_> {
    fn propose(&self, used: &HashMap<String, PodUsage>, pods: &[Arc<Pod>], current: i32) -> Result<Proposal, String> {
        let (mut totals, mut count, mut missing_metrics, mut unready) =
            (UsageTotals::default(), 0, Vec::new(), Vec::new());
        let is_cpu = matches!(self.source, MetricSource::Resource("cpu", _));
        let pods = || pods.iter().filter(|pod| pod_util::is_active(pod));
        let sample = |pod: &Pod| used.get(object::name(pod));
        // The load that a new pod's short window shows is also in the long window of the pod that had it before. If all
        // windows are short, nothing counts twice.
        let has_long_window = pods().filter_map(|pod| sample(pod)?.window).any(|it| it.length >= MIN_CPU_WINDOW);
        for pod in pods() {
            let pod_target = self.pod_target(pod)?;
            let used = sample(pod);
            let cpu_sample = used.filter(|_| is_cpu);
            match used.and_then(|used| self.usage_of(used)) {
                _ if pod_util::phase(pod) == "Pending" => unready.push(pod_target.desired),
                None => missing_metrics.push(pod_target),
                Some(_) if has_long_window && cpu_sample.is_some_and(|used| has_short_window(pod, used, self.now)) => {
                    missing_metrics.push(pod_target)
                }
                Some(_) if cpu_sample.is_some_and(|used| is_initializing(pod, used, self.now)) => {
                    unready.push(pod_target.desired)
                }
                Some(usage) => {
                    count += 1;
                    (totals.used, totals.desired) = (totals.used + usage, totals.desired + pod_target.desired);
                    totals.requested += pod_target.requested;
                }
            }
        }
        if count == 0 {
            return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
        }
        let ratio = totals.used / totals.desired.max(f64::MIN_POSITIVE);
        let (scales_up, scales_down) = (ratio > 1.0, ratio < 1.0);
        let replicas_for = |ratio: f64, pods: usize| (ratio * pods as f64 - 1e-9).ceil() as i32;
        let replicas = if missing_metrics.is_empty() && (unready.is_empty() || !scales_up) {
            if self.tolerance.contains(ratio) { current } else { replicas_for(ratio, count) }
        } else {
            // Assume the usage that minimizes the change: `fallback` for pods without metrics on scale-down, and none
            // for those and for unready pods on scale-up.
            let (mut adjusted_totals, mut pods) = (totals, count);
            for pod_target in missing_metrics.iter().filter(|_| scales_up || scales_down) {
                (adjusted_totals.desired, pods) = (adjusted_totals.desired + pod_target.desired, pods + 1);
                adjusted_totals.used += if scales_down { pod_target.fallback } else { 0.0 };
            }
            if scales_up {
                pods += unready.len();
                adjusted_totals.desired += unready.iter().sum::<f64>();
            }
            let adjusted = adjusted_totals.used / adjusted_totals.desired.max(f64::MIN_POSITIVE);
            let replicas = replicas_for(adjusted, pods);
            let reverses = scales_up && (adjusted < 1.0 || replicas < current)
                || scales_down && (adjusted > 1.0 || replicas > current);
            if self.tolerance.contains(adjusted) || reverses { current } else { replicas }
        };
        Ok(self.proposal(replicas, totals, count))
    }

    fn pod_target(&self, pod: &Pod) -> Result<PodTarget, String> {
        if let Some(value) = &self.target.average_value {
            let desired = self.to_metric_units(value);
            return Ok(PodTarget { requested: 0.0, desired, fallback: desired });
        }
        let MetricSource::Resource(resource, container) = self.source else {
            return Err("the target must set averageValue".to_owned());
        };
        let requested = self.requests(pod, resource, container)?;
        let utilization = f64::from(self.target.average_utilization.unwrap_or(80)) / 100.0;
        Ok(PodTarget { requested, desired: requested * utilization, fallback: requested * utilization.max(1.0) })
    }

    /// Returns the request of a pod or of one of its containers.
    fn requests(&self, pod: &Pod, resource: &str, container: Option<&str>) -> Result<f64, String> {
        let Some(spec) = &pod.spec else { return Ok(0.0) };
        let amount = |resources: Option<&ResourceRequirements>| {
            resources
                .and_then(|resources| resources.requests.as_ref()?.get(resource))
                .map(|amount| self.to_metric_units(amount))
        };
        if let (None, Some(total_request)) = (container, amount(spec.resources.as_deref())) {
            return Ok(total_request);
        }
        let sidecars =
            spec.init_containers.iter().flatten().filter(|candidate| is_sidecar(candidate.restart_policy.as_deref()));
        let containers = spec.containers.iter().chain(sidecars);
        let mut selected = containers
            .filter(|candidate| container.is_none_or(|container_name| container_name == candidate.name))
            .peekable();
        if let (None, Some(container)) = (selected.peek(), container) {
            return Err(format!("container {container} not found in Pod {}", object::name(pod)));
        }
        let total_request = selected.map(|candidate| {
            let missing = || {
                format!("missing request for {resource} in container {} of Pod {}", candidate.name, object::name(pod))
            };
            amount(candidate.resources.as_ref()).ok_or_else(missing)
        });
        total_request.sum()
    }

    /// Returns whether values are in thousandths. Memory is in bytes.
    fn is_milli(&self) -> bool {
        !matches!(self.source, MetricSource::Resource(resource, _) if resource != "cpu")
    }

    fn to_metric_units(&self, quantity: &Quantity) -> f64 {
        let amount = resources::parse(quantity);
        if self.is_milli() { amount.milli() as f64 } else { amount.units() as f64 }
    }

    fn usage_of(&self, used: &PodUsage) -> Option<f64> {
        let container = if let MetricSource::Resource(_, container) = self.source { container } else { None };
        let containers =
            used.containers.iter().filter(|(name, _)| container.is_none_or(|container_name| container_name == *name));
        let values: Vec<f64> =
            containers.map(|(_, (millicores, bytes))| if self.is_milli() { *millicores } else { *bytes }).collect();
        (!values.is_empty()).then(|| values.iter().sum())
    }

    fn proposal(
        &self,
        replicas: i32,
        UsageTotals { used, requested: total_request, .. }: UsageTotals,
        count: usize,
    ) -> Proposal {
        let average = used / count as f64;
        let is_utilization = self.target.average_value.is_none();
        let current = MetricValueStatus {
            average_utilization: is_utilization.then(|| (used / total_request.max(f64::MIN_POSITIVE) * 100.0) as i32),
            average_value: Some(Quantity(format!("{average:.0}{}", if self.is_milli() { "m" } else { "" }))),
            value: None,
        };
        let suffix = if is_utilization { "utilization (percentage of request)" } else { "" };
        let mut status = MetricStatus::default();
        let description = match self.source {
            MetricSource::Resource(resource, None) => {
                status.type_ = "Resource".to_owned();
                status.resource = Some(ResourceMetricStatus { current, name: resource.to_owned() });
                format!("{resource} resource {suffix}")
            }
            MetricSource::Resource(resource, Some(container)) => {
                let (container, name) = (container.to_owned(), resource.to_owned());
                status.type_ = "ContainerResource".to_owned();
                status.container_resource = Some(ContainerResourceMetricStatus { container, current, name });
                format!("{resource} container resource {suffix}")
            }
            MetricSource::Custom(metric) => {
                status.type_ = "Pods".to_owned();
                status.pods = Some(PodsMetricStatus { current, metric: metric.clone() });
                format!("pods metric {}", metric.name)
            }
        };
        Proposal { replicas, name: description.trim().to_owned(), status }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        hpa::MetricWindow,
        testing::{at, running, time},
    };

    #[test]
    fn previously_ready_pod_is_not_initializing() {
        let is_initializing = |pod: &Pod, since: Option<i64>, now| {
            let window = since.map(|since| MetricWindow { start: at(since), length: MIN_CPU_WINDOW });
            is_initializing(pod, &PodUsage { window, ..PodUsage::default() }, at(now))
        };
        // The pod started at 0. Columns: unready since, measured since, now, expected.
        for (unready, since, now, expected) in [
            (None, Some(50), 100, false),
            (None, Some(5), 100, true),
            (Some(10), None, 100, true),
            (Some(10), None, 1000, true),
            (Some(200), None, 250, true),
            (Some(500), None, 1000, false),
        ] {
            let mut pod = running("p", "n", unready.or(Some(10)));
            let status = pod.status.get_or_insert_default();
            status.start_time = Some(time(0));
            if unready.is_some() {
                Arc::make_mut(status.conditions.get_or_insert_default())[0].status = "False".to_owned();
            }
            assert_eq!(is_initializing(&pod, since, now), expected, "{unready:?} {since:?} {now}");
        }
        assert!(is_initializing(&running("p", "n", Some(10)), None, 1000), "the pod has no start time yet");
    }
}
