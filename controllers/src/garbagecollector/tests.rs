use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

use super::*;
use crate::{
    framework::plan::{Action, Resource},
    testing::time,
};

fn metadata(owners: &[&str], finalizer: Option<&str>, deleting: bool) -> Metadata {
    let owner = |uid: &&str| OwnerReference {
        uid: (*uid).into(),
        block_owner_deletion: Some(true),
        ..OwnerReference::default()
    };
    Metadata {
        uid: "me".into(),
        name: "me".into(),
        namespace: "x".into(),
        resource_version: "5".into(),
        owner_references: owners.iter().map(owner).collect(),
        finalizers: finalizer.into_iter().map(Into::into).collect(),
        deletion_timestamp: deleting.then(|| time(1)),
        ..Metadata::default()
    }
}

fn plan_for(metadata: &Metadata, owners: &[OwnerState], dependents: &[Dependent], wait_graph: WaitGraph) -> Plan {
    let target = ObjectRef::named(Resource::of::<Pod>(), "x", "me");
    plan(&Input { target, metadata, owners, dependents, wait_graph })
}

fn run(metadata: &Metadata, owners: &[OwnerState], dependents: &[Dependent]) -> Vec<Action> {
    plan_for(metadata, owners, dependents, WaitGraph::Acyclic).writes().map(|w| w.action.clone()).collect()
}

fn dependent(owner: &str) -> Dependent {
    let target = ObjectRef::named(Resource::of::<Pod>(), "x", "child");
    Dependent { target, metadata: Metadata { uid: "child".into(), ..metadata(&[owner], None, false) } }
}

fn policy(actions: &[Action]) -> Option<Propagation> {
    match actions {
        [Action::Delete { options, .. }] => options.propagation_policy,
        _ => None,
    }
}

fn patched<'a>(action: &'a Action, field: &str) -> &'a Value {
    match action {
        Action::Merge { patch, .. } => &patch["metadata"][field],
        other => panic!("expected a patch: {other:?}"),
    }
}

#[test]
fn deletes_objects_without_live_owner() {
    let single_owner = metadata(&["o"], None, false);
    assert!(run(&single_owner, &[OwnerState::Alive], &[]).is_empty());
    assert_eq!(policy(&run(&single_owner, &[OwnerState::Gone], &[])), Some(Propagation::Background));
    assert_eq!(policy(&run(&single_owner, &[OwnerState::Waiting], &[])), Some(Propagation::Background));
    assert_eq!(policy(&run(&single_owner, &[OwnerState::Waiting], &[dependent("me")])), Some(Propagation::Foreground));
    assert_eq!(
        policy(&run(&metadata(&["o"], Some(ORPHAN), false), &[OwnerState::Gone], &[])),
        Some(Propagation::Orphan)
    );
    let shared = run(&metadata(&["gone", "lives"], None, false), &[OwnerState::Gone, OwnerState::Alive], &[]);
    assert_eq!(patched(&shared[0], "ownerReferences")[0]["uid"], "lives");
    assert_eq!(patched(&shared[0], "resourceVersion"), "5");
    assert!(
        run(&metadata(&["o"], None, true), &[OwnerState::Gone], &[]).is_empty(),
        "a terminating object is not deleted again"
    );
}

