//! The EventRateLimit admission plugin.

use api::meta::group_resource::CORE_EVENTS;
use kinds::status::Status;

use crate::{
    admission::context::AdmissionContext,
    registry::change::{Change, WriteOp},
    request::options::DryRun,
};

pub fn run(context: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let (write, kind) = (change.write, &change.write.target.kind);
    // kube-apiserver does not count `events.k8s.io` events either.
    let is_event = kind.is(CORE_EVENTS);
    if !is_event || write.dry_run == DryRun::All || matches!(write.op, WriteOp::Delete(_)) {
        return Ok(());
    }
    context.admission.plugin_config.current().event_rate_limits.count(&write.identity.user, &change.new)
}
