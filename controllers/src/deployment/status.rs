//! Deployment status: replica counts and conditions.

use std::time::Duration;

use api::conditions;
use jiff::Timestamp;
use k8s_openapi::{
    api::apps::v1::{DeploymentCondition, DeploymentStatus, ReplicaSet},
    apimachinery::pkg::apis::meta::v1::Time,
};

use super::{Input, Rollout, is_recreate, saturating_sum};
use crate::framework::pod_util::remaining;

const PROGRESSING: &str = "Progressing";
const AVAILABLE: &str = "Available";
const REPLICA_FAILURE: &str = "ReplicaFailure";

const NEW_SET_AVAILABLE: &str = "NewReplicaSetAvailable";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
const PAUSED: &str = "DeploymentPaused";

/// Returns the status and the time until the progress deadline.
pub fn status(input: &Input<'_>, rollout: &Rollout<'_>) -> (DeploymentStatus, Option<Duration>) {
    let old = input.deployment.status.clone().unwrap_or_default();
    let mut status = counts(rollout, &old);
    let deleting = client::object::is_deleting(input.deployment);
    let mut conditions = old.conditions.clone().unwrap_or_default();
    // With `Recreate`, `Available` requires every replica, so it is false while the pods are being replaced.
    let min_available = if is_recreate(input.deployment) { rollout.desired() } else { rollout.limits.min_available() };
    let has_min_available = status.available_replicas.unwrap_or(0) >= min_available;
    let available = if has_min_available {
        condition(AVAILABLE, "True", "MinimumReplicasAvailable", "Deployment has minimum availability.", input.now)
    } else {
        condition(
            AVAILABLE,
            "False",
            "MinimumReplicasUnavailable",
            "Deployment does not have minimum availability.",
            input.now,
        )
    };
    if rollout.created.is_none() {
        // A ReplicaSet that is only being created does not affect availability yet.
        set_condition(&mut conditions, available);
    }
    let mut next = None;
    if !deleting {
        update_progressing_condition(input, rollout, &old, &status, &mut conditions);
        update_replica_failure_condition(rollout, &mut conditions, input.now);
        next = time_until_deadline(input, rollout, &status, &conditions);
    }
    status.conditions = (!conditions.is_empty()).then_some(conditions);
    (status, next)
}

fn counts(rollout: &Rollout<'_>, old: &DeploymentStatus) -> DeploymentStatus {
    let sum = |count: fn(&ReplicaSet) -> Option<i32>| {
        saturating_sum(rollout.sets.iter().filter_map(|entry| count(&entry.observed)))
    };
    let total = sum(|s| s.status.as_ref().map(|s| s.replicas));
    let available = sum(|s| s.status.as_ref()?.available_replicas);
    let terminating = rollout
        .sets
        .iter()
        .try_fold(0_i32, |sum, entry| Some(sum.saturating_add(entry.observed.status.as_ref()?.terminating_replicas?)));
    let updated = rollout.new_planned_set().and_then(|entry| entry.observed.status.as_ref()).map_or(0, |s| s.replicas);
    let collisions = old.collision_count.unwrap_or(0).saturating_add(i32::from(rollout.collision));
    DeploymentStatus {
        observed_generation: rollout.deployment.metadata.generation,
        replicas: non_zero(total),
        updated_replicas: non_zero(updated),
        ready_replicas: non_zero(sum(|s| s.status.as_ref()?.ready_replicas)),
        available_replicas: non_zero(available),
        unavailable_replicas: non_zero((rollout.total() - available).max(0)),
        terminating_replicas: terminating,
        collision_count: if old.collision_count.is_some() { Some(collisions) } else { non_zero(collisions) },
        conditions: None,
    }
}

/// Zero counts are omitted from the status.
fn non_zero(count: i32) -> Option<i32> {
    (count != 0).then_some(count)
}

