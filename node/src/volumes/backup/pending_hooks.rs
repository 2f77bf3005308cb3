//! Post hooks that are due. Each is on disk from before its pre hook until it has run, so that an application does not
//! stay locked when the agent stops between the two.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use client::object;
use host::{
    paths::{component, create_private_dir},
    util::blocking,
};
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};
use utils::{AtomicFile, with_causes};
use volume_protocol::HookCommand;

use super::{capture::NodeVolumes, hooks::running_container};

const DIR: &str = "post-hooks";
/// After a reboot, a hook waits for its container.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingHook {
    pub hook: HookCommand,
    pub timeout: Duration,
}

/// A file for each pod, named by its UID. The methods block.
pub(super) struct PendingHooks {
    /// The run directory serves if the disk is full or read-only, which must not prevent a backup.
    dirs: [PathBuf; 2],
}

impl PendingHooks {
    pub fn new(agent_dir: &Path, run_dir: &Path) -> PendingHooks {
        PendingHooks { dirs: [agent_dir.join(DIR), run_dir.join(DIR)] }
    }

    pub fn add(&self, pending: &PendingHook) -> io::Result<()> {
        let name = component(&pending.hook.pod_uid).map_err(io::Error::other)?;
        let json = serde_json::to_vec(pending)?;
        let write = |dir: &Path| create_private_dir(dir).and_then(|()| AtomicFile::new(&dir.join(name)).write(&json));
        write(&self.dirs[0]).or_else(|_| write(&self.dirs[1]))
    }

    pub fn forget(&self, pod_uid: &str) {
        let Ok(name) = component(pod_uid) else { return };
        for dir in &self.dirs {
            // A record that stays only makes the hook run once more.
            let _ = fs::remove_file(dir.join(name));
        }
    }

    /// Returns the pods' hooks. A temporary file is no record.
    fn list(&self) -> Vec<PendingHook> {
        let entries = self.dirs.iter().flat_map(fs::read_dir).flatten().flatten();
        let read = |entry: fs::DirEntry| {
            let pending: PendingHook = serde_json::from_slice(&fs::read(entry.path()).ok()?).ok()?;
            (entry.file_name() == *pending.hook.pod_uid).then_some(pending)
        };
        entries.filter_map(read).collect()
    }
}

/// Runs the hooks that the previous agent has left. Each runs once, as soon as its container does, or is dropped with
/// its pod.
pub async fn resume(node: Arc<NodeVolumes>) {
    let records = node.pending_hooks();
    let mut due = blocking::in_place(|| records.list());
    while !due.is_empty() {
        {
            let _exclusive = node.capture_lock.lock().await;
            // A capture may have run the hook meanwhile.
            let recorded = blocking::in_place(|| records.list());
            let mut waiting = Vec::new();
            for pending in due.into_iter().filter(|pending| recorded.contains(pending)) {
                if try_run(&node, &pending).await {
                    blocking::in_place(|| records.forget(&pending.hook.pod_uid));
                } else {
                    waiting.push(pending);
                }
            }
            due = waiting;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether the hook is done with.
async fn try_run(node: &NodeVolumes, PendingHook { hook, timeout }: &PendingHook) -> bool {
    let pod_uid = &hook.pod_uid;
    let Ok(Some(container)) = running_container(&node.runtime, pod_uid, &hook.container).await else {
        let is_synced = tokio::time::timeout(POLL_INTERVAL, node.pods.synced()).await.is_ok();
        let may_start = |pod: &Arc<Pod>| object::uid(&**pod) == pod_uid && !api::pod::is_terminal(pod);
        return is_synced && !node.pods.list().iter().any(may_start);
    };
    // The command and its output may hold passwords.
    match node.runtime.exec_sync(&container, &hook.command, *timeout).await.map(|output| output.status.code) {
        Ok(0) => tracing::info!(pod_uid, "ran the post hook of an interrupted backup"),
        Ok(code) => tracing::warn!(pod_uid, code, "the post hook of an interrupted backup failed"),
        Err(error) => {
            tracing::warn!(pod_uid, error = with_causes(&error), "the post hook of an interrupted backup failed");
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hook_is_found_by_the_next_agent_until_it_has_run() {
        let dir = tempfile::tempdir().expect("a directory");
        let unwritable = dir.path().join("file");
        fs::write(&unwritable, "").expect("written");
        let hook = HookCommand { pod_uid: "u".to_owned(), container: "c".to_owned(), command: vec!["rm".to_owned()] };
        let pending = PendingHook { hook, timeout: Duration::from_secs(20) };
        for agent_dir in [dir.path(), &unwritable] {
            let records = || PendingHooks::new(agent_dir, &dir.path().join("run"));
            records().add(&pending).expect("recorded");
            assert_eq!(records().list(), std::slice::from_ref(&pending));
            records().forget("u");
            assert_eq!(records().list(), []);
        }
    }
}
