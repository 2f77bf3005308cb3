//! Pod predicates and accessors shared by controllers. Pure.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::{api::core::v1::PodCondition, apimachinery::pkg::apis::meta::v1::Time};
use shared::views::pod::{ContainerStatus, Pod};

pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|s| s.phase.as_deref()).unwrap_or_default()
}

/// Returns the name of the pod's node, or "" if it is not scheduled.
pub fn node(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|s| s.node_name.as_deref()).unwrap_or_default()
}

pub fn ready_condition(pod: &Pod) -> Option<&PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|c| c.type_ == "Ready")
}

pub fn is_ready(pod: &Pod) -> bool {
    ready_condition(pod).is_some_and(|c| c.status == "True")
}

/// Returns whether the pod is in a terminal phase.
pub fn is_finished(pod: &Pod) -> bool {
    pod.is_terminal()
}

/// Returns whether the pod counts as a replica: neither finished nor terminating.
pub fn is_active(pod: &Pod) -> bool {
    !is_finished(pod) && pod.metadata.deletion_timestamp.is_none()
}

/// When the pod became ready, if it is.
pub fn ready_since(pod: &Pod) -> Option<Timestamp> {
    ready_condition(pod).filter(|c| c.status == "True")?.last_transition_time.as_ref().map(|t| t.0)
}

/// Returns when the pod was scheduled, falling back to its creation time.
pub fn scheduled_at(pod: &Pod) -> Option<Timestamp> {
    let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let scheduled = conditions.iter().find(|c| c.type_ == "PodScheduled" && c.status == "True");
    let time = scheduled.and_then(|c| c.last_transition_time.as_ref()).or(pod.metadata.creation_timestamp.as_ref());
    time.map(|t| t.0)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    Available,
    /// Ready, and available after this time if it stays ready.
    In(Duration),
    Unready,
}

/// Returns whether the pod has been ready for `min_ready_seconds`.
pub fn availability(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> Availability {
    if !is_ready(pod) {
        return Availability::Unready;
    }
    if min_ready_seconds <= 0 {
        return Availability::Available;
    }
    let Some(since) = ready_since(pod) else {
        return Availability::In(Duration::from_secs(min_ready_seconds.unsigned_abs().into()));
    };
    match remaining(since, Duration::from_secs(min_ready_seconds.unsigned_abs().into()), now) {
        None => Availability::Available,
        Some(time_left) => Availability::In(time_left),
    }
}

/// Returns the time left of a span that began at `since`, or `None` if it has elapsed.
pub fn remaining(since: Timestamp, span: Duration, now: Timestamp) -> Option<Duration> {
    let elapsed = now.duration_since(since);
    let span = jiff::SignedDuration::try_from(span).unwrap_or(jiff::SignedDuration::MAX);
    let time_left = span.saturating_sub(elapsed);
    Duration::try_from(time_left).ok().filter(|d| !d.is_zero())
}

/// Returns the pod's conditions with `DisruptionTarget` set.
pub fn with_disruption_target(pod: &Pod, reason: &str, message: &str, now: Timestamp) -> Vec<PodCondition> {
    let mut conditions = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default().to_vec();
    conditions.retain(|c| c.type_ != "DisruptionTarget");
    conditions.push(PodCondition {
        type_: "DisruptionTarget".to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(Time(now)),
        observed_generation: pod.metadata.generation,
        ..PodCondition::default()
    });
    conditions
}

/// Returns the statuses of the pod's containers and init containers.
pub fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    lists.flatten().flatten()
}

/// The highest count of restarts among the pod's containers.
pub fn max_restart_count(pod: &Pod) -> i32 {
    container_statuses(pod).map(|c| c.restart_count).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn disruption_target_is_set_once_with_generation() {
        let mut pod = testing::running("a", "n", Some(1));
        pod.metadata.generation = Some(3);
        for now in [5, 6] {
            let conditions = with_disruption_target(&pod, "DeletionByPodGC", "its node is gone", testing::at(now));
            let kinds: Vec<&str> = conditions.iter().map(|condition| condition.type_.as_str()).collect();
            assert_eq!((kinds, conditions[1].observed_generation), (vec!["Ready", "DisruptionTarget"], Some(3)));
            pod.status.get_or_insert_default().conditions = Some(conditions.into());
        }
    }

    #[test]
    fn remaining_time_of_span() {
        let at = |s: i64| Timestamp::from_second(s).expect("a time");
        let ten = Duration::from_secs(10);
        assert_eq!(remaining(at(100), ten, at(104)), Some(Duration::from_secs(6)));
        assert_eq!(remaining(at(100), ten, at(110)), None);
        assert_eq!(remaining(at(100), ten, at(200)), None);
    }
}
