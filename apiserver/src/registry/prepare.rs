//! Turns a request body into the object to store: sets server-owned fields and preserves those that the client may not
//! change (`PrepareForCreate`, `PrepareForUpdate`). Pure.

use std::collections::HashSet;

use api::{
    json, meta,
    schema::{self, Presence},
    validation::field::{Errors, Path},
};
use kinds::{
    kind::{Context, Kind, UpdateScope},
    status::Status,
};
use serde_json::{Value, json};

/// Server-generated values for a new object.
#[derive(Clone, Copy)]
pub struct Generated<'a> {
    pub uid: &'a str,
    /// For `generateName`.
    pub random: &'a [u8],
}

/// Prepares a new object: UID, name and empty status.
pub fn create(
    kind: &Kind,
    namespace: &str,
    mut object: Value,
    generated: Generated<'_>,
    context: &Context<'_>,
) -> Result<Value, Status> {
    set_namespace(kind, namespace, &mut object)?;
    meta::init_new_object(&mut object, meta::Identity { uid: generated.uid, now: context.now });
    if meta::name(&object).is_empty() && !meta::generate_name_base(&object).is_empty() {
        let name = meta::generate_name(meta::generate_name_base(&object), generated.random);
        meta::set_name(&mut object, &name);
    }
    if let Some(fields) = object.as_object_mut() {
        if kind.has_status() && !kind.create_keeps_status {
            fields.remove("status");
            // A non-pointer status is always present in Kubernetes, and patches rely on that.
            let status = kind.schema.field("status").filter(|field| field.presence != Presence::Optional);
            if let Some(status) = status.and_then(|field| field.ty.message()) {
                fields.insert("status".to_owned(), schema::zero_object(status));
            }
        }
        let is_present = |field: &&str| fields.contains_key(*field) || kind.schema.field(field).is_some();
        if kind.schema.crd_schema.is_some() || kind.generation_fields.iter().any(is_present) {
            meta::set_generation(&mut object, 1);
        }
    }
    kind.strategy.prepare_create(&mut object, context);
    Ok(object)
}

/// Checks the body of an update or apply that creates the object, and gives it the URL's name.
pub fn check_and_set_name(kind: &Kind, object: &mut Value, name: &str) -> Result<(), Status> {
    // A placeholder for both sides of the check. The object does not exist yet, so the body's resourceVersion is
    // ignored.
    const NONE: &str = "none";
    meta::set(object, "resourceVersion", NONE);
    check_identity(kind, object, &json!({"metadata": {"name": name, "resourceVersion": NONE}}), BodyKind::Whole)?;
    meta::unset(object, "resourceVersion");
    meta::set_name(object, name);
    Ok(())
}

/// Sets the URL's namespace. The body may repeat it but not contradict it.
fn set_namespace(kind: &Kind, namespace: &str, object: &mut Value) -> Result<(), Status> {
    let supplied = meta::namespace(object);
    if !kind.namespaced() {
        meta::unset(object, "namespace");
        return Ok(());
    }
    if !supplied.is_empty() && supplied != namespace {
        let message = format!(
            "the namespace of the provided object does not match the namespace sent on the request: {supplied:?} is not {namespace:?}"
        );
        return Err(Status::bad_request(message));
    }
    meta::set_namespace(object, namespace);
    Ok(())
}

/// Merges a client's version of an object into the stored one, which carries its `resourceVersion`.
pub fn update(
    kind: &Kind,
    mut new: Value,
    old: &Value,
    scope: UpdateScope,
    context: &Context<'_>,
) -> Result<Value, Status> {
    set_namespace(kind, meta::namespace(old), &mut new)?;
    meta::set_name(&mut new, meta::name(old));
    meta::carry_over(&mut new, old);
    let mut new = match scope {
        UpdateScope::Main => keep_status(kind, new, old),
        UpdateScope::Status | UpdateScope::Approval => only_status(kind, new, old),
        UpdateScope::Ephemeral => only_ephemeral(new, old),
        UpdateScope::Resources => only_spec(new, old),
    };
    kind.strategy.prepare_update(&mut new, old, scope, context);
    let generation = meta::generation(old);
    let is_status = matches!(scope, UpdateScope::Status | UpdateScope::Approval);
    if generation > 0 && !is_status && kind.bumps_generation(&new, old) {
        meta::set_generation(&mut new, generation.saturating_add(1));
    }
    meta::set(&mut new, "resourceVersion", meta::resource_version(old));
    Ok(new)
}

