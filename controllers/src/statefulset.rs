//! StatefulSet planning: pods with stable ordinals, names and claims. Pure.

pub(crate) mod controller;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{
    meta::selector::Selector,
    well_known::{POD_INDEX_LABEL, POD_NAME_LABEL},
};
use client::{DeleteOptions, object};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, StatefulSet, StatefulSetStatus},
        core::v1::{
            PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod as WholePod, PodTemplateSpec, Volume,
        },
    },
    apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, OwnerReference},
};
use serde_json::json;
use shared::views::pod::Pod;

use crate::{
    deployment::{Round, resolve_int_or_percent},
    framework::{
        controller_ref,
        history::{History, REVISION_HASH_LABEL, Revisioned},
        plan::{EventNote, ObjectRef, Plan, Step, Subresource, Write, batch_size, earliest, reference, value},
        pod_util::{self, Availability},
    },
};

/// The maximum number of pods that one plan creates under the `Parallel` policy. The next plan creates more.
const MAX_CREATES_PER_SYNC: usize = 500;

impl Revisioned for StatefulSet {
    const LABEL: &'static str = "controller.kubernetes.io/hash";

    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }

    fn selector(&self) -> &LabelSelector {
        &self.spec.selector
    }

    fn revision_history_limit(&self) -> Option<i32> {
        self.spec.revision_history_limit
    }

    fn collision_count(&self) -> i32 {
        self.status.as_ref().and_then(|status| status.collision_count).unwrap_or(0)
    }
}

/// The observed state of one StatefulSet.
pub struct Input<'a> {
    pub set: &'a StatefulSet,
    /// Pods owned or selected by the set. Unrelated pods are ignored.
    pub pods: &'a [Arc<Pod>],
    pub revisions: &'a [Arc<ControllerRevision>],
    /// Claims in its namespace, including all that are named after its templates.
    pub claims: &'a [Arc<PersistentVolumeClaim>],
    /// The error of the last attempt, if it failed.
    pub failure: Option<&'a str>,
    pub now: Timestamp,
}

/// Parses a pod's ordinal from its name.
fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i32> {
    let number = object::name(pod).strip_prefix(object::name(set))?.strip_prefix('-')?;
    number.parse().ok().filter(|ordinal: &i32| ordinal.to_string() == number)
}

pub fn plan(input: &Input<'_>) -> Plan {
    let set = input.set;
    let selector = Selector::from_typed(&set.spec.selector);
    let (owned, adopt_and_release) =
        controller_ref::claim_all(set, &selector, input.pods, |pod| ordinal(set, pod).is_some());
    let plan = Plan::nothing().then(Step::parallel(adopt_and_release));
    if object::is_deleting(set) {
        return plan;
    }
    let history = History::of(set, input.revisions);
    let update = history.name().to_owned();
    let existing = set.status.as_ref().and_then(|status| status.current_revision.clone());
    let current = existing.filter(|name| history.template(name).is_some()).unwrap_or_else(|| update.clone());
    let pods = owned.iter().filter_map(|pod| Some((ordinal(set, pod)?, Arc::clone(pod)))).collect();
    let mut sync = StatefulSetSync {
        input,
        history,
        update_revision: update,
        current_revision: current,
        pods,
        steps: Vec::new(),
        requeue_after: None,
    };
    sync.advance();
    let status = sync.status();
    let write = Write::status(set, &value(&set.status), &value(&status)).into_iter().collect();
    let status = Step::parallel(write);
    let StatefulSetSync { history, steps, requeue_after, current_revision: current, .. } = sync;
    let prune = history.prune(set, |old| {
        let name = object::name(old);
        name == current || owned.iter().any(|pod| object::label(&**pod, REVISION_HASH_LABEL) == Some(name))
    });
    let plan = plan.then(history.writes).requeue_after(requeue_after);
    // After a failure, write the status first, so that a pod write that keeps failing cannot block status updates.
    let (first, last) = if input.failure.is_some() { (vec![status], steps) } else { (steps, vec![status]) };
    first.into_iter().chain(last).chain([prune]).fold(plan, Plan::then)
}

/// The state of one StatefulSet reconcile.
struct StatefulSetSync<'a> {
    input: &'a Input<'a>,
    history: History,
    /// The name of the revision with the set's template.
    update_revision: String,
    /// The name of the revision from which the rollout started.
    current_revision: String,
    /// The set's pods, by ordinal.
    pods: BTreeMap<i32, Arc<Pod>>,
    steps: Vec<Step>,
    requeue_after: Option<Duration>,
}

