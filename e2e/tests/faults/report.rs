//! Computes write availability and the summary of a run. Pure.

use std::{
    collections::BTreeMap,
    fmt::{self, Display, Formatter},
    time::Duration,
};

use super::{
    clients::FIRST_PROBE_NAME,
    history::{Micros, Operation, Outcome, Request},
    schedule::{FaultKind, Role},
};

/// A server that the test stopped while no other fault was active.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Death {
    pub kind: FaultKind,
    pub role: Role,
    pub server: usize,
    pub at: Micros,
    /// When it was restarted.
    pub restarted_at: Micros,
}

/// An acknowledged write of a prober.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    pub started: Micros,
    pub ended: Micros,
    pub server: usize,
}

/// Returns the probers' acknowledged writes in order of completion.
pub fn acks(operations: &[Operation]) -> Vec<Ack> {
    let is_probe_write = |operation: &&Operation| {
        let (Request::Update { name, .. } | Request::Create { name, .. }) = operation.request else { return false };
        name >= FIRST_PROBE_NAME && matches!(operation.outcome, Outcome::Wrote(_))
    };
    let ack =
        |operation: &Operation| Ack { started: operation.started, ended: operation.ended, server: operation.server };
    let mut acks: Vec<Ack> = operations.iter().filter(is_probe_write).map(ack).collect();
    acks.sort_unstable_by_key(|ack| ack.ended);
    acks
}

/// Returns the time from a server's death to the first acknowledged write that began after it, through another server.
pub fn write_outage(acks: &[Ack], death: &Death) -> Option<Micros> {
    let from = acks.partition_point(|ack| ack.ended <= death.at);
    let first = acks[from..].iter().find(|ack| ack.started >= death.at && ack.server != death.server)?;
    Some(first.ended - death.at)
}

/// Returns the longest gap between acknowledged writes in a window, ignoring writes through `excluded_server`.
pub fn longest_gap(acks: &[Ack], excluded_server: Option<usize>, from: Micros, to: Micros) -> Micros {
    let (mut last, mut longest) = (from, 0);
    let start = acks.partition_point(|ack| ack.ended <= from);
    for ack in acks[start..].iter().take_while(|ack| ack.ended <= to) {
        if Some(ack.server) != excluded_server {
            longest = longest.max(ack.ended - last);
            last = ack.ended;
        }
    }
    longest.max(to.saturating_sub(last))
}

/// Returns the nearest-rank percentile of sorted values.
pub fn percentile(sorted: &[Micros], percent: usize) -> Option<Micros> {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.max(1) - 1).copied()
}

/// How long after a follower's death a gap is attributed to it.
const FOLLOWER_WINDOW: Micros = 3_000_000;
/// The p99 limit on write unavailability after a leader's death.
const MAX_UNAVAILABLE: Micros = 2_000_000;
/// How far a gap after a follower's death may exceed the longest gap without faults.
const MAX_FOLLOWER_GAP: Micros = 300_000;
/// Fewer leader deaths give no meaningful p99.
const MIN_LEADER_DEATHS: usize = 20;

#[derive(Default)]
pub struct Report {
    pub seed: u64,
    pub faults: BTreeMap<(FaultKind, Role), usize>,
    pub deaths: Vec<Death>,
    /// The periods without faults.
    pub fault_free_periods: Vec<(Micros, Micros)>,
    /// Counts by request verb and outcome name.
    pub operations: BTreeMap<(&'static str, &'static str), usize>,
    pub acks: Vec<Ack>,
    pub watch_events: usize,
    pub violations: Vec<String>,
    pub elapsed: Duration,
}

impl Report {
    fn leader_outages(&self, kind: FaultKind) -> Vec<Micros> {
        let deaths = self.deaths.iter().filter(|death| (death.role, death.kind) == (Role::Leader, kind));
        // If no write succeeded afterwards, count the time until the restart.
        let mut outages: Vec<Micros> = deaths
            .map(|death| write_outage(&self.acks, death).unwrap_or(death.restarted_at.saturating_sub(death.at)))
            .collect();
        outages.sort_unstable();
        outages
    }

    fn follower_gaps(&self) -> Vec<Micros> {
        let deaths = self.deaths.iter().filter(|death| death.role == Role::Follower);
        let mut gaps: Vec<Micros> = deaths
            .map(|death| {
                let to = death.restarted_at.min(death.at + FOLLOWER_WINDOW);
                longest_gap(&self.acks, Some(death.server), death.at, to)
            })
            .collect();
        gaps.sort_unstable();
        gaps
    }

    fn baseline_gap(&self) -> Micros {
        let gaps = self.fault_free_periods.iter().map(|(from, to)| longest_gap(&self.acks, None, *from, *to));
        gaps.max().unwrap_or_default()
    }

