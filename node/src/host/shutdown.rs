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
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(5);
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

/// Whether systemd reports that the host is shutting down. False without systemd.
pub async fn is_host_shutting_down() -> bool {
    is_stopping(Command::new("systemctl")).await
}

async fn is_stopping(mut systemctl: Command) -> bool {
    systemctl.arg("is-system-running").stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    let output = timeout(SYSTEMCTL_TIMEOUT, systemctl.output()).await;
    matches!(output, Ok(Ok(output)) if output.stdout.trim_ascii() == b"stopping")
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
