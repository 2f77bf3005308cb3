//! ReplicaSet and ReplicationController planning: keeps the desired number of active pods. Pure.

pub(crate) mod controller;
pub mod deletion_order;

use std::{sync::Arc, time::Duration};

use api::meta::selector::Selector;
use client::{DeleteOptions, Object, object};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::{
        apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus},
        core::v1::{Pod as WholePod, PodTemplateSpec, ReplicationController},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use shared::views::pod::Pod;
use utils::backoff::exponential;

use self::deletion_order::PodsPerNode;
use crate::framework::{
    controller_ref,
    plan::{EventNote, Plan, Step, Write, batch_size, earliest, reference},
    pod_util::{self, Availability},
};

/// The maximum number of pods that one plan creates or deletes, so that a huge set cannot monopolize the API server.
const BURST_REPLICAS: usize = 500;

/// Backoff for pods that fail immediately, as when the kubelet rejects them. Each round of failures doubles the delay,
/// from one second to five minutes. Failures outside the window are ignored.
const INITIAL_BACKOFF: SignedDuration = SignedDuration::from_secs(1);
const MAX_BACKOFF: SignedDuration = SignedDuration::from_mins(5);
const FAILURE_WINDOW: SignedDuration = SignedDuration::from_mins(10);

/// The interface shared by ReplicaSet and ReplicationController.
pub trait ReplicatedSet: Object {
    fn replicas(&self) -> i32;
    fn min_ready_seconds(&self) -> i32;
    fn selector(&self) -> Selector;
    fn template(&self) -> Option<&PodTemplateSpec>;
    fn status(&self) -> ReplicaSetStatus;
    /// Returns the write that sets the status to `new`.
    fn write_status(&self, new: &ReplicaSetStatus) -> Option<Write>;
}

impl ReplicatedSet for ReplicaSet {
    fn replicas(&self) -> i32 {
        self.spec.replicas.unwrap_or(1)
    }

    fn min_ready_seconds(&self) -> i32 {
        self.spec.min_ready_seconds.unwrap_or(0)
    }

    fn selector(&self) -> Selector {
        Selector::from_typed(&self.spec.selector)
    }

    fn template(&self) -> Option<&PodTemplateSpec> {
        self.spec.template.as_ref()
    }

    fn status(&self) -> ReplicaSetStatus {
        self.status.clone().unwrap_or_default()
    }

    fn write_status(&self, new: &ReplicaSetStatus) -> Option<Write> {
        Write::status(self, &crate::framework::plan::value(&self.status), &crate::framework::plan::value(new))
    }
}

impl ReplicatedSet for ReplicationController {
    fn replicas(&self) -> i32 {
        self.spec.as_ref().and_then(|s| s.replicas).unwrap_or(1)
    }

    fn min_ready_seconds(&self) -> i32 {
        self.spec.as_ref().and_then(|s| s.min_ready_seconds).unwrap_or(0)
    }

    fn selector(&self) -> Selector {
        self.spec.as_ref().and_then(|s| s.selector.as_ref()).map_or(Selector::nothing(), Selector::from_map)
    }

    fn template(&self) -> Option<&PodTemplateSpec> {
        self.spec.as_ref()?.template.as_ref()
    }

    fn status(&self) -> ReplicaSetStatus {
        let status = self.status.clone().unwrap_or_default();
        let conditions = status.conditions.map(|conditions| {
            let converted = conditions.into_iter().map(|c| ReplicaSetCondition {
                last_transition_time: c.last_transition_time,
                message: c.message,
                reason: c.reason,
                status: Some(c.status),
                type_: Some(c.type_),
            });
            converted.collect()
        });
        ReplicaSetStatus {
            available_replicas: status.available_replicas,
            conditions,
            fully_labeled_replicas: status.fully_labeled_replicas,
            observed_generation: status.observed_generation,
            ready_replicas: status.ready_replicas,
            replicas: status.replicas,
            terminating_replicas: None,
        }
    }

    fn write_status(&self, new: &ReplicaSetStatus) -> Option<Write> {
        // The wire form is the same but for the count of terminating pods, which this kind does not have.
        let new = ReplicaSetStatus { terminating_replicas: None, ..new.clone() };
        Write::status(self, &crate::framework::plan::value(&self.status), &crate::framework::plan::value(&new))
    }
}

