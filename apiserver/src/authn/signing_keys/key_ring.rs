//! The stored list of signing keys and their lifetimes, in one value so that it changes atomically. Pure.
//!
//! All times are Unix seconds.

use serde::{Deserialize, Serialize};

const ROTATION_PERIOD: i64 = 365 * DAY;
/// How long a scheduled key is published before it signs, so that snapshots and external verifiers have it.
pub const PUBLISH_LEAD: i64 = 7 * DAY;
const DAY: i64 = 24 * 3600;
/// Token lifetimes up to this are not recorded. A retired key is kept at least twice as long, because a lagging server
/// may still sign with it.
const SHORT_TOKEN_TTL: i64 = DAY;
/// Longer expirations are rounded up to this step to keep writes rare.
const EXPIRY_STEP: i64 = 30 * DAY;
/// Bounds the record under repeated rotation.
pub const MAX_KEYS: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    // Invariant: in creation order; all but the last have `replaced`.
    pub keys: Vec<Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The `kid` in tokens.
    pub id: String,
    pub created: i64,
    /// When the next key starts signing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced: Option<i64>,
    /// The latest expiration of its tokens, apart from short-lived ones and those in Secrets.
    #[serde(rename = "lasts", default)]
    pub latest_expiration: i64,
    /// The wrapped private key. `None` for the first key, which is a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wrapped: Option<String>,
}

impl Entry {
    pub fn new(id: String, wrapped: String, now: i64) -> Self {
        Self { id, created: now, replaced: None, latest_expiration: 0, wrapped: Some(wrapped) }
    }

    /// Returns when the key can be removed; `None` for the newest.
    pub fn removable_at(&self) -> Option<i64> {
        Some(self.latest_expiration.max(self.replaced? + 2 * SHORT_TOKEN_TTL))
    }
}

impl Record {
    /// The record of a single key whose tokens expire by `latest_expiration`.
    pub fn first(id: String, now: i64, latest_expiration: i64) -> Self {
        Self { keys: vec![Entry { id, created: now, replaced: None, latest_expiration, wrapped: None }] }
    }

    /// Returns the index of the active key.
    pub fn signer_index(&self, now: i64) -> usize {
        self.keys.iter().position(|key| key.replaced.is_none_or(|replaced_at| now < replaced_at)).unwrap_or_default()
    }

    /// Appends a key that signs from `from` on. Returns `None` if the record is full.
    pub fn rotated(&self, next: Entry, from: i64) -> Option<Self> {
        if self.keys.len() >= MAX_KEYS {
            return None;
        }
        let mut keys = self.keys.clone();
        for key in &mut keys {
            // Every existing key stops signing by `from`, so one that was scheduled to start later never signs.
            key.replaced = Some(key.replaced.map_or(from, |replaced_at| replaced_at.min(from)));
        }
        keys.push(next);
        Some(Self { keys })
    }

    /// Whether rotation is due.
    pub fn is_due(&self, now: i64) -> bool {
        self.keys.last().is_some_and(|newest| newest.created + ROTATION_PERIOD <= now)
    }

    /// Returns the record needed to sign a token that expires at `end`, or `None` if this one suffices.
    pub fn extended_until(&self, end: i64, now: i64) -> Option<Self> {
        let signer = self.signer_index(now);
        if end <= now + SHORT_TOKEN_TTL || end <= self.keys.get(signer)?.latest_expiration {
            return None;
        }
        let mut next = self.clone();
        next.keys[signer].latest_expiration = (end / EXPIRY_STEP + 1) * EXPIRY_STEP;
        Some(next)
    }

    /// Returns the retired keys whose tokens have all expired. The caller must still check for legacy token Secrets
    /// that they signed.
    pub fn expired(&self, now: i64) -> impl Iterator<Item = &Entry> {
        self.keys.iter().filter(move |key| key.removable_at().is_some_and(|end| end <= now))
    }

    pub fn without(&self, ids: &[String]) -> Self {
        Self { keys: self.keys.iter().filter(|key| !ids.contains(&key.id)).cloned().collect() }
    }

    /// Whether the newest key is gone, so that the record needs a new one.
    pub fn lacks_signer(&self) -> bool {
        self.keys.last().is_none_or(|newest| newest.replaced.is_some())
    }

    /// Returns the record of only the active key.
    pub fn only_signer(&self, now: i64) -> Self {
        let signer = self.keys.get(self.signer_index(now)).cloned();
        Self { keys: Vec::from_iter(signer.map(|key| Entry { replaced: None, ..key })) }
    }

    pub fn ids_missing_from(&self, other: &Self) -> Vec<String> {
        self.keys.iter().filter(|key| other.position(&key.id).is_none()).map(|key| key.id.clone()).collect()
    }

