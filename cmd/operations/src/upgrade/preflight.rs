//! Checks a release against the cluster before anything changes. Each machine repeats its part for itself. Pure.

use std::collections::BTreeSet;

use api::cluster_api::upgrade::{Phase, Report, SignedRelease, Upgrade, UpgradeStatus};
use machine::release::Release;
use reporting::{Context, Result, bail, ensure};

use super::plan::{View, is_offline};

/// Returns the cluster's upgrade if it is to the same release, since a new one could not roll it back. Fails if it must
/// end before another starts.
pub fn upgrade_to_continue<'a>(status: &'a UpgradeStatus, release: &SignedRelease) -> Result<Option<&'a Upgrade>> {
    let Some(upgrade) = &status.upgrade else { return Ok(None) };
    let version = &upgrade.version;
    let mut reports = status.machines.iter().filter_map(|machine| machine.report.as_ref());
    let is_installed = reports.any(|report| report.installed_by.as_ref() == Some(&upgrade.id));
    match upgrade.phase {
        Phase::RollingBack | Phase::RollbackStopped => {
            bail!("the rollback from {version} is unfinished: run `minik8s upgrade` with --continue or --abort")
        }
        Phase::RolledBack => Ok(None),
        _ if upgrade.release.checksums == release.checksums => Ok(Some(upgrade)),
        Phase::Upgrading => bail!(
            "another command has started an upgrade to {version}: run `minik8s upgrade` with --status, --continue, \
             --rollback or --abort"
        ),
        // A machine keeps only one previous binary.
        Phase::Stopped if is_installed => bail!(
            "the stopped upgrade to {version} has changed some machines: first run `minik8s upgrade --rollback`, or \
             --abort to give up their way back"
        ),
        Phase::Stopped | Phase::Completed => Ok(None),
    }
}

/// Fails if a machine that is online would refuse the release or fall too far behind, or if none would install it.
pub fn required_architectures<'a>(view: &'a View, release: &Release) -> Result<BTreeSet<&'a str>> {
    let mut architectures = BTreeSet::new();
    for machine in &view.status.machines {
        let Some(report) = &machine.report else { continue };
        if report.unmanaged.is_some() {
            if !is_offline(machine) {
                let skew = release.check_skew(&report.version, &report.kubernetes, report.data_format);
                skew.with_context(|| format!("nothing was changed, because of the version skew of {}", machine.name))?;
            }
            continue;
        }
        let accepted = check_machine(report, release);
        if accepted.is_err() && is_offline(machine) {
            continue;
        }
        accepted.with_context(|| format!("nothing was changed, because {} would refuse the release", machine.name))?;
        architectures.insert(report.architecture.as_str());
    }
    ensure!(
        !architectures.is_empty(),
        "this command can upgrade none of the machines: the plan says what to do instead"
    );
    Ok(architectures)
}

pub fn check_machine(report: &Report, release: &Release) -> Result<()> {
    ensure!(
        report.keys.contains(&release.key_id),
        "it does not trust the signature's key {}: see --release-key on that machine",
        release.key_id
    );
    release.binary_digest(&report.architecture)?;
    release.check_skew(&report.version, &report.kubernetes, report.data_format)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upgrade::{
        plan::tests::cluster,
        test_release::{assert_fails, release},
    };

    #[test]
    fn needs_binaries_only_for_machines_that_accept_the_release() -> Result<()> {
        let mut release = release();
        release.key_id = "KEY".into();
        for (machines, expected) in [
            ("s1 a", Ok("amd64")),
            ("s1 a:arm,off", Ok("amd64 arm64")),
            ("s1 a:arm,package b:arm,off,keyless", Ok("amd64")),
            ("s1 a:keyless", Err("a would refuse")),
            ("s1 a:package,skewed", Err("version skew of a")),
            ("s1:skewed", Err("one minor version")),
            ("s1:package a:silent", Err("none of the machines")),
        ] {
            let (_, view) = cluster(Phase::Completed, machines);
            let result = required_architectures(&view, &release);
            match expected {
                Ok(names) => assert_eq!(Vec::from_iter(result?).join(" "), names, "{machines}"),
                Err(error) => assert_fails(result, error),
            }
        }
        Ok(())
    }

    #[test]
    fn same_release_continues_and_another_replaces_only_an_ended_upgrade() {
        let other = SignedRelease { checksums: "other".into(), ..SignedRelease::default() };
        for (phase, machines, expected) in [
            (Phase::Upgrading, "s1", ["continue", "refuse"]),
            (Phase::Stopped, "s1:failed s2:done", ["continue", "refuse"]),
            (Phase::Stopped, "s1:failed", ["continue", "start"]),
            (Phase::Completed, "s1:done", ["continue", "start"]),
            (Phase::RollingBack, "s1", ["refuse", "refuse"]),
            (Phase::RolledBack, "s1", ["start", "start"]),
        ] {
            let (upgrade, mut view) = cluster(phase, machines);
            view.status.upgrade = Some(upgrade.clone());
            let decide = |release| match upgrade_to_continue(&view.status, release) {
                Ok(Some(_)) => "continue",
                Ok(None) => "start",
                Err(_) => "refuse",
            };
            assert_eq!([&upgrade.release, &other].map(decide), expected, "{phase:?}");
        }
    }
}
