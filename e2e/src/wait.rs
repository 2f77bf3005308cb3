//! Waiting on a condition with a deadline.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};

/// Short compared with typical waits, and long compared with the cost of one poll.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Polls until the condition returns a value. An error counts as "not yet", and the last one is reported on timeout.
pub fn wait<T>(description: &str, deadline: Duration, mut poll: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let end = Instant::now() + deadline;
    let mut last_error;
    loop {
        match poll() {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => last_error = String::new(),
            Err(error) => last_error = format!(": {error:#}"),
        }
        if Instant::now() >= end {
            bail!("no {description} within {} s{last_error}", deadline.as_secs());
        }
        thread::park_timeout(POLL_INTERVAL);
    }
}

pub const fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}
