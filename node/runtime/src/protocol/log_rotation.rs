//! The limits on a container's log files. Pure.

use serde::{Deserialize, Serialize};

/// When a container's log is rotated, and how much of it is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRotation {
    /// The size at which a file is rotated.
    pub max_bytes: u64,
    /// Including the current file. Within [`LogRotation::MIN_FILES`] and [`LogRotation::MAX_FILES`].
    pub max_files: u32,
}

impl LogRotation {
    /// The current file and one rotated file, as for the kubelet.
    pub const MIN_FILES: u32 = 2;
    /// Each rotation renames every file, while the container's output waits.
    pub const MAX_FILES: u32 = 1000;
}

/// The kubelet's defaults.
impl Default for LogRotation {
    fn default() -> LogRotation {
        LogRotation { max_bytes: 10 << 20, max_files: 5 }
    }
}
