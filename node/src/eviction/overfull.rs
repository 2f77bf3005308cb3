//! Picks the claims whose writers are stopped when a disk without project quotas runs short. Pure.

use std::time::{Duration, Instant};

use super::{
    Config,
    headroom::{self, FillRate},
};

/// Volumes are measured again whenever this share of the level has been taken, so a disk that stays short but does
/// not fill costs nothing.
const MEASUREMENT_STEP_DIVISOR: u64 = 32;
/// After a stop, this share of what was left must go before the next. The disk is still short then, and a small write
/// to another overfull claim is no reason to stop that one too.
const NEXT_STOP_DIVISOR: u64 = 4;
/// Overfull claims fill their disk if their growth, alone or together, is at least this share of what it has lost.
const MIN_SHARE_OF_LOSS: f64 = 0.1;
/// Of those that fill it only together, a claim must grow at least this share as fast as the fastest.
const MIN_SHARE_OF_FASTEST: f64 = 0.5;
/// How long a stop waits for the measurement of a claim that was further over its size.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// How much a disk or a claim must have taken before that counts.
pub fn step_bytes(config: &Config, capacity: u64) -> u64 {
    headroom::stop_level_bytes(config, capacity) / MEASUREMENT_STEP_DIVISOR
}

/// A local volume that a pod can write to.
#[derive(Clone, Copy, Debug)]
pub struct ClaimUsage {
    pub size: u64,
    pub used: u64,
    /// How much of the space that its disk has lost its growth explains, from 0 to 1.
    pub share_of_loss: f64,
    /// What it held and what its disk had free when the current step began.
    pub baseline: (u64, u64),
    pub measured_at: Instant,
}

impl ClaimUsage {
    /// A first measurement. `free` is that of the disk.
    pub fn new(size: u64, used: u64, free: u64, measured_at: Instant) -> ClaimUsage {
        ClaimUsage { size, used, share_of_loss: 0.0, baseline: (used, free), measured_at }
    }

    /// Compares a new measurement with the one before. Changes add up until they reach `step`, so that a slow writer
    /// is found too.
    pub fn after(self, before: &ClaimUsage, step: u64) -> ClaimUsage {
        let ((used, free), (was_used, was_free)) = (self.baseline, before.baseline);
        let (grown, lost) = (used.saturating_sub(was_used), was_free.saturating_sub(free));
        let has_grown = used > before.used;
        if grown.max(lost) < step {
            let baseline = (was_used.min(used), was_free.max(free));
            return ClaimUsage { share_of_loss: if has_grown { before.share_of_loss } else { 0.0 }, baseline, ..self };
        }
        ClaimUsage { share_of_loss: if has_grown { grown as f64 / grown.max(lost) as f64 } else { 0.0 }, ..self }
    }