/// Returns whether all desired replicas are updated and available.
pub fn is_complete(rollout: &Rollout<'_>) -> bool {
    let counts = counts(rollout, &DeploymentStatus::default());
    let unchanged = rollout.created.is_none() && rollout.sets.iter().all(|entry| *entry.observed == entry.set);
    unchanged && counts_are_complete(rollout, &counts)
}

fn counts_are_complete(rollout: &Rollout<'_>, status: &DeploymentStatus) -> bool {
    let equals_desired = |count: Option<i32>| count.unwrap_or(0) == rollout.desired();
    equals_desired(status.updated_replicas)
        && equals_desired(status.replicas)
        && equals_desired(status.available_replicas)
}

/// Returns the progress deadline. `i32::MAX` seconds means none, and then there is no `Progressing` condition.
fn deadline_of(rollout: &Rollout<'_>) -> Option<Duration> {
    let seconds = rollout.deployment.spec.progress_deadline_seconds.unwrap_or(600);
    (seconds != i32::MAX).then(|| Duration::from_secs(seconds.unsigned_abs().into()))
}

fn update_progressing_condition(
    input: &Input<'_>,
    rollout: &Rollout<'_>,
    old: &DeploymentStatus,
    status: &DeploymentStatus,
    conditions: &mut Vec<DeploymentCondition>,
) {
    if deadline_of(rollout).is_none() {
        conditions.retain(|c| c.type_.as_deref() != Some(PROGRESSING));
        return;
    }
    let now = input.now;
    let reason = conditions.iter().find(|c| c.type_.as_deref() == Some(PROGRESSING)).and_then(|c| c.reason.clone());
    if is_paused(input) {
        // Pausing does not clear a timeout.
        if reason.as_deref() != Some(TIMED_OUT) {
            set_condition(conditions, condition(PROGRESSING, "Unknown", PAUSED, "Deployment is paused", now));
        }
        return;
    }
    if reason.as_deref() == Some(PAUSED) {
        set_condition(conditions, condition(PROGRESSING, "Unknown", "DeploymentResumed", "Deployment is resumed", now));
    }
    let new = rollout.created.as_ref().or_else(|| rollout.new_planned_set().map(|entry| &entry.set));
    let name = new.map_or_else(|| super::new_name(rollout.deployment), |s| client::object::name(s).to_owned());
    // The last attempt failed and the new ReplicaSet does not exist, so the failure is attributed to its creation.
    if let (Some(message), None) = (input.failure, rollout.new) {
        set_condition(conditions, condition(PROGRESSING, "False", "ReplicaSetCreateError", message, now));
        return;
    }
    if rollout.created.is_some() {
        let message = format!("Created new replica set \"{name}\"");
        set_condition(conditions, condition(PROGRESSING, "True", "NewReplicaSetCreated", &message, now));
        return;
    }
    if reason.is_none() && rollout.new.is_some() {
        let message = format!("Found new replica set \"{name}\"");
        set_condition(conditions, condition(PROGRESSING, "True", "FoundNewReplicaSet", &message, now));
    }
    // A complete Deployment stays complete until its template changes: scaling is not a rollout.
    let settled = status.replicas == status.updated_replicas && reason.as_deref() == Some(NEW_SET_AVAILABLE);
    if settled {
        return;
    }
    if counts_are_complete(rollout, status) {
        let message = format!("ReplicaSet \"{name}\" has successfully progressed.");
        set_condition(conditions, condition(PROGRESSING, "True", NEW_SET_AVAILABLE, &message, now));
    } else if has_progressed(old, status) {
        let message = format!("ReplicaSet \"{name}\" is progressing.");
        conditions::set_last(conditions, condition(PROGRESSING, "True", "ReplicaSetUpdated", &message, now));
    } else if timed_out(rollout, conditions, now) {
        let message = format!("ReplicaSet \"{name}\" has timed out progressing.");
        set_condition(conditions, condition(PROGRESSING, "False", TIMED_OUT, &message, now));
    }
}

