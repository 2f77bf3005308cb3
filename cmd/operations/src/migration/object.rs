//! The identity of an object, and helpers for its fields. Pure.

use std::fmt;

use api::{json::str_field, meta, resource::ApiResource};
use serde_json::Value;

pub type GroupKind<'a> = (&'a str, &'a str);

pub const CRD: GroupKind<'static> = ("apiextensions.k8s.io", "CustomResourceDefinition");
pub const RBAC: &str = "rbac.authorization.k8s.io";

/// Identifies an object across clusters and API versions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    pub group: String,
    pub kind: String,
    /// Empty if the object is cluster-scoped.
    pub namespace: String,
    pub name: String,
}

impl ObjectId {
    pub fn new((group, kind): GroupKind<'_>, namespace: &str, name: &str) -> ObjectId {
        ObjectId { group: group.into(), kind: kind.into(), namespace: namespace.into(), name: name.into() }
    }

    pub fn of(object: &Value) -> ObjectId {
        ObjectId::new(group_kind(object), meta::namespace(object), meta::name(object))
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{separator}{}", self.kind, self.namespace, self.name)
    }
}

/// Returns the type of an object or of an owner reference.
pub fn group_kind(object: &Value) -> GroupKind<'_> {
    (str_field(object, "apiVersion").split_once('/').map_or("", |(group, _)| group), str_field(object, "kind"))
}

/// Returns the type of a resource's objects.
pub fn served_kind(resource: &ApiResource) -> GroupKind<'_> {
    (&resource.group, &resource.kind)
}

/// Returns the type that a CRD defines.
pub fn defined_kind(crd: &Value) -> GroupKind<'_> {
    (str_field(&crd["spec"], "group"), str_field(&crd["spec"]["names"], "kind"))
}

pub fn pod_spec(object: &Value) -> &Value {
    match group_kind(object) {
        ("", "Pod") => &object["spec"],
        ("batch", "CronJob") => &object["spec"]["jobTemplate"]["spec"]["template"]["spec"],
        _ => &object["spec"]["template"]["spec"],
    }
}

/// Removes the keys that match one of `patterns` from the map at a JSON pointer.
pub fn remove(object: &mut Value, pointer: &str, patterns: &[&str]) {
    if let Some(fields) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        fields.retain(|key, _| !patterns.iter().any(|pattern| is_match(pattern, key)));
    }
}

/// Matches a pattern with at most one `*`.
pub fn is_match(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        Some((prefix, suffix)) => text.strip_prefix(prefix).is_some_and(|rest| rest.ends_with(suffix)),
        None => pattern == text,
    }
}
