//! Decides whether and when to repeat a failed request.

use std::{error::Error, io, time::Duration};

use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use reqwest::{
    StatusCode,
    header::{HeaderMap, RETRY_AFTER},
};
use utils::backoff::exponential;

/// Few, because another endpoint may work, and the pod's back-off repeats the whole pull.
pub(super) const MAX_RETRIES: u32 = 3;
/// A registry that asks for a longer pause fails the pull, so that the pod shows why it waits.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(30);

/// Returns the pause before the next attempt, or `None` to give up. `backoff` doubles with each of the `retries` so
/// far.
pub(super) fn pause(retries: u32, backoff: Duration, retry_after: Option<Duration>) -> Option<Duration> {
    let requested = retry_after.unwrap_or_default();
    (retries < MAX_RETRIES && requested <= MAX_RETRY_AFTER)
        .then(|| requested.max(exponential(backoff, retries, Duration::MAX)))
}

pub(super) fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502..=504)
}

/// Parses `Retry-After`: a number of seconds, or a date.
pub(super) fn retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = DateTimeParser::new().parse_timestamp(text).ok()?;
    Some(Duration::try_from(date.duration_since(now)).unwrap_or_default())
}

/// Whether the server accepted the connection and ended it before it responded. A host that is down is not retried.
pub(super) fn is_dropped_connection(error: &reqwest::Error) -> bool {
    if !error.is_connect() {
        return error.is_request();
    }
    let mut cause = error.source();
    while let Some(error) = cause {
        cause = match error.downcast_ref::<io::Error>() {
            Some(error) if matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof) => {
                return true;
            }
            // The `source` of an I/O error skips the error that it wraps.
            Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
            None => error.source(),
        };
    }
    false
}

#[cfg(test)]
mod tests {
    use reqwest::header::HeaderValue;

    use super::*;

    #[test]
    fn pause_is_the_longer_of_backoff_and_retry_after() {
        for (retries, retry_after, expected) in [
            (0, None, Some(1)),
            (2, None, Some(4)),
            (3, None, None),
            (0, Some(30), Some(30)),
            (2, Some(0), Some(4)),
            (0, Some(31), None),
        ] {
            let found = pause(retries, Duration::from_secs(1), retry_after.map(Duration::from_secs));
            assert_eq!(found, expected.map(Duration::from_secs), "{retries} {retry_after:?}");
        }
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let now: Timestamp = "2015-10-21T07:28:00Z".parse().unwrap();
        for (text, expected) in [
            ("120", Some(120)),
            ("Wed, 21 Oct 2015 07:28:09 GMT", Some(9)),
            ("Wed, 21 Oct 2015 07:00:00 GMT", Some(0)),
            ("-1", None),
            ("soon", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, HeaderValue::from_static(text))]);
            assert_eq!(retry_after(&headers, now), expected.map(Duration::from_secs), "{text}");
        }
    }
}
