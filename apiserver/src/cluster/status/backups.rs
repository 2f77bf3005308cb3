//! Reads the state of backups from the local replica, so that it needs no quorum.

use api::{
    cluster_api::{
        LastBackup,
        backup_coverage::{BoundClaim, EXCLUDE_ANNOTATION, is_covered},
        backup_status::{BACKUPS, BackupStatus, LAST_BACKUP, NAMESPACE},
    },
    meta::{self, time},
    well_known::LOCAL_PROVISIONER,
};
use kinds::catalog::core;
use serde_json::Value;

use crate::storage::Storage;

pub fn last(storage: &Storage) -> Option<LastBackup> {
    let last = match config_map(storage, LAST_BACKUP).as_ref().and_then(LastBackup::from_config_map) {
        Some(recorded) => recorded,
        // 0.3.0's backups record only the schedule. See `api::release_0_3_0`.
        None => LastBackup { time: schedule(storage, BACKUPS)?.last_success, ..LastBackup::default() },
    };
    (last.time != 0).then_some(last)
}

pub fn schedule(storage: &Storage, name: &str) -> Option<BackupStatus> {
    let annotations = config_map(storage, name)?["metadata"]["annotations"].take();
    Some(BackupStatus::parse(&serde_json::from_value(annotations).ok()?))
}

/// Counts the claims that the doctor reports as `no-backup`. Decodes every claim and its volume.
pub fn uncovered_claims(storage: &Storage, now: i64) -> Option<usize> {
    let last = last(storage);
    let schedule = schedule(storage, BACKUPS).map(|status| status.summary(now));
    let names = storage.namespaced_names(core("persistentvolumeclaims")).ok()?;
    let claims = names.iter().filter_map(|(namespace, name)| needing_backup(storage, namespace, name));
    Some(claims.filter(|claim| !is_covered(*claim, last.as_ref(), schedule.as_ref())).count())
}

fn needing_backup(storage: &Storage, namespace: &str, name: &str) -> Option<BoundClaim> {
    let claim = storage.find(core("persistentvolumeclaims"), namespace, name).ok()??;
    let volume = storage.find(core("persistentvolumes"), "", claim["spec"]["volumeName"].as_str()?).ok()??;
    let is_bound = claim["status"]["phase"] == "Bound" && meta::deletion_timestamp(&claim).is_none();
    let is_excluded = [&claim, &volume].iter().any(|it| meta::annotation(it, EXCLUDE_ANNOTATION) == Some("true"));
    let is_ephemeral = meta::controller(&claim).is_some_and(|owner| owner["kind"] == "Pod");
    let created = |object: &Value| time::parse(meta::creation_timestamp(object)).unwrap_or(0);
    (is_bound && !is_excluded && !is_ephemeral).then(|| BoundClaim {
        created: created(&claim).max(created(&volume)),
        is_of_local_provisioner: volume["spec"]["csi"]["driver"] == LOCAL_PROVISIONER,
    })
}

fn config_map(storage: &Storage, name: &str) -> Option<Value> {
    storage.find(core("configmaps"), NAMESPACE, name).ok()?
}
