//! HorizontalPodAutoscaler (HPA) planning: scales a workload to keep its metrics near their targets.
//! <https://kubernetes.io/docs/concepts/workloads/autoscaling/horizontal-pod-autoscale/>
//!
//! Pure, except for `controller`.

use std::{collections::HashMap, sync::Arc, time::Duration};

use api::conditions;
use client::object;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::autoscaling::v2::{
        HPAScalingRules, HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus,
        MetricStatus,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use replica_calculator::Proposal;
use serde_json::json;
use shared::views::pod::Pod;

use crate::framework::plan::{EventNote, ObjectRef, Plan, Step, Subresource, Write, reference, value};

pub mod controller;
mod replica_calculator;

/// How often each HPA is reconciled.
pub const SYNC_PERIOD: Duration = Duration::from_secs(15);
/// The default scale-down stabilization window, in seconds.
const DEFAULT_SCALE_DOWN_WINDOW_SECONDS: i32 = 300;

/// The condition that marks a target that the HPA scaled to zero. A target scaled to zero by a user stays there.
const SCALED_TO_ZERO: &str = "ScaledToZero";

/// The scale target.
pub struct Target {
    pub resource: ObjectRef,
    /// Its resource version, so that a concurrent resize is not overwritten.
    pub resource_version: String,
    pub replicas: i32,
}

/// A pod's resource usage.
#[derive(Clone, Debug, Default)]
pub struct PodUsage {
    /// CPU in millicores and memory in bytes, by container.
    pub containers: HashMap<String, (f64, f64)>,
    pub window: Option<MetricWindow>,
}

/// The time over which a pod's usage was measured.
#[derive(Clone, Copy, Debug)]
pub struct MetricWindow {
    pub start: Timestamp,
    pub length: SignedDuration,
}

/// Metric values by object name, or the fetch error.
pub type MetricValues = Result<Vec<(String, f64)>, String>;

/// The observed state of one HPA.
pub struct Input<'a> {
    pub hpa: &'a HorizontalPodAutoscaler,
    /// The target, or why it cannot be found.
    pub target: Result<Target, String>,
    pub pods: &'a [Arc<Pod>],
    /// The reason and message if the selector is missing or overlaps another HPA's.
    pub selector_error: Option<(&'static str, String)>,
    /// Usage by pod, or the fetch error.
    pub usage: Result<HashMap<String, PodUsage>, String>,
    /// Values in thousandths for each custom or external metric, in spec order.
    pub custom_metrics: Vec<Option<MetricValues>>,
    pub now: Timestamp,
}

/// Past recommendations and scale events. Kept only in memory, as in Kubernetes.
#[derive(Debug, Default)]
pub struct History {
    recommendations: Vec<(Timestamp, i32)>,
    /// Scale events, as the number of replicas added (positive) or removed (negative).
    changes: Vec<(Timestamp, i32)>,
    /// The size before the last change, until its result is observed.
    previous_size: Option<i32>,
}

impl History {
    fn within(list: &[(Timestamp, i32)], now: Timestamp, seconds: i32) -> impl Iterator<Item = i32> {
        let span = SignedDuration::from_secs(seconds.into());
        list.iter().filter(move |(time, _)| now.duration_since(*time) < span).map(|(_, number)| *number)
    }

    /// Drops expired entries, and the last change if it did not take effect. If no recommendation remains, records the
    /// observed size as the first.
    fn prune(&mut self, now: Timestamp, observed_size: i32) {
        if self.previous_size.take() == Some(observed_size) {
            // The last change failed and must not count against the rate limit.
            self.changes.pop();
        }
        // One hour is the longest allowed window.
        let is_recent = |(time, _): &(Timestamp, i32)| now.duration_since(*time) < SignedDuration::from_hours(1);
        self.recommendations.retain(is_recent);
        self.changes.retain(is_recent);
        if self.recommendations.is_empty() {
            self.recommendations.push((now, observed_size));
        }
    }
}

/// A status being built.
struct StatusBuilder<'a> {
    input: &'a Input<'a>,
    status: HorizontalPodAutoscalerStatus,
}

