//! Limits the rate and concurrency of requests per client address and Ingress.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use client::Key;
use ingress_config::RateLimits;
use parking_lot::Mutex;

use crate::error::ProxyError;

/// About 10 MB. At this size the namespace with the most idle clients loses their rates; refusing new clients would
/// let a client with many addresses lock out everyone.
const MAX_CLIENTS: usize = 50_000;

/// Held by each request in progress, so that the reference count gives their number.
pub type RequestSlot = Arc<()>;

#[derive(Debug)]
pub struct IngressLimits {
    pub ingress: Arc<Key>,
    pub limits: RateLimits,
}

#[derive(Default)]
pub struct RateLimiter(Mutex<HashMap<(Arc<Key>, IpAddr), Usage>>);

struct Usage {
    /// When the leaky buckets of the three rates will be empty.
    empty_at: [Instant; 3],
    slot: RequestSlot,
}

impl RateLimiter {
    /// Counts a request, unless it is refused. An exempt client gets no slot.
    pub fn admit(
        &self,
        IngressLimits { ingress, limits }: &IngressLimits,
        client: IpAddr,
        now: Instant,
    ) -> Result<Option<RequestSlot>, ProxyError> {
        if limits.exempt.iter().any(|range| range.contains(client)) {
            return Ok(None);
        }
        let mut clients = self.0.lock();
        if clients.len() >= MAX_CLIENTS {
            let mut idle: HashMap<&str, usize> = HashMap::new();
            for ((ingress, _), _) in clients.iter().filter(|(_, usage)| usage.in_progress() == 0) {
                *idle.entry(&ingress.namespace).or_default() += 1;
            }
            let largest = idle.into_iter().max_by_key(|(_, count)| *count).map(|(namespace, _)| namespace.to_owned());
            clients
                .retain(|(ingress, _), usage| usage.in_progress() > 0 || Some(&ingress.namespace) != largest.as_ref());
        }
        let usage = clients
            .entry((Arc::clone(ingress), client))
            .or_insert_with(|| Usage { empty_at: [now; 3], slot: Arc::default() });
        let refusal = ProxyError::RateLimited { answers_429: limits.answers_429 };
        if limits.concurrent > 0 && usage.in_progress() >= limits.concurrent as usize {
            return Err(refusal);
        }
        let mut next = usage.empty_at;
        for (empty_at, rate) in next.iter_mut().zip(rates(limits)) {
            let Some((interval, max_backlog)) = rate else { continue };
            let backlog = empty_at.saturating_duration_since(now);
            if backlog > max_backlog {
                return Err(refusal);
            }
            *empty_at = now.checked_add(backlog + interval).ok_or(refusal)?;
        }
        usage.empty_at = next;
        Ok(Some(Arc::clone(&usage.slot)))
    }

    /// Frees the entries that no longer limit their client.
    pub fn prune(&self, now: Instant) {
        let mut clients = self.0.lock();
        clients.retain(|_, usage| usage.in_progress() > 0 || usage.empty_at.iter().any(|empty_at| *empty_at > now));
        clients.shrink_to_fit();
    }
}

/// Returns what a request adds to each leaky bucket, and how full that may be.
fn rates(limits: &RateLimits) -> [Option<(Duration, Duration)>; 3] {
    let per_period = |requests: u32, seconds: u64| {
        let period = Duration::from_secs(seconds);
        Some((period.checked_div(requests)?, period * limits.burst_multiplier))
    };
    // Traefik lets a request wait for half an interval.
    let bucket =
        limits.bucket.map(|it| (it.interval, it.interval.saturating_mul(it.burst).saturating_sub(it.interval / 2)));
    [per_period(limits.per_second, 1), per_period(limits.per_minute, 60), bucket]
}

impl Usage {
    fn in_progress(&self) -> usize {
        Arc::strong_count(&self.slot) - 1
    }
}

#[cfg(test)]
mod tests {
    use ingress_config::TokenBucket;

    use super::*;

    #[test]
    fn full_table_resets_only_the_largest_namespace() {
        let [shop, tenant] = ["shop", "tenant"].map(|namespace| IngressLimits {
            ingress: Arc::new(Key::new(namespace, "web")),
            limits: RateLimits { per_minute: 1, ..RateLimits::default() },
        });
        let limiter = RateLimiter::default();
        let now = Instant::now();
        let guesser = [192, 0, 2, 1].into();
        assert!(limiter.admit(&shop, guesser, now).is_ok());
        for index in 0..=MAX_CLIENTS as u32 {
            assert!(limiter.admit(&tenant, index.to_be_bytes().into(), now).is_ok());
        }
        assert!(limiter.admit(&shop, guesser, now).is_err() && limiter.0.lock().len() < MAX_CLIENTS);
    }

    #[test]
    fn limits_rate_and_concurrency() {
        let none = || RateLimits { burst_multiplier: 5, ..RateLimits::default() };
        // How many of 20 concurrent requests are admitted at first, and a second later.
        for (limits, expected) in [
            (RateLimits { per_second: 2, ..none() }, [11, 2]),
            (RateLimits { per_second: 2, per_minute: 1, ..none() }, [6, 0]),
            (RateLimits { concurrent: 3, ..none() }, [3, 3]),
            (
                RateLimits { bucket: Some(TokenBucket { interval: Duration::from_millis(500), burst: 4 }), ..none() },
                [4, 2],
            ),
            (RateLimits { concurrent: 3, exempt: vec!["10.0.0.0/8".parse().expect("a range")], ..none() }, [20, 20]),
        ] {
            let (limiter, start, limits) =
                (RateLimiter::default(), Instant::now(), IngressLimits { ingress: Arc::default(), limits });
            let admitted = [start, start + Duration::from_secs(1)].map(|now| {
                limiter.prune(now);
                [(); 20].map(|()| limiter.admit(&limits, [10, 0, 0, 1].into(), now)).iter().flatten().count()
            });
            assert_eq!(admitted, expected, "{limits:?}");
            assert!(limiter.admit(&limits, [10, 0, 0, 2].into(), start).is_ok());
        }
    }
}
