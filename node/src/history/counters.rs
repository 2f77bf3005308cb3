//! One container's recent OOM kills, throttling and failed connections, across its restarts. Pure.
//!
//! Invariant: a container that has had none of these for a while has no samples.

use api::cluster_api::observations::{CounterSample, WINDOW_SECONDS};
use runtime::{Connections, ContainerReading};

/// Readings within one such interval share a sample, which bounds a container's samples to about 60.
const INTERVAL_SECONDS: i64 = 15;

#[derive(Clone, Debug, Default)]
pub struct Counters {
    samples: Vec<CounterSample>,
    /// Of the last reading. These start at zero with each attempt.
    attempt: Option<u32>,
    oom_kills: u64,
    periods: u64,
    throttled_periods: u64,
    connections: Option<Connections>,
}

impl Counters {
    /// Unless `is_continuous`, there was no recent reading, and it is not known when the counters rose.
    pub fn record(&mut self, reading: &ContainerReading, is_continuous: bool) {
        if self.attempt.replace(reading.attempt) != Some(reading.attempt) {
            self.oom_kills = 0;
            self.periods = 0;
            self.throttled_periods = 0;
        }
        let increase = |last: &mut u64, value: u64| {
            u32::try_from(value.saturating_sub(std::mem::replace(last, value))).unwrap_or(u32::MAX)
        };
        let mut sample = CounterSample {
            time: reading.time.as_second(),
            oom_kills: increase(&mut self.oom_kills, reading.oom_kills),
            periods: increase(&mut self.periods, reading.usage.periods),
            throttled_periods: increase(&mut self.throttled_periods, reading.usage.throttled_periods),
            ..CounterSample::default()
        };
        if let Some(current) = reading.connections {
            // They outlive a container, so only those of a pod's first attempt are known to have started at zero.
            let last =
                self.connections.get_or_insert(if reading.attempt == 0 { Connections::default() } else { current });
            sample.connections = increase(&mut last.attempted, current.attempted);
            sample.failed_connections = increase(&mut last.failed, current.failed);
        }
        if is_continuous {
            self.add(sample);
        }
    }

    pub fn samples(&self, now: i64) -> Vec<CounterSample> {
        self.samples.iter().filter(|sample| is_recent(sample, now)).copied().collect()
    }

    fn add(&mut self, sample: CounterSample) {
        match self.samples.last_mut().filter(|last| last.time / INTERVAL_SECONDS == sample.time / INTERVAL_SECONDS) {
            Some(last) => {
                // A sample with a fault keeps the time of its last one.
                if has_fault(&sample) || !has_fault(last) {
                    last.time = sample.time;
                }
                last.oom_kills = last.oom_kills.saturating_add(sample.oom_kills);
                last.periods = last.periods.saturating_add(sample.periods);
                last.throttled_periods = last.throttled_periods.saturating_add(sample.throttled_periods);
                last.connections = last.connections.saturating_add(sample.connections);
                last.failed_connections = last.failed_connections.saturating_add(sample.failed_connections);
            }
            None => self.samples.push(sample),
        }
        self.samples.retain(|it| is_recent(it, sample.time));
        if !self.samples.iter().any(has_fault) {
            self.samples = Vec::new();
        }
    }
}

fn has_fault(sample: &CounterSample) -> bool {
    sample.oom_kills > 0 || sample.throttled_periods > 0 || sample.failed_connections > 0
}

fn is_recent(sample: &CounterSample, now: i64) -> bool {
    (now - WINDOW_SECONDS..=now + INTERVAL_SECONDS).contains(&sample.time)
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    fn reading(seconds: i64, attempt: u32, oom_kills: u64, failed: u64) -> ContainerReading {
        let time = Timestamp::from_second(seconds).unwrap();
        let connections = Some(Connections { attempted: 10, failed });
        ContainerReading { time, attempt, oom_kills, connections, ..ContainerReading::default() }
    }

    #[test]
    fn keeps_increases_across_a_restart_until_they_are_old() {
        let mut counters = Counters::default();
        for reading in [reading(0, 0, 0, 0), reading(30, 0, 2, 3), reading(31, 0, 3, 3), reading(60, 1, 1, 4)] {
            counters.record(&reading, true);
        }
        let samples =
            Vec::from_iter(counters.samples(60).iter().map(|it| (it.time, it.oom_kills, it.failed_connections)));
        assert_eq!(samples, [(31, 3, 3), (60, 1, 1)]);
        counters.record(&reading(61 + WINDOW_SECONDS, 1, 1, 4), true);
        assert_eq!(counters.samples.capacity(), 0);
    }

    #[test]
    fn a_new_agent_does_not_take_old_kills_for_recent_ones() {
        let mut counters = Counters::default();
        counters.record(&reading(9000, 0, 5, 5), false);
        counters.record(&reading(9030, 0, 5, 5), true);
        assert_eq!(counters.samples(9030), []);
    }
}