impl StatusBuilder<'_> {
    fn set_scaled_to_zero(&mut self, is_true: bool) {
        match is_true {
            true => self.set_condition(
                SCALED_TO_ZERO,
                true,
                "ScaledToZero",
                "the HPA controller scaled the workload to zero",
            ),
            false => self.set_condition(
                SCALED_TO_ZERO,
                false,
                "NotScaledToZero",
                "the HPA controller did not scale the workload to zero",
            ),
        }
    }

    fn set_condition(&mut self, kind: &str, is_true: bool, reason: &str, message: &str) {
        let condition = HorizontalPodAutoscalerCondition {
            last_transition_time: Some(Time(self.input.now)),
            message: Some(message.to_owned()),
            observed_generation: None,
            reason: Some(reason.to_owned()),
            status: conditions::status(is_true).to_owned(),
            type_: kind.to_owned(),
        };
        conditions::set(self.status.conditions.get_or_insert_default(), condition);
    }

    /// Applies the stabilization windows, scaling policies and replica bounds.
    fn normalize(&mut self, history: &History, current: i32, desired: i32, min: i32, max: i32) -> i32 {
        let (behavior, now) = (self.input.hpa.spec.behavior.as_ref(), self.input.now);
        let rules = |scales_up: bool| {
            behavior
                .and_then(|behavior| if scales_up { behavior.scale_up.as_ref() } else { behavior.scale_down.as_ref() })
        };
        let recent = |scales_up: bool, default_window: i32| {
            let window =
                rules(scales_up).and_then(|rules| rules.stabilization_window_seconds).unwrap_or(default_window);
            History::within(&history.recommendations, now, window).chain([desired])
        };
        // A single high or low reading must not change the size.
        let lowest = recent(true, 0).min().unwrap_or(desired);
        let highest = recent(false, DEFAULT_SCALE_DOWN_WINDOW_SECONDS).max().unwrap_or(desired);
        let stabilized = current.clamp(lowest, highest);
        let (reason, detail) = match stabilized == desired {
            true => ("ReadyForNewScale", "recommended size matches current size"),
            false if desired >= current => (
                "ScaleUpStabilized",
                "recent recommendations were lower than current one, applying the lowest recent recommendation",
            ),
            false => (
                "ScaleDownStabilized",
                "recent recommendations were higher than current one, applying the highest recent recommendation",
            ),
        };
        self.set_condition("AbleToScale", true, reason, detail);
        let rate_limit = match behavior {
            // The default policies apply only to an HPA that has a `behavior`.
            None if stabilized > current => current.saturating_mul(2).max(4),
            _ => scale_limit(rules(stabilized > current), history, current, now, stabilized > current),
        };
        let (bounded, reason, detail) = match stabilized > current {
            true if stabilized > rate_limit && rate_limit < max => (
                rate_limit,
                "ScaleUpLimit",
                "the desired replica count is increasing faster than the maximum scale rate",
            ),
            false if stabilized < rate_limit && rate_limit > min => (
                rate_limit,
                "ScaleDownLimit",
                "the desired replica count is decreasing faster than the maximum scale rate",
            ),
            _ if stabilized > max => {
                (max, "TooManyReplicas", "the desired replica count is more than the maximum replica count")
            }
            _ if stabilized < min => {
                (min, "TooFewReplicas", "the desired replica count is less than the minimum replica count")
            }
            _ => (stabilized, "DesiredWithinRange", "the desired count is within the acceptable range"),
        };
        self.set_condition("ScalingLimited", bounded != stabilized, reason, detail);
        bounded
    }

    fn finish(self, plan: Plan) -> Plan {
        let hpa = self.input.hpa;
        let write = Write::status(hpa, &value(&hpa.status), &value(&self.status));
        plan.then(Step::parallel(write.into_iter().collect())).requeue_after(Some(SYNC_PERIOD))
    }
}