impl StatefulSetSync<'_> {
    fn is_ordered(&self) -> bool {
        self.input.set.spec.pod_management_policy.as_deref() != Some("Parallel")
    }

    fn first_ordinal(&self) -> i32 {
        self.input.set.spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0)
    }

    /// Returns one past the highest desired ordinal.
    fn end_ordinal(&self) -> i32 {
        self.first_ordinal().saturating_add(self.input.set.spec.replicas.unwrap_or(1))
    }

    /// Returns the lowest ordinal to update, or `None` for the `OnDelete` strategy.
    fn partition(&self) -> Option<i32> {
        let strategy = self.input.set.spec.update_strategy.as_ref();
        let is_rolling = strategy.and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete");
        let partition = strategy.and_then(|strategy| strategy.rolling_update.as_ref()?.partition).unwrap_or(0);
        is_rolling.then(|| self.first_ordinal().saturating_add(partition))
    }

    /// Returns the revision for a new pod with this ordinal.
    fn revision(&self, ordinal: i32) -> &str {
        if self.partition().is_some_and(|partition| ordinal < partition) {
            &self.current_revision
        } else {
            &self.update_revision
        }
    }

    fn is_available(&mut self, pod: &Pod) -> bool {
        let is_healthy = !object::is_deleting(pod) && pod_util::phase(pod) == "Running";
        match pod_util::availability(pod, self.input.set.spec.min_ready_seconds.unwrap_or(0), self.input.now) {
            Availability::Available => is_healthy,
            Availability::In(remaining) => {
                self.requeue_after = earliest(self.requeue_after, Some(remaining));
                false
            }
            Availability::Unready => false,
        }
    }

    fn advance(&mut self) {
        self.apply_claim_retention_policy();
        if self.scale_up() && self.scale_down() {
            self.rolling_update();
        }
    }

    /// Creates missing pods, in order unless the policy is `Parallel`, and deletes finished ones so that they are
    /// re-created. Returns whether the scale-down may proceed.
    fn scale_up(&mut self) -> bool {
        let (mut created, mut batch) = (0, None);
        for ordinal in self.first_ordinal()..self.end_ordinal() {
            let Some(pod) = self.pods.get(&ordinal).cloned() else {
                if created == *batch.get_or_insert_with(|| batch_size(&self.input.set.spec, MAX_CREATES_PER_SYNC)) {
                    return false;
                }
                created += usize::from(self.create(ordinal));
                if self.is_ordered() {
                    return false;
                }
                continue;
            };
            if pod_util::node(&pod).is_empty() {
                // Its claims may have been deleted in the meantime.
                self.ensure_claims(ordinal);
            }
            let is_outdated =
                self.partition().is_some() && object::label(&*pod, REVISION_HASH_LABEL) != Some(self.revision(ordinal));
            if !object::is_deleting(&*pod) {
                if pod_util::is_finished(&pod) {
                    self.delete(&pod);
                } else if is_outdated && has_not_started(&pod) {
                    // Replace an outdated pod that never started without waiting for the rollout. The precondition
                    // makes the deletion fail if the kubelet has reported a start in the meantime.
                    self.delete_with(&pod, DeleteOptions::unchanged(&pod.metadata));
                } else {
                    self.restore_identity(ordinal, &pod);
                }
            }
            if self.is_ordered() && !self.is_available(&pod) {
                return false;
            }
        }
        true
    }

    /// Deletes pods outside the ordinal range, highest first. Returns whether the rolling update may proceed.
    fn scale_down(&mut self) -> bool {
        let desired = self.first_ordinal()..self.end_ordinal();
        let condemned = self.pods.iter().rev().filter(|(ordinal, _)| !desired.contains(ordinal));
        let condemned: Vec<Arc<Pod>> = condemned.map(|(_, pod)| Arc::clone(pod)).collect();
        if !self.is_ordered() {
            condemned.iter().filter(|pod| !object::is_deleting(&***pod)).for_each(|pod| self.delete(pod));
            return true;
        }
        let Some((highest, lower)) = condemned.split_first() else { return true };
        // An unavailable pod is deleted only if it is the lowest unavailable one. `scale_up` has checked the desired pods.
        let may_delete = self.is_available(highest) || lower.iter().all(|pod| self.is_available(pod));
        if may_delete && !object::is_deleting(&**highest) {
            self.delete(highest);
        }
        false
    }

    /// Restores the label by which per-pod Services select a pod, as after the adoption of a pod without it.
    fn restore_identity(&mut self, ordinal: i32, pod: &Pod) {
        let name = object::name(pod);
        if object::label(pod, POD_NAME_LABEL) != Some(name) {
            let labels = json!({POD_NAME_LABEL: name, POD_INDEX_LABEL: ordinal.to_string()});
            let patch = json!({"metadata": {"uid": object::uid(pod), "labels": labels}});
            self.steps.push(Step::parallel(vec![Write::merge(ObjectRef::of(pod), Subresource::Main, patch)]));
        }
    }

    /// Replaces pods of old revisions, highest first, within `maxUnavailable`. Unavailable pods are replaced
    /// regardless.
    fn rolling_update(&mut self) {
        let Some(partition) = self.partition() else { return };
        let set = self.input.set;
        let rolling = set.spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
        let max_unavailable = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
        let mut unavailable_budget = max_unavailable
            .map_or(1, |max_unavailable| {
                resolve_int_or_percent(max_unavailable, set.spec.replicas.unwrap_or(1), Round::Down)
            })
            .max(1);
        let mut outdated = Vec::new();
        for ordinal in (self.first_ordinal()..self.end_ordinal()).rev() {
            let pod = self.pods.get(&ordinal).cloned();
            let is_healthy = pod.as_ref().is_some_and(|pod| self.is_available(pod));
            unavailable_budget -= i32::from(!is_healthy);
            let has_old_revision =
                |pod: &Arc<Pod>| object::label(&**pod, REVISION_HASH_LABEL) != Some(&self.update_revision);
            outdated
                .extend(pod.filter(|pod| ordinal >= partition && has_old_revision(pod)).map(|pod| (pod, is_healthy)));
        }
        for (pod, is_healthy) in outdated.iter().filter(|(pod, _)| !object::is_deleting(&**pod)) {
            if *is_healthy && unavailable_budget <= 0 {
                continue;
            }
            unavailable_budget -= i32::from(*is_healthy);
            self.delete(pod);
        }
    }

    /// Creates a pod's missing claims. Returns whether the pod may use the existing ones.
    fn ensure_claims(&mut self, ordinal: i32) -> bool {
        let (input, set) = (self.input, self.input.set);
        let name = format!("{}-{ordinal}", object::name(set));
        let existing = |name: &str| input.claims.iter().find(|claim| object::name(&***claim) == name);
        let mut may_reuse = true;
        let mut missing = Vec::new();
        for claim in claims(set, ordinal) {
            let Some(existing) = existing(object::name(&claim)) else {
                let (claim_name, subject) =
                    (object::name(&claim), format!("Pod {name} in StatefulSet {}", object::name(set)));
                missing.push(Write::create(&claim).with_events(
                    reference(set),
                    Some(EventNote::normal("SuccessfulCreate", format!("Create Claim {claim_name} {subject} success"))),
                    Some(EventNote::warning(
                        "FailedCreate",
                        format!("Create Claim {claim_name} for {subject} failed error: {{}}"),
                    )),
                ));
                continue;
            };
            // Wait if the claim is terminating, or is owned by an earlier pod of the same name and so is about to be
            // garbage collected.
            may_reuse &= !object::is_deleting(&**existing) && !owners(existing).any(|owner| is_pod(owner, &name));
        }
        self.steps.push(Step::parallel(missing));
        may_reuse
    }

    /// Returns false if the pod has to wait for its claims.
    fn create(&mut self, ordinal: i32) -> bool {
        if !self.ensure_claims(ordinal) {
            return false;
        }
        let revision = self.revision(ordinal).to_owned();
        let template = self.history.template(&revision).unwrap_or_else(|| self.input.set.spec.template.clone());
        let pod = new_pod(self.input.set, template, ordinal, revision);
        let (set, name) = (self.input.set, object::name(&pod).to_owned());
        let subject = format!("Pod {name} in StatefulSet {}", object::name(set));
        let create = Write::create(&pod).with_events(
            reference(set),
            Some(EventNote::normal("SuccessfulCreate", format!("Create {subject} successful"))),
            Some(EventNote::warning("FailedCreate", format!("Create {subject} failed error: {{}}"))),
        );
        self.steps.push(Step::parallel(vec![create]));
        true
    }

    fn delete(&mut self, pod: &Pod) {
        self.delete_with(pod, DeleteOptions::uid(object::uid(pod)));
    }

    fn delete_with(&mut self, pod: &Pod, options: DeleteOptions) {
        let subject = format!("Pod {} in StatefulSet {}", object::name(pod), object::name(self.input.set));
        let delete = Write::delete(ObjectRef::of(pod), options).with_events(
            reference(self.input.set),
            Some(EventNote::normal("SuccessfulDelete", format!("Delete {subject} successful"))),
            Some(EventNote::warning("FailedDelete", format!("Delete {subject} failed error: {{}}"))),
        );
        self.steps.push(Step::parallel(vec![delete]));
    }

    /// Applies the claim retention policy before pods are deleted, by making the set, the condemned pod or nothing the
    /// claim's owner. The garbage collector does the rest.
    fn apply_claim_retention_policy(&mut self) {
        let (set, desired_ordinals) = (self.input.set, self.first_ordinal()..self.end_ordinal());
        let policy = set.spec.persistent_volume_claim_retention_policy.as_ref();
        let delete_with_pod = policy.and_then(|policy| policy.when_scaled.as_deref()) == Some("Delete");
        let mut writes = Vec::new();
        for (ordinal, pod) in &self.pods {
            for desired in claims(set, *ordinal) {
                let existing = self.input.claims.iter().find(|it| object::name(&***it) == object::name(&desired));
                let Some(existing) = existing.filter(|existing| !object::is_deleting(&***existing)) else { continue };
                // Leave alone a claim owned by an earlier set or pod of the same name.
                let is_set = |owner: &OwnerReference| owner.kind == "StatefulSet" && owner.name == object::name(set);
                let is_stale = |owner: &OwnerReference| {
                    is_set(owner) && owner.uid != object::uid(set)
                        || is_pod(owner, object::name(&**pod)) && owner.uid != object::uid(&**pod)
                };
                if owners(existing).any(is_stale) {
                    continue;
                }
                let others = owners(existing).filter(|owner| !is_set(owner) && !is_pod(owner, object::name(&**pod)));
                let mut new_owners: Vec<OwnerReference> = others.cloned().collect();
                new_owners.extend(match delete_with_pod && !desired_ordinals.contains(ordinal) {
                    // The claim has another controller, and there can be only one.
                    _ if new_owners.iter().any(|owner| owner.controller == Some(true)) => Vec::new(),
                    true => vec![object::owner_reference(&**pod)],
                    false => owners(&desired).cloned().collect(),
                });
                if !owners(existing).eq(&new_owners) {
                    let version = &existing.metadata.resource_version;
                    let patch = json!({"metadata": {"resourceVersion": version, "ownerReferences": new_owners}});
                    writes.push(Write::merge(ObjectRef::of(&**existing), Subresource::Main, patch));
                }
            }
        }
        self.steps.push(Step::parallel(writes));
    }

    fn status(&mut self) -> StatefulSetStatus {
        let (set, pods) = (self.input.set, self.pods.values().cloned().collect::<Vec<_>>());
        let count_at_revision = |revision: &str| {
            let is_counted = |pod: &&Arc<Pod>| {
                !object::is_deleting(&***pod) && object::label(&***pod, REVISION_HASH_LABEL) == Some(revision)
            };
            i32::try_from(pods.iter().filter(is_counted).count()).unwrap_or(i32::MAX)
        };
        let (mut current, updated) =
            (count_at_revision(&self.current_revision), count_at_revision(&self.update_revision));
        let ready = pods.iter().filter(|pod| pod_util::phase(pod) == "Running" && pod_util::is_ready(pod)).count();
        let ready = i32::try_from(ready).unwrap_or(i32::MAX);
        let available = pods.iter().filter(|pod| self.is_available(pod)).count();
        let replicas = i32::try_from(pods.len()).unwrap_or(i32::MAX);
        // The rollout is complete, so the update revision becomes the current one.
        let desired = self.end_ordinal() - self.first_ordinal();
        if [replicas, updated, ready] == [desired; 3] {
            (self.current_revision, current) = (self.update_revision.clone(), updated);
        }
        let non_zero = |count: i32| (count != 0).then_some(count);
        StatefulSetStatus {
            available_replicas: Some(i32::try_from(available).unwrap_or(i32::MAX)),
            collision_count: Some(self.input.set.collision_count()),
            conditions: set.status.as_ref().and_then(|old| old.conditions.clone()),
            current_replicas: non_zero(current),
            current_revision: Some(self.current_revision.clone()),
            observed_generation: set.metadata.generation,
            ready_replicas: non_zero(ready),
            replicas,
            update_revision: Some(self.update_revision.clone()),
            updated_replicas: non_zero(updated),
        }
    }
}

