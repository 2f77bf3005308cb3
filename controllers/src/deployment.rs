//! Deployment planning: rolls out pod templates with one ReplicaSet per template. Pure, except for `controller`.
//!
//! - [`revision`]: identifies, names and numbers the new ReplicaSet
//! - [`rolling`]: sizes the ReplicaSets
//! - [`status`]: computes the Deployment's status
//!
//! Invariant: a rollout never requests more than `replicas + maxSurge` pods, and never takes the reported available
//! pods below `replicas - maxUnavailable`, however far the ReplicaSets lag behind their specs.

pub(crate) mod controller;
mod revision;
mod rolling;
mod status;

#[cfg(test)]
mod simulation;

use std::sync::Arc;

use api::{meta::selector::Selector, well_known::REVISION_ANNOTATION};
use client::{DeleteOptions, object};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use serde_json::json;

use crate::framework::{
    controller_ref::{self, Claim},
    plan::{Action, EventNote, ObjectRef, Plan, Step, Subresource, Write, reference, value},
    pod_util,
};

pub use revision::new_name;
use rolling::Limits;
pub use rolling::{Round, resolve_int_or_percent};
use shared::views::pod::Pod;

/// The observed state of one Deployment.
pub struct Input<'a> {
    pub deployment: &'a Deployment,
    /// ReplicaSets owned or selected by the Deployment.
    pub sets: &'a [Arc<ReplicaSet>],
    /// The ReplicaSet named [`new_name`], regardless of its owner.
    pub same_name_set: Option<&'a ReplicaSet>,
    /// Pods of the ReplicaSets. Only needed for the `Recreate` strategy.
    pub pods: &'a [Arc<Pod>],
    /// The error of the last attempt, if it failed.
    pub failure: Option<&'a str>,
    pub now: Timestamp,
}

/// The Deployment and its ReplicaSets as they will be after the plan is executed.
struct Rollout<'a> {
    deployment: &'a Deployment,
    limits: Limits,
    sets: Vec<PlannedSet>,
    /// Index of the set that has the deployment's template.
    new: Option<usize>,
    /// The new ReplicaSet, if this plan creates it. It is not in `sets`.
    created: Option<ReplicaSet>,
    /// Whether the new ReplicaSet's name is taken, which increments `status.collisionCount`.
    collision: bool,
}

/// One ReplicaSet, as observed and as planned.
struct PlannedSet {
    observed: Arc<ReplicaSet>,
    set: ReplicaSet,
}

impl PlannedSet {
    fn planned_replicas(&self) -> i32 {
        replicas(&self.set)
    }

    /// Returns whether the status reflects the current spec. A stale status is ignored: the pods that it counts may
    /// have been deleted before the spec grew again.
    fn is_observed(&self) -> bool {
        let observed = self.observed.status.as_ref().and_then(|s| s.observed_generation);
        observed.unwrap_or(0) >= self.observed.metadata.generation.unwrap_or(0)
    }

    /// Returns the pods that are known to be available and will stay. The status may still count pods beyond the
    /// observed or planned spec.
    fn available(&self) -> i32 {
        let available = self.observed.status.as_ref().and_then(|s| s.available_replicas).filter(|_| self.is_observed());
        available.unwrap_or(0).min(replicas(&self.observed)).min(self.planned_replicas())
    }

    /// Returns the requested pods that are known to be unavailable.
    fn unavailable(&self) -> i32 {
        if self.is_observed() { self.planned_replicas() - self.available() } else { 0 }
    }
}

fn replicas(set: &ReplicaSet) -> i32 {
    set.spec.replicas.unwrap_or(1)
}

/// Sums replica counts. Saturates, because each ReplicaSet may have up to `i32::MAX` replicas.
fn saturating_sum(counts: impl Iterator<Item = i32>) -> i32 {
    counts.fold(0, i32::saturating_add)
}

fn is_recreate(deployment: &Deployment) -> bool {
    let strategy = deployment.spec.strategy.as_ref();
    strategy.and_then(|s| s.type_.as_deref()) == Some("Recreate")
}

/// Whether [`Input::pods`] matters for this deployment.
pub fn needs_pods(deployment: &Deployment) -> bool {
    is_recreate(deployment)
}

pub fn plan(input: &Input<'_>) -> Plan {
    let deployment = input.deployment;
    let spec = &deployment.spec;
    let selector = Selector::from_typed(&spec.selector);
    // An empty selector would adopt every ReplicaSet in the namespace.
    if selector.is_everything() {
        return Plan::nothing();
    }
    let ClaimedSets { owned, adopting, writes: claims } = claim_sets(input, &selector);
    if adopting {
        // An adopted ReplicaSet may have the current template, so do not create one yet.
        return Plan::nothing().then(Step::parallel(claims));
    }
    let mut rollout = Rollout::new(deployment, owned);
    let deleting = object::is_deleting(deployment);
    let paused = spec.paused.unwrap_or(false);
    if !deleting {
        rollout.update_new_revision();
        if is_recreate(deployment) && !paused {
            // Delete old pods first, even while scaling. The new ReplicaSet then gets the current size.
            rollout.recreate(input);
        } else if paused || rollout.is_scaling() {
            rollout.scale();
        } else {
            rollout.roll(input);
        }
    }
    let cleanup = if deleting { Vec::new() } else { rollout.cleanup(paused) };
    assemble(input, &rollout, claims, cleanup)
}

