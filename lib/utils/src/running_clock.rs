//! Measures ages by the time for which a program has run, so that no change of the system's time expires anything.

use std::time::{Duration, Instant};

/// Stands still while the program is stopped. Its owner saves the time every [`RunningClock::SAVE_INTERVAL`].
#[derive(Clone, Copy, Debug)]
pub struct RunningClock {
    resumed_at: Instant,
    saved: Duration,
}

impl RunningClock {
    /// A restart sets the clock back by up to this.
    pub const SAVE_INTERVAL: Duration = Duration::from_secs(600);

    /// Continues at `now` from the `saved` time, or from the latest of the `recorded` ones if that is later.
    pub fn resume(saved: Duration, recorded: impl IntoIterator<Item = Duration>, now: Instant) -> RunningClock {
        RunningClock { resumed_at: now, saved: recorded.into_iter().fold(saved, Duration::max) }
    }

    pub fn time_at(&self, now: Instant) -> Duration {
        self.saved.saturating_add(now.saturating_duration_since(self.resumed_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn resumes_from_the_latest_known_time() {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        for (saved, recorded, expected) in [(0, 0, 5), (100, 40, 105), (100, 400, 405)] {
            let clock = RunningClock::resume(seconds(saved), [seconds(recorded)], start);
            assert_eq!(clock.time_at(start + seconds(5)), seconds(expected));
        }
    }
}
