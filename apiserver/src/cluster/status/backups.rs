//! Reads the state of backups from the local replica, so that it needs no quorum.

use api::cluster_api::{
    LastBackup,
    backup_status::{BACKUPS, BackupStatus, LAST_BACKUP, NAMESPACE},
};
use kinds::catalog::core;
use serde_json::Value;

use crate::storage::Storage;

pub fn last(storage: &Storage) -> Option<LastBackup> {
    let recorded = config_map(storage, LAST_BACKUP).as_ref().and_then(LastBackup::from_config_map);
    // Earlier releases record only the schedule.
    recorded.or_else(|| {
        let time = schedule(storage, BACKUPS)?.last_success;
        (time != 0).then(|| LastBackup { time, ..LastBackup::default() })
    })
}

pub fn schedule(storage: &Storage, name: &str) -> Option<BackupStatus> {
    let annotations = config_map(storage, name)?["metadata"]["annotations"].take();
    Some(BackupStatus::parse(&serde_json::from_value(annotations).ok()?))
}

fn config_map(storage: &Storage, name: &str) -> Option<Value> {
    storage.find(core("configmaps"), NAMESPACE, name).ok()?
}
