//! The handlers for create, update, patch and delete: each parses the request into a [`Write`] and renders the result.

use std::sync::Arc;

use api::{
    meta::{self, cause::CauseReason, group_resource::BINDINGS},
    patch::PatchKind,
    schema,
};
use axum::body::Body;
use futures_util::future::join_all;
use http::{Response, StatusCode, header};
use kinds::{
    catalog::core,
    kind::SubresourceAction,
    managed_fields::{Force, Operation},
    rules,
    status::{self, Reason, Status},
};
use serde_json::Value;
use store::KeyValue;

use crate::{
    admission::dispatcher,
    endpoints::handlers::get,
    registry::delete::{DeleteOptions, Propagation},
    request::{
        body::{self, BodyType},
        info::{RequestInfo, Verb},
        negotiation::{self, BodyFormat, Form, Shape, header_text},
        options::{self, FieldValidation},
        query::Query,
    },
    request_context::RequestContext,
    response::{self, View},
    storage::{self, keys, predicate::Filter, select},
    write::{self, Payload, Write, WriteOp, WrittenObject},
};

pub async fn write(mut context: RequestContext) -> Result<Response<Body>, Status> {
    let view = context.view()?;
    let (write, mut warnings) = parse_write(&mut context).await?;
    let written = context.app.write(&write).await?;
    warnings.extend(written.warnings);
    let code = if written.is_new { StatusCode::CREATED } else { StatusCode::OK };
    let mut response = match written.object {
        WrittenObject::Present { value, revision } => {
            render(code, &write, &view, &storage::codec::StoredValue { value: &value, revision })?
        }
        WrittenObject::Deleted { .. } if matches!(write.target.action(), Some(SubresourceAction::Evict)) => {
            success(context.form)
        }
        WrittenObject::Deleted { uid, .. }
            if matches!(write.op, WriteOp::Delete(_)) && !write.target.kind.returns_deleted_object =>
        {
            let body = status::deleted(&write.target.kind, &write.target.name, &uid);
            response::value(StatusCode::OK, Form { shape: Shape::Object, ..context.form }, &body)
        }
        // The last finalizer was removed, or this kind returns the deleted object.
        WrittenObject::Deleted { value, revision, .. } => {
            render(code, &write, &view, &storage::codec::StoredValue { value: &value, revision })?
        }
    };
    response::warn(&mut response, &warnings);
    Ok(response)
}

fn render(
    code: StatusCode,
    write: &Write,
    view: &View,
    stored: &storage::codec::StoredValue<'_>,
) -> Result<Response<Body>, Status> {
    match write.target.action() {
        Some(SubresourceAction::Bind | SubresourceAction::Evict) => Ok(success(view.form)),
        Some(SubresourceAction::Scale(_)) => response::subresource_view(&write.target, view.form, stored),
        _ => Ok(response::object(code, view, stored.value, stored.revision)),
    }
}

fn success(form: Form) -> Response<Body> {
    response::success(StatusCode::CREATED, form)
}

