//! Plants marked secrets of every kind in a cluster, uses it, and searches for them and for all of its keys.

mod disk;
mod needles;
mod processes;
mod scenario;
mod search;
mod secrets;
mod viewer;

use anyhow::{Result, ensure};
use e2e::host::binary;

use self::search::Finding;

#[test]
fn no_secret_is_found() -> Result<()> {
    ensure_none(&scenario::run("leaks", &binary()?, None)?)
}

/// `make compat` runs these, and builds the release.
mod release_0_3_0 {
    use std::{env, path::PathBuf};

    use anyhow::{Context, Result, ensure};
    use e2e::host::binary;

    use super::{ensure_none, list, needles::JOIN_TOKEN, scenario, search::Place, secrets::REMOVED_VALUE};

    #[test]
    fn no_secret_is_found_after_the_upgrade() -> Result<()> {
        ensure_none(&scenario::run("leaks-upgrade", &release()?, Some(binary()?.as_path()))?)
    }

    #[test]
    fn search_finds_the_known_leaks() -> Result<()> {
        let findings = scenario::run("leaks-known", &release()?, None)?;
        for (place, source, secret) in [
            (Place::Disk, "m/snapshots/", "ca.key"),
            (Place::Bucket, "etcd/", "ca.key"),
            (Place::Log, "server.log", JOIN_TOKEN),
            (Place::History, "", REMOVED_VALUE),
        ] {
            let is_found =
                findings.iter().any(|it| it.place == place && it.source.contains(source) && it.secret.contains(secret));
            ensure!(is_found, "{place:?} {source}: {secret} is not among the findings:\n{}", list(&findings));
        }
        Ok(())
    }

    fn release() -> Result<PathBuf> {
        Ok(env::var_os("MINIK8S_PREVIOUS_BIN").context("MINIK8S_PREVIOUS_BIN is not set: run `make compat`")?.into())
    }
}

fn ensure_none(findings: &[Finding]) -> Result<()> {
    ensure!(findings.is_empty(), "secrets have leaked:\n{}", list(findings));
    Ok(())
}

fn list(findings: &[Finding]) -> String {
    let line = |Finding { place, source, secret }: &Finding| format!("{place:?} {source}: {secret}");
    Vec::from_iter(findings.iter().map(line)).join("\n")
}
