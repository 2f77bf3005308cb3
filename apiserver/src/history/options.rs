//! The options of the history.

use std::time::Duration;

/// The bounds of a server's history. If either is zero, as by default, the history is off.
#[derive(Clone, Copy, Debug, Default)]
pub struct HistoryOptions {
    pub max_bytes: usize,
    pub max_age: Duration,
}
