//! Decides when a schedule runs, and how a run changes its status. Pure.

use api::cluster_api::{backup_status::BackupStatus, is_in_future};

/// A run whose server has not renewed it for this long was interrupted.
const HOLD_SECONDS: i64 = 60;
/// Doubles with each failure, because every attempt freezes pods.
const FIRST_RETRY_SECONDS: i64 = 60;
const MAX_RETRY_DOUBLINGS: i64 = 6;
/// Enough for a node to restart. A lasting failure must not freeze all pods, and expire a backup, every hour.
const MAX_INCOMPLETE_RETRIES: i64 = 3;
/// A rehearsal downloads the whole backup, and may be what ends its server. So one that has failed or was
/// interrupted is not repeated after each of many backups a day.
const REHEARSAL_RETRY_SECONDS: i64 = 6 * 3600;

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Wait,
    Start,
    RecordInterruption,
}

pub fn next_step(status: &BackupStatus, interval: i64, now: i64) -> Step {
    // A time in the future, from a wrong clock, must not stop the schedule.
    let has_passed =
        |since: i64, seconds: i64| since == 0 || (now - since).abs() >= seconds || is_in_future(since, now);
    if !status.holder.is_empty() {
        return if has_passed(status.renewed_at, HOLD_SECONDS) { Step::RecordInterruption } else { Step::Wait };
    }
    let is_due = if status.failures == 0 {
        has_passed(status.last_success, interval)
    } else if status.is_incomplete() && status.failures > MAX_INCOMPLETE_RETRIES {
        has_passed(status.last_incomplete, interval)
    } else {
        let delay = FIRST_RETRY_SECONDS << (status.failures - 1).min(MAX_RETRY_DOUBLINGS);
        has_passed(status.last_failure, delay.min(interval))
    };
    if is_due { Step::Start } else { Step::Wait }
}

/// Whether the last snapshot in S3 lacks a change of the credentials. After a failure, the retry brings it.
pub fn is_extra_snapshot_due(status: &BackupStatus, credentials_revision: u64) -> bool {
    let is_idle = status.holder.is_empty() && status.failures == 0 && status.last_success != 0;
    is_idle && credentials_revision > status.snapshot_revision
}

/// What a server has of a repository that is a directory.
#[derive(Clone, Copy, Debug)]
pub enum Reach {
    Repository,
    /// It may be an empty mount point.
    Directory,
    Nothing,
}

/// Counts the polls at which a server has left one due run to the others.
#[derive(Default)]
pub struct Deferral {
    /// When the previous run succeeded and failed.
    after: (i64, i64),
    polls: u32,
}

impl Deferral {
    /// Only for a while: if no server has the repository, one must create it, or report that it is missing.
    pub fn defers(&mut self, status: &BackupStatus, reach: Reach) -> bool {
        let after = (status.last_success, status.last_failure);
        self.polls = if self.after == after { self.polls.saturating_add(1) } else { 1 };
        self.after = after;
        // Each other server polls at least once in two polls of this one.
        let max_polls = match reach {
            Reach::Repository => 0,
            Reach::Directory => 2,
            Reach::Nothing => 4,
        };
        self.polls <= max_polls
    }
}

/// Whether to rehearse a restore of the backup that has just been saved. The first one is always rehearsed.
pub fn is_rehearsal_due(status: &BackupStatus, rehearsal_seconds: i64, interval: i64, now: i64) -> bool {
    let has_passed = status.rehearsal_error.is_empty() && !status.is_rehearsal_unfinished;
    let retry = if has_passed { i64::MAX } else { REHEARSAL_RETRY_SECONDS };
    // The backup that is nearest to the due time is taken.
    let elapsed = (now - status.last_rehearsal).abs() + interval / 2;
    rehearsal_seconds > 0 && elapsed >= rehearsal_seconds.min(retry)
}

/// `error` says why expired backups were not deleted, or is empty.
pub fn succeeded(status: BackupStatus, started: i64, error: String) -> BackupStatus {
    BackupStatus { last_success: started, failures: 0, missing_volumes: 0, error, ..released(status) }
}

pub fn failed(status: BackupStatus, now: i64, error: String) -> BackupStatus {
    BackupStatus { last_failure: now, failures: status.failures + 1, missing_volumes: 0, error, ..released(status) }
}

