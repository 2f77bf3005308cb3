//! The LimitRanger admission plugin, for pods and PersistentVolumeClaims.

use api::meta::{self, group_resource::PODS};
use kinds::{catalog::core, kind::SubresourceAction, policy::limit_range, status::Status};
use serde_json::Value;

use crate::{
    admission::context::AdmissionContext,
    registry::change::{Change, WriteOp, WriteOutcome},
};

fn is_limited(change: &Change<'_>) -> bool {
    let applies = match change.write.target.action() {
        // An existing pod's resources only change through resize.
        None => change.is_new() || !change.kind.is(PODS),
        action => matches!(action, Some(SubresourceAction::Resize)),
    };
    let is_terminating =
        matches!(change.write.op, WriteOp::Delete(_)) || meta::deletion_timestamp(&change.old).is_some();
    applies && !is_terminating && limit_range::applies_to(change.kind)
}

/// Returns the namespace's LimitRanges, which are read once per attempt at the write, and the object being written.
fn ranges<'a>(change: &'a mut Change<'_>) -> Result<(&'a [Value], &'a mut Value), Status> {
    let ranges = change.limit_ranges.take().map_or_else(|| change.list_restrictions(core("limitranges")), Ok)?;
    Ok((change.limit_ranges.insert(ranges), &mut change.new))
}

/// Applies default requests and limits to a pod.
pub fn apply_defaults(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    if is_limited(change) && change.kind.is(PODS) {
        let (ranges, pod) = ranges(change)?;
        limit_range::apply_defaults(ranges, pod);
    }
    Ok(())
}

pub fn check(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    if !is_limited(change) || change.outcome == WriteOutcome::Deleted {
        return Ok(());
    }
    let kind = change.kind;
    let (ranges, new) = ranges(change)?;
    match limit_range::limit_violations(ranges, kind, new).as_slice() {
        [] => Ok(()),
        [violation] => Err(Status::forbidden(kind, meta::name(new), violation)),
        violations => Err(Status::forbidden(kind, meta::name(new), &format!("[{}]", violations.join(", ")))),
    }
}
