//! Picks the claim whose writers are stopped when a disk without project quotas runs short. Pure.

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
/// A claim fills its disk if its growth is at least this share of what the disk has lost.
const GROWTH_SHARE_DIVISOR: u64 = 10;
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
    /// Whether it grows, and that explains a share of the space that its disk has lost.
    pub fills_disk: bool,
    /// What it held and what its disk had free when the current step began.
    pub baseline: (u64, u64),
    pub measured_at: Instant,
}

impl ClaimUsage {
    /// A first measurement. `free` is that of the disk.
    pub fn new(size: u64, used: u64, free: u64, measured_at: Instant) -> ClaimUsage {
        ClaimUsage { size, used, fills_disk: false, baseline: (used, free), measured_at }
    }

    /// Compares a new measurement with the one before. Changes add up until they reach `step`, so that a slow writer
    /// is found too.
    pub fn after(self, before: &ClaimUsage, step: u64) -> ClaimUsage {
        let ((used, free), (was_used, was_free)) = (self.baseline, before.baseline);
        let (grown, lost) = (used.saturating_sub(was_used), was_free.saturating_sub(free));
        let has_grown = used > before.used;
        if grown.max(lost) < step {
            let baseline = (was_used.min(used), was_free.max(free));
            return ClaimUsage { fills_disk: has_grown && before.fills_disk, baseline, ..self };
        }
        ClaimUsage { fills_disk: has_grown && grown >= lost / GROWTH_SHARE_DIVISOR, ..self }
    }

    fn excess(&self) -> u64 {
        self.used.saturating_sub(self.size)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Whether the disk's volumes must be measured soon.
    pub measure: bool,
    /// The index of the claim to stop.
    pub stop: Option<usize>,
    /// The free bytes at which that claim may be used again.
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
        // Stopping a claim that does not grow frees nothing.
        let is_writer = |claim: &ClaimUsage| claim.excess() > 0 && claim.fills_disk && claim.measured_at > since;
        let writers = claims.iter().enumerate().filter(|(_, claim)| is_writer(claim));
        let Some((index, worst)) = writers.max_by_key(|(_, claim)| claim.excess()) else { return plan };
        // A large claim takes longer to measure. Below the threshold, waiting for it would cost other pods.
        let is_awaited = |claim: &ClaimUsage| claim.excess() > worst.excess() && claim.measured_at <= since;
        let may_wait = now.duration_since(since) < MEASUREMENT_TIMEOUT && free >= config.byte_threshold(capacity);
        if !may_wait || !claims.iter().any(is_awaited) {
            plan.stop = Some(index);
            self.free_at_stop = Some(free);
        }
        plan
    }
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
            assert_eq!(usage.fills_disk, expected, "{used} used, {free} free");
        }
    }

    #[test]
    fn stop_waits_for_the_measurement_of_a_claim_that_was_further_over() {
        let start = Instant::now();
        let claim = |used, seconds| ClaimUsage {
            fills_disk: true,
            ..ClaimUsage::new(1, used, 0, start + Duration::from_secs(seconds))
        };
        // (seconds elapsed, GiB free, when the large claim was measured, the claim to stop)
        for (seconds, free, measured, stop) in
            [(2, 5, 0, None), (2, 5, 1, Some(1)), (30, 5, 0, Some(0)), (2, 1, 0, Some(0))]
        {
            let mut history = DiskHistory::default();
            history.plan(&Config::default(), 1000 * GIB, 5 * GIB, &[], start);
            let (claims, now) = ([claim(2, 1), claim(50, measured)], start + Duration::from_secs(seconds));
            assert_eq!(history.plan(&Config::default(), 1000 * GIB, free * GIB, &claims, now).stop, stop);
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
                fills_disk,
                ..ClaimUsage::new(size, used, 0, now)
            };
            let claims: Vec<ClaimUsage> = claims.iter().map(usage).collect();
            let plan = history.plan(&Config::default(), 1000 * GIB, free * GIB, &claims, now);
            assert_eq!((plan.measure, plan.stop), (measure, stop), "step {hour}");
            assert!(plan.resume_level > free * GIB);
        }
    }
}
