//! Decides whether and when a failed S3 request is sent again.

use std::{
    thread,
    time::{Duration, Instant},
};

use http::StatusCode;
use parking_lot::Mutex;
use utils::Backoff;

use super::failure::Failure;

/// Counted from a request's first failure. A repository's lock outlasts this, and the retries of a write that began
/// under a valid lock end before other processes ignore that lock.
const RETRY_TIMEOUT: Duration = Duration::from_secs(240);
const FIRST_DELAY: Duration = Duration::from_millis(250);
const MAX_DELAY: Duration = Duration::from_secs(10);
/// For a failure that is as likely to be a wrong setting as bad luck. The delays add up to less than 8 s.
pub const FEW_RETRIES: u32 = 5;
/// A shorter delay is not worth a warning.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// What earlier requests have shown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Health {
    /// Nothing has responded like S3, so the endpoint may be mistyped.
    #[default]
    Unknown,
    Responded,
    /// A request has used up its time. Those that clean up after it must not each wait as long.
    Down,
}

#[derive(Default)]
pub struct Retrier {
    health: Mutex<Health>,
}

impl Retrier {
    #[allow(clippy::disallowed_methods, reason = "retries end in real time")]
    pub fn run<T>(&self, endpoint: &str, attempt: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
        let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
        let mut first_failure = None;
        let mut retries = 0;
        let mut has_warned = false;
        loop {
            let result = attempt();
            let health = self.observe(result.as_ref().err());
            let Err(failure) = &result else { return result };
            if let Some(limit) = max_retries(failure, health) {
                if retries >= limit {
                    return result;
                }
                retries += 1;
            }
            let delay = match failure {
                Failure::Status(response) => backoff.next_delay().max(response.retry_after.unwrap_or_default()),
                _ => backoff.next_delay(),
            };
            let waited = first_failure.get_or_insert_with(Instant::now).elapsed().saturating_add(delay);
            if waited > RETRY_TIMEOUT {
                *self.health.lock() = Health::Down;
                return result;
            }
            if waited > WARN_AFTER && !has_warned {
                tracing::warn!("a request to {endpoint} failed: {failure}; retrying for up to {RETRY_TIMEOUT:?}");
                has_warned = true;
            }
            thread::sleep(delay);
        }
    }

    fn observe(&self, failure: Option<&Failure>) -> Health {
        let mut health = self.health.lock();
        let has_responded = match failure {
            None => true,
            Some(Failure::Status(response)) => {
                *health == Health::Unknown && (!response.code.is_empty() || response.retry_after.is_some())
            }
            Some(Failure::Interrupted(_)) => *health == Health::Unknown,
            Some(_) => false,
        };
        if has_responded {
            *health = Health::Responded;
        }
        *health
    }
}

/// `None` leaves only the limit of time.
fn max_retries(failure: &Failure, health: Health) -> Option<u32> {
    match (failure, health) {
        (Failure::NotPartial { .. }, _) | (_, Health::Down) => Some(0),
        (Failure::Unreachable(_) | Failure::Interrupted(_), Health::Responded) => None,
        (Failure::Malformed | Failure::TooLarge, _) => Some(FEW_RETRIES),
        (Failure::Status(it), _) if it.is_missing_key() || it.status == StatusCode::RANGE_NOT_SATISFIABLE => Some(0),
        (Failure::Status(it), Health::Responded) if it.is_transient() => None,
        (Failure::Status(it), _) if it.is_transient() || it.is_damaged_upload() => Some(FEW_RETRIES),
        // Even a refusal may come from a flipped bit.
        _ => Some(1),
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::{super::failure::ErrorResponse, *};

    #[test]
    fn waits_for_minutes_only_once_s3_has_responded() {
        let status = |status: u16, body: &str| {
            Failure::Status(ErrorResponse::parse(status.try_into().unwrap(), &HeaderMap::new(), body.as_bytes()))
        };
        for (failure, at_first, later) in [
            (Failure::Unreachable(String::new()), Some(1), None),
            (Failure::Interrupted(String::new()), None, None),
            (status(522, ""), Some(FEW_RETRIES), None),
            (status(503, "<Code>SlowDown</Code>"), None, None),
            (status(400, "<Code>BadDigest</Code>"), Some(FEW_RETRIES), Some(FEW_RETRIES)),
            (status(403, "<Code>AccessDenied</Code>"), Some(1), Some(1)),
            (status(404, "<Code>NoSuchKey</Code>"), Some(0), Some(0)),
            (status(507, ""), Some(1), Some(1)),
        ] {
            let retrier = Retrier::default();
            assert_eq!(max_retries(&failure, retrier.observe(Some(&failure))), at_first, "{failure}");
            retrier.observe(None);
            assert_eq!(max_retries(&failure, retrier.observe(Some(&failure))), later, "{failure}");
        }
    }
}
