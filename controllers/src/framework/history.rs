//! ControllerRevision history of StatefulSets and DaemonSets, which `kubectl rollout` uses. Pure.

use std::{cmp::Reverse, sync::Arc};

use api::meta::selector::Selector;
use client::{DeleteOptions, Object, object};
use k8s_openapi::{
    api::{apps::v1::ControllerRevision, core::v1::PodTemplateSpec},
    apimachinery::pkg::{
        apis::meta::v1::{LabelSelector, ObjectMeta},
        runtime::RawExtension,
    },
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::framework::{
    controller_ref,
    plan::{ObjectRef, Step, Subresource, Write, value},
};

/// The pod label that identifies its template revision.
pub const REVISION_HASH_LABEL: &str = "controller-revision-hash";

/// Letters and digits that form no words and are hard to mistake for one another.
const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
const HASH_LENGTH: usize = 10;
/// The default `revisionHistoryLimit`.
const DEFAULT_HISTORY_LIMIT: usize = 10;

/// Returns a short, stable hash of a template. `collisions` changes it after a name collision.
pub fn hash(template: &PodTemplateSpec, collisions: i32) -> String {
    let mut digest = Sha256::new();
    // Struct fields and sorted maps serialize in one order only, so equal templates give equal bytes.
    digest.update(value(template).to_string());
    digest.update(collisions.to_be_bytes());
    let digest = digest.finalize();
    digest.iter().take(HASH_LENGTH).map(|b| char::from(ALPHABET[usize::from(*b) % ALPHABET.len()])).collect()
}

/// A workload with a revision history.
pub trait Revisioned: Object {
    /// The ControllerRevision label that holds its hash.
    const LABEL: &'static str;
    fn template(&self) -> &PodTemplateSpec;
    fn selector(&self) -> &LabelSelector;
    fn revision_history_limit(&self) -> Option<i32>;
    fn collision_count(&self) -> i32;
}

/// The revisions of one set.
pub struct History {
    /// Oldest first.
    revisions: Vec<Arc<ControllerRevision>>,
    /// The revision with the current template, possibly not yet created.
    pub current: ControllerRevision,
    /// The writes that adopt, create or renumber revisions.
    pub writes: Step,
}

impl History {
    pub fn of<S: Revisioned>(set: &S, revisions: &[Arc<ControllerRevision>]) -> History {
        let selector = Selector::from_typed(set.selector());
        let (mut owned, mut writes) = controller_ref::claim_all(set, &selector, revisions, |_| true);
        owned.sort_by_key(|revision| (revision.revision, revision.metadata.creation_timestamp.clone()));
        let data = data(set.template());
        let last = owned.last().and_then(|revision| revision.revision).unwrap_or(0);
        let next = last.saturating_add(1);
        // Among equal revisions, use the newest.
        let existing = owned.iter().rfind(|revision| revision.data.0 == data).map(|revision| (**revision).clone());
        let mut current = existing.unwrap_or_else(|| {
            let new = new_revision(set, data, next);
            writes.push(Write::create(&new));
            new
        });
        // A rollback gives the old revision the next number.
        if current.revision.is_none_or(|number| number < last) {
            current.revision = Some(next);
            writes.push(Write::merge(ObjectRef::of(&current), Subresource::Main, json!({"revision": next})));
        }
        History { revisions: owned, current, writes: Step::parallel(writes) }
    }

    pub fn name(&self) -> &str {
        object::name(&self.current)
    }

    /// Returns the template of the named revision.
    pub fn template(&self, name: &str) -> Option<PodTemplateSpec> {
        let revision = self.revisions.iter().find(|revision| object::name(&***revision) == name)?;
        object::from_value(revision.data.0.pointer("/spec/template")?).ok()
    }

    /// Deletes the oldest unused revisions beyond the limit.
    pub fn prune<S: Revisioned>(&self, set: &S, is_used: impl Fn(&ControllerRevision) -> bool) -> Step {
        let limit =
            set.revision_history_limit().and_then(|limit| usize::try_from(limit).ok()).unwrap_or(DEFAULT_HISTORY_LIMIT);
        let is_unused =
            |revision: &&Arc<ControllerRevision>| object::name(&***revision) != self.name() && !is_used(revision);
        let mut old: Vec<&Arc<ControllerRevision>> = self.revisions.iter().filter(is_unused).collect();
        old.sort_by_key(|revision| Reverse(revision.revision));
        let deletes = old
            .into_iter()
            .skip(limit)
            .map(|revision| Write::delete(ObjectRef::of(&**revision), DeleteOptions::uid(object::uid(&**revision))));
        Step::parallel(deletes.collect())
    }
}

/// Returns the patch that restores a template.
fn data(template: &PodTemplateSpec) -> Value {
    let mut template = value(template);
    template["$patch"] = "replace".into();
    json!({"spec": {"template": template}})
}

fn new_revision<S: Revisioned>(set: &S, data: Value, number: i64) -> ControllerRevision {
    let hash = hash(set.template(), set.collision_count());
    let mut labels = set.template().metadata.as_ref().and_then(|meta| meta.labels.clone()).unwrap_or_default();
    labels.insert(S::LABEL.to_owned(), hash.clone());
    let metadata = ObjectMeta {
        name: Some(format!("{}-{hash}", object::name(set))),
        namespace: set.meta().namespace.clone(),
        labels: Some(labels),
        annotations: set.meta().annotations.clone(),
        owner_references: Some(vec![object::controller_reference(set)]),
        ..ObjectMeta::default()
    };
    ControllerRevision { metadata, data: RawExtension(data), revision: Some(number) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::template;

    #[test]
    fn hash_is_stable_and_distinguishes_templates() {
        let first = hash(&template("web", "nginx:1"), 0);
        assert_eq!(first, hash(&template("web", "nginx:1"), 0));
        assert_ne!(first, hash(&template("web", "nginx:2"), 0));
        assert_ne!(first, hash(&template("web", "nginx:1"), 1));
        assert_eq!(first.len(), HASH_LENGTH);
        assert!(first.bytes().all(|b| ALPHABET.contains(&b)));
    }
}
