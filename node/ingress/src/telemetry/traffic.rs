//! Counts the requests of one backend of a route over time, by how they ended. Pure.
//!
//! Invariant: a request counts in the interval in which it started, so that one that never ends is seen too.

use std::{collections::VecDeque, net::IpAddr, time::Duration};

use api::cluster_api::observations::{
    EndpointFailures, FINE_RETENTION_SECONDS, Occurrences, SLOW_SECONDS, TrafficSample, UNANSWERED_SECONDS,
};

/// Short enough to tell which of two changes came before a failure.
const FINE_SECONDS: u32 = 5;
const COARSE_SECONDS: u32 = 60;
/// With [`FINE_RETENTION_SECONDS`], this gives a busy backend about 190 intervals of 56 bytes.
const RETENTION_SECONDS: i64 = 3600;
/// If more endpoints fail, the fault is not that of one pod.
const MAX_ENDPOINTS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Served,
    Rejected,
    Failed,
    /// The client did not wait for the response.
    Abandoned,
}

pub struct FinishedRequest {
    /// In Unix seconds.
    pub started: i64,
    /// `None` for a request with a streamed body, whose time depends on its client. It was not [`Traffic::start`]ed.
    pub waited: Option<Duration>,
    pub outcome: Outcome,
    pub endpoint: Option<IpAddr>,
}

#[derive(Debug, Default)]
pub struct Traffic {
    /// Sorted by time.
    intervals: VecDeque<Interval>,
    endpoints: Vec<EndpointFailures>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Interval {
    finished: TrafficSample,
    waiting: u32,
}

impl Traffic {
    pub fn start(&mut self, now: i64) {
        self.current(now).waiting += 1;
    }

    pub fn finish(&mut self, FinishedRequest { started, waited, outcome, endpoint }: FinishedRequest, now: i64) {
        let interval = match waited {
            Some(_) => self.intervals.iter_mut().rfind(|it| it.finished.time <= started && it.waiting > 0),
            None => Some(self.current(now)),
        };
        let Some(interval) = interval else { return };
        interval.waiting -= u32::from(waited.is_some());
        let is_slow = waited.is_some_and(|time| time.as_secs() >= SLOW_SECONDS.unsigned_abs());
        let is_abandoned = outcome == Outcome::Abandoned;
        if is_abandoned && !is_slow {
            return;
        }
        let latency = waited.filter(|_| !is_abandoned);
        interval.finished.add(&TrafficSample {
            requests: 1,
            failed: (outcome == Outcome::Failed).into(),
            rejected: (outcome == Outcome::Rejected).into(),
            slow: (is_slow && outcome == Outcome::Served).into(),
            unanswered: is_abandoned.into(),
            timed: latency.is_some().into(),
            latency_micros: latency.map_or(0, |time| time.as_micros() as u64),
            ..TrafficSample::default()
        });
        if let Some(address) = endpoint {
            self.count_endpoint(address, is_abandoned || outcome == Outcome::Failed, now);
        }
    }

    /// Returns the newest samples. A request that has not waited long is left out until it ends.
    pub fn samples(&self, now: i64, limit: usize) -> Vec<TrafficSample> {
        let sample = |&Interval { mut finished, waiting }: &Interval| {
            if now - finished.end() >= UNANSWERED_SECONDS {
                finished.add(&TrafficSample { requests: waiting, unanswered: waiting, ..TrafficSample::default() });
            }
            (finished.requests > 0 && now - finished.time <= RETENTION_SECONDS).then_some(finished)
        };
        self.intervals.iter().skip(self.intervals.len().saturating_sub(limit)).filter_map(sample).collect()
    }

    pub fn endpoints(&self, now: i64) -> Vec<EndpointFailures> {
        self.endpoints.iter().filter(|it| it.failed.is_recent(now)).copied().collect()
    }

    fn current(&mut self, now: i64) -> &mut Interval {
        // Another thread may have read the clock a moment later. Anything beyond that is a step of the clock.
        let latest = now + i64::from(FINE_SECONDS);
        if self.intervals.back().is_none_or(|last| !(last.finished.end() > now && last.finished.time <= latest)) {
            self.intervals.retain(|it| (now - RETENTION_SECONDS..=latest).contains(&it.finished.time));
            self.coarsen(now - FINE_RETENTION_SECONDS);
            self.intervals.push_back(Interval::at(now, FINE_SECONDS));
        }
        let last = self.intervals.len() - 1;
        &mut self.intervals[last]
    }