/// Parses the request into a write, with any admission warnings so far. A Binding or Eviction is admitted here.
async fn parse_write(context: &mut RequestContext) -> Result<(Write, Vec<String>), Status> {
    let mut warnings = Vec::new();
    let (mut dry_run, validation) = (options::dry_run(&context.query)?, options::field_validation(&context.query)?);
    let content_type = header_text(&context.parts.headers, header::CONTENT_TYPE).to_owned();
    let is_apply = context.target.verb == Verb::Patch && negotiation::media_type(&content_type) == APPLY_MEDIA_TYPE;
    let operation = if is_apply { Operation::Apply } else { Operation::Update };
    let manager_name =
        options::field_manager(&context.query, header_text(&context.parts.headers, header::USER_AGENT), operation)?;
    let manager = write::manager(&manager_name, operation, &context.target);
    let bytes = body::read(std::mem::take(&mut context.body)).await?;
    let op = match (context.target.verb, context.target.action()) {
        // A create of the `bindings` resource. Run admission on the Binding, then treat the request as a write to
        // `pods/binding`.
        _ if context.target.kind.is(BINDINGS) => {
            let (mut binding, _) =
                BodyType::object(&context.target.kind).read(negotiation::body(&content_type)?, &bytes, validation)?;
            context.target.name = meta::name(&binding).to_owned();
            warnings = Box::pin(dispatcher::admit_transient(
                &context.app.admission_context(),
                &context.identity,
                &context.target,
                dry_run,
                &mut binding,
            ))
            .await?;
            let pods = core("pods");
            (context.target.kind, context.target.subresource_spec) =
                (pods.clone(), pods.subresource("binding").cloned());
            WriteOp::Replace(Payload::Value(binding))
        }
        (Verb::Patch, _) if is_apply => {
            let (config, duplicates) = body::parse(BodyFormat::Yaml, &bytes, FieldValidation::Strict)?;
            if let Some(duplicate) = duplicates.first() {
                return Err(Status::bad_request(format!("error decoding YAML: {duplicate}")));
            }
            WriteOp::Apply(config, if context.query.flag("force") { Force::Yes } else { Force::No })
        }
        (Verb::Patch, _) => {
            let ParsedPatch { kind, patch, duplicates } = read_patch(&content_type, &bytes, validation)?;
            // Custom resources have no patch strategies.
            if kind == PatchKind::Strategic && context.target.kind.schema.crd_schema.is_some() {
                return Err(Status::unsupported_media_type(&PATCH_MEDIA_TYPES[..3]));
            }
            WriteOp::Patch(kind, patch, duplicates)
        }
        (_, Some(SubresourceAction::Evict)) => {
            let Some(subresource) = &context.target.subresource_spec else { return Err(Status::no_such_resource()) };
            let eviction = BodyType::subresource(&context.target.kind, subresource)?;
            let (mut eviction, _) = eviction.read(negotiation::body(&content_type)?, &bytes, validation)?;
            let query = &context.query;
            let eviction_options = |eviction: &Value| {
                let options = eviction.get("deleteOptions").filter(|o| o.is_object());
                delete_options(BodyFormat::Json, options.map(Value::to_string).unwrap_or_default().as_bytes(), query)
            };
            let dry_run = eviction_options(&eviction)?.dry_run(dry_run);
            let name = meta::name(&eviction);
            if !name.is_empty() && name != context.target.name {
                return Err(Status::bad_request("name in URL does not match name in Eviction object"));
            }
            warnings = Box::pin(dispatcher::admit_transient(
                &context.app.admission_context(),
                &context.identity,
                &context.target,
                dry_run,
                &mut eviction,
            ))
            .await?;
            WriteOp::Delete(eviction_options(&eviction)?)
        }
        (Verb::Delete, _) => {
            WriteOp::Delete(delete_options(negotiation::body(&content_type)?, &bytes, &context.query)?)
        }
        (Verb::Create, None) => WriteOp::Create(Payload::Bytes(negotiation::body(&content_type)?, bytes)),
        _ => WriteOp::Replace(Payload::Bytes(negotiation::body(&content_type)?, bytes)),
    };
    if let WriteOp::Delete(options) = &op {
        dry_run = options.dry_run(dry_run);
    }
    let target = context.target.clone();
    Ok((
        Write { identity: context.identity.clone(), manager, target, op, validation, dry_run, skips_admission: false },
        warnings,
    ))
}

/// Supported patch types. The last is for built-in kinds only.
const PATCH_MEDIA_TYPES: &[&str] = &[
    "application/json-patch+json",
    "application/merge-patch+json",
    APPLY_MEDIA_TYPE,
    "application/strategic-merge-patch+json",
];
const APPLY_MEDIA_TYPE: &str = "application/apply-patch+yaml";

