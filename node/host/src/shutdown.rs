//! Graceful node shutdown.
//!
//! Containers outlive the agent. On host shutdown they would run to the very end, without preStop hooks, network or
//! remote volumes, and systemd would wait 90 seconds for each that ignores SIGTERM. So an agent that stops with its
//! host terminates its pods first. They stay bound to the node, keep their files, and restart with it.

use std::{process::Stdio, time::Duration};

use k8s_openapi::api::core::v1::Pod;
use tokio::{process::Command, sync::watch, time::timeout};

/// Pods with at least this priority are system-critical.
pub const CRITICAL_PRIORITY: i32 = 2_000_000_000;
const OPENRC_RUNLEVEL: &str = "/run/openrc/softlevel";
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Grace periods for regular and then critical pods. systemd kills a service after 90 seconds.
const GRACE_PERIODS: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(20)];

/// Signals pods to terminate, on one channel for regular pods and one for critical pods, such as CSI drivers, which go
/// last.
#[derive(Clone, Default)]
pub struct NodeShutdown([watch::Sender<bool>; 2]);

impl NodeShutdown {
    /// Returns a receiver that turns true when the pod must terminate. Drop it once the pod has stopped.
    pub fn subscribe(&self, pod: &Pod) -> watch::Receiver<bool> {
        let priority = pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
        self.0[usize::from(priority >= CRITICAL_PRIORITY)].subscribe()
    }

    /// Terminates all pods and waits for them.
    pub async fn terminate_pods(&self) {
        for (signal, grace_period) in self.0.iter().zip(GRACE_PERIODS) {
            signal.send_replace(true);
            if timeout(grace_period, signal.closed()).await.is_err() {
                tracing::warn!("timed out waiting for pods to terminate during node shutdown");
            }
        }
    }
}

/// Whether OpenRC or systemd reports that the host is shutting down. An isolated node does not ask them.
pub async fn is_host_shutting_down() -> bool {
    if super::isolation::is_isolated() {
        return false;
    }
    match tokio::fs::read_to_string(OPENRC_RUNLEVEL).await {
        Ok(runlevel) if matches!(runlevel.trim(), "shutdown" | "reboot") => true,
        // Debian's OpenRC stops services before it changes its runlevel, so only sysvinit knows.
        Ok(_) => matches!(query(&mut Command::new("runlevel")).await.trim_ascii(), [.., b' ', b'0' | b'6']),
        Err(_) => is_stopping(Command::new("systemctl")).await,
    }
}

async fn is_stopping(mut systemctl: Command) -> bool {
    query(systemctl.arg("is-system-running")).await.trim_ascii() == b"stopping"
}

/// Returns a program's output, or nothing if it cannot be run.
async fn query(command: &mut Command) -> Vec<u8> {
    command.stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    match timeout(QUERY_TIMEOUT, command.output()).await {
        Ok(Ok(output)) => output.stdout,
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn detects_shutdown_from_systemctl() {
        for (state, expected) in [("stopping", true), ("running", false), ("degraded", false), ("offline", false)] {
            let mut systemctl = Command::new("sh");
            // systemctl exits non-zero for any state but "running".
            systemctl.args(["-c", &format!("[ $0 = is-system-running ] && echo {state}; exit 1")]);
            assert_eq!(is_stopping(systemctl).await, expected, "{state}");
        }
        assert!(!is_stopping(Command::new("/no/systemctl")).await);
    }
}