/// The outcome in Kubernetes for each combination of owner states.
#[test]
fn mixed_owner_states() {
    use OwnerState::{Alive, Gone, OtherNamespace, Unknown, Unresolvable, Waiting};
    let outcome = |owners: &[OwnerState], dependents: &[Dependent]| {
        let names: Vec<String> = (0..owners.len()).map(|i| format!("o{i}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        match run(&metadata(&names, None, false), owners, dependents).as_slice() {
            [] => "stays".to_owned(),
            [Action::Delete { options, .. }] => format!("{:?}", options.propagation_policy.expect("a policy")),
            [Action::Merge { patch, .. }] => {
                let remaining = patch["metadata"]["ownerReferences"].as_array().expect("a list");
                let remaining: Vec<&str> = remaining.iter().filter_map(|o| o["uid"].as_str()).collect();
                format!("keeps {}", remaining.join(","))
            }
            other => panic!("expected at most one write: {other:?}"),
        }
    };
    let child = [dependent("me")];
    for (owners, dependents, expected) in [
        (&[Alive, Alive][..], &[][..], "stays"),
        (&[Gone, Gone], &[], "Background"),
        (&[Gone, OtherNamespace], &[], "Background"),
        (&[Gone, Waiting], &[], "Background"),
        (&[Gone, Waiting], &child, "Foreground"),
        (&[Gone, Gone], &child, "Background"),
        (&[Alive, Gone], &[], "keeps o0"),
        (&[Waiting, Alive], &child, "keeps o1"),
        (&[OtherNamespace, Alive, Waiting, Alive], &[], "keeps o1,o3"),
        (&[Unresolvable], &[], "stays"),
        (&[Unresolvable, Gone], &[], "stays"),
        (&[Unresolvable, Alive, Gone], &[], "stays"),
        (&[Unknown], &[], "stays"),
        (&[Unknown, Gone, Waiting], &child, "stays"),
    ] {
        assert_eq!(outcome(owners, dependents), expected, "{owners:?}, {} dependents", dependents.len());
    }
}

#[test]
fn warns_about_cross_namespace_owner() {
    let events = |owner: OwnerState| {
        let mut object = metadata(&["o"], None, false);
        let reference = &mut object.owner_references[0];
        (reference.api_version, reference.kind, reference.name) = ("v1".into(), "ConfigMap".into(), "c".into());
        plan_for(&object, &[owner], &[], WaitGraph::Acyclic).events
    };
    for owner in [OwnerState::Alive, OwnerState::Waiting, OwnerState::Gone, OwnerState::Unknown] {
        assert_eq!(events(owner), [], "{owner:?}");
    }
    for owner in [OwnerState::OtherNamespace, OwnerState::Unresolvable] {
        let [events] = events(owner).try_into().expect("one event");
        let note = events.on_success.expect("a note");
        assert_eq!((events.regarding.name.as_deref(), note.reason), (Some("me"), "OwnerRefInvalidNamespace"));
        let message = "ownerRef [v1/ConfigMap, namespace: x, name: c, uid: o] does not exist in namespace \"x\"";
        assert_eq!(note.message, message);
    }
}

#[test]
fn breaks_foreground_deletion_cycle() {
    let waiting = metadata(&["o"], Some(FOREGROUND), true);
    let actions = |metadata: &Metadata| -> Vec<Action> {
        let plan = plan_for(metadata, &[OwnerState::Waiting], &[dependent("me")], WaitGraph::Cyclic);
        plan.writes().map(|w| w.action.clone()).collect()
    };
    let unblock_writes = actions(&waiting);
    assert_eq!(patched(&unblock_writes[0], "ownerReferences")[0]["blockOwnerDeletion"], false);
    assert_eq!(patched(&unblock_writes[0], "ownerReferences")[0]["uid"], "o");
    let mut unblocked = waiting;
    unblocked.owner_references[0].block_owner_deletion = Some(false);
    assert!(actions(&unblocked).is_empty(), "an unblocked object is not patched again");
}

#[test]
fn foreground_waits_for_blocking_dependents() {
    let waiting = metadata(&[], Some(FOREGROUND), true);
    assert!(run(&waiting, &[], &[dependent("me")]).is_empty());
    assert_eq!(patched(&run(&waiting, &[], &[])[0], "finalizers"), &json!([]));
    let mut non_blocking = dependent("me");
    non_blocking.metadata.owner_references[0].block_owner_deletion = None;
    assert_eq!(run(&waiting, &[], &[non_blocking]).len(), 1);
    let mut other_namespace = dependent("me");
    other_namespace.metadata.namespace = "y".into();
    assert_eq!(run(&waiting, &[], &[other_namespace]).len(), 1, "a dependent in another namespace does not block");
}

#[test]
fn orphans_dependents_before_removing_finalizer() {
    let actions = run(&metadata(&[], Some(ORPHAN), true), &[], &[dependent("me")]);
    assert_eq!(patched(&actions[0], "ownerReferences"), &json!([]));
    assert_eq!(patched(&actions[1], "finalizers"), &json!([]));
}
