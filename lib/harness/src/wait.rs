//! Waiting on a condition with a deadline.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};

/// A poll often runs kubectl, whose CPU time other tests need. So the interval is a tenth of the time waited so far,
/// within these bounds.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Polls until the condition returns a value. An error counts as "not yet", and the last one is reported on timeout.
pub fn wait<T>(description: &str, deadline: Duration, mut poll: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let start = Instant::now();
    let mut last_error;
    loop {
        match poll() {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => last_error = String::new(),
            Err(error) => last_error = format!(": {error:#}"),
        }
        if start.elapsed() >= deadline {
            bail!("no {description} within {} s{last_error}", deadline.as_secs());
        }
        thread::park_timeout((start.elapsed() / 10).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
}

pub const fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}
