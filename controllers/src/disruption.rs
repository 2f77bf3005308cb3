//! PodDisruptionBudget status: computes how many disruptions are allowed. The API server decrements the budget on each
//! eviction. Pure.

pub(crate) mod controller;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::conditions;
use client::object;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus},
    apimachinery::pkg::{
        apis::meta::v1::{Condition, Time},
        util::intstr::IntOrString,
    },
};
use shared::views::pod::Pod;

use crate::{
    deployment::{Round, resolve_int_or_percent},
    framework::{
        plan::{EventNote, Plan, Step, Write, reference, value},
        pod_util,
    },
};

/// The PodDisruptionBudget condition type.
const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";

/// An evicted pod that still exists after this long no longer counts as disrupted.
const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

/// The observed state of one PodDisruptionBudget.
pub struct Input<'a> {
    pub budget: &'a PodDisruptionBudget,
    /// The pods that its selector matches.
    pub pods: &'a [Arc<Pod>],
    /// The total scale of the pods' controllers, or why it is unknown. Unused if the budget has a
    /// [`fixed_min_available`].
    pub expected_scale: Result<i32, String>,
    pub now: Timestamp,
}

pub fn plan(input: &Input<'_>) -> Plan {
    let budget = input.budget;
    let old = budget.status.clone().unwrap_or_default();
    let mut disrupted = old.disrupted_pods.clone().unwrap_or_default();
    let mut next = None;
    disrupted.retain(|name, since| {
        let pod = input.pods.iter().find(|pod| object::name::<Pod>(pod) == name);
        let time_left = DELETION_TIMEOUT - input.now.duration_since(since.0);
        let is_pending = pod.is_some_and(|pod| !object::is_deleting(&**pod)) && time_left.is_positive();
        if is_pending {
            next = crate::framework::plan::earliest(next, Duration::try_from(time_left).ok());
        }
        is_pending
    });
    let counts = pod_counts(input);
    let healthy = count_healthy(input.pods, &disrupted);
    let (expected, desired) = *counts.as_ref().unwrap_or(&(0, 0));
    let allowed = if expected > 0 { (healthy - desired).max(0) } else { 0 };
    let (status, reason, message) = match &counts {
        Err(error) => ("False", "SyncFailed", error.as_str()),
        Ok(_) if allowed > 0 => ("True", "SufficientPods", ""),
        Ok(_) => ("False", "InsufficientPods", ""),
    };
    let new = PodDisruptionBudgetStatus {
        conditions: Some(vec![condition(&old, status, reason, message, budget.metadata.generation, input.now)]),
        current_healthy: Some(healthy),
        desired_healthy: Some(desired),
        disrupted_pods: Some(disrupted).filter(|pods| !pods.is_empty()),
        disruptions_allowed: Some(allowed),
        expected_pods: Some(expected),
        observed_generation: budget.metadata.generation,
    };
    let write = Write::status(budget, &value(&budget.status), &value(&new));
    let write = write.map(|write| match warning(input) {
        Some(note) => write.with_events(reference(budget), Some(note), None),
        None => write,
    });
    Plan::nothing().then(Step::parallel(write.into_iter().collect())).requeue_after(next)
}

/// Returns the expected and the desired healthy pod counts.
fn pod_counts(input: &Input<'_>) -> Result<(i32, i32), String> {
    let Some(spec) = &input.budget.spec else { return Ok((0, 0)) };
    if let Some(min) = fixed_min_available(input.budget) {
        return Ok((i32::try_from(input.pods.len()).unwrap_or(i32::MAX), min));
    }
    let expected_scale = input.expected_scale.clone()?;
    Ok(match (&spec.max_unavailable, &spec.min_available) {
        (Some(max), _) => {
            (expected_scale, (expected_scale - resolve_int_or_percent(max, expected_scale, Round::Up)).max(0))
        }
        (None, Some(min)) => (expected_scale, resolve_int_or_percent(min, expected_scale, Round::Up)),
        (None, None) => (0, 0),
    })
}

/// Returns `minAvailable` if it is an integer, not a percentage, and `maxUnavailable` is unset.
pub fn fixed_min_available(budget: &PodDisruptionBudget) -> Option<i32> {
    match budget.spec.as_ref().map(|spec| (&spec.max_unavailable, &spec.min_available)) {
        Some((None, Some(IntOrString::Int(min)))) => Some(*min),
        _ => None,
    }
}

/// Returns an event if the budget is unlikely to work as intended.
fn warning(input: &Input<'_>) -> Option<EventNote> {
    if input.pods.is_empty() {
        return Some(EventNote::normal("NoPods", "No matching pods found"));
    }
    if fixed_min_available(input.budget).is_some() {
        return None;
    }
    if let Err(error) = &input.expected_scale {
        let message = format!("Failed to calculate the number of expected pods: {error}");
        return Some(EventNote::warning("CalculateExpectedPodCountFailed", message));
    }
    let unmanaged = input.pods.iter().find(|pod| object::controller::<Pod>(pod).is_none())?;
    let message = format!(
        "pod {} has no controller, so the expected pod count may be wrong: set minAvailable to an \
         integer to count unmanaged pods",
        object::name(&**unmanaged)
    );
    Some(EventNote::warning("UnmanagedPods", message))
}