pub fn incomplete(status: BackupStatus, started: i64, now: i64, missing_volumes: i64, error: String) -> BackupStatus {
    BackupStatus { last_incomplete: started, missing_volumes, ..failed(status, now, error) }
}

fn released(status: BackupStatus) -> BackupStatus {
    BackupStatus { holder: String::new(), renewed_at: 0, ..status }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const DAY: i64 = 86_400;
    const THEN: i64 = 1_800_000_000;

    #[test]
    fn first_backup_is_rehearsed_and_then_one_a_week_or_the_next_after_a_failure() {
        for (last_rehearsal, error, rehearsal_days, expected) in [
            (0, "", 7, true),
            (0, "", 0, false),
            (THEN - 6 * DAY, "", 7, false),
            (THEN - 7 * DAY + 600, "", 7, true),
            (THEN + 90 * DAY, "", 7, true),
            (THEN - DAY, "damaged", 7, true),
        ] {
            let status = BackupStatus { last_rehearsal, rehearsal_error: error.into(), ..BackupStatus::default() };
            assert_eq!(is_rehearsal_due(&status, rehearsal_days * DAY, DAY, THEN), expected, "{status:?}");
        }
    }

    #[test]
    fn interrupted_rehearsal_is_repeated_with_the_next_backup_but_not_at_once() {
        let began = BackupStatus { last_rehearsal: THEN, is_rehearsal_unfinished: true, ..BackupStatus::default() };
        let mut annotations = BTreeMap::new();
        began.write(&mut annotations);
        let status = BackupStatus::parse(&annotations);
        assert!(is_rehearsal_due(&status, 7 * DAY, DAY, THEN + DAY));
        assert!(!is_rehearsal_due(&status, 7 * DAY, 600, THEN + 600));
    }

    #[test]
    fn runs_once_per_interval_and_backs_off() {
        let running = BackupStatus { holder: "a".into(), renewed_at: THEN, ..BackupStatus::default() };
        let done = succeeded(running.clone(), THEN, String::new());
        let failing = |count: u32| (0..count).fold(running.clone(), |status, _| failed(status, THEN, "down".into()));
        let lacking = |count: u32| incomplete(failing(count - 1), THEN, THEN, 2, "a hook failed".into());
        for (status, elapsed, step) in [
            (BackupStatus::default(), 0, Step::Start),
            (running.clone(), 59, Step::Wait),
            (running.clone(), 60, Step::RecordInterruption),
            (done.clone(), DAY - 1, Step::Wait),
            (done.clone(), DAY, Step::Start),
            (done.clone(), -5, Step::Wait),
            (done, -9 * DAY, Step::Start),
            (failing(1), 60, Step::Start),
            (failing(2), 119, Step::Wait),
            (failing(99), 3840, Step::Start),
            (lacking(1), 60, Step::Start),
            (lacking(4), DAY - 1, Step::Wait),
            (lacking(4), DAY, Step::Start),
            (failed(lacking(4), THEN, "down".into()), 3840, Step::Start),
        ] {
            let mut annotations = BTreeMap::new();
            status.write(&mut annotations);
            assert_eq!(BackupStatus::parse(&annotations), status);
            assert_eq!(next_step(&status, DAY, THEN + elapsed), step, "{status:?} {elapsed}");
        }
    }

    #[test]
    fn snapshot_is_due_once_after_a_change_of_the_credentials() {
        let mut annotations = BTreeMap::new();
        BackupStatus { last_success: THEN, snapshot_revision: 70, ..BackupStatus::default() }.write(&mut annotations);
        let status = BackupStatus::parse(&annotations);
        assert!(!is_extra_snapshot_due(&status, 70));
        assert!(is_extra_snapshot_due(&status, 71));
        assert!(!is_extra_snapshot_due(&BackupStatus { holder: "a".into(), ..status.clone() }, 71));
        assert!(!is_extra_snapshot_due(&failed(status, THEN, "down".into()), 71));
    }

    #[test]
    fn server_without_the_repository_lets_the_others_go_first() {
        for (reach, expected) in [(Reach::Repository, 0), (Reach::Directory, 2), (Reach::Nothing, 4)] {
            let mut deferral = Deferral::default();
            for last_success in [0, 100] {
                let status = BackupStatus { last_success, ..BackupStatus::default() };
                assert_eq!((0..10).filter(|_| deferral.defers(&status, reach)).count(), expected, "{reach:?}");
            }
        }
    }
}
