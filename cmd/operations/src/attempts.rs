//! Keeps a scheduled job from putting its server into a restart loop. Every call blocks.
//!
//! A job may end the server, as by running it out of memory, and is still due after the restart. So an attempt is on
//! disk before it begins. After one that never finished, the job waits, twice as long each time. The wait counts from
//! the server's start, so it does not depend on the clock, and an administrator always gets that time with the API.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::LazyLock,
    time::{Duration, Instant},
};

use apiserver::create_private_dir;
use machine::data_dir::ATTEMPTS_DIR;
use serde::{Deserialize, Serialize};
use utils::AtomicFile;

/// The first interruption is as likely to be a power failure.
const FIRST_DELAY: Duration = Duration::from_secs(300);
/// A machine that is switched off every night still gets its snapshots.
const MAX_DELAY: Duration = Duration::from_secs(6 * 3600);
const MAX_RECORD_BYTES: u64 = 4096;

/// Tells this process's attempts from those of earlier ones. In a container, they all have the same PID.
static PROCESS_ID: LazyLock<u64> = LazyLock::new(|| fastrand::u64(..));

/// The attempts of one job on this server.
#[derive(Clone)]
pub struct Attempts {
    file: PathBuf,
    process_id: u64,
    started: Instant,
}

/// Dropping it, as when the server stops cleanly, counts as neither a success nor a failure.
pub struct Attempt {
    file: PathBuf,
    /// What to record at the end.
    outcome: Record,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Record {
    /// The process whose attempt is in progress.
    running_in: Option<u64>,
    /// Attempts in a row that never finished.
    interruptions: u32,
    /// Attempts that have failed or never finished, since the last success.
    failures: u32,
}

impl Attempts {
    /// Call it when the server starts.
    pub fn new(data_dir: &Path, job: &str) -> Attempts {
        let file = data_dir.join(ATTEMPTS_DIR).join(format!("{job}.json"));
        Attempts { file, process_id: *PROCESS_ID, started: Instant::now() }
    }

    /// How long the job must still wait before it begins. `interval` is its usual one.
    pub fn remaining_delay(&self, interval: Duration) -> Duration {
        delay(self.load().interruptions, interval).saturating_sub(self.started.elapsed())
    }

    /// The attempts that have failed or never finished, since the last success.
    pub fn failures(&self) -> u32 {
        self.load().failures
    }

    pub fn begin(&self) -> io::Result<Attempt> {
        let earlier = self.load();
        save(&self.file, Record { running_in: Some(self.process_id), ..earlier })?;
        Ok(Attempt { file: self.file.clone(), outcome: Record { running_in: None, ..earlier } })
    }

    /// Counts the attempt of another process as interrupted, and a damaged record too.
    fn load(&self) -> Record {
        let parsed = match input::read_raw(&self.file, MAX_RECORD_BYTES) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Record::default(),
            content => content.ok().and_then(|content| serde_json::from_slice::<Record>(&content).ok()),
        };
        match parsed {
            Some(record) if record.running_in.is_none_or(|id| id == self.process_id) => record,
            interrupted => {
                let Record { interruptions, failures, .. } = interrupted.unwrap_or_default();
                Record {
                    running_in: None,
                    interruptions: interruptions.saturating_add(1),
                    failures: failures.saturating_add(1),
                }
            }
        }
    }
}

impl Attempt {
    pub fn finish(mut self, has_succeeded: bool) {
        let failures = if has_succeeded { 0 } else { self.outcome.failures.saturating_add(1) };
        self.outcome = Record { failures, ..Record::default() };
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if let Err(error) = save(&self.file, self.outcome) {
            tracing::warn!(%error, "failed to record the end of a scheduled job");
        }
    }
}

fn save(file: &Path, record: Record) -> io::Result<()> {
    file.parent().map_or(Ok(()), create_private_dir).map_err(io::Error::other)?;
    let written = AtomicFile::new(file).write(serde_json::to_vec(&record)?);
    written.map_err(|error| io::Error::new(error.kind(), format!("write {}: {error}", file.display())))
}

fn delay(interruptions: u32, interval: Duration) -> Duration {
    let Some(doublings) = interruptions.checked_sub(1) else { return Duration::ZERO };
    FIRST_DELAY.min(interval).saturating_mul(2_u32.saturating_pow(doublings)).min(MAX_DELAY)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn delay_doubles_up_to_its_limit() {
        let delays = [0, 1, 2, 3, 8, u32::MAX].map(|interruptions| delay(interruptions, DAY).as_secs());
        assert_eq!(delays, [0, 300, 600, 1200, 21_600, 21_600]);
        assert_eq!(delay(3, Duration::from_secs(2)).as_secs(), 8);
    }

    #[test]
    fn only_an_attempt_that_never_ends_delays_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let process = |process_id| Attempts { process_id, ..Attempts::new(dir.path(), "job") };
        let counts = |process_id| (process(process_id).load().interruptions, process(process_id).failures());
        for killed in 0..3 {
            std::mem::forget(process(killed.into()).begin().unwrap());
            assert_eq!(counts(killed.into()), (killed, killed), "a running attempt is no failure");
        }
        assert_eq!(counts(3), (3, 3));
        assert!(!process(3).remaining_delay(DAY).is_zero());

        drop(process(3).begin().unwrap());
        assert_eq!(counts(4), (3, 3));
        process(4).begin().unwrap().finish(false);
        assert_eq!(counts(5), (0, 4));
        process(5).begin().unwrap().finish(true);
        assert_eq!(counts(6), (0, 0));
        assert!(process(6).remaining_delay(DAY).is_zero());
    }
}