fn count_healthy(pods: &[Arc<Pod>], disrupted: &BTreeMap<String, Time>) -> i32 {
    let is_healthy = |pod: &&Arc<Pod>| {
        !object::is_deleting::<Pod>(pod)
            && !disrupted.contains_key(object::name::<Pod>(pod))
            && pod_util::ready_condition(pod).is_some_and(|ready| ready.status == "True")
    };
    i32::try_from(pods.iter().filter(is_healthy).count()).unwrap_or(i32::MAX)
}

fn condition(
    old: &PodDisruptionBudgetStatus,
    status: &str,
    reason: &str,
    message: &str,
    generation: Option<i64>,
    now: Timestamp,
) -> Condition {
    let new = Condition {
        last_transition_time: Time(now),
        message: message.to_owned(),
        observed_generation: generation,
        reason: reason.to_owned(),
        status: status.to_owned(),
        type_: DISRUPTION_ALLOWED.to_owned(),
    };
    conditions::keep_transition_time(new, old.conditions.iter().flatten())
}

#[cfg(test)]
mod tests {
    use std::slice;

    use serde_json::json;

    use super::*;
    use crate::{framework::plan::Action, testing};

    fn budget(spec: serde_json::Value, status: serde_json::Value) -> PodDisruptionBudget {
        let budget =
            json!({"metadata": {"name": "b", "namespace": "n", "generation": 3}, "spec": spec, "status": status});
        serde_json::from_value(budget).expect("a budget")
    }

    #[test]
    fn warns_about_ineffective_budgets() {
        let unmanaged = Arc::new(testing::running("a", "n", Some(0)));
        let owner = object::controller_reference(&*unmanaged);
        let managed = Arc::new(testing::owned((*unmanaged).clone(), owner));
        let (min, max) = (json!({"minAvailable": 1}), json!({"maxUnavailable": 1}));
        for (spec, pods, expected_scale, expected) in [
            (&min, slice::from_ref(&unmanaged), Ok(0), None),
            (&min, &[], Ok(0), Some("NoPods")),
            (&max, slice::from_ref(&unmanaged), Ok(0), Some("UnmanagedPods")),
            (&max, slice::from_ref(&managed), Ok(1), None),
            (&max, slice::from_ref(&managed), Err("no scale".into()), Some("CalculateExpectedPodCountFailed")),
        ] {
            let budget = budget(spec.clone(), json!({}));
            let plan = plan(&Input { budget: &budget, pods, expected_scale, now: testing::at(90) });
            let event = plan.writes().next().and_then(|write| write.events.as_ref()?.on_success.as_ref());
            assert_eq!(event.map(|note| note.reason), expected, "{spec} {pods:?}");
        }
    }

    #[test]
    fn computes_allowed_disruptions() {
        let ready = |name: &str| Arc::new(testing::running(name, "n", Some(0)));
        let pods = [ready("a"), ready("b"), ready("c"), Arc::new(testing::running("d", "n", None))];
        let evicted = json!({"disruptedPods": {"a": "1970-01-01T00:01:00Z", "gone": "1970-01-01T00:01:00Z"}});
        // Expected: currentHealthy, desiredHealthy, expectedPods, disruptionsAllowed and the condition's reason.
        for (spec, status, expected_scale, expected) in [
            (json!({"minAvailable": 2}), json!({}), Ok(4), json!([3, 2, 4, 1, "SufficientPods"])),
            (json!({"minAvailable": "75%"}), json!({}), Ok(4), json!([3, 3, 4, 0, "InsufficientPods"])),
            (json!({"maxUnavailable": "30%"}), json!({}), Ok(4), json!([3, 2, 4, 1, "SufficientPods"])),
            (json!({"minAvailable": 2}), json!({}), Err("no scale".into()), json!([3, 2, 4, 1, "SufficientPods"])),
            (json!({"maxUnavailable": 1}), json!({}), Err("no scale".into()), json!([3, 0, 0, 0, "SyncFailed"])),
            (json!({"minAvailable": 2}), evicted, Ok(4), json!([2, 2, 4, 0, "InsufficientPods"])),
        ] {
            let budget = budget(spec.clone(), status);
            let plan = plan(&Input { budget: &budget, pods: &pods, expected_scale, now: testing::at(90) });
            let Some(Action::Merge { patch, .. }) = plan.writes().next().map(|write| &write.action) else {
                panic!("a patch: {plan:?}")
            };
            let new = &patch["status"];
            let found = json!([
                new["currentHealthy"],
                new["desiredHealthy"],
                new["expectedPods"],
                new["disruptionsAllowed"],
                new["conditions"][0]["reason"]
            ]);
            assert_eq!((found, &new["observedGeneration"]), (expected, &json!(3)), "{spec}");
        }
    }
}
