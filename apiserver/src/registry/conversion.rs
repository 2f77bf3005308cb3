//! Webhook conversion for writes, which work on the request's version. Deletes skip it, so a dead webhook cannot block
//! them.

use api::meta;
use futures_util::future::BoxFuture;
use kinds::{kind::Kind, status::Status};
use serde_json::Value;

use super::change::{Change, WriteOp, WriteOutcome};
use crate::egress::{Egress, conversion_webhook};

pub fn applies(change: &Change<'_>) -> bool {
    change.kind.converter.is_some() && !matches!(change.write.op, WriteOp::Delete(_))
}

/// Converts the stored object to the request's version.
pub fn read<'a>(egress: &'a Egress, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        if change.old.is_null() {
            return Ok(());
        }
        let kind = change.kind;
        change.is_stale = kind.stored_as.as_deref() != change.old["apiVersion"].as_str();
        change.old = in_version(egress, kind, &kind.api_version(), change.old.take()).await?;
        kind.from_stored(&mut change.old);
        Ok(())
    })
}

/// Converts the new object to the storage version, and back for the response, since the round trip may be lossy.
pub fn write<'a>(egress: &'a Egress, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let needs_write = change.outcome == WriteOutcome::Present && (change.new != change.old || change.is_stale);
        if let Some(version) = change.kind.stored_as.as_deref().filter(|_| needs_write) {
            let stored = in_version(egress, change.kind, version, change.new.take()).await?;
            change.new = in_version(egress, change.kind, &change.kind.api_version(), stored.clone()).await?;
            change.stored = Some(stored);
        }
        Ok(())
    })
}

async fn in_version(egress: &Egress, kind: &Kind, version: &str, object: Value) -> Result<Value, Status> {
    if object["apiVersion"] == version {
        return Ok(object);
    }
    let revision = meta::resource_version(&object).to_owned();
    let mut converted =
        conversion_webhook::convert_objects(egress, kind, version, vec![object]).await?.pop().unwrap_or_default();
    if !revision.is_empty() {
        meta::set(&mut converted, "resourceVersion", revision);
    }
    Ok(converted)
}
