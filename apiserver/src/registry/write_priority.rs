//! Which writes the store still accepts when its disk is full or its quota is exceeded. Pure.

use api::meta::{
    self,
    group_resource::{LEASES, NAMESPACES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS},
};
use kinds::kind::UpdateScope;
use store::Priority;

use super::change::{Change, WriteOp, WriteOutcome};

/// How much a write above normal priority may add to its object: enough for a pod's status with termination messages.
const MAX_GROWTH_BYTES: usize = 16 << 10;

/// The priority of a change that stores a value of `bytes`.
pub fn of(change: &Change<'_>, bytes: usize) -> Priority {
    let Some(stored) = &change.current else { return Priority::Normal };
    if change.outcome == WriteOutcome::Deleted {
        return Priority::Cleanup;
    }
    if bytes > stored.value.len() + MAX_GROWTH_BYTES {
        return Priority::Normal;
    }
    let is_status = change.write.update_scope() == UpdateScope::Status;
    // An update of a terminating object counts as cleanup only if it does not grow the object, or repeating it would
    // fill the store. Status updates of these kinds may grow it, since they report the termination.
    let reports_termination =
        is_status && [PODS, PERSISTENT_VOLUME_CLAIMS, NAMESPACES].into_iter().any(|resource| change.kind.is(resource));
    let advances_deletion = matches!(change.write.op, WriteOp::Delete(_))
        || meta::deletion_timestamp(&change.old).is_some() && (reports_termination || bytes <= stored.value.len());
    // Every update of a PersistentVolume counts as cleanup, because a volume must be released and lose its finalizer
    // before it can be deleted.
    if advances_deletion || change.kind.is(PERSISTENT_VOLUMES) {
        Priority::Cleanup
    } else if is_status || change.kind.is(LEASES) {
        Priority::Status
    } else {
        Priority::Normal
    }
}