    /// Returns the availability targets that were missed. Short runs have too few samples to miss any.
    pub fn missed_targets(&self) -> Vec<String> {
        let mut missed = Vec::new();
        let mut outages = [self.leader_outages(FaultKind::Kill), self.leader_outages(FaultKind::Stop)].concat();
        outages.sort_unstable();
        if outages.len() < MIN_LEADER_DEATHS {
            return missed;
        }
        let p99 = percentile(&outages, 99).unwrap_or_default();
        if p99 > MAX_UNAVAILABLE {
            missed.push(format!("writes were unavailable for {} after a leader's death (p99)", Millis(p99)));
        }
        // The machine itself stalls occasionally, possibly right after a death, whereas a real regression shows every
        // time. So one gap in ten may exceed the limit.
        let (gaps, limit) = (self.follower_gaps(), self.baseline_gap() + MAX_FOLLOWER_GAP);
        if let Some(p90) = percentile(&gaps, 90).filter(|p90| *p90 > limit) {
            missed.push(format!("writes were unavailable for {} after a follower's death (p90)", Millis(p90)));
        }
        missed
    }
}

struct Millis(Micros);

impl Display for Millis {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0 / 1_000)
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}, {} s", self.seed, self.elapsed.as_secs())?;
        writeln!(f, "faults: {}", self.faults.values().sum::<usize>())?;
        for ((kind, role), count) in &self.faults {
            writeln!(f, "    {count:5} {kind:?} {role:?}")?;
        }
        writeln!(f, "operations: {}", self.operations.values().sum::<usize>())?;
        for ((verb, outcome), count) in &self.operations {
            writeln!(f, "    {count:7} {verb} {outcome}")?;
        }
        writeln!(f, "events to watchers: {}", self.watch_events)?;
        for (kind, signal) in [(FaultKind::Kill, "kill -9"), (FaultKind::Stop, "SIGTERM")] {
            let outages = self.leader_outages(kind);
            write!(f, "leader deaths by {signal}: {}", outages.len())?;
            if let (Some(p50), Some(p99), Some(max)) =
                (percentile(&outages, 50), percentile(&outages, 99), outages.last())
            {
                write!(f, ", without writes for p50 {}, p99 {}, max {}", Millis(p50), Millis(p99), Millis(*max))?;
            }
            writeln!(f)?;
        }
        let gaps = self.follower_gaps();
        write!(f, "follower deaths: {}", gaps.len())?;
        if let (Some(p50), Some(max)) = (percentile(&gaps, 50), gaps.last()) {
            write!(f, ", longest gap between writes p50 {}, max {}", Millis(p50), Millis(*max))?;
        }
        writeln!(f, "; undisturbed {}", Millis(self.baseline_gap()))?;
        for violation in &self.violations {
            writeln!(f, "VIOLATION: {violation}")?;
        }
        let verdict = if self.violations.is_empty() { "linearizable" } else { "violations found" };
        writeln!(f, "verdict: {verdict}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds acknowledged writes from (end time, server). Each began 5 microseconds before it ended.
    fn acks_at(ended: &[(Micros, usize)]) -> Vec<Ack> {
        ended.iter().map(|(ended, server)| Ack { started: ended - 5, ended: *ended, server: *server }).collect()
    }

    #[test]
    fn measures_gaps_between_writes() {
        let acks = acks_at(&[(100, 0), (120, 1), (140, 2), (150, 0), (400, 0), (420, 1), (500, 2)]);
        let death = Death { kind: FaultKind::Kill, role: Role::Leader, server: 0, at: 136, restarted_at: 900 };
        // The write at 140 began before the death, and the one at 400 went through the dead server.
        assert_eq!(write_outage(&acks, &death), Some(284));
        assert_eq!(write_outage(&acks, &Death { at: 498, ..death }), None);
        assert_eq!(longest_gap(&acks, None, 100, 500), 250);
        assert_eq!(longest_gap(&acks, Some(0), 100, 500), 280);
        assert_eq!(longest_gap(&acks, None, 100, 900), 400);
        assert_eq!(longest_gap(&[], None, 100, 900), 800);
    }

    #[test]
    fn percentile_uses_nearest_rank() {
        let hundred: Vec<Micros> = (1..=100).collect();
        for (percent, expected) in [(50, 50), (99, 99), (100, 100), (0, 1)] {
            assert_eq!(percentile(&hundred, percent), Some(expected), "{percent}");
        }
        assert_eq!(percentile(&[], 99), None);
        assert_eq!(percentile(&[7], 99), Some(7));
    }

    #[test]
    fn targets_apply_only_to_long_runs() {
        let death = |n: u64| Death {
            kind: FaultKind::Kill,
            role: Role::Leader,
            server: 0,
            at: n * 9_000_000,
            restarted_at: n * 9_000_000 + 8_000_000,
        };
        let acks = |after: u64, deaths: u64| {
            let ack = |n: u64| Ack { started: n * 9_000_000 + 1, ended: n * 9_000_000 + after, server: 1 };
            (0..deaths).map(ack).collect::<Vec<_>>()
        };
        // The number of leader deaths, the microseconds from each to the next write, and the number of missed targets.
        for (deaths, after, missed) in [(19, 3_000_000, 0), (20, 3_000_000, 1), (20, 1_000_000, 0)] {
            let report =
                Report { deaths: (0..deaths).map(death).collect(), acks: acks(after, deaths), ..Report::default() };
            assert_eq!(report.missed_targets().len(), missed, "{deaths} {after}");
        }
    }
}
