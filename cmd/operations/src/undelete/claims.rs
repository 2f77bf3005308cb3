//! Finds the claims, Secrets and ConfigMaps that restored workloads need, so that none starts without its data. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    cluster_api::trash::DeletedObject,
    json::{int, items, str_field},
    meta,
};
use serde_json::Value;

use super::{
    bursts::{self, MAX_GAP_SECONDS},
    target::{id_of, is_kind},
};
use crate::{
    backup::manifest::{CLAIM, VOLUME},
    migration::{
        ObjectId, group_kind,
        object::pod_spec,
        order::{self, Stage},
        volumes::workloads::uses,
    },
};

/// Deletions that are this close count as one, as those of `kubectl delete -f` or of an operator's finalizer.
const RELATED_SECONDS: i64 = 300;
/// No cluster runs more pods of one StatefulSet.
const MAX_REPLICAS: i64 = 10_000;
/// The fields of a pod that refer to a Secret or a ConfigMap.
const REFERENCES: [(&str, [&str; 3]); 2] = [
    ("Secret", ["secret", "secretRef", "secretKeyRef"]),
    ("ConfigMap", ["configMap", "configMapRef", "configMapKeyRef"]),
];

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

/// The deleted objects that the workloads of a deletion can need besides its members.
pub struct Candidates<'a> {
    trash: &'a [DeletedObject],
    /// Into `trash`.
    indices: Vec<usize>,
}

impl<'a> Candidates<'a> {
    pub fn besides(members: &[&DeletedObject], trash: &'a [DeletedObject]) -> Candidates<'a> {
        let is_needable = |object: &DeletedObject| [CLAIM, "Secret", "ConfigMap"].iter().any(|it| is_kind(object, it));
        let taken = members.iter().filter(|member| is_needable(member));
        let taken = BTreeSet::from_iter(taken.map(|it| (&it.kind, &it.namespace, &it.name)));
        let is_candidate =
            |it: &DeletedObject| is_needable(it) && !taken.contains(&(&it.kind, &it.namespace, &it.name));
        Candidates { trash, indices: (0..trash.len()).filter(|index| is_candidate(&trash[*index])).collect() }
    }
}

/// Returns the deleted objects that a workload needs: of each name, the one that it had when it was deleted.
///
/// Leaves out those in `existing`, except for a claim that was replaced after the workload's deletion.
///
/// What was deleted before its namespace was not wanted any more, unless a StatefulSet would replace it. Nor was a
/// Secret that was deleted long before the workload.
pub fn needed_by<'a>(
    (deleted, workload): (&DeletedObject, &Value),
    candidates: &Candidates<'a>,
    existing: &[Value],
) -> Vec<&'a DeletedObject> {
    let trash = candidates.trash;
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
        if is_kind(object, CLAIM) {
            return from_templates.contains(&id) || is_related && uses(workload, &id);
        }
        let is_wanted = !is_with_namespace || object.deleted_with == deleted.deleted_with;
        let is_revoked =
            is_kind(object, "Secret") && !is_with_namespace && deleted.time - object.time > RELATED_SECONDS;
        is_wanted && !is_revoked && refers_to(pod_spec(workload), object, is_related)
    };
    let is_missing = |object: &DeletedObject| {
        let id = id_of(object);
        existing.iter().find(|it| meta::name(it) == id.name && ObjectId::of(it) == id).is_none_or(|current| {
            let is_new = meta::time::parse(meta::creation_timestamp(current)).is_some_and(|time| time >= deleted.time);
            // The user has chosen the data of a claim that came from the trash.
            let is_restored = trash.iter().any(|it| is_kind(it, VOLUME) && current["spec"]["volumeName"] == it.name);
            is_kind(object, CLAIM) && is_new && !is_restored && deleted.time - object.time <= RELATED_SECONDS
        })
    };
    let is_of_same_namespace = |object: &&DeletedObject| {
        object.namespace == deleted.namespace && ["", &deleted.namespace_uid].contains(&object.namespace_uid.as_str())
    };
    let candidates = candidates.indices.iter().map(|index| (*index, &trash[*index]));
    let mut candidates = Vec::from_iter(candidates.filter(|(_, it)| is_of_same_namespace(it) && is_needed(it)));
    if candidates.is_empty() {
        return Vec::new();
    }
    let position = trash.iter().position(|object| object.uid == deleted.uid).unwrap_or(trash.len());
    let bursts = bursts::split(trash.iter().filter(is_of_same_namespace));
    let own_burst = bursts.iter().find(|burst| burst.iter().any(|object| object.uid == deleted.uid));
    let own_burst = BTreeSet::from_iter(own_burst.into_iter().flatten().map(|object| &object.uid));
    candidates.sort_by_key(|(index, object)| {
        // A node's word alone does not displace a deletion that the servers have.
        let is_from_node = object.object.is_some();
        let was_gone_before = deleted.time - object.time > MAX_GAP_SECONDS;
        (is_from_node, !own_burst.contains(&object.uid), was_gone_before, index.abs_diff(position))
    });
    let mut by_name = BTreeMap::new();
    for (_, object) in candidates {
        by_name.entry(id_of(object)).or_insert(object);
    }
    by_name.into_values().filter(|object| is_missing(object)).collect()
}

/// Whether a pod's spec names a deleted Secret or ConfigMap. `with_optional` includes what a pod may start without.
fn refers_to(spec: &Value, object: &DeletedObject, with_optional: bool) -> bool {
    let Some((kind, keys)) = REFERENCES.iter().find(|(kind, _)| is_kind(object, kind)) else { return false };
    let is_match = |reference: &Value| {
        let is_named = ["name", "secretName"].iter().any(|key| str_field(reference, key) == object.name);
        is_named && (with_optional || reference["optional"] != true)
    };
    let mut pending = vec![spec];
    while let Some(value) = pending.pop() {
        if keys.iter().any(|key| is_match(&value[*key])) {
            return true;
        }
        pending.extend(value.as_array().into_iter().flatten());
        pending.extend(value.as_object().into_iter().flat_map(|fields| fields.values()));
    }
    *kind == "Secret" && with_optional && items(spec, "imagePullSecrets").iter().any(is_match)
}
