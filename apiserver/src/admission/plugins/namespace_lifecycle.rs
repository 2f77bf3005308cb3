//! The NamespaceLifecycle admission plugin.

use api::meta::{
    self,
    cause::{Cause, CauseReason},
};
use kinds::{catalog::core, status::Status};
use store::Compare;

use crate::{
    admission::context::AdmissionContext,
    registry::change::Change,
    storage::{self, keys},
};

/// Requires a new object's namespace to be active, now and at commit.
pub fn run(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let (kind, target) = (change.kind, &change.write.target);
    if !change.is_new() || !kind.namespaced() {
        return Ok(());
    }
    let (namespaces, namespace) = (core("namespaces"), &target.namespace);
    let key = keys::object(namespaces, "", namespace);
    let kv = change.state.get(&key)?.ok_or_else(|| Status::not_found(namespaces, namespace))?;
    if storage::codec::is_terminating(&kv.value) {
        let message = format!("unable to create new content in namespace {namespace} because it is being terminated");
        let mut status = Status::forbidden(kind, meta::name(&change.new), &message);
        // This cause tells controllers not to retry.
        status.details.causes.push(Cause {
            reason: CauseReason::NamespaceTerminating,
            message: format!("namespace {namespace} is being terminated"),
            field: "metadata.namespace".into(),
        });
        return Err(status);
    }
    change.claims.compare.push(Compare::ModRevision { key, equals: kv.mod_revision });
    change.namespace_kv = Some(kv.into_owned());
    Ok(())
}
