//! Recovers a release from a Job that failed or was interrupted, without deleting any of the chart's objects.

use client::{DeleteOptions, object};
use k8s_openapi::api::core::v1::Secret;

use super::Input;
use crate::framework::plan::{EventNote, ObjectRef, Step, Write, reference};

/// A release label with a different value for each Job.
pub const RUN_LABEL: &str = "minik8s.io/helm-run";

/// Deletes Helm's record of the latest revision if a Job left it pending, which blocks all upgrades, or if it is a
/// failed first install that should run its install hooks again. The next run adopts the objects that exist.
pub(super) fn recover(input: &Input) -> Step {
    let version = |record: &Secret| object::label(record, "version").and_then(|text| text.parse::<u64>().ok());
    let is_obsolete = |record: &&Secret| match object::label(*record, "status") {
        Some("pending-install" | "pending-upgrade") => true,
        Some("failed") => version(record) == Some(1) && input.failure_policy() == "reinstall",
        _ => false,
    };
    // A user's `helm upgrade`, which may still be running, inherits the label of an earlier revision.
    let is_from_job = |record: &&Secret| {
        let run = object::label(*record, RUN_LABEL);
        run.is_some() && input.revisions.iter().filter(|other| object::label(*other, RUN_LABEL) == run).count() == 1
    };
    let latest = input.revisions.iter().max_by_key(|record| version(record));
    let delete = latest.filter(is_obsolete).filter(is_from_job).map(|record| {
        let message = format!("Deleted {}, the record of an unfinished revision", object::name(record));
        let note = EventNote::normal("RevisionDiscarded", message);
        Write::delete(ObjectRef::of(record), DeleteOptions::unchanged(&record.metadata)).with_events(
            reference(&input.chart),
            Some(note),
            None,
        )
    });
    Step::parallel(delete.into_iter().collect())
}