    fn excess(&self) -> u64 {
        self.used.saturating_sub(self.size)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Whether the disk's volumes must be measured soon.
    pub measure: bool,
    /// The indexes of the claims to stop.
    pub stop: Vec<usize>,
    /// The free bytes at which they may be used again.
    pub resume_level: u64,
    /// How much can be written before anything is to be done.
    pub spare_bytes: u64,
}

/// What earlier checks have found on one disk.
#[derive(Debug, Default)]
pub struct DiskHistory {
    rate: FillRate,
    /// Since when the disk has been short, and what was free when its volumes were last asked to be measured.
    shortage: Option<(Instant, u64)>,
    /// What was free at the last stop of this shortage.
    free_at_stop: Option<u64>,
}

impl DiskHistory {
    pub fn plan(&mut self, config: &Config, capacity: u64, free: u64, claims: &[ClaimUsage], now: Instant) -> Plan {
        let base_level = headroom::stop_level_bytes(config, capacity);
        let level = self.rate.raise(base_level, free, now);
        let resume_level = base_level.max(free).saturating_add(base_level / 2);
        let mut plan = Plan { resume_level, spare_bytes: free.saturating_sub(level), ..Plan::default() };
        if free >= level {
            self.shortage = None;
            self.free_at_stop = None;
            return plan;
        }
        let (since, free_at_request) = self.shortage.unwrap_or((now, u64::MAX));
        plan.measure = free_at_request.saturating_sub(free) > step_bytes(config, capacity);
        self.shortage = Some((since, if plan.measure { free } else { free_at_request.max(free) }));
        if self.free_at_stop.is_some_and(|before| free >= before - before / NEXT_STOP_DIVISOR) {
            return plan;
        }
        let filling = filling_claims(claims, since);
        let Some(&worst) = filling.iter().max_by_key(|index| claims[**index].excess()) else { return plan };
        // A large claim takes longer to measure. Below the threshold, waiting for it would cost other pods.
        let is_awaited = |claim: &ClaimUsage| claim.excess() > claims[worst].excess() && claim.measured_at <= since;
        let may_wait = now.duration_since(since) < MEASUREMENT_TIMEOUT && free >= config.byte_threshold(capacity);
        if !may_wait || !claims.iter().any(is_awaited) {
            // If one stop was not enough, another single one would leave the disk to reach its threshold.
            plan.stop = if self.free_at_stop.is_some() { filling } else { vec![worst] };
            self.free_at_stop = Some(free);
        }
        plan
    }
}

/// Returns the indexes of the overfull claims that fill the disk, by the measurements made after `since`. Stopping a
/// claim that hardly grows would save nothing.
fn filling_claims(claims: &[ClaimUsage], since: Instant) -> Vec<usize> {
    let share = |claim: &ClaimUsage| {
        if claim.excess() > 0 && claim.measured_at > since { claim.share_of_loss } else { 0.0 }
    };
    if claims.iter().map(share).sum::<f64>() < MIN_SHARE_OF_LOSS {
        return Vec::new();
    }
    let fastest = claims.iter().map(share).fold(0.0, f64::max);
    let min_share = MIN_SHARE_OF_LOSS.min(fastest * MIN_SHARE_OF_FASTEST);
    (0..claims.len()).filter(|index| share(&claims[*index]) >= min_share).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn claim_fills_the_disk_only_if_its_growth_explains_the_loss() {
        let now = Instant::now();
        let mut usage = ClaimUsage::new(1, 10, 9000, now);
        // The step is 100. (used, free, whether it fills the disk)
        for (used, free, expected) in [
            (11, 5000, false),
            (12, 4999, false),
            (70, 4941, false),
            (130, 4881, true),
            (131, 4880, true),
            (131, 4880, false),
        ] {
            usage = ClaimUsage::new(1, used, free, now).after(&usage, 100);
            assert_eq!(usage.share_of_loss >= MIN_SHARE_OF_LOSS, expected, "{used} used, {free} free");
        }
    }

    #[test]
    fn many_equal_writers_are_stopped_above_the_threshold_and_a_slow_one_is_not() {
        const MIB: u64 = 1 << 20;
        const SLOW: usize = 0;
        let (config, capacity, start) = (Config::default(), 1000 * GIB, Instant::now());
        // (overfull writers beside the slow one, the MiB that something else takes in each round)
        for (writers, other_loss) in [(0, 200), (1, 0), (3, 0), (11, 0), (40, 0), (40, 100)] {
            let (mut history, mut free) = (DiskHistory::default(), 7 * GIB);
            let mut claims = vec![ClaimUsage::new(1, GIB, free, start); 1 + writers];
            claims[SLOW].used = 100 * GIB;
            claims[SLOW].baseline = (100 * GIB, free);
            let mut stopped = Vec::new();
            for round in 1..1000 {
                let growth = |index: usize| match index {
                    _ if stopped.contains(&index) => 0,
                    SLOW => MIB / 4,
                    _ => 5 * MIB,
                };
                free -= other_loss * MIB + (0..claims.len()).map(growth).sum::<u64>();
                if free < config.byte_threshold(capacity) {
                    break;
                }
                let now = start + Duration::from_secs(round);
                for (index, claim) in claims.iter_mut().enumerate() {
                    let measured = ClaimUsage::new(1, claim.used + growth(index), free, now);
                    *claim = measured.after(claim, step_bytes(&config, capacity));
                }
                stopped.extend(history.plan(&config, capacity, free, &claims, now).stop);
            }
            stopped.sort_unstable();
            assert_eq!(stopped, Vec::from_iter(1..=writers), "{writers} writers, {other_loss} MiB of others");
        }
    }

    #[test]
    fn stop_waits_for_the_measurement_of_a_claim_that_was_further_over() {
        let start = Instant::now();
        let claim = |used, seconds| ClaimUsage {
            share_of_loss: 1.0,
            ..ClaimUsage::new(1, used, 0, start + Duration::from_secs(seconds))
        };
        // (seconds elapsed, GiB free, when the large claim was measured, the claim to stop)
        for (seconds, free, measured, stop) in
            [(2, 5, 0, None), (2, 5, 1, Some(1)), (30, 5, 0, Some(0)), (2, 1, 0, Some(0))]
        {
            let mut history = DiskHistory::default();
            history.plan(&Config::default(), 1000 * GIB, 5 * GIB, &[], start);
            let (claims, now) = ([claim(2, 1), claim(50, measured)], start + Duration::from_secs(seconds));
            let plan = history.plan(&Config::default(), 1000 * GIB, free * GIB, &claims, now);
            assert_eq!(plan.stop, stop.as_slice());
        }
    }

    #[test]
    fn stops_the_growing_claim_that_is_furthest_over_its_size() {
        let mut history = DiskHistory::default();
        let start = Instant::now();
        // The level is 6 GiB. (GiB free, claims as (size, used, fills it), whether to measure, the claim to stop)
        type Step = (u64, &'static [(u64, u64, bool)], bool, Option<usize>);
        let steps: [Step; 8] = [
            (50, &[(1, 500, true)], false, None),
            // It was measured before the shortage was seen.
            (5, &[(1, 545, true)], true, None),
            (5, &[(900, 800, true), (1, 100, false)], false, None),
            (5, &[(900, 800, true), (1, 100, false), (1, 10, true), (50, 70, true)], false, Some(3)),
            (4, &[(1, 11, true)], true, None),
            (3, &[(1, 12, true)], true, Some(0)),
            (50, &[(1, 12, true)], false, None),
            (50, &[], false, None),
        ];
        for (hour, (free, claims, measure, stop)) in (0..).zip(steps) {
            let now = start + Duration::from_hours(hour);
            let usage = |&(size, used, fills_disk): &(u64, u64, bool)| ClaimUsage {
                share_of_loss: f64::from(fills_disk),
                ..ClaimUsage::new(size, used, 0, now)
            };
            let claims: Vec<ClaimUsage> = claims.iter().map(usage).collect();
            let plan = history.plan(&Config::default(), 1000 * GIB, free * GIB, &claims, now);
            assert_eq!((plan.measure, &plan.stop[..]), (measure, stop.as_slice()), "step {hour}");
            assert!(plan.resume_level > free * GIB);
        }
    }
}
