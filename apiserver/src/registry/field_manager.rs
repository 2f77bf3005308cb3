//! Server-side apply and `managedFields` tracking.

use std::borrow::Cow;

use api::{
    json::copy_field,
    meta::{
        self,
        cause::{Cause, CauseReason},
        time,
    },
    validation::names,
    well_known::LAST_APPLIED_ANNOTATION,
};
use kinds::{
    kind::{Kind, SubresourceAction, UpdateScope},
    managed_fields::{self, Conflict, Force},
    rules,
    status::{Reason, Status},
};
use serde_json::{Value, json};

use super::{
    change::{Change, WriteOp},
    prepare::{self, BodyKind, EPHEMERAL},
};
use crate::{request::body::BodyType, util::clock};

/// Assigns a created object's fields to its manager.
pub fn on_create(change: &mut Change<'_>) -> Result<(), Status> {
    if let WriteOp::Create(_) = change.write.op {
        let kind = change.kind;
        // Drop the status now, so that the manager does not own fields that a later stage discards.
        if kind.has_status()
            && !kind.create_keeps_status
            && let Some(fields) = change.new.as_object_mut()
        {
            fields.remove("status");
        }
        managed_fields::update(&kind.schema, &Value::Null, &mut change.new, &change.write.manager, &now());
    }
    Ok(())
}

/// Assigns changed fields to the manager. A binding's changes have no owner.
pub fn on_update(change: &mut Change<'_>) -> Result<(), Status> {
    let is_binding = matches!(change.write.target.action(), Some(SubresourceAction::Bind));
    if matches!(change.write.op, WriteOp::Replace(_) | WriteOp::Patch(..)) && !is_binding && !spans_versions(change) {
        managed_fields::update(&change.kind.schema, &change.old, &mut change.new, &change.write.manager, &now());
    }
    Ok(())
}

/// Makes a write that only changes manager timestamps a no-op, or controllers that apply on every event would loop.
pub fn drop_timestamp_only_change(change: &mut Change<'_>) -> Result<(), Status> {
    if managed_fields::differs_only_in_timestamps(&change.old, &change.new) {
        copy_field(&mut change.new["metadata"], &change.old["metadata"], "managedFields");
    }
    Ok(())
}

/// Whether fields are owned in versions that need webhook conversion, which [`super::field_manager_versions`] handles.
pub fn spans_versions(change: &Change<'_>) -> bool {
    change.kind.converter.is_some() && managed_fields::other_versions(&change.old).next().is_some()
}

pub fn now() -> String {
    time::rfc3339(clock::seconds())
}

