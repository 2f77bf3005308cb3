//! Freezes pods for a backup.
//!
//! Invariant: no pod stays frozen. A separate process holds the freeze until the agent releases it, dies or runs out of
//! time. The agent thaws the pods if that process dies, and at its next start if both do. Touches no disk.

use std::{
    io,
    process::Stdio,
    time::{Duration, Instant},
};

use host::isolation;
use tokio::{
    io::AsyncReadExt,
    process::{Child, Command},
};

use super::Runtime;
use crate::protocol::FREEZE_FLAG;

/// How long the end of a freeze is remembered: longer than the timeout of any sensible probe.
const THAW_RETENTION: Duration = Duration::from_secs(3600);

/// Dropping it thaws the pods.
pub struct FrozenPods {
    runtime: Runtime,
    uids: Vec<String>,
    freezer: Child,
}

impl Runtime {
    /// Freezes pods together, for at most `timeout`.
    pub async fn freeze(&self, uids: Vec<String>, timeout: Duration) -> io::Result<FrozenPods> {
        let freezer = Command::new(self.inner.shim.path())
            .arg0("minik8s")
            .args(["shim", FREEZE_FLAG, &timeout.as_secs().to_string(), &self.inner.cgroups.shims()])
            .args(uids.iter().filter_map(|uid| self.pod_cgroup(uid)))
            .env_clear()
            .envs(isolation::child_environment())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        self.inner.thawed_at.lock().extend(uids.iter().map(|uid| (uid.clone(), None)));
        let mut frozen = FrozenPods { runtime: self.clone(), uids, freezer };
        let mut stdout = frozen.freezer.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        match stdout.read_u8().await {
            Ok(_) => Ok(frozen),
            Err(error) => frozen.thaw().await.and(Err(error)),
        }
    }

    /// Whether a pod was frozen at any time since `start`.
    pub fn was_frozen_since(&self, pod_uid: &str, start: Instant) -> bool {
        self.inner.thawed_at.lock().get(pod_uid).is_some_and(|thawed| thawed.is_none_or(|time| time >= start))
    }

    pub fn has_processes(&self, pod_uid: &str) -> bool {
        !self.processes(pod_uid).is_empty()
    }

    pub fn processes(&self, pod_uid: &str) -> Vec<i32> {
        self.pod_cgroup(pod_uid).map(|cgroup| self.inner.host_features.cgroups.processes(&cgroup)).unwrap_or_default()
    }

    /// Returns the pods that have a sandbox.
    pub fn pod_uids(&self) -> io::Result<Vec<String>> {
        match self.read_all_specs() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            specs => Ok(specs?.into_iter().map(|spec| spec.uid).collect()),
        }
    }

    pub(super) fn thaw_all(&self) {
        for spec in self.read_all_specs().unwrap_or_default() {
            self.inner.host_features.cgroups.thaw(&self.inner.cgroups.pod(&spec));
        }
    }

    fn pod_cgroup(&self, pod_uid: &str) -> Option<String> {
        Some(self.inner.cgroups.pod(&self.read_spec(pod_uid)?))
    }
}

impl FrozenPods {
    /// Thaws the pods. Fails unless they were frozen until now.
    pub async fn thaw(mut self) -> io::Result<()> {
        // Waiting closes the standard input.
        let status = self.freezer.wait().await?;
        if status.success() {
            return Ok(());
        }
        let mut message = String::new();
        if let Some(stderr) = &mut self.freezer.stderr {
            stderr.read_to_string(&mut message).await?;
        }
        Err(io::Error::other(if message.is_empty() { status.to_string() } else { message.trim().to_owned() }))
    }
}

impl Drop for FrozenPods {
    fn drop(&mut self) {
        for cgroup in self.uids.iter().filter_map(|uid| self.runtime.pod_cgroup(uid)) {
            self.runtime.inner.host_features.cgroups.thaw(&cgroup);
        }
        let mut thawed_at = self.runtime.inner.thawed_at.lock();
        thawed_at.retain(|_, thawed| thawed.is_none_or(|time| time.elapsed() < THAW_RETENTION));
        thawed_at.extend(self.uids.drain(..).map(|uid| (uid, Some(Instant::now()))));
    }
}