/// Whether it is known that none of the pod's containers has ever run. A pod is also Pending while an init container
/// restores or migrates its data.
fn has_not_started(pod: &Pod) -> bool {
    let is_status_known = pod_util::node(pod).is_empty() || pod_util::container_statuses(pod).next().is_some();
    pod_util::phase(pod) == "Pending"
        && is_status_known
        && !pod_util::container_statuses(pod).any(|container| container.has_started())
}

fn owners(claim: &PersistentVolumeClaim) -> impl Iterator<Item = &OwnerReference> {
    claim.metadata.owner_references.iter().flatten()
}

fn is_pod(owner: &OwnerReference, name: &str) -> bool {
    owner.kind == "Pod" && owner.name == name
}

/// Returns whether a claim name belongs to one of the set's pods.
pub fn has_claim(set: &StatefulSet, name: &str) -> bool {
    let templates = set.spec.volume_claim_templates.iter().flatten();
    let mut prefixes = templates.map(|template| format!("{}-{}-", object::name(template), object::name(set)));
    prefixes.any(|prefix| name.strip_prefix(&prefix).is_some_and(|number| number.parse::<i32>().is_ok()))
}

/// Returns the claims of the pod with this ordinal.
fn claims(set: &StatefulSet, ordinal: i32) -> impl Iterator<Item = PersistentVolumeClaim> {
    let templates = set.spec.volume_claim_templates.iter().flatten();
    templates.map(move |template| {
        let mut claim = template.clone();
        let (name, template_meta) = (object::name(template).to_owned(), template.metadata.clone());
        let mut labels = template_meta.labels.unwrap_or_default();
        labels.extend(set.spec.selector.match_labels.clone().unwrap_or_default());
        let policy = set.spec.persistent_volume_claim_retention_policy.as_ref();
        let delete_with_set = policy.and_then(|policy| policy.when_deleted.as_deref()) == Some("Delete");
        claim.metadata = ObjectMeta {
            name: Some(format!("{name}-{}-{ordinal}", object::name(set))),
            namespace: set.metadata.namespace.clone(),
            labels: Some(labels),
            annotations: template_meta.annotations,
            owner_references: delete_with_set.then(|| vec![object::controller_reference(set)]),
            ..ObjectMeta::default()
        };
        claim.status = None;
        claim
    })
}