#[derive(Debug)]
struct ParsedPatch {
    kind: PatchKind,
    patch: Value,
    /// Duplicate fields, for field validation.
    duplicates: Vec<String>,
}

fn read_patch(content_type: &str, bytes: &[u8], validation: FieldValidation) -> Result<ParsedPatch, Status> {
    let kind = match negotiation::media_type(content_type) {
        "application/json-patch+json" => PatchKind::Json,
        "application/merge-patch+json" => PatchKind::Merge,
        "application/strategic-merge-patch+json" => PatchKind::Strategic,
        _ => return Err(Status::unsupported_media_type(PATCH_MEDIA_TYPES)),
    };
    let (patch, mut duplicates) = body::parse(BodyFormat::Json, bytes, validation)?;
    if kind == PatchKind::Json {
        duplicates.iter_mut().for_each(|duplicate| duplicate.insert_str(0, "json patch "));
    }
    Ok(ParsedPatch { kind, patch, duplicates })
}

const DELETE_OPTIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";

/// Delete options come in the body, in the query, or not at all.
fn delete_options(format: BodyFormat, bytes: &[u8], query: &Query) -> Result<DeleteOptions, Status> {
    let mut options = if bytes.iter().all(u8::is_ascii_whitespace) {
        DeleteOptions::default()
    } else {
        let (mut value, _) = body::parse(format, bytes, FieldValidation::Ignore)?;
        let invalid = |error: &dyn std::fmt::Display| {
            Status::bad_request(format!("the body cannot be handled as DeleteOptions: {error}"))
        };
        // Decode by the schema first, which gives errors in API terms.
        if let Some(message) = schema::message(DELETE_OPTIONS) {
            rules::decode(message, &mut value).map_err(|error| invalid(&error))?;
        }
        serde_json::from_value(value).map_err(|error| invalid(&error))?
    };
    if let Some(other) = options.dry_run.iter().find(|value| *value != "All") {
        return Err(options::unsupported("dryRun", other, &["All"]));
    }
    if let Some(text) = query.get("gracePeriodSeconds") {
        let invalid = |_| Status::bad_request(format!("gracePeriodSeconds must be a number, not {text:?}"));
        options.grace_period_seconds = Some(text.parse().map_err(invalid)?);
    }
    match query.get("propagationPolicy") {
        None => {}
        Some("Orphan") => options.propagation_policy = Some(Propagation::Orphan),
        Some("Background") => options.propagation_policy = Some(Propagation::Background),
        Some("Foreground") => options.propagation_policy = Some(Propagation::Foreground),
        Some(other) => {
            return Err(options::unsupported("propagationPolicy", other, &["Orphan", "Background", "Foreground"]));
        }
    }
    if query.get("orphanDependents").is_some() {
        options.orphan_dependents = Some(query.flag("orphanDependents"));
    }
    if options.orphan_dependents.is_some() && options.propagation_policy.is_some() {
        let detail = "Invalid value: orphanDependents and deletionPropagation cannot be both set";
        return Err(options::invalid_option("propagationPolicy", CauseReason::FieldValueInvalid, detail));
    }
    Ok(options)
}

/// Enough for the store to batch many deletes into one fsync.
const DELETE_CONCURRENCY: usize = 256;
/// The stored bytes that are deleted at once. Each object is decrypted, parsed and copied to the trash.
const DELETE_BATCH_BYTES: usize = 8 << 20;

