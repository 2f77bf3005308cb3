//! Bound claims are in no complete backup, or only in one on the file system that holds the cluster's data.

use api::{
    cluster_api::backup_coverage::{BoundClaim, EXCLUDE_ANNOTATION, is_covered},
    well_known::LOCAL_PROVISIONER,
};
use utils::text::count;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::{View, storage::Claim},
};

const SET_UP: &str = "sudo minik8s install --backup-repository DIRECTORY_OR_S3_URL --backup-passphrase-file FILE";

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let status = &index.cluster.servers.status;
    // Without a time, the status was forbidden.
    if status.time.is_none() || status.development {
        return;
    }
    let (last, schedule) = (status.last_backup.as_ref(), status.backup_schedule.as_ref());
    let is_uncovered = |claim: &&Claim| needing_backup(index, claim).is_some_and(|it| !is_covered(it, last, schedule));
    let claims = Vec::from_iter(index.cluster.claims.live().filter(is_uncovered));
    if claims.is_empty() {
        return;
    }
    let subject = format!("{} {}", count(claims.len(), "claim"), if claims.len() == 1 { "is" } else { "are" });
    let names = text::list(claims.iter().map(|claim| format!("{}/{}", claim.namespace(), claim.name())));
    let same_file_system = last.and_then(|last| Some((&last.repository, last.same_file_system_as.as_ref()?)));
    let (cause, reason) = match (same_file_system, last) {
        (Some((repository, owner)), _) => (
            format!("{subject} in no backup that survives the loss of a disk: {names}"),
            format!(
                "{repository} is on the same file system as the data of {owner}. Mount another one there, or use S3"
            ),
        ),
        (None, Some(last)) => (
            format!("{subject} in no complete backup: {names}"),
            format!("The last complete backup is from {}", text::ago(last.time, index.cluster.now)),
        ),
        (None, None) => (
            format!("{subject} in no complete backup: {names}"),
            "No complete backup is recorded, so a failed disk loses their data".to_owned(),
        ),
    };
    // `backup-schedule` says what is wrong with a schedule.
    let has_schedule = schedule.is_some() && same_file_system.is_none();
    let next = if has_schedule { "sudo minik8s backup create" } else { SET_UP };
    let hint =
        format!("If a claim needs no backup, or another tool saves it, annotate it with {EXCLUDE_ANNOTATION}=true");
    let problem = Problem::new(index.cluster.servers.id(), cause).warning();
    diagnosis.report(problem.evidence(&reason).evidence(&hint).next(next));
}

/// Returns `None` also if the claim's volume cannot be read, since that may exclude it.
fn needing_backup(index: &Index<'_>, claim: &Claim) -> Option<BoundClaim> {
    let volume = index.cluster.volumes.get("", &claim.spec.volume_name)?;
    let is_excluded = [&claim.metadata, &volume.metadata]
        .iter()
        .any(|meta| meta.annotations.get(EXCLUDE_ANNOTATION).is_some_and(|value| value == "true"));
    let is_ephemeral = claim.controller().is_some_and(|owner| owner.kind == "Pod");
    (claim.status.phase == "Bound" && !is_excluded && !is_ephemeral).then(|| BoundClaim {
        created: claim.metadata.creation_timestamp.max(volume.metadata.creation_timestamp).0,
        is_of_local_provisioner: volume.spec.csi.as_ref().is_some_and(|csi| csi.driver == LOCAL_PROVISIONER),
    })
}
