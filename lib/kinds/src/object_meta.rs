//! Validates `ObjectMeta`.

use api::{
    json::{entries, get, int, is_true, items, member, non_empty_str, str_field},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

/// Finalizers that need no domain prefix.
pub const STANDARD_FINALIZERS: &[&str] = &["orphan", "foregroundDeletion", "kubernetes"];

/// A kind's rule for finalizer names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FinalizerNames {
    /// Must have a domain prefix, as in `example.com/disk`, or be one of `STANDARD_FINALIZERS`.
    Prefixed,
    /// Any qualified name, with or without a prefix, as PodDisruptionBudget and RuntimeClass allow.
    Unrestricted,
}

/// When `generateName` must satisfy the kind's name rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GenerateNameCheck {
    Always,
    OnCreate,
    /// Only the generated name is validated.
    Never,
}

/// Validates metadata except names, whose rules depend on the kind.
pub fn validate(errors: &mut Errors, object: &Value, rule: FinalizerNames) {
    let path = Path::root("metadata");
    let meta = member(object, "metadata");
    if let Some(generation) = int(meta, "generation").filter(|generation| *generation < 0) {
        errors.invalid(&path.child("generation"), &generation.into(), "must be greater than or equal to 0");
    }
    labels(errors, &path.child("labels"), meta);
    annotations(errors, &path.child("annotations"), meta);
    finalizers(errors, &path.child("finalizers"), meta, rule);
    owner_references(errors, &path.child("ownerReferences"), meta);
}

pub fn labels(errors: &mut Errors, path: &Path<'_>, meta: &Value) {
    for (key, value) in entries(meta, "labels") {
        errors.invalid_each(path, key, names::qualified_name(key));
        errors.invalid_each(path, value, names::label_value(value));
    }
}

pub fn annotations(errors: &mut Errors, path: &Path<'_>, meta: &Value) {
    let mut size = 0;
    for (key, value) in entries(meta, "annotations") {
        errors.invalid_each(path, key, names::qualified_name(&key.to_lowercase()));
        size += key.len() + value.len();
    }
    if size > names::ANNOTATIONS_LIMIT {
        errors.too_long(path, names::ANNOTATIONS_LIMIT);
    }
}

fn finalizers(errors: &mut Errors, path: &Path<'_>, meta: &Value, rule: FinalizerNames) {
    let names_list = items(meta, "finalizers");
    for (index, finalizer) in names_list.iter().enumerate() {
        let finalizer = finalizer.as_str().unwrap_or_default();
        let item_path = path.index(index);
        let is_prefixed = finalizer.contains('/') || STANDARD_FINALIZERS.contains(&finalizer);
        if rule == FinalizerNames::Prefixed && !is_prefixed {
            errors.invalid_str(&item_path, finalizer, "must be a standard finalizer or have a prefix before a '/'");
        }
        errors.invalid_each(path, finalizer, names::qualified_name(finalizer));
    }
    let has_finalizer = |name: &str| names_list.iter().any(|finalizer| finalizer == name);
    if has_finalizer("orphan") && has_finalizer("foregroundDeletion") {
        let value = Value::from(names_list.to_vec());
        errors.invalid(path, &value, "orphan and foregroundDeletion exclude each other");
    }
}

fn owner_references(errors: &mut Errors, path: &Path<'_>, meta: &Value) {
    let mut controllers = 0;
    for (index, owner) in items(meta, "ownerReferences").iter().enumerate() {
        let item_path = path.index(index);
        for key in ["apiVersion", "kind", "name", "uid"] {
            if non_empty_str(owner, key).is_none() {
                errors.required(&item_path.child(key), "");
            }
        }
        if let Some(version) = non_empty_str(owner, "apiVersion")
            && (version.matches('/').count() > 1 || version.ends_with('/'))
        {
            errors.invalid_str(&item_path.child("apiVersion"), version, "must be a version, or a group and a version");
        }
        if str_field(owner, "kind") == "Event" && str_field(owner, "apiVersion") == "v1" {
            errors.invalid(&item_path, owner, "v1 Event may not own anything");
        }
        controllers += usize::from(is_true(owner, "controller"));
    }
    if controllers > 1 {
        let value = meta["ownerReferences"].clone();
        errors.invalid(path, &value, "Only one reference can have Controller set to true");
    }
}

