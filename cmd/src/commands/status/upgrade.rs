//! The progress of `minik8s upgrade`. Pure.

use api::cluster_api::upgrade::{MachineProgress, Phase, State, UpgradeProgress};
use utils::text::escape;

use crate::cli::output;

/// Formats the phase, and one row per machine unless nothing remains to be done.
pub fn describe(upgrade: &UpgradeProgress) -> String {
    let phase = match upgrade.phase {
        Phase::Upgrading => "in progress",
        Phase::Stopped => "stopped",
        Phase::Completed => "completed",
        Phase::RollingBack => "rolling back",
        Phase::RollbackStopped => "rollback stopped",
        Phase::RolledBack => "rolled back",
    };
    let reason = if upgrade.message.is_empty() { String::new() } else { format!(": {}", escape(&upgrade.message)) };
    let headline = format!("\nupgrade to {}: {phase}{reason}\n", escape(&upgrade.version));
    let advice = match upgrade.phase {
        Phase::Upgrading => "if its command was interrupted, run:  minik8s upgrade --continue",
        Phase::RollingBack => "if its command was interrupted, run:  minik8s upgrade --rollback",
        Phase::Stopped => "run `minik8s upgrade --continue` or `minik8s upgrade --rollback`",
        Phase::RollbackStopped => "to try again, run:  minik8s upgrade --rollback",
        _ if upgrade.machines.iter().any(|machine| machine.late) => "offline machines catch up when they return",
        Phase::Completed | Phase::RolledBack => return headline,
    };
    let table = output::table(["MACHINE", "ROLE", "VERSION", "UPGRADE"], upgrade.machines.iter().map(row));
    format!("{headline}{table}{advice}\n")
}

fn row(machine: &MachineProgress) -> [String; 4] {
    let state = match machine.state {
        State::Idle if !machine.message.is_empty() => "Skipped",
        State::Idle | State::Staged if machine.late => "Offline",
        State::Idle => "Waiting",
        State::Downloading => "Downloading",
        State::Staged => "Staged",
        State::Restarting => "Restarting",
        State::Done => "Done",
        State::Failed => "Failed",
    };
    let state = if machine.message.is_empty() { state.to_owned() } else { format!("{state}: {}", machine.message) };
    let role = if machine.server { "server" } else { "agent" };
    let version = if machine.version.is_empty() { "?" } else { &machine.version };
    [machine.name.as_str(), role, version, &state].map(escape)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_machines_until_nothing_remains() {
        let text = |phase: &str, machine| {
            let upgrade = json!({"version": "2", "phase": phase, "machines": [machine]});
            describe(&serde_json::from_value(upgrade).expect("valid progress"))
        };
        assert_eq!(text("Completed", json!({"state": "Done"})), "\nupgrade to 2: completed\n");
        assert!(
            text("Completed", json!({"name": "a", "late": true})).contains("a         agent   ?         Offline\n")
        );
        let stopped = text("Stopped", json!({"state": "Failed", "message": "exited\x1b[2J"}));
        assert!(stopped.contains("Failed: exited") && !stopped.contains('\x1b'), "{stopped:?}");
    }
}