/// Merges an apply configuration into the object.
pub fn apply(change: &mut Change<'_>, expected: &BodyType<'_>, config: &Value, force: Force) -> Result<(), Status> {
    let (target, kind) = (&change.write.target, &change.write.target.kind);
    if config["apiVersion"].as_str().is_none_or(str::is_empty) || config["kind"].as_str().is_none_or(str::is_empty) {
        return Err(Status::bad_request("apiVersion and kind must be set in an apply configuration"));
    }
    if !config["metadata"]["managedFields"].is_null() {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    let mut config = config.clone();
    let mut typed = config.clone();
    expected.identify(&mut typed)?;
    let errors: Vec<(String, String)> = match rules::decode(expected.message, &mut typed) {
        Ok(unknown) => unknown.into_iter().map(|path| (path, "field not declared in schema".to_owned())).collect(),
        Err(mismatch) => vec![(mismatch.path, format!("expected {}, got {}", mismatch.expected, mismatch.found))],
    };
    if !errors.is_empty() {
        return Err(schema_mismatch_error(kind, &target.namespace, &config, &errors));
    }
    if let Some(detail) = managed_fields::list_key_error(&kind.schema, &config) {
        return Err(Status::bad_request(format!("failed to create typed patch object: {detail}")));
    }
    match (target.action(), change.write.update_scope()) {
        _ if change.old.is_null() && target.subresource_spec.is_some() => {
            return Err(Status::not_found(kind, &target.name));
        }
        (Some(SubresourceAction::Scale(_)), _) => {
            let replicas = config.pointer("/spec/replicas").cloned().unwrap_or_else(|| json!(0));
            config = json!({"metadata": config["metadata"], "spec": {"replicas": replicas}});
        }
        (_, UpdateScope::Main) if kind.has_status() => {
            drop(config.as_object_mut().and_then(|fields| fields.remove("status")))
        }
        (_, UpdateScope::Main | UpdateScope::Resources) => {}
        (_, UpdateScope::Status | UpdateScope::Approval) => config = status_config(kind, &config),
        (_, UpdateScope::Ephemeral) => {
            let new = json!({EPHEMERAL: config["spec"][EPHEMERAL]});
            config = json!({"metadata": {"name": meta::name(&config)}, "spec": new});
        }
    }
    // `field_manager_versions::apply` does the merge later, because it must call the conversion webhook.
    if spans_versions(change) {
        change.new = config;
        return Ok(());
    }
    let (mut live, manager) = (Cow::Borrowed(&change.old), &change.write.manager);
    if !kind.is_served_as_stored() {
        kind.from_stored(live.to_mut());
    }
    change.new = finish_apply(change, &live, &config, force, |force| {
        managed_fields::apply(&kind.schema, &live, &config, manager, force, &now())
    })?;
    Ok(())
}

/// Reduces an apply configuration to what the status subresource may set.
fn status_config(kind: &Kind, config: &Value) -> Value {
    let mut status_only = json!({"metadata": {}});
    copy_field(&mut status_only, config, "status");
    for key in ["name", "resourceVersion"].iter().chain(kind.status_metadata_fields) {
        copy_field(&mut status_only["metadata"], &config["metadata"], key);
    }
    status_only
}

/// Returns the result of `apply` in its storage form, or fails on conflicts.
pub fn finish_apply(
    change: &Change<'_>,
    live: &Value,
    config: &Value,
    force: Force,
    apply: impl Fn(Force) -> Result<Value, Vec<Conflict>>,
) -> Result<Value, Status> {
    let (target, kind) = (&change.write.target, &change.write.target.kind);
    let is_kubectl = change.write.manager.name == "kubectl" && target.subresource_spec.is_none();
    let applied = apply(force).or_else(|conflicts| {
        // When kubectl moves from client-side to server-side apply, fields that match its last-applied annotation do
        // not conflict.
        let last = last_applied(live).filter(|_| is_kubectl);
        let remaining = last
            .map(|last| managed_fields::without_last_applied(&kind.schema, live, &last, conflicts.clone()))
            .unwrap_or(conflicts);
        if remaining.is_empty() { apply(Force::Yes) } else { Err(remaining) }
    });
    let mut new = applied.map_err(|conflicts| conflict_status(&conflicts))?;
    kind.to_stored(&mut new);
    if is_kubectl {
        keep_last_applied(&mut new, config);
    }
    if change.old.is_null() {
        prepare::check_name(&new, &target.name, BodyKind::Whole)?;
    }
    Ok(new)
}

fn last_applied(live: &Value) -> Option<Value> {
    serde_json::from_str(meta::annotation(live, LAST_APPLIED_ANNOTATION)?).ok()
}

/// Updates the last-applied annotation if the object has one, so that users can return to client-side apply.
fn keep_last_applied(new: &mut Value, applied: &Value) {
    if meta::annotation(new, LAST_APPLIED_ANNOTATION).is_none() {
        return;
    }
    let mut applied = applied.clone();
    meta::unset_annotation(&mut applied, LAST_APPLIED_ANNOTATION);
    let text = format!("{applied}\n");
    let others = meta::annotations(new).into_iter().flatten().filter(|(key, _)| *key != LAST_APPLIED_ANNOTATION);
    let size: usize = others.map(|(key, value)| key.len() + value.as_str().map_or(0, str::len)).sum();
    // The annotation must not make the apply fail.
    if size + LAST_APPLIED_ANNOTATION.len() + text.len() <= names::ANNOTATIONS_LIMIT {
        meta::set_annotation(new, LAST_APPLIED_ANNOTATION, &text);
    } else {
        meta::unset_annotation(new, LAST_APPLIED_ANNOTATION);
    }
}

/// The error for an apply configuration that does not fit the schema; `errors` holds (path, detail). Matches
/// Kubernetes' message, which clients look for.
fn schema_mismatch_error(kind: &Kind, namespace: &str, config: &Value, errors: &[(String, String)]) -> Status {
    let describe = |(path, detail): &(String, String)| {
        format!("{}: {detail}", managed_fields::managed_path(&kind.schema, config, path))
    };
    let messages: Vec<String> = errors.iter().map(describe).collect();
    let messages = if let [only] = &*messages { only.clone() } else { format!("errors:\n  {}", messages.join("\n  ")) };
    let object_ref = format!("{namespace}/{}; {}, Kind={}", meta::name(config), kind.api_version(), kind.kind);
    Status::bad_request(format!("failed to create typed patch object ({object_ref}): {messages}"))
}

fn conflict_status(conflicts: &[Conflict]) -> Status {
    let (mut summary, mut causes) = (String::new(), Vec::new());
    for Conflict { manager, fields } in conflicts {
        summary += &format!("\nconflicts with {manager}:");
        for field in fields.paths() {
            summary += &format!("\n- {field}");
            let message = format!("conflict with {manager}");
            causes.push(Cause { reason: CauseReason::FieldManagerConflict, message, field });
        }
    }
    let summary = match &*causes {
        [only] => format!("1 conflict: {}: {}", only.message, only.field),
        many => format!("{} conflicts: {}", many.len(), summary.trim_start()),
    };
    let mut status = Status::new(Reason::Conflict, format!("Apply failed with {summary}"));
    status.details.causes = causes;
    status
}