pub async fn delete_collection(mut context: RequestContext) -> Result<Response<Body>, Status> {
    let view = context.view()?;
    let format = negotiation::body(header_text(&context.parts.headers, header::CONTENT_TYPE))?;
    let bytes = body::read(std::mem::take(&mut context.body)).await?;
    let options = delete_options(format, &bytes, &context.query)?;
    let (dry_run, validation) = (options.dry_run(options::dry_run(&context.query)?), FieldValidation::Ignore);
    let filter = Filter::parse(&context.target, &context.query)?;
    let list_options = options::list(&context.query)?;
    let snapshot = context.app.storage.snapshot(list_options.consistency).await?;
    let agent = header_text(&context.parts.headers, header::USER_AGENT);
    let manager = options::field_manager(&context.query, agent, Operation::Update)?;
    let manager = write::manager(&manager, Operation::Update, &context.target);
    let (mut selection, list_meta) = get::read_page(&context.app.storage, &view, filter, &list_options, snapshot)?;
    selection.apply_selectors(&context.app, &view).await?;
    let mut rest = &selection.entries[..];
    while !rest.is_empty() {
        let candidates = &rest[..rest.len().min(DELETE_CONCURRENCY)];
        let batch = select::first_batch(candidates, utils::memory::fit(DELETE_BATCH_BYTES));
        rest = &rest[batch.len()..];
        let delete = |kv: &Arc<KeyValue>| {
            let (namespace, name) = keys::names(&context.target.kind, &kv.key);
            let target = RequestInfo {
                verb: Verb::Delete,
                namespace: namespace.into(),
                name: name.into(),
                ..context.target.clone()
            };
            let op = WriteOp::Delete(options.clone());
            let write = Write {
                identity: context.identity.clone(),
                manager: manager.clone(),
                target,
                op,
                validation,
                dry_run,
                skips_admission: false,
            };
            let app = context.app.clone();
            async move { app.write(&write).await }
        };
        for result in join_all(batch.iter().map(delete)).await {
            match result {
                Ok(_) => {}
                // Already deleted by another client.
                Err(status) if status.reason == Reason::NotFound => {}
                Err(status) => return Err(status),
            }
        }
    }
    let mut response = response::list::respond(&context.app, &view, selection, &list_meta).await?;
    response::warn(&mut response, options.warning(&context.target.kind).as_slice());
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_delete_options() {
        let body = br#"{"kind":"DeleteOptions","apiVersion":"v1","propagationPolicy":"Background","gracePeriodSeconds":5,"preconditions":{"uid":"u"}}"#;
        let read = |body: &[u8], query| delete_options(BodyFormat::Json, body, &Query::parse(Some(query)));
        let options = read(body, "").unwrap();
        assert_eq!(
            (options.grace_period_seconds, options.propagation_policy),
            (Some(5), Some(Propagation::Background))
        );
        assert_eq!(options.preconditions.unwrap().uid.as_deref(), Some("u"));
        let options = read(b"", "gracePeriodSeconds=0&propagationPolicy=Orphan").unwrap();
        assert_eq!((options.grace_period_seconds, options.propagation_policy), (Some(0), Some(Propagation::Orphan)));
        assert!(read(br#"{"propagationPolicy":"Sideways"}"#, "").is_err());
        for invalid in [br#"{"gracePeriodSeconds":"5"}"#.as_slice(), b"[]", br#"{"preconditions":7}"#] {
            let text = read(invalid, "").unwrap_err().message;
            assert!(!["struct", "i64", "u32"].iter().any(|rust_term| text.contains(rust_term)), "{text}");
        }
        assert!(read(b"", "gracePeriodSeconds=x").is_err());
    }

    #[test]
    fn patch_types() {
        for (content_type, want) in [
            ("application/json-patch+json", Some(PatchKind::Json)),
            ("application/merge-patch+json; charset=utf-8", Some(PatchKind::Merge)),
            ("application/strategic-merge-patch+json", Some(PatchKind::Strategic)),
            ("application/apply-patch+yaml", None),
            ("application/json", None),
        ] {
            let read = read_patch(content_type, b"{}", FieldValidation::Warn);
            assert_eq!(read.as_ref().ok().map(|parsed| parsed.kind), want, "{content_type}");
            assert!(read.is_ok() || read.unwrap_err().code == 415);
        }
    }
}
