//! Exponential backoff.

use std::{ops::Add, time::Duration};

/// The delays between the attempts of a retry loop. They double up to a maximum, and each is shortened at random by up
/// to half, so that nodes that lose a server together do not retry together.
#[derive(Clone, Debug)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    pub const fn new(initial: Duration, max: Duration) -> Backoff {
        Backoff { initial, max, failures: 0 }
    }

    /// Counts a failure, and returns the delay before the next attempt. It never exceeds the maximum.
    pub fn next_delay(&mut self) -> Duration {
        let delay = exponential(self.initial, self.failures, self.max);
        self.failures = self.failures.saturating_add(1);
        jitter(delay)
    }

    /// Counts a failure, and sleeps until the next attempt.
    pub async fn sleep(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// Starts again at the initial delay.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

/// Returns `initial`, doubled `doublings` times but at most `max`. It has no jitter, so a pure core can use it.
pub fn exponential<D: Add<Output = D> + Copy + Ord>(initial: D, doublings: u32, max: D) -> D {
    /// Takes a nanosecond to centuries, and bounds the loop if `initial` is zero.
    const MAX_DOUBLINGS: u32 = 64;
    let mut delay = initial;
    for _ in 0..doublings.min(MAX_DOUBLINGS) {
        if delay >= max {
            break;
        }
        delay = delay + delay;
    }
    delay.min(max)
}

/// Returns a random duration between half of `delay` and all of it.
pub fn jitter(delay: Duration) -> Duration {
    delay.saturating_sub(delay.mul_f64(fastrand::f64() / 2.0))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const INITIAL: Duration = Duration::from_millis(100);
    const MAX: Duration = Duration::from_millis(500);

    #[test]
    fn doubles_up_to_the_maximum() {
        let delays = [0, 1, 2, 3, u32::MAX].map(|doublings| exponential(INITIAL, doublings, MAX).as_millis());
        assert_eq!(delays, [100, 200, 400, 500, 500]);
        assert_eq!(exponential(Duration::ZERO, u32::MAX, MAX), Duration::ZERO);
    }

    #[test]
    fn delays_stay_within_bounds_until_reset() {
        let mut backoff = Backoff::new(INITIAL, MAX);
        for _ in 0..100 {
            for limit in [100, 200, 400, 500, 500].map(Duration::from_millis) {
                let delay = backoff.next_delay();
                assert!((limit / 2..=limit).contains(&delay), "{delay:?} of {limit:?}");
            }
            backoff.reset();
        }
    }

    #[test]
    fn clients_that_fail_together_retry_apart() {
        let delays: BTreeSet<Duration> = (0..100).map(|_| Backoff::new(INITIAL, MAX).next_delay()).collect();
        assert!(delays.len() > 50, "{delays:?}");
    }
}
