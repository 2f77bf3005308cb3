//! The free space at which a node acts before a disk reaches its eviction threshold: it first purges the trash, and
//! then stops the writers of overfull claims. Pure.

use std::time::{Duration, Instant};

use super::{Config, Signal};

const MIB: u64 = 1 << 20;
/// An image pull stops at 5% or 1 GiB, whatever the thresholds.
const MAX_PULL_LEVEL_BYTES: u64 = 2048 * MIB;
/// On a small disk, a share is too little for the store and the history, which need up to 64 MiB.
const MIN_PURGE_LEVEL_BYTES: u64 = 128 * MIB;
const MIN_STOP_LEVEL_BYTES: u64 = 96 * MIB;
/// An image pull stops at half of this.
const MIN_PURGE_LEVEL_INODES: u64 = 20_000;
/// What the fastest writers take in a second.
const MAX_BYTES_PER_SECOND: u64 = 2048 * MIB;
const MAX_INODES_PER_SECOND: u64 = 100_000;
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
pub const MAX_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The period over which the rate of writes is measured.
const RATE_WINDOW: Duration = Duration::from_secs(1);
/// How long writers go on while the node purges an entry or stops a pod.
const REACTION_SECONDS: u64 = 2;
/// How long a nearly full disk waits for a purge that gains no space.
const PURGE_TIMEOUT: Duration = Duration::from_secs(15);

impl Config {
    /// The free bytes below which pods are evicted from a disk of this size.
    pub fn byte_threshold(&self, capacity: u64) -> u64 {
        self.highest_threshold([Signal::NodeFsAvailable, Signal::ImageFsAvailable], capacity)
    }

    pub fn inode_threshold(&self, capacity: u64) -> u64 {
        self.highest_threshold([Signal::NodeFsInodesFree, Signal::ImageFsInodesFree], capacity)
    }

    fn highest_threshold(&self, signals: [Signal; 2], capacity: u64) -> u64 {
        let hard = signals.iter().filter_map(|signal| self.hard.get(signal));
        let soft = signals.iter().filter_map(|signal| Some(&self.soft.get(signal)?.amount));
        // Without a threshold, one percent still keeps the pods' writes from failing.
        hard.chain(soft).map(|amount| amount.of(capacity)).max().unwrap_or(capacity / 100)
    }
}

/// The free bytes below which the trash is purged. It is above every level at which the node refuses anything.
pub fn purge_level_bytes(config: &Config, capacity: u64) -> u64 {
    let for_pulls = MAX_PULL_LEVEL_BYTES.min(capacity / 10);
    config.byte_threshold(capacity).saturating_mul(2).max(for_pulls).max(MIN_PURGE_LEVEL_BYTES.min(capacity / 3))
}

pub fn purge_level_inodes(config: &Config, capacity: u64) -> u64 {
    config.inode_threshold(capacity).saturating_mul(2).max(MIN_PURGE_LEVEL_INODES.min(capacity / 3))
}

/// The free bytes below which the writer of an overfull claim is stopped.
pub fn stop_level_bytes(config: &Config, capacity: u64) -> u64 {
    let threshold = config.byte_threshold(capacity);
    threshold.saturating_add(threshold / 2).max(MIN_STOP_LEVEL_BYTES.min(capacity / 4))
}

/// How long it takes the fastest writers to use up these bytes or inodes.
pub fn poll_interval(spare_bytes: u64, spare_inodes: u64) -> Duration {
    let millis = |spare: u64, per_second: u64| spare / (per_second / 1000);
    let millis = millis(spare_bytes, MAX_BYTES_PER_SECOND).min(millis(spare_inodes, MAX_INODES_PER_SECOND));
    Duration::from_millis(millis).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
}

/// How fast a disk fills.
#[derive(Clone, Copy, Debug, Default)]
pub struct FillRate {
    /// When the current window began, and what was free then.
    window: Option<(Instant, u64)>,
    /// Per second, in the previous window.
    previous: u64,
}

impl FillRate {
    /// Returns `level`, raised by what writers will take before the node has reacted. That at most doubles it, since
    /// one large allocation says nothing about the next seconds.
    pub fn raise(&mut self, level: u64, free: u64, now: Instant) -> u64 {
        let (began, was_free) = *self.window.get_or_insert((now, free));
        let elapsed = now.duration_since(began);
        let rate = (was_free.saturating_sub(free) as f64 / elapsed.max(RATE_WINDOW).as_secs_f64()) as u64;
        if elapsed >= RATE_WINDOW {
            *self = FillRate { window: Some((now, free)), previous: rate };
        }
        level.saturating_add(rate.max(self.previous).saturating_mul(REACTION_SECONDS).min(level))
    }
}

/// How long a disk has waited for a purge of the trash, with less than half its eviction threshold free.
#[derive(Clone, Copy, Debug, Default)]
pub struct PurgeWait {
    /// When the current period began, and what was free then.
    period: Option<(Instant, u64)>,
}

impl PurgeWait {
    /// Whether the disk must be protected as if it had no trash. A purge that gains space gets another period.
    pub fn is_overdue(&mut self, threshold: u64, free: u64, now: Instant) -> bool {
        if free >= threshold / 2 {
            self.period = None;
            return false;
        }
        let (began, was_free) = *self.period.get_or_insert((now, free));
        if now.duration_since(began) < PURGE_TIMEOUT {
            return false;
        }
        if free > was_free {
            self.period = Some((now, free));
        }
        free <= was_free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trash_goes_before_writers_and_writers_before_evictions() {
        for config in [Config::default(), Config { hard: [].into(), ..Config::default() }] {
            for capacity in (26..45).map(|power| 1u64 << power) {
                let stop_level = stop_level_bytes(&config, capacity);
                assert!(purge_level_bytes(&config, capacity) > stop_level, "{capacity}");
                assert!(stop_level > config.byte_threshold(capacity), "{capacity}");
                assert!(purge_level_inodes(&config, capacity >> 14) > config.inode_threshold(capacity >> 14));
            }
        }
    }

    #[test]
    fn nearly_full_disk_waits_only_for_a_purge_that_gains_space() {
        let mut wait = PurgeWait::default();
        let start = Instant::now();
        // (seconds elapsed, free, whether the purge is overdue)
        for (seconds, free, expected) in [
            (0, 50, false),
            (100, 50, false),
            (101, 0, false),
            (115, 0, false),
            (116, 10, false),
            (131, 5, true),
            (132, 10, true),
            (133, 50, false),
            (134, 0, false),
        ] {
            assert_eq!(wait.is_overdue(100, free, start + Duration::from_secs(seconds)), expected, "at {seconds} s");
        }
    }

    #[test]
    fn level_rises_with_the_rate_of_writes() {
        let mut rate = FillRate::default();
        let start = Instant::now();
        // (milliseconds elapsed, free, raised level)
        for (millis, free, expected) in [
            (0, 9000, 1000),
            (100, 8900, 1200),
            (1000, 8800, 1400),
            (1100, 8800, 1400),
            (2000, 8800, 1000),
            (2100, 0, 2000),
        ] {
            assert_eq!(rate.raise(1000, free, start + Duration::from_millis(millis)), expected, "at {millis} ms");
        }
    }
}