/// Orders the writes: ownership, ReplicaSets, history cleanup, then status and revision.
fn assemble(input: &Input<'_>, rollout: &Rollout<'_>, claims: Vec<Write>, cleanup: Vec<Write>) -> Plan {
    let (status, next) = status::status(input, rollout);
    let status = Write::status(input.deployment, &value(&input.deployment.status), &value(&status));
    let plan = Plan::nothing().then(Step::parallel(claims)).requeue_after(next);
    if input.failure.is_some() && status.is_some() {
        // The same failure would abort this plan before its last step, so write the status first and then retry.
        return plan.then(Step::parallel(status.into_iter().collect())).then(Step::parallel(rollout.set_writes()));
    }
    let status = match rollout.revision() {
        Some(number) => Some(with_revision_annotation(input.deployment, status, number)),
        None => status,
    };
    let (sets, status) = (Step::parallel(rollout.set_writes()), Step::parallel(status.into_iter().collect()));
    plan.then(sets).then(Step::parallel(cleanup)).then(status)
}

/// Adds the revision annotation to the status write. A separate annotation update would bump the generation.
fn with_revision_annotation(deployment: &Deployment, status: Option<Write>, number: &str) -> Write {
    let mut patch = match status.map(|write| write.action) {
        Some(Action::Merge { patch, .. }) => patch,
        _ => json!({}),
    };
    patch["metadata"] = json!({
        "resourceVersion": deployment.metadata.resource_version,
        "annotations": { REVISION_ANNOTATION: number },
    });
    Write::merge(ObjectRef::of(deployment), Subresource::Status, patch)
}

struct ClaimedSets {
    owned: Vec<Arc<ReplicaSet>>,
    /// Whether any of `writes` adopts a ReplicaSet.
    adopting: bool,
    /// The adoptions and releases.
    writes: Vec<Write>,
}

fn claim_sets(input: &Input<'_>, selector: &Selector) -> ClaimedSets {
    let (mut owned, mut adopting, mut writes) = (Vec::new(), false, Vec::new());
    for set in input.sets {
        match controller_ref::claim(&input.deployment.metadata, selector, &**set) {
            Claim::Owned => owned.push(Arc::clone(set)),
            Claim::Adopt => {
                adopting = true;
                writes.push(controller_ref::adopt(input.deployment, &**set));
            }
            Claim::Release => writes.push(controller_ref::release(input.deployment, &**set)),
            Claim::Foreign => {}
        }
    }
    ClaimedSets { owned, adopting, writes }
}

