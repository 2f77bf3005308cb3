//! Ratcheting of built-in validation: an update may keep an invalid value that is already stored, but may not add one.
//!
//! Validators know nothing of this. Their errors for the new object are matched with those for the stored object.

use std::{
    collections::HashMap,
    mem::{Discriminant, discriminant},
};

use api::{
    json::{member, str_field},
    meta::cause::{Cause, CauseReason},
    validation::field::Errors,
};
use serde_json::Value;

use super::{Kind, UpdateScope};

/// Fields that hold many unrelated settings. An error at one of them is about only a part of it.
const SECTIONS: [&str; 7] = ["metadata", "spec", "status", "template", "jobTemplate", "containers", "initContainers"];

/// Returns the errors that an update introduces.
pub(super) fn update_errors(kind: &Kind, new: &Value, old: &Value, scope: UpdateScope) -> Vec<Cause> {
    let causes = introduced_errors(kind, new, old, scope);
    if causes.is_empty() {
        return causes;
    }
    // A default that is newer than the stored object is not a change by the client.
    let mut defaulted = old.clone();
    kind.default(&mut defaulted);
    if defaulted != *old && introduced_errors(kind, new, &defaulted, scope).is_empty() { Vec::new() } else { causes }
}

fn introduced_errors(kind: &Kind, new: &Value, old: &Value, scope: UpdateScope) -> Vec<Cause> {
    let mut causes = kind.validate_changed(new, old);
    if !causes.is_empty() {
        // The errors' paths refer to these forms.
        let (new_form, old_form) = (kind.strategy.validated_form(new), kind.strategy.validated_form(old));
        causes = without_stored(causes, &new_form, &old_form, || kind.validate(old));
    }
    causes.retain(|cause| !kind.create_only_fields.iter().any(|field| is_within(&cause.field, field)));
    // What a no-op update fails on is the stored object's fault. But some pods refuse these two subresources as such.
    let no_op_scope = match scope {
        UpdateScope::Ephemeral | UpdateScope::Resources => UpdateScope::Main,
        UpdateScope::Main | UpdateScope::Status | UpdateScope::Approval => scope,
    };
    let stored = || kind.validate_update(old, old, no_op_scope);
    causes.extend(without_stored(kind.validate_update(new, old, scope), new, old, stored));
    causes
}

/// Drops one of `causes` for each matching error of the stored object.
fn without_stored(causes: Vec<Cause>, new: &Value, old: &Value, stored: impl FnOnce() -> Vec<Cause>) -> Vec<Cause> {
    let mut errors = Errors::new();
    errors.extend(causes);
    // A truncated list may hide new errors behind stored ones.
    if errors.causes.is_empty() || errors.is_full() && !content(new).eq(content(old)) {
        return errors.causes;
    }
    let mut stored_values: HashMap<_, Vec<_>> = HashMap::new();
    for cause in stored() {
        let (key, value) = identify(&cause, old);
        stored_values.entry(key).or_default().push(value);
    }
    errors.causes.retain(|cause| {
        let (key, value) = identify(cause, new);
        let Some(values) = stored_values.get_mut(&key) else { return true };
        values.iter().position(|stored| *stored == value).map(|index| values.swap_remove(index)).is_none()
    });
    errors.causes
}

fn content(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten().filter(|(name, _)| !matches!(name.as_str(), "metadata" | "status"))
}

/// Identifies an error regardless of the order of lists.
#[derive(PartialEq, Eq, Hash)]
struct ErrorKey {
    reason: Discriminant<CauseReason>,
    message: String,
    /// The steps of the field path, with an item's name, if any, in place of its index.
    steps: Vec<String>,
}

/// Returns an error's key, and the value that must not change while the error stays.
fn identify<'v>(cause: &Cause, object: &'v Value) -> (ErrorKey, Option<&'v Value>) {
    let (mut rest, mut value, mut steps, mut is_section) = (&*cause.field, object, Vec::new(), true);
    while !rest.is_empty() {
        let (step, tail) = match rest.strip_prefix('[') {
            Some(subscript) => subscript.split_once(']').unwrap_or((subscript, "")),
            // A map key with dots.
            None if value.get(rest).is_some() => (rest, ""),
            None => rest.split_at(first_step(rest).len()),
        };
        rest = tail.strip_prefix('.').unwrap_or(tail);
        if let Ok(index) = step.parse::<usize>()
            && !value.is_object()
        {
            value = &value[index];
            steps.push(str_field(value, "name").to_owned());
        } else {
            // The paths of a template's labels and annotations omit `metadata`.
            value = value.get(step).unwrap_or_else(|| member(member(value, "metadata"), step));
            steps.push(step.to_owned());
            is_section = SECTIONS.contains(&step);
        }
    }
    let is_about_whole_value = match cause.reason {
        _ if !value.is_object() && !value.is_array() => true,
        CauseReason::FieldValueTooLong | CauseReason::FieldValueTooMany => true,
        CauseReason::FieldValueForbidden => !is_section,
        // The message names the faulty part, such as one key of the labels. The other parts may change.
        _ => false,
    };
    let key = ErrorKey { reason: discriminant(&cause.reason), message: cause.message.clone(), steps };
    (key, is_about_whole_value.then_some(value))
}

fn is_within(path: &str, field: &str) -> bool {
    path.strip_prefix(field).is_some_and(|rest| first_step(rest).is_empty())
}