    /// Adds the keys that follow this record's newest in `other`. A store that was rolled back has never had them.
    pub fn continued_by(mut self, other: &Self) -> Self {
        if let Some(newest) = self.keys.last_mut()
            && let Some(index) = other.position(&newest.id)
            && index + 1 < other.keys.len()
        {
            newest.replaced = other.keys[index].replaced;
            self.keys.extend_from_slice(&other.keys[index + 1..]);
        }
        self
    }

    fn position(&self, id: &str) -> Option<usize> {
        self.keys.iter().position(|key| key.id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn key(id: &str) -> Entry {
        Entry::new(id.to_owned(), "k".to_owned(), NOW)
    }

    fn expired(record: &Record, now: i64) -> Vec<&str> {
        record.expired(now).map(|key| key.id.as_str()).collect()
    }

    #[test]
    fn retired_key_outlives_its_tokens() {
        let first = Record::first("a".into(), NOW, 0);
        assert!(!first.is_due(NOW + ROTATION_PERIOD - 1) && first.is_due(NOW + ROTATION_PERIOD));
        assert_eq!(first.extended_until(NOW + 3600, NOW), None, "pods' tokens are not recorded");
        let year = NOW + 365 * DAY;
        let extended = first.extended_until(year, NOW).unwrap();
        assert!(extended.keys[0].latest_expiration >= year && extended.keys[0].latest_expiration <= year + EXPIRY_STEP);
        assert_eq!(extended.extended_until(year, NOW + 10), None, "the expiration is already recorded");

        for (record, end) in [(&first, NOW + 2 * DAY), (&extended, extended.keys[0].latest_expiration)] {
            let rotated = record.rotated(key("b"), NOW).unwrap();
            assert_eq!(rotated.keys[0].removable_at(), Some(end));
            assert_eq!(rotated.keys[1].removable_at(), None, "the active key is never removable");
            assert!(expired(&rotated, end - 1).is_empty());
            assert_eq!(expired(&rotated, end), ["a"]);
            assert_eq!(rotated.without(&["a".into()]).keys, rotated.keys[1..]);
        }
    }

    #[test]
    fn keys_are_bounded() {
        let mut record = Record::first("0".into(), NOW, 0);
        for index in 1..MAX_KEYS {
            record = record.rotated(key(&index.to_string()), NOW).unwrap();
        }
        assert_eq!(record.rotated(key("x"), NOW), None);
        assert!(record.without(&["0".into()]).rotated(key("x"), NOW).is_some());
    }

    #[test]
    fn key_is_published_before_it_signs() {
        let scheduled = Record::first("a".into(), NOW, 0).rotated(key("b"), NOW + PUBLISH_LEAD).unwrap();
        assert_eq!([NOW, NOW + PUBLISH_LEAD - 1, NOW + PUBLISH_LEAD].map(|now| scheduled.signer_index(now)), [0, 0, 1]);
        let extended = scheduled.extended_until(NOW + 90 * DAY, NOW).unwrap();
        assert!(
            extended.keys[0].latest_expiration > NOW && extended.keys[1].latest_expiration == 0,
            "only the active key is extended"
        );
        let rotated_early = scheduled.rotated(key("c"), NOW + 5).unwrap();
        assert_eq!([NOW, NOW + 5, NOW + PUBLISH_LEAD].map(|now| rotated_early.signer_index(now)), [0, 2, 2]);
    }

    #[test]
    fn only_the_active_key_is_left_and_signs_for_good() {
        let rotated = Record::first("a".into(), NOW, 0).rotated(key("b"), NOW).unwrap();
        let scheduled = rotated.rotated(key("c"), NOW + PUBLISH_LEAD).unwrap();
        let left = scheduled.only_signer(NOW);
        assert_eq!(scheduled.ids_missing_from(&left), ["a", "c"]);
        assert!(!left.lacks_signer() && scheduled.without(&["c".into()]).lacks_signer());
    }

    #[test]
    fn older_record_adds_only_the_keys_that_follow() {
        let record =
            |ids: &str| ids.split(' ').fold(Record::default(), |record, id| record.rotated(key(id), NOW).unwrap());
        for (newer, older, expected) in
            [("b", "a b", "b"), ("c", "a b", "c"), ("b", "a b c", "b c"), ("a b", "a", "a b")]
        {
            assert_eq!(record(newer).continued_by(&record(older)), record(expected), "{newer} after {older}");
        }
    }

    #[test]
    fn record_round_trips() {
        let record = Record::first("a".into(), NOW, 5).rotated(key("b"), NOW).unwrap();
        let text = serde_json::to_string(&record).unwrap();
        assert_eq!(serde_json::from_str::<Record>(&text).unwrap(), record);
    }
}
