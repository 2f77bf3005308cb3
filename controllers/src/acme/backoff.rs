//! Limits orders, to stay below the rate limits of Let's Encrypt. Times are Unix seconds. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{requests::Request, short_hash};

pub const HOUR: i64 = 3600;
pub const WEEK: i64 = 7 * 24 * HOUR;
/// The delay after each consecutive failure. That makes four attempts in the first hour, where five are allowed.
const RETRY_DELAYS: [i64; 5] = [60, 4 * 60, 16 * 60, HOUR, 4 * HOUR];
/// Certificates for the same hosts within a week, other than renewals. Five are allowed.
const MAX_DUPLICATES: usize = 3;
/// 300 are allowed in three hours.
const MAX_HOURLY_ORDERS: usize = 90;
/// Leaves most of [`MAX_HOURLY_ORDERS`] to other tenants.
const MAX_HOURLY_NAMESPACE_ORDERS: usize = 30;
/// How long a failure count outlives its delay.
const RETENTION: i64 = 24 * HOUR;
/// With [`MAX_ERROR_LEN`], keeps the state within a ConfigMap.
const MAX_ENTRIES: usize = 750;
const MAX_ERROR_LEN: usize = 600;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Backoff {
    /// By a hash of the namespace and hosts, so that recreating or renaming objects resets nothing.
    entries: BTreeMap<String, Entry>,
    /// The time and namespace of the last hour's orders, oldest first.
    orders: Vec<(i64, String)>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Entry {
    failures: usize,
    retry_at: i64,
    error: String,
    /// For each recent certificate, until when another one counts as its duplicate.
    issued: Vec<i64>,
}

impl Backoff {
    /// Returns until when a request has to wait, and why.
    pub fn delay(&self, request: &Request, now: i64) -> Option<(i64, &str)> {
        let entry = self.entries.get(&entry_key(request));
        let duplicate = entry.and_then(|entry| entry.issued.iter().nth_back(MAX_DUPLICATES - 1));
        let mut own_orders = self.orders.iter().filter(|(_, namespace)| *namespace == request.secret.namespace);
        let in_namespace = own_orders.nth_back(MAX_HOURLY_NAMESPACE_ORDERS - 1);
        let in_cluster = self.orders.iter().nth_back(MAX_HOURLY_ORDERS - 1);
        let delays = [
            entry.map(|entry| (entry.retry_at, entry.error.as_str())),
            duplicate.map(|until| (*until, "too many were issued for the same hosts; keep the Secret, and share it")),
            in_namespace.map(|(time, _)| (time + HOUR, "the namespace has reached its hourly limit of orders")),
            in_cluster.map(|(time, _)| (time + HOUR, "the cluster has reached its hourly limit of orders")),
        ];
        delays.into_iter().flatten().filter(|(until, _)| *until > now).max()
    }

    pub fn failures(&self, request: &Request) -> usize {
        self.entries.get(&entry_key(request)).map_or(0, |entry| entry.failures)
    }

    /// Counts an order as failed before it is sent, so that a crashing server backs off too.
    pub fn begin(&mut self, request: &Request, now: i64) {
        self.prune(now);
        self.orders.push((now, request.secret.namespace.clone()));
        self.entry(request).failures += 1;
        self.fail(request, "the order was interrupted by a restart or a change of leader", 0, now);
    }

    /// `retry_after` is the CA's Retry-After in seconds, or 0.
    pub fn fail(&mut self, request: &Request, error: &str, retry_after: i64, now: i64) {
        let entry = self.entry(request);
        entry.retry_at = now + RETRY_DELAYS[entry.failures.clamp(1, RETRY_DELAYS.len()) - 1].max(retry_after);
        // The CA may quote whatever the host responded.
        let printable = error.chars().map(|character| if character.is_ascii_graphic() { character } else { ' ' });
        entry.error = printable.take(MAX_ERROR_LEN).collect();
    }

    /// Counts a certificate, whether or not it can be stored.
    pub fn count_issued(&mut self, request: &Request, renew_at: i64, now: i64) {
        // With a wrong clock, every certificate is due on arrival.
        let until = if renew_at > now { renew_at.min(now + WEEK) } else { now + WEEK };
        self.entry(request).issued.push(until);
    }

    pub fn succeed(&mut self, request: &Request) {
        let entry = self.entry(request);
        (entry.failures, entry.retry_at, entry.error) = (0, 0, String::new());
    }

    fn entry(&mut self, request: &Request) -> &mut Entry {
        self.entries.entry(entry_key(request)).or_default()
    }

    fn prune(&mut self, now: i64) {
        self.orders.retain(|(time, _)| time + HOUR > now);
        self.entries.retain(|_, entry| {
            entry.issued.retain(|until| *until > now);
            !entry.issued.is_empty() || entry.retry_at + RETENTION > now
        });
        if self.entries.len() >= MAX_ENTRIES
            && let Some(key) = self.entries.iter().min_by_key(|(_, entry)| entry.retry_at).map(|(key, _)| key.clone())
        {
            self.entries.remove(&key);
        }
    }
}

fn entry_key(request: &Request) -> String {
    short_hash(&request.hosts.iter().fold(request.secret.namespace.clone(), |text, host| text + " " + host))
}