fn first_step(path: &str) -> &str {
    path.split(['.', '[']).next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::catalog::{built_in, core};

    #[test]
    fn existing_errors_do_not_block_updates() {
        let spec = |path: &str, image: &str| {
            json!({"nodeName": "n", "containers": [{"name": "c", "image": image}],
            "volumes": [{"name": "v", "hostPath": {"path": path}}]})
        };
        let pods = core("pods");
        let mut old = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec("../a", "i")});
        pods.default(&mut old);
        let mut terminated = old.clone();
        terminated["status"] = json!({"phase": "Failed"});
        assert_eq!(pods.validate_write(&terminated, Some(&old), UpdateScope::Status), []);
        terminated["spec"]["containers"][0]["image"] = "".into();
        let fields: Vec<String> = pods
            .validate_write(&terminated, Some(&old), UpdateScope::Main)
            .into_iter()
            .map(|cause| cause.field)
            .collect();
        assert_eq!(fields, ["spec.containers[0].image"], "a new error is reported");
        assert_eq!(pods.validate_write(&old, None, UpdateScope::Main).len(), 1, "the same error rejects a create");
    }

    #[test]
    fn validate_changed_skips_only_unchanged_spec() {
        let kinds = [
            ("", "pods"),
            ("apps", "deployments"),
            ("apps", "replicasets"),
            ("apps", "statefulsets"),
            ("apps", "daemonsets"),
        ];
        for (group, plural) in kinds {
            let kind = built_in().by_plural(group, "v1", plural).unwrap();
            let old =
                json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"containers": [{}], "template": {}}});
            let mut new = old.clone();
            new["metadata"]["labels"] = json!({"-": "-"});
            new["status"] = json!({"replicas": -1, "numberReady": -1, "podIPs": [{"ip": "none"}]});
            let (existing_errors, mut expected) = (kind.validate(&old), kind.validate(&new));
            expected.retain(|cause| !existing_errors.contains(cause));
            assert!(!existing_errors.is_empty() && !expected.is_empty(), "{plural}");
            let mut found = kind.validate_changed(&new, &old);
            assert!(found.iter().all(|cause| !cause.field.starts_with("spec")), "{plural}: {found:?}");
            found.retain(|cause| !existing_errors.contains(cause));
            assert_eq!(found, expected, "{plural}");
            new["spec"]["minReadySeconds"] = 1.into();
            assert_eq!(kind.validate_changed(&new, &old), kind.validate(&new), "{plural}");
        }
    }

    fn template(annotations: Value, containers: Value) -> Value {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"},
            "template": {"metadata": {"annotations": annotations}, "spec": {"containers": containers}}});
        core("podtemplates").default(&mut object);
        object
    }

    #[test]
    fn recognizes_stored_errors_by_their_values() {
        let annotated = |annotations: Value| template(annotations, json!([{"name": "c", "image": "i"}]));
        let oversized = |letter: &str| annotated(json!({"a": letter.repeat(300 << 10)}));
        let containers = |containers: Value| template(json!({}), containers);
        let env = |names: &[&str]| {
            let env: Value = names.iter().map(|name| json!({"name": name})).collect();
            containers(json!([{"name": "c", "image": "i", "env": env}]))
        };
        for (case, old, new, is_accepted) in [
            ("unchanged", oversized("a"), oversized("a"), true),
            ("same message, other value", oversized("a"), oversized("b"), false),
            ("valid sibling", annotated(json!({"-": ""})), annotated(json!({"-": "", "a": ""})), true),
            ("invalid sibling", annotated(json!({"-": ""})), annotated(json!({"-": "", "--": ""})), false),
            ("moved item", env(&["="]), env(&["A", "="]), true),
            ("copied item", env(&["="]), env(&["=", "="]), false),
            ("other item", containers(json!([{"name": "a"}])), containers(json!([{"name": "b"}])), false),
            ("truncated errors", env(&["="; 1000]), env(&["="; 1001]), false),
        ] {
            let causes = core("podtemplates").validate_write(&new, Some(&old), UpdateScope::Main);
            assert_eq!(causes.is_empty(), is_accepted, "{case}: {:?}", causes.first());
        }
    }

    #[test]
    fn ratchets_update_validation_in_every_scope() {
        let pods = core("pods");
        let mut old = json!({"metadata": {"name": "a", "namespace": "n", "generateName": "A"},
            "spec": {"containers": [{"name": "c", "image": "i"}]}, "status": {"podIPs": [{"ip": "none"}]}});
        pods.default(&mut old);
        for scope in [UpdateScope::Main, UpdateScope::Status, UpdateScope::Ephemeral, UpdateScope::Resources] {
            let mut new = old.clone();
            assert_ne!(pods.validate_update(&new, &old, scope), [], "{scope:?}");
            assert_eq!(pods.validate_write(&new, Some(&old), scope), [], "{scope:?}");
            new["metadata"]["generateName"] = "B".into();
            assert_ne!(pods.validate_write(&new, Some(&old), scope), [], "{scope:?}");
        }
    }

    #[test]
    fn missing_default_is_not_a_change_of_an_immutable_field() {
        let (secrets, old) = (core("secrets"), json!({"metadata": {"name": "a", "namespace": "n"}}));
        for (secret_type, error_count) in [("Opaque", 0), ("other", 1)] {
            let new = json!({"metadata": old["metadata"], "type": secret_type});
            assert_eq!(secrets.validate_write(&new, Some(&old), UpdateScope::Main).len(), error_count);
        }
    }
}
