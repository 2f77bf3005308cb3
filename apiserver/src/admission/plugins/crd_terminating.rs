//! Rejects new custom resources while their CRD is terminating. They would outlive it and reappear with the next CRD of
//! that name.

use api::meta;
use kinds::status::Status;
use store::Compare;

use crate::{
    admission::context::AdmissionContext,
    crd_watch,
    registry::change::Change,
    storage::{self, keys},
};

/// Reads the CRD from the store, since the catalog lags, and requires it to be unchanged at commit.
pub fn run(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let kind = change.kind;
    if kind.schema.crd_schema.is_none() || !change.is_new() {
        return Ok(());
    }
    let key = keys::object(crd_watch::kind(), "", &kind.resource());
    let kv = change.state.get(&key)?.ok_or_else(Status::no_such_resource)?;
    if storage::codec::is_terminating(&kv.value) {
        let message = "create not allowed while custom resource definition is terminating";
        return Err(Status::forbidden(kind, meta::name(&change.new), message));
    }
    change.claims.compare.push(Compare::ModRevision { key, equals: kv.mod_revision });
    Ok(())
}