/// Removes repeats of identical owner references. Returns a warning if there were any.
pub fn dedup_owner_references(object: &mut Value) -> Option<String> {
    let owners =
        object.get_mut("metadata")?.get_mut("ownerReferences")?.as_array_mut().filter(|owners| owners.len() > 1)?;
    let mut seen = HashSet::new();
    let repeats = owners.extract_if(.., |owner| !seen.insert(owner.to_string()));
    let uids: Vec<String> = repeats.map(|owner| json::str_field(&owner, "uid").to_owned()).collect();
    (!uids.is_empty())
        .then(|| format!(".metadata.ownerReferences contains duplicate entries; removed those of {}", uids.join(", ")))
}

/// Applies the `finalize` subresource.
pub fn finalized(supplied: &Value, old: &Value) -> Value {
    let mut out = old.clone();
    out["spec"]["finalizers"] = supplied.pointer("/spec/finalizers").cloned().unwrap_or_else(|| json!([]));
    out
}

/// Whether a terminating object can be removed.
pub fn is_finished(kind: &Kind, object: &Value) -> bool {
    meta::deletion_timestamp(object).is_some()
        && meta::deletion_grace_period(object).unwrap_or(0) == 0
        && meta::finalizers(object).next().is_none()
        && !kind.strategy.blocks_deletion(object)
}

/// How the request body relates to the object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyKind {
    /// A complete object, with its name.
    Whole,
    /// The result of a patch.
    Patched,
    /// An action such as a binding, which may omit the name.
    Action,
}

/// Checks that the body names the same object as the URL.
pub fn check_name(new: &Value, name: &str, body_kind: BodyKind) -> Result<(), Status> {
    let supplied = meta::name(new);
    if supplied == name || body_kind == BodyKind::Action && supplied.is_empty() {
        return Ok(());
    }
    let message = format!("the name of the object ({supplied}) does not match the name on the URL ({name})");
    Err(Status::bad_request(message))
}

/// Checks the body's name, UID and resourceVersion against the stored object.
pub fn check_identity(kind: &Kind, new: &Value, old: &Value, body_kind: BodyKind) -> Result<(), Status> {
    let name = meta::name(old);
    check_name(new, name, body_kind)?;
    let (uid, supplied) = (meta::uid(old), meta::uid(new));
    // A patch skips this precondition: a changed UID is reported by validation instead, like any other immutable field.
    if body_kind != BodyKind::Patched && !supplied.is_empty() && supplied != uid {
        let detail = format!("Precondition failed: UID in precondition: {supplied}, UID in object meta: {uid}");
        return Err(Status::conflict_because(kind, name, &detail));
    }
    let supplied = meta::resource_version(new);
    if kind.requires_resource_version && matches!(supplied, "" | "0") {
        let mut errors = Errors::new();
        errors.invalid(&Path::root("metadata.resourceVersion"), &0.into(), "must be specified for an update");
        return Err(Status::invalid(kind, name, errors.causes));
    }
    if !supplied.is_empty() && supplied != "0" && supplied != meta::resource_version(old) {
        return Err(Status::conflict(kind, name));
    }
    Ok(())
}

fn keep_status(kind: &Kind, mut new: Value, old: &Value) -> Value {
    if kind.has_status()
        && let Some(fields) = new.as_object_mut()
    {
        match old.get("status") {
            Some(status) => fields.insert("status".into(), status.clone()),
            None => fields.remove("status"),
        };
    }
    new
}

/// Takes only the status, and the metadata fields that the kind lets a status update change. Through those, a finalizer
/// can be removed even if updates of the object itself are rejected.
fn only_status(kind: &Kind, mut new: Value, old: &Value) -> Value {
    let mut out = old.clone();
    if let (Some(out), Some(new)) = (out.as_object_mut(), new.as_object_mut()) {
        match new.remove("status") {
            Some(status) => out.insert("status".into(), status),
            None => out.remove("status"),
        };
    }
    take_metadata(&mut out, &mut new, kind.status_metadata_fields);
    take_metadata(&mut out, &mut new, &["managedFields"]);
    out
}

pub const EPHEMERAL: &str = "ephemeralContainers";

