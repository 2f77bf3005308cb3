//! Formats the plan and the status of an upgrade. Pure.

use api::cluster_api::upgrade::{Machine, Phase, Report};
use machine::release::Release;
use operations::upgrade::{
    plan::{self, Direction, View},
    preflight,
    rollout::state,
};
use utils::text::escape;

use crate::cli::output;

/// With fewer servers, a restart interrupts the quorum.
const MIN_REDUNDANT_SERVERS: usize = 3;

pub fn plan(view: &View, release: &Release) -> String {
    let runs_release =
        |report: &Report| release.binary_digest(&report.architecture).is_ok_and(|digest| digest == report.digest);
    let table = table(view, "PLAN", |machine| {
        match plan::managed(machine).map(|report| preflight::check_machine(report, release)) {
            Err(reason) => format!("left out: {reason}"),
            Ok(Err(error)) => format!("refuses: {error}"),
            Ok(Ok(())) if machine.report.as_ref().is_some_and(runs_release) => "up to date".to_owned(),
            Ok(Ok(())) if plan::is_offline(machine) => "offline: upgrade when it returns".to_owned(),
            Ok(Ok(())) => "upgrade".to_owned(),
        }
    });
    let title = escape(&format!("minik8s {} (Kubernetes {})", release.version(), release.manifest.kubernetes));
    let mut text = format!("{title}, signed by the key {}\n\n{table}\n", release.key_id);
    if view.cluster.members.len() < MIN_REDUNDANT_SERVERS {
        text.push_str("note: with fewer than three servers, the API may be unavailable while one restarts\n");
    }
    text
}

pub fn restrictions(report: &doctor::Report) -> String {
    let mut lines = Vec::new();
    if !report.findings.is_empty() {
        lines.push("Check these before the upgrade. They describe the cluster as the release will run it:".to_owned());
    }
    for finding in &report.findings {
        lines.push(format!("  {}: {}", finding.object, finding.cause));
        lines.extend(finding.evidence.iter().map(|line| format!("    {line}")));
        lines.extend(finding.affected.iter().map(|object| format!("    Affects {object}")));
        if !finding.next_command.is_empty() {
            lines.push(format!("    Next: {}", finding.next_command));
        }
    }
    lines.extend(report.skipped.iter().map(|it| format!("note: not checked: {} ({})", it.check, it.reason)));
    lines.iter().map(|line| escape(line) + "\n").collect()
}

pub fn status(view: &View) -> String {
    let Some(upgrade) = &view.status.upgrade else { return "the cluster has no upgrade\n".to_owned() };
    let phase = match upgrade.phase {
        Phase::Upgrading => "in progress".to_owned(),
        Phase::Stopped => format!("stopped: {}", upgrade.message),
        Phase::Completed => "completed".to_owned(),
        Phase::RollingBack => "rolling back".to_owned(),
        Phase::RollbackStopped => format!("rollback stopped: {}", upgrade.message),
        Phase::RolledBack => "rolled back".to_owned(),
    };
    let table = table(view, "STATE", |machine| state(upgrade, machine));
    format!("upgrade to {}: {}\n\n{table}\n", escape(&upgrade.version), escape(&phase))
}

fn table(view: &View, last_column: &str, describe: impl Fn(&Machine) -> String) -> String {
    let rows = view.in_order(Direction::Upgrade).into_iter().map(|machine| {
        let role = if machine.member.is_some() { "server" } else { "agent" };
        let architecture = machine.report.as_ref().map_or("?", |report| &report.architecture);
        [machine.name.as_str(), role, architecture, view.version(machine).unwrap_or("?"), &describe(machine)]
            .map(escape)
    });
    output::table(["MACHINE", "ROLE", "ARCH", "VERSION", last_column], rows)
}
