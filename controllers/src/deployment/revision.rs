//! Identifies the ReplicaSet with the current template, names new ones, and assigns revisions.

use api::{
    meta::selector::Labels,
    well_known::{LAST_APPLIED_ANNOTATION, REVISION_ANNOTATION},
};
use client::object;
use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet, ReplicaSetSpec},
        core::v1::PodTemplateSpec,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use super::{PlannedSet, Rollout};
use crate::framework::history::hash;

const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";
const POD_TEMPLATE_HASH_LABEL: &str = "pod-template-hash";

/// Deployment annotations that are not copied to ReplicaSets.
const ANNOTATIONS_TO_SKIP: &[&str] = &[
    LAST_APPLIED_ANNOTATION,
    REVISION_ANNOTATION,
    REVISION_HISTORY,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
    "deprecated.deployment.rollback.to",
];

/// Size limit of the revision history annotation. The oldest revisions are dropped first.
const MAX_HISTORY_BYTES: usize = 2000;

fn template_hash(deployment: &Deployment) -> String {
    let collisions = deployment.status.as_ref().and_then(|s| s.collision_count).unwrap_or(0);
    hash(&deployment.spec.template, collisions)
}

/// Returns the name for a new ReplicaSet with the current template.
pub fn new_name(deployment: &Deployment) -> String {
    format!("{}-{}", object::name(deployment), template_hash(deployment))
}

/// Returns whether the ReplicaSet has the Deployment's current template.
pub fn has_template(set: &ReplicaSet, deployment: &Deployment) -> bool {
    let Some(template) = &set.spec.template else { return false };
    let desired = &deployment.spec.template;
    template.spec == desired.spec && meta_without_hash(template) == meta_without_hash(desired)
}

/// Returns the template's metadata without `pod-template-hash`.
fn meta_without_hash(template: &PodTemplateSpec) -> ObjectMeta {
    let mut meta = template.metadata.clone().unwrap_or_default();
    if let Some(labels) = &mut meta.labels {
        labels.remove(POD_TEMPLATE_HASH_LABEL);
    }
    meta.labels = meta.labels.filter(|l| !l.is_empty());
    meta.annotations = meta.annotations.filter(|a| !a.is_empty());
    meta
}

pub fn revision_of(set: &ReplicaSet) -> i64 {
    object::annotation(set, REVISION_ANNOTATION).and_then(|r| r.parse().ok()).unwrap_or(0)
}

/// Sets the `desired-replicas` and `max-replicas` annotations.
pub fn annotate_replicas(meta: &mut ObjectMeta, desired: i32, max_replicas: i32) {
    let annotations = meta.annotations.get_or_insert_default();
    annotations.insert(DESIRED_REPLICAS.to_owned(), desired.to_string());
    annotations.insert(MAX_REPLICAS.to_owned(), max_replicas.to_string());
}

/// Returns the Deployment's size at the time the ReplicaSet was last scaled.
pub fn annotated_desired(set: &ReplicaSet) -> Option<i32> {
    object::annotation(set, DESIRED_REPLICAS)?.parse().ok()
}

pub fn annotated_max(set: &ReplicaSet) -> Option<i32> {
    object::annotation(set, MAX_REPLICAS)?.parse().ok()
}

pub fn new_set(deployment: &Deployment, size: i32, revision: i64) -> ReplicaSet {
    let spec = deployment.spec.clone();
    let hash = template_hash(deployment);
    let mut template = spec.template;
    let template_meta = template.metadata.get_or_insert_default();
    let labels = template_meta.labels.get_or_insert_default();
    labels.insert(POD_TEMPLATE_HASH_LABEL.to_owned(), hash.clone());
    let mut selector = spec.selector;
    selector.match_labels.get_or_insert_default().insert(POD_TEMPLATE_HASH_LABEL.to_owned(), hash);
    let mut annotations = annotations_to_copy(deployment);
    annotations.insert(REVISION_ANNOTATION.to_owned(), revision.to_string());
    let metadata = ObjectMeta {
        name: Some(new_name(deployment)),
        namespace: deployment.metadata.namespace.clone(),
        labels: Some(labels.clone()),
        annotations: Some(annotations),
        owner_references: Some(vec![object::controller_reference(deployment)]),
        ..ObjectMeta::default()
    };
    let spec = ReplicaSetSpec {
        replicas: Some(size),
        min_ready_seconds: spec.min_ready_seconds,
        selector,
        template: Some(template),
    };
    ReplicaSet { metadata, spec, status: None }
}

/// Returns the annotations to copy to the new ReplicaSet, notably the change cause.
fn annotations_to_copy(deployment: &Deployment) -> Labels {
    let annotations = deployment.metadata.annotations.iter().flatten();
    annotations
        .filter(|(k, _)| !ANNOTATIONS_TO_SKIP.contains(&k.as_str()))
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect()
}

impl Rollout<'_> {
    /// Returns the highest old revision plus one.
    pub(super) fn next_revision(&self) -> i64 {
        self.old().map(|(_, entry)| revision_of(&entry.set)).max().unwrap_or(0).saturating_add(1)
    }

    /// Updates the new ReplicaSet's revision and annotations. After a rollback it gets a new revision and records its
    /// former ones.
    pub(super) fn update_new_revision(&mut self) {
        let next = self.next_revision();
        let copied = annotations_to_copy(self.deployment);
        let min_ready = self.deployment.spec.min_ready_seconds.filter(|s| *s != 0);
        let Some(index) = self.new else { return };
        let PlannedSet { set, .. } = &mut self.sets[index];
        let previous = revision_of(set);
        let annotations = set.metadata.annotations.get_or_insert_default();
        annotations.extend(copied);
        if previous < next {
            if previous > 0 {
                let history = annotations.entry(REVISION_HISTORY.to_owned()).or_default();
                append_history(history, previous);
            }
            annotations.insert(REVISION_ANNOTATION.to_owned(), next.to_string());
        }
        let spec = &mut set.spec;
        if spec.min_ready_seconds.filter(|s| *s != 0) != min_ready {
            spec.min_ready_seconds = min_ready;
        }
    }
}

fn append_history(history: &mut String, number: i64) {
    if !history.is_empty() {
        history.push(',');
    }
    history.push_str(&number.to_string());
    while history.len() > MAX_HISTORY_BYTES {
        let cut = history.find(',').map_or(history.len(), |index| index + 1);
        history.drain(..cut);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_history_is_bounded() {
        let mut history = String::new();
        for number in 1..2000 {
            append_history(&mut history, number);
        }
        assert!(history.len() <= MAX_HISTORY_BYTES && history.ends_with(",1999"), "{history}");
    }
}
