//! The server's side of the status of its scheduled snapshots. It looks at the files, so it also notices deleted ones.

use std::{os::unix::fs::MetadataExt, path::Path, time::Instant};

use api::cluster_api::{ScheduleStatus, is_in_future};
use jiff::Timestamp;

use super::Schedule;
use crate::snapshot;

/// With a short interval, a failed snapshot has time for a retry before it is overdue.
const MIN_SLACK_SECONDS: i64 = 600;

pub fn register(server: &apiserver::Server, data_dir: &Path, schedule: Option<&Schedule>) {
    let data_dir = data_dir.to_owned();
    let interval = schedule.map_or(0, |schedule| schedule.interval.as_secs().clamp(1, u32::MAX.into()) as i64);
    let snapshots = server.snapshots();
    let attempts = snapshot::schedule::attempts(&data_dir);
    let started = Instant::now();
    server.register_snapshots(move || {
        let file = snapshot::newest_scheduled(&data_dir, snapshots.revision());
        let newest = file.and_then(|file| file.metadata().ok()).map(|metadata| metadata.mtime());
        let failures = Some(i64::from(attempts.failures())).filter(|failures| *failures > 0 && interval > 0);
        let uptime = started.elapsed().as_secs() as i64;
        ScheduleStatus { failures, ..status(interval, newest, uptime, Timestamp::now().as_second()) }
    });
}

/// All arguments are in seconds.
fn status(interval: i64, newest: Option<i64>, uptime: i64, now: i64) -> ScheduleStatus {
    let max_age = interval + interval.max(MIN_SLACK_SECONDS);
    let is_old = match newest {
        Some(time) => now - time > max_age || is_in_future(time, now),
        None => uptime > max_age,
    };
    ScheduleStatus { interval_seconds: interval, last_success: newest, failures: None, overdue: interval > 0 && is_old }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_are_overdue_if_old_missing_or_from_the_future() {
        const NOW: i64 = 1_800_000_000;
        for (interval, age, uptime, overdue) in [
            (3600, Some(7200), 9000, false),
            (3600, Some(7201), 0, true),
            (3600, Some(-5), 0, false),
            (3600, Some(-1000), 0, true),
            (3600, None, 7200, false),
            (3600, None, 7201, true),
            (5, Some(60), 60, false),
            (0, Some(9000), 9000, false),
        ] {
            let status = status(interval, age.map(|age| NOW - age), uptime, NOW);
            assert_eq!(status.overdue, overdue, "{interval} {age:?} {uptime}");
        }
    }
}
