//! A server's scheduled snapshots, in its data directory.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use apiserver::Snapshots;
use jiff::Timestamp;
use reporting::{Error, Result};
use store::Revision;
use utils::spawn_blocking;

use super::{TIME_FORMAT, directory, passphrase::Passphrase};
use crate::attempts::Attempts;

/// Delay after a scheduled snapshot fails.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// Lets a new cluster's servers and nodes join before its first snapshot.
const FIRST_DELAY: Duration = Duration::from_secs(300);
/// With a short interval, the first snapshot comes after this fraction of it.
const FIRST_DELAY_DIVISOR: u32 = 10;

/// The settings for scheduled snapshots.
#[derive(Debug, Clone)]
pub struct Schedule {
    pub interval: Duration,
    pub keep: usize,
    /// `None` leaves snapshots unencrypted.
    pub passphrase: Option<Passphrase>,
}

/// Takes scheduled snapshots for as long as the server runs. A restart does not reset the interval.
pub async fn run_schedule(snapshots: Snapshots, data_dir: PathBuf, schedule: Schedule) {
    let dir = dir(&data_dir);
    let attempts = attempts(&data_dir);
    let mut delay = time_until_due(age_of_newest(&data_dir, snapshots.revision()), schedule.interval);
    let backoff = attempts.remaining_delay(schedule.interval);
    if !backoff.is_zero() {
        delay = delay.max(backoff);
        tracing::warn!("failed to take a snapshot: the server stopped during it; retrying in {} s", delay.as_secs());
    }
    loop {
        tokio::time::sleep(delay).await;
        delay = match take(&snapshots, dir.clone(), schedule.clone(), attempts.clone()).await {
            Ok(()) => schedule.interval,
            Err(error) => {
                tracing::error!("failed to take a snapshot; retrying in {} s: {error:#}", RETRY_INTERVAL.as_secs());
                RETRY_INTERVAL
            }
        };
    }
}

pub(super) fn attempts(data_dir: &Path) -> Attempts {
    Attempts::new(data_dir, "snapshot")
}

/// Lists the files of a server's scheduled snapshots, by revision.
pub fn scheduled_files(data_dir: &Path) -> Result<Vec<PathBuf>> {
    directory::list(&dir(data_dir))
}

/// Returns the newest scheduled snapshot of a store that is at revision `current`.
pub fn newest_scheduled(data_dir: &Path, current: Revision) -> Option<PathBuf> {
    let files = directory::list_automatic(&dir(data_dir)).ok()?;
    files.into_iter().rfind(|(revision, _)| *revision <= current).map(|(_, file)| file)
}

/// The directory of scheduled snapshots.
pub fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("snapshots")
}

async fn take(snapshots: &Snapshots, dir: PathBuf, schedule: Schedule, attempts: Attempts) -> Result<()> {
    let attempt = spawn_blocking(move || attempts.begin()).await??;
    let snapshot = snapshots.take().await.map_err(Error::message);
    let time = Timestamp::now().strftime(TIME_FORMAT).to_string();
    spawn_blocking(move || {
        let Schedule { passphrase, keep, .. } = schedule;
        let added = snapshot.and_then(|snapshot| {
            directory::add(&dir, &time, passphrase.as_ref(), keep, move |out| snapshot.write_to(out))
        });
        attempt.finish(added.is_ok());
        added.map(drop)
    })
    .await?
}

/// Returns `None` if this store has no snapshot, or if its newest is dated in the future.
fn age_of_newest(data_dir: &Path, current: Revision) -> Option<Duration> {
    newest_scheduled(data_dir, current)?.metadata().ok()?.modified().ok()?.elapsed().ok()
}

fn time_until_due(age_of_newest: Option<Duration>, interval: Duration) -> Duration {
    match age_of_newest {
        Some(age) => interval.saturating_sub(age),
        None => FIRST_DELAY.min(interval / FIRST_DELAY_DIVISOR),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, time::SystemTime};

    use super::*;

    #[test]
    fn first_snapshot_is_due_soon_and_later_ones_after_the_interval() {
        for (age, interval, wait) in
            [(None, 43_200, 300), (None, 20, 2), (Some(600), 3600, 3000), (Some(9000), 3600, 0)]
        {
            let due = time_until_due(age.map(Duration::from_secs), Duration::from_secs(interval));
            assert_eq!(due.as_secs(), wait, "{age:?} {interval}");
        }
    }

    #[test]
    fn snapshots_of_a_replaced_store_or_from_the_future_delay_nothing() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("snapshots")).unwrap();
        let file = File::create(dir.path().join(format!("snapshots/{:020}-x.snapshot", 7))).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert!(age_of_newest(dir.path(), 7).is_some());
        assert_eq!(age_of_newest(dir.path(), 6), None);
        file.set_modified(SystemTime::now() + Duration::from_secs(86_400)).unwrap();
        assert_eq!(age_of_newest(dir.path(), 7), None);
    }
}
