//! Picks the claim whose writers are stopped when a disk without project quotas runs short. Pure.

use std::time::Instant;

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

/// A local volume that a pod can write to.
#[derive(Clone, Copy, Debug)]
pub struct ClaimUsage {
    pub size: u64,
    pub used: u64,
    /// Whether it held less at the measurement before.
    pub has_grown: bool,
    pub measured_at: Instant,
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
        plan.measure = free_at_request.saturating_sub(free) > base_level / MEASUREMENT_STEP_DIVISOR;
        self.shortage = Some((since, if plan.measure { free } else { free_at_request.max(free) }));
        if self.free_at_stop.is_some_and(|before| free >= before - before / NEXT_STOP_DIVISOR) {
            return plan;
        }
        // Stopping a claim that does not grow frees nothing.
        let is_writer = |claim: &ClaimUsage| claim.used > claim.size && claim.has_grown && claim.measured_at > since;
        let writers = claims.iter().enumerate().filter(|(_, claim)| is_writer(claim));
        plan.stop = writers.max_by_key(|(_, claim)| claim.used - claim.size).map(|(index, _)| index);
        if plan.stop.is_some() {
            self.free_at_stop = Some(free);
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn stops_the_growing_claim_that_is_furthest_over_its_size() {
        let mut history = DiskHistory::default();
        let start = Instant::now();
        // The level is 6 GiB. (GiB free, claims as (size, used, has grown), whether to measure, the claim to stop)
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
            let usage =
                |&(size, used, has_grown): &(u64, u64, bool)| ClaimUsage { size, used, has_grown, measured_at: now };
            let claims: Vec<ClaimUsage> = claims.iter().map(usage).collect();
            let plan = history.plan(&Config::default(), 1000 * GIB, free * GIB, &claims, now);
            assert_eq!((plan.measure, plan.stop), (measure, stop), "step {hour}");
            assert!(plan.resume_level > free * GIB);
        }
    }
}
