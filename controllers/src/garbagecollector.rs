//! Garbage collection by owner references: background, foreground and orphan deletion. Pure.

pub(crate) mod controller;
pub mod event_limit;
pub mod graph;

use client::{DeleteOptions, Metadata, Preconditions, Propagation};
use k8s_openapi::{api::core::v1::ObjectReference, apimachinery::pkg::apis::meta::v1::OwnerReference};
use serde_json::json;

use self::graph::{DeletionState, FOREGROUND, ORPHAN};
use crate::framework::plan::{EventNote, ObjectRef, Plan, Step, Subresource, Write};

/// The state of an owner, confirmed with the API server where it matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerState {
    Alive,
    /// In foreground deletion, waiting for its dependents.
    Waiting,
    /// No object with this UID exists at the referenced location.
    Gone,
    /// Not found, but an object in another namespace has the UID.
    OtherNamespace,
    /// A namespaced kind referenced by a cluster-scoped dependent, which cannot be resolved.
    Unresolvable,
    /// The kind is not served and may return with its CRD. The owner was not seen to be deleted.
    Unknown,
}

/// An object's location and metadata. Despite the name, the controller also fetches owners in this form.
#[derive(Clone, Debug, PartialEq)]
pub struct Dependent {
    pub target: ObjectRef,
    pub metadata: Metadata,
}

pub struct Input<'a> {
    pub target: ObjectRef,
    /// Freshly read from the API server.
    pub metadata: &'a Metadata,
    /// The state of each of `metadata.owner_references`, in order.
    pub owners: &'a [OwnerState],
    /// The object's dependents. Needed while it is orphaning or in foreground deletion, or its owner is waiting.
    pub dependents: &'a [Dependent],
    /// Whether the object is part of a foreground deletion cycle.
    pub wait_graph: WaitGraph,
}

/// Whether a foreground deletion can complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitGraph {
    Acyclic,
    /// The object transitively waits for itself.
    Cyclic,
}

pub fn plan(input: &Input<'_>) -> Plan {
    match DeletionState::of(input.metadata) {
        DeletionState::Orphaning => orphan(input),
        DeletionState::Foreground => finish_foreground(input),
        DeletionState::Terminating => Plan::nothing(),
        DeletionState::Alive => collect_if_unowned(input),
    }
}

/// Deletes an object without live owners. If a live owner remains, only removes the dangling references.
fn collect_if_unowned(input: &Input<'_>) -> Plan {
    let any_owner = |state: OwnerState| input.owners.contains(&state);
    let warnings = warn_invalid_namespace(input);
    // Leave the object alone if an owner cannot be resolved.
    if any_owner(OwnerState::Unresolvable)
        || any_owner(OwnerState::Unknown)
        || input.owners.iter().all(|o| *o == OwnerState::Alive)
    {
        return warnings;
    }
    let references = &input.metadata.owner_references;
    if any_owner(OwnerState::Alive) {
        let alive = references.iter().zip(input.owners).filter(|(_, o)| **o == OwnerState::Alive);
        let remaining: Vec<OwnerReference> = alive.map(|(r, _)| r.clone()).collect();
        return warnings.then(single_step(set_owners(&input.target, input.metadata, &remaining)));
    }
    let has_finalizer = |finalizer: &str| input.metadata.finalizers.iter().any(|f| f == finalizer);
    let policy = if any_owner(OwnerState::Waiting) && !input.dependents.is_empty() {
        // Foreground deletion cascades to this object's dependents.
        Propagation::Foreground
    } else if has_finalizer(ORPHAN) {
        Propagation::Orphan
    } else if has_finalizer(FOREGROUND) {
        Propagation::Foreground
    } else {
        Propagation::Background
    };
    let preconditions = Preconditions {
        uid: Some(input.metadata.uid.clone()),
        // Fail if an owner was added in the meantime.
        resource_version: Some(input.metadata.resource_version.clone()),
    };
    let options = DeleteOptions {
        propagation_policy: Some(policy),
        preconditions: Some(preconditions),
        ..DeleteOptions::default()
    };
    warnings.then(single_step(Write::delete(input.target.clone(), options)))
}