/// Takes only the ephemeral containers.
fn only_ephemeral(mut new: Value, old: &Value) -> Value {
    let mut out = old.clone();
    json::copy_field(&mut out["spec"], &new["spec"], EPHEMERAL);
    take_metadata(&mut out, &mut new, &["managedFields"]);
    out
}

/// Takes only the spec, for the `resize` subresource. Validation limits which parts of it may change.
fn only_spec(mut new: Value, old: &Value) -> Value {
    let mut out = old.clone();
    out["spec"] = new["spec"].take();
    take_metadata(&mut out, &mut new, &["managedFields"]);
    out
}

fn take_metadata(out: &mut Value, new: &mut Value, keys: &[&str]) {
    for key in keys {
        match new["metadata"].get_mut(*key).map(Value::take) {
            Some(value) => meta::set(out, key, value),
            None => meta::unset(out, key),
        }
    }
}

#[cfg(test)]
mod tests {
    use api::schema::{CrdSchema, Message};
    use kinds::catalog::{built_in, core};

    use super::*;
    use crate::registry::delete;

    const NOW: i64 = 1_700_000_000;
    const CONTEXT: Context<'static> = Context { now: NOW, user: "tester", uid: "", groups: &[], extra: &[] };

    fn new(plural: &str, namespace: &str, object: Value) -> Result<Value, Status> {
        create(core(plural), namespace, object, Generated { uid: "u", random: &[0; 5] }, &CONTEXT)
    }

    fn stored(mut object: Value) -> Value {
        let metadata = json!({"uid": "u", "resourceVersion": "7", "name": "a"});
        for (key, value) in metadata.as_object().unwrap() {
            object["metadata"].as_object_mut().unwrap().entry(key).or_insert(value.clone());
        }
        object
    }

    #[test]
    fn create_sets_server_owned_fields() {
        let created =
            new("configmaps", "n", json!({"metadata": {"name": "a", "uid": "mine"}, "data": {"x": "y"}})).unwrap();
        let want = json!({"metadata": {"name": "a", "namespace": "n", "uid": "u", "creationTimestamp": "2023-11-14T22:13:20Z"}, "data": {"x": "y"}});
        assert_eq!((&created["metadata"], &created["data"]), (&want["metadata"], &want["data"]));
        let namespace = new("namespaces", "", json!({"metadata": {"name": "a"}})).unwrap();
        assert_eq!(namespace["spec"]["finalizers"], json!(["kubernetes"]));
        assert_eq!(namespace["status"]["phase"], "Active");
        // A Node is created with its status.
        for (plural, status) in [("nodes", json!({"phase": "x"})), ("pods", Value::Null)] {
            let created = new(plural, "n", json!({"metadata": {"name": "a"}, "status": {"phase": "x"}})).unwrap();
            assert!(plural == "pods" || created["status"] == status, "{created}");
            assert!(plural == "nodes" || created["status"]["phase"] != "x", "{created}");
        }
        assert_eq!(new("configmaps", "n", json!({"metadata": {"name": "a", "namespace": "m"}})).unwrap_err().code, 400);
    }

    #[test]
    fn update_checks_and_merges_stored_object() {
        let old = stored(json!({"metadata": {"namespace": "n"}, "data": {"x": "y"}}));
        let apply = |new: Value| {
            check_identity(core("configmaps"), &new, &old, BodyKind::Patched)?;
            update(core("configmaps"), new, &old, UpdateScope::Main, &CONTEXT)
        };
        assert_eq!(apply(old.clone()).unwrap(), old);
        assert_eq!(apply(json!({"metadata": {"name": "a"}, "data": {"x": "y"}})).unwrap(), old);
        let put = apply(json!({"metadata": {"name": "a", "resourceVersion": "7"}, "data": {}})).unwrap();
        assert_eq!((meta::uid(&put), &put["data"]), ("u", &json!({})));
        for (metadata, code) in [
            (json!({"name": "b"}), 400),
            (json!({"name": "a", "namespace": "m"}), 400),
            (json!({"name": "a", "resourceVersion": "6"}), 409),
            (json!({}), 400),
        ] {
            assert_eq!(apply(json!({"metadata": metadata})).unwrap_err().code, code, "{metadata}");
        }
        let other_uid = json!({"metadata": {"name": "a", "uid": "other"}});
        let check_other_uid =
            |body_kind| check_identity(core("configmaps"), &other_uid, &old, body_kind).map_err(|status| status.code);
        assert_eq!((check_other_uid(BodyKind::Whole), check_other_uid(BodyKind::Patched)), (Err(409), Ok(())));
        assert_eq!(
            check_other_uid(BodyKind::Action),
            Err(409),
            "a binding for an earlier pod of the same name conflicts"
        );
        let bundles = built_in().by_plural("certificates.k8s.io", "v1", "clustertrustbundles").expect("it is built in");
        for (version, code) in [("7", None), ("", Some(422)), ("0", Some(422))] {
            let checked = check_identity(
                bundles,
                &json!({"metadata": {"name": "a", "resourceVersion": version}}),
                &old,
                BodyKind::Patched,
            );
            assert_eq!(
                checked.err().map(|status| status.code),
                code,
                "this kind requires a resourceVersion: {version:?}"
            );
        }
    }

