//! Estimates a scope's size between two scans of its keys. Pure.

use std::time::{Duration, Instant};

/// Deletions, and the writes of other servers, count after at most this long.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct ScopeSize {
    scanned_at: Option<Instant>,
    pub scanned_bytes: usize,
    /// The admitted growth that the scan may have missed.
    added_bytes: usize,
    in_flight_bytes: usize,
}

impl ScopeSize {
    /// Calls `scan` only if the last one is too old.
    pub fn estimate(&mut self, now: Instant, scan: impl FnOnce() -> usize) -> usize {
        if self.scanned_at.is_none_or(|last| last + SCAN_INTERVAL <= now) {
            self.scanned_at = Some(now);
            self.scanned_bytes = scan();
            self.added_bytes = self.in_flight_bytes;
        }
        self.scanned_bytes + self.added_bytes
    }

    pub fn reserve(&mut self, bytes: usize) {
        self.added_bytes += bytes;
        self.in_flight_bytes += bytes;
    }

    pub fn release(&mut self, bytes: usize) {
        // The estimate may be younger than the reservation.
        self.in_flight_bytes = self.in_flight_bytes.saturating_sub(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::clock;

    #[test]
    fn counts_writes_between_scans() {
        let start = clock::instant().into_std();
        let mut size = ScopeSize::default();
        assert_eq!(size.estimate(start, || 100), 100);
        size.reserve(10);
        size.release(10);
        size.reserve(5);
        assert_eq!(size.estimate(start + SCAN_INTERVAL / 2, || panic!("scanned again")), 115);
        assert_eq!(size.estimate(start + SCAN_INTERVAL, || 50), 55, "a scan misses the writes in flight");
    }
}
