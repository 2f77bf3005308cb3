//! The host's CPU and memory usage over the last hour, for `/stats/history`.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use serde::Serialize;

use super::{cgroup::Usage, info};

/// Sample times are multiples of this, so that clients can add up the samples of several nodes.
const INTERVAL_SECONDS: i64 = 30;
/// Bounds the history, which has at most one sample per interval.
const RETENTION_SECONDS: i64 = 3600;
/// The kernel counts CPU time in ticks of 10 ms, so a rate over less time than this is mostly noise.
const MIN_RATE_WINDOW: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Sample {
    /// The start of the interval in which the sample was taken, in Unix seconds.
    time: i64,
    /// The mean since the previous sample.
    cpu_millicores: u64,
    /// The working set.
    memory_bytes: u64,
}

#[derive(Default)]
pub struct UsageHistory {
    /// Times strictly increase.
    samples: VecDeque<Sample>,
    /// When the CPU time was last read, and its value.
    last_reading: Option<(Instant, Duration)>,
}

impl UsageHistory {
    pub fn samples(&self) -> &VecDeque<Sample> {
        &self.samples
    }

    /// Takes a sample if the current interval has none.
    pub fn update(&mut self) {
        self.update_at(Timestamp::now().as_second(), Instant::now(), info::usage);
    }

    fn update_at(&mut self, unix_seconds: i64, now: Instant, read: impl FnOnce() -> Usage) {
        let time = unix_seconds - unix_seconds.rem_euclid(INTERVAL_SECONDS);
        // Samples are in the future after the clock was set back.
        self.samples.retain(|sample| (0..RETENTION_SECONDS).contains(&(time - sample.time)));
        let is_too_soon = self.last_reading.is_some_and(|(at, _)| now - at < MIN_RATE_WINDOW);
        if is_too_soon || self.samples.back().is_some_and(|last| last.time == time) {
            return;
        }
        let usage = read();
        if let Some((at, cpu)) = self.last_reading.replace((now, usage.cpu)) {
            let cpu_millicores = (usage.cpu.saturating_sub(cpu).as_micros() / (now - at).as_millis()) as u64;
            self.samples.push_back(Sample { time, cpu_millicores, memory_bytes: usage.working_set_bytes });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_one_sample_per_interval_for_an_hour() {
        let (mut history, start) = (UsageHistory::default(), Instant::now());
        let mut update = |uptime: i64, clock: i64| -> Vec<i64> {
            let uptime = Duration::from_secs(uptime.unsigned_abs());
            history.update_at(clock, start + uptime, || Usage { cpu: uptime / 4, ..Usage::default() });
            assert!(history.samples().iter().all(|sample| sample.cpu_millicores == 250));
            history.samples().iter().map(|sample| sample.time).collect()
        };
        assert!(update(5, 5).is_empty(), "a rate needs two readings");
        assert!(update(5, 5).is_empty(), "no time has passed");
        assert_eq!(update(6, 6), [0]);
        assert_eq!(update(29, 29), [0]);
        for second in (35..7200).step_by(10) {
            update(second, second);
        }
        assert_eq!(update(7200, 7200), (3630..=7200).step_by(30).collect::<Vec<i64>>());
        assert_eq!(update(7210, 3665), [3630, 3660], "the clock was set back");
        assert_eq!(update(7220, 90_000), [90_000], "the clock was set forward");
    }
}