/// The observed state of one set.
pub struct Input<'a, S> {
    pub set: &'a S,
    /// Pods owned or selected by the set. Unrelated pods are ignored.
    pub pods: &'a [Arc<Pod>],
    /// Pod counts per node over all sets with the same owner, for the deletion order.
    pub pods_per_node: &'a PodsPerNode,
    /// The error of the last attempt, if it failed.
    pub failure: Option<&'a str>,
    pub now: Timestamp,
}

pub fn plan<S: ReplicatedSet>(input: &Input<'_, S>) -> Plan {
    let set = input.set;
    // Do not adopt finished pods, which would be ignored anyway.
    let (owned, claims) = controller_ref::claim_all(set, &set.selector(), input.pods, pod_util::is_active);
    let active: Vec<Arc<Pod>> = owned.iter().filter(|p| pod_util::is_active(p)).map(Arc::clone).collect();
    let backoff = failure_backoff(&owned, set.replicas(), input.now).filter(|_| active.len() < desired_replicas(set));
    let skips_scaling = object::is_deleting(set) || backoff.is_some();
    let scaling = if skips_scaling { Step::parallel(Vec::new()) } else { manage_replicas(input, &active) };
    let (status, requeue_after) = status(input, &owned, &active);
    let status = Step::parallel(set.write_status(&status).into_iter().collect());
    let plan = Plan::nothing().then(Step::parallel(claims)).requeue_after(earliest(requeue_after, backoff));
    // Pods normally come first, because users wait for them. After a failure the status goes first, or the same failure
    // would abort this plan before it is reported.
    if input.failure.is_some() { plan.then(status).then(scaling) } else { plan.then(scaling).then(status) }
}

fn desired_replicas<S: ReplicatedSet>(set: &S) -> usize {
    usize::try_from(set.replicas()).unwrap_or(0)
}

/// Returns the remaining backoff after pod failures.
fn failure_backoff(owned: &[Arc<Pod>], replicas: i32, now: Timestamp) -> Option<Duration> {
    let failed = owned.iter().filter(|p| pod_util::phase(p) == "Failed");
    let created = failed.filter_map(|p| p.metadata.creation_timestamp.as_ref().map(|t| t.0));
    let recent: Vec<Timestamp> = created.filter(|created| now.duration_since(*created) < FAILURE_WINDOW).collect();
    // One round is as many failed pods as the set has replicas.
    let rounds = recent.len() / usize::try_from(replicas).ok()?.max(1);
    let doublings = u32::try_from(rounds.checked_sub(1)?).ok()?;
    let backoff = exponential(INITIAL_BACKOFF, doublings, MAX_BACKOFF);
    pod_util::remaining(recent.into_iter().max()?, backoff.try_into().ok()?, now)
}

/// The pods to create or to delete.
fn manage_replicas<S: ReplicatedSet>(input: &Input<'_, S>, active: &[Arc<Pod>]) -> Step {
    let set = input.set;
    let desired = desired_replicas(set);
    let involved_object = reference(set);
    if active.len() < desired {
        let Some(template) = set.template() else { return Step::parallel(Vec::new()) };
        let missing = (desired - active.len()).min(batch_size(template, BURST_REPLICAS));
        let create = Write::create(&new_pod(set, template)).with_events(
            involved_object,
            Some(EventNote::normal("SuccessfulCreate", "Created pod: {}")),
            Some(EventNote::warning("FailedCreate", "Error creating: {}")),
        );
        return Step::slow_start(vec![create; missing]);
    }
    let surplus = (active.len() - desired).min(BURST_REPLICAS);
    let victims = deletion_order::to_delete(active, surplus, input.pods_per_node, input.now);
    let deletes = victims.iter().map(|victim| {
        let options = DeleteOptions::uid(object::uid(&**victim));
        Write::delete(crate::framework::plan::ObjectRef::of(&**victim), options).with_events(
            involved_object.clone(),
            Some(EventNote::normal("SuccessfulDelete", format!("Deleted pod: {}", object::name(&**victim)))),
            Some(EventNote::warning("FailedDelete", "Error deleting: {}")),
        )
    });
    Step::parallel(deletes.collect())
}

