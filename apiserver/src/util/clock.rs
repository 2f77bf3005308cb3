//! The only place that reads the clocks.

use std::time::Duration;

use jiff::Timestamp;
use tokio::time::Instant;

/// Seconds since the epoch.
#[expect(clippy::disallowed_methods, reason = "this is where the wall clock comes in")]
pub fn seconds() -> i64 {
    Timestamp::now().as_second()
}

/// Microseconds since the epoch.
#[expect(clippy::disallowed_methods, reason = "this is where the wall clock comes in")]
pub fn micros() -> i64 {
    Timestamp::now().as_microsecond()
}

/// The monotonic clock, for deadlines.
#[expect(clippy::disallowed_methods, reason = "this is where time comes in")]
pub fn instant() -> Instant {
    Instant::now()
}

/// Rate-limits a recurring log message. Holds the time of the last one.
#[derive(Default)]
pub struct LogThrottle(Option<Instant>);

impl LogThrottle {
    /// Returns true, and restarts the interval, if it has passed.
    pub fn is_due(&mut self, interval: Duration) -> bool {
        let now = instant();
        let due = self.0.is_none_or(|last| last + interval <= now);
        if due {
            self.0 = Some(now);
        }
        due
    }
}