    #[test]
    fn status_and_spec_updates_are_separate() {
        let old = stored(
            json!({"metadata": {"namespace": "n", "generation": 2}, "spec": {"replicas": 1}, "status": {"replicas": 1}}),
        );
        let status_update = only_status(
            core("replicationcontrollers"),
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {}, "status": {"replicas": 5}}),
            &old,
        );
        assert_eq!((&status_update["spec"]["replicas"], &status_update["status"]["replicas"]), (&json!(1), &json!(5)));
        assert_eq!(meta::label(&status_update, "a"), Some("b"));
        let with_finalizers =
            json!({"metadata": {"finalizers": ["a.io/x"], "ownerReferences": [{"uid": "o"}]}, "status": {}});
        let updated_metadata = |kind: &Kind| {
            only_status(kind, json!({"metadata": {}, "status": {}}), &with_finalizers)["metadata"].clone()
        };
        assert_eq!(updated_metadata(core("replicationcontrollers")), json!({}));
        let schema =
            Message::for_crd("example.org/v1", "org.example.v1.Widget", CrdSchema::new(Default::default(), "v1"));
        let widgets = Kind::new("example.org", "Widget", "widgets", schema);
        assert_eq!(updated_metadata(&widgets), with_finalizers["metadata"]);
        let spec_update = keep_status(core("replicationcontrollers"), json!({"spec": {"replicas": 9}}), &old);
        assert_eq!((&spec_update["spec"]["replicas"], &spec_update["status"]["replicas"]), (&json!(9), &json!(1)));
    }

    #[test]
    fn removing_last_finalizer_finishes_deletion() {
        let mut old = stored(
            json!({"metadata": {"namespace": "n", "finalizers": ["a.io/x", "a.io/y"], "deletionTimestamp": "2023-01-01T00:00:00Z"}}),
        );
        let kind = core("configmaps");
        let set_finalizers = |finalizers: Value, old: &Value| {
            let new = update(kind, json!({"metadata": {"finalizers": finalizers}}), old, UpdateScope::Main, &CONTEXT)
                .unwrap();
            (is_finished(kind, &new), kind.validate_update(&new, old, UpdateScope::Main).len())
        };
        assert_eq!(set_finalizers(json!(["a.io/x"]), &old), (false, 0));
        assert_eq!(set_finalizers(json!([]), &old), (true, 0));
        assert_eq!(set_finalizers(json!(["a.io/x", "a.io/z"]), &old), (false, 1), "finalizers cannot be added");
        meta::set(&mut old, "deletionGracePeriodSeconds", 30);
        assert_eq!(set_finalizers(json!([]), &old), (false, 0), "the grace period is still running");
    }

    #[test]
    fn namespace_waits_for_finalize() {
        let old =
            stored(json!({"metadata": {}, "spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}}));
        let kind = core("namespaces");
        let marked = delete::mark(kind, &old, &delete::DeleteOptions::default(), NOW).unwrap();
        assert_eq!((marked["status"]["phase"].as_str(), is_finished(kind, &marked)), (Some("Terminating"), false));
        assert!(is_finished(kind, &finalized(&json!({"metadata": {}, "spec": {}}), &marked)));
    }

    #[test]
    fn only_identical_owner_references_are_deduplicated() {
        let (owner, controller) = (json!({"uid": "u"}), json!({"uid": "u", "controller": true}));
        let mut object = json!({"metadata": {"ownerReferences": [owner, controller, owner]}});
        assert!(dedup_owner_references(&mut object).is_some());
        assert_eq!(object["metadata"]["ownerReferences"], json!([owner, controller]));
        assert_eq!(dedup_owner_references(&mut object), None);
    }
}
