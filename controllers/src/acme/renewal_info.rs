//! Asks the CA when to renew each certificate: ACME Renewal Information (ARI, RFC 9773). Times are Unix seconds.
//!
//! instant-acme's own request needs an account, and fails without the optional Retry-After header.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use http::header::{RETRY_AFTER, USER_AGENT};
use instant_acme::{BodyWrapper, HttpClient, RenewalInfo};
use serde_json::Value;

use super::{backoff::HOUR, certificate::Certificate, error::Error, hash, transport::parse_retry_after};

const DEFAULT_INTERVAL: i64 = 6 * HOUR;
const MIN_INTERVAL: i64 = 60;
/// Let's Encrypt recommends two checks a day.
const MAX_INTERVAL: i64 = 12 * HOUR;
const RETRY_INTERVAL: i64 = HOUR;
/// An order waits for at most one batch of concurrent requests.
const BATCH_SIZE: usize = 16;

/// Kept in memory: a new leader asks again, and picks the same times.
#[derive(Default)]
pub struct RenewalSchedule {
    /// By certificate identifier.
    entries: BTreeMap<String, Entry>,
}

#[derive(Default)]
struct Entry {
    suggested: Option<i64>,
    next_check: i64,
}

impl RenewalSchedule {
    /// Sets the certificates to ask about. The RFC forbids asking about an expired one.
    pub fn track<'a>(&mut self, certificates: impl Iterator<Item = &'a Certificate>, now: i64) {
        let valid = certificates.filter(|certificate| now < certificate.not_after);
        let ids: BTreeSet<String> =
            valid.filter_map(|certificate| Some(certificate.id.as_ref()?.to_string())).collect();
        self.entries.retain(|id, _| ids.contains(id));
        for id in ids {
            self.entries.entry(id).or_default();
        }
    }

    pub fn next_check(&self) -> Option<i64> {
        self.entries.values().map(|entry| entry.next_check).min()
    }

    /// The CA can postpone a renewal by only half of the remaining time, so that retries still fit.
    pub fn renew_at(&self, certificate: &Certificate) -> i64 {
        let suggested = certificate.id.as_ref().and_then(|id| self.entries.get(&id.to_string())?.suggested);
        suggested.map_or(certificate.renew_at, |time| time.min(certificate.renew_at.midpoint(certificate.not_after)))
    }

    /// Asks about some of the certificates that are due for a check. A failure keeps the last suggestion.
    pub async fn refresh(&mut self, http: &dyn HttpClient, directory_url: &str, now: i64) {
        let directory = match get(http, directory_url, now).await {
            Ok(directory) => directory,
            Err(error) => return self.fail(&error.into(), now),
        };
        let Some(url) = directory.body["renewalInfo"].as_str() else { return self.postpone(MAX_INTERVAL, now) };
        let mut checks = Vec::new();
        for (id, entry) in &mut self.entries {
            if entry.next_check <= now && checks.len() < BATCH_SIZE {
                checks.push(entry.refresh(http, url, id, now));
            }
        }
        join_all(checks).await;
    }

    /// Records that the CA cannot be asked.
    pub fn fail(&mut self, error: &Error, now: i64) {
        tracing::warn!(%error, "failed to get ACME renewal information");
        self.postpone(RETRY_INTERVAL, now);
    }

    fn postpone(&mut self, seconds: i64, now: i64) {
        for entry in self.entries.values_mut() {
            entry.next_check = entry.next_check.max(now + seconds);
        }
    }
}

impl Entry {
    async fn refresh(&mut self, http: &dyn HttpClient, url: &str, id: &str, now: i64) {
        match fetch(http, url, id, now).await {
            Ok(entry) => *self = entry,
            Err(error) => {
                tracing::warn!(certificate = id, %error, "failed to get ACME renewal information");
                self.next_check = now + RETRY_INTERVAL;
            }
        }
    }
}

async fn fetch(http: &dyn HttpClient, url: &str, id: &str, now: i64) -> Result<Entry, Error> {
    let invalid = || Error::Unexpected("sent an invalid renewal window".to_owned());
    let response = get(http, &format!("{}/{id}", url.trim_end_matches('/')), now).await?;
    let info: RenewalInfo = serde_json::from_value(response.body).map_err(|_| invalid())?;
    let start = info.suggested_window.start.unix_timestamp();
    let end = info.suggested_window.end.unix_timestamp();
    if end <= start {
        return Err(invalid());
    }
    if let Some(explanation) = info.explanation_url {
        tracing::info!(certificate = id, %explanation, "the ACME server explains a certificate's renewal window");
    }
    // Serial numbers are random, so this spreads renewals over the window.
    let suggested = start.saturating_add_unsigned(hash(id) % end.abs_diff(start));
    let interval = response.retry_after.unwrap_or(DEFAULT_INTERVAL).clamp(MIN_INTERVAL, MAX_INTERVAL);
    Ok(Entry { suggested: Some(suggested), next_check: now + interval })
}

struct Response {
    body: Value,
    retry_after: Option<i64>,
}

async fn get(http: &dyn HttpClient, url: &str, now: i64) -> Result<Response, instant_acme::Error> {
    let request = http::Request::get(url).header(USER_AGENT, "minik8s").body(BodyWrapper::default())?;
    let mut response = http.request(request).await?;
    let body = response.body.into_bytes().await.map_err(instant_acme::Error::Other)?;
    let header = response.parts.headers.get(RETRY_AFTER);
    let retry_after = header.and_then(|value| parse_retry_after(value.to_str().ok()?, now));
    Ok(Response { body: serde_json::from_slice(&body)?, retry_after })
}
