//! Maps the classes of one cluster to those of another. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    json::{copy_field, str_field},
    meta,
    net::ingress_class::{self, LEGACY_CLASS_ANNOTATION},
    well_known::{LOCAL_PROVISIONER, STORAGE_CLASS_ANNOTATION},
};
use kinds::built_in::storage::storage_class;
use serde_json::{Value, json};

use super::{
    distribution::{Distribution, TRAEFIK},
    object::{CRD, GroupKind, ObjectId, group_kind},
};

pub const STORAGE: GroupKind<'static> = ("storage.k8s.io", "StorageClass");
pub const INGRESS: GroupKind<'static> = ("networking.k8s.io", "IngressClass");
pub const GATEWAY: GroupKind<'static> = ("gateway.networking.k8s.io", "GatewayClass");

/// Each kind of class, with the fields and annotations that refer to one. They count at any depth, which covers claim
/// templates, ephemeral volumes and most custom resources.
pub const REFERENCES: [(GroupKind<'static>, &[&str]); 5] = [
    (STORAGE, &["storageClassName", STORAGE_CLASS_ANNOTATION]),
    (INGRESS, &["ingressClassName", LEGACY_CLASS_ANNOTATION]),
    (GATEWAY, &["gatewayClassName"]),
    (("node.k8s.io", "RuntimeClass"), &["runtimeClassName"]),
    (("scheduling.k8s.io", "PriorityClass"), &["priorityClassName"]),
];
const LOCAL_PATH_PROVISIONERS: [&str; 2] = ["rancher.io/local-path", "k8s.io/minikube-hostpath"];

/// The new name of each class. An empty name stands for the default class.
pub type Renames = BTreeMap<ObjectId, String>;

/// Returns a class of the same name that minik8s implements, if the implementation of `class` is left out.
///
/// The name stays because a claim's class is immutable: after a rename, the user's manifests and charts would no longer
/// apply.
pub(super) fn replacement(class: &Value, distribution: &Distribution) -> Option<Value> {
    let mut replacement = match group_kind(class) {
        STORAGE if LOCAL_PATH_PROVISIONERS.contains(&str_field(class, "provisioner")) => storage_class::local(),
        INGRESS if distribution.owner(class) == Some(TRAEFIK) => ingress_class::built_in_class(),
        _ => return None,
    };
    replacement["metadata"] = json!({"name": meta::name(class)});
    for key in ["apiVersion", "kind", "reclaimPolicy"] {
        copy_field(&mut replacement, class, key);
    }
    Some(replacement)
}

pub fn is_implemented_by_minik8s(class: &Value) -> bool {
    match group_kind(class) {
        STORAGE => class["provisioner"] == LOCAL_PROVISIONER,
        INGRESS => class["spec"]["controller"] == ingress_class::CONTROLLER,
        GATEWAY => class["spec"]["controllerName"] == "minik8s.io/gateway",
        _ => false,
    }
}

/// Renames the classes that an object refers to. Returns their old names, including those that did not change.
pub fn rename(object: &mut Value, renames: &Renames) -> BTreeSet<ObjectId> {
    let mut visitor = Visitor { renames, is_static: is_static_storage(object), found: BTreeSet::new() };
    if group_kind(object) != CRD {
        for pointer in ["/metadata/annotations", "/spec"] {
            object.pointer_mut(pointer).into_iter().for_each(|value| visitor.visit(value));
        }
    }
    visitor.found
}

/// The class of such a volume or claim only pairs the two. It need not exist, and has no default.
pub fn is_static_storage(object: &Value) -> bool {
    group_kind(object) == ("", "PersistentVolume") || object["spec"]["volumeName"].is_string()
}

struct Visitor<'a> {
    renames: &'a Renames,
    is_static: bool,
    found: BTreeSet<ObjectId>,
}

impl Visitor<'_> {
    fn visit(&mut self, value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.visit(item)),
            Value::Object(fields) => fields.retain(|key, value| self.visit_field(key, value)),
            _ => {}
        }
    }

    /// Returns whether the field stays.
    fn visit_field(&mut self, key: &str, value: &mut Value) -> bool {
        let reference = REFERENCES.iter().find(|(_, keys)| keys.contains(&key));
        let (Some((kind, _)), Some(name)) = (reference, value.as_str().filter(|name| !name.is_empty())) else {
            self.visit(value);
            return true;
        };
        let class = ObjectId::new(*kind, "", name);
        let new_name = self.renames.get(&class);
        self.found.insert(class);
        match new_name.map(String::as_str) {
            Some("") => return self.is_static,
            Some(name) => *value = name.into(),
            None => {}
        }
        true
    }
}