    /// Merges the intervals of each minute that has ended by `time`.
    fn coarsen(&mut self, time: i64) {
        let minute = |it: &Interval| Interval::at(it.finished.time, COARSE_SECONDS);
        while let Some(position) = self.intervals.iter().position(|it| it.finished.seconds == FINE_SECONDS) {
            let mut merged = minute(&self.intervals[position]);
            if merged.finished.end() > time {
                break;
            }
            while let Some(next) = self.intervals.get(position).filter(|it| it.finished.time < merged.finished.end()) {
                merged.finished.add(&next.finished);
                merged.waiting += next.waiting;
                self.intervals.remove(position);
            }
            self.intervals.insert(position, merged);
        }
    }

    fn count_endpoint(&mut self, address: IpAddr, has_failed: bool, now: i64) {
        self.endpoints.retain(|it| it.failed.is_recent(now));
        match self.endpoints.iter_mut().find(|it| it.address == address) {
            Some(known) => {
                known.requests += 1;
                if has_failed {
                    known.failed.merge(Occurrences::once(now));
                }
            }
            None if has_failed => {
                self.endpoints.sort_unstable_by_key(|it| std::cmp::Reverse(it.failed.last));
                self.endpoints.truncate(MAX_ENDPOINTS - 1);
                self.endpoints.push(EndpointFailures { address, requests: 1, failed: Occurrences::once(now) });
            }
            None => {}
        }
    }
}

impl Interval {
    fn at(time: i64, seconds: u32) -> Interval {
        let time = time - time.rem_euclid(seconds.into());
        Interval { finished: TrafficSample { time, seconds, ..TrafficSample::default() }, waiting: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 42, 0, 1));

    fn finish(traffic: &mut Traffic, started: i64, seconds: u64, outcome: Outcome) {
        let waited = Some(Duration::from_secs(seconds));
        traffic.finish(FinishedRequest { started, waited, outcome, endpoint: Some(POD) }, started + seconds as i64);
    }

    #[test]
    fn counts_each_outcome_in_the_interval_of_its_start() {
        use Outcome::*;
        let mut traffic = Traffic::default();
        for (seconds, outcome) in [(0, Served), (0, Failed), (0, Rejected), (0, Abandoned), (7, Served), (3, Abandoned)]
        {
            traffic.start(101);
            finish(&mut traffic, 101, seconds, outcome);
        }
        let expected = TrafficSample {
            time: 100,
            seconds: 5,
            requests: 5,
            failed: 1,
            rejected: 1,
            slow: 1,
            unanswered: 1,
            timed: 4,
            latency_micros: 7_000_000,
        };
        assert_eq!(traffic.samples(110, 9), [expected]);
        assert_eq!(Vec::from_iter(traffic.endpoints(110).iter().map(|it| (it.requests, it.failed.count))), [(4, 2)]);
    }

    #[test]
    fn a_waiting_request_is_unanswered_until_it_ends() {
        let mut traffic = Traffic::default();
        traffic.start(60);
        assert_eq!(traffic.samples(70, 9), []);
        traffic.start(1000);
        let counts =
            |traffic: &Traffic| traffic.samples(1000, 9).first().map(|it| (it.seconds, it.unanswered, it.slow));
        assert_eq!(counts(&traffic), Some((60, 1, 0)));
        finish(&mut traffic, 60, 940, Outcome::Served);
        assert_eq!(counts(&traffic), Some((60, 0, 1)));
    }

    #[test]
    fn stays_bounded_when_the_clock_runs_and_steps_back() {
        let mut traffic = Traffic::default();
        for now in (0..20_000).chain(5000..5100) {
            traffic.start(now);
            finish(&mut traffic, now, 0, Outcome::Served);
            assert!(traffic.intervals.len() <= 200, "{now}");
        }
        assert_eq!(traffic.samples(5100, 999).iter().map(|it| it.requests).sum::<u32>(), 100);
    }
}
