//! The flags that bound a server's history.

use std::{ops::RangeInclusive, time::Duration};

use apiserver::HistoryOptions;
use clap::Args;

use super::values::{bytes, duration};

/// A segment must hold the largest record, and every query reads all segments.
const SIZES: RangeInclusive<usize> = 1 << 20..=256 << 20;

#[derive(Args, Clone, Debug)]
pub struct ServerHistory {
    /// Disk space for the history of changes and events, from 1Mi to 256Mi. 0 turns it off, and removes what was kept.
    #[arg(long, env = "MINIK8S_HISTORY_MAX_SIZE", default_value = "16Mi", value_name = "SIZE", value_parser = max_size)]
    pub history_max_size: usize,
    /// How long to keep the history of changes and events.
    #[arg(long, env = "MINIK8S_HISTORY_MAX_AGE", default_value = "7d", value_name = "DURATION", value_parser = max_age)]
    pub history_max_age: Duration,
}

impl ServerHistory {
    pub fn options(&self) -> HistoryOptions {
        HistoryOptions { max_bytes: self.history_max_size, max_age: self.history_max_age }
    }
}

fn max_size(text: &str) -> Result<usize, String> {
    match bytes(text)? {
        size if size == 0 || SIZES.contains(&size) => Ok(size),
        _ => Err("must be 0, or between 1Mi and 256Mi".to_owned()),
    }
}

fn max_age(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("must be at least 1s; to turn the history off, use --history-max-size=0".to_owned()),
        age => Ok(age),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_checked() {
        for (text, is_valid) in [("0", true), ("16", false), ("1Mi", true), ("256Mi", true), ("1Gi", false)] {
            assert_eq!(max_size(text).is_ok(), is_valid, "{text}");
        }
        assert!(max_age("0").is_err());
    }
}
