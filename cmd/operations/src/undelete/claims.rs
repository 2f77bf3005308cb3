//! Finds the claims that restored workloads need, so that none of them starts on a new, empty volume. Pure.

use std::collections::BTreeSet;

use api::{
    cluster_api::trash::DeletedObject,
    json::{int, items},
    meta,
};
use serde_json::Value;

use super::target::{id_of, is_kind};
use crate::{
    backup::manifest::CLAIM,
    migration::{
        ObjectId, group_kind,
        order::{self, Stage},
        volumes::workloads::uses,
    },
};

/// Deletions that are this close count as one, as those of `kubectl delete -f` or of an operator's finalizer.
const RELATED_SECONDS: i64 = 300;
/// No cluster runs more pods of one StatefulSet.
const MAX_REPLICAS: i64 = 10_000;

/// Returns the claims that saved StatefulSets need, and that neither exist nor come back.
pub fn lost<'a>(saved: &'a [Value], existing: &[Value]) -> Vec<(&'a Value, ObjectId)> {
    let present = BTreeSet::from_iter(saved.iter().chain(existing).map(ObjectId::of));
    // The status does not tell which pods have run: a namespace's deletion removes them first.
    let claims = |set: &'a Value| of_templates(set).into_iter().map(move |id| (set, id));
    saved.iter().flat_map(claims).filter(|(_, id)| !present.contains(id)).collect()
}

/// Returns the claims that a StatefulSet would create.
fn of_templates(object: &Value) -> Vec<ObjectId> {
    if group_kind(object) != ("apps", "StatefulSet") {
        return Vec::new();
    }
    let start = int(&object["spec"]["ordinals"], "start").unwrap_or(0);
    let replicas = int(&object["spec"], "replicas").unwrap_or(1).min(MAX_REPLICAS);
    let mut claims = Vec::new();
    for template in items(&object["spec"], "volumeClaimTemplates") {
        for ordinal in start..start + replicas {
            let name = format!("{}-{}-{ordinal}", meta::name(template), meta::name(object));
            claims.push(ObjectId::new(("", CLAIM), meta::namespace(object), &name));
        }
    }
    claims
}

/// Returns the deleted objects that a workload needs beside `present`: the latest of each name.
///
/// A claim that was deleted before its namespace was not wanted any more, unless a StatefulSet would replace it.
pub fn needed_by<'a>(
    (deleted, workload): (&DeletedObject, &Value),
    trash: &'a [DeletedObject],
    present: &BTreeSet<ObjectId>,
) -> Vec<&'a DeletedObject> {
    let stage = order::stage(workload);
    if !matches!(stage, Stage::Workloads | Stage::Custom) {
        return Vec::new();
    }
    let from_templates = of_templates(workload);
    let is_with_namespace = !deleted.namespace_uid.is_empty() && deleted.deleted_with == deleted.namespace_uid;
    let is_needed = |object: &DeletedObject| {
        let is_related = !is_with_namespace && (object.time - deleted.time).abs() <= RELATED_SECONDS;
        if stage == Stage::Custom {
            // The objects between a custom resource and its claims are not kept, so the chain of owners ends early.
            let is_by_controller = object.user.starts_with("system:") && object.user != deleted.user;
            let holds_state = is_kind(object, CLAIM) || is_kind(object, "Secret");
            return holds_state && is_related && is_by_controller && object.revision > deleted.revision;
        }
        let id = id_of(object);
        is_kind(object, CLAIM) && (from_templates.contains(&id) || is_related && uses(workload, &id))
    };
    let is_of_same_namespace = |object: &&DeletedObject| {
        object.namespace == deleted.namespace && ["", &deleted.namespace_uid].contains(&object.namespace_uid.as_str())
    };
    let mut names = BTreeSet::new();
    let needed = trash.iter().rev().filter(is_of_same_namespace).filter(|object| is_needed(object));
    needed.filter(|object| !present.contains(&id_of(object)) && names.insert(id_of(object))).collect()
}
