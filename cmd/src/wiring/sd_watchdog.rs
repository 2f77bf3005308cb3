//! Keep-alive notifications for a systemd unit with `WatchdogSec=` (`sd_watchdog_enabled(3)`).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use machine::sd_notify;
use parking_lot::Mutex;

/// As in the kubelet, the timeout must be longer than this.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
/// With three, a single lost notification does not restart the service.
const NOTIFICATIONS_PER_TIMEOUT: u32 = 3;

type LivenessCheck = Box<dyn Fn() -> bool + Send>;

/// Global, because systemd watches the process, in which nodes stop and start.
static NODE_CHECK: Mutex<Option<LivenessCheck>> = Mutex::new(None);

/// If systemd watches this process, notifies it for as long as the runtime runs tasks and the node's check passes.
pub fn start() -> Result<()> {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    if let Some(timeout) = parse_timeout(&variable("WATCHDOG_USEC"), &variable("WATCHDOG_PID"), std::process::id())? {
        tokio::spawn(run(timeout / NOTIFICATIONS_PER_TIMEOUT));
    }
    Ok(())
}

/// Withholds notifications while `is_live` returns false. Replaces the check of the previous node.
pub fn set_node_check(is_live: impl Fn() -> bool + Send + 'static) {
    *NODE_CHECK.lock() = Some(Box::new(is_live));
}

async fn run(interval: Duration) {
    loop {
        let is_live = NODE_CHECK.lock().as_ref().is_none_or(|check| check());
        if is_live {
            // Sending blocks while systemd's queue is full. Joining fails only when the runtime shuts down.
            let _ = utils::spawn_blocking(sd_notify::keep_alive).await;
        } else {
            tracing::error!("the pod manager is stalled; not notifying the systemd watchdog");
        }
        tokio::time::sleep(interval).await;
    }
}

/// Returns `None` if there is no watchdog, or if it watches another process.
fn parse_timeout(micros: &str, watched_pid: &str, own_pid: u32) -> Result<Option<Duration>> {
    if micros.is_empty() {
        return Ok(None);
    }
    if !watched_pid.is_empty() && watched_pid.parse::<u32>().context("invalid WATCHDOG_PID")? != own_pid {
        return Ok(None);
    }
    let timeout = Duration::from_micros(micros.parse::<u64>().context("invalid WATCHDOG_USEC")?);
    ensure!(timeout > MIN_TIMEOUT, "the unit's WatchdogSec is {timeout:?}, but must be more than {MIN_TIMEOUT:?}");
    Ok(Some(timeout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_applies_only_to_the_watched_process() {
        let cases = [("", "", None), ("2000000", "", Some(2)), ("2000000", "7", Some(2)), ("2000000", "8", None)];
        for (micros, pid, seconds) in cases {
            assert_eq!(parse_timeout(micros, pid, 7).unwrap(), seconds.map(Duration::from_secs), "{micros} {pid}");
        }
    }

    #[test]
    fn invalid_settings_are_named() {
        let cases = [("1000000", "", "WatchdogSec"), ("2s", "", "WATCHDOG_USEC"), ("2000000", "x", "WATCHDOG_PID")];
        for (micros, pid, name) in cases {
            assert!(parse_timeout(micros, pid, 7).unwrap_err().to_string().contains(name), "{name}");
        }
    }
}