fn new_pod<S: ReplicatedSet>(set: &S, template: &PodTemplateSpec) -> WholePod {
    let template_meta = template.metadata.clone().unwrap_or_default();
    let metadata = ObjectMeta {
        generate_name: Some(format!("{}-", object::name(set))),
        namespace: set.meta().namespace.clone(),
        labels: template_meta.labels,
        annotations: template_meta.annotations,
        finalizers: template_meta.finalizers,
        owner_references: Some(vec![object::controller_reference(set)]),
        ..ObjectMeta::default()
    };
    WholePod { metadata, spec: template.spec.clone(), status: None }
}

/// Returns the status, and the delay until the next ready pod has passed `minReadySeconds`.
fn status<S: ReplicatedSet>(
    input: &Input<'_, S>,
    owned: &[Arc<Pod>],
    active: &[Arc<Pod>],
) -> (ReplicaSetStatus, Option<Duration>) {
    let set = input.set;
    let old = set.status();
    let template_labels = set.template().and_then(|t| t.metadata.as_ref()?.labels.clone()).unwrap_or_default();
    let (mut labeled, mut ready, mut available, mut requeue_after) = (0, 0, 0, None);
    for pod in active {
        labeled += i32::from(template_labels.iter().all(|(key, value)| object::label(&**pod, key) == Some(value)));
        ready += i32::from(pod_util::is_ready(pod));
        match pod_util::availability(pod, set.min_ready_seconds(), input.now) {
            Availability::Available => available += 1,
            Availability::In(remaining) => requeue_after = earliest(requeue_after, Some(remaining)),
            Availability::Unready => {}
        }
    }
    let terminating = owned.iter().filter(|p| !pod_util::is_finished(p) && object::is_deleting(&***p)).count();
    let status = ReplicaSetStatus {
        replicas: saturating_i32(active.len()),
        fully_labeled_replicas: non_zero(labeled),
        ready_replicas: non_zero(ready),
        available_replicas: non_zero(available),
        terminating_replicas: Some(saturating_i32(terminating)),
        observed_generation: set.meta().generation,
        conditions: conditions(input, &old, active.len()),
    };
    (status, requeue_after)
}

/// Keeps `ReplicaFailure` set while the last attempt failed and the replica count is still wrong.
fn conditions<S: ReplicatedSet>(
    input: &Input<'_, S>,
    old: &ReplicaSetStatus,
    active: usize,
) -> Option<Vec<ReplicaSetCondition>> {
    let mut conditions = old.conditions.clone().unwrap_or_default();
    let desired = usize::try_from(input.set.replicas()).unwrap_or(0);
    let failing = input.failure.filter(|_| active != desired && !object::is_deleting(input.set));
    let reason = if active < desired { "FailedCreate" } else { "FailedDelete" };
    let existing = conditions.iter().position(|c| c.type_.as_deref() == Some("ReplicaFailure"));
    match (failing, existing) {
        (None, None) => {}
        (None, Some(index)) => {
            conditions.remove(index);
        }
        // The message may name a different generated pod each time, so update only for a new reason.
        (Some(_), Some(index)) if conditions[index].reason.as_deref() == Some(reason) => {}
        (Some(message), existing) => {
            let condition = ReplicaSetCondition {
                type_: Some("ReplicaFailure".to_owned()),
                status: Some("True".to_owned()),
                reason: Some(reason.to_owned()),
                message: Some(message.to_owned()),
                last_transition_time: Some(Time(input.now)),
            };
            if let Some(index) = existing {
                conditions.remove(index);
            }
            conditions.push(condition);
        }
    }
    (!conditions.is_empty()).then_some(conditions)
}

fn saturating_i32(n: usize) -> i32 {
    i32::try_from(n).unwrap_or(i32::MAX)
}

/// Zero is left out on the wire.
fn non_zero(n: i32) -> Option<i32> {
    (n != 0).then_some(n)
}

#[cfg(test)]
mod tests;