impl<'a> Rollout<'a> {
    fn new(deployment: &'a Deployment, mut owned: Vec<Arc<ReplicaSet>>) -> Rollout<'a> {
        // Oldest first, the order in which old ReplicaSets scale down.
        owned.sort_by(|a, b| creation_order(a).cmp(&creation_order(b)));
        let new = owned.iter().position(|set| revision::has_template(set, deployment));
        let sets = owned.into_iter().map(|observed| PlannedSet { set: (*observed).clone(), observed }).collect();
        Rollout { deployment, limits: Limits::of(deployment), sets, new, created: None, collision: false }
    }

    fn old(&self) -> impl Iterator<Item = (usize, &PlannedSet)> {
        self.sets.iter().enumerate().filter(|(i, _)| Some(*i) != self.new)
    }

    fn new_planned_set(&self) -> Option<&PlannedSet> {
        self.new.map(|i| &self.sets[i])
    }

    /// Returns the total replicas requested by all ReplicaSets.
    fn total(&self) -> i32 {
        saturating_sum(self.sets.iter().map(PlannedSet::planned_replicas).chain(self.created.as_ref().map(replicas)))
    }

    fn desired(&self) -> i32 {
        self.limits.desired
    }

    /// Resizes a ReplicaSet and annotates it with the Deployment's size, for later proportional scaling.
    fn resize(&mut self, index: usize, size: i32) {
        let (desired, max_replicas) = (self.limits.desired, self.limits.max_replicas());
        let set = &mut self.sets[index].set;
        set.spec.replicas = Some(size);
        revision::annotate_replicas(&mut set.metadata, desired, max_replicas);
    }

    /// Runs the `Recreate` strategy: all old pods must be gone before the first new one is created.
    fn recreate(&mut self, input: &Input<'_>) {
        let mut shrinking = false;
        for index in self.old().map(|(i, _)| i).collect::<Vec<_>>() {
            if self.sets[index].planned_replicas() > 0 {
                self.resize(index, 0);
                shrinking = true;
            }
        }
        if shrinking || self.old_pods_left(input) {
            return;
        }
        match self.new {
            None => self.create_new(input, self.desired()),
            Some(index) if self.sets[index].planned_replicas() != self.desired() => self.resize(index, self.desired()),
            Some(_) => {}
        }
    }

    fn old_pods_left(&self, input: &Input<'_>) -> bool {
        let old: Vec<&str> = self.old().map(|(_, entry)| object::uid(&*entry.observed)).collect();
        let is_owned_by_old = |p: &Pod| object::controller(p).is_some_and(|o| old.contains(&o.uid.as_str()));
        input.pods.iter().any(|p| is_owned_by_old(p) && !pod_util::is_finished(p))
    }

    fn create_new(&mut self, input: &Input<'_>, size: i32) {
        if input.same_name_set.is_some() {
            self.collision = true;
            return;
        }
        let mut set = revision::new_set(self.deployment, size, self.next_revision());
        revision::annotate_replicas(&mut set.metadata, self.limits.desired, self.limits.max_replicas());
        self.created = Some(set);
    }

    /// Returns the writes that create, update and resize ReplicaSets, with their events.
    fn set_writes(&self) -> Vec<Write> {
        let deployment_ref = reference(self.deployment);
        let mut writes = Vec::new();
        if let Some(set) = &self.created {
            let success_event = scaling_event(object::name(set), 0, replicas(set));
            let message = format!("Failed to create new replica set {:?}: {{}}", object::name(set));
            let failure_event = EventNote::warning("ReplicaSetCreateError", message);
            writes.push(Write::create(set).with_events(deployment_ref.clone(), success_event, Some(failure_event)));
        }
        for planned in self.sets.iter().filter(|entry| *entry.observed != entry.set) {
            let success_event =
                scaling_event(object::name(&planned.set), replicas(&planned.observed), planned.planned_replicas());
            writes.push(Write::replace(&planned.set).with_events(deployment_ref.clone(), success_event, None));
        }
        writes
    }

    /// Returns the new ReplicaSet's revision if the Deployment's annotation differs.
    fn revision(&self) -> Option<&str> {
        let set = self.created.as_ref().or_else(|| self.new_planned_set().map(|entry| &entry.set))?;
        let number = object::annotation(set, REVISION_ANNOTATION)?;
        let is_current = object::annotation(self.deployment, REVISION_ANNOTATION) == Some(number);
        (!is_current && !object::is_deleting(self.deployment)).then_some(number)
    }

    /// Deletes old, empty ReplicaSets beyond `revisionHistoryLimit` once the rollout is complete or paused.
    fn cleanup(&self, paused: bool) -> Vec<Write> {
        let limit = self.deployment.spec.revision_history_limit.unwrap_or(10);
        // A limit of `i32::MAX` keeps all revisions. A paused Deployment is cleaned up even in mid-rollout.
        if !paused && !status::is_complete(self) || limit == i32::MAX {
            return Vec::new();
        }
        let limit = usize::try_from(limit).unwrap_or(0);
        let mut old: Vec<&PlannedSet> =
            self.old().map(|(_, entry)| entry).filter(|entry| !object::is_deleting(&*entry.observed)).collect();
        let surplus = old.len().saturating_sub(limit);
        old.sort_by_key(|entry| revision::revision_of(&entry.set));
        let is_idle = |entry: &&&PlannedSet| {
            let status = entry.observed.status.as_ref();
            let is_observed = status.and_then(|s| s.observed_generation) >= entry.observed.metadata.generation;
            entry.planned_replicas() == 0
                && entry.observed == Arc::new(entry.set.clone())
                && status.is_none_or(|s| s.replicas == 0)
                && is_observed
        };
        let removable = old.iter().take(surplus).filter(is_idle);
        removable
            .map(|entry| Write::delete(ObjectRef::of(&entry.set), DeleteOptions::uid(object::uid(&entry.set))))
            .collect()
    }
}

/// Sort key: oldest first, then by name.
fn creation_order(set: &ReplicaSet) -> (Option<Timestamp>, &str) {
    (set.metadata.creation_timestamp.as_ref().map(|t| t.0), object::name(set))
}

fn scaling_event(name: &str, from: i32, to: i32) -> Option<EventNote> {
    let direction = match to.cmp(&from) {
        std::cmp::Ordering::Equal => return None,
        std::cmp::Ordering::Less => "down",
        std::cmp::Ordering::Greater => "up",
    };
    Some(EventNote::normal("ScalingReplicaSet", format!("Scaled {direction} replica set {name} from {from} to {to}")))
}
