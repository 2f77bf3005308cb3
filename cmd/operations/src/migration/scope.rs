//! Restricts a copy to some namespaces and the cluster-scoped objects that they need. Pure.

use std::collections::BTreeSet;

use api::{
    json::{items, str_field},
    meta,
};
use serde_json::Value;

use super::{
    classes::{self, Renames},
    object::{CRD, GroupKind, ObjectId, RBAC, defined_kind, group_kind},
};

/// Whether a namespace can need objects of this cluster-scoped kind.
pub fn can_be_needed(kind: GroupKind<'_>) -> bool {
    matches!(kind, CRD | (RBAC, _) | ("", "PersistentVolume")) || classes::REFERENCES.iter().any(|(it, _)| *it == kind)
}

pub fn restrict(objects: &mut Vec<Value>, namespaces: &[String]) {
    let mut needed = BTreeSet::new();
    for object in objects.iter_mut().filter(|object| belongs_to(object, namespaces)) {
        needed.insert(ObjectId::of(object));
        needed.extend(classes::rename(object, &Renames::new()));
        if object["roleRef"]["kind"] == "ClusterRole" {
            needed.insert(ObjectId::new((RBAC, "ClusterRole"), "", str_field(&object["roleRef"], "name")));
        }
    }
    objects.retain(|object| match group_kind(object) {
        CRD => needed.iter().any(|id| (id.group.as_str(), id.kind.as_str()) == defined_kind(object)),
        _ => needed.contains(&ObjectId::of(object)),
    });
}

fn belongs_to(object: &Value, namespaces: &[String]) -> bool {
    let is_selected = |name: &str| namespaces.iter().any(|namespace| namespace == name);
    match group_kind(object) {
        ("", "Namespace") => is_selected(meta::name(object)),
        ("", "PersistentVolume") => is_selected(str_field(&object["spec"]["claimRef"], "namespace")),
        // A binding with other subjects would grant rights outside the selection.
        (RBAC, "ClusterRoleBinding") => {
            let subjects = items(object, "subjects");
            !subjects.is_empty() && subjects.iter().all(|subject| is_selected(str_field(subject, "namespace")))
        }
        _ => is_selected(meta::namespace(object)),
    }
}
