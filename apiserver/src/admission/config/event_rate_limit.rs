//! Token buckets for the EventRateLimit admission plugin.

use std::{
    collections::{BTreeMap, HashMap},
    hash::BuildHasher,
    time::Duration,
};

use api::{json::str_field, meta};
use kinds::status::{Reason, Status};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;
use utils::token_bucket::{Rate, TokenBucket};

use crate::util::clock;

/// The default `cacheSize`.
const DEFAULT_CACHE_SIZE: usize = 4096;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventRateLimitConfig {
    limits: Vec<LimitConfig>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LimitConfig {
    r#type: LimitType,
    qps: i32,
    burst: i32,
    #[serde(default)]
    cache_size: i32,
}

#[derive(Clone, Copy, Debug, Deserialize)]
enum LimitType {
    Server,
    Namespace,
    User,
    SourceAndObject,
}

impl LimitType {
    fn key(self, user: &str, event: &Value) -> String {
        match self {
            LimitType::Server => String::new(),
            LimitType::Namespace => meta::namespace(event).to_owned(),
            LimitType::User => user.to_owned(),
            LimitType::SourceAndObject => {
                let source = ["component", "host"].map(|field| str_field(&event["source"], field));
                let object = ["kind", "namespace", "name", "uid", "apiVersion"];
                [&source[..], &object.map(|field| str_field(&event["involvedObject"], field))].concat().concat()
            }
        }
    }
}

/// An empty list admits every event.
#[derive(Default)]
pub struct Limits(Vec<Limit>);

struct Limit {
    limit_type: LimitType,
    /// The origin of the buckets' times.
    created: Instant,
    buckets: Mutex<Buckets>,
}

impl Limits {
    pub fn new(config: EventRateLimitConfig) -> Result<Limits, String> {
        if config.limits.is_empty() {
            return Err("limits: must not be empty".to_owned());
        }
        for (index, limit) in config.limits.iter().enumerate() {
            let checks = [
                ("qps", limit.qps <= 0, "must be positive"),
                ("burst", limit.burst <= 0, "must be positive"),
                ("cacheSize", limit.cache_size < 0, "must not be negative"),
            ];
            if let Some((field, _, message)) = checks.into_iter().find(|(_, is_invalid, _)| *is_invalid) {
                return Err(format!("limits[{index}].{field}: {message}"));
            }
        }
        let limit = |config: LimitConfig| Limit {
            limit_type: config.r#type,
            created: clock::instant(),
            buckets: Mutex::new(Buckets::new(&config)),
        };
        Ok(Limits(config.limits.into_iter().map(limit).collect()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Counts an event against every limit. Fails with 429 if any is exhausted.
    pub fn count(&self, user: &str, event: &Value) -> Result<(), Status> {
        let mut reached = Vec::new();
        for limit in &self.0 {
            let (key, now) = (limit.limit_type.key(user, event), clock::instant().duration_since(limit.created));
            let mut buckets = limit.buckets.lock();
            if !buckets.take(&key, now) {
                reached.push(format!("limit reached on type {:?} for key {key}", limit.limit_type));
            }
        }
        let message = match &reached[..] {
            [] => return Ok(()),
            [single] => single.clone(),
            many => format!("[{}]", many.join(", ")),
        };
        Err(Status::new(Reason::TooManyRequests, format!("Too many requests: {message}")))
    }
}

/// An LRU cache of token buckets.
struct Buckets {
    rate: Rate,
    capacity: usize,
    /// Indexed by key hash, because a key can be as long as the request.
    by_key_hash: HashMap<u64, Bucket>,
    /// Key hashes by last use.
    lru: BTreeMap<u64, u64>,
    use_counter: u64,
}

struct Bucket {
    tokens: TokenBucket,
    /// The value of `use_counter` at the last use, and the bucket's key in `lru`.
    last_use: u64,
}

impl Buckets {
    fn new(config: &LimitConfig) -> Buckets {
        let size = usize::try_from(config.cache_size).unwrap_or_default();
        Buckets {
            rate: Rate { tokens: config.qps.into(), period: Duration::from_secs(1), burst: config.burst.into() },
            capacity: if size == 0 { DEFAULT_CACHE_SIZE } else { size },
            by_key_hash: HashMap::new(),
            lru: BTreeMap::new(),
            use_counter: 0,
        }
    }

    fn take(&mut self, key: &str, now: Duration) -> bool {
        self.use_counter += 1;
        let hash = self.by_key_hash.hasher().hash_one(key);
        let mut bucket = match self.by_key_hash.remove(&hash) {
            Some(bucket) => bucket,
            None => Bucket { tokens: TokenBucket::full(self.rate, now), last_use: 0 },
        };
        self.lru.remove(&bucket.last_use);
        let is_allowed = bucket.tokens.take(self.rate, now);
        bucket.last_use = self.use_counter;
        if self.by_key_hash.len() >= self.capacity
            && let Some((_, oldest)) = self.lru.pop_first()
        {
            self.by_key_hash.remove(&oldest);
        }
        self.lru.insert(self.use_counter, hash);
        self.by_key_hash.insert(hash, bucket);
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn buckets(qps: i32, burst: i32, cache_size: i32) -> Buckets {
        Buckets::new(&LimitConfig { r#type: LimitType::User, qps, burst, cache_size })
    }

    #[test]
    fn bucket_refills() {
        let mut buckets = buckets(2, 3, 0);
        let mut take_at = |millis| buckets.take("a", Duration::from_millis(millis));
        assert_eq!([take_at(0), take_at(0), take_at(0), take_at(0)], [true, true, true, false]);
        assert_eq!([take_at(400), take_at(600), take_at(600)], [false, true, false], "one token is added every 500 ms");
        assert_eq!(
            [take_at(9000), take_at(9000), take_at(9000), take_at(9000)],
            [true, true, true, false],
            "tokens are capped at the burst"
        );
    }

    #[test]
    fn evicts_least_recently_used_bucket() {
        let mut buckets = buckets(1, 1, 2);
        let mut take = |key| buckets.take(key, Duration::ZERO);
        assert_eq!([take("a"), take("b"), take("a")], [true, true, false]);
        assert!(take("c"), "c evicts b");
        assert_eq!([take("a"), take("b")], [false, true]);
        assert_eq!((buckets.by_key_hash.len(), buckets.lru.len()), (2, 2));
    }

    #[test]
    fn reports_every_exceeded_limit() {
        let limits = json!({"limits": [
            {"type": "Namespace", "qps": 1, "burst": 1},
            {"type": "SourceAndObject", "qps": 1, "burst": 2},
        ]});
        let limits = Limits::new(serde_json::from_value(limits).unwrap()).unwrap();
        let event = json!({"metadata": {"namespace": "n"}, "source": {"component": "c"},
            "involvedObject": {"kind": "Pod", "namespace": "n", "name": "p", "uid": "u", "apiVersion": "v1"}});
        let message = || limits.count("a", &event).err().map(|status| (status.code, status.message));
        assert_eq!(message(), None);
        let expected = "limit reached on type Namespace for key n";
        assert_eq!(message(), Some((429, format!("Too many requests: {expected}"))));
        // The key joins the event's source component and its object's kind, namespace, name, UID and API version.
        let both = format!("Too many requests: [{expected}, limit reached on type SourceAndObject for key cPodnpuv1]");
        assert_eq!(message(), Some((429, both)));
    }
}
