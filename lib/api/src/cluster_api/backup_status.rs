//! The state of a backup schedule, in the annotations of a ConfigMap that the servers write and the doctor reads. Pure.

use std::collections::BTreeMap;

use super::{ScheduleStatus, is_in_future};
use crate::meta::time;

pub const NAMESPACE: &str = "kube-system";
/// The ConfigMap of scheduled backups.
pub const BACKUPS: &str = "minik8s-backup";
/// The ConfigMap of scheduled snapshots in S3.
pub const S3_SNAPSHOTS: &str = "minik8s-s3-snapshot";
/// The ConfigMap of the last complete backup, scheduled or not. It outlives a schedule.
pub const LAST_BACKUP: &str = "minik8s-last-backup";
const PREFIX: &str = "schedule.minik8s.io/";
/// With a very short interval, a run may take longer than the interval without being overdue.
const MIN_SLACK_SECONDS: i64 = 60;

/// Times are Unix seconds, and 0 means never.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupStatus {
    pub interval_seconds: i64,
    pub enabled_at: i64,
    /// When the last successful run began.
    pub last_success: i64,
    pub last_failure: i64,
    /// Failed runs since the last successful one. A run that saves an incomplete backup counts as failed.
    pub failures: i64,
    /// When the last run began that saved an incomplete backup.
    pub last_incomplete: i64,
    /// How many volumes the backup of the last run lacks. 0 if that saved none.
    pub missing_volumes: i64,
    /// Why the last run failed. Without `failures`, why it could not delete what has expired.
    pub error: String,
    /// Identifies the run in progress, if there is one.
    pub holder: String,
    pub renewed_at: i64,
    /// When the last rehearsal of a restore began.
    pub last_rehearsal: i64,
    /// The last rehearsal is still running, or was interrupted.
    pub is_rehearsal_unfinished: bool,
    /// Why the last rehearsal that ended has failed.
    pub rehearsal_error: String,
    /// The revision that the last snapshot in S3 has at least.
    pub snapshot_revision: u64,
}

impl BackupStatus {
    pub fn parse(annotations: &BTreeMap<String, String>) -> BackupStatus {
        let text = |name: &str| annotations.get(&format!("{PREFIX}{name}")).cloned().unwrap_or_default();
        let number = |name: &str| text(name).parse::<u32>().map_or(0, i64::from);
        let time = |name: &str| time::parse(&text(name)).unwrap_or(0);
        BackupStatus {
            interval_seconds: number("interval-seconds"),
            enabled_at: time("enable-time"),
            last_success: time("last-success-time"),
            last_failure: time("last-failure-time"),
            failures: number("failures"),
            last_incomplete: time("last-incomplete-time"),
            missing_volumes: number("missing-volumes"),
            error: text("error"),
            holder: text("holder"),
            renewed_at: time("renew-time"),
            last_rehearsal: time("last-rehearsal-time"),
            is_rehearsal_unfinished: text("rehearsal-unfinished") == "true",
            rehearsal_error: text("rehearsal-error"),
            snapshot_revision: text("snapshot-revision").parse().unwrap_or(0),
        }
    }

    pub fn write(&self, annotations: &mut BTreeMap<String, String>) {
        let time = |seconds: i64| if seconds == 0 { String::new() } else { time::rfc3339(seconds) };
        for (name, value) in [
            ("interval-seconds", self.interval_seconds.to_string()),
            ("enable-time", time(self.enabled_at)),
            ("last-success-time", time(self.last_success)),
            ("last-failure-time", time(self.last_failure)),
            ("failures", self.failures.to_string()),
            ("last-incomplete-time", time(self.last_incomplete)),
            ("missing-volumes", self.missing_volumes.to_string()),
            ("error", self.error.clone()),
            ("holder", self.holder.clone()),
            ("renew-time", time(self.renewed_at)),
            ("last-rehearsal-time", time(self.last_rehearsal)),
            ("rehearsal-unfinished", if self.is_rehearsal_unfinished { "true".to_owned() } else { String::new() }),
            ("rehearsal-error", self.rehearsal_error.clone()),
            (
                "snapshot-revision",
                if self.snapshot_revision == 0 { String::new() } else { self.snapshot_revision.to_string() },
            ),
        ] {
            let key = format!("{PREFIX}{name}");
            if value.is_empty() {
                annotations.remove(&key);
            } else {
                annotations.insert(key, value);
            }
        }
    }

    /// Whether the last run saved an incomplete backup. In a stored record, `missing_volumes` may outlast a success.
    pub fn is_incomplete(&self) -> bool {
        self.failures > 0 && self.missing_volumes > 0
    }

    /// Since when changes are in no complete backup.
    pub fn unprotected_since(&self) -> i64 {
        if self.last_success == 0 { self.enabled_at } else { self.last_success }
    }

    /// Whether no run has succeeded for two intervals, or a wrong clock makes that impossible to tell.
    pub fn is_overdue(&self, now: i64) -> bool {
        let interval = self.interval_seconds;
        let since = self.unprotected_since();
        interval > 0 && (now - since > interval + interval.max(MIN_SLACK_SECONDS) || is_in_future(since, now))
    }

    pub fn summary(&self, now: i64) -> ScheduleStatus {
        ScheduleStatus {
            interval_seconds: self.interval_seconds,
            last_success: (self.last_success != 0).then_some(self.last_success),
            failures: Some(self.failures),
            overdue: self.is_overdue(now),
        }
    }
}
