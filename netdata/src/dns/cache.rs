//! TTL cache for upstream DNS responses. Pure.
//!
//! The key is the raw query without its ID, so queries that differ in type, class, EDNS options or DNSSEC flags never
//! share an entry.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::RData,
};

/// Caps upstream TTLs so that record changes become visible soon.
const MAX_TTL: Duration = Duration::from_secs(300);

/// How long an expired response is served while upstreams fail. Covers a router restart.
const MAX_STALE: Duration = Duration::from_secs(180);

/// TTL of stale records, in seconds.
const STALE_TTL_SECONDS: u32 = 5;

/// Limits for both generations together; far above what one node's pods need.
const MAX_ENTRIES: usize = 4096;
const MAX_BYTES: usize = 1 << 20;

/// Length of the query ID. The cache key starts after it.
pub const ID_LEN: usize = 2;

/// A two-generation approximation of LRU. Used entries move to `new`; when it is full, it replaces `old`.
#[derive(Debug, Default)]
pub struct Cache {
    new: Generation,
    old: Generation,
}

#[derive(Debug, Default)]
struct Generation {
    entries: HashMap<Box<[u8]>, CacheEntry>,
    /// Total size of keys and responses.
    bytes: usize,
}

#[derive(Clone, Debug)]
struct CacheEntry {
    response: Arc<[u8]>,
    stored_at: Instant,
    ttl: Duration,
}

#[derive(Clone, Debug, PartialEq)]
pub enum CacheHit {
    Fresh(Message),
    /// Expired; served only if no upstream responds.
    Stale(Message),
}

impl Cache {
    pub fn get(&mut self, query: &[u8], now: Instant) -> Option<CacheHit> {
        if let Some((query, entry)) = self.old.take(query) {
            self.insert(query, entry);
        }
        self.new.entries.get(query)?.lookup(now)
    }

    /// Stores a response if it is cacheable.
    pub fn put(&mut self, query: &[u8], response: &Message, now: Instant) {
        let Some(ttl) = cache_ttl(response) else { return };
        let Ok(bytes) = response.to_vec() else { return };
        self.old.take(query);
        self.new.take(query);
        self.insert(query.into(), CacheEntry { response: bytes.into(), stored_at: now, ttl });
    }

    pub fn len(&self) -> usize {
        self.new.entries.len() + self.old.entries.len()
    }

    fn insert(&mut self, query: Box<[u8]>, entry: CacheEntry) {
        let bytes = query.len() + entry.response.len();
        if self.new.entries.len() >= MAX_ENTRIES / 2 || self.new.bytes + bytes > MAX_BYTES / 2 {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.bytes += bytes;
        self.new.entries.insert(query, entry);
    }
}

impl Generation {
    fn take(&mut self, query: &[u8]) -> Option<(Box<[u8]>, CacheEntry)> {
        let (query, entry) = self.entries.remove_entry(query)?;
        self.bytes -= query.len() + entry.response.len();
        Some((query, entry))
    }
}

impl CacheEntry {
    fn lookup(&self, now: Instant) -> Option<CacheHit> {
        let age = now.saturating_duration_since(self.stored_at);
        if age >= self.ttl + MAX_STALE {
            return None;
        }
        let mut response = Message::from_vec(&self.response).ok()?;
        let is_fresh = age < self.ttl;
        let seconds = u32::try_from(age.as_secs()).unwrap_or(u32::MAX);
        let remaining_ttl = |ttl: u32| if is_fresh { ttl.saturating_sub(seconds) } else { ttl.min(STALE_TTL_SECONDS) };
        let Message { answers, authorities, additionals, .. } = &mut response;
        for record in answers.iter_mut().chain(authorities).chain(additionals) {
            record.ttl = remaining_ttl(record.ttl);
        }
        Some(if is_fresh { CacheHit::Fresh(response) } else { CacheHit::Stale(response) })
    }
}

/// Returns the lowest TTL in the response. Negative responses use the SOA minimum and are not cached without one (RFC
/// 2308).
fn cache_ttl(response: &Message) -> Option<Duration> {
    let code = response.metadata.response_code;
    if response.metadata.truncation || !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
        return None;
    }
    let negative_ttl = response.authorities.iter().filter_map(|record| match &record.data {
        RData::SOA(soa) => Some(soa.minimum),
        _ => None,
    });
    let negative_ttl = negative_ttl.min();
    if negative_ttl.is_none() && (response.answers.is_empty() || code == ResponseCode::NXDomain) {
        return None;
    }
    let seconds = response.all_sections().map(|record| record.ttl).chain(negative_ttl).min()?;
    (seconds > 0).then(|| MAX_TTL.min(Duration::from_secs(seconds.into())))
}

