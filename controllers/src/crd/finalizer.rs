//! The CRD finalizer: deletes all custom resources, in every namespace, before their CRD.

use std::collections::BTreeSet;

use client::{Metadata, object};
use jiff::Timestamp;
use serde_json::json;

use super::{ConditionUpdate, Crd};
use crate::framework::plan::{ObjectRef, Plan, Resource, Step, Subresource, Write};

/// Blocks deletion of a CRD until no custom resources remain. The API server adds it on delete.
const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// Maximum number of finalizers listed in a condition message.
const MAX_LISTED_FINALIZERS: usize = 5;

/// The custom resources that remain.
#[derive(Clone, Debug, PartialEq)]
pub enum Remaining {
    /// The resource was never served, so no objects exist.
    NeverEstablished,
    /// The name is that of a built-in resource, whose objects must stay.
    BuiltIn,
    /// The resource is not served now, so it cannot be listed.
    NotServed,
    Objects(Resource, Vec<Metadata>),
}

pub struct Input<'a> {
    pub crd: &'a Crd,
    pub remaining: &'a Remaining,
    pub now: Timestamp,
}

pub fn plan(input: &Input<'_>) -> Plan {
    let has_finalizer = finalizers(input.crd).any(|finalizer| finalizer == CLEANUP_FINALIZER);
    if !object::is_deleting(input.crd) || !has_finalizer {
        return Plan::nothing();
    }
    match input.remaining {
        Remaining::NeverEstablished => finish(input, "NeverEstablished", "resource was never established"),
        Remaining::BuiltIn => {
            finish(input, "OverlappingBuiltInResource", "instances overlap with built-in resources in storage")
        }
        Remaining::Objects(_, objects) if objects.is_empty() => {
            finish(input, "InstanceDeletionCompleted", "removed all instances")
        }
        // No requeue is needed: once the resource is served, events for its objects trigger another reconcile.
        Remaining::NotServed => {
            let message = "cannot delete instances: the resource is not served".to_owned();
            Plan::nothing().then(terminating(input, true, "InstanceDeletionInProgress", message))
        }
        Remaining::Objects(kind, objects) => {
            let is_deleting = |object: &&Metadata| object.deletion_timestamp.is_some();
            let namespaces: BTreeSet<&str> =
                objects.iter().filter(|o| !is_deleting(o)).map(|o| &*o.namespace).collect();
            let deletes =
                namespaces.iter().map(|namespace| Write::delete_all(ObjectRef::named(kind.clone(), namespace, "")));
            Plan::nothing()
                .then(terminating(input, true, "InstanceDeletionInProgress", describe_remaining(objects)))
                .then(Step::parallel(deletes.collect()))
        }
    }
}

fn finalizers(crd: &Crd) -> impl Iterator<Item = &str> {
    crd.metadata.finalizers.iter().flatten().map(String::as_str)
}

/// Records why the CRD can be deleted and removes the finalizer.
fn finish(input: &Input<'_>, reason: &'static str, message: &str) -> Plan {
    let other_finalizers: Vec<&str> =
        finalizers(input.crd).filter(|finalizer| *finalizer != CLEANUP_FINALIZER).collect();
    // No resourceVersion precondition, because the previous step changes it. This cannot restore a finalizer removed in
    // the meantime: the API server rejects new finalizers on a terminating object, and the next reconcile retries.
    let patch = json!({ "metadata": { "uid": object::uid(input.crd), "finalizers": other_finalizers } });
    // Uses the status subresource, because admission policies and webhooks may reject any update to the CRD.
    let release = Write::merge(ObjectRef::of(input.crd), Subresource::Status, patch);
    Plan::nothing().then(terminating(input, false, reason, message.to_owned())).then(Step::parallel(vec![release]))
}

/// Returns the step that sets the `Terminating` condition.
fn terminating(input: &Input<'_>, is_true: bool, reason: &'static str, message: String) -> Step {
    let condition = ConditionUpdate { type_: "Terminating", is_true, reason, message };
    let status = input.crd.status.clone();
    Step::parallel(input.crd.update_status(status, vec![condition], input.now).into_iter().collect())
}

/// Formats a message such as `3 objects are left, held by example.org/backup`.
fn describe_remaining(objects: &[Metadata]) -> String {
    let finalizers: BTreeSet<&str> = objects.iter().flat_map(|o| &o.finalizers).map(String::as_str).collect();
    let count = match objects.len() {
        1 => "1 object is left".to_owned(),
        count => format!("{count} objects are left"),
    };
    if finalizers.is_empty() {
        return count;
    }
    let listed: Vec<&str> = finalizers.iter().copied().take(MAX_LISTED_FINALIZERS).collect();
    let suffix = if finalizers.len() > MAX_LISTED_FINALIZERS { " and others" } else { "" };
    format!("{count}, held by {}{suffix}", listed.join(", "))
}

#[cfg(test)]
mod tests {
    use kinds::kind::CowStr;
    use serde_json::Value;