/// Rejects changes to immutable metadata.
pub fn validate_update(errors: &mut Errors, new: &Value, old: &Value) {
    let path = Path::root("metadata");
    let (new, old) = (member(new, "metadata"), member(old, "metadata"));
    for key in ["name", "namespace", "uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        errors.immutable(&path.child(key), get(new, key), get(old, key));
    }
    // A terminating object may only lose finalizers: a new one might never be removed.
    if non_empty_str(old, "deletionTimestamp").is_some() {
        let old_finalizers = items(old, "finalizers");
        let added: Vec<&str> = items(new, "finalizers")
            .iter()
            .filter(|finalizer| !old_finalizers.contains(finalizer))
            .filter_map(Value::as_str)
            .collect();
        if !added.is_empty() {
            let detail = format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers: {}",
                added.join(", ")
            );
            errors.forbidden(&path.child("finalizers"), &detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::catalog::built_in;

    fn errors_of(meta: Value, plural: &str) -> Vec<String> {
        let kind = built_in().by_plural("", "v1", plural).expect("a built-in resource");
        let causes = kind.validate(&json!({"metadata": meta}));
        causes.iter().map(|cause| format!("{} {:?}", cause.field, cause.reason)).collect()
    }

    #[test]
    fn validates_metadata() {
        let none: &[&str] = &[];
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
        let table = [
            (
                json!({"name": "a.b", "namespace": "n", "labels": {"x.io/a": "b"}, "annotations": {"A": "any thing"}}),
                none,
            ),
            (json!({"namespace": "n"}), &["metadata.name FieldValueRequired"]),
            (json!({"name": "A", "namespace": "n"}), &["metadata.name FieldValueInvalid"]),
            (json!({"name": "a"}), &["metadata.namespace FieldValueRequired"]),
            (json!({"name": "a-1", "generateName": "a-", "namespace": "n"}), none),
            (
                json!({"name": "a", "namespace": "n", "labels": {"-": "b", "c": "-"}}),
                &["metadata.labels FieldValueInvalid", "metadata.labels FieldValueInvalid"],
            ),
            (
                json!({"name": "a", "namespace": "n", "annotations": {"a b": "", "c": "x".repeat(300_000)}}),
                &["metadata.annotations FieldValueInvalid", "metadata.annotations FieldValueTooLong"],
            ),
            (json!({"name": "a", "namespace": "n", "finalizers": ["x.io/a", "orphan"]}), none),
            (
                json!({"name": "a", "namespace": "n", "finalizers": ["mine"]}),
                &["metadata.finalizers[0] FieldValueInvalid"],
            ),
            (json!({"name": "a", "namespace": "n", "ownerReferences": [owner]}), none),
            (
                json!({"name": "a", "namespace": "n", "ownerReferences": [owner, owner, {"apiVersion": "v1"}]}),
                &[
                    "metadata.ownerReferences[2].kind FieldValueRequired",
                    "metadata.ownerReferences[2].name FieldValueRequired",
                    "metadata.ownerReferences[2].uid FieldValueRequired",
                    "metadata.ownerReferences FieldValueInvalid",
                ],
            ),
        ];
        for (meta, expected) in table {
            assert_eq!(errors_of(meta.clone(), "configmaps"), expected, "{meta}");
        }
        assert_eq!(
            errors_of(json!({"name": "a", "namespace": "n"}), "nodes"),
            ["metadata.namespace FieldValueForbidden"]
        );
    }

    #[test]
    fn rejects_immutable_metadata_changes() {
        let old = json!({"metadata": {"name": "a", "uid": "u", "deletionTimestamp": "t", "finalizers": ["x/a"]}});
        let mut new = old.clone();
        new["metadata"]["uid"] = "v".into();
        new["metadata"]["finalizers"] = json!(["x/a", "x/b"]);
        let mut errors = Errors::new();
        validate_update(&mut errors, &new, &old);
        let messages: Vec<String> = errors.causes.iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            [
                "metadata.uid: Invalid value: \"v\": field is immutable",
                "metadata.finalizers: Forbidden: no new finalizers can be added if the object is being deleted, found new finalizers: x/b",
            ]
        );
    }
}