fn is_paused(input: &Input<'_>) -> bool {
    input.deployment.spec.paused.unwrap_or(false)
}

/// Returns whether the rollout progressed since the last status.
fn has_progressed(old: &DeploymentStatus, new: &DeploymentStatus) -> bool {
    let or_zero = |count: Option<i32>| count.unwrap_or(0);
    let outdated = |s: &DeploymentStatus| or_zero(s.replicas) - or_zero(s.updated_replicas);
    or_zero(new.updated_replicas) > or_zero(old.updated_replicas)
        || outdated(new) < outdated(old)
        || or_zero(new.ready_replicas) > or_zero(old.ready_replicas)
        || or_zero(new.available_replicas) > or_zero(old.available_replicas)
}

fn progressing_condition(conditions: &[DeploymentCondition]) -> Option<&DeploymentCondition> {
    conditions.iter().find(|c| c.type_.as_deref() == Some(PROGRESSING))
}

/// Returns the time until the deadline, or `None` if it has passed or does not apply.
fn time_left(rollout: &Rollout<'_>, conditions: &[DeploymentCondition], now: Timestamp) -> Option<Duration> {
    let since = progressing_condition(conditions)?.last_update_time.as_ref()?.0;
    remaining(since, deadline_of(rollout)?, now)
}

/// Returns whether the progress deadline counts down. It stops once the rollout completes, times out or is paused.
fn is_deadline_running(conditions: &[DeploymentCondition]) -> bool {
    progressing_condition(conditions)
        .is_some_and(|c| !matches!(c.reason.as_deref(), Some(NEW_SET_AVAILABLE | TIMED_OUT | PAUSED)))
}

fn timed_out(rollout: &Rollout<'_>, conditions: &[DeploymentCondition], now: Timestamp) -> bool {
    is_deadline_running(conditions) && time_left(rollout, conditions, now).is_none()
}

fn time_until_deadline(
    input: &Input<'_>,
    rollout: &Rollout<'_>,
    status: &DeploymentStatus,
    conditions: &[DeploymentCondition],
) -> Option<Duration> {
    if counts_are_complete(rollout, status) || !is_deadline_running(conditions) {
        return None;
    }
    time_left(rollout, conditions, input.now)
}

/// Propagates a ReplicaSet's `ReplicaFailure` condition, preferring the new set's.
fn update_replica_failure_condition(rollout: &Rollout<'_>, conditions: &mut Vec<DeploymentCondition>, now: Timestamp) {
    let failure = |set: &ReplicaSet| {
        let conditions = set.status.as_ref()?.conditions.as_ref()?;
        conditions
            .iter()
            .find(|c| c.type_.as_deref() == Some(REPLICA_FAILURE) && c.status.as_deref() == Some("True"))
            .cloned()
    };
    let new = rollout.new_planned_set().and_then(|entry| failure(&entry.observed));
    match new.or_else(|| rollout.old().find_map(|(_, entry)| failure(&entry.observed))) {
        None => conditions.retain(|c| c.type_.as_deref() != Some(REPLICA_FAILURE)),
        Some(c) => {
            let (reason, message) = (c.reason.unwrap_or_default(), c.message.unwrap_or_default());
            set_condition(conditions, condition(REPLICA_FAILURE, "True", &reason, &message, now));
        }
    }
}

fn condition(kind: &str, status: &str, reason: &str, message: &str, now: Timestamp) -> DeploymentCondition {
    DeploymentCondition {
        type_: Some(kind.to_owned()),
        status: Some(status.to_owned()),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_update_time: Some(Time(now)),
        last_transition_time: Some(Time(now)),
    }
}

/// Sets a condition, unless one with the same status and reason exists.
fn set_condition(conditions: &mut Vec<DeploymentCondition>, new: DeploymentCondition) {
    let same = |c: &DeploymentCondition| c.type_ == new.type_ && c.status == new.status && c.reason == new.reason;
    if !conditions.iter().any(same) {
        conditions::set_last(conditions, new);
    }
}