    use super::*;
    use crate::{
        framework::plan::Action,
        testing::{at, time},
    };

    const WIDGETS: Resource = Resource {
        group: CowStr::Borrowed("example.org"),
        version: CowStr::Borrowed("v1"),
        kind: CowStr::Borrowed("Widget"),
        plural: CowStr::Borrowed("widgets"),
        namespaced: true,
    };

    fn terminating_crd() -> Crd {
        let crd = json!({"metadata": {"name": "widgets.example.org", "uid": "u", "resourceVersion": "7", "generation": 2,
            "deletionTimestamp": "1970-01-01T00:00:01Z", "finalizers": ["mine.io/hold", CLEANUP_FINALIZER]}});
        serde_json::from_value(crd).expect("a CRD")
    }

    fn widget(namespace: &str, is_deleting: bool, finalizers: &[&str]) -> Metadata {
        Metadata {
            namespace: namespace.to_owned(),
            deletion_timestamp: is_deleting.then(|| time(1)),
            finalizers: finalizers.iter().map(|&finalizer| finalizer.to_owned()).collect(),
            ..Metadata::default()
        }
    }

    fn run(crd: &Crd, remaining: &Remaining) -> Plan {
        plan(&Input { crd, remaining, now: at(9) })
    }

    fn target(crd: &Crd) -> ObjectRef {
        ObjectRef::of(crd)
    }

    /// The expected status write.
    fn status_step(status: &str, reason: &str, message: &str) -> Step {
        let condition = json!({"type": "Terminating", "status": status, "reason": reason, "message": message,
            "lastTransitionTime": "1970-01-01T00:00:09Z", "observedGeneration": 2});
        let patch = json!({"metadata": {"resourceVersion": "7"}, "status": {"conditions": [condition]}});
        Step::parallel(vec![Write::merge(target(&terminating_crd()), Subresource::Status, patch)])
    }

    /// The expected write that removes the cleanup finalizer.
    fn released() -> Step {
        let patch = json!({"metadata": {"uid": "u", "finalizers": ["mine.io/hold"]}});
        Step::parallel(vec![Write::merge(target(&terminating_crd()), Subresource::Status, patch)])
    }

    #[test]
    fn removes_finalizer_after_deleting_all_objects() {
        let delete_step = |namespaces: &[&str]| {
            let deletes =
                namespaces.iter().map(|namespace| Write::delete_all(ObjectRef::named(WIDGETS, namespace, "")));
            Step::parallel(deletes.collect())
        };
        let in_progress = "InstanceDeletionInProgress";
        let cases = [
            (
                Remaining::NeverEstablished,
                vec![status_step("False", "NeverEstablished", "resource was never established"), released()],
            ),
            (
                Remaining::Objects(WIDGETS, Vec::new()),
                vec![status_step("False", "InstanceDeletionCompleted", "removed all instances"), released()],
            ),
            (
                Remaining::NotServed,
                vec![status_step("True", in_progress, "cannot delete instances: the resource is not served")],
            ),
            (
                Remaining::Objects(
                    WIDGETS,
                    vec![
                        widget("b", false, &[]),
                        widget("a", false, &[]),
                        widget("b", false, &[]),
                        widget("c", true, &["x.io/y"]),
                    ],
                ),
                vec![status_step("True", in_progress, "4 objects are left, held by x.io/y"), delete_step(&["a", "b"])],
            ),
            (
                Remaining::Objects(
                    WIDGETS,
                    vec![widget("a", true, &["6", "5", "4"]), widget("a", true, &["3", "2", "1"])],
                ),
                vec![status_step("True", in_progress, "2 objects are left, held by 1, 2, 3, 4, 5 and others")],
            ),
        ];
        for (remaining, steps) in cases {
            assert_eq!(run(&terminating_crd(), &remaining), Plan { steps, ..Plan::default() }, "{remaining:?}");
        }
    }

    #[test]
    fn skips_unnecessary_writes() {
        let remaining = Remaining::Objects(WIDGETS, vec![widget("a", true, &["x.io/y"])]);
        let mut waiting = terminating_crd();
        let first = run(&waiting, &remaining);
        let Action::Merge { patch, .. } = &first.steps[0].writes[0].action else {
            panic!("expected a status patch: {first:?}")
        };
        let mut patched: Value = serde_json::to_value(&waiting).expect("JSON");
        crate::testing::merge(&mut patched, patch);
        waiting = serde_json::from_value(patched).expect("a CRD");
        assert_eq!(run(&waiting, &remaining), Plan::nothing(), "the status is up to date");

        let mut finalized = terminating_crd();
        finalized.metadata.finalizers = Some(vec!["mine.io/hold".into()]);
        let mut not_deleted = terminating_crd();
        not_deleted.metadata.deletion_timestamp = None;
        for crd in [finalized, not_deleted] {
            assert_eq!(run(&crd, &remaining), Plan::nothing(), "{crd:?}");
        }
    }
}
