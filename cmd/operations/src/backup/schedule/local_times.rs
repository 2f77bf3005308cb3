//! Translates the times in a schedule's status to this server's clock. Pure.
//!
//! Otherwise two servers whose clocks differ would each find the other's backup old, and repeat it until all earlier
//! ones have expired. As in client-go's leader election, a server relies on when it saw a time change.

use api::cluster_api::backup_status::BackupStatus;

#[derive(Default)]
pub struct LocalTimes {
    /// The previous observation. Runs that ended before the first one keep their times.
    stored: Option<BackupStatus>,
    translated: BackupStatus,
    /// When no run was last seen in progress. What is recorded later happened after this.
    idle_at: i64,
}

impl LocalTimes {
    pub fn observe(&mut self, status: &BackupStatus, now: i64) {
        let translate = |field: fn(&BackupStatus) -> i64, earliest: i64| match &self.stored {
            Some(stored) if field(stored) == field(status) => field(&self.translated),
            Some(_) if field(status) != 0 => field(status).max(earliest).min(now),
            _ => field(status),
        };
        self.translated = BackupStatus {
            last_success: translate(|it| it.last_success, self.idle_at),
            last_incomplete: translate(|it| it.last_incomplete, self.idle_at),
            last_failure: translate(|it| it.last_failure, now),
            renewed_at: translate(|it| it.renewed_at, now),
            ..status.clone()
        };
        if self.stored.is_none() {
            // A run in progress gets the time to show that it is alive.
            self.translated.renewed_at = now;
        }
        self.stored = Some(status.clone());
        if status.holder.is_empty() {
            self.idle_at = now;
        }
    }

    pub fn status(&self) -> &BackupStatus {
        &self.translated
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::schedule::plan::{self, Step};

    const HOUR: i64 = 3600;
    const DAY: i64 = 24 * HOUR;
    const START: i64 = 1_800_000_000;
    const RUN_SECONDS: i64 = 300;

    /// Runs a daily schedule on two servers for 60 hours, and returns the nearest hours at which backups began.
    /// `offset` gives the error of a server's clock in an hour.
    fn simulate(offset: impl Fn(usize, i64) -> i64) -> Vec<i64> {
        let mut servers = [LocalTimes::default(), LocalTimes::default()];
        let mut status = BackupStatus::default();
        let mut starts = Vec::new();
        for elapsed in (-30..60 * HOUR).step_by(30) {
            for (server, times) in servers.iter_mut().enumerate() {
                let now = START + elapsed + offset(server, elapsed / HOUR);
                if status.holder == server.to_string() {
                    status.renewed_at = now;
                    if starts.last() == Some(&(elapsed - RUN_SECONDS)) {
                        status = plan::succeeded(status, now - RUN_SECONDS, String::new());
                    }
                }
                times.observe(&status, now);
                let step = plan::next_step(times.status(), DAY, now);
                assert_ne!(step, Step::RecordInterruption);
                if step == Step::Start && elapsed >= 0 {
                    status = BackupStatus { holder: server.to_string(), renewed_at: now, ..status };
                    starts.push(elapsed);
                }
            }
        }
        starts.iter().map(|elapsed| (elapsed + HOUR / 2) / HOUR).collect()
    }

    #[test]
    fn servers_with_different_clocks_keep_the_interval() {
        for skew in [0, 120, 90 * DAY, -90 * DAY] {
            assert_eq!(simulate(|server, _| if server == 0 { skew } else { 0 }), [0, 24, 48], "{skew}");
        }
    }

    #[test]
    fn starting_server_waits_for_the_renewal_of_a_run() {
        let running = BackupStatus { holder: "a".into(), renewed_at: START - DAY, ..BackupStatus::default() };
        let mut times = LocalTimes::default();
        for (now, step) in [(START, Step::Wait), (START + 60, Step::RecordInterruption)] {
            times.observe(&running, now);
            assert_eq!(plan::next_step(times.status(), DAY, now), step);
        }
    }

    #[test]
    fn clock_jump_causes_one_backup_and_no_gap() {
        for jump in [90 * DAY, -90 * DAY, -20 * HOUR] {
            assert_eq!(simulate(|_, hour| if hour >= 5 { jump } else { 0 }), [0, 5, 29, 53], "{jump}");
        }
        assert_eq!(simulate(|_, hour| if hour == 5 { 90 * DAY } else { 0 }), [0, 5, 6, 30, 54]);
    }
}
