//! `minik8s dev` for ordinary users. The steps are in scripts, which share their host with the other rootless suites.

use std::process::Command;

use anyhow::{Context, Result};
use e2e::host::{binary, stdout_of};

#[test]
fn two_users_run_rootless_clusters_side_by_side() -> Result<()> {
    run("test.sh")
}

#[test]
fn clusters_keep_their_ports_and_follow_a_kind_file() -> Result<()> {
    run("several-clusters.sh")
}

fn run(name: &str) -> Result<()> {
    let script = format!("{}/scenarios/rootless/{name}", env!("CARGO_MANIFEST_DIR"));
    let output = Command::new(&script).arg(binary()?).output().with_context(|| format!("run {script}"))?;
    stdout_of(output, &script).map(drop)
}
