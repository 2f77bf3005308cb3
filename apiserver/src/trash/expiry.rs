//! Removes the records that this server has had for the trash's period, by its [running time](RunningClock).
//!
//! A record's own time is that of a wall clock, which may be days off. So each sweep notes how far the log has grown,
//! and a later one removes what such a mark covers.

use std::{
    collections::VecDeque,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use utils::{AtomicFile, RunningClock};

use super::record::TrashPolicy;
use crate::{
    replicated_log::{ReplicatedLog, log::Log, record::Cursor},
    util::clock,
};

/// Holds [`Ages`], beside the segments.
const FILE: &str = "ages";
/// Each mark that expires rewrites a segment. A record outlives its period by the time between two.
const MARKS_PER_MAX_AGE: u32 = 64;
const MIN_SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Loaded by the first sweep.
#[derive(Clone, Default)]
pub struct Expiry(Arc<Mutex<Option<Sweeper>>>);

impl Expiry {
    /// Sweeps while polled.
    pub async fn run(&self, log: &ReplicatedLog<TrashPolicy>, max_age: Duration) {
        loop {
            let expiry = self.clone();
            let dir = log.dir.clone();
            let swept = log.with(move |log| {
                let now = clock::instant().into_std();
                expiry.0.lock().get_or_insert_with(|| Sweeper::load(&dir, now)).sweep(log, max_age, now)
            });
            if let Err(error) = swept.await {
                tracing::warn!(error = error.message, "failed to remove expired records from the trash");
            }
            sleep((max_age / MARKS_PER_MAX_AGE).clamp(MIN_SWEEP_INTERVAL, RunningClock::SAVE_INTERVAL)).await;
        }
    }
}

struct Sweeper {
    path: PathBuf,
    clock: RunningClock,
    ages: Ages,
}

impl Sweeper {
    /// Without a readable file, all records count as new.
    fn load(dir: &Path, now: Instant) -> Sweeper {
        let path = dir.join(FILE);
        let ages: Ages = fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        let clock = RunningClock::resume(ages.time, ages.marks.iter().map(|mark| mark.time), now);
        Sweeper { path, clock, ages }
    }

    fn sweep(&mut self, log: &mut Log<TrashPolicy>, max_age: Duration, now: Instant) -> io::Result<()> {
        let had_marks = !self.ages.marks.is_empty();
        self.ages.advance(self.clock.time_at(now), &log.stored(), max_age);
        let removed = log.expire(&self.ages.expired);
        if had_marks || !self.ages.marks.is_empty() {
            AtomicFile::new(&self.path).write(serde_json::to_vec(&self.ages)?)?;
        }
        removed
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Ages {
    /// The running time at the last sweep.
    time: Duration,
    /// Kept, because a peer may send an expired record again after a restart.
    expired: Cursor,
    /// Oldest first.
    marks: VecDeque<Mark>,
}

/// The log had these records at this running time.
#[derive(Serialize, Deserialize)]
struct Mark {
    time: Duration,
    /// Only the origins that have advanced since the previous mark.
    cursor: Cursor,
}

impl Ages {
    fn advance(&mut self, time: Duration, stored: &Cursor, max_age: Duration) {
        self.time = time;
        let mut cursor = self.marks.iter().fold(stored.beyond(&self.expired), |new, mark| new.beyond(&mark.cursor));
        if !cursor.is_empty() {
            // Marks that are too close become one, with the later time.
            let previous = self.marks.iter().nth_back(1);
            if previous.is_some_and(|mark| time.saturating_sub(mark.time) < max_age / MARKS_PER_MAX_AGE)
                && let Some(last) = self.marks.pop_back()
            {
                cursor.merge(&last.cursor);
            }
            self.marks.push_back(Mark { time, cursor });
        }
        while let Some(mark) = self.marks.pop_front_if(|mark| time.saturating_sub(mark.time) >= max_age) {
            self.expired.merge(&mark.cursor);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::record::{Draft, Entry},
        *,
    };
    use crate::replicated_log::{
        log::Config,
        record::{Class, Position},
    };

    const DAY: Duration = Duration::from_hours(24);

    #[test]
    fn record_expires_by_running_time_whatever_its_own_time() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { dir: dir.path().to_owned(), cluster: "c".into(), max_bytes: 1 << 20 };
        let mut log = Log::open(config, TrashPolicy::default(), 0).unwrap();
        let add = |log: &mut Log<TrashPolicy>, sequence, time| {
            let entry = Entry::Retraction { attempt: sequence, deleted_with: String::new() };
            let mut line = Vec::new();
            let draft = Draft { class: Class::User, ..Draft::purge(entry, 1) };
            draft.encode(Position { origin: 1, sequence }, time, &mut line);
            log.append(&line).unwrap();
        };
        let sweep = |sweeper: &mut Sweeper, log: &mut Log<TrashPolicy>, now| {
            sweeper.sweep(log, 7 * DAY, now).unwrap();
            let mut sequences = Vec::new();
            log.snapshot().unwrap().for_each(|record| sequences.insert(0, record.header.position.sequence)).unwrap();
            sequences
        };
        let start = clock::instant().into_std();
        let mut sweeper = Sweeper::load(dir.path(), start);
        add(&mut log, 1, 0);
        assert_eq!(sweep(&mut sweeper, &mut log, start), [1]);
        add(&mut log, 2, i64::MAX);
        assert_eq!(sweep(&mut sweeper, &mut log, start + 6 * DAY), [1, 2]);

        let restart = start + 100 * DAY;
        let mut sweeper = Sweeper::load(dir.path(), restart);
        assert_eq!(sweep(&mut sweeper, &mut log, restart), [1, 2]);
        assert_eq!(sweep(&mut sweeper, &mut log, restart + DAY), [2]);
        assert!(sweep(&mut sweeper, &mut log, restart + 7 * DAY).is_empty());
    }

    #[test]
    fn constant_deletions_need_few_marks_and_expire_on_time() {
        let mut ages = Ages::default();
        let mut stored = Cursor::default();
        for minutes in (10..30_000).step_by(10) {
            stored.advance(Position { origin: 1, sequence: minutes });
            ages.advance(Duration::from_mins(minutes), &stored, 7 * DAY);
            assert!(ages.marks.len() <= 2 * MARKS_PER_MAX_AGE as usize + 1);
        }
        let age_in_hours = (29_990 - ages.expired.positions().next().unwrap().sequence) / 60;
        assert!((168..172).contains(&age_in_hours), "{age_in_hours}");
    }
}