#[cfg(test)]
mod tests {
    use std::str::FromStr;

    use hickory_proto::rr::{
        Name, Record,
        rdata::{A, SOA},
    };

    use super::*;

    fn record(ttl: u32, data: RData) -> Record {
        Record::from_rdata(Name::from_str("a.example.").unwrap(), ttl, data)
    }

    fn address(ttl: u32) -> Record {
        record(ttl, RData::A(A::new(192, 0, 2, 1)))
    }

    fn soa(ttl: u32, minimum: u32) -> Record {
        let name = || Name::from_str("example.").unwrap();
        record(ttl, RData::SOA(SOA::new(name(), name(), 1, 2, 3, 4, minimum)))
    }

    fn message(code: ResponseCode, answers: Vec<Record>, authorities: Vec<Record>) -> Message {
        let mut message = Message::query();
        message.metadata.response_code = code;
        (message.answers, message.authorities) = (answers, authorities);
        message
    }

    #[test]
    fn cache_ttl_follows_record_ttls() {
        use ResponseCode::{NXDomain, NoError, ServFail};
        for (case, code, answers, authorities, seconds) in [
            ("the shortest", NoError, vec![address(60), address(20)], vec![], Some(20)),
            ("capped", NoError, vec![address(86_400)], vec![], Some(300)),
            ("zero TTL", NoError, vec![address(0)], vec![], None),
            ("no such name", NXDomain, vec![], vec![soa(60, 30)], Some(30)),
            ("no such type", NoError, vec![], vec![soa(10, 30)], Some(10)),
            ("NXDOMAIN without SOA", NXDomain, vec![], vec![], None),
            ("dangling CNAME", NXDomain, vec![address(60)], vec![], None),
            ("a failure", ServFail, vec![], vec![soa(60, 30)], None),
        ] {
            let response = message(code, answers, authorities);
            assert_eq!(cache_ttl(&response), seconds.map(Duration::from_secs), "{case}");
        }
        let mut truncated = message(NoError, vec![address(60)], vec![]);
        truncated.metadata.truncation = true;
        assert_eq!(cache_ttl(&truncated), None);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs an Instant")]
    fn entry_goes_stale_then_expires() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        cache.put(b"q", &message(ResponseCode::NoError, vec![address(60)], vec![]), now);
        let mut lookup_after = |seconds| {
            let found = cache.get(b"q", now + Duration::from_secs(seconds))?;
            let (CacheHit::Fresh(response) | CacheHit::Stale(response)) = &found;
            Some((matches!(found, CacheHit::Fresh(_)), response.answers[0].ttl))
        };
        for (seconds, expected) in [
            (0, Some((true, 60))),
            (59, Some((true, 1))),
            (60, Some((false, STALE_TTL_SECONDS))),
            // The TTL of 60 s plus `MAX_STALE` ends at 240 s.
            (239, Some((false, STALE_TTL_SECONDS))),
            (240, None),
        ] {
            assert_eq!(lookup_after(seconds), expected, "{seconds}");
        }
        assert_eq!(cache.get(b"r", now), None);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs an Instant")]
    fn unused_entries_are_evicted() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        let response = message(ResponseCode::NoError, vec![address(60)], vec![]);
        for number in 0..3 * MAX_ENTRIES {
            cache.put(&number.to_be_bytes(), &response, now);
            assert!(cache.get(&0_usize.to_be_bytes(), now).is_some(), "{number}");
        }
        assert!(cache.len() <= MAX_ENTRIES, "{}", cache.len());
        assert!(cache.get(&1_usize.to_be_bytes(), now).is_none());
        let long = vec![7; MAX_BYTES / 8];
        for number in 0..16 {
            cache.put(&[&[number][..], &long].concat(), &response, now);
        }
        assert!(cache.new.bytes + cache.old.bytes <= MAX_BYTES && cache.len() < 16);
        let actual_bytes = [&cache.new, &cache.old].map(|generation| {
            generation.entries.iter().map(|(query, entry)| query.len() + entry.response.len()).sum::<usize>()
        });
        assert_eq!(actual_bytes, [cache.new.bytes, cache.old.bytes]);
    }
}
