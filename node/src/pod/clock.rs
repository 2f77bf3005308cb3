//! Detects wall clock steps (manual, NTP or resume from suspend), so that pending delays keep their length.

use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};

/// Smaller differences are drift.
const MIN_STEP: SignedDuration = SignedDuration::from_secs(2);

/// The wall clock as it was last seen.
pub struct WallClock {
    wall: Timestamp,
    monotonic: Instant,
}

impl WallClock {
    pub fn start() -> WallClock {
        WallClock { wall: Timestamp::now(), monotonic: Instant::now() }
    }

    /// Returns the step since the last call, if any.
    pub fn step(&mut self) -> Option<SignedDuration> {
        let before = std::mem::replace(self, WallClock::start());
        step(before.wall, self.monotonic.duration_since(before.monotonic), self.wall)
    }
}

fn step(before: Timestamp, elapsed: Duration, now: Timestamp) -> Option<SignedDuration> {
    let expected = before + SignedDuration::try_from(elapsed).unwrap_or(SignedDuration::MAX);
    let step = now.duration_since(expected);
    (step.abs() >= MIN_STEP).then_some(step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_steps_but_not_drift() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let minute = Duration::from_secs(60);
        // The clock read 1000 a minute ago. Each row is what it reads now, and the step in seconds.
        let table = [(1060, None), (1061, None), (1063, Some(3)), (4660, Some(3600)), (60, Some(-1000)), (1059, None)];
        for (now, expected) in table {
            assert_eq!(step(at(1000), minute, at(now)), expected.map(SignedDuration::from_secs), "{now}");
        }
        assert_eq!(WallClock::start().step(), None);
    }
}
