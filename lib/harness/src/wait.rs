//! Waiting on a condition with a deadline.

use std::{
    env, thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};

/// A poll often runs kubectl, whose CPU time other tests need. So the interval is a tenth of the time waited so far,
/// within these bounds.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Tests state deadlines for an idle machine, but run side by side. `TEST_DEADLINE_FACTOR` overrides this, for an
/// emulated CPU.
const DEFAULT_DEADLINE_FACTOR: u32 = 4;

/// Polls until the condition returns a value. An error counts as "not yet", and the last one is reported on timeout.
/// The deadline only ends a failed test, and asserts nothing about speed.
pub fn wait<T>(description: &str, deadline: Duration, poll: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let factor = match env::var("TEST_DEADLINE_FACTOR") {
        Ok(text) => text.parse().with_context(|| format!("TEST_DEADLINE_FACTOR must be a number, not {text:?}"))?,
        Err(_) => DEFAULT_DEADLINE_FACTOR,
    };
    wait_at_most(description, deadline * factor, poll)
}

/// Like [`wait`] with an exact deadline, for a condition that need not come true.
pub fn wait_at_most<T>(
    description: &str,
    deadline: Duration,
    mut poll: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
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