/// Records events for owner references that cross namespaces.
fn warn_invalid_namespace(input: &Input<'_>) -> Plan {
    let Metadata { namespace, name, uid, resource_version, .. } = input.metadata;
    let kind = &input.target.resource;
    let object_ref = ObjectReference {
        api_version: Some(kind.api_version()),
        kind: Some(kind.kind.to_string()),
        namespace: Some(namespace.clone()).filter(|n| !n.is_empty()),
        name: Some(name.clone()),
        uid: Some(uid.clone()),
        resource_version: Some(resource_version.clone()),
        field_path: None,
    };
    let owners = input.metadata.owner_references.iter().zip(input.owners);
    let invalid = owners.filter(|(_, state)| matches!(state, OwnerState::OtherNamespace | OwnerState::Unresolvable));
    invalid.fold(Plan::nothing(), |plan, (owner, _)| {
        let OwnerReference { api_version, kind, name, uid, .. } = owner;
        let message = format!(
            "ownerRef [{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}] does not exist in namespace {namespace:?}",
        );
        plan.with_event(object_ref.clone(), EventNote::warning("OwnerRefInvalidNamespace", message))
    })
}

/// Orphans every dependent, then removes the finalizer.
fn orphan(input: &Input<'_>) -> Plan {
    let uid = &input.metadata.uid;
    let owned_dependents =
        input.dependents.iter().filter(|dependent| dependent.metadata.owner_references.iter().any(|o| o.uid == *uid));
    let releases = owned_dependents.map(|dependent| {
        let remaining: Vec<OwnerReference> =
            dependent.metadata.owner_references.iter().filter(|o| o.uid != *uid).cloned().collect();
        set_owners(&dependent.target, &dependent.metadata, &remaining)
    });
    Plan::nothing()
        .then(Step::parallel(releases.collect()))
        .then(Step::parallel(vec![without_finalizer(input, ORPHAN)]))
}

/// Removes the foreground finalizer once no dependent blocks deletion. Dependents are reconciled separately.
fn finish_foreground(input: &Input<'_>) -> Plan {
    let (uid, namespace) = (&input.metadata.uid, &input.metadata.namespace);
    let blocks = |dependent: &Dependent| {
        // A dependent in another namespace cannot refer to this object.
        let is_in_scope = namespace.is_empty() || *namespace == dependent.metadata.namespace;
        is_in_scope
            && dependent.metadata.owner_references.iter().any(|o| o.uid == *uid && o.block_owner_deletion == Some(true))
    };
    if !input.dependents.iter().any(blocks) {
        return single_write(without_finalizer(input, FOREGROUND));
    }
    match input.wait_graph {
        WaitGraph::Acyclic => Plan::nothing(),
        // Break the deadlock by no longer blocking this object's owners.
        WaitGraph::Cyclic => unblock(input),
    }
}

fn unblock(input: &Input<'_>) -> Plan {
    let mut owners = input.metadata.owner_references.clone();
    if owners.iter().all(|o| o.block_owner_deletion != Some(true)) {
        return Plan::nothing();
    }
    owners.iter_mut().for_each(|o| o.block_owner_deletion = Some(false));
    single_write(set_owners(&input.target, input.metadata, &owners))
}

fn single_step(write: Write) -> Step {
    Step::parallel(vec![write])
}

fn single_write(write: Write) -> Plan {
    Plan::nothing().then(single_step(write))
}

fn set_owners(target: &ObjectRef, metadata: &Metadata, owners: &[OwnerReference]) -> Write {
    let patch = json!({ "metadata": {
        "uid": metadata.uid,
        "resourceVersion": metadata.resource_version,
        "ownerReferences": owners,
    }});
    Write::merge(target.clone(), Subresource::Main, patch)
}

fn without_finalizer(input: &Input<'_>, finalizer: &str) -> Write {
    let remaining: Vec<&String> = input.metadata.finalizers.iter().filter(|f| *f != finalizer).collect();
    let patch = json!({ "metadata": {
        "uid": input.metadata.uid,
        "resourceVersion": input.metadata.resource_version,
        "finalizers": remaining,
    }});
    Write::merge(input.target.clone(), Subresource::Main, patch)
}

#[cfg(test)]
mod tests;
