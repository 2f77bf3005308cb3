//! Scheduled backups, or snapshots to S3, fail, are incomplete or are overdue.

use api::cluster_api::{
    backup_status::{BACKUPS, BackupStatus, NAMESPACE, S3_SNAPSHOTS},
    is_in_future,
};

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::{Time, View},
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for (name, noun, flag) in [(BACKUPS, "backup", "--backup-repository"), (S3_SNAPSHOTS, "S3 snapshot", "--etcd-s3")] {
        let Some(object) = index.cluster.config_maps.get(NAMESPACE, name) else { continue };
        let status = BackupStatus::parse(&object.metadata.annotations);
        let is_overdue = status.is_overdue(index.cluster.now);
        let elapsed = index.elapsed(Time(status.unprotected_since()));
        let cause = if is_in_future(status.unprotected_since(), index.cluster.now) {
            format!(
                "The status of scheduled {noun}s is from {}",
                text::ago(status.unprotected_since(), index.cluster.now)
            )
        } else if status.is_incomplete() {
            let count = status.missing_volumes;
            format!("The last scheduled {noun} lacks {count} of the volumes: none has been complete for {elapsed}")
        } else if is_overdue {
            format!("The scheduled {noun} is overdue: none has succeeded for {elapsed}")
        } else if status.failures > 0 {
            format!("The last scheduled {noun} failed")
        } else if !status.error.is_empty() {
            format!("Expired {noun}s cannot be deleted")
        } else if !status.rehearsal_error.is_empty() {
            format!("The last rehearsal of a restore from a {noun} failed")
        } else {
            continue;
        };
        let hint = format!("Check that a server runs with {flag}. If you ended the schedule, delete this ConfigMap");
        let evidence = match (status.error.is_empty(), is_overdue) {
            (false, _) => &status.error,
            (true, true) => &hint,
            (true, false) if status.rehearsal_error.is_empty() => &hint,
            (true, false) => &status.rehearsal_error,
        };
        let problem = Problem::new(object.id(), cause).warning_if(!is_overdue).evidence(evidence);
        diagnosis.report(problem.next(text::kubectl("describe", object.id())));
    }
}
