//! Which writes the store still accepts when its disk is full or its quota is exceeded. Pure.

use api::{
    cluster_api::backup_status,
    meta::{
        self,
        group_resource::{CONFIG_MAPS, LEASES, NAMESPACES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS},
    },
};
use kinds::kind::UpdateScope;
use store::{Priority, Size};

use super::change::{Change, WriteOp, WriteOutcome};
use crate::{
    request::{options::DryRun, user::LOOPBACK_USER},
    storage::quota::{Growth, headroom::Headroom},
};

/// How much a write above normal priority may add to its object: enough for a pod's status with termination messages.
const MAX_GROWTH_BYTES: usize = 16 << 10;
/// How much a user's update may add to an object in a full store: enough for a finalizer and its field manager.
const MAX_SMALL_UPDATE_BYTES: usize = 4 << 10;
/// The users that keep existing workloads running, besides the nodes.
const CONTROL_PLANE_USERS: [&str; 3] = [LOOPBACK_USER, "system:kube-controller-manager", "system:kube-scheduler"];

/// Returns what a change that stores a value of `bytes` adds, unless the quota does not apply to it.
pub fn growth<'a>(change: &'a Change<'_>, bytes: usize) -> Option<Growth<'a>> {
    let stored = change.current.as_deref().map(Size::of).unwrap_or_default();
    let size = Size::new(&change.key, bytes).saturating_sub(stored);
    // A deletion adds its timestamp and finalizers only once.
    let is_deletion = change.outcome == WriteOutcome::Deleted || matches!(change.write.op, WriteOp::Delete(_));
    if size.bytes == 0 || is_deletion || change.write.dry_run == DryRun::All {
        return None;
    }
    let reports_termination =
        meta::deletion_timestamp(&change.old).is_some() && is_system(change) && of(change, bytes) == Priority::Cleanup;
    (!reports_termination).then_some(Growth { key: &change.key, size })
}

/// Returns the headroom beyond the quota that a change may use.
pub fn headroom(change: &Change<'_>, bytes: usize) -> Option<Headroom> {
    if change.kind.is_event() {
        return None;
    }
    let Some(stored) = &change.current else {
        // Operators create the replacements of their own pods.
        let is_replacement = change.kind.is(PODS) && meta::controller(&change.new).is_some();
        let is_small_record = (change.kind.is(LEASES) || is_backup_record(change)) && bytes <= MAX_GROWTH_BYTES;
        return (is_system(change) || is_replacement || is_small_record).then_some(Headroom::Create);
    };
    if is_system(change) {
        return Some(Headroom::Status);
    }
    let is_small = bytes <= stored.value.len() + MAX_SMALL_UPDATE_BYTES;
    if is_small {
        Some(Headroom::SmallUpdate)
    } else {
        (of(change, bytes) != Priority::Normal || is_backup_record(change)).then_some(Headroom::Status)
    }
}

fn is_system(change: &Change<'_>) -> bool {
    let identity = &change.write.identity;
    identity.node().is_some() || CONTROL_PLANE_USERS.contains(&identity.user.as_str())
}

/// `minik8s backup create` writes it as the administrator.
fn is_backup_record(change: &Change<'_>) -> bool {
    change.kind.is(CONFIG_MAPS)
        && meta::namespace(&change.new) == backup_status::NAMESPACE
        && meta::name(&change.new) == backup_status::LAST_BACKUP
}

/// The priority on a full disk of a change that stores a value of `bytes`.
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