fn new_pod(set: &StatefulSet, template: PodTemplateSpec, ordinal: i32, revision: String) -> WholePod {
    let template_meta = template.metadata.unwrap_or_default();
    let name = format!("{}-{ordinal}", object::name(set));
    let mut labels = template_meta.labels.unwrap_or_default();
    labels.insert(REVISION_HASH_LABEL.to_owned(), revision);
    labels.insert(POD_NAME_LABEL.to_owned(), name.clone());
    labels.insert(POD_INDEX_LABEL.to_owned(), ordinal.to_string());
    let metadata = ObjectMeta {
        name: Some(name.clone()),
        // Unused for naming, since `name` is set. It gives the set's pods a common `generateName`, like the pods of
        // other workloads.
        generate_name: Some(format!("{}-", object::name(set))),
        namespace: set.metadata.namespace.clone(),
        labels: Some(labels),
        annotations: template_meta.annotations,
        finalizers: template_meta.finalizers,
        owner_references: Some(vec![object::controller_reference(set)]),
        ..ObjectMeta::default()
    };
    let mut spec = template.spec.unwrap_or_default();
    spec.hostname = Some(name);
    spec.subdomain = set.spec.service_name.clone().filter(|name| !name.is_empty());
    let templates = set.spec.volume_claim_templates.iter().flatten();
    for (template, claim) in templates.zip(claims(set, ordinal)) {
        let (name, claim) = (object::name(template), object::name(&claim).to_owned());
        let volumes = spec.volumes.get_or_insert_default();
        volumes.retain(|volume| volume.name != name);
        let source = PersistentVolumeClaimVolumeSource { claim_name: claim, read_only: None };
        volumes.push(Volume { name: name.to_owned(), persistent_volume_claim: Some(source), ..Volume::default() });
    }
    WholePod { metadata, spec: Some(spec), status: None }
}

#[cfg(test)]
mod tests;