pub fn plan(input: &Input<'_>, history: &mut History) -> Plan {
    let (hpa, now) = (input.hpa, input.now);
    if object::is_deleting(hpa) {
        return Plan::nothing();
    }
    let mut builder = StatusBuilder { input, status: hpa.status.clone().unwrap_or_default() };
    builder.status.observed_generation = hpa.metadata.generation;
    let fail = |plan: Plan, reason: &'static str, detail: &str| {
        plan.with_event(reference(hpa), EventNote::warning(reason, detail))
    };
    let target = match &input.target {
        Ok(target) => target,
        Err(detail) => {
            let message = format!("the HPA controller was unable to get the target's current scale: {detail}");
            builder.set_condition("AbleToScale", false, "FailedGetScale", &message);
            return builder.finish(fail(Plan::nothing(), "FailedGetScale", detail));
        }
    };
    builder.set_condition(
        "AbleToScale",
        true,
        "SucceededGetScale",
        "the HPA controller was able to get the target's current scale",
    );
    builder.status.current_replicas = Some(target.replicas);
    builder.status.current_metrics = None;
    let (min, max) = (hpa.spec.min_replicas.unwrap_or(1), hpa.spec.max_replicas);
    let metrics = hpa.spec.metrics.as_deref().unwrap_or_default();
    if target.replicas == 0 {
        if stays_at_zero(hpa) {
            let detail = "scaling is disabled since the replica count of the target is zero";
            builder.set_condition("ScalingActive", false, "ScalingDisabled", detail);
            builder.status.desired_replicas = 0;
            return builder.finish(Plan::nothing());
        }
        builder.set_scaled_to_zero(true);
    }
    let mut plan = Plan::nothing();
    history.prune(now, target.replicas);
    let (bounded, detail) = if target.replicas > max {
        (max, "Current number of replicas above Spec.MaxReplicas".to_owned())
    } else if target.replicas < min {
        (min, "Current number of replicas below Spec.MinReplicas".to_owned())
    } else if let Some((reason, detail)) = &input.selector_error {
        builder.set_condition("ScalingActive", false, reason, detail);
        builder.status.desired_replicas = target.replicas;
        return builder.finish(fail(plan, reason, detail));
    } else {
        let proposals: Vec<Result<Proposal, (&'static str, String)>> = metrics
            .iter()
            .enumerate()
            .map(|(index, metric)| replica_calculator::propose(input, target, index, metric))
            .collect();
        // Clients pair these with `spec.metrics` by position, so a failed metric leaves an empty entry.
        let status: Vec<MetricStatus> = proposals
            .iter()
            .map(|proposal| proposal.as_ref().map(|proposal| proposal.status.clone()).unwrap_or_default())
            .collect();
        builder.status.current_metrics = Some(status).filter(|status| !status.is_empty());
        let highest = proposals.iter().flatten().max_by_key(|proposal| proposal.replicas);
        let failures: Vec<&(&'static str, String)> =
            proposals.iter().filter_map(|proposal| proposal.as_ref().err()).collect();
        plan = failures.iter().fold(plan, |plan, (reason, detail)| fail(plan, reason, detail));
        let (desired, detail) = match (highest, failures.first()) {
            // Never scale down while a metric is missing.
            (Some(highest), failed) if failed.is_none() || highest.replicas >= target.replicas => {
                let active_message =
                    format!("the HPA was able to successfully calculate a replica count from {}", highest.name);
                builder.set_condition("ScalingActive", true, "ValidMetricFound", &active_message);
                (highest.replicas, highest.reason(target.replicas))
            }
            (_, failed) => {
                let (reason, detail) =
                    failed.map_or(("InvalidMetricSourceType", "no metric"), |(r, detail)| (*r, detail));
                let message = format!("the HPA was unable to compute the replica count: {detail}");
                builder.set_condition("ScalingActive", false, reason, &message);
                let (failed_count, metric_count) = (failures.len(), metrics.len());
                let message =
                    format!("invalid metrics ({failed_count} invalid out of {metric_count}), first error is: {detail}");
                let plan = fail(plan, "FailedComputeMetricsReplicas", &message);
                builder.status.desired_replicas = target.replicas;
                return builder.finish(plan);
            }
        };
        history.recommendations.push((now, desired));
        (builder.normalize(history, target.replicas, desired, min, max), detail)
    };
    builder.status.desired_replicas = bounded;
    if bounded == target.replicas {
        return builder.finish(plan);
    }
    history.changes.push((now, bounded - target.replicas));
    history.previous_size = Some(target.replicas);
    let message = format!("the HPA controller was able to update the target scale to {bounded}");
    builder.set_condition("AbleToScale", true, "SucceededRescale", &message);
    builder.set_scaled_to_zero(bounded == 0 && can_scale_from_zero(hpa));
    builder.status.last_scale_time = Some(Time(now));
    let scale_patch = json!({"metadata": {"resourceVersion": target.resource_version}, "spec": {"replicas": bounded}});
    let rescale = Write::merge(target.resource.clone(), Subresource::Scale, scale_patch).with_events(
        reference(hpa),
        Some(EventNote::normal("SuccessfulRescale", format!("New size: {bounded}; reason: {detail}"))),
        Some(EventNote::warning("FailedRescale", format!("New size: {bounded}; reason: {detail}; error: {{}}"))),
    );
    let rescale = Step::parallel(vec![rescale]);
    // Write the `ScaledToZero` condition before scaling to zero; without it the HPA never scales back up.
    if bounded == 0 { builder.finish(plan).then(rescale) } else { builder.finish(plan.then(rescale)) }
}

/// Returns whether a target without replicas is left alone: the HPA did not scale it there, or neither a metric nor
/// `minReplicas` can raise it. Its metrics are then not fetched, because KEDA would query an idle workload's source.
fn stays_at_zero(hpa: &HorizontalPodAutoscaler) -> bool {
    !hpa.status.as_ref().is_some_and(is_scaled_to_zero) || !can_scale_from_zero(hpa) && hpa.spec.min_replicas == Some(0)
}

/// Only object and external metrics exist without pods.
fn can_scale_from_zero(hpa: &HorizontalPodAutoscaler) -> bool {
    hpa.spec.metrics.iter().flatten().any(|metric| metric.object.is_some() || metric.external.is_some())
}

/// Returns whether the HPA itself, and not a user, scaled the target to zero. If the status has no `ScaledToZero`
/// condition, this is assumed when it wants zero replicas and the reason of `ScalingActive` is not
/// `ScalingDisabled`.
fn is_scaled_to_zero(status: &HorizontalPodAutoscalerStatus) -> bool {
    let find = |kind: &str| status.conditions.iter().flatten().find(|condition| condition.type_ == kind);
    match (find(SCALED_TO_ZERO), find("ScalingActive")) {
        (Some(scaled_to_zero), _) => scaled_to_zero.status == "True",
        (None, Some(active)) => status.desired_replicas == 0 && active.reason.as_deref() != Some("ScalingDisabled"),
        (None, None) => false,
    }
}

/// Returns the furthest size that the scaling policies allow now.
fn scale_limit(
    rules: Option<&HPAScalingRules>,
    history: &History,
    current: i32,
    now: Timestamp,
    scales_up: bool,
) -> i32 {
    if rules.and_then(|rules| rules.select_policy.as_deref()) == Some("Disabled") {
        return current;
    }
    let policy = |kind: &str, amount: i32, seconds: i32| {
        let previous_size = History::within(&history.changes, now, seconds).fold(current, i32::saturating_sub);
        let step = match kind {
            "Percent" => (f64::from(previous_size) * f64::from(amount) / 100.0).ceil() as i32,
            _ => amount,
        };
        if scales_up { previous_size.saturating_add(step) } else { previous_size.saturating_sub(step) }
    };
    let configured = rules.and_then(|rules| rules.policies.as_deref()).filter(|policies| !policies.is_empty());
    let limits: Vec<i32> = match configured {
        Some(policies) => policies.iter().map(|item| policy(&item.type_, item.value, item.period_seconds)).collect(),
        // Kubernetes' default policies: up by 4 pods or 100%, and down by 100%, every 15 seconds.
        None if scales_up => vec![policy("Pods", 4, 15), policy("Percent", 100, 15)],
        None => vec![policy("Percent", 100, 15)],
    };
    let selects_min = rules.and_then(|rules| rules.select_policy.as_deref()) == Some("Min");
    let limit =
        // `Min` selects the smallest change: the lowest limit when scaling up, and the highest when scaling down.
        if selects_min == scales_up { limits.into_iter().min() } else { limits.into_iter().max() }.unwrap_or(current);
    // A resize by someone else can put the limit on the wrong side of `current`, so clamp it: a scale-up must not
    // shrink the target, nor a scale-down grow it. A scale-up may always reach 1, because any percentage of zero is
    // zero.
    if scales_up { limit.max(current).max(1) } else { limit.clamp(0, current) }
}

#[cfg(test)]
mod tests;
