//! A token bucket. Times are durations since an origin that the caller chooses. Pure.

use std::time::Duration;

/// A bucket gains `tokens` in each `period`, evenly, and holds at most `burst`.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    pub tokens: f64,
    pub period: Duration,
    pub burst: f64,
}

/// The rate is an argument, because many buckets share one.
#[derive(Debug)]
pub struct TokenBucket {
    tokens: f64,
    last_refill: Duration,
}

impl TokenBucket {
    pub fn full(rate: Rate, now: Duration) -> TokenBucket {
        TokenBucket { tokens: rate.burst, last_refill: now }
    }

    /// Takes a token. Returns false if there is none.
    pub fn take(&mut self, rate: Rate, now: Duration) -> bool {
        let elapsed = now.saturating_sub(self.last_refill).as_secs_f64();
        self.tokens = (self.tokens + elapsed * rate.tokens / rate.period.as_secs_f64()).min(rate.burst);
        self.last_refill = now;
        if self.tokens < 1.0 {
            return false;
        }
        self.tokens -= 1.0;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refills_up_to_the_burst_and_not_when_the_clock_goes_back() {
        let rate = Rate { tokens: 1.0, period: Duration::from_secs(10), burst: 2.0 };
        let mut bucket = TokenBucket::full(rate, Duration::ZERO);
        let taken = [0, 0, 0, 5, 10, 99, 99, 99, 0].map(|seconds| bucket.take(rate, Duration::from_secs(seconds)));
        assert_eq!(taken, [true, true, false, false, true, true, true, false, false]);
    }
}
