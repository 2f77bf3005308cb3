//! Ties a process to the test that started it. A test that panics or times out never calls `Environment.Stop`.

use std::{os::unix::process::parent_id, path::Path, time::Duration};

use anyhow::Result;
use machine::signals;

/// The parent is polled. `PR_SET_PDEATHSIG` would also fire when the Go runtime ends the thread that started us.
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The name prefix of the directories that envtest creates, and removes in `Environment.Stop`.
const TEMPORARY_DIR_PREFIX: &str = "k8s_test_framework_";

/// The process that started this one.
pub struct Parent(u32);

impl Parent {
    pub fn current() -> Parent {
        Parent(parent_id())
    }

    /// Waits for a termination signal, or until the parent has exited.
    pub async fn stop_requested(&self) -> Result<()> {
        let exited = async {
            while !self.has_exited() {
                tokio::time::sleep(PARENT_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            result = signals::shutdown_requested() => Ok(result?),
            () = exited => Ok(()),
        }
    }

    /// Removes a temporary directory of envtest if the parent no longer can. A directory that the test chose stays.
    pub fn clean_up(&self, dir: &Path) {
        let is_temporary = dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(TEMPORARY_DIR_PREFIX));
        if is_temporary && self.has_exited() {
            // Both programs remove the data directory, so one of them fails.
            let _ = std::fs::remove_dir_all(dir);
        }
    }

    fn has_exited(&self) -> bool {
        parent_id() != self.0
    }
}
