//! Store configuration.

use std::{path::PathBuf, time::Duration};

use crate::{Quota, mvcc::Limits};

/// Limits the keys and values in the history, regardless of the other limits, to bound memory.
const MAX_HISTORY_BYTES: usize = 64 << 20;
/// Twice what is applied at once, so that a watch that keeps up loses no change on a small machine.
const MIN_HISTORY_BYTES: usize = 16 << 20;

/// Matches kube-apiserver's compaction interval, after which continue tokens expire.
const HISTORY_AGE: Duration = Duration::from_secs(5 * 60);

/// Options for opening a store.
#[derive(Debug, Clone)]
pub struct Config {
    /// The data directory.
    pub dir: PathBuf,
    /// The ID of the founding member. A member that joined reads its ID from disk. Never 0.
    pub member_id: u64,
    /// How many past revisions can be read and watched.
    pub history_revisions: usize,
    /// How long past revisions can be read and watched.
    pub history_age: Duration,
    /// This member's quota. One that follows memory is lowered to that of the smallest member.
    pub quota: Quota,
}

impl Config {
    pub fn new(dir: impl Into<PathBuf>) -> Config {
        Config {
            dir: dir.into(),
            member_id: 1,
            history_revisions: 16 * 1024,
            history_age: HISTORY_AGE,
            quota: Quota::new(None),
        }
    }

    pub(crate) fn limits(&self) -> Limits {
        Limits {
            revisions: self.history_revisions.max(1),
            age_ms: self.history_age.as_millis() as u64,
            bytes: utils::memory::fit(MAX_HISTORY_BYTES).max(MIN_HISTORY_BYTES),
        }
    }
}
