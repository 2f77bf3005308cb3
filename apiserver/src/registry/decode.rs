//! Decodes a write's body, or applies its patch, into an object of the target type.

use std::borrow::Cow;

use api::{
    meta::cause::{Cause, CauseReason},
    patch, schema,
};
use kinds::status::{Reason, Status};
use serde_json::Value;

use super::{
    change::{Change, Payload, WriteOp},
    field_manager, prepare,
};
use crate::{request::body::BodyType, subresource};

pub fn run(change: &mut Change<'_>) -> Result<(), Status> {
    let (target, validation) = (&change.write.target, change.write.validation);
    let missing = || Status::not_found(change.kind, &target.name);
    let expected = match &target.subresource_spec {
        Some(subresource_spec) => BodyType::subresource(&target.kind, subresource_spec)?,
        None => BodyType::object(&target.kind),
    };
    let (mut new, duplicates) = match &change.write.op {
        WriteOp::Patch(..) | WriteOp::Delete(_) if change.old.is_null() => return Err(missing()),
        // A delete derives the new object from the old one.
        WriteOp::Delete(_) => return Ok(()),
        WriteOp::Create(Payload::Bytes(format, bytes)) | WriteOp::Replace(Payload::Bytes(format, bytes)) => {
            expected.parse(*format, bytes, validation)?
        }
        WriteOp::Create(Payload::Value(value)) | WriteOp::Replace(Payload::Value(value)) => (value.clone(), Vec::new()),
        WriteOp::Apply(config, force) => {
            return field_manager::apply(change, &expected, &normalized(&expected, config), *force);
        }
        WriteOp::Patch(kind, patch, duplicates) => {
            let current = subresource::view(&target.kind, target.action(), &change.old);
            let patched = patch::apply(*kind, expected.message, current, &normalized(&expected, patch));
            (patched.map_err(|error| patch_failure(&error))?, duplicates.clone())
        }
    };
    let warnings = expected.check(&mut new, duplicates, validation);
    let warnings = warnings.map_err(|status| match change.write.op {
        WriteOp::Patch(..) => invalid_patch_result(&status),
        _ => status,
    })?;
    // Report an invalid body before a missing object.
    if change.old.is_null() && !change.is_new() {
        prepare::check_name(&new, &target.name, change.write.body_kind())?;
        return Err(missing());
    }
    if subresource::has_object_body(target.action()) {
        target.kind.to_stored(&mut new);
    }
    (change.new, change.warnings) = (new, warnings);
    Ok(())
}

/// Normalizes a custom resource patch's numbers, since it is compared with the object before decoding.
fn normalized<'a>(expected: &BodyType<'_>, patch: &'a Value) -> Cow<'a, Value> {
    let mut patch = Cow::Borrowed(patch);
    if expected.message.crd_schema.is_some() {
        schema::normalize_numbers(patch.to_mut());
    }
    patch
}

/// Blames the patch for a result that does not decode.
fn invalid_patch_result(error: &Status) -> Status {
    let message = format!("Invalid value: {}", error.message);
    let cause = Cause { reason: CauseReason::FieldValueInvalid, message, field: "patch".into() };
    // As in Kubernetes, the kind and the name in this message are empty.
    let mut status = Status::new(Reason::Invalid, format!(" \"\" is invalid: {cause}"));
    status.details.causes.push(cause);
    status
}

fn patch_failure(error: &patch::Error) -> Status {
    let message = error.to_string();
    match error {
        patch::Error::Malformed { .. } => Status::bad_request(message),
        patch::Error::NotApplicable { .. } | patch::Error::TestFailed { .. } => Status::new(Reason::Invalid, message),
        patch::Error::TooLarge { .. } => Status::new(Reason::RequestEntityTooLarge, message),
    }
}
